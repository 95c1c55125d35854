//! The state of the `top` screen, and how keys change it. This module does no drawing and no I/O.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use woodward_host::record::Line;
use woodward_host::record::analysis::condition::{Condition, RowCondition, Status};
use woodward_host::record::analysis::problems::OpenProblem;
use woodward_host::record::format::{is_within, leaf, parent};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::Kind;
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::StableSort;
use woodward_server::control::api::Command;

/// The number of rows or lines that Page Up and Page Down move by.
const PAGE: usize = 20;

/// The text that `?` shows. The keys in the first two groups are the same as in the web console.
const HELP: &str = "\
Up Down j k   move the selection; also PageUp, PageDown, Home and End
Left Right    fold and unfold a supervisor; space toggles
/             search for a path
p             show only problems, or everything again
l             show or hide the output of the selected child
Enter         explain the state of the selected child
i             list its incidents of the last 24 hours
Esc           clear the filter, close the log pane, or quit
?             show this help

s             start
x             stop
r             restart
h             hold (suspend automatic restarts), or release

\\             filter by path
t P M N       sort as a tree, by CPU, by memory or by restarts
F3 F4 F5 F6   search, filter, tree, next sort order; F9 stops
q             quit";

/// A child with its condition and resource usage.
#[derive(Clone, Debug)]
pub(crate) struct ChildRow {
    pub row: ChildState,
    pub verdict: RowCondition,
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
        ChildRow { verdict: RowCondition::unknown(), ..self }
    }
}

/// The sort order of the children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sort {
    /// Start order, with each supervisor above its children.
    Tree,
    Cpu,
    Memory,
    Restarts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ActionKind {
    Command(Command),
    Why,
    Incidents,
}

impl ActionKind {
    pub fn name(self) -> &'static str {
        match self {
            ActionKind::Command(command) => command.name(),
            ActionKind::Why => "why",
            ActionKind::Incidents => "incidents",
        }
    }
}

/// What the user has requested for a child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    pub kind: ActionKind,
    /// The path of the child.
    pub path: String,
}

/// The input mode, which determines what keys do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Keys move the selection and choose commands.
    Browsing,
    /// Keys are typed into a search.
    Searching,
    /// Keys are typed into a filter.
    Filtering,
    /// The action is waiting for confirmation with `y`.
    Confirming(Action),
    /// A multi-line text is shown, scrolled to this line.
    Reading(usize),
    /// The user has quit.
    Quit,
}

pub(crate) struct Board {
    pub unicode: bool,
    pub children: Vec<ChildRow>,
    /// The error of a daemon that does not respond, in which case its rows are out of date.
    pub daemon_error: Option<String>,
    /// The open problems of all daemons, the worst first.
    pub problems: Vec<OpenProblem>,
    pub sort: Sort,
    pub mode: Mode,
    /// The text typed for the current search or filter.
    pub typed: String,
    pub filter: String,
    /// The message in the bottom line, or the lines shown in [`Mode::Reading`].
    pub message: Vec<String>,
    /// What else the action that awaits confirmation would do, once the daemon has answered.
    pub consequences: Option<String>,
    pub problems_only: bool,
    /// The path whose output was fetched last, with the lines or the error.
    pub output: Option<(String, Result<Vec<Line>, String>)>,
    /// The index of the first row on the screen. Drawing updates it, because only then is the
    /// height known.
    pub scroll: Cell<usize>,
    shows_output: bool,
    selected: Option<String>,
    folded: BTreeSet<String>,
}

impl Board {
    pub fn new(unicode: bool) -> Board {
        Board {
            unicode,
            children: Vec::new(),
            daemon_error: None,
            problems: Vec::new(),
            sort: Sort::Tree,
            mode: Mode::Browsing,
            typed: String::new(),
            filter: String::new(),
            message: Vec::new(),
            consequences: None,
            problems_only: false,
            output: None,
            scroll: Cell::new(0),
            shows_output: false,
            selected: None,
            folded: BTreeSet::new(),
        }
    }

    pub fn should_quit(&self) -> bool {
        self.mode == Mode::Quit
    }

    /// Replaces the children with the result of a poll. If `daemon_error` has the error of a daemon
    /// that did not respond, the missing trees are kept with an unknown condition.
    pub fn update(&mut self, mut found: Vec<ChildRow>, daemon_error: Option<String>) {
        if daemon_error.is_some() {
            let tree = |child: &ChildRow| ChildPath::new(&child.row.path).tree().to_owned();
            let answered: BTreeSet<_> = found.iter().map(tree).collect();
            found.extend(
                self.children
                    .drain(..)
                    .filter(|child| !answered.contains(&tree(child)))
                    .map(ChildRow::into_unknown),
            );
        }
        self.children = found;
        self.daemon_error = daemon_error;
    }

    /// Shows the result of an action. Several lines are shown in place of the table.
    pub fn show_message(&mut self, message_lines: Vec<String>) {
        if message_lines.len() > 1 {
            self.mode = Mode::Reading(0);
        }
        self.message = message_lines;
    }

    /// Returns the path whose output the log pane shows, if the pane is open.
    pub fn followed_path(&self) -> Option<String> {
        if !self.shows_output {
            return None;
        }
        Some(self.visible_children().get(self.selected_index())?.row.path.clone())
    }

    /// Returns the start, stop or restart that awaits confirmation.
    pub fn pending_interruption(&self) -> Option<&Action> {
        match &self.mode {
            Mode::Confirming(action)
                if matches!(
                    action.kind,
                    ActionKind::Command(Command::Start | Command::Stop | Command::Restart)
                ) =>
            {
                Some(action)
            }
            _ => None,
        }
    }

    /// Returns the children that need attention, the most urgent first. A supervisor that is only
    /// degraded by one of them is left out.
    fn troubled(&self) -> Vec<&ChildRow> {
        let listed: HashSet<&str> =
            self.problems.iter().map(|problem| problem.path.as_str()).collect();
        let is_problem = |child: &&ChildRow| {
            listed.contains(child.row.path.as_str())
                || matches!(
                    child.verdict.condition,
                    Condition::Failed | Condition::Degraded | Condition::Unknown
                )
        };
        let mut problems: Vec<&ChildRow> = self.children.iter().filter(is_problem).collect();
        let ancestors =
            problems.iter().flat_map(|&child| ChildPath::new(&child.row.path).ancestors());
        let explained: HashSet<&str> = ancestors.collect();
        problems.retain(|child| {
            child.verdict.condition == Condition::Failed || !explained.contains(&*child.row.path)
        });
        problems.stable_sort_by_key(|child| Reverse(child.verdict.condition.urgency()));
        problems
    }

    /// Returns the visible children in display order.
    pub fn visible_children(&self) -> Vec<&ChildRow> {
        let folded =
            |path: &str| self.folded.iter().any(|above| above != path && is_within(path, above));
        let wanted =
            |child: &&ChildRow| self.filter.is_empty() || child.row.path.contains(&self.filter);
        let all = if self.problems_only { self.troubled() } else { self.children.iter().collect() };
        let mut shown: Vec<&ChildRow> = all.into_iter().filter(wanted).collect();
        let by = |shown: &mut Vec<&ChildRow>, value: fn(&ChildRow) -> f64| {
            shown.retain(|child| child.row.kind != Kind::Supervisor);
            shown.stable_sort_by(|a, b| value(b).total_cmp(&value(a)));
        };
        match self.sort {
            Sort::Tree if self.problems_only => {}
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
        if self.sort != Sort::Tree || self.problems_only || !self.filter.is_empty() {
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

    /// Handles a key press, and returns the action to perform, if any. In raw mode Ctrl-C arrives
    /// as a key, so it is handled here and quits.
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
            Mode::Searching | Mode::Filtering => self.handle_typing_key(key),
            Mode::Confirming(action) => {
                self.mode = Mode::Browsing;
                self.message.clear();
                self.consequences = None;
                return (key == KeyCode::Char('y')).then_some(action);
            }
            Mode::Reading(from) => {
                let last = self.message.len().saturating_sub(1);
                self.mode = match key {
                    KeyCode::Down | KeyCode::Char('j') => Mode::Reading(last.min(from + 1)),
                    KeyCode::PageDown => Mode::Reading(last.min(from + PAGE)),
                    KeyCode::Up | KeyCode::Char('k') => Mode::Reading(from.saturating_sub(1)),
                    KeyCode::PageUp => Mode::Reading(from.saturating_sub(PAGE)),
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
        let last = self.visible_children().len().saturating_sub(1);
        let at = self.selected_index();
        let to = match key {
            KeyCode::Up | KeyCode::Char('k') => at.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => at + 1,
            KeyCode::PageUp => at.saturating_sub(PAGE),
            KeyCode::PageDown => at + PAGE,
            KeyCode::Home => 0,
            KeyCode::End => last,
            _ => at,
        };
        self.selected =
            self.visible_children().get(to.min(last)).map(|child| child.row.path.clone());

        let path = self.selected.clone();
        let ask = |command| {
            path.clone()
                .map(|path| Mode::Confirming(Action { kind: ActionKind::Command(command), path }))
        };
        let next_mode = match key {
            KeyCode::Esc if self.problems_only || !self.filter.is_empty() => {
                self.problems_only = false;
                self.filter = String::new();
                None
            }
            KeyCode::Char('l') | KeyCode::Esc if self.shows_output || key != KeyCode::Esc => {
                self.shows_output = !self.shows_output;
                None
            }
            KeyCode::Char('p') => {
                self.problems_only = !self.problems_only;
                None
            }
            KeyCode::Char('?') | KeyCode::F(1) => {
                self.message = HELP.lines().map(str::to_owned).collect();
                Some(Mode::Reading(0))
            }
            KeyCode::Char('q') | KeyCode::F(10) | KeyCode::Esc => Some(Mode::Quit),
            KeyCode::Char('/') | KeyCode::F(3) => Some(Mode::Searching),
            KeyCode::Char('\\') | KeyCode::F(4) => Some(Mode::Filtering),
            KeyCode::Char('s') => ask(Command::Start),
            KeyCode::Char('x') | KeyCode::F(9) => ask(Command::Stop),
            KeyCode::Char('r') => ask(Command::Restart),
            KeyCode::Char('h') => {
                let is_held = |child: &ChildRow| {
                    Some(&child.row.path) == path.as_ref() && child.row.held.is_some()
                };
                ask(if self.children.iter().any(is_held) {
                    Command::Release
                } else {
                    Command::Hold
                })
            }
            KeyCode::Char('i') => {
                return path.map(|path| Action { kind: ActionKind::Incidents, path });
            }
            KeyCode::Enter => return path.map(|path| Action { kind: ActionKind::Why, path }),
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

        if matches!(key, KeyCode::Char(' ') | KeyCode::Left | KeyCode::Right)
            && let Some(path) =
                path.filter(|path| self.children.iter().any(|c| parent(&c.row.path) == Some(path)))
        {
            let was_folded = self.folded.remove(&path);
            let folds = match key {
                KeyCode::Left => true,
                KeyCode::Right => false,
                _ => !was_folded,
            };
            if folds {
                self.folded.insert(path);
            }
        }

        if let Some(mode) = next_mode {
            self.typed.clear();
            self.mode = mode;
        }
        None
    }

    fn handle_typing_key(&mut self, key: KeyCode) {
        let filters = self.mode == Mode::Filtering;
        match key {
            KeyCode::Char(letter) => self.typed.push(letter),
            KeyCode::Backspace => {
                self.typed.pop();
            }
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
            if found.is_some() {
                self.selected = found;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn board() -> Board {
        let child = |path: &str, kind, cpu| ChildRow {
            row: ChildState { kind, ..ChildState::blank(path) },
            verdict: RowCondition::unknown(),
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
        let other = ChildRow {
            row: ChildState::blank("other/a"),
            verdict: RowCondition::unknown(),
            cpu: None,
            memory: None,
        };
        board.update(vec![other.clone()], Some("silent".to_owned()));
        assert_eq!(paths(&board), ["other/a", "t", "t/g", "t/g/a", "t/b"]);
        board.update(vec![other], None);
        assert_eq!(paths(&board), ["other/a"]);
    }

    #[test]
    fn an_action_requires_confirmation() {
        let mut board = board();
        board.press(KeyCode::End);
        let action = Action { kind: ActionKind::Command(Command::Restart), path: "t/b".to_owned() };
        assert_eq!(board.press(KeyCode::Char('r')), None);
        assert_eq!(board.mode, Mode::Confirming(action.clone()));
        assert_eq!(board.press(KeyCode::Char('n')), None);
        board.press(KeyCode::Char('r'));
        assert_eq!(board.press(KeyCode::Char('y')), Some(action));
        board.press(KeyCode::Char('q'));
        assert!(board.should_quit());
    }

    #[test]
    fn escape_closes_one_view_after_the_other_before_it_quits() {
        let mut board = board();
        board.press(KeyCode::Char('p'));
        assert_eq!(paths(&board), ["t/g/a", "t/b"]);
        board.press(KeyCode::Char('l'));
        assert_eq!(board.followed_path().as_deref(), Some("t/g/a"));
        board.press(KeyCode::Esc);
        assert_eq!(paths(&board).len(), 4);
        board.press(KeyCode::Esc);
        assert_eq!((board.followed_path(), board.should_quit()), (None, false));
        board.press(KeyCode::Esc);
        assert!(board.should_quit());
    }

    #[test]
    fn ctrl_c_quits_in_every_mode() {
        for before in [KeyCode::End, KeyCode::Char('/'), KeyCode::Char('r')] {
            let mut board = board();
            board.press(before);
            assert_eq!(
                board.handle_key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)),
                None
            );
            assert!(board.should_quit(), "{before:?}");
        }
    }
}
