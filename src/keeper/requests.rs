//! Reads messages from the daemon and carries out their requests in order.
//!
//! The lease deadline is checked before every message. A renewal that was sent before the deadline
//! but is read after it comes too late.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::channel::{Channel, Closed, Phase, receive};
use crate::children::QueuedStart;
use crate::daemon::{DaemonState, SECOND, ShutdownStage};
use crate::hosted::StandIn;
use crate::keeper::{CHANNEL_EVENT, Disconnect, Keeper, LogMonitor};
use crate::log::log_line;
use crate::start::Failure;
use crate::table::{EntryImage, EntryState};
use crate::wire::{Malformed, Order, Records};

/// How long the daemon has to exit after its `Exit` request.
const DAEMON_EXIT_TIMEOUT: u64 = 5 * SECOND;
/// The failure of a start for which the keeper has too few descriptors.
pub(crate) const NO_DESCRIPTORS: Failure =
    Failure { step: crate::image::Step::Prepare, errno: libc::EMFILE };

impl Keeper {
    /// Starts using a channel to a new daemon, which first receives the snapshot.
    pub fn attach_channel(&mut self, fd: OwnedFd) -> std::io::Result<()> {
        self.epoll.add(fd.as_raw_fd(), libc::EPOLLIN, CHANNEL_EVENT)?;
        let is_shutting_down = self.shutdown.stage != ShutdownStage::NotRequested;
        if is_shutting_down {
            // The new daemon continues the shutdown.
            self.daemon.pending_signals |= 1 << (libc::SIGTERM - 1);
        }
        self.daemon.channel = Some(Channel {
            fd,
            phase: Phase::Hello,
            blocked: false,
            refused: VecDeque::new(),
            ping_due: is_shutting_down,
            unanswered: 0,
            log_reader_changed: false,
            orphans: 0,
        });
        Ok(())
    }

    /// Reads and handles up to `limit` messages.
    pub fn receive(&mut self, now: u64, limit: usize) {
        for _ in 0..limit {
            self.enforce_lease();
            let Some(fd) = self.daemon.channel.as_ref().map(|c| c.fd.as_raw_fd()) else { return };
            let mut buffer = std::mem::take(&mut self.buffer);
            let received = receive(fd, &mut buffer);
            let end = match received {
                Ok(Some(received)) => {
                    let lost = received.descriptors_lost;
                    let handled = self.handle_message(
                        &buffer[..received.length],
                        received.descriptors,
                        lost,
                        now,
                    );
                    handled.err().map(|()| Disconnect::Malformed)
                }
                Ok(None) => {
                    self.buffer = buffer;
                    return;
                }
                Err(Closed) => Some(Disconnect::Closed),
            };
            self.buffer = buffer;
            if let Some(end) = end {
                self.hang_up(end, now);
                return;
            }
        }
    }

    /// Closes the channel because the peer has disconnected or sent an invalid message.
    fn hang_up(&mut self, end: Disconnect, now: u64) {
        self.close_channel();
        match (&self.daemon.state, end) {
            (DaemonState::Alive { .. }, Disconnect::Malformed) => {
                log_line("killing the daemon because it sent an invalid message");
                self.kill_daemon(now);
            }
            (DaemonState::Alive { .. }, Disconnect::Closed) => {
                self.daemon.silence = Some((now + SECOND, 0))
            }
            (DaemonState::HostProgram, _) => self.handle_host_disconnect(now),
            (DaemonState::Backoff { .. } | DaemonState::Gone, _) => {}
        }
    }

    pub fn close_channel(&mut self) {
        if let Some(channel) = self.daemon.channel.take() {
            self.epoll.remove(channel.fd.as_raw_fd());
        }
        self.daemon.silence = None;
        self.daemon.ping_after_exit = None;
        self.daemon.ping_after_deadline = None;
        self.daemon.pending_signals |= std::mem::take(&mut self.daemon.unconfirmed_signals);
        self.logs.take(true);
        self.start_draining_logs();
    }

    /// Carries out the requests in a message. `lost` means that the keeper had no free numbers for
    /// some of the message's descriptors.
    fn handle_message(
        &mut self,
        message: &[u8],
        descriptors: Vec<OwnedFd>,
        lost: bool,
        now: u64,
    ) -> Result<(), ()> {
        self.daemon.silence = None;
        if let ShutdownStage::Forwarded { silent, .. } = &mut self.shutdown.stage {
            *silent = 0;
        }
        if matches!(self.log_monitor, LogMonitor::Pinged) {
            self.log_monitor = LogMonitor::Paused { until: now + SECOND };
        }

        let mut descriptors = descriptors.into_iter();
        let mut records = Records::of(message).map_err(drop)?;
        while let Some((order, count)) = records.order().map_err(|Malformed| ())? {
            if descriptors.len() >= count {
                self.handle_request(order, &mut descriptors, now)?;
            } else if lost {
                // Descriptors arrive in order. Any that are left belong to this request, so later
                // requests get none.
                descriptors = Vec::new().into_iter();
                self.handle_lost_descriptors(order)?;
            } else {
                return Err(());
            }
        }

        if lost || descriptors.len() == 0 { Ok(()) } else { Err(()) }
    }

    /// Carries out one request. `descriptors` holds as many as the request needs. Fails if the
    /// request is invalid.
    fn handle_request(
        &mut self,
        order: Order,
        descriptors: &mut impl Iterator<Item = OwnedFd>,
        now: u64,
    ) -> Result<(), ()> {
        match order {
            Order::Define { slot, name, image, output } => {
                let file = descriptors.next().ok_or(())?;
                let output = if output { Some(descriptors.next().ok_or(())?) } else { None };
                let entry = self.table.define(slot, name).ok_or(())?;
                entry.image = Some(EntryImage::File(file, image as usize));
                entry.output = output;
            }
            Order::DefineOnce { slot, name, image, output } => {
                let output = if output { Some(descriptors.next().ok_or(())?) } else { None };
                let entry = self.table.define(slot, name).ok_or(())?;
                entry.image = Some(EntryImage::Once(image.into()));
                entry.output = output;
            }
            Order::Spawn { slot, generation, cgroup, targets, additions } => {
                let cgroup = if cgroup { Some(descriptors.next().ok_or(())?) } else { None };
                let targets = targets.as_slice();
                let extras =
                    targets.iter().copied().zip(descriptors.by_ref().take(targets.len())).collect();
                let additions = additions.to_vec();
                self.queue_start(QueuedStart { slot, generation, cgroup, extras, additions }, now)?;
            }
            Order::Signal { slot, generation, signal, group } => {
                self.signal_generation(slot, generation, i32::from(signal), group);
            }
            Order::Follow { slot, generation, pid } => {
                if !self.follow(slot, generation, pid)
                    && let Some(channel) = &mut self.daemon.channel
                {
                    channel.refused.push_back((slot, generation));
                }
            }
            Order::Undefine { slot } => {
                // A queued start still needs the definition.
                if let Some(entry) = self.table.get_mut(slot)
                    && entry.state() != EntryState::Waiting
                {
                    entry.image = None;
                    entry.output = None;
                }
            }
            Order::Ack { slot, generation } => {
                if let Some(entry) = self.table.get(slot)
                    && entry.generation == generation
                    && matches!(entry.state(), EntryState::Ended(_) | EntryState::Failed(_))
                {
                    self.table.set_state(slot, EntryState::Idle);
                }
            }
            Order::Forget { slot } => {
                self.table.forget(slot);
            }
            Order::Cgroup => self.cgroup_kill = descriptors.next().map(File::from),
            Order::Log { slot } => {
                let fifo = descriptors.next().ok_or(())?;
                let segment = descriptors.next().ok_or(())?;
                self.logs.drop(slot);
                // The daemon reads a pipe that the keeper lacks, and only its absence blocks it.
                if self.may_keep_log_pipe() {
                    self.logs.put(slot, fifo, segment).map_err(drop)?;
                }
            }
            Order::DropLog { slot } => self.logs.drop(slot),
            // A stand-in reads no output, and the services must still be able to write theirs.
            Order::Logs if matches!(self.stand_in, StandIn::Connected) => {}
            Order::Logs => {
                self.logs.hand_to_daemon(now);
                self.watch_logs();
                if let Some(channel) = &mut self.daemon.channel {
                    channel.log_reader_changed = true;
                }
            }
            Order::Put { name } => self.held.put(name, descriptors.next().ok_or(())?),
            Order::Drop { name } => self.held.drop(name),
            Order::Pong => {
                if let Some(channel) = &mut self.daemon.channel {
                    channel.unanswered = channel.unanswered.saturating_sub(1);
                    if channel.unanswered == 0 {
                        self.daemon.unconfirmed_signals = 0;
                    }
                }
            }
            Order::Deadline { milliseconds } => self.set_daemon_deadline(milliseconds, now),
            Order::SpareLeftovers => self.daemon.spares_leftovers = true,
            Order::TakenOver => self.daemon.has_taken_over = true,
            Order::Finishing => self.daemon.is_finishing = true,
            Order::Notify { text } => self.forward_notification(text, now),
            Order::Begin { term, hold } => self.begin_term(term, hold)?,
            Order::Bind { group, term, cgroup, messages } => {
                let files = if cgroup { descriptors.next().zip(descriptors.next()) } else { None };
                self.bind_group(group, term, files, messages)?;
            }
            Order::Arm { term, number, deadline } => self.arm_lease(term, number, deadline),
            Order::Unbind { group } => self.unbind_group(group),
            Order::EndTerm { term } => self.end_term(term),
            Order::Watchdog { timeout } => {
                self.attach_watchdog(descriptors.next().ok_or(())?, timeout)?
            }
            Order::Replace => self.schedule_replacement(descriptors.next().ok_or(())?, now),
            Order::Exit { code } => {
                self.daemon.exit_code = Some(code);
                self.shutdown.next_tick = Some(now + DAEMON_EXIT_TIMEOUT);
            }
        }

        Ok(())
    }

    /// Queues a start, or refuses it if the slot is busy, the generation is outdated or the
    /// services are being terminated. Fails if the slot does not exist.
    fn queue_start(&mut self, start: QueuedStart, now: u64) -> Result<(), ()> {
        let (slot, generation) = (start.slot, start.generation);
        let entry = self.table.get_mut(slot).ok_or(())?;
        let stopping =
            matches!(self.shutdown.stage, ShutdownStage::Terminated { .. } | ShutdownStage::Killed);
        if stopping || entry.state() != EntryState::Idle || generation <= entry.generation {
            if let Some(channel) = &mut self.daemon.channel {
                channel.refused.push_back((slot, generation));
            }
            return Ok(());
        }
        entry.generation = generation;
        entry.pid = 0;
        if entry.image.is_none() {
            // The slot has no image, because the descriptors of its definition were lost.
            self.table.set_state(slot, EntryState::Failed(NO_DESCRIPTORS));
            return Ok(());
        }
        self.table.set_state(slot, EntryState::Waiting);
        self.start_queue.push_back(start);
        self.start_queued(now);
        Ok(())
    }

    /// Sends a signal to a generation. SIGTERM and SIGKILL also cancel a start that is still
    /// queued.
    fn signal_generation(&mut self, slot: u32, generation: u64, signal: i32, group: bool) {
        let Some(entry) = self.table.get(slot).filter(|entry| entry.generation == generation)
        else {
            return;
        };
        if entry.is_alive() {
            entry.signal(signal, group);
        } else if entry.state() == EntryState::Waiting
            && matches!(signal, libc::SIGTERM | libc::SIGKILL)
        {
            self.cancel_start(slot);
        }
    }

    /// Passes an sd_notify message from the daemon to the service manager.
    fn forward_notification(&mut self, text: &[u8], now: u64) {
        if text.split(|&byte| byte == b'\n').any(|line| line == b"READY=1") {
            // Startup is complete, so memory can be released. Wait a second, because the last
            // startup requests are still in transit.
            self.trim_at = Some(now + SECOND);
        }
        if let Some(listener) = &mut self.notifier {
            listener.notify(text);
        }
    }

    /// Handles a request whose descriptors did not arrive.
    fn handle_lost_descriptors(&mut self, order: Order) -> Result<(), ()> {
        match order {
            Order::Define { slot, name, .. } | Order::DefineOnce { slot, name, .. } => {
                self.table.define(slot, name).ok_or(())?.image = None;
            }
            Order::Spawn { slot, generation, .. } => {
                let entry = self.table.get_mut(slot).ok_or(())?;
                if entry.state() == EntryState::Idle && generation > entry.generation {
                    entry.generation = generation;
                    entry.pid = 0;
                    self.table.set_state(slot, EntryState::Failed(NO_DESCRIPTORS));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
