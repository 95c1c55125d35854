//! systemd releases, and the keys that each one supports.

use std::fmt::{self, Display};
use std::str::FromStr;

/// A systemd release number, such as `252`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release(pub u32);

impl Release {
    /// The oldest supported release, that of Debian 12. Older ones may lack `Upholds=` (249), `ExitType=`
    /// (250) and other keys.
    pub const OLDEST: Release = Release(252);

    /// Returns whether this release supports a key. Keys that are not in the table predate
    /// [`Release::OLDEST`].
    pub fn knows(self, key: &str) -> bool {
        SINCE.iter().find(|(known, _)| *known == key).is_none_or(|(_, since)| self.0 >= *since)
    }
}

/// The generated keys that are newer than [`Release::OLDEST`], each with the release that introduced it.
const SINCE: &[(&str, u32)] = &[
    ("RestartMode", 254),
    ("RestartSteps", 254),
    ("RestartMaxDelaySec", 254),
    ("FileDescriptorStorePreserve", 254),
];

impl Default for Release {
    fn default() -> Self {
        Release::OLDEST
    }
}

impl Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Release {
    type Err = String;

    fn from_str(text: &str) -> Result<Release, String> {
        match text.parse() {
            Ok(number) if number >= Release::OLDEST.0 => Ok(Release(number)),
            _ => Err(format!("expected a systemd release, {} or later", Release::OLDEST)),
        }
    }
}
