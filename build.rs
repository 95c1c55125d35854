//! Chooses the entry point of the woodward program, and records the commit from which it is built.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The number of hexadecimal digits of the commit that are shown.
const DIGITS: usize = 10;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if env::var_os("CARGO_FEATURE_PROGRAM").is_some() {
        choose_entry_point();
        record_commit();
    }
}

/// A static program begins with its own first instructions: they block every signal, then go on to
/// `_start`. Under a dynamic loader they would come too late; see `src/keeper/first.rs`.
fn choose_entry_point() {
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    if features.split(',').any(|feature| feature == "crt-static") {
        println!("cargo:rustc-link-arg-bins=-Wl,-e,woodward_entry");
    }
}

/// Sets `WOODWARD_COMMIT` to the abbreviated commit, which ends in `-dirty` if tracked files differ
/// from it. The variable is empty if the sources do not record a commit.
fn record_commit() {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // Without this check, git would report the commit of a repository that the sources were
    // unpacked into.
    let (commit, watched) = if root.join(".git").exists() {
        (from_checkout(&root), files_that_commits_change(&root))
    } else {
        (from_crate(&root).or_else(|| from_archive(&root)), Vec::new())
    };

    println!("cargo:rustc-env=WOODWARD_COMMIT={}", commit.unwrap_or_default());
    // An edit of a manifest or of the lock file changes the program, as an edit of a source does.
    // Cargo would run this script in every build if it watched a missing file.
    let inputs = ["src", "Cargo.toml", "Cargo.lock"].map(|name| root.join(name));
    for file in inputs.into_iter().filter(|path| path.exists()).chain(watched) {
        println!("cargo:rerun-if-changed={}", file.display());
    }
}

fn from_checkout(root: &Path) -> Option<String> {
    let changes =
        git(root, &["--no-optional-locks", "status", "--porcelain", "--untracked-files=no"])?;
    abbreviate(&git(root, &["rev-parse", "HEAD"])?, !changes.is_empty())
}

/// Reads the file that `cargo package` adds to a crate.
fn from_crate(root: &Path) -> Option<String> {
    let text: String =
        fs::read_to_string(root.join(".cargo_vcs_info.json")).ok()?.split_whitespace().collect();
    abbreviate(text.split_once("\"sha1\":\"")?.1, text.contains("\"dirty\":true"))
}

/// Reads the file that `git archive` fills in, as `.gitattributes` tells it to.
fn from_archive(root: &Path) -> Option<String> {
    abbreviate(&fs::read_to_string(root.join(".git-commit")).ok()?, false)
}

fn abbreviate(hash: &str, dirty: bool) -> Option<String> {
    let short =
        hash.get(..DIGITS).filter(|short| short.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    Some(format!("{short}{}", if dirty { "-dirty" } else { "" }))
}

/// Returns the files that change when `HEAD` moves. The reflog covers a branch whose reference is
/// packed.
fn files_that_commits_change(root: &Path) -> Vec<PathBuf> {
    let branch = git(root, &["symbolic-ref", "--quiet", "HEAD"]);
    ["HEAD", "logs/HEAD", "reftable/tables.list"]
        .into_iter()
        .chain(branch.as_deref())
        .filter_map(|name| git(root, &["rev-parse", "--git-path", name]))
        .map(|path| root.join(path))
        .filter(|path| path.is_file())
        .collect()
}

/// Runs git in `root` and returns its output, or `None` if git fails or is not installed.
#[allow(clippy::disallowed_methods, reason = "this runs in the build, not in the daemon")]
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // A build that runs in a git hook inherits these variables, and they may describe another
    // repository.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    let out = git.current_dir(root).args(args).output().ok().filter(|out| out.status.success())?;
    Some(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}
