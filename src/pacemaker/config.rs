//! What Pacemaker is told of a tree: its resource with time-outs above the tree's own, its addresses, its places.
//!
//! | `[failover]` | Pacemaker |
//! |---|---|
//! | `nodes`, best first | a rule that bars all others, and a score for each that falls |
//! | `address` | `IPaddr2` in one group with the tree, started after it and stopped before it |
//! | `failback` | stickiness above every score: it stays where it is until somebody moves it |
//! | giving up | `migration-threshold=1`: the next node; `failure_timeout` as `failure-timeout` |
//! | `with`, `apart` | colocation |
//! | `fencing` | a stonith resource for each node that an agent covers; its options have to be filled in |
//!
//! Cluster properties belong to the site and are never set.

use std::path::Path;
use std::time::Duration;

use super::AGENT;
use crate::plan::failover::{Agent, Failover};
use crate::plan::{Plan, outline};

/// Above the sum of all scores: no tree goes back by itself, in the middle of the day.
const STICKINESS: &str = "1000";
/// A start or stop without a limit of its own is given so long.
const UNLIMITED: Duration = Duration::from_secs(3600);
/// What a start and a stop need beside the services.
const MARGIN: Duration = Duration::from_secs(30);

/// What failover relies on. The site configures it, because it affects every resource of the cluster.
const REQUIREMENTS: &str = "cluster properties are left as they are: failover needs working fencing and a quorum policy other than ignore";

/// Everything Pacemaker is told of one tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The tree's name, which is that of its group of resources.
    pub group: String,
    /// Always empty: woodward does not set properties of the whole cluster.
    pub properties: Vec<(&'static str, &'static str)>,
    /// One for each node that a fence agent of the tree covers.
    pub fences: Vec<Primitive>,
    /// The tree and what goes with it, in start order.
    pub members: Vec<Primitive>,
    /// Meta attributes of the group.
    pub meta: Vec<(&'static str, String)>,
    /// Where it runs.
    pub constraints: Vec<Constraint>,
    /// What a person has to do or to know.
    pub notes: Vec<String>,
}

/// A resource.
#[derive(Clone, Debug, PartialEq)]
pub struct Primitive {
    /// Its name.
    pub id: String,
    /// `class:provider:type`, or `stonith:type`.
    pub agent: String,
    /// Its parameters.
    pub params: Vec<(String, String)>,
    /// Its operations.
    pub operations: Vec<Operation>,
}

/// An operation of a resource; times in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// `start`, `stop`, `monitor`.
    pub name: &'static str,
    /// How often; 0: when it is due.
    pub interval: u64,
    /// How long it may take.
    pub timeout: u64,
}

/// Where a group runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Constraint {
    /// On this node rather than on one with a lower score.
    Prefers {
        /// Name of the node.
        node: String,
        /// How much.
        score: usize,
    },
    /// On none but these.
    Only(Vec<String>),
    /// On the node of another group, or never there.
    Beside {
        /// The other group.
        other: String,
        /// Never there.
        apart: bool,
    },
}

impl Config {
    /// Of a tree whose file lies at `file` on the nodes.
    pub fn of(plan: &Plan, file: &Path, vars: &[(String, String)]) -> Config {
        let group = name(&plan.tree.id);
        let failover = plan.pacemaker.as_ref().or(plan.failover.as_ref());
        let mut notes = Vec::new();
        let (start, stop) = times(plan, &mut notes);
        let mut params = vec![("tree".to_owned(), file.display().to_string())];
        if !vars.is_empty() {
            let vars: Vec<String> = vars.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,+@%=".contains(c);
            let one = |word: &String| match word.chars().all(plain) {
                true => word.clone(),
                false => shlex::try_quote(word).unwrap_or_default().into_owned(),
            };
            let joined = vars.iter().map(one).collect::<Vec<_>>().join(" ");
            params.push(("vars".to_owned(), joined));
        }
        let tree = Primitive {
            id: format!("{group}-tree"),
            agent: AGENT.to_owned(),
            params,
            // It watches for a while itself.
            operations: operations(start, stop, 1),
        };
        let mut config = Config {
            properties: Vec::new(),
            fences: Vec::new(),
            members: vec![tree],
            meta: vec![
                ("migration-threshold", "1".to_owned()),
                ("resource-stickiness", STICKINESS.to_owned()),
            ],
            constraints: Vec::new(),
            notes,
            group,
        };
        match failover {
            Some(failover) => config.place(failover),
            None => config.notes.push(format!(
                "{} has no [failover] table: it may run on every node, without an address",
                plan.tree.id
            )),
        }
        config
    }

    fn place(&mut self, failover: &Failover) {
        for (n, address) in failover.addresses.iter().enumerate() {
            let params = [
                ("ip", address.ip.to_string()),
                ("cidr_netmask", address.prefix.to_string()),
                ("nic", address.device.clone()),
            ];
            self.members.push(Primitive {
                id: format!("{}-ip{}", self.group, n + 1),
                agent: "ocf:heartbeat:IPaddr2".to_owned(),
                params: params.map(|(name, value)| (name.to_owned(), value)).to_vec(),
                operations: operations(20, 20, 10),
            });
        }
        let rules = &failover.group;
        self.meta.push(("failure-timeout", format!("{}s", rules.failure_timeout.as_secs().max(1))));
        if rules.priority != 0 {
            self.meta.push(("priority", rules.priority.to_string()));
        }
        let nodes: Vec<String> = rules.nodes.iter().map(ToString::to_string).collect();
        for (n, node) in nodes.iter().enumerate() {
            let score = 10 * (nodes.len() - n);
            self.constraints.push(Constraint::Prefers { node: node.clone(), score });
        }
        self.constraints.push(Constraint::Only(nodes.clone()));
        for (others, apart) in [(&rules.with, false), (&rules.apart, true)] {
            for other in others {
                self.constraints.push(Constraint::Beside { other: name(other), apart });
            }
        }
        for node in &nodes {
            let agent = failover.agents.iter().find(|agent| agent.fences(node));
            self.fences.extend(agent.map(|agent| fence(node, agent)));
        }
        self.notes.push(REQUIREMENTS.to_owned());
        if !self.fences.is_empty() {
            self.notes.push(
                "replace the values in capitals with the options of each node's fence device".to_owned(),
            );
        }
    }
}

/// Returns a stonith resource for one node, with placeholders for its options.
fn fence(node: &str, agent: &Agent) -> Primitive {
    let program = agent.command.first();
    let program =
        program.and_then(|program| program.rsplit('/').next()).filter(|name| name.starts_with("fence_"));
    let text = |name: &str, value: String| (name.to_owned(), value);
    let mut params =
        vec![text("pcmk_host_list", node.to_owned()), text("pcmk_host_check", "static-list".to_owned())];
    match &agent.options_file {
        Some(file) => params.push(text("ip", format!("AS-IN-{}", file.display()))),
        None => params.push(text("ip", format!("MANAGEMENT-CARD-OF-{node}"))),
    }
    params.extend([text("username", "USER".to_owned()), text("password", "PASSWORD".to_owned())]);
    let within = agent.within.as_secs().max(20);
    Primitive {
        id: format!("fence-{}", name(node)),
        agent: format!("stonith:{}", program.unwrap_or("fence_ipmilan")),
        params,
        operations: vec![Operation { name: "monitor", interval: 300, timeout: within }],
    }
}

fn operations(start: u64, stop: u64, every: u64) -> Vec<Operation> {
    vec![
        Operation { name: "start", interval: 0, timeout: start },
        Operation { name: "stop", interval: 0, timeout: stop },
        Operation { name: "monitor", interval: every, timeout: 30 },
    ]
}

/// How long starting and stopping the tree may take, in whole seconds: above what the tree allows itself, for a stop that
/// is cut off has its node fenced.
pub fn times(plan: &Plan, notes: &mut Vec<String>) -> (u64, u64) {
    let id = &plan.tree.id;
    let mut whole = |time: Option<Duration>, what: &str| {
        if time.is_none() {
            notes.push(format!("{id} has no timeout for its {what}: using {}s", UNLIMITED.as_secs()));
        }
        let time = time.unwrap_or(UNLIMITED) + MARGIN;
        time.as_secs() + u64::from(time.subsec_nanos() > 0)
    };
    let of_group = plan.pacemaker.as_ref().or(plan.failover.as_ref()).and_then(|own| own.group.start_within);
    let start = of_group.or_else(|| outline::longest_start(plan));
    (whole(start, "start"), whole(outline::longest_stop(plan), "stop"))
}

/// As Pacemaker takes it for the id of a resource: an XML name.
pub fn name(id: &str) -> String {
    let fits = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let name: String = id.chars().map(|c| if fits(c) { c } else { '-' }).collect();
    if name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        name
    } else {
        format!("tree-{name}")
    }
}
