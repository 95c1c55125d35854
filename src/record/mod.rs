//! Everything observable that woodward writes: facts, the lines of its children, the history.
//!
//! ```text
//! kernel ──► fact ──► memory, run state ┬──► history (disk)
//!                                       ├──► journal, or console
//!                                       └──► followers
//! child ──► FIFO ──► segment ──► logger: lines ──► ring (memory)
//!                                       ├──► journal, console or file
//!                                       └──► followers, readiness by log
//! ```
//!
//! Nothing in this room ever makes a child or the daemon wait: what is slow (disk, journal, console) has a thread of its
//! own behind a bounded queue, and what does not fit is dropped, counted, and shown in the stream it is missing from.

mod access;
pub mod availability;
pub(crate) mod condition;
pub mod console;
mod device;
pub mod fact;
mod files;
pub mod format;
mod line_splitter;
/// Its name in version 0.1.
#[doc(hidden)]
pub use format as words;
mod diagnostics;
pub mod history;
mod journal;
pub mod kinds;
mod last_lines;
mod ledger;
mod log_file;
mod logger;
mod mounts;
mod older;
mod packed;
mod rate;
pub mod recent;
mod ring;
mod rotate;
mod sinks;
pub(crate) mod spans;
pub mod steady;
#[cfg(feature = "full")]
pub(crate) mod stores;
mod stream;
#[cfg(feature = "full")]
pub mod tally;
#[cfg(test)]
mod tests;
pub mod view;
pub mod why;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::broadcast;

use crate::os::pipe::LogPipe;
use crate::os::{Os, clock};
use crate::plan::{Output, Probe, WorkerPlan};
use crate::settings::Settings;
use fact::FactLine;
use kinds::FactKind;
use last_lines::LineTimes;
use ledger::Ledger;
use line_splitter::LineSplitter;
use logger::Logger;
use recent::Recent;
use ring::Ring;
use sinks::Sinks;
pub use stream::Stream;
use stream::{Intake, Name, Source};
#[cfg(feature = "full")]
use tally::{Counts, Tally};
use view::View;
use why::{Known, Why};

/// Facts and lines that a slow follower may be behind before it misses some.
const FOLLOWER_QUEUE: usize = 1024;
/// For as many facts at once, and bytes of their lines, room is made beforehand.
const MANY: (usize, usize) = (64, 16 << 10);
/// Longest that an answer waits for the logger.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Where a daemon records.
#[derive(Clone, Debug)]
pub struct Places {
    /// Run state, dies with the boot: log pipes and segments.
    pub run: PathBuf,
    /// History; `None`: kept in memory only.
    pub history: Option<PathBuf>,
    /// The journal's socket for native records; the journal is there if this is. [`JOURNAL`] but in tests.
    pub journal: PathBuf,
    /// How much is kept, and how it looks.
    pub settings: Settings,
    /// Standard output and error are woodward's to write to; false inside another program.
    pub console: bool,
}

impl Places {
    /// The usual journal, default settings.
    pub fn new(run: PathBuf, history: Option<PathBuf>) -> Places {
        Places { run, history, journal: PathBuf::from(JOURNAL), settings: Settings::default(), console: true }
    }
}

/// Where journald listens.
pub const JOURNAL: &str = "/run/systemd/journal/socket";

/// Who asks, for the record.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Who {
    /// Login name or uid.
    pub by: String,
    /// What they wrote with it (`hold -m`).
    pub text: Option<String>,
}

impl std::fmt::Display for Who {
    /// `ana: "mirror is being moved"`.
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
    /// Grows by one with each line of this child.
    pub seq: u64,
    /// When it was read, in milliseconds since 1970, UTC. 0 means that the time is unknown.
    pub at: u64,
    /// Path of the child.
    pub path: String,
    /// Of which generation.
    pub generation: u64,
    /// Without the newline; bytes that are not UTF-8 are replaced.
    pub text: String,
    /// `stdout` or `stderr`, where the tree keeps them apart; the lines of each are numbered by themselves.
    #[serde(default)]
    pub stream: Option<String>,
}

/// The record of one daemon. Cheap to clone; no call blocks.
#[derive(Clone, Debug)]
pub struct Record(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    places: Places,
    os: Option<Os>,
    ledger: Mutex<Ledger>,
    #[cfg(feature = "full")]
    tally: Mutex<Tally>,
    recent: Mutex<Recent>,
    /// Facts that are in memory only so far.
    fresh: Mutex<Fresh>,
    facts: broadcast::Sender<Arc<FactLine>>,
    streams: Mutex<Streams>,
    lines: broadcast::Sender<Arc<Line>>,
    logger: Arc<Logger>,
    sinks: Arc<Sinks>,
}

/// Facts, and how the history has them.
#[derive(Debug, Default)]
struct Fresh {
    facts: Vec<FactLine>,
    lines: Vec<u8>,
    /// How many there were the last time, and how long their lines: many restarts at once make as many again.
    usual: (usize, usize),
}

impl Fresh {
    fn take(&mut self) -> (Vec<FactLine>, Vec<u8>) {
        if !self.facts.is_empty() {
            self.usual = (self.facts.len().min(MANY.0), self.lines.len().min(MANY.1));
        }
        (std::mem::take(&mut self.facts), std::mem::take(&mut self.lines))
    }
}

#[derive(Debug, Default)]
struct Streams {
    /// By the names of their pipes: that of standard output is the path.
    by_path: BTreeMap<Arc<str>, Arc<Source>>,
    /// Number of the last one with the logger.
    last: u64,
    /// The times that the previous daemon saved, for pipes that are not open yet.
    saved: LineTimes,
}

impl Streams {
    /// Those of these children and everything below them; none: all.
    fn of(&self, paths: &[String]) -> impl Iterator<Item = &Arc<Source>> {
        self.by_path.values().filter(move |source| {
            paths.is_empty() || paths.iter().any(|path| format::is_within(&source.path, path))
        })
    }
}

impl Record {
    /// Opens the history and the places for logs, starts the threads. Must be called inside the tokio runtime.
    ///
    /// `os`: the keeper shares the log pipes and drains them while the daemon is away; `None`: nobody does.
    pub fn open(places: Places, os: Option<Os>) -> io::Result<Record> {
        let back = Back::default();
        let logger = Arc::new(Logger::start()?);
        let settings = &places.settings;
        let mut ledger = Ledger::new(settings);
        let (recent, earlier) = Recent::open(&places.run, settings.memory_facts.0, &mut ledger);
        let inner = Arc::new(Inner {
            sinks: Arc::new(Sinks::start(&places, &logger, &back)?),
            logger,
            ledger: Mutex::new(ledger),
            #[cfg(feature = "full")]
            tally: Mutex::default(),
            recent: Mutex::new(recent),
            fresh: Mutex::default(),
            streams: Mutex::new(Streams { saved: LineTimes::take(&places.run), ..Streams::default() }),
            places,
            os,
            facts: broadcast::Sender::new(FOLLOWER_QUEUE),
            lines: broadcast::Sender::new(FOLLOWER_QUEUE),
        });
        let _ = back.0.set(Arc::downgrade(&inner));
        let follows = !earlier.is_empty();
        inner.sinks.earlier(earlier);
        if let Some(os) = &inner.os {
            tokio::spawn(take_over(os.clone(), Arc::downgrade(&inner.logger)));
        }
        let text =
            format!("daemon started, woodward {}, pid {}", env!("CARGO_PKG_VERSION"), std::process::id());
        let started = FactLine::note(clock::wall(), 0, "", 0, FactKind::DaemonStarted.name(), text);
        let started = match clock::boot() {
            Some(boot) => started.with("boot", boot),
            None => started,
        };
        // Whether numbers of facts and incidents go on after those of an earlier daemon.
        inner.fact(if follows { started.with("follows", true) } else { started });
        inner.keep();
        Ok(Record(inner))
    }

    /// Records a fact; its `seq` is filled in here. It is in memory at once, and everywhere else with the next
    /// [`Record::keep`].
    pub fn fact(&self, line: FactLine) {
        self.0.fact(line);
    }

    /// Facts recorded since the last time go to the run state, the history, the journal: once per turn of the kernel, before
    /// anybody is answered, so that many facts cost one system call each.
    pub fn keep(&self) {
        self.0.keep();
    }

    /// Facts kept in memory about `path` and everything below it (`""`: all), oldest first.
    pub fn facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        lock(&self.0.ledger).within(path).into_iter().map(Arc::new).collect()
    }

    /// The same by the clock as it is now: it may have been set since.
    pub fn steady_facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        lock(&self.0.ledger).steady_within(path).into_iter().map(Arc::new).collect()
    }

    /// All facts there are: the history of all daemons, or, if none is kept, what is in memory. Reading it may take
    /// a while, and a thread of its own.
    pub async fn history(&self) -> Vec<FactLine> {
        self.keep();
        let _ = tokio::time::timeout(TIMEOUT, self.0.sinks.flushed()).await;
        let read = match self.0.places.history.clone() {
            Some(dir) => {
                // What a full or slow disk has not got stands in the run state.
                let run = self.0.places.run.clone();
                tokio::task::spawn_blocking(move || history::read_with(Some(&dir), Some(&run))).await.ok()
            }
            None => None,
        };
        match read {
            Some(Ok(facts)) if !facts.is_empty() => facts,
            _ => lock(&self.0.ledger).within(""),
        }
    }

    /// Takes `tracing` events as woodward's own diagnostics: for the daemon to make it the program's.
    pub fn diagnostics(&self) -> tracing::Dispatch {
        self.0.sinks.own()
    }

    /// The greatest number of an incident that this or an earlier daemon of this boot has recorded and that is still known:
    /// the next one's has to be greater.
    pub fn last_incident(&self) -> u64 {
        lock(&self.0.ledger).last_incident()
    }

    /// Up to which fact people have been told what concerns them, by this or an earlier daemon of this boot.
    #[cfg(feature = "full")]
    pub(crate) fn told(&self) -> Option<u64> {
        recent::told(&self.0.places.run)
    }

    /// Up to this one they have.
    #[cfg(feature = "full")]
    pub(crate) fn set_told(&self, seq: u64) {
        recent::set_told(&self.0.places.run, seq);
    }

    /// What was counted of one child since this daemon's start.
    #[cfg(feature = "full")]
    pub fn counts(&self, path: &str) -> Counts {
        lock(&self.0.tally).of(path)
    }

    /// Facts from now on.
    pub fn follow_facts(&self) -> broadcast::Receiver<Arc<FactLine>> {
        self.0.facts.subscribe()
    }

    /// `why PATH`: from facts, view and last lines. `zone`: seconds east of Greenwich, for times of day.
    pub fn why(&self, path: &str, view: &View, zone: i32) -> Why {
        let facts = {
            let ledger = lock(&self.0.ledger);
            let mut incidents: Vec<u64> = ledger.within(path).iter().map(|fact| fact.incident).collect();
            // What belongs to none: harm on purpose.
            incidents.push(0);
            steady::steady(ledger.of_incidents(&incidents))
        };
        let rows: Vec<_> = view.rows().collect();
        let known = Known { path, facts: &facts, rows: &rows, lines: &[], now: clock::wall(), zone };
        why::explain_with(&known, |ended| self.lines(&[ended.to_owned()], usize::MAX))
    }

    /// The stream of one child; made at its first start, the same one for all its generations.
    pub fn stream(&self, worker: &WorkerPlan, path: &str) -> io::Result<Stream> {
        let inner = &self.0;
        let source = inner.source(worker, path, worker.separate_errors.then_some(Name::Output))?;
        let errors = match worker.separate_errors {
            true => inner.source(worker, path, Some(Name::Errors))?,
            false => None,
        };
        Ok(Stream { source, errors, logger: inner.logger.clone() })
    }

    /// Whether an earlier daemon has left lines of this child.
    pub fn has_lines(&self, path: &str) -> bool {
        [path.to_owned(), Name::Errors.pipe(path)]
            .iter()
            .any(|pipe| LogPipe::has_lines(&self.0.places.run, pipe))
    }

    /// Where a child writes its output to; `None`: its output is not captured, or it was never started.
    pub fn writer(&self, path: &str) -> Option<Arc<OwnedFd>> {
        let source = lock(&self.0.streams).by_path.get(path)?.clone();
        Some(source.writer())
    }

    /// The child is no more: its streams are read to the end and its pipes removed.
    pub fn forget(&self, path: &str) {
        #[cfg(feature = "full")]
        lock(&self.0.tally).forget(path);
        for pipe in [path.to_owned(), Name::Errors.pipe(path)] {
            if let Some(source) = lock(&self.0.streams).by_path.remove(pipe.as_str()) {
                self.0.logger.remove(source.token);
                LogPipe::remove(&self.0.places.run, &pipe);
            }
        }
    }

    /// Resolves when [`Record::lines`] has what these children have written until now: they may have just ended.
    pub async fn read_out(&self, paths: &[String]) {
        let tokens = lock(&self.0.streams).of(paths).map(|source| source.token).collect();
        let _ = tokio::time::timeout(TIMEOUT, self.0.logger.read_out(tokens)).await;
    }

    /// The last `n` lines of these children and everything below them, in order of time.
    pub fn lines(&self, paths: &[String], n: usize) -> Vec<Arc<Line>> {
        let streams = lock(&self.0.streams);
        let (mut lines, mut since) = (Vec::new(), 0);
        let keep_last = |lines: &mut Vec<(ring::Read, Line)>| {
            // The clock for people may have been set back since the oldest were read.
            lines.sort_by_key(|(read, line)| (*read, line.at));
            lines.drain(..lines.len().saturating_sub(n));
        };
        for source in streams.of(paths) {
            lines.extend(source.last(n, since));
            // Of thousands of services few have lines among the last: the others are not copied.
            if lines.len() / 2 > n {
                keep_last(&mut lines);
                since = lines.first().map_or(0, |(read, _)| *read);
            }
        }
        keep_last(&mut lines);
        lines.into_iter().map(|(_, line)| Arc::new(line)).collect()
    }

    /// Lines of one child dropped so far.
    pub fn dropped(&self, path: &str) -> u64 {
        let streams = lock(&self.0.streams);
        let errors = Name::Errors.pipe(path);
        let both = [path, &errors].into_iter().filter_map(|pipe| streams.by_path.get(pipe));
        both.map(|source| source.dropped.load(Ordering::Relaxed)).sum()
    }

    /// Lines from now on, of all children.
    pub fn follow_lines(&self) -> broadcast::Receiver<Arc<Line>> {
        self.0.lines.subscribe()
    }

    /// Resolves when what children wrote before is in [`Record::lines`]; soon, or after two seconds.
    pub async fn settled(&self) {
        let _ = tokio::time::timeout(TIMEOUT, self.0.logger.settled()).await;
    }

    /// Log files that were moved or deleted are opened anew, also those of services that write nothing.
    pub fn look_at_files(&self) {
        self.0.sinks.look_at_files();
    }

    /// The daemon ends: resolves when all lines and facts are where they belong, or after `flush_within` of the
    /// settings: a disk that hangs does not keep it.
    pub async fn close(&self) {
        self.keep();
        self.settled().await;
        self.0.sinks.last();
        self.written().await;
    }

    /// Saves the times of the last lines for the daemon that replaces this one.
    pub(crate) fn save_line_times(&self) {
        let mut times = LineTimes::default();
        lock(&self.0.streams).by_path.iter().for_each(|(pipe, source)| times.add(pipe, source));
        times.save(&self.0.places.run);
    }

    /// The same, though more may come.
    pub(crate) async fn flush(&self) {
        self.keep();
        self.settled().await;
        self.written().await;
    }

    async fn written(&self) {
        let _ = tokio::time::timeout(self.0.places.settings.flush_within.0, self.0.sinks.flushed()).await;
    }
}

/// Whenever the keeper hands the log pipes back, what it has read is looked at.
async fn take_over(os: Os, logger: Weak<Logger>) {
    loop {
        os.log_turn().await;
        let Some(logger) = logger.upgrade() else { return };
        logger.look_at_all();
    }
}

/// The way back from a device to the facts.
#[derive(Clone, Debug, Default)]
struct Back(Arc<OnceLock<Weak<Inner>>>);

impl Back {
    fn note(&self, path: &str, kind: &str, text: String) {
        if let Some(record) = self.0.get().and_then(Weak::upgrade) {
            record.fact(FactLine::note(clock::wall(), 0, path, 0, kind, text));
            record.keep();
        }
    }
}

impl Inner {
    /// What reads one pipe of a child; made when it is first asked for. `None`: its output is not captured.
    fn source(
        self: &Arc<Inner>,
        worker: &WorkerPlan,
        path: &str,
        name: Option<Name>,
    ) -> io::Result<Option<Arc<Source>>> {
        // Readiness by a line needs the lines, whether they go anywhere or not.
        if worker.output == Output::Null && !matches!(worker.ready, Some(Probe::Log(_))) {
            return Ok(None);
        }
        let pipe = if name == Some(Name::Errors) { Name::Errors.pipe(path) } else { path.to_owned() };
        let mut streams = lock(&self.streams);
        if let Some(source) = streams.by_path.get(pipe.as_str()) {
            source.set_ready(worker.ready.as_ref());
            return Ok(Some(source.clone()));
        }
        let intake = Intake::new(LogPipe::open(&self.places.run, &pipe, self.os.as_ref())?);
        let mut ring = Ring::new(self.places.settings.memory_lines.bytes());
        // What cannot be read is not shown.
        let _ = intake.restore(&mut ring, &streams.saved.remove(&pipe));
        streams.last += 1;
        let source = Arc::new(Source {
            path: Arc::from(path),
            name,
            token: streams.last,
            intake: Mutex::new(intake),
            ring: Mutex::new(ring),
            waiters: Mutex::default(),
            dropped: AtomicU64::new(0),
            #[cfg(feature = "full")]
            opened: clock::wall(),
            first_line: AtomicU64::new(0),
            sinks: self.sinks.of(worker),
        });
        source.set_ready(worker.ready.as_ref());
        streams.by_path.insert(Arc::from(pipe), source.clone());
        let splitter =
            LineSplitter::new(source.clone(), self.sinks.clone(), self.lines.clone(), worker.log_rate_limit);
        self.logger.add(splitter);
        Ok(Some(source))
    }

    fn fact(&self, mut line: FactLine) {
        line.text = crate::secrets::hide(&[], &line.text);
        line.fields.values_mut().for_each(crate::secrets::hide_json);
        #[cfg(feature = "full")]
        lock(&self.tally).count(&line, clock::now());
        let mut ledger = lock(&self.ledger);
        line.seq = ledger.next();
        // Under the lock, so that followers and devices see facts in their order. Without followers it is nobody's loss.
        if self.facts.receiver_count() > 0 {
            let _ = self.facts.send(Arc::new(line.clone()));
        }
        let mut fresh = lock(&self.fresh);
        if fresh.facts.is_empty() {
            let usual = fresh.usual;
            fresh.facts.reserve(usual.0);
            fresh.lines.reserve(usual.1);
        }
        history::encode(&line, &mut fresh.lines);
        ledger.push(&line);
        fresh.facts.push(line);
    }

    fn keep(&self) {
        // Held to the end: what another thread keeps meanwhile comes after it.
        let mut recent = lock(&self.recent);
        let (facts, lines) = lock(&self.fresh).take();
        if facts.is_empty() {
            return;
        }
        recent.append(&lines);
        self.sinks.facts(facts, lines);
    }
}

/// A panic under one of these locks leaves nothing half-done that another could trip over.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
