//! The report of a rendering: its units, the mode chosen for each subtree, and the deviations from
//! the tree.
//!
//! The text form goes to standard error, so that the units can go to standard output. With
//! `--json`, the report is an object on standard output.

use std::path::Path;

use serde::Serialize;
use woodward_formats::units::manifest::{File, Step, What};
use woodward_formats::units::{Mode, Weight, occurrences, surroundings};
use woodward_model::util::report::{self, Code, Failure, print_stderr, print_stderr_raw};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::pluralize;

use crate::systemd::Rendered;
use crate::ui::style::indented;

/// The mode in the report of an export.
pub(super) const PLAIN: &str = "plain";
/// The directory in which the packages install the reference pages.
const REFERENCE: &str = "/usr/share/doc/woodward/docs/reference";

/// The report of a rendering.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The id of the tree.
    pub tree: String,
    /// The requested mode.
    pub mode: &'static str,
    /// The target systemd release.
    pub release: u32,
    /// The generated units, in start order.
    pub units: Vec<Unit>,
    /// The mode that `auto` chose for each subtree, in tree order.
    pub choices: Vec<Choice>,
    /// The deviations in tree order, followed by those that follow from the plan alone.
    pub deviations: Vec<Deviation>,
    /// With `--template`, the units that the template cannot express.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub misfits: Vec<Misfit>,
    /// The changes to the output directory, or null if no files were written or compared.
    pub files: Option<Files>,
    /// Whether the text form also lists the common deviations.
    #[serde(skip)]
    pub lists_common: bool,
}

/// The changes to a directory of units.
#[derive(Debug, Serialize)]
pub(crate) struct Files {
    /// The path of the directory.
    pub directory: String,
    /// Whether the changes were carried out.
    pub written: bool,
    /// The names of the files that did not exist before.
    pub new: Vec<String>,
    /// The names of the files whose text or permissions differ.
    pub changed: Vec<String>,
    /// The names of the files that the tree no longer generates.
    pub removed: Vec<String>,
    /// The number of unchanged files.
    pub same: usize,
    /// The drop-in directories of removed units, which are kept.
    pub drop_ins: Vec<String>,
}

/// A generated unit.
#[derive(Debug, Serialize)]
pub(crate) struct Unit {
    /// The unit's file name.
    pub name: String,
    /// The path of the child that the unit represents.
    pub path: String,
    /// The text of the file, if the units are printed instead of written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// The mode chosen for a subtree.
#[derive(Debug, Serialize)]
pub(crate) struct Choice {
    /// The path of the subtree.
    pub path: String,
    /// `native` or `supervised`.
    pub mode: &'static str,
    /// The reason for the choice, in one sentence.
    pub reason: String,
}

/// A difference in behavior between the units and the tree.
#[derive(Debug, Serialize)]
pub(crate) struct Deviation {
    /// The path of the affected child.
    pub path: String,
    /// The name of the deviation.
    pub name: &'static str,
    /// The effect on this child.
    pub text: String,
    /// Whether the deviation was allowed with `--accept`.
    pub accepted: bool,
    /// Whether the deviation is harmless, or most trees have it.
    pub common: bool,
    /// How much attention the deviation gets.
    #[serde(skip)]
    pub(super) weight: Weight,
}

/// A unit that the template cannot express for one of its values.
#[derive(Debug, Serialize)]
pub(crate) struct Misfit {
    /// The unit's file name.
    pub unit: String,
    /// The systemd key whose value differs, or empty if the unit has a different set of lines.
    pub key: &'static str,
    /// The value that differs.
    pub value: String,
}

impl Report {
    /// Builds the report of a rendering.
    pub fn new(rendered: &Rendered) -> Report {
        let Rendered { plan, options, rendering, .. } = rendered;
        let is_native = |path: &str| {
            options.mode == Mode::Native
                || rendering
                    .choices
                    .iter()
                    .any(|choice| choice.path == path && choice.mode == Mode::Native)
        };

        Report {
            tree: plan.tree.id.to_string(),
            mode: options.mode.name(),
            release: options.release.0,
            units: rendering
                .units
                .iter()
                .map(|unit| Unit { name: unit.name.clone(), path: unit.path.clone(), text: None })
                .collect(),
            choices: rendering
                .choices
                .iter()
                .map(|choice| Choice {
                    path: choice.path.clone(),
                    mode: choice.mode.name(),
                    reason: choice.reason.clone(),
                })
                .collect(),
            deviations: occurrences::find(plan, rendering, is_native)
                .into_iter()
                .chain(surroundings::find(plan, options, rendering))
                .map(|found| Deviation {
                    common: found.weight == Weight::Common,
                    weight: found.weight,
                    accepted: options.accepted.contains(&found.deviation),
                    path: found.path,
                    name: found.deviation.name(),
                    text: found.text.to_owned(),
                })
                .collect(),
            misfits: rendered
                .misfits
                .iter()
                .map(|misfit| Misfit {
                    unit: misfit.unit.clone(),
                    key: misfit.key,
                    value: misfit.value.clone(),
                })
                .collect(),
            files: None,
            lists_common: false,
        }
    }

    /// Marks the deviations that `--accept` names.
    pub(super) fn mark_accepted(&mut self, names: &[String]) {
        for deviation in &mut self.deviations {
            deviation.accepted |= names.iter().any(|name| name == deviation.name);
        }
    }

    /// Adds the text of each file to the report.
    pub fn add_texts(&mut self, files: &[File]) {
        for (unit, file) in self.units.iter_mut().zip(files) {
            unit.text = Some(file.text.clone());
        }
    }

    /// Adds the changes to a directory to the report.
    pub fn add_file_changes(&mut self, dir: &Path, steps: &[Step]) {
        let names = |what| {
            let steps = steps.iter().filter(|step| step.what == what);
            steps.map(|step| step.name.clone()).collect::<Vec<_>>()
        };
        let removed = names(What::Removed);
        let drop_ins =
            removed.iter().map(|name| format!("{name}.d")).filter(|name| dir.join(name).is_dir());
        self.files = Some(Files {
            directory: dir.display().to_string(),
            written: false,
            new: names(What::New),
            changed: names(What::Changed),
            same: names(What::Same).len(),
            drop_ins: drop_ins.collect(),
            removed,
        });
    }

    /// Records that the file changes were carried out.
    pub fn mark_written(&mut self) {
        if let Some(files) = &mut self.files {
            files.written = true;
        }
    }

    /// Prints the warnings about the tree, then the report.
    pub fn print(&self, rendered: &Rendered, json: bool) -> Result<(), Failure> {
        for warning in &rendered.warnings {
            print_stderr(warning);
        }
        if !json {
            print_stderr_raw(self.text());
            return Ok(());
        }
        let text = serde_json::to_string_pretty(self).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot write the report: {error}"))
        })?;
        report::print(&(text + "\n"));
        Ok(())
    }

    /// Groups the deviations that have the same name and text, each group with its paths.
    /// The major ones come first.
    fn grouped_deviations(&self) -> Vec<(&Deviation, Vec<&str>)> {
        let mut alike: Vec<(&Deviation, Vec<&str>)> = Vec::new();
        for deviates in self.deviations.iter().filter(|found| self.lists_common || !found.common) {
            let same = |(first, _): &&mut (&Deviation, _)| {
                (first.name, &first.text) == (deviates.name, &deviates.text)
            };
            match alike.iter_mut().find(same) {
                Some((_, paths)) => paths.push(&deviates.path),
                None => alike.push((deviates, vec![&deviates.path])),
            }
        }
        alike.stable_sort_by_key(|(first, _)| (first.weight, occurrences::rank(first.name)));
        alike
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let units = pluralize(self.units.len(), "unit");
        let how =
            if self.mode == Mode::Auto.name() { String::new() } else { format!(", {}", self.mode) };
        let mut out = format!("{}: {units} for systemd {}{how}\n", self.tree, self.release);
        for Choice { path, mode, reason } in &self.choices {
            if self.lists_common || *mode != Mode::Native.name() {
                out += &indented(&format!("{path}: {mode} mode. Reason: {reason}"), 2);
            } else if *path == self.tree {
                out += &indented(&format!("{path}: {mode} mode"), 2);
            }
        }

        for (first, paths) in self.grouped_deviations() {
            let accepted = if first.accepted { ", accepted" } else { "" };
            let head = format!("{}{accepted}: {}", first.name, first.text);
            out += &indented(&head, 2);
            if !surroundings::SELF_CONTAINED.contains(&first.name) {
                out += &indented(&format!("affects: {}", paths.join(", ")), 4);
            }
        }
        if !self.lists_common && self.deviations.iter().any(|found| found.common) {
            out += &format!(
                "  common deviations: see units generate --all-deviations, or {REFERENCE}/unit-deviations.md\n"
            );
        }

        for Misfit { unit, key, value } in &self.misfits {
            let what = if key.is_empty() { value.clone() } else { format!("{key}={value}") };
            out += &indented(
                &format!("{unit}: does not fit the template unit shared by all instances: {what}"),
                2,
            );
        }
        if let Some(files) = self.files.as_ref().filter(|files| files.written) {
            let Files { directory, new, changed, removed, same, drop_ins, .. } = files;
            let [new, changed, removed] = [new, changed, removed].map(Vec::len);
            out += &format!(
                "{directory}: {new} new, {changed} changed, {removed} removed, {same} unchanged\n"
            );
            for name in drop_ins {
                out += &format!("{directory}/{name} was kept: woodward does not remove drop-ins\n");
            }
        }
        out
    }
}
