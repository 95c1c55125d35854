//! Routes output lines and events to their destinations: the journal, the console, log files and
//! the history.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tracing::Dispatch;
use woodward_model::plan::supervisord::DropIn;
use woodward_model::plan::{Output, Overflow, Stamp, WorkerPlan};
use woodward_model::util::mounts;
use woodward_model::util::sync::Locked;

use super::console::{self, Console, StdStream};
use super::detached_log;
use super::diagnostics::Diagnostics;
use super::journal::{self, JournalWriter};
use super::sink_thread::{Queue, SinkThread};
use super::supervisord::{self, Entry};
use crate::record::events::fact::FactLine;
use crate::record::events::history;
use crate::record::events::kinds::EventKind;
use crate::record::events::recent::InheritedEvent;
use crate::record::files::file_writer::{self, FileThreads};
use crate::record::files::history_writer::{self, HistoryWriter};
use crate::record::files::log_file::LogFile;
use crate::record::output::logger::Logger;
use crate::record::output::stream::{Batch, Sink, Source, StreamName};
use crate::record::{EventCallback, Places};
use crate::settings::{self, Level};

type FileThread = Arc<SinkThread<file_writer::Job>>;

/// The sink threads of this daemon.
#[derive(Debug)]
pub(in crate::record) struct Sinks {
    journal: Option<Arc<SinkThread<journal::Job>>>,
    console: Arc<SinkThread<console::Job>>,
    /// The thread for standard output, if that has a reader of its own. It is started when it is
    /// first needed.
    stdout: OnceLock<Option<SinkThread<console::Job>>>,
    format: settings::Format,
    /// How long a destination may accept nothing before nothing waits for it.
    flush_within: Duration,
    /// Whether a task checks the destinations for stalls.
    pub(super) is_watched: AtomicBool,
    /// The log of `run -d`, beside which the services have their own files.
    detached_log: Option<PathBuf>,
    /// The thread that writes those files.
    detached_thread: OnceLock<FileThread>,
    /// Whether woodward may write to the console when the tree file does not ask for it. It is
    /// false when woodward is embedded.
    owns_console: bool,
    /// Whether the console gets the same lines and events as the journal, as a terminal does.
    terminal: bool,
    /// The thread that writes the history.
    history: Option<SinkThread<history_writer::Job>>,
    /// The number of events that the history's queue has refused since it was last empty.
    refused: Arc<AtomicU64>,
    /// The threads that write log files, by mount point.
    files: Mutex<BTreeMap<PathBuf, FileThread>>,
    /// The log files that are in use, by path.
    logs: Mutex<BTreeMap<PathBuf, (Weak<LogFile>, FileThread)>>,
    queue_capacity: usize,
    logger: Weak<Logger>,
    pub(in crate::record) callback: EventCallback,
    /// The number of events and diagnostics that the journal's queue refused.
    unsent: Arc<AtomicU64>,
    /// The subscriber for woodward's own diagnostics.
    diagnostics: Dispatch,
    pub(super) supervisord: supervisord::Destinations,
}

/// Returns whether this user could not read its own records. A volatile journal has no files for
/// single users.
pub fn is_journal_unreadable() -> bool {
    let is_denied = |directory: &std::path::PathBuf| {
        let access =
            nix::unistd::access(&directory.join("system.journal"), nix::unistd::AccessFlags::R_OK);
        // The directory of a journal namespace has its name as an extension.
        directory.extension().is_none() && access == Err(nix::errno::Errno::EACCES)
    };

    !nix::unistd::geteuid().is_root()
        && woodward_model::util::input::list("/run/log/journal".as_ref())
            .unwrap_or_default()
            .iter()
            .any(is_denied)
}

/// Returns whether systemd has connected standard error to the journal.
fn is_in_unit() -> bool {
    let errors =
        nix::sys::stat::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    errors.is_ok_and(|errors| std::env::var("JOURNAL_STREAM").is_ok_and(|stream| stream == errors))
}

impl Sinks {
    /// Starts the threads for the console and, if they are in use, the journal and the history.
    pub(in crate::record) fn start(
        places: &Places,
        logger: &Arc<Logger>,
        callback: &EventCallback,
        drop_in: Option<DropIn>,
        is_init: bool,
    ) -> io::Result<Sinks> {
        let on_space = || space_callback(Arc::downgrade(logger));
        let settings = &places.settings;
        let queue_capacity = settings.memory_queue.bytes();

        let unsent = Arc::new(AtomicU64::new(0));
        let wanted = match settings.journal {
            // The output of a unit would end up in the journal in any case.
            settings::Journal::Auto
                if places.journal == std::path::Path::new(crate::record::JOURNAL)
                    && !is_in_unit() =>
            {
                places.journal.exists() && !is_journal_unreadable()
            }
            settings::Journal::Auto => places.journal.exists(),
            settings::Journal::On => true,
            settings::Journal::Off => false,
        };
        let journal = if wanted {
            let writer = JournalWriter::open(&places.journal, unsent.clone(), callback.clone())?;
            Some(Arc::new(SinkThread::start("journal", queue_capacity, writer, on_space())?))
        } else {
            None
        };

        let refused = Arc::new(AtomicU64::new(0));
        let history = if let Some(directory) = &places.history {
            let file = history::open(directory, settings);
            let writer = HistoryWriter::new(
                file,
                &places.run,
                queue_capacity,
                refused.clone(),
                callback.clone(),
            );
            Some(SinkThread::start("history", queue_capacity, writer, on_space())?)
        } else {
            None
        };

        let mut console = Console::new(settings.format, callback.clone());
        // A drop-in has a selection of its own, and programs that read JSON expect every event.
        let is_verbose = matches!(settings.log_level, Level::Info | Level::Debug | Level::Trace);
        if is_init && drop_in.is_none() && settings.format == settings::Format::Text && !is_verbose
        {
            console = console.without_routine_events();
        }
        let owns_console = places.console;
        let terminal =
            owns_console && (console.is_terminal() || places.copies_to_console && !is_in_unit());
        let console = Arc::new(SinkThread::start("console", queue_capacity, console, on_space())?);

        let prints_diagnostics = terminal || (owns_console && journal.is_none());
        let to_console = prints_diagnostics.then(|| console.clone());
        let to_journal = journal.as_ref().map(|journal| (journal.clone(), unsent.clone()));
        let diagnostics = Diagnostics::new(to_journal, to_console, settings.log_level);

        Ok(Sinks {
            supervisord: supervisord::Destinations::start(drop_in, queue_capacity)?,
            unsent,
            diagnostics: Dispatch::new(diagnostics),
            journal,
            owns_console,
            terminal,
            console,
            stdout: OnceLock::new(),
            format: settings.format,
            flush_within: settings.flush_within.0,
            is_watched: AtomicBool::new(false),
            detached_log: detached_log::log_in_own_directory(places),
            detached_thread: OnceLock::new(),
            history,
            refused,
            files: Mutex::default(),
            logs: Mutex::default(),
            queue_capacity,
            logger: Arc::downgrade(logger),
            callback: callback.clone(),
        })
    }

    /// Returns the sinks for a worker's `output` key, given the destinations that are available.
    pub(in crate::record) fn for_worker(
        &self,
        worker: &WorkerPlan,
        path: &str,
        stream: Option<StreamName>,
    ) -> Vec<Sink> {
        let is_error_output = stream == Some(StreamName::Stderr) && worker.error_output.is_some();
        let inherited = if is_error_output { StdStream::Error } else { StdStream::Output };
        // One thread must write each of woodward's own streams, or lines mix when the reader is
        // slow.
        let is_own = |file: &Path, name: &str| {
            worker.log_overflow() != Overflow::Drop
                && worker.log_file.stamp == Stamp::None
                && file == Path::new(name)
        };

        match &worker.output {
            Output::File { file, .. } if is_own(file, "/dev/stdout") => {
                vec![Sink::Raw(StdStream::Output)]
            }
            Output::File { file, .. } if is_own(file, "/dev/stderr") => {
                vec![Sink::Raw(StdStream::Error)]
            }
            Output::Null => Vec::new(),
            Output::Inherit if worker.raw_output => vec![Sink::Raw(inherited)],
            Output::Inherit => vec![Sink::Console(inherited)],
            Output::Auto | Output::Journal if self.journal.is_none() && !self.owns_console => {
                Vec::new()
            }
            Output::Auto | Output::Journal if self.journal.is_none() => {
                vec![self.detached_file(worker, path).unwrap_or(Sink::Console(StdStream::Error))]
            }
            Output::Auto if self.terminal => vec![Sink::Journal, Sink::Console(StdStream::Error)],
            Output::Auto | Output::Journal => vec![Sink::Journal],
            Output::File { file, max_size, keep } => match self.get_or_open_log(file, None) {
                Ok((log, device)) => {
                    let handle = log.add_writer(worker, *max_size, *keep);
                    if worker.supervisord.is_some() {
                        device.send(file_writer::Job::Create(handle.clone()), 0);
                    }
                    vec![Sink::File(handle, device)]
                }
                Err(error) => {
                    let text = format!("cannot start a thread for {}: {error}", file.display());
                    self.callback.note("", EventKind::OutputLost, text);
                    vec![Sink::Console(StdStream::Error)]
                }
            },
        }
    }

    /// Returns the own file of the service `path`, if woodward runs in the background.
    fn detached_file(&self, worker: &WorkerPlan, path: &str) -> Option<Sink> {
        let file = detached_log::service_log(self.detached_log.as_deref()?, path)?;
        let (log, device) = self.get_or_open_log(&file, Some(self.format)).ok()?;

        Some(Sink::File(log.add_writer(worker, None, 0), device))
    }

    /// Returns the log file at this path and its thread. Other services may already write to it.
    /// `detached` is the format of a service's own file under `run -d`.
    fn get_or_open_log(
        &self,
        file: &Path,
        detached: Option<settings::Format>,
    ) -> io::Result<(Arc<LogFile>, FileThread)> {
        let mut logs = self.logs.locked();
        // Prune only occasionally. With thousands of services, pruning every time takes as long as
        // starting them.
        if logs.len().is_power_of_two() {
            logs.retain(|_, (log, _)| log.strong_count() > 0);
        }
        if let Some((log, device)) = logs.get(file)
            && let Some(log) = log.upgrade()
        {
            return Ok((log, device.clone()));
        }

        let (log, device) = match detached {
            None => (LogFile::new(file.to_owned()), self.thread_for(file)?),
            Some(format) => {
                (LogFile::for_detached(file.to_owned(), format), self.detached_thread(file)?)
            }
        };
        let log = Arc::new(log);
        logs.insert(file.to_owned(), (Arc::downgrade(&log), device.clone()));
        Ok((log, device))
    }

    /// Like [`Sinks::thread_for`], but reads the mount table only for the first of these files.
    fn detached_thread(&self, file: &Path) -> io::Result<FileThread> {
        if let Some(thread) = self.detached_thread.get() {
            return Ok(thread.clone());
        }
        let thread = self.thread_for(file)?;
        Ok(self.detached_thread.get_or_init(|| thread).clone())
    }

    /// Asks every log file to reopen itself if it has been moved or deleted.
    pub(in crate::record) fn reopen_moved_files(&self) {
        for (log, device) in self.logs.locked().values() {
            if let Some(log) = log.upgrade() {
                device.send(file_writer::Job::Reopen(log), 0);
            }
        }
    }

    /// Returns the thread for the file system that contains `file`, and starts it if necessary. The
    /// file system is not accessed, because it may hang.
    fn thread_for(&self, file: &Path) -> io::Result<FileThread> {
        let mount = mounts::mount_point(&mounts::read().unwrap_or_default(), file).to_owned();
        let mut devices = self.files.locked();
        if let Some(device) = devices.get(&mount) {
            return Ok(device.clone());
        }
        let threads = FileThreads {
            queue_capacity: self.queue_capacity,
            logger: self.logger.clone(),
            callback: self.callback.clone(),
        };
        let device = Arc::new(threads.start_shared()?);
        devices.insert(mount, device.clone());
        Ok(device)
    }

    /// Returns the thread that writes to `out`. A stalled standard output must not hold back the
    /// events on standard error.
    fn console_for(&self, out: StdStream) -> &SinkThread<console::Job> {
        let start = || {
            if console::is_one_stream() {
                return None;
            }
            let console = Console::new(self.format, self.callback.clone());
            SinkThread::start(
                "stdout",
                self.queue_capacity,
                console,
                space_callback(self.logger.clone()),
            )
            .ok()
        };
        if out == StdStream::Output
            && let Some(stdout) = self.stdout.get_or_init(start)
        {
            return stdout;
        }
        &self.console
    }

    /// Queues formatted text for the console.
    pub(super) fn print(&self, out: StdStream, entry: Entry) {
        entry.send(self.console_for(out), |entry| console::Job::Text(out, entry));
    }

    /// Queues a batch for the console. Returns `false` if the queue is full.
    fn send_to_console(&self, out: StdStream, batch: &Arc<Batch>, is_raw: bool) -> bool {
        let job = if is_raw { console::Job::Raw } else { console::Job::Lines };
        self.console_for(out).send_output(job(out, batch.clone()), batch)
    }

    /// Returns the queues through which the output of a pipe passes.
    pub(in crate::record) fn queues<'s>(
        &'s self,
        source: &'s Source,
    ) -> impl Iterator<Item = &'s Queue> {
        let of_sinks = source.sinks.iter().flat_map(move |sink| match sink {
            Sink::Journal => [self.journal.as_deref().map(SinkThread::queue), None],
            Sink::Console(out) | Sink::Raw(out) => [Some(self.console_for(*out).queue()), None],
            Sink::File(handle, device) => {
                [Some(device.queue()), handle.log.own_thread().map(SinkThread::queue)]
            }
        });

        let mut of_copies = [None; 3];
        if source.program.is_some() {
            let own = &self.supervisord;
            let stdout = own.repeats_on_stdout().then(|| self.console_for(StdStream::Output));
            of_copies = [own.activity_queue(), own.syslog_queue(), stdout.map(SinkThread::queue)];
        }
        of_sinks.chain(of_copies).flatten().map(|queue| &**queue)
    }

    /// Returns whether any queue of a pipe is more than half full.
    pub(in crate::record) fn is_crowded(&self, source: &Source) -> bool {
        self.queues(source).any(Queue::is_crowded)
    }

    /// Returns the queue of each destination of output, with a name for messages.
    pub(super) fn destinations(&self) -> Vec<(String, Arc<Queue>)> {
        let stdout = self.stdout.get().and_then(Option::as_ref);
        let fixed = [
            ("the journal", self.journal.as_deref().map(SinkThread::queue)),
            ("the console", Some(self.console.queue())),
            ("woodward's standard output", stdout.map(SinkThread::queue)),
            ("the activity log", self.supervisord.activity_queue()),
            ("syslog", self.supervisord.syslog_queue()),
        ];

        let mut all = Vec::new();
        for (name, queue) in fixed {
            if let Some(queue) = queue {
                all.push((name.to_owned(), queue.clone()));
            }
        }
        for (mount, thread) in self.files.locked().iter() {
            all.push((format!("the log files on {}", mount.display()), thread.queue().clone()));
        }
        for log in self.logs_with_own_threads() {
            if let Some(thread) = log.own_thread() {
                all.push((log.path.display().to_string(), thread.queue().clone()));
            }
        }
        all
    }

    fn logs_with_own_threads(&self) -> Vec<Arc<LogFile>> {
        let logs = self.logs.locked();
        let open = logs.values().filter_map(|(log, _)| log.upgrade());
        open.filter(|log| log.own_thread().is_some()).collect()
    }

    /// Queues a batch for all sinks of its child. Returns `false` if any of them has refused it.
    pub(in crate::record) fn send_lines(&self, batch: &Arc<Batch>) -> bool {
        let mut is_taken = true;
        for sink in &batch.source.sinks {
            is_taken &= match sink {
                Sink::Journal => match &self.journal {
                    Some(journal) => journal.send_output(journal::Job::Lines(batch.clone()), batch),
                    None => false,
                },
                Sink::Console(out) => self.send_to_console(*out, batch, false),
                // Raw output contains only what the service wrote.
                Sink::Raw(_) if batch.is_notice => {
                    self.send_to_console(StdStream::Error, batch, false)
                }
                Sink::Raw(out) => self.send_to_console(*out, batch, true),
                Sink::File(handle, device) => {
                    let job = file_writer::Job::Lines(handle.clone(), batch.clone());
                    handle.log.own_thread().is_none_or(|own| own.queue().admits(batch))
                        && device.send_output(job, batch)
                }
            };
        }

        if let Some(program) = &batch.source.program
            && !batch.bytes.is_empty()
        {
            is_taken &= self.send_copies(program, batch);
        }
        self.watch_for_stalls();
        is_taken
    }

    /// Adds to the history those events of earlier daemons of this boot that it lacks. They are
    /// given oldest first.
    pub(in crate::record) fn catch_up_history(&self, facts: Vec<InheritedEvent>) {
        if let Some(history) = &self.history {
            history.send(history_writer::Job::CatchUp(facts), 0);
        }
    }

    /// Queues events for the history, the journal and the console. `lines` is their encoding for
    /// the history. Events that a queue refuses are still in memory. Losses on the console are
    /// not counted. Returns whether the history's queue has just begun to overflow.
    pub(in crate::record) fn send_events(&self, facts: Vec<Arc<FactLine>>, lines: Vec<u8>) -> bool {
        let count = facts.len() as u64;
        let bytes = lines.len();
        let is_refused = self
            .history
            .as_ref()
            .is_some_and(|it| !it.send(history_writer::Job::Events(lines), bytes));
        let begins_overflow = is_refused && self.refused.fetch_add(count, Ordering::Relaxed) == 0;

        let facts = Arc::new(facts);
        if let Some(journal) = &self.journal
            && !journal.send(journal::Job::Facts(facts.clone()), bytes)
        {
            self.unsent.fetch_add(count, Ordering::Relaxed);
        }
        if self.terminal || (self.owns_console && self.journal.is_none()) {
            self.console.send(console::Job::Facts(self.supervisord.shown(facts)), bytes);
        }
        begins_overflow
    }

    /// Has the history's thread check whether its file is still in its place.
    pub(in crate::record) fn check_history(&self) {
        if let Some(history) = &self.history {
            history.send(history_writer::Job::Check, 0);
        }
    }

    /// Returns the subscriber for woodward's own diagnostics.
    pub(in crate::record) fn diagnostics(&self) -> Dispatch {
        self.diagnostics.clone()
    }

    /// Makes the next flush wait until journald has processed all records. Call this after the last
    /// record.
    pub(in crate::record) fn drain_journal(&self) {
        if let Some(journal) = &self.journal {
            journal.send(journal::Job::Drain, 0);
        }
    }

    /// Resolves when everything queued so far has been written, except to stalled destinations.
    pub(in crate::record) async fn flushed(&self) {
        self.events_flushed().await;
        if let Some(Some(stdout)) = self.stdout.get() {
            stdout.flushed_or_stalled(self.flush_within).await;
        }
        self.files_flushed().await;
        for log in self.logs_with_own_threads() {
            if let Some(thread) = log.own_thread() {
                thread.flushed_or_stalled(self.flush_within).await;
            }
        }
        self.supervisord.flushed(self.flush_within).await;
    }

    /// Like [`Sinks::flushed`], for the destinations of events.
    pub(in crate::record) async fn events_flushed(&self) {
        if let Some(journal) = &self.journal {
            journal.flushed_or_stalled(self.flush_within).await;
        }
        self.console.flushed_or_stalled(self.flush_within).await;
        self.history_flushed().await;
    }

    /// Resolves when the events queued so far are in the history.
    pub(in crate::record) async fn history_flushed(&self) {
        if let Some(history) = &self.history {
            let _ = history.flushed().await;
        }
    }

    /// Returns whether output can go to the journal.
    pub(in crate::record) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Resolves when the lines queued so far are in their regular files, except on stalled disks.
    pub(in crate::record) async fn files_flushed(&self) {
        let devices: Vec<_> = self.files.locked().values().cloned().collect();
        for device in devices {
            device.flushed_or_stalled(self.flush_within).await;
        }
    }
}

/// Returns the callback with which a sink thread tells the logger that it has space again.
pub(in crate::record) fn space_callback(logger: Weak<Logger>) -> impl Fn() + Send + 'static {
    move || {
        if let Some(logger) = logger.upgrade() {
            logger.poll_blocked();
        }
    }
}
