//! Draws the `top` screen.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Row, Table, TableState};
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Count};
use woodward_host::record::format::{line_clock, printable};
use woodward_host::record::view::Kind;
use woodward_model::util::values::durations::compact;

use super::board::{Board, ChildRow, Mode, Sort};
use crate::ui::page;
use crate::ui::problems;
use crate::ui::style::{self, Colour};

/// The most problems that are listed below the table of all services.
const MAX_PINNED: usize = 3;
/// The columns between the name and the reason, each with its width and its rank. A narrow terminal
/// keeps the low ranks.
const COLUMNS: [(&str, usize, usize); 5] =
    [("pid", 7, 4), ("cpu%", 5, 1), ("memory", 6, 2), ("for", 7, 0), ("restarts", 8, 3)];
/// The room that the reason gets before any of those columns is shown, if the terminal is at least
/// [`WIDE`] columns wide.
const REASON_WIDTH: usize = 20;
const WIDE: usize = 60;

pub(crate) fn draw(frame: &mut Frame<'_>, board: &Board) {
    let foot = bottom_lines(board, frame.area().width.into());
    let [head, body, foot_area] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Min(1),
        Constraint::Length(foot.len() as u16),
    ])
    .areas(frame.area());
    frame.render_widget(Paragraph::new(summary(board)), head);
    frame.render_widget(Paragraph::new(foot), foot_area);

    if let Mode::Reading(from) = board.mode {
        let lines = board.message.iter().skip(from).take(body.height.into());
        let lines: Vec<Line<'_>> = lines.map(|line| Line::raw(printable(line))).collect();
        return frame.render_widget(Paragraph::new(lines), body);
    }

    let followed = board.followed_path();
    let pane_height = if followed.is_some() { body.height / 2 } else { 0 };
    let [table, pane] =
        Layout::vertical([Constraint::Min(1), Constraint::Length(pane_height)]).areas(body);
    if let Some(path) = followed {
        draw_output(frame, pane, board, &path);
    }

    let shown = board.visible_children();
    // The problems are at the bottom. At the top, they would make the rows jump.
    let room = if board.problems_only { usize::MAX } else { MAX_PINNED };
    let pinned = pinned(board, room.min(usize::from(table.height / 4)), table);
    let [table, strip] =
        Layout::vertical([Constraint::Min(1), Constraint::Length(pinned.len() as u16)])
            .areas(table);
    frame.render_widget(Paragraph::new(pinned), strip);

    if shown.is_empty() && board.problems_only && board.problems.is_empty() {
        return frame.render_widget(Paragraph::new("no problems; p shows all services"), table);
    }
    draw_table(frame, table, board, &shown);
}

fn marks(board: &Board) -> style::Style {
    style::Style { unicode: board.unicode, colour: false }
}

/// Returns a horizontal rule with a title. The screen cuts it to its width.
fn rule(board: &Board, title: &str) -> Line<'static> {
    Line::from(marks(board).for_locale(&format!("── {title} {}", "─".repeat(400)))).dim()
}

/// Returns the state of a child in words.
fn reason(board: &Board, child: &ChildRow) -> String {
    let now = clock::wall();
    let row = page::as_listed(child.status().row);
    let mut status = child.status();
    status.row = &row;
    let text = page::part_in_escalation(status, now)
        .unwrap_or_else(|| page::describe_state(status, now, clock::zone(now)));
    marks(board).for_locale(&printable(&text))
}

/// Returns a heading and two lines for each of the `most` urgent problems, or nothing if there are
/// none. Their details are added as long as the lines take at most half of `area`.
fn pinned(board: &Board, most: usize, area: Rect) -> Vec<Line<'static>> {
    let title = match problems::count_current(&board.problems) {
        _ if board.problems.len().min(most) == 0 => return Vec::new(),
        all if all <= most => "problems".to_owned(),
        all => format!("{most} of {all} problems; p lists their services"),
    };

    let line = |text: String| Line::from(marks(board).for_locale(&printable(&text)));
    let mut lines = vec![rule(board, &title)];
    let mut spare =
        usize::from(area.height / 2).saturating_sub(1 + 2 * most.min(board.problems.len()));
    for problem in board.problems.iter().take(most) {
        // With `-H`, a path begins with its host.
        let host =
            problem.path.split_once(':').map(|(host, _)| format!("{host}: ")).unwrap_or_default();
        let headline = format!(
            "{host}{}; next: {}",
            problems::headline(problem, clock::wall()),
            problem.next_step
        );
        lines.push(line(headline).style(paint(problems::colour(problem))));
        if problem.recovering {
            continue;
        }

        let wrap = |text: &str| {
            style::wrap(&printable(text), usize::from(area.width).saturating_sub(2).max(1))
        };
        let mut details = wrap(&problem.cause);
        details.extend(problems::escalation(problem).iter().flat_map(|levels| wrap(levels)));
        let output: Vec<String> =
            problem.last_lines.iter().flat_map(|text| wrap(&format!("> {text}"))).collect();
        let room = (1 + spare).saturating_sub(details.len());
        details.extend_from_slice(&output[output.len().saturating_sub(room)..]);
        details.truncate(1 + spare);
        spare -= details.len().saturating_sub(1);
        lines.extend(details.iter().map(|text| line(format!("  {text}"))));
    }

    lines
}

/// Draws the last output of `path`. Long lines are wrapped, and lines of a supervisor's services
/// are named.
fn draw_output(frame: &mut Frame<'_>, area: Rect, board: &Board, path: &str) {
    let zone = clock::zone(clock::wall());
    let text = |line: &woodward_host::record::Line| {
        let name = line.path.strip_prefix(path).and_then(|below| below.strip_prefix('/'));
        let name = name.map(|name| format!("{name}  ")).unwrap_or_default();
        format!(
            "{} {name}{}",
            line_clock(line.at, zone),
            printable(&line.text).replace('\t', "    ")
        )
    };
    let texts = match board.output.as_ref().filter(|(of, _)| of == path) {
        None => vec!["waiting for the daemon".to_owned()],
        Some((_, Err(error))) => vec![error.clone()],
        Some((_, Ok(lines))) if lines.is_empty() => vec!["no output".to_owned()],
        Some((_, Ok(lines))) => {
            lines[lines.len().saturating_sub(area.height.into())..].iter().map(text).collect()
        }
    };
    let mut rows: Vec<String> =
        texts.iter().flat_map(|text| split_at_width(text, area.width.into())).collect();
    rows.drain(..rows.len().saturating_sub(area.height.saturating_sub(1).into()));
    let lines = [rule(board, &format!("output of {path}"))]
        .into_iter()
        .chain(rows.into_iter().map(Line::from));
    frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()), area);
}

/// Splits text into rows of at most `width` columns. Unlike wrapping at words, this keeps
/// indentation and alignment.
fn split_at_width(text: &str, width: usize) -> Vec<String> {
    let mut rows = Vec::new();
    let mut row = String::new();
    let mut used = 0;
    for letter in text.chars() {
        let columns = style::width(letter.encode_utf8(&mut [0; 4]));
        if used + columns > width {
            rows.push(std::mem::take(&mut row));
            used = 0;
        }
        row.push(letter);
        used += columns;
    }
    rows.push(row);
    rows
}

/// Returns the first line: `degraded, 13 of 14 up   3% CPU   64.2M`.
fn summary(board: &Board) -> Line<'static> {
    if let Some(why) = &board.daemon_error {
        return Line::from(format!("{why}; showing its last known state")).red().bold();
    }
    let services = || board.children.iter().filter(|child| child.row.kind != Kind::Supervisor);
    let count = Count::for_rows(board.children.iter().map(|child| &child.row));
    let trees = board.children.iter().filter(|child| !child.row.path.contains('/'));
    let worst =
        trees.map(|tree| tree.verdict.condition).max_by_key(|condition| condition.urgency());
    let condition = worst.unwrap_or(Condition::Unknown);
    // The sum of no values is -0.0, and adding 0.0 removes the sign.
    let cpu = services().filter_map(|child| child.cpu).sum::<f64>() + 0.0;
    let memory: u64 = services().filter_map(|child| child.memory).sum();
    let current = problems::count_current(&board.problems);
    let mut problems = match current {
        0 => String::new(),
        1 => ", 1 problem".to_owned(),
        several => format!(", {several} problems"),
    };
    if board.problems.len() > current {
        problems += &format!(", {} recovering", board.problems.len() - current);
    }
    let only = if board.problems_only { "   [problems only]" } else { "" };
    let filter = if board.filter.is_empty() {
        String::new()
    } else {
        format!("   [filter: {}]", board.filter)
    };
    let text = format!(
        "{}, {count}{problems}   {cpu:.0}% CPU   {}{only}{filter}",
        condition.name(),
        format_size(memory)
    );
    Line::from(text).style(paint(page::colour(condition)))
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, board: &Board, shown: &[&ChildRow]) {
    let width = usize::from(area.width);
    let height = usize::from(area.height).saturating_sub(1).max(1);
    // The names take precedence over all other columns. Each has a mark and a space before it.
    let name_width =
        shown.iter().map(|child| style::width(&board.label(child)) + 2).max().unwrap_or(0).max(6);
    // The space before the reason is needed even if nothing of the reason fits.
    let name_width = name_width.min(width.saturating_sub(1));
    let room = (width - name_width).saturating_sub(if width >= WIDE { REASON_WIDTH } else { 1 });
    let fits = COLUMNS.map(|(_, _, rank)| {
        COLUMNS.iter().filter(|other| other.2 <= rank).map(|(_, width, _)| width + 1).sum::<usize>()
            <= room
    });

    let row = |child: &&ChildRow| {
        let (mark, colour) = page::styled_mark(child.status(), marks(board));
        let label = shorten(&board.label(child), name_width.saturating_sub(2), marks(board));
        let name =
            Line::from(vec![Span::styled(mark, paint(colour)), Span::raw(" "), label.into()]);
        let since = child.row.since.map_or(0, |at| clock::wall().saturating_sub(at.0));
        let figures = [
            child.row.pid.map(|pid| pid.to_string()),
            child.cpu.filter(|_| child.row.pid.is_some()).map(|cpu| format!("{cpu:.1}")),
            child.memory.map(format_size),
            Some(compact(since)),
            (child.row.restarts > 0).then(|| child.row.restarts.to_string()),
        ];
        let figures = figures.map(|figure| Line::from(figure.unwrap_or_default()).right_aligned());
        Row::new(columns(name, figures, Line::from(format!(" {}", reason(board, child))), fits))
            .style(page::emphasis(child.status()).map(paint).unwrap_or_default())
    };

    let sorted = match board.sort {
        Sort::Tree => "name",
        Sort::Cpu => "cpu%",
        Sort::Memory => "memory",
        Sort::Restarts => "restarts",
    };
    let title = |name: &'static str| {
        if name == sorted { Line::from(name).bold() } else { Line::from(name) }
    };
    let head = columns(
        title("name"),
        COLUMNS.map(|(name, ..)| title(name).right_aligned()),
        title(" why"),
        fits,
    );
    let length = |width: usize| Constraint::Length(width as u16);
    let widths = columns(
        length(name_width),
        COLUMNS.map(|(_, width, _)| length(width)),
        Constraint::Fill(1),
        fits,
    );

    // Only the rows on the screen are formatted, which matters with thousands of services.
    let selected = board.selected_index();
    let first = board.scroll.get().min(shown.len().saturating_sub(height));
    let first = first.clamp((selected + 1).saturating_sub(height), selected);
    board.scroll.set(first);

    let table = Table::new(shown.iter().skip(first).take(height).map(row), widths)
        .header(Row::new(head).style(Style::new().add_modifier(Modifier::DIM)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(
        table,
        area,
        &mut TableState::new().with_selected(Some(selected - first)),
    );
}

/// Returns the name, those of the figures that fit, and the reason.
fn columns<T>(name: T, figures: [T; 5], reason: T, fits: [bool; 5]) -> Vec<T> {
    let figures = figures.into_iter().zip(fits).filter(|(_, fits)| *fits).map(|(figure, _)| figure);
    [name].into_iter().chain(figures).chain([reason]).collect()
}

/// Cuts a label that is wider than the whole terminal. Its beginning is dropped, because similar
/// names differ at their ends.
fn shorten(label: &str, width: usize, marks: style::Style) -> String {
    if style::width(label) <= width {
        return label.to_owned();
    }
    let room = width.saturating_sub(style::width(marks.ellipsis()));
    let end =
        label.char_indices().map(|(at, _)| &label[at..]).find(|end| style::width(end) <= room);
    format!("{}{}", marks.ellipsis(), end.unwrap_or_default())
}

fn bottom_lines(board: &Board, width: usize) -> Vec<Line<'static>> {
    let line = match (&board.mode, board.message.first()) {
        (Mode::Searching, _) => Line::from(format!("search: {}", board.typed)),
        (Mode::Filtering, _) => Line::from(format!("filter: {}", board.typed)),
        (Mode::Confirming(action), _) => {
            let consequences =
                board.consequences.as_deref().unwrap_or("asking the daemon what else would stop");
            let consequences =
                board.pending_interruption().map(|_| style::wrap(consequences, width.max(1)));
            let question =
                style::wrap(&format!("{} {}? y/n", action.kind.name(), action.path), width.max(1));
            let consequences =
                consequences.into_iter().flatten().map(|line| Line::from(line).yellow());
            return consequences
                .chain(question.into_iter().map(|line| Line::from(line).bold()))
                .collect();
        }
        (Mode::Reading(_), _) => Line::from("Up and Down scroll; any other key goes back").dim(),
        (_, Some(message)) => Line::from(message.clone()).bold(),
        // On a narrow terminal the last entries are cut off.
        _ => Line::from("q quit  ? help  p problems  l logs  / search  s start  x stop  r restart")
            .dim(),
    };
    vec![line]
}

fn paint(colour: Colour) -> Style {
    match colour {
        Colour::Green => Style::new().fg(Color::Green),
        Colour::DimGreen => Style::new().fg(Color::Green).add_modifier(Modifier::DIM),
        Colour::Yellow => Style::new().fg(Color::Yellow),
        Colour::BoldRed => Style::new().fg(Color::Red).add_modifier(Modifier::BOLD),
        Colour::Cyan => Style::new().fg(Color::Cyan),
        Colour::Dim => Style::new().add_modifier(Modifier::DIM),
    }
}

/// Formats a size, such as `64.2M`.
fn format_size(bytes: u64) -> String {
    let mut value = bytes as f64;
    for unit in ["B", "K", "M", "G"] {
        if value < 1000.0 {
            return if unit == "B" {
                format!("{value:.0}{unit}")
            } else {
                format!("{value:.1}{unit}")
            };
        }
        value /= 1024.0;
    }
    format!("{value:.1}T")
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use woodward_host::record::analysis::condition::{ProblemKind, RowCondition, RowFault};
    use woodward_host::record::analysis::problems::OpenProblem;
    use woodward_host::record::state::ChildState;

    use super::*;

    #[test]
    fn unknown_cpu_usage_sums_to_zero() {
        let mut board = Board::new(true);
        board.update(
            vec![ChildRow {
                row: ChildState::blank("t/a"),
                verdict: RowCondition::unknown(),
                cpu: None,
                memory: None,
            }],
            None,
        );
        assert!(summary(&board).to_string().contains(" 0% CPU"), "{}", summary(&board));
    }

    fn screen(board: &Board, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("it has a size");
        terminal.draw(|frame| draw(frame, board)).expect("it can be drawn");
        terminal.backend().to_string()
    }

    fn child(path: &str, condition: Condition) -> ChildRow {
        ChildRow {
            row: ChildState::blank(path),
            verdict: RowCondition { condition, ..RowCondition::unknown() },
            cpu: None,
            memory: None,
        }
    }

    #[test]
    fn names_take_precedence_over_other_columns() {
        for length in [8, 40, 70, 200] {
            let name = format!("{}-1", "w".repeat(length));
            let mut board = Board::new(true);
            board.update(vec![child(&format!("site/data/pool/{name}"), Condition::Healthy)], None);
            let screen = screen(&board, 80, 24);
            assert!(screen.contains(&name[name.len().saturating_sub(70)..]), "{screen}");
        }
    }

    #[test]
    fn the_first_screen_shows_the_problems_among_a_thousand_services() {
        let condition = |n| if n % 400 == 399 { Condition::Failed } else { Condition::Healthy };
        let mut board = Board::new(true);
        board.update((0..1000).map(|n| child(&format!("t/s{n}"), condition(n))).collect(), None);
        let parked = |path| {
            OpenProblem::of(
                &RowFault::new(path, ProblemKind::Parked, true, "It is parked.".to_owned()),
                0,
            )
        };
        board.problems = vec![parked("t/s399"), parked("t/s799")];
        let shown = screen(&board, 80, 24);
        assert!(
            ["2 problems", "t/s399", "t/s799"].iter().all(|text| shown.contains(text)),
            "{shown}"
        );
        for (width, height) in [(1, 1), (3, 30), (80, 2)] {
            screen(&board, width, height);
        }
    }

    #[test]
    fn every_terminal_size_shows_names_and_the_quit_key() {
        for (width, height) in [(110, 24), (80, 24), (60, 10), (40, 10), (20, 5)] {
            let mut board = Board::new(true);
            board.update(
                vec![ChildRow {
                    row: ChildState::blank("größe/mount"),
                    verdict: RowCondition::unknown(),
                    cpu: None,
                    memory: None,
                }],
                None,
            );
            let screen = screen(&board, width, height);
            assert!(
                screen.contains("mount") && screen.contains("q quit"),
                "{width}x{height}:\n{screen}"
            );
        }
    }
}
