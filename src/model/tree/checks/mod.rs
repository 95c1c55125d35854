//! Rules that relate several keys, warnings, and suggestions for mistakes.

pub(super) mod access;
pub(super) mod admission;
pub(super) mod advice;
pub(super) mod hints;
pub(super) mod mounts;
mod optional_after;
pub(super) mod paths;
mod restart_with;
pub(super) mod rules;
pub(super) mod shorthand;
pub(super) mod undeclared_disks;
