//! Files of units in a directory: how ours are marked, and what must be done so that they are those of a rendering.
//!
//! A file of ours names its tree and holds a hash of its own text, so that one that a person has changed is told from
//! one that only got old. The manifest beside the files lists them by tree: what a tree no longer has is found there.
//! Drop-ins (`NAME.d/`) are a person's and no business of ours.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::{Mode, Options, Rendering, Scope, Section, Unit, escape};
use crate::plan::Plan;

/// The name of the manifest in the directory of the units.
pub const FILE: &str = ".woodward-units.json";

/// Which files of a directory are ours.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// By id of the tree.
    pub trees: BTreeMap<String, Owned>,
}

/// The files of a tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Owned {
    /// The tree file.
    pub source: String,
    /// `native`, `supervised` or `auto`.
    pub mode: String,
    /// The release of systemd they are for.
    pub systemd: u32,
    /// By name.
    pub files: BTreeMap<String, Mark>,
    /// Those to which the host's presets could not be applied yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unset: Vec<String>,
}

/// What is known of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// As it stands in the file.
    pub hash: String,
    /// Permissions, octal: `0644`.
    pub mode: String,
}

/// A file as it shall be.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    /// Its name.
    pub name: String,
    /// Path of its child.
    pub path: String,
    /// All of it.
    pub text: String,
    /// Permissions: 0600 if it holds a value that came from an environment file, else 0644.
    pub mode: u32,
}

/// A file as it is found.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    /// Nothing has this name.
    Nothing,
    /// A link, or something else that is no file: what it is.
    NoFile(String),
    /// A file.
    File {
        /// All of it; `None`: it is no text.
        text: Option<String>,
        /// Permissions.
        mode: u32,
    },
}

/// What is to be done with a file, and whether a person must agree.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Its name.
    pub name: String,
    /// What happened.
    pub what: What,
    /// Why it is not ours to change.
    pub hands_off: Option<HandsOff>,
}

/// What is to be done with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Nothing: it is as it shall be.
    Same,
    /// It is not there yet.
    New,
    /// Its text or its permissions are others.
    Changed,
    /// The tree no longer has it.
    Removed,
}

/// Whose a file is, if not ours alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandsOff {
    /// It was not generated, or it is no file.
    Stranger(String),
    /// It was generated and then changed.
    ByHand,
    /// It was generated from another tree.
    OfTree(String),
}

impl HandsOff {
    /// `--force` may take it. What belongs to another tree would come back with that one.
    pub fn yields(&self) -> bool {
        !matches!(self, HandsOff::OfTree(_))
    }
}

/// The files of a rendering.
pub fn files(plan: &Plan, options: &Options, rendering: &Rendering) -> Vec<File> {
    let secrets = plan
        .workers
        .iter()
        .flat_map(|worker| {
            let secret = |name: &String| worker.secret_names.contains(name);
            worker.environment.iter().filter(move |(name, _)| secret(name)).map(|(_, value)| value.as_str())
        })
        .chain(plan.secrets.iter().map(String::as_str))
        // Shorter ones would be found in every text, and hide nothing.
        .filter(|value| value.len() >= 4);
    let secrets = Sought::of(
        secrets.flat_map(|secret| [secret.to_owned(), escape::word(secret).trim_matches('"').to_owned()]),
    );
    rendering
        .units
        .iter()
        .map(|unit| {
            let text = marked(&plan.tree.id, options, unit);
            let mode = if secrets.are_in(&text) || crate::secrets::are_in(&text) { 0o600 } else { 0o644 };
            File { name: unit.name.clone(), path: unit.path.clone(), text, mode }
        })
        .collect()
}

/// Texts that are looked for all at once: in order, and none begins with another.
struct Sought(Vec<String>);

impl Sought {
    fn of(texts: impl Iterator<Item = String>) -> Sought {
        let mut texts: Vec<String> = texts.filter(|text| !text.is_empty()).collect();
        texts.sort_unstable();
        texts.dedup_by(|longer, text| longer.starts_with(&**text));
        Sought(texts)
    }

    /// Whether one of them stands in this text. Of those that are not behind what is left of it only the last can begin it.
    fn are_in(&self, text: &str) -> bool {
        (0..text.len()).any(|at| {
            let rest = &text.as_bytes()[at..];
            let before = self.0.partition_point(|sought| sought.as_bytes() <= rest);
            before > 0 && rest.starts_with(self.0[before - 1].as_bytes())
        })
    }
}

/// The text of a unit, with what makes it ours.
fn marked(tree: &str, options: &Options, unit: &Unit) -> String {
    let mut unit = unit.clone();
    let rule = "identifies the tree that owns this file";
    unit.set(Section::Woodward, "Tree", tree, "id", rule);
    let path = unit.path.clone();
    unit.set(Section::Woodward, "Path", path, "id", rule);
    let source = options.source.display();
    let text = format!(
        "# Generated by woodward from {source}.\n\
         # Do not edit: settings of this host belong into {}.d/*.conf, others into the tree; then\n\
         # woodward units generate {source} -o DIRECTORY{}\n\n{unit}{HASH}\n",
        unit.name,
        flags(options)
    );
    let hash = hash(&text);
    text.strip_suffix('\n').map(|text| format!("{text}{hash}\n")).unwrap_or(text)
}

/// The flags without which other units would come out.
fn flags(options: &Options) -> String {
    let mut flags = String::new();
    if options.mode != Mode::default() {
        flags += &format!(" --mode {}", options.mode.name());
    }
    if options.scope == Scope::User {
        flags += " --user-scope";
    }
    if !options.prefix.is_empty() {
        flags += &format!(" --prefix {}", options.prefix);
    }
    flags
}

/// The last line, up to the hash.
const HASH: &str = "Hash=";

/// What a file says of itself.
struct Marks<'t> {
    tree: &'t str,
    hash: &'t str,
    /// It is as it was generated.
    whole: bool,
}

/// Whether a file is as it was generated.
pub fn is_whole(text: &str) -> bool {
    marks(text).is_some_and(|marks| marks.whole)
}

/// Whether a file was generated from this tree.
pub fn is_of(text: &str, tree: &str) -> bool {
    marks(text).is_some_and(|marks| marks.tree == tree)
}

fn marks(text: &str) -> Option<Marks<'_>> {
    let (_, section) = text.rsplit_once("\n[X-Woodward]\n")?;
    let value = |key: &str| section.lines().find_map(|line| line.strip_prefix(key));
    let (tree, found) = (value("Tree=")?, value(HASH)?);
    let without = text.strip_suffix('\n').and_then(|text| text.strip_suffix(found));
    let whole = without.is_some_and(|text| hash(&format!("{text}\n")) == found);
    Some(Marks { tree, hash: found, whole })
}

/// FNV-1a, 64 bits: it tells an edited file from one that was not, and keeps no secret.
fn hash(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// What must be done so that the files of a tree are these and no others, in the order of the files, removals last.
pub fn steps(
    tree: &str,
    files: &[File],
    manifest: &Manifest,
    mut found: impl FnMut(&str) -> Found,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for file in files {
        let (what, hands_off) = match found(&file.name) {
            Found::Nothing => (What::New, None),
            Found::File { text, mode } if text.as_ref() == Some(&file.text) => {
                (if mode == file.mode { What::Same } else { What::Changed }, None)
            }
            other => (What::Changed, whose(tree, &other)),
        };
        steps.push(Step { name: file.name.clone(), what, hands_off });
    }
    let listed = manifest.trees.get(tree).into_iter().flat_map(|owned| owned.files.keys());
    for name in listed.filter(|name| files.iter().all(|file| file.name != **name)) {
        let found = found(name);
        if found != Found::Nothing {
            steps.push(Step { name: name.clone(), what: What::Removed, hands_off: whose(tree, &found) });
        }
    }
    steps
}

/// Whose a file is; `None`: ours alone.
fn whose(tree: &str, found: &Found) -> Option<HandsOff> {
    let text = match found {
        Found::Nothing => return None,
        Found::NoFile(what) => return Some(HandsOff::Stranger(format!("it is {what}"))),
        Found::File { text, .. } => text.as_deref().unwrap_or_default(),
    };
    match marks(text) {
        None => Some(HandsOff::Stranger("it was not generated by woodward".to_owned())),
        Some(marks) if marks.tree != tree => Some(HandsOff::OfTree(marks.tree.to_owned())),
        Some(marks) if !marks.whole => Some(HandsOff::ByHand),
        Some(_) => None,
    }
}

impl Manifest {
    /// Reads one.
    pub fn read(text: &str) -> Result<Manifest, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    /// Its text.
    pub fn text(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("names and numbers are JSON");
        text.push('\n');
        text
    }

    /// With these files as those of a tree; without the tree if there are none.
    pub fn with(mut self, tree: &str, options: &Options, files: &[File]) -> Manifest {
        let mark = |file: &File| {
            let hash = marks(&file.text).map(|marks| marks.hash.to_owned()).unwrap_or_default();
            (file.name.clone(), Mark { hash, mode: format!("{:04o}", file.mode) })
        };
        let unset = self.unset(tree).filter(|name| files.iter().any(|file| file.name == **name));
        let owned = Owned {
            unset: unset.cloned().collect(),
            source: options.source.display().to_string(),
            mode: options.mode.name().to_owned(),
            systemd: options.release.0,
            files: files.iter().map(mark).collect(),
        };
        self.trees.insert(tree.to_owned(), owned);
        self.trees.retain(|_, owned| !owned.files.is_empty());
        self
    }

    /// Units of a tree to which the host's presets are still to be applied.
    pub fn unset(&self, tree: &str) -> impl Iterator<Item = &String> {
        self.trees.get(tree).into_iter().flat_map(|owned| &owned.unset)
    }

    /// With these as the ones to which presets are still to be applied.
    pub fn with_unset(mut self, tree: &str, units: Vec<String>) -> Manifest {
        self.trees.entry(tree.to_owned()).and_modify(|owned| owned.unset = units);
        self
    }

    /// Lists also what an earlier one had of a tree: what is true while files are being written.
    pub fn and(mut self, tree: &str, earlier: &Manifest) -> Manifest {
        let files = earlier.trees.get(tree).map(|owned| owned.files.clone()).unwrap_or_default();
        if let Some(owned) = self.trees.get_mut(tree) {
            for (name, mark) in files {
                owned.files.entry(name).or_insert(mark);
            }
        }
        self
    }

    /// Some file in it is not for everybody.
    pub fn is_secret(&self) -> bool {
        self.trees.values().flat_map(|owned| owned.files.values()).any(|mark| mark.mode != "0644")
    }
}

/// Files one behind the other, each behind its name.
pub fn together(files: &[File]) -> String {
    let mut text = String::new();
    for (n, file) in files.iter().enumerate() {
        let gap = if n > 0 { "\n" } else { "" };
        write!(text, "{gap}# {}\n{}", file.name, file.text).expect("a string takes everything");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_texts_each_is_found_wherever_it_stands() {
        let sought = Sought::of(["secret", "secrets", "secondary", "é1", ""].map(str::to_owned).into_iter());
        for text in ["a secret", "secrets", "secsecondary", "xé1x"] {
            assert!(sought.are_in(text), "{text}");
        }
        for text in ["", "secre", "secundary", "é", "zzz"] {
            assert!(!sought.are_in(text), "{text}");
        }
        assert!(!Sought::of(std::iter::empty()).are_in("anything"));
    }
}
