//! Lists the files below a named path, so that a comparison can say which of them differ.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::fnv1a;

/// No relative path contains this.
const SEPARATOR: &str = "//";
/// A message names at most this many files.
const MAX_NAMED: usize = 5;
/// A refused rollback lists at most this many files.
const MAX_LISTED: usize = 100;

/// Stands for the contents of one file, and for whether it is executable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum(u32);

impl Checksum {
    pub fn new(mode: u32, contents: u64) -> Checksum {
        Checksum((contents ^ (contents >> 32)) as u32 ^ u32::from(mode & 0o100 != 0))
    }
}

impl Display for Checksum {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Files by their paths relative to a named path.
pub type Checksums = BTreeMap<PathBuf, Checksum>;

/// [`Checksums`] in their stored form, which is compact because every revision has one. An entry is
/// `CHECKSUM SHARED REST`, where `SHARED` is the number of bytes that a name shares with the
/// previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct Index(Arc<str>);

impl From<String> for Index {
    fn from(text: String) -> Index {
        Index(text.into())
    }
}

impl From<Index> for String {
    fn from(index: Index) -> String {
        index.0.to_string()
    }
}

impl Index {
    /// Returns `None` if the index is damaged.
    pub(super) fn decode(&self) -> Option<Checksums> {
        let mut name = String::new();
        let mut files = Checksums::new();

        for entry in self.0.split(SEPARATOR).skip(1) {
            let mut fields = entry.splitn(3, ' ');
            let checksum = u32::from_str_radix(fields.next()?, 16).ok()?;
            name = name.get(..fields.next()?.parse::<usize>().ok()?)?.to_owned() + fields.next()?;
            files.insert(to_path(&name), Checksum(checksum));
        }
        Some(files)
    }
}

#[derive(Default)]
pub(super) struct IndexWriter {
    text: String,
    previous: String,
}

impl IndexWriter {
    pub(super) fn add(&mut self, name: &Path, checksum: Checksum) {
        let name = from_path(name);
        let same = name.chars().zip(self.previous.chars()).take_while(|(new, old)| new == old);
        let shared: usize = same.map(|(new, _)| new.len_utf8()).sum();

        // Writing to a string cannot fail.
        let _ = write!(self.text, "{SEPARATOR}{:x} {shared} {}", checksum.0, &name[shared..]);
        self.previous = name;
    }

    pub(super) fn finish(self) -> Index {
        self.text.into()
    }
}

/// A named path whose files are not those of a revision.
#[derive(Clone, Debug)]
pub struct ChangedPath {
    pub root: PathBuf,
    /// It is empty if the files cannot be read, or if release 0.5 has stored only their digest.
    pub files: Vec<ChangedFile>,
}

#[derive(Clone, Debug)]
pub struct ChangedFile {
    /// The path relative to the named path.
    pub name: PathBuf,
    pub before: Option<Checksum>,
    pub now: Option<Checksum>,
}

impl ChangedPath {
    /// Returns the files that differ between two listings.
    pub(super) fn between(root: PathBuf, before: &Checksums, now: &Checksums) -> ChangedPath {
        let names = before.keys().chain(now.keys().filter(|name| !before.contains_key(*name)));
        let compare = |name: &PathBuf| {
            let (before, now) = (before.get(name).copied(), now.get(name).copied());
            (before != now).then(|| ChangedFile { name: name.clone(), before, now })
        };
        ChangedPath { root, files: names.filter_map(compare).collect() }
    }

    /// Returns a value that is the same for the same differences.
    pub fn fingerprint(&self) -> u64 {
        let describe =
            |file: &ChangedFile| format!("{} {:?}", file.name.display(), file.now).into_bytes();
        fnv1a(from_path(&self.root).bytes().chain(self.files.iter().flat_map(describe)))
    }

    /// Returns whether the revision's own files are all there, so that the path only has additional
    /// ones.
    pub fn has_only_new_files(&self) -> bool {
        !self.files.is_empty() && self.files.iter().all(|file| file.before.is_none())
    }

    /// Returns a line with the whole path of each file that is new, or of each other file.
    fn lines(&self, are_new: bool) -> Vec<String> {
        if self.files.is_empty() && !are_new {
            return vec![format!("{} differs, or cannot be read", self.root.display())];
        }
        // The name is empty if the named path is itself the file.
        let whole =
            |file: &ChangedFile| self.root.join(&file.name).components().collect::<PathBuf>();
        let files = self.files.iter().filter(|file| file.before.is_none() == are_new);
        files.map(|file| ChangedFile { name: whole(file), ..file.clone() }.to_string()).collect()
    }

    /// Returns the first few files in parentheses, after a space. It is empty if there are none to
    /// name.
    pub fn details(&self) -> String {
        let all = self.files.iter().filter(|file| !file.name.as_os_str().is_empty());
        // Each subdirectory gets a place first, so that many uploads cannot hide one file of code.
        let mut tops = std::collections::HashSet::new();
        let is_cut = self.files.len() > MAX_NAMED;
        let (first, rest): (Vec<&ChangedFile>, Vec<&ChangedFile>) = all.partition(|file| {
            !is_cut || tops.insert(file.name.iter().next().map(ToOwned::to_owned))
        });

        let named = first.into_iter().chain(rest).take(MAX_NAMED);
        let mut parts: Vec<String> = named.map(ToString::to_string).collect();
        if self.files.len() > MAX_NAMED {
            parts.push(format!("and {} more", self.files.len() - MAX_NAMED));
        }
        if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
    }
}

/// Returns the paths in one line, each with its first few files.
pub fn list_paths(paths: &[ChangedPath]) -> String {
    paths.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the error of a rollback to revision `number`, after a line for each file that differs.
/// New files come last, so that many uploads cannot hide the code.
pub fn describe_refused_rollback(tree: &str, number: u64, paths: &[ChangedPath]) -> String {
    let of_kind = |are_new| paths.iter().flat_map(move |path| path.lines(are_new));
    let mut lines: Vec<String> = of_kind(false).chain(of_kind(true)).collect();
    // One named path may contain another.
    let mut seen = std::collections::HashSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    let others = lines.len().saturating_sub(MAX_LISTED);
    if others > 0 {
        lines.truncate(MAX_LISTED);
        lines.push(format!("and {others} more"));
    }

    lines.push(format!(
        "cannot roll back {tree}: the named files are not those of revision {number}; nothing was changed"
    ));
    lines.join("\n")
}

impl Display for ChangedPath {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.root.display(), self.details())
    }
}

impl Display for ChangedFile {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let state = match (self.before, self.now) {
            (None, _) => "is new",
            (_, None) => "is missing",
            _ => "differs",
        };
        write!(f, "{} {state}", self.name.display())
    }
}
