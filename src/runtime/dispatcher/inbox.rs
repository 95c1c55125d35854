//! The dispatcher's input queue, which is drained in each turn.
//!
//! The engine must see all pending input events before it handles deadlines, and the view should be
//! published once for all of them. A ractor mailbox cannot report that it is empty, so it carries
//! only the [`Turn`] message and the inputs wait here.
//!
//! The queue is unbounded because its producers are bounded: one event per step of a worker, and
//! one request per connection.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use ractor::ActorRef;
use tokio::sync::oneshot;
use woodward_engine::{Exit, Gen, Reply, Verb};
use woodward_host::record::events::fact::FactLine;
use woodward_model::plan::{Plan, WorkerPlan};
use woodward_model::util::input::hang::Task;
use woodward_model::util::sync::Locked;

use crate::apply::{ApplyResponse, Forecast, InstalledCredentials, Proposal, Refused};
use crate::embedding::dynamic::Addition;
use crate::recovery::applied::OtherFiles;
use crate::worker::WorkerEvent;
use crate::{ServiceAction, ServiceActionError, Who};

/// The message that makes the dispatcher run a turn. The unit type is a ractor message with and
/// without ractor's `cluster` feature, which an embedding program may turn on.
pub(crate) type Turn = ();

/// An input to the dispatcher.
pub(crate) enum Input {
    /// A request for the engine.
    Request { path: Box<str>, verb: Verb, who: Who, answer: oneshot::Sender<Reply> },
    /// A question about the children that a request would affect.
    Impact { path: Box<str>, verb: Verb, answer: oneshot::Sender<crate::Impact> },
    /// A question about the busy services that an operation would wait for.
    PreviewWait(
        Box<crate::probes::busy::Interruption>,
        oneshot::Sender<crate::probes::busy::WaitPreview>,
    ),
    /// Asks for a copy of the engine, on which a forecast is played.
    CopyEngine(oneshot::Sender<Box<woodward_engine::Engine>>),
    /// A request to add a child that is in no plan.
    AddChild(Box<Addition>),
    /// A request to stop a child and delete it from its supervisor.
    RemoveChild { supervisor: Box<str>, child: Box<str>, who: Who, answer: oneshot::Sender<Reply> },
    /// A generation without an actor has steps to take.
    WakeWorker { generation: Gen },
    /// A request to signal or reload a service.
    ServiceAction {
        path: Box<str>,
        action: ServiceAction,
        who: Who,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    },
    /// A request for the plan and the current generation of a service.
    FindService {
        path: Box<str>,
        answer: oneshot::Sender<Option<crate::access::operator::FoundService>>,
    },
    /// A signal to forward, which woodward received as an init process.
    ForwardSignal {
        path: Box<str>,
        signal: i32,
        answer: oneshot::Sender<Result<(), ServiceActionError>>,
    },
    /// An event from a worker.
    WorkerEvent { generation: Gen, event: WorkerEvent },
    /// A worker's actor has failed. The dispatcher posts this to itself, so that the worker's
    /// earlier events are handled first.
    WorkerFailed { actor: ractor::ActorId, why: String },
    /// A new plan for a tree.
    Apply { proposal: Box<Proposal>, dry: bool, who: Who, answer: oneshot::Sender<ApplyResponse> },
    /// A part of an apply that the engine does not carry out.
    ApplyStep(Box<ApplyStep>),
    /// The cluster starts a failover group on this node.
    Activate { group: Arc<str>, epoch: u64 },
    /// The cluster stops a failover group on this node.
    Deactivate { group: Arc<str>, epoch: u64, kill: bool },
    /// The lease has expired, and the processes of all failover groups have been killed.
    LeaseExpired,
    /// A planned operation that may have to wait for busy services.
    Busy(Box<crate::probes::busy::Request>),
    /// A saved stop or variable has changed.
    SavedChanged,
    /// The event for a stop that was saved or is no longer saved.
    SavedStop(Box<FactLine>),
    /// An update from the service directory.
    Directory(Box<crate::hosts::directory::Update>),
    /// A request to stop all trees in order.
    ShutDown { who: Who },
    /// A request to start a tree again if it was taken over during or after its stop.
    StartAfterStop { tree: Box<str> },
    /// A request to kill everything at once.
    KillAll,
    /// Makes the dispatcher put this path on hold and then panic.
    #[cfg(test)]
    PanicDispatcher { path: Box<str> },
    /// Makes the worker of this path panic.
    #[cfg(test)]
    PanicWorker { path: Box<str> },
}

/// A part of an apply that the engine does not carry out.
pub(crate) enum ApplyStep {
    /// Runs a one-shot of the new plan beside the running tree.
    Run {
        plan: Arc<WorkerPlan>,
        shutdown: Option<std::time::Duration>,
        success: Vec<woodward_engine::spec::Status>,
        started: oneshot::Sender<Gen>,
        ended: oneshot::Sender<Result<Exit, String>>,
    },
    /// Kills such a one-shot.
    Kill(Gen),
    /// Drops the sender when the named files of all services that have started so far have been
    /// compared.
    AwaitComparisons(oneshot::Sender<()>),
    /// The result of such a comparison for each service, and the senders that have waited for it.
    Compared { results: Vec<(String, Gen, Option<OtherFiles>)>, waiting: Vec<oneshot::Sender<()>> },
    /// Lists the credentials of the running services that this plan would leave as they are.
    InstalledCredentials { plan: Arc<Plan>, answer: oneshot::Sender<Vec<InstalledCredentials>> },
    /// Takes a tree out of the stored configuration.
    Remove {
        tree: String,
        dry: bool,
        expected: Option<String>,
        who: Who,
        answer: oneshot::Sender<Result<Forecast, Refused>>,
    },
    /// Forgets a removed tree. The answer is `false` if it has not stopped.
    Forget { tree: String, answer: oneshot::Sender<bool> },
    /// Lists the paths of a tree that an apply has started and that have not come up.
    Unfinished { tree: String, answer: oneshot::Sender<Vec<String>> },
    /// Lists those of these one-shots whose next start will be skipped, because they have run for
    /// an earlier change.
    AlreadyRun { paths: Vec<String>, answer: oneshot::Sender<Vec<String>> },
}

/// A handle to the dispatcher's input queue. It is cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    inputs: VecDeque<Input>,
    state: State,
    /// Whether a turn was requested while one was running.
    needs_another_turn: bool,
    /// The tasks that end with the dispatcher.
    tasks: Vec<Task>,
}

#[derive(Default)]
enum State {
    /// The dispatcher's actor has not started yet or has exited.
    #[default]
    Closed,
    /// No turn is running or requested.
    Idle(ActorRef<Turn>),
    /// A [`Turn`] message has been sent.
    TurnRequested(ActorRef<Turn>),
    /// A turn is running, and it will also handle inputs that arrive meanwhile.
    InTurn(ActorRef<Turn>),
}

impl Inbox {
    /// Connects the queue to the dispatcher's actor, so that inputs trigger turns.
    pub(crate) fn open(&self, dispatcher: ActorRef<Turn>) {
        let mut queue = self.lock();
        queue.state = State::Idle(dispatcher);
        if !queue.inputs.is_empty() {
            queue.request_turn();
        }
    }

    /// Drops all queued and future inputs.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.state = State::Closed;
        queue.tasks.clear();
        let inputs = std::mem::take(&mut queue.inputs);

        // An input may hold closures of an embedding program, whose destructors may post.
        drop(queue);
        drop(inputs);
    }

    /// Stops the dispatcher's actor, which fails the requests that are waiting for a reply.
    pub(crate) fn stop_dispatcher(&self) {
        if let State::Idle(actor) | State::TurnRequested(actor) | State::InTurn(actor) =
            &self.lock().state
        {
            actor.stop(None);
        }
    }

    /// Has a task aborted when the dispatcher is gone.
    pub(crate) fn abort_when_closed(&self, task: Task) {
        let mut queue = self.lock();
        if !matches!(queue.state, State::Closed) {
            queue.tasks.push(task);
        }
    }

    /// Queues an input. If the dispatcher is gone, the input is dropped, which closes its reply
    /// channel.
    pub(crate) fn post(&self, input: Input) {
        let mut queue = self.lock();
        if !matches!(queue.state, State::Closed) {
            queue.inputs.push_back(input);
            queue.request_turn();
        }
    }

    /// Requests a turn for a change that has no input. A turn that is running on another thread may
    /// be past the point where it would notice the change, so another one follows it.
    pub(crate) fn request_turn(&self) {
        let mut queue = self.lock();
        queue.needs_another_turn |= matches!(queue.state, State::InTurn(_));
        queue.request_turn();
    }

    /// Moves all queued inputs into `inputs`, which must be empty, and marks a turn as running.
    pub(crate) fn take_all(&self, inputs: &mut VecDeque<Input>) {
        let mut queue = self.lock();
        queue.state = match std::mem::take(&mut queue.state) {
            State::TurnRequested(dispatcher)
            | State::Idle(dispatcher)
            | State::InTurn(dispatcher) => State::InTurn(dispatcher),
            State::Closed => State::Closed,
        };
        // Swapping reuses the allocations of both queues.
        std::mem::swap(&mut queue.inputs, inputs);
    }

    /// Ends a turn. It requests another one if `again` is set, inputs are waiting or one was
    /// requested.
    pub(crate) fn end_turn(&self, again: bool) {
        let mut queue = self.lock();
        queue.state = match std::mem::take(&mut queue.state) {
            State::InTurn(dispatcher)
            | State::TurnRequested(dispatcher)
            | State::Idle(dispatcher) => State::Idle(dispatcher),
            State::Closed => State::Closed,
        };
        let was_requested = std::mem::take(&mut queue.needs_another_turn);
        if was_requested || again || !queue.inputs.is_empty() {
            queue.request_turn();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.locked()
    }
}

impl Queue {
    fn request_turn(&mut self) {
        self.state = match std::mem::take(&mut self.state) {
            State::Idle(dispatcher) => match dispatcher.cast(()) {
                Ok(()) => State::TurnRequested(dispatcher),
                Err(_) => State::Closed,
            },
            other => other,
        };
    }
}

#[cfg(test)]
mod tests {
    use ractor::{Actor, ActorProcessingErr};

    use super::*;

    struct Silent;

    impl Actor for Silent {
        type Msg = Turn;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<Turn>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_request_during_a_turn_causes_exactly_one_more_turn() {
        let (actor, _) = Actor::spawn(None, Silent, ()).await.expect("it starts");
        let inbox = Inbox::default();
        inbox.open(actor);

        inbox.take_all(&mut VecDeque::new());
        inbox.request_turn();
        inbox.end_turn(false);
        assert!(matches!(inbox.lock().state, State::TurnRequested(_)));

        inbox.take_all(&mut VecDeque::new());
        inbox.end_turn(false);
        assert!(matches!(inbox.lock().state, State::Idle(_)));
    }
}
