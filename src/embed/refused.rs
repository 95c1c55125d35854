//! The error of the calls that control a running tree.

use woodward_engine::effect::ErrorKind;

/// The error of a [`Control`](super::Control) operation. It is displayed as, for example,
/// `cannot restart site/poller: its start failed`.
///
/// # Examples
/// ```
/// use woodward::embed::RefusedKind;
/// # use woodward::embed::{Builder, Service, Supervisor};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let running = Builder::new(Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"])))
/// #     .start().await?;
/// # assert!(running.ready().await);
/// let refused = running.restart("dome").await.unwrap_err();
/// assert_eq!(refused.kind, RefusedKind::NotFound);
/// assert_eq!(refused.to_string(), "cannot restart dome: there is no such child");
/// # running.stop().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {verb} {path}: {why}")]
#[non_exhaustive]
pub struct Refused {
    /// The reason for the failure, for a program to match.
    pub kind: RefusedKind,
    /// The operation that failed, such as `restart`.
    pub verb: &'static str,
    /// The path of the child that the operation was for.
    pub path: String,
    /// The reason for the failure, for people. Its wording may change.
    pub why: String,
}

/// The reason for a [`Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RefusedKind {
    /// No child has this path.
    NotFound,
    /// The end of a path matches several children.
    Ambiguous,
    /// The supervisor already has a child with this ID.
    AlreadyExists,
    /// The child is running, or its restart is pending.
    AlreadyRunning,
    /// The new child or its arguments are invalid, or the operation does not apply to this path.
    Invalid,
    /// The child is held or stopped, or its supervisor or one of its dependencies is down.
    Blocked,
    /// The child was started, but has failed or did not become ready in time.
    StartFailed,
    /// The child has been stopped, but its stop command has failed or its thread still runs.
    StopFailed,
    /// Another request, or the stop of a supervisor, has interrupted the operation.
    Interrupted,
    /// The tree is stopping or has stopped.
    TreeStopping,
}

impl Refused {
    pub(super) fn new(
        kind: RefusedKind,
        verb: &'static str,
        path: &str,
        why: impl Into<String>,
    ) -> Refused {
        Refused { kind, verb, path: path.to_owned(), why: why.into() }
    }

    pub(super) fn tree_stopping(verb: &'static str, path: &str) -> Refused {
        Refused::new(RefusedKind::TreeStopping, verb, path, "the tree is stopping")
    }
}

impl RefusedKind {
    /// Classifies an error of the engine.
    pub(super) fn of(error: ErrorKind, is_tree_stopping: bool) -> RefusedKind {
        match error {
            ErrorKind::Noproc | ErrorKind::Overtaken if is_tree_stopping => {
                RefusedKind::TreeStopping
            }
            ErrorKind::Noproc | ErrorKind::Held => RefusedKind::Blocked,
            ErrorKind::Overtaken => RefusedKind::Interrupted,
            ErrorKind::NotFound => RefusedKind::NotFound,
            ErrorKind::AlreadyStarted | ErrorKind::AlreadyPresent | ErrorKind::TreeExists => {
                RefusedKind::AlreadyExists
            }
            ErrorKind::Running | ErrorKind::Restarting => RefusedKind::AlreadyRunning,
            ErrorKind::StartFailed => RefusedKind::StartFailed,
            ErrorKind::BadSpec | ErrorKind::SimpleOneForOne | ErrorKind::Temporary => {
                RefusedKind::Invalid
            }
        }
    }
}
