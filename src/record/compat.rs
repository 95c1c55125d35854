//! The names of version 0.1, for programs that were written against it.

pub use super::events::fact::FactContext as Scene;
pub use super::format as words;
pub use super::view::HealthRecord as Pulse;
