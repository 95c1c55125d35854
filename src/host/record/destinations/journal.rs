//! Writes to journald with its native protocol: one datagram per output line or event, with
//! woodward's own fields.
//!
//! | field | content |
//! |---|---|
//! | `WOODWARD_PATH`, `WOODWARD_GENERATION`, `WOODWARD_INCIDENT` | Set for both lines and events. |
//! | `WOODWARD_CHILD` | The last component of the path. |
//! | `WOODWARD_SEQ` | The number of the event, or of the line within its child's output. |
//! | `SYSLOG_IDENTIFIER` | The path for lines, and `woodward` for events. |
//! | `PRIORITY` | For lines, 6 or the value of a `<N>` prefix (`sd-daemon(3)`). For events, their severity. |
//! | `MESSAGE_ID`, `WOODWARD_KIND` | Set for events only. |
//! | `WOODWARD_<NAME>` | Each field of an event, such as `WOODWARD_REASON`. |
//!
//! `WOODWARD_SEQ` continues across daemon restarts, so a repeated number reveals a duplicate, and a
//! gap reveals dropped lines.
//!
//! Lines arrive in batches, which count as consumed only once the journal has them. Diagnostics
//! come from [`super::diagnostics`]. Only this thread ever waits for journald.
//!
//! The protocol is described at <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>.
//!
//! journald is written to without `tracing-journald`. That crate writes from the calling thread to
//! a socket that blocks when journald hangs, and does not report refused records. woodward puts a
//! bounded queue in front of journald, and counts and reports every loss.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};

use super::sink_thread::{JobHandler, note_progress};
use crate::os::is_send_queue_empty;
use crate::record::EventCallback;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::{self, EventKind, Weight};
use crate::record::format::leaf;
use crate::record::output::stream::Batch;

/// A job for the journal thread.
#[derive(Debug)]
pub(in crate::record) enum Job {
    /// Sends output lines of a child.
    Lines(Arc<Batch>),
    /// Sends events.
    Facts(Arc<Vec<Arc<FactLine>>>),
    /// Sends a record that is already encoded.
    Diagnostic(Vec<u8>),
    /// Waits until journald has processed all earlier records.
    Drain,
}

/// The state of the journal thread.
pub(in crate::record) struct JournalWriter {
    socket: UnixDatagram,
    address: PathBuf,
    /// The number of records refused since the last accepted one. If it is not zero, the failure
    /// has been reported.
    lost: u64,
    /// The number of events and diagnostics that did not fit into the queue.
    unsent: Arc<AtomicU64>,
    callback: EventCallback,
}

/// The initial delay between checks whether journald has read the last record.
const DRAIN_POLL_DELAY: Duration = Duration::from_millis(1);

/// The syslog priority "informational".
const INFO: u8 = 6;

impl JournalWriter {
    /// Creates the socket. Senders increment `unsent` for each event or diagnostic that the queue
    /// refuses.
    pub(in crate::record) fn open(
        address: &Path,
        unsent: Arc<AtomicU64>,
        callback: EventCallback,
    ) -> io::Result<JournalWriter> {
        let socket = UnixDatagram::unbound()?;
        Ok(JournalWriter { socket, address: address.to_owned(), lost: 0, unsent, callback })
    }

    fn send(&mut self, datagram: &[u8]) -> bool {
        let result = match self.socket.send_to(datagram, &self.address) {
            Err(error) if error.raw_os_error() == Some(Errno::EMSGSIZE as i32) => {
                self.send_file(datagram)
            }
            Err(error) => Err(error),
            Ok(_) => Ok(()),
        };
        note_progress();

        match result {
            Ok(()) => {
                let lost = std::mem::take(&mut self.lost) + self.unsent.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    let s = if lost == 1 { "" } else { "s" };
                    let text = format!(
                        "writing to the journal again; {lost} record{s} could not be written"
                    );
                    self.callback.note("", EventKind::JournalBack, text);
                }
                true
            }
            Err(error) => {
                self.lost += 1;
                if self.lost == 1 {
                    let address = self.address.display();
                    let text = format!(
                        "cannot write to the journal at {address}: {error}; lines are dropped and counted"
                    );
                    self.callback.note("", EventKind::JournalLost, text);
                }
                false
            }
        }
    }

    /// Blocks until journald has processed everything that was sent. journald looks up a record's
    /// unit in `/proc`, so the sender must not exit before that.
    #[allow(
        clippy::disallowed_methods,
        reason = "there is no notification when a datagram is read, and this is a dedicated thread"
    )]
    fn wait_until_read(&self) {
        // journald processes records in order and ignores empty ones. Once it has read this one,
        // all earlier ones are done.
        if self.socket.send_to(&[], &self.address).is_err() {
            return;
        }
        let mut delay = DRAIN_POLL_DELAY;
        while !is_send_queue_empty(&self.socket) {
            std::thread::sleep(delay);
            // Back off, so that a hung journald is not polled a thousand times a second.
            delay = (delay * 2).min(100 * DRAIN_POLL_DELAY);
        }
    }

    /// Sends a record that is too big for a datagram as a sealed memfd.
    fn send_file(&self, datagram: &[u8]) -> io::Result<()> {
        let mut file = File::from(memfd_create(
            "woodward",
            MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING,
        )?);
        file.write_all(datagram)?;
        fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::all()))?;
        let descriptors = [file.as_raw_fd()];
        let address = UnixAddr::new(&self.address)?;
        sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(&[])],
            &[ControlMessage::ScmRights(&descriptors)],
            MsgFlags::empty(),
            Some(&address),
        )?;
        Ok(())
    }
}

impl JobHandler for JournalWriter {
    type Job = Job;

    fn may_pause_after(job: &Job) -> bool {
        matches!(job, Job::Facts(_))
    }

    fn handle(&mut self, job: Job) {
        match job {
            Job::Lines(batch) => {
                let mut lost = 0;
                batch.for_each_line(|seq, line| {
                    lost += u64::from(!self.send(&encode_line(&batch, seq, line)))
                });
                batch.source.losses.count_without_notice(lost);
            }
            Job::Facts(facts) => {
                for fact in facts.iter() {
                    self.send(&encode_event(fact));
                }
            }
            Job::Diagnostic(record) => {
                self.send(&record);
            }
            Job::Drain => self.wait_until_read(),
        }
    }
}

fn encode_event(line: &FactLine) -> Vec<u8> {
    let mut record = Vec::with_capacity(512);
    let space = if line.path.is_empty() { "" } else { ": " };
    put(&mut record, "MESSAGE", format!("{}{space}{}", line.path, line.text).as_bytes());
    put(&mut record, "MESSAGE_ID", kinds::message_id(&line.kind).as_bytes());
    put_number(&mut record, "PRIORITY", severity(line) as u64);
    put(&mut record, "SYSLOG_IDENTIFIER", b"woodward");
    put(&mut record, "WOODWARD_PATH", line.path.as_bytes());
    put(&mut record, "WOODWARD_CHILD", leaf(&line.path).as_bytes());
    put_number(&mut record, "WOODWARD_GENERATION", line.generation);
    put_number(&mut record, "WOODWARD_INCIDENT", line.incident);
    put_number(&mut record, "WOODWARD_SEQ", line.seq);
    put(&mut record, "WOODWARD_KIND", line.kind.as_bytes());
    for (name, value) in &line.fields {
        let value = value.as_str().map_or_else(|| value.to_string().into(), Cow::Borrowed);
        put(&mut record, &format!("WOODWARD_{}", name.to_uppercase()), value.as_bytes());
    }
    record
}

/// Returns the priority of an event. An exit is a warning only if it was a failure.
pub fn severity(line: &FactLine) -> Weight {
    let has_failed = line.has_kind(EventKind::Ended) && line.is_failure();
    match kinds::find(&line.kind) {
        _ if has_failed => Weight::Warning,
        Some(kind) => kind.weight,
        None => Weight::Info,
    }
}

fn encode_line(batch: &Batch, seq: u64, line: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(line.len() + 256);
    let (priority, line) = match line {
        [b'<', digit @ b'0'..=b'7', b'>', rest @ ..] => (digit - b'0', rest),
        _ => (INFO, line),
    };
    let path = &*batch.source.path;
    put(&mut record, "MESSAGE", line);
    put_number(&mut record, "PRIORITY", u64::from(priority));
    put(&mut record, "SYSLOG_IDENTIFIER", path.as_bytes());
    put(&mut record, "WOODWARD_PATH", path.as_bytes());
    put(&mut record, "WOODWARD_CHILD", leaf(path).as_bytes());
    put_number(&mut record, "WOODWARD_GENERATION", batch.origin.generation);
    put_number(&mut record, "WOODWARD_INCIDENT", batch.origin.incident);
    put_number(&mut record, "WOODWARD_SEQ", seq);
    if let Some(stream) = batch.source.name {
        put(&mut record, "WOODWARD_STREAM", stream.as_str().as_bytes());
    }
    record
}

pub(in crate::record) fn put_number(record: &mut Vec<u8>, name: &str, value: u64) {
    put(record, name, value.to_string().as_bytes());
}

/// Appends a field as `NAME=value`, or in the length-prefixed form if the value contains a newline.
pub(in crate::record) fn put(record: &mut Vec<u8>, name: &str, value: &[u8]) {
    record.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        record.push(b'\n');
        record.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        record.push(b'=');
    }
    record.extend_from_slice(value);
    record.push(b'\n');
}
