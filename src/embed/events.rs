//! Passes the events of a tree to the program: as streams, and to `tracing`.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::{oneshot, watch};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};
use woodward_host::os::own_process::library_thread::spawn_library_thread;
use woodward_host::record::events::kinds::{EventKind, Weight};
use woodward_host::record::{self, Record};

use super::Event;
use super::last_output::with_output;
use super::stops::{StopFailure, failure_of_exit};

/// The `tracing` target of events.
const TARGET: &str = "woodward::events";

/// The number of events by which a stream from [`subscribe`] may lag.
const QUEUE: usize = 1024;

/// The channel to the streams that were created before the start.
pub(super) type Subscribers = broadcast::Sender<Arc<Event>>;

/// A stream of events, from [`Builder::events`](super::Builder::events) or
/// [`Control::events`](super::Control::events).
///
/// A stream never delays supervision. If it falls more than 1024 events behind, it skips the oldest
/// ones and counts them in [`Events::missed`].
///
/// The text of a failed process's exit ends with the last lines of its output. The text of a
/// supervisor's report ends with the failure that it is about.
#[derive(Debug)]
pub struct Events {
    receiver: broadcast::Receiver<Arc<Event>>,
    /// Closed when the tree is no longer supervised. Without it, `receiver` itself is closed then.
    supervised: Option<watch::Receiver<()>>,
    last_seq: Option<u64>,
    missed: u64,
    texts: EventTexts,
}

impl Events {
    pub(super) fn new(
        receiver: broadcast::Receiver<Arc<Event>>,
        supervised: Option<watch::Receiver<()>>,
    ) -> Events {
        Events { receiver, supervised, last_seq: None, missed: 0, texts: EventTexts::default() }
    }

    /// Waits for the next event. Returns `None` when the tree is no longer supervised and all its
    /// events have been returned.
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
                    next = self.receiver.recv() => next,
                    // The last events may have been sent since the channel was polled.
                    () = supervision_ended(supervised) => if self.receiver.is_empty() { return None } else { continue },
                },
                None => self.receiver.recv().await,
            };
            match next {
                Ok(event) => {
                    // A gap in the numbers also reveals events that the forwarder has missed.
                    if let Some(last) = self.last_seq {
                        self.missed += event.seq.saturating_sub(last + 1);
                    }
                    self.last_seq = Some(event.seq);
                    // The forwarder has already completed the events that it passes on.
                    return Some(if self.supervised.is_some() {
                        self.texts.complete(event)
                    } else {
                        event
                    });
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

/// Adds the cause of a failure to the texts of consecutive events. It is public only for
/// libwoodward.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct EventTexts {
    /// The path, generation and text of the last exit or failed check. A supervisor's report
    /// follows it.
    cause: Option<(String, u64, String)>,
}

impl EventTexts {
    /// Returns the text of the next event, with the output that is stored with it or the failure
    /// that it reports.
    pub fn describe<'a>(&mut self, event: &'a Event) -> Cow<'a, str> {
        if event.is_report()
            && let Some((path, generation, cause)) = &self.cause
            && *path == event.path
            && *generation == event.generation
            && !event.text.ends_with(cause.as_str())
        {
            return format!("{}; {cause}", event.text).into();
        }

        let lines = event.last_lines();
        if matches!(event.event_kind(), EventKind::Ended | EventKind::StartFailed | EventKind::Sick)
        {
            self.cause =
                Some((event.path.clone(), event.generation, with_output(event.outcome(), &lines)));
        }
        if lines.is_empty() {
            Cow::Borrowed(&event.text)
        } else {
            with_output(&event.text, &lines).into()
        }
    }

    fn complete(&mut self, event: Arc<Event>) -> Arc<Event> {
        if let Cow::Owned(text) = self.describe(&event) {
            return Arc::new(Event { text, ..Event::clone(&event) });
        }
        event
    }
}

/// Resolves when the tree is no longer supervised.
pub(super) async fn supervision_ended(supervised: &watch::Receiver<()>) {
    let mut supervised = supervised.clone();
    while supervised.changed().await.is_ok() {}
}

/// Returns a stream for a tree that has not started yet.
pub(super) fn subscribe(subscribers: &mut Option<Subscribers>) -> Events {
    Events::new(subscribers.get_or_insert_with(|| broadcast::Sender::new(QUEUE)).subscribe(), None)
}

/// Passes each event to `tracing` and to the streams that were created before the start.
///
/// It has its own thread, because a `tracing` subscriber may block on its output, and the program's
/// runtime may be blocked by the very task that an event is about.
pub(super) struct Forwarder {
    events: oneshot::Sender<Events>,
    finished: oneshot::Receiver<()>,
}

impl Forwarder {
    /// Starts the thread, which gets the caller's `tracing` subscriber and shares its working
    /// directory.
    pub(super) fn start(subscribers: Option<Subscribers>) -> io::Result<Forwarder> {
        let dispatch = tracing::dispatcher::get_default(Dispatch::clone);
        let (events, followed) = oneshot::channel();
        let (finishing, finished) = oneshot::channel();

        spawn_library_thread("woodward-events", move || {
            let _finishing = finishing;
            let Ok(events) = followed.blocking_recv() else { return };
            match tokio::runtime::Builder::new_current_thread().build() {
                Ok(runtime) => runtime.block_on(Forwarder::run(events, subscribers, dispatch)),
                Err(error) => tracing::error!(target: TARGET, "cannot pass on the events: {error}"),
            }
        })?;
        Ok(Forwarder { events, finished })
    }

    /// Begins to pass on the events of a record. The returned channel is closed after the last one.
    pub(super) fn follow(
        self,
        record: &Record,
        supervised: watch::Receiver<()>,
    ) -> oneshot::Receiver<()> {
        // This cannot fail, because the thread waits for it.
        let _ = self.events.send(Events::new(record.follow_facts(), Some(supervised)));
        self.finished
    }

    async fn run(mut events: Events, subscribers: Option<Subscribers>, dispatch: Dispatch) {
        // Without a subscriber, the thread follows the global one, which the program may install
        // later.
        let has_subscriber = !dispatch.is::<NoSubscriber>();
        let _default = has_subscriber.then(|| tracing::dispatcher::set_default(&dispatch));
        let mut reported = 0;
        while let Some(event) = events.next().await {
            if let Some(subscribers) = &subscribers {
                // An error only means that all streams have been dropped.
                let _ = subscribers.send(event.clone());
            }
            let missed = events.missed() - reported;
            reported = events.missed();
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
        EventKind::DaemonStarted
        | EventKind::Starting
        | EventKind::Started
        | EventKind::Stopping => true,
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
