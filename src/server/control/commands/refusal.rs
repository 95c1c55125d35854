//! Explains why a command was refused or has failed, and which command helps.

use woodward_engine::effect::ErrorKind;
use woodward_host::record::analysis::condition::Roots;
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::State;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::verdict::waiting::describe;

use crate::control::api::Command;

/// Returns the error of a command.
pub(super) fn cannot(verb: Command, path: &str, why: &str) -> Failure {
    Failure::new(Code::Failed, format!("cannot {verb} {path}: {why}"))
}

/// Explains an error from the engine. `failure` is the reason for the last failed start during the
/// command.
pub(super) fn of_engine(
    verb: Command,
    path: &str,
    kind: ErrorKind,
    failure: Option<&str>,
    rows: &[ChildState],
) -> Failure {
    match kind {
        ErrorKind::StartFailed => {
            let why = failure.or_else(|| find(rows, path)?.reason.as_deref());
            cannot(verb, path, why.unwrap_or(kind.clause())).hint(format!("woodward why {path}"))
        }
        ErrorKind::Held => of_hold(verb, path, rows),
        ErrorKind::Noproc if !path.contains('/') => cannot(verb, path, "the tree is not running"),
        _ => Failure { hint: hint(kind, path, rows), ..cannot(verb, path, kind.clause()) },
    }
}

/// Reports a job that was started, and whose run has failed.
pub(super) fn of_failed_run(path: &str, rows: &[ChildState]) -> Failure {
    let result = find(rows, path).and_then(|row| row.reason.as_deref()).unwrap_or("run failed");
    Failure::new(Code::Failed, format!("{path} was started, but its {result}"))
        .hint(format!("woodward logs {path}"))
}

/// Explains [`ErrorKind::Held`], which stands for any decision that keeps a child down.
fn of_hold(verb: Command, path: &str, rows: &[ChildState]) -> Failure {
    // A deploy script's restart must not undo an operator's stop.
    if verb == Command::Restart && find(rows, path).is_some_and(|row| !is_running(row)) {
        return cannot(verb, path, "it is stopped").hint(format!("woodward start {path}"));
    }

    let running = find(rows, path).filter(|row| is_running(row) && verb.starts());
    if let Some(cause) = running.and_then(|row| stuck_dependency(row, rows)) {
        let why = format!("it could not start again, because its dependency {}", describe(&cause));
        return cannot(verb, path, &why).hint(format!("woodward start {}", cause.path));
    }

    let is_held_below =
        |row: &&ChildState| row.held.is_some() && is_running(row) && is_within(&row.path, path);
    let held = nearest_held(rows, path).or_else(|| rows.iter().find(is_held_below));
    let held = held.map_or(path, |row| &row.path);
    let name = if held == path { "it" } else { held };
    cannot(verb, path, &format!("{name} is held")).hint(format!("woodward release {held}"))
}

/// Refuses to run a job whose dependency is stopped or parked. The engine would queue the run,
/// which would then start at some later time although the request has failed.
pub(super) fn of_job(verb: Command, path: &str, rows: &[ChildState]) -> Option<Failure> {
    let row = find(rows, path).filter(|row| matches!(row.state, State::Done | State::Stopped))?;
    find(rows, parent(path)?).filter(|above| is_running(above))?;

    Some(of_dependency(verb, path, &stuck_dependency(row, rows)?))
}

/// Predicts that a child which is down stays down, because its dependency is stopped or parked and
/// is not among the siblings that the command `starts`.
pub(super) fn of_blocked(
    verb: Command,
    path: &str,
    starts: &[String],
    rows: &[ChildState],
) -> Option<Failure> {
    let row = find(rows, path).filter(|row| matches!(row.state, State::Waiting | State::Parked))?;
    let cause = stuck_dependency(row, rows).filter(|cause| cause.state != State::Waiting)?;

    let comes_back = starts.iter().any(|sibling| is_within(&cause.path, sibling));
    (!comes_back).then(|| of_dependency(verb, path, &cause))
}

fn of_dependency(verb: Command, path: &str, cause: &ChildState) -> Failure {
    cannot(verb, path, &format!("its dependency {}", describe(cause)))
        .hint(format!("woodward start {}", cause.path))
}

/// Refuses a command for a tree whose file could not be read at boot. `records` begins with its
/// root.
pub(super) fn of_invalid_tree(verb: Command, records: &[ChildState]) -> Option<Failure> {
    let root = records.first()?;
    let cause = root.cause().filter(|cause| matches!(cause, Cause::InvalidConfiguration { .. }))?;
    let why = format!("the tree is not loaded: {cause}");
    Some(cannot(verb, &root.path, &why).hint(format!("woodward why {}", root.path)))
}

/// Returns an error if a hold further up keeps restarts suspended after a release.
pub(super) fn of_release(path: &str, rows: &[ChildState]) -> Option<Failure> {
    let held = &nearest_held(rows, parent(path)?)?.path;
    Some(
        cannot(Command::Release, path, &format!("{held} is still held"))
            .hint(format!("woodward release {held}")),
    )
}

pub(super) fn is_running(row: &ChildState) -> bool {
    matches!(row.state, State::Up | State::Starting)
}

fn find<'a>(rows: &'a [ChildState], path: &str) -> Option<&'a ChildState> {
    rows.iter().find(|row| row.path == path)
}

fn nearest_held<'a>(rows: &'a [ChildState], path: &str) -> Option<&'a ChildState> {
    ChildPath::new(path)
        .with_ancestors()
        .filter_map(|path| find(rows, path))
        .find(|row| row.held.is_some())
}

/// Returns a direct or indirect dependency of `row` that will not come up without an operator.
fn stuck_dependency(row: &ChildState, rows: &[ChildState]) -> Option<ChildState> {
    let above = parent(&row.path)?;
    let roots = Roots::new(rows);

    let needed = row.after.iter().filter_map(|id| roots.get(&format!("{above}/{id}")));
    let mut causes = needed.map(|needed| roots.root_of(needed));
    causes
        .find(|cause| matches!(cause.state, State::Parked | State::Stopped | State::Waiting))
        .cloned()
}

/// Returns the command that helps after an error from the engine.
fn hint(kind: ErrorKind, path: &str, rows: &[ChildState]) -> Option<String> {
    match kind {
        ErrorKind::Overtaken => Some(format!("woodward why {path}")),
        ErrorKind::Noproc => {
            // Only the topmost supervisor that is down can be started.
            let is_down = |path: &&str| {
                find(rows, path)
                    .is_some_and(|row| !matches!(row.state, State::Up | State::Starting))
            };
            let down = ChildPath::new(path).ancestors().take_while(is_down);
            let above = down.last().or(parent(path))?;
            let command = find(rows, above).map_or("start", ChildState::repair_command);
            Some(format!(
                "run woodward {command} {above}, or find out why that supervisor is down with woodward why {above}"
            ))
        }
        ErrorKind::Restarting => Some(format!("woodward status {path}")),
        ErrorKind::SimpleOneForOne => Some(format!("woodward start {path} --arg NAME=VALUE")),
        _ => None,
    }
}
