//! Formats the answer of `woodward why` for a terminal, in 80 columns.

use std::time::Duration;

use woodward_model::util::layout;

use super::{Step, Why};
use crate::record::Line;
use crate::record::events::typed::EventData;
use crate::record::format::{clock, clock_ms, day, leaf, line_clock, printable, span};

const WIDTH: usize = 80;
/// The width of a timestamp such as `03:12:40.118`.
const TIME_WIDTH: usize = 12;
/// The smallest offset that is shown with units, in milliseconds.
const LONG_OFFSET: u64 = 60_000;

impl Why {
    /// Returns the answer as lines of at most 80 columns, each with its newline. Longer words are
    /// not broken.
    pub fn text(&self) -> String {
        let mut out = String::new();
        wrap(&mut out, "", 0, &self.answer);
        if let Some(cause) = self.facts.first() {
            out.push_str(&format!("{:>WIDTH$}\n", self.heading(cause)));
            self.write_steps(&mut out);
        }

        if let Some(now) = &self.now {
            wrap(&mut out, "now", 6, now);
        }
        if let Some(next) = &self.next {
            wrap(&mut out, "next", 6, next);
        }
        for step in &self.facts {
            write_evidence(&mut out, step);
            self.write_stop_output(&mut out, step);
        }

        if let Some(last) = self.lines.first() {
            let of = &last.path;
            let title =
                format!("last lines of {} before it exited (woodward logs {of}):", leaf(of));
            wrap(&mut out, "", 0, &title);
            self.write_lines(&mut out, &self.lines);
        }
        out
    }

    fn write_lines(&self, out: &mut String, lines: &[Line]) {
        for line in lines {
            let time = line_clock(line.at, self.zone);
            out.push_str(&format!("      {time} {}\n", printable(&line.text)));
        }
    }

    /// Appends the output up to the failure of a stop command, unless the last lines include it.
    fn write_stop_output(&self, out: &mut String, step: &Step) {
        if !step.fact.marks().stop_command {
            return;
        }
        let lines = step.fact.last_lines();
        let is_shown =
            |line: &Line| self.lines.iter().any(|it| it.path == line.path && it.text == line.text);

        if !lines.iter().all(is_shown) {
            let title = format!("last lines of {} when its stop command failed:", leaf(&step.who));
            wrap(out, "", 0, &title);
            self.write_lines(out, &lines);
        }
    }

    /// Returns a heading such as `incident 12, 03:12:40`, with the date if it is not today. The
    /// number is decimal, as in the journal and in JSON.
    fn heading(&self, cause: &Step) -> String {
        let at = cause.fact.at;
        let when = clock(at, self.zone);
        let today = day(at, self.zone) == day(self.at, self.zone);
        let when = if today { when } else { format!("{} {when}", day(at, self.zone)) };
        format!("incident {}, {when}", cause.fact.incident)
    }

    fn write_steps(&self, out: &mut String) {
        let names = self.facts.iter().map(|step| leaf(&step.who).chars().count());
        let width = names.max().unwrap_or(0).clamp(7, 24) + 3;
        let first = self.facts.len().min(super::FIRST_STEPS);
        for (at, step) in self.facts.iter().enumerate() {
            if at == first && self.left_out > 0 {
                let left_out =
                    format!("... {} more (woodward events {}) ...", self.left_out, self.path);
                wrap(out, "", TIME_WIDTH + 2, &left_out);
            }
            let time = match at {
                0 => clock_ms(step.fact.at, self.zone),
                _ if step.after >= LONG_OFFSET => {
                    format!("+{}", span(Duration::from_millis(step.after)))
                }
                _ => format!("+{}", step.after),
            };
            // A name that is wider than its column must still be followed by a gap.
            let name = format!("{}  ", leaf(&step.who));
            let head = format!("{time:>TIME_WIDTH$}  {name:<width$}");
            wrap(out, &head, TIME_WIDTH + 2 + width, &step.text);
        }
    }
}

/// Appends the output of a `before_kill` hook.
fn write_evidence(out: &mut String, step: &Step) {
    let EventData::Evidence { output: Some(output) } = step.fact.event() else {
        return;
    };
    if !output.is_empty() {
        wrap(out, "", 0, &format!("output of before_kill of {}:", leaf(&step.who)));
        for line in output.lines() {
            out.push_str(&format!("      {}\n", printable(line)));
        }
    }
}

/// Appends `head`, and then `text` word-wrapped from column `indent`.
fn wrap(out: &mut String, head: &str, indent: usize, text: &str) {
    out.push_str(&layout::definition(head, text, indent, WIDTH));
}
