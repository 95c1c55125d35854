//! The columns that only `woodward help KEY`, the manual page and `docs/reference/keys.md` show.

use super::Key;

/// The rules of a key that do not fit into its short description.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no help"))]
pub struct Help {
    /// Paragraphs of text. One that begins with `* ` is an item of a list. The only other markup
    /// is code in backticks, because a terminal shows the text as it is.
    pub details: &'static [&'static str],
    /// The lines of an example in TOML.
    pub example: &'static [&'static str],
    /// The page of the manual that shows how to use the key, relative to `docs`.
    pub guide: Option<&'static str>,
}

impl Help {
    pub(super) const NONE: Help = Help { details: &[], example: &[], guide: None };
}

impl Key {
    pub(super) const fn details(self, details: &'static [&'static str]) -> Key {
        self.with_help(Help { details, ..self.help })
    }

    pub(super) const fn example(self, example: &'static [&'static str]) -> Key {
        self.with_help(Help { example, ..self.help })
    }

    pub(super) const fn guide(self, page: &'static str) -> Key {
        self.with_help(Help { guide: Some(page), ..self.help })
    }

    /// The small build and the libraries have no help, so the texts would only enlarge them.
    const fn with_help(self, help: Help) -> Key {
        if cfg!(all(feature = "program", feature = "full")) { Key { help, ..self } } else { self }
    }
}
