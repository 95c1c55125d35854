//! The action and the successor of each step. The steps are described in [`super::super`].
//!
//! A step function returns the next step, or `None` if it has to wait for an event.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Exit, Reason};
use woodward_host::os::{ExitStatus, Hook, Role, Scope, SpawnError, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_model::plan::container::{self, TIDYING, is_internal_hook};
use woodward_model::plan::mounts::disk_released_by;
use woodward_model::plan::mounts::proxy::{UnmountError, cleanup_label, unmount_target};
use woodward_model::plan::outline::{after_stop_timeout, has_after_stop};
use woodward_model::plan::{KillMode, Probe};

use super::{Goal, Helper, Leftovers, MainProcess, Outcome, Readiness, Step, WorkerState};
use crate::command;
use crate::dispatcher::inbox::Input;
use crate::hosts::groups::failed_hooks;
use crate::hosts::groups::pending_hooks::PendingHooks;
use crate::probes::readiness::NotReady;
use crate::worker::{StartError, WorkerEvent, commands, probing};

/// How the client of a container runtime reports a command that got SIGKILL inside the container.
const KILLED_IN_CONTAINER: ExitStatus = ExitStatus::Code(128 + libc::SIGKILL);

impl WorkerState {
    /// Takes steps until one has to wait.
    pub(in crate::worker) fn advance(self: &Arc<WorkerState>) {
        loop {
            let step = self.step();
            #[cfg(test)]
            if std::mem::take(&mut self.lock().panic_next) {
                panic!("a fault in a worker");
            }

            let next = match step {
                Step::Opening => Some(self.step_opening()),
                Step::Listening => self.step_listening(),
                Step::BeforeStartHook(n) => self.step_before_start(n),
                Step::Launching => self.step_launching(),
                Step::AwaitingReady
                | Step::AfterReadyHook(_)
                | Step::Serving
                | Step::StopCommand
                | Step::Signalled => self.step_running(step),
                Step::AwaitingCleanup => self.step_awaiting_cleanup(),
                Step::AfterStopHook(n) => self.step_after_stop(n),
                Step::KillingLeftovers => self.kill_leftovers().then_some(Step::Closing),
                Step::Closing => {
                    if let Some(rare) = &mut self.lock().rare {
                        rare.log_closures.clear();
                    }
                    self.remove_credentials();
                    self.remove_stop_instructions();
                    Some(if self.try_listen_again() {
                        Step::Listening
                    } else {
                        self.step_closing()
                    })
                }
                Step::Finished => None,
            };
            match next {
                Some(next) => self.lock().step = next,
                None => return,
            }
        }
    }

    /// Attributes further output to this generation.
    pub(super) fn step_opening(&self) -> Step {
        if let Some(stream) = &self.child.stream {
            stream.begin(self.generation.0, self.incident.0);
        }
        self.note_step_start();
        if self.child.plan.lazy { Step::Listening } else { Step::BeforeStartHook(0) }
    }

    fn step_before_start(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        if !self.child.plan.before_start.is_empty()
            && self.context.groups.hooks_directory(&self.child.path).is_some()
        {
            self.lock().rare().is_prepared = n > 0;
        }

        let (goal, helper) = self.goal_and_helper();
        // A start that gives way to a `mount` child has its outcome already.
        if goal != Goal::Run || self.lock().outcome.is_some() {
            return Some(self.end_with(Outcome::Ended(Exit::Code(0))));
        }

        if n == 0 && matches!(helper, Helper::Idle) {
            if self.child.lacks_descriptors {
                let error = woodward_host::os::own_process::descriptors::limit_reached();
                return Some(self.end_with(Outcome::Failed(Box::new((&error).into()))));
            }
            if self.must_wait_for_mount() {
                return None;
            }
            if let Err(error) = self.await_previous_run()? {
                return Some(self.end_with(Outcome::Failed(Box::new(error))));
            }
            let environment = match &self.child.plan.environment_refusal {
                Some(why) => Err(why.clone()),
                None => self.read_step_files()?,
            };
            if let Err(why) = environment {
                let source = std::io::Error::other(why);
                let error = SpawnError::Step { step: "environment_file".to_owned(), source };
                return Some(self.end_with(Outcome::Failed(Box::new((&error).into()))));
            }
            if let Err(error) = self.install_credentials()? {
                return Some(self.end_with(Outcome::Failed(Box::new((&error).into()))));
            }
            self.record_hooks(0);
        }

        let hook = self.child.plan.before_start.get(n);
        match (helper, hook) {
            (Helper::Idle, _) if n > 0 && self.must_wait_for_mount() => {
                Some(Step::BeforeStartHook(0))
            }
            (Helper::Idle, None) if !self.has_start_capacity() => None,
            (Helper::Idle, None) => {
                self.launch_main(self.sockets().transpose()?);
                Some(Step::Launching)
            }
            (Helper::Idle, Some(command)) => {
                self.start_step_helper(Hook::BeforeStart(n), command, Vec::new())
            }
            (Helper::Running(_), _) => None,
            (Helper::Finished(end), _) if self.is_result_lost(&end) => {
                Some(Step::BeforeStartHook(n))
            }
            (Helper::Finished(end), hook) => match hook_result("before_start", hook, end) {
                Ok(()) => Some(Step::BeforeStartHook(n + 1)),
                Err(why) => Some(self.end_with(Outcome::Failed(why.into()))),
            },
        }
    }

    fn step_launching(&self) -> Option<Step> {
        let is_unwanted = self.lock().goal > Goal::Run;
        if is_unwanted && self.context.os.withdraw_start(&self.child.path, self.generation.0) {
            let why = "a file system with its program or directories has not responded";
            self.lock().rare().not_ready = Some(NotReady::new(why));
            self.lock().main = MainProcess::NotLaunched;
            return Some(self.end_with(Outcome::Ended(Exit::Code(0))));
        }
        let refused = match &self.lock().main {
            MainProcess::NotLaunched | MainProcess::Launched => return None,
            MainProcess::SpawnFailed(error) => Some(StartError::from(&**error)),
            MainProcess::Running { .. }
            | MainProcess::Task(_)
            | MainProcess::External
            | MainProcess::Exited(_)
            | MainProcess::Emptied(_) => None,
        };
        match refused {
            Some(why) => Some(self.end_with(Outcome::Failed(why.into()))),
            None if self.child.plan.lazy => {
                self.report(WorkerEvent::Status(String::new()));
                Some(Step::Serving)
            }
            None => {
                self.report(WorkerEvent::Started);
                Some(Step::AwaitingReady)
            }
        }
    }

    /// Runs any of the steps in which the main process is expected to be running.
    fn step_running(self: &Arc<WorkerState>, step: Step) -> Option<Step> {
        if let Some(exit) = self.main_exit()
            && step != Step::StopCommand
        {
            self.report_oom_kill(exit);
            return Some(self.end_with(self.failed_mount().unwrap_or(Outcome::Ended(exit))));
        }
        if self.lock().goal > Goal::Run && !matches!(step, Step::StopCommand | Step::Signalled) {
            return Some(self.begin_stop());
        }

        match step {
            Step::AwaitingReady => self.step_awaiting_ready(),
            Step::AfterReadyHook(n) => self.step_after_ready(n),
            Step::StopCommand => self.step_stop_command(),
            _ => None,
        }
    }

    fn step_stop_command(self: &Arc<WorkerState>) -> Option<Step> {
        let goal = self.lock().goal;
        match (self.take_helper(), &self.plan().stop.command) {
            (Helper::Idle, Some(command)) if goal < Goal::Kill && self.main_exit().is_none() => {
                self.start_step_helper(Hook::StopCommand, command, self.main_pid_variable())
            }
            (Helper::Running(_), _) if goal < Goal::Kill => None,
            (Helper::Running(_), command) => {
                let name = hook_name(command.as_ref());
                let why = format!("stop command {name}: killed before it had finished");
                Some(self.fail_stop_command(why))
            }
            // The command runs inside the container, so it is killed when it has stopped that.
            (Helper::Finished(Ok(KILLED_IN_CONTAINER)), _)
                if goal < Goal::Kill && self.child.plan.container.is_some() =>
            {
                Some(self.after_stop_command())
            }
            (Helper::Finished(end), command) => {
                Some(match hook_result("stop command", command.as_ref(), end) {
                    Ok(()) => self.after_stop_command(),
                    Err(why) => self.fail_stop_command(why.text),
                })
            }
            (Helper::Idle, _) => Some(self.send_stop_signal()),
        }
    }

    /// Reports the failure of the stop command, and continues the stop without it.
    fn fail_stop_command(&self, why: String) -> Step {
        if let Some(stream) = &self.child.stream {
            stream.catch_up();
        }
        let is_adopted = self.lock().helpers == 0;
        self.report(WorkerEvent::StopCommandFailed { why, is_adopted });
        self.send_stop_signal()
    }

    fn step_awaiting_ready(self: &Arc<WorkerState>) -> Option<Step> {
        let plan = &self.child.plan;
        if plan.ready.is_none() && plan.external().is_some() {
            return matches!(self.lock().readiness, Readiness::Met)
                .then_some(Step::AfterReadyHook(0));
        }
        if plan.oneshot {
            return Some(Step::Serving);
        }
        let Some(probe) = &plan.ready else { return Some(Step::AfterReadyHook(0)) };
        let mut progress = self.lock();
        match progress.readiness {
            Readiness::Met => {
                drop(progress);
                self.spare_mount_daemons(true);
                Some(Step::AfterReadyHook(0))
            }
            Readiness::Probing(_) => None,
            Readiness::NotProbed => {
                let stamp = progress.rare.as_ref().and_then(|rare| rare.file_stamp);
                let newline = progress.rare.as_mut().and_then(|rare| rare.newline.take());
                progress.readiness =
                    Readiness::Probing(probing::start_readiness_probe(self, probe, stamp, newline));
                None
            }
        }
    }

    fn step_after_ready(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        let plan = &self.child.plan;
        let hook = plan.after_ready.get(n);
        match (self.take_helper(), hook) {
            (Helper::Idle, None) => {
                if plan.ready.is_some() || !plan.after_ready.is_empty() || plan.external().is_some()
                {
                    self.report(WorkerEvent::Ready);
                }
                Some(Step::Serving)
            }
            (Helper::Idle, Some(command)) => {
                self.start_step_helper(Hook::AfterReady(n), command, self.main_pid_variable())
            }
            (Helper::Running(_), _) => None,
            (Helper::Finished(end), _) if self.is_result_lost(&end) => {
                Some(Step::AfterReadyHook(n))
            }
            (Helper::Finished(end), hook) => match hook_result("after_ready", hook, end) {
                Ok(()) => Some(Step::AfterReadyHook(n + 1)),
                Err(why) => {
                    // The start has failed, and a service that was never ready gets no shutdown
                    // timeout.
                    self.kill_processes();
                    Some(self.end_with(Outcome::Failed(why.into())))
                }
            },
        }
    }

    fn begin_stop(self: &Arc<WorkerState>) -> Step {
        self.cancel_readiness_probe();
        self.restore_container_record();

        let goal = self.lock().goal;
        if goal == Goal::Stop {
            self.include_leftovers_in_stop();
        }

        if goal == Goal::Stop && (self.type_stop_input() || self.drain_listener()) {
            return Step::Signalled;
        }
        if goal != Goal::Stop || self.plan().stop.command.is_none() {
            return self.send_stop_signal();
        }
        self.lock().helper = Helper::Idle;
        // A paused service could not react to its stop command.
        self.context.os.signal(
            &self.child.path,
            self.generation.0,
            Role::Main,
            libc::SIGCONT,
            Scope::Main,
        );
        self.context.os.command(&self.child.path, self.generation.0);
        Step::StopCommand
    }

    /// Makes sure that the stop reaches an application whose launcher exits without passing the
    /// signal on.
    pub(super) fn include_leftovers_in_stop(&self) {
        if self.plan().signals_leftovers() {
            self.signal_leftovers();
        }
    }

    /// Gives the processes that the main process leaves the stop signal, instead of killing them.
    pub(super) fn signal_leftovers(&self) {
        let plan = self.plan();
        let inbox = self.context.inbox.clone();
        let generation = self.generation;
        let on_sent = move || {
            inbox.post(Input::WorkerEvent { generation, event: WorkerEvent::LeftoversSignalled })
        };
        self.context.os.stop_leftovers_with(
            &self.child.path,
            generation.0,
            plan.stop.signal,
            on_sent,
        );
    }

    /// Sends the stop signal, or kills the generation if that is the goal.
    pub(super) fn send_stop_signal(&self) -> Step {
        {
            let mut progress = self.lock();
            if let MainProcess::External = progress.main {
                progress.main = super::external::ENDED;
                return Step::Signalled;
            }
            if let MainProcess::Task(task) = &progress.main {
                match progress.goal {
                    // The kill may have been requested before the task existed.
                    Goal::Kill => task.abort(),
                    Goal::Run | Goal::Stop => task.request_stop(),
                }
                return Step::Signalled;
            }
        }
        if self.lock().goal == Goal::Kill {
            // The kill may have been requested before the process existed.
            self.kill_processes();
            self.context.os.command_over(&self.child.path, self.generation.0);
        } else {
            self.lock().is_stop_signal_due = true;
            self.report(WorkerEvent::StopSignalDue);
        }
        Step::Signalled
    }

    /// Sends SIGKILL to the processes that a stop covers.
    pub(super) fn kill_processes(&self) {
        if self.child.plan.kills_as_group() {
            self.context.os.signal_process_group(
                &self.child.path,
                self.generation.0,
                libc::SIGKILL,
            );
        }
        self.context.os.kill(&self.child.path, self.generation.0);
    }

    /// Returns whether the stop signal is due, in which case the caller must deliver it.
    pub(crate) fn take_due_stop_signal(&self) -> bool {
        std::mem::take(&mut self.lock().is_stop_signal_due)
    }

    /// Sends the stop signal that [`WorkerEvent::StopSignalDue`] has announced.
    pub(crate) fn deliver_stop_signal(&self) {
        if !matches!(self.step(), Step::Signalled | Step::AwaitingCleanup) {
            // The service has exited in the meantime, and its hooks must not get the signal.
            return;
        }
        let plan = self.plan();
        let stop = &plan.stop;
        let scope = match stop.kill {
            KillMode::Group => Scope::All,
            KillMode::Mixed | KillMode::Process => Scope::Main,
        };
        let os = &self.context.os;
        let path = &self.child.path;
        let generation = self.generation.0;
        let send = |signal: i32| {
            if plan.stops_as_group() {
                os.signal_process_group(path, generation, signal);
            } else {
                os.signal(path, generation, Role::Main, signal, scope);
            }
        };

        send(stop.signal);
        // A paused process handles the stop signal only when it continues.
        if !matches!(stop.signal, libc::SIGKILL | libc::SIGCONT) {
            send(libc::SIGCONT);
        }
        os.command_over(path, generation);
    }

    /// Lets the keeper forget a finished `after_ready` hook or stop command. Call this when the
    /// state log has the next step.
    pub(crate) fn release_recorded_hook(&self) {
        if matches!(self.step(), Step::Serving | Step::Signalled) {
            self.context.os.release_hook(&self.child.path, self.generation.0);
        }
    }

    /// Stores the outcome, unless there already is one, and returns the step that waits for the
    /// cleanup.
    pub(in crate::worker) fn end_with(&self, outcome: Outcome) -> Step {
        self.cancel_readiness_probe();
        let mut progress = self.lock();
        progress.slow_sockets = None;
        if let Some(rare) = &mut progress.rare {
            rare.mount_wait = None;
        }
        progress.outcome.get_or_insert(outcome);
        Step::AwaitingCleanup
    }

    fn step_awaiting_cleanup(self: &Arc<WorkerState>) -> Option<Step> {
        let gone = match self.lock().main {
            MainProcess::Emptied(_) => true,
            MainProcess::Launched
            | MainProcess::Running { .. }
            | MainProcess::Task(_)
            | MainProcess::External
            | MainProcess::Exited(_) => return None,
            MainProcess::NotLaunched | MainProcess::SpawnFailed(_) => {
                self.child.plan.before_start.is_empty()
            }
        };
        if !gone && !self.kill_leftovers() {
            return None;
        }
        self.close_terminal();
        let mut progress = self.lock();
        progress.helper = Helper::Idle;
        progress.leftovers = Leftovers::Unknown;
        progress.hooks_timed_out = false;
        if progress.goal == Goal::Kill {
            // That kill was meant for the main process. The hooks have their own timeout.
            progress.killed = true;
            progress.goal = Goal::Stop;
        }
        let was_killed_from_outside = progress.goal == Goal::Run
            && matches!(progress.outcome, Some(Outcome::Ended(Exit::Signal(_) | Exit::Unknown)));
        drop(progress);

        if was_killed_from_outside && self.child.plan.mount.is_some() {
            // Only the proxy is gone, and the services still use the disk. In a failover group the
            // unmount stays on record, so it runs if the group stops before the next
            // proxy has started.
            return Some(Step::Closing);
        }
        self.begin_after_stop();
        Some(if self.plan().after_stop.is_empty() { Step::Closing } else { Step::AfterStopHook(0) })
    }

    /// Sets the timeouts of the `after_stop` hooks.
    pub(super) fn begin_after_stop(self: &Arc<WorkerState>) {
        let plan = self.plan();
        let mut progress = self.lock();
        let has_hooks = !plan.after_stop.is_empty();
        let has_internal_hook = plan.after_stop.iter().any(|command| is_internal_hook(command));
        if has_internal_hook || progress.rare.is_some() {
            progress.rare().cleanup_deadline = has_internal_hook.then(|| clock::now() + TIDYING);
            progress.rare().queue_time = Default::default();
        }
        let is_requested = progress.goal > Goal::Run;
        drop(progress);

        if is_requested && has_after_stop(&plan) {
            self.report(WorkerEvent::AfterStopBegan);
        } else if !is_requested && has_hooks {
            self.limit_after_stop(None);
        }
    }

    /// Starts the timeout of the `after_stop` hooks, shortened to `limit`, and returns it.
    pub(crate) fn limit_after_stop(
        self: &Arc<WorkerState>,
        limit: Option<Duration>,
    ) -> Option<Duration> {
        let has_internal_hook =
            self.plan().after_stop.iter().any(|command| is_internal_hook(command));
        let for_container = self.container_stop_time().unwrap_or_default();
        let time = self.shutdown().map(|time| match for_container {
            Duration::ZERO => after_stop_timeout(time),
            _ => after_stop_timeout(time).max(TIDYING).saturating_add(for_container),
        });
        let time = time.into_iter().chain(limit).min()?;
        let time = if has_internal_hook { time.max(TIDYING) } else { time };

        let began = self.lock().lazy.since;
        self.start_hook_timeout(time, began);
        Some(time)
    }

    fn step_after_stop(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        let plan = self.plan();
        // A cleanup with missing variables could do damage.
        let lacks_variables = self.child.plan.environment_refusal.is_some();
        let hook = if lacks_variables { None } else { plan.after_stop.get(n) };
        let (goal, helper) = self.goal_and_helper();
        let is_late = goal == Goal::Kill || self.lock().hooks_timed_out;

        let is_refused = matches!(&helper, Helper::Finished(Err(error)) if matches!(**error, SpawnError::NoRight));
        let has_succeeded = matches!(helper, Helper::Finished(Ok(ExitStatus::Code(0))));
        if is_refused || (self.context.groups.is_expired(&self.child.path) && !has_succeeded) {
            // The remaining hooks stay on record, and the cluster runs them when no process of the
            // group is left.
            return Some(Step::KillingLeftovers);
        }

        if is_late {
            self.spare_mount_daemons(false);
        } else if self.awaits_mount_daemons() {
            return None;
        }
        if let (Helper::Idle, Some(command)) = (&helper, hook)
            && let Some(user) = self.context.disks.in_the_way_of(command)
        {
            // In a failover group the unmount stays on record, and runs when the whole group has
            // stopped.
            let text = format!(
                "{}: {user} is still running on it, and has to stop first",
                cleanup_label(command)
            );
            self.report(WorkerEvent::UnmountFailed(text));
            return Some(Step::KillingLeftovers);
        }

        let has_capacity = self.context.os.start_capacity() > 0;
        // The first arm that matches has precedence.
        let next = match (helper, hook) {
            (_, None) => Some(Step::KillingLeftovers),
            (Helper::Idle, Some(command)) if is_late && !has_capacity => {
                let text = format!(
                    "{}: skipped, because time ran out and too many other processes were being started",
                    cleanup_label(command)
                );
                self.report_failed_cleanup(n, command, text);
                Some(Step::KillingLeftovers)
            }
            (Helper::Running(_), _) if is_late && self.hurry_container_cleanup() => None,
            (Helper::Finished(_), _) if self.take_interrupted_cleanup() => {
                Some(Step::AfterStopHook(n))
            }
            (Helper::Running(_), Some(command)) if is_late => {
                self.report_failed_cleanup(
                    n,
                    command,
                    format!("{}: killed because it timed out", cleanup_label(command)),
                );
                Some(Step::KillingLeftovers)
            }
            (Helper::Running(_), _) => None,
            // Reading the scripts of every queued hook at once would keep the daemon from answering
            // the keeper.
            (Helper::Idle, Some(command)) if has_capacity && !self.close_logs_for(n, command) => {
                None
            }
            (Helper::Idle, Some(command)) => self.start_after_stop_hook(n, command, goal),
            (Helper::Finished(end), Some(command)) => {
                Some(self.finish_after_stop_hook(n, command, end))
            }
        };
        if next == Some(Step::AfterStopHook(1)) && plan.after_stop.len() > 1 {
            self.limit_hooks_after_container();
        }
        match next {
            Some(Step::AfterStopHook(next)) => self.record_hooks(next),
            Some(_) => self.record_hooks(usize::MAX),
            None => {}
        }
        next
    }

    fn start_after_stop_hook(
        self: &Arc<WorkerState>,
        n: usize,
        command: &[String],
        goal: Goal,
    ) -> Option<Step> {
        let progress = self.lock();
        let is_requested = goal > Goal::Run;
        let mut additions = match &progress.outcome {
            Some(end) => {
                commands::exit_variables(&self.child.plan, end, is_requested, progress.killed)
            }
            None => Vec::new(),
        };
        drop(progress);
        additions.extend(self.container_cleanup_variables(n));
        self.start_step_helper(Hook::AfterStop(n), command, additions)
    }

    /// Records the result of the `after_stop` hook `n`, and returns the next step.
    fn finish_after_stop_hook(
        self: &Arc<WorkerState>,
        n: usize,
        command: &Vec<String>,
        end: Result<ExitStatus, Box<SpawnError>>,
    ) -> Step {
        let is_unmount = unmount_target(command).is_some();
        if let Err(why) = cleanup_result(command, end, self.take_mount_failure()) {
            self.report_failed_cleanup(n, command, why);
            // The hooks of a disk could take the device away from under its file system.
            return if is_unmount { Step::KillingLeftovers } else { Step::AfterStopHook(n + 1) };
        }
        if is_unmount {
            self.finish_unmount();
        }
        if let Some(run) = self.context.groups.hooks_directory(&self.child.path) {
            failed_hooks::record_success(run, &self.child.path, n);
        }
        Step::AfterStopHook(n + 1)
    }

    fn report_failed_cleanup(&self, hook: usize, command: &[String], why: String) {
        // A hook that undoes `before_start` is likely to fail if none of those hooks has succeeded.
        // A one-shot that has finished by itself keeps nothing that the next node needs.
        let progress = self.lock();
        let is_prepared = progress.rare.as_ref().is_some_and(|rare| rare.is_prepared);
        let counts = (is_prepared || !matches!(progress.main, MainProcess::NotLaunched))
            && (progress.goal > Goal::Run || !self.child.plan.oneshot);
        drop(progress);

        if counts && let Some(run) = self.context.groups.hooks_directory(&self.child.path) {
            let disk = disk_released_by(command);
            failed_hooks::record_failure(run, &self.child.path, hook, &why, disk);
        }
        self.report(match unmount_target(command) {
            Some(_) => WorkerEvent::UnmountFailed(why),
            None => WorkerEvent::Note(EventKind::HookFailed, why),
        });
    }

    /// Records that the `after_stop` hooks from index `first` on have yet to run, if the service
    /// depends on a lease or on an embedding program.
    pub(super) fn record_hooks(&self, first: usize) {
        self.save_stop_instructions(first);

        let groups = &self.context.groups;
        let Some(run) = groups.hooks_directory(&self.child.path) else { return };
        let plan = self.plan();
        // Internal hooks are left out. They remove a container or stop a unit, which the next start
        // does too.
        let commands =
            plan.after_stop.iter().skip(first).filter(|command| !is_internal_hook(command));
        let variables = groups.variables(&self.child.path).into_iter();
        let hooks = PendingHooks {
            path: self.child.path.to_string(),
            generation: self.generation.0,
            commands: commands.cloned().collect(),
            environment: self.child.plan.environment.to_vec(),
            group_variables: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            shutdown: self.shutdown(),
        };
        hooks.save(run);
    }

    /// Kills the processes that hooks left behind. Returns `true` once they are gone.
    fn kill_leftovers(self: &Arc<WorkerState>) -> bool {
        let mut progress = self.lock();
        match progress.leftovers {
            Leftovers::Gone => return true,
            Leftovers::BeingKilled => return false,
            Leftovers::Unknown => progress.leftovers = Leftovers::BeingKilled,
        }
        drop(progress);
        let worker = self.clone();
        let done = Box::new(move || worker.update(|progress| progress.leftovers = Leftovers::Gone));
        self.context.os.clear(&self.child.path, self.generation.0, done);
        false
    }

    fn step_closing(&self) -> Step {
        self.note_step_end();
        self.report_surviving_container();
        if let Some(stream) = &self.child.stream {
            stream.end();
            stream.close_files();
        }
        if self.wants_notify()
            && let Some(server) = &self.context.notify
        {
            server.mute(&self.child.path);
        }
        if let Some(Probe::Fd(_)) = self.child.plan.ready {
            self.context.os.drop_kept(&self.newline_name());
        }
        let (outcome, is_start_reported) = {
            let mut progress = self.lock();
            (progress.outcome.take(), progress.lazy.start_reported)
        };
        self.report(match outcome {
            // A lazy service already counts as started, so a failed start is reported as an exit.
            Some(Outcome::Failed(why)) if is_start_reported => {
                self.report(WorkerEvent::ExitCause(why.text));
                WorkerEvent::Ended(Exit::Reason(Reason::FailedStart))
            }
            Some(Outcome::Failed(why)) => WorkerEvent::Failed(*why),
            Some(Outcome::Ended(exit)) => WorkerEvent::Ended(exit),
            None => WorkerEvent::Ended(Exit::Unknown),
        });
        Step::Finished
    }

    fn cancel_readiness_probe(&self) {
        if let Readiness::Probing(Some(task)) = &self.lock().readiness {
            task.abort();
        }
    }

    fn main_exit(&self) -> Option<Exit> {
        match self.lock().main {
            MainProcess::Exited(exit) | MainProcess::Emptied(exit) => Some(exit),
            _ => None,
        }
    }

    /// Returns whether an adopted hook has exited without a known status, as it can after the death
    /// of a keeper. It then runs again, because a start must not fail for that.
    fn is_result_lost(&self, end: &Result<ExitStatus, Box<SpawnError>>) -> bool {
        matches!(end, Ok(ExitStatus::Unknown)) && self.lock().helpers == 0
    }

    fn goal_and_helper(&self) -> (Goal, Helper) {
        let goal = self.lock().goal;
        (goal, self.take_helper())
    }

    /// Returns the state of the helper process, such as a hook. Taking its result makes the helper
    /// idle again.
    fn take_helper(&self) -> Helper {
        let mut progress = self.lock();
        match progress.helper {
            Helper::Idle => Helper::Idle,
            Helper::Running(number) => Helper::Running(number),
            Helper::Finished(_) => std::mem::replace(&mut progress.helper, Helper::Idle),
        }
    }
}

/// Like [`hook_result`] for an `after_stop` hook, which may be the unmount of a `mount` child.
/// `users` is its clause about what uses the disk.
fn cleanup_result(
    hook: &Vec<String>,
    end: Result<ExitStatus, Box<SpawnError>>,
    users: Option<String>,
) -> Result<(), String> {
    if let Ok(ExitStatus::Code(status)) = end
        && let Some(error) = UnmountError::of(hook, status)
    {
        let users = users.map(|clause| format!("; {clause}")).unwrap_or_default();
        return Err(format!("{}: {error}{users}", cleanup_label(hook)));
    }
    if let Ok(status) = end
        && status != ExitStatus::Code(0)
        && container::is_cleanup(hook)
    {
        return Err(format!(
            "{}: {}",
            cleanup_label(hook),
            format::exit(command::to_engine_exit(status))
        ));
    }
    hook_result("after_stop", Some(hook), end).map_err(|error| error.text)
}

/// Returns the program of a hook, for messages.
fn hook_name(hook: Option<&Vec<String>>) -> &str {
    hook.and_then(|command| container::inside(command).first()).map_or("", String::as_str)
}

/// Converts the exit of a hook into a result. The error reads like `before_start mkfifo: exit 1`.
fn hook_result(
    which: &str,
    hook: Option<&Vec<String>>,
    end: Result<ExitStatus, Box<SpawnError>>,
) -> Result<(), StartError> {
    let name = hook_name(hook);
    match end {
        Ok(ExitStatus::Code(0)) => Ok(()),
        Ok(status) => {
            Err(format!("{which} {name}: {}", format::exit(command::to_engine_exit(status))).into())
        }
        Err(error) => {
            let StartError { text, short, .. } = StartError::from(&*error);
            let text = format!("{which} {text}");
            let short = format!("{which} {short}");
            Err(StartError { text, short, status: None })
        }
    }
}
