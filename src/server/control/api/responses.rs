//! The JSON responses of the daemon. Keys may be added, but are never renamed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use woodward_host::record::Line;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::state::ChildState;
use woodward_model::util::report::Failure;
use woodward_runtime::apply::Forecast;

use super::Command;

/// A daemon's description of itself, the response to `GET /v1`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Daemon {
    /// The version of woodward.
    pub woodward: String,
    /// The commit that woodward was built from, if it is known. It ends in `-dirty` if the sources
    /// were modified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The PID of the daemon.
    pub pid: u32,
    /// The short host name.
    pub host: String,
    /// The daemon's start time, in RFC 3339 format in UTC with milliseconds. Native units have no
    /// daemon, so the server that answers for them leaves it empty.
    pub started: String,
    /// The IDs of its trees. For a subtree that runs on its own, this is its path.
    pub trees: Vec<String>,
    /// The number of events and lines that slow followers have missed since the daemon started.
    pub dropped: u64,
    /// What the daemon cannot read, keep or deliver at present.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The notes that `status` prints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether the daemon is a node of a cluster. The server of native units leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_cluster: Option<bool>,
    /// Whether the daemon's list may have a problem or a silence, or `None` if it keeps no list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_problems: Option<bool>,
}

impl Daemon {
    /// Returns whether this server only reports the status of native systemd units.
    #[cfg(feature = "full")]
    pub fn is_for_units(&self) -> bool {
        self.started.is_empty()
    }
}

/// The result of resolving a PATH argument.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Found {
    /// The full paths that match.
    pub paths: Vec<String>,
    /// A similar path, if none matches.
    pub nearest: Option<String>,
}

/// Whether every planned child is up or has completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Up {
    /// Whether all of them are.
    pub up: bool,
    /// The paths that are not.
    pub missing: Vec<String>,
}

/// The details of one child, with the rows of its subtree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Shown {
    /// The full path.
    pub path: String,
    /// The child's row and all rows below it. Empty if the child is in the plan but does not
    /// currently exist.
    pub rows: Vec<ChildState>,
    /// The description from the tree file.
    pub description: Option<String>,
    /// The program and its arguments. Empty for a supervisor.
    pub command: Vec<String>,
    /// The current memory usage, or `None` if it is unknown.
    #[serde(default)]
    pub memory: Option<Memory>,
    /// The child's keys with a short description of each value, in the order of the tree format.
    /// An example is `restart` with `permanent, …`.
    pub settings: Vec<(String, String)>,
    /// The last runs, oldest first.
    pub runs: Vec<Run>,
    /// The last lines of output, oldest first.
    pub lines: Vec<Line>,
    /// The siblings that are restarted together with this child.
    #[serde(default)]
    pub goes_along: Vec<String>,
    /// The siblings that list this child in `after`, and keep running when it is stopped.
    #[serde(default)]
    pub stays_up: Vec<String>,
    /// The IDs in its `optional_after`. A brief response leaves them out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub optional_after: Option<Vec<String>>,
}

/// The memory usage of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The usage in bytes.
    pub bytes: u64,
    /// Whether this is the usage of the whole cgroup. Otherwise it is the sum of the proportional
    /// set sizes of the processes.
    pub group: bool,
}

/// One run of a child.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The generation number.
    pub generation: u64,
    /// The start time, in milliseconds since the Unix epoch.
    pub started: u64,
    /// The exit time, or `None` while it is running.
    pub ended: Option<u64>,
    /// The exit status as text, such as `exit 1`.
    pub how: Option<String>,
}

/// One JSON line of the response to a command that changes something.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum Step {
    /// The first line, which says what the command will affect.
    Plan {
        /// The full path of the child.
        path: String,
        /// The siblings that start, restart or stop with it.
        goes_along: Vec<String>,
        /// The siblings that list it in `after` and keep running.
        stays_up: Vec<String>,
        /// In a preview, the paths whose work the command would cut short, if there are any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cut: Option<Vec<String>>,
    },
    /// The first line of an apply, which says what will happen to each path.
    Forecast(Forecast),
    /// An event, sent as it happens.
    Fact(FactLine),
    /// The last line, with the result.
    Outcome {
        /// The path of the child. For a new instance of a template, this is the instance's own
        /// path.
        path: String,
        /// The child's current status row, or `None` if it no longer exists.
        row: Option<Box<ChildState>>,
        /// The error, or `None` on success. With `no_wait`, `None` only means that the command was
        /// accepted.
        problem: Option<Failure>,
        /// The last lines of output, if a start failed.
        lines: Vec<Line>,
        /// The paths whose work the command has cut short, or `None` if it has not waited to find
        /// out.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cut: Option<Vec<String>>,
        /// For a change of the configuration, the number of its revision if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<Option<u64>>,
    },
}

impl Step {
    /// Returns an outcome without a row or any other details.
    pub fn outcome(path: String, problem: Option<Failure>) -> Step {
        Step::Outcome { path, row: None, problem, lines: Vec::new(), cut: None, revision: None }
    }

    /// Returns the line that replaces `count` events that the client was too slow for. It is an
    /// event, because older clients refuse any other kind of line.
    pub fn skipped(count: u64) -> Step {
        let text = format!("{count} events were skipped here; woodward events shows them");
        Step::Fact(FactLine::new(
            woodward_host::os::clock::wall(),
            0,
            "",
            0,
            EventData::EventsSkipped { dropped: Some(count) },
            text,
        ))
    }
}

/// A line in a followed stream that replaces the items that a slow follower missed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dropped {
    /// The number of missed events or lines.
    pub dropped: u64,
}

/// The commands that apply to one child.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub path: String,
    /// The commands that would have an effect now.
    pub actions: Vec<Command>,
    /// For the name of each command that can be undone exactly, the command that undoes it.
    pub(crate) undo: BTreeMap<String, Command>,
    /// Whether the child is a scheduled job, which `start` runs at once.
    pub job: bool,
}

/// Whether a stop or a restart would be refused now.
#[derive(Serialize, Deserialize)]
pub struct Prediction {
    /// The full path of the child.
    pub(crate) path: String,
    /// The error that the command would end with.
    pub problem: Option<Failure>,
}
