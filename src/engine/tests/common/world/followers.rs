//! Adds `restart_with` to random trees, and checks what it promises.

use super::{StartStage, World};
use crate::random::Random;
use woodward_engine::spec::{Children, Kind, Order, Restart, Strategy, Supervisor};
use woodward_engine::view::{Row, State};
use woodward_engine::{Gen, Verb};

/// Lets each child follow this percentage of its dependencies, as far as a tree file allows it.
pub fn add_followers(random: &mut Random, percentage: u64, supervisor: &mut Supervisor) {
    let Children::List(list) = &mut supervisor.children else { return };
    if percentage == 0 {
        return;
    }

    let lasting =
        list.iter().filter(|child| !child.is_job() && child.restart != Restart::Temporary);
    let lasting: Vec<Box<str>> = lasting.map(|child| child.id.clone()).collect();
    for child in list {
        let allowed =
            child.after.iter().filter(|id| lasting.contains(id) && lasting.contains(&child.id));
        let followed =
            allowed.filter(|id| child.restart_with().contains(id) || random.chance(percentage));
        child.set_restart_with(followed.cloned().collect());

        if let Kind::Supervisor(below) = &mut child.kind {
            add_followers(random, percentage, below);
        }
    }

    // The other strategies restart the dependents anyway.
    if supervisor.order == Order::Dependencies && random.chance(percentage) {
        supervisor.strategy = Strategy::OneForOne;
    }
}

impl World {
    fn row_at(&self, path: &str) -> Option<Row> {
        self.engine.row(self.engine.find(path)?)
    }

    /// Returns whether an operator has held or stopped anything at, above or below `path`.
    fn is_near_hold(&self, path: &str) -> bool {
        let is_within =
            |row: &Row| format!("{}/", self.engine.path(row.path)).starts_with(&format!("{path}/"));
        self.engine
            .rows()
            .iter()
            .filter(|row| is_within(row))
            .any(|row| self.engine.is_path_held(row.path))
    }

    fn planned_supervisor(&self, path: &str) -> Option<&Supervisor> {
        path.split('/').skip(1).try_fold(&self.tree.root, |supervisor, id| {
            match &supervisor.list().iter().find(|child| *child.id == *id)?.kind {
                Kind::Supervisor(below) => Some(below),
                Kind::Worker(_) => None,
            }
        })
    }

    /// Returns the generation at `path`, followed by those that must exit before this request may
    /// stop it.
    pub(super) fn followers_that_stop_first(&self, path: &str, verb: &Verb) -> Vec<Gen> {
        let is_planned_stop = matches!(verb, Verb::Stop { .. } | Verb::Restart { .. });
        let is_calm = self.mix.followed > 0 && self.mix.applies == 0 && is_planned_stop;
        let Some((above, id)) = path.rsplit_once('/').filter(|_| is_calm) else {
            return Vec::new();
        };
        let (Some(supervisor), Some(&own)) = (self.planned_supervisor(above), self.live.get(path))
        else {
            return Vec::new();
        };
        if self.processes[&own].stopping || self.processes[&own].run != StartStage::Ready {
            return Vec::new();
        }

        let is_up = |path: &str| self.row_at(path).is_some_and(|row| row.state == State::Up);
        let is_sick = self
            .engine
            .find(path)
            .and_then(|id| self.engine.saved(id)?.child)
            .is_some_and(|it| it.sick);
        let followers = supervisor
            .list()
            .iter()
            .filter(|child| child.restart_with().iter().any(|it| **it == *id));
        let followers = followers.map(|child| format!("{above}/{}", child.id));
        let running =
            followers.filter(|it| is_up(path) && !is_sick && is_up(it) && !self.is_near_hold(it));
        [own].into_iter().chain(running.filter_map(|it| self.live.get(&it).copied())).collect()
    }

    pub(super) fn check_that_followers_stop_first(&self, path: &str, generations: &[Gen]) {
        let [own, followers @ ..] = generations else { return };
        let is_signalled = self.processes.get(own).is_some_and(|process| process.stopping);
        let left: Vec<_> = followers.iter().filter_map(|it| self.processes.get(it)).collect();
        assert!(!is_signalled || left.is_empty(), "{path} is stopped before {left:?}");
    }

    /// Checks, once everything has settled, that each follower belongs to the current run of its
    /// dependencies.
    pub(super) fn check_followers(&self, path: &str, supervisor: &Supervisor) {
        for child in supervisor.list() {
            let own_path = format!("{path}/{}", child.id);
            if let Kind::Supervisor(below) = &child.kind {
                self.check_followers(&own_path, below);
            }
            let Some(own) = self.row_at(&own_path).filter(|_| !self.is_near_hold(&own_path)) else {
                continue;
            };
            let sibling = |id: &str| {
                let id = self.engine.find(&format!("{path}/{id}"))?;
                self.engine.saved(id)?.child.and(self.engine.row(id))
            };
            let is_ready = |row: &Row| matches!(row.state, State::Up | State::Done);

            let can_start =
                child.after.iter().filter_map(|id| sibling(id)).all(|row| is_ready(&row));
            let is_forgotten = own.state == State::Waiting && own.waits_for.is_none() && can_start;
            let is_follower =
                !child.restart_with().is_empty() && supervisor.order == Order::Dependencies;
            assert!(!(is_follower && is_forgotten), "{own_path} does not return");

            // A child that gains a dependency, or whose history is lost, is not restarted for the
            // past.
            let is_known = self.mix.applies == 0 && !self.has_forgotten;
            for followed in
                child.restart_with().iter().filter_map(|id| sibling(id)).filter(|_| is_known)
            {
                let is_current = is_ready(&followed) && followed.generation < own.generation;
                assert!(!is_ready(&own) || is_current, "{own_path} has outlived {followed:?}");
            }
        }
    }
}
