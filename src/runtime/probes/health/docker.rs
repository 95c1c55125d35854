//! Tells a failure of the service from one of the Docker Engine, through which a check has to pass
//! to run inside a container.
//!
//! After such a check has failed or timed out, the engine is queried. The failure counts only if
//! the engine answers. Otherwise the check is one that woodward could not run.

use std::sync::Arc;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_model::plan::{Check, Probe};
use woodward_model::util::task::spawn;

use super::{LATE_AFTER, Watched};
use crate::dispatcher::inbox::Input;
use crate::probes::readiness::NotReady;
use crate::worker::{WorkerEvent, WorkerState, is_docker_answering};

/// The engine gets as long to answer as the check had, within these bounds.
const MIN_QUERY_TIME: Duration = Duration::from_secs(2);
const MAX_QUERY_TIME: Duration = Duration::from_secs(5);

impl Watched {
    /// Postpones the verdict on check number `n`, which has failed for the reason `why`, until the
    /// engine has been queried. Returns `false` if the verdict is due now.
    pub(super) fn query_docker_first(
        &mut self,
        worker: &Arc<WorkerState>,
        n: u32,
        why: &NotReady,
    ) -> bool {
        let needs_engine = matches!(self.health.check, Check::Probe(Probe::Exec(_)))
            && worker.child.plan.is_docker_container();
        if !needs_engine
            || self.watch.running_check() != Some(n)
            || self.docker_queried_for == Some(n)
        {
            return false;
        }

        let time = self.health.timeout.clamp(MIN_QUERY_TIME, MAX_QUERY_TIME);
        self.docker_queried_for = Some(n);
        // The query has a timeout of its own, which has to expire first.
        self.watch.extend_check(clock::now() + time + LATE_AFTER);

        let query = spawn(report_after_query(worker.clone(), n, why.clone(), time));
        if let Some(check) = self.running_check.replace(query.abort_handle()) {
            check.abort();
        }
        true
    }
}

async fn report_after_query(worker: Arc<WorkerState>, n: u32, why: NotReady, time: Duration) {
    let failure = match tokio::time::timeout(time, is_docker_answering(&worker)).await {
        Ok(true) => why,
        Ok(false) | Err(_) => NotReady::inconclusive("the Docker Engine does not answer"),
    };

    let event = WorkerEvent::HealthCheckResult(n, Err(failure));
    worker.context.inbox.post(Input::WorkerEvent { generation: worker.generation, event });
}
