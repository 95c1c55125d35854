//! The Pacemaker configuration for a tree: its resource with timeouts above the tree's own, its
//! addresses, and its constraints.
//!
//! | `[failover]` | Pacemaker |
//! |---|---|
//! | `nodes`, best first | a rule that bans all other nodes, and a decreasing score for each node |
//! | `address` | `IPaddr2` in one group with the tree, started after it and stopped before it |
//! | `failback` | stickiness above every score, so the tree stays until an operator moves it |
//! | giving up | `migration-threshold=1` moves it on; `failure_timeout` becomes `failure-timeout` |
//! | `with`, `apart` | colocation |
//! | `fencing` | a stonith resource for each node that an agent covers, with options to fill in |
//!
//! Cluster properties belong to the site and are never set.

use std::path::Path;
use std::time::Duration;

use woodward_model::plan::failover::{Agent, Failover};
use woodward_model::plan::{Plan, outline};

use super::AGENT;

/// The resource stickiness. It exceeds the sum of all scores, so that no tree fails back
/// automatically.
const STICKINESS: &str = "1000";
/// The timeout for a start or stop that has no limit of its own.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time that a start or a stop needs in addition to that of the services.
const MARGIN: Duration = Duration::from_secs(30);

/// The note about what failover relies on. The site must configure this, because it affects every
/// resource of the cluster.
const REQUIREMENTS: &str = "cluster properties are left as they are: failover needs working fencing and a quorum policy other than ignore";

/// The Pacemaker configuration for one tree.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Config {
    /// The name of the resource group, which is derived from the tree's name.
    pub group: String,
    /// A stonith resource for each node that one of the tree's fence agents covers.
    pub fences: Vec<Primitive>,
    /// The tree and its addresses, in start order.
    pub members: Vec<Primitive>,
    /// The meta attributes of the resource group.
    pub meta: Vec<(&'static str, String)>,
    /// The constraints on where the group runs.
    pub constraints: Vec<Constraint>,
    /// Notes for the operator, which are written as comments.
    pub notes: Vec<String>,
}

/// A Pacemaker resource.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Primitive {
    /// The resource ID.
    pub id: String,
    /// The resource agent, as `class:provider:type` or `stonith:type`.
    pub agent: String,
    /// The instance attributes.
    pub params: Vec<(String, String)>,
    /// The operations, with their timeouts.
    pub operations: Vec<Operation>,
}

/// An operation of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    /// `start`, `stop` or `monitor`.
    pub name: &'static str,
    /// The interval in seconds, or 0 for an operation that does not recur.
    pub interval: u64,
    /// The timeout in seconds.
    pub timeout: u64,
}

/// A constraint on where a group runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Constraint {
    /// Prefers this node to nodes with a lower score.
    Prefers {
        /// The name of the node.
        node: String,
        /// The location score.
        score: usize,
    },
    /// Bans the group from all nodes except these.
    Only(Vec<String>),
    /// Keeps the group on the same node as another group, or away from it.
    Colocation {
        /// The other group.
        other: String,
        /// Whether the two groups must be on different nodes.
        apart: bool,
    },
}

impl Config {
    /// Builds the configuration for a tree whose file is at `file` on every node.
    pub fn for_tree(plan: &Plan, file: &Path, vars: &[(String, String)]) -> Config {
        let group = resource_id(&plan.tree.id);
        let failover = plan.pacemaker.as_ref().or(plan.failover.as_ref());
        let mut notes = Vec::new();
        let (start, stop) = timeouts(plan, &mut notes);

        let mut params = vec![("tree".to_owned(), file.display().to_string())];
        if !vars.is_empty() {
            let vars: Vec<String> =
                vars.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,+@%=".contains(c);
            let one = |word: &String| {
                if word.chars().all(plain) {
                    word.clone()
                } else {
                    shlex::try_quote(word).unwrap_or_default().into_owned()
                }
            };
            let joined = vars.iter().map(one).collect::<Vec<_>>().join(" ");
            params.push(("vars".to_owned(), joined));
        }
        let tree = Primitive {
            id: format!("{group}-tree"),
            agent: AGENT.to_owned(),
            params,
            // The agent's `monitor` action itself watches the tree for a while, so the interval can
            // be short.
            operations: operations(start, stop, 1),
        };

        let mut config = Config {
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
            Some(failover) => config.add_failover(failover),
            None => config.notes.push(format!(
                "{} has no [failover] table, so it may run on any node and has no virtual IP address",
                plan.tree.id
            )),
        }
        config
    }

    fn add_failover(&mut self, failover: &Failover) {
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
                self.constraints.push(Constraint::Colocation { other: resource_id(other), apart });
            }
        }

        for node in &nodes {
            if let Some(agent) = failover.agents.iter().find(|agent| agent.fences(node)) {
                self.fences.push(stonith_resource(node, agent));
            }
        }

        self.notes.push(REQUIREMENTS.to_owned());
        if !self.fences.is_empty() {
            self.notes.push(
                "a quorum-only node needs a fence device too: Pacemaker starts nothing while that node is unreachable and not fenced"
                    .to_owned(),
            );
            self.notes.push(
                "replace the upper-case placeholders with the options of each node's fence device"
                    .to_owned(),
            );
        }
    }
}

/// Returns a stonith resource for one node, with placeholders for its options.
fn stonith_resource(node: &str, agent: &Agent) -> Primitive {
    let program = agent.command.first();
    let program = program
        .and_then(|program| program.rsplit('/').next())
        .filter(|name| name.starts_with("fence_"));
    let text = |name: &str, value: String| (name.to_owned(), value);
    let mut params = vec![
        text("pcmk_host_list", node.to_owned()),
        text("pcmk_host_check", "static-list".to_owned()),
    ];
    match &agent.options_file {
        Some(file) => params.push(text("ip", format!("AS-IN-{}", file.display()))),
        None => params.push(text("ip", format!("MANAGEMENT-CARD-OF-{node}"))),
    }
    params.extend([text("username", "USER".to_owned()), text("password", "PASSWORD".to_owned())]);
    let within = agent.within.as_secs().max(20);
    Primitive {
        id: format!("fence-{}", resource_id(node)),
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

/// Returns the start and stop timeouts in whole seconds. They exceed the tree's own limits, because
/// Pacemaker fences a node on which a stop times out.
pub(crate) fn timeouts(plan: &Plan, notes: &mut Vec<String>) -> (u64, u64) {
    let id = &plan.tree.id;
    let mut whole = |time: Option<Duration>, what: &str| {
        if time.is_none() {
            notes.push(format!(
                "{id} has no timeout for its {what}: using {}s",
                FALLBACK_TIMEOUT.as_secs()
            ));
        }
        let time = time.unwrap_or(FALLBACK_TIMEOUT) + MARGIN;
        time.as_secs() + u64::from(time.subsec_nanos() > 0)
    };
    let of_group =
        plan.pacemaker.as_ref().or(plan.failover.as_ref()).and_then(|own| own.group.start_within);
    let start = of_group.or_else(|| outline::longest_start(plan));
    (whole(start, "start"), whole(outline::longest_stop(plan), "stop"))
}

/// Converts `id` into a valid Pacemaker resource ID, which must be an XML name.
pub(crate) fn resource_id(id: &str) -> String {
    let fits = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let name: String = id.chars().map(|c| if fits(c) { c } else { '-' }).collect();
    if name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        name
    } else {
        format!("tree-{name}")
    }
}
