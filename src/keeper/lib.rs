//! The keeper: a small process that is the parent of every service and of the daemon that
//! supervises them.
//!
//! This crate is internal to woodward, and any release may change it. Use `woodward::embed`.
//!
//! ```text
//!  shell | systemd | container
//!     └─ keeper     one thread, no look-ups, no decisions; PID 1 or a subreaper
//!          ├─ daemon    may crash, hang or be killed; it is restarted and sent a snapshot
//!          └─ services  keep running while the daemon is down
//! ```
//!
//! | Module | Purpose |
//! |---|---|
//! | [`wire`] | The protocol between the keeper and the daemon |
//! | [`image`] | The encoded program, arguments and settings of a process to start |
//! | `keeper` | The event loop |
//! | `requests` | Carries out the daemon's requests |
//! | `channel` | Receives messages and composes reports |
//! | `children` | Starts and reaps child processes |
//! | `hosted` | The keeper of a program that embeds woodward as a library |
//! | `daemon` | Restarts the daemon, detects hangs, and handles shutdown |
//! | `table` | The process table, with one entry per name |
//! | [`init`] | Runs a single command instead of a daemon |
//! | [`first`] | Blocks signals before `main` |
//! | `descendants` | Finds and signals all processes below this one |
//! | `held_descriptors` | Keeps listening sockets open across daemon restarts |
//! | `saved_table` | Mirrors the process table to a file |
//! | `adoption` | Adopts the processes of a keeper that was killed |
//! | `state_directory` | Recreates the state directory if it is deleted |
//! | `lease` | Kills failover groups when the node's lease expires |
//! | `systemd` | systemd's fd store and watchdog |
//! | `sweep` | Stops processes that no longer have a keeper |
//! | `replace` | Executes a new binary in the same process, for an upgrade |
//! | `start`, `child` | Turn an image into a process: the parent's side and the child's side |
//! | [`drain`] | Drains the log pipes while the daemon is down |
//! | `setup` | Sets up the lock, limits and signals before the loop begins |
//! | [`rights`] | Probes the privileges of this process |
//! | `sys` | System call wrappers |
//!
//! These rules apply to the whole crate:
//!
//! * The keeper never waits for an exec, a disk or the daemon.
//! * The cost of a start does not depend on how many processes and descriptors the keeper has.
//! * An exit status stays in the table until the daemon has acknowledged it.
//! * No message from the daemon can harm the keeper.

// The print macros panic if the write fails, for example on a full disk. A keeper or a gate must
// not panic.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
#![allow(
    unexpected_cfgs,
    reason = "cargo-fuzz sets `fuzzing`, and this crate has no build script to declare it"
)]

mod adoption;
mod channel;
mod child;
mod children;
mod daemon;
mod descendants;
pub mod drain;
pub mod first;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod held_descriptors;
mod hosted;
pub mod image;
pub mod init;
mod keeper;
mod lease;
mod lock;
mod log;
mod memory;
mod notifier;
#[cfg(test)]
mod old_kernel;
mod process_tree;
mod replace;
mod requests;
pub mod reserve;
pub mod rights;
mod saved_table;
mod setup;
mod signal;
mod start;
mod state_directory;
mod stop_requests;
mod sweep;
mod sys;
mod systemd;
mod table;
pub mod wire;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
compile_error!("the keeper supports only the system calls of x86_64 and aarch64");

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// The configuration of the keeper process. The keeper reads no configuration file of its own.
pub struct Config {
    /// The daemon's program and arguments. The daemon inherits its channel as descriptor
    /// [`CHANNEL`].
    pub daemon: Vec<CString>,
    /// The state directory. It must exist, and it stays locked while the keeper runs.
    pub state: PathBuf,
    /// The value of `NOTIFY_SOCKET`, if the service manager expects sd_notify messages.
    pub notify: Option<String>,
    /// Whether to act as an init: forward every signal to the daemon, and send SIGTERM to all
    /// remaining processes before exiting. Must be set when running as PID 1.
    pub init: bool,
    /// Finds processes that a previous keeper had started but not yet recorded when it was killed.
    pub members: Members,
}

pub use adoption::Members;
pub use hosted::{Host, StartStandIn, host, host_with_stand_in, knock};
pub use memory::trim_memory;
pub use process_tree::{Noted, environment, noted, process_tree, served};
pub use replace::LANGUAGE;
pub use setup::raise_descriptors;
pub use signal::kill;
pub use state_directory::{forget_dead_run, restore_table};
pub use sweep::sweep;
pub use sys::access_control_list;

use replace::Handover;

/// The descriptor number at which the daemon inherits its channel to the keeper.
pub const CHANNEL: i32 = 3;

/// The exit code for a temporary failure (`EX_TEMPFAIL`): the state directory is in use, or the
/// keeper had to stop the services without the daemon.
pub const TRY_AGAIN: u8 = 75;

/// Runs the daemon and the processes that it requests, until shutdown. Call this at the start of
/// `main`, while the process has only one thread.
///
/// Returns the exit code:
///
/// * the code that the daemon requested;
/// * [`TRY_AGAIN`] if another keeper has locked the state directory (its PID is printed to standard
///   error), or if the services had to be stopped without the daemon;
/// * 1 if the keeper cannot be set up (the error is printed to standard error).
pub fn run(config: Config) -> u8 {
    let at = config.state.display();
    let state = match lock::lock(&config.state) {
        Ok(Ok(lock)) => lock,
        Ok(Err(pid)) => {
            log::write_line(format_args!(
                "error: cannot run in {at}: another woodward is already running there (pid {pid})"
            ));
            return TRY_AGAIN;
        }
        Err(e) => {
            log::write_line(format_args!("error: cannot lock {at}: {e}"));
            return 1;
        }
    };
    run_keeper(&config, state, None)
}

/// Resumes the keeper after this process has executed a new binary ([`wire::Order::Replace`]). Call
/// this at the start of `main`, while the process has only one thread.
///
/// Returns the same exit codes as [`run`], or `None` if this process did not replace a keeper.
pub fn resume(members: Members) -> Option<u8> {
    let (config, lock, handed) = replace::read_handover(members)?;
    Some(run_keeper(&config, lock, Some(handed)))
}

/// Counts the processes in the saved table of this state directory, even while another keeper is
/// using it. Fails if there is no table from this boot, or if the table has a different format
/// ([`LANGUAGE`]).
pub fn look(state: &Path) -> io::Result<usize> {
    saved_table::read_entries(state).map(|entries| entries.len())
}

fn run_keeper(config: &Config, lock: File, handed: Option<Handover>) -> u8 {
    match keeper::Keeper::new_process(config, lock, handed) {
        Ok(mut keeper) => {
            let code = keeper.run();
            let spares_leftovers = keeper.daemon.spares_leftovers;
            let is_by_command = keeper.shutdown.is_by_command;
            let requests = keeper.shutdown.requests;
            keeper.close_before_exit();

            match (config.init, spares_leftovers) {
                (true, false) => init::terminate_remaining(code, is_by_command, requests),
                (true, true) => init::leave_remaining(code, is_by_command),
                (false, _) => code,
            }
        }
        Err(e) => {
            log::write_line(format_args!("error: cannot set up the keeper: {e}"));
            1
        }
    }
}

/// Creates a channel and returns the daemon's end and the keeper's end.
pub fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
    sys::channel()
}

/// Starts a keeper as a thread of this program and returns the daemon's end of the channel. This is
/// the fallback where a keeper process ([`host()`]) is not possible.
///
/// The thread reaps only the children that it started. When the channel is closed, it sends SIGTERM
/// to its services, and SIGKILL ten seconds later.
pub fn thread() -> io::Result<OwnedFd> {
    let (ours, theirs) = sys::channel()?;
    let (ready, started) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("keeper".to_owned()).spawn(move || {
        match keeper::Keeper::new_thread(ours) {
            Ok(mut keeper) => {
                let _ = ready.send(Ok(()));
                keeper.run();
            }
            Err(e) => {
                let _ = ready.send(Err(e));
            }
        };
    })?;
    started.recv().unwrap_or_else(|_| Err(io::Error::other("the keeper thread has exited")))?;
    Ok(theirs)
}
