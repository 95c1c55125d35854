//! Lays out text for a terminal: paragraphs and tables. All widths are in terminal columns, and
//! colour codes take none.

use textwrap::core::display_width;
use textwrap::{Options, WordSeparator, WordSplitter, WrapAlgorithm};

/// Returns options that fill each line in turn, and break only at spaces, so that paths and flags
/// stay whole. All are set, because the defaults change if an embedding program enables more
/// features of `textwrap`.
fn options(width: usize) -> Options<'static> {
    Options::new(width)
        .word_separator(WordSeparator::AsciiSpace)
        .word_splitter(WordSplitter::NoHyphenation)
        .wrap_algorithm(WrapAlgorithm::FirstFit)
}

fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Wraps `text` into lines of at most `width` columns. A word that is wider is broken.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let text = single_spaced(text);
    if text.is_empty() {
        return Vec::new();
    }
    textwrap::wrap(&text, options(width)).into_iter().map(String::from).collect()
}

/// Returns `head`, and then `text` wrapped between the columns `indent` and `width`. No word is
/// broken, and each line has its newline.
pub fn definition(head: &str, text: &str, indent: usize, width: usize) -> String {
    let text = single_spaced(text);
    if text.is_empty() {
        return format!("{}\n", head.trim_end());
    }

    let head = pad(head, indent);
    let margin = " ".repeat(indent);
    let options =
        options(width).break_words(false).initial_indent(&head).subsequent_indent(&margin);
    textwrap::wrap(&text, options).join("\n") + "\n"
}

/// Appends spaces to `text` until it is `width` columns wide.
pub fn pad(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(display_width(text)))
}

/// The width and alignment of a column of a [`table`].
#[derive(Clone, Copy)]
pub enum Column {
    /// As wide as its widest cell, and aligned to the left.
    Left,
    /// As wide as its widest cell, and aligned to the right.
    Right,
    /// This wide, and aligned to the left. A wider cell shifts the rest of its row.
    Fixed(usize),
}

/// Returns a line for each row, with its newline and without trailing spaces. Two spaces separate
/// the columns, and a column without any text is left out unless it is fixed.
pub fn table<const N: usize>(
    indent: usize,
    columns: [Column; N],
    rows: &[[String; N]],
) -> Vec<String> {
    let mut lines = vec![" ".repeat(indent); rows.len()];
    for (index, column) in columns.into_iter().enumerate() {
        let widest = rows.iter().map(|row| display_width(&row[index])).max().unwrap_or(0);
        for (line, row) in lines.iter_mut().zip(rows) {
            let cell = &row[index];
            match column {
                Column::Fixed(width) => *line += &pad(cell, width),
                _ if widest == 0 => continue,
                Column::Left => *line += &pad(cell, widest),
                Column::Right => *line += &(" ".repeat(widest - display_width(cell)) + cell),
            }
            *line += "  ";
        }
    }
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_only_at_spaces_and_are_measured_in_columns() {
        assert_eq!(wrap("use  --dry-run\non a/b", 10), ["use", "--dry-run", "on a/b"]);
        assert_eq!(wrap("größer öde", 10), ["größer öde"]);
        assert_eq!(wrap("東京 大阪 京都", 10), ["東京 大阪", "京都"]);
    }

    #[test]
    fn a_definition_keeps_its_head_and_its_long_words() {
        assert_eq!(definition("now", "ab cd ef", 5, 10), "now  ab cd\n     ef\n");
        assert_eq!(definition("longer ", "abcdefgh i", 5, 10), "longer abcdefgh\n     i\n");
        assert_eq!(definition("now  ", " ", 5, 10), "now\n");
    }

    #[test]
    fn the_cells_of_a_table_are_measured_in_columns() {
        let rows = [
            ["köln", "", "1", "\x1b[32mup\x1b[0m", "a"],
            ["東京都", "", "12", "down", ""],
            ["x", "", "", "unknown", "c"],
        ];
        let columns = [Column::Left, Column::Left, Column::Right, Column::Fixed(5), Column::Left];
        assert_eq!(
            table(1, columns, &rows.map(|row| row.map(str::to_owned))),
            [
                " köln     1  \x1b[32mup\x1b[0m     a\n",
                " 東京都  12  down\n",
                " x           unknown  c\n",
            ]
        );
    }
}
