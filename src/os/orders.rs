//! Sends the daemon's requests to the keeper, and tracks the generation and the cgroup of each service.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard, PoisonError};

use woodward_keeper::wire::{self, Order, Targets};

use super::cgroup::{Cgroups, Group};
use super::client::{Client, Left, Local};
use super::process_tree::{self, MARK, ProcessTree};
use super::program::{self, Attempt};
use super::remover::Remover;
use super::slots::{Child, Commanded, Defined, HELPER, Stage, Staging, Table};
use super::socket::{Descriptor, memory, send};
use super::{Launch, Role, Scope, Sink, SpawnError, clock, limits, stage};
use crate::plan::KillMode;
use crate::plan::resources::Resources;

/// The number of starts that should wait for the keeper at once. It is more than can hang in exec there. Any
/// further starts pass their images in files, because thousands of images would fragment the keeper's heap.
const UNDER_WAY: usize = 128;

impl Client {
    pub fn lock(&self) -> MutexGuard<'_, Table> {
        // Sinks run without the lock, so a panic in one cannot leave the table inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request. Small requests are batched while the table is corked.
    pub fn order(&self, table: &mut Table, order: &Order, descriptors: Vec<Descriptor>) {
        let small = matches!(
            order,
            Order::Ack { .. }
                | Order::Forget { .. }
                | Order::Undefine { .. }
                | Order::Signal { .. }
                | Order::Pong
        );
        if !(table.corked && small && table.message.has_room()) {
            self.send_waiting(table);
        }
        table.message.order(order);
        if !(table.corked && small) {
            self.post(table, descriptors);
        }
    }

    /// Sends the batched requests and stops batching.
    pub fn uncork(&self, table: &mut Table) {
        table.corked = false;
        self.send_waiting(table);
    }

    fn send_waiting(&self, table: &mut Table) {
        if !table.message.is_empty() {
            self.post(table, Vec::new());
        }
    }

    /// Sends the current message, or queues it if the channel is full.
    fn post(&self, table: &mut Table, descriptors: Vec<Descriptor>) {
        let Table { message, queue, .. } = table;
        if !queue.is_empty() || !send(self.channel.get_ref(), message.bytes(), &descriptors) {
            queue.push_back((message.bytes().to_vec(), descriptors));
            let _ = self.inbox.send(Local::Blocked);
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

    pub fn release(&self, table: &mut Table, slot: u32) {
        self.settle(table, slot);
        self.order(table, &Order::Forget { slot }, Vec::new());
        let place = &mut table.slots[slot as usize];
        (place.sink, place.defined) = (None, None);
        let (path, role) = (std::mem::replace(&mut place.path, "".into()), place.role);
        table.forget_name(path, role);
        table.free.insert(slot);
    }

    /// See [`super::Os::start_capacity`].
    pub fn room_for_starts(&self) -> usize {
        UNDER_WAY.saturating_sub(self.lock().starts_under_way())
    }

    /// See [`super::Os::launch`].
    pub fn launch(&self, launch: Launch) {
        if let Some(left) = self.left_of_former(&launch) {
            let inbox = self.inbox.clone();
            tokio::spawn(async move {
                left.emptied(true).await;
                let _ = inbox.send(Local::Launch(launch));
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
                self.release(&mut table, slot);
            }
            let _ = self.inbox.send(Local::Refused(launch.sink, error));
        }
    }

    /// Returns the leftover processes of the previous generation, which must be killed before this start.
    fn left_of_former(&self, launch: &Launch) -> Option<Left> {
        let table = self.lock();
        let former = table.children.get(&launch.program.path)?;
        if former.generation >= launch.generation || former.empty || former.kill == KillMode::Process {
            return None;
        }
        Some(self.left(&launch.program.path, former)).filter(|left| !left.is_nothing())
    }

    /// Sets up a start and sends it to the keeper. Takes the sink out of `launch` only on success.
    fn spawn(&self, launch: &mut Launch, file: PathBuf) -> Result<(), SpawnError> {
        let step = |step: &str, source: io::Error| SpawnError::Step { step: step.to_owned(), source };
        let Launch { program, generation, role, additions, output, descriptors, kill, sink } = launch;
        let (generation, role) = (*generation, *role);
        let mut locked = self.lock();
        let table = &mut *locked;
        let slot = table.slot(&program.path, role);
        let slot = slot.ok_or_else(|| step("start", io::Error::other("too many processes")))?;
        self.settle(table, slot);
        if role == Role::Main {
            // A service is being started during a shutdown, so cgroups must no longer be removed in the
            // background.
            table.remover.take().into_iter().for_each(Remover::finish);
        }
        if program.resources.memory_max.is_some()
            && let Some(former) = table.children.get(&program.path).filter(|former| former.killed)
        {
            // The previous process may have been OOM-killed. Use a new cgroup, so that the shared memory that
            // it left behind is not charged to the next one.
            former.group.iter().filter(|group| !group.was_killed()).for_each(Group::may_have_been_killed);
        }
        let opened = self.enter_generation(table, &program.path, generation, role, *kill);
        let child = table.children.get(&program.path);
        let group = child.and_then(|child| child.group.clone());
        let is_used = opened.is_some() || child.is_some_and(|child| child.killed);
        let again = is_used.then(|| descriptors.clone());
        let open = |group: &Group| opened.map_or_else(|| group.open().map(Arc::new), Ok);
        let directory = group.as_ref().map(open).transpose().map_err(|e| step("cgroup", e))?;
        let home = self.cgroups.as_ref().zip(group.as_ref().map(Group::home));
        let groups_of_v1 = self.limits.set(home, &program.path, &program.resources)?;
        let (mut image, variables) = program::image(program, &file)?;
        let mut watch = None;
        let errors = descriptors.iter().position(|(number, _)| *number == libc::STDERR_FILENO);
        let errors = errors.map(|at| descriptors.swap_remove(at).1);
        if errors.is_some() || stage::is_needed(program, &groups_of_v1) {
            let exe = self.exe.clone();
            let exe = exe.ok_or_else(|| {
                step(
                    "stage",
                    io::Error::other(
                        "sandboxing, cgroup v1 limits and a separate stderr are not available when woodward is a shared library: link it into the program",
                    ),
                )
            })?;
            let free = descriptors.iter().map(|&(number, _)| number + 1).max().unwrap_or(3);
            let errors_at = errors.as_ref().map(|_| free + 2);
            let prepared = stage::prepare(&image, program, groups_of_v1, errors_at);
            let (ours, theirs) = prepared.map_err(|e| step("stage", e))?;
            stage::wrap(&mut image, free, free + 1);
            descriptors.extend([(free, exe), (free + 1, Arc::new(theirs))]);
            descriptors.extend(errors.map(|errors| (free + 2, errors)));
            watch = Some(ours);
        }
        let targets: Vec<u32> = descriptors.iter().map(|&(number, _)| number as u32).collect();
        let targets = Targets::new(&targets)
            .ok_or_else(|| step("descriptors", io::Error::other("the service has too many, or one has a number below 3")))?;

        let mut text = Vec::new();
        for (name, value) in additions.iter() {
            text.extend_from_slice(format!("{name}={value}\0").as_bytes());
        }
        if group.is_none() {
            text.extend_from_slice(format!("{MARK}={}#{generation}\0", program.path).as_bytes());
        }
        let image = image.encode_with(variables.iter().copied());
        let name = match role {
            Role::Main => program.path.to_string(),
            Role::Helper(number) => format!("{}{HELPER}{number}", program.path),
        };
        if name.len() > wire::NAME {
            return Err(step("start", io::Error::other("path too long")));
        }
        let (name, with_output) = (name.as_bytes(), output.is_some());
        let in_file = table.starts_under_way() >= UNDER_WAY || image.len() > wire::IMAGE;
        let mut travelling = Vec::new();
        // Send the acknowledgement, the definition and the start in one message, so that the keeper wakes up
        // only once.
        if !table.message.has_room_for(text.len() + if in_file { 0 } else { image.len() }) {
            self.send_waiting(table);
        }
        if in_file {
            travelling.push(Descriptor::Own(memory(&image).map_err(|e| step("image", e))?));
            let image = image.len() as u32;
            table.message.order(&Order::Define { slot, name, image, output: with_output });
        } else {
            table.message.order(&Order::DefineOnce { slot, name, image: &image, output: with_output });
        }
        travelling.extend(output.clone().map(Descriptor::Shared));

        let cgroup = directory.is_some();
        table.message.order(&Order::Spawn { slot, generation, cgroup, targets, additions: &text });
        travelling.extend(directory.map(Descriptor::Shared));
        travelling.extend(descriptors.drain(..).map(|(_, fd)| Descriptor::Shared(fd)));
        self.post(table, travelling);

        let again = again.map(|descriptors| Launch {
            program: program.clone(),
            generation,
            role,
            additions: std::mem::take(additions),
            output: output.take(),
            descriptors,
            kill: *kill,
            sink: Box::new(drop),
        });
        let (attempt, under_way) = (Attempt::new(program, file), Some(table.under_way.clone()));
        let place = &mut table.slots[slot as usize];
        place.defined = Some(Box::new(Defined { attempt, in_file, under_way, again }));
        (place.generation, place.stage, place.pid, place.followed) = (generation, Stage::Asked, 0, None);
        place.staging = watch.map_or(Staging::None, Staging::Waiting);
        place.sink = Some(std::mem::replace(sink, Box::new(drop)));
        Ok(())
    }

    /// Retries a start whose process was killed on entering a reused cgroup, because another program had used
    /// its `cgroup.kill`. The retry goes into a new child cgroup. Returns false if the start must not be
    /// retried.
    pub fn start_again(&self, slot: u32, generation: u64) -> bool {
        let mut table = self.lock();
        let place = table.slots.get_mut(slot as usize);
        let Some(place) = place.filter(|p| (p.generation, p.stage) == (generation, Stage::Asked)) else {
            return false;
        };
        let again = place.defined.as_mut().and_then(|defined| defined.again.take());
        let Some(again) = again else { return false };
        let child = table.children.get(&again.program.path).filter(|child| child.generation == generation);
        // If woodward itself killed the cgroup, the kill was intended.
        let Some(group) = child.and_then(|child| child.group.as_ref()).filter(|group| !group.was_killed())
        else {
            return false;
        };
        group.may_have_been_killed();
        let place = &mut table.slots[slot as usize];
        let Some(sink) = place.sink.take() else { return false };
        (place.stage, place.owed, place.staging) = (Stage::Idle, true, Staging::None);
        // The keeper accepts each generation only once per slot, so free the slot first.
        self.release(&mut table, slot);
        drop(table);
        self.launch(Launch { sink, ..again });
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
        let child = table.children.entry(path.clone()).or_insert_with(|| Box::new(Child::new(0, kill)));
        let mut opened = None;
        if child.generation != generation {
            // Spared processes must not be mistaken for processes of the next generation.
            let all_end = child.kill != KillMode::Process && kill != KillMode::Process;
            let is_empty = |group: &Group| child.empty || group.is_empty();
            let may_stay = |group: &&Group| all_end && !self.lease.binds(path) && is_empty(group);
            opened = child.group.as_ref().filter(may_stay).and_then(Group::open_again);
            let stays = opened.is_some();
            let again = child.group.take_if(|_| stays);
            let new = |cgroups: &Cgroups| match kill {
                KillMode::Process => cgroups.group_below(path, generation),
                KillMode::Mixed | KillMode::Group => cgroups.group(path, generation),
            };
            let group = again.or_else(|| self.cgroups.as_ref().map(new));
            let former = child.group.take();
            let home = group.as_ref().map(Group::home);
            let left_home = former.as_ref().map(Group::home).filter(|former| Some(*former) != home);
            let starved = left_home.and_then(limits::starved_in).unwrap_or(0);
            table.stale.extend(former);
            **child = Child {
                group,
                used_before: (!stays).then_some(0),
                shares_since: stays.then(clock::now),
                starved_before: child.starved_before + starved,
                ..Child::new(generation, kill)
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

    /// Returns the cgroup directory that holds a service's limits, and the number of OOM kills in its earlier
    /// cgroups.
    pub fn limited(&self, path: &str) -> (Option<PathBuf>, u64) {
        let mut table = self.lock();
        // Skip a service that has been forgotten and has no slot, because its PID may have been reused.
        let slot = table.find(path, Role::Main).filter(|_| !table.children.contains_key(path));
        if let Some(slot) = slot {
            let generation = table.slots[slot as usize].generation;
            self.know(&mut table, path, generation);
        }
        table.children.get(path).map_or((None, 0), |child| {
            (child.group.as_ref().map(|group| group.home().to_owned()), child.starved_before)
        })
    }

    /// Applies resource limits to a service. Returns the `cgroup.procs` files of the v1 cgroups that its
    /// processes must be moved into.
    pub fn limit(&self, path: &str, resources: &Resources) -> Result<Vec<PathBuf>, SpawnError> {
        let (home, _) = self.limited(path);
        self.limits.set(self.cgroups.as_ref().zip(home.as_deref()), path, resources)
    }

    /// Returns the cgroup of a generation, if that generation is current.
    pub fn group(&self, path: &str, generation: u64) -> Option<Group> {
        let table = self.lock();
        table.children.get(path).filter(|child| child.generation == generation)?.group.clone()
    }

    /// Returns whether the cgroup that holds the limits was created for this generation, so that its counters
    /// cover no other.
    pub fn is_first_in_its_limits(&self, path: &str, generation: u64) -> bool {
        let group = self.group(path, generation);
        group.is_some_and(|group| group.home() == group.directory() && group.number() == Some(generation))
    }

    /// See [`super::Os::signal`].
    pub fn signal(&self, path: &str, generation: u64, role: Role, signal: i32, scope: Scope) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, Some(role));
        let child = table.children.get_mut(path).filter(|c| c.generation == generation);
        let Some(child) = child else { return };
        child.asked |= scope == Scope::All;
        let (group, slot) = (child.group.clone(), table.find(path, role));
        slot.inspect(|&slot| table.start_once(slot));
        match (scope, group) {
            (Scope::All, Some(group)) => group.signal(signal),
            _ => {
                let Some(slot) = slot else { return };
                let (signal, group) = (signal as u8, scope == Scope::All);
                self.order(&mut table, &Order::Signal { slot, generation, signal, group }, Vec::new());
            }
        }
    }

    /// See [`super::Os::command`].
    pub fn command(&self, path: &str, generation: u64) {
        if let Some(child) = self.lock().children.get_mut(path).filter(|c| c.generation == generation) {
            child.commanded = Commanded::Yes;
        }
    }

    /// See [`super::Os::command_over`].
    pub fn command_over(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        let Some(child) = table.children.get_mut(path).filter(|c| c.generation == generation) else { return };
        let before = std::mem::replace(&mut child.commanded, Commanded::No);
        if before == Commanded::Ended {
            let _ = self.inbox.send(Local::Uncommanded(path.into(), generation));
        }
    }

    /// See [`super::Os::kill`].
    pub fn kill(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        self.know(&mut table, path, generation);
        let Some(child) = table.children.get(path).filter(|c| c.generation == generation) else { return };
        let everything = child.kill != KillMode::Process;
        let group = child.group.clone().filter(|_| everything);
        if everything && group.is_none() {
            // The keeper can signal the process group only while the main process is alive.
            tokio::spawn(self.left(path, child).emptied(true));
        }
        if let Some(slot) = table.find(path, Role::Main) {
            let signal = libc::SIGKILL as u8;
            let order = Order::Signal { slot, generation, signal, group: everything && group.is_none() };
            self.order(&mut table, &order, Vec::new());
            self.note_end(&mut table, slot, generation);
            if table.slots[slot as usize].sink.is_none() {
                // No sink will record this exit, so acknowledge it now.
                self.settle(&mut table, slot);
            }
        }
        if let Some(group) = group {
            group.kill();
        }
    }

    /// Starts tracking a generation that an earlier daemon started, unless `path` is already tracked.
    fn know(&self, table: &mut Table, path: &str, generation: u64) {
        if !table.children.contains_key(path)
            && let Some(found) = self.found_as(path, generation)
        {
            let group = table.found_groups.remove(path);
            let is_alone = found.ended.is_some() && group.as_ref().is_some_and(Group::is_left_alone);
            let kill = if is_alone { KillMode::Process } else { KillMode::Mixed };
            self.enter_generation(table, &found.path, generation, Role::Main, kill);
            if let Some(child) = table.children.get_mut(path) {
                child.group = group;
                // Only the earlier daemon knew whether the cgroup was killed, so assume that it was.
                child.group.iter().for_each(Group::may_have_been_killed);
                // A cgroup that was created for this generation contains no earlier CPU time.
                let is_its_own = child.group.as_ref().and_then(Group::number) == Some(generation);
                child.used_before = is_its_own.then_some(0);
                // The session keeps the ID of the first main process, even after the main process has
                // changed.
                child.leader = Some(process_tree::session(found.pid))
                    .filter(|&session| session > 0)
                    .unwrap_or(found.pid);
            }
        }
    }

    /// Marks the exit of a found process as delivered, so that only its acknowledgement is still due.
    pub fn note_end(&self, table: &mut Table, slot: u32, generation: u64) {
        let place = &mut table.slots[slot as usize];
        if place.stage == Stage::Ended && place.generation == generation {
            place.stage = Stage::Idle;
            place.owed = true;
        }
    }

    /// See [`super::Os::acknowledge`].
    pub fn acknowledge(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        let slot = table.find(path, Role::Main);
        if let Some(slot) = slot.filter(|&slot| table.slots[slot as usize].generation == generation) {
            self.settle(&mut table, slot);
        }
    }

    /// See [`super::Os::over`].
    pub fn over(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        let Table { remover, children, .. } = &mut *table;
        if let (Some(remover), Some(child)) = (remover, children.get_mut(path))
            && child.generation == generation
        {
            child.group.take().into_iter().for_each(|group| remover.remove(group));
        }
    }

    /// See [`super::Os::dismiss`].
    pub fn dismiss(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        self.know(&mut table, path, generation);
        if let Some(slot) = table.find(path, Role::Main) {
            self.note_end(&mut table, slot, generation);
            self.settle(&mut table, slot);
        }
    }

    /// Acknowledges a slot's exit if that is still due, so that the keeper can forget it.
    pub fn settle(&self, table: &mut Table, slot: u32) {
        let place = &mut table.slots[slot as usize];
        if std::mem::take(&mut place.owed) {
            let generation = place.generation;
            self.order(table, &Order::Ack { slot, generation }, Vec::new());
        }
    }

    /// See [`super::Os::clear`].
    pub fn clear(&self, path: &str, generation: u64, done: Box<dyn FnOnce() + Send>) {
        let mut table = self.lock();
        self.cancel_waiting(&mut table, path, generation, None);
        self.know(&mut table, path, generation);
        let left = match table.children.get(path).filter(|child| child.generation == generation) {
            Some(child) if child.kill == KillMode::Process => {
                let main = table.find(path, Role::Main).map(|slot| table.slots[slot as usize].stage);
                if !matches!(main, Some(Stage::Asked | Stage::Running)) {
                    // Spare the processes that the hooks left behind.
                    self.leave_alone(path, child);
                }
                None
            }
            child => child.map(|child| self.left(path, child)).filter(|left| !left.is_nothing()),
        };
        let inbox = self.inbox.clone();
        match left {
            None => {
                let _ = inbox.send(Local::Call(done));
            }
            Some(left) => {
                tokio::spawn(async move {
                    left.emptied(true).await;
                    let _ = inbox.send(Local::Call(done));
                });
            }
        }
    }

    /// Marks the remaining processes as spared after the main process has exited, so that the next daemon
    /// does not kill them either.
    pub fn leave_alone(&self, path: &str, child: &Child) {
        if let Some(group) = child.group.as_ref().filter(|group| !group.is_empty()) {
            group.leave_alone(self.lease.binds(path));
        }
    }

    pub fn left(&self, path: &str, child: &Child) -> Left {
        match &child.group {
            Some(group) => Left::Group(group.clone()),
            None => Left::ProcessTree(ProcessTree {
                keeper: self.keeper,
                leader: child.leader,
                mark: format!("{path}#{}", child.generation),
            }),
        }
    }

    /// See [`super::Os::adopt`].
    pub fn adopt(&self, path: &str, generation: u64, kill: KillMode, sink: Sink) -> Option<i32> {
        let mut table = self.lock();
        self.know(&mut table, path, generation);
        let found = self.found_as(path, generation);
        let (Some(slot), Some(found)) = (table.find(path, Role::Main), found) else { return None };
        // Spared processes stay spared, even if the tree file has changed since.
        if let Some(child) = table.children.get_mut(path).filter(|child| child.kill != KillMode::Process) {
            child.kill = kill;
        }
        table.slots[slot as usize].sink = Some(sink);
        let ended = found.ended.filter(|_| table.slots[slot as usize].stage == Stage::Ended);
        let _ = self.inbox.send(Local::Adopted(slot, generation, ended));
        Some(found.pid).filter(|_| ended.is_none())
    }

    /// See [`super::Os::follow`].
    pub fn follow(&self, path: &str, generation: u64, pid: i32) -> bool {
        if self.owner(pid).is_none_or(|(owner, of)| *owner != *path || of != generation) {
            return false;
        }
        let mut table = self.lock();
        let Some(slot) = table.find(path, Role::Main) else { return false };
        let place = &mut table.slots[slot as usize];
        let lives = matches!(place.stage, Stage::Asked | Stage::Running) && place.generation == generation;
        if lives && place.pid != pid {
            place.followed = Some(pid);
            self.order(&mut table, &Order::Follow { slot, generation, pid }, Vec::new());
        }
        lives
    }

    /// See [`super::Os::rest`].
    pub fn rest(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        let slot = table.find(path, Role::Main);
        if let Some(slot) = slot.filter(|&slot| {
            let place = &table.slots[slot as usize];
            place.generation == generation && place.stage == Stage::Idle
        }) {
            self.settle(&mut table, slot);
            self.release(&mut table, slot);
        }
    }

    /// See [`super::Os::forget`]. If `generation` is given, the service is forgotten only if that generation
    /// is still current.
    pub fn forget(&self, path: &str, generation: Option<u64>) {
        let mut table = self.lock();
        let now = table.children.get(path).map(|child| child.generation);
        if generation.is_some_and(|generation| now.is_some_and(|now| now != generation)) {
            return;
        }
        let idle = |table: &Table, slot: u32| table.slots[slot as usize].stage == Stage::Idle;
        if let Some(slot) = table.find(path, Role::Main).filter(|&slot| idle(&table, slot)) {
            self.release(&mut table, slot);
        }
        self.limits.forget(path);
        if let Some(group) = table.children.remove(path).and_then(|c| c.group) {
            group.retire();
        }
    }

    /// See [`super::Os::exit`].
    pub fn exit(&self, code: u8) {
        let remover = self.lock().remover.take();
        remover.into_iter().for_each(Remover::finish);
        // Remove the known cgroups first, so that the scan below has fewer directories to read.
        for group in self.lock().children.values().filter_map(|child| child.group.as_ref()) {
            group.remove_all();
        }
        for group in self.cgroups.iter().flat_map(Cgroups::all).collect::<Vec<_>>().iter().rev() {
            group.remove();
        }
        // If the keeper has died, the services keep running and still need their sockets and limits.
        let keeper = self.lock().signals.is_some();
        if keeper {
            self.limits.clear();
            self.close_sockets();
        }
        self.order(&mut self.lock(), &Order::Exit { code }, Vec::new());
        self.say_the_rest();
    }

    /// See [`super::Os::replace`].
    pub fn replace(&self, file: OwnedFd) {
        self.order(&mut self.lock(), &Order::Replace, vec![Descriptor::Own(file)]);
        self.say_the_rest();
    }

    /// Sends the queued requests before the daemon exits, blocking for up to about a second.
    fn say_the_rest(&self) {
        for _ in 0..100 {
            if self.flush() {
                return;
            }
            let mut wait =
                [nix::poll::PollFd::new(self.channel.get_ref().as_fd(), nix::poll::PollFlags::POLLOUT)];
            let _ = nix::poll::poll(&mut wait, 10u8);
        }
    }

    /// See [`super::Os::notify`].
    pub fn notify(&self, text: &str) {
        let text = &text.as_bytes()[..text.len().min(wire::MESSAGE / 2)];
        self.order(&mut self.lock(), &Order::Notify { text }, Vec::new());
    }
}
