//! `woodward availability`: shows uptime, outages and their causes.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_host::record::analysis::availability::{Asked, Availability, availability_in};
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline;
use woodward_server::control::target::{Target, invalid_response, query_each, warn_if_silent};

use super::events;
use crate::cli::deploy::cluster::explain_not_found;
use crate::ui::availability::pages;
use crate::ui::style::Style;

/// Show uptime, outages and their causes
///
/// The columns are the uptime as a percentage (up), the number of outages
/// (times), the mean time to repair or MTTR (repair), and the mean time between
/// failures (between).
///
/// Only downtime that a fault has caused counts. Manual stops, holds, applies,
/// orderly shutdowns and host downtime are listed as planned, and periods without
/// a daemon as unknown. The root cause decides, so a service that waits for a
/// database which you have stopped is down as planned, until that database fails
/// to start. A start that hangs is unplanned once it is a problem, and so is an
/// outage that continues after a boot. Replacing the daemon is not an outage.
///
/// A running service is down while it does no work or cannot be resumed. A
/// scheduled job is down from a failed, missed or skipped run to its next
/// success, and does not count for its supervisors. A supervisor is down while
/// any of its services is down because of a fault, and is down as planned only
/// while none of them runs.
///
/// The figures come from the history, to which each run of a job adds about 0.8
/// KiB. To keep a year of frequent jobs, raise the setting history_max_size or
/// history_keep. A daemon reads all of it for its first report, and again when
/// the oldest file has been deleted or the clock has been set. If that takes more
/// than 10 s, the command exits with 75 while the daemon keeps reading, so run it
/// again. Without a daemon, each report loads the whole history into memory.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A service or supervisor [default: all trees]
    path: Option<String>,
    /// Start at this time: 7d (ago), 03:12 or 03:12:40
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Print a JSON array with one object per tree
    #[arg(long)]
    json: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(show(&args))
}

/// Ends the warning about a daemon that does not respond.
const NO_RESPONSE_NOTE: &str = "its services are missing from this report";

fn show(args: &Args) -> Result<Code, Failure> {
    let now = clock::wall();
    let since = args.since.as_ref().map(|text| events::parse_since(text, now)).transpose()?;
    let client = match args.target.client() {
        Ok(client) => client,
        Err(failure) if failure.code == Code::NoDaemon => {
            return show_from_history(args, since, now, failure);
        }
        Err(failure) => return Err(failure),
    };

    let questions: Vec<(&Endpoint, String)> = match &args.path {
        Some(asked) => match client.locate(asked) {
            Ok(found) => vec![found],
            Err(unknown) => {
                return show_unknown_path(
                    args,
                    &client,
                    since,
                    now,
                    explain_not_found(&client, asked, unknown),
                );
            }
        },
        None => {
            warn_if_silent(&client, NO_RESPONSE_NOTE);
            client.endpoints().iter().map(|endpoint| (endpoint, String::new())).collect()
        }
    };

    let found = query_each(questions, NO_RESPONSE_NOTE, |(endpoint, path)| {
        client.call(endpoint, requests::Availability { path, since })
    })?;
    print(args, found)?;
    Ok(Code::Done)
}

/// Handles a path that no running daemon knows. It may belong to a tree whose own daemon is down,
/// in which case the history is used.
fn show_unknown_path(
    args: &Args,
    client: &Client,
    since: Option<u64>,
    now: u64,
    unknown: Failure,
) -> Result<Code, Failure> {
    let known = offline::last_runs(args.state.as_deref(), args.target.has_explicit_socket());
    match args.path.as_ref().map(|asked| offline::locate(&known, asked)) {
        Some(Ok((_, path))) if unknown.code == Code::Usage => {
            show_from_history(args, since, now, offline::path_not_running(client, &path))
        }
        _ => Err(unknown),
    }
}

/// Prints the figures from the histories on disk, if there are any. Returns `failure` either way,
/// because no daemon was reached.
fn show_from_history(
    args: &Args,
    since: Option<u64>,
    now: u64,
    failure: Failure,
) -> Result<Code, Failure> {
    if args.target.has_explicit_socket() && args.state.is_none() {
        return Err(failure);
    }
    let known = offline::known_trees(args.state.as_deref(), args.target.has_explicit_socket());
    let path = match &args.path {
        Some(asked) if !known.is_empty() => offline::locate(&known, asked)?.1,
        _ => String::new(),
    };
    let asked = |last: offline::LastKnown| {
        availability_in(&last.timelines(now), &Asked { path: &path, since, now })
    };
    let found: Vec<Availability> =
        known.into_iter().map(asked).filter(|found| !found.rows.is_empty()).collect();
    if found.is_empty() {
        return Err(failure);
    }
    print(args, found)?;
    Err(failure)
}

fn print(args: &Args, found: Vec<Availability>) -> Result<(), Failure> {
    if args.json {
        let text =
            serde_json::to_string_pretty(&found).map_err(|error| invalid_response(&error))?;
        report::print(&(text + "\n"));
        return Ok(());
    }
    let pages =
        found.iter().flat_map(|found| pages(found, clock::zone(found.since), Style::for_stdout()));
    report::print(&pages.collect::<Vec<_>>().join("\n"));
    Ok(())
}
