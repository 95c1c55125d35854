//! The daemon's side of the lease: the keeper holds the deadline of this node's failover groups, this side asks it to, and
//! watches that it does.
//!
//! ```text
//! begin(term) ─► Began   bind(group)   arm(n, deadline) ─► Armed(n) ...                    the deadline passes ─► Fired
//!                                        └─ no answer: HOLD/3 ► SIGCONT, HOLD × 2/3 ► kill, Unguarded, SIGKILL to the keeper
//! ```
//!
//! Whoever may run is whoever has an answer: the daemon sends the next beat only when the keeper has armed the last one, so a
//! keeper that is stopped ends the right to run as one that is dead does. What this side can do without it is to kill:
//! it has the `cgroup.kill` of every bound group open, too. It cannot renew anything.
//!
//! When the keeper is gone, everything bound is killed and waited for; only then the end of the channel is told, and the
//! daemon ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;
use woodward_engine::Time;
use woodward_engine::cluster::Term;
use woodward_keeper::wire::lease::{self as renewals, GROUPS, Standing};
use woodward_keeper::wire::{MESSAGE, NAME, Order};

use super::cgroup::Cgroups;
use super::client::Client;
use super::group::TreeGroup;
use super::socket::Descriptor;
use super::{Os, process_tree};

/// Whoever wakes so much later than it wanted to looks once more before it judges others.
const LATE: Duration = Duration::from_millis(50);
/// How long the end of the channel waits for bound groups to be empty.
const EMPTY: Duration = Duration::from_secs(5);
/// Room for a record's head and a name, in a message to the keeper.
const ROOM: usize = MESSAGE / 2;

/// Their names in version 0.1.
#[doc(hidden)]
pub use {Lease as Guard, LeaseError as GuardError, LeaseEvent as GuardEvent};

/// The lease, as the keeper holds it for this daemon. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Lease {
    client: Arc<Client>,
}

/// What the keeper of this daemon held already when it began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The last term that began.
    pub term: Term,
    /// When it was over and everything of it killed, on the clock of [`super::clock::lasting`]; `None`: it stands.
    pub fired: Option<Time>,
    /// Its deadline; `None`: it was never armed.
    pub deadline: Option<Time>,
    /// Number of the last arming that was accepted; 0: none.
    pub armed: u64,
    /// Groups that are bound, each to its term.
    pub groups: Vec<(Arc<str>, Term)>,
    /// What the keeper has to be in time.
    pub means: Means,
}

/// What the keeper has to be in time; what it does not have was refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Means {
    /// Its memory is locked.
    pub memory: bool,
    /// It goes before every ordinary process.
    pub real_time: bool,
    /// It feeds a watchdog device.
    pub watchdog: bool,
    /// It can hold a deadline farther ahead for a while: [`Lease::lengthen`].
    pub lengthens: bool,
}

/// What the lease tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The keeper holds this term.
    Began {
        /// Number of the term.
        term: Term,
        /// With what.
        means: Means,
    },
    /// The keeper holds this deadline, and the renewals are sent.
    Armed {
        /// Of which term.
        term: Term,
        /// Number of the arming, and of all before.
        number: u64,
        /// Renewals that the kernel refused.
        refused: Option<Refusal>,
    },
    /// The right to run is over; everything bound was killed.
    Fired {
        /// Which term.
        term: Term,
        /// When, on the clock of [`super::clock::lasting`].
        at: Time,
        /// Because the wall clock was set forward by so much; zero: not for that.
        ahead: Duration,
    },
    /// The watchdog device is not to be had: why.
    NoWatchdog(String),
    /// There is no keeper any more, or none that answers; this side has killed everything bound.
    Unguarded,
}

/// Renewals that were not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// How many messages.
    pub messages: u32,
    /// What the kernel said to the first.
    pub errno: i32,
}

/// A message by which the keeper renews something the network sees; see [`super::net`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// `NETLINK_ROUTE` or `NETLINK_NETFILTER`.
    pub protocol: i32,
    /// Sent when there is a new deadline, the lifetime in all its places.
    pub renew: Vec<u8>,
    /// Where the lifetime is in it.
    pub places: Vec<Place>,
    /// Sent when the right to run is over, whatever lifetime is left. The answer does not matter.
    pub end: Vec<u8>,
}

/// Where a lifetime is in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Bytes from its beginning.
    pub at: u32,
    /// How it is written there.
    pub unit: Unit,
}

/// How a lifetime is written; always rounded down, and a message with a lifetime of none is not sent (with a `hold` under
/// two seconds a second always is).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Four bytes in the machine's order: seconds.
    Seconds,
    /// Eight bytes in the network's order: milliseconds.
    Milliseconds,
}

/// Why the lease does not do it.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    /// The keeper is a thread of this program: it ends with what it is to watch.
    #[error("cannot enforce the lease: woodward is embedded in another program")]
    Library,
    /// The keeper is gone, or does not answer.
    #[error("cannot enforce the lease: there is no keeper")]
    Unguarded,
    /// The group cannot be killed as a whole.
    #[error("cannot bind {group}: {why}")]
    Group {
        /// Name of the group.
        group: String,
        /// What the system said.
        why: io::Error,
    },
    /// Too many addresses and groups of the gate.
    #[error("cannot bind {0}: its renewals are too long")]
    TooLong(String),
    /// The keeper has as many groups as it takes.
    #[error("cannot bind {0}: this node already has the maximum of {GROUPS} failover groups")]
    Full(String),
    /// Something of it still runs.
    #[error("cannot unbind {group}: processes {left:?} are left")]
    Busy {
        /// Name of the group.
        group: String,
        /// Process ids.
        left: Vec<i32>,
    },
    /// There is no such watchdog device.
    #[error("cannot open the watchdog {path}: {why}")]
    Watchdog {
        /// Path of the device.
        path: String,
        /// What the system said.
        why: io::Error,
    },
}

impl LeaseError {
    /// What to do about it.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            LeaseError::Library => Some("run the tree with `woodward run`"),
            LeaseError::Group { why, .. } if why.kind() == io::ErrorKind::NotFound => {
                Some("failover needs cgroup.kill: Linux 5.14 or later")
            }
            LeaseError::Full(_) => {
                Some("move or stop other groups first, then run `woodward cluster forgive` for this group")
            }
            LeaseError::Watchdog { why, .. } if why.raw_os_error() == Some(libc::EBUSY) => {
                Some("stop the other program that is using the watchdog")
            }
            _ => None,
        }
    }
}

// ---- what is known of it here -----------------------------------------------------------------------------------------

/// The client's part.
pub(super) struct Watch {
    /// Our own keeper; `None`: it is a thread of this program, or not our parent.
    keeper: Option<OwnedFd>,
    held: Option<Held>,
    known: Mutex<Known>,
}

struct Known {
    standing: Standing,
    hold: Duration,
    groups: BTreeMap<Arc<str>, Bound>,
    /// The keeper is gone or was given up.
    unguarded: bool,
    events: UnboundedSender<LeaseEvent>,
    receiver: Option<UnboundedReceiver<LeaseEvent>>,
    on_fired: Option<Arc<dyn Fn(Term) + Send + Sync>>,
    watchdog: Option<Watchdog>,
}

/// A device that is to be fed while something is bound.
struct Watchdog {
    path: PathBuf,
    timeout: Duration,
    /// The keeper was given it, or it was not to be had, and that was told.
    asked: bool,
}

struct Bound {
    /// `None`: there are no control groups.
    group: Option<TreeGroup>,
    kill: Option<File>,
}

impl Watch {
    /// `keeper`: its process id; `standing`, `bound`: from the snapshot.
    pub fn new(
        keeper: i32,
        standing: Option<Standing>,
        bound: Vec<(Arc<str>, u64)>,
        cgroups: Option<&Cgroups>,
    ) -> Watch {
        let of_tree = |name: &Arc<str>| {
            let group = cgroups.map(|cgroups| TreeGroup::of(cgroups, name));
            let kill = group.as_ref().and_then(|group| group.kill_file().ok()).map(File::from);
            Bound { group, kill }
        };
        let (events, receiver) = unbounded_channel();
        let time = |at: u64| (at > 0).then_some(Time(at));
        let held = standing.map(|standing| Held {
            term: Term(standing.term),
            fired: time(standing.fired),
            deadline: time(standing.deadline),
            armed: standing.armed,
            groups: bound.iter().map(|(group, term)| (group.clone(), Term(*term))).collect(),
            means: means(standing.means),
        });
        Watch {
            keeper: parent(keeper),
            held,
            known: Mutex::new(Known {
                standing: standing.unwrap_or_default(),
                hold: Duration::MAX,
                groups: bound.iter().map(|(name, _)| (name.clone(), of_tree(name))).collect(),
                unguarded: false,
                events,
                receiver: Some(receiver),
                on_fired: None,
                watchdog: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keeper says how it stands.
    pub fn heard(&self, standing: Standing) {
        let mut known = self.lock();
        let before = std::mem::replace(&mut known.standing, standing);
        if known.unguarded {
            return;
        }
        if before.means & !standing.means & renewals::WATCHDOG != 0
            && let Some(watchdog) = &mut known.watchdog
        {
            // Given up in order, for nothing was bound.
            watchdog.asked = false;
        }
        let term = Term(standing.term);
        let tell = |event| {
            // Nobody listens: there is no cluster.
            let _ = known.events.send(event);
        };
        if standing.term != before.term {
            tell(LeaseEvent::Began { term, means: means(standing.means) });
        }
        if standing.armed > 0 && (standing.term, standing.armed) != (before.term, before.armed) {
            let (messages, errno) = (standing.refused, standing.errno);
            let refused = (messages > 0).then_some(Refusal { messages, errno });
            tell(LeaseEvent::Armed { term, number: standing.armed, refused });
        }
        if standing.fired > 0 && (standing.term, standing.fired) != (before.term, before.fired) {
            let on_fired = known.on_fired.clone();
            let ahead = Duration::from_millis(standing.ahead.into());
            tell(LeaseEvent::Fired { term, at: Time(standing.fired), ahead });
            drop(known);
            if let Some(on_fired) = on_fired {
                on_fired(term);
            }
        }
    }

    /// Whether the tree of this path is bound: the keeper may use its `cgroup.kill` at any time.
    pub fn binds(&self, path: &str) -> bool {
        self.lock().groups.contains_key(path.split('/').next().unwrap_or(path))
    }

    /// SIGKILL to everything bound, by this side. `leaders`: the main processes that are known, by path.
    fn kill(&self, leaders: &Leaders) {
        for (name, bound) in &mut self.lock().groups {
            if bound.kill.as_mut().is_some_and(|kill| kill.write_all(b"1").is_ok()) {
                continue;
            }
            match &bound.group {
                Some(group) => group.kill(),
                None => process_tree::of_tree(name, &leaders.of(name)).into_iter().for_each(kill_process),
            }
        }
    }

    fn signal(&self, signal: i32) {
        if let Some(keeper) = &self.keeper {
            // SAFETY: plain call.
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, keeper.as_raw_fd(), signal, 0usize, 0) };
        }
    }

    /// The keeper is gone, or as good as gone: this side kills, and says so once.
    fn unguarded(&self, leaders: &Leaders) {
        self.kill(leaders);
        let mut known = self.lock();
        if !std::mem::replace(&mut known.unguarded, true) && !known.groups.is_empty() {
            let _ = known.events.send(LeaseEvent::Unguarded);
        }
    }

    fn is_answered(&self, term: u64, number: u64) -> bool {
        let known = self.lock();
        let Standing { term: standing, armed, fired, .. } = known.standing;
        known.unguarded || standing != term || armed >= number || fired > 0
    }
}

/// The process with this number, if it is our parent.
fn parent(pid: i32) -> Option<OwnedFd> {
    // SAFETY: plain calls; the descriptor is new.
    unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0) as i32;
        let fd = (fd >= 0).then(|| OwnedFd::from_raw_fd(fd));
        // Asked behind it: as long as it is our parent, the number was its.
        fd.filter(|_| libc::getppid() == pid)
    }
}

fn kill_process(pid: i32) {
    // SAFETY: plain call.
    unsafe { libc::kill(pid, libc::SIGKILL) };
}

fn means(bits: u8) -> Means {
    Means {
        memory: bits & renewals::MEMORY != 0,
        real_time: bits & renewals::REAL_TIME != 0,
        watchdog: bits & renewals::WATCHDOG != 0,
        lengthens: bits & renewals::LENGTHENS != 0,
    }
}

// ---- orders -------------------------------------------------------------------------------------------------------

impl Os {
    /// The lease of this node.
    pub fn lease(&self) -> Lease {
        Lease { client: self.client.clone() }
    }

    /// Its name in version 0.1.
    #[doc(hidden)]
    pub fn guard(&self) -> Lease {
        self.lease()
    }

    /// Ends everything of a group and waits until nothing is left, at most `within`; else who is left. For what an earlier
    /// keeper has left behind, and for what was killed at a deadline.
    pub async fn sweep_group(&self, group: &str, within: Duration) -> Result<(), Vec<i32>> {
        let tree = self.tree_group(group);
        let leaders = self.client.leaders().of(group);
        let cleared = async {
            match &tree {
                Some(tree) => tree.cleared().await,
                None => process_tree::tree_cleared(group, &leaders).await,
            }
        };
        match tokio::time::timeout(within, cleared).await {
            Ok(()) => Ok(()),
            Err(_) => Err(left(tree.as_ref(), group, &leaders))
                .or_else(|left| if left.is_empty() { Ok(()) } else { Err(left) }),
        }
    }
}

/// Main processes, by the paths of their children: their numbers tell their sessions, when they have ended too.
struct Leaders(Vec<(Arc<str>, i32)>);

impl Leaders {
    /// Those of a tree.
    fn of(&self, tree: &str) -> Vec<i32> {
        let of_it = self.0.iter().filter(|(path, _)| path.split('/').next() == Some(tree));
        of_it.map(|(_, pid)| *pid).collect()
    }
}

/// The processes of a group.
fn left(tree: Option<&TreeGroup>, group: &str, leaders: &[i32]) -> Vec<i32> {
    tree.map_or_else(|| process_tree::of_tree(group, leaders), TreeGroup::processes)
}

impl Lease {
    /// What there was already; `None`: this keeper has never held a term.
    pub fn found(&self) -> Option<Held> {
        self.watch().held.clone()
    }

    /// What happens. One receiver: the first call has it.
    pub fn events(&self) -> UnboundedReceiver<LeaseEvent> {
        self.watch().lock().receiver.take().unwrap_or_else(|| unbounded_channel().1)
    }

    /// Called when the keeper says that a term is over, before any end of a process it was killed for is told; on the
    /// daemon's one thread, must not block.
    pub fn on_fired(&self, called: impl Fn(Term) + Send + Sync + 'static) {
        self.watch().lock().on_fired = Some(Arc::new(called));
    }

    /// A term begins, greater than every one before; a deadline lies at most `hold` ahead. One that stands is ended.
    /// Outcome: `Began`.
    pub fn begin(&self, term: Term, hold: Duration) -> Result<(), LeaseError> {
        if self.watch().keeper.is_none() {
            return Err(LeaseError::Library);
        }
        let mut known = self.watch().lock();
        if known.unguarded {
            return Err(LeaseError::Unguarded);
        }
        known.hold = hold;
        drop(known);
        self.order(&Order::Begin { term: term.0, hold: hold.as_millis() as u64 }, Vec::new());
        Ok(())
    }

    /// From now on a deadline of the term that stands may lie so far ahead. Only for a keeper that can ([`Means::lengthens`]); for
    /// how long its answers are waited for does not change.
    pub fn lengthen(&self, term: Term, hold: Duration) {
        self.order(&Order::Begin { term: term.0, hold: hold.as_millis() as u64 }, Vec::new());
    }

    /// A daemon that goes on with what it found says how long `hold` is, for its watch over the keeper.
    pub fn resume(&self, hold: Duration) {
        self.watch().lock().hold = hold;
    }

    /// This group dies with the term. Of one that is bound already the renewals are replaced. If a deadline stands they are
    /// sent at once. Refused by a term that does not stand: then `Fired` was told, or will be.
    pub fn bind(&self, group: &str, term: Term, renewals: &[Renewal]) -> Result<(), LeaseError> {
        let messages = messages(renewals).filter(|m| m.len() < ROOM && group.len() <= NAME);
        let messages = messages.ok_or_else(|| LeaseError::TooLong(group.to_owned()))?;
        let wrong = |why| LeaseError::Group { group: group.to_owned(), why };
        // The keeper would not say so, and whatever is started then would be told that a deadline has passed.
        let full = |known: &BTreeMap<_, _>| known.len() >= GROUPS && !known.contains_key(group);
        if full(&self.watch().lock().groups) {
            return Err(LeaseError::Full(group.to_owned()));
        }
        let (tree, mut descriptors) = (self.tree(group), Vec::new());
        let mut kill = None;
        if let Some(tree) = &tree {
            let file = tree.kill_file().map_err(wrong)?;
            kill = Some(file.try_clone().map(File::from).map_err(wrong)?);
            descriptors = vec![Descriptor::Own(file), Descriptor::Own(tree.events_file().map_err(wrong)?)];
        }
        self.watch().lock().groups.insert(group.into(), Bound { group: tree, kill });
        let cgroup = !descriptors.is_empty();
        let order = Order::Bind { group: group.as_bytes(), term: term.0, cgroup, messages: &messages };
        self.order(&order, descriptors);
        Ok(())
    }

    /// The right to run lasts until `deadline`. Outcome: `Armed`; none if it comes too late, or lies more than `hold` ahead.
    pub fn arm(&self, term: Term, number: u64, deadline: Time) {
        self.order(&Order::Arm { term: term.0, number, deadline: deadline.0 }, Vec::new());
        self.give_watchdog();
        let hold = self.watch().lock().hold;
        if hold < Duration::MAX {
            tokio::spawn(watch(Arc::downgrade(&self.client), term.0, number, hold));
        }
    }

    /// Nothing of this group runs any more.
    pub fn unbind(&self, group: &str) -> Result<(), LeaseError> {
        let left = left(self.tree(group).as_ref(), group, &self.client.leaders().of(group));
        if !left.is_empty() {
            return Err(LeaseError::Busy { group: group.to_owned(), left });
        }
        self.watch().lock().groups.remove(group);
        self.order(&Order::Unbind { group: group.as_bytes() }, Vec::new());
        Ok(())
    }

    /// The term is over now. Outcome: `Fired`, if it stood.
    pub fn end(&self, term: Term) {
        self.order(&Order::EndTerm { term: term.0 }, Vec::new());
    }

    /// From now on the keeper feeds this device while something is bound: it resets the machine `timeout` after the keeper has
    /// stopped doing so. It is opened when it is needed, for from then on it counts; fails if there is no such file.
    pub fn use_watchdog(&self, path: &Path, timeout: Duration) -> Result<(), LeaseError> {
        path.metadata().map_err(|why| LeaseError::Watchdog { path: path.display().to_string(), why })?;
        self.watch().lock().watchdog = Some(Watchdog { path: path.to_owned(), timeout, asked: false });
        Ok(())
    }

    /// Sets the watchdog's timeout for the next time the device is opened.
    #[cfg(feature = "full")]
    pub(crate) fn set_watchdog_timeout(&self, timeout: Duration) {
        self.watch().lock().watchdog.iter_mut().for_each(|watchdog| watchdog.timeout = timeout);
    }

    /// Returns whether the keeper has the watchdog device open. Its timeout cannot be changed then.
    #[cfg(feature = "full")]
    pub(crate) fn feeds_watchdog(&self) -> bool {
        self.watch().lock().standing.means & renewals::WATCHDOG != 0
    }

    /// Hands the device to the keeper, if there is one, something is bound, and the keeper has none.
    fn give_watchdog(&self) {
        let mut known = self.watch().lock();
        let wanted = !known.groups.is_empty() && known.standing.means & renewals::WATCHDOG == 0;
        let Some(watchdog) = known.watchdog.as_mut().filter(|watchdog| wanted && !watchdog.asked) else {
            return;
        };
        watchdog.asked = true;
        let timeout = u32::try_from(watchdog.timeout.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1);
        match File::options().write(true).open(&watchdog.path) {
            Ok(device) => {
                let (path, wanted) = (watchdog.path.display().to_string(), watchdog.timeout);
                if let Some(bites) = bites_after(&device, timeout).filter(|bites| *bites > wanted) {
                    let text = format!(
                        "the watchdog {path} resets this host {} s after the lease expires, but other nodes take over after {} ms: `wait` must exceed `hold` by at least the watchdog's time",
                        bites.as_secs(),
                        wanted.as_millis()
                    );
                    let _ = known.events.send(LeaseEvent::NoWatchdog(text));
                }
                drop(known);
                self.order(&Order::Watchdog { timeout }, vec![Descriptor::Own(device.into())]);
            }
            Err(why) => {
                let error = LeaseError::Watchdog { path: watchdog.path.display().to_string(), why };
                let _ = known.events.send(LeaseEvent::NoWatchdog(error.to_string()));
            }
        }
    }

    fn watch(&self) -> &Watch {
        &self.client.lease
    }

    fn tree(&self, group: &str) -> Option<TreeGroup> {
        Os { client: self.client.clone() }.tree_group(group)
    }

    fn order(&self, order: &Order, descriptors: Vec<Descriptor>) {
        self.client.order(&mut self.client.lock(), order, descriptors);
    }
}

/// How long a watchdog device really counts when it is asked for so many seconds; `None`: it is none, or does not say.
fn bites_after(device: &File, timeout: u32) -> Option<Duration> {
    /// `WDIOC_SETTIMEOUT`: `_IOWR('W', 6, int)`.
    const SET_TIMEOUT: u32 = 3 << 30 | 4 << 16 | (b'W' as u32) << 8 | 6;
    let mut seconds = i32::try_from(timeout).ok()?;
    // SAFETY: reads and writes `seconds`.
    let set = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT as _, &raw mut seconds) };
    (set == 0).then(|| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

/// As the keeper wants them; `None`: a place lies too far behind.
fn messages(renewals: &[Renewal]) -> Option<Vec<u8>> {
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

// ---- the watch over the keeper --------------------------------------------------------------------------------------

/// Waits for the answer to an arming, and does without the keeper if there is none.
async fn watch(client: Weak<Client>, term: u64, number: u64, hold: Duration) {
    let start = Instant::now();
    for (at, last) in [(hold / 3, false), (hold * 2 / 3, true)] {
        tokio::time::sleep_until(start + at).await;
        if start.elapsed() > at + LATE {
            // It was this process that did not run: what the keeper has answered is still to be read.
            tokio::time::sleep(LATE).await;
        }
        let Some(client) = client.upgrade() else { return };
        if client.lease.is_answered(term, number) {
            return;
        }
        if last {
            client.lease.unguarded(&client.leaders());
            client.lease.signal(libc::SIGKILL);
        } else {
            client.lease.signal(libc::SIGCONT);
        }
    }
}

impl Client {
    /// The main processes whose sessions may still have somebody in them.
    fn leaders(&self) -> Leaders {
        let table = self.lock();
        let here = table.children.iter().filter(|(_, child)| !child.empty && child.leader > 1);
        let here = here.map(|(path, child)| (path.clone(), child.leader));
        // Of those that nobody has adopted yet, one may have ended before this keeper began: its number may be somebody
        // else's by now.
        let found = self.found.iter().filter(|found| !table.children.contains_key(&found.path));
        let found = found.filter(|found| found.ended.is_none() || process_tree::is_zombie(found.pid));
        let found = found.filter(|found| found.pid > 1).map(|found| (found.path.clone(), found.pid));
        Leaders(here.chain(found).collect())
    }

    /// The keeper is gone: nothing it has guarded runs on.
    pub async fn unguarded(&self) {
        let leaders = self.leaders();
        self.lease.unguarded(&leaders);
        let groups: Vec<(Arc<str>, Option<TreeGroup>)> = {
            let known = self.lease.lock();
            known.groups.iter().map(|(name, bound)| (name.clone(), bound.group.clone())).collect()
        };
        let emptied = async {
            for (name, group) in groups {
                match group.or_else(|| self.tree_group(&name)) {
                    Some(group) => group.cleared().await,
                    None => process_tree::tree_cleared(&name, &leaders.of(&name)).await,
                }
            }
        };
        // What does not die is nobody's to wait for: the other nodes do not know of it either.
        let _ = tokio::time::timeout(EMPTY, emptied).await;
    }
}
