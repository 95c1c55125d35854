//! Connects planned operations with other hosts. [`crate::hosts::stop_order`] describes
//! the protocol.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::Input as EngineInput;
use woodward_engine::view::State;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::is_within;
use woodward_host::record::state::Moment;
use woodward_host::record::waits::{AwaitedService, WaitReason};
use woodward_model::plan::ChildPath;
use woodward_model::util::values::timestamps::Timestamp;

use super::{Owner, PendingOperation};
use crate::Who;
use crate::dispatcher::Dispatcher;
use crate::dispatcher::external::printable;
use crate::hosts::directory::{Claim, Intent, Offer, Phase};
use crate::hosts::stop_order::{CONFIRM_TIMEOUT, Dependent, SILENCE_TIMEOUT};
use crate::probes::busy::wait::Wait;
use crate::probes::busy::{Interruption, Operation, Update};

/// The most services that a claim names for one operation, which bounds the size of its key in
/// etcd.
const MAX_NAMED: usize = 32;

impl PendingOperation {
    /// Returns the provider's node and its intent, if the external child at `path` has joined this
    /// operation.
    fn joined_by(&self, path: &str) -> Option<(&String, &Intent)> {
        match &self.interruption.operation {
            Operation::Provider { node, intent } if self.interruption.path == path => {
                Some((node, intent))
            }
            _ => None,
        }
    }

    /// Returns whether this is an operation of another host that has begun there.
    pub(super) fn proceeds_elsewhere(&self) -> bool {
        self.joined_by(&self.interruption.path)
            .is_some_and(|(_, intent)| intent.phase != Phase::Waiting)
    }

    fn to_intent(&self, node: &str) -> Intent {
        let described = || format!("{} on {node}", self.interruption);
        let (operation, phase) = match &self.interruption.operation {
            Operation::Provider { intent, .. } => (intent.operation.clone(), intent.phase),
            _ if self.proceeding.is_some() => (described(), Phase::Proceeding),
            _ => (described(), Phase::Waiting),
        };
        let phase = if self.is_hurried { Phase::Hurried } else { phase };

        Intent {
            id: self.id.clone(),
            operation,
            life: String::new(),
            since: self.wait.since().0,
            phase,
        }
    }
}

/// The provider's side.
impl Dispatcher {
    /// Returns the operations that stop the provider at `path`.
    pub(in crate::dispatcher) fn intents_for(&self, path: &str) -> Vec<Intent> {
        let node = self.directory.node.as_deref().unwrap_or_default();
        let stopping =
            self.busy.operations.iter().filter(|pending| self.stops_provider(pending, path));

        stopping.map(|pending| pending.to_intent(node)).collect()
    }

    pub(super) fn stops_provider(&self, pending: &PendingOperation, path: &str) -> bool {
        // `stops` lacks completed one-shots, whose dependents restart when they run again.
        (pending.is_assessed || pending.proceeding.is_some())
            && self.stopped_by(&pending.interruption).iter().any(|stop| is_within(path, stop))
    }

    /// Finds the services on other hosts that delay an operation, and reports the work that it cuts
    /// there.
    pub(super) fn await_other_hosts(&mut self, pending: &mut PendingOperation, now: Time) {
        let providing = &self.directory.providing;
        let unanswered = |path: &str, host: &str, until: u64| AwaitedService {
            path: printable(path),
            host: Some(printable(host)),
            reason: WaitReason::Probing,
            until: Timestamp(until),
        };

        // An operation of the previous daemon is known to have had a reason to wait.
        let timeout = if pending.was_delayed { SILENCE_TIMEOUT } else { CONFIRM_TIMEOUT };
        let unread_until = providing.joined_at + timeout;
        let has_unread_claims =
            |path: &String| providing.unread.contains(ChildPath::new(path).tree());
        if now < unread_until && pending.stops.iter().any(has_unread_claims) {
            pending.remote.push(unanswered(
                "any service",
                "another host",
                pending.requested.to_wall(unread_until),
            ));
            self.busy.wake_at(unread_until);
        }

        for (path, provided) in providing.paths.iter().filter(|(_, it)| it.order.can_be_delayed()) {
            if !self.stops_provider(pending, path) {
                continue;
            }

            for (dependent, answer) in provided.order.awaited(&pending.id) {
                let (host, child) = dependent.split_once('/').unwrap_or((dependent, path));
                let Some(services) = answer else {
                    let until = pending.requested.to_wall(pending.wait.since() + CONFIRM_TIMEOUT);
                    if pending.proceeding.is_none() {
                        pending.remote.push(unanswered(child, host, until));
                    }
                    continue;
                };
                pending.remote.extend(services.iter().map(|service| AwaitedService {
                    path: printable(&service.path),
                    host: Some(printable(service.host.as_deref().unwrap_or(host))),
                    reason: service.reason,
                    until: service.until,
                }));
            }

            // The dependent's host sends the alert. The event is recorded here too, because a
            // client that has reconnected or follows a rolling restart receives only
            // recorded events.
            for name in provided.order.expired(&pending.id).map(|name| printable(name)) {
                if pending.expired_elsewhere.insert(name.clone()) {
                    let text = format!(
                        "{name} is still busy after its `busy.max`; {} interrupts its work",
                        pending.interruption
                    );
                    let event =
                        pending.report(path, 0, EventData::BusyExpired { elsewhere: true }, text);
                    self.record.fact(event);
                }
            }
        }

        for service in pending.remote.clone().iter().filter(|it| it.reason != WaitReason::Probing) {
            self.announce(pending, service, 0);
        }
    }

    /// Records that operations no longer wait for silent hosts, notifies their clients, and lets
    /// them continue.
    pub(in crate::dispatcher) fn report_silent_hosts(
        &mut self,
        intents: &[Intent],
        event: FactLine,
    ) {
        for pending in
            self.busy.operations.iter().filter(|it| intents.iter().any(|intent| intent.id == it.id))
        {
            pending.send(Update::Event(event.clone()));
        }
        self.record.fact(event);
        self.busy.wake_at(clock::now());
    }

    /// Makes a rolling restart wait before it replaces a provider that has no `busy` of its own.
    pub(super) fn guard_rolling_providers(&mut self) {
        let protected =
            self.directory.providing.paths.iter().filter(|(_, it)| it.order.can_be_delayed());
        let providers: BTreeSet<Gen> = protected
            .filter_map(|(path, _)| self.engine.row(self.engine.find(path)?))
            .filter(|row| row.state == State::Up)
            .map(|row| row.generation)
            .collect();
        let earlier = std::mem::take(&mut self.busy.guarded_providers);

        for &generation in earlier.symmetric_difference(&providers) {
            if !self.busy.services.contains_key(&generation) {
                self.feed_engine(EngineInput::GuardRoll {
                    generation,
                    is_guarded: providers.contains(&generation),
                });
            }
        }
        for &generation in &providers {
            if self.engine.is_roll_waiting(generation) {
                self.add_roll(generation);
            }
        }
        self.busy.guarded_providers = providers;
    }
}

/// The dependent's side.
impl Dispatcher {
    /// Returns the provider's node and life for which the external child at `path` has joined an
    /// operation.
    pub(in crate::dispatcher) fn joined_life(&self, path: &str) -> Option<(String, String)> {
        let (node, intent) =
            self.busy.operations.iter().find_map(|pending| pending.joined_by(path))?;
        Some((node.clone(), intent.life.clone()))
    }

    /// Makes the external child at `path` join and leave the operations of its provider's host.
    pub(in crate::dispatcher) fn follow_intents(
        &mut self,
        path: &str,
        dependent: &mut Dependent,
        claim: &mut Claim,
        offers: &BTreeMap<String, Offer>,
    ) {
        let joined = self.busy.operations.iter().filter_map(|pending| pending.joined_by(path));
        let now = clock::now();

        dependent.intents = joined.map(|(_, intent)| intent.clone()).collect();
        dependent.step(now, claim, offers);
        claim.ping = dependent.ping;
        if !dependent.intents.is_empty() && now < dependent.lapses_at {
            self.directory.wake_at(dependent.lapses_at);
        }

        self.leave_waits(|id, child| {
            child != path || dependent.intents.iter().any(|intent| intent.id == id)
        });
        let Some((node, _)) = &claim.uses else { return };
        for intent in &dependent.intents {
            self.join_wait(path, node, intent.clone(), claim.ping);
        }
    }

    /// Drains and watches the services that an operation of another host would interrupt.
    fn join_wait(&mut self, path: &str, node: &str, intent: Intent, ping: u64) {
        let id = intent.id.clone();
        let is_hurried = intent.phase == Phase::Hurried;
        let age = ping.saturating_sub(intent.since);
        let intent = Intent { operation: printable(&intent.operation), ..intent };
        let operation = Operation::Provider { node: node.to_owned(), intent };
        let now = Moment::now();

        match self.busy.operations.iter_mut().find(|it| it.id == id && it.joined_by(path).is_some())
        {
            Some(pending) if pending.interruption.operation == operation => return,
            Some(pending) => {
                pending.interruption.operation = operation;
                pending.is_hurried |= is_hurried;
            }
            None => {
                let interruption =
                    Interruption { operation, path: path.to_owned(), who: Who::default() };
                // Each `max` counts from the request, even if this host joins late or for the
                // second time.
                let monotonic = Time(now.monotonic.0.saturating_sub(age));
                let pending = PendingOperation {
                    wait: Wait::new(monotonic),
                    requested: Moment { monotonic, wall: now.to_wall(monotonic) },
                    stops: self.stopped_by(&interruption),
                    is_hurried,
                    ..PendingOperation::new(Some(id), interruption, Owner::Peer)
                };
                self.busy.operations.push(pending);
            }
        }
        self.busy.wake_at(now.monotonic);
    }

    /// Writes into a claim what the operations that its external child has joined are waiting for.
    pub(in crate::dispatcher) fn answer_intents(&self, path: &str, claim: &mut Claim) {
        let node = self.directory.node.as_deref().unwrap_or_default();

        for pending in
            self.busy.operations.iter().filter(|it| it.is_assessed && it.joined_by(path).is_some())
        {
            let awaited = pending.awaited.iter().chain(&pending.remote).take(MAX_NAMED);
            claim.answers.insert(pending.id.clone(), awaited.cloned().collect());

            let expired = pending.wait.expired().map(|path| format!("{path} on {node}"));
            let expired = expired.chain(pending.expired_elsewhere.iter().cloned()).take(MAX_NAMED);
            claim.expired.extend(expired.map(|name| (pending.id.clone(), name)));
        }
    }
}
