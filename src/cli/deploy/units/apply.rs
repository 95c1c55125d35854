//! `woodward units apply`: updates a tree's installed units and restarts as few of them as possible.
//!
//! 1. Predict the effect from the old files, the new files and the active units, and print it. `--dry-run`
//!    stops here.
//! 2. Write the new files under temporary names.
//! 3. Stop the removed units, using their old files and without propagating the stop. Mark the units that
//!    must restart.
//! 4. Rename the files into place and run `daemon-reload`.
//! 5. Enqueue all restarts at once, so that systemd orders them as one transaction and adds the units that
//!    follow through `PartOf=`.
//! 6. Have the daemon of each supervised unit that kept running apply the tree file.
//!
//! systemd stores the restart marks, so an interrupted apply can be finished by the next one without a state
//! file.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use serde::Serialize;

use super::install::{check_name_conflicts, units_to_disable};
use super::render_args::RenderArgs;
use super::render_args::strict_failure;
use super::summary::Report;
use super::supervised::Supervised;
use crate::tools::systemd::Rendered;
use crate::tools::systemd::systemctl::{Manager, unit_patterns};
use crate::tools::systemd::unit_dir::{UnitDir, check_ownership};
use crate::ui::style::{blanks, width};
use crate::ui::wait::{Timeout, WaitMonitor};
use crate::units::forecast::{Because, Fate, Forecast, Model, What, forecast_with_pending};
use crate::units::manifest::{self, File, Step};
use crate::util::report::{self, Code, Failure, print_stderr};

/// Update a tree's units and restart those that changed
///
/// Prints the plan, then carries it out. Only units whose change requires a restart
/// are restarted, along with the units that systemd restarts with them. Stopped
/// units stay stopped. In a supervised unit, the daemon applies the tree file as a
/// new revision.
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

/// The predicted effect on one unit, as a row of the report.
#[derive(Serialize)]
struct ChangeRow {
    unit: String,
    what: &'static str,
    because: String,
}

/// Runs `woodward units apply`.
pub fn run(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::for_systemd("apply the units", &args.timeout);
    let rendered = args.asked.render()?;
    rendered.warnings.iter().for_each(print_stderr);
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        Report::new(&rendered).print(&rendered, false)?;
        return Err(refused);
    }
    let manager = Manager::new(rendered.options.scope, None);
    let dir = args.output.clone().map_or_else(|| manager.unit_directory(), Ok)?;
    let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    let mut place = if args.dry_run { UnitDir::open_read_only(&dir)? } else { UnitDir::open(&dir)? };
    let steps = place.steps(&rendered.plan.tree.id, &files)?;
    let (forecast, running) = predict_changes(args, &rendered, &manager, &place, &files, &steps)?;
    let supervised = Supervised::find(&manager, &files, &running, &rendered.options.source)?;
    let mut deploys = Vec::new();
    for one in &supervised {
        deploys.extend(one.predict()?.map(|summary| (one.unit.as_str(), summary)));
    }
    let told = format_forecast(&rendered.plan.tree.id, &forecast, &deploys, args.json)?;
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
        stop_and_mark(&manager, &forecast)?;
        manager.disable(ends.iter().copied())
    })?;
    if manager.is_running() {
        let done = manager.daemon_reload().and_then(|()| start_and_restart(&manager, &forecast));
        done.map_err(|failure| failure.hint(recovery_hint(&forecast)))?;
    }
    for one in &supervised {
        wait.waiting_for(format!("{} to apply the tree", one.unit));
        one.apply()?;
    }
    Ok(if heard { Code::Done } else { Code::Failed })
}

/// Returns the hint that tells the operator how to finish an apply that systemd did not complete.
fn recovery_hint(forecast: &Forecast) -> String {
    let hint = "the files are installed; run the same command again to finish the pending restarts";
    match forecast.of(What::Start) {
        starts if starts.is_empty() => hint.to_owned(),
        starts => format!("{hint}; to start the stopped units, run systemctl start {}", starts.join(" ")),
    }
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

/// Predicts what writing `files` would do to the active units. Also returns the units that keep running.
fn predict_changes(
    args: &Args,
    rendered: &Rendered,
    manager: &Manager,
    place: &UnitDir,
    files: &[File],
    steps: &[Step],
) -> Result<(Forecast, BTreeSet<String>), Failure> {
    let there: Vec<(&str, String)> = steps
        .iter()
        .filter(|step| step.what != manifest::What::New)
        .map(|step| (step.name.as_str(), place.read_text(&step.name)))
        .collect();
    let names: BTreeSet<&str> =
        there.iter().map(|(name, _)| *name).chain(files.iter().map(|file| file.name.as_str())).collect();
    let UnitStates { active, marked, instances } = query_unit_states(manager, &names)?;
    let old = Model::of(there.iter().map(|(name, text)| (*name, text.as_str())), &instances);
    let new = Model::of(files.iter().map(|file| (file.name.as_str(), file.text.as_str())), &instances);
    let root = rendered.rendering.units.first().map(|unit| unit.name.clone());
    let wanted = root.into_iter().filter(|_| args.now).collect();
    let forecast = forecast_with_pending(&old, &new, &active, &marked, &wanted);
    let interrupted = [forecast.of(What::Stop), forecast.of(What::Restart)].concat();
    let running = active.into_iter().filter(|unit| !interrupted.contains(&unit.as_str())).collect();
    Ok((forecast, running))
}

/// The current state of a tree's units in systemd.
#[derive(Default)]
pub(super) struct UnitStates {
    /// The units that are active, activating or reloading.
    pub active: BTreeSet<String>,
    /// The units that an earlier apply marked for a restart that has not happened yet.
    pub marked: BTreeSet<String>,
    /// The loaded instances of template units.
    pub instances: BTreeSet<String>,
}

/// Queries systemd for the state of the named units, including the instances of any templates.
pub(super) fn query_unit_states(manager: &Manager, names: &BTreeSet<&str>) -> Result<UnitStates, Failure> {
    let UnitStates { active: mut up, mut marked, mut instances } = UnitStates::default();
    if !manager.is_running() {
        print_stderr(format_args!("warning: systemd is not running, so only the files are considered"));
        return Ok(UnitStates::default());
    }
    let names: Vec<&str> = names.iter().copied().collect();
    let patterns = unit_patterns(&names);
    let list = ["list-units", "--all", "--plain", "--full", "--no-legend", "--no-pager"];
    for line in manager.systemctl(&list, patterns.iter().map(String::as_str))?.lines() {
        let mut words = line.split_whitespace();
        let (Some(name), Some(state)) = (words.next(), words.nth(1)) else { continue };
        if !names.contains(&name) {
            instances.insert(name.to_owned());
        }
        if matches!(state, "active" | "activating" | "reloading") {
            up.insert(name.to_owned());
        }
    }
    if !up.is_empty() {
        let units = manager.systemctl(&["show", "--property=Id,Markers"], up.iter().map(String::as_str))?;
        let units = units.split("\n\n").filter(|unit| unit.contains("needs-restart"));
        marked.extend(
            units
                .filter_map(|unit| unit.lines().find_map(|line| line.strip_prefix("Id=")))
                .map(str::to_owned),
        );
    }
    Ok(UnitStates { active: up, marked, instances })
}

/// Stops the removed units and marks the units that must restart.
pub(super) fn stop_and_mark(manager: &Manager, forecast: &Forecast) -> Result<(), Failure> {
    let stops = forecast.of(What::Stop);
    if !stops.is_empty() {
        manager.systemctl(&["stop", "--job-mode=ignore-requirements"], stops)?;
    }
    for unit in forecast.roots() {
        manager.systemctl(&["set-property", "--runtime"], [unit, "Markers=+needs-restart"])?;
    }
    Ok(())
}

/// Starts and restarts the units in the forecast. The restarts form one transaction.
pub(super) fn start_and_restart(manager: &Manager, forecast: &Forecast) -> Result<(), Failure> {
    let starts = forecast.of(What::Start);
    if !starts.is_empty() {
        // Do not wait yet, because a restarted unit may have to be ordered after these starts.
        manager.systemctl(&["start", "--no-block"], starts.iter().copied())?;
    }
    if !forecast.roots().is_empty() {
        manager.systemctl(&["reload-or-restart", "--marked"], [])?;
        // systemctl waits only for the marked units, not for those that restart with them.
        manager.wait_for_jobs(&forecast.of(What::Restart))?;
    }
    if !starts.is_empty() {
        manager.systemctl(&["start"], starts)?;
    }
    Ok(())
}

/// Formats the forecast as a table or as JSON. `deploys` has the supervised units whose services change, each with a summary.
pub(super) fn format_forecast(
    tree: &str,
    forecast: &Forecast,
    deploys: &[(&str, String)],
    json: bool,
) -> Result<String, Failure> {
    let fates = forecast.fates.iter().filter(|fate| deploys.iter().all(|(unit, _)| *unit != fate.unit));
    let deploy = |(unit, summary): &(&str, String)| ChangeRow {
        unit: (*unit).to_owned(),
        what: "deploys",
        because: format!("its services change: {summary}"),
    };
    let consequences: Vec<ChangeRow> = fates.map(change_row).chain(deploys.iter().map(deploy)).collect();
    if json {
        let text = serde_json::to_string_pretty(&consequences)
            .map_err(|error| Failure::new(Code::Failed, format!("cannot write the report: {error}")))?;
        return Ok(text + "\n");
    }
    let count = |what| forecast.of(what).len();
    let [stop, restart, start] = [What::Stop, What::Restart, What::Start].map(count);
    let mut out = format!("{tree}: {restart} restart, {start} start, {stop} stop");
    if !deploys.is_empty() {
        out += &format!(", {} deploy", deploys.len());
    }
    out += if consequences.is_empty() { "; nothing changes\n" } else { "\n" };
    let wide = consequences.iter().map(|consequence| width(&consequence.unit)).max().unwrap_or(0);
    for ChangeRow { unit, what, because } in consequences {
        out += &format!("  {what:8}  {unit}{}  {because}\n", blanks(wide - width(&unit)));
    }
    Ok(out)
}

fn change_row(fate: &Fate) -> ChangeRow {
    let what = match fate.what {
        What::Stop => "stops",
        What::Restart => "restarts",
        What::Start => "starts",
        What::Reread => "goes on",
    };
    let because = match &fate.because {
        Because::Keys(keys) if keys.is_empty() => {
            "a restart from an earlier apply is still pending".to_owned()
        }
        Because::Keys(keys) => {
            format!("{} differ{}", keys.join(", "), if keys.len() == 1 { "s" } else { "" })
        }
        Because::Follows { unit, key } if fate.what == What::Start => {
            format!("{unit} {} it", key.to_lowercase())
        }
        Because::Follows { unit, key } => format!("{key}={unit}"),
        Because::New => "new in the tree".to_owned(),
        Because::Gone => "no longer in the tree".to_owned(),
        Because::Wanted => "--now".to_owned(),
    };
    ChangeRow { unit: fate.unit.clone(), what, because }
}
