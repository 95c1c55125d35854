//! `woodward metrics`: prints the metrics of all trees.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::record::format::is_within;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::client::Client;
use woodward_server::control::offline;
use woodward_server::control::target::{self, Target, warn_about_silent};

use crate::systemd::installed::server::UnitServer;
use crate::web::metrics::{self, Format, Told};

/// Print the metrics of all trees for Prometheus
///
/// `woodward web` serves the same metrics at /metrics.
///
/// Counters restart from zero with the daemon, and every node reports its whole
/// cluster. Native units have only the metrics for problems, conditions, states
/// and jobs. A tree without a daemon keeps its condition and its problems while
/// `status` lists it. If no daemon runs at all, the command prints those and
/// exits with 69.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The text format; use prometheus for a textfile collector or a Pushgateway
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(print(&args))
}

fn print(args: &Args) -> Result<Code, Failure> {
    let host = target::host();
    let failed_trees = |running: &[String]| {
        let mut failed = offline::failed(&offline::not_running(
            &host,
            args.state.as_deref(),
            args.target.has_explicit_socket(),
            running,
        ));
        // A supervised unit that has failed is reported by the tree that contains it.
        failed.rows.retain(|row| !running.iter().any(|tree| is_within(&row.path, tree)));
        failed
    };

    let units =
        if args.target.has_explicit_socket() { None } else { UnitServer::start(&host, false)? };
    let client = match &units {
        Some(units) => Client::find(None, &units.add_to(&host)),
        None => Client::find(args.target.socket().as_deref(), &host),
    };
    let client = match client {
        Ok(client) => client,
        Err(failure) => {
            let failed = failed_trees(&[]);
            if failure.code == Code::NoDaemon && !failed.rows.is_empty() {
                report::print(&metrics::text_with_absent(&Told::default(), &failed, args.format));
            }
            return Err(failure);
        }
    };

    let readings = client.wait(metrics::read_all(client.answers()));
    match &readings.silent {
        Some(silent) if readings.all.is_empty() => return Err(silent.clone()),
        silent => warn_about_silent(silent.as_ref(), "its metrics are missing"),
    }

    let running: Vec<String> =
        client.endpoints().iter().flat_map(|one| one.daemon.trees.clone()).collect();
    report::print(&metrics::text_with_absent(&readings, &failed_trees(&running), args.format));
    Ok(Code::Done)
}
