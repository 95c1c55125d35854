//! `woodward events`: prints the event log.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::steady::steady;
use woodward_host::record::events::{history, history_tail, other_histories};
use woodward_host::record::format;
use woodward_host::record::log_search::filter::{self, Filter};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::compact;
use woodward_server::control::api::{Dropped, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline::{self, LastKnown};
use woodward_server::control::places::Kept;
use woodward_server::control::target::{Target, invalid_response, query_each};

use super::logs::paths::{self, Query, ResolvedScope, Scope};
use super::successor::{Followed, connection_closed};
use crate::ui::style::Style;

/// Show the event log
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or subtrees: paths, unique endings of paths, or patterns such as 'site/web*'
    /// [default: all]
    #[arg(value_name = "PATH")]
    pub(in crate::cli) paths: Vec<String>,
    /// Keep printing new events until interrupted, or until the time of --until
    #[arg(short, long)]
    pub(in crate::cli) follow: bool,
    /// Show the last N events of the history [default: the events of the current or last run]
    #[arg(short = 'n', long = "lines", visible_alias = "tail", value_name = "N")]
    pub(in crate::cli) lines: Option<usize>,
    #[command(flatten)]
    pub(in crate::cli) filter: filter::Options,
    /// Print one JSON object per line
    #[arg(long)]
    pub(in crate::cli) json: bool,
    /// Leave OTP's reports out of the JSON output, from which -H prints text
    #[cfg(feature = "full")]
    #[arg(long, hide = true)]
    no_reports: bool,
    /// Use the history of `run --state DIR` if no daemon is running
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(events(&args).map(|()| Code::Done))
}

/// Ends the warning about a daemon that does not respond.
const NO_RESPONSE_NOTE: &str = "its events are missing";

fn events(args: &Args) -> Result<(), Failure> {
    let filter = Filter::new(&args.filter)?;
    let mut output = Output { args, filter, printer: Printer::for_stdout() };
    let state = args.state.as_deref();
    let target = &args.target;
    let scope = Scope {
        paths: &args.paths,
        state,
        target,
        follow: args.follow,
        no_response_note: NO_RESPONSE_NOTE,
    };
    let client = target.client();
    // A search cannot tell how far back to read until its paths are resolved.
    let searches_later = output.searches_history() && !args.paths.is_empty();
    let read = || {
        if searches_later {
            offline::last_runs(state, target.has_explicit_socket())
        } else {
            output.read_stored(&[])
        }
    };
    match scope.select_in(client.as_ref().map_err(Failure::clone), &read)? {
        ResolvedScope::Running(client, queries) => output.show_running(client, &queries),
        ResolvedScope::Stored { known, paths, failure } => {
            let known = if searches_later { output.read_stored(&paths) } else { known };
            output.show_stored(known, &paths);
            Err(failure)
        }
    }
}

/// The last events of a history, oldest first.
struct Tail {
    events: Vec<FactLine>,
    /// Whether the history may have earlier events.
    is_partial: bool,
}

/// Selects and prints events.
struct Output<'a> {
    args: &'a Args,
    filter: Filter,
    printer: Printer,
}

impl Output<'_> {
    /// Without options, only the events of the current run are shown. With any option, the history
    /// is searched.
    fn searches_history(&self) -> bool {
        self.filter.is_set() || self.args.lines.is_some_and(|lines| lines > 0)
    }

    fn show_running(&mut self, client: &Client, queries: &[Query<'_>]) -> Result<(), Failure> {
        let mut followed = Followed::new(queries.iter().map(|(endpoint, _)| *endpoint));
        let answers = query_each(queries, NO_RESPONSE_NOTE, |(endpoint, paths)| {
            // All events are requested, because a change of the clock has no path.
            let mut recent = client.call(endpoint, requests::Events::default())?;
            let directory =
                if self.searches_history() { history_directory(client, endpoint) } else { None };
            let Some(directory) = directory else { return Ok(merged(Vec::new(), recent, paths)) };
            let history = self.read_needed(&directory, paths, &mut recent).unwrap_or_default();
            let mut facts = merged(history, recent, paths);

            let others =
                other_histories::events(&directory, &endpoint.daemon.trees, self.filter.since);
            let is_selected =
                |fact: &FactLine| !fact.path.is_empty() && paths::contains(paths, &fact.path);
            facts.extend(others.into_iter().flatten().filter(is_selected));
            Ok(facts)
        })?;

        let mut facts: Vec<FactLine> = answers.into_iter().flatten().collect();
        facts.stable_sort_by_key(|fact| (fact.at, fact.seq));
        self.print(&facts);

        if !self.args.follow || self.filter.has_ended() {
            return Ok(());
        }
        report::exit_if_output_closed();

        // The stream begins with the events in memory, so nothing that happened in the meantime is
        // missed.
        let key = |fact: &FactLine| (fact.seq, fact.at, fact.path.clone());
        let mut seen: HashSet<(u64, u64, String)> = facts.iter().map(key).collect();
        let paths: Vec<String> = queries.iter().flat_map(|(_, paths)| paths.clone()).collect();
        // A new daemon repeats the recent events of its predecessor.
        let mut resume_at = 0;

        loop {
            let mut latest = (resume_at, Vec::new());
            let requests = queries.iter().map(|(endpoint, paths)| {
                let path = if let [path] = &paths[..] { path.as_str() } else { "" };
                (*endpoint, requests::Events::of(path).following())
            });

            let closed = client.stream_for(self.filter.time_to_follow(), requests.collect(), &mut |text| {
                match serde_json::from_str::<FactLine>(text) {
                    Ok(fact) if fact.at < resume_at || seen.contains(&key(&fact)) => {}
                    Ok(fact) => {
                        if paths::contains(&paths, &fact.path) && self.is_shown(&fact) {
                            report::print(&self.format(&fact));
                        }
                        if fact.at > latest.0 {
                            latest = (fact.at, Vec::new());
                        }
                        latest.1.push(key(&fact));
                    }
                    Err(_) => {
                        let Dropped { dropped } =
                            serde_json::from_str(text).map_err(|error| invalid_response(&error))?;
                        let note = format!(
                            "({dropped} events were skipped here, because this client read them too slowly)"
                        );
                        report::print(&format!("{}\n", if self.args.json { text } else { &note }));
                    }
                }
                report::exit_if_output_closed();
                Ok(())
            });

            let Some(result) = closed else { return Ok(()) };
            if !followed.await_successor(client) {
                return Err(connection_closed("events", result.err()));
            }
            resume_at = latest.0;
            seen.extend(latest.1);
        }
    }

    /// Reads the end of a running daemon's history. The older events in `recent` are removed.
    fn read_needed(
        &self,
        directory: &Path,
        paths: &[String],
        recent: &mut Vec<FactLine>,
    ) -> io::Result<Vec<FactLine>> {
        let kept = Kept { history: Some(directory.to_owned()), run: None };
        let Tail { events, is_partial } = self.read_tail(&kept, paths)?;
        if is_partial {
            let known: HashSet<(u64, u64)> =
                events.iter().map(|fact| (fact.seq, fact.at)).collect();
            let older = recent.iter().position(|fact| known.contains(&(fact.seq, fact.at)));
            recent.drain(..older.unwrap_or(0));
        }
        Ok(events)
    }

    /// Reads what is needed of the histories of trees that are not running.
    fn read_stored(&self, paths: &[String]) -> Vec<LastKnown> {
        let read = |kept: &Kept| {
            if self.searches_history() {
                Some(steady(self.read_tail(kept, paths).ok()?.events))
            } else {
                offline::read_events(kept)
            }
        };
        let Args { state, target, .. } = self.args;
        offline::trees_with_events(state.as_deref(), target.has_explicit_socket(), &read)
    }

    /// Reads a history back to `--since`, or until it has the last `-n` events.
    fn read_tail(&self, kept: &Kept, paths: &[String]) -> io::Result<Tail> {
        // A follower recognizes the events that `-n` has left out by having read them.
        let mut missing = match self.args.lines {
            Some(lines) if !self.args.follow => lines,
            _ => usize::MAX,
        };
        let mut is_clock_set = false;
        let mut is_partial = false;
        let mut is_first = |fact: &FactLine| {
            // The times before a change of the clock can be corrected only with all events.
            is_clock_set |= fact.has_kind(EventKind::ClockSet);
            let is_counted = paths::contains(paths, &fact.path) && self.is_shown(fact);
            missing = missing.saturating_sub(usize::from(is_counted));
            is_partial = !is_clock_set && (fact.at < self.filter.since || missing == 0);
            is_partial
        };
        let events = history_tail::read_back_to(
            kept.history.as_deref(),
            kept.run.as_deref(),
            &mut is_first,
        )?;
        Ok(Tail { events, is_partial })
    }

    fn show_stored(&mut self, known: Vec<LastKnown>, paths: &[String]) {
        let seen = known.iter().map(|last| last.last_seen).max().unwrap_or_default();
        let of = |last: LastKnown| {
            if self.searches_history() { last.all_events } else { last.last_run_events().to_vec() }
        };
        let mut facts: Vec<FactLine> = known.into_iter().flat_map(of).collect();
        facts.retain(|fact| paths::contains(paths, &fact.path));
        facts.stable_sort_by_key(|fact| (fact.at, fact.seq));
        // Each tree has a copy of the events about woodward itself.
        facts.dedup();
        self.print(&facts);
        if !self.args.json {
            report::print(&format!(
                "not running; last seen {} ago\n",
                compact(clock::wall().saturating_sub(seen))
            ));
        }
    }

    /// OTP's reports repeat other events, so only the JSON output has them.
    fn is_shown(&self, fact: &FactLine) -> bool {
        #[cfg(feature = "full")]
        if self.args.no_reports && fact.is_report() {
            return false;
        }
        (self.args.json || !fact.is_report())
            && self.filter.accepts(fact.at, &fact.text.replace('\n', " "))
    }

    fn print(&mut self, facts: &[FactLine]) {
        let shown: Vec<&FactLine> = facts.iter().filter(|fact| self.is_shown(fact)).collect();
        let first = shown.len().saturating_sub(self.args.lines.unwrap_or(usize::MAX));
        report::print(&shown[first..].iter().map(|fact| self.format(fact)).collect::<String>());
    }

    fn format(&mut self, fact: &FactLine) -> String {
        if self.args.json {
            // An event consists of JSON values, which always serialize.
            serde_json::to_string(fact).unwrap_or_default() + "\n"
        } else {
            self.printer.format_event(fact)
        }
    }
}

/// Merges a history with the events in a daemon's memory, and returns the events about `paths`.
fn merged(mut all: Vec<FactLine>, recent: Vec<FactLine>, paths: &[String]) -> Vec<FactLine> {
    let known: HashSet<(u64, u64)> = all.iter().map(|fact| (fact.seq, fact.at)).collect();
    all.extend(recent.into_iter().filter(|fact| !known.contains(&(fact.seq, fact.at))));
    // Correcting the times for changes of the clock needs all events.
    let mut all = steady(all);
    all.retain(|fact| paths::contains(paths, &fact.path));
    all
}

/// Reads a daemon's history, which reaches further back than its memory. The result is empty if the
/// caller may not read it, as is the case for a member of `socket_group`.
pub(in crate::cli) fn read_history(client: &Client, endpoint: &Endpoint) -> Vec<FactLine> {
    history_directory(client, endpoint)
        .and_then(|directory| history::read(&directory).ok())
        .unwrap_or_default()
}

/// Returns the directory of a daemon's history, if it keeps one.
pub(in crate::cli) fn history_directory(client: &Client, endpoint: &Endpoint) -> Option<PathBuf> {
    let settings = client
        .call_or_warn(endpoint, requests::Settings, "the directory of the history")
        .unwrap_or_default();
    let history =
        settings.into_iter().find(|setting| setting.key == "history" && !setting.value.is_empty());
    Some(history?.value.into())
}

/// Parses the value of `--since`.
#[cfg(feature = "full")]
pub(in crate::cli) fn parse_since(text: &str, now: u64) -> Result<u64, Failure> {
    filter::parse_time("--since", text, now)
}

/// Formats an event as time, path and text. The date is printed on a line of its own when it
/// changes.
pub(in crate::cli) struct Printer {
    day: String,
    /// Returns the offset from UTC at a given time, which differs between summer and winter.
    zone: fn(u64) -> i32,
    style: Style,
}

impl Printer {
    pub(in crate::cli) fn for_stdout() -> Printer {
        let now = clock::wall();
        Printer {
            day: format::day(now, clock::zone(now)),
            zone: clock::zone,
            style: Style::for_stdout(),
        }
    }

    pub(in crate::cli) fn format_event(&mut self, fact: &FactLine) -> String {
        let mut out = String::new();
        let zone = (self.zone)(fact.at);
        let day = format::day(fact.at, zone);
        if day != self.day {
            out.push_str(&format!("{day}\n"));
            self.day = day;
        }
        let clock = format::clock_ms(fact.at, zone);
        // An operator's comment may contain newlines and control characters.
        let text = fact.text.replace('\n', " ");
        let text = self.style.for_locale(&format::printable(&text));
        out.push_str(&format!("{clock}  {:<22}  {text}\n", fact.path));
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-21T03:13:20Z.
    const NOW: u64 = 1_795_230_800_000;

    #[test]
    fn event_times_are_corrected_after_the_clock_is_set() {
        let fact = |seq, at, path: &str| FactLine {
            seq,
            ..FactLine::note(at, 1, path, 1, "ended", String::new())
        };
        let set = FactLine {
            seq: 3,
            ..woodward_host::record::steady::clock_set(NOW, NOW.cast_signed() - 5000)
        };
        let history = vec![fact(1, 1000, "t/a"), fact(2, 4000, "t/b"), set];
        let more = vec![fact(1, 1000, "t/a"), fact(4, NOW + 1000, "t/a")];
        let found = merged(history, more, &["t/a".to_owned()]);
        let found: Vec<_> = found.iter().map(|fact| (fact.seq, fact.at)).collect();
        assert_eq!(found, [(1, NOW - 4000), (4, NOW + 1000)]);
    }

    #[test]
    fn an_event_is_printed_on_one_line() {
        let mut printer =
            Printer { day: "2026-11-21".to_owned(), zone: |_| 0, style: Style::plain(true) };
        let fact =
            |at| FactLine::note(at, 1, "acs/naming", 2, "ended", "ended: SIGKILL".to_owned());
        assert_eq!(
            printer.format_event(&fact(NOW)),
            "03:13:20.000  acs/naming              ended: SIGKILL\n"
        );
        let held = FactLine::note(
            NOW,
            1,
            "t",
            2,
            "held",
            "held by ana: \"now\nor \x1b[2Jnever\"".to_owned(),
        );
        assert_eq!(
            printer.format_event(&held).lines().last(),
            Some("03:13:20.000  t                       held by ana: \"now or never\"")
        );
        assert!(printer.format_event(&fact(NOW - 86_400_000)).starts_with("2026-11-20\n"));
        printer.zone = |at| if at < NOW { 0 } else { 3600 };
        assert!(
            printer.format_event(&fact(NOW - 1)).starts_with("2026-11-21\n03:13:19.999"),
            "before the hour changed"
        );
        assert!(
            printer.format_event(&fact(NOW)).starts_with("04:13:20.000"),
            "the hour has changed"
        );
    }
}
