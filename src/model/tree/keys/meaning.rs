//! The columns that every key of a service has: what an apply does with it, and what it means with
//! `unit` and with `container`. The tests in `tests/config/keys.rs` check each column against the
//! key's sample.

use std::fmt;

use super::service::{CHILD, INHERITED, WORKER};
use super::{AT_WORKER, Key, find};

/// The columns of a key of a service.
#[derive(Clone, Copy, Debug)]
pub struct Meaning {
    /// When a change of the key takes effect.
    pub apply: Apply,
    /// What the key means for a service that sets `unit`.
    pub(crate) unit: Unit,
    /// What the key means for a service that sets `container`.
    pub(crate) container: Container,
}

/// When a change of a key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Apply {
    /// The service restarts.
    Restart,
    /// The change takes effect the next time the service starts.
    NextStart,
    /// The change takes effect at once.
    Now,
    /// The change takes effect at once where a cgroup enforces the limit. Otherwise the service
    /// restarts.
    Limit,
    /// Children are added or removed.
    Children,
}

/// What a key means for a service that is an existing systemd unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// The key has its usual meaning.
    Allowed,
    /// The key is refused, because it controls the process and so belongs in the unit file.
    InFile,
    /// The key is refused, because it needs a file descriptor of the process.
    NoDescriptors,
    /// The key is refused by a rule that has its own message.
    Conflicts,
}

/// What a key means for a service that runs in a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Container {
    /// The key takes effect on the host.
    OnHost,
    /// The key takes effect in the container, and its paths refer to files there.
    /// `plan/container.rs` passes it on.
    Inside,
    /// The key describes the container itself.
    Configures,
    /// The key works with every runtime but docker. Its paths refer to files on the host.
    NotDocker,
    /// The key is refused with this hint.
    Refused(&'static str),
    /// The key is refused by a rule that has its own message.
    Conflicts,
}

/// How the path in a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathUse {
    /// woodward uses it with its own rights, and so must reach it through `safe_path`.
    Guarded,
    /// It is only used with the rights of the service, or to restrict them.
    AsService,
    /// woodward only waits for it to exist, and never opens it.
    Watched,
    /// The container runtime or mount(8) resolves it, after the wrapper has checked it with
    /// `safe_path`.
    ByRuntime,
    /// It names tree files, whose author can run commands as woodward's user anyway.
    TreeFile,
}

/// A key of a service, or a key inside one of its tables. It is displayed with a dot, as in
/// `stop.signal`.
#[derive(Clone, Copy, Debug)]
pub struct ServiceKey {
    /// The table that contains the key, if there is one.
    pub(crate) table: Option<&'static Key>,
    /// The row of the key.
    pub key: &'static Key,
    /// The key's own meaning, or else that of its table.
    pub meaning: Meaning,
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.table {
            Some(table) => write!(f, "{}.{}", table.name, self.key.name),
            None => f.write_str(self.key.name),
        }
    }
}

/// Returns every key of a service once. Each table is followed by the keys inside it.
pub(crate) fn of_service() -> impl Iterator<Item = ServiceKey> {
    let inherited = INHERITED.iter().filter(|key| find(&[CHILD], key.name).is_none());
    WORKER.iter().chain(CHILD).chain(inherited).filter_map(with_inner_keys).flatten()
}

/// Returns a key of a service, followed by the keys inside it.
fn with_inner_keys(outer: &'static Key) -> Option<impl Iterator<Item = ServiceKey>> {
    let meaning = outer.meaning?;
    let inner = outer.kind.inner_keys().iter().copied().flatten();
    let inner = inner.map(move |key| ServiceKey {
        table: Some(outer),
        key,
        meaning: key.meaning.unwrap_or(meaning),
    });
    Some(std::iter::once(ServiceKey { table: None, key: outer, meaning }).chain(inner))
}

/// Returns the key of a service that has this name, such as `nice` or `stop.signal`.
pub fn find_of_service(name: &str) -> Option<ServiceKey> {
    let (outer, inner) =
        name.split_once('.').map_or((name, None), |(outer, inner)| (outer, Some(inner)));
    with_inner_keys(find(AT_WORKER, outer)?)?
        .find(|found| found.table.map(|_| found.key.name) == inner)
}

/// Returns the keys of a service with their entries in one column. A key that has the same entry as
/// its table is left out, because the table stands for it.
pub fn column<T: PartialEq>(entry: fn(Meaning) -> T) -> impl Iterator<Item = (ServiceKey, T)> {
    let all = of_service().map(move |key| (key, entry(key.meaning)));
    all.filter(move |(key, own)| {
        key.table.and_then(|table| table.meaning).map(entry).as_ref() != Some(own)
    })
}
