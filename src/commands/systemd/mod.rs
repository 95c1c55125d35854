//! Working with a live systemd: installing and packaging units, and the helper programs that units
//! run.
//!
//! [`woodward_formats::units`] only renders and parses unit files. The helper programs are hidden commands of
//! the woodward binary, so each defines its own arguments.

pub(crate) mod admission;
pub(crate) mod attend;
pub(crate) mod boot_unit;
pub(crate) mod claim;
pub(crate) mod credentials;
pub(crate) mod directories;
pub(crate) mod enablement;
pub(crate) mod environment;
pub(crate) mod exec;
pub(crate) mod generator;
pub(crate) mod installed;
pub(crate) mod log_file;
pub(crate) mod needrestart;
pub(crate) mod package;
pub(crate) mod pipe;
pub(crate) mod program;
pub(crate) mod ready;
pub(crate) mod root_environment;
pub(crate) mod search_path;
pub(crate) mod started;
pub(crate) mod systemctl;
pub(crate) mod unit_dir;

use std::path::PathBuf;

use woodward_formats::units::template::Misfit;
use woodward_formats::units::{Options, Rendering};
use woodward_model::plan::Plan;
use woodward_model::util::diagnostic::Diagnostic;

/// A tree together with the units rendered from it.
pub(crate) struct Rendered {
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
    pub admission: woodward_model::tree::Admission,
}

/// Returns the path of the running woodward binary.
pub(crate) fn this_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| PathBuf::from("/usr/bin/woodward"))
}
