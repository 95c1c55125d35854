//! Socket activation: opens a service's sockets, and starts a *lazy* service at its first connection.
//!
//! ```text
//! Opening ─► Listening ─a client connects─► BeforeStartHook ─► Launching ─► ... ─► Serving
//!                ▲                                                                   │
//!                └─────────────── no process is left ◄── normal exit ────────────────┘
//! ```
//!
//! To its supervisor, a lazy service is ready as soon as it listens, because its socket queues connections.
//! After a normal exit it just listens again, without involving the supervisor. Any other exit is reported as
//! usual. So is an immediate normal exit that leaves a client waiting, which would otherwise cause a start
//! loop.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use woodward_engine::spec::Status;
use woodward_engine::{Exit, Time};

use super::WorkerEvent;
use super::commands::Additions;
use super::state::{Aim, Outcome, Step, WorkerState};
use crate::input::hang::{self, Task};
use crate::os::{SpawnError, clock, held_sockets};
use crate::plan::sockets::FIRST;

/// A normal exit within this time of the start is reported to the supervisor if a client is still waiting.
const MIN_RUN_TIME: Duration = Duration::from_secs(1);
/// A placeholder that is wide enough for any PID. The new process overwrites it with its own.
const OWN_PID: &str = "##########";

/// The state of a lazy service.
#[derive(Default)]
pub(super) struct Lazy {
    /// Whether the start has been reported to the dispatcher.
    pub(super) told: bool,
    /// The task that waits for a connection.
    waits: Option<Waits>,
    /// Whether a client has connected.
    called: bool,
    /// When the start of its process began.
    pub(super) since: Time,
}

/// Waits for the first connection. It holds copies of the sockets, which keep their addresses in use until it
/// is dropped.
struct Waits(AbortHandle);

impl Waits {
    fn at(sockets: Vec<Arc<OwnedFd>>, then: impl FnOnce() + Send + 'static) -> Waits {
        let task = tokio::spawn(async move {
            // If the sockets cannot be polled, start the process anyway and let it wait.
            let _ = held_sockets::called(&sockets).await;
            then();
        });
        Waits(task.abort_handle())
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The descriptors to pass to a process, each with its number in that process.
pub(super) type Descriptors = Vec<(i32, Arc<OwnedFd>)>;

/// Sockets whose files, or whose service's `directories`, are on a file system that did not respond at once.
pub(super) enum SlowSockets {
    Opening { _task: Task },
    Opened(Result<Vec<Arc<OwnedFd>>, SpawnError>),
}

impl WorkerState {
    /// Opens the service's sockets. Returns `None` if a file system has not responded yet; the step is then
    /// repeated when it has.
    fn open_sockets(self: &Arc<WorkerState>) -> Option<Result<Vec<Arc<OwnedFd>>, SpawnError>> {
        let mut log = self.lock();
        match log.slow_sockets.take().map(|slow| *slow) {
            Some(SlowSockets::Opened(result)) => return Some(result),
            Some(opening) => {
                log.slow_sockets = Some(Box::new(opening));
                return None;
            }
            None => drop(log),
        }
        let (os, wanted) = (self.context.os.clone(), self.child.plan.listen.clone());
        let unfinished = match hang::try_now(os.open_sockets_of(self.child.program(true), wanted)) {
            Ok(result) => return Some(result),
            Err(unfinished) => unfinished,
        };
        let worker = Arc::downgrade(self);
        let task = tokio::spawn(async move {
            let opened = Box::new(SlowSockets::Opened(unfinished.await));
            if let Some(worker) = worker.upgrade() {
                worker.record(|log| log.slow_sockets = Some(opened));
            }
        });
        self.lock().slow_sockets = Some(Box::new(SlowSockets::Opening { _task: Task(task.abort_handle()) }));
        None
    }

    /// Returns the descriptors and variables that pass the sockets to the process, or `None` if they are not
    /// open yet.
    pub(super) fn sockets(self: &Arc<WorkerState>) -> Result<Option<(Descriptors, Additions)>, SpawnError> {
        let wanted = &self.child.plan.listen;
        if wanted.is_empty() {
            return Ok(Some(Default::default()));
        }
        let Some(open) = self.open_sockets().transpose()? else { return Ok(None) };
        let names: Vec<&str> = wanted.iter().map(|listen| listen.name.as_str()).collect();
        let additions = vec![
            ("LISTEN_FDS", open.len().to_string()),
            ("LISTEN_FDNAMES", names.join(":")),
            ("LISTEN_PID", OWN_PID.to_owned()),
        ];
        Ok(Some(((FIRST..).zip(open).collect(), additions)))
    }

    /// Runs the `Listening` step, which waits for the first connection.
    pub(super) fn listening(self: &Arc<WorkerState>) -> Option<Step> {
        let mut log = self.lock();
        if log.aim > Aim::Run {
            log.lazy.waits = None;
            drop(log);
            return Some(self.ends(Outcome::Ended(Exit::Code(0))));
        }
        if log.lazy.called {
            log.lazy.since = clock::now();
            return Some(Step::Before(0));
        }
        if log.lazy.waits.is_some() {
            return None;
        }
        drop(log);
        let sockets: Vec<_> = match self.sockets().transpose()? {
            Ok((sockets, _)) => sockets.into_iter().map(|(_, socket)| socket).collect(),
            Err(error) => return Some(self.ends(Outcome::Failed(Box::new((&error).into())))),
        };
        let told = std::mem::replace(&mut self.lock().lazy.told, true);
        if !told {
            self.say(WorkerEvent::Started);
        }
        self.say(WorkerEvent::Status("listening, starts on the first connection".to_owned()));
        let worker = Arc::downgrade(self);
        let waits = Waits::at(sockets, move || {
            if let Some(worker) = worker.upgrade() {
                worker.record(|log| log.lazy.called = log.step == Step::Listening);
            }
        });
        self.lock().lazy.waits = Some(waits);
        None
    }

    /// Resets a lazy service after a normal exit, so that it listens again. Returns `false` if the exit must
    /// be reported instead. Call it only when no process is left.
    pub(super) fn rests(&self) -> bool {
        let plan = &self.child.plan;
        let mut log = self.lock();
        let normal = match log.outcome {
            Some(Outcome::Ended(Exit::Code(code))) => {
                code == 0 || plan.calm_ends.contains(&Status::Code(code))
            }
            Some(Outcome::Ended(Exit::Signal(signal))) => plan.calm_ends.contains(&Status::Signal(signal)),
            _ => false,
        };
        if !plan.lazy || !normal || log.aim > Aim::Run {
            return false;
        }
        let at_once = clock::now().since(log.lazy.since) < MIN_RUN_TIME;
        drop(log);
        if at_once && held_sockets::is_called(&self.context.os.sockets_if_open(&plan.listen)) {
            return false;
        }
        self.context.os.rest(&self.child.path, self.generation.0);
        log = self.lock();
        log.begin_again();
        log.lazy = Lazy { told: true, ..Lazy::default() };
        drop(log);
        self.say(WorkerEvent::Note("rests", "exited normally, listening again".to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn who_waits_no_more_leaves_the_address_to_others() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        let waits = Waits::at(vec![Arc::new(listener.into())], || ());
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(TcpListener::bind(address).is_err());
        drop(waits);
        // A process that another test is forking may hold a copy of the socket briefly.
        let free = async {
            while TcpListener::bind(address).is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), free).await.expect("nobody listens there any more");
    }
}
