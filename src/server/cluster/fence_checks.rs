//! Checks the fence agents before they are needed, periodically and on request. A management card
//! with an unplugged cable, or an agent that controls the wrong outlet, must be discovered before a
//! node dies.
//!
//! A check runs `action=status`, which switches nothing. An agent works if it reports that a node
//! that sends heartbeats has power.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use woodward_engine::Time;
use woodward_engine::cluster::{HeartbeatStatus, Name, View};
use woodward_host::os::{Os, clock};
use woodward_host::record::Record;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::failover::Agent;
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;

use super::{failovers, fence, fence_agents};

/// A new node or agent is checked within this time.
const FIRST_CHECK: Duration = Duration::from_secs(10);
/// The interval between two checks while all agents work.
const CHECK_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The longest interval between two checks while an agent fails.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// How long an agent may take to respond. It is short because an operator may be waiting.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The result of checking one fence agent for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceCheck {
    /// The node that the agent would fence.
    pub node: String,
    /// The agent's name.
    pub agent: String,
    /// The agent's level, counted from 1. All agents of one level must succeed.
    pub level: usize,
    /// Whether the node has power, or null if the agent did not report it.
    pub on: Option<bool>,
    /// Why the agent would fail to fence the node, or null if it works.
    pub fault: Option<String>,
}

/// Returns whether all agents of at least one level work. `checks` are about one node.
pub fn can_fence(checks: &[FenceCheck]) -> bool {
    let good = |level: usize| {
        checks.iter().filter(|check| check.level == level).all(|check| check.fault.is_none())
    };
    checks.iter().any(|check| good(check.level))
}

/// Checks the fence agents and keeps the latest results. Cheap to clone.
#[derive(Clone)]
pub(super) struct AgentChecks {
    os: Os,
    dispatcher: Handle,
    record: Record,
    me: Name,
    view: Arc<ArcSwap<View>>,
    last: Arc<ArcSwap<Vec<FenceCheck>>>,
}

/// The nodes and agents that the last round of checks covered, and the time of the next round.
#[derive(Default)]
struct Round {
    nodes: Vec<Name>,
    agents: Vec<Agent>,
    next: Time,
}

impl Round {
    /// Brings the next round forward for an agent that has been failing `since` that time. The
    /// delay grows, so that a short outage is soon over, and a device is not sent a wrong
    /// password every few seconds for days.
    fn retry(&mut self, now: Time, since: Time) {
        self.next = self.next.min(now + (now.since(since) / 4).min(MAX_RETRY_DELAY));
    }

    /// Returns whether another round is due, because its time has come or because a node or an
    /// agent is new.
    fn is_due(&self, now: Time, nodes: &[Name], agents: &[Agent]) -> bool {
        now >= self.next
            || nodes.iter().any(|node| !self.nodes.contains(node))
            || agents.iter().any(|agent| !self.agents.contains(agent))
    }
}

impl AgentChecks {
    pub(super) fn new(
        os: Os,
        dispatcher: Handle,
        record: Record,
        me: Name,
        view: Arc<ArcSwap<View>>,
    ) -> AgentChecks {
        AgentChecks { os, dispatcher, record, me, view, last: Arc::default() }
    }

    /// Returns the latest results for live nodes. A dead node is left out: the fencing itself
    /// reports on it, and it may have died during the check.
    pub(super) fn latest_results(&self) -> Vec<FenceCheck> {
        let alive = self.live_peers();
        let checks = self.last.load();
        checks
            .iter()
            .filter(|check| alive.iter().any(|node| **node == *check.node))
            .cloned()
            .collect()
    }

    /// Checks all agents periodically, forever.
    pub(super) async fn run(self) {
        let mut round = Round::default();
        let mut failing_since = None;
        loop {
            sleep(FIRST_CHECK).await;
            let nodes = self.live_peers();
            let agents = self.agents();
            if self.latest_results().iter().any(|check| check.fault.is_some()) {
                round.retry(clock::now(), *failing_since.get_or_insert_with(clock::now));
            } else {
                failing_since = None;
            }
            if !round.is_due(clock::now(), &nodes, &agents) {
                continue;
            }
            for node in &nodes {
                self.check_node(node).await;
            }
            round = Round { nodes, agents, next: clock::now() + CHECK_INTERVAL };
        }
    }

    /// Returns the agents of this node's trees, without duplicates.
    fn agents(&self) -> Vec<Agent> {
        fence_agents(failovers(&self.dispatcher.plan_headers()))
    }

    /// Returns the other nodes that send heartbeats and belong to a group with fence agents.
    fn live_peers(&self) -> Vec<Name> {
        let plans = self.dispatcher.plan_headers();
        let view = self.view.load();
        let listed = failovers(&plans).filter(|failover| !failover.agents.is_empty());
        let mut nodes: Vec<Name> =
            listed.flat_map(|failover| failover.group.nodes.iter().cloned()).collect();
        nodes.stable_sort();
        nodes.dedup();
        let beats = |node: &Name| {
            view.seen
                .iter()
                .any(|(of, status)| of == node && matches!(status, HeartbeatStatus::Fresh { .. }))
        };
        nodes.retain(|node| *node != self.me && beats(node));
        nodes
    }

    /// Checks all agents for `node` concurrently, and keeps the results if the node is a live peer.
    pub(super) async fn check_node(&self, node: &str) -> Vec<FenceCheck> {
        let agents = self.agents();
        let view = self.view.load_full();
        let beats = view
            .seen
            .iter()
            .any(|(of, status)| **of == *node && matches!(status, HeartbeatStatus::Fresh { .. }));
        let beats = beats || *self.me == *node;

        let mut asked = Vec::new();
        for (at, level) in fence::levels(node, &agents).into_iter().enumerate() {
            for agent in level {
                let os = self.os.clone();
                let agent = agent.clone();
                let node = node.to_owned();
                asked.push(spawn(async move {
                    let answer = fence::is_on(&os, &node, &agent, TIMEOUT).await;
                    let on = answer.as_ref().ok().copied();
                    let fault = match answer {
                        Ok(false) if beats => Some(format!(
                            "the fence agent reports that {node} is powered off, but {node} is sending heartbeats"
                        )),
                        Ok(_) => None,
                        Err(why) => Some(why),
                    };
                    FenceCheck { agent: fence::name(&agent).to_owned(), node, level: at + 1, on, fault }
                }));
            }
        }

        let mut checks = Vec::new();
        for task in asked {
            if let Ok(check) = task.await {
                checks.push(check);
            }
        }

        if self.live_peers().iter().any(|peer| **peer == *node) {
            self.record_changes(&checks);
            let mut all: Vec<FenceCheck> =
                self.last.load().iter().filter(|check| check.node != node).cloned().collect();
            all.extend(checks.iter().cloned());
            all.stable_sort_by(|one, other| one.node.cmp(&other.node));
            self.last.store(Arc::new(all));
        }
        checks
    }

    /// Logs an event for each result that has changed.
    fn record_changes(&self, checks: &[FenceCheck]) {
        for text in describe_changes(&self.last.load(), checks) {
            self.record.note("", 0, EventKind::FenceAgent, text);
            self.record.flush_events();
        }
    }
}

/// Returns a sentence for each result that differs from `before`. Agents with the same name, as for
/// two power supplies, are matched by position.
fn describe_changes(before: &[FenceCheck], checks: &[FenceCheck]) -> Vec<String> {
    let alike = |one: &FenceCheck, other: &FenceCheck| {
        (&one.node, &one.agent) == (&other.node, &other.agent)
    };
    let mut texts = Vec::new();
    for (at, check) in checks.iter().enumerate() {
        let nth = checks[..at].iter().filter(|other| alike(other, check)).count();
        let known = before.iter().filter(|known| alike(known, check)).nth(nth);
        match (&check.fault, known.and_then(|known| known.fault.as_ref())) {
            (Some(fault), before) if Some(fault) != before => {
                texts.push(format!(
                    "fence agent {} failed its check for {}: {fault}",
                    check.agent, check.node
                ));
            }
            (None, Some(_)) => texts.push(format!(
                "fence agent {} passed its check for {} again",
                check.agent, check.node
            )),
            _ => {}
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_with_the_same_name_are_each_reported_only_on_change() {
        let check = |fault: Option<&str>| FenceCheck {
            node: "h2".to_owned(),
            agent: "fence_apc".to_owned(),
            level: 1,
            on: fault.is_none().then_some(true),
            fault: fault.map(str::to_owned),
        };
        let (well, ill) = ([check(None), check(None)], [check(None), check(Some("no route"))]);
        assert_eq!(
            describe_changes(&well, &ill),
            ["fence agent fence_apc failed its check for h2: no route"]
        );
        assert!(describe_changes(&ill, &ill).is_empty());
        assert_eq!(
            describe_changes(&ill, &well),
            ["fence agent fence_apc passed its check for h2 again"]
        );
    }

    #[test]
    fn a_failed_agent_is_retried_soon_at_first() {
        for (failing_for, delay) in [(0, 0), (60_000, 15_000), (86_400_000, 300_000)] {
            let now = Time(failing_for);
            let mut round = Round { next: now + CHECK_INTERVAL, ..Round::default() };
            round.retry(now, Time(0));
            assert_eq!(round.next, Time(failing_for + delay));
        }
    }

    #[test]
    fn a_new_node_or_agent_is_checked_early() {
        let agent = |name: &str| Agent {
            command: vec![name.to_owned()],
            options_file: None,
            within: TIMEOUT,
            nodes: Vec::new(),
            level: None,
            reboot: false,
        };
        let agents = [agent("fence_ipmilan"), agent("fence_apc")];
        let nodes = ["h2", "h3"].map(Name::from);
        let begun = Time(5000);
        assert!(Round::default().is_due(begun, &[], &[]));
        let next = begun + CHECK_INTERVAL;
        let alone = Round { nodes: Vec::new(), agents: agents.to_vec(), next };
        assert!(alone.is_due(begun, &nodes[..1], &agents), "a node has come");
        let both = Round { nodes: nodes.to_vec(), agents: agents[..1].to_vec(), next };
        assert!(!both.is_due(begun, &nodes[..1], &agents[..1]), "one has gone");
        assert!(both.is_due(begun, &nodes, &agents), "an agent has come");
        assert!(both.is_due(next, &nodes, &agents[..1]), "it is time");
    }
}
