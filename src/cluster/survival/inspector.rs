//! Repeats the checks of this host and of etcd in the background, and keeps their latest results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::cluster::Name;

use super::self_check::SelfCheck;
use super::{EtcdState, host};
use crate::cluster::looks::{Look, can_fence};
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::etcd::inventory::Inventory;
use crate::os::clock;
use crate::record::format::rfc3339;
use crate::runtime::Handle;
use crate::util::sort::CollectMap;
use crate::util::sync::Locked;
use crate::util::task::spawn_blocking;

const HOST_INTERVAL: Duration = Duration::from_secs(5);
const ETCD_INTERVAL: Duration = Duration::from_secs(10);
/// The interval until etcd has responded for the first time.
const FIRST_ETCD_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member must fail before this node stops publishing that it can use it. A member often dies with
/// the owner of a group, and rewriting the membership record just then could delay the takeover.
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
    replanned: Notify,
}

#[derive(Default)]
struct Results {
    lacks: BTreeMap<Name, String>,
    /// Counts the changes of the trees, so that a check of the previous trees is discarded.
    plan_number: u64,
    inventory: Option<Arc<Inventory>>,
    /// When each etcd member was last known to work.
    last_reached: BTreeMap<u64, Instant>,
}

impl Inspector {
    pub(in crate::cluster) fn new(etcd: Option<Etcd>) -> Inspector {
        Inspector(Arc::new(Shared { etcd, results: Mutex::default(), replanned: Notify::new() }))
    }

    /// Checks this host, forever.
    pub(in crate::cluster) async fn check_host(self, dispatcher: Handle) {
        loop {
            let plan_number = self.0.results.locked().plan_number;
            let dispatcher = dispatcher.clone();
            let checked = spawn_blocking(move || {
                let headers = dispatcher.plan_headers();
                let groups = crate::cluster::failovers(&headers).map(|failover| &failover.group.name);
                let check =
                    |group: &Name| Some((group.clone(), host::lacks(&dispatcher.plan_of(group)?.workers)));
                groups.filter_map(check).collect_map()
            });

            let lacks = checked.await.unwrap_or_default();
            if let Some(mut results) =
                Some(self.0.results.locked()).filter(|it| it.plan_number == plan_number)
            {
                results.lacks = lacks;
            }

            // Either outcome makes the next check due.
            let _ = timeout(HOST_INTERVAL, self.0.replanned.notified()).await;
        }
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
        results.lacks.clear();
        self.0.replanned.notify_one();
    }

    pub(in crate::cluster) fn etcd_state(&self, is_cut_off: bool) -> EtcdState {
        let contact = self.0.etcd.as_ref().map(Etcd::contact).unwrap_or_default();
        EtcdState { inventory: self.0.results.locked().inventory.clone(), contact, is_cut_off }
    }

    /// Returns what this node publishes. `looks` are the results of its fence agents.
    pub(in crate::cluster) fn self_check(&self, looks: &[Look]) -> SelfCheck {
        let EtcdState { inventory, contact, .. } = self.etcd_state(false);
        let mut results = self.0.results.locked();
        results.last_reached.extend(contact.working.iter().map(|id| (*id, Instant::now())));
        results.last_reached.retain(|_, at| at.elapsed() < MEMBER_GRACE);

        let members = inventory.as_ref().map(|inventory| {
            let hosted = inventory.voters.iter().filter(|voter| voter.is_local && voter.id != 0);
            let hosted: BTreeSet<u64> = hosted.map(|voter| voter.id).collect();
            [hosted, results.last_reached.keys().copied().collect()]
        });

        let fence_fault = |look: &Look| {
            let of_node: Vec<Look> = looks.iter().filter(|other| other.node == look.node).cloned().collect();
            let fault = look.fault.as_ref().filter(|_| !can_fence(&of_node))?;
            Some((Name::from(look.node.as_str()), format!("{}: {fault}", look.agent)))
        };

        SelfCheck {
            lacks: results.lacks.clone(),
            fence_faults: looks.iter().filter_map(fence_fault).collect_map(),
            members,
            certificate: inventory.and_then(|it| expiry_warning(it.certificate.as_ref()?, clock::wall())),
        }
    }
}

fn expiry_warning((certificate, expiry): &(String, u64), now: u64) -> Option<String> {
    let verb = if *expiry <= now { "expired" } else { "expires" };
    let time = rfc3339(*expiry).replace(".000", "");

    (*expiry < now + RENEWAL_TIME).then(|| format!("{certificate} {verb} at {time}"))
}
