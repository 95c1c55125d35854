//! Composes the `now` and `next` lines of `woodward why`.

use std::time::Duration;

use super::Present;
use super::answer::{describe_hold, nearest_hold, state_name};
use crate::record::analysis::condition::Condition;
use crate::record::format::{about, is_within, parent, span};
use crate::record::state::{Cause, ChildState};
use crate::record::view::{Limit, State};

/// Returns the `now` line, such as `up for 38s`.
pub(super) fn now(known: &Present<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    let since = row.since.map(|at| known.now.saturating_sub(at.0));

    if let Some(schedule) = row.schedule() {
        let state = if row.state == State::Up { "running" } else { "idle" };
        let result = row.reason.as_ref().map(|result| format!("; {result}")).unwrap_or_default();
        return Some(format!("{state}, on the schedule {schedule}{result}"));
    }

    let lasts =
        since.map(|ms| format!(" for {}", about(Duration::from_millis(ms)))).unwrap_or_default();
    let mut text = format!("{}{lasts}", state_name(row.state));
    if let Some(health) = row.health.as_ref().map(|health| health.now())
        && (health.asked > 0 || health.waits_for.is_some() || health.last_failure.is_some())
    {
        text.push_str(&format!(", health checks passed: {}", health.words(known.zone)));
    }
    if let Some(protection) = row.protection.as_ref().filter(|it| it.drained) {
        text.extend(protection.clauses().iter().map(|clause| format!("; {clause}")));
    }
    if let Some(busy) = row.busy() {
        text.push_str(&format!("; {busy}"));
    }
    if let Some(wanted) = row.waits_for.as_ref() {
        text.push_str(&format!("; waits for {wanted}"));
    }

    if let Some(left) = time_left(known, row) {
        let what = match row.state {
            State::Starting => "times out in",
            _ => "next start in",
        };
        text.push_str(&format!("; {what} {left}"));
    }
    if let Some((at, held)) = nearest_hold(known, known.path) {
        let whole = if at == known.path { String::new() } else { format!("{at} is ") };
        text.push_str(&format!("; {whole}held{}", describe_hold(held, known.zone)));
    }
    if is_held_back_by_inference(known, row) {
        text.push_str("; a service that works without that dependency can name it in `optional_after` instead of `after`");
    }
    if row.dropped_lines > 0 {
        text.push_str(&format!("; {} lines of its output dropped", row.dropped_lines));
    }

    Some(text)
}

/// Returns whether a restart waits only because `after` suggests that a dependency has caused the
/// failure.
fn is_held_back_by_inference(known: &Present<'_>, row: &ChildState) -> bool {
    // Only the wait for an inferred dependency has a time limit.
    let is_delayed = row.state == State::Waiting && row.waits_for.is_some() && row.next.is_some();
    let health = row.health.as_ref().map(|health| health.now());
    let is_left_hung =
        health.is_some_and(|health| health.waits_for.is_some() && health.last_failure.is_some());

    let mut upwards = std::iter::successors(Some(row), |below| known.row(parent(&below.path)?));
    is_delayed || is_left_hung && upwards.any(|at| !at.after.is_empty())
}

#[cfg(feature = "full")]
impl super::Why {
    /// Adds the worst of the open `problems` that concern the path to the `now` line. If a deploy
    /// has caused it, the `next` line advises the rollback, because a start would fail again.
    pub fn mention_problems(
        &mut self,
        problems: &[crate::record::analysis::problems::OpenProblem],
    ) {
        use crate::record::format::stamp;

        let mut own = problems.iter().filter(|problem| {
            let mut paths = [&problem.path, &problem.root].into_iter().chain(&problem.affected);
            paths.any(|path| is_within(path, &self.path))
        });
        let Some(problem) = own.next() else { return };

        let state = if problem.recovering { "recovering" } else { problem.severity.name() };
        let age = about(Duration::from_millis(self.at.saturating_sub(problem.since)));
        let mut parts = Vec::from_iter(self.now.take());
        parts.push(format!("open problem for {age} ({state}): {}", problem.summary));
        if let Some(silence) = &problem.silence {
            let reason =
                silence.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
            parts.push(format!(
                "silenced by {} until {}{reason}",
                silence.by,
                stamp(silence.until, self.zone)
            ));
        }
        if let more @ 1.. = own.count() {
            parts.push(format!("woodward status lists {more} more"));
        }

        self.now = Some(parts.join("; "));
        if problem.needs_rollback && !problem.recovering {
            let rollback = format!("run {} after restoring any replaced code", problem.next_step);
            self.next = Some(format!("{rollback}, or fix the cause and apply again"));
        }
    }
}

/// Returns the `next` line.
pub(super) fn next(known: &Present<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    let Some(path) = path_to_start(known, row) else { return forecast(known) };

    if row.state == State::Waiting && row.has_failed_by_itself() {
        if let Some(left) = time_left(known, row) {
            return Some(format!(
                "it is started again in {left}, even if its dependency stays down"
            ));
        }
        if let Some(dependency) = row.dependency_to_start()
            && path == row.path
        {
            let command = format!("when that may run again, use woodward start {dependency}");
            return Some(format!("it starts by itself once {dependency} is up; {command}"));
        }
    }

    let command = known.row(path)?.repair_command();
    let mut repair = format!("fix the cause, then run woodward {command} {path}");
    if matches!(row.cause().map(Cause::innermost), Some(Cause::Exited { code: 0 }))
        && row.job.is_none()
    {
        repair = format!(
            "if it is meant to exit regularly, set `limit.min_uptime` and run woodward apply; otherwise {repair}"
        );
    }
    Some(match forecast(known) {
        Some(schedule) if row.job.is_some() => {
            format!("{schedule}; to repeat the failed run, {repair}")
        }
        _ => repair,
    })
}

/// Returns what an operator must start to bring a failed child back. Nothing starts below a failed
/// supervisor.
fn path_to_start<'a>(known: &Present<'a>, row: &ChildState) -> Option<&'a str> {
    let has_failed = |row: &ChildState| known.conditions.get(row).condition == Condition::Failed;
    let root = known.root_cause()?;
    if !has_failed(row) {
        return None;
    }

    // Supervisors precede their children, so the first match is the highest.
    let highest =
        known.rows.iter().find(|other| is_within(&root.path, &other.path) && has_failed(other))?;
    Some(&highest.path)
}

/// Returns when a job runs next, or what is left of the restart limit. Only the engine knows what
/// further crashes lead to, and its [forecast](super::forecast) replaces this text.
fn forecast(known: &Present<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    if row.schedule().is_some() {
        let due = row.next?.0;
        let when = crate::record::format::stamp(due, known.zone);
        return Some(if due > known.now {
            format!("runs at {when}, in {}", time_left(known, row)?)
        } else {
            format!("the run due at {when} is pending and starts as soon as possible")
        });
    }

    // The absence of an external service or a device counts toward no limit.
    let is_external = matches!(
        row.cause(),
        Some(Cause::DeviceMissing { .. } | Cause::ExternalDown | Cause::ExternalStopped)
    );
    if is_external || matches!(row.state, State::Parked | State::Stopped | State::Done) {
        return None;
    }

    // Use the row's own restart budget if it has one, and otherwise its supervisor's. A
    // supervisor's budget counts the crashes of its children.
    let budget_owner = match row.limit {
        Some(_) => row,
        None => known.row(parent(known.path)?)?,
    };
    let limit = budget_owner.limit?;

    let period = span(Duration::from_secs(limit.period.into()));
    let Limit { used, intensity, .. } = limit;
    // The crash that exceeds the limit is counted, but is not followed by a restart.
    let used = used.min(intensity);
    Some(format!("{} has used {used} of its {intensity} restarts in {period}", budget_owner.path))
}

/// Returns the time until the current backoff, parking period or readiness timeout ends.
fn time_left(known: &Present<'_>, row: &ChildState) -> Option<String> {
    let next = row.next?.0;
    Some(about(Duration::from_millis(next.saturating_sub(known.now))))
}
