//! The typed values of a table. Decoding produces them, and plans are built from them.

use std::fmt;
use std::time::Duration;

use woodward_engine::spec::Status;

use crate::tree::expansion::variables::quoted;
use crate::tree::keys::ServiceKey;
use crate::util::diagnostic::source::Span;
use crate::util::values::durations;
use crate::util::values::quantities;

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum TypedValue {
    /// `false` in place of a table, which removes the inherited table.
    Off,
    /// A string.
    Text(String),
    /// A boolean.
    Boolean(bool),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Number(f64),
    /// A duration.
    Duration(Duration),
    /// The keyword `"infinity"`.
    Infinity,
    /// The keyword `"brutal_kill"`.
    BrutalKill,
    /// A size in bytes.
    Size(u64),
    /// A percentage from 0 to 100.
    Share(u8),
    /// A percentage that may exceed 100.
    Percent(u64),
    /// A file mode or mask.
    Mask(u32),
    /// The number of a signal.
    Signal(i32),
    /// A list of exit statuses.
    Statuses(Vec<Status>),
    /// A soft and a hard resource limit.
    Rlimit(u64, u64),
    /// One of the key's allowed keywords.
    Word(&'static str),
    /// A command, or a list of strings.
    Strings(Vec<String>),
    /// A list of commands.
    Commands(Vec<Vec<String>>),
    /// Environment variables, as names and values.
    Pairs(Vec<(String, String)>),
    /// A table.
    Table(DecodedTable),
    /// A list of tables.
    Tables(Vec<DecodedTable>),
}

/// A key that is set in a table, with its decoded value.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedEntry {
    /// The name of the key.
    pub key: &'static str,
    /// The decoded value.
    pub typed: TypedValue,
    /// The position of the value.
    pub span: Span,
}

/// The decoded keys of one table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedTable {
    /// The keys, in the order in which they are written.
    pub entries: Vec<DecodedEntry>,
}

impl DecodedTable {
    /// Returns the value of a key, if it is set.
    pub fn get(&self, key: &str) -> Option<&TypedValue> {
        self.entries.iter().find(|setting| setting.key == key).map(|setting| &setting.typed)
    }

    /// Returns the position of a key's value.
    pub fn span(&self, key: &str) -> Option<Span> {
        self.entries.iter().find(|setting| setting.key == key).map(|setting| setting.span)
    }

    /// Returns the value of a key if it is a string.
    pub fn text(&self, key: &str) -> Option<String> {
        match self.get(key)? {
            TypedValue::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Returns the value of a key if it is a keyword.
    pub(crate) fn keyword(&self, key: &str) -> Option<&'static str> {
        match self.get(key)? {
            TypedValue::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Returns the value of a key if it is an integer that fits into `N`.
    pub(crate) fn integer<N: TryFrom<i64>>(&self, key: &str) -> Option<N> {
        match self.get(key)? {
            TypedValue::Integer(number) => N::try_from(*number).ok(),
            _ => None,
        }
    }

    /// Returns whether a key is set to `true`.
    pub(crate) fn boolean(&self, key: &str) -> bool {
        matches!(self.get(key), Some(TypedValue::Boolean(true)))
    }

    /// Returns the value of a key if it is a finite duration.
    pub fn duration(&self, key: &str) -> Option<Duration> {
        match self.get(key)? {
            TypedValue::Duration(duration) => Some(*duration),
            _ => None,
        }
    }

    /// Returns the value of a key if it is a list of strings or a command.
    pub fn strings(&self, key: &str) -> Option<Vec<String>> {
        match self.get(key)? {
            TypedValue::Strings(strings) => Some(strings.clone()),
            _ => None,
        }
    }

    /// Returns the commands in a key, or an empty list if it is not set.
    pub fn commands(&self, key: &str) -> Vec<Vec<String>> {
        match self.get(key) {
            Some(TypedValue::Commands(commands)) => commands.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns the tables in a key, or an empty slice if it is not set.
    pub(crate) fn tables(&self, key: &str) -> &[DecodedTable] {
        match self.get(key) {
            Some(TypedValue::Tables(tables)) => tables,
            _ => &[],
        }
    }

    /// Returns whether both have the same entries in the same order, apart from their positions.
    pub(crate) fn has_same_values(&self, other: &DecodedTable) -> bool {
        let is_same = |(one, other): (&DecodedEntry, &DecodedEntry)| {
            one.key == other.key
                && match (&one.typed, &other.typed) {
                    (TypedValue::Table(one), TypedValue::Table(other)) => {
                        one.has_same_values(other)
                    }
                    (TypedValue::Tables(one), TypedValue::Tables(other)) => {
                        one.len() == other.len()
                            && one.iter().zip(other).all(|(one, other)| one.has_same_values(other))
                    }
                    (one, other) => one == other,
                }
        };
        self.entries.len() == other.entries.len()
            && self.entries.iter().zip(&other.entries).all(is_same)
    }

    /// Returns the tables of this service in which `key` can be set.
    pub(crate) fn tables_for(&self, key: ServiceKey) -> &[DecodedTable] {
        let Some(table) = key.table else { return std::slice::from_ref(self) };
        self.table(table.name).map_or_else(|| self.tables(table.name), std::slice::from_ref)
    }

    /// Returns the position of the value that this service has for `key`.
    pub(crate) fn span_of(&self, key: ServiceKey) -> Option<Span> {
        self.tables_for(key).iter().find_map(|table| table.span(key.key.name))
    }

    /// Returns the value of a key if it is a table.
    pub fn table(&self, key: &str) -> Option<&DecodedTable> {
        match self.get(key)? {
            TypedValue::Table(table) => Some(table),
            _ => None,
        }
    }
}

/// Formats the table as an inline TOML table.
impl fmt::Display for DecodedTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = |setting: &DecodedEntry| format!("{} = {}", setting.key, setting.typed);
        write!(f, "{{ {} }}", self.entries.iter().map(one).collect::<Vec<_>>().join(", "))
    }
}

/// Formats the value as it would be written in a tree file.
impl fmt::Display for TypedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let strings = |strings: &[String]| {
            strings.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ")
        };
        let limit = |n: u64| if n == u64::MAX { "infinity".to_owned() } else { n.to_string() };

        match self {
            TypedValue::Off => f.write_str("false"),
            TypedValue::Text(text) => f.write_str(&quoted(text)),
            TypedValue::Boolean(boolean) => write!(f, "{boolean}"),
            TypedValue::Integer(number) => write!(f, "{number}"),
            TypedValue::Number(number) => write!(f, "{number}"),
            TypedValue::Duration(duration) => write!(f, "\"{}\"", durations::show(*duration)),
            TypedValue::Infinity => f.write_str("\"infinity\""),
            TypedValue::BrutalKill => f.write_str("\"brutal_kill\""),
            TypedValue::Size(bytes) => write!(f, "\"{}\"", quantities::show_size(*bytes)),
            TypedValue::Share(share) => write!(f, "\"{share}%\""),
            TypedValue::Percent(percent) => write!(f, "\"{percent}%\""),
            TypedValue::Mask(mask) => write!(f, "\"{mask:04o}\""),
            TypedValue::Signal(signal) => write!(f, "\"{}\"", quantities::signal_name(*signal)),
            TypedValue::Word(word) => write!(f, "\"{word}\""),
            TypedValue::Rlimit(soft, hard) if soft == hard => write!(f, "\"{}\"", limit(*soft)),
            TypedValue::Rlimit(soft, hard) => write!(f, "\"{}:{}\"", limit(*soft), limit(*hard)),
            TypedValue::Strings(list) => write!(f, "[{}]", strings(list)),
            TypedValue::Commands(list) => {
                write!(
                    f,
                    "[{}]",
                    list.iter()
                        .map(|one| format!("[{}]", strings(one)))
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
            TypedValue::Pairs(pairs) => {
                let pairs: Vec<String> = pairs
                    .iter()
                    .map(|(name, value)| format!("{name} = {}", quoted(value)))
                    .collect();
                write!(f, "{{ {} }}", pairs.join(", "))
            }
            TypedValue::Statuses(statuses) => {
                let one = |status: &Status| match status {
                    Status::Code(code) => code.to_string(),
                    Status::Signal(signal) => format!("\"{}\"", quantities::signal_name(*signal)),
                };
                write!(f, "[{}]", statuses.iter().map(one).collect::<Vec<_>>().join(", "))
            }
            TypedValue::Table(settings) => write!(f, "{settings}"),
            TypedValue::Tables(list) => {
                write!(
                    f,
                    "[{}]",
                    list.iter().map(DecodedTable::to_string).collect::<Vec<_>>().join(", ")
                )
            }
        }
    }
}
