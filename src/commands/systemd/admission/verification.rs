//! Fails the start of a service that has not been admitted. systemd ignores the exit status of such
//! a service's admission, for the reason given in [`woodward_formats::units::native::gate`].
//!
//! An admission removes the file `SUPERVISOR/UNIT.unadmitted` to allow one start, so a killed
//! admission starts nothing.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_model::util::report::print_stderr;
use woodward_runtime::systemd::properties::ActiveState;

use super::waiting::FIRST_INTERVAL;
use super::{StopSignal, Supervisor, TIMEOUT_MARGIN};

/// The exit status of a failed verification, which tells it from a failed hook in the journal.
/// A parked unit fails with the status of its service instead, if it can.
pub(crate) const REFUSED: u8 = 254;

impl Supervisor {
    pub(super) fn set_unadmitted(&self, unit: &str, is_unadmitted: bool) {
        let file = self.unadmitted_file(unit);

        // A full /run must not keep the service from starting.
        let _ = if is_unadmitted { fs::write(file, "") } else { fs::remove_file(file) };
    }

    /// Runs `units admit --verify`.
    pub(super) fn verify(&self, unit: &str) -> ExitCode {
        if self.is_parked(unit) {
            let stop = StopSignal::watch(self, unit);
            self.set_unadmitted(unit, false);
            self.fail_for_good(unit, &stop);

            let last_exit = self.show_last_exit(unit);
            return ExitCode::from(self.refusal_status(unit, last_exit));
        }

        if self.unadmitted_file(unit).exists() || !self.state_dir.exists() {
            print_stderr(format_args!(
                "cannot start {unit}: its ExecCondition= command has not allowed it"
            ));
            return ExitCode::from(REFUSED);
        }

        // The next start needs an admission of its own.
        self.set_unadmitted(unit, true);
        ExitCode::SUCCESS
    }

    /// Stops a starting unit that is parked, or whose supervisor gives up. Returns the status that
    /// fails it.
    pub(super) fn fail_for_good(&self, unit: &str, stop: &StopSignal<'_>) -> ExitCode {
        // A supervisor that gives up stops its children itself, in order.
        if self.lock_budget().is_none_or(|budget| !budget.account.closing) {
            self.stop_tree_if_essential(unit);
            self.stop_alone(unit);
        }
        stop.fail_when_stopped()
    }

    /// Stops a unit without its restart group.
    pub(super) fn stop_alone(&self, unit: &str) {
        self.systemctl(&["stop", "--no-block", "--job-mode=ignore-dependencies"], &[unit]);
    }

    /// Waits until a refused start has reached its verification. An earlier stop would not leave
    /// the unit failed.
    pub(super) fn await_verification(&self, unit: &str) {
        let end = clock::now() + TIMEOUT_MARGIN;
        let is_starting = || self.active_state(unit) == ActiveState::Activating;

        while self.is_parked(unit)
            && self.unadmitted_file(unit).exists()
            && is_starting()
            && clock::now() < end
        {
            std::thread::sleep(FIRST_INTERVAL);
        }
    }

    fn unadmitted_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}.unadmitted"))
    }
}
