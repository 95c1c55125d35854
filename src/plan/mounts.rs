//! Finds the mounts that a service needs, and the commands that mount or unmount them.

use std::cell::{LazyCell, OnceCell};
use std::path::{Path, PathBuf};

use super::programs::{self, DEFAULT_PATH};
use super::{Output, WorkerPlan};
use crate::util::fstab::{self, BareMounts, MountPoint};
use crate::util::input::{self, hang};
use crate::util::mounts::{self, Mount};

/// How many bytes of a script are searched.
const SCRIPT_SIZE: usize = 32 << 10;
/// Programs that make a disk appear, or that mount it without `mount`.
const STORAGE_TOOLS: &str =
    "systemctl cryptsetup iscsiadm drbdadm vgchange lvchange mdadm losetup rbd zpool sshfs s3fs";
/// Directories that every user may enter, and in which not even root can create a file.
const EMPTY_DIRECTORIES: [&str; 2] = ["/proc/tty/ldisc", "/proc/fs/nfsd"];

/// Returns a working directory in which a relative path can neither find nor create a file.
fn empty_directory() -> Option<PathBuf> {
    let is_empty = |directory: &PathBuf| directory.read_dir().is_ok_and(|mut all| all.next().is_none());
    EMPTY_DIRECTORIES.into_iter().map(PathBuf::from).find(is_empty)
}

impl WorkerPlan {
    /// Returns the required environment files that were missing when the tree was read, and still are.
    pub(crate) fn missing_environment_files(&self) -> impl Iterator<Item = &Path> {
        let late = self.environment_files.iter().filter(|file| !file.may_miss && !file.there);
        late.map(|file| file.path.as_path()).filter(|path| hang::stat(path).is_err())
    }

    /// Returns the directories whose file systems have to be mounted before the service starts.
    pub(crate) fn awaited_directories(&self) -> impl Iterator<Item = &Path> {
        // supervisord knows no such wait, and systemd waits for the mounts of a unit by itself.
        let waits = self.supervisord.is_none() && self.unit.is_none() && !self.task;
        self.directories.iter().chain(&self.working_directory).map(PathBuf::as_path).filter(move |_| waits)
    }
}

/// Returns the first bare mount point above one of `paths`.
pub(crate) fn first_bare<'a>(mut paths: impl Iterator<Item = &'a Path>) -> Option<MountPoint> {
    let bare = LazyCell::new(BareMounts::read);
    paths.find_map(|path| bare.above(path).cloned())
}

/// Looks for bare mount points on behalf of the services of one tree, in the order of its file.
#[derive(Default)]
pub(crate) struct MountCheck {
    bare: OnceCell<BareMounts>,
    /// The commands so far that may mount a file system.
    mounters: Vec<Words>,
}

impl MountCheck {
    /// Returns each key of a service that names a path below a bare mount point, with a message. A mount point
    /// that this service or an earlier one mounts is left out.
    pub(crate) fn obstacles(&mut self, worker: &WorkerPlan) -> Vec<(&'static str, String)> {
        let bare = self.bare.get_or_init(BareMounts::read);
        if bare.is_empty() || worker.supervisord.is_some() || worker.external.is_some() {
            return Vec::new();
        }
        let commands = worker.before_start.iter().chain(worker.is_step().then_some(&worker.command));
        self.mounters.extend(commands.map(|command| Words::of(command, worker)).filter(Words::may_mount));

        let mut found = Vec::new();
        let mut check = |key: &'static str, path: &Path, effect: &str| {
            let Some(point) = bare.above(path) else { return };
            if !self.mounters.iter().any(|words| point.is_noauto || words.paths().any(|it| it == point.path))
            {
                found.push((key, format!("{point}, so {effect}")));
            }
        };
        for directory in worker.awaited_directories() {
            let is_listed = worker.directories.iter().any(|listed| listed == directory);
            check(
                if is_listed { "directories" } else { "working_directory" },
                directory,
                "the service waits for it",
            );
        }
        for (key, output) in ["output", "stderr"].into_iter().zip(worker.outputs()) {
            if let Output::File { file, .. } = output {
                check(key, file, "the log cannot be written");
            }
        }

        found.dedup_by(|one, other| one.1 == other.1);
        found
    }
}

/// The words of a command and of the scripts that it names, with the values of the variables among them.
pub(crate) struct Words(Vec<String>);

/// Returns the words of shell code, without comments and without the text of messages.
fn split(text: &str) -> Vec<String> {
    let text = text.replace("}/", "/");
    let code = text.lines().filter(|line| !line.trim_start().starts_with('#'));

    let mut words = Vec::new();
    for command in code.flat_map(|line| line.split([';', '&', '|', '(', '`', '>'])) {
        let all = command.split(|c: char| c.is_whitespace() || "\"'<)[]{}$=,".contains(c));
        let before_message = all.take_while(|word| !["echo", "printf", "logger"].contains(word));
        words.extend(before_message.filter(|word| !word.is_empty()).map(str::to_owned));
    }
    words
}

fn read_script(path: &Path) -> Option<String> {
    // The files in /proc have no size, and reading one of them can block.
    if !path.is_absolute() || hang::stat(path).ok()?.st_size == 0 {
        return None;
    }
    let start = input::peek(path, SCRIPT_SIZE)?;
    (!start.contains(&0)).then(|| String::from_utf8_lossy(&start).into_owned())
}

impl Words {
    /// Reads a command of `worker`. A script with a relative path is looked for in `base`, unless that is empty.
    fn read(command: &[String], worker: &WorkerPlan, base: &Path) -> Words {
        let variable = |name: &str| worker.environment.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let mut words: Vec<String> = command.iter().flat_map(|argument| split(argument)).collect();

        let search_path = variable("PATH").unwrap_or(DEFAULT_PATH);
        let search = |name: &String| {
            programs::search_with(name, search_path, base, None, hang::cached_stat).ok()?.ok()
        };
        // Any other argument may be a file on a share that hangs.
        let is_shell = command.first().is_some_and(|program| super::command_line::is_shell(program));
        let is_script = |(at, path): &(usize, PathBuf)| {
            *at <= usize::from(is_shell)
                || hang::is_safe(path)
                || hang::cached_stat(path).is_ok_and(|it| it.st_mode & 0o100 != 0 && !hang::is_directory(&it))
        };
        let named = words.iter().map(|word| base.join(word)).enumerate().filter(is_script).map(|it| it.1);
        let scripts: Vec<String> =
            named.chain(command.first().and_then(search)).filter_map(|path| read_script(&path)).collect();
        words.extend(scripts.iter().flat_map(|script| split(script)));

        let expand = |word: &String| {
            let (name, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
            Some(format!("{}{rest}", variable(name)?))
        };
        let values: Vec<String> = words.iter().filter_map(expand).collect();
        // A path with spaces is an argument of its own.
        let paths = command.iter().filter(|argument| argument.starts_with('/')).cloned();
        words.extend(paths.chain(values));
        Words(words)
    }

    pub(crate) fn of(command: &[String], worker: &WorkerPlan) -> Words {
        let base = worker.working_directory.clone().or_else(|| std::env::current_dir().ok());
        Words::read(command, worker, &base.unwrap_or_default())
    }

    fn file_names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|word| word.rsplit('/').next())
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().map(Path::new).filter(|path| path.is_absolute()).map(fstab::resolve)
    }

    /// Returns whether the command mentions something like `mount`, `mount.nfs` or `srv.mount`.
    pub(crate) fn may_mount(&self) -> bool {
        self.file_names().any(|name| name.split(['.', '-', '_']).any(|part| part == "mount"))
    }

    pub(crate) fn has_storage_tool(&self) -> bool {
        self.file_names().any(|name| STORAGE_TOOLS.split(' ').any(|tool| tool == name))
    }

    /// Returns whether the command names a path on the file system that belongs on `point`.
    pub(crate) fn uses(&self, point: &MountPoint) -> bool {
        self.paths().any(|path| path != point.path && path.starts_with(&point.path))
    }

    /// Returns the mount points of the file systems that the command names, if it unmounts anything.
    pub(crate) fn unmounted(&self) -> Vec<PathBuf> {
        let unmounts =
            |name: &str| ["umount", "unmount", "fusermount", ".mount"].iter().any(|it| name.contains(it));
        if !self.file_names().any(unmounts) {
            return Vec::new();
        }

        let paths: Vec<PathBuf> = self.paths().collect();
        let is_named = |mount: &Mount| {
            let unit = mount.point.to_string_lossy().trim_start_matches('/').replace('/', "-") + ".mount";
            let is_named_device =
                mount.source.starts_with("/dev") && paths.contains(&fstab::resolve(&mount.source));
            mount.point.parent().is_some()
                && (paths.contains(&mount.point) || is_named_device || self.0.contains(&unit))
        };
        mounts::read().unwrap_or_default().into_iter().filter(is_named).map(|mount| mount.point).collect()
    }
}

/// Returns the working directory for a `before_start` hook or a one-shot, which may run before the mount.
pub(crate) fn directory_before_mount(worker: &WorkerPlan) -> Option<PathBuf> {
    let own = worker.working_directory.as_deref()?;
    let bare = first_bare(worker.awaited_directories().filter(|it| *it == own));
    bare.and_then(|_| empty_directory()).or_else(|| Some(own.to_owned()))
}

/// Returns the working directory for an `after_stop` hook, which must not keep busy what it unmounts.
pub(crate) fn directory_after_stop(command: &[String], worker: &WorkerPlan) -> Option<PathBuf> {
    let own = worker.working_directory.as_deref()?;
    // A script with a relative path could not be found from elsewhere.
    let words = Words::read(command, worker, Path::new(""));
    // Such a hook can unmount from where it is, and may have work to do there first.
    let can_stay = words.0.iter().any(|word| ["cd", "-l", "--lazy"].contains(&word.as_str()));

    if !can_stay && words.unmounted().iter().any(|point| fstab::resolve(own).starts_with(point)) {
        return empty_directory().or_else(|| Some(own.to_owned()));
    }
    directory_before_mount(worker)
}
