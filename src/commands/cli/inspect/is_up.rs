//! `woodward is-up`.

#[cfg(feature = "full")]
mod units;

use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::verdict::Proof;
use woodward_server::control::target::Target;

use crate::cli::deploy::cluster::refuse_on_standby;
use crate::operations::is_up::{UpCheck, Wait, gave_up_failure};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Exit with 0 if every service is up or has completed
///
/// A failed run of a scheduled job does not change the exit code.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or supervisors: paths or unique endings of paths [default: all]
    #[arg(value_name = "PATH")]
    pub(in crate::cli) paths: Vec<String>,
    /// Wait up to this long for the daemon and the services, e.g. 30s
    #[arg(long, value_name = "TIME", value_parser = woodward_model::util::values::quantities::duration)]
    pub(in crate::cli) wait: Option<Duration>,
    /// Print what is not up as a JSON object
    #[arg(long)]
    pub(in crate::cli) json: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Waits until everything is up, the time is over, or waiting is pointless.
pub(crate) fn run(args: Args) -> ExitCode {
    #[cfg(feature = "full")]
    let found = units::check(&args);
    #[cfg(not(feature = "full"))]
    let found = check_daemons(&args, &args.paths, args.wait.unwrap_or_default());

    report::end(found.map(|mut found| {
        if args.paths.is_empty() {
            found.add_failed_trees(&args.target, args.state.as_deref());
        }
        if args.json
            && let Ok(text) = serde_json::to_string(&found.up)
        {
            report::print(&(text + "\n"));
        } else if let Some(failure) = found.failure() {
            let missing: Vec<&str> = found.up.missing.iter().map(String::as_str).collect();
            let elsewhere = runs_elsewhere(&missing, &args.target);
            // A fault on this host matters more than a group that runs elsewhere.
            match elsewhere {
                Some(elsewhere) if found.is_only_absent() => elsewhere.report(),
                _ => failure.report(),
            };
        }
        if found.up.up { Code::Done } else { Code::Failed }
    }))
}

fn check_daemons(args: &Args, paths: &[String], limit: Duration) -> Result<UpCheck, Failure> {
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let state = args.state.as_deref();
    let limit = Some(limit);
    let wait = Wait {
        paths: &paths,
        target: &args.target,
        limit,
        proof: Proof::Uptime,
        state,
        monitor: None,
    };

    wait.run(|| false).map_err(|failure| {
        if failure.code == Code::Usage
            && let Some(elsewhere) = runs_elsewhere(&paths, &args.target)
        {
            return Failure { code: Code::Usage, ..elsewhere };
        }
        // If other daemons answer, the path of a tree whose daemon has exited is reported as a
        // usage error.
        let is_absent = matches!(failure.code, Code::NoDaemon | Code::Usage);
        if is_absent && let Some(gave_up) = gave_up_failure(&paths, &args.target, state) {
            return gave_up;
        }
        failure
    })
}

/// Returns the failure to report if one of `paths` is in a failover group that does not run on this
/// node.
fn runs_elsewhere(paths: &[&str], target: &Target) -> Option<Failure> {
    refuse_on_standby(&target.client().ok()?, paths, |path| {
        format!("{path} is not up on this node")
    })
    .err()
}
