//! Reduces the timeline of every path to a fixed number of time slots, so that a table can show a
//! strip in each row. The size of the result does not depend on how often a service has crashed.

use serde::Serialize;

use super::timeline::{Condition, Span, Timelines};
use super::{Asked, figures, timeline_for};
use crate::record::format::{in_tree_order, is_within};

/// The number of slots in a strip. Over a day, each is half an hour long.
const SLOTS: usize = 48;
/// Planned downtime is left out if it is shorter than a slot divided by this. Over a day, that is a
/// minute.
const NEGLIGIBLE_PART: u64 = 30;
/// The default period in milliseconds.
const DAY: u64 = 86_400_000;

/// The availability of one path over a period.
#[derive(Debug, Serialize)]
pub struct Strip {
    path: String,
    /// One letter per slot, oldest first, for the worst state within that slot.
    slots: String,
    ratio: Option<f64>,
    interruptions: u32,
}

/// Returns the strips of the queried path and of everything below it.
pub fn strips(timelines: &Timelines, asked: &Asked<'_>) -> Vec<Strip> {
    let since = asked.since.unwrap_or(asked.now.saturating_sub(DAY)).min(asked.now);
    let strip = |path: &str| {
        let spans = timeline_for(timelines, path);
        let figures = figures::summarize(path, &spans, since, asked.now);
        let slots = slots(&spans, since, asked.now);
        Strip {
            path: figures.path,
            slots,
            ratio: figures.ratio,
            interruptions: figures.interruptions,
        }
    };
    let paths = in_tree_order(timelines.order.iter().map(String::as_str));
    paths.into_iter().filter(|path| is_within(path, asked.path)).map(strip).collect()
}

fn slots(spans: &[Span], since: u64, until: u64) -> String {
    let mut worst = [Condition::Absent; SLOTS];
    let slot_at = |at: u64| ((at - since) * SLOTS as u64 / (until - since)) as usize;
    for span in spans {
        let from = span.from.max(since);
        let end = span.until.min(until);
        // Every start is planned downtime, which would hide the uptime in its slot.
        let is_negligible = span.condition == Condition::Planned
            && span.until.saturating_sub(span.from)
                < (until - since) / SLOTS as u64 / NEGLIGIBLE_PART;
        if from < end && !is_negligible {
            for slot in &mut worst[slot_at(from)..=slot_at(end - 1)] {
                *slot = span.condition.max(*slot);
            }
        }
    }
    let letter = |condition: &Condition| match condition {
        Condition::Absent => '-',
        Condition::Up => 'u',
        Condition::Planned => 'p',
        Condition::Unknown => '?',
        Condition::Down => 'd',
    };
    worst.iter().map(letter).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::timeline::Cause;
    use super::*;

    #[test]
    fn a_slot_shows_the_shortest_outage_but_not_a_brief_planned_stop() {
        let cause = Arc::new(Cause { path: String::new(), text: String::new() });
        let span = |from, until, condition| Span { from, until, condition, cause: cause.clone() };
        let spans = [
            span(1200, 1201, Condition::Planned),
            span(1201, 1450, Condition::Up),
            span(1450, 1451, Condition::Down),
            span(1451, 5700, Condition::Up),
            span(5700, 9000, Condition::Planned),
        ];
        assert_eq!(slots(&spans, 1000, 5800), format!("--uud{}p", "u".repeat(42)));
        assert_eq!(slots(&spans, 2000, 2000), "-".repeat(SLOTS));
    }
}
