//! Implements `woodward units started`, which creates the marker file of `command_on_restart`. It
//! runs as root, so a shell, which obeys the service's variables, cannot do this job.

use std::fs::File;
use std::path::PathBuf;

use woodward_model::util::report::{Code, Failure};

/// Record that a service has started in this run of its tree
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Marker file to create
    file: PathBuf,
}

/// Runs `woodward units started`.
pub(crate) fn run(Args { file }: &Args) -> Result<Code, Failure> {
    // systemd also runs this command after a start that only waited for its dependencies.
    let has_only_waited = match std::env::var("SERVICE_RESULT").as_deref() {
        Ok("exec-condition") => true,
        Ok("success") => std::env::var_os("EXIT_CODE").is_none(),
        _ => false,
    };
    if has_only_waited {
        return Ok(Code::Done);
    }

    match File::create_new(file) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            Err(Failure::new(Code::Failed, format!("cannot create {}: {error}", file.display())))
        }
        _ => Ok(Code::Done),
    }
}
