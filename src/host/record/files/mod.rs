//! Writes and rotates log files.

mod closing;
pub(super) mod file_writer;
mod history_file;
pub(super) mod history_writer;
pub(super) mod log_file;
pub(super) mod loss_tracking;
pub(super) mod permissions;
pub(super) mod rotate;
pub(super) mod rotated_files;
pub(crate) mod spans;
