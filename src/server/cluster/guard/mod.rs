//! Guards for resources that several nodes share. They keep a node that has lost its lease from
//! writing to the resource.
//!
//! Each guard checks the *fencing token*: the group's epoch, a number that increases each time the
//! group starts on any node. A client is refused if its token is lower than one that the guard has
//! already seen.

pub mod connect;
pub mod lock;
mod preamble;
pub mod proxy;

use std::path::PathBuf;

use woodward_model::util::report::{Code, Failure};

/// Returns this process's fencing token. The token file has priority over the environment, because
/// the file is updated when a running group gets a new epoch.
fn token() -> Result<u64, Failure> {
    let file = std::env::var_os("FENCING_TOKEN_FILE").map(PathBuf::from);
    let written = file.and_then(|file| std::fs::read_to_string(file).ok());
    let given = written.or_else(|| std::env::var("FENCING_TOKEN").ok()).ok_or_else(|| {
        Failure::new(Code::Config, "cannot guard: FENCING_TOKEN is not set")
            .hint("run this command in a service of a tree with [failover], where woodward sets the variable")
    })?;
    given.trim().parse().map_err(|_| {
        Failure::new(
            Code::Config,
            format!("cannot guard: {:?} is not a fencing token", given.trim()),
        )
    })
}

/// Returns the given group name, or else the group that this process belongs to.
fn group(given: Option<&String>) -> Result<String, Failure> {
    let group =
        given.cloned().or_else(|| std::env::var("WOODWARD_GROUP").ok()).ok_or_else(|| {
            Failure::usage("cannot guard: no group was specified")
                .hint("pass --group, or set WOODWARD_GROUP")
        })?;
    if preamble::is_name(&group) {
        Ok(group)
    } else {
        Err(Failure::usage(format!("cannot guard {group:?}: a group name must not contain spaces")))
    }
}
