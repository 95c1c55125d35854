//! A thread with a bounded queue in front of a destination that may be slow: files, the journal or the
//! console.
//!
//! * Each destination has its own thread, so that a paused terminal does not delay the log files, and a hung
//!   disk does not delay the journal.
//! * Senders never block. A job that does not fit into the queue is refused, and the sender counts it as
//!   dropped.
//! * A sender that prefers to retry checks for space first, and is called back when there is space again.
//! * An idle thread sleeps. While events arrive, it polls every [`POLL_INTERVAL`], because waking up for each
//!   of thousands of events costs more than writing them. Output lines are handled at once, because they
//!   arrive in batches and use memory while they wait.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;

/// How long the thread pauses when its queue is empty after a job with events.
const PAUSE: Duration = Duration::from_millis(5);

/// Performs the jobs of one sink thread.
pub(super) trait Work: Send + 'static {
    /// One unit of work.
    type Job: Send + 'static;
    /// Performs a job. This may block.
    fn work(&mut self, job: Self::Job);
    /// Returns whether the thread may pause briefly after this job, so that further jobs accumulate.
    fn may_pause_after(_: &Self::Job) -> bool {
        false
    }
    /// Called when the queue is empty.
    fn idle(&mut self) {}
}

/// The sending end of a sink thread's queue. The thread exits when this is dropped.
#[derive(Debug)]
pub(super) struct Device<J> {
    queue: Sender<Message<J>>,
    account: Arc<Account>,
    thread: Thread,
}

/// The fill level of a queue, shared between the senders and the thread.
#[derive(Debug)]
struct Account {
    /// The number of bytes that may be queued.
    bound: usize,
    /// The number of bytes that are queued or being handled.
    waiting: AtomicUsize,
    /// Whether a sender found the queue full and waits for the callback.
    wanted: AtomicBool,
}

enum Message<J> {
    Job(J, usize),
    /// Asks for a signal once all earlier jobs are done.
    Flushed(oneshot::Sender<()>),
}

impl<J: Send + 'static> Device<J> {
    /// Starts the thread, with a queue of about `bound` bytes. The thread calls `room` when there is space
    /// again after a sender found the queue full.
    pub(super) fn start(
        name: &str,
        bound: usize,
        mut work: impl Work<Job = J>,
        room: impl Fn() + Send + 'static,
    ) -> io::Result<Device<J>> {
        let (queue, jobs) = channel();
        let account = Account { bound, waiting: AtomicUsize::new(0), wanted: AtomicBool::new(false) };
        let account = Arc::new(account);
        let shared = account.clone();
        let body = move || run(&mut work, &jobs, &shared, &room);
        let thread =
            thread::Builder::new().name(format!("woodward-{name}")).stack_size(256 << 10).spawn(body)?;
        Ok(Device { queue, account, thread: thread.thread().clone() })
    }

    /// Returns whether a job would be accepted now. If not, the callback runs once there is space.
    pub(super) fn has_room(&self) -> bool {
        let full = || self.account.waiting.load(Ordering::SeqCst) > self.account.bound;
        if !full() {
            return true;
        }
        self.account.wanted.store(true, Ordering::SeqCst);
        // Check again, because the thread may have drained the queue before it saw the flag.
        !full()
    }

    /// Queues a job of `bytes` bytes. Returns `false` and drops the job if the queue is full.
    pub(super) fn send(&self, job: J, bytes: usize) -> bool {
        if self.account.waiting.load(Ordering::SeqCst) > self.account.bound {
            return false;
        }
        let before = self.account.waiting.fetch_add(bytes, Ordering::SeqCst);
        let taken = self.queue.send(Message::Job(job, bytes)).is_ok();
        let half = self.account.bound / 2;
        if before <= half && before + bytes > half {
            self.thread.unpark();
        }
        taken
    }

    /// Resolves when all jobs queued so far are done.
    pub(super) fn flushed(&self) -> oneshot::Receiver<()> {
        let (done, flushed) = oneshot::channel();
        // If the thread has exited, `done` is dropped, which also resolves `flushed`.
        let _ = self.queue.send(Message::Flushed(done));
        self.thread.unpark();
        flushed
    }
}

fn run<W: Work>(work: &mut W, jobs: &Receiver<Message<W::Job>>, account: &Account, room: &impl Fn()) {
    let mut may_pause = false;
    loop {
        let message = match jobs.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Disconnected) => return work.idle(),
            Err(TryRecvError::Empty) => {
                work.idle();
                if may_pause {
                    thread::park_timeout(PAUSE);
                }
                let Ok(message) = jobs.recv() else { return };
                message
            }
        };
        match message {
            Message::Job(job, bytes) => {
                may_pause = W::may_pause_after(&job);
                work.work(job);
                let waiting = account.waiting.fetch_sub(bytes, Ordering::SeqCst) - bytes;
                if waiting <= account.bound / 2 && account.wanted.swap(false, Ordering::SeqCst) {
                    room();
                }
            }
            Message::Flushed(done) => {
                work.idle();
                let _ = done.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    const MAX_QUEUED: usize = 8 << 20;

    struct Slow {
        gate: Receiver<()>,
        done: Arc<Mutex<Vec<u32>>>,
    }

    impl Work for Slow {
        type Job = u32;
        fn work(&mut self, job: u32) {
            let _ = self.gate.recv();
            self.done.lock().expect("no panic").push(job);
        }
    }

    #[tokio::test]
    async fn a_stuck_device_takes_a_bounded_number_of_bytes_and_loses_none_of_them() {
        let (open, gate) = channel();
        let (called, calls) = channel();
        let done = Arc::new(Mutex::new(Vec::new()));
        let slow = Slow { gate, done: done.clone() };
        let device = Device::start("test", MAX_QUEUED, slow, move || {
            let _ = called.send(());
        })
        .expect("a thread");
        let taken = (0..100).filter(|n| device.send(*n, 1 << 20)).count();
        assert_eq!(taken, (MAX_QUEUED >> 20) + 1);
        assert!(!device.has_room() && calls.try_recv().is_err());
        drop(open);
        let _ = device.flushed().await;
        assert_eq!(*done.lock().expect("no panic"), (0..9).collect::<Vec<u32>>());
        assert!(device.has_room() && device.send(100, 1));
        assert_eq!(calls.try_iter().count(), 1);
    }
}
