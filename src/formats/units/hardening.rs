//! Hardens the unit that runs `woodward run`. A restriction on this unit applies to every service
//! below it, so it is added only if all those services already have it.
//!
//! | line | written when every service sets |
//! |---|---|
//! | `NoNewPrivileges=` | `no_new_privileges` |
//! | `CapabilityBoundingSet=` | `capabilities` (woodward's own are added) |
//! | `ProtectSystem=full`, `ProtectHome=read-only` | `harden = "strict"`, and writes nothing there |
//! | `ProtectKernel*=`, `ProtectClock=`, `ProtectHostname=`, `SystemCallArchitectures=`, `SystemCallFilter=` | `harden = "strict"` |
//!
//! Nothing is restricted if woodward needs more than its services do: for the addresses, gate and
//! fence agents of a failover group, or for the tree's own hooks.
//!
//! Neither is a user's unit. A user's `sendmail` needs its setuid or setgid bit, which
//! `NoNewPrivileges=` disables. Under a user manager, the other lines imply that setting or need
//! privileges.
//!
//! These are never used:
//!
//! * `ProtectControlGroups=`, because woodward creates cgroups.
//! * `PrivateDevices=` and a filter on `@mount`, because it builds its services' sandboxes.
//! * `ProtectProc=`, because it inspects other users' processes.
//! * `PrivateTmp=`, because each service chooses whether to share /tmp.

use std::collections::BTreeSet;

use std::path::Path;

use woodward_model::plan::sandbox::CAPABILITIES;
use woodward_model::plan::{Address, Output, Plan, WorkerPlan};

use super::{Options, Scope, Section, Unit};

/// The capabilities that the keeper and the sandbox setup need: for other users' files and
/// processes, cgroups, mounts, limits and privileged ports.
const OWN_CAPABILITIES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_ADMIN",
    "CAP_SYS_CHROOT",
    "CAP_SYS_NICE",
    "CAP_SYS_PTRACE",
    "CAP_SYS_RESOURCE",
];

/// The system call sets that neither woodward nor a service with `harden = "strict"` may use.
const FORBIDDEN_SYSCALLS: &str = "~@clock @module @obsolete @raw-io @reboot @swap";

/// Adds the hardening lines to the unit.
pub(super) fn add_lines(unit: &mut Unit, plan: &Plan, options: &Options) {
    let mut set =
        |key, value: &str, tree_key, rule| unit.set(Section::Service, key, value, tree_key, rule);
    let workers = &plan.workers;
    if workers.is_empty() || plan.failover.is_some() || !plan.before_apply.is_empty() {
        return;
    }
    if options.scope == Scope::User {
        return;
    }

    if workers.iter().all(|worker| worker.sandbox.no_new_privileges) {
        let rule = "no service in the subtree may gain privileges";
        set("NoNewPrivileges", "yes", "no_new_privileges", rule);
    }
    let strict = workers.iter().all(|worker| worker.sandbox.strict.is_some());
    if strict {
        set(
            "SystemCallArchitectures",
            "native",
            "harden",
            "every service in the subtree has this setting",
        );
    }

    if workers.iter().all(|worker| worker.sandbox.capabilities.is_some()) {
        let numbers =
            workers.iter().filter_map(|worker| worker.sandbox.capabilities.as_ref()).flatten();
        let of_services =
            numbers.filter_map(|number| CAPABILITIES.get(usize::from(*number)).copied());
        let all: BTreeSet<&str> = of_services.chain(OWN_CAPABILITIES.iter().copied()).collect();
        let all = all.into_iter().collect::<Vec<_>>().join(" ");
        set(
            "CapabilityBoundingSet",
            &all,
            "capabilities",
            "the capabilities of woodward and of all services in the subtree",
        );
    }

    if !strict {
        return;
    }
    let writes = |above: &[&str]| {
        workers
            .iter()
            .flat_map(written_paths)
            .any(|path| above.iter().any(|above| path.starts_with(above)))
    };
    if !writes(&["/usr", "/boot", "/efi", "/etc"]) {
        set(
            "ProtectSystem",
            "full",
            "harden",
            "no service in the subtree writes to /usr, /boot, /efi or /etc",
        );
    }
    if !writes(&["/home", "/root", "/run/user"]) {
        set(
            "ProtectHome",
            "read-only",
            "harden",
            "no service in the subtree writes to /home, /root or /run/user",
        );
    }

    for key in [
        "ProtectKernelTunables",
        "ProtectKernelModules",
        "ProtectKernelLogs",
        "ProtectClock",
        "ProtectHostname",
    ] {
        set(key, "yes", "harden", "every service in the subtree has this setting");
    }
    set(
        "SystemCallFilter",
        FORBIDDEN_SYSCALLS,
        "harden",
        "neither woodward nor any service in the subtree needs these system calls",
    );
    set(
        "SystemCallErrorNumber",
        "EPERM",
        "harden",
        "every service in the subtree has this setting",
    );
}

/// Returns the paths written for a service: its own directories, and the log file and Unix sockets
/// that woodward creates for it.
fn written_paths(worker: &WorkerPlan) -> impl Iterator<Item = &Path> {
    let directories = worker.sandbox.strict.iter().flatten().map(|directory| &**directory);
    let log = worker.outputs().filter_map(|output| match output {
        Output::File { file, .. } => Some(&**file),
        _ => None,
    });
    let sockets = worker.listen.iter().filter_map(|listen| match &listen.address {
        Address::Unix(file) => Some(&**file),
        Address::Stream(_) | Address::Datagram(_) => None,
    });
    directories.chain(log).chain(sockets)
}

#[cfg(test)]
mod tests {
    use woodward_model::tree;

    use super::*;

    /// Renders a strict service with these keys. Checks whether /home stays writable (`home`) and
    /// whether the unit has no restrictions at all (`free`).
    fn check(top: &str, keys: &str, home: bool, free: bool) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        let child = "[[child]]\nid = \"a\"\ncommand = \"true\"\nharden = \"strict\"";
        std::fs::write(&file, format!("id = \"t\"\n{top}\n{child}\n{keys}\n")).unwrap();
        let plan = tree::load(&file, &tree::Options::default())
            .map_err(|errors| format!("{errors:?}"))
            .unwrap()
            .0;
        let mut unit = Unit::new("t.service", "t");
        add_lines(&mut unit, &plan, &crate::units::tests::options());
        assert_eq!(unit.values(Section::Service, "ProtectHome").count() == 0, home, "{top} {keys}");
        assert_eq!(unit.lines.is_empty(), free, "{top} {keys}");
    }

    #[test]
    fn paths_written_for_a_service_stay_writable() {
        check("", "", false, false);
        check("", "directories = [\"/home/a/data\"]", true, false);
        check("", "output = { file = \"/home/a/a.log\" }", true, false);
        check("", "listen = [{ unix = \"/home/a/socket\" }]", true, false);
        check("", "output = { file = \"/var/log/a.log\" }", false, false);
    }

    #[test]
    fn a_tree_with_hooks_or_failover_is_not_restricted() {
        check("before_apply = \"/usr/local/bin/site-check\"", "", true, true);
        check("[failover]\nnodes = [\"a\", \"b\"]", "", true, true);
    }
}
