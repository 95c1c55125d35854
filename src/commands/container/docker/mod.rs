//! Runs a container under a Docker Engine.
//!
//! The container is the service, and a `docker` client is only a connection to it. A client can
//! exit while the container runs, for example when the engine restarts with live-restore. So
//! signals go through the engine, the exit status comes from the engine, and a lost client is
//! replaced.
//!
//! The container is not in the service's cgroup, so it outlives a killed wrapper. `contain --end`
//! or the next start then stops it; see [`stop`].

mod follow;
mod record;
mod state;
mod stop;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};
use woodward_host::os::process::container::{announce, find_by_id};
use woodward_host::os::sidecar::{Manager, Process, Running};
use woodward_model::plan::container::{ENGINE_LOST, ENGINE_UNSEEN_VARIABLE, WAITING, own_words};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::values::quantities;

use super::command::notifies_readiness;
use super::signals::{Signals, is_stop_request};
use super::start::unless_stopped;
use super::volumes::{RunArguments, announcing};
use super::{
    Container, EXIT_NOT_STARTED, POLL_INTERVAL, START_ID, decode_exit_code, memory, owner_ids,
    terminal,
};
use crate::systemd::attend::UnitExit;
use follow::Connection;
use state::ContainerState;
use stop::StopTime;

/// How long the engine may be away or silent before the wrapper gives up on it.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts to reach the engine.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How the container is started.
struct Start {
    /// The wrapper's arguments, with those that it has added for the runtime.
    words: Vec<String>,
    /// The stopped container, if that is started again.
    resumed: Option<ContainerState>,
}

impl Container {
    /// Starts the container, forwards signals to it, and returns how it exited.
    pub(super) async fn run_under_docker(
        &self,
        words: &[String],
        group: Option<&str>,
        signals: &mut Signals,
    ) -> Result<UnitExit, Failure> {
        let failed = |what: &str, error: std::io::Error| {
            Failure::new(Code::TryAgain, format!("cannot {what}: {error}"))
        };
        let began = SystemTime::now();
        let stop_time = StopTime::of_service().await;
        let given = RunArguments::parse(&words[own_words(words)..]);
        let given_signal =
            given.values("--stop-signal").last().and_then(|text| quantities::signal(text).ok());
        let is_stop = |signal: i32| is_stop_request(signal) || Some(signal) == given_signal;

        let mut early = VecDeque::new();
        let preparation = self.prepare_for_docker(words, group, stop_time);
        let start = match unless_stopped(preparation, is_stop, signals, &mut early).await {
            ControlFlow::Continue(prepared) => match prepared? {
                Some(start) => start,
                None => return Ok(UnitExit::Code(EXIT_NOT_STARTED)),
            },
            ControlFlow::Break(exit) => return Ok(exit),
        };

        let has_input = given.is_on("--interactive", "-i");
        if self.has_tty && has_input {
            terminal::relay_input().map_err(|e| failed("create a terminal", e))?;
        }
        let mut client = self
            .client_command(&start, group, has_input, stop_time)
            .and_then(|command| Running::like_this_one(&command))
            .map_err(|why| self.failure("start", &why))?;

        // The engine may already be starting the container, so a request to stop has to wait for
        // it.
        let stop_overdue = async {
            while let Some(signal) = signals.recv().await {
                early.push_back(signal);
                if is_stop(signal) {
                    sleep(ENGINE_TIMEOUT).await;
                    return signal;
                }
            }
            std::future::pending().await
        };
        let started = tokio::select! {
            started = self.wait_until_started(&mut client, start.resumed.as_ref()) => started,
            signal = stop_overdue => return Ok(UnitExit::Signal(signal)),
        };

        let exit = match started {
            ControlFlow::Break(exit) => exit,
            ControlFlow::Continue((state, is_attached)) => {
                let first = find_by_id(&state.id, state.pid);
                self.record_start(first);
                announce(first);
                if let Some(manager) = Manager::find()
                    && !notifies_readiness(words)
                {
                    manager.tell("READY=1").map_err(|e| failed("report readiness", e))?;
                }

                let stop_signal = match given_signal {
                    Some(signal) => signal,
                    None => self.image_stop_signal(&state, &given).await,
                };
                let first = first.and_then(|pid| Process::open(pid).ok());
                let connection = Connection::new(self, state, first, stop_signal, stop_time);
                connection.run(is_attached.then_some(client), &given, &mut early, signals).await
            }
        };

        let has_failed = matches!(exit, UnitExit::Code(_) | UnitExit::Signal(libc::SIGKILL));
        if has_failed && self.has_oom_event(began).await {
            memory::report();
        }
        Ok(exit)
    }

    /// Does all that precedes the start. Returns `None`, and has reported why, if the engine cannot
    /// start it.
    async fn prepare_for_docker(
        &self,
        words: &[String],
        group: Option<&str>,
        stop_time: StopTime,
    ) -> Result<Option<Start>, Failure> {
        // The attempt to start it reports a client that is not installed.
        if !self.is_runtime_installed() {
            return Ok(Some(Start { words: words.to_vec(), resumed: None }));
        }

        let old = match self.wait_for_engine().await {
            Ok(old) => old,
            Err(why) => {
                report_cause(&format!("the Docker Engine is not available: {why}"));
                return Ok(None);
            }
        };
        let old = match old {
            Some(old) => self.make_room(old, group, stop_time).await?,
            None => None,
        };

        let (own, arguments) = words.split_at(own_words(words));
        let prepared = async {
            let arguments = self.with_named_volumes(arguments).await?;
            if self.keep.is_none() {
                return Ok((arguments, false));
            }
            let old = old.as_ref().map(|old| (&*old.checksum, &*old.stop_signal, &old.image));
            self.reuse(own, &arguments, old).await
        };
        match prepared.await {
            Ok((arguments, is_resumed)) => {
                let resumed = if is_resumed { old } else { None };
                Ok(Some(Start { words: [own, &arguments].concat(), resumed }))
            }
            Err(why) => {
                report_cause(&self.failure("start", &why).to_string());
                Ok(None)
            }
        }
    }

    /// Waits for the engine to answer, and returns the container that already has this name.
    /// Without the wait, one restart of the engine would use up the supervisor's restart limit.
    async fn wait_for_engine(&self) -> Result<Option<ContainerState>, String> {
        let mut last_error = match timeout(super::RUNTIME_TIMEOUT, self.state()).await {
            Ok(Ok(old)) => return Ok(old),
            Ok(Err(why)) => why,
            Err(_) => state::NO_ANSWER.to_owned(),
        };
        let status = format!("{WAITING}the Docker Engine");
        print_stderr(format_args!("{status}: {last_error}"));

        let retries = async {
            // At boot, the next child in listed order waits for these attempts, although it may not
            // need Docker.
            if std::env::var_os(ENGINE_UNSEEN_VARIABLE).is_some() {
                return super::with_retries(|| self.state()).await;
            }
            loop {
                sleep(RETRY_INTERVAL).await;
                match self.state().await {
                    Ok(old) => return Ok(old),
                    Err(why) => last_error = why,
                }
            }
        };
        let answer = announcing(&status, timeout(ENGINE_TIMEOUT, retries)).await;
        answer.unwrap_or(Err(last_error))
    }

    /// Stops the container that has this name, and removes it unless its files are kept. Returns it
    /// if it remains. Fails if it is running and has another owner.
    async fn make_room(
        &self,
        old: ContainerState,
        group: Option<&str>,
        stop_time: StopTime,
    ) -> Result<Option<ContainerState>, Failure> {
        let is_ours = owner_ids(group).contains(&old.owner);
        if old.is_running && !is_ours {
            return Err(self.name_is_taken());
        }
        if old.is_running {
            let status = format!("{WAITING}the container of an earlier start to stop");
            print_stderr(&status);
            let stop = self.stop_within(&old, None, stop_time);
            announcing(&status, stop).await.map_err(|why| self.failure("stop", &why))?;
        }

        if self.keep.is_some() && !old.checksum.is_empty() {
            return Ok(Some(old));
        }
        if !is_ours {
            self.report_removal().await;
        }
        self.remove().await?;
        Ok(None)
    }

    /// Returns the command of the client that starts the container and passes on its output.
    fn client_command(
        &self,
        start: &Start,
        group: Option<&str>,
        has_input: bool,
        stop_time: StopTime,
    ) -> Result<Vec<String>, String> {
        if start.resumed.is_some() {
            return Ok(self.runtime_command(&[
                "start",
                "--attach",
                &format!("--interactive={has_input}"),
            ]));
        }

        // The last of two equal options counts, so the service's `options` can override this one.
        let mut words = start.words.clone();
        words.insert(
            own_words(&words),
            format!("--stop-timeout={}", stop_time.for_engine().as_secs()),
        );
        self.start_command(&words, group)
    }

    /// Returns the running container and whether its client is still attached, or else how the
    /// start has ended.
    async fn wait_until_started(
        &self,
        client: &mut Running,
        resumed: Option<&ContainerState>,
    ) -> ControlFlow<UnitExit, (ContainerState, bool)> {
        // Another container may have taken the name. A resumed one has the labels of its first
        // start.
        let is_this_run = |state: &ContainerState| match resumed {
            Some(old) => state.id == old.id && state.started_at != old.started_at,
            None => state.start_id == *START_ID && state.has_started(),
        };
        let running = async {
            loop {
                if let Ok(Some(state)) = self.state().await
                    && is_this_run(&state)
                    && state.is_running
                {
                    return state;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let client_exit = tokio::select! {
            state = running => return ControlFlow::Continue((state, true)),
            ended = client.ended() => exit_of_client(ended),
        };

        match self.state_in_time().await {
            Ok(Some(state)) if is_this_run(&state) && state.is_running => {
                ControlFlow::Continue((state, false))
            }
            Ok(Some(state)) if is_this_run(&state) => {
                ControlFlow::Break(decode_exit_code(state.exit_code))
            }
            Ok(_) => ControlFlow::Break(client_exit),
            Err(why) => {
                report_cause(&format!("the Docker Engine is not available: {why}"));
                ControlFlow::Break(client_exit)
            }
        }
    }

    /// Returns the stop signal of a container whose service sets none.
    async fn image_stop_signal(&self, state: &ContainerState, run: &RunArguments) -> i32 {
        let mut signal = state.stop_signal.clone();
        // A kept container still has the `stop.signal` with which it was created.
        if self.keep.is_some() && !signal.is_empty() {
            let query = ["image", "inspect", "--format={{json .Config}}", run.image()];
            if let Ok(Ok(config)) = timeout(super::RUNTIME_TIMEOUT, self.query(&query)).await
                && let Ok(config) = serde_json::from_str::<serde_json::Value>(&config)
            {
                signal = config["StopSignal"].as_str().unwrap_or_default().to_owned();
            }
        }
        quantities::signal(&signal).unwrap_or(libc::SIGTERM)
    }
}

/// Returns the exit of a client, which is that of its container if it has stayed attached to the
/// end.
fn exit_of_client(ended: Result<ExitStatus, String>) -> UnitExit {
    match ended.map(|status| (status.code(), status.signal())) {
        Ok((Some(code), _)) => decode_exit_code(code),
        Ok((None, Some(signal))) => UnitExit::Signal(signal),
        Ok((None, None)) | Err(_) => UnitExit::Code(1),
    }
}

/// Like [`report_cause`], for the exit of a container that has run, if the engine is to blame for
/// it. The restart then counts toward no limit.
fn blame_engine(why: &str) {
    if let Some(manager) = Manager::find() {
        // A manager that does not know this name keeps only the cause that follows it.
        let _ = manager.tell(&format!("BUSERROR={ENGINE_LOST}"));
    }
    report_cause(why);
}

/// Logs why the service exits, and tells the service manager, which records it with the exit.
fn report_cause(why: &str) {
    print_stderr(why);
    if let Some(manager) = Manager::find() {
        let line = why.lines().next().unwrap_or_default();
        // The log has the reason too.
        let _ = manager.tell(&format!("BUSERROR={line}")).and_then(|()| manager.understood());
    }
}
