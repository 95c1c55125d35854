//! Power fencing of dead nodes, for the groups that require it.
//!
//! The node's term is ended in the cluster state first, because the success of that transaction
//! proves that the node sent no heartbeat. Only then is its power cut, by the node that ended the
//! term or, if that node is gone too, by the next one.
//!
//! Groups without fencing are reassigned at once. [`Fencing::BestEffort`] waits for the attempt,
//! and [`Fencing::Required`] waits for its success. A failed attempt is repeated.
//! [`Fencing::Manual`] makes no attempt, and waits for an operator or for the node's return.
//!
//! A node that was only briefly unreachable may come back before its power is cut, and then loses
//! power while it is working. It is therefore given time to boot, and that time doubles whenever it
//! was too short. Otherwise the node could lose power again after every boot.

use super::machine::Cluster;
use super::owners::STAGGER;
use super::place::Presence;
use super::{Effect, Fact, Fenced, Fencing, Group, Name, View};
use crate::interface::time::Time;
use std::time::Duration;

/// The delay between two fencing attempts.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The progress of fencing one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FenceAttempt {
    /// The revision of the node's epoch key that this attempt applies to.
    pub revision: u64,
    pub state: FenceState,
    /// The time that the node was given to boot.
    pub boot: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum FenceState {
    /// This node will run the fence agents at this time.
    Scheduled { at: Time },
    /// The fence agents are running. If they failed earlier, `before` has the time of the first
    /// failure and the reason for the last one.
    Running { before: Option<(Time, String)> },
    /// The node is powered off.
    Done { at: Time },
    /// Fencing first failed at `at`. It last failed at `last`, for the reason `why`.
    Failed { at: Time, last: Time, why: String },
}

impl FenceState {
    /// Returns the time of the first failure and the reason for the last one.
    fn failure(&self) -> Option<(Time, String)> {
        match self {
            FenceState::Failed { at, why, .. } => Some((*at, why.clone())),
            FenceState::Running { before } => before.clone(),
            FenceState::Scheduled { .. } | FenceState::Done { .. } => None,
        }
    }
}

impl FenceAttempt {
    /// Returns the status that is shown to operators.
    pub fn status(&self) -> Fenced {
        match &self.state {
            FenceState::Scheduled { .. } | FenceState::Running { before: None } => Fenced::Tried,
            FenceState::Done { .. } => Fenced::Off,
            FenceState::Failed { why, .. } | FenceState::Running { before: Some((_, why)) } => {
                Fenced::Failed(why.clone())
            }
        }
    }
}

impl View {
    /// Returns the lost owner of a group, if the takeover waits for an operator to confirm that it
    /// is off.
    pub fn unconfirmed_owner(&self, group: &Group) -> Option<&Name> {
        let node = self.register.owner(&group.name)?.1.node.as_ref()?;
        let ended_by = self.register.member(node)?.fenced.as_ref()?;
        let is_off = self.register.is_off(node)
            || self.fences.iter().any(|(of, state)| of == node && *state == Fenced::Off);

        if group.fencing == Fencing::Manual && ended_by != node && !is_off {
            Some(node)
        } else {
            None
        }
    }
}

impl Cluster {
    /// Fences the dead nodes whose groups are waiting for that.
    pub(super) fn fence_dead_nodes(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_decide() {
            return;
        }

        let current = |node: &Name, fence: &FenceAttempt| {
            let key = super::Key::Epoch(node.clone());
            self.register.revision_of(&key) == fence.revision
        };
        let stale: Vec<Name> = self
            .fences
            .iter()
            .filter(|(node, fence)| !current(node, fence))
            .map(|(node, _)| node.clone())
            .collect();
        for node in stale {
            // The node came back while the fence agents were running, and may still lose power.
            if let Some(FenceAttempt { state: FenceState::Running { .. }, boot, .. }) =
                self.fences.remove(&node)
            {
                self.boot_grace.insert(node, boot.saturating_mul(2).max(self.config.timing.wait));
            }
        }

        self.accept_manual_confirmations();
        if self.register.maintenance().is_some() {
            return;
        }

        for node in self.nodes().cloned().collect::<Vec<_>>() {
            let groups = self.groups_awaiting_fencing(&node);
            if groups.is_empty() {
                continue;
            }
            match self.takeover_time(&node) {
                Some(at) if at > self.now => self.wake_at(at),
                Some(_) => self.fence_node(node, groups, effects),
                None => {}
            }
        }
    }

    /// Treats nodes as fenced if an operator has confirmed, through any node, that they are powered
    /// off.
    fn accept_manual_confirmations(&mut self) {
        let off: Vec<Name> =
            self.nodes().filter(|node| self.register.is_off(node)).cloned().collect();
        for node in off {
            let done = self
                .fences
                .get(&node)
                .is_some_and(|fence| matches!(fence.state, FenceState::Done { .. }));
            if !done {
                let revision = self.register.revision_of(&super::Key::Epoch(node.clone()));
                let state = FenceState::Done { at: self.now };
                self.fences.insert(node, FenceAttempt { revision, state, boot: Duration::ZERO });
            }
        }
    }

    /// Returns the groups of a dead node that can be reassigned only after their agents have fenced
    /// the node.
    fn groups_awaiting_fencing(&self, node: &Name) -> Vec<Name> {
        let ended = self.register.member(node).and_then(|member| member.fenced.as_ref());
        if ended.is_none_or(|by| by == node) || *node == self.config.me {
            return Vec::new();
        }
        let groups = self.config.groups.iter().filter(|group| group.fencing.has_agents());
        let owned = groups.filter(|group| {
            self.register
                .owner(&group.name)
                .is_some_and(|(_, owner)| owner.node.as_ref() == Some(node))
        });
        owned.map(|group| group.name.clone()).collect()
    }

    fn fence_node(&mut self, node: Name, groups: Vec<Name>, effects: &mut Vec<Effect>) {
        let now = self.now;
        let revision = self.register.revision_of(&super::Key::Epoch(node.clone()));
        let boot = self.boot_grace_period(&node);
        let turn = self.fencing_delay(&node, &groups).saturating_add(boot);
        let state = FenceState::Scheduled { at: now + turn };
        let fence =
            self.fences.entry(node.clone()).or_insert(FenceAttempt { revision, state, boot });
        let at = match fence.state {
            FenceState::Scheduled { at } => at,
            FenceState::Failed { last, .. } => last + RETRY_DELAY,
            FenceState::Running { .. } | FenceState::Done { .. } => return,
        };
        if at > now {
            return self.wake_at(at);
        }
        fence.state = FenceState::Running { before: fence.state.failure() };
        effects.push(Effect::Fence { node, groups });
    }

    /// Returns how long this node waits before it fences `node`.
    ///
    /// The node that ended the term does not wait. If that node is alive and has all the trees, the
    /// others give it time; otherwise they act one after another.
    fn fencing_delay(&self, node: &Name, groups: &[Name]) -> Duration {
        let by = self.register.member(node).and_then(|member| member.fenced.as_ref());
        let has = |by: &Name| {
            self.register
                .member(by)
                .is_some_and(|member| groups.iter().all(|group| member.groups.contains(group)))
        };
        match by {
            Some(by) if *by == self.config.me => Duration::ZERO,
            Some(by) if self.presence(by) == Presence::Alive && has(by) => {
                RETRY_DELAY * 6 + STAGGER * self.takeover_rank(node)
            }
            _ => STAGGER * (1 + self.takeover_rank(node)),
        }
    }

    /// Returns the extra time to boot for a node that has not been seen since this node cut its
    /// power. It is `wait` at first, and doubles whenever the node came back too late.
    fn boot_grace_period(&self, node: &Name) -> Duration {
        let seen = self.peers.get(node).map(|seen| seen.at);
        let boots =
            self.powered_off_at.get(node).is_some_and(|cut| seen.is_none_or(|seen| seen <= *cut));
        if !boots {
            return Duration::ZERO;
        }
        self.boot_grace.get(node).copied().unwrap_or(self.config.timing.wait)
    }

    /// Returns whether the node is powered off and since when its groups may be reassigned, or
    /// `None` if they must still wait.
    pub(super) fn fenced_since(&self, node: &Name, fencing: Fencing) -> Option<(bool, Time)> {
        match &self.fences.get(node)?.state {
            FenceState::Done { at } => Some((true, *at)),
            state if fencing == Fencing::BestEffort => state.failure().map(|(at, _)| (false, at)),
            _ => None,
        }
    }

    pub(super) fn handle_fence_result(
        &mut self,
        node: &Name,
        result: Result<(), String>,
        effects: &mut Vec<Effect>,
    ) {
        let now = self.now;
        if result.is_ok() {
            self.powered_off_at.insert(node.clone(), now);
        }

        let Some(fence) = self.fences.get_mut(node) else { return };
        if let FenceState::Done { .. } = fence.state {
            return;
        }

        self.dirty = true;
        let before = fence.state.failure();
        fence.state = match &result {
            Ok(()) => FenceState::Done { at: now },
            Err(why) => FenceState::Failed {
                at: before.as_ref().map_or(now, |(at, _)| *at),
                last: now,
                why: why.clone(),
            },
        };

        // A node may stay dead for days, so the same failure is not reported on every retry.
        if before.is_none_or(|(_, why)| result != Err(why)) {
            effects.push(Effect::Fact(Fact::Fenced { node: node.clone(), result }));
        }
    }
}
