//! Finds the crashes that a dependency has caused. The engine's [`Account`] has the rules.

use std::collections::BTreeMap;

use woodward_engine::Time;
use woodward_engine::account::{Account, Dependency, Look};
use woodward_formats::units::native::waits::{Rule, Wait};
use woodward_host::os::clock;
use woodward_runtime::systemd::properties::{ActiveState, RUN_PROPERTIES, UnitProperties};

use super::launch::{LAUNCH_PROPERTIES, arguments_of, launch_failure};
use super::{Supervisor, extend_start_timeout};

impl Supervisor {
    /// Returns the children whose new crashes are not to be counted. `unit` is asking to start with
    /// `waits`.
    pub(super) fn excused(
        &self,
        account: &Account,
        (unit, waits): (&str, &[Wait]),
        looks: &BTreeMap<String, Look>,
    ) -> Vec<String> {
        let with_suspects = |name: String| {
            let mut waits = if name == unit { waits.to_vec() } else { self.waits_of(&name) };
            waits.retain(|wait| wait.rule == Rule::Blame);
            (!waits.is_empty()).then_some((name, waits))
        };
        // The restart limit is enforced by the admission of the unit that exceeds it, which these
        // never reach.
        let is_unlaunched = |name: &String| {
            name != unit && launch_failure(&self.show(&[name], &[LAUNCH_PROPERTIES])).is_some()
        };
        let (unlaunched, crashed): (Vec<String>, Vec<String>) =
            account.unnoticed(unit, looks).into_iter().partition(is_unlaunched);
        let crashed: Vec<(String, Vec<Wait>)> =
            crashed.into_iter().filter_map(with_suspects).collect();

        let judge = |is_at_limit: bool| -> Vec<String> {
            let is_blameless = |(name, waits): &&(String, Vec<Wait>)| {
                account.is_blameless(name, &self.dependencies(waits), is_at_limit, clock::now())
            };
            crashed.iter().filter(is_blameless).map(|(name, _)| name.clone()).collect()
        };

        let mut excused = judge(false);
        let has_counted = excused.len() < crashed.len();
        excused.extend(unlaunched);
        if has_counted && account.would_exceed(unit, looks, &excused, clock::now()) {
            // A dying server closes its connections before systemd sees it exit.
            let deadlines =
                crashed.iter().filter_map(|(name, _)| Some(looks.get(name)?.blame_deadline()));
            let left = deadlines.max().unwrap_or_default().since(clock::now());
            extend_start_timeout(left, "");
            std::thread::sleep(left);
            excused.extend(judge(true));
        }
        excused
    }

    /// Removes the dependencies from `waits` without which a crashed unit has run for long.
    pub(super) fn drop_unneeded(&self, waits: &mut Vec<Wait>, look: &Look, started_at: Time) {
        let suspects: Vec<Wait> =
            waits.iter().filter(|wait| wait.rule == Rule::Blame).cloned().collect();

        for (suspect, dependency) in suspects.iter().zip(self.dependencies(&suspects)) {
            if look.is_independent_of(dependency, started_at) {
                waits.retain(|wait| wait != suspect);
            }
        }
    }

    /// Returns the state of each of these units, in order.
    fn dependencies(&self, waits: &[Wait]) -> Vec<Dependency> {
        if waits.is_empty() {
            return Vec::new();
        }

        let units: Vec<&str> = waits.iter().flat_map(Wait::units).collect();
        let runs = self.show_each(&units, &[RUN_PROPERTIES, "Job,Restart"]);
        let mut states = runs.iter().map(dependency);

        // A pool is missing only if all of its instances are.
        let join = |one: Dependency, other: Dependency| {
            let missing_since =
                one.missing_since.zip(other.missing_since).map(|(one, other)| one.max(other));
            Dependency::new(missing_since, one.ready.max(other.ready))
        };
        waits
            .iter()
            .filter_map(|wait| states.by_ref().take(wait.units().count()).reduce(join))
            .collect()
    }

    fn waits_of(&self, unit: &str) -> Vec<Wait> {
        let state = self.show(&[unit], &["ExecCondition"]);
        let words = arguments_of(&state, "ExecCondition", "admit")
            .map(|call| call.words)
            .unwrap_or_default();

        words.iter().filter_map(|word| Wait::parse(word)).collect()
    }
}

/// Reads a unit's [`RUN_PROPERTIES`], `Job` and `Restart`.
pub(super) fn dependency(run: &UnitProperties) -> Dependency {
    let time = |key| Time(run.number(key) / 1000);
    let ready = time("ActiveEnterTimestampMonotonic");
    let left = time("ActiveExitTimestampMonotonic");
    let is_missing = match run.active_state() {
        ActiveState::Reloading | ActiveState::Refreshing => false,
        ActiveState::Active => run.has_job(),
        ActiveState::Inactive | ActiveState::Failed if !run.has_job() => {
            let has_started = run.number("InactiveExitTimestampMonotonic") > 0;
            has_started && run.get("Restart") != "no" && !run.has_finished()
        }
        _ => true,
    };

    let missing_since = is_missing.then(|| if left >= ready { left } else { clock::now() });
    // A one-shot that runs again breaks no connection.
    let is_service = run.is_active() && run.get("RemainAfterExit") != "yes";
    Dependency::new(missing_since, if is_service { ready } else { Time(0) })
}
