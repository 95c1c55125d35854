//! Computes availability figures from events.
//!
//! Each moment in the life of a child falls into one of these categories:
//!
//! * *Up*: it is ready, or has completed.
//! * *Down*: a fault interrupted it. This lasts from the exit of the process, or from the stop
//!   request if a sibling's fault caused the restart, until it is ready again. A service that runs
//!   without doing its work is down too, and so is a job whose due run has not succeeded.
//! * *Planned*: it is not up on purpose. This covers manual stops, restarts and holds, applies, an
//!   orderly stop of the tree, and host downtime.
//! * *Unknown*: no daemon was watching, and the state cannot be reconstructed.
//! * Not counted: the time before its first event, and after it was removed from the tree.
//!
//! The ratio is up ÷ (up + down). Planned and unknown time is reported separately and never
//! improves the ratio.
//!
//! A supervisor, and thus a tree, is down while any of its services is down, and otherwise unknown
//! while any is unknown. Its downtime is planned only while none of them runs, because the others
//! can still fail. An interruption is one continuous period of being down, and is attributed to the
//! cause that began it. Scheduled jobs have figures of their own, but do not count toward their
//! supervisors, because no service is missing between two runs.

#[cfg(feature = "full")]
pub mod cache;
mod figures;
#[cfg(feature = "full")]
pub mod strips;
#[cfg(test)]
mod tests;
pub mod timeline;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

#[cfg(any(test, feature = "testing"))]
use crate::record::events::fact::FactLine;
use crate::record::format::{in_tree_order, is_within};
use timeline::{Span, Timelines};

/// The windows over which availability targets are evaluated, as a name and a length in
/// milliseconds.
const WINDOWS: [(&str, u64); 3] =
    [("day", 86_400_000), ("week", 7 * 86_400_000), ("month", 30 * 86_400_000)];
/// The availability targets, in thousandths of a percent.
const GOALS: [u32; 4] = [99_000, 99_900, 99_990, 99_999];

/// An availability query.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// The child or supervisor to report on, including its descendants. An empty path selects
    /// everything.
    pub path: &'a str,
    /// The start of the period, in milliseconds since 1970 (UTC).
    pub since: Option<u64>,
    /// The end of the period.
    pub now: u64,
}

/// The availability of a set of paths over one period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Availability {
    /// The time of the first recorded event, in milliseconds since 1970 (UTC).
    pub records_since: u64,
    /// The start of the period.
    pub since: u64,
    /// The end of the period.
    pub until: u64,
    /// One row per path. Supervisors precede their children.
    pub rows: Vec<Figures>,
}

/// The availability figures of one path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// The path of the child.
    pub path: String,
    /// Whether the path is a supervisor.
    pub(crate) supervisor: bool,
    /// The milliseconds spent up or completed.
    pub(crate) up_ms: u64,
    /// The milliseconds spent down because of a fault.
    pub down_ms: u64,
    /// The milliseconds of planned downtime.
    pub planned_ms: u64,
    /// The milliseconds in which the state is unknown.
    pub unknown_ms: u64,
    /// Up ÷ (up + down), from 0 to 1, or `None` if both are zero.
    pub ratio: Option<f64>,
    /// How often it went down.
    pub interruptions: u32,
    /// The mean time to recovery in milliseconds, over the interruptions that have ended.
    pub mttr_ms: Option<u64>,
    /// The mean time between failures in milliseconds: uptime ÷ interruptions.
    pub mtbf_ms: Option<u64>,
    /// The causes of unplanned downtime, most frequent first.
    pub causes: Vec<Share>,
    /// The causes of planned downtime, most frequent first. A supervisor also has those of single
    /// services.
    pub planned: Vec<Share>,
    /// The targets that were met over the last day, week and month.
    pub(crate) goals: Vec<Goal>,
}

/// A period during which one path was in one availability state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stretch {
    /// The start, in milliseconds since 1970 (UTC).
    pub(crate) from: u64,
    /// The end (exclusive).
    pub(crate) until: u64,
    /// One of `up`, `down`, `planned`, `unknown` and `absent`.
    pub(crate) condition: String,
    /// The path at which the downtime originated. It is empty if the cause is outside the tree.
    pub(crate) path: String,
    /// The cause, in one clause.
    pub(crate) text: String,
}

/// One cause of downtime and its total effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    /// The path at which the downtime originated. It is empty if the cause is outside the tree.
    pub path: String,
    /// The cause, in one clause.
    pub text: String,
    /// How often the cause occurred.
    pub times: u32,
    /// The total downtime from this cause, in milliseconds.
    pub ms: u64,
}

/// The availability over one window, and the target that it meets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Goal {
    /// One of `day`, `week` and `month`.
    pub window: String,
    /// The milliseconds of the window that the history covers.
    pub recorded_ms: u64,
    /// The length of the window in milliseconds.
    pub of_ms: u64,
    /// Up ÷ (up + down) within the window.
    pub ratio: Option<f64>,
    /// The highest of 99, 99.9, 99.99 and 99.999 percent that was met, in thousandths of a
    /// percent. It is `None` below 99 percent.
    pub met: Option<u32>,
}

/// A query with the events to answer it from, oldest first, and whether a daemon is running.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy)]
pub struct Replay<'a> {
    pub facts: &'a [FactLine],
    pub path: &'a str,
    pub since: Option<u64>,
    pub now: u64,
    pub live: bool,
}

#[cfg(any(test, feature = "testing"))]
pub fn availability(&Replay { facts, path, since, now, live }: &Replay<'_>) -> Availability {
    availability_in(&timeline::build(facts, None, now, live), &Asked { path, since, now })
}

/// Returns the availability of the children that `asked` names.
pub fn availability_in(lines: &Timelines, asked: &Asked<'_>) -> Availability {
    let begin = lines.begin;
    let since = asked.since.unwrap_or(begin).clamp(begin, asked.now.max(begin));
    let mut rows = Vec::new();
    for path in in_tree_order(lines.order.iter().map(String::as_str)) {
        if !is_within(path, asked.path) {
            continue;
        }
        let supervisor = !lines.spans.contains_key(path);
        let mut row = figures_with_goals(
            path,
            supervisor,
            &timeline_for(lines, path),
            since,
            begin,
            asked.now,
        );
        if supervisor {
            let worst = figures::merge_timelines(
                services_below(lines, path).map(|(_, spans)| (spans, false)),
            );
            row.planned = figures::summarize(path, &worst, since, asked.now).planned;
        }
        rows.push(row);
    }
    Availability { records_since: begin, since, until: asked.now, rows }
}

/// Returns the stretches of the path that `asked` names.
pub fn stretches_in(lines: &Timelines, asked: &Asked<'_>) -> Vec<Stretch> {
    let since = asked.since.unwrap_or(0);
    let spans = timeline_for(lines, asked.path);
    let counted = spans.iter().filter(|span| span.until > since && span.until > span.from);
    let stretch = |span: &Span| Stretch {
        from: span.from.max(since),
        until: span.until,
        condition: span.condition.name().to_owned(),
        path: span.cause.path.clone(),
        text: span.cause.text.clone(),
    };
    counted.map(stretch).collect()
}

/// Returns the timeline of a service, or the merged timeline of all services below a supervisor.
fn timeline_for<'l>(lines: &'l Timelines, path: &str) -> Cow<'l, [Span]> {
    match lines.spans.get(path) {
        Some(spans) => Cow::Borrowed(spans),
        None => {
            let below = services_below(lines, path)
                .map(|(key, spans)| (spans, !lines.finished.contains(key)));
            Cow::Owned(figures::merge_timelines(below))
        }
    }
}

fn services_below<'l>(
    lines: &'l Timelines,
    path: &str,
) -> impl Iterator<Item = (&'l String, &'l [Span])> {
    let below = lines
        .spans
        .iter()
        .filter(move |(key, _)| is_within(key, path) && !lines.jobs.contains(*key));
    below.map(|(key, spans)| (key, spans.as_slice()))
}

fn figures_with_goals(
    path: &str,
    supervisor: bool,
    spans: &[Span],
    since: u64,
    begin: u64,
    now: u64,
) -> Figures {
    let goals = WINDOWS.iter().map(|(name, length)| {
        let from = now.saturating_sub(*length).max(begin);
        let ratio = figures::summarize(path, spans, from, now).ratio;
        Goal {
            window: (*name).to_owned(),
            recorded_ms: now.saturating_sub(from),
            of_ms: *length,
            ratio,
            met: ratio.and_then(figures::highest_goal_met),
        }
    });
    Figures { supervisor, goals: goals.collect(), ..figures::summarize(path, spans, since, now) }
}
