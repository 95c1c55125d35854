//! The transport for commands on other hosts.
//!
//! ```text
//! woodward … -H dv01 ── link ── ssh dv01 woodward bridge ──┬── the daemons' sockets
//!                       (mux: many channels on stdio)      └── woodward COMMAND, run on that host
//! ```
//!
//! A command opens one ssh connection per host. Each channel on it starts with a
//! [`protocol::Request`]. Commands run on the host itself, because they also read its log files,
//! its history and its processes. Interactive clients reach the sockets through the [`gateway`]
//! instead.
//!
//! For an apply, `copy` transfers the files that services name, and `deploy` decides which files
//! stay on a host.

pub mod bundle;
pub(crate) mod copy;
pub mod deploy;
pub mod gateway;
pub mod install;
pub mod link;
pub mod mux;
pub mod names;
pub mod order;
pub mod preview;
pub mod protocol;
mod rename;
pub mod revert;
mod staged;

use std::process::{Child, ExitStatus};
use std::time::Duration;

use woodward_model::util::report::{Code, Failure};

/// A child process that is killed when this value is dropped.
pub struct Process(pub Option<Child>);

impl Process {
    /// Waits for the exit of a process that has closed its output. Returns `None` if it is still
    /// running after `timeout`.
    pub async fn exit_status(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let child = self.0.as_mut()?;
        let exit = async {
            loop {
                match child.try_wait() {
                    Ok(None) => tokio::time::sleep(Duration::from_millis(2)).await,
                    status => return status.ok().flatten(),
                }
            }
        };
        tokio::time::timeout(timeout, exit).await.ok()?
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0
            && child.kill().is_ok()
        {
            let _ = child.wait();
        }
    }
}

/// Returns the runtime that drives the connections.
pub fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot connect to other hosts: {error}"))
    })
}
