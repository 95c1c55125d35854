//! Searches commands and their scripts for `mount` and `umount`, because the trees of 0.6 and 0.7 mount their disks
//! in hooks. Nothing is searched in a tree that has a `mount` child.

use std::path::{Path, PathBuf};

use crate::plan::programs::{self, DEFAULT_PATH};
use crate::plan::{WorkerPlan, command_line};
use crate::util::fstab::{self, MountPoint};
use crate::util::input::{self, hang};

/// How many bytes of a script are searched.
const SCRIPT_SIZE: usize = 32 << 10;

/// The words of a command and of the scripts that it names, as one list for each simple command.
pub(crate) struct Words(Vec<Vec<String>>);

/// Splits shell code, without its comments and the text of its messages.
fn split(text: &str) -> Vec<Vec<String>> {
    let text = format!(" {text}").replace("${", "$").replace("}/", "/").replace('=', " = ");
    let text = text.replace('\t', " ").replace("\\\n", " ").replace('\n', "\n ");
    let code = text.lines().filter_map(|line| line.split(" #").next());
    let words = |command: &str| {
        let all = command.split(|c: char| " \"'<)[]{},".contains(c)).filter(|word| !word.is_empty());
        all.take_while(|word| !["echo", "printf", "logger"].contains(word)).map(str::to_owned).collect()
    };
    code.flat_map(|line| line.split([';', '&', '|', '(', '`', '>'])).map(words).collect()
}

fn read_script(path: PathBuf) -> Vec<Vec<String>> {
    // The files in /proc have no size, and reading one of them can block.
    let has_size = path.is_absolute() && hang::stat(&path).is_ok_and(|file| file.st_size > 0);
    let start = if has_size { input::peek(&path, SCRIPT_SIZE).unwrap_or_default() } else { Vec::new() };
    if start.contains(&0) { Vec::new() } else { split(&String::from_utf8_lossy(&start)) }
}

/// Returns whether a simple command runs something like `mount /srv`, `mount-data` or `srv.mount`.
fn is_mount(command: &[String]) -> bool {
    command.iter().enumerate().any(|(at, word)| {
        let (name, rest) = (word.rsplit('/').next().unwrap_or(word), &command[at + 1..]);
        let is_program = at == 0 || ["sudo", "exec", "then", "if", "!", "start"].contains(&&*command[at - 1]);
        let is_called = match rest.first().map(String::as_str) {
            Some("=") => false,
            Some(next) => is_program || next.contains(['/', '$', '-']) || ["LABEL", "UUID"].contains(&next),
            None => is_program && name != "mount" || word.contains("bin/") || name.contains('.'),
        };
        is_called && !name.starts_with(['-', '$']) && name.split(['.', '-', '_']).any(|part| part == "mount")
    })
}

fn is_unmount(word: &str) -> bool {
    let name = word.rsplit('/').next().unwrap_or(word);
    ["umount", "unmount", "fusermount", ".mount"].iter().any(|it| name.contains(it))
}

impl Words {
    /// Reads a command of `worker`. A script with a relative path is looked for in `base`, unless that is empty.
    pub(super) fn read(command: &[String], worker: &WorkerPlan, base: &Path) -> Words {
        let Some(program) = command.first().filter(|_| !worker.tree_has_mounts) else {
            return Words(Vec::new());
        };
        let variable = |name: &str| worker.environment.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let mut commands = split(&command.join(" ").replace(" -c ", " -c;"));

        // Any other argument may be a file on a share that hangs.
        let is_script = |(at, path): &(usize, PathBuf)| {
            *at <= usize::from(command_line::is_shell(program))
                || hang::is_safe(path)
                || hang::cached_stat(path).is_ok_and(|it| it.st_mode & 0o100 != 0 && !hang::is_directory(&it))
        };
        let named = commands.concat().into_iter().map(|word| base.join(word)).enumerate().filter(is_script);
        let search_path = variable("PATH").unwrap_or(DEFAULT_PATH);
        let found = programs::search_with(program, search_path, base, None, hang::cached_stat);
        commands.extend(named.map(|it| it.1).chain(found.into_iter().flatten()).flat_map(read_script));

        for word in commands.iter_mut().flatten() {
            let (name, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
            if let Some(value) = variable(name.trim_start_matches('$')) {
                *word = format!("{value}{rest}");
            }
        }
        // A path with spaces is an argument of its own.
        commands.push(command.iter().filter(|it| it.starts_with('/') && it.contains(' ')).cloned().collect());
        Words(commands)
    }

    pub(crate) fn of(command: &[String], worker: &WorkerPlan) -> Words {
        let base = worker.working_directory.clone().or_else(|| std::env::current_dir().ok());
        Words::read(command, worker, &base.unwrap_or_default())
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().flatten().map(Path::new).filter(|path| path.is_absolute()).map(fstab::resolve)
    }

    /// Returns the last word of the first command that mounts something.
    pub(crate) fn mount_operand(&self) -> Option<&String> {
        self.0.iter().find(|command| is_mount(command))?.last()
    }

    /// Returns whether the command names a path on the file system that belongs on `point`.
    pub(crate) fn uses(&self, point: &MountPoint) -> bool {
        let bases = self.0.iter().filter(|it| it.len() > 1 && it[0] == "cd").map(|it| Path::new(&it[1]));
        let relative = bases.flat_map(|base| self.0.iter().flatten().map(move |word| base.join(word)));
        self.paths().chain(relative).any(|path| path != point.path && path.starts_with(&point.path))
    }

    /// Returns whether a script loads a shell library that can mount.
    pub(crate) fn has_mounting_library(&self) -> bool {
        let loads = self.0.iter().filter(|it| it.len() > 1 && [".", "source"].contains(&&*it[0]));
        loads.flat_map(|command| read_script(PathBuf::from(&command[1]))).any(|command| is_mount(&command))
    }

    /// Returns those of these mount points, each given with its device, that the command unmounts.
    pub(super) fn unmounted(&self, all: impl Iterator<Item = (PathBuf, PathBuf)>) -> Vec<PathBuf> {
        if !self.0.iter().flatten().any(|word| is_unmount(word)) {
            return Vec::new();
        }
        let paths: Vec<PathBuf> = self.paths().filter(|path| path.parent().is_some()).collect();
        let is_named = |(point, device): &(PathBuf, PathBuf)| {
            let unit = point.to_string_lossy().trim_start_matches('/').replace('/', "-") + ".mount";
            let is_named_device = device.starts_with("/dev") && paths.contains(&fstab::resolve(device));
            paths.contains(point) || is_named_device || self.0.iter().any(|command| command.contains(&unit))
        };
        all.filter(is_named).map(|(point, _)| point).collect()
    }

    /// Returns whether the command can unmount its own working directory, by leaving it or by a lazy unmount.
    pub(super) fn can_stay(&self) -> bool {
        let is_lazy =
            |word: &String| word.starts_with('-') && !word.starts_with("--") && word.contains(['l', 'z']);
        self.0.iter().flatten().any(|word| ["cd", "pushd", "-l", "--lazy"].contains(&word.as_str()))
            || self.0.iter().any(|command| command.iter().skip_while(|word| !is_unmount(word)).any(is_lazy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str, tree_has_mounts: bool) -> Words {
        Words::of(
            &["sh", "-c", text].map(str::to_owned),
            &WorkerPlan { tree_has_mounts, ..WorkerPlan::default() },
        )
    }

    #[test]
    fn only_a_command_counts_as_a_mount_and_only_without_the_key() {
        for text in [
            "mountpoint -q /no || mount /no",
            "retry 3 mount \"${dir}\"",
            "timeout 9 mount LABEL=data",
            "systemctl start no.mount",
            "run(['mount', device])",
            "mount_data",
        ] {
            assert!(script(text, false).mount_operand().is_some(), "{text}");
            assert!(script(text, true).mount_operand().is_none(), "{text}");
        }
        for text in [
            "a=1\t# mount /no",
            "mount_dir=/no",
            "die 'the mount is gone'",
            "mount | grep no",
            "ls /no/mount",
        ] {
            assert!(script(text, false).mount_operand().is_none(), "{text}");
        }
    }

    #[test]
    fn a_lazy_unmount_can_stay_in_its_directory() {
        let texts = ["rm -f lock; umount -fl /no", "fusermount -u -z /no", "[ -z $a ] && umount -f /no"];
        assert_eq!(texts.map(|text| script(text, false).can_stay()), [true, true, false]);
    }
}
