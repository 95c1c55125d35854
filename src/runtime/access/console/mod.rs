//! Consoles: services that run on a pseudo-terminal, to which operators attach.
//!
//! ```text
//! service ◄─► pseudo-terminal ─► scanner ─► lines ─► the service's log pipe
//!                  ▲                  └───► screen, for clients that attach later
//!                  │          └─► every attached client, through a bounded queue
//!                  └── typed ◄── the typist
//! ```
//!
//! Each run of a service has its own terminal. The keeper holds a copy of its master, so the
//! terminal outlives the daemon. A [`Console`] outlives the terminals, so that clients stay
//! attached through restarts. It exists only while the service runs or a client is attached.
//!
//! `input` keeps the lines of different clients apart. `control/stream` carries `attach` and `exec`
//! as frames after an HTTP upgrade.

mod input;
mod lines;
mod scanner;
mod screen;
mod terminal;
mod typed;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::broadcast;
use woodward_host::os::channels::terminal::WindowSize;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::sync::Locked;

use super::operator::Operator;
use input::InputError;
use screen::Screen;
pub use screen::ShownOutput;
pub(crate) use terminal::OpenTerminal;
use terminal::Terminal;

/// The number of pieces of output that wait for a slow client. It misses older ones.
const QUEUE: usize = 256;

/// The consoles that exist, by the path of their service.
#[derive(Default)]
pub(crate) struct Consoles(Mutex<HashMap<Arc<str>, Weak<Console>>>);

impl Consoles {
    /// Returns the console of a service, and creates it if necessary.
    pub fn open(&self, path: &Arc<str>) -> Arc<Console> {
        let mut all = self.0.locked();
        all.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, console| console.strong_count() > 0);
            }
            let events = broadcast::Sender::new(QUEUE);
            let console = Arc::new(Console { path: path.clone(), state: Mutex::default(), events });
            all.insert(path.clone(), Arc::downgrade(&console));
            console
        })
    }
}

/// What an attached client receives.
#[derive(Clone, Debug)]
pub enum ConsoleEvent {
    /// Output of the service.
    Output(Arc<[u8]>),
    /// A message from woodward. It is not meant for the client with this number.
    Notice(Arc<str>, Option<u64>),
}

/// The console of one service.
pub(crate) struct Console {
    path: Arc<str>,
    state: Mutex<State>,
    events: broadcast::Sender<ConsoleEvent>,
}

#[derive(Default)]
struct State {
    terminal: Weak<Terminal>,
    screen: Screen,
    /// The window size of the most recent typist.
    size: WindowSize,
    /// The attached clients. The last one that may type is the typist.
    clients: Vec<Client>,
    last_number: u64,
}

struct Client {
    number: u64,
    name: String,
    may_type: bool,
    size: Option<WindowSize>,
}

/// How a client wants to attach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttachMode {
    /// It only watches.
    #[default]
    Watch,
    /// It becomes the typist when every other client that may type has detached.
    Wait,
    /// It becomes the typist now.
    Type,
}

impl State {
    fn typist(&self) -> Option<&Client> {
        self.clients.iter().rfind(|client| client.may_type)
    }

    /// Gives the terminal the window size of the typist.
    fn apply_size(&mut self) {
        let Some(size) = self.typist().and_then(|typist| typist.size) else { return };
        self.size = size;
        if let Some(terminal) = self.terminal.upgrade() {
            terminal.pty.resize(size);
        }
    }
}

impl Console {
    /// Returns the window size for a new terminal.
    pub fn size(&self) -> WindowSize {
        self.state.locked().size
    }

    /// Returns whether the service has a terminal now.
    pub fn has_terminal(&self) -> bool {
        self.state.locked().terminal.strong_count() > 0
    }

    /// Describes the attached clients, such as `ana is typing; watching: bo, cy`.
    pub fn describe_clients(&self) -> String {
        let state = self.state.locked();
        let typist = state.typist();
        let is_watching =
            |client: &&Client| typist.is_none_or(|typist| typist.number != client.number);
        let watching: Vec<&str> =
            state.clients.iter().filter(is_watching).map(|client| &*client.name).collect();
        match (typist, watching.join(", ")) {
            (None, names) if names.is_empty() => "no client is attached".to_owned(),
            (None, names) => format!("watching: {names}"),
            (Some(typist), names) if names.is_empty() => format!("{} is typing", typist.name),
            (Some(typist), names) => format!("{} is typing; watching: {names}", typist.name),
        }
    }

    /// Attaches a client. Also returns the last screenful, which is empty if this daemon has seen
    /// no output, and the queue of everything that follows it.
    pub fn attach(
        self: Arc<Console>,
        operator: Operator,
        mode: AttachMode,
        size: Option<WindowSize>,
    ) -> (Attachment, Vec<u8>, broadcast::Receiver<ConsoleEvent>) {
        let mut state = self.state.locked();
        state.last_number += 1;
        let number = state.last_number;
        let name = operator.name().to_owned();
        let displaced = match mode {
            AttachMode::Type => state.typist().map(|typist| typist.name.clone()),
            AttachMode::Watch | AttachMode::Wait => None,
        };
        let screen = if state.screen.is_empty() {
            Vec::new()
        } else {
            state.screen.replay(size.unwrap_or_default().rows.into())
        };

        let client =
            Client { number, name: name.clone(), may_type: mode != AttachMode::Watch, size };
        let at = if mode == AttachMode::Type { state.clients.len() } else { 0 };
        state.clients.insert(at, client);
        state.apply_size();
        let events = self.events.subscribe();

        let text = match (mode, &displaced) {
            (AttachMode::Type, Some(other)) => format!("{name} took over the console from {other}"),
            (AttachMode::Type, None) => format!("{name} attached to the console"),
            (AttachMode::Watch | AttachMode::Wait, _) => {
                format!("{name} attached to the console (read-only)")
            }
        };
        if mode == AttachMode::Type {
            self.send(ConsoleEvent::Notice(
                text.as_str().into(),
                displaced.is_none().then_some(number),
            ));
        }
        if let Some(terminal) = state.terminal.upgrade()
            && mode == AttachMode::Type
            && size.is_some()
        {
            terminal.pty.request_redraw();
        }
        drop(state);

        operator.record(0, EventKind::ConsoleAttached, &text);
        (
            Attachment {
                console: self,
                number,
                operator: Arc::new(operator),
                is_mid_line: AtomicBool::new(false),
            },
            screen,
            events,
        )
    }

    fn connect(&self, terminal: &Arc<Terminal>) {
        self.state.locked().terminal = Arc::downgrade(terminal);
        self.send(ConsoleEvent::Notice(format!("{} is starting", self.path).into(), None));
    }

    fn disconnect(&self, notice: String) {
        let mut state = self.state.locked();
        state.terminal = Weak::new();
        self.send(ConsoleEvent::Output(state.screen.reset_modes().into()));
        self.send(ConsoleEvent::Notice(notice.into(), None));
    }

    fn send(&self, event: ConsoleEvent) {
        // The send fails if no client is attached.
        let _ = self.events.send(event);
    }
}

/// A client's place at a console. Dropping it detaches the client.
pub struct Attachment {
    console: Arc<Console>,
    number: u64,
    operator: Arc<Operator>,
    /// Whether this client has begun a line and not entered it.
    is_mid_line: AtomicBool,
}

impl Attachment {
    /// Returns the number by which a [`ConsoleEvent::Notice`] refers to this client.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether this client is the typist.
    pub fn is_typist(&self) -> bool {
        self.console.state.locked().typist().is_some_and(|typist| typist.number == self.number)
    }

    /// Returns whether the service has a terminal now.
    pub fn has_terminal(&self) -> bool {
        self.console.has_terminal()
    }

    /// Sets this client's window size, which the terminal gets while the client is the typist.
    pub fn resize(&self, size: WindowSize) {
        let mut state = self.console.state.locked();
        for own in state.clients.iter_mut().filter(|client| client.number == self.number) {
            own.size = Some(size);
        }
        state.apply_size();
    }

    /// Types keys into the service. `is_batch` means that they come from a paste or a script. The
    /// error is the reason why not all of them were typed.
    pub async fn type_keys(&self, keys: &[u8], is_batch: bool) -> Result<(), String> {
        let typed = self.try_to_type(keys, is_batch).await;
        if typed.is_err() && is_batch {
            // This client's next batch must not continue the line either.
            self.is_mid_line.store(false, Ordering::Relaxed);
            let terminal = self.console.state.locked().terminal.upgrade();
            if let Some(terminal) = terminal {
                terminal.text.locked().author.take_if(|author| *author == self.number);
            }
        }
        typed
    }

    async fn try_to_type(&self, keys: &[u8], is_batch: bool) -> Result<(), String> {
        let terminal = {
            let state = self.console.state.locked();
            if state.clients.iter().any(|client| client.number == self.number && !client.may_type) {
                return Err("this client is read-only".to_owned());
            }
            if let Some(other) = state.typist().filter(|typist| typist.number != self.number) {
                return Err(format!("{} is typing; attach again to take over", other.name));
            }
            state.terminal.upgrade()
        };
        let terminal = terminal.ok_or_else(|| InputError::NotRunning.to_string())?;
        terminal.type_keys(keys, is_batch, self).await.map_err(|error| error.to_string())
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        let was_typist = self.is_typist();
        let mut state = self.console.state.locked();
        state.clients.retain(|client| client.number != self.number);
        state.apply_size();
        let text = format!("{} detached from the console", self.operator.name());
        if was_typist {
            let next =
                state.typist().map(|next| format!("; {} is typing", next.name)).unwrap_or_default();
            self.console.send(ConsoleEvent::Notice(format!("{text}{next}").into(), None));
        }
        drop(state);
        self.operator.record(0, EventKind::ConsoleDetached, &text);
    }
}
