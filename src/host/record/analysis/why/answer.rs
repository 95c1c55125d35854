//! Composes the one-sentence answer of `woodward why`.

use woodward_engine::Exit;

use super::{Chain, Present, list_names, was_killed};
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::{Command, Failure, Meaning};
use crate::record::events::typed::EventData;
use crate::record::format::{self, clock, is_within, parent};
use crate::record::state::{Cause, ChildState, Hold};
use crate::record::view::State;

/// Returns what happened to the path and why, with full paths.
pub(super) fn answer(known: &Present<'_>, chain: &Chain<'_>) -> String {
    let path = known.path;
    let end = chain
        .own_events()
        .rfind(|fact| matches!(fact.meaning(), Meaning::TreeEnd { .. } | Meaning::Starting));
    if let Some(cause) = end.and_then(FactLine::give_up_text) {
        return format!("{path} gave up because of {cause}");
    }

    let row = known.row(path);
    let text = match (row.and_then(|row| describe_state(known, row)), describe_command_below(chain))
    {
        (Some(state), _) => format!("{path} {state}"),
        (None, Some(command)) => format!("{path} itself did not change; {command}"),
        (None, None) => row
            .and_then(|row| describe_calm(row, chain))
            .unwrap_or_else(|| describe_incident(known, chain)),
    };
    let root = row.and_then(|row| describe_root(known, row, chain)).unwrap_or_default();
    let stop_command = describe_failed_stop(chain).unwrap_or_default();
    format!("{text}{root}{stop_command}")
}

/// Names the first service at or below the path whose stop command has failed its stop.
fn describe_failed_stop(chain: &Chain<'_>) -> Option<String> {
    let mut events = chain.events.iter();
    let failure = events.find(|it| it.marks().fails_stop && is_within(&it.path, chain.path))?;

    Some(if failure.path == chain.path {
        "; its stop command failed".to_owned()
    } else {
        format!("; the stop command of {} failed", failure.path)
    })
}

/// Returns whether the chain is only the first start of a service that runs, and whose dependency
/// keeps it from working.
pub(super) fn is_unrelated(known: &Present<'_>, chain: &Chain<'_>) -> bool {
    let Some(row) = known.row(known.path) else { return false };
    let is_drained = row.protection.as_ref().is_some_and(|it| it.drained_for.is_some());
    let is_excused = row.health.as_ref().is_some_and(|health| health.now().waits_for.is_some());

    (is_drained || is_excused)
        && describe_calm(row, chain).is_some()
        && chain.own_events().any(|fact| fact.has_kind(EventKind::Ready))
}

/// Describes a state that explains more than the last incident does.
fn describe_state(known: &Present<'_>, row: &ChildState) -> Option<String> {
    if let Some(delay) = row.delay() {
        return Some(format!("is {delay}"));
    }

    if let Some(job) = &row.job {
        let progress = match (row.job_miss(), row.job_skip(), job.result()) {
            (Some(miss), ..) => format!(", and it {miss}"),
            (_, Some(skip), _) => format!(", and it {skip}"),
            _ if row.state == State::Up => " and is running".to_owned(),
            (.., Some(run)) => format!(", and its {run}"),
            (.., None) => format!(" that {}", job.lack_of_result()),
        };
        return Some(format!("is a scheduled job{progress}"));
    }

    if let Some(dependency) = row.protection.as_ref().and_then(|it| it.drained_for.as_ref()) {
        return Some(format!("is running, but stays drained until {dependency} is up again"));
    }

    let (Some(health), State::Up) = (&row.health, row.state) else {
        return describe_blocker(known, row);
    };
    if let Some(reading) = health.above_memory_mark() {
        return Some(format!("is running, but its {reading}"));
    }
    if health.failing() == 0 && health.excused() == 0 {
        return None;
    }

    let why = health.why();
    Some(match health.now().waits_for {
        Some(dependency) if health.failing() == 0 => {
            format!(
                "is running, but has failed its health check since {dependency} went down: {why}"
            )
        }
        Some(dependency) => {
            format!(
                "is running, but fails its health check: {why}; a restart waits for {dependency}"
            )
        }
        None => format!("is running, but fails its health check: {why}"),
    })
}

/// Names the root cause that `status` shows, if it is another child and the rest of the answer
/// lacks it.
fn describe_root(known: &Present<'_>, row: &ChildState, chain: &Chain<'_>) -> Option<String> {
    let root = known.root_cause().filter(|root| root.path != row.path)?;

    let is_mentioned = match row.state {
        // The dependency only delays the restart.
        State::Waiting if row.has_failed_by_itself() => true,
        State::Waiting => {
            root.cause.is_none() && row.waits_for.as_ref().is_none_or(|other| *other == root.path)
        }
        State::Up if root.planned => true,
        _ => chain.cause().is_some_and(|cause| cause.path == root.path) || root.cause.is_none(),
    };
    let cause = match &root.cause {
        Some(cause) => format!(": {cause}"),
        None => format!(", which is {}", state_name(known.row(&root.path)?.state)),
    };
    (!is_mentioned).then(|| format!("; the root cause is {}{cause}", root.path))
}

/// Describes a child that has been up since its first start.
fn describe_calm(row: &ChildState, chain: &Chain<'_>) -> Option<String> {
    let path = &row.path;
    let has = |kind: EventKind| chain.own_events().any(|fact| fact.event_kind() == kind);
    if row.state != State::Up
        || row.restarts > 0
        || has(EventKind::Ended)
        || !chain.restarted_children().is_empty()
    {
        return None;
    }
    if has(EventKind::Adopted) {
        return Some(format!(
            "{path} was already running when this daemon started and has not been restarted since"
        ));
    }

    let with = match chain
        .cause()
        .filter(|cause| cause.meaning() == Meaning::Command(Command::Start))
    {
        _ if has(EventKind::StartedByApply) => " by an apply".to_owned(),
        // The incident is a later one, such as a hold, and does not show how the path was started.
        _ if ![EventKind::Starting, EventKind::Started, EventKind::Ready].into_iter().any(has) => {
            String::new()
        }
        Some(start) => format!(" {}", start.by_whom()),
        None => path.split_once('/').map(|(tree, _)| format!(" with {tree}")).unwrap_or_default(),
    };
    Some(format!("{path} was started{with} and has not been restarted since"))
}

/// Describes the outcome and the cause of the last incident.
fn describe_incident(known: &Present<'_>, chain: &Chain<'_>) -> String {
    let path = known.path;
    let Some(cause) = chain.cause() else {
        return match known.row(path) {
            Some(row) => {
                format!("{path} is {}; nothing is recorded about it", state_name(row.state))
            }
            None => format!("nothing is recorded about {path}"),
        };
    };

    // The check of the dependency has failed only after the restart, so nothing has followed the
    // blame.
    if let Some(last) = chain.own_events().next_back()
        && last.has_kind(EventKind::DependencyDown)
        && let Some(dependency) = unhealthy_dependency(last)
    {
        return format!("{path} exited while {dependency} failed its health check");
    }

    let happened = match known.row(path).filter(|row| row.state == State::Starting) {
        Some(row)
            if matches!(
                row.cause(),
                Some(Cause::ExternalDown | Cause::ExternalStopped | Cause::DeviceMissing { .. })
            ) =>
        {
            if !matches!(cause.meaning(), Meaning::Failure(_) | Meaning::NormalExit) {
                return format!(
                    "{path} is waiting for {}",
                    row.waits_for.as_deref().unwrap_or("an external service")
                );
            }
            "is down".to_owned()
        }
        Some(_) => "is being started".to_owned(),
        None => describe_outcome(chain),
    };
    let is_failed_run =
        chain.own_events().next_back().is_some_and(|it| it.has_kind(EventKind::JobFailed));
    let because = if is_failed_run
        && cause.path == path
        && cause.meaning() == Meaning::Command(Command::Start)
    {
        format!("; that run was started {}", cause.by_whom())
    } else {
        describe_cause(chain, cause).map(|because| format!(" {because}")).unwrap_or_default()
    };

    let has_daemonized = chain.own_events().any(|fact| fact.has_kind(EventKind::BackgroundKilled));
    let background = if has_daemonized { "; its background processes were killed" } else { "" };
    let core = chain
        .events
        .iter()
        .rfind(|fact| fact.has_kind(EventKind::CoreDump) && fact.path == cause.path);
    let core = match core.map(|fact| fact.event()) {
        Some(EventData::CoreDump { file: Some(file) }) => format!("; core dumped to {file}"),
        _ => String::new(),
    };
    format!("{path} {happened}{because}{background}{core}")
}

/// Returns the dependency whose failed check an event gives as the cause of an exit.
fn unhealthy_dependency(event: &FactLine) -> Option<&str> {
    if event.keeps_own_cause() { None } else { event.marks().down_dependency }
}

/// Describes why a waiting child is down.
fn describe_last_change(row: &ChildState) -> String {
    match (row.earlier_cause(), row.stopped_for()) {
        (Some(Cause::Unhealthy { detail: Some(detail) }), _) => {
            format!("has failed its health check ({detail})")
        }
        (Some(Cause::Unhealthy { .. }), _) => "has failed its health check".to_owned(),
        (Some(Cause::NotReady { .. }), _) if row.has_failed_by_itself() => {
            "was not ready in time".to_owned()
        }
        _ if row.has_failed_by_itself() => "has crashed".to_owned(),
        (_, Some(stop)) => format!("was stopped when {} failed", stop.failed),
        _ => "has not started".to_owned(),
    }
}

/// Describes an operator's command to a child below the path, if the path itself had no part in the
/// incident.
fn describe_command_below(chain: &Chain<'_>) -> Option<String> {
    let cause = chain.cause().filter(|cause| is_within(&cause.path, chain.path))?;
    let Meaning::Command(command) = cause.meaning() else { return None };
    if command == Command::Restart {
        return None;
    }
    let done = command.participle()?;

    let had_no_part = chain.own_events().next().is_none() && chain.restarted_children().is_empty();
    had_no_part.then(|| format!("{} was {done} {}", cause.path, cause.by_whom()))
}

/// Returns what keeps the child from starting or restarting, if anything does.
fn describe_blocker(known: &Present<'_>, row: &ChildState) -> Option<String> {
    let state = |path: &str| known.row(path).map_or("not up", |other| state_name(other.state));
    match row.state {
        State::Stopped if matches!(row.cause(), Some(Cause::Stopped { saved: true, .. })) => {
            Some(format!("was {} and stays stopped until it is started", row.cause()?))
        }
        State::Waiting => {
            if let Some(other) = &row.waits_for {
                let is_running = known
                    .row(other)
                    .is_some_and(|other| other.state == State::Up && other.health.is_some());
                let state = if is_running { "not passing its health check" } else { state(other) };
                let what = describe_last_change(row);
                return Some(format!("{what}: it is waiting for {other}, which is {state}"));
            }

            let before = known.rows.iter().take_while(|other| other.path != row.path);
            let siblings = before.filter(|other| parent(&other.path) == parent(&row.path));
            let busy =
                siblings.filter(|other| !matches!(other.state, State::Up | State::Done)).last();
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
pub(super) fn nearest_hold<'a>(known: &Present<'a>, path: &str) -> Option<(&'a str, &'a Hold)> {
    let above = known.rows.iter().filter(|row| is_within(path, &row.path));
    above.filter_map(|row| Some((row.path.as_str(), row.held.as_ref()?))).next_back()
}

/// Returns a suffix such as ` by ana until 04:00: "mirror is being moved"`.
pub(super) fn describe_hold(held: &Hold, zone: i32) -> String {
    let until =
        held.until.map(|at| format!(" until {}", &clock(at.0, zone)[..5])).unwrap_or_default();
    let text = held.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
    let by = if held.by.is_empty() { String::new() } else { format!(" by {}", held.by) };
    format!("{by}{until}{text}")
}

/// Returns the outcome of the incident for the path, such as `was restarted`.
fn describe_outcome(chain: &Chain<'_>) -> String {
    use EventKind::{
        Asked, AutoShutdown, BackgroundKilled, Backoff, Ended, Killed, LeftoversKilled,
        LimitExceeded, Restart, Sick, StartFailed,
    };

    let again = chain.own_events().any(|fact| {
        matches!(fact.event_kind(), Ended | Asked | Killed | StartFailed | Backoff | Sick)
    });

    // Skip events that only comment on another event or on leftover processes.
    let last = chain.own_events().rfind(|fact| {
        !matches!(
            fact.event_kind(),
            Restart | LimitExceeded | AutoShutdown | BackgroundKilled | LeftoversKilled
        )
    });
    let Some(last) = last else {
        // The incident only involved children below the path.
        return match chain.restarted_children().as_slice() {
            [] => "was notified of a crash".to_owned(),
            names => format!("restarted {}", list_names(names)),
        };
    };

    match last.event_kind() {
        EventKind::Ready | EventKind::Started | EventKind::StartedByHand if again => {
            "was restarted"
        }
        EventKind::Ready | EventKind::Started | EventKind::StartedByHand => "was started",
        EventKind::Starting | EventKind::DraggedAlong => "is being started",
        EventKind::Done => "completed",
        EventKind::Declined => "declined to start",
        EventKind::Ended if last.exit().is_some_and(|end| end.asked) => "was stopped",
        EventKind::Ended => "exited and is not restarted",
        EventKind::Sick | EventKind::Asked | EventKind::Killed | EventKind::Stopping => {
            "is being stopped"
        }
        EventKind::Stuck => "was killed but has not exited",
        EventKind::StartFailed => "is down",
        EventKind::Backoff => "is waiting to restart",
        EventKind::Parked => "is parked",
        EventKind::Held => "is held",
        EventKind::Released => "was released",
        EventKind::StoppedByHand => "was stopped",
        EventKind::TreeEnded => "ended",
        EventKind::DependencyDown => "exited",
        _ => return format!("last reported: {}", last.text),
    }
    .to_owned()
}

/// Returns the cause as a clause, such as `because acs/logging/channel was killed` or `by ana`.
pub(super) fn describe_cause(chain: &Chain<'_>, cause: &FactLine) -> Option<String> {
    if let Some(elsewhere) = crate::record::events::external::explain(cause, &chain.events) {
        return Some(format!("because {elsewhere}"));
    }
    if let Some(EventData::TermOver { why, .. }) = chain.lease.map(FactLine::event) {
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        return Some(format!("because this node lost its lease{why}"));
    }

    if let Some(dependency) = chain.own_events().filter_map(unhealthy_dependency).next_back() {
        return Some(format!("because it exited while {dependency} failed its health check"));
    }

    let itself = cause.path == chain.path;
    let subject =
        |fact: &FactLine| if fact.path == chain.path { "it".to_owned() } else { fact.path.clone() };
    let is_over_limit = chain.own_events().any(|fact| fact.has_kind(EventKind::LimitExceeded));
    let limit = if is_over_limit { ", which exceeded its restart limit" } else { "" };
    let unresolved = chain.unresolved_start_failure();

    let what_happened = match cause.meaning() {
        Meaning::Command(command) => {
            let by = cause.by_whom();
            let is_start = matches!(command, Command::Start | Command::Restart);
            let done = command.participle()?;
            return Some(match unresolved.filter(|failed| is_start && failed.path == chain.path) {
                Some(failed) => {
                    format!(
                        "after a manual start failed ({}); it was requested {by}",
                        failed.outcome()
                    )
                }
                None if itself => by,
                None => format!("because {} was {done} {by}", cause.path),
            });
        }
        _ if chain.chaos.is_some() => Some("was killed by chaos".to_owned()),
        _ => describe_failure_or_exit(cause),
    };

    // What keeps the child down now matters more than what took it down first.
    let is_same = |failed: &FactLine| {
        failed.path == cause.path
            && (failed.generation == cause.generation
                || failed.exit_status().is_some_and(|exit| cause.exit_status() == Some(exit)))
    };
    if let Some(failed) = unresolved.filter(|failed| what_happened.is_none() || !is_same(failed)) {
        let first = what_happened
            .map(|what_happened| format!("; before that, {} {what_happened}", subject(cause)));
        let last = describe_failure_or_exit(failed)?;
        return Some(format!(
            "because {} {last}{limit}{}",
            subject(failed),
            first.unwrap_or_default()
        ));
    }

    match what_happened {
        Some(what_happened) => Some(format!("because {} {what_happened}{limit}", subject(cause))),
        None if !itself
            && matches!(cause.event_kind(), EventKind::Starting | EventKind::Started) =>
        {
            Some(format!("with {}", cause.path))
        }
        None => None,
    }
}

/// Describes a failure or an exit, such as `was killed` or `exited with code 1`.
fn describe_failure_or_exit(event: &FactLine) -> Option<String> {
    Some(match (event.meaning(), event.exit().and_then(|end| end.error)) {
        _ if event.has_kind(EventKind::StartFailed) => match event.exit_status() {
            Some(Exit::Unknown) => "exited unobserved, so its result is unknown".to_owned(),
            _ => format!("could not be started: {}", event.outcome()),
        },
        (Meaning::Failure(Failure::Unhealthy), _) => "failed its health check".to_owned(),
        (Meaning::Failure(Failure::TimedOut), _) => "was not ready in time".to_owned(),
        (Meaning::Failure(_) | Meaning::NormalExit | Meaning::Stopped, Some(error)) => {
            format!("exited ({error})")
        }
        (Meaning::Failure(Failure::Unobserved), _) => {
            "exited unobserved: status unknown".to_owned()
        }
        (Meaning::Failure(_) | Meaning::NormalExit, _) => {
            match event.exit_status().unwrap_or(Exit::Unknown) {
                Exit::Code(code) => format!("exited with code {code}"),
                _ if was_killed(event) => "was killed".to_owned(),
                Exit::Signal(number) => format!("was killed by {}", format::signal(number)),
                exit => format!("ended with {}", format::exit(exit)),
            }
        }
        (meaning, _) if meaning == Meaning::Stopped || event.has_kind(EventKind::Stopping) => {
            "was stopped".to_owned()
        }
        _ => return None,
    })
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
