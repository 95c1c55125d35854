//! The typed handle to a supervised ractor actor, which follows its restarts.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ractor::{ActorRef, ActorStatus, Message, MessagingErr, RpcReplyPort};
use tokio::sync::{oneshot, watch};

use super::{Context, OwnCheck, check};

/// The runs of the actor by path. An entry without a reference is an actor that is starting or
/// stopping.
type Runs<M> = BTreeMap<Box<str>, Option<ActorRef<M>>>;

/// A typed handle to an actor that is [a child of a tree](super::Task::actor). `M` is the actor's
/// message type.
///
/// A ractor [`ActorRef`] is valid for one run of an actor. This handle always refers to the current
/// run, so it can be stored for the life of the program. It is created before the tree, which lets
/// actors hold handles to each other. It is cheap to clone.
///
/// Use one handle for one child. An actor finishes its mailbox when it is stopped. Messages that
/// are in the mailbox when it crashes or stops itself are dropped, and are never sent again.
///
/// The examples of the methods use the actor that is shown at [`Task::actor`](super::Task::actor).
/// Methods with a timeout need a tokio runtime whose timers are enabled.
///
/// When the tree has ended, a call waits for its timeout, because another tree may use the handle.
pub struct ActorHandle<M> {
    runs: watch::Sender<Runs<M>>,
    /// The name in ractor's registry.
    name: Option<Arc<str>>,
    /// The path of the instance of a template that this handle is restricted to.
    instance: Option<Arc<str>>,
    pub(super) discards_mailbox: bool,
    /// The number of messages that stops have dropped.
    dropped: Arc<AtomicU64>,
}

/// The error of a request through an [`ActorHandle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ActorError {
    /// The actor was not running and did not start within the timeout. It has not received the
    /// message.
    #[error("cannot reach the actor: it is not running")]
    NotRunning,
    /// The actor did not reply within the timeout. It may still handle the message.
    #[error("cannot get a reply from the actor: it did not reply in time")]
    Timeout,
    /// The actor exited or dropped the reply port. It may have handled the message in part.
    #[error("cannot get a reply from the actor: it exited or dropped the request")]
    NoReply,
}

impl<M: Message> ActorHandle<M> {
    /// Creates a handle for an actor without a name.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{ActorHandle, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let counter = ActorHandle::new();
    /// let child = Task::actor("counter", &counter, |_| (Counter, 0));
    /// assert!(counter.get().is_none());
    /// # Ok(()) }
    /// ```
    pub fn new() -> ActorHandle<M> {
        ActorHandle {
            runs: watch::Sender::default(),
            name: None,
            instance: None,
            discards_mailbox: false,
            dropped: Arc::default(),
        }
    }

    /// Creates a handle for an actor that is registered under `name` in ractor's registry while it
    /// runs. An instance of a template gets the suffix of its path, as in `camera#2`.
    ///
    /// The actor's start fails if another actor of the program has that name. Use
    /// [`ActorHandle::new`] for trees that run side by side, as in parallel tests.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let counter = ActorHandle::named("frames");
    /// let actor = Task::actor("counter", &counter, |_| (Counter, 0));
    /// let running = Builder::new(Supervisor::new("site").child(actor)).start().await?;
    /// assert!(running.ready().await);
    /// assert!(woodward::embed::ractor::registry::where_is("frames").is_some());
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn named(name: impl Into<String>) -> ActorHandle<M> {
        ActorHandle { name: Some(name.into().into()), ..ActorHandle::new() }
    }

    /// Makes a stop discard the actor's mailbox, so that `post_stop` follows the current message.
    /// Use it for commands that must not be carried out after a stop. The discarded messages
    /// are not counted.
    ///
    /// Call it before the handle is passed to [`Task::actor`](super::Task::actor).
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{ActorHandle, Task};
    #[doc = example_actor!()]
    /// let counter = ActorHandle::new().discard_mailbox();
    /// let child = Task::actor("counter", &counter, |_| (Counter, 0));
    /// ```
    pub fn discard_mailbox(self) -> ActorHandle<M> {
        ActorHandle { discards_mailbox: true, ..self }
    }

    /// Returns how many messages have been dropped in all runs, because the actor was killed or
    /// failed before it had finished its mailbox at a stop or restart.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::ActorHandle;
    /// let counter = ActorHandle::<()>::new();
    /// assert_eq!(counter.dropped_messages(), 0);
    /// ```
    pub fn dropped_messages(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(super) fn count_dropped(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns a handle to one instance of a template. `path` is the path of the child that
    /// [`Control::spawn_instance`](super::Control::spawn_instance) returns. The template's own
    /// handle refers to any instance that is running.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{ActorHandle, Builder, Strategy, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let counters = ActorHandle::new();
    /// let template = Task::actor("counter", &counters, |_| (Counter, 0));
    /// let tree = Supervisor::new("site").strategy(Strategy::SimpleOneForOne).child(template);
    /// let running = Builder::new(tree).start().await?;
    /// let counter = counters.instance(running.spawn_instance("site", &[]).await?.path());
    /// assert_eq!(counter.call(Count::Get, TIMEOUT).await?, 0);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn instance(&self, path: &str) -> ActorHandle<M> {
        ActorHandle { instance: Some(path.into()), ..self.clone() }
    }

    /// Returns the actor if it is running, without waiting. The reference is valid until the next
    /// restart.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let counter = ActorHandle::new();
    /// # let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// # let running = Builder::new(tree).start().await?;
    /// assert!(running.ready().await);
    /// assert!(counter.get().is_some());
    /// running.stop().await?;
    /// assert!(counter.get().is_none());
    /// # Ok(()) }
    /// ```
    pub fn get(&self) -> Option<ActorRef<M>> {
        let runs = self.runs.borrow();
        let is_open = |actor: &&ActorRef<M>| actor.get_status() < ActorStatus::Draining;
        match &self.instance {
            Some(path) => runs.get(&**path)?.iter().find(is_open).cloned(),
            None => runs.values().flatten().find(is_open).cloned(),
        }
    }

    /// Waits until the actor is running, and returns it. The reference is valid until the next
    /// restart.
    ///
    /// # Errors
    /// Fails with [`ActorError::NotRunning`] if the actor does not start within `timeout`.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let counter = ActorHandle::new();
    /// # let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// # let running = Builder::new(tree).start().await?;
    /// let actor = counter.wait(TIMEOUT).await?;
    /// println!("the counter is actor {}", actor.get_id());
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn wait(&self, timeout: Duration) -> Result<ActorRef<M>, ActorError> {
        tokio::time::timeout(timeout, self.running()).await.map_err(|_| ActorError::NotRunning)
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    /// Returns the message in [`MessagingErr::SendErr`] if the actor is not running, for example
    /// during a restart. Use [`ActorHandle::send`] to wait for it instead.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let counter = ActorHandle::new();
    /// # let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// # let running = Builder::new(tree).start().await?;
    /// if counter.cast(Count::Add(1)).is_err() {
    ///     println!("the counter is down, so this frame is not counted");
    /// }
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn cast(&self, message: M) -> Result<(), MessagingErr<M>> {
        match self.get() {
            Some(actor) => actor.cast(message),
            None => Err(MessagingErr::SendErr(message)),
        }
    }

    /// Puts a message in the actor's mailbox. If the actor is starting or restarting, it waits for
    /// that first.
    ///
    /// # Errors
    /// Fails with [`ActorError::NotRunning`] if the actor does not start within `timeout`.
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let counter = ActorHandle::new();
    /// # let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// # let running = Builder::new(tree).start().await?;
    /// counter.send(Count::Add(1), TIMEOUT).await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn send(&self, message: M, timeout: Duration) -> Result<(), ActorError> {
        tokio::time::timeout(timeout, self.deliver(message))
            .await
            .unwrap_or(Err(ActorError::NotRunning))
    }

    /// Sends a request and waits for the reply. `request` builds the message from the reply port.
    /// If the actor is starting or restarting, the request waits for that first. `timeout`
    /// covers both waits.
    ///
    /// # Errors
    /// Fails if the actor does not start or reply in time, or if it exits before it replies. Only
    /// [`ActorError::NotRunning`] guarantees that the request had no effect.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::ActorError;
    /// # use woodward::embed::{ActorHandle, Builder, Supervisor, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let counter = ActorHandle::new();
    /// # let tree = Supervisor::new("site").child(Task::actor("counter", &counter, |_| (Counter, 0)));
    /// # let running = Builder::new(tree).start().await?;
    /// assert_eq!(counter.call(Count::Get, TIMEOUT).await?, 0);
    /// running.stop().await?;
    /// let late = counter.call(Count::Get, Duration::from_millis(1)).await;
    /// assert_eq!(late, Err(ActorError::NotRunning));
    /// # Ok(()) }
    /// ```
    pub async fn call<R>(
        &self,
        request: impl FnOnce(RpcReplyPort<R>) -> M,
        timeout: Duration,
    ) -> Result<R, ActorError> {
        let (port, reply) = oneshot::channel();
        let message = request(RpcReplyPort::from((port, timeout)));
        let mut timeout_error = ActorError::NotRunning;
        let exchange = async {
            self.deliver(message).await?;
            timeout_error = ActorError::Timeout;
            reply.await.map_err(|_| ActorError::NoReply)
        };
        let result = tokio::time::timeout(timeout, exchange).await;
        result.unwrap_or(Err(timeout_error))
    }

    /// Creates a health or readiness check that sends a request to the actor, and passes if the
    /// actor replies. It detects an actor that hangs in a handler or has too long a mailbox.
    ///
    /// The request queues behind the message that is being handled. Hand long work, such as an
    /// exposure, to a [thread](super::Task::thread) together with its reply port, as
    /// `examples/telescope.rs` does.
    ///
    /// To examine the reply, use [`call`](ActorHandle::call) inside [`check()`]. The instances of a
    /// template share their checks, so give them a [watchdog](super::Child::watchdog) instead.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{ActorHandle, Task};
    #[doc = example_actor!()]
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let counter = ActorHandle::new();
    /// let child = Task::actor("counter", &counter, |_| (Counter, 0))
    ///     .health(counter.check(Count::Get).every(Duration::from_secs(1)));
    /// # Ok(()) }
    /// ```
    pub fn check<R: Send + 'static>(
        &self,
        request: impl Fn(RpcReplyPort<R>) -> M + Send + Sync + 'static,
    ) -> OwnCheck {
        let handle = self.clone();
        check(move || {
            let (port, reply) = oneshot::channel();
            let is_sent = handle.cast(request(port.into())).is_ok();
            async move {
                if !is_sent {
                    return Err(ActorError::NotRunning);
                }
                reply.await.map(drop).map_err(|_| ActorError::NoReply)
            }
        })
    }

    async fn running(&self) -> ActorRef<M> {
        if self.get().is_none() {
            super::work::note_call().await;
        }
        let mut changes = self.runs.subscribe();
        loop {
            if let Some(actor) = self.get() {
                return actor;
            }
            // This cannot fail, because the handle is a sender.
            let _ = changes.changed().await;
        }
    }

    async fn deliver(&self, mut message: M) -> Result<(), ActorError> {
        loop {
            match self.running().await.cast(message) {
                Ok(()) => return Ok(()),
                Err(MessagingErr::SendErr(unsent)) => message = unsent,
                Err(_) => return Err(ActorError::NotRunning),
            }
            // An actor that is exiting closes its mailbox a moment before it changes its status.
            tokio::task::yield_now().await;
        }
    }

    /// Reserves the entry of a task's path. It waits for an earlier run that was abandoned because
    /// it blocks its thread.
    pub(super) async fn occupy(&self, task: &Context) -> Slot<M> {
        let path = task.path();
        let mut changes = self.runs.subscribe();
        let insert = |runs: &mut Runs<M>| {
            let is_free = !runs.contains_key(path);
            if is_free {
                runs.insert(path.into(), None);
            }
            is_free
        };
        if !self.runs.send_if_modified(insert) {
            task.status("waiting for the previous actor, which blocks its thread");
            while !self.runs.send_if_modified(insert) {
                let _ = changes.changed().await;
            }
            task.status("");
        }
        Slot { handle: self.clone(), path: path.into(), is_withdrawn: AtomicBool::new(false) }
    }
}

/// The entry of one run in a handle. Dropping it removes the entry.
pub(super) struct Slot<M> {
    handle: ActorHandle<M>,
    path: Box<str>,
    is_withdrawn: AtomicBool,
}

impl<M> Slot<M> {
    /// Returns the name under which the actor is registered.
    pub(super) fn name(&self) -> Option<String> {
        let instance = self.path.rfind('#').map_or("", |at| &self.path[at..]);
        self.handle.name.as_ref().map(|name| format!("{name}{instance}"))
    }

    /// Makes the started actor available through the handle.
    pub(super) fn publish(&self, actor: ActorRef<M>) {
        if !self.is_withdrawn.load(Ordering::Relaxed) {
            self.handle.runs.send_modify(|runs| {
                runs.insert(self.path.clone(), Some(actor));
            });
        }
    }

    /// Makes senders wait for the next run. The mailbox of a stopping actor stays open until the
    /// current handler returns.
    pub(super) fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::Relaxed);
        self.handle.runs.send_modify(|runs| {
            runs.insert(self.path.clone(), None);
        });
    }
}

impl<M> Drop for Slot<M> {
    fn drop(&mut self) {
        self.handle.runs.send_modify(|runs| {
            runs.remove(&self.path);
        });
    }
}

impl<M> Clone for ActorHandle<M> {
    fn clone(&self) -> ActorHandle<M> {
        ActorHandle {
            runs: self.runs.clone(),
            name: self.name.clone(),
            instance: self.instance.clone(),
            discards_mailbox: self.discards_mailbox,
            dropped: self.dropped.clone(),
        }
    }
}

impl<M: Message> Default for ActorHandle<M> {
    fn default() -> ActorHandle<M> {
        ActorHandle::new()
    }
}

impl<M> Debug for ActorHandle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ActorHandle { name, instance, .. } = self;
        f.debug_struct("ActorHandle")
            .field("name", name)
            .field("instance", instance)
            .finish_non_exhaustive()
    }
}
