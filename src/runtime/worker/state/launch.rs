//! Starts the main process, hooks and probes of a generation, and handles their events and sd_notify
//! messages.

use std::fs::OpenOptions;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use tokio::net::unix::pipe;
use woodward_engine::Exit;

use super::{Helper, Main, Step, WorkerState};
use crate::os::notify::Notice;
use crate::os::{Launch, ProcessEvent, Program, Role, Scope, SpawnError};
use crate::plan::{Check, Health, Probe};
use crate::record::Stream;
use crate::runtime::command;
use crate::runtime::health::Life;
use crate::runtime::worker::WorkerEvent;
use crate::runtime::worker::commands::{self, Additions};
use crate::runtime::worker::listening::Descriptors;
use crate::tree::units;

impl WorkerState {
    /// Starts the main process with the result of [`WorkerState::sockets`].
    pub(super) fn launch_main(
        self: &Arc<WorkerState>,
        sockets: Result<(Descriptors, Additions), SpawnError>,
    ) {
        let plan = &self.child.plan;
        if let Some(error) = self.context.faults.at_launch(&self.child.path) {
            self.lock().main = Main::Refused(error.into());
            return;
        }
        if let Some(task) = self.context.tasks.get(&self.child.path) {
            return self.launch_task(task);
        }
        let starved = self.starved();
        self.lock().note_starved(starved);
        let mut additions = self.own_names();
        let (mut descriptors, of_sockets) = match sockets {
            Ok(sockets) => sockets,
            Err(error) => {
                self.lock().main = Main::Refused(error.into());
                return;
            }
        };
        additions.extend(of_sockets);
        additions.extend(self.context.groups.additions(&self.child.path));
        if let Some(server) = self.context.notify.as_ref().filter(|_| self.wants_notify()) {
            self.listen();
            additions.push(("NOTIFY_SOCKET", server.address_for(plan)));
        }
        if let Some(Check::Watchdog(time)) = plan.health.as_ref().map(|health| &health.check) {
            additions.push(("WATCHDOG_USEC", time.as_micros().to_string()));
        }
        if let Some(Probe::Fd(number)) = &plan.ready {
            match self.newline_pipe() {
                Ok(writer) => descriptors.push((*number, Arc::new(writer))),
                Err(source) => {
                    let step = format!("pipe for descriptor {number}");
                    self.lock().main = Main::Refused(SpawnError::Step { step, source }.into());
                    return;
                }
            }
        }
        descriptors.extend(self.child.stream.as_ref().and_then(Stream::errors).map(|errors| (2, errors)));
        self.lock().main = Main::Launched;
        self.context.os.launch(Launch {
            program: self.with_limits(self.child.program(self.first)),
            generation: self.generation.0,
            role: Role::Main,
            additions,
            output: self.log_pipe(),
            descriptors,
            kill: plan.stop.kill,
            sink: self.main_sink(),
        });
    }

    /// Creates the pipe of an `fd` probe and returns the service's end. That end is also open for reading, so
    /// that the service never gets SIGPIPE when no daemon is reading.
    fn newline_pipe(&self) -> std::io::Result<OwnedFd> {
        let (writer, reader) = pipe::pipe()?;
        let writer = writer.into_blocking_fd()?;
        let both = OpenOptions::new()
            .read(true)
            .write(true)
            .open(format!("/proc/self/fd/{}", writer.as_raw_fd()))?;
        self.context.os.keep(&self.newline_name(), Arc::new(reader.as_fd().try_clone_to_owned()?));
        self.lock().rare().newline = Some(reader);
        Ok(both.into())
    }

    /// Returns the read end of the `fd` probe's pipe, which the keeper has held since an earlier daemon
    /// created it.
    pub(super) fn kept_newline_pipe(&self) -> Option<pipe::Receiver> {
        let kept = self.context.os.kept(&self.newline_name())?;
        pipe::Receiver::from_owned_fd(OwnedFd::try_clone(&kept).ok()?).ok()
    }

    pub(super) fn newline_name(&self) -> String {
        format!("newline {}", self.child.path)
    }

    /// Returns the callback that receives the events of the main process.
    pub(super) fn main_sink(self: &Arc<WorkerState>) -> Box<dyn FnMut(ProcessEvent) + Send> {
        let worker = self.clone();
        Box::new(move |event| {
            if let ProcessEvent::Started { pid } = event {
                if worker.pid().is_some_and(|former| former != pid) {
                    let text = format!("pid {pid} is its main process now, as reported by the service");
                    worker.say(WorkerEvent::MainProcess(text));
                } else {
                    worker.context.faults.started(&worker.child.path, worker.generation.0);
                }
                if let Some(keys) = worker.context.os.missing_limits(&worker.child.path) {
                    let text =
                        format!("without {}: this host has no cgroup controller for it", keys.join(", "));
                    worker.say(WorkerEvent::Note("limits_missing", text));
                }
            }
            worker.record(|log| {
                let before = std::mem::replace(&mut log.main, Main::NotYet);
                log.main = match (event, before) {
                    (ProcessEvent::Started { pid }, _) => Main::Running { pid },
                    (ProcessEvent::Failed(error), _) => Main::Refused(error.into()),
                    (ProcessEvent::Exited(status), _) => Main::Exited(command::exit(status)),
                    (ProcessEvent::Emptied, Main::Exited(exit)) => Main::Emptied(exit),
                    (ProcessEvent::Emptied, _) => Main::Emptied(Exit::Unknown),
                };
            });
        })
    }

    /// Returns whether the keeper has capacity for another start. If not, the worker is queued and repeats
    /// its step later.
    pub(super) fn finds_room(&self) -> bool {
        let has_room = self.context.os.room_for_starts() > 0;
        if !has_room {
            self.say(WorkerEvent::NoRoom);
        }
        has_room
    }

    /// Starts a hook or stop command if the keeper has capacity. Its result arrives in `Progress::helper`.
    /// Always returns `None`, because the step must wait.
    pub(super) fn help(self: &Arc<WorkerState>, command: &[String], additions: Additions) -> Option<Step> {
        if !self.finds_room() {
            return None;
        }
        let number = {
            let mut log = self.lock();
            log.helpers += 1;
            log.helper = Helper::Running(log.helpers);
            log.helpers
        };
        let worker = self.clone();
        self.launch_helper(number, command, additions, self.log_pipe(), move |event| {
            worker.record(|log| {
                if !matches!(log.helper, Helper::Running(current) if current == number) {
                    return;
                }
                match event {
                    ProcessEvent::Failed(error) => log.helper = Helper::Over(Err(error.into())),
                    ProcessEvent::Exited(status) => log.helper = Helper::Over(Ok(status)),
                    ProcessEvent::Started { .. } | ProcessEvent::Emptied => {}
                }
            });
        });
        None
    }

    /// Gives a program the latest resource limits, which may have changed since the generation started.
    fn with_limits(&self, mut program: Arc<Program>) -> Arc<Program> {
        let plan = self.plan();
        if program.resources != plan.resources {
            Arc::make_mut(&mut program).resources = plan.resources.clone();
        }
        program
    }

    /// Returns the pipe that leads to the service's log, if its output is captured.
    pub(in crate::runtime::worker) fn log_pipe(&self) -> Option<Arc<OwnedFd>> {
        self.child.stream.as_ref().and_then(Stream::writer)
    }

    /// Runs `command` as helper `number` of this generation.
    pub(in crate::runtime::worker) fn launch_helper(
        &self,
        number: u32,
        command: &[String],
        additions: Additions,
        output: Option<Arc<OwnedFd>>,
        sink: impl FnMut(ProcessEvent) + Send + 'static,
    ) {
        let mut additions = additions;
        additions.extend(self.own_names());
        additions.extend(self.context.groups.additions(&self.child.path));
        self.context.os.launch(Launch {
            program: self.with_limits(commands::helper(&self.child.path, &self.child.plan, command)),
            generation: self.generation.0,
            role: Role::Helper(number),
            additions,
            output,
            descriptors: Vec::new(),
            kill: self.child.plan.stop.kill,
            sink: Box::new(sink),
        });
    }

    /// Allocates a number for a helper that is not part of a step, such as a probe or a reload command.
    pub(in crate::runtime::worker) fn next_helper(&self) -> u32 {
        let mut log = self.lock();
        log.helpers += 1;
        log.helpers
    }

    /// Kills one helper process.
    pub(in crate::runtime::worker) fn kill_helper(&self, number: u32) {
        let (path, generation) = (&self.child.path, self.generation.0);
        self.context.os.signal(path, generation, Role::Helper(number), libc::SIGKILL, Scope::Main);
    }

    pub(super) fn wants_notify(&self) -> bool {
        let watchdog = |health: &Health| matches!(health.check, Check::Watchdog(_));
        self.is_ready_by_word() || self.child.plan.health.as_ref().is_some_and(watchdog)
    }

    /// Subscribes to the generation's sd_notify messages.
    pub(super) fn listen(self: &Arc<WorkerState>) {
        let Some(server) = &self.context.notify else { return };
        let worker = self.clone();
        server.listen(&self.child.path, self.generation.0, move |notice| match notice {
            Notice::Ready => {
                if worker.is_ready_by_word() {
                    worker.holds();
                }
                worker.say(WorkerEvent::Phase(None));
            }
            Notice::Reloading => worker.say(WorkerEvent::Phase(Some("reloading"))),
            Notice::Stopping => worker.say(WorkerEvent::Phase(Some("stopping"))),
            Notice::Status(text) => worker.say(WorkerEvent::Status(text)),
            Notice::Failure(text) => worker.say(WorkerEvent::Cause(text)),
            Notice::MainPid(pid) => worker.follow(pid),
            Notice::Extend(time) => worker.say(WorkerEvent::Extended(time)),
            Notice::Alive => worker.say(WorkerEvent::Life(Life::Alive)),
            Notice::Trigger => worker.say(WorkerEvent::Life(Life::Trigger)),
            Notice::WatchdogEvery(time) => worker.say(WorkerEvent::Life(Life::Every(Some(time)))),
            Notice::WatchdogOff => worker.say(WorkerEvent::Life(Life::Every(None))),
        });
    }

    /// Handles `MAINPID=`, with which the service names another process as its main process.
    fn follow(&self, pid: i32) {
        if self.pid() != Some(pid) && !self.context.os.follow(&self.child.path, self.generation.0, pid) {
            let text = format!("MAINPID={pid} is ignored: the process does not belong to this service");
            self.say(WorkerEvent::MainProcess(text));
        }
    }

    /// Returns how many of the child's processes the OOM killer has killed so far, or `None` if it has no
    /// memory limit.
    pub(super) fn starved(&self) -> Option<u64> {
        self.plan().resources.memory_max?;
        Some(self.context.os.killed_for_memory(&self.child.path).unwrap_or(0))
    }

    /// Reports it if the OOM killer has killed a process of this generation.
    pub(super) fn look_for_starvation(&self, exit: Exit) {
        let now = self.starved();
        let before = self.lock().rare.as_ref().and_then(|rare| rare.starved);
        let more = now.zip(before).is_some_and(|(now, before)| now > before);
        let Some(max) = self.plan().resources.memory_max.filter(|_| more) else { return };
        let max = units::show_size(max);
        self.say(WorkerEvent::Note(
            "out_of_memory",
            format!("killed for exceeding its memory limit: memory_max is {max}"),
        ));
        self.say(WorkerEvent::Cause(match exit {
            Exit::Signal(libc::SIGKILL) => {
                format!("killed by the kernel: out of memory, memory_max {max}")
            }
            _ => format!("after the kernel killed one of its processes: out of memory, memory_max {max}"),
        }));
    }

    fn own_names(&self) -> Additions {
        vec![
            ("WOODWARD_PATH", self.child.path.to_string()),
            ("WOODWARD_GENERATION", self.generation.0.to_string()),
        ]
    }

    /// Returns the `MAINPID` variable for a helper command, or nothing if there is no main process.
    pub(in crate::runtime) fn main_pid(&self) -> Additions {
        self.pid().map(|pid| ("MAINPID", pid.to_string())).into_iter().collect()
    }
}
