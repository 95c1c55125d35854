//! Converts a `supervisord.conf` into a tree.
//!
//! | in supervisord | in the tree |
//! |---|---|
//! | Programs start, restart and stop independently. | Supervisors with `order = "dependencies"` and no `after`. |
//! | Programs start by priority, and stop in reverse when supervisord exits. | One supervisor for each priority, in listed order. |
//! | A run shorter than `startsecs` is a failed start, retried `startretries` times. | `limit` with `min_uptime`. |
//!
//! Keys are read only through [`Importer::take`], which records them. [`report`] lists all the
//! others, so that none is dropped silently.

mod daemon;
pub mod details;
pub mod direct;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub(super) mod fuzz;
mod listener;
mod origins;
mod output;
pub mod own;
mod program;
mod report;
mod source;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use super::ini::Section;
use super::size::Totals;
use super::{Asked, Imported, UniqueIds};
use crate::tree::syntax::write::{Node, id, string};
use crate::util::sort::StableSort;
use source::Source;
use values::Names;

/// The priority of a program or group that sets none.
const DEFAULT_PRIORITY: i64 = 999;

/// The state of one supervisord import.
struct Importer<'a> {
    request: &'a Asked,
    source: &'a Source,
    daemon: daemon::Inherited,
    ledger: report::LineLedger<'a>,
    out: Imported,
    errors: Vec<String>,
    totals: Totals,
    /// Set if the file is run without an import.
    direct: Option<direct::Direct>,
    /// The processes of each group.
    processes: BTreeMap<String, Vec<direct::ConvertedProcess<'a>>>,
    /// The differences in behaviour that are reported when the file is run without an import.
    warnings: Vec<String>,
}

/// A child with the priority and the name by which supervisord sorts it.
type Ranked = ((i64, String), Node);

/// Converts a `supervisord.conf` and the files that it includes into a tree, or returns all errors.
pub fn import(request: &Asked) -> Result<Imported, Vec<String>> {
    let mut totals = Totals::default();
    let mut errors = Vec::new();
    let source = Source::read(request, &mut totals, &mut errors);
    if source.is_too_large {
        // Any further error would only follow from the missing sections.
        return Err(errors);
    }
    convert(request, &source, totals, errors)
}

fn convert(
    request: &Asked,
    source: &Source,
    totals: Totals,
    errors: Vec<String>,
) -> Result<Imported, Vec<String>> {
    let mut importer = Importer::new(request, source, totals, errors);
    let root = importer.build_root();
    importer.errors.dedup();
    if importer.errors.is_empty() {
        Ok(Imported { text: super::render_tree(&root), ..importer.out })
    } else {
        Err(importer.errors)
    }
}

impl<'a> Importer<'a> {
    fn new(
        request: &'a Asked,
        source: &'a Source,
        totals: Totals,
        errors: Vec<String>,
    ) -> Importer<'a> {
        Importer {
            request,
            source,
            daemon: daemon::Inherited::default(),
            ledger: report::LineLedger::default(),
            out: Imported::default(),
            errors,
            totals,
            direct: None,
            processes: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns the root without children.
    fn new_root(&mut self) -> Node {
        let asked = self.request;
        let stem = asked
            .file
            .file_stem()
            .map(|stem| stem.to_string_lossy().into_owned())
            .unwrap_or_default();
        let mut root = Node { id: id(&asked.id.clone().unwrap_or(stem)), ..Node::default() };
        self.convert_daemon_settings(&mut root);
        root
    }

    fn build_root(&mut self) -> Node {
        let asked = self.request;
        let mut root = self.new_root();

        let mut children = self.convert_children();
        if children.is_empty() && self.errors.is_empty() {
            self.error(
                &asked.file.display().to_string(),
                "the file has no [program:...] section with a process",
            );
        }

        children.stable_sort_by(|a, b| a.0.cmp(&b.0));
        let mut ids = UniqueIds::default();
        let mut stages: BTreeMap<i64, Vec<Node>> = BTreeMap::new();
        for ((priority, _), child) in children {
            stages.entry(priority).or_default().push(Node { id: ids.allocate(&child.id), ..child });
        }

        if stages.values().any(|stage| stage.len() > 1) {
            let why = "programs of one priority stop together, where supervisord stops them in reverse order of their names; add `after` to a service that needs another while it stops";
            self.note(&asked.file.display().to_string(), "priority", why);
        }
        if stages.len() > 1 {
            let why = "each priority became a supervisor; if a program cannot be executed at all, later priorities start only when it is parked";
            self.note(&asked.file.display().to_string(), "priority", why);
            let stage = |(priority, children): (i64, Vec<Node>)| {
                independent(ids.allocate(&format!("priority-{priority}")), children)
            };
            root.children = stages.into_iter().map(stage).collect();
        } else {
            root.lines.insert(0, ("order".to_owned(), string("dependencies")));
            root.children = stages.into_values().flatten().collect();
        }

        self.report_the_rest();
        root.comments.push(
            "Generated from a supervisord.conf by `woodward import supervisord`. Lines that begin with \"left:\" were not imported."
                .to_owned(),
        );
        root.comments.extend(
            self.out
                .left
                .iter()
                .map(|left| super::skipped_comment(&left.place, &left.what, &left.why)),
        );
        root
    }

    /// Converts the groups, and the programs that are in no group.
    fn convert_children(&mut self) -> Vec<Ranked> {
        let source = self.source;
        let mut children = Vec::new();
        let mut grouped = BTreeSet::new();
        for (name, section) in source.sections_of_kind("group") {
            if let Some(group) = self.convert_group(name, section, &mut grouped) {
                children.push(group);
            }
        }

        let mut sections: Vec<_> = source.sections_of_kind("program").collect();
        // A tree file has no keys for event listeners.
        if self.direct.is_some() {
            sections.extend(source.sections_of_kind("eventlistener"));
        }
        for (name, section) in sections {
            if grouped.contains(&*section.name) {
                continue;
            }
            let mut processes = self.convert_program(section, name);
            // A process with another name needs a supervisor, because scripts also use the name of
            // the program.
            if matches!(processes.as_slice(), [((_, process), _)] if process == name) {
                let ((priority, _), node) = processes.remove(0);
                children.push(((priority, name.to_owned()), node));
            } else if let Some(&((priority, _), _)) = processes.first() {
                children.push(((priority, name.to_owned()), group(name, processes)));
            }
        }
        children
    }

    fn convert_group(
        &mut self,
        name: &str,
        section: &'a Section,
        grouped: &mut BTreeSet<&'a str>,
    ) -> Option<Ranked> {
        let source = self.source;
        let names = Names::default();
        let mut members = Vec::new();
        if let Some(entry) = self.take(section, "programs") {
            let programs = self.expand_now("programs", entry, &names).unwrap_or_default();
            for program in programs.split(',').map(str::trim).filter(|program| !program.is_empty())
            {
                match source.section(&format!("program:{program}")) {
                    Some(found) => {
                        grouped.insert(&found.name);
                        members.extend(self.convert_program(found, name));
                    }
                    None if source.section(&format!("fcgi-program:{program}")).is_some() => {}
                    None => self.error(
                        &entry.location,
                        format!(
                            "[{}] lists the program {program}, which is not defined",
                            section.name
                        ),
                    ),
                }
            }
        }

        if members.is_empty() {
            self.note_section(section, "this group has no processes, so it is not in the tree");
            return None;
        }

        members.stable_sort_by(|a, b| a.0.cmp(&b.0));
        let priority = self.number(section, "priority", &names, DEFAULT_PRIORITY);
        Some(((priority, name.to_owned()), group(name, members)))
    }
}

/// Returns the supervisor of a group, or of a program with several processes.
fn group(name: &str, members: Vec<Ranked>) -> Node {
    let mut ids = UniqueIds::default();
    let members = members.into_iter().map(|(_, node)| Node { id: ids.allocate(&node.id), ..node });
    independent(name.to_owned(), members.collect())
}

/// Returns a supervisor whose children never wait for each other.
fn independent(id: String, children: Vec<Node>) -> Node {
    let mut node = Node { id, children, ..Node::default() };
    node.set("order", string("dependencies"));
    node
}
