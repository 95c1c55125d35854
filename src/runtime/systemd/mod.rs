//! The systemd unit that runs woodward itself, and the properties of units.

pub mod claim;
#[cfg(feature = "full")]
pub mod own_unit;
#[cfg(feature = "full")]
pub mod properties;
#[cfg(feature = "full")]
mod queries;
#[cfg(feature = "full")]
pub mod stop_order;
#[cfg(feature = "full")]
pub mod user_timeout;

/// The path of the processes that call systemd in the background. No child can have a path that
/// starts with `+`.
pub(super) const HELPER: &str = "+systemd";
