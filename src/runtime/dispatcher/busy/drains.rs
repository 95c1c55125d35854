//! Runs the `drain` and `resume` commands when [`Drain`] requests them.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;
use woodward_engine::view::State;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::span;
use woodward_model::util::input::hang::Task;
use woodward_model::util::task::spawn;

use super::BusyServices;
use crate::dispatcher::inbox::Input;
use crate::dispatcher::{Dispatcher, ShutdownState};
use crate::probes::busy::drain::{Command, Drain, SavedDrain};
use crate::worker::{WorkerEvent, run_busy_command};

/// How long a command may take, unless the probe has a longer timeout.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// A process that may not be accepting work.
#[derive(Default)]
pub(super) struct Drained {
    pub state: Drain,
    pub saved: SavedDrain,
    pub drain_error: Option<String>,
    /// The dependency that keeps it drained now that no operation does.
    pub kept_for: Option<String>,
    /// Dropping the task kills its command.
    task: Option<Task>,
}

impl BusyServices {
    /// Returns whether a generation does no work because woodward has drained it.
    pub(in crate::dispatcher) fn is_resting(&self, generation: Gen) -> bool {
        self.drains.get(&generation).is_some_and(|drained| drained.drain_error.is_none())
            && !self.is_busy(generation)
    }

    pub(super) fn restore_drain(&mut self, generation: Gen, saved: &SavedDrain) {
        self.is_used = true;
        self.drains.entry(generation).or_insert_with(|| Drained {
            state: Drain::restored(saved.is_complete),
            saved: saved.clone(),
            ..Drained::default()
        });
    }
}

impl Dispatcher {
    /// Drains the services that are to be drained, and resumes all others.
    pub(super) fn advance_drains(&mut self, now: Time) {
        // Work that began now would only be cut short.
        if self.trees.shutdown != ShutdownState::NotRequested {
            return;
        }

        let wanted = self.drained_by_operations(now);
        let concerned: BTreeSet<Gen> =
            wanted.iter().chain(self.busy.drains.keys()).copied().collect();

        for generation in concerned {
            if !self.is_at_work(generation) {
                if self.busy.drains.remove(&generation).is_some() {
                    self.save_drain(generation);
                }
                continue;
            }

            let is_wanted = self.follow_dependencies(generation) || wanted.contains(&generation);
            let state = &mut self.busy.drains.entry(generation).or_default().state;
            if let Some(command) = state.step(now, is_wanted) {
                self.start_busy_command(generation, command);
            } else if let Drain::Failed { retry_at, .. } = *state {
                self.busy.wake_at(retry_at);
            }
        }
    }

    /// Notes the dependencies of a drained generation that are being stopped. Returns whether one
    /// of them keeps it drained after its operations.
    fn follow_dependencies(&mut self, generation: Gen) -> bool {
        let stopping = self.stopping_dependencies(generation);
        let dependencies = &mut self.busy.drains.entry(generation).or_default().saved.dependencies;
        let known = dependencies.len();
        dependencies.extend(stopping);
        let has_grown = dependencies.len() > known;

        let missing =
            self.first_missing(generation, &self.busy.drains[&generation].saved.dependencies);
        // Within an operation, the order of the drains may need the service to work until its
        // dependency stops.
        let is_protected =
            self.busy.operations.iter().any(|pending| pending.protected.contains(&generation));
        let missing =
            missing.filter(|path| !is_protected || !self.is_in_state(path, &[State::Stopping]));

        let is_kept = missing.is_some();
        let kept_for = &mut self.busy.drains.entry(generation).or_default().kept_for;
        if has_grown || *kept_for != missing {
            *kept_for = missing;
            self.save_drain(generation);
        }
        is_kept
    }

    /// Starts a command. Its task runs only after this turn, when the state log says that the
    /// process may be drained.
    fn start_busy_command(&mut self, generation: Gen, command: Command) {
        let Some(worker) = self.live.get(&generation).map(|live| live.worker.clone()) else {
            return;
        };
        let Some(drained) = self.busy.drains.get_mut(&generation) else { return };
        let busy = self.busy.services.get(&generation).map(|watched| &watched.busy);

        // An apply may have removed `resume` from the plan, and the saved command is then still
        // needed.
        if let Some(resume) = busy.and_then(|busy| busy.resume.clone()) {
            drained.saved.resume = Some(resume);
        }
        let arguments = match command {
            Command::Drain => busy.and_then(|busy| busy.drain.clone()),
            Command::Resume => drained.saved.resume.clone(),
        };
        let within = busy.map_or(COMMAND_TIMEOUT, |busy| busy.timeout.max(COMMAND_TIMEOUT));

        let task = spawn(async move {
            let result = match arguments {
                Some(arguments) => timeout(within, run_busy_command(&worker, &arguments))
                    .await
                    .unwrap_or_else(|_| Err(format!("timed out after {}", span(within)))),
                None => Err("`busy.resume` is not set".to_owned()),
            };
            let event = WorkerEvent::BusyCommandFinished(result);
            worker.context.inbox.post(Input::WorkerEvent { generation, event });
        });
        drained.task = Some(Task(task.abort_handle()));
        self.save_drain(generation);
    }

    pub(in crate::dispatcher) fn finish_busy_command(
        &mut self,
        generation: Gen,
        result: Result<(), String>,
    ) {
        // The exit or stop of a service also ends its running command.
        if !self.is_at_work(generation) {
            self.busy.drains.remove(&generation);
            return self.save_drain(generation);
        }

        let result = result.map_err(|why| self.without_secrets(generation, &why));
        let Some(drained) = self.busy.drains.get_mut(&generation) else { return };
        let Some(command) = drained.state.finish(clock::now(), result.is_ok()) else { return };
        drained.task = None;

        // A command that keeps failing is recorded only once.
        let event = match (command, result) {
            (Command::Drain, Ok(())) => {
                drained.drain_error = None;
                Some((
                    EventKind::BusyDrained,
                    "drained: it finishes its work and begins no more".to_owned(),
                ))
            }
            (Command::Drain, Err(why)) => {
                let text = format!("cannot drain it: {why}");
                let is_first = drained.drain_error.is_none();
                drained.drain_error = Some(why);
                is_first.then_some((EventKind::BusyDrainFailed, text))
            }
            (Command::Resume, Ok(())) => {
                self.busy.drains.remove(&generation);
                self.postpone_health_checks(generation);
                Some((EventKind::BusyResumed, "resumed: it accepts work again".to_owned()))
            }
            (Command::Resume, Err(why)) => {
                let text = format!("cannot resume it, so it stays drained: {why}");
                let is_first = drained.saved.resume_error.is_none();
                drained.saved.resume_error = Some(why);
                is_first.then_some((EventKind::BusyResumeFailed, text))
            }
        };
        self.save_drain(generation);

        let Some((kind, text)) = event else { return };
        if kind == EventKind::BusyDrainFailed
            && let Some(watched) = self.busy.services.get(&generation)
        {
            for pending in
                self.busy.operations.iter().filter(|it| it.protected.contains(&generation))
            {
                pending.report(&watched.path, generation.0, EventData::Plain(kind), text.clone());
            }
        }
        self.record_about(generation, kind, text);
    }

    fn save_drain(&mut self, generation: Gen) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        let saved = self.busy.drains.get(&generation).map(|drained| {
            let is_complete = matches!(drained.state, Drain::Drained { .. });
            Box::new(SavedDrain { is_complete, ..drained.saved.clone() })
        });

        if live.details_mut().notified.drained != saved {
            live.details_mut().notified.drained = saved;
            self.notification_changed(generation);
        }
        self.publisher.touch(self.engine.path_of(generation));
    }
}
