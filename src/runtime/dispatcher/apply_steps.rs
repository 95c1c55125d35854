//! The parts of an apply that the engine does not carry out: one-shots that run first, and the
//! removal of a tree.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::Input as EngineInput;
use woodward_engine::effect::TreeEnd;
use woodward_engine::spec::Status;
use woodward_engine::trial::Trial;
use woodward_engine::{Exit, Gen, Incident};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::WorkerPlan;

use super::super::Who;
use super::super::apply::{Forecast, Refused, digest};
use super::super::worker::{Child, WorkerEvent, WorkerState};
use super::inbox::ApplyStep;
use super::{Dispatcher, ShutdownState};

/// A one-shot that runs first, and where its result goes.
pub(super) type RunsFirst = (Gen, oneshot::Sender<Result<Exit, String>>);

impl Dispatcher {
    /// Carries out one step. A failed `send` only means that the apply was abandoned.
    pub(super) fn apply_step(&mut self, step: ApplyStep) {
        match step {
            ApplyStep::Run { .. } if self.trees.shutdown != ShutdownState::NotRequested => {}
            ApplyStep::Run { plan, shutdown, success, started, ended } => {
                let generation = Gen(self.engine.last_generation().0 + 1);
                if started.send(generation).is_ok() {
                    self.configuration.runs_first = Some((generation, ended));
                    self.run_first(&plan, shutdown, &success, generation);
                }
            }
            ApplyStep::AwaitComparisons(waiting) => self.await_comparisons(waiting),
            ApplyStep::Compared { results, waiting } => {
                self.finish_comparison(results);
                drop(waiting);
            }
            ApplyStep::Kill(generation) => self.kill_first(generation),
            ApplyStep::Remove { tree, dry, expected, who, answer } => {
                let _ = answer.send(self.remove_tree(&tree, dry, expected.as_deref(), &who));
            }
            ApplyStep::Forget { tree, answer } => {
                let _ = answer.send(self.forget_tree(&tree));
            }
            ApplyStep::AlreadyRun { mut paths, answer } => {
                paths.retain(|path| {
                    self.engine
                        .find(path)
                        .is_some_and(|id| self.engine.trial(id) == Trial::AlreadyRun)
                });
                let _ = answer.send(paths);
            }
            ApplyStep::InstalledCredentials { plan, answer } => {
                let _ = answer.send(self.installed_credentials(&plan));
            }
            ApplyStep::Unfinished { tree, answer } => {
                let rows = self
                    .engine
                    .rows()
                    .into_iter()
                    .filter(|row| self.engine.is_unfinished(row.path));
                let paths = rows.map(|row| self.engine.path(row.path));
                let _ = answer.send(
                    paths
                        .filter(|path| woodward_host::record::format::is_within(path, &tree))
                        .collect(),
                );
            }
        }
    }

    /// Starts a one-shot that the engine does not know about. Its process has its own path, so that
    /// it cannot collide with a restart of the old version and a later daemon stops it. Its
    /// output goes to the log of the real path.
    fn run_first(
        &mut self,
        plan: &WorkerPlan,
        shutdown: Option<Duration>,
        success: &[Status],
        generation: Gen,
    ) {
        self.engine.reserve_generations(generation);
        // If the generation cannot be reserved, the next regular start reports it.
        let _ = self.persistence.generation_bound.reserve(generation);
        let key = self.table.add_former_plan(plan.clone());
        let Some(entry) = self.table.worker(key) else { return };
        let stream = self.record.stream(plan, &plan.path).ok();
        let path = format!("{}#apply", plan.path).into();
        let child = Arc::new(Child::new(path, entry.plan.clone(), shutdown, success, stream));
        self.children.insert(child.path.clone(), child.clone());
        let worker =
            WorkerState::new(self.context.clone(), child, generation, true, Incident::default());
        self.register_worker(worker, key, Incident::default());
        self.queue_first(generation);
    }

    fn kill_first(&mut self, generation: Gen) {
        if let Some(live) = self.live.get(&generation) {
            live.worker.kill();
            self.advance_worker(generation);
        }
    }

    /// Kills the one-shot that runs first, if there is one, because the daemon is stopping.
    pub(super) fn abandon_first(&mut self) {
        if let Some((generation, _)) = self.configuration.runs_first.take() {
            self.kill_first(generation);
        }
    }

    /// Forwards the result if this is the final event of a one-shot that runs first.
    pub(super) fn forward_first_result(&mut self, generation: Gen, event: &WorkerEvent) {
        if self.configuration.runs_first.as_ref().is_none_or(|(first, _)| *first != generation) {
            return;
        }
        let cause =
            self.live.get(&generation).and_then(|live| live.details.as_ref()?.error.as_ref());
        let result = match (event, cause) {
            (WorkerEvent::Failed(error), _)
            | (WorkerEvent::Ended(Exit::Signal(libc::SIGKILL)), Some(error)) => {
                Err(error.text.clone())
            }
            (WorkerEvent::Ended(exit), _) => Ok(*exit),
            _ => return,
        };
        if let Some((_, ended)) = self.configuration.runs_first.take() {
            let _ = ended.send(result);
        }
    }

    /// Removes a tree from the saved configuration. If the daemon dies now, the next one stops what
    /// is left of the tree.
    fn remove_tree(
        &mut self,
        id: &str,
        dry: bool,
        expected: Option<&str>,
        who: &Who,
    ) -> Result<Forecast, Refused> {
        if self.is_group(id) {
            let why = "it has [failover]\nhint: to remove a failover group, restart woodward without its tree file";
            return Err(Refused::Broken(format!("cannot remove {id}: {why}")));
        }

        let plan = self
            .configuration
            .plans
            .load()
            .iter()
            .find(|plan| plan.id() == id)
            .map(|plan| plan.header());
        let plan = plan.ok_or(Refused::Closed)?;
        let mut forecast = self.forecast(id, &plan, &[], self.engine.foresee_removal(id));
        forecast.digest = digest::check_tree(expected, dry, || self.digest(&forecast, None))?;

        if !dry {
            let mut applied = (*self.configuration.applied.load_full()).clone();
            applied.remove(id);
            applied.keep()?;
            self.configuration.applied.store(Arc::new(applied));
            let text = format!("removed: {}; by {who}", forecast.count());
            self.record.fact(
                FactLine::plain(clock::wall(), 0, id, 0, EventKind::Applied, text).wanted_by(who),
            );
        }
        Ok(forecast)
    }

    /// Forgets a removed tree. Returns `false` if it has not stopped.
    fn forget_tree(&mut self, id: &str) -> bool {
        let root = self.engine.find(id);
        self.feed_engine(EngineInput::ForgetTree(id.into()));
        if self.engine.has_tree(id) {
            return false;
        }

        self.table.remove(id);
        let plans = self.configuration.plans.load_full();
        self.configuration
            .plans
            .store(Arc::new(plans.iter().filter(|plan| plan.id() != id).cloned().collect()));
        self.trees.not_ready.retain(|tree| Some(*tree) != root);
        // A failure of the removed tree no longer decides the daemon's exit code.
        self.trees.ends.retain(|(tree, how)| tree != id || *how == TreeEnd::Stopped);
        // Only the latest stop of a removed tree matters: it keeps the daemon from exiting.
        let is_removed = |tree: &str| !self.table.is_planned(tree);
        let latest = self.trees.ends.iter().rposition(|(tree, _)| is_removed(tree));
        let mut at = 0;
        self.trees.ends.retain(|(tree, _)| {
            let is_latest = Some(at) == latest;
            at += 1;
            is_latest || !is_removed(tree)
        });
        self.trees.failed_start_status.remove(id);
        self.save_everything();
        self.publish();
        true
    }
}
