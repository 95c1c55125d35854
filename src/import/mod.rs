//! Files of other supervisors as trees: what a site writes over when it moves in.
//!
//! | rule | room |
//! |---|---|
//! | `supervisord.conf`, with what it includes | [`supervisord`], read by [`ini`] |
//! | a Procfile with `.env`, as foreman runs it | [`procfile`] |
//! | the services of a compose file | [`compose`] |
//! | bytes as people save them | [`text`] |
//!
//! Every line is taken over, or is in [`Imported::left`] with the reason. What is right and yet a little different is in
//! [`Imported::notes`]. All errors of a file are found at once; then there is no tree.

pub mod compose;
mod dotenv;
mod expansion;
mod ini;
mod interpolation;
pub mod procfile;
pub(crate) mod size;
pub mod supervisord;
pub mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::units::read::import::text::Node;

/// Everything about an import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Imported {
    /// The tree file.
    pub text: String,
    /// What was not taken over.
    pub left: Vec<Remark>,
    /// What to know of what was.
    pub notes: Vec<Remark>,
    /// Files with variables that the tree reads.
    pub reads: Vec<PathBuf>,
}

/// Something about a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// `FILE:LINE`, or `FILE`.
    pub place: String,
    /// The line, shortened; empty where the place says enough.
    pub what: String,
    /// The reason.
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

/// What an import is asked for, and where.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The file.
    pub file: PathBuf,
    /// Id of the tree; else by the file.
    pub id: Option<String>,
    /// The directory where the tree will lie, absolute; `None`: nobody knows.
    pub tree: Option<PathBuf>,
    /// The environment in which the file is read.
    pub environment: BTreeMap<String, String>,
    /// Short name of this host.
    pub host: String,
}

impl Asked {
    /// The absolute directory of the file.
    fn directory(&self) -> PathBuf {
        let absolute = std::path::absolute(&self.file).unwrap_or_else(|_| self.file.clone());
        absolute.parent().map_or_else(|| PathBuf::from("/"), Path::to_path_buf)
    }

    /// A path in the tree: by `${dir}` if it lies with the tree, so that both can be moved.
    fn path(&self, path: &Path) -> String {
        let path = clean(path);
        match self.tree.as_ref().and_then(|tree| path.strip_prefix(tree).ok()) {
            Some(rest) if rest.as_os_str().is_empty() => variable("dir"),
            Some(rest) => format!("{}/{}", variable("dir"), rest.display()),
            None => path.display().to_string(),
        }
    }
}

/// Without `.` and `..`, as far as that can be said without looking.
fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => drop(clean.pop()),
            std::path::Component::CurDir => {}
            part => clean.push(part),
        }
    }
    clean
}

/// In front of and behind a variable of the tree, in text that may have `${` of its own.
const OPEN: char = '\u{e000}';
const CLOSE: char = '\u{e001}';

/// `${NAME}` of the tree.
fn variable(name: &str) -> String {
    format!("{OPEN}{name}{CLOSE}")
}

/// The text of a tree with its variables.
fn tree(root: &Node) -> String {
    root.root().replace(OPEN, "${").replace(CLOSE, "}")
}

/// What was not taken over, as a comment of the tree: with the name of the file alone.
fn comment(place: &str, what: &str, why: &str) -> String {
    format!("left: {what} ({}): {why}", place.rsplit('/').next().unwrap_or(place))
}

/// A line of a file for a message.
fn short(text: &str) -> String {
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let clean = clean.replace(OPEN, "${").replace(CLOSE, "}");
    match clean.char_indices().nth(57) {
        Some((at, _)) => format!("{}...", &clean[..at]),
        None => clean,
    }
}

/// Ids of siblings, each once.
#[derive(Default)]
struct Ids(std::collections::BTreeSet<String>);

impl Ids {
    fn take(&mut self, name: &str) -> String {
        let mut id = crate::units::read::import::text::id(name);
        while !self.0.insert(id.clone()) {
            id.push('_');
        }
        id
    }
}

/// A child that somebody starts by hand.
fn not_at_boot(node: &mut Node) {
    node.set("autostart", "false");
}

/// What to know of such a child.
const NOT_AT_BOOT: &str = "it stays down until `woodward start`";
