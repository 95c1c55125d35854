//! Waits for a tree to terminate, and turns what went wrong into an error.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use woodward_engine::effect::TreeEnd;

use super::job::JobError;
use super::last_output::with_output;
use super::stops::Role;
use super::{
    ActorError, ChildError, Control, Event, FailedStop, Lost, Outcome, Refused, Running, error_chain,
};
use crate::record::events::typed;
use crate::record::state::Cause;
use crate::runtime::embedding::task::causes;

/// How long the callers of `run_job` may take to collect their results once the tree has terminated.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The failure of a tree as a whole. See [`FinishError::tree`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TreeError {
    /// The root supervisor exceeded its restart limit or failed to start, or an essential child failed. It is
    /// displayed as, for example, `site gave up: site/mount: exit 1, 2 times in 5s`.
    #[error("{tree} gave up: {cause}")]
    #[non_exhaustive]
    GaveUp {
        /// The ID of the root supervisor.
        tree: String,
        /// The path of the child whose failure escalated, how it failed, and the last output of its process.
        cause: String,
        /// How the tree terminated.
        end: TreeEnd,
    },
    /// The supervision thread failed or the keeper was killed.
    #[error(transparent)]
    Lost(#[from] Lost),
}

/// The error of [`Running::finish`] and [`Running::finish_after`]. At least one of its fields is set, and it
/// is displayed with all of them.
#[derive(Debug)]
#[non_exhaustive]
pub struct FinishError {
    /// Set if the tree has given up or its supervision was lost.
    pub tree: Option<TreeError>,
    /// The error of the work that was passed to [`Running::finish_after`].
    pub work: Option<Box<dyn Error + Send + Sync>>,
    /// The children that did not stop cleanly, as [`Control::failed_stops`] lists them.
    pub failed_stops: Vec<FailedStop>,
}

impl Error for FinishError {}

impl fmt::Display for FinishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> = self.tree.iter().map(TreeError::to_string).collect();
        parts.extend(self.work.iter().map(|error| error_chain(&**error)));
        parts.extend(self.failed_stops.iter().map(FailedStop::to_string));
        f.write_str(&parts.join("; "))
    }
}

impl Running {
    /// Waits until the tree terminates, and succeeds only if every child has stopped cleanly. With
    /// [`Builder::handle_signals`](super::Builder::handle_signals), this is the recommended last line of `main`.
    /// If `main` has work of its own, pass that to [`Running::finish_after`] instead.
    ///
    /// # Errors
    /// Fails with the cause if the tree gives up, if its supervision is lost, or if a child has
    /// [failed to stop](Control::failed_stops). A stop request that arrives while the tree is giving up does
    /// not change that result.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let dome = Task::new("dome", |task| async move {
    ///     task.stopped().await;
    ///     Err("the shutter is jammed".into())
    /// });
    /// let running = Builder::new(Supervisor::new("site").child(dome)).start().await?;
    /// assert!(running.ready().await);
    /// running.shut_down();
    /// let error = running.finish().await.unwrap_err();
    /// assert_eq!(error.to_string(), "site/dome did not stop cleanly: the shutter is jammed");
    /// # Ok(()) }
    /// ```
    pub async fn finish(self) -> Result<(), FinishError> {
        self.finish_after(std::future::pending()).await
    }

    /// Runs `work`, and then stops the tree in order, even if `work` has failed. If the tree terminates
    /// first, `work` is dropped. If `work` is waiting in [`Control::run_job`] then, it still gets that result,
    /// and runs until its next `.await`.
    ///
    /// Put the part of `main` that uses `?` here. An early return from `main` shuts the runtime down, and
    /// async tasks and actors cannot clean up without it.
    ///
    /// # Errors
    /// Fails if `work` fails, and in the cases of [`Running::finish`].
    ///
    /// A stop of the tree, for example at Ctrl-C, interrupts the calls of `work`. It is not a failure if `work`
    /// then returns the error of such a call, or an error that has it as a source. These errors are a stopped
    /// job or child, a [`Refused`] and an [`ActorError`].
    ///
    /// # Examples
    /// ```
    /// # use woodward::embed::{Builder, Supervisor};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let running = Builder::new(Supervisor::new("site")).start().await?;
    /// let night = async { Err("it is raining".into()) };
    /// assert_eq!(running.finish_after(night).await.unwrap_err().to_string(), "it is raining");
    /// # Ok(()) }
    /// ```
    pub async fn finish_after(mut self, work: impl Future<Output = Outcome>) -> Result<(), FinishError> {
        let control = self.control();
        let ended = async {
            // `wait` returns the same result again.
            let _ = self.ended().await;
            jobs_delivered(&control).await;
        };
        let work = tokio::select! {
            biased;
            () = ended => None,
            outcome = work => outcome.err(),
        };

        let is_ending = *control.stops.is_ending().borrow();
        let work = work.filter(|error| !(is_ending && is_interruption(&**error)));

        control.shut_down();
        let tree = self.wait().await.err();
        let failed_stops = control.stops.failures(|role| role == Role::Device);

        if tree.is_none() && work.is_none() && failed_stops.is_empty() {
            return Ok(());
        }
        Err(FinishError { tree, work, failed_stops })
    }

    /// Waits until the tree terminates, and cleans up after it. All events have been passed to `tracing` when
    /// it returns, unless the subscriber blocks for more than two seconds.
    ///
    /// It returns `Ok` after [`Control::shut_down`], and after the tree has shut itself down because its
    /// [significant](super::Child::significant) or essential children are done. Dropping the future drops the
    /// [`Running`], which begins a shutdown.
    ///
    /// Prefer [`Running::finish`], which also fails if a child has not stopped cleanly.
    ///
    /// # Errors
    /// Fails with the cause if the tree gives up, or if its supervision is lost.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mount = Task::new("mount", |_| async { Err("the serial line is gone".into()) });
    /// let running = Builder::new(Supervisor::new("site").child(mount)).start().await?;
    /// let error = running.wait().await.unwrap_err();
    /// assert!(error.to_string().starts_with("site gave up: site/mount: the serial line is gone"));
    /// # Ok(()) }
    /// ```
    #[doc(hidden)]
    pub async fn wait(mut self) -> Result<(), TreeError> {
        let control = self.control();
        // `stop` returns the same result again.
        let _ = self.ended().await;
        judge(&control, self.stop().await?)
    }

    /// Like [`Running::wait`], but also stops the tree in order at SIGTERM or SIGINT, and returns `Ok` then.
    /// A second signal kills whatever is still running.
    ///
    /// Prefer [`Running::finish`] with [`Builder::handle_signals`](super::Builder::handle_signals), which also
    /// covers the start of the tree. This method installs the same signal handlers.
    ///
    /// # Errors
    /// Fails with the cause if the tree gives up, or if its supervision is lost.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let running = Builder::new(tree).start().await?;
    /// # running.shut_down();
    /// running.wait_with_signals().await?;
    /// # Ok(()) }
    /// ```
    #[doc(hidden)]
    pub async fn wait_with_signals(self) -> Result<(), TreeError> {
        let control = self.control();
        judge(&control, self.stop_on_signals().await?)
    }
}

/// Waits until the calls of `run_job` have returned. The timeout is for a call that is no longer polled.
async fn jobs_delivered(control: &Control) {
    // The caller's runtime may have no timers.
    let timeout = async { control.runtime.spawn(async { tokio::time::sleep(DELIVERY_TIMEOUT).await }).await };
    tokio::select! {
        biased;
        () = control.stops.job_calls.closed() => {}
        _ = timeout => {}
    }
}

/// Returns whether the error, or one of its sources, is what a call returns when the tree stops during it.
fn is_interruption(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|error| {
        matches!(
            error.downcast_ref(),
            Some(JobError::Child(ChildError::Stopped { .. }) | JobError::Refused(_))
        ) || matches!(error.downcast_ref(), Some(ChildError::Stopped { .. }))
            || error.is::<Refused>()
            || error.is::<ActorError>()
    })
}

fn judge(control: &Control, end: TreeEnd) -> Result<(), TreeError> {
    let events = control.handle.record().facts(&control.root);
    let recorded = events.iter().rev().find_map(|event| match event.event() {
        typed::Event::TreeEnded { failure, .. } => Some(failure),
        _ => None,
    });

    let cause = match (end, recorded.flatten().or_else(|| control.stops.gave_up())) {
        (TreeEnd::Stopped | TreeEnd::Shutdown, _) | (TreeEnd::Essential(_), None) => return Ok(()),
        (_, cause) => cause,
    };
    let text = cause.as_ref().and_then(Cause::give_up_text).unwrap_or_else(|| "a child failed".to_owned());
    let lines = cause.as_ref().and_then(Cause::culprit).map(|(path, _)| control.last_output(path));

    let cause = with_output(text, &lines.unwrap_or_default());
    Err(TreeError::GaveUp { tree: control.root.to_string(), cause, end })
}

/// Returns whether the event reports that the tree has terminated because of a failure.
pub(super) fn is_failure(event: &Event) -> bool {
    event.give_up_text().is_some()
}
