//! `woodward why`: explains the state of a service from its latest incident.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Report};
use woodward_host::record::analysis::problems::{ProblemList, Severity};
use woodward_host::record::analysis::why::{Known, Why, explain};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::steady::steady;
use woodward_host::record::format;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Kind, State};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::durations::compact;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline;
use woodward_server::control::target::{Target, query_each, warn_if_silent};

use crate::cli::deploy::cluster;
use crate::ui::svg;

/// Explain why a service is in its state and what happens next
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or supervisors: paths or unique endings of paths [default: the
    /// most urgent problem, or else the latest incident]
    #[arg(value_name = "PATH")]
    pub(in crate::cli) paths: Vec<String>,
    /// Print a JSON object, or an array of objects for several paths
    #[arg(long)]
    pub(in crate::cli) json: bool,
    /// Print a timeline of one incident as SVG
    #[arg(long, conflicts_with = "json")]
    pub(in crate::cli) svg: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(match args.paths.as_slice() {
        [] | [_] => {
            why(&args, args.paths.first().map(String::as_str), &mut |why| print(&args, why))
        }
        _ => explain_several(&args),
    })
}

/// Prints an explanation or collects it.
type Output<'a> = &'a mut dyn FnMut(&Why) -> Result<(), Failure>;

/// Explains each path in turn. A path that cannot be explained does not stop the others, and the
/// first failure determines the exit code.
fn explain_several(args: &Args) -> Result<Code, Failure> {
    if args.svg {
        return Err(Failure::usage("cannot draw several incidents in one picture")
            .hint("run `woodward why --svg` once for each path"));
    }

    let mut all = Vec::new();
    let mut failures = Vec::<Failure>::new();
    for (n, path) in args.paths.iter().enumerate() {
        if n > 0 && !args.json {
            report::print("\n");
        }
        let result = why(args, Some(path), &mut |why| {
            if args.json {
                all.push(why.clone());
                return Ok(());
            }
            print(args, why)
        });

        if let Err(failure) = result
            && !failures.iter().any(|known| known.to_string() == failure.to_string())
        {
            failures.push(failure);
        }
    }

    if !all.is_empty() {
        print_json(&all)?;
    }
    for failure in &failures {
        failure.report();
    }
    Ok(failures.first().map_or(Code::Done, |failure| failure.code))
}

fn why(args: &Args, asked: Option<&str>, output: Output<'_>) -> Result<Code, Failure> {
    let zone = clock::zone(clock::wall());
    let client = match args.target.client() {
        Ok(client) => client,
        Err(failure) if failure.code == Code::NoDaemon => {
            return explain_from_history(args, asked, zone, failure, output);
        }
        Err(failure) => return Err(failure),
    };

    let (endpoint, path) = match asked {
        Some(asked) => match client.locate_recorded(asked) {
            Ok(found) => found,
            Err(unknown) if cluster::locate_remote_in_any(&client, asked).is_some() => {
                return Err(cluster::explain_not_found(&client, asked, unknown));
            }
            Err(unknown) => {
                return explain_unknown_path(args, &client, asked, zone, unknown, output);
            }
        },
        None => most_urgent_path(&client)?,
    };
    let mut why: Why =
        client.call(endpoint, requests::Why { path: path.clone(), zone: Some(zone) })?;
    if !args.json && is_uneventful(&client, endpoint, &why) {
        why.next = None;
    }

    // If the tree has moved to another node, the local history does not describe its current state.
    if !args.json
        && !args.svg
        && let Some((name, line)) = cluster::locate_remote(&client, endpoint, &path)
    {
        report::print(&format!(
            "{line}\nwoodward cluster why {name} has the details. Earlier on this node:\n\n"
        ));
    }
    output(&why)?;
    if !args.json && !args.svg {
        report::print(&super::revisions::in_effect(&client, endpoint, Some(&path)));
    }
    Ok(Code::Done)
}

/// Returns whether nothing has failed, so that the `next` line could only be the restart budget.
fn is_uneventful(client: &Client, endpoint: &Endpoint, why: &Why) -> bool {
    if why.next.is_none() || why.facts.iter().any(|step| step.fact.is_failure()) {
        return false;
    }
    let Ok(report) = client.status(endpoint, &why.path) else { return false };
    let Some(row) = report.rows.first() else { return false };
    let condition = report.conditions.get(row).condition;

    row.schedule().is_none() && matches!(condition, Condition::Healthy | Condition::Starting)
}

/// Chooses the path to explain when none is given, across all daemons.
fn most_urgent_path(client: &Client) -> Result<(&Endpoint, String), Failure> {
    const MISSING: &str = "that daemon's trees were not checked and may have more urgent problems";
    warn_if_silent(client, MISSING);
    let responses = query_each(client.endpoints(), MISSING, |endpoint| {
        let report = client.status(endpoint, "")?;
        let facts =
            client.call(endpoint, requests::Events { n: Some(2000), ..Default::default() })?;
        let problem = worst_problem(&report, &client.problems_beside(endpoint, "", &report));
        Ok(problem
            .or_else(|| choose_subject(&report, &steady(facts)))
            .map(|subject| (endpoint, subject)))
    })?;
    // Prefer the most urgent problem, then the most recent event, then the first daemon.
    let rank = |(_, subject): &(&Endpoint, Subject)| (subject.urgency, subject.at);
    let most = responses.into_iter().flatten().rev().max_by_key(rank);
    most.map(|(endpoint, subject)| (endpoint, subject.path)).ok_or_else(|| {
        Failure::usage("cannot look for a problem to explain: no tree is running")
            .hint("woodward status")
    })
}

/// A candidate for the path to explain.
struct Subject {
    /// How urgently it needs an operator, where 0 means not at all.
    urgency: u8,
    /// The time of its last state change or event, in milliseconds since the Unix epoch.
    at: u64,
    path: String,
}

/// Returns the child with the worst open problem. It outranks every child that is not on the list.
fn worst_problem(report: &Report, list: &ProblemList) -> Option<Subject> {
    let problem = list
        .problems
        .iter()
        .find(|problem| report.rows.iter().any(|row| row.path == problem.path))?;
    let urgency = match problem.severity {
        _ if problem.recovering => 5,
        Severity::Critical => 7,
        _ => 6,
    };

    Some(Subject { urgency, at: problem.since, path: problem.path.clone() })
}

/// Chooses the child to explain if no problem is open. In order of preference, this is a child in
/// trouble, the latest failure, restart or manual stop, or the tree itself.
fn choose_subject(report: &Report, facts: &[FactLine]) -> Option<Subject> {
    let Report { rows, conditions, .. } = report;
    let urgent = |row: &ChildState| match (conditions.get(row).condition, row.state) {
        // The cause is the service, not the running supervisor above it or the sibling that waits
        // for it.
        (_, State::Up | State::Starting) if row.kind == Kind::Supervisor => 0,
        (_, State::Starting | State::Waiting) => u8::from(row.restarts > 0),
        (Condition::Failed, State::Parked) => 4,
        (Condition::Failed, _) if row.kind == Kind::Supervisor => 4,
        (Condition::Failed, _) => 3,
        (Condition::Degraded, _) => 2,
        _ => 0,
    };
    let needs = |row: &ChildState| Subject {
        urgency: urgent(row),
        at: row.since.unwrap_or_default().0,
        path: row.path.clone(),
    };

    // Among equally urgent problems, choose the oldest.
    let first = rows.iter().filter(|row| urgent(row) > 0).map(needs);
    if let Some(first) =
        first.max_by_key(|subject| (subject.urgency, std::cmp::Reverse(subject.at)))
    {
        return Some(first);
    }

    let there = |path: &str| rows.is_empty() || rows.iter().any(|row| row.path == path);
    let happened = |fact: &&FactLine| {
        fact.is_failure()
            || matches!(
                fact.event_kind(),
                EventKind::Restart | EventKind::StoppedByHand | EventKind::LimitExceeded
            )
    };
    let last = facts.iter().filter(|fact| there(&fact.path)).rfind(happened);
    let subject = |at, path: &str| Subject { urgency: 0, at, path: path.to_owned() };
    last.map(|fact| subject(fact.at, &fact.path))
        .or_else(|| rows.first().map(|row| subject(0, &row.path)))
}

fn print(args: &Args, why: &Why) -> Result<(), Failure> {
    if args.svg {
        report::print(&svg::why(why));
        return Ok(());
    }
    if !args.json {
        // Times are shown with the UTC offset that applied during the incident. The text includes
        // output of services and operators' messages, so control characters are
        // neutralized.
        let begin = why.facts.first().map_or(why.at, |step| step.fact.at);
        let text = Why { zone: clock::zone(begin), ..why.clone() }.text();
        let lines: Vec<_> = text.lines().map(|line| format::printable(line) + "\n").collect();
        report::print(&lines.concat());
        return Ok(());
    }
    print_json(why)
}

fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    report::print(&super::status::json(value)?);
    Ok(())
}

/// Handles a path that no running daemon knows. It may belong to a tree whose own daemon is down,
/// in which case the history is used.
fn explain_unknown_path(
    args: &Args,
    client: &Client,
    asked: &str,
    zone: i32,
    unknown: Failure,
    output: Output<'_>,
) -> Result<Code, Failure> {
    let known = offline::last_runs(args.state.as_deref(), args.target.has_explicit_socket());
    match offline::locate(&known, asked) {
        Ok((_, path)) if unknown.code == Code::Usage => explain_from_history(
            args,
            Some(asked),
            zone,
            offline::path_not_running(client, &path),
            output,
        ),
        _ => Err(unknown),
    }
}

/// Prints the explanation from the history, if there is one. Returns `failure` either way, because
/// no daemon was reached. Below an answer, it has no hint.
fn explain_from_history(
    args: &Args,
    asked: Option<&str>,
    zone: i32,
    failure: Failure,
    output: Output<'_>,
) -> Result<Code, Failure> {
    let state = args.state.as_deref();
    let has_socket = args.target.has_explicit_socket();
    let known = offline::last_runs(state, args.target.is_elsewhere());
    let unanswered = || offline::with_history_hint(failure.clone(), state, has_socket);
    let Some(seen) = known.iter().map(|last| last.last_seen).max() else {
        return Err(unanswered());
    };

    let now = clock::wall();
    let (last, path) = match asked {
        // The daemon of that socket may have kept its history in another directory.
        Some(asked) if has_socket && state.is_none() => {
            offline::locate(&known, asked).map_err(|_| unanswered())?
        }
        Some(asked) => offline::locate(&known, asked)?,
        // Choose among the trees that ran most recently.
        None => {
            let latest = known.iter().filter(|last| last.last_seen == seen);
            let all = latest.filter_map(|last| {
                Some((
                    last,
                    choose_subject(
                        &Report::of(last.rows.clone(), clock::wall()),
                        last.last_run_events(),
                    )?,
                ))
            });
            match all.max_by_key(|(_, subject)| (subject.urgency, subject.at)) {
                Some((last, subject)) => (last, subject.path),
                None => return Err(failure),
            }
        }
    };

    if !args.json && !args.svg {
        report::print(&format!(
            "not running; last seen {} ago\n",
            compact(now.saturating_sub(last.last_seen))
        ));
    }
    let known =
        Known { path: &path, facts: last.last_run_events(), rows: &[], lines: &[], now, zone };
    let mut why = explain(&known);
    if let Some(rows) = rows_under_hold(last, &path) {
        // The rows say nothing about the present, so only the answer uses them.
        why.answer = explain(&Known { rows: &rows, ..known }).answer;
    }
    output(&why)?;
    Err(Failure { hint: None, ..failure })
}

/// Returns the rows at and above `path`, if a hold has kept that child down.
fn rows_under_hold(last: &offline::LastKnown, path: &str) -> Option<Vec<ChildState>> {
    let rows: Vec<ChildState> =
        last.rows.iter().filter(|row| format::is_within(path, &row.path)).cloned().collect();
    let is_down =
        rows.last().is_some_and(|row| matches!(row.state, State::Stopped | State::Parked));
    let is_held = rows.iter().any(|row| row.held.is_some());

    (is_down && is_held && last.end_event().is_none()).then_some(rows)
}

#[cfg(test)]
mod tests {
    use woodward_host::record::view::Row;

    use super::*;

    #[test]
    fn without_a_path_the_most_urgent_child_is_explained() {
        let row = |path: &str, state| Row {
            state,
            restarts: 1,
            ..woodward_host::record::view::blank(path)
        };
        let fact = |at, path: &str, kind: &str| FactLine::note(at, 1, path, 1, kind, String::new());
        let facts = [fact(1, "t/a", "ended"), fact(2, "t/b", "ended"), fact(3, "t", "ready")];
        let about = |rows: &[Row], facts: &[FactLine]| {
            choose_subject(&Report::assess(rows.to_vec(), 0), facts).map(|subject| subject.path)
        };
        let mut rows = vec![row("t", State::Up), row("t/a", State::Up), row("t/b", State::Up)];
        assert_eq!(about(&rows, &[]).as_deref(), Some("t"), "nothing has happened");
        assert_eq!(about(&rows, &facts).as_deref(), Some("t/b"), "what happened last");
        rows[1].state = State::Backoff;
        assert_eq!(about(&rows, &facts).as_deref(), Some("t/a"), "what is down");
        rows[2].state = State::Parked;
        assert_eq!(about(&rows, &facts).as_deref(), Some("t/b"), "what stays down");
    }
}
