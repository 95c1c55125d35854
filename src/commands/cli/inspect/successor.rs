//! Lets a command that follows a stream outlast an upgrade or a crash of its daemons.

use std::time::Duration;

use woodward_host::os::{self, clock};
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::daemon::existing::keeper_of;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The daemons that a command follows, each with its current PID and that of its keeper.
pub(super) struct Followed<'c>(Vec<(&'c Endpoint, u32, i32)>);

impl<'c> Followed<'c> {
    /// Call this before printing anything. The output can block, and the keeper of a dead daemon
    /// cannot be found.
    pub(super) fn new(endpoints: impl Iterator<Item = &'c Endpoint>) -> Followed<'c> {
        let with_pids =
            |it: &'c Endpoint| (it, it.daemon.pid, keeper_of(it.daemon.pid.cast_signed()));
        Followed(endpoints.map(with_pids).collect())
    }

    /// Waits until a daemon has been replaced and all of them answer. Returns false if a woodward
    /// has exited.
    pub(super) fn await_successor(&mut self, client: &Client) -> bool {
        let deadline = clock::now() + TIMEOUT;
        let mut is_replaced = false;

        while clock::now() < deadline {
            let mut all_answer = true;
            for (endpoint, pid, keeper) in &mut self.0 {
                if os::ends_within(*keeper, POLL_INTERVAL) {
                    return false;
                }
                match client.call(endpoint, requests::About) {
                    Ok(daemon) => is_replaced |= std::mem::replace(pid, daemon.pid) != daemon.pid,
                    Err(_) => all_answer = false,
                }
            }
            if is_replaced && all_answer {
                return true;
            }
        }
        false
    }
}

/// Returns the failure of a command that followed `subject` until no daemon was left. The exit code
/// does not depend on whether woodward exited during a request or between two requests.
pub(super) fn connection_closed(subject: &str, last_error: Option<Failure>) -> Failure {
    last_error.filter(|failure| failure.code != Code::NoDaemon).unwrap_or_else(|| {
        let message =
            format!("cannot keep following the {subject}: the daemon closed the connection");
        Failure::new(Code::TryAgain, message)
    })
}
