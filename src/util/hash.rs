//! Hash maps for the paths and numbers that are looked up for every event.
//!
//! A restart makes about sixty lookups, and the standard hash function costs more than the rest of each one.
//! This function is seeded at random too, but it is not designed to withstand an attacker. Keys that come
//! from the network belong in a standard map.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};

/// An odd number with evenly distributed bits: 2^64 divided by the golden ratio.
const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15;

pub(crate) type FastMap<K, V> = HashMap<K, V, FastHasher>;

/// The state of a hash, which begins as the seed of its map.
#[derive(Clone)]
pub(crate) struct FastHasher(u64);

impl Default for FastHasher {
    fn default() -> FastHasher {
        FastHasher(RandomState::new().hash_one(()))
    }
}

impl BuildHasher for FastHasher {
    type Hasher = FastHasher;

    fn build_hasher(&self) -> FastHasher {
        self.clone()
    }
}

impl Hasher for FastHasher {
    fn write(&mut self, mut bytes: &[u8]) {
        while let Some((word, rest)) = bytes.split_first_chunk() {
            self.write_u64(u64::from_le_bytes(*word));
            bytes = rest;
        }

        self.write_u64(bytes.iter().fold(1, |word, byte| (word << 8) | u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        // With both halves of the product, the high bits of the word also affect the low bits of the hash.
        let product = u128::from(self.0 ^ word) * MULTIPLIER;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::hash::Hash;

    use super::*;

    fn used_buckets<K: Hash>(key: impl Fn(u64) -> K) -> usize {
        let hasher = FastHasher(0x0123_4567_89ab_cdef);
        (0..4096).map(|n| hasher.hash_one(key(n)) % 4096).collect::<HashSet<_>>().len()
    }

    /// A random function would use about 2590 of the buckets.
    #[test]
    fn similar_keys_are_spread_over_the_buckets() {
        assert!(used_buckets(|n| n) > 2000);
        assert!(used_buckets(|n| format!("site/worker#{n}")) > 2000);
        assert!(used_buckets(|n| format!("site{n}/database/primary")) > 2000);
    }
}
