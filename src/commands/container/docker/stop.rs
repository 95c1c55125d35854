//! Stops a container that has outlived its wrapper. That happens when the wrapper is killed, and
//! when one of 0.8 or earlier exits with its client.
//!
//! The container gets its stop signal and its time only once. The engine's events show whether it
//! has had the signal, and since when.

use std::time::Duration;

use tokio::time::timeout;
use woodward_host::os::sidecar;
use woodward_model::plan::container::{STOP_SIGNAL_VARIABLE, STOP_TIME_VARIABLE, TIDYING};
use woodward_model::util::report::Failure;
use woodward_model::util::systemd_values::span;
use woodward_model::util::values::quantities;

use super::ENGINE_TIMEOUT;
use super::state::{ContainerState, NO_ANSWER, in_time};
use crate::container::{Container, RUNTIME_TIMEOUT, with_retries};

/// Docker's own stop timeout.
const DOCKER_DEFAULT: Duration = Duration::from_secs(10);
/// The stop timeout that the engine gets for `shutdown = "infinity"`. The engine's own shutdown
/// must end.
const INSTEAD_OF_INFINITY: Duration = Duration::from_secs(3600);
/// The part of a unit's stop timeout that is left for killing and removing the container.
const UNIT_MARGIN: Duration = Duration::from_secs(3);

/// How long a container may take to stop. `None` means that there is no limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct StopTime(pub Option<Duration>);

impl StopTime {
    /// Returns the service's `shutdown`. It is not among the wrapper's arguments, because a change
    /// of those restarts the service.
    pub(super) async fn of_service() -> StopTime {
        match StopTime::from_daemon() {
            Some(time) => time,
            None => StopTime::of_unit().await.unwrap_or(StopTime(Some(DOCKER_DEFAULT))),
        }
    }

    /// Returns the time that is left for a container whose wrapper has exited.
    async fn for_cleanup() -> StopTime {
        if let Some(time) = StopTime::from_daemon() {
            return time;
        }

        // systemd kills the wrapper at a timeout and for `brutal_kill`. It would also kill this
        // command at the unit's stop timeout, and the container would keep running.
        if std::env::var("EXIT_STATUS").is_ok_and(|status| status == "KILL") {
            return StopTime(Some(Duration::ZERO));
        }
        let StopTime(time) = StopTime::of_service().await;
        StopTime(time.map(|time| time.saturating_sub(UNIT_MARGIN)))
    }

    fn from_daemon() -> Option<StopTime> {
        let milliseconds = std::env::var(STOP_TIME_VARIABLE).ok()?;
        Some(StopTime(milliseconds.parse().ok().map(Duration::from_millis)))
    }

    async fn of_unit() -> Option<StopTime> {
        std::env::var_os("INVOCATION_ID")?;
        let scope = if nix::unistd::geteuid().is_root() { "--system" } else { "--user" };
        let unit = sidecar::own_unit()?;
        let command =
            ["systemctl", scope, "show", "--value", "--property=TimeoutStopUSec", "--", &unit];

        let output = timeout(RUNTIME_TIMEOUT, sidecar::asked(&command.map(str::to_owned)))
            .await
            .ok()?
            .ok()?;
        match output.trim() {
            "infinity" => Some(StopTime(None)),
            time => Some(StopTime(Some(span(time)?))),
        }
    }

    /// Returns the timeout, in whole seconds, for the stops that the engine makes by itself.
    pub(super) fn for_engine(self) -> Duration {
        let time = self.0.unwrap_or(INSTEAD_OF_INFINITY).max(DOCKER_DEFAULT);
        let seconds = time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0));
        Duration::from_secs(seconds.min(i32::MAX.unsigned_abs().into()))
    }
}

impl Container {
    /// Stops the container if it still runs and its owner is one of `owners`, and removes it unless
    /// its files are kept.
    pub(in crate::container) async fn clean_up_docker(
        &self,
        owners: &[String],
    ) -> Result<(), Failure> {
        let state = match timeout(ENGINE_TIMEOUT, with_retries(|| self.state())).await {
            Ok(Ok(Some(state))) => state,
            Ok(Ok(None)) => {
                self.record_exit();
                return Ok(());
            }
            Ok(Err(why)) => {
                self.kill_without_engine().await;
                return Err(self.failure("clean up", &why));
            }
            Err(_) => return Err(self.failure("clean up", NO_ANSWER)),
        };
        if state.is_running && !owners.contains(&state.owner) {
            return Ok(());
        }

        if state.is_running {
            let signal =
                std::env::var(STOP_SIGNAL_VARIABLE).ok().and_then(|number| number.parse().ok());
            let time = StopTime::for_cleanup().await;
            self.stop_within(&state, signal, time)
                .await
                .map_err(|why| self.failure("stop", &why))?;
        }
        self.record_exit();
        if self.keep.is_none() || state.checksum.is_empty() {
            self.remove().await?;
        }
        Ok(())
    }

    /// Kills a container whose time is up, and whose engine is shutting down or is gone. Otherwise
    /// an orderly stop of Docker would leave the service's stop unconfirmed.
    async fn kill_without_engine(&self) {
        if StopTime::from_daemon() == Some(StopTime(Some(Duration::ZERO)))
            && let Some(first) = self.recorded_process()
        {
            // A user who may not signal it can only wait for the engine's own kill. The daemon
            // finds out whether the process is gone.
            let _ = first.signal(libc::SIGKILL);
            let _ = timeout(RUNTIME_TIMEOUT, first.ended()).await;
        }
    }

    /// Stops a running container with `signal`, or else with its own stop signal, and kills it
    /// after `time`.
    pub(super) async fn stop_within(
        &self,
        run: &ContainerState,
        signal: Option<i32>,
        StopTime(time): StopTime,
    ) -> Result<(), String> {
        let time = time.unwrap_or(Duration::MAX);
        if !time.is_zero() {
            let signal =
                signal.or(quantities::signal(&run.stop_signal).ok()).unwrap_or(libc::SIGTERM);
            let events = self.events(run, Duration::ZERO).await.unwrap_or_default();
            let ages =
                events.iter().filter(|event| event.signal == Some(signal)).map(|event| event.age);
            // An older signal does not belong to this stop.
            let used = ages.filter(|age| *age < time.saturating_add(TIDYING)).max();
            if used.is_none() {
                self.send(run, signal).await?;
            }

            let left = time.saturating_sub(used.unwrap_or_default());
            if let Ok(ended) = timeout(left, self.query(&["wait", &run.id])).await {
                return self.unless_over(run, ended).await;
            }
        }
        self.send(run, libc::SIGKILL).await
    }

    /// Sends a signal through the engine. For SIGKILL, the engine answers when the container has
    /// exited.
    async fn send(&self, run: &ContainerState, signal: i32) -> Result<(), String> {
        self.unless_over(run, in_time(self.signal_through_engine(run, signal)).await).await
    }

    pub(super) async fn signal_through_engine(
        &self,
        run: &ContainerState,
        signal: i32,
    ) -> Result<String, String> {
        self.query(&["kill", &format!("--signal={signal}"), &run.id]).await
    }

    /// Returns the error of a request, unless the run is over. The engine refuses some requests
    /// then.
    async fn unless_over(
        &self,
        run: &ContainerState,
        result: Result<String, String>,
    ) -> Result<(), String> {
        let Err(why) = result else { return Ok(()) };
        match self.state_in_time().await? {
            Some(now) if now.is_same_run(run) && now.is_running => Err(why),
            _ => Ok(()),
        }
    }
}
