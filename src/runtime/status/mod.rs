//! Builds the view that `status` reads without contacting the dispatcher, and answers queries from
//! it.

pub(super) mod annotations;
pub(super) mod compact_view;
pub(crate) mod last_rows;
mod lookup;
mod notes;
pub(super) mod outage;
pub(super) mod publish;
pub(super) mod rows;
mod runbooks;
mod siblings;
#[cfg(all(test, feature = "full"))]
pub(crate) mod testing;
