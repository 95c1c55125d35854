//! Applies the restart rules to a service whose processes systemd cannot set up.
//!
//! If the user, the working directory or a credential is missing, systemd cannot execute even
//! `woodward units admit`, and the unit fails at its start limit. Its `OnFailure=` then starts an
//! instance of the tree's retry unit, which has none of the service's settings. That instance
//! counts the failure, waits for the backoff and starts the service again. A socket that cannot be
//! opened triggers it too. So does a failed mount, for which it waits without counting.
//!
//! A unit without a [verification](super::verification) is left inactive instead, and has
//! `OnSuccess=`. The instance fails in the place of an inactive service, so that
//! `systemctl --failed` lists it.
//!
//! Until the service is admitted again, the file `SUPERVISOR/UNIT.unlaunched` has the reason.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use woodward_engine::account::{Answer, Origin, Terms};
use woodward_formats::units::native::START_INTERVAL;
use woodward_formats::units::native::gate::Admission;
use woodward_host::os::clock;
use woodward_host::record::state::{Cause, LastRun};
use woodward_model::util::report::print_stderr;
use woodward_runtime::systemd::properties::{ActiveState, ExecCommand, UnitProperties};

use super::parking::TIMER_FLAG;
use super::trial::limit_on_trial;
use super::{Args, LockedBudget, Supervisor, describe_limit, fail_first_start};
use crate::systemd::systemctl::Manager;

/// The shortest time between two attempts, and between two queries of systemd.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(200);
/// The longest time between two queries while a start is queued.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The properties that [`launch_failure`] needs.
pub(super) const LAUNCH_PROPERTIES: &str = "ExecCondition,ExecStartPre,Result";

const PROPERTIES: &[&str] = &[
    "SubState",
    "StatusText",
    "Job",
    "Restart",
    "RequiredBy",
    "TriggeredBy",
    "Requires",
    LAUNCH_PROPERTIES,
    "ExecStopPost",
];

/// Runs `units retry`. Its arguments are the state directory of the tree's root, and the unit that
/// has become inactive, could not create its log files, or is named like a socket that has failed.
/// The timer of a parked child passes the state directory of its supervisor, the child and
/// [`TIMER_FLAG`].
pub(crate) fn retry(args: &Args) -> ExitCode {
    let root = Supervisor::from_state_dir(&args.state);
    let Some(trigger) = args.words.first() else { return ExitCode::FAILURE };
    if args.words.last().is_some_and(|word| word == TIMER_FLAG) {
        root.retry_parked(trigger);
        return ExitCode::SUCCESS;
    }

    let mut unit = trigger.clone();
    let mut state = wait_for_launch(&root, &unit);
    if first_helper(&state).is_none() {
        state.get("RequiredBy").clone_into(&mut unit);
        if unit.is_empty() {
            unit = root.property_of(
                &format!("{}.socket", trigger.trim_end_matches(".service")),
                "Triggers",
            );
        }
        // An apply has removed the unit.
        if unit.is_empty() {
            return ExitCode::SUCCESS;
        }
        state = wait_for_launch(&root, &unit);
    }

    let mut is_own_attempt = false;
    while ["dead", "failed"].contains(&state.get("SubState")) {
        let mount = failed_mount(&root, &state);
        let reason = mount.as_deref().map(describe_mount);
        let log_unit = (unit != *trigger).then_some(trigger.as_str());
        let Some(reason) = reason.or_else(|| failure_of(&root, &state, log_unit)) else { break };

        print_stderr(format_args!("cannot start {unit}: {reason}"));
        if let Some(mount) = mount
            && let Some(call) = arguments_of(&state, "ExecCondition", "admit")
        {
            if !Supervisor::from_state_dir(&call.state).wait_for_mount(&unit, &mount) {
                break;
            }
        } else if !wait_for_next_attempt(&unit, &state, &reason, is_own_attempt) {
            return if state.get("SubState") == "failed" {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            };
        }

        is_own_attempt = true;
        root.systemctl(&["start", "--no-block"], &[&unit]);
        state = wait_for_launch(&root, &unit);
    }

    ExitCode::SUCCESS
}

/// Waits until a pending start has executed a process or has failed to. systemd does not trigger
/// this unit again while it runs, so it must not exit earlier.
fn wait_for_launch(root: &Supervisor, unit: &str) -> UnitProperties {
    let mut pause = SHORTEST_PAUSE;

    loop {
        let state = root.show(&[unit], PROPERTIES);
        let is_pending = match state.get("SubState") {
            "condition" => state.get("StatusText").is_empty(),
            "start-pre" => launch_failure(&state).is_some(),
            "dead" | "failed" => !["", "0"].contains(&state.get("Job")),
            other => ["stop", "final", "auto-restart"].iter().any(|phase| other.starts_with(phase)),
        };
        if !is_pending {
            return state;
        }

        std::thread::sleep(pause);
        pause = (2 * pause).min(LONGEST_PAUSE);
    }
}

/// Returns why the last start of a unit has not reached its admission, if it has not.
fn failure_of(root: &Supervisor, state: &UnitProperties, log_unit: Option<&str>) -> Option<String> {
    let cannot_open = |socket: &&str| {
        let socket = root.show(&[socket], &["ActiveState,Result"]);
        socket.active_state() == ActiveState::Failed
            && socket.get("Result") != "service-start-limit-hit"
    };
    let mut sockets =
        state.get("TriggeredBy").split_whitespace().filter(|name| name.ends_with(".socket"));
    if let Some(socket) = sockets.find(cannot_open) {
        return Some(format!("systemd cannot open {socket}"));
    }

    match log_unit {
        Some(other) if root.active_state(other) == ActiveState::Failed => {
            Some(format!("{other} cannot create its log files"))
        }
        Some(_) => None,
        None => launch_failure(state),
    }
}

/// Returns the mount unit for lack of which systemd has not started a unit.
fn failed_mount(root: &Supervisor, state: &UnitProperties) -> Option<String> {
    let names = required_mounts(state);
    let mounts = Manager::new(root.scope(), None)
        .properties("ActiveState", names.iter().map(String::as_str))
        .ok()?;
    // A mount whose device is missing stays inactive. But a unit with `OnSuccess=` also gets here
    // after a stop.
    let is_after_failure =
        state.commands("ExecCondition").next().is_none_or(|it| it.ignores_errors);

    let has_failed = |mount: &&UnitProperties| {
        mount.active_state() == ActiveState::Failed || is_after_failure && !mount.is_active()
    };
    mounts.iter().find(has_failed).map(|mount| mount.get("Id").to_owned())
}

/// Returns the mount units in a unit's `Requires=`. systemctl quotes a name that has a backslash.
pub(crate) fn required_mounts(state: &UnitProperties) -> Vec<String> {
    let names =
        state.get("Requires").split(' ').map(|name| name.trim_matches('"').replace("\\\\", "\\"));

    names.filter(|name| name.ends_with(".mount")).collect()
}

pub(crate) fn describe_mount(mount: &str) -> String {
    format!("it needs {mount}, which is not mounted")
}

/// Returns the first command of a child's unit. Auxiliary units have none.
fn first_helper(state: &UnitProperties) -> Option<ExecCommand<'_>> {
    state
        .commands("ExecCondition")
        .chain(state.commands("ExecStartPre"))
        .find(|it| it.words.contains(&"units"))
}

/// Returns why systemd could not execute the first command of a child's last start.
pub(crate) fn launch_failure(state: &UnitProperties) -> Option<String> {
    let helper = first_helper(state)?;

    match state.get("Result") {
        "resources" if helper.pid.is_none() => Some(
            "systemd cannot create its process, for example because an EnvironmentFile= is missing"
                .to_owned(),
        ),
        "start-limit-hit" => Some("systemd has refused to start it so often".to_owned()),
        _ => setup_failure(&helper),
    }
}

/// Explains the status of a command from `systemctl show`, if it is one that systemd.exec(5) gives
/// to a failure before the program is executed.
pub(crate) fn setup_failure(command: &ExecCommand<'_>) -> Option<String> {
    let status = command.exit_code?;

    let what = match status {
        200 => "enter its working directory",
        203 => "execute woodward",
        205 => "set its resource limits",
        209 | 222 => "open its log file",
        216 => "find its group",
        217 => "find its user",
        243 => "load its credentials",
        _ if (200..=245).contains(&status) => "set up its process",
        _ => return None,
    };
    Some(format!("systemd cannot {what} (status {status})"))
}

/// Returns the arguments with which the lines of `key` call `woodward units COMMAND`.
pub(super) fn arguments_of(state: &UnitProperties, key: &str, command: &str) -> Option<Args> {
    let arguments =
        state.commands(key).find_map(|it| it.helper_arguments(command).map(<[&str]>::to_vec))?;
    let mut words = arguments.into_iter().map(str::to_owned);

    Some(Args { state: words.next()?.into(), words: words.collect() })
}

/// Handles one failure as the admission would, and returns whether the unit is to be started again.
fn wait_for_next_attempt(
    unit: &str,
    state: &UnitProperties,
    reason: &str,
    is_own_attempt: bool,
) -> bool {
    // A job has no admission, and runs again at its next due time.
    if let Some(call) = arguments_of(state, "ExecStopPost", "ran") {
        let cause = Cause::StartFailed { detail: reason.to_owned() };
        Supervisor::from_state_dir(&call.state).record_run(unit, LastRun::Failed { cause });
    }
    let Some(call) = arguments_of(state, "ExecCondition", "admit") else { return false };
    let Ok(settings) = Admission::parse(call.words.iter().skip(1).map(String::as_str)) else {
        return false;
    };
    let terms = &settings.terms;
    let supervisor = Supervisor::from_state_dir(&call.state);

    // systemd's own restarts hide whether a crash or an operator has ended the last run. Such a
    // service is retried as after a crash, but like a manual start it never makes its
    // supervisor give up.
    let is_at_start_limit = settings.is_verified_later && launch_failure(state).is_some();
    let may_be_manual = is_at_start_limit && supervisor.has_been_up(unit);
    let limit = if may_be_manual { limit_on_trial(terms, true) } else { terms.limit.clone() };

    let is_manual =
        !is_own_attempt && supervisor.is_launch_manual(unit, &settings) && !may_be_manual;
    if is_manual {
        supervisor.begin_manual_trial(unit, &settings);
    }
    let begins_trial = is_manual || supervisor.is_trial_due(unit);
    supervisor.begin_trial(unit, terms);
    supervisor.note_failed_launch(unit, &Terms { limit, ..terms.clone() }, reason);
    if let Some(call) = arguments_of(state, "ExecStopPost", "failed")
        && fail_first_start(&call)
    {
        return false;
    }

    let pause = if state.get("SubState") == "failed" { 2 * START_INTERVAL } else { SHORTEST_PAUSE };
    let retry_after = terms.limit.as_ref().and_then(|limit| limit.retry_after);
    let park = |why: &str| {
        supervisor.park(unit, why, retry_after.map(|time| time.max(pause)));
        supervisor.stop_tree_if_essential(unit);
    };
    if begins_trial || state.get("Restart") == "no" {
        park(reason);
        return false;
    }

    let limit = describe_limit(terms);
    match supervisor.count_failed_launch(unit) {
        Answer::Start(at) => {
            supervisor.watch_for_stop(unit);
            std::thread::sleep(at.since(clock::now()).max(pause));
            return true;
        }
        Answer::Park => park(&format!("{limit}, because {reason}")),
        Answer::GiveUp => {
            supervisor.give_up(&format!("{limit}, most recently of {unit}: {reason}"))
        }
        Answer::Skip => {}
    }

    false
}

/// Returns the recorded reason why the last start of a child has not reached its admission.
pub(crate) fn noted_failure(state_dir: &Path, unit: &str) -> Option<String> {
    fs::read_to_string(launch_file(state_dir, unit)).ok()
}

fn launch_file(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}.unlaunched"))
}

impl Supervisor {
    /// Returns whether the last start of a child has not reached its admission.
    pub(super) fn has_failed_launch(&self, unit: &str) -> bool {
        launch_file(&self.state_dir, unit).exists()
    }

    /// Clears the failure of a child that has reached its admission, and that of its retry unit.
    pub(super) fn forget_failed_launch(&self, unit: &str) {
        if fs::remove_file(launch_file(&self.state_dir, unit)).is_ok() {
            let stem = unit.trim_end_matches(".service");
            let patterns = [format!("*.retry@{unit}"), format!("*.retry@{stem}.log.service")];
            let sockets = self.sockets_of(&[unit]);
            let of_sockets = sockets.iter().filter_map(|name| name.strip_suffix(".socket"));
            let patterns: Vec<String> =
                of_sockets.map(|stem| format!("*.retry@{stem}.service")).chain(patterns).collect();
            self.systemctl(&["reset-failed"], &patterns);
        }
    }

    /// Returns whether an operator has requested a start that has not reached its admission.
    fn is_launch_manual(&self, unit: &str, settings: &Admission) -> bool {
        let was_parked = self.is_parked(unit);
        let is_explained = self.take_request_of_helper(unit, settings);
        self.forget_stop(unit);

        let Some(LockedBudget { account, .. }) = &self.lock_budget() else { return false };
        if account.started_at(unit).is_none() {
            return self.is_first_start_manual(settings);
        }

        let looks = self.query_states(account.names());
        let mut account = account.clone();
        account.notice(unit, &looks, clock::now());
        !is_explained && (was_parked || account.origin(unit, &looks) == Origin::Request)
    }

    fn note_failed_launch(&self, unit: &str, terms: &Terms, reason: &str) {
        let Some(mut budget) = self.lock_budget() else { return };
        if budget.account.started_at(unit).is_some() {
            budget.account.agree(unit, terms.clone());
        } else {
            budget.account.admit(unit, terms.clone(), clock::now());
        }
        budget.save();
        self.note_reason(unit, reason);
    }

    /// Announces that a child waits for a mount, and returns whether it is still to be started
    /// afterwards.
    fn wait_for_mount(&self, unit: &str, mount: &str) -> bool {
        // A mount can fail while the supervisor still waits for the network.
        while self.job_kind(&self.unit).as_deref() == Some("start") {
            std::thread::sleep(SHORTEST_PAUSE);
        }
        if !self.state_dir.exists() {
            return false;
        }
        self.note_reason(unit, &describe_mount(mount));
        self.forget_stop(unit);
        self.watch_for_stop(unit);
        self.alert(unit, &describe_mount(mount));

        while self.has_failed_launch(unit) && self.active_state(mount) != ActiveState::Active {
            std::thread::sleep(LONGEST_PAUSE);
        }
        self.has_failed_launch(unit)
    }

    fn note_reason(&self, unit: &str, reason: &str) {
        if let Err(error) = fs::write(launch_file(&self.state_dir, unit), reason) {
            print_stderr(format_args!("cannot record the reason: {error}"));
        }
    }

    fn count_failed_launch(&self, unit: &str) -> Answer {
        let Some(mut budget) = self.lock_budget() else { return Answer::Skip };
        let now = clock::now();
        self.forget_invocation(unit);

        // The budget takes a start without a restart count for an operator's, which it would not
        // count.
        let mut states = self.query_states([unit].into_iter());
        for state in states.values_mut() {
            state.restarts = state.restarts.max(1);
        }
        if budget.account.unnoticed(unit, &states).is_empty() {
            // A sibling has noticed a restart, which would hide this failure until it has been
            // answered.
            budget.account.answer(unit, &states, now);
        }

        self.review_trials(&mut budget.account, &states, now);
        budget.account.notice(unit, &states, now);
        let (answer, _) = budget.account.answer(unit, &states, now);
        budget.save();

        answer
    }
}
