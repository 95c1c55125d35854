//! Lets a stopping actor finish its mailbox, and counts the messages that it does not get to.
//!
//! ractor's `drain` marks the end of the mailbox, but differs from a gen_server that traps exits in
//! two ways:
//!
//! * It refuses further messages, so a handler that sends to its own actor would fail. The mailbox
//!   is therefore closed only between two handlers, and the later handlers get a [`Substitute`] as
//!   their own reference.
//! * A kill or an error drops the remaining messages uncounted. The actor therefore goes on to the
//!   end of its mailbox, without calling the program's handlers any more.

use std::marker::PhantomData;
use std::sync::Mutex;

use ractor::{ActorProcessingErr, ActorRef, ActorRuntime, Message};
use woodward_model::util::sync::Locked;

use super::{Context, Outcome};

/// The state of one run's mailbox, which the actor and its task share.
pub(super) struct Mailbox<M> {
    pub(super) task: Context,
    /// Whether a stop discards the messages. Such a mailbox is never closed.
    pub(super) is_discarded: bool,
    state: Mutex<State<M>>,
}

struct State<M> {
    is_handling: bool,
    is_closing: bool,
    substitute: Option<ActorRef<M>>,
    /// The error of a handler while the mailbox was closing.
    failure: Option<ActorProcessingErr>,
    dropped: u64,
}

impl<M: Message> State<M> {
    fn close(&mut self, actor: &ActorRef<M>) {
        if self.is_closing {
            return;
        }
        self.is_closing = true;

        let substitute = ActorRuntime::spawn_instant(None, Substitute::<M>(PhantomData), ());
        self.substitute = substitute.ok().map(|(substitute, _)| substitute);
        // This fails only if the actor has exited.
        let _ = actor.drain();
    }
}

impl<M: Message> Mailbox<M> {
    pub(super) fn new(task: Context, is_discarded: bool) -> Mailbox<M> {
        let state = State {
            is_handling: false,
            is_closing: false,
            substitute: None,
            failure: None,
            dropped: 0,
        };
        Mailbox { task, is_discarded, state: Mutex::new(state) }
    }

    /// Makes the actor exit after the messages that it has accepted.
    pub(super) fn close(&self, actor: &ActorRef<M>) {
        let mut state = self.state.locked();
        if !state.is_handling {
            state.close(actor);
        }
    }

    /// Returns the reference to pass to the next handler, or `None` if no handler may run any more.
    pub(super) fn begin(&self, actor: &ActorRef<M>) -> Option<ActorRef<M>> {
        let is_over =
            if self.is_discarded { self.task.is_stopping() } else { self.task.0.is_aborted() };

        let mut state = self.state.locked();
        state.is_handling = state.failure.is_none() && !is_over;
        if !state.is_handling {
            return None;
        }
        Some(state.substitute.as_ref().unwrap_or(actor).clone())
    }

    pub(super) fn count_dropped(&self) {
        self.state.locked().dropped += 1;
    }

    /// Takes the outcome of a handler, and returns the outcome for ractor.
    pub(super) fn end(&self, actor: &ActorRef<M>, outcome: Outcome) -> Outcome {
        let mut state = self.state.locked();
        state.is_handling = false;
        if self.is_discarded || !self.task.is_stopping() {
            return outcome;
        }

        state.close(actor);
        state.failure = outcome.err();
        Ok(())
    }

    /// Returns the error that [`Mailbox::end`] has held back.
    pub(super) fn take_failure(&self) -> Outcome {
        self.state.locked().failure.take().map_or(Ok(()), Err)
    }

    /// Runs a method of the actor, and cancels it if the task is killed.
    pub(super) async fn unless_killed(&self, method: impl Future<Output = Outcome>) -> Outcome {
        tokio::select! {
            biased;
            outcome = self.task.0.supervise(method) => outcome,
            () = self.task.0.aborted() => Ok(()),
        }
    }

    /// Returns the number of dropped messages and the substitute, after the actor has exited.
    pub(super) fn finish(&self) -> (u64, Option<ActorRef<M>>) {
        let mut state = self.state.locked();
        let dropped = if state.is_closing { state.dropped } else { 0 };
        (dropped, state.substitute.take())
    }
}

/// Accepts and discards the messages that a stopping actor sends to itself.
struct Substitute<M>(PhantomData<fn(M)>);

#[ractor::actor(message = M)]
impl<M: Message> Substitute<M> {
    async fn handle(&self, _: ActorRef<M>, _: M, _: &mut ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}
