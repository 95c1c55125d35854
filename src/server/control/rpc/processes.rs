//! The methods that describe or control processes.

use std::path::PathBuf;

use serde_json::Value;
use tokio::sync::mpsc::Receiver;
use woodward_host::os::clock;
use woodward_host::record::events::typed::{EventData, ProgramError};
use woodward_host::record::view::State;
use woodward_model::util::sort::StableSort;
use woodward_runtime::supervisord::programs::Listing;
use woodward_runtime::{ServiceAction, ServiceActionError};

use super::methods::{
    ALREADY_STARTED, BAD_NAME, BAD_SIGNAL, Call, FAILED, NO_FILE, NOT_EXECUTABLE, NOT_RUNNING,
    SPAWN_ERROR, SUCCESS, record,
};
use super::{RpcFault, logs};
use crate::control::api::Step;
use crate::control::commands::start_or_stop;
use crate::control::processes::{self, CommandError, Info, age, description, local_time};

/// The processes that a method is about.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    All,
    Group(&'a str),
    /// `PROCESS`, `GROUP:PROCESS` or `GROUP:*`.
    Named(&'a str),
}

/// What a method does to each process.
#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Start { waits: bool },
    Stop { waits: bool },
    Signal(&'a str),
    Input(&'a str),
    ClearLogs,
}

impl Scope<'_> {
    /// Returns the processes, and whether the scope is a single process.
    fn select<'c>(
        self,
        mut all: Vec<Info<'c>>,
        allows_group: bool,
    ) -> Result<(Vec<Info<'c>>, bool), RpcFault> {
        let (name, group, process) = match self {
            Scope::All => return Ok((all, false)),
            Scope::Group(name) => (name, name, None),
            Scope::Named(name) => match name.split_once(':').unwrap_or((name, name)) {
                (group, "" | "*") if allows_group => (name, group, None),
                (group, process) => (name, group, Some(process)),
            },
        };

        all.retain(|info| {
            info.group == group && process.is_none_or(|process| info.process.name == process)
        });
        if all.is_empty() { Err(BAD_NAME.with(name)) } else { Ok((all, process.is_some())) }
    }
}

fn state_code(state: &str) -> i64 {
    match state {
        "STOPPED" => 0,
        "STARTING" => 10,
        "RUNNING" => 20,
        "BACKOFF" => 30,
        "STOPPING" => 40,
        "EXITED" => 100,
        _ => 200,
    }
}

/// Reads the steps of a start or a stop until its outcome or, unless the client `waits`, until it
/// has begun.
async fn outcome(mut steps: Receiver<Step>, waits: bool) -> Result<(), CommandError> {
    let mut program_error = None;
    while let Some(step) = steps.recv().await {
        match step {
            Step::Fact(fact) => match fact.event() {
                EventData::StartFailed { program, .. } => program_error = program,
                EventData::Started { .. } | EventData::Asked { .. } if !waits => return Ok(()),
                _ => {}
            },
            Step::Outcome { problem: None, .. } => return Ok(()),
            Step::Outcome { problem: Some(problem), .. } => {
                return Err(program_error
                    .map_or(CommandError::Other(problem.message), CommandError::Program));
            }
            _ => {}
        }
    }
    Err(CommandError::Other("the daemon is stopping".to_owned()))
}

impl Call<'_> {
    pub(super) fn processes<'l>(&self, listing: &'l Listing) -> Vec<Info<'l>> {
        let handle = &self.server.handle;
        let mut all = processes::list(&listing.groups, handle.states_around(&listing.tree));

        // A listener must find the state that its event has announced, which is measured with
        // another clock.
        for info in all.iter_mut().filter(|info| info.state == "STARTING") {
            if info.row.as_ref().is_some_and(|row| row.state == State::Up)
                && handle.last_run(&info.process.path).is_running
            {
                info.state = "RUNNING";
            }
        }
        all
    }

    fn key(&self, listing: &Listing, info: &Info<'_>, key: &str) -> Option<String> {
        listing.details.get(&info.process.path)?.get(key, &self.server.asked)
    }

    /// Returns the log of a process's `stdout` or `stderr`, after its output so far has been read.
    pub(super) async fn log_file(
        &self,
        name: &str,
        channel: &str,
    ) -> Result<Option<PathBuf>, RpcFault> {
        let listing = self.running()?;
        let (found, _) = Scope::Named(name).select(self.processes(&listing), false)?;
        let paths: Vec<String> = found.iter().map(|info| info.process.path.clone()).collect();

        self.server.handle.record().read_out(&paths).await;
        Ok(found
            .first()
            .and_then(|info| self.key(&listing, info, &format!("{channel}_logfile")))
            .map(PathBuf::from))
    }

    /// `getProcessInfo` and `getAllProcessInfo`.
    pub(super) fn describe(&self, scope: Scope<'_>) -> Result<Value, RpcFault> {
        let listing = self.running()?;
        let (found, is_single) = scope.select(self.processes(&listing), false)?;

        let mut all: Vec<Value> =
            found.iter().map(|info| self.describe_one(&listing, info)).collect();
        Ok(if is_single { all.swap_remove(0) } else { all.into() })
    }

    fn describe_one(&self, listing: &Listing, info: &Info<'_>) -> Value {
        let now = clock::wall();
        let run = self.server.handle.last_run(&info.process.path);
        let running_since = info
            .row
            .as_ref()
            .filter(|row| row.pid.is_some())
            .map(|row| now.saturating_sub(age(row)) / 1000);
        let start = if run.start > 0 { run.start } else { running_since.unwrap_or(0) };

        let description = match info.state {
            "EXITED" if run.stop > 0 => local_time(run.stop * 1000),
            _ => description(info),
        };
        let log = |key: &str| Value::from(self.key(listing, info, key).unwrap_or_default());
        record([
            ("name", info.process.name.as_str().into()),
            ("group", info.group.into()),
            ("start", start.into()),
            ("stop", run.stop.into()),
            ("now", (now / 1000).into()),
            ("state", state_code(info.state).into()),
            ("statename", info.state.into()),
            ("spawnerr", run.error.into()),
            ("exitstatus", run.exit_status.into()),
            ("logfile", log("stdout_logfile")),
            ("stdout_logfile", log("stdout_logfile")),
            ("stderr_logfile", log("stderr_logfile")),
            ("pid", info.pid().into()),
            ("description", description.into()),
        ])
    }

    /// Returns true for a single process, and otherwise the result for each process to which the
    /// action applies.
    pub(super) async fn act(
        &self,
        scope: Scope<'_>,
        action: Action<'_>,
    ) -> Result<Value, RpcFault> {
        let listing = self.running()?;
        let allows_group = !matches!(action, Action::Input(_) | Action::ClearLogs);
        let (mut found, is_single) = scope.select(self.processes(&listing), allows_group)?;

        let applies = |info: &Info<'_>| match action {
            Action::Start { .. } => !info.is_running(),
            Action::Stop { .. } | Action::Input(_) => info.is_running(),
            Action::Signal(_) => processes::can_be_signalled(info.state),
            Action::ClearLogs => true,
        };
        if is_single
            && let Scope::Named(name) = scope
            && !found.iter().all(applies)
        {
            let fault =
                if matches!(action, Action::Start { .. }) { ALREADY_STARTED } else { NOT_RUNNING };
            return Err(fault.with(name));
        }
        found.retain(applies);
        let group_priority = |info: &Info<'_>| {
            listing.groups.iter().find(|it| it.name == info.group).map(|it| it.priority)
        };
        found.stable_sort_by_key(|info| (group_priority(info), info.group, info.process.priority));

        // All starts or stops begin before the first outcome is awaited.
        let begin = |info: &Info<'_>| {
            let starts = match action {
                Action::Start { .. } => true,
                Action::Stop { .. } => false,
                _ => return None,
            };
            let path = info.process.path.clone();
            Some(start_or_stop(self.server.handle.clone(), starts, path, self.who.clone()))
        };
        let begun: Vec<_> = found.iter().map(begin).collect();

        let mut results = Vec::new();
        for (info, steps) in found.iter().zip(begun) {
            let result = self.finish(&listing, info, action, steps).await;
            if is_single {
                return result.map(|()| true.into());
            }

            let RpcFault { code, text } = result.err().unwrap_or_else(|| SUCCESS.into());
            results.push(record([
                ("name", info.process.name.as_str().into()),
                ("group", info.group.into()),
                ("status", code.into()),
                ("description", text.into()),
            ]));
        }
        Ok(results.into())
    }

    /// Completes the action for one process. `steps` belong to a start or a stop that has begun.
    async fn finish(
        &self,
        listing: &Listing,
        info: &Info<'_>,
        action: Action<'_>,
        steps: Option<Receiver<Step>>,
    ) -> Result<(), RpcFault> {
        let handle = &self.server.handle;
        let path = &info.process.path;

        match (action, steps) {
            (Action::Start { waits } | Action::Stop { waits }, Some(steps)) => {
                outcome(steps, waits)
                    .await
                    .map_err(|error| self.fault(listing, info, action, error))
            }
            (Action::Signal(name), _) => {
                let signal = processes::signal_number(name).ok_or_else(|| BAD_SIGNAL.with(name))?;
                if signal == 0 {
                    return Ok(());
                }
                handle.act(path, ServiceAction::Signal(signal), self.who.clone()).await.map_err(
                    |error| match error {
                        ServiceActionError::NotRunning { .. } => NOT_RUNNING.with(info.name()),
                        error => FAILED.with(error),
                    },
                )
            }
            (Action::Input(_), _) if info.pid() == 0 => Err(NOT_RUNNING.with(info.name())),
            (Action::Input(text), _) => {
                handle.send_input(path, text.as_bytes()).await.map_err(|error| match error.kind() {
                    std::io::ErrorKind::BrokenPipe => NO_FILE.with(info.name()),
                    _ => FAILED.with(format_args!("cannot write to {}: {error}", info.name())),
                })
            }
            _ => {
                for key in ["stdout_logfile", "stderr_logfile"] {
                    if let Some(file) = self.key(listing, info, key) {
                        logs::clear(file.into()).await?;
                    }
                }
                Ok(())
            }
        }
    }

    fn fault(
        &self,
        listing: &Listing,
        info: &Info<'_>,
        action: Action<'_>,
        error: CommandError,
    ) -> RpcFault {
        let command = self.key(listing, info, "command").unwrap_or_default();
        let program = command.split_whitespace().next().unwrap_or_default();

        match (error, action) {
            (CommandError::Program(ProgramError::NotFound), _) => {
                NO_FILE.with(format_args!("can't find command '{program}'"))
            }
            (CommandError::Program(ProgramError::NotExecutable), _) => {
                NOT_EXECUTABLE.with(format_args!("command at '{program}' is not executable"))
            }
            (CommandError::Other(_), Action::Start { .. }) => SPAWN_ERROR.with(info.name()),
            (CommandError::Other(message), _) => FAILED.with(message),
        }
    }
}
