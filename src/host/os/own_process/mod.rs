//! Sets up woodward's own process: its signals, memory, async runtime and run state.

pub(crate) mod descriptors;
pub mod detach;
pub(crate) mod library_thread;
pub(crate) mod locale;
pub mod memory;
pub(crate) mod run_state;
pub(crate) mod runtime;
pub(crate) mod signal_pipe;
pub(crate) mod stop_signals;
pub(crate) mod umask;
pub(crate) mod watches;
