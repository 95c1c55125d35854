//! Reads the resource limits of a service, and reports those that this host cannot enforce.

use crate::plan::WorkerPlan;
pub(crate) use crate::plan::resources::*;
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::util::diagnostic::Report;

impl Resources {
    /// Reads the limits from a service's decoded table.
    #[doc(hidden)]
    pub fn of(settings: &DecodedTable) -> Resources {
        let number = |key| match settings.get(key)? {
            TypedValue::Size(number) | TypedValue::Percent(number) => Some(*number),
            TypedValue::Integer(number) => u64::try_from(*number).ok(),
            _ => None,
        };
        Resources {
            memory_max: number("memory_max"),
            memory_high: number("memory_high"),
            cpu_weight: number("cpu_weight"),
            cpu_quota: number("cpu_quota"),
            tasks_max: number("tasks_max"),
            io_weight: number("io_weight"),
        }
    }
}

/// Reports each limit that this host cannot enforce, and what applies instead.
pub(crate) fn advise(report: &mut Report, settings: &DecodedTable, plan: &WorkerPlan) {
    if Resources::of(settings).is_none() {
        return;
    }

    let mut warn = |key: &str, message: &str| {
        if let Some(span) = settings.span(key)
            && settings.get(key) != Some(&TypedValue::Infinity)
        {
            report.host_problem(span, format!("`{key}`: {message}"));
        }
    };
    match Controller::Memory.home() {
        Home::V2 => {}
        Home::V1(_) => warn(
            "memory_high",
            "this host has the cgroup v1 memory controller: the limit applies only while the whole machine is short of memory (soft limit)",
        ),
        Home::Nowhere => {
            let data = "the memory controller is not available: RLIMIT_DATA applies instead, to each process separately";
            warn("memory_max", data);
            warn(
                "memory_high",
                "the memory controller is not available: the limit is not enforced",
            );
        }
    }

    if *Controller::Cpu.home() == Home::Nowhere {
        warn(
            "cpu_weight",
            "the cpu controller is not available: the limit is not enforced; use `nice` instead",
        );
        warn("cpu_quota", "the cpu controller is not available: the limit is not enforced");
    }
    if *Controller::Pids.home() == Home::Nowhere {
        let instead = if has_non_root_user(plan) {
            "RLIMIT_NPROC applies instead, to all processes of the service's user"
        } else {
            "the limit is not enforced; give the service its own `user` to apply RLIMIT_NPROC"
        };
        warn("tasks_max", &format!("the pids controller is not available: {instead}"));
    }
    if *Controller::Io.home() == Home::Nowhere {
        warn("io_weight", "the io controller is not available: the limit is not enforced");
    }

    for limit in LIMITS.iter().filter(|limit| limit.is_missing()) {
        let name = limit.controller.name();
        let needs = limit.missing_file_advice;
        warn(
            limit.key,
            &format!(
                "the {name} controller of this host does not support this key: the limit is not enforced{needs}"
            ),
        );
    }
}
