//! Builds the engine's specification of a supervisor from its decoded table.

use std::time::Duration;

use woodward_engine::spec::{
    self, AutoShutdown, Exhausted, InitialStart, Order, Restart, Shutdown, Strategy,
};

use super::expansion::variables::Variables;
use super::syntax::decoded::{DecodedTable, TypedValue};
use super::syntax::value::Table;

/// Returns the default `intensity` and `period` (in seconds). With `semantics = "otp"`, they are
/// those of OTP.
pub(crate) fn limit_defaults(otp: bool) -> (u32, u32) {
    if otp { (1, 5) } else { (5, 600) }
}

/// Returns the specification of a supervisor, without its children.
pub(crate) fn spec(
    vars: &mut Variables,
    written: &Table,
    settings: &DecodedTable,
    otp: bool,
    path: &str,
) -> spec::Supervisor {
    let strategy =
        settings.keyword("strategy").and_then(Strategy::named).unwrap_or(Strategy::OneForOne);
    check_children_match_strategy(vars, written, strategy, path);

    let (intensity, period) = limit_defaults(otp);
    let initial_start = match settings.keyword("initial_start") {
        Some("fail") => InitialStart::Fail,
        Some(_) => InitialStart::Retry,
        None if otp => InitialStart::Fail,
        None => InitialStart::Retry,
    };

    let root = !path.contains('/');
    let group = root && settings.table("failover").is_some();
    let exhausted = match settings.keyword("exhausted") {
        Some("park") => Exhausted::Park,
        Some("reboot") => Exhausted::Reboot,
        Some("failover") => {
            if let Some(entry) = written.entry("exhausted")
                && !group
            {
                vars.report
                    .error(entry.value.span, "`exhausted = \"failover\"` needs a [failover] table");
            }
            Exhausted::Failover
        }
        Some("exit") if root => Exhausted::Exit,
        _ if group => Exhausted::Failover,
        _ if root => Exhausted::Exit,
        _ => Exhausted::Escalate,
    };

    let retry_after = settings.duration("retry_after");
    if let Some(span) = settings.span("retry_after")
        && exhausted != Exhausted::Park
    {
        vars.report.error(span, "`retry_after` has no effect without `exhausted = \"park\"`");
    }

    spec::Supervisor {
        restart_with: Vec::new(),
        optional_after: Vec::new(),
        strategy,
        intensity: settings.integer("intensity").unwrap_or(intensity),
        period: settings.duration("period").map_or(period, seconds),
        auto_shutdown: match settings.keyword("auto_shutdown") {
            Some("any_significant") => AutoShutdown::AnySignificant,
            Some("all_significant") => AutoShutdown::AllSignificant,
            _ => AutoShutdown::Never,
        },
        order: if settings.keyword("order") == Some("dependencies") {
            Order::Dependencies
        } else {
            Order::Listed
        },
        initial_start,
        exhausted,
        retry_after,
        manual: settings.get("autostart") == Some(&TypedValue::Boolean(false)),
        contains_failures: !otp,
        // The children of a converted file's root are its priorities, whose groups supervisord
        // stops in turn.
        stops_in_turn: !vars.programs.is_empty() && path.matches('/').count() == 1,
        children: spec::Children::List(Vec::new()),
    }
}

/// Returns the specification of a supervisor as a child of its parent. The caller fills in `kind`
/// and `after`.
pub(crate) fn child(id: &str, settings: &DecodedTable) -> spec::Child {
    spec::Child {
        id: id.into(),
        restart: restart(settings.keyword("restart"), Restart::Permanent),
        significant: settings.boolean("significant"),
        shutdown: shutdown(settings.get("shutdown"), Shutdown::Infinity),
        after: Vec::new(),
        backoff: settings.table("backoff").map(backoff),
        kind: spec::Kind::Supervisor(spec::Supervisor::default()),
    }
}

/// Converts the value of `restart`.
pub(crate) fn restart(word: Option<&str>, default: Restart) -> Restart {
    match word {
        Some("permanent") => Restart::Permanent,
        Some("transient") => Restart::Transient,
        Some("temporary") => Restart::Temporary,
        _ => default,
    }
}

/// Converts the value of `shutdown`.
pub(crate) fn shutdown(typed: Option<&TypedValue>, default: Shutdown) -> Shutdown {
    match typed {
        Some(TypedValue::Duration(time)) => Shutdown::Time(*time),
        Some(TypedValue::Infinity) => Shutdown::Infinity,
        Some(TypedValue::BrutalKill) => Shutdown::BrutalKill,
        _ => default,
    }
}

/// Converts a `backoff` table, using the default for each missing key.
pub(crate) fn backoff(settings: &DecodedTable) -> spec::Backoff {
    let max = settings.duration("max").unwrap_or(Duration::from_secs(30));
    spec::Backoff {
        immediate: settings.integer("immediate").unwrap_or(1),
        first: settings.duration("first").unwrap_or(Duration::from_secs(2)).min(max),
        factor: match settings.get("factor") {
            Some(TypedValue::Number(factor)) => *factor,
            _ => 2.0,
        },
        max,
        jitter_percent: match settings.get("jitter") {
            Some(TypedValue::Share(share)) => *share,
            _ => 10,
        },
        reset_after: settings.duration("reset_after").unwrap_or(max),
    }
}

/// Converts a duration to seconds. The decoder has already checked that it has no fraction.
pub(crate) fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

fn check_children_match_strategy(
    vars: &mut Variables,
    written: &Table,
    strategy: Strategy,
    path: &str,
) {
    let child = written.entry("child");
    let template = written.entry("template");
    if strategy != Strategy::SimpleOneForOne {
        if let Some(template) = template {
            let message = "a template needs `strategy = \"simple_one_for_one\"`";
            vars.report.error(template.key_span, message).within(path);
        } else if child.is_none() && written.overlays.is_empty() {
            let message = format!("{path} has no children");
            vars.report
                .error(written.span, message)
                .hint("add a [[child]] with `id` and `command`");
        }
        return;
    }

    if let Some(child) = child {
        vars.report
            .error(child.key_span, "simple_one_for_one takes a template instead of children")
            .within(path);
    }
    if template.is_none() {
        vars.report
            .error(written.span, "simple_one_for_one needs a template")
            .within(path)
            .hint("add a [child.template] table");
    }
    if let Some(order) = written.entry("order") {
        vars.report
            .error(order.key_span, "`order` has no effect under simple_one_for_one")
            .within(path);
    }
}
