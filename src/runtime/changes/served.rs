//! Records what a rollback needs to know about a revision besides its first outcome: whether it has served
//! after all, and which of its variables were saved.

use std::time::Duration;

use tokio::time::sleep;

use super::Changes;
use super::machine::{Cause, Event, Fault, Ledger, Machine, Revision, Stage};
use crate::record::state::Moment;
use crate::runtime::verdict::{Proof, is_up};
use crate::util::task::spawn;

/// How long the services of a failed revision must keep running before it counts as having served.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// Returns the revision in effect if it has failed and has not recovered.
fn failed(ledger: &Ledger) -> Option<&Revision> {
    ledger.current().filter(|current| current.stage == Stage::Failed && !current.has_served())
}

impl Changes {
    /// Brings the revisions in effect up to date, because a change is about to replace them.
    pub(super) async fn review_revisions(&self) {
        for (tree, ledger) in &self.revisions.stored().ledgers {
            let Some(current) = ledger.current() else { continue };

            let is_in_doubt = current.stage == Stage::Failed || current.configuration.cause == Cause::Run;
            if is_in_doubt && !current.has_served() && self.serving_processes(tree, current).await.is_some() {
                self.feed(Event::Recovered { tree: tree.clone(), number: current.number }).await;
            }

            let names = self.runtime.variables_as_saved(tree);
            if !names.is_subset(&current.saved_variables) {
                self.feed(Event::Saved { tree: tree.clone(), names }).await;
            }
        }
    }

    /// Watches each revision that has failed in the step from `before` to `after`, until it recovers or is
    /// replaced.
    pub(super) fn watch_for_recovery(&self, before: &Machine, after: &Machine) {
        for (tree, ledger) in &after.ledgers {
            let watched = before.ledgers.get(tree).and_then(failed).map(|revision| revision.number);
            if let Some(revision) = failed(ledger).filter(|revision| Some(revision.number) != watched) {
                spawn(self.clone().await_recovery(tree.clone(), revision.clone()));
            }
        }
    }

    async fn await_recovery(self, tree: String, revision: Revision) {
        let number = revision.number;
        let is_open = || {
            self.revisions.stored().ledgers.get(&tree).and_then(failed).is_some_and(|it| it.number == number)
        };

        while is_open() {
            let version = self.runtime.view.load().version;
            let serving = self.serving_processes(&tree, &revision).await;
            sleep(RECOVERY_TIME).await;

            let still_serving = self.serving_processes(&tree, &revision).await;
            if still_serving.is_none() {
                self.runtime.wait_for_new_view(version).await;
            } else if still_serving == serving {
                return self.feed(Event::Recovered { tree, number }).await;
            }
        }
    }

    /// Returns the generations of the services that have kept a revision from going live, if they all run
    /// now.
    async fn serving_processes(&self, tree: &str, revision: &Revision) -> Option<Vec<u64>> {
        let mut scopes = self.runtime.unfinished_paths(tree).await?;
        scopes.push(match &revision.fault {
            Some(Fault::NotUp { path, .. }) => path.clone(),
            _ => tree.to_owned(),
        });

        let view = self.runtime.view.load_full();
        let uptimes = self.runtime.uptimes(Proof::Uptime, tree);
        let now = Moment::now();

        let mut generations = Vec::new();
        for child in scopes.iter().flat_map(|top| view.within(top)).filter(|child| child.job.is_none()) {
            if !is_up(&child, &uptimes, now) {
                return None;
            }
            generations.push(child.generation);
        }
        Some(generations).filter(|generations| !generations.is_empty())
    }
}
