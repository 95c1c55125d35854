//! Replaces the regular expression of `--grep` in the small build, whose size limit leaves no room
//! for a regex library.

/// A pattern, which cannot be created in this build.
pub enum Matcher {}

impl Matcher {
    pub(super) fn new(_: &str) -> Result<Matcher, String> {
        Err("the small build has no regular expressions".to_owned())
    }

    pub(super) fn is_match(&self, _: &str) -> bool {
        match *self {}
    }

    pub(crate) fn candidate(&self, _: &[u8]) -> Option<usize> {
        match *self {}
    }
}
