//! Repeats the checks of this host and of etcd in the background, and keeps their latest results.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::cluster::{Name, Published, View};
use woodward_host::os::failover::net::{NetError, address};
use woodward_host::os::{Os, clock};
use woodward_host::record::format::rfc3339;
use woodward_host::record::state::{Cause, Moment};
use woodward_model::plan::mounts::declared_points;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::Handle;

use super::self_check::{GroupCheck, SelfCheck, digest};
use super::usage::{Host, OwnSockets, Usage};
use super::{EtcdState, host, is_active_here, last_owner};
use crate::cluster::fence_checks::{FenceCheck, can_fence};
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::etcd::inventory::Inventory;

const HOST_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while a mount or a data directory is missing. An operator may provide it and move
/// the group at once.
const MOUNT_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two checks while the cluster state keeps changing.
const MIN_HOST_INTERVAL: Duration = Duration::from_millis(200);
const ETCD_INTERVAL: Duration = Duration::from_secs(10);
/// The interval until etcd has responded for the first time.
const FIRST_ETCD_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member must fail before this node stops publishing that it can use it. A member often
/// dies with the owner of a group, and rewriting the membership record just then could delay the
/// takeover.
const MEMBER_GRACE: Duration = Duration::from_secs(30);
/// A certificate is reported this long before it expires, in milliseconds.
const RENEWAL_TIME: u64 = 14 * 24 * 3_600_000;

/// Runs this node's checks. Cheap to clone.
#[derive(Clone)]
pub(in crate::cluster) struct Inspector(Arc<Shared>);

struct Shared {
    /// `None` with any other store.
    etcd: Option<Etcd>,
    results: Mutex<Results>,
    outdated: Notify,
    changed: Notify,
}

#[derive(Default)]
struct Results {
    groups: BTreeMap<Name, GroupCheck>,
    /// Counts the changes of the trees, so that a check of the previous trees is discarded.
    plan_number: u64,
    /// The groups and mount points for which another file system is mounted than fstab names.
    foreign_mounts: Vec<(Name, PathBuf)>,
    inventory: Option<Arc<Inventory>>,
    /// When each etcd member was last known to work.
    last_reached: BTreeMap<u64, Instant>,
}

impl Inspector {
    pub(in crate::cluster) fn new(etcd: Option<Etcd>) -> Inspector {
        Inspector(Arc::new(Shared {
            etcd,
            results: Mutex::default(),
            outdated: Notify::new(),
            changed: Notify::new(),
        }))
    }

    /// Checks this host, forever.
    pub(in crate::cluster) async fn check_host(
        self,
        dispatcher: Handle,
        os: Os,
        view: Arc<ArcSwap<View>>,
    ) {
        let mut sockets = BTreeMap::new();
        loop {
            let (plan_number, before, foreign) = {
                let results = self.0.results.locked();
                (results.plan_number, results.groups.clone(), results.foreign_mounts.clone())
            };
            let dispatcher = dispatcher.clone();
            let os = os.clone();
            let view = view.load_full();
            let checked = spawn_blocking(move || {
                let groups = check_groups(&dispatcher, &os, &view, &before, &foreign, &mut sockets);
                (groups, sockets)
            });

            let (groups, known_sockets) = checked.await.unwrap_or_default();
            sockets = known_sockets;
            let interval = if groups.values().any(|it| it.storage.is_some()) {
                MOUNT_INTERVAL
            } else {
                HOST_INTERVAL
            };
            {
                let mut results = self.0.results.locked();
                if results.plan_number == plan_number && results.groups != groups {
                    results.groups = groups;
                    self.0.changed.notify_one();
                }
            }

            sleep(MIN_HOST_INTERVAL).await;
            // Either outcome makes the next check due.
            let _ = timeout(interval, self.0.outdated.notified()).await;
        }
    }

    /// Has this host checked again, because a group has moved or a node has published something.
    pub(in crate::cluster) fn check_again(&self) {
        self.0.outdated.notify_one();
    }

    /// Sets the mount points on which a `mount` child would find another file system than fstab
    /// names.
    pub(in crate::cluster) fn set_foreign_mounts(&self, mounts: Vec<(Name, PathBuf)>) {
        self.0.results.locked().foreign_mounts = mounts;
        self.check_again();
    }

    /// Waits until a check of this host has a new result.
    pub(in crate::cluster) async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Queries etcd, forever.
    pub(in crate::cluster) async fn check_etcd(self) {
        let Some(etcd) = &self.0.etcd else { return };
        let mut interval = FIRST_ETCD_INTERVAL;
        loop {
            if let Some(inventory) = etcd.inventory().await {
                self.0.results.locked().inventory = Some(Arc::new(inventory));
                interval = ETCD_INTERVAL;
            }
            sleep(interval).await;
        }
    }

    /// Discards the results for the previous trees, and has the new ones checked at once.
    pub(in crate::cluster) fn note_new_plans(&self) {
        let mut results = self.0.results.locked();
        results.plan_number += 1;
        for group in results.groups.values_mut() {
            group.lacks = None;
        }
        self.check_again();
    }

    pub(in crate::cluster) fn etcd_state(&self, is_cut_off: bool) -> EtcdState {
        let contact = self.0.etcd.as_ref().map(Etcd::contact).unwrap_or_default();
        EtcdState { inventory: self.0.results.locked().inventory.clone(), contact, is_cut_off }
    }

    /// Returns what this node publishes. `checks` are the results of its fence agents.
    pub(in crate::cluster) fn self_check(&self, checks: &[FenceCheck]) -> SelfCheck {
        let EtcdState { inventory, contact, .. } = self.etcd_state(false);
        let mut results = self.0.results.locked();
        results.last_reached.extend(contact.working.iter().map(|id| (*id, Instant::now())));
        results.last_reached.retain(|_, at| at.elapsed() < MEMBER_GRACE);

        let members = inventory.as_ref().map(|inventory| {
            let hosted = inventory.voters.iter().filter(|voter| voter.is_local && voter.id != 0);
            let hosted: BTreeSet<u64> = hosted.map(|voter| voter.id).collect();
            [hosted, results.last_reached.keys().copied().collect()]
        });

        let fence_fault = |check: &FenceCheck| {
            let of_node: Vec<FenceCheck> =
                checks.iter().filter(|other| other.node == check.node).cloned().collect();
            let fault = check.fault.as_ref()?;
            if can_fence(&of_node) {
                return None;
            }
            Some((Name::from(check.node.as_str()), format!("{}: {fault}", check.agent)))
        };

        SelfCheck {
            groups: results.groups.clone(),
            fence_faults: checks.iter().filter_map(fence_fault).collect_map(),
            members,
            certificate: inventory
                .and_then(|it| expiry_warning(it.certificate.as_ref()?, clock::wall())),
        }
    }
}

/// Checks this host for each group. It blocks on the file system and on the name service.
fn check_groups(
    dispatcher: &Handle,
    os: &Os,
    view: &View,
    before: &BTreeMap<Name, GroupCheck>,
    foreign_mounts: &[(Name, PathBuf)],
    sockets: &mut BTreeMap<Name, OwnSockets>,
) -> BTreeMap<Name, GroupCheck> {
    let headers = dispatcher.plan_headers();
    let host = Host::read(
        headers.iter().map(|plan| (plan.tree.id.to_string(), plan.failover.is_some())).collect(),
    );

    let mut groups = BTreeMap::new();
    for failover in crate::cluster::failovers(&headers) {
        let name = &failover.group.name;
        let Some(plan) = dispatcher.plan_of(name) else { continue };
        let owner = last_owner(&view.register, name);

        // A group that is down has unmounted its disks, so what it has used still applies.
        let usage = match os.tree_group(name) {
            Some(cgroup) if is_active_here(view, name) => {
                let usage = Usage::of(
                    &plan.workers,
                    &host,
                    &cgroup,
                    sockets.entry(name.clone()).or_default(),
                );
                (usage != Usage::default())
                    .then(|| serde_json::to_string(&usage).unwrap_or_default())
            }
            _ if owner == Some(&view.me) => before.get(name).and_then(|it| it.usage.clone()),
            _ => None,
        };

        let other = owner.filter(|owner| **owner != view.me);
        let theirs = other.and_then(|owner| Published::of(&view.register, owner).usage(name));
        let parsed = theirs.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let host::Lacks { needs: mut lacks, data, mut storage, hung, jobs } =
            host::lacks(&plan.workers, &host, &parsed);
        for (_, point) in foreign_mounts.iter().filter(|(group, _)| group == name) {
            if declared_points(&plan.workers).contains(point) {
                let clause =
                    format!("{} has another file system than /etc/fstab names", point.display());
                lacks.push(clause.clone());
                storage.get_or_insert(clause);
            }
        }
        lacks.extend(failover.addresses.iter().find_map(|it| match address::check(it) {
            Err(NetError::Taken { on, .. }) if other.is_some() => {
                Some(format!("{} is already on {on}", it.ip))
            }
            _ => None,
        }));

        let starts_empty = lacks.is_empty() && data.is_some();
        let storage = storage.or_else(|| data.clone());
        lacks.extend(data);

        // A scheduled job can wait or fail without taking the services away.
        let states = dispatcher.states();
        let services = || states.within(name).filter(|child| child.job.is_none());
        let unmounted = services().find_map(|child| match child.cause() {
            Some(Cause::DeviceMissing { device, is_mount: true }) => Some(device.clone()),
            _ => None,
        });

        let is_failing = services().any(|child| {
            child.cause().is_some_and(Cause::is_failure) && !child.works(Moment::now())
        });

        groups.insert(
            name.clone(),
            GroupCheck {
                lacks: Some(lacks.join(", and ")),
                basis: digest(theirs),
                usage,
                unmounted,
                hung: hung.filter(|_| is_failing),
                storage,
                starts_empty,
                jobs,
            },
        );
    }

    groups
}

fn expiry_warning((certificate, expiry): &(String, u64), now: u64) -> Option<String> {
    let verb = if *expiry <= now { "expired" } else { "expires" };
    let time = rfc3339(*expiry).replace(".000", "");

    (*expiry < now + RENEWAL_TIME).then(|| format!("{certificate} {verb} at {time}"))
}
