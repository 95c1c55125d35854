//! Routes output lines and events to their destinations: the journal, the console, log files and the history.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tracing::Dispatch;

use super::console::{self, Console, Out};
use super::device::Device;
use super::diagnostics::Diagnostics;
use super::fact::FactLine;
use super::files::{self, Files};
use super::journal::{self, Journal};
use super::log_file::LogFile;
use super::logger::Logger;
use super::recent::Earlier;
use super::stream::{Batch, Sink};
use super::{Back, Places, history, lock, mounts};
use crate::plan::{Output, WorkerPlan};
use crate::settings;

type ToDisk = Arc<Device<files::Job>>;

/// The sink threads of this daemon.
#[derive(Debug)]
pub(super) struct Sinks {
    journal: Option<Arc<Device<journal::Job>>>,
    console: Arc<Device<console::Job>>,
    /// Whether woodward may write to the console when the tree file does not ask for it. It is false when
    /// woodward is embedded.
    ours: bool,
    /// Whether the console is a terminal. It then gets the same lines and events as the journal.
    terminal: bool,
    /// The thread that writes the history.
    history: Option<Device<files::Job>>,
    /// The threads that write log files, by mount point.
    files: Mutex<BTreeMap<PathBuf, ToDisk>>,
    /// The log files that are in use, by path.
    logs: Mutex<BTreeMap<PathBuf, (Weak<LogFile>, ToDisk)>>,
    bound: usize,
    logger: Weak<Logger>,
    back: Back,
    /// The number of events and diagnostics that the journal's queue refused.
    unsent: Arc<AtomicU64>,
    /// The subscriber for woodward's own diagnostics.
    own: Dispatch,
}

impl Sinks {
    /// Starts the threads for the console and, if they are in use, the journal and the history.
    pub(super) fn start(places: &Places, logger: &Arc<Logger>, back: &Back) -> io::Result<Sinks> {
        let room = || room(Arc::downgrade(logger));
        let settings = &places.settings;
        let bound = settings.memory_queue.bytes();
        let unsent = Arc::new(AtomicU64::new(0));
        let wanted = match settings.journal {
            settings::Journal::Auto => places.journal.exists(),
            settings::Journal::On => true,
            settings::Journal::Off => false,
        };
        let journal = match wanted {
            true => Some(Journal::open(&places.journal, unsent.clone(), back.clone())?),
            false => None,
        };
        let journal = journal.map(|journal| Device::start("journal", bound, journal, room())).transpose()?;
        let journal = journal.map(Arc::new);
        let history = places.history.as_deref().map(|history| history::open(history, settings));
        let history = history.map(|history| Files::of_history(history, bound, back.clone()));
        let history = history.map(|files| Device::start("history", bound, files, room())).transpose()?;
        let console = Console::new(settings.format);
        let ours = places.console;
        let terminal = ours && console.is_terminal();
        let console = Arc::new(Device::start("console", bound, console, room())?);
        let looked_at = Some(console.clone()).filter(|_| terminal || (ours && journal.is_none()));
        let to = journal.as_ref().map(|journal| (journal.clone(), unsent.clone()));
        let own = Diagnostics::new(to, looked_at, settings.log_level);
        Ok(Sinks {
            unsent,
            own: Dispatch::new(own),
            journal,
            ours,
            terminal,
            console,
            history,
            files: Mutex::default(),
            logs: Mutex::default(),
            bound,
            logger: Arc::downgrade(logger),
            back: back.clone(),
        })
    }

    /// Returns the sinks for a worker's `output` key, given the destinations that are available.
    pub(super) fn of(&self, worker: &WorkerPlan) -> Vec<Sink> {
        match &worker.output {
            Output::Null => Vec::new(),
            Output::Inherit => vec![Sink::Console(Out::Output)],
            Output::Auto | Output::Journal if self.journal.is_none() && !self.ours => Vec::new(),
            Output::Auto | Output::Journal if self.journal.is_none() => vec![Sink::Console(Out::Error)],
            Output::Auto if self.terminal => vec![Sink::Journal, Sink::Console(Out::Error)],
            Output::Auto | Output::Journal => vec![Sink::Journal],
            Output::File { file, max_size, keep } => match self.log(file) {
                Ok((log, device)) => vec![Sink::File(log.share(worker, *max_size, *keep), device)],
                Err(error) => {
                    let text = format!("cannot start a thread for {}: {error}", file.display());
                    self.back.note("", "output_lost", text);
                    vec![Sink::Console(Out::Error)]
                }
            },
        }
    }

    /// Returns the log file at this path and its thread. Other services may already write to it.
    fn log(&self, file: &Path) -> io::Result<(Arc<LogFile>, ToDisk)> {
        let mut logs = lock(&self.logs);
        // Prune only occasionally. With thousands of services, pruning every time takes as long as starting
        // them.
        if logs.len().is_power_of_two() {
            logs.retain(|_, (log, _)| log.strong_count() > 0);
        }
        if let Some((log, device)) = logs.get(file)
            && let Some(log) = log.upgrade()
        {
            return Ok((log, device.clone()));
        }
        let device = self.device_of(file)?;
        let log = Arc::new(LogFile::new(file.to_owned()));
        logs.insert(file.to_owned(), (Arc::downgrade(&log), device.clone()));
        Ok((log, device))
    }

    /// Asks every log file to reopen itself if it has been moved or deleted.
    pub(super) fn look_at_files(&self) {
        for (log, device) in lock(&self.logs).values() {
            if let Some(log) = log.upgrade() {
                device.send(files::Job::Look(log), 0);
            }
        }
    }

    /// Returns the thread for the file system that contains `file`, and starts it if necessary. The file
    /// system is not accessed, because it may hang.
    fn device_of(&self, file: &Path) -> io::Result<ToDisk> {
        let mount = mounts::of(file);
        let mut devices = lock(&self.files);
        if let Some(device) = devices.get(&mount) {
            return Ok(device.clone());
        }
        let work = Files::new(self.back.clone());
        let device = Arc::new(Device::start("files", self.bound, work, room(self.logger.clone()))?);
        devices.insert(mount, device.clone());
        Ok(device)
    }

    /// Returns whether all of these sinks would accept lines now.
    pub(super) fn have_room(&self, sinks: &[Sink]) -> bool {
        sinks.iter().all(|sink| match sink {
            Sink::Journal => self.journal.as_ref().is_none_or(|journal| journal.has_room()),
            Sink::Console(_) => self.console.has_room(),
            Sink::File(_, device) => device.has_room(),
        })
    }

    /// Queues a batch for all sinks of its child. Returns the number of lines that were refused.
    pub(super) fn pass(&self, batch: Batch) -> u64 {
        let bytes = batch.bytes.len();
        // Losing a piece of a long line counts as one lost line.
        let lines = batch.lines.max(u64::from(bytes > 0));
        let batch = Arc::new(batch);
        let mut lost = 0;
        for sink in &batch.source.sinks {
            let taken = match sink {
                Sink::Journal => match &self.journal {
                    Some(journal) => journal.send(journal::Job::Lines(batch.clone()), bytes),
                    None => false,
                },
                Sink::Console(out) => self.console.send(console::Job::Lines(*out, batch.clone()), bytes),
                Sink::File(share, device) => {
                    device.send(files::Job::Lines(share.clone(), batch.clone()), bytes)
                }
            };
            lost += if taken { 0 } else { lines };
        }
        lost
    }

    /// Adds to the history those events of earlier daemons of this boot that it lacks. They are given oldest
    /// first.
    pub(super) fn earlier(&self, facts: Vec<Earlier>) {
        if let Some(history) = &self.history {
            history.send(files::Job::Earlier(facts), 0);
        }
    }

    /// Queues events for the history, the journal and the console. `lines` is their encoding for the history.
    /// Events that a queue refuses are still in memory. Losses on the console are not counted.
    pub(super) fn facts(&self, facts: Vec<FactLine>, lines: Vec<u8>) {
        let (count, bytes) = (facts.len() as u64, lines.len());
        if let Some(history) = &self.history {
            history.send(files::Job::Facts(lines), bytes);
        }
        let facts = Arc::new(facts);
        if let Some(journal) = &self.journal
            && !journal.send(journal::Job::Facts(facts.clone()), bytes)
        {
            self.unsent.fetch_add(count, Ordering::Relaxed);
        }
        if self.terminal || (self.ours && self.journal.is_none()) {
            self.console.send(console::Job::Facts(facts), bytes);
        }
    }

    /// Returns the subscriber for woodward's own diagnostics.
    pub(super) fn own(&self) -> Dispatch {
        self.own.clone()
    }

    /// Makes the next flush wait until journald has processed all records. Call this after the last record.
    pub(super) fn last(&self) {
        if let Some(journal) = &self.journal {
            journal.send(journal::Job::Last, 0);
        }
    }

    /// Resolves when everything queued so far has been written.
    pub(super) async fn flushed(&self) {
        if let Some(journal) = &self.journal {
            let _ = journal.flushed().await;
        }
        let _ = self.console.flushed().await;
        if let Some(history) = &self.history {
            let _ = history.flushed().await;
        }
        self.files_flushed().await;
    }

    /// Returns whether output can go to the journal.
    #[cfg(feature = "full")]
    pub(super) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Resolves when the lines queued so far are in their log files.
    pub(super) async fn files_flushed(&self) {
        let devices: Vec<_> = lock(&self.files).values().cloned().collect();
        for device in devices {
            let _ = device.flushed().await;
        }
    }
}

/// Returns the callback with which a sink thread tells the logger that it has space again.
fn room(logger: Weak<Logger>) -> impl Fn() + Send + 'static {
    move || {
        if let Some(logger) = logger.upgrade() {
            logger.look_at_blocked();
        }
    }
}
