//! Reads which commit a Git checkout has.
//!
//! Git itself is not run, because it executes commands from the configuration of a repository that
//! a service may own. gitrepository-layout(5) describes the files. Whatever
//! cannot be read, such as the references of a reftable repository, is unknown.

use std::io::Read;
use std::path::{Path, PathBuf};

use crate::safe_path;
use crate::util::input::limits;

pub(super) struct Checkout {
    pub directory: PathBuf,
    /// The directory with its `HEAD`.
    repository: PathBuf,
}

impl Checkout {
    /// Returns the innermost checkout that contains `path`. One further out says nothing about
    /// these files.
    pub(super) fn around(path: &Path) -> Option<Checkout> {
        let directory =
            path.ancestors().find(|above| above.join(".git").symlink_metadata().is_ok())?;

        // In a worktree or a submodule, `.git` is a file that points to the repository.
        let repository = match read_text(&directory.join(".git")) {
            Some(pointer) => directory.join(pointer.strip_prefix("gitdir: ")?),
            None => directory.join(".git"),
        };
        Some(Checkout { directory: directory.to_owned(), repository })
    }

    /// Returns the abbreviated commit that is checked out.
    pub(super) fn commit(&self) -> Option<String> {
        let shared =
            self.repository.join(read_text(&self.repository.join("commondir")).unwrap_or_default());
        let packed = |name: &str| {
            let all = read_text(&shared.join("packed-refs"))?;
            all.lines()
                .find_map(|line| Some(line.strip_suffix(name)?.strip_suffix(' ')?.to_owned()))
        };

        let head = read_text(&self.repository.join("HEAD"))?;
        let commit = match head.strip_prefix("ref: ") {
            Some(name) if name.starts_with("refs/") && !name.contains("..") => {
                read_text(&shared.join(name)).or_else(|| packed(name))?
            }
            _ => head,
        };
        commit
            .get(..12)
            .filter(|short| short.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .map(str::to_owned)
    }
}

fn read_text(path: &Path) -> Option<String> {
    let mut text = String::new();
    let file = safe_path::open_regular(path).ok()?;
    file.take(limits::FILE_SIZE.max as u64).read_to_string(&mut text).ok()?;
    Some(text.trim_end().to_owned())
}
