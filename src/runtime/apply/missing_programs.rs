//! Refuses a change that would stop a service of a failover group for a program that this host lacks. The
//! failed start could move the whole group, with all its other services.

use std::path::Path;

use super::Batch;
use crate::plan::programs::{self, DEFAULT_PATH};
use crate::plan::{Plan, WorkerPlan, diff};
use crate::record::view::State;
use crate::runtime::Handle;
use crate::util::input::hang;
use crate::util::report::{Code, Failure};

impl Batch {
    /// Fails if a running service would be replaced by one that cannot start. It blocks on the file system.
    pub(super) fn check_programs(&self, handle: &Handle) -> Result<(), Failure> {
        let proposed = self.proposals.iter().filter(|it| it.is_from_disk).map(|it| &it.plan);

        for new in proposed.filter(|plan| plan.failover.is_some() && !may_install_programs(plan)) {
            let Some(old) = handle.plans().into_iter().find(|old| old.tree.id == new.tree.id) else {
                continue;
            };
            let view = handle.states();
            let is_replaced = |worker: &&WorkerPlan| {
                old.workers.iter().any(|old| old.path == worker.path && !diff::worker(old, worker).is_empty())
                    && view.rows().any(|row| row.path == worker.path && row.state == State::Up)
            };

            let Some(worker) = new.workers.iter().filter(is_replaced).find(|it| lacks_program(it)) else {
                continue;
            };
            let message = format!(
                "cannot apply: the program {} of {} was not found on this host; nothing was changed",
                worker.command[0], worker.path
            );
            return Err(Failure::new(Code::Config, message)
                .hint("install the program on every node of the group, or name it in `files` so that apply -H copies it"));
        }

        Ok(())
    }
}

/// Returns whether something runs before the services that could provide their programs.
fn may_install_programs(plan: &Plan) -> bool {
    !plan.before_apply.is_empty()
        || plan.workers.iter().any(|worker| worker.oneshot && worker.schedule.is_none())
}

fn lacks_program(worker: &WorkerPlan) -> bool {
    let is_plain = worker.before_start.is_empty() && worker.unit.is_none() && worker.container.is_none();
    let Some(program) = worker.command.first().filter(|_| is_plain) else { return false };

    let path =
        worker.environment.iter().find(|(name, _)| name == "PATH").map_or(DEFAULT_PATH, |(_, path)| path);
    let base = worker.working_directory.as_deref().unwrap_or(Path::new(""));
    matches!(programs::search_with(program, path, base, None, hang::stat), Ok(Err(_)))
}
