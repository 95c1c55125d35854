//! `woodward units generate`: writes a tree's units to a directory or to standard output.

use std::path::PathBuf;

use woodward_formats::units::manifest::{self, File};
use woodward_formats::units::private_environment;
use woodward_model::util::report::{self, Code, Failure};

use super::check;
use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::summary::Report;
use crate::systemd::unit_dir::{UnitDir, check_ownership};

/// Generate systemd units from a tree
///
/// Differences in behavior (deviations) are listed by name on standard error.
/// Manually written or edited files and drop-ins are left unchanged. Units that are
/// no longer in the tree are removed. The tree keeps the mode that it has in DIR.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) asked: RenderArgs,
    /// Directory for the units [default: standard output]
    #[arg(short, long, value_name = "DIR")]
    pub(super) output: Option<PathBuf>,
    /// Export ordinary units that you maintain yourself
    ///
    /// They use only systemd's own restart rules, and need woodward only for some probes.
    #[arg(long, conflicts_with_all = ["mode", "template", "check"])]
    plain: bool,
    /// Print the units without writing them
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Write nothing; exit 1 if DIR is out of date
    #[arg(long, requires = "output", conflicts_with = "dry_run")]
    check: bool,
    /// Overwrite manually edited units
    #[arg(long)]
    pub(super) force: bool,
    /// Also list the harmless and common deviations
    #[arg(long)]
    pub(super) all_deviations: bool,
    /// Print the report as a JSON object
    #[arg(long)]
    pub(super) json: bool,
}

impl Args {
    /// Fails if the units would be printed without the private environment files that they need.
    pub(super) fn check_destination(&self, files: &[File]) -> Result<(), Failure> {
        if self.output.is_some() || self.dry_run {
            return Ok(());
        }
        let Some(file) = files.iter().find(|file| private_environment::is_file(&file.name)) else {
            return Ok(());
        };

        let error = format!(
            "cannot print the units: values from --env or ${{env.NAME}} go into the private file {}",
            file.name
        );
        Err(Failure::usage(error).hint(
            "add -o DIR to write all files, or --dry-run to see the units without the values",
        ))
    }
}

/// Runs `woodward units generate`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    if args.plain {
        return super::plain::run(args);
    }

    let rendered = match &args.output {
        Some(dir) => args.asked.render_as_installed(&UnitDir::open_read_only(dir)?)?,
        None => args.asked.render()?,
    };
    let mut report = Report::new(&rendered);
    report.mark_accepted(&args.asked.accept);
    report.lists_common = args.all_deviations || args.asked.strict;
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        report.print(&rendered, args.json)?;
        return Err(refused);
    }

    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    args.check_destination(&files)?;
    let destination = if args.dry_run { None } else { args.output.as_ref() };
    let Some(dir) = destination else {
        if args.json {
            report.add_texts(&files);
        }
        report.print(&rendered, args.json)?;
        if !args.json {
            report::print(&manifest::together(&files));
        }
        return Ok(Code::Done);
    };

    if args.check {
        return check::check(&rendered, &files, dir, report, args.json);
    }

    let mut place = UnitDir::open(dir)?;
    let steps = place.steps(&rendered.plan.tree.id, &files)?;
    report.add_file_changes(dir, &steps);
    let agreed = check_ownership(dir, &steps, args.force);
    if agreed.is_ok() {
        let tree = &rendered.plan.tree.id;
        let after = place.manifest().clone().with(tree, &rendered.options, &files);
        place.apply_steps(tree, after, &files, &steps, || Ok(()))?;
        report.mark_written();
    }

    report.print(&rendered, args.json)?;
    agreed.map(|()| Code::Done)
}
