//! Writes a service's resource limits and sandbox.

use woodward_model::plan::sandbox::CAPABILITIES;

use super::Writer;
use crate::units::{Scope, escape};

/// The restrictions of `harden = "strict"` that have no tree key of their own. This list must match
/// the list in `woodward help harden`.
const STRICT: &[(&str, &str, &str)] = &[
    ("ProtectSystem", "strict", "Everything except the service's own directories is read-only."),
    ("ProtectHome", "read-only", "Home directories are read-only."),
    ("ProtectControlGroups", "yes", "The cgroup file system is read-only."),
    ("PrivateDevices", "yes", "Hardware devices are not accessible."),
    ("ProtectKernelTunables", "yes", "Kernel tunables are read-only."),
    ("ProtectKernelModules", "yes", "The service cannot load kernel modules."),
    ("ProtectKernelLogs", "yes", "The service cannot read the kernel log."),
    ("ProtectClock", "yes", "The service cannot set the clock."),
    ("SystemCallArchitectures", "native", "System calls of another architecture kill the service."),
    (
        "SystemCallFilter",
        "~@clock @module @mount @reboot @swap @debug @raw-io @keyring @obsolete",
        "Blocks system calls that change the host or inspect other processes.",
    ),
    ("SystemCallErrorNumber", "EPERM", "Blocked system calls fail instead of killing the service."),
];

/// Further restrictions that only systemd adds. They matter mostly to a service that has
/// capabilities, and are reported as `harden-extras`.
const STRICT_EXTRAS: &[(&str, &str, &str)] = &[
    ("PrivateMounts", "yes", "The service's mounts are not visible to other processes."),
    ("ProtectHostname", "yes", "The service cannot change the hostname."),
    ("ProtectProc", "invisible", "Processes of other users are hidden."),
    (
        "RestrictNamespaces",
        "yes",
        "The service cannot create namespaces, which could give it more privileges.",
    ),
    ("RestrictRealtime", "yes", "The service cannot use real-time scheduling."),
    ("RestrictSUIDSGID", "yes", "The service cannot create setuid or setgid files."),
    (
        "RestrictAddressFamilies",
        "AF_UNIX AF_INET AF_INET6 AF_NETLINK",
        "Only the common address families are allowed.",
    ),
    ("LockPersonality", "yes", "The service cannot change its execution domain (personality)."),
    ("SystemCallFilter", "~@cpu-emulation", "Blocks the system calls that 16-bit programs use."),
];

impl Writer<'_> {
    pub(super) fn add_resources(&mut self) {
        if self.plan.container.is_some() {
            let rule = "The container runtime creates a cgroup below the unit's cgroup.";
            self.set("Delegate", "yes", "container", rule);
        }

        let resources = &self.plan.cgroup_limits();
        if let Some(bytes) = resources.memory_max {
            let rule = "Above this limit, the kernel kills a process.";
            self.set("MemoryMax", bytes.to_string(), "memory_max", rule);
        }
        if let Some(bytes) = resources.memory_high {
            self.set(
                "MemoryHigh",
                bytes.to_string(),
                "memory_high",
                "Above this limit, the service is throttled.",
            );
        }

        if let Some(weight) = resources.cpu_weight {
            self.set(
                "CPUWeight",
                weight.to_string(),
                "cpu_weight",
                "Share of CPU time under load.",
            );
        }
        if let Some(percent) = resources.cpu_quota {
            self.set(
                "CPUQuota",
                format!("{percent}%"),
                "cpu_quota",
                "Maximum CPU time, as a percentage of one CPU.",
            );
        }

        let tasks =
            resources.tasks_max.map_or_else(|| "infinity".to_owned(), |most| most.to_string());
        self.set(
            "TasksMax",
            tasks,
            "tasks_max",
            "Limits processes and threads. systemd's default limit is not applied.",
        );
        if let Some(weight) = resources.io_weight {
            self.set("IOWeight", weight.to_string(), "io_weight", "Share of disk I/O under load.");
        }

        let rule = "An OOM kill of one process does not stop the service. If it is the main process, the service has crashed.";
        self.set("OOMPolicy", "continue", "", rule);
        self.set(
            "IgnoreSIGPIPE",
            "no",
            "",
            "SIGPIPE has its default action, as for any other program.",
        );
    }

    pub(super) fn add_sandbox(&mut self) {
        let sandbox = &self.plan.sandbox;
        if sandbox.no_new_privileges {
            let rule = "Programs that the service executes cannot gain privileges.";
            self.set("NoNewPrivileges", "yes", "no_new_privileges", rule);
        }

        if let Some(numbers) = &sandbox.capabilities
            && !(self.options.scope == Scope::User
                && numbers.is_empty()
                && sandbox.no_new_privileges)
            && !self.omit_in_user_scope("capabilities")
        {
            let known = numbers.iter().filter_map(|number| CAPABILITIES.get(usize::from(*number)));
            let names = known.copied().collect::<Vec<_>>().join(" ");
            let rule = "The only capabilities that the service can have.";
            self.set("CapabilityBoundingSet", names.clone(), "capabilities", rule);
            let user = self.plan.identity.user.as_deref();
            if !names.is_empty() && user.is_some_and(|user| !matches!(user, "root" | "0")) {
                self.set(
                    "AmbientCapabilities",
                    names,
                    "capabilities",
                    "Grants the capabilities although the service does not run as root.",
                );
            }
        }

        if sandbox.private_tmp {
            self.set(
                "PrivateTmp",
                "yes",
                "private_tmp",
                "A private /tmp and /var/tmp, empty at each start.",
            );
        }

        if let Some(writable) = &sandbox.strict {
            for (key, value, rule) in STRICT {
                self.set(key, *value, "harden", rule);
            }
            if self.options.scope == Scope::System {
                for (key, value, rule) in STRICT_EXTRAS {
                    self.set(key, *value, "harden", rule);
                }
            }
            if !writable.is_empty() {
                // The `-` prefix is needed because the directory does not exist yet when the
                // command that creates it runs.
                let paths: Vec<String> =
                    writable.iter().map(|path| format!("-{}", path.display())).collect();
                let words = escape::words(paths.iter().map(String::as_str));
                self.set("ReadWritePaths", words, "directories", "Paths that remain writable.");
            }
        }

        if !sandbox.read_only_paths.is_empty() {
            let paths: Vec<String> =
                sandbox.read_only_paths.iter().map(|path| path.display().to_string()).collect();
            let words = escape::words(paths.iter().map(String::as_str));
            self.set(
                "ReadOnlyPaths",
                words,
                "read_only_paths",
                "These paths are read-only and must exist.",
            );
        }
    }
}
