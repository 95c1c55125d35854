//! The memory mark of a service (`health.memory`).
//!
//! The mark is independent of the service's probe: the service still works, so it gets an orderly
//! restart, and its dependents are judged as usual. Reading the memory use can block, so each watch
//! has a task that does it.

use std::sync::Arc;

use tokio::time::sleep;
use woodward_host::record::view::HealthRecord;
use woodward_model::plan::probe_options::MemoryMark;
use woodward_model::util::task::spawn_blocking;
use woodward_model::util::values::quantities::show_size;

use super::OwnedTask;
use crate::dispatcher::inbox::Input;
use crate::worker::{WorkerEvent, WorkerState};

/// The state of one generation's memory mark.
pub(crate) struct MemoryWatch {
    pub(crate) mark: MemoryMark,
    /// The results, for a service that has no other health check.
    pub(crate) record: HealthRecord,
    /// The number of consecutive readings above the mark.
    above: u32,
    _readings: OwnedTask,
}

impl MemoryWatch {
    /// Starts sending readings to the dispatcher.
    pub(crate) fn start(worker: &Arc<WorkerState>, mark: MemoryMark) -> MemoryWatch {
        let worker = worker.clone();
        let readings = OwnedTask::spawn(async move {
            sleep(mark.start_after).await;
            loop {
                sleep(mark.every).await;
                let measured = worker.clone();
                let read = move || {
                    let WorkerState { context, child, generation, .. } = &*measured;
                    context.os.memory_without_cache(&child.path, generation.0, measured.pid()?)
                };
                let event = WorkerEvent::Memory(spawn_blocking(read).await.ok().flatten());
                worker
                    .context
                    .inbox
                    .post(Input::WorkerEvent { generation: worker.generation, event });
            }
        });
        MemoryWatch { mark, record: HealthRecord::default(), above: 0, _readings: readings }
    }

    /// Counts a reading, and describes it if it is above the mark.
    pub(crate) fn count(&mut self, bytes: Option<u64>) -> Option<String> {
        match bytes {
            // This is not a failed check, because a service that fails its checks cannot be busy.
            Some(bytes) if bytes > self.mark.bytes => {
                self.above = self.above.saturating_add(1);
                let mark = show_size(self.mark.bytes);
                let used = bytes.div_ceil(1 << 20);
                Some(format!("memory use of {used}M is above the mark of {mark}"))
            }
            _ => {
                self.above = 0;
                self.record.count_check(true);
                None
            }
        }
    }

    /// Returns whether the service has been above its mark for long enough.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.above >= self.mark.misses
    }
}
