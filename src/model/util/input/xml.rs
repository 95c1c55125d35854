//! The limits on an XML document that `roxmltree` does not enforce itself.

use super::limits::{EXPANDED_SIZE, Exceeded, NESTING};

/// Checks what the parser does not limit: it recurses into every element, and expands any number of
/// entity references. `declarations` is the number of entity declarations around `text`.
pub fn check_size(text: &str, declarations: usize) -> Result<(), Exceeded> {
    /// The parser follows at most this many references from within one entity.
    const INNER_REFERENCES: usize = 255;

    let mut depth = 0;
    let mut entity = 0;
    let mut rest = text;
    while let Some((_, markup)) = rest.split_once('<') {
        let ends = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];
        if let Some((_, end)) = ends.iter().find(|(start, _)| markup.starts_with(start)) {
            rest = markup.split_once(end).map_or("", |(_, after)| after);
            continue;
        }

        let mut quote = None;
        let is_end = |c: char| {
            match quote {
                None if c == '"' || c == '\'' => quote = Some(c),
                Some(open) if open == c => quote = None,
                _ => {}
            }
            quote.is_none() && (c == '>' || c == '[')
        };
        let (tag, after) = markup.split_once(is_end).unwrap_or((markup, ""));

        if tag.starts_with("!ENTITY") {
            entity = entity.max(tag.len());
            // The parser rejects a declaration within another one.
            if declarations == 0 {
                check_size(tag, declarations + 1)?;
            }
        } else if tag.starts_with('/') {
            depth = usize::saturating_sub(depth, 1);
        } else if !tag.starts_with('!') && !tag.ends_with('/') {
            NESTING.add(&mut depth, 1)?;
        }
        rest = after;
    }

    let nests = text
        .split("<!ENTITY")
        .skip(1)
        .any(|after| after.split("]>").next().is_some_and(|value| value.contains('&')));
    let per_reference = if nests { entity * INNER_REFERENCES } else { entity };
    EXPANDED_SIZE.check(per_reference.saturating_mul(text.matches('&').count()))
}
