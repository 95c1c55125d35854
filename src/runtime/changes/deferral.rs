//! Makes a change wait for busy services while it is being prepared, when it has not changed anything yet.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::machine::Phase;
use super::{Refusal, Terms, Update};
use crate::runtime::apply::{Batch, Operation, Refused, Wanted};
use crate::runtime::busy::{self, Deferral, Interruption};
use crate::runtime::{Handle, Who};
use crate::util::report::{Code, Failure};
use crate::util::sync::Locked;

/// How often a waiting change looks for a reason to give up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the next daemon needs to submit a waiting change again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedChange {
    request: SavedRequest,
    rollback: bool,
    save: Vec<(String, String)>,
    rollout: Option<String>,
    #[serde(default)]
    keeps_environment: bool,
    /// The identities of its configurations. It must not apply files that were edited while it waited.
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
            Operation::Wanted(Wanted::Set(_)) | Operation::Variables(..) | Operation::Groups(..) => {
                return None;
            }
        })
    }
}

fn not_applied(why: &str) -> Refusal {
    Failure::new(Code::TryAgain, format!("cannot apply: {why}; nothing was changed")).into()
}

impl Handle {
    /// Submits a change that was waiting when the previous daemon exited.
    pub(in crate::runtime) fn resume_change(&self, change: SavedChange, who: Who) {
        let operation = match change.request {
            SavedRequest::File(file, vars) => Operation::Wanted(Wanted::File(file, vars)),
            SavedRequest::Undo(None) => Operation::Wanted(Wanted::Before),
            SavedRequest::Undo(Some(tree)) => Operation::Undo(tree),
            SavedRequest::Rollback(tree, to) => Operation::Rollback { tree, to },
            SavedRequest::Remove(tree) => Operation::Remove(tree),
        };
        let SavedChange { rollback, save, rollout, keeps_environment, identities, .. } = change;
        drop(self.submit(
            operation,
            Terms {
                who,
                rollback,
                save,
                rollout,
                keeps_environment,
                resumes: Some(identities),
                ..Terms::default()
            },
        ));
    }

    /// Runs the preparation of a change at a time when no service that the change interrupts is busy.
    pub(super) async fn prepare_when_idle(&self, id: u64, batch: &mut Batch) -> Result<(), Refusal> {
        if batch.terms().resumes.as_ref().is_some_and(|identities| *identities != batch.identities()) {
            return Err(not_applied("the files were edited while the apply was waiting for a busy service"));
        }
        if self.trees_with_busy().is_empty() {
            return Ok(self.prepare(id, batch).await?);
        }
        let earlier = self.wait_for_busy_services(id, batch, Vec::new()).await?;
        self.prepare(id, batch).await?;
        // A migration may have taken long enough for the next exposure to begin.
        self.wait_for_busy_services(id, batch, earlier).await.map(drop)
    }

    /// Waits for each tree of a change. `earlier` is the result of the previous call for the same change.
    async fn wait_for_busy_services(
        &self,
        id: u64,
        batch: &Batch,
        earlier: Vec<Deferral>,
    ) -> Result<Vec<Deferral>, Refusal> {
        let terms = batch.terms();
        let request = self.changes.with_pending(id, |pending| pending.saved_request.clone());
        let saved = |request| SavedChange {
            request,
            rollback: terms.rollback,
            save: terms.save.clone(),
            rollout: terms.rollout.clone(),
            keeps_environment: terms.keeps_environment,
            identities: batch.identities(),
        };
        let change = request.map(saved);
        let mut earlier = earlier.into_iter();
        let mut over = Vec::new();
        for (path, stops) in self.stopped_by(batch).await? {
            let operation = busy::Operation::Apply { stops, change: change.clone() };
            let interruption = Interruption { operation, path, who: terms.who.clone() };
            let mut deferral = self.defer_again(interruption, terms.now, earlier.next());
            self.follow_deferral(id, batch, &mut deferral).await?;
            over.push(deferral);
        }
        Ok(over)
    }

    /// Passes the events of a wait to the client until it is over, or until the change is cancelled or superseded.
    async fn follow_deferral(&self, id: u64, batch: &Batch, deferral: &mut Deferral) -> Result<(), Refusal> {
        let mut examined = HashSet::new();
        let mut is_delayed = false;
        loop {
            match tokio::time::timeout(POLL_INTERVAL, deferral.next()).await {
                Ok(busy::Update::Over(Err(why))) if why == busy::STOPPING => {
                    return Err(Refused::Closed.into());
                }
                Ok(busy::Update::Over(result)) => return result.map_err(|why| not_applied(&why)),
                Ok(busy::Update::Event(event)) => {
                    is_delayed = true;
                    self.changes.waiting_for(id, format!("{}, which is busy", event.path));
                    self.changes.notify(id, Update::Event(event));
                }
                Err(_) if is_delayed => {
                    let is_cancelled = self.changes.with_pending(id, |pending| {
                        let has_left = pending.follower.as_ref().is_some_and(|follower| follower.is_closed());
                        *pending.abort.borrow() || (has_left && batch.terms().is_attended)
                    });
                    if is_cancelled {
                        return Err(not_applied("it was cancelled while it was waiting for a busy service"));
                    }
                    if self.is_superseded(batch, &mut examined).await {
                        return Err(not_applied("a later change has superseded it"));
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// Returns whether a valid change of one of the same trees is queued. `examined` has the changes that are not.
    async fn is_superseded(&self, batch: &Batch, examined: &mut HashSet<u64>) -> bool {
        let stored = self.changes.stored();
        for change in &stored.changes {
            if change.phase != Phase::Queued || !examined.insert(change.id) {
                continue;
            }
            let request = self.changes.pending.locked().get(&change.id).and_then(|it| it.request.clone());
            let Some((operation, terms)) = request.filter(|(it, _)| SavedRequest::of(it).is_some()) else {
                continue;
            };
            let later = self.read_batch(operation, Terms { dry: true, ..terms }).await;
            if later.is_ok_and(|later| later.trees().any(|tree| batch.trees().any(|own| own == tree))) {
                return true;
            }
        }
        false
    }
}
