//! The one description of every key of a tree file. The reader, the hints, the JSON schema, the
//! comparison of plans, `woodward help KEY`, the reference and the tests of keys are all derived
//! from these rows.
//!
//! This module uses no other module, because `plan` reads it and the black-box tests include its
//! source.

mod failover;
mod help;
mod meaning;
mod plain;
mod probes;
mod proof;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod service;
mod supervisor;
mod tables;

pub(crate) use failover::FAILOVER;
pub use help::Help;
pub use meaning::{Apply, PathUse, column, find_of_service};
pub(crate) use meaning::{Container, Meaning, ServiceKey, Unit, of_service};
pub use plain::Plain;
pub(crate) use probes::{Role, is_probe, repeatable_probes, role};
pub use proof::Proof;
pub(crate) use service::{CHILD, WORKER};
pub(crate) use supervisor::SUPERVISOR;

use service::INHERITED;
use supervisor::{INNER, ROOT};

/// The definition of one key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name of the key.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default as it would be written, or an empty string if there is none.
    pub default: &'static str,
    /// The description that editors show.
    pub about: &'static str,
    /// What `woodward help` and the reference add to the description.
    #[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no help"))]
    pub help: Help,
    /// What the key means for an apply, a unit and a container. Every key of a service needs it.
    pub(crate) meaning: Option<Meaning>,
    /// The key's part in a probe.
    pub(crate) role: Role,
    /// What is known about the key in native systemd units.
    #[cfg_attr(
        not(feature = "full"),
        allow(dead_code, reason = "the small build generates no units")
    )]
    pub proof: Proof,
    /// What becomes of the key in plain units.
    #[cfg_attr(
        not(feature = "full"),
        allow(dead_code, reason = "the small build generates no units")
    )]
    pub plain: Option<Plain>,
    /// A use of the key for the tests. Every key of a service needs it, unless its value is always
    /// a table.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) sample: samples::Sample,
    /// How the path in the value is used. Every key with a path needs it, and
    /// `tests/privileged/links.rs` tries each guarded one.
    #[cfg(any(test, feature = "testing"))]
    pub path: Option<PathUse>,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// An ID that matches `[A-Za-z0-9_.:@-]+`.
    Id,
    /// Any string.
    Text,
    /// A file system path.
    Path,
    /// A TCP address, such as `"127.0.0.1:8080"`.
    TcpAddress,
    /// A URL, such as `"http://127.0.0.1:8080/health"`.
    HttpAddress,
    /// A CORBA address, such as `"corbaloc::127.0.0.1:3000/Manager"`.
    Corbaloc,
    /// A boolean.
    Boolean,
    /// An integer in this range.
    Integer(i64, i64),
    /// A number in this range.
    Number(f64, f64),
    /// A duration, such as `"10s"`.
    Duration,
    /// A duration in whole seconds, at least one.
    Seconds,
    /// A duration or `"infinity"`.
    DurationOrInfinity,
    /// A duration, `"infinity"` or `"brutal_kill"`.
    Shutdown,
    /// A size, such as `"10M"`.
    Size,
    /// A size or `"infinity"`.
    SizeOrInfinity,
    /// A positive integer or `"infinity"`.
    CountOrInfinity,
    /// A percentage that may exceed 100, such as `"150%"`.
    Percent,
    /// A percentage from 0 to 100, such as `"50%"`.
    Share,
    /// An octal mode or mask, such as `"0022"`.
    Octal,
    /// A set of CPUs, such as `"2-3,6"`.
    Cpus,
    /// A signal, such as `"SIGTERM"`.
    Signal,
    /// A list of exit codes and signals.
    Statuses,
    /// A user or group, as a name or a numeric ID.
    Account,
    /// A resource limit: one value, or `"soft:hard"`.
    Rlimit,
    /// One of these keywords.
    Choice(&'static [&'static str]),
    /// A list of strings.
    Strings,
    /// One string or a list of strings, such as paths.
    Paths,
    /// A list of paths that are relative to the service's working directory.
    PathList,
    /// A command: a list of arguments, or one string that is split at whitespace.
    Command,
    /// One command, or a list of commands that are each a list.
    Commands,
    /// A table of environment variables.
    Environment,
    /// A table of tree variables, each with a value or with a default and its allowed values.
    Vars,
    /// A table of values for the variables of another file.
    VarValues,
    /// A boolean or a list of variable names.
    BooleanOrNames,
    /// A flag that can only be `true`.
    OnlyTrue,
    /// A table with these keys, or `false` to remove an inherited table.
    Table(Keys),
    /// A list of tables with these keys.
    Tables(Keys),
    /// A table with these keys, or a list of them.
    TableOrTables(Keys),
    /// One of these keywords, or a table with these keys.
    ChoiceOrTable(&'static [&'static str], Keys),
    /// A table with these keys, or a string as the value of its first key.
    TextOrTable(Keys),
    /// The table of `each = { x = ... }`.
    Each,
    /// The table of `only = { name = ... }`.
    Only,
    /// The list of `[[child]]` tables.
    Children,
    /// The `[defaults]` table.
    Defaults,
    /// The `[child.template]` table.
    Template,
}

const fn key(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key {
        name,
        kind,
        default,
        about,
        help: Help::NONE,
        meaning: None,
        role: Role::Setting,
        proof: Proof::None,
        plain: None,
        #[cfg(any(test, feature = "testing"))]
        sample: samples::Sample::NONE,
        #[cfg(any(test, feature = "testing"))]
        path: None,
    }
}

impl Key {
    /// Sets what an apply does with a change of the key, and what the key means with `unit` and
    /// with `container`.
    const fn means(self, apply: Apply, unit: Unit, container: Container) -> Key {
        Key { meaning: Some(Meaning { apply, unit, container }), ..self }
    }

    const fn role(self, role: Role) -> Key {
        Key { role, ..self }
    }
}

/// Only the tests need the samples, so the program drops them. `samples.rs` explains these methods.
#[cfg(not(any(test, feature = "testing")))]
impl Key {
    const fn sample(self, _: &str) -> Key {
        self
    }

    const fn was(self, _: &str) -> Key {
        self
    }

    const fn beside(self, _: &str) -> Key {
        self
    }

    const fn needs(self, _: &str) -> Key {
        self
    }

    const fn path(self, _: PathUse) -> Key {
        self
    }
}

impl Kind {
    /// Returns the keys inside a value of this type, if it can be a table.
    pub fn inner_keys(self) -> Keys {
        match self {
            Kind::Table(keys)
            | Kind::Tables(keys)
            | Kind::TableOrTables(keys)
            | Kind::ChoiceOrTable(_, keys)
            | Kind::TextOrTable(keys) => keys,
            _ => &[],
        }
    }

    /// Returns whether a value of this type is one command or several.
    pub fn is_command(self) -> bool {
        matches!(self, Kind::Command | Kind::Commands)
    }
}

/// The groups of keys that one section of a file allows.
pub type Keys = &'static [&'static [Key]];

/// The keys at the top level of a tree file.
pub const AT_ROOT: Keys = &[SUPERVISOR, ROOT];
/// The keys of a nested supervisor.
pub const AT_INNER: Keys = &[SUPERVISOR, INNER, CHILD];
/// The keys of a service. `restart` and `significant` are in two groups, and [`find`] returns the
/// one in [`CHILD`].
pub const AT_WORKER: Keys = &[WORKER, CHILD, INHERITED];
/// The keys of `[defaults]`.
pub const AT_DEFAULTS: Keys = &[INHERITED];
/// The keys of `[child.template]`.
pub const AT_TEMPLATE: Keys = &[WORKER, INHERITED];

/// Returns the first key with this name.
pub fn find(keys: Keys, name: &str) -> Option<&'static Key> {
    keys.iter().find_map(|group| group.iter().find(|key| key.name == name))
}

/// Returns the names of all keys in `keys`.
pub fn names(keys: Keys) -> impl Iterator<Item = &'static str> + Clone {
    keys.iter().flat_map(|group| group.iter()).map(|key| key.name)
}
