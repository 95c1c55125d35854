//! Calls the system's service manager for the tasks that prepare the trees for a shutdown of the host.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::HELPER;
use super::own_unit::TIMEOUT;
use super::properties::UnitProperties;
use crate::os::{ExitStatus, Os, Program};
use crate::runtime::plans::running_plan::RunningPlan;
use crate::runtime::{Handle, command};

/// The most output of one call.
const MAX_OUTPUT: usize = 16 << 20;
/// The shortest time between two comparisons of the plans. The view can change thousands of times a second.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a command and returns its output. Only one task of a daemon may do this.
pub(super) async fn run(os: &Os, command: &[String]) -> Result<String, String> {
    let program = Program::plain(HELPER, command.to_vec());
    let ended = command::run_keeping(os, program, Vec::new(), Vec::new(), TIMEOUT, MAX_OUTPUT).await?;
    if ended.status == ExitStatus::Code(0) { Ok(ended.output) } else { Err(ended.describe()) }
}

/// Returns the comma-separated `properties` of each of the system's `units`.
pub(super) async fn show(os: &Os, properties: &str, units: &[&str]) -> Result<Vec<UnitProperties>, String> {
    let selection = format!("--property=Id,{properties}");
    let words = ["systemctl", "--system", "--no-ask-password", "show", &selection, "--"];
    let command: Vec<String> = words.iter().chain(units).map(|word| (*word).to_owned()).collect();

    let shown = UnitProperties::parse_each(&run(os, &command).await?);
    if shown.len() != units.len() {
        return Err(format!("systemctl has shown {} of {} units", shown.len(), units.len()));
    }
    Ok(shown)
}

/// Identifies the running plans, without keeping them in memory.
pub(super) struct PlanVersion(Weak<Vec<Arc<RunningPlan>>>);

impl PlanVersion {
    pub(super) fn current(handle: &Handle) -> PlanVersion {
        PlanVersion(Arc::downgrade(&handle.plans.load_full()))
    }

    /// Waits until an apply has replaced the plans, and becomes their version. It is safe to cancel.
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
