//! Reads the sandbox keys of a service, and reports those that this host or this user cannot
//! enforce.

use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::{getegid, geteuid};
use woodward_keeper::rights::{Mounting, capable, mounting};

pub(crate) use crate::plan::sandbox::*;
use crate::plan::{Identity, WorkerPlan, accounts};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::util::diagnostic::Report;
use crate::util::values::nearest;

/// The numbers of the capabilities that woodward itself needs to set up a service.
const SETGID: u8 = 6;
const SETUID: u8 = 7;
const SETPCAP: u8 = 8;

impl Sandbox {
    /// Reads the sandbox from a service's decoded table. The service's `directories` stay writable
    /// under `harden = "strict"`, and `at` resolves a path.
    #[doc(hidden)]
    pub fn of(
        settings: &DecodedTable,
        directories: &[PathBuf],
        at: impl Fn(&str) -> PathBuf,
    ) -> Sandbox {
        let strict = settings.keyword("harden") == Some("strict");
        let set = |key| match settings.get(key) {
            Some(TypedValue::Boolean(boolean)) => *boolean,
            _ => strict,
        };
        let number = |name: &String| {
            CAPABILITIES.iter().position(|known| known == name).and_then(|at| u8::try_from(at).ok())
        };
        let listed =
            settings.strings("capabilities").map(|names| names.iter().filter_map(number).collect());
        Sandbox {
            no_new_privileges: set("no_new_privileges"),
            capabilities: listed.or_else(|| strict.then(Vec::new)),
            private_tmp: set("private_tmp"),
            read_only_paths: settings
                .strings("read_only_paths")
                .unwrap_or_default()
                .iter()
                .map(|path| at(path))
                .collect(),
            strict: strict.then(|| directories.to_vec()),
        }
    }
}

/// Reports unknown capabilities, missing paths, and restrictions that woodward cannot apply on this
/// host or as this user.
pub(crate) fn advise(
    report: &mut Report,
    settings: &DecodedTable,
    plan: &WorkerPlan,
    template: bool,
) {
    if let (Some(TypedValue::Strings(names)), Some(span)) =
        (settings.get("capabilities"), settings.span("capabilities"))
    {
        for name in names.iter().filter(|name| !CAPABILITIES.contains(&name.as_str())) {
            let message = format!("unknown capability \"{name}\"");
            if !report.would_keep(span, &message) {
                continue;
            }

            let near = nearest(
                &format!("CAP_{}", name.to_uppercase().trim_start_matches("CAP_")),
                CAPABILITIES.iter().copied(),
            );
            let hint = near.map(|near| format!("did you mean \"{near}\"?"));
            report.error(span, message).maybe_hint(hint);
        }
    }

    if plan.sandbox.strict.is_some()
        && !plan.sandbox.no_new_privileges
        && let Some(span) = settings.span("no_new_privileges")
    {
        report.error(span, "`harden = \"strict\"` requires `no_new_privileges`");
    }
    if template {
        return;
    }

    let sandbox = &plan.sandbox;
    if let Some(span) = settings.span("read_only_paths") {
        for path in sandbox.read_only_paths.iter().filter(|path| !path.is_absolute()) {
            let message = format!(
                "`read_only_paths`: {} is relative, and there is no working_directory",
                path.display()
            );
            report.error(span, message);
        }
        for path in sandbox.read_only_paths.iter().filter(|path| path.is_absolute()) {
            if crate::tree::checks::advice::lacks(report, span, path, |_| true) {
                report.host_problem(
                    span,
                    format!("read-only path {} does not exist on this host", path.display()),
                );
            }
        }
    }

    if sandbox.private_tmp {
        let hidden = |path: &&PathBuf| {
            ["/tmp", "/var/tmp"].iter().any(|tmp| Path::new(path).starts_with(tmp))
        };
        let key = ["private_tmp", "harden"].into_iter().find_map(|key| settings.span(key));
        let program = plan.command.first().map(PathBuf::from);
        let directories = plan.directories.iter().chain(plan.written_directory()).chain(&program);
        if let (Some(hidden), Some(span)) = (directories.into_iter().find(hidden), key) {
            let message = format!(
                "{} is not visible to {}, because the service has a private /tmp",
                hidden.display(),
                plan.path
            );
            report.warning(span, message);
        }
    }

    let mut warn = |key: &str, message: &str| {
        if let Some(span) = settings.span(key) {
            report.host_problem(span, format!("`{key}`: {message}"));
        }
    };
    check_privileges(&mut warn, plan);

    let number =
        plan.identity.user.as_deref().and_then(|user| user.parse().ok()).filter(|&uid| uid != 0);
    if let (Some(uid), None) = (number, &plan.identity.group)
        && matches!(accounts::user_numbered(uid), Ok(None))
    {
        let message = format!(
            "user {uid} has no passwd entry on this host, so its group is also {uid}, whereas container runtimes use group 0: set `group` explicitly"
        );
        warn("user", &message);
    }
}

/// Returns whether AppArmor denies capabilities in user namespaces, as it does on Ubuntu 24.04.
fn apparmor_restricts_user_namespaces() -> bool {
    let setting = std::fs::read_to_string("/proc/sys/kernel/apparmor_restrict_unprivileged_userns");
    setting.is_ok_and(|value| value.trim() == "1")
}

/// Returns whether the identity needs a user or groups other than those of this process.
fn changes_identity(identity: &Identity) -> bool {
    let number =
        |text: &str, found: io::Result<Option<u32>>| text.parse().ok().or(found.ok().flatten());
    let user = identity.user.as_deref().and_then(|user| {
        number(user, accounts::user(user).map(|found| found.map(|found| found.uid)))
    });
    let group = identity.group.as_deref().and_then(|group| number(group, accounts::group(group)));
    user.is_some_and(|uid| uid != geteuid().as_raw())
        || group.is_some_and(|gid| gid != getegid().as_raw())
        || !identity.supplementary_groups.is_empty()
}

/// Returns whether this kernel's Landlock can restrict truncation, which needs Linux 6.2.
fn landlock_restricts_truncation() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(6), Some(2))
}

/// Reports the restrictions that work differently here, or that prevent the service from starting.
/// Even root may lack privileges in a container.
fn check_privileges(warn: &mut impl FnMut(&str, &str), plan: &WorkerPlan) {
    let sandbox = &plan.sandbox;
    let mounting = if sandbox.needs_mounts() || !sandbox.read_only_paths.is_empty() {
        mounting()
    } else {
        Mounting::Itself
    };

    let grants_capabilities =
        sandbox.capabilities.as_ref().is_some_and(|wanted| !wanted.is_empty());
    match &sandbox.capabilities {
        Some(_) if grants_capabilities && !capable(SETPCAP) => {
            warn(
                "capabilities",
                "only root can grant capabilities: the service cannot be started here",
            );
        }
        Some(wanted) => {
            let missing = wanted.iter().filter(|&&number| !capable(number));
            let missing: Vec<&str> = missing
                .filter_map(|&number| CAPABILITIES.get(usize::from(number)).copied())
                .collect();
            if !missing.is_empty() {
                let missing = missing.join(", ");
                let message =
                    format!("woodward itself lacks {missing}: the service cannot be started here");
                warn("capabilities", &message);
            } else if !capable(SETPCAP) && !sandbox.no_new_privileges {
                warn(
                    "capabilities",
                    "without root the capability bounding set cannot be changed: no_new_privileges applies instead",
                );
            }
        }
        None => {}
    }

    let changes_user = changes_identity(&plan.identity);
    if changes_user && !(capable(SETUID) && capable(SETGID)) {
        let keys = ["user", "group", "supplementary_groups"];
        for key in &keys {
            warn(key, "only root can switch to another user: the service cannot be started here");
        }
    }

    let key = if sandbox.strict.is_some() { "harden" } else { "private_tmp" };
    match mounting {
        Mounting::Itself => {}
        Mounting::Nobody if sandbox.needs_mounts() && apparmor_restricts_user_namespaces() => {
            let message = "mounts need root with CAP_SYS_ADMIN while the sysctl kernel.apparmor_restrict_unprivileged_userns is 1: the service cannot be started here";
            warn(key, message);
        }
        Mounting::Nobody if sandbox.needs_mounts() => {
            warn(
                key,
                "mounts need root with CAP_SYS_ADMIN on this host: the service cannot be started here",
            );
        }
        Mounting::InUserNamespace
            if sandbox.needs_mounts() && grants_capabilities && capable(SETPCAP) =>
        {
            let message = "without CAP_SYS_ADMIN the service runs in a user namespace, where capabilities have no effect: it cannot be started here";
            warn(key, message);
        }
        Mounting::InUserNamespace if sandbox.needs_mounts() && changes_user && capable(SETUID) => {
            let message = "without CAP_SYS_ADMIN the service runs in a user namespace, where it cannot switch `user`: it cannot be started here";
            warn(key, message);
        }
        Mounting::InUserNamespace
            if !sandbox.needs_mounts()
                && !landlock_restricts_truncation()
                && !geteuid().is_root() =>
        {
            let message = "woodward is not root, so it enforces this in a user namespace: no_new_privileges also applies, and files of other users appear to belong to the user `nobody`";
            warn("read_only_paths", message);
        }
        _ if !sandbox.needs_mounts() => {
            let message = "without root this is enforced by Landlock: no_new_privileges also applies, and files created later in the parent directories of these paths are read-only too";
            let more = "; before Linux 6.2, files can still be truncated";
            warn(
                "read_only_paths",
                &format!("{message}{}", if landlock_restricts_truncation() { "" } else { more }),
            );
        }
        _ => {}
    }
}
