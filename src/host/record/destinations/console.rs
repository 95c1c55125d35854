//! Writes service output and events to woodward's own standard output and error, either as text
//! prefixed with the path, as JSON, or unchanged.

use std::io::IsTerminal;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::fstat;
use nix::sys::statvfs::fstatvfs;
use woodward_model::plan::supervisord::with_program_names;
use woodward_model::util::terminal::inert;

use super::console_loss::Loss;
use super::detached_log::{detached_log, prepare_write};
use super::init_log::InitLog;
use super::sink_thread::{JobHandler, note_progress};
use super::supervisord::Entry;
use crate::os::channels::pipe;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::typed::Notice;
use crate::record::files::loss_tracking::{RETRY_EVERY, error_message, has_room};
use crate::record::format::{printable, rfc3339};
use crate::record::output::raw_lines::RawLines;
use crate::record::output::stream::Batch;
use crate::record::{EventCallback, Line};
use crate::settings::Format;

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

impl StdStream {
    fn with_descriptor<T>(self, action: impl FnOnce(BorrowedFd<'_>) -> T) -> T {
        match self {
            StdStream::Output => action(std::io::stdout().as_fd()),
            StdStream::Error => action(std::io::stderr().as_fd()),
        }
    }

    fn is_regular_file(self) -> bool {
        self.with_descriptor(|fd| {
            fstat(fd).is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFREG)
        })
    }
}

/// A write that has failed after this number of bytes.
struct WriteError {
    written: usize,
    errno: Errno,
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
    open_line: Option<(StdStream, u64)>,
    /// The stream on which a failed write has left a line without its newline.
    cut_line: Option<StdStream>,
    loss: Option<Loss>,
    callback: EventCallback,
    /// Set if routine events are left out.
    init_log: Option<InitLog>,
}

/// The name of the file, next to the history, to which a detached woodward writes its standard
/// error.
pub const LOG: &str = "woodward.log";
/// Output is passed to a reader in pieces of about this size, so that a slow reader can be told from
/// a stalled one.
const PIECE: usize = 8 << 10;

/// The kinds of events that the console omits, because an adjacent event reports the same thing
/// better.
const HIDDEN_KINDS: [EventKind; 2] = [EventKind::Starting, EventKind::DraggedAlong];

fn is_shown(line: &FactLine) -> bool {
    // The daemon has printed these warnings before it could record them.
    let is_printed = line.has_kind(EventKind::Revision) && line.part::<Notice<'_>>().environment;

    !is_printed && !line.is_report() && !HIDDEN_KINDS.into_iter().any(|kind| line.has_kind(kind))
}

impl Console {
    pub(in crate::record) fn new(format: Format, callback: EventCallback) -> Console {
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
            open_line: None,
            cut_line: None,
            loss: None,
            callback,
            init_log: None,
        }
    }

    /// Leaves out routine events, as an init does.
    pub(in crate::record) fn without_routine_events(self) -> Console {
        Console { init_log: Some(InitLog::default()), ..self }
    }

    fn write(&mut self, out: StdStream, text: &[u8]) -> Result<(), WriteError> {
        if text.is_empty() {
            return Ok(());
        }
        if let Some(log) = &self.log {
            prepare_write(log);
        }

        // Other text begins on a line of its own.
        let open = self.open_line.take().map(|(stream, _)| stream);
        if let Some(stream) = open.or(self.cut_line) {
            let ended = stream.with_descriptor(|fd| write_all(fd, b"\n"));
            self.cut_line = ended.is_err().then_some(stream);
            if stream == out {
                ended?;
            }
        }

        let result = out.with_descriptor(|fd| write_all(fd, text));
        if let Err(error) = &result
            && text[..error.written].last().is_some_and(|last| *last != b'\n')
        {
            self.cut_line = Some(out);
        }
        result
    }

    /// Writes text of woodward's own. A failure is not counted, because the history has the events.
    fn write_own(&mut self, out: StdStream, text: &[u8]) {
        let _ = self.write(out, text);
    }

    /// Writes the text that was made of `batch`.
    fn write_output(&mut self, out: StdStream, mut text: &[u8], batch: &Batch) {
        if text.len() <= PIECE || out.is_regular_file() {
            return self.write_counted(out, text, batch);
        }

        while !text.is_empty() {
            // A reader that keeps up gets as much as its pipe takes, which saves system calls.
            let size = out.with_descriptor(pipe::room_in).unwrap_or(0).max(PIECE);
            let newline = text.get(size..).and_then(|rest| memchr::memchr(b'\n', rest));
            let (piece, rest) = text.split_at(newline.map_or(text.len(), |at| size + at + 1));
            self.write_counted(out, piece, batch);
            note_progress();
            text = rest;
        }
    }

    /// Writes output of a service, and counts the lines that are not accepted. A pipe or a
    /// terminal fails only when its reader has left, which is not a problem of woodward.
    fn write_counted(&mut self, out: StdStream, text: &[u8], batch: &Batch) {
        if text.is_empty() {
            return;
        }

        let result = self.write_loss_notice().and_then(|()| self.write(out, text));
        let Err(WriteError { written, errno }) = result else { return self.end_loss() };

        // Losing a piece of a long line counts as one lost line.
        let lines = memchr::memchr_iter(b'\n', &text[written..]).count().max(1) as u64;
        if out.is_regular_file() {
            let lines = if batch.is_notice { batch.noted } else { lines };
            self.count_dropped(out, batch, lines, error_message(&errno.into()));
        } else if !batch.is_notice {
            batch.source.losses.count_without_notice(lines);
        }
    }

    fn count_dropped(&mut self, out: StdStream, batch: &Batch, lines: u64, error: String) {
        let path = &*batch.source.path;
        if self.loss.is_none() {
            self.callback.report_dropped_output(self.file_name(out), path, &error);
        }

        let loss = self.loss.get_or_insert_with(|| Loss::new(out, path, error.clone()));
        loss.dropped += lines;
        loss.unnoted.add(batch, lines);
        loss.error = error;
    }

    /// Notes in the file how many lines it lacks, if any have been dropped.
    fn write_loss_notice(&mut self) -> Result<(), WriteError> {
        let Some(loss) = &self.loss else { return Ok(()) };
        let stream = loss.stream;
        let notice = match self.format {
            Format::Text => {
                format!("{}woodward: {}\n", self.timestamp(crate::os::clock::wall()), loss.notice())
            }
            Format::Json => json_message(&loss.notice()),
        };

        // The caller counts what was written of its own text.
        self.write(stream, notice.as_bytes())
            .map_err(|error| WriteError { written: 0, ..error })?;
        if let Some(loss) = &mut self.loss {
            loss.noted = loss.dropped;
            loss.unnoted.note();
        }
        Ok(())
    }

    fn end_loss(&mut self) {
        if let Some(loss) = self.loss.take() {
            self.callback.report_restored_output(
                self.file_name(loss.stream),
                &loss.path,
                loss.dropped,
            );
        }
    }

    fn file_name(&self, out: StdStream) -> String {
        match (&self.log, out) {
            (Some(log), _) => log.display().to_string(),
            (None, StdStream::Output) => "woodward's standard output".to_owned(),
            (None, StdStream::Error) => "woodward's standard error".to_owned(),
        }
    }

    /// Returns whether standard error is a terminal.
    pub(in crate::record) fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Returns the prefix of a text line. The log file of `run -d` gets timestamps, because nothing
    /// else adds them there.
    fn timestamp(&self, at: u64) -> String {
        if self.log.is_some() && self.format == Format::Text {
            rfc3339(at) + " "
        } else {
            String::new()
        }
    }

    fn format_lines(&self, out: StdStream, batch: &Batch) -> Vec<u8> {
        // A file or a log collector gets the lines as the service wrote them.
        let is_terminal =
            if out == StdStream::Output { self.is_output_terminal } else { self.terminal };
        let path = &*batch.source.path;
        let (on, off) = if self.colour { ("\x1b[36m", "\x1b[0m") } else { ("", "") };
        let prefix = format!("{}{on}{path}{off}: ", self.timestamp(batch.at));
        format_lines(batch, self.format, &prefix, is_terminal)
    }

    fn push_event(&self, text: &mut Vec<u8>, line: &FactLine) {
        match self.format {
            Format::Text => {
                let time = self.timestamp(line.at);
                let name = if self.colour { "\x1b[1mwoodward:\x1b[0m " } else { "woodward: " };
                let space = if line.path.is_empty() { "" } else { " " };

                let path = with_program_names(&line.path);
                // A note about a revision may begin with the name of its tree.
                let sentence = if line.has_kind(EventKind::Revision)
                    && let Some(rest) = line.text.strip_prefix(line.path.as_str())
                    && let Some(rest) = rest.strip_prefix(' ')
                {
                    with_program_names(rest)
                } else {
                    with_program_names(&line.text)
                };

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
        // The job is dropped only after the write, because dropping a batch marks its lines as
        // delivered.
        self.write_job(&job);
    }

    fn idle_interval(&self) -> Option<Duration> {
        self.loss.is_some().then_some(RETRY_EVERY)
    }

    /// Ends a loss without waiting for the next line of output.
    fn on_idle(&mut self) {
        if let Some(loss) = &mut self.loss
            && loss.take_retry()
            && loss.stream.with_descriptor(|fd| fstatvfs(fd).is_ok_and(has_room))
            && self.write_loss_notice().is_ok()
        {
            self.end_loss();
        }
    }
}

impl Console {
    fn write_job(&mut self, job: &Job) {
        match job {
            Job::Lines(out, batch) => {
                self.write_output(*out, &self.format_lines(*out, batch), batch)
            }
            Job::Raw(out, batch)
                if self.raw.is_whole(batch.source.token, batch.offset, &batch.bytes) =>
            {
                self.write_output(*out, &batch.bytes, batch);
            }
            Job::Raw(out, batch) => {
                let line = (*out, batch.source.token);
                let mut text = self.raw.push(line.1, batch.offset, &batch.bytes);
                if batch.is_stalled {
                    text.append(&mut self.raw.release(line.1));
                }
                // A line that other text has interrupted got its newline then.
                if batch.offset > 0 && self.open_line != Some(line) && text.starts_with(b"\n") {
                    text.remove(0);
                }
                let Some(&last) = text.last() else { return };

                if batch.offset > 0 && self.open_line == Some(line) {
                    self.open_line = None;
                }
                self.write_output(*out, &text, batch);
                self.open_line = (last != b'\n').then_some(line);
            }
            Job::Text(out, entry) => match &entry.repeats {
                Some(batch) => self.write_output(*out, &entry.text, batch),
                None => self.write_own(*out, &entry.text),
            },
            Job::Facts(lines) => {
                let lines = match &mut self.init_log {
                    Some(init_log) => init_log.select(lines),
                    None => lines.iter().map(Arc::as_ref).collect(),
                };

                let mut text = Vec::new();
                for line in lines.into_iter().filter(|line| is_shown(line)) {
                    self.push_event(&mut text, line);
                }
                self.write_own(StdStream::Error, &text);
            }
            Job::Diagnostic(text) if self.format == Format::Json => {
                self.write_own(StdStream::Error, json_message(&inert(text)).as_bytes());
            }
            Job::Diagnostic(text) => {
                self.write_own(
                    StdStream::Error,
                    (self.timestamp(crate::os::clock::wall()) + &inert(text)).as_bytes(),
                );
            }
        }
    }
}

/// Returns the lines of a batch as text, each after `prefix`, or as JSON.
pub(in crate::record) fn format_lines(
    batch: &Batch,
    format: Format,
    prefix: &str,
    is_terminal: bool,
) -> Vec<u8> {
    let mut text = Vec::with_capacity(batch.bytes.len() + batch.lines as usize * prefix.len());
    batch.for_each_line(|seq, line| match format {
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
            let path = batch.source.path.to_string();
            let stream = batch.source.stream();
            push_json_line(
                &mut text,
                &Line { seq, at: batch.at, path, generation, text: line, stream },
            );
        }
    });
    text
}

/// Returns whether standard output and standard error are the same file, pipe or terminal.
pub(in crate::record) fn is_one_stream() -> bool {
    let identity = |fd| fstat(fd).ok().map(|stat| (stat.st_dev, stat.st_ino));
    let output = std::io::stdout();
    let errors = std::io::stderr();
    identity(output.as_fd()) == identity(errors.as_fd())
}

/// Returns a message that is neither an event nor a service's output as a line of JSON.
pub fn json_message(text: &str) -> String {
    serde_json::json!({ "at": crate::os::clock::wall(), "path": "", "text": text.trim_end() })
        .to_string()
        + "\n"
}

fn push_json_line(text: &mut Vec<u8>, value: &impl serde::Serialize) {
    if let Ok(json) = serde_json::to_vec(value) {
        text.extend_from_slice(&json);
        text.push(b'\n');
    }
}

/// Writes all of `text`, and waits for a slow reader even if the descriptor is non-blocking.
fn write_all(to: BorrowedFd<'_>, text: &[u8]) -> Result<(), WriteError> {
    let mut written = 0;
    while written < text.len() {
        match nix::unistd::write(to, &text[written..]) {
            Ok(n) => written += n,
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                let mut room = [PollFd::new(to, PollFlags::POLLOUT)];
                let _ = poll(&mut room, PollTimeout::NONE);
            }
            Err(errno) => return Err(WriteError { written, errno }),
        }
    }
    Ok(())
}
