//! systemd releases, and the keys that each one supports.

use std::fmt::{self, Display};
use std::str::FromStr;

/// A systemd release number, such as `252`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release(pub u32);

impl Release {
    /// The oldest release that can run a supervised unit, that of RHEL 8.
    pub(crate) const OLDEST_SUPERVISED: Release = Release(239);

    /// The oldest release that can run native units, that of Debian 12.
    pub const OLDEST: Release = Release(252);

    /// Returns whether this release supports a key in `[Service]`. Any other key counts as
    /// supported.
    pub(crate) fn knows(self, key: &str) -> bool {
        super::read::keys::since("Service", key).is_none_or(|since| since <= self)
    }

    /// Returns why this release cannot run native units, if it cannot.
    pub(super) fn too_old_for_native(self) -> Option<String> {
        let missing = match self.0 {
            ..243 => "ExecCondition=",
            243..249 => "OnSuccess= and StopPropagatedFrom=",
            249 => "ExecSearchPath=",
            250..252 => "systemctl --kill-whom",
            252.. => return None,
        };

        Some(format!(
            "native units need systemd {} or later, and {self} lacks {missing}",
            Release::OLDEST
        ))
    }
}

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
            Ok(number) if number >= Release::OLDEST_SUPERVISED.0 => Ok(Release(number)),
            _ => {
                Err(format!("expected a systemd release, {} or later", Release::OLDEST_SUPERVISED))
            }
        }
    }
}
