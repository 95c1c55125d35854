//! Tests the example sites with their real programs. These tests need root and `make needs`.

pub mod acs;
pub mod acs_real;
pub mod acs_units;
pub mod crashes;
pub mod disk;
pub mod examples;
pub mod hosts;
pub mod witness;
