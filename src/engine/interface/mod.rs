//! The types that an embedder passes to the engine and gets back from it.

pub mod effect;
pub mod event;
pub mod fact;
pub(super) mod input;
pub(super) mod output;
pub mod spec;
pub mod time;
pub mod view;
