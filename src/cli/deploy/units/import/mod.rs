//! `woodward units import`: converts existing units to a tree, and reports how they behave and what was not
//! carried over.

mod host;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::lint;
use crate::cli::develop::import::write_atomically;
use crate::plan::Plan;
use crate::safe_path;
use crate::tools::systemd::search_path::UnitSelection;
use crate::tree::service::environment_file;
use crate::tree::{self, Files};
use crate::units::read::import::{self, Imported, UNWRITTEN};
use crate::util::diagnostic::Severity;
use crate::util::report::{self, Code, Failure, print_stderr_raw};
use crate::util::values::encoding;

/// Convert existing systemd units to a tree
///
/// Reports the restart strategy that the units implement and their pitfalls.
/// Settings without an equivalent are listed in the report and as comments in the
/// tree. The exit status is 0 only if there are none.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: UnitSelection,
    /// Tree file to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Id of the tree [default: the units' common prefix, or UNIT-units]
    #[arg(long, value_name = "ID")]
    id: Option<String>,
}

/// Runs `woodward units import`.
pub fn run(args: &Args) -> Result<Code, Failure> {
    let mut graph = args.named.read()?;
    graph.host = host::read(args.named.scope());
    let Some(imported) = import::import(&graph, args.id.as_deref()) else {
        let templates = import::templates(&graph);
        if let Some(first) = templates.first() {
            let message = format!(
                "cannot import the units: no instance of {} was given or found",
                templates.join(", ")
            );
            let hint = format!("name an instance: woodward units import {}", first.replacen('@', "@NAME", 1));
            return Err(Failure::new(Code::Config, message).hint(hint));
        }
        return Err(Failure::new(Code::Config, "cannot import the units: none of them is a service")
            .hint("name a service, or a target that wants services"));
    };
    let doubts = validate_tree(&imported.text)?;
    match &args.output {
        Some(path) => write_atomically(path, &imported.text, 0o644).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot write {}: {error}", path.display()))
        })?,
        None => report::print(&imported.text),
    }
    print_stderr_raw(format_args!("{doubts}{}", format_report(&imported)));
    Ok(if imported.left.is_empty() { Code::Done } else { Code::Failed })
}

/// Validates the generated tree, so that an invalid one is never written. Placeholders for commands that the
/// operator must write are allowed. Returns notes on environment file lines that woodward may read
/// differently from systemd.
fn validate_tree(text: &str) -> Result<String, Failure> {
    let unwritten = format!("command = {UNWRITTEN}");
    let text = text.replace(&unwritten, "command = [\"/bin/true\"]");
    let failed = |why: String| Failure::new(Code::Failed, format!("cannot import the units: {why}"));
    let file = Path::new("tree.toml");
    let options = tree::Options { files: Files::of(file, &text), ..tree::Options::of_this_process() };
    match tree::load(file, &options) {
        Ok((plan, _)) => Ok(environment_notes(&plan)),
        Err(diagnostics) => {
            let first = diagnostics.into_iter().find(|diagnostic| diagnostic.severity == Severity::Error);
            Err(failed(format!(
                "{}\n{text}",
                first.map(|diagnostic| diagnostic.to_string()).unwrap_or_default()
            )))
        }
    }
}

/// Returns a note for each ambiguity in the environment files of a tree.
fn environment_notes(plan: &Plan) -> String {
    let files = plan.workers.iter().flat_map(|worker| &worker.environment_files);
    let mut notes = String::new();

    for path in files.map(|file| &file.path).collect::<BTreeSet<_>>() {
        let bytes = safe_path::read(path).unwrap_or_default();
        // Variables that are separated by NUL bytes have no ambiguous syntax.
        let Some(text) = encoding::decode(&bytes).ok().filter(|text| !text.contains('\0')) else { continue };
        for warning in environment_file::parse(&text).warnings(&path.display().to_string()) {
            notes += &format!("note: {warning}\n");
        }
    }
    notes
}

/// Formats the import report.
fn format_report(imported: &Imported) -> String {
    let mut out = String::new();
    for found in &imported.found {
        let units = found.units.join(", ");
        let exact = if found.exact { "" } else { " (approximately)" };
        out += &format!("{}{exact}: {units}\n  {}\n", found.strategy, found.text.replace('\n', "\n  "));
    }

    for finding in &imported.pitfalls {
        out += &format!("{finding}\n");
    }
    for (unit, text) in &imported.remarks {
        out += &format!("{unit}: note: {text}\n");
    }
    for left in &imported.left {
        let place = left.place.as_ref();
        let place = place.map_or(left.unit.clone(), |p| format!("{}:{}:{}", p.file, p.line, p.column));
        out += &format!("{place}: left: {}={}: {}\n", left.key, left.value, left.why);
    }

    let unwritten = imported.text.matches(&format!("command = {UNWRITTEN}")).count();
    if unwritten > 0 {
        out += &format!("{unwritten} command(s) must be written manually before the tree can start\n");
    }

    let left = match imported.left.len() {
        0 => "everything was carried over".to_owned(),
        1 => "1 line was not carried over".to_owned(),
        n => format!("{n} lines were not carried over"),
    };
    out + &format!("{left}; pitfalls: {}\n", lint::summary(&imported.pitfalls))
}
