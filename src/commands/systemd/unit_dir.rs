//! A directory of unit files on disk: reads its contents and updates them to match a rendering.
//!
//! Files are written under a temporary name and then renamed. Unchanged files are not touched.
//! During an update the manifest lists both the old and the new files, so that all of them can be
//! found after a power failure.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use woodward_formats::units::manifest::{
    self, File, Found, HandsOff, KeptOptions, Manifest, Step, What,
};
use woodward_formats::units::private_environment;
use woodward_model::tree;
use woodward_model::util::atomic_file::{Access, Staged, hidden_temporary};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::CollectMap;

use super::installed::UnitTexts;

/// The hint for recovering from a lost manifest.
pub(crate) const LOST_MANIFEST_HINT: &str =
    "run `woodward units install TREE` for each tree to list its units again";

/// A directory of units, which may also contain units that woodward did not generate. Only one
/// process at a time may change it.
pub(crate) struct UnitDir {
    dir: PathBuf,
    manifest: Manifest,
    /// The options to record once the files have been replaced.
    next_options: Option<KeptOptions>,
    /// The lock on the directory, or `None` if it was opened read-only.
    lock: Option<fs::File>,
}

impl UnitDir {
    /// Opens the directory for reading only. It need not exist.
    pub fn open_read_only(dir: &Path) -> Result<UnitDir, Failure> {
        let manifest = read_manifest(dir)?;
        Ok(UnitDir { dir: dir.to_path_buf(), manifest, next_options: None, lock: None })
    }

    /// Creates the directory if necessary and locks it for changes.
    pub fn open(dir: &Path) -> Result<UnitDir, Failure> {
        let lock = fs::create_dir_all(dir)
            .and_then(|()| fs::File::open(dir))
            .and_then(|lock| acquire_lock(lock, dir))
            .map_err(|error| file_error("write to", dir, &error))?;
        Ok(UnitDir { lock: Some(lock), ..UnitDir::open_read_only(dir)? })
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the manifest, which lists the generated files of each tree.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the options that a tree was installed with, if they were recorded.
    pub(crate) fn options(&self, tree: &str) -> Option<&KeptOptions> {
        self.manifest.options.get(tree)
    }

    /// Sets the options that [`UnitDir::apply_steps`] records for its tree.
    pub(crate) fn keep_options(&mut self, options: KeptOptions) {
        self.next_options = Some(options);
    }

    /// Returns the units that the manifest lists for a tree, as far as they exist.
    pub(crate) fn texts(&self, tree: &str) -> UnitTexts {
        let names = self.manifest.trees.get(tree).into_iter().flat_map(|owned| owned.files.keys());
        names
            .filter(|name| !private_environment::is_file(name))
            .map(|name| (name.clone(), self.read_text(name)))
            .filter(|(_, text)| !text.is_empty())
            .collect_map()
    }

    /// Returns the steps needed to replace the tree's current files with `files`.
    pub fn steps(&self, tree: &str, files: &[File]) -> Result<Vec<Step>, Failure> {
        let mut wrong = None;
        let steps = manifest::steps(tree, files, &self.manifest, |name| {
            match inspect_file(&self.dir.join(name)) {
                // Files in a version control checkout get their mode from the umask, which is often
                // 0002.
                Ok(Found::File { text, mode: 0o664 }) if self.lock.is_none() => {
                    Found::File { text, mode: 0o644 }
                }
                Ok(found) => found,
                Err(error) => {
                    wrong.get_or_insert(file_error("read", &self.dir.join(name), &error));
                    Found::Nothing
                }
            }
        });
        match wrong {
            Some(failure) => Err(failure),
            None => Ok(steps),
        }
    }

    /// Fails if the directory is not writable. Call this before stopping any unit.
    pub fn check_writable(&self) -> Result<(), Failure> {
        let may = nix::unistd::access(&self.dir, nix::unistd::AccessFlags::W_OK);
        may.map_err(|error| file_error("write to", &self.dir, &error.into()))
    }

    /// Returns whether enabling this unit starts a tree at boot.
    pub fn is_entry(&self, name: &str) -> bool {
        super::enablement::is_entry(&self.read_text(name))
    }

    /// Returns the name of any unit that was generated from `tree`. This detects a lost manifest.
    pub fn find_unit_of_tree(&self, tree: &str) -> Option<String> {
        let there = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut names = there.filter_map(|entry| entry.file_name().into_string().ok());
        names.find(|name| !name.starts_with('.') && manifest::is_of(&self.read_text(name), tree))
    }

    /// Returns the text of a file, or an empty string if it cannot be read.
    pub fn read_text(&self, name: &str) -> String {
        fs::read(self.dir.join(name))
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .unwrap_or_default()
    }

    /// Carries out the steps, updating the manifest before and after.
    ///
    /// All new files are synced to disk before the first is renamed into place. `stop` is called
    /// between the two phases to stop units, so that nothing is stopped if the disk is full.
    pub fn apply_steps(
        &mut self,
        tree: &str,
        mut after: Manifest,
        files: &[File],
        steps: &[Step],
        stop: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if steps.iter().any(|step| step.what == What::New) {
            // The mode stays as it is until the files are replaced, because `stop` may still refuse
            // the change.
            let mut both = after.clone().and(tree, &self.manifest);
            if let Some(owned) = both.trees.get_mut(tree)
                && let Some(before) = self.manifest.trees.get(tree)
            {
                owned.mode.clone_from(&before.mode);
            }
            self.save_manifest(both)?;
        }

        let writes = |step: &&Step| matches!(step.what, What::New | What::Changed);
        let mut staged = Vec::new();
        let written = steps.iter().filter(writes);
        for file in written.filter_map(|step| files.iter().find(|file| file.name == step.name)) {
            let path = self.dir.join(&file.name);
            let access = Access::Exact(file.mode);
            let created =
                Staged::create(&hidden_temporary(&path), &path, file.text.as_bytes(), &access);
            staged.push((created.map_err(|error| file_error("write", &path, &error))?.0, path));
        }
        if !staged.is_empty() {
            // One sync of the file system is much faster than a sync for each of a thousand units.
            sync(&self.dir)?;
        }

        if steps.iter().any(|step| step.what != What::Same) {
            self.check_writable()?;
        }
        stop()?;
        for (file, path) in staged {
            file.rename().map_err(|error| file_error("write", &path, &error))?;
        }

        for step in steps.iter().filter(|step| !writes(step)) {
            let path = self.dir.join(&step.name);
            // An interrupted run may have left a temporary file.
            let _ = fs::remove_file(hidden_temporary(&path));
            if step.what == What::Same {
                continue;
            }
            ignore_not_found(fs::remove_file(&path))
                .map_err(|error| file_error("remove", &path, &error))?;
        }

        if let Some(options) = self.next_options.take() {
            after.options.insert(tree.to_owned(), options);
        }
        self.save_manifest(after)
    }

    /// Writes the manifest if it has changed, or removes it if it lists no trees.
    pub fn save_manifest(&mut self, mut manifest: Manifest) -> Result<(), Failure> {
        let path = self.dir.join(manifest::FILE);
        manifest.options.retain(|tree, _| manifest.trees.contains_key(tree));
        let text = serde_json::to_string_pretty(&manifest)
            .map_err(|error| file_error("write", &path, &error.into()))?
            + "\n";

        let mode = if manifest.is_secret() { 0o600 } else { 0o644 };
        let shall = if manifest.trees.is_empty() {
            Found::Nothing
        } else {
            Found::File { text: Some(text.clone()), mode }
        };
        self.manifest = manifest;
        if inspect_file(&path).is_ok_and(|found| found == shall) {
            return Ok(());
        }
        let done = match shall {
            Found::Nothing => fs::remove_file(&path),
            _ => Staged::write(
                &hidden_temporary(&path),
                &path,
                text.as_bytes(),
                &Access::Exact(mode),
            )
            .and_then(Staged::rename),
        };
        done.map_err(|error| file_error("write", &path, &error))?;
        sync(&self.dir)
    }
}

/// Fails if any step would overwrite or remove a file that was edited manually or belongs to
/// something else. The error lists all such files. `force` overrides this, except for the files of
/// another tree.
pub(crate) fn check_ownership(dir: &Path, steps: &[Step], force: bool) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut yields = true;
    for (step, hands_off) in steps.iter().filter_map(|step| Some((step, step.hands_off.as_ref()?)))
    {
        if force && hands_off.yields() {
            continue;
        }
        yields &= hands_off.yields();
        let verb = if step.what == What::Removed { "remove" } else { "overwrite" };
        lines.push(format!(
            "cannot {verb} {}: {}",
            dir.join(&step.name).display(),
            describe_conflict(hands_off)
        ));
    }
    if lines.is_empty() {
        return Ok(());
    }
    let hint = if yields {
        "nothing was written; move your changes to drop-ins, or use --force to discard them"
    } else {
        "nothing was written; use --prefix to choose different unit names"
    };
    Err(Failure::new(Code::Failed, lines.join("\n")).hint(hint))
}

/// Explains why woodward must not change a file.
pub(crate) fn describe_conflict(hands_off: &HandsOff) -> String {
    match hands_off {
        HandsOff::Stranger(what) => what.clone(),
        HandsOff::ByHand => "it was edited manually".to_owned(),
        HandsOff::OfTree(tree) => format!("it belongs to the tree {tree}"),
    }
}

/// Locks the directory. This may take long, because the current holder may be waiting for services.
fn acquire_lock(lock: fs::File, dir: &Path) -> io::Result<fs::File> {
    if lock.try_lock().is_err() {
        print_stderr(format_args!(
            "waiting for another woodward process to finish changing {}",
            dir.display()
        ));
        lock.lock()?;
    }
    Ok(lock)
}

fn read_manifest(dir: &Path) -> Result<Manifest, Failure> {
    let path = dir.join(manifest::FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Manifest::default()),
        Err(error) => Err(file_error("read", &path, &error)),
        Ok(text) => serde_json::from_str(&text).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot read {}: {error}", path.display())).hint(
                format!("this file lists woodward's units; remove it, then {LOST_MANIFEST_HINT}"),
            )
        }),
    }
}

fn inspect_file(path: &Path) -> io::Result<Found> {
    let about = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Found::Nothing),
        about => about?,
    };
    if about.is_symlink() {
        return Ok(Found::NoFile(match fs::read_link(path)? {
            to if to == Path::new("/dev/null") => "masked".to_owned(),
            to => format!("a link to {}", to.display()),
        }));
    }
    if !about.is_file() {
        return Ok(Found::NoFile("not a regular file".to_owned()));
    }
    let text = String::from_utf8(fs::read(path)?).ok();
    Ok(Found::File { text, mode: about.mode() & 0o7777 })
}

/// Treats the removal of a file that does not exist as a success.
fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Flushes the file system that contains `dir` to disk.
fn sync(dir: &Path) -> Result<(), Failure> {
    let synced = fs::File::open(dir).and_then(|dir| Ok(nix::unistd::syncfs(dir)?));
    synced.map_err(|error| file_error("write to", dir, &error))
}

/// Builds the error for a failed file operation. A permission error gets its own exit code.
pub(crate) fn file_error(what: &str, path: &Path, error: &io::Error) -> Failure {
    let denied = error.kind() == ErrorKind::PermissionDenied;
    let code = if denied { Code::NotPermitted } else { Code::Failed };
    Failure::new(
        code,
        format!("cannot {what} {}: {}", path.display(), tree::describe_io_error(error)),
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn group_writable_units_match_only_when_checking_read_only() {
        let dir = tempfile::tempdir().unwrap();
        let name = "t.service".to_owned();
        let path = "t".to_owned();
        let text = "[Unit]\n".to_owned();
        let check = |there: u32, shall: u32, place: UnitDir, expected: What| {
            let file = dir.path().join(&name);
            fs::write(&file, &text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(there)).unwrap();
            let file =
                File { name: name.clone(), path: path.clone(), text: text.clone(), mode: shall };
            let Ok(steps) = place.steps("t", &[file]) else { panic!("it can be read") };
            assert_eq!(steps[0].what, expected, "{there:o} for {shall:o}");
        };
        let look = || UnitDir::open_read_only(dir.path()).ok().unwrap();
        check(0o664, 0o644, look(), What::Same);
        check(0o664, 0o600, look(), What::Changed);
        check(0o664, 0o644, UnitDir::open(dir.path()).ok().unwrap(), What::Changed);
    }

    #[test]
    fn removed_units_are_stopped_only_after_all_files_are_staged() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| File {
            name: name.to_owned(),
            path: "t".to_owned(),
            text: "[Unit]\n".to_owned(),
            mode: 0o644,
        };
        let files = [file("a.service"), file("b.service")];
        let mut place = UnitDir::open(dir.path()).ok().unwrap();
        let steps = place.steps("t", &files).ok().unwrap();
        // A directory at the temporary path makes the write fail.
        let taken = hidden_temporary(&dir.path().join("b.service"));
        fs::create_dir(&taken).unwrap();
        let after = Manifest::default;
        let never = || -> Result<(), Failure> { panic!("stopped too early") };
        assert!(place.apply_steps("t", after(), &files, &steps, never).is_err());
        fs::remove_dir(&taken).unwrap();
        let there = || dir.path().join("a.service").exists();
        let mut stopped = false;
        let stop = || {
            stopped = !there();
            Ok(())
        };
        assert!(place.apply_steps("t", after(), &files, &steps, stop).is_ok());
        assert!(stopped && there());
    }
}
