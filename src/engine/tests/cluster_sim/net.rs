//! The simulated network and store.

use super::words::short_transaction;
use super::{MS, SimEvent, World};
use woodward_engine::cluster::{Answer, Event, Name, Transaction};

impl World {
    pub(super) fn delay(&mut self, n: usize) -> u64 {
        let slow = self.hosts[n].slow;
        let usual = MS / 2 + self.random.next() % (4 * MS);
        let spike = if self.random.chance(1) { self.random.next() % (200 * MS) } else { 0 };
        usual + spike + if slow > 0 { self.random.next() % (slow * MS) } else { 0 }
    }

    pub(super) fn lost(&mut self, n: usize) -> bool {
        let loss = self.hosts[n].loss;
        self.random.chance(loss)
    }

    pub(super) fn commit(&mut self, n: usize, id: u64, transaction: Transaction, beat: bool) {
        let life = self.hosts[n].daemon_incarnation;
        self.hosts[n].pending_transactions.push(id);
        let patience = if beat { 2 * self.plan.timing.beat.as_micros() as u64 } else { 1000 * MS };
        self.schedule_at(self.now + patience, SimEvent::Outcome(n, life, id, Answer::Unknown));
        let copies = if beat && self.random.chance(15) { 2 } else { 1 };
        for _ in 0..copies {
            if self.hosts[n].drops_requests > 0 || self.lost(n) {
                continue;
            }
            let at = self.now + self.delay(n);
            let transaction = transaction.clone();
            let store = (self.store.life, self.hosts[n].base);
            self.schedule_at(at, SimEvent::Arrive { node: n, life, id, transaction, beat, store });
        }
    }

    /// Applies an operator's confirmation of a restored store.
    pub(super) fn raise(&mut self, n: usize, life: u64, id: u64, beyond: u64) {
        let away = self.store_away > 0
            || self.hosts[n].drops_requests > 0
            || self.hosts[n].drops_responses > 0;
        let answer = if away { Answer::Unknown } else { Answer::Done(self.store.raise(beyond)) };
        self.note(|| format!("the store counts by a word on n{}: {answer:?}", n + 1));
        if !away {
            self.break_all_watches();
        }
        self.schedule_within(5 * MS, SimEvent::Input(n, life, Event::Answered { id, answer }));
    }

    /// Breaks the watches of all nodes.
    pub(super) fn break_all_watches(&mut self) {
        for n in 0..self.hosts.len() {
            if self.hosts[n].watch.take().is_some() {
                let life = self.hosts[n].daemon_incarnation;
                self.schedule_within(400 * MS, SimEvent::Input(n, life, Event::Lost));
            }
        }
    }

    pub(super) fn handle_transaction(
        &mut self,
        n: usize,
        life: u64,
        id: u64,
        transaction: &Transaction,
        beat: bool,
        store: (u64, u64),
    ) {
        if self.store.life != store.0 {
            return;
        }
        if self.store_away > 0 {
            // A proposal may hang, and be applied once there is a leader again.
            if self.random.chance(50) {
                let at = self.now + 100 * MS + self.random.next() % (2000 * MS);
                let transaction = transaction.clone();
                self.schedule_at(
                    at,
                    SimEvent::Arrive { node: n, life, id, transaction, beat, store },
                );
            }
            return;
        }

        let before = (!beat).then(|| self.store.register.clone());
        let known = self.store.base == store.1;
        let answer = if known { self.store.commit(transaction) } else { Answer::Refused };

        if let Answer::Done(revision) = answer {
            if let Some(before) = before {
                self.note(|| {
                    format!("register {revision} by n{}: {}", n + 1, short_transaction(transaction))
                });
                let able: Vec<Vec<Name>> = (0..self.hosts.len())
                    .map(|n| {
                        if self.can_act(n) {
                            self.hosts[n].keeper.runs.keys().cloned().collect()
                        } else {
                            Vec::new()
                        }
                    })
                    .collect();
                let now = self.now;
                self.checker.check_transaction(now, &before, transaction, n, &able);
            }
            for n in 0..self.hosts.len() {
                self.schedule_watch_delivery(n);
            }
        } else if !beat {
            self.note(|| {
                format!("register refuses n{}: {}", n + 1, short_transaction(transaction))
            });
        }

        if self.hosts[n].drops_responses == 0 && !self.lost(n) {
            let at = self.now + self.delay(n);
            self.schedule_at(at, SimEvent::Outcome(n, life, id, answer));
        }
    }

    pub(super) fn schedule_watch_delivery(&mut self, n: usize) {
        if self.hosts[n].watch.is_some() && !self.hosts[n].news_under_way {
            self.hosts[n].news_under_way = true;
            let at = self.now + self.delay(n);
            let life = self.hosts[n].daemon_incarnation;
            self.schedule_at(at, SimEvent::WatchDelivery(n, life));
        }
    }

    pub(super) fn deliver_changes(&mut self, n: usize) {
        self.hosts[n].news_under_way = false;
        let Some(mut at) = self.hosts[n].watch else { return };
        if self.hosts[n].drops_responses > 0
            || self.hosts[n].drops_requests > 0
            || self.hosts[n].stalled > 0
            || self.store_away > 0
        {
            let life = self.hosts[n].daemon_incarnation;
            self.hosts[n].news_under_way = true;
            self.schedule_at(self.now + 100 * MS, SimEvent::WatchDelivery(n, life));
            return;
        }
        while let Some((revision, changes)) = self.store.after(at).cloned() {
            at = revision;
            self.hosts[n].watch = Some(at);
            self.deliver(n, Event::Changed { revision, changes });
            if self.hosts[n].watch != Some(at) {
                return;
            }
        }
    }

    pub(super) fn read_store(&mut self, n: usize) {
        let life = self.hosts[n].daemon_incarnation;
        if self.hosts[n].drops_responses > 0
            || self.hosts[n].drops_requests > 0
            || self.store_away > 0
            || self.lost(n)
        {
            self.schedule_within(400 * MS, SimEvent::ReadStore(n, life));
            return;
        }
        let revision = self.store.register.revision;
        let entries = self.store.entries();
        self.hosts[n].base = self.store.base;
        let at = self.now + self.delay(n);
        self.schedule_at(at, SimEvent::Input(n, life, Event::Read { revision, entries }));
    }

    /// Starts a watch for the changes after the snapshot at `revision`.
    pub(super) fn watch_from(&mut self, n: usize, revision: u64) {
        self.hosts[n].watch = Some(revision);
        self.schedule_watch_delivery(n);
    }
}
