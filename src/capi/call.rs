//! Calls a function of the C program in a plain pthread.
//!
//! A Rust thread would not do: its stack is smaller than the pthread default, and it aborts the process if
//! the function calls `pthread_exit` or is cancelled.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::io;
use std::ptr::null_mut;

use super::from_c_string;

/// The value of `PTHREAD_CANCELED`.
const CANCELLED: isize = -1;

thread_local! {
    /// Where `woodward_check_fail` stores its message. It is null in threads that this module did not create.
    static MESSAGE: Cell<*mut Option<String>> = const { Cell::new(null_mut()) };
}

struct Call<F> {
    function: F,
    returned: Option<c_int>,
    message: Option<String>,
}

type Start = unsafe extern "C-unwind" fn(*mut c_void) -> *mut c_void;

/// The start routine of the thread. `pthread_exit` unwinds through it, so it must own nothing to drop.
unsafe extern "C-unwind" fn start<F: Fn() -> c_int>(call: *mut c_void) -> *mut c_void {
    let call = call.cast::<Call<F>>();
    // SAFETY: `in_thread` does not access the call until it has joined this thread.
    unsafe {
        MESSAGE.set(&raw mut (*call).message);
        (*call).returned = Some(((*call).function)());
    }
    null_mut()
}

/// Calls `function` in a new thread with the default attributes, and waits until that thread has exited.
/// Fails with the cause unless the function returns 0. The function must only call into C.
pub fn in_thread<F: Fn() -> c_int + Copy>(function: F) -> Result<(), String> {
    let mut call = Call { function, returned: None, message: None };
    let mut value = null_mut();
    // SAFETY: the two function types differ only in whether they may unwind, which pthreads allow. The call
    // outlives the thread, because the thread is joined.
    unsafe {
        let start = std::mem::transmute::<Start, extern "C" fn(*mut c_void) -> *mut c_void>(start::<F>);
        let mut thread = std::mem::zeroed();
        match libc::pthread_create(&mut thread, std::ptr::null(), start, (&raw mut call).cast()) {
            0 => {}
            errno => return Err(format!("cannot start a thread: {}", io::Error::from_raw_os_error(errno))),
        }
        libc::pthread_join(thread, &mut value);
    }
    let cause = match call.returned {
        Some(0) => return Ok(()),
        Some(code) => format!("returned {code}"),
        None if value as isize == CANCELLED => "its thread was cancelled".to_owned(),
        None => "its thread called pthread_exit".to_owned(),
    };
    Err(call.message.unwrap_or(cause))
}

#[unsafe(no_mangle)]
extern "C" fn woodward_check_fail(text: *const c_char) {
    // SAFETY: a pointer that is not null belongs to the call that this thread is running.
    if let Some(message) = unsafe { MESSAGE.get().as_mut() } {
        *message = Some(from_c_string(text).into_owned());
    }
}
