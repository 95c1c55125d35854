//! Formats the difference between two texts, like `diff -u`.

use similar::{ChangeTag, TextDiff};
use woodward_model::util::secrets::hide;

use super::style::{Colour, Style};

/// The number of unchanged lines shown around a change.
const CONTEXT_LINES: usize = 3;

/// Returns a unified diff, or an empty string if the texts are equal.
pub(crate) fn unified(from: &str, to: &str, old: &str, new: &str, style: Style) -> String {
    let hunks = hunks(old, new, style);
    if hunks.is_empty() { hunks } else { format!("--- {from}\n+++ {to}\n{hunks}") }
}

/// Returns a unified diff without the `---` and `+++` header lines. Secrets are masked.
pub(crate) fn hunks(old: &str, new: &str, style: Style) -> String {
    let mut out = String::new();
    for hunk in
        TextDiff::from_lines(old, new).unified_diff().context_radius(CONTEXT_LINES).iter_hunks()
    {
        out += &format!("{}\n", style.paint(Colour::Cyan, &hunk.header().to_string()));
        for change in hunk.iter_changes() {
            let line = hide(&[], change.value().trim_end_matches('\n'));
            let line = match change.tag() {
                ChangeTag::Equal => format!(" {line}"),
                ChangeTag::Delete => style.paint(Colour::BoldRed, &format!("-{line}")),
                ChangeTag::Insert => style.paint(Colour::Green, &format!("+{line}")),
            };
            out += &format!("{line}\n");
        }
    }
    out
}
