//! This node's term, from joining the cluster until it loses its lease.
//!
//! ```text
//!    ┌── all killed ─── Ending ◄─────────┐ lease expired, declared dead, keeper lost
//!    ▼                                   │
//! Outside ──join──► Joining ──done──► Member ──left cleanly──► Ending ──► Left
//!    ▲                 │ refused, unknown
//!    └─────────────────┘
//! ```
//!
//! * The lease is counted from the time a heartbeat was *sent*, and is extended only when that
//!   heartbeat is confirmed. An expired lease ends the term for good.
//! * In failsafe mode, the promises of other nodes extend it too; see [`super::failsafe`].
//! * A heartbeat is sent every [`super::Timing::beat`], regardless of the results of earlier ones.
//! * Heartbeats stop if the keeper has not acknowledged a deadline within a third of `hold`. After
//!   two thirds, the daemon ends the term itself.
//!
//! A valid term under this node's name that this node did not begin belongs to another machine, or
//! to this machine before a restart. This node does not join while that term may be active, so the
//! machine that is sending heartbeats keeps the name.

use super::machine::Cluster;
use super::pause::LeaseMode;
use super::place::pairs_apart;
use super::register::Member;
use super::transactions::{PendingTransaction, Purpose};
use super::{
    Absence, Condition, Config, Effect, Fact, Key, Name, Saved, Term, Transaction, Value, Write,
};
use crate::interface::time::Time;
use std::time::Duration;

/// This node's membership state. The module documentation shows the transitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Membership {
    /// No group runs here. The node joins once the cluster state is known, but not before `again`.
    Outside { again: Time },
    /// The transaction that writes the new epoch key is in flight.
    Joining { id: u64, sent: Time, term: Term },
    /// The node may run the groups assigned to it.
    Member(ActiveTerm),
    /// All groups are being killed. The node then joins again, but not before `again`.
    Ending { term: Term, again: Time },
    /// The node has left cleanly and will not rejoin.
    Left,
}

/// The state of this node's current term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ActiveTerm {
    pub term: Term,
    /// The revision of this node's epoch key. The term ends if another node rewrites that key.
    pub revision: u64,
    /// Since when this node has been watching the others.
    pub since: Time,
    /// When the lease expires.
    pub deadline: Time,
    /// Assignments up to this revision are no longer accepted.
    pub seen: u64,
    /// The latest group epoch accepted in this term.
    pub accepted: u64,
    /// When the last confirmed heartbeat was sent.
    pub confirmed: Time,
    pub next_beat: Time,
    /// The counter value of the last heartbeat.
    pub beat: u64,
    /// The sequence number of the last `Arm` effect.
    pub number: u64,
    /// The keeper has acknowledged at least one deadline.
    pub armed: bool,
    /// The sequence number of the last `Arm` effect that the keeper has acknowledged.
    pub answered: u64,
    /// Since when an acknowledgement from the keeper has been outstanding.
    pub unanswered: Option<Time>,
    /// How long a confirmed heartbeat extends the lease.
    pub lease_mode: LeaseMode,
    /// The epoch key has the wanted, longer `hold`, and no write that could replace it is in
    /// flight.
    pub may_lengthen: bool,
    /// Since when a rewrite of this node's epoch key has been in flight.
    pub rewriting_since: Option<Time>,
    /// When this daemon resumed the term, if that was less than `hold` ago. The previous daemon
    /// may have rewritten the epoch key after its last save, and that write may still be in
    /// flight.
    pub resumed: Option<Time>,
    /// Milliseconds by which the wall clock was set forward. Used to explain why the lease
    /// expired.
    pub ahead: u64,
    /// The store does not respond, and this has been reported.
    pub away: bool,
}

impl ActiveTerm {
    fn new(
        term: Term,
        revision: u64,
        seen: u64,
        now: Time,
        sent: Time,
        config: &Config,
    ) -> ActiveTerm {
        ActiveTerm {
            term,
            revision,
            since: now,
            deadline: sent + config.timing.hold,
            seen,
            accepted: seen,
            confirmed: sent,
            next_beat: sent + config.timing.beat,
            beat: 0,
            number: 0,
            armed: false,
            answered: 0,
            unanswered: None,
            lease_mode: LeaseMode::Normal,
            may_lengthen: false,
            rewriting_since: None,
            resumed: None,
            ahead: 0,
            away: false,
        }
    }

    /// Returns whether no acknowledgement from the keeper has been outstanding for a third of
    /// `hold` or more.
    fn keeper_is_responsive(&self, now: Time, hold: Duration) -> bool {
        self.unanswered.is_none_or(|since| now < since + hold / 3)
    }

    /// Returns whether the store has confirmed a heartbeat that was sent within the last half of
    /// `hold`.
    pub fn is_heard(&self, now: Time, hold: Duration) -> bool {
        now < self.confirmed + hold / 2
    }
}

impl Cluster {
    pub(super) fn active_term(&self) -> Option<&ActiveTerm> {
        match &self.membership {
            Membership::Member(active) => Some(active),
            _ => None,
        }
    }

    pub(super) fn active_term_mut(&mut self) -> Option<&mut ActiveTerm> {
        match &mut self.membership {
            Membership::Member(active) => Some(active),
            _ => None,
        }
    }

    pub(super) fn resume_term(&mut self, saved: &Saved) {
        self.config.after = self.config.after.max(saved.term);
        self.last_own_term = self.config.after;
        if saved.deadline <= self.now {
            self.membership = Membership::Ending { term: saved.term, again: self.now };
            return;
        }
        let hold = self.config.timing.hold;
        let sent = Time(saved.deadline.0.saturating_sub(hold.as_millis() as u64)).min(self.now);
        let active =
            ActiveTerm::new(saved.term, saved.revision, saved.seen, self.now, sent, &self.config);
        // A deadline more than `hold` ahead means that the previous daemon was in a pause.
        let until = saved.deadline;
        let lease_mode = if until > self.now + hold {
            LeaseMode::Extended { hold, until }
        } else {
            LeaseMode::Normal
        };
        self.membership = Membership::Member(ActiveTerm {
            next_beat: self.now,
            armed: true,
            deadline: until,
            lease_mode,
            resumed: Some(self.now),
            ..active
        });
    }

    /// Handles the timeouts of the term: the end of a pause, lease expiry, an unresponsive keeper
    /// or store, and a slow join.
    pub(super) fn check_term_timeouts(&mut self, effects: &mut Vec<Effect>) {
        let now = self.now;
        let timing = self.config.timing;
        if let Membership::Member(ActiveTerm {
            lease_mode: LeaseMode::Extended { until, .. },
            deadline,
            ..
        }) = &self.membership
            && *until <= now
            && *deadline > now
        {
            self.shorten_lease(effects);
        }

        match &mut self.membership {
            Membership::Member(active) => {
                active.resumed = active.resumed.filter(|at| now < *at + timing.hold);
                if active.deadline <= now {
                    self.end_term(self.expiry_reason(), effects);
                } else if active.unanswered.is_some_and(|since| since + timing.hold * 2 / 3 <= now)
                {
                    self.end_term_without_keeper(effects);
                } else if !active.away && !active.is_heard(now, timing.hold) {
                    active.away = true;
                    let left = active.deadline.since(now).as_millis() as u64;
                    effects.push(Effect::Fact(Fact::StoreAway { left }));
                }
            }
            Membership::Joining { sent, .. } if *sent + timing.hold <= now => {
                self.retry_join(effects)
            }
            _ => {}
        }
    }

    pub(super) fn term_deadline(&self) -> Option<Time> {
        let timing = self.config.timing;
        match &self.membership {
            Membership::Outside { .. } if self.announces_departure() => None,
            Membership::Outside { again } => self
                .watch
                .is_known()
                .then(|| self.name_in_use_until().map_or(*again, |until| until.max(*again))),
            Membership::Joining { sent, .. } => Some(*sent + timing.hold),
            Membership::Member(active) => {
                let guarded =
                    active.keeper_is_responsive(self.now, timing.hold).then_some(active.next_beat);
                let unanswered = active.unanswered.map(|since| since + timing.hold * 2 / 3);
                let away = (!active.away).then_some(active.confirmed + timing.hold / 2);
                let pause = match active.lease_mode {
                    LeaseMode::Extended { until, .. } => Some(until),
                    _ => None,
                };
                [guarded, unanswered, away, pause, Some(active.deadline)]
                    .into_iter()
                    .flatten()
                    .min()
            }
            Membership::Ending { .. } | Membership::Left => None,
        }
    }

    // ------------------------------------------------------------------ joining

    pub(super) fn join_if_needed(&mut self, effects: &mut Vec<Effect>) {
        let Membership::Outside { again } = self.membership else { return };
        if self.leaving.is_some() {
            if !self.stays_for_an_owner() {
                self.finish_leaving(effects);
            }
            return;
        }
        if !self.watch.is_known() {
            return;
        }
        if again > self.now || self.name_in_use_until().is_some() {
            return;
        }

        self.name_conflict = false;
        self.config.timing = self.wanted_timing;
        let me = self.config.me.clone();
        let before = self.register.member(&me).map_or(Term(0), |member| member.term);
        let term = Term(before.max(self.config.after).0 + 1);

        let key = Key::Epoch(me);
        let mut writes =
            vec![Write::Put(key.clone(), Value::Epoch(self.own_member_record(term, None)))];
        let off = Key::Off(self.config.me.clone());
        if self.register.entries.contains_key(&off) {
            writes.push(Write::Delete(off));
        }
        let conditions = vec![Condition::At(key.clone(), self.register.revision_of(&key))];

        let id = self.commit(Transaction { conditions, writes }, false, effects);
        self.expect_result(id, Purpose::Join);

        self.config.after = term;
        self.membership = Membership::Joining { id, sent: self.now, term };
    }

    /// Returns the membership record that this node publishes.
    pub(super) fn own_member_record(&self, term: Term, fenced: Option<Name>) -> Member {
        let groups = self.config.groups.iter().filter(|g| g.nodes.contains(&self.config.me));
        Member {
            term,
            fenced,
            timing: self.config.timing,
            groups: groups.map(|g| g.name.clone()).collect(),
            apart: pairs_apart(&self.config.groups),
            versions: [self.config.versions.clone(), self.failsafe_entries(), self.disk_entries()]
                .concat(),
            lost_links: Some(self.lost_links.clone()),
            since: self.wall,
        }
    }

    pub(super) fn handle_joined(&mut self, id: u64, revision: u64, effects: &mut Vec<Effect>) {
        let Membership::Joining { id: own, sent, term } = self.membership else { return };
        if own != id {
            return;
        }
        let active = ActiveTerm::new(term, revision, revision, self.now, sent, &self.config);
        if active.deadline <= self.now {
            // The lease has already expired, but nothing has started yet that would have to be
            // killed.
            return self.retry_join(effects);
        }
        self.membership = Membership::Member(active);
        self.last_own_term = term;
        effects.push(Effect::Begin { term });
        self.send_deadline_to_keeper(effects);
        effects.push(Effect::Fact(Fact::Joined { term }));
        self.dirty = true;
        self.verify_own_epoch_key(effects);
    }

    pub(super) fn handle_join_failed(&mut self, id: u64, effects: &mut Vec<Effect>) {
        if matches!(self.membership, Membership::Joining { id: own, .. } if own == id) {
            self.retry_join(effects);
        }
    }

    /// Returns until when another machine may still have a lease under this node's name.
    pub(super) fn name_in_use_until(&self) -> Option<Time> {
        let me = &self.config.me;
        let member = self.register.member(me)?;
        let is_foreign_term = member.fenced.is_none() && member.term > self.last_own_term;
        if !is_foreign_term || self.has_ended(member) {
            return None;
        }
        let until = self.own_keys_changed_at + self.register.wait_for(me)?;
        (until > self.now).then_some(until)
    }

    /// Returns why this node has no lease, or `None` if it has one.
    pub(super) fn absence(&self) -> Option<Absence> {
        Some(match self.membership {
            Membership::Member(_) => return None,
            Membership::Left => Absence::Left,
            _ => match self.outdated_revision {
                Some(revision) => Absence::StoreOlder { revision, seen: self.seen },
                None if !self.watch.is_known() => Absence::NoStore,
                None if self.name_conflict => Absence::NameTaken,
                None => Absence::Joins,
            },
        })
    }

    /// Schedules another attempt to join. The cluster state is read first, because the previous
    /// attempt may have been committed.
    fn retry_join(&mut self, effects: &mut Vec<Effect>) {
        self.membership = Membership::Outside { again: self.now + self.config.timing.beat };
        self.request_read(effects);
    }

    // ------------------------------------------------------------------ heartbeats

    pub(super) fn send_heartbeat_if_due(&mut self, effects: &mut Vec<Effect>) {
        let now = self.now;
        let timing = self.config.timing;
        let me = self.config.me.clone();
        let Some(active) = self.active_term_mut() else { return };
        if active.next_beat > now || !active.keeper_is_responsive(now, timing.hold) {
            return;
        }
        active.next_beat = now + timing.beat;
        active.beat += 1;
        let revision = active.revision;
        let beat = active.beat;
        let transaction = Transaction {
            conditions: vec![Condition::At(Key::Epoch(me.clone()), revision)],
            writes: vec![Write::Put(Key::Beat(me), Value::Beat(beat))],
        };
        self.pending.retain(|p| p.what != Purpose::Beat || now < p.sent + timing.hold);
        let id = self.commit(transaction, true, effects);
        self.pending.push(PendingTransaction {
            id,
            sent: now,
            seen: self.seen,
            under: revision,
            what: Purpose::Beat,
        });
    }

    /// Extends the lease for a confirmed heartbeat, which was sent at `sent` under revision `under`
    /// of the epoch key.
    pub(super) fn handle_heartbeat_confirmed(
        &mut self,
        sent: Time,
        under: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.adopt_timing(sent, under, effects);
        let hold = self.lease_duration(sent, under);
        let was_promised = self.is_lease_promised();
        self.replace_promises(sent + hold);
        if was_promised && !self.is_lease_promised() {
            // The store may have been restored during the outage, which a watch need not notice.
            self.request_read(effects);
        }
        self.release_retained_groups(sent);

        let Some(active) = self.active_term_mut() else { return };
        active.confirmed = active.confirmed.max(sent);
        let back = std::mem::take(&mut active.away);
        if back {
            effects.push(Effect::Fact(Fact::StoreBack));
        }
        if sent + hold > active.deadline {
            active.deadline = sent + hold;
            self.send_deadline_to_keeper(effects);
        }
        self.dirty |= back;
    }

    pub(super) fn send_deadline_to_keeper(&mut self, effects: &mut Vec<Effect>) {
        let now = self.now;
        let Some(active) = self.active_term_mut() else { return };
        active.number += 1;
        active.unanswered.get_or_insert(now);
        let ActiveTerm { term, number, deadline, .. } = *active;
        effects.push(Effect::Arm { term, number, deadline });
    }

    pub(super) fn handle_keeper_ack(&mut self, number: u64) {
        let now = self.now;
        let Some(active) = self.active_term_mut() else { return };
        if number == 0 || number > active.number {
            return;
        }
        // The keeper has just responded, so the timeout for any remaining acknowledgements starts
        // now.
        active.unanswered = (number < active.number).then_some(now);
        active.answered = active.answered.max(number);
        let short = matches!(active.lease_mode, LeaseMode::Shortened { .. });
        let first = !active.armed;
        active.armed = true;
        self.dirty |= first || short;
    }

    // ------------------------------------------------------------------ ending the term

    /// Ends the current term and kills its groups.
    pub(super) fn end_term(&mut self, why: String, effects: &mut Vec<Effect>) {
        let Some(term) = self.active_term().map(|active| active.term) else { return };
        effects.push(Effect::End { term });
        self.report_term_end(term, why, effects);
        self.own_keys_changed_at = self.now;
        self.membership = Membership::Ending { term, again: self.now };
    }

    /// Ends the term because the keeper does not respond. The node stays away long enough to be
    /// declared dead; otherwise it would keep its groups by rejoining again and again.
    pub(super) fn end_term_without_keeper(&mut self, effects: &mut Vec<Effect>) {
        self.end_term("the keeper does not respond".into(), effects);
        self.delay_rejoin();
    }

    /// Records that the wall clock was set forward. The keeper has moved the deadline closer, and
    /// reports separately if the lease has expired.
    pub(super) fn handle_clock_set(&mut self, ahead: u64) {
        if let Some(active) = self.active_term_mut() {
            active.ahead = ahead;
        }
    }

    /// Delays the next join by twice `wait`, so that the other nodes have noticed the end of this
    /// term, or a reset of the store, by then.
    pub(super) fn delay_rejoin(&mut self) {
        let later = self.now + self.config.timing.wait * 2;
        if let Membership::Ending { again, .. } | Membership::Outside { again } =
            &mut self.membership
        {
            *again = later;
        }
    }

    /// Handles the report that all groups of a term have been killed.
    pub(super) fn handle_term_killed(&mut self, term: Term, effects: &mut Vec<Effect>) {
        let again = match &self.membership {
            Membership::Ending { term: own, again } if *own == term => *again,
            Membership::Member(active) if active.term == term => {
                let why = match active.ahead {
                    0 => "the lease has expired".into(),
                    ahead => format!(
                        "the clock was set {}.{}s forward, which woodward treats as a system suspend, so the lease has expired",
                        ahead / 1000,
                        ahead % 1000 / 100
                    ),
                };
                self.report_term_end(term, why, effects);
                self.now
            }
            _ => return,
        };
        self.reset_groups();
        self.reset_failsafe_term();
        self.end_long_lease(term);
        self.release_retained_groups(self.now);
        self.decision_slot = super::transactions::SlotState::Free;
        self.status_slot = super::transactions::SlotState::Free;
        self.membership = Membership::Outside { again };
        self.dirty = true;
    }

    fn report_term_end(&self, term: Term, why: String, effects: &mut Vec<Effect>) {
        let held = self.config.groups.iter().zip(&self.local_groups).filter(|(group, local)| {
            local.epoch().is_some_and(|epoch| !self.was_stopped(&group.name, epoch))
        });
        let groups = held.map(|(group, _)| group.name.clone()).collect();
        effects.push(Effect::Fact(Fact::TermOver { term, groups, why }));
    }

    /// Checks this node's epoch key, and ends the term if anything other than this node's own
    /// announcement has changed it.
    pub(super) fn verify_own_epoch_key(&mut self, effects: &mut Vec<Effect>) {
        let Some(active) = self.active_term() else { return };
        let key = Key::Epoch(self.config.me.clone());
        if self.register.revision < active.revision
            || self.register.revision_of(&key) == active.revision
        {
            return;
        }
        let own = self.register.member(&self.config.me);
        if let Some(member) = own.filter(|own| own.fenced.is_none() && own.term == active.term) {
            let timing = member.timing;
            return self.handle_own_announcement(self.register.revision_of(&key), timing, effects);
        }
        let why = match own.and_then(|member| member.fenced.clone()) {
            Some(by) if by == self.config.me && self.leaving.is_some() => {
                "the node left the cluster".into()
            }
            Some(by) => format!("declared dead by {by}"),
            None if self.register.revision_of(&key) == 0 => {
                "this node's membership record was removed from etcd".into()
            }
            None => format!("another node uses the same name, {}", self.config.me),
        };
        let fenced =
            self.register.member(&self.config.me).is_some_and(|member| member.fenced.is_some());
        self.end_term(why, effects);
        if !fenced {
            self.delay_rejoin();
        }
    }

    /// If this node is leaving and has handed over all its groups, ends its term in the cluster
    /// state.
    pub(super) fn leave_if_ready(&mut self, effects: &mut Vec<Effect>) {
        if self.leaving.is_none() || self.stays_for_an_owner() {
            return;
        }

        let hold = self.config.timing.hold;
        if let Some(sent) = self.pending.iter().find(|p| p.what == Purpose::Leave).map(|p| p.sent)
            && self.now < sent + hold
        {
            return self.wake_at(sent + hold);
        }

        let Some(active) = self.active_term() else { return };
        let mut groups = self.local_groups.iter().enumerate();
        let runs = groups.any(|(i, local)| {
            local.epoch().is_some() || !local.cleanup.is_done() && self.owned_epoch(i).is_some()
        });
        if runs || self.has_groups_to_reassign() || self.register.revision < active.revision {
            return;
        }

        let key = Key::Epoch(self.config.me.clone());
        let me = self.config.me.clone();
        let transaction = Transaction {
            conditions: vec![Condition::At(key.clone(), active.revision)],
            writes: vec![Write::Put(
                key,
                Value::Epoch(self.own_member_record(active.term, Some(me))),
            )],
        };

        let id = self.commit(transaction, false, effects);
        self.pending.retain(|p| p.what != Purpose::Leave);
        self.expect_result(id, Purpose::Leave);
        self.wake_at(self.now + hold);
    }

    /// Completes leaving the cluster and replies to the `Leave` requests. The node does not rejoin.
    pub(super) fn finish_leaving(&mut self, effects: &mut Vec<Effect>) {
        self.membership = Membership::Left;
        for id in self.leaving.take().unwrap_or_default() {
            effects.push(Effect::Reply { id, result: Ok(()) });
        }
        effects.push(Effect::Left);
    }
}
