//! Makes `systemctl status` of a parked unit name the last exit of its service. The refused start
//! is the unit's last run, so systemd itself knows only the statuses of woodward's commands.
//!
//! Reading the journal can take seconds, so the unit is stopped first if possible. A later stop
//! would replace a start that an operator has requested meanwhile.

use std::process::Command;

use woodward_host::record::state::Cause;

use super::lost_restarts::journalctl;
use super::verification::REFUSED;
use super::{Supervisor, TIMEOUT_MARGIN, extend_start_timeout, parking};
use crate::systemd::installed::exits;

impl Supervisor {
    /// Puts the last exit of a unit's service into the unit's status text, and returns that exit.
    pub(super) fn show_last_exit(&self, unit: &str) -> Option<Cause> {
        let last_exit = self.last_exit(unit);
        let exit = last_exit.as_ref().map(|cause| format!("last run of the service: {cause}"));
        let reason = parking::reason(&self.state_dir, unit).map(|why| format!("stays down: {why}"));

        let parts: Vec<String> = exit.into_iter().chain(reason).collect();
        extend_start_timeout(TIMEOUT_MARGIN, &parts.join("; "));
        last_exit
    }

    /// Returns how the service of a unit has last exited, if the journal knows.
    fn last_exit(&self, unit: &str) -> Option<Cause> {
        let run = |command: &mut Command| self.with_clean_environment(command).output().ok();
        extend_start_timeout(TIMEOUT_MARGIN, "");

        // Only root may wait for the records that are still in transit.
        if !self.user_scope {
            run(journalctl().arg("--sync"));
        }
        let output = run(journalctl().args(exits::journal_query(self.scope(), unit)))?;
        exits::last_exit_in(&output.stdout)
    }

    /// Returns the exit status with which the verification fails a parked unit. That is the
    /// service's own status, unless it has none or systemd would take it for a success.
    pub(super) fn refusal_status(&self, unit: &str, last_exit: Option<Cause>) -> u8 {
        let status = match last_exit {
            Some(Cause::Exited { code }) => code,
            Some(Cause::Killed { signal }) => 128 + signal,
            _ => return REFUSED,
        };
        let Ok(status @ 1..) = u8::try_from(status) else { return REFUSED };

        let state = self.show(&[unit], &["SuccessExitStatus", "InvocationID"]);
        let invocation = state.get("InvocationID");
        let mut successes = state.get("SuccessExitStatus").split_whitespace();
        if invocation.is_empty() || successes.any(|word| word.parse() == Ok(status)) {
            return REFUSED;
        }

        // Without this record, readers of the journal would blame a hook of the service.
        match exits::record_refusal(self.scope(), unit, invocation) {
            Ok(()) => status,
            Err(_) => REFUSED,
        }
    }
}
