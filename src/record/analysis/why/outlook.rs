//! Composes the `now` and `next` lines of `woodward why`.

use std::time::Duration;

use woodward_engine::RestartReason;
use woodward_engine::spec::{Order, Strategy, restart_group};

use super::answer::{describe_hold, nearest_hold, state_name};
use super::{Chain, Present, list_names};
use crate::record::analysis::condition::Condition;
use crate::record::events::typed::{Event, Restart};
use crate::record::format::{about, clock, from_rfc3339, is_within, leaf, parent, span};
use crate::record::state::{Cause, ChildState};
use crate::record::view::{Exhausted, Kind, Limit, State};

/// Returns the `now` line, such as `up for 38s`.
pub(super) fn now(known: &Present<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    let since = from_rfc3339(&row.since).map(|at| known.now.saturating_sub(at));

    if let Some(schedule) = row.schedule() {
        let state = if row.state == State::Up { "running" } else { "idle" };
        let result = row.reason.as_ref().map(|result| format!("; {result}")).unwrap_or_default();
        return Some(format!("{state}, on the schedule {schedule}{result}"));
    }

    let lasts = since.map(|ms| format!(" for {}", about(Duration::from_millis(ms)))).unwrap_or_default();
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
    if row.dropped_lines > 0 {
        text.push_str(&format!("; {} lines of its output dropped", row.dropped_lines));
    }

    Some(text)
}

#[cfg(feature = "full")]
impl super::Why {
    /// Adds the worst of the open `problems` that concern the path to the `now` line. If a deploy has
    /// caused it, the `next` line advises the rollback, because a start would fail again.
    pub(crate) fn mention_problems(&mut self, problems: &[crate::record::analysis::problems::OpenProblem]) {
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
            let reason = silence.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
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
pub(super) fn next(known: &Present<'_>, chain: &Chain<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    let Some(path) = path_to_start(known, row) else { return forecast(known, chain) };

    if let Some(Cause::WaitingFor { path }) =
        row.cause().filter(|_| row.has_failed_by_itself && path == row.path)
    {
        return Some(format!("it starts again with its dependency: run woodward start {path}"));
    }

    let mut repair = format!("fix the cause, then run woodward start {path}");
    if matches!(row.cause().map(Cause::innermost), Some(Cause::Exited { code: 0 })) && row.job.is_none() {
        repair = format!(
            "if it is meant to exit regularly, set `limit.min_uptime` and run woodward apply; otherwise {repair}"
        );
    }
    Some(match forecast(known, chain).filter(|_| row.job.is_some()) {
        Some(schedule) => format!("{schedule}; to repeat the failed run, {repair}"),
        None => repair,
    })
}

/// Returns what an operator must start to bring a failed child back. Nothing starts below a failed
/// supervisor.
fn path_to_start<'a>(known: &Present<'a>, row: &ChildState) -> Option<&'a str> {
    let has_failed = |row: &ChildState| known.conditions.get(row).condition == Condition::Failed;
    let root = known.root_cause().filter(|_| has_failed(row))?;

    // Supervisors precede their children, so the first match is the highest.
    let highest = known.rows.iter().find(|other| is_within(&root.path, &other.path) && has_failed(other))?;
    Some(&highest.row.path)
}

/// Returns when a job runs next, or how many more crashes exceed the restart limit and what happens then.
fn forecast(known: &Present<'_>, chain: &Chain<'_>) -> Option<String> {
    let row = known.row(known.path)?;
    if row.schedule().is_some() {
        let due = from_rfc3339(row.next.as_deref()?)?;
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

    // Use the row's own restart budget if it has one, and otherwise its supervisor's. A supervisor's budget
    // counts the crashes of its children.
    let account = match row.limit {
        Some(_) => row,
        None => known.row(parent(known.path)?)?,
    };
    let limit = account.limit?;

    let more = (limit.intensity + 1).saturating_sub(limit.used).max(1);
    let crashes = if more == 1 { "crash" } else { "crashes" };
    let below = if account.kind == Kind::Supervisor { "below" } else { "of" };

    let counted = chain.events.iter().rfind(|fact| {
        matches!(
            fact.event(),
            Event::Restart { restart: Restart { reason: RestartReason::Counted { .. }, .. } }
        )
    });
    let period = Duration::from_secs(limit.period.into());
    let window = counted.filter(|_| limit.used > 0).map(|fact| fact.at + u64::from(limit.period) * 1000);
    let window = match window.filter(|end| *end > known.now) {
        Some(end) => format!("by {}", clock(end, known.zone)),
        None => format!("within {}", span(period)),
    };

    let again = if limit.used > 0 { "more " } else { "" };
    let then = describe_consequence(known, account, &limit);
    Some(format!("after {more} {again}{crashes} {below} {} {window}, it {then}", account.path))
}

/// Describes what happens when the limit is exceeded, such as `gives up: the tree stops`.
fn describe_consequence(known: &Present<'_>, row: &ChildState, limit: &Limit) -> String {
    match (limit.exhausted, parent(&row.path)) {
        (Some(Exhausted::Park), _) => "is parked".to_owned(),
        (Some(Exhausted::Failover), _) => "gives up: the tree fails over to another node".to_owned(),
        (Some(Exhausted::Reboot), _) => "gives up: the host is rebooted".to_owned(),
        (Some(Exhausted::Exit), _) | (_, None) => "gives up: the tree stops".to_owned(),
        (_, Some(_)) if row.kind != Kind::Supervisor => "gives up".to_owned(),
        (_, Some(above)) => {
            let Some(above) = known.row(above) else { return "gives up".to_owned() };
            let counts = above.limit.map(|limit| {
                let period = span(Duration::from_secs(limit.period.into()));
                format!(" and counts that restart ({} of {} in {period})", limit.used, limit.intensity)
            });
            let counts = counts.unwrap_or_default();
            format!(
                "gives up: {} restarts it{counts}{}",
                leaf(&above.path),
                describe_unaffected(known, above, row)
            )
        }
    }
}

/// Names the running siblings that a restart of `row` does not affect, as in `; naming and cdb stay up`.
fn describe_unaffected(known: &Present<'_>, above: &ChildState, row: &ChildState) -> String {
    let siblings: Vec<&ChildState> =
        known.rows.iter().filter(|other| parent(&other.path) == Some(above.path.as_str())).collect();
    let group = siblings.iter().position(|other| other.path == row.path).map(|at| {
        let place = |id: &String| siblings.iter().position(|other| leaf(&other.path) == id);
        let after: Vec<Vec<usize>> =
            siblings.iter().map(|row| row.after.iter().filter_map(place).collect()).collect();
        let order = if above.order.is_some() { Order::Dependencies } else { Order::Listed };
        let strategy = above.strategy.as_deref().and_then(Strategy::named).unwrap_or(Strategy::OneForOne);

        // The rows do not say which of its dependents follow it, so none of them is promised to stay up.
        let is_followed = row.is_followed && strategy == Strategy::OneForOne;
        restart_group(if is_followed { Strategy::RestForOne } else { strategy }, order, at, &after)
    });
    let group = group.unwrap_or_default();
    let spared = siblings.iter().enumerate().filter(|(at, _)| !group.contains(at));
    let names: Vec<&str> =
        spared.filter(|(_, other)| other.state == State::Up).map(|(_, other)| leaf(&other.path)).collect();
    match names.as_slice() {
        [] => String::new(),
        [one] => format!("; {one} stays up"),
        names => format!("; {} stay up", list_names(names)),
    }
}

/// Returns the time until the current backoff, parking period or readiness timeout ends.
fn time_left(known: &Present<'_>, row: &ChildState) -> Option<String> {
    let next = from_rfc3339(row.next.as_deref()?)?;
    Some(about(Duration::from_millis(next.saturating_sub(known.now))))
}
