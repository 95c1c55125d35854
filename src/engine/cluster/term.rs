//! This node's term, from joining the cluster until it loses its lease.
//!
//! ```text
//! Outside ──join──► Joining ──done──► Member ──lease expired, declared dead, keeper lost──► Ending ──all killed──► Outside
//!    ▲                 │ refused, unknown      └── left cleanly ──► Ending ──► Left
//!    └─────────────────┘
//! ```
//!
//! * The lease is counted from the time a heartbeat was *sent*, and is extended only when that heartbeat is
//!   confirmed. An expired lease ends the term for good.
//! * A heartbeat is sent every [`super::Timing::beat`], regardless of the results of earlier ones.
//! * Heartbeats stop if the keeper has not acknowledged a deadline within a third of `hold`. After two
//!   thirds, the daemon ends the term itself.
//!
//! A valid term under this node's name that this node did not begin belongs to another machine, or to this
//! machine before a restart. This node does not join while that term may be active, so the machine that is
//! sending heartbeats keeps the name.

use super::machine::Cluster;
use super::place::pairs_apart;
use super::register::Member;
use super::rhythm::Rhythm;
use super::transactions::{Pending, What};
use super::{Absence, Condition, Config, Effect, Fact, Key, Name, Saved, Term, Transaction, Value, Write};
use crate::time::Time;
use std::time::Duration;

/// This node's membership state. The module documentation shows the transitions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Life {
    /// No group runs here. The node joins once the cluster state is known, but not before `again`.
    Outside { again: Time },
    /// The transaction that writes the new epoch key is in flight.
    Joining { id: u64, sent: Time, term: Term },
    /// The node may run the groups assigned to it.
    Member(Standing),
    /// All groups are being killed. The node then joins again, but not before `again`.
    Ending { term: Term, again: Time },
    /// The node has left cleanly and will not rejoin.
    Left,
}

/// The state of this node's current term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Standing {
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
    pub rhythm: Rhythm,
    /// The epoch key has the wanted, longer `hold`, and no write that could replace it is in flight.
    pub may_lengthen: bool,
    /// Since when a rewrite of this node's epoch key has been in flight.
    pub saying: Option<Time>,
    /// When this daemon resumed the term, if that was less than `hold` ago. The previous daemon may have
    /// rewritten the epoch key after its last save, and that write may still be in flight.
    pub resumed: Option<Time>,
    /// Milliseconds by which the wall clock was set forward. Used to explain why the lease expired.
    pub ahead: u64,
    /// The store does not respond, and this has been reported.
    pub away: bool,
}

impl Standing {
    fn new(term: Term, revision: u64, seen: u64, now: Time, sent: Time, config: &Config) -> Standing {
        Standing {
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
            rhythm: Rhythm::Usual,
            may_lengthen: false,
            saying: None,
            resumed: None,
            ahead: 0,
            away: false,
        }
    }

    /// Returns whether no acknowledgement from the keeper has been outstanding for a third of `hold` or more.
    fn is_guarded(&self, now: Time, hold: Duration) -> bool {
        self.unanswered.is_none_or(|since| now < since + hold / 3)
    }

    /// Returns whether the store has confirmed a heartbeat that was sent within the last half of `hold`.
    pub fn is_heard(&self, now: Time, hold: Duration) -> bool {
        now < self.confirmed + hold / 2
    }
}

impl Cluster {
    pub(super) fn standing(&self) -> Option<&Standing> {
        match &self.life {
            Life::Member(standing) => Some(standing),
            _ => None,
        }
    }

    pub(super) fn standing_mut(&mut self) -> Option<&mut Standing> {
        match &mut self.life {
            Life::Member(standing) => Some(standing),
            _ => None,
        }
    }

    pub(super) fn resume_term(&mut self, saved: &Saved) {
        self.config.after = self.config.after.max(saved.term);
        self.mine = self.config.after;
        if saved.deadline <= self.now {
            self.life = Life::Ending { term: saved.term, again: self.now };
            return;
        }
        let hold = self.config.timing.hold;
        let sent = Time(saved.deadline.0.saturating_sub(hold.as_millis() as u64)).min(self.now);
        let standing = Standing::new(saved.term, saved.revision, saved.seen, self.now, sent, &self.config);
        // A deadline more than `hold` ahead means that the previous daemon was in a pause.
        let until = saved.deadline;
        let rhythm = if until > self.now + hold { Rhythm::Long { hold, until } } else { Rhythm::Usual };
        self.life = Life::Member(Standing {
            next_beat: self.now,
            armed: true,
            deadline: until,
            rhythm,
            resumed: Some(self.now),
            ..standing
        });
    }

    /// Handles the timeouts of the term: the end of a pause, lease expiry, an unresponsive keeper or store,
    /// and a slow join.
    pub(super) fn look_at_the_clock(&mut self, effects: &mut Vec<Effect>) {
        let (now, timing) = (self.now, self.config.timing);
        if let Life::Member(Standing { rhythm: Rhythm::Long { until, .. }, deadline, .. }) = &self.life
            && *until <= now
            && *deadline > now
        {
            self.shorten(effects);
        }
        match &mut self.life {
            Life::Member(standing) => {
                standing.resumed = standing.resumed.filter(|at| now < *at + timing.hold);
                if standing.deadline <= now {
                    self.end_term("no heartbeat was confirmed in time".into(), effects);
                } else if standing.unanswered.is_some_and(|since| since + timing.hold * 2 / 3 <= now) {
                    self.end_unguarded(effects);
                } else if !standing.away && !standing.is_heard(now, timing.hold) {
                    standing.away = true;
                    let left = standing.deadline.since(now).as_millis() as u64;
                    effects.push(Effect::Fact(Fact::StoreAway { left }));
                }
            }
            Life::Joining { sent, .. } if *sent + timing.hold <= now => self.join_again(effects),
            _ => {}
        }
    }

    pub(super) fn term_deadline(&self) -> Option<Time> {
        let timing = self.config.timing;
        match &self.life {
            Life::Outside { again } => {
                self.reading.is_known().then(|| self.taken_until().map_or(*again, |until| until.max(*again)))
            }
            Life::Joining { sent, .. } => Some(*sent + timing.hold),
            Life::Member(standing) => {
                let guarded = standing.is_guarded(self.now, timing.hold).then_some(standing.next_beat);
                let unanswered = standing.unanswered.map(|since| since + timing.hold * 2 / 3);
                let away = (!standing.away).then_some(standing.confirmed + timing.hold / 2);
                let pause = match standing.rhythm {
                    Rhythm::Long { until, .. } => Some(until),
                    _ => None,
                };
                [guarded, unanswered, away, pause, Some(standing.deadline)].into_iter().flatten().min()
            }
            Life::Ending { .. } | Life::Left => None,
        }
    }

    // ------------------------------------------------------------------ joining

    pub(super) fn join_if_need_be(&mut self, effects: &mut Vec<Effect>) {
        let Life::Outside { again } = self.life else { return };
        if self.leaving.is_some() {
            return self.left(effects);
        }
        if !self.reading.is_known() {
            return;
        }
        if again > self.now || self.taken_until().is_some() {
            return;
        }
        self.taken = false;
        self.config.timing = self.wanted;
        let me = self.config.me.clone();
        let before = self.register.member(&me).map_or(Term(0), |member| member.term);
        let term = Term(before.max(self.config.after).0 + 1);
        let key = Key::Epoch(me);
        let mut writes = vec![Write::Put(key.clone(), Value::Epoch(self.member(term, None)))];
        let off = Key::Off(self.config.me.clone());
        if self.register.entries.contains_key(&off) {
            writes.push(Write::Delete(off));
        }
        let conditions = vec![Condition::At(key.clone(), self.register.revision_of(&key))];
        let id = self.commit(Transaction { conditions, writes }, false, effects);
        self.pending.push(Pending { id, sent: self.now, seen: self.seen, under: 0, what: What::Join });
        self.config.after = term;
        self.life = Life::Joining { id, sent: self.now, term };
    }

    /// Returns the membership record that this node publishes.
    pub(super) fn member(&self, term: Term, fenced: Option<Name>) -> Member {
        let groups = self.config.groups.iter().filter(|g| g.nodes.contains(&self.config.me));
        Member {
            term,
            fenced,
            timing: self.config.timing,
            groups: groups.map(|g| g.name.clone()).collect(),
            apart: pairs_apart(&self.config.groups),
            versions: self.config.versions.clone(),
            since: self.wall,
        }
    }

    pub(super) fn joined(&mut self, id: u64, revision: u64, effects: &mut Vec<Effect>) {
        let Life::Joining { id: own, sent, term } = self.life else { return };
        if own != id {
            return;
        }
        let standing = Standing::new(term, revision, revision, self.now, sent, &self.config);
        if standing.deadline <= self.now {
            // The lease has already expired, but nothing has started yet that would have to be killed.
            return self.join_again(effects);
        }
        self.life = Life::Member(standing);
        self.mine = term;
        effects.push(Effect::Begin { term });
        self.arm(effects);
        effects.push(Effect::Fact(Fact::Joined { term }));
        self.dirty = true;
        self.look_at_the_epoch(effects);
    }

    pub(super) fn not_joined(&mut self, id: u64, effects: &mut Vec<Effect>) {
        if matches!(self.life, Life::Joining { id: own, .. } if own == id) {
            self.join_again(effects);
        }
    }

    /// Returns until when another machine may still have a lease under this node's name.
    pub(super) fn taken_until(&self) -> Option<Time> {
        let me = &self.config.me;
        self.register.member(me).filter(|member| member.fenced.is_none() && member.term > self.mine)?;
        let until = self.named + self.register.wait_for(me)?;
        (until > self.now).then_some(until)
    }

    /// Returns why this node has no lease, or `None` if it has one.
    pub(super) fn absence(&self) -> Option<Absence> {
        Some(match self.life {
            Life::Member(_) => return None,
            Life::Left => Absence::Left,
            _ => match self.older {
                Some(revision) => Absence::StoreOlder { revision, seen: self.seen },
                None if !self.reading.is_known() => Absence::NoStore,
                None if self.taken => Absence::NameTaken,
                None => Absence::Joins,
            },
        })
    }

    /// Schedules another attempt to join. The cluster state is read first, because the previous attempt may
    /// have been committed.
    fn join_again(&mut self, effects: &mut Vec<Effect>) {
        self.life = Life::Outside { again: self.now + self.config.timing.beat };
        self.ask(effects);
    }

    // ------------------------------------------------------------------ heartbeats

    pub(super) fn beat_if_due(&mut self, effects: &mut Vec<Effect>) {
        let (now, timing) = (self.now, self.config.timing);
        let me = self.config.me.clone();
        let Some(standing) = self.standing_mut() else { return };
        if standing.next_beat > now || !standing.is_guarded(now, timing.hold) {
            return;
        }
        standing.next_beat = now + timing.beat;
        standing.beat += 1;
        let (revision, beat) = (standing.revision, standing.beat);
        let transaction = Transaction {
            conditions: vec![Condition::At(Key::Epoch(me.clone()), revision)],
            writes: vec![Write::Put(Key::Beat(me), Value::Beat(beat))],
        };
        self.pending.retain(|p| p.what != What::Beat || now < p.sent + timing.hold);
        let id = self.commit(transaction, true, effects);
        self.pending.push(Pending { id, sent: now, seen: self.seen, under: revision, what: What::Beat });
    }

    /// Extends the lease for a confirmed heartbeat, which was sent at `sent` under revision `under` of the
    /// epoch key.
    pub(super) fn confirmed(&mut self, sent: Time, under: u64, effects: &mut Vec<Effect>) {
        self.adopt_timing(sent, under, effects);
        let hold = self.hold_after(sent, under);
        let Some(standing) = self.standing_mut() else { return };
        standing.confirmed = standing.confirmed.max(sent);
        let back = std::mem::take(&mut standing.away);
        if back {
            effects.push(Effect::Fact(Fact::StoreBack));
        }
        if sent + hold > standing.deadline {
            standing.deadline = sent + hold;
            self.arm(effects);
        }
        self.dirty |= back;
    }

    pub(super) fn arm(&mut self, effects: &mut Vec<Effect>) {
        let now = self.now;
        let Some(standing) = self.standing_mut() else { return };
        standing.number += 1;
        standing.unanswered.get_or_insert(now);
        let Standing { term, number, deadline, .. } = *standing;
        effects.push(Effect::Arm { term, number, deadline });
    }

    pub(super) fn armed(&mut self, number: u64) {
        let now = self.now;
        let Some(standing) = self.standing_mut() else { return };
        if number == 0 || number > standing.number {
            return;
        }
        // The keeper has just responded, so the timeout for any remaining acknowledgements starts now.
        standing.unanswered = (number < standing.number).then_some(now);
        standing.answered = standing.answered.max(number);
        let short = matches!(standing.rhythm, Rhythm::Short { .. });
        let first = !std::mem::replace(&mut standing.armed, true);
        self.dirty |= first || short;
    }

    // ------------------------------------------------------------------ ending the term

    /// Ends the current term and kills its groups.
    pub(super) fn end_term(&mut self, why: String, effects: &mut Vec<Effect>) {
        let Some(term) = self.standing().map(|standing| standing.term) else { return };
        effects.push(Effect::End { term });
        self.tell_the_end(term, why, effects);
        self.named = self.now;
        self.life = Life::Ending { term, again: self.now };
    }

    /// Ends the term because the keeper does not respond. The node stays away long enough to be declared
    /// dead; otherwise it would keep its groups by rejoining again and again.
    pub(super) fn end_unguarded(&mut self, effects: &mut Vec<Effect>) {
        self.end_term("the keeper does not respond".into(), effects);
        self.rest();
    }

    /// Records that the wall clock was set forward. The keeper has moved the deadline closer, and reports
    /// separately if the lease has expired.
    pub(super) fn clock_set(&mut self, ahead: u64) {
        if let Some(standing) = self.standing_mut() {
            standing.ahead = ahead;
        }
    }

    /// Delays the next join by twice `wait`, so that the other nodes have noticed the end of this term, or a
    /// reset of the store, by then.
    pub(super) fn rest(&mut self) {
        let later = self.now + self.config.timing.wait * 2;
        if let Life::Ending { again, .. } | Life::Outside { again } = &mut self.life {
            *again = later;
        }
    }

    /// Handles the report that all groups of a term have been killed.
    pub(super) fn fired(&mut self, term: Term, effects: &mut Vec<Effect>) {
        let again = match &self.life {
            Life::Ending { term: own, again } if *own == term => *again,
            Life::Member(standing) if standing.term == term => {
                let why = match standing.ahead {
                    0 => "the lease has expired".into(),
                    ahead => format!(
                        "the clock was set {}.{}s forward, which counts as time that this machine was suspended",
                        ahead / 1000,
                        ahead % 1000 / 100
                    ),
                };
                self.tell_the_end(term, why, effects);
                self.now
            }
            _ => return,
        };
        self.nothing_runs_here();
        self.deciding = super::transactions::InFlight::Free;
        self.reporting = super::transactions::InFlight::Free;
        self.life = Life::Outside { again };
        self.dirty = true;
    }

    fn tell_the_end(&self, term: Term, why: String, effects: &mut Vec<Effect>) {
        let held = self.config.groups.iter().zip(&self.parts).filter(|(_, part)| part.epoch().is_some());
        let groups = held.map(|(group, _)| group.name.clone()).collect();
        effects.push(Effect::Fact(Fact::TermOver { term, groups, why }));
    }

    /// Checks this node's epoch key, and ends the term if anything other than this node's own announcement
    /// has changed it.
    pub(super) fn look_at_the_epoch(&mut self, effects: &mut Vec<Effect>) {
        let Some(standing) = self.standing() else { return };
        let key = Key::Epoch(self.config.me.clone());
        if self.register.revision < standing.revision || self.register.revision_of(&key) == standing.revision
        {
            return;
        }
        let own = self.register.member(&self.config.me);
        if let Some(member) = own.filter(|own| own.fenced.is_none() && own.term == standing.term) {
            let timing = member.timing;
            return self.heard_of_itself(self.register.revision_of(&key), timing, effects);
        }
        let why = match own.and_then(|member| member.fenced.clone()) {
            Some(by) if by == self.config.me && self.leaving.is_some() => "the node left the cluster".into(),
            Some(by) => format!("declared dead by {by}"),
            None if self.register.revision_of(&key) == 0 => "its epoch was revoked".into(),
            None => format!("another node is called {}", self.config.me),
        };
        let fenced = self.register.member(&self.config.me).is_some_and(|member| member.fenced.is_some());
        self.end_term(why, effects);
        if !fenced {
            self.rest();
        }
    }

    /// If this node is leaving and has handed over all its groups, ends its term in the cluster state.
    pub(super) fn leave_cluster(&mut self, effects: &mut Vec<Effect>) {
        if self.leaving.is_none() {
            return;
        }
        let hold = self.config.timing.hold;
        if let Some(sent) = self.pending.iter().find(|p| p.what == What::Leave).map(|p| p.sent)
            && self.now < sent + hold
        {
            return self.wake_at(sent + hold);
        }
        let Some(standing) = self.standing() else { return };
        let runs = self.parts.iter().any(|part| part.epoch().is_some());
        if runs || self.owns_what_it_could_give() || self.register.revision < standing.revision {
            return;
        }
        let key = Key::Epoch(self.config.me.clone());
        let me = self.config.me.clone();
        let transaction = Transaction {
            conditions: vec![Condition::At(key.clone(), standing.revision)],
            writes: vec![Write::Put(key, Value::Epoch(self.member(standing.term, Some(me))))],
        };
        let id = self.commit(transaction, false, effects);
        self.pending.retain(|p| p.what != What::Leave);
        self.pending.push(Pending { id, sent: self.now, seen: self.seen, under: 0, what: What::Leave });
        self.wake_at(self.now + hold);
    }

    /// Completes leaving the cluster and replies to the `Leave` requests. The node does not rejoin.
    pub(super) fn left(&mut self, effects: &mut Vec<Effect>) {
        self.life = Life::Left;
        for id in self.leaving.take().unwrap_or_default() {
            effects.push(Effect::Reply { id, result: Ok(()) });
        }
        effects.push(Effect::Left);
    }
}
