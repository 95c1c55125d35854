//! Lists what plain units lose of a tree, beyond the deviations of each service's own settings.

use std::borrow::Cow;

use woodward_engine::spec::{Exhausted, Restart};

use super::{is_service, leaders, start_limit, steps};
use crate::plan::Plan;
use crate::units::native::followers;
use crate::units::native::layout::{Layout, NodeKind};
use crate::units::{Options, service};

/// Something that the tree asks of a service, and that its plain unit does not do.
pub(crate) struct Loss {
    pub path: String,
    pub name: &'static str,
    pub text: String,
}

/// Returns the losses in tree order.
pub(crate) fn find(plan: &Plan, options: &Options) -> Vec<Loss> {
    let layout = Layout::new(plan, options);
    let mut found = Vec::new();

    for (at, node) in layout.nodes.iter().enumerate() {
        let (NodeKind::Worker(spec) | NodeKind::Template(spec)) = node.kind else { continue };
        let Some(worker) = plan.workers.get(spec.key.0 as usize) else { continue };
        let mut add =
            |name, text: &str| found.push(Loss { path: node.path.clone(), name, text: text.to_owned() });

        let is_counted = !node.has_restart_type(Restart::Temporary) && !spec.is_external();
        let is_alone = layout.nodes.len() == 2 && plan.tree.root.exhausted != Exhausted::Reboot;
        if is_counted && !is_alone && node.limit().is_none_or(|limit| limit.exhausted != Exhausted::Park) {
            add(
                "no-escalation",
                "no failure escalates, and each unit has its own start limit, which also counts manual starts until systemctl reset-failed",
            );
        }
        if is_counted && start_limit(&layout, at).is_none() {
            add(
                "no-limit",
                "a service that restarts with another, is lazy or has `retry_after` is restarted without a limit",
            );
        }
        if !leaders(&layout, at).is_empty() {
            add(
                "stop-takes-along",
                "a service stops with those that it restarts with; start the target to bring it back",
            );
        }
        if !node.is_job()
            && steps(&layout, at).any(|step| layout.nodes[step].child.is_some_and(|it| !it.after.is_empty()))
        {
            add("no-waiting", "a service starts, and its crashes count, while a service in `after` is down");
        }
        if !service::files_opened_by_systemd(worker).is_empty() {
            add(
                "log-file",
                "create the log file and its directory yourself, and rotate it with copytruncate",
            );
        }
        if worker
            .environment_files
            .iter()
            .any(|file| file.there && !file.plain || !file.overridden.is_empty())
        {
            add(
                "file-wins",
                "systemd parses an environment file by its own rules, and lets it override `environment`",
            );
        }
        if matches!(service::with_pipes(worker, options), Cow::Owned(_)) {
            add(
                "no-dev-stdout",
                "the service names /dev/stdout or /dev/stderr, which it cannot open under systemd",
            );
        }

        let is_significant =
            |step| layout.supervisor_of(step).is_some_and(|(_, it)| layout.nodes[step].is_significant(it));
        let mut followed = steps(&layout, at).flat_map(|step| followers::followed(&layout, step));
        let ignored = [
            ("`command_on_restart`", worker.command_on_restart.is_some()),
            ("`busy`", worker.busy.is_some()),
            ("`essential`", spec.essential || spec.init),
            ("`significant`", steps(&layout, at).any(is_significant)),
            ("`limit.min_uptime`", node.limit().is_some_and(|limit| limit.min_uptime.is_some())),
            ("a supervisor in `restart_with`", followed.any(|other| !is_service(&layout, other))),
        ];
        for (key, _) in ignored.into_iter().filter(|(_, is_set)| *is_set) {
            add("ignored-key", &format!("{key} has no effect"));
        }
    }
    found
}
