//! The files through which a tree starts at boot: its pointer file in the `trees` directory, and
//! beside it the environment variables that `woodward enable` has kept.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use woodward_model::tree::Options;
use woodward_model::tree::syntax::head;
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input;
use woodward_model::util::report::print_stderr;
use woodward_model::util::sort::StableSort;

use super::{Settings, file};

/// The `trees` directory that the system units name.
pub const SYSTEM_DIRECTORY: &str = "/etc/woodward/trees";

pub type Environment = BTreeMap<String, String>;

/// Returns whether this process has settings that a unit would not get.
pub fn has_own_settings() -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("WOODWARD_SETTINGS") || is_set("WOODWARD_TREES")
}

/// Returns the directory whose trees start at boot for this user.
pub fn directory() -> Option<PathBuf> {
    let trees = super::load(&[]).ok()?.settings.trees;
    if nix::unistd::geteuid().is_root()
        || (has_own_settings() && trees != Path::new(SYSTEM_DIRECTORY))
    {
        return Some(trees);
    }

    user_directory()
}

/// Returns the `trees` directory that the user units name.
fn user_directory() -> Option<PathBuf> {
    let config =
        std::env::var_os("XDG_CONFIG_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    Some(config.or_else(|| Some(super::read::home()?.join(".config")))?.join("woodward/trees"))
}

/// Returns the directories from which a unit may start trees: that of the setting `trees`, and
/// those that the packaged units name whatever the setting is.
pub fn all_directories(settings: Option<&Settings>) -> Vec<PathBuf> {
    let mut all = vec![PathBuf::from(SYSTEM_DIRECTORY)];
    all.extend(settings.and_then(|settings| std::path::absolute(&settings.trees).ok()));
    all.extend(user_directory());
    // The run state stores them as JSON.
    all.retain(|directory| directory.to_str().is_some());
    all.dedup();
    all
}

/// Returns the options for reading a tree as it would run on this host.
pub fn tree_options() -> Options {
    let settings = super::load(&[]).ok().map(|loaded| loaded.settings);
    Options { trees: all_directories(settings.as_ref()), ..Options::of_this_process() }
}

/// Returns the tree files in `directory`, sorted by name.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut files = input::list(directory).unwrap_or_default();
    files.retain(|file| is_toml(file));
    files.stable_sort();
    files
}

/// Returns the tree files that start at boot for this user.
pub fn installed() -> Vec<PathBuf> {
    directory().map(|directory| entries(&directory)).unwrap_or_default()
}

/// Returns the file in the boot directory that starts the tree in `file`.
pub fn entry_of_file(file: &Path) -> Option<PathBuf> {
    let target = input::resolved(&head::follow_pointer(file));
    entries(&directory()?)
        .into_iter()
        .find(|entry| input::resolved(&head::follow_pointer(entry)) == target)
}

/// Returns the ID of the tree that an entry starts, or the entry's name if the ID is not a literal.
pub fn tree_of(entry: &Path) -> String {
    head::literal_tree_id(entry).unwrap_or_else(|| head::name_of(entry))
}

pub fn environment_file(entry: &Path) -> PathBuf {
    entry.with_extension("environment.json")
}

/// Returns the variables that were kept for an entry.
pub fn kept_environment(entry: &Path) -> Environment {
    let path = environment_file(entry);
    // A service that may write to the directory of a tree file must not choose the environment of
    // the others.
    let is_trusted = |owner: u32| owner == 0 || owner == nix::unistd::geteuid().as_raw();
    if !input::hang::stat(&path).is_ok_and(|file| is_trusted(file.st_uid)) || path.is_symlink() {
        return Environment::new();
    }

    file::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)).unwrap_or_else(|error| {
        print_stderr(format_args!("warning: cannot read {}: {error}", path.display()));
        Environment::new()
    })
}

/// Returns the variables of a woodward that runs all these entries. Their search paths are joined,
/// and of other values the first one applies.
pub fn environment(entries: &[PathBuf]) -> Environment {
    let mut all = Environment::new();
    for (name, value) in entries.iter().flat_map(|entry| kept_environment(entry)) {
        match all.get_mut(&name) {
            Some(path) if name == "PATH" => *path = join_search_paths(path, &value),
            Some(_) => {}
            None => {
                all.insert(name, value);
            }
        }
    }
    all
}

/// Puts the directories that only `second` has before the first one that both have, so that a
/// virtual environment stays ahead of `/usr/bin`.
fn join_search_paths(first: &str, second: &str) -> String {
    let mut joined: Vec<&str> = first.split(':').collect();
    let mut at = joined.len();

    for directory in second.rsplit(':') {
        match joined.iter().position(|known| *known == directory) {
            Some(known) => at = at.min(known),
            None => joined.insert(at, directory),
        }
    }
    joined.join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_search_paths_keep_the_order_of_both() {
        assert_eq!(
            join_search_paths("/a:/usr/bin:/bin", "/b:/c:/usr/bin:/d"),
            "/a:/b:/c:/usr/bin:/bin:/d"
        );
    }
}
