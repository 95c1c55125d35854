//! Tasks as children: a future of this program in the place of a process; and checks that are closures of this program.
//!
//! Both run where the program wants them, in a runtime of its own, so that one that blocks its thread keeps nobody else from
//! being looked after.

use std::any::Any;
use std::collections::HashMap;
use std::error::Error;
use std::fmt::{self, Debug};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};

/// How a task ends: well, or with an error, which is a crash.
pub type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// What a task does, once for each generation.
pub type Body = Arc<dyn Fn(Context) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync>;

/// A check of this program; an error says in one clause what is wrong.
pub(crate) type Ask = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> + Send + Sync>;

/// A probe command that begins with it is a check of this program: `@ping`.
pub(crate) const OWN: char = '@';

/// The tasks of this program, by path, and its checks, by name.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Own>);

#[derive(Default)]
struct Own {
    /// Where they run; none: where the kernel does.
    on: OnceLock<tokio::runtime::Handle>,
    bodies: Mutex<HashMap<Box<str>, Body>>,
    checks: Mutex<HashMap<Box<str>, Ask>>,
}

/// What a task knows of its place.
#[derive(Clone)]
pub struct Context {
    place: Place,
    asked: watch::Receiver<bool>,
    words: Words,
}

/// Which task, and which start of it.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) path: Arc<str>,
    pub(super) generation: u64,
    /// Names and values; of an instance.
    pub(super) arguments: Arc<Vec<(String, String)>>,
}

/// What a task says of itself.
pub(super) enum Word {
    Ready,
    Alive,
    Status(String),
}

/// Where that goes.
#[derive(Clone)]
pub(super) struct Words(Arc<dyn Fn(Word) + Send + Sync>);

/// How a task has ended.
pub(super) enum End {
    Done,
    Failed(String),
    Aborted,
}

/// By which a running task is led.
#[derive(Debug)]
pub(super) struct TaskHandle {
    ask: watch::Sender<bool>,
    abort: AbortHandle,
}

impl Tasks {
    /// A task at a path.
    pub fn add(&mut self, path: &str, body: Body) {
        lock(&self.0.bodies).insert(path.into(), body);
    }

    /// Whether there is a task for this path.
    pub(crate) fn has(&self, path: &str) -> bool {
        lock(&self.0.bodies).contains_key(path)
    }

    /// All of them run in this runtime.
    pub(crate) fn run_on(&self, runtime: tokio::runtime::Handle) {
        let _ = self.0.on.set(runtime);
    }

    /// A check by its name, which begins with [`OWN`]; one of a single child has its path in front.
    pub(crate) fn add_check(&self, name: &str, ask: Ask) {
        lock(&self.0.checks).insert(name.into(), ask);
    }

    /// The child is no more.
    pub(super) fn forget(&self, path: &str) {
        lock(&self.0.bodies).remove(path);
        lock(&self.0.checks)
            .retain(|name, _| name.strip_prefix(path).is_none_or(|rest| !rest.starts_with(OWN)));
    }

    /// Of an instance that of its template.
    pub(super) fn get(&self, path: &str) -> Option<Body> {
        lock(&self.0.bodies).get(template(path)).cloned()
    }

    fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match self.0.on.get() {
            Some(runtime) => runtime.spawn(future),
            None => tokio::spawn(future),
        }
    }

    /// Asks the check of this name for a child.
    pub(super) async fn ask(&self, path: &str, name: &str) -> Result<(), String> {
        let checks = || lock(&self.0.checks);
        let own = checks().get(&*format!("{}{name}", template(path))).cloned();
        let Some(ask) = own.or_else(|| checks().get(name).cloned()) else {
            return Err(format!("this program has no check {name}"));
        };
        // Inside the task: one that panics is one that fails.
        let mut asked = Asked(self.spawn(async move { ask().await }));
        match (&mut asked.0).await {
            Ok(answer) => answer,
            Err(error) if error.is_panic() => Err(format!("panicked: {}", text_of(&*error.into_panic()))),
            Err(_) => Err("the async runtime of this program has shut down".to_owned()),
        }
    }
}

/// Nobody waits for the answer any more when it is dropped.
struct Asked(JoinHandle<Result<(), String>>);

impl Drop for Asked {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn template(path: &str) -> &str {
    path.split('#').next().unwrap_or(path)
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(lock(&self.0.bodies).keys()).finish()
    }
}

impl Context {
    /// Full path of this child.
    pub fn path(&self) -> &str {
        &self.place.path
    }

    /// The number of this start; greater at each.
    pub fn generation(&self) -> u64 {
        self.place.generation
    }

    /// Of an instance: what it was started with under this name.
    pub fn argument(&self, name: &str) -> Option<&str> {
        self.place.arguments.iter().rev().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// Resolves when the task is asked to stop. It then has its `shutdown` time before it is aborted.
    pub async fn stopped(&self) {
        // A sender that is gone means that nobody waits for this task any more.
        let _ = self.asked.clone().wait_for(|asked| *asked).await;
    }

    /// For a task that says itself when it is ready (sd_notify's `READY=1`).
    pub fn ready(&self) {
        (self.words.0)(Word::Ready);
    }

    /// For a task with a watchdog: it is alive (sd_notify's `WATCHDOG=1`).
    pub fn alive(&self) {
        (self.words.0)(Word::Alive);
    }

    /// One line that `status` shows (sd_notify's `STATUS=`); empty: none.
    pub fn status(&self, text: impl Into<String>) {
        (self.words.0)(Word::Status(text.into()));
    }
}

impl Words {
    pub(super) fn new(hear: impl Fn(Word) + Send + Sync + 'static) -> Words {
        Words(Arc::new(hear))
    }
}

impl TaskHandle {
    /// Asks it to stop.
    pub(super) fn ask(&self) {
        self.ask.send_replace(true);
    }

    /// Drops the future at its next point of waiting.
    pub(super) fn pull(&self) {
        self.abort.abort();
    }
}

/// Starts a task; `over` is called once, when it has ended and its future is dropped.
pub(super) fn start(
    tasks: &Tasks,
    body: Body,
    place: Place,
    words: Words,
    over: impl FnOnce(End) + Send + 'static,
) -> TaskHandle {
    let (ask, asked) = watch::channel(false);
    let context = Context { place, asked, words };
    // Inside the task: a body that panics before its first future is one that crashed.
    let task = tasks.spawn(async move { body(context).await });
    let abort = task.abort_handle();
    tokio::spawn(async move {
        over(match task.await {
            Ok(Ok(())) => End::Done,
            Ok(Err(error)) => End::Failed(error.to_string()),
            Err(error) if error.is_cancelled() => End::Aborted,
            Err(error) => End::Failed(format!("panicked: {}", text_of(&*error.into_panic()))),
        });
    });
    TaskHandle { ask, abort }
}

/// What a panic says.
pub(super) fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".to_owned())
}
