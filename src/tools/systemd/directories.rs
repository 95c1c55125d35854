//! Implements the tree key `directories` for generated units, which call
//! `woodward units directories` in `ExecStartPre=`.

use std::path::PathBuf;

use crate::os;
use crate::plan::Identity;
use crate::util::report::{Code, Failure};

/// Create missing directories
#[derive(clap::Args)]
pub struct Args {
    /// User that owns the directories
    #[arg(long)]
    user: Option<String>,
    /// Group that owns the directories [default: the user's group]
    #[arg(long)]
    group: Option<String>,
    /// Directories to create
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
}

/// Runs `woodward units directories`.
pub fn run(args: &Args) -> Result<Code, Failure> {
    let identity =
        Identity { user: args.user.clone(), group: args.group.clone(), ..Identity::default() };
    let made = os::make_directories(&args.directories, &identity);
    made.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot create all directories: {error}"))
    })?;
    Ok(Code::Done)
}
