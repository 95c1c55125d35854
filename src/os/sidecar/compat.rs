//! The names of version 0.1, for programs that were written against it.

pub use super::{output as said, sidecar as aside};
