//! Tests woodward together with other installed software. These tests need root and `make needs`.

mod alertmanager;
mod alerts;
mod api;
mod checkouts;
mod console;
mod deploy;
mod hardware;
mod https_probes;
mod imports;
mod install;
mod top;
mod vm;
mod web_stack;
