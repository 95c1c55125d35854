//! Renders a scheduled job as a service without restarts and a timer that starts it.
//!
//! The job takes no part in its supervisor's restart limit or strategy, and no sibling is ordered
//! after it. The supervisor wants the timer, which stops and restarts with every supervisor above
//! it.

use std::time::Duration;

use woodward_engine::spec::{Order, Worker};
use woodward_model::plan::WorkerPlan;
use woodward_model::plan::schedule::{DEFAULT_LATE, Overlap, Schedule, Times};

use super::layout::{Layout, Node, NodeIndex};
use super::{common, gate, log_files, order, worker};
use crate::units::{self, Deviates, Deviation, Options, Rendering, Section, Unit, escape};

/// The first release of systemd that can skip a due time while the service runs.
const DEFERS_SINCE: u32 = 257;

/// Renders the service and the timer of a job.
pub(crate) fn render(
    layout: &Layout<'_>,
    at: NodeIndex,
    (spec, plan, schedule): (&Worker, &WorkerPlan, &Schedule),
    options: &Options,
    rendering: &mut Rendering,
) {
    let node = &layout.nodes[at];
    let (Some(child), Some((parent, supervisor))) = (node.child, layout.supervisor_of(at)) else {
        return;
    };

    let mut service = Unit::new(node.unit.clone(), node.path.clone());
    if !spec.ends.success.is_empty() {
        let statuses: Vec<String> =
            spec.ends.success.iter().copied().map(worker::format_status).collect();
        let rule = "these statuses count as a successful run, like 0";
        service.set(
            Section::Service,
            "SuccessExitStatus",
            statuses.join(" "),
            "success_exit_status",
            rule,
        );
    }

    units::service::lines(&mut service, plan, child, options, &mut rendering.deviations);
    units::readiness::lines(&mut service, plan, child, options, &mut rendering.deviations);
    units::template::fill(&mut service);
    super::reserved_variables::rename(&mut service, plan, options);
    order::add_lines(layout, at, &mut service);

    // `Requisite=` and `PartOf=` also propagate restarts, which would run the job twice for one due
    // time.
    let above = layout.unit_names(node.ancestors.iter().copied());
    service.set(
        Section::Unit,
        "StopPropagatedFrom",
        above.clone(),
        "",
        "a run stops with every supervisor above it",
    );

    let mut require_active = |other: NodeIndex, tree_key| {
        let command = active_check(&layout.nodes[parent], spec, &layout.nodes[other].unit, options);
        let rule = "the run fails at once while this unit is down";
        service.set_first(Section::Service, "ExecStartPre", command, tree_key, rule);
    };
    let is_needed = |other: &NodeIndex| {
        let other = &layout.nodes[*other];
        !other.lazy && other.child.is_some_and(|other| child.after.contains(&other.id))
    };
    if supervisor.order == Order::Dependencies {
        for needed in layout.predecessors(at).into_iter().rev().filter(is_needed) {
            require_active(needed, "after");
        }
    }
    require_active(parent, "");

    service.set(
        Section::Unit,
        "StartLimitIntervalSec",
        "0",
        "schedule",
        "a frequent job is not a crash loop",
    );

    let command = gate::verb("ran", &layout.nodes[parent], "%n", options);
    let rule = "records the result of the run, and sends the configured alerts if it has failed";
    service.set(Section::Service, "ExecStopPost", format!("-{command}"), "schedule", rule);

    let timer = unit(node, schedule, above, options, &mut rendering.deviations);
    let log_files = log_files::unit(&mut service, plan, options);
    rendering.units.extend([service, timer].into_iter().chain(log_files));
}

/// Returns the timer of a job, which is a part of the units in `above`.
pub(super) fn unit(
    node: &Node<'_>,
    schedule: &Schedule,
    above: String,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) -> Unit {
    let mut timer = Unit::new(node.wanted_unit(), node.path.clone());
    common::add_description(&mut timer, &format!("{}: {schedule}", node.path), options);
    timer.set(
        Section::Unit,
        "PartOf",
        above,
        "",
        "the timer stops and restarts with every supervisor above it",
    );

    let mut deviates = |deviation, text: &str| {
        deviations.push(Deviates { deviation, path: node.path.clone(), text: text.to_owned() });
    };
    add_timer_lines(schedule, options, &mut timer, &mut deviates);
    timer
}

/// Returns the command that fails a run while `other` is down. The status of `systemctl is-active`
/// could be in the job's `SuccessExitStatus=`, which would let it run.
fn active_check(supervisor: &Node<'_>, job: &Worker, other: &str, options: &Options) -> String {
    let words: Vec<String> =
        gate::skip_option(job).into_iter().chain([escape::word(other)]).collect();

    gate::verb("needs", supervisor, &words.join(" "), options)
}

fn add_timer_lines(
    schedule: &Schedule,
    options: &Options,
    timer: &mut Unit,
    deviates: &mut impl FnMut(Deviation, &str),
) {
    let mut set =
        |key, value: &str, tree_key, rule| timer.set(Section::Timer, key, value, tree_key, rule);
    let mut differences = vec!["no event or alert reports a missed run"];
    match &schedule.times {
        Times::At(calendars) => {
            for calendar in calendars {
                let zone =
                    calendar.zone.name.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
                for times in calendar.expression.to_systemd() {
                    set("OnCalendar", &format!("{times}{zone}"), "schedule.at", "the due times");
                }
            }
            differences.push("a time that daylight saving skips is not run");
        }
        Times::Every(seconds) => match interval_as_calendar(*seconds) {
            Some(times) => {
                set("OnCalendar", &times, "schedule.every", "the multiples of the interval")
            }
            None => {
                let interval = escape::time(Duration::from_secs(seconds.unsigned_abs()));
                set(
                    "OnActiveSec",
                    &interval,
                    "schedule.every",
                    "the first run is one interval after the start",
                );
                set(
                    "OnUnitActiveSec",
                    &interval,
                    "schedule.every",
                    "later runs are one interval apart",
                );
                differences.push("the interval counts from the start of the timer");
            }
        },
    }

    set(
        "AccuracySec",
        "100ms",
        "schedule",
        "by default, systemd may start a run up to a minute late",
    );
    if schedule.late.is_none_or(|late| late > DEFAULT_LATE) {
        set(
            "Persistent",
            "yes",
            "schedule.late",
            "a run that was missed while the timer was stopped is made up",
        );
    }
    differences
        .push("`late` is no time limit, and a run is not retried when a dependency was down");

    if !schedule.spread.is_zero() {
        set(
            "RandomizedDelaySec",
            &escape::time(schedule.spread),
            "schedule.spread",
            "the largest offset",
        );
        set("FixedRandomDelay", "yes", "schedule.spread", "the offset is fixed for each host");
    }

    match schedule.overlap {
        Overlap::Skip if options.release.0 >= DEFERS_SINCE => {
            set(
                "DeferReactivation",
                "yes",
                "schedule.overlap",
                "a due time during a run is skipped",
            );
        }
        Overlap::Skip => differences.push("a due time during a run waits instead of being skipped"),
        Overlap::Wait => {}
        Overlap::Replace => {
            deviates(
                Deviation::TimerCannotReplace,
                "a due time during a run waits instead of stopping that run",
            );
        }
    }

    deviates(Deviation::TimerRules, &differences.join("; "));
}

/// Returns the calendar expression for an interval that evenly divides a minute, an hour or a day.
fn interval_as_calendar(seconds: i64) -> Option<String> {
    let steps = |unit: i64, whole: i64| {
        (seconds % unit == 0 && whole % seconds == 0).then_some(seconds / unit)
    };
    let time = match seconds {
        86_400 => "00:00:00".to_owned(),
        3600.. => format!("00/{}:00:00", steps(3600, 86_400)?),
        60.. => format!("*:00/{}:00", steps(60, 3600)?),
        _ => format!("*:*:00/{}", steps(1, 60)?),
    };
    Some(format!("*-*-* {time} UTC"))
}
