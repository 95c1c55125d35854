//! The names of version 0.1, for programs that were written against it.

#[cfg(feature = "full")]
use std::{io, time::Duration};

use super::channels::notify::NotifyServer;
#[cfg(feature = "full")]
use super::failover::dead_man_timer::DeadManTimer;
use super::failover::lease::Lease;
use super::{Members, Os};

pub use super::channels::held_sockets as bank;
pub use super::channels::notify::UnauthorizedSender as Stranger;
#[cfg(feature = "full")]
pub use super::failover::dead_man_timer as fuse;
#[cfg(feature = "full")]
pub use super::failover::dead_man_timer::{BoundCommand as Guarded, DeadManTimer as Fuse};
pub use super::failover::lease as guard;
pub use super::failover::lease::{
    Lease as Guard, LeaseError as GuardError, LeaseEvent as GuardEvent,
};
#[cfg(feature = "full")]
pub use super::sidecar as aside;

impl Os {
    /// The name of [`Os::processes`] in version 0.1.
    #[doc(hidden)]
    pub fn census(&self) -> Option<Vec<Members>> {
        self.processes()
    }

    /// The name of [`Os::lease`] in version 0.1.
    #[doc(hidden)]
    pub fn guard(&self) -> Lease {
        self.lease()
    }
}

impl NotifyServer {
    /// The name of [`NotifyServer::unauthorized`] in version 0.1.
    #[doc(hidden)]
    pub fn strangers(&self) -> u64 {
        self.unauthorized()
    }
}

#[cfg(feature = "full")]
impl DeadManTimer {
    /// The name of [`DeadManTimer::arm`] in version 0.1.
    #[doc(hidden)]
    pub fn light(lasts: Duration) -> io::Result<DeadManTimer> {
        DeadManTimer::arm(lasts)
    }
}
