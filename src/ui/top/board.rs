//! The state of the `top` screen, and how keys change it. This module does no drawing and no I/O.

use std::collections::BTreeSet;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::record::condition::{Status, Verdict};
use crate::record::format::{is_within, leaf, parent};
use crate::runtime::view::{Kind, Row};

/// A child with its condition and resource usage.
#[derive(Clone, Debug)]
pub struct ChildRow {
    pub row: Row,
    pub verdict: Verdict,
    /// The CPU usage in percent of one CPU, or `None` if it is not known yet.
    pub cpu: Option<f64>,
    /// The memory usage, in bytes.
    pub memory: Option<u64>,
}

impl ChildRow {
    pub fn status(&self) -> Status<'_> {
        Status { row: &self.row, verdict: &self.verdict }
    }

    /// Returns the same child after its daemon has stopped answering.
    pub fn into_unknown(self) -> ChildRow {
        ChildRow { verdict: Verdict::unknown(), ..self }
    }
}

/// The sort order of the children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sort {
    /// Start order, with each supervisor above its children.
    Tree,
    Cpu,
    Memory,
    Restarts,
}

/// A command that the user has requested for a child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    /// The command: `start`, `stop`, `restart` or `why`.
    pub command: &'static str,
    /// The path of the child.
    pub path: String,
}

/// The input mode, which determines what keys do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Keys move the selection and choose commands.
    Browsing,
    /// Keys are typed into a search (`false`) or a filter (`true`).
    Typing(bool),
    /// The action is waiting for confirmation with `y`.
    Confirming(Action),
    /// A multi-line text is shown, scrolled to this line.
    Reading(usize),
    /// The user has quit.
    Quit,
}

pub struct Board {
    pub unicode: bool,
    pub children: Vec<ChildRow>,
    /// The error of a daemon that does not respond, in which case its rows are out of date.
    pub daemon_error: Option<String>,
    pub sort: Sort,
    pub mode: Mode,
    /// The text typed for the current search or filter.
    pub typed: String,
    pub filter: String,
    /// The message in the bottom line, or the lines shown in [`Mode::Reading`].
    pub message: Vec<String>,
    selected: Option<String>,
    folded: BTreeSet<String>,
}

impl Board {
    pub fn new(unicode: bool) -> Board {
        Board {
            unicode,
            children: Vec::new(),
            daemon_error: None,
            sort: Sort::Tree,
            mode: Mode::Browsing,
            typed: String::new(),
            filter: String::new(),
            message: Vec::new(),
            selected: None,
            folded: BTreeSet::new(),
        }
    }

    pub fn should_quit(&self) -> bool {
        self.mode == Mode::Quit
    }

    /// Replaces the children with the result of a poll. If `away` has the error of a daemon that did not
    /// respond, the missing trees are kept with an unknown condition.
    pub fn update(&mut self, mut found: Vec<ChildRow>, away: Option<String>) {
        if away.is_some() {
            let tree = |child: &ChildRow| child.row.path.split('/').next().map(str::to_owned);
            let answered: BTreeSet<_> = found.iter().map(tree).collect();
            found.extend(
                self.children
                    .drain(..)
                    .filter(|child| !answered.contains(&tree(child)))
                    .map(ChildRow::into_unknown),
            );
        }
        (self.children, self.daemon_error) = (found, away);
    }

    /// Shows the result of an action. Several lines are shown in place of the table.
    pub fn show_message(&mut self, told: Vec<String>) {
        if told.len() > 1 {
            self.mode = Mode::Reading(0);
        }
        self.message = told;
    }

    /// Returns the visible children in display order.
    pub fn visible_children(&self) -> Vec<&ChildRow> {
        let folded = |path: &str| self.folded.iter().any(|above| above != path && is_within(path, above));
        let wanted = |child: &&ChildRow| self.filter.is_empty() || child.row.path.contains(&self.filter);
        let mut shown: Vec<&ChildRow> = self.children.iter().filter(wanted).collect();
        let by = |shown: &mut Vec<&ChildRow>, value: fn(&ChildRow) -> f64| {
            shown.retain(|child| child.row.kind != Kind::Supervisor);
            shown.sort_by(|a, b| value(b).total_cmp(&value(a)));
        };
        match self.sort {
            Sort::Tree => shown.retain(|child| !folded(&child.row.path)),
            Sort::Cpu => by(&mut shown, |child| child.cpu.unwrap_or(-1.0)),
            Sort::Memory => by(&mut shown, |child| child.memory.map_or(-1.0, |bytes| bytes as f64)),
            Sort::Restarts => by(&mut shown, |child| child.row.restarts.into()),
        }
        shown
    }

    /// Returns a child's label: its indented ID in the tree view, and otherwise its full path.
    pub fn label(&self, child: &ChildRow) -> String {
        let path = &child.row.path;
        if self.sort != Sort::Tree || !self.filter.is_empty() {
            return path.clone();
        }
        let depth = path.matches('/').count();
        let fold = if self.folded.contains(path) { " +" } else { "" };
        format!("{}{}{fold}", "  ".repeat(depth), if depth == 0 { path } else { leaf(path) })
    }

    /// Returns the index of the selected child among the visible ones.
    pub fn selected_index(&self) -> usize {
        let selected = self.selected.as_deref();
        self.visible_children()
            .iter()
            .position(|child| Some(child.row.path.as_str()) == selected)
            .unwrap_or(0)
    }

    /// Handles a key press, and returns the action to perform, if any. In raw mode Ctrl-C arrives as a key,
    /// so it is handled here and quits.
    pub fn handle_key(&mut self, key: KeyEvent) -> Option<Action> {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            self.mode = Mode::Quit;
            return None;
        }
        self.press(key.code)
    }

    fn press(&mut self, key: KeyCode) -> Option<Action> {
        match self.mode.clone() {
            Mode::Browsing => return self.handle_browsing_key(key),
            Mode::Typing(filters) => self.handle_typing_key(key, filters),
            Mode::Confirming(action) => {
                self.mode = Mode::Browsing;
                self.message.clear();
                return (key == KeyCode::Char('y')).then_some(action);
            }
            Mode::Reading(from) => {
                self.mode = match key {
                    KeyCode::Down | KeyCode::PageDown => {
                        Mode::Reading((from + 1).min(self.message.len() - 1))
                    }
                    KeyCode::Up | KeyCode::PageUp => Mode::Reading(from.saturating_sub(1)),
                    _ => {
                        self.message.clear();
                        Mode::Browsing
                    }
                };
            }
            Mode::Quit => {}
        }
        None
    }

    fn handle_browsing_key(&mut self, key: KeyCode) -> Option<Action> {
        self.message.clear();
        let (last, at) = (self.visible_children().len().saturating_sub(1), self.selected_index());
        let to = match key {
            KeyCode::Up | KeyCode::Char('k') => at.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => at + 1,
            KeyCode::PageUp => at.saturating_sub(20),
            KeyCode::PageDown => at + 20,
            KeyCode::Home => 0,
            KeyCode::End => last,
            _ => at,
        };
        self.selected = self.visible_children().get(to.min(last)).map(|child| child.row.path.clone());
        let path = self.selected.clone();
        let ask = |command| path.clone().map(|path| Mode::Confirming(Action { command, path }));
        let asked = match key {
            KeyCode::Char('q') | KeyCode::F(10) | KeyCode::Esc => Some(Mode::Quit),
            KeyCode::Char('/') | KeyCode::F(3) => Some(Mode::Typing(false)),
            KeyCode::Char('\\') | KeyCode::F(4) => Some(Mode::Typing(true)),
            KeyCode::Char('s') => ask("start"),
            KeyCode::Char('x') | KeyCode::F(9) => ask("stop"),
            KeyCode::Char('r') => ask("restart"),
            KeyCode::Enter => return path.map(|path| Action { command: "why", path }),
            _ => None,
        };
        self.sort = match key {
            KeyCode::Char('t') | KeyCode::F(5) => Sort::Tree,
            KeyCode::Char('P') => Sort::Cpu,
            KeyCode::Char('M') => Sort::Memory,
            KeyCode::Char('N') => Sort::Restarts,
            KeyCode::F(6) => match self.sort {
                Sort::Tree => Sort::Cpu,
                Sort::Cpu => Sort::Memory,
                Sort::Memory => Sort::Restarts,
                Sort::Restarts => Sort::Tree,
            },
            _ => self.sort,
        };
        if key == KeyCode::Char(' ')
            && let Some(path) =
                path.as_ref().filter(|path| self.children.iter().any(|c| parent(&c.row.path) == Some(path)))
            && !self.folded.remove(path)
        {
            self.folded.insert(path.clone());
        }
        if let Some(mode) = asked {
            self.typed.clear();
            self.mode = mode;
        }
        None
    }

    fn handle_typing_key(&mut self, key: KeyCode, filters: bool) {
        match key {
            KeyCode::Char(letter) => self.typed.push(letter),
            KeyCode::Backspace => drop(self.typed.pop()),
            KeyCode::Esc => {
                self.typed.clear();
                self.mode = Mode::Browsing;
            }
            KeyCode::Enter => self.mode = Mode::Browsing,
            _ => {}
        }
        if filters {
            self.filter.clone_from(&self.typed);
        } else if !self.typed.is_empty() {
            let found = self
                .visible_children()
                .iter()
                .find(|child| child.row.path.contains(&self.typed))
                .map(|c| c.row.path.clone());
            self.selected = found.or(self.selected.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::offline::blank;

    fn board() -> Board {
        let child = |path: &str, kind, cpu| ChildRow {
            row: Row { kind, ..blank(path) },
            verdict: Verdict::unknown(),
            cpu: Some(cpu),
            memory: None,
        };
        let mut board = Board::new(true);
        let found = vec![
            child("t", Kind::Supervisor, 0.0),
            child("t/g", Kind::Supervisor, 0.0),
            child("t/g/a", Kind::Service, 1.0),
            child("t/b", Kind::Service, 9.0),
        ];
        board.update(found, None);
        board
    }

    fn paths(board: &Board) -> Vec<&str> {
        board.visible_children().iter().map(|child| child.row.path.as_str()).collect()
    }

    #[test]
    fn the_tree_folds_sorts_and_filters() {
        let mut board = board();
        board.press(KeyCode::Down);
        board.press(KeyCode::Char(' '));
        assert_eq!(paths(&board), ["t", "t/g", "t/b"]);
        board.press(KeyCode::Char('P'));
        assert_eq!(paths(&board), ["t/b", "t/g/a"]);
        for key in [KeyCode::F(4), KeyCode::Char('g'), KeyCode::Enter] {
            board.press(key);
        }
        assert_eq!(paths(&board), ["t/g/a"]);
    }

    #[test]
    fn trees_of_a_hung_daemon_stay_visible() {
        let mut board = board();
        let other = ChildRow { row: blank("other/a"), verdict: Verdict::unknown(), cpu: None, memory: None };
        board.update(vec![other.clone()], Some("silent".to_owned()));
        assert_eq!(paths(&board), ["other/a", "t", "t/g", "t/g/a", "t/b"]);
        board.update(vec![other], None);
        assert_eq!(paths(&board), ["other/a"]);
    }

    #[test]
    fn an_action_requires_confirmation() {
        let mut board = board();
        board.press(KeyCode::End);
        let action = Action { command: "restart", path: "t/b".to_owned() };
        assert_eq!(board.press(KeyCode::Char('r')), None);
        assert_eq!(board.mode, Mode::Confirming(action.clone()));
        assert_eq!(board.press(KeyCode::Char('n')), None);
        board.press(KeyCode::Char('r'));
        assert_eq!(board.press(KeyCode::Char('y')), Some(action));
        board.press(KeyCode::Char('q'));
        assert!(board.should_quit());
    }

    #[test]
    fn ctrl_c_quits_in_every_mode() {
        for before in [KeyCode::End, KeyCode::Char('/'), KeyCode::Char('r')] {
            let mut board = board();
            board.press(before);
            assert_eq!(board.handle_key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), None);
            assert!(board.should_quit(), "{before:?}");
        }
    }
}
