//! Reads and checks the `health` and `reload` tables of a service.
//!
//! * The probe comes from `health`. If that has none, the probe of `ready` is used, provided that
//!   it can be repeated.
//! * An inherited `health` table without a usable probe means no health check. On the service
//!   itself, it is an error, because the author clearly wanted a check.
//! * `class` is a preset for `every`, taken from the Grid paper. If both are set at different
//!   levels, the innermost one wins.
//! * A watchdog is not probed, so `every`, `retry_every`, `timeout` and `misses` do not apply to
//!   it.
//! * A memory mark is independent of the probe, and shares only `every`, `misses`, `start_after`
//!   and `action` with it.

use std::path::PathBuf;
use std::time::Duration;

use woodward_engine::spec::Shutdown;

use super::http_options;
use crate::plan::probe_options::{MemoryMark, ProbeOptions};
use crate::plan::{Check, Health, Probe, Reload};
use crate::tree::expansion::variables::Variables;
use crate::tree::keys;
use crate::tree::supervisor;
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::{Data, Table, Value};

/// The check interval of each `class`.
const CLASSES: &[(&str, Duration)] = &[
    ("critical", Duration::from_secs(20)),
    ("not_so_critical", Duration::from_secs(40)),
    ("not_critical", Duration::from_secs(60)),
];

/// The defaults of `every`, `timeout` and `misses`.
const EVERY: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(3);
const MISSES: u32 = 3;

/// Returns a health check that repeats `probe` with the default settings.
pub(crate) fn with_defaults(probe: Probe) -> Health {
    Health {
        check: Check::Probe(probe),
        every: EVERY,
        timeout: TIMEOUT,
        misses: MISSES,
        start_after: Duration::ZERO,
    }
}

/// Returns the health check of a service. `ready` is its readiness probe, `probe` is the probe in
/// `health`, and `at` resolves a path.
pub(crate) fn read_health(
    settings: &DecodedTable,
    ready: Option<&Probe>,
    probe: Option<Probe>,
    at: impl Fn(&str) -> PathBuf,
) -> Option<Health> {
    let table = settings.table("health")?;
    let watchdog = table.duration("watchdog").map(Check::Watchdog);
    let file = table.text("file").zip(table.duration("max_age"));
    let file = file.map(|(path, max_age)| Check::Fresh { path: at(&path), max_age });
    let repeated_ready = || ready.filter(|probe| probe.repeats()).cloned().map(Check::Probe);
    let check = watchdog.or(file).or_else(|| probe.map(Check::Probe)).or_else(repeated_ready)?;
    Some(Health {
        check,
        every: interval(table),
        timeout: table.duration("timeout").unwrap_or(TIMEOUT),
        misses: table.integer("misses").unwrap_or(MISSES),
        start_after: table.duration("start_after").unwrap_or_default(),
    })
}

/// Returns the interval between the checks of a `health` table.
fn interval(table: &DecodedTable) -> Duration {
    let class = CLASSES.iter().find(|(name, _)| Some(*name) == table.keyword("class"));
    table.duration("every").or(class.map(|(_, every)| *every)).unwrap_or(EVERY)
}

/// Returns the memory mark. An inherited mark does not apply to children that have no long-running
/// process of their own.
fn memory_mark(settings: &DecodedTable) -> Option<MemoryMark> {
    let table = settings.table("health")?;
    let TypedValue::Size(bytes) = table.get("memory")? else { return None };
    let has_process = matches!(settings.keyword("kind"), None | Some("service"))
        && settings.get("unit").is_none();
    has_process.then(|| MemoryMark {
        bytes: *bytes,
        every: interval(table),
        misses: table.integer("misses").unwrap_or(MISSES),
        start_after: table.duration("start_after").unwrap_or_default(),
    })
}

/// Returns the options of a service's readiness probe and health check. `at` resolves a path.
pub(crate) fn read_options(
    settings: &DecodedTable,
    ready: Option<&Probe>,
    health: Option<&Health>,
    at: impl Fn(&str) -> PathBuf,
) -> Option<Box<ProbeOptions>> {
    let probe_table = |key: &str| {
        settings.table(key).filter(|table| table.get("http").or(table.get("corbaloc")).is_some())
    };
    let mut options = ProbeOptions { memory: memory_mark(settings), ..ProbeOptions::default() };
    let action = settings.table("health").and_then(|table| table.keyword("action"));
    options.reports_only =
        action == Some("report") && (health.is_some() || options.memory.is_some());

    if matches!(ready, Some(Probe::Http { .. } | Probe::Corbaloc(_)))
        && let Some(table) = probe_table("ready")
    {
        options.ready = http_options::read(table, &at);
        options.ready_operation = table.text("operation");
    }

    if let Some(health) = health.filter(|health| !matches!(health.check, Check::Watchdog(_))) {
        if matches!(health.check, Check::Probe(Probe::Http { .. } | Probe::Corbaloc(_))) {
            if let Some(table) = probe_table("health") {
                options.health = http_options::read(table, &at);
                options.health_operation = table.text("operation");
            } else {
                options.repeat_ready_as_health();
            }
        }

        // An inherited `retry_every` must not slow down a service that is checked more often than
        // that.
        let retry_every = settings.table("health").and_then(|table| table.duration("retry_every"));
        options.retry_every = retry_every.filter(|time| *time < health.every);
    }
    options.boxed()
}

/// Returns the stop timeout for an unhealthy service, if it overrides the service's `shutdown`.
pub(crate) fn shutdown(settings: &DecodedTable) -> Option<Shutdown> {
    let written = settings.table("health")?.get("shutdown")?;
    Some(supervisor::shutdown(Some(written), Shutdown::Infinity))
}

/// Returns how the service reloads its configuration.
pub(crate) fn reload(settings: &DecodedTable) -> Option<Reload> {
    let table = settings.table("reload")?;
    match table.get("signal") {
        Some(TypedValue::Signal(number)) => Some(Reload::Signal(*number)),
        _ => table.strings("command").map(Reload::Command),
    }
}

/// Checks the rules that relate the keys of a `health` table. `whole` is set if the table includes
/// its inherited keys.
pub(crate) fn check_health_table(
    vars: &mut Variables,
    written: &Table,
    settings: &DecodedTable,
    whole: bool,
) {
    let report = &mut vars.report;
    if let Some(class) = written.entry("class")
        && written.has("every")
    {
        report.error(
            class.key_span,
            "`class` and `every` cannot both be set: `class` is a preset for `every`",
        );
    }
    for key in ["every", "retry_every", "timeout", "max_age", "watchdog"] {
        if let (Some(Duration::ZERO), Some(span)) = (settings.duration(key), settings.span(key)) {
            report.error(span, format!("`{key}` cannot be \"0ms\""));
        }
    }
    if let (Some(TypedValue::Size(0)), Some(span)) =
        (settings.get("memory"), settings.span("memory"))
    {
        report.error(span, "`memory` cannot be 0");
    }
    if let Some(file) = written.entry("file")
        && whole
        && !written.has("max_age")
    {
        report
            .error(file.key_span, "`health.file` needs `max_age`")
            .hint("add, for example, max_age = \"1m\"");
    }
}

/// Checks that a `reload` table has exactly one of `signal` and `command`.
pub(crate) fn check_reload_table(vars: &mut Variables, value: &Value, written: &Table) {
    match (written.entry("signal"), written.entry("command")) {
        (Some(_), Some(command)) => {
            vars.report
                .error(command.key_span, "`reload` takes either `signal` or `command`, not both");
        }
        (None, None) => {
            vars.report.error(value.span, "`reload` needs `signal` or `command`");
        }
        _ => {}
    }
}

/// Checks `health` against the other keys of a service. `own` is the service's table without
/// inherited keys.
pub(crate) fn worker(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    oneshot: bool,
    path: &str,
) {
    let Some(entry) =
        own.entry("health").filter(|entry| !matches!(entry.value.data, Data::Boolean(false)))
    else {
        return;
    };
    if oneshot {
        vars.report.error(entry.key_span, format!("{path}: `health` does not apply to a one-shot"));
        return;
    }

    let Some(table) = settings.table("health") else { return };
    let ready = settings.table("ready");
    let can_repeat_ready =
        ready.is_some_and(|ready| keys::repeatable_probes().any(|key| ready.get(key).is_some()));
    let mark = memory_mark(settings);
    if let (Some(mark), Some(TypedValue::Size(max)), Some(span)) =
        (mark, settings.get("memory_max"), table.span("memory"))
        && mark.bytes >= *max
    {
        vars.report
            .warning(
                span,
                format!(
                    "{path}: `health.memory` is not below `memory_max`, so the kernel kills the service first"
                ),
            )
            .hint("lower the mark, so that the service can grow while its restart is pending");
    }

    if !can_repeat_ready
        && table.get("memory").is_none()
        && !table.entries.iter().any(|entry| keys::is_probe(entry.key))
    {
        vars.report
            .error(
                entry.key_span,
                format!(
                    "{path}: `health` has no probe, and `ready` has no probe that can be repeated"
                ),
            )
            .hint(format!(
                "add a probe to `health`: {}, file with max_age, or watchdog",
                keys::repeatable_probes().collect::<Vec<_>>().join(", ")
            ));
    }

    if table.get("watchdog").is_some()
        && let Some(written) = entry.value.table()
    {
        for key in ["every", "retry_every", "class", "timeout", "misses"] {
            let times_the_mark = mark.is_some() && matches!(key, "every" | "class" | "misses");
            if let Some(entry) = written.entry(key)
                && !times_the_mark
            {
                vars.report.error(
                    entry.key_span,
                    format!("{path}: `{key}` has no effect with `watchdog`: no probe is run"),
                );
            }
        }
    }
}
