//! Writes a service's user, groups, priorities, resource limits and working directory.

use std::path::Path;

use woodward_model::plan::Resource;
use woodward_model::util::values::quantities::show_cpus;

use super::Writer;
use super::command::overlaps_directories;
use crate::units::{Scope, escape};

impl Writer<'_> {
    pub(super) fn add_identity(&mut self) {
        let identity = &self.plan.identity;
        if let Some(user) = &identity.user
            && !self.omit_in_user_scope("user")
        {
            self.set(
                "User",
                escape::specifiers(user),
                "user",
                "The user that the service runs as, with that user's groups.",
            );
        }
        if let Some(group) = &identity.group
            && !self.omit_in_user_scope("group")
        {
            self.set(
                "Group",
                escape::specifiers(group),
                "group",
                "Replaces the user's primary group.",
            );
        }
        let groups = &identity.supplementary_groups;
        if !groups.is_empty() && !self.omit_in_user_scope("supplementary_groups") {
            let words = escape::words(groups.iter().map(String::as_str));
            self.set("SupplementaryGroups", words, "supplementary_groups", "Supplementary groups.");
        }

        if let Some(umask) = identity.umask {
            self.set("UMask", format!("{umask:04o}"), "umask", "The file mode creation mask.");
        }
        if let Some(nice) = identity.nice
            && (nice >= 0 || !self.omit_in_user_scope("nice"))
        {
            self.set("Nice", nice.to_string(), "nice", "Scheduling priority.");
        }
        if !identity.cpu_affinity.is_empty() {
            let cpus = show_cpus(&identity.cpu_affinity);
            self.set("CPUAffinity", cpus, "cpu_affinity", "The CPUs on which the service may run.");
        }
        self.add_scheduling();

        if let Some(oom) = identity.oom_score_adjust
            && (oom >= 0 || !self.omit_in_user_scope("oom_score_adjust"))
        {
            self.set(
                "OOMScoreAdjust",
                oom.to_string(),
                "oom_score_adjust",
                "Adjusts which process the OOM killer chooses first.",
            );
        }

        for (resource, soft, hard) in &identity.limits {
            let one = |number: u64| {
                if number == u64::MAX { "infinity".to_owned() } else { number.to_string() }
            };
            let value =
                if soft == hard { one(*soft) } else { format!("{}:{}", one(*soft), one(*hard)) };
            self.set(
                rlimit_key(*resource),
                value,
                "limits",
                "A resource limit (see setrlimit(2)), as one value or as SOFT:HARD.",
            );
        }

        if let Some(directory) = &self.plan.working_directory {
            let value = self.absolute(directory);
            let made = overlaps_directories(&self.plan.directories, directory);
            let (may_miss, rule) = if made {
                ("-", "The directory may be missing until ExecStartPre= creates it.")
            } else if self.plan.has_default_directory {
                ("-", "The directory of the tree file, if the service can enter it.")
            } else {
                ("", "The working directory.")
            };
            self.set("WorkingDirectory", format!("{may_miss}{value}"), "working_directory", rule);
        }
    }

    /// Writes the CPU and I/O scheduling. A user manager gets these lines too, because it fails the
    /// start if Linux refuses them.
    fn add_scheduling(&mut self) {
        let scheduling = self.plan.identity.scheduling;
        if let Some(cpu) = scheduling.cpu {
            self.set(
                "CPUSchedulingPolicy",
                cpu.policy_name(),
                "cpu_scheduling_policy",
                "The CPU scheduling policy.",
            );
            if cpu.is_real_time() {
                let rule = "The real-time priority.";
                self.set(
                    "CPUSchedulingPriority",
                    cpu.priority.to_string(),
                    "cpu_scheduling_priority",
                    rule,
                );
            }
            if cpu.reset_on_fork {
                let rule = "New processes and threads do not inherit a real-time policy.";
                self.set("CPUSchedulingResetOnFork", "yes", "cpu_scheduling_reset_on_fork", rule);
            }
        }

        if let Some(io) = scheduling.io {
            self.set(
                "IOSchedulingClass",
                io.class_name(),
                "io_scheduling_class",
                "The I/O scheduling class.",
            );
            if let Some(priority) = io.priority {
                let rule = "The I/O priority within the class.";
                self.set(
                    "IOSchedulingPriority",
                    priority.to_string(),
                    "io_scheduling_priority",
                    rule,
                );
            }
        }
    }

    /// Returns a path as an escaped absolute path. A relative path starts at the manager's working
    /// directory: `/` for the system, and the home directory for a user.
    pub(super) fn absolute(&self, path: &Path) -> String {
        let text = escape::specifiers(&path.display().to_string());
        match self.options.scope {
            _ if path.is_absolute() => text,
            Scope::System => format!("/{text}"),
            Scope::User => format!("%h/{text}"),
        }
    }
}

fn rlimit_key(resource: Resource) -> &'static str {
    match resource {
        Resource::As => "LimitAS",
        Resource::Core => "LimitCORE",
        Resource::Cpu => "LimitCPU",
        Resource::Data => "LimitDATA",
        Resource::Fsize => "LimitFSIZE",
        Resource::Locks => "LimitLOCKS",
        Resource::Memlock => "LimitMEMLOCK",
        Resource::Msgqueue => "LimitMSGQUEUE",
        Resource::Nice => "LimitNICE",
        Resource::Nofile => "LimitNOFILE",
        Resource::Nproc => "LimitNPROC",
        Resource::Rss => "LimitRSS",
        Resource::Rtprio => "LimitRTPRIO",
        Resource::Rttime => "LimitRTTIME",
        Resource::Sigpending => "LimitSIGPENDING",
        Resource::Stack => "LimitSTACK",
    }
}
