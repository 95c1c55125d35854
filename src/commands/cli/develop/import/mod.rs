//! `woodward import`: converts the configuration of other tools to tree files.

mod acs_cdb;
mod files;
mod obstacles;

use std::process::ExitCode;

use clap::Subcommand;
use woodward_model::util::report::{self, Code, Failure};

pub(in crate::cli) use files::write_tree;
pub(in crate::cli) use obstacles::Obstacles;

/// Convert supervisord, Procfile, Compose, cron or ACS files
///
/// To convert systemd units, use `woodward units import`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    from: From,
}

#[derive(Subcommand)]
enum From {
    AcsCdb(acs_cdb::AcsCdb),
    Supervisord(files::Supervisord),
    Procfile(files::Procfile),
    Compose(files::Compose),
    Crontab(files::Crontab),
    /// Use `woodward units import` to convert systemd units
    #[command(hide = true, aliases = ["unit", "units"])]
    Systemd {
        /// Ignored
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(match &args.from {
        From::AcsCdb(args) => acs_cdb::run(args),
        From::Supervisord(args) => files::supervisord(args),
        From::Procfile(args) => files::procfile(args),
        From::Compose(args) => files::compose(args),
        From::Crontab(args) => files::crontab(args),
        From::Systemd { .. } => {
            Err(Failure::new(Code::Usage, "cannot import systemd units with this command")
                .hint("use `woodward units import`"))
        }
    })
}
