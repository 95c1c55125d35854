//! Spawns tokio tasks without a copy of tokio's task code for each call.
//!
//! tokio compiles about fifty functions for every type of future or closure that it is given. These
//! wrappers box their argument first, so there is one copy for each type of result.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// A future whose type says only what it returns.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Boxes a future for a `JoinSet` or for the handle of a runtime.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Boxed<T> {
    Box::pin(future)
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
