//! Reads a `supervisord.conf` and the files that it includes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::import::ini::{self, IniValue, Section};
use crate::import::size::Totals;
use crate::import::{Asked, expansion};
use crate::util::sort::CollectMap;

/// The sections of all files, merged as supervisord merges them.
#[derive(Default)]
pub(super) struct Source {
    pub sections: Vec<Section>,
    /// The `files` line that was followed. An included file can replace it in `sections`, but that
    /// has no effect.
    pub include: Option<IniValue>,
    /// The patterns of that line that match no file.
    pub unmatched: Vec<String>,
    /// Whether a file was left out, because the sections are over their limit.
    pub is_too_large: bool,
    /// The directory of each file, for `%(here)s`.
    directories: Vec<PathBuf>,
    positions: BTreeMap<String, usize>,
}

impl Source {
    pub fn read(request: &Asked, totals: &mut Totals, errors: &mut Vec<String>) -> Source {
        let mut source = Source::default();
        source.read_file(&request.file, totals, errors);
        let include = source.sections.iter().find(|section| section.name == "include");
        source.include = include.and_then(|section| section.keys.get("files").cloned());
        if let Some(files) = source.include.clone() {
            let patterns = expansion::expand_percent(&files.value, &mut |name| match name {
                "here" => Some(request.directory().display().to_string()),
                "host_node_name" => Some(request.host.clone()),
                name => request.environment.get(name.strip_prefix("ENV_")?).cloned(),
            });
            let patterns = match patterns {
                Ok(patterns) => patterns,
                Err(why) => {
                    errors.push(format!("{}: {why}", files.location));
                    String::new()
                }
            };
            for pattern in patterns.split_whitespace() {
                let found = glob_files(&request.directory().join(pattern));
                if found.is_empty() {
                    source.unmatched.push(pattern.to_owned());
                }
                for file in &found {
                    source.read_file(file, totals, errors);
                }
            }
        }
        source.index_sections();
        source
    }

    /// Prepares the lookup of sections by name.
    pub fn index_sections(&mut self) {
        self.positions = self
            .sections
            .iter()
            .enumerate()
            .map(|(at, section)| (section.name.clone(), at))
            .collect_map();
    }

    fn read_file(&mut self, path: &Path, totals: &mut Totals, errors: &mut Vec<String>) {
        match totals.read(path) {
            Ok(text) => {
                let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
                let name = path.display().to_string();
                let file = self.directories.len();
                if let Err(error) = ini::read(&name, file, &text, &mut self.sections, errors) {
                    errors.push(error);
                    self.is_too_large = true;
                }
                self.directories.push(absolute.parent().map(Path::to_owned).unwrap_or_default());
            }
            Err(why) => errors.push(why),
        }
    }

    pub fn section(&self, name: &str) -> Option<&Section> {
        self.sections.get(*self.positions.get(name)?)
    }

    /// Returns the sections `[KIND:NAME]`, each with its name.
    pub fn sections_of_kind<'s>(
        &'s self,
        kind: &'s str,
    ) -> impl Iterator<Item = (&'s str, &'s Section)> {
        self.sections.iter().filter_map(move |section| {
            Some((section.name.strip_prefix(kind)?.strip_prefix(':')?.trim(), section))
        })
    }

    /// Returns the value of a key in a section, or else in `[DEFAULT]`.
    pub fn value<'s>(&'s self, section: &'s Section, key: &str) -> Option<&'s IniValue> {
        section.keys.get(key).or_else(|| self.section("DEFAULT")?.keys.get(key))
    }

    /// Returns the directory of the file that contains a value.
    pub fn directory_of(&self, entry: &IniValue) -> &Path {
        self.directories.get(entry.file).map_or(Path::new("/"), PathBuf::as_path)
    }
}

/// Returns the files that match a shell pattern, in sorted order. As in a shell, `*` does not match
/// a leading dot.
fn glob_files(pattern: &Path) -> Vec<PathBuf> {
    let options =
        glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let found = glob::glob_with(&pattern.to_string_lossy(), options);
    found.into_iter().flatten().flatten().filter(|file| file.is_file()).collect()
}
