//! `woodward pacemaker`: generates configuration for running trees under Pacemaker.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_model::util::report::{Code, Failure, end, print};
use woodward_server::daemon::trees::{self, Trees, absolute, variable};

use crate::pacemaker::config::Config;
use crate::pacemaker::write;

/// Generate Pacemaker configuration for trees
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: PacemakerCommand,
}

#[derive(clap::Subcommand)]
enum PacemakerCommand {
    Generate(Generate),
}

/// Generate resources, addresses and constraints from tree files
///
/// Each tree becomes one resource of the agent ocf:woodward:tree. Its [failover]
/// table determines where it runs; see docs/guides/pacemaker.md for the rules. Pass
/// trees that name each other in `with` or `apart` in the same call.
#[derive(clap::Args)]
struct Generate {
    /// Tree files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The output format: crmsh commands, a pcs script, or CIB XML
    #[arg(long, value_name = "LANGUAGE", default_value = "crm", value_parser = ["crm", "pcs", "cib"])]
    format: String,
    /// The path of the tree file on the nodes, or the directory of several [default: the local
    /// path]
    #[arg(long, value_name = "PATH")]
    installed: Option<PathBuf>,
    /// Set a variable of the trees
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    end(match args.command {
        PacemakerCommand::Generate(args) => generate(args),
    })
}

fn generate(args: Generate) -> Result<Code, Failure> {
    let Generate { files, format, installed, vars } = args;
    let mut configs = Vec::new();
    for file in &files {
        let trees = Trees { files: vec![file.clone()], vars: vars.clone(), at: None, init: false };
        let (plans, _) = trees::plans(&trees)?;
        let Some(plan) = plans.first() else {
            return Err(Failure::usage("cannot generate a configuration: no tree was found"));
        };
        let there = match (&installed, file.file_name()) {
            (Some(path), _) if files.len() == 1 => path.clone(),
            (Some(directory), Some(name)) => directory.join(name),
            _ => absolute(file),
        };
        configs.push(Config::for_tree(plan, &there, &vars));
    }
    print(&match format.as_str() {
        "pcs" => write::pcs(&configs),
        "cib" => write::cib(&configs),
        _ => write::crm(&configs),
    });
    Ok(Code::Done)
}
