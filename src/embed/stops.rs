//! Keeps track of how a tree stops: whether it has begun to or has given up, and which children
//! have failed to stop cleanly.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;
use woodward_engine::{Exit, Reason};
use woodward_host::record::Observer;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::is_within;
use woodward_host::record::state::Cause;
use woodward_model::plan::ChildPath;
use woodward_model::util::sync::Locked;
use woodward_runtime::embedding::dynamic::AddedChild;
use woodward_runtime::embedding::task::Tasks;

use super::{Control, Event, last_output};

/// The most failures that are kept. Children that are added at run time may have ever new IDs.
const MAX_FAILURES: usize = 1000;

/// A child that did not stop cleanly, so its device may be in any state. It is displayed as, for
/// example, `site/dome did not stop cleanly: the shutter is jammed`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} did not stop cleanly: {cause}{}{}", describe_dropped(*.dropped_messages), last_output::describe(.last_lines))]
#[non_exhaustive]
pub struct FailedStop {
    /// The full path of the child.
    pub path: String,
    /// What went wrong.
    pub cause: StopFailure,
    /// The number of messages that were left in an actor's mailbox.
    pub dropped_messages: u64,
    /// The last output of a process that has crashed or was killed, or whose stop command has
    /// failed.
    last_lines: Vec<String>,
    is_stop_command: bool,
}

fn describe_dropped(count: u64) -> String {
    match count {
        0 => String::new(),
        1 => ", and 1 message was dropped".to_owned(),
        _ => format!(", and {count} messages were dropped"),
    }
}

/// The cause of a [`FailedStop`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopFailure {
    /// The child returned this error, panicked, or exited with this status while it was stopping.
    #[error("{0}")]
    Crashed(String),
    /// The service's stop command or one of its hooks failed in this way. The stop command of a
    /// service that was not ready or was unhealthy does not count.
    #[error("{0}")]
    Hook(String),
    /// The child was killed, after its shutdown timeout or at a second signal. With `BrutalKill`,
    /// that is a failure only if messages were dropped.
    #[error("it was killed before it had finished")]
    Killed,
    /// A thread of the task did not return in time, and may still be using its device.
    #[error("its thread did not return in time")]
    Abandoned,
}

impl Control {
    /// Returns the children whose last run did not stop cleanly, oldest first, up to the latest
    /// 1000. A child leaves the list when it starts again. This also works after the tree has
    /// terminated.
    ///
    /// A [`Job`](super::Job) reports its outcome to its caller, so it is listed only while a thread
    /// that it has left behind still runs.
    ///
    /// [`Running::finish`](super::Running::finish) turns the list into an error. It leaves out the
    /// temporary children from [`Control::spawn_child`] that were stopped before the tree was,
    /// unless a thread still runs.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let dome = Task::new("dome", |task| async move {
    ///     task.stopped().await;
    ///     Err("the shutter is jammed".into())
    /// });
    /// let running = Builder::new(Supervisor::new("site").child(dome)).start().await?;
    /// assert!(running.ready().await);
    /// running.stop_child("dome").await?;
    /// assert_eq!(running.failed_stops()[0].path, "site/dome");
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn failed_stops(&self) -> Vec<FailedStop> {
        self.stops.failures(|role| role != Role::Job)
    }
}

/// What a child's failed stop means for the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The child may have left a device in any state, which makes the tree's stop fail.
    Device,
    /// A temporary child that was added at run time. Aborting it does not make the tree's later
    /// stop fail.
    Temporary,
    /// The caller of `run_job` gets the outcome.
    Job,
}

/// What is known about the stops of a tree and its children.
#[derive(Debug)]
pub(super) struct Stops {
    pub(super) tasks: Tasks,
    /// Each call of `run_job` holds a receiver until it returns.
    pub(super) job_calls: watch::Sender<()>,
    /// Whether a second signal has demanded that nothing is waited for.
    pub(super) is_killed: AtomicBool,
    /// Whether the program means to exit when the tree has ended.
    pub(super) ends_program: AtomicBool,
    ledger: Mutex<StopLedger>,
}

impl Stops {
    pub(super) fn new(tasks: Tasks) -> Stops {
        Stops {
            tasks,
            job_calls: watch::Sender::new(()),
            is_killed: false.into(),
            ends_program: false.into(),
            ledger: Mutex::default(),
        }
    }

    /// Returns the failed stops of the children whose role `counts`, and of those whose thread
    /// still runs.
    pub(super) fn failures(&self, counts: fn(Role) -> bool) -> Vec<FailedStop> {
        let lingering = self.tasks.lingering();
        let ledger = self.ledger.locked();

        let still_runs = |failure: &FailedStop| lingering.iter().any(|path| **path == failure.path);
        let selected =
            ledger.failures.values().filter(|(failure, role)| counts(*role) || still_runs(failure));
        selected.map(|(failure, _)| failure.clone()).collect()
    }

    /// Returns the number of the latest event.
    pub(super) fn last_event(&self) -> u64 {
        self.ledger.locked().last_event
    }

    /// Returns the first stop command at or below `path` that has failed after the event `known`.
    pub(super) fn failed_command(&self, path: &str, known: u64) -> Option<FailedStop> {
        let ledger = self.ledger.locked();
        let mut later = ledger.failures.range(known + 1..).map(|(_, (failure, _))| failure);
        later.find(|failure| failure.is_stop_command && is_within(&failure.path, path)).cloned()
    }

    /// Follows whether the root is stopping or has stopped, other than for a restart.
    pub(super) fn is_ending(&self) -> watch::Receiver<bool> {
        self.ledger.locked().is_ending.subscribe()
    }

    /// Returns the cause if the root has exceeded its restart limit, and has not been started
    /// since.
    pub(super) fn gave_up(&self) -> Option<Cause> {
        self.ledger.locked().gave_up.clone()
    }

    /// Calls `add`, which requests a child at `path`, and notes its role before any event of it is
    /// observed.
    pub(super) fn add_with_role<R>(
        &self,
        path: String,
        role: Role,
        add: impl FnOnce() -> (AddedChild, R),
    ) -> (AddedChild, R) {
        let roles = &mut self.ledger.locked().roles;
        // Pruning only a full map keeps the work for each child constant.
        if roles.len() == roles.capacity() {
            roles.retain(|_, requests| requests.iter().any(|(child, _)| !child.is_over()));
            roles.reserve(roles.len());
        }

        let (child, reply) = add();
        let requests = roles.entry(path).or_default();
        requests.retain(|(child, _)| !child.is_over());
        requests.push((child.clone(), role));
        (child, reply)
    }

    /// Notes the messages that an actor has left in its mailbox. Its exit is reported afterwards.
    pub(super) fn count_dropped(&self, path: &str, count: u64) {
        self.ledger.locked().dropped.insert(path.to_owned(), count);
    }
}

impl Observer for Stops {
    fn observe(&self, event: &Event) {
        self.ledger.locked().observe(event);
    }
}

#[derive(Debug, Default)]
struct StopLedger {
    /// The paths that have been given time to stop. A child with `BrutalKill` is meant to be
    /// killed.
    stopping: HashSet<String>,
    /// The failures by the number of their event, and that number for each path.
    failures: BTreeMap<u64, (FailedStop, Role)>,
    numbers: HashMap<String, u64>,
    /// The number of dropped messages of each actor whose exit has not been observed yet.
    dropped: HashMap<String, u64>,
    /// The requests for children that are not devices. A request may be refused because its path
    /// is in use.
    roles: HashMap<String, Vec<(AddedChild, Role)>>,
    is_ending: watch::Sender<bool>,
    /// Whether the next stop of the root is part of a restart.
    is_restarting: bool,
    gave_up: Option<Cause>,
    last_event: u64,
}

impl StopLedger {
    fn observe(&mut self, event: &Event) {
        self.last_event = event.seq;
        if !event.path.is_empty() && !event.path.contains('/') {
            self.observe_root(event);
        }

        match event.event_kind() {
            EventKind::Started => self.clear(&event.path),
            EventKind::Asked => {
                self.stopping.insert(event.path.clone());
            }
            EventKind::Blocked => self.add(event, StopFailure::Abandoned),
            EventKind::HookFailed if event.marks().fails_stop || !event.marks().stop_command => {
                self.add(event, StopFailure::Hook(event.text.clone()));
            }
            EventKind::Ended | EventKind::StartFailed => {
                let root = ChildPath::new(&event.path).tree();
                let is_before_its_turn =
                    event.exit().is_none_or(|end| !end.asked) && self.stopping.contains(root);
                let was_stopping = self.stopping.remove(&event.path) || is_before_its_turn;
                if self.dropped.contains_key(&event.path) {
                    self.add(event, failure_of_exit(event).unwrap_or(StopFailure::Killed));
                } else if was_stopping && let Some(cause) = failure_of_exit(event) {
                    self.add(event, cause);
                }
            }
            _ => {}
        }
    }

    fn observe_root(&mut self, event: &Event) {
        match event.event_kind() {
            EventKind::Restart => self.is_restarting = true,
            EventKind::Stopping => {
                self.is_ending.send_replace(!self.is_restarting);
            }
            EventKind::TreeEnded => {
                self.is_ending.send_replace(true);
            }
            EventKind::Starting => {
                self.is_restarting = false;
                self.gave_up = None;
                self.is_ending.send_replace(false);
            }
            _ => {}
        }

        let cause = event.standing(event.incident).and_then(|standing| standing.cause);
        if let Some(Cause::GaveUp { .. }) = cause {
            self.gave_up = cause;
        }
    }

    fn role(&self, path: &str) -> Role {
        match self.roles.get(path).into_iter().flatten().rfind(|(child, _)| child.is_in_tree()) {
            Some((_, Role::Temporary)) if *self.is_ending.borrow() => Role::Device,
            Some((_, role)) => *role,
            None => Role::Device,
        }
    }

    fn add(&mut self, event: &Event, cause: StopFailure) {
        let role = self.role(&event.path);
        if role == Role::Job && cause != StopFailure::Abandoned {
            return;
        }

        let dropped_messages = self.dropped.remove(&event.path).unwrap_or(0);
        // The first failure of a stop explains the later ones.
        if self.numbers.contains_key(&event.path) {
            return;
        }
        self.numbers.insert(event.path.clone(), event.seq);
        let last_lines = last_output::texts(&event.last_lines());
        let is_stop_command = event.marks().stop_command;
        let path = event.path.clone();
        let failure = FailedStop { path, cause, dropped_messages, last_lines, is_stop_command };
        self.failures.insert(event.seq, (failure, role));

        if self.failures.len() > MAX_FAILURES
            && let Some((_, (oldest, _))) = self.failures.pop_first()
        {
            self.numbers.remove(&oldest.path);
        }
    }

    fn clear(&mut self, path: &str) {
        self.stopping.remove(path);
        self.dropped.remove(path);
        if let Some(number) = self.numbers.remove(path) {
            self.failures.remove(&number);
        }
    }
}

/// Returns how an exit falls short of a clean stop, or `None` if it does not or the event is not an
/// exit.
pub(super) fn failure_of_exit(event: &Event) -> Option<StopFailure> {
    // Shells and the JVM report an orderly exit at SIGINT or SIGTERM as 128 plus the signal.
    let end = event.exit().filter(|end| !matches!(end.exit, Some(Exit::Code(130 | 143))))?;

    match end.reason? {
        Reason::Killed => Some(StopFailure::Killed),
        Reason::Crash => Some(StopFailure::Crashed(
            end.error.map(str::to_owned).or(end.exit.map(woodward_host::record::format::exit))?,
        )),
        _ => None,
    }
}
