//! Forks woodward into the background, and waits in the foreground until all services are up.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use woodward_host::os::own_process::detach::detach;
use woodward_host::record::destinations::console::LOG;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::Notice;
use woodward_host::record::format::{from_rfc3339, is_within, printable};
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::State;
use woodward_model::plan::Plan;
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::verdict::Proof;
use woodward_server::control::api::{Up, requests};
use woodward_server::control::client::{Client, or_warn};
use woodward_server::control::cluster::status::{Away, ClusterStatus};
use woodward_server::control::places::Places;
use woodward_server::control::target::Target;

use super::diagnosis::Diagnosis;
use super::is_up::{UpCheck, Wait};
use super::wait::{Timeout, WaitMonitor};

/// How long woodward is given to exit after a failed start. Its exit explains the failure better.
const EXIT_TIME: Duration = Duration::from_millis(500);
/// The number of log lines shown if woodward has already exited.
const MAX_LOG_LINES: usize = 20;
/// The number of services whose early crashes are named.
const MAX_CRASHES: usize = 10;

/// The log file of a woodward that is starting.
struct Log<'a> {
    path: &'a Path,
    /// The length of the file before the start.
    before: u64,
    /// The warnings that have been printed already. The daemon logs them too.
    shown: &'a [String],
}

/// Forks. Returns `None` in the background process, which goes on to run woodward. In the
/// foreground process, waits for the start and returns the exit code. `check` returns the plans of
/// the trees and their warnings.
pub(crate) fn fork_and_wait(
    places: &Places,
    timeout: &Timeout,
    check: impl FnOnce() -> (Vec<Plan>, Vec<String>),
) -> Result<Option<ExitCode>, Failure> {
    let cannot = |path: &Path, error: std::io::Error| {
        Failure::new(
            Code::NotPermitted,
            format!("cannot run in the background: {}: {error}", path.display()),
        )
    };
    let (path, log) = open_log(places).map_err(|(path, error)| cannot(&path, error))?;
    let before = log.metadata().map_or(0, |meta| meta.len());
    let mut diagnosis = Diagnosis::before_start(places);
    let Some(pid) = detach(&log).map_err(|error| cannot(&path, error))? else { return Ok(None) };
    woodward_keeper::first::unblock();
    // Threads may only be started after the fork.
    let wait = WaitMonitor::start("bring everything up", timeout);
    wait.waiting_for_paths(&places.socket, Vec::new());
    let (plans, warnings) = check();
    for warning in &warnings {
        report::print_stderr(warning);
    }
    diagnosis.expect(plans);
    let log = Log { path: &path, before, shown: &warnings };
    let outcome = wait_and_report(Pid::from_raw(pid), places, &log, &mut diagnosis, &wait);
    drop(wait);
    Ok(Some(report::end(outcome)))
}

/// Opens the log file of a background woodward. It is in the history directory or, if that fails,
/// in the run state directory.
pub(crate) fn open_log(places: &Places) -> Result<(PathBuf, File), (PathBuf, std::io::Error)> {
    let open = |directory: &PathBuf| {
        let path = directory.join(LOG);
        let is_new = !path.exists();
        match File::options().create(true).append(true).mode(0o640).open(&path) {
            Ok(log) => {
                if is_new {
                    // The mode must not depend on the umask, but a file system without modes will
                    // do.
                    let _ =
                        log.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o640));
                }
                Ok((path, log))
            }
            Err(error) => Err((path, error)),
        }
    };
    if let Some(history) = &places.history
        && let Ok(opened) = open(history)
    {
        return Ok(opened);
    }
    open(&places.run)
}

/// Waits until everything at and below `paths` is up, or will not come up.
///
/// `end` returns woodward's exit code once it has exited. That code is then returned as the outer
/// `Err`.
pub(crate) fn wait_until_up(
    paths: &[&str],
    target: &Target,
    proof: Proof,
    monitor: Option<&WaitMonitor>,
    mut end: impl FnMut() -> Option<i32>,
) -> Result<Result<UpCheck, Failure>, i32> {
    let mut ended = None;
    let found = Wait { paths, target, limit: None, proof, state: None, monitor }.run(|| {
        ended = end();
        ended.is_some()
    });

    if ended.is_none() && !found.as_ref().is_ok_and(|found| found.up.up) {
        Client::pause(EXIT_TIME);
    }
    match ended.or_else(end) {
        Some(code) => Err(code),
        None => Ok(found),
    }
}

/// Waits until everything is up, something will not come up, or woodward has exited, and reports
/// the result.
fn wait_and_report(
    pid: Pid,
    places: &Places,
    log: &Log<'_>,
    diagnosis: &mut Diagnosis,
    monitor: &WaitMonitor,
) -> Result<Code, Failure> {
    let began = woodward_host::os::clock::wall();
    let target = Target::at(places.socket.clone());
    let runs = format!(
        "woodward is running in the background, pid {pid}; see woodward logs for service output, and {} for its own messages\n",
        log.path.display()
    );

    let found = loop {
        // Nothing comes up on a standby node, so that ends the wait too. The Pacemaker agent must
        // not do this.
        let mut standby = None;
        let waited = wait_until_up(&[], &target, Proof::Uptime, Some(monitor), || {
            try_exit_code(pid).or_else(|| {
                diagnosis.while_waiting(&target);
                standby = describe_standby(&target);
                standby.as_ref().map(|_| 0)
            })
        });
        if let Some(standby) = standby {
            print_storage_warnings(&target);
            report::print(&format!("{}; {runs}", printable(&standby)));
            return Ok(Code::Done);
        }

        match waited {
            // The daemon is gone but the keeper is not. Either a new daemon starts, or woodward is
            // about to exit, which gives a better error.
            Ok(Err(failure)) if failure.code == Code::NoDaemon => {}
            Ok(found) => break found?,
            Err(code) => return report_early_exit(code, log, diagnosis),
        }
    };

    print_storage_warnings(&target);
    print_notices(&diagnosis.events());
    report_stops(&target);
    let failure = found.failure();
    if failure.is_some() {
        diagnosis.explain_failures();
    }

    let ports = diagnosis.check_ports(&target);
    match (failure, ports) {
        (Some(failure), _) | (None, Err(failure)) => {
            report::print(&runs);
            Err(failure)
        }
        (None, Ok(is_certain)) => {
            let up = if report_crashes(&target, began) {
                "everything is running now, but not without a failure"
            } else if is_certain {
                "everything is up"
            } else {
                "everything has started"
            };
            report::print(&format!("{up}; {runs}"));
            Ok(Code::Done)
        }
    }
}

/// Returns the children of all daemons. If a query fails, a warning says that `what` is missing.
fn children(target: &Target, what: &str) -> Vec<ChildState> {
    let Ok(client) = target.client() else { return Vec::new() };
    let status = |endpoint| or_warn(client.status(endpoint, ""), what);
    client.endpoints().iter().filter_map(status).flat_map(|report| report.rows).collect()
}

/// Names the children that stay down because an operator has stopped them in an earlier run.
fn report_stops(target: &Target) {
    for child in children(target, "the services that stay stopped") {
        if child.state == State::Stopped
            && let Some(cause @ Cause::Stopped { saved: false, .. }) = child.cause()
        {
            report::print_stderr(format_args!(
                "note: {0} stays down, because it was {1} before this start\nhint: woodward start {0}",
                child.path,
                printable(&cause.to_string())
            ));
        }
    }
}

/// Names the services that are up only after a restart, and returns whether there are any.
fn report_crashes(target: &Target, since: u64) -> bool {
    let has_crashed = |child: &ChildState| {
        child.state == State::Up
            && child.pid.is_some()
            && child.cause().is_some_and(Cause::is_failure)
            // A service that was taken over may have crashed long ago.
            && child.since.is_some_and(|up| up.0 >= since)
    };
    let mut crashed = children(target, "the services that have been restarted");
    crashed.retain(has_crashed);

    for child in crashed.iter().take(MAX_CRASHES) {
        let why = printable(child.reason.as_deref().unwrap_or_default());
        report::print_stderr(format_args!(
            "warning: {} has already been restarted: {why}",
            child.path
        ));
    }
    if let Some(first) = crashed.first() {
        report::print_stderr(format_args!("hint: woodward why {}", first.path));
    }
    !crashed.is_empty()
}

/// Repeats the daemon's notes about trees that differ from their last live revision, and its
/// warnings about the environment of a run that it has taken over.
fn print_notices(events: &[FactLine]) {
    for event in events {
        let notice = event.part::<Notice<'_>>();
        if notice.environment {
            report::print_stderr(format_args!("warning: {}", printable(&event.text)));
        } else if notice.rollback_to.is_some() {
            report::print_stderr(format_args!("note: {}", printable(&event.text)));
        }
    }
}

/// Prints what the daemon cannot read or keep. It has also logged this, but the operator does not
/// see its log.
fn print_storage_warnings(target: &Target) {
    let Ok(client) = target.client() else { return };
    for text in client.endpoints().iter().flat_map(|endpoint| &endpoint.daemon.warnings) {
        report::print_stderr(format_args!("warning: {}", printable(text)));
    }
}

/// Returns where the failover groups run if this node has joined its cluster, and everything that
/// is not up here is in a group that is up on another node.
fn describe_standby(target: &Target) -> Option<String> {
    let client = target.client().ok()?;
    let endpoint = client.endpoints().first()?;
    // A node without etcd cannot join, but hears from the owner of a failsafe group.
    let is_settled =
        |status: &ClusterStatus| status.term.is_some() || status.absence == Some(Away::NoStore);
    let status = client.call(endpoint, requests::Cluster::status()).ok().filter(is_settled)?;
    let Up { missing, .. } = client.call(endpoint, requests::Up::default()).ok()?;
    let mut places = std::collections::BTreeSet::new();
    for path in &missing {
        let part =
            status.groups.iter().find(|part| is_within(path, &part.group) && status.is_up(part))?;
        let node = part.node.as_ref().filter(|node| **node != status.node)?;
        places.insert(format!("{} runs on {node}", part.group));
    }
    let places: Vec<String> = places.into_iter().collect();
    (!places.is_empty()).then(|| format!("this node is a standby: {}", places.join(", ")))
}

/// Handles an early exit of woodward, and passes on its exit code. Explains the services that
/// failed or, if there are none, prints the last lines of the log.
fn report_early_exit(code: i32, log: &Log<'_>, diagnosis: &mut Diagnosis) -> Result<Code, Failure> {
    let Log { path: log, before, shown } = *log;
    if code != 0
        && let Some(failure) = diagnosis.explain_exit(log)
    {
        failure.report();
        std::process::exit(code);
    }

    let output = std::fs::read(log).unwrap_or_default();
    let output = String::from_utf8_lossy(
        output.get(usize::try_from(before).unwrap_or(0)..).unwrap_or_default(),
    );
    let mut unseen = output.to_string();
    for warning in shown {
        unseen = unseen.replacen(&format!("{warning}\n"), "", 1);
    }
    let lines: Vec<&str> = unseen.lines().collect();

    if lines.len() > MAX_LOG_LINES {
        report::print_stderr(format_args!("... ({})", log.display()));
    }
    for line in &lines[lines.len().saturating_sub(MAX_LOG_LINES)..] {
        report::print_stderr(without_timestamp(line));
    }

    if code != 0 {
        // All of woodward's output ends with a newline, so a missing one suggests lost output, as
        // on a full disk. Block SIGXFSZ so that reaching `ulimit -f` gives an error instead
        // of killing this process.
        let _ = SigSet::from(Signal::SIGXFSZ).thread_block();
        if !output.ends_with('\n')
            && let Err(error) =
                File::options().append(true).open(log).and_then(|mut log| log.write_all(b"\n"))
        {
            let message =
                format!("cannot write {}: {error}; woodward's output was lost", log.display());
            Failure::new(Code::Failed, message)
                .hint("free some disk space, or use woodward run without -d")
                .report();
        }
        std::process::exit(code);
    }

    report::print("everything is done, and woodward has exited\n");
    Ok(Code::Done)
}

/// Removes the timestamp from a line of the log. It adds nothing to a line that was written a
/// moment ago.
fn without_timestamp(line: &str) -> &str {
    match line.split_once(' ') {
        Some((first, rest)) if from_rfc3339(first).is_some() => rest,
        _ => line,
    }
}

/// Returns the exit code of the child process, or `None` if it is still running.
fn try_exit_code(pid: Pid) -> Option<i32> {
    match waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::Exited(_, code)) => Some(code),
        Ok(WaitStatus::Signaled(_, signal, _)) => Some(128 + signal as i32),
        Ok(_) | Err(Errno::EINTR) => None,
        Err(_) => Some(1),
    }
}
