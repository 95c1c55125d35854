//! Feeds the engine and carries out its effects.

use woodward_engine::Input as EngineInput;
use woodward_engine::effect::TreeEnd;
use woodward_engine::view::State;
use woodward_engine::{Effect, Event, Output, PathId};
use woodward_host::os::clock;

use super::gates::Ending;
use super::{Dispatcher, ShutdownState};

impl Dispatcher {
    /// Hands an input to the engine and queues the resulting effects.
    pub(super) fn feed_engine(&mut self, input: impl Into<EngineInput>) {
        self.step_engine(input.into());
        self.collect_effects();
    }

    /// Hands an input to the engine, and leaves the results to the next
    /// [`Dispatcher::collect_effects`].
    pub(super) fn step_engine(&mut self, input: EngineInput) {
        self.engine.step(clock::now(), input, &mut self.queues.new_effects);
    }

    /// Carries out queued effects until none is left or the budget `left` is used up.
    pub(super) fn run_effects(&mut self, left: &mut usize) {
        while *left > 0
            && let Some(output) = self.queues.effects.pop_front()
        {
            *left -= 1;
            match output {
                Output::Effect(effect) => self.run_effect(effect),
                Output::Blame(blame) => self.record_blame(&blame),
                Output::Added { request, path } => self.child_added(request, path),
                Output::Removed { path, instance } => self.child_removed(&path, instance),
                other => unreachable!("the dispatcher does not handle {other:?}"),
            }
        }
        self.record_pending_facts();
        if *left > 0 {
            self.drop_finished();
            self.conclude_resting_children();
        }
    }

    fn run_effect(&mut self, effect: Effect) {
        if !matches!(effect, Effect::Fact(_) | Effect::Start { .. }) {
            self.record_pending_facts();
        }

        match effect {
            Effect::Start { generation, path, key, first } => {
                self.start_generation(generation, path, key, first);
                self.record_pending_facts();
            }
            Effect::Open { generation, path } => {
                self.note_supervisor_start(path);
                // A supervisor has nothing to start: its cgroup is created with its first process.
                self.feed_engine(Event::Started { generation });
            }
            Effect::Close { .. } => {}
            Effect::Ask { generation, within } => {
                self.end_generation(generation, Ending::Stop(within))
            }
            Effect::Kill { generation } => self.end_generation(generation, Ending::Kill),
            Effect::Reply { id, reply } => {
                self.discard_refused_child(id);
                if let Some(answer) = self.requests.waiting.remove(&id) {
                    self.requests.answered.push((answer, reply));
                }
            }
            Effect::Fact(fact) => self.queue_fact(fact),
            Effect::TreeEnded { path, how } => self.note_tree_end(path, how),
        }
    }

    /// Counts a tree as running, if the supervisor at `path` is its root.
    fn note_supervisor_start(&mut self, path: PathId) {
        // The stop was part of a restart, so a later stop is final.
        if self.trees.starts_after_stop == Some(path) {
            self.trees.starts_after_stop = None;
        }
        if !self.engine.path(path).contains('/') && !self.trees.running.contains(&path) {
            self.trees.running.push(path);
            let row = self.engine.row(path);
            let is_failover_group = self.active.contains(&self.engine.path(path));
            if !is_failover_group && row.is_none_or(|row| row.state != State::Up) {
                self.trees.not_ready.push(path);
            }
        }
    }

    /// Records how the tree with the root `id` has terminated.
    fn note_tree_end(&mut self, id: PathId, mut how: TreeEnd) {
        self.trees.running.retain(|tree| *tree != id);
        // Even in a shutdown of the daemon, the exit status of an essential child becomes
        // the tree's result.
        if how == TreeEnd::Stopped
            && self.trees.shutdown != ShutdownState::NotRequested
            && let Some(exit) = self.engine.essential_exit(id)
        {
            how = TreeEnd::Essential(exit);
        }
        let path = self.engine.path(id);
        if self.group_ended(&path, how) {
            return;
        }

        let how = self.resolve_exit_status(id, &path, how);
        self.persistence.uncommitted.add_tree_end(path.clone(), how.into());
        // A tree may be stopped and started any number of times, and only its failures add
        // up.
        self.trees.ends.retain(|(tree, earlier)| *tree != path || *earlier != TreeEnd::Stopped);
        self.trees.ends.push((path.clone(), how));
        if self.trees.starts_after_stop == Some(id) {
            self.trees.starts_after_stop = None;
            self.start_after_stop(&path);
        }
    }
}
