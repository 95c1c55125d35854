//! Admission of native units: the hidden commands that the lines written by
//! [`woodward_formats::units::native`] call.
//!
//! | unit line | command | effect |
//! |---|---|---|
//! | `ExecCondition=` of a child | `admit` | Allows, skips or refuses a start, after any backoff and [`waiting`]. |
//! | `ExecStartPre=` of a service | `admit --verify` | Fails a start that was not allowed ([`verification`]). |
//! | `ExecStartPre=` of the root | `claim` | Fails the start if the tree already runs ([`root`]). |
//! | `ExecStopPost=` of a job | `ran` | Records the result of a run, and sends alerts if it has failed ([`runs`]). |
//! | `ExecStartPre=` of a job | `needs` | Fails a run while another unit is down, and records that. |
//! | `OnFailure=` | `retry` | Takes the place of an `admit` that systemd could not execute ([`launch`]). |
//! | timer of a parked child | `retry` | Starts the child again when its `retry_after` has passed ([`parking`]). |
//! | `ExecStopPost=` | `parked` | Sends [`alerts`] after a failure that causes no restart. |
//! | `ExecStopPost=` | `unlisten` | Closes the [`sockets`] after a stop or a final exit. |
//! | `ExecStartPost=` | `up` | Records that the unit became ready. |
//! | `ExecStopPost=` | `failed` | Makes the supervisor give up if a first start failed. |
//! | `ExecStopPost=` | `ended` | Stops the supervisor or the tree after a final exit. |
//! | `ExecStop=` of a link | `unlink` | Stops a follower before a planned stop of its dependency ([`following`]). |
//! | `ExecStart=` of a watcher | `follow` | Restarts or stops a follower that has lost a dependency. |
//! | `ExecStopPost=` of an anchor | `close` | Stops the units left below a supervisor that gave up. |
//!
//! The decisions are made by [`Account`], the supervisor's restart budget, which is stored in the
//! anchor's runtime directory. This module loads it, queries `systemctl` and carries out the
//! decisions.
//!
//! A unit that exceeds its restart limit must end up *failed* without being restarted. systemd
//! allows this in only one way: the unit is stopped while it is starting, and then reports a
//! failure.
//!
//! Native units wait for a failed sibling in `ExecCondition=`
//! (`commands/systemd/admission/waiting.rs`), because `After=` ignores a failure and `Requires=`
//! propagates stops. That command inherits the service's user and directory, and systemd would take
//! its failure for a skipped start. So `ExecStartPre=` fails such a start (`verification.rs`), and
//! a separate unit retries it (`launch.rs`). Alerts come from a transient unit that runs the
//! daemon's monitor for one problem (`alerts.rs`).
#![allow(clippy::disallowed_methods, reason = "asks systemctl, and waits for it")]

pub(crate) mod alerts;
mod blame;
mod essential;
pub(crate) mod following;
mod job;
pub(crate) mod kept_down;
mod last_exit;
pub(crate) mod launch;
mod lost_restarts;
pub(crate) mod parking;
pub(crate) mod root;
pub(crate) mod runs;
pub(crate) mod sockets;
mod start;
mod start_limit;
mod stop_signal;
pub(crate) mod stops;
pub(crate) mod trial;
pub(crate) mod verification;
pub(crate) mod waiting;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::posix_fallocate;
use woodward_engine::Time;
use woodward_engine::account::{Account, Look, Terms};
use woodward_engine::spec::Restart;
use woodward_formats::units::Scope;
use woodward_formats::units::native::gate::GAVE_UP;
use woodward_formats::units::service::COPIES_PREFIX;
use woodward_host::os::clock;
use woodward_host::os::sidecar::Manager;
use woodward_model::util::report::{print_stderr, print_stderr_raw};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::fnv1a;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};

pub(crate) use start::admit;
use stop_signal::{StopSignal, block_signals};

/// Tools are called by their absolute paths, because `PATH` here is the service's.
const SYSTEMCTL: &str = "/usr/bin/systemctl";
const SYSTEMD_RUN: &str = "/usr/bin/systemd-run";
/// The files in a supervisor's state directory: its restart budget, and the reason why it gave up.
const BUDGET_FILE: &str = "account";
const REASON_FILE: &str = "why";
/// The exit status with which `ExecCondition=` fails the unit.
const FAILED: u8 = 255;
/// The longest wait for the stop that fails a unit. The stop normally arrives much sooner.
const STOP_WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a unit in backoff looks for an operator's start. Hundreds of units can do so at once.
const BACKOFF_POLL: Duration = Duration::from_secs(5);
/// The margin added to each extension of systemd's start timeout.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

// No doc comment here, because each subcommand has its own help text.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// State directory of the unit's supervisor
    #[arg(value_name = "DIRECTORY")]
    state: PathBuf,
    /// The unit, followed by its settings from the tree
    #[arg(value_name = "WORD", allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Describes the restart limit of a child as exceeded.
fn describe_limit(terms: &Terms) -> String {
    let own = terms.limit.as_ref().map(|limit| (limit.intensity, limit.period));
    let (intensity, period) = own.or(terms.intensity).unwrap_or_default();
    let period = woodward_model::util::values::durations::show(Duration::from_secs(period.into()));

    format!(
        "more than {intensity} restart{} within {period}",
        if intensity == 1 { "" } else { "s" }
    )
}

/// Runs `units up`: records that a unit became ready. If that completes its supervisor's startup,
/// records that one level up, and so on.
pub(crate) fn up(args: &Args) -> ExitCode {
    let mut supervisor = Supervisor::from_state_dir(&args.state);
    let mut unit = args.words.first().cloned().unwrap_or_default();
    while let Some(mut budget) = supervisor.lock_budget() {
        budget.account.is_up(&unit);
        budget.save();
        let wanted = supervisor.property_of(&supervisor.unit, "Wants");
        let mut children = kept_down::children(&supervisor.unit, &wanted);
        // The list is empty if systemd did not respond.
        if wanted.is_empty() || !budget.account.were_all_up(&mut children) {
            break;
        }
        drop(budget);
        let Some(above) = supervisor.parent() else { break };
        unit = std::mem::replace(&mut supervisor, above).unit;
    }
    ExitCode::SUCCESS
}

/// Runs `units failed`: if a unit fails before it was ever ready, fails each supervisor above it
/// that is still in its first start.
pub(crate) fn failed(args: &Args) -> ExitCode {
    if has_run_failed() {
        outlast_stop_timeout();
        fail_first_start(args);
    }

    ExitCode::SUCCESS
}

/// Returns whether the run has failed after which systemd calls this `ExecStopPost=` command.
fn has_run_failed() -> bool {
    !["", "success", "exec-condition"].contains(&&*env_var("SERVICE_RESULT"))
}

/// Keeps the service's `TimeoutStopSec=` from killing this command on a busy host. A supervisor
/// that is marked as closing, but whose anchor was not killed, would leave its children running
/// without restarts.
fn outlast_stop_timeout() {
    block_signals();
    extend_start_timeout(STOP_WAIT_TIMEOUT, "");
}

/// Makes the supervisors give up if the unit has never been ready, and returns whether they did.
fn fail_first_start(args: &Args) -> bool {
    let Some((unit, above)) = args.words.split_first() else { return false };
    let mut top = Supervisor::from_state_dir(&args.state);

    // A unit missing from the budget was admitted while nothing could be saved, so it may have been
    // ready.
    let is_first_start =
        |account: &Account| !account.was_up(unit) && account.names().any(|name| name == unit);
    let must_give_up = top.lock_budget().is_some_and(|budget| {
        is_first_start(&budget.account) && !budget.account.over && !top.is_on_trial(unit)
    });
    if !must_give_up {
        return false;
    }
    for next in above.iter().map(|state| Supervisor::from_state_dir(Path::new(state))) {
        if next.lock_budget().is_none_or(|budget| budget.account.was_up(&top.unit)) {
            break;
        }
        top.mark_closing();
        top = next;
    }
    top.give_up(&format!("the first start of {unit} failed"));

    true
}

/// Runs `units ended`: stops the supervisor, or the whole tree, if the unit exited and will not be
/// restarted.
pub(crate) fn ended(args: &Args) -> ExitCode {
    let supervisor = Supervisor::from_state_dir(&args.state);
    let Some((unit, words)) = args.words.split_first() else { return ExitCode::SUCCESS };
    outlast_stop_timeout();

    let [result, code, status] = ["SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"].map(env_var);
    if !is_final(words, &format!("{result}:{code}:{status}")) {
        return ExitCode::SUCCESS;
    }

    // A unit that has a job did not exit on its own, unless that job is the start that has failed.
    if supervisor.show(&[unit], &["Job"]).has_job() {
        if has_run_failed() && !supervisor.is_being_stopped(unit) {
            supervisor.stop_tree_if_essential(unit);
        }
        return ExitCode::SUCCESS;
    }

    let others: Vec<String> =
        words.iter().filter_map(|word| word.strip_prefix("with=").map(str::to_owned)).collect();
    if supervisor.query_states(others.iter().map(String::as_str)).values().any(|look| look.lives) {
        return ExitCode::SUCCESS;
    }
    print_stderr(format_args!("{} stops because {unit} exited", supervisor.unit));
    if supervisor.parent().is_none() {
        supervisor.systemctl(&["stop", "--no-block"], &[&supervisor.unit]);
    } else if supervisor.mark_closing() {
        supervisor
            .systemctl(&["kill", "--kill-whom=main", "--signal=SIGTERM"], &[&supervisor.unit]);
    }
    ExitCode::SUCCESS
}

/// Runs `units close`, the anchor's last command: stops the remaining children of a supervisor that
/// is shutting itself down, and schedules any retry or reboot.
pub(crate) fn close(args: &Args) -> ExitCode {
    let supervisor = Supervisor::from_state_dir(&args.state);
    let Some(budget) = supervisor.lock_budget() else { return ExitCode::SUCCESS };
    let has_option = |word: &str| args.words.iter().any(|other| other == word);
    let started: Vec<String> = budget.account.names().map(str::to_owned).collect();
    let closing = budget.account.closing;
    drop(budget);

    if !closing {
        // Another program has sent the signal after which systemd leaves the anchor down and its
        // children running.
        let has_signal = GAVE_UP.strip_prefix("SIG") == Some(&env_var("EXIT_STATUS"));
        if has_signal
            && !supervisor.property_of(&supervisor.unit, "RestartPreventExitStatus").is_empty()
        {
            supervisor.systemctl(&["restart", "--no-block"], &[&supervisor.unit]);
        }

        supervisor.remove_environment_copies();
        supervisor.note_restart_of_tree();
        if supervisor.is_stopped_alone() {
            supervisor.close_sockets_below();
        }
        if has_option("pool") {
            supervisor.record_instances_to_skip(&started);
        }
        return ExitCode::SUCCESS;
    }

    let why = fs::read_to_string(args.state.join(REASON_FILE)).ok();
    if let Some(why) = &why {
        print_stderr(format_args!("{} gives up: {why}", supervisor.unit));
    }

    for unit in &started {
        supervisor.await_verification(unit);
    }
    let below: BTreeSet<String> = started.into_iter().chain(supervisor.wanted_parts()).collect();
    let is_restarted = supervisor.is_always_restarted();
    if !is_restarted {
        supervisor.close_sockets_below();
    }
    supervisor.systemctl(&["stop"], &supervisor.in_stop_order(&below));

    if let Some(why) = &why {
        if let Some(parent) = supervisor.parent()
            && env_var("SERVICE_RESULT") != "success"
            && !is_restarted
        {
            parent.note_parked(&supervisor.unit, why);
            parent.watch_for_stop(&supervisor.unit);
        }
        supervisor.alert_if_left_down(why, has_option("reboot"));
        let retry =
            args.words.iter().find_map(|word| word.strip_prefix("retry=")?.strip_suffix("ms"));
        let retry = retry.and_then(|time| time.parse().ok()).map(Duration::from_millis);
        if let Some(after) = retry {
            let parent = supervisor.parent();
            parent.as_ref().unwrap_or(&supervisor).schedule_retry(&supervisor.unit, after);
            // A root always has a stop job by now, which comes from its target.
            if let Some(parent) = parent {
                parent.pass_on_earlier_stop(&supervisor.unit);
            }
        }
        if has_option("reboot") {
            supervisor.systemctl::<String>(&["reboot", "--no-block"], &[]);
        }
    }
    ExitCode::SUCCESS
}

/// A supervisor, identified by its state directory and its anchor unit.
struct Supervisor {
    state_dir: PathBuf,
    unit: String,
    user_scope: bool,
}

/// A supervisor's restart budget, with an exclusive lock on its file.
struct LockedBudget {
    file: File,
    account: Account,
}

impl Supervisor {
    /// Returns the supervisor that owns this state directory, which is named after its anchor.
    fn from_state_dir(state: &Path) -> Supervisor {
        let stem = state.file_name().unwrap_or_default().to_string_lossy().replace('+', "\\");
        Supervisor {
            state_dir: state.to_owned(),
            unit: format!("{stem}.service"),
            user_scope: !state.starts_with("/run/woodward-units"),
        }
    }

    /// Returns the parent supervisor, or `None` for the root.
    fn parent(&self) -> Option<Supervisor> {
        let above = self.property_of(&self.unit, "Requisite");
        above
            .split_whitespace()
            .find(|name| name.ends_with(".service"))
            .map(|name| self.of_anchor(name))
    }

    /// Returns the supervisor that another anchor of the same manager represents.
    fn of_anchor(&self, unit: &str) -> Supervisor {
        let stem = unit.strip_suffix(".service").unwrap_or(unit);
        Supervisor::from_state_dir(&self.state_dir.with_file_name(stem.replace('\\', "+")))
    }

    /// Returns the units of the tree that the anchor starts. It also wants others, such as the
    /// network.
    fn wanted_parts(&self) -> Vec<String> {
        let shown = self.show(&[&self.unit], &["Wants", "ConsistsOf"]);
        let parts: BTreeSet<&str> = shown.get("ConsistsOf").split_whitespace().collect();

        // A socket is a part of only the root.
        let is_own = |name: &&str| parts.contains(name) || name.ends_with(".socket");
        shown.get("Wants").split_whitespace().filter(is_own).map(str::to_owned).collect()
    }

    /// Returns whether systemd restarts the anchor after any exit.
    fn is_always_restarted(&self) -> bool {
        let state = self.show(&[&self.unit], &["Restart", "RestartPreventExitStatus"]);

        state.get("Restart") == "always" && state.get("RestartPreventExitStatus").is_empty()
    }

    /// Locks and reads the restart budget. Returns `None` if the supervisor is down or the file
    /// cannot be read.
    fn lock_budget(&self) -> Option<LockedBudget> {
        let path = self.state_dir.join(BUDGET_FILE);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let read = file.and_then(|mut file| {
            file.lock()?;
            let mut text = String::new();
            file.read_to_string(&mut text)?;
            Ok((file, text))
        });
        match read {
            Ok((file, text)) if text.is_empty() => {
                Some(LockedBudget { file, account: Account::default() })
            }
            Ok((file, text)) => {
                let account = text.parse().unwrap_or_else(|why| {
                    print_stderr(format_args!(
                        "{}: {why}; resetting the restart count",
                        path.display()
                    ));
                    Account::default()
                });
                Some(LockedBudget { file, account })
            }
            Err(error) => {
                if error.kind() != ErrorKind::NotFound {
                    print_stderr(format_args!("cannot open {}: {error}", path.display()));
                }
                None
            }
        }
    }

    /// Marks the supervisor as closing, so that nothing below it starts any more. Returns `true` if
    /// this call marked it.
    fn mark_closing(&self) -> bool {
        let Some(mut budget) = self.lock_budget() else { return false };
        let was_closing = budget.account.closing;
        budget.account.closing = true;
        budget.account.over = true;
        budget.save();
        !was_closing
    }

    /// Records the reason and kills the anchor. The anchor's `close` command then stops the
    /// remaining children.
    fn give_up(&self, why: &str) {
        print_stderr(format_args!("{} gives up: {why}", self.unit));
        if !self.mark_closing() {
            return;
        }
        if let Err(error) = fs::write(self.state_dir.join(REASON_FILE), why) {
            print_stderr(format_args!("cannot record the reason: {error}"));
        }
        // As in OTP, giving up is a normal exit for a transient supervisor, so it is not restarted.
        let calm = self.property_of(&self.unit, "Restart") == "on-failure";
        let signal = format!("--signal={}", if calm { "SIGTERM" } else { GAVE_UP });
        self.systemctl(&["kill", "--kill-whom=main", &signal], &[&self.unit]);
    }

    /// Records the pool instances that systemd will restart along with the supervisor. Those starts
    /// must be skipped, because instances are only started manually.
    fn record_instances_to_skip(&self, started: &[String]) {
        let comes = |unit: &&String| {
            !self.active_state(unit).is_down() || self.show(&[unit], &["Job"]).has_job()
        };
        let text: String = started.iter().filter(comes).map(|unit| format!("{unit}\n")).collect();
        if !text.is_empty()
            && let Err(error) = fs::write(self.skip_list_path(), text)
        {
            print_stderr(format_args!("cannot write {}: {error}", self.skip_list_path().display()));
        }
    }

    /// Returns whether this start of `unit` must be skipped, and removes the unit from the skip
    /// list.
    fn take_from_skip_list(&self, unit: &str) -> bool {
        let Ok(text) = fs::read_to_string(self.skip_list_path()) else { return false };
        let left: String =
            text.lines().filter(|line| *line != unit).map(|line| format!("{line}\n")).collect();
        // If the list cannot be updated, the entry is simply found again at the next start.
        let _ = if left.is_empty() {
            fs::remove_file(self.skip_list_path())
        } else {
            fs::write(self.skip_list_path(), &left)
        };
        left != text
    }

    /// Removes the copies of a tree's environment files, if this is its root and all services have
    /// stopped.
    fn remove_environment_copies(&self) {
        let name = self.state_dir.file_name().unwrap_or_default().to_string_lossy();
        let copies = self.state_dir.with_file_name(format!("{COPIES_PREFIX}{name}"));

        if copies.exists() && self.is_being_stopped(&self.unit) {
            // Other users cannot read a copy that remains, and the next start replaces it.
            let _ = fs::remove_dir_all(copies);
        }
    }

    /// Returns whether systemd was asked to stop or restart a unit.
    fn is_being_stopped(&self, unit: &str) -> bool {
        matches!(self.job_kind(unit).as_deref(), Some("stop" | "restart"))
    }

    /// Returns whether this supervisor is being stopped, but not restarted, while its parent keeps
    /// running.
    fn is_stopped_alone(&self) -> bool {
        let Some(parent) = self.parent() else { return false };
        let jobs = self.jobs();
        let is_stopped = |unit: &str| jobs.iter().any(|job| job.unit == unit && job.kind == "stop");

        is_stopped(&self.unit) && !is_stopped(&parent.unit)
    }

    fn skip_list_path(&self) -> PathBuf {
        let name = self.state_dir.file_name().unwrap_or_default().to_string_lossy();
        self.state_dir.with_file_name(format!("{name}.back"))
    }

    /// Queries systemd for the state of these units.
    fn query_states<'n>(&self, units: impl Iterator<Item = &'n str>) -> BTreeMap<String, Look> {
        let units: Vec<&str> = units.collect();
        if units.is_empty() {
            return BTreeMap::new();
        }
        self.show_each(&units, STATE_PROPERTIES).iter().filter_map(look_of).collect()
    }

    /// Sorts units into stop order. systemctl enqueues a separate job for each, so a unit listed
    /// too early would stop before the job that it should wait for exists.
    fn in_stop_order<'n>(&self, units: &'n BTreeSet<String>) -> Vec<&'n String> {
        let looks = self.query_states(units.iter().map(String::as_str));
        let behind = |unit: &&String| {
            let after = looks.get(*unit).map(|look| &*look.after).unwrap_or_default();
            after.iter().filter(|other| units.contains(*other)).count()
        };
        let mut units: Vec<&String> = units.iter().collect();
        units.stable_sort_by_key(|unit| Reverse(behind(unit)));
        units
    }

    /// Returns the value of one property of a unit.
    fn property_of(&self, unit: &str, property: &str) -> String {
        self.show(&[unit], &[property]).get(property).trim_end().to_owned()
    }

    fn active_state(&self, unit: &str) -> ActiveState {
        self.show(&[unit], &["ActiveState"]).active_state()
    }

    fn show(&self, units: &[&str], properties: &[&str]) -> UnitProperties {
        UnitProperties::parse(&self.run_show(units, properties))
    }

    fn show_each(&self, units: &[&str], properties: &[&str]) -> Vec<UnitProperties> {
        UnitProperties::parse_each(&self.run_show(units, properties))
    }

    fn run_show(&self, units: &[&str], properties: &[&str]) -> String {
        let mut command = self.command();
        command.arg("show");
        command.args(properties.iter().map(|property| format!("--property={property}")));
        self.run(command.arg("--").args(units))
    }

    fn systemctl<U: AsRef<str>>(&self, words: &[&str], units: &[U]) {
        let takes_no_units = words.first() == Some(&"reboot");
        if !units.is_empty() || takes_no_units {
            let units = units.iter().map(AsRef::as_ref);
            self.run(self.command().args(words).arg("--").args(units));
        }
    }

    /// Returns a `systemctl` command for this supervisor's manager.
    fn command(&self) -> Command {
        let mut command = Command::new(SYSTEMCTL);
        command.args(self.scope_flag());
        command
    }

    /// Runs a command and returns its standard output. A failure is only logged, because no caller
    /// could recover from it.
    fn run(&self, command: &mut Command) -> String {
        match self.with_clean_environment(command).output() {
            Ok(out) => {
                if !out.status.success() {
                    print_stderr_raw(String::from_utf8_lossy(&out.stderr));
                }
                String::from_utf8_lossy(&out.stdout).into_owned()
            }
            Err(error) => {
                print_stderr(format_args!(
                    "cannot run {}: {error}",
                    command.get_program().to_string_lossy()
                ));
                String::new()
            }
        }
    }

    fn with_clean_environment<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.env_clear();
        if self.user_scope
            && let Some(directory) = std::env::var_os("XDG_RUNTIME_DIR")
        {
            command.env("XDG_RUNTIME_DIR", directory);
        }
        command
    }

    /// Returns a `systemd-run` command for a transient unit that is unloaded when it has finished.
    fn transient_unit(&self, name: &str) -> Command {
        let mut command = Command::new(SYSTEMD_RUN);
        command.args(self.scope_flag()).args(["--quiet", "--collect", &format!("--unit={name}")]);
        command
    }

    fn scope(&self) -> Scope {
        if self.user_scope { Scope::User } else { Scope::System }
    }

    fn scope_flag(&self) -> Option<&'static str> {
        self.user_scope.then_some("--user")
    }
}

impl LockedBudget {
    /// Writes the budget and returns whether that succeeded. If the file system is full, the old
    /// content is kept.
    fn save(&mut self) -> bool {
        let text = self.account.to_string();
        let length = text.len() as u64;
        let room = match posix_fallocate(&self.file, 0, length.cast_signed()) {
            Err(Errno::ENOSPC) => Err(Errno::ENOSPC.into()),
            // Where preallocation is not supported, the write itself shows whether there is space.
            _ => Ok(()),
        };
        let written = room
            .and_then(|()| self.file.seek(SeekFrom::Start(0)))
            .and_then(|_| self.file.write_all(text.as_bytes()))
            .and_then(|()| self.file.set_len(length));
        if let Err(error) = &written {
            print_stderr(format_args!("cannot save the restart count: {error}"));
        }
        written.is_ok()
    }
}

/// The unit properties needed to build a [`Look`].
const STATE_PROPERTIES: &[&str] = &[
    "Id",
    "NRestarts",
    "Restart",
    "RemainAfterExit",
    "PartOf",
    "After",
    "ActiveState",
    "Result",
    "ActiveEnterTimestampMonotonic",
    "ActiveExitTimestampMonotonic",
    "InactiveEnterTimestampMonotonic",
    "ExecMainExitTimestampMonotonic",
];

/// Returns the name and the state of a unit.
fn look_of(unit: &UnitProperties) -> Option<(String, Look)> {
    let list = |key: &str| unit.get(key).split_whitespace().map(str::to_owned).collect();
    let time = |key: &str| Time(unit.number(key) / 1000);

    let lives = !unit.active_state().is_down();
    // A stopped unit leaves the active state before its process exits. If it exits on its own, the
    // order is reversed.
    let exited = unit.number("ExecMainExitTimestampMonotonic");
    let left = unit.number("ActiveExitTimestampMonotonic");
    let by_itself = unit.get("RemainAfterExit") != "yes" && exited > 0 && exited <= left;

    let look = Look {
        restart: match unit.get("Restart") {
            "no" => Restart::Temporary,
            "on-failure" => Restart::Transient,
            _ => Restart::Permanent,
        },
        restarts: unit.get("NRestarts").parse().unwrap_or_default(),
        with: list("PartOf"),
        after: list("After"),
        lives,
        ended: !lives && by_itself && unit.get("Result") == "success",
        ready: time("ActiveEnterTimestampMonotonic"),
        left: time("ActiveExitTimestampMonotonic"),
        down: time("InactiveEnterTimestampMonotonic"),
    };
    Some((unit.all("Id").next()?.to_owned(), look))
}

/// Returns whether the exit `end` is final, that is, not followed by a restart. The first matching
/// pattern decides. Without any patterns, every exit is final.
fn is_final(words: &[String], end: &str) -> bool {
    let parts: Vec<&str> = end.split(':').collect();
    let fits = |pattern: &str| {
        pattern == "*"
            || pattern.split(':').zip(&parts).all(|(word, part)| word == "*" || word == *part)
    };
    let judged =
        words.iter().filter_map(|word| word.split_once('=')).filter(|(key, _)| *key != "with");
    let mut judged = judged.peekable();
    judged.peek().is_none()
        || judged.find(|(_, pattern)| fits(pattern)).is_some_and(|(key, _)| key == "final")
}

/// Returns the name, without its type, of a transient unit that serves `unit`.
fn transient_name(purpose: &str, unit: &str) -> String {
    format!("woodward-{purpose}-{:016x}", fnv1a(unit.bytes()))
}

fn env_var(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Waits out the backoff before a restart, for as long as it `still_lasts`. Being stopped during
/// the wait is not a failure.
fn wait_for_backoff(
    until: Time,
    tries: u32,
    stop: &StopSignal<'_>,
    still_lasts: &dyn Fn() -> bool,
) {
    let left = until.since(clock::now());
    if left.is_zero() {
        return;
    }
    extend_start_timeout(
        left,
        &format!("restart {tries} in {}", woodward_model::util::values::durations::show(left)),
    );
    loop {
        let is_stopped = stop.arrives_within(until.since(clock::now()).min(BACKOFF_POLL));
        if is_stopped || clock::now() >= until || !still_lasts() {
            break;
        }
    }
    extend_start_timeout(TIMEOUT_MARGIN, "");
}

/// Extends systemd's start timeout by `time` and sets the unit's status text.
fn extend_start_timeout(time: Duration, status: &str) {
    notify_systemd(&format!(
        "EXTEND_TIMEOUT_USEC={}\nSTATUS={status}",
        (time + TIMEOUT_MARGIN).as_micros()
    ));
}

fn notify_systemd(text: &str) {
    if let Some(manager) = Manager::find() {
        // If this fails, the unit's own start timeout applies.
        let _ = manager.tell(text).and_then(|()| manager.understood());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spontaneous_exit_is_distinguished_from_a_stop() {
        let check = |text: &str, ended: bool| {
            let text = format!("Id=a.service\nActiveState=inactive\nResult=success\n{text}");
            assert_eq!(look_of(&UnitProperties::parse(&text)).unwrap().1.ended, ended, "{text}");
        };
        check("ExecMainExitTimestampMonotonic=5\nActiveExitTimestampMonotonic=6", true);
        check("ExecMainExitTimestampMonotonic=6\nActiveExitTimestampMonotonic=5", false);
        check(
            "ExecMainExitTimestampMonotonic=5\nActiveExitTimestampMonotonic=6\nRemainAfterExit=yes",
            false,
        );
    }

    #[test]
    fn the_first_matching_pattern_decides_whether_an_exit_is_final() {
        let words = [
            "with=b.service",
            "final=*:exited:3",
            "lives=*:killed:HUP",
            "final=success:*",
            "lives=*",
        ];
        let words = words.map(str::to_owned);
        let check =
            |end: &str, expected: bool| assert_eq!(is_final(&words, end), expected, "{end}");
        check("exit-code:exited:3", true);
        check("success:killed:HUP", false);
        check("success:exited:0", true);
        check("exit-code:exited:1", false);
        assert!(is_final(&words[..1], "exit-code:exited:1"));
    }
}
