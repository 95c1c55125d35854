//! Upgrades the keeper by executing a new binary in the same process, so that its children remain
//! its children.
//!
//! 1. The daemon checks the new binary in a trial run, sends a `Replacement` request with it, and
//!    exits.
//! 2. The keeper waits until no start is in progress, and executes the binary.
//! 3. The new binary resumes from the saved table and the handover file. If the exec fails, the old
//!    keeper starts a new daemon instead.
//!
//! The *handover file* is a memfd with the state that is not in `keeper.tab`: the configuration,
//! the settings that children inherit, the lease, and the numbers of the descriptors that must stay
//! open. These are the lock, the held descriptors, and the log pipes with their segments, so that
//! no output is lost even if a service exits during the upgrade.
//!
//! Signals stay blocked, so any that arrive in between remain pending. All other descriptors are
//! reopened. For the keeper's own children, the PID is enough to do that safely.

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::sync::atomic::Ordering;

use crate::adoption::Members;
use crate::daemon::{DaemonState, SECOND, ShutdownStage};
use crate::keeper::{Keeper, SlotOwner};
use crate::lease::{self, GroupHandover, HandoverItem};
use crate::log::log_line;
use crate::start::Inherited;
use crate::{Config, first, sys};

/// The environment variable that passes the handover file's descriptor number to the new binary.
pub(crate) const HANDOVER_VARIABLE: &str = "WOODWARD_KEEPER";
/// The first bytes of the handover file.
const MAGIC: &[u8; 8] = b"woodhan2";
/// Names the format versions of the saved table and the handover file. A binary that prints the
/// same string in its trial run can take over.
pub const LANGUAGE: &str = "woodtab1 woodhand2";
/// How long the daemon has to exit, and starts in progress have to finish, before the exec.
const TIMEOUT: u64 = 5 * SECOND;
/// The polling interval for starts in progress.
const RETRY_DELAY: u64 = SECOND / 1000;

/// The state that a keeper needs in order to be replaced.
#[derive(Default)]
pub(crate) struct Replacement {
    config: HandoverRecords,
    lock: Option<File>,
    /// The binary to execute, and the deadline for the daemon to exit.
    pending: Option<(OwnedFd, u64)>,
}

impl Replacement {
    /// Returns the lock file of the state directory.
    pub fn lock(&mut self) -> Option<&mut File> {
        self.lock.as_mut()
    }
}

/// The state received from the previous binary.
pub(crate) struct Handover {
    pub inherited: Inherited,
    pub orphans: u64,
    pub held: Vec<(Vec<u8>, OwnedFd)>,
    /// The slot, pipe and segment of each log.
    pub logs: Vec<(u32, OwnedFd, OwnedFd)>,
    pub lease: lease::LeaseHandover,
}

// ---- the old binary ----

impl Keeper {
    /// Stores the configuration and the lock for a later handover.
    pub fn enable_replacement(&mut self, config: &Config, inherited: &Inherited, lock: File) {
        let mut items = HandoverRecords::default();
        for word in &config.daemon {
            items.put(Tag::Daemon, 0, word.as_bytes());
        }
        items.put(Tag::State, 0, config.state.as_os_str().as_bytes());
        if let Some(notify) = &config.notify {
            items.put(Tag::Notify, 0, notify.as_bytes());
        }
        items.put(Tag::Init, config.init.into(), b"");
        items.put(Tag::SoftFiles, inherited.files[0], b"");
        items.put(Tag::HardFiles, inherited.files[1], b"");
        items.put(Tag::Slack, inherited.slack as u64, b"");
        items.put(Tag::Blocked, first::BLOCKED.load(Ordering::Relaxed), b"");
        self.replace = Replacement { config: items, lock: Some(lock), pending: None };
    }

    /// Handles a `Replacement` request. `file` is executed once the daemon has exited.
    pub fn schedule_replacement(&mut self, file: OwnedFd, now: u64) {
        if self.replace.lock.is_some()
            && self.shutdown.stage == ShutdownStage::NotRequested
            && self.daemon.exit_code.is_none()
        {
            self.replace.pending = Some((file, now + TIMEOUT));
            // The channel of a daemon with a stuck thread stays open, so only its silence shows its
            // exit.
            self.daemon.silence = Some((now + SECOND, 0));
        }
    }

    pub fn is_being_replaced(&self) -> bool {
        self.replace.pending.is_some()
    }

    /// Returns the deadline for the daemon to exit, if a replacement is waiting for it.
    pub fn replace_due(&self) -> Option<u64> {
        let (_, until) = self.replace.pending.as_ref()?;
        let is_running = matches!(self.daemon.state, DaemonState::Alive { .. });
        (is_running && self.daemon.abandon_at.is_none()).then_some(*until)
    }

    /// Executes the new binary after the daemon has exited. Returns if the exec must wait for
    /// starts in progress, if a shutdown has begun, or if the exec fails.
    pub fn replace(&mut self, now: u64) {
        let Some((file, until)) = self.replace.pending.take() else { return };
        let busy = !self.start_queue.is_empty()
            || self.owners.iter().any(|owner| *owner != SlotOwner::Free);
        if self.shutdown.stage != ShutdownStage::NotRequested {
            return self.start_daemon(now);
        }
        if busy && now < until {
            self.replace.pending = Some((file, until));
            self.daemon.state = DaemonState::Backoff { until: now + RETRY_DELAY };
            return;
        }
        // These signals have not been forwarded to a daemon. Raise them again: they are blocked, so
        // they stay pending for the new binary.
        for signal in (1..=64).filter(|signal| self.daemon.pending_signals >> (signal - 1) & 1 == 1)
        {
            // SAFETY: the call takes no pointers.
            unsafe { libc::raise(signal) };
        }
        let error = self.execute(&file).err();
        self.lease.cancel_handover();
        let why = error.map(|e| e.to_string()).unwrap_or_default();
        log_line(&format!("cannot upgrade the keeper: {why}; the current version keeps running"));
        self.start_daemon(now);
    }

    fn execute(&mut self, file: &OwnedFd) -> std::io::Result<()> {
        let mut items = HandoverRecords(self.replace.config.0.clone());
        let mut numbers: Vec<RawFd> = Vec::new();
        let mut keep = |items: &mut HandoverRecords, tag, fd: RawFd, name: &[u8]| {
            items.put(tag, fd as u64, name);
            numbers.push(fd);
        };

        if let Some(lock) = &self.replace.lock {
            keep(&mut items, Tag::Lock, lock.as_raw_fd(), b"");
        }
        for n in 0.. {
            let Some((name, fd)) = self.held.get(n) else { break };
            keep(&mut items, Tag::HeldDescriptors, fd.as_raw_fd(), name);
        }
        for (slot, pipe, segment) in self.logs.all() {
            keep(&mut items, Tag::Pipe, pipe, &slot.to_ne_bytes());
            keep(&mut items, Tag::Segment, segment, b"");
        }

        items.put(Tag::Orphans, self.orphans.reaped, b"");
        self.lease.hand_over(|piece| match piece {
            HandoverItem::Term(words) => {
                items.put(Tag::Term, 0, words.map(u64::to_ne_bytes).as_flattened())
            }
            HandoverItem::Group(name, term, files) => {
                items.put(Tag::Group, term, name);
                for &fd in files.iter().flatten() {
                    keep(&mut items, Tag::GroupFile, fd, b"");
                }
            }
            HandoverItem::Messages(messages) => items.put(Tag::Messages, 0, messages),
            HandoverItem::Watchdog(fd, timeout) => {
                keep(&mut items, Tag::Watchdog, fd, &timeout.to_ne_bytes())
            }
        });

        // SAFETY: the name is a valid C string, and the descriptor is new.
        let memory = sys::owned(unsafe { libc::memfd_create(c"keeper".as_ptr(), 0) })?;
        let mut memory = File::from(memory);
        memory.write_all(MAGIC)?;
        memory.write_all(&items.0)?;

        let text = |text: OsString| CString::new(text.into_vec());
        let arguments = std::env::args_os().map(text).collect::<Result<Vec<_>, _>>()?;
        let handed = format!("{HANDOVER_VARIABLE}={}", memory.as_raw_fd());
        let others = std::env::vars_os().filter(|(name, _)| name != HANDOVER_VARIABLE);
        let environment = others
            .map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()))
            .chain([CString::new(handed)])
            .collect::<Result<Vec<_>, _>>()?;
        let pointers = |all: &[CString]| -> Vec<*const libc::c_char> {
            all.iter().map(|s| s.as_ptr()).chain([std::ptr::null()]).collect()
        };

        for &fd in &numbers {
            sys::close_on_exec(fd, false);
        }
        // SAFETY: the strings are NUL-terminated and the arrays are null-terminated. The process
        // has only one thread.
        unsafe {
            let (arguments, environment) = (pointers(&arguments), pointers(&environment));
            let empty = c"".as_ptr();
            let at = file.as_raw_fd();
            let (arguments, environment) = (arguments.as_ptr(), environment.as_ptr());
            libc::syscall(
                libc::SYS_execveat,
                at,
                empty,
                arguments,
                environment,
                libc::AT_EMPTY_PATH,
            );
        }

        let error = std::io::Error::last_os_error();
        for &fd in &numbers {
            sys::close_on_exec(fd, true);
        }
        Err(error)
    }
}

// ---- the new binary ----

/// Reads the configuration, the lock and the other state that the previous binary handed over.
/// Returns `None` if there is no valid handover.
pub(crate) fn read_handover(members: Members) -> Option<(Config, File, Handover)> {
    let number: RawFd = std::env::var(HANDOVER_VARIABLE).ok()?.parse().ok().filter(|n| *n > 2)?;
    // SAFETY: the call only queries the descriptor's flags.
    if unsafe { libc::fcntl(number, libc::F_GETFD) } < 0 {
        return None;
    }

    // SAFETY: the descriptor is open, and the previous binary left it for this process.
    // `ManuallyDrop` keeps it open if it turns out not to be a handover file.
    let mut memory = std::mem::ManuallyDrop::new(unsafe { File::from_raw_fd(number) });
    let mut bytes = Vec::new();
    memory.rewind().ok()?;
    memory.read_to_end(&mut bytes).ok()?;
    let items = HandoverRecords(bytes.strip_prefix(MAGIC)?.to_vec());
    drop(std::mem::ManuallyDrop::into_inner(memory));

    let program = std::env::current_exe().ok()?;
    let mut config = Config {
        daemon: Vec::new(),
        state: Default::default(),
        notify: None,
        init: false,
        members,
    };
    let mut handed = Handover {
        inherited: Inherited::default(),
        orphans: 0,
        held: Vec::new(),
        logs: Vec::new(),
        lease: lease::LeaseHandover::default(),
    };
    let mut lock = None;
    let mut pipe = None;

    for (tag, value, bytes) in items.iter() {
        // SAFETY: the previous binary left the descriptor open, and the file lists it only once.
        let fd = || unsafe { OwnedFd::from_raw_fd(value as RawFd) };
        let text = || OsString::from_vec(bytes.to_vec());
        match Tag::from_number(tag) {
            Some(Tag::Daemon) => config.daemon.push(CString::new(bytes).ok()?),
            Some(Tag::State) => config.state = text().into(),
            Some(Tag::Notify) => config.notify = text().into_string().ok(),
            Some(Tag::Init) => config.init = value != 0,
            Some(Tag::SoftFiles) => handed.inherited.files[0] = value,
            Some(Tag::HardFiles) => handed.inherited.files[1] = value,
            Some(Tag::Slack) => handed.inherited.slack = value as usize,
            Some(Tag::Blocked) => first::BLOCKED.store(value, Ordering::Relaxed),
            Some(Tag::Orphans) => handed.orphans = value,
            Some(Tag::Lock) => lock = Some(File::from(fd())),
            Some(Tag::HeldDescriptors) => handed.held.push((bytes.to_vec(), fd())),
            Some(Tag::Pipe) => {
                pipe = bytes.try_into().ok().map(|slot| (u32::from_ne_bytes(slot), fd()))
            }
            Some(Tag::Segment) => {
                if let Some((slot, pipe)) = pipe.take() {
                    handed.logs.push((slot, pipe, fd()));
                }
            }
            Some(Tag::Term) => handed.lease.term = decode_term(bytes),
            Some(Tag::Group) => handed.lease.groups.push(GroupHandover {
                name: bytes.to_vec(),
                term: value,
                files: Vec::new(),
                messages: Vec::new(),
            }),
            Some(Tag::GroupFile) => handed.lease.groups.last_mut()?.files.push(fd()),
            Some(Tag::Messages) => handed.lease.groups.last_mut()?.messages = bytes.to_vec(),
            Some(Tag::Watchdog) => {
                let timeout = bytes.try_into().map_or(0, u32::from_ne_bytes);
                handed.lease.watchdog = Some((fd(), timeout));
            }
            None => {}
        }
    }

    *config.daemon.first_mut()? = CString::new(program.into_os_string().into_vec()).ok()?;
    Some((config, lock?, handed))
}

impl Handover {
    /// Moves all descriptors to `least` or above, because the starter needs the lower numbers.
    pub fn move_above(&mut self, least: RawFd) {
        let logs = self.logs.iter_mut().flat_map(|(_, pipe, segment)| [pipe, segment]);
        let held = self.held.iter_mut().map(|(_, fd)| fd).chain(logs);
        for fd in held.chain(self.lease.descriptors()) {
            sys::move_above(fd, least);
        }
    }
}

fn decode_term(bytes: &[u8]) -> Option<[u64; 5]> {
    let (words, _) = bytes.as_chunks::<8>();
    words.iter().map(|word| u64::from_ne_bytes(*word)).collect::<Vec<_>>().try_into().ok()
}

// ---- the handover file ----

/// The records of the handover file. Each has a tag, a length, a number and bytes. Unknown tags are
/// skipped.
#[derive(Default)]
struct HandoverRecords(Vec<u8>);

#[derive(Clone, Copy)]
#[repr(u8)]
enum Tag {
    Daemon = 1,
    State,
    Notify,
    Init,
    SoftFiles,
    HardFiles,
    Slack,
    Blocked,
    Orphans,
    Lock,
    HeldDescriptors,
    Pipe,
    Segment,
    Term,
    Group,
    GroupFile,
    Messages,
    Watchdog,
}

impl Tag {
    fn from_number(number: u8) -> Option<Tag> {
        use Tag::*;
        let all = [
            Daemon,
            State,
            Notify,
            Init,
            SoftFiles,
            HardFiles,
            Slack,
            Blocked,
            Orphans,
            Lock,
            HeldDescriptors,
            Pipe,
            Segment,
            Term,
            Group,
            GroupFile,
            Messages,
            Watchdog,
        ];
        all.into_iter().find(|tag| *tag as u8 == number)
    }
}

impl HandoverRecords {
    fn put(&mut self, tag: Tag, number: u64, bytes: &[u8]) {
        self.0.push(tag as u8);
        self.0.extend_from_slice(&(bytes.len() as u32).to_ne_bytes());
        self.0.extend_from_slice(&number.to_ne_bytes());
        self.0.extend_from_slice(bytes);
    }

    fn iter(&self) -> impl Iterator<Item = (u8, u64, &[u8])> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let (&tag, after) = rest.split_first()?;
            let (length, after) = after.split_first_chunk::<4>()?;
            let (number, after) = after.split_first_chunk::<8>()?;
            let (bytes, after) = after.split_at_checked(u32::from_ne_bytes(*length) as usize)?;
            rest = after;
            Some((tag, u64::from_ne_bytes(*number), bytes))
        })
    }
}
