//! Working with a live systemd: installing and packaging units, and the helper programs that units
//! run.
//!
//! [`crate::units`] only renders and parses unit files. The helper programs are hidden commands of
//! the woodward binary, so each defines its own arguments.

pub mod admission;
pub mod attend;
pub(crate) mod boot_unit;
pub(crate) mod claim;
pub(crate) mod credentials;
pub mod directories;
pub(crate) mod enablement;
pub(crate) mod environment;
pub mod exec;
pub mod generator;
pub(crate) mod installed;
pub(crate) mod log_file;
pub(crate) mod needrestart;
pub mod package;
pub(crate) mod pipe;
pub(crate) mod program;
pub mod ready;
pub(crate) mod root_environment;
pub mod search_path;
pub(crate) mod started;
pub mod systemctl;
pub mod unit_dir;

use crate::plan::Plan;
use crate::units::template::Misfit;
use crate::units::{Options, Rendering};
use crate::util::diagnostic::Diagnostic;
use std::path::PathBuf;

/// A tree together with the units rendered from it.
pub struct Rendered {
    /// The plan read from the tree file.
    pub plan: Plan,
    /// The options that the tree was rendered with.
    pub options: Options,
    /// The generated units and their deviations.
    pub rendering: Rendering,
    /// With `--template`, the units that the template cannot express.
    pub misfits: Vec<Misfit>,
    /// Warnings about the tree. Warnings about this host are included only if the units are meant
    /// for it.
    pub warnings: Vec<Diagnostic>,
    /// The facts that decide whether the units may be installed.
    pub admission: crate::tree::Admission,
}

/// Returns the path of the running woodward binary.
pub fn this_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| PathBuf::from("/usr/bin/woodward"))
}
