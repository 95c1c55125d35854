//! The configuration that all property tests share.

use proptest::test_runner::{Config, RngSeed};

/// Returns a configuration that tries the same cases in every run. `PROPTEST_RNG_SEED` chooses
/// other cases.
pub fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(1), ..Config::default() }
}
