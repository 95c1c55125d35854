//! Makes a change wait for busy services while it is being prepared, when it has not changed
//! anything yet.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{Cause, ChildState, Moment};
use woodward_host::record::waits::{WaitKind, WaitState};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::machine::Phase;
use super::{Changes, Environment, Following, Terms, Update};
use crate::Who;
use crate::apply::{Batch, Operation, Refused, Wanted};
use crate::probes::busy::{self, Decision, Deferral, Interruption};

/// How often a waiting change looks for a reason to give up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the next daemon needs to submit a waiting change again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedChange {
    request: SavedRequest,
    rollback: bool,
    save: Vec<(String, String)>,
    rollout: Option<String>,
    #[serde(default)]
    keeps_environment: bool,
    #[serde(default)]
    is_exact: bool,
    /// The identities of its configurations. It must not apply files that were edited while it
    /// waited.
    identities: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SavedRequest {
    File(Option<PathBuf>, Vec<(String, String)>),
    Undo(Option<String>),
    Rollback(String, Option<u64>),
    Remove(String),
}

impl SavedRequest {
    pub(super) fn of(operation: &Operation) -> Option<SavedRequest> {
        Some(match operation.clone() {
            Operation::Wanted(Wanted::File(file, vars)) => SavedRequest::File(file, vars),
            Operation::Wanted(Wanted::Before) => SavedRequest::Undo(None),
            Operation::Undo(tree) => SavedRequest::Undo(Some(tree)),
            Operation::Rollback { tree, to } => SavedRequest::Rollback(tree, to),
            Operation::Remove(tree) => SavedRequest::Remove(tree),
            Operation::Wanted(Wanted::Set(_))
            | Operation::Variables(..)
            | Operation::Groups(..) => {
                return None;
            }
        })
    }
}

fn not_applied(why: &str) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot apply: {why}; nothing was changed"))
}

impl Changes {
    /// Submits a change that was waiting when the previous daemon exited.
    pub(crate) fn resubmit(&self, id: String, change: SavedChange, who: Who) {
        let operation = match change.request {
            SavedRequest::File(file, vars) => Operation::Wanted(Wanted::File(file, vars)),
            SavedRequest::Undo(None) => Operation::Wanted(Wanted::Before),
            SavedRequest::Undo(Some(tree)) => Operation::Undo(tree),
            SavedRequest::Rollback(tree, to) => Operation::Rollback { tree, to },
            SavedRequest::Remove(tree) => Operation::Remove(tree),
        };
        let SavedChange {
            rollback, save, rollout, keeps_environment, is_exact, identities, ..
        } = change;
        let is_rollback = matches!(operation, Operation::Rollback { .. });
        let environment =
            if keeps_environment { Environment::Current } else { Environment::Stored };
        let terms = Terms {
            who,
            rollback,
            save,
            rollout,
            // The request has passed its check, so it has chosen or needs no choice.
            environment: is_rollback.then_some(environment),
            accepts_other_files: !is_exact,
            resumes: Some(identities),
            wait_id: Some(id.clone()),
            ..Terms::default()
        };

        let mut updates = self.submit(operation, terms.clone());
        let (client, following) = Following::new();
        self.progress.resumed.locked().insert(id.clone(), (following, terms));

        let changes = self.clone();
        spawn(async move {
            let result = loop {
                match updates.next().await {
                    Update::Finished(result) => break result,
                    // The client may never come back.
                    update => {
                        let _ = client.send(update);
                    }
                }
            };

            // A change that was refused before it could wait again must not leave its services
            // drained.
            if let Err(refusal) = &result {
                let _ =
                    changes.runtime.end_wait(&id, Decision::Cancel(refusal.message.clone())).await;
            }
            let _ = client.send(Update::Finished(result));
        });
    }

    /// Returns all updates of the change that continues this wait of the previous daemon. Only one
    /// client gets them.
    pub fn take_resumed(&self, id: &str) -> Option<(Following, Terms)> {
        self.progress.resumed.locked().remove(id)
    }

    /// Returns the ID of the wait at which a rolling restart in this tree was last cancelled, and
    /// the reason.
    pub(super) fn cancelled_roll(&self, tree: &str) -> Option<(String, String)> {
        let waits = self.runtime.waits.borrow();
        let mut rolls = waits
            .iter()
            .filter(|it| it.kind == WaitKind::RollingRestart && is_within(&it.path, tree));
        let wait = rolls.rfind(|wait| wait.state == WaitState::Cancelled)?;

        Some((
            wait.id.clone(),
            format!("{} did not take place: {}", wait.operation, wait.error.as_ref()?),
        ))
    }

    /// Runs the preparation of a change at a time when no service that the change interrupts is
    /// busy.
    pub(super) async fn prepare_when_idle(
        &self,
        id: u64,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        if batch
            .terms()
            .resumes
            .as_ref()
            .is_some_and(|identities| *identities != batch.identities())
        {
            return Err(not_applied(
                "the files were edited while the apply was waiting for a busy service",
            ));
        }
        if self.runtime.trees_with_busy().is_empty() && batch.terms().resumes.is_none() {
            self.applier().prepare(id, batch).await?;
            return self.applier().check_exact_files(batch).await;
        }

        self.wait_for_busy_services(id, batch).await?;
        self.applier().check_exact_files(batch).await?;
        self.applier().prepare(id, batch).await?;
        // A migration may have taken long enough for the next exposure to begin.
        self.wait_for_busy_services(id, batch).await?;
        self.applier().check_exact_files(batch).await
    }

    /// Waits for all trees of a change at once. A second call for the same change continues the
    /// first wait.
    async fn wait_for_busy_services(&self, id: u64, batch: &Batch) -> Result<(), Failure> {
        let terms = batch.terms();
        let request = self.progress.with_pending(id, |pending| pending.saved_request.clone());
        let saved = |request| SavedChange {
            request,
            rollback: terms.rollback,
            save: terms.save.clone(),
            rollout: terms.rollout.clone(),
            keeps_environment: terms.environment == Some(Environment::Current),
            is_exact: !terms.accepts_other_files,
            identities: batch.identities(),
        };

        let stopped = self.applier().stopped_by(batch).await?;
        let first = stopped.iter().find(|(_, stops)| !stops.is_empty()).or(stopped.first());
        let Some(path) = first.map(|(tree, _)| tree.clone()) else { return Ok(()) };
        let (trees, stops): (Vec<String>, Vec<Vec<String>>) = stopped.into_iter().unzip();
        let not_awaited = self.started_by_failed_revision(id);
        let operation = busy::Operation::Apply {
            stops: stops.concat(),
            change: request.map(saved),
            trees,
            not_awaited,
        };
        let interruption = Interruption { operation, path, who: terms.who.clone() };

        let earlier = self
            .progress
            .with_pending(id, |pending| Some(pending.deferral.as_ref()?.id()?.to_owned()));
        let mut deferral = self.runtime.defer_with_id(
            interruption,
            terms.now,
            earlier.or_else(|| terms.wait_id.clone()),
        );
        self.follow_deferral(id, batch, &mut deferral).await?;
        self.progress.with_pending(id, |pending| pending.deferral = Some(deferral));
        Ok(())
    }

    /// Returns the generations that the revision has started which the change `id` rolls back.
    fn started_by_failed_revision(&self, id: u64) -> Vec<u64> {
        let stored = self.revisions.stored();
        let reverted = stored.change(id).and_then(|change| change.reverts.as_ref());
        let Some((tree, failed)) =
            reverted.and_then(|(tree, number)| Some((tree, stored.revision(tree, *number)?)))
        else {
            return Vec::new();
        };

        let view = self.runtime.states();
        let now = Moment::now();
        let is_its_own = |child: &ChildState| {
            (child.is_known(|local| local.is_on_trial)
                || matches!(child.cause(), Some(Cause::Applied { .. })))
                && !child.is_outdated
                && child.entered().is_some_and(|entered| now.to_wall(entered) >= failed.origin.at)
        };
        view.within(tree).filter(|child| is_its_own(child)).map(|child| child.generation).collect()
    }

    /// Passes the events of a wait to the client until it is over, or until the change is cancelled
    /// or superseded.
    async fn follow_deferral(
        &self,
        id: u64,
        batch: &Batch,
        deferral: &mut Deferral,
    ) -> Result<(), Failure> {
        let mut examined = HashSet::new();
        let mut is_delayed = false;
        loop {
            match tokio::time::timeout(POLL_INTERVAL, deferral.next()).await {
                Ok(busy::Update::Over(Err(busy::Cancellation::Stopping))) => {
                    return Err(Refused::Closed.into());
                }
                Ok(busy::Update::Over(result)) => {
                    return result.map_err(|why| not_applied(&why.to_string()));
                }
                Ok(busy::Update::Event(event)) => {
                    if event.has_kind(EventKind::Deferred) {
                        is_delayed = true;
                        self.progress.waiting_for(id, format!("{}, which is busy", event.path));
                    }
                    self.progress.notify(id, Update::Event(event));
                }
                Err(_) if is_delayed => {
                    let is_cancelled = self.progress.with_pending(id, |pending| {
                        let has_left =
                            pending.follower.as_ref().is_some_and(|follower| follower.is_closed());
                        *pending.abort.borrow() || (has_left && batch.terms().is_attached)
                    });
                    if is_cancelled {
                        return Err(not_applied(
                            "it was cancelled while it was waiting for a busy service",
                        ));
                    }
                    if self.is_superseded(batch, &mut examined).await {
                        return Err(not_applied("a later change has superseded it"));
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// Returns whether a valid change of one of the same trees is queued. `examined` has the
    /// changes that are not.
    async fn is_superseded(&self, batch: &Batch, examined: &mut HashSet<u64>) -> bool {
        let stored = self.revisions.stored();
        for change in &stored.changes {
            if change.phase != Phase::Queued || !examined.insert(change.id) {
                continue;
            }
            let request =
                self.progress.pending.locked().get(&change.id).and_then(|it| it.request.clone());
            let Some((operation, terms)) = request.filter(|(it, _)| SavedRequest::of(it).is_some())
            else {
                continue;
            };
            let later = self.applier().read_batch(operation, Terms { dry: true, ..terms }).await;
            if later
                .is_ok_and(|later| later.trees().any(|tree| batch.trees().any(|own| own == tree)))
            {
                return true;
            }
        }
        false
    }
}
