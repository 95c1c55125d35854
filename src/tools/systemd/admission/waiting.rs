//! Keeps a unit from starting while a sibling that it waits for is not up.
//!
//! While the sibling is being retried, the unit stays *activating*. If the sibling is down for good, the
//! start is skipped, so that no job is left that would hang a boot or a `systemctl start`. The unit then
//! leaves a note, and the sibling's next admission starts it again.
//!
//! Two kinds of unit *linger* instead: they stay activating without a [job](super::job). One has a socket and is
//! started a second time, as systemd does for as long as a client waits. The other waits for a child of another supervisor, whose
//! admission would not find the note.
//!
//! | file | meaning |
//! |---|---|
//! | `SUPERVISOR/UNIT.waiting` | The unit's start was skipped. The file disappears when the supervisor stops. |
//! | `SUPERVISOR/SIBLING.waiters/UNIT` | The unit waits for this sibling. |
//! | `SUPERVISOR/UNIT.lingering` | The unit lingers, so it counts as down. |

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_engine::Time;

use super::job::StartJob;
use super::{StopSignal, Supervisor, TIMEOUT_MARGIN, blame, extend_start_timeout, kept_down, stops};
use crate::os::clock;
use crate::tools::systemd::systemctl::{RUN_PROPERTIES, UnitProperties};
use crate::units::native::waits::{Rule, Wait};
use crate::util::report::print_stderr;
use crate::util::sort::CollectMap;

/// The shortest and the longest interval between two queries of systemd.
pub(super) const FIRST_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const LONGEST_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a skipped start to finish. It normally takes milliseconds.
const SKIP_TIMEOUT: Duration = Duration::from_secs(30);

const PROPERTIES: &[&str] = &["Id,Job,Restart,Wants,ExecCondition", RUN_PROPERTIES];

/// The result of waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All siblings meet their conditions.
    Start,
    /// A sibling is down, so the start must be skipped.
    Skip,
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

    fn is(&self, state: &str) -> bool {
        self.get("ActiveState") == state
    }

    fn is_changing(&self) -> bool {
        let has_job = !["", "0"].contains(&self.get("Job"));
        // The job of a reloading unit does not make it unready.
        self.is("activating") || self.is("deactivating") || has_job && !self.is("reloading")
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

/// Returns whether the start of `unit` was skipped, and no operator has stopped it since.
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
        may_have_client: bool,
        stop: &StopSignal<'_>,
    ) -> Outcome {
        let is_sibling = |other: &str| {
            waits.iter().any(|wait| wait.unit == other && wait.rule != Rule::Blame)
                || self.lock_budget().is_some_and(|book| book.account.started_at(other).is_some())
        };

        let mut interval = FIRST_INTERVAL;
        loop {
            let unready = self.first_unready(waits);
            let lingers = unready
                .is_some_and(|(it, state)| state == Sibling::Down && (may_have_client || !is_sibling(it)));
            self.set_lingering(unit, lingers);
            job.is_automatic |= lingers;

            let Some((sibling, state)) = unready else {
                if interval > FIRST_INTERVAL {
                    extend_start_timeout(TIMEOUT_MARGIN, "");
                }
                return Outcome::Start;
            };

            if state == Sibling::Down && !lingers {
                self.watch_for_stop(unit);
                self.note_waiting(unit, sibling);
                // The sibling may have been admitted before the note was there.
                if self.first_unready(waits) == Some((sibling, Sibling::Down)) {
                    print_stderr(format_args!("{unit} does not start until {sibling} is up"));
                    return Outcome::Skip;
                }
                self.forget_waiting(unit);
                continue;
            }

            job.cancel();
            // systemd merges an operator's start into this one, where it would wait for ever.
            if lingers && self.job_kind(unit).as_deref() == Some("start") {
                self.fail_start_of_target();
                StartJob::fail(self, unit);
            }
            extend_start_timeout(TIMEOUT_MARGIN, &format!("waiting for {sibling}"));
            if stop.arrives_within(interval) {
                return Outcome::Stopped;
            }
            interval = (2 * interval).min(LONGEST_INTERVAL);
        }
    }

    /// Records whether a unit lingers. When that ends, its own waiters start.
    fn set_lingering(&self, unit: &str, lingers: bool) {
        if lingers {
            // Without the file, the waiters only keep waiting in their admission.
            let _ = fs::write(self.lingering_file(unit), "");
        } else if fs::remove_file(self.lingering_file(unit)).is_ok() && !self.is_being_stopped(&self.unit) {
            // During a stop of the supervisor, such a start would cancel that stop.
            self.start_waiters(unit);
        }
    }

    fn is_lingering(&self, unit: &str, state: &UnitState) -> bool {
        state.is("activating") && self.lingering_file(unit).exists()
    }

    fn lingering_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}.lingering"))
    }

    /// Starts the units that were skipped because `unit` was down. They are ordered after it.
    pub(super) fn start_waiters(&self, unit: &str) {
        let Ok(notes) = fs::read_dir(waiters_dir(&self.state_dir, unit)) else { return };
        for note in notes.flatten() {
            // A note that remains only causes another look at its unit.
            let _ = fs::remove_file(note.path());
            let waiter = note.file_name().to_string_lossy().into_owned();
            // systemd would merge a new start into the skipped one until that has finished.
            let end = clock::now() + SKIP_TIMEOUT;
            let is_being_skipped =
                || ["activating", "deactivating"].contains(&&*self.property_of(&waiter, "ActiveState"));
            while self.is_waiting(&waiter) && is_being_skipped() && clock::now() < end {
                extend_start_timeout(TIMEOUT_MARGIN, "");
                std::thread::sleep(FIRST_INTERVAL);
            }
            if self.is_waiting(&waiter) {
                self.systemctl(&["start", "--no-block"], &[waiter]);
            }
        }
    }

    /// Records that the start of `unit` is no longer skipped.
    pub(super) fn forget_waiting(&self, unit: &str) {
        // Usually there is no such file.
        let _ = fs::remove_file(waiting_file(&self.state_dir, unit));
    }

    pub(super) fn note_waiting(&self, unit: &str, sibling: &str) {
        let waiters = waiters_dir(&self.state_dir, sibling);
        // This fails if the directory exists. Any other failure shows in the write below.
        let _ = fs::create_dir(&waiters);
        if let Err(error) =
            fs::write(waiting_file(&self.state_dir, unit), "").and(fs::write(waiters.join(unit), ""))
        {
            print_stderr(format_args!("cannot record that {unit} waits, so start it manually: {error}"));
        }
    }

    pub(super) fn is_waiting(&self, unit: &str) -> bool {
        is_waiting(&self.state_dir, unit)
    }

    /// Returns the first sibling that is not ready, with its state.
    pub(super) fn first_unready<'w>(&self, waits: &'w [Wait]) -> Option<(&'w str, Sibling)> {
        let states = self.unit_states(&waits.iter().flat_map(Wait::units).collect::<Vec<_>>());
        let unknown = UnitState(UnitProperties(String::new()));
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
            sibling => Some((wait.unit.as_str(), sibling)),
        })
    }

    fn judge(&self, wait: &Wait, state: &UnitState) -> Sibling {
        let last_start = || self.lock_budget().and_then(|book| book.account.started_at(&wait.unit));
        let ready = Time(state.active_since() / 1000);
        let has_failed = state.is("failed") || self.is_parked(&wait.unit);
        let has_failed_to_start = || has_failed && last_start().is_none_or(|start| ready < start);
        match wait.rule {
            // If systemd does not respond, the sibling may be in any state.
            _ if state.get("Id").is_empty() => Sibling::Starting,
            rule if rule != Rule::First && self.is_lingering(&wait.unit, state) => Sibling::Down,
            rule if rule != Rule::First && state.is_changing() => Sibling::Starting,
            Rule::Blame if blame::dependency(&state.0).missing_since.is_some() => Sibling::Down,
            Rule::Blame => Sibling::Ready,
            _ if state.is("active") || state.is("reloading") => {
                if self.is_starting_below(&wait.unit, state) {
                    Sibling::Starting
                } else {
                    Sibling::Ready
                }
            }
            Rule::First => Sibling::Ready,
            _ if self.is_waiting(&wait.unit) || has_failed_to_start() => Sibling::Down,
            _ if super::launch::setup_failure(state.get("ExecCondition")).is_some() => Sibling::Down,
            _ if self.has_failed_launch(&wait.unit) => Sibling::Down,
            Rule::Behind => Sibling::Ready,
            // A temporary child leaves its supervisor when it exits, and no sibling waits for it any more.
            Rule::After if state.get("Restart") == "no" && last_start().is_some() => Sibling::Ready,
            Rule::After | Rule::UnlessDown => Sibling::Down,
        }
    }

    /// Returns whether an active unit is a supervisor that is giving up, or is still starting a child for the
    /// first time.
    fn is_starting_below(&self, unit: &str, state: &UnitState) -> bool {
        let below = self.of_anchor(unit);
        let Some(book) = below.lock_budget() else { return false };
        let is_over = book.account.over;
        drop(book);
        let children: Vec<&str> = kept_down::children(unit, state.get("Wants")).collect();
        is_over
            || self.unit_states(&children).iter().any(|(name, child)| {
                if child.is("active") {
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
        let parse = |text: &str| {
            let state = UnitState(UnitProperties(text.to_owned()));
            (state.get("Id").to_owned(), state)
        };
        self.show(units, PROPERTIES).split("\n\n").map(parse).collect_map()
    }
}
