//! `woodward units lint`: reports mistakes in units, including those that systemd accepts.

mod verify;

use serde::Serialize;
use woodward_formats::units::read::lint::{self, Finding, Level};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::pluralize;

use crate::systemd::search_path::UnitSelection;
use crate::ui::style::indented;

/// Check systemd units for common mistakes
///
/// Each finding has a name, a location, its effect and a fix. An error means that
/// systemd ignores or rejects something. A warning means that a service stays down
/// or something is lost. A note means that the unit works, but not as it appears to.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    named: UnitSelection,
    /// Treat warnings as errors (exit 78)
    #[arg(long)]
    strict: bool,
    /// Ignore these pitfalls, by name
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_pitfall)]
    accept: Vec<&'static str>,
    /// Print the findings as a JSON array
    #[arg(long)]
    json: bool,
    /// List and describe all pitfalls
    #[arg(long)]
    pitfalls: bool,
}

/// One finding in the `--json` output.
#[derive(Serialize)]
struct Row<'f> {
    unit: &'f str,
    name: &'static str,
    severity: String,
    file: Option<&'f str>,
    line: Option<u32>,
    column: Option<u32>,
    message: &'f str,
    hint: Option<&'f str>,
    text: Option<String>,
}

/// Runs `woodward units lint`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    if args.pitfalls {
        report::print(&format_pitfalls());
        return Ok(Code::Done);
    }

    let graph = args.named.read()?;
    let mut found = lint::lint(&graph);
    found.extend(verify::verify(&graph, args.named.scope(), &found));
    lint::sort(&graph, &mut found);
    found.retain(|finding| !args.accept.contains(&finding.pitfall.name));

    if args.json {
        let text = serde_json::to_string_pretty(&found.iter().map(row).collect::<Vec<_>>())
            .map_err(|error| {
                Failure::new(Code::Failed, format!("cannot write the findings: {error}"))
            })?;
        report::print(&(text + "\n"));
    } else {
        let units = graph.units.iter().filter(|unit| unit.asked).count();
        let text: String = found.iter().map(|finding| format!("{finding}\n")).collect();
        report::print(&format!("{text}{}: {}\n", pluralize(units, "unit"), summary(&found)));
    }

    let worst = found.iter().map(|finding| finding.pitfall.level).min();
    let bad = match worst {
        Some(Level::Error) => true,
        Some(Level::Warning) => args.strict,
        _ => false,
    };
    Ok(if bad { Code::Config } else { Code::Done })
}

/// Counts the findings by level, as in `1 error, 2 warnings`.
pub(crate) fn summary(found: &[Finding]) -> String {
    let levels = [Level::Error, Level::Warning, Level::Note].map(|level| {
        let n = found.iter().filter(|finding| finding.pitfall.level == level).count();
        (n > 0).then(|| format!("{n} {level}{}", if n == 1 { "" } else { "s" }))
    });
    let levels: Vec<String> = levels.into_iter().flatten().collect();
    if levels.is_empty() { "nothing found".to_owned() } else { levels.join(", ") }
}

fn row(finding: &Finding) -> Row<'_> {
    let place = finding.said.place.as_ref();
    Row {
        unit: &finding.unit,
        name: finding.pitfall.name,
        severity: finding.pitfall.level.to_string(),
        file: place.map(|place| &*place.file),
        line: place.map(|place| place.line),
        column: place.map(|place| place.column),
        message: &finding.said.message,
        hint: finding.said.hint.as_deref(),
        text: finding
            .said
            .excerpt
            .as_ref()
            .map(|(line, _)| woodward_model::util::secrets::hide_in_place(line)),
    }
}

fn format_pitfalls() -> String {
    let one = |pitfall: &lint::Pitfall| {
        format!("{} ({})\n{}", pitfall.name, pitfall.level, indented(pitfall.means, 4))
    };
    lint::all().map(one).collect()
}

fn parse_pitfall(text: &str) -> Result<&'static str, String> {
    let names = || {
        format!(
            "expected one of {}",
            lint::all().map(|pitfall| pitfall.name).collect::<Vec<_>>().join(", ")
        )
    };
    lint::all().map(|pitfall| pitfall.name).find(|name| *name == text).ok_or_else(names)
}
