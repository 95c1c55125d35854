//! The items that versions 0.1 to 0.4 had directly in [`embed`](super).

#[doc(hidden)]
pub use super::details::{
    ActorError, AnyChild, AutoShutdown, BuildError, Check, Checks, ChildError, ChildHandle,
    Condition, Event, Events, Exhausted, FailedStop, Health, InitialStart, KillMode, Kind, Lost,
    Order, Output, OwnCheck, ReadError, Refused, Reply, Resources, Row, Sandbox, StartError,
    Statuses, Stop, StopFailure, TreeEnd, TreeError, Verb, View, Worker, WorkerPlan, error_chain,
};
