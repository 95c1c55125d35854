//! Starts a tree that the generator could not read at boot.
//!
//! Generators run before any file system other than the root is mounted. A tree that is on another
//! disk, or that includes a file from one, therefore gets a unit that reloads systemd later and
//! then starts the tree.

use std::path::{Path, PathBuf};

use woodward_formats::units::{Scope, escape};
use woodward_model::tree::syntax::head;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::shell_quote;
use woodward_runtime::systemd::claim::is_unit_running;

use super::{GeneratedUnit, SAVED_FILE, read_saved};
use crate::systemd::systemctl::Manager;
use crate::systemd::this_program;

/// Generate the units of a tree again, and start it
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The file in the trees directory
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Runs `units start-late`.
pub(crate) fn run(Args { file }: &Args) -> Result<Code, Failure> {
    let manager = Manager::new(Scope::System, None);
    manager.daemon_reload()?;

    let saved = read_saved(&Path::new("/run/systemd").join(SAVED_FILE));
    let Some(root) = saved.get(file).and_then(|units| units.first()) else {
        let message = format!("cannot start {}: the generator has no units for it", file.display());
        let file = shell_quote(&[file.display().to_string()]);
        return Err(Failure::new(Code::Config, message)
            .hint(format!("find the cause with woodward check {file}, or in the kernel log")));
    };

    manager.systemctl(&["start", "--no-block"], [root.name.as_str()]).map(|_| Code::Done)
}

/// Returns the unit that starts the tree in `file`, if the tree `has_no_units` or that unit is at
/// work.
pub(super) fn unit(file: &Path, has_no_units: bool) -> Option<GeneratedUnit> {
    let stem = head::name_of(file).replace('@', "-");
    let name = format!("woodward-late-{stem}.service");
    if !has_no_units && !is_unit_running(Path::new("/run"), &name) {
        return None;
    }

    let file_name = file.display().to_string();
    let command = escape::command(
        "",
        &[&*this_program().to_string_lossy(), "units", "start-late", &file_name],
    );
    let text = format!(
        "# woodward-generator could not read this tree, possibly because its disk was not mounted yet.\n\
         [Unit]\nDescription=Late start of {}\nAfter=local-fs.target remote-fs.target\n{}\n\
         [Service]\nType=oneshot\nExecStart={command}\n",
        escape::text(&file_name),
        mount_dependency(file).unwrap_or_default()
    );

    let wanted_by = vec!["multi-user.target".to_owned()];
    Some(GeneratedUnit { name, text, mode: 0o644, wanted_by, ..GeneratedUnit::default() })
}

/// Returns the line that makes a unit wait for the disk to which a pointer file or a symbolic link
/// leads.
pub(super) fn mount_dependency(file: &Path) -> Option<String> {
    let target = match file.read_link() {
        Ok(link) => file.parent()?.join(link),
        Err(_) => head::follow_pointer(file),
    };

    // systemd rejects a path with `..`.
    let is_normalized = target.components().all(|part| part != std::path::Component::ParentDir);
    if target == file || !is_normalized {
        return None;
    }
    let directory = target.parent()?;
    Some(format!("RequiresMountsFor={}\n", escape::word(&directory.to_string_lossy())))
}
