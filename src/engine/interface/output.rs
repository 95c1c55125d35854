//! Everything that the engine returns to its embedder.

use crate::interface::effect::Effect;
use crate::interface::event::{Gen, Key, PathId, ReqId};
use crate::interface::fact::Incident;

/// An output of [`crate::Engine::step`]. Outputs must be handled in order.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Output {
    /// An action to carry out, or an event for the history.
    Effect(Effect),
    /// An event for the history: a failure is charged to a dependency, and is not counted.
    Blame(Blame),
    /// A supervisor has accepted a request to add a child or an instance. The child's start
    /// follows.
    Added {
        /// The request, which is answered when that start has succeeded or failed.
        request: ReqId,
        /// The full path of the child.
        path: Box<str>,
    },
    /// A child that a request has added no longer exists. Its keys will not be started again.
    Removed {
        /// The full path of the child.
        path: Box<str>,
        /// Its key, if it is an instance of a template.
        instance: Option<Key>,
    },
}

/// The failure of a child, and the dependency that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blame {
    /// The incident of the dependency.
    pub incident: Incident,
    /// The child that has failed.
    pub path: PathId,
    /// The child's latest generation.
    pub generation: Gen,
    /// The dependency, which need not be a sibling.
    pub dependency: PathId,
}
