//! Reads the output of services and splits it into lines.

pub(super) mod backpressure;
pub(super) mod finished;
pub(super) mod last_lines;
mod last_output;
pub(super) mod line_seconds;
pub(super) mod line_splitter;
pub(super) mod logger;
pub(super) mod loss_count;
pub(super) mod pacing;
pub(super) mod rate;
pub(super) mod raw_lines;
pub(super) mod ring;
pub mod stores;
pub(super) mod stream;
