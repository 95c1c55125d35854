//! Functions of the program as tasks.

use std::ffi::{CString, c_char, c_int, c_void};
use std::io::{self, PipeReader};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use woodward::embed::{Context, Outcome};

use super::text;

/// What a task does: 0 is done, anything else a crash.
pub type Body = unsafe extern "C" fn(*mut Task, *mut c_void) -> c_int;

/// What the program wants to have back in its function.
#[derive(Clone, Copy)]
pub struct Data(pub *mut c_void);

// SAFETY: never looked at here; the program is told that its function runs in another thread, and in one at a time.
unsafe impl Send for Data {}
// SAFETY: the same.
unsafe impl Sync for Data {}

/// One start of a task, for its function.
pub struct Task {
    context: Context,
    path: CString,
    stop: Arc<Stop>,
    /// Ends when it is asked to return.
    end: PipeReader,
    failure: Option<String>,
}

/// Whether it is asked to return.
#[derive(Default)]
struct Stop(Mutex<bool>, Condvar);

impl Stop {
    fn ask(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.1.notify_all();
    }

    /// Waits for it, at most so long.
    fn within(&self, time: Duration) -> bool {
        let asked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.1.wait_timeout_while(asked, time, |asked| !*asked);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// The function in the shape that the tree wants.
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
    let (end, ends) = io::pipe()?;
    let stop = Arc::new(Stop::default());
    let path = CString::new(context.path())?;
    let mut task = Task { context: context.clone(), path, stop: stop.clone(), end, failure: None };
    let (tell, mut told) = oneshot::channel();
    // Asked to return also when nobody waits for it any more.
    let asked = Asked(stop, Some(ends));
    let thread =
        std::thread::Builder::new().name(context.path().rsplit('/').next().unwrap_or_default().to_owned());
    thread.spawn(move || {
        let _free = free;
        let Data(data) = { data };
        // SAFETY: the program has given both for this, and they hold until the host is freed.
        let code = unsafe { body(&mut task, data) };
        // It may have been given up.
        let _ = tell.send((code, task.failure.take()));
    })?;
    let (code, failure) = tokio::select! {
        told = &mut told => told?,
        () = context.stopped() => {
            drop(asked);
            told.await?
        }
    };
    match code {
        0 => Ok(()),
        code => Err(failure.unwrap_or_else(|| format!("returned {code}")).into()),
    }
}

struct Asked(Arc<Stop>, Option<io::PipeWriter>);

impl Drop for Asked {
    fn drop(&mut self) {
        self.0.ask();
        self.1 = None;
    }
}

// ---- what C sees ------------------------------------------------------------------------------------------------------

/// The task behind a pointer.
fn task<'a>(task: *const Task) -> &'a Task {
    // SAFETY: the one that the function was called with, which has not returned, as the header asks.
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
    task(of).stop.within(Duration::ZERO).into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_sleep(of: *const Task, seconds: f64) -> c_int {
    // More than can be counted, such as HUGE_VAL, is for ever; below 0 is no time.
    let longest = if seconds > 0.0 { Duration::MAX } else { Duration::ZERO };
    task(of).stop.within(Duration::try_from_secs_f64(seconds).unwrap_or(longest)).into()
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_fd(of: *const Task) -> c_int {
    task(of).end.as_raw_fd()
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
extern "C" fn woodward_task_status(of: *const Task, words: *const c_char) {
    task(of).context.status(text(words));
}

#[unsafe(no_mangle)]
extern "C" fn woodward_task_fail(of: *mut Task, words: *const c_char) {
    // SAFETY: as for `task`; nobody else has it while its function runs.
    unsafe { (*of).failure = Some(text(words).into_owned()) };
}
