//! Makes the files on a host follow a rollback or the removal of a tree, so that a reboot starts
//! what runs.
//!
//! No edit is lost. A file is replaced or removed only if a stored revision has its present
//! contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use woodward_model::plan::Plan;
use woodward_model::plan::files::has_db_name;
use woodward_model::tree::named_files::{
    ChangedPath, Hashing, LeftOut, Recorded, describe_refused_rollback,
};
use woodward_model::tree::{self, Options};
use woodward_model::util::atomic_file;
use woodward_model::util::report::Code;
use woodward_model::util::values::encoding::{from_path, to_path};
use woodward_runtime::changes::store::stored_files;

use super::copy::{Kept, Replacement, Replacements};
use super::install::{
    Destination, FileSet, Installation, cannot_write, copied_layers, is_layer, read_if_exists,
    real_path,
};
use super::protocol::Revert;
use super::staged::Staged;
use crate::control::api::ApiError;

/// Returns the files of a revision as an installation, and their plan. Returns `None` if the
/// revision cannot be read.
pub(super) fn restore(
    destination: Destination,
    revert: &Revert,
) -> Result<Option<(Installation, Option<Plan>)>, ApiError> {
    let Destination { socket, run, applied, .. } = destination;
    let revisions = stored_files(&run, &revert.tree);
    let Some(target) = revert.to.and_then(|number| revisions.get(&number)) else { return Ok(None) };
    let file = target.source.file.clone();

    let on_disk = |path: &Path| read_if_exists(path).map_err(|error| cannot_write(path, &error));
    let is_stored = |path: &Path, bytes: &[u8]| {
        revisions
            .values()
            .any(|revision| revision.files.get(path).is_some_and(|stored| stored == bytes))
    };
    let read = |overlay: &Arc<Staged>| {
        let options = Options {
            vars: target.source.vars.clone(),
            ..overlay.options(applied.options(), Hashing::Off)
        };
        options.files.record_named(&file, target.named.clone());
        (tree::read_without_keys(&file, &options).plan, options.files.used().paths())
    };

    // A file that has been deleted since gets the permissions of the tree file.
    let mode = on_disk(&file)?.map_or(0o600, |(_, mode)| mode);
    let mut staged = FileSet::default();
    let mut summary = Vec::new();
    for (path, bytes) in &target.files {
        match on_disk(path)? {
            Some((present, _)) if !is_stored(path, &present) => {
                summary.push(format!(
                    "{} was edited on this host, and stays as it is",
                    path.display()
                ));
            }
            _ => {
                staged.0.insert(real_path(path), Some((bytes.clone(), mode)));
            }
        }
    }

    // Layers, and the files that `each` matches, take effect by existing.
    let overlay = Arc::new(Staged::new(&file, staged.clone(), BTreeMap::new()));
    for path in read(&overlay).1.iter().map(|path| to_path(path)) {
        let is_later = summary.is_empty() && !target.files.contains_key(&path);
        if is_later
            && on_disk(&path).ok().flatten().is_some_and(|(present, _)| is_stored(&path, &present))
        {
            staged.0.insert(real_path(&path), None);
        }
    }

    let mut layers = copied_layers(&file);
    layers.retain(|layer| !matches!(staged.0.get(layer), Some(None)));
    let is_recreated = |path: &&PathBuf| is_layer(path) && !path.exists();
    layers.extend(staged.0.keys().filter(is_recreated).cloned());
    staged.list_layers(&file, &layers);

    let mut new = FileSet::default();
    let mut old = FileSet::default();
    for (path, content) in staged.0.clone() {
        let before = on_disk(&path)?;
        if before.as_ref().map(|(bytes, _)| bytes) != content.as_ref().map(|(bytes, _)| bytes) {
            old.0.insert(path.clone(), before);
            new.0.insert(path, content);
        }
    }

    // The plan has the digests of the revision, as the daemon's will.
    let overlay = Arc::new(Staged::new(&file, staged.clone(), BTreeMap::new()));
    let plan = read(&overlay).0;
    let running = applied.named_files(&revert.tree).map(|(_, running)| running).unwrap_or_default();
    let named =
        Replacements::plan(kept_files(&file, &target.named, &running)?.unwrap_or_default())?;

    let tree = revert.tree.clone();
    let version = plan.as_ref().map_or(0, |plan| plan.version);
    Ok(Some((
        Installation { socket, file, summary, run, tree, version, staged, new, old, named },
        plan,
    )))
}

/// Returns the replacements that give the named paths the kept files of `target`, or `None` if some
/// are not kept. The daemon then refuses the rollback.
fn kept_files(
    file: &Path,
    target: &Recorded,
    running: &Recorded,
) -> Result<Option<Vec<Replacement>>, ApiError> {
    let digests = target.digests();
    let left_out = Arc::new(LeftOut::new([target.left_out(), running.left_out()].concat()));

    let mut all = Vec::new();
    for changed in target.changed(file, &running.left_out()) {
        let ChangedPath { root, files: differences } = &changed;
        let Some(&Some(digest)) = digests.get(from_path(root).as_str()) else { return Ok(None) };
        let kept = Kept::of(file, root);
        let files = target.files(root);
        let needed: Vec<&PathBuf> =
            differences.iter().filter(|it| it.before.is_some()).map(|it| &it.name).collect();

        let listing = match &files {
            Some(files) => kept.find(digest, files, &needed),
            None => kept.read(digest).map(|(listing, _)| listing),
        };
        let Some(listing) = listing else {
            if changed.has_only_new_files() {
                continue;
            }
            return Ok(None);
        };

        // Files that have appeared since the last copy are this host's data.
        let removable = files.zip(running.files(root)).map(|(files, running)| {
            // A revision of release 0.10 lists no `*.db` file, even if its services need some.
            let lists_db_files = files.keys().any(|name| has_db_name(name));
            let is_later = |name: &PathBuf| {
                !files.contains_key(name) && (lists_db_files || !has_db_name(name))
            };
            running.into_keys().filter(is_later).collect::<BTreeSet<_>>()
        });
        let compared = Replacement::compare(file, root, &listing, &left_out, removable.as_ref());
        all.push(compared.map_err(|error| cannot_write(root, &error))?);
    }
    Ok(Some(all))
}

/// Fails if the daemon would refuse an exact rollback after the files have been restored, because
/// this host has files of its own among them.
fn check_exact(
    installation: &Installation,
    running: &Recorded,
    revert: &Revert,
) -> Result<(), ApiError> {
    let revisions = stored_files(&installation.run, &revert.tree);
    let Some((number, target)) = revert.to.and_then(|to| revisions.get_key_value(&to)) else {
        return Ok(());
    };

    let mut remaining = target.named.changed(&target.source.file, &running.left_out());
    for ChangedPath { root, files } in &mut remaining {
        let deployed = running.files(root).unwrap_or_default();
        let stays = |name: &PathBuf| {
            !deployed.contains_key(name) || installation.named.is_foreign(&root.join(name))
        };
        files.retain(|file| file.before.is_none() && stays(&file.name));
    }
    remaining.retain(|path| !path.files.is_empty());
    if remaining.is_empty() {
        return Ok(());
    }

    let error = describe_refused_rollback(&revert.tree, *number, &remaining);
    Err(ApiError::with_code(Code::Failed, error).hint("if these files are data, add --exact=false"))
}

/// Returns what a rollback does to the files that the services name.
pub fn describe_named_files(revert: &Revert) -> Result<Vec<String>, ApiError> {
    let destination = Destination::of_running(revert.socket.clone())?.remove(&revert.tree);
    let Some(destination) = destination else { return Ok(Vec::new()) };
    let (_, running) = destination.applied.named_files(&revert.tree).unwrap_or_default();
    let Some((installation, _)) = restore(destination, revert)? else { return Ok(Vec::new()) };
    if revert.is_exact {
        check_exact(&installation, &running, revert)?;
    }
    Ok(installation.named.describe())
}

/// The file of a tree that is about to be removed.
pub struct Retiring {
    file: PathBuf,
    /// Whether the next start reads the file because it is in the `trees` directory.
    is_in_directory: bool,
    /// Whether the command line of the run names the file. That command would fail without it.
    is_named: bool,
}

impl Retiring {
    /// Returns `None` if the tree does not run, or if this user cannot find out where its file is.
    pub fn find(revert: &Revert) -> Option<Retiring> {
        let Destination { applied, file, .. } =
            Destination::of_running(revert.socket.clone()).ok()?.remove(&revert.tree)?;
        let start = applied.start_command()?;
        let is_in_directory =
            start.directory.as_deref().is_some_and(|trees| Some(trees) == file.parent());
        Some(Retiring { is_in_directory, is_named: start.files.contains(&file), file })
    }

    /// Keeps the next start from reading the file. Returns a message for the operator.
    pub fn finish(&self) -> Result<Option<String>, ApiError> {
        let file = self.file.display();
        if !self.is_in_directory || !self.file.exists() {
            let warning = format!(
                "warning: the tree returns at the next start, because woodward run names {file}"
            );
            return Ok((self.is_named && !self.is_in_directory).then_some(warning));
        }
        let removed = self.file.with_extension("toml.removed");
        if let Some((bytes, mode)) =
            read_if_exists(&self.file).map_err(|error| cannot_write(&self.file, &error))?
        {
            atomic_file::replace(&removed, bytes, mode)
                .map_err(|error| cannot_write(&removed, &error))?;
        }
        atomic_file::remove(&self.file).map_err(|error| cannot_write(&self.file, &error))?;
        Ok(Some(format!("moved {file} to {}", removed.display())))
    }
}
