//! The systemd unit that runs woodward itself.

pub(crate) mod claim;
#[cfg(feature = "full")]
pub(crate) mod own_unit;
