//! Signals and reloads, which act on a running service without involving the engine. Each one is
//! recorded as an event. A reload command runs as a helper process of the generation, and only the
//! requesting client waits for it.

use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::view::State;
use woodward_engine::{Exit, Gen};
use woodward_host::os::stage::handles;
use woodward_host::os::{Role, Scope, clock};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_model::plan::Reload;
use woodward_model::util::task::spawn;

use super::super::worker::run_reload_command;
use super::super::{ServiceAction, ServiceActionError, Who};
use super::Dispatcher;
use crate::access::operator::FoundService;

/// If a service exits successfully or dies of a forwarded signal within this time, the signal
/// counts as the cause. Container runtimes kill a container that has not stopped by then.
const FORWARDED_SIGNAL_WINDOW: Duration = Duration::from_secs(60);

/// The reason for which a service that is still starting is not reloaded.
const NOT_READY: &str = "it is not ready yet";

impl ServiceActionError {
    /// Returns whether a reload was refused because the service is still starting.
    pub fn is_not_ready(&self) -> bool {
        matches!(self, ServiceActionError::Failed { why, .. } if why == NOT_READY)
    }
}

impl Dispatcher {
    /// Returns the plan and the current generation of a service, or `None` if `path` is not a
    /// service.
    pub(super) fn find_service(&self, path: &str) -> Option<FoundService> {
        let row = self.engine.row(self.engine.find(path)?)?;
        let plan = self.table.worker(row.key?)?.plan.clone();
        let worker = self.live.get(&row.generation).map(|live| live.worker.clone());
        Some(FoundService { plan, worker, context: self.context.clone() })
    }

    /// Forwards a signal that woodward received as an init process.
    pub(super) fn forward_signal(
        &mut self,
        path: &str,
        signal: i32,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    ) {
        let row = self.engine.find(path).and_then(|id| self.engine.row(id));
        let generation = row.map(|row| row.generation);
        let live = generation.and_then(|generation| self.live.get_mut(&generation));
        let Some(live) = live else { return };
        let wants_a_handler = matches!(signal, libc::SIGHUP | libc::SIGQUIT);
        if wants_a_handler && !live.worker.pid().is_some_and(|pid| handles(pid, signal)) {
            return;
        }
        live.details_mut().forwarded_signal = Some((signal, clock::now()));
        let who = Who { by: "a signal to woodward".to_owned(), text: None };
        self.act(path, ServiceAction::Signal(signal), &who, answer);
    }

    /// Returns whether this exit was caused by a forwarded signal and should shut everything down.
    /// Images of nginx, httpd or haproxy use a signal of that service as their `STOPSIGNAL`,
    /// and a restart would keep the container from stopping.
    pub(super) fn exit_triggers_shutdown(&self, generation: Gen, exit: Exit) -> bool {
        let passed_on =
            self.live.get(&generation).and_then(|live| live.details.as_ref()?.forwarded_signal);
        passed_on.is_some_and(|(signal, at)| {
            [Exit::Code(0), Exit::Signal(signal)].contains(&exit)
                && clock::now().since(at) < FORWARDED_SIGNAL_WINDOW
        })
    }

    pub(super) fn act(
        &mut self,
        path: &str,
        action: ServiceAction,
        who: &Who,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    ) {
        let done = self.try_to_act(path, action, who, answer);
        if let Err((error, answer)) = done {
            // The client may have disconnected.
            let _ = answer.send(Err(error));
        }
    }

    fn try_to_act(
        &mut self,
        path: &str,
        action: ServiceAction,
        who: &Who,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    ) -> Result<(), (ServiceActionError, oneshot::Sender<Result<(), ServiceActionError>>)> {
        let owned = || path.to_owned();
        let is_reload = action == ServiceAction::Reload;
        let verb = if is_reload { "reload" } else { "signal" };
        let row = self.engine.find(path).and_then(|id| self.engine.row(id));
        let Some(row) = row.filter(|row| row.key.is_some()) else {
            return Err((ServiceActionError::NoWorker(owned()), answer));
        };

        let plan = row.key.and_then(|key| self.table.worker(key)).map(|entry| &entry.plan);
        let reload = plan.and_then(|plan| plan.reload.clone());
        if is_reload && reload.is_none() {
            return Err((ServiceActionError::NoReload(owned()), answer));
        }
        if plan.is_some_and(|plan| plan.task) {
            // A task has no process that could receive the signal.
            return Err((ServiceActionError::NoWorker(owned()), answer));
        }
        if is_reload && row.state == State::Starting {
            // It may not have installed its signal handler yet, and the signal would kill it.
            return Err((
                ServiceActionError::Failed { path: owned(), why: NOT_READY.to_owned() },
                answer,
            ));
        }

        let runs = match action {
            ServiceAction::Reload => row.state == State::Up,
            ServiceAction::Signal(_) => {
                matches!(row.state, State::Up | State::Starting | State::Stopping)
            }
        };
        let live = self.live.get(&row.generation).filter(|live| runs && live.worker.is_launched());
        let Some(live) = live else {
            return Err((ServiceActionError::NotRunning { verb, path: owned() }, answer));
        };

        let worker = live.worker.clone();
        let record = self.record.clone();
        let by = if who.by.is_empty() { String::new() } else { format!(" by {who}") };
        let kind = if is_reload { EventKind::Reloaded } else { EventKind::Signalled };
        let generation = row.generation.0;
        let fact = {
            let path = owned();
            let who = who.clone();
            move |text: String| {
                let fact = FactLine::plain(clock::wall(), 0, &path, generation, kind, text);
                record.fact(fact.wanted_by(&who));
            }
        };

        let number = match (action, reload) {
            (ServiceAction::Signal(number), _)
            | (ServiceAction::Reload, Some(Reload::Signal(number))) => number,
            (ServiceAction::Reload, Some(Reload::Command(command))) => {
                let path = owned();
                spawn(async move {
                    let done =
                        run_reload_command(&worker, &command, worker.main_pid_variable()).await;
                    let result = match done {
                        Ok(()) => {
                            fact(format!("reloaded{by}"));
                            Ok(())
                        }
                        Err(why) => {
                            fact(format!("reload{by} failed: {why}"));
                            Err(ServiceActionError::Failed { path, why: why.to_string() })
                        }
                    };
                    // The client may have disconnected.
                    let _ = answer.send(result);
                });
                return Ok(());
            }
            (ServiceAction::Reload, None) => {
                return Err((ServiceActionError::NoReload(owned()), answer));
            }
        };

        if let Some(live) = self.live.get_mut(&row.generation) {
            live.details_mut().manual_signal = Some(number);
            live.worker.note_manual_signal(number);
        }
        self.context.os.signal(path, generation, Role::Main, number, Scope::Main);

        let name = format::signal(number);
        fact(if is_reload {
            format!("reload requested{by}: {name}")
        } else {
            format!("sent {name}{by}")
        });
        // The client may have disconnected.
        let _ = answer.send(Ok(()));
        Ok(())
    }
}
