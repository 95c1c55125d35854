//! Reports the resource limits of a generation that are not enforced, and the processes that Linux
//! kills for memory.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Exit, Time};
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::input::hang::Task;
use woodward_model::util::task::spawn;
use woodward_model::util::values::quantities::show_size;

use super::{MainProcess, WorkerState};
use crate::worker::WorkerEvent;

/// How long after the kill of another process an exit of the main process is put down to that kill.
const CONSEQUENCE_WITHIN: Duration = Duration::from_secs(60);

/// The watch for kills that the main process survives.
pub(super) struct OomWatch {
    /// When the last such kill was reported.
    reported: Option<Time>,
    _task: Task,
}

impl WorkerState {
    /// Reports the limits that are not enforced, and watches the memory limit. It is called
    /// whenever the limits of a running process have been set.
    pub(super) fn follow_limits(self: &Arc<WorkerState>) {
        let os = &self.context.os;
        if let Some(keys) = os.missing_limits(&self.child.path) {
            let text =
                format!("running without {}: {}", keys.join(", "), os.why_limits_are_unenforced());
            self.report(WorkerEvent::Note(EventKind::LimitsMissing, text));
        }

        let Some(mut seen) = self.oom_kills() else { return };
        let Some(mut kills) = os.watch_oom_kills(&self.child.path) else { return };
        if self.lock().rare().oom_watch.is_some() {
            return;
        }

        let worker = Arc::downgrade(self);
        let task = spawn(async move {
            while kills.changed().await.is_ok() {
                let Some(worker) = worker.upgrade() else { return };
                let Some(now) = worker.oom_kills() else { continue };
                if now > seen {
                    worker.report_survived_kills(now - seen, now);
                }
                seen = now;
            }
        });
        self.lock().rare().oom_watch =
            Some(OomWatch { reported: None, _task: Task(task.abort_handle()) });
    }

    /// Reports `count` new kills, which make `total`, unless the exit of the main process reports
    /// them.
    fn report_survived_kills(&self, count: u64, total: u64) {
        let Some(max) = self.plan().resources.memory_max.map(show_size) else { return };
        {
            let mut progress = self.lock();
            if !matches!(progress.main, MainProcess::Running { pid } if !woodward_host::os::is_dying(pid))
            {
                return;
            }
            progress.set_oom_baseline(Some(total));
            if let Some(watch) = &mut progress.rare().oom_watch {
                watch.reported = Some(clock::now());
            }
        }

        let text = format!(
            "still running after the kernel killed {count} of its processes: out of memory, memory_max is {max}"
        );
        self.report(WorkerEvent::Note(EventKind::OutOfMemory, text));
    }

    /// Returns how many of the child's processes the OOM killer has killed so far, or `None` if it
    /// has no memory limit.
    pub(super) fn oom_kills(&self) -> Option<u64> {
        self.plan().resources.memory_max?;
        Some(self.context.os.killed_for_memory(&self.child.path).unwrap_or(0))
    }

    /// Reports it if the OOM killer has killed a process of this generation.
    pub(super) fn report_oom_kill(&self, exit: Exit) {
        let now = self.oom_kills();
        let (before, in_container, reported) = match &self.lock().rare {
            Some(rare) => {
                let reported = rare.oom_watch.as_ref().and_then(|watch| watch.reported);
                (rare.oom_kills, rare.has_container_oom_kill, reported)
            }
            None => (None, false, None),
        };
        let has_new_kill = now.zip(before).is_some_and(|(now, before)| now > before);
        // A service often exits because it has lost a process, but a SIGKILL would have been
        // counted.
        let follows_kill = exit != Exit::Signal(libc::SIGKILL)
            && reported.is_some_and(|at| clock::now() <= at + CONSEQUENCE_WITHIN);
        let is_own_limit = in_container || has_new_kill || follows_kill;
        let is_unexplained =
            exit == Exit::Signal(libc::SIGKILL) && self.lock().goal != super::Goal::Kill;
        // A kill for the service's own limit may be counted in the shared cgroup too.
        let shared = match &self.context.shared_memory_limit {
            Some(limit) if is_own_limit || is_unexplained => limit.explain_kill().map(show_size),
            _ => None,
        };

        let (text, limit) = match (self.plan().resources.memory_max.map(show_size), shared) {
            (Some(max), _) if is_own_limit => (
                format!("exceeding its memory limit: memory_max is {max}"),
                format!("memory_max {max}"),
            ),
            _ if is_own_limit => {
                ("running out of memory in its container".to_owned(), "in its container".to_owned())
            }
            (_, Some(max)) => (
                format!(
                    "running out of memory, most likely: woodward's container or unit is limited to {max}"
                ),
                format!("most likely at the shared limit of {max}"),
            ),
            (_, None) => return,
        };
        let is_reported = reported.is_some() && is_own_limit && !has_new_kill;
        if !is_reported {
            self.report(WorkerEvent::Note(EventKind::OutOfMemory, format!("killed for {text}")));
        }
        self.report(WorkerEvent::OutOfMemory(match exit {
            Exit::Signal(libc::SIGKILL) => {
                format!("killed by the kernel: out of memory, {limit}")
            }
            _ => format!("after the kernel killed one of its processes: out of memory, {limit}"),
        }));
    }
}
