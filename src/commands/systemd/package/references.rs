//! Finds the files in a tree's directory that the tree and its services name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use woodward_model::plan::files::{SEPARATORS, normalize, written_paths};
use woodward_model::plan::{WorkerPlan, for_each_string};

use super::contents::Paths;
use super::programs_of;

/// The paths that one service names, relative to the tree's directory. The empty path is that
/// directory.
pub(super) struct References {
    /// The path of the service.
    pub path: String,
    /// The paths that exist on this host.
    pub named: Paths,
    /// Those of `named` that are in its key `files`.
    pub declared: Paths,
    pub programs: Paths,
    pub environment_files: Paths,
    pub working_directory: Option<PathBuf>,
    /// The paths that the tree file shows it to write.
    pub written: Paths,
    /// Its arguments that are not absolute paths. They may name modules.
    pub arguments: Vec<String>,
}

impl References {
    /// Finds the references of a service. The tree's directory is `there` on the target, and `here`
    /// on this host.
    pub(super) fn of(worker: &WorkerPlan, there: &Path, here: &Path) -> References {
        let base = worker.working_directory.as_deref().unwrap_or(Path::new("/"));
        let relative = |path: &Path| Some(normalize(base.join(path).strip_prefix(there).ok()?));
        let existing = |path: &Path| relative(path).filter(|path| here.join(path).exists());

        let mut texts: Vec<String> =
            worker.environment.iter().map(|(_, value)| value.clone()).collect();
        for_each_string(&mut worker.clone(), &mut |text| texts.push(text.clone()));
        let mut named: Paths =
            texts.iter().flat_map(|text| referenced_paths(text, there, here)).collect();

        // A plain word such as `test` may match a directory by chance, so it only counts for a
        // file.
        let words = texts.iter().flat_map(|text| text.split(SEPARATORS).chain([text.as_str()]));
        for word in words.filter(|word| !word.is_empty()) {
            let is_meant = |path: &PathBuf| word.contains('/') || here.join(path).is_file();
            named.extend(existing(Path::new(word)).filter(is_meant));
        }

        let declared: Paths =
            worker.files.iter().filter_map(|named| existing(&named.path)).collect();
        named.extend(declared.iter().cloned());

        References {
            path: worker.path.clone(),
            named,
            declared,
            programs: programs_of(worker)
                .filter_map(|program| existing(Path::new(program)))
                .collect(),
            environment_files: worker
                .environment_files
                .iter()
                .filter_map(|file| existing(&file.path))
                .collect(),
            working_directory: relative(base),
            written: written_paths(worker).into_iter().filter_map(relative).collect(),
            arguments: worker
                .command
                .iter()
                .skip(1)
                .filter(|word| !word.starts_with('/'))
                .cloned()
                .collect(),
        }
    }

    /// Returns the paths that these commands name through `${dir}`.
    pub(super) fn of_commands(commands: &[Vec<String>], there: &Path, here: &Path) -> Paths {
        commands.iter().flatten().flat_map(|word| referenced_paths(word, there, here)).collect()
    }
}

/// Collects the tree file, its layers, and the files that they refer to by relative path: included
/// trees, lists and environment files.
pub(super) fn collect_tree_files(here: &Path, tree: PathBuf) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut open = vec![tree];
    while let Some(file) = open.pop() {
        if file.extension().is_some_and(|end| end == "toml") {
            let text = fs::read_to_string(here.join(&file)).unwrap_or_default();
            let dir = file.parent().unwrap_or(Path::new(""));
            let named =
                text.split(['"', '\'']).filter(|word| !word.is_empty() && !word.starts_with('/'));
            open.extend(
                named
                    .map(|word| normalize(&dir.join(word)))
                    .filter(|path| is_uncollected_file(here, path, &found)),
            );
            let layers = file.with_extension("d");
            let there = fs::read_dir(here.join(&layers)).into_iter().flatten().flatten();
            open.extend(
                there
                    .map(|entry| layers.join(entry.file_name()))
                    .filter(|path| is_uncollected_file(here, path, &found)),
            );
        }
        found.insert(file);
    }
    found
}

fn is_uncollected_file(here: &Path, path: &Path, found: &BTreeSet<PathBuf>) -> bool {
    here.join(path).is_file() && !found.contains(path)
}

/// Returns the paths in a text that are below the install directory `there` and exist below the
/// source directory `here`. The results are relative.
fn referenced_paths(text: &str, there: &Path, here: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}/", there.display());
    let mut found = Vec::new();
    for line in text.lines() {
        for (at, _) in line.match_indices(&prefix) {
            let rest = line[at + prefix.len()..].trim_start_matches('/');
            let ends = rest.match_indices(SEPARATORS).map(|(end, _)| end);
            // Take the longest path that exists, because file names may contain spaces.
            let mut ends: Vec<usize> = ends.chain([rest.len()]).collect();
            ends.reverse();
            let mut candidates = ends.iter().map(|&end| &rest[..end]);
            if let Some(path) = candidates.find(|path| !path.is_empty() && here.join(path).exists())
            {
                found.push(normalize(Path::new(path)));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_a_unit_uses_below_the_tree_directory_are_found() {
        let here = tempfile::tempdir().unwrap();
        for file in ["run", "my file", "conf/a", "50%"] {
            fs::create_dir_all(here.path().join(file).parent().unwrap()).unwrap();
            fs::write(here.path().join(file), "").unwrap();
        }
        let there = Path::new("/usr/share/t");
        let check = |line: &str, expected: &[&str]| {
            let expected: Vec<PathBuf> = expected.iter().map(PathBuf::from).collect();
            assert_eq!(referenced_paths(line, there, here.path()), expected, "{line}");
        };
        check("ExecStart=/usr/share/t/run --conf=/usr/share/t/conf/ -v", &["run", "conf"]);
        check("ExecStart=/usr/share/t/run \"/usr/share/t/my file\"", &["run", "my file"]);
        check("Environment=P=/usr/share/t/conf:/usr/share/t/50%", &["conf", "50%"]);
        check("ExecStart=/usr/share/t/made-at-run-time /usr/share/tt/run", &[]);
    }

    #[test]
    fn layers_and_referenced_files_are_collected_with_the_tree() {
        let here = tempfile::tempdir().unwrap();
        fs::create_dir(here.path().join("site.d")).unwrap();
        for (file, text) in [
            ("site.toml", "include = \"other.toml\"\ncommand = [\"/bin/sh\", \"not there\"]"),
            ("other.toml", "each.x = 'list.toml'\ninclude = \"site.toml\""),
            ("list.toml", ""),
            ("site.d/local.toml", "environment_file = \"../site.env\""),
            ("site.env", ""),
            ("unnamed", ""),
        ] {
            fs::write(here.path().join(file), text).unwrap();
        }
        let found = collect_tree_files(here.path(), "site.toml".into());
        let found: Vec<_> = found.iter().map(|path| path.display().to_string()).collect();
        assert_eq!(
            found,
            ["list.toml", "other.toml", "site.d/local.toml", "site.env", "site.toml"]
        );
        assert_eq!(normalize(Path::new("../a/./b/..")), Path::new("../a"));
    }
}
