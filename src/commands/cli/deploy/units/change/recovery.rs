//! Decides which of the children that are not up belong to a change.
//!
//! They are the children that have changed, and those that an earlier change has not brought up. An
//! unrelated failure must not block a good release, so the other failed children are retried only
//! by a change that has nothing else to do, or that was requested to start everything.

use std::collections::HashMap;
use std::iter::successors;

use woodward_formats::units::forecast::differing;
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::State;
use woodward_model::plan::ChildPath;

use super::{Change, Extent, Names};
use crate::systemd::installed::{Node, Role};

#[derive(Default)]
pub(super) struct Recovery {
    /// The units to start, or to restart if they are activating.
    pub units: Names,
    /// The parked children of supervised units that are started again, by path.
    pub in_daemons: Names,
    /// The paths of the children that need no start, but have to be up.
    pub awaited: Names,
    /// Whether the change deploys nothing, so that its failure must not burden the next release.
    pub is_only_retry: bool,
}

impl Change<'_> {
    /// Plans the recovery. The environment files of the `outdated` units have changed.
    pub(super) fn plan_recovery(&self, outdated: &Names) -> Recovery {
        let extent = self.request.extent;
        let is_idle = self.forecast.fates.is_empty()
            && outdated.is_empty()
            && self.progress.unproven.is_empty()
            && self.supervised.iter().all(|unit| unit.summary.is_none());
        let wants_all = extent == Extent::StoppedServices;
        let retries_all = wants_all || is_idle && extent != Extent::FilesOnly;

        let has_changed = |node: &Node| outdated.contains(&node.unit) || self.has_changed(node);
        let is_unproven = |node: &Node| self.progress.unproven.contains(&node.unit);
        let concerned = self.concerned_paths(|node| has_changed(node) || is_unproven(node));

        let mut recovery = Recovery {
            is_only_retry: is_idle && !wants_all && self.has_trials(),
            ..Recovery::default()
        };
        let mut running_supervisors = Names::new();
        for node in &self.new.nodes {
            if parent(&node.path).is_some_and(|above| !running_supervisors.contains(above)) {
                continue;
            }

            let child = self.before.get(&node.path);
            let state = child.map_or(State::Stopped, |child| child.state);
            let is_concerned = concerned.contains(&node.path);
            let is_retried = is_concerned || retries_all && child.is_some_and(should_be_retried);
            let entry = node.started_through.as_ref().unwrap_or(&node.unit);

            let is_inactive = !self.active.contains(entry);
            let starts_tree = node.is_root() && is_inactive && extent > Extent::Running;
            let has_pending_start = self.progress.unstarted.contains(entry) && is_inactive;

            // The first arm that matches decides.
            let starts = match state {
                _ if starts_tree || has_pending_start => true,
                State::Stopped if self.was_ended_by_release(node) => true,
                State::Stopped => match child.and_then(ChildState::cause) {
                    Some(Cause::StartFailed { .. }) => is_retried,
                    _ => wants_all && child.is_some_and(ChildState::is_stopped_by_operator),
                },
                _ if node.role == Role::Job => false,
                State::Parked if node.is_root() => extent != Extent::FilesOnly,
                State::Parked | State::Backoff => is_retried,
                State::Waiting => is_concerned,
                State::Starting => has_changed(node) && !node.is_supervisor(),
                State::Up | State::Done | State::Stopping => false,
            };
            let is_awaited = match state {
                State::Starting | State::Stopping => is_retried || wants_all,
                State::Waiting => wants_all,
                State::Up => is_unproven(node),
                _ => false,
            };

            if starts {
                let has_failed =
                    matches!(state, State::Parked | State::Backoff) && node.role != Role::Job;
                recovery.units.insert(if has_failed { &node.unit } else { entry }.clone());
            } else if is_awaited && node.role != Role::Job {
                recovery.awaited.insert(node.path.clone());
            }

            // A supervisor that starts brings its children with it.
            if node.role == Role::Anchor && self.active.contains(&node.unit) {
                running_supervisors.insert(node.path.clone());
            } else if node.role == Role::Supervised && (retries_all || is_unproven(node)) {
                self.recover_in_daemon(node, is_unproven(node) || wants_all, &mut recovery);
            }
        }

        self.add_waiters(&mut recovery);
        recovery
    }

    /// Returns whether a supervisor is down because an essential or significant service did not
    /// come up after an earlier change. systemd shows such a supervisor like one that an
    /// operator has stopped.
    fn was_ended_by_release(&self, supervisor: &Node) -> bool {
        let has_failed = |node: &Node| {
            is_within(&node.path, &supervisor.path)
                && self.progress.unproven.contains(&node.unit)
                && self.state_before(&node.path) == Some(State::Parked)
        };
        supervisor.role == Role::Anchor
            && self.new.nodes.iter().any(has_failed)
            && self.new.can_finish(supervisor)
    }

    fn has_changed(&self, node: &Node) -> bool {
        node.auxiliaries.iter().chain([&node.unit]).any(|name| {
            let pair = self.old.model.unit(name).zip(self.new.model.unit(name));
            let keys = pair.map(|(old, new)| differing(old, new)).unwrap_or_default();
            keys.iter().any(|(section, _)| section == "Service" || section == "Socket")
        })
    }

    /// Returns the paths of the matching nodes, of the siblings that they wait for, and of their
    /// supervisors.
    fn concerned_paths(&self, matches: impl Fn(&Node) -> bool) -> Names {
        let matching = self.new.nodes.iter().filter(|node| matches(node));
        let needed = matching.flat_map(|node| self.chain_of_waits(&node.path));
        needed.flat_map(|path| ChildPath::new(path).with_ancestors()).map(str::to_owned).collect()
    }

    /// Returns `path`, the sibling that it waits for, and so on.
    fn chain_of_waits<'a>(&'a self, path: &'a str) -> Vec<&'a str> {
        let awaited = |path: &&'a str| match self.before.get(*path)?.cause()? {
            Cause::WaitingFor { path } => Some(path.as_str()),
            _ => None,
        };
        successors(Some(path), awaited).take(self.before.len() + 1).collect()
    }

    /// Adds the children that wait for a child which the change starts, because they start with it.
    fn add_waiters(&self, recovery: &mut Recovery) {
        let units: HashMap<&str, &String> =
            self.new.nodes.iter().map(|node| (&*node.path, &node.unit)).collect();

        for path in self.before.keys() {
            let starts = |path: &&str| {
                recovery.in_daemons.contains(*path)
                    || units.get(path).is_some_and(|unit| recovery.units.contains(*unit))
            };
            if self.chain_of_waits(path).iter().skip(1).any(starts) {
                if let Some(&unit) = units.get(path.as_str()) {
                    recovery.units.insert(unit.clone());
                }
                recovery.awaited.insert(path.clone());
            }
        }
    }

    fn recover_in_daemon(&self, node: &Node, awaits_all: bool, recovery: &mut Recovery) {
        let is_inside =
            |child: &&ChildState| child.path != node.path && is_within(&child.path, &node.path);

        for child in self.before.values().filter(is_inside).filter(|child| child.held.is_none()) {
            let is_awaited = match child.state {
                State::Parked | State::Backoff | State::Starting => {
                    awaits_all || should_be_retried(child)
                }
                State::Waiting | State::Up => awaits_all,
                State::Stopping | State::Stopped | State::Done => false,
            };

            if is_awaited && child.job.is_none() {
                recovery.awaited.insert(child.path.clone());
                if matches!(child.state, State::Parked | State::Backoff) {
                    recovery.in_daemons.insert(child.path.clone());
                }
            }
        }
    }
}

/// Returns whether this host is responsible for keeping a child up.
fn should_be_retried(child: &ChildState) -> bool {
    let is_external = matches!(
        child.cause(),
        Some(Cause::ExternalDown | Cause::ExternalStopped | Cause::DeviceMissing { .. })
    );
    !child.is_temporary() && !is_external
}
