//! Reports what happens to the programs of a `supervisord.conf` as supervisord does: in its
//! activity log, and to event listeners. Nothing here affects supervision.
//!
//! `process`, `pool` and `protocol` are pure. This file routes between them, and `listener` has the
//! pipes. `remote` has what only the XML-RPC interface needs.

#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub(super) mod fuzz;
mod listener;
mod pool;
mod process;
pub mod programs;
mod protocol;
mod remote;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::sleep;
use woodward_engine::{Fact, FailedStart, What};
use woodward_host::os::{Os, clock};
use woodward_host::record::events::fact::Extras;
use woodward_host::record::{ProgramOutput, Record};
use woodward_model::plan::ChildPath;
use woodward_model::plan::supervisord::{Level, Program};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::plans::running_plan::RunningPlan;
pub(super) use listener::Run;
use pool::{Notification, Pool};
use process::{Input, Process, Report};
pub use remote::ServerReload;
pub(crate) use remote::{LastRun, ServerReloads};

/// The periods of the tick events, in seconds.
const TICKS: [u64; 3] = [5, 60, 3600];
/// The most batches of output that wait for the PID of their process.
const MAX_EARLY_OUTPUT: usize = 32;

type Plans = Vec<Arc<RunningPlan>>;
/// The ID of a tree and the name of one of its groups.
type GroupId = (String, String);

/// The programs and listeners of all trees.
pub(super) struct Supervisord {
    os: Os,
    record: Record,
    plans: Arc<ArcSwap<Plans>>,
    state: Mutex<State>,
    /// Wakes the tasks of the listeners.
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The plans from which the rest was derived.
    plans: Weak<Plans>,
    processes: HashMap<Arc<str>, Tracked>,
    /// The paths of the processes that belong to each group.
    groups: BTreeMap<GroupId, BTreeSet<Arc<str>>>,
    pools: BTreeMap<GroupId, Pool>,
    /// The listeners by generation.
    listeners: HashMap<u64, Listener>,
    /// The trees that are announced as running.
    running: BTreeSet<String>,
    next_serial: u64,
    is_ticking: bool,
    server_reloads: Option<ServerReloads>,
}

struct Tracked {
    process: Process,
    /// The generation that has the process's PID.
    generation: u64,
    /// The generation that was started last.
    latest: u64,
    /// A process that an apply has removed is tracked until it has exited.
    is_planned: bool,
    /// The output that was read before the keeper reported the start.
    early_output: Vec<ProgramOutput>,
    last_run: LastRun,
}

struct Listener {
    pool: GroupId,
    /// The listener gets the events below this serial number: none until it is `RUNNING`, and no
    /// new ones once it is `STOPPING`.
    limit: Option<u64>,
    /// The event that it is processing.
    event: Option<Notification>,
    has_exited: bool,
}

impl Listener {
    fn new(path: &str, program: &Program, is_running: bool) -> Listener {
        Listener {
            pool: group_id(path, program),
            limit: is_running.then_some(u64::MAX),
            event: None,
            has_exited: false,
        }
    }
}

fn group_id(path: &str, program: &Program) -> GroupId {
    (ChildPath::new(path).tree().to_owned(), program.group.clone())
}

impl Supervisord {
    pub(super) fn start(os: Os, record: Record, plans: Arc<ArcSwap<Plans>>) -> Arc<Supervisord> {
        let hub = Arc::new(Supervisord {
            os,
            record,
            plans,
            state: Mutex::default(),
            changes: watch::Sender::new(()),
        });

        let weak = Arc::downgrade(&hub);
        hub.record.observe_program_output(move |output| {
            if let Some(hub) = weak.upgrade() {
                hub.emit_output(&mut hub.state.locked(), output);
            }
        });

        // An earlier daemon has already announced the groups that it has left running.
        hub.follow(!hub.os.has_earlier_run());
        hub
    }

    /// Adds and removes groups if the plans have changed.
    pub(super) fn follow_plans(self: &Arc<Self>) {
        self.follow(true);
    }

    fn follow(self: &Arc<Self>, announces: bool) {
        let state = &mut *self.state.locked();
        let plans = self.plans.load();
        if state.plans.as_ptr() == Arc::as_ptr(&plans) {
            return;
        }
        state.plans = Arc::downgrade(&plans);

        for tracked in state.processes.values_mut() {
            tracked.is_planned = false;
        }
        for plan in plans.iter() {
            let mut has_programs = false;
            for worker in &plan.workers {
                let Some(program) = &worker.supervisord else { continue };
                has_programs = true;
                self.add(state, &worker.path, program, announces);
            }

            // A reload removes all programs, and then adds those of the file.
            if announces {
                self.set_running(state, plan.id(), has_programs);
            } else if has_programs {
                state.running.insert(plan.id().to_owned());
            }
        }

        let paths: Vec<Arc<str>> = state.processes.keys().cloned().collect();
        for path in &paths {
            self.remove_if_gone(state, path);
        }

        if !state.pools.is_empty() && !state.is_ticking {
            state.is_ticking = true;
            spawn(tick(Arc::downgrade(self)));
        }
    }

    fn add(&self, state: &mut State, path: &Arc<str>, program: &Arc<Program>, announces: bool) {
        let tracked = state.processes.entry(path.clone()).or_insert_with(|| Tracked {
            process: Process::new(program.clone()),
            generation: 0,
            latest: 0,
            is_planned: true,
            early_output: Vec::new(),
            last_run: LastRun::default(),
        });
        tracked.is_planned = true;
        tracked.process.program = program.clone();

        let group = group_id(path, program);
        if let Some(subscription) = &program.listener {
            state.pools.entry(group.clone()).or_default().subscription = subscription.clone();
        }
        if announces && !state.groups.contains_key(&group) {
            self.emit(
                state,
                &group.0,
                "PROCESS_GROUP_ADDED",
                format!("groupname:{}\n", group.1).as_bytes(),
            );
        }
        state.groups.entry(group).or_default().insert(path.clone());
    }

    fn remove_if_gone(&self, state: &mut State, path: &str) {
        let is_gone = |tracked: &&Tracked| !tracked.is_planned && !tracked.process.is_alive();
        let Some(tracked) = state.processes.get(path).filter(is_gone) else { return };
        let group = group_id(path, &tracked.process.program);
        state.processes.remove(path);
        self.close_input(path);

        let members = state.groups.entry(group.clone()).or_default();
        members.remove(path);
        if members.is_empty() {
            state.groups.remove(&group);
            state.pools.remove(&group);
            if state.running.contains(&group.0) {
                self.emit(
                    state,
                    &group.0,
                    "PROCESS_GROUP_REMOVED",
                    format!("groupname:{}\n", group.1).as_bytes(),
                );
            }
        }
    }

    fn set_running(&self, state: &mut State, tree: &str, is_running: bool) {
        if is_running && state.running.insert(tree.to_owned()) {
            self.emit(state, tree, "SUPERVISOR_STATE_CHANGE_RUNNING", b"");
        } else if !is_running && state.running.remove(tree) {
            self.emit(state, tree, "SUPERVISOR_STATE_CHANGE_STOPPING", b"");
        }
    }

    /// Reports a fact of the engine, if it concerns a program or the root of its tree.
    pub(super) fn observe(self: &Arc<Self>, path: &str, fact: &Fact, extras: &Extras<'_>) {
        self.follow_plans();
        let state = &mut *self.state.locked();
        let generation = fact.generation.0;

        let Some(tracked) = state.processes.get_mut(path) else {
            if matches!(fact.what, What::Asked { .. } | What::Stopping { .. }) {
                self.set_running(state, path, false);
            }
            return;
        };

        let input = match fact.what {
            What::Starting => {
                tracked.latest = generation;
                Input::Starting
            }
            What::Started => {
                let startsecs = Duration::from_secs(tracked.process.program.startsecs);
                spawn(await_uptime(Arc::downgrade(self), path.to_owned(), generation, startsecs));
                Input::Spawned
            }
            What::Adopted => Input::Adopted,
            What::StartFailed { why: FailedStart::Ended(exit) } => Input::ExitedEarly(exit),
            What::StartFailed { .. } => {
                Input::SpawnFailed(extras.error.unwrap_or("it did not become ready"))
            }
            What::Ended { exit, .. } => Input::Exited(exit),
            What::Asked { .. } => Input::StopRequested,
            What::Killed => Input::Killed,
            What::StoppedByHand => Input::Cancelled,
            What::Parked { .. } => Input::GaveUp,
            _ => return,
        };
        self.advance(state, path, generation, input);
    }

    /// Notes the PID of a program. A short run may be over by the time that the engine reports its
    /// start.
    pub(super) fn set_pid(&self, path: &str, generation: u64, pid: i32) {
        let state = &mut *self.state.locked();
        let Some(tracked) = state.processes.get_mut(path) else { return };
        tracked.generation = generation;
        tracked.process.pid = pid;

        for output in std::mem::take(&mut tracked.early_output) {
            self.emit_output(state, output);
        }
    }

    fn advance(&self, state: &mut State, path: &str, generation: u64, input: Input<'_>) {
        let Some(Tracked { process, last_run, .. }) = state.processes.get_mut(path) else { return };
        last_run.note(process, input);
        let reports = process.handle(input);

        if let Some(listener) = state.listeners.get_mut(&generation) {
            match input {
                Input::StayedUp => listener.limit = listener.limit.or(Some(u64::MAX)),
                Input::StopRequested => listener.limit = Some(state.next_serial),
                Input::Exited(_) | Input::ExitedEarly(_) | Input::SpawnFailed(_) => {
                    listener.has_exited = true
                }
                _ => {}
            }
            self.changes.send_replace(());
        }

        for report in reports {
            match report {
                Report::Log(level, line) => self.record.log_activity(level, &line),
                Report::Event { name, payload } => {
                    self.emit(state, ChildPath::new(path).tree(), &name, payload.as_bytes())
                }
            }
        }
        self.remove_if_gone(state, path);
    }

    fn emit_output(&self, state: &mut State, output: ProgramOutput) {
        let Some(tracked) = state.processes.get_mut(&output.path) else { return };
        if output.generation > tracked.generation && tracked.early_output.len() < MAX_EARLY_OUTPUT {
            tracked.early_output.push(output);
            return;
        }

        let tokens = format!("{} pid:{}", tracked.process.names(), tracked.process.pid);
        for output in std::mem::take(&mut tracked.early_output).into_iter().chain([output]) {
            let name = format!("PROCESS_LOG_{}", output.channel.to_uppercase());
            let payload =
                [format!("{tokens} channel:{}\n", output.channel).as_bytes(), &output.bytes]
                    .concat();
            self.emit(state, ChildPath::new(&output.path).tree(), &name, &payload);
        }
    }

    /// Buffers an event for the pools of a tree that subscribe to it.
    fn emit(&self, state: &mut State, tree: &str, event: &str, payload: &[u8]) {
        let serial = state.next_serial;
        for ((own_tree, name), pool) in &mut state.pools {
            if own_tree != tree || !pool.subscription.includes(event) {
                continue;
            }

            state.next_serial = serial + 1;
            for discarded in pool.push(name, serial, event, payload) {
                let line =
                    format!("pool {name} event buffer overflowed, discarding event {discarded}");
                self.record.log_activity(Level::Error, &line);
            }
            self.changes.send_replace(());
        }
    }

    fn has_exited(&self, generation: u64) -> bool {
        self.state.locked().listeners.get(&generation).is_none_or(|listener| listener.has_exited)
    }

    /// Assigns the next event to a listener that is ready, and returns the bytes to send.
    fn take_event(&self, generation: u64) -> Option<Arc<[u8]>> {
        let state = &mut *self.state.locked();
        let listener = state.listeners.get_mut(&generation)?;
        let event = state.pools.get_mut(&listener.pool)?.take(listener.limit?)?;
        Some(listener.event.insert(event).bytes.clone())
    }

    /// Ends a listener's work on its event. Unless the event is accepted, the pool gets it back.
    fn finish_event(&self, generation: u64, is_accepted: bool) {
        let state = &mut *self.state.locked();
        // The listener gives up its event in either case.
        if let Some(listener) = state.listeners.get_mut(&generation)
            && let Some(event) = listener.event.take()
            && !is_accepted
            && let Some(pool) = state.pools.get_mut(&listener.pool)
        {
            pool.put_back(event);
        }
        self.changes.send_replace(());
    }

    /// Resolves when a listener that is being stopped has processed the earlier events.
    pub(super) async fn drained(&self, generation: u64) {
        let has_work = || {
            let state = self.state.locked();
            let listener = state.listeners.get(&generation)?;
            Some(
                listener.event.is_some()
                    || state.pools.get(&listener.pool)?.find(listener.limit?).is_some(),
            )
        };

        self.record.settled().await;
        let mut changes = self.changes.subscribe();
        while has_work() == Some(true) && changes.changed().await.is_ok() {}
    }
}

async fn await_uptime(hub: Weak<Supervisord>, path: String, generation: u64, startsecs: Duration) {
    sleep(startsecs).await;

    let Some(hub) = hub.upgrade() else { return };
    let state = &mut *hub.state.locked();
    if state.processes.get(&*path).is_some_and(|tracked| tracked.latest == generation) {
        hub.advance(state, &path, generation, Input::StayedUp);
    }
}

/// Emits a tick whenever the wall clock enters another of its periods.
async fn tick(hub: Weak<Supervisord>) {
    let step = TICKS[0] * 1000;
    let mut before = clock::wall() / 1000;
    loop {
        sleep(Duration::from_millis(step - clock::wall() % step)).await;

        let Some(hub) = hub.upgrade() else { return };
        let state = &mut *hub.state.locked();
        let now = clock::wall() / 1000;
        for period in TICKS.into_iter().filter(|period| now / period != before / period) {
            for tree in state.running.clone() {
                hub.emit(
                    state,
                    &tree,
                    &format!("TICK_{period}"),
                    format!("when:{}", now - now % period).as_bytes(),
                );
            }
        }
        before = now;
    }
}
