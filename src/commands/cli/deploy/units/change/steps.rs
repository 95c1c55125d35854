//! Carries out a change.
//!
//! 1. Wait for the dependencies of the services that have to restart, so that none is stopped in
//!    vain.
//! 2. Have supervised units apply the tree file, if nothing else changes or a migration must run
//!    first.
//! 3. Record what remains to be done, and stop the removed units with their old files. Timers with
//!    a new schedule stop too, and start again after step 4.
//! 4. The caller puts the new files into place.
//! 5. Enqueue the restarts at once, so that systemd orders them as one transaction, and get the
//!    verdict.
//! 6. Restart the members of pools in turn.
//! 7. Have the other supervised units apply the tree file.
//! 8. Repeat steps 5 to 7 for each further [stage](super::stages), and get the final verdict.

use woodward_formats::units::forecast::What;
use woodward_formats::units::native::followers::link_name;
use woodward_host::record::format::is_within;
use woodward_model::util::report::Failure;
use woodward_runtime::verdict::Proof;

use super::stages::Stage;
use super::supervised::Supervised;
use super::{Change, Extent, Names, marks};
use crate::operations::wait::WaitMonitor;
use crate::systemd::installed::{Node, Role, forget_units};
use crate::systemd::{environment, needrestart};

impl Change<'_> {
    /// Records what has to be done. From then on, the old files are no longer needed for a
    /// comparison.
    pub(in crate::cli::deploy::units) fn record(&mut self) -> Result<(), Failure> {
        let starts = self.forecast.of(What::Start).into_iter().map(str::to_owned);
        self.progress.unstarted =
            starts.chain(self.changing_mode()).chain(self.rescheduled()).collect();

        if !self.recovery.is_only_retry {
            let launched = self.launched();
            self.progress.unproven.extend(launched);
        }
        self.progress.save()
    }

    /// Performs the steps that need the old files.
    pub(in crate::cli::deploy::units) fn begin(
        &mut self,
        wait: &WaitMonitor,
    ) -> Result<(), Failure> {
        if !self.manager.is_running() {
            return Ok(());
        }

        let mut stops: Vec<String> =
            self.forecast.of(What::Stop).into_iter().map(str::to_owned).collect();
        if self.request.extent != Extent::FilesOnly {
            self.await_dependencies(wait)?;
            self.deploy(|supervised| supervised.is_first, wait)?;
            stops.extend(self.changing_mode());
        }

        stops.extend(self.rescheduled());

        self.record()?;
        self.systemctl(&["stop", "--job-mode=ignore-requirements"], &stops)
    }

    /// Performs the steps that need the new files, and waits until the services are up.
    pub(in crate::cli::deploy::units) fn finish(
        &mut self,
        wait: &WaitMonitor,
    ) -> Result<(), Failure> {
        if !self.manager.is_running() {
            return Ok(());
        }

        needrestart::exempt_placeholders(&self.new);
        environment::add_missing_copies(&self.new.model, self.new.scope);
        self.manager.daemon_reload().map_err(with_recovery_hint)?;
        self.progress.is_loaded = true;
        self.forget_removed();

        let timers = self.rescheduled();
        self.rearm(&timers).map_err(with_recovery_hint)?;
        self.progress.unstarted.retain(|unit| !timers.contains(unit));
        self.progress.save()?;
        if self.request.extent == Extent::FilesOnly {
            return Ok(());
        }

        let stages = std::mem::take(&mut self.stages);
        let mut rolled = Names::new();
        for (index, stage) in stages.iter().enumerate() {
            self.carry_out(stage, &stages[index + 1..], &mut rolled, wait)?;
        }

        // These daemons change no service, but may have other changes to apply.
        self.deploy(|supervised| !supervised.is_first && supervised.summary.is_none(), wait)?;
        self.retry_in_daemons(wait);
        self.confirm(&rolled, &self.recovery.awaited, Proof::Trial, wait)?;

        // The change has succeeded, and a mark that remains only causes another restart.
        let _ = marks::remove(&self.manager, self.forecast.roots());
        self.progress.discard();
        self.warn_about_the_rest();
        Ok(())
    }

    /// Carries out one stage, and adds the members of its pools to `rolled`.
    fn carry_out(
        &mut self,
        stage: &Stage,
        later: &[Stage],
        rolled: &mut Names,
        wait: &WaitMonitor,
    ) -> Result<(), Failure> {
        self.enqueue(&stage.at_once).map_err(with_recovery_hint)?;

        let postponed: Names = later.iter().flat_map(|stage| &stage.at_once).cloned().collect();
        let oneshots = self.nodes_of(&postponed).filter(|node| node.role == Role::Oneshot);
        self.progress.postponed = oneshots.map(|node| node.unit.clone()).collect();
        self.progress.unstarted.retain(|unit| postponed.contains(unit));
        self.progress.save()?;
        self.confirm(&stage.at_once, &self.unproven_members(stage), Proof::Trial, wait)?;

        for (index, round) in stage.rounds.iter().enumerate() {
            // The first member of a pool tests the release for the others.
            let proof = if index == 0 { Proof::Trial } else { Proof::Readiness };
            rolled.extend(round.iter().cloned());

            self.enqueue(&round.iter().cloned().collect()).map_err(with_recovery_hint)?;
            self.confirm(rolled, &Names::new(), proof, wait)?;
        }

        self.deploy(|supervised| stage.deploys.contains(&supervised.unit), wait)
    }

    /// Clears the failures of the units that are no longer in the tree. Nothing else would ever do
    /// that.
    fn forget_removed(&self) {
        let removed = self.request.old.keys().filter(|name| !self.request.new.contains_key(*name));
        forget_units(self.new.scope, &removed.map(String::as_str).collect::<Vec<_>>());
    }

    /// Returns the running units that change between native and supervised. Only their old files
    /// can stop their services in order.
    fn changing_mode(&self) -> Vec<String> {
        let supervised = |nodes: &[Node]| -> Names {
            nodes
                .iter()
                .filter(|node| node.role == Role::Supervised)
                .map(|node| node.unit.clone())
                .collect()
        };

        let changing = &supervised(&self.old.nodes) ^ &supervised(&self.new.nodes);
        let restarts = self.forecast.of(What::Restart);
        changing.into_iter().filter(|unit| restarts.contains(&unit.as_str())).collect()
    }

    /// Has the daemons of the chosen supervised units apply the tree file.
    fn deploy(
        &mut self,
        is_chosen: impl Fn(&Supervised) -> bool,
        wait: &WaitMonitor,
    ) -> Result<(), Failure> {
        let launched = self.launched();
        for supervised in self.supervised.iter().filter(|unit| is_chosen(unit)) {
            wait.waiting_for(format!("{} to apply the tree", supervised.unit));
            supervised.apply()?;

            if !launched.contains(&supervised.unit) {
                self.progress.started_from.remove(&supervised.unit);
                self.progress.save()?;
            }
        }

        wait.waiting_for("systemd");
        Ok(())
    }

    fn retry_in_daemons(&self, wait: &WaitMonitor) {
        for node in self.new.nodes.iter().filter(|node| node.role == Role::Supervised) {
            let Some(supervised) = self.supervised.iter().find(|it| it.unit == node.unit) else {
                continue;
            };

            for path in self.recovery.in_daemons.iter().filter(|path| is_within(path, &node.path)) {
                wait.waiting_for(format!("{path} to start"));
                supervised.start(path);
            }
        }
    }

    /// Tells systemd to start or restart these units.
    fn enqueue(&self, units: &Names) -> Result<(), Failure> {
        let among = |names: Vec<&str>| -> Vec<String> {
            names.into_iter().filter(|name| units.contains(*name)).map(str::to_owned).collect()
        };

        // Crashes of the old release must not be blamed on the new one. This fails for a unit that
        // is not loaded, which has no count to reset.
        let _ = self.systemctl(&["reset-failed"], &Vec::from_iter(units.iter().cloned()));
        for node in self.new.nodes.iter().filter(|node| units.contains(&node.unit)) {
            if self.has_trials() && matches!(node.role, Role::Service | Role::Oneshot) {
                self.progress.request_trial(&node.unit)?;
            }
        }

        // Each start is a transaction of its own, which systemd orders only against the jobs that
        // exist.
        let restarts: Names = among(self.forecast.of(What::Restart)).into_iter().collect();
        let pulled: Names = units.iter().flat_map(|unit| self.new.model.pulls(unit)).collect();
        let is_root =
            |unit: &String| self.new.nodes.iter().any(|node| node.is_root() && node.unit == *unit);
        let starts = among(self.forecast.of(What::Start)).into_iter();
        let starts = starts.filter(|unit| !pulled.contains(unit) || is_root(unit));
        let (late, early): (Vec<String>, Vec<String>) = starts.partition(|name| {
            let after =
                self.new.model.unit(name).map(|unit| unit.units("After")).unwrap_or_default();
            after.iter().any(|(earlier, ..)| restarts.contains(earlier))
        });

        self.start_links(&restarts)?;
        self.systemctl(&["start", "--no-block"], &early)?;
        self.restart(among(self.forecast.roots()))?;
        self.systemctl(&["start", "--no-block"], &late)
    }

    /// Starts the inactive links of these followers. Such a link passes no restart on, and its
    /// waiting start job would make systemd 257 refuse the marked restart of a dependency.
    fn start_links(&self, followers: &Names) -> Result<(), Failure> {
        let starts = self.forecast.of(What::Start);
        let links = followers.iter().map(|unit| link_name(unit));
        let inactive: Vec<String> = links.filter(|link| starts.contains(&link.as_str())).collect();

        // A link has no process, so it is active at once unless it waits for the job of a
        // dependency.
        self.systemctl(&["start", "--job-mode=ignore-dependencies"], &inactive)
    }

    fn restart(&self, mut units: Vec<String>) -> Result<(), Failure> {
        // A mark has no effect on a unit that was stopped, and an old systemd has no marks.
        let is_native = self.new.nodes.iter().any(|node| node.role == Role::Anchor);
        if units.len() > 1 && is_native {
            let stopped = self.changing_mode();
            let running: Vec<String> =
                units.extract_if(.., |unit| !stopped.contains(unit)).collect();
            marks::restart_together(&self.manager, &running)?;
        }
        self.systemctl(&["restart", "--no-block"], &units)
    }

    /// Returns whether services start on trial. The start of a whole tree follows the usual restart
    /// rules.
    pub(super) fn has_trials(&self) -> bool {
        self.new.nodes.iter().any(|node| node.is_root() && self.active.contains(&node.unit))
    }

    fn systemctl(&self, words: &[&str], units: &[String]) -> Result<(), Failure> {
        if units.is_empty() {
            return Ok(());
        }
        self.manager.systemctl(words, units.iter().map(String::as_str)).map(drop)
    }
}

fn with_recovery_hint(failure: Failure) -> Failure {
    failure.hint("the files are installed; run the same command again to finish the change")
}
