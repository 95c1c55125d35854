//! Keeps a unit from starting while a sibling that it waits for is not up.
//!
//! The unit stays *activating*, so that tools such as Ansible know that it will start. If the
//! sibling is down for good, the unit *lingers*: it gives up its [job](super::job), which would
//! hang a boot or a `systemctl start`, and leaves a note. The sibling's next admission then
//! restarts it, because only jobs give the waiters their order.
//!
//! The start of an anchor is skipped instead, because its children need new jobs too.
//!
//! | file | meaning |
//! |---|---|
//! | `SUPERVISOR/UNIT.waiting` | The unit starts when a sibling is back. The file disappears when the supervisor stops. |
//! | `SUPERVISOR/SIBLING.waiters/UNIT` | The unit waits for this sibling. |
//! | `SUPERVISOR/UNIT.lingering` | The unit lingers, so it counts as down. |

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::account::Dependency;
use woodward_formats::units::native::waits::{Rule, Wait};
use woodward_host::os::clock;
use woodward_model::util::report::print_stderr;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::systemd::properties::{ActiveState, RUN_PROPERTIES, UnitProperties};

use super::job::StartJob;
use super::{
    StopSignal, Supervisor, TIMEOUT_MARGIN, blame, extend_start_timeout, kept_down, stops,
};

/// The shortest and the longest interval between two queries of systemd.
pub(super) const FIRST_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const LONGEST_INTERVAL: Duration = Duration::from_secs(1);
/// A wait can last for days, so it queries systemd less often after its first minute.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest wait for a skipped start to finish. It normally takes milliseconds.
const SKIP_TIMEOUT: Duration = Duration::from_secs(30);

const PROPERTIES: &[&str] = &["Id,Job,Restart,Wants,ExecCondition", RUN_PROPERTIES];

/// The result of an admission, or of its wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Start,
    /// The unit does not start, and that is not a failure.
    Skip,
    /// The unit has exceeded a restart limit.
    Refuse,
    /// systemd is stopping or restarting the unit.
    Stopped,
}

/// A sibling's effect on the unit that waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sibling {
    Ready,
    Starting,
    Down,
}

/// The properties of one unit.
struct UnitState(UnitProperties);

impl UnitState {
    fn get<'s>(&'s self, property: &'s str) -> &'s str {
        self.0.get(property)
    }

    fn is(&self, state: ActiveState) -> bool {
        self.0.active_state() == state
    }

    fn has_failed_setup(&self) -> bool {
        let admission = self.0.commands("ExecCondition").next();
        admission.is_some_and(|command| super::launch::setup_failure(&command).is_some())
    }

    fn is_changing(&self) -> bool {
        let has_job = !["", "0"].contains(&self.get("Job"));
        // The job of a reloading unit does not make it unready.
        self.is(ActiveState::Activating)
            || self.is(ActiveState::Deactivating)
            || has_job && !self.is(ActiveState::Reloading)
    }

    /// Returns when the unit last became active, in microseconds.
    fn active_since(&self) -> u64 {
        self.get("ActiveEnterTimestampMonotonic").parse().unwrap_or_default()
    }
}

/// Returns whether `unit` is down, or on its way down, until `sibling` is back.
pub(crate) fn has_note(state_dir: &Path, unit: &str, sibling: &str) -> bool {
    is_waiting(state_dir, unit) && waiters_dir(state_dir, sibling).join(unit).exists()
}

/// Returns whether `unit` waits for a sibling that was down, and no operator has stopped it since.
pub(crate) fn is_waiting(state_dir: &Path, unit: &str) -> bool {
    waiting_file(state_dir, unit).exists() && !stops::was_stopped(state_dir, unit)
}

fn waiting_file(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}.waiting"))
}

fn waiters_dir(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}.waiters"))
}

impl Supervisor {
    /// Waits until all of these siblings let `unit` start.
    pub(super) fn wait_for_siblings(
        &self,
        unit: &str,
        waits: &[Wait],
        job: &mut StartJob<'_>,
        stop: &StopSignal<'_>,
    ) -> Outcome {
        let began = clock::now();
        let mut waits = waits.to_vec();
        let mut interval = FIRST_INTERVAL;
        let mut announced = None;

        while let Some((wait, state)) =
            self.first_unready(&waits).map(|(wait, state)| (wait.clone(), state))
        {
            let is_down = state == Sibling::Down;
            let is_long = clock::now().since(began) >= Dependency::LONGEST_DELAY;
            // systemd merges an operator's start into this one, where it would wait for ever.
            let is_requested =
                is_down && job.is_cancelled && self.job_kind(unit).as_deref() == Some("start");
            if wait.rule == Rule::Blame && (is_long || is_requested) {
                waits.retain(|wait| wait.rule != Rule::Blame);
                continue;
            }

            let sibling = wait.units().next().unwrap_or_default();
            let skips = is_down && job.is_of_anchor() && wait.rule != Rule::Blame;
            self.set_lingering(unit, is_down && !skips);
            if skips || is_down && !job.is_of_anchor() {
                self.watch_for_stop(unit);
                self.note_waiting(unit, sibling);
            }
            extend_start_timeout(TIMEOUT_MARGIN, &format!("waiting for {}", wait.unit));

            if is_requested || is_down && announced.as_ref() != Some(&wait) {
                // The sibling may have been admitted before the note was there.
                if self.first_unready(&waits) != Some((&wait, Sibling::Down)) {
                    self.forget_waiting(unit);
                    continue;
                }

                let bound = if wait.rule == Rule::Blame { ", or a minute has passed" } else { "" };
                print_stderr(format_args!(
                    "{unit} does not start until {} is up{bound}",
                    wait.unit
                ));
                self.fail_start_of_target();
                if skips {
                    return Outcome::Skip;
                }
                job.is_automatic = true;
                job.is_cancelled = false;
                announced = Some(wait);
            }

            job.cancel();
            if stop.arrives_within(interval) {
                return Outcome::Stopped;
            }
            let longest = if is_long && is_down { IDLE_INTERVAL } else { LONGEST_INTERVAL };
            interval = (2 * interval).min(longest);
        }

        self.set_lingering(unit, false);
        self.forget_waiting(unit);
        self.forget_stop(unit);
        if interval > FIRST_INTERVAL {
            extend_start_timeout(TIMEOUT_MARGIN, "");
        }
        if announced.is_some() {
            self.resume_start_of_target();
        }
        Outcome::Start
    }

    /// Records whether a unit lingers. When that ends, its own waiters start.
    fn set_lingering(&self, unit: &str, lingers: bool) {
        if lingers {
            // Without the file, the waiters only keep waiting in their admission.
            let _ = fs::write(self.lingering_file(unit), "");
        } else if fs::remove_file(self.lingering_file(unit)).is_ok()
            && !self.is_being_stopped(&self.unit)
        {
            // During a stop of the supervisor, such a start would cancel that stop.
            self.start_waiters(unit);
        }
    }

    fn is_lingering(&self, unit: &str, state: &UnitState) -> bool {
        state.is(ActiveState::Activating)
            && !state.0.has_job()
            && self.lingering_file(unit).exists()
    }

    fn lingering_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}.lingering"))
    }

    /// Starts the units that wait because `unit` was down. They are ordered after it.
    pub(super) fn start_waiters(&self, unit: &str) {
        let Ok(notes) = fs::read_dir(waiters_dir(&self.state_dir, unit)) else { return };
        for note in notes.flatten() {
            // A note that remains only causes another look at its unit.
            let _ = fs::remove_file(note.path());
            let waiter = note.file_name().to_string_lossy().into_owned();
            let is_anchor = self.of_anchor(&waiter).state_dir.exists();
            if self.is_waiting(&waiter)
                && !is_anchor
                && self.property_of(&waiter, "SubState") == "condition"
            {
                self.systemctl(
                    &["try-restart", "--no-block", "--job-mode=ignore-requirements"],
                    &[waiter],
                );
                continue;
            }

            // systemd would merge a new start into the skipped one until that has finished.
            let end = clock::now() + SKIP_TIMEOUT;
            let is_being_skipped = || self.active_state(&waiter).is_changing();
            while self.is_waiting(&waiter) && is_being_skipped() && clock::now() < end {
                extend_start_timeout(TIMEOUT_MARGIN, "");
                std::thread::sleep(FIRST_INTERVAL);
            }
            if self.is_waiting(&waiter) {
                self.systemctl(&["start", "--no-block"], &[waiter]);
            }
        }
    }

    /// Records that `unit` no longer waits.
    pub(super) fn forget_waiting(&self, unit: &str) {
        // Usually there are no such files.
        let _ = fs::remove_file(waiting_file(&self.state_dir, unit));
        let _ = fs::remove_file(self.lingering_file(unit));
    }

    pub(super) fn has_waiting_children(&self) -> bool {
        let mut files = fs::read_dir(&self.state_dir).into_iter().flatten().flatten();

        files.any(|file| {
            file.file_name()
                .to_string_lossy()
                .strip_suffix(".waiting")
                .is_some_and(|unit| self.is_waiting(unit))
        })
    }

    pub(super) fn note_waiting(&self, unit: &str, sibling: &str) {
        let waiters = waiters_dir(&self.state_dir, sibling);
        // This fails if the directory exists. Any other failure shows in the write below.
        let _ = fs::create_dir(&waiters);
        if let Err(error) = fs::write(waiting_file(&self.state_dir, unit), "")
            .and(fs::write(waiters.join(unit), ""))
        {
            print_stderr(format_args!(
                "cannot record that {unit} waits, so start it manually: {error}"
            ));
        }
    }

    pub(super) fn is_waiting(&self, unit: &str) -> bool {
        is_waiting(&self.state_dir, unit)
    }

    /// Returns the first sibling that is not ready, with its state.
    pub(super) fn first_unready<'w>(&self, waits: &'w [Wait]) -> Option<(&'w Wait, Sibling)> {
        let states = self.unit_states(&waits.iter().flat_map(Wait::units).collect::<Vec<_>>());
        let unknown = UnitState(UnitProperties::default());
        let best = |wait: &Wait| {
            let judge = |unit: &str| {
                self.judge(
                    &Wait { rule: wait.rule, unit: unit.to_owned() },
                    states.get(unit).unwrap_or(&unknown),
                )
            };
            wait.units().map(judge).min().unwrap_or(Sibling::Ready)
        };

        waits.iter().find_map(|wait| match best(wait) {
            Sibling::Ready => None,
            Sibling::Down if wait.rule == Rule::UnlessDown => None,
            sibling => Some((wait, sibling)),
        })
    }

    fn judge(&self, wait: &Wait, state: &UnitState) -> Sibling {
        let last_start =
            || self.lock_budget().and_then(|budget| budget.account.started_at(&wait.unit));
        let ready = Time(state.active_since() / 1000);
        let has_failed = state.is(ActiveState::Failed) || self.is_parked(&wait.unit);
        let has_failed_to_start = || has_failed && last_start().is_none_or(|start| ready < start);
        // The order of the arms is their precedence.
        match wait.rule {
            // If systemd does not respond, the sibling may be in any state.
            _ if state.get("Id").is_empty() => Sibling::Starting,
            rule if rule != Rule::First && self.is_lingering(&wait.unit, state) => Sibling::Down,
            rule if rule != Rule::First && state.is_changing() => Sibling::Starting,
            Rule::Blame if blame::dependency(&state.0).missing_since.is_some() => Sibling::Down,
            Rule::Blame => Sibling::Ready,
            _ if state.is(ActiveState::Active) || state.is(ActiveState::Reloading) => {
                if self.is_starting_below(&wait.unit, state) {
                    Sibling::Starting
                } else {
                    Sibling::Ready
                }
            }
            Rule::First => Sibling::Ready,
            _ if self.is_waiting(&wait.unit) || has_failed_to_start() => Sibling::Down,
            _ if state.has_failed_setup() => Sibling::Down,
            _ if self.has_failed_launch(&wait.unit) => Sibling::Down,
            Rule::Behind => Sibling::Ready,
            // A temporary child leaves its supervisor when it exits, and no sibling waits for it
            // any more.
            Rule::After if state.get("Restart") == "no" && last_start().is_some() => Sibling::Ready,
            Rule::After | Rule::UnlessDown => Sibling::Down,
        }
    }

    /// Returns whether an active unit is a supervisor that is giving up, or is still starting a
    /// child for the first time.
    fn is_starting_below(&self, unit: &str, state: &UnitState) -> bool {
        let below = self.of_anchor(unit);
        let Some(budget) = below.lock_budget() else { return false };
        let is_over = budget.account.over;
        drop(budget);
        let children: Vec<&str> = kept_down::children(unit, state.get("Wants")).collect();
        is_over
            || self.unit_states(&children).iter().any(|(name, child)| {
                if child.is(ActiveState::Active) {
                    self.is_starting_below(name, child)
                } else {
                    child.is_changing()
                        && child.active_since() < state.active_since()
                        && !below.is_lingering(name, child)
                }
            })
    }

    fn unit_states(&self, units: &[&str]) -> BTreeMap<String, UnitState> {
        if units.is_empty() {
            return BTreeMap::new();
        }
        let shown = self.show_each(units, PROPERTIES);
        shown.into_iter().map(|unit| (unit.get("Id").to_owned(), UnitState(unit))).collect_map()
    }
}
