//! Keeps children down when their supervisor restarts as a [follower](super::following). The anchor
//! would otherwise start those that had exited normally, or that an operator had stopped. Children
//! that are [disabled](enablement) stay down at every start of their supervisor.
//!
//! A supervisor's state directory does not outlast its run, so its parent keeps the notes in
//! between.
//!
//! | file | meaning |
//! |---|---|
//! | `SUPERVISOR/UNIT.kept` | The unit's next start is skipped. The file says whether the unit had finished. |
//! | `SUPERVISOR/UNIT.kept/` | The notes that move into the state directory of this anchor when it starts. |
//! | `SUPERVISOR/UNIT.finished` | The unit's last start was skipped because it had exited normally. |

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use woodward_engine::Time;
use woodward_formats::units::native::followers::link_name;
use woodward_model::util::report::print_stderr;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};

use super::Supervisor;
use crate::systemd::enablement;
use crate::systemd::systemctl::Manager;

const FINISHED: &str = "finished";

/// Returns whether a unit is down because it had exited normally in an earlier run of its
/// supervisor.
pub(crate) fn has_finished(state_dir: &Path, unit: &str) -> bool {
    finished_file(state_dir, unit).exists()
}

fn finished_file(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}.{FINISHED}"))
}

fn note(directory: &Path, unit: &str) -> PathBuf {
    directory.join(format!("{unit}.kept"))
}

/// Returns the services in the `Wants=` of an anchor that are its children.
pub(super) fn children<'w>(
    anchor: &str,
    wanted: &'w str,
) -> impl Iterator<Item = &'w str> + use<'w> {
    let link = link_name(anchor);

    wanted.split_whitespace().filter(move |name| name.ends_with(".service") && *name != link)
}

impl Supervisor {
    /// Notes the children below `unit` that are to stay down in its next run. A child that has
    /// exited after the dependency was `lost` may have done so for lack of it, and comes back.
    pub(super) fn keep_down_below(&self, unit: &str, lost: Time) {
        let notes = note(&self.state_dir, unit);
        // There are earlier notes only if the stop that they were written for has been cancelled.
        let _ = fs::remove_dir_all(&notes);

        if let Err(error) = self.of_anchor(unit).write_notes(&notes, lost) {
            print_stderr(format_args!("cannot record which children of {unit} stay down: {error}"));
        }
    }

    fn write_notes(&self, into: &Path, lost: Time) -> io::Result<()> {
        // Only the anchor of a running supervisor has a state directory.
        if self.lock_budget().is_none_or(|budget| budget.account.over) {
            return Ok(());
        }
        fs::create_dir(into)?;

        let anchor = self.run_of(&self.unit);
        let runs: Vec<(&str, UnitProperties)> = children(&self.unit, anchor.get("Wants"))
            .map(|unit| (unit, self.run_of(unit)))
            .collect();
        let is_needed = |unit: &str| {
            let option = format!("--after={unit}");
            runs.iter().any(|(_, run)| {
                run.commands("ExecCondition").any(|it| it.words.contains(&&*option))
            })
        };

        for (unit, run) in &runs {
            let is_new = run.number("InactiveExitTimestampMonotonic") == 0;
            let exited = Time(run.number("ActiveExitTimestampMonotonic") / 1000);

            match run.active_state() {
                _ if self.was_stopped(unit) => fs::write(note(into, unit), "")?,
                _ if is_new
                    || run.has_job()
                    || self.is_waiting(unit)
                    || self.has_failed_launch(unit) => {}
                _ if self.is_parked(unit) => {}
                ActiveState::Active => self.of_anchor(unit).write_notes(&note(into, unit), lost)?,
                ActiveState::Inactive if has_finished(&self.state_dir, unit) => {
                    fs::write(note(into, unit), FINISHED)?
                }
                ActiveState::Inactive
                    if run.has_finished() && (exited >= lost || is_needed(unit)) => {}
                ActiveState::Inactive if run.has_finished() => {
                    fs::write(note(into, unit), FINISHED)?
                }
                ActiveState::Inactive => fs::write(note(into, unit), "")?,
                ActiveState::Failed if run.was_stopped() => fs::write(note(into, unit), "")?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Withdraws the starts of the disabled children, which systemd has queued behind that of this
    /// anchor.
    pub(super) fn stop_disabled_children(&self) {
        let mut units = enablement::disabled(&Manager::new(self.scope(), None), &self.unit);
        if units.is_empty() {
            return;
        }

        // A timer may have triggered its job already, and a supervisor has queued the starts below
        // it.
        let mut next = 0;
        while let Some(unit) = units.get(next).cloned() {
            let shown = self.show(&[&unit], &["Triggers"]);
            let triggered = shown.get("Triggers").split_whitespace().map(str::to_owned);
            let mut more: Vec<String> = triggered.collect();
            if unit.ends_with(".service") {
                more.extend(self.of_anchor(&unit).wanted_parts());
            }

            more.retain(|name| !units.contains(name));
            units.extend(more);
            next += 1;
        }

        self.systemctl(&["stop", "--no-block", "--job-mode=ignore-dependencies"], &units);
        self.close_sockets(&units.iter().map(String::as_str).collect::<Vec<_>>());
    }

    /// Returns whether this start of `unit` must be skipped. The next one is an operator's.
    pub(super) fn take_kept_down(&self, unit: &str) -> bool {
        let finished = finished_file(&self.state_dir, unit);
        // Usually there is no such file.
        let _ = fs::remove_file(&finished);

        let note = note(&self.state_dir, unit);
        let Ok(text) = fs::read_to_string(&note) else { return false };
        let taken =
            if text == FINISHED { fs::rename(&note, finished) } else { fs::remove_file(&note) };

        print_stderr(format_args!("{unit} stays down, as it was before {} restarted", self.unit));
        taken.is_ok()
    }

    /// Gives an anchor that is about to start the notes on its children.
    pub(super) fn hand_down_notes(&self, unit: &str) {
        let notes = note(&self.state_dir, unit);
        let Ok(entries) = fs::read_dir(&notes) else { return };

        let below = self.of_anchor(unit).state_dir;
        for entry in entries.flatten() {
            if let Err(error) = fs::rename(entry.path(), below.join(entry.file_name())) {
                print_stderr(format_args!("cannot keep a child of {unit} down: {error}"));
            }
        }
        // Notes that remain are replaced when they are next needed.
        let _ = fs::remove_dir_all(notes);
    }
}
