//! `woodward cluster status`.

use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::cluster::condition::ClusterReport;
use woodward_server::control::target::Target;

use crate::cli::deploy::cluster::{Connection, as_json};
use crate::cli::inspect::status::watch;
use crate::ui::cluster::page;
use crate::ui::style::Style;

/// Show the nodes, the etcd members and where each group runs
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Refresh every second until Ctrl-C
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `cluster status`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let show = || {
        let connection = Connection::find(&args.target)?;
        let report = connection
            .get(requests::Cluster)?
            .unwrap_or_else(|| ClusterReport::from(connection.status));
        if args.json { as_json(&report) } else { Ok(page(&report, Style::for_stdout())) }
    };
    if args.watch {
        watch(show);
    }
    report::print(&show()?);
    Ok(Code::Done)
}
