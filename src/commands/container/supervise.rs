//! The life of a wrapper process, from the start of its container until the container exits.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use woodward_host::os::process::container::{announce, name_wrapper};
use woodward_host::os::sidecar::{self, Manager, Process};
use woodward_model::plan::container::{Engine, own_words};
use woodward_model::util::report::{Code, Failure};

use super::command::{notifies_readiness, with_sockets};
use super::signals::{next_signal, receive_signals};
use super::volumes::RunArguments;
use super::{Container, RUNTIME_TIMEOUT, decode_exit_code, host_paths, memory, terminal};
use crate::systemd::attend::UnitExit;

/// How long a container that has lost its network may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl Container {
    /// Starts the container, forwards signals to it, and returns how it exited.
    ///
    /// `deadline` is a signal and a duration. This process kills itself that long after receiving
    /// the signal, and `contain --end` cleans up.
    pub(super) async fn supervise(
        &self,
        words: &[String],
        deadline: Option<(i32, Duration)>,
    ) -> Result<UnitExit, Failure> {
        name_wrapper();
        let failed = |what: &str, error: std::io::Error| {
            Failure::new(Code::TryAgain, format!("cannot {what}: {error}"))
        };
        let mut signals =
            receive_signals(deadline).map_err(|e| failed("wait for signals", e.into()))?;
        nix::sys::prctl::set_child_subreaper(true)
            .map_err(|e| failed("wait for the container runtime's processes", e.into()))?;

        let given = RunArguments::parse(&words[own_words(words)..]);
        host_paths::check(&given).map_err(|why| self.failure("start", &why))?;

        let group = sidecar::lend();
        if self.engine == Engine::Docker {
            return self.run_under_docker(words, group.as_deref(), &mut signals).await;
        }

        let mut early = VecDeque::new();
        let words = match self.prepare(words, group.as_deref(), &mut signals, &mut early).await {
            ControlFlow::Continue(prepared) => prepared,
            ControlFlow::Break(end) => return Ok(end),
        };

        let run = RunArguments::parse(&words[own_words(&words)..]);
        let has_input = run.is_on("--interactive", "-i");
        let command = self
            .start_command(&words, group.as_deref())
            .map_err(|why| self.failure("start", &why))?;
        let command = with_sockets(command);

        if self.has_tty && has_input {
            terminal::relay_input().map_err(|e| failed("create a terminal", e))?;
        }
        let process = match self.start(&command, group.as_deref(), &mut signals, &mut early).await?
        {
            ControlFlow::Continue(process) => process,
            ControlFlow::Break(end) => return Ok(end),
        };

        let first = self.guess_first_process(process);
        let killed = memory::watch(first, announce(Some(first)));
        tokio::pin!(killed);
        let mut is_watching = true;
        if let Some(manager) = Manager::find()
            && !notifies_readiness(&words)
        {
            manager.tell("READY=1").map_err(|e| failed("report readiness", e))?;
        }

        let ended = Process::open(process).map_err(|e| failed("monitor the container", e))?;
        let target = self.signal_target(process);
        tokio::pin!(target);
        let mut known = None;
        let lost = self.network_lost(&run);
        let overdue = tokio::time::sleep(STOP_TIMEOUT);
        tokio::pin!(lost, overdue);
        let mut is_cut_off = false;

        loop {
            tokio::select! {
                biased;
                was_killed = &mut killed, if is_watching => {
                    is_watching = false;
                    if was_killed {
                        memory::report();
                    }
                }
                () = ended.ended() => break,
                other = &mut lost, if !is_cut_off => {
                    self.report_lost_network(&other);
                    is_cut_off = true;
                    early.push_back(libc::SIGTERM);
                    overdue.as_mut().reset(tokio::time::Instant::now() + STOP_TIMEOUT);
                }
                () = &mut overdue, if is_cut_off => break,
                answer = &mut target, if known.is_none() => known = Some(answer),
                Some(signal) = next_signal(&mut early, &mut signals) => {
                    if known.is_none() {
                        known = tokio::time::timeout(RUNTIME_TIMEOUT, &mut target).await.ok();
                    }
                    let (first, stop) = *known.get_or_insert_with(|| (self.guess_first_process(process), libc::SIGTERM));
                    self.forward_signal(signal, first, stop).await;
                }
            }
        }

        if is_cut_off {
            return Ok(UnitExit::Code(1));
        }
        Ok(match waitpid(Pid::from_raw(process), None) {
            Ok(WaitStatus::Exited(_, code)) => decode_exit_code(code),
            Ok(WaitStatus::Signaled(_, signal, _)) => UnitExit::Signal(signal as i32),
            _ => UnitExit::Code(1),
        })
    }
}
