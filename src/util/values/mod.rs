//! Parses and prints the values that files and command lines share: durations, timestamps, sizes and signals.

pub mod durations;
pub mod encoding;
pub mod moments;
mod nearest;
pub mod quantities;
mod signals;

pub(crate) use nearest::nearest;

/// Returns the 64-bit FNV-1a hash of the bytes. It detects accidental changes, not tampering. The hashes are
/// stored in files and compared between nodes, so the function must never change.
pub(crate) fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, step)
}
