//! Sums timelines into availability figures.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use woodward_model::util::sort::StableSort;

use super::timeline::{Cause, Condition, Span};
use super::{Figures, GOALS, Share};

/// Sums the spans between `since` and `until`.
pub(super) fn summarize(path: &str, spans: &[Span], since: u64, until: u64) -> Figures {
    let mut sums = Figures { path: path.to_owned(), ..Figures::default() };
    let mut repaired = 0u64;
    let mut repair_ms = 0u64;
    let mut causes = BTreeMap::new();
    let mut planned = BTreeMap::new();

    for (at, span) in spans.iter().enumerate() {
        let ms = span.until.min(until).saturating_sub(span.from.max(since));
        if ms == 0 && (span.until <= since || span.from >= until) {
            continue;
        }

        match span.condition {
            Condition::Absent => {}
            Condition::Up => sums.up_ms += ms,
            Condition::Unknown => sums.unknown_ms += ms,
            Condition::Planned => {
                sums.planned_ms += ms;
                add_cause(&mut planned, &span.cause, ms);
            }
            Condition::Down => {
                sums.down_ms += ms;
                sums.interruptions += 1;
                add_cause(&mut causes, &span.cause, ms);
                if spans
                    .get(at + 1)
                    .is_some_and(|next| next.condition == Condition::Up && next.from < until)
                {
                    repaired += 1;
                    repair_ms += span.until - span.from;
                }
            }
        }
    }

    let counted = sums.up_ms + sums.down_ms;
    sums.ratio = (counted > 0).then(|| sums.up_ms as f64 / counted as f64);
    sums.mttr_ms = repair_ms.checked_div(repaired);
    sums.mtbf_ms = sums.up_ms.checked_div(u64::from(sums.interruptions));
    sums.causes = rank_causes(causes);
    sums.planned = rank_causes(planned);
    sums
}

/// Returns the highest target that `ratio` meets.
pub(super) fn highest_goal_met(ratio: f64) -> Option<u32> {
    GOALS.into_iter().rfind(|goal| ratio >= f64::from(*goal) / 100_000.0)
}

/// Maps the path and text of a cause to its count and total milliseconds.
type CauseTotals<'a> = BTreeMap<(&'a str, &'a str), (u32, u64)>;

fn add_cause<'a>(shares: &mut CauseTotals<'a>, cause: &'a Cause, ms: u64) {
    let (times, sum) = shares.entry((&cause.path, &cause.text)).or_default();
    *times += 1;
    *sum += ms;
}

fn rank_causes(shares: CauseTotals<'_>) -> Vec<Share> {
    let share = |((path, text), (times, ms)): ((&str, &str), (u32, u64))| Share {
        path: path.to_owned(),
        text: text.to_owned(),
        times,
        ms,
    };
    let mut ranked: Vec<Share> = shares.into_iter().map(share).collect();
    ranked.stable_sort_by_key(|share| Reverse((share.times, share.ms)));
    ranked
}

/// Merges the timelines of children into that of their supervisor. At each moment it has the worst
/// state among them, with the cause of the child that entered that state first.
///
/// Each timeline comes with a flag that lets its uptime prevail over the planned downtime of the
/// others.
pub(super) fn merge_timelines<'a>(children: impl Iterator<Item = (&'a [Span], bool)>) -> Vec<Span> {
    // In each step, one child leaves its span and enters the next, if it has one.
    let mut steps: Vec<(u64, usize, Option<&Span>)> = Vec::new();
    let mut places = Vec::new();
    let mut prevails = Vec::new();
    for (child, (spans, flag)) in children.enumerate() {
        prevails.push(flag);
        steps.extend(spans.iter().map(|span| (span.from, child, Some(span))));
        if let Some(last) = spans.last() {
            steps.push((last.until, child, None));
        }
        places.push(None);
    }
    steps.stable_sort_by_key(|(at, ..)| *at);

    // The current spans, from the worst state to the best and then in the order in which they were
    // entered. `places` has the key of each child.
    let mut present: BTreeMap<_, &Span> = BTreeMap::new();
    let mut merged: Vec<Span> = Vec::new();
    for (step, (at, child, after)) in steps.into_iter().enumerate() {
        if let Some(place) = places[child].take() {
            present.remove(&place);
        }
        if let Some(after) = after {
            let is_serving = after.condition == Condition::Up && prevails[child];
            let rank =
                if is_serving { (Condition::Planned, true) } else { (after.condition, false) };
            let place = (Reverse(rank), step);
            present.insert(place, after);
            places[child] = Some(place);
        }

        if let Some(last) = merged.last_mut() {
            last.until = at;
        }
        let Some(worst) = present.values().next() else { continue };
        if merged.last().is_none_or(|last| last.condition != worst.condition) {
            merged.push(Span { from: at, until: at, ..(*worst).clone() });
        }
    }

    merged.retain(|span| span.until > span.from || span.condition == Condition::Down);
    merged
}
