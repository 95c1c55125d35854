//! Starts a container, and finds the process whose exit means that the container has exited.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use woodward_host::os::procfs;
use woodward_host::os::sidecar::{self, Running};
use woodward_model::plan::container::{Engine, own_words};
use woodward_model::util::report::{Failure, print_stderr};
use woodward_model::util::values::quantities::SIGRTMIN;

use super::signals::{Signals, is_stop_request, send};
use super::{
    Container, EXIT_NOT_STARTED, POLL_INTERVAL, RUNTIME_TIMEOUT, START_ID, START_LABEL, bundle,
    decode_exit_code, is_monitor, label, networks, owner_id,
};
use crate::systemd::attend::UnitExit;

/// The polling interval while waiting for the container to be reparented, which takes only as long
/// as a process exit.
const REPARENT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The result of the runtime's start command.
#[derive(Clone, Copy)]
enum StartOutcome {
    /// The runtime exited successfully. Unless it was attached, the container is now running.
    RuntimeExited,
    /// The container is running, and the runtime's client stays attached to it.
    Attached,
    /// The runtime failed with this exit code, and has printed the reason.
    Failed(u8),
    /// This signal requested a stop during the start. Any processes of the container die with this
    /// process.
    Stopped(i32),
}

/// Returns the result of `work`, or how this process exits if a request to stop comes first. Other
/// signals are kept in `early`.
pub(super) async fn unless_stopped<T>(
    work: impl Future<Output = T>,
    is_stop: impl Fn(i32) -> bool,
    signals: &mut Signals,
    early: &mut VecDeque<i32>,
) -> ControlFlow<UnitExit, T> {
    tokio::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return ControlFlow::Continue(result),
            Some(signal) = signals.recv() => {
                if is_stop(signal) {
                    return ControlFlow::Break(UnitExit::Signal(signal));
                }
                early.push_back(signal);
            }
        }
    }
}

impl Container {
    /// Returns `words` with named volumes, or how this process exits if the container is not to be
    /// started. Pulling an image can take long, so a request to stop interrupts it. Other
    /// signals are kept in `early`.
    pub(super) async fn prepare(
        &self,
        words: &[String],
        group: Option<&str>,
        signals: &mut Signals,
        early: &mut VecDeque<i32>,
    ) -> ControlFlow<UnitExit, Vec<String>> {
        // A runtime that is not installed is reported by the attempt to start it.
        if self.engine.is_runtime() || !self.is_runtime_installed() {
            return ControlFlow::Continue(words.to_vec());
        }

        let (own, arguments) = words.split_at(own_words(words));
        let named = async {
            let arguments = self.with_named_volumes(arguments).await?;
            match self.keep {
                Some(_) => self.resume(own, &arguments, group).await,
                None => Ok(arguments),
            }
        };

        match unless_stopped(named, is_stop_request, signals, early).await? {
            Ok(arguments) => ControlFlow::Continue([own, &arguments].concat()),
            Err(why) => {
                print_stderr(self.failure("start", &why));
                ControlFlow::Break(UnitExit::Code(EXIT_NOT_STARTED))
            }
        }
    }

    /// Runs `command` to start the container. Returns the process to wait for, or how this process
    /// exits if the container is not running. If an old container is in the way, it is removed
    /// and the start is repeated once.
    pub(super) async fn start(
        &self,
        command: &[String],
        group: Option<&str>,
        signals: &mut Signals,
        early: &mut VecDeque<i32>,
    ) -> Result<ControlFlow<UnitExit, i32>, Failure> {
        let mut may_retry = true;
        loop {
            let mut engine =
                Running::like_this_one(command).map_err(|why| self.failure("start", &why))?;
            let outcome = self.wait_for_start(&mut engine, signals, early).await?;
            networks::release_name_server();

            return Ok(match outcome {
                // An attached client exits only when the container has, so the container has
                // already finished.
                StartOutcome::RuntimeExited if self.has_tty => {
                    ControlFlow::Break(UnitExit::Success)
                }
                StartOutcome::RuntimeExited => {
                    ControlFlow::Continue(self.inherited_process().await)
                }
                StartOutcome::Attached => {
                    let pid = engine.pid();
                    // The caller reaps the client by its PID, like the processes of the other
                    // runtimes.
                    std::mem::forget(engine);
                    ControlFlow::Continue(pid)
                }
                StartOutcome::Stopped(signal) => ControlFlow::Break(UnitExit::Signal(signal)),
                StartOutcome::Failed(code) => {
                    let by_engine = code == EXIT_NOT_STARTED || self.engine.is_runtime();
                    if by_engine
                        && early.is_empty()
                        && may_retry
                        && self.remove_old_container(group).await?
                    {
                        may_retry = false;
                        continue;
                    }
                    ControlFlow::Break(decode_exit_code(i32::from(code)))
                }
            });
        }
    }

    /// Removes an old container that has this name, such as one that the runtime still lists after
    /// a power loss. Returns whether there was one. Fails if it is running and has another
    /// owner.
    async fn remove_old_container(&self, group: Option<&str>) -> Result<bool, Failure> {
        let is_removable = match self.is_removable(&[owner_id(group)]).await {
            Ok(Some(is_removable)) => is_removable,
            Ok(None) => return self.remove_half_created().await,
            Err(_) => return Ok(false),
        };
        if !is_removable {
            return Err(self.name_is_taken());
        }
        // The start has failed for another reason, because `resume` has removed any outdated
        // container.
        if self.keep.is_some() && self.kept_checksum().await != Ok(None) {
            return Ok(false);
        }
        self.report_removal().await;
        self.remove().await?;
        Ok(true)
    }

    /// Reports that an old container is about to be removed.
    pub(super) async fn report_removal(&self) {
        print_stderr(format_args!(
            "removing the container {} left by an earlier start or by another program",
            self.name
        ));
        if !self.engine.is_runtime() {
            self.report_anonymous_volumes().await;
        }
    }

    /// Waits until the runtime has started the container or has failed to. Signals that arrive when
    /// the container may already be running are queued in `early`, to be forwarded to it later.
    async fn wait_for_start(
        &self,
        engine: &mut Running,
        signals: &mut Signals,
        early: &mut VecDeque<i32>,
    ) -> Result<StartOutcome, Failure> {
        let pid = Pid::from_raw(engine.pid());
        let running = async {
            let query = self.running_query(&format!("eq {} {:?}", label(START_LABEL), *START_ID));
            // podman passes on the output of a terminal only while its client stays attached.
            while !self.has_tty
                || !sidecar::asked(&query).await.is_ok_and(|output| output.trim() == "true")
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::pin!(running);

        loop {
            tokio::select! {
                ended = engine.ended() => {
                    let status = ended.map_err(|why| self.failure("start", &why))?;
                    return Ok(match status.code() {
                        Some(0) => StartOutcome::RuntimeExited,
                        Some(code) => StartOutcome::Failed(u8::try_from(code).unwrap_or(1)),
                        None => StartOutcome::Failed(u8::try_from(128 + status.signal().unwrap_or(0)).unwrap_or(1)),
                    });
                }
                () = &mut running => return Ok(StartOutcome::Attached),
                Some(signal) = signals.recv() => {
                    if signal >= SIGRTMIN || has_exited(pid) || self.monitor_pid().is_some() {
                        early.push_back(signal);
                    } else if is_stop_request(signal) && self.engine.is_runtime() {
                        // Do not forward the signal. crun would exit as if another container had
                        // the same name, and runc would swallow it.
                        return Ok(StartOutcome::Stopped(signal));
                    } else {
                        send(pid.as_raw(), signal);
                    }
                }
            }
        }
    }

    /// Returns the process that the runtime left behind and whose exit means that the container has
    /// exited, or 0 if there is none.
    async fn inherited_process(&self) -> i32 {
        if !self.engine.is_runtime() {
            return self.monitor_pid().unwrap_or(0);
        }
        let Some(first) = bundle::first_process(&self.name) else { return 0 };
        // crun exits before one of its helper processes, which is the container's parent until it
        // exits too.
        let own = std::process::id().cast_signed();
        let handed_over = async {
            while !procfs::of(own).children().contains(&first) {
                tokio::time::sleep(REPARENT_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(RUNTIME_TIMEOUT, handed_over).await;
        for other in procfs::of(own).children().into_iter().filter(|&child| child != first) {
            let _ = waitpid(Pid::from_raw(other), Some(WaitPidFlag::WNOHANG));
        }
        first
    }

    /// Guesses the container's first process when the runtime does not report it.
    pub(super) fn guess_first_process(&self, process: i32) -> i32 {
        match self.engine {
            Engine::Podman => {
                let monitor = self.monitor_pid().unwrap_or(process);
                procfs::of(monitor).children().first().copied().unwrap_or(0)
            }
            _ => process,
        }
    }

    /// Returns the PID of podman's monitor. The monitor appears shortly before the container runs
    /// and before podman exits.
    fn monitor_pid(&self) -> Option<i32> {
        let mut children = procfs::OWN.children().into_iter();
        children.find(|pid| self.engine == Engine::Podman && is_monitor(*pid))
    }
}

/// Returns whether a child process has exited, without reaping it.
fn has_exited(child: Pid) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    !matches!(waitid(Id::Pid(child), flags), Ok(WaitStatus::StillAlive))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_during_an_oci_start_is_not_treated_as_a_failure() {
        for engine in [Engine::Crun, Engine::Runc] {
            let container =
                Container { engine, name: "t.web".to_owned(), has_tty: false, keep: None };
            // This process ignores SIGTERM.
            let command =
                ["sh", "-c", "trap '' TERM; while :; do sleep 1; done"].map(str::to_owned);
            let mut running = Running::like_this_one(&command).unwrap();
            let (sender, mut signals) = tokio::sync::mpsc::unbounded_channel();
            sender.send(libc::SIGTERM).unwrap();
            let started =
                container.wait_for_start(&mut running, &mut signals, &mut VecDeque::new()).await;
            assert!(matches!(started, Ok(StartOutcome::Stopped(libc::SIGTERM))), "{engine:?}");
        }
    }
}
