//! Locking that survives a panic in another thread.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if it is poisoned.
///
/// woodward keeps supervising after a panic in a task or an actor. No lock in this crate protects a
/// multi-step update that such a panic could leave unusable.
pub trait Locked<T> {
    /// Blocks until the lock is acquired.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> Locked<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
