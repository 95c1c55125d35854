//! Runs a tree's readiness probes and health checks inside systemd units, which call
//! `woodward ready`.
//!
//! ```text
//! ExecStartPost=woodward ready --tcp H:P              probes, and exits with 0 when the service is ready
//! ExecStartPost=woodward ready --tcp H:P --health-…   the same; a sidecar process then runs health checks
//! ExecStart=woodward ready --log T … -- COMMAND       executes COMMAND; a sidecar sends READY=1
//!                                                     and runs checks
//! ExecStopPost=woodward ready --drain                 waits until the sidecar has forwarded the last output
//! ```
//!
//! Probes ([`woodward_runtime::probes::readiness`]) and health checks
//! ([`woodward_runtime::probes::health::watch`]) behave as they do in a tree. The modules [`probe`]
//! and [`health`] report their results to systemd.

mod device;
pub(crate) mod health;
mod probe;
mod secrets;

use std::ffi::OsString;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use woodward_host::os::sidecar::{self, Manager, Passing, Process, Side, State};
use woodward_model::plan::probe_options::{HttpOptions, ProbeOptions, check_header};
use woodward_model::plan::{Check, Health, Probe};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::task::spawn;
use woodward_model::util::values::quantities;
use woodward_runtime::probes::readiness::FileStamp;

use probe::Prober;

/// How long `--drain` waits for the last output of a service that has exited.
///
/// It is shorter than the smallest stop timeout that generated units usually have (5 s). Otherwise
/// a hung journald would make systemd report the stop as failed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);

/// Run readiness probes and health checks in a systemd unit
///
/// In ExecStartPost=, it exits 0 when the condition is met, and fails if the main
/// process ($MAINPID) exits or the timeout expires.
///
/// In ExecStart=, with -- COMMAND, it executes the command, and a small helper process
/// sends READY=1 to systemd (Type=notify, NotifyAccess=all). --log and --fd require
/// this form, and --file is exact only in this form.
///
/// With a --health-... option, a helper process keeps checking the service and has
/// systemd's watchdog stop it when it is unhealthy (NotifyAccess=all).
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    condition: ReadinessArgs,
    /// Fail if the service is not ready this long after its main process started
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    within: Option<Duration>,
    /// Require the condition to hold this long (without a condition: the service to run this long)
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    settle: Option<Duration>,
    #[command(flatten)]
    checks: HealthArgs,
    /// Wait until the last output is forwarded; use in ExecStopPost= together with --log
    #[arg(long, exclusive = true)]
    drain: bool,
    /// Notify systemd when this device exists, and fail when it is removed or replaced
    #[arg(long, value_name = "PATH", exclusive = true)]
    device: Option<PathBuf>,
    /// Hide the value of this variable in messages
    ///
    /// Variables whose names look like secrets are always hidden.
    #[arg(long, value_name = "NAME")]
    secret: Vec<String>,
    /// The service runs elsewhere, and the command is only a placeholder
    ///
    /// A --file then only has to exist.
    #[arg(long, requires = "command")]
    external: bool,
    /// Execute this command and notify systemd when it is ready
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(clap::Args)]
#[group(multiple = false)]
struct ProbeArgs {
    /// Ready when this address accepts connections
    #[arg(long, value_name = "HOST:PORT")]
    tcp: Option<String>,
    /// Ready when this Unix socket accepts connections
    #[arg(long, value_name = "PATH")]
    unix: Option<PathBuf>,
    /// Ready when a GET returns 2xx or 3xx, or exactly --status
    #[arg(long, value_name = "URL")]
    http: Option<String>,
    /// Ready when this command, terminated by `;`, exits with 0
    #[arg(long, value_name = "COMMAND", num_args = 1.., value_terminator = ";", allow_hyphen_values = true)]
    exec: Option<Vec<String>>,
    /// Ready when this file is written after the start
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Ready when this CORBA object exists
    #[arg(long, value_name = "REFERENCE")]
    corbaloc: Option<String>,
    /// Ready when a line of output contains this text
    #[arg(long, value_name = "TEXT", requires = "command")]
    log: Option<String>,
    /// Ready when a newline is written to this file descriptor
    #[arg(long, value_name = "NUMBER", requires = "command")]
    fd: Option<i32>,
}

#[derive(clap::Args)]
struct ReadinessArgs {
    #[command(flatten)]
    kinds: ProbeArgs,
    /// Require this HTTP status
    #[arg(long, value_name = "NUMBER", requires = "http")]
    status: Option<u16>,
    /// Send the header in this environment variable, which contains NAME: VALUE
    #[arg(long, value_name = "VARIABLE", requires = "http")]
    header_from: Vec<String>,
    /// Trust the CA certificates in this file instead of the system's
    #[arg(long, value_name = "PATH", requires = "http")]
    ca_file: Option<PathBuf>,
    /// Accept any server certificate
    #[arg(long, requires = "http", conflicts_with = "ca_file")]
    insecure_skip_verify: bool,
    /// Call this operation on the CORBA object, instead of only locating it
    #[arg(long, value_name = "NAME", requires = "corbaloc")]
    operation: Option<String>,
    /// Require the file to contain this text
    #[arg(long, value_name = "TEXT", requires = "file")]
    contains: Option<String>,
}

#[derive(clap::Args)]
#[group(multiple = false, id = "asked")]
struct HealthProbeArgs {
    /// Check that this address accepts connections
    #[arg(long, value_name = "HOST:PORT")]
    health_tcp: Option<String>,
    /// Check that this Unix socket accepts connections
    #[arg(long, value_name = "PATH")]
    health_unix: Option<PathBuf>,
    /// Check that a GET returns 2xx or 3xx, or exactly --health-status
    #[arg(long, value_name = "URL")]
    health_http: Option<String>,
    /// Check that this command, terminated by `;`, exits with 0
    #[arg(long, value_name = "COMMAND", num_args = 1.., value_terminator = ";", allow_hyphen_values = true)]
    health_exec: Option<Vec<String>>,
    /// Check that this CORBA object exists
    #[arg(long, value_name = "REFERENCE")]
    health_corbaloc: Option<String>,
    /// Check that this file was written within --max-age
    #[arg(long, value_name = "PATH", requires = "max_age")]
    health_file: Option<PathBuf>,
    /// Check that the service sends WATCHDOG=1 this often once it is ready
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    watchdog: Option<Duration>,
}

#[derive(clap::Args)]
struct HealthArgs {
    #[command(flatten)]
    asked: HealthProbeArgs,
    /// Require this HTTP status in health checks
    #[arg(long, value_name = "NUMBER", requires = "health_http")]
    health_status: Option<u16>,
    /// Like --header-from, for health checks
    #[arg(long, value_name = "VARIABLE", requires = "health_http")]
    health_header_from: Vec<String>,
    /// Like --ca-file, for health checks
    #[arg(long, value_name = "PATH", requires = "health_http")]
    health_ca_file: Option<PathBuf>,
    /// Like --insecure-skip-verify, for health checks
    #[arg(long, requires = "health_http", conflicts_with = "health_ca_file")]
    health_insecure_skip_verify: bool,
    /// Like --operation, for health checks
    #[arg(long, value_name = "NAME", requires = "health_corbaloc")]
    health_operation: Option<String>,
    /// Have systemd stop an unhealthy service, or only report it in the journal and the unit's
    /// status
    #[arg(long, value_name = "ACTION", default_value = "restart", value_parser = ["restart", "report"], conflicts_with = "watchdog")]
    health_action: String,
    /// Maximum age of the --health-file
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    max_age: Option<Duration>,
    /// Interval between health checks
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = quantities::duration)]
    every: Duration,
    /// Shorter interval between health checks after a failed one
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    retry_every: Option<Duration>,
    /// Timeout of one health check
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = quantities::duration)]
    timeout: Duration,
    /// Consecutive failures after which the service is unhealthy
    #[arg(long, value_name = "NUMBER", default_value_t = 3)]
    misses: u32,
    /// Delay between readiness and the first health check
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = quantities::duration)]
    start_after: Duration,
}

impl ReadinessArgs {
    fn probe(self) -> Option<Probe> {
        let ProbeArgs { tcp, unix, http, exec, file, corbaloc, log, fd } = self.kinds;
        let status = self.status;
        let contains = self.contains;
        tcp.map(Probe::Tcp)
            .or(unix.map(Probe::Unix))
            .or(http.map(|url| Probe::Http { url, status }))
            .or(exec.map(Probe::Exec))
            .or(file.map(|path| Probe::File { path, contains }))
            .or(corbaloc.map(Probe::Corbaloc))
            .or(log.map(Probe::Log))
            .or(fd.map(Probe::Fd))
    }
}

impl HealthArgs {
    fn health(self) -> Option<Health> {
        let HealthProbeArgs {
            health_tcp,
            health_unix,
            health_http,
            health_exec,
            health_corbaloc,
            health_file,
            watchdog,
        } = self.asked;
        let status = self.health_status;
        let probe = health_tcp
            .map(Probe::Tcp)
            .or(health_unix.map(Probe::Unix))
            .or(health_http.map(|url| Probe::Http { url, status }))
            .or(health_exec.map(Probe::Exec))
            .or(health_corbaloc.map(Probe::Corbaloc));
        let fresh =
            health_file.zip(self.max_age).map(|(path, max_age)| Check::Fresh { path, max_age });
        Some(Health {
            check: probe.map(Check::Probe).or(fresh).or(watchdog.map(Check::Watchdog))?,
            every: self.every,
            timeout: self.timeout,
            misses: self.misses,
            start_after: self.start_after,
        })
    }
}

/// Returns the options of the probes, with the headers from the environment.
fn probe_options(ready: &ReadinessArgs, checks: &HealthArgs) -> Result<ProbeOptions, Failure> {
    let header = |variable: &String| -> Result<(String, String), Failure> {
        let wrong =
            |why: &str| Failure::usage(format!("cannot read a header from {variable}: {why}"));
        let text = std::env::var(variable).map_err(|_| wrong("the variable is not set"))?;
        let (name, value) =
            text.split_once(':').ok_or_else(|| wrong("it does not have the form NAME: VALUE"))?;
        let value = value.trim_matches([' ', '\t']);
        check_header(name, value).map_err(|why| wrong(&why))?;
        Ok((name.to_owned(), value.to_owned()))
    };
    let http = |variables: &[String],
                ca_file: &Option<PathBuf>,
                skip_verify|
     -> Result<HttpOptions, Failure> {
        let headers = variables.iter().map(header).collect::<Result<_, _>>()?;
        Ok(HttpOptions { headers, ca_file: ca_file.clone(), skip_verify })
    };
    Ok(ProbeOptions {
        ready: http(&ready.header_from, &ready.ca_file, ready.insecure_skip_verify)?,
        health: http(
            &checks.health_header_from,
            &checks.health_ca_file,
            checks.health_insecure_skip_verify,
        )?,
        ready_operation: ready.operation.clone(),
        health_operation: checks.health_operation.clone(),
        reports_only: checks.health_action == "report",
        memory: None,
        retry_every: checks.retry_every.filter(|time| *time < checks.every),
    })
}

/// Runs the command in the mode that the arguments select.
pub(crate) fn run(args: Args) -> ExitCode {
    if args.drain {
        sidecar::drained(DRAIN_TIMEOUT);
        return Code::Done.into();
    }
    if let Some(path) = &args.device {
        return woodward_model::util::report::end(
            runtime().and_then(|runtime| Err(runtime.block_on(device::follow(path)))),
        );
    }

    let Args { condition, within, settle, checks, command, secret, external, .. } = args;
    let options = match probe_options(&condition, &checks) {
        Ok(options) => options,
        Err(failure) => return woodward_model::util::report::end(Err(failure)),
    };

    let probe = condition.probe();
    let health = checks.health();
    let secrets = secrets::collect(probe.as_ref(), health.as_ref(), &secret);
    let settle = settle.unwrap_or_default();
    let file_before_start = match &probe {
        Some(Probe::File { .. }) if external => Some(FileStamp::MISSING),
        Some(Probe::File { path, .. }) if !command.is_empty() => {
            Some(FileStamp::read_blocking(path))
        }
        _ => None,
    };
    let manager = Manager::find();
    let prober =
        Prober { probe, options, file_before_start, within, settle, main: None, manager, secrets };

    let outcome = if command.is_empty() {
        run_after_start(prober, health)
    } else {
        run_command(prober, health, &command)
    };
    woodward_model::util::report::end(outcome.map(|()| Code::Done))
}

/// Waits for readiness from `ExecStartPost=`. With a health check, leaves a sidecar process behind
/// that runs it.
fn run_after_start(mut prober: Prober, health: Option<Health>) -> Result<(), Failure> {
    if prober.probe.is_none() && health.is_none() && prober.settle.is_zero() {
        let failure = Failure::usage("cannot wait: no condition was given");
        return Err(failure.hint(
            "give a condition such as --tcp HOST:PORT or --log TEXT -- COMMAND; see woodward ready --help",
        ));
    }

    prober.main = probe::main_process().map_err(|why| Failure::new(Code::Failed, why))?;
    let Some(health) = health else {
        return runtime()?
            .block_on(prober.until_ready(None))
            .map_err(|why| Failure::new(Code::Failed, why));
    };
    if prober.main.is_none() {
        return Err(Failure::usage(
            "cannot monitor the service: the MAINPID environment variable is not set",
        )
        .hint("run health checks from a service's ExecStartPost=, or add -- COMMAND"));
    }

    // The sidecar reports the result through a pipe. One byte means ready, and end-of-file without
    // it means not ready.
    let (signalled, signaller) =
        sidecar::pipe().map_err(|error| cannot("create a pipe", &error))?;
    let mut keep = prober.descriptors();
    keep.extend([signalled.as_raw_fd(), signaller.as_raw_fd()]);

    match sidecar::sidecar(&keep).map_err(|error| cannot("fork", &error))? {
        Side::Main => {
            drop(signaller);
            let ready = std::fs::File::from(signalled).read(&mut [0]).is_ok_and(|n| n == 1);
            std::process::exit(if ready { Code::Done } else { Code::Failed }.number().into());
        }
        Side::Aside => {
            drop(signalled);
            runtime()?.block_on(async {
                if let Err(why) = prober.until_ready(None).await {
                    print_stderr(why);
                    return;
                }
                // The write fails if the waiting process has been killed in the meantime.
                if std::fs::File::from(signaller).write(&[1]).is_ok() {
                    health::run_health_checks(&prober, &health).await;
                }
            });
            std::process::exit(0);
        }
    }
}

/// Forks a sidecar and executes `command`, for `ExecStart=`. Returns only on an error.
fn run_command(
    mut prober: Prober,
    health: Option<Health>,
    command: &[OsString],
) -> Result<(), Failure> {
    prober.main = Some(Process::own().map_err(|error| cannot("inspect its own process", &error))?);
    let pipes = ProbePipes::for_probe(prober.probe.as_ref())
        .map_err(|error| cannot("create a pipe", &error))?;
    let meeting = if pipes.forwards_output(&prober) { sidecar::meet() } else { None };
    let mut keep = prober.descriptors();
    keep.extend(pipes.descriptors());
    keep.extend(meeting.as_ref().map(AsRawFd::as_raw_fd));

    match sidecar::sidecar(&keep).map_err(|error| cannot("fork", &error))? {
        Side::Main => {
            // Keep the original standard error, so that later errors do not depend on the sidecar.
            let stderr = std::io::stderr().as_fd().try_clone_to_owned().map(std::fs::File::from);
            for (writer, number) in &pipes.writers {
                sidecar::put(writer, *number)
                    .map_err(|error| cannot("set up its descriptors", &error))?;
            }

            // Keep `NOTIFY_SOCKET` only for a service that sends watchdog pings. Otherwise its own
            // `READY=1` would count too.
            let watchdog = std::env::var_os("WATCHDOG_USEC").is_some();
            let without = if watchdog { &sidecar::OURS[1..] } else { sidecar::OURS };
            let error = sidecar::execute(command, without);
            let program =
                command.first().map(|word| word.display().to_string()).unwrap_or_default();
            if let Ok(mut stderr) = stderr {
                // There is nowhere left to report a failed write.
                let _ = writeln!(stderr, "cannot execute {program}: {error}");
            }
            std::process::exit(sidecar::CANNOT_EXECUTE.into());
        }
        Side::Aside => {
            run_sidecar(prober, pipes, meeting, health);
            std::process::exit(0);
        }
    }
}

/// Runs the sidecar of a command: forwards its output, reports readiness and runs the health
/// checks.
fn run_sidecar(
    prober: Prober,
    pipes: ProbePipes,
    meeting: Option<UnixListener>,
    health: Option<Health>,
) {
    let Ok(runtime) = runtime() else { return };
    let signalled = Arc::new(Notify::new());
    let over = Arc::new(Notify::new());
    let (states, newline) = pipes.start_reading(&prober, &signalled, &over);

    runtime.block_on(async {
        if let Some(meeting) = meeting
            && let Ok(meeting) = tokio::net::UnixListener::from_std(meeting)
        {
            spawn(serve_drain_requests(meeting, states.clone()));
        }
        if let Some(pipe) = newline
            && let Ok(pipe) = tokio::net::unix::pipe::Receiver::from_owned_fd(pipe)
        {
            let signalled = signalled.clone();
            spawn(async move {
                woodward_runtime::probes::readiness::newline(pipe).await;
                signalled.notify_one();
            });
        }

        // systemd itself reports a failed start or a timeout.
        if prober.until_ready(Some(&signalled)).await.is_ok() {
            prober.notify("READY=1\nSTATUS=");
            prober.wait_for_delivery();
            if let Some(health) = &health {
                health::run_health_checks(&prober, health).await;
            }
        }

        // Keep forwarding output until all writers have closed their pipes.
        while !states.iter().all(|state| state.is_over()) {
            over.notified().await;
        }
    });
}

/// Serves `--drain` clients. Each connection is closed once all output written so far has been
/// forwarded.
async fn serve_drain_requests(meeting: tokio::net::UnixListener, states: Arc<[Arc<State>]>) {
    loop {
        let Ok((stream, _)) = meeting.accept().await else { return };
        let states = states.clone();
        spawn(async move {
            while !states.iter().all(|state| state.is_idle()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(stream);
        });
    }
}

/// Pipes that replace some of the command's file descriptors, so that the sidecar can read what it
/// writes.
struct ProbePipes {
    /// The write ends, each with the descriptor number that it gets in the command.
    writers: Vec<(OwnedFd, RawFd)>,
    /// The read ends, each with the descriptor number that it replaces.
    readers: Vec<(OwnedFd, RawFd)>,
}

impl ProbePipes {
    fn for_probe(probe: Option<&Probe>) -> std::io::Result<ProbePipes> {
        let mut pipes = ProbePipes { writers: Vec::new(), readers: Vec::new() };
        match probe {
            Some(Probe::Log(_)) => {
                // If standard output and standard error are the same file, use one pipe for both to
                // preserve the order of lines.
                let one = sidecar::one_output();
                for number in if one { 1..=1 } else { 1..=2 } {
                    let (reader, writer) = sidecar::pipe()?;
                    pipes.readers.push((reader, number));
                    if one {
                        pipes.writers.push((writer.try_clone()?, 2));
                    }
                    pipes.writers.push((writer, number));
                }
            }
            Some(Probe::Fd(number)) => {
                let (reader, writer) = sidecar::pipe()?;
                pipes.readers.push((reader, *number));
                pipes.writers.push((sidecar::both_directions(&writer)?, *number));
            }
            _ => {}
        }
        Ok(pipes)
    }

    /// Returns whether the command's output passes through the sidecar.
    fn forwards_output(&self, prober: &Prober) -> bool {
        matches!(prober.probe, Some(Probe::Log(_)))
    }

    fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.writers.iter().chain(&self.readers).map(|(fd, _)| fd.as_raw_fd())
    }

    /// Starts reading the pipes in the sidecar. Returns the states of the threads that forward
    /// output, and the pipe of an `--fd` probe.
    ///
    /// `found` is notified when the text of a `--log` probe appears, and `closed` when a pipe has
    /// no writers left.
    fn start_reading(
        self,
        prober: &Prober,
        found: &Arc<Notify>,
        closed: &Arc<Notify>,
    ) -> (Arc<[Arc<State>]>, Option<OwnedFd>) {
        drop(self.writers);
        let Some(Probe::Log(text)) = &prober.probe else {
            return (Arc::new([]), self.readers.into_iter().next().map(|(reader, _)| reader));
        };

        let started = self.readers.into_iter().filter_map(|(reader, to)| {
            let main = prober.main.as_ref().map_or(0, Process::pid);
            let passing = Passing::new(reader, to, main).ok()?;
            let state = passing.state();

            let signalled = found.clone();
            let over = closed.clone();
            let mut lines = probe::TextScanner::containing(text);
            let thread = std::thread::Builder::new().name("passing".to_owned()).spawn(move || {
                passing.run(|piece| {
                    if lines.scan(piece) {
                        signalled.notify_one();
                    }
                });
                over.notify_one();
            });
            thread.ok().map(|_| state)
        });
        (started.collect(), None)
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    woodward_host::os::own_process::runtime::long_lived()
        .map_err(|error| cannot("start the async runtime", &error))
}

fn cannot(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(Code::Failed, format!("cannot {what}: {error}"))
}
