//! Separates the environment of root's commands in a native unit from that of the service.
//! `units/native/reserved_variables.rs` writes the calls, and explains why they are needed.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use nix::unistd::geteuid;
use woodward_formats::units::native::reserved_variables::{FROM_SYSTEMD, PREFIX};
use woodward_host::os::sidecar;
use woodward_model::plan::programs::{self, DEFAULT_PATH};
use woodward_model::util::report::print_stderr;

/// Execute a command with the variables that its unit hides from root
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Program and arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Discards the service's variables in a helper that the system's manager runs as root. Call this
/// before the first thread is started.
pub(crate) fn discard_service_variables() {
    let is_user_unit = env::var_os("MANAGERPID").is_some_and(|pid| pid != "1");
    if geteuid().is_root() && !is_user_unit {
        let kept = env::vars_os().filter(|(name, _)| FROM_SYSTEMD.iter().any(|kept| name == kept));
        sidecar::replace_environment(kept.collect());
    }
}

/// Runs `woodward units service-environment`.
pub(crate) fn run(Args { mut command }: Args) -> ExitCode {
    let mut variables = BTreeMap::new();
    let mut restored = Vec::new();
    for (name, value) in env::vars_os() {
        match name.to_str().and_then(|name| name.strip_prefix(PREFIX)) {
            Some(own) => restored.push((own.into(), value)),
            None => {
                variables.insert(name, value);
            }
        }
    }
    variables.extend(restored);
    sidecar::replace_environment(variables);

    // Without `PATH`, the C library searches fewer directories than systemd does.
    let program = command.first().map(|word| word.display().to_string()).unwrap_or_default();
    if env::var_os("PATH").is_none()
        && !program.contains('/')
        && let Ok(file) = programs::search(&program, DEFAULT_PATH, Path::new("/"), None)
    {
        command[0] = file.into();
    }

    let error = sidecar::execute(&command, &[]);
    print_stderr(format_args!("cannot execute {program}: {error}"));
    ExitCode::from(sidecar::CANNOT_EXECUTE)
}
