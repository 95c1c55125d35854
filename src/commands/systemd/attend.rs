//! The proxy process (`woodward attend`) that represents a systemd service in a tree (`unit`
//! in a tree file).
//!
//! ```text
//! Starting ── systemctl start succeeded: READY=1 ──► Running ── the unit exited ──► exit with its status
//!     │                                                 │  └── an operator stopped it ──► Waiting
//!     │                                                 │                                    │ active again
//!     │                                                 └── an operator restarted it ──► exit 79
//!     └───── SIGTERM, in any state ──► systemctl stop ──► exit 0
//! ```
//!
//! * If an operator or a package upgrade stops the unit, this process keeps running, so that the
//!   tree does not restart the unit. It has a status text only then, by which the daemon shows the
//!   child as stopped.
//! * When the unit is active again, its dependents have to restart. This process requests its own
//!   restart, so that the tree counts no crash, and exits with [`EXIT_RESTARTED`].
//! * A unit that is already active is adopted without a restart.
//! * The unit's main process is watched through a pidfd, so its exit is noticed at once. A unit
//!   without a main process is polled every [`POLL_INTERVAL`].
//! * If this process is killed, the unit keeps running until `attend --end`, which is the last
//!   command run for the child.
#![allow(clippy::disallowed_methods, reason = "asks systemctl, and waits for it")]

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal, raise};
use tokio::task::JoinHandle;
use woodward_host::os::sidecar::{self, Manager, Process};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn_blocking;
use woodward_model::util::values::quantities;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};

use super::installed::daemon_of;
use super::this_program;

/// How often to poll a unit that has no main process, or that an operator has stopped.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The short polling interval, used while systemd is processing an exit or a state change.
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the main process to exit after SIGKILL. If there is still one, it is
/// unkillable or new, and the unit is stopped with `systemctl stop`.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit code that means the unit is running, but was restarted outside the tree.
const EXIT_RESTARTED: u8 = 79;

/// Run a systemd service as a child of a tree
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Name of the unit
    #[arg(value_name = "UNIT")]
    unit: String,
    /// Attend to a file system instead; UNIT is its mount point
    #[arg(long)]
    mount: bool,
    /// Only stop what is still running of the unit
    #[arg(long)]
    end: bool,
    /// Kill the unit this long after requesting the stop
    ///
    /// Use this with a service manager that has one timeout for both the stop and the cleanup.
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    shutdown: Option<Duration>,
}

/// How a run of the unit finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnitExit {
    /// The unit exited successfully, or was stopped on request.
    Success,
    /// The unit failed with this exit code.
    Code(u8),
    /// The unit was killed by this signal.
    Signal(i32),
    /// The unit was stopped from outside the tree.
    Stopped,
    /// The unit was restarted from outside the tree.
    Restarted,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    if args.mount {
        return runtime.block_on(crate::mount::main(args.unit.as_ref(), args.end));
    }
    let ended = runtime.block_on(async {
        if args.end {
            kill_remaining(&args.unit).await.map(|()| UnitExit::Success)
        } else {
            start_and_watch(&args.unit, args.shutdown).await
        }
    });
    // Do not wait for the thread that is blocked waiting for a signal.
    runtime.shutdown_background();
    match ended {
        Ok(UnitExit::Success) => ExitCode::SUCCESS,
        Ok(UnitExit::Code(code)) => ExitCode::from(code),
        Ok(UnitExit::Signal(number)) => exit_by_signal(number),
        // `Stopped` is only returned once the unit is active again, so it also counts as a restart.
        Ok(UnitExit::Restarted | UnitExit::Stopped) => ExitCode::from(EXIT_RESTARTED),
        Err(failure) => failure.report(),
    }
}

/// Starts the unit and watches it until it exits or this process is told to stop. A stop that takes
/// longer than `within` is abandoned, and `attend --end` finishes it.
async fn start_and_watch(unit: &str, within: Option<Duration>) -> Result<UnitExit, Failure> {
    let failed = |what: &str, error: std::io::Error| {
        Failure::new(Code::TryAgain, format!("cannot {what}: {error}"))
    };
    let mut asked = wait_for_stop_signal().map_err(|e| failed("wait for signals", e.into()))?;
    check_supervisable(unit, &query(unit)?)?;

    let begun = async {
        // systemd refuses to start a unit that has failed too often, but the restart limit is the
        // tree's decision.
        let _ = systemctl_on_unit("reset-failed", unit).await;
        systemctl_on_unit("start", unit).await
    };
    tokio::select! {
        started = begun => started.map_err(|why| Failure::new(Code::Failed, format!("cannot start {unit}: {why}")))?,
        _ = &mut asked => return stop_within(unit, within).await,
    }

    // The dependents start with this run of the unit, so it must be known before the child is
    // ready.
    let state = query(unit)?;
    if let Some(manager) = Manager::find() {
        manager.tell("READY=1").map_err(|e| failed("report readiness", e))?;
    }

    let ended = async {
        let ended = wait_for_exit(unit, state.get("InvocationID")).await?;
        if ended == UnitExit::Stopped {
            if let Some(manager) = Manager::find() {
                // Without the status text, the child is only shown as up.
                let _ = manager.tell(&format!("STATUS={unit} was stopped manually"));
            }
            while query(unit)?.active_state() != ActiveState::Active {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(ended)
    };
    let ended: Result<UnitExit, Failure> = tokio::select! {
        ended = ended => ended,
        _ = &mut asked => return stop_within(unit, within).await,
    };

    if matches!(ended, Ok(UnitExit::Restarted | UnitExit::Stopped)) {
        tokio::select! {
            _ = request_restart(unit) => {}
            _ = &mut asked => {}
        }
    }
    ended
}

/// Requests a restart of this child from its daemon. Returns only if that is not possible, as in a
/// native unit.
async fn request_restart(unit: &str) -> Option<()> {
    let path = std::env::var("WOODWARD_PATH").ok()?;
    let (unit, keeper) = (unit.to_owned(), nix::unistd::getppid().to_string());
    let find = move || Some(daemon_of(&unit, &keeper).ok()?.1.socket.display().to_string());
    let socket = spawn_blocking(find).await.ok()??;

    let program = this_program().display().to_string();
    sidecar::run(&[program, "restart".to_owned(), format!("--socket={socket}"), path]).await.ok()
}

async fn stop_within(unit: &str, within: Option<Duration>) -> Result<UnitExit, Failure> {
    let Some(within) = within else { return stop(unit).await };
    tokio::time::timeout(within, stop(unit))
        .await
        .unwrap_or(Ok(UnitExit::Signal(Signal::SIGKILL as i32)))
}

async fn stop(unit: &str) -> Result<UnitExit, Failure> {
    let stopped = systemctl_on_unit("stop", unit).await;
    stopped.map_err(|why| Failure::new(Code::Failed, format!("cannot stop {unit}: {why}")))?;
    Ok(UnitExit::Success)
}

/// Kills the unit's remaining processes, unless the unit was restarted outside the tree and is
/// about to be adopted.
async fn kill_remaining(unit: &str) -> Result<(), Failure> {
    let goes_on =
        std::env::var("EXIT_STATUS").is_ok_and(|status| status == EXIT_RESTARTED.to_string());
    if goes_on || query(unit)?.active_state().is_down() {
        return Ok(());
    }
    // This can fail if the unit has exited in the meantime.
    let _ = systemctl(["kill", "--signal=SIGKILL", unit]).await;
    // Wait until systemd has noticed the kill and no longer reports a main process. An earlier stop
    // would run the unit's `ExecStop=` for a dead process.
    let killed = Instant::now();
    loop {
        let state = query(unit)?;
        if state.active_state().is_down() {
            return Ok(());
        }
        let has_main = state.number("MainPID") > 0;
        let timeout = if has_main { KILL_TIMEOUT } else { POLL_INTERVAL };
        if killed.elapsed() > timeout {
            break;
        }
        tokio::time::sleep(SHORT_POLL_INTERVAL).await;
    }
    stop(unit).await.map(drop)
}

/// Checks that a tree can supervise the unit: it must be loaded and have `Restart=no`.
fn check_supervisable(unit: &str, state: &UnitProperties) -> Result<(), Failure> {
    let cannot = |why: &str| Failure::new(Code::Config, format!("cannot start {unit}: {why}"));
    match (state.get("LoadState"), state.get("Restart")) {
        ("loaded", "no") => Ok(()),
        ("loaded", other) => {
            let hint = "set Restart=no in the unit, so that only woodward restarts it";
            Err(cannot(&format!("systemd also restarts it (Restart={other})")).hint(hint))
        }
        ("not-found", _) => Err(cannot("the unit does not exist")),
        (state, _) => {
            Err(cannot(&format!("it is {state}")).hint("run systemctl status for details"))
        }
    }
}

/// Waits until the run with the invocation ID `begun` is over, and returns how it finished.
async fn wait_for_exit(unit: &str, begun: &str) -> Result<UnitExit, Failure> {
    loop {
        let state = query(unit)?;
        if state.active_state().is_down() {
            // systemd immediately unloads a unit that exited successfully if no other unit refers
            // to it.
            let forgotten = state.get("InvocationID").is_empty();
            return Ok(if forgotten && journal_shows_stop(begun) {
                UnitExit::Stopped
            } else {
                exit_of(&state)
            });
        }
        if state.get("InvocationID") != begun {
            if state.active_state() == ActiveState::Active {
                return Ok(UnitExit::Restarted);
            }
            // The next run is still starting. Waiting for its main process to exit would hide the
            // restart.
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let main = state
            .get("MainPID")
            .parse::<i32>()
            .ok()
            .filter(|pid| *pid > 0)
            .and_then(|pid| Process::open(pid).ok());
        match main {
            Some(main) => {
                main.ended().await;
                tokio::time::sleep(SHORT_POLL_INTERVAL).await;
            }
            None if state.active_state() == ActiveState::Active => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            None => tokio::time::sleep(SHORT_POLL_INTERVAL).await,
        }
    }
}

/// Returns whether journald has a record that this invocation of a unit was stopped on request.
fn journal_shows_stop(invocation: &str) -> bool {
    /// `SD_MESSAGE_UNIT_STOPPING`. systemd logs it for a stop job, but not when the unit exits by
    /// itself.
    const STOPPING: &str = "MESSAGE_ID=de5b426a63be47a7b6ac3eaac82e2f6f";
    let journal = |words: &[&str]| Command::new("journalctl").args(words).output();
    // Flush records that are still in transit. A user who may not sync the journal usually finds
    // the record anyway.
    let _ = journal(&["--sync"]);
    let [system, user] = ["", "USER_"].map(|whose| format!("{whose}INVOCATION_ID={invocation}"));
    let found =
        journal(&["--quiet", "--lines=1", "--output=cat", STOPPING, &system, "+", STOPPING, &user]);
    found.is_ok_and(|found| found.status.success() && !found.stdout.is_empty())
}

fn query(unit: &str) -> Result<UnitProperties, Failure> {
    let wanted = "LoadState,ActiveState,Restart,MainPID,Result,ExecMainCode,ExecMainStatus,InvocationID,\
                  ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic";
    let mut command = Command::new("systemctl");
    let out = command.args(scope_args()).args(["show", "-p", wanted, "--", unit]).output();
    let cannot = |why: String| {
        let hint = "`unit` in a tree requires a running systemd";
        Failure::new(Code::TryAgain, format!("cannot query {unit}: {why}")).hint(hint)
    };
    match out {
        Ok(out) if out.status.success() => {
            Ok(UnitProperties::parse(&String::from_utf8_lossy(&out.stdout)))
        }
        Ok(out) => Err(cannot(String::from_utf8_lossy(&out.stderr).trim().to_owned())),
        Err(error) => Err(cannot(format!("systemctl: {error}"))),
    }
}

/// Returns whether the unit was stopped on request. In that case it left the active state before
/// its main process exited.
fn was_stopped_on_request(state: &UnitProperties) -> bool {
    let left = state.number("ActiveExitTimestampMonotonic");
    let exited = state.number("ExecMainExitTimestampMonotonic");
    left > 0 && left < exited
}

/// Returns how the unit finished. For a failure, this is the status of its main process.
/// `ExecMainCode` is the `si_code` of `waitid(2)`.
fn exit_of(state: &UnitProperties) -> UnitExit {
    let status = state.get("ExecMainStatus").parse::<i32>().unwrap_or(0);
    match (state.get("Result"), state.get("ExecMainCode").parse::<i32>().ok()) {
        (_, _) if was_stopped_on_request(state) => UnitExit::Stopped,
        ("success", _) => UnitExit::Success,
        (_, Some(libc::CLD_KILLED | libc::CLD_DUMPED)) => UnitExit::Signal(status),
        // Use exit code 1 if the failure was not in the main process, such as a failed hook or a
        // timeout.
        (_, _) => UnitExit::Code(u8::try_from(status).ok().filter(|code| *code != 0).unwrap_or(1)),
    }
}

async fn systemctl_on_unit(verb: &str, unit: &str) -> Result<(), String> {
    systemctl([verb, "--", unit]).await
}

async fn systemctl<const N: usize>(words: [&str; N]) -> Result<(), String> {
    let command =
        ["systemctl"].iter().chain(scope_args()).chain(&words).map(|word| (*word).to_owned());
    sidecar::run(&command.collect::<Vec<_>>()).await
}

/// Returns the `systemctl` arguments that select the service manager: the system's for root,
/// otherwise the user's.
fn scope_args() -> &'static [&'static str] {
    if nix::unistd::geteuid().is_root() { &[] } else { &["--user"] }
}

/// Blocks SIGTERM, SIGINT and SIGHUP, and returns a task that completes when one of them arrives.
fn wait_for_stop_signal() -> nix::Result<JoinHandle<nix::Result<Signal>>> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals.thread_block()?;
    Ok(spawn_blocking(move || signals.wait()))
}

/// Terminates this process with the given signal, so that its parent sees the same status as that
/// of the process it represents.
pub(crate) fn exit_by_signal(number: i32) -> ExitCode {
    if let Ok(signal) = Signal::try_from(number) {
        // A core dump of this proxy process would be useless.
        let _ = nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_CORE, 0, 0);
        let mut signals = SigSet::empty();
        signals.add(signal);
        let _ = signals.thread_unblock();
        let _ = raise(signal);
    }
    ExitCode::from(u8::try_from(128 + number).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_mirrors_that_of_the_unit() {
        let check = |text: &str, end: UnitExit| {
            assert_eq!(exit_of(&UnitProperties::parse(text)), end, "{text}")
        };
        check("Result=success\nExecMainCode=1\nExecMainStatus=143", UnitExit::Success);
        check("Result=exit-code\nExecMainCode=1\nExecMainStatus=3", UnitExit::Code(3));
        check("Result=signal\nExecMainCode=2\nExecMainStatus=9", UnitExit::Signal(9));
        check("Result=core-dump\nExecMainCode=3\nExecMainStatus=6", UnitExit::Signal(6));
        check("Result=timeout\nExecMainCode=1\nExecMainStatus=0", UnitExit::Code(1));
        let times = |left, exited| {
            format!(
                "Result=success\nActiveExitTimestampMonotonic={left}\nExecMainExitTimestampMonotonic={exited}"
            )
        };
        check(&times(5, 6), UnitExit::Stopped);
        check(&times(6, 5), UnitExit::Success);
    }

    #[test]
    fn a_missing_or_self_restarting_unit_is_rejected() {
        let check = |text: &str, message: Option<&str>| {
            let refusal = check_supervisable("x.service", &UnitProperties::parse(text))
                .err()
                .map(|failure| failure.to_string());
            assert_eq!(
                refusal.as_deref().map(|refusal| refusal.lines().next().unwrap_or_default()),
                message,
                "{text}"
            );
        };
        check("LoadState=loaded\nRestart=no", None);
        check(
            "LoadState=loaded\nRestart=always",
            Some("cannot start x.service: systemd also restarts it (Restart=always)"),
        );
        check(
            "LoadState=not-found\nRestart=no",
            Some("cannot start x.service: the unit does not exist"),
        );
    }
}
