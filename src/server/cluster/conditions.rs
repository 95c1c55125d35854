//! Publishes the condition of each group that runs here, and the verdict on its start, as a note in
//! the cluster state. The target of a move keeps a failed group if the note says that it was not
//! healthy before. An idle cluster causes no extra writes.

use std::time::Duration;

use woodward_engine::cluster::register::Phase;
use woodward_engine::cluster::{Condition as Requires, Key, Name, Transaction, Value, Write};
use woodward_host::record::analysis::condition::{Condition, RowCondition};

use super::Handle;
use super::starts::Start;

/// Health results change without an event, so the conditions are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a command may be waiting for a verdict that is not in the cluster state yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The field of a note that has the [`Start`]. Earlier releases ignore it.
const START: &str = "start";

/// Runs until the cluster task has exited.
pub(super) async fn publish(cluster: Handle, dispatcher: woodward_runtime::Handle) {
    let mut interval = POLL_INTERVAL;
    while !cluster.requests.is_closed() {
        // Either a verdict or the timeout calls for another look.
        let _ = tokio::time::timeout(interval, cluster.starts.changed()).await;
        interval = POLL_INTERVAL;
        if cluster.is_cut_off() {
            continue;
        }

        let view = cluster.view();
        if view.term.is_none() {
            continue;
        }

        let mut conditions = None;
        // A group that is being stopped is not unhealthy, even while etcd still calls it active.
        for group in &view.active {
            let Some((epoch, owner)) = view.register.owner(group) else { continue };
            let start = cluster.starts.get(group).filter(|start| start.epoch == epoch.0);
            if start.is_some() && cluster.start(group) != start {
                interval = RETRY_INTERVAL;
            }

            let key = Key::State(group.clone());
            let Some((revision, Value::State(state))) = view.register.entries.get(&key) else {
                continue;
            };
            if owner.node.as_ref() != Some(&view.me)
                || state.epoch != epoch
                || state.phase != Phase::Active
            {
                continue;
            }

            let verdict = conditions.get_or_insert_with(|| dispatcher.conditions()).at(group);
            let trouble = verdict
                .filter(|verdict| {
                    !matches!(verdict.condition, Condition::Healthy | Condition::Starting)
                })
                // The root cause is not published, so it must not make the verdicts differ.
                .map(|verdict| RowCondition { root: None, ..verdict.clone() });
            if cluster.trouble(group) == trouble && cluster.start(group) == start {
                continue;
            }

            let mut note = serde_json::json!(trouble);
            if let Some(start) = start {
                note[START] = serde_json::json!(start);
            }

            // The requirements keep this write from undoing a newer state. If it fails, the next
            // poll tries again.
            let transaction = Transaction {
                conditions: vec![
                    Requires::At(Key::Owner(group.clone()), epoch.0),
                    Requires::At(key.clone(), *revision),
                ],
                writes: vec![Write::Put(key, Value::State(state.clone()))],
            };
            cluster.store.commit_with_note(transaction, note).await;
        }
    }
}

impl Handle {
    /// Returns the verdict for a group whose address clients cannot reach, because its node has no
    /// link.
    pub(crate) fn link_trouble(&self, group: &str) -> Option<RowCondition> {
        let view = self.view();
        let group = Name::from(group);
        let node = view.register.owner(&group)?.1.node.as_ref()?;
        let device = view.register.lost_link(&group, node)?;
        let reason = format!("Its address is unreachable: {device} has no link on {node}.");
        Some(RowCondition::new(Condition::Degraded, reason))
    }

    /// Returns the verdict that the owner of `group` has published, if the group is unhealthy.
    pub(crate) fn trouble(&self, group: &str) -> Option<RowCondition> {
        trouble_in(self.store.note(group)?)
    }

    /// Returns the verdict on the start of `group` that its owner has published.
    pub(crate) fn start(&self, group: &str) -> Option<Start> {
        serde_json::from_value(self.store.note(group)?.get(START)?.clone()).ok()
    }
}

pub(super) fn trouble_in(note: serde_json::Value) -> Option<RowCondition> {
    serde_json::from_value(note).ok()
}
