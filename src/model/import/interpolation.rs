//! Substitutes `$NAME` and `${NAME:-default}` as Compose does in its YAML and `.env` files.

use std::collections::BTreeMap;

use crate::util::input::limits::{NESTING, VALUE_SIZE};

/// Substitutes the variables in `text`. The names of unset variables that have no default are added
/// to `missing`.
pub fn interpolate(
    text: &str,
    known: &BTreeMap<String, String>,
    missing: &mut Vec<String>,
) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text;

    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(after) = rest.strip_prefix('{') {
            let end = find_closing_brace(after)?
                .ok_or_else(|| format!("`${{{after}`: the closing brace is missing"))?;
            out.push_str(&expand_braced(&after[..end], known, missing)?);
            rest = &after[end + 1..];
        } else {
            let end = name_length(rest);
            match &rest[..end] {
                "" => out.push('$'),
                name => out.push_str(&look_up(name, known, missing)),
            }
            rest = &rest[end..];
        }
        VALUE_SIZE.check(out.len())?;
    }

    out.push_str(rest);
    VALUE_SIZE.check(out.len())?;
    Ok(out)
}

/// Returns the offset of the brace that closes a `${`, skipping nested braces. `text` starts after
/// the `${`.
fn find_closing_brace(text: &str) -> Result<Option<usize>, String> {
    let mut depth = 1;
    for (at, c) in text.char_indices() {
        match c {
            '{' => NESTING.add(&mut depth, 1)?,
            '}' if depth == 1 => return Ok(Some(at)),
            '}' => depth -= 1,
            _ => {}
        }
    }
    Ok(None)
}

fn name_length(text: &str) -> usize {
    let starts = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let end = text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len());
    if starts { end } else { 0 }
}

fn look_up(name: &str, known: &BTreeMap<String, String>, missing: &mut Vec<String>) -> String {
    known.get(name).cloned().unwrap_or_else(|| {
        missing.push(name.to_owned());
        String::new()
    })
}

fn expand_braced(
    text: &str,
    known: &BTreeMap<String, String>,
    missing: &mut Vec<String>,
) -> Result<String, String> {
    let (name, rest) = text.split_at(name_length(text));
    if name.is_empty() {
        return Err(format!("`${{{text}}}`: no variable name"));
    }
    if rest.is_empty() {
        return Ok(look_up(name, known, missing));
    }
    let (empty_counts, rest) = rest.strip_prefix(':').map_or((true, rest), |rest| (false, rest));
    let there = known.get(name).filter(|value| empty_counts || !value.is_empty());
    let mut chars = rest.chars();
    let kind = chars.next();
    let word = chars.as_str();
    match (kind, there) {
        (Some('-' | '?'), Some(value)) => Ok(value.clone()),
        (Some('-'), None) => interpolate(word, known, missing),
        (Some('+'), Some(_)) => interpolate(word, known, missing),
        (Some('+'), None) => Ok(String::new()),
        (Some('?'), None) => Err(format!("{name} must be set: {word}")),
        _ => Err(format!("`${{{text}}}`: expected `-`, `?` or `+` after the name")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_substituted_like_in_compose() {
        let known =
            BTreeMap::from([("A".to_owned(), "1".to_owned()), ("E".to_owned(), String::new())]);
        let check = |text: &str, expected: &str, missed: &[&str]| {
            let mut missing = Vec::new();
            assert_eq!(interpolate(text, &known, &mut missing).as_deref(), Ok(expected), "{text}");
            assert_eq!(missing, missed, "{text}");
        };
        check("$A-${A}$$A $ 5$", "1-1$A $ 5$", &[]);
        check("${E:-x}${E-x}${N:-${A:-2}}${N-}", "x1", &[]);
        check("${A:+y}${E:+y}${E+y}${N+y}", "yy", &[]);
        check("$N${N}", "", &["N", "N"]);
        let refused = |text: &str, expected: &str| {
            let why = interpolate(text, &known, &mut Vec::new()).expect_err("it is refused");
            assert!(why.contains(expected), "{text}: {why}");
        };
        refused("${N:?say it}", "N must be set: say it");
        refused("${A", "closing brace is missing");
        refused("${A!}", "after the name");
    }
}
