//! The constructors of [`Bed`], for a woodward that runs under `umask 077` as in a hardened image.

use super::bed::Bed;

/// Like [`Bed::new`].
pub fn bed() -> Bed {
    let mut bed = Bed::new();
    bed.set_umask(0o077);
    bed
}

/// Like [`Bed::started`].
pub fn started(tree: &str) -> Bed {
    bed().start(tree)
}

/// Like [`Bed::up`].
pub fn up(tree: &str) -> Bed {
    let bed = started(tree);
    bed.wait_until_up();
    bed
}
