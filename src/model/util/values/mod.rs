//! Parses and prints the values that files and command lines share: durations, timestamps, sizes
//! and signals.

pub mod durations;
pub mod encoding;
#[cfg(all(feature = "full", any(test, feature = "testing")))]
pub mod fuzz;
pub mod moments;
pub mod nearest;
pub mod quantities;
mod signals;
pub mod timestamps;

use std::borrow::Borrow;

pub use nearest::nearest;

/// Returns the 64-bit FNV-1a hash of the bytes. It detects accidental changes, not tampering. The
/// hashes are stored in files and compared between nodes, so the function must never change.
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(FNV_START, fnv_step)
}

/// The FNV-1a hash of no bytes.
pub(crate) const FNV_START: u64 = 0xcbf2_9ce4_8422_2325;

/// Returns the FNV-1a hash of the bytes whose hash is `hash`, followed by `bytes`.
pub(crate) fn fnv1a_continued(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| fnv_step(hash, *byte))
}

fn fnv_step(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
}

/// Quotes a command so that it can be pasted into a shell.
pub fn shell_quote(command: &[String]) -> String {
    let plain = |word: &str| {
        !word.is_empty()
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=@,+%".contains(c))
    };
    let words = command.iter().map(|word| {
        if plain(word) { word.clone() } else { format!("'{}'", word.replace('\'', "'\\''")) }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Formats a count with a noun whose plural ends in `s`, such as `1 error` or `2 errors`.
pub fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Joins the first `limit` names and counts the others, such as `a, b and 3 more`.
pub fn list_first(names: &[impl Borrow<str>], limit: usize) -> String {
    if names.len() <= limit {
        return names.join(", ");
    }
    format!("{} and {} more", names[..limit].join(", "), names.len() - limit)
}

/// Returns whether shells and systemd accept `name` as the name of an environment variable.
pub fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}
