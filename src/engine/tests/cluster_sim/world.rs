//! The discrete-event simulation: hosts with keepers and daemons, trees, a network and the store,
//! on one virtual clock.

mod disks;
mod faults;
mod host;
mod net;
mod promises;
mod trees;
mod words;

use crate::cluster_world::keeper::Keeper;
use crate::cluster_world::store::Store;
use crate::judge::Checker;
use crate::plan::{FaultKind, Plan};
use crate::random::Random;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;
use woodward_engine::cluster::failsafe::{self, Message};
use woodward_engine::cluster::{
    Answer, Cluster, Down, Epoch, Event, Name, Register, Saved, Term, Transaction,
};
use woodward_engine::time::Time;

/// A scheduled simulation event. In most variants, the first number is the node and the second is
/// the incarnation of its daemon or keeper.
#[derive(Clone, Debug)]
enum SimEvent {
    FaultBegins(usize),
    FaultEnds(usize),
    /// A timer of the daemon fires.
    DaemonTimer(usize, u64),
    /// The keeper checks its deadline.
    KeeperTimer(usize, u64),
    /// A transaction arrives at the store.
    Arrive {
        node: usize,
        life: u64,
        id: u64,
        transaction: Transaction,
        beat: bool,
        /// The store's incarnation, and its revision offset as the node knew it.
        store: (u64, u64),
    },
    /// A confirmation of the restored store arrives at the store.
    Raise {
        node: usize,
        life: u64,
        id: u64,
        beyond: u64,
    },
    /// The daemon receives an input event.
    Input(usize, u64, Event),
    /// The daemon receives the outcome of a transaction, unless it already has one.
    Outcome(usize, u64, u64, Answer),
    /// A failsafe message arrives at whichever daemon is running.
    Datagram(usize, Message),
    /// A node's read arrives at the store.
    ReadStore(usize, u64),
    /// A watch has changes to deliver.
    WatchDelivery(usize, u64),
    /// The keeper receives a request.
    ToKeeper(usize, u64, KeeperRequest),
    /// A tree comes up or goes down.
    Tree(usize, u64, usize, Epoch, Progress),
    /// The `after_stop` hook of a group that was killed finishes.
    LateHook(usize, u64, Name),
    /// A daemon starts.
    StartDaemon(usize, u64),
    /// The daemon checks that its keeper still responds.
    Ping(usize, u64),
    Pong(usize, u64),
    /// A fence agent runs.
    Fence {
        by: usize,
        life: u64,
        node: Name,
    },
}

#[derive(Clone, Debug)]
enum KeeperRequest {
    Begin(Term),
    Lengthen(Term, Duration),
    Arm(Term, u64, Time),
    End(Term),
    Ping,
}

#[derive(Clone, Debug, PartialEq)]
enum Progress {
    Up,
    Down(Down),
    Stopped,
}

/// One simulated host. Each fault counter is the number of such faults that are active.
pub struct Host {
    pub power: bool,
    pub frozen: u32,
    daemon_stalls: u32,
    keeper_stalls: u32,
    /// Network faults, which drop requests, drop responses, or stall only the watch.
    drops_requests: u32,
    drops_responses: u32,
    stalled: u32,
    loss: u64,
    slow: u64,
    /// The clock's value at the start of the run. `rate` is its drift in parts per million.
    offset: u64,
    rate: i64,
    wall: i64,
    pub keeper: Keeper,
    keeper_incarnation: u64,
    highest_term: Term,
    pub daemon: Option<Cluster>,
    pub daemon_incarnation: u64,
    saved: Option<Saved>,
    saved_failsafe: failsafe::Saved,
    /// When the daemon started, on the host's clock.
    started: Time,
    /// Whether the daemon has left the cluster, so that it is not restarted automatically.
    pub left: bool,
    pending_transactions: Vec<u64>,
    watch: Option<u64>,
    /// The store's revision offset when this node last read it.
    base: u64,
    news_under_way: bool,
    timer: Option<(u64, u64)>,
    pong: u64,
    /// The events that are deferred until the host, daemon or keeper resumes.
    deferred: Vec<SimEvent>,
    /// The simulation time at which the host last woke, in microseconds.
    pub woke: u64,
    mounts: disks::Mounts,
    /// The disks that an operator has mounted.
    manual_mounts: BTreeMap<Name, disks::ManualMount>,
    /// What the last daemon has stored about the mounts, each with its group and its mount point.
    mount_histories: Vec<(Name, Name, woodward_engine::cluster::MountHistory)>,
    busy_disks: u32,
    /// Whether the daemon was told to shut down.
    is_leaving: bool,
}

/// The nodes, the network and the store, on one virtual clock.
pub struct World {
    pub plan: Plan,
    random: Random,
    /// The simulation time in microseconds.
    pub now: u64,
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<SimEvent>>,
    pub hosts: Vec<Host>,
    pub store: Store,
    store_away: u32,
    /// The store's contents when the last fault began, from which a restore is made.
    backup: Register,
    start_slowdown: Vec<u64>,
    stuck: Vec<u32>,
    failing_starts: Vec<(usize, usize)>,
    /// The faults of failsafe mode that are active.
    failsafe_faults: Vec<FaultKind>,
    /// The latest questions, from which a mutation forges promises.
    questions: Vec<Message>,
    /// The groups that an operator has forgiven.
    forgiven: Vec<Name>,
    pub checker: Checker,
    last_request_id: u64,
}

const MS: u64 = 1000;

impl World {
    pub fn new(plan: Plan) -> World {
        let mut random = Random::new(plan.seed ^ 0xabcd);
        let hosts = plan.rates.iter().enumerate().map(|(n, rate)| Host {
            power: true,
            frozen: 0,
            daemon_stalls: 0,
            keeper_stalls: 0,
            drops_requests: 0,
            drops_responses: 0,
            stalled: 0,
            loss: 0,
            slow: 0,
            offset: 1_000_000_000 * (n as u64 + 1) + random.next() % 1_000_000,
            rate: *rate,
            wall: 0,
            keeper: Keeper::default(),
            keeper_incarnation: 0,
            highest_term: Term::default(),
            daemon: None,
            daemon_incarnation: 0,
            saved: None,
            saved_failsafe: failsafe::Saved::default(),
            started: Time::default(),
            left: false,
            pending_transactions: Vec::new(),
            watch: None,
            base: 0,
            news_under_way: false,
            timer: None,
            pong: 0,
            deferred: Vec::new(),
            woke: 0,
            mounts: disks::Mounts::new(),
            manual_mounts: BTreeMap::new(),
            mount_histories: Vec::new(),
            busy_disks: 0,
            is_leaving: false,
        });

        let mut world = World {
            random: Random::new(plan.seed ^ 0x5555),
            now: 0,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            hosts: hosts.collect(),
            store: Store::default(),
            store_away: 0,
            backup: Register::default(),
            start_slowdown: vec![1; plan.groups.len()],
            stuck: vec![0; plan.groups.len()],
            failing_starts: Vec::new(),
            failsafe_faults: Vec::new(),
            questions: Vec::new(),
            forgiven: Vec::new(),
            checker: Checker::new(&plan),
            last_request_id: 0,
            plan,
        };

        for n in 0..world.hosts.len() {
            let at = world.random.next() % (500 * MS);
            world.schedule_at(at, SimEvent::StartDaemon(n, 0));
        }
        for f in 0..world.plan.faults.len() {
            let fault = &world.plan.faults[f];
            let at = fault.at * MS;
            let until = (fault.at + fault.lasts) * MS;
            world.schedule_at(at, SimEvent::FaultBegins(f));
            world.schedule_at(until, SimEvent::FaultEnds(f));
        }

        world
    }

    /// Runs until the time `until` in milliseconds, or until an invariant is violated.
    pub fn run(&mut self, until: u64) {
        while let Some(Reverse((at, _, what))) = self.queue.peek().copied() {
            if at > until * MS || self.checker.violation.is_some() {
                break;
            }
            self.queue.pop();
            self.now = at;
            let next = self.events[what].take().expect("happens once");
            let quiet = matches!(
                next,
                SimEvent::WatchDelivery(..)
                    | SimEvent::Outcome(..)
                    | SimEvent::Arrive { .. }
                    | SimEvent::Datagram(..)
                    | SimEvent::Ping(..)
                    | SimEvent::Pong(..)
            );
            self.handle(next);
            if !quiet || std::mem::take(&mut self.checker.started_since_check) {
                self.check_invariants();
            }
        }
        self.now = self.now.max(until * MS);
    }

    fn schedule_at(&mut self, at: u64, next: SimEvent) {
        let number = self.events.len();
        self.events.push(Some(next));
        self.queue.push(Reverse((at.max(self.now), number as u64, number)));
    }

    fn schedule_within(&mut self, most: u64, next: SimEvent) {
        let at = self.now + self.random.next() % most.max(1);
        self.schedule_at(at, next);
    }

    /// Returns a host's clock in milliseconds.
    pub fn clock(&self, n: usize) -> Time {
        let host = &self.hosts[n];
        let ran = self.now as i64 + self.now as i64 * host.rate / 1_000_000;
        Time((host.offset as i64 + ran) as u64 / MS)
    }

    /// Returns the simulation time at which a host's clock will show `time`.
    fn when(&self, n: usize, time: Time) -> u64 {
        let host = &self.hosts[n];
        let ran = (time.0 * MS + MS - 1).saturating_sub(host.offset) as i64;
        (ran * 1_000_000 / (1_000_000 + host.rate) + 2).max(0) as u64
    }

    fn wall(&self, n: usize) -> u64 {
        (1_700_000_000_000 + (self.now / MS) as i64 + self.hosts[n].wall) as u64
    }

    pub fn note(&mut self, text: impl FnOnce() -> String) {
        let at = self.now;
        self.checker.note(at, text);
    }

    fn name(&self, n: usize) -> Name {
        self.plan.nodes[n].clone()
    }

    fn group_index(&self, group: &Name) -> usize {
        self.plan.groups.iter().position(|g| g.name == *group).expect("known")
    }

    fn handle(&mut self, next: SimEvent) {
        let Some(next) = self.defer_if_stalled(next) else { return };

        match next {
            SimEvent::FaultBegins(f) => self.toggle_fault(f, true),
            SimEvent::FaultEnds(f) => self.toggle_fault(f, false),
            SimEvent::DaemonTimer(n, life) if self.hosts[n].daemon_incarnation == life => {
                self.deliver(n, Event::Tick)
            }
            SimEvent::Input(n, life, event) if self.hosts[n].daemon_incarnation == life => {
                if let Event::Read { revision, .. } = event {
                    self.watch_from(n, revision);
                }
                self.deliver(n, event);
            }
            SimEvent::Outcome(n, life, id, answer)
                if self.hosts[n].daemon_incarnation == life
                    && self.hosts[n].pending_transactions.contains(&id) =>
            {
                self.hosts[n].pending_transactions.retain(|other| *other != id);
                self.deliver(n, Event::Answered { id, answer });
            }
            SimEvent::KeeperTimer(n, life) if self.hosts[n].keeper_incarnation == life => {
                self.check_keeper_deadline(n)
            }
            SimEvent::ToKeeper(n, life, order) if self.hosts[n].keeper_incarnation == life => {
                self.handle_keeper_request(n, order)
            }
            SimEvent::Arrive { node, life, id, transaction, beat, store } => {
                self.handle_transaction(node, life, id, &transaction, beat, store)
            }
            SimEvent::Datagram(n, message) => self.receive_datagram(n, message),
            SimEvent::Raise { node, life, id, beyond } => self.raise(node, life, id, beyond),
            SimEvent::ReadStore(n, life) if self.hosts[n].daemon_incarnation == life => {
                self.read_store(n)
            }
            SimEvent::WatchDelivery(n, life) if self.hosts[n].daemon_incarnation == life => {
                self.deliver_changes(n)
            }
            SimEvent::Tree(n, life, g, epoch, progress)
                if self.hosts[n].keeper_incarnation == life =>
            {
                self.advance_tree(n, g, epoch, progress);
            }
            SimEvent::StartDaemon(n, life)
                if self.hosts[n].daemon_incarnation == life && self.hosts[n].daemon.is_none() =>
            {
                self.start_daemon(n)
            }
            SimEvent::LateHook(n, life, group) if self.hosts[n].daemon_incarnation == life => {
                self.unmount(n, &group);
                self.deliver(n, Event::Tick);
            }
            SimEvent::Ping(n, life) if self.hosts[n].daemon_incarnation == life => self.ping(n),
            SimEvent::Pong(n, life) if self.hosts[n].daemon_incarnation == life => {
                self.hosts[n].pong = self.now
            }
            SimEvent::Fence { by, life, node } => self.fence(by, life, &node),
            _ => {}
        }
    }

    /// Defers an event if its recipient is frozen or stalled, and otherwise returns it.
    fn defer_if_stalled(&mut self, next: SimEvent) -> Option<SimEvent> {
        let (n, naps) = match &next {
            SimEvent::DaemonTimer(n, _)
            | SimEvent::Input(n, ..)
            | SimEvent::LateHook(n, ..)
            | SimEvent::Outcome(n, ..)
            | SimEvent::Datagram(n, _)
            | SimEvent::ReadStore(n, _) => (*n, self.hosts[*n].daemon_stalls),
            SimEvent::Ping(n, _) | SimEvent::Pong(n, _) | SimEvent::WatchDelivery(n, _) => {
                (*n, self.hosts[*n].daemon_stalls)
            }
            SimEvent::KeeperTimer(n, _) | SimEvent::ToKeeper(n, ..) => {
                (*n, self.hosts[*n].keeper_stalls)
            }
            SimEvent::Tree(n, ..) | SimEvent::StartDaemon(n, _) => (*n, 0),
            _ => return Some(next),
        };
        if self.hosts[n].frozen > 0 || naps > 0 {
            self.hosts[n].deferred.push(next);
            return None;
        }
        Some(next)
    }

    fn wake(&mut self, n: usize) {
        self.hosts[n].woke = self.now;
        let life = self.hosts[n].keeper_incarnation;
        self.schedule_within(10 * MS, SimEvent::KeeperTimer(n, life));
        // Requests to the keeper arrive in order, as over a socket, and before any new ones.
        for next in std::mem::take(&mut self.hosts[n].deferred) {
            match next {
                SimEvent::ToKeeper(..) => self.schedule_at(self.now, next),
                _ => self.schedule_within(12 * MS, next),
            }
        }
        let life = self.hosts[n].daemon_incarnation;
        self.schedule_within(12 * MS, SimEvent::DaemonTimer(n, life));
    }

    /// Returns whether the host's deadline has passed but its groups cannot have been killed yet,
    /// for example because it has only just woken.
    fn is_kill_pending(&self, n: usize) -> bool {
        let host = &self.hosts[n];
        // If the keeper is stalled and the daemon is stalled or dead, no process can kill the
        // group. The gate and the address lifetime then keep it from acting.
        let two = host.daemon_stalls > 0 || host.daemon.is_none();
        host.keeper.due(self.clock(n))
            && (self.now - host.woke < 20 * MS && host.woke > 0 || host.keeper_stalls > 0 && two)
    }

    /// Returns whether the groups on a host can act: the host is on and awake, and no kill is
    /// pending.
    pub fn can_act(&self, n: usize) -> bool {
        let host = &self.hosts[n];
        host.power && host.frozen == 0 && !self.is_kill_pending(n)
    }

    fn check_invariants(&mut self) {
        let mut at_work: BTreeMap<Name, Vec<usize>> = BTreeMap::new();
        for n in 0..self.hosts.len() {
            if self.can_act(n) {
                for group in self.hosts[n].keeper.runs.keys() {
                    at_work.entry(group.clone()).or_default().push(n);
                }
            }
        }
        self.checker.check_running(&at_work);
    }
}
