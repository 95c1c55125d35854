//! Sends the daemon's requests to the keeper, and tracks the generation and the cgroup of each
//! service.
//!
//! A restart reuses the cgroup of the previous generation, because creating one takes a tenth of
//! the restart time. If another program has written to its `cgroup.kill`, some Linux versions kill
//! any process that is cloned into it, and this state cannot be queried. The keeper reports that
//! the process never ran, and the client retries once in a new cgroup.

use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;

use woodward_keeper::image::Image;
use woodward_keeper::wire::{self, Order, Targets};
use woodward_model::plan::KillMode;
use woodward_model::plan::resources::Resources;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::client::{Client, LocalEvent, ProcessSet};
use super::slots::{
    Definition, GenerationState, HELPER, LeftoverStop, SlotState, Staging, StopCommand, Table,
    TableGuard,
};
use super::socket::{Descriptor, sealed_memfd, send};
use crate::os::cgroups::cgroup::{Cgroups, Group};
use crate::os::cgroups::limits;
use crate::os::process::process_tree::{self, MARK, ProcessTree};
use crate::os::process::program::{self, StartDetails};
use crate::os::{Launch, Program, Role, Scope, Sink, SpawnError, clock, stage};

/// The number of starts that should wait for the keeper at once. It is more than can hang in exec
/// there. Any further starts pass their images in files, because thousands of images would fragment
/// the keeper's heap.
const MAX_IN_FLIGHT: usize = 128;

fn step_failed(step: &str, source: io::Error) -> SpawnError {
    SpawnError::Step { step: step.to_owned(), source }
}

/// Returns the numbers that these descriptors get in the child.
fn descriptor_targets(descriptors: &[(RawFd, Arc<OwnedFd>)]) -> Result<Targets, SpawnError> {
    let targets: Vec<u32> = descriptors.iter().map(|&(number, _)| number as u32).collect();
    let why =
        "the service has too many file descriptors to pass, or one of them has a number below 3";
    Targets::new(&targets).ok_or_else(|| step_failed("descriptors", io::Error::other(why)))
}

/// Returns the name of a process in the keeper's table.
fn slot_name(program: &Program, role: Role) -> Result<String, SpawnError> {
    let name = match role {
        Role::Main => program.path.to_string(),
        Role::Helper(number) => format!("{}{HELPER}{number}", program.path),
    };
    if name.len() > wire::NAME {
        return Err(step_failed("start", io::Error::other("path too long")));
    }
    Ok(name)
}

impl Client {
    pub fn lock(&self) -> TableGuard<'_> {
        // Sinks run without the lock, so a panic in one cannot leave the table inconsistent.
        TableGuard::new(self.state.locked())
    }

    /// Sends a request. Small requests are batched while the table is corked.
    pub fn send_request(&self, table: &mut Table, order: &Order, descriptors: Vec<Descriptor>) {
        let small = matches!(
            order,
            Order::Ack { .. }
                | Order::Forget { .. }
                | Order::Undefine { .. }
                | Order::Signal { .. }
                | Order::Pong
        );
        let is_batched = table.corked && small;
        if !is_batched || !table.message.has_room() {
            self.send_batch(table);
        }
        table.message.order(order);
        if !is_batched {
            self.send_or_queue(table, descriptors);
        }
    }

    /// Sends the batched requests and stops batching.
    pub fn uncork(&self, table: &mut Table) {
        table.corked = false;
        self.send_batch(table);
    }

    fn send_batch(&self, table: &mut Table) {
        if !table.message.is_empty() {
            self.send_or_queue(table, Vec::new());
        }
    }

    /// Sends the current message, or queues it if the channel is full.
    fn send_or_queue(&self, table: &mut Table, descriptors: Vec<Descriptor>) {
        let Table { message, queue, .. } = table;
        if !queue.is_empty() || !send(self.channel.get_ref(), message.bytes(), &descriptors) {
            queue.push_back((message.bytes().to_vec(), descriptors));
            let _ = self.inbox.send(LocalEvent::Blocked);
        }
        message.clear();
    }

    /// Sends the queued messages. Returns false if the channel is still full.
    pub fn flush(&self) -> bool {
        let mut table = self.lock();
        while let Some((bytes, descriptors)) = table.queue.front() {
            if !send(self.channel.get_ref(), bytes, descriptors) {
                return false;
            }
            table.queue.pop_front();
        }
        true
    }

    pub fn release_slot(&self, table: &mut Table, slot: u32) {
        if table.is_latest_hook(slot) {
            table.hooks.remove(&table.slots[slot as usize].path);
        }
        self.ack_if_due(table, slot);
        self.send_request(table, &Order::Forget { slot }, Vec::new());
        table.set_sink(slot, None);
        let place = &mut table.slots[slot as usize];
        place.defined = None;
        let path = std::mem::replace(&mut place.path, "".into());
        let role = place.role;
        table.forget_name(path, role);
        table.free.insert(slot);
    }

    /// See [`crate::os::Os::start_capacity`].
    pub fn start_capacity(&self) -> usize {
        MAX_IN_FLIGHT.saturating_sub(self.lock().starts_in_flight())
    }

    /// See [`crate::os::Os::launch`].
    pub fn launch(&self, launch: Launch) {
        if let Some(left) = self.previous_leftovers(&launch) {
            let inbox = self.inbox.clone();
            spawn(async move {
                left.wait_until_empty(true).await;
                let _ = inbox.send(LocalEvent::Launch(launch));
            });
            return;
        }
        self.prepare(launch);
    }

    /// Hands a start to the keeper, or reports why it has failed.
    pub fn launch_prepared(&self, mut launch: Launch, file: Result<PathBuf, SpawnError>) {
        if let Err(error) = file.and_then(|file| self.spawn(&mut launch, file)) {
            let mut table = self.lock();
            if let (Role::Helper(_), Some(slot)) =
                (launch.role, table.find(&launch.program.path, launch.role))
            {
                self.release_slot(&mut table, slot);
            }
            let _ = self.inbox.send(LocalEvent::StartFailed(launch.sink, error));
        }
    }

    /// Returns the leftover processes of the previous generation, which must be killed before this
    /// start.
    fn previous_leftovers(&self, launch: &Launch) -> Option<ProcessSet> {
        let table = self.lock();
        let former = table.children.get(&launch.program.path)?;
        if former.generation >= launch.generation
            || former.empty
            || former.kill == KillMode::Process
        {
            return None;
        }
        Some(self.process_set(&launch.program.path, former)).filter(|left| !left.is_empty())
    }

    /// Sets up a start and sends it to the keeper. Takes the sink out of `launch` only on success.
    fn spawn(&self, launch: &mut Launch, file: PathBuf) -> Result<(), SpawnError> {
        let Launch { program, generation, role, additions, output, descriptors, kill, sink } =
            launch;
        let generation = *generation;
        let role = *role;

        let mut locked = self.lock();
        let table = &mut *locked;
        let slot = table.find_or_allocate(&program.path, role);
        let slot =
            slot.ok_or_else(|| step_failed("start", io::Error::other("too many processes")))?;
        self.ack_if_due(table, slot);

        if role == Role::Main {
            // A service is being started during a shutdown, so cgroups must no longer be removed in
            // the background.
            if let Some(remover) = table.remover.take() {
                remover.finish();
            }
        }
        if program.resources.memory_max.is_some()
            && let Some(former) = table.children.get(&program.path)
            && former.killed
            && let Some(group) = &former.group
            && !group.was_killed()
        {
            // The previous process may have been OOM-killed. Use a new cgroup, so that the shared
            // memory that it left behind is not charged to the next one.
            group.mark_killed();
        }

        let opened = self.enter_generation(table, &program.path, generation, role, *kill);
        let child = table.children.get(&program.path);
        let group = child.and_then(|child| child.group.clone());
        let is_used = opened.is_some() || child.is_some_and(|child| child.killed);
        // Another program may have killed a cgroup that was used before. See `retry_in_new_cgroup`.
        let retry_descriptors = is_used.then(|| descriptors.clone());
        let open = |group: &Group| opened.map_or_else(|| group.open().map(Arc::new), Ok);
        let directory =
            group.as_ref().map(open).transpose().map_err(|e| step_failed("cgroup", e))?;

        let home = self.cgroups.as_ref().zip(group.as_ref().map(Group::limits_dir));
        let groups_of_v1 = self.limits.set(home, &program.path, &program.resources)?;
        let (mut image, mut variables) = program::image(program, &file)?;
        let watch =
            self.add_stage(program, &mut image, &mut variables, descriptors, groups_of_v1)?;
        let targets = descriptor_targets(descriptors)?;
        let mut added_variables = Vec::new();
        for (name, value) in additions.iter() {
            added_variables.extend_from_slice(format!("{name}={value}\0").as_bytes());
        }
        if group.is_none() {
            added_variables
                .extend_from_slice(format!("{MARK}={}#{generation}\0", program.path).as_bytes());
        }
        let image = image.encode_with(variables.iter().copied());
        let name = slot_name(program, role)?;
        let name = name.as_bytes();
        let with_output = output.is_some();
        let in_file = table.starts_in_flight() >= MAX_IN_FLIGHT || image.len() > wire::IMAGE;
        let mut attached = Vec::new();
        // Send the acknowledgement, the definition and the start in one message, so that the keeper
        // wakes up only once.
        let inline_image = if in_file { 0 } else { image.len() };
        if !table.message.has_room_for(added_variables.len() + inline_image) {
            self.send_batch(table);
        }
        if in_file {
            attached
                .push(Descriptor::Own(sealed_memfd(&image).map_err(|e| step_failed("image", e))?));
            let image = image.len() as u32;
            table.message.order(&Order::Define { slot, name, image, output: with_output });
        } else {
            table.message.order(&Order::DefineOnce {
                slot,
                name,
                image: &image,
                output: with_output,
            });
        }
        attached.extend(output.clone().map(Descriptor::Shared));

        let cgroup = directory.is_some();
        table.message.order(&Order::Spawn {
            slot,
            generation,
            cgroup,
            targets,
            additions: &added_variables,
        });
        attached.extend(directory.map(Descriptor::Shared));
        attached.extend(descriptors.drain(..).map(|(_, fd)| Descriptor::Shared(fd)));
        self.send_or_queue(table, attached);

        let retry = retry_descriptors.map(|descriptors| Launch {
            program: program.clone(),
            generation,
            role,
            additions: std::mem::take(additions),
            output: output.take(),
            descriptors,
            kill: *kill,
            sink: Box::new(drop),
        });
        let details = StartDetails::new(program, file);
        let in_flight = Some(table.in_flight.clone());

        let place = &mut table.slots[slot as usize];
        place.defined = Some(Box::new(Definition { details, in_file, in_flight, retry }));
        place.generation = generation;
        place.stage = SlotState::Requested;
        place.pid = 0;
        place.pending_main_pid = None;
        place.staging = watch.map_or(Staging::None, Staging::Waiting);
        table.set_sink(slot, Some(std::mem::replace(sink, Box::new(drop))));
        self.supersede_hook(table, &program.path, slot);
        Ok(())
    }

    /// Makes a start run through the stage if it needs one, by changing its image and its
    /// descriptors. Returns the reader of the stage's outcome.
    fn add_stage(
        &self,
        program: &Program,
        image: &mut Image,
        variables: &mut program::Variables<'_>,
        descriptors: &mut Vec<(RawFd, Arc<OwnedFd>)>,
        groups_of_v1: Vec<PathBuf>,
    ) -> Result<Option<stage::OutcomeReader>, SpawnError> {
        let [input, errors] = [libc::STDIN_FILENO, libc::STDERR_FILENO].map(|standard| {
            let at = descriptors.iter().position(|(number, _)| *number == standard);
            at.map(|at| descriptors.swap_remove(at).1)
        });
        if input.is_none() && errors.is_none() && !stage::is_needed(program, &groups_of_v1) {
            return Ok(None);
        }
        let Some(exe) = self.exe.clone() else {
            let why = "sandboxing, cgroup v1 limits, consoles and a separate stderr need the woodward-keeper executable when woodward is a shared library: install it, or set WOODWARD_KEEPER to its path";
            return Err(step_failed("stage", io::Error::other(why)));
        };

        let free = descriptors.iter().map(|&(number, _)| number + 1).max().unwrap_or(3);
        let errors_at = errors.as_ref().map(|_| free + 2);
        let input_at = input.as_ref().map(|_| free + 3);
        let prepared = stage::prepare(image, program, groups_of_v1, input_at, errors_at);
        let (ours, theirs) = prepared.map_err(|e| step_failed("stage", e))?;

        stage::wrap(image, variables, program, free, free + 1);
        descriptors.extend([(free, exe), (free + 1, Arc::new(theirs))]);
        if let Some(errors) = errors {
            descriptors.push((free + 2, errors));
        }
        if let Some(input) = input {
            descriptors.push((free + 3, input));
        }
        Ok(Some(ours))
    }

    /// Retries a start whose process was killed on entering a reused cgroup, because another
    /// program had used its `cgroup.kill`. The retry goes into a new child cgroup. Returns
    /// false if the start must not be retried.
    pub fn retry_in_new_cgroup(&self, slot: u32, generation: u64) -> bool {
        let mut table = self.lock();
        let place = table.slots.get_mut(slot as usize);
        let Some(place) =
            place.filter(|p| (p.generation, p.stage) == (generation, SlotState::Requested))
        else {
            return false;
        };
        let retry = place.defined.as_mut().and_then(|defined| defined.retry.take());
        let Some(retry) = retry else { return false };
        let child =
            table.children.get(&retry.program.path).filter(|child| child.generation == generation);
        // If woodward itself killed the cgroup, the kill was intended.
        let Some(group) =
            child.and_then(|child| child.group.as_ref()).filter(|group| !group.was_killed())
        else {
            return false;
        };
        group.mark_killed();
        let place = &mut table.slots[slot as usize];
        let Some(sink) = place.sink.take() else { return false };
        place.stage = SlotState::Idle;
        place.ack_due = true;
        place.staging = Staging::None;
        // The keeper accepts each generation only once per slot, so free the slot first.
        self.release_slot(&mut table, slot);
        drop(table);
        self.launch(Launch { sink, ..retry });
        true
    }

    /// Makes this the current generation of `path`.
    ///
    /// If the previous generation's cgroup can be reused, returns its open directory. Otherwise the
    /// generation gets a new cgroup, and the old one is queued for removal.
    fn enter_generation(
        &self,
        table: &mut Table,
        path: &Arc<str>,
        generation: u64,
        role: Role,
        kill: KillMode,
    ) -> Option<Arc<OwnedFd>> {
        let child = table
            .children
            .entry(path.clone())
            .or_insert_with(|| Box::new(GenerationState::new(0, kill)));
        let mut opened = None;
        if child.generation != generation {
            // Spared processes must not be mistaken for processes of the next generation.
            let spares_nothing = child.kill != KillMode::Process && kill != KillMode::Process;
            let is_empty = |group: &Group| child.empty || group.is_empty();
            let may_reuse =
                |group: &&Group| spares_nothing && !self.lease.is_bound(path) && is_empty(group);
            opened = child.group.as_ref().filter(may_reuse).and_then(Group::open_for_reuse);
            let is_reused = opened.is_some();
            let reused = if is_reused { child.group.take() } else { None };

            let new = |cgroups: &Cgroups| match kill {
                KillMode::Process => cgroups.nested_group(path, generation),
                KillMode::Mixed | KillMode::Group => cgroups.group(path, generation),
            };
            let group = reused.or_else(|| self.cgroups.as_ref().map(new));

            let former = child.group.take();
            let home = group.as_ref().map(Group::limits_dir);
            let left_home =
                former.as_ref().map(Group::limits_dir).filter(|former| Some(*former) != home);
            let oom_kills = left_home.and_then(limits::oom_kills_in).unwrap_or(0);
            if let Some(former) = former {
                table.stale.push(former);
            }
            **child = GenerationState {
                group,
                cpu_before: (!is_reused).then_some(0),
                reused_since: is_reused.then(clock::now),
                oom_kills_before: child.oom_kills_before + oom_kills,
                ..GenerationState::new(generation, kill)
            };
        }

        child.empty = false;
        if role == Role::Main {
            child.kill = kill;
        }
        opened
    }

    /// Returns the PIDs in the cgroup of a generation.
    pub fn processes_of(&self, path: &str, generation: u64) -> Vec<i32> {
        let table = self.lock();
        let child = table.children.get(path).filter(|child| child.generation == generation);
        child.and_then(|child| child.group.as_ref()).map(Group::all_processes).unwrap_or_default()
    }

    /// Returns the cgroup directory that holds a service's limits, and the number of OOM kills in
    /// its earlier cgroups.
    pub fn limits_state(&self, path: &str) -> (Option<PathBuf>, u64) {
        let mut table = self.lock();
        // Skip a service that has been forgotten and has no slot, because its PID may have been
        // reused.
        if let Some(slot) = table.find(path, Role::Main)
            && !table.children.contains_key(path)
        {
            let generation = table.slots[slot as usize].generation;
            self.track_found_generation(&mut table, path, generation);
        }
        table.children.get(path).map_or((None, 0), |child| {
            (
                child.group.as_ref().map(|group| group.limits_dir().to_owned()),
                child.oom_kills_before,
            )
        })
    }

    /// Applies resource limits to a service. Returns the `cgroup.procs` files of the v1 cgroups
    /// that its processes must be moved into.
    pub fn apply_limits(
        &self,
        path: &str,
        resources: &Resources,
    ) -> Result<Vec<PathBuf>, SpawnError> {
        let (home, _) = self.limits_state(path);
        self.limits.set(self.cgroups.as_ref().zip(home.as_deref()), path, resources)
    }

    /// Returns the cgroup of a generation, if that generation is current.
    pub fn group(&self, path: &str, generation: u64) -> Option<Group> {
        let table = self.lock();
        table.children.get(path).filter(|child| child.generation == generation)?.group.clone()
    }

    /// Returns whether the cgroup that holds the limits was created for this generation, so that
    /// its counters cover no other.
    pub fn has_own_limits_cgroup(&self, path: &str, generation: u64) -> bool {
        let group = self.group(path, generation);
        group.is_some_and(|group| {
            group.limits_dir() == group.directory() && group.created_for() == Some(generation)
        })
    }

    /// See [`crate::os::Os::signal`].
    pub fn signal(&self, path: &str, generation: u64, role: Role, signal: i32, scope: Scope) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, Some(role));
        let child = table.children.get_mut(path).filter(|c| c.generation == generation);
        let Some(child) = child else { return };
        child.all_signalled |= scope == Scope::All;
        let group = child.group.clone();
        let slot = table.find(path, role);
        if let Some(slot) = slot {
            table.cancel_retry(slot);
        }
        match (scope, group) {
            (Scope::All, Some(group)) => group.signal(signal),
            _ => {
                let Some(slot) = slot else { return };
                let signal = signal as u8;
                let group = scope == Scope::All;
                self.send_request(
                    &mut table,
                    &Order::Signal { slot, generation, signal, group },
                    Vec::new(),
                );
            }
        }
    }

    /// See [`crate::os::Os::begin_stop_command`].
    pub fn begin_stop_command(&self, path: &str, generation: u64) {
        if let Some(child) =
            self.lock().children.get_mut(path).filter(|c| c.generation == generation)
        {
            child.stop_command = StopCommand::Running;
        }
    }

    /// See [`crate::os::Os::end_stop_command`].
    pub fn end_stop_command(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation)
        else {
            return;
        };
        let before = std::mem::replace(&mut child.stop_command, StopCommand::NotRunning);
        if before == StopCommand::MainExited {
            let _ = self.inbox.send(LocalEvent::StopCommandFinished(path.into(), generation));
        }
    }

    /// See [`crate::os::Os::signal_process_group`].
    pub fn signal_process_group(&self, path: &str, generation: u64, signal: i32) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, Some(Role::Main));
        let is_current =
            table.children.get(path).is_some_and(|child| child.generation == generation);
        if !is_current {
            return;
        }
        let Some(slot) = table.find(path, Role::Main) else { return };

        table.cancel_retry(slot);
        let order = Order::Signal { slot, generation, signal: signal as u8, group: true };
        self.send_request(&mut table, &order, Vec::new());
    }

    /// See [`crate::os::Os::resume_stop`].
    pub fn resume_stop(&self, path: &str, generation: u64, reached_leftovers: bool) {
        if let Some(child) =
            self.lock().children.get_mut(path).filter(|c| c.generation == generation)
        {
            child.all_signalled |= reached_leftovers || child.kill == KillMode::Group;
        }
    }

    /// See [`crate::os::Os::stop_leftovers_with`].
    pub fn stop_leftovers_with(&self, path: &str, generation: u64, stop: LeftoverStop) {
        if let Some(child) =
            self.lock().children.get_mut(path).filter(|c| c.generation == generation)
        {
            child.leftover_stop = Some(Box::new(stop));
        }
    }

    /// See [`crate::os::Os::kill`].
    pub fn kill(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        self.track_found_generation(&mut table, path, generation);
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation)
        else {
            return;
        };
        child.leftover_stop = None;
        let kills_all = child.kill != KillMode::Process;
        let group = if kills_all { child.group.clone() } else { None };
        if kills_all && group.is_none() {
            // The keeper can signal the process group only while the main process is alive.
            spawn(self.process_set(path, child).wait_until_empty(true));
        }
        if let Some(slot) = table.find(path, Role::Main) {
            let signal = libc::SIGKILL as u8;
            let order =
                Order::Signal { slot, generation, signal, group: kills_all && group.is_none() };
            self.send_request(&mut table, &order, Vec::new());
            self.mark_exit_delivered(&mut table, slot, generation);
            if table.slots[slot as usize].sink.is_none() {
                // No sink will record this exit, so acknowledge it now.
                self.ack_if_due(&mut table, slot);
            }
        }
        if let Some(group) = group {
            group.kill();
        }
    }

    /// Starts tracking a generation that an earlier daemon started, unless `path` is already
    /// tracked.
    pub(super) fn track_found_generation(&self, table: &mut Table, path: &str, generation: u64) {
        let hook = || self.found_hooks.get(path).filter(|hook| hook.generation == generation);
        if !table.children.contains_key(path)
            && let Some(found) = self.found_generation(path, generation).or_else(hook)
        {
            let group = table.found_groups.remove(path);
            let is_spared = found.ended.is_some() && group.as_ref().is_some_and(Group::is_spared);
            let kill = if is_spared { KillMode::Process } else { KillMode::Mixed };
            self.enter_generation(table, &found.path, generation, Role::Main, kill);
            if let Some(child) = table.children.get_mut(path) {
                child.group = group;
                // Only the earlier daemon knew whether the cgroup was killed, so assume that it
                // was.
                if let Some(group) = &child.group {
                    group.mark_killed();
                }
                // A cgroup that was created for this generation contains no earlier CPU time.
                let is_its_own =
                    child.group.as_ref().and_then(Group::created_for) == Some(generation);
                child.cpu_before = is_its_own.then_some(0);
                // The session keeps the ID of the first main process, even after the main process
                // has changed.
                let session = process_tree::session(found.pid);
                child.leader = if session > 0 { session } else { found.pid };
            }
        }
    }

    /// Marks the exit of a found process as delivered, so that only its acknowledgement is still
    /// due.
    pub fn mark_exit_delivered(&self, table: &mut Table, slot: u32, generation: u64) {
        let place = &mut table.slots[slot as usize];
        if place.stage == SlotState::Ended && place.generation == generation {
            place.stage = SlotState::Idle;
            place.ack_due = true;
        }
    }

    /// See [`crate::os::Os::acknowledge`].
    pub fn acknowledge(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        if let Some(slot) = table.find(path, Role::Main)
            && table.slots[slot as usize].generation == generation
        {
            self.ack_if_due(&mut table, slot);
        }
        drop(table);
        self.release_hook(path, generation);
    }

    /// See [`crate::os::Os::finish_generation`].
    pub fn finish_generation(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        let Table { remover, children, .. } = &mut *table;
        if let (Some(remover), Some(child)) = (remover, children.get_mut(path))
            && child.generation == generation
            && let Some(group) = child.group.take()
        {
            remover.remove(group);
        }
    }

    /// See [`crate::os::Os::dismiss`].
    pub fn dismiss(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.track_found_generation(&mut table, path, generation);
        if let Some(slot) = table.find(path, Role::Main) {
            self.mark_exit_delivered(&mut table, slot, generation);
            self.ack_if_due(&mut table, slot);
        }
    }

    /// Acknowledges a slot's exit if that is still due, so that the keeper can forget it.
    pub fn ack_if_due(&self, table: &mut Table, slot: u32) {
        let place = &mut table.slots[slot as usize];
        if std::mem::take(&mut place.ack_due) {
            let generation = place.generation;
            self.send_request(table, &Order::Ack { slot, generation }, Vec::new());
        }
    }

    /// See [`crate::os::Os::clear`].
    pub fn kill_leftovers(&self, path: &str, generation: u64, done: Box<dyn FnOnce() + Send>) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        self.track_found_generation(&mut table, path, generation);

        let left = match table.children.get(path).filter(|child| child.generation == generation) {
            Some(child) if child.kill == KillMode::Process => {
                let main =
                    table.find(path, Role::Main).map(|slot| table.slots[slot as usize].stage);
                if !matches!(main, Some(SlotState::Requested | SlotState::Running)) {
                    // Spare the processes that the hooks left behind.
                    self.spare_leftovers(path, child);
                }
                None
            }
            child => {
                child.map(|child| self.process_set(path, child)).filter(|left| !left.is_empty())
            }
        };

        let inbox = self.inbox.clone();
        match left {
            None => {
                let _ = inbox.send(LocalEvent::Call(done));
            }
            Some(left) => {
                spawn(async move {
                    left.wait_until_empty(true).await;
                    let _ = inbox.send(LocalEvent::Call(done));
                });
            }
        }
    }

    /// Marks the remaining processes as spared after the main process has exited, so that the next
    /// daemon does not kill them either.
    pub fn spare_leftovers(&self, path: &str, child: &GenerationState) {
        if let Some(group) = child.group.as_ref().filter(|group| !group.is_empty()) {
            group.mark_spared(self.lease.is_bound(path));
        }
    }

    pub fn process_set(&self, path: &str, child: &GenerationState) -> ProcessSet {
        match &child.group {
            Some(group) => ProcessSet::Group(group.clone()),
            None => ProcessSet::ProcessTree(ProcessTree {
                keeper: self.keeper,
                leader: child.leader,
                mark: format!("{path}#{}", child.generation),
            }),
        }
    }

    /// See [`crate::os::Os::adopt`].
    pub fn adopt(&self, path: &str, generation: u64, kill: KillMode, sink: Sink) -> Option<i32> {
        let mut table = self.lock();
        self.track_found_generation(&mut table, path, generation);
        let found = self.found_generation(path, generation);
        let (Some(slot), Some(found)) = (table.find(path, Role::Main), found) else { return None };
        // Spared processes stay spared, even if the tree file has changed since.
        if let Some(child) =
            table.children.get_mut(path).filter(|child| child.kill != KillMode::Process)
        {
            child.kill = kill;
        }
        table.set_sink(slot, Some(sink));
        let place = &table.slots[slot as usize];
        let ended = if place.stage == SlotState::Ended { place.exit } else { None };
        let _ = self.inbox.send(LocalEvent::Adopted(slot, generation, ended));
        ended.is_none().then_some(found.pid)
    }

    /// See [`crate::os::Os::follow`].
    pub fn follow(&self, path: &str, generation: u64, pid: i32) -> bool {
        if self.owner(pid).is_none_or(|(owner, of)| *owner != *path || of != generation) {
            return false;
        }
        let mut table = self.lock();
        let Some(slot) = table.find(path, Role::Main) else { return false };
        let place = &mut table.slots[slot as usize];
        let is_alive = matches!(place.stage, SlotState::Requested | SlotState::Running)
            && place.generation == generation;
        if is_alive && place.pid != pid {
            place.pending_main_pid = Some(pid);
            self.send_request(&mut table, &Order::Follow { slot, generation, pid }, Vec::new());
        }
        is_alive
    }

    /// See [`crate::os::Os::release_main_slot`].
    pub fn release_main_slot(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        if let Some(slot) = table.find(path, Role::Main)
            && table.slots[slot as usize].generation == generation
            && table.slots[slot as usize].stage == SlotState::Idle
        {
            self.ack_if_due(&mut table, slot);
            self.release_slot(&mut table, slot);
        }
        self.release_latest_hook(&mut table, path);
        if let Some(child) = table.children.get_mut(path) {
            // An adopted `after_stop` hook was protected like a stop command.
            child.stop_command = StopCommand::NotRunning;
        }
    }

    /// See [`crate::os::Os::forget`]. If `generation` is given, the service is forgotten only if
    /// that generation is still current.
    pub fn forget(&self, path: &str, generation: Option<u64>) {
        let mut table = self.lock();
        let now = table.children.get(path).map(|child| child.generation);
        if generation.is_some_and(|generation| now.is_some_and(|now| now != generation)) {
            return;
        }
        if let Some(slot) = table.find(path, Role::Main)
            && table.slots[slot as usize].stage == SlotState::Idle
        {
            self.release_slot(&mut table, slot);
        }
        self.release_latest_hook(&mut table, path);
        self.limits.forget(path);
        if let Some(group) = table.children.remove(path).and_then(|c| c.group) {
            group.retire();
        }
    }

    /// Removes the cgroup of a supervisor, unless it contains processes.
    pub fn remove_subtree_cgroup(&self, path: &str) {
        if let Some(cgroups) = &self.cgroups {
            cgroups.subtree(path).remove();
        }
    }

    /// See [`crate::os::Os::is_known_to_be_empty`].
    pub fn is_known_to_be_empty(&self, path: &str) -> bool {
        let latest = self.lock().children.get(path).and_then(|child| child.group.clone());
        self.cgroups.as_ref().is_some_and(|cgroups| cgroups.subtree(path).is_empty())
            && latest.is_none_or(|group| group.is_empty())
    }

    /// See [`crate::os::Os::exit`].
    pub fn exit(&self, code: u8) {
        let remover = self.lock().remover.take();
        if let Some(remover) = remover {
            remover.finish();
        }
        // Remove the known cgroups first, so that the scan below has fewer directories to read.
        for group in self.lock().children.values().filter_map(|child| child.group.as_ref()) {
            group.remove_with_limits();
        }
        for group in self.cgroups.iter().flat_map(Cgroups::all).collect::<Vec<_>>().iter().rev() {
            group.remove();
        }
        // If the keeper has died, the services keep running and still need their sockets and
        // limits.
        let is_keeper_alive = self.lock().signal_sender.is_some();
        if is_keeper_alive {
            self.limits.clear();
            self.close_sockets();
        }
        self.send_request(&mut self.lock(), &Order::Exit { code }, Vec::new());
        self.flush_before_exit();
    }

    /// See [`crate::os::Os::replace`].
    pub fn replace(&self, file: OwnedFd) {
        self.send_request(&mut self.lock(), &Order::Replace, vec![Descriptor::Own(file)]);
        self.flush_before_exit();
    }

    /// Sends the queued requests before the daemon exits, blocking for up to about a second.
    fn flush_before_exit(&self) {
        for _ in 0..100 {
            if self.flush() {
                return;
            }
            let mut wait = [nix::poll::PollFd::new(
                self.channel.get_ref().as_fd(),
                nix::poll::PollFlags::POLLOUT,
            )];
            let _ = nix::poll::poll(&mut wait, 10u8);
        }
    }

    /// See [`crate::os::Os::announce_deadline`].
    pub fn announce_deadline(&self, within: Option<std::time::Duration>) {
        let milliseconds =
            within.map_or(0, |within| within.as_millis().clamp(1, u64::MAX.into()) as u64);
        self.send_request(&mut self.lock(), &Order::Deadline { milliseconds }, Vec::new());
    }

    /// See [`crate::os::Os::spare_leftovers_at_exit`].
    pub fn spare_leftovers_at_exit(&self) {
        self.send_request(&mut self.lock(), &Order::SpareLeftovers, Vec::new());
    }

    /// See [`crate::os::Os::report_takeover`].
    pub(crate) fn report_takeover(&self) {
        self.send_request(&mut self.lock(), &Order::TakenOver, Vec::new());
    }

    /// See [`crate::os::Os::report_finishing`].
    pub(crate) fn report_finishing(&self) {
        self.send_request(&mut self.lock(), &Order::Finishing, Vec::new());
    }

    /// See [`crate::os::Os::notify`].
    pub fn notify(&self, text: &str) {
        let text = &text.as_bytes()[..text.len().min(wire::MESSAGE / 2)];
        self.send_request(&mut self.lock(), &Order::Notify { text }, Vec::new());
    }
}
