//! Records the commit from which the woodward program is built.
//!
//! A build script could do this too, but Cargo would then recompile the whole library after every
//! commit. This macro is used only in `main.rs`, so a commit recompiles only that file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// The number of hexadecimal digits that are shown.
const DIGITS: usize = 10;

/// Expands to an `Option<&'static str>` with the abbreviated commit of the package that is being
/// compiled.
///
/// The commit ends in `-dirty` if tracked files differ from it. It is `None` if the sources do not
/// record one.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // Without this check, git would report the commit of a repository that the sources were
    // unpacked into.
    let (commit, watched) = if root.join(".git").exists() {
        (from_checkout(&root), files_that_commits_change(&root))
    } else {
        (from_crate(&root).or_else(|| from_archive(&root)), Vec::new())
    };
    // Cargo recompiles a crate when a file that it includes has changed. The unused constants are
    // not linked.
    let includes: String = watched
        .iter()
        .filter_map(|file| file.to_str())
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    let value = commit.map_or("None::<&str>".to_owned(), |commit| format!("Some({commit:?})"));
    format!("{{ {includes} {value} }}").parse().expect("the expansion is a block")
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
#[allow(clippy::disallowed_methods, reason = "this runs in the compiler, not in the daemon")]
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // A build that runs in a git hook inherits these variables, and they may describe another
    // repository.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    let out = git.current_dir(root).args(args).output().ok().filter(|out| out.status.success())?;
    Some(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}
