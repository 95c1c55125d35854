//! The wrapper process (`woodward contain`) that represents a container in a tree
//! (`container` in a tree file).
//!
//! ```text
//! Starting ── the runtime started it: READY=1 ──► Running ── the container exited ──► exit with its status
//!     └── signals go to the runtime                  └── signals go to the container's first process
//! ```
//!
//! podman, crun and runc exit once they have started a container. This process is a subreaper, so
//! it inherits the process that they leave behind. The process that it waits for depends on the
//! runtime:
//!
//! * podman: its monitor, `conmon`, which exits with the container's status after cleaning up.
//! * crun and runc: the container's first process.
//! * podman with `--tty`: the client, which keeps running and represents the first process.
//!
//! All of these run in a cgroup below the service's, so they die when this process is killed. The
//! runtime's state on disk is removed by `contain --end`, which is the last command run for the
//! child. A Docker container belongs to its engine instead; see [`docker`].
//!
//! The wrapper reports pulls and out-of-memory kills through sd_notify. It keeps the cgroup file of
//! the container's first process open, so that any daemon can find the container
//! (`os/process/container.rs`).
#![allow(
    clippy::disallowed_methods,
    reason = "the container runtime is a child of this wrapper process"
)]

mod bundle;
mod cleanup;
mod command;
mod docker;
mod host_paths;
mod images;
mod keep;
mod memory;
mod networks;
mod prefetch;
mod signals;
mod start;
mod supervise;
mod terminal;
mod volumes;

use std::ffi::OsString;
use std::process::{Command, ExitCode};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use woodward_host::os::process::container::{Wrapped, wrapped_by};
use woodward_host::os::procfs;
use woodward_host::os::sidecar::{self, Side};
use woodward_model::plan::container::{EXIT_NOT_STARTED, Engine, name_of, own_words};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::quantities;

use crate::systemd::attend::{UnitExit, exit_by_signal};
pub(crate) use images::image_health_checks;
pub(crate) use images::missing_images;
use volumes::RunArguments;

/// The time between two queries of the container runtime.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the container runtime. If it has not reported the image's stop signal by
/// then, SIGTERM is used.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a runtime command is tried. podman may need several attempts for a container whose
/// monitor was killed.
const MAX_ATTEMPTS: u32 = 20;
/// The container label that identifies the service that owns the container.
const OWNER_LABEL: &str = "woodward";
/// The container label that holds [`START_ID`]. The name is not enough to recognize the container
/// that this process starts, because another container may be running under that name.
const START_LABEL: &str = "woodward.start";

/// An ID that is different for each wrapper process.
static START_ID: LazyLock<String> = LazyLock::new(|| {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}-{}", std::process::id(), now.as_nanos())
});

/// Run a container as a child of a tree
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only stop and remove what is left of the container
    #[arg(long, conflicts_with = "exec")]
    end: bool,
    /// Only look for the image, or also pull it
    #[arg(long, value_name = "MODE", conflicts_with_all = ["end", "exec"])]
    image: Option<prefetch::Mode>,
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
    /// Keep the container's files for as long as its arguments and this text stay the same
    #[arg(long, value_name = "TEXT")]
    keep: Option<String>,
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
pub(crate) fn run(args: Args) -> ExitCode {
    let path = std::env::var("WOODWARD_PATH").unwrap_or_default();
    let name = match args.name {
        Some(name) => name,
        None if !path.is_empty() => name_of(&path),
        None => {
            let message = "cannot identify the container: neither --name nor WOODWARD_PATH is set";
            return Failure::usage(message).report();
        }
    };
    let has_tty = !args.exec
        && RunArguments::parse(&args.words[own_words(&args.words)..]).is_on("--tty", "-t");
    let container = Container { engine: args.engine, name, has_tty, keep: args.keep };

    if let Some(mode) = args.image {
        return container.fetch_image(&args.words, mode);
    }
    if args.exec {
        let is_starting = match args.engine {
            Engine::Docker => args.early && (!container.is_running() || is_wrapper_starting()),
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
        if is_for_operator && !args.engine.is_runtime() {
            words.push("--interactive");
        }
        if args.tty {
            words.push("--tty");
        }
        let command: Vec<OsString> = container
            .runtime_command(&words)
            .into_iter()
            .chain(args.words)
            .map(OsString::from)
            .collect();
        let error = sidecar::execute(&command, sidecar::OURS);
        return container.failure("run a command in", &error.to_string()).report();
    }

    // In a failover group, the kernel kills this process when the keeper dies. A sidecar process
    // then has to kill the container too.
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
        if args.end {
            container.clean_up().await.map(|()| UnitExit::Success)
        } else {
            let deadline = args.shutdown.map(|time| (args.stop_signal as i32, time));
            container.supervise(&args.words, deadline).await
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
    /// Set if the container's files are kept. The text stands for the configuration that is not
    /// among the arguments.
    keep: Option<String>,
}

impl Container {
    /// Returns the runtime command that consists of `words` and the container's name.
    fn runtime_command(&self, words: &[&str]) -> Vec<String> {
        let own =
            self.runtime_program().into_iter().chain(words.iter().copied().map(str::to_owned));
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

    /// Returns a command that prints `true` if the container is running and `condition`, a Go
    /// template expression, is true of it.
    fn running_query(&self, condition: &str) -> Vec<String> {
        let format = format!("--format={{{{and .State.Running ({condition})}}}}");
        self.runtime_command(&["container", "inspect", &format])
    }

    /// Returns whether a container that woodward created is running under this name. Only used with
    /// docker.
    fn is_running(&self) -> bool {
        // The owner may be empty, and a container that an older woodward created has no start ID.
        let query = self.running_query(&format!(
            "ne (print {} {}) \"\"",
            label(OWNER_LABEL),
            label(START_LABEL)
        ));
        let output = Command::new(&query[0]).args(&query[1..]).output();
        output.is_ok_and(|output| output.stdout.trim_ascii() == b"true")
    }

    fn failure(&self, what: &str, why: &str) -> Failure {
        let message =
            format!("cannot {what} the container {}: {}: {why}", self.name, self.engine.name());
        let failure = Failure::new(Code::Failed, message);
        if self.is_runtime_installed() {
            failure
        } else {
            failure.hint("install it, or set another `engine` in `container`")
        }
    }

    /// Returns the error for a name that another owner's running container has.
    fn name_is_taken(&self) -> Failure {
        let why =
            "a running container with that name has another owner (another service or program)";
        self.failure("start", why).hint("stop that container, or set another `name` in `container`")
    }

    fn is_runtime_installed(&self) -> bool {
        let path = std::env::var("PATH").unwrap_or_default();
        path.split(':')
            .any(|directory| std::path::Path::new(directory).join(self.engine.name()).is_file())
    }
}

/// Returns whether the wrapper that this command probes has yet to start its container. Until then,
/// a running container with that name is another one, such as one that outlived a killed keeper.
fn is_wrapper_starting() -> bool {
    let wrapper = std::env::var("MAINPID").ok().and_then(|pid| pid.parse().ok());

    wrapper.is_some_and(|wrapper| matches!(wrapped_by(wrapper), Wrapped::Starting))
}

/// Returns the Go template expression for the value of a container's label, which is empty if it is
/// not set.
fn label(name: &str) -> String {
    format!("(index .Config.Labels \"{name}\")")
}

/// Calls `attempt` up to [`MAX_ATTEMPTS`] times. Returns the first success or the last error.
async fn with_retries<T, F: Future<Output = Result<T, String>>>(
    attempt: impl Fn() -> F,
) -> Result<T, String> {
    for _ in 1..MAX_ATTEMPTS {
        if let Ok(answer) = attempt().await {
            return Ok(answer);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    attempt().await
}

fn is_monitor(pid: i32) -> bool {
    procfs::of(pid).has_name("conmon")
}

/// Returns an ID for the service that owns the container, which is the same at every start. It is
/// derived from the cgroup of the service or unit, or from the service's path if there is no
/// cgroup.
fn owner_id(group: Option<&str>) -> String {
    match group {
        Some(group) if group.contains("/woodward-") => sidecar::child_of(group).to_owned(),
        Some(group) => group.to_owned(),
        None => std::env::var("WOODWARD_PATH").unwrap_or_default(),
    }
}

/// Returns the IDs that this service may have given its container. The second one is used if no
/// cgroup could be delegated, and for a container that outlasts the cgroup.
fn owner_ids(group: Option<&str>) -> Vec<String> {
    [owner_id(group), owner_id(None)].into_iter().filter(|id| !id.is_empty()).collect()
}

/// Decodes a runtime's exit code. Like shells, runtimes report death by a signal as 128 plus its
/// number.
fn decode_exit_code(code: i32) -> UnitExit {
    match code {
        0 => UnitExit::Success,
        129..=192 => UnitExit::Signal(code - 128),
        _ => UnitExit::Code(u8::try_from(code).unwrap_or(1)),
    }
}
