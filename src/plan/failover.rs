//! Which nodes may run a tree, and by what rules.
//!
//! A tree with it is a *group* of a cluster: it runs where the cluster says, and what it is told here must be the same on
//! all nodes. Where the register is and how to log in is in the settings, not here. What holds between the groups of one
//! node is in [`super::together`].

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use woodward_engine::cluster::group::Fencing;
use woodward_engine::cluster::{self, Name, Timing};

use super::Plan;

/// What a tree says of its place in a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Failover {
    /// What the cluster decides by.
    pub group: cluster::Group,
    /// The rhythm; all trees of a node have the same.
    pub timing: Timing,
    /// Brought up on the node that runs the tree, after it is ready, and taken down first.
    pub addresses: Vec<Address>,
    /// Nothing of the tree sends to the network past the deadline, whatever is frozen.
    pub gate: bool,
    /// Services in a process namespace of their own, so that what forks away dies with the keeper too.
    pub isolate: bool,
    /// Refuse to run where one more failure could make the tree run twice: [`Failover::splits`].
    pub strict: bool,
    /// How a node is fenced: agents are tried in this order until one succeeds.
    pub agents: Vec<Agent>,
    /// Pacemaker carries it out, not woodward's own cluster.
    pub pacemaker: bool,
    /// Run where the tree runs, before it moves from there; each must succeed.
    pub before_move: Vec<Vec<String>>,
    /// Run on the better node before the tree goes back to it.
    pub probe: Option<Vec<String>>,
}

/// A virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// Length of the network's prefix, bits.
    pub prefix: u8,
    /// Network interface.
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
    /// Program and arguments.
    pub command: Vec<String>,
    /// File with options, read when it is used; `{node}` in a value is the node to be fenced.
    pub options_file: Option<PathBuf>,
    /// It has failed if it has not ended after this time.
    pub within: Duration,
    /// The nodes it can fence; empty: all.
    pub nodes: Vec<Name>,
    /// Agents of one level must all succeed; the least is tried first, and those without one after them.
    pub level: Option<u8>,
    /// It switches the node on again once it was off.
    pub reboot: bool,
}

/// What a node offers against two at work at once; of its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Site {
    /// Members of the store.
    pub members: usize,
    /// The keeper feeds a watchdog device.
    pub watchdog: bool,
}

impl Agent {
    /// Whether it can fence this node.
    pub fn fences(&self, node: &str) -> bool {
        self.nodes.is_empty() || self.nodes.iter().any(|known| **known == *node)
    }
}

impl Failover {
    /// What a `strict` group may not be run with: each failure that could make it run twice, or be the end of it, with
    /// its remedy. Empty if the group is not strict. `guarded`: a stock guard checks its token ([`guarded`]).
    pub fn splits(&self, guarded: bool, site: Site) -> Vec<String> {
        if !self.strict {
            return Vec::new();
        }
        let mut splits = Vec::new();
        let fenced = self.group.fencing == Fencing::Required
            && self.group.nodes.iter().all(|node| self.agents.iter().any(|agent| agent.fences(node)));
        if site.members < 3 {
            let members = if site.members == 1 { "one member" } else { "two members" };
            let members = if site.members == 0 { "no member" } else { members };
            splits.push(format!(
                "the failure of one etcd member makes etcd unavailable: the setting `etcd` names {members}, not three"
            ));
        }
        if !fenced && !guarded {
            splits.push(
                "a frozen node can resume and write before its keeper stops it: add a `woodward guard` to the tree, or set fencing = { policy = \"required\" } for every node"
                    .to_owned(),
            );
        }
        if !fenced && !site.watchdog {
            splits.push(
                "if the keeper is suspended while the daemon is dead, nothing stops the services: set `watchdog_device`, or set fencing = { policy = \"required\" } for every node"
                    .to_owned(),
            );
        } else if !fenced && self.timing.wait.saturating_sub(self.timing.hold) < Duration::from_secs(1) {
            splits.push(
                "a watchdog counts whole seconds and would fire too late: `wait` must be a second longer than `hold`".to_owned(),
            );
        }
        splits
    }
}

/// Whether a stock guard of woodward is among the services of a tree: it refuses what comes with an old token.
pub fn guarded(plan: &Plan) -> bool {
    let guards = |command: &Vec<String>| {
        let program = command.first().map(|program| program.rsplit('/').next().unwrap_or(program));
        program == Some("woodward") && command.get(1).is_some_and(|verb| verb == "guard")
    };
    plan.workers.iter().any(|worker| guards(&worker.command) || worker.before_start.iter().any(guards))
}

#[cfg(test)]
mod tests {
    use woodward_engine::cluster::group::Failback;

    use super::*;

    #[test]
    fn a_strict_group_says_which_failure_would_split_it() {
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
