//! Records everything observable: events, the output of services, and the history. The code calls
//! an event a *fact*.
//!
//! ```text
//! dispatcher ──► event ──► memory, run state ┬──► history (disk)
//!                                            ├──► journal, or console
//!                                            └──► followers
//! service ──► FIFO ──► segment ──► logger: lines ──► ring (memory)
//!                                            ├──► journal, console or file
//!                                            └──► followers, `ready.log` probes
//! ```
//!
//! Nothing in this module makes the daemon wait. Each slow destination (disk, journal, console) has
//! its own thread behind a bounded queue. A service is slowed down to the speed of its destination
//! (`output/backpressure.rs`). Data that still does not fit is dropped and counted, and the loss is
//! reported in the stream that lacks it.

pub mod analysis;
pub mod destinations;
pub mod events;
pub mod failed_stops;
mod files;
pub mod format;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod log_search;
mod losses;
pub mod output;
pub(crate) use analysis::{availability, why};
pub use events::steady;
pub(crate) use events::{history, recent};
pub mod state;
#[cfg(test)]
mod tests;
pub mod view;
pub mod waits;
pub mod work;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{Notify, broadcast};
use woodward_model::plan::supervisord::DropIn;
use woodward_model::plan::{Output, Probe, WorkerPlan};
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{spawn, spawn_blocking};

use crate::os::channels::pipe::LogPipe;
use crate::os::{Os, clock};
use crate::settings::Settings;
#[cfg(feature = "full")]
use analysis::tally::{Counts, Tally};
use analysis::why::{Known, Why};
pub use destinations::journal::severity;
use destinations::sinks::Sinks;
#[cfg(feature = "full")]
pub use destinations::sinks::is_journal_unreadable;
pub use destinations::supervisord::ProgramOutput;
use events::event_store::EventStore;
use events::fact::FactLine;
use events::kinds::EventKind;
use events::recent::RecentEvents;
use events::typed::{EventData, Marks};
#[cfg(feature = "full")]
pub use files::permissions::create_log_file;
use output::backpressure::Backpressure;
#[cfg(feature = "full")]
pub use output::last_lines::COUNT as LAST_LINES;
use output::last_lines::LineTimes;
pub use output::last_lines::{WINDOW as EXCERPT_WINDOW, excerpt, masked_excerpt};
use output::line_seconds::LineSeconds;
use output::line_splitter::LineSplitter;
use output::logger::Logger;
use output::loss_count::LossCount;
use output::ring::Ring;
pub use output::stream::Stream;
use output::stream::{PipeReader, Source, StreamName};

/// The number of events or lines by which a follower may lag before it misses some.
const FOLLOWER_QUEUE: usize = 1024;
/// The most events, and the most bytes of encoded events, for which a batch preallocates memory.
const MAX_PREALLOCATION: (usize, usize) = (64, 16 << 10);
/// The longest time that a request waits for the logger or the sinks.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The directories, sockets and settings that a [`Record`] uses.
#[derive(Clone, Debug)]
pub struct Places {
    /// The run directory, which holds the log pipes and segments. It is valid for one boot.
    pub run: PathBuf,
    /// The history directory. With `None`, events are not stored on disk.
    pub history: Option<PathBuf>,
    /// The path of journald's native socket. journald counts as available if this path exists. It
    /// is [`JOURNAL`] except in tests.
    pub journal: PathBuf,
    /// The settings that limit how much is kept and choose the output format.
    pub settings: Settings,
    /// Whether woodward may write to standard output and error. It is false when woodward is
    /// embedded in another program.
    pub console: bool,
    /// Whether the console gets everything that the journal gets, even if it is not a terminal.
    pub copies_to_console: bool,
}

impl Places {
    /// Returns a configuration with the standard journal socket and the default settings.
    pub fn new(run: PathBuf, history: Option<PathBuf>) -> Places {
        Places {
            run,
            history,
            journal: PathBuf::from(JOURNAL),
            settings: Settings::default(),
            console: true,
            copies_to_console: false,
        }
    }
}

/// The path of journald's native socket.
pub const JOURNAL: &str = "/run/systemd/journal/socket";

/// The operator who made a request, as recorded in events.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Who {
    /// The login name or user ID.
    pub by: String,
    /// The operator's comment, as given with `hold -m`.
    pub text: Option<String>,
}

impl std::fmt::Display for Who {
    /// Formats as `ana: "mirror is being moved"`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.text {
            Some(text) => write!(f, "{}: \"{text}\"", self.by),
            None => f.write_str(&self.by),
        }
    }
}

/// One line of output of a child.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Line {
    /// The line number within this child's output.
    pub seq: u64,
    /// When it was read, in milliseconds since 1970, UTC. 0 means that the time is unknown.
    pub at: u64,
    /// The path of the child.
    pub path: String,
    /// The generation that wrote the line.
    pub generation: u64,
    /// The text without its newline. Invalid UTF-8 is replaced.
    pub text: String,
    /// `stdout` or `stderr`, if the tree keeps the two separate. Each stream then has its own line
    /// numbers.
    #[serde(default)]
    pub stream: Option<String>,
}

/// A handle to one daemon's events and service output. It is cheap to clone, and no call blocks.
#[derive(Clone, Debug)]
pub struct Record(Arc<Inner>);

/// Sees every event in order as it is recorded, whereas a follower may lag and miss some.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// Must not block or use the [`Record`].
    fn observe(&self, event: &FactLine);
}

#[derive(Debug)]
struct Inner {
    observer: OnceLock<Arc<dyn Observer>>,
    places: Places,
    os: Option<Os>,
    /// The runtime for timers, which other threads may need to start.
    runtime: Option<tokio::runtime::Handle>,
    store: Mutex<EventStore>,
    #[cfg(feature = "full")]
    tally: Mutex<Tally>,
    #[cfg(feature = "full")]
    timelines: Mutex<Option<availability::cache::Cache>>,
    recent: Mutex<RecentEvents>,
    /// What cannot be written at present: the text of the event that reported it, by subject.
    storage_problems: Mutex<BTreeMap<String, String>>,
    /// Notified when the history has lost events through a rotation, a deletion or an overflow.
    history_gap: Notify,
    /// Events that are in memory but have not been passed to the sinks yet.
    pending: Mutex<PendingEvents>,
    facts: broadcast::Sender<Arc<FactLine>>,
    streams: Mutex<Streams>,
    lines: broadcast::Sender<Arc<Line>>,
    logger: Arc<Logger>,
    sinks: Arc<Sinks>,
}

/// A batch of events, together with their encoding as history lines.
#[derive(Debug, Default)]
struct PendingEvents {
    facts: Vec<Arc<FactLine>>,
    lines: Vec<u8>,
    /// The event count and encoded size of the previous batch. They are used to preallocate,
    /// because batches are similar during a burst of restarts.
    previous_size: (usize, usize),
}

impl PendingEvents {
    fn take(&mut self) -> (Vec<Arc<FactLine>>, Vec<u8>) {
        if !self.facts.is_empty() {
            self.previous_size = (
                self.facts.len().min(MAX_PREALLOCATION.0),
                self.lines.len().min(MAX_PREALLOCATION.1),
            );
        }
        (std::mem::take(&mut self.facts), std::mem::take(&mut self.lines))
    }
}

#[derive(Debug, Default)]
struct Streams {
    /// The sources by pipe name. The pipe of standard output is named after the service's path.
    by_path: BTreeMap<Arc<str>, Arc<Source>>,
    /// The sources of removed services. Each exists until its last output has been written.
    removed: Vec<Weak<Source>>,
    /// The logger token that was assigned last.
    last_token: u64,
    /// The times that the previous daemon saved, for pipes that are not open yet.
    saved: LineTimes,
    finished: output::finished::FinishedChildren,
}

impl Streams {
    fn remove(&mut self, pipe: &str) -> Option<Arc<Source>> {
        let source = self.by_path.remove(pipe)?;
        // Prune only before the list would grow, so that removing many services stays cheap.
        if self.removed.len() == self.removed.capacity() {
            self.removed.retain(|source| source.strong_count() > 0);
        }
        self.removed.push(Arc::downgrade(&source));
        Some(source)
    }

    /// Returns the sources at or below any of `paths`, or all sources if `paths` is empty.
    fn within(&self, paths: &[String]) -> impl Iterator<Item = &Arc<Source>> {
        let common = if let [only] = paths { only.as_str() } else { "" };
        format::range_within(&self.by_path, common).map(|(_, source)| source).filter(
            move |source| {
                paths.is_empty() || paths.iter().any(|path| format::is_within(&source.path, path))
            },
        )
    }
}

impl Record {
    /// Opens the history and the log directories, and starts the threads. Must be called within a
    /// tokio runtime.
    ///
    /// If `os` is given, the keeper shares the log pipes and drains them while no daemon is
    /// running.
    pub fn open(places: Places, os: Option<Os>) -> io::Result<Record> {
        Record::open_as(places, os, None, false)
    }

    /// Like [`Record::open`], for a daemon that was started as `supervisord` or is an init.
    pub fn open_as(
        places: Places,
        os: Option<Os>,
        drop_in: Option<DropIn>,
        is_init: bool,
    ) -> io::Result<Record> {
        let callback = EventCallback::default();
        let logger = Arc::new(Logger::start()?);
        let settings = &places.settings;
        let mut store = EventStore::new(settings);
        let mut losses = losses::OpenLosses::default();
        let (recent, earlier) =
            RecentEvents::open(&places.run, settings.memory_facts.0, &mut store, &mut losses);

        let inner = Arc::new(Inner {
            sinks: Arc::new(Sinks::start(&places, &logger, &callback, drop_in, is_init)?),
            logger,
            store: Mutex::new(store),
            #[cfg(feature = "full")]
            tally: Mutex::default(),
            #[cfg(feature = "full")]
            timelines: Mutex::default(),
            recent: Mutex::new(recent),
            storage_problems: Mutex::default(),
            history_gap: Notify::new(),
            observer: OnceLock::new(),
            pending: Mutex::default(),
            streams: Mutex::new(Streams {
                saved: LineTimes::take(&places.run),
                ..Streams::default()
            }),
            places,
            os,
            runtime: tokio::runtime::Handle::try_current().ok(),
            facts: broadcast::Sender::new(FOLLOWER_QUEUE),
            lines: broadcast::Sender::new(FOLLOWER_QUEUE),
        });
        let _ = callback.0.set(Arc::downgrade(&inner));

        let follows = !earlier.is_empty();
        inner.sinks.catch_up_history(earlier);
        if let Some(os) = &inner.os {
            spawn(resume_after_keeper(os.clone(), Arc::downgrade(&inner.logger)));
        }

        let text = format!(
            "daemon started, woodward {}, pid {}",
            woodward_model::util::version::own(),
            std::process::id()
        );
        let boot = clock::boot();
        let planned = recent::take_upgrade_marker(&inner.places.run) && follows;
        let started = EventData::DaemonStarted { follows, planned, boot: boot.as_deref() };
        inner.record_event(FactLine::new(clock::wall(), 0, "", 0, started, text));
        inner.flush_events();

        let record = Record(inner);
        record.reopen_losses(losses);
        Ok(record)
    }

    /// Records an event and assigns its `seq`. The event is in memory at once, and reaches the
    /// sinks with the next [`Record::flush_events`].
    pub fn fact(&self, line: FactLine) {
        self.0.record_event(line);
    }

    /// Records a [`FactLine::plain`] with the current time and no incident.
    pub fn note(&self, path: &str, generation: u64, kind: EventKind, text: String) {
        self.fact(FactLine::plain(clock::wall(), 0, path, generation, kind, text));
    }

    /// Sets the observer. Only the first one is kept.
    pub fn set_observer(&self, observer: Arc<dyn Observer>) {
        let _ = self.0.observer.set(observer);
    }

    /// Passes the events recorded since the last call to the run state, the history and the
    /// journal. The dispatcher calls this once per turn, before it answers any request, so that
    /// a batch of events costs one system call per destination.
    pub fn flush_events(&self) {
        self.0.flush_events();
    }

    /// Returns a message for each kind of data that cannot be written at present.
    pub fn storage_problems(&self) -> Vec<String> {
        self.0.storage_problems.locked().values().cloned().collect()
    }

    /// Records an event when writing `subject` begins to fail, and another when it works again.
    pub fn set_storage_problem(&self, subject: &str, problem: Option<String>) {
        let has_failed = self.0.storage_problems.locked().contains_key(subject);
        let (kind, text) = match problem {
            Some(text) if !has_failed => (EventKind::NotKept, text),
            None if has_failed => (EventKind::KeptAgain, format!("writing {subject} works again")),
            _ => return,
        };
        self.fact(
            FactLine::plain(clock::wall(), 0, "", 0, kind, text)
                .with_part(Marks { subject: Some(subject), ..Marks::default() }),
        );
        self.flush_events();
    }

    /// Returns the events in memory that follow number `seq`, oldest first, except those of
    /// children that have only ever started.
    #[cfg(feature = "full")]
    pub fn notable_facts_after(&self, seq: u64) -> Vec<FactLine> {
        self.0.store.locked().notable_after(seq)
    }

    /// Returns the events in memory at or below `path`, oldest first. An empty path selects all.
    pub fn facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.0.store.locked().within(path).into_iter().map(Arc::new).collect()
    }

    /// Returns the oldest event from which the events in memory have no gap.
    pub fn complete_from(&self) -> Option<FactLine> {
        self.0.store.locked().complete_from()
    }

    /// Returns the latest events of exactly this path, oldest first.
    #[cfg(feature = "full")]
    pub fn latest_facts(&self, path: &str) -> Vec<FactLine> {
        self.0.store.locked().latest(path, analysis::escalation::LATEST_EVENTS)
    }

    /// Like [`Record::facts`], but corrects the timestamps for later changes of the wall clock.
    pub fn steady_facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.0.store.locked().within_clock_corrected(path).into_iter().map(Arc::new).collect()
    }

    /// Returns the events of all daemons from the history, or the events in memory if there is no
    /// history. Reading can be slow, so it runs on a blocking thread.
    pub async fn history(&self) -> Vec<FactLine> {
        self.flush_events();
        let _ = tokio::time::timeout(TIMEOUT, self.0.sinks.history_flushed()).await;
        let read = match self.0.places.history.clone() {
            Some(dir) => {
                // Events that have not reached a full or slow disk are still in the run state.
                let run = self.0.places.run.clone();
                spawn_blocking(move || history::read_with(Some(&dir), Some(&run))).await.ok()
            }
            None => None,
        };
        match read {
            Some(Ok(facts)) if !facts.is_empty() => facts,
            _ => self.0.store.locked().within(""),
        }
    }

    /// Returns the `tracing` dispatcher for woodward's own diagnostics, which the daemon installs
    /// globally.
    pub fn diagnostics(&self) -> tracing::Dispatch {
        self.0.sinks.diagnostics()
    }

    /// Returns the highest known incident number of this or an earlier daemon of this boot. New
    /// incidents must have higher numbers.
    pub fn last_incident(&self) -> u64 {
        self.0.store.locked().last_incident()
    }

    /// Returns the counters of one child since this daemon started.
    #[cfg(feature = "full")]
    pub fn counts(&self, path: &str) -> Counts {
        self.0.tally.locked().counts(path)
    }

    /// Subscribes to future events.
    pub fn follow_facts(&self) -> broadcast::Receiver<Arc<FactLine>> {
        self.0.facts.subscribe()
    }

    /// Returns the number of subscriptions to the events.
    #[cfg(any(test, feature = "testing"))]
    pub fn event_followers(&self) -> usize {
        self.0.facts.receiver_count()
    }

    /// Returns the incident and the cause of the last change of `path`.
    #[cfg(feature = "full")]
    pub fn cause_of(&self, path: &str) -> Option<why::Cause> {
        let facts = {
            let store = self.0.store.locked();
            let incident = store
                .within(path)
                .iter()
                .map(|fact| fact.incident)
                .rfind(|incident| *incident != 0)?;
            store.in_incidents(&[incident])
        };
        why::cause(&Known {
            path,
            facts: &facts,
            rows: &[],
            lines: &[],
            now: clock::wall(),
            zone: 0,
        })
    }

    /// Explains the last change of a path. `children` has the records around it.
    pub fn explain(&self, path: &str, children: &[state::ChildState], zone: i32) -> Why {
        let facts = {
            let store = self.0.store.locked();
            let mut incidents: Vec<u64> =
                store.within(path).iter().map(|fact| fact.incident).collect();
            // Incident 0 holds the events that belong to no incident, such as injected faults.
            incidents.push(0);
            steady::steady(store.in_incidents_around(path, &incidents))
        };

        let known =
            Known { path, facts: &facts, rows: children, lines: &[], now: clock::wall(), zone };
        why::explain_with(&known, |ended| self.lines(&[ended.to_owned()], usize::MAX))
    }

    /// Returns the output stream of a child. It is created at the first start and shared by all
    /// generations.
    pub fn stream(&self, worker: &WorkerPlan, path: &str) -> io::Result<Stream> {
        let inner = &self.0;
        let source = inner.get_or_open_source(
            worker,
            path,
            worker.separate_errors.then_some(StreamName::Stdout),
        )?;
        let errors = if worker.separate_errors {
            let own = worker.with_error_output();
            inner.get_or_open_source(
                own.as_ref().unwrap_or(worker),
                path,
                Some(StreamName::Stderr),
            )?
        } else {
            None
        };
        Ok(Stream { source, errors, logger: inner.logger.clone() })
    }

    /// Returns whether an earlier daemon left output of this child.
    pub fn has_lines(&self, path: &str) -> bool {
        [path.to_owned(), StreamName::Stderr.pipe_name(path)]
            .iter()
            .any(|pipe| LogPipe::has_lines(&self.0.places.run, pipe))
    }

    /// Returns the descriptor to which a child writes its output, or `None` if the output is not
    /// captured or the child was never started.
    pub fn writer(&self, path: &str) -> Option<Arc<OwnedFd>> {
        let source = self.0.streams.locked().by_path.get(path)?.clone();
        Some(source.writer())
    }

    /// Forgets a removed child: reads its remaining output and removes its pipes.
    pub fn forget(&self, path: &str) {
        #[cfg(feature = "full")]
        self.0.tally.locked().forget(path);
        for pipe in [path.to_owned(), StreamName::Stderr.pipe_name(path)] {
            if let Some(source) = self.0.streams.locked().remove(&pipe) {
                source.losses.remove();
                self.0.logger.remove(source.token);
                LogPipe::remove(&self.0.places.run, &pipe);
                LineSeconds::of(&self.0.places.run, &pipe).remove();
            }
        }
    }

    /// Like [`Record::forget`], but also for a supervisor whose children have been forgotten.
    pub fn forget_subtree(&self, path: &str) {
        self.forget(path);
        LogPipe::remove_directory(&self.0.places.run, path);
    }

    /// Resolves when [`Record::lines`] has everything that these children have written so far, even
    /// if they have just exited.
    pub async fn read_out(&self, paths: &[String]) {
        let tokens = self.0.streams.locked().within(paths).map(|source| source.token).collect();
        let _ = tokio::time::timeout(TIMEOUT, self.0.logger.drain(tokens)).await;
    }

    /// Returns the last `n` lines of the children at or below `paths`, oldest first.
    pub fn lines(&self, paths: &[String], n: usize) -> Vec<Arc<Line>> {
        let streams = self.0.streams.locked();
        let mut lines = streams.finished.lines(paths);
        let mut since = 0;
        let keep_last = |lines: &mut Vec<(output::ring::ReadTime, Line)>| {
            // Sort by monotonic time first, because the wall clock may have been set back.
            lines.stable_sort_by_key(|(read, line)| (*read, line.at));
            lines.drain(..lines.len().saturating_sub(n));
        };
        for source in streams.within(paths) {
            lines.extend(source.last(n, since));
            // With thousands of services, few contribute to the last `n` lines. Raising `since`
            // avoids copying the lines of the others.
            if lines.len() / 2 > n {
                keep_last(&mut lines);
                since = lines.first().map_or(0, |(read, _)| *read);
            }
        }
        keep_last(&mut lines);
        lines.into_iter().map(|(_, line)| Arc::new(line)).collect()
    }

    /// Returns the number of dropped lines of each child at and below `top` that has any.
    pub fn dropped_within(&self, top: &str) -> BTreeMap<Arc<str>, u64> {
        let mut counts = BTreeMap::new();
        for source in self.0.streams.locked().within(&[top.to_owned()]) {
            let count = source.losses.dropped();
            if count > 0 {
                *counts.entry(source.path.clone()).or_default() += count;
            }
        }
        counts
    }

    /// Subscribes to the future output of all children.
    pub fn follow_lines(&self) -> broadcast::Receiver<Arc<Line>> {
        self.0.lines.subscribe()
    }

    /// Resolves when all output written so far is in [`Record::lines`], or after two seconds.
    pub async fn settled(&self) {
        let _ = tokio::time::timeout(TIMEOUT, self.0.logger.settled()).await;
    }

    /// Reopens the log files that were moved or deleted, including those of services that write
    /// nothing.
    pub fn look_at_files(&self) {
        self.0.sinks.reopen_moved_files();
    }

    /// Flushes all lines and events at daemon shutdown. Waits at most `flush_within` for the sinks,
    /// so that a hung disk does not block the exit.
    pub async fn close(&self) {
        self.flush_events();
        self.settled().await;
        self.0.sinks.drain_journal();
        self.wait_for_sinks().await;
    }

    /// Returns the directory whose files outlast a reboot, if there is one.
    pub fn history_directory(&self) -> Option<PathBuf> {
        self.0.places.history.clone()
    }

    /// Saves the times of the last lines for the daemon that replaces this one.
    pub fn save_line_times(&self) {
        let mut times = LineTimes::default();
        for (pipe, source) in &self.0.streams.locked().by_path {
            times.add(pipe, source);
        }
        times.save(&self.0.places.run);
    }

    /// Lets the next daemon know that this one has not crashed.
    pub fn note_upgrade(&self) {
        recent::leave_upgrade_marker(&self.0.places.run);
    }

    /// Like [`Record::close`], but for a daemon that may record more afterwards.
    pub async fn flush(&self) {
        self.flush_events();
        self.settled().await;
        self.wait_for_sinks().await;
    }

    async fn wait_for_sinks(&self) {
        let _ = tokio::time::timeout(self.0.places.settings.flush_within.0, self.0.sinks.flushed())
            .await;
    }
}

/// Makes the logger read all segments each time the keeper hands the log pipes back.
async fn resume_after_keeper(os: Os, logger: Weak<Logger>) {
    loop {
        os.log_turn().await;
        let Some(logger) = logger.upgrade() else { return };
        logger.poll_all();
    }
}

/// A weak reference through which a sink thread records events of its own, such as a write failure.
#[derive(Clone, Debug, Default)]
struct EventCallback(Arc<OnceLock<Weak<Inner>>>);

impl EventCallback {
    fn note(&self, path: &str, kind: EventKind, text: String) {
        self.record(FactLine::plain(clock::wall(), 0, path, 0, kind, text));
    }

    /// Records an event about the file `subject`.
    fn note_about(&self, subject: String, path: &str, kind: EventKind, text: String) {
        self.record(
            FactLine::plain(clock::wall(), 0, path, 0, kind, text)
                .with_part(Marks { subject: Some(&subject), ..Marks::default() }),
        );
    }

    fn record(&self, event: FactLine) {
        if let Some(record) = self.0.get().and_then(Weak::upgrade) {
            record.record_event(event);
            record.flush_events();
        }
    }
}

impl Inner {
    /// Returns the source for one pipe of a child, and creates it on first use. Returns `None` if
    /// the output is not captured.
    fn get_or_open_source(
        self: &Arc<Inner>,
        worker: &WorkerPlan,
        path: &str,
        name: Option<StreamName>,
    ) -> io::Result<Option<Arc<Source>>> {
        // A `ready.log` probe and supervisord's other destinations need output that is otherwise
        // discarded.
        let is_needed = matches!(worker.ready, Some(Probe::Log(_))) || worker.supervisord.is_some();
        if worker.output == Output::Null && !is_needed {
            return Ok(None);
        }

        let pipe = if name == Some(StreamName::Stderr) {
            StreamName::Stderr.pipe_name(path)
        } else {
            path.to_owned()
        };
        let mut streams = self.streams.locked();
        if let Some(source) = streams.by_path.get(pipe.as_str()) {
            source.set_ready_probe(worker.ready.as_ref());
            return Ok(Some(source.clone()));
        }

        let mut reader = PipeReader::new(LogPipe::open(&self.places.run, &pipe, self.os.as_ref())?);
        let is_small = worker.supervisord.is_some() && worker.raw_output;
        if is_small {
            reader.pipe.shrink(output::backpressure::SMALL_WINDOW);
        }
        // If this fails, the keeper counts what it has to drop while no daemon is running.
        let _ = reader.pipe.set_overflow(worker.log_overflow());
        let mut ring = Ring::new(self.places.settings.memory_lines.bytes());
        let seconds = LineSeconds::of(&self.places.run, &pipe);
        // If the old lines cannot be read, they are simply not shown.
        let _ = reader.restore(&mut ring, &streams.saved.remove(&pipe), &seconds);

        streams.last_token += 1;
        let source = Arc::new(Source {
            path: Arc::from(path),
            name,
            token: streams.last_token,
            reader: Mutex::new(reader),
            ring: Mutex::new(ring),
            waiters: Mutex::default(),
            losses: LossCount::open(&self.places.run, &pipe),
            opened: clock::wall(),
            first_line: AtomicU64::new(0),
            sinks: self.sinks.for_worker(worker, path, name),
            is_discarded: worker.output == Output::Null,
            backpressure: Backpressure::new(
                worker.log_overflow(),
                self.places.settings.flush_within.0,
                streams.last_token,
                &self.logger,
                is_small,
            ),
            program: worker.supervisord.clone(),
        });
        source.set_ready_probe(worker.ready.as_ref());
        streams.by_path.insert(Arc::from(pipe), source.clone());

        let splitter = LineSplitter::new(
            source.clone(),
            self.sinks.clone(),
            self.lines.clone(),
            worker.log_rate_limit,
            seconds,
        );
        self.logger.add(splitter);
        Ok(Some(source))
    }

    fn record_event(&self, mut line: FactLine) {
        woodward_model::util::secrets::hide_string(&mut line.text);
        for value in line.fields.values_mut() {
            woodward_model::util::secrets::hide_json(value);
        }

        if line.path.is_empty() {
            self.track_storage_problem(&line);
        }
        #[cfg(feature = "full")]
        self.tally.locked().count(&line, clock::now());

        let mut store = self.store.locked();
        line.seq = store.next_seq();
        let line = Arc::new(line);
        if let Some(observer) = self.observer.get() {
            observer.observe(&line);
        }
        // Send under the lock, so that followers and sinks see events in order. A send error only
        // means that there are no followers.
        if self.facts.receiver_count() > 0 {
            let _ = self.facts.send(line.clone());
        }

        let mut pending = self.pending.locked();
        if pending.facts.is_empty() {
            let (count, bytes) = pending.previous_size;
            pending.facts.reserve(count);
            pending.lines.reserve(bytes);
        }
        let fields = history::encode(&line, &mut pending.lines);
        store.push(&line, fields);
        pending.facts.push(line);
    }

    fn track_storage_problem(&self, line: &FactLine) {
        let (subject, has_failed) = match line.event_kind() {
            EventKind::HistoryLost | EventKind::HistoryBack => {
                (losses::HISTORY, line.has_kind(EventKind::HistoryLost))
            }
            EventKind::NotKept | EventKind::KeptAgain => {
                (line.marks().subject.unwrap_or_default(), line.has_kind(EventKind::NotKept))
            }
            _ => return,
        };
        if has_failed {
            self.storage_problems.locked().insert(subject.to_owned(), line.text.clone());
        } else {
            self.storage_problems.locked().remove(subject);
        };
    }

    fn flush_events(&self) {
        // Hold this lock to the end, so that batches from different threads stay in order.
        let mut recent = self.recent.locked();
        let (facts, lines) = self.pending.locked().take();
        if facts.is_empty() {
            return;
        }
        recent.append(&lines);
        let begins_overflow = self.sinks.send_events(facts, lines);

        drop(recent);
        if begins_overflow {
            self.sinks.callback.report_overflow(None);
        }
    }
}
