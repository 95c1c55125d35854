//! Reads and checks a child with `kind = "external"`, which runs elsewhere and has no process here.

use std::time::Duration;

use woodward_engine::spec;

use super::health;
use crate::plan::external::External;
use crate::plan::{Check, Health, Output, Probe, WorkerPlan};
use crate::tree::expansion::variables::{Mode, Variables};
use crate::tree::keys::{self, Role};
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;

/// The keys that an external child may have. Those from `user` on apply to an `exec` probe.
const KEYS: &[&str] = &[
    "id",
    "description",
    "runbook",
    "kind",
    "after",
    "optional_after",
    "each",
    "only",
    "enabled",
    "autostart",
    "ready",
    "health",
    "lost_timeout",
    "user",
    "group",
    "supplementary_groups",
    "working_directory",
    "environment",
    "environment_file",
    "pass_environment",
];

/// Checks the keys of an external child. `own` is its table without inherited keys.
pub(crate) fn check(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    path: &str,
    mode: Mode,
) {
    let inner = |table: &str, key: &str| own.get(table).and_then(|value| value.table()?.entry(key));
    let kind = own.entry("kind").map_or(own.span, |entry| entry.value.span);

    if mode == Mode::Template {
        vars.report.error(kind, format!("{path}: a template cannot be external"));
    }
    refuse_process_keys(vars, own, path);
    let ready = own.get("ready").and_then(|value| value.table());
    if !ready.is_some_and(|ready| ready.entries.iter().any(|entry| keys::is_probe(&entry.key))) {
        vars.report
            .error(kind, format!("{path} is external, but has no probe in `ready`"))
            .hint("add ready = { service = \"TREE/CHILD\" } or ready = { tcp = \"HOST:PORT\" }");
    }

    if let Some(entry) = inner("ready", "device") {
        if device(settings).is_some_and(|device| !device.starts_with('/')) {
            vars.report
                .error(entry.value.span, format!("{path}: `ready.device` must be an absolute path"))
                .hint("write a stable name, such as \"/dev/serial/by-id/usb-…\"");
        }
        for entry in ["health", "lost_timeout"].into_iter().filter_map(|key| own.entry(key)) {
            vars.report
                .error(
                    entry.key_span,
                    format!("{path}: `{}` has no effect with `ready.device`", entry.key),
                )
                .hint("remove it: Linux notifies woodward when the device is removed");
        }
        return;
    }

    let Some(service) = inner("ready", "service") else {
        if let Some(entry) = own.entry("lost_timeout") {
            vars.report
                .error(
                    entry.key_span,
                    format!("{path}: `lost_timeout` has no effect without `ready.service`"),
                )
                .hint("remove it, and use `health` to set how soon a failing probe marks the child as down");
        }
        return health::worker(vars, own, settings, false, path);
    };

    if let Some(entry) = own.entry("health") {
        vars.report
            .error(entry.key_span, format!("{path}: `health` has no effect with `ready.service`"))
            .hint("set the health check on the remote service instead; its own host restarts it");
    }
    if let Some(provider) = provider(settings) {
        if !is_path(&provider) {
            vars.report
                .error(service.value.span, format!("{path}: {provider:?} is not the path of a service"))
                .hint("write the path as woodward status shows it on the provider's host, such as \"acs/manager\"");
        } else if provider == path {
            vars.report
                .error(service.value.span, format!("{path} waits for itself"))
                .hint("give this tree a different id than the tree of the remote service");
        }
    }

    let without_etcd = if !cfg!(feature = "full") {
        "the small build"
    } else if vars.is_embedded {
        "a program that embeds woodward"
    } else {
        return;
    };
    vars.report
        .error(
            service.key_span,
            format!("{path}: `ready.service` needs etcd, which {without_etcd} does not support"),
        )
        .hint("run the tree with the full build of woodward, or use a probe such as tcp or http");
}

/// Reports the keys that apply only to a child with a process on this host.
fn refuse_process_keys(vars: &mut Variables, own: &Table, path: &str) {
    for entry in
        own.entries.iter().filter(|entry| keys::find(keys::AT_WORKER, &entry.key).is_some())
    {
        if !KEYS.contains(&&*entry.key) {
            vars.report
                .error(
                    entry.key_span,
                    format!("{path}: `{}` does not apply to an external child", entry.key),
                )
                .hint("remove it: an external child has no process on this host");
        }
    }

    let probes = keys::of_service().filter(|key| key.key.role == Role::NeedsProcess);
    for key in probes
        .chain(["health.shutdown", "health.memory"].into_iter().filter_map(keys::find_of_service))
    {
        if let Some(entry) = own.entry_of(key) {
            vars.report
                .error(
                    entry.key_span,
                    format!("{path}: `{key}` does not apply to an external child"),
                )
                .hint("remove it: an external child has no process on this host");
        }
    }
    if let Some(entry) = own.get("ready").and_then(|ready| ready.table()?.entry("within")) {
        vars.report
            .error(
                entry.key_span,
                format!("{path}: `ready.within` does not apply to an external child"),
            )
            .hint("remove it: an external child is waited for without a time limit");
    }
}

/// Reports the keys that only an external child may have.
pub(crate) fn check_absent(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let service = settings.table("ready").and_then(|ready| ready.span("service"));
    let lost_timeout = own.entry("lost_timeout").map(|entry| entry.key_span);
    let device = settings.table("ready").and_then(|ready| ready.span("device"));
    for (key, span) in
        [("ready.service", service), ("ready.device", device), ("lost_timeout", lost_timeout)]
    {
        if let Some(span) = span {
            vars.report
                .error(span, format!("{path}: `{key}` is for external children only"))
                .hint("move it to a child with kind = \"external\" and no command, and start this service after that child");
        }
    }
}

fn provider(settings: &DecodedTable) -> Option<String> {
    settings.table("ready")?.text("service")
}

fn device(settings: &DecodedTable) -> Option<String> {
    settings.table("ready")?.text("device")
}

/// Returns whether `text` consists of IDs that are joined by slashes. It becomes part of a key in
/// etcd.
fn is_path(text: &str) -> bool {
    let is_id = |id: &str| {
        !id.is_empty() && id.chars().all(|c| c.is_ascii_alphanumeric() || "_.:@-".contains(c))
    };
    text.len() <= 1024 && text.split('/').all(is_id)
}

/// Reduces the plan of a service to what an external child uses.
pub(crate) fn plan(whole: WorkerPlan, settings: &DecodedTable) -> WorkerPlan {
    let external = External {
        provider: provider(settings),
        lost_timeout: settings.duration("lost_timeout"),
        device: device(settings),
    };

    // Without a health check, nothing would notice that the external service has gone.
    let repeated =
        whole.ready.clone().filter(|probe| probe.repeats() && settings.get("health").is_none());
    let mut probe_options = whole.probe_options;
    if let Some(options) = &mut probe_options
        && repeated.is_some()
    {
        options.repeat_ready_as_health();
    }
    let health = whole.health.or_else(|| repeated.map(health::with_defaults));

    let plan = WorkerPlan {
        path: whole.path,
        description: whole.description,
        external: Some(Box::new(external)),
        output: Output::Null,
        ready: whole.ready,
        health,
        probe_options,
        ..WorkerPlan::default()
    };
    if !runs_commands(&plan) {
        return plan;
    }

    WorkerPlan {
        identity: whole.identity,
        working_directory: whole.working_directory,
        has_default_directory: whole.has_default_directory,
        tree_directory: whole.tree_directory,
        environment: whole.environment,
        environment_files: whole.environment_files,
        environment_refusal: whole.environment_refusal,
        secret_names: whole.secret_names,
        passes: whole.passes,
        ..plan
    }
}

fn runs_commands(plan: &WorkerPlan) -> bool {
    matches!(plan.ready, Some(Probe::Exec(_)))
        || matches!(plan.health, Some(Health { check: Check::Probe(Probe::Exec(_)), .. }))
}

/// Warns if a child that has inherited `harden` runs a command. Its own `harden` is an error
/// already.
pub(crate) fn warn_about_sandbox(vars: &mut Variables, own: &Table, plan: &WorkerPlan) {
    if runs_commands(plan) && own.entry("harden").is_none() {
        let span = own.entry("kind").map_or(own.span, |entry| entry.value.span);
        let message = format!(
            "{}: `defaults.harden` does not apply to an external child, so its `exec` probe runs without a sandbox",
            plan.path
        );
        vars.report.warning(span, message).hint(
            "use a probe such as tcp or http, or move `harden` from `defaults` to the services",
        );
    }
}

/// Turns the specification of a service into that of an external child.
pub(crate) fn specification(child: spec::Child) -> spec::Child {
    let spec::Kind::Worker(worker) = child.kind else { return child };
    let external = spec::Worker::external(worker.key, worker.ready.settle);
    spec::Child {
        restart: spec::Restart::Permanent,
        shutdown: spec::Shutdown::Time(Duration::from_secs(1)),
        backoff: None,
        kind: spec::Kind::Worker(spec::Worker { manual: worker.manual, ..external }),
        ..child
    }
}
