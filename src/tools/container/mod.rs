//! The wrapper process (`woodward contain`) that represents a container in a tree
//! (`container` in a tree file).
//!
//! ```text
//! Starting ── the runtime started it: READY=1 ──► Running ── the container exited ──► exit with its status
//!     └── signals go to the runtime                  └── signals go to the container's first process
//! ```
//!
//! podman, crun and runc exit once they have started a container. This process is a subreaper, so it inherits
//! the process that they leave behind. The process that it waits for depends on the runtime:
//!
//! * podman: its monitor, `conmon`, which exits with the container's status after cleaning up.
//! * crun and runc: the container's first process.
//! * docker, and podman with `--tty`: the client, which keeps running and represents the first process.
//!
//! All of these run in a cgroup below the service's, so they die when this process is killed. The runtime's
//! state on disk is removed by `contain --end`, which is the last command run for the child.
#![allow(clippy::disallowed_methods, reason = "the container runtime is a child of this wrapper process")]

mod bundle;
mod memory;
mod networks;
mod terminal;
mod volumes;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs;
use std::ops::ControlFlow;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode, Output, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use crate::os::container::{announce, find_by_id, name_wrapper};
use crate::os::sidecar::{self, Manager, Process, Running, Side};
use crate::plan::Plan;
use crate::plan::container::{Engine, LIMIT, MAX_PIDS, Root, SPEAKS, name_of, own_words};
use crate::plan::resources::{Controller, Home};
use crate::tools::systemd::attend::{UnitExit, exit_by_signal};
use crate::util::report::{Code, Failure, print_stderr};
use crate::util::values::quantities;
use volumes::RunArguments;

/// The time between two queries of the container runtime.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval while waiting for the container to be reparented, which takes only as long as a
/// process exit.
const REPARENT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long to wait for the container runtime. If it has not reported the image's stop signal by then,
/// SIGTERM is used.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a runtime command is tried. podman may need several attempts for a container whose monitor was
/// killed.
const MAX_ATTEMPTS: u32 = 20;
/// The exit code of podman and docker when they could not start the container.
const EXIT_NOT_STARTED: u8 = 125;
/// The container label that identifies the service that owns the container.
const OWNER_LABEL: &str = "woodward";
/// The container label that holds [`START_ID`]. The name is not enough to recognize the container that this
/// process starts, because another container may be running under that name.
const START_LABEL: &str = "woodward.start";

/// An ID that is different for each wrapper process.
static START_ID: LazyLock<String> = LazyLock::new(|| {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}-{}", std::process::id(), now.as_nanos())
});

/// Run a container as a child of a tree
#[derive(clap::Args)]
pub struct Args {
    /// Only stop and remove what is left of the container
    #[arg(long, conflicts_with = "exec")]
    end: bool,
    /// Run a command in the container
    #[arg(long)]
    exec: bool,
    /// Print nothing if the container does not exist yet
    #[arg(long, requires = "exec")]
    early: bool,
    /// Connect the command to standard input
    #[arg(long, requires = "exec")]
    interactive: bool,
    /// Connect the command to the terminal
    #[arg(long, requires = "exec")]
    tty: bool,
    /// Name of the container [default: derived from the service's path]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Kill the container this long after requesting the stop
    ///
    /// Use this with a service manager that has one timeout for both the stop and the cleanup.
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    shutdown: Option<Duration>,
    /// Signal that stops the container
    #[arg(long, value_name = "SIGNAL", default_value = "SIGTERM")]
    stop_signal: Signal,
    /// Container runtime: podman, docker, crun or runc
    #[arg(value_name = "ENGINE", value_parser = parse_runtime)]
    engine: Engine,
    /// Arguments for the container runtime
    #[arg(last = true, value_name = "WORD")]
    words: Vec<String>,
}

fn parse_runtime(name: &str) -> Result<Engine, String> {
    Engine::of(name).ok_or_else(|| "expected podman, docker, crun or runc".to_owned())
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    let path = std::env::var("WOODWARD_PATH").unwrap_or_default();
    let Some(name) = args.name.or_else(|| (!path.is_empty()).then(|| name_of(&path))) else {
        return Failure::usage("cannot identify the container: neither --name nor WOODWARD_PATH is set")
            .report();
    };
    let has_tty =
        !args.exec && RunArguments::parse(&args.words[own_words(&args.words)..]).is_on("--tty", "-t");
    let container = Container { engine: args.engine, name, has_tty };
    if args.exec {
        let is_starting = match args.engine {
            Engine::Docker => args.early && !container.is_running(),
            _ => sidecar::has_guests() == Some(false),
        };
        let is_for_operator = args.interactive || args.tty;
        if is_starting && is_for_operator {
            return container.failure("run a command in", "it has not started yet").report();
        }
        if is_starting {
            // Fail silently, because the runtime's error message would end up in the service's log.
            return Code::Failed.into();
        }
        let mut words = vec!["exec"];
        // crun and runc always pass on standard input.
        words.extend((is_for_operator && !args.engine.is_runtime()).then_some("--interactive"));
        words.extend(args.tty.then_some("--tty"));
        let command: Vec<OsString> =
            container.runtime_command(&words).into_iter().chain(args.words).map(OsString::from).collect();
        let error = sidecar::execute(&command, sidecar::OURS);
        return container.failure("run a command in", &error.to_string()).report();
    }
    // In a failover group, the kernel kills this process when the keeper dies. A sidecar process then has to
    // kill the container too.
    if !args.end && nix::sys::prctl::get_pdeathsig().is_ok_and(|signal| signal.is_some()) {
        let own = std::process::id().cast_signed();
        match sidecar::sidecar(&[]) {
            Ok(Side::Main) => {}
            Ok(Side::Aside) => {
                sidecar::kill_with(own);
                return ExitCode::SUCCESS;
            }
            Err(error) => return container.failure("monitor", &error.to_string()).report(),
        }
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    let ended = runtime.block_on(async {
        match args.end {
            true => container.clean_up().await.map(|()| UnitExit::Success),
            false => {
                container.supervise(&args.words, args.shutdown.map(|time| (args.stop_signal, time))).await
            }
        }
    });
    // Do not wait for the thread that is blocked waiting for signals.
    runtime.shutdown_background();
    match ended {
        Ok(UnitExit::Code(code)) => ExitCode::from(code),
        Ok(UnitExit::Signal(number)) => exit_by_signal(number),
        Ok(UnitExit::Success | UnitExit::Stopped | UnitExit::Restarted) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

struct Container {
    engine: Engine,
    name: String,
    /// Whether the container has a terminal (`--tty`).
    has_tty: bool,
}

impl Container {
    /// Returns whether the runtime's client runs for as long as the container. podman passes on the output of a terminal only then.
    fn stays_attached(&self) -> bool {
        self.engine == Engine::Docker || self.has_tty
    }

    /// Returns the runtime command that consists of `words` and the container's name.
    fn runtime_command(&self, words: &[&str]) -> Vec<String> {
        let own = self.runtime_program().into_iter().chain(words.iter().copied().map(str::to_owned));
        own.chain([self.name.clone()]).collect()
    }

    fn runtime_program(&self) -> Vec<String> {
        let mut program = vec![self.engine.name().to_owned()];
        if self.engine == Engine::Podman {
            // The systemd cgroup manager would put the container outside the service's cgroup.
            program.push("--cgroup-manager=cgroupfs".to_owned());
        }
        program
    }

    /// Returns a command that prints `true` if the container is running and `condition`, a Go template
    /// expression, is true of it.
    fn running_query(&self, condition: &str) -> Vec<String> {
        let format = format!("--format={{{{and .State.Running ({condition})}}}}");
        self.runtime_command(&["container", "inspect", &format])
    }

    /// Returns whether a container that woodward created is running under this name. Only used with docker.
    fn is_running(&self) -> bool {
        // The owner may be empty, and a container that an older woodward created has no start ID.
        let asked =
            self.running_query(&format!("ne (print {} {}) \"\"", label(OWNER_LABEL), label(START_LABEL)));
        let said = Command::new(&asked[0]).args(&asked[1..]).output();
        said.is_ok_and(|said| said.stdout.trim_ascii() == b"true")
    }

    fn failure(&self, what: &str, why: &str) -> Failure {
        let message = format!("cannot {what} the container {}: {}: {why}", self.name, self.engine.name());
        let failure = Failure::new(Code::Failed, message);
        match self.is_runtime_installed() {
            true => failure,
            false => failure.hint("install it, or set another `engine` in `container`"),
        }
    }

    fn is_runtime_installed(&self) -> bool {
        let path = std::env::var("PATH").unwrap_or_default();
        path.split(':').any(|directory| std::path::Path::new(directory).join(self.engine.name()).is_file())
    }

    /// Starts the container, forwards signals to it, and returns how it exited.
    ///
    /// `deadline` is a signal and a duration. This process kills itself that long after receiving the signal,
    /// and `contain --end` cleans up.
    async fn supervise(
        &self,
        words: &[String],
        deadline: Option<(Signal, Duration)>,
    ) -> Result<UnitExit, Failure> {
        name_wrapper();
        let started = SystemTime::now();
        let exit = self.start_and_wait(words, deadline).await?;
        let has_failed = matches!(exit, UnitExit::Code(_) | UnitExit::Signal(libc::SIGKILL));
        if self.engine == Engine::Docker && has_failed && self.has_oom_event(started).await {
            memory::report();
        }
        Ok(exit)
    }

    async fn start_and_wait(
        &self,
        words: &[String],
        deadline: Option<(Signal, Duration)>,
    ) -> Result<UnitExit, Failure> {
        let failed = |what: &str, error: std::io::Error| {
            Failure::new(Code::TryAgain, format!("cannot {what}: {error}"))
        };
        let mut signals = receive_signals(deadline).map_err(|e| failed("wait for signals", e.into()))?;
        nix::sys::prctl::set_child_subreaper(true)
            .map_err(|e| failed("wait for the container runtime's processes", e.into()))?;
        let group = sidecar::lend();
        let mut early = VecDeque::new();
        let words = match self.prepare(words, &mut signals, &mut early).await {
            ControlFlow::Continue(words) => words,
            ControlFlow::Break(end) => return Ok(end),
        };
        let command =
            self.start_command(&words, group.as_deref()).map_err(|why| self.failure("start", &why))?;
        let command = with_sockets(command);
        if self.has_tty && RunArguments::parse(&words[own_words(&words)..]).is_on("--interactive", "-i") {
            terminal::relay_input().map_err(|e| failed("create a terminal", e))?;
        }
        let mut again = true;
        let process = loop {
            let mut engine = Running::like_this_one(&command).map_err(|why| self.failure("start", &why))?;
            let started = self.wait_for_start(&mut engine, &mut signals, &mut early).await?;
            networks::release_name_server();
            match started {
                // An attached client exits only when the container has, so the container has already finished.
                StartOutcome::RuntimeExited if self.stays_attached() => return Ok(UnitExit::Success),
                StartOutcome::RuntimeExited => break self.inherited_process().await,
                StartOutcome::Attached => {
                    let pid = engine.pid();
                    // The client is reaped by its PID below, like the processes of the other runtimes.
                    std::mem::forget(engine);
                    break pid;
                }
                StartOutcome::Stopped(signal) => return Ok(UnitExit::Signal(signal as i32)),
                StartOutcome::Failed(code) => {
                    let by_engine = code == EXIT_NOT_STARTED || self.engine.is_runtime();
                    let found = match by_engine && early.is_empty() && std::mem::take(&mut again) {
                        true => self.is_removable(&[owner_id(group.as_deref())]).await.unwrap_or(None),
                        false => None,
                    };
                    match found {
                        None => return Ok(decode_exit_code(i32::from(code))),
                        Some(false) => {
                            let hint = "stop that container, or set another `name` in `container`";
                            return Err(self
                                .failure("start", "a running container with that name has another owner (another service or program)")
                                .hint(hint));
                        }
                        // The runtime still has a record of an old container, for example after a power loss.
                        Some(true) => {
                            print_stderr(format_args!(
                                "removing the container {} left by an earlier start or by another program",
                                self.name
                            ));
                            if !self.engine.is_runtime() {
                                self.report_anonymous_volumes().await;
                            }
                            self.remove().await?;
                        }
                    }
                }
            }
        };
        // docker's container is found by `signal_target`.
        let first = Some(self.guess_first_process(process)).filter(|_| self.engine != Engine::Docker);
        let killed = memory::watch(first.unwrap_or(0), first.and_then(|first| announce(Some(first))));
        tokio::pin!(killed);
        let mut is_watching = true;
        if let Some(manager) = Manager::find().filter(|_| !notifies_readiness(&words)) {
            manager.tell("READY=1").map_err(|e| failed("report readiness", e))?;
        }
        let ended = Process::open(process).map_err(|e| failed("monitor the container", e))?;
        let told = self.signal_target(process);
        tokio::pin!(told);
        let mut known = None;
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
                answer = &mut told, if known.is_none() => known = Some(answer),
                Some(mut signal) = next_signal(&mut early, &mut signals) => {
                    if known.is_none() {
                        known = tokio::time::timeout(RUNTIME_TIMEOUT, &mut told).await.ok();
                    }
                    let (first, stop) = *known.get_or_insert_with(|| (self.guess_first_process(process), Signal::SIGTERM));
                    let ends = matches!(signal, Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT);
                    if signal == Signal::SIGTERM {
                        signal = stop;
                    }
                    // A PID of 0 means that the process exited before it was found. It may also have exited
                    // just now, so errors are ignored.
                    if self.engine == Engine::Docker && self.has_tty {
                        // The client does not always forward signals to a container with a terminal.
                        let signal = format!("--signal={}", signal as i32);
                        let command = self.runtime_command(&["kill", &signal]);
                        let _ = tokio::time::timeout(RUNTIME_TIMEOUT, sidecar::asked(&command)).await;
                    } else if first > 0 {
                        let _ = kill(Pid::from_raw(first), signal);
                        if ends && is_frozen(first) {
                            self.unpause().await;
                        }
                    }
                }
            }
        }
        Ok(match waitpid(Pid::from_raw(process), None) {
            Ok(WaitStatus::Exited(_, code)) => decode_exit_code(code),
            Ok(WaitStatus::Signaled(_, signal, _)) => UnitExit::Signal(signal as i32),
            _ => UnitExit::Code(1),
        })
    }

    /// Returns `words` with named volumes, or how this process exits if the container is not to be started. Pulling an image can
    /// take long, so a request to stop interrupts it. Other signals are kept in `early`.
    async fn prepare(
        &self,
        words: &[String],
        signals: &mut mpsc::UnboundedReceiver<Signal>,
        early: &mut VecDeque<Signal>,
    ) -> ControlFlow<UnitExit, Vec<String>> {
        // A runtime that is not installed is reported by the attempt to start it.
        if self.engine.is_runtime() || !self.is_runtime_installed() {
            return ControlFlow::Continue(words.to_vec());
        }
        let (own, arguments) = words.split_at(own_words(words));
        let named = self.with_named_volumes(arguments);
        tokio::pin!(named);
        loop {
            tokio::select! {
                named = &mut named => return match named {
                    Ok(arguments) => ControlFlow::Continue([own, &arguments].concat()),
                    Err(why) => {
                        print_stderr(self.failure("start", &why));
                        ControlFlow::Break(UnitExit::Code(EXIT_NOT_STARTED))
                    }
                },
                Some(signal) = signals.recv() => match signal {
                    Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT => {
                        return ControlFlow::Break(UnitExit::Signal(signal as i32));
                    }
                    _ => early.push_back(signal),
                },
            }
        }
    }

    /// Returns the PID that receives signals for the running container, and its stop signal, which the image
    /// may override. `process` is the process whose exit means that the container has exited.
    async fn signal_target(&self, process: i32) -> (i32, Signal) {
        if self.engine.is_runtime() {
            return (process, Signal::SIGTERM);
        }
        let format = "--format={{.State.Pid}} {{.ID}} {{.Config.StopSignal}}";
        let said = sidecar::asked(&self.runtime_command(&["container", "inspect", format]))
            .await
            .unwrap_or_default();
        let mut fields = said.split_whitespace();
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

    /// Resumes a paused container. A paused container does not handle signals, and with cgroup v1 even
    /// SIGKILL does not terminate it. docker resumes it by itself.
    async fn unpause(&self) {
        let verb = if self.engine.is_runtime() { "resume" } else { "unpause" };
        if let Err(why) = sidecar::asked(&self.runtime_command(&[verb])).await {
            print_stderr(self.failure("unpause", &why));
        }
    }

    /// Guesses the container's first process when the runtime does not report it.
    fn guess_first_process(&self, process: i32) -> i32 {
        match self.engine {
            Engine::Podman => {
                let monitor = self.monitor_pid().unwrap_or(process);
                sidecar::children(monitor).first().copied().unwrap_or(0)
            }
            _ => process,
        }
    }

    /// Waits until the runtime has started the container or has failed to. Signals that arrive when the
    /// container may already be running are queued in `early`, to be forwarded to it later.
    async fn wait_for_start(
        &self,
        engine: &mut Running,
        signals: &mut mpsc::UnboundedReceiver<Signal>,
        early: &mut VecDeque<Signal>,
    ) -> Result<StartOutcome, Failure> {
        let pid = Pid::from_raw(engine.pid());
        let running = async {
            let asked = self.running_query(&format!("eq {} \"{}\"", label(START_LABEL), *START_ID));
            while !self.stays_attached()
                || !sidecar::asked(&asked).await.is_ok_and(|said| said.trim() == "true")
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
                Some(signal) = signals.recv() => match signal {
                    _ if has_exited(pid) || self.monitor_pid().is_some() => early.push_back(signal),
                    // Do not forward the signal. crun would exit as if another container had the same name,
                    // and runc would swallow it.
                    Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT if self.engine.is_runtime() => {
                        return Ok(StartOutcome::Stopped(signal));
                    }
                    _ => drop(kill(pid, signal)),
                },
            }
        }
    }

    /// Returns the process that the runtime left behind and whose exit means that the container has exited,
    /// or 0 if there is none.
    async fn inherited_process(&self) -> i32 {
        if !self.engine.is_runtime() {
            return self.monitor_pid().unwrap_or(0);
        }
        let Some(first) = bundle::first_process(&self.name) else { return 0 };
        // crun exits before one of its helper processes, which is the container's parent until it exits too.
        let own = std::process::id().cast_signed();
        let handed_over = async {
            while !sidecar::children(own).contains(&first) {
                tokio::time::sleep(REPARENT_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(RUNTIME_TIMEOUT, handed_over).await;
        for other in sidecar::children(own).into_iter().filter(|&child| child != first) {
            let _ = waitpid(Pid::from_raw(other), Some(WaitPidFlag::WNOHANG));
        }
        first
    }

    /// Returns the PID of podman's monitor. The monitor appears shortly before the container runs and before
    /// podman exits.
    fn monitor_pid(&self) -> Option<i32> {
        let mut children = sidecar::children(std::process::id().cast_signed()).into_iter();
        children.find(|pid| self.engine == Engine::Podman && is_monitor(&pid.to_string()))
    }

    /// Returns whether the existing container with this name may be removed, because it is dead or its owner
    /// is one of `names`. Returns `None` if there is no such container.
    async fn is_removable(&self, names: &[String]) -> Result<Option<bool>, String> {
        let state = match self.engine {
            Engine::Podman => "{{.State.ConmonPid}}",
            Engine::Docker => "{{.State.Running}}",
            Engine::Crun | Engine::Runc => {
                // Any error counts as an unknown container, because the message for that differs between
                // releases.
                let Ok(state) = sidecar::asked(&self.runtime_command(&["state"])).await else {
                    return Ok(None);
                };
                let is_ours = names.iter().any(|name| state.contains(&format!("\"{name}\"")));
                return Ok(Some(!state.contains("\"running\"") || is_ours));
            }
        };
        let format = format!("--format={state} {{{{index .Config.Labels \"{OWNER_LABEL}\"}}}}");
        let Some(said) = query_if_exists(&self.runtime_command(&["container", "inspect", &format])).await?
        else {
            return Ok(None);
        };
        let (state, label) = said.trim().split_once(' ').unwrap_or((said.trim(), ""));
        let lives = match self.engine {
            Engine::Podman => is_monitor(state),
            _ => state == "true",
        };
        Ok(Some(!lives || names.iter().any(|name| name == label)))
    }

    /// Removes what is left of the container, including the runtime's record of it. This implements `--end`.
    async fn clean_up(&self) -> Result<(), Failure> {
        let group = sidecar::lent();
        // If no cgroup could be delegated, the container was labeled with the owner ID that needs no cgroup.
        let mut names = vec![owner_id(group.as_deref()), owner_id(None)];
        names.retain(|name| !name.is_empty());
        let found = match self.is_removable(&names).await {
            // A runtime that is not installed cannot have started anything.
            Err(_) if !self.is_runtime_installed() => Ok(None),
            Err(_) => with_retries(|| self.is_removable(&names)).await,
            found => found,
        };
        if found == Ok(Some(true)) {
            self.remove().await?;
        }
        if self.engine.is_runtime() {
            let _ = fs::remove_dir_all(bundle::directory(&self.name));
        }
        if let Some(group) = group {
            sidecar::clear_v1(&group);
        }
        found.map(drop).map_err(|why| self.failure("remove", &why))
    }

    /// Removes the container and keeps its volumes.
    async fn remove(&self) -> Result<(), Failure> {
        let command = match self.engine {
            Engine::Podman => self.runtime_command(&["rm", "--force", "--ignore", "--time=0"]),
            Engine::Docker => self.runtime_command(&["rm", "--force"]),
            Engine::Crun | Engine::Runc => self.runtime_command(&["delete", "--force"]),
        };
        // podman does not delete the container from its OCI runtime if the monitor was killed.
        let runtimes = match self.engine {
            Engine::Podman => {
                let asked = self.runtime_command(&[
                    "container",
                    "inspect",
                    "--format={{.OCIRuntime}} delete --force {{.Id}}",
                ]);
                sidecar::asked(&asked).await.ok()
            }
            _ => None,
        };
        with_retries(|| query_if_exists(&command)).await.map_err(|why| self.failure("remove", &why))?;
        if let Some(command) = runtimes {
            let command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
            // The OCI runtime may not know the container, so errors are ignored.
            let _ = sidecar::asked(&command).await;
        }
        Ok(())
    }

    /// Returns the command that starts the container.
    fn start_command(&self, words: &[String], group: Option<&str>) -> Result<Vec<String>, String> {
        let speaks = notifies_readiness(words);
        let (own, words) = words.split_at(own_words(words));
        let limits = own.iter().filter_map(|word| word.strip_prefix(LIMIT));
        let limits = limits.filter(|limit| self.engine.enforces(controller_of(limit)));
        let mut own: Vec<String> = limits.map(|limit| format!("--{limit}")).collect();
        if speaks || std::env::var_os("WATCHDOG_USEC").is_some() {
            own.extend(notify_socket_options());
        }
        own.push(format!("--label={OWNER_LABEL}={}", owner_id(group)));
        let given = RunArguments::parse(words);
        let words = words.iter().cloned();
        if self.engine.is_runtime() {
            return bundle::create(self.engine, &self.name, group, own.into_iter().chain(words));
        }
        own.push(format!("--label={START_LABEL}={}", *START_ID));
        own.extend(["--rm".to_owned(), format!("--name={}", self.name)]);
        let is_given = |option: &String| {
            given.values("--ulimit").any(|limit| limit.split('=').next() == option.split('=').nth(1))
        };
        own.extend(ulimit_options(self.engine).into_iter().filter(|option| !is_given(option)));
        if self.engine == Engine::Podman {
            let output = match self.has_tty {
                true => ["--sig-proxy=true", "--log-driver=none"],
                false => ["--detach", "--log-driver=passthrough"],
            };
            own.extend(
                output.into_iter().chain(["--sdnotify=ignore", "--cgroups=no-conmon"]).map(str::to_owned),
            );
            own.extend(group.map(|group| format!("--cgroup-parent={group}")));
            if !own.iter().any(|word| word.starts_with("--pids-limit=")) {
                // podman's default is 2048. Where it cannot use the pids controller, asking for any limit would fail.
                let can_limit =
                    nix::unistd::geteuid().is_root() || !matches!(Controller::Pids.home(), Home::Nowhere);
                own.push(format!("--pids-limit={}", if can_limit { MAX_PIDS } else { 0 }));
            }
        }
        own.extend(words);
        if self.engine == Engine::Docker
            && let Some(command) = networks::connect_then_start(&self.name, &own)
        {
            return Ok(command);
        }
        Ok(self.runtime_program().into_iter().chain(["run".to_owned()]).chain(own).collect())
    }
}

/// Returns the Go template expression for the value of a container's label, which is empty if it is not set.
fn label(name: &str) -> String {
    format!("(index .Config.Labels \"{name}\")")
}

/// Runs a runtime command for a container and returns its output, or `None` if the container does not exist.
async fn query_if_exists(command: &[String]) -> Result<Option<String>, String> {
    match sidecar::asked(command).await {
        Err(why) if why.to_lowercase().contains("no such container") || why.contains("does not exist") => {
            Ok(None)
        }
        said => said.map(Some),
    }
}

/// Calls `ask` up to [`MAX_ATTEMPTS`] times. Returns the first success or the last error.
async fn with_retries<T, F: Future<Output = Result<T, String>>>(ask: impl Fn() -> F) -> Result<T, String> {
    for _ in 1..MAX_ATTEMPTS {
        if let Ok(answer) = ask().await {
            return Ok(answer);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    ask().await
}

fn is_monitor(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "conmon")
}

/// Returns whether the process's cgroup is frozen. Returns `false` if cgroups are not mounted at their usual
/// paths.
fn is_frozen(pid: i32) -> bool {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let says = |place: &str, group: &str, file: &str, word: &str| {
        let text = fs::read_to_string(format!("/sys/fs/cgroup{place}{group}/{file}"));
        text.is_ok_and(|text| text.lines().any(|line| line == word))
    };
    groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')).any(|(controllers, group)| {
        match controllers {
            "freezer" => says("/freezer", group, "freezer.state", "FROZEN"),
            "" => ["", "/unified"].iter().any(|place| says(place, group, "cgroup.events", "frozen 1")),
            _ => false,
        }
    })
}

/// Returns whether a child process has exited, without reaping it.
fn has_exited(child: Pid) -> bool {
    let look = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    !matches!(waitid(Id::Pid(child), look), Ok(WaitStatus::StillAlive))
}

/// Returns the next signal to forward, taking those queued in `early` first.
async fn next_signal(
    early: &mut VecDeque<Signal>,
    signals: &mut mpsc::UnboundedReceiver<Signal>,
) -> Option<Signal> {
    match early.pop_front() {
        Some(signal) => Some(signal),
        None => signals.recv().await,
    }
}

/// Wraps `command` so that it inherits this process's listening sockets. `LISTEN_PID` must be the PID of the
/// process that uses them.
fn with_sockets(command: Vec<String>) -> Vec<String> {
    if std::env::var_os("LISTEN_FDS").is_none() {
        return command;
    }
    let shell = ["/bin/sh", "-c", "LISTEN_PID=$$ exec \"$@\"", "sh"].map(str::to_owned);
    shell.into_iter().chain(command).collect()
}

/// Returns an ID for the service that owns the container, which is the same at every start. It is derived
/// from the cgroup of the service or unit, or from the service's path if there is no cgroup.
fn owner_id(group: Option<&str>) -> String {
    match group {
        Some(group) if group.contains("/woodward-") => sidecar::child_of(group).to_owned(),
        Some(group) => group.to_owned(),
        None => std::env::var("WOODWARD_PATH").unwrap_or_default(),
    }
}

/// Decodes a runtime's exit code. Like shells, runtimes report death by a signal as 128 plus its number.
fn decode_exit_code(code: i32) -> UnitExit {
    match code {
        0 => UnitExit::Success,
        129..=192 => UnitExit::Signal(code - 128),
        _ => UnitExit::Code(u8::try_from(code).unwrap_or(1)),
    }
}

/// Parses a signal in the forms that runtimes print: `SIGINT`, `INT` or `2`.
fn parse_signal(text: &str) -> Option<Signal> {
    match text.parse::<i32>() {
        Ok(number) => Signal::try_from(number).ok(),
        Err(_) => format!("SIG{}", text.trim_start_matches("SIG")).parse().ok(),
    }
}

/// The result of the runtime's start command.
#[derive(Clone, Copy)]
enum StartOutcome {
    /// The runtime exited successfully. Except with docker, the container is now running.
    RuntimeExited,
    /// The container is running, and the runtime's client stays attached to it.
    Attached,
    /// The runtime failed with this exit code, and has printed the reason.
    Failed(u8),
    /// This signal requested a stop during the start. Any processes of the container die with this process.
    Stopped(Signal),
}

/// Returns whether the service in the container reports readiness itself.
fn notifies_readiness(words: &[String]) -> bool {
    words[..own_words(words)].iter().any(|word| word == SPEAKS)
}

/// Runs a runtime command and returns its exit status and standard error. Returns `None` if it is not
/// installed or does not finish within `time`.
fn run_with_timeout(command: &mut Command, time: Duration) -> Option<Output> {
    let mut engine =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok()?;
    let ended = async {
        let process = Process::open(engine.id().cast_signed()).ok()?;
        tokio::time::timeout(time, process.ended()).await.ok()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok();
    if runtime.and_then(|runtime| runtime.block_on(ended)).is_none() {
        let _ = engine.kill();
        let _ = engine.wait();
        return None;
    }
    engine.wait_with_output().ok()
}

/// Returns a warning for each image in `plan` that is not on this host. Used by `check`.
pub fn missing_images(plan: &Plan) -> Vec<String> {
    let mut said = Vec::new();
    let mut silent = Vec::new();
    for worker in &plan.workers {
        let Some(container) = &worker.container else { continue };
        let Root::Image(image) = &container.root else { continue };
        let (name, words) = match container.engine {
            Engine::Docker => ("docker", ["image", "inspect"]),
            _ => ("podman", ["image", "exists"]),
        };
        if image.contains("${") || silent.contains(&name) {
            continue;
        }
        // A missing runtime is reported elsewhere, and a runtime error does not mean that the image is
        // missing.
        let is_missing = |asked: Output| match container.engine {
            Engine::Docker => String::from_utf8_lossy(&asked.stderr).to_lowercase().contains("no such image"),
            _ => asked.status.code() == Some(1),
        };
        let Some(asked) = run_with_timeout(Command::new(name).args(words).arg(image), RUNTIME_TIMEOUT) else {
            silent.push(name);
            continue;
        };
        if is_missing(asked) {
            let path = &worker.path;
            said.push(format!("{path}: {name} has no image {image} on this host; it will look for the image when the service starts"));
        }
    }
    said
}

/// Returns the cgroup controller that enforces a limit, given as the runtime's option.
fn controller_of(limit: &str) -> Controller {
    match limit.split(['-', '=']).next() {
        Some("memory") => Controller::Memory,
        Some("cpu") => Controller::Cpu,
        _ => Controller::Pids,
    }
}

/// Returns the runtime options that make the notify socket and the watchdog interval available inside the
/// container.
fn notify_socket_options() -> Vec<String> {
    let variable = |name: &str| std::env::var(name).ok().map(|value| (name.to_owned(), value));
    let Some((_, socket)) = variable("NOTIFY_SOCKET").filter(|(_, socket)| socket.starts_with('/')) else {
        return Vec::new();
    };
    let told = ["NOTIFY_SOCKET", "WATCHDOG_USEC"].into_iter().filter_map(variable);
    let told = told.map(|(name, value)| format!("--env={name}={value}"));
    [format!("--volume={socket}:{socket}")].into_iter().chain(told).collect()
}

/// Returns the `--ulimit` options that give the container the service's resource limits. podman passes on all
/// except `nofile` and `nproc` by itself.
fn ulimit_options(engine: Engine) -> Vec<String> {
    const PASSED: &[(&str, Resource)] = &[
        ("core", Resource::RLIMIT_CORE),
        ("cpu", Resource::RLIMIT_CPU),
        ("data", Resource::RLIMIT_DATA),
        ("fsize", Resource::RLIMIT_FSIZE),
        ("memlock", Resource::RLIMIT_MEMLOCK),
        ("stack", Resource::RLIMIT_STACK),
    ];
    let given = [("nofile", Resource::RLIMIT_NOFILE), ("nproc", Resource::RLIMIT_NPROC)];
    let passed = PASSED.iter().copied().filter(|_| engine == Engine::Docker);
    let written = |limit: u64| if limit == RLIM_INFINITY { "-1".to_owned() } else { limit.to_string() };
    // podman lowers its own `nproc` limit to `pid_max`, and a container cannot exceed that.
    let numbers =
        fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|text| text.trim().parse().ok());
    let both = given.into_iter().chain(passed).filter_map(|(name, resource)| {
        let (soft, hard) = getrlimit(resource).ok()?;
        let most = numbers.filter(|_| name == "nproc").unwrap_or(RLIM_INFINITY);
        Some(format!("--ulimit={name}={}:{}", written(soft.min(most)), written(hard.min(most))))
    });
    both.collect()
}

/// Blocks all signals that can be forwarded, and returns a channel that receives them. See
/// [`Container::supervise`] for `deadline`.
fn receive_signals(deadline: Option<(Signal, Duration)>) -> nix::Result<mpsc::UnboundedReceiver<Signal>> {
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
            if let Some((_, time)) = deadline.filter(|(asks, _)| signal == Ok(*asks)) {
                runtime.spawn(async move {
                    tokio::time::sleep(time).await;
                    exit_by_signal(Signal::SIGKILL as i32)
                });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_during_an_oci_start_is_not_treated_as_a_failure() {
        for engine in [Engine::Crun, Engine::Runc] {
            let container = Container { engine, name: "t.web".to_owned(), has_tty: false };
            // This process ignores SIGTERM.
            let command = ["sh", "-c", "trap '' TERM; while :; do sleep 1; done"].map(str::to_owned);
            let mut running = Running::like_this_one(&command).unwrap();
            let (sender, mut signals) = mpsc::unbounded_channel();
            sender.send(Signal::SIGTERM).unwrap();
            let started = container.wait_for_start(&mut running, &mut signals, &mut VecDeque::new()).await;
            assert!(matches!(started, Ok(StartOutcome::Stopped(Signal::SIGTERM))), "{engine:?}");
        }
    }

    #[test]
    fn a_hanging_runtime_command_times_out() {
        let ends = |words: &[&str], time| {
            let asked =
                run_with_timeout(Command::new(words[0]).args(&words[1..]), Duration::from_millis(time));
            asked.map(|output| (output.status.code(), output.stderr))
        };
        assert_eq!(ends(&["sleep", "1000"], 50), None);
        assert_eq!(ends(&["no-such-engine"], 50), None);
        assert_eq!(ends(&["sh", "-c", "echo no >&2; exit 1"], 60_000), Some((Some(1), b"no\n".to_vec())));
    }
}
