//! What the command line says about itself: help, hints, manual pages and the reference.

pub(super) mod help;
pub(super) mod hints;
pub(super) mod manual;
pub(super) mod reference;
