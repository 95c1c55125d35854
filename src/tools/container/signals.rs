//! Receives the signals that are sent to the wrapper, and forwards them to the container.

use std::collections::VecDeque;
use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc;

use super::{Container, RUNTIME_TIMEOUT};
use crate::os::process::container::{announce, find_by_id};
use crate::os::sidecar;
use crate::plan::container::Engine;
use crate::tools::systemd::attend::exit_by_signal;
use crate::util::report::print_stderr;
use crate::util::task::{boxed, spawn_blocking};

/// Blocks all signals that can be forwarded, and returns a channel that receives them. See
/// [`Container::supervise`] for `deadline`.
pub(super) fn receive_signals(
    deadline: Option<(Signal, Duration)>,
) -> nix::Result<mpsc::UnboundedReceiver<Signal>> {
    let mut signals = SigSet::all();
    // The kernel sends these signals about this process itself, so they are not forwarded.
    for own in
        [Signal::SIGCHLD, Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGILL, Signal::SIGFPE, Signal::SIGPIPE]
    {
        signals.remove(own);
    }
    signals.thread_block()?;

    let (sender, receiver) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Handle::current();
    spawn_blocking(move || {
        loop {
            let signal = signals.wait();
            if let Some((_, time)) = deadline.filter(|(stop, _)| signal == Ok(*stop)) {
                runtime.spawn(boxed(async move {
                    tokio::time::sleep(time).await;
                    exit_by_signal(Signal::SIGKILL as i32)
                }));
            }
            match signal {
                Ok(signal) if sender.send(signal).is_ok() => {}
                // `Signal` cannot represent real-time signals, so they are ignored.
                Err(Errno::EINVAL) => {}
                Ok(_) | Err(_) => break,
            }
        }
    });
    Ok(receiver)
}

/// Returns the next signal to forward, taking those queued in `early` first.
pub(super) async fn next_signal(
    early: &mut VecDeque<Signal>,
    signals: &mut mpsc::UnboundedReceiver<Signal>,
) -> Option<Signal> {
    match early.pop_front() {
        Some(signal) => Some(signal),
        None => signals.recv().await,
    }
}

impl Container {
    /// Returns the PID that receives signals for the running container, and its stop signal, which the image
    /// may override. `process` is the process whose exit means that the container has exited.
    pub(super) async fn signal_target(&self, process: i32) -> (i32, Signal) {
        if self.engine.is_runtime() {
            return (process, Signal::SIGTERM);
        }
        let format = "--format={{.State.Pid}} {{.ID}} {{.Config.StopSignal}}";
        let output = sidecar::asked(&self.runtime_command(&["container", "inspect", format]))
            .await
            .unwrap_or_default();
        let mut fields = output.split_whitespace();
        let [first, id, stop] = [(); 3].map(|()| fields.next().unwrap_or_default());
        if self.engine == Engine::Docker {
            announce(find_by_id(id, first.parse().unwrap_or(0)));
        }
        let first = first.parse().ok().filter(|_| self.engine == Engine::Podman);
        (
            first.unwrap_or_else(|| self.guess_first_process(process)),
            parse_signal(stop).unwrap_or(Signal::SIGTERM),
        )
    }

    /// Forwards a signal to the container's `first` process. SIGTERM is replaced by `stop`, its stop signal.
    pub(super) async fn forward_signal(&self, signal: Signal, first: i32, stop: Signal) {
        let is_stop = matches!(signal, Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT);
        let signal = if signal == Signal::SIGTERM { stop } else { signal };
        // A PID of 0 means that the process exited before it was found. It may also have exited
        // just now, so errors are ignored.
        if self.engine == Engine::Docker && self.has_tty {
            // The client does not always forward signals to a container with a terminal.
            let signal = format!("--signal={}", signal as i32);
            let command = self.runtime_command(&["kill", &signal]);
            let _ = tokio::time::timeout(RUNTIME_TIMEOUT, sidecar::asked(&command)).await;
        } else if first > 0 {
            let _ = kill(Pid::from_raw(first), signal);
            if is_stop && is_frozen(first) {
                self.unpause().await;
            }
        }
    }

    /// Resumes a paused container. A paused container does not handle signals, and with cgroup v1 even
    /// SIGKILL does not terminate it. docker resumes it by itself.
    async fn unpause(&self) {
        let verb = if self.engine.is_runtime() { "resume" } else { "unpause" };
        if let Err(why) = sidecar::asked(&self.runtime_command(&[verb])).await {
            print_stderr(self.failure("unpause", &why));
        }
    }
}

/// Returns whether the process's cgroup is frozen. Returns `false` if cgroups are not mounted at their usual
/// paths.
fn is_frozen(pid: i32) -> bool {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let has_line = |place: &str, group: &str, file: &str, word: &str| {
        let text = fs::read_to_string(format!("/sys/fs/cgroup{place}{group}/{file}"));
        text.is_ok_and(|text| text.lines().any(|line| line == word))
    };
    groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')).any(|(controllers, group)| {
        match controllers {
            "freezer" => has_line("/freezer", group, "freezer.state", "FROZEN"),
            "" => ["", "/unified"].iter().any(|place| has_line(place, group, "cgroup.events", "frozen 1")),
            _ => false,
        }
    })
}

/// Parses a signal in the forms that runtimes print: `SIGINT`, `INT` or `2`.
fn parse_signal(text: &str) -> Option<Signal> {
    match text.parse::<i32>() {
        Ok(number) => Signal::try_from(number).ok(),
        Err(_) => format!("SIG{}", text.trim_start_matches("SIG")).parse().ok(),
    }
}
