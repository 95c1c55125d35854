//! Remembers which children are parked. `systemctl reset-failed` makes systemd forget that.
//!
//! The file `SUPERVISOR/UNIT.parked` has the reason. It exists until the unit's next admission.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Supervisor;
use crate::units::native::guards::PARKED;
use crate::util::report::print_stderr;

/// Returns why a child is parked, if it is.
pub(crate) fn reason(state_dir: &Path, unit: &str) -> Option<String> {
    fs::read_to_string(file(state_dir, unit)).ok()
}

fn file(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(format!("{unit}{PARKED}"))
}

impl Supervisor {
    /// Reports that a child stays down, and schedules its next start if it has one.
    pub(super) fn park(&self, unit: &str, why: &str, retry_after: Option<Duration>) {
        print_stderr(format_args!("{unit} stays down: {why}"));
        self.note_parked(unit, why);
        self.close_sockets(&[unit]);

        self.schedule_retry(unit, retry_after);
        self.alert(unit, why);
        self.stop_tree_if_essential(unit);
    }

    pub(super) fn note_parked(&self, unit: &str, why: &str) {
        if let Err(error) = fs::write(file(&self.state_dir, unit), why) {
            print_stderr(format_args!("cannot record that {unit} is parked: {error}"));
        }
    }

    pub(super) fn is_parked(&self, unit: &str) -> bool {
        file(&self.state_dir, unit).exists()
    }

    pub(super) fn forget_parked(&self, unit: &str) {
        // Usually there is no such file.
        let _ = fs::remove_file(file(&self.state_dir, unit));
    }
}
