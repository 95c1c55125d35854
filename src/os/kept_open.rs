//! Control groups that are kept open: their services are started again without a walk through the file system, which after a
//! quiet hour is a tenth of a restart. They are those of the first services that run, and of those that crash later.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use nix::fcntl::{FcntlArg, OFlag, fcntl, openat};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::stat::Mode;

/// So many at once: the one that was opened first makes room. Each has two descriptors.
const MOST: usize = 128;

static ALL: Mutex<VecDeque<Arc<KeptOpen>>> = Mutex::new(VecDeque::new());

#[derive(Debug)]
pub(super) struct KeptOpen {
    /// The directory.
    pub directory: Arc<OwnedFd>,
    /// Its `cgroup.events`.
    pub events: File,
}

impl KeptOpen {
    /// Keeps a group open until others need the room, if there are descriptors to spare. `None`: it is no more.
    pub fn keep(directory: OwnedFd) -> Option<Arc<KeptOpen>> {
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
        let events = File::from(openat(&directory, "cgroup.events", flags, Mode::empty()).ok()?);
        let most = most(&events);
        let group = Arc::new(KeptOpen { directory: Arc::new(directory), events });
        let mut all = all();
        while !all.is_empty() && all.len() >= most {
            all.pop_front();
        }
        if most > 0 {
            all.push_back(group.clone());
        }
        Some(group)
    }

    /// Whether another one is likely to be kept beside all that are.
    pub fn has_room() -> bool {
        all().len() < allowed(limit())
    }

    /// Nobody will be started there any more.
    pub fn close(group: &Weak<KeptOpen>) {
        if group.strong_count() > 0 {
            all().retain(|open| Arc::as_ptr(open) != group.as_ptr());
        }
    }
}

fn all() -> MutexGuard<'static, VecDeque<Arc<KeptOpen>>> {
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How many this process can have open without missing the descriptors: none when they run out.
fn most(file: &File) -> usize {
    let limit = limit();
    let Ok(late) = i32::try_from(limit / 4 * 3) else { return MOST };
    // The kernel gives the lowest number that is free.
    let Ok(copy) = fcntl(file, FcntlArg::F_DUPFD_CLOEXEC(late)) else { return 0 };
    // SAFETY: a new descriptor that nobody else knows.
    drop(unsafe { OwnedFd::from_raw_fd(copy) });
    if copy == late { allowed(limit) } else { 0 }
}

/// They have a sixteenth of all descriptors at most.
fn allowed(limit: u64) -> usize {
    usize::try_from(limit / 32).map_or(MOST, |few| few.min(MOST))
}

fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft)
}
