//! Formats the status page, which has one row per child. Children that are not healthy are always
//! listed.
//!
//! The columns are the tree with marks and IDs (0-29), `pid` (right-aligned to 35), `for` (to 43),
//! `restarts` (to 53) and the reason (55-79). Text that is too long for its column continues on the
//! next line, so it never exceeds the page width. A wide terminal widens the reason column. In a
//! narrow one the columns move left, and a reason that does not fit goes below its row. In a pipe
//! or a file, every child has exactly one line.

use std::collections::{HashMap, HashSet};
use std::io::IsTerminal;

use woodward_host::record::analysis::condition::{
    Condition, Conditions, Count, ProblemKind, Status,
};
use woodward_host::record::analysis::problems::{OpenProblem, Severity};
use woodward_host::record::format::{self, is_within, leaf, span};
use woodward_host::record::state::{Cause, ChildState, Hold};
use woodward_host::record::view::{Kind, State};
use woodward_model::util::values::durations::{compact, remaining};
use woodward_model::util::values::timestamps::Timestamp;

use super::style::{Colour, Style, WIDTH, blanks, width, wrap};

/// The position at which the `pid` column ends.
const PID_END: usize = 35;
/// The width of the `for` column.
const FOR: usize = 8;
/// The width of the `restarts` column.
const RESTARTS: usize = 10;
/// The distance from the end of the `pid` column to the start of the reason.
const REASON_OFFSET: usize = FOR + RESTARTS + 2;
/// The position at which the strategy of a supervisor starts.
const STRATEGY_START: usize = 17;
/// Under a supervisor with more children than this, the healthy ones are summarized in one line.
const MAX_CHILDREN_SHOWN: usize = 8;

/// The width of output that does not go to a terminal.
const UNLIMITED: usize = usize::MAX / 2;

/// The input for formatting a status page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Page<'a> {
    /// The rows of whole trees or of one subtree. Each supervisor precedes its children.
    pub rows: &'a [ChildState],
    /// The conditions of those rows.
    pub conditions: &'a Conditions,
    /// The open problems, which the heading of a tree must agree with.
    pub problems: &'a [OpenProblem],
    /// The host name, or empty to omit it.
    pub host: &'a str,
    /// The text at the end of the heading, after the uptime: the daemon's version, or when it was
    /// last seen.
    pub daemon: &'a str,
    /// If no daemon is running, the number of processes that are still alive. The rows are then
    /// the last known state.
    pub leftover_processes: Option<usize>,
    /// The width of the terminal, at least 40.
    pub columns: usize,
    /// The current time, in milliseconds since the Unix epoch.
    pub now: u64,
    /// The UTC offset, in seconds.
    pub zone: i32,
    /// Whether to list healthy children even in large groups.
    pub show_all: bool,
    /// Whether there are other trees, in which case only full paths are sure to be unique.
    pub has_other_trees: bool,
    /// The colors and characters that the output supports.
    pub style: Style,
}

/// Returns the width of the terminal. Lines in a pipe or a file have no limit, so that `grep` finds
/// whole rows.
pub(crate) fn columns() -> usize {
    if !std::io::stdout().is_terminal() {
        return UNLIMITED;
    }
    #[cfg(feature = "full")]
    let columns = terminal_size::terminal_size().map(|(columns, _)| usize::from(columns.0));
    #[cfg(not(feature = "full"))]
    let columns = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse::<usize>().ok());
    columns.map_or(WIDTH, |columns| columns.max(40))
}

/// Formats the page: a heading and a table for each tree, then suggested commands. Every line ends
/// with a newline.
pub(crate) fn page(page: &Page<'_>) -> String {
    let mut out = tables(page);
    if let Some(footer) = page.footer() {
        out.push('\n');
        out.push_str(&footer);
    }
    out
}

/// Formats the page without the suggested commands, which need a daemon.
pub(crate) fn tables(page: &Page<'_>) -> String {
    let mut out = String::new();
    for tree in subtrees(page.rows) {
        if !out.is_empty() {
            out.push('\n');
        }
        page.write_tree(tree, &mut out);
    }
    out
}

/// Splits rows into groups of one row and its descendants.
fn subtrees(mut rows: &[ChildState]) -> Vec<&[ChildState]> {
    let mut subtrees = Vec::new();
    while let Some(top) = rows.first() {
        let end =
            rows.iter().position(|row| !is_within(&row.path, &top.path)).unwrap_or(rows.len());
        subtrees.push(&rows[..end]);
        rows = &rows[end..];
    }
    subtrees
}

/// Returns the colour in which a condition is displayed.
pub(crate) fn colour(condition: Condition) -> Colour {
    match condition {
        Condition::Healthy => Colour::Green,
        Condition::Starting | Condition::Degraded => Colour::Yellow,
        Condition::Failed | Condition::Unknown => Colour::BoldRed,
        Condition::Stopped => Colour::Dim,
    }
}

/// Returns the text beside a row: its [`reason`], and its condition wherever the state alone would
/// be misleading.
pub(crate) fn explain(Status { row, verdict }: Status<'_>, now: u64, zone: i32) -> String {
    let why = reason(row, now, zone);
    let labelled = || format!("{}: {}", verdict.condition.name(), clause(&verdict.reason));
    // A supervisor is degraded by its children, and their own rows give the reason.
    let is_service = row.kind != Kind::Supervisor;
    match (verdict.condition, row.state) {
        (Condition::Degraded, State::Up) if is_service => {
            let mut parts = vec![labelled()];
            if let Some(held) = &row.held {
                parts.push(held_by(held, zone));
            }
            if row.is_outdated {
                parts.push("restart pending".to_owned());
            }
            parts.join("; ")
        }
        (Condition::Failed | Condition::Stopped, State::Waiting) => labelled(),
        (Condition::Failed, State::Stopped) if is_service => labelled(),
        _ => why,
    }
}

/// The part that a failed child has in its problem.
#[derive(Clone, Copy, PartialEq)]
enum Role<'a> {
    Culprit,
    /// A supervisor that gave up because of the service at this path.
    Escalated(&'a str),
    /// It is down only because of the child at this path.
    Victim(&'a str),
}

fn role(Status { row, verdict }: Status<'_>) -> Option<Role<'_>> {
    if verdict.condition != Condition::Failed {
        return None;
    }

    let root = &verdict.root.as_ref()?.path;
    if *root == row.path {
        Some(Role::Culprit)
    } else if is_within(root, &row.path) {
        row.has_given_up().then_some(Role::Escalated(root))
    } else {
        (row.state != State::Parked).then_some(Role::Victim(root))
    }
}

/// Returns the colour for the text of a row, which makes the culprit stand out from its victims.
pub(crate) fn emphasis(status: Status<'_>) -> Option<Colour> {
    match role(status)? {
        Role::Culprit => Some(Colour::BoldRed),
        Role::Escalated(_) => None,
        Role::Victim(_) => Some(Colour::Dim),
    }
}

/// Returns the short text for a table row that is down after an escalation. Only the culprit has
/// the details.
pub(crate) fn part_in_escalation(status: Status<'_>, now: u64) -> Option<String> {
    let row = status.row;
    if row.held.is_some() {
        return None;
    }

    Some(match (role(status)?, row.state) {
        (Role::Culprit, State::Stopped)
            if matches!(row.cause(), Some(Cause::LimitExceeded { .. })) =>
        {
            format!("failed: {}", row.cause()?.innermost())
        }
        (Role::Escalated(root), State::Stopped) => format!("gave up on {}", leaf(root)),
        (Role::Escalated(root), State::Parked) => {
            let retry =
                row.next.map(|at| format!(", retry in {}", remaining(at.0.saturating_sub(now))));
            format!("parked{}: gave up on {}", retry.unwrap_or_default(), leaf(root))
        }
        (Role::Victim(root), State::Stopped) => format!("down with {}", leaf(root)),
        _ => return None,
    })
}

/// Turns a sentence into a clause that can follow a colon.
pub(crate) fn clause(sentence: &str) -> String {
    let text = sentence.strip_suffix('.').unwrap_or(sentence);
    text.strip_prefix("It").map_or_else(|| text.to_owned(), |rest| format!("it{rest}"))
}

/// Describes a row's last change and what it is waiting for, in one clause.
pub(crate) fn reason(row: &ChildState, now: u64, zone: i32) -> String {
    let left = || row.next.map(|next| next.0.saturating_sub(now));
    let reason = row.reason.as_deref().unwrap_or_default();

    let mut parts: Vec<String> = Vec::new();
    match row.state {
        State::Up | State::Done if row.schedule().is_some() => {
            if row.state == State::Up {
                parts.push("running".to_owned());
            }
            if let Some(reason) = &row.reason {
                parts.push(reason.clone());
            }
            match left() {
                Some(0) => parts.push("next run is due".to_owned()),
                Some(left) => parts.push(format!("next run in {}", remaining(left))),
                // A systemd timer has no due time while its job runs.
                None if row.state == State::Up => {}
                None => parts.push("no more runs".to_owned()),
            }
        }
        State::Parked => match left() {
            Some(left) => parts
                .push(join_with_colon(&format!("parked, retry in {}", remaining(left)), reason)),
            None => parts.push(join_with_colon("parked", reason)),
        },
        State::Backoff => match left() {
            Some(left) => {
                parts.push(join_with_colon(&format!("restart in {}", remaining(left)), reason))
            }
            None => parts.push(join_with_colon("restart pending", reason)),
        },
        State::Starting | State::Stopping => {
            let doing = if row.state == State::Starting { "starting" } else { "stopping" };
            let doing = match (row.since, row.next) {
                (Some(Timestamp(since)), Some(Timestamp(next))) if next > since => {
                    let within = remaining(next - since);
                    format!("{doing}, {} of {within}", now.saturating_sub(since) / 1000)
                }
                _ => doing.to_owned(),
            };
            let what = if row.state == State::Starting {
                row.waits_for.as_deref().unwrap_or(reason)
            } else {
                reason
            };
            parts.push(join_with_colon(&doing, what));
        }
        State::Waiting => parts.push(match (&row.waits_for, left()) {
            (Some(path), Some(left)) => {
                format!("waiting for {}, retry in {}", leaf(path), remaining(left))
            }
            (Some(path), None) => format!("waiting for {}", leaf(path)),
            (None, _) => join_with_colon("waiting for its turn", reason),
        }),
        State::Stopped
            if row.manual
                && !matches!(row.cause(), None | Some(Cause::StoppedWith { .. }))
                && !row.is_stopped_by_operator() =>
        {
            parts.push("manual start only".to_owned())
        }
        State::Done if row.waits_for.is_some() => {
            let path = row.waits_for.as_deref().unwrap_or_default();
            parts.push(format!("runs again after {}", leaf(path)));
        }
        State::Up | State::Done | State::Stopped if !reason.is_empty() => {
            parts.push(reason.to_owned())
        }
        State::Up | State::Done | State::Stopped => {}
    }

    if let Some(held) = &row.held {
        let at = if row.state == State::Up { 0 } else { parts.len() };
        parts.insert(at, held_by(held, zone));
    }
    if let Some(limit) = row.limit
        && limit.used > 0
        && row.state != State::Parked
    {
        let period = span(std::time::Duration::from_secs(limit.period.into()));
        parts.push(format!("{} of {} restarts in {period}", limit.used, limit.intensity));
    }
    if row.dropped_lines > 0 {
        parts.push(format!("{} lines dropped", row.dropped_lines));
    }

    if parts.is_empty()
        && let Some(text) = &row.status_text
    {
        parts.push(format!("\"{text}\""));
    }
    parts.join("; ")
}

/// Returns a row without the apply that has started it. After a deploy, that would be on most rows
/// of a table. The details of a service still show it.
pub(crate) fn as_listed(row: &ChildState) -> std::borrow::Cow<'_, ChildState> {
    let mut listed = std::borrow::Cow::Borrowed(row);
    let is_applied = matches!(row.cause(), Some(Cause::Applied { .. })) && !row.is_outdated;
    if is_applied && matches!(row.state, State::Up | State::Done) {
        listed.to_mut().set_cause(None);
    }
    listed
}

/// Like [`explain`], but never empty: `stopped by ana`, `restart in 2s: exit 1`, `up`.
pub(crate) fn describe_state(status: Status<'_>, now: u64, zone: i32) -> String {
    let why = explain(status, now, zone);
    match status.row.state {
        _ if status.verdict.condition == Condition::Unknown => "unknown".to_owned(),
        State::Stopped if why.is_empty() => status.verdict.condition.name().to_owned(),
        State::Up | State::Done if why.is_empty() => "up".to_owned(),
        _ => why,
    }
}

/// Describes a hold, such as `held by ana until 04:00: "mirror is being moved"`.
pub(crate) fn held_by(held: &Hold, zone: i32) -> String {
    let mut text = format!("held by {}", held.by);
    if let Some(Timestamp(until)) = held.until {
        text.push_str(" until ");
        text.push_str(&format::clock(until, zone)[..5]);
    }
    match &held.text {
        Some(why) => format!("{text}: \"{why}\""),
        None => text,
    }
}

/// Returns whether a reason only repeats the state.
fn repeats_state(reason: &str, state: State) -> bool {
    matches!(
        (state, reason),
        (State::Starting, "starting")
            | (State::Stopping, "stopping")
            | (State::Waiting, "waiting for its turn")
    )
}

fn join_with_colon(doing: &str, what: &str) -> String {
    if what.is_empty() || what == doing { doing.to_owned() } else { format!("{doing}: {what}") }
}

/// Returns the symbol for a row and its color.
pub(crate) fn styled_mark(status: Status<'_>, style: Style) -> (&'static str, Colour) {
    let (unicode, ascii, colour) = mark(status);
    (if style.unicode { unicode } else { ascii }, colour)
}

fn mark(Status { row, verdict }: Status<'_>) -> (&'static str, &'static str, Colour) {
    let colour = emphasis(Status { row, verdict }).unwrap_or(colour(verdict.condition));
    match verdict.condition {
        Condition::Failed => ("!", "!", colour),
        Condition::Unknown => ("?", "?", colour),
        Condition::Stopped => ("-", "-", colour),
        _ if row.held.is_some() => ("=", "=", Colour::Cyan),
        Condition::Degraded => ("▲", "^", colour),
        Condition::Starting => ("~", "~", colour),
        Condition::Healthy if row.state == State::Done => ("✓", "+", Colour::DimGreen),
        Condition::Healthy => ("●", "*", colour),
    }
}

/// One row of the table, before it is laid out.
struct TableRow {
    depth: usize,
    mark: (&'static str, &'static str, Colour),
    name: String,
    strategy: Option<String>,
    pid: String,
    lasted: String,
    restarts: String,
    reason: String,
    emphasis: Option<Colour>,
}

impl Page<'_> {
    fn status<'r>(&'r self, row: &'r ChildState) -> Status<'r> {
        Status { row, verdict: self.conditions.get(row) }
    }

    /// Returns the word for the condition of a tree, and the condition that gives the word its
    /// colour. A tree is not called healthy above a list of its problems.
    fn heading_word(&self, top: &str, condition: Condition) -> (String, Condition) {
        let own =
            || self.problems.iter().filter(|it| it.path.is_empty() || is_within(&it.path, top));
        if condition != Condition::Healthy || own().next().is_none() {
            return (condition.name().to_owned(), condition);
        }

        let word = match own().filter(|problem| !problem.recovering).count() {
            0 => "recovering".to_owned(),
            1 => "1 problem".to_owned(),
            count => format!("{count} problems"),
        };
        (word, Condition::Degraded)
    }

    /// Counts the services, of which those that a problem lists as doing no work are not up.
    fn working_count(&self, rows: &[ChildState]) -> Count {
        let mut down: HashSet<&String> = HashSet::new();
        for problem in self.problems.iter().filter(|problem| !problem.recovering) {
            down.extend(&problem.affected);
            let is_down = problem.severity == Severity::Critical
                || matches!(
                    problem.kind,
                    ProblemKind::Down | ProblemKind::Sick | ProblemKind::BusyOverdue
                );
            if is_down {
                down.insert(&problem.path);
            }
        }

        let count = |row: &ChildState| {
            let is_only_large = row
                .health
                .as_ref()
                .is_some_and(|it| it.failing() == 0 && it.above_memory_mark().is_some());
            let count = Count::for_row(row);
            if down.contains(&row.path) && !is_only_large {
                Count { up: 0, ..count }
            } else {
                count
            }
        };
        rows.iter().map(count).sum()
    }

    fn write_tree(&self, rows: &[ChildState], out: &mut String) {
        let top = &rows[0];
        let verdict = self.conditions.get(top);
        let (word, condition) = self.heading_word(&top.path, verdict.condition);
        let word = word.as_str();
        let count = self.working_count(rows);
        let host = if self.host.is_empty() { String::new() } else { format!(" on {}", self.host) };
        let head = |word: &str| {
            let summary = match self.leftover_processes {
                None if verdict.condition == Condition::Healthy => {
                    format!("running, {count} ({word})")
                }
                None => format!("{word}, {count}"),
                Some(0) => format!("not running ({word}), no processes left"),
                Some(1) => format!("not running ({word}), 1 process still alive"),
                Some(n) => format!("not running ({word}), {n} processes still alive"),
            };
            format!("{}{host}: {summary}", top.path)
        };
        let left = head(word);
        let shown = head(&self.style.paint(colour(condition), word));

        let is_running = top.state == State::Up && self.leftover_processes.is_none();
        let right = match top.since {
            Some(Timestamp(since)) if is_running => {
                format!("up {}, {}", compact(self.now.saturating_sub(since)), self.daemon)
            }
            _ => self.daemon.to_owned(),
        };
        let used = width(&left) + width(&right);
        let gap = (self.columns.min(WIDTH) - 1).saturating_sub(used).max(2);
        if used + gap < self.columns {
            out.push_str(&format!("{shown}{}{right}\n", blanks(gap)));
        } else {
            out.push_str(&format!("{shown}\n  {right}\n"));
        }

        let why = explain(self.status(top), self.now, self.zone);
        if !repeats_state(&why, top.state) {
            for line in wrap(&self.style.for_locale(&why), self.columns - 2) {
                out.push_str(&format!("  {line}\n"));
            }
        }

        let mut entries = Vec::new();
        self.add_child_rows(rows, 0, &mut entries);
        let pid_end = self.pid_end(&entries);
        let beside = self.columns.saturating_sub(pid_end + REASON_OFFSET + 1);
        if entries.iter().any(|entry| !entry.restarts.is_empty()) {
            let columns = format!("{:>pid_end$}{:>FOR$}{:>RESTARTS$}", "pid", "for", "restarts");
            out.push_str(&self.style.paint(Colour::Dim, &columns));
            out.push('\n');
        }

        for entry in &entries {
            let reason = self.style.for_locale(&entry.reason);
            if self.columns < WIDTH && (beside == 0 || width(&reason) > beside) {
                self.lay_out(entry, pid_end, &[], out);
                let front = format!(
                    "{}   ",
                    format!("{} ", self.style.vertical_line()).repeat(entry.depth + 1)
                );
                let room = self.columns.saturating_sub(width(&front) + 1).max(20);
                for line in wrap(&reason, room) {
                    out.push_str(&format!("{front}{line}\n"));
                }
                continue;
            }
            self.lay_out(entry, pid_end, &wrap(&reason, beside), out);
        }
    }

    /// Returns the furthest that the pid column can end if a row is to fit on one line.
    fn max_pid_end(&self) -> usize {
        if self.columns == UNLIMITED {
            return UNLIMITED;
        }
        PID_END.min(self.columns.saturating_sub(FOR + RESTARTS + 1))
    }

    /// Returns where the pid column ends. In a narrow terminal it follows the longest name, to
    /// leave space for the reasons.
    fn pid_end(&self, entries: &[TableRow]) -> usize {
        if (WIDTH..UNLIMITED).contains(&self.columns) {
            return PID_END;
        }
        let needed = |entry: &TableRow| {
            let label = 2 * entry.depth + 2 + width(&entry.name);
            match &entry.strategy {
                Some(strategy) => STRATEGY_START.max(label + 1) + width(strategy),
                None => label + 2 + width(&entry.pid),
            }
        };
        let least = if self.columns == UNLIMITED { PID_END } else { 0 };
        entries.iter().map(needed).max().unwrap_or(0).clamp(least, self.max_pid_end())
    }

    /// Appends table rows for all descendants of `rows[0]`. In a large group, the healthy children
    /// share one row.
    fn add_child_rows(&self, rows: &[ChildState], depth: usize, entries: &mut Vec<TableRow>) {
        let subtrees = subtrees(&rows[1..]);

        let is_large_group =
            subtrees.len() > MAX_CHILDREN_SHOWN && !self.show_all && self.columns != UNLIMITED;
        let quiet = |subtree: &[ChildState]| {
            subtree.iter().all(|row| {
                row.held.is_none()
                    && !row.is_outdated
                    && (row.manual || self.conditions.get(row).condition == Condition::Healthy)
            })
        };
        if is_large_group && subtrees.iter().any(|subtree| quiet(subtree)) {
            entries.push(TableRow {
                depth,
                mark: ("●", "*", Colour::Green),
                name: Count::for_rows(rows).to_string(),
                strategy: None,
                pid: String::new(),
                lasted: String::new(),
                restarts: String::new(),
                reason: String::new(),
                emphasis: None,
            });
        }

        for subtree in subtrees {
            if is_large_group && quiet(subtree) {
                continue;
            }
            entries.push(self.table_row(&subtree[0], depth));
            self.add_child_rows(subtree, depth + 1, entries);
        }
    }

    fn table_row(&self, row: &ChildState, depth: usize) -> TableRow {
        let supervisor = row.kind == Kind::Supervisor;
        let since = row.since.map(|since| since.0);
        let name = leaf(&row.path).to_owned();
        let status = self.status(row);
        let mut reason = part_in_escalation(status, self.now).unwrap_or_else(|| {
            explain(Status { row: &as_listed(row), ..status }, self.now, self.zone)
        });
        let mut strategy = if supervisor { row.strategy.clone() } else { None };
        let begin = STRATEGY_START.max(2 * depth + 3 + width(&name));
        if let Some(long) =
            strategy.take_if(|strategy| begin + width(strategy) > self.max_pid_end())
        {
            reason = join_with_colon(&long, &reason);
        }
        TableRow {
            depth,
            mark: mark(status),
            name,
            strategy,
            pid: match row.pid {
                Some(pid) => pid.to_string(),
                None if supervisor => String::new(),
                None => "-".to_owned(),
            },
            lasted: since.map(|since| compact(self.now.saturating_sub(since))).unwrap_or_default(),
            restarts: row.restarts.to_string(),
            reason,
            emphasis: emphasis(status),
        }
    }

    /// Appends one row. It writes straight to `out`, because a page can have thousands of rows.
    fn lay_out(&self, entry: &TableRow, pid_end: usize, reason: &[String], out: &mut String) {
        let style = self.style;
        let indent = |out: &mut String| {
            for _ in 0..entry.depth {
                out.extend([style.vertical_line(), " "]);
            }
        };

        let write = |out: &mut String, text: &str| match entry.emphasis {
            Some(colour) => out.push_str(&style.paint(colour, text)),
            None => out.push_str(text),
        };

        let (unicode, ascii, colour) = entry.mark;
        indent(out);
        out.push_str(&style.paint(colour, if style.unicode { unicode } else { ascii }));
        out.push(' ');
        write(out, &entry.name);

        // The marks and the vertical lines are each one column wide.
        let mut column = 2 * entry.depth + 2 + width(&entry.name);
        if let Some(strategy) = &entry.strategy {
            let start = STRATEGY_START.max(column + 1);
            if start + width(strategy) <= pid_end {
                pad(out, start - column);
                out.push_str(strategy);
                column = start + width(strategy);
            }
        }

        // A name that leaves no space for the pid gets a line of its own.
        if column + entry.pid.len() + usize::from(!entry.pid.is_empty()) > pid_end {
            end_line(out);
            indent(out);
            out.push_str(style.vertical_line());
            column = 2 * entry.depth + 1;
        }

        for (text, room) in [
            (&entry.pid, pid_end.saturating_sub(column)),
            (&entry.lasted, FOR),
            (&entry.restarts, RESTARTS),
        ] {
            pad(out, room.saturating_sub(text.len()));
            out.push_str(text);
            column += room.max(text.len());
        }
        if let Some(text) = reason.first() {
            pad(out, (pid_end + REASON_OFFSET).saturating_sub(column).max(1));
            write(out, text);
        }
        end_line(out);

        for text in reason.iter().skip(1) {
            indent(out);
            out.push_str(style.vertical_line());
            pad(out, (pid_end + REASON_OFFSET).saturating_sub(2 * entry.depth + 1));
            write(out, text);
            out.push('\n');
        }
    }

    /// Suggests the `why` and `logs` commands to run, if any child needs attention.
    fn footer(&self) -> Option<String> {
        // A running supervisor is not the cause, and neither is a child that is only waiting or was
        // stopped with its tree.
        let rank = |row: &&ChildState| {
            let is_cause = match row.state {
                State::Up | State::Starting | State::Stopping => row.kind != Kind::Supervisor,
                State::Waiting => false,
                _ => true,
            };
            (
                is_cause,
                self.conditions.get(row).condition.urgency(),
                role(self.status(row)) == Some(Role::Culprit),
            )
        };
        let needs_attention = |row: &&ChildState| match self.conditions.get(row).condition {
            Condition::Healthy | Condition::Unknown => false,
            Condition::Stopped => row.state == State::Stopping,
            Condition::Starting | Condition::Degraded | Condition::Failed => {
                row.kind != Kind::Supervisor || row.state != State::Up
            }
        };
        let worst = self.rows.iter().rev().filter(needs_attention).max_by_key(rank)?;

        let short = PathShortener::new(self.rows);
        let name = |row: &'_ ChildState| {
            if self.has_other_trees {
                row.path.clone()
            } else {
                short.shorten(&row.path).to_owned()
            }
        };
        let why = format!("why: woodward why {}", name(worst));
        if self.leftover_processes.is_some() {
            return Some(format!("{why}\n"));
        }

        let with_output = self
            .rows
            .iter()
            .find(|row| row.pid.is_some() && needs_attention(row))
            .or(Some(worst).filter(|row| row.kind != Kind::Supervisor));
        let Some(row) = with_output else { return Some(format!("{why}\n")) };
        let lines = format!("logs: woodward logs -n 20 {}", name(row));
        let gap = if width(&why) + width(&lines) + 4 < self.columns { "    " } else { "\n" };
        Some(format!("{why}{gap}{lines}\n"))
    }
}

/// Appends `count` spaces.
fn pad(out: &mut String, count: usize) {
    out.push_str(&blanks(count));
}

/// Ends the current line, without trailing spaces.
fn end_line(out: &mut String) {
    out.truncate(out.trim_end_matches(' ').len());
    out.push('\n');
}

/// Shortens paths to their last component where that is unique.
struct PathShortener<'a> {
    leaves: HashMap<&'a str, u32>,
}

impl<'a> PathShortener<'a> {
    fn new(rows: &'a [ChildState]) -> PathShortener<'a> {
        let mut leaves = HashMap::new();
        for row in rows {
            *leaves.entry(leaf(&row.path)).or_insert(0) += 1;
        }
        PathShortener { leaves }
    }

    /// Returns the last component of `path` if it is unique, and otherwise the whole path.
    fn shorten<'b>(&self, path: &'b str) -> &'b str {
        match self.leaves.get(leaf(path)) {
            Some(1) => leaf(path),
            _ => path,
        }
    }
}

#[cfg(test)]
mod tests;
