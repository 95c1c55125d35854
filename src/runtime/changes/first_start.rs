//! Gives the revision that `woodward run` starts its outcome. Its services are not on trial.

use std::time::Duration;

use tokio::time::timeout;
use woodward_host::record::state::{self, Moment};
use woodward_host::record::view::State;
use woodward_model::util::task::spawn;

use super::Changes;
use super::machine::{Cause, ChangeFault, ChangeInput, ChangeResult, Machine, Subject};
use super::watch::{interrupted, tree_down};
use crate::verdict::{self, Goal, Judge, Phase, Proof, Retries};

/// How often a tree is judged at most while its root is starting, which thousands of services keep
/// busy.
const INTERVAL_WHILE_STARTING: Duration = Duration::from_secs(1);
/// How long a slow disk may delay a client that waits for a start.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

impl Changes {
    fn first_start_judge(&self, tree: &str, proof: Proof) -> Judge {
        let goal = Goal::all_up(tree, self.runtime.uptimes(proof, tree), Retries::WithinLimits);
        Judge::new(Goal { excuses_decisions: true, ..goal }, Phase::CarriedOut)
    }

    /// Waits for the verdict on the start of a tree. Returns `None` if no verdict is needed any
    /// more.
    pub(super) async fn watch_first_start(
        &self,
        tree: &str,
        subject: Subject,
    ) -> Option<ChangeResult> {
        if self.is_failover_group(tree) {
            return Some(Ok(()));
        }

        self.runtime.wait_for_new_view(0).await;
        let mut judge = self.first_start_judge(tree, Proof::Uptime);
        let mut is_starting = self.root(tree).is_some_and(|root| root.state == State::Starting);

        let verdict = loop {
            _ = timeout(INTERVAL_WHILE_STARTING, self.wait_while_starting(tree)).await;
            let (verdict, wake) = self.runtime.assess(&mut judge, tree).await;
            // A revision that is superseded meanwhile is noticed with the next view.
            if !self.revisions.stored().awaits(tree, subject) {
                break None;
            }

            if let Some(root) = self.root(tree) {
                let is_down = matches!(root.state, State::Stopping | State::Stopped);
                // A stop or a shutdown of a tree that has come up says nothing against its
                // configuration.
                if is_down && !root.cause().is_some_and(state::Cause::is_failure) {
                    break if is_starting {
                        interrupted("the tree was stopped")
                    } else {
                        Some(Ok(()))
                    };
                }
                if let Some(fault) = tree_down(&root) {
                    break Some(Err(fault));
                }
                is_starting &= root.state != State::Up;
            }

            match verdict {
                verdict::Verdict::Met => break Some(Ok(())),
                verdict::Verdict::Failed(unmet) => break Some(Err(ChangeFault::from(&*unmet))),
                verdict::Verdict::Pending { .. } => self.runtime.sleep(wake).await,
            }
        };

        // This makes the daemon return the judge's memory to the system.
        self.progress.notify_apply_finished();
        verdict
    }

    async fn wait_while_starting(&self, tree: &str) {
        loop {
            let version = self.runtime.states().version;
            if self.root(tree).is_none_or(|root| root.state != State::Starting) {
                return;
            }
            self.runtime.wait_for_new_view(version).await;
        }
    }

    /// Returns a success for each first start whose services are all ready. A change that is
    /// submitted before they have reached their uptime would otherwise have no live revision to
    /// roll back to.
    pub(super) fn accept_ready_starts(&self, machine: &Machine) -> Vec<ChangeInput> {
        let is_ready = |tree: &str| {
            let mut judge = self.first_start_judge(tree, Proof::Readiness);
            judge.assess(self.runtime.states().rows(), Moment::now()) == verdict::Verdict::Met
        };

        let mut events = Vec::new();
        for (tree, ledger) in &machine.ledgers {
            let first = ledger
                .current()
                .filter(|it| it.is_under_way() && it.configuration.cause == Cause::Run);
            if let Some(revision) = first
                && is_ready(tree)
            {
                events.push(ChangeInput::Observed {
                    tree: tree.clone(),
                    subject: Subject::Revision(revision.number),
                    verdict: Ok(()),
                });
            }
        }
        events
    }

    /// Stores the success of the first starts before a client is notified that all trees are up, so
    /// that its next command finds them live.
    pub async fn wait_for_first_revisions(&self) {
        let changes = self.clone();
        let stored = spawn(async move {
            let machine = changes.revisions.lock().await;
            let events = changes.accept_ready_starts(&machine);
            if !events.is_empty() {
                changes.advance(machine, events, Vec::new()).await;
            }
        });
        _ = timeout(STORE_TIMEOUT, stored).await;
    }
}
