//! What one node knows of its cluster, as JSON: what `woodward cluster` shows.
//!
//! Made of the view the cluster has published; nothing here asks anybody. Times are milliseconds; moments are by the wall
//! clock, since 1970, of whoever wrote them.

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::register::{Order, Phase};
use woodward_engine::cluster::{Absence, Fenced, Fencing, Foreseen, Group, Key, Name, Sight, Timing, View};

use crate::cluster::looks::Look;
use crate::cluster::messages;
use crate::store::Seat;

/// A cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sheet {
    /// Who places the groups, if not woodward: `pacemaker`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<String>,
    /// Name of the cluster.
    pub cluster: String,
    /// Who says so.
    pub node: String,
    /// When, by its wall clock.
    pub at: u64,
    /// Up to which revision of the register.
    pub revision: u64,
    /// Its right to run groups; null: it has none.
    pub term: Option<Term>,
    /// Why it has none.
    #[serde(default)]
    pub absence: Option<Away>,
    /// Who wants nothing to happen by itself.
    pub maintenance: Option<Word>,
    /// For how long services run on without the store, by that word; null: they do not.
    #[serde(default)]
    pub pause: Option<u64>,
    /// Members of the store.
    pub store: Vec<Member>,
    /// All nodes that are known, in the order of their names.
    pub nodes: Vec<Node>,
    /// All groups that are known, in the order in which they start.
    pub groups: Vec<Part>,
    /// What came of the last look at each fence agent.
    #[serde(default)]
    pub agents: Vec<Look>,
    /// Nodes whose settings differ from those of others where they should not.
    #[serde(default)]
    pub differ: Vec<String>,
}

/// Why a node may run nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Away {
    /// The store does not answer.
    NoStore,
    /// It is older than what was seen of it: restored, or emptied.
    StoreOlder,
    /// It is another one than before.
    StoreReplaced,
    /// Another machine has this node's name, and is at work.
    NameTaken,
    /// It joins in a moment.
    Joins,
    /// It has left.
    Left,
}

/// The right to run groups.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Term {
    /// Its number.
    pub number: u64,
    /// Left of it, if no further beat is confirmed.
    pub left: u64,
}

/// A person's word.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Word {
    /// Who asked for it.
    pub by: String,
    /// The reason that was given with it.
    pub text: Option<String>,
}

/// A member of the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Its address.
    pub member: String,
    /// It led the store when it was last asked.
    pub leads: bool,
    /// Why it cannot be used.
    pub fault: Option<String>,
}

/// What is seen of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seen {
    /// Its beats come.
    Alive,
    /// They do not, for its `wait`.
    Silent,
    /// Its term was ended by another node, and it has not joined anew.
    Fenced,
    /// It is no member: it has never joined, or left in order.
    Absent,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// What is seen of it.
    pub state: Seen,
    /// Since its last beat was seen to change; null: it was never seen, or is the one that says so.
    pub silent: Option<u64>,
    /// Who drained it.
    pub drained: Option<Word>,
    /// Its last term.
    pub term: Option<u64>,
    /// When that began, by its wall clock.
    pub joined: Option<u64>,
    /// Who ended that term.
    pub fenced_by: Option<String>,
    /// What is known of its power after that: `off`, `tried`, `failed`; null: nobody has to see to it, or another node does.
    #[serde(default)]
    pub power: Option<String>,
    /// Its rhythm: `beat`, `hold`, `wait`.
    pub timing: Option<[u64; 3]>,
    /// The groups it has.
    pub groups: Vec<String>,
    /// The groups whose trees it has.
    pub trees: Vec<String>,
}

/// A group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// Its name.
    pub group: String,
    /// Who has it; null: nobody.
    pub node: Option<String>,
    /// Who had it before.
    pub from: Option<String>,
    /// Since which revision: its fencing token.
    pub epoch: u64,
    /// Since when, by the wall clock of who decided it.
    pub since: u64,
    /// Who decided it.
    pub by: Option<String>,
    /// Why, in a clause.
    pub why: String,
    /// `starting`, `active`, `stopping`, `stopped`; null: not known of this epoch, or its node is not at work.
    pub phase: Option<String>,
    /// Since when it is in that phase, by the owner's wall clock.
    pub phase_since: Option<u64>,
    /// What its last start took, from ownership to ready.
    pub start_took: Option<u64>,
    /// What its last stop took.
    pub stop_took: Option<u64>,
    /// Where a person wants it.
    pub wish: Option<Wish>,
    /// A better node that is asked whether it could run it, and what it says.
    pub probe: Option<Probe>,
    /// What it waits for before another node takes it over, in a clause.
    #[serde(default)]
    pub waits: Option<String>,
    /// Nodes that have other versions of its tree than this one, or than each other.
    #[serde(default)]
    pub differ: Vec<String>,
    /// Of each node of its list, best first, what keeps it from running there.
    pub candidates: Vec<Candidate>,
}

/// A person wants a group elsewhere.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Wish {
    /// Where; null: anywhere else.
    pub to: Option<String>,
    /// Who asked for it, and why.
    pub by: Word,
}

/// A failback is being tried out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// On which node.
    pub node: String,
    /// Whether it could run there; null: not known yet.
    pub able: Option<bool>,
    /// Why not.
    pub why: Option<String>,
}

/// A node that may run a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// Its name.
    pub node: String,
    /// Clauses about it; empty: it could, or does.
    pub why_not: Vec<String>,
    /// The group has given up there: since when, and for how long it is avoided.
    pub avoided: Option<Avoided>,
}

/// A group has given up on a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Avoided {
    /// Its last words.
    pub why: String,
    /// When, by that node's wall clock.
    pub since: u64,
    /// Left of the time for which it is avoided, by the clock of who says so.
    pub left: u64,
}

/// What would become of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Foretold {
    /// Name of the group.
    pub group: String,
    /// Where it is.
    pub from: String,
    /// Where it would go; null: it would stay down.
    pub to: Option<String>,
    /// Of each node why not, if it would stay down.
    pub why: Option<String>,
    /// Its place among those that start there, from 1.
    pub order: usize,
    /// From the death of its node until it is up elsewhere; null: its start was never measured, or it waits for fencing.
    pub predicted: Option<u64>,
    /// Of that, what its last start took.
    pub start_took: Option<u64>,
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

impl Sheet {
    /// The sheet of a view. `now` is the clock of the view's times, `wall` milliseconds since 1970.
    pub fn of(view: &View, cluster: &str, store: Vec<Seat>, now: Time, wall: u64) -> Sheet {
        let left = |deadline: Time| ms(deadline.since(now));
        Sheet {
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
            nodes: nodes(view).iter().map(|node| one_node(view, node, now)).collect(),
            groups: groups(view).iter().map(|group| one_group(view, group, now, wall)).collect(),
            agents: Vec::new(),
            differ: differ(view, &Name::default()),
        }
    }

    /// Whether a group is up, as far as this node can know: its node is at work and says so.
    pub fn is_up(&self, part: &Part) -> bool {
        let node = part.node.as_deref().and_then(|node| self.node(node));
        let own = part.node.as_deref() == Some(&self.node);
        part.phase.as_deref() == Some("active")
            && node.is_some_and(|node| node.state == Seen::Alive)
            && (!own || self.term.is_some())
    }

    /// A group by its name.
    pub fn group(&self, name: &str) -> Option<&Part> {
        self.groups.iter().find(|part| part.group == name)
    }

    /// A node by its name.
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

impl Foretold {
    /// What a view foresees of a group.
    pub fn of(view: &View, foreseen: &Foreseen) -> Foretold {
        let state = view.register.state(&foreseen.group);
        Foretold {
            group: foreseen.group.to_string(),
            from: foreseen.from.to_string(),
            to: foreseen.to.as_ref().ok().map(Name::to_string),
            why: foreseen.to.as_ref().err().cloned(),
            order: foreseen.order,
            predicted: foreseen.predicted,
            start_took: state.and_then(|state| state.start_took),
        }
    }
}

/// All names of nodes: those that have joined, and those that groups name.
fn nodes(view: &View) -> Vec<Name> {
    let joined = view.register.entries.keys().filter_map(|key| match key {
        Key::Epoch(node) | Key::Drained(node) => Some(node.clone()),
        _ => None,
    });
    let listed = view.groups.iter().flat_map(|group| group.nodes.iter().cloned());
    let mut all: Vec<Name> = joined.chain(listed).chain([view.me.clone()]).collect();
    all.sort();
    all.dedup();
    all
}

/// All names of groups: those whose trees are here, in the order in which they start; then the others.
fn groups(view: &View) -> Vec<Name> {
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

/// What is seen of a node, and since when no beat of it was. One whose beats do not come may run on, in a pause, or because this
/// node is the one that hears nothing: nobody knows, and it is not called alive.
fn seen(view: &View, name: &Name, now: Time) -> (Seen, Option<u64>) {
    let sight = view.seen.iter().find(|(node, _)| node == name).map_or(Sight::Absent, |(_, sight)| *sight);
    let timing = view.register.member(name).map_or(Timing::NORMAL, |member| member.timing);
    match sight {
        _ if *name == view.me && view.term.is_some() => (Seen::Alive, None),
        _ if *name == view.me => (Seen::Absent, None),
        Sight::Fresh { at } if now.since(at) >= timing.wait.min(timing.beat * 10) => {
            (Seen::Silent, Some(ms(now.since(at))))
        }
        Sight::Fresh { at } => (Seen::Alive, Some(ms(now.since(at)))),
        Sight::Silent { at } => (Seen::Silent, Some(ms(now.since(at)))),
        Sight::Fenced => (Seen::Fenced, None),
        Sight::Absent => (Seen::Absent, None),
    }
}

/// Nodes that say something else than this one of the text of a tree, or, without a name, of their settings; all of them if this one
/// says nothing of it.
fn differ(view: &View, of: &Name) -> Vec<String> {
    let members = nodes(view).into_iter().filter_map(|node| {
        let member = view.register.member(&node).filter(|member| member.fenced.is_none())?;
        let version =
            member.versions.iter().find(|(name, _)| name == of).map(|(_, version)| version.clone())?;
        Some((node, version))
    });
    let members: Vec<(Name, Name)> = members.collect();
    let own =
        members.iter().find(|(node, _)| *node == view.me).or(members.first()).map(|(_, own)| own.clone());
    let others = members.iter().filter(|(_, version)| Some(version) != own.as_ref());
    others.map(|(node, _)| node.to_string()).collect()
}

/// What a group waits for whose node is dead.
fn waits(view: &View, rules: &Group) -> Option<String> {
    let node = view.register.owner(&rules.name)?.1.node.as_ref()?;
    let ended = view.register.member(node)?.fenced.as_ref().is_some_and(|by| by != node);
    if !ended || rules.fencing == Fencing::None || view.register.maintenance().is_some() {
        return None;
    }
    let why = match view.fences.iter().find(|(of, _)| of == node) {
        Some((_, Fenced::Failed(why))) => format!(": {why}"),
        _ => String::new(),
    };
    Some(format!("waits for fencing of {node}{why}"))
}

fn one_node(view: &View, name: &Name, now: Time) -> Node {
    let member = view.register.member(name);
    let (state, silent) = seen(view, name, now);
    let power = view.fences.iter().find(|(node, _)| node == name).map(|(_, fenced)| match fenced {
        Fenced::Off => "off",
        Fenced::Tried => "tried",
        Fenced::Failed(_) => "failed",
    });
    let has =
        |group: &Name| view.register.owner(group).is_some_and(|(_, owner)| owner.node.as_ref() == Some(name));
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
        groups: groups(view).iter().filter(|group| has(group)).map(Name::to_string).collect(),
        trees: member.map_or(Vec::new(), |member| member.groups.iter().map(Name::to_string).collect()),
    }
}

fn one_group(view: &View, name: &Name, now: Time, wall: u64) -> Part {
    let register = &view.register;
    let rules = view.groups.iter().find(|group| group.name == *name);
    let owned = register.owner(name);
    let owner = owned.map(|(_, owner)| owner);
    let epoch = owned.map_or(0, |(epoch, _)| epoch.0);
    let state = register.state(name);
    // What a node has said of a group is true as long as it is at work.
    let at_work =
        owner.and_then(|owner| owner.node.as_ref()).is_none_or(|node| seen(view, node, now).0 == Seen::Alive);
    let phase = state.filter(|state| state.epoch.0 == epoch && at_work);
    let text = |name: &Option<Name>| name.as_deref().map(str::to_owned);
    Part {
        group: name.to_string(),
        node: owner.and_then(|owner| text(&owner.node)),
        from: owner.and_then(|owner| text(&owner.from)),
        epoch,
        since: owner.map_or(0, |owner| owner.since),
        by: owner.map(|owner| owner.by.to_string()),
        why: match owner {
            Some(owner) => messages::why(&owner.why),
            // A register that was read has one.
            None if register.revision == 0 => "unknown: etcd has not responded yet".to_owned(),
            None => "it has not been placed yet".to_owned(),
        },
        phase: phase.map(|state| word(state.phase).to_owned()),
        phase_since: phase.map(|state| state.since),
        start_took: state.and_then(|state| state.start_took),
        stop_took: state.and_then(|state| state.stop_took),
        wish: register.wish(name).map(|wish| Wish { to: text(&wish.to), by: Word::from(&wish.order) }),
        probe: register.probe(name).map(|probe| Probe {
            node: probe.node.to_string(),
            able: probe.result.as_ref().map(Result::is_ok),
            why: probe.result.as_ref().and_then(|result| result.as_ref().err().cloned()),
        }),
        waits: rules.and_then(|rules| waits(view, rules)),
        differ: differ(view, name),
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

fn word(phase: Phase) -> &'static str {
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
