//! Finds the crashes under `one_for_all` that `NRestarts` does not show.
//!
//! The members of such a group are `PartOf=` each other, so an automatic restart propagates back to
//! the unit that has crashed. systemd 257 takes that for a requested restart, and resets the count
//! before the admission runs. Only the journal still has the restart, under the ID of the run that
//! has crashed. The file `SUPERVISOR/UNIT.invocation` has the ID of the run that has last asked to
//! start.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use woodward_engine::account::{Account, Look, Origin};

use super::Supervisor;

/// `SD_MESSAGE_UNIT_RESTART_SCHEDULED`, which systemd logs only for an automatic restart.
const RESTART_SCHEDULED: &str = "MESSAGE_ID=5eb03494b6584870a536b337290809b3";
/// The newest release of systemd that is known to keep the count.
const KEEPS_COUNT: u32 = 252;

impl Supervisor {
    /// Records the ID of a unit's current run. It comes from the link that systemd keeps for
    /// journald, because a service can override `INVOCATION_ID`, and a query would slow down
    /// every start.
    pub(super) fn note_invocation(&self, unit: &str) {
        let link = self.state_dir.join(format!("../../systemd/units/invocation:{unit}"));
        let id = fs::read_link(link).unwrap_or_default();

        // A full /run must not keep the service from starting.
        let _ = fs::write(self.invocation_file(unit), id.as_os_str().as_encoded_bytes());
    }

    pub(super) fn forget_invocation(&self, unit: &str) {
        // There is no file if the unit has never reached its admission.
        let _ = fs::remove_file(self.invocation_file(unit));
    }

    /// Marks the crashed members of a unit's restart group in `looks`, unless a known crash
    /// explains its start.
    pub(super) fn add_lost_restarts(
        &self,
        unit: &str,
        account: &Account,
        looks: &mut BTreeMap<String, Look>,
    ) {
        let is_part_of = |part: &str, whole: &str| {
            looks.get(part).is_some_and(|look| look.with.iter().any(|other| other == whole))
        };
        let mut group: Vec<&str> = account
            .names()
            .filter(|other| is_part_of(unit, other) && is_part_of(other, unit))
            .collect();
        if group.is_empty()
            || account.origin(unit, looks) != Origin::Request
            || !account.unnoticed(unit, looks).is_empty()
            || self.keeps_count()
        {
            return;
        }

        group.push(unit);
        for crashed in self.restarted_automatically(&group).lines() {
            if let Some(look) = looks.get_mut(crashed) {
                look.restarts = look.restarts.max(1);
            }
        }
    }

    fn keeps_count(&self) -> bool {
        let manager = self.show(&[], &["Version"]);
        let mut numbers = manager.get("Version").split(|c: char| !c.is_ascii_digit());

        numbers
            .find_map(|number| number.parse::<u32>().ok())
            .is_some_and(|release| release <= KEEPS_COUNT)
    }

    /// Returns the units, one per line, whose recorded runs were followed by an automatic restart.
    fn restarted_automatically(&self, units: &[&str]) -> String {
        let prefix = if self.user_scope { "USER_" } else { "" };
        let ids =
            units.iter().filter_map(|unit| fs::read_to_string(self.invocation_file(unit)).ok());
        let runs: Vec<String> = ids.map(|id| format!("{prefix}INVOCATION_ID={id}")).collect();
        if runs.is_empty() {
            return String::new();
        }

        let mut query = journalctl();
        query.args([
            "--quiet",
            "--output=cat",
            &format!("--output-fields={prefix}UNIT"),
            RESTART_SCHEDULED,
        ]);
        let found = self.run(query.args(runs));
        // Only root may wait for the records that are still in transit.
        if !found.is_empty() || self.user_scope {
            return found;
        }

        self.run(journalctl().arg("--sync"));
        self.run(&mut query)
    }

    fn invocation_file(&self, unit: &str) -> PathBuf {
        self.state_dir.join(format!("{unit}.invocation"))
    }
}

/// Returns a `journalctl` command with a timeout, so that a hung journald does not keep a service
/// from starting.
pub(super) fn journalctl() -> Command {
    let mut command = Command::new("/usr/bin/timeout");
    command.args(["--signal=KILL", "3", "/usr/bin/journalctl"]);
    command
}
