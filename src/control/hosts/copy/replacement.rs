//! Decides how a named path on this host becomes what a listing says, with as few renames as possible.
//!
//! The smallest directory that contains all changes is replaced as a whole, so no process sees a mixture. A
//! directory that must stay, for example because it has data, has its entries replaced in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::exchange::Exchanged;
use super::{Kept, Listing, Scan, below};
use crate::control::hosts::install::{cannot_write, real_path};
use crate::control::message::Problem;
use crate::plan::files::normalize;
use crate::safe_path;
use crate::tree::named_files::LeftOut;
use crate::util::input::limits::COPY_SIZE;
use crate::util::mounts;
use crate::util::sort::CollectMap;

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
    has_tree_file: bool,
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

/// Returns `path` without symbolic links. Fails if another account's link leads to a place where that account
/// may not write.
fn resolve_for_writing(path: &Path) -> io::Result<PathBuf> {
    if let Some(file) = safe_path::resolve(path).ok().filter(|it| it.metadata().is_ok_and(Metadata::is_file))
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
    /// Compares the path `named` of the tree in `tree_file` with `listing`. It writes nothing.
    pub(in crate::control::hosts) fn compare(
        tree_file: &Path,
        named: &Path,
        listing: &Listing,
        left_out: &Arc<LeftOut>,
    ) -> io::Result<Replacement> {
        listing.check_names()?;
        let root = resolve_for_writing(named)?;
        let kept = Kept::of(tree_file, named);
        let mut present = Scan::of(named, left_out, &|_| false, &mut 0)?;

        // Data that does not exist yet may appear at any time.
        let expected = within(&left_out.paths, &root).filter_map(|path| path.strip_prefix(&root).ok());
        present.others.extend(expected.filter(|name| name.parent().is_some()).map(Path::to_owned));
        let mut wanted = listing.clone();
        wanted.retain(&|name| !name.ancestors().any(|above| present.others.contains(above)));

        // The directory of a tree file also has other things, such as other trees.
        let has_tree_file = real_path(tree_file).starts_with(&root);
        let mut foreign = BTreeSet::new();
        if has_tree_file {
            let copied = kept.copied();
            let is_foreign = |name: &&PathBuf| !wanted.has(name) && !copied.contains(*name);
            foreign.extend(present.listing.names().filter(is_foreign).cloned());
            present.others.extend(foreign.iter().cloned());
        }

        let mut result = wanted.clone();
        let staying = present.listing.files.iter().filter(|(name, _)| foreign.contains(*name));
        result.files.extend(staying.map(|(name, file)| (name.clone(), *file)));

        let differs = |name: &&PathBuf| {
            let is_occupied = within(&present.others, name).next().is_some();
            let has_same_directory =
                match (present.listing.directories.get(*name), wanted.directories.get(*name)) {
                    (Some(_), _) if is_occupied => true,
                    (old, new) => old == new,
                };
            !foreign.contains(*name)
                && (present.listing.files.get(*name) != wanted.files.get(*name) || !has_same_directory)
        };
        let changed: BTreeSet<PathBuf> =
            present.listing.names().chain(wanted.names()).filter(differs).cloned().collect();

        let own = present.about.iter().filter(|(name, about)| about.is_file() && !foreign.contains(*name));
        let size: u64 = own.filter(|_| !changed.is_empty()).map(|(_, about)| about.len()).sum();
        COPY_SIZE.check(usize::try_from(size).unwrap_or(usize::MAX))?;

        Ok(Replacement {
            named: named.to_owned(),
            before: present.listing.digest(),
            after: result.digest(),
            left_out: left_out.clone(),
            root,
            kept,
            present,
            wanted,
            foreign,
            has_tree_file,
            changed,
        })
    }

    /// Adds the paths at or below `name` that are each replaced or removed with one rename. The directories in
    /// `fixed` must stay, as must those above them.
    fn add_steps(&self, name: &Path, fixed: &BTreeSet<PathBuf>, steps: &mut Vec<PathBuf>) -> io::Result<()> {
        let is_occupied = within(&self.present.others, name).next().is_some();
        let has_directory = self.present.listing.directories.contains_key(name);
        let stays_directory =
            self.wanted.directories.contains_key(name) || is_occupied && !self.wanted.has(name);

        // Writing through a link would change files that nothing names.
        if !has_directory || !stays_directory || self.present.links.contains(name) {
            if has_directory && is_occupied {
                let path = below(&self.root, name);
                return Err(io::Error::other(format!("{} would be replaced, but has data", path.display())));
            }
            steps.push(name.to_owned());
            return Ok(());
        }

        let depth = name.iter().count();
        let children: BTreeSet<_> =
            within(&self.changed, name).filter_map(|it| it.iter().nth(depth)).collect();
        let may_go = !is_occupied && within(fixed, &below(&self.root, name)).next().is_none();
        if may_go && (children.len() > 1 || self.changed.contains(name)) {
            steps.push(name.to_owned());
            return Ok(());
        }
        children.into_iter().try_for_each(|child| self.add_steps(&name.join(child), fixed, steps))
    }

    fn describe(&self) -> Vec<String> {
        let line = |name: &PathBuf| {
            let action =
                match (self.present.listing.files.contains_key(name), self.wanted.files.contains_key(name)) {
                    (true, true) => "replace",
                    (false, true) => "create",
                    (true, false) => "remove",
                    (false, false) => return None,
                };
            Some(format!("{action} {}", below(&self.root, name).display()))
        };

        let mut lines: Vec<String> = self.changed.iter().filter_map(line).collect();
        let more = lines.split_off(lines.len().min(MAX_LISTED)).len();
        lines.extend((more > 0).then(|| format!("change {more} more files in {}", self.root.display())));
        lines
    }

    /// Keeps the present files for a rollback.
    fn keep_present(&self) -> io::Result<()> {
        let is_own = |name: &Path| !self.foreign.contains(name);
        let mut listing = Scan::of(&self.named, &self.left_out, &is_own, &mut 0)?.listing;
        listing.retain(&is_own);
        self.kept.add(self.before, listing, &self.left_out.paths)
    }
}

/// The replacements for one tree, each with its steps.
#[derive(Default)]
pub(in crate::control::hosts) struct Replacements(Vec<(Replacement, Vec<PathBuf>)>);

impl Replacements {
    /// Plans the steps. `in_use` has the working directories of processes that will not restart.
    pub(in crate::control::hosts) fn plan(
        mut all: Vec<Replacement>,
        in_use: &[PathBuf],
    ) -> Result<Replacements, Problem> {
        let mut fixed: BTreeSet<PathBuf> = in_use.iter().map(|path| real_path(path)).collect();
        if !all.is_empty() {
            fixed.extend(mounts::read().unwrap_or_default().into_iter().map(|mount| mount.point));
        }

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
                next.add_steps(Path::new(""), &fixed, &mut steps)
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
        self.changing().flat_map(|(one, steps)| steps.iter().map(|name| below(&one.root, name))).collect()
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
    pub(in crate::control::hosts) fn carry_out(&self) -> Result<Exchanged, Problem> {
        let mut exchanged = Exchanged::default();
        for (one, steps) in self.changing() {
            let cannot = |error| cannot_write(&one.root, &error);
            one.keep_present().map_err(cannot)?;
            if one.has_tree_file {
                one.kept.add_copied(&one.wanted).map_err(cannot)?;
            }
            steps.iter().try_for_each(|name| exchanged.stage(one, name)).map_err(cannot)?;
        }

        exchanged.commit()?;
        Ok(exchanged)
    }

    /// Gives named paths of the tree in `tree_file` the kept files with these digests.
    pub(in crate::control::hosts) fn restore(
        tree_file: &Path,
        digests: &BTreeMap<PathBuf, u64>,
    ) -> Result<(), Problem> {
        let mut all = Vec::new();
        for (named, digest) in digests {
            // Nothing is kept of files that were never replaced.
            let Some((listing, left_out)) = Kept::of(tree_file, named).read(*digest) else { continue };
            let compared =
                Replacement::compare(tree_file, named, &listing, &Arc::new(LeftOut::new(left_out)));
            all.push(compared.map_err(|error| cannot_write(named, &error))?);
        }
        Replacements::plan(all, &[])?.carry_out().map(drop)
    }
}
