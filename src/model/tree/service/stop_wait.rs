//! Reads and checks `stop.wait`, which makes a stop command asynchronous.

use std::time::Duration;

use woodward_engine::spec::Shutdown;

use crate::tree::expansion::variables::Variables;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;
use crate::util::values::durations::show;

/// Returns how long a service may take to exit after its stop command. A value from `[defaults]`
/// applies only to the services that have such a command.
pub(crate) fn read(settings: &DecodedTable) -> Option<Duration> {
    let stop = settings.table("stop").filter(|stop| stop.get("command").is_some())?;
    stop.duration("wait").filter(|wait| !wait.is_zero())
}

/// Checks that the wait can take effect. `own` is the service's table without inherited keys.
pub(crate) fn check(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    shutdown: Shutdown,
    path: &str,
) {
    let Some(stop) = settings.table("stop") else { return };
    let Some(span) = stop.span("wait") else { return };

    let is_own = own.get("stop").and_then(|stop| stop.table()).is_some_and(|stop| stop.has("wait"));
    if is_own && stop.get("command").is_none() {
        vars.report
            .error(span, format!("{path}: `stop.wait` requires `stop.command`"))
            .hint("remove `stop.wait`; the time to exit after the stop signal is `shutdown`");
    }

    if let Shutdown::Time(timeout) = shutdown
        && read(settings).is_some_and(|wait| wait > timeout)
    {
        let message = format!(
            "{path}: `shutdown` kills the service after {}, before `stop.wait` is over",
            show(timeout)
        );
        vars.report.warning(span, message).hint("set `shutdown` to a longer time than `stop.wait`");
    }
}
