//! The files that a service names with the key `files`, and the rules that tell code from data.
//! `units package` uses the same rules.

use std::path::{Component, Path, PathBuf};

use super::{Check, Output, Probe, WorkerPlan};

/// The variable that gives a native unit the digest of its files, so that `units apply` sees a
/// change.
#[cfg(feature = "full")]
pub const DIGEST_VARIABLE: &str = "WOODWARD_FILES";
/// The characters that may end a path within an argument.
pub const SEPARATORS: [char; 12] = [' ', '\n', '"', '\'', ':', ';', ',', '=', ')', '&', '|', '<'];
/// The directory beside a tree file in which `apply -H` keeps the files that it has replaced.
pub const KEPT_DIRECTORY: &str = ".woodward-kept";
/// The start of the names under which `apply -H` assembles a copy.
pub const STAGING_PREFIX: &str = ".woodward-new-";

/// The extensions of files that services usually write.
const DATA_EXTENSIONS: &[&str] = &["aof", "log", "pid", "rdb", "sqlite", "sqlite3", "state"];
/// What a database appends to its own name for the files that it keeps beside itself.
const SIDE_FILE_SUFFIXES: &[&str] = &["-journal", "-shm", "-wal", ".lock", ".manifest", ".wal"];
/// What development and deployment leave in a directory.
const LITTER: &[&str] = &[".git", ".hg", ".svn", KEPT_DIRECTORY];

/// A file or directory in the key `files`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPath {
    /// The absolute path, with its symbolic links.
    pub path: PathBuf,
    /// The digest of its contents, if they have been read.
    pub digest: Option<u64>,
    /// The targets of the links above both this path and the service's working directory. A
    /// process stays in its directory when such a link moves, so it must restart even if the
    /// contents are the same.
    pub(crate) release: Vec<PathBuf>,
}

/// Adds the digest of a service's files to its environment, if it has one.
#[cfg(feature = "full")]
pub fn add_digest_variable(worker: &mut WorkerPlan) {
    let digests: Vec<u64> = worker.files.iter().filter_map(|named| named.digest).collect();
    if !digests.is_empty() {
        let digest = crate::util::values::fnv1a(digests.into_iter().flat_map(u64::to_le_bytes));
        let variable = (DIGEST_VARIABLE.to_owned(), format!("{digest:016x}"));
        std::sync::Arc::make_mut(&mut worker.environment).push(variable);
    }
}

/// Returns whether the name of a file shows that it is a database, a log or the like.
pub(crate) fn has_data_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let database = SIDE_FILE_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix));

    has_extension(database.map_or(path, Path::new), DATA_EXTENSIONS)
        || database.is_some_and(|name| has_db_name(Path::new(name)))
        || rotated_from(path).is_some_and(|log| has_extension(&log, &["log"]))
}

/// Returns whether a file is named `*.db`. Only its contents show whether it is a database, or text
/// such as the records of EPICS or a DNS zone.
pub fn has_db_name(path: &Path) -> bool {
    has_extension(path, &["db"])
}

/// Returns whether a path belongs to version control, or is a package or a cache.
pub fn is_litter(path: &Path) -> bool {
    is_disposable(path)
        || LITTER.iter().any(|name| path.ends_with(name))
        || has_extension(path, &["deb", "rpm"])
}

/// Returns whether a path is a cache or a temporary file, which may be deleted.
pub(crate) fn is_disposable(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name == "__pycache__" || name.as_encoded_bytes().starts_with(STAGING_PREFIX.as_bytes())
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|end| extensions.iter().any(|known| end == *known))
}

/// Returns the paths that the tree file shows a service to write.
pub fn written_paths(worker: &WorkerPlan) -> Vec<&Path> {
    let directories = worker.directories.iter().chain(worker.sandbox.strict.iter().flatten());
    let mut paths: Vec<&Path> = directories.map(PathBuf::as_path).collect();

    for output in worker.outputs() {
        if let Output::File { file, .. } = output {
            paths.push(file);
        }
    }
    if let Some(Probe::File { path, .. }) = &worker.ready {
        paths.push(path);
    }
    if let Some(Check::Fresh { path, .. }) = worker.health.as_ref().map(|health| &health.check) {
        paths.push(path);
    }

    // The targets of a shell's redirections.
    let redirected = worker.command.iter().flat_map(|word| word.split('>').skip(1));
    paths.extend(
        redirected
            .filter_map(|rest| rest.split(SEPARATORS).find(|word| !word.is_empty()))
            .map(Path::new),
    );
    paths
}

/// Returns the file that `path` may be a rotated copy of, such as `web.log` for `web.log.1`.
pub(crate) fn rotated_from(path: &Path) -> Option<PathBuf> {
    let is_numbered = path.extension()?.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    is_numbered.then(|| path.with_extension(""))
}

/// Returns the log that `path` may be an archive of, such as `web.log` for `web.log.2.gz`,
/// `web.log-20260101` or `web.log.2026-01-01`. The same applies to `.web.log.rotated`, in which
/// woodward lists its archives.
pub(crate) fn archived_from(path: &Path) -> Option<PathBuf> {
    let name = path.file_name()?.to_str()?;
    if let Some((log, _)) = name.strip_prefix('.').and_then(|name| name.rsplit_once(".rotated")) {
        return Some(path.with_file_name(log.trim_start_matches('.')));
    }

    let name = [".gz", ".xz", ".zst", ".bz2"]
        .iter()
        .find_map(|end| name.strip_suffix(end))
        .unwrap_or(name);
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_".contains(c));
    let (log, suffix) = name.split_at(stem.len() + name[stem.len()..].find(['.', '-'])?);
    let is_date = suffix.len() > "20260101".len();
    (suffix.starts_with('.') || is_date).then(|| path.with_file_name(log))
}

/// Removes `.` and `x/..` from a path without accessing the file system.
pub fn normalize(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if out.file_name().is_some() => {
                out.pop();
            }
            part => out.push(part),
        }
    }
    out
}
