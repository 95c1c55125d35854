//! Keeps an apply from moving services to another directory, and says when going back does.

use std::collections::HashMap;
use std::sync::Arc;

use super::proposal::source_of;
use super::{Batch, Proposal, Purpose};
use crate::plan::{Plan, WorkerPlan};
use crate::runtime::changes::{Refusal, notice};
use crate::tree;
use crate::util::secrets::hide;
use crate::util::values::list_first;

/// A note names at most this many services.
const MAX_NAMED: usize = 5;

fn directory_of(worker: &WorkerPlan) -> String {
    match &worker.working_directory {
        Some(directory) => directory.display().to_string(),
        None => "that of woodward".to_owned(),
    }
}

impl Batch {
    /// Fails if a file is applied from another directory than its tree runs from, and that would
    /// change a service. It blocks on the file system.
    pub(super) fn check_directories(&self) -> Result<(), Refusal> {
        for Proposal { source, options, .. } in self.proposals.iter().filter(|it| it.is_from_disk) {
            if let Some(running) = source_of(&self.earlier, &source.id)
                && running.file != source.file
            {
                let remedy = "shut it down, move its data, and run the new file";
                tree::moved::check(&running.file, &source.file, options, remedy)
                    .map_err(|failure| Refusal::from(failure).of_tree(&source.id))?;
            }
        }
        Ok(())
    }

    /// Names the services that a rollback or an undo gives another working directory.
    pub(super) fn announce_moves(&mut self, running: &[Arc<Plan>]) {
        for Proposal { plan, .. } in self.proposals.iter().filter(|it| it.purpose == Purpose::Undo)
        {
            let Some(old) = running.iter().find(|old| old.tree.id == plan.tree.id) else {
                continue;
            };
            let old: HashMap<&str, &WorkerPlan> =
                old.workers.iter().map(|it| (&*it.path, it)).collect();

            let describe = |new: &WorkerPlan| {
                let [from, to] = [*old.get(&*new.path)?, new].map(directory_of);
                (from != to).then(|| format!("{} from {from} to {to}", new.path))
            };
            let moves: Vec<String> = plan.workers.iter().filter_map(describe).collect();
            if !moves.is_empty() {
                let text = format!(
                    "going back changes the working directory of {}",
                    list_first(&moves, MAX_NAMED)
                );
                self.announcements.push(notice(&plan.tree.id, hide(&plan.secrets, &text)));
            }
        }
    }
}
