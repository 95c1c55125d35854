//! The order of stops across hosts, as two pure state machines that read no clock. They talk
//! through the [service directory](super::directory).
//!
//! 1. A planned operation that would stop a provider adds an [`Intent`](super::directory::Intent)
//!    to its offer.
//! 2. Each dependent host drains the services that would stop with it, and lists the busy ones in
//!    its claim.
//! 3. The operation proceeds when no host lists any. The offer then says that the provider is
//!    stopping.
//! 4. Each dependent host stops its dependents, and looks again before it signals one that can be
//!    busy.
//! 5. The provider gets its own stop signal.
//!
//! An unplanned stop begins at the stopping offer and has no intent, so no busy service delays it.

mod dependent;
mod provider;
#[cfg(test)]
mod tests;

pub(crate) use dependent::Dependent;
pub(crate) use provider::{CONFIRM_TIMEOUT, Outcome, Provider, SILENCE_TIMEOUT};
