//! Starts tokio tasks with one copy of tokio's task code for each result type.
//!
//! tokio compiles about 5 KB for every type of future or closure that it is given. Boxing them first costs one
//! allocation per task.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// A future whose type has been erased.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Erases the type of a future, for a `JoinSet` or a runtime handle.
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Starts a task like `tokio::spawn`.
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Runs a function on a thread that may block, like `tokio::task::spawn_blocking`.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}
