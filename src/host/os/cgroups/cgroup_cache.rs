//! A cache of open cgroup descriptors, so that a restart needs no path lookup. After an idle hour,
//! that lookup takes a tenth of the restart time.
//!
//! The cache holds the cgroups of the first services that start, and of those that crash later.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use nix::fcntl::{OFlag, openat};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::stat::Mode;
use woodward_model::util::sync::Locked;

/// The maximum number of cached cgroups. The oldest is evicted first. Each one uses two
/// descriptors.
const MAX_CACHED: usize = 128;

static CACHE: Mutex<VecDeque<Arc<CachedCgroup>>> = Mutex::new(VecDeque::new());

#[derive(Debug)]
pub(in crate::os) struct CachedCgroup {
    /// The cgroup's directory.
    pub directory: Arc<OwnedFd>,
    /// The cgroup's `cgroup.events` file.
    pub events: File,
}

impl CachedCgroup {
    /// Opens a cgroup's `cgroup.events`, and caches both descriptors if there are enough to spare.
    /// Returns `None` if the cgroup has been removed.
    pub fn insert(directory: OwnedFd) -> Option<Arc<CachedCgroup>> {
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
        let events = File::from(openat(&directory, "cgroup.events", flags, Mode::empty()).ok()?);
        let most = current_capacity();
        let group = Arc::new(CachedCgroup { directory: Arc::new(directory), events });
        let mut all = lock_cache();
        while !all.is_empty() && all.len() >= most {
            all.pop_front();
        }
        if most > 0 {
            all.push_back(group.clone());
        }
        Some(group)
    }

    /// Returns whether another cgroup is likely to fit without an eviction.
    pub fn has_room() -> bool {
        lock_cache().len() < capacity_for(descriptor_limit())
    }

    /// Evicts a cgroup that will not be used again.
    pub fn evict(group: &Weak<CachedCgroup>) {
        if group.strong_count() > 0 {
            lock_cache().retain(|open| Arc::as_ptr(open) != group.as_ptr());
        }
    }
}

fn lock_cache() -> MutexGuard<'static, VecDeque<Arc<CachedCgroup>>> {
    CACHE.locked()
}

/// Returns how many cgroups may be cached now. That is zero when the process is running out of
/// descriptors.
fn current_capacity() -> usize {
    let limit = descriptor_limit();
    let Ok(late) = i32::try_from(limit / 4 * 3) else { return MAX_CACHED };

    // The kernel assigns the lowest free number, so this tests whether three quarters of the
    // descriptors are in use. Creating a descriptor there instead would enlarge the kernel's
    // table by megabytes.
    // SAFETY: the call only queries the descriptor's flags.
    let is_in_use = unsafe { libc::fcntl(late, libc::F_GETFD) } >= 0;
    if is_in_use { 0 } else { capacity_for(limit) }
}

/// Returns the cache size for a descriptor limit. The cache uses at most a sixteenth of all
/// descriptors.
fn capacity_for(limit: u64) -> usize {
    usize::try_from(limit / 32).map_or(MAX_CACHED, |few| few.min(MAX_CACHED))
}

fn descriptor_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft)
}
