//! `woodward cluster`: which node runs which tree, and the words of persons about it.
//!
//! Every verb asks one daemon of this host that is in a cluster; what it knows is what the whole cluster knows, up to its
//! last look at the register. Where Pacemaker places the trees, it is asked instead. `audit` reads records instead, also of nodes that are gone.

mod act;
mod audit;
mod page;
mod rare;
#[cfg(test)]
mod samples;
mod what_if;
mod why;

use std::process::ExitCode;

use serde::de::DeserializeOwned;

use super::target::Target;
use crate::control::client::{Client, Endpoint, encode};
use crate::control::cluster::sheet::{Part, Sheet};
use crate::control::message::Problem;
use crate::diagnostic::durations::lasted;
use crate::pacemaker;
use crate::report::{self, Code, Failure};

/// Inspect and control a failover cluster
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Status(page::Args),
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

/// Does it.
pub fn run(args: Args) -> ExitCode {
    report::end(match args.verb {
        Verb::Status(args) => page::run(&args),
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

/// Whoever can be asked about the cluster of this host, and what is known there.
struct Member {
    of: Engine,
    sheet: Sheet,
}

/// Who places the groups.
enum Engine {
    /// A daemon that is in a cluster of woodward's own.
    Woodward { client: Box<Client>, endpoint: Endpoint },
    /// Pacemaker.
    Pacemaker,
}

impl Member {
    /// The one daemon here that is in a cluster; if there is none, the Pacemaker of this host.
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

    /// What it knows now.
    fn look(&mut self) -> Result<&Sheet, Failure> {
        self.sheet = match &self.of {
            Engine::Woodward { client, endpoint } => client.get(endpoint, "/v1/cluster")?,
            Engine::Pacemaker => pacemaker::status::look().ok_or_else(|| {
                Failure::new(Code::NoDaemon, "cannot reach Pacemaker: crm_mon does not respond")
            })?,
        };
        Ok(&self.sheet)
    }

    /// What only a daemon in a cluster of woodward's own can be asked; `None`: Pacemaker places the groups.
    fn get<T: DeserializeOwned>(&self, uri: &str) -> Result<Option<T>, Failure> {
        match &self.of {
            Engine::Woodward { client, endpoint } => Ok(Some(client.get(endpoint, uri)?)),
            Engine::Pacemaker => Ok(None),
        }
    }

    /// Gives a person's word to whoever places the groups.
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

    /// The full name of a group: itself, or one that looks like it.
    fn group(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.sheet.groups.iter().map(|part| part.group.as_str()).collect();
        self.named(asked, "group", &names)
    }

    /// The full name of a node.
    fn node(&self, asked: &str) -> Result<String, Failure> {
        let names: Vec<&str> = self.sheet.nodes.iter().map(|node| node.name.as_str()).collect();
        self.named(asked, "node", &names)
    }

    fn named(&self, asked: &str, what: &str, names: &[&str]) -> Result<String, Failure> {
        if names.contains(&asked) {
            return Ok(asked.to_owned());
        }
        let failure = Failure::usage(format!("cannot find {asked}: there is no {what} with that name"));
        Err(match crate::diagnostic::nearest(asked, names.iter().copied()) {
            Some(near) => failure.hint(format!("did you mean {near}?")),
            None => failure.hint(match names {
                [] => format!("there is no {what} in the cluster {}", self.sheet.cluster),
                names => names.join(", "),
            }),
        })
    }
}

/// What a daemon has refused. One that runs since before this program was installed may not know the word at all.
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

/// Groups of the cluster of a daemon that run elsewhere or nowhere, a line each.
pub fn elsewhere(client: &Client, endpoint: &Endpoint) -> Vec<(String, String)> {
    // A daemon in no cluster says so, an older one knows no such address.
    let Ok(sheet) = client.get::<Sheet>(endpoint, "/v1/cluster") else { return Vec::new() };
    let away = sheet.groups.iter().filter(|part| part.node.as_deref() != Some(&sheet.node));
    away.map(|part| (part.group.clone(), where_it_is(part, sheet.at))).collect()
}

/// Where the tree of a path is, if the cluster of a daemon has it elsewhere or nowhere: its name, and a line.
pub fn place(client: &Client, endpoint: &Endpoint, path: &str) -> Option<(String, String)> {
    let group = path.trim_matches('/').split('/').next().unwrap_or(path);
    elsewhere(client, endpoint).into_iter().find(|(name, _)| name == group)
}

/// The same of a path that no daemon here has.
pub fn place_of_unknown(client: &Client, path: &str) -> Option<(String, String)> {
    client.endpoints().iter().find_map(|endpoint| place(client, endpoint, path))
}

/// Why a path was not found: it may be of a group that is elsewhere.
pub fn not_here(client: &Client, asked: &str, problem: Problem) -> Failure {
    let failure = Failure::from(problem);
    match place_of_unknown(client, asked) {
        Some((name, line)) => Failure { message: format!("cannot find {asked} here: {line}"), ..failure }
            .hint(format!("woodward cluster why {name}")),
        None => failure,
    }
}

/// As a group is told of where it is not.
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

/// As JSON, with a newline at the end.
fn as_json<T: serde::Serialize>(value: &T) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n").map_err(|error| super::target::misread(&error).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use samples::{NOW, night};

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
