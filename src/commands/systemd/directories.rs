//! Implements the tree key `directories` for generated units, which call
//! `woodward units directories` in `ExecStartPre=`.

use std::path::PathBuf;

use woodward_host::os;
use woodward_model::plan::Identity;
use woodward_model::util::report::{Code, Failure};

/// Create missing directories
#[derive(clap::Args)]
pub(crate) struct Args {
    /// User that owns the directories
    #[arg(long)]
    user: Option<String>,
    /// Group that owns the directories [default: the user's group]
    #[arg(long)]
    group: Option<String>,
    /// Octal mode of the directories, unless they are on a tmpfs [default: 0755 less the umask]
    #[arg(long, value_parser = |text: &str| u32::from_str_radix(text, 8))]
    mode: Option<u32>,
    /// Directories to create
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
}

/// Runs `woodward units directories`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let identity =
        Identity { user: args.user.clone(), group: args.group.clone(), ..Identity::default() };
    let made = os::make_directories(&args.directories, &identity, args.mode);
    made.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot create all directories: {error}"))
    })?;
    Ok(Code::Done)
}
