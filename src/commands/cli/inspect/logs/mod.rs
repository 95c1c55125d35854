//! `woodward logs`: prints the output of services.

#[cfg(feature = "full")]
mod growing_file;
mod missed;
pub(in crate::cli) mod paths;
pub(in crate::cli) mod printer;
#[cfg(feature = "full")]
mod units;

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::ExitCode;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use woodward_host::record::Line;
use woodward_host::record::log_search::filter;
use woodward_host::record::log_search::filter::Filter;
use woodward_host::record::log_search::search::{Cursor, Search, StreamKey};
use woodward_host::record::output::stores::Store;
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_server::control::api::{Dropped, requests};
use woodward_server::control::client::{Client, encode};
use woodward_server::control::comes_after;
use woodward_server::control::log_search::{self, LastLines, Sources};
use woodward_server::control::offline::LastKnown;
use woodward_server::control::stored_output::{self, History};
use woodward_server::control::target::{Target, invalid_response, query_each};

use super::events::history_directory;
use super::successor::{Followed, connection_closed};
use missed::{key, missed_lines};
use paths::{Query, ResolvedScope, Scope};
use printer::Printer;

/// Show service output
///
/// A search covers only the service's current destination, and not one that it
/// had before an apply. Without a daemon, it leaves out a separate file of
/// `stderr`. Lines from a file that several services share are shown with the
/// file's name, because their writer is unknown. A line longer than 1 MiB is
/// searched in pieces. The matching lines of the files of `run -d` are read into
/// memory, so give a search of many noisy services a pattern or a time range.
///
/// Exact times in a log file need `output.stamp = "time"`. Otherwise the time of
/// a line is accurate to about a sixteenth of its age, and after a restart of the
/// daemon only the file's own timestamp is known. A line with an uncertain time
/// is shown with --:--:--. If it may be outside the range, it is included with a
/// warning.
///
/// With --json, lines from a file have no color codes or cursor controls, and
/// their `seq` and `generation` are 0. An unknown time is `"at": 0`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or subtrees: paths, unique endings of paths, or patterns such as 'site/web*'
    /// [default: all]
    #[arg(value_name = "PATH")]
    pub(in crate::cli) paths: Vec<String>,
    /// Keep printing new lines until interrupted, or until the time of --until
    #[arg(short, long)]
    pub(in crate::cli) follow: bool,
    /// Show only the last N lines [default: 50, or all lines with --since or --until]
    #[arg(short = 'n', long = "lines", visible_alias = "tail", value_name = "N")]
    pub(in crate::cli) lines: Option<usize>,
    #[command(flatten)]
    pub(in crate::cli) filter: filter::Options,
    /// Print one JSON object per line
    #[arg(long)]
    pub(in crate::cli) json: bool,
    /// Use the history of `run --state DIR` if no daemon is running
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// The number of lines that are shown by default.
pub(in crate::cli) const DEFAULT_LINES: usize = 50;
/// A line count that exceeds what any daemon has in memory.
const ALL_LINES: usize = 1_000_000_000;
/// The maximum length of the path list in a request. With a longer list, the client does the
/// filtering.
const MAX_PATH_LIST_BYTES: usize = 8 << 10;
/// Ends the warning about a daemon that does not respond.
const NO_RESPONSE_NOTE: &str = "its lines are missing";

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(logs(&args).map(|()| Code::Done))
}

fn logs(args: &Args) -> Result<(), Failure> {
    let filter = Filter::new(&args.filter)?;
    let state = args.state.as_deref();
    let target = &args.target;
    let scope = Scope {
        paths: &args.paths,
        state,
        target,
        follow: args.follow,
        no_response_note: NO_RESPONSE_NOTE,
    };
    // A search keeps all log files open, so that rotation cannot hide one.
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));

    #[cfg(feature = "full")]
    if let Some(division) =
        crate::cli::installed::Division::of(&args.paths, &args.target, args.state.as_deref())?
        && let Some(sources) = units::Sources::of(&division)?
    {
        return units::logs(args, &filter, scope, &division, &sources);
    }

    let client = target.client();
    match scope.select(client.as_ref().map_err(Failure::clone))? {
        ResolvedScope::Running(client, queries) => {
            from_daemons(args, &filter, client, &queries, OtherSources::default())
        }
        ResolvedScope::Stored { known, paths, failure } => {
            from_histories(args, &filter, known, &paths);
            // The output of a service that an apply has removed is complete.
            let is_removed = |path: &String| {
                client
                    .as_ref()
                    .is_ok_and(|it| woodward_server::control::offline::is_in_running_tree(it, path))
            };
            if !paths.is_empty() && paths.iter().all(is_removed) { Ok(()) } else { Err(failure) }
        }
    }
}

/// Output that no daemon has, and that is merged with theirs.
#[derive(Default)]
struct OtherSources {
    stores: Vec<Store>,
    cursors: Vec<Box<dyn Cursor>>,
    /// Prints their new lines. It gets a thread when the old lines have been printed.
    follow: Option<Box<dyn FnOnce() + Send>>,
}

fn from_daemons(
    args: &Args,
    filter: &Filter,
    client: &Client,
    queries: &[Query<'_>],
    others: OtherSources,
) -> Result<(), Failure> {
    let followed = Followed::new(queries.iter().map(|(endpoint, _)| *endpoint));
    let paths: Vec<String> = queries.iter().flat_map(|(_, paths)| paths.clone()).collect();
    let has_others = !others.cursors.is_empty();
    let mut printer = Printer::new(args.json, if has_others { &[] } else { &paths });
    let most = args.lines.unwrap_or(DEFAULT_LINES);

    // Filters apply before the limit, and a follower must know which lines are old.
    let needs_all =
        filter.is_set() || args.follow || queries.iter().any(|(_, paths)| !fit_in_request(paths));
    let answers = query_each(queries, NO_RESPONSE_NOTE, |(endpoint, paths)| {
        client.call(endpoint, last_lines(paths, if needs_all { ALL_LINES } else { most }))
    })?;

    let mut memory: Vec<Line> =
        answers.into_iter().flatten().filter(|line| paths::contains(&paths, &line.path)).collect();
    let seen: HashMap<StreamKey, Line> =
        memory.iter().map(|line| (key(line), line.clone())).collect();
    // The lines of each daemon are in order already.
    memory.stable_sort_by_key(|line| line.at);

    if has_others || filter.is_set() || args.lines.is_some_and(|lines| lines > memory.len()) {
        let mut stores = others.stores;
        for (endpoint, selected) in queries {
            match client.call(endpoint, requests::LogStores { paths: within_limit(selected) }) {
                Ok(more) => stores.extend(
                    more.into_iter().filter(|store| paths::contains(selected, &store.path)),
                ),
                Err(problem) => print_stderr(format_args!(
                    "warning: only recent lines are searched: {}",
                    problem.message
                )),
            }
        }

        let read_histories = || {
            let directories =
                queries.iter().filter_map(|(endpoint, _)| history_directory(client, endpoint));
            directories.map(History::read).collect::<Vec<_>>()
        };
        let sources = Sources { paths: &paths, stores, neighbours: Vec::new(), memory };
        let search = sources.search(filter, read_histories).with_cursors(others.cursors);
        print(args, filter, search, &mut printer, true);
    } else {
        for line in &memory[memory.len().saturating_sub(most)..] {
            printer.line(line);
        }
        printer.flush();
    }

    if !args.follow || filter.has_ended() {
        return Ok(());
    }
    report::exit_if_output_closed();
    if let Some(follow) = others.follow {
        std::thread::spawn(follow);
    }

    let show = |line: &Line| {
        if paths::contains(&paths, &line.path) && filter.accepts(line.at, &line.text) {
            printer.line(line);
            printer.flush();
        }
    };
    follow_daemons(args, filter, client, queries, followed, seen, show)
}

/// Passes the new lines of the daemons and of their successors to `show`. `seen` has the last old
/// line of each stream.
fn follow_daemons(
    args: &Args,
    filter: &Filter,
    client: &Client,
    queries: &[Query<'_>],
    mut followed: Followed<'_>,
    mut seen: HashMap<StreamKey, Line>,
    mut show: impl FnMut(&Line),
) -> Result<(), Failure> {
    loop {
        // The stream begins with the lines in memory, so nothing that arrived in the meantime is
        // missed.
        let requests = queries
            .iter()
            .map(|(endpoint, paths)| (*endpoint, last_lines(paths, ALL_LINES).following()));
        let mut latest = seen.clone();
        let closed = client.stream_for(filter.time_to_follow(), requests.collect(), &mut |text| {
            match serde_json::from_str::<Line>(text) {
                Ok(line) if seen.get(&key(&line)).is_none_or(|last| comes_after(&line, last)) => {
                    show(&line);
                    latest.insert(key(&line), line);
                }
                Ok(_) => {}
                Err(_) => {
                    let Dropped { dropped } =
                        serde_json::from_str(text).map_err(|error| invalid_response(&error))?;
                    let note = format!(
                        "({dropped} lines were dropped here, because this client read them too slowly)"
                    );
                    report::print(&format!("{}\n", if args.json { text } else { &note }));
                }
            }
            report::exit_if_output_closed();
            Ok(())
        });

        let Some(result) = closed else { return Ok(()) };
        let mut last_error = result.err();
        // The successor can itself exit or crash before it has answered.
        let answers: Vec<Vec<Line>> = loop {
            if !followed.await_successor(client) {
                return Err(connection_closed("logs", last_error));
            }
            let answers = queries
                .iter()
                .map(|(endpoint, selected)| client.call(endpoint, last_lines(selected, ALL_LINES)));
            match answers.collect() {
                Ok(answers) => break answers,
                Err(problem) => last_error = Some(problem),
            }
        };

        seen.clear();
        for lines in answers {
            for line in missed_lines(&lines, &latest) {
                show(line);
            }
            seen.extend(lines.into_iter().map(|line| (key(&line), line)));
        }
    }
}

/// Returns the request for the last `count` lines of `paths`.
fn last_lines(paths: &[String], count: usize) -> requests::Logs {
    requests::Logs { paths: within_limit(paths), n: Some(count), ..requests::Logs::default() }
}

/// Returns the paths for a request. If there are too many, it asks for everything.
fn within_limit(paths: &[String]) -> Vec<String> {
    if fit_in_request(paths) { paths.to_vec() } else { Vec::new() }
}

fn fit_in_request(paths: &[String]) -> bool {
    encode(&paths.join(",")).len() <= MAX_PATH_LIST_BYTES
}

/// Shows stored output without a daemon.
fn from_histories(args: &Args, filter: &Filter, known: Vec<LastKnown>, paths: &[String]) {
    let host = woodward_server::control::target::last_host();
    let (stores, lines) = stored_output::find(&host, args.state.as_deref(), &known, paths);
    let search = Search::new(filter, &stores, lines, || {
        known.into_iter().map(|last| last.all_events).collect()
    });
    print(args, filter, search, &mut Printer::new(args.json, paths), false);
}

/// Prints the result of a search, or its last lines, followed by its warnings. If the command
/// `succeeds` whatever the search finds, a closed pipe ends it, because the rest of the search may
/// take minutes.
fn print(args: &Args, filter: &Filter, search: Search<'_>, printer: &mut Printer, succeeds: bool) {
    let Some(most) = args.lines.or((!filter.has_range()).then_some(DEFAULT_LINES)) else {
        let warnings = search.run(|entry| {
            printer.line(&entry.line);
            if succeeds {
                report::exit_if_output_closed();
            }
        });
        printer.flush();
        return warnings.print(filter.since);
    };

    let LastLines { lines, omitted, warnings, from } = log_search::last_lines(search, filter, most);
    for entry in &lines {
        printer.line(&entry.line);
    }
    printer.flush();

    if omitted > 0 && args.lines.is_none() && filter.is_set() {
        print_stderr(format_args!(
            "note: showing the last {most} of {} matching lines; use -n for more",
            omitted + most as u64
        ));
    }
    warnings.print(from);
}
