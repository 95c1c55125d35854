//! Keeps the time that a process waits for the keeper out of the timeouts that the engine does not
//! manage.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use woodward_engine::{QUEUE_STALL, Time};
use woodward_host::os::clock;
use woodward_model::util::task::spawn;

use super::{Helper, Step, WorkerState};
use crate::worker::WorkerEvent;

/// A launch that takes less than this has not waited for other launches.
const NORMAL_LAUNCH: Duration = Duration::from_millis(5);

/// The time that the `after_stop` hooks have waited in the start queue, and that has not been added
/// to their timeout yet.
#[derive(Default)]
pub(super) struct QueueTime {
    /// When the current wait began.
    since: Option<Time>,
    total: Duration,
}

impl QueueTime {
    /// Notes whether the next hook has to wait.
    pub(super) fn set_waiting(&mut self, is_waiting: bool) {
        let now = clock::now();
        if is_waiting {
            self.since.get_or_insert(now);
        } else if let Some(since) = self.since.take() {
            self.total += now.since(since);
        }
    }

    /// Takes the time that has been waited. A wait that still lasts counts only `until` the given
    /// time.
    fn take(&mut self, until: Time) -> Duration {
        if let Some(since) = &mut self.since {
            self.total += until.since(*since);
            *since = until.max(*since);
        }
        std::mem::take(&mut self.total)
    }
}

/// How far the latest probe command of a generation has come.
#[derive(Clone, Copy)]
pub(crate) enum ProbeStart {
    /// The keeper has not executed the helper with this number yet.
    Requested(u32),
    At(Time),
}

impl WorkerState {
    /// Starts the timeout of the `after_stop` hooks. `began` identifies the run of a lazy service,
    /// whose later hooks have their own timeout.
    pub(super) fn start_hook_timeout(self: &Arc<WorkerState>, time: Duration, began: Time) {
        let worker = Arc::downgrade(self);
        let mut end = clock::now() + time;

        spawn(async move {
            tokio::time::sleep(time).await;
            while let Some(worker) = worker.upgrade() {
                let is_current = |progress: &super::Progress| {
                    matches!(progress.step, Step::AfterStopHook(_)) && progress.lazy.since == began
                };
                let now = clock::now();
                // As in the engine, a queue that is stuck does not hold the timeout back.
                let stuck_from =
                    Time(worker.context.queue_moved.load(Ordering::Relaxed)) + QUEUE_STALL;
                let waited = {
                    let mut progress = worker.lock();
                    if !is_current(&progress) {
                        return;
                    }
                    progress.rare.as_mut().map(|rare| rare.queue_time.take(now.min(stuck_from)))
                };

                end = end + waited.unwrap_or_default();
                if end <= now || waited.is_none_or(|waited| waited.is_zero()) {
                    return worker
                        .update(|progress| progress.hooks_timed_out |= is_current(progress));
                }
                drop(worker);
                tokio::time::sleep(end.since(now).max(QUEUE_STALL)).await;
            }
        });
    }

    /// Gives back the time that the hook or stop command with this number has `waited` inside the
    /// keeper.
    pub(super) fn refund_launch_time(&self, number: u32, waited: Duration) {
        let mut progress = self.lock();
        if waited < NORMAL_LAUNCH
            || !matches!(progress.helper, Helper::Running(current) if current == number)
        {
            return;
        }
        if matches!(progress.step, Step::AfterStopHook(_)) {
            progress.rare().queue_time.total += waited;
        }
        drop(progress);
        self.report(WorkerEvent::LaunchedLate(waited));
    }

    /// Returns how far the latest probe command has come, if there was one.
    pub(crate) fn probe_start(&self) -> Option<ProbeStart> {
        self.lock().rare.as_ref()?.probe_start
    }

    /// Notes that helper `number` is a probe command.
    pub(in crate::worker) fn probe_requested(&self, number: u32) {
        self.lock().rare().probe_start = Some(ProbeStart::Requested(number));
    }

    /// Notes that helper `number` has been executed, in case it is the latest probe command.
    pub(in crate::worker) fn helper_started(&self, number: u32) {
        if let Some(rare) = &mut self.lock().rare
            && matches!(rare.probe_start, Some(ProbeStart::Requested(latest)) if latest == number)
        {
            rare.probe_start = Some(ProbeStart::At(clock::now()));
        }
    }
}
