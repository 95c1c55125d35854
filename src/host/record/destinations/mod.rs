//! Routes output and events to the journal, the console and files.

pub mod console;
mod console_loss;
pub mod detached_log;
pub(super) mod diagnostics;
mod init_log;
pub(super) mod journal;
pub(super) mod sink_thread;
pub(super) mod sinks;
mod stalls;
pub(super) mod supervisord;
