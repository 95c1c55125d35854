//! The public names of all modules of a release, used by a program that was written for it: `library.rs` in its folder, made
//! of what rustdoc told of it then. That it compiles is the test: `cargo test --test library --no-run`.

#[rustfmt::skip]
#[path = "2723e97/library.rs"]
mod of_2723e97;

#[rustfmt::skip]
#[path = "d996489/library.rs"]
mod of_d996489;
