//! Chooses the files of a package. All paths are relative to the tree's directory.
//!
//! An upgrade overwrites every packaged file on the target, so a path that may hold data is
//! packaged only on request.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use woodward_model::plan::Plan;
use woodward_model::plan::files::{is_litter, normalize};
use woodward_model::safe_path;
use woodward_model::tree::named_files::is_data;
use woodward_model::util::report::{Code, Failure};

use super::references::{References, collect_tree_files};
use crate::systemd::unit_dir::file_error;

pub(super) type Paths = BTreeSet<PathBuf>;

/// How many of the files that are left out are named.
const MAX_LISTED: usize = 20;

/// The operator's choice of files.
pub(crate) struct Selection {
    pub include: Vec<PathBuf>,
    pub exclude: Vec<PathBuf>,
}

/// The files of a package, apart from its units.
pub(crate) struct Contents {
    /// The tree's directory on this host.
    pub(super) here: PathBuf,
    /// The files and the empty directories.
    pub(super) files: Paths,
    /// The files that the tree is read from.
    pub(super) tree_files: Paths,
    pub(super) services: Vec<References>,
    written: Paths,
    excluded: Paths,
}

impl Contents {
    /// Chooses the files for the tree file `source`. `plan` was read as if that were in the
    /// directory `there`.
    pub(crate) fn choose(
        source: &Path,
        there: &Path,
        plan: &Plan,
        selection: &Selection,
    ) -> Result<Contents, Failure> {
        let here =
            source.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let services: Vec<References> =
            plan.workers.iter().map(|worker| References::of(worker, there, here)).collect();
        let excluded = relative_paths(&selection.exclude, here)?;
        let mut included = relative_paths(&selection.include, here)?;
        let declared = services.iter().flat_map(|service| &service.declared);
        included.extend(
            declared.filter(|path| path.ancestors().all(|it| !excluded.contains(it))).cloned(),
        );

        let mut tree_files =
            collect_tree_files(here, source.file_name().unwrap_or_default().into());
        tree_files
            .extend(services.iter().flat_map(|service| service.environment_files.iter().cloned()));
        tree_files.extend(References::of_commands(&plan.before_apply, there, here));
        let named: Paths = services
            .iter()
            .flat_map(|service| &service.named)
            .chain(&tree_files)
            .cloned()
            .collect();

        let mut contents = Contents {
            here: here.to_owned(),
            files: Paths::new(),
            written: services.iter().flat_map(|service| service.written.iter().cloned()).collect(),
            excluded,
            tree_files,
            services,
        };
        check_inside_tree_dir(
            named.iter().filter(|path| !contents.is_left_out(path, Path::new(""))),
            source,
        )?;

        for path in &included {
            contents.add(path, path, &mut Vec::new())?;
        }
        contents.add_named(&named, &included, source)?;
        Ok(contents)
    }

    /// Adds the paths that the tree names, as far as they are known not to hold data.
    fn add_named(&mut self, named: &Paths, included: &Paths, source: &Path) -> Result<(), Failure> {
        let programs: Paths =
            self.services.iter().flat_map(|service| service.programs.iter().cloned()).collect();
        let top = Path::new("");

        let mut undecided = Vec::new();
        for path in named.iter().filter(|path| *path != top) {
            if self.is_left_out(path, top) {
                continue;
            }

            let has_entries = fs::read_dir(self.here.join(path))
                .is_ok_and(|mut entries| entries.next().is_some());
            let is_working_directory =
                self.services.iter().any(|it| it.working_directory.as_ref() == Some(path));
            let has_programs = programs.iter().any(|program| program.parent() == Some(path));
            if !has_entries || has_programs && !is_working_directory {
                self.add(path, top, &mut Vec::new())?;
            } else if !included
                .iter()
                .any(|chosen| chosen.starts_with(path) || path.starts_with(chosen))
            {
                undecided.push(path.display().to_string());
            }
        }

        let Some(first) = undecided.first() else { return Ok(()) };
        let error = format!(
            "cannot package {}: it names directories that may hold either code or data: {}",
            source.display(),
            undecided.join(", ")
        );
        Err(Failure::new(Code::Config, error).hint(format!(
            "use --include {first} to package it, or --exclude {first} if services write to it"
        )))
    }

    /// Adds a file, or the files below a directory. Links are followed. `above` has the directories
    /// on the way.
    fn add(
        &mut self,
        path: &Path,
        requested: &Path,
        above: &mut Vec<PathBuf>,
    ) -> Result<(), Failure> {
        if self.is_left_out(path, requested) {
            return Ok(());
        }

        let full = self.here.join(path);
        let cannot = |error| file_error("package", &full, &error);
        let real = full.canonicalize().map_err(cannot)?;
        if real.is_file() {
            safe_path::check_input(&full).map_err(cannot)?;
        }
        if !real.is_dir() {
            if real.is_file() {
                self.files.insert(path.to_owned());
            }
            return Ok(());
        }
        if above.contains(&real) {
            let error =
                format!("cannot package {}: it is a link to a directory above it", full.display());
            return Err(
                Failure::new(Code::Config, error).hint(format!("use --exclude {}", path.display()))
            );
        }

        let entries: Vec<fs::DirEntry> =
            fs::read_dir(&full).and_then(Iterator::collect).map_err(cannot)?;
        if entries.is_empty() {
            self.files.insert(path.to_owned());
        }

        above.push(real);
        for entry in entries {
            self.add(&path.join(entry.file_name()), requested, above)?;
        }
        above.pop();
        Ok(())
    }

    /// Returns whether a path is left out, although the operator has `requested` a path at or above
    /// it.
    fn is_left_out(&self, path: &Path, requested: &Path) -> bool {
        let mut below = path.ancestors().take_while(|path| *path != requested);
        below.any(|path| self.excluded.contains(path) || self.is_data(path) || is_litter(path))
    }

    fn is_data(&self, path: &Path) -> bool {
        self.written.contains(path) || is_data(&self.here.join(path))
    }

    /// Lists the files as they are installed in `there`, followed by those that are left out.
    pub(crate) fn describe(&self, there: &Path) -> String {
        let mut text: String = self
            .files
            .iter()
            .flat_map(|file| [format!("  {}", there.join(file).display()), "\n".to_owned()])
            .collect();

        let packaged: BTreeSet<&Path> =
            self.files.iter().flat_map(|file| file.ancestors()).collect();
        let mut others = Paths::new();
        for directory in &packaged {
            let entries = fs::read_dir(self.here.join(directory)).into_iter().flatten().flatten();
            others.extend(entries.map(|entry| directory.join(entry.file_name())));
        }
        others.retain(|path| {
            !packaged.contains(path.as_path()) && !is_litter(path) && !self.excluded.contains(path)
        });

        let (data, unnamed): (Vec<&PathBuf>, Vec<&PathBuf>) =
            others.iter().partition(|path| self.is_data(path));
        for (paths, why) in [
            (data, "as data that services write"),
            (unnamed, "because the tree does not name them"),
        ] {
            let names: Vec<String> =
                paths.iter().take(MAX_LISTED).map(|path| path.display().to_string()).collect();
            let more = if paths.len() > MAX_LISTED { ", ..." } else { "" };
            if !names.is_empty() {
                text +=
                    &format!("left out {why} (add with --include): {}{more}\n", names.join(", "));
            }
        }
        text
    }
}

/// Makes the paths of `--include` or `--exclude` relative to the tree's directory.
fn relative_paths(paths: &[PathBuf], here: &Path) -> Result<Paths, Failure> {
    let absolute = |path: &Path| normalize(&std::path::absolute(path).unwrap_or_default());
    let top = absolute(here);

    let relative = |path: &PathBuf| {
        // A shell completes a path from the current directory.
        let is_from_shell = !top.join(path).exists() && path.exists();
        let full = if is_from_shell { absolute(path) } else { absolute(&top.join(path)) };
        full.strip_prefix(&top).map(Path::to_owned).map_err(|_| {
            Failure::usage(format!(
                "cannot select {}: it is outside {}",
                path.display(),
                top.display()
            ))
        })
    };
    paths.iter().map(relative).collect()
}

/// Fails if a file is outside the tree's directory, because it would be installed in a directory
/// that the package does not own.
fn check_inside_tree_dir<'p>(
    files: impl Iterator<Item = &'p PathBuf>,
    tree: &Path,
) -> Result<(), Failure> {
    let outside: Vec<String> = files
        .filter(|path| path.starts_with("..") || path.is_absolute())
        .map(|path| path.display().to_string())
        .collect();
    if outside.is_empty() {
        return Ok(());
    }

    let message = format!(
        "cannot package {}: it refers to files outside its directory: {}",
        tree.display(),
        outside.join(", ")
    );
    Err(Failure::new(Code::Config, message)
        .hint("move the files into the tree's directory, or refer to them by their installed paths and add the package that installs them with --needs"))
}
