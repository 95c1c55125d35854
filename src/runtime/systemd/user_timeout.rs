//! Warns if a user's tree may take longer to stop than the system waits for that user's service
//! manager. Only root can change that timeout.

use std::time::Duration;

use woodward_model::plan::Plan;
use woodward_model::plan::outline::counted_stop;
use woodward_model::util::report::print_stderr;
use woodward_model::util::systemd_values;
use woodward_model::util::values::durations;

use super::own_unit::Unit;
use super::properties::UnitProperties;
use super::queries::{self, PlanVersion};
use crate::Handle;

/// The property of [`manager_unit`] that [`warning`] needs.
pub const PROPERTY: &str = "TimeoutStopUSec";

/// Returns the system unit that runs this user's service manager.
pub fn manager_unit() -> String {
    format!("user@{}.service", nix::unistd::geteuid())
}

/// Returns the warning for a tree that runs under `manager`, if it needs one.
pub fn warning(plan: &Plan, manager: &UnitProperties) -> Option<String> {
    let text = manager.get(PROPERTY);
    let allowed =
        systemd_values::span(text).filter(|time| text != "infinity" && *time != Duration::ZERO)?;
    let counted = counted_stop(&plan.tree.root, &plan.workers);
    let needed = match counted.into_iter().chain(plan.tree.shutdown).min() {
        Some(time) if time <= allowed => return None,
        Some(time) => format!("may take {} to stop", durations::show(time)),
        None => "may take any time to stop".to_owned(),
    };

    Some(format!(
        "warning: {} {needed}, but a shutdown of the host kills it after {}; root can raise TimeoutStopSec= with systemctl edit {}",
        plan.tree.id,
        durations::show(allowed),
        manager_unit()
    ))
}

/// Prints the warnings of a daemon that runs as a user's unit, and the new ones after each apply.
pub async fn follow(handle: Handle) {
    if !Unit::containing(handle.os.keeper()).is_some_and(|unit| unit.is_user_unit()) {
        return;
    }

    let mut version = PlanVersion::current(&handle);
    let mut printed = Vec::new();
    loop {
        let shown =
            queries::show(&handle.os, PROPERTY, &[&manager_unit()]).await.unwrap_or_default();
        if let Some(manager) = shown.first() {
            let warnings: Vec<String> =
                handle.plans().iter().filter_map(|it| warning(it, manager)).collect();
            for text in warnings.iter().filter(|text| !printed.contains(*text)) {
                print_stderr(text);
            }
            printed = warnings;
        }
        version.wait_for_change(&handle).await;
    }
}
