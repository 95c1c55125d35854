//! Implements `woodward units credentials`, with which generated units check the sources of
//! credentials before systemd reads them as root.

use std::path::PathBuf;

use woodward_model::safe_path;
use woodward_model::util::report::{Code, Failure};

/// Check that no other account has redirected the sources of credentials
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Files to check
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// Runs `woodward units credentials`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    for file in &args.files {
        safe_path::check_for_other_program(file, true).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot read {}: {error}", file.display()))
        })?;
    }
    Ok(Code::Done)
}
