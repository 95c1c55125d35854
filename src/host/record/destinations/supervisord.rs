//! The destinations that only a `supervisord.conf` has: the activity log, syslog and event
//! listeners.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use woodward_model::plan::supervisord::{DropIn, Level, Program, with_program_names};
use woodward_model::util::report::print_stderr;
use woodward_model::util::terminal;

use super::console::StdStream;
use super::sink_thread::{JobHandler, Queue, SinkThread, note_progress};
use super::sinks::Sinks;
use crate::os::channels::syslog;
use crate::os::clock;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::files::permissions::LogPermissions;
use crate::record::files::rotate::RotatingFile;
use crate::record::output::stream::{Batch, StreamName};
use crate::record::{Record, format};

/// The kinds of events whose place on the console the activity log takes.
const REPLACED_KINDS: &[EventKind] = &[
    EventKind::Applied,
    EventKind::Asked,
    EventKind::Backoff,
    EventKind::DaemonStarted,
    EventKind::Done,
    EventKind::Ended,
    EventKind::Killed,
    EventKind::LimitExceeded,
    EventKind::Parked,
    EventKind::Ready,
    EventKind::Restart,
    EventKind::Revision,
    EventKind::StartFailed,
    EventKind::Started,
    EventKind::StartedByApply,
    EventKind::StartedByHand,
    EventKind::StoppedByApply,
    EventKind::StoppedByHand,
    EventKind::Stopping,
    EventKind::TreeEnded,
];

/// Output of a program with `stdout_events_enabled` or `stderr_events_enabled`.
pub struct ProgramOutput {
    pub path: Arc<str>,
    pub generation: u64,
    /// `stdout` or `stderr`.
    pub channel: &'static str,
    pub bytes: Vec<u8>,
}

/// Receives [`ProgramOutput`] on the logger's thread, so it must not block.
type Observer = Box<dyn Fn(ProgramOutput) + Send + Sync>;

/// The state of these destinations. Their threads exist only if they are used.
#[derive(Default)]
pub(in crate::record) struct Destinations {
    drop_in: Option<DropIn>,
    file: Option<SinkThread<Entry>>,
    syslog: OnceLock<Option<SinkThread<Arc<Batch>>>>,
    observer: OnceLock<Observer>,
    queue_capacity: usize,
}

impl std::fmt::Debug for Destinations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Destinations")
    }
}

/// Text that is written as it is.
#[derive(Clone, Debug)]
pub(in crate::record) struct Entry {
    pub text: Vec<u8>,
    /// The output that the text repeats. It does not count as written until the text is.
    pub repeats: Option<Arc<Batch>>,
}

impl Entry {
    /// Queues the job that `job` makes of this entry. A full queue drops it, unless its service
    /// waits.
    pub(super) fn send<J: Send + 'static>(
        self,
        thread: &SinkThread<J>,
        job: impl FnOnce(Entry) -> J,
    ) {
        let size = self.text.len();
        match self.repeats.clone() {
            Some(batch) => thread.send_output(job(self), &batch),
            None => thread.send(job(self), size),
        };
    }
}

struct ActivityFile {
    file: RotatingFile,
    is_failing: bool,
}

impl JobHandler for ActivityFile {
    type Job = Entry;

    fn handle(&mut self, entry: Entry) {
        let result = self.file.append(&entry.text);
        if let Err(failure) = &result
            && !self.is_failing
        {
            print_stderr(format_args!(
                "warning: cannot write {}: {}",
                self.file.path().display(),
                failure.error
            ));
        }
        self.is_failing = result.is_err();
    }
}

struct Syslog;

impl JobHandler for Syslog {
    type Job = Arc<Batch>;

    fn handle(&mut self, batch: Arc<Batch>) {
        let name = batch.source.program.as_ref().map_or("", |program| &program.name);
        batch.for_each_line(|_, line| {
            syslog::send(c"supervisord", [name.as_bytes(), b" ", line].concat());
            note_progress();
        });
    }
}

impl Destinations {
    pub(super) fn start(
        drop_in: Option<DropIn>,
        queue_capacity: usize,
    ) -> io::Result<Destinations> {
        let start_file = |options: &DropIn| {
            let mut file = RotatingFile::for_service_log(options.log_file.clone()?);
            let access = Arc::new(LogPermissions::for_new_files(options.log_mode));
            file.configure(options.log_max_size, options.log_backups, access);
            file.waits = true;
            file.is_of_supervisord = true;
            Some(SinkThread::start(
                "activity",
                queue_capacity,
                ActivityFile { file, is_failing: false },
                || (),
            ))
        };

        let file = drop_in.as_ref().and_then(start_file).transpose()?;
        Ok(Destinations { drop_in, file, queue_capacity, ..Destinations::default() })
    }

    /// Returns the events that the console shows.
    pub(super) fn shown(&self, facts: Arc<Vec<Arc<FactLine>>>) -> Arc<Vec<Arc<FactLine>>> {
        if self.drop_in.is_none() {
            return facts;
        }

        let is_shown = |fact: &&Arc<FactLine>| !REPLACED_KINDS.contains(&fact.event_kind());
        Arc::new(facts.iter().filter(is_shown).cloned().collect())
    }

    /// Resolves when the activity log's file has all lines so far.
    pub(super) async fn flushed(&self, limit: Duration) {
        if let Some(file) = &self.file {
            file.flushed_or_stalled(limit).await;
        }
    }

    pub(super) fn activity_queue(&self) -> Option<&Arc<Queue>> {
        self.file.as_ref().map(SinkThread::queue)
    }

    pub(super) fn syslog_queue(&self) -> Option<&Arc<Queue>> {
        self.syslog.get()?.as_ref().map(SinkThread::queue)
    }

    /// Returns whether the activity log repeats the output of programs on standard output.
    pub(super) fn repeats_on_stdout(&self) -> bool {
        self.drop_in.as_ref().is_some_and(|it| it.logs_to_stdout && Level::Debug >= it.log_level)
    }
}

impl Sinks {
    fn log_activity(&self, level: Level, message: &str, repeats: Option<&Arc<Batch>>) {
        let Destinations { drop_in, file, .. } = &self.supervisord;
        let Some(options) = drop_in.as_ref().filter(|options| level >= options.log_level) else {
            return;
        };

        let label = match level {
            Level::Debug => "DEBG",
            Level::Info => "INFO",
            Level::Warn => "WARN",
            Level::Error => "ERRO",
            Level::Critical => "CRIT",
        };
        let at = clock::wall();
        let zone = clock::zone(at);
        let head = format!(
            "{} {},{:03} {label} {message}",
            format::day(at, zone),
            format::clock(at, zone),
            at % 1000
        );
        let output = repeats.map_or(&[][..], |batch| &batch.bytes);
        let text = format!("{head}{}\n", String::from_utf8_lossy(output));
        let entry = Entry {
            text: terminal::inert(&text).into_owned().into_bytes(),
            repeats: repeats.cloned(),
        };

        if let Some(file) = file {
            entry.clone().send(file, |entry| entry);
        }
        if options.logs_to_stdout {
            self.print(StdStream::Output, entry);
        }
    }

    /// Passes a program's output to the destinations that it has besides its log file. Returns
    /// `false` if it was refused.
    pub(super) fn send_copies(&self, program: &Program, batch: &Arc<Batch>) -> bool {
        let own = &self.supervisord;
        let stream = batch.source.name.unwrap_or(StreamName::Stdout);
        let copies = if stream == StreamName::Stdout { program.stdout } else { program.stderr };
        let channel = stream.as_str();

        self.log_activity(
            Level::Debug,
            &format!("'{}' {channel} output:\n", program.name),
            Some(batch),
        );

        let start_syslog = || SinkThread::start("syslog", own.queue_capacity, Syslog, || ()).ok();
        let syslog = || own.syslog.get_or_init(start_syslog).as_ref();
        let is_dropped =
            copies.to_syslog && !syslog().is_some_and(|it| it.send_output(batch.clone(), batch));

        if let Some(observer) = own.observer.get()
            && copies.to_listeners
        {
            let path = batch.source.path.clone();
            observer(ProgramOutput {
                path,
                generation: batch.origin.generation,
                channel,
                bytes: batch.bytes.clone(),
            });
        }

        !is_dropped
    }
}

impl Record {
    /// Returns the options of a daemon that was started as `supervisord`.
    pub fn drop_in(&self) -> Option<&DropIn> {
        self.0.sinks.supervisord.drop_in.as_ref()
    }

    /// Writes a line to supervisord's activity log. Without that log, only an error is printed.
    pub fn log_activity(&self, level: Level, message: &str) {
        if self.0.sinks.supervisord.drop_in.is_none() && level >= Level::Error {
            tracing::warn!(target: "woodward::record::destinations::supervisord", "{message}");
        }
        self.0.sinks.log_activity(level, &with_program_names(message), None);
    }

    /// Writes text to woodward's standard output or error without waiting.
    pub fn print(&self, text: Vec<u8>, is_error: bool) {
        let out = if is_error { StdStream::Error } else { StdStream::Output };
        self.0.sinks.print(out, Entry { text, repeats: None });
    }

    /// Sets the receiver of the output that is meant for event listeners.
    pub fn observe_program_output(&self, observer: impl Fn(ProgramOutput) + Send + Sync + 'static) {
        self.0.sinks.supervisord.observer.get_or_init(|| Box::new(observer));
    }
}

/// Removes the control sequences that begin with `ESC [`, for `strip_ansi`. Newlines always stay.
pub(in crate::record) fn strip_ansi(mut bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(bytes.len());
    while let Some(start) = memchr::memmem::find(bytes, b"\x1b[") {
        plain.extend_from_slice(&bytes[..start]);

        let rest = &bytes[start + 2..];
        let parameters = rest.iter().take_while(|byte| matches!(byte, b' '..=b'?')).count();
        let has_final_byte = matches!(rest.get(parameters), Some(b'@'..=b'~'));
        bytes = &rest[parameters + usize::from(has_final_byte)..];
    }

    plain.extend_from_slice(bytes);
    plain
}
