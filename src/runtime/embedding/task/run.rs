//! One run of a task: its future, its threads and its subtasks. Like the processes in a service's
//! cgroup, they must all be gone before the next generation starts.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

use super::polling::Polls;
use super::{Body, Context, Notifier, TaskIdentity, Tasks, error_chain};

/// The state of a run, which its worker, its future and its threads share.
#[derive(Clone, Debug)]
pub(crate) struct Run(watch::Sender<RunState>, Arc<Details>);

#[derive(Debug, Default)]
struct Details {
    polls: Polls,
    /// The cause of the first failure of a subtask.
    failure: OnceLock<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunState {
    pub(super) stop: bool,
    pub(super) abort: bool,
    /// Set by [`Context::defer_abort`].
    pub(super) defers_abort: bool,
    /// Set by [`Context::clean_up_on_thread`].
    pub(super) cleans_up_on_thread: bool,
    pub(super) has_future: bool,
    /// The number of threads and subtasks.
    helpers: usize,
    has_failed_subtask: bool,
    was_awaited: bool,
}

impl RunState {
    fn is_over(&self) -> bool {
        !self.has_future && self.helpers == 0
    }
}

impl Run {
    pub(super) fn state(&self) -> RunState {
        *self.0.borrow()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut RunState)) {
        self.0.send_modify(change);
    }

    /// Returns a guard that makes the change when it is dropped.
    pub(super) fn on_drop(&self, change: fn(&mut RunState)) -> RunGuard {
        RunGuard { run: self.clone(), change }
    }

    /// Counts a thread or a subtask until the guard is dropped. Returns `None` if the task has
    /// exited.
    pub(super) fn add_helper(&self) -> Option<RunGuard> {
        let is_current = self.0.send_if_modified(|state| {
            if state.has_future {
                state.helpers += 1;
            }
            state.has_future
        });
        is_current.then(|| self.on_drop(|state| state.helpers -= 1))
    }

    /// Makes the run crash because of a subtask.
    pub(super) fn fail(&self, cause: String) {
        self.1.failure.get_or_init(|| cause);
        self.change(|state| state.has_failed_subtask = true);
    }

    pub(super) fn polls(&self) -> &Polls {
        &self.1.polls
    }

    pub(super) async fn until(&self, condition: impl FnMut(&RunState) -> bool) {
        // This cannot fail, because the run is a sender.
        let _ = self.0.subscribe().wait_for(condition).await;
    }

    /// Waits until the future has been dropped and all threads have returned.
    pub(crate) async fn over(&self) {
        self.until(RunState::is_over).await;
    }

    /// Notes that a start waits for this run, and returns whether it is the first to do so.
    pub(crate) fn begin_wait(&self) -> bool {
        self.0.send_if_modified(|state| !std::mem::replace(&mut state.was_awaited, true))
    }

    /// Returns whether this is the run of an actor.
    pub(crate) fn is_actor(&self) -> bool {
        self.state().defers_abort
    }
}

/// See [`Run::on_drop`].
pub(super) struct RunGuard {
    run: Run,
    change: fn(&mut RunState),
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.run.change(self.change);
    }
}

/// Warns if the program's runtime drops a task that has not returned. The warning does not go
/// through the tree's events, because the program is about to exit.
struct WarnOnDrop<'a> {
    task: &'a Context,
    has_returned: bool,
}

impl Drop for WarnOnDrop<'_> {
    fn drop(&mut self) {
        let state = self.task.run.state();
        // The tree reports the kills that it has requested.
        if self.has_returned || state.abort || state.cleans_up_on_thread {
            return;
        }

        let path = self.task.path();
        let text = format!(
            "{path} was dropped without its cleanup, because the async runtime has shut down; \
             await `finish` before `main` returns"
        );
        if tracing::enabled!(target: "woodward::task", tracing::Level::WARN) {
            tracing::warn!(target: "woodward::task", path, "{text}");
        } else {
            print_stderr(format_args!("warning: {text}"));
        }
    }
}

/// The runs that are not over, by path. An abandoned run stays here even if its child is removed,
/// because a new child may take the same ID.
#[derive(Default)]
pub(super) struct Runs(Mutex<HashMap<Arc<str>, Run>>);

impl Tasks {
    /// Returns the run of `path` that is not over yet, if there is one.
    pub(crate) fn unfinished_run(&self, path: &str) -> Option<Run> {
        self.0.runs.0.locked().get(path).filter(|run| !run.state().is_over()).cloned()
    }

    /// Returns the paths of the tasks that have received a stop request and are still running.
    pub fn lingering(&self) -> Vec<Arc<str>> {
        let lingers = |state: RunState| (state.stop || state.abort) && !state.is_over();
        let runs = self.0.runs.0.locked();
        runs.iter().filter(|(_, run)| lingers(run.state())).map(|(path, _)| path.clone()).collect()
    }

    /// Returns whether the future of any task still exists. After the end of the tree, that means
    /// that it blocks a thread of the program's runtime.
    pub fn has_futures(&self) -> bool {
        self.0.runs.0.locked().values().any(|run| run.state().has_future)
    }

    /// Requests all tasks to stop and waits for them. This is for a tree that has lost its
    /// supervision.
    pub async fn stop_all(&self) {
        let runs: Vec<Run> = self.0.runs.0.locked().values().cloned().collect();
        for run in &runs {
            run.change(|state| state.stop = true);
        }
        for run in &runs {
            run.over().await;
        }
    }

    fn forget_run(&self, path: &str) {
        let mut runs = self.0.runs.0.locked();
        // The next run may have taken the entry already.
        if runs.get(path).is_some_and(|run| run.state().is_over()) {
            runs.remove(path);
        }
    }
}

/// How a task has exited.
pub(crate) enum TaskExit {
    /// It returned `Ok` on its own.
    Done,
    /// It returned `Ok` after a request to stop.
    Stopped,
    Failed(String),
    Aborted,
}

/// The handle that stops or aborts a running task.
#[derive(Clone, Debug)]
pub(crate) struct TaskHandle {
    run: Run,
    abort: AbortHandle,
}

impl TaskHandle {
    /// Requests the task to stop, which resolves [`Context::stopped`].
    pub(crate) fn request_stop(&self) {
        self.run.change(|state| state.stop = true);
    }

    /// Drops the task's future at its next `.await`, unless the task has
    /// [deferred](Context::defer_abort) that.
    pub(crate) fn abort(&self) {
        // The request comes first, so that a task that defers the abort at this moment finds it.
        self.run.change(|state| state.abort = true);
        if !self.run.state().defers_abort {
            self.abort.abort();
        }
    }

    /// Returns whether the future has been dropped and all threads have returned.
    pub(crate) fn is_over(&self) -> bool {
        self.run.state().is_over()
    }
}

/// Starts a task. `on_exit` is called once, when the run is over, or when its threads have
/// outlasted its future by `thread_timeout`.
pub(crate) fn start(
    tasks: &Tasks,
    body: Body,
    identity: TaskIdentity,
    notifier: Notifier,
    thread_timeout: Duration,
    on_exit: impl FnOnce(TaskExit) + Send + 'static,
) -> TaskHandle {
    let path = identity.path.clone();
    let run = Run(
        watch::Sender::new(RunState { has_future: true, ..RunState::default() }),
        Arc::default(),
    );
    tasks.0.runs.0.locked().insert(path.clone(), run.clone());

    let host = tasks.0.host.locked().clone();
    let future_guard = run.on_drop(|state| state.has_future = false);
    // The span, the function and its error are all code of the program, so only the spawned task
    // uses them.
    let mut task = tasks.spawn(boxed(async move {
        let future_guard = future_guard;
        // At this level, no filter hides the span from the lines that it lets through.
        let span = tracing::error_span!(target: "woodward::task", "task", path = &*identity.path, generation = identity.generation);
        let runtime = tokio::runtime::Handle::current();
        let context = Context { identity, run: future_guard.run.clone(), notifier, span, runtime, host };

        let own = context.clone();
        let mut warning = WarnOnDrop { task: &context, has_returned: false };
        let result = context.supervise(async move { body(own).await.map_err(|error| error_chain(&*error)) }).await;
        warning.has_returned = true;
        result
    }));
    let handle = TaskHandle { run: run.clone(), abort: task.abort_handle() };

    // The guard also stops a task that is no longer supervised, because this runtime has shut down.
    let stop_guard = run.on_drop(|state| state.stop = true);
    let tasks = tasks.clone();
    let own = handle.clone();
    spawn(async move {
        let result = tokio::select! {
            biased;
            result = &mut task => Some(result),
            () = run.until(|state| state.has_failed_subtask && !state.stop) => {
                own.abort();
                None
            }
        };

        let requested = run.state();
        let exit = match (result, run.1.failure.get()) {
            (Some(Ok(Err(why))), _) => TaskExit::Failed(why),
            (Some(Err(error)), _) if error.is_panic() => {
                TaskExit::Failed(tasks.dispose_of_panic(&path, error.into_panic()))
            }
            (_, Some(why)) => TaskExit::Failed(why.clone()),
            (Some(Ok(_)), None) if !requested.abort && requested.stop => TaskExit::Stopped,
            (Some(Ok(_)), None) if !requested.abort => TaskExit::Done,
            _ => TaskExit::Aborted,
        };

        drop(stop_guard);
        let _ = tokio::time::timeout(thread_timeout, run.over()).await;
        on_exit(exit);

        run.over().await;
        tasks.forget_run(&path);
    });
    handle
}
