//! A simulated cluster: nodes around one store, with one clock. Every delay is set by the test.
//!
//! These invariants are checked after every step:
//!
//! * At most one node runs a group.
//! * Nothing runs without a lease.
//! * The epochs of a group only increase.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use woodward_engine::cluster::group::{Failback, FailbackConditions};
use woodward_engine::cluster::register::{Order, Owner, Why};
use woodward_engine::cluster::{
    Answer, Cluster, Condition, Config, Down, Effect, Epoch, Event, Fact, Fencing, Group, Key,
    Name, Register, Request, Saved, Term, Timing, Transaction, Value, View, Write,
};
use woodward_engine::{ReqId, Time};

pub fn name(text: &str) -> Name {
    text.into()
}

pub fn by_ana() -> Order {
    Order { by: "ana".into(), text: None }
}

pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns a group without failback, which avoids a node for 10 minutes after giving up there.
pub fn group(group: &str, nodes: &str) -> Group {
    Group {
        name: name(group),
        nodes: nodes.split(' ').map(name).collect(),
        failback: Failback::Never,
        fencing: Fencing::None,
        with: Vec::new(),
        apart: Vec::new(),
        failure_timeout: Duration::from_secs(600),
        start_within: None,
        prepares: false,
        priority: 0,
    }
}

/// Adds automatic failback to a group: after 5 s of steady heartbeats and 2 s without restarts, at
/// most once a minute.
pub fn with_auto_failback(group: Group, probe: bool) -> Group {
    let earned = FailbackConditions {
        steady: ms(5000),
        quiet: ms(2000),
        flap: Duration::from_secs(60),
        probe,
    };
    Group { failback: Failback::Earned(earned), ..group }
}

/// How a simulated tree behaves when it is started.
#[derive(Clone, Copy, PartialEq)]
pub enum Tree {
    /// The tree is up after this many milliseconds.
    Up(u64),
    /// The tree gives up after this many milliseconds.
    GivesUp(u64),
    /// The tree never comes up.
    Hangs,
}

/// One simulated node.
pub struct Node {
    pub cluster: Cluster,
    pub config: Config,
    /// Whether the node is frozen, so that it handles no events.
    pub frozen: bool,
    /// Whether the node is partitioned from the store.
    pub partitioned: bool,
    /// Whether the node's keeper has stopped responding.
    pub keeper_stopped: bool,
    /// The groups that run on the node, with their epochs.
    pub running: BTreeMap<Name, Epoch>,
    /// The term that the keeper holds, and its deadline once it is armed.
    pub term: Option<(Term, Option<Time>)>,
    highest_term: Term,
    inbox: Vec<(Time, Event)>,
    /// The last revision that the node's watch has delivered.
    watched_revision: u64,
    pub watching: bool,
    pub left: bool,
    /// The nodes whose keys the watch delivers, or `None` for all.
    pub watched_nodes: Option<BTreeSet<Name>>,
    /// The number of changes that the watch has delivered.
    pub delivered: usize,
}

/// The changes of one revision.
type Changes = Vec<(Key, Option<Value>)>;

/// The nodes, the store and the clock, with a log of all events and effects.
pub struct World {
    pub now: Time,
    pub nodes: BTreeMap<Name, Node>,
    pub register: Register,
    log: Vec<(u64, Changes)>,
    pub trees: BTreeMap<(Name, Name), Tree>,
    /// How many milliseconds a tree takes to stop.
    pub stop_takes: u64,
    /// If set, this overrides the response to every transaction.
    pub forced_answer: Option<Answer>,
    /// The result of every fencing attempt.
    pub fence: Result<(), String>,
    /// The result of every probe and `before_move` command, or `None` for no response.
    pub probe: Option<Result<(), String>>,
    pub facts: Vec<(Time, Name, Fact)>,
    pub effects: Vec<(Time, Name, Effect)>,
    epochs: BTreeMap<Name, Epoch>,
}

impl World {
    /// Boots the space-separated `nodes` in this order, each with all `groups`.
    pub fn new(nodes: &str, groups: &[Group]) -> World {
        let mut world = World::empty();
        for node in nodes.split(' ') {
            world.boot(node, groups);
        }
        world
    }

    pub fn empty() -> World {
        World {
            now: Time(100_000),
            nodes: BTreeMap::new(),
            register: Register { revision: 1, ..Register::default() },
            log: Vec::new(),
            trees: BTreeMap::new(),
            stop_takes: 50,
            forced_answer: None,
            fence: Ok(()),
            probe: Some(Ok(())),
            facts: Vec::new(),
            effects: Vec::new(),
            epochs: BTreeMap::new(),
        }
    }

    /// Boots a node with a fresh daemon and keeper.
    pub fn boot(&mut self, node: &str, groups: &[Group]) {
        self.boot_as(node, node, groups);
    }

    /// Boots a node named `node` on `machine`, so that two machines can share a name.
    pub fn boot_as(&mut self, node: &str, machine: &str, groups: &[Group]) {
        let greatest = self.nodes.get(machine).map_or(Term(0), |node| node.highest_term);
        let timing = Timing::NORMAL;
        let config = Config {
            me: name(node),
            timing,
            groups: groups.to_vec(),
            after: greatest,
            versions: Vec::new(),
            lasting: true,
        };
        let cluster = Cluster::new(config.clone(), self.now);
        self.insert(machine, cluster, config, greatest);
    }

    fn insert(&mut self, node: &str, cluster: Cluster, config: Config, highest_term: Term) {
        let inbox = vec![(self.now, Event::Tick)];
        let node_ = Node {
            cluster,
            config,
            frozen: false,
            partitioned: false,
            keeper_stopped: false,
            running: BTreeMap::new(),
            term: None,
            highest_term,
            inbox,
            watched_revision: 0,
            watching: false,
            left: false,
            watched_nodes: None,
            delivered: 0,
        };
        self.nodes.insert(name(node), node_);
    }

    /// Cuts the power of a node.
    pub fn kill(&mut self, node: &str) {
        let node = self.node(node);
        node.frozen = true;
        node.running.clear();
        node.term = None;
    }

    pub fn node(&mut self, node: &str) -> &mut Node {
        self.nodes.get_mut(node).expect("a node of this world")
    }

    /// Replaces a node's daemon with a new one, which resumes from the saved state.
    pub fn resume(&mut self, node: &str) {
        let now = self.now;
        let node = self.node(node);
        let saved: Saved = node.cluster.saved().expect("a term stands");
        node.cluster = Cluster::resume(node.config.clone(), saved, now);
        node.inbox.clear();
        node.inbox.push((now, Event::Tick));
        node.watching = false;
    }

    pub fn send_event(&mut self, node: &str, event: Event) {
        let now = self.now;
        self.node(node).inbox.push((now, event));
        self.settle();
    }

    /// Sends a request to a node and runs until the response arrives.
    pub fn request(&mut self, node: &str, request: Request) -> Result<(), String> {
        let id = ReqId(self.effects.len() as u64 + 1_000_000);
        self.send_event(node, Event::Request { id, request });
        for _ in 0..100 {
            let reply = self.effects.iter().rev().find_map(|(_, _, effect)| match effect {
                Effect::Reply { id: own, result } if *own == id => Some(result.clone()),
                _ => None,
            });
            if let Some(result) = reply {
                return result;
            }
            self.run(100);
        }
        panic!("no answer");
    }

    /// Advances the clock by `millis` milliseconds.
    pub fn run(&mut self, millis: u64) {
        let end = Time(self.now.0 + millis);
        loop {
            self.settle();
            let next =
                self.nodes.values().filter(|node| !node.frozen).filter_map(Node::next_wakeup).min();
            match next {
                Some(next) if next <= end => self.now = self.now.max(next),
                _ => break,
            }
        }
        self.now = end;
        self.settle();
    }

    /// Handles all events that are due at the current time.
    fn settle(&mut self) {
        for turn in 0.. {
            assert!(turn < 10_000, "the world does not come to rest at {:?}", self.now);
            let Some((node, event)) = self.due() else { break };
            self.step(&node, event);
        }
    }

    fn due(&mut self) -> Option<(Name, Event)> {
        let now = self.now;
        for (name, node) in &mut self.nodes {
            if node.frozen {
                continue;
            }

            // The keeper's deadline takes priority over all other events.
            if let Some((term, Some(deadline))) = node.term
                && deadline <= now
                && !node.keeper_stopped
            {
                node.running.clear();
                node.term = None;
                return Some((name.clone(), Event::Fired { term }));
            }

            while !node.partitioned
                && node.watching
                && let Some((revision, changes)) = self.log.get(
                    self.log.partition_point(|(revision, _)| *revision <= node.watched_revision),
                )
            {
                node.watched_revision = *revision;
                let changes: Changes =
                    changes.iter().filter(|(key, _)| node.watches(key)).cloned().collect();
                node.delivered += changes.len();
                if !changes.is_empty() {
                    return Some((name.clone(), Event::Changed { revision: *revision, changes }));
                }
            }

            if let Some(at) = node.inbox.iter().position(|(at, _)| *at <= now) {
                return Some((name.clone(), node.inbox.remove(at).1));
            }
            if node.cluster.next_deadline().is_some_and(|at| at <= now) {
                return Some((name.clone(), Event::Tick));
            }
        }

        None
    }

    fn step(&mut self, node: &Name, event: Event) {
        let mut effects = Vec::new();
        let now = self.now;
        if let Event::Down { group, epoch, .. } = &event
            && self.node(node).running.get(group) == Some(epoch)
        {
            self.node(node).running.remove(group);
        }
        let is_read = matches!(event, Event::Read { .. });
        let own = self.node(node);
        own.cluster.handle(now, now.0 + 1, event, &mut effects);
        if is_read {
            own.watched_nodes = own.cluster.needed_nodes();
            own.cluster.set_watched_nodes(own.watched_nodes.clone());
        }
        if own.cluster.take_need_to_read() {
            self.read(node);
        }
        for effect in effects {
            self.effects.push((now, node.clone(), effect.clone()));
            self.carry_out(node, effect);
        }
        self.check_invariants();
    }

    /// Gives a node a read of the store while its watch continues, as the daemon does for a partial
    /// watch.
    pub fn read(&mut self, node: &str) {
        let now = self.now;
        let Register { revision, entries } = self.register.clone();
        let entries = entries.into_iter().map(|(key, (at, value))| (key, at, value)).collect();
        let node = self.node(node);
        node.inbox.push((
            now,
            if node.partitioned { Event::Lost } else { Event::Read { revision, entries } },
        ));
    }

    fn carry_out(&mut self, me: &Name, effect: Effect) {
        let now = self.now;
        let cut = self.node(me).partitioned;

        match effect {
            Effect::Read if cut => self.node(me).watching = false,
            Effect::Read => {
                let register = self.register.clone();
                let entries = register
                    .entries
                    .into_iter()
                    .map(|(key, (at, value))| (key, at, value))
                    .collect();
                let node = self.node(me);
                node.watched_revision = register.revision;
                node.watching = true;
                node.inbox.push((now, Event::Read { revision: register.revision, entries }));
            }
            Effect::Commit { id, transaction, .. } => {
                let answer = if cut { Answer::Unknown } else { self.commit(transaction) };
                let later = if cut { Time(now.0 + 500) } else { now };
                self.node(me).inbox.push((later, Event::Answered { id, answer }));
            }
            Effect::Raise { id, beyond } if !cut => {
                let revision = self.raise(beyond);
                self.node(me)
                    .inbox
                    .push((now, Event::Answered { id, answer: Answer::Done(revision) }));
            }
            Effect::Raise { id, .. } => {
                self.node(me).inbox.push((now, Event::Answered { id, answer: Answer::Unknown }));
            }
            Effect::Lengthen { .. } => {}
            Effect::Begin { term } => {
                let node = self.node(me);
                assert!(term > node.highest_term, "a term of a keeper is greater than all before");
                assert!(node.running.is_empty(), "nothing runs when a term begins");
                node.highest_term = term;
                node.term = Some((term, None));
            }
            Effect::Arm { term, number, deadline } => {
                let node = self.node(me);
                if node.keeper_stopped
                    || node.term.is_none_or(|(own, _)| own != term)
                    || deadline <= now
                {
                    return;
                }
                node.term = Some((term, Some(deadline)));
                node.inbox.push((now, Event::Armed { number }));
            }
            Effect::End { term } => {
                let node = self.node(me);
                node.running.clear();
                node.term = None;
                node.inbox.push((now, Event::Fired { term }));
            }
            Effect::Start { group, epoch, term } => {
                assert!(
                    self.node(me).term.is_some_and(|(own, at)| own == term && at.is_some()),
                    "bound to a term"
                );
                let before = self.epochs.insert(group.clone(), epoch);
                assert!(
                    before.is_none_or(|before| before < epoch),
                    "epochs of {group} rise: {before:?} {epoch:?}"
                );

                let tree =
                    self.trees.get(&(me.clone(), group.clone())).copied().unwrap_or(Tree::Up(100));
                let node = self.node(me);
                node.running.insert(group.clone(), epoch);
                let (after, event) = match tree {
                    Tree::Up(after) => (after, Event::Up { group, epoch }),
                    Tree::GivesUp(after) => (
                        after,
                        Event::Down { group, epoch, how: Down::GaveUp("it crashes".into()) },
                    ),
                    Tree::Hangs => return,
                };
                node.inbox.push((Time(now.0 + after), event));
            }
            Effect::Stop { group, epoch } => {
                let how = Down::Asked;
                let stop_takes = self.stop_takes;
                self.node(me)
                    .inbox
                    .push((Time(now.0 + stop_takes), Event::Down { group, epoch, how }));
            }
            Effect::Probe { group } => {
                if let Some(result) = self.probe.clone() {
                    self.node(me).inbox.push((Time(now.0 + 10), Event::Probed { group, result }));
                }
            }
            Effect::Prepare { group, epoch } => {
                if let Some(result) = self.probe.clone() {
                    self.node(me)
                        .inbox
                        .push((Time(now.0 + 500), Event::Prepared { group, epoch, result }));
                }
            }
            Effect::Fence { node, .. } => {
                let result = self.fence.clone();
                if result.is_ok() {
                    self.kill(&node);
                }
                self.node(me).inbox.push((Time(now.0 + 200), Event::Fenced { node, result }));
            }
            Effect::Left => self.node(me).left = true,
            Effect::Keep { group, epoch } => {
                assert_eq!(self.node(me).running.get(&group), Some(&epoch))
            }
            Effect::Fact(fact) => self.facts.push((now, me.clone(), fact)),
            Effect::Reply { .. } => {}
        }

        // Drop the pending events of runs that have ended.
        let node = self.node(me);
        node.inbox.retain(|(_, event)| match event {
            Event::Up { group, epoch } | Event::Down { group, epoch, .. } => {
                node.running.get(group) == Some(epoch)
            }
            _ => true,
        });
    }

    /// Raises all revisions above `beyond`, as after a confirmed restore. Every watch reports a
    /// gap.
    pub fn raise(&mut self, beyond: u64) -> u64 {
        let by = beyond + 1000;
        self.register.entries.values_mut().for_each(|(revision, _)| *revision += by);
        self.register.revision += by;
        let now = self.now;
        for node in self.nodes.values_mut().filter(|node| node.watching) {
            node.watching = false;
            node.inbox.push((now, Event::Lost));
        }
        self.register.revision
    }

    /// Applies a transaction to the store. The response may be overridden by `forced_answer`.
    pub fn commit(&mut self, transaction: Transaction) -> Answer {
        let mut keys = BTreeSet::new();
        for write in &transaction.writes {
            let (Write::Put(key, _) | Write::Delete(key)) = write;
            assert!(keys.insert(key.clone()), "a transaction writes each key once: {key:?}");
        }
        assert!(transaction.conditions.len() <= 128 && transaction.writes.len() <= 128);

        let holds = transaction
            .conditions
            .iter()
            .all(|Condition::At(key, at)| self.register.revision_of(key) == *at);
        if !holds {
            return self.forced_answer.unwrap_or(Answer::Refused);
        }

        let revision = self.register.revision + 1;
        let mut changes = Vec::new();
        for write in transaction.writes {
            match write {
                Write::Put(key, value) => {
                    self.register.entries.insert(key.clone(), (revision, value.clone()));
                    changes.push((key, Some(value)));
                }
                Write::Delete(key) => {
                    if self.register.entries.remove(&key).is_some() {
                        changes.push((key, None));
                    }
                }
            }
        }

        if !changes.is_empty() {
            self.register.revision = revision;
            self.log.push((revision, changes));
        }
        self.forced_answer.unwrap_or(Answer::Done(self.register.revision))
    }

    /// Assigns a group to a node by writing directly to the store.
    pub fn force_owner(&mut self, group: &str, node: &str) {
        let owner = Owner {
            node: Some(name(node)),
            from: None,
            why: Why::First,
            by: name("nobody"),
            since: 0,
        };
        self.put(Key::Owner(name(group)), Value::Owner(owner));
    }

    /// Writes directly to the store, bypassing the nodes.
    pub fn put(&mut self, key: Key, value: Value) {
        self.commit(Transaction { conditions: Vec::new(), writes: vec![Write::Put(key, value)] });
    }

    fn check_invariants(&mut self) {
        let now = self.now;
        let mut at: BTreeMap<&Name, &Name> = BTreeMap::new();
        for (name, node) in &self.nodes {
            // A frozen node past its deadline does not count, because its keeper kills everything
            // as soon as it wakes.
            if node.frozen
                && node.term.is_none_or(|(_, deadline)| deadline.is_none_or(|at| at <= now))
            {
                continue;
            }
            for group in node.running.keys() {
                assert!(node.term.is_some(), "{group} runs on {name} without a term");
                if let Some(other) = at.insert(group, name) {
                    panic!("{group} runs on {other} and on {name} at {now:?}");
                }
            }
        }
    }

    // Queries for assertions.

    /// Returns the node that owns a group in the store, and the reason.
    pub fn owner(&self, group: &str) -> (Option<&str>, Option<Why>) {
        match self.register.entries.get(&Key::Owner(name(group))) {
            Some((_, Value::Owner(Owner { node, why, .. }))) => {
                (node.as_deref(), Some(why.clone()))
            }
            _ => (None, None),
        }
    }

    /// Returns the node on which a group runs.
    pub fn runs_on(&self, group: &str) -> Option<&str> {
        self.nodes
            .iter()
            .find(|(_, node)| node.running.contains_key(group))
            .map(|(name, _)| &**name)
    }

    pub fn view(&self, node: &str) -> View {
        self.nodes[node].cluster.view()
    }

    /// Counts the logged events that match the predicate.
    pub fn count_facts(&self, is: impl Fn(&Fact) -> bool) -> usize {
        self.facts.iter().filter(|(_, _, fact)| is(fact)).count()
    }

    /// Counts how often the owner of a group was written.
    pub fn assignments(&self, group: &str) -> usize {
        let key = Key::Owner(name(group));
        self.log.iter().filter(|(_, changes)| changes.iter().any(|(k, _)| *k == key)).count()
    }

    /// Returns when a group was last started.
    pub fn last_start(&self, group: &str) -> Time {
        let starts = self.effects.iter().rev();
        let mut starts =
            starts.filter(|(_, _, e)| matches!(e, Effect::Start { group: g, .. } if &**g == group));
        starts.next().expect("it was started").0
    }
}

impl Node {
    fn watches(&self, key: &Key) -> bool {
        let (Key::Epoch(of) | Key::Beat(of) | Key::Drained(of) | Key::Off(of)) = key else {
            return true;
        };
        self.watched_nodes.as_ref().is_none_or(|nodes| nodes.contains(of))
    }

    fn next_wakeup(&self) -> Option<Time> {
        let inbox = self.inbox.iter().map(|(at, _)| *at).min();
        let keeper = self.term.and_then(|(_, deadline)| deadline).filter(|_| !self.keeper_stopped);
        [inbox, keeper, self.cluster.next_deadline()].into_iter().flatten().min()
    }
}
