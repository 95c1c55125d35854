//! Reads and checks `before_kill`.

use std::time::Duration;

use crate::plan::BeforeKill;
use crate::tree::expansion::variables::Variables;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the hook of a service. The proxy process of a systemd unit has none, even if
/// `[defaults]` sets one.
pub(crate) fn read(settings: &DecodedTable) -> Option<Box<BeforeKill>> {
    let table = settings.table("before_kill")?;
    if settings.get("unit").is_some() {
        return None;
    }
    let within = table.duration("within").unwrap_or(DEFAULT_TIMEOUT);
    Some(Box::new(BeforeKill { command: table.strings("command")?, within }))
}

/// Refuses a hook without a command. `own` is the service's table without inherited keys.
pub(crate) fn check(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let lacks_command =
        settings.table("before_kill").is_some_and(|table| table.get("command").is_none());
    if let Some(entry) = own.entry("before_kill")
        && lacks_command
    {
        vars.report
            .error(entry.key_span, format!("{path}: `before_kill` has no command"))
            .hint("set before_kill = { command = \"...\" }".to_owned());
    }
}
