//! `woodward incidents`: lists what went wrong in a time range, and what operators did.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_host::record::analysis::incidents::{
    self, DEFAULT_COUNT, DEFAULT_RANGE, Incidents, MAX_COUNT, Query,
};
use woodward_host::record::log_search::filter::{parse_time, parse_until};
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::offline;
use woodward_server::control::target::{self, Target, invalid_response, query_each};

use super::logs::paths::{ResolvedScope, Scope};
use crate::ui::incidents::page;
use crate::ui::style::Style;

/// List recent failures, their consequences and operators' commands
///
/// An incident lasts until everything that went down is up again, so a crash
/// loop is one entry. Failures from before the time range are listed if they are
/// still open.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or subtrees: paths, unique endings of paths, or patterns such as 'site/web*'
    /// [default: all]
    #[arg(value_name = "PATH")]
    paths: Vec<String>,
    /// Start at this time: 12h (ago), 22:00 or yesterday [default: 24 hours before the end]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// End at this time [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Show at most N incidents: the open ones, and then the newest
    #[arg(short = 'n', long, value_name = "N", default_value_t = DEFAULT_COUNT as u64)]
    #[arg(value_parser = clap::value_parser!(u64).range(..=MAX_COUNT as u64))]
    count: u64,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
    /// Use the history of `run --state DIR` if no daemon is running
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(list(&args))
}

/// Ends the warning about a daemon that does not respond.
const NO_RESPONSE_NOTE: &str = "its incidents are missing";

fn list(args: &Args) -> Result<Code, Failure> {
    let now = clock::wall();
    let since = args.since.as_deref().map(|text| parse_time("--since", text, now)).transpose()?;
    let until =
        args.until.as_deref().map(|text| parse_until(text, since.unwrap_or(0), now)).transpose()?;
    let since = since.unwrap_or(until.unwrap_or(now).saturating_sub(DEFAULT_RANGE));
    if until.is_some_and(|until| until < since) {
        return Err(Failure::usage("cannot use this time range: --since is later than --until")
            .hint("swap the two values; note that a duration such as 10m means 10 minutes ago"));
    }

    let query = Query { paths: Vec::new(), since, until, count: args.count as usize };
    let client = args.target.client();
    // Resolving paths without a daemon reads the whole history, so it is skipped if there are none.
    if let Err(failure) = &client
        && failure.code == Code::NoDaemon
        && args.paths.is_empty()
    {
        return list_stored(args, &query, failure.clone());
    }

    let state = args.state.as_deref();
    let target = &args.target;
    let scope = Scope {
        paths: &args.paths,
        state,
        target,
        follow: false,
        no_response_note: NO_RESPONSE_NOTE,
    };
    let known = || offline::last_runs(scope.state, target.has_explicit_socket());
    let (client, queries) =
        match scope.select_in(client.as_ref().map_err(Failure::clone), &known)? {
            ResolvedScope::Running(client, queries) => (client, queries),
            ResolvedScope::Stored { paths, failure, .. } => {
                return list_stored(args, &Query { paths, ..query }, failure);
            }
        };

    let found = query_each(&queries, NO_RESPONSE_NOTE, |(endpoint, paths)| {
        let paths = paths.clone();
        client.call(
            endpoint,
            requests::Incidents { paths, since: Some(since), until, n: Some(query.count) },
        )
    })?;
    print(args, found).map(|()| Code::Done)
}

/// Prints the incidents of the histories on disk. Returns `failure` either way, because no daemon
/// was reached. Below an answer, it has no hint.
fn list_stored(args: &Args, query: &Query, failure: Failure) -> Result<Code, Failure> {
    let state = args.state.as_deref();
    let has_socket = args.target.has_explicit_socket();
    if state.is_none() && args.target.is_elsewhere() {
        return Err(offline::with_history_hint(failure, state, has_socket));
    }
    let mut found = Vec::new();
    for (name, kept) in offline::histories(&target::last_host(), state) {
        match incidents::of_history(kept.history.as_deref(), kept.run.as_deref(), query) {
            Ok(incidents) => found.push(incidents),
            Err(error) => {
                report::print_stderr(format!("warning: cannot read the history of {name}: {error}"))
            }
        }
    }
    if found.is_empty() {
        return Err(offline::with_history_hint(failure, state, has_socket));
    }

    print(args, found)?;
    Err(Failure { hint: None, ..failure })
}

fn print(args: &Args, found: Vec<Incidents>) -> Result<(), Failure> {
    let Some(found) = found.into_iter().reduce(Incidents::merge) else { return Ok(()) };
    let found = found.limited(args.count as usize);
    report::print(&if args.json {
        serde_json::to_string_pretty(&found).map_err(|error| invalid_response(&error))? + "\n"
    } else {
        page(&found, Style::for_stdout())
    });
    Ok(())
}
