//! Keeps the modes of a tree across boots.
//!
//! A generator can write only below /run. So a unit that starts with the tree copies the modes to a
//! hidden file beside the tree file, where the generator finds them at the next boot.

use std::fs;
use std::path::{Path, PathBuf};

use woodward_formats::units::escape;
use woodward_formats::units::modes::Modes;
use woodward_model::tree::syntax::head;
use woodward_model::util::atomic_file::{self, hidden_temporary};
use woodward_model::util::report::print_stderr;

use super::{GeneratedUnit, SAVED_FILE, read_saved};

/// Returns the modes of the `last` units since the boot or, without any, those of an earlier boot.
pub(super) fn find(tree: &Path, last: &[GeneratedUnit]) -> Modes {
    if last.is_empty() { read(tree).unwrap_or_default() } else { modes_of(last) }
}

/// Returns the unit that records the modes of a tree's `units`, and the file that it copies from
/// `directory`. Neither is needed if the record is current.
pub(super) fn recorder(
    tree: &Path,
    units: &[GeneratedUnit],
    directory: &Path,
) -> Vec<GeneratedUnit> {
    let modes = modes_of(units);
    let Some(root) = units.first() else { return Vec::new() };
    if read(tree).as_ref() == Some(&modes) {
        return Vec::new();
    }

    let stem = format!("woodward-mode-{}", head::name_of(tree).replace('@', "-"));
    let data = GeneratedUnit {
        name: format!("{stem}.json"),
        text: serde_json::to_string(&modes).unwrap_or_default(),
        mode: 0o644,
        ..GeneratedUnit::default()
    };

    let [from, to] =
        [directory.join(&data.name), file(tree)].map(|path| path.display().to_string());
    let text = format!(
        "[Unit]\nDescription=Records the mode of {}\nConditionPathIsReadWrite={}\n\n\
         [Service]\nType=oneshot\nExecStart={}\n",
        escape::text(&tree.display().to_string()),
        escape::specifiers(&tree.parent().unwrap_or(tree).display().to_string()),
        escape::command("", &["install", "--mode=644", "--", &from, &to]),
    );

    // An anchor would take any service that it wants for a child.
    let target = format!("{}.target", root.name.trim_end_matches(".service"));
    let wanted_by = vec![if root.is_supervised() { root.name.clone() } else { target }];
    let name = format!("{stem}.service");
    vec![data, GeneratedUnit { name, text, mode: 0o644, wanted_by, ..GeneratedUnit::default() }]
}

/// Records the modes of the generated trees that have no record, because a release before 0.6 has
/// started them. Only root can read which trees those are.
pub(crate) fn record_missing() {
    let generated = read_saved(&Path::new("/run/systemd").join(SAVED_FILE));

    for (tree, units) in generated.iter().filter(|(tree, _)| tree.exists() && read(tree).is_none())
    {
        let file = file(tree);
        let modes = serde_json::to_vec(&modes_of(units)).unwrap_or_default();
        if let Err(error) = atomic_file::replace_via(&hidden_temporary(&file), &file, &modes, 0o644)
        {
            print_stderr(format_args!(
                "warning: cannot record the mode of {}: {error}",
                tree.display()
            ));
        }
    }
}

fn modes_of(units: &[GeneratedUnit]) -> Modes {
    Modes::of(units.iter().map(|unit| unit.text.as_str()))
}

fn read(tree: &Path) -> Option<Modes> {
    serde_json::from_slice(&fs::read(file(tree)).ok()?).ok()
}

fn file(tree: &Path) -> PathBuf {
    tree.with_file_name(format!(".{}.mode", head::name_of(tree)))
}
