//! Fixtures and helpers that the tests of every subject share.

pub mod bed;
pub mod console;
pub mod daemon;
pub mod etcd;
#[path = "../../src/engine/tests/common/random.rs"]
pub mod random;
mod reset_at_start;
pub mod run_state;
pub mod strict_umask;
pub mod transcript;
pub mod wait;
