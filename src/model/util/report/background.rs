//! Writes the daemon's messages to standard error without waiting for the reader. A blocked daemon
//! would stop supervising, and the keeper would kill it.
//!
//! A thread exists only while there is something to write.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::util::sync::Locked;

/// Messages are dropped while this many bytes wait for the reader.
const CAPACITY: usize = 1 << 20;
/// How long an exiting daemon waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { text: String::new(), dropped: 0, has_thread: false });
static WRITTEN: Condvar = Condvar::new();

struct Queue {
    text: String,
    /// The number of messages that were dropped after `text`.
    dropped: u64,
    has_thread: bool,
}

/// Calls [`flush`] when it is dropped.
pub struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Sends all further messages of this process through the queue, including those of panics.
pub fn enable() -> FlushOnDrop {
    IS_ENABLED.store(true, Ordering::Relaxed);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured {
            trace.to_string()
        } else {
            String::new()
        };
        queue(&format!("thread '{}' {panic}\n{trace}", thread.name().unwrap_or("<unnamed>")));
    }));
    FlushOnDrop
}

/// Queues `text`. Returns `false` if this process writes its messages directly.
pub(super) fn queue(text: &str) -> bool {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return false;
    }
    let mut queue = QUEUE.locked();
    if queue.text.len() < CAPACITY {
        queue.text.push_str(text);
    } else {
        queue.dropped += 1;
    }
    start_thread(&mut queue);
    true
}

/// Starts the thread unless it is running. If the host has no thread to spare, the text stays
/// queued for the next attempt.
fn start_thread(queue: &mut Queue) {
    if !queue.has_thread && !queue.text.is_empty() {
        queue.has_thread =
            std::thread::Builder::new().name("woodward-stderr".to_owned()).spawn(write_all).is_ok();
    }
}

fn write_all() {
    loop {
        let mut queue = QUEUE.locked();
        let text = std::mem::take(&mut queue.text);
        let dropped = std::mem::take(&mut queue.dropped);
        if text.is_empty() {
            queue.has_thread = false;
            return WRITTEN.notify_all();
        }
        drop(queue);
        let _ = std::io::stderr().write_all(text.as_bytes());
        if dropped > 0 {
            let _ = writeln!(
                std::io::stderr(),
                "woodward: {dropped} messages dropped: standard error is too slow"
            );
        }
    }
}

/// Waits until the queued messages are written, for at most [`FLUSH_TIMEOUT`]. Call this before the
/// process exits.
pub fn flush() {
    let mut queue = QUEUE.locked();
    start_thread(&mut queue);
    if queue.has_thread {
        drop(WRITTEN.wait_timeout_while(queue, FLUSH_TIMEOUT, |queue| queue.has_thread));
    } else if !queue.text.is_empty() {
        // The reason for an exit matters more than the wait, and the keeper kills a daemon that
        // hangs.
        let _ = std::io::stderr().write_all(std::mem::take(&mut queue.text).as_bytes());
    }
}
