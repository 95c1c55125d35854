//! `woodward cluster`: shows which node runs which failover group, and passes on operators'
//! requests.
//!
//! Each command queries the one daemon on this host that is a cluster member. That daemon knows the
//! whole cluster state as of its last update from etcd. If Pacemaker places the groups, Pacemaker
//! is queried instead. `audit` is the exception: it reads event logs, including those of nodes that
//! no longer exist.

mod act;
mod admin;
mod arrival;
mod audit;
mod handover;
mod heartbeat;
mod outage;
mod standby;
mod start_stop;
mod status;
pub(in crate::cli) mod survival;
mod what_if;
mod why;

use std::process::ExitCode;
use std::time::Duration;

use serde::de::DeserializeOwned;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint, IntoRoute, or_warn};
use woodward_server::control::cluster::condition::ClusterReport;
use woodward_server::control::cluster::status::ClusterStatus;
use woodward_server::control::target::Target;

use crate::pacemaker;
pub(in crate::cli) use arrival::judge_start;
pub(crate) use heartbeat::Membership;
pub(crate) use outage::{check_group_stop, confirm_shutdown, warn_before_shutdown};
pub(in crate::cli) use standby::is_in_failover_group;
pub(crate) use standby::{
    explain_not_found, locate_remote, locate_remote_in_any, refuse_on_standby, remote_group_lines,
};
pub(in crate::cli) use start_stop::start_unplaced_group;

/// Inspect and control a failover cluster
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(clap::Subcommand)]
enum ClusterCommand {
    Status(status::Args),
    Why(why::Args),
    WhatIf(what_if::Args),
    Move(act::MoveArgs),
    Drain(act::DrainArgs),
    Undrain(act::UndrainArgs),
    Maintenance(act::MaintenanceArgs),
    Pause(admin::PauseArgs),
    Forgive(act::ForgiveArgs),
    Stop(start_stop::StopArgs),
    Start(start_stop::StartArgs),
    Confirm(act::ConfirmArgs),
    Remove(admin::RemoveArgs),
    Fence(admin::FenceArgs),
    Audit(audit::Args),
}

/// Runs the `woodward cluster` subcommand.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(match args.command {
        ClusterCommand::Status(args) => status::run(&args),
        ClusterCommand::Why(args) => why::run(&args),
        ClusterCommand::WhatIf(args) => what_if::run(&args),
        ClusterCommand::Move(args) => act::move_group(&args),
        ClusterCommand::Drain(args) => act::drain(&args),
        ClusterCommand::Undrain(args) => act::undrain(&args),
        ClusterCommand::Maintenance(args) => act::maintenance(&args),
        ClusterCommand::Pause(args) => admin::pause(&args),
        ClusterCommand::Forgive(args) => act::forgive(&args),
        ClusterCommand::Stop(args) => start_stop::stop(&args),
        ClusterCommand::Start(args) => start_stop::start(&args),
        ClusterCommand::Confirm(args) => act::confirm(&args),
        ClusterCommand::Remove(args) => admin::remove(&args),
        ClusterCommand::Fence(args) => admin::fence(&args),
        ClusterCommand::Audit(args) => audit::run(&args),
    })
}

/// A connection to this host's cluster, with the latest cluster status.
struct Connection {
    backend: Backend,
    status: ClusterStatus,
}

/// The cluster backend, which decides where groups run.
enum Backend {
    /// A daemon that is a member of an etcd-based woodward cluster.
    Woodward { client: Box<Client>, endpoint: Endpoint },
    /// The Pacemaker of this host. A command waits up to `timeout` for its actions to finish.
    Pacemaker { timeout: Option<Duration> },
}

impl Connection {
    /// Connects to the one daemon on this host that is a cluster member, or to Pacemaker if there
    /// is none.
    fn find(target: &Target) -> Result<Connection, Failure> {
        Connection::find_daemon(target).or_else(|failure| {
            if target.has_explicit_socket() {
                return Err(failure);
            }
            let mut status = pacemaker::status::query().ok_or(failure)?;
            pacemaker::status::add_scores(&mut status.groups);
            Ok(Connection { backend: Backend::Pacemaker { timeout: None }, status })
        })
    }

    /// Like [`Connection::find`], for a command that waits for its result.
    fn find_for_waiting(target: &Target, wait: &act::WaitArgs) -> Result<Connection, Failure> {
        let mut connection = Connection::find(target)?;
        if let Backend::Pacemaker { timeout } = &mut connection.backend {
            *timeout = (!wait.no_wait).then_some(wait.timeout);
        }
        Ok(connection)
    }

    fn find_daemon(target: &Target) -> Result<Connection, Failure> {
        let client = target.client()?;
        let mut found = Vec::new();
        let mut without = None;
        for endpoint in client.endpoints() {
            match client.call(endpoint, requests::Cluster::status()) {
                Ok(cluster_status) => found.push((endpoint.clone(), cluster_status)),
                Err(problem) => without = Some(problem),
            }
        }
        match (found.pop(), found.is_empty()) {
            (Some((endpoint, status)), true) => Ok(Connection {
                backend: Backend::Woodward { client: Box::new(client), endpoint },
                status,
            }),
            (Some(_), false) => Err(Failure::usage(
                "cannot choose a cluster: several daemons on this host are cluster members",
            )
            .hint("--socket PATH, or WOODWARD_SOCKET")),
            (None, _) => {
                Err(without
                    .unwrap_or_else(|| Failure::new(Code::NoDaemon, "cannot reach a daemon")))
            }
        }
    }

    /// Fetches the current cluster status.
    fn refresh(&mut self) -> Result<&ClusterStatus, Failure> {
        self.status = match &self.backend {
            Backend::Woodward { client, endpoint } => {
                client.call(endpoint, requests::Cluster::status())?
            }
            Backend::Pacemaker { .. } => pacemaker::status::query().ok_or_else(|| {
                Failure::new(Code::NoDaemon, "cannot reach Pacemaker: crm_mon does not respond")
            })?,
        };
        Ok(&self.status)
    }

    /// Sends a GET request to the daemon. Returns `None` if the backend is Pacemaker.
    fn get<T: DeserializeOwned>(
        &self,
        request: impl IntoRoute<Output = T>,
    ) -> Result<Option<T>, Failure> {
        match &self.backend {
            Backend::Woodward { client, endpoint } => Ok(Some(client.call(endpoint, request)?)),
            Backend::Pacemaker { .. } => Ok(None),
        }
    }

    /// Sends an operator's command to the backend.
    fn submit(&self, command: requests::ClusterCommand) -> Result<(), Failure> {
        match &self.backend {
            Backend::Woodward { client, endpoint } => client.call(endpoint, command),
            Backend::Pacemaker { timeout } => pacemaker::commands::run_command(&command, *timeout),
        }
    }

    /// Returns the cluster status with its verdicts, or `None` if the backend is Pacemaker. A
    /// failure is printed as a warning.
    fn report(&self) -> Option<ClusterReport> {
        or_warn(self.get(requests::Cluster), "the cluster status").flatten()
    }

    /// Warns of the groups that would no longer survive the loss of their hosts, unlike `before`.
    fn warn_if_worse(&self, before: Option<&ClusterReport>) {
        if let Some(before) = before {
            survival::warn_if_worse(before, || self.report());
        }
    }

    /// Makes `wait` name the busy services of this node that delay an operation.
    fn report_busy_services(&self, wait: &crate::operations::wait::WaitMonitor) {
        if let Backend::Woodward { endpoint, .. } = &self.backend {
            wait.look_for_busy_services(&endpoint.socket, "");
        }
    }

    /// Returns `asked` if a group has that name. Otherwise the error suggests a similar name.
    fn resolve_group(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.status.groups.iter().map(|part| part.group.as_str()).collect();
        self.resolve_name(asked, "group", &names)
    }

    /// Returns `asked` if a node has that name. Otherwise the error suggests a similar name.
    fn resolve_node(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.status.nodes.iter().map(|node| node.name.as_str()).collect();
        self.resolve_name(asked, "node", &names)
    }

    fn resolve_name(&self, asked: &str, what: &str, names: &[&str]) -> Result<String, Failure> {
        if names.contains(&asked) {
            return Ok(asked.to_owned());
        }
        let failure =
            Failure::usage(format!("cannot find {asked}: there is no {what} with that name"));
        Err(match woodward_model::util::values::nearest(asked, names.iter().copied()) {
            Some(near) => failure.hint(format!("did you mean {near}?")),
            None => failure.hint(match names {
                [] => format!("there is no {what} in the cluster {}", self.status.cluster),
                names => names.join(", "),
            }),
        })
    }
}

/// Formats `value` as JSON with a trailing newline.
fn as_json<T: serde::Serialize>(value: &T) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n")
        .map_err(|error| woodward_server::control::target::invalid_response(&error))
}
