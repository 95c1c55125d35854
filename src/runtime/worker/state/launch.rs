//! Starts the main process, hooks and probes of a generation, and handles their events and
//! sd_notify messages.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use tokio::net::unix::pipe;
use woodward_engine::Exit;
use woodward_host::os::channels::notify::Notice;
use woodward_host::os::own_process::locale;
use woodward_host::os::{Hook, Launch, ProcessEvent, Program, Role, Scope, SpawnError, clock};
use woodward_host::record::Stream;
use woodward_model::plan::container::{ENGINE_LOST, OUT_OF_MEMORY, PULLING, WAITING};
use woodward_model::plan::mounts::cleanup_directory;
use woodward_model::plan::{Check, Health, Output, Probe};

use super::{Helper, MainProcess, Step, WorkerState};
use crate::command;
use crate::probes::health::WatchdogMessage;
use crate::worker::WorkerEvent;
use crate::worker::commands::{self, ExtraVariables};
use crate::worker::listening::Descriptors;

impl WorkerState {
    /// Starts the main process with the result of [`WorkerState::sockets`].
    pub(super) fn launch_main(
        self: &Arc<WorkerState>,
        sockets: Result<(Descriptors, ExtraVariables), SpawnError>,
    ) {
        let plan = &self.child.plan;
        if plan.external().is_some() {
            let mut progress = self.lock();
            // The provider's life may have ended while this start was queued.
            if matches!(progress.main, MainProcess::NotLaunched) {
                progress.main = MainProcess::External;
            }
            return;
        }

        if let Some(error) = self.context.faults.injected_start_error(&self.child.path) {
            self.lock().main = MainProcess::SpawnFailed(error.into());
            return;
        }
        if let Some(task) = self.context.tasks.get(&self.child.path) {
            return self.launch_task(task);
        }

        let kills = self.oom_kills();
        self.lock().set_oom_baseline(kills);

        let mut additions = self.identity_variables();
        let (mut descriptors, of_sockets) = match sockets {
            Ok(sockets) => sockets,
            Err(error) => {
                self.lock().main = MainProcess::SpawnFailed(error.into());
                return;
            }
        };
        additions.extend(of_sockets);
        additions.extend(self.wrapper_variables());
        additions.extend(self.context.groups.variables(&self.child.path));

        if let Some(server) = &self.context.notify
            && self.wants_notify()
        {
            self.listen_for_notify();
            additions.push(("NOTIFY_SOCKET", server.address_for(plan)));
        }
        if let Some(Check::Watchdog(time)) = plan.health.as_ref().map(|health| &health.check) {
            additions.push(("WATCHDOG_USEC", time.as_micros().to_string()));
        }

        if let Some(Probe::Fd(number)) = &plan.ready {
            match self.newline_pipe() {
                Ok(writer) => descriptors.push((*number, Arc::new(writer))),
                Err(source) => {
                    return self.fail_launch(format!("pipe for descriptor {number}"), source);
                }
            }
        }

        let output = if plan.console.is_some() {
            let terminal = match self.open_terminal() {
                Ok(terminal) => terminal,
                Err(source) => return self.fail_launch("pseudo-terminal", source),
            };
            descriptors.push((libc::STDIN_FILENO, terminal.clone()));
            Some(terminal)
        } else {
            descriptors.extend(self.error_descriptor());
            match self.open_output(&mut descriptors) {
                Ok(output) => output,
                Err(source) => return self.fail_launch("pipes for events", source),
            }
        };

        let mut program = self.up_to_date(self.child.program(self.first));
        if plan.supervisord.is_some() {
            let program = Arc::make_mut(&mut program);
            program.identity.ignored_signals = self.context.supervisord.ignored_signals();
            locale::coerce(&mut program.environment);
        }

        self.lock().main = MainProcess::Launched;
        self.context.os.launch(Launch {
            program,
            generation: self.generation.0,
            role: Role::Main,
            additions,
            output,
            descriptors,
            kill: plan.kill_mode(),
            sink: self.main_sink(),
        });
    }

    /// Creates the pipe of an `fd` probe and returns the service's end. That end is also open for
    /// reading, so that the service never gets SIGPIPE when no daemon is reading.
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

    /// Returns the read end of the `fd` probe's pipe, which the keeper has held since an earlier
    /// daemon created it.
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
                worker.context.supervisord.set_pid(&worker.child.path, worker.generation.0, pid);
                if worker.pid().is_some_and(|former| former != pid) {
                    let text =
                        format!("pid {pid} is its main process now, as reported by the service");
                    worker.report(WorkerEvent::MainProcess(text));
                } else {
                    worker.context.faults.on_started(&worker.child.path, worker.generation.0);
                }
                worker.follow_limits();
            }

            if let ProcessEvent::Exited(woodward_host::os::ExitStatus::Signal(signal)) = event
                && woodward_host::os::process::core_dump::dumps_core(signal)
                && let Some(pid) = worker.pid()
            {
                worker.report(WorkerEvent::Crashed { pid, signal });
            }

            if let ProcessEvent::Exited(status) = event {
                worker.await_rest_of_run(command::to_engine_exit(status));
            }

            worker.update(|progress| {
                let before = std::mem::replace(&mut progress.main, MainProcess::NotLaunched);
                progress.main = match (event, before) {
                    (ProcessEvent::Started { pid }, _) => MainProcess::Running { pid },
                    (ProcessEvent::Failed(error), _) => MainProcess::SpawnFailed(error.into()),
                    (ProcessEvent::Exited(status), _) => {
                        MainProcess::Exited(command::to_engine_exit(status))
                    }
                    (ProcessEvent::Emptied, MainProcess::Exited(exit)) => {
                        MainProcess::Emptied(exit)
                    }
                    (ProcessEvent::Emptied, _) => MainProcess::Emptied(Exit::Unknown),
                };
            });
        })
    }

    /// Returns whether the keeper has capacity for another start. If not, the worker is queued and
    /// repeats its step later.
    pub(super) fn has_start_capacity(&self) -> bool {
        let has_room = self.context.os.start_capacity() > 0;
        if !has_room {
            self.report(WorkerEvent::KeeperBusy(clock::now()));
        }
        has_room
    }

    /// Starts a hook or stop command if the keeper has capacity. Its result arrives in
    /// `Progress::helper`. Always returns `None`, because the step must wait.
    pub(super) fn start_step_helper(
        self: &Arc<WorkerState>,
        hook: Hook,
        command: &[String],
        mut additions: ExtraVariables,
    ) -> Option<Step> {
        let must_wait = !self.has_start_capacity();
        let number = {
            let mut progress = self.lock();
            if matches!(progress.step, Step::AfterStopHook(_))
                && (must_wait || progress.rare.is_some())
            {
                progress.rare().queue_time.set_waiting(must_wait);
            }
            if must_wait {
                return None;
            }
            let serial = progress.next_helper();
            let number = hook.number(&self.child.path, serial).unwrap_or(serial);
            progress.helper = Helper::Running(number);
            number
        };
        additions.extend(self.prepare_unmount(command));
        self.launch_helper(
            number,
            command,
            additions,
            self.log_pipe(),
            self.step_helper_sink(number),
        );
        None
    }

    /// Returns the callback that receives the events of the hook or stop command with this number.
    pub(super) fn step_helper_sink(
        self: &Arc<WorkerState>,
        number: u32,
    ) -> Box<dyn FnMut(ProcessEvent) + Send> {
        let worker = self.clone();
        let requested = clock::now();
        Box::new(move |event| {
            if let ProcessEvent::Started { .. } = event {
                return worker.refund_launch_time(number, clock::now().since(requested));
            }
            worker.update(|progress| {
                if !matches!(progress.helper, Helper::Running(current) if current == number) {
                    return;
                }
                match event {
                    ProcessEvent::Failed(error) => {
                        progress.helper = Helper::Finished(Err(error.into()))
                    }
                    ProcessEvent::Exited(status) => progress.helper = Helper::Finished(Ok(status)),
                    ProcessEvent::Started { .. } | ProcessEvent::Emptied => {}
                }
            });
        })
    }

    /// Gives a program the latest resource limits, which may have changed since the generation
    /// started, and the variables that one-shots have written.
    fn up_to_date(&self, mut program: Arc<Program>) -> Arc<Program> {
        let limits = self.plan().cgroup_limits();
        if program.resources != limits {
            Arc::make_mut(&mut program).resources = limits;
        }
        if let Some(Ok(variables)) = self.step_variables.get().map(|read| &**read) {
            Arc::make_mut(&mut program).environment = variables.clone();
        }
        program
    }

    /// Gives the helpers of an adopted generation the variables that its process has inherited
    /// beyond its plan. A probe or a stop command may need them to reach that process.
    pub(crate) fn keep_inherited(&self, variables: BTreeMap<String, String>) {
        if !variables.is_empty() {
            self.lock().rare().inherited = variables;
        }
    }

    /// Returns `planned` with the variables of [`WorkerState::keep_inherited`], if there are any.
    fn with_inherited(&self, planned: &[(String, String)]) -> Option<Vec<(String, String)>> {
        let mut all = self.lock().rare.as_ref()?.inherited.clone();
        if all.is_empty() {
            return None;
        }
        all.extend(planned.iter().cloned());
        Some(all.into_iter().collect())
    }

    /// Returns the pipe for the output of a failed probe, which is a diagnostic like the service's
    /// own standard error.
    pub(in crate::worker) fn diagnostics_pipe(&self) -> Option<Arc<OwnedFd>> {
        match self.child.plan.error_output {
            Some(_) => self.child.stream.as_ref().and_then(Stream::errors),
            None => self.log_pipe(),
        }
    }

    /// Returns the pipe that leads to the service's log, if its output is captured.
    pub(in crate::worker) fn log_pipe(&self) -> Option<Arc<OwnedFd>> {
        self.child.stream.as_ref().and_then(Stream::writer)
    }

    /// Returns the standard error of the service's processes, unless it is the same as their
    /// standard output.
    fn error_descriptor(&self) -> Option<(i32, Arc<OwnedFd>)> {
        if let Some(pipe) = self.child.stream.as_ref().and_then(Stream::errors) {
            return Some((libc::STDERR_FILENO, pipe));
        }
        if self.child.plan.error_output.as_ref()?.output != Output::Null {
            return None;
        }
        let null = OpenOptions::new().write(true).open("/dev/null").ok()?;
        Some((libc::STDERR_FILENO, Arc::new(null.into())))
    }

    /// Marks the main process as not started, because `step` of its preparation has failed.
    fn fail_launch(&self, step: impl Into<String>, source: std::io::Error) {
        self.lock().main =
            MainProcess::SpawnFailed(SpawnError::Step { step: step.into(), source }.into());
    }

    /// Runs `command` as helper `number` of this generation.
    pub(in crate::worker) fn launch_helper(
        &self,
        number: u32,
        command: &[String],
        additions: ExtraVariables,
        output: Option<Arc<OwnedFd>>,
        sink: impl FnMut(ProcessEvent) + Send + 'static,
    ) {
        self.context.os.launch(self.helper_launch(number, command, additions, output, sink));
    }

    /// Returns the request that starts `command` as helper `number` of this generation.
    pub(in crate::worker) fn helper_launch(
        &self,
        number: u32,
        command: &[String],
        additions: ExtraVariables,
        output: Option<Arc<OwnedFd>>,
        sink: impl FnMut(ProcessEvent) + Send + 'static,
    ) -> Launch {
        // A helper that writes to the service's log follows `stderr`. A probe has a pipe of its
        // own.
        let follows_stderr = self.child.plan.error_output.is_some()
            && output.as_ref().map(Arc::as_ptr) == self.log_pipe().as_ref().map(Arc::as_ptr);
        let mut descriptors = Vec::new();
        if follows_stderr && let Some(errors) = self.error_descriptor() {
            descriptors.push(errors);
        }
        let mut additions = additions;
        additions.extend(self.identity_variables());
        additions.extend(self.context.groups.variables(&self.child.path));

        let mut program =
            self.up_to_date(commands::helper(&self.child.path, &self.child.plan, command));
        if let Some(variables) = self.with_inherited(&program.environment) {
            Arc::make_mut(&mut program).environment = Arc::new(variables);
        }
        if matches!(self.step(), Step::AfterStopHook(_)) {
            Arc::make_mut(&mut program).working_directory = cleanup_directory(&self.plan());
        }

        Launch {
            program,
            generation: self.generation.0,
            role: Role::Helper(number),
            additions,
            output,
            descriptors,
            kill: self.child.plan.kill_mode(),
            sink: Box::new(sink),
        }
    }

    /// Allocates a number for a helper that is not part of a step, such as a probe or a reload
    /// command.
    pub(in crate::worker) fn next_helper(&self) -> u32 {
        self.lock().next_helper()
    }

    /// Kills one helper process.
    pub(in crate::worker) fn kill_helper(&self, number: u32) {
        let path = &self.child.path;
        let generation = self.generation.0;
        self.context.os.signal(path, generation, Role::Helper(number), libc::SIGKILL, Scope::Main);
    }

    pub(super) fn wants_notify(&self) -> bool {
        let watchdog = |health: &Health| matches!(health.check, Check::Watchdog(_));
        self.uses_notify_readiness()
            || self.child.plan.container.is_some()
            || self.child.plan.busy.as_ref().is_some_and(|busy| busy.is_notified())
            || self.child.plan.health.as_ref().is_some_and(watchdog)
    }

    /// Subscribes to the generation's sd_notify messages.
    pub(super) fn listen_for_notify(self: &Arc<WorkerState>) {
        let Some(server) = &self.context.notify else { return };

        let worker = self.clone();
        let is_container = self.child.plan.container.is_some();
        let mut is_delayed = false;
        server.listen(&self.child.path, self.generation.0, move |notice| match notice {
            Notice::Ready => {
                worker.note_running_container();
                if worker.uses_notify_readiness() {
                    worker.mark_ready();
                }
                worker.report(WorkerEvent::Phase(None));
            }
            Notice::Reloading => worker.report(WorkerEvent::Phase(Some("reloading"))),
            Notice::Stopping => worker.report(WorkerEvent::Phase(Some("stopping"))),
            Notice::Status(text) => {
                is_delayed =
                    is_container && (text.starts_with(PULLING) || text.starts_with(WAITING));
                worker.note_wrapper_status(&text);
                worker.report(WorkerEvent::Status(
                    woodward_model::util::secrets::collection::hide_output(&text),
                ));
            }
            Notice::Extend(_) if is_delayed => worker.report(WorkerEvent::StartDelayed),
            Notice::Failure(text) if is_container && text == OUT_OF_MEMORY => {
                worker.lock().rare().has_container_oom_kill = true;
            }
            Notice::Failure(text)
                if worker.child.plan.is_docker_container() && text == ENGINE_LOST =>
            {
                worker.report(WorkerEvent::DockerLost);
            }
            Notice::Failure(text) if worker.child.plan.mount.is_some() => {
                worker.note_mount_failure(text)
            }
            Notice::Failure(text) => worker.report(WorkerEvent::ExitCause(text)),
            Notice::MainPid(pid) => worker.change_main_pid(pid),
            Notice::Extend(time) => worker.report(WorkerEvent::Extended(time)),
            Notice::Alive => worker.report(WorkerEvent::Watchdog(WatchdogMessage::Alive)),
            Notice::Trigger => worker.report(WorkerEvent::Watchdog(WatchdogMessage::Trigger)),
            Notice::WatchdogEvery(time) => {
                worker.report(WorkerEvent::Watchdog(WatchdogMessage::Interval(Some(time))))
            }
            Notice::WatchdogOff => {
                worker.report(WorkerEvent::Watchdog(WatchdogMessage::Interval(None)))
            }
        });

        if self.child.plan.busy.is_some() {
            let worker = self.clone();
            server.listen_for_busy(&self.child.path, move |is_busy| {
                worker.report(WorkerEvent::BusyNotified(is_busy))
            });
        }
    }

    /// Handles `MAINPID=`, with which the service names another process as its main process.
    fn change_main_pid(&self, pid: i32) {
        if self.pid() != Some(pid)
            && !self.context.os.follow(&self.child.path, self.generation.0, pid)
        {
            let text =
                format!("MAINPID={pid} is ignored: the process does not belong to this service");
            self.report(WorkerEvent::MainProcess(text));
        }
    }

    pub(super) fn identity_variables(&self) -> ExtraVariables {
        let mut variables = vec![
            ("WOODWARD_PATH", self.child.path.to_string()),
            ("WOODWARD_GENERATION", self.generation.0.to_string()),
        ];
        variables.extend(self.credentials_variable());
        variables
    }

    /// Returns the `MAINPID` variable for a helper command, or nothing if there is no main process.
    pub(crate) fn main_pid_variable(&self) -> ExtraVariables {
        match self.pid() {
            Some(pid) => vec![("MAINPID", pid.to_string())],
            None => Vec::new(),
        }
    }
}
