//! Mutations of the protocol. Each removes one rule by altering the state machine's input or
//! output, and must lead to a violated invariant. Otherwise the search would not notice if the real
//! rule were lost.

use crate::cluster_world::keeper::Keeper;
use woodward_engine::cluster::{Condition, Effect, Epoch, Event, Key, Name, Term, Timing, Value};
use woodward_engine::time::Time;

/// The rule that is deliberately broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The unmodified protocol.
    Nothing,
    /// The lease is counted from the response instead of from sending: a response is credited to
    /// the newest heartbeat.
    FromTheAnswer,
    /// The lease lasts longer than the other nodes wait.
    HoldBeyondWait,
    /// A takeover succeeds even though a heartbeat has arrived in the meantime.
    BlindTakeover,
    /// A late response revives a term whose deadline has passed.
    AnswerRevives,
    /// The keeper is armed with a later deadline than the lease allows.
    ArmedTooFar,
    /// A node trusts an outdated owner of a group.
    OldOwner,
    /// A group is handed over before it has stopped completely.
    HastyHandover,
    /// A group is started without being bound to the lease.
    StartBeforeBinding,
    /// The other nodes wait only one tick before a takeover.
    Impatient,
}

impl Mutation {
    /// All mutations except `Nothing`.
    pub const ALL: [Mutation; 9] = [
        Mutation::FromTheAnswer,
        Mutation::HoldBeyondWait,
        Mutation::BlindTakeover,
        Mutation::AnswerRevives,
        Mutation::ArmedTooFar,
        Mutation::OldOwner,
        Mutation::HastyHandover,
        Mutation::StartBeforeBinding,
        Mutation::Impatient,
    ];

    /// Returns the timing profile that each node uses.
    pub fn timing(self, timing: Timing) -> Timing {
        match self {
            Mutation::HoldBeyondWait => Timing { hold: timing.wait + timing.beat, ..timing },
            _ => timing,
        }
    }

    /// Alters an input event of a daemon.
    pub fn event(self, me: &Name, mut event: Event) -> Event {
        if self == Mutation::Impatient {
            // Alter only other nodes' entries, because a node that reads a wrong value for itself
            // publishes its own again.
            let hurry = |key: &Key, value: &mut Value| match value {
                Value::Epoch(member) if *key != Key::Epoch(me.clone()) => {
                    member.timing.wait = member.timing.beat;
                }
                _ => {}
            };
            match &mut event {
                Event::Read { entries, .. } => {
                    for (key, _, value) in entries.iter_mut() {
                        hurry(key, value);
                    }
                }
                Event::Changed { changes, .. } => {
                    for (key, value) in changes {
                        for value in value.iter_mut() {
                            hurry(key, value);
                        }
                    }
                }
                _ => {}
            }
        }
        event
    }

    /// Alters an effect that a daemon requests.
    pub fn effect(self, mut effect: Effect) -> Effect {
        match &mut effect {
            Effect::Commit { transaction, beat: false, .. } if self == Mutation::BlindTakeover => {
                transaction.conditions.retain(|Condition::At(key, _)| !matches!(key, Key::Beat(_)));
            }
            _ => {}
        }
        effect
    }

    /// Alters the entries that a node reads from the store.
    pub fn read(self, me: &Name, entries: &mut [(Key, u64, Value)]) {
        if self == Mutation::OldOwner {
            for (_, _, value) in entries {
                match value {
                    Value::Owner(owner) if owner.from.as_ref() == Some(me) => {
                        owner.node = Some(me.clone())
                    }
                    _ => {}
                }
            }
        }
    }

    /// Arms the keeper, too far ahead under `ArmedTooFar`.
    pub fn arm(
        self,
        keeper: &mut Keeper,
        term: Term,
        deadline: Time,
        now: Time,
        timing: &Timing,
    ) -> bool {
        let armed = keeper.arm(term, deadline, now);
        if armed && self == Mutation::ArmedTooFar {
            keeper.deadline = keeper.deadline.map(|deadline| deadline + timing.hold);
        }
        armed
    }

    /// Registers a starting group with the keeper, unbound under `StartBeforeBinding`.
    pub fn bind(
        self,
        keeper: &mut Keeper,
        group: &Name,
        epoch: Epoch,
        term: Term,
        now: Time,
    ) -> bool {
        let bound = keeper.bind(group, epoch, term, now);
        if bound && self == Mutation::StartBeforeBinding {
            keeper.runs.get_mut(group).expect("just bound").bound = None;
        }
        bound
    }
}
