//! Passes the events of a tree to the program: as streams, and to `tracing`.

use std::io;
use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::{oneshot, watch};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};

use super::Event;
use super::last_output::with_output;
use super::stops::{StopFailure, failure_of_exit};
use crate::record::events::kinds::{EventKind, Weight};
use crate::record::{self, Record};

/// The `tracing` target of events.
const TARGET: &str = "woodward::events";

/// The number of events by which a stream from [`subscribe`] may lag.
const QUEUE: usize = 1024;

/// The channel to the streams that were created before the start.
pub(super) type Subscribers = broadcast::Sender<Arc<Event>>;

/// A stream of events, from [`Builder::events`](super::Builder::events) or
/// [`Control::events`](super::Control::events).
///
/// A stream never delays supervision. If it falls more than 1024 events behind, it skips the oldest ones and
/// counts them in [`Events::missed`].
///
/// The text of a failed process's exit ends with the last lines of its output.
#[derive(Debug)]
pub struct Events {
    facts: broadcast::Receiver<Arc<Event>>,
    /// Closed when the tree is no longer supervised. Without it, `facts` itself is closed then.
    supervised: Option<watch::Receiver<()>>,
    last_seq: Option<u64>,
    missed: u64,
}

impl Events {
    pub(super) fn new(
        facts: broadcast::Receiver<Arc<Event>>,
        supervised: Option<watch::Receiver<()>>,
    ) -> Events {
        Events { facts, supervised, last_seq: None, missed: 0 }
    }

    /// Waits for the next event. Returns `None` when the tree is no longer supervised and all its events have
    /// been returned.
    ///
    /// This method is cancel safe: no event is lost if it is used in `tokio::select!`.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{Builder, Service, Supervisor};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let running = Builder::new(Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"])))
    /// #     .start().await?;
    /// # assert!(running.ready().await);
    /// let mut events = running.events();
    /// running.stop().await?;
    /// while let Some(event) = events.next().await {
    ///     println!("{}: {}", event.path, event.text);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn next(&mut self) -> Option<Arc<Event>> {
        loop {
            let next = match &self.supervised {
                Some(supervised) => tokio::select! {
                    biased;
                    next = self.facts.recv() => next,
                    // The last events may have been sent since the channel was polled.
                    () = supervision_ended(supervised) => if self.facts.is_empty() { return None } else { continue },
                },
                None => self.facts.recv().await,
            };
            match next {
                Ok(event) => {
                    // A gap in the numbers also reveals events that the forwarder has missed.
                    let last = self.last_seq.replace(event.seq);
                    self.missed += last.map_or(0, |last| event.seq.saturating_sub(last + 1));
                    // The forwarder has already completed the events that it passes on.
                    return Some(if self.supervised.is_some() { add_output(event) } else { event });
                }
                Err(RecvError::Lagged(count)) if self.last_seq.is_none() => self.missed += count,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Returns how many events this stream has skipped so far, because it was not read in time.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{Builder, Service, Supervisor};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let running = Builder::new(Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"])))
    /// #     .start().await?;
    /// # assert!(running.ready().await);
    /// let mut events = running.events();
    /// running.stop().await?;
    /// while events.next().await.is_some() {}
    /// assert_eq!(events.missed(), 0);
    /// # Ok(()) }
    /// ```
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

/// Appends to the text of an event the output that is stored with it.
fn add_output(event: Arc<Event>) -> Arc<Event> {
    let lines = event.last_lines();
    if lines.is_empty() {
        return event;
    }
    Arc::new(Event { text: with_output(&event.text, &lines), ..Event::clone(&event) })
}

/// Resolves when the tree is no longer supervised.
pub(super) async fn supervision_ended(supervised: &watch::Receiver<()>) {
    let mut life = supervised.clone();
    while life.changed().await.is_ok() {}
}

/// Returns a stream for a tree that has not started yet.
pub(super) fn subscribe(subscribers: &mut Option<Subscribers>) -> Events {
    Events::new(subscribers.get_or_insert_with(|| broadcast::Sender::new(QUEUE)).subscribe(), None)
}

/// Passes each event to `tracing` and to the streams that were created before the start.
///
/// It has its own thread, because a `tracing` subscriber may block on its output, and the program's runtime
/// may be blocked by the very task that an event is about.
pub(super) struct Forwarder {
    subscribers: Option<Subscribers>,
    /// The `tracing` subscriber of the thread that started the tree.
    dispatch: Dispatch,
}

impl Forwarder {
    pub(super) fn new(subscribers: Option<Subscribers>) -> Forwarder {
        Forwarder { subscribers, dispatch: tracing::dispatcher::get_default(Dispatch::clone) }
    }

    /// Starts the thread. The returned channel is closed when the last event has been passed on.
    pub(super) fn start(
        self,
        record: &Record,
        supervised: watch::Receiver<()>,
    ) -> io::Result<oneshot::Receiver<()>> {
        let events = Events::new(record.follow_facts(), Some(supervised));
        let (finishing, finished) = oneshot::channel();
        std::thread::Builder::new().name("woodward-events".to_owned()).spawn(move || {
            let _finishing = finishing;
            match tokio::runtime::Builder::new_current_thread().build() {
                Ok(runtime) => runtime.block_on(self.run(events)),
                Err(error) => tracing::error!(target: TARGET, "cannot pass on the events: {error}"),
            }
        })?;
        Ok(finished)
    }

    async fn run(self, mut events: Events) {
        // Without a subscriber, the thread follows the global one, which the program may install later.
        let has_subscriber = !self.dispatch.is::<NoSubscriber>();
        let _default = has_subscriber.then(|| tracing::dispatcher::set_default(&self.dispatch));
        let mut reported = 0;
        while let Some(event) = events.next().await {
            if let Some(subscribers) = &self.subscribers {
                // An error only means that all streams have been dropped.
                let _ = subscribers.send(event.clone());
            }
            let missed = events.missed() - std::mem::replace(&mut reported, events.missed());
            if missed > 0 {
                tracing::warn!(target: TARGET, missed, "{missed} events came too fast to be logged");
            }
            trace(&event);
        }
    }
}

/// Returns whether an event only announces a start or a stop, whose result is a later event.
fn is_step(event: &Event) -> bool {
    match event.event_kind() {
        EventKind::DaemonStarted | EventKind::Starting | EventKind::Started | EventKind::Stopping => true,
        // The request to the root shows that a signal has arrived.
        EventKind::Asked => event.path.contains('/'),
        _ => false,
    }
}

/// Logs an event at the level that corresponds to its priority in the journal.
fn trace(event: &Event) {
    let Event { path, kind, generation, incident, text, .. } = event;
    // The level of a `tracing` event must be a constant.
    macro_rules! log {
        ($level:expr) => {
            tracing::event!(
                target: TARGET,
                $level,
                path = path.as_str(),
                kind = kind.as_str(),
                generation,
                incident,
                "{text}"
            )
        };
    }
    match record::severity(event) {
        _ if event.is_report() || is_step(event) => log!(Level::DEBUG),
        _ if super::end::is_failure(event) => log!(Level::ERROR),
        _ if matches!(failure_of_exit(event), Some(StopFailure::Crashed(_))) => log!(Level::WARN),
        Weight::Error => log!(Level::ERROR),
        Weight::Warning => log!(Level::WARN),
        Weight::Notice | Weight::Info => log!(Level::INFO),
    }
}
