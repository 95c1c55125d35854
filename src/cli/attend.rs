//! `woodward attend`, hidden: stands for a service of systemd in a tree (`unit` in a tree file).
//!
//! ```text
//! Starting ── systemctl start has succeeded: READY=1 ──► Running ── the unit has ended ──► end as it ended
//!     │                                                     │  └── a person has stopped it ──► Waiting
//!     │                                                     │                                    │ it is active again
//!     │                                                     └── a person has restarted it ──► end with 79
//!     └───── asked to end (SIGTERM), here or there ──► systemctl stop ──► exit 0
//! ```
//!
//! A stop by hand is no end: nobody restarts what an operator or the upgrade of a package has stopped. When the unit is
//! back, what depends on it has to restart, which the tree does after an end with [`RESTARTED`]; the unit is taken over
//! as it is.
//!
//! The main process of the unit is watched by its pidfd, so that its end is known at once; a unit without one is looked
//! at every [`POLL_INTERVAL`]. A unit that is active already is taken over as it is. When this process is killed, its unit
//! goes on until `attend --end`, the last thing that is run for the child.
#![allow(clippy::disallowed_methods, reason = "asks systemctl, and waits for it")]

use std::collections::HashMap;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal, raise};
use tokio::task::JoinHandle;

use crate::diagnostic::quantities;
use crate::os::sidecar::{self, Manager, Process};
use crate::report::{Code, Failure};

/// How often a unit without a main process is looked at, and one that is on its way from one state to another.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SIGNAL_DELAY: Duration = Duration::from_millis(20);
/// A main process that is still there so long after SIGKILL could not be killed, or is a new one: the unit is told to stop.
const MAX_DYING: Duration = Duration::from_secs(5);
/// The end that says: the unit runs, but no longer as it was started for the tree.
const RESTARTED: u8 = 79;

/// Run a systemd service as a child of a tree
#[derive(clap::Args)]
pub struct Args {
    /// Name of the unit
    #[arg(value_name = "UNIT")]
    unit: String,
    /// Only stop what is still running of the unit
    #[arg(long)]
    end: bool,
    /// Kill the unit this long after requesting the stop
    ///
    /// Use this with a service manager that has one timeout for both the stop and the cleanup.
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    shutdown: Option<Duration>,
}

/// What becomes of the unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Well, or by an orderly stop.
    Well,
    /// With this status.
    Code(u8),
    /// By this signal.
    Signal(i32),
    /// Somebody else has stopped it.
    Stopped,
    /// Somebody else has started it anew.
    Restarted,
}

/// Does it.
pub fn run(args: Args) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    let ended = runtime.block_on(async {
        match args.end {
            true => end(&args.unit).await.map(|()| End::Well),
            false => attend(&args.unit, args.shutdown).await,
        }
    });
    // The thread that waits for a signal is not waited for.
    runtime.shutdown_background();
    match ended {
        Ok(End::Well) => ExitCode::SUCCESS,
        Ok(End::Code(code)) => ExitCode::from(code),
        Ok(End::Signal(number)) => end_by(number),
        // Nobody comes to hear that it is stopped: it is waited for.
        Ok(End::Restarted | End::Stopped) => ExitCode::from(RESTARTED),
        Err(failure) => failure.report(),
    }
}

/// `within`: a stop that takes longer is not waited for; `attend --end` does the rest.
async fn attend(unit: &str, within: Option<Duration>) -> Result<End, Failure> {
    let failed =
        |what: &str, error: std::io::Error| Failure::new(Code::TryAgain, format!("cannot {what}: {error}"));
    let mut asked = asked().map_err(|e| failed("wait for signals", e.into()))?;
    fits(unit, &State::of(unit)?)?;
    let begun = async {
        // A unit that has failed too often would be refused; how often it may is for the tree to say.
        let _ = tell("reset-failed", unit).await;
        tell("start", unit).await
    };
    tokio::select! {
        started = begun => started.map_err(|why| Failure::new(Code::Failed, format!("cannot start {unit}: {why}")))?,
        _ = &mut asked => return stop_within(unit, within).await,
    }
    if let Some(manager) = Manager::find() {
        manager.tell("READY=1").map_err(|e| failed("report readiness", e))?;
    }
    let ended = async {
        let ended = over(unit).await?;
        if ended == End::Stopped {
            if let Some(manager) = Manager::find() {
                // It is shown, and nothing depends on it.
                let _ = manager.tell(&format!("STATUS={unit} was stopped manually"));
            }
            while State::of(unit)?.value("ActiveState") != "active" {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(ended)
    };
    tokio::select! {
        ended = ended => ended,
        _ = &mut asked => stop_within(unit, within).await,
    }
}

async fn stop_within(unit: &str, within: Option<Duration>) -> Result<End, Failure> {
    let Some(within) = within else { return stop(unit).await };
    tokio::time::timeout(within, stop(unit)).await.unwrap_or(Ok(End::Signal(Signal::SIGKILL as i32)))
}

async fn stop(unit: &str) -> Result<End, Failure> {
    let stopped = tell("stop", unit).await;
    stopped.map_err(|why| Failure::new(Code::Failed, format!("cannot stop {unit}: {why}")))?;
    Ok(End::Well)
}

/// Whatever is left of it is killed.
async fn end(unit: &str) -> Result<(), Failure> {
    let goes_on = std::env::var("EXIT_STATUS").is_ok_and(|status| status == RESTARTED.to_string());
    if goes_on || State::of(unit)?.is_over() {
        return Ok(());
    }
    // It may have ended meanwhile.
    let _ = systemctl(["kill", "--kill-whom=all", "--signal=SIGKILL", unit]).await;
    // systemd hears of that a moment later, and as long as it names a main process it has not. Told to stop it before, it
    // would run the unit's `ExecStop=` for nobody.
    let killed = Instant::now();
    loop {
        let state = State::of(unit)?;
        if state.is_over() {
            return Ok(());
        }
        let has_main = state.number("MainPID").is_some_and(|pid| pid > 0);
        if killed.elapsed() > if has_main { MAX_DYING } else { POLL_INTERVAL } {
            break;
        }
        tokio::time::sleep(SIGNAL_DELAY).await;
    }
    stop(unit).await.map(drop)
}

/// Whether a tree can have it.
fn fits(unit: &str, state: &State) -> Result<(), Failure> {
    let cannot = |why: &str| Failure::new(Code::Config, format!("cannot start {unit}: {why}"));
    match (state.value("LoadState"), state.value("Restart")) {
        ("loaded", "no") => Ok(()),
        ("loaded", other) => {
            let hint = "set Restart=no in the unit, so that only woodward restarts it";
            Err(cannot(&format!("systemd also restarts it (Restart={other})")).hint(hint))
        }
        ("not-found", _) => Err(cannot("the unit does not exist")),
        (state, _) => Err(cannot(&format!("it is {state}")).hint("run systemctl status for details")),
    }
}

/// Resolves when it has ended.
async fn over(unit: &str) -> Result<End, Failure> {
    let begun = State::of(unit)?.value("InvocationID").to_owned();
    loop {
        let state = State::of(unit)?;
        if state.is_over() {
            // systemd forgets at once a unit that has ended well and that no other refers to.
            let forgotten = state.value("InvocationID").is_empty();
            return Ok(if forgotten && was_told_to_stop(&begun) { End::Stopped } else { state.end() });
        }
        if state.value("ActiveState") == "active" && state.value("InvocationID") != begun {
            return Ok(End::Restarted);
        }
        let main = state.number("MainPID").filter(|pid| *pid > 0).and_then(|pid| Process::open(pid).ok());
        match main {
            Some(main) => {
                main.ended().await;
                tokio::time::sleep(SIGNAL_DELAY).await;
            }
            None if state.value("ActiveState") == "active" => tokio::time::sleep(POLL_INTERVAL).await,
            None => tokio::time::sleep(SIGNAL_DELAY).await,
        }
    }
}

/// Whether the journal has it that somebody stopped this run of a unit.
fn was_told_to_stop(invocation: &str) -> bool {
    /// `SD_MESSAGE_UNIT_STOPPING`: it has a job for that. An end by itself has none.
    const STOPPING: &str = "MESSAGE_ID=de5b426a63be47a7b6ac3eaac82e2f6f";
    let journal = |words: &[&str]| Command::new("journalctl").args(words).output();
    // What was said just now may still be on its way. Who may not ask for that finds it all the same, most of the time.
    let _ = journal(&["--sync"]);
    let [system, user] = ["", "USER_"].map(|whose| format!("{whose}INVOCATION_ID={invocation}"));
    let found = journal(&["--quiet", "--lines=1", "--output=cat", STOPPING, &system, "+", STOPPING, &user]);
    found.is_ok_and(|found| found.status.success() && !found.stdout.is_empty())
}

/// What systemd says of a unit.
struct State(HashMap<String, String>);

impl State {
    fn of(unit: &str) -> Result<State, Failure> {
        let wanted = "LoadState,ActiveState,Restart,MainPID,Result,ExecMainCode,ExecMainStatus,InvocationID,\
                      ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic";
        let mut command = Command::new("systemctl");
        let out = command.args(scope()).args(["show", "-p", wanted, "--", unit]).output();
        let cannot = |why: String| {
            let hint = "`unit` in a tree requires a running systemd";
            Failure::new(Code::TryAgain, format!("cannot query {unit}: {why}")).hint(hint)
        };
        match out {
            Ok(out) if out.status.success() => Ok(State::parse(&String::from_utf8_lossy(&out.stdout))),
            Ok(out) => Err(cannot(String::from_utf8_lossy(&out.stderr).trim().to_owned())),
            Err(error) => Err(cannot(format!("systemctl: {error}"))),
        }
    }

    fn parse(text: &str) -> State {
        let pair = |line: &str| line.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        State(text.lines().filter_map(pair).collect())
    }

    fn value(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    fn number(&self, key: &str) -> Option<i32> {
        self.value(key).parse().ok()
    }

    fn is_over(&self) -> bool {
        matches!(self.value("ActiveState"), "inactive" | "failed")
    }

    /// Somebody had it stopped: it was no longer active before its process ended, not the other way round.
    fn was_stopped(&self) -> bool {
        let time = |key| self.value(key).parse::<u64>().unwrap_or(0);
        let (left, exited) = (time("ActiveExitTimestampMonotonic"), time("ExecMainExitTimestampMonotonic"));
        left > 0 && left < exited
    }

    /// How its main process ended (`ExecMainCode` is the `si_code` of `waitid(2)`), where systemd does not call that a
    /// success.
    fn end(&self) -> End {
        let status = self.number("ExecMainStatus").unwrap_or(0);
        match (self.value("Result"), self.number("ExecMainCode")) {
            (_, _) if self.was_stopped() => End::Stopped,
            ("success", _) => End::Well,
            (_, Some(libc::CLD_KILLED | libc::CLD_DUMPED)) => End::Signal(status),
            // A failure that is none of the main process: a hook, a time that was over.
            (_, _) => End::Code(u8::try_from(status).ok().filter(|code| *code != 0).unwrap_or(1)),
        }
    }
}

async fn tell(verb: &str, unit: &str) -> Result<(), String> {
    systemctl([verb, "--", unit]).await
}

async fn systemctl<const N: usize>(words: [&str; N]) -> Result<(), String> {
    let command = ["systemctl"].iter().chain(scope()).chain(&words).map(|word| (*word).to_owned());
    sidecar::run(&command.collect::<Vec<_>>()).await
}

/// Whose systemd: that of the machine for root, else that of the user.
fn scope() -> &'static [&'static str] {
    if nix::unistd::geteuid().is_root() { &[] } else { &["--user"] }
}

/// Resolves when this process is asked to end.
fn asked() -> nix::Result<JoinHandle<nix::Result<Signal>>> {
    let mut signals = SigSet::empty();
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().for_each(|signal| signals.add(signal));
    signals.thread_block()?;
    Ok(tokio::task::spawn_blocking(move || signals.wait()))
}

/// Ends as the unit did, so that whoever reads the status sees the same.
pub(super) fn end_by(number: i32) -> ExitCode {
    if let Ok(signal) = Signal::try_from(number) {
        // The core is the unit's.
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
    fn it_ends_as_its_unit_did() {
        let check = |text: &str, end: End| assert_eq!(State::parse(text).end(), end, "{text}");
        check("Result=success\nExecMainCode=1\nExecMainStatus=143", End::Well);
        check("Result=exit-code\nExecMainCode=1\nExecMainStatus=3", End::Code(3));
        check("Result=signal\nExecMainCode=2\nExecMainStatus=9", End::Signal(9));
        check("Result=core-dump\nExecMainCode=3\nExecMainStatus=6", End::Signal(6));
        check("Result=timeout\nExecMainCode=1\nExecMainStatus=0", End::Code(1));
        let times = |left, exited| {
            format!(
                "Result=success\nActiveExitTimestampMonotonic={left}\nExecMainExitTimestampMonotonic={exited}"
            )
        };
        check(&times(5, 6), End::Stopped);
        check(&times(6, 5), End::Well);
    }

    #[test]
    fn only_one_of_the_two_may_restart() {
        let check = |text: &str, message: Option<&str>| {
            let refusal = fits("x.service", &State::parse(text)).err().map(|failure| failure.to_string());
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
        check("LoadState=not-found\nRestart=no", Some("cannot start x.service: the unit does not exist"));
    }
}
