//! `woodward cluster`: shows which node runs which failover group, and passes on operators' requests.
//!
//! Each command queries the one daemon on this host that is a cluster member. That daemon knows the whole
//! cluster state as of its last update from etcd. If Pacemaker places the groups, Pacemaker is queried
//! instead. `audit` is the exception: it reads event logs, including those of nodes that no longer exist.

mod act;
mod audit;
mod rare;
mod status;
mod what_if;
mod why;

use std::process::ExitCode;

use serde::de::DeserializeOwned;

use crate::control::client::{Client, Endpoint, encode};
use crate::control::cluster::sheet::{Part, Sheet};
use crate::control::message::Problem;
use crate::control::target::Target;
use crate::pacemaker;
use crate::report::{self, Code, Failure};
use crate::values::durations::lasted;

/// Inspect and control a failover cluster
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Status(status::Args),
    Why(why::Args),
    WhatIf(what_if::Args),
    Move(act::MoveArgs),
    Drain(act::DrainArgs),
    Undrain(act::UndrainArgs),
    Maintenance(act::MaintenanceArgs),
    Pause(rare::PauseArgs),
    Forgive(act::ForgiveArgs),
    Start(act::StartArgs),
    Confirm(act::ConfirmArgs),
    #[command(alias = "forget")]
    Remove(rare::RemoveArgs),
    Fence(rare::FenceArgs),
    Audit(audit::Args),
}

/// Runs the `woodward cluster` subcommand.
pub fn run(args: Args) -> ExitCode {
    report::end(match args.verb {
        Verb::Status(args) => status::run(&args),
        Verb::Why(args) => why::run(&args),
        Verb::WhatIf(args) => what_if::run(&args),
        Verb::Move(args) => act::shift(&args),
        Verb::Drain(args) => act::drain(&args),
        Verb::Undrain(args) => act::undrain(&args),
        Verb::Maintenance(args) => act::maintenance(&args),
        Verb::Pause(args) => rare::pause(&args),
        Verb::Forgive(args) => act::forgive(&args),
        Verb::Start(args) => act::start(&args),
        Verb::Confirm(args) => act::confirm(&args),
        Verb::Remove(args) => rare::remove(&args),
        Verb::Fence(args) => rare::fence(&args),
        Verb::Audit(args) => audit::run(&args),
    })
}

/// A connection to this host's cluster, with the latest cluster status.
struct Member {
    of: Engine,
    sheet: Sheet,
}

/// The cluster backend, which decides where groups run.
enum Engine {
    /// A daemon that is a member of an etcd-based woodward cluster.
    Woodward { client: Box<Client>, endpoint: Endpoint },
    /// The Pacemaker of this host.
    Pacemaker,
}

impl Member {
    /// Connects to the one daemon on this host that is a cluster member, or to Pacemaker if there is none.
    fn find(target: &Target) -> Result<Member, Failure> {
        Member::of_woodward(target).or_else(|failure| {
            let pacemaker = || pacemaker::status::look().map(|sheet| Member { of: Engine::Pacemaker, sheet });
            if target.is_settled() { None } else { pacemaker() }.ok_or(failure)
        })
    }

    fn of_woodward(target: &Target) -> Result<Member, Failure> {
        let client = target.client()?;
        let mut found = Vec::new();
        let mut without = None;
        for endpoint in client.endpoints() {
            match client.get::<Sheet>(endpoint, "/v1/cluster") {
                Ok(sheet) => found.push((endpoint.clone(), sheet)),
                Err(problem) => without = Some(problem),
            }
        }
        match (found.pop(), found.is_empty()) {
            (Some((endpoint, sheet)), true) => {
                Ok(Member { of: Engine::Woodward { client: Box::new(client), endpoint }, sheet })
            }
            (Some(_), false) => Err(Failure::usage(
                "cannot choose a cluster: several daemons on this host are cluster members",
            )
            .hint("--socket PATH, or WOODWARD_SOCKET")),
            (None, _) => {
                Err(without
                    .map_or_else(|| Failure::new(Code::NoDaemon, "cannot reach a daemon"), Failure::from))
            }
        }
    }

    /// Fetches the current cluster status.
    fn look(&mut self) -> Result<&Sheet, Failure> {
        self.sheet = match &self.of {
            Engine::Woodward { client, endpoint } => client.get(endpoint, "/v1/cluster")?,
            Engine::Pacemaker => pacemaker::status::look().ok_or_else(|| {
                Failure::new(Code::NoDaemon, "cannot reach Pacemaker: crm_mon does not respond")
            })?,
        };
        Ok(&self.sheet)
    }

    /// Sends a GET request to the daemon. Returns `None` if the backend is Pacemaker.
    fn get<T: DeserializeOwned>(&self, uri: &str) -> Result<Option<T>, Failure> {
        match &self.of {
            Engine::Woodward { client, endpoint } => Ok(Some(client.get(endpoint, uri)?)),
            Engine::Pacemaker => Ok(None),
        }
    }

    /// Sends an operator's command, with its parameters, to the backend.
    fn tell(&self, verb: &str, words: &[(&str, &str)]) -> Result<(), Failure> {
        match &self.of {
            Engine::Woodward { client, endpoint } => {
                let pairs: Vec<String> =
                    words.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
                let uri = format!("/v1/cluster/{verb}?{}", pairs.join("&"));
                client.post::<()>(endpoint, &uri).map_err(refusal)
            }
            Engine::Pacemaker => {
                let get = |name: &str| {
                    words.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
                };
                pacemaker::commands::carry_out(verb, &get).map_err(|(why, hint)| {
                    let failure = Failure::new(Code::Failed, why);
                    hint.map_or(failure.clone(), |hint| failure.hint(hint))
                })
            }
        }
    }

    /// Returns `asked` if a group has that name. Otherwise the error suggests a similar name.
    fn group(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.sheet.groups.iter().map(|part| part.group.as_str()).collect();
        self.named(asked, "group", &names)
    }

    /// Returns `asked` if a node has that name. Otherwise the error suggests a similar name.
    fn node(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.sheet.nodes.iter().map(|node| node.name.as_str()).collect();
        self.named(asked, "node", &names)
    }

    fn named(&self, asked: &str, what: &str, names: &[&str]) -> Result<String, Failure> {
        if names.contains(&asked) {
            return Ok(asked.to_owned());
        }
        let failure = Failure::usage(format!("cannot find {asked}: there is no {what} with that name"));
        Err(match crate::values::nearest(asked, names.iter().copied()) {
            Some(near) => failure.hint(format!("did you mean {near}?")),
            None => failure.hint(match names {
                [] => format!("there is no {what} in the cluster {}", self.sheet.cluster),
                names => names.join(", "),
            }),
        })
    }
}

/// Converts a daemon's refusal into a failure. A daemon that is older than this program may not know the
/// command, and then the hint is to upgrade.
fn refusal(problem: Problem) -> Failure {
    let is_new = ["unknown cluster command", "no such verb of a cluster", "unknown `"]
        .iter()
        .any(|said| problem.error.contains(said));
    let failure = Failure::from(problem);
    if !is_new {
        return failure;
    }
    let message = "cannot run this command: the running daemon is older than this program".to_owned();
    Failure { message, ..failure }.hint("run `woodward upgrade`")
}

/// Returns the name and a status line of each group in the daemon's cluster that runs on another node or on
/// none.
pub fn elsewhere(client: &Client, endpoint: &Endpoint) -> Vec<(String, String)> {
    // The request fails if the daemon is not in a cluster, or is too old to have this endpoint.
    let Ok(sheet) = client.get::<Sheet>(endpoint, "/v1/cluster") else { return Vec::new() };
    let away = sheet.groups.iter().filter(|part| part.node.as_deref() != Some(&sheet.node));
    away.map(|part| (part.group.clone(), where_it_is(part, sheet.at))).collect()
}

/// Returns the name and status line of the group that contains `path`, if that group runs on another node or
/// on none.
pub fn place(client: &Client, endpoint: &Endpoint, path: &str) -> Option<(String, String)> {
    let group = path.trim_matches('/').split('/').next().unwrap_or(path);
    elsewhere(client, endpoint).into_iter().find(|(name, _)| name == group)
}

/// Like [`locate_remote`], but queries every daemon on this host. It is for a path that none of them runs.
pub fn place_of_unknown(client: &Client, path: &str) -> Option<(String, String)> {
    client.endpoints().iter().find_map(|endpoint| place(client, endpoint, path))
}

/// Converts a "not found" problem into a failure that says where the path's group runs, if it runs elsewhere.
pub fn not_here(client: &Client, asked: &str, problem: Problem) -> Failure {
    let failure = Failure::from(problem);
    match place_of_unknown(client, asked) {
        Some((name, line)) => Failure { message: format!("cannot find {asked} here: {line}"), ..failure }
            .hint(format!("woodward cluster why {name}")),
        None => failure,
    }
}

/// Returns the status line for a group that does not run on this node.
fn where_it_is(part: &Part, now: u64) -> String {
    let group = &part.group;
    let ago = lasted(now.saturating_sub(part.since));
    match (&part.node, part.phase.as_deref()) {
        (Some(node), Some("active") | None) => format!("{group}: on {node} for {ago}: {}", part.why),
        (Some(node), Some(phase)) => format!("{group}: {phase} on {node}: {}", part.why),
        (None, _) if part.since == 0 => format!("{group}: on no node: {}", part.why),
        (None, _) => format!("{group}: on no node for {ago}: {}", part.why),
    }
}

/// Formats `value` as JSON with a trailing newline.
fn as_json<T: serde::Serialize>(value: &T) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n").map_err(|error| crate::control::target::misread(&error).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ui::samples::{NOW, night};

    #[test]
    fn a_daemon_of_the_first_release_that_does_not_know_a_word_is_to_be_upgraded() {
        let said = [
            ("cannot remove: no such verb of a cluster", true),
            ("cannot remove: unknown cluster command", true),
            ("cannot answer: unknown `lasts=` in the query", true),
            ("cannot remove gas01: gas01 is alive: stop woodward there first", false),
        ];
        for (error, is_old) in said {
            let failure = refusal(Problem::new(64, error));
            assert_eq!(failure.message.contains("older than this program"), is_old, "{error}");
            assert_eq!(
                (failure.hint.as_deref() == Some("run `woodward upgrade`"), failure.code),
                (is_old, Code::Usage)
            );
        }
    }

    #[test]
    fn where_a_group_is_that_is_not_here() {
        let lines: Vec<String> = night().groups.iter().map(|part| where_it_is(part, NOW)).collect();
        assert_eq!(lines[0], "acs: on gas02 for 4m: its node was dead: no heartbeat for 3s");
        assert_eq!(lines[1], "grid: starting on gas03: moved by ana: \"disk of gas02\"");
        assert!(
            lines[2].starts_with("integral: on no node for 10m: no node is able to run it: gas01"),
            "{}",
            lines[2]
        );
    }
}
