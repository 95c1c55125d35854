//! Draws the `top` screen.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table, TableState};

use super::board::{Board, ChildRow, Mode, Sort};
use crate::os::clock;
use crate::record::condition::{Condition, Count};
use crate::record::format::from_rfc3339;
use crate::runtime::view::Kind;
use crate::ui::page;
use crate::ui::style::{self, Colour};
use crate::values::durations::compact;

pub fn draw(frame: &mut Frame<'_>, board: &Board) {
    let [head, table, foot] =
        Layout::vertical([Constraint::Length(1), Constraint::Min(1), Constraint::Length(1)])
            .areas(frame.area());
    frame.render_widget(Paragraph::new(summary(board)), head);
    match board.mode {
        Mode::Reading(from) => {
            let lines: Vec<Line<'_>> =
                board.message.iter().skip(from).map(|line| Line::raw(line.as_str())).collect();
            frame.render_widget(Paragraph::new(lines), table);
        }
        _ => draw_table(frame, table, board),
    }
    frame.render_widget(Paragraph::new(bottom_line(board)), foot);
}

/// Returns the first line: `degraded, 13 of 14 up   3% CPU   64.2M`.
fn summary(board: &Board) -> Line<'static> {
    if let Some(why) = &board.daemon_error {
        return Line::from(format!("{why}; showing its last known state")).red().bold();
    }
    let services = || board.children.iter().filter(|child| child.row.kind != Kind::Supervisor);
    let count = Count::for_rows(board.children.iter().map(|child| &child.row));
    let trees = board.children.iter().filter(|child| !child.row.path.contains('/'));
    let worst = trees.map(|tree| tree.verdict.condition).max_by_key(|condition| condition.urgency());
    let condition = worst.unwrap_or(Condition::Unknown);
    // The sum of no values is -0.0, and adding 0.0 removes the sign.
    let cpu = services().filter_map(|child| child.cpu).sum::<f64>() + 0.0;
    let memory: u64 = services().filter_map(|child| child.memory).sum();
    let text = format!("{}, {count}   {cpu:.0}% CPU   {}", condition.name(), format_size(memory));
    Line::from(text).style(paint(page::colour(condition)))
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, board: &Board) {
    let now = clock::wall();
    let zone = clock::zone(now);
    let marks = style::Style { unicode: board.unicode, colour: false };
    let row = |child: &&ChildRow| {
        let (mark, colour) = page::styled_mark(child.status(), marks);
        let since = from_rfc3339(&child.row.since).map_or(0, |at| now.saturating_sub(at));
        let pid = child.row.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let cells = vec![
            Cell::from(Line::from(vec![
                Span::styled(mark, paint(colour)),
                Span::raw(" "),
                board.label(child).into(),
            ])),
            Cell::from(pid),
            Cell::from(
                child
                    .cpu
                    .filter(|_| child.row.pid.is_some())
                    .map(|cpu| format!("{cpu:>5.1}"))
                    .unwrap_or_default(),
            ),
            Cell::from(child.memory.map(format_size).unwrap_or_default()),
            Cell::from(compact(since)),
            Cell::from(if child.row.restarts == 0 { String::new() } else { child.row.restarts.to_string() }),
            Cell::from(marks.for_locale(&page::describe_state(child.status(), now, zone))),
        ];
        Row::new(columns_that_fit(area.width, cells))
    };
    let widths = vec![
        Constraint::Fill(2),
        Constraint::Length(8),
        Constraint::Length(6),
        Constraint::Length(7),
        Constraint::Length(8),
        Constraint::Length(8),
        Constraint::Fill(3),
    ];
    let sorted = |by: Sort, name: &'static str| {
        if board.sort == by { Cell::from(name).bold() } else { Cell::from(name) }
    };
    let head = vec![
        sorted(Sort::Tree, "name"),
        Cell::from("pid"),
        sorted(Sort::Cpu, "cpu%"),
        sorted(Sort::Memory, "memory"),
        Cell::from("for"),
        sorted(Sort::Restarts, "restarts"),
        Cell::from("why"),
    ];
    let head = Row::new(columns_that_fit(area.width, head));
    let shown = board.visible_children();
    let table = Table::new(shown.iter().map(row), columns_that_fit(area.width, widths))
        .header(head.style(Style::new().add_modifier(Modifier::DIM)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let mut state = TableState::new().with_selected(Some(board.selected_index()));
    frame.render_stateful_widget(table, area, &mut state);
}

/// Drops the columns that do not fit, so that a narrow terminal still has room for the names.
fn columns_that_fit<T>(width: u16, columns: Vec<T>) -> Vec<T> {
    // The minimum terminal width at which each column is shown.
    const SHOWN_FROM: [u16; 7] = [0, 64, 36, 44, 28, 54, 72];
    columns.into_iter().zip(SHOWN_FROM).filter(|(_, from)| width >= *from).map(|(column, _)| column).collect()
}

fn bottom_line(board: &Board) -> Line<'static> {
    match (&board.mode, board.message.first()) {
        (Mode::Typing(false), _) => Line::from(format!("search: {}", board.typed)),
        (Mode::Typing(true), _) => Line::from(format!("filter: {}", board.typed)),
        (Mode::Confirming(action), _) => Line::from(format!("{} {}? y/n", action.command, action.path)).bold(),
        (Mode::Reading(_), _) => Line::from("Up and Down scroll; any other key goes back").dim(),
        (_, Some(told)) => Line::from(told.clone()).bold(),
        // On a narrow terminal the last entries are cut off.
        _ => Line::from("q quit  Enter why  r restart  s start  x stop  F3 search  F4 filter  F5 tree  F6 sort  space fold").dim(),
    }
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
            return if unit == "B" { format!("{value:.0}{unit}") } else { format!("{value:.1}{unit}") };
        }
        value /= 1024.0;
    }
    format!("{value:.1}T")
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::control::offline::blank;
    use crate::record::condition::Verdict;

    #[test]
    fn unknown_cpu_usage_sums_to_zero() {
        let mut board = Board::new(true);
        board.update(
            vec![ChildRow { row: blank("t/a"), verdict: Verdict::unknown(), cpu: None, memory: None }],
            None,
        );
        assert!(summary(&board).to_string().contains(" 0% CPU"), "{}", summary(&board));
    }

    #[test]
    fn every_terminal_size_shows_names_and_the_quit_key() {
        for (width, height) in [(110, 24), (80, 24), (60, 10), (40, 10), (20, 5)] {
            let mut board = Board::new(true);
            board.update(
                vec![ChildRow {
                    row: blank("größe/mount"),
                    verdict: Verdict::unknown(),
                    cpu: None,
                    memory: None,
                }],
                None,
            );
            let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("it has a size");
            terminal.draw(|frame| draw(frame, &board)).expect("it can be drawn");
            let screen = terminal.backend().to_string();
            assert!(screen.contains("mount") && screen.contains("q quit"), "{width}x{height}:\n{screen}");
        }
    }
}
