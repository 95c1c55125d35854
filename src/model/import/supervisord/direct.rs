//! Converts a `supervisord.conf` that is run without an import.
//!
//! `supervisorctl` adds and removes one group at a time, so the running groups can come from
//! different versions of the file. The last line of the tree's text is therefore a comment with its
//! [`Programs`], from which another text can be built.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::details::Details;
use super::source::Source;
use super::{Importer, independent, origins};
use crate::import::ini::Section;
use crate::import::size::Totals;
use crate::import::{Asked, render_tree};
use crate::plan::supervisord::{MARKER, Program, RemovedGroups};
use crate::tree::syntax::foreign::Converted;
use crate::tree::syntax::write::{Node, id, string, table};
use crate::util::sort::StableSort;
use crate::util::values::fnv1a;

/// The variable that holds the tree's ID if woodward was started as `supervisord`.
pub const TREE_VARIABLE: &str = "supervisord";
/// The variable that holds the directory for the log files that are set to `AUTO`.
pub const LOGS_VARIABLE: &str = "childlogdir";
/// The variable that holds the end of the names of these files. It is new at each start, except
/// for a takeover.
pub const LOG_SUFFIX_VARIABLE: &str = "childlog_suffix";
/// The options of `supervisord` that reach the conversion as variables with the same names.
pub const OPTION_VARIABLES: [&str; 2] = ["identifier", "strip_ansi"];

/// How a file is run without an import.
pub(super) struct Direct {
    /// Whether woodward was started as `supervisord`, and has itself taken on the user, the
    /// directory and the umask.
    pub is_drop_in: bool,
    pub log_directory: Option<String>,
    pub log_suffix: String,
    pub identifier: Option<String>,
    pub strips_ansi: bool,
}

/// A process of a program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Process {
    pub name: String,
    /// The path of its service.
    pub path: String,
    pub priority: i64,
    pub autostart: bool,
    pub startsecs: u64,
    /// The streams that have a log of their own.
    pub logs: Vec<String>,
}

/// Everything that is known about a process apart from its service.
pub(super) struct ConvertedProcess<'a> {
    pub process: Process,
    pub program: Program,
    pub details: Details,
    pub section: &'a Section,
}

/// A `[group:x]`, or a program that is in no group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    pub priority: i64,
    /// A digest of the group's configuration.
    pub(crate) digest: String,
    pub processes: Vec<Process>,
}

/// The root of a converted tree without its children, and the groups with their subtrees.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Programs {
    root: Node,
    groups: Vec<(Group, Node)>,
    /// The processes by path, which the reader of the tree needs. The text of an earlier release
    /// has none.
    #[serde(default)]
    programs: BTreeMap<String, Program>,
    /// The keys of the processes by path. The text of an earlier release has none.
    #[serde(default)]
    details: BTreeMap<String, Details>,
    /// The groups that the layers of the file may still name.
    #[serde(default, skip_serializing_if = "RemovedGroups::is_empty")]
    removed: RemovedGroups,
}

impl Programs {
    /// Returns the programs of a tree's text, or `None` if the tree is not a converted
    /// `supervisord.conf`.
    pub fn from_text(text: &[u8]) -> Option<Programs> {
        serde_json::from_str(
            std::str::from_utf8(text).ok()?.lines().next_back()?.strip_prefix(MARKER)?,
        )
        .ok()
    }

    /// Returns the groups, and the keys of their processes by path.
    pub fn into_groups(self) -> (Vec<Group>, BTreeMap<String, Details>) {
        (self.groups.into_iter().map(|(group, _)| group).collect(), self.details)
    }

    /// Removes the group with this name, or all groups.
    pub fn remove(&mut self, name: Option<&str>) {
        let is_removed =
            |(group, _): &mut (Group, Node)| name.is_none_or(|name| group.name == name);
        for (group, node) in self.groups.extract_if(.., is_removed) {
            self.removed.entry(stage(group.priority)).or_default().insert(node.id);
        }

        self.programs.retain(|_, program| name.is_some_and(|name| program.group != name));
        self.details.retain(|path, _| self.programs.contains_key(path));
    }

    /// Takes the group with this name from `other`. Returns false if `other` has no such group.
    pub fn add(&mut self, name: &str, other: Programs) -> bool {
        let Some((group, node)) = other.groups.into_iter().find(|(group, _)| group.name == name)
        else {
            return false;
        };

        self.remove(Some(name));
        self.removed.entry(stage(group.priority)).or_default().remove(&node.id);
        self.removed.retain(|_, ids| !ids.is_empty());

        let is_added = |path: &String| group.processes.iter().any(|process| process.path == *path);
        self.details.extend(other.details.into_iter().filter(|(path, _)| is_added(path)));
        self.groups.push((group, node));
        self.programs
            .extend(other.programs.into_iter().filter(|(_, program)| program.group == name));
        // supervisord stops an added group before the other groups of its priority, whatever its
        // name.
        self.groups.stable_sort_by_key(|(group, _)| group.priority);
        true
    }

    /// Returns the text of the tree. Even a single priority has its supervisor, so that a new one
    /// changes no path.
    pub fn to_text(&self) -> String {
        let mut stages: BTreeMap<i64, Vec<Node>> = BTreeMap::new();
        for (group, node) in &self.groups {
            stages.entry(group.priority).or_default().push(node.clone());
        }
        let mut root = self.root.clone();
        if stages.is_empty() {
            root.set("child", "[]");
        }
        root.children = stages
            .into_iter()
            .map(|(priority, nodes)| independent(stage(priority), nodes))
            .collect();
        retry_failed_starts(&mut root);
        // TOML does not allow DEL in a comment.
        let json = serde_json::to_string(self).unwrap_or_default().replace('\x7f', "\\u007f");
        format!("{}\n{MARKER}{json}\n", render_tree(&root))
    }
}

/// Removes the random part from the names of the `AUTO` log files, so that two starts can be
/// compared.
pub fn without_log_suffix(text: &str, suffix: &str) -> String {
    text.replace(&format!("{suffix}.log"), ".log")
}

fn stage(priority: i64) -> String {
    format!("priority-{priority}")
}

/// Undoes the one default of `semantics = "otp"` that supervisord does not share.
fn retry_failed_starts(supervisor: &mut Node) {
    supervisor.set("initial_start", string("retry"));
    for child in &mut supervisor.children {
        if !child.children.is_empty() {
            retry_failed_starts(child);
        }
    }
}

/// Converts the file, or returns its errors and everything that cannot be converted.
pub(in crate::import) fn convert(
    request: Asked,
    vars: &[(String, String)],
) -> Result<Converted, Vec<String>> {
    let mut totals = Totals::default();
    let mut errors = Vec::new();
    let source = Source::read(&request, &mut totals, &mut errors);
    if source.is_too_large {
        return Err(errors);
    }

    convert_source(request, vars, &source, totals, errors)
}

pub(super) fn convert_source(
    mut request: Asked,
    vars: &[(String, String)],
    source: &Source,
    totals: Totals,
    errors: Vec<String>,
) -> Result<Converted, Vec<String>> {
    let variable = |wanted: &str| {
        vars.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.clone())
    };
    request.id = variable(TREE_VARIABLE);

    let mut importer = Importer::new(&request, source, totals, errors);

    let [identifier, strip_ansi] = OPTION_VARIABLES.map(variable);
    importer.direct = Some(Direct {
        is_drop_in: request.id.is_some(),
        log_directory: variable(LOGS_VARIABLE),
        log_suffix: variable(LOG_SUFFIX_VARIABLE).unwrap_or_default(),
        identifier,
        strips_ansi: strip_ansi.is_some(),
    });

    let mut sections = BTreeMap::new();
    let programs = importer.build_programs(&mut sections);
    // A program with several processes repeats its warnings.
    importer.warnings.stable_sort();
    importer.warnings.dedup();

    let mut errors = importer.errors;
    errors.dedup();
    errors.extend(importer.out.left.iter().map(ToString::to_string));
    if errors.is_empty() {
        let text = programs.to_text();
        let origins =
            origins::of_lines(&text, &request.file.display().to_string(), source, &sections);
        Ok(Converted { text, warnings: importer.warnings, origins })
    } else {
        Err(errors)
    }
}

impl<'a> Importer<'a> {
    pub(super) fn is_drop_in(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.is_drop_in)
    }

    /// Converts the programs, and adds the section of each service to `sections`.
    fn build_programs(&mut self, sections: &mut BTreeMap<String, &'a Section>) -> Programs {
        let mut root = self.new_root();
        // With these semantics, a start by an operator is retried `startretries` times like any
        // other.
        root.set("semantics", string("otp"));
        let variables =
            [TREE_VARIABLE, LOGS_VARIABLE, LOG_SUFFIX_VARIABLE].into_iter().chain(OPTION_VARIABLES);
        root.set("vars", table(variables.map(|name| (name, string("")))));

        let mut children = self.convert_children();
        children.stable_sort_by(|a, b| a.0.cmp(&b.0));
        let file = self.request.file.display().to_string();

        let mut groups = Vec::new();
        let mut ids = BTreeSet::new();
        let mut programs = BTreeMap::new();
        let mut all_details = BTreeMap::new();
        for ((priority, name), node) in children {
            let node = Node { id: id(&name), ..node };
            let path = format!("{}/{}/{}", root.id, stage(priority), node.id);
            let mut processes = Vec::new();
            let mut configuration = node.to_toml();
            let mut is_unique = ids.insert(node.id.clone());
            for converted in self.processes.remove(&name).unwrap_or_default() {
                let ConvertedProcess { mut process, program, details, section } = converted;
                process.path = if node.children.is_empty() {
                    path.clone()
                } else {
                    format!("{path}/{}", id(&process.name))
                };
                configuration += &serde_json::to_string(&program).unwrap_or_default();
                is_unique &= programs.insert(process.path.clone(), program).is_none();
                all_details.insert(process.path.clone(), details);
                sections.insert(process.path.clone(), section);
                processes.push(process);
            }

            if !is_unique {
                self.error(
                    &file,
                    format!(
                        "two groups, or two processes of one group, have the same name: {name}"
                    ),
                );
            }

            let suffix = self.direct.as_ref().map_or("", |direct| &direct.log_suffix);
            let digest =
                format!("{:016x}", fnv1a(without_log_suffix(&configuration, suffix).bytes()));
            groups.push((Group { name, priority, digest, processes }, node));
        }

        self.report_the_rest();
        self.warn_about_interfaces();
        Programs { root, groups, programs, details: all_details, removed: RemovedGroups::new() }
    }

    fn warn_about_interfaces(&mut self) {
        for section in
            self.source.sections.iter().filter(|section| is_remote_interface(&section.name))
        {
            let why = match section.name.as_str() {
                "rpcinterface:supervisor" => continue,
                // The daemon warns about the server sections whenever it reads them.
                name if name.starts_with("inet_http_server") && self.is_drop_in() => continue,
                "inet_http_server" => {
                    "woodward listens on this port only if it is started as `supervisord`"
                }
                name if name.starts_with("rpcinterface:") => {
                    "woodward cannot load plugins of supervisord"
                }
                _ => "woodward serves only the section [inet_http_server]",
            };
            self.warnings.push(format!("{}: [{}]: {why}", section.location, section.name));
        }
    }
}

/// Returns whether a section only declares a way to control supervisord.
pub(super) fn is_remote_interface(section: &str) -> bool {
    section.starts_with("inet_http_server") || section.starts_with("rpcinterface:")
}
