//! Finds out whether a release that was refused or rolled back is still on disk, where the next
//! start would run it. That is a problem until the files are restored, or another apply takes
//! effect.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::settings::boot;
use woodward_model::plan::Plan;
use woodward_model::safe_path;
use woodward_model::tree;
use woodward_model::util::input::hang;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;
use woodward_model::util::values::{list_first, shell_quote};

use super::drift::{Drift, edited_files};
use super::machine::{Machine, Revision, RevisionLedger, Stage};
use super::store::Snapshot;
use super::{Changes, RevisionEntry, Revisions, notice};
use crate::recovery::boot::NextStart;

/// How often the disk is examined at most while it has a failed release.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after an examination is at least this multiple of the time that it took.
const REST_FACTOR: u32 = 20;
/// How long a query waits for an examination.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the result of a change waits for it. Unlike a query, the result is printed only once.
pub(super) const RESULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A cause names at most this many services.
const MAX_NAMED: usize = 3;

/// The failed releases that are on disk, by tree.
pub(super) type FailedReleases = Mutex<BTreeMap<String, FailedRelease>>;

#[derive(Clone, Debug, PartialEq)]
pub struct FailedRelease {
    /// What is on disk, and what the next start would do with it.
    pub cause: String,
    /// The command to run next, and the whole instruction.
    pub command: String,
    pub advice: String,
    /// Whether the tree cannot even be read.
    pub(super) is_invalid: bool,
}

impl FailedRelease {
    fn new(cause: String, restore: Option<String>, tree: &str, file: &Path) -> FailedRelease {
        let apply =
            shell_quote(&["woodward".to_owned(), "apply".to_owned(), file.display().to_string()]);
        let advice = match &restore {
            Some(command) => {
                format!("restore the files with `{command}` and rebuild if needed, or apply a fix")
            }
            None => format!("restore or fix the files, and run {apply}"),
        };
        // An apply alone would fail again, so the next step is then the list that has the whole
        // instruction.
        let command = restore.unwrap_or_else(|| format!("woodward revisions {tree}"));
        FailedRelease { cause, command, advice, is_invalid: false }
    }

    pub(super) fn describe(&self) -> String {
        format!("{}; {}", self.cause, self.advice)
    }
}

/// Returns a tree file or environment file whose contents on disk are those of `failed`, and do not
/// run.
fn edited_file(running: &Snapshot, failed: &Snapshot) -> Option<String> {
    let theirs = failed.files();
    let mut edited = edited_files(running).into_iter();
    let left = edited.find(|(path, on_disk)| {
        on_disk.is_some() && on_disk.as_deref() == theirs.get(path.as_str()).copied()
    });
    left.map(|(path, _)| path)
}

/// Fails if a service would not start because a path is refused.
fn check_links(plan: &Plan) -> Result<(), Failure> {
    let refusal = plan.workers.iter().find_map(|worker| {
        let refused =
            tree::unusable_paths(worker).into_iter().find(|it| safe_path::is_refusal(&it.error));
        worker.environment_refusal.clone().or(refused.map(|it| it.to_string()))
    });
    match refusal {
        Some(why) => Err(Failure::new(Code::Config, hide(&plan.secrets, &why))),
        None => Ok(()),
    }
}

impl Revisions {
    /// Returns a failed release that a boot has started, while the files of the last live revision
    /// are missing.
    fn find_started_release(&self, tree: &str, ledger: &RevisionLedger) -> Option<FailedRelease> {
        let number = ledger.abandoned_but_started()?.number;
        let live = ledger.last_live()?;
        let snapshot = self.store().read_snapshot(tree, &live.configuration.identity).ok()?;
        let file = &snapshot.source.file;
        let drift = Drift::from_stored(&self.applied(), &snapshot);

        let restore = drift.command_to_restore();
        let is_on_disk = restore.is_some() || drift.paths.iter().any(|it| !it.has_only_new_files());
        let cause = format!(
            "revision {number} of {tree} is a release that had failed, and was started from disk"
        );
        let restore = restore
            .map(|command| format!("{command} && woodward rollback {tree} --to {}", live.number));
        is_on_disk.then(|| FailedRelease::new(cause, restore, tree, file))
    }

    /// Returns the failed release of a tree that is on disk now. `services` are those of its
    /// children that keep running from named files. It blocks on the file system.
    fn find_failed_release(&self, tree: &str, services: &[String]) -> Option<FailedRelease> {
        let stored = self.stored();
        let ledger = stored.ledgers.get(tree)?;
        if let Some(started) = self.find_started_release(tree, ledger) {
            return Some(started);
        }

        let abandoned: Vec<&Revision> = ledger.abandoned();
        if abandoned.is_empty() {
            return None;
        }
        let applied = self.applied.load_full();
        let running = applied.snapshot(tree)?;
        let file = &running.source.file;
        if !applied.start_command()?.reads(file) && boot::entry_of_file(file).is_none() {
            return None;
        }

        let drift = Drift::from_running(&applied, tree);
        // The revision in effect may have failed too.
        let has_worked = ledger.current().is_some_and(Revision::has_served);
        let restore = || if has_worked { drift.command_to_restore() } else { None };

        abandoned.into_iter().find_map(|revision| {
            let identity = &revision.configuration.identity;
            if identity.is_empty() {
                let invalid = NextStart::new(&applied, &self.saved).rejected_trees(check_links);
                let error = &invalid.iter().find(|it| it.file == *file)?.error;
                let cause =
                    format!("the next start of {tree}, such as at a boot, would fail: {error}");
                return Some(FailedRelease {
                    is_invalid: true,
                    ..FailedRelease::new(cause, restore(), tree, file)
                });
            }

            let failed = self.store().read_snapshot(tree, identity).ok()?;
            let named = drift.replaced_by(&failed);
            let has_loaded_it = |service: &&str| {
                named.as_ref().is_some_and(|it| drift.was_loaded_by(&applied, service, &it.root))
            };
            let started: Vec<&str> =
                services.iter().map(String::as_str).filter(has_loaded_it).collect();
            let effect = match started.as_slice() {
                [] => "the next start, such as at a boot, would run it".to_owned(),
                [only] => format!("{only} has already been started from it"),
                several => {
                    format!("{} have already been started from it", list_first(several, MAX_NAMED))
                }
            };

            let is_refused_code = revision.stage == Stage::Refused && named.is_some();
            let place =
                named.map(|path| path.to_string()).or_else(|| edited_file(&running, &failed))?;
            let outcome =
                if revision.stage == Stage::Refused { "was refused" } else { "was rolled back" };
            let cause = format!(
                "revision {} of {tree} {outcome}, but is still on disk at {place}, and {effect}",
                revision.number
            );
            let restore = restore();
            let needs_rollback = is_refused_code && has_worked && restore.is_none();
            let mut release = FailedRelease::new(cause, restore, tree, file);
            // An apply of the restored files would repeat the old migration.
            if needs_rollback {
                release.advice =
                    format!("restore the files and run woodward rollback {tree}, or apply a fix");
            }
            Some(release)
        })
    }

    /// Returns the failed releases that were on disk when it was last examined.
    #[cfg(feature = "full")]
    pub fn failed_releases(&self) -> BTreeMap<String, FailedRelease> {
        self.failed_releases.locked().clone()
    }
}

impl Changes {
    /// Examines the disk for each tree that has an abandoned revision.
    pub(super) fn check_for_failed_releases(&self, machine: &Machine) {
        for tree in machine.ledgers.keys().cloned() {
            let changes = self.clone();
            spawn(async move { changes.examine_disk(tree).await });
        }
    }

    /// Like [`Revisions::list`], with an up-to-date notice about a failed release.
    pub async fn list_revisions(&self, tree: &str, number: Option<u64>) -> Vec<RevisionEntry> {
        let is_known = || self.revisions.failed_releases.locked().contains_key(tree);
        if is_known() {
            self.failed_release(tree, TIMEOUT).await;
        }

        let all = self.revisions.list(&self.runtime, tree, number).await;
        // A failed release that has come back to the disk shows as a difference from what runs.
        let has_differences = all.iter().any(|revision| !revision.notices.is_empty());
        if has_differences && !is_known() && self.failed_release(tree, TIMEOUT).await.is_some() {
            return self.revisions.list(&self.runtime, tree, number).await;
        }
        all
    }

    /// Brings the problem of a tree up to date, and returns it. A slow examination goes on in the
    /// background.
    pub(super) async fn failed_release(
        &self,
        tree: &str,
        timeout: Duration,
    ) -> Option<FailedRelease> {
        let (changes, tree) = (self.clone(), tree.to_owned());
        let examination = spawn(async move { changes.examine_disk(tree).await });
        tokio::time::timeout(timeout, examination).await.ok()?.ok()?
    }

    async fn examine_disk(&self, tree: String) -> Option<FailedRelease> {
        let (found, is_new) = self.update_failed_release(&tree).await;
        if is_new {
            spawn(self.clone().await_restored_files(tree));
        }
        found
    }

    /// Nothing announces a change of the files, so they are examined until the problem is over.
    async fn await_restored_files(self, tree: String) {
        let mut pause = INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let began = clock::precise();
            if self.update_failed_release(&tree).await.0.is_none() {
                return;
            }
            pause = INTERVAL.max(clock::precise().saturating_sub(began) * REST_FACTOR);
        }
    }

    /// Returns the failed release on disk, and whether the tree had none before.
    async fn update_failed_release(&self, tree: &str) -> (Option<FailedRelease>, bool) {
        let has_any = |it: &RevisionLedger| {
            !it.abandoned().is_empty() || it.abandoned_but_started().is_some()
        };
        let has_abandoned = self.revisions.stored().ledgers.get(tree).is_some_and(has_any);
        let mut found = None;
        if has_abandoned {
            let plans = self.runtime.plans.load_full();
            let workers = plans.iter().flat_map(|plan| plan.workers_within(tree));
            let services = workers.filter(|it| !it.oneshot && !it.files.is_empty());
            let services: Vec<String> = services.map(|it| it.path.to_string()).collect();

            let (revisions, tree) = (Arc::clone(&self.revisions), tree.to_owned());
            let find = move || revisions.find_failed_release(&tree, &services);
            found = hang::in_background("failed release", &[], find).await;
        }

        let mut known = self.revisions.failed_releases.locked();
        let earlier = match &found {
            Some(release) => known.insert(tree.to_owned(), release.clone()),
            None => known.remove(tree),
        };
        drop(known);

        // The event wakes the monitor, which lists the problem.
        let is_new = earlier.is_none() && found.is_some();
        if let Some(release) = &found
            && is_new
        {
            self.runtime.record.fact(notice(tree, release.cause.clone()));
            self.runtime.record.flush_events();
        }
        (found, is_new)
    }
}
