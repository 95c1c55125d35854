//! `woodward is-up` for trees that are installed as systemd units.

use std::borrow::Cow;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::state::{ChildState, Moment};
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::verdict::{Proof, Uptimes, Verdict, is_up};
use woodward_server::control::client::Client;
use woodward_server::control::wait;

use super::{Args, check_daemons};
use crate::cli::installed::{Division, Selected};
use crate::operations::is_up::UpCheck;

/// The pause between two queries, because systemctl cannot announce changes.
const QUERY_INTERVAL: Duration = Duration::from_millis(250);

/// Checks the installed trees and the daemons that the arguments select.
pub(super) fn check(args: &Args) -> Result<UpCheck, Failure> {
    let end = clock::now() + args.wait.unwrap_or_default();
    let Some(division) = divide(args, end)? else {
        return check_daemons(args, &args.paths, end.since(clock::now()));
    };

    let mut found = UpCheck::of_nothing();
    for tree in &division.trees {
        found.extend(check_tree(tree, end)?);
    }

    if !division.rest.is_empty() || args.paths.is_empty() && division.has_other_daemons() {
        let limit = if found.up.up { end.since(clock::now()) } else { Duration::ZERO };
        found.extend(check_daemons(args, &division.rest, limit)?);
    }
    Ok(found)
}

/// Waits until something that the arguments select has been started, by systemd or by
/// `woodward run`.
fn divide(args: &Args, end: Time) -> Result<Option<Division>, Failure> {
    loop {
        let mut division = match Division::of(&args.paths, &args.target, args.state.as_deref()) {
            Ok(Some(division)) => division,
            Ok(None) => return Ok(None),
            // The daemon that has the path may be about to start.
            Err(failure) if failure.code == Code::NoDaemon && clock::now() < end => {
                Client::pause(QUERY_INTERVAL);
                continue;
            }
            Err(failure) => return Err(failure),
        };

        // A tree that an operator has stopped does not count, like one whose daemon was shut down.
        let has_started =
            division.has_other_daemons() || !division.trees.iter().all(Selected::is_stopped);
        if args.paths.is_empty() && has_started {
            division.trees.retain(|tree| !tree.is_stopped());
            return Ok(Some(division).filter(|division| !division.trees.is_empty()));
        }

        if clock::now() >= end || !division.trees.iter().any(Selected::is_stopped) {
            return Ok(Some(division));
        }
        Client::pause(QUERY_INTERVAL);
    }
}

fn check_tree(tree: &Selected, end: Time) -> Result<UpCheck, Failure> {
    let mut judge = wait::judge("", Uptimes::new(Proof::Uptime, []), end.since(clock::now()));
    judge.goal.affected.subtrees = tree.tops.iter().cloned().collect();

    loop {
        let now = Moment::now();
        let is_over = now.monotonic >= end;

        match tree.units.records() {
            Ok(records) => {
                let verdict = judge.assess(records.iter().map(Cow::Borrowed), now);
                let found = snapshot(tree, records, now);
                match verdict {
                    Verdict::Failed(unmet) => {
                        let problem = wait::problem(&unmet).hint(tree.units.hint(&unmet));
                        return Ok(found.with_failure(unmet.child.path.clone(), problem));
                    }
                    Verdict::Met if found.up.up => return Ok(found),
                    _ if is_over => return Ok(found),
                    _ => {}
                }
            }
            // The daemon of a supervised unit may be starting.
            Err(failure) if failure.code == Code::TryAgain && !is_over => {}
            Err(failure) => return Err(failure),
        }
        Client::pause(QUERY_INTERVAL);
    }
}

/// Returns what is up at this moment.
fn snapshot(tree: &Selected, records: Vec<ChildState>, now: Moment) -> UpCheck {
    let uptimes = Uptimes::new(Proof::Readiness, []);
    let missing: Vec<&ChildState> = records
        .iter()
        .filter(|child| tree.contains(&child.path) && !is_up(child, &uptimes, now))
        .collect();

    // Children follow their supervisors, so the last one that is in trouble is the most specific.
    let troubled =
        missing.iter().rfind(|child| !matches!(child.state, State::Stopped | State::Waiting));
    let is_stopped_at_or_above = |child: &&ChildState| {
        child.state == State::Stopped
            && missing
                .iter()
                .any(|below| woodward_host::record::format::is_within(&below.path, &child.path))
    };
    let command = match (troubled, records.iter().find(is_stopped_at_or_above)) {
        (Some(child), _) => Some(tree.journalctl([child.path.as_str()])),
        (None, Some(child)) if tree.units.nodes.iter().any(|node| node.path == child.path) => {
            Some(tree.systemctl("start", [child.path.as_str()]))
        }
        (None, _) => None,
    };

    let missing = missing.into_iter().map(|child| child.path.clone()).collect();
    let hint = command.map(|command| format!("run {command}"));
    UpCheck::of_units(&tree.units.tree, Report::of(records, clock::wall()), missing, hint)
}
