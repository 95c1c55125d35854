//! Stops the tree when an essential service stays down after a failed start, or is parked.

use woodward_formats::units::native::ESSENTIAL;
use woodward_model::util::report::print_stderr;

use super::launch::arguments_of;
use super::{Supervisor, block_signals};

impl Supervisor {
    pub(super) fn is_essential(&self, unit: &str) -> bool {
        let state = self.show(&[unit], &["ExecStopPost"]);

        state.commands("ExecStopPost").any(|command| {
            command.helper_arguments("ended").is_some_and(|words| words.contains(&ESSENTIAL))
        })
    }

    /// Stops the tree of a unit that has failed for good, if the unit is essential.
    pub(super) fn stop_tree_if_essential(&self, unit: &str) {
        if !self.is_essential(unit) {
            return;
        }

        let state = self.show(&[unit], &["ExecCondition"]);
        let Some(call) = arguments_of(&state, "ExecCondition", "admit") else { return };
        let own = Supervisor::from_state_dir(&call.state);

        // A bad release must not stop the other services, and a supervisor that gives up may be
        // restarted.
        if own.is_on_trial(unit) || own.lock_budget().is_none_or(|budget| budget.account.over) {
            return;
        }

        if let Some(root) = std::iter::successors(Some(own), Supervisor::parent).last() {
            // The stop also reaches this process, which still has to report the failure.
            block_signals();
            print_stderr(format_args!("{} stops because {unit} has failed", root.unit));
            root.systemctl(&["stop", "--no-block"], &[&root.unit]);
        }
    }
}
