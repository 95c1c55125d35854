//! The sd_notify server. All services share the same datagram sockets.
//!
//! The kernel attaches the sender's PID to each datagram. The sender's cgroup, or its session
//! without cgroups, then identifies the service and the generation. The contents of a message are
//! never used for that.
//!
//! Messages from a sender that belongs to no running generation are counted and reported, and
//! otherwise ignored.

#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod message;
mod names;

use std::collections::HashMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram as StdUnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::task::AbortHandle;
use woodward_model::plan::WorkerPlan;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use crate::os::{Os, procfs};
use message::Message;
use names::NotifyAddresses;
pub use names::remove_public_files;

/// The name of the socket in the run state directory of an embedded tree.
pub const FILE: &str = "notify";

/// A handle to the server. It is cheap to clone, and the server stops when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct NotifyServer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    names: NotifyAddresses,
    /// The server has been closed, so deleted socket files are no longer restored.
    closed: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
    subscribers: Arc<Subscribers>,
}

/// Routes incoming messages to the sink of their generation.
struct Subscribers {
    os: Os,
    sockets: Mutex<Vec<Weak<UnixDatagram>>>,
    sinks: Mutex<HashMap<Box<str>, Subscriber>>,
    /// Messages whose sender is not known yet. The report of its start or exit, which identifies
    /// it, may still be in transit.
    deferred: Mutex<Vec<Message>>,
    on_unauthorized: Mutex<Box<dyn FnMut(UnauthorizedSender) + Send>>,
}

struct Subscriber {
    generation: u64,
    /// The callback. It is taken out while it is being called.
    sink: Option<Sink>,
    /// The callback for `X_WOODWARD_BUSY=`, for which the released [`Notice`] has no variant.
    on_busy: Option<Box<dyn Fn(bool) + Send>>,
}

type Sink = Box<dyn FnMut(Notice) + Send>;

/// The maximum number of messages that are read from a socket before an exit is reported, so that a
/// flood cannot delay the report.
const MAX_FLUSH: usize = 1000;
/// The maximum number of messages that can wait for their sender to be identified.
const MAX_DEFERRED: usize = 100;
/// How long a message waits for its sender to be identified.
const DEFER_TIMEOUT: Duration = Duration::from_secs(5);

/// One `NAME=value` assignment in a service's sd_notify message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// `READY=1`.
    Ready,
    /// `RELOADING=1`.
    Reloading,
    /// `STOPPING=1`.
    Stopping,
    /// `STATUS=text`.
    Status(String),
    /// `ERRNO=n`, `BUSERROR=name` or `EXIT_STATUS=n`: the reason for a failure, as text.
    Failure(String),
    /// `MAINPID=n`: the service has a new main process.
    MainPid(i32),
    /// `WATCHDOG=1`: a keep-alive.
    Alive,
    /// `WATCHDOG=trigger`: the service reports that it is hung.
    Trigger,
    /// `WATCHDOG_USEC=n`: the service will send keep-alives at least this often.
    WatchdogEvery(Duration),
    /// `WATCHDOG_USEC=0`: the service will no longer send keep-alives.
    WatchdogOff,
    /// `EXTEND_TIMEOUT_USEC=n`: the service needs this much more time to start or stop.
    Extend(Duration),
}

/// A sender that belongs to no running generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnauthorizedSender {
    /// The sender's PID.
    pub pid: i32,
    /// The sender's user ID.
    pub uid: u32,
}

impl NotifyServer {
    /// Starts the server. Must be called inside the tokio runtime.
    ///
    /// This binds `file`, replacing a stale one, and other addresses for services that cannot reach
    /// it. Every user may write to the sockets, because each sender is checked. The sockets of
    /// a daemon that was killed are taken over, along with their queued messages.
    ///
    /// If `is_confined` is set, no socket is created in root's default directory.
    /// `on_unauthorized` is called for each message that is ignored.
    pub fn open(
        os: &Os,
        file: &Path,
        is_confined: bool,
        on_unauthorized: impl FnMut(UnauthorizedSender) + Send + 'static,
    ) -> io::Result<NotifyServer> {
        let (names, sockets) = NotifyAddresses::bind(os, file, is_confined)?;
        let subscribers = Arc::new(Subscribers {
            os: os.clone(),
            sockets: Mutex::default(),
            sinks: Mutex::default(),
            deferred: Mutex::default(),
            on_unauthorized: Mutex::new(Box::new(on_unauthorized)),
        });

        let weak_subscribers = Arc::downgrade(&subscribers);
        os.set_notify_flush(move |path| {
            let Some(subscribers) = weak_subscribers.upgrade() else { return };
            subscribers.retry_deferred();
            // Most services do not use sd_notify, and each socket costs a system call.
            if !subscribers.lock().contains_key(path) {
                return;
            }

            let sockets = subscribers.sockets().clone();
            for socket in sockets.iter().filter_map(Weak::upgrade) {
                for _ in 0..MAX_FLUSH {
                    let Ok(message) = Message::receive(socket.as_raw_fd()) else { break };
                    subscribers.handle_message(message);
                }
            }
        });

        let shared =
            Shared { names, closed: AtomicBool::new(false), tasks: Mutex::default(), subscribers };
        for socket in sockets {
            shared.serve(socket)?;
        }
        Ok(NotifyServer { shared: Arc::new(shared) })
    }

    /// Returns a function that restores the socket files if they have been deleted. It does not
    /// keep the server alive.
    pub fn restorer(&self) -> impl Fn() + Send + 'static {
        let shared = Arc::downgrade(&self.shared);
        move || {
            if let Some(shared) = shared.upgrade()
                && !shared.closed.load(Ordering::Relaxed)
            {
                shared.restore();
            }
        }
    }

    /// Returns the value of `NOTIFY_SOCKET` for a service.
    pub fn address_for(&self, plan: &WorkerPlan) -> String {
        self.shared.names.address_for(plan)
    }

    /// Delivers the messages of this generation to `sink`, replacing the sink of an older
    /// generation. The sink is called on the daemon's main thread and must not block.
    pub fn listen(&self, path: &str, generation: u64, sink: impl FnMut(Notice) + Send + 'static) {
        let subscriber = Subscriber { generation, sink: Some(Box::new(sink)), on_busy: None };
        self.shared.subscribers.lock().insert(path.into(), subscriber);
    }

    /// Also reports whether the generation that is being listened to is busy. `on_busy` must not
    /// call the server.
    pub fn listen_for_busy(&self, path: &str, on_busy: impl Fn(bool) + Send + 'static) {
        if let Some(subscriber) = self.shared.subscribers.lock().get_mut(path) {
            subscriber.on_busy = Some(Box::new(on_busy));
        }
    }

    /// Stops delivering the messages of this service.
    pub fn mute(&self, path: &str) {
        self.shared.subscribers.lock().remove(path);
    }

    /// Removes the socket files at shutdown, when no more messages are expected.
    pub fn close(&self) {
        self.shared.closed.store(true, Ordering::Relaxed);
        self.shared.names.remove();
    }
}

impl Shared {
    fn serve(&self, socket: StdUnixDatagram) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UnixDatagram::from_std(socket)?);
        self.subscribers.sockets().push(Arc::downgrade(&socket));
        let task = spawn(serve(socket, Arc::downgrade(&self.subscribers)));
        self.tasks().push(task.abort_handle());
        Ok(())
    }

    /// Restores deleted socket files. The old sockets are still served, because some services stay
    /// connected to them.
    fn restore(&self) {
        for socket in self.names.restore(&self.subscribers.os) {
            // If this fails, the socket is simply not restored.
            let _ = self.serve(socket);
        }
    }

    fn tasks(&self) -> MutexGuard<'_, Vec<AbortHandle>> {
        self.tasks.locked()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        for task in self.tasks().iter() {
            task.abort();
        }
        self.names.remove();
    }
}

impl Subscribers {
    fn lock(&self) -> MutexGuard<'_, HashMap<Box<str>, Subscriber>> {
        self.sinks.locked()
    }

    fn sockets(&self) -> MutexGuard<'_, Vec<Weak<UnixDatagram>>> {
        self.sockets.locked()
    }

    /// Delivers, defers or rejects a message, depending on its sender. The message's descriptors
    /// are closed afterwards, which is what `BARRIER=1` waits for.
    fn handle_message(self: &Arc<Subscribers>, message: Message) {
        let Some(mut message) = self.try_deliver(message) else { return };
        let pid = message.pid;
        let is_gone = pid > 0 && !procfs::of(pid).path("").exists();
        let may_be_known_soon = is_gone || self.os.client.may_have_unknown_pid();
        let mut deferred = self.deferred();
        if !may_be_known_soon || deferred.len() >= MAX_DEFERRED {
            drop(deferred);
            return self.reject(&message);
        }
        // Limit the descriptors that are kept, so that unknown senders cannot exhaust them. A live
        // sender waits for at most one, and an exited sender for none.
        if is_gone {
            message.descriptors.clear();
        } else {
            message.descriptors.truncate(1);
        }
        deferred.push(message);
        let subscribers = Arc::downgrade(self);
        spawn(async move {
            tokio::time::sleep(DEFER_TIMEOUT).await;
            let Some(subscribers) = subscribers.upgrade() else { return };
            let unknown: Vec<Message> =
                subscribers.deferred().extract_if(.., |m| m.pid == pid).collect();
            for message in &unknown {
                subscribers.reject(message);
            }
        });
    }

    /// Retries the deferred messages after a start or an exit has been reported.
    fn retry_deferred(&self) {
        let deferred = std::mem::take(&mut *self.deferred());
        let unknown: Vec<Message> =
            deferred.into_iter().filter_map(|m| self.try_deliver(m)).collect();
        self.deferred().extend(unknown);
    }

    /// Delivers a message if its sender is known, and otherwise returns it.
    fn try_deliver(&self, message: Message) -> Option<Message> {
        let Some((path, generation)) = self.os.client.owner(message.pid) else {
            return Some(message);
        };
        self.call_sink(&path, generation, parse(&message.text));
        let busy =
            message.text.lines().rev().find_map(|line| line.strip_prefix("X_WOODWARD_BUSY="));
        if let Some(value @ ("0" | "1")) = busy
            && let Some(subscriber) =
                self.lock().get(&*path).filter(|it| it.generation == generation)
            && let Some(on_busy) = &subscriber.on_busy
        {
            on_busy(value == "1");
        }
        None
    }

    fn reject(&self, message: &Message) {
        let mut on_unauthorized = self.on_unauthorized.locked();
        on_unauthorized(UnauthorizedSender { pid: message.pid, uid: message.uid });
    }

    fn deferred(&self) -> MutexGuard<'_, Vec<Message>> {
        self.deferred.locked()
    }

    /// Calls the sink of this generation without holding the lock, because the sink may call
    /// `listen` or `mute`.
    fn call_sink(&self, path: &str, generation: u64, notices: Vec<Notice>) {
        let sink = self
            .lock()
            .get_mut(path)
            .filter(|e| e.generation == generation)
            .and_then(|e| e.sink.take());
        let Some(mut sink) = sink else { return };
        for notice in notices {
            sink(notice);
        }
        if let Some(subscriber) =
            self.lock().get_mut(path).filter(|e| e.generation == generation && e.sink.is_none())
        {
            subscriber.sink = Some(sink);
        }
    }
}

impl std::fmt::Debug for Subscribers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscribers").finish_non_exhaustive()
    }
}

async fn serve(socket: Arc<UnixDatagram>, subscribers: Weak<Subscribers>) {
    loop {
        let received =
            socket.async_io(Interest::READABLE, || Message::receive(socket.as_raw_fd())).await;
        let Some(subscribers) = subscribers.upgrade() else { return };
        if let Ok(message) = received {
            subscribers.handle_message(message);
        }
    }
}

fn parse(text: &str) -> Vec<Notice> {
    let notice = |line: &str| {
        let (name, value) = line.split_once('=')?;
        match (name, value) {
            ("READY", "1") => Some(Notice::Ready),
            ("RELOADING", "1") => Some(Notice::Reloading),
            ("STOPPING", "1") => Some(Notice::Stopping),
            ("STATUS", text) => Some(Notice::Status(text.to_owned())),
            ("ERRNO", n) => n.parse().ok().map(|n| {
                let error = io::Error::from_raw_os_error(n).to_string();
                Notice::Failure(error.split(" (os error").next().unwrap_or_default().to_owned())
            }),
            ("BUSERROR", name) if !name.is_empty() => Some(Notice::Failure(name.to_owned())),
            ("EXIT_STATUS", n) => {
                n.parse::<u8>().ok().filter(|&n| n > 0).map(|_| Notice::Failure(line.to_owned()))
            }
            ("MAINPID", pid) => pid.parse().ok().filter(|&pid| pid > 0).map(Notice::MainPid),
            ("WATCHDOG", "1") => Some(Notice::Alive),
            ("WATCHDOG", "trigger") => Some(Notice::Trigger),
            ("WATCHDOG_USEC", n) => {
                n.parse().ok().map(|n| micros(n).map_or(Notice::WatchdogOff, Notice::WatchdogEvery))
            }
            ("EXTEND_TIMEOUT_USEC", n) => n.parse().ok().and_then(micros).map(Notice::Extend),
            _ => None,
        }
    };

    text.lines().filter_map(notice).collect()
}

/// Converts microseconds to a duration. Returns `None` for zero and for infinity.
fn micros(n: u64) -> Option<Duration> {
    Some(n).filter(|&n| n > 0 && n < u64::MAX).map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_assignments_are_parsed() {
        let text = "READY=1\nSTATUS=a=b\nMAINPID=x\nMAINPID=12\nREADY=0\nnonsense\nSTOPPING=1";
        let notices = [
            Notice::Ready,
            Notice::Status("a=b".to_owned()),
            Notice::MainPid(12),
            Notice::Stopping,
        ];
        assert_eq!(parse(text), notices);

        let text = "WATCHDOG=1\nWATCHDOG=2\nWATCHDOG=trigger\nWATCHDOG_USEC=0\nWATCHDOG_USEC=2500\n\
                    EXTEND_TIMEOUT_USEC=1000000\nEXTEND_TIMEOUT_USEC=x";
        let every = Notice::WatchdogEvery(Duration::from_micros(2500));
        let notices = [
            Notice::Alive,
            Notice::Trigger,
            Notice::WatchdogOff,
            every,
            Notice::Extend(Duration::from_secs(1)),
        ];
        assert_eq!(parse(text), notices);

        let failure = |text: &str| Notice::Failure(text.to_owned());
        let notices = [
            failure("No such file or directory"),
            failure("org.x.Error.TimedOut"),
            failure("EXIT_STATUS=3"),
        ];
        assert_eq!(
            parse("ERRNO=2\nBUSERROR=org.x.Error.TimedOut\nEXIT_STATUS=0\nEXIT_STATUS=3"),
            notices
        );
    }
}
