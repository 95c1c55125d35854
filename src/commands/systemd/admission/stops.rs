//! Notices `systemctl stop` of a child that is already down, because it waits for a sibling or is
//! parked.
//!
//! Such a stop runs no command, but it reaches the units that are `PartOf=` the child. So the child
//! gets a transient unit without a process. The file `SUPERVISOR/UNIT.watched` shows that this unit
//! has been started.

use std::fs;
use std::path::{Path, PathBuf};

use woodward_runtime::systemd::claim::is_unit_running;

use super::{Supervisor, transient_name};

/// Returns whether an operator has stopped a child since it began to wait or was parked.
pub(crate) fn was_stopped(state_dir: &Path, unit: &str) -> bool {
    file(state_dir, unit).exists() && !is_watched(state_dir, unit)
}

fn is_watched(state_dir: &Path, unit: &str) -> bool {
    state_dir.ancestors().nth(2).is_some_and(|runtime| is_unit_running(runtime, &watcher(unit)))
}

fn watcher(unit: &str) -> String {
    format!("{}.service", transient_name("wanted", unit))
}

fn file(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}.watched"))
}

impl Supervisor {
    pub(super) fn watch_for_stop(&self, unit: &str) {
        if file(&self.state_dir, unit).exists() {
            return;
        }

        if !is_watched(&self.state_dir, unit) {
            let mut command = self.transient_unit(&watcher(unit));
            command.arg(format!("--description=Notices a stop of {unit}"));
            command.args([unit, &self.unit].map(|other| format!("--property=PartOf={other}")));
            self.run(command.args([
                "--property=DefaultDependencies=no",
                "--remain-after-exit",
                "/bin/true",
            ]));
        }

        if is_watched(&self.state_dir, unit) {
            // Without the file, a stop only goes unnoticed.
            let _ = fs::write(file(&self.state_dir, unit), "");
        }
    }

    /// Passes on a stop that was requested before the watch and the retry timer of a child existed.
    pub(super) fn pass_on_earlier_stop(&self, unit: &str) {
        // A follower that waits is being stopped by its helper.
        if self.job_kind(unit).as_deref() == Some("stop") && !self.is_waiting(unit) {
            if is_watched(&self.state_dir, unit) {
                self.systemctl(&["stop", "--no-block"], &[watcher(unit)]);
            }
            self.cancel_retry(unit);
        }
    }

    pub(super) fn was_stopped(&self, unit: &str) -> bool {
        was_stopped(&self.state_dir, unit)
    }

    /// Ends the watch, because the child starts, or because a helper is about to stop it.
    pub(super) fn forget_stop(&self, unit: &str) {
        // Usually there is no such file.
        let _ = fs::remove_file(file(&self.state_dir, unit));
    }
}
