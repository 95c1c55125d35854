//! The kernel's mailbox: a queue in front of its actor, emptied as a whole in one turn.
//!
//! The engine wants all events of a moment before it hears that time has passed, and one publication of the view for
//! all of them. An actor's own mailbox cannot say that it is empty, so it only carries the word that a turn is due,
//! and what there is to do waits here. Unbounded: who fills it is bounded (one outcome per step of a worker, one
//! request per connection).

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ractor::ActorRef;
use tokio::sync::oneshot;
use woodward_engine::{Exit, Gen, Reply, Verb};

use super::apply::{Forecast, Proposal, Refused, Verdict};
use super::branch::Branch;
use super::worker::WorkerEvent;
use super::{InstanceError, ServiceAction, ServiceActionError, Who};
use crate::plan::WorkerPlan;

/// A turn of the kernel is due.
pub(super) struct Turn;

/// What the kernel has to look at.
pub(super) enum Input {
    /// A request for the engine.
    Request { path: Box<str>, verb: Verb, who: Who, answer: oneshot::Sender<Reply> },
    /// An instance of a template.
    Instance { path: Box<str>, args: Vec<(String, String)>, who: Who, answer: InstanceAnswer },
    /// A child that no plan has.
    Child { above: Box<str>, branch: Box<Branch>, who: Who, answer: oneshot::Sender<Reply> },
    /// Something has happened to a generation that has no actor.
    Look { generation: Gen },
    /// A signal or a reload.
    ServiceAction {
        path: Box<str>,
        action: ServiceAction,
        who: Who,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    },
    /// A signal that an init was sent.
    PassOn { path: Box<str>, signal: i32, answer: oneshot::Sender<Result<(), ServiceActionError>> },
    /// A worker has something to say.
    WorkerEvent { generation: Gen, event: WorkerEvent },
    /// A worker's actor failed; sent by the kernel to itself, so that everything the worker said goes before.
    WorkerFailed { actor: ractor::ActorId, why: String },
    /// A tree was read anew.
    Apply { proposal: Box<Proposal>, dry: bool, who: Who, answer: oneshot::Sender<Verdict> },
    /// A part of an apply that the engine does not carry out.
    ApplyStep(Box<ApplyStep>),
    /// A group's tree is to run.
    Activate { group: Arc<str>, epoch: u64 },
    /// A group's tree is to end.
    Deactivate { group: Arc<str>, epoch: u64, kill: bool },
    /// What runs in any group has been killed.
    TermOver,
    /// Ordered stop of everything.
    ShutDown { who: Who },
    /// No more patience: kill everything.
    KillAll,
    /// The kernel is to hold this path, and to panic.
    #[cfg(test)]
    Poison { path: Box<str> },
    /// The worker of this path is to panic.
    #[cfg(test)]
    Fault { path: Box<str> },
}

/// A part of an apply that the engine does not carry out.
pub(super) enum ApplyStep {
    /// Runs a one-shot of the new plan beside the running tree.
    Run { plan: Arc<WorkerPlan>, started: oneshot::Sender<Gen>, ended: oneshot::Sender<Result<Exit, String>> },
    /// Kills such a one-shot.
    Kill(Gen),
    /// Takes a tree out of the stored configuration.
    Remove { tree: String, dry: bool, who: Who, answer: oneshot::Sender<Result<Forecast, Refused>> },
    /// Forgets a removed tree. The answer is `false` if it has not stopped.
    Forget { tree: String, answer: oneshot::Sender<bool> },
    /// Lists the paths of a tree that an apply has started and that have not come up.
    #[cfg(feature = "full")]
    Unfinished { tree: String, answer: oneshot::Sender<Vec<String>> },
}

/// Where the answer to [`Input::Instance`] goes: the engine's, and the path of what was started.
pub(super) type InstanceAnswer = oneshot::Sender<Result<(Reply, Option<String>), InstanceError>>;

/// The sending side. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Inbox(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    inputs: VecDeque<Input>,
    state: State,
}

#[derive(Default)]
enum State {
    /// The kernel's actor is not there yet.
    #[default]
    Closed,
    /// Nothing has been said since the last turn began.
    Quiet(ActorRef<Turn>),
    /// A turn is on its way.
    Called(ActorRef<Turn>),
    /// It has begun, and takes whatever comes meanwhile.
    Busy(ActorRef<Turn>),
}

impl Inbox {
    /// From now on turns are called for.
    pub(super) fn open(&self, kernel: ActorRef<Turn>) {
        let mut queue = self.lock();
        queue.state = State::Quiet(kernel);
        if !queue.inputs.is_empty() {
            queue.call();
        }
    }

    /// Drops what waits and whatever comes: nobody will look at it.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        queue.state = State::Closed;
        queue.inputs.clear();
    }

    /// Puts something in; dropped when the kernel is gone, which whoever waits for an answer notices.
    pub(super) fn post(&self, input: Input) {
        let mut queue = self.lock();
        if !matches!(queue.state, State::Closed) {
            queue.inputs.push_back(input);
            queue.call();
        }
    }

    /// Calls for a turn.
    pub(super) fn call(&self) {
        self.lock().call();
    }

    /// Puts everything that waits into `inputs`, which is empty; the turn has begun, or goes on.
    pub(super) fn take(&self, inputs: &mut VecDeque<Input>) {
        let mut queue = self.lock();
        queue.state = match std::mem::take(&mut queue.state) {
            State::Called(kernel) | State::Quiet(kernel) | State::Busy(kernel) => State::Busy(kernel),
            State::Closed => State::Closed,
        };
        // Each keeps the room it has.
        std::mem::swap(&mut queue.inputs, inputs);
    }

    /// Ends a turn, whether it took anything or not. Another one is called for if there is more to do: `again`, or something waits.
    pub(super) fn rest(&self, again: bool) {
        let mut queue = self.lock();
        queue.state = match std::mem::take(&mut queue.state) {
            State::Busy(kernel) | State::Called(kernel) | State::Quiet(kernel) => State::Quiet(kernel),
            State::Closed => State::Closed,
        };
        if again || !queue.inputs.is_empty() {
            queue.call();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn call(&mut self) {
        self.state = match std::mem::take(&mut self.state) {
            State::Quiet(kernel) => match kernel.cast(Turn) {
                Ok(()) => State::Called(kernel),
                Err(_) => State::Closed,
            },
            other => other,
        };
    }
}
