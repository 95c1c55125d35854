//! Sends the requests of `supervisorctl` through XML-RPC, to the port of a woodward or to a real
//! supervisord.

use serde_json::Value;
use woodward_host::record::events::typed::ProgramError;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests::ProgramsAction;
use woodward_server::control::processes::{CommandError, full_name};
use woodward_server::control::rpc::{self, Address, RpcFault};

use super::connection::{Configured, Errors, Process, SupervisorctlCommand};

/// The codes of supervisord's faults.
const NO_FILE: i64 = 20;
const NOT_EXECUTABLE: i64 = 21;
const SUCCESS: i64 = 80;

pub(super) struct Remote(pub Address);

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn command_error(fault: RpcFault) -> Option<CommandError> {
    match fault.code {
        SUCCESS => None,
        NO_FILE => Some(CommandError::Program(ProgramError::NotFound)),
        NOT_EXECUTABLE => Some(CommandError::Program(ProgramError::NotExecutable)),
        _ => Some(CommandError::Other(fault.text)),
    }
}

impl Remote {
    /// Fails unless a supervisord answers at this address.
    pub fn open(address: &Address) -> Result<Remote, Failure> {
        let remote = Remote(address.clone());
        remote.ask("getVersion", &[])?;
        Ok(remote)
    }

    /// Calls a method of the namespace `supervisor`, and turns a fault into an error.
    pub fn ask(&self, method: &str, arguments: &[Value]) -> Result<Value, Failure> {
        rpc::call(&self.0, &format!("supervisor.{method}"), arguments)?
            .map_err(|fault| Failure::new(Code::Failed, fault.text))
    }

    pub fn processes(&self) -> Result<Vec<Process>, Failure> {
        let process = |info: &Value| Process {
            group: text(&info["group"]),
            name: text(&info["name"]),
            state: text(&info["statename"]),
            pid: number(&info["pid"]),
            description: text(&info["description"]),
            priority: 0,
        };
        Ok(items(&self.ask("getAllProcessInfo", &[])?).map(process).collect())
    }

    pub fn configured(&self) -> Result<Vec<Configured>, Failure> {
        let configured = |info: &Value| Configured {
            group: text(&info["group"]),
            name: text(&info["name"]),
            autostart: info["autostart"] == true,
            priorities: (number(&info["group_prio"]), number(&info["process_prio"])),
        };
        Ok(items(&self.ask("getAllConfigInfo", &[])?).map(configured).collect())
    }

    pub fn differences(&self) -> Result<Vec<(String, &'static str)>, Failure> {
        let lists = self.ask("reloadConfig", &[])?;
        let names = |(at, word): (usize, &'static str)| {
            items(&lists[0][at]).map(move |name| (text(name), word))
        };
        Ok([(2, "disappeared"), (1, "changed"), (0, "available")]
            .into_iter()
            .flat_map(names)
            .collect())
    }

    /// Sends a command for the `processes` that `name` selects. The server orders them by their
    /// priorities.
    pub fn command(
        &self,
        verb: SupervisorctlCommand,
        name: &str,
        processes: &[&Process],
    ) -> Result<Errors, Failure> {
        let (method, signal) = match verb {
            SupervisorctlCommand::Start => ("start", None),
            SupervisorctlCommand::Stop => ("stop", None),
            SupervisorctlCommand::Signal(number) => ("signal", Some(number.to_string())),
        };
        let (scope, name) =
            if name == "all" { ("AllProcesses", None) } else { ("Process", Some(name)) };
        let arguments: Vec<Value> =
            name.into_iter().chain(signal.as_deref()).map(Value::from).collect();

        let for_all = |code: i64, text: &str| {
            let error = || command_error(RpcFault { code, text: text.to_owned() });
            processes
                .iter()
                .filter_map(|process| Some((process.full_name(), error()?)))
                .collect::<Errors>()
        };
        let results = match rpc::call(&self.0, &format!("supervisor.{method}{scope}"), &arguments)?
        {
            Ok(Value::Array(results)) => results,
            Ok(_) => return Ok(Errors::new()),
            Err(fault) => return Ok(for_all(fault.code, &fault.text)),
        };

        // The server has skipped any process that is not among the results.
        let mut errors = for_all(0, "its state has changed");
        for result in results {
            let name = full_name(&text(&result["group"]), &text(&result["name"]));
            match command_error(RpcFault {
                code: number(&result["status"]),
                text: text(&result["description"]),
            }) {
                Some(error) => errors.insert(name, error),
                None => errors.remove(&name),
            };
        }
        Ok(errors)
    }

    pub fn change(&self, action: ProgramsAction) -> Result<(), Failure> {
        let (methods, group): (&[&str], _) = match action {
            ProgramsAction::Add(group) => (&["addProcessGroup"], Some(group)),
            ProgramsAction::Remove(group) => {
                (&["stopProcessGroup", "removeProcessGroup"], Some(group))
            }
            ProgramsAction::Reload => (&["restart"], None),
            ProgramsAction::Shutdown => (&["shutdown"], None),
        };
        let arguments = Vec::from_iter(group.map(Value::from));
        for method in methods {
            self.ask(method, &arguments)?;
        }
        Ok(())
    }
}
