//! Renders what woodward shows in a terminal: status pages, plans, progress lines, SVG pictures and `top`.

pub mod availability;
pub mod cluster;
pub mod detail;
pub mod diff;
pub mod page;
pub mod plan;
pub mod progress;
#[cfg(test)]
pub mod samples;
pub mod story;
pub mod style;
pub mod svg;
#[cfg(feature = "top")]
pub mod top;
pub mod wait;
