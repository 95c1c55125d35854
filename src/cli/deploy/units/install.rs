//! `woodward units install`: writes a tree's units to systemd's unit directory and enables them according to
//! the host's presets.

use std::path::{Path, PathBuf};

use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::startup;
use super::summary::Report;
use crate::tools::systemd::Rendered;
use crate::tools::systemd::search_path::shadowed_units;
use crate::tools::systemd::systemctl::{Manager, unit_patterns};
use crate::tools::systemd::unit_dir::{UnitDir, check_ownership};
use crate::ui::wait::{Timeout, WaitMonitor};
use crate::units::manifest::{self, File, Step, What};
use crate::units::{Section, Unit};
use crate::util::report::{self, Code, Failure};

/// Install a tree's units in systemd's unit directory
///
/// The directory is /etc/systemd/system, or ~/.config/systemd/user with --user-scope.
/// The host's presets (systemd.preset(5)) decide whether the tree starts at boot, and
/// `systemctl enable` overrides them. Units that are no longer in the tree are
/// stopped and removed. Changed units keep running until they are restarted.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    /// Also start the tree, and wait until its services are up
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
pub fn run(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::for_systemd("install the units", &args.timeout);
    let manager = Manager::new(args.asked.scope(), args.root.as_deref());
    let dir = manager.unit_directory()?;
    let rendered = args.asked.render_as_installed(&dir)?;
    let mut report = Report::new(&rendered);
    if args.now && !manager.is_running() {
        let failure =
            Failure::new(Code::Failed, format!("cannot start {}: systemd is not running", report.tree));
        return Err(failure.hint("nothing was written; omit --now to only install the units"));
    }
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        report.print(&rendered, args.json)?;
        return Err(refused);
    }
    let entries = rendered
        .rendering
        .units
        .iter()
        .filter(|unit| has_install_section(unit))
        .map(|unit| unit.name.as_str());
    let (templates, entries): (Vec<&str>, Vec<&str>) = entries.partition(|name| name.contains("@."));
    if let Some(template) = templates.first().filter(|_| args.now) {
        let failure = Failure::usage(format!("cannot start {template}: it is a template"));
        let instance = template.replace("@.", "@INSTANCE.");
        return Err(
            failure.hint(format!("nothing was written; omit --now, then run systemctl start {instance}"))
        );
    }
    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    let tree = &rendered.plan.tree.id;
    let mut place = UnitDir::open(&dir)?;
    let steps = place.steps(tree, &files)?;
    check_name_conflicts(&rendered, args.root.as_deref(), &dir, &steps)?;
    check_ownership(&dir, &steps, args.force)?;
    report.add_file_changes(&dir, &steps);
    let going = steps.iter().filter(|step| step.what == What::Removed).map(|step| step.name.as_str());
    // Slices are not stopped: a slice has no process of its own, and exists as long as it contains any.
    let going: Vec<&str> = going.filter(|name| !name.ends_with(".slice")).collect();
    let ends = units_to_disable(&place, &steps);
    let after = place.manifest().clone().with(tree, &rendered.options, &files);
    let fresh: Vec<&str> = entries.iter().copied().filter(|name| is_new(&steps, name)).collect();
    let unset: Vec<String> =
        after.unset(tree).filter(|name| !fresh.contains(&name.as_str())).cloned().collect();
    let both = fresh.iter().map(|name| (*name).to_owned()).chain(unset.clone()).collect();
    let after = after.with_unset(tree, both);
    place.apply_steps(tree, after, &files, &steps, || {
        stop_without_dependents(&manager, &going)?;
        manager.disable(ends.iter().copied())
    })?;
    report.mark_written();
    preset(&manager, &[], &fresh)?;
    // A unit that an operator has enabled since the interrupted install stays enabled.
    preset(&manager, &["--preset-mode=enable-only"], &unset.iter().map(String::as_str).collect::<Vec<_>>())?;
    place.save_manifest(place.manifest().clone().with_unset(tree, Vec::new()))?;
    manager.daemon_reload()?;
    if !args.json {
        report.print(&rendered, false)?;
    }
    let started = if args.now { start(&manager, &files, &entries, &wait) } else { Ok(()) };
    // The JSON report follows the start, because it goes to standard output, and a closed pipe ends the program.
    if args.json {
        report.print(&rendered, true)?;
    }
    started?;
    if !args.json {
        report::print(&format_unit_states(&manager, &entries));
        templates.iter().for_each(|template| {
            let instance = template.replace("@.", "@INSTANCE.");
            report::print(&format!("{template} is a template; run systemctl enable --now {instance}\n"));
        });
    }
    Ok(Code::Done)
}

/// Starts the tree, and waits for the services that were not running.
fn start(manager: &Manager, files: &[File], entries: &[&str], wait: &WaitMonitor) -> Result<(), Failure> {
    let names = files.iter().map(|file| file.name.as_str()).filter(|name| !name.contains("@."));
    let before = manager.properties("ActiveState", names)?;
    let down: Vec<&str> =
        before.iter().filter(|unit| unit.get("ActiveState") != "active").map(|unit| unit.get("Id")).collect();
    // The unit of a native tree is active as soon as it has queued the starts of its services.
    manager.systemctl(&["start"], entries.iter().copied())?;
    startup::wait_until_up(manager, &down, wait)
}

/// Fails if a new unit would shadow another unit of the same name, usually one from a package. That unit
/// would be ignored, and its process would be mistaken for a service of the tree.
pub fn check_name_conflicts(
    rendered: &Rendered,
    root: Option<&Path>,
    dir: &Path,
    steps: &[Step],
) -> Result<(), Failure> {
    let new = steps.iter().filter(|step| step.what == What::New).map(|step| step.name.as_str());
    let tree = &rendered.plan.tree.id;
    let taken = shadowed_units(rendered.options.scope, root.unwrap_or(Path::new("/")), dir, tree, new);
    if taken.is_empty() {
        return Ok(());
    }
    let one = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        format!("cannot install {name}: a unit with this name already exists at {}", path.display())
    };
    let hint = format!("nothing was written; use --prefix NAME- to name the units NAME-{tree} and so on");
    let lines: Vec<String> = taken.iter().map(one).collect();
    Err(Failure::new(Code::Failed, lines.join("\n")).hint(hint))
}

/// Returns the removed units that have an `[Install]` section. They must be disabled, or their links would
/// remain.
pub fn units_to_disable<'s>(place: &UnitDir, steps: &'s [Step]) -> Vec<&'s str> {
    let going = steps.iter().filter(|step| step.what == What::Removed).map(|step| step.name.as_str());
    going.filter(|name| place.has_install_section(name)).collect()
}

/// Applies the host's presets to these units. `how` holds extra flags for `systemctl preset`.
fn preset(manager: &Manager, how: &[&str], units: &[&str]) -> Result<(), Failure> {
    let no_reload: &[&str] = if manager.is_running() { &["--no-reload"] } else { &[] };
    let words = [&["preset"], how, no_reload].concat();
    if units.is_empty() { Ok(()) } else { manager.systemctl(&words, units.iter().copied()).map(drop) }
}

/// Returns whether the unit can be enabled to start at boot. Such a unit starts all the others.
fn has_install_section(unit: &Unit) -> bool {
    unit.lines.iter().any(|line| line.section == Section::Install)
}

fn is_new(steps: &[Step], name: &str) -> bool {
    steps.iter().any(|step| step.name == name && step.what == What::New)
}

/// Stops removed units by their own rules, without propagating the stop to other units.
fn stop_without_dependents(manager: &Manager, units: &[&str]) -> Result<(), Failure> {
    if units.is_empty() || !manager.is_running() {
        return Ok(());
    }
    let units = unit_patterns(units);
    manager.systemctl(&["stop", "--job-mode=ignore-dependencies"], units.iter().map(String::as_str)).map(drop)
}

/// Formats one line per unit, stating whether it is enabled and running.
fn format_unit_states(manager: &Manager, entries: &[&str]) -> String {
    let mut out = String::new();
    for unit in entries {
        // Both `is-enabled` and `is-active` answer "no" with a nonzero exit status.
        let enabled = manager.systemctl(&["is-enabled"], [*unit]).is_ok();
        let enabled = if enabled { "enabled" } else { "not enabled; use systemctl enable or a preset" };
        let active = manager.is_running() && manager.systemctl(&["is-active"], [*unit]).is_ok();
        out += &format!("{unit}: {enabled}{}\n", if active { "; running" } else { "" });
    }
    out
}
