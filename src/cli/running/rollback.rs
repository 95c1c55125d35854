//! `woodward rollback`: returns a tree to an earlier revision.

use std::process::ExitCode;

use super::follow::{Output, send_and_follow};
use crate::cli::inspect::revisions::daemon_of;
use crate::control::client::encode;
use crate::control::target::Target;
use crate::ui::wait::{Timeout, WaitMonitor};
use crate::util::report::{self, Code, Failure};

/// Return a tree to an earlier revision
///
/// The daemon restores the stored files and variables of the revision, and does
/// not change the files on disk. Repeating the command does not go back further.
/// With -H, it undoes the last rollout, and restores the files on disk too.
#[cfg_attr(feature = "full", derive(clap::Args))]
pub struct Args {
    /// The tree [default: the only running tree]
    #[cfg_attr(feature = "full", arg(value_name = "TREE"))]
    pub(in crate::cli) tree: Option<String>,
    /// The revision [default: the last earlier one that was live]
    #[cfg_attr(feature = "full", arg(long, value_name = "NUMBER"))]
    pub(in crate::cli) to: Option<String>,
    /// Show what would change, and change nothing
    #[cfg_attr(feature = "full", arg(long))]
    pub(in crate::cli) dry_run: bool,
    /// The reason, shown in the revisions and the event log
    #[cfg_attr(feature = "full", arg(short, long = "message", value_name = "TEXT"))]
    pub(in crate::cli) message: Option<String>,
    /// Do not wait for busy services
    #[cfg_attr(feature = "full", arg(long))]
    pub(in crate::cli) now: bool,
    /// Do not wait for services to stop and start
    #[cfg_attr(feature = "full", arg(long))]
    pub(in crate::cli) no_wait: bool,
    #[cfg_attr(feature = "full", command(flatten))]
    pub(in crate::cli) timeout: Timeout,
    /// The rollout of -H that this rollback undoes
    #[cfg_attr(feature = "full", arg(long, hide = true, value_name = "ID"))]
    pub(in crate::cli) rollout: Option<String>,
    /// Print the forecast, events and outcome as JSON lines
    #[cfg_attr(feature = "full", arg(long))]
    pub(in crate::cli) json: bool,
    #[cfg_attr(feature = "full", command(flatten))]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    report::end(roll_back(&args))
}

fn roll_back(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::start("roll back", &args.timeout);
    let client = args.target.client()?;
    let (endpoint, tree) = daemon_of(&client, args.tree.as_deref())?;
    let mut uri =
        format!("/v1/rollback?tree={}&dry_run={}&no_wait={}", encode(&tree), args.dry_run, args.no_wait);
    if args.to.as_deref() == Some("") {
        return Err(Failure::usage("cannot read the command line: --to needs the number of a revision"));
    }
    uri.extend(args.now.then_some("&now=true"));
    uri.extend(args.to.iter().map(|number| format!("&to={}", encode(number))));
    uri.extend(args.message.iter().map(|text| format!("&text={}", encode(text))));
    uri.extend(args.rollout.iter().map(|id| format!("&rollout={}", encode(id))));
    let output = Output { json: args.json, wait: !args.no_wait, several_trees: false };
    send_and_follow(&client, vec![endpoint], &uri, &output, &wait)
}
