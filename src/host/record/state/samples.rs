//! Builds typed records from the sentences of a row, so that a test can describe a child briefly.

use super::cause_text::{cause, last_run};
use super::{Cause, ChildState, Delayed, JobState, Wanted};
use crate::record::view::{Kind, Row, State};

/// Returns the record whose text is that of `row`.
pub fn typed(row: Row) -> ChildState {
    let mut child = ChildState::from_row(row);

    if let Some(reason) = child.reason.clone() {
        read_reason(&mut child, &reason);
    } else if child.waits_for.is_some() {
        read_reason(&mut child, "");
    }
    if let Some(obstacle) = obstacle(&child) {
        child.cause = Some(Box::new(obstacle));
    } else if child.manual && child.cause.is_none() && child.job.is_none() {
        child.cause = Some(Box::new(Cause::Manual));
    }

    child
}

fn read_reason(child: &mut ChildState, mut text: &str) {
    let last_clause = |text| str::rsplit_once(text, "; ").unwrap_or(("", text));

    if let (State::Up, (rest, "restart pending")) = (child.state, last_clause(text)) {
        child.is_outdated = true;
        text = rest;
    }
    if matches!(child.state, State::Up | State::Starting) {
        let (rest, clause) = last_clause(text);
        child.delayed = delayed(clause).map(Box::new);
        if clause == "busy" || child.delayed.is_some() {
            child.is_busy = clause.starts_with("busy");
            text = rest;
        }
    }

    let schedule = child.waits_for.as_deref().and_then(|text| text.strip_prefix("schedule: "));
    if let Some(schedule) = schedule.filter(|_| child.kind != Kind::Supervisor) {
        return child.set_job(JobState {
            schedule: schedule.to_owned(),
            last_run: last_run(text),
            missed: text.starts_with("missed ").then(|| text.to_owned()),
            skipped: text.starts_with("skipped ").then(|| text.to_owned()),
            ..JobState::default()
        });
    }

    let success = text.strip_suffix(" (a normal exit)").or((text == "exit 0").then_some(text));
    child.cause = (!text.is_empty()).then(|| Box::new(cause(&child.path, success.unwrap_or(text))));

    match (child.state, child.cause()) {
        (State::Stopping | State::Stopped, Some(Cause::Stopped { .. } | Cause::Removed)) => {
            child.wanted = Wanted::Down
        }
        (State::Stopped, _) if success.is_some() && !child.manual => {
            child.wanted = Wanted::Completed
        }
        _ => {}
    }
}

fn delayed(clause: &str) -> Option<Delayed> {
    let rest =
        clause.strip_prefix("busy, delaying ").or(clause.strip_prefix("being probed, delaying "))?;
    let with_time =
        rest.strip_suffix(" at the latest").and_then(|rest| rest.rsplit_once(" until "));
    let (operation, until) = with_time.unwrap_or((rest, ""));

    Some(Delayed { operation: operation.to_owned(), until: until.to_owned() })
}

/// Returns what a child is waiting for, or cannot observe.
fn obstacle(row: &ChildState) -> Option<Cause> {
    match row.state {
        State::Waiting => Some(Cause::WaitingFor { path: row.waits_for.clone()? }),
        State::Starting => {
            // The result of the probe follows in parentheses once it has failed.
            let probe = row.waits_for.as_deref()?.strip_prefix("device ")?.strip_suffix(')')?;
            Some(Cause::DeviceMissing {
                device: probe.split_once(" (")?.0.to_owned(),
                is_mount: false,
            })
        }
        State::Up if row.pid.is_none() => {
            let detail = row.status_text.as_deref()?.strip_prefix("external, state unknown: ")?;
            Some(Cause::ExternalUnknown { detail: detail.to_owned() })
        }
        _ => None,
    }
}

#[test]
fn the_text_of_a_busy_and_outdated_service_is_rendered_from_its_record() {
    let reason = "exit 1; busy, delaying a restart until 04:00:00 at the latest; restart pending";
    let mut child = typed(Row {
        state: State::Up,
        reason: Some(reason.to_owned()),
        ..crate::record::view::blank("t/a")
    });
    assert!(child.is_busy && child.is_outdated);
    assert_eq!(child.cause(), Some(&Cause::Exited { code: 1 }));

    child.set_cause(child.cause().cloned());
    child.complete_text();
    assert_eq!(child.reason.as_deref(), Some("exit 1; busy, delaying a restart; restart pending"));
    assert!(typed(child.to_row()).delayed.is_some_and(|delayed| delayed.operation == "a restart"));
}
