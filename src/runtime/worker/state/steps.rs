//! The action and the successor of each step. The steps are described in [`super::super`].
//!
//! A step function returns the next step, or `None` if it has to wait for an event.

use std::sync::Arc;

use woodward_engine::{Exit, Reason};

use super::{Aim, Helper, Left, Main, Outcome, Proof, Step, WorkerState, is_own};
use crate::os::{ExitStatus, Role, Scope, SpawnError, clock};
use crate::plan::container::TIDYING;
use crate::plan::{KillMode, Probe};
use crate::record::format;
use crate::runtime::command;
use crate::runtime::groups::pending_hooks::PendingHooks;
use crate::runtime::worker::{StartError, WorkerEvent, commands, probing};

impl WorkerState {
    /// Takes steps until one has to wait.
    pub(in crate::runtime::worker) fn advance(self: &Arc<WorkerState>) {
        loop {
            let step = self.step();
            #[cfg(test)]
            if std::mem::take(&mut self.lock().panic_next) {
                panic!("a fault in a worker");
            }
            let next = match step {
                Step::Opening => Some(self.open()),
                Step::Listening => self.listening(),
                Step::Before(n) => self.before(n),
                Step::Launching => self.launching(),
                Step::Proving | Step::Greeting(_) | Step::Serving | Step::Commanding | Step::Signalled => {
                    self.living(step)
                }
                Step::Clearing => self.clearing(),
                Step::After(n) => self.after(n),
                Step::Sweeping => self.sweep().then_some(Step::Closing),
                Step::Closing if self.rests() => Some(Step::Listening),
                Step::Closing => Some(self.close()),
                Step::Over => None,
            };
            match next {
                Some(next) => self.lock().step = next,
                None => return,
            }
        }
    }

    /// Attributes further output to this generation.
    pub(super) fn open(&self) -> Step {
        if let Some(stream) = &self.child.stream {
            stream.begin(self.generation.0, self.incident.0);
        }
        if self.child.plan.lazy { Step::Listening } else { Step::Before(0) }
    }

    fn before(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        let (aim, helper) = self.aim_and_helper();
        if aim != Aim::Run {
            return Some(self.ends(Outcome::Ended(Exit::Code(0))));
        }
        if n == 0 && matches!(helper, Helper::Idle) {
            self.record_hooks(0);
        }
        let hook = self.child.plan.before_start.get(n);
        match (helper, hook) {
            (Helper::Idle, None) if !self.finds_room() => None,
            (Helper::Idle, None) => {
                self.launch_main(self.sockets().transpose()?);
                Some(Step::Launching)
            }
            (Helper::Idle, Some(command)) => self.help(command, Vec::new()),
            (Helper::Running(_), _) => None,
            (Helper::Over(end), hook) => match verdict("before_start", hook, end) {
                Ok(()) => Some(Step::Before(n + 1)),
                Err(why) => Some(self.ends(Outcome::Failed(why.into()))),
            },
        }
    }

    fn launching(&self) -> Option<Step> {
        let is_unwanted = self.lock().aim > Aim::Run;
        if is_unwanted && self.context.os.withdraw_start(&self.child.path, self.generation.0) {
            self.lock().main = Main::NotYet;
            return Some(self.ends(Outcome::Ended(Exit::Code(0))));
        }
        let refused = match &self.lock().main {
            Main::NotYet | Main::Launched => return None,
            Main::Refused(error) => Some(StartError::from(&**error)),
            Main::Running { .. } | Main::Task(_) | Main::Exited(_) | Main::Emptied(_) => None,
        };
        match refused {
            Some(why) => Some(self.ends(Outcome::Failed(why.into()))),
            None if self.child.plan.lazy => {
                self.say(WorkerEvent::Status(String::new()));
                Some(Step::Serving)
            }
            None => {
                self.say(WorkerEvent::Started);
                Some(Step::Proving)
            }
        }
    }

    /// Runs any of the steps in which the main process is expected to be running.
    fn living(self: &Arc<WorkerState>, step: Step) -> Option<Step> {
        if let Some(exit) = self.ended().filter(|_| step != Step::Commanding) {
            self.look_for_starvation(exit);
            return Some(self.ends(Outcome::Ended(exit)));
        }
        if self.lock().aim > Aim::Run && !matches!(step, Step::Commanding | Step::Signalled) {
            return Some(self.stop());
        }
        match step {
            Step::Proving => self.prove(),
            Step::Greeting(n) => self.greet(n),
            Step::Commanding => {
                let aim = self.lock().aim;
                match (self.take_helper(), &self.plan().stop.command) {
                    (Helper::Idle, Some(command)) if aim < Aim::Kill && self.ended().is_none() => {
                        self.help(command, self.main_pid())
                    }
                    (Helper::Running(_), _) if aim < Aim::Kill => None,
                    (Helper::Over(end), command) => {
                        if let Err(why) = verdict("stop command", command.as_ref(), end) {
                            self.say(WorkerEvent::Note("hook_failed", why.text));
                        }
                        Some(self.signal())
                    }
                    _ => Some(self.signal()),
                }
            }
            _ => None,
        }
    }

    fn prove(self: &Arc<WorkerState>) -> Option<Step> {
        let plan = &self.child.plan;
        let Some(probe) = plan.ready.as_ref().filter(|_| !plan.oneshot) else {
            return Some(if plan.oneshot { Step::Serving } else { Step::Greeting(0) });
        };
        let mut log = self.lock();
        match log.proof {
            Proof::Holds => Some(Step::Greeting(0)),
            Proof::Sought(_) => None,
            Proof::Wanted => {
                let mark = log.rare.as_ref().and_then(|rare| rare.mark);
                let newline = log.rare.as_mut().and_then(|rare| rare.newline.take());
                log.proof = Proof::Sought(probing::seek(self, probe, mark, newline));
                None
            }
        }
    }

    fn greet(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        let plan = &self.child.plan;
        let hook = plan.after_ready.get(n);
        match (self.take_helper(), hook) {
            (Helper::Idle, None) => {
                if plan.ready.is_some() || !plan.after_ready.is_empty() {
                    self.say(WorkerEvent::Ready);
                }
                Some(Step::Serving)
            }
            (Helper::Idle, Some(command)) => self.help(command, self.main_pid()),
            (Helper::Running(_), _) => None,
            (Helper::Over(end), hook) => match verdict("after_ready", hook, end) {
                Ok(()) => Some(Step::Greeting(n + 1)),
                Err(why) => {
                    // The start has failed, and a service that was never ready gets no shutdown timeout.
                    self.context.os.kill(&self.child.path, self.generation.0);
                    Some(self.ends(Outcome::Failed(why.into())))
                }
            },
        }
    }

    fn stop(self: &Arc<WorkerState>) -> Step {
        self.seek_no_more();
        let aim = self.lock().aim;
        if aim != Aim::Stop || self.plan().stop.command.is_none() {
            return self.signal();
        }
        self.lock().helper = Helper::Idle;
        // A paused service could not react to its stop command.
        self.context.os.signal(&self.child.path, self.generation.0, Role::Main, libc::SIGCONT, Scope::Main);
        self.context.os.command(&self.child.path, self.generation.0);
        Step::Commanding
    }

    /// Sends the stop signal, or kills the generation if that is the goal.
    pub(super) fn signal(&self) -> Step {
        {
            let log = self.lock();
            if let Main::Task(task) = &log.main {
                match log.aim {
                    // The kill may have been requested before the task existed.
                    Aim::Kill => task.pull(),
                    Aim::Run | Aim::Stop => task.ask(),
                }
                return Step::Signalled;
            }
        }
        let plan = self.plan();
        let stop = &plan.stop;
        let scope = match stop.kill {
            KillMode::Group => Scope::All,
            KillMode::Mixed | KillMode::Process => Scope::Main,
        };
        let (os, path, generation) = (&self.context.os, &self.child.path, self.generation.0);
        match self.lock().aim {
            // The kill may have been requested before the process existed.
            Aim::Kill => os.kill(path, generation),
            Aim::Run | Aim::Stop => {
                os.signal(path, generation, Role::Main, stop.signal, scope);
                // A paused process handles the stop signal only when it continues.
                if !matches!(stop.signal, libc::SIGKILL | libc::SIGCONT) {
                    os.signal(path, generation, Role::Main, libc::SIGCONT, scope);
                }
            }
        }
        os.command_over(path, generation);
        Step::Signalled
    }

    /// Stores the outcome, unless there already is one, and returns the step that waits for the cleanup.
    pub(in crate::runtime::worker) fn ends(&self, outcome: Outcome) -> Step {
        self.seek_no_more();
        let mut log = self.lock();
        log.slow_sockets = None;
        log.outcome.get_or_insert(outcome);
        Step::Clearing
    }

    fn clearing(self: &Arc<WorkerState>) -> Option<Step> {
        let gone = match self.lock().main {
            Main::Emptied(_) => true,
            Main::Launched | Main::Running { .. } | Main::Task(_) | Main::Exited(_) => return None,
            Main::NotYet | Main::Refused(_) => self.child.plan.before_start.is_empty(),
        };
        if !gone && !self.sweep() {
            return None;
        }
        let mut log = self.lock();
        log.helper = Helper::Idle;
        log.left = Left::Unknown;
        log.overdue = false;
        if log.aim == Aim::Kill {
            // That kill was meant for the main process. The hooks may run until the kill is repeated.
            log.killed = true;
            log.aim = Aim::Stop;
        }
        let plan = self.plan();
        let hooks = !plan.after_stop.is_empty();
        let own = plan.after_stop.iter().any(|command| is_own(command));
        if own || log.rare.is_some() {
            log.rare().tidies_until = own.then(|| clock::now() + TIDYING);
        }
        if let (Aim::Run, true, Some(time)) = (log.aim, hooks, self.child.shutdown) {
            let time = if own { time.max(TIDYING) } else { time };
            let (worker, began) = (Arc::downgrade(self), log.lazy.since);
            tokio::spawn(async move {
                tokio::time::sleep(time).await;
                if let Some(worker) = worker.upgrade() {
                    worker.record(|log| {
                        // A lazy service may have run again in the meantime, and its later hooks have their
                        // own timeout.
                        log.overdue |= matches!(log.step, Step::After(_)) && log.lazy.since == began;
                    });
                }
            });
        }
        Some(if hooks { Step::After(0) } else { Step::Closing })
    }

    fn after(self: &Arc<WorkerState>, n: usize) -> Option<Step> {
        let plan = self.plan();
        let hook = plan.after_stop.get(n);
        let (aim, helper) = self.aim_and_helper();
        let is_late = aim == Aim::Kill || self.lock().overdue;
        let is_refused =
            matches!(&helper, Helper::Over(Err(error)) if matches!(**error, SpawnError::NoRight));
        let has_succeeded = matches!(helper, Helper::Over(Ok(ExitStatus::Code(0))));
        if is_refused || (self.context.groups.is_expired(&self.child.path) && !has_succeeded) {
            // The remaining hooks stay on record, and the cluster runs them when no process of the group is left.
            return Some(Step::Sweeping);
        }
        let next = match (helper, hook) {
            (_, None) => Some(Step::Sweeping),
            (Helper::Idle, Some(command)) if is_late && self.context.os.room_for_starts() == 0 => {
                let text = format!("after_stop {}: not run, too many others were being started", command[0]);
                self.say(WorkerEvent::Note("hook_failed", text));
                Some(Step::Sweeping)
            }
            (Helper::Running(_), Some(command)) if is_late => {
                self.say(WorkerEvent::Note(
                    "hook_failed",
                    format!("after_stop {}: killed, it took too long", command[0]),
                ));
                Some(Step::Sweeping)
            }
            (Helper::Running(_), _) => None,
            (Helper::Idle, Some(command)) => {
                let log = self.lock();
                let additions = log.outcome.as_ref().map(|end| {
                    let asked = aim > Aim::Run;
                    commands::result(&self.child.plan, end, asked, log.killed)
                });
                drop(log);
                let additions = additions.unwrap_or_default();
                self.help(command, additions)
            }
            (Helper::Over(end), hook) => {
                if let Err(why) = verdict("after_stop", hook, end) {
                    self.say(WorkerEvent::Note("hook_failed", why.text));
                }
                Some(Step::After(n + 1))
            }
        };
        match next {
            Some(Step::After(next)) => self.record_hooks(next),
            Some(_) => self.record_hooks(usize::MAX),
            None => {}
        }
        next
    }

    /// Records that the `after_stop` hooks from index `first` on have yet to run, if the service depends on a lease.
    pub(super) fn record_hooks(&self, first: usize) {
        let groups = &self.context.groups;
        let Some(run) = groups.hooks_directory(&self.child.path) else { return };
        let plan = self.plan();
        // Internal hooks are left out. They remove a container or stop a unit, which the next start does too.
        let commands = plan.after_stop.iter().skip(first).filter(|command| !is_own(command));
        let variables = groups.additions(&self.child.path).into_iter();
        let hooks = PendingHooks {
            path: self.child.path.to_string(),
            generation: self.generation.0,
            commands: commands.cloned().collect(),
            environment: self.child.plan.environment.to_vec(),
            group_variables: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            shutdown: self.child.shutdown,
        };
        hooks.save(run);
    }

    /// Kills the processes that hooks left behind. Returns `true` once they are gone.
    fn sweep(self: &Arc<WorkerState>) -> bool {
        let mut log = self.lock();
        match log.left {
            Left::Nothing => return true,
            Left::BeingKilled => return false,
            Left::Unknown => log.left = Left::BeingKilled,
        }
        drop(log);
        let worker = self.clone();
        let done = Box::new(move || worker.record(|log| log.left = Left::Nothing));
        self.context.os.clear(&self.child.path, self.generation.0, done);
        false
    }

    fn close(&self) -> Step {
        if let Some(stream) = &self.child.stream {
            stream.end();
        }
        if let (true, Some(server)) = (self.wants_notify(), &self.context.notify) {
            server.mute(&self.child.path);
        }
        if let Some(Probe::Fd(_)) = self.child.plan.ready {
            self.context.os.drop_kept(&self.newline_name());
        }
        let (outcome, told) = {
            let mut log = self.lock();
            (log.outcome.take(), log.lazy.told)
        };
        self.say(match outcome {
            // A lazy service already counts as started, so a failed start is reported as an exit.
            Some(Outcome::Failed(why)) if told => {
                self.say(WorkerEvent::Cause(why.text));
                WorkerEvent::Ended(Exit::Reason(Reason::FailedStart))
            }
            Some(Outcome::Failed(why)) => WorkerEvent::Failed(*why),
            Some(Outcome::Ended(exit)) => WorkerEvent::Ended(exit),
            None => WorkerEvent::Ended(Exit::Unknown),
        });
        Step::Over
    }

    fn seek_no_more(&self) {
        if let Proof::Sought(Some(task)) = &self.lock().proof {
            task.abort();
        }
    }

    fn ended(&self) -> Option<Exit> {
        match self.lock().main {
            Main::Exited(exit) | Main::Emptied(exit) => Some(exit),
            _ => None,
        }
    }

    fn aim_and_helper(&self) -> (Aim, Helper) {
        let aim = self.lock().aim;
        (aim, self.take_helper())
    }

    /// Returns the state of the helper. A result is returned only once, after which the helper is idle.
    fn take_helper(&self) -> Helper {
        let mut log = self.lock();
        match log.helper {
            Helper::Idle => Helper::Idle,
            Helper::Running(number) => Helper::Running(number),
            Helper::Over(_) => std::mem::replace(&mut log.helper, Helper::Idle),
        }
    }
}

/// Converts the exit of a hook into a result. The error reads like `before_start mkfifo: exit 1`.
fn verdict(
    which: &str,
    hook: Option<&Vec<String>>,
    end: Result<ExitStatus, Box<SpawnError>>,
) -> Result<(), StartError> {
    let name = hook.and_then(|command| command.first()).map_or("", String::as_str);
    match end {
        Ok(ExitStatus::Code(0)) => Ok(()),
        Ok(status) => Err(format!("{which} {name}: {}", format::exit(command::exit(status))).into()),
        Err(error) => {
            let StartError { text, short, .. } = StartError::from(&*error);
            let (text, short) = (format!("{which} {text}"), format!("{which} {short}"));
            Err(StartError { text, short, status: None })
        }
    }
}
