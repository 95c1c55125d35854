//! Runs health checks for a service under systemd. woodward's own logic
//! ([`woodward_runtime::probes::health::watch`]) decides, and systemd's watchdog stops the service.
//!
//! ```text
//! at the start       WATCHDOG_USEC=    the time to detect a hang, plus LEEWAY;
//!                                      if this process dies, systemd acts
//! after each check   WATCHDOG=1        this process is still checking
//! when unhealthy     WATCHDOG=trigger  systemd kills the service, and Restart= decides what follows
//! ```
//!
//! * When the service does not respond, its dependencies (`$WOODWARD_RELIES_ON`) are queried, and
//!   [`DependencyOutage`] decides how far one that is down excuses it. The verdict is postponed
//!   while the status text of one shows that it is failing its own checks.
//! * systemd skips `ExecStop=` after a watchdog failure, so this process runs the stop command
//!   (`$WOODWARD_STOP_SCRIPT`).
//! * The unit needs no `WatchdogSec=`, so the service gets no `WATCHDOG_USEC` that it could mistake
//!   for its own.
//! * A check that only reports never arms the watchdog.
//! * The watchdog is not triggered while the unit is stopping, because a service that is shutting
//!   down need not respond.

use std::future::Future;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::time::Duration;

use woodward_engine::Time;
use woodward_formats::units::readiness::{RELIES_ON, STOP_SCRIPT};
use woodward_host::os::cgroups::pressure;
use woodward_host::os::{clock, sidecar};
use woodward_host::record::format::{from_rfc3339, rfc3339};
use woodward_host::record::view;
use woodward_model::plan::probe_options::ProbeOptions;
use woodward_model::plan::{Check, Health};
use woodward_model::util::report::print_stderr;
use woodward_model::util::secrets::hide;
use woodward_runtime::probes::health::outage::DependencyOutage;
use woodward_runtime::probes::health::watch::{StepContext, Watch, WatchAction};
use woodward_runtime::probes::health::{LATE_AFTER, describe_failure};
use woodward_runtime::probes::readiness::{LastObservation, NotReady, still_fresh};
use woodward_runtime::systemd::properties::{ActiveState, RUN_PROPERTIES, UnitProperties};

use super::probe::{Prober, probe_once};

/// How much later than this process systemd's own watchdog timeout detects a hang.
const LEEWAY: Duration = Duration::from_secs(10);
/// The interval of watchdog pings while waiting for `systemctl`.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// The prefix of the status text of a service that is failing its health checks.
const FAILING_PREFIX: &str = "not well: ";
/// What precedes the time of the first failed check, at the end of that text.
const SINCE: &str = "; failing since ";

type CheckFuture<'a> = Pin<Box<dyn Future<Output = Result<(), NotReady>> + 'a>>;

/// Returns the results of a service whose status text shows that its last check has failed. systemd
/// keeps no earlier results.
pub(crate) fn failing_checks(status: &str) -> Option<view::Health> {
    let text = status.strip_prefix(FAILING_PREFIX)?;
    let why = text.rsplit_once(SINCE).map_or(text, |(why, _)| why);
    let failure = view::Failure::new(String::new(), why.to_owned());

    let mut health = view::Health::default();
    health.asked = 1;
    health.last_failure = Some(failure);
    Some(health)
}

/// Returns when the checks of a service with this status text began to fail.
pub(crate) fn failing_since(status: &str) -> Option<u64> {
    from_rfc3339(status.strip_prefix(FAILING_PREFIX)?.rsplit_once(SINCE)?.1)
}

/// Runs health checks until the main process exits.
pub(super) async fn run_health_checks(prober: &Prober, health: &Health) {
    if let Check::Watchdog(every) = health.check {
        return arm_watchdog(prober, health.start_after, every).await;
    }

    let detection_time =
        health.start_after + health.every * health.misses + health.timeout + LEEWAY;
    if !prober.options.reports_only {
        prober.notify(&format!("WATCHDOG_USEC={}", detection_time.as_micros()));
    }

    let mut watch =
        Watch::new(health, std::process::id(), clock::now()).retrying(prober.options.retry_every);
    let last_observation = LastObservation::default();
    let mut open: Option<(u32, CheckFuture<'_>)> = None;
    let mut status = HealthStatus::new(prober);
    let dependencies = Dependencies::from_environment();

    loop {
        let due = Duration::from_millis(watch.next_due().0.saturating_sub(clock::now().0));
        let answered = async {
            match &mut open {
                Some((n, answer)) => (*n, answer.await),
                None => std::future::pending().await,
            }
        };
        // Wait for the next input. It is passed to the state machine only after the state of the
        // dependencies is known.
        let next = tokio::select! {
            biased;
            () = prober.main_exited() => return,
            (n, answer) = answered => {
                open = None;
                HealthInput::CheckResult(n, answer)
            }
            () = tokio::time::sleep(due) => HealthInput::Due(clock::now().since(watch.next_due()) > LATE_AFTER),
        };

        if let HealthInput::CheckResult(n, Err(NotReady { is_inconclusive: true, .. })) = next {
            watch.check_not_run(n, clock::now());
            prober.notify("WATCHDOG=1");
            continue;
        }

        let is_in_doubt = matches!(&next, HealthInput::CheckResult(_, Err(_)))
            || watch.is_failing()
            || status.is_suspended
            || open.is_some();
        let others = if is_in_doubt {
            tokio::select! {
                biased;
                () = prober.main_exited() => return,
                others = dependencies.query(prober) => others,
            }
        } else {
            DependencyState::default()
        };

        let actions = match next {
            HealthInput::CheckResult(n, answer) => {
                watch.handle_result(n, answer, &current_context(false, others))
            }
            HealthInput::Due(late) => watch.handle_due(&current_context(late, others)),
        };
        for action in actions {
            match action {
                WatchAction::StartCheck(n) => {
                    let check = start_check(
                        &health.check,
                        &prober.options,
                        &last_observation,
                        prober.main_pid(),
                    );
                    open = Some((n, check));
                }
                WatchAction::CancelCheck => open = None,
                WatchAction::Passed => status.passed(),
                WatchAction::Missed(reason) => status.missed(&describe_failure(health, &reason)),
                WatchAction::Starved(figures) => print_stderr(format_args!(
                    "{FAILING_PREFIX}{}; starved, one grace period: {figures}",
                    status.why
                )),
                WatchAction::Unhealthy if prober.options.reports_only => status.report_unhealthy(),
                WatchAction::Unhealthy => {
                    if trigger_watchdog(prober, &status.why, health.misses).await.is_break() {
                        return;
                    }
                }
                WatchAction::Excused(_) | WatchAction::Uncounted(_) | WatchAction::Failing => {}
                WatchAction::Suspended => status.suspend(),
                WatchAction::Resumed => status.resume(),
            }
        }
        if status.is_suspended {
            // An excused check sends nothing, so keep the watchdog from expiring.
            prober.notify("WATCHDOG=1");
        }
    }
}

/// Shows the results of the checks in the unit's status text and in its journal.
struct HealthStatus<'a> {
    prober: &'a Prober,
    /// Why the last check has failed. It is empty after a success, and while a dependency is down.
    why: String,
    /// The time of the first failed check in a row.
    since: String,
    /// Whether the journal says that the service is unhealthy and keeps running.
    is_reported: bool,
    /// Whether failed checks are excused, because a dependency is down.
    is_suspended: bool,
}

impl<'a> HealthStatus<'a> {
    fn new(prober: &'a Prober) -> HealthStatus<'a> {
        HealthStatus {
            prober,
            why: String::new(),
            since: String::new(),
            is_reported: false,
            is_suspended: false,
        }
    }

    fn passed(&mut self) {
        if self.is_reported {
            self.is_reported = false;
            print_stderr("<5>its health check succeeds again");
        }
        if !self.why.is_empty() {
            self.why.clear();
            self.prober.notify("STATUS=");
        }
        self.prober.notify("WATCHDOG=1");
    }

    fn missed(&mut self, failure: &str) {
        if self.why.is_empty() {
            self.since = rfc3339(clock::wall());
        }
        self.why = hide(&self.prober.secrets, failure);
        let HealthStatus { prober, why, since, .. } = self;
        prober.notify(&format!("WATCHDOG=1\nSTATUS={FAILING_PREFIX}{why}{SINCE}{since}"));
    }

    fn report_unhealthy(&mut self) {
        if !self.is_reported {
            self.is_reported = true;
            print_stderr(format_args!("<4>unhealthy: {}; it keeps running", self.why));
        }
    }

    fn suspend(&mut self) {
        self.is_suspended = true;
        self.why.clear();
        self.prober
            .notify("STATUS=failed health checks cause no restart while a dependency is down");
    }

    fn resume(&mut self) {
        self.is_suspended = false;
        self.prober.notify("STATUS=");
    }
}

/// Makes systemd kill an unhealthy service, unless its unit is stopping. Returns `Break` if the
/// main process exits first.
async fn trigger_watchdog(prober: &Prober, why: &str, misses: u32) -> ControlFlow<()> {
    let is_being_stopped = tokio::select! {
        biased;
        // After an exit, systemd's answer could describe the next run of the unit.
        () = prober.main_exited() => return ControlFlow::Break(()),
        stopping = is_being_stopped(prober) => stopping,
    };
    if !is_being_stopped {
        print_stderr(format_args!("<3>unhealthy: {why}, {misses} times in a row"));
        prober.notify("WATCHDOG=trigger");
        run_stop_script(prober).await;
    }
    ControlFlow::Continue(())
}

/// Runs the stop command of an unhealthy service, if it has one. systemd kills the command and the
/// service after `TimeoutAbortSec=`.
async fn run_stop_script(prober: &Prober) {
    let (Ok(script), Some(main)) = (std::env::var(STOP_SCRIPT), &prober.main) else { return };
    // systemd must have recorded the failure before the service exits, or it would take the exit
    // for a clean one.
    prober.wait_for_delivery();
    let command =
        ["/bin/sh".to_owned(), "-c".to_owned(), format!("export MAINPID={}; {script}", main.pid())];
    tokio::select! {
        biased;
        () = prober.main_exited() => {}
        result = sidecar::run(&command) => {
            if let Err(why) = result {
                print_stderr(format_args!("cannot stop the service: {why}"));
            }
        }
    }
}

/// Arms systemd's watchdog after `start_after`, for a service that sends its own watchdog pings.
async fn arm_watchdog(prober: &Prober, start_after: Duration, every: Duration) {
    tokio::select! {
        () = prober.main_exited() => {}
        () = tokio::time::sleep(start_after) => {
            prober.notify(&format!("WATCHDOG_USEC={}", every.as_micros()));
            prober.wait_for_delivery();
        }
    }
}

/// The next input for the health check's state machine.
enum HealthInput {
    /// The result of the check with this number.
    CheckResult(u32, Result<(), NotReady>),
    /// The timer has expired. The flag is whether it fired too late.
    Due(bool),
}

fn current_context(late: bool, others: DependencyState) -> StepContext<'static> {
    let DependencyState { down, doubt } = others;
    StepContext {
        now: clock::now(),
        dependency_down: down,
        dependency_failing: doubt,
        late,
        pressure: &pressure::around,
    }
}

/// The state of a service's dependencies.
#[derive(Clone, Copy, Default)]
struct DependencyState {
    /// The dependencies that are not up, if there are any.
    down: Option<DependencyOutage>,
    /// Whether any dependency is failing its health checks.
    doubt: bool,
}

/// The units that a service depends on. They are queried only while the service does not respond.
struct Dependencies(Vec<String>);

impl Dependencies {
    fn from_environment() -> Dependencies {
        let units = std::env::var(RELIES_ON).unwrap_or_default();
        Dependencies(units.split_ascii_whitespace().map(str::to_owned).collect())
    }

    /// Queries the units. If systemd cannot be queried, they are assumed to be healthy.
    async fn query(&self, prober: &Prober) -> DependencyState {
        if self.0.is_empty() {
            return DependencyState::default();
        }
        let properties = [RUN_PROPERTIES, "StatusText", "Job", "Requisite"];
        let units = systemctl_show(prober, &properties, &self.0).await.unwrap_or_default();
        let doubt = units.iter().any(|unit| unit.get("StatusText").starts_with(FAILING_PREFIX));

        // systemd forgets the timestamps of a stopped unit that no other unit names. A generated
        // unit is never forgotten, so one without them has not been started.
        let is_forgotten =
            |unit: &UnitProperties| unit.number("InactiveExitTimestampMonotonic") == 0;
        let is_unused = |unit: &UnitProperties| {
            is_forgotten(unit) && !unit.has_job() && !unit.get("Requisite").is_empty()
        };
        let left = |unit: &&UnitProperties| {
            if is_forgotten(unit) {
                clock::now()
            } else {
                Time(unit.number("ActiveExitTimestampMonotonic") / 1000)
            }
        };

        let down: Vec<&UnitProperties> =
            units.iter().filter(|unit| !unit.is_active() && !is_unused(unit)).collect();
        let Some(since) = down.iter().map(left).max() else {
            return DependencyState { down: None, doubt };
        };

        // A start waits for the siblings of the service and of its supervisors, but not for their
        // children.
        let own: Vec<String> = sidecar::own_unit().into_iter().collect();
        let above = systemctl_show(prober, &["PartOf"], &own).await.filter(|_| !own.is_empty());
        let is_sibling = |unit: &&UnitProperties| {
            above.as_ref().is_none_or(|above| {
                let supervisor = unit.get("Requisite");
                supervisor.is_empty()
                    || above
                        .iter()
                        .flat_map(|own| own.get("PartOf").split(' '))
                        .any(|it| it == supervisor)
            })
        };

        let outage = DependencyOutage {
            since,
            blocks_start: down.iter().any(is_sibling),
            is_unhealthy: false,
        };
        DependencyState { down: Some(outage), doubt }
    }
}

/// Starts one health check. `last_observation` keeps the previous observation of the file for a
/// `--health-file` check.
fn start_check<'a>(
    check: &'a Check,
    options: &'a ProbeOptions,
    last_observation: &'a LastObservation,
    main_pid: Option<i32>,
) -> CheckFuture<'a> {
    Box::pin(async move {
        match check {
            Check::Probe(probe) => probe_once(options.for_health(probe), main_pid).await,
            Check::Fresh { path, max_age } => still_fresh(path, *max_age, last_observation).await,
            Check::Watchdog(_) => Ok(()),
        }
    })
}

/// Returns whether systemd is stopping this unit, or `false` if it does not answer. Only called
/// when the service is unhealthy.
async fn is_being_stopped(prober: &Prober) -> bool {
    let Some(unit) = sidecar::own_unit() else { return false };
    systemctl_show(prober, &["ActiveState"], &[unit]).await.is_some_and(|units| {
        units.iter().any(|unit| unit.active_state() == ActiveState::Deactivating)
    })
}

/// Returns the output of `systemctl show`, or `None` if the command fails.
///
/// There is no timeout beyond that of `systemctl`. With a shorter one, a busy machine could make a
/// service look hung when it is shutting down or a dependency is down.
async fn systemctl_show(
    prober: &Prober,
    properties: &[&str],
    units: &[String],
) -> Option<Vec<UnitProperties>> {
    let scope = if std::env::var_os("MANAGERPID").is_some() { "--user" } else { "--system" };
    let properties = format!("--property={}", properties.join(","));
    let mut command = ["systemctl", scope, "show", &properties, "--"].map(str::to_owned).to_vec();
    command.extend(units.iter().cloned());
    let answer = sidecar::output(&command);
    tokio::pin!(answer);
    loop {
        match tokio::time::timeout(PING_INTERVAL, &mut answer).await {
            Ok(answer) => return answer.ok().map(|text| UnitProperties::parse_each(&text)),
            Err(_) => prober.notify("WATCHDOG=1"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn setting_the_clock_forward_does_not_fail_a_file_check() {
        let beat = tempfile::NamedTempFile::new().unwrap();
        let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3600));
        let check = Check::Fresh { path: beat.path().to_owned(), max_age: minute };
        let last_observation = LastObservation::default();
        assert_eq!(
            start_check(&check, &ProbeOptions::default(), &last_observation, None).await,
            Ok(())
        );
        let written = beat.as_file().metadata().unwrap().modified().unwrap();
        beat.as_file().set_modified(written - hour).unwrap();
        last_observation.set_forward(hour);
        assert_eq!(
            start_check(&check, &ProbeOptions::default(), &last_observation, None).await,
            Ok(())
        );
    }
}
