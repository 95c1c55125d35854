//! The invariants that are checked after every event, and the record of what has happened.

use crate::plan::{FaultKind, Plan};
use std::collections::BTreeMap;
use std::time::Duration;
use woodward_engine::cluster::register::{Register, Why};
use woodward_engine::cluster::{Epoch, Fact, Group, Key, Name, Request, Transaction, Value, Write};
use woodward_engine::event::ReqId;

/// A change of a group's owner.
#[derive(Clone, Debug)]
pub struct Move {
    /// The time of the move in microseconds.
    pub at: u64,
    pub group: Name,
    pub from: Option<Name>,
    pub to: Option<Name>,
    pub why: Why,
}

/// Checks the invariants and records the history of a run.
pub struct Checker {
    pub violation: Option<String>,
    /// The trace of the run, if tracing is enabled.
    pub trace: Option<Vec<(u64, String)>>,
    pub moves: Vec<Move>,
    /// The number of times that a group was started.
    pub starts: usize,
    nodes: Vec<Name>,
    groups: Vec<Group>,
    /// The highest fencing token with which each group was started, and on which node.
    started: BTreeMap<Name, (Epoch, usize)>,
    /// For each request: the node, the incarnation of its daemon, and the number of responses.
    requests: BTreeMap<ReqId, (usize, u64, u32)>,
    /// Whether the plan has a request that can override the avoidance of a failed node.
    forgiving: bool,
    /// Whether a group has been started since the last check.
    pub started_since_check: bool,
}

impl Checker {
    pub fn new(plan: &Plan) -> Checker {
        let forgiving = |fault: &crate::plan::Fault| {
            matches!(
                &fault.what,
                FaultKind::Ask(
                    _,
                    Request::Forgive { .. } | Request::Start { .. } | Request::Move { .. }
                )
            )
        };
        Checker {
            violation: None,
            trace: None,
            moves: Vec::new(),
            starts: 0,
            nodes: plan.nodes.clone(),
            groups: plan.groups.clone(),
            started: BTreeMap::new(),
            requests: BTreeMap::new(),
            forgiving: plan.faults.iter().any(forgiving),
            started_since_check: false,
        }
    }

    pub fn note(&mut self, at: u64, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push((at, text()));
        }
    }

    pub fn report_violation(&mut self, what: impl FnOnce() -> String) {
        if self.violation.is_none() {
            let what = what();
            if let Some(trace) = &mut self.trace {
                let at = trace.last().map_or(0, |(at, _)| *at);
                trace.push((at, format!("!! {what}")));
            }
            self.violation = Some(what);
        }
    }

    // Requests.

    pub fn record_request(&mut self, id: ReqId, n: usize, life: u64) {
        self.requests.insert(id, (n, life, 0));
    }

    pub fn record_response(&mut self, id: ReqId) {
        let times = self.requests.get_mut(&id).map(|(.., times)| {
            *times += 1;
            *times
        });
        if times != Some(1) {
            self.report_violation(|| format!("request {id:?} is answered {times:?} times"));
        }
    }

    /// Drops the requests to a daemon that has died, because they will get no response.
    pub fn record_daemon_death(&mut self, n: usize, life: u64) {
        self.requests.retain(|_, (of, since, _)| *of != n || *since >= life);
    }

    /// Checks that every request has received a response.
    pub fn check_all_answered(&mut self) {
        if let Some(id) =
            self.requests.iter().find(|(_, (.., times))| *times == 0).map(|(id, _)| *id)
        {
            self.report_violation(|| format!("request {id:?} was never answered"));
        }
    }

    // Starts.

    /// Checks that a group starts on its owner, with a fencing token that has not decreased.
    pub fn check_start(
        &mut self,
        register: &Register,
        n: usize,
        group: &Name,
        epoch: Epoch,
        waking: bool,
    ) {
        let me = self.nodes[n].clone();
        let owner = register.owner(group).map(|(at, owner)| (at, owner.node.clone()));
        if !waking && owner != Some((epoch, Some(me.clone()))) {
            self.report_violation(|| {
                format!("I3: {me} starts {group} with {epoch:?}, and the register says {owner:?}")
            });
        }
        let older =
            |(before, at): &(Epoch, usize)| epoch < *before || (epoch == *before && *at != n);
        if let Some((before, at)) = self.started.get(group).copied().filter(older) {
            let at = self.nodes[at].clone();
            self.report_violation(|| {
                format!("I2: {group} starts on {me} with {epoch:?} after {before:?} on {at}")
            });
        }
        self.started_since_check = true;
        self.starts += 1;
        self.started.insert(group.clone(), (epoch, n));
    }

    /// Forgets the fencing tokens, because the store was restored.
    pub fn forget_tokens(&mut self) {
        self.started.clear();
    }

    // Writes to the store.

    /// Checks a transaction that was applied. `able` lists, for each node, the groups that run
    /// there and can act.
    pub fn check_transaction(
        &mut self,
        at: u64,
        before: &Register,
        transaction: &Transaction,
        n: usize,
        able: &[Vec<Name>],
    ) {
        let me = self.nodes[n].clone();
        for write in &transaction.writes {
            match write {
                Write::Put(Key::Owner(group), Value::Owner(owner)) => {
                    let was = before.owner(group).and_then(|(_, owner)| owner.node.clone());
                    if owner.by != me {
                        self.report_violation(|| {
                            format!("I7: {me} signs the owner of {group} as {}", owner.by)
                        });
                    }
                    if was.is_some() && owner.from != was {
                        self.report_violation(|| {
                            format!("I7: {group} comes from {was:?}, written is {:?}", owner.from)
                        });
                    }
                    if matches!((&owner.why, &owner.node), (Why::Broken(words), None) if words.is_empty())
                    {
                        self.report_violation(|| format!("I7: {group} is broken without a word"));
                    }

                    if let Some(to) = &owner.node {
                        let may =
                            self.groups.iter().any(|g| g.name == *group && g.nodes.contains(to));
                        if !may {
                            self.report_violation(|| {
                                format!("{group} is given to {to}, which is not among its nodes")
                            });
                        }
                    }

                    let runs =
                        was.as_ref().and_then(|was| self.nodes.iter().position(|node| node == was));
                    if was != owner.node && runs.is_some_and(|n| able[n].contains(group)) {
                        self.report_violation(|| {
                            format!("I1: {group} is given away from {was:?} while it runs there")
                        });
                    }
                    if was != owner.node {
                        let group = group.clone();
                        let to = owner.node.clone();
                        let why = owner.why.clone();
                        self.moves.push(Move { at, group, from: was, to, why });
                    }
                }
                Write::Put(Key::Epoch(node), Value::Epoch(member)) => {
                    let earlier = before.member(node).map(|member| member.term);
                    // A node may rewrite its own entry in the same term, to leave cleanly or to
                    // publish a change.
                    let own = member.fenced.is_none() || member.fenced.as_ref() == Some(&me);
                    if earlier.is_some_and(|e| {
                        e > member.term || e == member.term && !(own && *node == me)
                    }) {
                        self.report_violation(|| {
                            format!(
                                "I3: the term of {node} goes from {earlier:?} to {:?}",
                                member.term
                            )
                        });
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks that the event for a broken group gives a reason.
    pub fn check_fact(&mut self, n: usize, fact: &Fact) {
        if let Fact::Broken { group, why } = fact
            && why.is_empty()
        {
            self.report_violation(|| {
                format!("I7: n{} tells that {group} is broken, and not why", n + 1)
            });
        }
    }

    // Running groups.

    /// Checks that no group runs on two nodes, and that `apart` groups share no node. `at_work`
    /// lists the nodes that run each group.
    pub fn check_running(&mut self, at_work: &BTreeMap<Name, Vec<usize>>) {
        for (group, nodes) in at_work {
            if nodes.len() > 1 {
                self.report_violation(|| {
                    format!(
                        "I1: {group} is at work on {:?}",
                        nodes.iter().map(|n| n + 1).collect::<Vec<_>>()
                    )
                });
            }
        }
        for g in 0..self.groups.len() {
            for a in 0..self.groups[g].apart.len() {
                let one = &self.groups[g].name;
                let other = &self.groups[g].apart[a];
                let (Some(mine), Some(theirs)) = (at_work.get(one), at_work.get(other)) else {
                    continue;
                };
                if let Some(n) = mine.iter().find(|n| theirs.contains(n)) {
                    let text =
                        format!("{one} and {other} shall be apart, and are both on n{}", n + 1);
                    self.report_violation(|| text);
                }
            }
        }
    }

    // The number of moves.

    /// Checks that no group returns too early to a node where it gave up, and that the number of
    /// moves is bounded by the faults and the time.
    pub fn check_moves_are_bounded(&mut self, faults: usize, seconds: u64) {
        let mut wrong = None;
        if !self.forgiving {
            let gave_up = |m: &&Move| matches!(m.why, Why::GaveUp(_) | Why::Late);
            for (i, first) in self.moves.iter().enumerate().filter(|(_, m)| gave_up(m)) {
                let again = self.moves[i + 1..]
                    .iter()
                    .filter(|m| m.group == first.group && m.from == first.from);
                let group = self.groups.iter().find(|g| g.name == first.group).expect("known");
                let soonest = group.failure_timeout.mul_f64(0.95);
                if let Some(again) = again.clone().find(gave_up) {
                    let after = Duration::from_micros(again.at - first.at);
                    if after < soonest {
                        wrong = Some(format!(
                            "I8: {} gives up on {:?} again after {after:?}",
                            first.group, first.from
                        ));
                    }
                }
            }
        }

        let each = |group: &Group| {
            self.moves.iter().filter(|m| m.group == group.name && m.to.is_some()).count()
        };
        for group in &self.groups {
            let most = 4 + 3 * faults + seconds as usize / 10;
            if each(group) > most {
                wrong = Some(format!(
                    "I8: {} was moved {} times in {seconds} s by {faults} faults",
                    group.name,
                    each(group)
                ));
            }
        }

        if let Some(wrong) = wrong {
            self.report_violation(|| wrong);
        }
    }
}
