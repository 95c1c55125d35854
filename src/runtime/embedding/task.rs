//! Tasks and checks that an embedding program supplies. A task is a future that is supervised in
//! place of a process.
//!
//! Both run on the program's own runtime, so that one that blocks its thread does not delay
//! supervision. The same goes for the `Display` of their errors. Their destructors run on threads
//! of their own ([`disposal`]).

mod blocking;
mod disposal;
mod polling;
mod run;
mod subtask;

use std::any::Any;
use std::collections::HashMap;
use std::error::Error;
use std::fmt::{self, Debug};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::task::JoinHandle;
use woodward_host::os::own_process::library_thread::ThreadSpawner;
pub use woodward_model::plan::CHECK_PREFIX;
use woodward_model::plan::ChildPath;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

pub use blocking::block_on;
use disposal::Disposals;
use polling::PolledChecks;
use run::{Run, Runs};
pub(crate) use run::{TaskExit, TaskHandle, start};

/// The result of a task. `Ok` is a normal exit, and an error is a crash. The error and its
/// [sources](Error::source) are recorded as the cause.
pub type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// The function of a task. It is called once for each start.
pub type Body = Arc<dyn Fn(Context) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync>;

/// A check closure. Its error is a short description of the problem.
pub type CheckFn =
    Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> + Send + Sync>;

/// The registry of a program's tasks, by path, and of its checks, by name. Clones share their
/// contents.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Registry>);

#[derive(Default)]
struct Registry {
    /// The runtime for tasks and checks. If it is not set, they run on the dispatcher's runtime.
    runtime: OnceLock<tokio::runtime::Handle>,
    /// Starts the threads for destructors. The supervision thread owns it.
    spawner: OnceLock<Weak<ThreadSpawner>>,
    /// The program's run state, where its services leave instructions for a stop without the
    /// program.
    directory: OnceLock<PathBuf>,
    /// The value that each task gets as [`Context::host`].
    host: Mutex<Option<Host>>,
    runs: Runs,
    polled_checks: PolledChecks,
    disposals: Disposals,
    bodies: Mutex<HashMap<Box<str>, Body>>,
    checks: Mutex<HashMap<Box<str>, CheckFn>>,
}

/// A value of the module `embed`, whose types this module cannot name.
type Host = Arc<dyn Any + Send + Sync>;

/// One run of a task, as the task itself sees it. `embed` wraps it, and documents its methods.
#[derive(Clone)]
pub struct Context {
    identity: TaskIdentity,
    run: Run,
    notifier: Notifier,
    span: tracing::Span,
    /// The runtime on which the task runs.
    runtime: tokio::runtime::Handle,
    host: Option<Host>,
}

/// Identifies one run of a task.
#[derive(Clone)]
pub(crate) struct TaskIdentity {
    pub(crate) path: Arc<str>,
    pub(crate) generation: u64,
    /// The names and values of the arguments, if the task is an instance of a template.
    pub(crate) arguments: Arc<Vec<(String, String)>>,
}

/// A message from a task to its worker, like those of sd_notify.
pub(crate) enum Notification {
    Ready,
    Alive,
    Status(String),
}

/// The callback that receives a task's notifications.
#[derive(Clone)]
pub(crate) struct Notifier(Arc<dyn Fn(Notification) + Send + Sync>);

impl Tasks {
    /// Registers the function of the task at `path`.
    pub fn add(&mut self, path: &str, body: Body) {
        self.0.bodies.locked().insert(path.into(), body);
    }

    /// Returns whether a function is registered for `path`.
    pub fn contains(&self, path: &str) -> bool {
        self.0.bodies.locked().contains_key(path)
    }

    /// Sets the runtime on which all tasks and checks run.
    pub fn set_runtime(&self, runtime: tokio::runtime::Handle) {
        let _ = self.0.runtime.set(runtime);
    }

    pub fn set_host(&self, host: Host) {
        *self.0.host.locked() = Some(host);
    }

    pub fn set_directory(&self, directory: PathBuf) {
        let _ = self.0.directory.set(directory);
    }

    /// Returns the directory of the program's run state, or `None` in the daemon.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.0.directory.get().map(PathBuf::as_path)
    }

    /// Registers a check. `name` starts with [`CHECK_PREFIX`]; a check that belongs to one child
    /// has that child's path in front of it.
    pub fn add_check(&self, name: &str, check_fn: CheckFn) {
        self.0.checks.locked().insert(name.into(), check_fn);
    }

    /// Returns whether a check is registered under `name`, which is given as for
    /// [`Tasks::add_check`].
    pub fn has_check(&self, name: &str) -> bool {
        self.0.checks.locked().contains_key(name)
    }

    /// Swaps `body` with the function that is registered for `path`.
    pub(crate) fn exchange_body(&self, path: &str, body: &mut Option<Body>) {
        super::branch::exchange_entry(&mut self.0.bodies.locked(), path, body);
    }

    /// Swaps `check` with the check that is registered as `name`.
    pub(crate) fn exchange_check(&self, name: &str, check: &mut Option<CheckFn>) {
        super::branch::exchange_entry(&mut self.0.checks.locked(), name, check);
    }

    /// Returns the function of a task. An instance uses that of its template.
    pub(crate) fn get(&self, path: &str) -> Option<Body> {
        self.0.bodies.locked().get(ChildPath::new(path).planned()).cloned()
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        match self.0.runtime.get() {
            Some(runtime) => runtime.spawn(future),
            None => spawn(future),
        }
    }

    /// Runs the check `name` for the child at `path`. The child's own check takes precedence over a
    /// global one.
    pub(crate) async fn run_check(&self, path: &str, name: &str) -> Result<(), String> {
        self.try_check(path, name).await?
    }

    /// Like [`Tasks::run_check`], with an outer error for a check that returned no result.
    pub(crate) async fn try_check(
        &self,
        path: &str,
        name: &str,
    ) -> Result<Result<(), String>, String> {
        let checks = || self.0.checks.locked();
        let own = checks().get(&*format!("{}{name}", ChildPath::new(path).planned())).cloned();
        let Some(check_fn) = own.or_else(|| checks().get(name).cloned()) else {
            return Err(format!("this program has not registered a check named {name}"));
        };
        // Call the closure inside the spawned task, so that a panic becomes a failed check.
        let check = self.0.polled_checks.track(path, boxed(async move { check_fn().await }));
        let mut asked = AbortOnDrop(self.spawn(check));
        match (&mut asked.0).await {
            Ok(answer) => Ok(answer),
            Err(error) if error.is_panic() => Err(self.dispose_of_panic(path, error.into_panic())),
            Err(_) => Err("the async runtime of this program has shut down".to_owned()),
        }
    }
}

/// Aborts a running check when its result is no longer awaited.
struct AbortOnDrop(JoinHandle<Result<(), String>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.bodies.locked().keys()).finish()
    }
}

impl Context {
    /// Returns the full path of this task, such as `site/poller`.
    pub fn path(&self) -> &str {
        &self.identity.path
    }

    /// Returns the generation number, which identifies this run of the task and increases with each
    /// start.
    pub fn generation(&self) -> u64 {
        self.identity.generation
    }

    /// Returns the value of an argument that was passed to `Control::spawn_instance`, or `None` if
    /// there is no argument with this name.
    pub fn argument(&self, name: &str) -> Option<&str> {
        self.identity
            .arguments
            .iter()
            .rev()
            .find(|(given, _)| given == name)
            .map(|(_, value)| value.as_str())
    }

    /// Waits until the task is requested to stop.
    pub async fn stopped(&self) {
        self.run.until(|state| state.stop).await;
    }

    /// Returns the value of [`Tasks::set_host`].
    pub fn host<T: 'static>(&self) -> Option<&T> {
        self.host.as_deref()?.downcast_ref()
    }

    /// Keeps the task's future from being dropped when it is killed. The task must instead wait for
    /// [`Context::aborted`], end whatever it has spawned, and return.
    pub fn defer_abort(&self) {
        self.run.change(|state| state.defers_abort = true);
    }

    /// Notes that a thread does the task's cleanup, so that dropping its future loses nothing.
    pub fn clean_up_on_thread(&self) {
        self.run.change(|state| state.cleans_up_on_thread = true);
    }

    /// Returns whether the task has been killed.
    pub fn is_aborted(&self) -> bool {
        self.run.state().abort
    }

    /// Waits until the task is killed.
    pub async fn aborted(&self) {
        self.run.until(|state| state.abort).await;
    }

    /// Reports that the task is ready, like `READY=1` in sd_notify.
    pub fn ready(&self) {
        (self.notifier.0)(Notification::Ready);
    }

    /// Feeds the task's watchdog, like `WATCHDOG=1` in sd_notify.
    pub fn alive(&self) {
        (self.notifier.0)(Notification::Alive);
    }

    /// Sets a line of text that `woodward status` shows, like `STATUS=` in sd_notify.
    pub fn status(&self, text: impl Into<String>) {
        (self.notifier.0)(Notification::Status(text.into()));
    }
}

impl Notifier {
    pub(crate) fn new(callback: impl Fn(Notification) + Send + Sync + 'static) -> Notifier {
        Notifier(Arc::new(callback))
    }
}

/// The most errors of a chain that are shown. A `source` method can form a cycle.
const MAX_CAUSES: usize = 16;

/// Returns an error and its sources.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source()).take(1 + MAX_CAUSES)
}

/// Formats an error with its [sources](Error::source), separated by colons, as woodward does for
/// the error of a task or an actor. A source that the error before it already quotes is left out.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for source in causes(error).skip(1) {
        let cause = source.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

impl Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TaskIdentity { path, generation, .. } = &self.identity;
        f.debug_struct("Context")
            .field("path", path)
            .field("generation", generation)
            .finish_non_exhaustive()
    }
}

/// Describes a panic as the cause of a crash.
fn describe_panic(panic: &(dyn Any + Send)) -> String {
    format!("panicked: {}", panic_message(panic))
}

/// Returns the message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".to_owned())
}
