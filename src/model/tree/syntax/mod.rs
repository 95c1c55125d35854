//! Reads and writes the TOML of tree files, and decodes it into typed values.

pub(super) mod decode;
pub(super) mod decoded;
pub mod files;
pub(crate) mod foreign;
pub mod head;
pub(super) mod layers;
mod oversized;
pub(super) mod value;
pub mod write;
pub(super) mod written_keys;
