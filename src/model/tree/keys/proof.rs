//! The column that says whether a key is known to work in native systemd units.
//!
//! `tests/systemd/units` runs random trees under woodward and under systemd, and compares the
//! outcomes. Its test `keys` checks that those trees use exactly the keys that are marked as proved
//! here, and tests each directive.

use super::Key;

/// What is known about a key in native units. `--mode auto` uses them only for keys that are known
/// to work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build generates no units"))]
pub enum Proof {
    /// The comparison does not exercise the key. This is the default, so it applies to every new
    /// key.
    None,
    /// The comparison exercises the key, and the outcomes are equal.
    Equal,
    /// Like `Equal`, but only for these keywords.
    EqualFor(&'static [&'static str]),
    /// The key becomes one directive and takes no part in restart decisions, so one test under
    /// systemd covers it.
    Directive,
    /// The key has no effect on a running service, or is resolved when the tree is read.
    Unneeded,
    /// The outcome differs, as the deviation with this name describes.
    Differs(&'static str),
}

impl Key {
    pub(super) const fn proved(self) -> Key {
        self.proof(Proof::Equal)
    }

    pub(super) const fn directive(self) -> Key {
        self.proof(Proof::Directive)
    }

    pub(super) const fn proof(self, proof: Proof) -> Key {
        Key { proof, ..self }
    }
}
