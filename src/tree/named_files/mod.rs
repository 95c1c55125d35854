//! The key `files`, with which a service names the files that it is made of.
//!
//! The digest of each named path is part of the service's plan, so a changed file is deployed like any other
//! change. The digests are stored with the copy of the tree files ([`Recorded`]). A daemon that follows another
//! therefore builds the same plans without reading a named file.
//!
//! Only a reader that asks for it computes digests ([`Hashing`]), and the daemon does so on another thread.
//!
//! `runtime/apply/going_back.rs` compares the digests before a rollback, and `control/hosts/copy` takes the
//! files to other hosts.

mod digest;
mod origin;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::describe_io_error;
use super::expansion::expand::Reader;
use super::expansion::variables::Variables;
use super::syntax::decoded::DecodedTable;
use crate::plan::WorkerPlan;
use crate::plan::files::{NamedPath, normalize, written_paths};
use crate::util::diagnostic::source::{Span, directory, is_toml};
use crate::util::input::hang;
use crate::util::sort::CollectMap;
use crate::util::values::encoding::{from_path, to_path};
pub(crate) use digest::Digest;
use digest::Hasher;
#[cfg(feature = "full")]
pub(crate) use digest::hash_contents;
use origin::Origin;
pub(crate) use walk::LeftOut;
#[cfg(feature = "full")]
pub(crate) use walk::{Found, walk};

/// Whether reading a tree also reads the files that its services name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Hashing {
    /// Only the digests in a snapshot are used.
    #[default]
    Off,
    /// The digests that a snapshot lacks are computed. A failure is a warning, so that the tree still starts.
    Lenient,
    /// All digests are computed, and a failure is an error.
    Strict,
}

/// The named files of one tree, as they were when it was read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Recorded {
    /// The state of each named path, by its encoded form.
    paths: BTreeMap<String, State>,
    left_out: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct State {
    /// It is `None` if the files could not be read.
    digest: Option<u64>,
    #[serde(default)]
    origin: Origin,
}

/// The first place in a tree file at which a path is named.
pub(super) struct Mention {
    span: Span,
    is_optional: bool,
}

impl Recorded {
    /// Returns each named path, in encoded form, with its digest.
    pub(crate) fn digests(&self) -> BTreeMap<&str, Option<u64>> {
        self.paths.iter().map(|(path, state)| (path.as_str(), state.digest)).collect_map()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns the paths that are not code, even if they are in a named directory.
    pub(crate) fn left_out(&self) -> Vec<PathBuf> {
        self.left_out.iter().map(|path| to_path(path)).collect()
    }

    /// Returns the named paths of the tree file `tree` whose files are different now. The paths in
    /// `also_left_out` do not count. It blocks on the file system.
    pub(crate) fn changed(&self, tree: &Path, also_left_out: Vec<PathBuf>) -> Vec<PathBuf> {
        let mut hasher = Hasher::new(tree);
        let mut changed: Vec<(PathBuf, Option<u64>)> =
            self.paths.iter().map(|(path, state)| (to_path(path), state.digest)).collect();

        // A later revision may have left out what this one counts, so its rules are only the second choice.
        let wider = (!also_left_out.is_empty()).then(|| [self.left_out(), also_left_out].concat());
        for left_out in [Some(self.left_out()), wider].into_iter().flatten() {
            let left_out = Arc::new(LeftOut::new(left_out));
            changed.retain(|(path, digest)| {
                hasher.digest(path, &left_out).ok().map(|now| now.unwrap_or(Digest::EMPTY.0)) != *digest
            });
        }

        hasher.finish();
        changed.into_iter().map(|(path, _)| path).collect()
    }

    /// Returns the shell commands that bring back the files at these paths, or `None` if they are not known for
    /// every path. It blocks on the file system.
    pub(crate) fn commands_to_restore(&self, paths: &[PathBuf]) -> Option<Vec<String>> {
        let mut commands = Vec::new();
        for path in paths {
            let command = self.paths.get(&from_path(path))?.origin.command_to_restore(path)?;
            if !commands.contains(&command) {
                commands.push(command);
            }
        }
        Some(commands)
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
            vars.report.error(span, message).hint("name a directory that has the files of all instances");
        } else {
            let full: PathBuf = dir.join(to_path(name)).components().collect();
            let mention =
                reader.named_paths.entry(full.clone()).or_insert(Mention { span, is_optional: true });
            mention.is_optional &= text.starts_with('-');
            named.insert(full);
        }
    }
    named.into_iter().map(|path| NamedPath { path, digest: None }).collect()
}

/// Gives the services of the tree file `tree` the digests of their files. Returns these digests.
pub(super) fn add_digests(reader: &mut Reader, tree: &Path) -> Vec<u64> {
    let mentions = std::mem::take(&mut reader.named_paths);
    let files = reader.vars.files.clone();
    let hashing = files.hashing_mode();

    let mut recorded = if hashing == Hashing::Strict { Recorded::default() } else { files.named(tree) };
    recorded.paths.retain(|path, _| mentions.contains_key(&to_path(path)));
    if hashing != Hashing::Off {
        if !mentions.is_empty() {
            recorded.left_out = not_code(reader, tree).iter().map(|path| from_path(path)).collect();
        }
        compute_missing(&mut reader.vars, tree, &mentions, &mut recorded);
        files.record_named(tree, recorded.clone());
    } else if files.is_disk() {
        warn_of_missing(&mut reader.vars, &mentions);
    }

    for named in reader.workers.iter_mut().flat_map(|worker| &mut worker.files) {
        named.digest = recorded.paths.get(&from_path(&named.path)).and_then(|state| state.digest);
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
        let std::collections::btree_map::Entry::Vacant(slot) = recorded.paths.entry(from_path(path)) else {
            continue;
        };
        let (found, origin) = match vars.files.overlaid_digest(path, &left_out) {
            Some(digest) => (digest.map(Some), Origin::default()),
            None => (hasher.digest(path, &left_out), Origin::of(path)),
        };

        match &found {
            Ok(None) if !mention.is_optional => report(vars, path, mention, &io::ErrorKind::NotFound.into()),
            Ok(_) => {}
            Err(error) => report(vars, path, mention, error),
        }
        slot.insert(State { digest: found.ok().map(|digest| digest.unwrap_or(Digest::EMPTY.0)), origin });
    }
    hasher.finish();
}

fn warn_of_missing(vars: &mut Variables, mentions: &BTreeMap<PathBuf, Mention>) {
    for (path, mention) in mentions.iter().filter(|(_, mention)| !mention.is_optional) {
        let here = vars.relocation.as_ref().map_or_else(|| path.clone(), |moved| moved.origin(path));
        if let Some(error) = hang::stat(&here).err().filter(|error| error.kind() == io::ErrorKind::NotFound) {
            report(vars, &here, mention, &error);
        }
    }
}

fn report(vars: &mut Variables, path: &Path, mention: &Mention, error: &io::Error) {
    let message = format!("cannot read {} in `files`: {}", path.display(), describe_io_error(error));
    let hint = match error.kind() {
        io::ErrorKind::NotFound => {
            "paths are relative to the tree file; a leading - marks a path as optional"
        }
        _ => "name only the files and directories that have code, and list data in `directories`",
    };

    match vars.files.hashing_mode() {
        Hashing::Strict => vars.report.error(mention.span, message).hint(hint),
        Hashing::Off | Hashing::Lenient => vars.report.host_problem(mention.span, message).hint(hint),
    };
}

/// Returns the data and secrets of all services, and the files that the tree is read from. A change of those
/// files is found by comparing their values.
fn not_code(reader: &Reader, tree: &Path) -> Vec<PathBuf> {
    let mut paths = reader.vars.files_read();
    for file in paths.clone().iter().filter(|file| is_toml(file)) {
        paths.extend([file.with_extension("d"), super::files::list_of_copied_layers(file)]);
    }

    let beside_tree = directory(tree);
    for worker in &reader.workers {
        paths.extend(data_of(worker, &beside_tree));
    }
    paths.iter().filter_map(|path| Some(normalize(&std::path::absolute(path).ok()?))).collect()
}

fn data_of(worker: &WorkerPlan, beside_tree: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = worker.credentials.iter().map(|(_, source)| source.clone()).collect();
    for written in written_paths(worker) {
        let path = worker.working_directory.as_ref().map_or_else(|| written.into(), |dir| dir.join(written));
        // The daemon's working directory is usually that of the tree file, but another reader's is not.
        paths.extend([beside_tree.join(&path), path]);
    }
    paths
}
