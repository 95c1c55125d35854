//! `woodward units check`: checks that a directory contains a tree's current units and no stale
//! ones.

use std::path::{Path, PathBuf};

use woodward_formats::units::manifest::{self, File, Step, What};
use woodward_formats::units::private_environment;
use woodward_model::util::report::{self, Code, Failure};

use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::summary::Report;
use crate::systemd::Rendered;
use crate::systemd::unit_dir::{UnitDir, describe_conflict};

/// Check that a directory's units match a tree
///
/// Lists the files that differ and exits 1 if there are any. Drop-ins and unrelated
/// files are ignored.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    /// Directory of the units
    #[arg(short, long, value_name = "DIR")]
    output: PathBuf,
    /// Print the report as a JSON object
    #[arg(long)]
    json: bool,
}

/// Runs `woodward units check`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let rendered = args.asked.render_for_comparison(&args.output)?;
    let report = Report::new(&rendered);
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        report.print(&rendered, args.json)?;
        return Err(refused);
    }
    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    check(&rendered, &files, &args.output, report, args.json)
}

/// Prints one line for each file that differs, and returns the exit code.
pub(crate) fn check(
    rendered: &Rendered,
    files: &[File],
    dir: &Path,
    mut report: Report,
    json: bool,
) -> Result<Code, Failure> {
    let place = UnitDir::open_read_only(dir)?;
    let tree = &rendered.plan.tree.id;
    let steps = place.steps(tree, files)?;
    let listed = place.manifest().clone().with(tree, &rendered.options, files) == *place.manifest();
    report.add_file_changes(dir, &steps);
    if json {
        report.print(rendered, json)?;
    } else {
        report::print(&format_differences(dir, &steps, listed));
    }
    let same = listed && steps.iter().all(|step| step.what == What::Same);
    Ok(if same { Code::Done } else { Code::Failed })
}

fn format_differences(dir: &Path, steps: &[Step], listed: bool) -> String {
    let mut out = String::new();
    for step in steps.iter().filter(|step| step.what != What::Same) {
        let what = match step.what {
            What::New => "missing",
            What::Changed => "differs",
            What::Removed => "it is no longer in the tree",
            What::Same => continue,
        };
        let whose =
            step.hands_off.as_ref().map(|hands_off| format!("; {}", describe_conflict(hands_off)));
        out +=
            &format!("{}: {what}{}\n", dir.join(&step.name).display(), whose.unwrap_or_default());
    }
    let different = out.lines().count();
    let is_unit = |step: &&Step| !private_environment::is_file(&step.name);
    let units = steps.iter().filter(is_unit).filter(|step| step.what != What::Removed).count();
    let plural = if units == 1 { "" } else { "s" };
    match (different, listed) {
        (0, true) => out += &format!("{}: {units} unit{plural}, up to date\n", dir.display()),
        (0, false) => out += &format!("{}: out of date\n", dir.join(manifest::FILE).display()),
        _ => {
            out += &format!(
                "{different} unit file(s) differ from the tree; run woodward units diff for details\n"
            )
        }
    }
    out
}
