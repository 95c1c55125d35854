//! What the command line says about itself: help for commands and keys, hints, manual pages and the
//! reference.

mod deviations;
mod guarantees;
pub(super) mod help;
pub(super) mod hints;
mod key_reference;
pub(super) mod keys;
pub(super) mod manual;
pub(super) mod reference;
