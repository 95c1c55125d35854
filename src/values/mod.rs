//! Parses and prints the values that files and command lines share: durations, timestamps, sizes and signals.

pub mod durations;
pub mod encoding;
pub mod moments;
mod nearest;
pub mod quantities;
mod signals;

pub(crate) use nearest::nearest;
