//! Takes over from the state log and the running processes, when a daemon starts and after a panic
//! in a turn.
//!
//! After a panic, the engine's state cannot be trusted. The input that caused it is recorded and
//! skipped. A new engine is built from the state log, which has the state before that input, and
//! from the workers, whose processes are not disturbed. Queued inputs are still handled, but
//! requests that were waiting for the old engine fail.
//!
//! After three panics within [`PANIC_PERIOD`], the actor fails, the daemon exits and the keeper
//! starts a new one.

use std::any::Any;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::oneshot;
use woodward_engine::Input as EngineInput;
use woodward_engine::adopt::{self, FoundState, SavedState};
use woodward_engine::trial::Trial;
use woodward_engine::{Engine, Gen, Incident, Key, Time, Verb, spec};
use woodward_host::os::{self, Hook, ProcessEvent, Role, Scope, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::ChildPath;
use woodward_model::plan::KillMode;
use woodward_model::plan::instantiate;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::task::spawn;

use super::Dispatcher;
use crate::dispatcher::inbox::Input;
use crate::embedding::task::panic_message;
use crate::probes::health::HealthMonitor;
use crate::recovery::state_log::{KeptStops, RestoredState, StopSent};
use crate::worker::{Adoption, WorkerState};

/// The daemon exits after this many panics within [`PANIC_PERIOD`].
const MAX_PANICS: usize = 3;
/// The time window in which panics are counted.
const PANIC_PERIOD: Duration = Duration::from_secs(10);

impl Dispatcher {
    /// Prepares the first turn: adopts the running services and starts the rest of each tree.
    pub(super) fn start_or_take_over(&mut self, mut remembered: RestoredState) {
        let stops = remembered.stops.take();
        self.busy.restore(
            std::mem::take(&mut remembered.deferred),
            std::mem::take(&mut remembered.operations),
        );
        self.engine.reserve_generations(self.persistence.generation_bound.bound());
        let mut saved = self.restore_state(remembered);
        saved.paths.retain_mut(|path| self.renew_task(path));
        let found = self.adopt_processes(&mut saved, stops.as_ref());
        self.reopen_logs(&saved);
        self.add_all_trees(&saved, found);
        self.renew_unbegun_stops(&saved);
        self.report_adopted_groups();
        self.save_everything();
        // The state log has the stops of the previous run now. A file that remains is replaced at
        // the end of this run.
        let _ = self.persistence.state_log.keep_stops(KeptStops::new());
        self.watch_run_state();
    }

    /// Changes the saved state of a task so that it starts again. It has ended with the previous
    /// program, which must not count as a crash. Returns whether to keep the state, because a
    /// planned child without saved state starts like a new one.
    fn renew_task(&self, saved: &mut adopt::SavedPath) -> bool {
        let planned = self.table.find(&saved.path);
        let key = planned.or(saved.child.as_ref().and_then(|child| child.key));
        let Some(task) =
            key.and_then(|key| self.table.worker(key)).filter(|worker| worker.plan.task)
        else {
            return true;
        };

        let is_kept_down = saved.stopped || saved.hold.is_some();
        let Some(child) = &mut saved.child else { return is_kept_down };
        if planned.is_some() && !is_kept_down {
            return false;
        }

        // An instance exists only in the saved state. The usual rules apply to it unless they count
        // a crash.
        let would_crash = matches!(child.state, SavedState::Up { .. })
            && task.restart != spec::Restart::Temporary;
        if planned.is_some() || would_crash {
            child.state = if is_kept_down { SavedState::Down } else { SavedState::Waiting };
            child.stops = false;
            child.starts = !is_kept_down;
            child.wanted = !saved.stopped;
            saved.parked = None;
        }
        true
    }

    /// Restores the dispatcher's own part of the saved state, and returns the engine's part.
    fn restore_state(&mut self, remembered: RestoredState) -> adopt::Saved {
        let RestoredState {
            generation,
            incident,
            paths,
            annotations,
            ends,
            notified,
            stops: _,
            deferred: _,
            operations: _,
        } = remembered;

        self.persistence.restored_notifications = notified;
        for saved in annotations.into_values() {
            self.annotations.restore(saved);
        }
        self.trees.ends = ends.into_iter().map(|(tree, how)| (tree, how.into())).collect();

        let mut saved = adopt::Saved {
            last_generation: Gen(generation),
            last_incident: Incident(incident),
            paths: Vec::new(),
        };
        let mut trials = Vec::new();
        for (path, kept) in paths {
            if let Some(trial) = kept.trial() {
                trials.push((path.clone(), trial));
            }
            let mut key = None;
            if kept.is_instance() {
                match self.recreate_instance(&path, &kept.arguments) {
                    Ok(made) => key = made,
                    Err(why) => {
                        let text = format!("cannot recreate this instance: {why}");
                        self.record.note(&path, 0, EventKind::NotKept, text);
                        continue;
                    }
                }
            }

            let mut restored = kept.restore(key);
            if self.resume_rerun(&mut restored) {
                trials.push((path, Trial::Next));
            }
            saved.paths.push(restored);
        }

        self.step_engine(EngineInput::ExpectTrials(trials));
        saved
    }

    /// Recreates the plan of an instance from its template and arguments.
    fn recreate_instance(
        &mut self,
        path: &str,
        arguments: &[(String, String)],
    ) -> Result<Option<Key>, String> {
        let pool = path.rsplit_once('/').map_or("", |(pool, _)| pool);
        let (template, plan) = self.table.template(pool).ok_or("its template no longer exists")?;
        let plan = instantiate(&plan, arguments)?;
        Ok(self.table.add_instance(template, plan, arguments.to_vec()))
    }

    /// Hands all trees except inactive groups to the engine, and stops the found processes that
    /// belong to none of them.
    fn add_all_trees(&mut self, saved: &adopt::Saved, mut found: Vec<adopt::Found>) {
        // The stops of a run that gave up count as saved only while the trees are added, so that
        // their services do not run for a moment. Afterwards they are ordinary stops.
        let kept_stops = self.persistence.state_log.kept_stops();
        let mut stops = self.saved.stops();
        stops.extend(kept_stops.keys().cloned());
        self.step_engine(EngineInput::SetSavedStops(stops));
        self.restore_roll_holders();
        for tree in self.table.trees() {
            if self.is_inactive_group(&tree.id) {
                continue;
            }
            let (of_it, rest) =
                found.into_iter().partition(|f| ChildPath::new(&f.path).tree() == &*tree.id);
            found = rest;
            self.add_or_adopt_tree(tree, saved, of_it);
        }
        self.step_engine(EngineInput::ExpectTrials(Vec::new()));
        if !kept_stops.is_empty() {
            self.step_engine(EngineInput::SetSavedStops(self.saved.stops()));
            self.repeat_stops(kept_stops);
        }
        // The previous daemon may have died between saving a stop and carrying it out.
        for path in self.engine.unenforced_saved_stops() {
            self.request(&path, Verb::Stop { with_dependents: false });
        }
        for found in found {
            self.live.remove(&found.generation);
            self.evict(&found.path, found.generation);
        }
    }

    fn add_or_adopt_tree(
        &mut self,
        tree: spec::Tree,
        saved: &adopt::Saved,
        found: Vec<adopt::Found>,
    ) {
        if found.is_empty() && !saved.paths.iter().any(|path| *path.path == *tree.id) {
            return self.request(&tree.id.clone(), Verb::AddTree(Box::new(tree)));
        }
        let left =
            self.engine.adopt_tree(clock::now(), tree, saved, found, &mut self.queues.new_effects);
        self.collect_effects();
        for found in left.into_iter().flatten() {
            self.live.remove(&found.generation);
            self.evict(&found.path, found.generation);
        }
    }

    /// Gives the full stop timeout to the services that the earlier daemon had not begun to stop
    /// yet.
    fn renew_unbegun_stops(&mut self, saved: &adopt::Saved) {
        for path in &saved.paths {
            if let Some(SavedState::Stopping { .. }) = path.child.as_ref().map(|child| child.state)
                && let Some(live) = self.live.get(&path.generation)
                && matches!(live.worker.found_state(), FoundState::Ready)
                && let Some(time) = live.worker.child.shutdown
            {
                let generation = path.generation;
                let to = clock::now() + time;
                self.step_engine(EngineInput::MoveStopDeadline { generation, to, killed: false });
            }
        }
    }

    /// Adopts the processes that an earlier daemon started. Each generation with a main process or
    /// a hook gets a worker, which also reports an exit that happened in between. `stops` comes
    /// from [`RestoredState::stops`].
    fn adopt_processes(
        &mut self,
        saved: &mut adopt::Saved,
        stops: Option<&BTreeMap<u64, StopSent>>,
    ) -> Vec<adopt::Found> {
        let os = self.context.os.clone();
        let found = os.found();
        let last =
            found.iter().chain(os.found_hooks()).map(|found| found.generation).max().unwrap_or(0);
        self.engine.reserve_generations(Gen(last));
        keep_unlogged_starts(saved, found.iter().map(|found| (&*found.path, found.generation)));

        let saved_by_path: HashMap<&str, &adopt::SavedPath> =
            saved.paths.iter().map(|path| (path.path.as_str(), path)).collect();
        let mut hooks: BTreeMap<&str, &os::Found> =
            os.found_hooks().map(|hook| (&*hook.path, hook)).collect_map();

        let mut mains = Vec::new();
        for main in &found {
            let hook = hooks.remove(&*main.path);
            let saved = saved_by_path.get(&*main.path).copied();
            if main.ended.is_some()
                && saved.is_some_and(|saved| is_exit_logged(saved, main.generation))
            {
                // The exit is in the state log, but the earlier daemon died before acknowledging
                // it.
                os.discard_hook(&main.path);
                os.dismiss(&main.path, main.generation);
            } else {
                mains.push(self.adopt_generation(main, hook, saved, stops));
            }
        }

        for (path, hook) in hooks {
            let needs_no_main =
                matches!(Hook::of(hook.role), Some(Hook::BeforeStart(_) | Hook::AfterStop(_)));
            if let Some(&saved) = saved_by_path.get(path)
                && saved.generation.0 == hook.generation
                && !is_exit_logged(saved, hook.generation)
                && needs_no_main
                && !self.is_inactive_group(ChildPath::new(path).tree())
            {
                mains.push(self.adopt_generation(hook, Some(hook), Some(saved), stops));
            } else {
                os.discard_hook(path);
            }
        }

        // External children and lazy services that are only listening have no process to find, so
        // they are restored from the saved state.
        let running: HashSet<String> = mains.iter().map(|found| found.path.clone()).collect();
        for (path, saved) in saved_by_path {
            if running.contains(path) {
                continue;
            }
            if let Some(found) = self.adopt_external(saved) {
                mains.push(found);
            }
            if let Some(found) = self.adopt_listening(saved) {
                mains.push(found);
            }
        }
        mains
    }

    /// Restores the generation of a lazy service that is waiting for a connection.
    fn adopt_listening(&mut self, saved: &adopt::SavedPath) -> Option<adopt::Found> {
        let is_up = saved.child.as_ref()?.state == SavedState::Up { ready: true };
        if !is_up {
            return None;
        }
        let key = self.table.find(&saved.path)?;
        if !self.table.worker(key)?.plan.lazy {
            return None;
        }
        let child = self.make_child(&saved.path, key)?;
        let generation = saved.generation;
        let worker = WorkerState::adopted_listening(self.context.clone(), child, generation);
        self.register_worker(worker, key, Incident::default());
        self.resume_worker(generation);
        Some(adopt::Found {
            path: saved.path.clone(),
            generation,
            key: None,
            fate: FoundState::Ready,
        })
    }

    /// Reopens the output of services that are down, so that an operator can still read their last
    /// lines.
    fn reopen_logs(&mut self, saved: &adopt::Saved) {
        for path in saved.paths.iter().map(|saved| &*saved.path) {
            if !self.children.contains_key(path)
                && self.record.has_lines(path)
                && let Some(key) = self.table.find(path)
            {
                self.make_child(path, key);
            }
        }
    }

    /// Adopts the generation of `process`, which is its main process or, if it has none, its
    /// `hook`.
    fn adopt_generation(
        &mut self,
        process: &os::Found,
        hook: Option<&os::Found>,
        saved: Option<&adopt::SavedPath>,
        stops: Option<&BTreeMap<u64, StopSent>>,
    ) -> adopt::Found {
        let path = process.path.to_string();
        let generation = Gen(process.generation);
        let saved = saved.filter(|saved| saved.generation == generation);
        let saved_child = saved.and_then(|saved| saved.child.as_ref());
        let planned = saved_child.and_then(|child| child.key).or_else(|| self.table.find(&path));
        let plan = planned.and_then(|key| self.table.worker(key)).map(|entry| entry.plan.to_plan());

        let notified = self.persistence.restored_notifications.get(&path);
        let mut adoption = Adoption {
            generation,
            main: (process.role == Role::Main).then(|| process.clone()),
            hook: None,
            state: saved_child.map(|child| child.state),
            until: saved_child.and_then(|child| child.until),
            stop_sent: None,
            leftovers_signalled: notified
                .is_some_and(|it| it.generation == generation.0 && it.leftovers_signalled),
            is_first: saved.is_some_and(|saved| saved.restarts == 0 && saved.exit.is_none()),
        };

        // Older releases do not record the stop signal. They send it at once, unless something has
        // to run before it.
        let signals_at_once = plan.as_ref().is_some_and(|plan| {
            plan.stop.command.is_none() && plan.stop_input().is_none() && plan.before_kill.is_none()
        });
        if adoption.is_stopping() {
            adoption.stop_sent = match stops {
                Some(stops) => stops.get(&generation.0).copied(),
                None => signals_at_once.then_some(StopSent::Signal),
            };
        }

        adoption.hook = hook
            .filter(|hook| Hook::of(hook.role).is_some_and(|hook| adoption.is_at(hook)))
            .cloned();
        if adoption.hook.is_none() {
            self.context.os.discard_hook(&path);
        }

        // The engine restarts a service whose key differs from the planned one.
        let former =
            self.configuration.applied.load().former_plan(&path, generation.0, plan.as_ref());
        let former = former.map(|plan| self.table.add_former_plan(plan));

        let mut state = FoundState::Ready;
        if let Some(key) = former.or(planned)
            && let Some(child) = self.make_child(&path, key)
        {
            let is_ready = match adoption.state {
                Some(SavedState::Starting | SavedState::Up { ready: false }) => false,
                Some(SavedState::Up { ready: true } | SavedState::Stopping { .. }) => true,
                _ => {
                    !child.can_repeat_readiness()
                        && !matches!(adoption.hook(), Some(Hook::AfterReady(_)))
                }
            };
            if !is_ready {
                state = if adoption.main.is_none() && !child.plan.lazy {
                    FoundState::Starting
                } else {
                    FoundState::Started
                };
            }

            let inherited =
                self.configuration.applied.load().inherited_beyond(generation.0, &child.plan);
            let worker = WorkerState::adopted(self.context.clone(), child, &adoption, is_ready);
            worker.keep_inherited(inherited);
            self.register_worker(worker, key, Incident::default());
            if let Some(live) = self.live.get_mut(&generation) {
                live.stop_sent = adoption.stop_sent;
            }
            self.resume_worker(generation);
        } else {
            self.context.os.discard_hook(&path);
        }

        adopt::Found { path, generation, key: former, fate: state }
    }

    /// Stops a process that is in no plan: with SIGTERM, and with SIGKILL after a timeout.
    fn evict(&self, path: &str, generation: Gen) {
        let path = path.to_owned();
        let generation = generation.0;
        let os = self.context.os.clone();

        let (sender, mut gone) = oneshot::channel();
        let mut sender = Some(sender);
        let sink = move |event| {
            if let ProcessEvent::Emptied = event
                && let Some(sender) = sender.take()
            {
                // The task below holds the receiver for as long as the runtime exists.
                let _ = sender.send(());
            }
        };

        os.discard_hook(&path);
        os.adopt(&path, generation, KillMode::Mixed, Box::new(sink));
        os.signal(&path, generation, Role::Main, libc::SIGTERM, Scope::All);

        let text = if self.is_inactive_group(ChildPath::new(&path).tree()) {
            "stopped: the lease of this node has expired".to_owned()
        } else {
            "stopped: it is no longer in any tree".to_owned()
        };
        // The new daemon repeats an interrupted call to systemd.
        if path != crate::systemd::HELPER {
            self.record.note(&path, generation, EventKind::Evicted, text);
        }

        let within = self.evict_within;
        spawn(async move {
            if tokio::time::timeout(within, &mut gone).await.is_err() {
                os.kill(&path, generation);
                // There is nothing more to do, whatever the result.
                let _ = gone.await;
            }
            os.forget_generation(&path, generation);
        });
    }

    /// Recovers from a panic in a turn. After too many panics, it returns an error, which stops the
    /// actor.
    pub(super) fn recover_from_panic(
        &mut self,
        mut panic: Box<dyn Any + Send>,
    ) -> Result<(), ActorProcessingErr> {
        loop {
            let why = panic_message(&*panic);
            let now = clock::now();
            self.recovery.panics.push_back(now);
            self.recovery.panics.retain(|&at| now.since(at) < PANIC_PERIOD);
            if self.recovery.panics.len() >= MAX_PANICS {
                self.record_panic(
                    &why,
                    "repeated failures: the daemon exits and a new daemon takes over",
                );
                self.record.flush_events();
                self.inbox.close();
                return Err(why.into());
            }
            self.record_panic(&why, "the daemon skips this input and continues");
            match catch_unwind(AssertUnwindSafe(|| self.rebuild())) {
                Ok(()) => return Ok(()),
                Err(again) => panic = again,
            }
        }
    }

    fn record_panic(&self, why: &str, then: &str) {
        let (path, generation, what) = match &self.recovery.current_input {
            CurrentInput::Deadlines => (String::new(), Gen(0), "a deadline"),
            CurrentInput::Request(path) => (path.to_string(), Gen(0), "a request"),
            CurrentInput::WorkerEvent(generation) => {
                let live = self.live.get(generation);
                let path = live.map_or_else(String::new, |live| live.worker.child.path.to_string());
                (path, *generation, "a service event")
            }
            CurrentInput::Other(what) => (String::new(), Gen(0), *what),
        };
        let text = format!("internal error while handling {what}: {why}; {then}");
        self.record.note(&path, generation.0, EventKind::KernelFailed, text);
    }

    /// Builds a new engine from the state that was saved before the input that caused the panic.
    fn rebuild(&mut self) {
        self.save_committed();
        let remembered = self.persistence.state_log.read_back();
        self.engine = Engine::new();
        for generation in self.busy.generations().collect::<Vec<_>>() {
            self.step_engine(EngineInput::GuardRoll { generation, is_guarded: true });
        }

        self.queues.effects.clear();
        self.queues.new_effects.clear();
        self.queues.changed.clear();
        self.queues.pending_facts.clear();
        self.queues.starting = None;

        self.publisher.reset();
        self.monitor = HealthMonitor::default();
        for live in self.live.values_mut() {
            live.watched = None;
        }
        self.trees.running = Vec::new();
        self.trees.not_ready = Vec::new();

        // Dropping the channels tells the waiting clients that their replies are lost.
        self.requests.waiting.clear();
        self.abandon_dynamic_children();
        self.requests.requester = None;
        for generation in std::mem::take(&mut self.queues.finished) {
            self.live.remove(&generation);
        }

        let ends = std::mem::take(&mut self.trees.ends);
        let saved = self.restore_state(remembered);
        if !self.persistence.state_log.is_enabled() {
            self.trees.ends = ends;
        }
        let last = self.live.keys().max().copied().unwrap_or_default();
        self.engine.reserve_generations(self.persistence.generation_bound.bound().max(last));
        self.engine.reserve_incidents(Incident(self.record.last_incident()));

        let found = |(&generation, live): (&Gen, &super::LiveGeneration)| {
            let path = live.worker.child.path.to_string();
            let state = live.worker.found_state();
            // Restoring the state has given the instances new keys.
            let key = (!path.contains('#')).then_some(live.key);
            adopt::Found { path, generation, key, fate: state }
        };
        let found = self.live.iter().map(found).collect();
        self.add_all_trees(&saved, found);

        // Append first, so that the old file is up to date if the rewrite fails.
        self.write_state_log();
        self.save_everything();
        let me = self.context.actor.clone();
        self.inbox.open(me);
        self.inbox.request_turn();
    }
}

/// Keeps running the generations that are missing from the state log because they started while the
/// disk was full. The saved state of their predecessors is dropped. So is a saved stop or parking
/// at or above them, which their start must have lifted.
fn keep_unlogged_starts<'a>(saved: &mut adopt::Saved, found: impl Iterator<Item = (&'a str, u64)>) {
    let last = saved.last_generation.0;
    let later: HashSet<&str> =
        found.filter(|&(_, generation)| generation > last).map(|(path, _)| path).collect();
    let above = |path: &&'a str| path.rsplit_once('/').map(|(above, _)| above);
    let wanted: HashSet<&str> =
        later.iter().flat_map(|&path| std::iter::successors(Some(path), above)).collect();
    for path in saved.paths.iter_mut().filter(|saved| wanted.contains(&*saved.path)) {
        if later.contains(&*path.path) || path.stopped || path.parked.is_some() {
            path.child = None;
        }
        path.stopped = false;
        path.parked = None;
    }
}

/// Returns whether the saved state already accounts for the exit of this generation.
fn is_exit_logged(saved: &adopt::SavedPath, generation: u64) -> bool {
    let state = saved.child.as_ref().map(|child| child.state);
    let runs = matches!(
        state,
        Some(SavedState::Starting | SavedState::Up { .. } | SavedState::Stopping { .. })
    );
    saved.generation.0 > generation || (saved.generation.0 == generation && !runs)
}

/// Panics on a request for the path in `WOODWARD_DEBUG_PANIC`, for integration tests. It does
/// nothing in a release build.
pub(super) fn panic_if_requested(path: &str) {
    #[cfg(debug_assertions)]
    if std::env::var("WOODWARD_DEBUG_PANIC").is_ok_and(|at| at == path) {
        panic!("a fault on purpose");
    }
    #[cfg(not(debug_assertions))]
    let _ = path;
}

/// What is needed to report a panic and to decide whether the dispatcher can continue.
#[derive(Default)]
pub(super) struct PanicRecovery {
    pub(super) current_input: CurrentInput,
    /// The times of the recent panics.
    panics: VecDeque<Time>,
}

/// A summary of the input that a turn is handling.
#[derive(Clone, Debug, Default)]
pub(super) enum CurrentInput {
    #[default]
    Deadlines,
    Request(Box<str>),
    WorkerEvent(Gen),
    Other(&'static str),
}

impl CurrentInput {
    pub(super) fn from_input(input: &Input) -> CurrentInput {
        match input {
            Input::Request { path, .. } | Input::StartAfterStop { tree: path } => {
                CurrentInput::Request(path.clone())
            }
            Input::AddChild(addition) => CurrentInput::Request(addition.supervisor.clone()),
            Input::RemoveChild { supervisor, .. } => CurrentInput::Request(supervisor.clone()),
            Input::WorkerEvent { generation, .. } | Input::WakeWorker { generation } => {
                CurrentInput::WorkerEvent(*generation)
            }
            Input::WorkerFailed { .. } => CurrentInput::Other("the failure of a worker"),
            Input::Impact { .. } | Input::PreviewWait(..) | Input::CopyEngine(_) => {
                CurrentInput::Other("a preview")
            }
            Input::FindService { .. } => CurrentInput::Other("an attach or an exec"),
            Input::ServiceAction { .. } | Input::ForwardSignal { .. } => {
                CurrentInput::Other("a signal to a child")
            }
            Input::Apply { .. } | Input::ApplyStep(_) => CurrentInput::Other("an apply"),
            Input::Busy(_) => CurrentInput::Other("a wait for busy services"),
            Input::SavedChanged | Input::SavedStop(_) => CurrentInput::Other("a saved decision"),
            Input::Directory(_) => CurrentInput::Other("a change in etcd"),
            Input::ShutDown { .. } | Input::KillAll => CurrentInput::Other("a shutdown request"),
            Input::Activate { .. } | Input::Deactivate { .. } | Input::LeaseExpired => {
                CurrentInput::Other("a cluster message")
            }
            #[cfg(test)]
            Input::PanicDispatcher { .. } | Input::PanicWorker { .. } => {
                CurrentInput::Other("a fault")
            }
        }
    }
}
