//! Tracks transactions in flight and handles their results. Only one decision is in flight at a
//! time.
//!
//! A decision is based on the local copy of the cluster state, and its transaction succeeds only if
//! that state is still current. A duplicate or late decision is therefore refused. A lost or
//! unknown result only costs time: the next decision uses whatever the watch has delivered by then,
//! and of two conflicting transactions only one can succeed.

use super::machine::Cluster;
use super::{Answer, Effect, Transaction};
use crate::interface::event::ReqId;
use crate::interface::time::Time;

/// The state of a slot that allows one transaction in flight at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum SlotState {
    /// The next transaction may be sent.
    Free,
    /// A transaction has been sent and has no result yet.
    Sent { id: u64, since: Time },
    /// The transaction was committed. The slot is free once the watch has reached `revision`.
    Committed { revision: u64, since: Time },
    /// The transaction was refused, or its result is unknown. The slot is free once the watch has
    /// passed `revision`, or at `until`.
    Failed { revision: u64, until: Time },
}

impl SlotState {
    /// Returns whether an update from the watch may free the slot.
    pub fn waits_for_watch(&self) -> bool {
        matches!(self, SlotState::Committed { .. } | SlotState::Failed { .. })
    }
}

/// A transaction that has no result yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingTransaction {
    pub id: u64,
    pub sent: Time,
    /// The highest known revision when the transaction was sent. A commit at a lower revision
    /// means that the store has lost data.
    pub seen: u64,
    /// For a heartbeat, the revision of the epoch key that it requires.
    pub under: u64,
    pub what: Purpose,
}

/// The purpose of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Beat,
    Join,
    Leave,
    /// Rewrites this node's epoch key within its term.
    Announce,
    Decision,
    Status,
    Request(ReqId),
}

impl Cluster {
    /// Returns whether `slot` allows a new transaction, and otherwise schedules another check.
    /// Decisions use one slot and status updates another.
    pub(super) fn slot_is_free(&mut self, slot: fn(&mut Cluster) -> &mut SlotState) -> bool {
        let now = self.now;
        let timeout = self.config.timing.hold;
        let known = self.register.revision;
        let again = match *slot(self) {
            SlotState::Free => return true,
            SlotState::Sent { since, .. } => since + timeout,
            SlotState::Committed { revision, .. } if revision <= known => now,
            SlotState::Committed { since, .. } => since + timeout,
            SlotState::Failed { revision, .. } if revision < known => now,
            SlotState::Failed { until, .. } => until,
        };
        if again <= now {
            *slot(self) = SlotState::Free;
            return true;
        }
        self.wake_at(again);
        false
    }

    /// Sends the next transaction of a slot.
    pub(super) fn send_in_slot(
        &mut self,
        transaction: Transaction,
        what: Purpose,
        slot: fn(&mut Cluster) -> &mut SlotState,
        effects: &mut Vec<Effect>,
    ) {
        let id = self.commit(transaction, false, effects);
        self.pending.retain(|p| p.what != what);
        self.expect_result(id, what);
        *slot(self) = SlotState::Sent { id, since: self.now };
        self.wake_at(self.now + self.config.timing.hold);
    }

    /// Adds a transaction that has just been sent to the pending ones. It must not be a heartbeat.
    pub(super) fn expect_result(&mut self, id: u64, what: Purpose) {
        self.pending.push(PendingTransaction {
            id,
            sent: self.now,
            seen: self.seen,
            under: 0,
            what,
        });
    }

    pub(super) fn handle_transaction_result(
        &mut self,
        id: u64,
        answer: Answer,
        effects: &mut Vec<Effect>,
    ) {
        let Some(at) = self.pending.iter().position(|p| p.id == id) else { return };
        let pending = self.pending.remove(at);

        if let Answer::Done(revision) = answer {
            if revision < pending.seen {
                if let Purpose::Request(id) = pending.what {
                    self.awaiting_watch.push((revision, id));
                }
                return self.handle_outdated_store(revision, effects);
            }
            self.observe_revision(revision);
        }
        if pending.what != Purpose::Beat {
            self.mark_stale();
        }

        match (pending.what, answer) {
            (Purpose::Beat, Answer::Done(_)) => {
                self.handle_heartbeat_confirmed(pending.sent, pending.under, effects)
            }
            (Purpose::Beat, Answer::Refused)
                if self.may_have_rewritten_epoch_key(pending.under) => {}
            (Purpose::Beat, Answer::Refused) => {
                self.end_term("declared dead by another node".into(), effects)
            }
            (Purpose::Beat, Answer::Unknown) => {}
            (Purpose::Join, Answer::Done(revision)) => self.handle_joined(id, revision, effects),
            (Purpose::Join, _) => self.handle_join_failed(id, effects),
            // Only this node writes its epoch key during its term, so the next heartbeat reveals
            // what happened.
            (Purpose::Announce, Answer::Refused) => {
                if let Some(active) = self.active_term_mut() {
                    active.rewriting_since = None;
                }
            }
            // The watch delivers the new value.
            (Purpose::Announce, _) => {}
            // Either the watch delivers the new value, or the transaction is retried.
            (Purpose::Leave, _) => {
                self.wake_at(self.now + self.config.timing.beat);
                if !matches!(answer, Answer::Done(_)) {
                    self.request_read(effects);
                }
            }
            (Purpose::Decision, answer) => {
                self.update_slot(&pending, answer, |cluster| &mut cluster.decision_slot)
            }
            (Purpose::Status, answer) => {
                self.update_slot(&pending, answer, |cluster| &mut cluster.status_slot)
            }
            (Purpose::Request(id), answer) => {
                let result = match answer {
                    Answer::Done(revision) => {
                        self.recheck_outdated_store();
                        return self.awaiting_watch.push((revision, id));
                    }
                    Answer::Refused => Err("the cluster state changed in the meantime".into()),
                    Answer::Unknown => {
                        Err("etcd did not respond: the request may or may not have taken effect"
                            .into())
                    }
                };
                self.removing.retain(|(of, _)| *of != id);
                effects.push(Effect::Reply { id, result });
            }
        }
    }

    fn update_slot(
        &mut self,
        pending: &PendingTransaction,
        answer: Answer,
        slot: fn(&mut Cluster) -> &mut SlotState,
    ) {
        let now = self.now;
        let until = self.now + self.config.timing.beat;
        if !matches!(*slot(self), SlotState::Sent { id, .. } if id == pending.id) {
            return;
        }
        *slot(self) = match answer {
            Answer::Done(revision) => SlotState::Committed { revision, since: now },
            Answer::Refused => SlotState::Failed { revision: pending.seen, until },
            Answer::Unknown => SlotState::Failed { revision: u64::MAX, until },
        };
        self.dirty = true;
    }
}
