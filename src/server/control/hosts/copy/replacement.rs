//! Decides how a named path on this host becomes what a listing says.
//!
//! Only the files that differ are replaced. The others, and the directories that stay, are not
//! touched, so they keep their owners, modes, capabilities and other attributes. A file that woodward
//! has never copied is never removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::ops::Bound;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use woodward_host::os::attributes::Attributes;
use woodward_model::plan::files::normalize;
use woodward_model::safe_path;
use woodward_model::tree::named_files::LeftOut;
use woodward_model::util::input::limits::COPY_SIZE;
use woodward_model::util::report::Code;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::list_first;

use super::exchange::{Exchanged, open_directory};
use super::kept::Copied;
use super::{Kept, Listing, Scan, below};
use crate::control::api::ApiError;
use crate::control::hosts::install::{cannot_write, real_path};

/// How many changed files of a path the check names.
const MAX_LISTED: usize = 10;

/// The difference between a named path and the files that it is to get.
#[derive(Debug)]
pub(in crate::control::hosts) struct Replacement {
    /// The path as the tree names it.
    named: PathBuf,
    /// The path without symbolic links.
    pub(super) root: PathBuf,
    kept: Kept,
    left_out: Arc<LeftOut>,
    pub(super) present: Scan,
    pub(super) wanted: Listing,
    /// The files that are part of the digest, but that belong to this host.
    foreign: BTreeSet<PathBuf>,
    /// Whether the path contains the tree file. It then has other things too, such as other trees.
    has_tree_file: bool,
    /// Whether it brings kept files back, whose modes are those that they had on this host.
    is_restore: bool,
    changed: BTreeSet<PathBuf>,
    /// The digests before and after the replacement.
    before: u64,
    pub after: u64,
}

/// Returns the paths of a set that are at or below `top`.
fn within<'s>(paths: &'s BTreeSet<PathBuf>, top: &'s Path) -> impl Iterator<Item = &'s PathBuf> {
    let from_top = paths.range::<Path, _>((Bound::Included(top), Bound::Unbounded));
    from_top.take_while(move |path| path.starts_with(top))
}

/// Returns `path` without symbolic links. Fails if another account's link leads to a place where
/// that account may not write.
fn resolve_for_writing(path: &Path) -> io::Result<PathBuf> {
    if let Some(file) =
        safe_path::resolve(path).ok().filter(|it| it.metadata().is_ok_and(Metadata::is_file))
    {
        return file.directory().require_changeable().map(|()| file.path());
    }

    for above in path.ancestors() {
        let directory = match safe_path::directory(above, None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            directory => directory?,
        };
        directory.require_changeable()?;
        return Ok(normalize(&below(directory.path(), path.strip_prefix(above).unwrap_or(path))));
    }
    Err(io::ErrorKind::NotFound.into())
}

impl Replacement {
    /// Compares the path `named` of the tree in `tree_file` with `listing`. It writes nothing. A
    /// rollback gives the files that it may remove, because any others are this host's data.
    pub(in crate::control::hosts) fn compare(
        tree_file: &Path,
        named: &Path,
        listing: &Listing,
        left_out: &Arc<LeftOut>,
        removable: Option<&BTreeSet<PathBuf>>,
    ) -> io::Result<Replacement> {
        listing.check_names()?;
        let root = resolve_for_writing(named)?;
        let kept = Kept::of(tree_file, named);
        let mut present = Scan::of(named, left_out, &|_| false, &mut 0)?;

        // Data that does not exist yet may appear at any time.
        let expected =
            within(&left_out.paths, &root).filter_map(|path| path.strip_prefix(&root).ok());
        present.others.extend(expected.filter(|name| name.parent().is_some()).map(Path::to_owned));
        let mut wanted = listing.clone();
        wanted.retain(&|name| !name.ancestors().any(|above| present.others.contains(above)));

        let mut copied = Copied::of(tree_file);
        let is_foreign = |name: &&PathBuf| {
            let is_removable = || removable.is_none_or(|all| within(all, name).next().is_some());
            !(wanted.has(name) || is_removable() && copied.has(&below(named, name)))
        };
        let foreign: BTreeSet<PathBuf> =
            present.listing.names().filter(is_foreign).cloned().collect();
        present.others.extend(foreign.iter().cloned());

        let mut result = wanted.clone();
        let staying = present.listing.files.iter().filter(|(name, _)| foreign.contains(*name));
        result.files.extend(staying.map(|(name, file)| (name.clone(), *file)));

        // A mode that differs is this host's choice, unless the sender has changed it since the
        // last copy.
        let sent_modes = if removable.is_none() { kept.sent_modes() } else { BTreeMap::new() };
        let differs =
            |name: &&PathBuf| match (present.listing.files.get(*name), wanted.files.get(*name)) {
                _ if foreign.contains(*name) => false,
                (Some(&(old_mode, old)), Some(&(mode, new))) => {
                    let has_new_mode =
                        old_mode != mode && sent_modes.get(*name).is_some_and(|sent| *sent != mode);
                    old != new || (old_mode ^ mode) & 0o100 != 0 || has_new_mode
                }
                (None, None) if present.listing.has(name) => {
                    !wanted.has(name) && within(&present.others, name).next().is_none()
                }
                _ => true,
            };
        let changed: BTreeSet<PathBuf> =
            present.listing.names().chain(wanted.names()).filter(differs).cloned().collect();

        // A change keeps the present files for a rollback, so they must fit the limit too.
        if !changed.is_empty() {
            let own = present
                .about
                .iter()
                .filter(|(name, about)| about.is_file() && !foreign.contains(*name));
            let size: u64 = own.map(|(_, about)| about.len()).sum();
            COPY_SIZE.check(usize::try_from(size).unwrap_or(usize::MAX))?;
        }

        Ok(Replacement {
            named: named.to_owned(),
            before: present.listing.digest(),
            after: result.digest(),
            left_out: left_out.clone(),
            has_tree_file: real_path(tree_file).starts_with(&root),
            root,
            kept,
            present,
            wanted,
            foreign,
            is_restore: removable.is_some(),
            changed,
        })
    }

    /// Returns the files that the sender lacks, and that are neither data nor from an earlier copy.
    fn unknown_files(&self) -> impl Iterator<Item = PathBuf> {
        let is_unknown =
            |name: &&PathBuf| !self.has_tree_file && self.present.listing.files.contains_key(*name);
        self.foreign.iter().filter(is_unknown).map(|name| below(&self.root, name))
    }

    /// Adds the paths at or below `name` that are each replaced or removed with one rename.
    fn add_steps(&self, name: &Path, steps: &mut Vec<PathBuf>) -> io::Result<()> {
        let is_occupied = within(&self.present.others, name).next().is_some();
        let has_directory = self.present.listing.directories.contains_key(name);
        let stays_directory =
            self.wanted.directories.contains_key(name) || is_occupied && !self.wanted.has(name);

        // Writing through a link would change files that nothing names.
        if !has_directory || !stays_directory || self.present.links.contains(name) {
            if has_directory && is_occupied {
                let path = below(&self.root, name);
                return Err(io::Error::other(format!(
                    "{} would be replaced, but has data",
                    path.display()
                )));
            }
            steps.push(name.to_owned());
            return Ok(());
        }

        let depth = name.iter().count();
        let children: BTreeSet<_> =
            within(&self.changed, name).filter_map(|it| it.iter().nth(depth)).collect();
        for child in children {
            self.add_steps(&name.join(child), steps)?;
        }
        Ok(())
    }

    fn describe(&self) -> Vec<String> {
        let links = &self.present.links;
        let line = |name: &PathBuf| {
            let path = below(&self.root, name);
            let path = path.display();
            match (self.present.listing.files.get(name), self.wanted.files.get(name)) {
                // The files behind a link stay where they are.
                _ if name.ancestors().skip(1).any(|above| links.contains(above)) => None,
                _ if links.contains(name) && self.wanted.has(name) => {
                    Some(format!("replace the link {path}"))
                }
                _ if links.contains(name) => Some(format!("remove the link {path}")),
                (Some((old, _)), Some((new, _))) if old != new => {
                    Some(format!("replace {path}, and change its mode from {old:04o} to {new:04o}"))
                }
                (Some(_), Some(_)) => Some(format!("replace {path}")),
                (None, Some(_)) => Some(format!("create {path}")),
                (Some(_), None) => Some(format!("remove {path}")),
                (None, None) => None,
            }
        };

        let replaced_links =
            links.iter().filter(|link| within(&self.changed, link).next().is_some());
        let names: BTreeSet<&PathBuf> = self.changed.iter().chain(replaced_links).collect();
        let mut lines: Vec<String> = names.into_iter().filter_map(line).collect();
        let more = lines.split_off(lines.len().min(MAX_LISTED)).len();
        if more > 0 {
            lines.push(format!("change {more} more files in {}", self.root.display()));
        }
        lines
    }

    /// Keeps the present files for a rollback. The new ones are kept too, because a service may
    /// alter them.
    fn keep(&self) -> io::Result<()> {
        let is_own = |name: &Path| !self.foreign.contains(name);
        let mut listing = Scan::of(&self.named, &self.left_out, &is_own, &mut 0)?.listing;
        listing.retain(&is_own);
        for name in listing.directories.keys().filter(|name| self.changed.contains(*name)) {
            let directory = safe_path::directory(&below(&self.root, name), None)?;
            let attributes = Attributes::of(&open_directory(directory.as_fd(), Path::new("."))?)?;
            listing.attributes.insert(name.clone(), attributes);
        }
        self.kept.add(self.before, listing, &self.left_out.paths)?;
        if self.is_restore {
            return Ok(());
        }

        self.kept.add(self.after, self.wanted.clone(), &self.left_out.paths)?;
        self.kept.note_copy(&self.wanted)
    }
}

/// The replacements for one tree, each with its steps.
#[derive(Default)]
pub(in crate::control::hosts) struct Replacements(Vec<(Replacement, Vec<PathBuf>)>);

impl Replacements {
    /// Plans the steps of an apply. Fails if the host has files that may be either uploads, which
    /// must stay, or deleted code that another tool has installed, which must go.
    pub(in crate::control::hosts) fn plan_apply(
        all: Vec<Replacement>,
    ) -> Result<Replacements, ApiError> {
        let unknown: BTreeSet<PathBuf> = all.iter().flat_map(Replacement::unknown_files).collect();
        if unknown.is_empty() {
            return Replacements::plan(all);
        }

        let names: Vec<String> = unknown.iter().map(|path| path.display().to_string()).collect();
        let error = format!(
            "cannot copy the code: the host has files that you lack and that woodward has not copied: {}",
            list_first(&names, MAX_LISTED)
        );
        Err(ApiError::with_code(Code::Config, error).hint(
            "list the directories of uploads and caches in `directories`, and delete the other files on the host",
        ))
    }

    /// Returns whether a file below a named path stays because it belongs to this host.
    pub(in crate::control::hosts) fn is_foreign(&self, file: &Path) -> bool {
        self.0.iter().any(|(replacement, _)| {
            file.strip_prefix(&replacement.named).is_ok_and(|it| replacement.foreign.contains(it))
        })
    }

    /// Plans the steps.
    pub(in crate::control::hosts) fn plan(
        mut all: Vec<Replacement>,
    ) -> Result<Replacements, ApiError> {
        let mut planned: Vec<(Replacement, Vec<PathBuf>)> = Vec::new();
        while let Some(outermost) = (0..all.len()).min_by_key(|at| all[*at].root.iter().count()) {
            let next = all.swap_remove(outermost);
            let covers = |(outer, _): &(Replacement, _)| {
                next.root.strip_prefix(&outer.root).is_ok_and(|name| outer.wanted.has(name))
            };
            if planned.iter().any(covers) {
                continue;
            }

            let mut steps = Vec::new();
            if !next.changed.is_empty() {
                next.add_steps(Path::new(""), &mut steps)
                    .map_err(|it| cannot_write(&next.root, &it))?;
            }
            planned.push((next, steps));
        }
        Ok(Replacements(planned))
    }

    fn changing(&self) -> impl Iterator<Item = &(Replacement, Vec<PathBuf>)> {
        self.0.iter().filter(|(_, steps)| !steps.is_empty())
    }

    /// Returns the paths without symbolic links that are each renamed.
    pub(in crate::control::hosts) fn targets(&self) -> Vec<PathBuf> {
        self.changing()
            .flat_map(|(one, steps)| steps.iter().map(|name| below(&one.root, name)))
            .collect()
    }

    pub(in crate::control::hosts) fn describe(&self) -> Vec<String> {
        self.changing().flat_map(|(one, _)| one.describe()).collect()
    }

    /// Returns the digest of each path that changes, as it was before.
    pub(in crate::control::hosts) fn digests_before(&self) -> BTreeMap<PathBuf, u64> {
        self.changing().map(|(one, _)| (one.named.clone(), one.before)).collect_map()
    }

    /// Returns the digest that each path has afterwards.
    pub(in crate::control::hosts) fn digests_after(&self) -> BTreeMap<PathBuf, u64> {
        self.0.iter().map(|(one, _)| (one.named.clone(), one.after)).collect_map()
    }

    /// Writes all new files, and then puts them in place. After a failure, nothing has changed.
    pub(in crate::control::hosts) fn carry_out(&self) -> Result<Exchanged, ApiError> {
        let mut exchanged = Exchanged::default();
        for (one, steps) in self.changing() {
            let cannot = |error| cannot_write(&one.root, &error);
            one.keep().and_then(|()| exchanged.stage(one, steps)).map_err(cannot)?;
        }

        exchanged.commit()?;

        // The sender has vouched for these files, so a later apply may remove them. Without the
        // record that apply is only refused, which is no reason to fail this one.
        for (one, _) in self.0.iter().filter(|(one, steps)| steps.is_empty() && !one.is_restore) {
            let _ = one.kept.note_names(&one.wanted);
        }
        Ok(exchanged)
    }

    /// Gives named paths of the tree in `tree_file` the kept files with these digests.
    pub(in crate::control::hosts) fn restore(
        tree_file: &Path,
        digests: &BTreeMap<PathBuf, u64>,
    ) -> Result<(), ApiError> {
        let mut all = Vec::new();
        for (named, digest) in digests {
            // Nothing is kept of files that were never replaced.
            let Some((listing, left_out)) = Kept::of(tree_file, named).read(*digest) else {
                continue;
            };
            let compared = Replacement::compare(
                tree_file,
                named,
                &listing,
                &Arc::new(LeftOut::new(left_out)),
                None,
            );
            all.push(compared.map_err(|error| cannot_write(named, &error))?);
        }
        Replacements::plan(all)?.carry_out().map(drop)
    }
}
