//! Extends this node's lease during a pause, and announces its lease time to the other nodes.
//!
//! ```text
//! Normal ──pause announced──► Extended ──pause over, store reachable──► Shortened
//!    ▲                                                                      │
//!    └─────────────────── keeper acknowledged, announced ───────────────────┘
//! ```
//!
//! During a pause, services keep running without the store, and no other node may take them over.
//! The longer lease time is therefore announced *before* it is used, and withdrawn only *after* the
//! lease is short again.
//!
//! A node announces its timing by rewriting its epoch key within the term. A takeover that is based
//! on the previous value then fails. A heartbeat that is in flight also refers to the previous
//! revision and is refused, but that does not end the term.

use super::machine::Cluster;
use super::owners::TransactionDraft;
use super::register::Member;
use super::term::ActiveTerm;
use super::transactions::Purpose;
use super::{Condition, Effect, Key, Timing, Transaction, Value, Write};
use crate::interface::time::Time;
use std::time::Duration;

/// How long a confirmed heartbeat extends the lease. The module documentation shows the
/// transitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum LeaseMode {
    /// The lease lasts the configured `hold`.
    Normal,
    /// The lease lasts this `hold`, but not beyond the end of the pause at `until`.
    Extended { hold: Duration, until: Time },
    /// The lease lasts the configured `hold` again, beginning with the `Arm` effect `number`. Other
    /// nodes still wait for the longer time.
    Shortened { number: u64 },
}

/// A pause that this node has seen, with its end on this node's clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ObservedPause {
    /// The revision of the maintenance key.
    pub revision: u64,
    pub until: Time,
}

impl Cluster {
    /// Updates `self.pause` from the cluster state, and computes the end of a new pause.
    pub(super) fn track_pause(&mut self) {
        let Some((revision, pause)) = self.register.pause() else {
            self.pause = None;
            return;
        };
        if self.pause.as_ref().is_none_or(|known| known.revision != revision) {
            self.pause = Some(ObservedPause { revision, until: self.now + pause.lasts });
            self.dirty = true;
        }
    }

    /// Returns the length and the end of the current pause, if there is one.
    pub(super) fn current_pause(&self) -> Option<(Duration, Time)> {
        let known = self.pause.as_ref().filter(|known| known.until > self.now)?;
        let (revision, pause) = self.register.pause()?;
        (revision == known.revision).then_some((pause.lasts, known.until))
    }

    /// Deletes an expired pause from the cluster state. The first node whose clock reaches the end
    /// does this.
    pub(super) fn delete_expired_pause(&self, draft: &mut TransactionDraft, wake: &mut Vec<Time>) {
        let Some(ObservedPause { revision, until }) = self.pause.clone() else { return };
        if until > self.now {
            wake.push(until);
        } else if self.register.revision_of(&Key::Maintenance) == revision && !draft.is_full() {
            draft.require(Key::Maintenance, revision);
            draft.writes.push(Write::Delete(Key::Maintenance));
        }
    }

    /// Rewrites this node's epoch key if its content has changed, and keeps the lease within the
    /// announced time.
    ///
    /// A node that is leaving announces that it has no trees, so that it is assigned no groups
    /// while it stops its own.
    pub(super) fn update_announcement(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_decide() {
            return;
        }

        let leaves = self.leaving.is_some();
        let keeps_timing = leaves && !self.is_withdrawing_lease();
        let paused = self.longer_lease();
        let now = self.now;
        let hold = self.config.timing.hold;
        // Shortening the lease before a heartbeat gets through would make it expire at once. No
        // node could take over either, because the others still wait for the longer time.
        let may_end = |s: &ActiveTerm| {
            matches!(s.lease_mode, LeaseMode::Extended { .. }) && s.is_heard(now, hold)
        };
        if !keeps_timing && paused.is_none() && self.active_term().is_some_and(may_end) {
            self.shorten_lease(effects);
        }
        if let Some((_, until)) = paused {
            self.extend_pause(until, effects);
        }

        let (Some(active), Some(known)) =
            (self.active_term(), self.register.member(&self.config.me))
        else {
            return;
        };
        let usual = self.timing_to_publish();
        let timing = match active.lease_mode {
            _ if keeps_timing && !self.wants_long_lease() => known.timing,
            LeaseMode::Normal => paused.map_or(usual, |(lasts, _)| usual.lasting(lasts)),
            LeaseMode::Shortened { number } if active.answered >= number => usual,
            // Another pause has begun, which may be a longer one.
            LeaseMode::Extended { .. } => paused
                .map(|(lasts, _)| usual.lasting(lasts))
                .filter(|longer| longer.hold > known.timing.hold)
                .unwrap_or(known.timing),
            LeaseMode::Shortened { .. } => known.timing,
        };

        let Member { versions, groups, apart, lost_links, .. } =
            self.own_member_record(active.term, None);
        let groups = if leaves { Vec::new() } else { groups };
        let member = Member { timing, versions, groups, apart, lost_links, ..known.clone() };

        // Writing the same value again changes the key's revision, which voids any earlier write
        // that is still in flight.
        let must_write = self.wants_longer_hold()
            && !active.may_lengthen
            && active.lease_mode == LeaseMode::Normal;
        if (member == *known && !must_write && !self.are_lists_changing())
            || self.register.revision_of(&self.own_epoch_key()) != active.revision
        {
            return;
        }
        if let Some(at) = active.rewriting_since.map(|at| at + hold).filter(|at| *at > self.now) {
            return self.wake_at(at);
        }

        let revision = active.revision;
        if !self.begin_announcement(&member) {
            return;
        }
        let transaction = Transaction {
            conditions: vec![Condition::At(self.own_epoch_key(), revision)],
            writes: vec![Write::Put(self.own_epoch_key(), Value::Epoch(member))],
        };
        let id = self.commit(transaction, false, effects);
        self.pending.retain(|p| p.what != Purpose::Announce);
        self.expect_result(id, Purpose::Announce);

        let now = self.now;
        if let Some(active) = self.active_term_mut() {
            active.rewriting_since = Some(now);
            active.may_lengthen = false;
        }
        self.wake_at(now + hold);
    }

    /// Extends the lease limit when one pause follows another: to the end of the new pause, and to
    /// the lease time announced so far.
    fn extend_pause(&mut self, end: Time, effects: &mut Vec<Effect>) {
        let Some(known) = self.register.member(&self.config.me).map(|member| member.timing.hold)
        else {
            return;
        };
        let revision = self.register.revision_of(&self.own_epoch_key());
        let Some(active) = self.active_term_mut().filter(|active| active.revision == revision)
        else {
            return;
        };
        let LeaseMode::Extended { hold, until } = &mut active.lease_mode else { return };
        *until = end.max(*until);
        if *hold < known {
            *hold = known;
            effects.push(Effect::Lengthen { term: active.term, hold: known });
        }
    }

    pub(super) fn own_epoch_key(&self) -> Key {
        Key::Epoch(self.config.me.clone())
    }

    /// Handles the watch delivering an epoch key that this node has rewritten within its term.
    pub(super) fn handle_own_announcement(
        &mut self,
        revision: u64,
        timing: Timing,
        effects: &mut Vec<Effect>,
    ) {
        self.settle_lists();
        let usual = self.timing_to_publish().hold;
        let in_effect = self.config.timing.hold;
        let may_lengthen = self.wants_longer_hold() && timing == self.wanted_timing;
        let until = self.longer_lease().map(|(_, until)| until);
        // During a shutdown, the store may be gone before the next heartbeat is due.
        let urgent_beat = self.wants_long_lease().then_some(self.now);

        let Some(active) = self.active_term_mut() else { return };
        active.revision = revision;
        active.rewriting_since = None;
        active.may_lengthen = may_lengthen;
        active.next_beat = urgent_beat.unwrap_or(active.next_beat);

        let longer = timing.hold > usual;
        active.lease_mode = match (&active.lease_mode, until) {
            (LeaseMode::Normal, Some(until)) if longer => {
                effects.push(Effect::Lengthen { term: active.term, hold: timing.hold });
                LeaseMode::Extended { hold: timing.hold, until }
            }
            // The pause ended before it was announced.
            (LeaseMode::Normal, None) if longer => LeaseMode::Shortened { number: 0 },
            (lease_mode, _) if longer => lease_mode.clone(),
            // A pause is left only through `shorten_lease`, even if the wanted `hold` is longer
            // than the pause.
            (lease_mode @ LeaseMode::Extended { .. }, _) if timing.hold > in_effect => {
                lease_mode.clone()
            }
            _ => LeaseMode::Normal,
        };
        self.dirty = true;
    }

    /// Cuts the lease back to the configured `hold` after the last confirmed heartbeat or failsafe
    /// question.
    pub(super) fn shorten_lease(&mut self, effects: &mut Vec<Effect>) {
        let usual = self.config.timing.hold;
        let promised = self.lease_from_promises().unwrap_or_default();
        let Some(active) = self.active_term_mut() else { return };
        active.lease_mode = LeaseMode::Shortened { number: active.number + 1 };
        active.deadline = active.deadline.min(promised.max(active.confirmed + usual));
        let term = active.term;
        self.send_deadline_to_keeper(effects);
        effects.push(Effect::Lengthen { term, hold: usual });
    }

    /// Returns the length of the lease for a heartbeat that was sent at `sent` under revision
    /// `under` of the epoch key.
    pub(super) fn lease_duration(&self, sent: Time, under: u64) -> Duration {
        let usual = self.config.timing.hold;
        match self.active_term().map(|active| (&active.lease_mode, active.revision)) {
            Some((LeaseMode::Extended { hold, until }, revision)) if revision == under => {
                until.since(sent).min(*hold).max(usual)
            }
            _ => usual,
        }
    }

    /// Returns whether a heartbeat sent under revision `under` may have been refused only because
    /// this node rewrote its own epoch key.
    pub(super) fn may_have_rewritten_epoch_key(&self, under: u64) -> bool {
        let hold = self.config.timing.hold;
        self.active_term().is_some_and(|active| {
            active.revision != under
                || active.resumed.is_some()
                || active.rewriting_since.is_some_and(|at| self.now < at + hold)
        })
    }
}
