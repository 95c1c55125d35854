//! Finds the daemon that runs a configuration file, and sends it the requests of `supervisorctl`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use http::Method;
use serde_json::Value;

use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::{Problem, Step};
use crate::control::processes::{self, CommandError, Info};
use crate::control::rpc::{self, Fault};
use crate::control::target::{self, Target};
use crate::import::supervisord::direct::Group;
use crate::import::supervisord::own::OwnSettings;
use crate::plan::supervisord::with_program_names;
use crate::record::typed::Event;
use crate::runtime::programs::Listing;
use crate::util::report::Code;

/// A connection to the tree of one configuration file.
pub(super) struct Connection {
    pub client: Client,
    pub endpoint: Endpoint,
    pub tree: String,
    /// The groups that were in use when the connection was made.
    pub groups: Vec<Group>,
}

impl Connection {
    /// Connects to `socket`, or to the socket that `file` names, or to the daemon that runs `file`. Unless
    /// the file `is_given`, the only daemon that runs any supervisord configuration will do.
    pub fn open(
        socket: Option<&Path>,
        file: Option<(&Path, &OwnSettings)>,
        is_given: bool,
    ) -> Result<Connection, Problem> {
        let (file, settings) = file.unzip();
        let get = |section: &str, key: &str| settings?.get(section, key).ok().flatten();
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
        Ok(processes::list(&self.groups, self.client.status(&self.endpoint, &self.tree)?.rows))
    }

    /// Calls a method of the XML-RPC interface, for an action that the control API does not have.
    pub fn call(&self, method: &str, arguments: &[Value]) -> Result<Result<Value, Fault>, Problem> {
        rpc::call(&self.endpoint.socket, method, arguments)
            .map_err(|why| Problem::with_code(Code::Failed, format!("cannot call {method}: {why}")))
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
                        let other =
                            |it: Problem| CommandError::Other(with_program_names(&it.error).into_owned());
                        errors.extend(problem.map(|it| (path, program.unwrap_or_else(|| other(it)))));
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
