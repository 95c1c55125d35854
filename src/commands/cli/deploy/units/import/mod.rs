//! `woodward units import`: converts existing units to a tree, and reports how they behave and what
//! was not carried over.

mod host;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use woodward_formats::units::read::import::{self, Imported, UNWRITTEN};
use woodward_model::tree::{self, Files};
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::{self, Code, Failure, print_stderr_raw};

use crate::cli::develop::import::{Obstacles, write_tree};
use crate::systemd::search_path::UnitSelection;

/// Convert existing systemd units to a tree
///
/// Settings without an equivalent are listed in the report and as comments in the
/// tree. The exit status is 0 only if there are none, and no enabled service waits
/// for one that does not start.
#[derive(clap::Args)]
pub(crate) struct Args {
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
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let mut graph = args.named.read()?;
    graph.host = host::read(args.named.scope(), graph.release);
    let manager = host::manager(args.named.scope(), &graph.host);
    let Some(imported) = import::import_from(&graph, &manager, args.id.as_deref()) else {
        let templates = import::templates(&graph);
        if let Some(first) = templates.first() {
            let message = format!(
                "cannot import the units: no instance of {} was given or found",
                templates.join(", ")
            );
            let hint = format!(
                "name an instance: woodward units import {}",
                first.replacen('@', "@NAME", 1)
            );
            return Err(Failure::new(Code::Config, message).hint(hint));
        }
        return Err(Failure::new(
            Code::Config,
            "cannot import the units: none of them is a service",
        )
        .hint("name a service, or a target that wants services"));
    };

    let obstacles = validate_tree(&imported)?;
    match &args.output {
        Some(path) => write_tree(path, &imported.text).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot write {}: {error}", path.display()))
        })?,
        None => report::print(&imported.text),
    }

    print_stderr_raw(format_args!("{}", format_report(&imported)));
    let summary = match imported.left.len() {
        0 => "every line was carried over".to_owned(),
        1 => "1 line was not carried over".to_owned(),
        n => format!("{n} lines were not carried over"),
    };
    Ok(obstacles.finish_report(&summary, imported.left.is_empty()))
}

/// Validates the generated tree, so that an invalid one is never written. Placeholders for commands
/// that the operator must write are allowed.
fn validate_tree(imported: &Imported) -> Result<Obstacles, Failure> {
    let text =
        imported.text.replace(&format!("command = {UNWRITTEN}"), "command = [\"/bin/true\"]");
    let file = Path::new("tree.toml");
    let options =
        tree::Options { files: Files::of(file, &text), ..tree::Options::of_this_process() };

    match tree::load(file, &options) {
        Ok((plan, diagnostics)) => Ok(Obstacles::find(&plan, &diagnostics)),
        Err(diagnostics) => {
            let first =
                diagnostics.into_iter().find(|diagnostic| diagnostic.severity == Severity::Error);
            let why = match first {
                Some(error) if imported.has_copied_values => error.message,
                Some(error) => format!("{error}\n{text}"),
                None => String::new(),
            };
            Err(Failure::new(Code::Failed, format!("cannot import the units: {why}")))
        }
    }
}

/// Formats the differences between the units and the tree. A note that applies to several units
/// appears once.
fn format_report(imported: &Imported) -> String {
    let mut out = String::new();
    for found in imported.found.iter().filter(|found| !found.exact) {
        let units = found.units.join(", ");
        out += &format!(
            "{} (approximately): {units}\n  {}\n",
            found.strategy,
            found.text.replace('\n', "\n  ")
        );
    }

    let mut units_by_note: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (unit, text) in &imported.remarks {
        units_by_note.entry(text).or_default().push(unit);
    }
    for (_, text) in &imported.remarks {
        if let Some(mut units) = units_by_note.remove(text.as_str()) {
            units.dedup();
            out += &format!("{}: note: {text}\n", units.join(", "));
        }
    }

    for left in &imported.left {
        let place = left.place.as_ref();
        let place =
            place.map_or(left.unit.clone(), |p| format!("{}:{}:{}", p.file, p.line, p.column));
        out += &format!("{place}: left: {}={}: {}\n", left.key, left.value, left.why);
    }

    let unwritten = imported.text.matches(&format!("command = {UNWRITTEN}")).count();
    if unwritten > 0 {
        out +=
            &format!("{unwritten} command(s) must be written manually before the tree can start\n");
    }
    out
}
