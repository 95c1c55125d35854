//! The errors of lease operations, with their hints.

use std::io;

use woodward_keeper::wire::lease::GROUPS;

/// The reason why a lease operation failed.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    /// The keeper is a thread of this program, so it would die together with the daemon that it
    /// must outlive.
    #[error("cannot enforce the failover lease: woodward is embedded in another program")]
    Library,
    /// The keeper has died or does not answer.
    #[error(
        "cannot enforce the failover lease: no keeper process is running to kill the services when it expires"
    )]
    Unguarded,
    /// The group's cgroup files cannot be opened, so it could not be killed as a whole.
    #[error("cannot bind {group} to this node's failover lease: {why}")]
    Group {
        /// The name of the group.
        group: String,
        /// The operating system's error.
        why: io::Error,
    },
    /// The group's renewal messages or its name do not fit into a request.
    #[error(
        "cannot bind {0} to this node's failover lease: the group has too many virtual IP addresses, or its name is too long"
    )]
    TooLong(String),
    /// The keeper has reached its maximum number of groups.
    #[error(
        "cannot bind {0} to the failover lease: this node already has the maximum of {GROUPS} failover groups"
    )]
    Full(String),
    /// The group still has processes.
    #[error("cannot unbind {group}: processes {left:?} are still running")]
    Busy {
        /// The name of the group.
        group: String,
        /// The PIDs of the remaining processes.
        left: Vec<i32>,
    },
    /// The watchdog device cannot be opened.
    #[error("cannot open the watchdog {path}: {why}")]
    Watchdog {
        /// The path of the device.
        path: String,
        /// The operating system's error.
        why: io::Error,
    },
}

impl LeaseError {
    /// Returns a hint on how to fix the error, if there is one.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            LeaseError::Library => Some("run the tree with `woodward run`"),
            LeaseError::Group { why, .. } if why.kind() == io::ErrorKind::NotFound => {
                Some("upgrade to Linux 5.14 or later: failover needs cgroup.kill")
            }
            LeaseError::Full(_) => Some(
                "move or stop other groups first, then run `woodward cluster forgive` so that this node tries the group again",
            ),
            LeaseError::Watchdog { why, .. } if why.raw_os_error() == Some(libc::EBUSY) => {
                Some("stop the other program that is using the watchdog")
            }
            _ => None,
        }
    }
}
