//! The messages between a command and the bridge on another host. Each is one line of JSON.
//!
//! The two ends may be different releases, so fields may only be added, and need defaults.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use woodward_host::record::analysis::condition::RowCondition;
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::waits::OpenWait;
use woodward_model::plan::ChildPath;
use woodward_model::util::input::limits::TOTAL_FILE_SIZE;

use super::bundle::Bundle;
use crate::control::api::ApiError;

/// The line with which the bridge starts. Frames follow it.
pub const GREETING: &str = "woodward bridge 1\n";
/// The time between two heartbeats of the bridge.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The first line of a channel.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The response is a [`Survey`].
    Survey(Query),
    /// The rest of the channel is a connection to this daemon's socket.
    Connect(PathBuf),
    /// The response is a series of [`Output`].
    Run(Command),
    /// Checks the files without storing them. The response is a series of [`Output`].
    Check(Bundle),
    /// Stores the files, and runs the command with the stored tree file as its last argument.
    Apply(Bundle, Command),
    /// Runs a command that rolls a tree back or removes it, and makes the files on disk follow.
    /// Only a host that reports its revisions knows this request.
    Revert(Revert, Command),
    /// Lists the named files that a rollback restores. It is only sent for [`Survey::restorable`].
    CheckRevert(Revert),
}

/// The state that a tree returns to.
#[derive(Clone, Serialize, Deserialize)]
pub struct Revert {
    pub tree: String,
    /// The number of a revision, or `None` if the tree is removed.
    pub to: Option<u64>,
    /// The `--socket` option.
    pub socket: Option<PathBuf>,
    /// For a check, whether it fails if files would remain that the revision does not have.
    #[serde(default)]
    pub is_exact: bool,
    /// For a check, a dry run that must succeed although the named files are not back yet.
    #[serde(default)]
    pub dry_run: Option<Command>,
}

impl Revert {
    pub fn new(tree: &str, to: Option<u64>, socket: Option<PathBuf>) -> Revert {
        Revert { tree: tree.to_owned(), to, socket, is_exact: false, dry_run: None }
    }
}

/// A configuration that a tree is about to get.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Preview {
    Files(Bundle),
    /// The files on the host's disk, for every tree, with these `--var` options.
    Reread(Vec<(String, String)>),
    Revision(Revert),
}

/// The fields of `GET /v1/revisions` that hosts are compared by. A later release may have further
/// states and causes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Revision {
    pub tree: String,
    pub number: u64,
    pub digest: String,
    /// The digest without the files that belong to one node. An older host does not send it.
    pub shared_digest: Option<String>,
    pub state: String,
    pub cause: String,
    pub in_effect: bool,
    pub rollback_to: Option<u64>,
    pub fallback: Option<u64>,
    pub rollout: Option<String>,
    pub notices: Vec<String>,
}

impl Revision {
    pub fn took_effect(&self) -> bool {
        !matches!(self.state.as_str(), "refused" | "preparing")
    }

    pub fn was_live(&self) -> bool {
        matches!(self.state.as_str(), "live" | "replaced")
    }
}

/// A woodward command to run on the host. No shell sees its arguments.
#[derive(Clone, Serialize, Deserialize)]
pub struct Command {
    pub args: Vec<String>,
    /// The operator, as `USER@HOST`.
    pub by: String,
    /// Whether the operator's terminal can show non-ASCII symbols.
    pub unicode: bool,
}

/// What a command has printed, or how it has exited.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Output {
    Stdout(String),
    Stderr(String),
    Error(ApiError),
    Exit(u8),
}

/// What a [`Survey`] should cover.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The `--socket` option.
    pub socket: Option<PathBuf>,
    /// The PATH arguments. Without any, the survey covers the whole host.
    pub paths: Vec<String>,
    /// Whether paths outside failover groups are ignored.
    pub only_groups: bool,
    pub with_rows: bool,
    pub with_revisions: bool,
    /// Whether native systemd units count as running trees. Only queries work on them.
    pub with_units: bool,
    /// The configurations to describe in [`Survey::planned`].
    pub previews: Vec<Preview>,
}

/// What runs on a host.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// The host's own short name, which is the value of `${host}`.
    pub host: String,
    /// The sockets of the daemons that answer.
    pub sockets: Vec<PathBuf>,
    /// The running trees that are not failover groups.
    pub trees: Vec<String>,
    /// The host's name in its cluster.
    pub node: Option<String>,
    /// The failover groups that this node may run.
    pub groups: Vec<Group>,
    /// The result for each of the query's paths.
    pub matches: Vec<Match>,
    /// The most urgent condition among the matches, or of the whole host.
    pub verdict: Option<RowCondition>,
    /// The open problems that concern the matches, or those of the whole host.
    pub open_problems: ProblemList,
    /// The operations that wait for busy services.
    pub waits: Vec<OpenWait>,
    /// The paths of the busy services.
    pub busy: Vec<String>,
    /// The status rows that the verdict is about.
    pub rows: Vec<Value>,
    /// Why the survey is incomplete: no daemon is running, one does not answer, or a path is
    /// ambiguous.
    pub problem: Option<ApiError>,
    /// The nodes of the host's cluster.
    pub members: Vec<String>,
    /// The revisions of each tree, newest first. It is `None` unless they were requested and every
    /// daemon has them.
    pub revisions: Option<Vec<Revision>>,
    /// For each previewed tree that is valid, a hash of its files.
    pub versions: BTreeMap<String, u64>,
    /// The trees whose previewed revision needs named files that the bridge can restore. Their
    /// daemon would refuse a dry run.
    pub restorable: Vec<String>,
    /// Whether the host's `rollback` takes `--exact=false`. In release 0.10 that is its default.
    pub is_exact_by_default: bool,
    /// Whether every previewed tree already runs with those files.
    pub is_up_to_date: bool,
    /// The paths and providers of the previewed trees, in the form of status rows.
    pub planned: Vec<Value>,
    /// The host's wall clock, in milliseconds since the Unix epoch.
    pub now: Option<u64>,
    /// By how many milliseconds that clock is ahead of ours, or 0 if it may be right.
    #[serde(skip)]
    pub clock_ahead: i64,
}

/// A failover group as one of its nodes sees it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    pub cluster: String,
    /// The node that runs it.
    pub owner: Option<String>,
    pub verdict: RowCondition,
    /// Why this node has no lease, such as `no quorum`, with the remedy as the hint. `owner` may
    /// then be out of date.
    #[serde(default)]
    pub outage: Option<ApiError>,
    /// Whether the group is running in failsafe mode. The nodes then hear from its owner directly.
    #[serde(default)]
    pub is_in_failsafe_mode: bool,
    /// Whether this node has lost etcd, even if it still has a lease.
    #[serde(default)]
    pub is_cut_off: bool,
    /// Whether the group would survive the loss of its host.
    #[serde(default)]
    pub survival: Option<crate::cluster::survival::Survival>,
}

/// What one PATH argument means on a host.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Match {
    /// The full paths on this host.
    pub paths: Vec<String>,
    /// The failover groups that contain the path and do not run on this host.
    pub elsewhere: Vec<String>,
    /// The full paths in those groups. This host has their history from the times when it ran
    /// them.
    pub earlier: Vec<String>,
    /// Those of `paths` that are external children.
    pub external: Vec<String>,
    /// The error to show if no other host has the path either.
    pub missing: Option<ApiError>,
}

impl Survey {
    /// Returns whether this host runs the group.
    pub fn owns(&self, group: &Group) -> bool {
        group.owner.is_some() && group.owner == self.node
    }

    /// Returns the revision in effect of each tree.
    pub fn in_effect(&self) -> impl Iterator<Item = &Revision> {
        self.revisions.iter().flatten().filter(|revision| revision.in_effect)
    }

    /// Returns the failover group of a match if no node runs that group.
    pub fn stopped_group(&self, found: &Match) -> Option<&Group> {
        self.groups
            .iter()
            .find(|group| group.owner.is_none() && found.elsewhere.contains(&group.name))
    }

    /// Returns the full paths of all matches.
    pub fn paths(&self) -> Vec<String> {
        let mut seen = std::collections::HashSet::new();
        self.matches
            .iter()
            .flat_map(|one| &one.paths)
            .filter(|path| seen.insert(*path))
            .cloned()
            .collect()
    }
}

/// Returns the name of the tree that contains `path`.
pub fn tree_of(path: &str) -> &str {
    ChildPath::new(path.trim_start_matches('/')).tree()
}

pub async fn write(
    channel: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    channel.write_all(&line).await
}

pub async fn read<T: DeserializeOwned>(channel: &mut (impl AsyncBufRead + Unpin)) -> io::Result<T> {
    let mut line = Vec::new();
    // The largest message is a tree with all its files in Base64.
    channel.take(2 * TOTAL_FILE_SIZE.max as u64).read_until(b'\n', &mut line).await?;
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    serde_json::from_slice(&line).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
