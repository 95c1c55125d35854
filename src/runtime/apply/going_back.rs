//! Reads a rollback or an undo from the stored revisions.

use std::sync::Arc;

use super::code_on_disk::Disk;
use super::exact::ExactFiles;
use super::proposal::{self, source_of};
use super::skipped_steps::note_on_skipped_step;
use super::{Batch, Proposal, Purpose, Refused};
use crate::plan::Plan;
use crate::record::events::fact::FactLine;
use crate::record::events::typed::Notice;
use crate::record::format::is_within;
use crate::runtime::changes::machine::{Cause, Revision, RevisionLedger, Undo};
use crate::runtime::changes::store::{Snapshot, format_vars};
use crate::runtime::changes::{Refusal, Revisions, notice};
use crate::runtime::plans::set;
use crate::util::input;
use crate::util::report::{Code, Failure};

fn rollback_target<'l>(
    ledger: &'l RevisionLedger,
    tree: &str,
    to: Option<u64>,
) -> Result<&'l Revision, Failure> {
    let target = match to {
        Some(number) => ledger.get(number),
        None => ledger.rollback_target(),
    };
    let why = match (to, target) {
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
    if let Some(message) = &revision.origin.message {
        parts.push(format!("\"{message}\""));
    }
    parts.push(format!("by {}", revision.origin.by));
    if let Some(path) = &revision.crash_loop {
        parts.push(format!("{path} never ran steadily"));
    } else if !revision.has_served() {
        parts.push("never live".to_owned());
    }
    parts.retain(|part| !part.is_empty());
    format!("revision {} ({})", revision.number, parts.join(", "))
}

impl Batch {
    /// Reads a rollback after a refused apply. It only undoes what the refused release has done
    /// nevertheless, through its build or through a restart, and only once the files of the
    /// `current` revision are back. It fails if a link or Git shows that the disk has neither
    /// of the two releases.
    fn read_rollback_of_refusal(
        &mut self,
        disk: &Disk<'_>,
        current: &Revision,
        running: &[Arc<Plan>],
    ) -> Result<(), Refusal> {
        let Disk { revisions, tree, .. } = *disk;
        let runs_other_release = self.earlier.runs_other_release(tree);
        match self.read_revision(revisions, tree, current, running) {
            Err(refusal) if runs_other_release => return Err(refusal),
            Err(refusal) => {
                self.announcements.extend(disk.check_refused_release(refusal, running)?)
            }
            Ok(_) => {
                let has_other_files =
                    self.earlier.other_files.keys().any(|path| is_within(path, tree));
                let is_withdrawn = runs_other_release || has_other_files && self.notices.is_empty();
                if is_withdrawn || self.proposals.iter().any(Proposal::has_stale_build) {
                    return Ok(());
                }

                let steps = self.proposals.iter().flat_map(|it| &it.steps_of_other_release);
                self.announcements.extend(steps.map(|step| note_on_skipped_step(tree, step)));
            }
        }

        let source = source_of(&self.earlier, tree).cloned();
        self.proposals =
            proposal::rebind(Vec::from_iter(source), Purpose::Set, &self.earlier, running)?;
        self.notices.clear();
        self.restores.clear();
        self.changes_only_limits = true;
        self.skips_hooks = true;
        Ok(())
    }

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
        let applied = self.earlier.clone();
        let disk = Disk { revisions, applied: &applied, tree, ledger: &ledger };

        if to.is_none()
            && let Some(current) = ledger.kept_by_refusal()
        {
            if let Some(restored) = disk.restored_revision() {
                return self.read_rollback(revisions, tree, Some(restored.number), running);
            }
            self.read_rollback_of_refusal(&disk, current, running)?;

            let mut text = format!(
                "the last apply was refused, so {tree} stays at revision {}",
                current.number
            );
            if self.changes_only_limits {
                text.push_str(", and nothing is changed");
            }
            text.push_str(&match ledger.previous() {
                Some(it) => {
                    format!("; to go further back, run woodward rollback {tree} --to {}", it.number)
                }
                None => "; choose another revision with --to".to_owned(),
            });
            self.announcements.push(notice(tree, text));
            return Ok(());
        }

        let read = rollback_target(&ledger, tree, to)
            .map_err(Refusal::from)
            .and_then(|target| Ok((target, self.read_revision(revisions, tree, target, running)?)));
        // Several revisions have the same code if only the configuration has changed between them.
        if read.is_err()
            && to.is_none()
            && let Some(restored) = disk.restored_revision()
        {
            self.notices.clear();
            return self.read_rollback(revisions, tree, Some(restored.number), running);
        }

        let (target, snapshot) = match (read, ledger.current()) {
            // After a pull and a restart, the release before the running one is the revision in
            // effect.
            (Err(_), Some(current))
                if to.is_none()
                    && current.has_served()
                    && self.earlier.runs_other_release(tree) =>
            {
                self.notices.clear();
                (current, self.read_revision(revisions, tree, current, running)?)
            }
            (read, _) => read?,
        };

        let current =
            ledger.current().filter(|it| it.has_served() && !self.earlier.runs_other_release(tree));
        let text = if current
            .is_some_and(|current| current.configuration.identity == snapshot.identity())
        {
            format!("{tree} already runs revision {}; choose another one with --to", target.number)
        } else {
            format!("going back to {}", describe(target, &snapshot))
        };
        self.announcements.push(
            notice(tree, text)
                .with_part(Notice { rollback_to: Some(target.number), ..Notice::default() }),
        );
        self.announcements.append(&mut self.notices);
        Ok(())
    }

    /// Reads the state before the last change of the daemon, or of `only` one tree. Undoing the
    /// addition of a tree removes the tree.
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
                let proposal =
                    proposal::restore(&snapshot, Some(layer.clone()), &self.earlier, running)?;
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

        let changes_a_tree =
            self.proposals.iter().any(|it| it.changes_anything(&self.earlier, running));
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

        let as_stored = snapshot.clone();
        let source = source_of(&self.earlier, tree);
        let running_vars = source.map_or(&[][..], |source| &source.vars);
        let reread = snapshot.restore_secrets(running_vars).join(", ");
        if !reread.is_empty() {
            let text = format!(
                "secrets are not stored over a reboot, so these have their present values: {reread}"
            );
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
            None => input::read(&set::layer_of(&snapshot.source.file))
                .ok()
                .and_then(|it| it.try_into().ok()),
        };
        let mut proposal = proposal::restore(&snapshot, limits, &self.earlier, running)?;
        if proposal.overrides.is_some() {
            let text = format!(
                "the limits of woodward set do not fit revision {number}, and no longer apply"
            );
            self.notices.push(notice(tree, text));
        }

        let ledger = revisions.stored().ledgers.get(tree).cloned().unwrap_or_default();
        let (_, running_files) = self.earlier.named_files(tree).unwrap_or_default();
        let recorded = as_stored.named();
        let changed = recorded.changed(&as_stored.source.file, &running_files.left_out());
        proposal.find_builds(&ledger, &self.earlier, &recorded, &changed);

        if self.terms.is_exact {
            self.exact_files = Some(ExactFiles {
                tree: tree.to_owned(),
                revision: number,
                file: as_stored.source.file.clone(),
                recorded,
                data: running_files.left_out(),
                secrets: proposal.plan.secrets.clone(),
            });
        }

        let disk = Disk { revisions, applied: &self.earlier, tree, ledger: &ledger };
        self.notices.extend(disk.check(
            &as_stored,
            number,
            &proposal,
            changed,
            self.terms.keeps_environment,
        )?);

        if self.terms.is_exact {
            proposal.make_exact();
        }
        self.proposals.push(proposal);
        self.restores.insert(tree.to_owned(), number);
        Ok(snapshot)
    }
}

/// Returns a notice that names the variables whose `stored` values are not the `current` ones.
fn older_values(stored: &Snapshot, current: &Snapshot, number: u64) -> Option<FactLine> {
    let mut names = stored.differing_environment(current);
    let flags =
        stored.source.vars.iter().filter(|variable| !current.source.vars.contains(variable));
    names.extend(flags.map(|(name, _)| name.clone()));
    if names.is_empty() {
        return None;
    }

    let names = names.join(", ");
    let tree = &stored.source.id;
    let text = format!(
        "this brings back older values of {names}; to keep the current ones, run woodward rollback {tree} --to {number} --environment current"
    );
    Some(
        notice(tree, text).with_part(Notice { older_variables: Some(&names), ..Notice::default() }),
    )
}
