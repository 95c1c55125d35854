//! Recognizes builds among the `apply_first` steps. Release 0.7 taught a build in the tree, and
//! those trees need a rollback to run it. A build in the shell needs nothing of this.
//!
//! A step counts as a *build* if it has replaced more than half of the files of a path that another
//! service names. That is a guess, so the apply reports it. A build runs again whenever its output
//! was made from another release, even in a rollback, unless that output has been restored. Every
//! other step may be a migration, which must not meet a newer schema. If it may be an incremental
//! build too, the rollback is refused.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use super::{Applier, Proposal};
use crate::plan::WorkerPlan;
use crate::runtime::changes::machine::{Build, ChangeInput, Revision, RevisionLedger};
use crate::runtime::recovery::applied::Applied;
use crate::tree::named_files::git::is_tracked;
use crate::tree::named_files::{ChangedPath, Recorded};
use crate::util::input;
use crate::util::secrets::hide;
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
    /// Whether the output is already that of the revision. A checkout restores the schema that a
    /// migration has dumped, and that migration must not run.
    is_restored: bool,
}

/// The named paths that were written while a step ran, as [`Build`] stores them.
pub(super) struct Written {
    touched: Vec<String>,
    outputs: Vec<String>,
}

impl Written {
    /// Adds the rewritten paths to the known `outputs`, unless the next deploy may have written
    /// them. It blocks on the file system.
    pub(super) fn between(
        before: &Fingerprints,
        after: Fingerprints,
        mut outputs: Vec<PathBuf>,
        is_overtaken: bool,
    ) -> Written {
        let mut touched = Vec::new();
        for (root, files) in after {
            if before.get(&root) != Some(&files) {
                touched.push(without_links(&root));
            }
            let is_output = before.get(&root).is_some_and(|before| is_rewritten(before, &files));
            if is_output && !is_overtaken && !outputs.contains(&root) {
                outputs.push(root);
            }
        }
        Written { touched, outputs: outputs.iter().map(|root| without_links(root)).collect() }
    }
}

fn input_of(step: &WorkerPlan) -> u64 {
    let files = step.files.iter().filter_map(|named| named.digest).flat_map(u64::to_le_bytes);
    fnv1a(step.command.join("\0").bytes().chain(files))
}

/// A running service may write a few files while a migration runs, but it does not replace most of
/// them.
fn is_rewritten(before: &HashSet<u64>, after: &HashSet<u64>) -> bool {
    if before.is_empty() {
        !after.is_empty()
    } else {
        before.intersection(after).count() * 2 < before.len()
    }
}

impl Proposal {
    pub(super) fn has_stale_build(&self) -> bool {
        self.builds.values().any(|build| build.is_stale)
    }

    /// Makes it the proposal of an exact rollback, which takes effect only if every output is
    /// restored.
    pub(super) fn make_exact(&mut self) {
        self.is_exact = true;
        for build in self.builds.values_mut() {
            build.is_restored = true;
            build.is_stale = false;
        }
    }

    /// Returns whether going back may run a step.
    pub(super) fn may_rebuild(&self, step: &str) -> bool {
        self.builds.get(step).is_some_and(|build| !build.is_restored)
    }

    /// Looks up which of its steps are builds, and which have last run for a release that never
    /// took effect. `changed` is how the disk differs from `revision`, which is the target of
    /// going back, or else the running one. It blocks on the file system.
    pub(super) fn find_builds(
        &mut self,
        ledger: &RevisionLedger,
        applied: &Applied,
        revision: &Recorded,
        changed: &[ChangedPath],
    ) {
        let roots: Vec<PathBuf> = self.named().digests().into_keys().map(to_path).collect();
        let unapplied = self.unapplied_output(changed, revision, applied);
        let is_after_refusal = ledger.kept_by_refusal().is_some();
        // A cold start whose build has failed has recorded the output of an earlier release.
        let is_reliable = !self.is_from_disk || ledger.current().is_some_and(Revision::has_served);
        let is_as_recorded =
            |root: &PathBuf| revision.has_files(root) && changed.iter().all(|it| it.root != *root);
        let (_, running) = applied.named_files(&self.source.id).unwrap_or_default();

        let steps: Vec<(String, u64)> =
            self.steps().map(|it| (it.path.clone(), input_of(it))).collect();
        for (step, input) in steps {
            let run = ledger.builds.get(&step);
            let has_other_input = run.is_some_and(|run| run.input != Some(input));
            let was_refused = is_after_refusal && has_other_input;
            let restart = applied.other_files.get(&step);
            let was_restarted = restart.is_some_and(|it| it.is_other_release);
            if was_refused || was_restarted {
                self.steps_of_other_release.push(step.clone());
            }

            // An apply must not deploy what the step has written for another release.
            let may_have_written =
                |root: &PathBuf| run.is_none_or(|it| it.touched.contains(&without_links(root)));
            let has_left_files = was_refused && roots.iter().any(may_have_written)
                || was_restarted && unapplied.iter().any(may_have_written);
            let mut outputs = roots.clone();
            outputs.retain(|root| run.is_some_and(|it| it.outputs.contains(&without_links(root))));

            if !outputs.is_empty() || self.is_from_disk && has_left_files {
                // Untracked output that both releases share has not been restored, and neither have
                // the pages or the dependencies that the other release has written
                // beside it.
                let is_shared = |root: &PathBuf| {
                    !revision.differs_in_place(&running, root) && is_tracked(root) == Some(false)
                };
                let leaves_other_release =
                    if self.is_from_disk { was_refused } else { has_other_input };
                let must_repeat = leaves_other_release && outputs.iter().all(is_shared);
                let is_restored = is_reliable
                    && !must_repeat
                    && !outputs.is_empty()
                    && outputs.iter().all(is_as_recorded);
                let is_stale = !is_restored && (has_other_input || restart.is_some());
                self.builds.insert(step, KnownBuild { outputs, is_stale, is_restored });
            }
        }
    }

    /// Returns whether a `changed` path seems to have the later output of a step that going back
    /// skips. It blocks on the file system.
    pub(super) fn has_later_output(
        &self,
        changed: &ChangedPath,
        running: &Recorded,
        ledger: &RevisionLedger,
    ) -> bool {
        let root = &changed.root;
        let Some((own, theirs)) = self.named().files(root).zip(running.files(root)) else {
            return false;
        };
        if changed.has_only_new_files() && !own.is_empty() {
            return false;
        }

        let differing: HashSet<&PathBuf> = changed.files.iter().map(|file| &file.name).collect();
        let is_partly_restored = own.iter().any(|(name, sum)| {
            theirs.get(name).is_some_and(|it| it != sum) && !differing.contains(name)
        });
        let is_as_left =
            changed.files.iter().all(|file| file.now == theirs.get(&file.name).copied());

        let has_written = |step: &WorkerPlan| {
            match ledger.builds.get(&step.path) {
                Some(run) => is_as_left && run.touched.contains(&without_links(root)),
                // Nothing is known about a step that only a cold start or release 0.6 has run.
                None => !own.is_empty() && !step.files.iter().any(|it| it.path.starts_with(root)),
            }
        };
        !is_partly_restored && self.steps_replaced_in_place(running).into_iter().any(has_written)
    }

    /// Returns the files that a step may be about to build. A path that contains its source is no
    /// output.
    pub(super) async fn possible_outputs(&self, step: &str) -> Fingerprints {
        let (recorded, sources) = (self.named(), self.files_of(&[step.to_owned()]));
        let read =
            move || recorded.fingerprints(&|root| !sources.iter().any(|it| it.starts_with(root)));
        spawn_blocking(read).await.unwrap_or_default()
    }
}

/// Resolves the links above an output, which a failed build may have deleted.
fn without_links(root: &Path) -> String {
    let above = input::resolved(root.parent().unwrap_or(root));
    from_path(&input::resolved(&above.join(root.file_name().unwrap_or_default())))
}

impl Applier<'_> {
    /// Records a run of a step, and tells the client of an apply if the step counts as a build.
    pub(super) async fn record_run(
        &self,
        proposal: &mut Proposal,
        step: String,
        written: Written,
        has_succeeded: bool,
    ) {
        let Written { touched, outputs } = written;
        // A step that fails before it has written anything leaves its earlier output intact.
        if !has_succeeded && touched.is_empty() {
            return;
        }

        if proposal.is_from_disk && !outputs.is_empty() {
            let text = format!(
                "{step} counts as a build because it rewrites {}, so a rollback will run it unless that output has been restored; if it is a migration, remove its output from `files`",
                outputs.join(", ")
            );
            proposal.warnings.push(hide(&proposal.plan.secrets, &text));
        }

        let input = proposal.steps().find(|it| has_succeeded && it.path == step).map(input_of);
        let tree = proposal.source.id.clone();
        self.changes
            .feed(ChangeInput::Built { tree, step, build: Build { input, outputs, touched } })
            .await;
    }

    /// Records the builds that going back skips as up to date, so that no later apply makes up for
    /// them.
    pub(super) async fn record_restored_outputs(&self, proposal: &Proposal) {
        let tree = &proposal.source.id;
        let stored = self.runtime.revisions().stored();
        let Some(ledger) = stored.ledgers.get(tree) else { return };

        for step in &proposal.skipped_steps {
            if let Some(run) = ledger.builds.get(step)
                && proposal.builds.contains_key(step)
            {
                let input = proposal.steps().find(|it| it.path == *step).map(input_of);
                let build = Build { input, ..run.clone() };
                self.changes
                    .feed(ChangeInput::Built { tree: tree.clone(), step: step.clone(), build })
                    .await;
            }
        }
    }
}
