//! What the engine needs to let groups finish their stop when a shutdown takes etcd away too.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::cluster::{Name, Term};
use woodward_model::plan::{Plan, outline};
use woodward_model::util::sort::CollectMap;
use woodward_runtime::durable::{Data, Durable};

use super::runner::RunnerContext;

/// The longest stop that a lease covers. If the host dies during its shutdown, the takeover waits
/// that long.
const MAX_STOP_TIME: Duration = Duration::from_secs(15 * 60);

/// Returns the longest time that each failover group may take to stop.
pub(super) fn stop_times(plans: &[Arc<Plan>]) -> BTreeMap<Name, Duration> {
    let time = |plan: &Plan| {
        outline::longest_stop(plan).map_or(MAX_STOP_TIME, |time| time.min(MAX_STOP_TIME))
    };

    plans
        .iter()
        .filter_map(|plan| Some((plan.failover.as_ref()?.group.name.clone(), time(plan))))
        .collect_map()
}

/// The contents of an [`EndedTermFile`]. The writer takes anything but a JSON object for a damaged
/// file.
#[derive(Serialize, Deserialize)]
struct Contents {
    term: u64,
    since: u64,
}

/// The file in the state directory that identifies a long lease which this node has given up
/// without etcd.
pub(super) struct EndedTermFile {
    durable: Durable,
    file: Option<PathBuf>,
    pub(super) ended: Option<(Term, u64)>,
}

impl EndedTermFile {
    /// A daemon that `has_lease` does not read the file, because a disk must not delay its
    /// heartbeat.
    pub(super) fn open(context: &RunnerContext, has_lease: bool) -> EndedTermFile {
        let RunnerContext { dispatcher, node, .. } = context;
        let durable = dispatcher.durable().clone();
        let file = dispatcher
            .saver()
            .saved()
            .state_directory()
            .map(|it| it.join(format!("{node}.ended-lease.json")));

        let stored = match &file {
            Some(file) if !has_lease => durable.read(&Data::EndedLease, file),
            _ => None,
        };
        EndedTermFile {
            durable,
            file,
            ended: stored.map(|Contents { term, since }| (Term(term), since)),
        }
    }

    pub(super) fn set(&mut self, ended: Option<(Term, u64)>) {
        if self.ended == ended {
            return;
        }

        self.ended = ended;
        if let Some(file) = &self.file {
            let contents = ended.map(|(Term(term), since)| Contents { term, since });
            let json: Option<Arc<[u8]>> =
                contents.map(|it| serde_json::to_vec(&it).unwrap_or_default().into());
            self.durable.put(Data::EndedLease, file.clone(), json.into());
        }
    }
}
