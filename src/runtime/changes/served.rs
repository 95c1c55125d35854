//! Records what a rollback needs to know about a revision besides its first outcome: whether it has
//! served after all, whether it has only seemed to, and which of its variables were saved.

use std::time::Duration;

use tokio::time::sleep;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{ChildState, Moment, STEADY_AFTER};
use woodward_host::record::view::{Kind, State};
use woodward_model::util::task::spawn;

use super::Changes;
use super::machine::{Cause, ChangeFault, ChangeInput, Machine, Revision, RevisionLedger, Stage};
use crate::verdict::{Proof, is_up};

/// How long the services of a failed revision must keep running before it counts as having served.
const RECOVERY_TIME: Duration = Duration::from_secs(5);
/// How often the services of a revision are examined until they have run steadily.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the revision in effect if it has failed or is in a crash loop, and has not recovered.
fn failed(ledger: &RevisionLedger) -> Option<&Revision> {
    let current = ledger.current()?;
    (!current.has_served() && (current.stage == Stage::Failed || current.crash_loop.is_some()))
        .then_some(current)
}

/// Returns the revision in effect if it counts as having served.
fn serving(ledger: &RevisionLedger) -> Option<&Revision> {
    ledger.current().filter(|current| current.has_served())
}

/// Returns whether `revision` has started a service that has yet to run steadily.
fn is_unproven(child: &ChildState, revision: &Revision, now: Moment) -> bool {
    let first_failure =
        child.failing_since().map(|since| Duration::from_millis(now.to_wall(since)));
    let began = Duration::from_millis(revision.origin.at);

    // The services that `woodward run` starts are not on trial, so only an early failure shows a
    // short run.
    let is_on_trial = match revision.configuration.cause {
        Cause::Run => first_failure.is_some_and(|at| at < began + STEADY_AFTER),
        _ => {
            child.is_known(|local| local.is_on_trial) && first_failure.is_none_or(|at| at >= began)
        }
    };
    let is_steady = child.state == State::Up && child.age(now) >= STEADY_AFTER;

    is_on_trial
        && !is_steady
        && child.kind != Kind::Supervisor
        && child.job.is_none()
        && !child.is_temporary()
}

/// Returns whether a service has failed more than once in a row, or is not restarted at once any
/// more.
fn is_looping(child: &ChildState) -> bool {
    // A service that is up has `failing_since` only after a second failure.
    child.failing_since().is_some()
        && matches!(child.state, State::Up | State::Backoff | State::Parked)
}

impl Changes {
    /// Brings the revisions in effect up to date, because a change is about to replace them.
    pub(super) async fn review_revisions(&self) {
        for (tree, ledger) in &self.revisions.stored().ledgers {
            let Some(current) = ledger.current() else { continue };

            let is_in_doubt = failed(ledger).is_some() || current.configuration.cause == Cause::Run;
            if is_in_doubt
                && !current.has_served()
                && self.serving_processes(tree, current).await.is_some()
            {
                self.feed(ChangeInput::Recovered { tree: tree.clone(), number: current.number })
                    .await;
            }

            self.review_trials(tree, current.number).await;

            let names = self.runtime.saver.variables_as_saved(tree);
            if !names.is_subset(&current.saved_variables) {
                self.feed(ChangeInput::Saved { tree: tree.clone(), names }).await;
            }
        }
    }

    /// Records it if a revision that counts as having served is in a crash loop. Returns whether
    /// that may still happen.
    async fn review_trials(&self, tree: &str, number: u64) -> bool {
        let stored = self.revisions.stored();
        let revision = stored.ledgers.get(tree).and_then(serving).filter(|it| it.number == number);
        let Some(revision) = revision else { return false };

        let view = self.runtime.states();
        let now = Moment::now();
        let mut is_open = false;
        let mut looping = None;
        for child in view.within(tree).filter(|child| is_unproven(child, revision, now)) {
            is_open |= matches!(child.state, State::Starting | State::Up | State::Backoff);
            if looping.is_none() && is_looping(&child) {
                looping = Some(child.path.clone());
            }
        }

        let Some(path) = looping else { return is_open };
        self.feed(ChangeInput::Looping { tree: tree.to_owned(), number, path }).await;
        false
    }

    async fn await_steady_run(self, tree: String, number: u64) {
        loop {
            sleep(TRIAL_INTERVAL).await;
            if !self.review_trials(&tree, number).await {
                return;
            }
        }
    }

    /// Watches each revision that has failed in the step from `before` to `after`, until it
    /// recovers or is replaced. A revision that has begun to serve is watched until its
    /// services have run steadily.
    pub(super) fn watch_for_recovery(&self, before: &Machine, after: &Machine) {
        for (tree, ledger) in &after.ledgers {
            let watched = before.ledgers.get(tree).and_then(failed).map(|revision| revision.number);
            if let Some(revision) =
                failed(ledger).filter(|revision| Some(revision.number) != watched)
            {
                spawn(self.clone().await_recovery(tree.clone(), revision.clone()));
            }

            // The revision of `run` is only reviewed before a change, so that an idle daemon has no
            // timer.
            let watched =
                before.ledgers.get(tree).and_then(serving).map(|revision| revision.number);
            let is_new =
                |it: &&Revision| Some(it.number) != watched && it.configuration.cause != Cause::Run;
            if let Some(revision) = serving(ledger).filter(is_new) {
                spawn(self.clone().await_steady_run(tree.clone(), revision.number));
            }
        }
    }

    async fn await_recovery(self, tree: String, revision: Revision) {
        let number = revision.number;
        let is_open = || {
            self.revisions
                .stored()
                .ledgers
                .get(&tree)
                .and_then(failed)
                .is_some_and(|it| it.number == number)
        };

        while is_open() {
            let version = self.runtime.view.load().version;
            let serving = self.serving_processes(&tree, &revision).await;
            sleep(RECOVERY_TIME).await;

            let still_serving = self.serving_processes(&tree, &revision).await;
            // No new view marks the moment at which a process has run for long enough.
            let is_maturing = revision.crash_loop.as_ref().is_some_and(|path| {
                self.runtime.states().row(path).is_some_and(|child| child.state == State::Up)
            });
            if still_serving.is_none() && !is_maturing {
                self.runtime.wait_for_new_view(version).await;
            } else if still_serving.is_some() && still_serving == serving {
                return self.feed(ChangeInput::Recovered { tree, number }).await;
            }
        }
    }

    /// Returns the generations of the services that have kept a revision from going live, if they
    /// all run now, and no service of the tree was started from other files than those of the
    /// revision.
    async fn serving_processes(&self, tree: &str, revision: &Revision) -> Option<Vec<u64>> {
        let mut scopes = self.runtime.unfinished_paths(tree).await?;
        scopes.push(match (&revision.crash_loop, &revision.fault) {
            (Some(path), _) | (None, Some(ChangeFault::NotUp { path, .. })) => path.clone(),
            _ => tree.to_owned(),
        });

        // The view comes first, so that the comparisons cover every start in it.
        let view = self.runtime.view.load_full();
        self.runtime.wait_for_compared_files().await;
        if self.runtime.applied.load().other_files.keys().any(|path| is_within(path, tree)) {
            return None;
        }

        let uptimes = self.runtime.uptimes(Proof::Uptime, tree);
        let now = Moment::now();

        let mut generations = Vec::new();
        for child in
            scopes.iter().flat_map(|top| view.within(top)).filter(|child| child.job.is_none())
        {
            let is_between_crashes = revision.crash_loop.as_ref() == Some(&child.path)
                && child.state == State::Up
                && child.age(now) < STEADY_AFTER;
            if !is_up(&child, &uptimes, now) || is_between_crashes {
                return None;
            }
            generations.push(child.generation);
        }
        if generations.is_empty() { None } else { Some(generations) }
    }
}
