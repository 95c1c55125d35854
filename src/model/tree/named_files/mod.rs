//! The key `files`, with which a service names the files that it is made of.
//!
//! The digest of each named path is part of the service's plan, so a changed file is deployed like
//! any other change. The digests are stored with the copy of the tree files ([`Recorded`]). A
//! daemon that follows another therefore builds the same plans without reading a named file.
//!
//! Only a reader that asks for it computes digests ([`Hashing`]), and the daemon does so on another
//! thread.
//!
//! `runtime/changes/drift.rs` compares the disk with a revision, and `control/hosts/copy` takes the
//! files to other hosts.

mod digest;
mod git;
mod index;
mod origin;
#[cfg(test)]
mod tests;
pub mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::describe_io_error;
use super::expansion::expand::Reader;
use super::expansion::variables::Variables;
use super::syntax::decoded::DecodedTable;
use crate::plan::WorkerPlan;
use crate::plan::files::{NamedPath, has_data_name, normalize, written_paths};
use crate::safe_path::{self, Accept};
use crate::util::diagnostic::source::{Span, directory, is_toml};
use crate::util::input::hang;
use crate::util::sort::CollectMap;
use crate::util::sync::Locked;
use crate::util::values::encoding::{from_path, to_path};
pub use digest::Digest;
use digest::Hasher;
#[cfg(feature = "full")]
pub use digest::hash_contents;
#[cfg(feature = "full")]
pub use index::Checksum;
pub use index::{ChangedPath, Checksums, describe_refused_rollback, list_paths};
use index::{Index, IndexWriter};
use origin::Origin;
#[cfg(feature = "full")]
pub use walk::is_data;
pub use walk::{Found, LeftOut, walk};

/// The directories in which woodward keeps its own state.
static OWN_DIRECTORIES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Leaves a daemon's run state and its state directory out of every named directory that this
/// process reads.
pub fn leave_out_own(run: &Path, history: Option<&Path>) {
    // The history is in `STATE/TREE/history`, and the state directory itself may be that of the
    // project.
    let state = history.and_then(|history| history.ancestors().nth(2));
    let mut own = OWN_DIRECTORIES.locked();
    own.extend([Some(run), history, state].into_iter().flatten().map(Path::to_owned));
    if let Some(state) = state {
        own.insert(state.join(".revisions"));
    }
}

/// Whether reading a tree also reads the files that its services name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hashing {
    /// Only the digests in a snapshot are used.
    #[default]
    Off,
    /// The digests that a snapshot lacks are computed. A failure is a warning, so that the tree
    /// still starts.
    Lenient,
    /// All digests are computed, and a failure is an error.
    Strict,
}

/// The named files of one tree, as they were when it was read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recorded {
    /// The state of each named path, by its encoded form.
    paths: BTreeMap<String, State>,
    left_out: BTreeSet<String>,
    /// The version of the plan as it was submitted, if its `apply_first` steps have changed the
    /// files since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_version: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct State {
    /// It is `None` if the files could not be read.
    digest: Option<u64>,
    #[serde(default)]
    origin: Origin,
    /// Release 0.5 has stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<Index>,
}

impl State {
    /// Returns how the files at `root` differ now, or `None` if they do not. The paths in `data` do
    /// not count.
    fn compare(
        &self,
        hasher: &mut Hasher,
        root: PathBuf,
        left_out: &[PathBuf],
        data: &[PathBuf],
    ) -> Option<ChangedPath> {
        let mut read = |left_out: LeftOut| {
            let found = hasher.digest(&root, &Arc::new(left_out)).ok()?;
            Some(found.unwrap_or_else(no_files))
        };
        let now = read(LeftOut::new(left_out.to_vec()));
        if now.as_ref().map(|(digest, _)| *digest) == self.digest {
            return None;
        }

        let Some(before) = self.index.as_ref().and_then(Index::decode) else {
            // Without an index, only the digest can be compared. Try each way of computing it.
            let mut exclusions = vec![left_out.to_vec()];
            if !data.is_empty() {
                exclusions.push([left_out, data].concat());
            }
            for paths in exclusions {
                for counts_archives in [true, false] {
                    let found = read(LeftOut { counts_archives, ..LeftOut::new(paths.clone()) });
                    if found.map(|(digest, _)| digest) == self.digest {
                        return None;
                    }
                }
            }
            return Some(ChangedPath { root, files: Vec::new() });
        };

        // A new file that cannot be read, or that exceeds a limit, says nothing about those of the
        // revision.
        let now = now.and_then(|(_, index)| index.decode());
        let now =
            now.or_else(|| digest::checksums_of(&root, before.keys().cloned().collect()).ok());
        let Some(now) = now else { return Some(ChangedPath { root, files: Vec::new() }) };

        let data = LeftOut::new(data.to_vec());
        let mut changed = ChangedPath::between(root.clone(), &before, &now);
        let roots = [normalize(&root), crate::util::input::resolved(&root)];
        changed.files.retain(|file| {
            let mut above = file.name.ancestors().filter(|name| !name.as_os_str().is_empty());
            // An earlier release may have recorded a file whose name marks it as data now.
            !above.any(|name| {
                has_data_name(name)
                    || roots.iter().any(|root| data.paths.contains(&root.join(name)))
            })
        });
        (!changed.files.is_empty()).then_some(changed)
    }
}

/// Returns the digest and the index of a path that does not exist.
fn no_files() -> (u64, Index) {
    (Digest::EMPTY.0, IndexWriter::default().finish())
}

/// Returns whether a named path had any files when its `digest` was taken.
#[cfg(feature = "full")]
pub fn had_files(digest: u64) -> bool {
    digest != Digest::EMPTY.0
}

/// The first place in a tree file at which a path is named.
pub(super) struct Mention {
    span: Span,
    is_optional: bool,
}

impl Recorded {
    /// Returns each named path, in encoded form, with its digest.
    pub fn digests(&self) -> BTreeMap<&str, Option<u64>> {
        self.paths.iter().map(|(path, state)| (path.as_str(), state.digest)).collect_map()
    }

    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns the paths that are not code, even if they are in a named directory.
    pub fn left_out(&self) -> Vec<PathBuf> {
        self.left_out.iter().map(|path| to_path(path)).collect()
    }

    /// Returns the files of a named path, if they are known.
    pub fn files(&self, path: &Path) -> Option<Checksums> {
        self.paths.get(&from_path(path))?.index.as_ref()?.decode()
    }

    /// Returns the named paths of the tree file `tree` whose files are different now. The paths in
    /// `data`, which a later revision has left out, do not count. It blocks on the file system.
    pub fn changed(&self, tree: &Path, data: &[PathBuf]) -> Vec<ChangedPath> {
        let mut hasher = Hasher::new(tree);
        let left_out = self.left_out();
        let compare = |(path, state): (&String, &State)| {
            state.compare(&mut hasher, to_path(path), &left_out, data)
        };
        let changed = self.paths.iter().filter_map(compare).collect();

        hasher.finish();
        changed
    }

    /// Returns how the files at `root` differ from those in an `earlier` record, if both have their
    /// names.
    pub fn changed_since(&self, earlier: &Recorded, root: &Path) -> Option<ChangedPath> {
        let mut changed =
            ChangedPath::between(root.to_owned(), &earlier.files(root)?, &self.files(root)?);
        changed.files.retain(|file| !has_data_name(&file.name));
        Some(changed)
    }

    /// Returns the named paths whose files differ from those in an `earlier` record.
    pub fn all_changed_since(&self, earlier: &Recorded) -> Vec<ChangedPath> {
        let differing = self.paths.iter().filter(|(path, own)| {
            earlier.paths.get(*path).is_some_and(|it| it.digest != own.digest)
        });
        let changed = differing.filter_map(|(path, _)| self.changed_since(earlier, &to_path(path)));
        changed.filter(|path| !path.files.is_empty()).collect()
    }

    /// Returns whether files are recorded for a named path. A cold start records an output before
    /// its first build.
    pub fn has_files(&self, root: &Path) -> bool {
        let digest = self.paths.get(&from_path(root)).and_then(|state| state.digest);
        digest.is_some_and(|digest| digest != Digest::EMPTY.0)
    }

    /// Returns whether the links above `root` still have their recorded targets, if it is a named
    /// path. It blocks on the file system.
    pub fn has_same_links(&self, root: &Path) -> Option<bool> {
        let state = self.paths.get(&from_path(root))?;
        Some(!state.origin.has_other_links(&Origin::of(root)))
    }

    /// Returns whether a link above `root`, or its commit, is another one now. It blocks on the
    /// file system.
    pub fn has_moved(&self, root: &Path) -> bool {
        self.paths
            .get(&from_path(root))
            .is_some_and(|state| state.origin.differs(&Origin::of(root)))
    }

    /// Returns the Git commit that was checked out when the files were read, if there was exactly
    /// one.
    pub fn commit(&self) -> Option<String> {
        let mut commits = self.paths.values().filter_map(|state| state.origin.commit());
        let first = commits.next()?;
        commits.all(|other| other == first).then(|| first.to_owned())
    }

    /// Returns whether a link or a commit identifies the release.
    pub fn has_origin(&self) -> bool {
        self.paths.values().any(|state| state.origin.is_known())
    }

    /// Returns whether a path has another link or commit in the `other` record.
    pub fn has_other_origin(&self, other: &Recorded) -> bool {
        self.paths.iter().any(|(path, own)| {
            other.paths.get(path).is_some_and(|it| it.origin.differs(&own.origin))
        })
    }

    /// Reads the paths again, except those in `kept`. It blocks on the file system.
    pub fn refresh(&mut self, tree: &Path, kept: &[PathBuf]) {
        let left_out = Arc::new(LeftOut::new(self.left_out()));
        let mut hasher = Hasher::new(tree);
        for (path, state) in &mut self.paths {
            let root = to_path(path);
            if !kept.contains(&root)
                && let Ok(found) = hasher.digest(&root, &left_out)
            {
                let (digest, index) = found.unwrap_or_else(no_files);
                *state =
                    State { digest: Some(digest), origin: Origin::of(&root), index: Some(index) };
            }
        }
        hasher.finish();
    }

    /// Returns a shell command that brings back the links and the commits of these paths, if any
    /// have changed. It blocks on the file system.
    pub fn command_to_restore(&self, tree: &Path, paths: &[ChangedPath]) -> Option<String> {
        let mut commands = Vec::new();
        for ChangedPath { root, .. } in paths {
            if let Some(state) = self.paths.get(&from_path(root))
                && let Some(command) = state.origin.command_to_restore(tree, root)
                && !commands.contains(&command)
            {
                commands.push(command);
            }
        }
        (!commands.is_empty()).then(|| commands.join(" && "))
    }
}

/// Reads the key of the service at `path`. The digests are filled in by [`add_digests`].
pub(super) fn read(reader: &mut Reader, settings: &DecodedTable, path: &str) -> Vec<NamedPath> {
    let Some(span) = settings.span("files") else { return Vec::new() };
    let vars = &mut reader.vars;
    let dir = &vars.report.sources.file(span.file).dir;
    let dir = vars.relocation.as_ref().map_or_else(|| dir.clone(), |moved| moved.destination(dir));

    let mut named = BTreeSet::new();
    for text in settings.strings("files").unwrap_or_default() {
        let name = text.strip_prefix('-').unwrap_or(&text);
        if name.is_empty() {
            let message = format!("{path}: `files` has an empty path");
            vars.report.error(span, message).hint("write \".\" for the directory of the tree file");
        } else if name.contains("${arg.") {
            let message = format!("{path}: `files` cannot depend on the arguments of an instance");
            vars.report
                .error(span, message)
                .hint("name a directory that has the files of all instances");
        } else {
            let full: PathBuf = dir.join(to_path(name)).components().collect();
            let mention = reader
                .named_paths
                .entry(full.clone())
                .or_insert(Mention { span, is_optional: true });
            mention.is_optional &= text.starts_with('-');
            named.insert(full);
        }
    }
    named.into_iter().map(|path| NamedPath { path, digest: None, release: Vec::new() }).collect()
}

/// Gives the services of the tree file `tree` the digests of their files. Returns these digests.
pub(super) fn add_digests(reader: &mut Reader, tree: &Path) -> Vec<u64> {
    let mentions = std::mem::take(&mut reader.named_paths);
    let files = reader.vars.files.clone();
    let hashing = files.hashing_mode();

    let mut recorded =
        if hashing == Hashing::Strict { Recorded::default() } else { files.named(tree) };
    recorded.paths.retain(|path, _| mentions.contains_key(&to_path(path)));
    if hashing != Hashing::Off {
        if !mentions.is_empty() {
            recorded.left_out = not_code(reader, tree).iter().map(|path| from_path(path)).collect();
        }
        compute_missing(&mut reader.vars, tree, &mentions, &mut recorded);
        files.record_named(tree, recorded.clone());
    } else if files.is_disk() {
        warn_of_missing(&mut reader.vars, &mentions);
        if reader.vars.report.strict && !mentions.is_empty() {
            let left_out = Arc::new(LeftOut::new(not_code(reader, tree)));
            report_refusals(&mut reader.vars, &mentions, &left_out);
        }
    }

    for worker in &mut reader.workers {
        for named in &mut worker.files {
            let Some(state) = recorded.paths.get(&from_path(&named.path)) else { continue };
            named.digest = state.digest;
            if let Some(own) = &worker.working_directory {
                let beside_tree = std::path::absolute(directory(tree)).unwrap_or_default();
                named.release = state.origin.targets_above(&beside_tree.join(own));
            }
        }
    }
    recorded.paths.values().filter_map(|state| state.digest).collect()
}

/// Computes the digests that `recorded` does not have yet.
fn compute_missing(
    vars: &mut Variables,
    tree: &Path,
    mentions: &BTreeMap<PathBuf, Mention>,
    recorded: &mut Recorded,
) {
    if mentions.len() == recorded.paths.len() {
        return;
    }
    let left_out = Arc::new(LeftOut::new(recorded.left_out()));
    let mut hasher = Hasher::new(tree);

    for (path, mention) in mentions {
        let std::collections::btree_map::Entry::Vacant(slot) =
            recorded.paths.entry(from_path(path))
        else {
            continue;
        };
        let found = match vars.files.overlaid_digest(path, &left_out) {
            Some(digest) => digest.map(|digest| Some((digest, None))),
            None => hasher
                .digest(path, &left_out)
                .map(|it| it.map(|(digest, index)| (digest, Some(index)))),
        };

        match &found {
            Ok(None) if !mention.is_optional => {
                report(vars, path, mention, &io::ErrorKind::NotFound.into())
            }
            Ok(_) => {}
            Err(error) => report(vars, path, mention, error),
        }
        let (digest, index) = match found {
            Ok(Some((digest, index))) => (Some(digest), index),
            Ok(None) => {
                let (digest, index) = no_files();
                (Some(digest), Some(index))
            }
            Err(_) => (None, None),
        };
        slot.insert(State { digest, origin: Origin::of(path), index });
    }
    hasher.finish();
}

fn warn_of_missing(vars: &mut Variables, mentions: &BTreeMap<PathBuf, Mention>) {
    for (path, mention) in mentions.iter().filter(|(_, mention)| !mention.is_optional) {
        let here =
            vars.relocation.as_ref().map_or_else(|| path.clone(), |moved| moved.origin(path));
        if let Err(error) = hang::stat(&here)
            && error.kind() == io::ErrorKind::NotFound
        {
            report(vars, &here, mention, &error);
        }
    }
}

/// Reports the named paths that an apply would refuse because of a link. No file is read.
fn report_refusals(
    vars: &mut Variables,
    mentions: &BTreeMap<PathBuf, Mention>,
    left_out: &Arc<LeftOut>,
) {
    for (path, mention) in mentions {
        let left_out = left_out.clone();
        let walked = hang::while_advancing(path, move |root, steps| {
            walk(root, &left_out, &mut |_, found| {
                steps.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                if let Found::File(entry, _) = found {
                    entry.check_readable(Accept::Regular)
                } else {
                    Ok(())
                }
            })
        });

        if let Err(error) = walked
            && safe_path::is_refusal(&error)
        {
            vars.report
                .error(mention.span, format!("cannot read {} in `files`: {error}", path.display()));
        }
    }
}

fn report(vars: &mut Variables, path: &Path, mention: &Mention, error: &io::Error) {
    let message =
        format!("cannot read {} in `files`: {}", path.display(), describe_io_error(error));
    let hint = match error.kind() {
        io::ErrorKind::NotFound => {
            "paths are relative to the tree file; a leading - marks a path as optional, such as the output of a build"
        }
        _ => "name only the files and directories that have code, and list data in `directories`",
    };

    match vars.files.hashing_mode() {
        Hashing::Strict => vars.report.error(mention.span, message).hint(hint),
        Hashing::Off | Hashing::Lenient => {
            vars.report.host_problem(mention.span, message).hint(hint)
        }
    };
}

/// Returns the data and secrets of all services, and the files that the tree is read from. A change
/// of those files is found by comparing their values.
fn not_code(reader: &Reader, tree: &Path) -> Vec<PathBuf> {
    let mut paths = reader.vars.files_read();
    for file in paths.clone().iter().filter(|file| is_toml(file)) {
        paths.extend([file.with_extension("d"), super::syntax::files::list_of_copied_layers(file)]);
    }

    paths.extend(OWN_DIRECTORIES.locked().iter().cloned());

    let beside_tree = directory(tree);
    for worker in &reader.workers {
        paths.extend(data_of(worker, &beside_tree));
    }
    paths.iter().filter_map(|path| Some(normalize(&std::path::absolute(path).ok()?))).collect()
}

fn data_of(worker: &WorkerPlan, beside_tree: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        worker.credentials.iter().map(|(_, source)| source.clone()).collect();
    for written in written_paths(worker) {
        let path = worker
            .working_directory
            .as_ref()
            .map_or_else(|| written.into(), |dir| dir.join(written));
        // The daemon's working directory is usually that of the tree file, but another reader's is
        // not.
        paths.extend([beside_tree.join(&path), path]);
    }
    paths
}
