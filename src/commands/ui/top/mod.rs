//! The interactive, live view of the trees that `woodward top` shows in the terminal.
//!
//! ```text
//! daemons ─ status and usage, every second ─► Board (rows, selection, mode) ─► draw
//! keys ─────────────────────────────────────────┘     └─ confirmed command ─► daemon
//! ```
//!
//! Reading keys and querying daemons happen on separate threads, so a hung daemon does not block
//! the keyboard.

mod board;
mod daemons;
mod draw;
mod requests;

use std::collections::VecDeque;
use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use woodward_host::record::Line;
use woodward_host::record::analysis::problems::OpenProblem;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::client::Client;
use woodward_server::control::places::Host;
use woodward_server::control::target::{self, Target};

use self::board::{Action, Board, ChildRow, Mode};
use self::daemons::DaemonPoller;
use super::style::Style;

/// The time between two polls of the daemons.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Where to find the daemons. The settings are read only once, because their warnings would corrupt
/// the screen.
struct DaemonLocator {
    socket: Option<PathBuf>,
    host: Host,
}

impl DaemonLocator {
    fn sockets(&self) -> Vec<PathBuf> {
        self.socket.clone().map_or_else(|| self.host.sockets(), |socket| vec![socket])
    }

    fn client(&self) -> Result<Client, Failure> {
        Client::find(self.socket.as_deref(), &self.host)
    }
}

/// A message to the UI thread.
enum Update {
    Terminal(std::io::Result<Event>),
    /// The children of all daemons that responded, and the error for those that did not.
    Children(Vec<ChildRow>, Vec<OpenProblem>, Option<String>),
    /// The result of an action, as lines of text.
    Outcome(Vec<String>),
    /// What else an action that awaits confirmation would do.
    Consequences(Action, String),
    /// The last output of a child, or why it is not available.
    Output(String, Result<Vec<Line>, String>),
}

pub(crate) fn top(target: &Target) -> Result<Code, Failure> {
    let locator = DaemonLocator { socket: target.socket(), host: target::host() };
    // Fail before taking over the terminal if there is no daemon, so that the error stays readable.
    locator.client()?;
    let mut terminal = ratatui::try_init().map_err(|error| {
        Failure::new(Code::Failed, format!("cannot use this terminal: {error}"))
            .hint("woodward status --watch")
    })?;
    exit_when_terminal_closes();
    let mut board = Board::new(Style::for_stdout().unicode);
    let outcome = run_event_loop(&Arc::new(locator), &mut board, &mut terminal);
    ratatui::restore();
    outcome.map(|()| Code::Done)
}

/// Exits the process when its terminal goes away.
///
/// SIGHUP normally does that, but it may be ignored by inheritance. `crossterm` would then retry
/// reading forever and use a whole CPU.
fn exit_when_terminal_closes() {
    let input = std::io::stdin();
    // Choose the terminal in the same way as `crossterm`.
    let terminal = if input.is_terminal() {
        input.as_fd().try_clone_to_owned()
    } else {
        File::open("/dev/tty").map(OwnedFd::from)
    };
    let Ok(terminal) = terminal else { return };
    std::thread::spawn(move || {
        // With no events requested, `poll` reports only a hangup or an error.
        let mut gone = [PollFd::new(terminal.as_fd(), PollFlags::empty())];
        while poll(&mut gone, PollTimeout::NONE) == Err(Errno::EINTR) {}
        std::process::exit(Code::Failed.number().into());
    });
}

fn run_event_loop(
    locator: &Arc<DaemonLocator>,
    board: &mut Board,
    terminal: &mut ratatui::DefaultTerminal,
) -> Result<(), Failure> {
    let cannot = |error: std::io::Error| {
        Failure::new(Code::Failed, format!("cannot use this terminal: {error}"))
    };

    let (updates, receiver) = channel();
    let (poll_now, wanted) = channel();
    std::thread::spawn({
        let updates = updates.clone();
        move || while updates.send(Update::Terminal(event::read())).is_ok() {}
    });
    std::thread::spawn({
        let locator = locator.clone();
        let updates = updates.clone();
        move || poll_daemons(&locator, &updates, &wanted)
    });

    let (follow, followed) = channel();
    std::thread::spawn({
        let locator = locator.clone();
        let updates = updates.clone();
        move || poll_output(&locator, &updates, &followed)
    });

    let mut outcomes = VecDeque::new();
    let mut following = None;
    let mut confirming = None;
    while !board.should_quit() {
        if following != board.followed_path() {
            following = board.followed_path();
            let _ = follow.send(following.clone());
        }
        if confirming.as_ref() != board.pending_interruption() {
            confirming = board.pending_interruption().cloned();
            if let Some(action) = confirming.clone() {
                let locator = locator.clone();
                let updates = updates.clone();
                std::thread::spawn(move || {
                    let text = requests::consequences(&locator, &action);
                    let _ = updates.send(Update::Consequences(action, text));
                });
            }
        }

        // Hold back the result while the user is typing, confirming or reading.
        if board.mode == Mode::Browsing
            && let Some(outcome) = outcomes.pop_front()
        {
            board.show_message(outcome);
        }
        terminal.draw(|frame| draw::draw(frame, board)).map_err(cannot)?;

        match receiver.recv_timeout(REFRESH_INTERVAL) {
            Ok(Update::Terminal(event)) => {
                if let Event::Key(key) = event.map_err(cannot)?
                    && key.kind != KeyEventKind::Release
                    && let Some(action) = board.handle_key(key)
                {
                    board.show_message(vec![format!(
                        "{} {}: waiting for the daemon",
                        action.kind.name(),
                        action.path
                    )]);
                    spawn_action(
                        locator.clone(),
                        action,
                        board.unicode,
                        updates.clone(),
                        poll_now.clone(),
                    );
                }
            }
            Ok(Update::Children(children, problems, daemon_error)) => {
                board.update(children, daemon_error);
                board.problems = problems;
            }
            Ok(Update::Outcome(outcome)) => outcomes.push_back(outcome),
            Ok(Update::Consequences(action, text)) if confirming.as_ref() == Some(&action) => {
                board.consequences = Some(text);
            }
            Ok(Update::Consequences(..)) => {}
            Ok(Update::Output(path, lines)) => board.output = Some((path, lines)),
            // Redraw anyway, to update the durations.
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
    Ok(())
}

/// Performs an action on a thread of its own, and then has the daemons polled at once.
fn spawn_action(
    locator: Arc<DaemonLocator>,
    action: Action,
    unicode: bool,
    updates: Sender<Update>,
    poll_now: Sender<()>,
) {
    std::thread::spawn(move || {
        // The receivers are gone once the user has quit.
        let _ = updates.send(Update::Outcome(requests::perform(&locator, &action, unicode)));
        let _ = poll_now.send(());
    });
}

/// Polls the daemons at every refresh interval, and immediately when `wanted` receives a message.
fn poll_daemons(locator: &DaemonLocator, updates: &Sender<Update>, wanted: &Receiver<()>) {
    let mut daemons = match DaemonPoller::new(locator) {
        Ok(daemons) => daemons,
        Err(error) => {
            let _ = updates.send(Update::Terminal(Err(error)));
            return;
        }
    };
    loop {
        let (found, daemon_error) = daemons.poll();
        if updates.send(Update::Children(found, daemons.problems(), daemon_error)).is_err()
            || wanted.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Disconnected)
        {
            return;
        }
    }
}

/// Fetches the output of the child that `wanted` named last, at every refresh interval. `None`
/// pauses it.
fn poll_output(
    locator: &DaemonLocator,
    updates: &Sender<Update>,
    wanted: &Receiver<Option<String>>,
) {
    let mut path: Option<String> = None;
    loop {
        match wanted.recv_timeout(REFRESH_INTERVAL) {
            // Skip the children that the selection has only passed.
            Ok(next) => path = wanted.try_iter().last().unwrap_or(next),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if let Some(path) = &path {
            let _ = updates.send(Update::Output(path.clone(), requests::last_lines(locator, path)));
        }
    }
}
