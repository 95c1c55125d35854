//! The state of the `top` screen, and how keys change it. This module does no drawing and no I/O.

use std::collections::BTreeSet;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::record::condition::{Status, Verdict};
use crate::record::format::{is_within, leaf, parent};
use crate::runtime::view::{Kind, Row};

/// A child with its condition and resource usage.
#[derive(Clone, Debug)]
pub struct Child {
    pub row: Row,
    pub verdict: Verdict,
    /// The CPU usage in percent of one CPU, or `None` if it is not known yet.
    pub cpu: Option<f64>,
    /// The memory usage, in bytes.
    pub memory: Option<u64>,
}

impl Child {
    pub fn status(&self) -> Status<'_> {
        Status { row: &self.row, verdict: &self.verdict }
    }

    /// Returns the same child after its daemon has stopped answering.
    pub fn into_unknown(self) -> Child {
        Child { verdict: Verdict::unknown(), ..self }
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
    pub verb: &'static str,
    /// The path of the child.
    pub path: String,
}

/// The input mode, which determines what keys do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Keys move the selection and choose commands.
    Choosing,
    /// Keys are typed into a search (`false`) or a filter (`true`).
    Typing(bool),
    /// The action is waiting for confirmation with `y`.
    Asking(Action),
    /// A multi-line text is shown, scrolled to this line.
    Reading(usize),
    /// The user has quit.
    Over,
}

pub struct Board {
    pub unicode: bool,
    pub children: Vec<Child>,
    /// The error of a daemon that does not respond, in which case its rows are out of date.
    pub away: Option<String>,
    pub sort: Sort,
    pub mode: Mode,
    /// The text typed for the current search or filter.
    pub typed: String,
    pub filter: String,
    /// The message in the bottom line, or the lines shown in [`Mode::Reading`].
    pub told: Vec<String>,
    selected: Option<String>,
    folded: BTreeSet<String>,
}

impl Board {
    pub fn new(unicode: bool) -> Board {
        Board {
            unicode,
            children: Vec::new(),
            away: None,
            sort: Sort::Tree,
            mode: Mode::Choosing,
            typed: String::new(),
            filter: String::new(),
            told: Vec::new(),
            selected: None,
            folded: BTreeSet::new(),
        }
    }

    pub fn is_over(&self) -> bool {
        self.mode == Mode::Over
    }

    /// Replaces the children with the result of a poll. If `away` has the error of a daemon that did not
    /// respond, the missing trees are kept with an unknown condition.
    pub fn look(&mut self, mut found: Vec<Child>, away: Option<String>) {
        if away.is_some() {
            let tree = |child: &Child| child.row.path.split('/').next().map(str::to_owned);
            let answered: BTreeSet<_> = found.iter().map(tree).collect();
            found.extend(
                self.children
                    .drain(..)
                    .filter(|child| !answered.contains(&tree(child)))
                    .map(Child::into_unknown),
            );
        }
        (self.children, self.away) = (found, away);
    }

    /// Shows the result of an action. Several lines are shown in place of the table.
    pub fn tell(&mut self, told: Vec<String>) {
        if told.len() > 1 {
            self.mode = Mode::Reading(0);
        }
        self.told = told;
    }

    /// Returns the visible children in display order.
    pub fn shown(&self) -> Vec<&Child> {
        let folded = |path: &str| self.folded.iter().any(|above| above != path && is_within(path, above));
        let wanted = |child: &&Child| self.filter.is_empty() || child.row.path.contains(&self.filter);
        let mut shown: Vec<&Child> = self.children.iter().filter(wanted).collect();
        let by = |shown: &mut Vec<&Child>, value: fn(&Child) -> f64| {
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
    pub fn name(&self, child: &Child) -> String {
        let path = &child.row.path;
        if self.sort != Sort::Tree || !self.filter.is_empty() {
            return path.clone();
        }
        let depth = path.matches('/').count();
        let fold = if self.folded.contains(path) { " +" } else { "" };
        format!("{}{}{fold}", "  ".repeat(depth), if depth == 0 { path } else { leaf(path) })
    }

    /// Returns the index of the selected child among the visible ones.
    pub fn at(&self) -> usize {
        let selected = self.selected.as_deref();
        self.shown().iter().position(|child| Some(child.row.path.as_str()) == selected).unwrap_or(0)
    }

    /// Handles a key press, and returns the action to perform, if any. In raw mode Ctrl-C arrives as a key,
    /// so it is handled here and quits.
    pub fn key(&mut self, key: KeyEvent) -> Option<Action> {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            self.mode = Mode::Over;
            return None;
        }
        self.press(key.code)
    }

    fn press(&mut self, key: KeyCode) -> Option<Action> {
        match self.mode.clone() {
            Mode::Choosing => return self.choose(key),
            Mode::Typing(filters) => self.write(key, filters),
            Mode::Asking(action) => {
                self.mode = Mode::Choosing;
                self.told.clear();
                return (key == KeyCode::Char('y')).then_some(action);
            }
            Mode::Reading(from) => {
                self.mode = match key {
                    KeyCode::Down | KeyCode::PageDown => Mode::Reading((from + 1).min(self.told.len() - 1)),
                    KeyCode::Up | KeyCode::PageUp => Mode::Reading(from.saturating_sub(1)),
                    _ => {
                        self.told.clear();
                        Mode::Choosing
                    }
                };
            }
            Mode::Over => {}
        }
        None
    }

    fn choose(&mut self, key: KeyCode) -> Option<Action> {
        self.told.clear();
        let (last, at) = (self.shown().len().saturating_sub(1), self.at());
        let to = match key {
            KeyCode::Up | KeyCode::Char('k') => at.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => at + 1,
            KeyCode::PageUp => at.saturating_sub(20),
            KeyCode::PageDown => at + 20,
            KeyCode::Home => 0,
            KeyCode::End => last,
            _ => at,
        };
        self.selected = self.shown().get(to.min(last)).map(|child| child.row.path.clone());
        let path = self.selected.clone();
        let ask = |verb| path.clone().map(|path| Mode::Asking(Action { verb, path }));
        let asked = match key {
            KeyCode::Char('q') | KeyCode::F(10) | KeyCode::Esc => Some(Mode::Over),
            KeyCode::Char('/') | KeyCode::F(3) => Some(Mode::Typing(false)),
            KeyCode::Char('\\') | KeyCode::F(4) => Some(Mode::Typing(true)),
            KeyCode::Char('s') => ask("start"),
            KeyCode::Char('x') | KeyCode::F(9) => ask("stop"),
            KeyCode::Char('r') => ask("restart"),
            KeyCode::Enter => return path.map(|path| Action { verb: "why", path }),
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

    fn write(&mut self, key: KeyCode, filters: bool) {
        match key {
            KeyCode::Char(letter) => self.typed.push(letter),
            KeyCode::Backspace => drop(self.typed.pop()),
            KeyCode::Esc => {
                self.typed.clear();
                self.mode = Mode::Choosing;
            }
            KeyCode::Enter => self.mode = Mode::Choosing,
            _ => {}
        }
        if filters {
            self.filter.clone_from(&self.typed);
        } else if !self.typed.is_empty() {
            let found = self
                .shown()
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
        let child = |path: &str, kind, cpu| Child {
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
        board.look(found, None);
        board
    }

    fn paths(board: &Board) -> Vec<&str> {
        board.shown().iter().map(|child| child.row.path.as_str()).collect()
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
    fn trees_of_a_daemon_that_hangs_stay_beside_those_of_others() {
        let mut board = board();
        let other = Child { row: blank("other/a"), verdict: Verdict::unknown(), cpu: None, memory: None };
        board.look(vec![other.clone()], Some("silent".to_owned()));
        assert_eq!(paths(&board), ["other/a", "t", "t/g", "t/g/a", "t/b"]);
        board.look(vec![other], None);
        assert_eq!(paths(&board), ["other/a"]);
    }

    #[test]
    fn nothing_is_done_that_was_not_confirmed() {
        let mut board = board();
        board.press(KeyCode::End);
        let action = Action { verb: "restart", path: "t/b".to_owned() };
        assert_eq!(board.press(KeyCode::Char('r')), None);
        assert_eq!(board.mode, Mode::Asking(action.clone()));
        assert_eq!(board.press(KeyCode::Char('n')), None);
        board.press(KeyCode::Char('r'));
        assert_eq!(board.press(KeyCode::Char('y')), Some(action));
        board.press(KeyCode::Char('q'));
        assert!(board.is_over());
    }

    #[test]
    fn ctrl_c_ends_it_whatever_keys_mean_just_then() {
        for before in [KeyCode::End, KeyCode::Char('/'), KeyCode::Char('r')] {
            let mut board = board();
            board.press(before);
            assert_eq!(board.key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), None);
            assert!(board.is_over(), "{before:?}");
        }
    }
}
