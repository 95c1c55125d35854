//! Enforces the lease: the node's time-limited permission to run the services of its failover
//! groups.
//!
//! A *term* is one unbroken period of holding the lease. Each failover group is *bound* to a term.
//!
//! ```text
//! none ─Begin─► active ─deadline passes, EndTerm or next Begin─► expired ─Begin of a higher term─► active
//!                └Arm┘ extends the deadline
//! ```
//!
//! The lease expires at a deadline on the boot clock, which keeps running during a suspend. The
//! daemon extends the deadline with `Arm` whenever the cluster confirms a heartbeat; the keeper
//! only compares it with the clock.
//!
//! The keeper checks the clock **first** at every wake-up, before it reads a message, and before
//! each start. So a keeper that was frozen kills the groups before it carries out any request. When
//! the lease expires, the keeper:
//!
//! 1. kills every entry of a bound group by pidfd and process group, then all other processes with
//!    one write to each group's `cgroup.kill`, which was opened when the group was bound;
//! 2. sends the netlink messages that remove the addresses and close the gates;
//! 3. does the less urgent work: it cancels queued starts, kills processes found by their
//!    environment marker, and reports to the daemon.
//!
//! Steps 1 and 2 do not allocate, and do not wait for an exec, a disk or the network. An expired
//! term is never armed again. No service of a failover group is started if the group's term has
//! expired or the group is not bound.
//!
//! If the wall clock jumps forward, the machine may have been paused without noticing, so the
//! deadline moves earlier by the same amount (see [`clocks`]). A backward jump is ignored.
//!
//! The death of the daemon does not affect the lease, as long as a new daemon extends it in time.

mod clocks;
mod netlink;
mod real_time;
mod watchdog;

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

use self::clocks::Clocks;
use self::netlink::Sockets;
use self::real_time::RealTime;
use self::watchdog::Watchdog;
use crate::daemon::DaemonState;
use crate::keeper::{Keeper, LEASE_EVENT};
use crate::log::log_line;
use crate::process_tree::process_tree;
use crate::wire::lease::{self as renewals, Standing, When};
use crate::wire::{HELPER, MARK};

/// The maximum lease time (`hold`): one day, in milliseconds.
const MAX_HOLD: u64 = 24 * 60 * 60 * 1000;
/// One millisecond, in nanoseconds.
const MILLISECOND: u64 = 1_000_000;
/// With a lease time below this, lifetimes that are counted in seconds are rounded up to at least
/// one second.
const SHORT_HOLD: u64 = 2_000 * MILLISECOND;
/// The maximum number of `/proc` scans for processes with a group's environment marker.
const MAX_SCANS: usize = 16;

/// The keeper's lease state.
#[derive(Default)]
pub(crate) struct Lease {
    term: Option<Term>,
    groups: Vec<BoundGroup>,
    clocks: Option<Clocks>,
    sockets: Sockets,
    real_time: RealTime,
    watchdog: Option<Watchdog>,
    /// The number of netlink messages in the last batch that the kernel rejected, and the first
    /// errno.
    refused: (u32, i32),
    /// The time from the last missed deadline until everything was killed, in nanoseconds.
    kill_latency: u64,
    /// The size of the wall clock jump that caused the expiry, in nanoseconds, or 0 if a jump was
    /// not the cause.
    clock_jump: u64,
    /// Whether the lease status must be reported to the daemon.
    pub changed: bool,
}

/// The most recent term.
#[derive(Clone, Copy)]
struct Term {
    number: u64,
    /// The lease time: how far in the future a deadline may be, in nanoseconds.
    hold: u64,
    /// The deadline on the boot clock, in nanoseconds. `None` until the term is first armed;
    /// nothing may run before then.
    deadline: Option<u64>,
    /// The sequence number of the last `Arm` request that was accepted.
    armed: u64,
    /// How much earlier wall clock jumps have made the deadline, in nanoseconds.
    shortened_by: u64,
    /// When the term expired, or `None` while it is active.
    expired_at: Option<u64>,
}

impl Term {
    /// Returns whether this term has that number and has not expired.
    fn is_active(&self, number: u64) -> bool {
        self.number == number && self.expired_at.is_none()
    }
}

/// A failover group whose processes are killed when its term expires.
struct BoundGroup {
    name: Vec<u8>,
    term: u64,
    /// The group's `cgroup.kill` and `cgroup.events` files, or `None` without cgroups.
    files: Option<(File, File)>,
    /// The netlink messages as the daemon encoded them. `messages` holds them ready to send.
    encoded: Vec<u8>,
    messages: Vec<netlink::Message>,
}

/// Whether the lease allows a process to start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseState {
    /// The process is not in a bound group.
    Unbound,
    /// The group's term is active and armed.
    Valid,
    /// The group's term has expired or has not been armed yet.
    Invalid,
}

impl Lease {
    /// Returns when the lease expires, in nanoseconds on the boot clock. `None` unless a term is
    /// active and armed.
    fn deadline(&self) -> Option<u64> {
        self.term.filter(|term| term.expired_at.is_none())?.deadline
    }

    /// Returns the lease state for the table entry with this name.
    pub fn state_for(&self, name: &[u8]) -> LeaseState {
        let Some(group) = self.groups.iter().find(|group| group.contains(name)) else {
            return LeaseState::Unbound;
        };
        let is_valid =
            self.term.is_some_and(|term| term.is_active(group.term) && term.deadline.is_some());
        if is_valid { LeaseState::Valid } else { LeaseState::Invalid }
    }

    /// Returns the lease status to report to the daemon, or `None` if no term has ever begun.
    pub fn status(&self) -> Option<Standing> {
        let term = self.term?;
        let watchdog = if self.watchdog.is_some() { renewals::WATCHDOG } else { 0 };
        Some(Standing {
            term: term.number,
            fired: term.expired_at.map_or(0, |at| (at / MILLISECOND).max(1)),
            deadline: term.deadline.map_or(0, |at| at / MILLISECOND),
            armed: term.armed,
            refused: self.refused.0,
            errno: self.refused.1,
            late: self.kill_latency / 1000,
            means: self.real_time.bits() | watchdog | renewals::LENGTHENS,
            ahead: (self.clock_jump / MILLISECOND).min(renewals::AHEAD.into()) as u32,
        })
    }

    /// Returns the name and term of the bound group at index `n`.
    pub fn bound_group(&self, n: usize) -> Option<(&[u8], u64)> {
        self.groups.get(n).map(|group| (group.name.as_slice(), group.term))
    }

    /// Sends the groups' netlink messages of one kind. `left` is the time until the deadline, in
    /// nanoseconds.
    fn send_netlink(&mut self, when: When, left: u64) {
        self.refused = (0, 0);
        // Whole seconds are too coarse for a short lease time. If a renewal were skipped because
        // less than a second is left, a node whose heartbeats are merely slow would lose
        // its address.
        let is_short = self.term.as_ref().is_some_and(|term| term.hold < SHORT_HOLD);
        let min_seconds = u64::from(is_short && left > 0);
        // A group from an earlier term may still be bound while its processes die. Its addresses
        // must not be renewed.
        let current = self.term.map(|term| term.number);
        for group in
            self.groups.iter_mut().filter(|group| when == When::End || Some(group.term) == current)
        {
            for message in group.messages.iter_mut().filter(|message| message.when == when) {
                if let Err(errno) = self.sockets.send(message, left, min_seconds) {
                    let (count, first_errno) = &mut self.refused;
                    if *count == 0 {
                        *first_errno = errno;
                    }
                    *count += 1;
                }
            }
        }
    }

    /// Kills the cgroup of every bound group. Returns false if a group has no cgroup or the write
    /// failed.
    fn kill_cgroups(&mut self) -> bool {
        let mut all = true;
        for group in &mut self.groups {
            all &= group.files.as_mut().is_some_and(|(kill, _)| kill.write_all(b"1").is_ok());
        }
        all
    }

    /// Runs the expiry code once on a dummy group, so that its pages are in memory when it has to
    /// be fast.
    fn warm_up(&mut self) {
        let Ok(null) = File::options().read(true).write(true).open("/dev/null") else { return };
        let Ok(events) = null.try_clone() else { return };
        let files = Some((null, events));
        let groups = vec![BoundGroup {
            name: Vec::new(),
            term: 0,
            files,
            encoded: Vec::new(),
            messages: Vec::new(),
        }];
        let groups = std::mem::replace(&mut self.groups, groups);
        self.kill_cgroups();
        self.send_netlink(When::End, 0);
        self.groups = groups;
    }

    /// Releases the locked memory, the real-time priority and the watchdog, which are needed only
    /// while a group is bound.
    fn release_resources(&mut self) {
        self.real_time.release();
        // A watchdog that cannot be disabled is kept and fed while the keeper runs. That is safe,
        // because no group is running.
        if let Some(watchdog) = self.watchdog.take_if(|watchdog| !watchdog.is_nowayout()) {
            watchdog.close();
        }
    }
}

impl BoundGroup {
    /// Returns whether the table entry with this name belongs to the group.
    fn contains(&self, name: &[u8]) -> bool {
        let rest = name.strip_prefix(self.name.as_slice());
        rest.is_some_and(|rest| matches!(rest.first(), None | Some(&(b'/' | HELPER))))
    }
}

// ---- requests ----

impl Keeper {
    /// Handles [`crate::wire::Order::Begin`]. Fails if the request is invalid.
    pub fn begin_term(&mut self, number: u64, hold: u64) -> Result<(), ()> {
        if !(1..=MAX_HOLD).contains(&hold)
            || number == 0
            || matches!(self.daemon.state, DaemonState::HostProgram)
        {
            return Err(());
        }

        self.lease.changed = true;
        if let Some(term) = &mut self.lease.term
            && term.is_active(number)
        {
            term.hold = hold * MILLISECOND;
            self.set_jump_window(hold * MILLISECOND);
            return Ok(());
        }
        if self.lease.term.is_some_and(|term| number <= term.number) {
            return Ok(());
        }

        if self.lease.term.is_some_and(|term| term.expired_at.is_none()) {
            self.expire_lease();
        }
        self.watch_clocks()?;
        self.lease.real_time.acquire();
        self.lease.warm_up();

        let hold = hold * MILLISECOND;
        self.set_jump_window(hold);
        self.lease.clock_jump = 0;
        self.lease.term = Some(Term {
            number,
            hold,
            deadline: None,
            armed: 0,
            shortened_by: 0,
            expired_at: None,
        });
        Ok(())
    }

    fn set_jump_window(&mut self, hold: u64) {
        if let Some(clocks) = &mut self.lease.clocks {
            clocks.set_jump_window(hold);
        }
    }

    fn watch_clocks(&mut self) -> Result<(), ()> {
        if self.lease.clocks.is_none() {
            let clocks = Clocks::new().map_err(|e| {
                log_line(&format!(
                    "cannot guarantee that failover groups are killed when the lease expires: {e}"
                ))
            })?;
            for fd in clocks.fds() {
                self.epoll.add(fd, libc::EPOLLIN, LEASE_EVENT).map_err(drop)?;
            }
            self.lease.clocks = Some(clocks);
        }
        Ok(())
    }

    /// Handles [`crate::wire::Order::Bind`]. Fails if too many groups are bound.
    pub fn bind_group(
        &mut self,
        name: &[u8],
        term: u64,
        files: Option<(OwnedFd, OwnedFd)>,
        messages: &[u8],
    ) -> Result<(), ()> {
        self.lease.changed = true;
        let Some(active) = self.lease.term.filter(|latest| latest.is_active(term)) else {
            return Ok(());
        };

        let known = self.lease.groups.iter().position(|group| group.name == name);
        if known.is_none() && self.lease.groups.len() >= renewals::GROUPS {
            return Err(());
        }

        let files = files.map(|(kill, events)| (File::from(kill), File::from(events)));
        let group = BoundGroup {
            name: name.to_vec(),
            term,
            files,
            encoded: messages.to_vec(),
            messages: renewals::read(messages)
                .flatten()
                .map(|ready| self.lease.sockets.prepare(&ready))
                .collect(),
        };
        match known {
            Some(at) => self.lease.groups[at] = group,
            None => self.lease.groups.push(group),
        }

        self.lease.real_time.acquire();
        if let Some(deadline) = active.deadline {
            self.lease.send_netlink(When::Arm, deadline.saturating_sub(clocks::boot()));
        }
        Ok(())
    }

    /// Handles [`crate::wire::Order::Arm`], which sets the lease deadline.
    pub fn arm_lease(&mut self, number: u64, arming: u64, deadline: u64) {
        self.lease.changed = true;
        let Some(term) = self.lease.term.filter(|term| term.is_active(number)) else {
            return;
        };
        let now = clocks::boot();
        let Some(clocks) = &mut self.lease.clocks else { return };
        let wanted = deadline.saturating_mul(MILLISECOND);
        let deadline = clocks.corrected(wanted, term.hold);
        if deadline <= now || deadline > now + term.hold {
            return;
        }
        clocks.set_deadline(deadline);
        let shortened_by = wanted - deadline;
        self.lease.term =
            Some(Term { deadline: Some(deadline), armed: arming, shortened_by, ..term });
        self.lease.send_netlink(When::Arm, deadline.saturating_sub(clocks::boot()));
    }

    /// Handles [`crate::wire::Order::Unbind`].
    pub fn unbind_group(&mut self, name: &[u8]) {
        self.lease.changed = true;
        self.lease.groups.retain(|group| group.name != name);
        if self.lease.groups.is_empty() {
            self.lease.release_resources();
        }
    }

    /// Handles [`crate::wire::Order::EndTerm`].
    pub fn end_term(&mut self, number: u64) {
        self.lease.changed = true;
        if self.lease.term.is_some_and(|term| term.is_active(number)) {
            self.expire_lease();
        }
    }

    /// Handles [`crate::wire::Order::Watchdog`]. Fails if the timeout is invalid.
    pub fn attach_watchdog(&mut self, device: OwnedFd, timeout: u32) -> Result<(), ()> {
        self.lease.changed = true;
        let watchdog = Watchdog::new(device, timeout, Path::new(watchdog::SYSFS)).ok_or(())?;
        if let Some(former) = self.lease.watchdog.replace(watchdog) {
            former.close();
        }
        Ok(())
    }
}

// ---- expiry ----

impl Keeper {
    /// Expires the lease if its deadline has passed, taking wall clock jumps into account. Runs
    /// first at every wake-up, and before every message and every start.
    pub fn enforce_lease(&mut self) {
        let Some(deadline) = self.lease.deadline() else { return };
        let Some(clocks) = &mut self.lease.clocks else { return };
        let (now, jump) = clocks.read();
        let corrected = deadline.saturating_sub(jump);
        let total_jump = jump + self.lease.term.map_or(0, |term| term.shortened_by);
        if now >= corrected {
            // Blame the clock jumps only if the deadline would not have passed without them.
            self.lease.clock_jump = if now < corrected + total_jump { total_jump } else { 0 };
            self.expire_lease();
        } else if jump > 0 {
            clocks.set_deadline(corrected);
            if let Some(term) = &mut self.lease.term {
                term.deadline = Some(corrected);
                term.shortened_by = total_jump;
            }
            self.lease.send_netlink(When::Arm, corrected - now);
            self.lease.changed = true;
        }
    }

    /// Clears the timerfds after one has fired. [`Keeper::enforce_lease`] has already acted on the
    /// time.
    pub fn clear_lease_timers(&mut self) {
        if let Some(clocks) = &self.lease.clocks {
            clocks.clear_timers();
        }
    }

    /// Returns when the watchdog is next due to be fed, in the nanoseconds of `sys::now`.
    pub fn watchdog_due(&self) -> Option<u64> {
        self.lease.watchdog.as_ref().map(Watchdog::due)
    }

    /// Feeds the watchdog, unless a process may be running without a valid lease.
    pub fn feed_watchdog_if_safe(&mut self, now: u64) {
        let safe = self.lease.deadline().is_some() || self.all_groups_empty();
        if let Some(watchdog) = &mut self.lease.watchdog {
            watchdog.feed_if_due(safe, now);
        }
    }

    /// Returns whether no process of any bound group is left.
    fn all_groups_empty(&self) -> bool {
        self.lease.groups.iter().all(|group| match &group.files {
            Some((_, events)) => is_empty(events),
            None => !self
                .table
                .iter()
                .any(|(_, entry)| entry.is_alive() && group.contains(entry.name())),
        })
    }

    /// Ends the term: kills all bound groups and sends their expiry messages.
    fn expire_lease(&mut self) {
        // Signal the main processes directly first. Writing to a cgroup file takes a lock that
        // other programs can hold for tens of milliseconds while they move processes.
        self.kill_entries();
        let has_killed_all = self.lease.kill_cgroups();
        let killed_at = clocks::boot();
        self.lease.kill_latency =
            self.lease.deadline().map_or(0, |deadline| killed_at.saturating_sub(deadline));
        self.lease.send_netlink(When::End, 0);
        let at = clocks::boot();
        if let Some(term) = &mut self.lease.term {
            term.expired_at = Some(at);
        }
        // The remaining steps are not urgent.
        if !has_killed_all {
            self.kill_marked();
        }
        let lease = &self.lease;
        let has_no_lease = |slot: u32| {
            self.table.get(slot).is_some_and(|e| lease.state_for(e.name()) == LeaseState::Invalid)
        };
        let waiting: Vec<u32> =
            self.start_queue.iter().map(|w| w.slot).filter(|&slot| has_no_lease(slot)).collect();
        for slot in waiting {
            self.cancel_start(slot);
        }
        self.lease.changed = true;
        if !self.lease.groups.is_empty() {
            log_line("the lease has expired: killing the failover groups");
        }
    }

    /// Kills every table entry of every bound group, along with its process group. Does not depend
    /// on cgroups.
    fn kill_entries(&self) {
        for (_, entry) in self.table.iter().filter(|(_, entry)| entry.is_alive()) {
            if self.lease.groups.iter().any(|group| group.contains(entry.name())) {
                entry.signal(libc::SIGKILL, true);
                entry.signal(libc::SIGKILL, false);
            }
        }
    }

    /// Kills the remaining processes of groups that have no cgroup. A process that has left its
    /// process group is found by its session, its ancestors or its environment marker.
    fn kill_marked(&self) {
        let marks = self.lease.groups.iter().filter(|group| group.files.is_none());
        let marks: Vec<Vec<u8>> =
            marks.map(|group| [MARK.as_bytes(), b"=", &group.name, b"/"].concat()).collect();
        if marks.is_empty() {
            return;
        }
        let bound =
            |name: &[u8]| self.lease.groups.iter().any(|g| g.files.is_none() && g.contains(name));
        // These processes were just killed but are not reaped yet, so their PIDs cannot have been
        // reused.
        let mains = self.table.iter().filter(|(_, entry)| entry.is_alive() && bound(entry.name()));
        let leaders: Vec<i32> = mains.map(|(_, entry)| entry.pid).filter(|pid| *pid > 1).collect();
        for _ in 0..MAX_SCANS {
            let marked = process_tree(&leaders, &marks);
            if marked.is_empty() {
                return;
            }
            for pid in marked {
                crate::sys::kill(pid, libc::SIGKILL, false);
            }
        }
    }

    /// Disables the watchdog when the keeper exits, provided that all bound groups are empty.
    pub fn close_lease(&mut self) {
        if self.all_groups_empty() {
            self.lease.release_resources();
            if let Some(watchdog) = self.lease.watchdog.take() {
                let left = watchdog.timeout();
                log_line(&format!(
                    "the watchdog cannot be stopped (nowayout): it resets this host in {left} s unless another program feeds it"
                ));
                watchdog.close();
            }
        }
    }
}

/// Returns whether `cgroup.events` shows no live processes. A cgroup that was removed counts as
/// empty.
fn is_empty(events: &File) -> bool {
    let mut text = [0u8; 128];
    // SAFETY: writes into `text`.
    let n = unsafe { libc::pread(events.as_raw_fd(), text.as_mut_ptr().cast(), text.len(), 0) };
    let text = text.get(..usize::try_from(n).unwrap_or(0)).unwrap_or_default();
    !text.windows(11).any(|piece| piece == b"populated 1")
}

// ---- handover in an upgrade ----

/// One part of the lease state that is handed to the new binary. The term comes first, then the
/// groups, then the watchdog.
pub(crate) enum HandoverItem<'a> {
    /// The term's number, lease time, deadline, last `Arm` number and expiry time.
    Term([u64; 5]),
    /// A group's name, term and cgroup files.
    Group(&'a [u8], u64, Option<[RawFd; 2]>),
    /// The netlink messages of the preceding group.
    Messages(&'a [u8]),
    /// The watchdog device and its timeout.
    Watchdog(RawFd, u32),
}

impl Lease {
    /// Passes the lease state to `put`, item by item. First releases the locked memory and the
    /// real-time priority, which the new binary acquires for itself.
    pub fn hand_over(&mut self, mut put: impl FnMut(HandoverItem)) {
        self.real_time.release();
        let Some(term) = self.term else { return };
        let of = |at: Option<u64>| at.unwrap_or(0);
        put(HandoverItem::Term([
            term.number,
            term.hold,
            of(term.deadline),
            term.armed,
            of(term.expired_at),
        ]));
        for group in &self.groups {
            let files =
                group.files.as_ref().map(|(kill, events)| [kill.as_raw_fd(), events.as_raw_fd()]);
            put(HandoverItem::Group(&group.name, group.term, files));
            put(HandoverItem::Messages(&group.encoded));
        }
        if let Some(watchdog) = &self.watchdog {
            put(HandoverItem::Watchdog(watchdog.fd(), watchdog.timeout()));
        }
    }

    /// Undoes [`Lease::hand_over`] after the exec has failed.
    pub fn cancel_handover(&mut self) {
        if !self.groups.is_empty() {
            self.real_time.acquire();
        }
    }
}

/// The lease state received from the previous binary.
#[derive(Default)]
pub(crate) struct LeaseHandover {
    /// The values of [`HandoverItem::Term`].
    pub term: Option<[u64; 5]>,
    /// The bound groups.
    pub groups: Vec<GroupHandover>,
    /// The watchdog device and its timeout.
    pub watchdog: Option<(OwnedFd, u32)>,
}

/// A bound group received from the previous binary.
pub(crate) struct GroupHandover {
    pub name: Vec<u8>,
    pub term: u64,
    pub files: Vec<OwnedFd>,
    pub messages: Vec<u8>,
}

impl LeaseHandover {
    /// Returns all descriptors that were handed over.
    pub fn descriptors(&mut self) -> impl Iterator<Item = &mut OwnedFd> {
        let groups = self.groups.iter_mut().flat_map(|group| &mut group.files);
        groups.chain(self.watchdog.as_mut().map(|(fd, _)| fd))
    }
}

impl Keeper {
    /// Restores the lease after an upgrade, and checks the deadline immediately.
    pub fn restore_lease(&mut self, handed: LeaseHandover) {
        let Some([number, hold, deadline, armed, fired]) = handed.term else { return };
        let some = |at: u64| Some(at).filter(|&at| at > 0);
        let term = Term {
            number,
            hold,
            deadline: some(deadline),
            armed,
            shortened_by: 0,
            expired_at: some(fired),
        };
        self.lease.term = Some(term);

        for GroupHandover { name, term, files, messages } in handed.groups {
            let mut files = files.into_iter().map(File::from);
            let files = files.next().zip(files.next());
            let kept = renewals::read(&messages)
                .flatten()
                .map(|ready| self.lease.sockets.prepare(&ready))
                .collect();
            self.lease.groups.push(BoundGroup {
                name,
                term,
                files,
                encoded: messages,
                messages: kept,
            });
        }
        if let Some((device, timeout)) = handed.watchdog {
            self.lease.watchdog = Watchdog::new(device, timeout, Path::new(watchdog::SYSFS));
        }

        if self.watch_clocks().is_err() {
            // Without timers the deadline cannot be enforced, so expire the lease now.
            return self.expire_lease();
        }
        self.set_jump_window(hold);
        if let (Some(deadline), Some(clocks)) = (self.lease.deadline(), &mut self.lease.clocks) {
            clocks.set_deadline(deadline);
        }

        if !self.lease.groups.is_empty() {
            self.lease.real_time.acquire();
            self.lease.warm_up();
        }
        self.enforce_lease();
    }
}
