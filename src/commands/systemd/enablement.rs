//! Makes `systemctl disable` work for the children of an installed tree.
//!
//! An anchor starts its children with `Wants=`, so that generated units work without being enabled.
//! An installation also gives each child the link that `systemctl enable` would create, and a
//! marker beside it. A child is disabled if it has a marker and no link, so a child that was never
//! linked always starts.
//!
//! | file in systemd's unit directory | meaning |
//! |---|---|
//! | `ANCHOR.wants/UNIT` | The child is enabled. |
//! | `ANCHOR.wants/.UNIT` | The child has been linked once. systemd ignores this file. |
//!
//! A preset file beside that directory keeps `systemctl preset-all` from disabling all children on
//! a host whose presets end with `disable *`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use woodward_model::util::report::print_stderr;

use super::installed::UnitTexts;
use super::systemctl::Manager;

/// Returns whether enabling the unit with this text starts a tree at boot.
pub(crate) fn is_entry(text: &str) -> bool {
    wanted_by(text).is_some() && anchor_of(text).is_none()
}

/// Returns the anchor that starts the unit with this text, if the unit can be disabled.
pub(crate) fn anchor_of(text: &str) -> Option<&str> {
    wanted_by(text).filter(|unit| unit.ends_with(".service"))
}

fn wanted_by(text: &str) -> Option<&str> {
    text.lines().rev().find_map(|line| line.strip_prefix("WantedBy="))
}

/// Links the children that are new in the `new` units, and unlinks those that only the `old` units
/// have. The unit files are in `files`, which may be relative to the links.
pub(crate) fn update(manager: &Manager, old: &UnitTexts, new: &UnitTexts, files: &Path) {
    let Ok(directory) = manager.unit_directory() else { return };
    let anchors: BTreeSet<&str> =
        old.values().chain(new.values()).filter_map(|text| anchor_of(text)).collect();

    for anchor in anchors {
        let wants = directory.join(format!("{anchor}.wants"));
        let children = new.iter().filter(|(_, text)| anchor_of(text) == Some(anchor));
        let children: BTreeSet<String> = children.map(|(name, _)| name.clone()).collect();

        if let Err(error) = link_only(&wants, &children, files)
            .and_then(|()| write_preset(&directory, anchor, &children))
        {
            print_stderr(format_args!("warning: cannot update {}: {error}", wants.display()));
        }
    }
}

fn write_preset(
    unit_directory: &Path,
    anchor: &str,
    children: &BTreeSet<String>,
) -> io::Result<()> {
    let directory = PathBuf::from(format!("{}-preset", unit_directory.display()));
    let file = directory.join(format!("50-woodward-{anchor}.wants.preset"));
    if children.is_empty() {
        // Earlier releases wrote no such file, and other presets keep the directory.
        let _ = fs::remove_file(file).and_then(|()| fs::remove_dir(directory));
        return Ok(());
    }

    let rules: Vec<String> =
        children.iter().map(|unit| format!("enable {}\n", unit.replace('\\', "?"))).collect();
    fs::create_dir_all(directory)?;
    fs::write(file, rules.concat())
}

fn link_only(wants: &Path, children: &BTreeSet<String>, files: &Path) -> io::Result<()> {
    let linked = marked(wants);
    let unless = |kind, error: io::Error| if error.kind() == kind { Ok(()) } else { Err(error) };

    // An interruption must not leave a marker without its link.
    for unit in linked.difference(children) {
        fs::remove_file(wants.join(format!(".{unit}")))?;
        fs::remove_file(wants.join(unit)).or_else(|error| unless(ErrorKind::NotFound, error))?;
    }
    for unit in children.difference(&linked) {
        fs::create_dir_all(wants)?;
        symlink(files.join(unit), wants.join(unit))
            .or_else(|error| unless(ErrorKind::AlreadyExists, error))?;
        fs::write(wants.join(format!(".{unit}")), "")?;
    }

    // This fails unless the directory is empty.
    let _ = fs::remove_dir(wants);
    Ok(())
}

/// Returns the children of an anchor that an operator has disabled.
pub(crate) fn disabled(manager: &Manager, anchor: &str) -> Vec<String> {
    let Ok(directory) = manager.unit_directory() else { return Vec::new() };
    let wants = directory.join(format!("{anchor}.wants"));

    marked(&wants).into_iter().filter(|unit| !wants.join(unit).is_symlink()).collect()
}

fn marked(wants: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(wants).into_iter().flatten().flatten();

    entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix('.')?.to_owned()))
        .collect()
}
