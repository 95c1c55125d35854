//! Adds, supersedes, cancels and restores planned operations.

use std::time::Duration;

use woodward_engine::Gen;
use woodward_engine::Input as EngineInput;
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::is_within;
use woodward_host::record::waits::OpenWait;
use woodward_model::util::report::{Code, Failure};

use super::{BusyServices, Owner, PendingOperation};
use crate::Who;
use crate::dispatcher::Dispatcher;
use crate::probes::busy::{
    Cancellation, Decision, Interruption, Operation, Request, SavedOperations, SavedWait, Update,
    Updates, no_such_wait,
};

/// How long a new daemon keeps an operation that has not been requested again.
const RESUME_WITHIN: Duration = Duration::from_secs(60);
/// How long a cancellation puts off a restart that woodward itself keeps requesting.
const SPARED_FOR: Duration = Duration::from_secs(3600);

/// Returns whether a `later` command makes an `earlier` one pointless or contradicts it.
fn supersedes(later: &Interruption, earlier: &Interruption) -> bool {
    use Operation::{Recycle, Remove, Restart, Start, Stop};
    match (&later.operation, &earlier.operation) {
        (Start | Restart { .. } | Stop { .. } | Remove, Restart { .. } | Stop { .. })
            if later.path == earlier.path =>
        {
            true
        }
        (Restart { .. } | Stop { .. } | Remove, Restart { .. } | Recycle(_))
        | (Start, Stop { .. }) => is_within(&earlier.path, &later.path),
        _ => false,
    }
}

/// Returns whether the engine or the cluster will request this operation of the previous daemon
/// again. Neither knows its ID.
fn is_about_to_be_repeated(pending: &PendingOperation) -> bool {
    matches!(pending.owner, Owner::PreviousDaemon(_))
        && matches!(pending.interruption.operation, Operation::Roll(_) | Operation::Handover)
}

impl BusyServices {
    /// Takes over the operations of the previous daemon.
    pub(in crate::dispatcher) fn restore(
        &mut self,
        waiting: Vec<SavedWait>,
        others: SavedOperations,
    ) {
        self.saved = (waiting.clone(), others.clone());
        self.ended = others.ended;

        for saved in waiting.into_iter().chain(others.under_way) {
            let owner = match saved.interruption.operation {
                Operation::Provider { .. } => Owner::Peer,
                Operation::Recycle(_) => Owner::Dispatcher,
                Operation::Remove | Operation::Apply { change: None, .. } => {
                    Owner::PreviousDaemon(clock::now())
                }
                _ => Owner::PreviousDaemon(clock::now() + RESUME_WITHIN),
            };
            self.operations.push(PendingOperation::from_saved(saved, owner));
        }
        self.publish();
    }

    /// Adds an operation, or continues the one with this `id` or the same one of the previous
    /// daemon.
    fn add(
        &mut self,
        interruption: Interruption,
        id: Option<&str>,
        owner: Owner,
    ) -> &mut PendingOperation {
        let is_same = |pending: &PendingOperation| {
            Some(&*pending.id) == id
                || is_about_to_be_repeated(pending) && pending.interruption.repeats(&interruption)
        };
        let at = self.operations.iter().position(is_same).unwrap_or(self.operations.len());

        match self.operations.get_mut(at) {
            Some(pending) => pending.wait_again(interruption, owner),
            None => self.operations.push(PendingOperation::new(
                id.map(str::to_owned),
                interruption,
                owner,
            )),
        }
        self.has_changes = true;
        &mut self.operations[at]
    }

    /// Returns the apply whose wait this step of a rolling restart continues. An apply waits in
    /// advance for the only instance of a template, which must not get another `max`.
    fn apply_before(&self, step: &Interruption) -> Option<&PendingOperation> {
        let Operation::Roll(_) = step.operation else { return None };

        self.operations.iter().rfind(|pending| {
            matches!(pending.interruption.operation, Operation::Apply { .. })
                && pending.proceeding.as_ref().is_some_and(|it| it.stops.contains(&step.path))
                && !pending.signalled.contains(&step.path)
        })
    }

    fn has(&self, operation: &Operation) -> bool {
        self.operations
            .iter()
            .any(|it| it.interruption.operation == *operation && !is_about_to_be_repeated(it))
    }
}

impl Dispatcher {
    pub(in crate::dispatcher) fn handle_busy_request(&mut self, request: Request) {
        // Each requester may be gone.
        match request {
            Request::Defer { interruption, now, id, updates } => {
                self.defer(interruption, now, id, updates)
            }
            Request::Restored(answer) => {
                let _ = answer.send(self.operations_to_resume());
            }
            Request::End { id, decision, answer } => {
                let _ = answer.send(self.decide_wait(&id, decision));
            }
        }
    }

    fn defer(
        &mut self,
        interruption: Interruption,
        now: bool,
        id: Option<String>,
        updates: Updates,
    ) {
        let ended = self.busy.ended.iter().find(|wait| Some(&wait.id) == id.as_ref());
        if let Some(why) = ended.and_then(|wait| wait.error.clone()) {
            let why = Cancellation::of_ended_wait(why);
            let _ = updates.send((Update::Over(Err(why)), None));
            return;
        }

        let is_new = self.busy.operations.iter().all(|pending| Some(&pending.id) != id.as_ref());
        let is_superseded = |pending: &mut PendingOperation| {
            is_new && pending.can_cancel() && supersedes(&interruption, &pending.interruption)
        };
        let mut repeated = None;
        for pending in self.busy.operations.extract_if(.., is_superseded).collect::<Vec<_>>() {
            self.cancel_operation(
                &pending,
                Cancellation::Because(format!("it was superseded by {interruption}")),
            );
            if pending.interruption.repeats(&interruption) {
                repeated = Some(pending);
            }
        }

        if let Operation::Apply { trees, .. } = &interruption.operation {
            let services = self.busy.services.values_mut();
            let of_trees = services.filter(|it| trees.iter().any(|tree| is_within(&it.path, tree)));
            for watched in of_trees {
                watched.rolls_now = now;
            }
            self.busy.hurried_trees.retain(|tree| !trees.contains(tree));
            if now {
                self.busy.hurried_trees.extend(trees.iter().cloned());
            }
        }

        let is_untracked = self.has_nothing_to_protect()
            && self.busy.operations.is_empty()
            && interruption.operation != Operation::Shutdown;
        if is_untracked || interruption.operation == Operation::Start {
            let _ = updates.send((Update::Over(Ok(())), None));
            return;
        }

        let pending = self.busy.add(interruption, id.as_deref(), Owner::Task(updates));
        pending.is_hurried |= now;
        // Repeating a command must not give the services another `max`.
        if let Some(earlier) = repeated {
            pending.wait = earlier.wait.continued();
            pending.requested = earlier.requested;
        }
    }

    /// Returns the operations of the previous daemon that have to be requested again.
    fn operations_to_resume(&mut self) -> Vec<(String, Interruption)> {
        let mut operations = std::mem::take(&mut self.busy.operations);
        let mut resumed = Vec::new();

        for pending in
            operations.iter_mut().filter(|it| matches!(it.owner, Owner::PreviousDaemon(_)))
        {
            // The daemon may have died between permitting a command and carrying it out.
            if pending.was_delayed
                && pending.interruption.operation.is_command()
                && !self.has_begun(pending)
            {
                pending.proceeding = None;
            }
            match pending.proceeding {
                Some(_) => pending.owner = Owner::Dispatcher,
                None => resumed.push((pending.id.clone(), pending.interruption.clone())),
            }
        }

        self.busy.operations = operations;
        resumed
    }

    /// Cancels an operation or lets it go ahead, and returns what has become of it. `name` is its
    /// ID, or the failover group that it hands over.
    fn decide_wait(&mut self, name: &str, decision: Decision) -> Result<OpenWait, Failure> {
        let is_named = |PendingOperation { id, interruption, .. }: &PendingOperation| {
            id == name || interruption.operation == Operation::Handover && interruption.path == name
        };
        let at =
            self.busy.operations.iter().position(is_named).ok_or_else(|| no_such_wait(name))?;
        let pending = &self.busy.operations[at];
        let id = pending.id.clone();
        let refusal = |code, why: &str| {
            Failure::new(code, format!("cannot cancel {}: {why}", pending.interruption))
        };

        match decision {
            Decision::GoAhead(who) => {
                let text = format!(
                    "{} no longer waits: {} told it to go ahead now",
                    pending.interruption, who.by
                );
                let event = pending.report(
                    &pending.interruption.path,
                    0,
                    EventData::Plain(EventKind::DeferralOverridden),
                    text,
                );
                self.record.fact(event.wanted_by(&who));
                for it in self.busy.operations.iter_mut().filter(|it| it.id == id) {
                    it.is_hurried = true;
                }
                self.busy.operations[at].was_delayed = true;
            }
            Decision::Cancel(_) if matches!(pending.owner, Owner::Peer) => {
                return Err(refusal(Code::Failed, "it belongs to another host").hint(format!(
                    "run woodward waits --cancel {id} on the host of the provider"
                )));
            }
            Decision::Cancel(_) if !pending.can_cancel() => {
                return Err(refusal(Code::Failed, "it has already begun").hint(format!(
                    "let it finish, or interrupt the work with woodward waits --now {id}"
                )));
            }
            Decision::Cancel(_) if is_about_to_be_repeated(pending) => {
                return Err(refusal(Code::TryAgain, "the daemon has just been replaced")
                    .hint("repeat the command in a few seconds"));
            }
            Decision::Cancel(why) => {
                let pending =
                    PendingOperation { was_delayed: true, ..self.busy.operations.remove(at) };
                self.cancel_operation(&pending, Cancellation::Because(why.clone()));

                match pending.interruption.operation {
                    Operation::Roll(generation) => {
                        self.feed_engine(EngineInput::CancelRoll(Gen(generation)))
                    }
                    Operation::Recycle(generation) => {
                        self.busy.spared.insert(Gen(generation), clock::now() + SPARED_FOR);
                    }
                    _ => {}
                }
            }
        }

        self.run_deferred();
        let found = self.busy.published.borrow().iter().find(|wait| wait.id == id).cloned();
        found.ok_or_else(|| no_such_wait(name))
    }

    /// Restarts a service with its restart group once nothing that this interrupts is busy. The
    /// restart is not counted. It is dropped if the generation exits first, or is held by then.
    pub(in crate::dispatcher) fn restart_when_idle(&mut self, generation: Gen, who: Who) {
        self.busy.spared.retain(|_, until| clock::now() < *until);

        if !self.busy.spared.contains_key(&generation) {
            self.add_own(generation, Operation::Recycle(generation.0), who);
        }
    }

    /// Adds the step of a rolling restart that replaces this generation.
    pub(super) fn add_roll(&mut self, generation: Gen) {
        self.add_own(generation, Operation::Roll(generation.0), Who::default());
    }

    fn add_own(&mut self, generation: Gen, operation: Operation, who: Who) {
        if let Some(id) = self.engine.path_of(generation)
            && !self.busy.has(&operation)
        {
            let interruption = Interruption { operation, path: self.engine.path(id), who };
            let earlier = self
                .busy
                .apply_before(&interruption)
                .map(|apply| (apply.wait.clone(), apply.requested));

            let pending = self.busy.add(interruption, None, Owner::Dispatcher);
            if let Some((wait, requested)) = earlier {
                pending.wait = wait.continued();
                pending.requested = requested;
            }
        }
    }

    /// Ends the operations of other hosts, except those for whose ID and path `keeps` is true.
    pub(in crate::dispatcher) fn leave_waits(&mut self, keeps: impl Fn(&str, &str) -> bool) {
        let count = self.busy.operations.len();
        self.busy
            .operations
            .retain(|it| !matches!(it.owner, Owner::Peer) || keeps(&it.id, &it.interruption.path));

        if self.busy.operations.len() < count {
            self.busy.has_changes = true;
            self.busy.wake_at(clock::now());
        }
    }
}
