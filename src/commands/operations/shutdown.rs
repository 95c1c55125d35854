//! Stops all services, then woodward itself and its systemd unit.

#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command runs systemctl; it is not a service"
)]

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use nix::unistd::geteuid;
use woodward_host::os::process::started_containers::stop_hint;
use woodward_host::os::{self, clock};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::failed_stops::FailedStops;
use woodward_host::record::format::printable;
use woodward_host::record::state::ChildState;
use woodward_host::record::work::{CutWork, WorkAtRisk};
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_runtime::systemd::own_unit::{TIMEOUT, Unit, UnitState};
use woodward_server::control::api::{Step, requests};
use woodward_server::control::client::{Client, Endpoint, or_warn};
use woodward_server::control::resolve::listed;
use woodward_server::control::target::invalid_response;
use woodward_server::daemon::existing::keeper_of;

use super::own_wait;
use super::wait::{WaitMonitor, attempts};
use crate::ui::progress::{Activity, ProgressPrinter};
use crate::ui::style::Style;

/// The time between two checks of whether woodward has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the keeper to exit after the daemon. If the daemon exited on purpose, the
/// keeper follows immediately.
const KEEPER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How one shutdown is requested and reported.
#[derive(Default)]
pub(crate) struct Request<'a> {
    pub(crate) message: Option<&'a str>,
    pub(crate) no_wait: bool,
    pub(crate) when_idle: bool,
    pub(crate) json: bool,
    /// Whether a failed unmount or stop command, or a Docker container that may still be running,
    /// is an error. Other commands only need woodward to exit.
    pub(crate) requires_cleanup: bool,
    /// Collects the work that the shutdown cuts short.
    pub(crate) cut: CutWork,
    /// Receives the first unmount that fails.
    pub(crate) failed_unmount: OnceLock<String>,
}

impl Request<'_> {
    /// Prints `text`, unless the output is JSON.
    fn print(&self, text: &str) {
        if !self.json {
            report::print(text);
        }
    }
}

/// Shuts down one daemon, and waits for woodward to exit unless `no_wait` is set.
/// Keeps `wait` informed of what the shutdown is waiting for.
pub(crate) fn shut_down_with_progress(
    client: &Client,
    endpoint: &Endpoint,
    request: &Request<'_>,
    wait: Option<&WaitMonitor>,
) -> Result<(), Failure> {
    let trees = endpoint.daemon.trees.join(", ");
    let daemon = i32::try_from(endpoint.daemon.pid).unwrap_or(0);
    // The exit of PID 1 would kill this command, so its daemon stands in for it.
    let is_in_container = keeper_of(daemon) == 1;
    let keeper = if is_in_container { daemon } else { keeper_of(daemon) };
    let unit = restarting_unit(daemon);
    let started = clock::started(keeper);
    // A daemon that has crashed leaves its socket to its successor.
    let has_exited =
        || !(is_running(keeper, started) || is_in_container && endpoint.socket.exists());

    let status = client.status(endpoint, "");
    let rows = status.as_ref().map_or(&[][..], |report| &report.rows);
    let mut services = Processes::of(rows);
    if !request.when_idle {
        warn_about_work(rows, &endpoint.daemon.trees);
    }

    let mut progress = ShutdownProgress::default();
    let streamed =
        follow_shutdown(client, endpoint, request, wait, &has_exited, &mut services, &mut progress);
    let ShutdownProgress { has_begun, unwritten, containers, failed_stops } = progress;
    // A lost status must not prevent the shutdown. If that has failed too, its error is enough.
    if has_begun {
        or_warn(status, "the services that were running before the shutdown");
    }
    if request.no_wait && has_begun {
        request.print(&format!("{trees}: shutdown requested; not waiting for the result\n"));
        return Ok(());
    }
    for text in &unwritten {
        print_stderr(format_args!("warning: {text}"));
    }

    if let Some(wait) = wait {
        wait.waiting_for(format!("woodward to exit (pid {keeper})"));
    }
    // The stream may break off when the daemon exits. An error before the first message is a
    // refusal, unless woodward has exited because there was nothing to stop.
    let exits_soon = || attempts(POLL_INTERVAL, KEEPER_EXIT_TIMEOUT).any(|()| has_exited());
    if let Err(problem) = streamed
        && !has_begun
        && !(problem.code == Code::TryAgain && exits_soon())
    {
        return stop_unit_instead(problem, unit.map(|(unit, _)| unit), request);
    }

    while !has_exited() {
        Client::pause(POLL_INTERVAL);
    }
    let mut stopped_unit = None;
    if let Some((unit, restarts)) = unit {
        if let Some(wait) = wait {
            wait.waiting_for(format!("systemd to stop {unit}"));
        }
        if wait_for_unit_stop(&unit, restarts)? {
            stopped_unit = Some(unit);
        }
    }

    if !is_in_container {
        require_exited(&trees, &services)?;
    }
    if !containers.is_empty() {
        let clauses: Vec<&str> = containers.values().map(String::as_str).collect();
        let message =
            format!("cannot shut down {trees}: woodward has exited, but {}", clauses.join("; "));
        return Err(Failure::new(Code::Failed, message)
            .hint(stop_hint(containers.keys().map(String::as_str))));
    }
    request.print(&format!("{trees}: stopped; woodward has exited\n"));
    if let Some(unit) = stopped_unit {
        request.print(&format!("{unit}: stopped; start it again with {}\n", unit.command("start")));
    }
    if request.requires_cleanup { require_cleanup(request, &failed_stops) } else { Ok(()) }
}

/// Fails if an unmount or a stop command has failed.
fn require_cleanup(request: &Request<'_>, failed_stops: &FailedStops) -> Result<(), Failure> {
    if let Some(why) = request.failed_unmount.get() {
        return Err(Failure::new(Code::Failed, why.clone()).hint(
            "if another node of a failover group has taken the disk over, power off this host; otherwise free the disk and unmount it",
        ));
    }

    let Some((mut message, hint)) = failed_stops.describe() else { return Ok(()) };
    for line in failed_stops.last_lines() {
        message += &format!("\n  | {}", printable(&line.text));
    }
    Err(Failure::new(Code::Failed, message).hint(hint))
}

/// What the daemon has reported about a shutdown.
#[derive(Default)]
struct ShutdownProgress {
    /// Whether the shutdown has been accepted, and no longer waits for busy services.
    has_begun: bool,
    /// The warnings about what the daemon could not write before its exit.
    unwritten: Vec<String>,
    /// The containers that may still be running, each with a clause that describes it.
    containers: BTreeMap<String, String>,
    failed_stops: FailedStops,
}

impl ShutdownProgress {
    fn note(&mut self, fact: &FactLine, request: &Request<'_>) {
        let text = || printable(&fact.text).into_owned();
        self.failed_stops.note(fact);
        if fact.marks().unmount {
            request.failed_unmount.get_or_init(text);
        }
        if request.requires_cleanup
            && let Some(name) = fact.marks().container
        {
            self.containers.insert(printable(name).into_owned(), text());
        }
        if fact.marks().at_exit {
            self.unwritten.push(text());
        }
    }
}

/// Requests the shutdown, and prints its steps until the daemon closes the stream.
fn follow_shutdown(
    client: &Client,
    endpoint: &Endpoint,
    request: &Request<'_>,
    wait: Option<&WaitMonitor>,
    has_exited: &dyn Fn() -> bool,
    services: &mut Processes,
    progress: &mut ShutdownProgress,
) -> Result<(), Failure> {
    let trees = endpoint.daemon.trees.join(", ");
    let mut printer = ProgressPrinter::new(Activity::Shutdown, &trees, true, Style::for_stdout());
    let shutdown = requests::Operation::Shutdown(requests::Shutdown {
        when_idle: request.when_idle,
        wait_id: None,
        requester: requests::Requester::with_reason(request.message),
    });
    let wait_for_all_services = || {
        if let Some(wait) = wait {
            wait.waiting_for_paths(&endpoint.socket, Vec::new());
        }
    };

    wait_for_all_services();
    let shutdown = own_wait::cancellable(endpoint, shutdown);
    let streamed = client.follow_until_exit(endpoint, shutdown, has_exited, &mut |text: &str| {
        let step: Step = serde_json::from_str(text).map_err(|error| invalid_response(&error))?;
        match &step {
            Step::Outcome { problem: Some(problem), .. } => return Err(problem.clone()),
            _ if progress.has_begun => {}
            Step::Fact(fact) if is_before_shutdown(fact) && request.when_idle => {
                follow_wait(fact, endpoint, wait);
            }
            _ => {
                progress.has_begun = true;
                own_wait::forget();
                wait_for_all_services();
            }
        }
        if request.no_wait {
            // The shutdown has begun, so abort the stream instead of waiting for the rest.
            return Err(Failure::new(Code::Done, ""));
        }
        if let Step::Fact(fact) = &step {
            request.cut.note(fact);
            services.note(fact);
            progress.note(fact, request);
        }
        if request.json {
            report::print(&format!("{text}\n"));
        } else {
            report::print(&printer.step(&step, clock::wall()));
        }
        Ok(())
    });
    own_wait::forget();

    // A daemon that is replaced while the shutdown waits closes the stream, and the services keep
    // running.
    if streamed.is_ok() && request.when_idle && !progress.has_begun {
        let lost = "cannot shut down: the daemon was replaced while the shutdown was waiting";
        return Err(Failure::new(Code::TryAgain, lost).hint("repeat the command"));
    }
    streamed
}

/// Stops the unit of a daemon that is not permitted to do that itself, if this process runs as
/// root. Otherwise it returns the daemon's `refusal`.
fn stop_unit_instead(
    refusal: Failure,
    unit: Option<Unit>,
    request: &Request<'_>,
) -> Result<(), Failure> {
    let Some(unit) = unit else { return Err(refusal) };
    if refusal.code != Code::NotPermitted || !geteuid().is_root() {
        return Err(refusal);
    }
    systemctl(unit.systemctl_args(&["stop"])).map_err(|why| {
        Failure::new(Code::Failed, format!("cannot stop {unit}: {why}")).hint(unit.command("stop"))
    })?;
    request.print(&format!("{unit}: stopped; start it again with {}\n", unit.command("start")));
    Ok(())
}

/// Says which work is under way, and is about to be cut short.
fn warn_about_work(rows: &[ChildState], trees: &[String]) {
    let work = WorkAtRisk::find(rows, &trees.iter().map(String::as_str).collect(), false);

    if !work.cut.is_empty() {
        print_stderr(format_args!(
            "warning: the shutdown cuts short the work of: {}\n\
             hint: woodward shutdown --when-idle waits for busy services and running jobs",
            work.cut.join(", ")
        ));
    }
}

/// Returns whether an event belongs to the wait of a shutdown, during which nothing is stopped.
fn is_before_shutdown(fact: &FactLine) -> bool {
    fact.marks().own || fact.has_kind(EventKind::DependentsSkipped)
}

/// Makes Ctrl-C and `--timeout` cancel the wait that an event announces.
fn follow_wait(fact: &FactLine, endpoint: &Endpoint, wait: Option<&WaitMonitor>) {
    if let Some(id) = fact.marks().wait
        && fact.has_kind(EventKind::Deferred)
    {
        own_wait::cancel_on_interrupt(
            &endpoint.socket,
            own_wait::Cancellable::Reported(id.to_owned()),
        );
        if let Some(wait) = wait {
            wait.waiting_for(format!("{}, which is busy", fact.path));
        }
    }
}

/// The known processes of the services, by PID. Each has the path of its service and its start
/// time.
#[derive(Default)]
struct Processes(BTreeMap<i32, (String, u64)>);

impl Processes {
    fn of(rows: &[ChildState]) -> Processes {
        let mut processes = Processes::default();
        for (path, pid) in rows.iter().filter_map(|row| Some((&row.path, row.pid?))) {
            processes.add(path, pid);
        }
        processes
    }

    /// Adds a process and its descendants.
    fn add(&mut self, path: &str, pid: i32) {
        let mut pending = vec![pid];
        while let Some(pid) = pending.pop() {
            if self.0.insert(pid, (path.to_owned(), clock::started(pid))).is_none() {
                pending.extend(os::procfs::of(pid).children());
            }
        }
    }

    fn note(&mut self, fact: &FactLine) {
        if let Some(pid) = fact.started_pid() {
            self.add(&fact.path, pid);
        }
    }
}

/// Fails if processes of services have outlived woodward, as they do when the keeper is killed.
fn require_exited(trees: &str, services: &Processes) -> Result<(), Failure> {
    let left = services.0.iter().filter(|(pid, (_, started))| is_running(**pid, *started));
    let left: Vec<String> = left.map(|(pid, (path, _))| format!("{path}, pid {pid}")).collect();
    if left.is_empty() {
        return Ok(());
    }

    let message = format!(
        "cannot shut down {trees}: woodward has exited, but these services are still running:{}",
        listed(&left)
    );
    Err(Failure::new(Code::Failed, message)
        .hint("stop them with woodward sweep FILE, where FILE is the tree file"))
}

/// Returns the unit that systemd would restart when this daemon's keeper exits, and its restart
/// count so far.
fn restarting_unit(daemon: i32) -> Option<(Unit, u64)> {
    // Use the parent PID directly, because not every user may check that the parent runs the same
    // program.
    let keeper = os::Stat::of(daemon).parent()?;
    let unit = Unit::containing(keeper)?;
    let state = UnitState::parse(&systemctl(unit.show_command()).ok()?);
    state.could_restart(keeper).then_some((unit, state.restarts))
}

/// Waits until systemd has finished stopping the unit, and stops it if systemd has restarted it.
/// Returns whether the unit is down.
fn wait_for_unit_stop(unit: &Unit, restarts: u64) -> Result<bool, Failure> {
    let mut state = UnitState::default();
    while let Ok(answer) = systemctl(unit.show_command()) {
        state = UnitState::parse(&answer);
        if !state.is_stopping() {
            break;
        }
        Client::pause(POLL_INTERVAL);
    }
    if state.is_restarted(restarts) {
        // A daemon from the first release does not ask systemd to stop its unit.
        systemctl(unit.systemctl_args(&["stop"])).map_err(|why| {
            let message = format!("cannot stop {unit}, which systemd has restarted: {why}");
            Failure::new(Code::Failed, message).hint(unit.command("stop"))
        })?;
    } else if !state.is_down() {
        // The unit was started again in the meantime.
        return Ok(false);
    }
    Ok(true)
}

/// Runs a `systemctl` command. Returns its standard output, or its standard error if it fails.
fn systemctl(command: Vec<String>) -> Result<String, String> {
    let [program, words @ ..] = &command[..] else { return Err("no command".to_owned()) };
    // Set a timeout so that a hung systemd does not block the command forever.
    let mut command = Command::new(program);
    command.args(words).env("SYSTEMD_BUS_TIMEOUT", TIMEOUT.as_secs().to_string());
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns whether the process is still running. A zombie does not count, and neither does a
/// process that reused the PID, which has a different start time than `started`.
fn is_running(pid: i32, started: u64) -> bool {
    !os::Stat::of(pid).has_ended() && clock::started(pid) == started
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_does_not_count_as_running() {
        let own = i32::try_from(std::process::id()).expect("a number");
        let started = clock::started(own);
        assert!(is_running(own, started) && !is_running(own, started - 1));
    }
}
