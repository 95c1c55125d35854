//! `woodward rollback`: returns a tree to an earlier revision.

use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;

use woodward_host::record::events::typed::Notice;
use woodward_host::record::format::printable;
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::changes::Environment;
use woodward_server::control::api::Step;
use woodward_server::control::api::requests::{ChangeTerms, Operation, Requester, Rollback};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::Target;

use super::follow::{Output, send_and_follow};
use crate::cli::inspect::revisions::daemon_of;
use crate::operations::wait::{Timeout, WaitMonitor};

/// Return a tree to an earlier revision
///
/// The daemon restores the stored files and variables of the revision, including
/// saved variables, and does not change the files on disk. It runs no
/// `apply_first` step. Repeating the command does not go back further.
/// With -H, it undoes the last rollout, and restores the files on disk too.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The tree [default: the only running tree]
    #[arg(value_name = "TREE")]
    pub(in crate::cli) tree: Option<String>,
    /// The revision [default: the last one that worked and was not rolled back]
    ///
    /// A revision has worked if its services came up from its own files, even after a
    /// retry. It has not if one of them went into a crash loop and has never been
    /// steady. With this option, the command also goes to a revision that failed. The
    /// files on disk never choose the target.
    ///
    /// Without the option, a rollback after a successful one goes no further back,
    /// and one after a failed rollback returns to the revision that worked before.
    /// After an apply that only retried the live revision and failed, it tries that
    /// revision again. After a refused apply, it stays at the running revision if
    /// that has worked. So `woodward apply || woodward rollback` does not undo the
    /// deploy before a refused release, unless the apply never reaches the daemon.
    #[arg(long, value_name = "NUMBER")]
    pub(in crate::cli) to: Option<String>,
    /// Use the `stored` or the `current` values of environment files and secret
    /// variables. It is needed if they differ; in a terminal, woodward asks
    #[arg(long, value_name = "WHICH")]
    pub(in crate::cli) environment: Option<String>,
    /// Change nothing unless the named files are those of the revision. With
    /// --exact=false, start the files that are on disk [default: true]
    ///
    /// If a named file differs, is missing or is new, the command exits with 1. It
    /// lists up to 100 files, the new ones last, and names any other revision whose
    /// files are on disk. It compares the files again after a wait for a busy
    /// service, and after the `before_apply` commands.
    ///
    /// With --exact=false, the new revision keeps the checksums of the target, so the
    /// instances of a pool that a failed apply has not reached keep running.
    #[arg(
            long,
            value_name = "BOOL",
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "true"
        )]
    pub(in crate::cli) exact: Option<bool>,
    /// Show what would change, and change nothing
    #[arg(long)]
    pub(in crate::cli) dry_run: bool,
    /// The reason, shown in the revisions and the event log
    #[arg(short, long = "message", value_name = "TEXT")]
    pub(in crate::cli) message: Option<String>,
    /// Do not wait for busy services
    #[arg(long)]
    pub(in crate::cli) now: bool,
    /// Do not wait for services to stop and start
    #[arg(long)]
    pub(in crate::cli) no_wait: bool,
    #[command(flatten)]
    pub(in crate::cli) timeout: Timeout,
    /// The rollout of -H that this rollback undoes
    #[arg(long, hide = true, value_name = "ID")]
    pub(in crate::cli) rollout: Option<String>,
    /// Print the forecast, events and outcome as JSON lines
    #[arg(long)]
    pub(in crate::cli) json: bool,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(roll_back(&args))
}

fn roll_back(args: &Args) -> Result<Code, Failure> {
    let mut wait = WaitMonitor::start("roll back", &args.timeout);
    let client = args.target.client()?;
    let (endpoint, tree) = daemon_of(&client, args.tree.as_deref())?;
    if args.to.as_deref() == Some("") {
        return Err(Failure::usage(
            "cannot read the command line: --to needs the number of a revision",
        ));
    }
    let (to, environment) = (args.to.as_deref(), args.environment.as_deref());
    let mut request = Rollback {
        tree: Some(tree.clone()),
        rollout: args.rollout.clone(),
        // A daemon of release 0.10 has the opposite default.
        exact: Some(args.exact.unwrap_or(true)),
        terms: ChangeTerms {
            dry_run: args.dry_run,
            no_wait: args.no_wait,
            now: args.now,
            requester: Requester::with_reason(args.message.as_deref()),
            ..ChangeTerms::default()
        },
        ..Rollback::parse(to.unwrap_or_default(), environment.unwrap_or_default())?
    };

    let can_ask = !args.json && !args.dry_run && stdin().is_terminal() && stdout().is_terminal();
    if can_ask
        && environment.is_none()
        && let Some(question) = question_about_environment(&client, endpoint, request.clone())?
    {
        // The time that the operator takes to answer does not count toward the timeout.
        drop(wait);
        request.environment =
            Some(if confirm(&question)? { Environment::Current } else { Environment::Stored });
        wait = WaitMonitor::start("roll back", &args.timeout);
    }

    let output = Output { json: args.json, wait: !args.no_wait, several_trees: false };
    send_and_follow(&client, vec![endpoint], &Operation::Rollback(request), &output, &wait)
}

/// Returns what to ask if the rollback would bring back older values, such as a password that was
/// rotated.
fn question_about_environment(
    client: &Client,
    endpoint: &Endpoint,
    mut request: Rollback,
) -> Result<Option<String>, Failure> {
    request.environment = Some(Environment::Stored);
    request.terms.dry_run = true;

    let steps = match client.steps(endpoint, request) {
        Ok(steps) => steps,
        // The real request could succeed, and would bring back the older values unasked.
        Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => {
            return Err(problem);
        }
        // The real request reports any other error.
        Err(_) => return Ok(None),
    };

    let mut number = None;
    let mut names = None;
    for step in steps {
        if let Step::Fact(fact) = step {
            let notice: Notice<'_> = fact.part();
            number = number.or(notice.rollback_to);
            names = names.take().or(notice.older_variables.map(str::to_owned));
        }
    }

    Ok(number.zip(names).map(|(number, names)| {
        let names = printable(&names);
        format!("Revision {number} has older values of {names}. Keep the current values?")
    }))
}

fn confirm(question: &str) -> Result<bool, Failure> {
    loop {
        report::print(&format!("{question} [y/n]\n"));
        let Some(Ok(answer)) = stdin().lines().next() else {
            return Err(Failure::usage(
                "cannot roll back: the question was not answered; nothing was changed",
            )
            .hint("add --environment current or --environment stored"));
        };
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => return Ok(true),
            "n" | "no" => return Ok(false),
            _ => {}
        }
    }
}
