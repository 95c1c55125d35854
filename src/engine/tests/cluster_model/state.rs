//! One state of the model, and the actions that are possible in it.
//!
//! The field names of [`Node`] and [`Budget`] appear in the `Debug` text that [`canon`] parses.

mod daemon;
mod happen;
mod judge;
mod words;

use crate::broken::Mutation;
use crate::canon::{self, Digest};
use crate::cluster_world::keeper::{Keeper, Phase};
use crate::cluster_world::store::Store;
use std::cell::OnceCell;
use std::fmt::{self, Debug};
use std::rc::Rc;
use woodward_engine::cluster::register::{Member, Why};
use woodward_engine::cluster::{
    Answer, Cluster, Condition, Config, Down, Effect, Event, Fact, Group, Key, Name, Request,
    Saved, Timing, Transaction, Value, Write,
};
use woodward_engine::event::ReqId;
use woodward_engine::time::Time;

/// The length of a tick in milliseconds. It equals the delay by which each further rank postpones a
/// node's takeover attempt.
pub const TICK: u64 = 50;
/// A timing profile with a `beat` of one tick, a `hold` of three and a `wait` of four.
pub const TIMING: Timing = Timing::millis(TICK, 3 * TICK, 4 * TICK);
/// Timestamps that are older than this make no difference to a state.
const TIME_HORIZON: u64 = 6 * TICK;

/// The limits of a search: how many faults of each kind may happen, and how much time may pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Whether the search begins before any node has joined, instead of when every group is up.
    pub cold: bool,
    /// The number of ticks.
    pub ticks: u64,
    /// The number of times that a host freezes.
    pub freezes: u8,
    /// The number of times that a daemon stalls while its keeper keeps running.
    pub naps: u8,
    /// The number of power losses.
    pub crashes: u8,
    /// The number of times that a daemon dies while its keeper survives.
    pub deaths: u8,
    /// The number of times that a tree gives up.
    pub failures: u8,
    /// The number of times that a watch breaks.
    pub tears: u8,
    /// For each node, the number of ticks that a message may be late before it times out. With 0,
    /// all messages arrive at once.
    pub late: Vec<u64>,
    /// For each node, whether its watch may lag.
    pub lags: Vec<bool>,
    /// The number of ticks during which a message may be in flight.
    pub messages: u8,
    /// Requests, each of which is sent to its node once, at any moment.
    pub requests: Vec<(usize, Request)>,
}

impl Budget {
    /// Returns a budget with no faults and no ticks.
    pub fn none(nodes: usize) -> Budget {
        Budget {
            cold: false,
            ticks: 0,
            freezes: 0,
            naps: 0,
            crashes: 0,
            deaths: 0,
            failures: 0,
            tears: 0,
            late: vec![0; nodes],
            lags: vec![false; nodes],
            messages: 0,
            requests: Vec::new(),
        }
    }
}

/// A transaction in flight.
#[derive(Clone, Debug)]
pub struct Flight {
    id: u64,
    transaction: Transaction,
    sent: Time,
    /// The response, once the store has applied the transaction.
    answer: Option<Answer>,
    /// Whether the node has been told that the outcome is unknown.
    given_up: bool,
    beat: bool,
}

impl Flight {
    /// Returns whether the transaction writes only display state. The model applies such a
    /// transaction at once.
    fn is_note(&self) -> bool {
        self.transaction.writes.iter().all(|write| matches!(write, Write::Put(Key::State(_), _)))
    }
}

/// A revision, wrapped so that [`canon`] recognizes it in the `Debug` text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision(u64);

/// One host with its keeper and daemon.
#[derive(Clone, Debug)]
pub struct Node {
    /// The daemon's state machine, or `None` if the daemon is dead.
    pub cluster: Option<Cluster>,
    pub keeper: Keeper,
    saved: Option<Saved>,
    power: bool,
    /// Whether the whole host is frozen.
    frozen: bool,
    /// Whether the daemon is stalled.
    naps: bool,
    /// Whether the host woke from a freeze in the current tick.
    woke: bool,
    reading: bool,
    /// The last revision that the watch has delivered.
    watch: Option<Revision>,
    flights: Vec<Flight>,
    /// The events that arrived while the daemon was stalled or frozen.
    inbox: Vec<Event>,
}

impl Node {
    fn awake(&self) -> bool {
        self.power && !self.frozen
    }
    fn daemon_is_responsive(&self) -> bool {
        self.awake() && !self.naps && self.cluster.is_some()
    }
}

/// A copy-on-write part of a state, with its digest cached.
#[derive(Clone)]
struct Part<T>(Rc<(T, OnceCell<Digest>)>);

impl<T: Clone + Debug> Part<T> {
    fn new(part: T) -> Part<T> {
        Part(Rc::new((part, OnceCell::new())))
    }
    fn digest(&self) -> &Digest {
        self.0.1.get_or_init(|| Digest::new(&self.0.0))
    }
    fn get(&self) -> &T {
        &self.0.0
    }
    fn make_mut(&mut self) -> &mut T {
        if Rc::strong_count(&self.0) > 1 || self.0.1.get().is_some() {
            *self = Part::new(self.0.0.clone());
        }
        &mut Rc::get_mut(&mut self.0).expect("just made").0
    }
}

/// A state of the whole model.
#[derive(Clone)]
pub struct State {
    now: u64,
    nodes: Vec<Part<Node>>,
    store: Part<Store>,
    budget: Part<Budget>,
    /// The invariant that this state violates, if any.
    pub violation: Option<String>,
}

/// The parameters that are fixed during one search.
pub struct World {
    pub names: Vec<Name>,
    pub groups: Vec<Group>,
    pub mutation: Mutation,
}

/// A transition of the model. The first number is the index of the node, and the second the index
/// of its in-flight transaction. For `Request` it is the index of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    AdvanceClock,
    DaemonTimer(usize),
    ExpireLease(usize),
    Commit(usize, usize),
    DeliverResponse(usize, usize),
    TimeOut(usize, usize),
    Lose(usize, usize),
    Read(usize),
    DeliverChange(usize),
    BreakWatch(usize),
    Freeze(usize),
    Thaw(usize),
    StallDaemon(usize),
    ResumeDaemon(usize),
    PowerOff(usize),
    Boot(usize),
    KillDaemon(usize),
    StartDaemon(usize),
    GroupUp(usize, Name),
    GroupStopped(usize, Name),
    GroupGivesUp(usize, Name),
    Request(usize),
}

/// The situations that a search has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    pub takeover: bool,
    pub rejoin: bool,
    pub handover: bool,
    pub kept: bool,
    pub gave_up: bool,
    pub fired: bool,
    pub paused: bool,
}

impl State {
    /// Returns the initial state. Unless the budget is `cold`, the cluster first runs without
    /// faults until all groups are up.
    pub fn new(world: &World, budget: &Budget) -> State {
        let node = Node {
            cluster: None,
            keeper: Keeper::default(),
            saved: None,
            power: true,
            frozen: false,
            naps: false,
            woke: false,
            reading: false,
            watch: None,
            flights: Vec::new(),
            inbox: Vec::new(),
        };

        let calm = Budget { ticks: u64::MAX, ..Budget::none(world.names.len()) };
        let mut state = State {
            now: 100 * TICK,
            nodes: vec![Part::new(node); world.names.len()],
            store: Part::new(Store::default()),
            budget: Part::new(if budget.cold { budget.clone() } else { calm }),
            violation: None,
        };

        let mut seen = Coverage::default();
        for n in 0..world.names.len() {
            state.start_daemon(world, n, &mut seen);
        }
        state.settle(world, &mut seen);

        if !budget.cold {
            for _ in 0..20 {
                while let Some(act) = state
                    .enabled_actions()
                    .into_iter()
                    .find(|act| matches!(act, Action::GroupUp(..)))
                {
                    state = state.after(world, &act, &mut seen);
                }
                state = state.after(world, &Action::AdvanceClock, &mut seen);
            }
            assert!(state.violation.is_none(), "{:?}", state.violation);
            *state.budget.make_mut() = budget.clone();
        }
        state
    }

    /// Returns the key that identifies this state; see [`canon`].
    pub fn key(&self) -> u128 {
        let nodes = self.nodes.iter().enumerate().map(|(n, node)| (node.digest(), self.clock(n).0));
        let others = [(self.store.digest(), self.now), (self.budget.digest(), self.now)];
        canon::key(nodes.chain(others), TIME_HORIZON)
    }

    /// Returns a host's clock. Each host has a different offset.
    fn clock(&self, n: usize) -> Time {
        Time(self.now + 1_000_000 * (n as u64 + 1))
    }

    fn node(&self, n: usize) -> &Node {
        self.nodes[n].get()
    }

    /// Returns whether all messages of a node arrive without delay.
    pub fn has_no_delay(&self, n: usize) -> bool {
        let left = self.budget.get();
        left.messages == 0 || left.late[n] == 0
    }

    /// Returns the action that a node performs immediately. For a node that has just woken, the
    /// search tries all orders instead.
    fn immediate_action(&self, n: usize) -> Option<Action> {
        let node = self.node(n);
        let now = self.clock(n);
        if !node.awake() {
            return None;
        }
        if node.keeper.due(now) {
            return Some(Action::ExpireLease(n));
        }

        let cluster = node.cluster.as_ref().filter(|_| node.daemon_is_responsive())?;
        if cluster.next_deadline().is_some_and(|due| due <= now) {
            return Some(Action::DaemonTimer(n));
        }

        let late = if self.has_no_delay(n) { 0 } else { self.budget.get().late[n] };
        for (f, flight) in node.flights.iter().enumerate().filter(|(_, flight)| !flight.given_up) {
            match flight.answer {
                None if late == 0 || flight.is_note() => return Some(Action::Commit(n, f)),
                // A transaction that was applied but whose response was lost is covered by timing
                // out first and applying it later.
                Some(_) if late == 0 || !flight.beat => return Some(Action::DeliverResponse(n, f)),
                _ if now.0 - flight.sent.0 >= late * TICK => return Some(Action::TimeOut(n, f)),
                _ => {}
            }
        }

        let news = || node.watch.is_some_and(|Revision(at)| self.store.get().after(at).is_some());
        if self.budget.get().failures == 0
            && let Some((group, _)) =
                node.keeper.runs.iter().find(|(_, run)| run.phase == Phase::Starting)
        {
            return Some(Action::GroupUp(n, group.clone()));
        }
        let lags = self.budget.get().messages > 0 && self.budget.get().lags[n];
        if lags {
            None
        } else if node.reading {
            Some(Action::Read(n))
        } else {
            news().then_some(Action::DeliverChange(n))
        }
    }

    /// Applies immediate actions until none is left.
    pub fn settle(&mut self, world: &World, seen: &mut Coverage) {
        let mut n = 0;
        while n < self.nodes.len() && self.violation.is_none() {
            match self.immediate_action(n).filter(|_| !self.node(n).woke) {
                Some(act) => {
                    self.apply(world, &act, seen);
                    self.check_single_runner(world);
                    n = 0;
                }
                None => n += 1,
            }
        }
    }

    /// Returns all actions that are possible in this state.
    pub fn enabled_actions(&self) -> Vec<Action> {
        let mut acts: Vec<Action> =
            (0..self.nodes.len()).filter_map(|n| self.immediate_action(n)).collect();
        let left = self.budget.get();
        if acts.is_empty() && left.ticks > 0 {
            acts.push(Action::AdvanceClock);
        }

        for n in 0..self.nodes.len() {
            let node = self.node(n);
            if !node.power {
                acts.push(Action::Boot(n));
                continue;
            }

            if node.frozen {
                acts.push(Action::Thaw(n));
            } else if left.freezes > 0 {
                acts.push(Action::Freeze(n));
            }
            if left.crashes > 0 {
                acts.push(Action::PowerOff(n));
            }

            for (f, flight) in node.flights.iter().enumerate() {
                match flight.answer {
                    None => acts.push(Action::Commit(n, f)),
                    Some(_) if node.daemon_is_responsive() && !flight.given_up => {
                        acts.push(Action::DeliverResponse(n, f))
                    }
                    Some(_) => {}
                }
                if flight.given_up && flight.answer.is_none() {
                    acts.push(Action::Lose(n, f));
                }
            }

            if node.awake() {
                if node.naps {
                    acts.push(Action::ResumeDaemon(n));
                } else if node.cluster.is_none() {
                    acts.push(Action::StartDaemon(n));
                }
                for (group, run) in &node.keeper.runs {
                    match run.phase {
                        Phase::Starting => acts.push(Action::GroupUp(n, group.clone())),
                        Phase::Stopping => acts.push(Action::GroupStopped(n, group.clone())),
                        Phase::Up => {}
                    }
                    if run.phase != Phase::Stopping && left.failures > 0 {
                        acts.push(Action::GroupGivesUp(n, group.clone()));
                    }
                }
            }

            if node.daemon_is_responsive() {
                if left.naps > 0 {
                    acts.push(Action::StallDaemon(n));
                }
                if left.deaths > 0 {
                    acts.push(Action::KillDaemon(n));
                }
                if node.reading {
                    acts.push(Action::Read(n));
                }
                if let Some(Revision(at)) = node.watch {
                    if self.store.get().after(at).is_some() {
                        acts.push(Action::DeliverChange(n));
                    }
                    if left.tears > 0 {
                        acts.push(Action::BreakWatch(n));
                    }
                }
            }
        }

        for (r, (n, _)) in left.requests.iter().enumerate() {
            if self.node(*n).daemon_is_responsive() {
                acts.push(Action::Request(r));
            }
        }

        let mut once = Vec::with_capacity(acts.len());
        for act in acts {
            if !once.contains(&act) {
                once.push(act);
            }
        }
        once
    }
}

impl Node {
    /// Handles the death of the daemon. Its pending transactions may still be applied, but their
    /// responses are lost.
    fn drop_daemon_state(&mut self) {
        (self.naps, self.reading, self.watch) = (false, false, None);
        self.inbox.clear();
        self.flights.retain(|flight| flight.answer.is_none());
        for flight in &mut self.flights {
            flight.given_up = true;
        }
    }
}
