//! A thread with a bounded queue in front of a destination that may be slow: files, the journal or
//! the console.
//!
//! * Each destination has its own thread, so that a paused terminal does not delay the log files,
//!   and a hung disk does not delay the journal.
//! * Senders never block. A job that does not fit into the queue is refused, and the sender counts
//!   it as dropped.
//! * A sender that prefers to retry checks for space first, and is called back when there is space
//!   again.
//! * An idle thread sleeps. While events arrive, it polls every [`POLL_INTERVAL`], because waking
//!   up for each of thousands of events costs more than writing them. Output lines are handled at
//!   once, because they arrive in batches and use memory while they wait.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::record::output::stream::Batch;

/// How long the thread pauses when its queue is empty after a job with events.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Performs the jobs of one sink thread.
pub(in crate::record) trait JobHandler: Send + 'static {
    /// One unit of work.
    type Job: Send + 'static;
    /// Performs a job. This may block.
    fn handle(&mut self, job: Self::Job);
    /// Returns whether the thread may pause briefly after this job, so that further jobs
    /// accumulate.
    fn may_pause_after(_: &Self::Job) -> bool {
        false
    }
    /// Called when the queue is empty.
    fn on_idle(&mut self) {}
    /// Returns after how long without a job [`JobHandler::on_idle`] is needed again, if it is.
    fn idle_interval(&self) -> Option<Duration> {
        None
    }
}

/// The sending end of a sink thread's queue. The thread exits when this is dropped.
#[derive(Debug)]
pub(in crate::record) struct SinkThread<J> {
    queue: Sender<Message<J>>,
    usage: Arc<QueueUsage>,
    thread: Thread,
}

/// The fill level of a queue, shared between the senders and the thread.
#[derive(Debug)]
struct QueueUsage {
    /// The number of bytes that may be queued.
    capacity: usize,
    /// The number of bytes that are queued or being handled.
    queued: AtomicUsize,
    /// Whether a sender found the queue full and waits for the callback.
    has_waiter: AtomicBool,
}

enum Message<J> {
    Job(J, usize),
    /// Asks for a signal once all earlier jobs are done.
    Flush(oneshot::Sender<()>),
}

impl<J: Send + 'static> SinkThread<J> {
    /// Starts the thread, with a queue of about `capacity` bytes. The thread calls `on_space` when
    /// there is space again after a sender found the queue full.
    pub(in crate::record) fn start(
        name: &str,
        capacity: usize,
        mut work: impl JobHandler<Job = J>,
        on_space: impl Fn() + Send + 'static,
    ) -> io::Result<SinkThread<J>> {
        let (queue, jobs) = channel();
        let usage = Arc::new(QueueUsage {
            capacity,
            queued: AtomicUsize::new(0),
            has_waiter: AtomicBool::new(false),
        });
        let shared = usage.clone();
        let body = move || run(&mut work, &jobs, &shared, &on_space);
        let thread = thread::Builder::new()
            .name(format!("woodward-{name}"))
            .stack_size(256 << 10)
            .spawn(body)?;
        Ok(SinkThread { queue, usage, thread: thread.thread().clone() })
    }

    /// Returns whether a job would be accepted now. If not, the callback runs once there is space.
    pub(in crate::record) fn has_space(&self) -> bool {
        let full = || self.usage.queued.load(Ordering::SeqCst) > self.usage.capacity;
        if !full() {
            return true;
        }
        self.usage.has_waiter.store(true, Ordering::SeqCst);
        // Check again, because the thread may have drained the queue before it saw the flag.
        !full()
    }

    /// Queues a job of `bytes` bytes. Returns `false` and drops the job if the queue is full.
    pub(in crate::record) fn send(&self, job: J, bytes: usize) -> bool {
        if self.usage.queued.load(Ordering::SeqCst) > self.usage.capacity {
            return false;
        }
        let before = self.usage.queued.fetch_add(bytes, Ordering::SeqCst);
        let taken = self.queue.send(Message::Job(job, bytes)).is_ok();
        let half = self.usage.capacity / 2;
        if before <= half && before + bytes > half {
            self.thread.unpark();
        }
        taken
    }

    /// Like [`SinkThread::send`], for a job that writes `batch`. The output of a service that waits
    /// is bounded at its source, so it is always accepted.
    pub(in crate::record) fn send_output(&self, job: J, batch: &Batch) -> bool {
        if batch.source.waits() {
            self.queue.send(Message::Job(job, 0)).is_ok()
        } else {
            self.send(job, batch.bytes.len())
        }
    }

    /// Resolves when all jobs queued so far are done.
    pub(in crate::record) fn flushed(&self) -> oneshot::Receiver<()> {
        let (done, flushed) = oneshot::channel();
        // If the thread has exited, `done` is dropped, which also resolves `flushed`.
        let _ = self.queue.send(Message::Flush(done));
        self.thread.unpark();
        flushed
    }
}

fn run<W: JobHandler>(
    work: &mut W,
    jobs: &Receiver<Message<W::Job>>,
    usage: &QueueUsage,
    on_space: &impl Fn(),
) {
    let mut may_pause = false;
    loop {
        let message = match jobs.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Disconnected) => return work.on_idle(),
            Err(TryRecvError::Empty) => {
                work.on_idle();
                if may_pause {
                    thread::park_timeout(POLL_INTERVAL);
                }
                let next = match work.idle_interval() {
                    Some(interval) => jobs.recv_timeout(interval),
                    None => jobs.recv().map_err(RecvTimeoutError::from),
                };
                match next {
                    Ok(message) => message,
                    Err(RecvTimeoutError::Timeout) => continue,
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };

        match message {
            Message::Job(job, bytes) => {
                may_pause = W::may_pause_after(&job);
                work.handle(job);
                let waiting = usage.queued.fetch_sub(bytes, Ordering::SeqCst) - bytes;
                if waiting <= usage.capacity / 2 && usage.has_waiter.swap(false, Ordering::SeqCst) {
                    on_space();
                }
            }
            Message::Flush(done) => {
                work.on_idle();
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

    impl JobHandler for Slow {
        type Job = u32;
        fn handle(&mut self, job: u32) {
            let _ = self.gate.recv();
            self.done.lock().expect("no panic").push(job);
        }
    }

    #[tokio::test]
    async fn a_stuck_thread_queues_up_to_its_capacity_and_loses_nothing_queued() {
        let (open, gate) = channel();
        let (called, calls) = channel();
        let done = Arc::new(Mutex::new(Vec::new()));
        let slow = Slow { gate, done: done.clone() };
        let device = SinkThread::start("test", MAX_QUEUED, slow, move || {
            let _ = called.send(());
        })
        .expect("a thread");
        let taken = (0..100).filter(|n| device.send(*n, 1 << 20)).count();
        assert_eq!(taken, (MAX_QUEUED >> 20) + 1);
        assert!(!device.has_space() && calls.try_recv().is_err());
        drop(open);
        let _ = device.flushed().await;
        assert_eq!(*done.lock().expect("no panic"), (0..9).collect::<Vec<u32>>());
        assert!(device.has_space() && device.send(100, 1));
        assert_eq!(calls.try_iter().count(), 1);
    }
}
