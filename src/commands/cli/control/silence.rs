//! `woodward silence`: suppresses the alerts about a path for some time.

use std::process::ExitCode;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::format::{self, is_within};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::quantities;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::Target;

/// Suppress alerts for a while, or acknowledge a problem
///
/// A silence covers the problems at or below PATH, unless they spread to other
/// services. They stay in `status`, and supervision does not change. A problem
/// that is still open when the silence ends is announced. If PATH has an open
/// problem, the silence acknowledges it, and also ends when it is resolved.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A service, supervisor or tree
    #[arg(value_name = "PATH", required_unless_present = "all")]
    path: Option<String>,
    /// Select all trees, and the problems of the host itself
    #[arg(long, conflicts_with = "path")]
    all: bool,
    /// How long the silence lasts, such as 2h; at most 30 days
    #[arg(long = "for", value_name = "TIME", value_parser = quantities::duration, required_unless_present = "end")]
    time: Option<Duration>,
    /// End the silences at and below PATH now
    #[arg(long, conflicts_with = "time")]
    end: bool,
    /// The reason, which is shown with each silenced problem
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Print each silence as a line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    report::end(change_all(args))
}

fn change_all(args: &Args) -> Result<Code, Failure> {
    let client = args.target.client()?;
    let Some(asked) = &args.path else {
        for endpoint in client.endpoints() {
            change(args, &client, endpoint, "")?;
        }
        return client.silent().map_or(Ok(Code::Done), |silent| Err(silent.clone()));
    };

    // A full path needs no row: its failover group may run elsewhere, and a silence can outlast its
    // service.
    let knows_it = |endpoint: &&Endpoint| {
        endpoint.daemon.trees.iter().any(|tree| is_within(asked, tree))
            || endpoint.daemon.has_problems == Some(true)
                && client.problems(endpoint).is_some_and(|list| list.mentions(asked))
    };
    let (endpoint, path) = match client.endpoints().iter().find(knows_it) {
        Some(endpoint) => (endpoint, asked.clone()),
        None => client.locate_to_change(asked)?,
    };

    change(args, &client, endpoint, &path)?;
    Ok(Code::Done)
}

/// Sets or ends a silence in one daemon. An empty path selects everything.
fn change(args: &Args, client: &Client, endpoint: &Endpoint, path: &str) -> Result<(), Failure> {
    let requester = requests::Requester::with_reason(args.message.as_deref());
    let result = match args.time {
        Some(time) => client
            .call(
                endpoint,
                requests::Silence { path: path.to_owned(), lasts: Some(time), requester },
            )
            .map(|it| vec![it]),
        None => client.call(endpoint, requests::Unsilence { path: path.to_owned(), requester }),
    };
    let silences = result.map_err(|problem| {
        if problem.code != Code::Usage || client.problems(endpoint).is_some() {
            return problem;
        }
        Failure::new(Code::Failed, "cannot silence alerts: this daemon does not support silences")
    })?;

    if args.json {
        for silence in &silences {
            report::print(&format!("{}\n", serde_json::json!(silence)));
        }
        return Ok(());
    }

    let name = |path: &str| match path {
        "" => format!("{} and the host", endpoint.daemon.trees.join(", ")),
        path => path.to_owned(),
    };
    if silences.is_empty() {
        report::print(&format!("{}: not silenced\n", name(path)));
    }
    for silence in &silences {
        let zone = clock::zone(silence.until);
        let until =
            format!("{} {}", format::day(silence.until, zone), format::clock(silence.until, zone));
        let state = if args.end {
            "the silence has ended".to_owned()
        } else if silence.acknowledgement {
            format!("silenced until {until}, or until its problem is resolved")
        } else {
            format!("silenced until {until}")
        };
        report::print(&format!("{}: {state}\n", name(&silence.path)));
    }

    if args.end {
        let remaining = client.problems(endpoint).unwrap_or_default().silences;
        for wider in remaining.iter().filter(|wider| is_within(path, &wider.path)) {
            let wider = if wider.path.is_empty() { "--all" } else { &wider.path };
            report::print(&format!(
                "A wider silence still applies. To end it, run: woodward silence {wider} --end\n"
            ));
        }
    }

    if let Some(nodes) = nodes_of(client, endpoint, path) {
        report::print(&format!(
            "Each node has its own silences. To reach all of them, add -H {nodes}.\n"
        ));
    }
    Ok(())
}

/// Returns the nodes of the failover group that `path` is in, unless the command was run with `-H`.
fn nodes_of(client: &Client, endpoint: &Endpoint, path: &str) -> Option<String> {
    if endpoint.daemon.in_cluster == Some(false)
        || std::env::var_os(woodward_server::control::client::REQUESTER_VARIABLE).is_some()
    {
        return None;
    }

    let status = client.call(endpoint, requests::Cluster::status()).ok()?;
    let group = status.groups.iter().find(|part| is_within(path, &part.group))?;
    let nodes: Vec<&str> =
        group.candidates.iter().map(|candidate| candidate.node.as_str()).collect();

    (nodes.len() > 1).then(|| nodes.join(","))
}
