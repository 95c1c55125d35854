//! `woodward pacemaker`: trees for a site that has a Pacemaker.

use std::path::PathBuf;
use std::process::ExitCode;

use crate::daemon::trees::{self, Trees, absolute, variable};
use crate::pacemaker::config::Config;
use crate::pacemaker::write;
use crate::report::{Code, Failure, end, print};

/// Writes what a Pacemaker has to know of a tree
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Generate(Generate),
}

/// Makes resources, addresses and places of tree files
///
/// Each tree becomes one resource of the agent ocf:woodward:tree. Where it runs
/// comes from its [failover] table; docs/guides/pacemaker.md has the rules. Trees that
/// name each other in `with` or `apart` belong in one call.
#[derive(clap::Args)]
struct Generate {
    /// Tree files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Language: that of crmsh, of pcs, or XML
    #[arg(long, value_name = "LANGUAGE", default_value = "crm", value_parser = ["crm", "pcs", "cib"])]
    format: String,
    /// Where the file lies on the nodes [default: where it lies here]; of several: their directory
    #[arg(long, value_name = "PATH")]
    installed: Option<PathBuf>,
    /// Set a variable of the trees
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
}

/// Does it.
pub fn run(args: Args) -> ExitCode {
    end(match args.verb {
        Verb::Generate(args) => generate(args),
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
        configs.push(Config::of(plan, &there, &vars));
    }
    print(&match format.as_str() {
        "pcs" => write::pcs(&configs),
        "cib" => write::cib(&configs),
        _ => write::crm(&configs),
    });
    Ok(Code::Done)
}
