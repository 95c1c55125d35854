//! `woodward trees`: lists the tree files installed on this host.

use std::process::ExitCode;

use woodward_host::settings;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::daemon::trees::cannot_read_settings;
use woodward_server::daemon::trees::installed_tree_files;

/// List the tree files that `woodward run` uses by default
///
/// Exits with 1 if there are none. Use it as ExecCondition= to keep a unit from
/// failing before a tree is installed.
#[derive(clap::Args)]
pub(crate) struct Args {}

/// Runs the command.
pub(crate) fn run(_: &Args) -> ExitCode {
    report::end(list())
}

fn list() -> Result<Code, Failure> {
    let trees = settings::load(&[]).map_err(cannot_read_settings)?.settings.trees;
    let Ok(files) = installed_tree_files(&trees) else {
        report::print(&format!("no tree file in {}\n", trees.display()));
        return Ok(Code::Failed);
    };
    for file in &files {
        report::print(&format!("{}\n", file.display()));
    }
    Ok(Code::Done)
}
