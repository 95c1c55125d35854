//! Warns if a command has left a group unable to survive the loss of its host.

use std::time::Duration;

use woodward_model::util::report::print_stderr;
use woodward_server::cluster::survival::{Answer, Survival};
use woodward_server::control::cluster::condition::ClusterReport;

use super::act::POLL_INTERVAL;
use crate::operations::wait::attempts;

/// The nodes need up to this long to repeat their checks after a change, and to publish the
/// results.
pub(in crate::cli) const CHECK_TIME: Duration = Duration::from_secs(4);

/// Returns the warning for a group on `host`, if it would have survived `before` and no longer
/// would. Planned work, such as a drain, gives no warning.
pub(in crate::cli) fn warning(
    group: &str,
    host: &str,
    before: &Survival,
    now: &Survival,
) -> Option<String> {
    let is_worse = before.verdict == Answer::Yes && now.verdict != Answer::Yes && !now.planned;
    let hint = now.advice.as_ref().map(|advice| format!("\nhint: {advice}")).unwrap_or_default();

    is_worse.then(|| format!("warning: {group} {}{hint}", now.describe(host)))
}

/// Prints the warnings that still apply to the `current` report after the nodes have repeated their
/// checks.
pub(super) fn warn_if_worse(before: &ClusterReport, current: impl Fn() -> Option<ClusterReport>) {
    let mut warnings = Vec::new();

    for () in attempts(POLL_INTERVAL, CHECK_TIME) {
        let Some(report) = current() else { return };
        let worse = report.status.groups.iter().filter_map(|part| {
            let (now, host) = report.survival(part)?;
            warning(&part.group, host, before.survival(before.status.group(&part.group)?)?.0, now)
        });
        warnings = worse.collect();
        if warnings.is_empty() {
            return;
        }
    }

    for warning in &warnings {
        print_stderr(warning);
    }
}
