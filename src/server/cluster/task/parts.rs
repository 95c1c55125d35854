//! The parts of the event loop's state, each for one concern.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use woodward_engine::ReqId;
use woodward_engine::cluster::{Cluster, Epoch, Name};
use woodward_model::util::task::boxed;
use woodward_runtime::Handle;

use crate::cluster::disk_uuids::Uuids;
use crate::cluster::fence_checks::AgentChecks;
use crate::cluster::memory::Memory;
use crate::cluster::runner::{GroupRunner, RunnerContext, RunnerMessage};
use crate::cluster::saved::SavedFile;
use crate::cluster::shutdown::EndedTermFile;
use crate::cluster::state_watch::StateWatch;
use crate::cluster::stops::StopsFile;
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::{Snapshot, Store};
use crate::cluster::survival::inspector::Inspector;
use crate::cluster::survival::self_check::SelfCheck;

/// The files from which a later daemon continues.
pub(super) struct StoredFiles {
    /// The PID of the keeper, under which alone `saved` is valid.
    pub keeper: i32,
    pub saved: SavedFile,
    pub stops: StopsFile,
    pub memory: Memory,
    pub ended_term: EndedTermFile,
}

impl StoredFiles {
    /// Stores the engine's state, as far as it has changed. `memory` has its own schedule.
    pub(super) fn save(&mut self, cluster: &Cluster, dispatcher: &Handle) {
        self.saved.set_failsafe(cluster.saved_failsafe());
        self.stops.set(cluster.unstored_stops());
        self.ended_term.set(cluster.ended_term());
        self.saved.write(dispatcher.durable(), self.keeper, cluster.saved(), cluster.timing());
    }
}

/// The checks of this host, and the results that this node publishes.
pub(super) struct Checks {
    pub inspector: Inspector,
    /// What this node publishes about itself.
    pub self_check: SelfCheck,
    /// The UUIDs that were read from the disks.
    pub uuids: Uuids,
    /// Has the disks checked again, because a group has a new epoch or a new plan.
    pub disks_outdated: Arc<Notify>,
}

impl Checks {
    pub(super) fn new(etcd: Option<Etcd>) -> Checks {
        Checks {
            inspector: Inspector::new(etcd),
            self_check: SelfCheck::default(),
            uuids: Uuids::default(),
            disks_outdated: Arc::default(),
        }
    }

    /// Takes over the latest results of the inspector and of the fence agents.
    pub(super) fn collect_results(&mut self, agent_checks: &AgentChecks) {
        self.self_check = self.inspector.self_check(&agent_checks.latest_results());
    }

    /// Discards the results for the previous trees, and has the new ones checked.
    pub(super) fn note_new_plans(&mut self) {
        self.inspector.note_new_plans();
        for group in self.self_check.groups.values_mut() {
            group.lacks = None;
        }
    }
}

/// The runners of the failover groups. A runner exits only together with the event loop, so sending
/// to it cannot fail.
pub(super) struct Runners {
    senders: HashMap<Name, UnboundedSender<RunnerMessage>>,
    pub context: RunnerContext,
    /// The groups whose last process and last hook have just ended.
    pub finished: UnboundedReceiver<Name>,
}

impl Runners {
    pub(super) fn new(context: RunnerContext, finished: UnboundedReceiver<Name>) -> Runners {
        Runners { senders: HashMap::new(), context, finished }
    }

    pub(super) fn has(&self, group: &Name) -> bool {
        self.senders.contains_key(group)
    }

    /// Starts the runner of a group. `running` is the epoch in which an earlier daemon left the
    /// group running.
    pub(super) fn launch(&mut self, group: &Name, running: Option<Epoch>, jobs: &mut JoinSet<()>) {
        let (runner, sender) = GroupRunner::launch(group, self.context.clone(), running);
        jobs.spawn(boxed(runner));
        self.senders.insert(group.clone(), sender);
    }

    pub(super) fn send(&self, group: &Name, message: RunnerMessage) {
        if let Some(runner) = self.senders.get(group) {
            let _ = runner.send(message);
        }
    }

    pub(super) fn notify_lease_ended(&self) {
        for runner in self.senders.values() {
            let _ = runner.send(RunnerMessage::LeaseEnded);
        }
    }
}

/// The reads of the cluster state that the engine asks for, and the watch that follows each.
pub(super) struct StateReads {
    pub snapshot_sender: UnboundedSender<Snapshot>,
    pub snapshots: UnboundedReceiver<Snapshot>,
    pub is_in_progress: bool,
    pub watch: StateWatch,
}

impl StateReads {
    pub(super) fn new(store: Arc<dyn Store>) -> StateReads {
        let (snapshot_sender, snapshots) = unbounded_channel();
        StateReads {
            snapshot_sender,
            snapshots,
            is_in_progress: false,
            watch: StateWatch::new(store),
        }
    }
}

/// The caller that waits for the response to a request.
pub(super) enum Requester {
    Client(oneshot::Sender<Result<(), String>>),
    /// The caller of `Request::Leave`, which gets its response only when this node has left.
    Leave(oneshot::Sender<Result<(), String>>),
    Internal,
}

/// The requests that have no response yet. Sending a response fails if its caller has gone away.
#[derive(Default)]
pub(super) struct Requests {
    requesters: HashMap<ReqId, Requester>,
    last_id: u64,
}

impl Requests {
    /// Returns the ID for a new request.
    pub(super) fn add(&mut self, requester: Requester) -> ReqId {
        self.last_id += 1;
        let id = ReqId(self.last_id);
        self.requesters.insert(id, requester);
        id
    }

    /// Passes the engine's reply on. An accepted request to leave keeps waiting.
    pub(super) fn reply(&mut self, id: ReqId, result: Result<(), String>) {
        match self.requesters.remove(&id) {
            Some(Requester::Leave(answer)) if result.is_ok() => {
                self.requesters.insert(id, Requester::Leave(answer));
            }
            Some(Requester::Client(answer) | Requester::Leave(answer)) => {
                let _ = answer.send(result);
            }
            Some(Requester::Internal) | None => {}
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.requesters.values().any(|requester| matches!(requester, Requester::Leave(_)))
    }

    /// Responds to the requests to leave, and drops all others.
    pub(super) fn confirm_leaving(&mut self) {
        for (_, requester) in self.requesters.drain() {
            if let Requester::Leave(answer) = requester {
                let _ = answer.send(Ok(()));
            }
        }
    }
}
