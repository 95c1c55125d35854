//! Reads and checks the `schedule` of a one-shot.

use std::sync::Arc;

use crate::plan::schedule::{
    Calendar, CalendarError, DEFAULT_LATE, Overlap, Schedule, Times, Zone,
};
use crate::tree::expansion::variables::{Mode, Variables};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::Table;
use crate::util::diagnostic::source::Span;

/// The most expressions that `at` can list.
const MAX_EXPRESSIONS: usize = 64;

/// The keys that contradict a schedule, because a run is never restarted and its exit ends nothing
/// else.
const CONFLICTING_KEYS: &[&str] = &[
    "backoff",
    "limit",
    "essential",
    "significant",
    "apply_first",
    "listen",
    "restart_prevent_exit_status",
    "restart_force_exit_status",
];

/// Returns the schedule of a service. `own` is the service's table without inherited keys.
pub(crate) fn read(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    path: &str,
    mode: Mode,
) -> Option<Arc<Schedule>> {
    let table = settings.table("schedule")?;
    let span = settings.span("schedule")?;
    if mode == Mode::Template {
        vars.report.error(span, format!("{path}: a template cannot have a `schedule`"));
        return None;
    }
    if settings.keyword("kind") != Some("oneshot") {
        let message = format!("{path}: `schedule` is for one-shots only");
        vars.report.error(span, message).hint("add kind = \"oneshot\"");
        return None;
    }

    let is_set = |key: &str| match settings.get(key) {
        None
        | Some(TypedValue::Off | TypedValue::Boolean(false) | TypedValue::Word("temporary")) => {
            false
        }
        Some(_) => true,
    };
    for key in CONFLICTING_KEYS.iter().chain(&["restart"]).filter(|key| is_set(key)) {
        let Some(entry) = own.entry(key) else { continue };
        let message = format!("{path}: `{}` does not apply to a scheduled job", entry.key);
        vars.report
            .error(entry.key_span, message)
            .hint("remove this key; a scheduled job runs once for each scheduled time");
    }

    let written = own.get("schedule").and_then(|value| value.table());
    if written.is_some_and(|written| written.entries.len() > table.entries.len()) {
        // The invalid keys have been reported.
        return None;
    }

    let mut schedule = Schedule {
        times: read_times(vars, table, span)?,
        late: match table.get("late") {
            Some(TypedValue::Infinity) => None,
            _ => table.duration("late").or(Some(DEFAULT_LATE)),
        },
        overlap: match table.keyword("overlap") {
            Some("wait") => Overlap::Wait,
            Some("replace") => Overlap::Replace,
            _ => Overlap::Skip,
        },
        spread: table.duration("spread").unwrap_or_default(),
        offset: 0,
    };
    schedule.spread_by(&nix::unistd::gethostname().unwrap_or_default().to_string_lossy(), path);

    if schedule.next(0).is_none() {
        vars.report.error(span, format!("{path}: the schedule \"{schedule}\" matches no date"));
    }
    Some(Arc::new(schedule))
}

fn read_times(vars: &mut Variables, table: &DecodedTable, span: Span) -> Option<Times> {
    let span_of = |key| table.span(key).unwrap_or(span);
    let mut refuse = |span, message: String, hint: &str| {
        vars.report.error(span, message).hint(hint);
        None
    };

    let expressions = match (table.strings("at"), table.duration("every")) {
        (Some(expressions), None) if (1..=MAX_EXPRESSIONS).contains(&expressions.len()) => {
            expressions
        }
        (Some(_), None) => {
            let message = format!("`at` takes 1 to {MAX_EXPRESSIONS} expressions");
            return refuse(
                span_of("at"),
                message,
                "one expression can list times, as in \"03,15:00\"",
            );
        }
        (None, Some(_)) if table.get("zone").is_some() => {
            let message = "`zone` has no effect with `every`".to_owned();
            return refuse(span_of("zone"), message, "remove it, or use `at` for times of the day");
        }
        (None, Some(interval)) if interval.is_zero() || interval.subsec_nanos() > 0 => {
            let message = "`every` must be a whole number of seconds, at least one".to_owned();
            return refuse(span_of("every"), message, "write, for example, every = \"5m\"");
        }
        (None, Some(interval)) => return i64::try_from(interval.as_secs()).ok().map(Times::Every),
        _ => {
            let message = "`schedule` needs either `at` or `every`".to_owned();
            return refuse(span, message, "write { at = \"03:00\" } or { every = \"5m\" }");
        }
    };

    let zone_hint =
        "use a name such as \"Europe/Berlin\" and install the tzdata package, or use \"UTC\"";
    let zone = match table.text("zone").map(|name| Zone::named(&name)).transpose() {
        Ok(zone) => zone,
        Err(why) => return refuse(span_of("zone"), why, zone_hint),
    };
    match expressions.iter().map(|text| Calendar::parse(text, zone.as_ref())).collect() {
        Ok(calendars) => Some(Times::At(calendars)),
        Err(CalendarError::Zone(why)) => refuse(span_of("at"), why, zone_hint),
        Err(CalendarError::Expression(why)) => {
            let hint = "write cron's five fields (\"0 3 * * 1-5\"), a systemd calendar expression (\"Mon..Fri 03:00\"), or { every = \"5m\" }";
            refuse(span_of("at"), why, hint)
        }
    }
}
