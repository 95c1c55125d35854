//! Reads and validates all trees of one request.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::Notice;
use woodward_model::plan::Plan;
use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn_blocking;

use super::apply_first::expected_to_precede;
use super::exact::ExactFiles;
use super::proposal::{self, source_of};
use super::skipped_steps::show_as_staying;
use super::{Applier, Forecast, Proposal, Purpose, Refused, Wanted, What, digest};
use crate::Handle;
use crate::changes::machine::{Candidate, Cause, Configuration, Revision};
use crate::changes::store::{Snapshot, format_vars};
use crate::changes::{Terms, Update, notice};
use crate::plans::set::{self, Set};
use crate::recovery::applied::{Applied, Source};
use crate::recovery::boot::{InvalidTree, NextStart};
use crate::supervisord::programs::GroupChange;

/// What a request asks for.
#[cfg_attr(
    not(feature = "full"),
    allow(dead_code, reason = "the small build has no apply command")
)]
#[derive(Clone)]
pub enum Operation {
    Wanted(Wanted),
    /// An undo of the last change of this tree only.
    Undo(String),
    /// The revision `to` of a tree, or the last one that has served.
    Rollback {
        tree: String,
        to: Option<u64>,
    },
    Remove(String),
    /// A change to the groups of a tree that was converted from a `supervisord.conf`.
    Groups(String, GroupChange),
    /// The applied files of these trees, with exactly these variables. With `Purpose::Set`, no
    /// hooks run.
    Variables(Vec<Source>, Purpose),
}

impl Operation {
    /// Returns the tree and the revision to record if the files of this request turn out to be
    /// invalid.
    pub(crate) fn as_invalid_revision(&self, applied: &Applied) -> Option<(String, Configuration)> {
        let Operation::Wanted(Wanted::File(file, vars)) = self else { return None };
        let source = match (file, applied.sources()) {
            (None, [only]) => only,
            (file, all) => all.iter().find(|source| Some(&source.file) == file.as_ref())?,
        };
        let summary = format_vars(vars.iter().map(|(name, value)| (name, value)));
        Some((source.id.clone(), Configuration::new(String::new(), Cause::Apply, summary)))
    }
}

/// The trees of one request, read and validated.
pub(crate) struct Batch {
    /// The configuration that they were compared with.
    pub(super) earlier: Arc<Applied>,
    /// The trees to remove, each with the digest that its removal must have.
    pub(super) removals: Vec<(String, Option<String>)>,
    pub(super) proposals: Vec<Proposal>,
    pub(super) cause: Cause,
    /// For a rollback or an undo, the revision that it restores in each tree.
    pub(crate) restores: HashMap<String, u64>,
    /// What the client learns before anything is done.
    pub(crate) announcements: Vec<FactLine>,
    /// The files that were invalid when woodward started, and that have been fixed or removed
    /// since.
    pub(super) no_longer_invalid: Vec<PathBuf>,
    pub(super) changes_only_limits: bool,
    pub(super) limits: Option<Set>,
    pub(super) skips_hooks: bool,
    /// For going back, the files that the disk must have.
    pub(super) exact_files: Vec<ExactFiles>,
    /// The events to record when it takes effect.
    pub(super) notices: Vec<FactLine>,
    /// What only the client learns.
    pub(super) remarks: Vec<FactLine>,
    /// Like `remarks`, but the client of an apply's dry run learns these too.
    pub(super) data_notes: Vec<FactLine>,
    pub(super) terms: Terms,
}

impl Batch {
    /// Notes which revision the proposal for `tree` creates or joins.
    pub(crate) fn assign(&mut self, tree: &str, revision: Option<Revision>, is_joined: bool) {
        if let Some(proposal) =
            self.proposals.iter_mut().find(|proposal| proposal.source.id == tree)
        {
            proposal.revision = revision;
            proposal.is_joined = is_joined;
        }
    }

    pub(crate) fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the IDs of the trees that it changes or removes.
    pub(crate) fn trees(&self) -> impl Iterator<Item = &String> {
        self.removals
            .iter()
            .map(|(tree, _)| tree)
            .chain(self.proposals.iter().map(|it| &it.source.id))
    }

    /// Returns the identities of the revisions that it creates or joins.
    pub(crate) fn identities(&self) -> Vec<String> {
        let revisions = self.proposals.iter().filter_map(|proposal| proposal.revision.as_ref());
        revisions.map(|revision| revision.configuration.identity.clone()).collect()
    }

    pub(crate) fn notices(&self) -> Vec<FactLine> {
        self.notices.clone()
    }

    /// Returns the warnings about its files. They are only for the client, because each SIGHUP
    /// would repeat them.
    pub(crate) fn warnings(&self) -> Vec<FactLine> {
        let all = self
            .proposals
            .iter()
            .flat_map(|it| it.warnings.iter().map(|text| (&it.source.id, text)));
        let notes = self.data_notes.iter().chain(&self.remarks).cloned();
        all.map(|(tree, text)| notice(tree, text.clone())).chain(notes).collect()
    }

    /// Reads the files of all running trees, and those that were invalid at the start and are valid
    /// now.
    fn read_all(
        &mut self,
        handle: &Handle,
        vars: &[(String, String)],
        running: &[Arc<Plan>],
    ) -> Result<(), Failure> {
        let earlier = self.earlier.clone();
        let read = |files: &[PathBuf]| {
            proposal::read_proposals(&earlier, files, vars, running, handle.saver.saved())
        };
        let mut files: Vec<PathBuf> =
            earlier.sources().iter().map(|source| source.file.clone()).collect();
        self.proposals = read(&files)?;
        if earlier.invalid.is_empty() {
            return Ok(());
        }

        // A tree that is still invalid must not hold up the deploys of the others.
        let still_invalid = NextStart::new(&earlier, handle.saver.saved()).invalid_trees();
        let installed =
            earlier.start_command().map(|command| command.files_now()).unwrap_or_default();
        for InvalidTree { id, installed: entry, .. } in &earlier.invalid {
            if !installed.contains(entry) {
                self.no_longer_invalid.push(entry.clone());
                continue;
            }

            files.push(entry.clone());
            let result = match still_invalid.iter().find(|it| it.installed == *entry) {
                Some(invalid) => Err(Refused::Broken(invalid.error.clone()).into()),
                None => read(&files),
            };
            match result {
                Ok(proposals) => {
                    self.proposals = proposals;
                    self.no_longer_invalid.push(entry.clone());
                }
                Err(why) => {
                    files.pop();
                    let event = notice("", format!("{id} still cannot start: {why}"));
                    self.announcements.push(event.with_part(Notice {
                        invalid_tree: Some(id.as_str()),
                        ..Notice::default()
                    }));
                }
            }
        }
        Ok(())
    }

    /// Reads the trees that `operation` affects. It blocks on the file system.
    fn read(&mut self, handle: &Handle, operation: Operation) -> Result<(), Refused> {
        let running = handle.plans();
        match operation {
            Operation::Wanted(Wanted::File(None, vars)) => {
                self.read_all(handle, &vars, &running)?
            }
            Operation::Wanted(Wanted::File(Some(file), vars)) => {
                self.proposals = proposal::read_proposals(
                    &self.earlier,
                    &[file],
                    &vars,
                    &running,
                    handle.saver.saved(),
                )?;
            }
            Operation::Wanted(Wanted::Set(set)) => {
                let proposal = proposal::override_proposal(&self.earlier, &set, &running)?;
                if set.save && self.terms.dry {
                    let layer = proposal.overrides.clone().flatten().unwrap_or_default();
                    set::probe_layer(&proposal.source.file, layer)
                        .map_err(|why| Refused::NotSet { path: set.path.clone(), why })?;
                }
                self.proposals = vec![proposal.with_old_keys(&self.earlier, &running)];
                self.changes_only_limits = true;
                self.skips_hooks = set.save;
                self.limits = Some(set);
            }
            Operation::Wanted(Wanted::Before) => {
                self.read_undo(handle.revisions(), None, &running)?
            }
            Operation::Undo(tree) => self.read_undo(handle.revisions(), Some(&tree), &running)?,
            Operation::Rollback { tree, to } => {
                self.read_rollback(handle.revisions(), &tree, to, &running)?
            }
            Operation::Remove(tree) => {
                if source_of(&self.earlier, &tree).is_none() || self.earlier.sources().len() == 1 {
                    let why = "it is already being removed, or it is the only remaining tree";
                    return Err(Refused::Broken(format!("cannot remove {tree}: {why}")));
                }
                self.removals.push((tree, None));
            }
            Operation::Groups(tree, change) => {
                self.proposals =
                    vec![proposal::change_groups(&tree, &change, &self.earlier, &running)?];
            }
            Operation::Variables(sources, purpose) => {
                self.proposals = proposal::rebind(sources, purpose, &self.earlier, &running)?;
                self.skips_hooks = purpose == Purpose::Set;
            }
        }

        for proposal in &self.proposals {
            if let Some(dropped) = &proposal.dropped_limits {
                let notes = if self.terms.dry { &mut self.data_notes } else { &mut self.notices };
                notes.push(notice(&proposal.source.id, dropped.describe()));
            }
        }

        let stored = handle.revisions().stored();
        for proposal in self.proposals.iter_mut().filter(|proposal| proposal.is_from_disk) {
            let tree = proposal.source.id.clone();
            let Some(ledger) = stored.ledgers.get(&tree) else { continue };
            proposal.find_stale_steps(ledger, &self.earlier);
        }

        if !self.changes_only_limits {
            for proposal in &self.proposals {
                // A rollout leaves most hosts unchanged on purpose.
                let is_idle = self.terms.rollout.is_none()
                    && proposal.has_running_input(&self.earlier, &running);
                if let Some(text) = proposal.note_on_unnamed_code(&running, is_idle) {
                    self.remarks.push(notice(&proposal.source.id, text));
                }
            }
        }

        // The variables are saved only after the apply, which is too late for a refusal.
        if self.proposals.iter().any(|proposal| proposal.plan.failover.is_some()) {
            handle.saver.saved().check_sharing(&self.terms.save)?;
        }
        self.announce_moves(&running);
        self.check_next_start(handle.saver.saved())?;
        self.check_directories()
    }
}

/// What a change would do to each tree, and the files of the revisions that it would create.
type Candidates = (Vec<(String, Candidate)>, Vec<Snapshot>);

impl Applier<'_> {
    /// Reads and validates a request, also against the other trees and against the digests that it
    /// must have.
    pub(crate) async fn read_batch(
        &self,
        operation: Operation,
        terms: Terms,
    ) -> Result<Batch, Refused> {
        self.runtime.wait_for_compared_files().await;
        let earlier = self.runtime.applied.load_full();
        if earlier.sources().is_empty() {
            let failure = Failure::usage(
                "cannot change the tree: the program that embeds woodward defines it",
            );
            return Err(failure
                .hint("change the tree in that program, and start the program again")
                .into());
        }

        if !terms.dry && matches!(operation, Operation::Wanted(Wanted::File(..))) {
            // logrotate and operators send SIGHUP to make woodward reopen its log files.
            self.runtime.record().look_at_files();
        }

        let mut batch = Batch {
            earlier,
            removals: Vec::new(),
            proposals: Vec::new(),
            cause: Cause::Apply,
            restores: HashMap::new(),
            announcements: Vec::new(),
            no_longer_invalid: Vec::new(),
            changes_only_limits: false,
            limits: None,
            skips_hooks: false,
            exact_files: Vec::new(),
            notices: Vec::new(),
            remarks: Vec::new(),
            data_notes: Vec::new(),
            terms,
        };
        let handle = self.runtime.clone();
        let read = spawn_blocking(move || batch.read(&handle, operation).map(|()| batch));
        let mut batch = read.await.map_err(|_| Refused::Closed)??;
        self.runtime.wait_for_compared_files().await;
        self.compare_credentials(&mut batch).await?;

        let Batch { earlier, removals, proposals, terms, .. } = &mut batch;
        for proposal in proposals.iter_mut() {
            proposal.skips_trials = terms.skips_trials;
        }
        for id in proposals.iter().map(|proposal| &proposal.source.id) {
            if source_of(earlier, id).is_none()
                && self.runtime.plan_headers().iter().any(|plan| *plan.tree.id == **id)
            {
                let why = "it is being removed; try again when it has stopped";
                return Err(Refused::Broken(format!("cannot apply {id}: {why}")));
            }
        }

        self.check_failover(
            &proposals.iter().map(|proposal| proposal.plan.clone()).collect::<Vec<_>>(),
        )?;
        self.require_digest(&terms.expect, removals, proposals, &terms.who).await?;
        self.check_paths(&batch).await?;
        self.name_steps(&mut batch).await?;
        Ok(batch)
    }

    /// Returns each tree of a request with the paths that it stops at once. A rolling restart is
    /// not included, because it waits for each instance separately.
    pub(crate) async fn stopped_by(
        &self,
        batch: &Batch,
    ) -> Result<Vec<(String, Vec<String>)>, Refused> {
        let mut trees: Vec<_> =
            batch.removals.iter().map(|(tree, _)| (tree.clone(), vec![tree.clone()])).collect();
        for proposal in &batch.proposals {
            let Forecast { tree, mut paths, .. } = self.preview(proposal, &batch.terms.who).await?;
            paths.retain(|it| matches!(it.what, What::Restart | What::Stop) && !it.in_turn);
            trees.push((tree, paths.into_iter().map(|it| it.path).collect()));
        }
        Ok(trees)
    }

    /// Returns the notices and forecasts of a request. It does not wait for other changes.
    pub(crate) async fn dry_run(
        &self,
        operation: Operation,
        terms: &Terms,
    ) -> Result<Vec<Update>, Failure> {
        let batch = self.read_batch(operation, terms.clone()).await;
        self.progress.notify_apply_finished();
        let Batch { removals, proposals, mut announcements, remarks, data_notes, cause, .. } =
            batch?;
        // Programs read the preview of an apply as forecasts alone. That of a rollback has always
        // had events.
        if cause == Cause::Rollback {
            announcements.extend(remarks);
        }

        let mut reloads = Vec::new();
        for (tree, expected) in removals {
            reloads.push(self.remove_tree(tree, true, expected, terms.who.clone()).await?);
        }
        let mut notices = data_notes;
        let mut waits = Vec::new();
        for mut proposal in proposals {
            if proposal.steps().next().is_some() {
                let forecast = self.preview(&proposal, &terms.who).await?;
                proposal.already_run = expected_to_precede(&proposal, &forecast);
            }
            proposal.explains_waits = true;

            notices.extend(super::unusable_paths::mount_notices(proposal.plan.clone()).await);
            let (mut reload, of_tree) = self.propose(proposal.clone(), true, &terms.who).await?;
            waits.extend(of_tree);
            notices.extend(self.preview_programs(&proposal, &reload.forecast).await?);
            show_as_staying(&mut reload.forecast, &proposal.skipped_steps);
            reloads.push(reload);
        }
        digest::publish(&mut reloads);

        let forecasts = reloads.into_iter().map(|reload| reload.forecast).collect();
        let preview = Update::Switched {
            forecasts,
            waits,
            revisions: HashMap::new(),
            events: notices,
            facts: None,
        };
        Ok(announcements.into_iter().map(Update::Event).chain([preview]).collect())
    }

    /// Describes the trees of a request for the machine.
    pub(crate) async fn candidates(&self, batch: &Batch) -> Result<Candidates, Failure> {
        let mut trees: Vec<_> =
            batch.removals.iter().map(|(tree, _)| (tree.clone(), Candidate::Remove)).collect();
        let running = self.runtime.plans();
        let mut snapshots = Vec::new();
        for proposal in &batch.proposals {
            let tree = proposal.source.id.clone();
            if batch.changes_only_limits {
                trees.push((tree, Candidate::Adjust));
                continue;
            }

            let differs = proposal.changes_anything(&batch.earlier, &running);
            let retries = !differs
                && self
                    .preview(proposal, &batch.terms.who)
                    .await?
                    .paths
                    .iter()
                    .any(|path| path.what != What::Stay);

            let snapshot = Snapshot::new(proposal.source.clone(), proposal.options.files.used());
            let earlier = batch.earlier.snapshot(&tree);
            let source = match batch.cause {
                Cause::Rollback => batch.restores.get(&tree).copied(),
                _ => None,
            };
            let summary = match (source, snapshot.summary(earlier.as_ref())) {
                (Some(source), _) => format!("rollback to {source}"),
                (None, summary) if batch.cause == Cause::Undo => format!("undo: {summary}"),
                (None, summary) => summary,
            };

            let configuration = Configuration {
                identity: snapshot.identity(),
                cause: batch.cause,
                source,
                changed_variables: earlier
                    .map(|it| snapshot.differing_environment(&it))
                    .unwrap_or_default(),
                summary,
                overdue_steps: self.overdue_steps(proposal, &batch.terms.who).await?,
                continues: None,
                commit: snapshot.named().commit(),
            };
            trees.push((tree, Candidate::Configure { configuration, differs, retries }));
            snapshots.push(snapshot);
        }
        Ok((trees, snapshots))
    }
}
