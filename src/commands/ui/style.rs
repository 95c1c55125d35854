//! Terminal output: symbols, colors, widths and line wrapping, and the redrawing of `--watch`.

use std::io::IsTerminal;

use woodward_host::record::format::printable;
use woodward_model::util::{layout, report};

/// The default width of the output, in columns.
pub(crate) const WIDTH: usize = 80;

/// The non-ASCII characters that woodward prints, each with its ASCII replacement.
const ASCII_FALLBACKS: [(char, &str); 12] = [
    ('…', "..."),
    ('·', "."),
    ('–', "-"),
    ('×', "x"),
    ('→', "->"),
    ('│', "|"),
    ('─', "-"),
    ('├', "|"),
    ('└', "`"),
    ('●', "*"),
    ('✓', "+"),
    ('▲', "^"),
];

/// The capabilities of the output device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    /// Whether non-ASCII symbols and lines can be shown.
    pub unicode: bool,
    /// Whether ANSI colors can be shown.
    pub colour: bool,
}

/// The colors of the output. Each has one meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Colour {
    /// A service that is up.
    Green,
    /// A service that has completed successfully.
    DimGreen,
    /// A service that is starting or degraded.
    Yellow,
    /// A service that has failed or is parked.
    BoldRed,
    /// A service that is held.
    Cyan,
    /// A service that is stopped, or secondary text such as column headings.
    Dim,
}

impl Style {
    /// Returns the style for standard output. Colors are used on a terminal unless `NO_COLOR` is
    /// set, and Unicode if the locale is UTF-8.
    pub fn for_stdout() -> Style {
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let locale =
            ["LC_ALL", "LC_CTYPE", "LANG"].iter().find_map(|name| set(name)).unwrap_or_default();
        let locale = locale.to_ascii_lowercase();
        Style {
            unicode: locale.contains("utf-8") || locale.contains("utf8"),
            colour: std::io::stdout().is_terminal()
                && set("NO_COLOR").is_none()
                && set("TERM").is_none_or(|term| term != "dumb"),
        }
    }

    /// Returns a style without colors.
    #[cfg(any(test, feature = "top"))]
    pub const fn plain(unicode: bool) -> Style {
        Style { unicode, colour: false }
    }

    /// Returns `text` in `colour`, if colors are enabled.
    pub fn paint(self, colour: Colour, text: &str) -> String {
        if !self.colour {
            return text.to_owned();
        }
        let code = match colour {
            Colour::Green => "32",
            Colour::DimGreen => "2;32",
            Colour::Yellow => "33",
            Colour::BoldRed => "1;31",
            Colour::Cyan => "36",
            Colour::Dim => "2",
        };
        debug_assert!(
            report::OWN_COLOURS.contains(&code),
            "the colour would be removed from the output"
        );
        format!("\x1b[{code}m{text}\x1b[0m")
    }

    /// Returns the vertical line that connects a supervisor to its children.
    pub fn vertical_line(self) -> &'static str {
        if self.unicode { "│" } else { "|" }
    }

    /// Returns an ellipsis.
    pub fn ellipsis(self) -> &'static str {
        if self.unicode { "…" } else { "..." }
    }

    /// Replaces woodward's own symbols in `text` with ASCII if the locale requires it.
    ///
    /// Other characters are kept, because output is usually UTF-8 even without a locale, as in
    /// containers, cron jobs and units.
    pub fn for_locale(self, text: &str) -> String {
        if self.unicode || text.is_ascii() {
            return text.to_owned();
        }
        let mut out = String::with_capacity(text.len());
        for c in text.chars() {
            match ASCII_FALLBACKS.iter().find(|(drawn, _)| *drawn == c) {
                Some((_, ascii)) => out.push_str(ascii),
                None => out.push(c),
            }
        }
        out
    }
}

/// Replaces the contents of the terminal with `text`.
pub(crate) fn redraw(text: &str) {
    let text = report::for_stdout(text);
    // Move the cursor home, overwrite the text and clear the rest, which avoids flicker.
    let over = || format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"));
    report::print_unfiltered(&if Style::for_stdout().colour {
        over()
    } else {
        format!("{text}\n")
    });
    report::exit_if_output_closed();
}

/// Wraps `text` into lines of at most `width` columns, breaking at spaces where possible.
/// Control characters are neutralized, so that text from a service or an operator cannot control
/// the terminal.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let words: Vec<_> = text.split_whitespace().map(printable).collect();
    layout::wrap(&words.join(" "), width)
}

/// Wraps `text` to `room` columns. The first line follows `front`, and the others `indent` spaces.
/// Each line has its newline.
pub(crate) fn paragraph(front: &str, indent: usize, text: &str, room: usize) -> String {
    let margin = blanks(indent);
    let fronts = std::iter::once(front).chain(std::iter::repeat(margin.as_str()));
    fronts.zip(wrap(text, room)).map(|(front, line)| format!("{front}{line}\n")).collect()
}

/// Wraps `text` to the default width, and indents every line.
#[cfg(feature = "full")]
pub(crate) fn indented(text: &str, indent: usize) -> String {
    paragraph(&blanks(indent), indent, text, WIDTH - indent)
}

/// Returns the number of terminal columns that `text` occupies.
pub(crate) fn width(text: &str) -> usize {
    // Looking up each character is slow, and nearly all text consists of printable ASCII
    // characters.
    if text.as_bytes().iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return text.len();
    }
    unicode_width::UnicodeWidthStr::width(text)
}

/// Returns `n` spaces.
pub(crate) fn blanks(n: usize) -> String {
    " ".repeat(n)
}

/// Wraps `text`, and indents all lines except the first by `indent`.
pub(crate) fn wrap_indented(text: &str, indent: usize) -> String {
    let first = text.len() - text.trim_start().len();
    paragraph(&blanks(first), indent, text, WIDTH - indent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_at_spaces_or_inside_long_words() {
        assert_eq!(wrap("parked, again in 3m: exit 1", 20), ["parked, again in 3m:", "exit 1"]);
        assert_eq!(wrap("abcdefgh ij", 3), ["abc", "def", "gh", "ij"]);
        assert_eq!(wrap("", 3), [""; 0]);
    }

    #[test]
    fn escape_sequences_in_wrapped_text_are_neutralized() {
        assert_eq!(
            wrap("\"\x1b[31mred \x1b[0m \x1b]0;title\x07\n up\"", 20),
            ["\"red ?]0;title? up\""]
        );
    }

    #[test]
    fn without_a_locale_only_our_own_symbols_become_ascii() {
        assert_eq!(Style::plain(false).for_locale("│ Größe … 5 €"), "| Größe ... 5 €");
        assert_eq!(Style::plain(true).for_locale("│ Größe … 5 €"), "│ Größe … 5 €");
    }
}
