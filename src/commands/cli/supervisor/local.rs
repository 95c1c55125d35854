//! Finds a woodward on this host, and sends it the requests of `supervisorctl` through the control
//! API.

use std::collections::HashMap;
use std::path::Path;

use woodward_host::record::events::typed::EventData;
use woodward_model::import::supervisord::direct::Group;
use woodward_model::plan::supervisord::with_program_names;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests::ProgramsAction;
use woodward_server::control::api::{Command, Listing, Step, requests};
use woodward_server::control::client::{Client, Endpoint, IntoRoute};
use woodward_server::control::processes::{self, CommandError, Info, description};
use woodward_server::control::target::{self, Target};

use super::connection::{Configured, Errors, Process, SupervisorctlCommand};

/// A connection to the tree of one configuration file.
pub(super) struct Local {
    pub client: Client,
    pub endpoint: Endpoint,
    tree: String,
    /// The groups that were in use when the connection was made.
    groups: Vec<Group>,
}

impl Local {
    /// Connects to the tree of `file`, in the daemon at `socket` or else in any daemon. With
    /// `takes_any`, the only tree of any supervisord configuration will do.
    pub fn open(
        socket: Option<&Path>,
        file: Option<&Path>,
        takes_any: bool,
    ) -> Result<Local, Failure> {
        let socket = socket.map(Path::to_owned).or_else(|| Target::any().socket());
        let client = Client::find(socket.as_deref(), &target::host())?;

        let mut found = Vec::new();
        for endpoint in client.endpoints() {
            // The server of native units does not have this endpoint, and runs no such file.
            let listings = client
                .call_if_supported(endpoint, requests::Programs::default())?
                .unwrap_or_default();
            found.extend(listings.into_iter().map(|listing| (endpoint.clone(), listing)));
        }

        let wanted = file.and_then(|file| file.canonicalize().ok());
        let same = found.iter().position(|(_, it)| {
            wanted.is_some() && Path::new(&it.file).canonicalize().ok() == wanted
        });
        let at = same.or((takes_any && found.len() == 1).then_some(0)).ok_or_else(|| {
            Failure::new(
                Code::NoDaemon,
                "cannot reach supervisord: no woodward runs this configuration file",
            )
        })?;

        let (endpoint, Listing { tree, groups, .. }) = found.swap_remove(at);
        Ok(Local { client, endpoint, tree, groups })
    }

    /// Returns the groups that the file has now.
    fn groups_in_file(&self) -> Result<Vec<Group>, Failure> {
        let listings = self.client.call(
            &self.endpoint,
            requests::Programs { tree: Some(self.tree.clone()), from_file: true },
        )?;
        Ok(listings.into_iter().flat_map(|listing| listing.groups).collect())
    }

    pub fn configured(&self) -> Result<Vec<Configured>, Failure> {
        let mut all = Vec::new();
        for group in self.groups_in_file()? {
            all.extend(group.processes.into_iter().map(|process| Configured {
                group: group.name.clone(),
                name: process.name,
                autostart: process.autostart,
                priorities: (group.priority, process.priority),
            }));
        }
        Ok(all)
    }

    pub fn differences(&self) -> Result<Vec<(String, &'static str)>, Failure> {
        let in_file = self.groups_in_file()?;
        let differences = processes::differences(&self.groups, &in_file);
        Ok(differences.into_iter().map(|(name, word)| (name.to_owned(), word)).collect())
    }

    pub fn processes(&self) -> Result<Vec<Process>, Failure> {
        let process = |info: Info<'_>| Process {
            group: info.group.to_owned(),
            name: info.process.name.clone(),
            state: info.state.to_owned(),
            pid: info.pid().into(),
            description: description(&info),
            priority: info.process.priority,
        };

        let rows = self.client.status(&self.endpoint, &self.tree)?.rows;
        Ok(processes::list(&self.groups, rows).into_iter().map(process).collect())
    }

    /// Returns the path of a process's service, and the streams that have a log.
    pub fn service_of(&self, wanted: &Process) -> Option<(&str, &[String])> {
        let group = self.groups.iter().find(|group| group.name == wanted.group)?;
        let process = group.processes.iter().find(|process| process.name == wanted.name)?;
        Some((&process.path, &process.logs))
    }

    /// Sends a command for all of these processes at once.
    pub fn command(
        &self,
        verb: SupervisorctlCommand,
        processes: &[&Process],
    ) -> Result<Errors, Failure> {
        let (command, signal) = match verb {
            SupervisorctlCommand::Start => (Command::Start, None),
            SupervisorctlCommand::Stop => (Command::Stop, None),
            // The caller has seen that the processes are running.
            SupervisorctlCommand::Signal(0) => return Ok(Errors::new()),
            SupervisorctlCommand::Signal(number) => (Command::Signal, Some(number)),
        };

        let mut names = HashMap::new();
        for group in &self.groups {
            names.extend(
                group.processes.iter().map(|it| ((&group.name, &it.name), it.path.as_str())),
            );
        }
        let paths: Vec<&str> = processes.iter().map(|it| names[&(&it.group, &it.name)]).collect();

        let request = requests::ChildCommand { signal, ..requests::ChildCommand::new(command) };
        let mut errors = self.send(&request, &paths)?;
        let named =
            |(process, path): (&&Process, &str)| Some((process.full_name(), errors.remove(path)?));
        Ok(processes.iter().zip(paths).filter_map(named).collect())
    }

    /// Sends `command` for each path. Returns the error of each one that failed.
    fn send(
        &self,
        command: &requests::ChildCommand,
        paths: &[&str],
    ) -> Result<HashMap<String, CommandError>, Failure> {
        let request = |path: &&str| (&self.endpoint, command.for_path(path).into_route());
        let unanswered = |path: &&str| {
            ((*path).to_owned(), CommandError::Other("the daemon did not answer".to_owned()))
        };
        let mut errors: HashMap<String, CommandError> = paths.iter().map(unanswered).collect();
        let mut program_errors = HashMap::new();

        // The batches stay below the usual limit on open files, and below the daemon's limit on
        // connections.
        let batch_size = if nix::unistd::geteuid().is_root() { 500 } else { 100 };
        for batch in paths.chunks(batch_size) {
            self.client.stream_all(batch.iter().map(request).collect(), |line| {
                match serde_json::from_str(line) {
                    Ok(Step::Fact(fact)) => {
                        if let EventData::StartFailed { program, .. } = fact.event() {
                            program_errors.insert(fact.path.clone(), program);
                        }
                    }
                    Ok(Step::Outcome { path, problem, .. }) => {
                        errors.remove(&path);
                        let program =
                            program_errors.remove(&path).flatten().map(CommandError::Program);
                        if let Some(problem) = problem {
                            let other = || {
                                CommandError::Other(
                                    with_program_names(&problem.message).into_owned(),
                                )
                            };
                            errors.insert(path, program.unwrap_or_else(other));
                        }
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(errors)
    }

    /// Requests a change of the groups or of the daemon. It has no timeout, because programs may
    /// take long to stop.
    pub fn change(&self, action: ProgramsAction) -> Result<(), Failure> {
        let request =
            requests::ChangePrograms { tree: self.tree.clone(), action, ..Default::default() };
        self.client.follow(&self.endpoint, request.read_as(), |_| Ok(()))
    }
}
