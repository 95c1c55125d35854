//! Follows what the `apply_first` steps do to the named files.
//!
//! A step is a *build* if it has replaced most files of a path that another service names. A build runs again
//! whenever its output was made from another release, even in a rollback. Every other step may be a
//! migration, which must not meet a newer schema. If it may be an incremental build too, the rollback is refused.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Applier, Proposal, Refused};
use crate::plan::WorkerPlan;
use crate::runtime::Who;
use crate::runtime::changes::machine::{Build, Event, Machine, Phase};
use crate::runtime::changes::store::Snapshot;
use crate::tree::named_files::{ChangedPath, Recorded};
use crate::tree::{self, Files, Options};
use crate::util::input;
use crate::util::task::spawn_blocking;
use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::fnv1a;

/// The files of each named path that a step may be about to write.
pub(super) type Fingerprints = BTreeMap<PathBuf, HashSet<u64>>;

/// A build of a proposal that has last written to the very paths that the proposal names.
#[derive(Clone)]
pub(super) struct KnownBuild {
    pub outputs: Vec<PathBuf>,
    /// Whether that run has failed, or had another input than the proposal gives it.
    pub is_stale: bool,
}

fn input_of(step: &WorkerPlan) -> u64 {
    let files = step.files.iter().filter_map(|named| named.digest).flat_map(u64::to_le_bytes);
    fnv1a(step.command.join("\0").bytes().chain(files))
}

/// A running service may write a few files while a migration runs, but it does not replace most of them.
fn is_rewritten(before: &HashSet<u64>, after: &HashSet<u64>) -> bool {
    if before.is_empty() { !after.is_empty() } else { before.intersection(after).count() * 2 < before.len() }
}

impl Proposal {
    pub(super) fn named(&self) -> Recorded {
        self.options.files.named(&self.source.file)
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &WorkerPlan> {
        self.plan.workers.iter().filter(|worker| worker.apply_first)
    }

    fn files_of(&self, steps: &[String]) -> Vec<PathBuf> {
        let named = self.steps().filter(|step| steps.contains(&step.path)).flat_map(|step| &step.files);
        named.map(|it| it.path.clone()).collect()
    }

    pub(super) fn has_stale_build(&self) -> bool {
        self.builds.values().any(|build| build.is_stale)
    }

    /// Looks up which of its steps are builds. It blocks on the file system.
    pub(super) fn find_builds(&mut self, machine: &Machine) {
        let Some(ledger) = machine.ledgers.get(&self.source.id) else { return };
        for (path, build) in &ledger.builds {
            let Some(input) = self.steps().find(|step| step.path == *path).map(input_of) else { continue };
            let mut outputs: Vec<PathBuf> = self.named().digests().into_keys().map(to_path).collect();
            // An apply must not deploy what the step has written for a refused release.
            let has_left_files = self.is_from_disk
                && ledger.kept_by_refusal().is_some()
                && outputs.iter().any(|root| build.touched.contains(&without_links(root)));
            outputs.retain(|root| build.outputs.contains(&without_links(root)));

            if !outputs.is_empty() || has_left_files {
                self.builds
                    .insert(path.clone(), KnownBuild { outputs, is_stale: build.input != Some(input) });
            }
        }
    }

    /// Returns the steps that going back skips, although their files were replaced in place.
    pub(super) fn steps_to_skip(&self, running: &Recorded) -> Vec<&WorkerPlan> {
        let recorded = self.named();
        let is_replaced =
            |step: &WorkerPlan| step.files.iter().any(|it| recorded.differs_in_place(running, &it.path));
        self.steps().filter(|step| !self.builds.contains_key(&step.path) && is_replaced(step)).collect()
    }

    /// Returns whether a `changed` path seems to have the later output of a step that going back skips. It
    /// blocks on the file system.
    pub(super) fn has_later_output(
        &self,
        changed: &ChangedPath,
        running: &Recorded,
        machine: &Machine,
    ) -> bool {
        let root = &changed.root;
        let Some((own, theirs)) = self.named().files(root).zip(running.files(root)) else { return false };
        if changed.has_only_new_files() && !own.is_empty() {
            return false;
        }

        let differing: HashSet<&PathBuf> = changed.files.iter().map(|file| &file.name).collect();
        let is_partly_restored = own
            .iter()
            .any(|(name, sum)| theirs.get(name).is_some_and(|it| it != sum) && !differing.contains(name));
        let is_as_left = changed.files.iter().all(|file| file.now == theirs.get(&file.name).copied());

        let has_written = |step: &WorkerPlan| {
            match machine.ledgers.get(&self.source.id).and_then(|ledger| ledger.builds.get(&step.path)) {
                Some(run) => is_as_left && run.touched.contains(&without_links(root)),
                // Nothing is known about a step that only a cold start or release 0.6 has run.
                None => !own.is_empty() && !step.files.iter().any(|it| it.path.starts_with(root)),
            }
        };
        !is_partly_restored && self.steps_to_skip(running).into_iter().any(has_written)
    }

    /// Returns the files that a step may be about to build. A path that contains its source is no output.
    pub(super) async fn possible_outputs(&self, step: &str) -> Fingerprints {
        let (recorded, sources) = (self.named(), self.files_of(&[step.to_owned()]));
        let read = move || recorded.fingerprints(&|root| !sources.iter().any(|it| it.starts_with(root)));
        spawn_blocking(read).await.unwrap_or_default()
    }

    /// Reads the named files again, except those in `kept`. Returns whether any have changed. It blocks on the
    /// file system.
    fn rehash(&mut self, kept: &[PathBuf]) -> bool {
        let file = &self.source.file;
        let mut recorded = self.named();
        recorded.refresh(file, kept);
        if recorded == self.named() {
            return false;
        }

        recorded.submitted_version = Some(self.submitted_version);
        let files = Files::as_seen(self.options.files.seen());
        files.record_named(file, recorded.clone());
        let options = Options { files, ..self.options.clone() };
        let Some(new) = tree::read_without_keys(file, &options).plan else { return false };

        self.options.files.record_named(file, recorded);
        let plan = Arc::make_mut(&mut self.plan);
        plan.version = new.version;
        plan.workers.iter_mut().zip(new.workers).for_each(|(worker, new)| worker.files = new.files);
        true
    }
}

/// Resolves the links above an output, which a failed build may have deleted.
fn without_links(root: &Path) -> String {
    let above = input::resolved(root.parent().unwrap_or(root));
    from_path(&input::resolved(&above.join(root.file_name().unwrap_or_default())))
}

impl Applier<'_> {
    /// Records what the last of the steps that `ran` has written, in the proposal and in its revision.
    pub(super) async fn record_step(
        &self,
        proposal: &mut Proposal,
        ran: &[String],
        before: Fingerprints,
        has_succeeded: bool,
        who: &Who,
    ) -> Result<(), Refused> {
        let Some(step) = ran.last().cloned() else { return Ok(()) };
        if !proposal.has_checked_files() || proposal.named().is_empty() {
            return Ok(());
        }
        // No dry run can know the output of a build, so the digest is checked before it changes.
        let is_as_expected = proposal.expected.is_some() && self.preview(proposal, who).await.is_ok();

        let after = proposal.possible_outputs(&step).await;
        let is_followed =
            self.runtime.revisions().stored().changes.iter().any(|it| it.phase == Phase::Queued);
        let sources = proposal.files_of(ran);
        let mut outputs = proposal.builds.get(&step).map(|build| build.outputs.clone()).unwrap_or_default();
        let mut new = proposal.clone();
        let read = spawn_blocking(move || {
            // If the next deploy has begun, it may have written the files, and the steps must still run for it.
            let is_overtaken = is_followed || sources.iter().any(|root| new.named().has_moved(root));
            let mut touched: Vec<String> = Vec::new();
            for (root, files) in after {
                if before.get(&root) != Some(&files) {
                    touched.push(without_links(&root));
                }
                let is_output = before.get(&root).is_some_and(|before| is_rewritten(before, &files));
                if is_output && !is_overtaken && !outputs.contains(&root) {
                    outputs.push(root);
                }
            }

            let has_changed = new.rehash(if is_overtaken { &sources[..] } else { &[] });
            (new, has_changed, touched, outputs.iter().map(|root| without_links(root)).collect::<Vec<_>>())
        });
        let (new, has_changed, touched, outputs) = read.await.map_err(|_| Refused::Closed)?;
        *proposal = new;

        // A step that fails before it has written anything leaves its earlier output intact.
        if has_succeeded || !touched.is_empty() {
            let input = proposal.steps().find(|it| has_succeeded && it.path == step).map(input_of);
            let tree = proposal.source.id.clone();
            self.changes.feed(Event::Built { tree, step, build: Build { input, outputs, touched } }).await;
        }
        if has_changed && let Some(revision) = &mut proposal.revision {
            let snapshot = Snapshot::new(proposal.source.clone(), proposal.options.files.used());
            revision.configuration.identity = snapshot.identity();
            self.changes.amend(revision.number, snapshot).await;
        }
        if has_changed && is_as_expected {
            proposal.expected = None;
            proposal.expected = self.preview(proposal, who).await?.digest;
        }
        Ok(())
    }
}
