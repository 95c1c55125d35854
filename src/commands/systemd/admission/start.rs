//! Decides whether a unit may start, and waits until it may.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::account::{Account, Answer, Look, Origin};
use woodward_engine::trial::MIN_UPTIME;
use woodward_formats::units::native::gate::{Admission, VERIFY};
use woodward_formats::units::native::waits::{Rule, Wait};
use woodward_host::os::clock;
use woodward_model::util::report::print_stderr;
use woodward_runtime::systemd::properties::ActiveState;

use super::job::StartJob;
use super::waiting::Outcome;
use super::{
    Args, FAILED, LockedBudget, STOP_WAIT_TIMEOUT, StopSignal, Supervisor, describe_limit,
    extend_start_timeout, wait_for_backoff,
};

/// How often to check whether a `systemctl start` has finished.
const CLIENT_POLL: Duration = Duration::from_millis(20);

/// Runs `units admit`.
pub(crate) fn admit(args: &Args) -> ExitCode {
    let Some((unit, words)) = args.words.split_first() else { return ExitCode::from(FAILED) };
    let supervisor = &Supervisor::from_state_dir(&args.state);
    if words == [VERIFY] {
        return supervisor.verify(unit);
    }

    let stop = StopSignal::watch(supervisor, unit);
    supervisor.set_unadmitted(unit, true);

    let settings = match Admission::parse(words.iter().map(String::as_str)) {
        Ok(settings) => settings,
        Err(why) => {
            print_stderr(format_args!("cannot admit {unit}: {why}"));
            return ExitCode::from(FAILED);
        }
    };

    let was_waiting = supervisor.is_waiting(unit);
    let mut start = Start { supervisor, unit, settings, stop, was_waiting, is_manual: false };
    let outcome = start.decide();
    supervisor.note_invocation(unit);
    if outcome != Outcome::Refuse {
        supervisor.avoid_start_limit(unit);
    }

    match outcome {
        Outcome::Skip => return start.skip(),
        Outcome::Refuse => return start.refuse(),
        // The next admission continues with the notes of this one.
        Outcome::Stopped if supervisor.is_waiting(unit) => return ExitCode::SUCCESS,
        Outcome::Start if was_waiting => supervisor.resume_start_of_target(),
        Outcome::Start | Outcome::Stopped => {}
    }

    supervisor.of_anchor(unit).stop_disabled_children();
    supervisor.hand_down_notes(unit);
    supervisor.hand_down_trial(unit);
    supervisor.resume_following(unit, words);
    supervisor.set_unadmitted(unit, false);
    ExitCode::SUCCESS
}

/// A start that systemd asks about.
struct Start<'a> {
    supervisor: &'a Supervisor,
    unit: &'a str,
    settings: Admission,
    stop: StopSignal<'a>,
    /// Whether the last start has waited for a sibling that was down.
    was_waiting: bool,
    /// Whether an operator has requested the start.
    is_manual: bool,
}

impl Start<'_> {
    fn decide(&mut self) -> Outcome {
        let (supervisor, unit) = (self.supervisor, self.unit);
        if supervisor.take_kept_down(unit) {
            return Outcome::Skip;
        }

        supervisor.relax_waits(unit, &mut self.settings.waits);
        let is_explained = supervisor.take_request_of_helper(unit, &self.settings);
        let was_stopped = supervisor.was_stopped(unit);
        supervisor.forget_waiting(unit);
        supervisor.forget_stop(unit);
        supervisor.forget_failed_launch(unit);
        supervisor.start_waiters(unit);

        let Some(budget) = supervisor.lock_budget() else {
            print_stderr(format_args!("{unit} does not start: {} is down", supervisor.unit));
            return Outcome::Skip;
        };
        if supervisor.take_from_skip_list(unit) {
            return Outcome::Skip;
        }

        if budget.account.started_at(unit).is_some() && !supervisor.is_trial_due(unit) {
            return self.again(budget, is_explained);
        }
        self.is_manual = supervisor.is_first_start_manual(&self.settings) || was_stopped;
        // A unit that has only waited must stay unknown to the budget, so that its next start is
        // its first.
        drop(budget);
        self.first()
    }

    /// Admits the first start in this run of the supervisor, or of a new release.
    fn first(&mut self) -> Outcome {
        let (supervisor, unit) = (self.supervisor, self.unit);
        self.settings.waits.retain(|wait| wait.rule != Rule::Blame);
        if self.settings.is_lazy {
            // woodward would have begun to listen when the siblings were up, and would not look at
            // them again.
            self.settings.waits.retain(|wait| !supervisor.has_been_up(&wait.unit));
        }

        if self.is_manual {
            supervisor.begin_manual_trial(unit, &self.settings);
        }

        match self.wait_for_siblings(&mut StartJob::new(supervisor, unit, false)) {
            Outcome::Start => {}
            other => return other,
        }

        let Some(mut budget) = supervisor.lock_budget() else { return Outcome::Skip };
        let terms = &self.settings.terms;
        let now = clock::now();
        let answer = budget.account.admit(unit, terms.clone(), now);
        supervisor.begin_trial(unit, terms);
        let is_saved = budget.save();
        drop(budget);
        if answer == Answer::Skip {
            return Outcome::Skip;
        }

        // While the budget cannot be saved (/run is full), every start looks like the first, so use
        // systemd's restart count.
        let restarts = if is_saved {
            0
        } else {
            supervisor.property_of(unit, "NRestarts").parse().unwrap_or(0)
        };
        let until = if restarts == 0 { now } else { now + terms.pause(unit, restarts) };
        wait_for_backoff(until, restarts, &self.stop, &|| true);
        Outcome::Start
    }

    /// Counts the crashes since the last admission, and carries out the budget's answer. The start
    /// `is_explained` if a helper or a client may have requested it.
    fn again(&mut self, mut budget: LockedBudget, is_explained: bool) -> Outcome {
        let (supervisor, unit) = (self.supervisor, self.unit);
        let account = &mut budget.account;
        let last_start = account.started_at(unit).unwrap_or_default();
        account.agree(unit, self.settings.terms.clone());

        let mut looks = supervisor.query_states(account.names());
        supervisor.add_lost_restarts(unit, account, &mut looks);
        // This happens under the lock, so that no sibling finds the same crash again.
        supervisor.note_invocation(unit);
        self.count_unserved_client(account, &mut looks);
        supervisor.review_trials(account, &looks, clock::now());
        let excused = supervisor.excused(account, (unit, &self.settings.waits), &looks);

        let now = clock::now();
        let mut with = account.notice_excusing(unit, &looks, &excused, now);
        let origin = account.origin(unit, &looks);
        let (answer, stopped) = account.answer(unit, &looks, now);
        with.extend(stopped);
        let tries = account.tries(unit);
        let is_over = account.over;
        self.is_manual = origin == Origin::Request && !is_explained;
        if self.is_manual {
            supervisor.begin_manual_trial(unit, &self.settings);
        }
        budget.save();
        // Release the lock, because the units started below need it too.
        drop(budget);

        // Wait for the units that are ordered before this one. The others will wait for this one.
        let after = looks.get(unit).map(|look| &*look.after).unwrap_or_default();
        let (before, behind): (Vec<&String>, Vec<&String>) =
            with.iter().partition(|other| after.contains(other));
        supervisor.systemctl(&["start", "--no-block"], &behind);
        if answer == Answer::Start(now) {
            self.start_and_wait(&before);
        } else {
            supervisor.systemctl(&["start", "--no-block"], &before);
        }

        let limit = describe_limit(&self.settings.terms);
        match answer {
            Answer::Start(at) => {
                self.select_waits(origin, &looks, last_start, at > now);
                let job = StartJob::new(supervisor, unit, origin != Origin::Request);
                let group = match looks.get(unit) {
                    Some(look) if origin == Origin::Group => Some(&*look.with),
                    _ => None,
                };
                self.wait_for_restart(job, at, tries, group)
            }
            Answer::Skip => {
                if !is_over {
                    supervisor.close_sockets(&[unit]);
                }
                Outcome::Skip
            }
            Answer::Park => {
                let on_trial = "it failed after an apply or a manual start";
                let why = if supervisor.is_on_trial(unit) { on_trial } else { &limit };
                supervisor.park(
                    unit,
                    why,
                    self.settings.terms.limit.as_ref().and_then(|own| own.retry_after),
                );
                Outcome::Refuse
            }
            Answer::GiveUp => {
                supervisor.note_parked(unit, &limit);
                supervisor.give_up(&format!("{limit}, most recently of {unit}"));
                Outcome::Refuse
            }
        }
    }

    /// Starts earlier siblings, and waits until they have started or this unit is stopped. If their
    /// group restarts meanwhile, their jobs wait for that stop.
    fn start_and_wait(&self, units: &[&String]) {
        if units.is_empty() {
            return;
        }

        let mut command = self.supervisor.command();
        command.args(["start", "--"]).args(units);
        let mut client = match self.supervisor.with_clean_environment(&mut command).spawn() {
            Ok(client) => client,
            Err(error) => return print_stderr(format_args!("cannot run systemctl: {error}")),
        };

        while matches!(client.try_wait(), Ok(None)) {
            if self.stop.arrives_within(CLIENT_POLL) {
                // The jobs stay queued without their client. Both calls fail only if it is gone
                // already.
                let _ = client.kill().and_then(|()| client.wait());
                return;
            }
        }
    }

    /// Treats it as a crash if a lazy service has exited soon after its start, and left a client
    /// waiting.
    fn count_unserved_client(&self, account: &Account, looks: &mut BTreeMap<String, Look>) {
        if !self.settings.is_lazy || account.origin(self.unit, looks) != Origin::Request {
            return;
        }
        let Some(look) = looks.get_mut(self.unit) else { return };

        let has_run = account.started_at(self.unit).is_some_and(|start| look.ready >= start);
        if has_run
            && look.left.since(look.ready) < MIN_UPTIME
            && self.supervisor.has_left_client_waiting(self.unit)
        {
            look.restarts = 1;
        }
    }

    /// Keeps the waits that apply to a later start.
    fn select_waits(
        &mut self,
        origin: Origin,
        looks: &BTreeMap<String, Look>,
        last_start: Time,
        has_backoff: bool,
    ) {
        let follows_crash = origin == Origin::Crash;
        let supervisor = self.supervisor;
        let waits = &mut self.settings.waits;
        waits
            .retain(|wait| wait.rule != Rule::First && (wait.rule != Rule::Blame || follows_crash));
        if self.settings.is_lazy && origin == Origin::Request && !self.was_waiting {
            waits.clear();
        }
        // A failed release must not keep down a sibling that the apply has left alone.
        if !supervisor.is_on_trial(self.unit) {
            waits.retain(|wait| wait.rule != Rule::Behind || !supervisor.is_on_trial(&wait.unit));
        }

        let Some(look) = looks.get(self.unit) else { return };
        supervisor.drop_unneeded(waits, look, last_start);

        // Without their jobs, only the admissions order the members of a restart group.
        if has_backoff && waits.iter().all(|wait| wait.rule != Rule::Behind) {
            let earlier = look
                .with
                .iter()
                .filter(|other| look.after.contains(other) && looks.contains_key(*other));
            waits.extend(earlier.map(|unit| Wait { rule: Rule::UnlessDown, unit: unit.clone() }));
        }
    }

    /// Waits for the end of the backoff, and then for the siblings. The restart `group` is given if
    /// the backoff is that of another member.
    fn wait_for_restart(
        &self,
        mut job: StartJob<'_>,
        at: Time,
        tries: u32,
        group: Option<&[String]>,
    ) -> Outcome {
        if at > clock::now() || self.settings.restarts_in_background {
            job.cancel();
        }
        let still_lasts = || {
            // systemd merges a start into this one. A restart ends the backoff of the whole group.
            if job.is_cancelled && self.supervisor.job_kind(self.unit).as_deref() == Some("start") {
                self.supervisor.systemctl(&["restart", "--no-block"], &[self.unit]);
                return true;
            }
            // The restart of another member is lost if systemd has merged it into the job that was
            // cancelled.
            group.is_none_or(|group| {
                let budget = self.supervisor.lock_budget();
                budget.is_none_or(|budget| budget.account.is_in_backoff(group, clock::now()))
            })
        };
        wait_for_backoff(at, tries, &self.stop, &still_lasts);

        match self.wait_for_siblings(&mut job) {
            Outcome::Start => {}
            other => return other,
        }

        if job.is_cancelled || !self.settings.waits.is_empty() {
            let Some(mut budget) =
                self.supervisor.lock_budget().filter(|budget| !budget.account.over)
            else {
                // During a stop, systemd takes any other status for a failed run, and runs
                // `after_stop` again.
                let is_stopped =
                    self.supervisor.active_state(self.unit) == ActiveState::Deactivating;
                return if is_stopped { Outcome::Stopped } else { Outcome::Skip };
            };
            budget.account.note_start(self.unit, clock::now());
            budget.save();
        }
        job.resume();
        Outcome::Start
    }

    fn wait_for_siblings(&self, job: &mut StartJob<'_>) -> Outcome {
        self.supervisor.wait_for_siblings(self.unit, &self.settings.waits, job, &self.stop)
    }

    /// Leaves the unit failed, without another restart.
    fn refuse(&self) -> ExitCode {
        let (supervisor, unit) = (self.supervisor, self.unit);
        // systemd would take a verification that it has killed for a success, and go on to the
        // service's hooks.
        let is_killed_at_stop = supervisor.property_of(unit, "KillSignal") == "9";
        let can_verify = self.settings.is_verified_later && !is_killed_at_stop;
        if can_verify && supervisor.is_parked(unit) && !supervisor.is_being_stopped(unit) {
            return ExitCode::SUCCESS;
        }

        // Only one status of `ExecCondition=` fails a unit, so only the text names the service's.
        if is_killed_at_stop {
            supervisor.show_last_exit(unit);
        }
        supervisor.set_unadmitted(unit, false);
        let status = supervisor.fail_for_good(unit, &self.stop);
        if !is_killed_at_stop {
            supervisor.show_last_exit(unit);
        }
        status
    }

    /// Leaves the unit inactive.
    fn skip(&self) -> ExitCode {
        if self.settings.is_verified_later {
            if !self.supervisor.is_being_stopped(self.unit) {
                self.supervisor.stop_alone(self.unit);
            }
            extend_start_timeout(STOP_WAIT_TIMEOUT, "");
            self.stop.arrives_within(STOP_WAIT_TIMEOUT);
            return ExitCode::SUCCESS;
        }

        // A start of a unit that waits already may be an operator's too.
        if self.is_manual || self.was_waiting {
            StartJob::fail(self.supervisor, self.unit);
        }

        // Only an anchor has a state directory.
        let own = self.supervisor.of_anchor(self.unit);
        if own.state_dir.exists() {
            own.close_sockets_below();
        }

        ExitCode::from(self.settings.skip)
    }
}
