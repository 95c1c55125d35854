//! `-H`: runs a command on other hosts.
//!
//! Every command first surveys the selected hosts, and decides from that which host gets which
//! request. The commands themselves know nothing about `-H`: their arguments are passed to the
//! woodward on each host.

mod apply;
pub(super) mod bridge;
mod change;
mod cluster;
mod drift;
mod first_deployment;
mod groups;
mod identity;
mod invocation;
mod is_up;
mod output;
mod own_waits;
mod plan;
mod providers;
mod release;
mod revisions;
mod rollback;
mod rollout;
mod site;
mod status;
mod survey;
mod waits;

use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches};
use woodward_model::util::report::{self, Failure};
use woodward_model::util::values::quantities;
use woodward_server::control::hosts::gateway::{Gateway, Mode};
use woodward_server::control::{client, target};

use invocation::Invocation;
use site::Site;

/// The commands that ask all hosts at once. Only `waits` can also change something, on one of them.
const QUERIES: [&str; 8] =
    ["status", "is-up", "logs", "events", "why", "incidents", "revisions", "waits"];
/// The commands that change something, host by host.
const CHANGES: [&str; 12] = [
    "start", "stop", "restart", "reload", "signal", "hold", "release", "apply", "rollback",
    "upgrade", "shutdown", "silence",
];
/// The commands that run here and show the daemons of all hosts together.
const CONSOLES: [&str; 2] = ["top", "web"];
/// The commands that run here and connect the terminal to a service on one host.
const SESSIONS: [&str; 2] = ["attach", "exec"];
/// The command whose subcommands run on one node of a cluster.
const CLUSTER: &str = "cluster";

/// The heading of the options that this module adds. They are not passed to the hosts.
const HEADING: &str = "Other hosts";

fn supports(command: &str) -> bool {
    [&QUERIES[..], &CHANGES, &CONSOLES, &SESSIONS, &[CLUSTER]]
        .iter()
        .any(|names| names.contains(&command))
}

/// Adds `-H` and its companions to a command that supports them.
pub(super) fn add_options(command: clap::Command) -> clap::Command {
    let name = command.get_name();
    if !supports(name) {
        return command;
    }

    let option = |id: &'static str, help: &'static str| {
        Arg::new(id).long(id).help(help).help_heading(HEADING).global(name == CLUSTER)
    };
    let companion = |id, help| option(id, help).requires("host");
    let host = if SESSIONS.contains(&name) {
        option("host", "Connect to this host through ssh").value_name("HOST")
    } else if name == CLUSTER {
        option("host", "Run through ssh on one cluster node among these hosts").value_name("HOSTS")
    } else {
        option(
            "host",
            "Run through ssh on these hosts: names, groups, patterns or `all`, separated by commas",
        )
        .value_name("HOSTS")
    };
    let mut options = vec![
        host.short('H').action(ArgAction::Append).value_delimiter(','),
        companion(
            "host-timeout",
            "Give up on a host that is silent for this time [setting host_timeout]",
        )
        .value_name("TIME")
        .value_parser(quantities::duration),
    ];

    let parallel = |help| {
        companion("parallel", help)
            .value_name("N")
            .value_parser(clap::value_parser!(u16).range(1..))
    };
    if QUERIES.contains(&name) {
        options.push(parallel("Connect to at most N hosts at a time [default: all]"));
    }
    if CHANGES.contains(&name) {
        options.push(parallel(match name {
            "start" | "stop" => "Change N hosts at a time [default: 1, or all without a PATH]",
            _ => "Change N hosts at a time [default: 1]",
        }));
        options.push(
            companion("keep-going", "Continue with the other hosts after a failure")
                .action(ArgAction::SetTrue),
        );
    }

    if name == "rollback" {
        let digest = companion("digest", "Go to the revision with this digest on every host");
        options.push(digest.value_name("DIGEST").conflicts_with("to"));
    }
    if name == "upgrade" {
        options.push(
            companion("json", "Print the plan and the results as JSON lines")
                .action(ArgAction::SetTrue),
        );
    }

    command.args(options)
}

/// What is left to do after [`intercept`].
pub(super) enum Next {
    /// Run the command in this process. With a gateway, it sees the daemons of the other hosts.
    RunHere(Option<Gateway>),
    Exit(ExitCode),
}

/// Handles the command if it was given `-H`.
pub(super) fn intercept(matches: &ArgMatches) -> Next {
    let Some((name, matches)) =
        matches.subcommand().filter(|(name, given)| supports(name) && given.contains_id("host"))
    else {
        return Next::RunHere(None);
    };
    woodward_keeper::first::unblock();
    let mut name = name.to_owned();
    let mut matches = matches;
    while let Some((below, given)) = matches.subcommand() {
        name = format!("{name} {below}");
        matches = given;
    }
    run(Invocation::new(&name, matches), matches)
        .unwrap_or_else(|failure| Next::Exit(failure.report()))
}

fn run(invocation: Invocation, matches: &ArgMatches) -> Result<Next, Failure> {
    let site = Site::new(invocation, matches)?;
    let name = site.invocation.command.as_str();
    let runtime = woodward_server::control::hosts::runtime()?;

    if CONSOLES.contains(&name) || SESSIONS.contains(&name) {
        let mode = if CONSOLES.contains(&name) { Mode::Renamed } else { Mode::Raw };
        let hosts = match mode {
            Mode::Renamed => site.hosts.iter().map(|host| (host.clone(), None)).collect(),
            Mode::Raw => vec![runtime.block_on(site.only_host())?],
        };
        let gateway = Gateway::open(runtime, &site.transport, &hosts, &site.query(&[]), mode)?;
        target::redirect(gateway.places());
        client::act_for(site.operator.clone());
        return Ok(Next::RunHere(Some(gateway)));
    }

    let outcome = runtime.block_on(async {
        match name {
            "status" => status::run(&site).await,
            "is-up" => is_up::run(&site).await,
            "logs" | "events" => output::merge(&site).await,
            "why" => output::explain(&site).await,
            "incidents" => output::incidents(&site).await,
            "revisions" => revisions::list(&site).await,
            "waits" => waits::run(&site).await,
            "apply" => apply::run(&site).await,
            "rollback" => rollback::run(&site).await,
            _ if name.starts_with(CLUSTER) => cluster::run(&site).await,
            _ => plan::run(&site).await,
        }
    });
    Ok(Next::Exit(report::end(outcome)))
}
