//! Loads a unit from its file or template, its drop-ins and its links, as described in
//! `systemd.unit(5)`.
//!
//! Drop-ins from all directories (`NAME.d`, the template's, `prefix-.service.d`, `service.d`) are
//! read in the order of their *file names*. If two have the same file name, the one in the more
//! specific directory wins. The search path is ordered by priority, highest first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::sort::StableSort;

use super::keys;
use super::quoting::{self, Command, Escapes, SyntaxError, Word};
use super::specifiers::Name;
use super::text::{self, Assignment};

/// The contents of the unit directories, held in memory.
#[derive(Clone, Debug, Default)]
pub struct SearchPath {
    directories: Vec<Directory>,
    /// The alias and mask links, by target name. Each is a directory index and the link's name.
    links: BTreeMap<String, Vec<(usize, String)>>,
}

/// One directory of the search path.
#[derive(Clone, Debug)]
struct Directory {
    path: String,
    /// The entries by relative path, such as `a.service`, `a.service.d/10-x.conf` or
    /// `a.target.wants/b.service`.
    files: BTreeMap<String, Entry>,
}

/// An entry in a unit directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A file, with its contents.
    Text(Arc<[u8]>),
    /// A symbolic link to another unit (by name) or to `/dev/null`.
    Link(String),
}

/// A unit merged with its drop-ins and links.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The unit's real name, with any alias resolved.
    pub name: Name,
    /// The unit's other names.
    pub aliases: Vec<String>,
    /// The files that were read, the main unit file first.
    pub files: Vec<String>,
    /// The assignments, in the order in which systemd reads them.
    pub assignments: Vec<Assignment>,
    /// The links in `.wants`, `.requires` and `.upholds`, each as the equivalent key and the other
    /// unit's name. A link that repeats a line of the unit is left out.
    pub links: Vec<(&'static str, String)>,
    /// Whether the unit file is empty or a link to `/dev/null`.
    pub masked: bool,
    /// Diagnostics for the lines that were ignored.
    pub diagnostics: Vec<Diagnostic>,
    /// Whether systemd would reject one of the files.
    pub refused: bool,
}

impl SearchPath {
    /// Appends a directory with the lowest priority, and returns its index for [`SearchPath::put`].
    pub fn directory(&mut self, path: impl Into<String>) -> usize {
        self.directories.push(Directory { path: path.into(), files: BTreeMap::new() });
        self.directories.len() - 1
    }

    /// Adds a file or link to a directory.
    pub fn put(&mut self, directory: usize, name: impl Into<String>, entry: Entry) {
        let name = name.into();
        if let Entry::Link(target) = &entry
            && !name.contains('/')
        {
            self.links
                .entry(file_name(target).to_owned())
                .or_default()
                .push((directory, name.clone()));
        }
        self.directories[directory].files.insert(name, entry);
    }

    /// Returns the names of the units in one directory.
    pub fn units(&self, directory: usize) -> impl Iterator<Item = &str> {
        let names = self.directories[directory].files.keys().map(String::as_str);
        names.filter(|name| !name.contains('/') && keys::is_kind(&Name::of(name).kind))
    }

    /// Returns the names of the units in all directories.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let names: BTreeSet<&str> =
            (0..self.directories.len()).flat_map(|at| self.units(at)).collect();
        names.into_iter()
    }

    /// Loads a unit. Returns `None` if it has no file, link or drop-in.
    pub fn load(&self, name: &str) -> Option<Loaded> {
        let mut unit = Loaded { name: Name::of(name), ..Loaded::default() };
        let mut looked_for = name.to_owned();
        for _ in 0..10 {
            match self.fragment(&looked_for) {
                Some((_, _, Entry::Link(target))) if target == "/dev/null" => unit.masked = true,
                Some((_, _, Entry::Link(target))) => {
                    let target = file_name(target);
                    let target = instance_of(target, &unit.name);
                    if target != looked_for {
                        unit.aliases.push(std::mem::replace(&mut looked_for, target));
                        unit.name = Name::of(&looked_for);
                        continue;
                    }
                }
                Some((directory, file, Entry::Text(bytes))) => {
                    unit.masked = bytes.is_empty();
                    unit.read(&format!("{directory}/{file}"), bytes);
                }
                None => {}
            }
            break;
        }

        let full = &unit.name.full;
        let links = self.links.get(full).into_iter().flatten().filter(|(directory, name)| {
            // The link may have been replaced by a later `put`.
            let there = self.directories[*directory].files.get(name);
            matches!(there, Some(Entry::Link(target)) if file_name(target) == full)
        });
        unit.aliases.extend(links.map(|(_, name)| name.clone()));
        unit.aliases.stable_sort();
        unit.aliases.dedup();

        for (path, bytes) in self.drop_ins(&unit) {
            unit.read(&path, bytes);
        }
        unit.links = self.links(&unit);
        (unit.masked || !unit.files.is_empty()).then_some(unit)
    }

    /// Finds the file or link of a unit, or else that of its template.
    fn fragment(&self, name: &str) -> Option<(&str, String, &Entry)> {
        let template = Name::of(name).template();
        [Some(name.to_owned()), template].into_iter().flatten().find_map(|name| {
            let found = self
                .directories
                .iter()
                .find_map(|d| d.files.get(&name).map(|entry| (&*d.path, entry)));
            found.map(|(directory, entry)| (directory, name, entry))
        })
    }

    fn drop_ins(&self, unit: &Loaded) -> Vec<(String, &[u8])> {
        let names = std::iter::once(&unit.name.full).chain(&unit.aliases);
        let mut owners: Vec<String> =
            names.flat_map(|name| drop_in_owners(&Name::of(name))).collect();
        owners.push(unit.name.kind.clone());
        let mut found: BTreeMap<&str, (String, &Entry)> = BTreeMap::new();
        for owner in owners {
            for directory in &self.directories {
                let below = format!("{owner}.d/");
                let files = directory.files.range(below.clone()..);
                for (path, entry) in files.take_while(|(path, _)| path.starts_with(&below)) {
                    let file = &path[below.len()..];
                    if file.ends_with(".conf") && !file.starts_with('.') {
                        let path = format!("{}/{path}", directory.path);
                        found.entry(file).or_insert((path, entry));
                    }
                }
            }
        }
        let texts = found.into_values().filter_map(|(path, entry)| match entry {
            Entry::Text(bytes) => Some((path, &**bytes)),
            Entry::Link(_) => None,
        });
        texts.collect()
    }

    fn links(&self, unit: &Loaded) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        let names = std::iter::once(&unit.name.full).chain(&unit.aliases);
        let names: Vec<String> = names
            .flat_map(|name| [Some(name.clone()), Name::of(name).template()])
            .flatten()
            .collect();
        for (ending, key) in [("wants", "Wants"), ("requires", "Requires"), ("upholds", "Upholds")]
        {
            seen.extend(unit.units(key).into_iter().map(|(other, ..)| (key, other)));
            for name in &names {
                let below = format!("{name}.{ending}/");
                for directory in &self.directories {
                    let files = directory.files.range(below.clone()..);
                    for (path, entry) in files.take_while(|(path, _)| path.starts_with(&below)) {
                        let masked = *entry == Entry::Link("/dev/null".to_owned());
                        let other = instance_of(&path[below.len()..], &unit.name);
                        if !masked && !other.starts_with('.') && seen.insert((key, other.clone())) {
                            found.push((key, other));
                        }
                    }
                }
            }
        }
        found
    }
}

/// Instantiates a template name as seen from the unit `from`. `foo@.service` becomes
/// `foo@x.service` from `bar@x.service`, and `foo@bar.service` from `bar.service`.
fn instance_of(name: &str, from: &Name) -> String {
    let instance = from.instance.as_deref().unwrap_or(&from.prefix);
    if Name::of(name).is_template() && !instance.is_empty() {
        return name.replacen('@', &format!("@{instance}"), 1);
    }
    name.to_owned()
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the names whose drop-ins apply to a unit, most specific first: `a-b@i.service`,
/// `a-.service`, `a-b@.service`.
fn drop_in_owners(name: &Name) -> Vec<String> {
    let mut found = vec![name.full.clone()];
    let stem = name.full.rsplit_once('.').map_or(&*name.full, |(stem, _)| stem);
    let stem = stem.split_once('@').map_or(stem, |(prefix, _)| prefix);
    for (at, _) in stem.trim_end_matches('-').rmatch_indices('-') {
        found.push(format!("{}.{}", &stem[..=at], name.kind));
    }
    found.extend(name.template());
    found
}

impl Loaded {
    fn read(&mut self, path: &str, bytes: &[u8]) {
        let parsed = text::parse(path, bytes);
        self.files.push(path.to_owned());
        self.assignments.extend(parsed.assignments);
        self.diagnostics.extend(parsed.diagnostics);
        self.refused |= parsed.refused;
    }

    /// Returns all assignments of a key, in order.
    pub fn all<'u>(
        &'u self,
        section: &'u str,
        key: &'u str,
    ) -> impl Iterator<Item = &'u Assignment> {
        self.assignments.iter().filter(move |a| a.section == section && a.key == key)
    }

    /// Returns the effective assignment of a single-valued key. An empty value resets the key,
    /// which gives `None`.
    pub fn last(&self, section: &str, key: &str) -> Option<&Assignment> {
        let last = self.assignments.iter().rfind(|a| a.section == section && a.key == key);
        last.filter(|assignment| !assignment.value.is_empty())
    }

    /// Returns a key's effective value with the name specifiers expanded, or `default` if it is not
    /// set.
    pub fn text(&self, section: &str, key: &str, default: &str) -> String {
        self.last(section, key).map_or_else(|| default.to_owned(), |a| self.name.expand(&a.value).0)
    }

    /// Returns the effective assignments of a list key: those after the last empty one.
    pub(crate) fn many(&self, section: &str, key: &str) -> Vec<&Assignment> {
        let all: Vec<&Assignment> =
            self.assignments.iter().filter(|a| a.section == section && a.key == key).collect();
        let from = all.iter().rposition(|a| a.value.is_empty()).map_or(0, |at| at + 1);
        all[from..].to_vec()
    }

    /// Returns the units named by a dependency key, with their locations and with specifiers
    /// expanded. An empty value does not reset dependencies.
    pub fn units(&self, key: &str) -> Vec<(String, &Assignment, Word)> {
        let mut found = Vec::new();
        for assignment in self.assignments.iter().filter(|a| a.section == "Unit" && a.key == key) {
            let (words, _) = quoting::split(&assignment.value, Escapes::Keep);
            let name = |text: &str| instance_of(&self.name.expand(text).0, &self.name);
            found.extend(words.into_iter().map(|word| (name(&word.text), assignment, word)));
        }
        found
    }

    /// Returns the words of a key, with specifiers unexpanded.
    pub fn words(&self, section: &str, key: &str) -> Vec<(&Assignment, Word)> {
        let mut found = Vec::new();
        for assignment in self.many(section, key) {
            let words = quoting::split(&assignment.value, Escapes::C).0;
            found.extend(words.into_iter().map(|word| (assignment, word)));
        }
        found
    }

    /// Returns the command lines of a key, with specifiers unexpanded.
    pub fn commands(&self, section: &str, key: &str) -> Vec<(&Assignment, Command)> {
        let mut found = Vec::new();
        for assignment in self.many(section, key) {
            found.extend(
                quoting::commands(&assignment.value)
                    .0
                    .into_iter()
                    .map(|command| (assignment, command)),
            );
        }
        found
    }

    /// Returns whether the unit's main program is `sleep`.
    pub fn only_sleeps(&self) -> bool {
        self.commands("Service", "ExecStart")
            .first()
            .is_some_and(|(_, command)| command.program.ends_with("/sleep"))
    }

    /// Returns diagnostics for errors inside values: bad quotes, bad escapes and words that systemd
    /// ignores.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let mut found = Vec::new();
        for assignment in &self.assignments {
            let problems = match &*assignment.key {
                key if key.starts_with("Exec")
                    && !matches!(key, "ExecPaths" | "ExecSearchPath") =>
                {
                    quoting::commands(&assignment.value).1
                }
                "Environment" => environment_problems(&assignment.value),
                _ => Vec::new(),
            };
            let diagnostic = problems.into_iter().map(|problem| {
                let severity = if problem.fatal { Severity::Error } else { Severity::Warning };
                assignment.at_value(severity, problem.range, problem.message)
            });
            found.extend(diagnostic);
        }
        found
    }
}

fn environment_problems(value: &str) -> Vec<SyntaxError> {
    let (words, mut problems) = quoting::split(value, Escapes::C);
    problems.extend(words.iter().filter_map(|word| quoting::variable(word).err()));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Entry {
        Entry::Text(Arc::from(text.as_bytes()))
    }

    fn search_path(files: &[(&str, &str)]) -> SearchPath {
        let mut search_path = SearchPath::default();
        let (etc, lib) = (search_path.directory("etc"), search_path.directory("lib"));
        for (path, content) in files {
            let (directory, name) = path.split_once('/').expect("a directory in front");
            let entry = content
                .strip_prefix("-> ")
                .map_or_else(|| text(content), |to| Entry::Link(to.into()));
            search_path.put(if directory == "etc" { etc } else { lib }, name, entry);
        }
        search_path
    }

    #[test]
    fn drop_ins_are_sorted_by_name_and_the_most_specific_wins() {
        let search_path = search_path(&[
            ("etc/x-a.service", "[Service]\nEnvironment=A=0"),
            ("etc/x-a.service.d/10-y.conf", ""),
            ("lib/service.d/50-t.conf", ""),
            ("etc/x-.service.d/30-p.conf", ""),
            ("lib/service.d/20-same.conf", ""),
            ("lib/x-a.service.d/20-same.conf", ""),
            ("lib/x-a.service.d/readme", ""),
        ]);
        let unit = search_path.load("x-a.service").expect("it is there");
        assert_eq!(
            unit.files,
            [
                "etc/x-a.service",
                "etc/x-a.service.d/10-y.conf",
                "lib/x-a.service.d/20-same.conf",
                "etc/x-.service.d/30-p.conf",
                "lib/service.d/50-t.conf"
            ]
        );
    }

    #[test]
    fn templates_aliases_masks_and_links_are_resolved() {
        let search_path = search_path(&[
            ("lib/t@.service", "[Unit]\nAfter=%i.service"),
            ("lib/t@.service.d/1.conf", ""),
            ("etc/t@one.service.d/2.conf", ""),
            ("etc/other@.service", "-> /lib/t@.service"),
            ("etc/masked.service", "-> /dev/null"),
            ("lib/masked.service", "[Unit]"),
            ("etc/w@.target", "[Unit]"),
            ("etc/w@.target.wants/t@.service", "-> /lib/t@.service"),
        ]);
        let unit = search_path.load("t@one.service").expect("it is there");
        assert_eq!(
            unit.files,
            ["lib/t@.service", "lib/t@.service.d/1.conf", "etc/t@one.service.d/2.conf"]
        );
        assert_eq!(unit.units("After")[0].0, "one.service");
        let alias = search_path.load("other@x.service").expect("it is there");
        assert_eq!(
            (&*alias.name.full, alias.aliases.contains(&"other@x.service".into())),
            ("t@x.service", true)
        );
        assert!(search_path.load("masked.service").expect("it is there").masked);
        assert_eq!(
            search_path.load("w@5.target").expect("it is there").links,
            [("Wants", "t@5.service".to_owned())]
        );
        assert!(search_path.load("nobody.service").is_none());
    }

    #[test]
    fn an_empty_value_resets_a_key_but_not_a_dependency() {
        let search_path = search_path(&[
            (
                "lib/a.service",
                "[Unit]\nAfter=b.service\nAfter=\n[Service]\nExecStart=/bin/a\nUser=u\nUser=",
            ),
            ("etc/a.service.d/x.conf", "[Service]\nExecStart=\nExecStart=/bin/b c"),
        ]);
        let unit = search_path.load("a.service").expect("it is there");
        assert_eq!(unit.units("After").len(), 1);
        assert_eq!(unit.last("Service", "User"), None);
        let commands = unit.commands("Service", "ExecStart");
        assert_eq!(commands.len(), 1);
        assert_eq!(commands[0].1.program, "/bin/b");
        assert_eq!(commands[0].0.place(8).to_owned().line, 3);
    }
}
