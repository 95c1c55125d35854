//! Reads a rollback or an undo from the stored revisions.

use std::sync::Arc;

use super::proposal::{self, source_of};
use super::{Batch, Proposal, Refused};
use crate::plan::Plan;
use crate::record::events::fact::FactLine;
use crate::record::events::typed::Notice;
use crate::runtime::changes::machine::{Cause, Revision, RevisionLedger, Undo};
use crate::runtime::changes::store::{Snapshot, format_vars};
use crate::runtime::changes::{Refusal, Revisions, notice};
use crate::runtime::plans::set;
use crate::runtime::recovery::applied::{Applied, Source};
use crate::tree::named_files::ChangedPath;
use crate::util::input;
use crate::util::report::{Code, Failure};
use crate::util::values::shell_quote;

fn rollback_target<'l>(
    ledger: &'l RevisionLedger,
    tree: &str,
    to: Option<u64>,
) -> Result<&'l Revision, Failure> {
    let why = match (to, to.map_or_else(|| ledger.rollback_target(), |number| ledger.get(number))) {
        (_, Some(target)) if target.took_effect() => return Ok(target),
        // Its migration has not succeeded, and a rollback would skip it.
        (_, Some(target)) => format!("revision {} never took effect", target.number),
        (Some(number), None) => format!("revision {number} does not exist, or is no longer kept"),
        (None, None) => "no earlier revision was live".to_owned(),
    };
    Err(Failure::usage(format!("cannot roll back {tree}: {why}"))
        .hint(format!("list the revisions with woodward revisions {tree}")))
}

/// Describes a revision by its number, its variables and its message.
fn describe(revision: &Revision, snapshot: &Snapshot) -> String {
    let mut parts = vec![format_vars(snapshot.vars().into_iter())];
    parts.extend(revision.origin.message.iter().map(|message| format!("\"{message}\"")));
    parts.push(format!("by {}", revision.origin.by));
    parts.extend(match &revision.crash_loop {
        Some(path) => Some(format!("{path} never ran steadily")),
        None => (!revision.has_served()).then(|| "never live".to_owned()),
    });
    parts.retain(|part| !part.is_empty());
    format!("revision {} ({})", revision.number, parts.join(", "))
}

/// Fails if a named file of revision `number` is missing or different. Going back would start other code under
/// the name of that revision. Files that have appeared since are usually data, so they only get a notice.
fn check_named_files(
    snapshot: &Snapshot,
    number: u64,
    applied: &Applied,
) -> Result<Option<FactLine>, Failure> {
    let Source { id, file, .. } = &snapshot.source;
    let recorded = snapshot.seen.named(file);
    if recorded.is_empty() {
        return Ok(None);
    }

    let left_out_now = applied.named_files(id).map(|(_, now)| now.left_out()).unwrap_or_default();
    let changed = recorded.changed(file, &left_out_now);
    let restore = recorded.command_to_restore(&changed);
    let (extended, mut lost): (Vec<_>, Vec<_>) =
        changed.into_iter().partition(ChangedPath::has_only_new_files);
    let list = |paths: &[ChangedPath]| paths.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");

    if lost.is_empty() {
        let mut text = format!("files that revision {number} did not have stay in {}", list(&extended));
        text.extend(
            restore.map(|command| format!("; if they are code, run `{command}`, and roll back again")),
        );
        return Ok((!extended.is_empty()).then(|| notice(id, text)));
    }

    lost.iter_mut().for_each(|path| path.files.retain(|file| file.before.is_some()));
    let message = format!(
        "cannot roll back {id}: the files of revision {number} are no longer on disk at {}, so nothing was changed",
        list(&lost)
    );
    let apply = shell_quote(&["woodward".to_owned(), "apply".to_owned(), file.display().to_string()]);
    let hint = match restore {
        // Git restores no file that it ignores, and woodward cannot tell a cache from a build's output.
        Some(command) => format!(
            "restore the files with `{command}`; if data such as a cache still differs, run `{apply}`, and otherwise run woodward rollback {id} --to {number}"
        ),
        None => format!(
            "if the code on disk is right and only data differs, run `{apply}`; otherwise restore or rebuild those files, then run woodward rollback {id} --to {number}"
        ),
    };
    Err(Failure::new(Code::Failed, message).hint(hint))
}

impl Batch {
    /// Reads revision `to` of a tree, or the last one that has served.
    pub(super) fn read_rollback(
        &mut self,
        revisions: &Revisions,
        tree: &str,
        to: Option<u64>,
        running: &[Arc<Plan>],
    ) -> Result<(), Refusal> {
        self.cause = Cause::Rollback;
        let ledger = revisions.stored().ledgers.get(tree).cloned().unwrap_or_default();
        let target = rollback_target(&ledger, tree, to)?;
        let snapshot = self.read_revision(revisions, tree, target, running)?;

        let current = ledger.current().filter(|current| current.has_served());
        let text = if current.is_some_and(|current| current.configuration.identity == snapshot.identity()) {
            format!("{tree} already runs revision {}; choose another one with --to", target.number)
        } else {
            format!("going back to {}", describe(target, &snapshot))
        };
        self.announcements.push(
            notice(tree, text).with_part(Notice { rollback_to: Some(target.number), ..Notice::default() }),
        );
        self.announcements.append(&mut self.notices);
        Ok(())
    }

    /// Reads the state before the last change of the daemon, or of `only` one tree. Undoing the addition of a
    /// tree removes the tree.
    pub(super) fn read_undo(
        &mut self,
        revisions: &Revisions,
        only: Option<&str>,
        running: &[Arc<Plan>],
    ) -> Result<(), Refusal> {
        self.cause = Cause::Undo;
        let stored = revisions.stored();
        let undo = match only {
            None => stored.undo.clone(),
            Some(tree) => stored.undo.as_ref().and_then(|undo| undo.of_tree(tree)).or_else(|| {
                // The daemon's last change was one of other trees.
                let previous = stored.ledgers.get(tree)?.previous()?;
                Some(Undo::Revisions([(tree.to_owned(), Some(previous.number))].into()))
            }),
        };

        match undo.ok_or(Refused::NothingBefore)? {
            Undo::Limits { tree, layer } => {
                let snapshot = self.earlier.snapshot(&tree).ok_or(Refused::NothingBefore)?;
                let proposal = proposal::restore(&snapshot, Some(layer.clone()), &self.earlier, running)?;
                self.proposals.push(Proposal { overrides: Some(Some(layer)), ..proposal });
                self.changes_only_limits = true;
            }
            Undo::Revisions(trees) => {
                for (tree, number) in trees {
                    let Some(number) = number else {
                        self.removals.push((tree, None));
                        continue;
                    };
                    let revision = stored.revision(&tree, number).ok_or(Refused::NothingBefore)?;
                    self.read_revision(revisions, &tree, revision, running)?;
                }
            }
        }

        let changes_a_tree = self.proposals.iter().any(|it| it.changes_anything(&self.earlier, running));
        if self.removals.is_empty() && !changes_a_tree {
            return Err(Refused::NothingBefore.into());
        }
        Ok(())
    }

    /// Adds the proposal that restores a revision, and returns the files that it has read.
    fn read_revision(
        &mut self,
        revisions: &Revisions,
        tree: &str,
        revision: &Revision,
        running: &[Arc<Plan>],
    ) -> Result<Snapshot, Refusal> {
        let number = revision.number;
        let stored = revisions.store().read_snapshot(tree, &revision.configuration.identity);
        let mut snapshot = stored.map_err(|error| {
            let why = format!("cannot read the files of revision {number}: {error}");
            Failure::new(Code::Failed, format!("cannot roll back {tree}: {why}"))
                .hint(format!("choose another one from woodward revisions {tree}"))
        })?;

        self.notices.extend(check_named_files(&snapshot, number, &self.earlier)?);

        let source = source_of(&self.earlier, tree);
        let running_vars = source.map_or(&[][..], |source| &source.vars);
        let reread = snapshot.restore_secrets(running_vars).join(", ");
        if !reread.is_empty() {
            let text =
                format!("secrets are not stored over a reboot, so these have their present values: {reread}");
            self.notices.push(notice(tree, text));
        }

        let current = snapshot.with_current_secrets(&self.earlier);
        if self.terms.keeps_environment {
            snapshot = current;
        } else {
            self.notices.extend(older_values(&snapshot, &current, number));
        }

        let limits = match source {
            Some(source) => Some(self.earlier.override_layer(&source.file)),
            // A tree that was removed has only its saved limits.
            None => input::read(&set::layer_of(&snapshot.source.file)).ok().and_then(|it| it.try_into().ok()),
        };
        let proposal = proposal::restore(&snapshot, limits, &self.earlier, running)?;
        if proposal.overrides.is_some() {
            let text =
                format!("the limits of woodward set do not fit revision {number}, and no longer apply");
            self.notices.push(notice(tree, text));
        }

        self.proposals.push(proposal);
        self.restores.insert(tree.to_owned(), number);
        Ok(snapshot)
    }
}

/// Returns a notice that names the variables whose `stored` values are not the `current` ones.
fn older_values(stored: &Snapshot, current: &Snapshot, number: u64) -> Option<FactLine> {
    let mut names = stored.differing_environment(current);
    let flags = stored.source.vars.iter().filter(|variable| !current.source.vars.contains(variable));
    names.extend(flags.map(|(name, _)| name.clone()));
    if names.is_empty() {
        return None;
    }

    let names = names.join(", ");
    let tree = &stored.source.id;
    let text = format!(
        "this brings back older values of {names}; to keep the current ones, run woodward rollback {tree} --to {number} --environment current"
    );
    Some(notice(tree, text).with_part(Notice { older_variables: Some(&names), ..Notice::default() }))
}
