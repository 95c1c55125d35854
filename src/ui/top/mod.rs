//! The interactive, live view of the trees that `woodward top` shows in the terminal.
//!
//! ```text
//! daemons ─ status and usage, every second ─► Board (rows, selection, mode) ─► draw
//! keys ─────────────────────────────────────────┘     └─ confirmed command ─► daemon
//! ```
//!
//! Reading keys and querying daemons happen on separate threads, so a hung daemon does not block the
//! keyboard.

mod board;
mod daemons;
mod draw;

use std::collections::VecDeque;
use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use hyper::Method;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ratatui::crossterm::event::{self, Event, KeyEventKind};

use self::board::{Action, Board, ChildRow, Mode};
use self::daemons::DaemonPoller;
use super::style::Style;
use crate::control::client::{Client, encode};
use crate::control::message::{Problem, Step};
use crate::control::places::Host;
use crate::control::target::{self, Target};
use crate::os::clock;
use crate::record::why::Why;
use crate::report::{Code, Failure};

/// The time between two polls of the daemons.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Where to find the daemons. The settings are read only once, because their warnings would corrupt the
/// screen.
struct DaemonLocator {
    socket: Option<PathBuf>,
    host: Host,
}

impl DaemonLocator {
    fn sockets(&self) -> Vec<PathBuf> {
        self.socket.clone().map_or_else(|| self.host.sockets(), |socket| vec![socket])
    }

    fn client(&self) -> Result<Client, Problem> {
        Client::find(self.socket.as_deref(), &self.host)
    }
}

/// A message to the UI thread.
enum Update {
    Terminal(std::io::Result<Event>),
    /// The children of all daemons that responded, and the error for those that did not.
    Children(Vec<ChildRow>, Option<String>),
    /// The result of an action, as lines of text.
    Outcome(Vec<String>),
}

pub(crate) fn top(target: &Target) -> Result<Code, Failure> {
    let place = DaemonLocator { socket: target.socket(), host: target::host() };
    // Fail before taking over the terminal if there is no daemon, so that the error stays readable.
    place.client()?;
    let mut terminal = ratatui::try_init().map_err(|error| {
        Failure::new(Code::Failed, format!("cannot use this terminal: {error}"))
            .hint("woodward status --watch")
    })?;
    exit_when_terminal_closes();
    let mut board = Board::new(Style::for_stdout().unicode);
    let outcome = run_event_loop(&Arc::new(place), &mut board, &mut terminal);
    ratatui::restore();
    outcome.map(|()| Code::Done)
}

/// Exits the process when its terminal goes away.
///
/// SIGHUP normally does that, but it may be ignored by inheritance. `crossterm` would then retry reading
/// forever and use a whole CPU.
fn exit_when_terminal_closes() {
    let input = std::io::stdin();
    // Choose the terminal in the same way as `crossterm`.
    let terminal = match input.is_terminal() {
        true => input.as_fd().try_clone_to_owned(),
        false => File::open("/dev/tty").map(OwnedFd::from),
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
    place: &Arc<DaemonLocator>,
    board: &mut Board,
    terminal: &mut ratatui::DefaultTerminal,
) -> Result<(), Failure> {
    let cannot =
        |error: std::io::Error| Failure::new(Code::Failed, format!("cannot use this terminal: {error}"));
    let (news, receiver) = channel();
    let (look_now, wanted) = channel();
    std::thread::spawn({
        let news = news.clone();
        move || while news.send(Update::Terminal(event::read())).is_ok() {}
    });
    std::thread::spawn({
        let (place, news) = (place.clone(), news.clone());
        move || poll_daemons(&place, &news, &wanted)
    });
    let mut outcomes = VecDeque::new();
    while !board.should_quit() {
        // Hold back the result while the user is typing, confirming or reading.
        if board.mode == Mode::Browsing
            && let Some(told) = outcomes.pop_front()
        {
            board.show_message(told);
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
                        action.command, action.path
                    )]);
                    let (place, news, look_now) = (place.clone(), news.clone(), look_now.clone());
                    std::thread::spawn(move || {
                        // The receivers are gone once the user has quit.
                        let _ = news.send(Update::Outcome(perform(&place, &action)));
                        let _ = look_now.send(());
                    });
                }
            }
            Ok(Update::Children(children, away)) => board.update(children, away),
            Ok(Update::Outcome(told)) => outcomes.push_back(told),
            // Redraw anyway, to update the durations.
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
    Ok(())
}

/// Polls the daemons at every refresh interval, and immediately when `wanted` receives a message.
fn poll_daemons(place: &DaemonLocator, news: &Sender<Update>, wanted: &Receiver<()>) {
    let mut daemons = match DaemonPoller::new(place) {
        Ok(daemons) => daemons,
        Err(error) => return drop(news.send(Update::Terminal(Err(error)))),
    };
    loop {
        let (found, away) = daemons.poll();
        if news.send(Update::Children(found, away)).is_err()
            || wanted.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Disconnected)
        {
            return;
        }
    }
}

/// Performs an action and returns its result. That is one line, except for `why`.
fn perform(place: &DaemonLocator, action: &Action) -> Vec<String> {
    let answer = || -> Result<Vec<String>, Failure> {
        let client = place.client()?;
        let (endpoint, path) = client.locate(&action.path)?;
        if action.command == "why" {
            let zone = clock::zone(clock::wall());
            let why: Why = client.get(endpoint, &format!("/v1/why?path={}&zone={zone}", encode(&path)))?;
            return Ok(why.text().lines().map(str::to_owned).collect());
        }
        let uri = format!("/v1/{}?path={}&no_wait=true", action.command, encode(&path));
        let mut refused = None;
        client.stream(&Method::POST, vec![(endpoint, uri)], |text| {
            let step: Step = serde_json::from_str(text)
                .map_err(|error| Problem::with_code(Code::Failed, error.to_string()))?;
            if let Step::Outcome { problem: Some(problem), .. } = step {
                refused = Some(problem.error);
            }
            Ok(())
        })?;
        Ok(vec![refused.unwrap_or_else(|| format!("{path}: {} requested", action.command))])
    };
    answer().unwrap_or_else(|failure| vec![failure.message])
}
