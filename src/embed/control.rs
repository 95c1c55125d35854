//! A tree that runs, for whoever steers and shows it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::{
    self,
    error::{RecvError, TryRecvError},
};
use tokio::sync::watch;
use woodward_engine::effect::ErrorKind;
use woodward_engine::{Reply, Verb};

use super::{AnyChild, BuildError, Event, Row, State, View, child};
use crate::record::Who;
use crate::record::format::is_within;
use crate::runtime::{Closed, Handle, InstanceError};

/// By whom the record says that something was asked for.
const BY: &str = "the program";

/// Steers and shows a tree. Cheap to clone, for the program's own user interface; every method can be called from any thread
/// and runtime. Paths are full: `site/cameras/left`.
#[derive(Clone)]
pub struct Control {
    pub(super) handle: Handle,
    /// Its other end is there as long as the tree is supervised.
    pub(super) life: watch::Receiver<()>,
}

/// Why something was not done: `cannot restart site/poller: its start failed`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {verb} {path}: {why}")]
#[non_exhaustive]
pub struct Refused {
    /// What was asked for.
    pub verb: &'static str,
    /// Of whom.
    pub path: String,
    /// Why not, in one clause.
    pub why: String,
}

impl Control {
    /// Starts a child that is down; lifts a [`Control::stop_child`]. Returns when it is ready.
    ///
    /// # Errors
    /// There is no such child, its start failed, or the tree is stopping.
    pub async fn start_child_again(&self, path: &str) -> Result<(), Refused> {
        self.ask("start", path, path, Verb::Start).await
    }

    /// Stops a child, and it stays down until somebody starts it. Returns when nothing of it runs.
    ///
    /// # Errors
    /// There is no such child, or the tree is stopping.
    pub async fn stop_child(&self, path: &str) -> Result<(), Refused> {
        self.ask("stop", path, path, Verb::Stop { with_dependents: false }).await
    }

    /// Restarts a child, and whom a crash of it would restart; it is not counted. Returns when it is ready.
    ///
    /// # Errors
    /// There is no such child, it is stopped or held, its start failed, or the tree is stopping.
    pub async fn restart(&self, path: &str) -> Result<(), Refused> {
        self.ask("restart", path, path, Verb::Restart { only: false }).await
    }

    /// From now on nothing at or below this path is restarted: for work on it by hand. `time`: for so long at most.
    ///
    /// # Errors
    /// There is no such child, or the tree is stopping.
    pub async fn hold(&self, path: &str, time: Option<Duration>) -> Result<(), Refused> {
        let until = time.map(|time| self.handle.now() + time);
        self.ask("hold", path, path, Verb::Hold { until }).await
    }

    /// The end of a hold; what ended meanwhile starts.
    ///
    /// # Errors
    /// There is no such child, or the tree is stopping.
    pub async fn release(&self, path: &str) -> Result<(), Refused> {
        self.ask("release", path, path, Verb::Release).await
    }

    /// Adds a child below a supervisor, behind the others, and starts it. It belongs to this run of the tree: a supervisor
    /// that is itself restarted comes back without it.
    ///
    /// # Errors
    /// The supervisor does not run or has a child of this id, the child makes no sense, or its start failed: then it is not
    /// there.
    pub async fn start_child(&self, supervisor: &str, child: impl Into<AnyChild>) -> Result<(), Refused> {
        let refused = |path: String, why: String| Refused { verb: "start", path, why };
        let branch = child::branch(&child.into(), supervisor)
            .map_err(|BuildError { path, why }| refused(path, why))?;
        let id = branch.child.as_ref().map(|child| child.id.to_string()).unwrap_or_default();
        let path = format!("{supervisor}/{id}");
        let mut facts = self.handle.record().follow_facts();
        let reply = self.handle.start_child(supervisor, branch, who()).await;
        self.judge("start", &path, reply, &mut facts)
    }

    /// Starts an instance of the template of a `simple_one_for_one` supervisor; its path. A service has the arguments where
    /// its command says `${arg.name}`, a task asks for them by [`Context::argument`](super::Context::argument).
    ///
    /// # Errors
    /// The supervisor does not run or has no template, an argument is missing or unknown, or the start failed.
    pub async fn start_instance(
        &self,
        supervisor: &str,
        arguments: &[(&str, &str)],
    ) -> Result<String, Refused> {
        let arguments: Vec<(String, String)> =
            arguments.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let verb = "start an instance of";
        let mut facts = self.handle.record().follow_facts();
        let (reply, instance) = match self.handle.start_named_instance(supervisor, &arguments, who()).await {
            Ok((reply, instance)) => (Ok(reply), instance),
            Err(InstanceError::Closed(closed)) => (Err(closed), None),
            Err(InstanceError::Arguments { path, why }) => return Err(Refused { verb, path, why }),
        };
        self.judge(verb, supervisor, reply, &mut facts)?;
        Ok(instance.unwrap_or_default())
    }

    /// Stops a child and forgets it.
    ///
    /// # Errors
    /// There is no such child, or it is the tree itself.
    pub async fn remove_child(&self, path: &str) -> Result<(), Refused> {
        let Some((above, id)) = path.rsplit_once('/') else {
            let why = "it is the root; stop the tree instead".to_owned();
            return Err(Refused { verb: "remove", path: path.to_owned(), why });
        };
        self.ask("remove", path, above, Verb::TerminateChild(id.into())).await?;
        match id.contains('#') {
            // An instance is gone with its end.
            true => Ok(()),
            false => self.ask("remove", path, above, Verb::DeleteChild(id.into())).await,
        }
    }

    /// Resolves when every child is up, or has done its work: true; or when the tree is over or a child has failed for good before that: false.
    pub async fn ready(&self) -> bool {
        let mut statuses = self.statuses();
        loop {
            let Some(view) = self.next(&mut statuses).await else { return false };
            if is_over(&view) || view.rows().any(|row| row.state == State::Parked && row.next.is_none()) {
                return false;
            }
            if view.version > 0 && view.rows().all(is_settled) {
                return true;
            }
        }
    }

    /// Resolves when the tree has ended, by itself or because somebody wanted it, and when nobody supervises it any more.
    pub async fn over(&self) {
        let mut statuses = self.statuses();
        while let Some(view) = self.next(&mut statuses).await {
            if is_over(&view) {
                return;
            }
        }
    }

    /// The next status; `None`: nothing will change any more.
    async fn next(&self, statuses: &mut Statuses) -> Option<Arc<View>> {
        tokio::select! {
            biased;
            () = end(&self.life) => None,
            view = statuses.next() => Some(view),
        }
    }

    /// How everything stands now; never waits.
    pub fn status(&self) -> Arc<View> {
        self.handle.view()
    }

    /// The same each time that something changes, first of all as it is now.
    pub fn statuses(&self) -> Statuses {
        Statuses { handle: self.handle.clone(), version: None }
    }

    /// What happens from now on: starts, ends, restarts and why.
    pub fn events(&self) -> Events {
        Events { facts: self.handle.record().follow_facts(), life: self.life.clone() }
    }

    async fn ask(&self, verb: &'static str, path: &str, to: &str, what: Verb) -> Result<(), Refused> {
        let mut facts = self.handle.record().follow_facts();
        let reply = self.handle.request(to, what, who()).await;
        self.judge(verb, path, reply, &mut facts)
    }

    fn judge(
        &self,
        verb: &'static str,
        path: &str,
        reply: Result<Reply, Closed>,
        facts: &mut broadcast::Receiver<Arc<Event>>,
    ) -> Result<(), Refused> {
        let why = match reply {
            Ok(Reply::Error(ErrorKind::StartFailed)) => {
                let facts = std::iter::from_fn(|| {
                    loop {
                        match facts.try_recv() {
                            // Of too many the last are still there, and it is among them.
                            Err(TryRecvError::Lagged(_)) => {}
                            fact => return fact.ok(),
                        }
                    }
                });
                let own = facts.filter(|fact| is_within(&fact.path, path)).filter_map(|fact| failure(&fact));
                own.last().map_or_else(|| ErrorKind::StartFailed.clause().to_owned(), |(_, why)| why)
            }
            Ok(Reply::Error(kind)) => kind.clause().to_owned(),
            Ok(_) => return Ok(()),
            Err(_) => "the tree is stopping".to_owned(),
        };
        Err(Refused { verb, path: path.to_owned(), why })
    }
}

/// Up, done, or down because a person wants it so. A service that ended well and is not restarted for that has done its work.
fn is_settled(row: &Row) -> bool {
    let done = row.state == State::Stopped && row.held.is_none() && row.exit.as_deref() == Some("exit 0");
    row.is_as_planned() || done
}

fn is_over(view: &View) -> bool {
    view.rows().next().is_some_and(|root| matches!(root.state, State::Stopped | State::Parked))
}

/// Who could not be started and why, if this fact says so.
pub(super) fn failure(fact: &Event) -> Option<(String, String)> {
    let own = fact.kind == "start_failed" && fact.word("why") != Some("child");
    let why = fact.text.strip_prefix("start failed: ").unwrap_or(&fact.text);
    own.then(|| (fact.path.clone(), why.to_owned()))
}

fn who() -> Who {
    Who { by: BY.to_owned(), text: None }
}

/// Resolves when nobody supervises the tree any more.
async fn end(life: &watch::Receiver<()>) {
    let mut life = life.clone();
    while life.changed().await.is_ok() {}
}

/// See [`Control::events`].
#[derive(Debug)]
pub struct Events {
    facts: broadcast::Receiver<Arc<Event>>,
    life: watch::Receiver<()>,
}

impl Events {
    /// The next one; `None`: there will be none, the tree is gone. Whoever is too slow misses the oldest ones.
    pub async fn next(&mut self) -> Option<Arc<Event>> {
        loop {
            let next = tokio::select! {
                biased;
                next = self.facts.recv() => next,
                () = end(&self.life) => return None,
            };
            match next {
                Ok(event) => return Some(event),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

/// See [`Control::statuses`].
pub struct Statuses {
    handle: Handle,
    version: Option<u64>,
}

impl Statuses {
    /// The next one that differs from the last; changes in between are left out.
    pub async fn next(&mut self) -> Arc<View> {
        if let Some(version) = self.version {
            self.handle.changed(version).await;
        }
        let view = self.handle.view();
        self.version = Some(view.version);
        view
    }
}
