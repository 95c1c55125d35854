//! Turns the keeper's reports about a slot into the events of its process. [`Slot::transition`]
//! decides which events a report means, and [`Client::handle_slot_state`] delivers them.

use std::io;
use std::sync::Arc;

use woodward_keeper::image::Step;
use woodward_keeper::wire::{self, Order, State};
use woodward_model::plan::KillMode;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::{Client, LocalEvent, ProcessSet};
use crate::os::keeper::slots::{
    DeferredExit, Slot, SlotState, Staging, StopCommand, Table, exit_status,
};
use crate::os::process::{process_tree, program};
use crate::os::stage::Outcome;
use crate::os::{ExitStatus, ProcessEvent, Role, SpawnError};

/// The state of a start whose process was killed before its first instruction.
const KILLED_ON_ENTRY: State =
    State::Failed { step: Step::Cgroup as u8, errno: wire::KILLED_ON_ENTRY };

impl Slot {
    fn is_starting(&self, path: &str, generation: u64) -> bool {
        self.stage == SlotState::Requested && self.generation == generation && *self.path == *path
    }

    /// Marks the pending request as answered. Returns `false` for the exit of a previous main
    /// process, which the keeper reports if it has not handled the `Follow` request yet.
    fn accept_report(&mut self, state: State, pid: i32) -> bool {
        if let Some(defined) = &mut self.defined {
            defined.in_flight = None;
            defined.retry = None;
        }
        if self.pending_main_pid == Some(pid) {
            self.pending_main_pid = None;
        }
        self.pending_main_pid.is_none() || !matches!(state, State::Ended(_))
    }

    /// Moves the slot to the reported state, without any I/O. Returns the events of the start and
    /// of the exit, or `None` if the report changes nothing.
    fn transition(&mut self, state: State, pid: i32) -> Option<[Option<ProcessEvent>; 2]> {
        use ProcessEvent::{Exited, Failed, Started};
        use SlotState::{Requested, Running};
        let events = match (self.stage, state, std::mem::take(&mut self.staging)) {
            (Requested, State::Running, _) => [Some(Started { pid }), None],
            (Running, State::Running, _) if self.pid != pid => [Some(Started { pid }), None],
            (_, State::Ended(_), Staging::Failed(error)) => [Some(Failed(*error)), None],
            (Requested, State::Ended(status), _) => [Some(Started { pid }), Some(Exited(status))],
            (Running, State::Ended(status), _) => [None, Some(Exited(status))],
            (Requested, State::Failed { step, errno }, _) => match &self.defined {
                Some(defined) => {
                    [Some(Failed(program::start_error(&defined.details, step, errno))), None]
                }
                // An earlier daemon requested this start.
                None => [None, Some(Exited(ExitStatus::Unknown))],
            },
            _ => return None,
        };
        match state {
            State::Running => {
                self.stage = Running;
                self.pid = pid;
            }
            _ => {
                self.stage = SlotState::Idle;
                self.ack_due = true;
            }
        }
        Some(events)
    }
}

/// Kills the probes, hooks and `exec` commands of a generation. They are not part of the
/// application, and an operator's shell would ignore the stop signal and delay the stop.
fn kill_helpers(table: &Table, path: &Arc<str>, generation: u64) {
    for pid in running_helpers(table, path, generation) {
        woodward_keeper::kill(pid, libc::SIGKILL, true);
    }
}

/// Returns the PIDs of the probes, hooks and `exec` commands of a generation. Each leads a session.
pub(super) fn running_helpers(table: &Table, path: &Arc<str>, generation: u64) -> Vec<i32> {
    let slots = table.helper_slots(path, generation, SlotState::Running);
    slots.into_iter().map(|slot| table.slots[slot as usize].pid).collect()
}

/// Returns the processes that the service itself has left, as opposed to its running `helpers`.
pub(super) fn own_processes(left: &ProcessSet, helpers: &[i32]) -> Vec<i32> {
    let mut pids = match left {
        ProcessSet::Group(group) => group.all_processes(),
        ProcessSet::ProcessTree(tree) => tree.members(),
    };
    pids.retain(|&pid| {
        let session = process_tree::session(pid);
        // The children of a killed helper can outlast the report of its exit.
        session != 0 && !helpers.contains(&session) && !process_tree::is_dying(pid)
    });
    pids
}

impl Client {
    /// Handles the keeper's report of a slot's state.
    pub(super) fn handle_slot_state(&self, slot: u32, generation: u64, state: State, pid: i32) {
        if state == KILLED_ON_ENTRY && self.retry_in_new_cgroup(slot, generation) {
            return;
        }

        if let State::Ended(_) = state {
            let mut table = self.lock();
            if let Some(place) =
                table.slots.get_mut(slot as usize).filter(|p| p.generation == generation)
            {
                if place.stage == SlotState::Requested {
                    // If the process started and exited between two reports, only this PID links
                    // its sd_notify messages to the service.
                    place.pid = pid;
                }
                let path = place.path.clone();
                drop(table);
                self.flush_notify_messages(&path);
            }
        }

        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation)
        else {
            self.send_request(&mut table, &Order::Ack { slot, generation }, Vec::new());
            return;
        };

        let path = place.path.clone();
        let role = place.role;
        let was_requested = place.stage == SlotState::Requested;
        if !place.accept_report(state, pid) {
            return;
        }

        place.exit = exit_status(state);
        let is_unclaimed = role == Role::Main
            && place.sink.is_none()
            && self.found_generation(&path, generation).is_some();
        if is_unclaimed && place.exit.is_some() && !table.children.contains_key(&path) {
            // The process has exited between the snapshot and its adoption, which delivers the
            // exit.
            table.slots[slot as usize].stage = SlotState::Ended;
            return;
        }

        let place = &mut table.slots[slot as usize];
        if was_requested && self.defer_for_stage(place, slot, state, pid) {
            if let Some(child) =
                table.children.get_mut(&path).filter(|c| c.generation == generation)
                && role == Role::Main
            {
                child.leader = pid;
            }
            return;
        }

        let Some(events) = place.transition(state, pid) else { return };
        let is_over = state != State::Running;
        if is_over {
            self.undefine(&mut table, slot);
            if role != Role::Main && !table.is_latest_hook(slot) {
                self.ack_if_due(&mut table, slot);
            }
        }

        if role == Role::Main
            && let Some(child) =
                table.children.get_mut(&path).filter(|c| c.generation == generation)
        {
            child.killed = state == State::Ended(ExitStatus::Signal(libc::SIGKILL));
            if was_requested && pid > 0 {
                child.leader = pid;
            }
        }
        drop(table);

        let exited = matches!(events, [_, Some(ProcessEvent::Exited(_))]);
        for event in events.into_iter().flatten() {
            self.call_sink(slot, generation, event);
        }
        match role {
            Role::Main if exited => self.handle_main_exit(slot, &path, generation),
            Role::Main if !is_over => self.finish_start(slot, &path),
            _ => {}
        }
        if is_over {
            self.release_if_unused(slot, &path, generation);
        }
    }

    /// Frees a slot that will not be used again: it belongs to a helper, or its service has been
    /// forgotten.
    fn release_if_unused(&self, slot: u32, path: &str, generation: u64) {
        let mut table = self.lock();
        let place = &table.slots[slot as usize];
        // A sink may already have started the next generation in this slot.
        let same = place.generation == generation
            && *place.path == *path
            && place.stage == SlotState::Idle;
        let is_needed = match place.role {
            Role::Main => table.children.contains_key(path),
            Role::Helper(_) => table.is_latest_hook(slot),
        };
        if same && !is_needed {
            self.release_slot(&mut table, slot);
        }
    }

    /// Fails a start that the keeper refused because another generation occupies the slot.
    pub(super) fn fail_refused_start(&self, slot: u32, generation: u64) {
        let mut table = self.lock();
        let place = &mut table.slots[slot as usize];
        if place.generation == generation && place.stage == SlotState::Requested {
            place.stage = SlotState::Idle;
            self.undefine(&mut table, slot);
            drop(table);
            let source = io::Error::other("a previous generation is still running");
            let error = SpawnError::Step { step: "start".to_owned(), source };
            self.call_sink(slot, generation, ProcessEvent::Failed(error));
        }
    }

    /// Delivers the pending sd_notify messages of a service. They must come before a process's
    /// exit, because they may give the reason for it or name a new main process.
    pub(super) fn flush_notify_messages(&self, path: &str) {
        if let Some(flush) = self.notify_flush.get() {
            flush(path);
        }
    }

    /// Releases what was needed only for the start, now that the main process has executed its
    /// program.
    fn finish_start(&self, slot: u32, path: &str) {
        if self.cgroups.is_none() {
            // The process may have sent sd_notify messages before its PID was known.
            self.flush_notify_messages(path);
        }
        self.retire_stale_cgroups();
        let mut table = self.lock();
        self.undefine(&mut table, slot);
        let child = table.children.get(path);
        if let Some(group) = child.and_then(|child| child.group.as_ref()) {
            group.open_ahead();
        }
    }

    /// Drops a slot's definition, and closes the keeper's copy if that is a file.
    fn undefine(&self, table: &mut Table, slot: u32) {
        if table.slots[slot as usize].defined.take().is_some_and(|defined| defined.in_file) {
            self.send_request(table, &Order::Undefine { slot }, Vec::new());
        }
    }

    /// Returns true if the start is waiting for the stage's outcome. The keeper's report is then
    /// deferred until that outcome arrives.
    fn defer_for_stage(&self, entry: &mut Slot, slot: u32, state: State, pid: i32) -> bool {
        if !matches!(state, State::Running | State::Ended(_)) {
            return false;
        }
        let generation = entry.generation;
        let next = match std::mem::take(&mut entry.staging) {
            Staging::Waiting(watch) => {
                let inbox = self.inbox.clone();
                spawn(async move {
                    let outcome = watch.outcome().await;
                    let _ = inbox.send(LocalEvent::StageFinished(slot, generation, outcome));
                });
                Staging::Watched
            }
            other @ (Staging::Watched | Staging::Exited(_)) => other,
            other @ (Staging::None | Staging::Failed(_)) => {
                entry.staging = other;
                return false;
            }
        };
        entry.pid = pid;
        entry.staging =
            if matches!(state, State::Ended(_)) { Staging::Exited(state) } else { next };
        true
    }

    pub(super) fn handle_stage_outcome(&self, slot: u32, generation: u64, outcome: Outcome) {
        let mut table = self.lock();
        let Some(place) = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation)
        else {
            return;
        };

        let before = std::mem::take(&mut place.staging);
        let pid = place.pid;
        match outcome {
            Outcome::Executed if matches!(before, Staging::Watched) => {
                place.stage = SlotState::Running;
                let path = place.path.clone();
                let role = place.role;
                drop(table);
                self.call_sink(slot, generation, ProcessEvent::Started { pid });
                if role == Role::Main {
                    self.finish_start(slot, &path);
                }
                return;
            }
            Outcome::Executed | Outcome::Died => {}
            Outcome::Failed(why) => {
                let error = place.defined.take().map(|d| why(&d.details));
                place.staging =
                    error.map_or(Staging::None, |error| Staging::Failed(Box::new(error)));
            }
        }

        drop(table);
        if let Staging::Exited(state) = before {
            self.handle_slot_state(slot, generation, state, pid);
        }
    }

    /// Handles the exit of a main process. Delivers `Emptied` immediately, or once the remaining
    /// processes are gone.
    ///
    /// While a stop command is running or a helper is starting, the cleanup is deferred. This
    /// function is then called again for the same exit.
    pub(super) fn handle_main_exit(&self, slot: u32, path: &Arc<str>, generation: u64) {
        let mut table = self.lock();
        let starting = table.helper_slots(path, generation, SlotState::Requested);
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation)
        else {
            return;
        };
        if child.stop_command != StopCommand::NotRunning {
            child.stop_command = StopCommand::MainExited;
            return;
        }
        if let Some(&helper) = starting.first()
            && child.kill != KillMode::Process
        {
            // Until the keeper has answered, a helper may be missing from the cgroup, or look like
            // a process of the service.
            if !child.all_signalled {
                // The worker kills only a probe's own process. Its children would then be orphans
                // by the time of the cleanup, and be reported as background processes.
                kill_helpers(&table, path, generation);
            }
            self.kill_starting_helpers(&mut table, &starting, generation);
            table.deferred_exits.push(DeferredExit {
                slot,
                path: path.clone(),
                generation,
                helper,
            });
            return;
        }

        let left = match child.kill {
            KillMode::Process => {
                self.spare_leftovers(path, child);
                None
            }
            KillMode::Mixed | KillMode::Group => {
                Some(self.process_set(path, child)).filter(|left| !left.is_empty())
            }
        };
        let Some(left) = left else {
            child.empty = child.kill != KillMode::Process;
            drop(table);
            self.call_sink(slot, generation, ProcessEvent::Emptied);
            return;
        };

        // The request is used up in either case, but no process gets the stop signal twice.
        let mut stop = child.leftover_stop.take();
        if child.all_signalled {
            stop = None;
        } else if stop.is_some() {
            child.all_signalled = true;
        }
        let kill = !child.all_signalled;
        if stop.is_some() {
            kill_helpers(&table, path, generation);
        }
        let helpers = running_helpers(&table, path, generation);
        drop(table);

        if let Some(stop) = stop {
            left.signal(stop.signal);
            // A paused process handles the stop signal only when it continues.
            left.signal(libc::SIGCONT);
            (stop.on_sent)();
        }
        if kill && let Some(description) = process_tree::describe(own_processes(&left, &helpers)) {
            let callback = self.leftovers.locked().clone();
            if let Some(callback) = callback {
                callback(generation, description);
            }
        }
        let inbox = self.inbox.clone();
        let path = path.clone();
        spawn(async move {
            left.wait_until_empty(kill).await;
            let _ = inbox.send(LocalEvent::Emptied(path, generation));
        });
    }

    fn kill_starting_helpers(&self, table: &mut Table, slots: &[u32], generation: u64) {
        let signal = libc::SIGKILL as u8;
        for &slot in slots {
            table.cancel_retry(slot);
            // The helper may not have its process group yet, or may already have children in it.
            for group in [false, true] {
                let order = Order::Signal { slot, generation, signal, group };
                self.send_request(table, &order, Vec::new());
            }
        }
    }

    /// Handles the deferred exits whose helpers are no longer starting.
    pub(super) fn resume_deferred_exits(&self) {
        let mut table = self.lock();
        let Table { deferred_exits, slots, .. } = &mut *table;
        let is_due = |exit: &mut DeferredExit| {
            !slots[exit.helper as usize].is_starting(&exit.path, exit.generation)
        };
        let due: Vec<DeferredExit> = deferred_exits.extract_if(.., is_due).collect();
        drop(table);

        for exit in due {
            self.handle_main_exit(exit.slot, &exit.path, exit.generation);
        }
    }

    /// Calls the sink of a slot without holding the lock.
    pub(super) fn call_sink(&self, slot: u32, generation: u64, event: ProcessEvent) {
        let take_sink = |table: &mut Table| {
            let place = table.slots.get_mut(slot as usize).filter(|p| p.generation == generation);
            place.and_then(|p| p.sink.take())
        };
        let Some(mut sink) = take_sink(&mut self.lock()) else { return };
        sink(event);
        let mut table = self.lock();
        let place = table
            .slots
            .get_mut(slot as usize)
            .filter(|p| p.generation == generation && p.sink.is_none());
        if let Some(place) = place {
            place.sink = Some(sink);
        }
    }

    /// Removes the cgroups of previous generations.
    fn retire_stale_cgroups(&self) {
        let stale = std::mem::take(&mut self.lock().stale);
        for group in stale {
            group.retire();
        }
    }
}
