//! This node's part in a failover cluster. It carries out the decisions of
//! [`woodward_engine::cluster`] and reports the results back.
//!
//! ```text
//! store ◄── transactions, reads ── TASK ── begin, arm, end ──► keeper's lease
//!   └──── changes, responses ────►  │ ◄──── armed, fired ──────────┘
//!                                   ├── start, stop ──► RUNNER of each group ── (de)activate ──► dispatcher
//!                                   │ ◄─ up, down ──────┘     │ ◄──── ready, ended ──────────────┘
//!                                   │                         └── bind, gate, addresses
//!                                   └──► event log, published view
//! ```
//!
//! Nothing here decides where a group runs. The [`task`] is one loop around the engine's `Cluster`:
//! everything that happens becomes an input event, and the resulting effects are carried out at
//! once. Slow work runs as a future whose result is another input event. A [`runner`] starts and
//! stops one group, step by step.
//!
//! All of this runs on the daemon's single thread. A panic terminates the daemon. The keeper then
//! starts a new daemon, which resumes from the [`saved`] state if the lease is still valid.
//!
//! * [`handle`]: the interface for the rest of the daemon.
//! * [`network`]: virtual IP addresses and the gate.
//! * [`links`]: whether the interfaces of those addresses have a link.
//! * [`state_watch`]: keeps the engine's copy of the cluster state current.
//! * [`changes`]: which changes of `[failover]` an apply may make, and when they take effect.
//! * [`late_hooks`]: `after_stop` hooks after the lease has expired.
//! * [`token`]: the file from which services read their fencing token.
//! * [`messages`]: the texts and fields of cluster events.
//! * [`failsafe`]: the port through which nodes keep their leases without etcd.
//! * [`stops`] and [`deaths`]: what an outage of etcd keeps this node from storing or from knowing.
//! * [`starts`]: the verdict on the services of a group that an operator has started or moved.
//! * [`shutdown`]: the stop times that a lease has to cover when hosts shut down.
//! * [`fence`]: power fencing with fence agents.
//! * [`fence_checks`]: periodic checks that the fence agents work.
//! * [`memory`]: what this node has seen in etcd, from which it notices a restore.
//! * [`survival`]: whether each group would survive the loss of its host.
//! * [`problems`]: what is wrong in the cluster, which [`reporter`] passes on to the list of
//!   problems.
//!
//! # The path of a heartbeat
//!
//! 1. The engine's cluster function (`engine/cluster/machine.rs`) reports that a heartbeat is due.
//!    The cluster task (`server/cluster/task`) notes the time and writes one key to etcd
//!    (`server/cluster/store/etcd/beats.rs`).
//! 2. When etcd confirms the write, the lease is extended, counted from the time of *sending*. The
//!    keeper gets the new deadline (`host/os/failover/lease/mod.rs`, `keeper/lease/mod.rs`) and
//!    renews the Linux timers that remove the virtual addresses and close the nftables gate.
//! 3. In failsafe mode, the promises of all standbys extend the lease in the same way while etcd
//!    does not respond.
//! 4. If the deadline passes without a confirmation, the keeper kills every process that is bound
//!    to the lease. The other nodes wait longer than the lease lasts before they take over.

pub mod audit;
mod changes;
mod conditions;
mod deaths;
pub(crate) mod deferral;
mod disk_uuids;
mod disks;
pub mod failsafe;
pub(crate) mod fence;
pub mod fence_checks;
#[cfg(feature = "program")]
pub mod guard;
mod handle;
pub(crate) mod job_claims;
mod late_hooks;
mod links;
pub(crate) mod lookup;
mod memory;
pub(crate) mod messages;
mod network;
mod problems;
pub(crate) mod reporter;
mod runner;
mod saved;
mod shutdown;
pub mod starts;
mod state_watch;
mod stops;
pub mod store;
pub mod survival;
mod task;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;
use woodward_engine::cluster::config::Held;
use woodward_engine::cluster::{Config, Name, Saved, Term, Timing};
use woodward_host::os::failover::lease::Lease;
use woodward_host::os::failover::net::NetError;
use woodward_host::os::{Os, TreeGroup};
use woodward_host::record::Record;
use woodward_model::plan::Plan;
use woodward_model::plan::failover::{Agent, Failover, Site};
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::spawn;
use woodward_runtime::hosts::groups::{GroupUpdate, Groups, Token, token};

use crate::cluster::store::Store;
use crate::cluster::store::etcd::Etcd;
pub(crate) use handle::Handle;
use network::Network;
use reporter::ProblemReporter;
use saved::SavedFile;

/// How long to wait for killed processes from an earlier run to exit.
const LEFTOVERS_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why this node cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// Without cgroups, the processes that must be killed when the lease expires cannot be
    /// identified.
    #[error(
        "cannot run {group}: [failover] needs cgroups to kill the group, and they are not available"
    )]
    NoControlGroups {
        /// The name of the group.
        group: Name,
    },
    /// Processes from an earlier run did not exit after being killed.
    #[error(
        "cannot run {group}: processes {left:?} from an earlier run were killed but have not exited"
    )]
    Undead {
        /// The name of the group.
        group: Name,
        /// The PIDs of the remaining processes.
        left: Vec<i32>,
    },
    /// The virtual IP addresses or the gate cannot be set up.
    #[error(transparent)]
    Network(#[from] NetError),
}

impl JoinError {
    /// Returns advice on how to fix the problem.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            JoinError::NoControlGroups { .. } => Some("run woodward as root, or in a delegated cgroup"),
            JoinError::Undead { .. } => {
                Some("the processes are stuck in the kernel: fix the disk or file server, or reboot")
            }
            JoinError::Network(error) => error.hint().or(Some(
                "to run without the gate (the nftables packet filter), set gate = false in [failover]",
            )),
        }
    }
}

/// The cluster state that is set up before the dispatcher starts.
pub(crate) struct Prepared {
    node: Name,
    os: Os,
    lease: Lease,
    run: PathBuf,
    /// The highest term that a keeper on this host has held since boot.
    after: Term,
    /// A fingerprint of the settings that must be the same on all nodes.
    settings: Name,
    /// What this host offers to `strict` groups, or `None` if the caller has not set it.
    site: Option<Site>,
    port: Option<failsafe::Port>,
    /// The store, if it is etcd.
    etcd: Option<Etcd>,
    saved: Option<Saved>,
    file: SavedFile,
    plans: Vec<Plan>,
    network: Network,
    groups: Groups,
    group_updates: UnboundedReceiver<GroupUpdate>,
}

/// Takes over from an earlier daemon. Groups whose lease is still valid keep running, and all
/// processes of the other groups are killed before this returns.
///
/// `run` is the directory of the run state. At least one of `plans` must be a failover group.
pub(crate) async fn prepare(
    os: &Os,
    run: &Path,
    node: &Name,
    plans: &[Plan],
) -> Result<Prepared, JoinError> {
    let lease = os.lease();
    let found = lease.found();
    let file = SavedFile::new(run.join("cluster.json"));
    let saved =
        file.read(os.keeper()).and_then(|saved| saved::with_valid_lease(saved, found.as_ref()));

    let after = found.map(|found| found.term).unwrap_or_default();
    if saved.is_none() && after != Term::default() {
        // The earlier lease may still be valid, but this daemon will not resume it.
        lease.end(after);
    }
    let after = after.max(file.last_term_since_boot());

    let held: HashMap<Name, &Held> = saved
        .iter()
        .flat_map(|saved| &saved.groups)
        .map(|held| (held.group.clone(), held))
        .collect();
    let mut directories = Vec::new();
    let mut going_on = Vec::new();
    for failover in failovers(plans) {
        let group = &failover.group.name;
        let directory = os.tree_group(group).ok_or_else(|| no_control_groups(group))?;
        match held.get(group) {
            Some(held) => {
                let token = Token { epoch: held.epoch.0, file: token::place(run, group) };
                going_on.push((group.clone(), token));
            }
            None => {
                let swept = os.sweep_group(group, LEFTOVERS_TIMEOUT).await;
                swept.map_err(|left| JoinError::Undead { group: group.clone(), left })?;
            }
        }
        directories.push((failover, directory));
    }

    let term = saved.as_ref().map(|saved| saved.term).unwrap_or_default();
    let network = open_network(run, &lease, term, &directories, &held)?;
    let (update_sender, group_updates) = unbounded_channel();
    let groups = Groups::new(node, update_sender, going_on);
    groups.keep_hooks_in(run);

    let node = node.clone();
    let os = os.clone();
    let run = run.to_owned();
    let plans = plans.to_vec();
    let settings = Name::default();
    Ok(Prepared {
        node,
        os,
        lease,
        run,
        after,
        settings,
        site: None,
        port: None,
        etcd: None,
        saved,
        file,
        plans,
        network,
        groups,
        group_updates,
    })
}

fn open_network(
    run: &Path,
    lease: &Lease,
    term: Term,
    groups: &[(&Failover, TreeGroup)],
    held: &HashMap<Name, &Held>,
) -> Result<Network, NetError> {
    let failovers: Vec<&Failover> = groups.iter().map(|(failover, _)| *failover).collect();
    let any = groups.first().map(|(_, directory)| directory);
    let network = Network::open(run, lease.clone(), any, &failovers, held.is_empty())?;
    for (failover, directory) in groups {
        if let Some(held) = held.get(&failover.group.name) {
            network.adopt_group(
                &failover.group.name,
                term,
                directory,
                failover,
                held.up && held.stopping.is_none(),
            );
        }
    }
    Ok(network)
}

fn no_control_groups(group: &Name) -> JoinError {
    JoinError::NoControlGroups { group: group.clone() }
}

impl Prepared {
    /// Returns the state of the groups, which is shared with the dispatcher.
    pub fn groups(&self) -> Groups {
        self.groups.clone()
    }

    /// Sets the fingerprint of the settings that must be the same on all nodes. The cluster status
    /// reports nodes whose fingerprint differs.
    pub fn with_settings(self, version: &str) -> Prepared {
        Prepared { settings: version.into(), ..self }
    }

    /// Sets what an apply checks a `strict` group against.
    pub(crate) fn with_site(self, site: Site) -> Prepared {
        Prepared { site: Some(site), ..self }
    }

    /// Sets the port for failsafe messages.
    pub(crate) fn with_failsafe(self, port: Option<failsafe::Port>) -> Prepared {
        Prepared { port, ..self }
    }

    /// Sets the etcd client that is the store, for the checks and the memory that only etcd has.
    pub(crate) fn with_etcd(self, etcd: Etcd) -> Prepared {
        Prepared { etcd: Some(etcd), ..self }
    }

    /// Starts the cluster task, which joins the cluster. The task runs until this node has left
    /// cleanly ([`woodward_engine::cluster::Request::Leave`]) or it panics.
    pub fn start(
        self,
        dispatcher: woodward_runtime::Handle,
        record: Record,
        store: Arc<dyn Store>,
        reporter: ProblemReporter,
    ) -> (Handle, JoinHandle<()>) {
        let node = self.node.clone();
        let (requests, asked) = unbounded_channel();
        let members = store.clone();
        let observed = dispatcher.clone();
        let os = self.os.clone();
        let checks_dispatcher = dispatcher.clone();
        let checks_record = record.clone();

        let (refreshes, wanted) = unbounded_channel();
        let (task, view) = task::Task::new(self, dispatcher, record, store, reporter);
        let agent_checks = fence_checks::AgentChecks::new(
            os,
            checks_dispatcher,
            checks_record,
            node.clone(),
            view.clone(),
        );
        let failsafe = task.failsafe_statuses();

        let handle = Handle {
            node,
            started: woodward_host::os::clock::precise(),
            requests,
            refreshes,
            view,
            failsafe,
            starts: task.starts(),
            is_cut_off: task.is_cut_off.clone(),
            store: members,
            inspector: task.inspector(),
            agent_checks: agent_checks.clone(),
        };
        spawn(conditions::publish(handle.clone(), observed));
        (handle, spawn(task.run(asked, wanted, agent_checks)))
    }
}

fn failovers<P: Borrow<Plan>>(plans: &[P]) -> impl Iterator<Item = &Failover> {
    plans.iter().filter_map(|plan| plan.borrow().failover.as_ref())
}

/// Returns the fence agents of these groups, without duplicates.
fn fence_agents<'f>(failovers: impl Iterator<Item = &'f Failover>) -> Vec<Agent> {
    let mut agents = Vec::new();
    for agent in failovers.flat_map(|failover| &failover.agents) {
        if !agents.contains(agent) {
            agents.push(agent.clone());
        }
    }
    agents
}

/// Builds the engine's configuration for this node. All its groups have the same timing profile,
/// which [`woodward_model::plan::together`] checks.
fn config<P: Borrow<Plan>>(node: &Name, plans: &[P], after: Term, settings: &Name) -> Config {
    let timing = failovers(plans).next().map_or(Timing::NORMAL, |failover| failover.timing);
    let groups = failovers(plans).map(|failover| failover.group.clone()).collect();
    let of_trees = plans.iter().map(Borrow::borrow).filter(|plan| plan.failover.is_some());
    let of_trees =
        of_trees.map(|plan| (plan.tree.id.as_ref().into(), format!("{:x}", plan.version).into()));
    let mut versions: Vec<(Name, Name)> = of_trees.collect();
    if !settings.is_empty() {
        versions.push((Name::default(), settings.clone()));
    }
    versions.stable_sort();
    Config { me: node.clone(), timing, groups, after, versions, lasting: false }
}
