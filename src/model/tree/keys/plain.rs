//! The column that says what `units generate --plain` does with a key. The export takes its
//! refusals, the lines that it leaves out and its report about keys from here.
//! `tests/config/plain_keys.rs` tries each row.

use super::Key;

/// What becomes of a key in plain units. A key in a table has the entry of that table unless it has
/// its own. Any other key without an entry is refused, so a new key cannot be lost in silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build generates no units"))]
pub enum Plain {
    /// The export fails.
    Refused,
    /// The units have the key's value, or its default. The renderer reports a value that it cannot
    /// express.
    Rendered,
    /// Like `Rendered`, but systemd's default applies unless the tree sets the key.
    RenderedIfSet,
    /// The report has the deviation with this name.
    Differs(&'static str),
    /// The report says that the key has no effect.
    Ignored,
}

impl Key {
    pub(super) const fn exported(self) -> Key {
        self.plain(Plain::Rendered)
    }

    pub(super) const fn plain(self, plain: Plain) -> Key {
        Key { plain: Some(plain), ..self }
    }
}
