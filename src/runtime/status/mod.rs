//! Builds the view that `status` reads without contacting the dispatcher, and answers queries from
//! it.

pub(super) mod annotations;
pub(super) mod compact_view;
pub mod last_rows;
mod lookup;
mod notes;
pub(super) mod outage;
pub(super) mod publish;
pub(super) mod rows;
mod runbooks;
mod siblings;
#[cfg(all(any(test, feature = "testing"), feature = "full"))]
pub mod testing;
