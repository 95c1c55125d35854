//! woodward together with other installed software. These tests need root and `make needs`.

mod api;
mod top;
mod vm;
