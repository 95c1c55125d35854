//! `woodward units install`: writes a tree's units to systemd's unit directory and enables them
//! according to the host's presets.

use std::path::{Path, PathBuf};

use woodward_formats::units::manifest::{Step, What};
use woodward_model::util::report::{self, Code, Failure, print_stderr, print_stderr_raw};

use super::change::{Change, Extent};
use super::options::Dropped;
use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::summary::Report;
use super::update::Update;
use crate::operations::wait::{Timeout, WaitMonitor};
use crate::systemd::search_path::shadowed_units;
use crate::systemd::systemctl::Manager;
use crate::systemd::unit_dir::{UnitDir, check_ownership};
use crate::systemd::{Rendered, enablement};

/// Install a tree's units in systemd's unit directory
///
/// The directory is /etc/systemd/system, or ~/.config/systemd/user with --user-scope.
/// The host's presets (systemd.preset(5)) decide whether the tree starts at boot, and
/// `systemctl enable` overrides them. Units that are no longer in the tree are
/// stopped and removed. Without --now, changed units keep running until `units apply`
/// restarts them. The options stay in effect for later installs and applies.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    #[command(flatten)]
    dropped: Dropped,
    /// Also start or update the services, and wait until they are up
    #[arg(long, conflicts_with = "root")]
    now: bool,
    /// Install below this root directory
    #[arg(long, value_name = "ROOT")]
    root: Option<PathBuf>,
    /// Overwrite manually edited units
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Print the report as a JSON object
    #[arg(long)]
    json: bool,
}

/// Runs `woodward units install`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::for_systemd("install the units", &args.timeout);
    let manager = Manager::new(args.asked.scope(), args.root.as_deref());
    let dir = manager.unit_directory()?;
    let mut place = UnitDir::open(&dir)?;

    let update = Update::prepare(&args.asked, &args.dropped, &mut place, true)?;
    let Update { rendered, files, steps, .. } = &update;
    let mut report = Report::new(rendered);
    report.mark_accepted(&update.asked.accept);
    update.check(&manager, args.now)?;
    if args.now {
        update.check_directory(&place)?;
    }
    update.check_permitted(&place)?;
    if let Some(refused) = strict_failure(rendered, update.asked.strict) {
        report.print(rendered, args.json)?;
        return Err(refused);
    }

    let entries =
        files.iter().filter(|file| enablement::is_entry(&file.text)).map(|file| file.name.as_str());
    let (templates, entries): (Vec<&str>, Vec<&str>) =
        entries.partition(|name| name.contains("@."));
    let tree = &rendered.plan.tree.id;
    check_name_conflicts(rendered, args.root.as_deref(), &dir, steps)?;
    check_ownership(&dir, steps, args.force)?;
    report.add_file_changes(&dir, steps);

    let extent = if args.now { Extent::StoppedServices } else { Extent::FilesOnly };
    let mut change =
        if manager.is_running() { Some(Change::predict(update.request(extent))?) } else { None };
    let plan = match &change {
        Some(change) if change.affects_running_tree() => Some(change.format(false)?),
        _ => None,
    };

    let ends = units_to_disable(&place, steps);
    let after = place.manifest().clone().with(tree, &rendered.options, files);
    let fresh: Vec<&str> = entries.iter().copied().filter(|name| is_new(steps, name)).collect();
    let unset: Vec<String> =
        after.unset(tree).filter(|name| !fresh.contains(&name.as_str())).cloned().collect();
    let both = fresh.iter().map(|name| (*name).to_owned()).chain(unset.clone()).collect();
    let after = after.with_unset(tree, both);
    place.apply_steps(tree, after, files, steps, || {
        if let Some(change) = &mut change {
            change.begin(&wait)?;
        }
        manager.disable(ends.iter().copied())
    })?;
    report.mark_written();
    update.link_children(&manager);
    preset(&manager, &[], &fresh)?;
    // A unit that an operator has enabled since the interrupted install stays enabled.
    preset(
        &manager,
        &["--preset-mode=enable-only"],
        &unset.iter().map(String::as_str).collect::<Vec<_>>(),
    )?;
    place.save_manifest(place.manifest().clone().with_unset(tree, Vec::new()))?;

    if !args.json {
        report.print(rendered, false)?;
    }
    match plan {
        Some(plan) if args.now => print_stderr_raw(plan),
        Some(_) => print_stderr(
            "the running services are not updated yet; run woodward units apply, or add --now",
        ),
        None => {}
    }

    let started = match &mut change {
        Some(change) => change.finish(&wait),
        None => Ok(()),
    };
    // The JSON report follows the start, because it goes to standard output, and a closed pipe ends
    // the program.
    if args.json {
        report.print(rendered, true)?;
    }
    started?;
    if !args.json {
        report::print(&format_unit_states(&manager, &entries));
        for template in &templates {
            let instance = template.replace("@.", "@INSTANCE.");
            report::print(&format!(
                "{template} is a template; run systemctl enable --now {instance}\n"
            ));
        }
    }
    Ok(Code::Done)
}

/// Fails if a new unit would shadow another unit of the same name, usually one from a package. That
/// unit would be ignored, and its process would be mistaken for a service of the tree.
pub(crate) fn check_name_conflicts(
    rendered: &Rendered,
    root: Option<&Path>,
    dir: &Path,
    steps: &[Step],
) -> Result<(), Failure> {
    let new = steps.iter().filter(|step| step.what == What::New).map(|step| step.name.as_str());
    let tree = &rendered.plan.tree.id;
    let taken =
        shadowed_units(rendered.options.scope, root.unwrap_or(Path::new("/")), dir, tree, new);
    if taken.is_empty() {
        return Ok(());
    }
    let one = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        format!("cannot install {name}: a unit with this name already exists at {}", path.display())
    };
    let hint =
        format!("nothing was written; use --prefix NAME- to name the units NAME-{tree} and so on");
    let lines: Vec<String> = taken.iter().map(one).collect();
    Err(Failure::new(Code::Failed, lines.join("\n")).hint(hint))
}

/// Returns the removed units that start a tree at boot. They must be disabled, or their links would
/// remain.
pub(crate) fn units_to_disable<'s>(place: &UnitDir, steps: &'s [Step]) -> Vec<&'s str> {
    let going =
        steps.iter().filter(|step| step.what == What::Removed).map(|step| step.name.as_str());
    going.filter(|name| place.is_entry(name)).collect()
}

/// Applies the host's presets to these units. `how` holds extra flags for `systemctl preset`.
fn preset(manager: &Manager, how: &[&str], units: &[&str]) -> Result<(), Failure> {
    let no_reload: &[&str] = if manager.is_running() { &["--no-reload"] } else { &[] };
    let words = [&["preset"], how, no_reload].concat();
    if units.is_empty() {
        Ok(())
    } else {
        manager.systemctl(&words, units.iter().copied()).map(drop)
    }
}

fn is_new(steps: &[Step], name: &str) -> bool {
    steps.iter().any(|step| step.name == name && step.what == What::New)
}

/// Formats one line per unit, stating whether it is enabled and running.
fn format_unit_states(manager: &Manager, entries: &[&str]) -> String {
    let mut out = String::new();
    for unit in entries {
        // Both `is-enabled` and `is-active` answer "no" with a nonzero exit status.
        let enabled = manager.systemctl(&["is-enabled"], [*unit]).is_ok();
        let enabled =
            if enabled { "enabled" } else { "not enabled; use systemctl enable or a preset" };
        let active = manager.is_running() && manager.systemctl(&["is-active"], [*unit]).is_ok();
        out += &format!("{unit}: {enabled}{}\n", if active { "; running" } else { "" });
    }
    out
}
