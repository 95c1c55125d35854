//! Keeps a confined service's environment away from the stage, which starts with woodward's own
//! rights.
//!
//! The dynamic loader obeys variables such as `LD_PRELOAD` before any of the stage's code runs. The
//! stage therefore receives the service's variables under other names, and restores them for the
//! final exec.

use std::collections::BTreeMap;
use std::env;
use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;

use woodward_keeper::image::Image;

use crate::os::Program;
use crate::os::process::program::Variables;

const PREFIX: &[u8] = b"WOODWARD_STAGED_";
/// The variable that a program which embeds woodward may need in order to be loaded as the stage.
const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// Returns whether a service has fewer rights than the stage.
pub(super) fn must_be_hidden(image: &Image, program: &Program) -> bool {
    image.ids.is_some() || !program.sandbox.is_none()
}

/// Renames the variables of `image`, and moves those of `plain` there.
pub(super) fn hide(image: &mut Image, plain: &mut Variables<'_>) {
    image.environment.extend(plain.drain(..).map(|(name, value)| [name, value].join(&b'=')));
    for variable in &mut image.environment {
        *variable = [PREFIX, variable.as_slice()].concat();
    }

    let own = env::var_os(LIBRARY_PATH).map(OsStringExt::into_vec);
    image
        .environment
        .extend(own.map(|path| [LIBRARY_PATH.as_bytes(), path.as_slice()].join(&b'=')));
}

/// Returns the service's environment. The variables that woodward adds to each start were not
/// renamed, and take precedence.
pub(super) fn restored() -> Vec<CString> {
    let mut all = BTreeMap::new();
    let mut added = Vec::new();
    for (name, value) in env::vars_os().filter(|(name, _)| name != LIBRARY_PATH) {
        let (name, value) = (name.into_vec(), value.into_vec());
        match name.strip_prefix(PREFIX) {
            Some(own) => {
                all.insert(own.to_vec(), value);
            }
            None => added.push((name, value)),
        }
    }
    all.extend(added);

    all.into_iter()
        .filter_map(|(name, value)| CString::new([name, value].join(&b'=')).ok())
        .collect()
}
