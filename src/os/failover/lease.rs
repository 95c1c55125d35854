//! The daemon's side of the lease. The keeper enforces the deadline of this node's failover groups; this
//! module sends it the requests and checks that it responds.
//!
//! ```text
//! begin(term) ─► Began   bind(group)   arm(n, deadline) ─► Armed(n) ...                    the deadline passes ─► Fired
//!                                        └─ no answer: HOLD/3 ► SIGCONT, HOLD × 2/3 ► kill, Unguarded, SIGKILL to the keeper
//! ```
//!
//! The daemon sends the next heartbeat only after the keeper has confirmed the previous deadline. So a
//! stopped keeper ends the lease, just as a dead one does. Without the keeper the daemon cannot renew
//! anything. It can still kill the bound groups, because it also has their `cgroup.kill` files open.
//!
//! If the keeper dies, the daemon kills all bound groups and waits for them. Only then does it report the
//! closed channel and exit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::spawn;
use tokio::time::Instant;
use woodward_engine::Time;
use woodward_engine::cluster::Term;
use woodward_keeper::wire::lease::{self as renewals, GROUPS, Standing};
use woodward_keeper::wire::{MESSAGE, NAME, Order};

use crate::os::Os;
use crate::os::cgroups::cgroup::Cgroups;
use crate::os::cgroups::tree_group::TreeGroup;
use crate::os::keeper::client::Client;
use crate::os::keeper::socket::Descriptor;
use crate::os::process::process_tree;
use crate::util::sync::Locked;

/// If a timer fires this much too late, this process was stalled. It then waits once more before it blames
/// the keeper.
const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// How long to wait for the bound groups to become empty after the keeper has died.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a group's netlink messages. It leaves space for the record header and the name in a
/// message to the keeper.
const MAX_RENEWALS_SIZE: usize = MESSAGE / 2;

/// The names that these types had in version 0.1.
#[doc(hidden)]
pub use {Lease as Guard, LeaseError as GuardError, LeaseEvent as GuardEvent};

/// A handle to the lease that the keeper enforces for this daemon. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Lease {
    client: Arc<Client>,
}

/// The lease state that the keeper already had when this daemon started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The most recent term.
    pub term: Term,
    /// When the term expired and its processes were killed, on the clock of [`crate::os::clock::lasting`]. `None`
    /// while the term is active.
    pub fired: Option<Time>,
    /// The term's deadline, or `None` if it was never armed.
    pub deadline: Option<Time>,
    /// The sequence number of the last deadline that the keeper accepted, or 0 if there was none.
    pub armed: u64,
    /// The bound groups, each with its term.
    pub groups: Vec<(Arc<str>, Term)>,
    /// The features that help the keeper meet the deadline.
    pub means: Means,
}

/// The features that help the keeper meet the deadline. A feature is off if it was denied or is not in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Means {
    /// The keeper's memory is locked.
    pub memory: bool,
    /// The keeper has a real-time priority.
    pub real_time: bool,
    /// The keeper feeds a watchdog device.
    pub watchdog: bool,
    /// The keeper supports changing the lease time of an active term with [`Lease::lengthen`].
    pub lengthens: bool,
}

/// A change in the state of the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The keeper has begun a term.
    Began {
        /// The number of the term.
        term: Term,
        /// The features that help the keeper meet the deadline.
        means: Means,
    },
    /// The keeper has accepted a deadline and sent the renewal messages.
    Armed {
        /// The term that the deadline belongs to.
        term: Term,
        /// The sequence number of the deadline. It also confirms all earlier ones.
        number: u64,
        /// The renewal messages that the kernel rejected, if any.
        refused: Option<Refusal>,
    },
    /// The lease has expired, and all bound groups have been killed.
    Fired {
        /// The term that has ended.
        term: Term,
        /// The time of the expiry, on the clock of [`crate::os::clock::lasting`].
        at: Time,
        /// The size of the forward wall clock jump that caused the expiry, or zero if a jump was not the
        /// cause.
        ahead: Duration,
    },
    /// The watchdog device cannot be opened, or its timeout is too long. Contains the error message.
    NoWatchdog(String),
    /// The keeper has died or does not answer, so the daemon has killed all bound groups.
    Unguarded,
}

/// A summary of the renewal messages that the kernel rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The number of rejected messages.
    pub messages: u32,
    /// The errno of the first rejected message.
    pub errno: i32,
}

/// The netlink messages with which the keeper renews and removes a virtual address or a gate entry. See
/// [`super::net`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// `NETLINK_ROUTE` or `NETLINK_NETFILTER`.
    pub protocol: i32,
    /// The message to send for each new deadline, with the remaining time written into its `places`.
    pub renew: Vec<u8>,
    /// The lifetime fields in `renew`.
    pub places: Vec<Place>,
    /// The message to send when the lease expires, even if some lifetime is left. Its result is ignored.
    pub end: Vec<u8>,
}

/// A lifetime field in a netlink message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The offset from the start of the message, in bytes.
    pub at: u32,
    /// The field's unit and encoding.
    pub unit: Unit,
}

/// The unit and encoding of a lifetime field.
///
/// Lifetimes are rounded down, and a message whose lifetime would be zero is not sent. With a lease time
/// (`hold`) under two seconds, a lifetime in seconds is always at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds, as four bytes in native byte order.
    Seconds,
    /// Milliseconds, as eight bytes in network byte order.
    Milliseconds,
}

/// The reason why a lease operation failed.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    /// The keeper is a thread of this program, so it would die together with the daemon that it must outlive.
    #[error("cannot enforce the failover lease: woodward is embedded in another program")]
    Library,
    /// The keeper has died or does not answer.
    #[error(
        "cannot enforce the failover lease: no keeper process is running to kill the services when it expires"
    )]
    Unguarded,
    /// The group's cgroup files cannot be opened, so it could not be killed as a whole.
    #[error("cannot bind {group} to this node's failover lease: {why}")]
    Group {
        /// The name of the group.
        group: String,
        /// The operating system's error.
        why: io::Error,
    },
    /// The group's renewal messages or its name do not fit into a request.
    #[error(
        "cannot bind {0} to this node's failover lease: the group has too many virtual IP addresses, or its name is too long"
    )]
    TooLong(String),
    /// The keeper has reached its maximum number of groups.
    #[error(
        "cannot bind {0} to the failover lease: this node already has the maximum of {GROUPS} failover groups"
    )]
    Full(String),
    /// The group still has processes.
    #[error("cannot unbind {group}: processes {left:?} are still running")]
    Busy {
        /// The name of the group.
        group: String,
        /// The PIDs of the remaining processes.
        left: Vec<i32>,
    },
    /// The watchdog device cannot be opened.
    #[error("cannot open the watchdog {path}: {why}")]
    Watchdog {
        /// The path of the device.
        path: String,
        /// The operating system's error.
        why: io::Error,
    },
}

impl LeaseError {
    /// Returns a hint on how to fix the error, if there is one.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            LeaseError::Library => Some("run the tree with `woodward run`"),
            LeaseError::Group { why, .. } if why.kind() == io::ErrorKind::NotFound => {
                Some("upgrade to Linux 5.14 or later: failover needs cgroup.kill")
            }
            LeaseError::Full(_) => Some(
                "move or stop other groups first, then run `woodward cluster forgive` so that this node tries the group again",
            ),
            LeaseError::Watchdog { why, .. } if why.raw_os_error() == Some(libc::EBUSY) => {
                Some("stop the other program that is using the watchdog")
            }
            _ => None,
        }
    }
}

// ---- the daemon's copy of the lease state ----

/// Tracks the keeper's lease reports, and kills the bound groups if the keeper fails.
pub(in crate::os) struct LeaseTracker {
    /// A pidfd of the keeper, or `None` if the keeper is a thread of this program or is not its parent.
    keeper: Option<OwnedFd>,
    initial: Option<Held>,
    state: Mutex<TrackerState>,
}

struct TrackerState {
    status: Standing,
    hold: Duration,
    groups: BTreeMap<Arc<str>, BoundGroup>,
    /// The keeper has died, or the daemon has given up on it.
    keeper_lost: bool,
    events: UnboundedSender<LeaseEvent>,
    receiver: Option<UnboundedReceiver<LeaseEvent>>,
    on_fired: Option<Arc<dyn Fn(Term) + Send + Sync>>,
    watchdog: Option<Watchdog>,
}

/// A watchdog device that the keeper should feed while any group is bound.
struct Watchdog {
    path: PathBuf,
    timeout: Duration,
    /// The device has been passed to the keeper, or the failure to open it has been reported.
    attempted: bool,
}

struct BoundGroup {
    /// The group's cgroup, or `None` without cgroups.
    group: Option<TreeGroup>,
    kill: Option<File>,
}

impl LeaseTracker {
    /// Creates the tracker from the keeper's PID and the lease state in its snapshot.
    pub fn new(
        keeper: i32,
        standing: Option<Standing>,
        bound: Vec<(Arc<str>, u64)>,
        cgroups: Option<&Cgroups>,
    ) -> LeaseTracker {
        let of_tree = |name: &Arc<str>| {
            let group = cgroups.map(|cgroups| TreeGroup::new(cgroups, name));
            let kill = group.as_ref().and_then(|group| group.kill_file().ok()).map(File::from);
            BoundGroup { group, kill }
        };
        let (events, receiver) = unbounded_channel();
        let time = |at: u64| (at > 0).then_some(Time(at));
        let initial = standing.map(|standing| Held {
            term: Term(standing.term),
            fired: time(standing.fired),
            deadline: time(standing.deadline),
            armed: standing.armed,
            groups: bound.iter().map(|(group, term)| (group.clone(), Term(*term))).collect(),
            means: decode_means(standing.means),
        });
        LeaseTracker {
            keeper: parent_pidfd(keeper),
            initial,
            state: Mutex::new(TrackerState {
                status: standing.unwrap_or_default(),
                hold: Duration::MAX,
                groups: bound.iter().map(|(name, _)| (name.clone(), of_tree(name))).collect(),
                keeper_lost: false,
                events,
                receiver: Some(receiver),
                on_fired: None,
                watchdog: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.locked()
    }

    /// Handles a lease status report from the keeper, and emits an event for each change.
    pub fn handle_status(&self, standing: Standing) {
        let mut known = self.lock();
        let before = std::mem::replace(&mut known.status, standing);
        if known.keeper_lost {
            return;
        }
        if before.means & !standing.means & renewals::WATCHDOG != 0
            && let Some(watchdog) = &mut known.watchdog
        {
            // The keeper closed the device cleanly because no group was bound, so it must be passed again.
            watchdog.attempted = false;
        }
        let term = Term(standing.term);
        let emit = |event| {
            // Without a cluster there is no receiver.
            let _ = known.events.send(event);
        };
        if standing.term != before.term {
            emit(LeaseEvent::Began { term, means: decode_means(standing.means) });
        }
        if standing.armed > 0 && (standing.term, standing.armed) != (before.term, before.armed) {
            let (messages, errno) = (standing.refused, standing.errno);
            let refused = (messages > 0).then_some(Refusal { messages, errno });
            emit(LeaseEvent::Armed { term, number: standing.armed, refused });
        }
        if standing.fired > 0 && (standing.term, standing.fired) != (before.term, before.fired) {
            let on_fired = known.on_fired.clone();
            let ahead = Duration::from_millis(standing.ahead.into());
            emit(LeaseEvent::Fired { term, at: Time(standing.fired), ahead });
            drop(known);
            if let Some(on_fired) = on_fired {
                on_fired(term);
            }
        }
    }

    /// Returns whether the tree of this path is bound to the lease. If it is, the keeper may use its
    /// `cgroup.kill` at any time.
    pub fn is_bound(&self, path: &str) -> bool {
        self.lock().groups.contains_key(path.split('/').next().unwrap_or(path))
    }

    /// Kills all bound groups without the keeper. `leaders` are the known main processes.
    fn kill_bound_groups(&self, leaders: &SessionLeaders) {
        for (name, bound) in &mut self.lock().groups {
            if bound.kill.as_mut().is_some_and(|kill| kill.write_all(b"1").is_ok()) {
                continue;
            }
            match &bound.group {
                Some(group) => group.kill(),
                None => process_tree::tree_processes(name, &leaders.in_tree(name))
                    .into_iter()
                    .for_each(kill_process),
            }
        }
    }

    fn signal_keeper(&self, signal: i32) {
        if let Some(keeper) = &self.keeper {
            // SAFETY: a null `siginfo_t` pointer is allowed.
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, keeper.as_raw_fd(), signal, 0usize, 0) };
        }
    }

    /// Kills all bound groups because the keeper is dead or unresponsive. Emits [`LeaseEvent::Unguarded`] the
    /// first time.
    fn mark_keeper_lost(&self, leaders: &SessionLeaders) {
        self.kill_bound_groups(leaders);
        let mut known = self.lock();
        if !std::mem::replace(&mut known.keeper_lost, true) && !known.groups.is_empty() {
            let _ = known.events.send(LeaseEvent::Unguarded);
        }
    }

    fn is_answered(&self, term: u64, number: u64) -> bool {
        let known = self.lock();
        let Standing { term: standing, armed, fired, .. } = known.status;
        known.keeper_lost || standing != term || armed >= number || fired > 0
    }
}

/// Returns a pidfd for this PID if it is the parent of this process.
fn parent_pidfd(pid: i32) -> Option<OwnedFd> {
    // SAFETY: the calls take no pointers, and the descriptor is new.
    unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0) as i32;
        let fd = (fd >= 0).then(|| OwnedFd::from_raw_fd(fd));
        // Check after opening. If the process is still the parent, its PID cannot have been reused.
        fd.filter(|_| libc::getppid() == pid)
    }
}

fn kill_process(pid: i32) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::kill(pid, libc::SIGKILL) };
}

fn decode_means(bits: u8) -> Means {
    Means {
        memory: bits & renewals::MEMORY != 0,
        real_time: bits & renewals::REAL_TIME != 0,
        watchdog: bits & renewals::WATCHDOG != 0,
        lengthens: bits & renewals::LENGTHENS != 0,
    }
}

// ---- requests ----

impl Os {
    /// Returns a handle to this node's lease.
    pub fn lease(&self) -> Lease {
        Lease { client: self.client.clone() }
    }

    /// The name of [`Os::lease`] in version 0.1.
    #[doc(hidden)]
    pub fn guard(&self) -> Lease {
        self.lease()
    }

    /// Kills all processes of a failover group and waits up to `within` for them to exit. The error lists the
    /// PIDs that are left.
    ///
    /// Use this for processes that an earlier keeper left behind, and after a lease has expired.
    pub async fn sweep_group(&self, group: &str, within: Duration) -> Result<(), Vec<i32>> {
        let tree = self.tree_group(group);
        let leaders = self.client.session_leaders().in_tree(group);
        let cleared = async {
            match &tree {
                Some(tree) => tree.cleared().await,
                None => process_tree::kill_tree(group, &leaders).await,
            }
        };
        match tokio::time::timeout(within, cleared).await {
            Ok(()) => Ok(()),
            Err(_) => Err(remaining_processes(tree.as_ref(), group, &leaders))
                .or_else(|left| if left.is_empty() { Ok(()) } else { Err(left) }),
        }
    }
}

/// The PIDs of main processes, with their service paths. Each PID identifies a session, even after the
/// process has exited.
struct SessionLeaders(Vec<(Arc<str>, i32)>);

impl SessionLeaders {
    /// Returns the session leaders of one tree.
    fn in_tree(&self, tree: &str) -> Vec<i32> {
        let of_it = self.0.iter().filter(|(path, _)| path.split('/').next() == Some(tree));
        of_it.map(|(_, pid)| *pid).collect()
    }
}

/// Returns the remaining processes of a failover group.
fn remaining_processes(tree: Option<&TreeGroup>, group: &str, leaders: &[i32]) -> Vec<i32> {
    tree.map_or_else(|| process_tree::tree_processes(group, leaders), TreeGroup::processes)
}

impl Lease {
    /// Returns the lease state from when this daemon started, or `None` if the keeper had never begun a term.
    pub fn found(&self) -> Option<Held> {
        self.tracker().initial.clone()
    }

    /// Returns the stream of lease events. Only the first call gets the live receiver.
    pub fn events(&self) -> UnboundedReceiver<LeaseEvent> {
        self.tracker().lock().receiver.take().unwrap_or_else(|| unbounded_channel().1)
    }

    /// Sets a callback for the end of a term. It runs before the exits of the killed processes are delivered.
    /// It is called on the daemon's main thread and must not block.
    pub fn on_fired(&self, called: impl Fn(Term) + Send + Sync + 'static) {
        self.tracker().lock().on_fired = Some(Arc::new(called));
    }

    /// Begins a term whose number must be higher than all earlier ones, ending any active term. A deadline
    /// may be at most `hold` in the future. The keeper confirms with [`LeaseEvent::Began`].
    pub fn begin(&self, term: Term, hold: Duration) -> Result<(), LeaseError> {
        if self.tracker().keeper.is_none() {
            return Err(LeaseError::Library);
        }
        let mut known = self.tracker().lock();
        if known.keeper_lost {
            return Err(LeaseError::Unguarded);
        }
        known.hold = hold;
        drop(known);
        self.send_request(&Order::Begin { term: term.0, hold: hold.as_millis() as u64 }, Vec::new());
        Ok(())
    }

    /// Changes how far in the future a deadline of the active term may be. The keeper must support this
    /// ([`Means::lengthens`]). The timeout for the keeper's answers stays the same.
    pub fn lengthen(&self, term: Term, hold: Duration) {
        self.send_request(&Order::Begin { term: term.0, hold: hold.as_millis() as u64 }, Vec::new());
    }

    /// Sets the lease time when a daemon resumes an existing term. The timeout for the keeper's answers is
    /// derived from it.
    pub fn resume(&self, hold: Duration) {
        self.tracker().lock().hold = hold;
    }

    /// Binds a failover group to a term, so that it is killed when the term ends. For a group that is already
    /// bound, this replaces the renewals. They are sent immediately if a deadline is set.
    ///
    /// The keeper ignores the request if the term is not active. [`LeaseEvent::Fired`] has then been
    /// delivered, or will be.
    pub fn bind(&self, group: &str, term: Term, renewals: &[Renewal]) -> Result<(), LeaseError> {
        let messages =
            encode_renewals(renewals).filter(|m| m.len() < MAX_RENEWALS_SIZE && group.len() <= NAME);
        let messages = messages.ok_or_else(|| LeaseError::TooLong(group.to_owned()))?;
        let wrong = |why| LeaseError::Group { group: group.to_owned(), why };
        // Check the limit here. The keeper would not report it, and later starts would fail as if the lease
        // had expired.
        let full = |known: &BTreeMap<_, _>| known.len() >= GROUPS && !known.contains_key(group);
        if full(&self.tracker().lock().groups) {
            return Err(LeaseError::Full(group.to_owned()));
        }
        let (tree, mut descriptors) = (self.tree(group), Vec::new());
        let mut kill = None;
        if let Some(tree) = &tree {
            let file = tree.kill_file().map_err(wrong)?;
            kill = Some(file.try_clone().map(File::from).map_err(wrong)?);
            descriptors = vec![Descriptor::Own(file), Descriptor::Own(tree.events_file().map_err(wrong)?)];
        }
        self.tracker().lock().groups.insert(group.into(), BoundGroup { group: tree, kill });
        let cgroup = !descriptors.is_empty();
        let order = Order::Bind { group: group.as_bytes(), term: term.0, cgroup, messages: &messages };
        self.send_request(&order, descriptors);
        Ok(())
    }

    /// Extends the lease until `deadline`. The keeper confirms with [`LeaseEvent::Armed`], unless the request
    /// comes too late or the deadline is more than `hold` away.
    pub fn arm(&self, term: Term, number: u64, deadline: Time) {
        self.send_request(&Order::Arm { term: term.0, number, deadline: deadline.0 }, Vec::new());
        self.pass_watchdog();
        let hold = self.tracker().lock().hold;
        if hold < Duration::MAX {
            spawn(await_confirmation(Arc::downgrade(&self.client), term.0, number, hold));
        }
    }

    /// Unbinds a failover group. Fails if it still has processes.
    pub fn unbind(&self, group: &str) -> Result<(), LeaseError> {
        let left = remaining_processes(
            self.tree(group).as_ref(),
            group,
            &self.client.session_leaders().in_tree(group),
        );
        if !left.is_empty() {
            return Err(LeaseError::Busy { group: group.to_owned(), left });
        }
        self.tracker().lock().groups.remove(group);
        self.send_request(&Order::Unbind { group: group.as_bytes() }, Vec::new());
        Ok(())
    }

    /// Ends a term now. If it was active, the keeper confirms with [`LeaseEvent::Fired`].
    pub fn end(&self, term: Term) {
        self.send_request(&Order::EndTerm { term: term.0 }, Vec::new());
    }

    /// Makes the keeper feed this watchdog device while any group is bound. The device resets the machine
    /// `timeout` after the last feed.
    ///
    /// Opening the device starts its countdown, so it is opened only when it is needed. Fails if the file
    /// does not exist.
    pub fn use_watchdog(&self, path: &Path, timeout: Duration) -> Result<(), LeaseError> {
        path.metadata().map_err(|why| LeaseError::Watchdog { path: path.display().to_string(), why })?;
        self.tracker().lock().watchdog = Some(Watchdog { path: path.to_owned(), timeout, attempted: false });
        Ok(())
    }

    /// Sets the watchdog's timeout for the next time the device is opened.
    #[cfg(feature = "full")]
    pub(crate) fn set_watchdog_timeout(&self, timeout: Duration) {
        self.tracker().lock().watchdog.iter_mut().for_each(|watchdog| watchdog.timeout = timeout);
    }

    /// Returns whether the keeper has the watchdog device open. Its timeout cannot be changed then.
    #[cfg(feature = "full")]
    pub(crate) fn feeds_watchdog(&self) -> bool {
        self.tracker().lock().status.means & renewals::WATCHDOG != 0
    }

    /// Passes the watchdog device to the keeper, if one is configured, a group is bound, and the keeper does
    /// not have it yet.
    fn pass_watchdog(&self) {
        let mut known = self.tracker().lock();
        let wanted = !known.groups.is_empty() && known.status.means & renewals::WATCHDOG == 0;
        let Some(watchdog) = known.watchdog.as_mut().filter(|watchdog| wanted && !watchdog.attempted) else {
            return;
        };
        watchdog.attempted = true;
        let timeout = u32::try_from(watchdog.timeout.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1);
        match File::options().write(true).open(&watchdog.path) {
            Ok(device) => {
                let (path, wanted) = (watchdog.path.display().to_string(), watchdog.timeout);
                if let Some(actual) = set_device_timeout(&device, timeout).filter(|bites| *bites > wanted) {
                    let text = format!(
                        "the watchdog {path} resets this host {} s after the lease expires, but other nodes take over after {} ms: `wait` must exceed `hold` by at least the watchdog's timeout",
                        actual.as_secs(),
                        wanted.as_millis()
                    );
                    let _ = known.events.send(LeaseEvent::NoWatchdog(text));
                }
                drop(known);
                self.send_request(&Order::Watchdog { timeout }, vec![Descriptor::Own(device.into())]);
            }
            Err(why) => {
                let error = LeaseError::Watchdog { path: watchdog.path.display().to_string(), why };
                let _ = known.events.send(LeaseEvent::NoWatchdog(error.to_string()));
            }
        }
    }

    fn tracker(&self) -> &LeaseTracker {
        &self.client.lease
    }

    fn tree(&self, group: &str) -> Option<TreeGroup> {
        Os { client: self.client.clone() }.tree_group(group)
    }

    fn send_request(&self, order: &Order, descriptors: Vec<Descriptor>) {
        self.client.send_request(&mut self.client.lock(), order, descriptors);
    }
}

/// Sets a watchdog's timeout in seconds, and returns the timeout that the device actually uses. Returns
/// `None` if the file is not a watchdog or does not support this.
fn set_device_timeout(device: &File, timeout: u32) -> Option<Duration> {
    /// `WDIOC_SETTIMEOUT`: `_IOWR('W', 6, int)`.
    const SET_TIMEOUT: u32 = 3 << 30 | 4 << 16 | (b'W' as u32) << 8 | 6;
    let mut seconds = i32::try_from(timeout).ok()?;
    // SAFETY: reads and writes `seconds`.
    let set = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT as _, &raw mut seconds) };
    (set == 0).then(|| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

/// Encodes renewals for the keeper. Returns `None` if they do not fit the format, for example because an
/// offset is out of range.
fn encode_renewals(renewals: &[Renewal]) -> Option<Vec<u8>> {
    let mut list = Vec::new();
    for renewal in renewals {
        let patch = |place: &Place| {
            let (form, unit) = match place.unit {
                Unit::Seconds => (renewals::Form::Native32, renewals::Unit::Seconds),
                Unit::Milliseconds => (renewals::Form::Big64, renewals::Unit::Milliseconds),
            };
            let offset = u16::try_from(place.at).ok()?;
            (offset as usize + form.width() <= renewal.renew.len()).then_some(renewals::Patch {
                offset,
                form,
                unit,
            })
        };
        let patches: Vec<_> = renewal.places.iter().map(patch).collect::<Option<_>>()?;
        let protocol = u8::try_from(renewal.protocol).ok()?;
        if patches.len() > usize::from(u8::MAX) {
            return None;
        }
        if !renewal.renew.is_empty() {
            renewals::write(&mut list, renewals::When::Arm, protocol, &renewal.renew, &patches);
        }
        if !renewal.end.is_empty() {
            renewals::write(&mut list, renewals::When::End, protocol, &renewal.end, &[]);
        }
    }
    Some(list)
}

// ---- monitoring the keeper ----

/// Waits for the keeper to confirm a deadline. Without an answer, it first sends SIGCONT to the keeper. Later
/// it kills the bound groups and the keeper.
async fn await_confirmation(client: Weak<Client>, term: u64, number: u64, hold: Duration) {
    let start = Instant::now();
    for (at, last) in [(hold / 3, false), (hold * 2 / 3, true)] {
        tokio::time::sleep_until(start + at).await;
        if start.elapsed() > at + STALL_THRESHOLD {
            // This process was stalled, so the keeper's answer may still be unread.
            tokio::time::sleep(STALL_THRESHOLD).await;
        }
        let Some(client) = client.upgrade() else { return };
        if client.lease.is_answered(term, number) {
            return;
        }
        if last {
            client.lease.mark_keeper_lost(&client.session_leaders());
            client.lease.signal_keeper(libc::SIGKILL);
        } else {
            client.lease.signal_keeper(libc::SIGCONT);
        }
    }
}

impl Client {
    /// Returns the main processes whose sessions may still have members.
    fn session_leaders(&self) -> SessionLeaders {
        let table = self.lock();
        let here = table.children.iter().filter(|(_, child)| !child.empty && child.leader > 1);
        let here = here.map(|(path, child)| (path.clone(), child.leader));
        // A found process that is not adopted yet may have exited before this keeper started, so its PID may
        // have been reused.
        let found = self.found.iter().filter(|found| !table.children.contains_key(&found.path));
        let found = found.filter(|found| found.ended.is_none() || process_tree::is_zombie(found.pid));
        let found = found.filter(|found| found.pid > 1).map(|found| (found.path.clone(), found.pid));
        SessionLeaders(here.chain(found).collect())
    }

    /// Kills all bound groups after the keeper has died, and waits for them to become empty.
    pub async fn handle_keeper_death(&self) {
        let leaders = self.session_leaders();
        self.lease.mark_keeper_lost(&leaders);
        let groups: Vec<(Arc<str>, Option<TreeGroup>)> = {
            let known = self.lease.lock();
            known.groups.iter().map(|(name, bound)| (name.clone(), bound.group.clone())).collect()
        };
        let emptied = async {
            for (name, group) in groups {
                match group.or_else(|| self.tree_group(&name)) {
                    Some(group) => group.cleared().await,
                    None => process_tree::kill_tree(&name, &leaders.in_tree(&name)).await,
                }
            }
        };
        // Do not wait forever for a process that cannot be killed. The other nodes do not wait for it either.
        let _ = tokio::time::timeout(KILL_TIMEOUT, emptied).await;
    }
}
