//! Draws an incident as a timeline: one row of bars for each child involved, and below them the
//! events in words.

use std::time::Duration;

use woodward_host::record::analysis::why::{FIRST_STEPS, Why};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::{clock_ms, day, leaf, span};

use super::{MARGIN, Picture, small_width, text_width};
use crate::ui::style::{width, wrap};

/// The width of the drawing, in characters and in pixels.
const COLUMNS: usize = 104;
const RIGHT: usize = MARGIN + COLUMNS * 79 / 10;
const LINE_HEIGHT: usize = 19;
const ROW_HEIGHT: usize = 28;
const BAR_HEIGHT: usize = 20;
/// A phase that is too short for the scale is drawn this wide, so that it stays visible.
const MIN_BAR_WIDTH: usize = 3;
/// The room for the phases before the first event and after the last one.
const LEAD_IN: usize = 36;
const LEAD_OUT: usize = 64;
/// Longer names are cut.
const MAX_NAME: usize = 32;

/// What a child does between two events, as a label and a color.
type Phase = (&'static str, &'static str);

const UP: Phase = ("up", "green");
const STOPPING: Phase = ("stopping", "amber");
const DOWN: Phase = ("down", "red");
const STOPPED: Phase = ("stopped", "dim");
const STARTING: Phase = ("starting", "blue");

/// Returns the phase that an event begins.
fn phase(fact: &FactLine) -> Option<Phase> {
    Some(match fact.event_kind() {
        EventKind::Ready | EventKind::Adopted => UP,
        EventKind::Done => ("done", "green"),
        EventKind::Asked | EventKind::Stopping => STOPPING,
        EventKind::Ended if !fact.is_failure() => STOPPED,
        EventKind::Declined => STOPPED,
        EventKind::Ended | EventKind::StartFailed => DOWN,
        EventKind::Sick => ("unhealthy", "red"),
        EventKind::Parked => ("parked", "red"),
        EventKind::Starting | EventKind::Started => STARTING,
        _ => return None,
    })
}

/// The path of a child, and its phases with the times at which they begin. `None` is a gap where
/// events were omitted.
type Lane<'a> = (&'a str, Vec<(u64, Option<Phase>)>);

fn lanes(why: &Why) -> Vec<Lane<'_>> {
    let mut lanes: Vec<Lane<'_>> = Vec::new();
    for (n, step) in why.facts.iter().enumerate() {
        if let Some(phase) = phase(&step.fact) {
            let at =
                lanes.iter().position(|(path, _)| *path == step.fact.path).unwrap_or(lanes.len());
            if at == lanes.len() {
                lanes.push((step.fact.path.as_str(), Vec::new()));
            }
            if lanes[at].1.last().is_none_or(|(_, last)| *last != Some(phase)) {
                lanes[at].1.push((step.after, Some(phase)));
            }
        }
        if n + 1 == FIRST_STEPS && why.left_out > 0 {
            for (_, phases) in &mut lanes {
                phases.push((step.after, None));
            }
        }
    }
    lanes
}

/// Returns a round distance between the ticks of an axis of `length` milliseconds.
fn tick_distance(length: u64) -> u64 {
    const SECONDS: [u64; 16] =
        [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21_600, 43_200];
    let mut round = [1, 2, 5, 10, 20, 50, 100, 200, 500]
        .into_iter()
        .chain(SECONDS.map(|seconds| seconds * 1000));
    let least = length.div_ceil(7);
    round.find(|distance| *distance >= least).unwrap_or(least.next_multiple_of(86_400_000))
}

fn offset(milliseconds: u64) -> String {
    if milliseconds == 0 {
        "0".to_owned()
    } else {
        format!("+{}", span(Duration::from_millis(milliseconds)))
    }
}

fn name(path: &str) -> String {
    let id = leaf(path);
    match id.char_indices().nth(MAX_NAME) {
        Some((cut, _)) => format!("{}…", &id[..cut]),
        None => id.to_owned(),
    }
}

/// Draws an explanation.
pub(crate) fn why(why: &Why) -> String {
    let mut picture = Picture::default();
    let mut y = paragraph(&mut picture, 0, MARGIN - 6, "bold", &why.answer);
    if let Some(cause) = why.facts.first() {
        let at = cause.fact.at;
        let heading = format!(
            "incident {}, {} {}",
            cause.fact.incident,
            day(at, why.zone),
            clock_ms(at, why.zone)
        );
        y = paragraph(&mut picture, 0, y, "small dim", &heading);
        y = draw_bars(&mut picture, why, y + 14);
        y = draw_steps(&mut picture, why, y);
    }
    y += 8;
    for (label, text) in [("now", &why.now), ("next", &why.next)] {
        if let Some(text) = text {
            picture.text(MARGIN, y + LINE_HEIGHT, "dim", label);
            y = paragraph(&mut picture, 6, y, "ink", text);
        }
    }
    picture.finish(RIGHT, y, &why.answer)
}

/// Draws wrapped text from character `column` on, below the baseline `y`. Returns its last
/// baseline.
fn paragraph(picture: &mut Picture, column: usize, mut y: usize, class: &str, text: &str) -> usize {
    for line in wrap(text, COLUMNS - column) {
        y += LINE_HEIGHT;
        picture.text(MARGIN + column * 79 / 10, y, class, &line);
    }
    y
}

/// Draws the time axis and the bars below `top`. Returns their lower edge.
fn draw_bars(picture: &mut Picture, why: &Why, top: usize) -> usize {
    let lanes = lanes(why);
    let Some(names) = lanes.iter().map(|(path, _)| text_width(&name(path))).max() else {
        return top;
    };
    let length = why.facts.iter().map(|step| step.after).max().unwrap_or(0).max(1);
    let left = MARGIN + names + 14;
    let zero = left + LEAD_IN;
    let room = RIGHT - LEAD_OUT - left - LEAD_IN;
    let x = |after: u64| zero + (after as f64 / length as f64 * room as f64) as usize;
    let first_row = top + 20;
    let bottom = top + 20 + lanes.len() * ROW_HEIGHT;

    let distance = tick_distance(length);
    for tick in (0..=length / distance).map(|n| n * distance) {
        picture.path("line grid", &format!("M{} {}V{bottom}", x(tick), top + 15));
        picture.text(x(tick), top + 10, "small dim middle", &offset(tick));
    }

    let mut legend: Vec<Phase> = Vec::new();
    for (row, (path, phases)) in lanes.iter().enumerate() {
        let y = first_row + row * ROW_HEIGHT + 2;
        picture.text(MARGIN, y + 15, if *path == why.path { "bold" } else { "ink" }, &name(path));

        // A child that stops or fails its health check was running before.
        let first =
            why.facts.iter().find(|step| step.fact.path == *path && phase(&step.fact).is_some());
        let was_up = first.is_some_and(|step| {
            matches!(
                step.fact.event_kind(),
                EventKind::Ended | EventKind::Asked | EventKind::Stopping | EventKind::Sick
            )
        });
        let ends = phases.iter().map(|(after, _)| x(*after)).chain([RIGHT]);
        let kinds =
            [was_up.then_some(UP)].into_iter().chain(phases.iter().map(|(_, phase)| *phase));

        let mut start = left;
        for (phase, end) in kinds.zip(ends) {
            let end = end.max(start + MIN_BAR_WIDTH);
            if let Some((label, color)) = phase {
                picture.rectangle([start, y, end - start - 1, BAR_HEIGHT], 2, color);
                if end - start > small_width(label) + 10 {
                    picture.text(start + 6, y + 14, "small paper", label);
                }
                if !legend.contains(&(label, color)) {
                    legend.push((label, color));
                }
            }
            start = end;
        }
    }

    let mut x = left;
    for (label, color) in legend {
        picture.rectangle([x, bottom + 10, 10, 10], 2, color);
        picture.text(x + 15, bottom + 19, "small dim", label);
        x += small_width(label) + 32;
    }
    bottom + 30
}

/// Lists the events below the baseline `y`. Returns the last baseline.
fn draw_steps(picture: &mut Picture, why: &Why, mut y: usize) -> usize {
    let times = why.facts.iter().map(|step| width(&offset(step.after))).max().unwrap_or(0);
    let names = why.facts.iter().map(|step| width(&name(&step.who))).max().unwrap_or(0);
    let x = |column: usize| MARGIN + column * 79 / 10;
    let text_column = (times + 4 + names + 2).min(COLUMNS - 20);
    for (n, step) in why.facts.iter().enumerate() {
        if n == FIRST_STEPS && why.left_out > 0 {
            y = paragraph(
                picture,
                text_column,
                y,
                "dim",
                &format!("… {} more events", why.left_out),
            );
        }
        picture.text(x(times), y + LINE_HEIGHT, "dim end", &offset(step.after));
        picture.dot(
            x(times + 2),
            y + LINE_HEIGHT - 4,
            4,
            phase(&step.fact).map_or("grid", |(_, color)| color),
        );
        picture.text(x(times + 4), y + LINE_HEIGHT, "ink", &name(&step.who));
        y = paragraph(picture, text_column, y, "ink", &step.text).max(y + LINE_HEIGHT);
    }
    y
}
