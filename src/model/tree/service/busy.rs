//! Reads and checks `busy`.

use std::time::Duration;

use crate::plan::{Busy, Probe};
use crate::tree::expansion::variables::Variables;
use crate::tree::keys;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;

const DEFAULT_MAX: Duration = Duration::from_secs(30 * 60);

/// Returns the settings of a `busy` table that has this probe. An inherited table without a probe
/// has no effect.
pub(crate) fn read(table: &DecodedTable, probe: Option<Probe>) -> Option<Box<Busy>> {
    let mut busy = Busy::new(probe?, table.duration("max").unwrap_or(DEFAULT_MAX));
    busy.every = table.duration("every").unwrap_or(busy.every);
    busy.timeout = table.duration("timeout").unwrap_or(busy.timeout);
    busy.drain = table.strings("drain");
    busy.resume = table.strings("resume");
    Some(Box::new(busy))
}

/// Checks the `busy` table of a service or task. `own` is its table without inherited keys.
pub(crate) fn check(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let Some(table) = settings.table("busy") else { return };
    let has_probe = table.entries.iter().any(|entry| keys::is_probe(entry.key));
    if let Some(entry) = own.entry("busy")
        && !has_probe
    {
        vars.report
            .error(entry.key_span, format!("{path}: `busy` has no probe"))
            .hint("add file, exec, http or notify = true".to_owned());
    }
    if let Some(span) = table.span("notify")
        && settings.keyword("kind") == Some("task")
    {
        vars.report.error(span, format!("{path}: `busy.notify` does not apply to a task"));
    }
    if let Some(span) = table.span("resume")
        && has_probe
        && table.get("drain").is_none()
    {
        vars.report
            .error(span, format!("{path}: `busy.resume` never runs without `busy.drain`"))
            .hint("add a drain command, or remove resume".to_owned());
    }
    for key in ["max", "every", "timeout"] {
        if let (Some(Duration::ZERO), Some(span)) = (table.duration(key), table.span(key)) {
            vars.report.error(span, format!("`{key}` cannot be \"0ms\""));
        }
    }
}
