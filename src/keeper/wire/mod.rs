//! The protocol between the keeper and the daemon.
//!
//! A `SOCK_SEQPACKET` pair carries messages of at most [`MESSAGE`] bytes. A message starts with an
//! eight-byte header whose first byte is the [`VERSION`]. Records follow, each padded to a multiple
//! of eight bytes:
//!
//! ```text
//! u16 length  u8 kind  u8 descriptors  u32 slot  u64 generation  payload, zero padding
//! ```
//!
//! Numbers are in native byte order, because both ends run the same binary. Descriptors are
//! attached to the message in the order of its records. A *slot* is an index into the keeper's
//! process table. The daemon chooses it, and the name stored in the slot identifies the service.
//!
//! The daemon sends requests ([`Order`]). The keeper sends [`Report`]s, which describe the *current
//! state* of a slot instead of events. Merging or repeating reports is therefore harmless, and the
//! keeper needs no queue.

/// The protocol version, which is the first byte of every message.
pub const VERSION: u8 = 1;
/// The maximum size of a message in bytes.
pub const MESSAGE: usize = 64 << 10;
/// The maximum number of descriptors in one message.
pub const DESCRIPTORS: usize = 64;
/// The maximum number of descriptors that a process can inherit besides stdin, stdout and stderr.
pub const EXTRAS: usize = 16;
/// The maximum length of a name in bytes.
pub const NAME: usize = 255;
/// The byte that separates a service's name from the number of one of its helper processes.
pub const HELPER: u8 = 0x1f;
/// Helpers with this number or a higher one are hooks, which the next daemon continues to wait for.
pub const FIRST_HOOK: u32 = 1 << 31;
/// The environment variable that marks the processes of a generation when there are no cgroups. Its
/// value is `path#generation`.
pub const MARK: &str = "WOODWARD_CHILD";
/// The maximum size in bytes of an image that is sent inside a message.
pub const IMAGE: usize = 32 << 10;
/// The number of slots in the keeper's process table.
pub const SLOTS: usize = 16 << 10;
/// The maximum number of descriptors that the keeper holds for the daemon.
pub const MAX_HELD: usize = 4 << 10;
/// The maximum number of log pipes that the keeper holds.
pub const LOGS: usize = 16 << 10;
/// The errno reported for the cgroup step if the process was killed in its cgroup before it ran its
/// first instruction.
pub const KILLED_ON_ENTRY: i32 = libc::EOWNERDEAD;

const HEADER_SIZE: usize = 16;

pub mod lease;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use read::Records;
pub use write::Message;

/// A request from the daemon to the keeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order<'a> {
    /// Defines what a slot executes, replacing an earlier definition with the same name. The slot
    /// must not be in use under another name.
    ///
    /// Descriptors: the [image](crate::image) file, then the output if `output` is set.
    Define {
        /// The slot in the keeper's table.
        slot: u32,
        /// The path of the service.
        name: &'a [u8],
        /// The length of the image in bytes.
        image: u32,
        /// Whether a descriptor for stdout and stderr is attached. Otherwise both go to
        /// `/dev/null`.
        output: bool,
    },
    /// Like [`Order::Define`], but for a single start and with the image inside the message. No
    /// file is needed, and the keeper stores no image while the service runs, which matters
    /// with thousands of services.
    ///
    /// Descriptor: the output if `output` is set.
    DefineOnce {
        /// The slot in the keeper's table.
        slot: u32,
        /// The path of the service.
        name: &'a [u8],
        /// The [image](crate::image), of at most [`IMAGE`] bytes.
        image: &'a [u8],
        /// Whether a descriptor for stdout and stderr is attached.
        output: bool,
    },
    /// Closes the descriptors of a slot's definition after a start, so that thousands of services
    /// need few descriptors. The slot must be defined again before its next start.
    Undefine {
        /// The slot in the keeper's table.
        slot: u32,
    },
    /// Starts the process of a slot. Refused if the slot is running, has an unacknowledged exit, or
    /// has already seen this or a newer generation.
    ///
    /// Descriptors: the cgroup directory if `cgroup` is set, then one for each target.
    Spawn {
        /// The slot in the keeper's table.
        slot: u32,
        /// The generation number of this start.
        generation: u64,
        /// Whether a cgroup directory is attached.
        cgroup: bool,
        /// The numbers that the other attached descriptors get in the child.
        targets: Targets,
        /// Extra `NAME=value` strings, each NUL-terminated, which are placed before the image's
        /// environment.
        additions: &'a [u8],
    },
    /// Sends a signal to the process of a slot. Ignored if the generation does not match.
    Signal {
        /// The slot in the keeper's table.
        slot: u32,
        /// The generation to signal.
        generation: u64,
        /// The signal number.
        signal: u8,
        /// Whether to signal the whole process group.
        group: bool,
    },
    /// Makes another process the main process of this generation (`MAINPID=` in sd_notify), even if
    /// the previous one has just exited. Refused if the process does not exist.
    Follow {
        /// The slot in the keeper's table.
        slot: u32,
        /// The generation whose main process changes.
        generation: u64,
        /// The PID of the new main process.
        pid: i32,
    },
    /// Acknowledges that the daemon has recorded the exit or the failed start of this generation.
    Ack {
        /// The slot in the keeper's table.
        slot: u32,
        /// The generation that has ended.
        generation: u64,
    },
    /// Frees a slot. Ignored unless the slot is idle.
    Forget {
        /// The slot in the keeper's table.
        slot: u32,
    },
    /// Lets the keeper kill all services at once. Descriptor: the `cgroup.kill` file of the cgroup
    /// that contains them all.
    Cgroup,
    /// Registers a log pipe. Descriptors: its FIFO and its segment file.
    Log {
        /// The index of the log pipe. Each daemon chooses its own indexes.
        slot: u32,
    },
    /// Unregisters a log pipe.
    DropLog {
        /// The index of the log pipe.
        slot: u32,
    },
    /// Announces that the daemon has registered all its log pipes and reads them from now on.
    Logs,
    /// Answers a [`Report::Ping`].
    Pong,
    /// Forwards an sd_notify message to the service manager that started the keeper.
    Notify {
        /// The message.
        text: &'a [u8],
    },
    /// Stores the attached descriptor under a name until [`Order::Drop`], even across daemon
    /// restarts.
    Put {
        /// The name, which the daemon chooses.
        name: &'a [u8],
    },
    /// Closes a stored descriptor.
    Drop {
        /// The name that was given in [`Order::Put`].
        name: &'a [u8],
    },
    /// Makes the keeper execute a new binary once the daemon has exited. Descriptor: the binary.
    Replace,
    /// Begins a new lease term, ending the active one first. Refused unless the number is higher
    /// than all earlier ones. With the number of the active term, this only changes that term's
    /// lease time.
    Begin {
        /// The number of the term.
        term: u64,
        /// The lease time: how far in the future a deadline may be, in milliseconds.
        hold: u64,
    },
    /// Binds a failover group to a term, so that its processes are killed when the term ends.
    ///
    /// Descriptors, if `cgroup` is set: the group's `cgroup.kill` and `cgroup.events` files.
    Bind {
        /// The group's name, which is the first component of its slots' names.
        group: &'a [u8],
        /// The number of the term. The request is refused unless that term is active.
        term: u64,
        /// Whether the cgroup files are attached.
        cgroup: bool,
        /// The netlink messages that the keeper sends on renewal and on expiry. See
        /// [`lease::read`].
        messages: &'a [u8],
    },
    /// Sets the lease deadline. Refused if the term is not active, or if the deadline has passed or
    /// is more than the lease time away.
    Arm {
        /// The number of the term.
        term: u64,
        /// A sequence number that is echoed in [`Report::Lease`].
        number: u64,
        /// The deadline, in milliseconds of `CLOCK_BOOTTIME`.
        deadline: u64,
    },
    /// Forgets a failover group that no longer has any processes.
    Unbind {
        /// The name of the group.
        group: &'a [u8],
    },
    /// Ends a term immediately, regardless of its deadline.
    EndTerm {
        /// The number of the term.
        term: u64,
    },
    /// Passes a watchdog device as a descriptor. The keeper feeds it while the lease is valid or no
    /// bound group has processes.
    Watchdog {
        /// The number of seconds without a feed after which the device resets the machine.
        timeout: u32,
    },
    /// Announces when the daemon next has to act. The keeper pings the daemon after that time,
    /// unless another deadline has replaced it.
    Deadline {
        /// The time until then in milliseconds, or 0 if the daemon has nothing scheduled.
        milliseconds: u64,
    },
    /// Tells the keeper not to signal the processes that remain when it exits.
    SpareLeftovers,
    /// Reports that the daemon has finished its start. A host program must not send it, because
    /// its keeper may be of an earlier release.
    TakenOver,
    /// Reports that all trees have ended. A host program must not send it either.
    Finishing,
    /// Makes the keeper exit once the daemon has exited.
    Exit {
        /// The keeper's exit code.
        code: u8,
    },
}

/// The numbers that extra descriptors get in the child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    count: usize,
    numbers: [u32; EXTRAS],
}

impl Targets {
    /// Returns `None` if there are too many numbers, or if one is a standard descriptor or
    /// unreasonably high.
    pub fn new(numbers: &[u32]) -> Option<Targets> {
        if numbers.len() > EXTRAS || numbers.iter().any(|&n| !(3..=1 << 16).contains(&n)) {
            return None;
        }
        let mut targets = Targets { count: numbers.len(), ..Targets::default() };
        targets.numbers[..numbers.len()].copy_from_slice(numbers);
        Some(targets)
    }

    /// Returns the descriptor numbers.
    pub fn as_slice(&self) -> &[u32] {
        &self.numbers[..self.count]
    }
}

/// A message from the keeper to the daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report<'a> {
    /// The first report of the snapshot. Descriptor: the shared [page](crate::drain::Turn) that
    /// records which process reads the log pipes.
    Hello {
        /// The keeper's PID. If the keeper is a thread, this is the PID of its host program.
        pid: u32,
    },
    /// The current state of a slot.
    Entry {
        /// The slot in the keeper's table.
        slot: u32,
        /// The current generation, or the most recent one if the slot is idle.
        generation: u64,
        /// The state of the slot.
        state: State,
        /// The PID, or 0 if there is no process.
        pid: i32,
        /// The name of the slot. It is sent only in the snapshot, and is empty afterwards.
        name: &'a [u8],
    },
    /// Returns a stored descriptor to the daemon, as part of the snapshot.
    HeldDescriptors {
        /// The name that was given in [`Order::Put`].
        name: &'a [u8],
    },
    /// Marks the end of the snapshot.
    End,
    /// An [`Order::Spawn`] or an [`Order::Follow`] was refused. The slot's current state is
    /// reported next.
    Refused {
        /// The slot in the keeper's table.
        slot: u32,
        /// The generation in the refused request.
        generation: u64,
    },
    /// The keeper has reaped children that are not in its table.
    Orphans {
        /// The total number so far.
        count: u64,
    },
    /// The keeper has received a signal. SIGKILL stands for a repeated request to stop.
    Signalled {
        /// The signal number.
        signal: u8,
    },
    /// Requests an [`Order::Pong`].
    Ping,
    /// The reader of the log pipes has changed, so the daemon must check the shared page.
    Logs,
    /// The status of the lease. It is sent in the snapshot, after every lease request whether
    /// accepted or refused, and when the deadline passes.
    Lease(lease::Standing),
    /// A failover group that is bound to a term, as part of the snapshot.
    Bound {
        /// The name of the group.
        group: &'a [u8],
        /// The term that the group is bound to.
        term: u64,
    },
}

/// The state of a slot, as it is reported to the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The slot is defined, with nothing running and nothing to acknowledge.
    Idle,
    /// The start is queued, or the process has not executed its program yet.
    Starting,
    /// The process has executed its program.
    Running,
    /// The process was reaped, and the daemon has not acknowledged that.
    Ended(Status),
    /// The start failed before the exec, and the daemon has not acknowledged that.
    Failed {
        /// The number of the [`crate::image::Step`] that failed.
        step: u8,
        /// The error of that step.
        errno: i32,
    },
}

/// The exit status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by this signal.
    Signal(i32),
    /// The status is not available, because something else reaped the process.
    Unknown,
}

/// The error for a message that cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;
