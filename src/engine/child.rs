//! Children: one record per child of a living supervisor, and the one function that writes its state.
//!
//! ```text
//!             ┌──────── declined, one-shot done ──────► Done
//!  Waiting ─► Starting ─► Up{ready:false} ─► Up{ready:true} ──► Ended ──► (decided) ─► Waiting, Pending, Down, Parked
//!     ▲           └───────── failed start ──┴────────────► Pending          or the record is dropped (temporary)
//!     └── Pending (again, or after a delay)          Stopping: from Starting or Up; ends in Ended, judged by who asked
//! ```
//!
//! `Starting` is between the effect and its outcome; `Up{ready:false}` has been executed and is not ready. `Ended` has
//! ended, and its supervisor has not yet looked: OTP calls such a child running. `Pending{None}` is OTP's `restarting`:
//! the message to try again is in the supervisor's mailbox; `Pending{Some}` is counted and waits for its back-off.

use crate::effect::ErrorKind;
use crate::event::{Exit, Gen, Key, PathId};
use crate::fact::{Fact, Incident, What};
use crate::node::{Node, NodeIx, WaitOf};
use crate::place::{FOREST, Past};
use crate::plan::Item;
use crate::restart::Window;
use crate::spec::{Ends, Restart, Shutdown, Worker};
use crate::time::Time;
use crate::timers::{Alarm, TimerId};
use crate::{Effect, Engine, Reason, Reply};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ChildIx(pub u32);

/// End of a list of siblings.
pub(crate) const NOBODY: ChildIx = ChildIx(u32::MAX);

/// The state of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildStatus {
    /// Not running, and nobody is about to start it.
    Down,
    /// Its turn will come.
    Waiting,
    /// Between the effect and its outcome.
    Starting,
    /// Executed.
    Up {
        /// And ready.
        ready: bool,
    },
    /// Ended, and its supervisor has not looked.
    Ended {
        /// As it was judged.
        reason: Reason,
        /// Before it was ready.
        early: bool,
    },
    /// Asked or killed, and not gone.
    Stopping {
        /// What its end will mean.
        why: Stop,
        /// Killed.
        killed: bool,
    },
    /// To be started again.
    Pending {
        /// After this time; `None`: when its supervisor comes to it, and counted then.
        until: Option<Time>,
    },
    /// A one-shot that did its work, or a child that declined.
    Done,
    /// Down until a person or a time.
    Parked,
}

/// What the end of a stopping child will mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Its supervisor wants it down.
    Asked,
    /// It was not ready in time: a failed start.
    TooLate,
    /// A person stopped it while it was starting: as if it had declined.
    Declined,
}

impl ChildStatus {
    /// There is, or may be, something that runs; or its end has not been looked at.
    pub(crate) fn is_live(self) -> bool {
        matches!(
            self,
            ChildStatus::Starting
                | ChildStatus::Up { .. }
                | ChildStatus::Ended { .. }
                | ChildStatus::Stopping { .. }
        )
    }

    pub(crate) fn is_pending(self) -> bool {
        matches!(self, ChildStatus::Pending { .. })
    }
}

/// Where a child goes when it is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    Up,
    Down,
}

/// Neighbours by `after`.
#[derive(Debug, Default)]
pub(crate) struct Edges {
    pub after: Vec<ChildIx>,
    pub dependents: Vec<ChildIx>,
}

#[derive(Debug)]
pub(crate) struct Child {
    pub node: NodeIx,
    pub path: PathId,
    pub st: ChildStatus,
    pub generation: Gen,
    pub incident: Incident,
    /// Ready: since when. Down: when it ended or failed.
    pub at: Time,
    /// What its generation runs.
    pub key: Key,
    /// What its next one will run.
    pub wanted_key: Key,
    pub traits: Traits,
    /// It is on the list of changed rows.
    pub dirty: bool,
    pub past: Past,
    pub item: Arc<Item>,
    pub prev: ChildIx,
    pub next: ChildIx,
    /// Position among its siblings: greater is later.
    pub seq: u32,
    /// Of a supervisor, its incarnation.
    pub sub: Option<NodeIx>,
    pub want: Want,
    /// By dependencies: shall stop.
    pub mark: bool,
    /// Was ready once in this incarnation of its supervisor.
    pub was_ready: bool,
    pub timer: TimerId,
    /// When it goes off.
    pub deadline: Time,
    pub edges: Option<Box<Edges>>,
    pub extensions: Option<Box<Extensions>>,
}

/// What most children never have.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    /// Once down, its restart waits so long (a sick child that is still being stopped).
    pub delay: Duration,
    /// Its own account.
    pub window: Window,
    /// The generation whose failed health check has been decided: it hangs, until it is gone.
    pub sick: Gen,
    /// The generation that could not be executed: it has no exit status.
    pub unexecuted: Gen,
    /// Of a supervisor that gave up: the status of the essential child because of which, if it was one.
    pub gave_up: Option<Option<Exit>>,
}

/// What every end asks of a specification, at hand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traits {
    pub restart: Restart,
    pub significant: bool,
    pub supervisor: bool,
    /// A worker with nothing that OTP does not have.
    pub plain: bool,
}

impl Traits {
    fn new(item: &Item) -> Traits {
        let plain = |worker: &Worker| {
            let ends = Ends { stop_signal: worker.ends.stop_signal, ..Ends::default() };
            *worker == Worker { ends, ..Worker::default() }
        };
        Traits {
            restart: item.restart,
            significant: item.significant,
            supervisor: item.supervisor().is_some(),
            plain: item.backoff.is_none() && item.worker().is_some_and(plain),
        }
    }
}

impl Child {
    pub fn is_temporary(&self) -> bool {
        self.traits.restart == Restart::Temporary
    }

    pub fn worker(&self) -> Option<&Worker> {
        self.item.worker()
    }

    /// A health check of what runs now has failed, and that has been decided.
    pub fn is_sick(&self) -> bool {
        self.extensions
            .as_ref()
            .is_some_and(|extensions| extensions.sick == self.generation && self.generation != Gen(0))
    }

    /// Its last start was no process.
    pub fn is_unexecuted(&self) -> bool {
        self.extensions.as_ref().is_some_and(|b| b.unexecuted == self.generation && self.generation != Gen(0))
    }

    /// See [`Extensions::gave_up`].
    pub fn gave_up(&self) -> Option<Option<Exit>> {
        self.extensions.as_ref()?.gave_up
    }

    /// How it is stopped, as it is now.
    pub fn shutdown(&self) -> Shutdown {
        let sick = self.worker().filter(|_| self.is_sick()).and_then(|worker| worker.shutdown_if_sick);
        sick.unwrap_or(self.item.shutdown)
    }

    pub fn is_supervisor(&self) -> bool {
        self.traits.supervisor
    }

    pub fn extensions(&mut self) -> &mut Extensions {
        self.extensions.get_or_insert_default()
    }

    /// Its supervisor is not ready as long as this holds.
    fn is_unready(&self) -> bool {
        !self.was_ready
            && matches!(
                self.st,
                ChildStatus::Starting
                    | ChildStatus::Up { ready: false }
                    | ChildStatus::Pending { .. }
                    | ChildStatus::Stopping { why: Stop::TooLate, .. }
                    | ChildStatus::Ended { early: true, .. }
            )
    }

    /// What `all_significant` counts: running, or with a pending restart.
    fn is_live_significant(&self) -> bool {
        self.traits.significant && (self.st.is_live() || self.st.is_pending())
    }
}

/// Records and a list of free ones.
#[derive(Debug, Default)]
pub(crate) struct Children {
    all: Vec<Child>,
    free: Vec<ChildIx>,
}

impl Children {
    pub fn add(&mut self, child: Child) -> ChildIx {
        match self.free.pop() {
            Some(c) => {
                self[c] = child;
                c
            }
            None => {
                self.all.push(child);
                ChildIx(u32::try_from(self.all.len() - 1).expect("fewer than 2^32 children"))
            }
        }
    }

    pub fn free(&mut self, c: ChildIx) {
        self.free.push(c);
    }
}

impl Index<ChildIx> for Children {
    type Output = Child;
    fn index(&self, c: ChildIx) -> &Child {
        &self.all[c.0 as usize]
    }
}

impl IndexMut<ChildIx> for Children {
    fn index_mut(&mut self, c: ChildIx) -> &mut Child {
        &mut self.all[c.0 as usize]
    }
}

impl Engine {
    /// The only writer of a child's state. Keeps the counters of its supervisor, its row and its discipline in step.
    pub(crate) fn set(&mut self, c: ChildIx, st: ChildStatus) {
        let child = &mut self.child[c];
        let node = &mut self.nodes[child.node];
        let before = (child.st.is_live(), child.is_live_significant(), child.is_unready());
        child.past.trial = child.trial_at(self.now);
        child.st = st;
        if let ChildStatus::Up { ready: true } = st {
            child.was_ready = true;
        }
        let after = (child.st.is_live(), child.is_live_significant(), child.is_unready());
        count(&mut node.live, before.0, after.0);
        count(&mut node.live_significant, before.1, after.1);
        count(&mut node.unready, before.2, after.2);
        node.notice(c);
        let (n, wanted) = (child.node, node.wants_to_look());
        child.past.since = self.now;
        self.touch(c);
        if wanted {
            self.wake(n);
        }
    }

    /// Puts a new child at the end of the start order.
    pub(crate) fn add_child(&mut self, n: NodeIx, item: Arc<Item>, path: PathId, st: ChildStatus) -> ChildIx {
        let node = &mut self.nodes[n];
        let past = self.places[path].take_past();
        node.last_seq += 1;
        node.len += 1;
        let key = item.key;
        let c = self.child.add(Child {
            node: n,
            path,
            st: ChildStatus::Down,
            generation: past.generation,
            traits: Traits::new(&item),
            dirty: false,
            past,
            item,
            incident: self.cause,
            at: self.now,
            prev: node.last,
            next: NOBODY,
            seq: node.last_seq,
            key,
            wanted_key: key,
            sub: None,
            want: Want::Up,
            mark: false,
            was_ready: false,
            timer: TimerId::default(),
            deadline: Time(0),
            edges: None,
            extensions: None,
        });
        if node.last == NOBODY {
            node.first = c;
        } else {
            self.child[node.last].next = c;
        }
        node.last = c;
        self.places[path].child = Some(c);
        self.set(c, st);
        c
    }

    /// Gives a child another specification and keeps the counters of its supervisor in step.
    pub(crate) fn replace_item(&mut self, c: ChildIx, item: Arc<Item>) {
        let child = &mut self.child[c];
        let before = child.is_live_significant();
        child.traits = Traits::new(&item);
        child.item = item;
        let after = child.is_live_significant();
        count(&mut self.nodes[child.node].live_significant, before, after);
    }

    /// Forgets a child and its specification.
    pub(crate) fn drop_child(&mut self, c: ChildIx) {
        // No later event could answer these requests.
        self.answer(c, |of| of == WaitOf::Gone, Reply::Ok);
        self.answer(c, |_| true, Reply::Error(ErrorKind::StartFailed));
        self.set(c, ChildStatus::Down);
        self.disarm(c);
        self.unlink_edges(c);
        let Child { node: n, prev, next, path, past, .. } = self.child[c];
        let node = &mut self.nodes[n];
        node.len -= 1;
        node.forget(c);
        if prev == NOBODY {
            node.first = next;
        } else {
            self.child[prev].next = next;
        }
        if next == NOBODY {
            node.last = prev;
        } else {
            self.child[next].prev = prev;
        }
        self.places.vacate(path, c, past);
        self.child[c].generation = Gen(0);
        self.child.free(c);
    }

    /// Forgets the children of a supervisor that has ended.
    pub(crate) fn drop_all_children(&mut self, n: NodeIx) {
        for c in self.list_children(n) {
            self.disarm(c);
            self.places.vacate(self.child[c].path, c, self.child[c].past);
            self.child[c].generation = Gen(0);
            self.child.free(c);
        }
        // The rows of children that were dropped earlier change too.
        for below in self.places.all_below(self.nodes[n].path) {
            self.places.touch(below);
        }
        let node = &mut self.nodes[n];
        (node.first, node.last, node.len) = (NOBODY, NOBODY, 0);
    }

    /// All children of a supervisor, in start order.
    pub(crate) fn children(&self, n: NodeIx) -> impl DoubleEndedIterator<Item = ChildIx> + '_ {
        Siblings {
            child: &self.child,
            front: self.nodes[n].first,
            back: self.nodes[n].last,
            left: self.nodes[n].len,
        }
    }

    /// The same as a list of their own, for those who change states on the way.
    pub(crate) fn list_children(&self, n: NodeIx) -> Vec<ChildIx> {
        self.children(n).collect()
    }

    /// Sets the one valid deadline of a child.
    pub(crate) fn arm(&mut self, c: ChildIx, at: Time, alarm: Alarm) {
        self.disarm(c);
        let timer = self.timers.set(at, alarm);
        (self.child[c].timer, self.child[c].deadline) = (timer, at);
        self.touch(c);
    }

    pub(crate) fn disarm(&mut self, c: ChildIx) {
        if self.child[c].timer != TimerId::default() {
            self.child[c].timer = TimerId::default();
            self.timers.forget();
            self.touch(c);
        }
    }

    /// Something of it that is saved has changed.
    pub(crate) fn touch(&mut self, c: ChildIx) {
        if !std::mem::replace(&mut self.child[c].dirty, true) {
            self.places.touch(self.child[c].path);
        }
    }

    /// Records what happened to a child.
    pub(crate) fn fact(&mut self, c: ChildIx, what: What) {
        let child = &self.child[c];
        let fact = Fact { incident: child.incident, path: child.path, generation: child.generation, what };
        self.effects.push(Effect::Fact(fact));
    }

    pub(crate) fn is_held(&self, c: ChildIx) -> bool {
        self.places.is_held(self.child[c].path)
    }

    pub(crate) fn node_of(&self, c: ChildIx) -> &Node {
        &self.nodes[self.child[c].node]
    }

    pub(crate) fn is_tree(&self, c: ChildIx) -> bool {
        self.places[self.child[c].path].parent == FOREST
    }

    /// Dropped from its supervisor's list when it is down.
    pub(crate) fn is_dropped_when_down(&self, c: ChildIx) -> bool {
        self.child[c].is_temporary() || self.node_of(c).sup.is_pool()
    }
}

fn count(counter: &mut u32, before: bool, after: bool) {
    *counter = *counter + u32::from(after) - u32::from(before);
}

struct Siblings<'a> {
    child: &'a Children,
    front: ChildIx,
    back: ChildIx,
    left: u32,
}

impl Iterator for Siblings<'_> {
    type Item = ChildIx;
    fn next(&mut self) -> Option<ChildIx> {
        self.left = self.left.checked_sub(1)?;
        let c = self.front;
        self.front = self.child[c].next;
        Some(c)
    }
}

impl DoubleEndedIterator for Siblings<'_> {
    fn next_back(&mut self) -> Option<ChildIx> {
        self.left = self.left.checked_sub(1)?;
        let c = self.back;
        self.back = self.child[c].prev;
        Some(c)
    }
}
