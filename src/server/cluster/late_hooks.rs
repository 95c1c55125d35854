//! Runs `after_stop` hooks after the lease has expired.
//!
//! The keeper starts no process of a group without a lease, so these hooks run in a cgroup of their
//! own. Another node may already run the group. The hooks therefore get the old fencing token and,
//! if the group uses the gate, cannot reach other hosts.

use woodward_engine::cluster::Name;
use woodward_host::os::failover::net::Presence;
use woodward_host::os::{ExitStatus, TreeGroup, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::ChildPath;
use woodward_model::plan::container::is_internal_hook;
use woodward_model::plan::mounts::proxy::{cleanup_label, unmount_target};
use woodward_model::plan::mounts::{cleanup_directory, disk_released_by, unmounted_by};
use woodward_model::util::sort::StableSort;
use woodward_runtime::command;
use woodward_runtime::hosts::groups::failed_hooks;
use woodward_runtime::hosts::groups::pending_hooks::PendingHooks;

use super::runner::RunnerContext;

/// Runs all pending hooks of a group, in reverse order of its tree file.
pub(super) async fn run(context: &RunnerContext, group: &Name) {
    let mut pending = PendingHooks::of_group(&context.run, group);
    if pending.is_empty() {
        return;
    }

    let Some(plan) = context.dispatcher.plan_of(group) else { return };
    let position = |hooks: &PendingHooks| {
        let planned = ChildPath::new(&hooks.path).planned();
        plan.workers.iter().position(|worker| worker.path == planned)
    };
    pending.stable_sort_by_key(position);

    let name = format!("+after_stop-{group}");
    let directory = context.os.tree_group(&name);
    let has_gate = plan.failover.as_ref().is_some_and(|failover| failover.gate);

    for mut hooks in pending.into_iter().rev() {
        let worker = position(&hooks).map(|at| &plan.workers[at]);
        let deadline = clock::now() + hooks.timeout();
        while let Some(hook) = hooks.commands.first() {
            let attempt = async {
                let worker = worker.ok_or("not run: the service is no longer in the tree file")?;
                let gate =
                    if has_gate { confine(context, directory.as_ref())? } else { Presence::NONE };
                let (mut program, additions) =
                    hooks.late_program(&format!("{name}/hook"), worker, hook);
                program.working_directory = cleanup_directory(worker);
                let unmounted = Vec::from_iter(unmounted_by(hook));
                let _closed = context.dispatcher.record().close_logs_below(&unmounted).await;

                let timeout = deadline.since(clock::now());
                let ended =
                    command::run_program(&context.os, program, additions, Vec::new(), timeout)
                        .await;
                if let Err(error) = gate.dismiss() {
                    tracing::info!(target: "woodward::cluster::late_hooks", %group, %error, "cannot remove a hook's rules from the nftables gate");
                }
                let ended = ended?;
                if ended.status == ExitStatus::Code(0) { Ok(()) } else { Err(ended.describe()) }
            };

            let result = attempt.await;
            let declared = worker.map_or(&[][..], |worker| &worker.after_stop).iter().enumerate();
            let own = declared
                .filter(|(_, hook)| !is_internal_hook(hook))
                .nth_back(hooks.commands.len() - 1);
            let index = own.map_or(0, |(at, _)| at);

            if let Err(why) = result {
                let failure = format!("{}: {why}", cleanup_label(hook));
                let disk = disk_released_by(hook);
                failed_hooks::record_failure(&context.run, &hooks.path, index, &failure, disk);

                let text = if unmount_target(hook).is_some() {
                    // The hooks of a disk could take the device away from under its file system.
                    hooks.commands.truncate(1);
                    failure
                } else {
                    format!("the after_stop hook {} failed after the lease expired: {why}", hook[0])
                };
                let record = context.dispatcher.record();
                record.note(
                    &hooks.path,
                    hooks.generation,
                    EventKind::HookFailed,
                    woodward_model::util::secrets::hide(&plan.secrets, &text),
                );
                record.flush_events();
            } else {
                failed_hooks::record_success(&context.run, &hooks.path, index);
            }

            hooks.commands.remove(0);
            hooks.save(&context.run);
        }
    }
}

fn confine(context: &RunnerContext, directory: Option<&TreeGroup>) -> Result<Presence, String> {
    let Some(directory) = directory else { return Ok(Presence::NONE) };
    directory.make().map_err(|error| format!("not run: cannot create its cgroup: {error}"))?;
    context.network.confine(directory).map_err(|error| format!("not run: {error}"))
}
