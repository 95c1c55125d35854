//! Tunes the memory allocator of this process.

/// Configures glibc's allocator for a small footprint (mallopt(3)). Call this at startup; it
/// affects the whole process. With other C libraries it does nothing.
///
/// The keeper and the daemon run for months, mostly asleep, and only one thread allocates. So this
/// uses one arena, grows the heap in small steps, and trims it early. It also disables fastbins, so
/// that adjacent free chunks merge immediately. Merging them in bulk took 5 % of the daemon's time
/// when many services crashed.
pub fn frugal() {
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, 1),
        (libc::M_TOP_PAD, 16 << 10),
        (libc::M_TRIM_THRESHOLD, 64 << 10),
        (libc::M_MXFAST, 0),
    ] {
        // SAFETY: the call takes no pointers, and no other thread is running yet.
        unsafe { libc::mallopt(option, value) };
    }
}
