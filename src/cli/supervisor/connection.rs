//! Finds the daemon that runs a configuration file, and presents its services as supervisord's processes.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use http::Method;

use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::{Problem, Step};
use crate::control::target::{self, Target};
use crate::import::direct::asked_here;
use crate::import::supervisord::direct::{Group, Process};
use crate::import::supervisord::own::OwnSettings;
use crate::os::clock;
use crate::record::format::from_rfc3339;
use crate::record::state::{Cause, ChildState};
use crate::record::typed::{Event, ProgramError};
use crate::runtime::programs::Listing;
use crate::runtime::view::State;
use crate::util::report::Code;
use crate::util::sort::StableSort;

/// A connection to the tree of one configuration file.
pub(super) struct Connection {
    pub client: Client,
    pub endpoint: Endpoint,
    pub tree: String,
    /// The groups that were in use when the connection was made.
    pub groups: Vec<Group>,
}

/// A process and its present state.
pub(super) struct Info<'c> {
    pub group: &'c str,
    pub process: &'c Process,
    /// A service that is never restarted has no row after it has exited.
    pub row: Option<ChildState>,
    /// supervisord's name for the state.
    pub state: &'static str,
}

impl Info<'_> {
    pub fn name(&self) -> String {
        full_name(self.group, &self.process.name)
    }

    pub fn is_running(&self) -> bool {
        matches!(self.state, "RUNNING" | "STARTING" | "BACKOFF")
    }

    pub fn pid(&self) -> i32 {
        self.row.as_ref().and_then(|row| row.pid).unwrap_or(0)
    }
}

pub(super) fn full_name(group: &str, process: &str) -> String {
    if group == process { process.to_owned() } else { format!("{group}:{process}") }
}

/// Returns the milliseconds since a service entered its state.
pub(super) fn age(row: &ChildState) -> u64 {
    from_rfc3339(&row.since).map_or(0, |since| clock::wall().saturating_sub(since))
}

fn state_of(process: &Process, row: Option<&ChildState>) -> &'static str {
    let Some(row) = row else { return "EXITED" };
    let has_given_up = matches!(
        row.cause(),
        Some(Cause::LimitExceeded { .. } | Cause::StartFailed { .. } | Cause::ExitedBeforeReady { .. })
    );

    match row.state {
        State::Up if age(row) >= process.startsecs.saturating_mul(1000) => "RUNNING",
        State::Up | State::Starting | State::Waiting => "STARTING",
        State::Backoff => "BACKOFF",
        State::Stopping => "STOPPING",
        _ if row.manual
            || row.generation == 0
            || matches!(row.cause(), Some(Cause::Stopped { .. } | Cause::Removed)) =>
        {
            "STOPPED"
        }
        // A service that is never restarted is also parked after a crash, but then no limit was exceeded.
        State::Parked if row.limit.is_some_and(|limit| limit.used > limit.intensity) => "FATAL",
        // A program that cannot be executed has no exit status.
        State::Parked if row.exit.is_none() || has_given_up => "FATAL",
        State::Parked | State::Stopped | State::Done => "EXITED",
    }
}

/// Why a command has failed for one process.
pub enum CommandError {
    Program(ProgramError),
    /// The daemon's message.
    Other(String),
}

impl Connection {
    /// Connects to `socket`, or to the socket that `file` names, or to the daemon that runs `file`. Unless
    /// the file `is_given`, the only daemon that runs any supervisord configuration will do.
    pub fn open(socket: Option<&Path>, file: Option<&Path>, is_given: bool) -> Result<Connection, Problem> {
        let settings = file.map(|file| OwnSettings::read(asked_here(file)));
        let get = |section: &str, key: &str| settings.as_ref()?.get(section, key).ok().flatten();
        let named =
            get("supervisorctl", "serverurl").and_then(|url| Some(url.strip_prefix("unix://")?.to_owned()));
        let named = named.or_else(|| get("unix_http_server", "file")).map(PathBuf::from);

        let socket = socket.map(Path::to_owned).or_else(|| named.filter(|socket| socket.exists()));
        let takes_any = socket.is_some() || !is_given;
        let client = Client::find(socket.or_else(|| Target::any().socket()).as_deref(), &target::host())?;

        let mut found = Vec::new();
        for endpoint in client.endpoints() {
            // A daemon of an earlier release does not have this endpoint, and runs no such file.
            let listings: Vec<Listing> = client.get(endpoint, "/v1/programs").unwrap_or_default();
            found.extend(listings.into_iter().map(|listing| (endpoint.clone(), listing)));
        }

        let wanted = file.and_then(|file| file.canonicalize().ok());
        let same = found
            .iter()
            .position(|(_, it)| wanted.is_some() && Path::new(&it.file).canonicalize().ok() == wanted);
        let at = same.or((takes_any && found.len() == 1).then_some(0)).ok_or_else(|| {
            Problem::with_code(
                Code::NoDaemon,
                "cannot reach supervisord: no woodward runs this configuration file",
            )
        })?;

        let (endpoint, Listing { tree, groups, .. }) = found.swap_remove(at);
        Ok(Connection { client, endpoint, tree, groups })
    }

    /// Returns the groups that the file has now.
    pub fn groups_in_file(&self) -> Result<Vec<Group>, Problem> {
        let uri = format!("/v1/programs?tree={}&from_file=true", encode(&self.tree));
        let listings: Vec<Listing> = self.client.get(&self.endpoint, &uri)?;
        Ok(listings.into_iter().flat_map(|listing| listing.groups).collect())
    }

    /// Returns all processes, sorted by group and name.
    pub fn processes(&self) -> Result<Vec<Info<'_>>, Problem> {
        let rows = self.client.status(&self.endpoint, &self.tree)?.rows;
        let mut rows: HashMap<String, ChildState> =
            rows.into_iter().map(|row| (row.path.clone(), row)).collect();
        let mut all = Vec::new();
        for group in &self.groups {
            for process in &group.processes {
                let row = rows.remove(&process.path);
                all.push(Info { group: &group.name, process, state: state_of(process, row.as_ref()), row });
            }
        }
        all.stable_sort_by_key(|info| (info.group, info.process.name.clone()));
        Ok(all)
    }

    /// Sends a command, such as `stop?`, for all of these processes at once. Returns the error of each one
    /// that failed, by path.
    pub fn command(
        &self,
        command: &str,
        processes: &[&Info<'_>],
    ) -> Result<HashMap<String, CommandError>, Problem> {
        let request =
            |info: &&Info<'_>| (&self.endpoint, format!("/v1/{command}path={}", encode(&info.process.path)));
        let unanswered = |info: &&Info<'_>| {
            (info.process.path.clone(), CommandError::Other("the daemon did not answer".to_owned()))
        };
        let mut errors: HashMap<String, CommandError> = processes.iter().map(unanswered).collect();
        let mut program_errors = HashMap::new();

        // The batches stay below the usual limit on open files, and below the daemon's limit on connections.
        let batch_size = if nix::unistd::geteuid().is_root() { 500 } else { 100 };
        for batch in processes.chunks(batch_size) {
            self.client.stream(&Method::POST, batch.iter().map(request).collect(), |line| {
                match serde_json::from_str(line) {
                    Ok(Step::Fact(fact)) => {
                        if let Event::StartFailed { program, .. } = fact.event() {
                            program_errors.insert(fact.path.clone(), program);
                        }
                    }
                    Ok(Step::Outcome { path, problem, .. }) => {
                        errors.remove(&path);
                        let program = program_errors.remove(&path).flatten().map(CommandError::Program);
                        errors.extend(
                            problem.map(|it| (path, program.unwrap_or(CommandError::Other(it.error)))),
                        );
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(errors)
    }

    /// Requests a change of the groups or of the daemon. It has no timeout, because programs may take long to
    /// stop.
    pub fn change(&self, action: &str, group: Option<&str>) -> Result<(), Problem> {
        let group = group.map(|group| format!("&group={}", encode(group))).unwrap_or_default();
        let uri = format!("/v1/programs?tree={}&action={action}{group}", encode(&self.tree));
        self.client.stream(&Method::POST, vec![(&self.endpoint, uri)], |_| Ok(()))
    }
}
