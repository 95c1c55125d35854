//! Checks that the public names of each release still exist. The `library.rs` in a release's directory was
//! generated from its rustdoc output and uses all of them. The test is that it compiles:
//! `cargo test --test library --no-run`.

#[rustfmt::skip]
#[path = "2723e97/library.rs"]
mod of_2723e97;

#[rustfmt::skip]
#[path = "d996489/library.rs"]
mod of_d996489;
