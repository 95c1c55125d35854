//! Composes the one-sentence answer of `woodward why`.

use super::{Chain, Known, list_names};
use crate::record::condition::SAVED;
use crate::record::fact::FactLine;
use crate::record::format::{clock, from_rfc3339, is_within, parent};
use crate::record::kinds::FactKind;
use crate::record::view::{Held, Row, State};

/// Returns what happened to the path and why, with full paths.
pub(super) fn answer(known: &Known<'_>, chain: &Chain<'_>) -> String {
    let path = known.path;
    let end =
        chain.own_events().rfind(|fact| matches!(fact.kind(), FactKind::TreeEnded | FactKind::Starting));
    if let Some(cause) = end.and_then(|end| end.word("cause")) {
        return format!("{path} gave up because of {cause}");
    }
    let command_below = describe_command_below(chain);
    if let Some(row) = known.row(path) {
        if let Some(delay) = row.delay() {
            return format!("{path} is {delay}");
        }
        if let Some(miss) = row.job_miss() {
            return format!("{path} is a scheduled job, and it missed {miss}");
        }
        if let Some(skip) = row.job_skip() {
            return format!("{path} is a scheduled job, and it skipped {skip}");
        }
        if row.schedule().is_some() {
            return match (
                row.state,
                row.reason.as_deref().and_then(|result| result.strip_prefix("last run ")),
            ) {
                (State::Up, _) => format!("{path} is a scheduled job and is running"),
                (_, Some(result)) => format!("{path} is a scheduled job, and its last run {result}"),
                (_, None) => format!("{path} is a scheduled job that has not run yet"),
            };
        }
        if let Some(not) = describe_blocker(known, row) {
            return format!("{path} {not}");
        }
        if let Some(health) = row.health.as_ref().filter(|_| row.state == State::Up) {
            if let Some(reading) = health.above_memory_mark() {
                return format!("{path} is running, but its {reading}");
            }
            if health.failing() > 0 && row.restarts == 0 {
                return format!("{path} is running, but fails its health check: {}", health.why());
            }
        }
        let calm = row.state == State::Up && row.restarts == 0;
        if calm
            && command_below.is_none()
            && chain.own_events().all(|fact| !fact.is(FactKind::Ended))
            && chain.restarted_children().is_empty()
        {
            if chain.own_events().any(|fact| fact.is(FactKind::Adopted)) {
                return format!(
                    "{path} was already running when this daemon started and has not been restarted since"
                );
            }
            let root = parent(path).map(|_| path.split('/').next().unwrap_or(path));
            let is_start = |fact: &FactLine| {
                matches!(fact.kind(), FactKind::Starting | FactKind::Started | FactKind::Ready)
            };
            let with = match chain.cause().filter(|cause| cause.is(FactKind::StartedByHand)) {
                _ if chain.own_events().any(|fact| fact.is(FactKind::StartedByApply)) => {
                    " by an apply".to_owned()
                }
                // The incident is a later one, such as a hold, and does not show how the path was started.
                _ if !chain.own_events().any(is_start) => String::new(),
                Some(start) => format!(" {}", start.by_whom()),
                None => root.map(|root| format!(" with {root}")).unwrap_or_default(),
            };
            return format!("{path} was started{with} and has not been restarted since");
        }
    }
    if let Some(command) = command_below {
        return format!("{path} itself did not change; {command}");
    }
    let Some(cause) = chain.cause() else {
        return match known.row(path) {
            Some(row) => format!("{path} is {}; nothing is recorded about it", state_name(row.state)),
            None => format!("nothing is recorded about {path}"),
        };
    };
    let happened = describe_outcome(chain);
    let because = describe_cause(chain, cause).map(|because| format!(" {because}")).unwrap_or_default();
    let background = match chain.own_events().any(|fact| fact.is(FactKind::BackgroundKilled)) {
        true => "; its background processes were killed",
        false => "",
    };
    let core = chain.events.iter().rfind(|fact| fact.is(FactKind::CoreDump) && fact.path == cause.path);
    let core = core.and_then(|fact| fact.word("file")).map(|file| format!("; core dumped to {file}"));
    format!("{path} {happened}{because}{background}{}", core.unwrap_or_default())
}

/// Describes an operator's command to a child below the path, if the path itself had no part in the incident.
fn describe_command_below(chain: &Chain<'_>) -> Option<String> {
    let cause = chain.cause().filter(|cause| is_within(&cause.path, chain.path))?;
    let done = match cause.kind() {
        FactKind::StartedByHand => "started",
        FactKind::StoppedByHand => "stopped",
        FactKind::Held => "held",
        FactKind::Released => "released",
        _ => return None,
    };
    let had_no_part = chain.own_events().next().is_none() && chain.restarted_children().is_empty();
    had_no_part.then(|| format!("{} was {done} {}", cause.path, cause.by_whom()))
}

/// Returns what keeps the child from starting or restarting, if anything does.
fn describe_blocker(known: &Known<'_>, row: &Row) -> Option<String> {
    let state = |path: &str| known.row(path).map_or("not up", |other| state_name(other.state));
    match row.state {
        State::Stopped if row.reason.as_ref().is_some_and(|reason| reason.ends_with(SAVED)) => {
            Some(format!("was {} and stays stopped until it is started", row.reason.as_ref()?))
        }
        State::Waiting => {
            if let Some(other) = &row.waits_for {
                return Some(format!(
                    "has not started: it is waiting for {other}, which is {}",
                    state(other)
                ));
            }
            let before = known.rows.iter().take_while(|other| other.path != row.path);
            let siblings = before.filter(|other| parent(&other.path) == parent(&row.path));
            let busy = siblings.filter(|other| !matches!(other.state, State::Up | State::Done)).last();
            Some(match busy {
                Some(other) => {
                    format!(
                        "has not started: it comes after {}, which is {}",
                        other.path,
                        state_name(other.state)
                    )
                }
                None => "has not started: it is waiting for its turn".to_owned(),
            })
        }
        State::Stopped | State::Backoff | State::Parked => {
            let (at, held) = nearest_hold(known, &row.path)?;
            let whole = if at == row.path { String::new() } else { format!("{at} is ") };
            Some(format!("is not restarted: {whole}held{}", describe_hold(held, known.zone)))
        }
        _ => None,
    }
}

/// Returns the nearest hold at or above a path, with the path that it was set on.
pub(super) fn nearest_hold<'a>(known: &Known<'a>, path: &str) -> Option<(&'a str, &'a Held)> {
    let above = known.rows.iter().filter(|row| is_within(path, &row.path));
    above.filter_map(|row| Some((row.path.as_str(), row.held.as_ref()?))).next_back()
}

/// Returns a suffix such as ` by ana until 04:00: "mirror is being moved"`.
pub(super) fn describe_hold(held: &Held, zone: i32) -> String {
    let until = held.until.as_deref().and_then(from_rfc3339);
    let until = until.map(|at| format!(" until {}", &clock(at, zone)[..5])).unwrap_or_default();
    let text = held.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
    let by = if held.by.is_empty() { String::new() } else { format!(" by {}", held.by) };
    format!("{by}{until}{text}")
}

/// Returns the outcome of the incident for the path, such as `was restarted`.
fn describe_outcome(chain: &Chain<'_>) -> String {
    use FactKind::{
        Asked, AutoShutdown, BackgroundKilled, Backoff, Ended, Killed, LeftoversKilled, LimitExceeded,
        Restart, Sick, StartFailed,
    };
    let again = chain
        .own_events()
        .any(|fact| matches!(fact.kind(), Ended | Asked | Killed | StartFailed | Backoff | Sick));
    // Skip events that only comment on another event or on leftover processes.
    let last = chain.own_events().rfind(|fact| {
        !matches!(fact.kind(), Restart | LimitExceeded | AutoShutdown | BackgroundKilled | LeftoversKilled)
    });
    let Some(last) = last else {
        // The incident only involved children below the path.
        return match chain.restarted_children().as_slice() {
            [] => "was notified of a crash".to_owned(),
            names => format!("restarted {}", list_names(names)),
        };
    };
    match last.kind() {
        FactKind::Ready | FactKind::Started | FactKind::StartedByHand if again => "was restarted",
        FactKind::Ready | FactKind::Started | FactKind::StartedByHand => "was started",
        FactKind::Starting | FactKind::DraggedAlong => "is being started",
        FactKind::Done => "completed",
        FactKind::Declined => "declined to start",
        FactKind::Ended if last.flag("asked") => "was stopped",
        FactKind::Ended => "exited and is not restarted",
        FactKind::Sick | FactKind::Asked | FactKind::Killed | FactKind::Stopping => "is being stopped",
        FactKind::Stuck => "was killed but has not exited",
        FactKind::StartFailed => "could not be started",
        FactKind::Backoff => "is waiting to restart",
        FactKind::Parked => "is parked",
        FactKind::Held => "is held",
        FactKind::Released => "was released",
        FactKind::StoppedByHand => "was stopped",
        FactKind::TreeEnded => "ended",
        _ if last.blames_dependency() => "exited",
        _ => return format!("last reported: {}", last.text),
    }
    .to_owned()
}

/// Returns the cause as a clause, such as `because acs/logging/channel was killed` or `by ana`.
pub(super) fn describe_cause(chain: &Chain<'_>, cause: &FactLine) -> Option<String> {
    if let Some(elsewhere) = crate::record::external::explain(cause, &chain.events) {
        return Some(format!("because {elsewhere}"));
    }
    if let Some(lease) = chain.lease {
        let why = lease.text.split_once(": ").map(|(_, why)| format!(": {why}")).unwrap_or_default();
        return Some(format!("because this node lost its lease{why}"));
    }
    let itself = cause.path == chain.path;
    let subject = if itself { "it" } else { cause.path.as_str() };
    let by = || cause.by_whom();
    if let Some(failed) =
        chain.unresolved_start_failure().filter(|failed| failed.path == chain.path && itself)
        && matches!(cause.kind(), FactKind::StartedByHand | FactKind::Restart)
    {
        return Some(format!(
            "after a manual start failed ({}); it was requested {}",
            failed.outcome(),
            by()
        ));
    }
    let fate = match cause.kind() {
        FactKind::Ended if chain.chaos.is_some() => "was killed by chaos".to_owned(),
        FactKind::Ended => describe_exit(cause),
        FactKind::Sick => "failed its health check".to_owned(),
        FactKind::StartFailed => format!("could not be started: {}", cause.outcome()),
        FactKind::StoppedByHand | FactKind::Held | FactKind::Released | FactKind::StartedByHand => {
            let did = cause.kind.strip_suffix("_by_hand").unwrap_or(&cause.kind);
            return Some(if itself { by() } else { format!("because {subject} was {did} {}", by()) });
        }
        FactKind::Restart => {
            return Some(if itself { by() } else { format!("because {subject} was restarted {}", by()) });
        }
        FactKind::Starting | FactKind::Started if !itself => return Some(format!("with {subject}")),
        FactKind::Stopping => "was stopped".to_owned(),
        _ => return None,
    };
    let limit = chain.own_events().any(|fact| fact.is(FactKind::LimitExceeded));
    let limit = if limit { ", which exceeded its restart limit" } else { "" };
    Some(format!("because {subject} {fate}{limit}"))
}

/// Describes an exit, such as `was killed` or `exited with code 1`.
fn describe_exit(ended: &FactLine) -> String {
    let exit = ended.word("exit").unwrap_or("not known");
    if let Some(cause) = ended.word("error").filter(|_| ended.is(FactKind::Ended)) {
        return format!("exited ({cause})");
    }
    match (exit, ended.flag("asked")) {
        (_, true) => "was stopped".to_owned(),
        ("SIGKILL", _) => "was killed".to_owned(),
        ("not known", _) => "exited unobserved: status unknown".to_owned(),
        (signal, _) if ended.number("exit_signal").is_some() => format!("was killed by {signal}"),
        (exit, _) => match exit.strip_prefix("exit ") {
            Some(code) => format!("exited with code {code}"),
            None => format!("ended with {exit}"),
        },
    }
}

/// Returns the display name of a state.
pub(super) fn state_name(state: State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Up => "up",
        State::Backoff => "backing off",
        State::Stopping => "stopping",
        State::Stopped => "stopped",
        State::Done => "done",
        State::Parked => "parked",
    }
}
