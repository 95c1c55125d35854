//! `woodward attach`: connects the terminal to the console of a service.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use woodward_server::control::stream::client::{self, AttachOptions};
use woodward_server::control::target::Target;

use super::exec::with_service;

/// Connect to the console of a service
///
/// The service must have console = true. This shows the last screenful and makes
/// you the typist. Any number of other clients can watch. Press Ctrl-] to detach.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The service's path, or a unique suffix of it
    pub(in crate::cli) path: String,
    /// Watch without typing
    #[arg(long, short)]
    pub(in crate::cli) read_only: bool,
    /// Type this line and Enter, then detach
    #[arg(long, value_name = "TEXT", conflicts_with = "read_only", allow_hyphen_values = true)]
    pub(in crate::cli) send: Option<OsString>,
    /// Let Ctrl-C, Ctrl-D, Ctrl-Z and Ctrl-\ reach the service
    #[arg(long, conflicts_with = "read_only")]
    pub(in crate::cli) control_keys: bool,
    /// Detach after this time and exit with 75 [default: 30s with --send]
    #[arg(long, value_name = "TIME", value_parser = woodward_model::util::values::quantities::duration)]
    pub(in crate::cli) timeout: Option<Duration>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let Args { path, read_only, send, control_keys, timeout, target } = args;
    let options =
        AttachOptions { read_only, control_keys, send: send.map(OsString::into_vec), timeout };
    with_service(&target, &path, |service| client::attach(service, options))
}
