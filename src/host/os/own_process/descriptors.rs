//! Keeps the services from taking the last descriptors of this process. `keeper/reserve.rs` explains
//! the reserve.

use std::io;

use woodward_keeper::reserve;

use crate::os::SpawnError;

/// The descriptors of a service with one log pipe: both ends of the FIFO, the segment, and the two
/// copies that are sent to the keeper.
const OF_NEW_SERVICE: usize = 5;

/// Returns whether another service would leave the reserve free.
pub fn has_room_for_service() -> bool {
    reserve::are_free(reserve::RESERVE + OF_NEW_SERVICE)
}

/// Returns whether the reserve is complete, so that a descriptor which is not needed may stay open.
pub(crate) fn is_reserve_free() -> bool {
    reserve::are_free(reserve::RESERVE)
}

/// Returns the error of a start at woodward's descriptor limit. Its errno tells a health check that
/// the service is not to blame.
pub fn limit_reached() -> SpawnError {
    let step = format!(
        "woodward has reached its limit of {} file descriptors (raise it with `ulimit -Hn` or LimitNOFILE=)",
        reserve::limit()
    );
    SpawnError::Step { step, source: io::Error::from_raw_os_error(libc::EMFILE) }
}
