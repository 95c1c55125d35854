//! Tracks transactions in flight and handles their results. Only one decision is in flight at a time.
//!
//! A decision is based on the local copy of the cluster state, and its transaction succeeds only if that
//! state is still current. A duplicate or late decision is therefore refused. A lost or unknown result only
//! costs time: the next decision uses whatever the watch has delivered by then, and of two conflicting
//! transactions only one can succeed.

use super::machine::Cluster;
use super::{Answer, Effect, Transaction};
use crate::event::ReqId;
use crate::time::Time;

/// The state of a slot that allows one transaction in flight at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum InFlight {
    /// The next transaction may be sent.
    Free,
    /// A transaction has been sent and has no result yet.
    Waiting { id: u64, since: Time },
    /// The transaction was committed. The slot is free once the watch has reached `revision`.
    Settling { revision: u64, since: Time },
    /// The transaction was refused, or its result is unknown. The slot is free once the watch has passed
    /// `revision`, or at `until`.
    Resting { revision: u64, until: Time },
}

impl InFlight {
    /// Returns whether an update from the watch may free the slot.
    pub fn waits_for_news(&self) -> bool {
        matches!(self, InFlight::Settling { .. } | InFlight::Resting { .. })
    }
}

/// A transaction that has no result yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub id: u64,
    pub sent: Time,
    /// The highest known revision when the transaction was sent. A commit at a lower revision means that the
    /// store has lost data.
    pub seen: u64,
    /// For a heartbeat, the revision of the epoch key that it requires.
    pub under: u64,
    pub what: What,
}

/// The purpose of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum What {
    Beat,
    Join,
    Leave,
    /// Rewrites this node's epoch key within its term.
    Say,
    Decision,
    Note,
    Request(ReqId),
}

impl Cluster {
    /// Returns whether `slot` allows a new transaction, and otherwise schedules another check. Decisions use
    /// one slot and status updates another.
    pub(super) fn is_free(&mut self, slot: fn(&mut Cluster) -> &mut InFlight) -> bool {
        let (now, patience, known) = (self.now, self.config.timing.hold, self.register.revision);
        let again = match *slot(self) {
            InFlight::Free => return true,
            InFlight::Waiting { since, .. } => since + patience,
            InFlight::Settling { revision, .. } if revision <= known => now,
            InFlight::Settling { since, .. } => since + patience,
            InFlight::Resting { revision, .. } if revision < known => now,
            InFlight::Resting { until, .. } => until,
        };
        if again <= now {
            *slot(self) = InFlight::Free;
            return true;
        }
        self.wake_at(again);
        false
    }

    /// Sends the next transaction of a slot.
    pub(super) fn send(
        &mut self,
        transaction: Transaction,
        what: What,
        slot: fn(&mut Cluster) -> &mut InFlight,
        effects: &mut Vec<Effect>,
    ) {
        let id = self.commit(transaction, false, effects);
        self.pending.retain(|p| p.what != what);
        self.pending.push(Pending { id, sent: self.now, seen: self.seen, under: 0, what });
        *slot(self) = InFlight::Waiting { id, since: self.now };
        self.wake_at(self.now + self.config.timing.hold);
    }

    pub(super) fn answered(&mut self, id: u64, answer: Answer, effects: &mut Vec<Effect>) {
        let Some(at) = self.pending.iter().position(|p| p.id == id) else { return };
        let pending = self.pending.remove(at);
        if let Answer::Done(revision) = answer {
            if revision < pending.seen {
                if let What::Request(id) = pending.what {
                    self.unseen.push((revision, id));
                }
                return self.doubt(revision, effects);
            }
            self.know(revision);
        }
        match (pending.what, answer) {
            (What::Beat, Answer::Done(_)) => self.confirmed(pending.sent, pending.under, effects),
            (What::Beat, Answer::Refused) if self.has_spoken(pending.under) => {}
            (What::Beat, Answer::Refused) => self.end_term("declared dead by another node".into(), effects),
            (What::Beat, Answer::Unknown) => {}
            (What::Join, Answer::Done(revision)) => self.joined(id, revision, effects),
            (What::Join, _) => self.not_joined(id, effects),
            // Only this node writes its epoch key during its term, so the next heartbeat reveals what
            // happened.
            (What::Say, Answer::Refused) => {
                if let Some(standing) = self.standing_mut() {
                    standing.saying = None;
                }
            }
            // The watch delivers the new value.
            (What::Say, _) => {}
            // Either the watch delivers the new value, or the transaction is retried.
            (What::Leave, _) => {
                self.wake_at(self.now + self.config.timing.beat);
                if !matches!(answer, Answer::Done(_)) {
                    self.ask(effects);
                }
            }
            (What::Decision, answer) => self.settle(&pending, answer, |cluster| &mut cluster.deciding),
            (What::Note, answer) => self.settle(&pending, answer, |cluster| &mut cluster.reporting),
            (What::Request(id), answer) => {
                let result = match answer {
                    Answer::Done(revision) => {
                        self.look_again();
                        return self.unseen.push((revision, id));
                    }
                    Answer::Refused => Err("the cluster state changed in the meantime".into()),
                    Answer::Unknown => {
                        Err("etcd did not respond: the request may or may not have taken effect".into())
                    }
                };
                self.removing.retain(|(of, _)| *of != id);
                effects.push(Effect::Reply { id, result });
            }
        }
    }

    fn settle(&mut self, pending: &Pending, answer: Answer, slot: fn(&mut Cluster) -> &mut InFlight) {
        let (now, until) = (self.now, self.now + self.config.timing.beat);
        if !matches!(*slot(self), InFlight::Waiting { id, .. } if id == pending.id) {
            return;
        }
        *slot(self) = match answer {
            Answer::Done(revision) => InFlight::Settling { revision, since: now },
            Answer::Refused => InFlight::Resting { revision: pending.seen, until },
            Answer::Unknown => InFlight::Resting { revision: u64::MAX, until },
        };
        self.dirty = true;
    }
}
