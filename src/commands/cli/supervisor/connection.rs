//! Chooses the server of `supervisorctl`, and offers the same requests for both kinds of server.
//!
//! | Address | Server |
//! |---|---|
//! | `-s`, or else the file's `serverurl` | The server at that address, and no other |
//! | A socket or port that the file itself serves, unless `-s` names it | Also the woodward that runs the file, which may not serve that address |
//! | None | The woodward that runs the file. Without `-c`, the only one that runs any such file will do. |

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde_json::Value;
use woodward_model::import::supervisord::own::{OwnSettings, expand_home};
use woodward_model::plan::supervisord::Port;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests::ProgramsAction;
use woodward_server::control::processes::{CommandError, full_name};
use woodward_server::control::rpc::{self, Address, RpcFault};
use woodward_server::daemon::existing::keeper_of;
use woodward_server::daemon::trees::absolute;

use super::local::Local;
use super::remote::Remote;

/// A process and its present state.
pub(super) struct Process {
    pub group: String,
    pub name: String,
    pub state: String,
    pub pid: i64,
    pub description: String,
    pub priority: i64,
}

impl Process {
    pub fn full_name(&self) -> String {
        full_name(&self.group, &self.name)
    }
}

/// A process as the file has it.
pub(super) struct Configured {
    pub group: String,
    pub name: String,
    pub autostart: bool,
    /// The priorities of the group and of the process.
    pub priorities: (i64, i64),
}

#[derive(Clone, Copy)]
pub(super) enum SupervisorctlCommand {
    Start,
    Stop,
    Signal(i32),
}

/// The error of each process for which a command has failed, by its full name.
pub(super) type Errors = HashMap<String, CommandError>;

/// How the server is found.
pub(super) struct Server {
    address: Option<Address>,
    /// Whether the address is one that the file itself serves.
    is_own_address: bool,
    file: Option<PathBuf>,
    is_file_given: bool,
}

impl Server {
    /// `url` is the value of `-s`.
    pub fn new(
        url: Option<&String>,
        file: Option<(&Path, &OwnSettings)>,
        is_file_given: bool,
    ) -> Result<Server, String> {
        let (file, settings) = file.unzip();
        let get = |section: &str, key: &str| settings.map_or(Ok(None), |it| it.get(section, key));
        let own_socket = get("unix_http_server", "file").ok().flatten().as_deref().map(expand_home);
        let own_port =
            get("inet_http_server", "port").ok().flatten().and_then(|port| Port::parse(&port).ok());

        let named = if url.is_some() { url.cloned() } else { get("supervisorctl", "serverurl")? };
        let named = named.as_deref().map(Address::parse).transpose()?;
        let address = named.or_else(|| own_socket.clone().map(Address::Socket));

        let is_own = |address: &Address| match address {
            Address::Socket(socket) => {
                own_socket.is_some_and(|own| absolute(&own) == absolute(socket))
            }
            Address::Port(host, number) => own_port.is_some_and(|own| serves(&own, host, *number)),
        };
        let is_own_address = url.is_none() && address.as_ref().is_some_and(is_own);
        Ok(Server { address, is_own_address, file: file.map(Path::to_owned), is_file_given })
    }

    pub fn is_port(&self) -> bool {
        matches!(self.address, Some(Address::Port(..)))
    }

    pub fn connect(&self) -> Result<Connection, Failure> {
        let local = |socket, takes_any| {
            Local::open(socket, self.file.as_deref(), takes_any)
                .map(Box::new)
                .map(Connection::Local)
        };

        match &self.address {
            None => local(None, !self.is_file_given),
            Some(Address::Socket(socket)) if self.is_own_address && !socket.exists() => {
                local(None, false)
            }
            Some(address @ Address::Socket(socket)) => match local(Some(socket), true) {
                // A real supervisord does not have the control API. Only a woodward that is in
                // trouble has a hint.
                Err(problem) if problem.code == Code::TryAgain && problem.hint.is_none() => {
                    Remote::open(address).map(Connection::Remote)
                }
                connection => connection,
            },
            Some(port @ Address::Port(..)) => {
                if self.is_own_address
                    && let Ok(connection) = local(None, false)
                {
                    return Ok(connection);
                }

                Remote::open(port).map(Connection::Remote)
            }
        }
    }
}

/// Returns whether a client on this host reaches `port` under this name and number.
fn serves(port: &Port, host: &str, number: u16) -> bool {
    let is_local = |host: &str| matches!(host, "" | "0.0.0.0" | "localhost" | "127.0.0.1");
    port.number == number && is_local(host) && is_local(&port.host)
}

pub(super) enum Connection {
    Local(Box<Local>),
    Remote(Remote),
}

impl Connection {
    /// Returns all processes, sorted by group and name.
    pub fn processes(&self) -> Result<Vec<Process>, Failure> {
        match self {
            Connection::Local(local) => local.processes(),
            Connection::Remote(remote) => remote.processes(),
        }
    }

    /// Returns the processes of the file.
    pub fn configured(&self) -> Result<Vec<Configured>, Failure> {
        match self {
            Connection::Local(local) => local.configured(),
            Connection::Remote(remote) => remote.configured(),
        }
    }

    /// Returns the groups that the file has removed, changed and added, in this order, each with
    /// the word that `reread` prints.
    pub fn differences(&self) -> Result<Vec<(String, &'static str)>, Failure> {
        match self {
            Connection::Local(local) => local.differences(),
            Connection::Remote(remote) => remote.differences(),
        }
    }

    /// Sends a command for all of the `processes` that `name` selects at once.
    pub fn command(
        &self,
        verb: SupervisorctlCommand,
        name: &str,
        processes: &[&Process],
    ) -> Result<Errors, Failure> {
        match self {
            _ if processes.is_empty() => Ok(Errors::new()),
            Connection::Local(local) => local.command(verb, processes),
            Connection::Remote(remote) => remote.command(verb, name, processes),
        }
    }

    /// Requests `add` or `remove` for a group, or `reload` or `shutdown`.
    pub fn change(&self, action: ProgramsAction) -> Result<(), Failure> {
        match self {
            Connection::Local(local) => local.change(action),
            Connection::Remote(remote) => remote.change(action),
        }
    }

    /// Returns the PID of supervisord.
    pub fn pid(&self) -> Result<Value, Failure> {
        match self {
            Connection::Local(local) => {
                Ok(keeper_of(local.endpoint.daemon.pid.cast_signed()).into())
            }
            Connection::Remote(remote) => remote.ask("getPID", &[]),
        }
    }

    /// Calls a method of the XML-RPC interface, for an action that the control API does not have.
    pub fn call(
        &self,
        method: &str,
        arguments: &[Value],
    ) -> Result<Result<Value, RpcFault>, Failure> {
        match self {
            Connection::Local(local) => {
                rpc::call(&Address::Socket(local.endpoint.socket.clone()), method, arguments)
            }
            Connection::Remote(remote) => rpc::call(&remote.0, method, arguments),
        }
    }
}
