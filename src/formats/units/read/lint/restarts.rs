//! Pitfalls in restarts, start limits and failure hooks.

use std::time::Duration;

use woodward_model::util::values::durations::show;

use super::super::values::{self, INFINITY};
use super::{Findings, Level, Pitfall};

const LIMIT_AT_ONCE: Pitfall = Pitfall {
    name: "limit-at-once",
    level: Level::Note,
    means: "Restarts follow each other so quickly that a one-second fault exhausts the start limit. The \
            unit then stays failed until it is started manually.",
    remedy: "increase RestartSec=, or increase both StartLimitIntervalSec= and StartLimitBurst=",
};
const RESTART_STORM: Pitfall = Pitfall {
    name: "restart-storm",
    level: Level::Warning,
    means: "RestartSec=0 is set without a start limit. A unit that cannot start is restarted endlessly \
            without a pause.",
    remedy: "set RestartSec= to at least 100ms",
};
const LIMIT_NEVER: Pitfall = Pitfall {
    name: "limit-never",
    level: Level::Warning,
    means: "RestartSec= is so long that the start limit can never be reached.",
    remedy: "make StartLimitIntervalSec= longer than RestartSec= times StartLimitBurst=",
};
const ON_FAILURE_NEVER: Pitfall = Pitfall {
    name: "on-failure-never",
    level: Level::Warning,
    means: "Before systemd 254, OnFailure= triggers only when restarts stop. This unit's start limit \
            cannot be reached, so it never triggers.",
    remedy: "set a start limit that can be reached, or check $SERVICE_RESULT in ExecStopPost=",
};
const ON_FAILURE_OFTEN: Pitfall = Pitfall {
    name: "on-failure-each-crash",
    level: Level::Note,
    means: "Since systemd 254, OnFailure= triggers on every crash and again at the start limit. Earlier \
            releases trigger it only at the limit.",
    remedy: "use RestartMode=direct, or set OnFailure= on a unit without Restart=",
};
const ON_SUCCESS_OFTEN: Pitfall = Pitfall {
    name: "on-success-each-restart",
    level: Level::Note,
    means: "systemd 252 also triggers OnSuccess= on systemctl stop and when a crashed unit is restarted.",
    remedy: "check $MONITOR_EXIT_STATUS in the OnSuccess= unit",
};
const REMAINS: Pitfall = Pitfall {
    name: "remains-instead-of-restart",
    level: Level::Warning,
    means: "RemainAfterExit= is combined with Restart=. After a clean exit, the unit stays active (exited) \
            and is never restarted.",
    remedy: "remove RemainAfterExit=, or use Type=oneshot",
};
const TIMER_ONCE: Pitfall = Pitfall {
    name: "triggered-once",
    level: Level::Warning,
    means: "A timer or path unit can start only an inactive unit. With RemainAfterExit=, the unit stays \
            active and is triggered only once.",
    remedy: "remove RemainAfterExit= from the triggered service",
};
const KILL_SIGNAL: Pitfall = Pitfall {
    name: "kill-signal-incomplete",
    level: Level::Warning,
    means: "KillSignal=SIGKILL alone leaves the unit failed after every stop. Adding only \
            SuccessExitStatus=SIGKILL prevents the restart after a crash by SIGKILL.",
    remedy: "combine KillSignal=SIGKILL with SuccessExitStatus=SIGKILL and RestartForceExitStatus=SIGKILL",
};
const STEPS_ALONE: Pitfall = Pitfall {
    name: "steps-alone",
    level: Level::Error,
    means: "RestartSteps= and RestartMaxDelaySec= work only together. Either one alone is ignored, and the \
            delay does not grow.",
    remedy: "set both RestartSteps= and RestartMaxDelaySec=, or neither",
};
const OLD_LIMIT: Pitfall = Pitfall {
    name: "limit-in-service",
    level: Level::Note,
    means: "StartLimitBurst= and StartLimitInterval= still work in [Service], but StartLimitIntervalSec= \
            does not. Renaming the key without moving it to [Unit] disables it.",
    remedy: "set StartLimitIntervalSec= and StartLimitBurst= in [Unit] instead",
};

pub(crate) const ALL: &[&Pitfall] = &[
    &LIMIT_AT_ONCE,
    &RESTART_STORM,
    &LIMIT_NEVER,
    &ON_FAILURE_NEVER,
    &ON_FAILURE_OFTEN,
    &ON_SUCCESS_OFTEN,
    &REMAINS,
    &TIMER_ONCE,
    &KILL_SIGNAL,
    &STEPS_ALONE,
    &OLD_LIMIT,
];

/// Faults shorter than this are common, for example while a host boots or a name server restarts.
const BRIEF_FAULT: Duration = Duration::from_secs(2);

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    check_triggered_once(findings, at);
    let Some(service) = &graph.units[at].service else { return };
    let loaded = &graph.units[at].loaded;
    let own = graph.name(at);
    check_start_limit(findings, at);

    let old = |key: &&str| loaded.last("Service", key).is_some();
    if let Some(key) = ["StartLimitBurst", "StartLimitInterval"].into_iter().find(old) {
        findings.report_at_key(
            &OLD_LIMIT,
            at,
            ("Service", key),
            format!("{key}= belongs in [Unit]"),
        );
    }
    if service.remains
        && service.kind != "oneshot"
        && matches!(&*service.restart, "always" | "on-success")
    {
        let message = format!(
            "after a clean exit {own} is active (exited), and Restart={} has no effect",
            service.restart
        );
        findings.report_at_key(&REMAINS, at, ("Service", "RemainAfterExit"), message);
    }

    check_kill_signal(findings, at);
    let is_set = |key| loaded.last("Service", key).is_some();
    if graph.release.0 >= 254 && is_set("RestartSteps") != is_set("RestartMaxDelaySec") {
        let key = if is_set("RestartSteps") { "RestartSteps" } else { "RestartMaxDelaySec" };
        findings.report_at_key(
            &STEPS_ALONE,
            at,
            ("Service", key),
            format!("{key}= alone is ignored"),
        );
    }

    if let Some(edge) =
        graph.edges_from(at, &["OnFailure"]).find(|edge| !edge.name.contains(".retry@"))
        && service.restarts()
        && !service.direct
    {
        let other = &edge.name;
        if graph.release.0 >= 254 {
            let message = format!(
                "{other} is started at every crash of {own}, not only when systemd stops restarting it"
            );
            findings.report(&ON_FAILURE_OFTEN, at, graph.at(edge, message));
        } else if !service.limit_is_reached() {
            let message =
                format!("{own} is restarted forever when it crashes, so {other} is never started");
            findings.report(&ON_FAILURE_NEVER, at, graph.at(edge, message));
        }
    }

    // The retry unit of generated services expects to be started at each crash.
    let mut on_success = graph.edges_from(at, &["OnSuccess"]);
    if let Some(edge) = on_success.find(|edge| !edge.name.contains(".retry@"))
        && service.restarts()
        && graph.release.0 < 254
    {
        let message = format!("{} is also started at each crash of {own}", edge.name);
        findings.report(&ON_SUCCESS_OFTEN, at, graph.at(edge, message));
    }
}

/// Checks for a service that can be triggered only once. The finding is reported at the timer or
/// path unit.
fn check_triggered_once(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let (section, again): (&str, &[&str]) = match &*loaded.name.kind {
        "timer" => ("Timer", &["OnCalendar", "OnUnitActiveSec", "OnUnitInactiveSec"]),
        "path" => (
            "Path",
            &["PathExists", "PathExistsGlob", "PathChanged", "PathModified", "DirectoryNotEmpty"],
        ),
        _ => return,
    };
    let stem = loaded.name.full.rsplit_once('.').map_or("", |(stem, _)| stem);
    let other = loaded.text(section, "Unit", &format!("{stem}.service"));
    let service = graph.find(&other).and_then(|to| graph.units[to].service.as_ref());
    let Some(key) = again.iter().find(|key| loaded.last(section, key).is_some()) else { return };
    if service.is_some_and(|service| service.remains) {
        let message =
            format!("{other} has RemainAfterExit=, so it is triggered once and then stays active");
        findings.report_at_key(&TIMER_ONCE, at, (section, key), message);
    }
}

fn check_start_limit(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let Some(service) = graph.units[at].service.as_ref().filter(|service| service.restarts())
    else {
        return;
    };
    let own = graph.name(at);
    let restart = ("Service", "Restart");
    let Some((starts, interval)) = service.limit else {
        // Restarts may be limited by a one-shot that this unit waits for.
        let counted =
            graph.edges_from(at, &["Wants", "Requires"]).filter_map(|edge| edge.to).any(|other| {
                graph.is_after(at, other)
                    && graph.units[other].service.as_ref().is_some_and(|s| s.kind == "oneshot")
            });
        let loaded = &graph.units[at].loaded;
        // In generated units, woodward limits the restarts.
        let counted = counted || loaded.last("X-Woodward", "Path").is_some();
        if service.delay.is_zero() && service.kind != "oneshot" && !counted && !loaded.only_sleeps()
        {
            let message = format!("{own} is restarted endlessly without a pause");
            findings.report_at_key(&RESTART_STORM, at, ("Service", "RestartSec"), message);
        }
        return;
    };

    if !service.limit_is_reached() && service.limit_said && interval != INFINITY {
        let key = if graph.units[at].loaded.last("Unit", "StartLimitBurst").is_some() {
            "StartLimitBurst"
        } else {
            "StartLimitIntervalSec"
        };
        let message = format!(
            "{starts} starts take at least {}, but the start limit's interval is only {}, so the limit is never reached",
            show(service.delay.saturating_mul(starts)),
            show(interval)
        );
        findings.report_at_key(&LIMIT_NEVER, at, ("Unit", key), message);
    }

    let over = service.delay.saturating_mul(starts);
    if service.limit_is_reached() && over < BRIEF_FAULT && service.kind != "oneshot" {
        let message = if over.is_zero() {
            format!(
                "even a momentary fault uses up the start limit of {starts} starts, after which {own} stays failed"
            )
        } else {
            format!(
                "a fault that lasts {} uses up the start limit of {starts} starts, after which {own} stays failed",
                show(over)
            )
        };
        findings.report_at_key(&LIMIT_AT_ONCE, at, restart, message);
    }
}

fn check_kill_signal(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let own = graph.name(at);
    let Some(service) = &graph.units[at].service else { return };
    let kill = loaded.last("Service", "KillSignal").and_then(|a| values::signal(&a.value));
    let lists_sigkill = |key| {
        loaded.words("Service", key).iter().any(|(_, word)| values::signal(&word.text) == Some(9))
    };
    let message =
        match (lists_sigkill("SuccessExitStatus"), lists_sigkill("RestartForceExitStatus")) {
            (false, _) => format!("each stop leaves {own} failed (Result=signal)"),
            (true, false) if service.restart == "on-failure" => {
                format!("an external SIGKILL counts as a clean exit, so {own} is not restarted")
            }
            _ => return,
        };
    if kill == Some(9) {
        findings.report_at_key(&KILL_SIGNAL, at, ("Service", "KillSignal"), message);
    }
}
