//! Calls the system's service manager for the tasks that prepare the trees for a shutdown of the
//! host.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_host::os::{ExitStatus, Os, Program};

use super::HELPER;
use super::own_unit::TIMEOUT;
use super::properties::UnitProperties;
use crate::plans::running_plan::RunningPlan;
use crate::{Handle, command};

/// The most output of one call.
const MAX_OUTPUT: usize = 16 << 20;
/// The shortest time between two comparisons of the plans. The view can change thousands of times a
/// second.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a command and returns its output. Only one task of a daemon may do this.
pub(super) async fn run(os: &Os, command: &[String]) -> Result<String, String> {
    let program = Program::plain(HELPER, command.to_vec());
    let ended =
        command::run_keeping(os, program, Vec::new(), Vec::new(), TIMEOUT, MAX_OUTPUT).await?;
    if ended.status == ExitStatus::Code(0) { Ok(ended.output) } else { Err(ended.describe()) }
}

/// Returns the comma-separated `properties` of each of the system's `units`.
pub(super) async fn show(
    os: &Os,
    properties: &str,
    units: &[&str],
) -> Result<Vec<UnitProperties>, String> {
    let shown = show_matching(os, properties, units).await?;
    if shown.len() != units.len() {
        return Err(format!("systemctl has shown {} of {} units", shown.len(), units.len()));
    }
    Ok(shown)
}

/// Returns properties like [`show`] does, for `units` that may be patterns.
pub(super) async fn show_matching(
    os: &Os,
    properties: &str,
    units: &[&str],
) -> Result<Vec<UnitProperties>, String> {
    let selection = format!("--property=Id,{properties}");
    let words = ["systemctl", "--system", "--no-ask-password", "show", &selection, "--"];
    let command: Vec<String> = words.iter().chain(units).map(|word| (*word).to_owned()).collect();
    Ok(UnitProperties::parse_each(&run(os, &command).await?))
}

/// Returns the system's units whose stop systemd has queued or begun.
pub(super) async fn units_with_stop_job(os: &Os) -> Result<BTreeSet<String>, String> {
    let command =
        ["systemctl", "--system", "list-jobs", "--no-legend", "--full"].map(str::to_owned);
    let stopped_unit = |line: &str| {
        // The columns are the job's number, unit, type and state.
        let mut columns = line.split_whitespace().skip(1);
        let unit = columns.next()?;
        (columns.next()? == "stop").then(|| unit.to_owned())
    };
    Ok(run(os, &command).await?.lines().filter_map(stopped_unit).collect())
}

/// Identifies the running plans, without keeping them in memory.
pub(super) struct PlanVersion(Weak<Vec<Arc<RunningPlan>>>);

impl PlanVersion {
    pub(super) fn current(handle: &Handle) -> PlanVersion {
        PlanVersion(Arc::downgrade(&handle.plans.load_full()))
    }

    /// Waits until an apply has replaced the plans, and becomes their version. It is safe to
    /// cancel.
    pub(super) async fn wait_for_change(&mut self, handle: &Handle) {
        loop {
            let view = handle.view.load().version;
            let current = PlanVersion::current(handle);
            if !current.0.ptr_eq(&self.0) {
                *self = current;
                return;
            }

            handle.wait_for_new_view(view).await;
            if PlanVersion::current(handle).0.ptr_eq(&self.0) {
                tokio::time::sleep(COMPARISON_INTERVAL).await;
            }
        }
    }
}
