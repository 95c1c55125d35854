//! Reads the schedule and the runs of a job from its timer and from the record of its runs.

use std::collections::HashMap;

use serde_json::Value;
use woodward_host::record::state::{JobState, LastRun};
use woodward_model::util::values::timestamps::Timestamp;

use super::{Installed, Node, runtime_directory};
use crate::systemd::admission::runs;

impl Installed {
    /// Returns when each timer is next due, by the name of the timer.
    pub(super) fn due_times(&self) -> HashMap<String, Timestamp> {
        let timers: Vec<&str> = self.nodes.iter().filter_map(timer_of).collect();
        if timers.is_empty() {
            return HashMap::new();
        }

        let listed =
            self.manager().systemctl(&["list-timers", "--all", "--output=json"], ["*.timer"]);
        let listed: Vec<Value> =
            listed.ok().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
        let due = |timer: &Value| {
            let name = timer["unit"].as_str().filter(|name| timers.contains(name))?;
            let microseconds =
                timer["next"].as_u64().filter(|next| ![0, u64::MAX].contains(next))?;
            Some((name.to_owned(), Timestamp(microseconds / 1000)))
        };
        listed.iter().filter_map(due).collect()
    }

    /// Describes a job. `shown` is its last run according to systemd, which is all that is known of
    /// the units of an earlier release.
    pub(super) fn job_state(&self, node: &Node, shown: Option<LastRun>) -> JobState {
        let timer = timer_of(node).and_then(|name| self.model.unit(name));
        let description =
            timer.map(|timer| timer.text("Unit", "Description", "")).unwrap_or_default();
        let schedule = description.split_once(": ").map_or("", |(_, schedule)| schedule).to_owned();

        let recorded = runs::recorded(&runtime_directory(self.scope), &node.unit);
        JobState {
            schedule,
            ..recorded.unwrap_or(JobState { last_run: shown, ..JobState::default() })
        }
    }
}

pub(super) fn timer_of(node: &Node) -> Option<&str> {
    node.auxiliaries.iter().map(String::as_str).find(|name| name.ends_with(".timer"))
}
