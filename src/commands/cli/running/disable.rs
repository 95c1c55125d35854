//! `woodward disable`: keeps a tree from starting at boot.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_host::settings::boot;
use woodward_model::tree::syntax::head::{DISABLED, follow_pointer, is_disabled, name_of};
use woodward_model::util::input;
use woodward_model::util::report::{self, Code, Failure, print_stderr};

use super::enable::boot_directory;
use crate::systemd::boot_unit::{self, BootUnit, cannot_write, remove};

/// Keep a tree from starting at boot, without stopping it
///
/// To keep a single service down, use `woodward stop --save PATH`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The ID of the tree, or its file
    #[arg(value_name = "TREE")]
    tree: PathBuf,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    report::end(disable(&args.tree).map(|()| Code::Done))
}

/// Adds or removes the line that keeps `woodward.service` from starting a pointer file.
pub(super) fn mark_disabled(entry: &Path, is_wanted: bool) -> Result<(), Failure> {
    if is_disabled(entry) == is_wanted {
        return Ok(());
    }

    let bytes = input::read(entry).map_err(|error| cannot_write(entry, &error))?;
    let text = String::from_utf8_lossy(&bytes);
    let mark = if is_wanted { DISABLED } else { "" };
    boot_unit::write(entry, &format!("{mark}{}", text.trim_start_matches(DISABLED)), 0o644)
}

fn disable(given: &Path) -> Result<(), Failure> {
    let directory = boot_directory()?;
    let by_file = if given.is_file() { boot::entry_of_file(given) } else { None };
    let is_named = |entry: &PathBuf| {
        [boot::tree_of(entry), name_of(entry)].iter().any(|it| Path::new(it) == given)
    };

    let Some(entry) = by_file.or_else(|| boot::entries(&directory).into_iter().find(is_named))
    else {
        let message =
            format!("cannot disable {}: {} has no such tree", given.display(), directory.display());
        return Err(Failure::usage(message).hint(
            "name an enabled tree; to keep a single service down, run woodward stop --save PATH",
        ));
    };
    let tree = boot::tree_of(&entry);
    let is_pointer = entry.is_symlink() || follow_pointer(&entry) != entry;

    let own_unit = BootUnit::of(&entry).filter(|unit| !unit.is_shared());
    if own_unit.is_none() && !is_pointer {
        let message = format!("cannot disable {tree}: {} is the tree file itself", entry.display());
        return Err(Failure::new(Code::Failed, message).hint("move that file out of its directory"));
    }
    if let Some(unit) = &own_unit
        && unit.disable()?
    {
        report::print(&format!("disabled {}\n", unit.name));
    }

    // A running unit reads the file again if its keeper is killed, and when it stops.
    if is_pointer && !own_unit.is_some_and(|unit| unit.is_active()) {
        remove(&entry)?;
        remove(&boot::environment_file(&entry))?;
        report::print(&format!("removed {}\n", entry.display()));
    } else if is_pointer && !entry.is_symlink() {
        mark_disabled(&entry, true)?;
        report::print(&format!(
            "marked {} as disabled; the running unit still needs it\n",
            entry.display()
        ));
    } else {
        let remedy = if is_pointer {
            format!("run woodward disable {tree} again when the unit has stopped")
        } else {
            "move that file out of its directory when the unit has stopped".to_owned()
        };
        print_stderr(format_args!(
            "warning: if woodward.service is ever enabled, it will start {}\nhint: {remedy}",
            entry.display()
        ));
    }

    report::print(&format!("{tree} will not start at boot; nothing was stopped\n"));
    Ok(())
}
