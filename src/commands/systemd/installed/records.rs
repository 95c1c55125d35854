//! Translates the properties of units into the typed records of their children.

use std::collections::HashMap;
use std::path::Path;

use woodward_engine::Time;
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::{
    Cause, ChildState, LastRun, Local, Moment, STEADY_AFTER, Wanted,
};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::timestamps::Timestamp;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};

use super::jobs::timer_of;
use super::{Installed, Node, Role, daemon_of, exits, runtime_directory};
use crate::systemd::admission::{kept_down, launch, parking, stops, waiting};
use crate::systemd::ready::health;

const PROPERTIES: &str = "ActiveState,SubState,Job,Result,NRestarts,Restart,RemainAfterExit,MainPID,StatusText,\
    ExecMainCode,ExecMainStatus,ExecMainExitTimestampMonotonic,InactiveExitTimestampMonotonic,\
    ActiveEnterTimestampMonotonic,ActiveExitTimestampMonotonic,InactiveEnterTimestampMonotonic,\
    ExecCondition,ExecStartPre,OnSuccess,OnFailure,Requires";

const STARTED_AT: &str = "InactiveExitTimestampMonotonic";
const STOPPED_AT: &str = "InactiveEnterTimestampMonotonic";

/// The number of failures that one reading looks up in the journal, which takes a process for each.
const MAX_JOURNAL_QUERIES: usize = 10;

pub(super) type States<'s> = HashMap<&'s str, &'s UnitProperties>;

impl Installed {
    /// Returns the record of every child, each supervisor before its children. The daemon of a
    /// supervised unit provides the records of its subtree.
    pub(crate) fn records(&self) -> Result<Vec<ChildState>, Failure> {
        let is_unknown =
            |name: &String| self.model.unit(name).is_none() && !name.ends_with(".target");
        let anchors = self.nodes.iter().filter(|node| node.role == Role::Anchor);
        if let Some(unit) = anchors.flat_map(|node| self.model.pulls(&node.unit)).find(is_unknown) {
            let error = format!(
                "cannot check {}: the file of {unit} is missing or not readable",
                self.tree
            );
            return Err(Failure::new(Code::NotPermitted, error).hint("run the command as root"));
        }
        self.read_records(true)
    }

    /// Like [`Installed::records`], but leaves out the children of missing files and of silent
    /// daemons.
    pub(crate) fn known_records(&self) -> Result<Vec<ChildState>, Failure> {
        self.read_records(false)
    }

    fn read_records(&self, needs_daemons: bool) -> Result<Vec<ChildState>, Failure> {
        let names = self.nodes.iter().flat_map(|node| node.auxiliaries.iter().chain([&node.unit]));
        let shown = self.manager().properties(PROPERTIES, names.map(String::as_str))?;
        let states: States<'_> = shown.iter().map(|unit| (unit.get("Id"), unit)).collect();
        let paths: HashMap<&str, &str> =
            self.nodes.iter().map(|node| (&*node.unit, &*node.path)).collect();
        let start_of =
            |node: &Node| states.get(&*node.unit).map_or(0, |unit| unit.number(STARTED_AT));
        let starts: HashMap<&str, u64> =
            self.nodes.iter().map(|node| (&*node.path, start_of(node))).collect();
        let due_times = self.due_times();
        let disabled = self.disabled_units();
        let now = Moment::now();

        let mut journal_queries = 0;
        let mut records = Vec::new();
        let mut down: HashMap<&str, Wanted> = HashMap::new();
        let mut awaited: HashMap<&str, &str> = HashMap::new();
        let mut running: HashMap<&str, &UnitProperties> = HashMap::new();
        for node in &self.nodes {
            let Some(unit) = states.get(node.unit.as_str()) else { continue };
            let mut child = record(node, unit, now);
            self.add_failed_launch(node, unit, &mut child)?;
            self.add_auxiliaries(node, &states, &mut child);
            if let Some(timer) = timer_of(node) {
                child.next = due_times.get(timer).copied();
            }

            self.add_cause_from_journal(node, &mut child, now, &mut journal_queries);
            let directory = runtime_directory(self.scope).join(&node.state_directory);
            add_admission_notes(&directory, &node.unit, &mut child);
            if child.is_stopped_by_operator()
                && node.started_through.iter().any(|it| disabled.contains(it))
            {
                child.manual = true;
                child.set_cause(Some(Cause::Manual));
            }

            let above = if child.state == State::Stopped { parent(&node.path) } else { None };
            let own =
                self.awaited_sibling(node, &states).and_then(|name| paths.get(&*name).copied());
            if let Some(path) = own.or_else(|| awaited.get(above?).copied()) {
                awaited.insert(&node.path, path);
                set_waiting_for(&mut child, path);
            }

            // A unit that has not begun to start has no timestamp for its wait.
            if matches!(child.state, State::Waiting | State::Starting)
                && unit.active_state().is_down()
            {
                let awaited = child.waits_for.as_deref();
                let others = ChildPath::new(&node.path).with_ancestors().chain(awaited);
                let last_start =
                    others.filter_map(|path| starts.get(path).copied()).max().unwrap_or(0);
                set_wait_start(&mut child, last_start.max(unit.number(STOPPED_AT)), now);
            }

            // The children of a supervisor that stops with a dependency are down first, and return
            // with it.
            if node.is_supervisor() && child.state == State::Stopping {
                let own =
                    node.needs.iter().find(|name| waiting::has_note(&directory, &node.unit, name));
                let own = own.and_then(|name| paths.get(name.as_str()).copied());
                if let Some(path) = own.or_else(|| awaited.get(parent(&node.path)?).copied()) {
                    awaited.insert(&node.path, path);
                }
            }

            if let Some((above, wanted)) =
                parent(&node.path).and_then(|above| down.get_key_value(above))
                && child.state == State::Stopped
            {
                child.wanted = *wanted;
                child.manual |= *wanted == Wanted::Down;
                child.set_cause(Some(Cause::StoppedWith { path: (*above).to_owned() }));
            }
            if node.is_supervisor() && matches!(child.state, State::Stopped | State::Parked) {
                down.insert(&node.path, if child.manual { Wanted::Down } else { Wanted::Running });
            }

            if node.is_supervisor() && child.state == State::Up {
                running.insert(&node.path, unit);
            }
            if let Some(supervisor) = parent(&node.path).and_then(|above| running.get(above))
                && child.is_stopped_by_operator()
                && !stops::was_stopped(&directory, &node.unit)
                && let Some(detail) = self.unrequested_stop(node, supervisor, &states)
            {
                child.wanted = Wanted::Running;
                child.set_cause(Some(Cause::StartFailed { detail }));
            }

            child.complete_text();
            match (node.role, child.state) {
                (Role::Supervised, State::Up) if needs_daemons => {
                    records.extend(self.records_of_daemon(node, unit)?)
                }
                (Role::Supervised, State::Starting | State::Up) => {
                    records.push(child);
                    records
                        .extend(self.records_of_daemon(node, unit).into_iter().flatten().skip(1));
                }
                _ => records.push(child),
            }
        }
        Ok(records)
    }

    /// Looks up a failure that only the journal knows, unless the child has long recovered from it.
    /// `queries` counts the lookups of one reading.
    fn add_cause_from_journal(
        &self,
        node: &Node,
        child: &mut ChildState,
        now: Moment,
        queries: &mut usize,
    ) {
        if child.cause() != Some(&exits::unknown()) {
            return;
        }
        if child.state == State::Up && child.age(now) >= STEADY_AFTER {
            child.set_cause(None);
        } else if *queries < MAX_JOURNAL_QUERIES {
            *queries += 1;
            if let Some(cause) = exits::last_exit(self.scope, &node.unit) {
                child.set_cause(Some(cause));
            }
        }
    }

    fn records_of_daemon(
        &self,
        node: &Node,
        unit: &UnitProperties,
    ) -> Result<Vec<ChildState>, Failure> {
        let (client, endpoint) = daemon_of(&node.unit, unit.get("MainPID"))?;
        let mut rows = client.status(&endpoint, "")?.rows;

        // The daemon does not know that its tree is an instance of a template.
        let root = ChildPath::new(&node.path).tree();
        for row in &mut rows {
            let set_root = |path: &mut String| {
                path.replace_range(..path.find('/').unwrap_or(path.len()), root)
            };
            if let Some(awaited) = &mut row.waits_for
                && row.state == State::Waiting
            {
                set_root(awaited);
            }
            set_root(&mut row.path);
        }

        rows.retain(|child| is_within(&child.path, &node.path));
        if rows.is_empty() {
            let error = format!("cannot check {}: {} does not run it", node.path, node.unit);
            return Err(Failure::new(Code::TryAgain, error));
        }
        Ok(rows)
    }

    /// Corrects the record of a child whose process systemd could not set up. Its retry unit has
    /// its state.
    fn add_failed_launch(
        &self,
        node: &Node,
        unit: &UnitProperties,
        child: &mut ChildState,
    ) -> Result<(), Failure> {
        if !matches!(child.state, State::Stopped | State::Parked) {
            return Ok(());
        }

        let noted = launch::noted_failure(
            &runtime_directory(self.scope).join(&node.state_directory),
            &node.unit,
        );
        let reason = noted.clone().or_else(|| launch::launch_failure(unit));
        let Some(detail) = reason else { return Ok(()) };

        let triggered = unit.get("OnSuccess").split(' ').chain(unit.get("OnFailure").split(' '));
        let name = triggered.filter(|name| name.contains(".retry@")).take(1);
        let is_unmounted =
            launch::required_mounts(unit).iter().any(|it| launch::describe_mount(it) == detail);
        child.state = match self.manager().properties("ActiveState,Job", name)?.first() {
            _ if is_unmounted => State::Parked,
            Some(retry) if retry.has_job() => State::Starting,
            Some(retry)
                if retry.active_state() == ActiveState::Inactive
                    && child.state == State::Stopped =>
            {
                return Ok(());
            }
            Some(retry) if retry.active_state() == ActiveState::Active => {
                if noted.is_some() {
                    State::Backoff
                } else {
                    State::Starting
                }
            }
            _ => State::Parked,
        };

        child.manual = false;
        child.wanted = Wanted::Running;
        child.set_cause((child.state != State::Starting).then_some(Cause::StartFailed { detail }));
        Ok(())
    }

    /// Corrects the record of a child whose state depends on its timer, its sockets or its log
    /// files.
    fn add_auxiliaries(&self, node: &Node, states: &States<'_>, child: &mut ChildState) {
        let is =
            |name: &str, state| states.get(name).is_some_and(|unit| unit.active_state() == state);
        let trigger = node
            .auxiliaries
            .iter()
            .find(|name| name.ends_with(".timer") || node.started_through.as_ref() == Some(*name));
        let is_armed = trigger.is_some_and(|name| is(name, ActiveState::Active));
        let is_down = matches!(child.state, State::Stopped | State::Parked);

        if is_down
            && trigger.and_then(|name| states.get(&**name)).is_some_and(|unit| unit.has_job())
        {
            child.state = State::Starting;
            child.wanted = Wanted::Running;
            child.set_cause(None);
        } else if node.role == Role::Job && (is_armed || !is_down) {
            let unit = states[node.unit.as_str()];
            let last_run = match child.state {
                State::Parked => Some(LastRun::Failed { cause: failure(unit) }),
                _ => (unit.number("ExecMainExitTimestampMonotonic") > 0)
                    .then_some(LastRun::Succeeded),
            };

            child.state = if is_down { State::Done } else { State::Up };
            child.set_job(self.job_state(node, last_run));
        } else if child.state == State::Stopped && is_armed {
            child.state = State::Up;
            child.wanted = Wanted::Idle;
            child.set_cause(None);
        } else if is_down
            && let Some(failed) = node.auxiliaries.iter().find(|name| is(name, ActiveState::Failed))
        {
            child.state = State::Parked;
            child.wanted = Wanted::Running;
            child.set_cause(Some(Cause::StartFailed { detail: format!("{failed} has failed") }));
        }
    }

    /// Returns the unit that keeps a child from starting: systemd has queued the child behind it,
    /// or the admission command waits for it.
    fn awaited_sibling(&self, node: &Node, states: &States<'_>) -> Option<String> {
        let unit = states[node.unit.as_str()];
        let is_idle = unit.active_state() == ActiveState::Inactive
            || unit.get("SubState") == "condition" && !unit.has_job();
        if !is_idle || node.role == Role::Job {
            return None;
        }

        let after = self.model.unit(&node.unit)?.units("After").into_iter().map(|(name, ..)| name);
        let mut earlier = node.needs.iter().cloned().chain(after);
        let is_starting = |name: &String| {
            states.get(&**name).is_some_and(|unit| {
                unit.has_job() || unit.active_state() == ActiveState::Activating
            })
        };
        if unit.has_job() {
            return earlier.find(is_starting);
        }

        let directory = runtime_directory(self.scope).join(&node.state_directory);
        if !waiting::is_waiting(&directory, &node.unit) {
            return None;
        }

        // A sibling that is starting removes the note before it starts this child.
        let has_note = |name: &String| waiting::has_note(&directory, &node.unit, name);
        let is_down = |name: &String| {
            states.get(&**name).is_some_and(|it| it.active_state() != ActiveState::Active)
        };
        let earlier: Vec<String> =
            earlier.chain(states.keys().map(|name| (*name).to_owned())).collect();
        let noted = earlier.iter().find(|name| is_down(name) && has_note(name));
        noted.or_else(|| earlier.iter().find(|name| is_starting(name))).cloned()
    }
}

/// Corrects the record of a child by the notes that the admission keeps in `directory`, the state
/// directory of its supervisor.
fn add_admission_notes(directory: &Path, unit: &str, child: &mut ChildState) {
    if child.state == State::Stopped && kept_down::has_finished(directory, unit) {
        child.wanted = Wanted::Completed;
        child.set_cause(Some(Cause::Ended { detail: "it has exited normally".to_owned() }));
    }
    if child.state == State::Stopped
        && let Some(detail) = parking::reason(directory, unit)
    {
        child.state = State::Parked;
        child.manual = false;
        child.wanted = Wanted::Running;
        child.set_cause(Some(Cause::Ended { detail }));
    }
    if child.state == State::Parked && stops::was_stopped(directory, unit) {
        child.state = State::Stopped;
        child.wanted = Wanted::Down;
        child.set_cause(Some(Cause::Stopped { operator: None, saved: false }));
    }
}

fn set_waiting_for(child: &mut ChildState, path: &str) {
    child.state = State::Waiting;
    child.waits_for = Some(path.to_owned());
    child.manual = false;
    child.wanted = Wanted::usual(child.kind, child.state);
    child.set_cause(Some(Cause::WaitingFor { path: path.to_owned() }));
}

/// Sets when a child began to wait, in microseconds. 0 means that systemd has no such timestamp.
fn set_wait_start(child: &mut ChildState, microseconds: u64, now: Moment) {
    let entered = Time(microseconds / 1000);
    child.local.get_or_insert_default().entered = entered;
    child.since = (microseconds > 0).then(|| Timestamp(now.to_wall(entered)));
}

/// Returns the record that follows from a child's own unit.
fn record(node: &Node, unit: &UnitProperties, now: Moment) -> ChildState {
    let (state, wanted, cause) = standing(node, unit);
    let timestamp = match state {
        State::Up | State::Done => "ActiveEnterTimestampMonotonic",
        State::Starting | State::Backoff => STARTED_AT,
        State::Stopping => "ActiveExitTimestampMonotonic",
        State::Waiting | State::Stopped | State::Parked => STOPPED_AT,
    };
    let entered = Time(unit.number(timestamp) / 1000);

    let kind = match node.role {
        Role::Anchor | Role::Supervised => Kind::Supervisor,
        Role::Oneshot | Role::Job => Kind::Oneshot,
        Role::Service | Role::External => Kind::Service,
    };
    let mut child = ChildState::new(node.path.as_str(), kind, state);
    // systemd forgets the timestamps of a stopped unit when it unloads the unit.
    if entered.0 > 0 || state != State::Stopped {
        child.since = Some(Timestamp(now.to_wall(entered)));
    }
    child.pid = unit.get("MainPID").parse().ok().filter(|pid| *pid != 0 && !node.is_supervisor());
    // systemd does not number the runs of a unit, but each one begins later than the last.
    child.generation = unit.number(STARTED_AT) / 1000;
    child.restarts = unit.get("NRestarts").parse().unwrap_or_default();
    // The text of a unit that is down is for systemctl, and would repeat the cause.
    if !unit.active_state().is_down() {
        child.status_text = Some(unit.get("StatusText").to_owned()).filter(|text| !text.is_empty());
    }
    child.health = match state {
        State::Up => health::failing_checks(unit.get("StatusText")).map(Into::into),
        _ => None,
    };
    child.manual = cause == Some(Cause::Manual);

    child.wanted = wanted.unwrap_or(Wanted::without_cause(kind, state, child.manual));
    child.local =
        Some(Local { is_temporary: unit.get("Restart") == "no", ..Local::since(entered) });
    child.set_cause(cause);
    child
}

/// Returns the state of a child, what is wanted of it if that is not the usual, and the cause.
fn standing(node: &Node, unit: &UnitProperties) -> (State, Option<Wanted>, Option<Cause>) {
    let has_crashed = unit.number("NRestarts") > 0 && node.role != Role::External;
    let crash = has_crashed.then(|| failure(unit));
    let phase = unit.get("SubState");
    let was_stopped = unit.was_stopped();

    match unit.active_state() {
        ActiveState::Active if unit.has_job() => (State::Stopping, None, None),
        ActiveState::Active if node.role == Role::Oneshot => (State::Done, None, None),
        ActiveState::Active | ActiveState::Reloading | ActiveState::Refreshing => {
            (State::Up, None, crash)
        }
        ActiveState::Activating if node.role == Role::External => {
            (State::Starting, None, Some(Cause::ExternalDown))
        }
        ActiveState::Activating
            if phase.starts_with("auto-restart") || has_crashed && phase == "condition" =>
        {
            (State::Backoff, None, Some(failure(unit)))
        }
        ActiveState::Activating => (State::Starting, None, crash),
        ActiveState::Deactivating => (State::Stopping, None, crash),
        _ if unit.has_job() => (State::Starting, None, crash),

        ActiveState::Failed if !was_stopped && node.role == Role::Anchor => {
            let last = Box::new(Cause::Ended { detail: "its children kept failing".to_owned() });
            (State::Parked, None, Some(Cause::GaveUp { path: None, essential: false, last }))
        }
        ActiveState::Failed if !was_stopped => (State::Parked, None, Some(failure(unit))),
        _ if unit.has_finished() && !node.is_supervisor() => {
            (State::Stopped, Some(Wanted::Completed), Some(failure(unit)))
        }
        _ if node.started_through.is_none() && !node.is_root() => {
            (State::Stopped, Some(Wanted::Down), Some(Cause::Manual))
        }
        _ if node.is_supervisor() => (State::Stopped, Some(Wanted::Down), Some(Cause::Inactive)),
        _ => (
            State::Stopped,
            Some(Wanted::Down),
            Some(Cause::Stopped { operator: None, saved: false }),
        ),
    }
}

/// Returns how the unit's last run ended. systemd forgets that as soon as it begins a restart.
fn failure(unit: &UnitProperties) -> Cause {
    let number = |name| unit.get(name).parse().unwrap_or_default();

    exits::cause_of(unit.get("Result"), number("ExecMainCode"), number("ExecMainStatus"))
        .unwrap_or_else(exits::unknown)
}
