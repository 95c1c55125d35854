//! What this node has seen in etcd, kept in the state directory. It serves five purposes:
//!
//! * A restore of etcd is noticed even if every node has lost power, so that fencing tokens never
//!   go back.
//! * The operators' orders that are newer than the backup are written again when the restore is
//!   confirmed.
//! * Deploys are ordered without trusting the clocks of the nodes.
//! * A standby knows whether its release of a group has run here, or has failed.
//! * A stale mount stays known as such when woodward is restarted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::register::{Owner, Why};
use woodward_engine::cluster::{Cluster, Epoch, Key, MountHistory, Name, Register, Value, View};
use woodward_host::os::clock;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::changes::release::Deployment;
use woodward_runtime::durable::{Data, Durable};

use super::messages;
use super::runner::RunnerContext;
use super::store::codec::{self, Prefix};
use super::store::etcd::Etcd;
use super::survival::is_active_here;
use super::survival::self_check::TrackRecord;
use crate::cluster::lookup::node_of;

/// How often the revision of this node's heartbeat is stored while nothing else changes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The number of deploys of a group whose order is kept, for a rollback to them.
const KEPT_DEPLOYS: usize = 20;

/// An operator's stop, drain, maintenance mode, saved stop or saved variable, as it is stored in
/// etcd.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    key: String,
    value: String,
    /// A noun phrase, like `the drain of gas01 by ana`.
    description: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Contents {
    /// The prefix of the cluster's keys. The contents do not apply to another cluster.
    prefix: String,
    /// The offset that confirmed restores have added to the revisions.
    offset: u64,
    revision: u64,
    /// The revision of this node's heartbeat. It shows a restore that has raised etcd's own
    /// revision.
    beat: u64,
    /// The revisions of the groups' owners, which are the fencing tokens, and of this node's
    /// membership.
    keys: BTreeMap<String, u64>,
    orders: Vec<Order>,
    /// For each group, the time of each deploy by this node's clock, and the time that is
    /// published for it.
    deploys: BTreeMap<String, Vec<(u64, u64)>>,
    runs: BTreeMap<String, Run>,
    mounts: Vec<StoredMount>,
}

/// The [`MountHistory`] of one disk of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct StoredMount {
    group: String,
    point: String,
    identity: String,
    is_writable: bool,
    last_run: Option<u64>,
    beside: Vec<(String, bool)>,
}

/// How the current release of a group has fared on this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Run {
    identity: String,
    /// When it was last seen running, in milliseconds since 1970.
    at: Option<u64>,
    has_given_up: bool,
    /// The revision of the last record that the group gave up here, which may be about an earlier
    /// release.
    avoid: u64,
}

/// What became of the remembered orders in a restore, as their descriptions.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Aftermath {
    pub kept: Vec<String>,
    pub lost: Vec<String>,
}

/// The stored memory of this node. A disk must not delay a heartbeat, so a daemon that continues a
/// lease reads a copy in the run state.
pub(super) struct Memory {
    durable: Durable,
    file: Option<PathBuf>,
    copy: PathBuf,
    /// `None` with any other store, of which nothing is remembered.
    etcd: Option<Etcd>,
    me: Name,
    contents: Contents,
    /// The revision at which the last change was noticed. A later heartbeat must be stored,
    /// because only it shows that a backup lacks a new key.
    changed_at: u64,
    opened: Time,
    stored: Time,
}

impl Memory {
    pub(super) fn open(context: &RunnerContext, etcd: Option<Etcd>, has_lease: bool) -> Memory {
        let RunnerContext { dispatcher, node, run, .. } = context;
        let durable = dispatcher.durable().clone();
        let file = dispatcher
            .saver()
            .saved()
            .state_directory()
            .map(|it| it.join(format!("{node}.cluster-memory.json")));
        let copy = run.join("cluster-memory.json");

        let contents: Option<Contents> = match &file {
            Some(file) if !has_lease => durable.read(&Data::ClusterMemory, file),
            _ => durable.read_copy(&Data::ClusterMemory, &copy),
        };
        let prefix = etcd.as_ref().map(|etcd| etcd.prefix().first().to_owned()).unwrap_or_default();
        let contents = contents
            .filter(|it| it.prefix == prefix)
            .unwrap_or(Contents { prefix, ..Contents::default() });

        let now = clock::boottime();
        let changed_at = contents.revision;
        Memory {
            durable,
            file,
            copy,
            etcd,
            me: node.clone(),
            contents,
            changed_at,
            opened: now,
            stored: now,
        }
    }

    /// Makes the engine distrust an etcd that is older than this memory.
    pub(super) fn remind(&self, cluster: &mut Cluster) {
        let Some(etcd) = &self.etcd else { return };
        let keys = self
            .contents
            .keys
            .iter()
            .filter_map(|(key, at)| Some((*at, etcd.prefix().read_key(key)?)));
        let beat = (self.contents.beat, Key::Beat(self.me.clone()));

        cluster.remember(self.contents.revision, keys.chain([beat]).collect());
    }

    /// Gives the engine the histories of the mounts that an earlier daemon has seen.
    pub(super) fn resume_mounts(&self, cluster: &mut Cluster) {
        for stored in &self.contents.mounts {
            let mut history = MountHistory::default();
            history.identity = stored.identity.as_str().into();
            history.is_writable = stored.is_writable;
            history.last_run = stored.last_run.map(Epoch);
            history.beside.extend(
                stored.beside.iter().map(|(node, is_same)| (node.as_str().into(), *is_same)),
            );

            cluster.resume_mount_history(
                &stored.group.as_str().into(),
                stored.point.as_str().into(),
                history,
            );
        }
    }

    /// Stores the histories of the mounts if they have changed.
    pub(super) fn follow_mounts(&mut self, cluster: &Cluster) {
        let mounts = cluster.mount_histories().map(|(group, point, history)| StoredMount {
            group: group.to_string(),
            point: point.to_string(),
            identity: history.identity.to_string(),
            is_writable: history.is_writable,
            last_run: history.last_run.map(|epoch| epoch.0),
            beside: history
                .beside
                .iter()
                .map(|(node, is_same)| (node.to_string(), *is_same))
                .collect(),
        });

        let mounts: Vec<StoredMount> = mounts.collect();
        if mounts != self.contents.mounts {
            self.contents.mounts = mounts;
            self.store();
        }
    }

    /// Has the confirmation of a restore write the remembered orders.
    pub(super) fn carry_orders_over(&self) {
        let entries =
            self.contents.orders.iter().map(|order| (order.key.clone(), order.value.clone()));
        if let Some(etcd) = &self.etcd {
            etcd.carry_over(entries.clone().collect());
        }
    }

    /// Follows the cluster state. If etcd has been restored since the last call, returns what
    /// became of the orders.
    pub(super) fn update(&mut self, register: &Register) -> Option<Aftermath> {
        // The engine has no cluster state while it distrusts etcd.
        if register.revision == 0 {
            return None;
        }

        let etcd = self.etcd.as_ref()?;
        let prefix = etcd.prefix();
        let offset = etcd.revision_offset();
        // The store learns of a confirmation before the engine does.
        if register.revision < offset {
            return None;
        }

        let is_kept =
            |key: &Key| matches!(key, Key::Owner(_)) || *key == Key::Epoch(self.me.clone());
        let entries = register.entries.iter().filter(|(key, _)| is_kept(key));
        let keys: BTreeMap<String, u64> =
            entries.map(|(key, (at, _))| (prefix.key(key), *at)).collect_map();
        let orders = orders(prefix, register, etcd.known_decisions());
        let beat = register.revision_of(&Key::Beat(self.me.clone()));

        let old = &self.contents;
        let was_restored = old.revision > 0 && (offset != old.offset || beat < old.beat);
        let aftermath = was_restored.then(|| aftermath(&old.orders, &orders));
        let has_changed = was_restored || keys != old.keys || orders != old.orders;
        let is_beat_due =
            old.beat <= self.changed_at || clock::boottime() >= self.stored + REFRESH_INTERVAL;

        if has_changed {
            self.changed_at = register.revision;
        }
        if has_changed || is_beat_due && beat > old.beat {
            let old = std::mem::take(&mut self.contents);
            self.contents =
                Contents { offset, revision: register.revision, beat, keys, orders, ..old };
            self.store();
        }

        aftermath
    }

    /// Returns the time to publish for the deploy of `group` that was requested `at` this time. A
    /// deploy that this daemon has made comes after all that the cluster knows, whatever the
    /// clocks say.
    pub(super) fn order_deploy(&mut self, group: &str, at: u64, register: &Register) -> u64 {
        let known = self.contents.deploys.get(group).map_or(&[][..], Vec::as_slice);
        if let Some((_, published)) = known.iter().find(|(time, _)| *time == at) {
            return *published;
        }

        let uptime = clock::boottime().since(self.opened).as_millis() as u64;
        if at < clock::wall().saturating_sub(uptime) {
            return at;
        }

        let last = known
            .iter()
            .map(|(_, published)| *published)
            .fold(register.last_deploy(group), u64::max);
        let published = at.max(last.saturating_add(1));
        let deploys = self.contents.deploys.entry(group.to_owned()).or_default();
        deploys.push((at, published));
        deploys.drain(..deploys.len().saturating_sub(KEPT_DEPLOYS));
        self.store();

        published
    }

    /// Follows the release of a group on this node, and returns what to publish about it.
    pub(super) fn track(
        &mut self,
        group: &Name,
        deployment: Deployment,
        view: &View,
    ) -> TrackRecord {
        let Deployment { identity, is_under_way, has_failed } = deployment;
        let run = self.contents.runs.entry(group.to_string()).or_default();
        let before = (run.at.is_some(), run.has_given_up);

        let avoid = view.register.revision_of(&Key::Avoid(group.clone(), self.me.clone()));
        run.has_given_up |= avoid > run.avoid;
        run.avoid = run.avoid.max(avoid);
        if run.identity != identity {
            *run = Run { identity, avoid: run.avoid, ..Run::default() };
        }
        if is_active_here(view, group) && !is_under_way && !has_failed {
            run.at = Some(clock::wall());
            run.has_given_up = false;
        }

        // Each change rewrites the membership record, so the owner publishes no time.
        let is_owner = node_of(view, group) == Some(&self.me);
        let has_failed = has_failed || run.has_given_up;
        let record = TrackRecord {
            is_deploying: is_under_way,
            has_failed,
            ran: run.at.filter(|_| !is_owner),
        };

        if (run.at.is_some(), run.has_given_up) != before {
            self.store();
        }
        record
    }

    fn store(&mut self) {
        let json: Arc<[u8]> = serde_json::to_vec(&self.contents).unwrap_or_default().into();
        self.stored = clock::boottime();

        self.durable.copy(Data::ClusterMemory, self.copy.clone(), Some(json.clone()));
        if let Some(file) = &self.file {
            self.durable.put(Data::ClusterMemory, file.clone(), Some(json).into());
        }
    }
}

/// Returns the orders in the cluster state and among the `saved` keys. A pause is left out, because
/// it ends by itself.
fn orders(prefix: &Prefix, register: &Register, saved: BTreeMap<String, String>) -> Vec<Order> {
    let of_state = register.entries.iter().filter_map(|(key, (_, value))| {
        let description = match (key, value) {
            (
                Key::Owner(group),
                Value::Owner(Owner { node: None, why: why @ Why::Stopped(_), .. }),
            ) => format!("the stop of {group} ({})", messages::why(why)),
            (Key::Move(group), Value::Move(request)) if request.is_stop() => {
                format!("the stop of {group} by {}", messages::person(&request.order))
            }
            (Key::Drained(node), Value::Order(order)) => {
                format!("the drain of {node} by {}", messages::person(order))
            }
            (Key::Maintenance, Value::Order(order)) => {
                format!("maintenance mode by {}", messages::person(order))
            }
            _ => return None,
        };
        Some(Order { key: prefix.key(key), value: codec::value(value), description })
    });

    let of_saved = saved.into_iter().filter_map(|(key, value)| {
        let (group, rest) =
            key.strip_prefix(prefix.first())?.strip_prefix("saved/")?.split_once('/')?;
        let description = match rest.split_once('/')? {
            ("stop", path) => format!("the saved stop of {path}"),
            (_, name) => format!("the saved variable {name} of {group}"),
        };
        Some(Order { key, value, description })
    });

    of_state.chain(of_saved).collect()
}

fn aftermath(before: &[Order], now: &[Order]) -> Aftermath {
    let mut aftermath = Aftermath::default();
    for order in before {
        let list = if now.contains(order) { &mut aftermath.kept } else { &mut aftermath.lost };
        list.push(order.description.clone());
    }

    aftermath
}
