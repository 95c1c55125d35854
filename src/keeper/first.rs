//! Blocks all signals before `main` runs, and records which signals were blocked or ignored at
//! exec.
//!
//! The kernel drops a signal sent to PID 1 unless the process handles or blocks it. So a SIGTERM
//! that arrives between exec and the blocking of signals is lost. [`first_instructions`] keeps this
//! window as short as possible:
//!
//! * A static binary blocks signals in its own ELF entry point, which `build.rs` passes to the
//!   linker.
//! * A dynamic binary blocks them in a constructor, after the loader has finished.
//!
//! Commands that do not act as an init restore the signal mask with [`unblock`].
//!
//! [`first_instructions`]: crate::first_instructions

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::sys;

/// Marks the signal mask as not recorded. No real mask has this value, because SIGKILL and SIGSTOP
/// cannot be blocked.
const UNKNOWN: u64 = u64::MAX;

/// The signals that were blocked at exec, with bit n-1 for signal n. Written by the entry point or
/// the constructor.
pub static BLOCKED: AtomicU64 = AtomicU64::new(UNKNOWN);
/// A mask of all signals.
pub static ALL: u64 = u64::MAX;
/// Whether SIGPIPE was ignored at exec. Recorded early because Rust's startup code always ignores
/// it.
static SIGPIPE_IGNORED: AtomicBool = AtomicBool::new(false);

/// Defines the entry point and the constructor that block all signals. Use it once, in the
/// `main.rs` of a program that may run as PID 1.
#[macro_export]
macro_rules! first_instructions {
    () => {
        #[used]
        #[unsafe(link_section = ".init_array")]
        static FIRST: extern "C" fn() = $crate::first::note;

        // `_start` takes an exit handler in rdx. The kernel passes 0, so restore that value before
        // the jump.
        #[cfg(all(target_arch = "x86_64", target_feature = "crt-static"))]
        ::std::arch::global_asm!(
            ".pushsection .text.woodward_entry,\"ax\",@progbits",
            ".globl woodward_entry",
            ".type woodward_entry,@function",
            "woodward_entry:",
            "mov eax, 14",
            "mov edi, 2",
            "lea rsi, [rip + {all}]",
            "lea rdx, [rip + {blocked}]",
            "mov r10d, 8",
            "syscall",
            "xor edx, edx",
            "jmp _start",
            ".popsection",
            all = sym $crate::first::ALL,
            blocked = sym $crate::first::BLOCKED,
        );
        #[cfg(all(target_arch = "aarch64", target_feature = "crt-static"))]
        ::std::arch::global_asm!(
            ".pushsection .text.woodward_entry,\"ax\",@progbits",
            ".globl woodward_entry",
            ".type woodward_entry,@function",
            "woodward_entry:",
            "mov x8, #135",
            "mov x0, #2",
            "adrp x1, {all}",
            "add x1, x1, :lo12:{all}",
            "adrp x2, {blocked}",
            "add x2, x2, :lo12:{blocked}",
            "mov x3, #8",
            "svc 0",
            "mov x0, xzr",
            "b _start",
            ".popsection",
            all = sym $crate::first::ALL,
            blocked = sym $crate::first::BLOCKED,
        );
    };
}

/// The constructor: blocks all signals, and records the previous mask (unless the entry point
/// already has) and whether SIGPIPE is ignored.
pub extern "C" fn note() {
    let mut action = [0usize; 4];
    // SAFETY: the call only queries the action and writes it to `action`.
    unsafe {
        sys::raw(
            libc::SYS_rt_sigaction,
            [libc::SIGPIPE as usize, 0, action.as_mut_ptr() as usize, 8, 0],
        )
    };
    SIGPIPE_IGNORED.store(action[0] == libc::SIG_IGN, Ordering::Relaxed);
    let blocked = set_mask(u64::MAX);
    let _ = BLOCKED.compare_exchange(UNKNOWN, blocked, Ordering::Relaxed, Ordering::Relaxed);
}

/// Restores the signal mask that this process had at exec. Every command that does not act as an
/// init calls this.
pub fn unblock() {
    match BLOCKED.load(Ordering::Relaxed) {
        UNKNOWN => {}
        blocked => {
            set_mask(blocked);
        }
    }
}

/// Restores the signal mask like [`unblock`], and also the disposition of SIGPIPE. Call this before
/// executing another program.
pub fn give_back() {
    unblock();
    if !SIGPIPE_IGNORED.load(Ordering::Relaxed) {
        // SAFETY: restoring the default action installs no handler.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    }
}

/// Blocks all signals and returns the mask that this process had at exec.
pub(crate) fn block_all() -> u64 {
    let before = set_mask(u64::MAX);
    match BLOCKED.load(Ordering::Relaxed) {
        UNKNOWN => before,
        blocked => blocked,
    }
}

/// Returns the mask of the signals that were ignored at exec. Call this before changing any
/// signal's action.
pub(crate) fn ignored_at_exec() -> u64 {
    let mut ignored = 0;
    for signal in (1..=64usize).filter(|s| *s != libc::SIGPIPE as usize) {
        let mut action = [0usize; 4];
        // Use the raw call, because libc hides the signals that it reserves for threads.
        // SAFETY: it writes only to `action`.
        let known = unsafe {
            sys::raw(libc::SYS_rt_sigaction, [signal, 0, action.as_mut_ptr() as usize, 8, 0])
        };
        if known == 0 && action[0] == libc::SIG_IGN {
            ignored |= 1 << (signal - 1);
        }
    }
    ignored | u64::from(SIGPIPE_IGNORED.load(Ordering::Relaxed)) << (libc::SIGPIPE - 1)
}

/// Sets this thread's signal mask, including the signals that libc reserves, and returns the
/// previous mask.
pub(crate) fn set_mask(mask: u64) -> u64 {
    let mut before = 0u64;
    let how = libc::SIG_SETMASK as usize;
    let new = &raw const mask as usize;
    let old = &raw mut before as usize;
    // SAFETY: reads `mask`, writes `before`.
    unsafe { sys::raw(libc::SYS_rt_sigprocmask, [how, new, old, 8, 0]) };
    before
}
