//! The CPU and I/O scheduling of a service. The names are those of systemd.

use serde::{Deserialize, Serialize};

/// The CPU scheduling policies, with their numbers in `sched_setscheduler(2)`.
const CPU_POLICIES: [(&str, u8); 5] =
    [("other", 0), ("fifo", 1), ("rr", 2), ("batch", 3), ("idle", 5)];
/// The I/O scheduling classes, with their numbers in `ioprio_set(2)`.
const IO_CLASSES: [(&str, u8); 3] = [("realtime", 1), ("best-effort", 2), ("idle", 3)];

/// How Linux schedules a process. What is not set is inherited from woodward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduling {
    pub cpu: Option<CpuScheduling>,
    pub io: Option<IoScheduling>,
}

/// The arguments of `sched_setscheduler(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuScheduling {
    pub policy: u8,
    /// From 1 to 99 for a real-time policy, and 0 for the others.
    pub priority: u8,
    pub reset_on_fork: bool,
}

/// The arguments of `ioprio_set(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoScheduling {
    pub class: u8,
    /// From 0 to 7. The class `idle` has no priorities.
    pub priority: Option<u8>,
}

fn number_of(table: &[(&str, u8)], name: &str) -> Option<u8> {
    table.iter().find(|(known, _)| *known == name).map(|(_, number)| *number)
}

fn name_of(table: &[(&'static str, u8)], number: u8) -> &'static str {
    table.iter().find(|(_, known)| *known == number).map_or("unknown", |(name, _)| name)
}

impl CpuScheduling {
    /// Returns `None` for an unknown policy. Only a real-time policy uses `priority`, whose default
    /// is the lowest one.
    pub fn new(policy: &str, priority: Option<u8>, reset_on_fork: bool) -> Option<CpuScheduling> {
        let priority = if matches!(policy, "fifo" | "rr") { priority.unwrap_or(1) } else { 0 };
        Some(CpuScheduling { policy: number_of(&CPU_POLICIES, policy)?, priority, reset_on_fork })
    }

    pub fn policy_name(self) -> &'static str {
        name_of(&CPU_POLICIES, self.policy)
    }

    pub fn is_real_time(self) -> bool {
        self.priority > 0
    }
}

impl IoScheduling {
    /// Returns `None` for an unknown class. The default priority is 4, as in Linux.
    pub fn new(class: &str, priority: Option<u8>) -> Option<IoScheduling> {
        let priority = (class != "idle").then_some(priority.unwrap_or(4));
        Some(IoScheduling { class: number_of(&IO_CLASSES, class)?, priority })
    }

    pub fn class_name(self) -> &'static str {
        name_of(&IO_CLASSES, self.class)
    }
}

impl super::Identity {
    /// Describes the scheduling keys, as in `CPUs 2-3, fifo priority 50, I/O idle`. Returns `None`
    /// if none is set.
    #[doc(hidden)]
    pub fn describe_scheduling(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.cpu_affinity.is_empty() {
            parts.push(format!(
                "CPUs {}",
                crate::util::values::quantities::show_cpus(&self.cpu_affinity)
            ));
        }
        if let Some(cpu) = self.scheduling.cpu {
            parts.push(match cpu.priority {
                0 => format!("policy {}", cpu.policy_name()),
                priority => format!("{} priority {priority}", cpu.policy_name()),
            });
            if cpu.reset_on_fork {
                parts.push("reset on fork".to_owned());
            }
        }
        if let Some(io) = self.scheduling.io {
            let priority =
                io.priority.map(|priority| format!(" priority {priority}")).unwrap_or_default();
            parts.push(format!("I/O {}{priority}", io.class_name()));
        }
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
