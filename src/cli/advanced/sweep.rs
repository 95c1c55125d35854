//! `woodward sweep`: terminates the processes that a killed woodward left behind.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::cli::running::run;
use crate::control::target::host;
use crate::daemon::trees::Trees;
use crate::os;
use crate::tools::operations::sweep::terminate_leftovers;
use crate::util::report::{Code, Failure, end, print};
use crate::util::values::quantities;

/// Stop the processes left behind by a woodward that was killed
///
/// You do not need this before restarting woodward: `woodward run` takes over
/// the running services. If the tree file no longer exists, give the tree's id.
///
/// As ExecStopPost= of a unit, it stops nothing after a failure
/// ($SERVICE_RESULT), because systemd is about to restart woodward. It does
/// clean up after a stop that timed out.
#[derive(clap::Args)]
#[command(
    mut_arg("init", |arg| arg.help("Read the tree files as `run --init` does")),
    mut_arg("at", |arg| arg.help("The subtree that was given to `run --at`"))
)]
pub struct Args {
    #[command(flatten)]
    trees: Trees,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = quantities::duration)]
    within: Duration,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    end(sweep(args).map(|()| Code::Done))
}

fn sweep(mut args: Args) -> Result<(), Failure> {
    if std::env::var("SERVICE_RESULT").is_ok_and(|result| result != "success" && result != "timeout") {
        if let Ok(state) = run::run_state_directory(&mut args.trees, args.state.as_deref()) {
            os::make_room(&state);
        }
        print(
            "nothing was stopped: the woodward unit failed, and woodward will take over the running services when it restarts\n",
        );
        return Ok(());
    }
    let state = match run_state_by_tree_id(&args) {
        Some(state) => state,
        None => run::run_state_directory(&mut args.trees, args.state.as_deref())?,
    };
    match terminate_leftovers(&state, args.within)? {
        0 => {}
        count => {
            let es = if count == 1 { "" } else { "es" };
            print(&format!("{count} process{es} stopped\n"));
        }
    }
    Ok(())
}

/// Returns the run state directory if the argument is the ID of a tree instead of a file. The tree file may
/// no longer exist.
fn run_state_by_tree_id(args: &Args) -> Option<PathBuf> {
    let [name] = &args.trees.files[..] else { return None };
    if name.exists() {
        return None;
    }
    host().kept(args.state.as_deref()).remove(name.to_str()?)?.run
}
