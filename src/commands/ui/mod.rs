//! Renders what woodward shows in a terminal: status pages, plans, progress lines, SVG pictures and
//! `top`.

#[cfg(feature = "full")]
pub mod availability;
#[cfg(feature = "full")]
pub mod cluster;
pub mod detail;
#[cfg(feature = "full")]
pub mod diff;
#[cfg(feature = "full")]
pub(crate) mod incidents;
pub mod page;
#[cfg(feature = "full")]
pub mod plan;
pub(crate) mod problems;
pub mod progress;
#[cfg(feature = "full")]
pub mod story;
pub mod style;
pub mod svg;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(feature = "top")]
pub mod top;
pub(crate) mod waits;
