//! Writes service output and events to woodward's own standard output and error, either as text prefixed with
//! the path, as JSON, or unchanged.

use std::cell::Cell;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::detached_log::{detached_log, prepare_write};
use super::init_log::InitLog;
use super::sink_thread::JobHandler;
use super::supervisord::Entry;
use crate::plan::supervisord::with_program_names;
use crate::record::Line;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::typed::Notice;
use crate::record::format::{printable, rfc3339};
use crate::record::output::raw_lines::RawLines;
use crate::record::output::stream::Batch;
use crate::settings::Format;
use crate::util::terminal::inert;

/// A job for the console thread.
#[derive(Debug)]
pub(in crate::record) enum Job {
    /// Writes output lines of a child.
    Lines(StdStream, Arc<Batch>),
    /// Writes output lines of a child unchanged.
    Raw(StdStream, Arc<Batch>),
    /// Writes text that is already formatted.
    Text(StdStream, Entry),
    /// Writes events.
    Facts(Arc<Vec<Arc<FactLine>>>),
    /// Writes one of woodward's own diagnostics, which includes its newline.
    Diagnostic(String),
}

/// Selects standard output or standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::record) enum StdStream {
    Output,
    Error,
}

/// The state of the console thread.
pub(in crate::record) struct Console {
    format: Format,
    terminal: bool,
    colour: bool,
    /// Whether standard output is a terminal.
    is_output_terminal: bool,
    /// The log file of a detached woodward, if standard error points to it.
    log: Option<PathBuf>,
    raw: RawLines,
    /// The stream and the pipe of the raw line that was written last, if it has no newline yet.
    open_line: Cell<Option<(StdStream, u64)>>,
    /// The number of output lines that are queued for the console and have not been written completely.
    unwritten: Arc<AtomicU64>,
    /// Set if routine events are left out.
    init_log: Option<InitLog>,
}

/// The name of the file, next to the history, to which a detached woodward writes its standard error.
pub const LOG: &str = "woodward.log";
/// The output of a service that waits is written in pieces of about this size, so that an exiting daemon can
/// tell a slow reader from a stalled one.
const PIECE: usize = 8 << 10;

/// The kinds of events that the console omits, because an adjacent event reports the same thing better.
const HIDDEN_KINDS: [EventKind; 2] = [EventKind::Starting, EventKind::DraggedAlong];

fn is_shown(line: &FactLine) -> bool {
    // The daemon has printed these warnings before it could record them.
    let is_printed = line.has_kind(EventKind::Revision) && line.part::<Notice<'_>>().environment;

    !is_printed && !line.is_report() && !HIDDEN_KINDS.into_iter().any(|kind| line.has_kind(kind))
}

impl Console {
    pub(in crate::record) fn new(format: Format, unwritten: Arc<AtomicU64>) -> Console {
        let terminal = std::io::stderr().is_terminal();
        let colour = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let is_output_terminal = std::io::stdout().is_terminal();
        Console {
            format,
            terminal,
            colour,
            is_output_terminal,
            log: detached_log(),
            raw: RawLines::default(),
            open_line: Cell::default(),
            unwritten,
            init_log: None,
        }
    }

    /// Leaves out routine events, as an init does.
    pub(in crate::record) fn without_routine_events(self) -> Console {
        Console { init_log: Some(InitLog::default()), ..self }
    }

    fn write(&self, out: StdStream, text: &[u8]) {
        // Other text begins on a line of its own.
        if !text.is_empty()
            && let Some((open, _)) = self.open_line.take()
        {
            self.write(open, b"\n");
        }

        if let Some(log) = &self.log {
            prepare_write(log);
        }
        match out {
            StdStream::Output => write_all(&std::io::stdout(), text),
            StdStream::Error => write_all(&std::io::stderr(), text),
        }
    }

    /// Writes the text that was made of `batch`.
    fn write_output(&self, out: StdStream, mut text: &[u8], batch: Option<&Arc<Batch>>) {
        let Some(backpressure) = batch.and_then(|batch| batch.source.backpressure.as_ref()) else {
            return self.write(out, text);
        };

        while !text.is_empty() {
            let newline = text.get(PIECE..).and_then(|rest| memchr::memchr(b'\n', rest));
            let (piece, rest) = text.split_at(newline.map_or(text.len(), |at| PIECE + at + 1));
            self.write(out, piece);
            backpressure.note_progress();
            text = rest;
        }
    }

    /// Returns whether standard error is a terminal.
    pub(in crate::record) fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Returns the prefix of a text line. The log file of `run -d` gets timestamps, because nothing else adds
    /// them there.
    fn timestamp(&self, at: u64) -> String {
        if self.log.is_some() && self.format == Format::Text { rfc3339(at) + " " } else { String::new() }
    }

    fn format_lines(&self, out: StdStream, batch: &Batch) -> Vec<u8> {
        // A file or a log collector gets the lines as the service wrote them.
        let is_terminal = if out == StdStream::Output { self.is_output_terminal } else { self.terminal };
        let path = &*batch.source.path;
        let (on, off) = if self.colour { ("\x1b[36m", "\x1b[0m") } else { ("", "") };
        let prefix = format!("{}{on}{path}{off}: ", self.timestamp(batch.at));
        let mut text = Vec::with_capacity(batch.bytes.len() + batch.lines as usize * prefix.len());
        batch.for_each_line(|seq, line| match self.format {
            Format::Text => {
                text.extend_from_slice(prefix.as_bytes());
                if is_terminal {
                    text.extend_from_slice(printable(&String::from_utf8_lossy(line)).as_bytes());
                } else {
                    text.extend_from_slice(line);
                }
                text.push(b'\n');
            }
            Format::Json => {
                let line = String::from_utf8_lossy(line).into_owned();
                let generation = batch.origin.generation;
                let path = path.to_owned();
                let stream = batch.source.stream();
                push_json_line(&mut text, &Line { seq, at: batch.at, path, generation, text: line, stream });
            }
        });
        text
    }

    fn push_event(&self, text: &mut Vec<u8>, line: &FactLine) {
        match self.format {
            Format::Text => {
                let time = self.timestamp(line.at);
                let name = if self.colour { "\x1b[1mwoodward:\x1b[0m " } else { "woodward: " };
                let space = if line.path.is_empty() { "" } else { " " };

                let path = with_program_names(&line.path);
                // A note about a revision may begin with the name of its tree.
                let rest = line.text.strip_prefix(line.path.as_str()).and_then(|rest| rest.strip_prefix(' '));
                let rest = rest.filter(|_| line.has_kind(EventKind::Revision));
                let sentence = with_program_names(rest.unwrap_or(&line.text));

                for part in [time.as_str(), name, &path, space, &inert(&sentence), "\n"] {
                    text.extend_from_slice(part.as_bytes());
                }
            }
            Format::Json => push_json_line(text, line),
        }
    }
}

impl JobHandler for Console {
    type Job = Job;

    fn may_pause_after(job: &Job) -> bool {
        matches!(job, Job::Facts(_))
    }

    fn handle(&mut self, job: Job) {
        self.write_job(&job);
        // The job is dropped only after the write, because dropping a batch marks its lines as delivered.
        if let Job::Lines(_, batch) | Job::Raw(_, batch) = job {
            self.unwritten.fetch_sub(batch.lines, Ordering::Relaxed);
        }
    }
}

impl Console {
    fn write_job(&mut self, job: &Job) {
        match job {
            Job::Lines(out, batch) => self.write_output(*out, &self.format_lines(*out, batch), Some(batch)),
            Job::Raw(out, batch) if self.raw.is_whole(batch.source.token, batch.offset, &batch.bytes) => {
                self.write_output(*out, &batch.bytes, Some(batch));
            }
            Job::Raw(out, batch) => {
                let line = (*out, batch.source.token);
                let mut text = self.raw.push(line.1, batch.offset, &batch.bytes);
                if batch.is_stalled {
                    text.append(&mut self.raw.release(line.1));
                }
                // A line that other text has interrupted got its newline then.
                if batch.offset > 0 && self.open_line.get() != Some(line) && text.starts_with(b"\n") {
                    text.remove(0);
                }
                let Some(&last) = text.last() else { return };

                if batch.offset > 0 && self.open_line.get() == Some(line) {
                    self.open_line.set(None);
                }
                self.write_output(*out, &text, Some(batch));
                self.open_line.set((last != b'\n').then_some(line));
            }
            Job::Text(out, entry) => self.write_output(*out, &entry.text, entry.repeats.as_ref()),
            Job::Facts(lines) => {
                let lines = match &mut self.init_log {
                    Some(init_log) => init_log.select(lines),
                    None => lines.iter().map(Arc::as_ref).collect(),
                };

                let mut text = Vec::new();
                for line in lines.into_iter().filter(|line| is_shown(line)) {
                    self.push_event(&mut text, line);
                }
                self.write(StdStream::Error, &text);
            }
            Job::Diagnostic(text) if self.format == Format::Json => {
                self.write(StdStream::Error, json_message(&inert(text)).as_bytes());
            }
            Job::Diagnostic(text) => {
                self.write(
                    StdStream::Error,
                    (self.timestamp(crate::os::clock::wall()) + &inert(text)).as_bytes(),
                );
            }
        }
    }
}

/// Returns whether standard output and standard error are the same file, pipe or terminal.
pub(in crate::record) fn is_one_stream() -> bool {
    let identity = |fd| nix::sys::stat::fstat(fd).ok().map(|stat| (stat.st_dev, stat.st_ino));
    let output = std::io::stdout();
    let errors = std::io::stderr();
    identity(output.as_fd()) == identity(errors.as_fd())
}

/// Returns a message that is neither an event nor a service's output as a line of JSON.
pub(crate) fn json_message(text: &str) -> String {
    serde_json::json!({ "at": crate::os::clock::wall(), "path": "", "text": text.trim_end() }).to_string()
        + "\n"
}

fn push_json_line(text: &mut Vec<u8>, value: &impl serde::Serialize) {
    if let Ok(json) = serde_json::to_vec(value) {
        text.extend_from_slice(&json);
        text.push(b'\n');
    }
}

/// Writes all of `text`, and waits for a slow reader even if the descriptor is non-blocking. Errors are
/// ignored, because there is nowhere to report them.
fn write_all(to: &impl AsFd, mut text: &[u8]) {
    while !text.is_empty() {
        match nix::unistd::write(to, text) {
            Ok(n) => text = &text[n..],
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                let mut room = [PollFd::new(to.as_fd(), PollFlags::POLLOUT)];
                let _ = poll(&mut room, PollTimeout::NONE);
            }
            Err(_) => return,
        }
    }
}
