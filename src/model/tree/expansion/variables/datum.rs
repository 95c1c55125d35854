//! The values of variables and of the items of `each`.

use std::collections::BTreeMap;

/// The value of a variable.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Datum {
    /// A string.
    Text(String),
    /// An integer.
    Integer(i64),
    /// A boolean.
    Boolean(bool),
    /// A list of strings.
    List(Vec<String>),
}

/// The current item of an enclosing `each`.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    /// The name of the item's variable: the `x` in `each.x`.
    pub name: String,
    /// The scope in which the item is visible.
    pub scope: usize,
    /// The value of `${x}`, or `None` if the item is a table.
    pub datum: Option<Datum>,
    /// The values of `${x.field}`.
    pub fields: BTreeMap<String, Datum>,
    /// The value of `${x.index}`.
    pub index: usize,
}

impl Datum {
    /// Returns roughly how many bytes a copy takes.
    pub(super) fn size(&self) -> usize {
        match self {
            Datum::Text(text) => text.len(),
            Datum::List(list) => list.iter().map(|text| size_of::<String>() + text.len()).sum(),
            Datum::Integer(_) | Datum::Boolean(_) => 0,
        }
    }

    /// Returns the elements of a list. Any other value becomes a single element.
    pub fn elements(self) -> Vec<String> {
        match self {
            Datum::List(list) => list,
            datum => vec![datum.into_string()],
        }
    }

    /// Returns the text that is substituted into strings.
    pub(super) fn into_string(self) -> String {
        match self {
            Datum::Text(text) => text,
            datum => datum.to_string(),
        }
    }

    /// Returns the value as an integer, parsing it if it is a string.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Datum::Integer(number) => Some(*number),
            Datum::Text(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns the value as a boolean, parsing it if it is a string.
    pub fn boolean(&self) -> Option<bool> {
        match self {
            Datum::Boolean(boolean) => Some(*boolean),
            Datum::Text(text) => match &*text.to_ascii_lowercase() {
                "true" | "yes" | "on" | "1" => Some(true),
                "false" | "no" | "off" | "0" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    /// Parses `text` as a value of the same type as this one.
    pub fn parse_same_type(&self, text: &str) -> Option<Datum> {
        match self {
            Datum::Text(_) => Some(Datum::Text(text.to_owned())),
            Datum::Integer(_) => text.parse().ok().map(Datum::Integer),
            Datum::Boolean(_) => text.parse().ok().map(Datum::Boolean),
            Datum::List(_) => {
                Some(Datum::List(text.split_whitespace().map(str::to_owned).collect()))
            }
        }
    }
}

/// The plain form is the text that is substituted into strings. The alternate form (`{:#}`) is TOML
/// syntax.
impl std::fmt::Display for Datum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Datum::Text(text) if f.alternate() => write!(f, "{}", quoted(text)),
            Datum::Text(text) => f.write_str(text),
            Datum::Integer(number) => write!(f, "{number}"),
            Datum::Boolean(boolean) => write!(f, "{boolean}"),
            Datum::List(list) => {
                write!(
                    f,
                    "[{}]",
                    list.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ")
                )
            }
        }
    }
}

/// Returns `text` as a TOML string literal.
pub(crate) fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

impl Item {
    /// Returns roughly how many bytes a copy takes.
    pub fn size(&self) -> usize {
        let fields =
            self.fields.iter().map(|(name, datum)| size_of::<Datum>() + name.len() + datum.size());
        size_of::<Item>()
            + self.name.len()
            + self.datum.iter().map(Datum::size).chain(fields).sum::<usize>()
    }

    pub(super) fn get(&self, field: Option<&str>) -> Option<Datum> {
        match field {
            None => self.datum.clone(),
            Some("index") => i64::try_from(self.index).ok().map(Datum::Integer),
            Some(field) => self.fields.get(field).cloned(),
        }
    }
}
