//! The black-box tests that `cargo test` and `make quick-test` run. They need no root, and only sh
//! and Python. `main.rs` has them too, together with all the others.
#![allow(clippy::disallowed_methods, reason = "tests start the program and wait for it")]

#[allow(dead_code, reason = "the tests in main.rs use the other fixtures")]
mod support;

mod cli {
    mod acting;
    mod asking;
    mod fixture;
    mod readme;
    mod tutorial;

    use fixture::{TREE, check};
}

mod config {
    mod manual;
    mod trees;
}

mod recovery {
    mod keeper_death;
}

mod supervision {
    mod apply;
    mod boot;
    mod deploy;
    mod revisions;
    mod services;
    mod stopping;
}
