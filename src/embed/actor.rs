//! Runs a ractor actor of the program as a task.
//!
//! ractor reports why an actor has exited only to a supervising actor, so each run has a small
//! [`Observer`] that passes those reports on. The task returns only when the actor and its linked
//! actors are gone, even if it is killed. The next run therefore finds their names free and the
//! actor's state dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ractor::{
    Actor, ActorCell, ActorProcessingErr, ActorRef, ActorRuntime, ActorStatus, SpawnErr,
    SupervisionEvent,
};
use tokio::sync::mpsc;
use woodward_model::util::task::spawn;

use super::child::{Child, Routine};
use super::linked::{Links, Tracked};
use super::mailbox::Mailbox;
use super::{ActorHandle, Context, Outcome, Task};

/// How long `pre_start` and `post_start` may take by default.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long linked actors may delay the report of an exit that was not requested. The next run
/// still waits for them.
const LINKED_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit reasons that ractor gives an actor that was killed, or whose runtime has shut down.
const KILLED: [&str; 2] = ["killed", "actor_task_cancelled"];

impl Child<Routine> {
    /// Creates a task that runs a [ractor] actor. `create` is called at each start, and returns the
    /// actor and the arguments of its `pre_start`. Send it messages through `handle`, which
    /// follows the restarts.
    ///
    /// | The actor | In the tree |
    /// |---|---|
    /// | has finished `pre_start` and `post_start` | It is ready. The limit is 60 s, and [`notifies`](Child::notifies) sets another one. [`ready`](Child::ready) replaces the condition. |
    /// | returns an error or panics, in any of its methods | It has crashed. The error with its sources, or the panic message, is the cause. |
    /// | is killed with `ActorCell::kill` | It has crashed. |
    /// | stops because a linked actor has failed, as ractor's default handler does | It has crashed, and that failure is the cause. |
    /// | stops or drains on its own for another reason | It has exited normally. |
    /// | is to be stopped | It handles the messages in its mailbox, unless its handle [discards](ActorHandle::discard_mailbox) them, and runs `post_stop`. Later messages to itself are dropped. |
    /// | exceeds its [shutdown timeout](Child::shutdown) | It is killed at its next `.await`, without `post_stop`. The rest of its mailbox is dropped and [counted](super::FailedStop::dropped_messages). |
    ///
    /// A restart begins only when the previous actor's state has been dropped, its name is free and
    /// its linked actors have exited, so two actors never hold the same device. If one of them
    /// blocks its thread, the new start waits for it, and fails after 60 s.
    ///
    /// For a [watchdog](Child::watchdog), pass a clone of the [`Context`] to the actor and call
    /// [`Context::alive`] from a handler. For a health check, see [`ActorHandle::check`]. `status`
    /// shows the actor with the kind `task`.
    ///
    /// `post_stop` does not run after an error, a panic or a timeout, so park hardware with the
    /// [stop command](Child::stop_command) of its driver. A failed `post_stop` or a kill after the
    /// timeout appears in [`failed_stops`](super::Control::failed_stops), but does not fail `stop`,
    /// `stop_child` or `restart`. The reason that an actor passes to its own `stop` is not
    /// recorded.
    ///
    /// An actor that finishes its mailbox refuses new messages, and its shutdown timeout must cover
    /// both the mailbox and `post_stop`. ractor kills linked actors without their `post_stop`. If
    /// they need it, stop them in the actor's own `post_stop`.
    ///
    /// Your program may turn on ractor's features `cluster` and `async-trait`.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{ActorHandle, Builder, Outcome, State, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
    ///
    /// struct Counter;
    ///
    /// enum Count {
    ///     Add(u32),
    ///     Get(RpcReplyPort<u32>),
    /// }
    ///
    /// impl Actor for Counter {
    ///     type Msg = Count;
    ///     type State = u32;
    ///     type Arguments = u32;
    ///
    ///     async fn pre_start(&self, _: ActorRef<Count>, first: u32) -> Result<u32, ActorProcessingErr> {
    ///         Ok(first)
    ///     }
    ///
    ///     async fn handle(&self, _: ActorRef<Count>, message: Count, sum: &mut u32) -> Outcome {
    ///         match message {
    ///             Count::Add(n) => *sum = sum.checked_add(n).ok_or("the sum is too large")?,
    ///             Count::Get(reply) => drop(reply.send(*sum)),
    ///         }
    ///         Ok(())
    ///     }
    /// }
    ///
    /// let counter = ActorHandle::new();
    /// let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// let running = Builder::new(tree).start().await?;
    ///
    /// let timeout = Duration::from_secs(60);
    /// counter.send(Count::Add(2), timeout).await?;
    /// assert_eq!(counter.call(Count::Get, timeout).await?, 2);
    ///
    /// // The same handle reaches the new actor, which has a new state.
    /// running.restart("counter").await?;
    /// assert_eq!(counter.call(Count::Get, timeout).await?, 0);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn actor<A: Actor>(
        id: impl Into<String>,
        handle: &ActorHandle<A::Msg>,
        create: impl Fn(&Context) -> (A, A::Arguments) + Send + Sync + 'static,
    ) -> Task {
        Task::new(id, body(handle, create)).notifies(START_TIMEOUT)
    }
}

type Run = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// Returns the function of a task that runs an actor.
pub(super) fn body<A, C>(
    handle: &ActorHandle<A::Msg>,
    create: C,
) -> impl Fn(Context) -> Run + Send + Sync + use<A, C>
where
    A: Actor,
    C: Fn(&Context) -> (A, A::Arguments) + Send + Sync + 'static,
{
    let handle = handle.clone();
    let create = Arc::new(create);
    move |task| {
        let handle = handle.clone();
        let create = create.clone();
        Box::pin(async move { run(&task, &handle, &*create).await })
    }
}

async fn run<A: Actor>(
    task: &Context,
    handle: &ActorHandle<A::Msg>,
    create: &(impl Fn(&Context) -> (A, A::Arguments) + Sync),
) -> Outcome {
    let slot = tokio::select! {
        biased;
        () = task.stopped() => return Ok(()),
        slot = handle.occupy(task) => slot,
    };

    let (sender, mut events) = mpsc::unbounded_channel();
    let (observer, _) = ActorRuntime::spawn(None, Observer(sender), ()).await?;
    let _observer = KillOnDrop(observer.get_cell());
    task.0.defer_abort();
    if task.0.is_aborted() {
        return Ok(());
    }

    let (actor, arguments) = create(task);
    let links = Arc::<Links>::default();
    let mailbox = Arc::new(Mailbox::new(task.clone(), handle.discards_mailbox));
    let (actor, starting) = ActorRuntime::spawn_linked_instant(
        slot.name(),
        Tracked { actor, links: links.clone(), mailbox: mailbox.clone() },
        arguments,
        observer.get_cell(),
    )
    .map_err(explain_spawn_error)?;
    let cell = KillOnDrop(actor.get_cell());

    let until_exit = async {
        // ractor's own text calls every failed start a panic.
        let running = starting.await?.map_err(|error| match error {
            SpawnErr::StartupFailed(cause) => cause,
            other => other.into(),
        })?;

        let on_started = || {
            slot.publish(actor.clone());
            task.ready();
        };
        let outcome = wait_for_exit(&mut events, &links, on_started).await;

        // ractor sends its report before it drops the actor and its state.
        running.await?;
        outcome
    };

    let relay_stop = async {
        tokio::select! {
            biased;
            () = task.0.aborted() => {}
            () = task.stopped() => {}
        }
        slot.withdraw();

        if !mailbox.is_discarded && actor.get_status() >= ActorStatus::Running {
            mailbox.close(&actor);
        } else {
            if !task.0.is_aborted() {
                cell.0.stop(None);
            }
            task.0.aborted().await;
            links.add(&cell.0);
            cell.0.kill();
        }
        std::future::pending().await
    };

    let outcome: Outcome = tokio::select! {
        outcome = until_exit => outcome,
        outcome = relay_stop => outcome,
    };
    slot.withdraw();

    let (dropped, substitute) = mailbox.finish();
    if let Some(substitute) = substitute {
        links.add(&substitute.get_cell());
        substitute.kill();
    }
    if dropped > 0 {
        tracing::warn!(dropped, "{}: its stop has dropped {dropped} of its messages", task.path());
        handle.count_dropped(dropped);
        task.control().stops.count_dropped(task.path(), dropped);
    }

    let are_gone = wait_for_linked(task, &links).await;
    if !are_gone {
        spawn(async move {
            links.kill();
            links.wait().await;
            drop(slot);
        });
    }

    // A kill that the supervisor requested is not a failure of the actor.
    if task.0.is_aborted() { Ok(()) } else { outcome }
}

/// Follows the events of an actor until ractor reports its exit, and returns the task's outcome.
async fn wait_for_exit(
    events: &mut mpsc::UnboundedReceiver<SupervisionEvent>,
    links: &Links,
    on_started: impl Fn(),
) -> Outcome {
    loop {
        match events.recv().await {
            Some(SupervisionEvent::ActorStarted(_)) => on_started(),
            Some(SupervisionEvent::ActorFailed(_, error)) => return Err(error),
            Some(SupervisionEvent::ActorTerminated(_, _, reason)) => {
                if reason.is_some_and(|reason| KILLED.contains(&reason.as_str())) {
                    return Err("the actor was killed".into());
                }
                return links.take_failure().map_or(Ok(()), |cause| Err(cause.into()));
            }
            Some(_) => {}
            None => return Err("the actor's ractor supervisor was stopped".into()),
        }
    }
}

/// Waits for the actors that were linked to an actor that has exited, and kills them if the task is
/// aborted. Returns `false` if they outlast [`LINKED_TIMEOUT`] although no stop was requested.
async fn wait_for_linked(task: &Context, links: &Links) -> bool {
    let give_up = async {
        tokio::select! {
            biased;
            () = task.0.aborted() => {}
            () = task.stopped() => task.0.aborted().await,
            () = tokio::time::sleep(LINKED_TIMEOUT) => return,
        }
        links.kill();
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = links.wait() => true,
        () = give_up => false,
    }
}

fn explain_spawn_error(error: SpawnErr) -> ActorProcessingErr {
    match error {
        SpawnErr::ActorAlreadyRegistered(name) => format!(
            "an actor named {name:?} is already registered in this process; use ActorHandle::new() for trees that \
             run side by side"
        )
        .into(),
        other => other.into(),
    }
}

/// Kills an actor when its task returns, panics or is dropped.
struct KillOnDrop(ActorCell);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// The ractor supervisor of one run. It passes its events to the task.
struct Observer(mpsc::UnboundedSender<SupervisionEvent>);

#[ractor::actor(message = ())]
impl Observer {
    async fn handle_supervisor_evt(
        &self,
        _myself: ActorRef<()>,
        event: SupervisionEvent,
        _state: &mut (),
    ) -> Result<(), ActorProcessingErr> {
        // An error only means that the task has been dropped.
        let _ = self.0.send(event);
        Ok(())
    }
}
