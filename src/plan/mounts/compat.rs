//! Searches commands and their scripts for `mount` and `umount`, because the trees of 0.6 and 0.7
//! mount their disks in hooks. Nothing is searched in a tree that has a `mount` child.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::plan::programs::{self, DEFAULT_PATH};
use crate::plan::{WorkerPlan, command_line};
use crate::util::fstab::{self, MountPoint};
use crate::util::input::{self, hang};

/// How many bytes of a script are searched.
const SCRIPT_SIZE: usize = 32 << 10;
/// Programs that make a disk appear, or that mount it without `mount`.
const STORAGE_TOOLS: &str =
    "systemctl cryptsetup iscsiadm drbdadm vgchange lvchange mdadm losetup rbd zpool sshfs s3fs";

/// The words of a command and of the scripts that it names, with the values of the service's
/// variables.
pub(crate) struct Words(Vec<String>);

/// Returns a line without its comment. The definition of a function gets the keyword that is
/// optional in the shell.
fn code_of(line: &str) -> String {
    let is_definition = line.split_once("()").is_some_and(|(name, _)| !name.contains(['#', '=']));
    let mut code = String::from(if is_definition { "function" } else { "" });
    for (at, part) in format!(" {line}").replace('\t', " ").split(['"', '\'']).enumerate() {
        let is_quoted = at % 2 == 1;
        if !is_quoted && let Some((before, _comment)) = part.split_once(" #") {
            return code + before;
        }
        code.push_str(part);
        code.push(' ');
    }
    code
}

/// Returns the words of shell code, without the text of messages.
fn split(text: &str) -> Vec<String> {
    let code = text.lines().map(code_of).collect::<Vec<_>>().join(";").replace("}/", "/");
    let words = code.split([';', '&', '|', '(', '`', '>']).flat_map(|command| {
        let all = command.split(|c| " <)[]{}$=,".contains(c)).filter(|word| !word.is_empty());
        all.take_while(|word| !["echo", "printf", "logger"].contains(word))
    });
    words.map(str::to_owned).collect()
}

/// Returns whether shell code redirects output to `file`, which is then a log and not a script.
fn is_output_of(code: &str, file: &str) -> bool {
    let mut targets = code.split('>').skip(1).map(|rest| rest.trim_start_matches([' ', '"', '\'']));
    targets.any(|rest| rest.split([' ', '\n', '"', '\'', ';', '&', '|', ')']).next() == Some(file))
}

fn read_script(path: PathBuf) -> Vec<String> {
    // The files in /proc have no size, and reading one of them can block.
    let has_size = path.is_absolute() && hang::stat(&path).is_ok_and(|file| file.st_size > 0);
    let start =
        if has_size { input::peek(&path, SCRIPT_SIZE).unwrap_or_default() } else { Vec::new() };
    if start.contains(&0) { Vec::new() } else { split(&String::from_utf8_lossy(&start)) }
}

fn is_program(path: &Path) -> bool {
    hang::cached_stat(path)
        .is_ok_and(|file| file.st_mode & 0o100 != 0 && !hang::is_directory(&file))
}

fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

fn is_unmount(word: &str) -> bool {
    ["umount", "unmount", "fusermount", ".mount"].iter().any(|it| file_name(word).contains(it))
}

impl Words {
    /// Reads a command of `worker`. A script with a relative path is looked for in `base`, unless
    /// that is empty.
    pub(super) fn read(command: &[String], worker: &WorkerPlan, base: &Path) -> Words {
        if worker.tree_has_mounts {
            return Words(Vec::new());
        }
        let Some(program) = command.first() else {
            return Words(Vec::new());
        };
        let variable =
            |name: &str| worker.environment.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let text = command.join("\n");
        let mut words = split(&text);

        // Any other argument may be a file on a share that hangs.
        let script_position = if command_line::is_shell(program) { 1 } else { 0 };
        let is_script = |(at, it): &(usize, PathBuf)| {
            *at <= script_position || hang::is_safe(it) || is_program(it)
        };
        let inputs = words.clone().into_iter().filter(|word| !is_output_of(&text, word));
        let named = inputs.map(|word| base.join(word)).enumerate().filter(is_script);
        let search_path = variable("PATH").unwrap_or(DEFAULT_PATH);
        let found = programs::search_with(program, search_path, base, None, hang::cached_stat);
        let scripts: BTreeSet<PathBuf> =
            named.map(|it| it.1).chain(found.into_iter().flatten()).collect();
        words.extend(scripts.into_iter().flat_map(read_script));

        for word in words.clone() {
            let (name, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
            if let Some(value) = variable(name) {
                words.push(format!("{value}{rest}"));
            }
        }
        // A path with spaces is an argument of its own.
        words.extend(command.iter().filter(|argument| argument.starts_with('/')).cloned());
        Words(words)
    }

    pub(crate) fn of(command: &[String], worker: &WorkerPlan) -> Words {
        let base = worker.working_directory.clone().or_else(|| std::env::current_dir().ok());
        Words::read(command, worker, &base.unwrap_or_default())
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().map(Path::new).filter(|path| path.is_absolute()).map(fstab::resolve)
    }

    /// Returns whether the command mentions something like `mount`, `mount.nfs` or `srv.mount`.
    pub(crate) fn may_mount(&self) -> bool {
        self.0.iter().any(|word| file_name(word).split(['.', '-', '_']).any(|part| part == "mount"))
    }

    /// Like [`Words::may_mount`], but also reads the functions that a script calls in the libraries
    /// that it sources.
    pub(crate) fn may_reach_mount(&self) -> bool {
        let libraries = self.0.windows(2).filter(|it| it[0] == "." || it[0] == "source");
        let mut reached = self.0.clone();

        for script in libraries.map(|it| read_script(PathBuf::from(&it[1]))) {
            // A function is usually defined after the functions that it calls.
            for function in script.rsplit(|word| word == "function") {
                if function.first().is_some_and(|name| reached.contains(name)) {
                    reached.extend(function.iter().take_while(|word| *word != "case").cloned());
                }
            }
        }
        Words(reached).may_mount()
    }

    /// Returns whether the command may prepare the mount on `point`, and names no path on that file
    /// system. The system does not mount a `noauto` disk, so any command may be what does.
    pub(crate) fn may_prepare(&self, point: &MountPoint) -> bool {
        let has_tool =
            STORAGE_TOOLS.split(' ').any(|tool| self.0.iter().any(|word| file_name(word) == tool));
        (point.is_noauto || has_tool)
            && !self.paths().any(|it| it != point.path && it.starts_with(&point.path))
    }

    /// Returns those of these mount points, each given with its device, that the command unmounts.
    pub(super) fn unmounted(&self, all: impl Iterator<Item = (PathBuf, PathBuf)>) -> Vec<PathBuf> {
        if !self.0.iter().any(|word| is_unmount(word)) {
            return Vec::new();
        }
        let paths: Vec<PathBuf> = self.paths().filter(|path| path.parent().is_some()).collect();
        let is_named = |(point, device): &(PathBuf, PathBuf)| {
            let unit = point.to_string_lossy().trim_start_matches('/').replace('/', "-") + ".mount";
            let is_named_device =
                device.starts_with("/dev") && paths.contains(&fstab::resolve(device));
            paths.contains(point) || is_named_device || self.0.contains(&unit)
        };
        all.filter(is_named).map(|(point, _)| point).collect()
    }

    /// Returns whether the command can unmount its own working directory, by leaving it or by a
    /// lazy unmount.
    pub(super) fn can_stay(&self) -> bool {
        let calls = self.0.split(|word| is_unmount(word)).skip(1);
        let mut options =
            calls.flat_map(|rest| rest.iter().take_while(|word| word.starts_with('-')));
        options.any(|option| !option.starts_with("--") && option.contains(['l', 'z']))
            || self.0.iter().any(|word| ["cd", "pushd", "-l", "--lazy"].contains(&word.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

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
            "sh -c 'mount data'",
            "sudo zfs mount tank",
            "rclone mount remote: /no",
            "storage --mount",
            "echo 'try #1'; mount /no",
        ] {
            assert!(script(text, false).may_mount(), "{text}");
            assert!(!script(text, true).may_mount(), "{text}");
        }
        for text in ["a=1\t# mount /no", "echo mount /no"] {
            assert!(!script(text, false).may_mount(), "{text}");
        }
    }

    #[test]
    fn the_log_of_a_hook_is_not_read_as_a_script() {
        // Only an executable file is read on every file system, and /tmp may be a mount of its own.
        let mode = std::fs::Permissions::from_mode(0o700);
        let file = tempfile::Builder::new().permissions(mode).tempfile().expect("a file");
        std::fs::write(&file, "mount /no\n").expect("it can be written");
        let texts = [
            "date >> FILE",
            "date >'FILE'; true",
            "date 2>FILE&",
            ". FILE >log",
            "date >&2; . FILE",
        ];
        let texts = texts.map(|text| text.replace("FILE", &file.path().to_string_lossy()));
        assert_eq!(
            texts.map(|text| script(&text, false).may_mount()),
            [false, false, false, true, true]
        );
    }

    #[test]
    fn a_lazy_unmount_can_stay_in_its_directory() {
        let texts =
            ["rm -f lock; umount -fl /no", "fusermount -u -z /no", "[ -z $a ] && umount -f /no"];
        assert_eq!(texts.map(|text| script(text, false).can_stay()), [true, true, false]);
    }
}
