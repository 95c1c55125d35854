//! Records which systemd unit runs a tree, in a form that a daemon can read without calling
//! systemd.
//!
//! `commands/systemd/claim.rs` has the rules by which a tree runs only once on a host. The unit of a
//! tree writes its name to `woodward-units/TREE.claim` when it starts. The claim lasts as long as
//! that unit runs, so it is never released.

use std::fs;
use std::path::{Path, PathBuf};

use woodward_model::util::report::{Code, Failure};

/// Returns the file that names the unit of `tree`. `runtime` is the runtime directory of the unit's
/// manager.
pub fn file(runtime: &Path, tree: &str) -> PathBuf {
    runtime.join("woodward-units").join(format!("{tree}.claim"))
}

/// Returns whether a service unit is starting, running or stopping. systemd keeps a link for that
/// long.
pub fn is_unit_running(runtime: &Path, unit: &str) -> bool {
    runtime.join(format!("systemd/units/invocation:{unit}")).is_symlink()
}

/// Returns the running unit that has claimed `tree`.
pub fn holder(runtime: &Path, tree: &str) -> Option<String> {
    fs::read_to_string(file(runtime, tree)).ok().filter(|unit| is_unit_running(runtime, unit))
}

/// Returns the error for a second copy of a tree that `unit` runs.
pub fn refusal(tree: &str, unit: &str, is_user_unit: bool) -> Failure {
    let (flag, option) = if is_user_unit { (" --user", " --user-scope") } else { ("", "") };
    let unit = woodward_model::util::values::shell_quote(&[unit.to_owned()]);

    Failure::new(Code::TryAgain, format!("cannot run {tree}: systemd already runs it as {unit}")).hint(
        format!(
            "change it with woodward units apply{option} FILE, or stop it with systemctl{flag} stop {unit}"
        ),
    )
}

/// Fails if a unit of this user's manager runs `tree`.
pub(crate) fn check_unclaimed(tree: &str) -> Result<(), Failure> {
    let uid = nix::unistd::geteuid();
    let runtime = if uid.is_root() { "/run".to_owned() } else { format!("/run/user/{uid}") };

    match holder(Path::new(&runtime), tree) {
        Some(unit) => Err(refusal(tree, &unit, !uid.is_root())),
        None => Ok(()),
    }
}
