//! The client's side of an HTTP connection. The full build uses hyper. The small build has a
//! minimal client with the same interface.

#[cfg(feature = "full")]
mod full;
#[cfg(any(test, not(feature = "full")))]
mod small;

#[cfg(feature = "full")]
pub use full::{Connection, Incoming, next_chunk};
#[cfg(not(feature = "full"))]
pub use small::{Connection, Incoming, next_chunk};

/// Why an exchange failed.
#[derive(Debug, PartialEq)]
pub enum TransportError {
    /// The connection was closed before the response was complete.
    Disconnected,
    /// The response is not valid HTTP.
    Invalid(String),
}
