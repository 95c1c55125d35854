//! Converts the keys that make parts of the file system read-only to `read_only_paths`.

use std::path::Path;

use woodward_model::tree::syntax::write::list;

use super::ServiceImporter;
use crate::units::read::values;

const NOTHING: &[&str] = &[];
const SYSTEM: &[&str] = &["/usr", "/boot", "/efi"];
const FULL_SYSTEM: &[&str] = &["/usr", "/boot", "/efi", "/etc"];
const HOMES: &[&str] = &["/home", "/root", "/run/user"];
const CGROUPS: &[&str] = &["/sys/fs/cgroup"];
const TUNABLES: &[&str] = &[
    "/sys",
    "/proc/sys",
    "/proc/sysrq-trigger",
    "/proc/acpi",
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/mtrr",
];

/// Returns the paths that a line makes read-only, and what else it does that a tree cannot express.
/// Returns `None` for an invalid value.
fn protected(key: &str, value: &str) -> Option<(&'static [&'static str], Option<&'static str>)> {
    Some(match (key, value, values::boolean(value)) {
        (_, _, Some(false)) => (NOTHING, None),
        ("ProtectSystem", _, Some(true)) => (SYSTEM, None),
        ("ProtectSystem", "full", _) => (FULL_SYSTEM, None),
        ("ProtectSystem", "strict", _) => (
            FULL_SYSTEM,
            Some(
                "this protects more than /usr, /boot and /etc; `harden = \"strict\"` does too, but also restricts devices and system calls",
            ),
        ),
        ("ProtectHome", "read-only", _) => (HOMES, None),
        ("ProtectHome", "tmpfs", _) | ("ProtectHome", _, Some(true)) => {
            (HOMES, Some("a tree can make the home directories read-only, but cannot hide them"))
        }
        ("ProtectControlGroups", _, Some(true)) => (CGROUPS, None),
        ("ProtectKernelTunables", _, Some(true)) => (TUNABLES, None),
        _ => return None,
    })
}

impl ServiceImporter<'_> {
    pub(super) fn import_read_only_paths(&mut self) {
        let bare = |path: &String| path.trim_start_matches(['-', '+']).to_owned();
        let read_only = self.take_words("ReadOnlyPaths");
        if read_only.iter().any(|path| path.starts_with('-')) && !self.generated {
            self.ledger
                .notes
                .push("in a tree, the start fails if a read-only path is missing".to_owned());
        }

        let mut paths: Vec<String> = read_only.iter().map(bare).collect();
        // In a generated unit, the other keys come from `harden`.
        if !self.generated {
            let mut writable: Vec<String> =
                self.take_words("ReadWritePaths").iter().map(bare).collect();
            let directories = self.take_words("ConfigurationDirectory");
            let configuration: Vec<String> =
                directories.iter().map(|name| format!("/etc/{name}")).collect();
            let exception = writable
                .iter()
                .any(|path| paths.iter().any(|above| Path::new(path).starts_with(above)));
            for line in self.unit().loaded.many("Service", "ReadWritePaths") {
                if exception {
                    self.skip_line(line, "`read_only_paths` cannot have exceptions")
                } else {
                    self.ledger.comment_line(line, "these paths are writable in the tree")
                }
            }

            writable.extend(configuration);
            // This is the former name of `ReadWritePaths=`. The line is reported, but its paths
            // stay writable.
            let former = self.unit().loaded.words("Service", "ReadWriteDirectories");
            writable.extend(former.iter().map(|(_, word)| bare(&word.text)));
            for key in
                ["ProtectSystem", "ProtectHome", "ProtectControlGroups", "ProtectKernelTunables"]
            {
                paths.extend(self.take_protected_paths(key, &writable));
            }
        }

        if !paths.is_empty() {
            self.set("read_only_paths", list(&paths));
        }
    }

    /// Consumes a `Protect` key, and returns its paths that exist on this host and contain no
    /// writable path.
    fn take_protected_paths(&mut self, key: &str, writable: &[String]) -> Vec<String> {
        let Some((all, lost)) = self.take_parsed(key, |value| protected(key, value)) else {
            return Vec::new();
        };
        let Some(line) = self.take(key) else { return Vec::new() };
        if all.is_empty() {
            return Vec::new();
        }
        let (open, paths): (Vec<&str>, Vec<&str>) = all
            .iter()
            .copied()
            .filter(|path| Path::new(path).exists())
            .partition(|above| writable.iter().any(|path| Path::new(path).starts_with(above)));
        if !open.is_empty() {
            let why = format!(
                "the tree leaves {} writable, because `read_only_paths` cannot have exceptions",
                open.join(", ")
            );
            self.skip_line(line, why);
        }
        match lost {
            Some(why) => self.skip_line(line, why),
            None => self
                .ledger
                .comment_line(line, "`read_only_paths` lists the paths that exist on this host"),
        }
        paths.into_iter().map(str::to_owned).collect()
    }
}
