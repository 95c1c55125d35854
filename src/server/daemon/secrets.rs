//! Passes the collection of secrets from one daemon to the next. After a rotation, no file has the
//! old value, but the log of a service still may.

use std::io;
use std::sync::Arc;

use nix::sys::memfd::{MFdFlags, memfd_create};
use woodward_host::os::Os;
use woodward_model::util::secrets::collection;

const NAME: &str = "secrets";

/// Continues with the secrets of the previous daemon. They are in anonymous memory that the keeper
/// holds.
pub(super) fn resume(os: &Os) -> io::Result<()> {
    let memory = match os.kept(NAME) {
        Some(memory) => memory,
        None => {
            let memory = Arc::new(memfd_create(NAME, MFdFlags::MFD_CLOEXEC)?);
            os.keep(NAME, memory.clone());
            memory
        }
    };
    collection::mirror_in(memory.try_clone()?.into())
}
