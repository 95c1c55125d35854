//! Serves events and output lines: the stored ones as a JSON array, or a live stream of JSON lines.
//!
//! Each follower has its own task, which reads the record's broadcast channel and sends whole
//! batches. It buffers only a few batches. If the follower does not read, only its own task waits,
//! until the broadcast overtakes it. The missed items are then counted in its stream ([`Dropped`])
//! and in the daemon's total.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use tokio::sync::broadcast::{self, error::RecvError, error::TryRecvError};
use tokio::sync::mpsc;
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::history_tail;
use woodward_host::record::format::is_within;
use woodward_host::record::output::stores::{Store, StoredFile};
use woodward_host::record::{Line, Record};
use woodward_model::util::input::hang;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::{spawn, spawn_blocking};

use super::api::{Dropped, requests};
use super::backend::Backend;
use super::rpc::logs::{Cursor, NOT_A_FILE, POLL_INTERVAL};
pub use super::server::json_lines_response;
use super::server::{Call, Response, raw_json, resolve_recorded};

/// The size in bytes at which a batch is sent.
const BATCH_SIZE: usize = 64 * 1024;

/// How long a query waits for the disk of the history. Clients consider a daemon hung after ten
/// seconds.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(8);

/// The response header that gives the reason why events may be missing.
const INCOMPLETE: &str = "woodward-incomplete";

pub(super) async fn events(
    Call { server, .. }: Call,
    request: requests::Events,
) -> Result<Response, Failure> {
    let requests::Events { path: asked, since, n, follow } = request;
    let top = if asked.is_empty() { asked } else { resolve_recorded(&server.daemon, &asked)? };
    let record = &server.daemon;
    // Subscribe before reading the stored events, so that none is missed. Duplicates are recognized
    // by `seq`.
    let receiver = record.follow_facts();
    // Without `follow`, times are not corrected for changes of the clock. A client that merges
    // these events with the history identifies them by their times, and corrects those itself.
    let mut facts = if follow { record.steady_facts(&top) } else { record.facts(&top) };
    let n = n.unwrap_or(usize::MAX);
    facts.retain(|fact| since.is_none_or(|since| fact.at >= since));
    facts.drain(..facts.len().saturating_sub(n));
    // The numbers of an earlier run say nothing about the events to come.
    let last = facts.last().map(|fact| fact.seq);

    let completed = match since {
        Some(since) => merge_with_history(&facts, server.daemon.record(), &top, since, n).await,
        None => Ok(Batch::of(&facts)),
    };
    let (lines, error) = match completed {
        Ok(lines) => (lines, None),
        Err(error) => (Batch::of(&facts), Some(error)),
    };

    let mut response = if follow {
        let wanted = move |fact: &FactLine| {
            is_within(&fact.path, &top) && last.is_none_or(|last| fact.seq > last)
        };
        stream(lines, receiver, wanted, server.dropped)
    } else {
        lines.into_array()
    };
    // An error response would withhold the recent and the new events just when a disk fails.
    if let Some(error) = error
        && let Ok(reason) =
            HeaderValue::try_from(format!("cannot read the history: {}", error.kind()))
    {
        response.headers_mut().insert(INCOMPLETE, reason);
    }
    Ok(response)
}

/// Returns `facts` with the events about `top` from `since` on that were evicted or belong to an
/// earlier run. It keeps the last `n` events, and reads the history only if some of those can be
/// missing.
async fn merge_with_history(
    facts: &[Arc<FactLine>],
    record: &Record,
    top: &str,
    since: u64,
    n: usize,
) -> io::Result<Batch> {
    let Some(directory) = record.history_directory() else { return Ok(Batch::of(facts)) };
    let (complete_at, complete_seq) =
        record.complete_from().map_or((clock::wall(), 0), |fact| (fact.at, fact.seq));
    let complete = facts.iter().filter(|fact| fact.seq >= complete_seq).count();
    if since > complete_at || complete >= n {
        return Ok(Batch::of(facts));
    }

    // The times in `facts` may have been corrected, whereas the history has them as they were
    // recorded.
    let in_memory: HashSet<(u64, u64)> =
        record.facts(top).iter().map(|fact| (fact.at, fact.seq)).collect();
    let mut facts = facts.to_vec();
    let top = top.to_owned();
    let reading = spawn_blocking(move || -> io::Result<Batch> {
        let mut lines = NewestFirst { reversed: Batch::default(), room: n };

        history_tail::visit_back_to(&directory, &top, since, &mut |stored| {
            let key = (stored.at, stored.seq);
            if key < (complete_at, complete_seq) && !in_memory.contains(&key) {
                while let Some(newer) =
                    facts.pop_if(|it| it.seq >= complete_seq || (it.at, it.seq) > key)
                {
                    lines.push(&newer);
                }
                lines.push(stored);
            }
            if lines.room == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        for fact in facts.iter().rev() {
            lines.push(fact);
        }
        Ok(lines.into_batch())
    });
    let joined =
        tokio::time::timeout(HISTORY_TIMEOUT, reading).await.map_err(|_| hang::timed_out())?;
    joined.map_err(io::Error::other)?
}

/// Builds a batch from its last event to its first. Decoded events would take several times as much
/// memory.
struct NewestFirst {
    /// The bytes of the batch in reverse order.
    reversed: Batch,
    /// How many more events are wanted.
    room: usize,
}

impl NewestFirst {
    fn push(&mut self, fact: &FactLine) {
        if self.room > 0 {
            self.room -= 1;
            let start = self.reversed.0.len();
            self.reversed.push(fact);
            self.reversed.0[start..].reverse();
        }
    }

    fn into_batch(mut self) -> Batch {
        self.reversed.0.reverse();
        self.reversed
    }
}

pub(super) async fn logs(
    Call { server, .. }: Call,
    request: requests::Logs,
) -> Result<Response, Failure> {
    let requests::Logs { paths: asked, n, follow, file } = request;
    let n = n.unwrap_or(10);
    let tops = full_paths(&server.daemon, &asked)?;
    let record = &server.daemon;
    record.read_out(&tops).await;
    if let Some(stream) = file {
        // A store has no stream if both streams go to the same place.
        let mut stores = record.log_stores(&tops).await;
        stores.retain(|store| {
            tops == [store.path.as_str()]
                && store.stream.as_ref().is_none_or(|own| own == stream.name())
        });
        let store = stores.into_iter().max_by_key(|store| store.stream.is_some());
        return stream_file(store.and_then(|store| store.file), n as u64, follow).await;
    }

    let receiver = record.follow_lines();
    let lines = record.lines(&tops, n);
    if !follow {
        return Ok(Batch::of(&lines).into_array());
    }
    let of = |line: &Line| (line.path.clone(), line.stream.clone());
    let shown: HashMap<(String, Option<String>), Arc<Line>> =
        lines.iter().map(|line| (of(line), line.clone())).collect();
    let wanted = move |line: &Line| {
        tops.iter().any(|top| is_within(&line.path, top))
            && shown.get(&of(line)).is_none_or(|last| comes_after(line, last))
    };
    Ok(stream(Batch::of(&lines), receiver, wanted, server.dropped))
}

/// Returns a response of JSON strings: the last `length` bytes of a log file and, if it `follows`,
/// everything that is added.
async fn stream_file(
    file: Option<StoredFile>,
    length: u64,
    follows: bool,
) -> Result<Response, Failure> {
    let no_file = || Failure::usage("cannot read the log: the output does not go to one file");
    let opened = Cursor::open(file.ok_or_else(no_file)?.name, length).await;
    let (mut bytes, mut cursor) = opened.map_err(|error| match error.kind() {
        NOT_A_FILE => no_file(),
        // These are the words of supervisorctl.
        std::io::ErrorKind::NotFound => Failure::new(Code::Failed, "no log file"),
        _ => Failure::new(Code::Failed, format!("cannot read the log: {error}")),
    })?;

    let (sender, response) = json_lines_response();
    spawn(async move {
        while sender.send(json_line(&String::from_utf8_lossy(&bytes))).await.is_ok() && follows {
            bytes = cursor.advance().await;
            while bytes.is_empty() && !sender.is_closed() {
                tokio::time::sleep(POLL_INTERVAL).await;
                bytes = cursor.advance().await;
            }
        }
    });
    Ok(response)
}

pub(super) async fn log_stores(
    Call { server, .. }: Call,
    request: requests::LogStores,
) -> Result<Vec<Store>, Failure> {
    let tops = full_paths(&server.daemon, &request.paths)?;
    Ok(server.daemon.log_stores(&tops).await)
}

/// Resolves a list of paths. An empty list selects everything.
fn full_paths(daemon: &Backend, asked: &[String]) -> Result<Vec<String>, Failure> {
    let tops =
        asked.iter().map(|path| resolve_recorded(daemon, path)).collect::<Result<Vec<_>, _>>()?;
    Ok(if tops.is_empty() { vec![String::new()] } else { tops })
}

/// Returns whether `line` is new to a follower that was last shown the line `last` of the same
/// child.
pub fn comes_after(line: &Line, last: &Line) -> bool {
    // A line that was incomplete when it was shown is sent again once it is complete.
    let has_ended = line.seq == last.seq && line.text.len() > last.text.len();
    // Line numbers restart when an apply redirects the output, but generations always increase.
    line.generation > last.generation
        || line.seq > last.seq
        || has_ended && line.text.starts_with(&last.text)
}

/// Returns a response of JSON lines: the items in `first`, followed by the received items that
/// `wanted` accepts.
fn stream<T: Serialize + Send + Sync + 'static>(
    mut first: Batch,
    receiver: broadcast::Receiver<Arc<T>>,
    wanted: impl Fn(&T) -> bool + Send + 'static,
    dropped: Arc<AtomicU64>,
) -> Response {
    let (sender, body) = json_lines_response();
    spawn(async move {
        // Send the first batch even if it is empty, so that the follower knows that it is
        // connected.
        if sender.send(first.take()).await.is_ok() {
            forward_batches(receiver, wanted, &sender, &dropped).await;
        }
    });
    body
}

/// Sends batches until the follower disconnects or the record is closed.
async fn forward_batches<T: Serialize>(
    mut receiver: broadcast::Receiver<Arc<T>>,
    wanted: impl Fn(&T) -> bool,
    sender: &mpsc::Sender<Bytes>,
    dropped: &AtomicU64,
) {
    let mut batch = Batch::default();
    loop {
        let mut next = tokio::select! {
            next = receiver.recv() => next,
            () = sender.closed() => return,
        };

        loop {
            match next {
                Ok(item) if wanted(&item) => batch.push(&*item),
                Ok(_) => {}
                Err(RecvError::Lagged(n)) => {
                    dropped.fetch_add(n, Ordering::Relaxed);
                    batch.push(&Dropped { dropped: n });
                }
                Err(RecvError::Closed) => {
                    let _ = sender.send(batch.take()).await;
                    return;
                }
            }

            if batch.0.len() >= BATCH_SIZE {
                break;
            }
            next = match receiver.try_recv() {
                Ok(item) => Ok(item),
                Err(TryRecvError::Lagged(n)) => Err(RecvError::Lagged(n)),
                Err(TryRecvError::Closed) => Err(RecvError::Closed),
                Err(TryRecvError::Empty) => break,
            };
        }

        if !batch.0.is_empty() && sender.send(batch.take()).await.is_err() {
            return;
        }
    }
}

/// A buffer of JSON lines.
#[derive(Default)]
struct Batch(Vec<u8>);

impl Batch {
    fn of<T: Serialize>(items: &[Arc<T>]) -> Batch {
        let mut batch = Batch::default();
        for item in items {
            batch.push(&**item);
        }
        batch
    }

    /// Returns a response that has the lines as one JSON array.
    fn into_array(self) -> Response {
        let Batch(mut text) = self;
        text.pop();
        for byte in text.iter_mut().filter(|byte| **byte == b'\n') {
            *byte = b',';
        }
        text.insert(0, b'[');
        text.push(b']');
        raw_json(StatusCode::OK, text)
    }

    fn push<T: Serialize + ?Sized>(&mut self, item: &T) {
        let length = self.0.len();
        match serde_json::to_writer(&mut self.0, item) {
            Ok(()) => self.0.push(b'\n'),
            Err(_) => self.0.truncate(length),
        }
    }

    fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }
}

/// Serializes `item` as one JSON line.
pub(super) fn json_line<T: Serialize>(item: &T) -> Bytes {
    let mut batch = Batch::default();
    batch.push(item);
    batch.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_lines_and_new_generations_are_new_to_a_follower() {
        let line = |generation, seq, text: &str| Line {
            seq,
            at: 0,
            path: "t/a".to_owned(),
            generation,
            text: text.to_owned(),
            stream: None,
        };
        let last = line(3, 500, "waits for the store ...");
        let after = |generation, seq, text| comes_after(&line(generation, seq, text), &last);
        assert!(
            after(3, 501, "up")
                && after(3, 500, "waits for the store ... done")
                && after(4, 1, "begins")
        );
        assert!(
            !after(3, 500, "waits for the store ...")
                && !after(3, 499, "begins")
                && !after(2, 400, "up")
        );
    }
}
