//! The regular expression of `--grep`.

use regex_automata::Input;
use regex_automata::meta::Regex;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{
    Class, ClassBytes, ClassBytesRange, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition,
};

/// A pattern in two forms: one finds candidates in a whole block of a file, and the other decides
/// on a single displayed line.
pub struct Matcher {
    exact: Regex,
    candidates: Regex,
}

impl Matcher {
    pub(super) fn new(pattern: &str) -> Result<Matcher, String> {
        // This is the rule of `journalctl --grep`.
        let ignore_case = !pattern.contains(char::is_uppercase);
        let parsed = ParserBuilder::new().case_insensitive(ignore_case).build().parse(pattern);
        let hir = parsed.map_err(|error| match error {
            regex_syntax::Error::Parse(error) => error.kind().to_string(),
            regex_syntax::Error::Translate(error) => error.kind().to_string(),
            other => other.to_string(),
        })?;
        let build = |hir: &Hir| {
            let config = Regex::config().utf8_empty(false);
            Regex::builder()
                .configure(config)
                .build_from_hir(hir)
                .map_err(|_| "the pattern is too large".to_owned())
        };
        Ok(Matcher { exact: build(&hir)?, candidates: build(&relaxed(&hir))? })
    }

    /// Returns whether a displayed line matches.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.exact.is_match(text.as_bytes())
    }

    /// Returns a position in the first line of `block` that may match. Escape sequences must have
    /// been removed from the block.
    pub(crate) fn candidate(&self, block: &[u8]) -> Option<usize> {
        self.candidates.search_half(&Input::new(block).earliest(true)).map(|found| found.offset())
    }
}

/// Returns a pattern that matches within a raw line of a file whenever `hir` matches the displayed
/// text of that line. It has no anchors, because the raw line may begin with a timestamp, and it
/// never spans lines.
fn relaxed(hir: &Hir) -> Hir {
    let one = |c: char| ClassUnicode::new([ClassUnicodeRange::new(c, c)]);
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => Hir::empty(),
        HirKind::Literal(literal) => Hir::concat(
            String::from_utf8_lossy(&literal.0).chars().map(|c| relaxed_class(one(c))).collect(),
        ),
        HirKind::Class(Class::Unicode(class)) => relaxed_class(class.clone()),
        HirKind::Class(Class::Bytes(class)) => {
            class.to_unicode_class().map_or_else(|| hir.clone(), relaxed_class)
        }
        HirKind::Repetition(repetition) => {
            Hir::repetition(repetition.with(relaxed(&repetition.sub)))
        }
        HirKind::Capture(capture) => relaxed(&capture.sub),
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(relaxed).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(relaxed).collect()),
    }
}

/// Control characters are displayed as `?` and invalid UTF-8 as U+FFFD, so a class with one of
/// those must match the raw bytes too.
fn relaxed_class(mut class: ClassUnicode) -> Hir {
    class.difference(&ClassUnicode::new([ClassUnicodeRange::new('\n', '\n')]));
    let has = |c: char| class.iter().any(|range| (range.start()..=range.end()).contains(&c));
    if !has('?') && !has(char::REPLACEMENT_CHARACTER) {
        return Hir::class(Class::Unicode(class));
    }
    let raw =
        [(0, 0x08), (0x0b, 0x1f), (0x7f, 0xff)].map(|(from, to)| ClassBytesRange::new(from, to));
    let sub = Box::new(Hir::class(Class::Bytes(ClassBytes::new(raw))));
    let raw = Hir::repetition(Repetition { min: 1, max: Some(3), greedy: true, sub });
    Hir::alternation(vec![Hir::class(Class::Unicode(class)), raw])
}
