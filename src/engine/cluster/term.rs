//! This node's term: from its joining to the end of its right to run anything.
//!
//! ```text
//! Outside ──join──► Joining ──done──► Member ──deadline, fenced, unguarded──► Ending ──all dead──► Outside
//!    ▲                 │ refused, unknown      └── left in order ──► Ending ──► Left
//!    └─────────────────┘
//! ```
//!
//! The deadline is counted from the *sending* of a beat, and moved only when the beat is known to be done. A beat is sent
//! every [`super::Timing::beat`] whatever became of those before, as long as the keeper has answered the last arming within a
//! third of `hold`; if it has not within two thirds, the term is ended from here. A missed deadline is final for its term.
//!
//! A term that stands in this node's name and was never its own is another machine's, or its own before it was started anew. As
//! long as it may be at work, this node does not join: of two machines with one name the one that beats keeps it.

use super::machine::Cluster;
use super::place::pairs_apart;
use super::register::Member;
use super::rhythm::Rhythm;
use super::transactions::{Pending, What};
use super::{Absence, Condition, Config, Effect, Fact, Key, Name, Saved, Term, Transaction, Value, Write};
use crate::time::Time;
use std::time::Duration;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Life {
    /// Nothing of ours runs; joins when the register is known, and not before that time.
    Outside { again: Time },
    /// Its new epoch key is on the way.
    Joining { id: u64, sent: Time, term: Term },
    /// It may run what it is given.
    Member(Standing),
    /// Everything is being killed; joins anew after that, and not before that time.
    Ending { term: Term, again: Time },
    /// In order, for good.
    Left,
}

/// A term that stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Standing {
    pub term: Term,
    /// Of the epoch key: as long as it is this one, the term stands.
    pub revision: u64,
    /// Since when the others are watched.
    pub since: Time,
    /// The right to run ends here.
    pub deadline: Time,
    /// What was given up to this revision is not accepted any more.
    pub seen: u64,
    /// The last epoch accepted in it.
    pub accepted: u64,
    /// Sending of the last beat that is known to be done.
    pub confirmed: Time,
    pub next_beat: Time,
    /// The last beat's number.
    pub beat: u64,
    /// The last arming's number.
    pub number: u64,
    /// The keeper has answered one.
    pub armed: bool,
    /// The last arming that it has answered.
    pub answered: u64,
    /// Since when it owes an answer.
    pub unanswered: Option<Time>,
    /// How long the right lasts after a beat.
    pub rhythm: Rhythm,
    /// The epoch key has the wanted, longer `hold`, and no write that could replace it is in flight.
    pub may_lengthen: bool,
    /// Since when a new word of this node about itself is on its way.
    pub saying: Option<Time>,
    /// When this daemon went on with the term, if that is no longer ago than `hold`: the one before it may have written the epoch
    /// key since it was last saved, and its word may still be on its way.
    pub resumed: Option<Time>,
    /// Milliseconds by which the wall clock was set forward before the end.
    pub ahead: u64,
    /// The register does not answer, and that was told.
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

    /// The keeper owes no answer for longer than a third of `hold`.
    fn is_guarded(&self, now: Time, hold: Duration) -> bool {
        self.unanswered.is_none_or(|since| now < since + hold / 3)
    }

    /// The register has confirmed a beat of the last half of `hold`.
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
        // Farther ahead than any beat reaches: the daemon before this one has seen a pause.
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

    /// What the clock alone decides.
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

    /// What this node says of itself.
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
            // Nothing has begun yet that would have to end.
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

    /// Until when somebody else may be at work in this node's name.
    pub(super) fn taken_until(&self) -> Option<Time> {
        let me = &self.config.me;
        self.register.member(me).filter(|member| member.fenced.is_none() && member.term > self.mine)?;
        let until = self.named + self.register.wait_for(me)?;
        (until > self.now).then_some(until)
    }

    /// Why this node may run nothing.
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

    /// Whatever became of it, what stands in the register now is asked for first.
    fn join_again(&mut self, effects: &mut Vec<Effect>) {
        self.life = Life::Outside { again: self.now + self.config.timing.beat };
        self.ask(effects);
    }

    // ------------------------------------------------------------------ beats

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

    /// A beat sent then, which names that revision of the epoch key, is done.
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
        // It has answered just now; what it still owes it owes from now on.
        standing.unanswered = (number < standing.number).then_some(now);
        standing.answered = standing.answered.max(number);
        let short = matches!(standing.rhythm, Rhythm::Short { .. });
        let first = !std::mem::replace(&mut standing.armed, true);
        self.dirty |= first || short;
    }

    // ------------------------------------------------------------------ the end

    /// Kills everything of the term that stands.
    pub(super) fn end_term(&mut self, why: String, effects: &mut Vec<Effect>) {
        let Some(term) = self.standing().map(|standing| standing.term) else { return };
        effects.push(Effect::End { term });
        self.tell_the_end(term, why, effects);
        self.named = self.now;
        self.life = Life::Ending { term, again: self.now };
    }

    /// Without its keeper a node can run nothing. It stays away for long enough to be taken for dead, else it would keep
    /// groups to itself by joining again and again.
    pub(super) fn end_unguarded(&mut self, effects: &mut Vec<Effect>) {
        self.end_term("the keeper does not respond".into(), effects);
        self.rest();
    }

    /// The keeper has brought the deadline nearer; what it tells next is what came of it.
    pub(super) fn clock_set(&mut self, ahead: u64) {
        if let Some(standing) = self.standing_mut() {
            standing.ahead = ahead;
        }
    }

    /// The register was emptied or restored: whoever still runs by what it said before has noticed by then.
    pub(super) fn rest(&mut self) {
        let later = self.now + self.config.timing.wait * 2;
        if let Life::Ending { again, .. } | Life::Outside { again } = &mut self.life {
            *again = later;
        }
    }

    /// All of a term was killed.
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

    /// Whether the register still says what it said when the term began.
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

    /// Leaves once nothing stands in this node's name.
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

    /// Out, nothing runs, and it does not join again.
    pub(super) fn left(&mut self, effects: &mut Vec<Effect>) {
        self.life = Life::Left;
        for id in self.leaving.take().unwrap_or_default() {
            effects.push(Effect::Reply { id, result: Ok(()) });
        }
        effects.push(Effect::Left);
    }
}
