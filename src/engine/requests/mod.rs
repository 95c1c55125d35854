//! Handles the requests of operators and of the embedder.

pub(super) mod dynamic;
pub(super) mod hold;
pub(super) mod impact;
pub mod job;
pub(super) mod request;
pub(super) mod saved_stops;
