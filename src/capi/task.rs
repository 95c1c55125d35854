//! Runs functions of a C program as tasks.

use std::ffi::{CString, c_char, c_int, c_void};
use std::io::{self, PipeReader};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use woodward::embed::{Context, Outcome};

use super::{call, from_c_string};

/// The C function of a task. It returns 0 when its work is done; any other value counts as a crash.
pub type Body = unsafe extern "C-unwind" fn(*mut Task, *mut c_void) -> c_int;

/// The opaque pointer that is passed back to the program's callback.
#[derive(Clone, Copy)]
pub struct Data(pub *mut c_void);

// SAFETY: the pointer is never dereferenced here. The header states that callbacks run in another thread, one
// call at a time.
unsafe impl Send for Data {}
// SAFETY: as for `Send`.
unsafe impl Sync for Data {}

/// One run of a task, as its C function sees it (`woodward_task`).
pub struct Task {
    context: Context,
    path: CString,
    stop: Arc<StopFlag>,
    /// Reaches end of file when a stop is requested, so that the function can `poll` for that.
    stop_pipe: PipeReader,
    failure: Option<String>,
}

/// A flag that is set when the task is requested to stop.
#[derive(Default)]
struct StopFlag(Mutex<bool>, Condvar);

impl StopFlag {
    fn set(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.1.notify_all();
    }

    /// Waits up to `time` for the flag, and returns whether it is set.
    fn wait_timeout(&self, time: Duration) -> bool {
        let asked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.1.wait_timeout_while(asked, time, |asked| !*asked);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Wraps a C function as the async body of a task.
pub fn routine(
    body: Body,
    data: Data,
    free: Arc<Semaphore>,
) -> impl Fn(Context) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync + 'static {
    move |context| Box::pin(run(context, body, data, free.clone()))
}

async fn run(context: Context, body: Body, data: Data, free: Arc<Semaphore>) -> Outcome {
    if free.available_permits() == 0 {
        context.status("waiting for its previous run to return");
    }

    let free = tokio::select! {
        free = free.acquire_owned() => free?,
        () = context.stopped() => return Ok(()),
    };
    context.status("");

    let (stop_pipe, ends) = io::pipe()?;
    let stop = Arc::new(StopFlag::default());
    let path = CString::new(context.path())?;
    let mut task = Task { context: context.clone(), path, stop: stop.clone(), stop_pipe, failure: None };
    let (result_sender, mut result) = oneshot::channel();

    // The guard also requests a stop if this future is dropped.
    let stop_guard = StopOnDrop(stop, Some(ends));
    let thread =
        std::thread::Builder::new().name(context.path().rsplit('/').next().unwrap_or_default().to_owned());
    thread.spawn(move || {
        let _free = free;
        let Data(data) = { data };
        let own = &raw mut task;
        // SAFETY: the program registered this function and its data, and both stay valid until the host is
        // freed. The task outlives the call.
        let outcome = call::in_thread(move || unsafe { body(own, data) });
        // The receiver is gone if the task was abandoned.
        let _ = result_sender.send(outcome.map_err(|why| task.failure.take().unwrap_or(why)));
    })?;

    let outcome = tokio::select! {
        returned = &mut result => returned?,
        () = context.stopped() => {
            drop(stop_guard);
            result.await?
        }
    };
    Ok(outcome?)
}

/// Requests a stop when it is dropped: sets the flag and closes the pipe.
struct StopOnDrop(Arc<StopFlag>, Option<io::PipeWriter>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
        self.1 = None;
    }
}

// ---- C interface ----

/// Dereferences a task pointer.
fn task<'a>(task: *const Task) -> &'a Task {
    // SAFETY: the header requires the pointer that was passed to the task function, while that function is
    // running.
    unsafe { &*task }
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_path(of: *const Task) -> *const c_char {
    task(of).path.as_ptr()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_generation(of: *const Task) -> i64 {
    task(of).context.generation() as i64
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_stopping(of: *const Task) -> c_int {
    task(of).stop.wait_timeout(Duration::ZERO).into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_sleep(of: *const Task, seconds: f64) -> c_int {
    // A value that overflows, such as HUGE_VAL, means forever. A negative value means no wait.
    let longest = if seconds > 0.0 { Duration::MAX } else { Duration::ZERO };
    task(of).stop.wait_timeout(Duration::try_from_secs_f64(seconds).unwrap_or(longest)).into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_fd(of: *const Task) -> c_int {
    task(of).stop_pipe.as_raw_fd()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_ready(of: *const Task) {
    task(of).context.ready();
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_alive(of: *const Task) {
    task(of).context.alive();
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_status(of: *const Task, message: *const c_char) {
    task(of).context.status(from_c_string(message));
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_fail(of: *mut Task, message: *const c_char) {
    // SAFETY: as in `task`. No other code accesses the task while its function runs.
    unsafe { (*of).failure = Some(from_c_string(message).into_owned()) };
}
