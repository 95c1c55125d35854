//! systemd's keys: the sections that accept each one, the release that introduced it, and whether
//! its lines are cumulative.
//!
//! The `make-keys` script generates the table from systemd.directives(7) and the pages that it
//! refers to.

use std::collections::HashMap;
use std::sync::LazyLock;

use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::values::nearest;

use super::super::release::Release;
use super::text::Assignment;

/// The table's entry for one key.
#[derive(Clone, Copy, Debug)]
struct KeyInfo {
    /// The release that introduced the key, or 0 if the manual does not say.
    since: u32,
    /// Whether every line with this key counts, and not only the last.
    cumulative: bool,
    /// The value type: `boolean`, `time`, `signal`, `mode`, `number`, `path`, or empty for any
    /// other.
    kind: &'static str,
}

/// The keys, by the group that the table lists them in.
static GROUPS: LazyLock<HashMap<&'static str, HashMap<&'static str, KeyInfo>>> =
    LazyLock::new(|| {
        let mut groups: HashMap<&str, HashMap<&str, KeyInfo>> = HashMap::new();
        let mut group = "";
        for word in
            TABLE.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace)
        {
            if let Some(name) = word.strip_suffix(':') {
                group = name;
                continue;
            }
            let (word, kind) = word.split_once('=').unwrap_or((word, ""));
            let (key, release) = word.split_once(':').unwrap_or((word, "0"));
            let name = key.strip_suffix('+').unwrap_or(key);
            let since = if is_misdated(name, release) { 0 } else { release.parse().unwrap_or(0) };
            let what = KeyInfo { since, cumulative: name != key, kind };
            groups.entry(group).or_default().insert(name, what);
        }
        groups
    });

/// Returns whether the manual gives the release that reorganized a key's entry, although 239 has
/// the key.
fn is_misdated(key: &str, release: &str) -> bool {
    match key.strip_prefix("Condition").or_else(|| key.strip_prefix("Assert")) {
        Some(subject) => release == "244" && !["CPUs", "Memory"].contains(&subject),
        None => ["JobTimeoutAction", "JobTimeoutRebootArgument", "MemoryLow"].contains(&key),
    }
}

const TABLE: &str = include_str!("keys.txt");

/// Each unit type suffix, with its own section and the key groups that the section accepts.
const UNIT_TYPES: &[(&str, &str, &[&str])] = &[
    ("service", "Service", &["Service", "exec", "kill", "cgroup"]),
    ("socket", "Socket", &["Socket", "exec", "kill", "cgroup"]),
    ("mount", "Mount", &["Mount", "exec", "kill", "cgroup"]),
    ("swap", "Swap", &["Swap", "exec", "kill", "cgroup"]),
    ("scope", "Scope", &["Scope", "kill", "cgroup"]),
    ("slice", "Slice", &["Slice", "cgroup"]),
    ("timer", "Timer", &["Timer"]),
    ("path", "Path", &["Path"]),
    ("automount", "Automount", &["Automount"]),
    ("target", "Target", &[]),
    ("device", "Device", &[]),
];

/// Returns whether `ending` is a unit type, such as `service` or `target`.
pub fn is_kind(ending: &str) -> bool {
    UNIT_TYPES.iter().any(|(kind, ..)| *kind == ending)
}

/// Returns the release that introduced a key, or `None` if no known release has it.
pub(crate) fn since(section: &str, key: &str) -> Option<Release> {
    find(section, key).map(|key| Release(key.since))
}

/// Returns whether every line with this key counts, and not only the last.
pub(crate) fn adds_up(section: &str, key: &str) -> bool {
    find(section, key).is_none_or(|key| key.cumulative)
}

/// Returns a key's value type: `boolean`, `time`, `signal`, `mode`, `number`, `path`, or empty for
/// any other.
pub(crate) fn kind(section: &str, key: &str) -> &'static str {
    find(section, key).map_or("", |key| key.kind)
}

fn find(section: &str, key: &str) -> Option<KeyInfo> {
    groups(section).iter().find_map(|group| GROUPS.get(group)?.get(key)).copied()
}

/// Returns the sections that systemd reads in a unit of this type.
pub(crate) fn sections(kind: &str) -> Vec<&'static str> {
    let own =
        UNIT_TYPES.iter().find(|(ending, ..)| *ending == kind).map(|(_, section, _)| *section);
    ["Unit"]
        .into_iter()
        .chain(own.filter(|own| !groups(own).is_empty()))
        .chain(["Install"])
        .collect()
}

fn groups(section: &str) -> &'static [&'static str] {
    match section {
        "Unit" => &["Unit"],
        "Install" => &["Install"],
        _ => UNIT_TYPES
            .iter()
            .find(|(_, name, _)| *name == section)
            .map_or(&[], |(.., groups)| groups),
    }
}

/// Returns the keys that a release accepts in a section.
pub fn known(section: &str, release: Release) -> impl Iterator<Item = &'static str> + Clone {
    let groups = groups(section).iter().filter_map(|group| GROUPS.get(group));
    groups.flatten().filter(move |(_, key)| key.since <= release.0).map(|(key, _)| *key)
}

/// A reason why systemd ignores a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wrong {
    /// This type of unit has no such section.
    Section,
    /// The key belongs in this other section.
    Elsewhere(&'static str),
    /// The key was introduced in this later release.
    Younger(Release),
    /// No release has the key. Contains the closest known key, if any.
    Unknown(Option<&'static str>),
}

/// Returns why a release ignores an assignment in a unit of this type, or `None` if it accepts the
/// key.
pub(crate) fn wrong(kind: &str, assignment: &Assignment, release: Release) -> Option<Wrong> {
    let section = &*assignment.section;
    let key = &*assignment.key;
    if section.starts_with("X-") || key.starts_with("X-") {
        return None;
    }
    if !sections(kind).contains(&section) {
        return Some(Wrong::Section);
    }
    match since(section, key) {
        Some(since) if since <= release => None,
        Some(since) => Some(Wrong::Younger(since)),
        None => {
            let elsewhere =
                sections(kind).into_iter().find(|other| is_known_in(other, key, release));
            Some(elsewhere.map_or_else(
                || Wrong::Unknown(nearest(key, known(section, release))),
                Wrong::Elsewhere,
            ))
        }
    }
}

fn is_known_in(section: &str, key: &str, release: Release) -> bool {
    since(section, key).is_some_and(|since| since <= release)
}

/// Like [`wrong`], but returns a warning.
pub fn check(kind: &str, assignment: &Assignment, release: Release) -> Option<Diagnostic> {
    wrong(kind, assignment, release).map(|wrong| warning(&wrong, kind, assignment, release))
}

/// Describes a result of [`wrong`].
pub(super) fn warning(
    wrong: &Wrong,
    kind: &str,
    assignment: &Assignment,
    release: Release,
) -> Diagnostic {
    let section = &*assignment.section;
    let key = &*assignment.key;
    let mut diagnostic = assignment.at_key(Severity::Warning, "");
    match wrong {
        Wrong::Section => {
            diagnostic.message = format!("a {kind} has no section [{section}]: `{key}` is ignored");
            diagnostic.allowed = Some(
                sections(kind).iter().map(|s| format!("[{s}]")).collect::<Vec<_>>().join(", "),
            );
        }
        Wrong::Elsewhere(other) => {
            diagnostic.message = format!("`{key}` is ignored in [{section}]");
            diagnostic.hint = Some(format!("move it to [{other}]"));
        }
        Wrong::Younger(since) => {
            diagnostic.message = format!("systemd {release} does not know `{key}` and ignores it");
            diagnostic.hint = Some(format!("it was added in systemd {since}"));
        }
        Wrong::Unknown(near) => {
            diagnostic.message = format!("unknown key `{key}` in [{section}]: ignored");
            diagnostic.hint = near.map(|near| format!("did you mean `{near}`?"));
        }
    }
    diagnostic
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(unit: &str, section: &str, key: &str, release: u32, expected: Option<Wrong>) {
        let assignment = Assignment::made(section, key);
        assert_eq!(
            wrong(unit, &assignment, Release(release)),
            expected,
            "{section} {key} {release}"
        );
    }

    #[test]
    fn a_key_is_accepted_only_in_its_section_and_since_its_release() {
        check("service", "Service", "ExecStart", 252, None);
        check("service", "Service", "LimitNOFILE", 252, None);
        check("slice", "Slice", "MemoryMax", 252, None);
        check("service", "Service", "RestartMode", 254, None);
        check("service", "Service", "RestartMode", 252, Some(Wrong::Younger(Release(254))));
        check("service", "Service", "After", 252, Some(Wrong::Elsewhere("Unit")));
        check("service", "Service", "StartLimitIntervalSec", 252, Some(Wrong::Elsewhere("Unit")));
        check("service", "Service", "StartLimitBurst", 252, None);
        check("service", "Service", "Retsart", 252, Some(Wrong::Unknown(Some("Restart"))));
        check("service", "Unit", "Colour", 252, Some(Wrong::Unknown(None)));
        check("target", "Service", "ExecStart", 252, Some(Wrong::Section));
        check("service", "X-Mine", "Colour", 252, None);
        check("service", "Unit", "X-Colour", 252, None);
    }

    #[test]
    fn list_keys_are_cumulative_and_other_keys_are_not() {
        for key in [
            "ReadWritePaths",
            "SystemCallFilter",
            "Environment",
            "ExecStartPre",
            "RuntimeDirectory",
        ] {
            assert!(adds_up("Service", key), "{key}");
        }
        for key in ["ProtectSystem", "Restart", "User", "MemoryMax"] {
            assert!(!adds_up("Service", key), "{key}");
        }
        assert!(adds_up("Unit", "ConditionPathExists") && adds_up("Socket", "ListenStream"));
    }
}
