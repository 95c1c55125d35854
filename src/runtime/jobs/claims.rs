//! Makes the nodes of a failover group run each due time at most once.
//!
//! The cluster's store has the last settled due time of each job. A node reads it when the group
//! becomes active, and must advance it before each run. A node that fails between the two steps
//! loses that run and does not repeat it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::oneshot::{self, error::TryRecvError};
use woodward_model::plan::schedule::Schedule;
use woodward_model::plan::schedule::ledger::Availability;
use woodward_model::util::task::spawn;

use super::saved::SavedJob;
use crate::dispatcher::inbox::Inbox;

/// The future result of a request to the store. The error is a clause for an event.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// The latest claim of a job.
pub struct LastClaim {
    pub due: i64,
    /// Whether this node has made it.
    pub is_own: bool,
}

/// The settled due times of jobs, in a store that all nodes share.
pub trait Claims: Send + Sync {
    /// Returns the last claim that any node has made for a job.
    fn last(&self, path: &str) -> Pending<Option<LastClaim>>;

    /// Claims a due time. Returns `false` if another node has claimed it or a later one.
    fn claim(&self, path: &str, due: i64) -> Pending<bool>;
}

/// The means to send a request about one job.
pub(super) struct Link<'a> {
    pub(super) claims: Option<&'a Arc<dyn Claims>>,
    pub(super) path: &'a str,
    pub(super) inbox: &'a Inbox,
}

enum Answer {
    Last(Option<LastClaim>),
    Claim { due: i64, is_won: bool },
}

/// What this node knows about the shared progress of a job, during one activation of its group.
#[derive(Default)]
pub(super) struct SharedProgress {
    is_active: bool,
    /// The progress that the store is known to have, once it has been read.
    stored: Option<i64>,
    /// The due time that this node has claimed and may run.
    won: Option<i64>,
    request: Option<oneshot::Receiver<Result<Answer, String>>>,
    /// The last failure and its time. The next request waits for the next second.
    failure: Option<(String, i64)>,
}

impl SharedProgress {
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns whether the first answer of the store is awaited, which may outdate this node's
    /// result.
    pub(super) fn is_loading(&self) -> bool {
        !self.is_loaded() && self.request.is_some() && self.failure.is_none()
    }

    /// Returns what the ledger may assume about the job, which is `Ready` only for a due time that
    /// this node has claimed. Returns `None` while the store's progress is being read.
    pub(super) fn admit(
        &mut self,
        link: &Link<'_>,
        schedule: &Schedule,
        saved: &mut SavedJob,
        now: i64,
        local: Availability,
    ) -> Option<Availability> {
        self.is_active = true;
        let Some(claims) = link.claims else {
            return Some(Availability::Blocked(
                "this cluster has no store for scheduled jobs".to_owned(),
            ));
        };

        self.receive(saved, now);
        let may_send =
            self.request.is_none() && self.failure.as_ref().is_none_or(|(_, at)| *at != now);
        let blocked = self.failure.as_ref().map(|(why, _)| Availability::Blocked(why.clone()));
        if !self.is_loaded() {
            if may_send {
                let last = claims.last(link.path);
                self.send(link.inbox, async move { last.await.map(Answer::Last) });
            }
            return blocked;
        }

        match saved.ledger.open(schedule, now) {
            Some(due) if local == Availability::Ready && self.won != Some(due) => {
                if may_send {
                    let claim = claims.claim(link.path, due);
                    self.send(link.inbox, async move {
                        claim.await.map(|is_won| Answer::Claim { due, is_won })
                    });
                }
                blocked.or_else(|| {
                    Some(Availability::Blocked("etcd did not answer in time".to_owned()))
                })
            }
            _ => Some(local),
        }
    }

    fn send(
        &mut self,
        inbox: &Inbox,
        request: impl Future<Output = Result<Answer, String>> + Send + 'static,
    ) {
        let (answer, answered) = oneshot::channel();
        let inbox = inbox.clone();
        self.request = Some(answered);
        spawn(async move {
            // The receiver is gone if the group has stopped in the meantime.
            if answer.send(request.await).is_ok() {
                inbox.request_turn();
            }
        });
    }

    fn receive(&mut self, saved: &mut SavedJob, now: i64) {
        let answer = match self.request.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => return,
            Some(Err(TryRecvError::Closed)) => Err("the request to etcd was lost".to_owned()),
            Some(Ok(answer)) => answer,
        };

        self.request = None;
        self.failure = None;
        if let Ok(Answer::Last(Some(last))) = &answer
            && !last.is_own
            && last.due > saved.ledger.settled
        {
            saved.supersede_result();
        }

        let ledger = &mut saved.ledger;
        match answer {
            Ok(Answer::Last(last)) => {
                let last = last.map(|claim| claim.due);
                let settled = match (last, std::mem::take(&mut saved.is_new)) {
                    (None, _) => ledger.settled.max(now),
                    (Some(last), true) => last,
                    (Some(last), false) => ledger.settled.max(last),
                };
                if settled != ledger.settled {
                    ledger.settle(settled);
                }
                self.stored = Some(last.unwrap_or(i64::MIN));
            }
            Ok(Answer::Claim { due, is_won }) => {
                self.stored = Some(due);
                if is_won { self.won = Some(due) } else { ledger.settle(ledger.settled.max(due)) }
            }
            Err(why) => {
                ledger.unqueue(&why);
                self.failure = Some((why, now));
            }
        }
    }

    /// Stores progress that was made without a run, so that the next node does not report or repeat
    /// it. A failure is harmless, because a run needs a claim of its own.
    pub(super) fn publish(&mut self, claims: &Arc<dyn Claims>, path: &str, settled: i64) {
        if self.stored.is_some_and(|stored| stored < settled) {
            self.stored = Some(settled);
            spawn(claims.claim(path, settled));
        }
    }
}
