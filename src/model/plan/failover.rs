//! The failover settings of a tree: which nodes may run it, and under what rules.
//!
//! A tree with these settings is a failover group. It runs on the node that the cluster chooses,
//! and its settings must be the same on all nodes. The etcd endpoints and credentials are in the
//! daemon's settings instead. The rules that relate the groups of one node are in
//! [`super::together`].

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use woodward_engine::cluster::group::Fencing;
use woodward_engine::cluster::{self, Name, Timing};

use super::Plan;

/// The `[failover]` table of a tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Failover {
    /// The rules by which the cluster places the group.
    pub group: cluster::Group,
    /// The timing profile. All groups on a node must use the same one.
    pub timing: Timing,
    /// The virtual IP addresses. They are added after the tree is ready, and removed before it
    /// stops.
    pub addresses: Vec<Address>,
    /// Whether a packet filter drops the tree's outgoing traffic once the lease expires, even if
    /// woodward is frozen.
    pub gate: bool,
    /// Whether the services run in their own PID namespace, so that detached processes also die
    /// with the keeper.
    pub(crate) isolate: bool,
    /// Whether to refuse to run if one more failure could make the tree run on two nodes. See
    /// [`Failover::splits`].
    pub strict: bool,
    /// The fence agents. They are tried in this order until one succeeds.
    pub agents: Vec<Agent>,
    /// Whether Pacemaker manages the group instead of woodward's own cluster.
    pub pacemaker: bool,
    /// The commands that run on the current node before the tree moves away. Each must succeed.
    pub before_move: Vec<Vec<String>>,
    /// The command that runs on the preferred node before the tree fails back to it.
    pub probe: Option<Vec<String>>,
}

/// A virtual IP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The IP address.
    pub ip: IpAddr,
    /// The length of the network prefix, in bits.
    pub prefix: u8,
    /// The network interface.
    pub device: String,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}/{} dev {}", self.ip, self.prefix, self.device)
    }
}

/// A fence agent: a command that reads its options, `name=value` lines, from its standard input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// A file of options that is read each time the agent runs. `{node}` in a value is replaced by
    /// the node to fence.
    pub options_file: Option<PathBuf>,
    /// The time after which the agent is considered to have failed.
    pub within: Duration,
    /// The nodes that the agent can fence. An empty list means all nodes.
    pub nodes: Vec<Name>,
    /// The fencing level. All agents of one level must succeed. The lowest level is tried first,
    /// and agents without a level are tried last.
    pub level: Option<u8>,
    /// Whether the agent powers the node on again after powering it off.
    pub reboot: bool,
}

/// The protections against split brain that a node's settings provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Site {
    /// The number of etcd members.
    pub members: usize,
    /// Whether the keeper feeds a watchdog device.
    pub watchdog: bool,
}

impl Agent {
    /// Returns whether the agent can fence `node`.
    pub fn fences(&self, node: &str) -> bool {
        self.nodes.is_empty() || self.nodes.iter().any(|known| **known == *node)
    }
}

impl Failover {
    /// Returns why a `strict` group must not run: each single failure that could make it run twice
    /// or stop altogether, with a remedy. The list is empty if the group is not strict.
    /// `guarded` is the result of [`guarded`].
    pub fn splits(&self, guarded: bool, site: Site) -> Vec<String> {
        if !self.strict {
            return Vec::new();
        }

        let mut splits = Vec::new();
        let fenced = self.group.fencing == Fencing::Required
            && self
                .group
                .nodes
                .iter()
                .all(|node| self.agents.iter().any(|agent| agent.fences(node)));

        if site.members < 3 {
            let members = match site.members {
                0 => "no member",
                1 => "one member",
                _ => "two members",
            };
            splits.push(format!(
                "etcd would be unavailable if one member failed: the `etcd` setting lists {members}, but at least three are needed"
            ));
        }

        if !fenced && !guarded {
            splits.push(
                "a frozen node can resume and write to shared data before its keeper process kills the services: add a `woodward guard` to the tree, or set fencing = { policy = \"required\" } for every node"
                    .to_owned(),
            );
        }

        if !fenced && !site.watchdog {
            splits.push(
                "if the keeper is suspended while the daemon is dead, nothing stops the services when another node takes over: set `watchdog_device`, or set fencing = { policy = \"required\" } for every node"
                    .to_owned(),
            );
        } else if !fenced
            && self.timing.wait.saturating_sub(self.timing.hold) < Duration::from_secs(1)
        {
            splits.push(
                "the watchdog counts in whole seconds and would reset the host too late: `wait` must be at least one second longer than `hold`".to_owned(),
            );
        }
        splits
    }
}

/// Returns whether the tree runs `woodward guard`, which rejects requests that have an old fencing
/// token.
pub fn guarded(plan: &Plan) -> bool {
    let guards = |command: &Vec<String>| {
        let program = command.first().map(|program| program.rsplit('/').next().unwrap_or(program));
        program == Some("woodward") && command.get(1).is_some_and(|verb| verb == "guard")
    };
    plan.workers
        .iter()
        .any(|worker| guards(&worker.command) || worker.before_start.iter().any(guards))
}

#[cfg(test)]
mod tests {
    use woodward_engine::cluster::group::Failback;

    use super::*;

    #[test]
    fn a_strict_group_lists_each_failure_that_could_cause_split_brain() {
        let group = cluster::Group {
            prepares: false,
            name: "acs".into(),
            nodes: vec!["a".into(), "b".into()],
            failback: Failback::Manual,
            fencing: Fencing::None,
            with: Vec::new(),
            apart: Vec::new(),
            failure_timeout: Duration::from_secs(600),
            start_within: None,
            priority: 0,
        };
        let agent = |nodes: &[&str]| Agent {
            level: None,
            reboot: false,
            command: vec!["fence".to_owned()],
            options_file: None,
            within: Duration::from_secs(1),
            nodes: nodes.iter().map(|node| (*node).into()).collect(),
        };

        let mut failover = Failover {
            before_move: Vec::new(),
            group,
            timing: Timing::NORMAL,
            addresses: Vec::new(),
            gate: true,
            isolate: true,
            strict: true,
            agents: Vec::new(),
            pacemaker: false,
            probe: None,
        };
        let count = |failover: &Failover, guarded, members, watchdog| {
            failover.splits(guarded, Site { members, watchdog }).len()
        };

        assert_eq!(count(&failover, false, 1, false), 3);
        assert_eq!(count(&failover, true, 3, false), 1);
        assert_eq!(count(&failover, true, 3, true), 1, "half a second is too short for a watchdog");

        failover.timing = Timing::CALM;
        assert_eq!(count(&failover, true, 3, true), 0);

        failover.timing = Timing::NORMAL;
        failover.group.fencing = Fencing::Required;
        failover.agents = vec![agent(&["a"])];
        assert_eq!(count(&failover, false, 3, false), 2, "b cannot be fenced");
        failover.agents = vec![agent(&[])];
        assert_eq!(count(&failover, false, 3, false), 0);

        failover.strict = false;
        assert_eq!(count(&failover, false, 0, false), 0);
    }
}
