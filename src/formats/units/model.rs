//! The model of a generated unit: a list of lines, each with the reason why it was generated.

use std::fmt::{self, Display, Write as _};

/// A unit file.
#[derive(Clone, Debug, PartialEq)]
pub struct Unit {
    /// The file name, such as `acs-naming.service`.
    pub name: String,
    /// The path of the child that the unit represents.
    pub path: String,
    /// The lines in file order, grouped by section.
    pub lines: Vec<Line>,
}

/// One assignment in a unit file.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// The section that contains the line.
    pub section: Section,
    /// The systemd key.
    pub key: &'static str,
    /// The value, already escaped.
    pub value: String,
    /// The reason for the line.
    pub why: Why,
}

/// The reason why a line was generated, as shown by `units explain`.
#[derive(Clone, Debug, PartialEq)]
pub struct Why {
    /// The path of the child that has the key.
    pub path: String,
    /// The tree key, such as `shutdown` or `ready.tcp`. Empty if the line follows from the tree's
    /// structure.
    pub key: &'static str,
    /// The rule, in one sentence.
    pub rule: &'static str,
}

/// Sections of a unit file, in the order in which they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "systemd's names")]
pub enum Section {
    Unit,
    Service,
    Socket,
    Timer,
    Slice,
    Install,
    /// `[X-Woodward]`, which systemd ignores.
    Woodward,
}

impl Unit {
    /// Creates an empty unit for the child at `path`.
    pub fn new(name: impl Into<String>, path: impl Into<String>) -> Unit {
        Unit { name: name.into(), path: path.into(), lines: Vec::new() }
    }

    /// Adds a line at the end of its section. The value must already be escaped
    /// ([`super::escape`]).
    pub fn set(
        &mut self,
        section: Section,
        key: &'static str,
        value: impl Into<String>,
        tree_key: &'static str,
        rule: &'static str,
    ) {
        let at = self.lines.partition_point(|before| before.section <= section);
        self.insert(at, section, key, value.into(), tree_key, rule);
    }

    /// Adds a line before the other lines with the same key. If there are none, behaves like
    /// [`Unit::set`].
    pub(crate) fn set_first(
        &mut self,
        section: Section,
        key: &'static str,
        value: impl Into<String>,
        tree_key: &'static str,
        rule: &'static str,
    ) {
        let same = self.lines.iter().position(|line| line.section == section && line.key == key);
        let end = || self.lines.partition_point(|before| before.section <= section);
        let at = same.unwrap_or_else(end);
        self.insert(at, section, key, value.into(), tree_key, rule);
    }

    fn insert(
        &mut self,
        at: usize,
        section: Section,
        key: &'static str,
        value: String,
        tree_key: &'static str,
        rule: &'static str,
    ) {
        let why = Why { path: self.path.clone(), key: tree_key, rule };
        self.lines.insert(at, Line { section, key, value, why });
    }

    /// Returns the values of a key, in order.
    pub fn values(&self, section: Section, key: &str) -> impl Iterator<Item = &str> {
        self.lines
            .iter()
            .filter(move |line| line.section == section && line.key == key)
            .map(|line| line.value.as_str())
    }
}

impl Line {
    /// Returns whether the line would puzzle a reader of the unit without its rule.
    fn needs_comment(&self) -> bool {
        match self.key {
            "OnSuccess" => true,
            "ExecStart" => self.why.key.is_empty() && self.value == super::native::PLACEHOLDER,
            _ => false,
        }
    }
}

impl Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Section::Unit => "Unit",
            Section::Service => "Service",
            Section::Socket => "Socket",
            Section::Timer => "Timer",
            Section::Slice => "Slice",
            Section::Install => "Install",
            Section::Woodward => "X-Woodward",
        })
    }
}

/// Formats the unit as the text of its file.
impl Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        let mut section = None;
        for line in &self.lines {
            if section != Some(line.section) {
                let gap = if section.is_some() { "\n" } else { "" };
                writeln!(text, "{gap}[{}]", line.section)?;
                section = Some(line.section);
            }
            if line.needs_comment() {
                writeln!(text, "# {}.", line.why.rule)?;
            }
            writeln!(text, "{}", super::wrapping::wrap(line.key, &line.value))?;
        }
        f.write_str(&text)
    }
}
