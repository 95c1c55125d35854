//! Reads and validates all trees of one request.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::proposal::{self, source_of};
use super::{Forecast, Proposal, Purpose, Refused, Wanted, What, digest};
use crate::plan::Plan;
use crate::record::fact::FactLine;
use crate::runtime::Handle;
use crate::runtime::applied::{Applied, Source};
use crate::runtime::changes::machine::{Candidate, Cause, Configuration, Ledger, Revision, Stage};
use crate::runtime::changes::store::{Snapshot, format_vars};
use crate::runtime::changes::{Refusal, Terms, notice};
use crate::runtime::programs::GroupChange;
use crate::runtime::set::Set;
use crate::util::report::{Code, Failure};

/// What a request asks for.
#[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no apply command"))]
#[derive(Clone)]
pub(crate) enum Operation {
    Wanted(Wanted),
    /// An undo of the last change of this tree only.
    Undo(String),
    /// The revision `to` of a tree, or the last earlier one that was live.
    Rollback {
        tree: String,
        to: Option<u64>,
    },
    Remove(String),
    /// A change to the groups of a tree that was converted from a `supervisord.conf`.
    Groups(String, GroupChange),
    /// The applied files of these trees, with exactly these variables. With `Purpose::Set`, no hooks run.
    Variables(Vec<Source>, Purpose),
}

impl Operation {
    /// Returns the tree and the revision to record if the files of this request turn out to be invalid.
    pub(in crate::runtime) fn as_invalid_revision(
        &self,
        applied: &Applied,
    ) -> Option<(String, Configuration)> {
        let Operation::Wanted(Wanted::File(file, vars)) = self else { return None };
        let source = match (file, applied.sources()) {
            (None, [only]) => only,
            (file, all) => all.iter().find(|source| Some(&source.file) == file.as_ref())?,
        };
        let summary = format_vars(vars.iter().map(|(name, value)| (name, value)));
        Some((
            source.id.clone(),
            Configuration { identity: String::new(), cause: Cause::Apply, source: None, summary },
        ))
    }
}

/// The trees of one request, read and validated.
pub(in crate::runtime) struct Batch {
    /// The configuration that they were compared with.
    pub(super) earlier: Arc<Applied>,
    /// The trees to remove, each with the digest that its removal must have.
    pub(super) removals: Vec<(String, Option<String>)>,
    pub(super) proposals: Vec<Proposal>,
    pub(super) cause: Cause,
    /// The revision that a rollback restores.
    source: Option<u64>,
    /// Whether it restores the state of all trees before the last apply.
    pub(super) is_undo: bool,
    pub(super) limits: Option<Set>,
    pub(super) skips_hooks: bool,
    /// The events to record when it takes effect.
    pub(super) notices: Vec<FactLine>,
    pub(super) terms: Terms,
}

impl Batch {
    /// Notes which revision the proposal for `tree` creates or joins.
    pub(in crate::runtime) fn assign(&mut self, tree: &str, revision: Option<Revision>, is_joined: bool) {
        if let Some(proposal) = self.proposals.iter_mut().find(|proposal| proposal.source.id == tree) {
            (proposal.revision, proposal.is_joined) = (revision, is_joined);
        }
    }

    pub(in crate::runtime) fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the IDs of the trees that it changes or removes.
    pub(in crate::runtime) fn trees(&self) -> impl Iterator<Item = &String> {
        self.removals.iter().map(|(tree, _)| tree).chain(self.proposals.iter().map(|it| &it.source.id))
    }

    /// Returns the identities of the revisions that it creates or joins.
    pub(in crate::runtime) fn identities(&self) -> Vec<String> {
        let revisions = self.proposals.iter().filter_map(|proposal| proposal.revision.as_ref());
        revisions.map(|revision| revision.configuration.identity.clone()).collect()
    }

    pub(in crate::runtime) fn notices(&self) -> Vec<FactLine> {
        self.notices.clone()
    }

    /// Reads the state before the last apply. Undoing the addition of a tree removes the tree.
    fn read_undo(&mut self, running: &[Arc<Plan>]) -> Result<Vec<String>, Refused> {
        self.proposals = proposal::read(&Wanted::Before, &self.earlier, running)?;
        let is_gone = |id: &String| self.proposals.iter().all(|proposal| proposal.source.id != *id);
        let gone = self.earlier.sources().iter().map(|source| source.id.clone()).filter(is_gone);
        self.removals = gone.map(|id| (id, None)).collect();
        (self.cause, self.is_undo) = (Cause::Undo, true);
        let changed =
            self.proposals.iter().filter(|proposal| proposal.changes_anything(&self.earlier, running));
        let changed =
            changed.map(|proposal| &proposal.source.id).chain(self.removals.iter().map(|(id, _)| id));
        Some(changed.cloned().collect::<Vec<_>>())
            .filter(|trees| !trees.is_empty())
            .ok_or(Refused::NothingBefore)
    }

    /// Reads the stored files of a revision.
    fn read_revision(
        &mut self,
        handle: &Handle,
        tree: &str,
        revision: &Revision,
        running: &[Arc<Plan>],
    ) -> Result<(), Refusal> {
        let number = revision.number;
        let mut snapshot = handle
            .changes
            .store()
            .read_snapshot(tree, &revision.configuration.identity)
            .map_err(|error| {
                Failure::new(
                    Code::Failed,
                    format!("cannot roll back {tree}: cannot read the files of revision {number}: {error}"),
                )
                .hint(format!("choose another one from woodward revisions {tree}"))
            })?;
        let reread =
            snapshot.restore_secrets(source_of(&self.earlier, tree).map_or(&[], |source| &source.vars));
        if !reread.is_empty() {
            let names = reread.join(", ");
            let text =
                format!("secrets are not stored over a reboot, so these have their present values: {names}");
            self.notices.push(notice(tree, text));
        }
        let proposal = proposal::restore(&snapshot, &self.earlier, running)?;
        if proposal.overrides.is_some() {
            let text =
                format!("the limits of woodward set do not fit revision {number}, and no longer apply");
            self.notices.push(notice(tree, text));
        }
        (self.proposals, self.removals, self.is_undo) = (vec![proposal], Vec::new(), false);
        Ok(())
    }

    /// Reads the trees that `operation` affects. It blocks on the file system.
    fn read(&mut self, handle: &Handle, operation: Operation) -> Result<(), Refusal> {
        let (running, stored, none) = (handle.plans(), handle.changes.stored(), Ledger::default());
        let ledger = |tree: &str| stored.ledgers.get(tree).unwrap_or(&none);
        match operation {
            Operation::Wanted(Wanted::Before) => drop(self.read_undo(&running)?),
            Operation::Wanted(wanted) => {
                self.proposals = proposal::read_with_saved(&wanted, &self.earlier, &running, &handle.saved)?;
                if let Wanted::Set(set) = wanted {
                    (self.skips_hooks, self.limits) = (set.save, Some(set));
                }
            }
            Operation::Undo(tree) => {
                if !self.read_undo(&running).is_ok_and(|trees| trees == [tree.as_str()]) {
                    // The daemon's last apply has changed other trees.
                    self.cause = Cause::Undo;
                    let previous = ledger(&tree).previous().ok_or(Refused::NothingBefore)?;
                    self.read_revision(handle, &tree, previous, &running)?;
                }
            }
            Operation::Rollback { tree, to } => {
                let target = rollback_target(ledger(&tree), &tree, to)?;
                self.read_revision(handle, &tree, target, &running)?;
                (self.cause, self.source) = (Cause::Rollback, Some(target.number));
                let current = ledger(&tree).current().filter(|current| current.was_live());
                if current
                    .is_some_and(|current| current.configuration.identity == target.configuration.identity)
                {
                    let number = target.number;
                    let text = format!("{tree} already runs revision {number}; choose another one with --to");
                    self.notices.push(notice(&tree, text));
                }
            }
            Operation::Remove(tree) => {
                if source_of(&self.earlier, &tree).is_none() || self.earlier.sources().len() == 1 {
                    let why = "it is already being removed, or it is the only remaining tree";
                    return Err(Refused::Broken(format!("cannot remove {tree}: {why}")).into());
                }
                self.removals.push((tree, None));
            }
            Operation::Groups(tree, change) => {
                self.proposals = vec![proposal::change_groups(&tree, &change, &self.earlier, &running)?];
            }
            Operation::Variables(sources, purpose) => {
                self.proposals = proposal::rebind(sources, purpose, &self.earlier, &running)?;
                self.skips_hooks = purpose == Purpose::Set;
            }
        }
        Ok(())
    }
}

fn rollback_target<'l>(ledger: &'l Ledger, tree: &str, to: Option<u64>) -> Result<&'l Revision, Failure> {
    let why = match (to, to.map_or_else(|| ledger.rollback_target(), |number| ledger.get(number))) {
        (_, Some(target)) if !matches!(target.stage, Stage::Refused | Stage::Preparing) => return Ok(target),
        // Its migration has not succeeded, and a rollback would skip it.
        (_, Some(target)) => format!("revision {} never took effect", target.number),
        (Some(number), None) => format!("revision {number} does not exist, or is no longer kept"),
        (None, None) => "no earlier revision was live".to_owned(),
    };
    Err(Failure::usage(format!("cannot roll back {tree}: {why}"))
        .hint(format!("list the revisions with woodward revisions {tree}")))
}

/// What a change would do to each tree, and the files of the revisions that it would create.
type Candidates = (Vec<(String, Candidate)>, Vec<Snapshot>);

impl Handle {
    /// Reads and validates a request, also against the other trees and against the digests that it must have.
    pub(in crate::runtime) async fn read_batch(
        &self,
        operation: Operation,
        terms: Terms,
    ) -> Result<Batch, Refusal> {
        let earlier = self.applied.load_full();
        if earlier.sources().is_empty() {
            let failure =
                Failure::usage("cannot change the tree: the program that embeds woodward defines it");
            return Err(failure.hint("change the tree in that program, and start the program again").into());
        }
        if !terms.dry && matches!(operation, Operation::Wanted(Wanted::File(..))) {
            // logrotate and operators send SIGHUP to make woodward reopen its log files.
            self.record().look_at_files();
        }
        let mut batch = Batch {
            earlier,
            removals: Vec::new(),
            proposals: Vec::new(),
            cause: Cause::Apply,
            source: None,
            is_undo: false,
            limits: None,
            skips_hooks: false,
            notices: Vec::new(),
            terms,
        };
        let handle = self.clone();
        let read = spawn_blocking(move || batch.read(&handle, operation).map(|()| batch));
        let mut batch = read.await.map_err(|_| Refused::Closed)??;
        let Batch { earlier, removals, proposals, terms, .. } = &mut batch;
        proposals.iter_mut().for_each(|proposal| proposal.skips_trials = terms.skips_trials);
        for id in proposals.iter().map(|proposal| &proposal.source.id) {
            if source_of(earlier, id).is_none()
                && self.plan_headers().iter().any(|plan| *plan.tree.id == **id)
            {
                let why = "it is being removed; try again when it has stopped";
                return Err(Refused::Broken(format!("cannot apply {id}: {why}")).into());
            }
        }
        self.check_failover(&proposals.iter().map(|proposal| proposal.plan.clone()).collect::<Vec<_>>())?;
        self.require_digest(&terms.expect, removals, proposals, &terms.who).await?;
        Ok(batch)
    }

    /// Returns each tree of a request with the paths that it stops at once. A rolling restart is not included, because it
    /// waits for each instance separately.
    pub(in crate::runtime) async fn stopped_by(
        &self,
        batch: &Batch,
    ) -> Result<Vec<(String, Vec<String>)>, Refused> {
        let mut trees: Vec<_> =
            batch.removals.iter().map(|(tree, _)| (tree.clone(), vec![tree.clone()])).collect();
        for proposal in &batch.proposals {
            let Forecast { tree, mut paths, .. } = self.preview(proposal, &batch.terms.who).await?;
            paths.retain(|it| matches!(it.what, What::Restart | What::Stop) && !it.supervisor && !it.in_turn);
            trees.push((tree, paths.into_iter().map(|it| it.path).collect()));
        }
        Ok(trees)
    }

    /// Returns what a request would do. It does not wait for other changes.
    pub(in crate::runtime) async fn dry_run(
        &self,
        operation: Operation,
        terms: &Terms,
    ) -> Result<Vec<Forecast>, Refusal> {
        let batch = self.read_batch(operation, terms.clone()).await;
        self.apply_finished.notify_one();
        let Batch { removals, proposals, .. } = batch?;
        let mut reloads = Vec::new();
        for (tree, expected) in removals {
            reloads.push(self.remove_tree(tree, true, expected, terms.who.clone()).await?);
        }
        for proposal in proposals {
            reloads.push(self.propose(proposal, true, &terms.who).await?);
        }
        digest::publish(&mut reloads);
        Ok(reloads.into_iter().map(|reload| reload.forecast).collect())
    }

    /// Describes the trees of a request for the machine.
    pub(in crate::runtime) async fn candidates(&self, batch: &Batch) -> Result<Candidates, Refusal> {
        let mut trees: Vec<_> =
            batch.removals.iter().map(|(tree, _)| (tree.clone(), Candidate::Remove)).collect();
        let (running, mut snapshots) = (self.plans(), Vec::new());
        for proposal in &batch.proposals {
            let tree = proposal.source.id.clone();
            if batch.limits.is_some() {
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
            let summary = match (batch.source, snapshot.summary(batch.earlier.snapshot(&tree).as_ref())) {
                (Some(source), _) => format!("rollback to {source}"),
                (None, summary) if batch.cause == Cause::Undo => format!("undo: {summary}"),
                (None, summary) => summary,
            };
            let configuration = Configuration {
                identity: snapshot.identity(),
                cause: batch.cause,
                source: batch.source,
                summary,
            };
            trees.push((tree, Candidate::Configure { configuration, differs, retries }));
            snapshots.push(snapshot);
        }
        Ok((trees, snapshots))
    }
}
