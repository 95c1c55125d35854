//! Keeps an apply from moving services to another directory, and says when going back does.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use woodward_model::plan::{Plan, WorkerPlan};
use woodward_model::tree;
use woodward_model::util::input;
use woodward_model::util::secrets::hide;
use woodward_model::util::values::list_first;

use super::Refused;
use super::proposal::source_of;
use super::{Batch, Proposal, Purpose};
use crate::changes::notice;

/// A note names at most this many services.
const MAX_NAMED: usize = 5;

/// Describes how the working directory of a service changes, if it does.
fn describe_move(old: &WorkerPlan, new: &WorkerPlan) -> Option<String> {
    let name = |directory: &Option<PathBuf>| match directory {
        Some(directory) => directory.display().to_string(),
        None => "the directory of woodward".to_owned(),
    };
    match (&old.working_directory, &new.working_directory) {
        (from, to) if from == to => None,
        (Some(from), Some(to)) if input::is_same_file(from, to) => None,
        (from, to) => Some(format!("{} moves from {} to {}", new.path, name(from), name(to))),
    }
}

impl Batch {
    /// Fails if a file is applied from another directory than its tree runs from, and that would
    /// change a service. It blocks on the file system.
    pub(super) fn check_directories(&self) -> Result<(), Refused> {
        for Proposal { source, options, .. } in self.proposals.iter().filter(|it| it.is_from_disk) {
            if let Some(running) = source_of(&self.earlier, &source.id)
                && running.file != source.file
            {
                let remedy = "make a link to its directory, apply the file through that link, and then move the data, switch the link and apply again";
                tree::moved::check(&running.file, &source.file, options, remedy)
                    .map_err(|failure| Refused::OfTree { tree: source.id.clone(), failure })?;
            }
        }
        Ok(())
    }

    /// Names the services that a rollback or an undo gives another working directory. It blocks on
    /// the file system.
    pub(super) fn announce_moves(&mut self, running: &[Arc<Plan>]) {
        for Proposal { plan, .. } in self.proposals.iter().filter(|it| it.purpose == Purpose::Undo)
        {
            let Some(old) = running.iter().find(|old| old.tree.id == plan.tree.id) else {
                continue;
            };
            let old: HashMap<&str, &WorkerPlan> =
                old.workers.iter().map(|it| (&*it.path, it)).collect();

            let describe = |new: &WorkerPlan| describe_move(old.get(&*new.path)?, new);
            let moves: Vec<String> = plan.workers.iter().filter_map(describe).collect();
            if !moves.is_empty() {
                let text = format!(
                    "going back changes working directories: {}",
                    list_first(&moves, MAX_NAMED)
                );
                self.announcements.push(notice(&plan.tree.id, hide(&plan.secrets, &text)));
            }
        }
    }
}
