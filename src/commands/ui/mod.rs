//! Renders what woodward shows in a terminal: status pages, plans, progress lines, SVG pictures and
//! `top`.

#[cfg(feature = "full")]
pub(crate) mod availability;
#[cfg(feature = "full")]
pub(crate) mod cluster;
pub(crate) mod detail;
#[cfg(feature = "full")]
pub(crate) mod diff;
#[cfg(feature = "full")]
pub(crate) mod incidents;
pub(crate) mod page;
#[cfg(feature = "full")]
pub(crate) mod plan;
pub(crate) mod problems;
pub(crate) mod progress;
#[cfg(feature = "full")]
pub(crate) mod story;
pub(crate) mod style;
pub(crate) mod svg;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(feature = "top")]
pub(crate) mod top;
pub(crate) mod waits;
