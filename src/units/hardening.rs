//! What the unit of `woodward run` is forbidden: only what no service below it needs, as they say themselves, because a
//! restriction of the unit holds for everything below.
//!
//! | line | written when every service below says |
//! |---|---|
//! | `NoNewPrivileges=` | `no_new_privileges` |
//! | `CapabilityBoundingSet=` | `capabilities`; with woodward's own |
//! | `ProtectSystem=full`, `ProtectHome=read-only` | `harden = "strict"`, with no `directories` there |
//! | `ProtectKernel*=`, `ProtectClock=`, `ProtectHostname=`, `SystemCallArchitectures=`, `SystemCallFilter=` | `harden = "strict"` |
//!
//! Nothing is forbidden where woodward has more to do than its services: addresses, the gate and fence agents of a group,
//! hooks of the tree.
//!
//! Never: `ProtectControlGroups=` (it makes groups), `PrivateDevices=` and `@mount` (it makes the sandboxes of its
//! services), `ProtectProc=` (it looks at what is not its own), `PrivateTmp=` (services have their own, or share).

use std::collections::BTreeSet;

use std::path::Path;

use super::{Options, Scope, Section, Unit};
use crate::plan::sandbox::CAPABILITIES;
use crate::plan::{Address, Output, Plan, WorkerPlan};

/// What the keeper and the stage before each service need: other users' files and processes, control groups and mounts,
/// limits, addresses of sockets.
const OWN: &[&str] = &[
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

/// Sets of system calls that neither woodward nor a service under `harden = "strict"` may use.
const FORBIDDEN: &str = "~@clock @module @obsolete @raw-io @reboot @swap";

/// Adds the lines.
pub(super) fn lines(unit: &mut Unit, plan: &Plan, options: &Options) {
    let mut set = |key, value: &str, tree_key, rule| unit.set(Section::Service, key, value, tree_key, rule);
    let workers = &plan.workers;
    if workers.is_empty() || plan.failover.is_some() || !plan.before_apply.is_empty() {
        return;
    }
    if workers.iter().all(|worker| worker.sandbox.no_new_privileges) {
        let rule = "no service in the subtree may gain privileges";
        set("NoNewPrivileges", "yes", "no_new_privileges", rule);
    }
    let strict = workers.iter().all(|worker| worker.sandbox.strict.is_some());
    if strict {
        set("SystemCallArchitectures", "native", "harden", "every service in the subtree has this setting");
    }
    // What follows takes privileges or mounts, which a manager of a user has not.
    if options.scope == Scope::User {
        return;
    }
    if workers.iter().all(|worker| worker.sandbox.capabilities.is_some()) {
        let theirs = workers.iter().filter_map(|worker| worker.sandbox.capabilities.as_ref()).flatten();
        let theirs = theirs.filter_map(|number| CAPABILITIES.get(usize::from(*number)).copied());
        let all: BTreeSet<&str> = theirs.chain(OWN.iter().copied()).collect();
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
        workers.iter().flat_map(written).any(|path| above.iter().any(|above| path.starts_with(above)))
    };
    if !writes(&["/usr", "/boot", "/efi", "/etc"]) {
        set("ProtectSystem", "full", "harden", "no service in the subtree has `directories` there");
    }
    if !writes(&["/home", "/root", "/run/user"]) {
        set("ProtectHome", "read-only", "harden", "no service in the subtree has `directories` there");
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
        FORBIDDEN,
        "harden",
        "neither woodward nor any service in the subtree needs this",
    );
    set("SystemCallErrorNumber", "EPERM", "harden", "every service in the subtree has this setting");
}

/// What is written for a service: in its own directories by itself, its log file and its sockets by woodward.
fn written(worker: &WorkerPlan) -> impl Iterator<Item = &Path> {
    let directories = worker.sandbox.strict.iter().flatten().map(|directory| &**directory);
    let log = match &worker.output {
        Output::File { file, .. } => Some(&**file),
        _ => None,
    };
    let sockets = worker.listen.iter().filter_map(|listen| match &listen.address {
        Address::Unix(file) => Some(&**file),
        Address::Stream(_) | Address::Datagram(_) => None,
    });
    directories.chain(log).chain(sockets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    /// Whether the unit of a strict service with these lines may write below /home, and whether anything is forbidden.
    fn check(top: &str, keys: &str, home: bool, free: bool) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        let child = "[[child]]\nid = \"a\"\ncommand = \"true\"\nharden = \"strict\"";
        std::fs::write(&file, format!("id = \"t\"\n{top}\n{child}\n{keys}\n")).unwrap();
        let plan =
            tree::load(&file, &tree::Options::default()).map_err(|errors| format!("{errors:?}")).unwrap().0;
        let mut unit = Unit::new("t.service", "t");
        lines(&mut unit, &plan, &crate::units::tests::options());
        assert_eq!(unit.values(Section::Service, "ProtectHome").count() == 0, home, "{top} {keys}");
        assert_eq!(unit.lines.is_empty(), free, "{top} {keys}");
    }

    #[test]
    fn what_woodward_writes_for_a_service_is_not_forbidden_to_it() {
        check("", "", false, false);
        check("", "directories = [\"/home/a/data\"]", true, false);
        check("", "output = { file = \"/home/a/a.log\" }", true, false);
        check("", "listen = [{ unix = \"/home/a/socket\" }]", true, false);
        check("", "output = { file = \"/var/log/a.log\" }", false, false);
    }

    #[test]
    fn a_tree_with_more_to_do_than_its_services_is_forbidden_nothing() {
        check("before_apply = \"/usr/local/bin/site-check\"", "", true, true);
        check("[failover]\nnodes = [\"a\", \"b\"]", "", true, true);
    }
}
