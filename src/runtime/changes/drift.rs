//! Answers how the disk differs from a revision. Rollbacks, starts, notes and problems all ask
//! here.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use woodward_host::os::clock;
use woodward_model::import::supervisord::direct::Programs;
use woodward_model::safe_path;
use woodward_model::tree::named_files::{ChangedPath, Recorded};
use woodward_model::tree::syntax::files::Files;
use woodward_model::util::task::spawn_blocking;
use woodward_model::util::values::encoding::{from_path, to_path};

use super::Revisions;
use super::store::Snapshot;
use crate::plans::set;
use crate::recovery::applied::{Applied, OtherFiles};

/// How long a query waits for a comparison. A slower one goes on, and a later query gets its
/// result.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A result is reused for this multiple of the time that it took, so that scrapes of the metrics
/// cost little.
const REUSE_FACTOR: u32 = 20;
/// A result that took less time than this is not reused.
const CHEAP: Duration = Duration::from_millis(100);

/// The last costly comparison of each tree, and the time until which it is reused.
pub(super) type Comparisons = Arc<Mutex<BTreeMap<String, (Drift, Duration)>>>;

/// How the named files on disk differ from those of a revision.
#[derive(Clone, Default)]
pub(crate) struct Drift {
    tree_file: PathBuf,
    recorded: Recorded,
    /// The named paths that differ.
    pub paths: Vec<ChangedPath>,
}

impl Drift {
    fn compare(tree_file: PathBuf, recorded: Recorded, data: &[PathBuf]) -> Drift {
        Drift { paths: recorded.changed(&tree_file, data), tree_file, recorded }
    }

    /// Compares the disk with the revision in effect. It blocks on the file system.
    pub(crate) fn from_running(applied: &Applied, tree: &str) -> Drift {
        let (file, recorded) = applied.named_files(tree).unwrap_or_default();
        Drift::compare(file, recorded, &[])
    }

    /// Compares the disk with a stored revision. What the revision in effect lists as data does not
    /// count. It blocks on the file system.
    pub(crate) fn from_stored(applied: &Applied, revision: &Snapshot) -> Drift {
        let (_, running) = applied.named_files(&revision.source.id).unwrap_or_default();
        Drift::compare(revision.source.file.clone(), revision.named(), &running.left_out())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns a shell command that brings back the links and the commits of the revision, if any
    /// have changed. It blocks on the file system.
    pub(crate) fn command_to_restore(&self) -> Option<String> {
        self.recorded.command_to_restore(&self.tree_file, &self.paths)
    }

    /// Returns what to record for a start that has found this difference, if any of it is at a path
    /// that the service `names`. It blocks on the file system.
    pub(crate) fn at_start(
        &self,
        generation: u64,
        names: &dyn Fn(&Path) -> bool,
    ) -> Option<OtherFiles> {
        let own: Vec<&ChangedPath> = self.paths.iter().filter(|it| names(&it.root)).collect();
        Some(OtherFiles {
            generation,
            at: own.first()?.root.display().to_string(),
            changes: own.iter().map(|it| it.fingerprint()).collect(),
            is_other_release: own.iter().any(|it| self.recorded.has_moved(&it.root)),
            holds_roll: false,
        })
    }

    /// Returns whether the last start of `service` found the very files that `root` has now.
    pub(super) fn was_loaded_by(&self, applied: &Applied, service: &str, root: &Path) -> bool {
        let Some(started) = applied.other_files.get(service) else { return false };
        self.paths.iter().any(|it| it.root == root && started.changes.contains(&it.fingerprint()))
    }

    /// Returns the first named path at which the `other` revision has replaced this one: a link
    /// leads to its files, or files of this revision have its contents. New files do not count,
    /// because they may be uploads. It blocks on the file system.
    pub(super) fn replaced_by(&self, other: &Snapshot) -> Option<ChangedPath> {
        let theirs = other.named();
        // If a file that it had changed is back, the code has been restored, and what still has its
        // contents is a cache.
        let is_restored = theirs.all_changed_since(&self.recorded).iter().any(|change| {
            let here = self.paths.iter().filter(|it| it.root == change.root);
            let differing: HashSet<&PathBuf> =
                here.flat_map(|it| &it.files).map(|it| &it.name).collect();
            change.files.iter().any(|it| it.before.is_some() && !differing.contains(&it.name))
        });

        self.paths.iter().find_map(|path| {
            if self.recorded.has_same_links(&path.root) == Some(false)
                && theirs.has_same_links(&path.root) == Some(true)
            {
                return Some(path.clone());
            }

            if is_restored {
                return None;
            }

            let files = theirs.files(&path.root)?;
            let mut replaced = path.clone();
            replaced.files.retain(|file| {
                file.before.is_some()
                    && file.now.is_some()
                    && file.now == files.get(&file.name).copied()
            });
            (!replaced.files.is_empty()).then_some(replaced)
        })
    }
}

/// Returns the tree files and environment files that differ from those of a revision, and the
/// layers that it lacks, each with its contents on disk. It blocks on the file system.
pub(super) fn edited_files(revision: &Snapshot) -> Vec<(String, Option<Vec<u8>>)> {
    let file = &revision.source.file;
    let stored = revision.files();
    let read = |path: &str| safe_path::read(&to_path(path)).ok();

    let mut edited = Vec::new();
    // The snapshot of a `supervisord.conf` has the converted text, which is never that of the file.
    for (path, content) in stored.iter().filter(|(_, it)| Programs::from_text(it).is_none()) {
        let on_disk = read(path);
        if on_disk.as_deref() != Some(*content) {
            edited.push(((*path).to_owned(), on_disk));
        }
    }

    for layer in Files::default().layers(file) {
        let path = from_path(&layer);
        if layer != set::layer_of(file) && !stored.contains_key(path.as_str()) {
            let on_disk = read(&path);
            edited.push((path, on_disk));
        }
    }
    edited
}

impl Revisions {
    /// Like [`Drift::from_running`], for a query. Returns `None` if the tree names no files, or if
    /// the comparison takes too long.
    pub(super) async fn drift(&self, tree: &str) -> Option<Drift> {
        let (file, recorded) =
            self.applied.load().named_files(tree).filter(|(_, it)| !it.is_empty())?;
        let tree = tree.to_owned();

        let compare = async {
            let mut comparisons = self.comparisons.clone().lock_owned().await;
            comparisons.retain(|_, (_, valid_until)| clock::precise() < *valid_until);
            if let Some((earlier, _)) = comparisons.get(&tree)
                && earlier.recorded == recorded
            {
                return Some(earlier.clone());
            }

            let compared = spawn_blocking(move || {
                let began = clock::precise();
                let drift = Drift::compare(file, recorded, &[]);
                let took = clock::precise().saturating_sub(began);
                if took > CHEAP {
                    comparisons.insert(tree, (drift.clone(), began + took * REUSE_FACTOR));
                }
                drift
            });
            compared.await.ok()
        };
        tokio::time::timeout(TIMEOUT, compare).await.ok()?
    }
}
