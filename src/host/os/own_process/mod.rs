//! Sets up woodward's own process: its signals, memory, async runtime and run state.

pub mod descriptors;
pub mod detach;
pub mod library_thread;
pub mod locale;
pub mod memory;
pub mod run_state;
pub mod runtime;
pub mod signal_pipe;
pub mod stop_signals;
pub mod umask;
pub mod watches;
