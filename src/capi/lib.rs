//! libwoodward exposes [`woodward::embed`] to programs in C and C++. Its API is documented in `woodward.h`.
//!
//! A C task function may block, so each start runs in its own thread. The next start waits until the previous
//! call has returned. `unsafe` is used only for the pointers and callbacks that the C program passes in.

mod call;
mod end;
mod events;
mod task;

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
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
    control_state: watch::Sender<ControlState>,
    /// One semaphore for each registered callback. Its permit is held while the callback runs.
    callback_permits: Mutex<Vec<Arc<Semaphore>>>,
    /// The runtime on which tasks and checks are awaited. The callbacks themselves run in other threads.
    runtime: Handle,
    /// Dropping this sender shuts the runtime down.
    _shutdown: oneshot::Sender<()>,
    /// The functions that receive events.
    listeners: Arc<events::Listeners>,
    /// The process that created the host. A forked child has a copy of the host, but none of its threads.
    pid: u32,
}

/// A marker and room for a path. The script `install` finds the marker in the static library and writes the
/// installed path of `woodward-keeper` after it, because a static library cannot locate its own directory.
static INSTALLED_KEEPER: [u8; 4096 + MARKER_LENGTH] = {
    let mut bytes = [0; 4096 + MARKER_LENGTH];
    let marker: &[u8; MARKER_LENGTH] = b"WOODWARD_INSTALLED_KEEPER=";
    bytes.split_at_mut(MARKER_LENGTH).0.copy_from_slice(marker);
    bytes
};
const MARKER_LENGTH: usize = 26;

fn installed_keeper() -> Option<PathBuf> {
    // SAFETY: the pointer comes from a static. The read is volatile because the compiler does not know that
    // the bytes are changed after compilation.
    let bytes = unsafe { std::ptr::read_volatile(&raw const INSTALLED_KEEPER) };
    let path = CStr::from_bytes_until_nul(&bytes[MARKER_LENGTH..]).ok()?;
    (!path.is_empty()).then(|| OsStr::from_bytes(path.to_bytes()).into())
}

/// Whether a [`Control`] is available. Tasks may need it before [`Host::start`] has returned.
enum ControlState {
    /// The tree was not started, failed to start, or is being freed.
    Unavailable,
    /// The tree is starting, so callers wait for the control.
    Pending,
    Available(Box<Control>),
}

/// A readiness or health check of the C program. It returns 0 on success.
type Probe = unsafe extern "C-unwind" fn(*mut c_void) -> c_int;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Host {
    fn new(builder: Builder) -> Result<Host, String> {
        woodward::os::declare_c_host(installed_keeper());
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
            control_state: watch::Sender::new(ControlState::Unavailable),
            callback_permits: Mutex::default(),
            runtime: handle,
            _shutdown: serves,
            listeners: Arc::default(),
            pid: std::process::id(),
        })
    }

    /// Returns a new semaphore that keeps the calls of one callback from overlapping.
    fn new_callback_permit(&self) -> Arc<Semaphore> {
        let free = Arc::new(Semaphore::new(1));
        lock(&self.callback_permits).push(free.clone());
        free
    }

    fn update_builder(&self, change: impl FnOnce(Builder) -> Builder) {
        let mut builder = lock(&self.builder);
        *builder = builder.take().map(change);
    }

    fn start(&self) -> Result<(), String> {
        let builder = lock(&self.builder).take().ok_or("cannot start the tree: it was already started")?;
        self.control_state.send_replace(ControlState::Pending);
        let since = woodward::os::clock::wall();
        let steering = self.control_state.clone();
        let listeners = self.listeners.clone();
        let builder = builder.steered_by(move |control| {
            listeners.start(&control, since);
            steering.send_replace(ControlState::Available(Box::new(control)));
        });
        match self.runtime.block_on(builder.start()) {
            Ok(running) => {
                *lock(&self.running) = Some(running);
                Ok(())
            }
            Err(error) => {
                self.control_state.send_replace(ControlState::Unavailable);
                Err(error.to_string())
            }
        }
    }

    fn control(&self) -> Option<Control> {
        let mut steering = self.control_state.subscribe();
        let known = steering.wait_for(|steering| !matches!(steering, ControlState::Pending));
        match &*self.runtime.block_on(known).ok()? {
            ControlState::Available(control) => Some(Control::clone(control)),
            ControlState::Unavailable | ControlState::Pending => None,
        }
    }

    /// Blocks on a future. Returns `None` if it takes longer than `seconds`. A negative or infinite value
    /// means no timeout.
    fn block_with_timeout<T>(&self, seconds: f64, what: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(async {
            match Duration::try_from_secs_f64(seconds) {
                Ok(time) => tokio::time::timeout(time, what).await.ok(),
                Err(_) => Some(what.await),
            }
        })
    }

    fn run_command(&self, what: impl AsyncFnOnce(&Control) -> Result<(), Refused>) -> Result<(), String> {
        let control = self.control().ok_or("the tree is not running")?;
        self.runtime.block_on(what(&control)).map_err(|error| error.to_string())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.control_state.send_replace(ControlState::Unavailable);
        // The lock is released before the tree stops, because its tasks may still call into the host.
        let running = lock(&self.running).take();
        if let Some(running) = running {
            // `woodward_host_free` has no way to report the result.
            let _ = self.runtime.block_on(running.stop());
        }
        self.listeners.finish();
        // Wait for all callbacks to return, because the program may free their data as soon as the host is
        // freed.
        for function in std::mem::take(&mut *lock(&self.callback_permits)) {
            if let Ok(last) = self.runtime.block_on(function.acquire()) {
                last.forget();
            }
        }
    }
}

/// Wraps a C callback as a check. The check fails while its previous call is still running, because the
/// callback need not be thread-safe.
fn wrap_probe(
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
                call::in_thread(move || unsafe { ask(data) })
            });
            answer.await.map_err(|error| error.to_string())?
        })
    }
}

/// Reads a tree file with the variables in a C list of `NAME=VALUE` strings.
fn read(file: &Path, variables: *const *const c_char) -> Result<Builder, String> {
    let mut entries = Vec::new();
    while !variables.is_null() {
        // SAFETY: the header requires a list that ends with NULL, and no earlier entry was NULL.
        let entry = unsafe { *variables.add(entries.len()) };
        if entry.is_null() {
            break;
        }
        entries.push(from_c_string(entry));
    }
    let pairs = entries.iter().map(|entry| {
        entry.split_once('=').ok_or_else(|| format!("cannot set the variable {entry:?}: expected NAME=VALUE"))
    });
    Builder::read_with(file, &pairs.collect::<Result<Vec<_>, _>>()?).map_err(|error| error.to_string())
}

/// Parses a tree from a string, by way of a temporary file.
fn parse(text: &str, variables: *const *const c_char) -> Result<Builder, String> {
    let mut file =
        tempfile::Builder::new().prefix("tree").suffix(".toml").tempfile().map_err(|e| e.to_string())?;
    file.write_all(text.as_bytes()).map_err(|error| error.to_string())?;
    read(file.path(), variables)
}

// ---- C interface ----

/// Converts a C string. Invalid UTF-8 is replaced, and NULL becomes the empty string.
fn from_c_string<'a>(text: *const c_char) -> std::borrow::Cow<'a, str> {
    if text.is_null() {
        return "".into();
    }
    // SAFETY: the header requires NUL-terminated strings that stay valid during the call.
    unsafe { CStr::from_ptr(text) }.to_string_lossy()
}

/// Converts a C string to a path, which need not be UTF-8. NULL becomes the empty path.
fn from_c_path<'a>(name: *const c_char) -> &'a Path {
    if name.is_null() {
        return Path::new("");
    }
    // SAFETY: the header requires NUL-terminated strings that stay valid during the call.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()))
}

/// Dereferences a host pointer. Fails for NULL and in a forked child, where any wait would last forever.
fn usable_host<'a>(host: *const Host) -> Result<&'a Host, String> {
    // SAFETY: the header requires a pointer from `woodward_host_read` or `woodward_host_parse` that has not
    // been freed.
    match unsafe { host.as_ref() } {
        None => Err("the host is NULL".to_owned()),
        Some(host) if host.pid != std::process::id() => {
            Err("cannot use the host in a forked child: it belongs to the parent process".to_owned())
        }
        Some(host) => Ok(host),
    }
}

/// Like [`usable_host`], for the functions that cannot report an error.
fn host<'a>(host: *const Host) -> Option<&'a Host> {
    usable_host(host).ok()
}

/// Copies a message into a C buffer, truncated at a character boundary and NUL-terminated.
fn write_error(message: &str, to: *mut c_char, size: usize) {
    if to.is_null() || size == 0 {
        return;
    }
    let mut end = message.len().min(size - 1);
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    // SAFETY: the caller provides a buffer of `size` bytes.
    unsafe {
        std::ptr::copy_nonoverlapping(message.as_ptr().cast(), to, end);
        *to.add(end) = 0;
    }
}

/// Returns 0 on success. On failure, writes the message to `error` and returns -1.
fn to_return_code(result: Result<(), String>, error: *mut c_char, size: usize) -> c_int {
    match result {
        Ok(()) => 0,
        Err(why) => {
            write_error(&why, error, size);
            -1
        }
    }
}

/// Returns a pointer to a new host. On failure, writes the message to `error` and returns NULL.
fn into_host_pointer(builder: Result<Builder, String>, error: *mut c_char, size: usize) -> *mut Host {
    match builder.and_then(Host::new) {
        Ok(host) => Box::into_raw(Box::new(host)),
        Err(why) => {
            write_error(&why, error, size);
            std::ptr::null_mut()
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_read(name: *const c_char, error: *mut c_char, size: usize) -> *mut Host {
    woodward_host_read_with(name, std::ptr::null(), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_read_with(
    name: *const c_char,
    variables: *const *const c_char,
    error: *mut c_char,
    size: usize,
) -> *mut Host {
    into_host_pointer(read(from_c_path(name), variables), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_parse(tree: *const c_char, error: *mut c_char, size: usize) -> *mut Host {
    woodward_host_parse_with(tree, std::ptr::null(), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_parse_with(
    tree: *const c_char,
    variables: *const *const c_char,
    error: *mut c_char,
    size: usize,
) -> *mut Host {
    into_host_pointer(parse(&from_c_string(tree), variables), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_task(of: *mut Host, child: *const c_char, body: Body, data: *mut c_void) {
    if let Some(host) = host(of) {
        let free = host.new_callback_permit();
        host.update_builder(|builder| {
            builder.task(from_c_string(child), task::routine(body, Data(data), free))
        });
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_check(of: *mut Host, name: *const c_char, ask: Probe, data: *mut c_void) {
    if let Some(host) = host(of) {
        let free = host.new_callback_permit();
        host.update_builder(|builder| builder.check(&from_c_string(name), wrap_probe(ask, Data(data), free)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_socket(of: *mut Host, name: *const c_char) {
    if let Some(host) = host(of) {
        host.update_builder(|builder| builder.socket(from_c_path(name)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_outlive(of: *mut Host, directory: *const c_char) {
    if let Some(host) = host(of) {
        host.update_builder(|builder| builder.outlive(from_c_path(directory)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_history(of: *mut Host, directory: *const c_char) {
    if let Some(host) = host(of) {
        host.update_builder(|builder| builder.history(from_c_path(directory)));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_console(of: *mut Host, enabled: c_int) {
    if let Some(host) = host(of) {
        host.update_builder(|builder| builder.console(enabled != 0));
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_start(of: *mut Host, error: *mut c_char, size: usize) -> c_int {
    to_return_code(usable_host(of).and_then(Host::start), error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_ready(of: *mut Host, seconds: f64) -> c_int {
    let Some((host, control)) = host(of).and_then(|host| Some((host, host.control()?))) else { return -1 };
    match host.block_with_timeout(seconds, control.ready()) {
        Some(true) => 1,
        Some(false) => -1,
        None => 0,
    }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_ended(of: *mut Host, seconds: f64) -> c_int {
    let Some((host, control)) = host(of).and_then(|host| Some((host, host.control()?))) else { return 1 };
    host.block_with_timeout(seconds, control.over()).is_some().into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_state(of: *mut Host, path: *const c_char) -> *const c_char {
    let control = host(of).and_then(Host::control);
    let state = control.and_then(|control| control.status().row(&from_c_string(path)).map(|row| row.state));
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
    let done = usable_host(of)
        .and_then(|host| host.run_command(async |control| control.restart(&from_c_string(path)).await));
    to_return_code(done, error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_stop_child(
    of: *mut Host,
    path: *const c_char,
    error: *mut c_char,
    size: usize,
) -> c_int {
    let done = usable_host(of)
        .and_then(|host| host.run_command(async |control| control.stop_child(&from_c_string(path)).await));
    to_return_code(done, error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_start_child(
    of: *mut Host,
    path: *const c_char,
    error: *mut c_char,
    size: usize,
) -> c_int {
    let done = usable_host(of).and_then(|host| {
        host.run_command(async |control| control.start_child_again(&from_c_string(path)).await)
    });
    to_return_code(done, error, size)
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_free(host: *mut Host) {
    // A forked child gets here when it calls `exit` and the host is a global object.
    if usable_host(host).is_ok() {
        // SAFETY: the header requires a pointer from `woodward_host_read` or `woodward_host_parse` that is
        // freed only once.
        drop(unsafe { Box::from_raw(host) });
    }
}
