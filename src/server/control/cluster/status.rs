//! The cluster status as one node sees it, in the JSON form that `woodward cluster` shows.
//!
//! It is built from the cluster's published view, without any I/O. Durations are in milliseconds.
//! Timestamps are in milliseconds since the Unix epoch, by the wall clock of the node that wrote
//! them.

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::register::{Destination, Order, Phase, Why};
use woodward_engine::cluster::release::Comparison;
use woodward_engine::cluster::{
    Absence, Fenced, Fencing, Foreseen, Group, HeartbeatStatus, Key, Name, Timing, View,
};
use woodward_model::util::sort::StableSort;

use crate::cluster::fence_checks::FenceCheck;
use crate::cluster::lookup::{heartbeat_status, node_of};
use crate::cluster::messages;
use crate::cluster::store::Seat;
use crate::cluster::store::codec;

/// The cluster status as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster backend that places the groups, if it is not woodward: `pacemaker`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// The node that reports this status.
    pub node: String,
    /// The time of the report, by that node's wall clock.
    pub at: u64,
    /// The latest revision of the cluster state that the node has seen.
    pub revision: u64,
    /// The node's lease, or `None` if it has none.
    pub term: Option<Term>,
    /// Why the node has no lease.
    #[serde(default)]
    pub absence: Option<Away>,
    /// The operator who turned on maintenance mode, in which nothing happens automatically.
    pub maintenance: Option<Word>,
    /// The time left of a pause, during which services keep running without etcd. `None` if the
    /// cluster is not paused.
    #[serde(default)]
    pub pause: Option<u64>,
    /// The members of the etcd cluster.
    pub store: Vec<Member>,
    /// All known nodes, sorted by name.
    pub nodes: Vec<Node>,
    /// All known failover groups, in start order.
    pub groups: Vec<Part>,
    /// The result of the last test of each fence agent.
    #[serde(default)]
    pub agents: Vec<FenceCheck>,
    /// The nodes that differ from the others in settings that must match.
    #[serde(default)]
    pub differ: Vec<String>,
}

/// Why a node has no lease and may not run any group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Away {
    /// etcd does not respond.
    NoStore,
    /// etcd is at an older revision than the node has already seen, because it was restored or
    /// emptied.
    StoreOlder,
    /// etcd was replaced by a different cluster.
    StoreReplaced,
    /// Another active machine has the same node name.
    NameTaken,
    /// The node is about to join.
    Joins,
    /// The node has left the cluster.
    Left,
}

/// A node's lease: its time-limited permission to run failover groups.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Term {
    /// The number of the term, which identifies the lease.
    pub number: u64,
    /// The time until the lease expires if no further heartbeat is confirmed.
    pub left: u64,
}

/// The operator who gave a command, and the reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Word {
    /// The name of the operator.
    pub by: String,
    /// The reason that the operator gave.
    pub text: Option<String>,
}

/// A member of the etcd cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// The address of the member.
    pub member: String,
    /// Whether it was the leader when it was last queried.
    pub leads: bool,
    /// Why the member cannot be used.
    pub fault: Option<String>,
}

/// The state of a node, as the reporting node observes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seen {
    /// Its heartbeats are arriving.
    Alive,
    /// No heartbeat has arrived for its `wait` time.
    Silent,
    /// Another node ended its term, and it has not rejoined.
    Fenced,
    /// It is not a member: it never joined, or it left cleanly.
    Absent,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The name of the node.
    pub name: String,
    /// Its observed state.
    pub state: Seen,
    /// The time since its last heartbeat was seen. `None` if none was ever seen, or if this is the
    /// reporting node.
    pub silent: Option<u64>,
    /// The operator who drained it, if it is drained.
    pub drained: Option<Word>,
    /// The number of its latest term.
    pub term: Option<u64>,
    /// The start of that term, by the node's own wall clock.
    pub joined: Option<u64>,
    /// The node that ended that term.
    pub fenced_by: Option<String>,
    /// The result of powering it off after that: `off`, `tried` or `failed`. `None` if that is not
    /// required, or if another node is responsible.
    #[serde(default)]
    pub power: Option<String>,
    /// Its timing profile: `beat`, `hold` and `wait`.
    pub timing: Option<[u64; 3]>,
    /// The failover groups that it owns.
    pub groups: Vec<String>,
    /// The failover groups whose tree files it has.
    pub trees: Vec<String>,
}

/// The status of one failover group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// The name of the group.
    pub group: String,
    /// The node that owns the group, if any.
    pub node: Option<String>,
    /// The previous owner.
    pub from: Option<String>,
    /// The revision at which the current owner was assigned. It is also the fencing token.
    pub epoch: u64,
    /// The time of the assignment, by the wall clock of the node that made it.
    pub since: u64,
    /// The node that made the assignment.
    pub by: Option<String>,
    /// The reason for the assignment, as a clause.
    pub why: String,
    /// `starting`, `active`, `stopping` or `stopped`. `None` if no phase is known for this epoch,
    /// or if the owner is not alive. A group without a node is `stopped` if it stays down
    /// until an operator starts it.
    pub phase: Option<String>,
    /// The start of that phase, by the owner's wall clock.
    pub phase_since: Option<u64>,
    /// The duration of the group's last start, from taking ownership to being ready.
    pub start_took: Option<u64>,
    /// The duration of the group's last stop.
    pub stop_took: Option<u64>,
    /// An operator's pending request to move the group.
    pub wish: Option<MoveRequest>,
    /// The check of whether a preferred node could run the group, if one is in progress.
    pub probe: Option<Probe>,
    /// What must happen before another node can take the group over, as a clause.
    #[serde(default)]
    pub waits: Option<String>,
    /// The nodes whose version of the tree differs from the reporting node's, or from each
    /// other's.
    #[serde(default)]
    pub differ: Vec<String>,
    /// The nodes in the group's list, most preferred first, with what keeps the group from running
    /// on each.
    pub candidates: Vec<Candidate>,
}

/// An operator's request to move a failover group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The target node, or `None` for any other node. It is `no node` for a request to stop the
    /// group.
    pub to: Option<String>,
    /// The operator who requested the move, and the reason.
    pub by: Word,
}

/// A check, before a failback, of whether a node can run the group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// The node that is checked.
    pub node: String,
    /// Whether the group could run there, or `None` if that is not known yet.
    pub able: Option<bool>,
    /// Why the group could not run there.
    pub why: Option<String>,
}

/// A node that is listed for a failover group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// The name of the node.
    pub node: String,
    /// The reasons why the group cannot run there, as clauses. Empty if it can or already does.
    pub why_not: Vec<String>,
    /// The record of the group giving up on this node, which is avoided for a while afterwards.
    pub avoided: Option<Avoided>,
}

/// The record that a failover group gave up on a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Avoided {
    /// Why the group gave up.
    pub why: String,
    /// When it gave up, by that node's wall clock.
    pub since: u64,
    /// How much longer the node is avoided, by the reporting node's clock.
    pub left: u64,
}

/// The predicted outcome for one failover group if its node fails.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Foretold {
    /// The name of the group.
    pub group: String,
    /// Its current node.
    pub from: String,
    /// The node that it would move to, or `None` if it would stay down.
    pub to: Option<String>,
    /// If it would stay down, why each node cannot take it. Otherwise a note if `to` is only an
    /// estimate or has another release.
    pub why: Option<String>,
    /// Its position in the start order on the new node, starting at 1.
    pub order: usize,
    /// The predicted time from the failure until the group is up again. `None` if its start was
    /// never measured, or if it waits for fencing.
    pub predicted: Option<u64>,
    /// The part of that time that the start takes, based on the last start.
    pub start_took: Option<u64>,
}

impl MoveRequest {
    /// Returns whether this is a request to stop the group.
    pub fn is_stop(&self) -> bool {
        codec::read_destination(self.to.as_deref()) == Destination::Nowhere
    }
}

impl Part {
    /// Returns the failure of the cleanup, if the group is stopped and its stop had one.
    pub fn failed_cleanup(&self) -> Option<String> {
        codec::read_stop(&self.why).failed_cleanup
    }
}

impl From<&Order> for Word {
    fn from(order: &Order) -> Word {
        Word { by: order.by.clone(), text: order.text.clone() }
    }
}

impl From<Absence> for Away {
    fn from(absence: Absence) -> Away {
        match absence {
            Absence::NoStore => Away::NoStore,
            Absence::StoreOlder { revision: 0, .. } => Away::StoreReplaced,
            Absence::StoreOlder { .. } => Away::StoreOlder,
            Absence::NameTaken => Away::NameTaken,
            Absence::Joins => Away::Joins,
            Absence::Left => Away::Left,
        }
    }
}

impl From<Seat> for Member {
    fn from(seat: Seat) -> Member {
        Member { member: seat.member, leads: seat.leads, fault: seat.fault }
    }
}

impl ClusterStatus {
    /// Builds the status from a view. `now` is on the clock that the view uses, and `wall` is in
    /// milliseconds since the Unix epoch.
    pub(crate) fn of(
        view: &View,
        cluster: &str,
        store: Vec<Seat>,
        now: Time,
        wall: u64,
    ) -> ClusterStatus {
        let left = |deadline: Time| ms(deadline.since(now));
        ClusterStatus {
            engine: None,
            cluster: cluster.to_owned(),
            node: view.me.to_string(),
            at: wall,
            revision: view.register.revision,
            term: view.term.map(|(term, deadline)| Term { number: term.0, left: left(deadline) }),
            absence: view.absence.map(Away::from),
            maintenance: view.register.maintenance().map(Word::from),
            pause: view.pause.map(left),
            store: store.into_iter().map(Member::from).collect(),
            nodes: node_names(view).iter().map(|node| node_status(view, node, now)).collect(),
            groups: group_names(view)
                .iter()
                .map(|group| group_status(view, group, now, wall))
                .collect(),
            agents: Vec::new(),
            differ: differing_nodes(view, &Name::default()),
        }
    }

    /// Returns whether the daemon has not heard from etcd since its start, and so does not know
    /// where the groups are.
    pub fn is_unread(&self) -> bool {
        self.engine.is_none() && self.revision == 0
    }

    /// Returns whether a group is up as far as this node can tell: its owner is alive and reports
    /// it as active.
    pub fn is_up(&self, part: &Part) -> bool {
        let node = part.node.as_deref().and_then(|node| self.node(node));
        let own = part.node.as_deref() == Some(&self.node);
        part.phase.as_deref() == Some("active")
            && node.is_some_and(|node| node.state == Seen::Alive)
            && (!own || self.term.is_some())
    }

    /// Returns the failover group with this name.
    pub fn group(&self, name: &str) -> Option<&Part> {
        self.groups.iter().find(|part| part.group == name)
    }

    /// Returns the node with this name.
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

impl Foretold {
    /// Converts the engine's prediction for one group.
    pub(crate) fn of(view: &View, foreseen: &Foreseen) -> Foretold {
        let state = view.register.state(&foreseen.group);
        let why = match &foreseen.to {
            Err(why) => Some(why.clone()),
            Ok(to)
                if view.register.compare_release(&foreseen.group, to, &foreseen.from)
                    != Comparison::Same =>
            {
                Some(format!(
                    "this changes the release, because its files or variables differ on {to}"
                ))
            }
            Ok(_) if view.groups.iter().any(|group| group.name == foreseen.group) => None,
            Ok(to) => Some(format!(
                "this is an estimate, because {} does not have the tree file; run this command on {to} for an exact prediction",
                view.me
            )),
        };
        Foretold {
            group: foreseen.group.to_string(),
            from: foreseen.from.to_string(),
            to: foreseen.to.as_ref().ok().map(Name::to_string),
            why,
            order: foreseen.order,
            predicted: foreseen.predicted,
            start_took: state.and_then(|state| state.start_took),
        }
    }
}

/// Returns the names of all nodes that have joined or that a group lists.
fn node_names(view: &View) -> Vec<Name> {
    let joined = view.register.entries.keys().filter_map(|key| match key {
        Key::Epoch(node) | Key::Drained(node) => Some(node.clone()),
        _ => None,
    });
    let listed = view.groups.iter().flat_map(|group| group.nodes.iter().cloned());
    let mut all: Vec<Name> = joined.chain(listed).chain([view.me.clone()]).collect();
    all.stable_sort();
    all.dedup();
    all
}

/// Returns the names of all groups. Those whose trees are on this node come first, in start order.
fn group_names(view: &View) -> Vec<Name> {
    let mut all: Vec<Name> = view.groups.iter().map(|group| group.name.clone()).collect();
    let owned = view.register.entries.keys().filter_map(|key| match key {
        Key::Owner(group) => Some(group.clone()),
        _ => None,
    });
    for group in owned {
        if !all.contains(&group) {
            all.push(group);
        }
    }
    all
}

/// Returns the observed state of a node and the time since its last heartbeat.
///
/// A node whose heartbeats are missing is not reported as alive. It may still be running, during a
/// pause or because this node is the one cut off, but that cannot be known.
fn observed_state(view: &View, name: &Name, now: Time) -> (Seen, Option<u64>) {
    let timing = view.register.member(name).map_or(Timing::NORMAL, |member| member.timing);
    match heartbeat_status(view, name) {
        _ if *name == view.me && view.term.is_some() => (Seen::Alive, None),
        _ if *name == view.me => (Seen::Absent, None),
        HeartbeatStatus::Fresh { at } if now.since(at) >= timing.wait.min(timing.beat * 10) => {
            (Seen::Silent, Some(ms(now.since(at))))
        }
        HeartbeatStatus::Fresh { at } => (Seen::Alive, Some(ms(now.since(at)))),
        HeartbeatStatus::Silent { at } => (Seen::Silent, Some(ms(now.since(at)))),
        HeartbeatStatus::Fenced => (Seen::Fenced, None),
        HeartbeatStatus::Absent => (Seen::Absent, None),
    }
}

/// Returns the nodes whose version of the tree `of` differs from this node's. With an empty name,
/// compares the settings instead. If this node has no version, the first member is the reference.
fn differing_nodes(view: &View, of: &Name) -> Vec<String> {
    let members = node_names(view).into_iter().filter_map(|node| {
        let member = view.register.member(&node).filter(|member| member.fenced.is_none())?;
        let version = member
            .versions
            .iter()
            .find(|(name, _)| name == of)
            .map(|(_, version)| version.clone())?;
        Some((node, version))
    });
    let members: Vec<(Name, Name)> = members.collect();
    let own = members
        .iter()
        .find(|(node, _)| *node == view.me)
        .or(members.first())
        .map(|(_, own)| own.clone());
    let owner =
        view.register.owner(of).and_then(|(_, owner)| owner.node.as_ref().or(owner.from.as_ref()));
    if let Some(owner) = owner {
        // Releases are compared with the owner's, because only the owner knows which variables are
        // saved.
        let differs =
            |node: &Name| view.register.compare_release(of, node, owner) != Comparison::Same;
        let differs_from_own = |node: &Name| match (differs(node), differs(&view.me)) {
            (true, true) => view.register.compare_release(of, node, &view.me) != Comparison::Same,
            (other, own) => other != own,
        };
        return members
            .iter()
            .filter(|(node, _)| differs_from_own(node))
            .map(|(node, _)| node.to_string())
            .collect();
    }

    let others = members.iter().filter(|(_, version)| Some(version) != own.as_ref());
    others.map(|(node, _)| node.to_string()).collect()
}

/// Describes the fencing that a group is waiting for after its node has died.
fn pending_fencing(view: &View, rules: &Group) -> Option<String> {
    let node = view.register.owner(&rules.name)?.1.node.as_ref()?;
    let ended = view.register.member(node)?.fenced.as_ref().is_some_and(|by| by != node);
    if !ended || rules.fencing == Fencing::None || view.register.maintenance().is_some() {
        return None;
    }
    if view.unconfirmed_owner(rules).is_some() {
        return Some(format!(
            "needs an operator for its failover, because {node} may still have its disk mounted"
        ));
    }

    let why = match view.fences.iter().find(|(of, _)| of == node) {
        Some((_, Fenced::Failed(why))) => format!(" (fencing failed: {why})"),
        _ => String::new(),
    };
    Some(format!("cannot be taken over until {node} is known to be powered off{why}"))
}

fn node_status(view: &View, name: &Name, now: Time) -> Node {
    let member = view.register.member(name);
    let (state, silent) = observed_state(view, name, now);
    let power = view.fences.iter().find(|(node, _)| node == name).map(|(_, fenced)| match fenced {
        Fenced::Off => "off",
        Fenced::Tried => "tried",
        Fenced::Failed(_) => "failed",
    });
    let has = |group: &Name| node_of(view, group) == Some(name);
    let timing = member.map(|member| member.timing);
    Node {
        name: name.to_string(),
        state,
        silent,
        drained: view.register.drained(name).map(Word::from),
        term: member.map(|member| member.term.0),
        joined: member.map(|member| member.since),
        fenced_by: member.and_then(|member| member.fenced.as_ref()).map(Name::to_string),
        power: power.map(str::to_owned),
        timing: timing.map(|timing| [timing.beat, timing.hold, timing.wait].map(ms)),
        groups: group_names(view).iter().filter(|group| has(group)).map(Name::to_string).collect(),
        trees: member
            .map_or(Vec::new(), |member| member.groups.iter().map(Name::to_string).collect()),
    }
}

fn group_status(view: &View, name: &Name, now: Time, wall: u64) -> Part {
    let register = &view.register;
    let rules = view.groups.iter().find(|group| group.name == *name);
    let owned = register.owner(name);
    let owner = owned.map(|(_, owner)| owner);
    let epoch = owned.map_or(0, |(epoch, _)| epoch.0);
    let state = register.state(name);

    // A phase that the owner reported is only valid while the owner is alive.
    let at_work = owner
        .and_then(|owner| owner.node.as_ref())
        .is_none_or(|node| observed_state(view, node, now).0 == Seen::Alive);
    let phase = state.filter(|state| state.epoch.0 == epoch && at_work);
    let is_stopped =
        owner.is_some_and(|owner| owner.node.is_none() && matches!(owner.why, Why::Stopped(_)));
    let shown_phase =
        if is_stopped { Some(Phase::Stopped) } else { phase.map(|state| state.phase) };

    let text = |name: &Option<Name>| name.as_deref().map(str::to_owned);
    Part {
        group: name.to_string(),
        node: owner.and_then(|owner| text(&owner.node)),
        from: owner.and_then(|owner| text(&owner.from)),
        epoch,
        since: owner.map_or(0, |owner| owner.since),
        by: owner.map(|owner| owner.by.to_string()).filter(|by| !by.is_empty()),
        why: match owner {
            Some(owner) if owner.by.is_empty() && owner.node.is_some() => {
                "the reason is unknown until etcd responds".to_owned()
            }
            Some(owner) => messages::why(&owner.why),
            // The revision is 0 only if the cluster state has never been read.
            None if register.revision == 0 => "unknown: etcd has not responded yet".to_owned(),
            None => "it has not been placed yet".to_owned(),
        },
        phase: shown_phase.map(|phase| phase_name(phase).to_owned()),
        phase_since: phase.map(|state| state.since).filter(|since| *since > 0),
        start_took: state.and_then(|state| state.start_took),
        stop_took: state.and_then(|state| state.stop_took),
        wish: register.wish(name).map(|request| MoveRequest {
            to: codec::destination_text(&request.to),
            by: Word::from(&request.order),
        }),
        probe: register.probe(name).map(|probe| Probe {
            node: probe.node.to_string(),
            able: probe.result.as_ref().map(Result::is_ok),
            why: probe.result.as_ref().and_then(|result| result.as_ref().err().cloned()),
        }),
        waits: rules.and_then(|rules| pending_fencing(view, rules)),
        differ: differing_nodes(view, name),
        candidates: rules.map_or(Vec::new(), |rules| candidates(view, rules, wall)),
    }
}

fn candidates(view: &View, rules: &Group, wall: u64) -> Vec<Candidate> {
    let one = |node: &Name| {
        let avoided = view.register.avoid(&rules.name, node).map(|avoid| Avoided {
            why: avoid.why.clone(),
            since: avoid.since,
            left: (avoid.since + ms(rules.failure_timeout)).saturating_sub(wall),
        });
        Candidate { node: node.to_string(), why_not: view.why_not(&rules.name, node), avoided }
    };
    rules.nodes.iter().map(one).collect()
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Starting => "starting",
        Phase::Active => "active",
        Phase::Stopping => "stopping",
        Phase::Stopped => "stopped",
    }
}

fn ms(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
