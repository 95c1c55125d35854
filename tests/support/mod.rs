//! Fixtures and helpers that the tests of every subject share.

pub mod bed;
pub mod console;
pub mod daemon;
pub mod etcd;
#[path = "../../src/engine/tests/common/random.rs"]
pub mod random;
pub mod wait;
