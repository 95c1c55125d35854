//! Formats the details of one child: its state, command, settings, last runs and last lines of
//! output.

use woodward_host::record::Line;
use woodward_host::record::analysis::condition::{Condition, Status};
use woodward_host::record::format::{self, leaf};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Kind, State};
use woodward_model::util::values::durations::compact;
use woodward_model::util::values::shell_quote;
use woodward_model::util::values::timestamps::Timestamp;
use woodward_server::control::api::{Run, Shown};

use super::page;
use super::style::{Style, blanks, paragraph, wrap};

/// The current time and the terminal's properties, which the formatting depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RenderContext {
    /// The current time, in milliseconds since the Unix epoch.
    pub now: u64,
    /// Returns the UTC offset in seconds at a given time.
    pub zone: fn(u64) -> i32,
    /// The colors and characters that the output supports.
    pub style: Style,
    /// The width of the terminal.
    pub columns: usize,
}

/// The column at which the values begin.
const VALUE_COLUMN: usize = 14;

/// Formats the details of a child. `subtree` is the status page of a supervisor, and is empty for a
/// service.
pub(crate) fn format_detail(
    shown: &Shown,
    status: Option<Status<'_>>,
    subtree: &str,
    context: RenderContext,
) -> String {
    let Some(Status { row, verdict }) = status else {
        return format!(
            "{}: not present; a temporary service is removed once it has finished\n",
            shown.path
        );
    };

    let mut out = if subtree.is_empty() {
        format_heading(Status { row, verdict }, context)
    } else {
        format!("{subtree}\n")
    };
    let style = context.style;
    let mut key = |name: &str, value: &str| {
        // A long name moves its value to the right.
        let column = VALUE_COLUMN.max(name.len() + 3);
        for (at, line) in
            wrap(&style.for_locale(value), context.columns - 1 - column).iter().enumerate()
        {
            let name = if at == 0 { name } else { "" };
            out.push_str(&format!("  {name:<width$}{line}\n", width = column - 2));
        }
    };

    match verdict.condition {
        Condition::Healthy => key("condition", verdict.condition.name()),
        condition => {
            key("condition", &format!("{}: {}", condition.name(), page::clause(&verdict.reason)))
        }
    }
    if let Some(text) = &shown.description {
        key("description", text);
    }
    if let Some(schedule) = row.schedule() {
        key("schedule", schedule);
        if let Some(Timestamp(due)) = row.next {
            key("next run", &format::stamp(due, (context.zone)(due)));
        }
    }

    if let Some(pid) = row.pid {
        key("pid", &format!("{pid}, generation {}", row.generation));
    }
    if !shown.command.is_empty() {
        key("command", &shell_quote(&shown.command));
    }
    for (name, value) in &shown.settings {
        key(name, value);
    }
    if let Some(health) = &row.health {
        key("health", &health.now().words((context.zone)(context.now)));
    }
    if let Some(memory) = shown.memory {
        let of = if memory.group { "whole cgroup" } else { "all processes (PSS)" };
        key("memory", &format!("{}, {of}", format_size(memory.bytes)));
    }
    if let Some(text) = &row.status_text {
        key("status", &format!("\"{text}\""));
    }

    if row.kind != Kind::Supervisor {
        key("restarts", &row.restarts.to_string());
        out.push_str(&format_runs(&shown.runs, context));
    }
    out.push_str(&format_log_lines(row, &shown.lines, context));
    out
}

/// Formats the heading, such as
/// `! acs/manager: parked, retry in 3m: exit 1, 4 times in 10m; for 12m`.
fn format_heading(status: Status<'_>, context: RenderContext) -> String {
    let row = status.row;
    let since = row.since.map_or(context.now, |since| since.0);
    let time = compact(context.now.saturating_sub(since));
    let reason = page::reason(row, context.now, (context.zone)(context.now));
    let text = match row.state {
        State::Up | State::Done if row.schedule().is_some() => reason,
        State::Up => append_reason(format!("up for {time}"), &reason),
        State::Done => append_reason(format!("done, {time} ago"), &reason),
        State::Stopped if row.since.is_none() => append_reason("stopped".to_owned(), &reason),
        State::Stopped => append_reason(format!("stopped for {time}"), &reason),
        State::Waiting | State::Starting | State::Backoff | State::Stopping | State::Parked => {
            format!("{reason}; for {time}")
        }
    };
    let (mark, colour) = page::styled_mark(status, context.style);
    let text = context.style.for_locale(&format!("{}: {text}", row.path));
    let mark = format!("{} ", context.style.paint(colour, mark));
    paragraph(&mark, 2, &text, context.columns - 3) + "\n"
}

fn append_reason(state: String, reason: &str) -> String {
    if reason.is_empty() { state } else { format!("{state}; {reason}") }
}

/// Formats a size in the notation of tree files, such as `12.3M`.
fn format_size(bytes: u64) -> String {
    let units = [(1u64 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1}{name}", bytes as f64 / unit as f64),
        None => bytes.to_string(),
    }
}

/// Formats the last runs, each with its start time, duration and exit status.
fn format_runs(runs: &[Run], context: RenderContext) -> String {
    if runs.is_empty() {
        return String::new();
    }
    let mut out = "\nlast runs:\n".to_owned();
    for run in runs {
        let zone = (context.zone)(run.started);
        let day = format::day(run.started, zone);
        let started = format::clock(run.started, zone);
        let time = compact(run.ended.unwrap_or(context.now).saturating_sub(run.started));
        let how = match (&run.how, run.ended) {
            (Some(how), _) => how.as_str(),
            (None, Some(_)) => "exited",
            (None, None) => "running",
        };
        for (at, line) in wrap(&context.style.for_locale(how), (context.columns - 1 - 33).max(16))
            .iter()
            .enumerate()
        {
            match at {
                0 => out.push_str(&format!("  {day} {started}  {time:>8}  {line}\n")),
                _ => out.push_str(&format!("{}{line}\n", blanks(33))),
            }
        }
    }
    out
}

/// Formats the last lines of output. For a supervisor, each line is prefixed with the name of the
/// child.
fn format_log_lines(row: &ChildState, lines: &[Line], context: RenderContext) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let mut out = format!("\nlast lines (woodward logs {}):\n", row.path);
    for line in lines {
        let clock = format::line_clock(line.at, (context.zone)(line.at));
        let front =
            if line.path == row.path { String::new() } else { format!("{}: ", leaf(&line.path)) };
        out.push_str(&format!("  {clock} {front}{}\n", format::printable(&line.text)));
    }
    out
}

#[cfg(test)]
mod tests {
    use woodward_host::record::view::{Failure, Health, Row};
    use woodward_server::control::api::Memory;

    use super::*;
    use crate::ui::style::WIDTH;

    const NOW: u64 = 1_795_230_800_000;

    fn check_results() -> Health {
        let text = "tcp 127.0.0.1:3210: connection refused".to_owned();
        let mut health = Health::default();
        health.good = 5;
        health.asked = 7;
        health.last_failure = Some(Failure::new(format::rfc3339(NOW - 1000), text));
        health
    }

    fn manager_details() -> Shown {
        let line = |seq, text: &str| Line {
            seq,
            at: NOW - 2000 + seq,
            path: "acs/manager".to_owned(),
            generation: 7,
            text: text.to_owned(),
            stream: None,
        };
        let run = |generation, began: u64, ended: Option<u64>, how: Option<&str>| Run {
            generation,
            started: NOW - began,
            ended: ended.map(|ended| NOW - ended),
            how: how.map(str::to_owned),
        };

        Shown {
            path: "acs/manager".to_owned(),
            rows: vec![ChildState::from_row(Row {
                path: "acs/manager".to_owned(),
                kind: Kind::Service,
                state: State::Starting,
                pid: Some(91_310),
                generation: 7,
                restarts: 1,
                since: format::rfc3339(NOW - 2000),
                reason: None,
                held: None,
                next: Some(format::rfc3339(NOW + 48_000)),
                exit: None,
                strategy: None,
                order: None,
                after: Vec::new(),
                limit: None,
                waits_for: Some("\"Manager Application initialized\"".to_owned()),
                dropped_lines: 0,
                status_text: None,
                manual: false,
                health: Some(check_results().into()),
            })],
            description: Some("The ACS manager".to_owned()),
            command: ["maciManagerJ", "-n", "a b"].map(str::to_owned).to_vec(),
            memory: Some(Memory { bytes: 12_900_000, group: true }),
            settings: vec![
                ("restart".to_owned(), "permanent".to_owned()),
                ("checks".to_owned(), "tcp 127.0.0.1:3210 every 20s, 3 misses".to_owned()),
                ("ready".to_owned(), "\"Manager Application initialized\", within 50s".to_owned()),
                ("shutdown".to_owned(), "10s".to_owned()),
            ],
            runs: vec![
                run(3, 90_000_000, Some(3000), Some("SIGKILL, not sent by woodward")),
                run(7, 2000, None, None),
            ],
            lines: vec![line(1, "reading /alma/ACS"), line(2, "\x1b[2Jcleared?")],
            goes_along: Vec::new(),
            stays_up: Vec::new(),
            optional_after: None,
        }
    }

    #[test]
    fn the_details_show_state_settings_runs_and_output() {
        let context =
            RenderContext { columns: WIDTH, now: NOW, zone: |_| 0, style: Style::plain(true) };
        let shown = manager_details();
        let row = &woodward_host::record::state::samples::typed(shown.rows[0].to_row());
        let verdict = &woodward_host::record::analysis::condition::RowCondition::new(
            Condition::Starting,
            "It is starting.",
        );
        insta::assert_snapshot!(format_detail(&shown, Some(Status { row, verdict }), "", context), @r#"
    ~ acs/manager: starting, 2 of 50s: "Manager Application initialized"; for 2s

      condition   starting: it is starting
      description The ACS manager
      pid         91310, generation 7
      command     maciManagerJ -n 'a b'
      restart     permanent
      checks      tcp 127.0.0.1:3210 every 20s, 3 misses
      ready       "Manager Application initialized", within 50s
      shutdown    10s
      health      5 of 7; last failure 03:13:19: tcp 127.0.0.1:3210: connection
                  refused
      memory      12.3M, whole cgroup
      restarts    1

    last runs:
      2026-11-20 02:13:20        1d  SIGKILL, not sent by woodward
      2026-11-21 03:13:18        2s  running

    last lines (woodward logs acs/manager):
      03:13:18 reading /alma/ACS
      03:13:18 cleared?
    "#);
    }

    #[test]
    fn a_quoted_command_can_be_pasted_into_a_shell() {
        assert_eq!(
            shell_quote(&["sh", "-c", "echo it's"].map(str::to_owned)),
            "sh -c 'echo it'\\''s'"
        );
    }
}
