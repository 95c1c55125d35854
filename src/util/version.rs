//! The version of this build and the commit that it was made from.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit of the program. `main.rs` passes it in, so that a new commit does not recompile
/// the library.
pub fn set_commit(commit: &'static str) {
    let _ = COMMIT.set(commit);
}

/// Returns the commit, or `None` inside another program and if the sources did not record one.
pub(crate) fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}

/// Returns the version of this build with its commit, such as `0.2.0 (963e0b8e12)`.
pub(crate) fn own() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| describe(env!("CARGO_PKG_VERSION"), commit()))
}

/// Returns a version followed by its commit, if that is known.
pub(crate) fn describe(version: &str, commit: Option<&str>) -> String {
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
}
