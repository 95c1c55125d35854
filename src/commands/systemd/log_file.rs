//! Implements `woodward units log-file`, with which generated units create a log file before
//! systemd opens it.

use std::path::PathBuf;

use woodward_host::record;
use woodward_model::plan::{Identity, LogFile, WorkerPlan};
use woodward_model::util::report::{Code, Failure};

/// Create a log file and its directory
#[derive(clap::Args)]
pub(crate) struct Args {
    /// User that owns the file
    #[arg(long)]
    user: Option<String>,
    /// Group that owns the file [default: the service's group]
    #[arg(long)]
    group: Option<String>,
    /// Permissions of the file, in octal
    #[arg(long, value_parser = |text: &str| u32::from_str_radix(text, 8))]
    mode: Option<u32>,
    /// Leave an existing file unchanged
    #[arg(long)]
    preserve: bool,
    /// User that the service runs as
    #[arg(long, value_name = "USER")]
    service_user: Option<String>,
    /// Group that the service runs as
    #[arg(long, value_name = "GROUP")]
    service_group: Option<String>,
    /// File to create
    file: PathBuf,
}

/// Runs `woodward units log-file`.
pub(crate) fn run(args: Args) -> Result<Code, Failure> {
    let Args { user, group, mode, preserve, service_user, service_group, file } = args;
    let worker = WorkerPlan {
        log_file: LogFile { user, group, mode, preserve, ..LogFile::default() },
        identity: Identity { user: service_user, group: service_group, ..Identity::default() },
        ..WorkerPlan::default()
    };
    record::create_log_file(&worker, &file).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot create {}: {error}", file.display()))
    })?;
    Ok(Code::Done)
}
