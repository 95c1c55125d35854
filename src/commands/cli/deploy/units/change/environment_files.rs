//! Finds the native services whose environment files have changed. A unit only names these files,
//! so comparing unit files does not show that.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use woodward_formats::units::Scope;
use woodward_formats::units::forecast::{Model, is_job};
use woodward_formats::units::native::reserved_variables::PREFIX;
use woodward_formats::units::private_environment;
use woodward_formats::units::read::Loaded;
use woodward_host::os::clock;
use woodward_model::safe_path;
use woodward_model::tree::service::environment_file;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};

use crate::systemd::environment::is_copy_current;
use crate::systemd::systemctl::Manager;

/// The variables that systemd or a shell wrapper gives a service, apart from those with one of
/// [`ADDED_PREFIXES`].
const ADDED: &[&str] = &[
    "_",
    "HOME",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LANG",
    "LANGUAGE",
    "LOGNAME",
    "MANAGERPID",
    "NOTIFY_SOCKET",
    "OLDPWD",
    "PATH",
    "PWD",
    "SHELL",
    "SHLVL",
    "USER",
    "CREDENTIALS_DIRECTORY",
    "RUNTIME_DIRECTORY",
    "DBUS_SESSION_BUS_ADDRESS",
];
const ADDED_PREFIXES: &[&str] =
    &["LC_", "LISTEN_", "MEMORY_PRESSURE_", "SYSTEMD_", "WATCHDOG_", "XDG_"];

/// Returns the services that were last started with other values than their environment files have
/// now.
pub(super) fn outdated(
    manager: &Manager,
    units: &Model,
    scope: Scope,
) -> Result<BTreeSet<String>, Failure> {
    let has_files = |name: &&str| {
        let has = |unit: &Loaded| {
            ["Service", "X-Woodward"]
                .iter()
                .any(|section| unit.last(section, "EnvironmentFile").is_some())
        };
        !name.contains("@.")
            && units.unit(name).is_some_and(|unit| has(unit) && !is_job(unit))
            && manager.is_running()
    };

    let properties = "ActiveState,MainPID,ExecMainStartTimestampMonotonic,InactiveExitTimestampMonotonic,EnvironmentFiles";
    let states = manager.properties(properties, units.names().filter(has_files))?;
    let outdated = states.iter().filter(|state| {
        state.active_state() != ActiveState::Inactive
            && units.unit(state.get("Id")).is_some_and(|unit| is_outdated(unit, state, scope))
    });
    Ok(outdated.map(|state| state.get("Id").to_owned()).collect())
}

/// Returns the files that a helper reads for the unit, followed by those that systemd reads itself.
fn files_of(unit: &Loaded, state: &UnitProperties) -> Vec<String> {
    let of_helper = unit.all("X-Woodward", "EnvironmentFile");
    let of_helper = of_helper.map(|line| unit.name.expand(line.value.trim_start_matches('-')).0);

    let of_systemd =
        state.all("EnvironmentFiles").filter_map(|line| Some(line.rsplit_once(" (")?.0.to_owned()));
    // The private file is compared as a part of the unit.
    let is_generated =
        |file: &String| file.contains("/woodward-units/") || private_environment::is_file(file);
    of_helper.chain(of_systemd.filter(|file| !is_generated(file))).collect()
}

fn is_outdated(unit: &Loaded, state: &UnitProperties, scope: Scope) -> bool {
    let files = files_of(unit, state);
    // A unit that could not start has no time for its main process.
    let start = state
        .number("ExecMainStartTimestampMonotonic")
        .max(state.number("InactiveExitTimestampMonotonic"));
    let start = Duration::from_micros(start);
    let started = SystemTime::now() - Duration::from_millis(clock::now().0).saturating_sub(start);
    if !files.iter().filter_map(|file| last_change(file)).any(|changed| changed > started) {
        return false;
    }

    // Only the copy shows the removal of a variable that systemd could also have set, such as
    // `LC_ALL`.
    let is_current = is_copy_current(unit, scope);
    if is_current == Some(false) {
        return true;
    }

    // A package upgrade also rewrites the files that stay the same. A finished one-shot has only
    // its copy to show which values it ran with.
    let has_finished = state.is_active() && state.number("MainPID") == 0;
    if has_finished && files.len() == unit.all("X-Woodward", "EnvironmentFile").count() {
        return is_current.is_none();
    }

    let wanted: BTreeMap<String, String> = files
        .iter()
        .filter_map(|file| environment_file::values_of(&safe_path::read(file.as_ref()).ok()?))
        .flatten()
        .collect_map();
    let words =
        ["Environment", "PassEnvironment"].into_iter().flat_map(|key| unit.words("Service", key));
    let name_of =
        |word: &str| Some(word.strip_prefix(PREFIX).unwrap_or(word).split('=').next()?.to_owned());
    let of_unit: BTreeSet<String> = words.filter_map(|(_, word)| name_of(&word.text)).collect();

    has_other_values(state.get("MainPID").parse().unwrap_or(0), &wanted, &of_unit)
}

/// Returns whether the variables of a process differ from the `wanted` ones, apart from those that
/// its unit or systemd sets. So they do if it has exited, or has overwritten its environment.
fn has_other_values(
    pid: i32,
    wanted: &BTreeMap<String, String>,
    of_unit: &BTreeSet<String>,
) -> bool {
    let running = woodward_host::os::environment_of(pid);
    let is_missing = |(name, value): (&String, &String)| {
        !of_unit.contains(name) && running.get(name) != Some(value)
    };
    let was_removed = |name: &str| {
        let is_added =
            ADDED.contains(&name) || ADDED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        !is_added && !wanted.contains_key(name) && !of_unit.contains(name)
    };
    wanted.iter().any(is_missing) || running.keys().map(String::as_str).any(was_removed)
}

/// Returns when a file, or the link to it, was last changed. Unlike the modification time, this is
/// not preserved by a copy.
fn last_change(file: &str) -> Option<SystemTime> {
    let time = |about: fs::Metadata| {
        Some(
            UNIX_EPOCH
                + Duration::new(
                    about.ctime().try_into().ok()?,
                    about.ctime_nsec().try_into().ok()?,
                ),
        )
    };
    [fs::metadata(file), fs::symlink_metadata(file)].into_iter().flatten().filter_map(time).max()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::io::{Read, Write};
    use std::os::unix::ffi::OsStrExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "this test starts a program")]
    fn a_value_that_is_not_utf8_is_compared_by_its_bytes() {
        let mut child = Command::new("/bin/cat")
            .env_clear()
            .env("COLOUR", OsStr::from_bytes(b"gr\xfcn"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("cat starts");
        // `spawn` can return before Linux has set up the environment of the new program.
        child.stdin.as_mut().expect("a pipe").write_all(b"\n").expect("cat has an input");
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("cat is running");

        let differs = |file: &[u8]| {
            let wanted = environment_file::values_of(file).expect("it is valid");
            has_other_values(child.id().cast_signed(), &wanted, &BTreeSet::new())
        };

        assert!(!differs(b"COLOUR=gr\xfcn\n"));
        assert!(differs(b"COLOUR=gr\xf6n\n"));
        child.wait().expect("it exits at the end of its input");
    }
}
