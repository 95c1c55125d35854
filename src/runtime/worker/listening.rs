//! Socket activation: opens a service's sockets, and starts a *lazy* service at its first
//! connection.
//!
//! ```text
//! Opening ─► Listening ─a client connects─► BeforeStartHook ─► Launching ─► ... ─► Serving
//!                ▲                                                                   │
//!                └─────────────── no process is left ◄── normal exit ────────────────┘
//! ```
//!
//! To its supervisor, a lazy service is ready as soon as it listens, because its socket queues
//! connections. After a normal exit it just listens again, without involving the supervisor. Any
//! other exit is reported as usual. So is an immediate normal exit that leaves a client waiting,
//! which would otherwise cause a start loop.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use woodward_engine::spec::Status;
use woodward_engine::{Exit, Time};
use woodward_host::os::channels::held_sockets;
use woodward_host::os::{SpawnError, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::sockets::FIRST;
use woodward_model::util::input::hang::{self, Task};
use woodward_model::util::task::spawn;

use super::WorkerEvent;
use super::commands::ExtraVariables;
use super::state::{Goal, Outcome, Step, WorkerState};

/// A normal exit within this time of the start is reported to the supervisor if a client is still
/// waiting.
const MIN_RUN_TIME: Duration = Duration::from_secs(1);
/// A placeholder that is wide enough for any PID. The new process overwrites it with its own.
const PID_PLACEHOLDER: &str = "##########";

/// The state of a lazy service.
#[derive(Default)]
pub(super) struct Lazy {
    /// Whether the start has been reported to the dispatcher.
    pub(super) start_reported: bool,
    /// The task that waits for a connection.
    waiter: Option<ConnectionWaiter>,
    /// Whether a client has connected.
    has_client: bool,
    /// When the start of its process began.
    pub(super) since: Time,
}

/// Waits for the first connection. It holds copies of the sockets, which keep their addresses in
/// use until it is dropped.
struct ConnectionWaiter(AbortHandle);

impl ConnectionWaiter {
    fn spawn(sockets: Vec<Arc<OwnedFd>>, then: impl FnOnce() + Send + 'static) -> ConnectionWaiter {
        let task = spawn(async move {
            // If the sockets cannot be polled, start the process anyway and let it wait.
            let _ = held_sockets::called(&sockets).await;
            then();
        });
        ConnectionWaiter(task.abort_handle())
    }
}

impl Drop for ConnectionWaiter {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The descriptors to pass to a process, each with its number in that process.
pub(super) type Descriptors = Vec<(i32, Arc<OwnedFd>)>;

/// Sockets whose files, or whose service's `directories`, are on a file system that did not respond
/// at once.
pub(super) enum SlowSockets {
    Opening { _task: Task },
    Opened(Result<Vec<Arc<OwnedFd>>, SpawnError>),
}

impl WorkerState {
    /// Opens the service's sockets. Returns `None` if a file system has not responded yet; the step
    /// is then repeated when it has.
    fn open_sockets(self: &Arc<WorkerState>) -> Option<Result<Vec<Arc<OwnedFd>>, SpawnError>> {
        let mut progress = self.lock();
        match progress.slow_sockets.take().map(|slow| *slow) {
            Some(SlowSockets::Opened(result)) => return Some(result),
            Some(opening) => {
                progress.slow_sockets = Some(Box::new(opening));
                return None;
            }
            None => drop(progress),
        }
        let os = self.context.os.clone();
        let wanted = self.child.plan.listen.clone();
        let unfinished = match hang::try_now(os.open_sockets_of(self.child.program(true), wanted)) {
            Ok(result) => return Some(result),
            Err(unfinished) => unfinished,
        };
        let worker = Arc::downgrade(self);
        let task = spawn(async move {
            let opened = Box::new(SlowSockets::Opened(unfinished.await));
            if let Some(worker) = worker.upgrade() {
                worker.update(|progress| progress.slow_sockets = Some(opened));
            }
        });
        self.lock().slow_sockets =
            Some(Box::new(SlowSockets::Opening { _task: Task(task.abort_handle()) }));
        None
    }

    /// Returns the descriptors and variables that pass the sockets to the process, or `None` if
    /// they are not open yet.
    pub(super) fn sockets(
        self: &Arc<WorkerState>,
    ) -> Result<Option<(Descriptors, ExtraVariables)>, SpawnError> {
        let wanted = &self.child.plan.listen;
        if wanted.is_empty() {
            return Ok(Some(Default::default()));
        }
        let Some(open) = self.open_sockets().transpose()? else { return Ok(None) };
        let names: Vec<&str> = wanted.iter().map(|listen| listen.name.as_str()).collect();
        let additions = vec![
            ("LISTEN_FDS", open.len().to_string()),
            ("LISTEN_FDNAMES", names.join(":")),
            ("LISTEN_PID", PID_PLACEHOLDER.to_owned()),
        ];
        Ok(Some(((FIRST..).zip(open).collect(), additions)))
    }

    /// Runs the `Listening` step, which waits for the first connection.
    pub(super) fn step_listening(self: &Arc<WorkerState>) -> Option<Step> {
        let mut progress = self.lock();
        if progress.goal > Goal::Run {
            progress.lazy.waiter = None;
            drop(progress);
            return Some(self.end_with(Outcome::Ended(Exit::Code(0))));
        }
        if progress.lazy.has_client {
            progress.lazy.since = clock::now();
            return Some(Step::BeforeStartHook(0));
        }
        if progress.lazy.waiter.is_some() {
            return None;
        }
        drop(progress);
        if self.must_wait_for_mount() {
            return None;
        }

        let sockets: Vec<_> = match self.sockets().transpose()? {
            Ok((sockets, _)) => sockets.into_iter().map(|(_, socket)| socket).collect(),
            Err(error) => return Some(self.end_with(Outcome::Failed(Box::new((&error).into())))),
        };

        let was_reported = std::mem::replace(&mut self.lock().lazy.start_reported, true);
        if !was_reported {
            self.report(WorkerEvent::Started);
        }
        self.report(WorkerEvent::Status("listening, starts on the first connection".to_owned()));

        let worker = Arc::downgrade(self);
        let waits = ConnectionWaiter::spawn(sockets, move || {
            if let Some(worker) = worker.upgrade() {
                worker
                    .update(|progress| progress.lazy.has_client = progress.step == Step::Listening);
            }
        });
        self.lock().lazy.waiter = Some(waits);
        None
    }

    /// Resets a lazy service after a normal exit, so that it listens again. Returns `false` if the
    /// exit must be reported instead. Call it only when no process is left.
    pub(super) fn try_listen_again(&self) -> bool {
        let plan = &self.child.plan;
        let mut progress = self.lock();
        let normal = match progress.outcome {
            Some(Outcome::Ended(Exit::Code(code))) => {
                code == 0 || plan.calm_ends.contains(&Status::Code(code))
            }
            Some(Outcome::Ended(Exit::Signal(signal))) => {
                plan.calm_ends.contains(&Status::Signal(signal))
            }
            _ => false,
        };
        if !plan.lazy || !normal || progress.goal > Goal::Run {
            return false;
        }

        let at_once = clock::now().since(progress.lazy.since) < MIN_RUN_TIME;
        drop(progress);
        if at_once && held_sockets::is_called(&self.context.os.sockets_if_open(&plan.listen)) {
            return false;
        }

        self.context.os.rest(&self.child.path, self.generation.0);
        progress = self.lock();
        progress.reset_for_next_process();
        progress.lazy = Lazy { start_reported: true, ..Lazy::default() };
        drop(progress);

        self.report(WorkerEvent::Note(
            EventKind::Rests,
            "exited normally; waiting for the next connection".to_owned(),
        ));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn dropping_the_waiter_releases_the_address() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        let waits = ConnectionWaiter::spawn(vec![Arc::new(listener.into())], || ());
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(TcpListener::bind(address).is_err());
        drop(waits);
        // A process that another test is forking may hold a copy of the socket briefly.
        let free = async {
            while TcpListener::bind(address).is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), free).await.expect("the socket is closed");
    }
}
