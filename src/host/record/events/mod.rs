//! Events: their kinds and texts, and how they are stored in memory and in the history.

pub(super) mod codec;
pub(super) mod event_store;
pub(crate) mod external;
pub mod fact;
pub mod history;
pub(crate) mod history_tail;
pub mod kinds;
pub(crate) mod meaning;
pub(crate) mod other_histories;
pub(super) mod packed;
pub mod recent;
pub mod steady;
pub(crate) mod typed;
