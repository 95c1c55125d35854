//! `woodward units apply`: updates a tree's installed units and restarts as few of them as possible.
//! [`super::change`] has the steps.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use super::change::Change;
use super::install::{check_name_conflicts, units_to_disable};
use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::summary::Report;
use crate::tools::systemd::systemctl::Manager;
use crate::tools::systemd::unit_dir::{UnitDir, check_ownership};
use crate::ui::wait::{Timeout, WaitMonitor};
use crate::units::manifest;
use crate::util::report::{self, Code, Failure, print_stderr};

/// Update a tree's units and restart those that changed
///
/// Prints the plan, then carries it out. Only units whose change requires a restart
/// are restarted, along with the units that systemd restarts with them. Stopped
/// units stay stopped. In a supervised unit, the daemon applies the tree file as a
/// new revision. Fails if a service does not come up.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    /// Directory of the units [default: systemd's unit directory]
    #[arg(short, long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Show what would happen without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Start the tree if it is stopped
    #[arg(long)]
    now: bool,
    /// Overwrite manually edited units
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Print the changes as a JSON array
    #[arg(long)]
    json: bool,
}

/// Runs `woodward units apply`.
pub fn run(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::for_systemd("apply the units", &args.timeout);
    let manager = Manager::new(args.asked.scope(), None);
    let dir = args.output.clone().map_or_else(|| manager.unit_directory(), Ok)?;
    let rendered = args.asked.render_as_installed(&dir)?;
    rendered.warnings.iter().for_each(print_stderr);
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        Report::new(&rendered).print(&rendered, false)?;
        return Err(refused);
    }
    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    let mut place = if args.dry_run { UnitDir::open_read_only(&dir)? } else { UnitDir::open(&dir)? };
    let steps = place.steps(&rendered.plan.tree.id, &files)?;
    let there = steps.iter().filter(|step| step.what != manifest::What::New);
    let old: Vec<(&str, String)> = there.map(|step| (&*step.name, place.read_text(&step.name))).collect();
    let old: Vec<(&str, &str)> = old.iter().map(|(name, text)| (*name, &**text)).collect();
    let new: Vec<(&str, &str)> = files.iter().map(|file| (&*file.name, &*file.text)).collect();
    let root = files.first().filter(|_| args.now).map(|file| file.name.clone());
    let change = Change::predict(&manager, &old, &new, root)?;
    let told = change.format(&rendered.plan.tree.id, args.json)?;
    let heard = args.dry_run || print_plan(&told);
    if args.dry_run {
        report::print(&told);
    }
    check_name_conflicts(&rendered, None, &dir, &steps)?;
    check_ownership(&dir, &steps, args.force)?;
    if args.dry_run {
        return Ok(Code::Done);
    }
    let tree = &rendered.plan.tree.id;
    let after = place.manifest().clone().with(tree, &rendered.options, &files);
    // Units in a directory given with `--output` were never enabled, so there is nothing to disable.
    let ends = if args.output.is_none() { units_to_disable(&place, &steps) } else { Vec::new() };
    place.apply_steps(tree, after, &files, &steps, || {
        change.begin(&wait)?;
        manager.disable(ends.iter().copied())
    })?;
    change.finish(&wait)?;
    Ok(if heard { Code::Done } else { Code::Failed })
}

/// Prints the plan. A closed pipe (`| head -1`) is ignored, so that the apply still runs. Returns `false`
/// after any other write error.
pub(super) fn print_plan(text: &str) -> bool {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_stderr(format_args!("cannot write to standard output: {error}"));
            false
        }
        _ => true,
    }
}
