//! Returns unused memory to the kernel, since this process runs for months and is mostly asleep.

use std::ffi::CStr;

use crate::sys::raw;

/// Releases free heap and stack pages, and the pages that hold code and constants. Call this before
/// a long sleep.
///
/// Most of the code is needed only at startup. Pages that are needed again are mapped back in from
/// the page cache.
pub fn trim_memory() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: plain call.
        unsafe { libc::malloc_trim(0) };
    }
    release_unused_stack();
    ReadOnlySegments::find().give_back();
}

/// The address ranges of the read-only segments of this program and its libraries: code, constants
/// and unwind tables.
pub(crate) struct ReadOnlySegments(Vec<(usize, usize)>);

impl ReadOnlySegments {
    pub fn find() -> ReadOnlySegments {
        let mut ranges = Vec::new();
        // SAFETY: the callback receives the vector type that it expects, and is not called after
        // this returns.
        unsafe { libc::dl_iterate_phdr(Some(collect_segments), (&raw mut ranges).cast()) };
        ReadOnlySegments(ranges)
    }

    /// Releases the pages. They are never written, so they can be mapped back in from the page
    /// cache.
    ///
    /// This is inlined and avoids libc, because any code that runs afterwards is paged in again.
    #[inline(always)]
    pub fn give_back(&self) {
        for &(from, to) in &self.0 {
            // SAFETY: the range is a read-only file mapping of this process.
            unsafe {
                raw(libc::SYS_madvise, [from, to - from, libc::MADV_DONTNEED as usize, 0, 0])
            };
        }
    }
}

/// Collects the read-only segments of one loaded program or library. Data that the loader writes
/// and then protects (RELRO) is in a writable segment, so it is not included.
///
/// # Safety
/// Must be called by `dl_iterate_phdr`, with `ranges` pointing to a `Vec<(usize, usize)>`.
unsafe extern "C" fn collect_segments(
    object: *mut libc::dl_phdr_info,
    _: usize,
    ranges: *mut libc::c_void,
) -> libc::c_int {
    // SAFETY: the caller passes pointers that are valid during this call.
    let (object, ranges) = unsafe { (&*object, &mut *ranges.cast::<Vec<(usize, usize)>>()) };
    // SAFETY: a non-null name is a C string owned by the loader.
    let name = (!object.dlpi_name.is_null()).then(|| unsafe { CStr::from_ptr(object.dlpi_name) });
    // Skip the vDSO, which has no backing file. An empty name is fine: the program itself often has
    // none.
    if object.dlpi_phdr.is_null() || name.is_some_and(|name| name.to_bytes().starts_with(b"linux-"))
    {
        return 0;
    }
    // SAFETY: the program headers stay valid while the object is loaded.
    let headers =
        unsafe { std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum as usize) };
    let page = page_size();
    for header in
        headers.iter().filter(|h| h.p_type == libc::PT_LOAD && h.p_flags & libc::PF_W == 0)
    {
        let from = object.dlpi_addr as usize + header.p_vaddr as usize;
        let to = from + header.p_memsz as usize;
        ranges.push((from - from % page, to.next_multiple_of(page)));
    }
    0
}

/// Releases the part of the main thread's stack that is no longer in use.
pub(crate) fn release_unused_stack() {
    /// The bytes that are kept for this function and the functions that it calls.
    const MARGIN: usize = 16 << 10;
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let stack = maps.lines().find(|line| line.ends_with("[stack]")).and_then(|line| {
        let (from, to) = line.split_once(' ')?.0.split_once('-')?;
        Some(usize::from_str_radix(from, 16).ok()?..usize::from_str_radix(to, 16).ok()?)
    });
    let here = (&raw const maps).addr();
    if let Some(stack) = stack.filter(|stack| stack.contains(&here)) {
        let unused = (here - stack.start).saturating_sub(MARGIN);
        let unused = unused - unused % page_size();
        // SAFETY: the range is below every live stack frame.
        unsafe {
            raw(libc::SYS_madvise, [stack.start, unused, libc::MADV_DONTNEED as usize, 0, 0])
        };
    }
}

pub(crate) fn page_size() -> usize {
    // SAFETY: the call takes no pointers.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4 << 10)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    static CONSTANT: [u64; 8] = [7; 8];
    /// The loader relocates this pointer, so its page is written to.
    static POINTER: &[u64; 8] = &CONSTANT;
    static WRITTEN: AtomicU64 = AtomicU64::new(1);

    #[test]
    fn read_only_pages_are_released_and_written_pages_are_kept() {
        WRITTEN.store(2, Ordering::Relaxed);
        let text = ReadOnlySegments::find();
        let gives_back = |at: usize| text.0.iter().any(|&(from, to)| (from..to).contains(&at));
        assert!(
            gives_back(page_size as *const () as usize) && gives_back((&raw const CONSTANT).addr())
        );
        assert!(
            !gives_back((&raw const POINTER).addr()) && !gives_back((&raw const WRITTEN).addr())
        );
        trim_memory();
        assert_eq!((*POINTER, WRITTEN.load(Ordering::Relaxed)), ([7; 8], 2));
    }
}
