//! Converts the configuration files of other supervisors into tree files.
//!
//! | input | module |
//! |---|---|
//! | `supervisord.conf` and the files that it includes | [`supervisord`], parsed by `ini` |
//! | a Procfile and its `.env`, as foreman runs them | [`procfile`] |
//! | text files in UTF-8 or UTF-16 | [`text`] |
//!
//! The other importers are in `woodward-formats`, and share this module's types and helpers.
//!
//! Every line is either converted or listed in [`Imported::left`] with the reason. Lines that were
//! converted but behave slightly differently are listed in [`Imported::notes`]. All errors in a
//! file are reported together, and any error means that no tree is produced.

pub mod direct;
pub mod dotenv;
mod expansion;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
mod ini;
pub mod interpolation;
pub mod procfile;
pub mod size;
pub mod supervisord;
pub mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::tree::syntax::write::Node;

/// The result of a successful import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Imported {
    /// The text of the tree file.
    pub text: String,
    /// The items that were not imported.
    pub left: Vec<Remark>,
    /// Notes about items that were imported.
    pub notes: Vec<Remark>,
    /// The environment files that the tree reads.
    pub reads: Vec<PathBuf>,
    /// The environment variables that the tree needs when it runs, and that are not set now.
    pub unset: Vec<String>,
    /// The files that containers mount, as opposed to directories that may be created for them.
    pub mounted_files: Vec<PathBuf>,
}

/// A comment on one line of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The position, as `FILE:LINE` or `FILE`.
    pub place: String,
    /// A shortened quote of the line. It is empty if the position is enough.
    pub what: String,
    /// The explanation.
    pub why: String,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.what {
            "" => write!(f, "{}: {}", self.place, self.why),
            what => write!(f, "{}: {what}: {}", self.place, self.why),
        }
    }
}

/// The parameters of an import.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The file to import.
    pub file: PathBuf,
    /// The ID of the tree. By default it is derived from the file.
    pub id: Option<String>,
    /// The absolute path of the directory where the tree file will be stored, if it is known.
    pub tree: Option<PathBuf>,
    /// The environment variables that the file may refer to.
    pub environment: BTreeMap<String, String>,
    /// The short name of the local host.
    pub host: String,
}

impl Asked {
    /// Returns the absolute path of the directory that contains the imported file.
    pub fn directory(&self) -> PathBuf {
        let absolute = std::path::absolute(&self.file).unwrap_or_else(|_| self.file.clone());
        absolute.parent().map_or_else(|| PathBuf::from("/"), Path::to_path_buf)
    }

    /// Formats a path for the tree file. A path below the tree's directory is written relative to
    /// `${dir}`, so that both can be moved together.
    pub fn path_in_tree(&self, path: &Path) -> String {
        let path = normalize(path);
        match self.tree.as_ref().and_then(|tree| path.strip_prefix(tree).ok()) {
            Some(rest) if rest.as_os_str().is_empty() => variable("dir"),
            Some(rest) => format!("{}/{}", variable("dir"), rest.display()),
            None => path.display().to_string(),
        }
    }
}

/// Removes `.` and `..` from a path without accessing the file system.
pub fn normalize(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => {
                clean.pop();
            }
            std::path::Component::CurDir => {}
            part => clean.push(part),
        }
    }
    clean
}

/// Placeholders for the `${` and `}` of a tree variable. They distinguish it from a literal `${` in
/// the imported text.
pub const VARIABLE_OPEN: char = '\u{e000}';
pub const VARIABLE_CLOSE: char = '\u{e001}';

/// Returns a placeholder that becomes `${NAME}` in the tree file.
fn variable(name: &str) -> String {
    format!("{VARIABLE_OPEN}{name}{VARIABLE_CLOSE}")
}

/// Returns the text of a tree file, with the placeholders replaced by variables.
pub fn render_tree(root: &Node) -> String {
    // `$${` is an escape, so a dollar sign in front of a variable is written as the default of a
    // variable without a name.
    let text = root.to_toml().replace(&format!("${VARIABLE_OPEN}"), "${env.:-$}${");
    text.replace(VARIABLE_OPEN, "${").replace(VARIABLE_CLOSE, "}")
}

/// Returns the tree file comment for an item that was not imported. It names the source file
/// without its directory.
pub fn skipped_comment(place: &str, what: &str, why: &str) -> String {
    format!("left: {what} ({}): {why}", place.rsplit('/').next().unwrap_or(place))
}

/// Shortens a line of input for use in a message, and replaces its control characters.
pub fn abbreviate(text: &str) -> String {
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let clean = clean.replace(VARIABLE_OPEN, "${").replace(VARIABLE_CLOSE, "}");
    match clean.char_indices().nth(57) {
        Some((at, _)) => format!("{}...", &clean[..at]),
        None => clean,
    }
}

/// The IDs that are already in use among siblings.
#[derive(Default)]
pub struct UniqueIds(std::collections::BTreeSet<String>);

impl UniqueIds {
    /// Returns an unused ID for `name`, appending `_` as often as needed.
    pub fn allocate(&mut self, name: &str) -> String {
        let mut id = crate::tree::syntax::write::id(name);
        while !self.0.insert(id.clone()) {
            id.push('_');
        }
        id
    }
}

/// Marks a child as one that an operator must start manually.
pub fn disable_autostart(node: &mut Node) {
    node.set("autostart", "false");
}

/// The note for a child that is not started automatically.
pub const NO_AUTOSTART_NOTE: &str =
    "this service does not start automatically; start it with `woodward start`";
