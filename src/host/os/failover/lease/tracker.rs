//! The daemon's copy of the lease state. It turns the keeper's reports into events, and kills the
//! bound groups if the keeper dies or does not respond.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;
use woodward_engine::Time;
use woodward_engine::cluster::Term;
use woodward_keeper::wire::lease::{self as renewals, Standing};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;

use super::watchdog::Watchdog;
use super::{Held, LeaseEvent, Means, Refusal};
use crate::os::cgroups::cgroup::Cgroups;
use crate::os::cgroups::tree_group::TreeGroup;
use crate::os::keeper::client::Client;
use crate::os::process::process_tree;

/// If a timer fires this much too late, this process was stalled. It then waits once more before it
/// blames the keeper.
const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// How long to wait for the bound groups to become empty after the keeper has died.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the keeper's lease reports, and kills the bound groups if the keeper fails.
pub(in crate::os) struct LeaseTracker {
    /// A pidfd of the keeper, or `None` if the keeper is a thread of this program or is not its
    /// parent.
    pub(super) keeper: Option<OwnedFd>,
    pub(super) initial: Option<Held>,
    state: Mutex<TrackerState>,
}

pub(super) struct TrackerState {
    pub(super) status: Standing,
    pub(super) hold: Duration,
    pub(super) groups: BTreeMap<Arc<str>, BoundGroup>,
    /// The keeper has died, or the daemon has given up on it.
    pub(super) keeper_lost: bool,
    pub(super) events: UnboundedSender<LeaseEvent>,
    pub(super) receiver: Option<UnboundedReceiver<LeaseEvent>>,
    pub(super) on_fired: Option<Arc<dyn Fn(Term) + Send + Sync>>,
    pub(super) watchdog: Option<Watchdog>,
}

pub(super) struct BoundGroup {
    /// The group's cgroup, or `None` without cgroups.
    pub(super) group: Option<TreeGroup>,
    pub(super) kill: Option<File>,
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
                groups: bound.iter().map(|(name, _)| (name.clone(), of_tree(name))).collect_map(),
                keeper_lost: false,
                events,
                receiver: Some(receiver),
                on_fired: None,
                watchdog: None,
            }),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.locked()
    }

    /// Handles a lease status report from the keeper, and emits an event for each change.
    pub fn handle_status(&self, status: Standing) {
        let mut state = self.lock();
        let before = std::mem::replace(&mut state.status, status);
        if state.keeper_lost {
            return;
        }

        let has_closed_watchdog = before.means & !status.means & renewals::WATCHDOG != 0;
        if has_closed_watchdog && let Some(watchdog) = &mut state.watchdog {
            // The keeper closed the device cleanly because no group was bound, so it must be passed
            // again.
            watchdog.attempted = false;
        }

        let term = Term(status.term);
        let emit = |event| {
            // Without a cluster there is no receiver.
            let _ = state.events.send(event);
        };
        if status.term != before.term {
            emit(LeaseEvent::Began { term, means: decode_means(status.means) });
        }
        if status.armed > 0 && (status.term, status.armed) != (before.term, before.armed) {
            let messages = status.refused;
            let errno = status.errno;
            let refused = (messages > 0).then_some(Refusal { messages, errno });
            emit(LeaseEvent::Armed { term, number: status.armed, refused });
        }

        if status.fired > 0 && (status.term, status.fired) != (before.term, before.fired) {
            let on_fired = state.on_fired.clone();
            let ahead = Duration::from_millis(status.ahead.into());
            emit(LeaseEvent::Fired { term, at: Time(status.fired), ahead });
            drop(state);
            if let Some(on_fired) = on_fired {
                on_fired(term);
            }
        }
    }

    /// Returns whether the tree of this path is bound to the lease. If it is, the keeper may use
    /// its `cgroup.kill` at any time.
    pub fn is_bound(&self, path: &str) -> bool {
        self.lock().groups.contains_key(ChildPath::new(path).tree())
    }

    /// Kills all bound groups without the keeper. `leaders` are the known main processes.
    fn kill_bound_groups(&self, leaders: &SessionLeaders) {
        for (name, bound) in &mut self.lock().groups {
            if bound.kill.as_mut().is_some_and(|kill| kill.write_all(b"1").is_ok()) {
                continue;
            }
            match &bound.group {
                Some(group) => group.kill(),
                None => {
                    for pid in process_tree::tree_processes(name, &leaders.in_tree(name)) {
                        kill_process(pid);
                    }
                }
            }
        }
    }

    fn signal_keeper(&self, signal: i32) {
        if let Some(keeper) = &self.keeper {
            // SAFETY: a null `siginfo_t` pointer is allowed.
            unsafe {
                libc::syscall(libc::SYS_pidfd_send_signal, keeper.as_raw_fd(), signal, 0usize, 0)
            };
        }
    }

    /// Kills all bound groups because the keeper is dead or unresponsive. Emits
    /// [`LeaseEvent::Unguarded`] the first time.
    fn mark_keeper_lost(&self, leaders: &SessionLeaders) {
        self.kill_bound_groups(leaders);
        let mut state = self.lock();
        let was_lost = state.keeper_lost;
        state.keeper_lost = true;
        if !was_lost && !state.groups.is_empty() {
            let _ = state.events.send(LeaseEvent::Unguarded);
        }
    }

    fn is_answered(&self, term: u64, number: u64) -> bool {
        let state = self.lock();
        let Standing { term: current_term, armed, fired, .. } = state.status;
        state.keeper_lost || current_term != term || armed >= number || fired > 0
    }
}

/// Returns a pidfd for this PID if it is the parent of this process.
fn parent_pidfd(pid: i32) -> Option<OwnedFd> {
    // SAFETY: the calls take no pointers, and the descriptor is new.
    unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0) as i32;
        let fd = (fd >= 0).then(|| OwnedFd::from_raw_fd(fd));
        // Check after opening. If the process is still the parent, its PID cannot have been reused.
        if fd.is_some() && libc::getppid() == pid { fd } else { None }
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

/// The PIDs of main processes, with their service paths. Each PID identifies a session, even after
/// the process has exited.
pub(super) struct SessionLeaders(Vec<(Arc<str>, i32)>);

impl SessionLeaders {
    /// Returns the session leaders of one tree.
    pub(super) fn in_tree(&self, tree: &str) -> Vec<i32> {
        let in_tree = self.0.iter().filter(|(path, _)| ChildPath::new(path).tree() == tree);
        in_tree.map(|(_, pid)| *pid).collect()
    }
}

/// Waits for the keeper to confirm a deadline. Without an answer, it first sends SIGCONT to the
/// keeper. Later it kills the bound groups and the keeper.
pub(super) async fn await_confirmation(
    client: Weak<Client>,
    term: u64,
    number: u64,
    hold: Duration,
) {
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
    pub(super) fn session_leaders(&self) -> SessionLeaders {
        let table = self.lock();
        let tracked = table.children.iter().filter(|(_, child)| !child.empty && child.leader > 1);
        let tracked = tracked.map(|(path, child)| (path.clone(), child.leader));
        // A found process that is not adopted yet may have exited before this keeper started, so
        // its PID may have been reused.
        let found = self.found.iter().filter(|found| !table.children.contains_key(&found.path));
        let found =
            found.filter(|found| found.ended.is_none() || process_tree::is_zombie(found.pid));
        let found =
            found.filter(|found| found.pid > 1).map(|found| (found.path.clone(), found.pid));
        SessionLeaders(tracked.chain(found).collect())
    }

    /// Kills all bound groups after the keeper has died, and waits for them to become empty.
    pub async fn handle_keeper_death(&self) {
        let leaders = self.session_leaders();
        self.lease.mark_keeper_lost(&leaders);
        let groups: Vec<(Arc<str>, Option<TreeGroup>)> = {
            let state = self.lease.lock();
            state.groups.iter().map(|(name, bound)| (name.clone(), bound.group.clone())).collect()
        };
        let emptied = async {
            for (name, group) in groups {
                match group.or_else(|| self.tree_group(&name)) {
                    Some(group) => group.cleared().await,
                    None => process_tree::kill_tree(&name, &leaders.in_tree(&name)).await,
                }
            }
        };
        // Do not wait forever for a process that cannot be killed. The other nodes do not wait for
        // it either.
        let _ = tokio::time::timeout(KILL_TIMEOUT, emptied).await;
    }
}
