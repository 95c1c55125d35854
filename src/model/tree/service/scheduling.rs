//! Reads and checks the keys for CPU and I/O scheduling.

use crate::plan::resources::{Controller, Home};
use crate::plan::scheduling::{CpuScheduling, IoScheduling, Scheduling};
use crate::plan::{Resource, WorkerPlan};
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;
use crate::util::diagnostic::Report;

pub(crate) fn read(settings: &DecodedTable) -> Scheduling {
    let reset_on_fork = settings.boolean("cpu_scheduling_reset_on_fork");
    let policy = settings.keyword("cpu_scheduling_policy").or(reset_on_fork.then_some("other"));
    let cpu_priority = settings.integer::<u8>("cpu_scheduling_priority");
    let io_priority = settings.integer::<u8>("io_scheduling_priority");
    let class = settings.keyword("io_scheduling_class").or(io_priority.map(|_| "best-effort"));
    Scheduling {
        cpu: policy.and_then(|policy| CpuScheduling::new(policy, cpu_priority, reset_on_fork)),
        io: class.and_then(|class| IoScheduling::new(class, io_priority)),
    }
}

/// Reports priorities that would have no effect. `own` is the service's table without inherited
/// keys.
pub(crate) fn check(report: &mut Report, own: &Table, settings: &DecodedTable, plan: &WorkerPlan) {
    let Scheduling { cpu, io } = read(settings);
    let is_real_time = cpu.is_some_and(CpuScheduling::is_real_time);
    let has_io_priority = io.is_some_and(|io| io.priority.is_some());
    for (priority, selector, has_effect, needed) in [
        ("cpu_scheduling_priority", "cpu_scheduling_policy", is_real_time, "\"fifo\" or \"rr\""),
        (
            "io_scheduling_priority",
            "io_scheduling_class",
            has_io_priority,
            "\"realtime\" or \"best-effort\"",
        ),
    ] {
        // A service that chooses its own policy or class thereby replaces an inherited priority.
        let is_replaced = own.has(selector) && !own.has(priority);
        if let Some(span) = settings.span(priority)
            && !has_effect
            && !is_replaced
        {
            report
                .error(span, format!("{}: `{priority}` has no effect", plan.path))
                .hint(format!("set `{selector}` to {needed}, or remove the priority"));
        }
    }
    let may_ask = plan
        .identity
        .limits
        .iter()
        .any(|(resource, _, hard)| *resource == Resource::Rtprio && *hard > 0);
    if is_real_time || may_ask {
        warn_about_real_time_budget(report, settings, plan);
    }
}

/// Warns if a CPU limit would put the service into a cgroup in which Linux refuses real-time
/// priority.
fn warn_about_real_time_budget(report: &mut Report, settings: &DecodedTable, plan: &WorkerPlan) {
    for limit in plan.resources.given().filter(|limit| limit.controller == Controller::Cpu) {
        let needs_budget = matches!(Controller::Cpu.home(), Home::V1(own) if own.join("cpu.rt_runtime_us").exists());
        if let Some(span) = settings.span(limit.key)
            && needs_budget
        {
            let message = format!(
                "{} cannot get real-time priority on this host: `{}` puts it into a cgroup that has no real-time budget",
                plan.path, limit.key
            );
            report
                .warning(span, message)
                .hint("remove the limit, which does not apply to real-time threads");
        }
    }
}
