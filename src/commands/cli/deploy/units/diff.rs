//! `woodward units diff`: shows what `units generate` would change in a directory, as a unified
//! diff.

use std::path::{Path, PathBuf};

use woodward_formats::units::manifest::{self, File, Step, What};
use woodward_formats::units::private_environment;
use woodward_model::util::report::{self, Code, Failure};

use super::render_args::RenderArgs;
use crate::systemd::unit_dir::{UnitDir, describe_conflict};
use crate::ui::diff::hunks;
use crate::ui::style::Style;

/// Show what generating units would change in a directory
///
/// Prints a unified diff and, like diff, exits 1 if there are differences.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    /// Directory of the units
    #[arg(short, long, value_name = "DIR")]
    output: PathBuf,
}

/// Runs `woodward units diff`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let rendered = args.asked.render_for_comparison(&args.output)?;
    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    let place = UnitDir::open_read_only(&args.output)?;
    let steps = place.steps(&rendered.plan.tree.id, &files)?;
    let style = Style::for_stdout();
    let mut out = String::new();
    for step in steps.iter().filter(|step| step.what != What::Same) {
        let file = files.iter().find(|file| file.name == step.name);
        out += &diff_file(place.dir(), step, &place.read_text(&step.name), file, style);
    }
    report::print(&out);
    Ok(if out.is_empty() { Code::Done } else { Code::Failed })
}

/// Returns the diff between the `current` text of a file and the generated one.
fn diff_file(dir: &Path, step: &Step, current: &str, file: Option<&File>, style: Style) -> String {
    let path = dir.join(&step.name).display().to_string();
    let mut out = String::new();
    if let Some(hands_off) = &step.hands_off {
        out += &format!("# {path}: {}\n", describe_conflict(hands_off));
    }
    let wanted = file.map(|file| file.text.as_str()).unwrap_or_default();
    if current == wanted {
        let mode = file.map(|file| file.mode).unwrap_or_default();
        return out + &format!("# {path}: permissions become {mode:04o}\n");
    }
    if private_environment::is_file(&step.name) {
        return out + &format!("# {path}: the private variables differ\n");
    }
    let from = if step.what == What::New { "/dev/null" } else { &path };
    let to = if step.what == What::Removed { "/dev/null" } else { &path };
    out += &format!("--- {from}\n+++ {to}\n");
    out += &hunks(&without_hash(current), &without_hash(wanted), style);
    out
}

/// Removes the `Hash=` line, which changes with any other line and would only clutter the diff.
fn without_hash(text: &str) -> String {
    text.lines().filter(|line| !line.starts_with("Hash=")).map(|line| format!("{line}\n")).collect()
}
