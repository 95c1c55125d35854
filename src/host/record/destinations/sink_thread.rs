//! A thread with a bounded queue in front of a destination that may be slow: files, the journal or
//! the console.
//!
//! * Each destination has its own thread, so that a paused terminal does not delay the log files,
//!   and a hung disk does not delay the journal.
//! * Senders never block. A job that does not fit into the queue is refused, and the sender counts
//!   it as dropped.
//! * A sender that prefers to retry checks for space first, and is called back when there is space
//!   again.
//! * Output has a budget of its own, so that it never crowds out events.
//! * The queue shows for how long the destination has accepted nothing.
//! * An idle thread sleeps. While events arrive, it polls every [`POLL_INTERVAL`], because waking
//!   up for each of thousands of events costs more than writing them. Output lines are handled at
//!   once, because they arrive in batches and use memory while they wait.

use std::cell::OnceCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_model::plan::Overflow;

use crate::os::channels::pipe::SEGMENT;
use crate::os::clock;
use crate::record::output::stream::Batch;

/// How long the thread pauses when its queue is empty after a job with events.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The value of [`Queue::active_at`] while the thread waits for a job.
const IDLE: u64 = u64::MAX;

thread_local! {
    /// The queue of the current sink thread.
    static OWN_QUEUE: OnceCell<Arc<Queue>> = const { OnceCell::new() };
}

/// Notes that the destination of the current sink thread has accepted a part of a job, so that a
/// slow destination is not taken for a stalled one.
pub(in crate::record) fn note_progress() {
    OWN_QUEUE.with(|queue| {
        if let Some(queue) = queue.get() {
            queue.note_progress();
        }
    });
}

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
    jobs: Sender<Message<J>>,
    queue: Arc<Queue>,
    thread: Thread,
}

/// The state of a queue, shared between the senders and the thread.
#[derive(Debug)]
pub(in crate::record) struct Queue {
    /// The number of bytes that may be queued, of output and of other jobs each.
    capacity: usize,
    /// The number of bytes of output that are queued or being handled.
    output_bytes: AtomicUsize,
    /// The number of jobs with output, including those whose bytes are not counted.
    output_jobs: AtomicUsize,
    /// The number of bytes of other jobs.
    other_bytes: AtomicUsize,
    /// Whether a sender found the queue full and waits for the callback.
    has_waiter: AtomicBool,
    /// When the thread last made progress, in milliseconds of the monotonic clock, or [`IDLE`].
    active_at: AtomicU64,
}

impl Queue {
    /// Returns whether there is space for output. If not, the callback runs once there is.
    pub(in crate::record) fn has_space(&self) -> bool {
        if !self.exceeds(self.capacity) {
            return true;
        }
        self.has_waiter.store(true, Ordering::SeqCst);
        // Check again, because the thread may have drained the queue before it saw the flag.
        !self.exceeds(self.capacity)
    }

    /// Returns whether output takes more than half of its space.
    pub(in crate::record) fn is_crowded(&self) -> bool {
        self.exceeds(self.capacity / 2)
    }

    fn exceeds(&self, bytes: usize) -> bool {
        self.output_bytes.load(Ordering::SeqCst) > bytes
    }

    /// Returns whether any output is waiting to be written.
    pub(in crate::record) fn has_output(&self) -> bool {
        self.output_jobs.load(Ordering::SeqCst) > 0
    }

    /// Returns for how long the thread has been trying to write without progress.
    pub(in crate::record) fn silence(&self) -> Duration {
        match self.active_at.load(Ordering::Relaxed) {
            IDLE => Duration::ZERO,
            at => Duration::from_millis(clock::now().0.saturating_sub(at)),
        }
    }

    /// Returns whether the destination has accepted nothing for longer than `limit`.
    pub(in crate::record) fn is_stalled(&self, limit: Duration) -> bool {
        self.silence() > limit
    }

    fn note_progress(&self) {
        self.active_at.store(clock::now().0, Ordering::Relaxed);
    }

    /// Returns whether the queue takes this batch.
    pub(in crate::record) fn admits(&self, batch: &Batch) -> bool {
        let backpressure = &batch.source.backpressure;
        match backpressure.overflow {
            // A notice is sent only after a check for space.
            _ if batch.is_notice => true,
            Overflow::Drop => !self.exceeds(self.capacity),
            // A removed service can no longer be slowed down, so its last lines get extra space.
            Overflow::Auto | Overflow::Wait if backpressure.is_lifted() => {
                !self.exceeds(self.capacity.saturating_mul(2).max(SEGMENT as usize))
            }
            // The output of a service that waits is bounded at its source.
            Overflow::Auto => {
                !self.exceeds(self.capacity) || !self.is_stalled(backpressure.flush_within)
            }
            Overflow::Wait => true,
        }
    }
}

enum Message<J> {
    /// A job with output, and the bytes that it takes in the queue.
    Output(J, usize),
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
        let (jobs, receiver) = channel();
        let queue = Arc::new(Queue {
            capacity,
            output_bytes: AtomicUsize::new(0),
            output_jobs: AtomicUsize::new(0),
            other_bytes: AtomicUsize::new(0),
            has_waiter: AtomicBool::new(false),
            active_at: AtomicU64::new(IDLE),
        });
        let shared = queue.clone();
        let body = move || {
            OWN_QUEUE.with(|own| {
                own.get_or_init(|| shared.clone());
            });
            run(&mut work, &receiver, &shared, &on_space)
        };
        let thread = thread::Builder::new()
            .name(format!("woodward-{name}"))
            .stack_size(256 << 10)
            .spawn(body)?;
        Ok(SinkThread { jobs, queue, thread: thread.thread().clone() })
    }

    pub(in crate::record) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Queues a job of `bytes` bytes without output. Returns `false` and drops the job if the queue
    /// is full.
    pub(in crate::record) fn send(&self, job: J, bytes: usize) -> bool {
        if self.queue.other_bytes.load(Ordering::SeqCst) > self.queue.capacity {
            return false;
        }
        let before = self.queue.other_bytes.fetch_add(bytes, Ordering::SeqCst);
        let taken = self.jobs.send(Message::Job(job, bytes)).is_ok();
        self.wake_at_half(before, bytes);
        taken
    }

    /// Like [`SinkThread::send`], for a job that writes `batch`.
    pub(in crate::record) fn send_output(&self, job: J, batch: &Batch) -> bool {
        self.queue.admits(batch) && self.push_output(job, batch)
    }

    /// Queues a job whose batch has been admitted already.
    pub(in crate::record) fn push_output(&self, job: J, batch: &Batch) -> bool {
        let backpressure = &batch.source.backpressure;
        let has_own_window = backpressure.overflow == Overflow::Wait && !backpressure.is_lifted();
        let bytes = if has_own_window { 0 } else { batch.bytes.len() };

        self.queue.output_jobs.fetch_add(1, Ordering::SeqCst);
        let before = self.queue.output_bytes.fetch_add(bytes, Ordering::SeqCst);
        let taken = self.jobs.send(Message::Output(job, bytes)).is_ok();
        self.wake_at_half(before, bytes);
        taken
    }

    /// Ends the thread's pause if `added` bytes have filled half of the queue.
    fn wake_at_half(&self, before: usize, added: usize) {
        let half = self.queue.capacity / 2;
        if before <= half && before + added > half {
            self.thread.unpark();
        }
    }

    /// Resolves when all jobs queued so far are done.
    pub(in crate::record) fn flushed(&self) -> oneshot::Receiver<()> {
        let (done, flushed) = oneshot::channel();
        // If the thread has exited, `done` is dropped, which also resolves `flushed`.
        let _ = self.jobs.send(Message::Flush(done));
        self.thread.unpark();
        flushed
    }

    /// Like [`SinkThread::flushed`], but also resolves once the destination has accepted nothing
    /// for `limit`.
    pub(in crate::record) async fn flushed_or_stalled(&self, limit: Duration) {
        let mut flushed = self.flushed();
        while !self.queue.is_stalled(limit) {
            let left = limit.saturating_sub(self.queue.silence()) + Duration::from_millis(1);
            if tokio::time::timeout(left, &mut flushed).await.is_ok() {
                return;
            }
        }
    }
}

fn run<W: JobHandler>(
    work: &mut W,
    jobs: &Receiver<Message<W::Job>>,
    queue: &Queue,
    on_space: &impl Fn(),
) {
    let mut may_pause = false;
    loop {
        let message = match jobs.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Disconnected) => return work.on_idle(),
            Err(TryRecvError::Empty) => {
                queue.note_progress();
                work.on_idle();
                queue.active_at.store(IDLE, Ordering::Relaxed);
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

        queue.note_progress();
        match message {
            Message::Output(job, bytes) => {
                may_pause = false;
                work.handle(job);
                queue.output_jobs.fetch_sub(1, Ordering::SeqCst);
                queue.output_bytes.fetch_sub(bytes, Ordering::SeqCst);
                if !queue.is_crowded() && queue.has_waiter.swap(false, Ordering::SeqCst) {
                    on_space();
                }
            }
            Message::Job(job, bytes) => {
                may_pause = W::may_pause_after(&job);
                work.handle(job);
                queue.other_bytes.fetch_sub(bytes, Ordering::SeqCst);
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
        let done = Arc::new(Mutex::new(Vec::new()));
        let slow = Slow { gate, done: done.clone() };
        let device = SinkThread::start("test", MAX_QUEUED, slow, || ()).expect("a thread");
        let taken = (0..100).filter(|n| device.send(*n, 1 << 20)).count();
        assert_eq!(taken, (MAX_QUEUED >> 20) + 1);
        assert!(device.queue().has_space(), "output has a budget of its own");

        let limit = Duration::from_millis(10);
        device.flushed_or_stalled(limit).await;
        assert!(device.queue().is_stalled(limit));

        drop(open);
        let _ = device.flushed().await;
        assert_eq!(*done.lock().expect("no panic"), (0..9).collect::<Vec<u32>>());
        assert!(device.send(100, 1));
    }
}
