//! The names and functions of version 0.1, for programs that were written against it.
#![allow(deprecated, reason = "they are made here")]

pub mod units;

use woodward_keeper::rights::{Mounting, mounting};

use super::service::resources::{Controller, LEAVES, Resources};
pub use super::syntax::written_keys::WrittenKey as Said;
pub use crate::plan::sockets::MAX_SOCKETS as MOST;

/// The first of [`LEAVES`].
#[doc(hidden)]
#[deprecated(note = "use `LEAVES`: woodward's own processes may be in any of these cgroups")]
pub const SELF: &str = LEAVES[0];

/// Returns whether this host can create mounts for a user other than root.
#[doc(hidden)]
#[deprecated(note = "run `woodward check` instead: it tests the mounts of each service")]
pub fn user_namespaces() -> bool {
    mounting() != Mounting::Nobody
}

impl Resources {
    /// Returns the controllers that the limits need, without duplicates.
    #[doc(hidden)]
    #[deprecated(
        note = "use `given`, which returns each configured limit with its cgroup controller"
    )]
    pub fn controllers(&self) -> impl Iterator<Item = Controller> {
        let mut last = None;
        self.given()
            .map(|limit| limit.controller)
            .filter(move |&next| last.replace(next) != Some(next))
    }
}
