//! The black-box tests, as one program with a module per subject. `tests/README.md` lists what each
//! subject needs.
#![allow(clippy::disallowed_methods, reason = "tests start the program and wait for it")]

mod cli;
mod cluster;
mod config;
mod containers;
mod hosts;
mod init;
mod privileged;
mod real;
mod recovery;
mod released;
mod sites;
mod supervision;
mod support;
mod systemd;
mod tidy;
mod web;
