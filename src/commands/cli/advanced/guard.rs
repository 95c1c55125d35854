//! `woodward guard`: the subcommands that [`woodward_server::cluster::guard`] implements.

use std::process::ExitCode;

use woodward_server::cluster::guard::{connect, lock, proxy};

/// Protect a shared resource with fencing tokens
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    guard: Guard,
}

#[derive(clap::Subcommand)]
enum Guard {
    Proxy(proxy::Args),
    Connect(connect::Args),
    Lock(lock::Args),
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let done = match args.guard {
        Guard::Proxy(args) => proxy::run(args),
        Guard::Connect(args) => connect::run(args),
        Guard::Lock(args) => lock::run(args),
    };
    done.unwrap_or_else(|failure| failure.report())
}
