//! The results of an apply: the preview of what happens to each child, or the reason for a refusal.

use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use woodward_engine::Reply;
use woodward_model::plan::diff::Change;
use woodward_model::util::report::{Code, Failure};

use super::Waits;
use crate::plans::values::ChangedValue;

/// The reason why an apply was refused, for the steps that treat some reasons differently. Clients
/// get a [`Failure`].
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The dispatcher is not available.
    #[error("cannot apply: the daemon is stopping")]
    Closed,
    /// The change is invalid. For errors in a file, the text has every diagnostic with its
    /// location.
    #[error("{0}")]
    Broken(String),
    /// No tree with this ID is running, and it cannot be added.
    #[error(
        "cannot apply {file}: no tree {id} runs here, and a renamed tree, a subtree or the first failover group cannot be added"
    )]
    NotRunning {
        /// The tree file.
        file: String,
        /// The ID of the tree in that file.
        id: String,
        /// The IDs of the running trees.
        running: Vec<String>,
    },
    /// The arguments of a running instance do not fit the new template.
    #[error("cannot apply: {path}: {why}")]
    Instance {
        /// The path of the instance.
        path: String,
        /// What is wrong with its arguments.
        why: String,
    },
    /// A `before_apply` command or a one-shot with `apply_first` failed.
    #[error("cannot apply {tree}: `{command}` failed before the apply: {why}; nothing was changed")]
    Hook {
        /// The ID of the tree.
        tree: String,
        /// The command, or the path of the one-shot.
        command: String,
        /// How the command or one-shot failed.
        why: String,
    },
    /// The apply would not do what the client's preview showed.
    #[error(
        "cannot apply: the preview is out of date, because the files or the running tree have changed; {}",
        describe_applied(applied)
    )]
    Outdated {
        /// The trees that had already been applied, each as previewed.
        applied: Vec<String>,
    },
    /// There is no earlier configuration to restore.
    #[error("cannot undo: nothing was applied that could be undone")]
    NothingBefore,
    /// The limits of a service could not be changed or saved.
    #[error("cannot set {path}: {why}")]
    NotSet {
        /// The path of the service.
        path: String,
        /// The reason for the failure.
        why: String,
    },
    /// The copy of the tree files could not be saved in the run state.
    #[error("cannot apply: cannot save a copy of the tree files: {0}")]
    NotKept(#[from] std::io::Error),
    /// A check has failed after the files of a tree were read. That is recorded as a revision of the
    /// tree, so that a rollback after it does not undo the previous deploy.
    #[error("{failure}")]
    OfTree {
        /// The ID of the tree.
        tree: String,
        /// The error for the client.
        failure: Failure,
    },
    /// Another check has failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Failure {
        let error = refused.to_string();
        match refused {
            Refused::Failed(failure) | Refused::OfTree { failure, .. } => failure,
            Refused::Closed => Failure::new(Code::TryAgain, error),
            Refused::Broken(_) => Failure::new(Code::Config, error),
            Refused::NotRunning { file, running, .. } => Failure::usage(error).hint(woodward_host::os::pacemaker::hint_or(format!(
                "start it with woodward run {file}, or change `id` in the file back if you renamed the tree; this daemon runs {}",
                running.join(", ")
            ))),
            Refused::Instance { path, .. } => Failure::new(Code::Config, format!("{error}; nothing was changed"))
                .hint(format!("fix the template, or run woodward stop {path}")),
            Refused::Hook { .. } => {
                Failure::new(Code::Failed, error).hint("fix the cause and apply again")
            }
            Refused::Outdated { .. } => Failure::new(Code::Failed, error)
                .hint("repeat the dry run, check what it shows, and apply with its digest"),
            Refused::NothingBefore => {
                Failure::usage(error).hint("to change the configuration, edit the tree file and run woodward apply")
            }
            Refused::NotSet { path, .. } => Failure::usage(error).hint(format!("woodward status {path}")),
            Refused::NotKept(_) => Failure::new(Code::Failed, format!("{error}; nothing was changed")),
        }
    }
}

fn describe_applied(trees: &[String]) -> String {
    match trees {
        [] => "nothing was changed".to_owned(),
        _ => format!("only these trees were applied: {}", trees.join(", ")),
    }
}

/// A preview of an apply: what happens to each child of a tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// The ID of the tree.
    pub tree: String,
    /// Every path of the tree, with removed paths last.
    pub paths: Vec<PathForecast>,
    /// In a dry run, the digest that an apply can be required to match. All trees of a request
    /// have the same one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// In a dry run, the paths whose work the apply would cut short, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Vec<String>>,
    /// In a dry run, what the services would wait for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<Waits>,
}

impl Forecast {
    /// Returns a forecast without the details of a dry run.
    pub fn new(tree: String, paths: Vec<PathForecast>) -> Forecast {
        Forecast { tree, paths, digest: None, cut: None, waits: Vec::new() }
    }

    /// Returns a summary such as `stay 11, restart 2, start 1`. It counts services, not
    /// supervisors.
    pub fn count(&self) -> String {
        let counts = What::ALL
            .into_iter()
            .map(|what| (what, self.number(what)))
            .filter(|(_, count)| *count > 0);
        let words: Vec<String> = counts.map(|(what, count)| format!("{what} {count}")).collect();
        if words.is_empty() { "no services".to_owned() } else { words.join(", ") }
    }

    /// Returns the number of services with this outcome.
    pub fn number(&self, what: What) -> usize {
        self.paths.iter().filter(|path| !path.supervisor && path.what == what).count()
    }
}

/// What an apply does to one path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathForecast {
    /// The full path.
    pub path: String,
    /// Whether the path is a supervisor.
    pub supervisor: bool,
    /// The action that is taken.
    pub what: What,
    /// For a restart that is caused by another child, the path of that child.
    pub with: Option<String>,
    /// The keys of the tree file that have changed.
    pub changed: Vec<Changed>,
    /// The old and new values of the keys that have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<ChangedValue>,
    /// The running generation, or 0 if there is none.
    pub generation: u64,
    /// Whether the restart is a rolling one, which waits until equivalent siblings are ready to
    /// keep serving.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_turn: bool,
}

/// The action that an apply takes for a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// The child is left as it is.
    Stay,
    /// The child is stopped and started again.
    Restart,
    /// The child is started.
    Start,
    /// The child is stopped and removed from the plan.
    Stop,
}

impl What {
    /// All actions, in the order in which they are shown.
    pub const ALL: [What; 4] = [What::Stay, What::Restart, What::Start, What::Stop];
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            What::Stay => "stay",
            What::Restart => "restart",
            What::Start => "start",
            What::Stop => "stop",
        })
    }
}

/// A key of the tree file that has changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Changed {
    /// The key, and when its change takes effect.
    #[serde(flatten)]
    pub change: Change,
    /// The key's location, such as `acs.toml:12`, if it is written in a file.
    pub place: Option<String>,
}

/// The dispatcher's response to a proposal. It has the waits only if the proposal asks for them.
pub(crate) type ApplyResponse = Result<(Reload, Vec<Waits>), Refused>;

/// An apply that is in progress for one tree.
pub(crate) struct Reload {
    /// What the apply does.
    pub forecast: Forecast,
    /// Receives the engine's reply when everything has been started. It is `None` for a dry run.
    pub done: Option<oneshot::Receiver<Reply>>,
}
