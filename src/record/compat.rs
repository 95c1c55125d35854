//! The names of earlier versions, for programs that were written against them.

pub use super::events::fact::FactContext as Scene;
pub use super::format as words;
pub use super::view::HealthRecord as Pulse;

impl super::Record {
    /// The name of [`flush_events`](Self::flush_events) up to version 0.9.
    #[doc(hidden)]
    pub fn keep(&self) {
        self.flush_events();
    }
}
