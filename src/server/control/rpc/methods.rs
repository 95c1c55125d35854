//! The methods of the interface with their signatures and faults, and those that concern the daemon
//! and its groups. [`super::processes`] has those that concern processes.

use std::fmt::Display;

use serde_json::Value;
use woodward_host::record::view::State;
use woodward_model::plan::supervisord::{Level, with_program_names};
use woodward_model::util::input::limits::RPC_RESPONSE;
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::spawn;
use woodward_runtime::Who;
use woodward_runtime::supervisord::programs::{GroupChange, Listing};

use super::processes::{Action, Scope};
use super::{RpcFault, Server, logs, xml};
use crate::control::processes::{VERSION, differences, has};
use crate::control::server::run_blocking;

/// The number and the name of one of supervisord's faults.
#[derive(Clone, Copy)]
pub(super) struct FaultKind(i64, &'static str);

const UNKNOWN_METHOD: FaultKind = FaultKind(1, "UNKNOWN_METHOD");
const INCORRECT_PARAMETERS: FaultKind = FaultKind(2, "INCORRECT_PARAMETERS");
pub(super) const BAD_ARGUMENTS: FaultKind = FaultKind(3, "BAD_ARGUMENTS");
const SIGNATURE_UNSUPPORTED: FaultKind = FaultKind(4, "SIGNATURE_UNSUPPORTED");
const SHUTDOWN_STATE: FaultKind = FaultKind(6, "SHUTDOWN_STATE");
pub(super) const BAD_NAME: FaultKind = FaultKind(10, "BAD_NAME");
pub(super) const BAD_SIGNAL: FaultKind = FaultKind(11, "BAD_SIGNAL");
pub(super) const NO_FILE: FaultKind = FaultKind(20, "NO_FILE");
pub(super) const NOT_EXECUTABLE: FaultKind = FaultKind(21, "NOT_EXECUTABLE");
pub(super) const FAILED: FaultKind = FaultKind(30, "FAILED");
pub(super) const SPAWN_ERROR: FaultKind = FaultKind(50, "SPAWN_ERROR");
pub(super) const ALREADY_STARTED: FaultKind = FaultKind(60, "ALREADY_STARTED");
pub(super) const NOT_RUNNING: FaultKind = FaultKind(70, "NOT_RUNNING");
pub(super) const SUCCESS: FaultKind = FaultKind(80, "OK");
const ALREADY_ADDED: FaultKind = FaultKind(90, "ALREADY_ADDED");
const STILL_RUNNING: FaultKind = FaultKind(91, "STILL_RUNNING");
const CANT_REREAD: FaultKind = FaultKind(92, "CANT_REREAD");

impl FaultKind {
    pub(super) fn with(self, detail: impl Display) -> RpcFault {
        RpcFault {
            code: self.0,
            text: format!("{}: {}", self.1, with_program_names(&detail.to_string())),
        }
    }
}

impl From<FaultKind> for RpcFault {
    fn from(kind: FaultKind) -> RpcFault {
        RpcFault { code: kind.0, text: kind.1.to_owned() }
    }
}

/// Each method with its signature and its help. A signature has the first letters of the types of
/// the result and of the arguments, with `S` for a struct. A boolean argument is `wait`, which is
/// optional.
const METHODS: [(&str, &str, &str); 41] = [
    ("supervisor.addProcessGroup", "bs", "Adds a group of the file."),
    ("supervisor.clearAllProcessLogs", "a", "Empties the logs of all processes."),
    ("supervisor.clearLog", "b", "Empties the activity log."),
    ("supervisor.clearProcessLog", "bs", "The same as clearProcessLogs."),
    ("supervisor.clearProcessLogs", "bs", "Empties the logs of a process."),
    ("supervisor.getAPIVersion", "s", "Returns the version of this interface."),
    ("supervisor.getAllConfigInfo", "a", "Returns the keys of all processes of the file."),
    ("supervisor.getAllProcessInfo", "a", "Returns the state of all processes."),
    ("supervisor.getIdentification", "s", "Returns the identifier."),
    ("supervisor.getPID", "i", "Returns the PID of the daemon."),
    ("supervisor.getProcessInfo", "Ss", "Returns the state of a process."),
    ("supervisor.getState", "S", "Returns the state of the daemon."),
    ("supervisor.getSupervisorVersion", "s", "Returns the emulated version of supervisor."),
    ("supervisor.getVersion", "s", "The same as getAPIVersion."),
    ("supervisor.readLog", "sii", "Reads the activity log, given an offset and a length."),
    ("supervisor.readMainLog", "sii", "The same as readLog."),
    ("supervisor.readProcessLog", "ssii", "The same as readProcessStdoutLog."),
    ("supervisor.readProcessStderrLog", "ssii", "Reads the error log of a process."),
    ("supervisor.readProcessStdoutLog", "ssii", "Reads the output log of a process."),
    (
        "supervisor.reloadConfig",
        "a",
        "Returns the groups that the file has added, changed and removed.",
    ),
    ("supervisor.removeProcessGroup", "bs", "Removes a stopped group."),
    ("supervisor.restart", "b", "Stops all processes, and starts those of the file."),
    ("supervisor.sendProcessStdin", "bss", "Writes to the input of a process."),
    ("supervisor.sendRemoteCommEvent", "bss", "Sends the listeners an event with a type and data."),
    ("supervisor.shutdown", "b", "Stops all processes and the daemon."),
    ("supervisor.signalAllProcesses", "as", "Sends a signal to all processes."),
    ("supervisor.signalProcess", "bss", "Sends a signal to a process."),
    ("supervisor.signalProcessGroup", "ass", "Sends a signal to the processes of a group."),
    ("supervisor.startAllProcesses", "ab", "Starts all processes."),
    ("supervisor.startProcess", "bsb", "Starts a process."),
    ("supervisor.startProcessGroup", "asb", "Starts the processes of a group."),
    ("supervisor.stopAllProcesses", "ab", "Stops all processes."),
    ("supervisor.stopProcess", "bsb", "Stops a process."),
    ("supervisor.stopProcessGroup", "asb", "Stops the processes of a group."),
    ("supervisor.tailProcessLog", "asii", "The same as tailProcessStdoutLog."),
    ("supervisor.tailProcessStderrLog", "asii", "Reads the end of the error log of a process."),
    ("supervisor.tailProcessStdoutLog", "asii", "Reads the end of the output log of a process."),
    ("system.listMethods", "a", "Returns the names of all methods."),
    ("system.methodHelp", "ss", "Describes a method."),
    ("system.methodSignature", "as", "Returns the types of a method's result and arguments."),
    ("system.multicall", "aa", "Calls several methods in order."),
];

const MULTICALL: &str = "system.multicall";

fn type_name(letter: char) -> &'static str {
    match letter {
        'a' => "array",
        'b' => "boolean",
        'i' => "int",
        's' => "string",
        _ => "struct",
    }
}

/// Returns a struct.
pub(super) fn record<const N: usize>(members: [(&str, Value); N]) -> Value {
    Value::Object(members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// The arguments of a call, by type.
#[derive(Default)]
struct Arguments {
    texts: [String; 2],
    numbers: [i64; 2],
    no_wait: bool,
}

impl Arguments {
    fn check(method: &str, given: &[Value]) -> Result<Arguments, RpcFault> {
        let (_, signature, _) =
            METHODS.iter().find(|known| known.0 == method).ok_or(UNKNOWN_METHOD)?;
        let types = &signature[1..];
        if !(types.trim_end_matches('b').len()..=types.len()).contains(&given.len()) {
            return Err(INCORRECT_PARAMETERS.into());
        }

        let mut arguments = Arguments::default();
        let takes_signal = method.starts_with("supervisor.signal");
        for (at, (letter, value)) in types.chars().zip(given).enumerate() {
            let nth = types[..at].matches(letter).count();
            let wrong = || INCORRECT_PARAMETERS.with(value);
            match (letter, value) {
                ('s', Value::String(text)) => arguments.texts[nth].clone_from(text),
                ('s', Value::Number(number)) if takes_signal => {
                    arguments.texts[nth] = number.to_string()
                }
                ('i', Value::String(text)) => {
                    arguments.numbers[nth] = text.parse().map_err(|_| wrong())?
                }
                // Some clients send every number as a double.
                ('i', _) => {
                    let whole = value.as_i64().or_else(|| Some(value.as_f64()? as i64));
                    arguments.numbers[nth] = whole.ok_or_else(wrong)?;
                }
                ('b', _) => arguments.no_wait = *value == false || *value == 0,
                ('a', Value::Array(_)) => {}
                _ => return Err(wrong()),
            }
        }
        Ok(arguments)
    }
}

/// The work for one request.
pub(super) struct Call<'s> {
    pub server: &'s Server,
    pub who: Who,
    /// Whether the client may act only on the programs of the file.
    pub is_limited: bool,
    /// Whether the daemon is to shut down after the response.
    pub shuts_down: bool,
}

impl Call<'_> {
    pub(super) async fn run(&mut self, method: &str, given: &[Value]) -> Result<Value, RpcFault> {
        let (MULTICALL, [Value::Array(calls)]) = (method, given) else {
            return Box::pin(self.run_one(method, given)).await;
        };

        let mut results = Vec::new();
        let mut size = 0;
        for call in calls {
            let given = call["params"].as_array().map_or(&[][..], Vec::as_slice);
            let result = match call["methodName"].as_str() {
                None => Err(INCORRECT_PARAMETERS.with("No methodName")),
                Some(MULTICALL) => {
                    Err(INCORRECT_PARAMETERS.with("Recursive system.multicall forbidden"))
                }
                Some(method) => Box::pin(self.run_one(method, given)).await,
            };
            // Unlike the usual convention, supervisord does not wrap a result in an array.
            let result = result.unwrap_or_else(Value::from);

            let mut text = String::new();
            xml::write_value(&mut text, &result);
            RPC_RESPONSE.add(&mut size, text.len()).map_err(|exceeded| FAILED.with(exceeded))?;
            results.push(result);
            // Supervision runs on this thread too.
            tokio::task::yield_now().await;
        }
        Ok(results.into())
    }

    async fn run_one(&mut self, method: &str, given: &[Value]) -> Result<Value, RpcFault> {
        let Arguments { texts: [name, text], numbers: [offset, length], no_wait } =
            Arguments::check(method, given)?;
        let Server { handle, tree, options, .. } = self.server;
        let Some(method) = method.strip_prefix("supervisor.") else {
            return describe_methods(method, &name);
        };

        handle.wait_until_view_is_current().await;
        let is_stopping = handle.state_of(tree).is_some_and(|root| root.state == State::Stopping);
        if is_stopping || self.shuts_down {
            return Err(SHUTDOWN_STATE.into());
        }

        let channel = if method.contains("Stderr") { "stderr" } else { "stdout" };
        let scope = match method {
            _ if method.contains("All") => Scope::All,
            _ if method.ends_with("Group") => Scope::Group(&name),
            _ => Scope::Named(&name),
        };
        let action = match method {
            _ if method.starts_with("start") => Some(Action::Start { waits: !no_wait }),
            _ if method.starts_with("stop") => Some(Action::Stop { waits: !no_wait }),
            "signalAllProcesses" => Some(Action::Signal(&name)),
            "signalProcess" | "signalProcessGroup" => Some(Action::Signal(&text)),
            "clearProcessLog" | "clearProcessLogs" | "clearAllProcessLogs" => {
                Some(Action::ClearLogs)
            }
            "sendProcessStdin" => Some(Action::Input(&text)),
            _ => None,
        };
        if let Some(action) = action {
            return self.act(scope, action).await;
        }

        match method {
            "getAPIVersion" | "getVersion" => return Ok("3.0".into()),
            "getSupervisorVersion" => return Ok(VERSION.into()),
            "getIdentification" => {
                return Ok(options.identifier.as_deref().unwrap_or("supervisor").into());
            }
            "getPID" => return Ok(handle.supervisord_pid().into()),
            "getState" => {
                return Ok(record([("statecode", 1.into()), ("statename", "RUNNING".into())]));
            }
            "getProcessInfo" | "getAllProcessInfo" => return self.describe(scope),
            "getAllConfigInfo" => return self.configuration().await,
            "reloadConfig" => return self.differences().await,
            "readLog" | "readMainLog" => {
                return logs::read(options.log_file.clone(), offset, length).await;
            }
            _ if method.starts_with("read") => {
                return logs::read(self.log_file(&name, channel).await?, offset, length).await;
            }
            _ if method.starts_with("tail") => {
                return logs::tail(self.log_file(&name, channel).await?, offset, length).await;
            }
            "clearLog" => logs::clear(options.log_file.clone().ok_or(NO_FILE)?).await?,
            "sendRemoteCommEvent" => handle.send_remote_event(tree, &name, &text),
            "addProcessGroup" => self.add(name).await?,
            "removeProcessGroup" => self.remove(name).await?,
            "restart" => self.restart().await?,
            "shutdown" if self.is_limited && handle.program_groups().has_other_trees(tree) => {
                self.change(GroupChange::Remove(None)).await?
            }
            "shutdown" => self.shuts_down = true,
            _ => return Err(UNKNOWN_METHOD.into()),
        }
        Ok(true.into())
    }

    /// Returns the groups that are in use.
    pub(super) fn running(&self) -> Result<Listing, RpcFault> {
        let listings = self.server.handle.program_groups().list(Some(&self.server.tree), false);
        listings.ok().and_then(|mut listings| listings.pop()).ok_or_else(|| SHUTDOWN_STATE.into())
    }

    /// Returns the groups that the file has now.
    async fn in_file(&self) -> Result<Listing, RpcFault> {
        let groups = self.server.handle.program_groups();
        let tree = self.server.tree.clone();

        let listings = run_blocking(move || groups.list(Some(&tree), true)).await;
        listings
            .map_err(|refused| CANT_REREAD.with(refused))?
            .pop()
            .ok_or_else(|| SHUTDOWN_STATE.into())
    }

    async fn differences(&self) -> Result<Value, RpcFault> {
        let in_file = self.in_file().await?;
        let running = self.running()?;
        let differences = differences(&running.groups, &in_file.groups);

        let names = |wanted: &str| {
            differences
                .iter()
                .filter(|(_, label)| *label == wanted)
                .map(|(name, _)| *name)
                .collect::<Value>()
        };
        Ok(Value::Array(vec![Value::Array(
            ["available", "changed", "disappeared"].map(names).into(),
        )]))
    }

    async fn configuration(&self) -> Result<Value, RpcFault> {
        let running = self.running()?;
        // supervisord reports the last valid version of the file.
        let in_file = self.in_file().await.ok();
        let Listing { groups, details, .. } = in_file.as_ref().unwrap_or(&running);

        let mut all = Vec::new();
        for group in groups {
            for process in &group.processes {
                let mut fields = details
                    .get(&process.path)
                    .cloned()
                    .unwrap_or_default()
                    .to_fields(&self.server.asked);
                for (name, value) in [
                    ("name", process.name.as_str().into()),
                    ("group", group.name.as_str().into()),
                    ("group_prio", group.priority.into()),
                    ("process_prio", process.priority.into()),
                    ("autostart", process.autostart.into()),
                    ("inuse", has(&running.groups, &group.name).into()),
                ] {
                    fields.insert(name.to_owned(), value);
                }
                all.push(Value::Object(fields));
            }
        }

        all.stable_sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        Ok(all.into())
    }

    async fn add(&self, name: String) -> Result<(), RpcFault> {
        if has(&self.running()?.groups, &name) {
            return Err(ALREADY_ADDED.with(name));
        }
        if !has(&self.in_file().await?.groups, &name) {
            return Err(BAD_NAME.with(name));
        }
        self.change(GroupChange::Add(name)).await
    }

    async fn remove(&self, name: String) -> Result<(), RpcFault> {
        let running = self.running()?;
        if !has(&running.groups, &name) {
            return Err(BAD_NAME.with(name));
        }
        if self.processes(&running).iter().any(|info| info.group == name && info.is_active()) {
            return Err(STILL_RUNNING.with(name));
        }
        self.change(GroupChange::Remove(Some(name))).await
    }

    async fn change(&self, change: GroupChange) -> Result<(), RpcFault> {
        let groups = self.server.handle.program_groups();
        let result = groups.change(&self.server.tree, change, self.who.clone()).await;
        result.map_err(|refusal| FAILED.with(refusal.message))
    }

    /// Checks the file, and restarts all programs in the background.
    async fn restart(&self) -> Result<(), RpcFault> {
        let handle = self.server.handle.clone();
        let reload =
            handle.program_groups().reload(self.server.tree.clone(), self.who.clone()).await;
        let reload = reload.map_err(|refusal| CANT_REREAD.with(refusal.message))?;

        spawn(async move {
            if let Err(failure) = reload.await {
                handle.record().log_activity(Level::Error, &failure.message);
            }
        });
        Ok(())
    }
}

/// Runs one of the `system` methods that describe the interface.
fn describe_methods(method: &str, name: &str) -> Result<Value, RpcFault> {
    if method == "system.listMethods" {
        return Ok(METHODS.iter().map(|known| known.0).collect());
    }

    let (_, signature, help) =
        METHODS.iter().find(|known| known.0 == name).ok_or(SIGNATURE_UNSUPPORTED)?;
    Ok(if method == "system.methodHelp" {
        (*help).into()
    } else {
        signature.chars().map(type_name).collect()
    })
}
