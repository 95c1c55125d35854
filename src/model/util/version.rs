//! The version of this build and the commit that it was made from.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit of the program. `main.rs` passes it in, so that a new commit does not recompile
/// the inner crates.
pub fn set_commit(commit: &'static str) {
    let _ = COMMIT.set(commit);
}

/// Returns the commit, or `None` inside another program and if the sources did not record one.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}

/// Returns the version of this build with its commit, such as `0.2.0 (963e0b8e12)`.
pub fn own() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| describe(env!("CARGO_PKG_VERSION"), commit()))
}

/// Returns a version followed by its commit, if that is known.
pub fn describe(version: &str, commit: Option<&str>) -> String {
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
}

/// The oldest release that a live upgrade can come from or go back to.
pub const OLDEST_PEER: &str = "0.10";

/// Returns whether a version such as `0.9.0` precedes [`OLDEST_PEER`].
pub fn is_too_old(version: &str) -> bool {
    let release = |version: &str| {
        let mut numbers = version.split('.').map(|number| number.parse::<u64>().ok());
        numbers.next().flatten().zip(numbers.next().flatten())
    };
    release(version).is_some_and(|version| Some(version) < release(OLDEST_PEER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(["0.1.0", "0.9.0", "0.9.12"].into_iter().all(is_too_old));
        assert!(!["0.10.0", "0.11.0-rc.1", "0.100.0", "1.0.0", "v"].into_iter().any(is_too_old));
    }
}
