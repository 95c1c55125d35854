//! `woodward top`: an interactive, live view of the trees in the terminal.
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

use self::board::{Action, Board, Child, Mode};
use self::daemons::Daemons;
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
struct Place {
    socket: Option<PathBuf>,
    host: Host,
}

impl Place {
    fn sockets(&self) -> Vec<PathBuf> {
        self.socket.clone().map_or_else(|| self.host.sockets(), |socket| vec![socket])
    }

    fn client(&self) -> Result<Client, Problem> {
        Client::find(self.socket.as_deref(), &self.host)
    }
}

/// A message to the UI thread.
enum News {
    Terminal(std::io::Result<Event>),
    /// The children of all daemons that responded, and the error for those that did not.
    Children(Vec<Child>, Option<String>),
    /// The result of an action, as lines of text.
    Outcome(Vec<String>),
}

pub(crate) fn top(target: &Target) -> Result<Code, Failure> {
    let place = Place { socket: target.socket(), host: target::host() };
    // Fail before taking over the terminal if there is no daemon, so that the error stays readable.
    place.client()?;
    let mut terminal = ratatui::try_init().map_err(|error| {
        Failure::new(Code::Failed, format!("cannot use this terminal: {error}"))
            .hint("woodward status --watch")
    })?;
    end_with_terminal();
    let mut board = Board::new(Style::here().unicode);
    let outcome = watch(&Arc::new(place), &mut board, &mut terminal);
    ratatui::restore();
    outcome.map(|()| Code::Done)
}

/// Exits the process when its terminal goes away.
///
/// SIGHUP normally does that, but it may be ignored by inheritance. `crossterm` would then retry reading
/// forever and use a whole CPU.
fn end_with_terminal() {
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

fn watch(
    place: &Arc<Place>,
    board: &mut Board,
    terminal: &mut ratatui::DefaultTerminal,
) -> Result<(), Failure> {
    let cannot =
        |error: std::io::Error| Failure::new(Code::Failed, format!("cannot use this terminal: {error}"));
    let (news, receiver) = channel();
    let (look_now, wanted) = channel();
    std::thread::spawn({
        let news = news.clone();
        move || while news.send(News::Terminal(event::read())).is_ok() {}
    });
    std::thread::spawn({
        let (place, news) = (place.clone(), news.clone());
        move || look(&place, &news, &wanted)
    });
    let mut outcomes = VecDeque::new();
    while !board.is_over() {
        // Hold back the result while the user is typing, confirming or reading.
        if board.mode == Mode::Choosing
            && let Some(told) = outcomes.pop_front()
        {
            board.tell(told);
        }
        terminal.draw(|frame| draw::draw(frame, board)).map_err(cannot)?;
        match receiver.recv_timeout(REFRESH_INTERVAL) {
            Ok(News::Terminal(event)) => {
                if let Event::Key(key) = event.map_err(cannot)?
                    && key.kind != KeyEventKind::Release
                    && let Some(action) = board.key(key)
                {
                    board.tell(vec![format!("{} {}: waiting for the daemon", action.verb, action.path)]);
                    let (place, news, look_now) = (place.clone(), news.clone(), look_now.clone());
                    std::thread::spawn(move || {
                        // The receivers are gone once the user has quit.
                        let _ = news.send(News::Outcome(carry_out(&place, &action)));
                        let _ = look_now.send(());
                    });
                }
            }
            Ok(News::Children(children, away)) => board.look(children, away),
            Ok(News::Outcome(told)) => outcomes.push_back(told),
            // Redraw anyway, to update the durations.
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
    Ok(())
}

/// Polls the daemons at every refresh interval, and immediately when `wanted` receives a message.
fn look(place: &Place, news: &Sender<News>, wanted: &Receiver<()>) {
    let mut daemons = match Daemons::new(place) {
        Ok(daemons) => daemons,
        Err(error) => return drop(news.send(News::Terminal(Err(error)))),
    };
    loop {
        let (found, away) = daemons.look();
        if news.send(News::Children(found, away)).is_err()
            || wanted.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Disconnected)
        {
            return;
        }
    }
}

/// Performs an action and returns its result. That is one line, except for `why`.
fn carry_out(place: &Place, action: &Action) -> Vec<String> {
    let answer = || -> Result<Vec<String>, Failure> {
        let client = place.client()?;
        let (endpoint, path) = client.locate(&action.path)?;
        if action.verb == "why" {
            let zone = clock::zone(clock::wall());
            let why: Why = client.get(endpoint, &format!("/v1/why?path={}&zone={zone}", encode(&path)))?;
            return Ok(why.text().lines().map(str::to_owned).collect());
        }
        let uri = format!("/v1/{}?path={}&no_wait=true", action.verb, encode(&path));
        let mut refused = None;
        client.stream(&Method::POST, vec![(endpoint, uri)], |text| {
            let step: Step =
                serde_json::from_str(text).map_err(|error| Problem::new(1, error.to_string()))?;
            if let Step::Outcome { problem: Some(problem), .. } = step {
                refused = Some(problem.error);
            }
            Ok(())
        })?;
        Ok(vec![refused.unwrap_or_else(|| format!("{path}: {} requested", action.verb))])
    };
    answer().unwrap_or_else(|failure| vec![failure.message])
}
