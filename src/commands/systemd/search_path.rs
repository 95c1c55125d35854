//! Reads unit files from disk: those named on the command line, and those in systemd's unit search
//! path.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use woodward_formats::units::manifest;
use woodward_formats::units::native::spelled;
use woodward_formats::units::read::keys;
use woodward_formats::units::read::load::Entry;
use woodward_formats::units::read::specifiers::Name;
use woodward_formats::units::read::{SearchPath, UnitGraph};
use woodward_formats::units::{Release, Scope};
use woodward_model::util::input::{self, limits};
use woodward_model::util::report::{Code, Failure};

use super::installed::UnitTexts;
use super::unit_dir::file_error;

/// The system manager's unit search path, highest priority first.
const SYSTEM_UNIT_DIRS: &[&str] = &[
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator.late",
];

/// The search path of `systemctl --user`, without the per-user directories.
const USER_UNIT_DIRS: &[&str] = &[
    "/etc/systemd/user",
    "/run/systemd/user",
    "/usr/local/share/systemd/user",
    "/usr/share/systemd/user",
    "/usr/local/lib/systemd/user",
    "/usr/lib/systemd/user",
];

/// Returns the unit search path for a scope, highest priority first. `set` looks up an environment
/// variable.
pub(super) fn unit_directories(
    scope: Scope,
    set: impl Fn(&str) -> Option<PathBuf>,
) -> Vec<PathBuf> {
    if scope == Scope::System {
        return SYSTEM_UNIT_DIRS.iter().map(PathBuf::from).collect();
    }
    let home =
        |variable: &str, default: &str| set(variable).or_else(|| Some(set("HOME")?.join(default)));
    let config = home("XDG_CONFIG_HOME", ".config");
    let data = home("XDG_DATA_HOME", ".local/share");
    let run = set("XDG_RUNTIME_DIR");
    let below = |root: &Option<PathBuf>, name: &str| {
        root.as_ref().map(|root| root.join("systemd").join(name))
    };
    let before = [
        below(&config, "user.control"),
        below(&run, "user.control"),
        below(&run, "transient"),
        below(&run, "generator.early"),
        below(&config, "user"),
    ];
    let between = [below(&run, "user"), below(&run, "generator"), below(&data, "user")];
    let (local, others) = USER_UNIT_DIRS.split_at(1);
    let of_host = |paths: &'static [&str]| paths.iter().map(|path| Some(PathBuf::from(path)));
    let all = before.into_iter().chain(of_host(local)).chain(between).chain(of_host(others));
    all.chain([below(&run, "generator.late")]).flatten().collect()
}

/// The units to read, and the systemd instance that they are meant for.
#[derive(clap::Args)]
pub(crate) struct UnitSelection {
    /// Unit files, directories, or names of units on this host
    #[arg(value_name = "UNIT")]
    units: Vec<PathBuf>,
    /// Target systemd release [default: this host's]
    #[arg(long, value_name = "RELEASE")]
    systemd: Option<Release>,
    /// Read units of systemctl --user
    #[arg(long)]
    user_scope: bool,
    /// Read generated units verbatim, without expanding their calls of woodward into helper units.
    #[arg(skip)]
    literal: bool,
}

impl UnitSelection {
    /// Selects one unit, by name or by file, to be read verbatim.
    pub fn single(unit: &Path, user_scope: bool) -> UnitSelection {
        UnitSelection { units: vec![unit.to_path_buf()], systemd: None, user_scope, literal: true }
    }

    /// Returns whether the units are for the system manager or a user manager.
    pub fn scope(&self) -> Scope {
        if self.user_scope { Scope::User } else { Scope::System }
    }

    /// Reads the selected units, and all units of this host so that references can be resolved. The
    /// selected units come first.
    pub fn read(&self) -> Result<UnitGraph, Failure> {
        let set = |name: &str| {
            std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
        };
        let mut directories = unit_directories(self.scope(), set);
        directories.retain(|path| path.is_dir());
        if self.units.is_empty() {
            return Err(Failure::usage("cannot read units: none were given")
                .hint("give unit files, directories or unit names"));
        }

        let mut search_path = SearchPath::default();
        let mut asked = Vec::new();
        let mut seen = BTreeSet::new();
        for unit in &self.units {
            let metadata = fs::metadata(unit);
            let text = unit.display().to_string();
            if metadata.as_ref().is_ok_and(fs::Metadata::is_dir) {
                let at = self.add_directory(&mut search_path, &mut seen, unit)?;
                let names: Vec<String> = at
                    .map(|at| search_path.units(at).map(str::to_owned).collect())
                    .unwrap_or_default();
                if names.is_empty() {
                    return Err(read_error(&text, "the directory contains no unit files"));
                }
                asked.extend(names);
            } else if text.contains('/') || metadata.is_ok() {
                let name = unit
                    .file_name()
                    .map(|name| name.to_string_lossy().into_owned())
                    .unwrap_or_default();
                // An instance needs no file of its own if its template exists.
                let template =
                    Name::of(&name).template().map(|template| unit.with_file_name(template));
                if !template.is_some_and(|template| template.is_file()) {
                    metadata.map_err(|error| read_error(&text, error))?;
                }
                if !keys::is_kind(&Name::of(&name).kind) {
                    return Err(read_error(&text, "its name has no unit suffix").hint(
                        "use a suffix such as `.service`, `.socket`, `.target`, `.timer`, `.path`, `.mount` or `.slice`",
                    ));
                }

                let parent = unit.parent().filter(|parent| !parent.as_os_str().is_empty());
                self.add_directory(&mut search_path, &mut seen, parent.unwrap_or(Path::new(".")))?;
                asked.push(name);
            } else {
                let known = keys::is_kind(&Name::of(&text).kind);
                asked.push(if known { text } else { format!("{text}.service") });
            }
        }

        for path in &directories {
            // Ignore errors: a generator's directory disappears at each reload, and others may be
            // unreadable.
            let _ = self.add_directory(&mut search_path, &mut seen, path);
        }

        let missing = asked.iter().find(|name| search_path.load(name).is_none());
        if let Some(name) = missing {
            // Unreadable files were skipped, such as a root-only unit with a secret. Report that as
            // the cause.
            for file in seen.iter().map(|directory| directory.join(name)) {
                if let Err(error) = input::read(&file)
                    && error.kind() != ErrorKind::NotFound
                {
                    return Err(file_error("read", &file, &error));
                }
            }
            let places: Vec<String> =
                directories.iter().map(|path| path.display().to_string()).collect();
            return Err(read_error(name, format!("no such unit in {}", places.join(", "))));
        }

        Ok(UnitGraph::new(
            &search_path,
            &asked,
            self.systemd.unwrap_or_else(super::systemctl::host_release),
        ))
    }

    /// Adds a directory to the search path and returns its index, or `None` if it was already
    /// added.
    fn add_directory(
        &self,
        search_path: &mut SearchPath,
        seen: &mut BTreeSet<PathBuf>,
        path: &Path,
    ) -> Result<Option<usize>, Failure> {
        let whole = fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf());
        if !seen.insert(whole) {
            return Ok(None);
        }
        let at = search_path.directory(path.display().to_string().trim_end_matches('/'));
        load_files(search_path, at, path, "", &mut 0)
            .map_err(|error| read_error(&path.display().to_string(), error))?;
        if !self.literal {
            expand_generated_units(search_path, at, path);
        }
        Ok(Some(at))
    }
}

/// Returns the existing unit files that the tree's units in `own` would hide, because systemd uses
/// the first file that it finds with each name. Files of the same tree do not count. The search
/// path is taken below `root`.
pub(crate) fn shadowed_units<'n>(
    scope: Scope,
    root: &Path,
    own: &Path,
    tree: &str,
    names: impl Iterator<Item = &'n str> + Clone,
) -> Vec<PathBuf> {
    let directories = if scope == Scope::User { USER_UNIT_DIRS } else { SYSTEM_UNIT_DIRS }.iter();
    let directories: Vec<PathBuf> =
        directories.map(|path| root.join(path.trim_start_matches('/'))).collect();
    // A user's own directory precedes all listed ones. Any other directory is not on the search
    // path.
    let behind = match directories.iter().position(|path| path == own) {
        Some(at) => &directories[at + 1..],
        None if scope == Scope::User && own.ends_with("systemd/user") => &directories[..],
        None => &[],
    };
    let of_others = |path: &PathBuf| {
        path.symlink_metadata().is_ok()
            && !input::read(path)
                .is_ok_and(|text| manifest::is_of(&String::from_utf8_lossy(&text), tree))
    };
    behind
        .iter()
        .flat_map(|path| names.clone().map(move |name| path.join(name)))
        .filter(of_others)
        .collect()
}

/// Returns the units of `tree` that a unit named `root` in `own` would override, and their
/// directory. Such units come from a package or from the generator.
pub(crate) fn overridden_units(
    scope: Scope,
    own: &Path,
    tree: &str,
    root: &str,
) -> Option<(PathBuf, UnitTexts)> {
    let read = |file: &Path| -> Option<String> {
        String::from_utf8(input::read(file).ok()?).ok().filter(|text| manifest::is_of(text, tree))
    };

    let directories = unit_directories(scope, |name| std::env::var_os(name).map(PathBuf::from));
    let mut behind = directories.into_iter().skip_while(|path| path.as_path() != own).skip(1);
    let directory = behind.find(|path| read(&path.join(root)).is_some())?;

    let mut texts = UnitTexts::new();
    for entry in fs::read_dir(&directory).ok()?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if keys::is_kind(&Name::of(&name).kind)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Some(text) = read(&entry.path())
        {
            texts.insert(name, text);
        }
    }
    Some((directory, texts))
}

fn read_error(what: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Config, format!("cannot read {what}: {why}"))
}

/// Adds a directory's unit files to the search path, along with the contents of `NAME.d`,
/// `NAME.wants` and similar subdirectories.
///
/// A file over the size limit is an error, but the others are still read. `total` counts the bytes.
fn load_files(
    search_path: &mut SearchPath,
    at: usize,
    path: &Path,
    below: &str,
    total: &mut usize,
) -> std::io::Result<()> {
    let mut result = Ok(());
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(kind) = entry.file_type() else { continue };

        if kind.is_dir() {
            if below.is_empty()
                && [".d", ".wants", ".requires", ".upholds"].iter().any(|e| name.ends_with(e))
            {
                // Skip an unreadable subdirectory like an unreadable file, so that it does not hide
                // the other units.
                match load_files(search_path, at, &entry.path(), &format!("{name}/"), total) {
                    Err(error) if error.kind() == ErrorKind::FileTooLarge => result = Err(error),
                    _ => {}
                }
            }
            continue;
        }

        let unit = keys::is_kind(&Name::of(&name).kind);
        let drop_in = below.ends_with(".d/");
        if !unit && !drop_in {
            continue;
        }

        let found = match alias_or_mask_target(&entry.path(), &name, kind.is_symlink() && !drop_in)
        {
            Some(link) => Entry::Link(link),
            None if !below.is_empty() && !drop_in => Entry::Link(name.clone()),
            None => match read_unit_file(&entry.path()) {
                Ok(bytes) => {
                    limits::TOTAL_FILE_SIZE.add(total, bytes.len())?;
                    Entry::Text(bytes.into())
                }
                Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                    result =
                        Err(std::io::Error::new(error.kind(), format!("{below}{name}: {error}")));
                    continue;
                }
                Err(_) => continue,
            },
        };
        search_path.put(at, format!("{below}{name}"), found);
    }

    result
}

fn read_unit_file(path: &Path) -> std::io::Result<Vec<u8>> {
    let bytes = input::read(path)?;
    limits::UNIT_LINES.check(memchr::memchr_iter(b'\n', &bytes).count())?;
    Ok(bytes)
}

/// Expands the calls of woodward in generated units into the helper units that the importer
/// understands. The helpers go into a separate, unnamed directory.
fn expand_generated_units(search_path: &mut SearchPath, at: usize, path: &Path) {
    let beside = search_path.directory("");
    let names: Vec<String> = search_path.units(at).map(str::to_owned).collect();
    for name in names {
        let file = path.join(&name);
        let Ok(bytes) = input::read(&file) else { continue };
        let Ok(text) = String::from_utf8(bytes) else { continue };
        if file.is_symlink() || !text.contains("\n[X-Woodward]\n") {
            continue;
        }
        for (n, (name, text)) in spelled::out(&name, &text).into_iter().enumerate() {
            search_path.put(
                if n == 0 { at } else { beside },
                name,
                Entry::Text(text.into_bytes().into()),
            );
        }
    }
}

/// Returns the target of a link that is an alias (another unit's name) or a mask (`/dev/null`).
fn alias_or_mask_target(path: &Path, name: &str, is_link: bool) -> Option<String> {
    if !is_link {
        return None;
    }
    let target = fs::read_link(path).ok()?;
    let last = target.file_name()?.to_string_lossy().into_owned();
    if target == Path::new("/dev/null") {
        return Some("/dev/null".to_owned());
    }
    (last != name && keys::is_kind(&Name::of(&last).kind)).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_units_are_searched_where_install_puts_them() {
        let set = |name: &str| match name {
            "HOME" => Some(PathBuf::from("/home/a")),
            "XDG_RUNTIME_DIR" => Some(PathBuf::from("/run/user/1")),
            _ => None,
        };
        let found = unit_directories(Scope::User, set);
        let place = |path: &str| found.iter().position(|found| found == Path::new(path));
        assert!(place("/home/a/.config/systemd/user").is_some());
        assert!(place("/home/a/.config/systemd/user") < place("/etc/systemd/user"));
        assert!(place("/etc/systemd/user") < place("/run/user/1/systemd/generator"));
        assert_eq!(unit_directories(Scope::User, |_| None).len(), USER_UNIT_DIRS.len());
    }

    #[test]
    fn an_unreadable_drop_in_directory_does_not_hide_other_units() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let closed = dir.path().join("b.service.d");
        fs::create_dir(&closed).unwrap();
        fs::write(dir.path().join("a.service"), "[Service]\nExecStart=/bin/a\n").unwrap();
        let mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap()
        };
        mode(dir.path(), 0o755);
        mode(&closed, 0o000);
        let path = dir.path().to_path_buf();
        let read = std::thread::spawn(move || {
            // Root can read everything, so switch this thread to the user `nobody`.
            nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65534));
            let mut search_path = SearchPath::default();
            let at = search_path.directory("units");
            load_files(&mut search_path, at, &path, "", &mut 0)
                .map(|()| search_path.load("a.service").is_some())
        });
        let read = read.join().unwrap();
        mode(&closed, 0o700);
        assert!(read.unwrap());
    }

    #[test]
    fn a_unit_of_the_same_tree_is_not_a_conflict() {
        let root = tempfile::tempdir().unwrap();
        let packaged = root.path().join("usr/lib/systemd/system");
        fs::create_dir_all(&packaged).unwrap();
        let own = root.path().join("etc/systemd/system");
        let check = |marks: &str, taken: bool| {
            let text = format!("[Unit]\nDescription=t\n\n[X-Woodward]\n{marks}Path=t\nHash=0\n");
            fs::write(packaged.join("t.service"), text).unwrap();
            let found =
                shadowed_units(Scope::System, root.path(), &own, "t", ["t.service"].into_iter());
            assert_eq!(!found.is_empty(), taken, "{marks}");
        };
        check("Tree=t\n", false);
        check("Mode=supervised\nReason=asked for\nTree=t\n", false);
        check("Tree=u\n", true);
    }
}
