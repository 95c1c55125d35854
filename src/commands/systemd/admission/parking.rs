//! Remembers which children are parked. `systemctl reset-failed` makes systemd forget that.
//!
//! The file `SUPERVISOR/UNIT.parked` has the reason. It exists until the unit's next admission.
//! `SUPERVISOR/UNIT.retried` shows that a start comes from the timer of `retry_after`, and not from
//! an operator.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_formats::units::native::guards::PARKED;
use woodward_host::os::clock;
use woodward_model::util::report::print_stderr;

use super::launch::SHORTEST_PAUSE;
use super::{SYSTEMCTL, Supervisor, transient_name};
use crate::systemd::this_program;

/// The argument with which the timer of `retry_after` runs `units retry`.
pub(super) const TIMER_FLAG: &str = "--parked";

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
        self.watch_for_stop(unit);
        self.close_sockets(&[unit]);

        if let Some(after) = retry_after {
            self.schedule_retry(unit, after);
        }
        self.pass_on_earlier_stop(unit);
        self.alert(unit, why);
    }

    pub(super) fn note_parked(&self, unit: &str, why: &str) {
        if let Err(error) = fs::write(file(&self.state_dir, unit), why) {
            print_stderr(format_args!("cannot record that {unit} is parked: {error}"));
        }
    }

    pub(super) fn is_parked(&self, unit: &str) -> bool {
        file(&self.state_dir, unit).exists()
    }

    /// Ends the parking of a child that starts again, and returns whether it was parked.
    pub(super) fn forget_parked(&self, unit: &str) -> bool {
        let was_parked = fs::remove_file(file(&self.state_dir, unit)).is_ok();
        if was_parked {
            self.cancel_retry(unit);
        }
        was_parked
    }

    /// Starts a child, or this supervisor if it is the root, after a delay. Stopping the unit or
    /// its supervisor cancels the timer.
    pub(super) fn schedule_retry(&self, unit: &str, after: Duration) {
        // The units of the last retry may still be loaded, so each retry has a name of its own.
        let mut command =
            self.transient_unit(&format!("{}-{}", transient_name("retry", unit), clock::now().0));
        command.arg(format!("--description=Retry of {unit}"));
        command.arg(format!("--on-active={}ms", after.as_millis()));
        command.args([
            "--timer-property=AccuracySec=100ms",
            &format!("--timer-property=PartOf={unit}"),
        ]);

        if unit == self.unit {
            command.arg(SYSTEMCTL).args(self.scope_flag()).args(["--no-block", "start", unit]);
        } else {
            command.arg(format!("--timer-property=PartOf={}", self.unit));
            command.args([unit, &self.unit].map(|other| format!("--property=PartOf={other}")));
            // A shell script would not do, because `daemon-reload` corrupts a `$` in a transient
            // unit.
            command
                .arg(this_program())
                .args(["units", "retry"])
                .arg(&self.state_dir)
                .args([unit, TIMER_FLAG]);
        }
        self.run(&mut command);
    }

    /// Starts a parked child for its timer. After a short delay the unit may still be on its way
    /// down, when systemd would refuse to open its sockets.
    pub(super) fn retry_parked(&self, unit: &str) {
        while self.active_state(unit).is_changing() {
            std::thread::sleep(SHORTEST_PAUSE);
        }

        // Without the file, the start is only taken for an operator's.
        let _ = fs::write(self.retried_file(unit), "");
        self.systemctl(&["start", "--no-block"], &[unit]);
    }

    pub(super) fn cancel_retry(&self, unit: &str) {
        self.systemctl(&["stop", "--no-block"], &[format!("{}-*", transient_name("retry", unit))]);
    }

    /// Returns whether the timer has requested this start of a child.
    pub(super) fn take_retried(&self, unit: &str) -> bool {
        fs::remove_file(self.retried_file(unit)).is_ok()
    }

    fn retried_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}.retried"))
    }
}
