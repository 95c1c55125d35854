//! Calls the functions of the C program in plain pthreads, and keeps track of those that have not
//! returned.
//!
//! A Rust thread would not do: its stack is smaller than the pthread default, and it aborts the
//! process if the function calls `pthread_exit` or is cancelled.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use tokio::sync::watch;

use super::from_c_string;

/// The value of `PTHREAD_CANCELED`.
const CANCELLED: isize = -1;

thread_local! {
    /// Where `woodward_check_fail` stores its message. It is null in threads that this module did
    /// not create.
    static MESSAGE: Cell<*mut Option<String>> = const { Cell::new(null_mut()) };
    /// The call that this thread is running, or null. It has no destructor, so it can be read
    /// during `exit`.
    static CURRENT: Cell<*const Call> = const { Cell::new(std::ptr::null()) };
}

/// Identifies a function of the program in messages.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Function {
    Task(String),
    Check(String),
    Listener,
}

impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Function::Task(path) => write!(f, "the task {path}"),
            Function::Check(name) => write!(f, "the check @{name}"),
            Function::Listener => f.write_str("an event listener"),
        }
    }
}

/// The calls that one host makes into the program.
#[derive(Default)]
pub struct Calls {
    running: watch::Sender<Vec<Function>>,
    signal_mask: OnceLock<libc::sigset_t>,
    is_closed: AtomicBool,
}

impl Calls {
    pub fn use_signal_mask_of_this_thread(&self) {
        // SAFETY: a zeroed set is valid, and the call only writes to it.
        self.signal_mask.get_or_init(|| unsafe {
            let mut mask = std::mem::zeroed();
            libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), &mut mask);
            mask
        });
    }

    /// Counts a function as running until the result is dropped.
    pub fn begin(self: &Arc<Calls>, function: Function) -> Call {
        self.running.send_modify(|running| running.push(function.clone()));
        Call { calls: self.clone(), function }
    }

    pub fn is_running(&self, function: &Function) -> bool {
        self.running.borrow().contains(function)
    }

    /// Waits for all functions but `except`, until none has returned for `timeout`. Returns those
    /// that remain.
    pub async fn wait(&self, except: Option<&Function>, timeout: Duration) -> Vec<Function> {
        let mut changes = self.running.subscribe();
        loop {
            let mut running = changes.borrow_and_update().clone();
            running.retain(|function| Some(function) != except);
            if running.is_empty() || tokio::time::timeout(timeout, changes.changed()).await.is_err()
            {
                return running;
            }
        }
    }

    /// Prevents further calls, such as those for the events that are queued behind a hung listener.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}

/// An entry in [`Calls`].
pub struct Call {
    calls: Arc<Calls>,
    function: Function,
}

impl Drop for Call {
    fn drop(&mut self) {
        self.calls.running.send_modify(|running| {
            if let Some(at) = running.iter().position(|function| *function == self.function) {
                running.swap_remove(at);
            }
        });
    }
}

/// Returns the function that this thread is running, if it is one of `calls`.
pub fn current(calls: &Arc<Calls>) -> Option<Function> {
    // SAFETY: a pointer that is not null belongs to the call that this thread is running.
    let call = unsafe { CURRENT.get().as_ref() }?;
    Arc::ptr_eq(&call.calls, calls).then(|| call.function.clone())
}

/// What a thread shares with the thread that joins it.
struct Frame<'a, F> {
    call: Option<&'a Call>,
    function: F,
    returned: Option<c_int>,
    message: Option<String>,
}

type Start = unsafe extern "C-unwind" fn(*mut c_void) -> *mut c_void;

/// The start routine of the thread. `pthread_exit` unwinds through it, so it must own nothing to
/// drop.
unsafe extern "C-unwind" fn start<F: Fn() -> c_int>(frame: *mut c_void) -> *mut c_void {
    let frame = frame.cast::<Frame<'_, F>>();
    // SAFETY: `in_thread` does not access the frame until it has joined this thread.
    unsafe {
        MESSAGE.set(&raw mut (*frame).message);
        if let Some(call) = (*frame).call {
            CURRENT.set(call);
            if let Some(mask) = call.calls.signal_mask.get() {
                libc::pthread_sigmask(libc::SIG_SETMASK, mask, null_mut());
            }
        }
        (*frame).returned = Some(((*frame).function)());
    }
    null_mut()
}

/// Calls `function` in a new thread with the default attributes, and waits until that thread has
/// exited. Fails with the cause unless the function returns 0. The function must only call into C.
///
/// `call` is `None` if the program itself waits for the function. The thread then inherits its
/// signal mask.
pub fn in_thread<F: Fn() -> c_int + Copy>(call: Option<&Call>, function: F) -> Result<(), String> {
    if let Some(Call { calls, .. }) = call {
        if calls.is_closed.load(Ordering::SeqCst) {
            return Err("the host has finished".to_owned());
        }
        // A listener that moves on to its next event is slow, but not hung.
        calls.running.send_modify(|_| {});
    }

    let mut frame = Frame { call, function, returned: None, message: None };
    let mut value = null_mut();
    // SAFETY: the two function types differ only in whether they may unwind, which pthreads allow.
    // The frame outlives the thread, because the thread is joined.
    unsafe {
        let start =
            std::mem::transmute::<Start, extern "C" fn(*mut c_void) -> *mut c_void>(start::<F>);
        let mut thread = std::mem::zeroed();
        let errno =
            libc::pthread_create(&mut thread, std::ptr::null(), start, (&raw mut frame).cast());
        if errno != 0 {
            return Err(format!("cannot start a thread: {}", io::Error::from_raw_os_error(errno)));
        }
        libc::pthread_join(thread, &mut value);
    }
    let cause = match frame.returned {
        Some(0) => return Ok(()),
        Some(code) => format!("returned {code}"),
        None if value as isize == CANCELLED => "its thread was cancelled".to_owned(),
        None => "its thread called pthread_exit".to_owned(),
    };
    Err(frame.message.unwrap_or(cause))
}

#[unsafe(no_mangle)]
extern "C" fn woodward_check_fail(text: *const c_char) {
    // SAFETY: a pointer that is not null belongs to the call that this thread is running.
    if let Some(message) = unsafe { MESSAGE.get().as_mut() } {
        *message = Some(from_c_string(text).into_owned());
    }
}
