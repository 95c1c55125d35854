//! Follows a running container until it exits, through lost clients and restarts of the engine.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use woodward_host::os::sidecar::{Process, Running};
use woodward_model::util::report::print_stderr;
use woodward_model::util::values::quantities::signal_name;

use super::state::{ContainerState, in_time};
use super::stop::StopTime;
use super::{ENGINE_TIMEOUT, RETRY_INTERVAL, blame_engine, exit_of_client, report_cause};
use crate::container::signals::{Signals, is_stop_request, next_signal};
use crate::container::volumes::RunArguments;
use crate::container::{Container, EXIT_NOT_STARTED, decode_exit_code, with_retries};
use crate::systemd::attend::UnitExit;

/// The exit of a wrapper that cannot learn that of its container. It must differ from
/// [`EXIT_NOT_STARTED`], after which a one-shot is retried.
const UNKNOWN_EXIT: UnitExit = UnitExit::Code(255);
/// The exits of `docker run` and `docker attach` when they lose the engine. Any other exit is one
/// that the engine has reported.
const CLIENT_FAILURES: [UnitExit; 2] = [UnitExit::Code(EXIT_NOT_STARTED), UnitExit::Code(1)];
/// The pause between two queries about a container that has no client.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How far into the future the query reaches that confirms a lack of events.
const EVENTS_AHEAD: Duration = Duration::from_secs(2);

/// The wrapper's connection to one run of a container.
pub(super) struct Connection<'a> {
    container: &'a Container,
    run: ContainerState,
    /// The container's first process, if it is on this host.
    first: Option<Process>,
    stop_signal: i32,
    stop_time: StopTime,
    is_attached: Cell<bool>,
    is_stopping: Cell<bool>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        container: &'a Container,
        run: ContainerState,
        first: Option<Process>,
        stop_signal: i32,
        stop_time: StopTime,
    ) -> Connection<'a> {
        Connection {
            container,
            run,
            first,
            stop_signal,
            stop_time,
            is_attached: Cell::new(true),
            is_stopping: Cell::new(false),
        }
    }

    /// Forwards signals to the container, and returns how it exited.
    pub(super) async fn run(
        &self,
        client: Option<Running>,
        arguments: &RunArguments,
        early: &mut VecDeque<i32>,
        signals: &mut Signals,
    ) -> UnitExit {
        let is_cut_off = Cell::new(false);
        let stop_if_cut_off = async {
            let other = self.container.network_lost(arguments).await;
            self.container.report_lost_network(&other);
            is_cut_off.set(true);
            if !self.is_stopping.get() {
                self.request_stop(self.stop_signal).await;
            }
            sleep(self.stop_time.for_engine()).await;
        };

        let exit = tokio::select! {
            biased;
            exit = self.wait_for_exit(client, arguments.is_on("--interactive", "-i")) => exit,
            () = self.forward_signals(early, signals) => {
                report_cause("the Docker Engine has not accepted the stop signal, so the container may still be running");
                UNKNOWN_EXIT
            }
            () = stop_if_cut_off => UNKNOWN_EXIT,
        };
        if is_cut_off.get() { UnitExit::Code(1) } else { exit }
    }

    /// Waits for the container to exit, and attaches a new client whenever it has none.
    async fn wait_for_exit(&self, mut client: Option<Running>, has_input: bool) -> UnitExit {
        let mut was_engine_away = false;
        let mut has_reattached = false;
        loop {
            let mut client_exit = None;
            if let Some(mut client) = client.take() {
                let exit = exit_of_client(client.ended().await);
                // A client that exits before its container knows nothing about it.
                if !self.is_known_to_run() {
                    client_exit = Some(exit);
                }
            }
            self.is_attached.set(false);

            let answer = match self.first {
                Some(_) => self.container.state_in_time().await,
                None => {
                    let (answer, has_failed) = self.state_after_retries().await;
                    was_engine_away |= has_failed;
                    answer
                }
            };
            let now = match answer {
                Ok(now) => now.filter(|now| now.is_same_run(&self.run)),
                Err(why) if self.is_known_to_run() => {
                    if !was_engine_away {
                        was_engine_away = true;
                        print_stderr(format_args!(
                            "the Docker Engine is not available, and the container is still running: {why}"
                        ));
                    }
                    self.pause().await;
                    continue;
                }
                Err(_) => return self.exit_without_engine(client_exit),
            };

            match now {
                Some(now) if now.is_running => {
                    // A client that cannot attach must not be started in a tight loop.
                    if now.is_paused || (has_reattached && !was_engine_away) {
                        self.pause().await;
                    }
                    if !now.is_paused {
                        client = self.attach(has_input);
                        has_reattached = true;
                        was_engine_away = false;
                    }
                }
                _ => {
                    self.container.record_exit();
                    if was_engine_away || self.has_engine_restarted().await {
                        blame_engine("the Docker Engine was restarted");
                    }
                    return match now {
                        Some(now) => decode_exit_code(now.exit_code),
                        // Another program has removed or restarted it, or `options` has `--rm`.
                        None => client_exit.unwrap_or(UNKNOWN_EXIT),
                    };
                }
            }
        }
    }

    /// Returns the state of a container whose processes cannot be seen from here, and whether a
    /// query has failed first. That failure is the only sign of a quick restart of its engine.
    async fn state_after_retries(&self) -> (Result<Option<ContainerState>, String>, bool) {
        let has_failed = Cell::new(false);
        let query = || async { self.container.state().await.inspect_err(|_| has_failed.set(true)) };

        let answer = in_time(with_retries(query)).await;
        (answer, has_failed.get())
    }

    /// Returns the exit of a container that is not known to run, and whose engine does not answer.
    fn exit_without_engine(&self, client_exit: Option<UnitExit>) -> UnitExit {
        match (client_exit, &self.first) {
            (Some(exit), first) if first.is_some() || !CLIENT_FAILURES.contains(&exit) => {
                self.container.record_exit();
                blame_engine("the Docker Engine has stopped");
                exit
            }
            (_, Some(_)) => {
                self.container.record_exit();
                blame_engine(
                    "the Docker Engine is not available, so the container's exit status is unknown",
                );
                UNKNOWN_EXIT
            }
            (_, None) => {
                blame_engine(
                    "the Docker Engine is not available, so the container may still be running",
                );
                UNKNOWN_EXIT
            }
        }
    }

    /// Returns whether another process of the engine answers than the one that saw the container
    /// exit. With socket activation no query fails during a restart, but the new process has no
    /// events of the run, except for the removal of a container with `--rm`.
    async fn has_engine_restarted(&self) -> bool {
        // The query uses this host's clock, which may not be that of a remote engine.
        if self.is_stopping.get() || self.first.is_none() {
            return false;
        }

        let has_no_events = async |ahead: Duration| {
            let events = self.container.events(&self.run, ahead).await;
            events.is_some_and(|events| events.iter().all(|event| event.is_removal))
        };
        // The Docker API of podman reports no events for a period that is over. Without the second
        // query, which has to wait, no crash would ever be counted there.
        has_no_events(Duration::ZERO).await && has_no_events(EVENTS_AHEAD).await
    }

    fn is_known_to_run(&self) -> bool {
        self.first.as_ref().is_some_and(|first| !first.has_ended())
    }

    /// Waits for a moment, or until the first process exits.
    async fn pause(&self) {
        match &self.first {
            Some(first) if !first.has_ended() => {
                let _ = timeout(WATCH_INTERVAL, first.ended()).await;
            }
            _ => sleep(RETRY_INTERVAL).await,
        }
    }

    /// Starts a client that passes on the container's further output.
    fn attach(&self, has_input: bool) -> Option<Running> {
        let input = format!("--no-stdin={}", !has_input);
        let command = self.container.runtime_command(&["attach", "--sig-proxy=false", &input]);
        let client = Running::like_this_one(&command);
        self.is_attached.set(client.is_ok());

        client.inspect_err(|why| print_stderr(self.container.failure("attach to", why))).ok()
    }

    /// Forwards signals, with the stop signal in place of SIGTERM. Returns if a request to stop
    /// cannot be delivered.
    async fn forward_signals(&self, early: &mut VecDeque<i32>, signals: &mut Signals) {
        while let Some(signal) = next_signal(early, signals).await {
            let signal = if signal == libc::SIGTERM { self.stop_signal } else { signal };
            if signal == self.stop_signal || is_stop_request(signal) {
                if !self.request_stop(signal).await {
                    return;
                }
            } else if let Err(why) = in_time(self.deliver(signal)).await
                // A stop is followed by SIGCONT, which may come after the container has exited.
                && !self.is_stopping.get()
            {
                print_stderr(
                    self.container.failure(&format!("send {} to", signal_name(signal)), &why),
                );
            }
        }
        std::future::pending().await
    }

    /// Delivers a request to stop, and returns whether that has succeeded in time. A request that
    /// hangs is never repeated, because the engine may still carry it out.
    async fn request_stop(&self, signal: i32) -> bool {
        self.is_stopping.set(true);
        let attempts = async {
            while self.deliver(signal).await.is_err() {
                sleep(RETRY_INTERVAL).await;
            }
        };

        let time = self.stop_time.0.unwrap_or_default().max(ENGINE_TIMEOUT);
        timeout(time, attempts).await.is_ok()
    }

    async fn deliver(&self, signal: i32) -> Result<(), String> {
        let Err(why) = self.container.signal_through_engine(&self.run, signal).await else {
            return Ok(());
        };

        // An engine that refuses requests but still has a client is shutting down, and signals its
        // containers itself. Once it is gone, only a direct signal can reach a container
        // that has survived it.
        match &self.first {
            Some(first) if !self.is_attached.get() => first.signal(signal).map_err(|_| why),
            _ => Err(why),
        }
    }
}
