//! Refuses a change after which the next start would fail.

use std::collections::BTreeMap;

use woodward_model::tree::syntax::head;
use woodward_model::tree::{self, Options};
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::encoding::to_path;

use super::proposal::source_of;
use super::{Batch, Proposal};
use crate::recovery::applied::{Source, StartCommand};
use crate::recovery::boot::{InvalidTree, NextStart};
use crate::saved::Saved;

impl Batch {
    /// Fails if a tree would be invalid at the next start because of this change. It blocks on the
    /// file system.
    pub(super) fn check_next_start(&self, saved: &Saved) -> Result<(), Failure> {
        let Some(command) = self.earlier.start_command() else { return Ok(()) };
        let saves_limits = self.limits.as_ref().is_some_and(|set| set.save);
        let from_disk = || self.proposals.iter().filter(|proposal| proposal.is_from_disk);
        if !saves_limits && self.terms.saving.is_empty() && from_disk().next().is_none() {
            return Ok(());
        }
        for proposal in from_disk() {
            self.check_not_included(proposal, command)?;
        }

        let mut next = NextStart::new(&self.earlier, saved);
        for Proposal { source, overrides, .. } in &self.proposals {
            next.variables.insert(source.id.clone(), self.terms.saving.clone());
            if saves_limits && let Some(Some(layer)) = overrides {
                next.limits.insert(source.file.clone(), layer.clone());
            }
        }
        if self.is_what_starts(&next, command) {
            return Ok(());
        }

        // A start that would fail even without this change must not block a deploy. It gets a note
        // instead.
        let mut invalid = next.invalid_trees();
        if !invalid.is_empty() {
            let before = NextStart::new(&self.earlier, saved).invalid_trees();
            invalid.retain(|tree| {
                from_disk().any(|it| {
                    it.source.file == tree.file && self.started_before_edit(&it.source.id, saved)
                }) || before.iter().all(|other| other.file != tree.file)
            });
        }
        let Some(InvalidTree { id, file, error, .. }) = invalid.first() else { return Ok(()) };

        let message = format!(
            "cannot apply: the next start of {id} would fail: {error}; nothing was changed"
        );
        Err(Failure::new(Code::Config, message).hint(format!(
            "the next start reads {} with the variables of woodward run and those saved with --save; fix that file, or change the saved variables with --var --save or --unset",
            file.display()
        )))
    }

    /// Returns whether the running files of a tree are valid with the variables of the next start.
    fn started_before_edit(&self, tree: &str, saved: &Saved) -> bool {
        let vars = NextStart::new(&self.earlier, saved).variables_of(tree);
        let options = Options { vars, ..self.earlier.options_as_seen() };
        source_of(&self.earlier, tree)
            .is_none_or(|source| tree::load(&source.file, &options).is_ok())
    }

    /// Returns whether the next start would read what has just been validated, so that a large tree
    /// need not be read again.
    fn is_what_starts(&self, next: &NextStart<'_>, command: &StartCommand) -> bool {
        let has_same_variables = |source: &Source| {
            BTreeMap::from_iter(next.variables_of(&source.id))
                == BTreeMap::from_iter(source.vars.clone())
        };
        let mut others =
            self.earlier.sources().iter().filter(|it| self.trees().all(|tree| *tree != it.id));

        others.all(has_same_variables)
            && self.proposals.iter().all(|Proposal { source, is_from_disk, .. }| {
                *is_from_disk && has_same_variables(source) && command.reads(&source.file)
            })
    }

    /// Fails if the file is a part of the running tree with the same ID. Applying it would move
    /// every service to another path, which restarts it, and only until the next start.
    fn check_not_included(
        &self,
        proposal: &Proposal,
        command: &StartCommand,
    ) -> Result<(), Failure> {
        let Source { id, file, .. } = &proposal.source;
        let Some(running) = source_of(&self.earlier, id).filter(|it| it.file != *file) else {
            return Ok(());
        };
        let target = input::resolved(file);
        if !command.reads(&running.file)
            || input::resolved(&head::follow_pointer(&running.file)) == target
        {
            return Ok(());
        }

        let options = Options { vars: running.vars.clone(), ..self.earlier.options() };
        // The tree is loaded only to learn which files it reads.
        let _ = tree::load(&running.file, &options);
        if options
            .files
            .seen()
            .contents()
            .all(|(path, _)| input::resolved(&to_path(path)) != target)
        {
            return Ok(());
        }

        let file = file.display();
        let outer = running.file.display();
        let message = format!(
            "cannot apply {file}: {id} starts from {outer}, which includes it; nothing was changed"
        );
        Err(Failure::new(Code::Config, message).hint(format!(
            "run woodward apply {outer}; to deploy with --var, first replace all of that file with the line include = \"{file}\", which restarts the services once"
        )))
    }
}
