//! The keeper's event loop: one thread, one epoll instance, and no blocking calls.
//!
//! The response to an event depends on the state of the channel's peer ([`DaemonState`]):
//!
//! | Event | Daemon running | Daemon in backoff | Host program |
//! |---|---|---|---|
//! | Stop signal | Forward it; stop the services if no daemon answers ([`crate::daemon`]) | The same | Stop the services if no program is connected |
//! | A process exits, or the daemon's deadline passes | Ping the daemon 1 s later | | |
//! | No answer for 1 s | Take over the log pipes | | Take over the log pipes |
//! | No answer for 5 s | Kill the daemon | | |
//! | No exit for 1 s after SIGKILL | Continue as if the daemon had exited | | |
//! | The channel closes | Count it as silence | | Stop the services, or wait for the next program |
//! | The daemon exits | Back off, unless the keeper is stopping the services | | |
//! | The backoff ends | | Start the daemon, or replace the keeper first | |
//! | `Exit` request | Kill the daemon and the services after 5 s | Kill the services | Kill the services |
//!
//! Every wake-up runs the same steps in this order:
//!
//! 1. Handle requests, exits, signals and readable log pipes.
//! 2. Collect the outcomes of starts, and begin queued starts.
//! 3. Run the timers that are due.
//! 4. Send reports. They are built from the table when the socket can take them, so a full channel
//!    loses nothing.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use crate::channel::{Channel, PendingReports, Phase, send};
use crate::children::QueuedStart;
use crate::daemon::{DaemonState, RestartBackoff, SECOND, ShutdownStage};
use crate::drain::LogPipes;
use crate::held_descriptors::HeldDescriptors;
use crate::hosted::StandIn;
use crate::lease::Lease;
use crate::log::log_line;
use crate::memory::trim_memory;
use crate::notifier::Notifier;
use crate::replace::{Handover, Replacement};
use crate::saved_table::TableFile;
use crate::setup;
use crate::start::{self, Starter};
use crate::state_directory::StateDirectory;
use crate::stop_requests::StopRequests;
use crate::sys::{self, Epoll};
use crate::systemd::{self, SystemdState};
use crate::table::Table;
use crate::wire::{DESCRIPTORS, MESSAGE, Message};
use crate::{Config, TRY_AGAIN};

// The upper four bits of an epoll event's data identify its source. For a table entry, the other
// bits hold the slot and the low bits of the generation.
pub(crate) const CHANNEL_EVENT: u64 = 0;
pub(crate) const DAEMON_EVENT: u64 = 1 << 60;
const SIGNAL_EVENT: u64 = 2 << 60;
const LOGS_EVENT: u64 = 3 << 60;
const ENTRY_EVENT: u64 = 4 << 60;
pub(crate) const LEASE_EVENT: u64 = 5 << 60;
const RECONNECT_EVENT: u64 = 6 << 60;
pub(crate) const STATE_EVENT: u64 = 7 << 60;
pub(crate) const HOST_EVENT: u64 = 8 << 60;

/// The bits of a generation that fit into the data of an [`ENTRY_EVENT`].
const GENERATION_MASK: u64 = 0x0fff_ffff;

/// Returns the epoll data for the pidfd of a table entry.
pub(crate) fn entry_event(slot: u32, generation: u64) -> u64 {
    ENTRY_EVENT | (generation & GENERATION_MASK) << 32 | u64::from(slot)
}

/// The delay between taking the log pipes from the daemon and starting to read them.
pub(crate) const LOG_TAKEOVER_DELAY: u64 = SECOND / 100;
/// The maximum number of messages that are read in one wake-up.
const MAX_MESSAGES: usize = 64;

/// How the keeper monitors the log pipes. Pending output makes it ping the daemon, and it takes
/// over the pipes if there is no answer. The pipes that caused a ping are not watched again until
/// the state is `Watching` or `Draining`.
pub(crate) enum LogMonitor {
    /// The keeper reads the pipes itself.
    Draining,
    /// The daemon reads the pipes. The keeper pings it as soon as a pipe is readable.
    Watching,
    /// The keeper is waiting for the answer to its ping.
    Pinged,
    /// The daemon has answered. The keeper resumes watching at `until`.
    Paused { until: u64 },
    /// The daemon has not answered. The keeper starts reading at `until`, which gives the daemon
    /// time to finish a read in progress.
    TakingOver { until: u64 },
}

/// The reason for closing the channel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The peer closed the channel, most likely because it is about to exit.
    Closed,
    /// The peer sent an invalid message.
    Malformed,
}

/// The user of a starter slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotOwner {
    Free,
    Daemon,
    Entry(u32),
}

/// The keeper's view of the daemon, or of the host program that takes its place.
pub(crate) struct Daemon {
    /// The encoded image from which the daemon is started.
    pub image: Vec<u8>,
    pub state: DaemonState,
    pub backoff: RestartBackoff,
    pub channel: Option<Channel>,
    /// While an answer is awaited: when the next second of silence ends, and how many have passed.
    pub silence: Option<(u64, u32)>,
    /// When to ping the daemon because it has been sent the exit of a process.
    pub ping_after_exit: Option<u64>,
    /// When to ping the daemon because the deadline that it has announced is over.
    pub ping_after_deadline: Option<u64>,
    /// After SIGKILL: when the keeper stops waiting for the daemon's exit.
    pub abandon_at: Option<u64>,
    /// The exit code from the daemon's `Exit` request, once it has sent one.
    pub exit_code: Option<u8>,
    /// Whether the daemon has requested that an init leaves the remaining processes alone at the
    /// exit.
    pub spares_leftovers: bool,
    /// Whether the current daemon has finished its start.
    pub has_taken_over: bool,
    /// Whether its trees have ended. It then discards their state, so a new daemon would start
    /// them.
    pub is_finishing: bool,
    /// The signals to forward, with bit n-1 for signal n. If the daemon dies first, the next
    /// daemon receives them.
    pub pending_signals: u64,
    /// The signals that were forwarded, but that the daemon may not have read yet.
    pub unconfirmed_signals: u64,
}

/// The state of the shutdown.
#[derive(Default)]
pub(crate) struct Shutdown {
    pub stage: ShutdownStage,
    /// When [`Keeper::shutdown_tick`] runs next.
    pub next_tick: Option<u64>,
    /// Whether the daemon has sent a stop signal, as it does for a shutdown command.
    pub is_by_command: bool,
    pub requests: StopRequests,
    /// Whether a second request has demanded that the services are killed.
    pub is_repeated: bool,
    /// When the latest SIGQUIT arrived. It counts as a request if the daemon sends it back.
    pub quit_at: u64,
}

/// Bookkeeping for orphaned processes that were reparented to the keeper.
#[derive(Default)]
pub(crate) struct Orphans {
    /// When to scan for exited orphans.
    pub due: Option<u64>,
    pub reaped: u64,
}

pub(crate) struct Keeper {
    pub epoll: Epoll,

    // ---- processes ----
    pub table: Table,
    pub starter: Starter,
    /// The user of each starter slot.
    pub owners: Vec<SlotOwner>,
    pub start_queue: VecDeque<QueuedStart>,
    /// The pidfds of reaped processes. They are closed after the reports are sent, so that closing
    /// them does not delay a restart.
    pub reaped_pidfds: Vec<OwnedFd>,
    /// The number of processes started so far.
    pub start_count: u64,

    // ---- the daemon, and what the keeper holds for it ----
    pub daemon: Daemon,
    pub shutdown: Shutdown,
    pub orphans: Orphans,
    pub held: HeldDescriptors,
    /// Descriptors that are closed just before a daemon is started, so that the start finds some.
    pub daemon_reserve: Vec<OwnedFd>,

    // ---- log pipes ----
    pub logs: LogPipes,
    pub log_monitor: LogMonitor,

    // ---- killing services ----
    pub lease: Lease,
    /// The `cgroup.kill` file of the cgroup that contains all services.
    pub cgroup_kill: Option<File>,

    // ---- the keeper's own process ----
    /// Whether the keeper acts as an init, which sends SIGTERM to all remaining processes after
    /// the loop.
    pub init: bool,
    /// The signalfd, or `None` if the keeper is a thread and its host program handles signals.
    pub signals: Option<OwnedFd>,
    /// The sd_notify connection to the service manager, if there is one.
    pub notifier: Option<Notifier>,
    pub systemd: SystemdState,
    pub replace: Replacement,
    pub state_dir: StateDirectory,

    // ---- the host program ----
    /// The socket that the next host program connects to, if the services are to outlive the
    /// current one.
    pub reconnect_socket: Option<OwnedFd>,
    /// The pidfd of the host program that connected last, until that program exits.
    pub host_pidfd: Option<OwnedFd>,
    pub stand_in: StandIn,

    // ---- memory and buffers ----
    /// When to release the memory that was needed only during startup.
    pub trim_at: Option<u64>,
    pub message: Message,
    pub buffer: Vec<u8>,
}

/// A timed action: `at` returns when it is due, and `act` runs it.
struct Timer {
    at: fn(&Keeper) -> Option<u64>,
    act: fn(&mut Keeper, u64),
}

/// All timers. Timers that are due at the same time run in this order.
const TIMERS: [Timer; 14] = [
    Timer {
        at: |keeper| keeper.orphans.due,
        act: |keeper, now| {
            keeper.orphans.due = None;
            keeper.reap_orphans(now);
        },
    },
    Timer {
        at: |keeper| keeper.daemon.silence.map(|(at, _)| at),
        act: Keeper::count_silent_second,
    },
    Timer { at: Keeper::ping_due, act: Keeper::ping_for_pending_work },
    Timer { at: |keeper| keeper.shutdown.next_tick, act: Keeper::shutdown_tick },
    Timer { at: Keeper::log_monitor_due, act: |keeper, _| keeper.advance_log_monitor() },
    Timer { at: Keeper::systemd_due, act: Keeper::notify_systemd },
    Timer { at: Keeper::watchdog_due, act: Keeper::feed_watchdog_if_safe },
    Timer {
        at: |keeper| keeper.logs.held_until(),
        act: |keeper, _| keeper.logs.close_unregistered(),
    },
    Timer {
        at: |keeper| keeper.logs.brief_wait_ends(),
        act: |keeper, _| keeper.logs.end_brief_wait(),
    },
    Timer { at: Keeper::state_check_due, act: Keeper::restore_state_dir },
    Timer { at: Keeper::replace_due, act: Keeper::kill_daemon },
    Timer { at: |keeper| keeper.daemon.abandon_at, act: Keeper::abandon_daemon },
    Timer { at: Keeper::daemon_start_due, act: Keeper::start_daemon_or_replace },
    Timer {
        at: |keeper| keeper.trim_at,
        act: |keeper, _| {
            keeper.trim_at = None;
            trim_memory();
        },
    },
];

impl Keeper {
    /// Creates a keeper that runs as its own process and starts the daemon. `handed` is the state
    /// from before an upgrade.
    pub fn new_process(
        config: &Config,
        lock: File,
        handed: Option<Handover>,
    ) -> std::io::Result<Keeper> {
        let mut inherited = setup::prepare_process()?;
        // The descriptor windows need low numbers, and must leave most descriptors for the
        // services.
        let slots = (inherited.files[1] / 64).clamp(4, 64) as usize;
        let handed = handed.map(|mut handed| {
            handed.move_above(start::first_fd_above_windows(slots));
            inherited = handed.inherited;
            handed
        });

        // After an upgrade there is nothing to collect: the previous binary received the fd store's
        // descriptors, and the exec closed them.
        let held = if handed.is_none() {
            systemd::take_stored_pidfds(start::first_fd_above_windows(slots))
        } else {
            Vec::new()
        };
        // Move the lock above the starter's descriptor windows, so that a child that hangs in exec
        // does not keep it open. This also enlarges the descriptor table, which is slow
        // once a child shares it.
        let mut lock = OwnedFd::from(lock);
        sys::move_above(&mut lock, start::first_fd_above_windows(slots));

        // The other slots take a millisecond, so `run` adds them while the daemon is starting.
        let starter = Starter::new(1, inherited, true)?;
        let signals = open_signalfd(config.init)?;
        let mut keeper = Keeper::new(starter, slots)?;
        keeper.epoll.add(signals.as_raw_fd(), libc::EPOLLIN, SIGNAL_EVENT)?;
        keeper.signals = Some(signals);

        keeper.daemon.image = setup::daemon_image(config);
        keeper.notifier = config.notify.as_deref().and_then(|address| Notifier::new(address).ok());
        keeper.daemon.state = DaemonState::Backoff { until: 0 };
        keeper.init = config.init;
        keeper.enable_replacement(config, &inherited, File::from(lock));
        keeper.trim_at = Some(sys::now() + SECOND);
        keeper.systemd = SystemdState::new(sys::now());

        let stored: Vec<_> = held.iter().map(|held| (held.slot, held.generation)).collect();
        let mut held = held.into_iter().map(|held| held.pidfd).collect();
        keeper.watch_state_dir(&config.state);
        match TableFile::open(&config.state) {
            Ok((file, saved)) => {
                keeper.table.file = Some(file);
                if !saved.is_empty() {
                    // The pidfds of adopted processes must not take the numbers of the windows.
                    keeper.starter.grow_to(slots)?;
                }
                let (alive, ended) = keeper.take_over(saved, &mut held, &|name, generation| {
                    (config.members)(&config.state, name, generation)
                });
                if alive + ended > 0 && handed.is_none() {
                    let text =
                        format!("{alive} of its processes are still running, {ended} have exited");
                    log_line(&format!("the previous keeper has died: {text}"));
                }
            }
            Err(e) => log_line(&format!(
                "cannot save the process table, so a new keeper cannot take over the services if this keeper dies: {e}"
            )),
        }

        if handed.is_none() {
            keeper.sync_fd_store(&stored);
        }
        if let Some(handed) = handed {
            for (name, fd) in handed.held {
                keeper.held.put(&name, fd);
            }
            for (slot, pipe, segment) in handed.logs {
                // If this fails, the daemon reopens the pipe.
                let _ = keeper.logs.put(slot, pipe, segment);
            }
            keeper.logs.take(true);
            keeper.orphans.reaped = handed.orphans;
            keeper.restore_lease(handed.lease);
        }

        Ok(keeper)
    }

    /// Creates the keeper process of a host program. `fd` is the keeper's end of the channel, and
    /// `reconnect_socket` is the socket that the next host program connects to.
    pub fn new_hosted(
        mut fd: OwnedFd,
        mut reconnect_socket: Option<OwnedFd>,
    ) -> std::io::Result<Keeper> {
        let inherited = setup::prepare_process()?;
        let slots = (inherited.files[1] / 64).clamp(4, 64) as usize;
        sys::move_above(&mut fd, start::first_fd_above_windows(slots));
        if let Some(reconnect_socket) = &mut reconnect_socket {
            sys::move_above(reconnect_socket, start::first_fd_above_windows(slots));
        }
        let mut keeper = Keeper::new(Starter::new(slots, inherited, true)?, slots)?;
        let signals = open_signalfd(false)?;
        keeper.epoll.add(signals.as_raw_fd(), libc::EPOLLIN, SIGNAL_EVENT)?;
        keeper.signals = Some(signals);
        if let Some(reconnect_socket) = &reconnect_socket {
            keeper.epoll.add(reconnect_socket.as_raw_fd(), libc::EPOLLIN, RECONNECT_EVENT)?;
        }
        keeper.daemon.state = DaemonState::HostProgram;
        keeper.reconnect_socket = reconnect_socket;
        keeper.attach_host(fd)?;
        Ok(keeper)
    }

    /// Creates a keeper that runs as a thread of this program. `fd` is the keeper's end of the
    /// channel.
    pub fn new_thread(fd: OwnedFd) -> std::io::Result<Keeper> {
        let inherited = setup::block_signals();
        let mut keeper = Keeper::new(Starter::new(16, inherited, true)?, 16)?;
        keeper.daemon.state = DaemonState::HostProgram;
        keeper.attach_channel(fd)?;
        Ok(keeper)
    }

    fn new(starter: Starter, slots: usize) -> std::io::Result<Keeper> {
        let epoll = Epoll::new()?;
        let logs = LogPipes::new()?;
        epoll.add(logs.fd(), libc::EPOLLIN, LOGS_EVENT)?;

        let daemon = Daemon {
            image: Vec::new(),
            state: DaemonState::Gone,
            backoff: RestartBackoff::default(),
            channel: None,
            silence: None,
            ping_after_exit: None,
            ping_after_deadline: None,
            abandon_at: None,
            exit_code: None,
            spares_leftovers: false,
            has_taken_over: false,
            is_finishing: false,
            pending_signals: 0,
            unconfirmed_signals: 0,
        };

        Ok(Keeper {
            epoll,
            table: Table::new(),
            starter,
            owners: vec![SlotOwner::Free; slots],
            start_queue: VecDeque::with_capacity(64),
            reaped_pidfds: Vec::new(),
            start_count: 0,
            daemon,
            shutdown: Shutdown::default(),
            orphans: Orphans::default(),
            held: HeldDescriptors::default(),
            daemon_reserve: Vec::new(),
            logs,
            log_monitor: LogMonitor::Draining,
            lease: Lease::default(),
            cgroup_kill: None,
            init: false,
            signals: None,
            notifier: None,
            systemd: SystemdState::default(),
            replace: Replacement::default(),
            state_dir: StateDirectory::default(),
            reconnect_socket: None,
            host_pidfd: None,
            stand_in: StandIn::Unavailable,
            trim_at: None,
            message: Message::default(),
            buffer: vec![0; MESSAGE],
        })
    }

    /// Runs the event loop until the shutdown is complete, and returns the exit code.
    pub fn run(&mut self) -> u8 {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 256];
        let mut now = sys::now();
        self.run_due_timers(now);
        self.send_reports();
        if let Err(e) = self.starter.grow_to(self.owners.len()) {
            log_line(&format!("cannot prepare for {} concurrent starts: {e}", self.owners.len()));
        }

        loop {
            if let Some(code) = self.exit_code_if_done() {
                self.kill_leftovers();
                self.close_lease();
                return code;
            }

            let timeout =
                self.next_wakeup(now).map(|at| Duration::from_nanos(at.saturating_sub(now)));
            let n = self.epoll.wait(&mut events, timeout);
            self.enforce_lease();
            now = sys::now();

            for event in &events[..n] {
                self.handle_event(event.u64, event.events, now);
            }

            self.poll_starts(now);
            self.start_queued(now);
            self.run_due_timers(now);
            self.send_reports();
            for pidfd in self.reaped_pidfds.drain(..) {
                self.epoll.remove(pidfd.as_raw_fd());
            }
        }
    }

    /// Closes everything except the starter. Its windows have more than a thousand descriptors,
    /// which the exit of the process closes without a system call for each.
    pub fn close_before_exit(self) {
        std::mem::forget(self.starter);
    }

    /// Renumbers a descriptor that will be closed later. Below the starter's windows, a child that
    /// hangs in exec would keep it open, and then the next descriptor that gets its number.
    pub fn move_above_windows(&self, fd: &mut OwnedFd) {
        sys::move_above(fd, start::first_fd_above_windows(self.owners.len()));
    }

    pub fn exit_code_if_done(&self) -> Option<u8> {
        let has_no_daemon = matches!(
            self.daemon.state,
            DaemonState::Gone | DaemonState::Backoff { .. } | DaemonState::HostProgram
        );
        let awaits_next_host = self.reconnect_socket.is_some() && self.daemon.channel.is_none();
        let ends_without_request = awaits_next_host
            || matches!(
                self.shutdown.stage,
                ShutdownStage::Terminated { .. } | ShutdownStage::Killed
            );
        let code = match self.daemon.exit_code {
            Some(code) => code,
            None if ends_without_request => TRY_AGAIN,
            None => return None,
        };
        (has_no_daemon && self.daemon.channel.is_none() && self.table.alive_count() == 0)
            .then_some(code)
    }

    fn handle_event(&mut self, data: u64, events: u32, now: u64) {
        match data & (15 << 60) {
            CHANNEL_EVENT => {
                if events & libc::EPOLLOUT as u32 != 0
                    && let Some(channel) = &mut self.daemon.channel
                {
                    channel.blocked = false;
                    let _ = self.epoll.change(channel.fd.as_raw_fd(), libc::EPOLLIN, CHANNEL_EVENT);
                }
                if events & !(libc::EPOLLOUT as u32) != 0 {
                    self.receive(now, MAX_MESSAGES);
                }
            }
            DAEMON_EVENT => self.reap_daemon(now),
            SIGNAL_EVENT => self.handle_signals(now),
            LOGS_EVENT => self.pipes_readable(now),
            LEASE_EVENT => self.clear_lease_timers(),
            RECONNECT_EVENT => self.accept_host(now),
            HOST_EVENT => self.check_host(),
            STATE_EVENT => self.schedule_state_check(now),
            _ => {
                let slot = data as u32;
                let generation = data >> 32 & GENERATION_MASK;
                if let Some(entry) = self.table.get(slot)
                    && entry.is_alive()
                    && entry.generation & GENERATION_MASK == generation
                {
                    self.reap(slot);
                }
            }
        }
    }

    // ---- log pipes ----

    pub fn watch_logs(&mut self) {
        self.log_monitor = LogMonitor::Watching;
        self.logs.watch_all();
        let _ = self.epoll.change(self.logs.fd(), libc::EPOLLIN | libc::EPOLLONESHOT, LOGS_EVENT);
    }

    pub fn start_draining_logs(&mut self) {
        self.log_monitor = LogMonitor::Draining;
        self.logs.watch_all();
        let _ = self.epoll.change(self.logs.fd(), libc::EPOLLIN, LOGS_EVENT);
    }

    fn pipes_readable(&mut self, now: u64) {
        if self.logs.is_ours() {
            self.logs.drain();
        } else if matches!(self.log_monitor, LogMonitor::Watching) {
            self.ping_daemon(now);
            if self.logs.unwatch_readable() {
                self.log_monitor = LogMonitor::Pinged;
            } else {
                // The daemon has just emptied the pipe, so only the next write shows which pipe is
                // busy.
                self.watch_logs();
            }
        }
    }

    fn log_monitor_due(&self) -> Option<u64> {
        match self.log_monitor {
            LogMonitor::Paused { until } | LogMonitor::TakingOver { until } => Some(until),
            LogMonitor::Draining | LogMonitor::Watching | LogMonitor::Pinged => None,
        }
    }

    fn advance_log_monitor(&mut self) {
        match self.log_monitor {
            LogMonitor::Paused { .. } => self.watch_logs(),
            LogMonitor::TakingOver { .. } => self.start_draining_logs(),
            LogMonitor::Draining | LogMonitor::Watching | LogMonitor::Pinged => {}
        }
    }

    // ---- timers ----

    fn next_wakeup(&self, now: u64) -> Option<u64> {
        TIMERS.iter().filter_map(|timer| (timer.at)(self)).chain(self.starter.next_poll(now)).min()
    }

    fn run_due_timers(&mut self, now: u64) {
        for timer in &TIMERS {
            if (timer.at)(self).is_some_and(|at| at <= now) {
                (timer.act)(self, now);
            }
        }
    }

    // ---- reports ----

    fn send_reports(&mut self) {
        while let Some(channel) = &mut self.daemon.channel
            && !channel.blocked
        {
            self.message.clear();
            let state = PendingReports {
                table: &self.table,
                held: &self.held,
                lease: &self.lease,
                signals: self.daemon.pending_signals,
                orphans: self.orphans.reaped,
            };
            let composed = channel.compose(&mut self.message, &state);
            if self.message.is_empty() {
                return;
            }

            let mut descriptors = [0; DESCRIPTORS];
            let count = match channel.phase {
                Phase::Hello => {
                    descriptors[0] = self.logs.page.as_raw_fd();
                    1
                }
                Phase::HeldDescriptors(from) => {
                    let held = (from..from + composed.held).filter_map(|n| self.held.get(n));
                    let mut count = 0;
                    for ((_, fd), place) in held.zip(&mut descriptors) {
                        *place = fd.as_raw_fd();
                        count += 1;
                    }
                    count
                }
                Phase::Lease(_) | Phase::Entries(_) | Phase::Live => 0,
            };

            match send(channel.fd.as_raw_fd(), self.message.bytes(), &descriptors[..count]) {
                Ok(()) => {
                    self.table.mark_sent(composed.pending);
                    if composed.lease {
                        self.lease.changed = false;
                    }
                    self.daemon.pending_signals &= !composed.signals;
                    self.daemon.unconfirmed_signals |= composed.signals;
                    channel.mark_sent(composed);
                }
                Err(libc::EAGAIN) => {
                    channel.blocked = true;
                    let _ = self.epoll.change(
                        channel.fd.as_raw_fd(),
                        libc::EPOLLIN | libc::EPOLLOUT,
                        CHANNEL_EVENT,
                    );
                }
                // The peer is gone, and an event for that will follow.
                Err(_) => channel.blocked = true,
            }
        }
    }
}

/// Creates a signalfd for the stop signals, SIGHUP and SIGCHLD, or for every signal if `all` is
/// set.
fn open_signalfd(all: bool) -> std::io::Result<OwnedFd> {
    // SAFETY: the calls only access `set`, whose first eight bytes are the kernel's signal mask.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        if all {
            libc::sigfillset(&mut set);
            // musl reserves the first real-time signal: `sigfillset` omits it, and musl never
            // blocks it.
            let first = std::ptr::from_mut(&mut set).cast::<u64>();
            *first |= 1 << (34 - 1);
            sys::raw(libc::SYS_rt_sigprocmask, [libc::SIG_BLOCK as usize, first as usize, 0, 8, 0]);
        }
        for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGPWR, libc::SIGHUP, libc::SIGCHLD] {
            libc::sigaddset(&mut set, signal);
        }
        sys::owned(libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))
    }
}
