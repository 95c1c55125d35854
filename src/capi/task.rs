//! Runs functions of a C program as tasks and checks.

use std::ffi::{CString, c_char, c_int, c_void};
use std::io::{self, PipeReader};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use woodward::embed::{Context, Outcome};

use super::call::{self, Calls, Function};
use super::{Host, from_c_string, usable_host};

/// A readiness or health check of the C program. It returns 0 on success.
type Probe = unsafe extern "C-unwind" fn(*mut c_void) -> c_int;

/// The C function of a task. It returns 0 when its work is done; any other value counts as a crash.
type Body = unsafe extern "C-unwind" fn(*mut Task, *mut c_void) -> c_int;

/// The opaque pointer that is passed back to the program's callback.
#[derive(Clone, Copy)]
pub struct Data(pub *mut c_void);

// SAFETY: the pointer is never dereferenced here. The header states that callbacks run in another
// thread, one call at a time.
unsafe impl Send for Data {}
// SAFETY: as for `Send`.
unsafe impl Sync for Data {}

/// One run of a task, as its C function sees it (`woodward_task`).
pub struct Task {
    context: Context,
    path: CString,
    /// Reaches end of file when a stop is requested, so that the function can `poll` for that.
    stop_pipe: PipeReader,
    failure: Option<String>,
}

/// Runs one generation of a task. [`Context::blocking`] gives it the rules of a Rust thread that
/// hangs.
async fn run(
    context: Context,
    body: Body,
    data: Data,
    calls: Arc<Calls>,
    turn: Arc<Mutex<()>>,
) -> Outcome {
    // The instances of a template share one function, and the header promises that its calls never
    // overlap.
    if turn.try_lock().is_err() {
        context.status("waiting for another instance to return");
    }
    let turn = tokio::select! {
        turn = turn.lock_owned() => turn,
        () = context.stopped() => return Ok(()),
    };
    context.status("");

    // The pipe is also closed if this future is dropped.
    let (stop_pipe, stop_writer) = io::pipe()?;
    let path = CString::new(context.path())?;
    let mut task = Task { context: context.clone(), path, stop_pipe, failure: None };
    let call = calls.begin(Function::Task(context.path().to_owned()));

    let mut thread = pin!(context.blocking(move || {
        let _turn = turn;
        // The block makes the closure capture all of `data`, which is `Send`, unlike its field.
        let Data(data) = { data };
        let own = &raw mut task;
        // SAFETY: the program registered this function and its data, and both stay valid until the
        // host is freed. The task outlives the call.
        let outcome = call::in_thread(Some(&call), move || unsafe { body(own, data) });
        outcome.map_err(|why| task.failure.take().unwrap_or(why))
    }));

    let outcome = tokio::select! {
        returned = &mut thread => returned?,
        () = context.stopped() => {
            drop(stop_writer);
            thread.await?
        }
    };
    Ok(outcome?)
}

/// Runs a check. It fails while its previous call is still running, because it need not be
/// thread-safe.
async fn check(
    function: Function,
    probe: Probe,
    data: Data,
    calls: Arc<Calls>,
) -> Result<(), String> {
    if calls.is_running(&function) {
        return Err("the previous call has not returned".to_owned());
    }

    let call = calls.begin(function);
    let answer = tokio::task::spawn_blocking(move || {
        let Data(data) = { data };
        // SAFETY: the program registered this function and its data, and both stay valid until the
        // host is freed.
        call::in_thread(Some(&call), move || unsafe { probe(data) })
    });
    answer.await.map_err(|error| error.to_string())?
}

// ---- C interface ----

#[unsafe(no_mangle)]
extern "C" fn woodward_host_task(
    of: *mut Host,
    child: *const c_char,
    body: Body,
    data: *mut c_void,
) {
    let Ok(host) = usable_host(of) else { return };
    let data = Data(data);
    let calls = host.calls.clone();
    let turn = Arc::new(Mutex::new(()));

    let start = move |context| run(context, body, data, calls.clone(), turn.clone());
    host.update_builder(|builder| builder.task(from_c_string(child), start));
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_check(
    of: *mut Host,
    name: *const c_char,
    probe: Probe,
    data: *mut c_void,
) {
    let Ok(host) = usable_host(of) else { return };
    let data = Data(data);
    let calls = host.calls.clone();
    let name = from_c_string(name);
    let function = Function::Check(name.to_string());

    let start = move || check(function.clone(), probe, data, calls.clone());
    host.update_builder(|builder| builder.check(&name, start));
}

/// Dereferences a task pointer.
fn task<'a>(task: *const Task) -> &'a Task {
    // SAFETY: the header requires the pointer that was passed to the task function, while that
    // function is running.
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
    task(of).context.is_stopping().into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_sleep(of: *const Task, seconds: f64) -> c_int {
    // A value that overflows, such as HUGE_VAL, means forever. A negative value means no wait.
    let longest = if seconds > 0.0 { Duration::MAX } else { Duration::ZERO };
    task(of).context.wait_for_stop(Duration::try_from_secs_f64(seconds).unwrap_or(longest)).into()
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
