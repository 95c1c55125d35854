//! The typed values of a table. Decoding produces them, and plans are built from them.

use std::fmt;
use std::time::Duration;

use woodward_engine::spec::Status;

use super::variables::quoted;
use crate::diagnostic::source::Span;
use crate::values::durations;
use crate::values::quantities;

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum Typed {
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
    Table(Settings),
    /// A list of tables.
    Tables(Vec<Settings>),
}

/// A key that is set in a table, with its decoded value.
#[derive(Clone, Debug, PartialEq)]
pub struct Setting {
    /// The name of the key.
    pub key: &'static str,
    /// The decoded value.
    pub typed: Typed,
    /// The position of the value.
    pub span: Span,
}

/// The decoded keys of one table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The keys, in the order in which they are written.
    pub all: Vec<Setting>,
}

impl Settings {
    /// Returns the value of a key, if it is set.
    pub fn get(&self, key: &str) -> Option<&Typed> {
        self.all.iter().find(|setting| setting.key == key).map(|setting| &setting.typed)
    }

    /// Returns the position of a key's value.
    pub fn span(&self, key: &str) -> Option<Span> {
        self.all.iter().find(|setting| setting.key == key).map(|setting| setting.span)
    }

    /// Returns the value of a key if it is a string.
    pub fn text(&self, key: &str) -> Option<String> {
        match self.get(key)? {
            Typed::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Returns the value of a key if it is a keyword.
    pub fn word(&self, key: &str) -> Option<&'static str> {
        match self.get(key)? {
            Typed::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Returns the value of a key if it is an integer that fits into `N`.
    pub fn integer<N: TryFrom<i64>>(&self, key: &str) -> Option<N> {
        match self.get(key)? {
            Typed::Integer(number) => N::try_from(*number).ok(),
            _ => None,
        }
    }

    /// Returns whether a key is set to `true`.
    pub fn boolean(&self, key: &str) -> bool {
        matches!(self.get(key), Some(Typed::Boolean(true)))
    }

    /// Returns the value of a key if it is a finite duration.
    pub fn duration(&self, key: &str) -> Option<Duration> {
        match self.get(key)? {
            Typed::Duration(duration) => Some(*duration),
            _ => None,
        }
    }

    /// Returns the value of a key if it is a list of strings or a command.
    pub fn strings(&self, key: &str) -> Option<Vec<String>> {
        match self.get(key)? {
            Typed::Strings(strings) => Some(strings.clone()),
            _ => None,
        }
    }

    /// Returns the commands in a key, or an empty list if it is not set.
    pub fn commands(&self, key: &str) -> Vec<Vec<String>> {
        match self.get(key) {
            Some(Typed::Commands(commands)) => commands.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns the tables in a key, or an empty slice if it is not set.
    pub fn tables(&self, key: &str) -> &[Settings] {
        match self.get(key) {
            Some(Typed::Tables(tables)) => tables,
            _ => &[],
        }
    }

    /// Returns the value of a key if it is a table.
    pub fn table(&self, key: &str) -> Option<&Settings> {
        match self.get(key)? {
            Typed::Table(table) => Some(table),
            _ => None,
        }
    }
}

/// Formats the table as an inline TOML table.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = |setting: &Setting| format!("{} = {}", setting.key, setting.typed);
        write!(f, "{{ {} }}", self.all.iter().map(one).collect::<Vec<_>>().join(", "))
    }
}

/// Formats the value as it would be written in a tree file.
impl fmt::Display for Typed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let strings =
            |strings: &[String]| strings.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ");
        let limit = |n: u64| if n == u64::MAX { "infinity".to_owned() } else { n.to_string() };
        match self {
            Typed::Off => f.write_str("false"),
            Typed::Text(text) => f.write_str(&quoted(text)),
            Typed::Boolean(boolean) => write!(f, "{boolean}"),
            Typed::Integer(number) => write!(f, "{number}"),
            Typed::Number(number) => write!(f, "{number}"),
            Typed::Duration(duration) => write!(f, "\"{}\"", durations::show(*duration)),
            Typed::Infinity => f.write_str("\"infinity\""),
            Typed::BrutalKill => f.write_str("\"brutal_kill\""),
            Typed::Size(bytes) => write!(f, "\"{}\"", quantities::show_size(*bytes)),
            Typed::Share(share) => write!(f, "\"{share}%\""),
            Typed::Percent(percent) => write!(f, "\"{percent}%\""),
            Typed::Mask(mask) => write!(f, "\"{mask:04o}\""),
            Typed::Signal(signal) => write!(f, "\"{}\"", quantities::signal_name(*signal)),
            Typed::Word(word) => write!(f, "\"{word}\""),
            Typed::Rlimit(soft, hard) if soft == hard => write!(f, "\"{}\"", limit(*soft)),
            Typed::Rlimit(soft, hard) => write!(f, "\"{}:{}\"", limit(*soft), limit(*hard)),
            Typed::Strings(list) => write!(f, "[{}]", strings(list)),
            Typed::Commands(list) => {
                write!(
                    f,
                    "[{}]",
                    list.iter().map(|one| format!("[{}]", strings(one))).collect::<Vec<_>>().join(", ")
                )
            }
            Typed::Pairs(pairs) => {
                let pairs: Vec<String> =
                    pairs.iter().map(|(name, value)| format!("{name} = {}", quoted(value))).collect();
                write!(f, "{{ {} }}", pairs.join(", "))
            }
            Typed::Statuses(statuses) => {
                let one = |status: &Status| match status {
                    Status::Code(code) => code.to_string(),
                    Status::Signal(signal) => format!("\"{}\"", quantities::signal_name(*signal)),
                };
                write!(f, "[{}]", statuses.iter().map(one).collect::<Vec<_>>().join(", "))
            }
            Typed::Table(settings) => write!(f, "{settings}"),
            Typed::Tables(list) => {
                write!(f, "[{}]", list.iter().map(Settings::to_string).collect::<Vec<_>>().join(", "))
            }
        }
    }
}
