//! Expands Python's `%(name)s` syntax, and parses supervisord's lists of `KEY=value`.

use std::collections::BTreeMap;

use crate::util::input::limits::VALUE_SIZE;

/// Expands each `%(name)s`, using `value` to look up the name. `%%` is a percent sign. As in
/// Python, any other use of `%` is an error.
pub(crate) fn expand_percent(
    text: &str,
    value: &mut dyn FnMut(&str) -> Option<String>,
) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }

        let bad = || "a single % is not allowed: use %% for a percent sign".to_owned();
        let (name, after) =
            rest.strip_prefix('(').and_then(|rest| rest.split_once(')')).ok_or_else(bad)?;
        let end = after.find(|c: char| c.is_ascii_alphabetic()).ok_or_else(bad)?;
        let format = &after[..end];
        let kind = &after[end..=end];

        let value = value(name).ok_or_else(|| format!("cannot expand %({name})s: unknown name"))?;
        VALUE_SIZE.check(width(format).unwrap_or(0))?;
        out.push_str(
            &format_value(&value, format, kind).ok_or_else(|| {
                format!("cannot expand %({name}){format}{kind}: unsupported format")
            })?,
        );
        VALUE_SIZE.check(out.len())?;
        rest = &after[end + 1..];
    }

    out.push_str(rest);
    VALUE_SIZE.check(out.len())?;
    Ok(out)
}

const FLAGS: [char; 5] = ['-', '+', ' ', '#', '0'];

fn width(format: &str) -> Option<usize> {
    let digits = format.trim_start_matches(FLAGS);
    if digits.is_empty() { Some(0) } else { digits.parse().ok() }
}

/// Formats a value by a specification such as `02d`, `s` or `-5s`. It adds the padding itself,
/// because `format!` panics at a width over 65535.
fn format_value(value: &str, format: &str, kind: &str) -> Option<String> {
    let flags = format.strip_suffix(format.trim_start_matches(FLAGS))?;
    let (sign, text) = match kind {
        "d" | "i" | "u" => {
            let number = value.parse::<i64>().ok()?;
            let positive =
                ["+", " "].into_iter().find(|sign| flags.contains(*sign)).unwrap_or_default();
            (if number < 0 { "-" } else { positive }, number.unsigned_abs().to_string())
        }
        "s" => ("", value.to_owned()),
        _ => return None,
    };

    let missing = width(format)?.saturating_sub(sign.len() + text.chars().count());
    Some(if flags.contains('-') {
        format!("{sign}{text}{}", " ".repeat(missing))
    } else if kind != "s" && flags.contains('0') {
        format!("{sign}{}{text}", "0".repeat(missing))
    } else {
        format!("{}{sign}{text}", " ".repeat(missing))
    })
}

/// Parses a list of assignments such as `A="x,y",B=z`. Any one token may separate two assignments.
pub(crate) fn parse_assignments(text: &str) -> Result<BTreeMap<String, String>, String> {
    let words = tokenize(text)?;
    let mut pairs = BTreeMap::new();
    for pair in words.chunks(4) {
        match pair {
            [name, equals, value, ..] if equals == "=" => {
                pairs.insert(name.clone(), value.trim_matches(['\'', '"']).to_owned());
            }
            _ => {
                return Err(format!(
                    "expected KEY=value, found {}; quote any value that has characters other than letters, digits and _/.+-():",
                    pair.join("")
                ));
            }
        }
    }
    Ok(pairs)
}

/// Splits text into tokens: bare words, quoted strings, and single characters of any other kind.
fn tokenize(text: &str) -> Result<Vec<String>, String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_/.+-():\u{e000}\u{e001}".contains(c);
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '#' => {
                rest = rest.split_once('\n').map_or("", |(_, rest)| rest).trim_start();
                continue;
            }
            '"' | '\'' => {
                rest[1..].find(first).map(|end| end + 2).ok_or("a quote is never closed")?
            }
            c if is_word(c) => {
                rest.find(|c| !is_word(c) && !"\"'".contains(c)).unwrap_or(rest.len())
            }
            c => c.len_utf8(),
        };
        words.push(rest[..end].to_owned());
        rest = rest[end..].trim_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_expanded_like_in_python() {
        let check = |text: &str, expected: Result<&str, &str>| {
            let filled = expand_percent(text, &mut |name| (name == "n").then(|| "7".to_owned()));
            match (filled, expected) {
                (Ok(filled), Ok(expected)) => assert_eq!(filled, expected, "{text}"),
                (Err(why), Err(expected)) => assert!(why.contains(expected), "{text}: {why}"),
                (filled, _) => panic!("{text}: {filled:?}"),
            }
        };
        check("a%(n)s-%(n)02d-%(n)3d-100%%", Ok("a7-07-  7-100%"));
        check(
            "%(n)+d|%(n) d|%(n)0+4d|%(n)0-3d|%(n)+02s|%(n)10d",
            Ok("+7| 7|+007|7  | 7|         7"),
        );
        check("date +%d", Err("use %% for a percent sign"));
        check("%(m)s", Err("unknown name"));
    }

    #[test]
    fn assignments_are_split_like_in_shlex() {
        let check = |text: &str, expected: &[(&str, &str)]| {
            let expected = expected
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect();
            assert_eq!(parse_assignments(text), Ok(expected), "{text}");
        };
        check(
            "A=1,\n  B=\"x,y=z\" , C='it is',D=/usr/bin:/bin,",
            &[("A", "1"), ("B", "x,y=z"), ("C", "it is"), ("D", "/usr/bin:/bin")],
        );
        check("", &[]);
        assert!(["A", "A=\"x", "A=a@b"].iter().all(|text| parse_assignments(text).is_err()));
    }
}
