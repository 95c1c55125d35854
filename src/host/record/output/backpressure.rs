//! Slows a service down to the speed of its destinations.
//!
//! The logger stops reading a pipe while too much of its output has not been written, so the pipe
//! fills and the service blocks.
//!
//! | `log_overflow` | The unwritten output is bounded by | The service waits |
//! |---|---|---|
//! | `auto` | the queue of the destination, and a window that leaves room for other services | until the destination has accepted nothing for `flush_within` |
//! | `wait` | a window alone, so that it takes no space in a queue | without a limit |
//! | `drop` | the queue of the destination | never |
//!
//! `last_output` delivers the rest when woodward exits. The mode of the segment tells the keeper
//! what to do while no daemon runs (`keeper/drain.rs`).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_model::plan::Overflow;

use super::logger::Logger;
use crate::os::channels::pipe::SEGMENT;

/// The window of a service with `log_overflow = "wait"`.
const WINDOW: usize = 256 << 10;
/// The window, and the capacity of the pipe, of a program of a `supervisord.conf` that writes to
/// the console. The exit waits for a slow reader to take both, so they are about as small as under
/// supervisord.
pub(in crate::record) const SMALL_WINDOW: usize = 32 << 10;
/// The window of a service with `log_overflow = "auto"`. The segment has room for all of it, so the
/// next daemon can write what this one could not.
const LARGE_WINDOW: usize = SEGMENT as usize / 2;
/// The approximate memory of a batch without its bytes.
const BATCH_OVERHEAD: usize = 256;

/// The unwritten output of one pipe.
#[derive(Debug)]
pub(in crate::record) struct Backpressure {
    pub overflow: Overflow,
    /// How long a destination may accept nothing before it counts as stalled.
    pub flush_within: Duration,
    token: u64,
    logger: Weak<Logger>,
    is_small: bool,
    in_flight: AtomicUsize,
    /// Whether the logger waits for a batch to be written.
    is_awaited: AtomicBool,
    /// Whether the service was removed. The rest of its output then moves to the queues of the
    /// sinks at once.
    is_lifted: AtomicBool,
}

impl Backpressure {
    pub fn new(
        overflow: Overflow,
        flush_within: Duration,
        token: u64,
        logger: &Arc<Logger>,
        is_small: bool,
    ) -> Backpressure {
        Backpressure {
            overflow,
            flush_within,
            token,
            logger: Arc::downgrade(logger),
            is_small,
            in_flight: AtomicUsize::new(0),
            is_awaited: AtomicBool::new(false),
            is_lifted: AtomicBool::new(false),
        }
    }

    pub fn lift(&self) {
        self.is_lifted.store(true, SeqCst);
    }

    pub fn is_lifted(&self) -> bool {
        self.is_lifted.load(SeqCst)
    }

    /// Returns whether the window is full. If so, the pipe is polled when a batch has been written.
    /// The rest of a queue that `is_crowded` is left to the services that write little.
    pub fn is_full(&self, is_crowded: bool) -> bool {
        self.waits_above(match self.overflow {
            Overflow::Wait if self.is_small => SMALL_WINDOW,
            Overflow::Wait => WINDOW,
            Overflow::Auto | Overflow::Drop if is_crowded => SMALL_WINDOW,
            Overflow::Auto | Overflow::Drop => LARGE_WINDOW,
        })
    }

    /// Returns whether any batch is unwritten. If so, the pipe is polled when one has been written.
    pub fn has_unwritten(&self) -> bool {
        self.waits_above(0)
    }

    fn waits_above(&self, limit: usize) -> bool {
        if self.in_flight.load(SeqCst) <= limit {
            return false;
        }

        self.is_awaited.store(true, SeqCst);
        // The sink may have finished before it could see the flag.
        self.in_flight.load(SeqCst) > limit
    }

    pub fn begin_batch(&self, bytes: usize) {
        self.in_flight.fetch_add(bytes + BATCH_OVERHEAD, SeqCst);
    }

    pub fn end_batch(&self, bytes: usize) {
        self.in_flight.fetch_sub(bytes + BATCH_OVERHEAD, SeqCst);

        if self.is_awaited.swap(false, SeqCst)
            && let Some(logger) = self.logger.upgrade()
        {
            logger.poll(self.token);
        }
    }
}
