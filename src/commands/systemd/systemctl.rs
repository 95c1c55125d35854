//! A wrapper around this host's `systemctl`.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command runs this tool and waits for it"
)]

use std::path::{Path, PathBuf};
use std::process::Command;

use std::collections::BTreeSet;

use woodward_formats::units::{Release, Scope};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_runtime::systemd::properties::UnitProperties;

/// A systemd instance, or the unit directories below another root where systemd is not running.
pub(crate) struct Manager {
    scope: Scope,
    root: Option<PathBuf>,
}

impl Manager {
    /// Returns this host's manager or, with `root`, the one that will run in that root directory.
    pub fn new(scope: Scope, root: Option<&Path>) -> Manager {
        Manager { scope, root: root.map(Path::to_path_buf) }
    }

    /// Returns whether the manager is running and can be contacted.
    pub fn is_running(&self) -> bool {
        let private = match self.scope {
            Scope::System => Some(PathBuf::from("/run/systemd/private")),
            Scope::User => std::env::var_os("XDG_RUNTIME_DIR")
                .map(|dir| Path::new(&dir).join("systemd/private")),
        };
        self.root.is_none() && private.is_some_and(|socket| socket.exists())
    }

    /// Returns the directory for the administrator's units, or for the user's.
    pub fn unit_directory(&self) -> Result<PathBuf, Failure> {
        let below = |path: &str| self.root.as_deref().unwrap_or(Path::new("/")).join(path);
        match (self.scope, &self.root) {
            (Scope::System, _) => Ok(below("etc/systemd/system")),
            (Scope::User, Some(_)) => Ok(below("etc/systemd/user")),
            (Scope::User, None) => {
                let set = |name: &str| {
                    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
                };
                let config = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config")));
                config.map(|config| config.join("systemd/user")).ok_or_else(|| {
                    Failure::new(
                        Code::Failed,
                        "cannot find the units of this user: HOME is not set",
                    )
                })
            }
        }
    }

    /// Runs `systemctl WORDS -- UNITS`, waits for it and returns its output. With a root directory,
    /// only commands that operate on files work.
    pub fn systemctl<'a>(
        &self,
        words: &[&str],
        units: impl IntoIterator<Item = &'a str>,
    ) -> Result<String, Failure> {
        let mut command = Command::new("systemctl");
        if self.scope == Scope::User {
            command.arg(if self.root.is_some() { "--global" } else { "--user" });
        }
        if let Some(root) = &self.root {
            command.arg(format!("--root={}", root.display()));
        }
        let out = command.args(words).arg("--").args(units).output();
        let out = out.map_err(|error| {
            Failure::new(Code::Failed, format!("cannot start systemctl: {error}"))
        })?;
        if out.status.success() {
            return Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned());
        }
        let output = String::from_utf8_lossy(&out.stderr);
        let message = format!("cannot {}: systemctl: {}", words.join(" "), output.trim());
        Err(Failure::new(Code::Failed, message))
    }

    /// Disables these units. Their files must still exist, because they tell systemctl where the
    /// links are.
    pub fn disable<'a>(&self, units: impl IntoIterator<Item = &'a str>) -> Result<(), Failure> {
        let units: Vec<&str> = units.into_iter().collect();
        let words: &[&str] =
            if self.is_running() { &["disable", "--no-reload"] } else { &["disable"] };
        if units.is_empty() { Ok(()) } else { self.systemctl(words, units).map(drop) }
    }

    /// Returns the comma-separated `properties` of each unit, and its `Id`.
    pub(crate) fn properties<'a>(
        &self,
        properties: &str,
        units: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<UnitProperties>, Failure> {
        let mut units = units.into_iter().peekable();
        if units.peek().is_none() {
            return Ok(Vec::new());
        }
        let shown = self.systemctl(&["show", &format!("--property=Id,{properties}")], units)?;
        Ok(UnitProperties::parse_each(&shown))
    }

    /// Returns what must follow `systemctl` or `journalctl` in a hint, to select this manager.
    pub(crate) fn scope_flag(&self) -> &'static str {
        if self.scope == Scope::User { " --user" } else { "" }
    }

    /// Runs `daemon-reload` if the manager is running.
    pub fn daemon_reload(&self) -> Result<(), Failure> {
        if self.is_running() { self.systemctl(&["daemon-reload"], []).map(drop) } else { Ok(()) }
    }
}

/// Turns unit names into systemctl patterns, in which a template matches all its instances.
pub(crate) fn unit_patterns(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| name.replace("@.", "@*.")).collect()
}

/// Returns this host's systemd release, or [`Release::OLDEST`] if systemd is not installed.
pub(crate) fn host_release() -> Release {
    let out = Command::new("systemctl").arg("--version").output();
    let text = out.map(|out| String::from_utf8_lossy(&out.stdout).into_owned()).unwrap_or_default();
    parse_release(&text).unwrap_or_default()
}

/// Parses a version line such as `systemd 252 (252.39-1~deb12u1)` or `systemd 257~rc1`.
fn parse_release(version: &str) -> Option<Release> {
    let number = version.strip_prefix("systemd ")?;
    number.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok().map(Release)
}

/// Returns the slices of these units and their ancestors, deepest first. The slices have no files,
/// and systemd keeps them even when they are empty.
pub(crate) fn slices_of<'t>(units: impl IntoIterator<Item = &'t str>) -> Vec<String> {
    let mut slices = BTreeSet::new();
    for text in units {
        let written =
            text.lines().filter_map(|line| line.strip_prefix("Slice=")?.strip_suffix(".slice"));
        for slice in written.filter(|slice| !["", "-", "system", "user", "app"].contains(slice)) {
            let ends = slice.match_indices('-').map(|(at, _)| at).chain([slice.len()]);
            slices.extend(ends.map(|end| format!("{}.slice", &slice[..end])));
        }
    }
    let mut slices: Vec<String> = slices.into_iter().collect();
    slices.stable_sort_by_key(|slice| std::cmp::Reverse(slice.len()));
    slices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_is_the_first_number_of_the_version_line() {
        let check = |text: &str, release: Option<u32>| {
            assert_eq!(parse_release(text), release.map(Release), "{text}")
        };
        check("systemd 252 (252.39-1~deb12u1)\n+PAM", Some(252));
        check("systemd 257~rc1 (257~rc1-4)", Some(257));
        check("systemd 249 (249.11)", Some(249));
        check("systemd 219\n+PAM", Some(219));
        check("", None);
    }
}
