//! The scenario that a seed generates: a cluster, its groups, and a schedule of faults.

use crate::cluster_world::{group, name};
use crate::failsafe;
use crate::random::Random;
use std::fmt;
use std::time::Duration;
use woodward_engine::cluster::group::{Failback, FailbackConditions, Fencing};
use woodward_engine::cluster::register::Order;
use woodward_engine::cluster::{Group, Name, Request, Timing};

/// Everything that is chosen at random before a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed for the random choices during the run, such as delays and losses.
    pub seed: u64,
    pub nodes: Vec<Name>,
    /// Parts per million by which each node's clock is fast.
    pub rates: Vec<i64>,
    pub timing: Timing,
    pub groups: Vec<Group>,
    /// The milliseconds that each group takes to start and to stop.
    pub durations: Vec<(u64, u64)>,
    /// The faults, sorted by time.
    pub faults: Vec<Fault>,
    /// The time in milliseconds at which all faults have ended.
    pub heal: u64,
    /// The length of the whole run in milliseconds.
    pub end: u64,
    pub failsafe: failsafe::Setup,
    /// The stop time that leases cover at a shutdown, if they do.
    pub stop_time: Option<Duration>,
    /// Whether each group mounts a disk.
    pub has_disks: bool,
    /// Whether the nodes report their mounts, which they cannot do for a disk that only a hook
    /// knows.
    pub reports_disks: bool,
}

/// A fault or an operator's request, with its time.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The start, in milliseconds after the beginning of the run.
    pub at: u64,
    /// The duration in milliseconds.
    pub lasts: u64,
    pub what: FaultKind,
}

/// The kind of a fault. A `usize` is the index of a node or a group.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultKind {
    /// The whole host freezes.
    Freeze(usize),
    /// The daemon stalls.
    Nap(usize),
    /// The keeper stalls.
    KeeperNap(usize),
    /// The host is powered off.
    Power(usize),
    /// The daemon dies, and is restarted when the fault ends.
    Death(usize),
    /// The keeper dies, together with the daemon and all services.
    KeeperDeath(usize),
    /// The node's requests are lost.
    Deaf(usize),
    /// The responses to the node are lost.
    Mute(usize),
    /// The node is partitioned in both directions.
    Away(usize),
    /// Failsafe messages from the first node to the second are lost. The faults above lose only the
    /// store's.
    Cut(usize, usize),
    /// Failsafe messages to the node take this many milliseconds longer.
    Lag(usize, u64),
    /// On the first node, the list of the group (second index) lacks the last node.
    Unlisted(usize, usize, usize),
    /// On the node, `failsafe` is off for the group (second index).
    FailsafeOff(usize, usize),
    /// The store responds to no node.
    StoreAway,
    /// The store has an outage, and is then restored from an earlier backup.
    Restored,
    /// Like `Restored`, but the restore raises the revision of the store.
    Bumped,
    /// This percentage of the node's messages is lost.
    Loss(usize, u64),
    /// The node's messages take up to this many milliseconds longer.
    Slow(usize, u64),
    /// The node's watch breaks.
    Tear(usize),
    /// The node's watch delivers nothing.
    Stall(usize),
    /// The group gives up wherever it runs.
    GiveUp(usize),
    /// An operator stops the group on the node that runs it.
    Stopped(usize),
    /// The group (first index) gives up each time it is started on the node (second index).
    Bad(usize, usize),
    /// The group's starts take this many times longer.
    Late(usize, u64),
    /// The group's processes do not exit when it is stopped.
    Stuck(usize),
    /// Every unmount on the node fails.
    BusyDisks(usize),
    /// An operator mounts the group's disk on the node.
    ManualMount(usize, usize),
    /// A child of the group is restarted.
    Restarted(usize),
    /// The node's wall clock jumps by this many milliseconds.
    Wall(usize, i64),
    /// An operator sends a request to the node.
    Ask(usize, Request),
}

/// The kinds of faults that a run may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultMix {
    /// Faults of all kinds.
    All,
    /// Nothing freezes or stalls, so the invariants must hold at every instant, without exception.
    Awake,
    /// Only tree failures, requests and power losses; the network works.
    Calm,
    /// Only network links that flap.
    Flapping,
    /// Faults of all kinds, in failsafe mode.
    Failsafe,
    /// Faults of all kinds, and shutdowns that take the store away.
    Shutdowns,
    /// Faults of all kinds except restores, and disks that cannot be unmounted.
    Disks,
    /// Like `Disks`, with declared disks that operators also mount, and with the leases of
    /// shutdowns.
    ManualMounts,
    /// Like `Disks` or `ManualMounts`, without fence agents, and with operators who confirm that a
    /// host is off.
    UnfencedDisks,
}

impl Plan {
    /// Generates the plan for a seed.
    pub fn new(seed: u64, mix: FaultMix) -> Plan {
        if mix == FaultMix::Failsafe {
            return failsafe::random_plan(seed);
        }
        if mix == FaultMix::Disks {
            let base = if seed.is_multiple_of(2) { FaultMix::All } else { FaultMix::Calm };
            return Plan::new(seed, base).with_disks();
        }
        if mix == FaultMix::ManualMounts {
            return Plan::new(seed, FaultMix::Disks).with_manual_mounts();
        }
        if mix == FaultMix::UnfencedDisks {
            let base = if seed % 4 < 2 { FaultMix::Disks } else { FaultMix::ManualMounts };
            return Plan::new(seed, base).without_fence_agents();
        }
        if mix == FaultMix::Shutdowns {
            let base = if seed.is_multiple_of(2) { FaultMix::Awake } else { FaultMix::Failsafe };
            return Plan::new(seed, base).with_shutdowns();
        }

        let mut r = Random::new(seed);
        let r = &mut r;
        let n = 2 + r.below(4);
        let nodes: Vec<Name> = (1..=n).map(|n| name(&format!("n{n}"))).collect();
        let timing = r.pick(&[Timing::FAST, Timing::NORMAL, Timing::millis(150, 600, 800)]);
        let g = 1 + r.below(8);
        let names: Vec<Name> = (1..=g).map(|g| name(&format!("g{g}"))).collect();
        let groups: Vec<Group> = (0..g).map(|at| random_group(r, at, &names, &nodes)).collect();
        let durations =
            (0..g).map(|_| (20 + r.below(2000) as u64, 10 + r.below(800) as u64)).collect();
        let rates = (0..n).map(|_| r.below(40_001) as i64 - 20_000).collect();

        let heal = 15_000 + r.below(25_000) as u64;
        let mut faults: Vec<Fault> =
            (0..r.below(14)).map(|_| random_fault(r, mix, heal, n, &names, &nodes)).collect();
        // A backup from before a pause has no record of the pause, so a node that starts fresh
        // afterwards cannot know about it.
        if faults.iter().any(|fault| fault.what == FaultKind::Restored) {
            faults.retain(|fault| !matches!(fault.what, FaultKind::Ask(_, Request::Pause { .. })));
        }
        faults.sort_by_key(|fault| fault.at);

        Plan {
            seed,
            nodes,
            rates,
            timing,
            groups,
            durations,
            faults,
            heal,
            end: heal + 70_000,
            failsafe: failsafe::Setup::default(),
            stop_time: None,
            has_disks: false,
            reports_disks: false,
        }
    }

    /// Keeps the disks of some nodes busy, while those nodes are drained and then restart or lose
    /// their lease.
    fn with_disks(mut self) -> Plan {
        let r = &mut Random::new(self.seed);
        // A backup may name an earlier owner, and no node then knows which one has to be fenced.
        self.faults.retain(|fault| fault.what != FaultKind::Restored);

        for _ in 0..2 {
            let n = r.below(self.nodes.len());
            let at = 3000 + r.below(self.heal as usize - 12_000) as u64;
            let lasts = r.below((self.heal - at) as usize) as u64;
            self.faults.push(Fault { at, lasts, what: FaultKind::BusyDisks(n) });

            let drain = Request::Drain { node: self.nodes[n].clone(), order: Order::default() };
            let first = [FaultKind::Ask(n, drain), FaultKind::GiveUp(r.below(self.groups.len()))];
            let second = [
                FaultKind::Death(n),
                FaultKind::KeeperDeath(n),
                FaultKind::Away(n),
                FaultKind::StoreAway,
            ];
            for what in [r.pick(&first), r.pick(&second)] {
                self.faults.push(Fault {
                    at: at + r.below(4000) as u64,
                    lasts: r.below(4000) as u64,
                    what,
                });
            }
        }

        self.faults.sort_by_key(|fault| fault.at);
        Plan { has_disks: true, ..self }
    }

    /// Leaves every takeover to an operator. Hosts with busy disks lose the store for longer than
    /// their lease, and some are then powered off and confirmed.
    fn without_fence_agents(mut self) -> Plan {
        for group in &mut self.groups {
            group.fencing = if group.nodes.len() > 1 { Fencing::Manual } else { Fencing::None };
        }

        let r = &mut Random::new(self.seed.rotate_left(32));
        let wait = self.timing.wait.as_millis() as u64;
        for _ in 0..2 {
            let n = r.below(self.nodes.len());
            let at = 3000 + r.below(self.heal as usize - 14_000) as u64;
            self.faults.push(Fault { at, lasts: 8000, what: FaultKind::BusyDisks(n) });
            self.faults.push(Fault { at, lasts: wait + 3000, what: FaultKind::Away(n) });

            if r.chance(50) {
                let at = at + wait + 2000;
                let node = self.nodes[n].clone();
                let confirm = Request::Confirm { node, order: Order::default() };
                let what = FaultKind::Ask((n + 1) % self.nodes.len(), confirm);
                self.faults.push(Fault { at, lasts: 3000, what: FaultKind::Power(n) });
                self.faults.push(Fault { at: at + r.below(1000) as u64 + 1, lasts: 0, what });
            }
        }

        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    /// Mounts some disks manually, shortly before their groups need a node.
    fn with_manual_mounts(mut self) -> Plan {
        let r = &mut Random::new(!self.seed);
        for _ in 0..4 {
            let (g, n) = (r.below(self.groups.len()), r.below(self.nodes.len()));
            let at = 3000 + r.below(self.heal as usize - 12_000) as u64;
            self.faults.push(Fault {
                at,
                lasts: r.below(8000) as u64,
                what: FaultKind::ManualMount(g, n),
            });

            let other = r.below(self.nodes.len());
            let what = r.pick(&[
                FaultKind::GiveUp(g),
                FaultKind::Power(other),
                FaultKind::Ask(other, Request::Leave),
            ]);
            self.faults.push(Fault {
                at: at + r.below(300) as u64,
                lasts: r.below(4000) as u64,
                what,
            });
        }

        self.faults.sort_by_key(|fault| fault.at);
        Plan { reports_disks: true, stop_time: Some(Duration::from_secs(3)), ..self }
    }

    /// Makes most nodes shut down at about the time at which the store, or one node's link to it,
    /// fails.
    fn with_shutdowns(mut self) -> Plan {
        let r = &mut Random::new(self.seed);
        let at = 4000 + r.below(5000) as u64;

        for n in 0..self.nodes.len() {
            let leave = Fault {
                at: at + r.below(600) as u64,
                lasts: 0,
                what: FaultKind::Ask(n, Request::Leave),
            };
            self.faults.extend((r.below(3) > 0).then_some(leave));
        }
        let what = if r.below(2) == 0 {
            FaultKind::StoreAway
        } else {
            FaultKind::Away(r.below(self.nodes.len()))
        };
        self.faults.push(Fault { at: at + r.below(600) as u64, lasts: 5000, what });

        self.faults.sort_by_key(|fault| fault.at);
        Plan { stop_time: Some(Duration::from_secs(3)), ..self }
    }
}

fn random_group(r: &mut Random, at: usize, names: &[Name], nodes: &[Name]) -> Group {
    let mut of = nodes.to_vec();
    for i in (1..of.len()).rev() {
        of.swap(i, r.below(i + 1));
    }
    // Some groups may run on only some of the nodes, but always on at least two.
    of.truncate(2.max(of.len() - r.below(2)));

    let mut group = group(&names[at], &of);
    group.failback = match r.below(3) {
        0 => Failback::Manual,
        1 => Failback::Never,
        _ => Failback::Earned(FailbackConditions {
            steady: Duration::from_millis(1000 + r.below(8000) as u64),
            quiet: Duration::from_millis(r.below(8000) as u64),
            flap: Duration::from_millis(r.below(15_000) as u64),
            probe: r.chance(30),
        }),
    };
    group.fencing = r.pick(&[
        Fencing::None,
        Fencing::None,
        Fencing::None,
        Fencing::BestEffort,
        Fencing::Required,
    ]);
    group.failure_timeout = Duration::from_millis(5_000 + r.below(10_000) as u64);
    group.start_within = if r.chance(50) { Some(Duration::from_millis(5000)) } else { None };
    group.priority = r.below(4) as i32;
    group.prepares = at == 1;

    if at > 0 && r.chance(25) {
        let other = names[r.below(at)].clone();
        if r.chance(50) { group.with.push(other) } else { group.apart.push(other) }
    }
    group
}

fn random_fault(
    r: &mut Random,
    mix: FaultMix,
    heal: u64,
    n: usize,
    groups: &[Name],
    nodes: &[Name],
) -> Fault {
    let node = r.below(n);
    let g = r.below(groups.len());
    let at = 3000 + r.below(heal as usize - 3000) as u64;
    let lasts = if r.chance(60) { r.below(6000) as u64 } else { r.below(25_000) as u64 };
    let lasts = lasts.min(heal - at.min(heal));

    let what = loop {
        let what = match r.below(25) {
            24 => FaultKind::Restored,
            0 => FaultKind::Freeze(node),
            1 => FaultKind::Nap(node),
            2 => FaultKind::KeeperNap(node),
            3 => FaultKind::Power(node),
            4 => FaultKind::Death(node),
            5 => FaultKind::KeeperDeath(node),
            6 => FaultKind::Deaf(node),
            7 => FaultKind::Mute(node),
            8 => FaultKind::Away(node),
            9 => FaultKind::StoreAway,
            10 => FaultKind::Loss(node, 10 + r.below(80) as u64),
            11 => FaultKind::Slow(node, 50 + r.below(3000) as u64),
            12 => FaultKind::Tear(node),
            13 => FaultKind::Stall(node),
            14 => FaultKind::GiveUp(g),
            15 => FaultKind::Bad(g, node),
            16 => FaultKind::Late(g, 2 + r.below(10) as u64),
            17 => FaultKind::Stuck(g),
            18 => FaultKind::Restarted(g),
            19 => FaultKind::Wall(node, r.below(7_200_000) as i64 - 3_600_000),
            _ => FaultKind::Ask(node, random_request(r, groups, nodes)),
        };

        let fits = match mix {
            FaultMix::All
            | FaultMix::Failsafe
            | FaultMix::Shutdowns
            | FaultMix::Disks
            | FaultMix::ManualMounts
            | FaultMix::UnfencedDisks => true,
            FaultMix::Awake => {
                !matches!(what, FaultKind::Freeze(_) | FaultKind::Nap(_) | FaultKind::KeeperNap(_))
            }
            FaultMix::Calm => matches!(
                what,
                FaultKind::GiveUp(_)
                    | FaultKind::Bad(..)
                    | FaultKind::Late(..)
                    | FaultKind::Restarted(_)
                    | FaultKind::Ask(..)
                    | FaultKind::Power(_)
            ),
            FaultMix::Flapping => matches!(
                what,
                FaultKind::Deaf(_) | FaultKind::Mute(_) | FaultKind::Away(_) | FaultKind::Loss(..)
            ),
        };
        if fits {
            break what;
        }
    };

    match what {
        // A restore takes longer than any lease.
        FaultKind::Restored => Fault {
            at: at.min(heal - 4000),
            lasts: lasts.max(4000).min(heal - at.min(heal - 4000)),
            what,
        },
        what => Fault { at, lasts, what },
    }
}

fn random_request(r: &mut Random, groups: &[Name], nodes: &[Name]) -> Request {
    let group = r.pick(groups);
    let node = r.pick(nodes);
    let order = Order { by: "somebody".into(), text: None };
    match r.below(12) {
        10 => Request::Pause { lasts: Duration::from_millis(1000 + r.below(9000) as u64), order },
        11 => Request::Remove { node },
        0..=2 => Request::Move { group, to: if r.chance(30) { None } else { Some(node) }, order },
        3 | 4 => Request::Drain { node, order },
        5 => Request::Undrain { node },
        6 => Request::Maintain { on: r.chance(50), order },
        7 => Request::Forgive { group, node: if r.chance(50) { None } else { Some(node) } },
        8 if node != nodes[0] => Request::Stop { group, order },
        8 => Request::Start { group },
        _ => Request::Leave,
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        writeln!(f, "nodes {:?}, {:?}, {:?}", self.nodes, self.timing, self.failsafe)?;
        for (group, takes) in self.groups.iter().zip(&self.durations) {
            writeln!(f, "{group:?} takes {takes:?}")?;
        }
        for fault in &self.faults {
            writeln!(f, "{:>8} {:?} for {} ms", fault.at, fault.what, fault.lasts)?;
        }
        writeln!(f, "{:>8} healed", self.heal)
    }
}
