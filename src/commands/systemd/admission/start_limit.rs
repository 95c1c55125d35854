//! Keeps systemd's start limit from ending restarts that the tree allows. The limit is meant only
//! for starts that do not reach their admission.
//!
//! `systemctl reset-failed` is the only way to reset systemd's count. It also resets `NRestarts`,
//! so it is used only when the limit is near. The file `SUPERVISOR/UNIT.starts` has the times of
//! the recent starts.

use std::fs;

use woodward_engine::Time;
use woodward_formats::units::native::{START_BURST, START_INTERVAL};
use woodward_host::os::clock;

use super::Supervisor;

/// The number of starts that may be interrupted before they are recorded here.
const MARGIN: usize = 2;

impl Supervisor {
    /// Records a start, after the restart budget has seen the unit's `NRestarts`.
    pub(super) fn avoid_start_limit(&self, unit: &str) {
        let file = self.state_dir.join(format!("{unit}.starts"));
        let recorded = fs::read_to_string(&file);
        let now = clock::now();

        let times =
            recorded.iter().flat_map(|text| text.lines()).filter_map(|line| line.parse().ok());
        let recent = times.filter(|time| now.since(Time(*time)) <= START_INTERVAL).chain([now.0]);
        let lines: Vec<String> = recent.map(|time| format!("{time}\n")).collect();

        // Without the file, the starts in earlier runs of the supervisor are unknown.
        let is_near = recorded.is_err() || lines.len() + MARGIN >= START_BURST;
        // This fails if /run is full, in which case restarts are at least a second apart.
        let _ = fs::write(file, if is_near { String::new() } else { lines.concat() });
        if !is_near {
            return;
        }

        let budget = if recorded.is_ok() { self.lock_budget() } else { None };
        self.systemctl(&["reset-failed"], &[unit]);
        if let Some(mut budget) = budget {
            // A sibling recognizes the next crash by a change of `NRestarts`.
            budget.account.notice("", &self.query_states([unit].into_iter()), now);
            budget.save();
        }
    }
}
