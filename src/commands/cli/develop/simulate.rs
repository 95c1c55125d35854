//! `woodward simulate`.

use woodward_model::tree::Options;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::daemon::trees::variable;

use super::check::read_tree_with_format;
use crate::simulate::{SimulatedFault, resolve_fault_path, run_simulation};
use crate::ui::style::Style;
use std::path::PathBuf;
use std::process::ExitCode;

/// Simulate faults in a tree file without running anything
///
/// The simulation uses a virtual clock. Every start and stop succeeds unless a
/// fault prevents it. With no fault, the tree is started and then stopped.
///
/// A fault is PATH[=REASON][*TIMES][@TIME].
///
/// REASON: crash (exit 1; the default), normal (exit 0), kill, exit:N,
/// signal:NAME, fails_to_start, hangs_in_start, hangs_in_stop.
///
/// TIMES: a number, or `always`. A crash is repeated 0.1 s after the service is
/// up again. Start and stop faults apply to its next starts or stops.
///
/// TIME: a time on the virtual clock, such as 90s; 0s affects the first start.
/// The default is 10 s after the tree has settled.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// A fault to simulate [repeatable]
    #[arg(long = "fault", value_name = "PATH[=REASON]")]
    faults: Vec<SimulatedFault>,
    /// Set a variable of the tree
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
    /// Print the events as JSON lines, with the outcome last
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(simulate(args))
}

fn simulate(args: Args) -> Result<Code, Failure> {
    let options = Options { vars: args.vars, ..Options::of_this_process() };
    let (_, plan) = read_tree_with_format(&args.file, &options, args.json)?;
    let faults = args
        .faults
        .into_iter()
        .map(|fault| resolve_fault_path(&plan, fault))
        .collect::<Result<Vec<_>, _>>()?;
    let text = run_simulation(&plan, faults, args.json);
    report::print(&if args.json { text } else { Style::for_stdout().for_locale(&text) });
    Ok(Code::Done)
}
