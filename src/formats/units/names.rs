//! Derives unit names from the paths of children.
//!
//! A name is the prefix followed by the ids from the root down, joined by `-`, which keeps it short
//! and easy to type. Three cases need escaping, in the style of `systemd-escape(1)`:
//!
//! * `@` would make the unit a template, so it becomes `\x40`. A leading dot would hide the file,
//!   so it becomes `\x2e`.
//! * If two children would get the same name (`a/b-c` and `a-b/c`), each `-` within their ids
//!   becomes `\x2d`.
//! * If a child would get the name of an auxiliary unit (such as a worker called `meter`), the
//!   first character of its id is also escaped.
//!
//! `systemd-escape --unescape` recovers the id in every case. In slice names, `-` expresses the
//! hierarchy, so ids are always escaped there ([`super::slices`]).

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::plan::Plan;

/// The name suffixes reserved for the auxiliary units of a supervisor or worker.
pub(crate) const AUXILIARY: &[&str] = &["meter", "abort", "delay", "retry"];

/// Returns a unit's name without its type suffix, assuming that there is no collision: the prefix
/// and the ids, joined by `-`. Ids contain only `[A-Za-z0-9_.:@-]`.
pub fn stem(prefix: &str, path: &str) -> String {
    escape_at_and_leading_dot(format!("{prefix}{}", path.replace('/', "-")))
}

fn escape_at_and_leading_dot(joined: String) -> String {
    let joined = joined.replace('@', "\\x40");
    match joined.strip_prefix('.') {
        Some(rest) => format!("\\x2e{rest}"),
        None => joined,
    }
}

/// Escapes `-` and `@` in an id, as `systemd-escape` does.
pub(crate) fn escaped(id: &str) -> String {
    id.replace('-', "\\x2d").replace('@', "\\x40")
}

/// The unit names of a whole tree. Different paths get different names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Names {
    prefix: String,
    /// The escaped names of the paths whose plain name would collide.
    escaped_by_path: BTreeMap<String, String>,
}

impl Names {
    /// Assigns a name to every child of a tree.
    pub fn of(plan: &Plan, prefix: &str) -> Names {
        let supervisors = plan.supervisors.iter().map(|supervisor| supervisor.path.as_str());
        Names::from_paths(
            supervisors,
            plan.workers.iter().map(|worker| worker.path.as_str()),
            prefix,
        )
    }

    fn from_paths<'p>(
        supervisors: impl Iterator<Item = &'p str> + Clone,
        workers: impl Iterator<Item = &'p str> + Clone,
        prefix: &str,
    ) -> Names {
        let mut taken: BTreeMap<String, usize> = BTreeMap::new();
        let paths = supervisors.chain(workers);
        for path in paths.clone() {
            *taken.entry(stem(prefix, path)).or_default() += 1;
        }
        let auxiliary: BTreeSet<String> = paths
            .clone()
            .flat_map(|path| {
                AUXILIARY.iter().map(move |word| format!("{}-{word}", stem(prefix, path)))
            })
            .collect();

        let mut escaped_by_path = BTreeMap::new();
        for path in paths {
            let plain = stem(prefix, path);
            let is_reserved = auxiliary.contains(&plain);
            if is_reserved || taken[&plain] > 1 {
                let name =
                    escape_at_and_leading_dot(prefix.to_owned()) + &join_escaped(path, is_reserved);
                escaped_by_path.insert(path.to_owned(), name);
            }
        }
        Names { prefix: prefix.to_owned(), escaped_by_path }
    }

    /// Returns the name of a child's unit without its type suffix.
    pub fn stem(&self, path: &str) -> String {
        self.escaped_by_path.get(path).cloned().unwrap_or_else(|| stem(&self.prefix, path))
    }
}

/// Joins the escaped ids of a path. With `escapes_last_id`, the first character of the last id is
/// escaped too, so that the name differs from that of an auxiliary unit.
fn join_escaped(path: &str, escapes_last_id: bool) -> String {
    let mut ids: Vec<String> = path.split('/').map(escaped).collect();
    if escapes_last_id
        && let Some(id) = ids.last_mut()
        && let Some(first) = id.bytes().next().filter(|first| *first != b'\\')
    {
        *id = format!("\\x{first:02x}{}", &id[1..]);
    }
    ids.join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(supervisors: &[&str], workers: &[&str], expected: &[&str]) {
        let names = Names::from_paths(supervisors.iter().copied(), workers.iter().copied(), "p-");
        let paths = supervisors.iter().chain(workers);
        assert_eq!(paths.map(|path| names.stem(path)).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn names_are_unescaped_if_nothing_collides() {
        check(&["t"], &["t/a-b", "t/c:d", "t/e@f"], &["p-t", "p-t-a-b", "p-t-c:d", "p-t-e\\x40f"]);
    }

    #[test]
    fn paths_that_would_share_a_name_are_escaped() {
        check(
            &["t", "t/a"],
            &["t/a-b", "t/a/b", "t/c"],
            &["p-t", "p-t-a", "p-t-a\\x2db", "p-t-a-b", "p-t-c"],
        );
    }

    #[test]
    fn a_child_named_like_an_auxiliary_unit_is_escaped() {
        check(&["t"], &["t/meter", "t/a"], &["p-t", "p-t-\\x6deter", "p-t-a"]);
    }

    #[test]
    fn a_leading_dot_is_escaped() {
        assert_eq!(stem("", ".t/a"), "\\x2et-a");
    }
}
