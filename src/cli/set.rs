//! `woodward set`: what a service may use, changed while it runs.

use std::process::ExitCode;

use super::apply::{Output, follow};
use super::cluster::not_here;
use super::target::Target;
use super::wait::{Timeout, Wait};
use crate::control::client::encode;
use crate::daemon::trees::variable;
use crate::report::{self, Code, Failure};

/// Changes what a service may use while it runs
///
/// memory_max, memory_high, cpu_weight, cpu_quota, tasks_max, io_weight, with
/// values as in a tree file. Nobody restarts. It holds until it is taken back
/// or woodward is stopped, for later daemons and applies too; --save writes it
/// beside the tree file.
#[derive(clap::Args)]
pub struct Args {
    /// Service: its path or any unique end of it
    path: String,
    /// Such as memory_max=2G; without a value: what the tree file says
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = variable)]
    values: Vec<(String, String)>,
    /// Keep it for the next run, in NAME.d/99-set.toml beside the tree file
    #[arg(long)]
    save: bool,
    /// Say what would change, and do nothing
    #[arg(long)]
    dry_run: bool,
    /// Why, for those who see it
    #[arg(short, long = "message", value_name = "TEXT")]
    message: Option<String>,
    /// What follows, then what happens, one object a line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    target: Target,
}

/// Does it.
pub fn run(args: Args) -> ExitCode {
    report::end(set(&args))
}

fn set(args: &Args) -> Result<Code, Failure> {
    let wait = Wait::start(&format!("set {}", args.path), &args.timeout);
    let client = args.target.client()?;
    let located = client.locate_to_change(&args.path);
    let (endpoint, path) = located.map_err(|problem| not_here(&client, &args.path, problem))?;
    let mut uri = format!("/v1/set?path={}&save={}&dry_run={}", encode(&path), args.save, args.dry_run);
    for (key, value) in &args.values {
        uri.push_str(&format!("&set.{}={}", encode(key), encode(value)));
    }
    if let Some(text) = &args.message {
        uri.push_str(&format!("&text={}", encode(text)));
    }
    follow(&client, vec![endpoint], &uri, &Output { json: args.json, wait: true, several: false }, &wait)
}
