//! Reads a rollback or an undo from the stored revisions.

use std::sync::Arc;

use woodward_host::record::events::typed::Notice;
use woodward_model::plan::Plan;
use woodward_model::tree::named_files::list_paths;
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::values::shell_quote;

use super::exact::ExactFiles;
use super::proposal::{self, source_of};
use super::{Batch, Proposal, Refused};
use crate::changes::drift::Drift;
use crate::changes::machine::{Cause, Revision, RevisionLedger, Undo};
use crate::changes::store::{Snapshot, format_vars};
use crate::changes::{Environment, Revisions, Terms, notice};
use crate::plans::set;

fn rollback_target<'l>(
    ledger: &'l RevisionLedger,
    tree: &str,
    to: Option<u64>,
) -> Result<&'l Revision, Failure> {
    let target = match to {
        Some(number) => ledger.get(number),
        None => ledger.kept_by_refusal().or_else(|| ledger.rollback_target()),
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

/// Returns the `command` of a request with its options, for a hint that adds another one.
fn with_options(mut command: String, terms: &Terms) -> String {
    let flags = [
        (terms.environment == Some(Environment::Stored), " --environment stored"),
        (terms.environment == Some(Environment::Current), " --environment current"),
        (terms.accepts_other_files, " --exact=false"),
        (terms.dry, " --dry-run"),
        (terms.now, " --now"),
    ];
    command.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag));
    if let Some(message) = &terms.who.text {
        command += &format!(" -m {}", shell_quote(std::slice::from_ref(message)));
    }
    command
}

impl Batch {
    /// Reads revision `to` of a tree, or the last one that has served.
    pub(super) fn read_rollback(
        &mut self,
        revisions: &Revisions,
        tree: &str,
        to: Option<u64>,
        running: &[Arc<Plan>],
    ) -> Result<(), Failure> {
        self.cause = Cause::Rollback;
        let ledger = revisions.stored().ledgers.get(tree).cloned().unwrap_or_default();
        let target = rollback_target(&ledger, tree, to)?;
        let number = target.number;

        let to_option = to.map(|to| format!(" --to {to}")).unwrap_or_default();
        let command = with_options(format!("woodward rollback {tree}{to_option}"), &self.terms);
        let snapshot = self.read_revision(revisions, tree, target, &command, running)?;

        let is_running = ledger.current().is_some_and(|current| {
            current.has_served() && current.configuration.identity == snapshot.identity()
        });
        let text = if to.is_none() && ledger.kept_by_refusal().is_some() {
            let further = match ledger.previous() {
                Some(it) => {
                    format!("to go further back, run woodward rollback {tree} --to {}", it.number)
                }
                None => "choose another revision with --to".to_owned(),
            };
            format!("the last apply was refused, so {tree} stays at revision {number}; {further}")
        } else if is_running && !self.earlier.runs_other_release(tree) {
            format!("{tree} already runs revision {number}; choose another one with --to")
        } else {
            format!("going back to {}", describe(target, &snapshot))
        };

        let way_back = Notice { rollback_to: Some(number), ..Notice::default() };
        self.announcements.push(notice(tree, text).with_part(way_back));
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
    ) -> Result<(), Failure> {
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
                let operand = only.map(|tree| format!(" {tree}")).unwrap_or_default();
                let command = with_options(format!("woodward apply --undo{operand}"), &self.terms);
                for (tree, number) in trees {
                    let Some(number) = number else {
                        self.removals.push((tree, None));
                        continue;
                    };
                    let revision = stored.revision(&tree, number).ok_or(Refused::NothingBefore)?;
                    self.read_revision(revisions, &tree, revision, &command, running)?;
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
    /// `command` is that of the request.
    fn read_revision(
        &mut self,
        revisions: &Revisions,
        tree: &str,
        revision: &Revision,
        command: &str,
        running: &[Arc<Plan>],
    ) -> Result<Snapshot, Failure> {
        let number = revision.number;
        let stored = revisions.store().read_snapshot(tree, &revision.configuration.identity);
        let mut snapshot = stored.map_err(|error| {
            let why = format!("cannot read the files of revision {number}: {error}");
            Failure::new(Code::Failed, format!("cannot roll back {tree}: {why}"))
                .hint(format!("choose another one from woodward revisions {tree}"))
        })?;

        let as_stored = snapshot.clone();
        let applied = self.earlier.clone();
        let source = source_of(&applied, tree);
        let running_vars = source.map_or(&[][..], |source| &source.vars);
        let reread = snapshot.restore_secrets(running_vars).join(", ");
        if !reread.is_empty() {
            let text = format!(
                "secrets are not stored over a reboot, so these have their present values: {reread}"
            );
            self.notices.push(notice(tree, text));
        }

        let current = snapshot.with_current_secrets(&self.earlier);
        let mut older = older_values(&snapshot, &current);
        if self.terms.environment == Some(Environment::Current) {
            snapshot = current;
            older.clear();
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

        let secrets = proposal.plan.secrets.clone();
        let files =
            ExactFiles { number, snapshot: as_stored, command: command.to_owned(), secrets };
        proposal.unrestored = self.compare_files(revisions, files)?.paths;
        proposal.accepts_disk = proposal.unrestored.is_empty() || !self.terms.is_automatic;

        let ledger = revisions.stored().ledgers.get(tree).cloned().unwrap_or_default();
        // Going back to the revision in effect changes no value, whatever the disk has.
        if !older.is_empty() && ledger.current().is_none_or(|it| !it.is_same(revision)) {
            let needs_choice = self.cause == Cause::Rollback
                && self.terms.environment.is_none()
                && !self.terms.is_automatic
                && !ledger.only_undoes_failed_apply(revision);
            let names = older.join(", ");
            if needs_choice {
                return Err(undecided_environment(tree, number, &names, command));
            }

            let text = format!(
                "this brings back older values of {names}; to keep the current ones, run woodward rollback {tree} --to {number} --environment current"
            );
            let part = Notice { older_variables: Some(&names), ..Notice::default() };
            self.notices.push(notice(tree, text).with_part(part));
        }

        proposal.find_stale_steps(&ledger, &applied);
        self.proposals.push(proposal);
        self.restores.insert(tree.to_owned(), number);
        Ok(snapshot)
    }

    /// Returns how the disk differs from the target, or fails if the request does not allow that.
    fn compare_files(
        &mut self,
        revisions: &Revisions,
        files: ExactFiles,
    ) -> Result<Drift, Failure> {
        let ExactFiles { number, snapshot: target, secrets, .. } = &files;
        let tree = &target.source.id;
        let drift = Drift::from_stored(&self.earlier, target);

        // An automatic rollback has no operator to ask, so it always restores a configuration.
        if !self.terms.accepts_other_files && !self.terms.is_automatic {
            if !drift.is_empty() {
                return Err(files.refusal(revisions, &drift));
            }
            self.exact_files.push(files);
            return Ok(drift);
        }
        if drift.is_empty() {
            return Ok(drift);
        }

        let has_same_configuration =
            |it: Snapshot| it.files() == target.files() && it.vars() == target.vars();
        if self.terms.is_automatic
            && self.earlier.snapshot(tree).is_some_and(has_same_configuration)
        {
            return Err(files.nothing_to_restore(&drift));
        }

        let text = format!(
            "services start from the files on disk, which differ from revision {number}: {}",
            list_paths(&drift.paths)
        );
        self.notices.push(notice(tree, hide(secrets, &text)));
        Ok(drift)
    }
}

/// Returns the names of the variables whose `stored` values are not the `current` ones.
fn older_values(stored: &Snapshot, current: &Snapshot) -> Vec<String> {
    let mut names = stored.differing_environment(current);
    let flags =
        stored.source.vars.iter().filter(|variable| !current.source.vars.contains(variable));
    names.extend(flags.map(|(name, _)| name.clone()));
    names
}

/// Returns the refusal of a rollback that might bring back a revoked password.
fn undecided_environment(tree: &str, number: u64, names: &str, command: &str) -> Failure {
    let message = format!(
        "cannot roll back {tree}: revision {number} has older values of {names}; nothing was changed"
    );
    Failure::new(Code::Failed, message).hint(format!(
        "to keep the current values, run {command} --environment current\nhint: to bring back the older values, run {command} --environment stored"
    ))
}
