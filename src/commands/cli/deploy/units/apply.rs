//! `woodward units apply`: updates a tree's installed units and restarts as few of them as
//! possible. [`super::change`] has the steps.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use woodward_model::util::report::{self, Code, Failure, print_stderr};

use super::change::{Change, Extent};
use super::install::{check_name_conflicts, units_to_disable};
use super::options::Dropped;
use super::render_args::{RenderArgs, strict_failure};
use super::summary::Report;
use super::update::Update;
use crate::operations::wait::{Timeout, WaitMonitor};
use crate::systemd::systemctl::Manager;
use crate::systemd::unit_dir::{UnitDir, check_ownership};

/// Make the installed and running units match a tree
///
/// Prints the plan, then carries it out. Only units whose change requires a restart
/// are restarted, along with the units that systemd restarts with them. Stopped
/// units stay stopped. In a supervised unit, the daemon applies the tree file as a
/// new revision. Fails if a service does not come up, and retries that service when
/// it is repeated. The options of the installation stay in effect.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    #[command(flatten)]
    dropped: Dropped,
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
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::for_systemd("apply the units", &args.timeout);
    let manager = Manager::new(args.asked.scope(), None);
    let dir = args.output.clone().map_or_else(|| manager.unit_directory(), Ok)?;
    let mut place =
        if args.dry_run { UnitDir::open_read_only(&dir)? } else { UnitDir::open(&dir)? };

    let update = Update::prepare(&args.asked, &args.dropped, &mut place, false)?;
    let Update { rendered, files, steps, .. } = &update;
    for warning in &rendered.warnings {
        print_stderr(warning);
    }
    if let Some(refused) = strict_failure(rendered, update.asked.strict) {
        Report::new(rendered).print(rendered, false)?;
        return Err(refused);
    }
    if !manager.is_running() && !args.now {
        print_stderr("warning: systemd is not running, so only the files are considered");
    }
    update.check(&manager, args.now && !args.dry_run)?;
    update.check_id(&place)?;
    update.check_directory(&place)?;
    if !args.dry_run {
        update.check_permitted(&place)?;
    }
    update.warn_about_drop_ins(&place);
    // A first apply takes the place of the installation, which would have reported the deviations.
    if !place.manifest().trees.contains_key(&*rendered.plan.tree.id) {
        print_stderr(Report::new(rendered).text().trim_end());
    }

    let extent = if args.now { Extent::StoppedTree } else { Extent::Running };
    let mut change = Change::predict(update.request(extent))?;
    let plan = change.format(args.json)?;
    let is_plan_printed = if args.dry_run {
        report::print(&plan);
        true
    } else {
        print_plan(&plan)
    };

    check_name_conflicts(rendered, None, &dir, steps)?;
    check_ownership(&dir, steps, args.force)?;
    if args.dry_run {
        return Ok(Code::Done);
    }

    // Units in a directory given with `--output` were never enabled, so there is nothing to
    // disable.
    let renamed = if args.output.is_none() { units_to_disable(&place, steps) } else { Vec::new() };
    let was_enabled =
        renamed.iter().any(|unit| manager.systemctl(&["is-enabled"], [*unit]).is_ok());

    let tree = &rendered.plan.tree.id;
    let after = place.manifest().clone().with(tree, &rendered.options, files);
    place.apply_steps(tree, after, files, steps, || {
        change.begin(&wait)?;
        manager.disable(renamed.iter().copied())
    })?;
    if args.output.is_none() {
        update.link_children(&manager);
    }
    if was_enabled && !update.root().contains("@.") {
        manager.systemctl(&["enable"], [update.root()])?;
    }

    change.finish(&wait)?;
    Ok(if is_plan_printed { Code::Done } else { Code::Failed })
}

/// Prints the plan. A closed pipe (`| head -1`) is ignored, so that the apply still runs. Returns
/// `false` after any other write error.
pub(super) fn print_plan(text: &str) -> bool {
    let mut out = std::io::stdout().lock();
    match out.write_all(report::for_stdout(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_stderr(format_args!("cannot write to standard output: {error}"));
            false
        }
        _ => true,
    }
}
