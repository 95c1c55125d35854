//! One planned operation, from its request until it has stopped its last service.

use std::collections::{BTreeSet, HashMap, HashSet};

use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::{EventData, Marks};
use woodward_host::record::state::Moment;
use woodward_host::record::waits::{AwaitedService, OpenWait, WaitState, new_id};
use woodward_model::util::values::timestamps::Timestamp;

use crate::probes::busy::wait::Wait;
use crate::probes::busy::{Interruption, Operation, Proceeding, SavedWait, Update, Updates};

pub(in crate::dispatcher) struct PendingOperation {
    pub id: String,
    pub interruption: Interruption,
    pub wait: Wait,
    /// When it was requested. Its deadlines are converted with this, so that their text does not
    /// flicker.
    pub requested: Moment,
    pub owner: Owner,
    pub proceeding: Option<Proceeding>,
    /// The running children that it stops.
    pub stops: Vec<String>,
    /// The generations that are drained for it.
    pub protected: BTreeSet<Gen>,
    /// The services of this host that delay it.
    pub awaited: Vec<AwaitedService>,
    /// The services of other hosts that delay it.
    pub remote: Vec<AwaitedService>,
    /// The services of other hosts whose `max` has expired, each with its host.
    pub(super) expired_elsewhere: BTreeSet<String>,
    /// Whether `awaited` has been computed.
    pub is_assessed: bool,
    /// Whether an event has given its ID. Only such an operation is listed.
    pub was_delayed: bool,
    /// Whether an operator has ordered the operation to proceed now.
    pub is_hurried: bool,
    /// The services whose delay has been reported in this stage of the operation.
    pub(super) announced: HashSet<String>,
    /// The paths that it has stopped. A second stop of such a path has another cause.
    pub(super) signalled: HashSet<String>,
    /// For each path, the protected generations that depend on it. It is computed at the first
    /// stop.
    pub(super) dependents: Option<HashMap<String, Vec<Gen>>>,
}

/// What carries an operation out.
pub(in crate::dispatcher) enum Owner {
    /// The task that has its `Deferral`.
    Task(Updates),
    Dispatcher,
    /// Another host, which stops a provider of this one.
    Peer,
    /// The previous daemon. The operation is dropped unless it is requested again by this time.
    PreviousDaemon(Time),
    /// Only the engine is still working on it. If its first stop has not begun by this time, none
    /// will.
    Engine(Time),
}

impl PendingOperation {
    pub(super) fn new(
        id: Option<String>,
        interruption: Interruption,
        owner: Owner,
    ) -> PendingOperation {
        let requested = Moment::now();

        PendingOperation {
            id: id.unwrap_or_else(new_id),
            interruption,
            wait: Wait::new(requested.monotonic),
            requested,
            owner,
            proceeding: None,
            stops: Vec::new(),
            protected: BTreeSet::new(),
            awaited: Vec::new(),
            remote: Vec::new(),
            expired_elsewhere: BTreeSet::new(),
            is_assessed: false,
            was_delayed: false,
            is_hurried: false,
            announced: HashSet::new(),
            signalled: HashSet::new(),
            dependents: None,
        }
    }

    pub(super) fn from_saved(saved: SavedWait, owner: Owner) -> PendingOperation {
        let monotonic = saved.wait.since();
        let wall = saved.requested.unwrap_or_else(|| Moment::now().to_wall(monotonic));

        PendingOperation {
            wait: saved.wait,
            requested: Moment { monotonic, wall },
            stops: saved.proceeding.iter().flat_map(|it| it.stops.iter().cloned()).collect(),
            proceeding: saved.proceeding,
            protected: saved.protected.into_iter().map(Gen).collect(),
            was_delayed: !saved.is_unlisted,
            is_hurried: saved.is_hurried,
            ..PendingOperation::new(saved.id, saved.interruption, owner)
        }
    }

    pub(super) fn to_saved(&self) -> SavedWait {
        SavedWait {
            interruption: self.interruption.clone(),
            wait: self.wait.clone().continued(),
            id: Some(self.id.clone()),
            requested: Some(self.requested.wall),
            proceeding: self.proceeding.clone(),
            protected: self.protected.iter().map(|generation| generation.0).collect(),
            is_unlisted: !self.was_delayed,
            is_hurried: self.is_hurried,
        }
    }

    /// Makes the operation wait once more, within its original deadlines.
    pub(super) fn wait_again(&mut self, interruption: Interruption, owner: Owner) {
        self.interruption = interruption;
        self.owner = owner;
        self.proceeding = None;
        self.wait = std::mem::take(&mut self.wait).continued();

        self.announced.clear();
        self.signalled.clear();
        self.dependents = None;
    }

    pub(super) fn can_cancel(&self) -> bool {
        self.proceeding.is_none() && !matches!(self.owner, Owner::Peer)
    }

    /// Returns its entry in the list of waits.
    pub(super) fn describe(&self) -> OpenWait {
        let Interruption { operation, path, who } = &self.interruption;
        let services = self.awaited.iter().chain(&self.remote).cloned().collect::<Vec<_>>();

        OpenWait {
            id: self.id.clone(),
            kind: operation.kind(),
            path: path.clone(),
            only: *operation == Operation::Restart { only: true },
            by: who.by.clone(),
            operation: self.interruption.to_string(),
            state: if self.proceeding.is_some() {
                WaitState::Proceeding
            } else {
                WaitState::Waiting
            },
            since: Timestamp(self.requested.wall),
            until: services.iter().map(|service| service.until).max(),
            services,
            can_cancel: self.can_cancel(),
            error: None,
        }
    }

    pub(super) fn send(&self, update: Update) {
        // A requester that is gone is noticed in the next turn.
        if let Owner::Task(updates) = &self.owner {
            let _ = updates.send((update, Some(self.id.clone())));
        }
    }

    /// Sends the requester an event about the operation, and returns that event for the record.
    pub fn report(
        &self,
        path: &str,
        generation: u64,
        event: EventData<'_>,
        text: String,
    ) -> FactLine {
        let who = &self.interruption.who;
        let event = FactLine::new(clock::wall(), 0, path, generation, event, text)
            .with_part(Marks { wait: Some(&self.id), ..Marks::default() });
        let event = if who.by.is_empty() { event } else { event.wanted_by(who) };

        self.send(Update::Event(event.clone().with_part(Marks { own: true, ..Marks::default() })));
        event
    }
}
