//! The systemd unit that runs woodward itself, and the properties of units.

pub(crate) mod claim;
#[cfg(feature = "full")]
pub(crate) mod own_unit;
#[cfg(feature = "full")]
pub(crate) mod properties;
