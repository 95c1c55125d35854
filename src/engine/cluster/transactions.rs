//! One decision under way at a time, and what became of transactions.
//!
//! A decision is made from the register as it is known, and its transaction holds only if that is still so: whoever
//! decides twice, or too late, is refused. So an answer that never comes, or is not known, costs time and nothing else:
//! the next decision is made from what the watch has shown by then, and of two under way one alone can be done.

use super::machine::Cluster;
use super::{Answer, Effect, Transaction};
use crate::event::ReqId;
use crate::time::Time;

/// Whether there may be a next decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum InFlight {
    /// None is under way: the next one may be sent.
    Free,
    /// Its transaction is on the way.
    Waiting { id: u64, since: Time },
    /// It is done; when the watch has shown it.
    Settling { revision: u64, since: Time },
    /// It was refused or nobody knows; when the watch has gone beyond that revision, or at that time.
    Resting { revision: u64, until: Time },
}

impl InFlight {
    pub fn waits_for_news(&self) -> bool {
        matches!(self, InFlight::Settling { .. } | InFlight::Resting { .. })
    }
}

/// A transaction on the way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub id: u64,
    pub sent: Time,
    /// The greatest revision known of when it was sent: what is done is done after it.
    pub seen: u64,
    /// Of a beat: the revision of the epoch key that it names.
    pub under: u64,
    pub what: What,
}

/// What it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum What {
    Beat,
    Join,
    Leave,
    /// What this node says of itself has changed.
    Say,
    Decision,
    Note,
    Request(ReqId),
}

impl Cluster {
    /// Whether the last transaction of this `slot` is over (decisions have one, notes another); if not, sees to it that this
    /// is looked at again.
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
            // Nobody but this node writes its epoch key while its term stands: the next beat tells what happened.
            (What::Say, Answer::Refused) => {
                if let Some(standing) = self.standing_mut() {
                    standing.saying = None;
                }
            }
            // The watch shows it.
            (What::Say, _) => {}
            // The watch shows it; else it is tried again.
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
