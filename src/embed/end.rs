//! Waits for a tree to terminate, and turns a tree that has given up into an error.

use woodward_engine::effect::TreeEnd;

use super::{Control, Event, Lost, Running};
use crate::record::kinds::EventKind;

/// The error of [`Running::wait`] and [`Running::wait_with_signals`].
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
        /// The path of the child whose failure escalated, and how it failed.
        cause: String,
        /// How the tree terminated, as [`Running::ended`] reports it.
        end: TreeEnd,
    },
    /// The supervision thread failed or the keeper was killed.
    #[error(transparent)]
    Lost(#[from] Lost),
}

impl Running {
    /// Waits until the tree terminates, and cleans up after it. All events have been passed to `tracing` when
    /// it returns, unless the subscriber blocks for more than two seconds.
    ///
    /// It returns `Ok` after [`Control::shut_down`], and after the tree has shut itself down because its
    /// [significant](super::Child::significant) or essential children are done. Dropping the future drops the
    /// [`Running`], which begins a shutdown.
    ///
    /// # Errors
    /// Fails with the cause if the tree gives up, or if its supervision is lost.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mount = Task::new("mount", |_| async { Err("the serial line is gone".into()) });
    /// let running = Builder::new(Supervisor::new("site").child(mount)).start().await?;
    /// let error = running.wait().await.unwrap_err();
    /// assert!(error.to_string().starts_with("site gave up: site/mount: the serial line is gone"));
    /// # Ok(()) }
    /// ```
    pub async fn wait(mut self) -> Result<(), TreeError> {
        let control = self.control();
        // `stop` returns the same result again.
        let _ = self.ended().await;
        judge(&control, self.stop().await?)
    }

    /// Like [`Running::wait`], but also stops the tree in order at SIGTERM or SIGINT, and returns `Ok` then. A
    /// second signal kills whatever is still running. This is the usual last line of `main`.
    ///
    /// It installs signal handlers. From this call on, those two signals no longer terminate the program, unless a
    /// task blocks its thread (see [`Running::stop_on_signals`]).
    ///
    /// # Errors
    /// Fails with the cause if the tree gives up, or if its supervision is lost.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Builder;
    /// # use woodward::embed::{Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let tree = Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"]));
    /// let running = Builder::new(tree).start().await?;
    /// # running.shut_down();
    /// running.wait_with_signals().await?;
    /// # Ok(()) }
    /// ```
    pub async fn wait_with_signals(self) -> Result<(), TreeError> {
        let control = self.control();
        judge(&control, self.stop_on_signals().await?)
    }
}

fn judge(control: &Control, end: TreeEnd) -> Result<(), TreeError> {
    let events = control.handle.record().facts(&control.root);
    let last = events.iter().rfind(|event| event.has_kind(EventKind::TreeEnded));
    let cause = match (end, last.and_then(|event| event.word("cause"))) {
        (TreeEnd::Stopped | TreeEnd::Shutdown, _) | (TreeEnd::Essential(_), None) => return Ok(()),
        (_, cause) => cause.unwrap_or("a child failed").to_owned(),
    };
    Err(TreeError::GaveUp { tree: control.root.to_string(), cause, end })
}

/// Returns whether the event reports that the tree has terminated because of a failure.
pub(super) fn is_failure(event: &Event) -> bool {
    event.has_kind(EventKind::TreeEnded) && event.word("cause").is_some()
}
