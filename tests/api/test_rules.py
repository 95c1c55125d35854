"""Tests the listing and the rules together, on two versions of a small crate that the real rustdoc reads."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from listing import Library, UnknownFormatError
from rules import Listing, breaks

# Each case is a module before and after a change. Its name replaces `@` in the expected message.
BREAKING = [
    ("pub struct S; impl S { pub fn f(&self, _: impl Fn()) {} }", "pub struct S; impl S { pub(crate) fn f(&self, _: impl Fn()) {} }",
     "@::S has lost `fn f`"),
    ("pub fn f() {}", "#[doc(hidden)] pub fn f() {}", "@::f is gone"),
    ("pub fn f<T: Clone>(_: T) {}", "pub fn f<T: Clone + Send>(_: T) {}", "@::f has changed from"),
    ("pub fn f(_: u8) {}", "pub fn f(_: u16) {}", "@::f has changed from"),
    ("pub const fn f() {}", "pub fn f() {}", "@::f has changed from"),
    ("pub struct S; impl S { pub fn f(&self) {} }", "pub struct S; impl S { pub fn f(&mut self) {} }", "@::S has changed `fn f(&self)`"),
    ("pub const C: u8 = 1;", "pub const C: u16 = 1;", "@::C has changed from"),
    ("pub type T = u8;", "pub type T = u16;", "@::T has changed from"),
    ("pub struct S;", "pub enum S {}", "@::S is no longer a struct"),
    ("pub enum E { A }", "pub enum E { A, B }", "@::E is exhaustive and has gained `variant B`"),
    ("pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }", "@::E has gained a private field"),
    ("pub enum E { A, B }", "pub enum E { A }", "@::E has lost `variant B`"),
    ("pub enum E { A { a: u8 } }", "pub enum E { A { a: u8, b: u8 } }", "@::E has changed `variant A"),
    ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }", "@::E has gained a private field or #[non_exhaustive]"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }", "@::S has no default or constructor and has gained `field b`"),
    ("pub struct S { pub a: u8 } impl S { pub fn with(self) -> S { self } }",
     "pub struct S { pub a: u8, pub b: u8 } impl S { pub fn with(self) -> S { self } }", "@::S has no default or constructor"),
    ("pub struct S { pub a: u8 }", "#[derive(Default)] pub struct S { pub a: u8, pub b: u8 }", "@::S has no default or constructor"),
    ("#[derive(Default)] pub struct S { pub a: u8 }", "#[derive(Default)] pub struct S { pub a: u8, b: u8 }", "@::S has gained a private field"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u16 }", "@::S has changed `field a: u8`"),
    ("#[derive(Clone, Debug)] pub struct S;", "#[derive(Debug)] pub struct S;", "@::S has lost `impl Clone`"),
    ("pub struct S(u8);", "pub struct S(std::cell::Cell<u8>);", "@::S has lost `impl Sync`"),
    ("pub struct S; impl From<S> for u8 { fn from(_: S) -> u8 { 0 } }", "pub struct S;", "@::S has lost `impl From<@::S> for u8`"),
    ("pub trait T { fn f(&self) {} }", "pub trait T { fn f(&self); }", "@::T now requires f"),
    ("pub struct S; pub mod m { pub use super::S; }", "pub struct S; pub mod m {}", "@::m::S is gone"),
    ("pub struct S; pub mod m { pub use super::S; }", "pub struct S; pub mod m { pub struct S; }", "@::m::S no longer names @::S"),
]  # fmt: skip

COMPATIBLE = [
    ("", "pub fn f() {}"),
    ("pub fn f() {}", "pub const fn f() {}"),
    ("pub struct S;", "#[derive(Clone)] pub struct S; impl S { pub fn f() {} }"),
    ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
    ("#[derive(Default)] pub struct S { pub a: u8 }", "#[derive(Default)] pub struct S { pub a: u8, pub b: u8 }"),
    ("pub struct S { pub a: u8 } impl S { pub fn new() -> Self { todo!() } }",
     "pub struct S { pub a: u8, pub b: u8 } impl S { pub fn new() -> Self { todo!() } }"),
    ("pub struct S { a: u8 }", "pub struct S { a: u8, pub b: u8 }"),
    ("mod m { pub struct Unnamed { pub a: u8 } } pub fn f(_: m::Unnamed) {}", "mod m { pub struct Unnamed; } pub fn f(_: m::Unnamed) {}"),
    ("#[doc(hidden)] pub fn f() {}", ""),
    ("pub trait T {}", "pub trait T { fn f(&self) {} }"),
    ("pub mod m { pub struct S; } pub fn f(_: m::S) {}", "pub mod m { pub struct S; } pub use m::S; pub fn f(_: S) {}"),
    ("mod m { pub struct Old { pub a: u8 } } pub fn f(_: m::Old) {}", "mod m { pub struct New { pub a: u8, pub b: u8 } } pub fn f(_: m::New) {}"),
    ("mod m { pub struct Exposed; } pub fn f(_: m::Exposed) {}", "mod m { pub struct Exposed; } pub use m::Exposed; pub fn f(_: Exposed) {}"),
]  # fmt: skip

REFACTORINGS = [
    ("pub struct S; pub fn f(_: S) {}", "mod a { pub struct S; } mod b { pub fn f(_: super::S) {} } pub use a::S; pub use b::*;"),
    ("pub mod m { pub struct S; }", "mod a { pub mod other { pub struct S; } } pub use a::other as m;"),
    ("mod a { pub struct Moved; } pub fn f(_: a::Moved) {}", "mod b { pub mod c { pub struct Moved; } } pub fn f(_: b::c::Moved) {}"),
    ("pub fn f<'x, T: Clone>(one: &'x T) {}", "pub fn f<'y, U>(other: &'y U) where U: Clone {}"),
    ("pub struct S; impl S { pub fn f() -> Self { S } }", "pub struct S; mod m { impl super::S { pub fn f() -> super::S { super::S } } }"),
]  # fmt: skip


def list_crate(modules: list[str], format_version: int | None = None) -> str:
    """Returns the listing of a crate with one module for each source text."""
    with tempfile.TemporaryDirectory() as directory:
        source, output = Path(directory, "small.rs"), Path(directory, "small.json")
        source.write_text("".join(f"pub mod case{number} {{ {text} }}\n" for number, text in enumerate(modules)))
        subprocess.run([Path(__file__).absolute().with_name("rustdoc"), "--edition=2024", source, "-o", directory], check=True)
        if format_version:
            output.write_text(json.dumps(json.loads(output.read_text()) | {"format_version": format_version}))
        return Library([output]).text()


def compare(cases: list[tuple[str, str]]) -> list[str]:
    before, after = (Listing(list_crate(list(modules))) for modules in zip(*cases, strict=True))
    return breaks(before, after)


class Rules(unittest.TestCase):
    def test_each_breaking_change_is_named(self) -> None:
        found = compare([case[:2] for case in BREAKING])
        for number, (*_, message) in enumerate(BREAKING):
            with self.subTest(message):
                expected = message.replace("@", f"small::case{number}")
                self.assertTrue(any(line.startswith(expected) for line in found), "\n".join(found))
        self.assertEqual(len(found), len(BREAKING), "\n".join(found))

    def test_compatible_changes_are_accepted(self) -> None:
        self.assertEqual(compare(COMPATIBLE), [])

    def test_moves_and_renamed_parameters_leave_the_listing_unchanged(self) -> None:
        before, after = (list_crate(list(modules)) for modules in zip(*REFACTORINGS, strict=True))
        self.assertIn("fn small::case0::f(small::case0::S)\n", before)
        self.assertEqual(before, after)

    def test_an_unknown_format_is_refused(self) -> None:
        with self.assertRaisesRegex(UnknownFormatError, "format 9999"):
            list_crate([], 9999)


unittest.main()
