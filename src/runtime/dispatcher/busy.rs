//! Tracks which services are busy and which operations wait for them. See [`crate::runtime::busy`].

use std::collections::BTreeMap;
use std::mem::{discriminant, take};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn;
use woodward_engine::Input as EngineInput;
use woodward_engine::view::State;
use woodward_engine::{Gen, Time, Verb};

use super::{Dispatcher, ShutdownState};
use crate::os::clock;
use crate::plan::Busy;
use crate::record::fact::FactLine;
use crate::record::format::{self, about, is_within, span};
use crate::record::state::Delayed;
use crate::record::view;
use crate::runtime::Who;
use crate::runtime::busy::wait::{Service, Wait};
use crate::runtime::busy::{
    DEFERRED, Interruption, Operation, Request, STOPPING, SavedWait, Update, Updates, cancelled, probe,
};
use crate::runtime::compact_view::CompactRow;
use crate::util::input::hang::Task;

/// How long a new daemon keeps the deadline of an operation that has not been announced again.
const RESUME_WITHIN: Duration = Duration::from_secs(120);
/// How often a restart that waits for its pool is examined. No event marks the end of a minimum uptime.
const POOL_RECHECK: Duration = Duration::from_secs(1);

/// The services that have `busy`, and the operations that wait for them.
#[derive(Default)]
pub(super) struct BusyServices {
    services: BTreeMap<Gen, Watched>,
    waiting: Vec<Waiting>,
    /// The waits of the previous daemon that have not been continued yet, and when they are dropped.
    restored: (Vec<SavedWait>, Time),
    /// The waits as the state log has them.
    pub(super) saved: Vec<SavedWait>,
    pub(super) deadline: Option<Time>,
}

/// A generation that has `busy`.
struct Watched {
    path: Arc<str>,
    busy: Busy,
    /// The task that probes the service, and the way to make it do so at once.
    prober: Option<(Task, Arc<Notify>)>,
    /// The latest answer of the probe, and when that probe began.
    answer: (bool, Time),
    /// Whether an apply with `--now` has released it for a rolling restart.
    rolls_now: bool,
    /// What its published record has.
    is_busy: bool,
    delayed: Option<Delayed>,
}

struct Waiting {
    interruption: Interruption,
    wait: Wait,
    /// `None` for the operations that the dispatcher carries out itself.
    updates: Option<Updates>,
    /// Whether the requester has been told what the operation is waiting for.
    is_announced: bool,
}

impl Waiting {
    fn send(&self, update: Update) {
        // A requester that is gone is noticed in the next turn.
        if let Some(updates) = &self.updates {
            let _ = updates.send((update, self.wait.clone()));
        }
    }
}

impl BusyServices {
    pub(super) fn restoring(saved: Vec<SavedWait>) -> BusyServices {
        BusyServices {
            restored: (saved.clone(), clock::now() + RESUME_WITHIN),
            saved,
            ..BusyServices::default()
        }
    }

    pub(super) fn generations(&self) -> impl Iterator<Item = Gen> {
        self.services.keys().copied()
    }

    pub(super) fn set_answer(&mut self, generation: Gen, is_busy: bool, probed_at: Time) {
        if let Some(watched) = self.services.get_mut(&generation) {
            watched.answer = (is_busy, probed_at);
        }
    }

    /// Adds to the reason of a row that its service is busy.
    pub(super) fn annotate(&self, row: &mut CompactRow, generation: Gen) {
        let Some(watched) = self.services.get(&generation) else { return };

        if watched.is_busy || watched.delayed.is_some() {
            row.change(|child| {
                if matches!(child.state, view::State::Up | view::State::Starting) {
                    child.is_busy = watched.is_busy;
                    child.delayed = watched.delayed.clone().map(Box::new);
                }
            });
        }
    }

    fn is_waiting(&self, operation: &Operation) -> bool {
        self.waiting.iter().any(|waiting| waiting.interruption.operation == *operation)
    }

    fn add(&mut self, interruption: Interruption, earlier: Option<Wait>, updates: Option<Updates>) {
        let is_same = |saved: &mut SavedWait| {
            saved.interruption.path == interruption.path
                && discriminant(&saved.interruption.operation) == discriminant(&interruption.operation)
        };
        let restored = self.restored.0.extract_if(.., is_same).next().map(|saved| saved.wait);
        let wait = earlier.or(restored).map_or_else(|| Wait::new(clock::now()), Wait::continued);
        self.waiting.push(Waiting { interruption, wait, updates, is_announced: false });
    }
}

/// Returns whether a `later` command makes an `earlier` one pointless or contradicts it.
fn supersedes(later: &Interruption, earlier: &Interruption) -> bool {
    use Operation::{Recycle, Remove, Restart, Start, Stop};
    match (&later.operation, &earlier.operation) {
        (Start | Restart { .. } | Stop { .. } | Remove, Restart { .. } | Stop { .. })
            if later.path == earlier.path =>
        {
            true
        }
        (Restart { .. } | Stop { .. } | Remove, Restart { .. } | Recycle(_)) | (Start, Stop { .. }) => {
            is_within(&earlier.path, &later.path)
        }
        _ => false,
    }
}

impl Dispatcher {
    /// Starts, changes or ends the probing of a generation, as its current plan specifies.
    pub(super) fn watch_busy(&mut self, generation: Gen) {
        let Some(worker) = self.live.get(&generation).map(|live| live.worker.clone()) else { return };
        let plan = worker.plan();
        if plan.busy.is_some() || self.busy.services.contains_key(&generation) {
            self.step_engine(EngineInput::GuardRoll { generation, is_guarded: plan.busy.is_some() });
        }
        if plan.busy.as_deref() == self.busy.services.get(&generation).map(|watched| &watched.busy) {
            return;
        }
        self.publisher.touch(self.engine.path_of(generation));
        let rolls_now = self.busy.services.remove(&generation).is_some_and(|watched| watched.rolls_now);
        let Some(busy) = plan.busy.as_deref().cloned() else { return };
        let prober = (!busy.is_notified()).then(|| {
            let ask = Arc::new(Notify::new());
            (Task(spawn(probe::run(worker.clone(), busy.clone(), ask.clone())).abort_handle()), ask)
        });
        let path = worker.child.path.clone();
        let answer = (false, Time(0));
        self.busy.services.insert(
            generation,
            Watched { path, busy, prober, answer, rolls_now, is_busy: false, delayed: None },
        );
    }

    pub(super) fn handle_busy_request(&mut self, request: Request) {
        let (interruption, now, earlier, updates) = match request {
            Request::Defer { interruption, now, earlier, updates } => (interruption, now, earlier, updates),
            Request::Restored(answer) => {
                let restored = self.busy.restored.0.iter().map(|saved| saved.interruption.clone());
                // The receiver is gone only if the daemon is exiting.
                return drop(answer.send(restored.collect()));
            }
        };
        let is_superseded = |waiting: &mut Waiting| supersedes(&interruption, &waiting.interruption);
        for waiting in self.busy.waiting.extract_if(.., is_superseded).collect::<Vec<_>>() {
            self.cancel_wait(&waiting, &format!("it was superseded by {interruption}"));
        }
        if let Operation::Apply { .. } = interruption.operation {
            let of_tree =
                self.busy.services.values_mut().filter(|it| is_within(&it.path, &interruption.path));
            of_tree.for_each(|watched| watched.rolls_now = now);
        }
        if now || (self.busy.services.is_empty() && self.busy.restored.0.is_empty()) {
            // The requester may be gone.
            let _ = updates.send((Update::Over(Ok(())), Wait::new(clock::now())));
        } else {
            self.busy.add(interruption, earlier, Some(updates));
        }
    }

    /// Restarts a service with its restart group once nothing that this interrupts is busy. The restart is not counted. It
    /// is dropped if the generation exits first, or is held by then.
    pub(super) fn restart_when_idle(&mut self, generation: Gen, who: Who) {
        let operation = Operation::Recycle(generation.0);
        if let Some(id) = self.engine.path_of(generation).filter(|_| !self.busy.is_waiting(&operation)) {
            self.busy.add(Interruption { operation, path: self.engine.path(id), who }, None, None);
        }
    }

    /// Lets the operations continue that no longer have to wait, and updates the rows. Any resulting effects are only queued.
    pub(super) fn run_deferred(&mut self) {
        let BusyServices { services, waiting, saved, .. } = &self.busy;
        if services.is_empty() && waiting.is_empty() && saved.is_empty() {
            self.busy.deadline = None;
            return;
        }
        self.update_busy_services();
        let now = clock::now();
        if now >= self.busy.restored.1 {
            self.busy.restored.0.clear();
        }
        self.busy.deadline = self.busy.restored.0.first().map(|_| self.busy.restored.1);
        let mut delays = BTreeMap::new();
        for mut waiting in take(&mut self.busy.waiting) {
            if let Some(why) = self.reason_to_cancel(&waiting) {
                self.cancel_wait(&waiting, why);
            } else if self.waits_for_pool(&waiting, now) {
                let next = now + POOL_RECHECK;
                self.busy.deadline = Some(self.busy.deadline.map_or(next, |deadline| deadline.min(next)));
                self.busy.waiting.push(waiting);
            } else if self.step_wait(&mut waiting, now, &mut delays) {
                self.busy.waiting.push(waiting);
            } else {
                self.continue_operation(waiting);
            }
        }
        self.show_busy(&delays);
        let waits = self.busy.waiting.iter().filter(|waiting| waiting.wait.was_delayed());
        let waits = waits
            .map(|it| SavedWait { interruption: it.interruption.clone(), wait: it.wait.clone().continued() });
        let waits: Vec<SavedWait> = waits.chain(self.busy.restored.0.iter().cloned()).collect();
        if waits != self.busy.saved {
            self.persistence.uncommitted.set_deferred(waits.clone());
            self.busy.saved = waits;
        }
    }

    /// Forgets the services that are stopping or gone, and adds the waits of rolling restarts.
    fn update_busy_services(&mut self) {
        for generation in self.busy.generations().collect::<Vec<_>>() {
            let Some(watched) = self.busy.services.get(&generation) else { continue };
            let operation = Operation::Roll(generation.0);
            if !matches!(self.state_of(generation), Some(State::Starting | State::Up)) {
                self.publisher.touch(self.engine.find(&watched.path));
                self.busy.services.remove(&generation);
                self.step_engine(EngineInput::GuardRoll { generation, is_guarded: false });
            } else if self.engine.is_roll_waiting(generation) && !self.busy.is_waiting(&operation) {
                let path = watched.path.to_string();
                let who = Who::default();
                self.busy.add(Interruption { operation, path, who }, None, None);
            }
        }
    }

    fn waits_for_pool(&self, waiting: &Waiting, now: Time) -> bool {
        matches!(waiting.interruption.operation, Operation::Recycle(generation) if self.engine.waits_for_pool(now, Gen(generation)))
    }

    fn state_of(&self, generation: Gen) -> Option<State> {
        Some(self.engine.row(self.engine.path_of(generation)?)?.state)
    }

    fn reason_to_cancel(&self, waiting: &Waiting) -> Option<&'static str> {
        match waiting.interruption.operation {
            _ if self.trees.shutdown != ShutdownState::NotRequested => Some(STOPPING),
            _ if waiting.updates.as_ref().is_some_and(Updates::is_closed) => Some("it was cancelled"),
            Operation::Roll(generation) if !self.engine.is_roll_waiting(Gen(generation)) => {
                Some("the service or its configuration has been replaced")
            }
            Operation::Recycle(generation) if self.state_of(Gen(generation)) != Some(State::Up) => {
                Some("the service is no longer up")
            }
            _ => None,
        }
    }

    fn cancel_wait(&self, waiting: &Waiting, why: &str) {
        if waiting.wait.was_delayed() {
            self.record.fact(cancelled(&waiting.interruption, why));
        }
        waiting.send(Update::Over(Err(why.to_owned())));
    }

    fn continue_operation(&mut self, waiting: Waiting) {
        waiting.send(Update::Over(Ok(())));
        let Interruption { operation, path, who } = waiting.interruption;
        match operation {
            Operation::Roll(generation) => {
                self.feed_engine(EngineInput::ContinueRoll(Gen(generation)));
                // The engine may already be waiting for the next instance.
                self.busy.deadline = Some(clock::now());
            }
            Operation::Recycle(_)
                if !self.engine.find(&path).is_some_and(|id| self.engine.is_path_held(id)) =>
            {
                self.requests.requester = Some(who);
                self.request(&path, Verb::Restart { only: false });
            }
            _ => {}
        }
    }

    /// Returns the generations with `busy` that an operation stops, or whose running dependencies it stops.
    fn interrupted_by(&self, interruption: &Interruption) -> Vec<Gen> {
        let engine = &self.engine;
        let path = &interruption.path;
        let mut stops: Vec<String> = match &interruption.operation {
            Operation::Start => Vec::new(),
            Operation::Roll(generation) => {
                let waits =
                    self.busy.services.get(&Gen(*generation)).is_some_and(|watched| !watched.rolls_now);
                return Vec::from_iter(waits.then_some(Gen(*generation)));
            }
            Operation::Restart { only: false } | Operation::Recycle(_) => engine
                .find(path)
                .into_iter()
                .flat_map(|id| engine.restarted_with(id))
                .map(|id| engine.path(id))
                .collect(),
            Operation::Apply { stops, .. } => stops.clone(),
            _ => vec![path.clone()],
        };
        stops.retain(|path| {
            let row = engine.find(path).and_then(|id| engine.row(id));
            row.is_some_and(|row| matches!(row.state, State::Starting | State::Up))
        });
        let is_interrupted = |generation: &Gen| {
            let Some(id) = engine.path_of(*generation).filter(|_| !stops.is_empty()) else { return false };
            let mut needed = engine.relies_on(id).into_iter().chain([id]).map(|id| engine.path(id));
            needed.any(|needed| stops.iter().any(|stop| is_within(&needed, stop) || is_within(stop, &needed)))
        };
        self.busy.generations().filter(is_interrupted).collect()
    }

    /// Describes a generation for the state machine. A service is never busy before it is ready, without a process, or
    /// while it is unhealthy.
    fn busy_service(&self, generation: Gen) -> Option<Service<'_>> {
        let watched = self.busy.services.get(&generation)?;
        let live = self.live.get(&generation)?;
        let is_working = (self.state_of(generation)? == State::Up || live.worker.child.plan.oneshot)
            && (live.worker.pid().is_some() || live.worker.is_task())
            && !live.watched.as_ref().is_some_and(|health| health.is_unhealthy())
            && live.notified().is_none_or(|notified| notified.reported_failure.is_none());
        let (is_busy, probed_at) = match watched.prober {
            Some(_) => watched.answer,
            None => (live.notified().is_some_and(|notified| notified.busy), Time(u64::MAX)),
        };
        let path = &*watched.path;
        let max = watched.busy.max;
        is_working.then_some(Service { path, generation: generation.0, max, is_busy, probed_at })
    }

    /// Runs one step of a wait, and adds a description of each delay to `delays`. Returns whether it still has to wait.
    fn step_wait(&mut self, waiting: &mut Waiting, now: Time, delays: &mut BTreeMap<Gen, Delayed>) -> bool {
        let interrupted = self.interrupted_by(&waiting.interruption);
        let services: Vec<Service<'_>> = interrupted.iter().filter_map(|it| self.busy_service(*it)).collect();
        let mut step = waiting.wait.step(now, &services);
        if !waiting.wait.is_blocked() {
            let unanswered =
                step.awaited.iter().filter_map(|&at| self.busy.services.get(&Gen(services[at].generation)));
            unanswered.filter_map(|watched| watched.prober.as_ref()).for_each(|(_, ask)| ask.notify_one());
        } else if !waiting.is_announced {
            // An operation that continues an earlier wait says again what it is waiting for.
            waiting.is_announced = true;
            step.new.clone_from(&step.awaited);
        }
        let what = &waiting.interruption;
        let wall = clock::wall();
        let report = |service: &Service<'_>, kind: &str, text: String| {
            let event = FactLine::note(wall, 0, service.path, service.generation, kind, text);
            let event = if what.who.by.is_empty() { event } else { event.wanted_by(&what.who) };
            self.record.fact(event.clone());
            waiting.send(Update::Event(event));
        };
        for service in step.expired.iter().map(|&at| &services[at]) {
            let text =
                format!("still busy after {} (`busy.max`); {what} no longer waits for it", span(service.max));
            report(service, "busy_expired", text);
        }
        for service in step.new.iter().map(|&at| &services[at]) {
            let left = about(waiting.wait.deadline(service.max).since(now));
            report(service, DEFERRED, format!("busy; {what} waits for it, for at most {left}"));
        }
        let mut next = self.busy.deadline;
        for service in step.awaited.iter().map(|&at| &services[at]) {
            let deadline = waiting.wait.deadline(service.max);
            next = Some(next.map_or(deadline, |next| next.min(deadline)));
            let until =
                format::clock(wall.saturating_add(deadline.0.saturating_sub(now.0)), clock::zone(wall));
            delays
                .entry(Gen(service.generation))
                .or_insert_with(|| Delayed { operation: what.to_string(), until });
        }
        self.busy.deadline = next;
        !step.awaited.is_empty()
    }

    fn show_busy(&mut self, delays: &BTreeMap<Gen, Delayed>) {
        for generation in self.busy.generations().collect::<Vec<_>>() {
            let is_busy = self.busy_service(generation).is_some_and(|service| service.is_busy);
            let delayed = delays.get(&generation);

            if let Some(watched) = self.busy.services.get_mut(&generation)
                && (watched.is_busy != is_busy || watched.delayed.as_ref() != delayed)
            {
                watched.is_busy = is_busy;
                watched.delayed = delayed.cloned();
                self.publisher.touch(self.engine.path_of(generation));
            }
        }
    }
}
