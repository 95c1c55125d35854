//! The commands for writing and testing trees.

pub(super) mod chaos;
pub(super) mod check;
pub(super) mod import;
pub(super) mod init;
pub(super) mod plan;
pub(super) mod replay;
pub(super) mod simulate;
