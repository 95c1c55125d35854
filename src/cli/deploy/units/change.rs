//! The replacement of a tree's unit files while it runs, for `units apply` and for a package upgrade.
//!
//! 1. Predict the effect from the old files, the new files and the active units.
//! 2. Have the daemons of supervised units apply the tree file, if nothing else changes or a migration must run first.
//! 3. Stop the removed units, using their old files and without propagating the stop. Mark the units that must restart.
//! 4. Put the new files into place and run `daemon-reload`.
//! 5. Enqueue all restarts at once, so that systemd orders them as one transaction and adds the units that follow through
//!    `PartOf=`. Check that the services come up.
//! 6. Have the daemons of the other supervised units apply the tree file.
//!
//! systemd stores the restart marks, so an interrupted change can be finished by the next one without a state file.

use std::collections::BTreeSet;

use serde::Serialize;

use super::supervised::Supervised;
use super::{environment_files, startup};
use crate::tools::systemd::systemctl::{Manager, unit_patterns};
use crate::ui::style::{blanks, width};
use crate::ui::wait::WaitMonitor;
use crate::units::forecast::{Because, Fate, Forecast, Model, What, differing, forecast_with_pending};
use crate::util::report::{Code, Failure, print_stderr};

/// A predicted change, which can be printed and carried out.
pub(super) struct Change<'m> {
    manager: &'m Manager,
    forecast: Forecast,
    /// The supervised units that apply the tree file before the other units change, and those that do so afterwards.
    first: Vec<Supervised>,
    last: Vec<Supervised>,
    /// The units that start again because they had been parked.
    parked: BTreeSet<String>,
    /// The units that were inactive before the change, and had not crashed.
    idle: BTreeSet<String>,
}

/// The predicted effect on one unit, as a row of the report.
#[derive(Serialize)]
struct ChangeRow {
    unit: String,
    what: &'static str,
    because: String,
}

impl<'m> Change<'m> {
    /// Predicts the effect of replacing the `old` files, which are given by name and text. `start` is a unit to start if it is down.
    pub(super) fn predict(
        manager: &'m Manager,
        old: &[(&str, &str)],
        new: &[(&str, &str)],
        start: Option<String>,
    ) -> Result<Change<'m>, Failure> {
        let names: BTreeSet<&str> = old.iter().chain(new).map(|(name, _)| *name).collect();
        let UnitStates { active, mut marked, mut parked, idle, instances } =
            query_unit_states(manager, &names)?;
        let [old, new] = [old, new].map(|files| Model::of(files.iter().copied(), &instances));
        let outdated = environment_files::outdated(manager, &new, &active)?;
        marked.extend(outdated.iter().cloned());
        // The correction of a bad release must reach the services that it has parked.
        parked.retain(|name| {
            old.unit(name).zip(new.unit(name)).is_some_and(|(old, new)| {
                let supervisors = new.units("Requisite");
                let is_supervised =
                    !supervisors.is_empty() && supervisors.iter().all(|(above, ..)| active.contains(above));
                is_supervised && differing(old, new).iter().any(|(section, _)| section == "Service")
            })
        });
        let wanted = parked.iter().cloned().chain(start).collect();
        let mut forecast = forecast_with_pending(&old, &new, &active, &marked, &wanted);
        for fate in forecast.fates.iter_mut().filter(|fate| outdated.contains(&fate.unit)) {
            if let Because::Keys(keys) = &mut fate.because {
                keys.push("the content of EnvironmentFile".to_owned());
            }
        }
        let restarts = forecast.of(What::Restart);
        let is_alone = forecast.fates.iter().all(|fate| fate.what == What::Reread);
        let mut first = Vec::new();
        let mut last = Vec::new();
        for name in &active {
            let Some((old, new)) = old.unit(name).zip(new.unit(name)) else { continue };
            let migrates = crate::units::supervised::has_migration(new);
            if migrates || !restarts.contains(&name.as_str()) {
                let list = if migrates || is_alone { &mut first } else { &mut last };
                list.extend(Supervised::find(manager, name, old, new)?);
            }
        }
        Ok(Change { manager, forecast, first, last, parked, idle })
    }

    /// Formats the prediction as a table or as JSON.
    pub(super) fn format(&self, tree: &str, json: bool) -> Result<String, Failure> {
        let mut deploys = Vec::new();
        for one in self.first.iter().chain(&self.last) {
            let because = one.predict()?.map(|summary| format!("its services change: {summary}"));
            deploys.extend(because.map(|because| ChangeRow {
                unit: one.unit.clone(),
                what: "deploys",
                because,
            }));
        }
        let is_covered =
            |fate: &Fate| fate.what == What::Reread && deploys.iter().any(|row| row.unit == fate.unit);
        let mut rows: Vec<ChangeRow> =
            self.forecast.fates.iter().filter(|fate| !is_covered(fate)).map(|fate| self.row(fate)).collect();
        let [stop, restart, start] =
            [What::Stop, What::Restart, What::Start].map(|what| self.forecast.of(what).len());
        let mut out = format!("{tree}: {restart} restart, {start} start, {stop} stop");
        if !deploys.is_empty() {
            out += &format!(", {} deploy", deploys.len());
        }
        rows.extend(deploys);
        if json {
            let text = serde_json::to_string_pretty(&rows)
                .map_err(|error| Failure::new(Code::Failed, format!("cannot write the report: {error}")))?;
            return Ok(text + "\n");
        }
        out += if rows.is_empty() { "; nothing changes\n" } else { "\n" };
        let wide = rows.iter().map(|row| width(&row.unit)).max().unwrap_or(0);
        for ChangeRow { unit, what, because } in rows {
            out += &format!("  {what:8}  {unit}{}  {because}\n", blanks(wide - width(&unit)));
        }
        Ok(out)
    }

    /// Performs the steps that need the old files: the first deploys, the stops of removed units, and the restart marks.
    pub(super) fn begin(&self, wait: &WaitMonitor) -> Result<(), Failure> {
        deploy(&self.first, wait)?;
        let stops = self.forecast.of(What::Stop);
        if !stops.is_empty() {
            self.manager.systemctl(&["stop", "--job-mode=ignore-requirements"], stops)?;
        }
        for unit in self.forecast.roots() {
            self.manager.systemctl(&["set-property", "--runtime"], [unit, "Markers=+needs-restart"])?;
        }
        Ok(())
    }

    /// Performs the steps that need the new files, and waits until the services are up.
    pub(super) fn finish(&self, wait: &WaitMonitor) -> Result<(), Failure> {
        if !self.manager.is_running() {
            return Ok(());
        }
        let (starts, restarts) = (self.forecast.of(What::Start), self.forecast.of(What::Restart));
        self.enqueue_jobs(&starts).map_err(|failure| failure.hint(recovery_hint(&starts)))?;
        let mut watched = [starts, restarts].concat();
        if !watched.is_empty() {
            // A changed service that was waiting for a failed sibling starts as soon as the sibling is up.
            watched
                .extend(self.forecast.of(What::Reread).into_iter().filter(|unit| self.idle.contains(*unit)));
        }
        startup::wait_until_up(self.manager, &watched, wait)?;
        deploy(&self.last, wait)
    }

    fn enqueue_jobs(&self, starts: &[&str]) -> Result<(), Failure> {
        self.manager.daemon_reload()?;
        // This clears the count of automatic restarts, so that crashes of the old release are not blamed on the new one.
        let restarts = self.forecast.of(What::Restart);
        let counted: Vec<&str> = self.parked.iter().map(String::as_str).chain(restarts).collect();
        if !counted.is_empty() {
            self.manager.systemctl(&["reset-failed"], counted)?;
        }
        // The starts come first, because a restarted unit may have to be ordered after them.
        if !starts.is_empty() {
            self.manager.systemctl(&["start", "--no-block"], starts.iter().copied())?;
        }
        if !self.forecast.roots().is_empty() {
            self.manager.systemctl(&["reload-or-restart", "--no-block", "--marked"], [])?;
        }
        Ok(())
    }

    /// Returns whether a running service has changed `keys` that systemd uses only when it starts the service.
    fn awaits_restart(&self, fate: &Fate, keys: &[String]) -> bool {
        fate.what == What::Reread
            && !self.idle.contains(&fate.unit)
            && keys.iter().any(|key| matches!(key.as_str(), "ExecStartPre" | "ExecStartPost"))
    }

    fn row(&self, fate: &Fate) -> ChangeRow {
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
            Because::Keys(keys) if self.awaits_restart(fate, keys) => {
                format!("{}: not in effect until systemctl restart {}", keys.join(", "), fate.unit)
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
            Because::Wanted if self.parked.contains(&fate.unit) => {
                "it was parked, and its unit has changed".to_owned()
            }
            Because::Wanted => "--now".to_owned(),
        };
        ChangeRow { unit: fate.unit.clone(), what, because }
    }
}

fn deploy(units: &[Supervised], wait: &WaitMonitor) -> Result<(), Failure> {
    for one in units {
        wait.waiting_for(format!("{} to apply the tree", one.unit));
        one.apply()?;
    }
    wait.waiting_for("systemd");
    Ok(())
}

/// Returns the hint that tells the operator how to finish a change that systemd did not accept.
fn recovery_hint(starts: &[&str]) -> String {
    let hint = "the files are installed; run the same command again to finish the pending restarts";
    match starts {
        [] => hint.to_owned(),
        _ => format!("{hint}; to start the stopped units, run systemctl start {}", starts.join(" ")),
    }
}

/// The current state of a tree's units in systemd.
#[derive(Default)]
struct UnitStates {
    /// The units that are active, activating or reloading.
    active: BTreeSet<String>,
    /// The units that an earlier change marked for a restart that has not happened yet.
    marked: BTreeSet<String>,
    /// The units that have failed after automatic restarts.
    parked: BTreeSet<String>,
    /// The units that are inactive and have not been restarted automatically.
    idle: BTreeSet<String>,
    /// The loaded instances of template units.
    instances: BTreeSet<String>,
}

/// Queries systemd for the state of the named units, including the instances of any templates.
fn query_unit_states(manager: &Manager, names: &BTreeSet<&str>) -> Result<UnitStates, Failure> {
    let mut states = UnitStates::default();
    if !manager.is_running() {
        print_stderr(format_args!("warning: systemd is not running, so only the files are considered"));
        return Ok(states);
    }
    let patterns = unit_patterns(&names.iter().copied().collect::<Vec<_>>());
    let list = ["list-units", "--all", "--plain", "--full", "--no-legend", "--no-pager"];
    let listed = manager.systemctl(&list, patterns.iter().map(String::as_str))?;
    let loaded = listed.lines().filter_map(|line| line.split_whitespace().next());
    for unit in manager.properties("ActiveState,Markers,NRestarts", loaded)? {
        let is_active = matches!(unit.get("ActiveState"), "active" | "activating" | "reloading");
        for (set, is_member) in [
            (&mut states.instances, !names.contains(unit.get("Id"))),
            (&mut states.active, is_active),
            (&mut states.idle, unit.get("ActiveState") == "inactive" && unit.get("NRestarts") == "0"),
            (&mut states.marked, is_active && unit.get("Markers").contains("needs-restart")),
            (
                &mut states.parked,
                unit.get("ActiveState") == "failed" && !["", "0"].contains(&unit.get("NRestarts")),
            ),
        ] {
            set.extend(is_member.then(|| unit.get("Id").to_owned()));
        }
    }
    Ok(states)
}
