//! Makes the running units match a tree, for `units apply`, `units install` and a package upgrade.
//!
//! This file predicts a change. It compares the new files with those that the running units were
//! started from (`progress`), and adds the units that are wanted but down (`recovery`). `stages`
//! puts the prediction into order, `report` prints it, `steps` carries it out, and `startup` gets
//! the verdict.
//!
//! Inside the units, `commands/systemd/admission/trial.rs` parks a bad release. For a package,
//! `commands/systemd/package/digests.rs` finds the files that a service uses, and `tree/packaged.rs`
//! turns them into a variable, so that a changed file changes the service.

mod environment_files;
mod marks;
mod progress;
mod recovery;
mod report;
mod stages;
mod startup;
mod steps;
mod supervised;
mod timers;
mod undecided;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_engine::spec::Tree;
use woodward_formats::units::Scope;
use woodward_formats::units::forecast::{Because, Forecast, What, forecast_with_pending};
use woodward_formats::units::supervised::has_migration;
use woodward_host::record::format::is_within;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::systemd::properties::ActiveState;

use crate::systemd::installed::{Installed, Role, UnitTexts, instances};
use crate::systemd::systemctl::Manager;
use crate::systemd::{claim, enablement};
pub(super) use progress::Progress;
use recovery::Recovery;
use stages::Stage;
use supervised::Supervised;

type Names = BTreeSet<String>;

/// What a command wants.
#[derive(Default)]
pub(super) struct Request<'r> {
    pub scope: Scope,
    /// The files that are being replaced.
    pub old: UnitTexts,
    pub new: UnitTexts,
    pub extent: Extent,
    /// The pool of each child that restarts in turn, by path.
    pub pools: BTreeMap<String, String>,
    /// The names of the variables on the command line.
    pub variables: Vec<String>,
    /// The tree, for the `min_uptime` of its services.
    pub tree: Option<&'r Tree>,
    /// How long to wait for the dependencies of the services that have to restart.
    pub dependency_timeout: Option<Duration>,
}

/// How much a change does, in ascending order.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
pub(super) enum Extent {
    /// It leaves the starts and restarts to a later change.
    FilesOnly,
    /// It leaves down what an operator has stopped.
    #[default]
    Running,
    /// It also starts a stopped tree.
    StoppedTree,
    /// It also starts stopped services.
    StoppedServices,
}

/// A predicted change, which can be printed and carried out.
pub(super) struct Change<'r> {
    request: Request<'r>,
    manager: Manager,
    /// The units as they were started, and as they are wanted.
    old: Installed,
    new: Installed,
    /// The records from before the change, by path.
    before: BTreeMap<String, ChildState>,
    /// The units that were active or activating.
    active: Names,
    progress: Progress,
    forecast: Forecast,
    recovery: Recovery,
    stages: Vec<Stage>,
    supervised: Vec<Supervised>,
}

impl<'r> Change<'r> {
    pub(super) fn predict(request: Request<'r>) -> Result<Change<'r>, Failure> {
        let manager = Manager::new(request.scope, None);
        let instances = instances(&manager, request.old.keys().chain(request.new.keys()))?;
        let new = Installed::new(request.scope, &request.new, &instances);
        let mut progress = Progress::load(request.scope, &new.tree);

        let names = request.old.keys().chain(progress.started_from.keys()).map(String::as_str);
        let names: BTreeSet<&str> =
            names.chain(new.model.names()).chain(instances.iter().map(String::as_str)).collect();
        let is_running = manager.is_running();
        let names: Vec<&str> =
            names.into_iter().filter(|name| is_running && !name.contains("@.")).collect();
        let mut running = undecided::properties_when_decided(&manager, &new, &names)?;
        running.retain(|unit| {
            matches!(
                unit.active_state(),
                ActiveState::Active | ActiveState::Activating | ActiveState::Reloading
            )
        });

        let started_from = progress.update(&running, &request.old, &request.new);
        let old = Installed::new(request.scope, &started_from, &instances);
        let before = if is_running { old.known_records()? } else { Vec::new() };

        let mut change = Change {
            before: before.into_iter().map(|child| (child.path.clone(), child)).collect_map(),
            active: running.iter().map(|unit| unit.get("Id").to_owned()).collect(),
            request,
            manager,
            old,
            new,
            progress,
            forecast: Forecast::default(),
            recovery: Recovery::default(),
            stages: Vec::new(),
            supervised: Vec::new(),
        };

        let marked = running.iter().filter(|unit| unit.get("Markers").contains("needs-restart"));
        change.plan(marked.map(|unit| unit.get("Id").to_owned()).collect())?;
        change.check_claim()?;
        Ok(change)
    }

    /// Fails if the change would start a tree that a woodward already runs.
    fn check_claim(&self) -> Result<(), Failure> {
        let starts = self.forecast.of(What::Start);
        match self
            .new
            .nodes
            .iter()
            .find(|node| node.is_root() && starts.contains(&node.unit.as_str()))
        {
            Some(root) if self.manager.is_running() && !root.unit.contains('@') => {
                claim::check_for_units(
                    self.new.scope,
                    &self.new.tree,
                    root.role == Role::Supervised,
                )
            }
            _ => Ok(()),
        }
    }

    /// Decides what happens to each unit. systemd has the `marked` units down for a restart.
    fn plan(&mut self, mut marked: Names) -> Result<(), Failure> {
        let outdated = environment_files::outdated(&self.manager, &self.new.model, self.new.scope)?;
        marked.extend(outdated.iter().chain(&self.progress.postponed).cloned());
        self.forecast = self.forecast_with(&marked, &Names::new());
        if self.request.extent != Extent::FilesOnly {
            self.supervised = self.find_supervised()?;
        }

        self.recovery = self.plan_recovery(&outdated);
        marked.extend(self.recovery.units.iter().cloned());
        self.forecast = self.forecast_with(&marked, &self.recovery.units);
        self.leave_disabled_down();
        self.stages = self.plan_stages();

        for change in
            self.forecast.fates.iter_mut().filter(|change| outdated.contains(&change.unit))
        {
            if let Because::Keys(keys) = &mut change.because {
                keys.push("the content of EnvironmentFile".to_owned());
            }
        }
        Ok(())
    }

    /// Drops the starts of the children that an operator has disabled, and of everything below
    /// them.
    fn leave_disabled_down(&mut self) {
        let path_of =
            |unit: &str| self.new.model.unit(unit).map(|unit| unit.text("X-Woodward", "Path", ""));
        let anchors = self.new.nodes.iter().filter(|node| node.role == Role::Anchor);
        let disabled = anchors.flat_map(|node| enablement::disabled(&self.manager, &node.unit));
        let paths: Vec<String> = disabled.filter_map(|unit| path_of(&unit)).collect();

        let is_disabled = |unit: &str| {
            path_of(unit).is_some_and(|path| paths.iter().any(|above| is_within(&path, above)))
        };
        self.forecast
            .fates
            .retain(|change| change.what != What::Start || !is_disabled(&change.unit));
    }

    fn forecast_with(&self, marked: &Names, wanted: &Names) -> Forecast {
        forecast_with_pending(&self.old.model, &self.new.model, &self.active, marked, wanted)
    }

    /// Returns the running supervised units whose daemons have to apply the tree file.
    fn find_supervised(&self) -> Result<Vec<Supervised>, Failure> {
        let restarts = self.forecast.of(What::Restart);
        let is_alone = self.forecast.fates.iter().all(|change| change.what == What::Reread);

        let mut found = Vec::new();
        for name in &self.active {
            let Some((old, new)) = self.old.model.unit(name).zip(self.new.model.unit(name)) else {
                continue;
            };
            if has_migration(new) || !restarts.contains(&name.as_str()) {
                let is_first = has_migration(new) || is_alone;
                found.extend(Supervised::find(
                    &self.manager,
                    old,
                    new,
                    &self.request.variables,
                    is_first,
                )?);
            }
        }
        Ok(found)
    }

    /// Returns the units that the change starts or restarts.
    fn launched(&self) -> Names {
        let fates = self
            .forecast
            .fates
            .iter()
            .filter(|change| matches!(change.what, What::Start | What::Restart));
        fates.map(|change| change.unit.clone()).collect()
    }

    fn state_before(&self, path: &str) -> Option<State> {
        Some(self.before.get(path)?.state)
    }
}
