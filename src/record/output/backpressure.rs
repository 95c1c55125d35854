//! Slows a service with `log_overflow = "wait"` down to the speed of its destinations.
//!
//! The logger stops reading the pipe while a [`WINDOW`] of its output has not been written, so the
//! pipe fills and the service blocks. The window bounds the memory. Such output therefore takes no
//! space in the queues of the sinks, where it would crowd out events and the output of other
//! services.
//!
//! `last_output` delivers the rest when the service exits. A bit in the segment's mode makes the
//! keeper discard nothing (`keeper/drain.rs`).

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use super::logger::Logger;

/// No more is read from a pipe while this many of its bytes are on their way to the sinks.
const WINDOW: usize = 256 << 10;
/// The window, and the capacity of the pipe, of a program of a `supervisord.conf` that writes to
/// the console. The exit waits for a slow reader to take both, so they are about as small as under
/// supervisord.
pub(in crate::record) const SMALL_WINDOW: usize = 32 << 10;
/// The approximate memory of a batch without its bytes.
const BATCH_OVERHEAD: usize = 256;

/// The totals of all waiting pipes, including those of removed services. An exiting daemon watches
/// them.
#[derive(Debug, Default)]
pub(in crate::record) struct Deliveries {
    /// The number of batches that have not been written.
    pub pending: AtomicUsize,
    /// Increases whenever a destination accepts output.
    pub progress: AtomicU64,
}

/// The window of one pipe.
#[derive(Debug)]
pub(in crate::record) struct Backpressure {
    token: u64,
    logger: Weak<Logger>,
    totals: Arc<Deliveries>,
    window: usize,
    in_flight: AtomicUsize,
    /// Whether the logger waits for a batch to be written.
    is_awaited: AtomicBool,
    /// Whether the service was removed. The rest of its output then moves to the queues of the
    /// sinks.
    is_lifted: AtomicBool,
}

impl Backpressure {
    pub fn new(
        token: u64,
        logger: &Arc<Logger>,
        totals: Arc<Deliveries>,
        is_small: bool,
    ) -> Backpressure {
        Backpressure {
            token,
            logger: Arc::downgrade(logger),
            totals,
            window: if is_small { SMALL_WINDOW } else { WINDOW },
            in_flight: AtomicUsize::new(0),
            is_awaited: AtomicBool::new(false),
            is_lifted: AtomicBool::new(false),
        }
    }

    pub fn lift(&self) {
        self.is_lifted.store(true, SeqCst);
    }

    pub fn applies(&self) -> bool {
        !self.is_lifted.load(SeqCst)
    }

    /// Returns whether the window is full. If so, the pipe is polled when a batch has been written.
    pub fn is_full(&self) -> bool {
        self.waits_above(self.window)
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
        self.totals.pending.fetch_add(1, SeqCst);
    }

    pub fn note_progress(&self) {
        self.totals.progress.fetch_add(1, SeqCst);
    }

    pub fn end_batch(&self, bytes: usize) {
        self.in_flight.fetch_sub(bytes + BATCH_OVERHEAD, SeqCst);
        self.totals.pending.fetch_sub(1, SeqCst);
        self.note_progress();

        if self.is_awaited.swap(false, SeqCst)
            && let Some(logger) = self.logger.upgrade()
        {
            logger.poll(self.token);
        }
    }
}
