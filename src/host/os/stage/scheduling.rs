//! Sets the CPU scheduling policy and the I/O priority of the service's process.

use std::fs;

use woodward_keeper::image::Step;
use woodward_model::plan::scheduling::{CpuScheduling, IoScheduling};

use super::{Settings, StageError, check};

const IOPRIO_WHO_PROCESS: libc::c_long = 1;
const IOPRIO_CLASS_SHIFT: u32 = 13;

pub(super) fn apply(settings: &Settings) -> Result<(), StageError> {
    if let Some(cpu) = settings.scheduling.cpu {
        set_cpu_policy(cpu, settings)?;
    }
    settings.scheduling.io.map_or(Ok(()), set_io_priority)
}

fn set_cpu_policy(cpu: CpuScheduling, settings: &Settings) -> Result<(), StageError> {
    // Without CAP_SYS_NICE, the service's own `limits.rtprio` decides which priority it may have.
    for &(resource, soft, hard) in &settings.limits {
        if i64::from(resource) == i64::from(libc::RLIMIT_RTPRIO) {
            let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
            // SAFETY: the call reads `limit`.
            check(unsafe { libc::setrlimit(libc::RLIMIT_RTPRIO, &limit) })
                .map_err(StageError::at_step(Step::Limits))?;
        }
    }

    let policy =
        i32::from(cpu.policy) | if cpu.reset_on_fork { libc::SCHED_RESET_ON_FORK } else { 0 };
    let priority = libc::c_int::from(cpu.priority);
    // SAFETY: the call reads one `struct sched_param`, which consists of one `int`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_sched_setscheduler,
            0,
            libc::c_long::from(policy),
            &raw const priority,
        )
    };
    let Err(error) = check(result) else { return Ok(()) };

    let has_no_budget = settings.groups_of_v1.iter().any(|procs| {
        fs::read_to_string(procs.with_file_name("cpu.rt_runtime_us"))
            .is_ok_and(|time| time.trim() == "0")
    });
    let cause = match (cpu.is_real_time(), has_no_budget) {
        (false, _) => "",
        (true, true) => " (with cpu_weight or cpu_quota, its cgroup has no real-time budget)",
        (true, false) => {
            " (it needs CAP_SYS_NICE or limits.rtprio, and a cgroup that allows real-time threads)"
        }
    };
    Err(StageError::custom(format!("cpu_scheduling_policy {}{cause}", cpu.policy_name()))(error))
}

fn set_io_priority(io: IoScheduling) -> Result<(), StageError> {
    let value = (libc::c_long::from(io.class) << IOPRIO_CLASS_SHIFT)
        | libc::c_long::from(io.priority.unwrap_or(0));
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, value) })
        .map_err(StageError::custom(format!("io_scheduling_class {}", io.class_name())))?;
    Ok(())
}
