//! Attributes downtime to its root cause, which decides whether the downtime is planned.

use std::sync::Arc;

use super::{Cause, Condition, Origin, TimelineBuilder, new_cause, shared};
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::{BLAME_DELAY, Opened};
use crate::record::format::is_within;

impl TimelineBuilder {
    /// Notes that a child is down because of the child that its cause names, unless that is the
    /// child itself.
    pub(super) fn follow(&mut self, path: &str) {
        let Some(track) = self.tracks.get_mut(path) else { return };
        track.is_following = matches!(track.condition, Condition::Planned | Condition::Down)
            && track.cause.path != path;
        if track.is_following {
            self.followers.entry(track.cause.path.clone()).or_default().insert(path.to_owned());
        }
    }

    /// Gives the new condition of `root` to the children that are still down because of it.
    pub(super) fn update_followers(
        &mut self,
        root: &str,
        condition: Condition,
        cause: &Arc<Cause>,
    ) {
        let Some(followers) = self.followers.get_mut(root) else { return };
        followers.retain(|path| {
            let Some(track) = self.tracks.get_mut(path) else { return false };
            let still_follows = track.is_following && track.cause.path == root;
            if still_follows {
                track.set(self.at, condition, cause.clone());
            }
            still_follows
        });
    }

    /// Remembers the outages in a tree, which its shutdown excuses only until the next start.
    pub(super) fn interrupt_outages(&mut self, tree: &str) {
        for (path, track) in self.tracks.iter().filter(|(path, _)| is_within(path, tree)) {
            if track.condition == Condition::Down && !track.exited_normally {
                self.interrupted.insert(path.clone(), track.cause.clone());
            }
        }
    }

    /// Continues the outages that a shutdown or a power loss has interrupted, because their tree
    /// starts.
    pub(super) fn continue_outages(&mut self, tree: &str) {
        for path in self.tracked_within(tree) {
            let Some(track) = self.tracks.get_mut(&path) else { continue };
            let mut cause = self.interrupted.remove(&path);
            if let Some(gap) = self.gap
                && gap.rebooted
                && !track.mentioned
                && track.condition == Condition::Down
                && !track.exited_normally
            {
                cause = Some(track.cause.clone());
                track.set(gap.from, Condition::Planned, new_cause("", "the host was down"));
            }

            if let Some(cause) = cause
                && !self.saved_stops.contains(&path)
            {
                track.set(self.at, Condition::Down, cause);
                track.is_presumed_down = true;
                self.follow(&path);
            }
        }
    }

    /// Attributes the last exit of a child to whatever has taken its dependency down. `origin` is
    /// that of the dependency's incident.
    pub(super) fn on_blame(&mut self, blame: &FactLine, dependency: &str, origin: Origin) {
        let path = blame.path.as_str();
        let root = match self.tracks.get(dependency) {
            Some(track) if matches!(track.condition, Condition::Planned | Condition::Down) => {
                Origin { condition: track.condition, cause: track.cause.clone() }
            }
            // The dependency has missed a check, and has no verdict yet.
            _ if blame.marks().down_dependency.is_some() => match self.hold_on(dependency) {
                Some(cause) => Origin { condition: Condition::Planned, cause },
                None => Origin {
                    condition: Condition::Down,
                    cause: new_cause(dependency, "its health check failed"),
                },
            },
            _ => origin,
        };

        let now = self.at;
        let is_recent = |since: u64| now.saturating_sub(since) <= BLAME_DELAY;
        let Some(track) = self.tracks.get_mut(path) else { return };
        track.exited_normally = false;

        match (track.condition, track.spans.last_mut()) {
            (Condition::Down, _) if is_recent(track.since) => {
                track.condition = root.condition;
                track.cause = root.cause;
            }
            (Condition::Down, _) => track.set(now, root.condition, root.cause),
            // The child was restarted before the exit of its dependency was seen.
            (Condition::Up, Some(last))
                if last.condition == Condition::Down && is_recent(last.from) =>
            {
                last.condition = root.condition;
                last.cause = root.cause;
            }
            _ => {}
        }
        self.follow(path);
    }

    /// Counts the time of a problem as unplanned for the children that it keeps from being up. A
    /// start that hangs has no failure that would do so.
    pub(super) fn on_problem(&mut self, opened: &FactLine, problem: Opened<'_>) {
        let since = problem.since;
        let mut cause =
            shared(&mut self.causes, new_cause(problem.root, problem.cause.trim_end_matches('.')));
        if let Some(root) = self.tracks.get_mut(problem.root) {
            match root.condition {
                Condition::Down => cause = root.cause.clone(),
                Condition::Planned if problem.is_outage || root.is_starting => {
                    root.set(since, Condition::Down, cause.clone());
                }
                _ => {}
            }
        }

        for path in opened.affected_paths() {
            // A child that has waited since the start of its tree has no event of its own yet.
            self.ensure_track(&FactLine::plain(
                since,
                0,
                path,
                0,
                EventKind::Unknown,
                String::new(),
            ));
            let Some(track) = self.tracks.get_mut(path) else { continue };
            if matches!(track.condition, Condition::Planned | Condition::Absent) {
                track.set(since, Condition::Down, cause.clone());
                self.follow(path);
            }
        }
    }

    /// Stops counting the children that only the problem of `root` has kept down. A job has no
    /// event when it stops waiting, so it would otherwise stay down until its first run.
    pub(super) fn forget_unstarted_followers(&mut self, root: &str) {
        for path in self.followers.get(root).into_iter().flatten().map(String::as_str).chain([root])
        {
            let Some(track) = self.tracks.get_mut(path) else { continue };
            let is_unstarted_follower = track.generation == 0 && path != root;
            let is_only_presumed_down = track.is_presumed_down && !track.mentioned;
            if is_unstarted_follower || is_only_presumed_down {
                track.set(self.at, Condition::Absent, self.no_cause.clone());
            }
        }
    }
}
