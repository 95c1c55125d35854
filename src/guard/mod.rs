//! What a resource that several nodes share can be put behind, so that nobody who has lost the right to
//! run still writes to it. Each guard asks for the *fencing token*: the epoch of the group, a number that grows with each
//! start of the group on whatever node. Whoever comes with a smaller one than was seen before is refused.

pub(crate) mod connect;
pub(crate) mod lock;
mod preamble;
pub(crate) mod proxy;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::report::{Code, Failure};

/// The token this process runs under: of the file, which also knows when a group goes on under another, else of the
/// environment.
fn token() -> Result<u64, Failure> {
    let file = std::env::var_os("FENCING_TOKEN_FILE").map(PathBuf::from);
    let written = file.and_then(|file| std::fs::read_to_string(file).ok());
    let given = written.or_else(|| std::env::var("FENCING_TOKEN").ok()).ok_or_else(|| {
        Failure::new(Code::Config, "cannot guard: FENCING_TOKEN is not set")
            .hint("run this command in a service of a tree with [failover], where woodward sets the variable")
    })?;
    given.trim().parse().map_err(|_| {
        Failure::new(Code::Config, format!("cannot guard: {:?} is not a fencing token", given.trim()))
    })
}

/// The group: as said, else the one this process belongs to.
fn group(given: Option<&String>) -> Result<String, Failure> {
    let group = given.cloned().or_else(|| std::env::var("WOODWARD_GROUP").ok()).ok_or_else(|| {
        Failure::usage("cannot guard: no group was specified").hint("pass --group, or set WOODWARD_GROUP")
    })?;
    match preamble::is_name(&group) {
        true => Ok(group),
        false => Err(Failure::usage(format!("cannot guard {group:?}: a group name must not contain spaces"))),
    }
}

/// Puts `text` into `file` by way of `new`, beside it, so that it is there whole or not at all, also after a power cut and on
/// a file server.
fn lasting(file: &Path, new: &Path, text: &str) -> io::Result<()> {
    written(new, text)?;
    in_place(new, file)
}

/// A new file with this text, on the disk. One that is left of an earlier attempt is replaced.
fn written(new: &Path, text: &str) -> io::Result<()> {
    match fs::remove_file(new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).open(new)?;
    let whole = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    if whole.is_err() {
        // On a full disk each attempt would leave another one.
        let _ = fs::remove_file(new);
    }
    whole
}

/// Moves it to its place, on the disk too.
fn in_place(new: &Path, file: &Path) -> io::Result<()> {
    fs::rename(new, file)?;
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}
