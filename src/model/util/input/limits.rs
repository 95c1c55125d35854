//! The limits on all input. `docs/reference/limits.md` lists them, and a test compares that page
//! with this file.

use std::fmt;
use std::io;

/// An upper bound on one property of an input.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The name in error messages and in the manual.
    pub(crate) name: &'static str,
    /// The largest value that is accepted.
    pub max: usize,
    counts_bytes: bool,
}

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// One configuration file of any format.
pub const FILE_SIZE: Limit = Limit::bytes("file size", 16 * MIB);
/// All files that are read for one tree or one import.
pub const TOTAL_FILE_SIZE: Limit = Limit::bytes("total file size", 128 * MIB);
/// Services and supervisors in one tree, at all levels together.
pub(crate) const CHILDREN: Limit = Limit::count("children", 100_000);
/// Supervisors in supervisors, variables in variables, and the like. The readers are recursive.
pub const NESTING: Limit = Limit::count("nesting", 100);
/// The `toml` crate enforces this limit.
pub(crate) const TOML_NESTING: Limit = Limit::count("TOML nesting", 80);
/// The parser needs some hundred bytes for each element of a list, so the commas are counted before
/// it runs.
pub(crate) const TOML_COMMAS: Limit = Limit::count("TOML commas", 4_000_000);
/// One string or list after its variables are substituted.
pub(crate) const VALUE_SIZE: Limit = Limit::bytes("value size", MIB);
/// Everything that `each`, `include`, variables and their equivalents in other formats produce for
/// one tree.
pub const EXPANDED_SIZE: Limit = Limit::bytes("expanded size", 256 * MIB);
/// The values that the services of one tree take from `defaults` and environments, where each
/// service needs a copy of its own.
pub(crate) const INHERITED_VALUES: Limit = Limit::count("inherited values", 10_000_000);
/// The paths in one key such as `directories`. Each of them is looked up on the disk.
pub(crate) const LISTED_PATHS: Limit = Limit::count("paths per key", 500_000);
/// Files and directories below one path in the key `files`.
pub(crate) const NAMED_FILES: Limit = Limit::count("named files", 500_000);
/// The contents of those files together.
pub(crate) const NAMED_SIZE: Limit = Limit::bytes("named files size", 4000 * MIB);
/// Entries in the `listen` key of one service.
pub(crate) const SOCKETS: Limit = Limit::count("sockets per service", 10);
/// All credentials of one service together. systemd has the same limit.
pub const CREDENTIALS_SIZE: Limit = Limit::bytes("credentials size", MIB);
/// A line of raw output that is written whole. A longer one is split.
pub const RAW_LINE: Limit = Limit::bytes("raw line length", MIB);
/// Errors that are collected before a reader gives up.
pub const ERRORS: Limit = Limit::count("errors", 1000);
/// The request line and headers of an XML-RPC request.
pub const RPC_HEADERS: Limit = Limit::bytes("XML-RPC header size", 8 * KIB);
/// The body of an XML-RPC request.
pub const RPC_REQUEST: Limit = Limit::bytes("XML-RPC request size", MIB);
/// The part of a log that one XML-RPC call reads, and the results of one `system.multicall`
/// together.
pub const RPC_RESPONSE: Limit = Limit::bytes("XML-RPC response size", 64 * MIB);

/// The path and query of a request. The `http` crate enforces this limit.
pub const REQUEST_URL: Limit = Limit::bytes("request URL size", 65_534);
/// The header fields of a request, together.
pub const REQUEST_HEADERS: Limit = Limit::bytes("request header size", 64 * KIB);
/// The body of a request.
pub const REQUEST_BODY: Limit = Limit::bytes("request body size", MIB);
/// A stored revision, a trace for `replay`, or exported events for `cluster audit`.
pub const RECORDING_SIZE: Limit = Limit::bytes("recording size", 256 * MIB);

#[cfg(feature = "full")]
pub use full::*;

/// Limits of the readers that the small build does not have.
#[cfg(feature = "full")]
mod full {
    use super::{Limit, MIB};

    /// Files and directories in an ACS configuration database.
    pub const CDB_ENTRIES: Limit = Limit::count("CDB entries", 200_000);
    /// Lines in one systemd unit file or drop-in.
    pub const UNIT_LINES: Limit = Limit::count("unit file lines", 100_000);
    /// Nodes in one XML file.
    pub const XML_NODES: Limit = Limit::count("XML nodes", 1_000_000);
    /// Keys, values, lists and mappings in one Compose file, after its aliases are expanded.
    pub const YAML_NODES: Limit = Limit::count("YAML nodes", 500_000);
    /// Mappings and lists inside each other in a Compose file.
    pub const YAML_NESTING: Limit = Limit::count("YAML nesting", 64);
    /// The named files of one tree that `apply -H` copies.
    pub const COPY_SIZE: Limit = Limit::bytes("copied files size", 64 * MIB);
    /// The entries of all `crash_restarts` and `crash_stops` in the output of `plan --json`.
    pub const RESTART_ENTRIES: Limit = Limit::count("restart list entries", 100_000_000);
}

impl Limit {
    const fn bytes(name: &'static str, max: usize) -> Limit {
        Limit { name, max, counts_bytes: true }
    }

    const fn count(name: &'static str, max: usize) -> Limit {
        Limit { name, max, counts_bytes: false }
    }

    /// Fails if `amount` is over the limit.
    pub fn check(self, amount: usize) -> Result<(), Exceeded> {
        if amount <= self.max { Ok(()) } else { Err(Exceeded(self)) }
    }

    /// Adds `amount` to a running total, and fails if the total is over the limit.
    pub fn add(self, total: &mut usize, amount: usize) -> Result<(), Exceeded> {
        *total = total.saturating_add(amount);
        self.check(*total)
    }
}

/// Shows the value with its unit.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.max {
            max if !self.counts_bytes => write!(f, "{max}"),
            max if max.is_multiple_of(MIB) => write!(f, "{} MiB", max / MIB),
            max if max.is_multiple_of(KIB) => write!(f, "{} KiB", max / KIB),
            max => write!(f, "{max} bytes"),
        }
    }
}

/// An input is over a limit.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the limit on {} ({}) is exceeded", .0.name, .0)]
pub struct Exceeded(pub Limit);

impl From<Exceeded> for io::Error {
    fn from(exceeded: Exceeded) -> io::Error {
        io::Error::new(io::ErrorKind::FileTooLarge, exceeded)
    }
}

impl From<Exceeded> for String {
    fn from(exceeded: Exceeded) -> String {
        exceeded.to_string()
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    use woodward_keeper::{image, wire};

    use super::*;

    #[test]
    fn the_manual_states_every_limit_with_its_value() {
        let page = include_str!("../../../../docs/reference/limits.md");
        let input = [
            FILE_SIZE,
            TOTAL_FILE_SIZE,
            CHILDREN,
            NESTING,
            TOML_NESTING,
            TOML_COMMAS,
            VALUE_SIZE,
            EXPANDED_SIZE,
            INHERITED_VALUES,
            LISTED_PATHS,
            RESTART_ENTRIES,
            NAMED_FILES,
            NAMED_SIZE,
            COPY_SIZE,
            SOCKETS,
            CREDENTIALS_SIZE,
            RAW_LINE,
            ERRORS,
            RPC_HEADERS,
            RPC_REQUEST,
            RPC_RESPONSE,
            RECORDING_SIZE,
            CDB_ENTRIES,
            UNIT_LINES,
            XML_NODES,
            YAML_NODES,
            YAML_NESTING,
            REQUEST_URL,
            REQUEST_HEADERS,
            REQUEST_BODY,
        ];
        let lines = include_str!("limits.rs").lines().map(str::trim_start);
        let declared = lines.filter(|line| line.starts_with("pub"));
        assert_eq!(declared.filter(|line| line.contains(": Limit = ")).count(), input.len());

        let running = [
            Limit::count("processes", wire::SLOTS),
            Limit::bytes("service path length", wire::NAME),
            Limit::bytes("command and environment size", image::MAX_IMAGE),
            Limit::count("held descriptors", wire::MAX_HELD),
        ];
        for limit in input.iter().chain(&running) {
            let row = format!("\n| {} | {limit} |", limit.name);
            assert!(page.contains(&row), "docs/reference/limits.md lacks the row {row}");
        }

        let page = include_str!("../../../../docs/reference/storage-failures.md");
        for timeout in [crate::util::input::READ_TIMEOUT, crate::util::input::hang::CHECK_TIMEOUT] {
            assert!(page.contains(&format!("waits up to {} s", timeout.as_secs())), "{timeout:?}");
        }
    }
}
