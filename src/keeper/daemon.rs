//! Starts, monitors and restarts the daemon, and handles shutdown.
//!
//! ```text
//! alive ──exits without an Exit request──► backoff (0, 10, 100 ms, then 1 s) ──► alive …
//!   └─ping unanswered: 1 s ► the keeper drains the log pipes, 5 s ► SIGABRT, 6 s ► SIGKILL
//! ```
//!
//! A daemon that is still there a second after SIGKILL has a thread that is stuck in the kernel,
//! usually on a file server. It runs no code any more, so the keeper goes on without it, and reaps
//! it later as an orphan.
//!
//! The keeper pings only while the daemon has something to do: output to read, an exit to handle,
//! or a deadline that has passed. An idle tree therefore causes no wake-ups.
//!
//! Seconds of silence are counted in timer wake-ups instead of being read from the clock, so that
//! suspending the whole machine does not look like a hung daemon.
//!
//! A stop signal (SIGTERM, SIGINT) is forwarded to the daemon, which stops the services. A daemon
//! that stalls meanwhile is replaced, and the new one continues the stop. The keeper stops the
//! services itself after five crashes or a minute without an answer. As an init or after a second
//! request, it waits for only five seconds:
//!
//! 1. It sends SIGTERM to all services, in reverse start order.
//! 2. After ten seconds it sends SIGKILL.
//! 3. It kills the processes that the services left behind, and exits with code 75.

use std::collections::HashSet;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use crate::CHANNEL;
use crate::adoption::{ProcStat, ProcessIdentity};
use crate::children::{ORPHAN_REAP_DELAY, reap_blocking, try_wait};
use crate::keeper::{DAEMON_EVENT, Keeper, LOG_TAKEOVER_DELAY, LogMonitor, SlotOwner};
use crate::log::log_line;
use crate::start::{Failure, ImageSource, StartRequest};
use crate::stop_requests::{InitRequest, Request};
use crate::table::EntryState;
use crate::wire::{MARK, Status};
use crate::{descendants, sweep, sys};

/// One second, in nanoseconds.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The seconds without an answer after which the keeper takes over the log pipes.
pub(crate) const MAX_MISSED_PONGS: u32 = 1;
/// The seconds without an answer after which the daemon counts as hung and gets SIGABRT.
pub(crate) const HUNG_AFTER: u32 = 5;
/// The seconds of a shutdown without an answer from any daemon after which the keeper stops the
/// services itself. It covers the start of a new daemon on an overloaded host.
const MAX_SHUTDOWN_SILENCE: u32 = 60;
/// The number of daemon crashes during a shutdown after which the keeper stops the services itself.
/// A daemon that was killed for its silence counts, because it may hang at the same step each time.
const MAX_SHUTDOWN_CRASHES: u32 = 5;
/// The time between SIGTERM and SIGKILL when the keeper stops the services itself.
pub(crate) const STOP_GRACE: u64 = 10 * SECOND;

/// How long the keeper waits for a daemon to exit after SIGKILL.
pub(crate) const DAEMON_KILL_TIMEOUT: u64 = SECOND;

/// How long the keeper waits for killed processes to disappear before it exits, in milliseconds.
const KILL_WAIT_MS: u32 = 5000;

/// SIGRTMIN+3, as container runtimes and systemd number it. It is the stop signal for container
/// images that run systemd.
const HALT_SIGNAL: i32 = 37;

/// The signals that request a shutdown, as a mask with bit n-1 for signal n.
pub(crate) const STOP_SIGNALS: u64 = 1 << (libc::SIGTERM - 1)
    | 1 << (libc::SIGINT - 1)
    | 1 << (libc::SIGPWR - 1)
    | 1 << (HALT_SIGNAL - 1);

/// The state of the process at the other end of the channel.
pub(crate) enum DaemonState {
    /// The peer is a program that embeds woodward. The keeper is a child process or a thread of
    /// that program.
    HostProgram,
    /// The daemon is running as a child of the keeper.
    Alive {
        pid: i32,
        pidfd: OwnedFd,
        since: u64,
        /// The daemon's starter slot, until it has executed its program.
        starting: Option<usize>,
    },
    /// The daemon is down and will be started at `until`.
    Backoff { until: u64 },
    /// The daemon has exited and will not be restarted.
    Gone,
}

/// The progress of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ShutdownStage {
    /// No shutdown has been requested.
    #[default]
    NotRequested,
    /// The stop signal was forwarded to the daemon. `silent` counts the seconds since its last
    /// message, and `deaths` how often it has exited since the signal.
    Forwarded { silent: u32, deaths: u32 },
    /// The keeper has sent SIGTERM to all services, and sends SIGKILL at `until`.
    Terminated { until: u64 },
    /// The keeper has sent SIGKILL to all services.
    Killed,
}

/// Computes the delay between restarts of the daemon.
#[derive(Default)]
pub(crate) struct RestartBackoff {
    failures: u32,
}

impl RestartBackoff {
    /// Returns when to restart a daemon that ran from `since` until `now`.
    pub fn next_start(&mut self, since: u64, now: u64) -> u64 {
        if now.saturating_sub(since) > 10 * SECOND {
            self.failures = 0;
        }
        let pause =
            [0, SECOND / 100, SECOND / 10].get(self.failures as usize).copied().unwrap_or(SECOND);
        self.failures = self.failures.saturating_add(1);
        now + pause
    }
}

impl Keeper {
    /// Queues a ping, and counts the seconds until the daemon sends any message.
    pub fn ping_daemon(&mut self, now: u64) {
        if let Some(channel) = &mut self.daemon.channel {
            channel.ping_due = true;
            if self.daemon.silence.is_none() {
                self.daemon.silence = Some((now + SECOND, 0));
            }
        }
    }

    /// Schedules a ping, because the daemon has to handle an exit. The delay keeps the ping out of
    /// the restart, and lets many exits share one ping.
    pub fn ping_after_exit(&mut self) {
        // A daemon answers pings only once it has asked for the log pipes.
        let can_answer = !matches!(self.log_monitor, LogMonitor::Draining);

        if can_answer && matches!(self.daemon.state, DaemonState::Alive { .. }) {
            self.daemon.ping_after_exit.get_or_insert_with(|| sys::now() + SECOND);
        }
    }

    /// Notes in how many milliseconds the daemon next has to act. Zero means that it has nothing
    /// scheduled.
    pub fn set_daemon_deadline(&mut self, milliseconds: u64, now: u64) {
        let at = milliseconds.saturating_mul(SECOND / 1000).saturating_add(now + SECOND);
        self.daemon.ping_after_deadline = (milliseconds > 0).then_some(at);
    }

    pub fn ping_due(&self) -> Option<u64> {
        self.daemon.ping_after_exit.into_iter().chain(self.daemon.ping_after_deadline).min()
    }

    pub fn ping_for_pending_work(&mut self, now: u64) {
        self.daemon.ping_after_exit.take_if(|at| *at <= now);
        self.daemon.ping_after_deadline.take_if(|at| *at <= now);
        self.ping_daemon(now);
    }

    /// Returns when the daemon is due to be restarted.
    pub fn daemon_start_due(&self) -> Option<u64> {
        if let DaemonState::Backoff { until } = self.daemon.state { Some(until) } else { None }
    }

    /// Starts the daemon or, if an upgrade is pending, executes the new keeper binary first.
    pub fn start_daemon_or_replace(&mut self, now: u64) {
        if self.exit_code_if_done().is_some() {
            return;
        }

        self.daemon_reserve.clear();
        if self.is_being_replaced() {
            self.replace(now);
        } else {
            self.start_daemon(now);
        }
        self.refill_daemon_reserve();
    }

    pub fn start_daemon(&mut self, now: u64) {
        if !self.starter.can_start(now) {
            // Do not block here: programs on an unreachable file server can hang in exec for hours.
            self.daemon.state = DaemonState::Backoff { until: now + SECOND / 100 };
            return;
        }

        let Ok((mut ours, theirs)) = sys::channel() else {
            return self.schedule_daemon_restart(now, now);
        };
        self.move_above_windows(&mut ours);
        let extras = [(CHANNEL as u32, theirs)];
        let image = ImageSource::Bytes(&self.daemon.image);
        let start = StartRequest {
            image,
            additions: b"",
            output: None,
            cgroup: None,
            extras: &extras,
            has_lease: false,
        };

        let born = sys::since_boot();
        match self.starter.start(&start, now) {
            Ok(mut child) => {
                self.move_above_windows(&mut child.pidfd);
                self.owners[child.slot] = SlotOwner::Daemon;
                self.daemon.has_taken_over = false;
                self.daemon.is_finishing = false;
                let _ = self.epoll.add(child.pidfd.as_raw_fd(), libc::EPOLLIN, DAEMON_EVENT);
                self.table.save_daemon(&ProcessIdentity::for_child(&child, born));
                self.daemon.state = DaemonState::Alive {
                    pid: child.pid,
                    pidfd: child.pidfd,
                    since: now,
                    starting: Some(child.slot),
                };
                if self.attach_channel(ours).is_err() {
                    self.kill_daemon(now);
                }
            }
            Err(failure) => {
                log_line(&format!("cannot start the daemon: {failure}"));
                self.schedule_daemon_restart(now, now);
            }
        }
    }

    pub fn handle_daemon_start(&mut self, outcome: Result<(), Failure>, now: u64) {
        match (outcome, &mut self.daemon.state) {
            (Ok(()), DaemonState::Alive { starting, .. }) => *starting = None,
            (Err(failure), DaemonState::Alive { pid, pidfd, since, .. }) => {
                log_line(&format!("cannot start the daemon: {failure}"));
                self.epoll.remove(pidfd.as_raw_fd());
                reap_blocking(*pid);
                let since = *since;
                self.daemon.state = DaemonState::Gone;
                self.handle_daemon_exit(since, now);
            }
            (_, DaemonState::HostProgram | DaemonState::Backoff { .. } | DaemonState::Gone) => {}
        }
    }

    pub fn reap_daemon(&mut self, now: u64) {
        let DaemonState::Alive { pid, pidfd, starting, .. } = &self.daemon.state else { return };
        let pid = *pid;
        let pidfd = pidfd.as_raw_fd();
        let starting = *starting;

        if let Some(slot) = starting {
            match self.take_start_outcome(slot) {
                Some(outcome @ Err(_)) => return self.handle_daemon_start(outcome, now),
                Some(Ok(())) => {}
                None => return,
            }
        }

        if let Some(status) = try_wait(pidfd, pid) {
            self.release_daemon(Some(status), now);
        }
    }

    /// Sends SIGKILL to the daemon, and limits the wait for its exit.
    pub fn kill_daemon(&mut self, now: u64) {
        if let DaemonState::Alive { pid, .. } = self.daemon.state {
            sys::kill(pid, libc::SIGKILL, false);
            self.daemon.abandon_at.get_or_insert(now + DAEMON_KILL_TIMEOUT);
        }
    }

    /// Kills a daemon whose main thread has exited. Linux reports no exit while another thread is
    /// stuck.
    pub fn kill_daemon_without_main_thread(&mut self, now: u64) {
        if let DaemonState::Alive { pid, .. } = self.daemon.state
            && ProcStat::read(pid).is_some_and(|stat| stat.has_main_thread_exited)
        {
            self.kill_daemon(now);
        }
    }

    /// Stops waiting for a daemon that has not exited after SIGKILL.
    pub fn abandon_daemon(&mut self, now: u64) {
        self.reap_daemon(now);
        if self.daemon.abandon_at.take().is_none() {
            return;
        }

        match self.daemon.state {
            // Until its exec, the process shares the keeper's memory and occupies a starter slot.
            DaemonState::Alive { starting: Some(_), .. } => self.kill_daemon(now),
            DaemonState::Alive { pid, .. } => {
                log_line(&format!(
                    "the daemon (pid {pid}) is stuck in the kernel, usually on an unresponsive disk or file server; continuing without it"
                ));
                self.release_daemon(None, now);
            }
            DaemonState::HostProgram | DaemonState::Backoff { .. } | DaemonState::Gone => {}
        }
    }

    /// Continues after the daemon has been reaped with this `status`, or has been abandoned.
    fn release_daemon(&mut self, status: Option<Status>, now: u64) {
        // Its PID may be reused, and must not be signalled any more.
        let DaemonState::Alive { pidfd, since, .. } =
            std::mem::replace(&mut self.daemon.state, DaemonState::Gone)
        else {
            return;
        };
        self.epoll.remove(pidfd.as_raw_fd());

        // Carry out the requests that the daemon sent before it exited.
        self.receive(now, usize::MAX);
        if let Some(status) = status
            && self.daemon.exit_code.is_none()
            && self.shutdown.stage == ShutdownStage::NotRequested
            && !self.is_being_replaced()
        {
            let how = match status {
                Status::Code(code) => format!("exit {code}"),
                Status::Signal(signal) => format!("signal {signal}"),
                Status::Unknown => "unknown status".to_owned(),
            };
            log_line(&format!(
                "the daemon exited ({how}) and is being restarted; services keep running"
            ));
        }

        self.table.save_daemon(&ProcessIdentity::default());
        self.handle_daemon_exit(since, now);
    }

    fn handle_daemon_exit(&mut self, since: u64, now: u64) {
        self.daemon.abandon_at = None;
        self.close_channel();
        match (self.daemon.exit_code, self.shutdown.stage) {
            (Some(_), _) if self.init && self.table.alive_count() == 0 => {}
            (Some(_), _) => self.kill_all(now),
            (None, ShutdownStage::NotRequested) if self.is_being_replaced() => {
                self.daemon.state = DaemonState::Backoff { until: now }
            }
            // A daemon that keeps crashing will never finish the shutdown, even if it sends
            // messages in between.
            (None, ShutdownStage::Forwarded { deaths, .. })
                if deaths + 1 >= MAX_SHUTDOWN_CRASHES =>
            {
                self.terminate_services(now)
            }
            (None, ShutdownStage::Forwarded { silent, deaths }) => {
                self.shutdown.stage = ShutdownStage::Forwarded { silent, deaths: deaths + 1 };
                self.schedule_daemon_restart(since, now);
            }
            (None, ShutdownStage::NotRequested) => self.schedule_daemon_restart(since, now),
            (None, ShutdownStage::Terminated { .. } | ShutdownStage::Killed) => {}
        }
    }

    fn schedule_daemon_restart(&mut self, since: u64, now: u64) {
        self.daemon.state =
            DaemonState::Backoff { until: self.daemon.backoff.next_start(since, now) };
    }

    /// Counts another second without a message from the daemon. Takes over the log pipes or kills
    /// the daemon when a threshold is reached.
    pub fn count_silent_second(&mut self, now: u64) {
        let Some((_, seconds)) = &mut self.daemon.silence else { return };
        *seconds += 1;
        let seconds = *seconds;
        self.daemon.silence = Some((now + SECOND, seconds));
        if seconds == MAX_MISSED_PONGS && !self.logs.is_ours() {
            self.logs.take(false);
            self.log_monitor = LogMonitor::TakingOver { until: now + LOG_TAKEOVER_DELAY };
            if let Some(channel) = &mut self.daemon.channel {
                channel.log_reader_changed = true;
            }
        }

        self.kill_daemon_without_main_thread(now);
        let DaemonState::Alive { pid, .. } = self.daemon.state else { return };
        if !self.replaces_silent_daemon() || self.daemon.abandon_at.is_some() {
            return;
        }
        if seconds == HUNG_AFTER {
            log_line("killing the daemon because it is not responding");
            sys::kill(pid, libc::SIGABRT, false);
        } else if seconds > HUNG_AFTER {
            self.kill_daemon(now);
        }
    }

    fn replaces_silent_daemon(&self) -> bool {
        match self.shutdown.stage {
            ShutdownStage::NotRequested => true,
            // On an overloaded host, the next daemon would start no faster than this one.
            ShutdownStage::Forwarded { .. } => {
                self.daemon.has_taken_over
                    && !self.daemon.is_finishing
                    && !self.is_shutdown_urgent()
            }
            ShutdownStage::Terminated { .. } | ShutdownStage::Killed => false,
        }
    }

    // ---- signals and shutdown ----

    /// Returns whether there is no time for a new daemon, because a second request has arrived or
    /// a container runtime is about to kill everything.
    fn is_shutdown_urgent(&self) -> bool {
        // The replacement for supervisord, which spares leftovers, is an init outside containers
        // too.
        let is_container_init =
            std::process::id() == 1 || self.init && !self.daemon.spares_leftovers;
        self.shutdown.is_repeated || is_container_init
    }

    pub fn handle_signals(&mut self, now: u64) {
        let Some(fd) = self.signals.as_ref().map(AsRawFd::as_raw_fd) else { return };
        loop {
            // SAFETY: a zeroed `signalfd_siginfo` is valid, and the call writes only to `info`.
            let (n, info) = unsafe {
                let mut info: libc::signalfd_siginfo = std::mem::zeroed();
                let size = size_of::<libc::signalfd_siginfo>();
                (libc::read(fd, std::ptr::from_mut(&mut info).cast(), size), info)
            };
            if n <= 0 {
                return;
            }

            let signal = info.ssi_signo as i32;
            if signal == libc::SIGCHLD {
                // A client sends this signal when it gets no response, because an idle tree causes
                // no ping.
                if info.ssi_code == libc::SI_USER {
                    self.kill_daemon_without_main_thread(now);
                }
                self.orphans.due.get_or_insert(now + ORPHAN_REAP_DELAY);
                continue;
            }

            if let DaemonState::HostProgram = self.daemon.state {
                if signal == libc::SIGTERM
                    && self.daemon.channel.is_none()
                    && self.shutdown.stage == ShutdownStage::NotRequested
                {
                    self.stop_without_host(now);
                }
                continue;
            }
            // Do not forward a terminal resize. No service is attached to the terminal, and Apache
            // httpd stops on SIGWINCH.
            if signal == libc::SIGWINCH && info.ssi_code == libc::SI_KERNEL {
                continue;
            }

            let bit = 1 << (signal - 1);
            let is_from_daemon = matches!(self.daemon.state, DaemonState::Alive { pid, .. } if pid == info.ssi_pid as i32);
            if signal == libc::SIGQUIT && is_from_daemon {
                // No service handles the SIGQUIT that was forwarded, so it was a stop signal.
                self.count_stop_request(self.shutdown.quit_at);
                self.begin_shutdown(now);
                continue;
            }

            self.daemon.pending_signals |= bit;
            if signal == libc::SIGQUIT {
                self.shutdown.quit_at = now;
            } else if STOP_SIGNALS & bit != 0 {
                match InitRequest::of(&info) {
                    Some(InitRequest::Stop) => {}
                    Some(InitRequest::Kill) => self.request_kill(),
                    None if is_from_daemon => self.shutdown.is_by_command = true,
                    None => self.count_stop_request(now),
                }
                self.begin_shutdown(now);
            }
        }
    }

    fn count_stop_request(&mut self, at: u64) {
        if self.shutdown.requests.count(at) == Request::Repeated {
            self.request_kill();
        }
    }

    /// Reports a repeated request to the daemon as SIGKILL, which the keeper can never receive.
    fn request_kill(&mut self) {
        self.shutdown.is_repeated = true;
        self.daemon.pending_signals |= 1 << (libc::SIGKILL - 1);
    }

    fn begin_shutdown(&mut self, now: u64) {
        if self.shutdown.stage == ShutdownStage::NotRequested {
            self.shutdown.stage = ShutdownStage::Forwarded { silent: 0, deaths: 0 };
            self.shutdown.next_tick = Some(now + SECOND);
            self.ping_daemon(now);
        }
    }

    /// Advances the shutdown. Runs once a second after a stop signal, or after the daemon's `Exit`
    /// request has timed out.
    pub fn shutdown_tick(&mut self, now: u64) {
        self.shutdown.next_tick = Some(now + SECOND);
        if self.daemon.exit_code.is_some() {
            match &self.daemon.state {
                DaemonState::Alive { .. } => self.kill_daemon(now),
                _ => self.kill_all(now),
            }
            return;
        }
        let max_silence = if self.is_shutdown_urgent() { HUNG_AFTER } else { MAX_SHUTDOWN_SILENCE };
        match &mut self.shutdown.stage {
            ShutdownStage::NotRequested => self.shutdown.next_tick = None,
            ShutdownStage::Forwarded { silent, .. } => {
                *silent += 1;
                if *silent > max_silence {
                    self.terminate_services(now)
                } else {
                    self.ping_daemon(now)
                }
            }
            ShutdownStage::Terminated { until } if now >= *until => self.kill_all(now),
            ShutdownStage::Terminated { .. } => {}
            ShutdownStage::Killed => self.kill_all(now),
        }
    }

    /// Stops the services without the daemon: kills the daemon, then sends SIGTERM to the services
    /// in reverse start order.
    pub fn terminate_services(&mut self, now: u64) {
        if matches!(self.daemon.state, DaemonState::Alive { .. }) {
            log_line("the daemon is not responding, so the keeper is stopping the services");
        }
        self.close_reconnect_socket();
        self.shutdown.stage = ShutdownStage::Terminated { until: now + STOP_GRACE };
        self.shutdown.next_tick = Some(now + SECOND);
        self.kill_daemon(now);
        self.cancel_queued_starts();
        let mut living: Vec<_> = self
            .table
            .iter()
            .filter(|(_, e)| e.is_alive())
            .map(|(_, e)| (e.start_order, e))
            .collect();
        living.sort_unstable_by_key(|(order, _)| *order);
        for (_, entry) in living.into_iter().rev() {
            entry.signal(libc::SIGTERM, false);
        }
    }

    /// Sends SIGKILL to all services. Repeated every second until none is left.
    fn kill_all(&mut self, now: u64) {
        self.shutdown.stage = ShutdownStage::Killed;
        self.shutdown.next_tick = Some(now + SECOND);
        self.cancel_queued_starts();
        if let Some(file) = &mut self.cgroup_kill {
            let _ = file.write_all(b"1");
        }
        for (_, entry) in self.table.iter().filter(|(_, e)| e.is_alive()) {
            entry.signal(libc::SIGKILL, false);
            entry.signal(libc::SIGKILL, true);
        }
    }

    /// Kills the processes that the services left behind, so that none is left when the keeper
    /// exits.
    ///
    /// There can be some if the services were stopped without the daemon, or if the daemon spared
    /// them (`stop.kill = "process"`). An init skips this step, because it sends them SIGTERM
    /// first, after the event loop.
    pub fn kill_leftovers(&mut self) {
        let without_daemon = self.daemon.exit_code.is_none()
            && matches!(self.shutdown.stage, ShutdownStage::Terminated { .. });
        if self.init {
            return;
        }

        let is_thread = self.signals.is_none();
        match &mut self.cgroup_kill {
            Some(file) if without_daemon => {
                let _ = file.write_all(b"1");
                wait_until_empty(file);
            }
            Some(file) if self.shutdown.stage == ShutdownStage::Killed => wait_until_empty(file),
            Some(_) => {}
            // A keeper thread does not inherit orphans. Other descendants of this process belong to
            // the host program or to another keeper.
            None if self.daemon.exit_code.is_some() && is_thread => {}
            None if self.daemon.exit_code.is_some() => {
                let trees: HashSet<&[u8]> = self
                    .table
                    .iter()
                    .filter_map(|(_, e)| e.name().split(|byte| *byte == b'/').next())
                    .collect();
                let marks =
                    trees.into_iter().map(|tree| [MARK.as_bytes(), b"=", tree, b"/"].concat());
                descendants::kill_marked(&marks.collect::<Vec<_>>());
            }
            None if !without_daemon => {}
            None => {
                let ended =
                    self.table.iter().filter(|(_, e)| matches!(e.state(), EntryState::Ended(_)));
                sweep::kill_sessions(ended.map(|(_, entry)| &entry.identity));
            }
        }
    }

    fn cancel_queued_starts(&mut self) {
        while let Some(slot) = self.start_queue.front().map(|w| w.slot) {
            self.cancel_start(slot);
        }
    }
}

/// Waits until the cgroup of this `cgroup.kill` file is empty, for at most [`KILL_WAIT_MS`].
fn wait_until_empty(kill: &File) {
    let Ok(file) = std::fs::read_link(format!("/proc/self/fd/{}", kill.as_raw_fd())) else {
        return;
    };
    let events = file.with_file_name("cgroup.events");
    for _ in 0..KILL_WAIT_MS {
        if !std::fs::read_to_string(&events).is_ok_and(|text| text.contains("populated 1")) {
            return;
        }
        sys::sleep(Duration::from_millis(1));
    }
}
