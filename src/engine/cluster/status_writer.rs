//! Publishes the status of local groups, probe requests and probe results. These writes decide
//! nothing by themselves, and use their own transactions so that no decision waits for them.

use super::groups::GroupState;
use super::machine::Cluster;
use super::owners::TransactionDraft;
use super::register::Probe;
use super::transactions::Purpose;
use super::{Effect, Epoch, Key, Transaction, Value};

impl Cluster {
    /// Publishes whatever has changed.
    pub(super) fn publish_status(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_decide() || !self.slot_is_free(|cluster| &mut cluster.status_slot) {
            return;
        }
        let mut draft = TransactionDraft::default();
        for i in 0..self.local_groups.len() {
            if draft.is_full() {
                break;
            }
            self.add_group_status(i, &mut draft);
        }
        if draft.writes.is_empty() {
            return;
        }
        let revision = self.active_term().map_or(0, |active| active.revision);
        draft.require(Key::Epoch(self.config.me.clone()), revision);
        let transaction = Transaction { conditions: draft.conditions, writes: draft.writes };
        self.send_in_slot(
            transaction,
            Purpose::Status,
            |cluster| &mut cluster.status_slot,
            effects,
        );
    }

    fn add_group_status(&mut self, i: usize, draft: &mut TransactionDraft) {
        let group = self.config.groups[i].name.clone();
        let answer = self.probe_result_to_write(i);
        let answers = answer.is_some();
        if let Some((revision, answer)) = answer {
            draft.require(Key::Probe(group.clone()), revision);
            draft.put(Key::Probe(group.clone()), answer);
        }
        if let Some(state) = self.state_to_write(i) {
            draft.require(Key::Owner(group.clone()), state.epoch.0);
            draft.put(Key::State(group.clone()), Value::State(state));
        }
        // A transaction may write each key only once.
        if answers {
            return;
        }
        let Some(node) = self.local_groups[i].failback.probe_node.take() else { return };
        if let GroupState::Active { epoch, .. } = self.local_groups[i].state {
            let Epoch(revision) = epoch;
            self.local_groups[i].failback.probe_requested_at = Some(self.now);
            draft.require(Key::Owner(group.clone()), revision);
            draft.put(Key::Probe(group), Value::Probe(Probe { node, epoch, result: None }));
        }
    }
}
