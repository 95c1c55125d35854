//! The source files of a tree, and positions in them.

use std::path::{Path, PathBuf};

use crate::util::input::resolved;
use crate::util::values::fnv1a;

/// Identifies a file in [`Sources`]. A file that is included twice gets two IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub(crate) u32);

/// A byte range in a source file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// The file that contains the range.
    pub file: FileId,
    /// The offset of the first byte.
    pub start: u32,
    /// The offset just past the last byte.
    pub end: u32,
}

/// A source file.
#[derive(Clone, Debug)]
pub struct Source {
    /// The file name to show in messages.
    pub name: String,
    /// The file's directory. It is the value of `${dir}` and the base of relative paths.
    pub dir: PathBuf,
    /// The contents of the file.
    pub text: String,
    /// The variable scope of the file's values, as an index into the reader's scopes.
    pub scope: usize,
}

/// Maps paths for a tree that is read from one directory but will run from another. The files next
/// to the tree move with it.
#[derive(Clone, Debug)]
pub(crate) struct Relocation {
    from: PathBuf,
    to: PathBuf,
}

impl Relocation {
    /// Returns the mapping that moves the directory of the tree file `file` to `to`.
    pub fn new(file: &Path, to: &Path) -> Relocation {
        Relocation { from: resolved(&directory(file)), to: to.to_path_buf() }
    }

    /// Returns the path that a file will have after the move.
    pub fn destination(&self, path: &Path) -> PathBuf {
        let itself = resolved(path);
        itself
            .strip_prefix(&self.from)
            .map_or_else(|_| path.to_path_buf(), |rest| join(&self.to, rest))
    }

    /// Returns the current path of a file, given its path after the move.
    pub fn origin(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.to)
            .map_or_else(|_| path.to_path_buf(), |rest| join(&self.from, rest))
    }
}

/// Joins two paths, without adding a trailing slash if `rest` is empty.
fn join(dir: &Path, rest: &Path) -> PathBuf {
    if rest.as_os_str().is_empty() { dir.to_path_buf() } else { dir.join(rest) }
}

/// Returns the absolute path of the directory that contains `file`.
pub fn directory(file: &Path) -> PathBuf {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    std::path::absolute(dir).unwrap_or_else(|_| dir.to_path_buf())
}

/// Returns whether a shell's `*.toml` would match `file`. Hidden files are excluded because editors
/// create them: while `site.toml` has unsaved changes, Emacs keeps a dangling link named
/// `.#site.toml` next to it.
pub fn is_toml(file: &Path) -> bool {
    let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    !is_hidden && file.extension().is_some_and(|end| end == "toml")
}

/// All source files that were read for one tree or import.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    files: Vec<Source>,
    /// The offsets of the line starts in each file. A position is looked up for every key, and
    /// files can have thousands of lines.
    line_starts: Vec<Vec<usize>>,
    /// The number of characters before each [`BLOCK`] of each file, so that finding a column in a
    /// very long line does not read that line.
    characters: Vec<Vec<usize>>,
}

/// The distance in bytes between the entries of [`Sources::characters`].
const BLOCK: usize = 512;

/// A position in a file. Lines and columns start at 1, and columns count characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Place {
    /// The file name as shown in messages.
    pub file: String,
    /// The line number.
    pub line: u32,
    /// The column number.
    pub column: u32,
}

impl Place {
    #[doc(hidden)]
    pub fn new(file: String, line: u32, column: u32) -> Place {
        Place { file, line, column }
    }
}

impl Sources {
    /// Returns a 64-bit FNV-1a hash of the contents of all files. The same files give the same hash
    /// on every host.
    pub(crate) fn version(&self) -> u64 {
        fnv1a(self.files.iter().flat_map(|file| file.text.bytes().chain([0])))
    }

    /// Adds a file and returns its ID.
    pub fn add(&mut self, source: Source) -> FileId {
        let starts = source.text.match_indices('\n').map(|(at, _)| at + 1);
        self.line_starts.push(std::iter::once(0).chain(starts).collect());

        let mut characters = vec![0];
        for (at, block) in source.text.as_bytes().chunks(BLOCK).enumerate() {
            characters.push(characters[at] + count_characters(block));
        }
        self.characters.push(characters);

        self.files.push(source);
        FileId(u32::try_from(self.files.len() - 1).unwrap_or(u32::MAX))
    }

    /// Returns the file for an ID from [`Sources::add`].
    pub fn file(&self, id: FileId) -> &Source {
        &self.files[id.0 as usize]
    }

    /// Returns the text of a span, or an empty string if the span is not a valid range of its file.
    pub(crate) fn text(&self, span: Span) -> &str {
        self.file(span.file).text.get(span.start as usize..span.end as usize).unwrap_or("")
    }

    /// Returns the line and column where a span starts.
    pub fn place(&self, span: Span) -> Place {
        let file = self.file(span.file);
        let at = floor_char_boundary(&file.text, span.start as usize);
        let lines = &self.line_starts[span.file.0 as usize];
        let line = lines.partition_point(|start| *start <= at);

        let characters_before = |at: usize| {
            let in_block = &file.text.as_bytes()[at - at % BLOCK..at];
            self.characters[span.file.0 as usize][at / BLOCK] + count_characters(in_block)
        };
        let column = characters_before(at) - characters_before(lines[line - 1]) + 1;
        Place {
            file: file.name.clone(),
            line: saturating_u32(line),
            column: saturating_u32(column),
        }
    }

    /// Returns the length in bytes of the line in which a span starts.
    pub(crate) fn line_length(&self, span: Span) -> usize {
        let lines = &self.line_starts[span.file.0 as usize];
        let line = lines.partition_point(|start| *start <= span.start as usize);

        lines.get(line).copied().unwrap_or(self.file(span.file).text.len()) - lines[line - 1]
    }

    /// Returns the line in which a span starts, and the number of characters of that line that the
    /// span covers (at least 1).
    pub(crate) fn line(&self, span: Span) -> (String, u32) {
        let text = &self.file(span.file).text;
        let start = floor_char_boundary(text, span.start as usize);
        let line_start = text[..start].rfind('\n').map_or(0, |at| at + 1);
        let line_end = text[start..].find('\n').map_or(text.len(), |at| start + at);
        let end = floor_char_boundary(text, span.end as usize).clamp(start, line_end);
        let width = saturating_u32(text[start..end].trim_end().chars().count()).max(1);
        (text[line_start..line_end].trim_end().to_owned(), width)
    }
}

/// Returns the number of characters that begin in these bytes of a UTF-8 text.
fn count_characters(bytes: &[u8]) -> usize {
    if bytes.is_ascii() {
        bytes.len()
    } else {
        bytes.iter().filter(|byte| **byte & 0xC0 != 0x80).count()
    }
}

/// Returns the nearest character boundary at or before `at`.
fn floor_char_boundary(text: &str, at: usize) -> usize {
    let mut at = at.min(text.len());
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    at
}

fn saturating_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}
