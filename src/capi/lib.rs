//! libwoodward exposes [`woodward::embed`] to programs in C and C++. Its API is documented in `woodward.h`.
//!
//! A C task function may block, so each start runs in its own thread. The next start waits until the previous
//! call has returned. `unsafe` is used only for the pointers and callbacks that the C program passes in.

mod task;

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use woodward::embed::{Builder, Control, Refused, Running, State};

use task::{Body, Data};

/// An embedded tree (`woodward_host` in C). It holds a builder until it is started, and the running tree
/// afterwards.
pub struct Host {
    builder: Mutex<Option<Builder>>,
    running: Mutex<Option<Running>>,
    steering: watch::Sender<Steering>,
    /// One semaphore for each registered callback. Its permit is held while the callback runs.
    functions: Mutex<Vec<Arc<Semaphore>>>,
    /// The runtime on which tasks and checks are awaited. The callbacks themselves run in other threads.
    runtime: Handle,
    /// Dropping this sender shuts the runtime down.
    _serves: oneshot::Sender<()>,
}

/// Whether a [`Control`] is available. Tasks may need it before [`Host::start`] has returned.
enum Steering {
    /// The tree was not started, failed to start, or is being freed.
    No,
    /// The tree is starting, so callers wait for the control.
    Soon,
    Yes(Control),
}

/// A readiness or health check of the C program. It returns 0 on success.
type Probe = unsafe extern "C" fn(*mut c_void) -> c_int;

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Host {
    fn new(builder: Builder) -> Result<Host, String> {
        let cannot = |error: std::io::Error| format!("cannot start a thread: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot)?;
        let handle = runtime.handle().clone();
        let (serves, over) = oneshot::channel::<()>();
        let serve = move || {
            // The receiver fails when the host is dropped, which is the signal to shut down.
            let _ = runtime.block_on(over);
            runtime.shutdown_background();
        };
        std::thread::Builder::new().name("woodward-tasks".to_owned()).spawn(serve).map_err(cannot)?;
        Ok(Host {
            builder: Mutex::new(Some(builder)),
            running: Mutex::new(None),
            steering: watch::Sender::new(Steering::No),
            functions: Mutex::default(),
            runtime: handle,
            _serves: serves,
        })
    }

    /// Returns a new semaphore that keeps the calls of one callback from overlapping.
    fn function(&self) -> Arc<Semaphore> {
        let free = Arc::new(Semaphore::new(1));
        lock(&self.functions).push(free.clone());
        free
    }

    fn prepare(&self, change: impl FnOnce(Builder) -> Builder) {
        let mut builder = lock(&self.builder);
        *builder = builder.take().map(change);
    }

    fn start(&self) -> Result<(), String> {
        let builder = lock(&self.builder).take().ok_or("cannot start the tree: it was already started")?;
        self.steering.send_replace(Steering::Soon);
        let steering = self.steering.clone();
        let builder = builder.steered_by(move |control| drop(steering.send_replace(Steering::Yes(control))));
        match self.runtime.block_on(builder.start()) {
            Ok(running) => {
                *lock(&self.running) = Some(running);
                Ok(())
            }
            Err(error) => {
                self.steering.send_replace(Steering::No);
                Err(error.to_string())
            }
        }
    }

    fn control(&self) -> Option<Control> {
        let mut steering = self.steering.subscribe();
        let known = steering.wait_for(|steering| !matches!(steering, Steering::Soon));
        match &*self.runtime.block_on(known).ok()? {
            Steering::Yes(control) => Some(control.clone()),
            Steering::No | Steering::Soon => None,
        }
    }

    /// Blocks on a future. Returns `None` if it takes longer than `seconds`. A negative or infinite value
    /// means no timeout.
    fn within<T>(&self, seconds: f64, what: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(async {
            match Duration::try_from_secs_f64(seconds) {
                Ok(time) => tokio::time::timeout(time, what).await.ok(),
                Err(_) => Some(what.await),
            }
        })
    }

    fn ask(&self, what: impl AsyncFnOnce(&Control) -> Result<(), Refused>) -> Result<(), String> {
        let control = self.control().ok_or("the tree is not running")?;
        self.runtime.block_on(what(&control)).map_err(|error| error.to_string())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.steering.send_replace(Steering::No);
        // The lock is released before the tree stops, because its tasks may still call into the host.
        let running = lock(&self.running).take();
        if let Some(running) = running {
            // `woodward_host_free` has no way to report the result.
            let _ = self.runtime.block_on(running.stop());
        }
        // Wait for all callbacks to return, because the program may free their data as soon as the host is
        // freed.
        for function in std::mem::take(&mut *lock(&self.functions)) {
            if let Ok(last) = self.runtime.block_on(function.acquire()) {
                last.forget();
            }
        }
    }
}

/// Wraps a C callback as a check. The check fails while its previous call is still running, because the
/// callback need not be thread-safe.
fn probe(
    ask: Probe,
    data: Data,
    free: Arc<Semaphore>,
) -> impl Fn() -> std::pin::Pin<Box<dyn Future<Output = Result<(), String>> + Send>> {
    move || {
        let free = free.clone();
        Box::pin(async move {
            let free =
                free.try_acquire_owned().map_err(|_| "the previous call has not returned".to_owned())?;
            let answer = tokio::task::spawn_blocking(move || {
                let _free = free;
                let Data(data) = { data };
                // SAFETY: the program registered this function and its data, and both stay valid until the
                // host is freed.
                unsafe { ask(data) }
            });
            match answer.await {
                Ok(0) => Ok(()),
                Ok(code) => Err(format!("returned {code}")),
                Err(error) => Err(error.to_string()),
            }
        })
    }
}

/// Parses a tree from a string, by way of a temporary file.
fn parse(text: &str) -> Result<Builder, String> {
    let mut file =
        tempfile::Builder::new().prefix("tree").suffix(".toml").tempfile().map_err(|e| e.to_string())?;
    file.write_all(text.as_bytes()).map_err(|error| error.to_string())?;
    Builder::read(file.path()).map_err(|error| error.to_string())
}

// ---- C interface ----

/// Converts a C string. Invalid UTF-8 is replaced, and NULL becomes the empty string.
fn text<'a>(text: *const c_char) -> std::borrow::Cow<'a, str> {
    if text.is_null() {
        return "".into();
    }
    // SAFETY: the header requires NUL-terminated strings that stay valid during the call.
    unsafe { CStr::from_ptr(text) }.to_string_lossy()
}

/// Converts a C string to a path, which need not be UTF-8. NULL becomes the empty path.
fn file<'a>(name: *const c_char) -> &'a Path {
    if name.is_null() {
        return Path::new("");
    }
    // SAFETY: the header requires NUL-terminated strings that stay valid during the call.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()))
}

/// Dereferences a host pointer. Returns `None` for NULL.
fn host<'a>(host: *const Host) -> Option<&'a Host> {
    // SAFETY: the header requires a pointer from `woodward_host_read` or `woodward_host_parse` that has not
    // been freed.
    unsafe { host.as_ref() }
}

/// Copies a message into a C buffer, truncated at a character boundary and NUL-terminated.
fn say(said: &str, to: *mut c_char, size: usize) {
    if to.is_null() || size == 0 {
        return;
    }
    let mut end = said.len().min(size - 1);
    while !said.is_char_boundary(end) {
        end -= 1;
    }
    // SAFETY: the caller provides a buffer of `size` bytes.
    unsafe {
        std::ptr::copy_nonoverlapping(said.as_ptr().cast(), to, end);
        *to.add(end) = 0;
    }
}

/// Returns 0 on success. On failure, writes the message to `error` and returns -1.
fn code(result: Result<(), String>, error: *mut c_char, size: usize) -> c_int {
    match result {
        Ok(()) => 0,
        Err(why) => {
            say(&why, error, size);
            -1
        }
    }
}

/// Returns a pointer to a new host. On failure, writes the message to `error` and returns NULL.
fn made(builder: Result<Builder, String>, error: *mut c_char, size: usize) -> *mut Host {
    match builder.and_then(Host::new) {
        Ok(host) => Box::into_raw(Box::new(host)),
        Err(why) => {
            say(&why, error, size);
            std::ptr::null_mut()
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_read(name: *const c_char, error: *mut c_char, size: usize) -> *mut Host {
    made(Builder::read(file(name)).map_err(|error| error.to_string()), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_parse(tree: *const c_char, error: *mut c_char, size: usize) -> *mut Host {
    made(parse(&text(tree)), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_task(of: *mut Host, child: *const c_char, body: Body, data: *mut c_void) {
    if let Some(host) = host(of) {
        let free = host.function();
        host.prepare(|builder| builder.task(text(child), task::routine(body, Data(data), free)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_check(of: *mut Host, name: *const c_char, ask: Probe, data: *mut c_void) {
    if let Some(host) = host(of) {
        let free = host.function();
        host.prepare(|builder| builder.check(&text(name), probe(ask, Data(data), free)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_socket(of: *mut Host, name: *const c_char) {
    if let Some(host) = host(of) {
        host.prepare(|builder| builder.socket(file(name)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_outlive(of: *mut Host, directory: *const c_char) {
    if let Some(host) = host(of) {
        host.prepare(|builder| builder.outlive(file(directory)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_start(of: *mut Host, error: *mut c_char, size: usize) -> c_int {
    code(host(of).map_or(Err("the host is NULL".to_owned()), Host::start), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_ready(of: *mut Host, seconds: f64) -> c_int {
    let Some((host, control)) = host(of).and_then(|host| Some((host, host.control()?))) else { return -1 };
    match host.within(seconds, control.ready()) {
        Some(true) => 1,
        Some(false) => -1,
        None => 0,
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_ended(of: *mut Host, seconds: f64) -> c_int {
    let Some((host, control)) = host(of).and_then(|host| Some((host, host.control()?))) else { return 1 };
    host.within(seconds, control.over()).is_some().into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_state(of: *mut Host, path: *const c_char) -> *const c_char {
    let control = host(of).and_then(Host::control);
    let state = control.and_then(|control| control.status().row(&text(path)).map(|row| row.state));
    let word = match state {
        None => c"",
        Some(State::Waiting) => c"waiting",
        Some(State::Starting) => c"starting",
        Some(State::Up) => c"up",
        Some(State::Backoff) => c"backoff",
        Some(State::Stopping) => c"stopping",
        Some(State::Stopped) => c"stopped",
        Some(State::Done) => c"done",
        Some(State::Parked) => c"parked",
    };
    word.as_ptr()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_restart(
    of: *mut Host,
    path: *const c_char,
    error: *mut c_char,
    size: usize,
) -> c_int {
    let done = host(of).map(|host| host.ask(async |control| control.restart(&text(path)).await));
    code(done.unwrap_or(Ok(())), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_stop_child(
    of: *mut Host,
    path: *const c_char,
    error: *mut c_char,
    size: usize,
) -> c_int {
    let done = host(of).map(|host| host.ask(async |control| control.stop_child(&text(path)).await));
    code(done.unwrap_or(Ok(())), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_start_child(
    of: *mut Host,
    path: *const c_char,
    error: *mut c_char,
    size: usize,
) -> c_int {
    let done = host(of).map(|host| host.ask(async |control| control.start_child_again(&text(path)).await));
    code(done.unwrap_or(Ok(())), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_free(host: *mut Host) {
    if !host.is_null() {
        // SAFETY: the header requires a pointer from `woodward_host_read` or `woodward_host_parse` that is
        // freed only once.
        drop(unsafe { Box::from_raw(host) });
    }
}
