//! Keeps track of the actors that are linked to a supervised actor.
//!
//! ractor kills and forgets an actor's linked actors before it reports the exit, and does not wait
//! for them. [`Tracked`] therefore wraps the program's actor, and notes the linked actors at every
//! point at which it can exit.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_model::util::sync::Locked;

use super::error_chain;
use super::mailbox::Mailbox;

/// ractor does not reveal whether a handler has stopped its own actor. It handles that stop before
/// anything else, so an exit that begins within this time after the handler has returned was caused
/// by it.
const STOP_DELAY: Duration = Duration::from_secs(1);

/// What is known about the linked actors of one run.
#[derive(Default)]
pub(super) struct Links {
    actors: Mutex<HashMap<ActorId, ActorCell>>,
    /// The failure of a linked actor and the time when it was handled, if nothing has been handled
    /// since.
    failure: Mutex<Option<(String, Time)>>,
}

impl Links {
    /// Notes the actors that are linked to `actor` now, in addition to the known ones.
    pub(super) fn add(&self, actor: &ActorCell) {
        self.actors.locked().extend(linked_to(actor));
    }

    /// Kills the linked actors, including those that are already stopping, which ractor spares.
    pub(super) fn kill(&self) {
        for actor in self.actors.locked().values() {
            actor.kill();
        }
    }

    /// Waits until all linked actors have exited.
    pub(super) async fn wait(&self) {
        let actors: Vec<ActorCell> = self.actors.locked().values().cloned().collect();
        for actor in actors {
            // Without a timeout, this cannot fail.
            let _ = actor.wait(None).await;
        }
    }

    /// Returns the failure of a linked actor that made the actor stop itself.
    pub(super) fn take_failure(&self) -> Option<String> {
        self.failure.locked().take().map(|(text, _)| text)
    }
}

/// Returns the actors that are linked to `actor`, directly or through others.
fn linked_to(actor: &ActorCell) -> HashMap<ActorId, ActorCell> {
    let mut found = HashMap::new();
    let mut pending = actor.get_children();
    while let Some(linked) = pending.pop() {
        if found.insert(linked.get_id(), linked.clone()).is_none() {
            pending.extend(linked.get_children());
        }
    }
    found
}

/// Notes the linked actors when a method returns, panics or is cancelled.
struct NoteOnDrop<'a> {
    links: &'a Links,
    /// `None` if nothing needs to be noted.
    actor: Option<ActorCell>,
}

impl Drop for NoteOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(actor) = &self.actor {
            // The actor has not exited yet, so an actor that is missing now has exited or was
            // unlinked on purpose.
            *self.links.actors.locked() = linked_to(actor);
        }
    }
}

/// The program's actor, whose methods run as a part of its task.
pub(super) struct Tracked<A: Actor> {
    pub(super) actor: A,
    pub(super) links: Arc<Links>,
    pub(super) mailbox: Arc<Mailbox<A::Msg>>,
}

#[ractor::actor(message = A::Msg, state = A::State, arguments = A::Arguments)]
impl<A: Actor> Tracked<A> {
    async fn pre_start(
        &self,
        myself: ActorRef<A::Msg>,
        arguments: A::Arguments,
    ) -> Result<A::State, ActorProcessingErr> {
        let _note = NoteOnDrop { links: &self.links, actor: Some(myself.get_cell()) };
        self.mailbox.task.0.supervise(self.actor.pre_start(myself, arguments)).await
    }

    async fn post_start(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        let _note = NoteOnDrop { links: &self.links, actor: Some(myself.get_cell()) };
        self.mailbox.task.0.supervise(self.actor.post_start(myself, state)).await
    }

    async fn handle(
        &self,
        myself: ActorRef<A::Msg>,
        message: A::Msg,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some(own) = self.mailbox.begin(&myself) else {
            self.mailbox.count_dropped();
            return Ok(());
        };

        *self.links.failure.locked() = None;
        let mut note = NoteOnDrop { links: &self.links, actor: Some(myself.get_cell()) };
        let outcome = self.mailbox.unless_killed(self.actor.handle(own, message, state)).await;
        self.mailbox.end(&myself, outcome)?;

        // The actor goes on, and an actor that it has spawned announces itself with an event.
        note.actor = None;
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        let _note = NoteOnDrop { links: &self.links, actor: Some(myself.get_cell()) };
        let failure = match &event {
            SupervisionEvent::ActorFailed(linked, error) => {
                let name = linked.get_name().unwrap_or_else(|| linked.get_id().to_string());
                Some(format!("its linked actor {name} failed: {}", error_chain(&**error)))
            }
            _ => None,
        };

        let Some(own) = self.mailbox.begin(&myself) else { return Ok(()) };
        let outcome =
            self.mailbox.unless_killed(self.actor.handle_supervisor_evt(own, event, state)).await;
        self.mailbox.end(&myself, outcome)?;
        *self.links.failure.locked() = failure.map(|text| (text, clock::now()));
        Ok(())
    }

    async fn post_stop(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        self.links.failure.locked().take_if(|(_, at)| clock::now().since(*at) > STOP_DELAY);
        let _note = NoteOnDrop { links: &self.links, actor: Some(myself.get_cell()) };

        self.mailbox.take_failure()?;
        if self.mailbox.task.0.is_aborted() {
            return Ok(());
        }
        self.mailbox.unless_killed(self.actor.post_stop(myself, state)).await
    }
}
