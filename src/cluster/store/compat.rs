//! The names of version 0.1, for programs that were written against it.

pub use super::codec as words;
pub use super::codec::MalformedValue as Nonsense;
