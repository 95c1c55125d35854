//! Carries out `restart_with` for the units that `units/native/followers.rs` writes, by the rules
//! of the engine's `ordering/followers.rs`.
//!
//! A follower is *outdated* from the loss of a dependency until its own next admission. One that
//! has been stopped for a dependency [waits](super::waiting) for it like an anchor whose start was
//! skipped.
//!
//! The file `SUPERVISOR/UNIT.outdated` has the time of the loss, followed by the dependencies.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use woodward_engine::Time;
use woodward_formats::units::native::followers::{EXTERNAL, FLAG, link_name, watcher_name};
use woodward_formats::units::native::waits::{Rule, Wait};
use woodward_host::os::clock;
use woodward_model::util::report::print_stderr;
use woodward_runtime::systemd::properties::{ActiveState, RUN_PROPERTIES, UnitProperties};

use super::waiting::{FIRST_INTERVAL, LONGEST_INTERVAL, Sibling};
use super::{Args, Supervisor};

/// An external dependency has no restart limit that could park it, so it stays down after this
/// time.
const EXTERNAL_OUTAGE: Duration = Duration::from_secs(300);
/// The end of the name of an outdated follower's file.
const OUTDATED: &str = ".outdated";

/// A follower and the dependencies that it follows.
struct Follower<'a> {
    supervisor: Supervisor,
    unit: &'a str,
    dependencies: Vec<Dependency<'a>>,
}

struct Dependency<'a> {
    unit: &'a str,
    is_external: bool,
}

/// The state of an outdated follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FollowerState {
    /// It has passed its admission, and is not being stopped.
    Running,
    /// It is on its way down, or to its next admission.
    Changing,
    /// It is down, and returns with its dependencies.
    Waiting,
    /// It has exited normally, which may have been for lack of a dependency.
    Exited,
    /// It is parked, or an operator has stopped it.
    Gone,
}

/// The state of all dependencies of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Supply<'a> {
    Ready,
    Starting(&'a str),
    /// This external dependency has been down for too long. It will not be admitted again when it
    /// returns.
    Overdue(&'a str),
    Down(&'a str),
}

/// Runs `units unlink`, when a dependency is about to stop or has exited.
pub(crate) fn unlink(args: &Args) -> ExitCode {
    let Some(follower) = Follower::new(args) else { return ExitCode::FAILURE };
    let supervisor = &follower.supervisor;
    let own = supervisor.run_of(follower.unit);
    if follower.state(&own) != FollowerState::Running {
        return ExitCode::SUCCESS;
    }

    let runs = follower
        .dependencies
        .iter()
        .map(|dependency| (dependency.unit, supervisor.run_of(dependency.unit)));
    let runs: Vec<(&str, UnitProperties)> = runs.collect();
    let planned = runs
        .iter()
        .find(|(unit, run)| run.is_active() && run.has_job() && supervisor.is_being_stopped(unit));
    let exits = runs.iter().map(|(_, run)| run.number("ActiveExitTimestampMonotonic"));
    let started = own
        .number("InactiveExitTimestampMonotonic")
        .max(own.number("ExecMainStartTimestampMonotonic"));
    let lost = exits.filter(|exit| *exit > started).min().map(|micros| Time(micros / 1000));

    // An apply also stops the link, when the key is removed.
    if planned.is_none() && lost.is_none() {
        return ExitCode::SUCCESS;
    }

    let lost = follower.mark_outdated(lost.unwrap_or_else(clock::now));
    // A dependency that follows another one may have looked for its outdated followers just before
    // this mark.
    let is_about_to_stop =
        |unit: &str| supervisor.is_waiting(unit) && supervisor.run_of(unit).is_active();
    if let Some((dependency, _)) =
        planned.or_else(|| runs.iter().find(|(unit, _)| is_about_to_stop(unit)))
    {
        follower.stop_for(dependency, lost, &["stop"]);
    }
    supervisor.systemctl(&["restart", "--no-block"], &[watcher_name(follower.unit)]);
    ExitCode::SUCCESS
}

/// Runs `units follow`, until an outdated follower has restarted or waits for a dependency that
/// stays down.
pub(crate) fn follow(args: &Args) -> ExitCode {
    let Some(follower) = Follower::new(args) else { return ExitCode::FAILURE };

    let mut interval = FIRST_INTERVAL;
    while follower.advance() {
        std::thread::sleep(interval);
        interval = (2 * interval).min(LONGEST_INTERVAL);
    }
    ExitCode::SUCCESS
}

impl<'a> Follower<'a> {
    fn new(args: &'a Args) -> Option<Follower<'a>> {
        let (unit, words) = args.words.split_first()?;
        let dependency = |word: &'a String| {
            let external = word.strip_prefix(EXTERNAL);
            Dependency { unit: external.unwrap_or(word), is_external: external.is_some() }
        };

        let supervisor = Supervisor::from_state_dir(&args.state);
        Some(Follower { supervisor, unit, dependencies: words.iter().map(dependency).collect() })
    }

    /// Takes the next step, and returns whether there is more to wait for.
    fn advance(&self) -> bool {
        let supervisor = &self.supervisor;
        let Some((state, lost)) = self.observe() else { return false };

        match (state, self.supply(lost)) {
            (FollowerState::Changing, _) | (FollowerState::Running, Supply::Starting(_)) => {}
            // Another helper has stopped or restarted the follower while its dependencies were
            // being queried.
            _ if self.observe() != Some((state, lost)) => {}
            (FollowerState::Gone, _) => {
                supervisor.forget_outdated(self.unit);
                return false;
            }

            (FollowerState::Running, Supply::Ready) => {
                // That can take long enough for an operator to stop this follower.
                if self.stop_outdated_followers() && !self.is_running() {
                    return true;
                }
                print_stderr(format_args!(
                    "{} restarts because its dependencies are back",
                    self.unit
                ));
                supervisor.keep_down_below(self.unit, lost);
                self.run(&["restart", "--no-block"]);
            }
            (FollowerState::Running, Supply::Overdue(dependency) | Supply::Down(dependency)) => {
                self.stop_for(dependency, lost, &["stop", "--no-block"]);
            }

            (FollowerState::Waiting | FollowerState::Exited, Supply::Ready) => {
                self.run(&["start", "--no-block"])
            }
            (
                FollowerState::Exited,
                Supply::Starting(other) | Supply::Overdue(other) | Supply::Down(other),
            ) => {
                supervisor.note_waiting(self.unit, other);
            }
            (FollowerState::Waiting, Supply::Starting(_) | Supply::Overdue(_)) => {
                supervisor.watch_for_stop(self.unit)
            }
            (FollowerState::Waiting, Supply::Down(dependency)) => {
                // The dependency's next admission finds this note, unless it has happened in the
                // meantime.
                supervisor.note_waiting(self.unit, dependency);
                supervisor.watch_for_stop(self.unit);
                return self.supply(lost) != Supply::Down(dependency);
            }
        }
        true
    }

    /// Returns the state of the follower and when it lost a dependency, unless it is no longer
    /// outdated.
    fn observe(&self) -> Option<(FollowerState, Time)> {
        let supervisor = &self.supervisor;

        // An admission removes the notes, so the order matters. A follower that seems to be
        // outdated and running is not a new run, and one that has just stopped waiting does
        // not seem to be gone.
        let was_waiting = supervisor.is_waiting(self.unit);
        let state = match self.state(&supervisor.run_of(self.unit)) {
            FollowerState::Exited if supervisor.was_stopped(self.unit) => FollowerState::Gone,
            FollowerState::Exited | FollowerState::Gone if was_waiting => FollowerState::Waiting,
            state => state,
        };

        supervisor.read_outdated(self.unit).map(|(lost, _)| (state, lost))
    }

    fn state(&self, own: &UnitProperties) -> FollowerState {
        if own.has_job() && self.supervisor.is_being_stopped(self.unit) {
            return FollowerState::Changing;
        }

        // The job may have been a stop that finished between the two queries.
        let later = own.has_job().then(|| self.supervisor.run_of(self.unit));
        let own = later.as_ref().unwrap_or(own);
        let is_starting = ["start-pre", "start", "start-post"].contains(&own.get("SubState"));

        match own.active_state() {
            _ if own.is_active() || is_starting => FollowerState::Running,
            _ if own.has_job() => FollowerState::Changing,
            ActiveState::Inactive | ActiveState::Failed | ActiveState::Activating
                if self.supervisor.is_waiting(self.unit) =>
            {
                FollowerState::Waiting
            }
            ActiveState::Inactive if own.has_finished() => FollowerState::Exited,
            ActiveState::Inactive | ActiveState::Failed => FollowerState::Gone,
            _ => FollowerState::Changing,
        }
    }

    fn is_running(&self) -> bool {
        self.state(&self.supervisor.run_of(self.unit)) == FollowerState::Running
    }

    fn supply(&self, lost: Time) -> Supply<'a> {
        let is_overdue = clock::now().since(lost) >= EXTERNAL_OUTAGE;

        let mut supply = Supply::Ready;
        for dependency in &self.dependencies {
            let wait = [Wait { rule: Rule::After, unit: dependency.unit.to_owned() }];
            match self.supervisor.first_unready(&wait) {
                Some((_, Sibling::Down)) => return Supply::Down(dependency.unit),
                Some(_) if dependency.is_external && is_overdue => {
                    supply = Supply::Overdue(dependency.unit)
                }
                Some(_) if supply == Supply::Ready => supply = Supply::Starting(dependency.unit),
                Some(_) | None => {}
            }
        }

        if supply != Supply::Ready {
            return supply;
        }
        for dependency in &self.dependencies {
            if self.supervisor.is_about_to_follow(dependency.unit) {
                return Supply::Starting(dependency.unit);
            }
        }
        Supply::Ready
    }

    /// Records the loss of a dependency, and returns the time of the first loss since the follower
    /// started.
    fn mark_outdated(&self, lost: Time) -> Time {
        if let Some((earlier, _)) = self.supervisor.read_outdated(self.unit) {
            return earlier;
        }

        let names: Vec<&str> = self.dependencies.iter().map(|dependency| dependency.unit).collect();
        let text = format!("{} {}", lost.0, names.join(" "));
        if let Err(error) = fs::write(self.supervisor.outdated_file(self.unit), text) {
            let unit = self.unit;
            print_stderr(format_args!(
                "cannot record that {unit} must restart, so do that manually: {error}"
            ));
        }
        lost
    }

    /// Stops the follower with the `systemctl` command in `words`, until `dependency` is back.
    fn stop_for(&self, dependency: &str, lost: Time, words: &[&str]) {
        print_stderr(format_args!("{} stops with {dependency}", self.unit));
        self.supervisor.keep_down_below(self.unit, lost);
        self.supervisor.forget_stop(self.unit);
        self.supervisor.note_waiting(self.unit, dependency);
        self.stop_outdated_followers();
        self.run(words);
    }

    /// Stops the outdated followers of this follower, and returns whether any was running. Their
    /// links cannot do that, because they have stopped with another dependency.
    fn stop_outdated_followers(&self) -> bool {
        let Ok(files) = fs::read_dir(&self.supervisor.state_dir) else { return false };

        let mut has_stopped = false;
        for name in files.flatten().map(|file| file.file_name()) {
            let Some(unit) = name.to_str().and_then(|name| name.strip_suffix(OUTDATED)) else {
                continue;
            };
            let Some((lost, followed)) = self.supervisor.read_outdated(unit) else { continue };

            let supervisor = Supervisor::from_state_dir(&self.supervisor.state_dir);
            let other = Follower { supervisor, unit, dependencies: Vec::new() };
            if followed.iter().any(|name| name == self.unit) && other.is_running() {
                other.stop_for(self.unit, lost, &["stop"]);
                has_stopped = true;
            }
        }
        has_stopped
    }

    fn run(&self, words: &[&str]) {
        self.supervisor.systemctl(words, &[self.unit]);
    }
}

impl Supervisor {
    /// Lets an outdated follower pass over the dependencies that it does not follow, if they stay
    /// down. It has been running without them.
    pub(super) fn relax_waits(&self, unit: &str, waits: &mut [Wait]) {
        let Some((_, followed)) = self.read_outdated(unit) else { return };

        for wait in waits {
            if wait.rule != Rule::Blame && !followed.contains(&wait.unit) {
                wait.rule = Rule::UnlessDown;
            }
        }
    }

    /// Records that a unit has been admitted with these arguments. The link of a follower has
    /// stopped if a dependency exited while the admission was waiting.
    pub(super) fn resume_following(&self, unit: &str, words: &[String]) {
        self.forget_outdated(unit);

        if words.iter().any(|word| word == FLAG) && !self.is_being_stopped(unit) {
            self.systemctl(&["start", "--no-block"], &[link_name(unit)]);
        }
    }

    /// Returns whether a unit is about to stop, because it or a unit that it follows, directly or
    /// not, is an outdated follower whose turn has come. Its own followers would otherwise
    /// restart twice.
    fn is_about_to_follow(&self, unit: &str) -> bool {
        let mut open = vec![unit.to_owned()];
        let mut seen = BTreeSet::new();

        while let Some(unit) = open.pop() {
            let followed = self.property_of(&link_name(&unit), "StopPropagatedFrom");
            let wait = |name: &str| Wait { rule: Rule::After, unit: name.to_owned() };
            let waits: Vec<Wait> = followed.split_whitespace().map(wait).collect();

            let is_due = || {
                self.run_of(&watcher_name(&unit)).is_active()
                    && self.first_unready(&waits).is_none()
            };
            if self.read_outdated(&unit).is_some() && (self.is_waiting(&unit) || is_due()) {
                return true;
            }
            for wait in waits {
                if seen.insert(wait.unit.clone()) {
                    open.push(wait.unit);
                }
            }
        }
        false
    }

    /// Returns the dependencies of a follower that restarts for them. One that was stopped while it
    /// waited does not.
    pub(super) fn followed_by_outdated(&self, unit: &str) -> Option<Vec<String>> {
        let (_, followed) = self.read_outdated(unit)?;

        (!self.was_stopped(unit)).then_some(followed)
    }

    fn forget_outdated(&self, unit: &str) {
        // Usually there is no such file.
        let _ = fs::remove_file(self.outdated_file(unit));
    }

    /// Returns when an outdated follower lost a dependency, and all dependencies that it follows.
    fn read_outdated(&self, unit: &str) -> Option<(Time, Vec<String>)> {
        let text = fs::read_to_string(self.outdated_file(unit)).ok()?;
        let mut words = text.split(' ');

        Some((Time(words.next()?.parse().ok()?), words.map(str::to_owned).collect()))
    }

    fn outdated_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}{OUTDATED}"))
    }

    /// Queries systemd for the state of a unit and of its last run.
    pub(super) fn run_of(&self, unit: &str) -> UnitProperties {
        let more = "SubState,Job,Wants,ExecCondition,ExecMainStartTimestampMonotonic";
        self.show(&[unit], &[RUN_PROPERTIES, more])
    }
}
