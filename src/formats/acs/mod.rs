//! Converts a deployment of the ALMA Common Software (ACS) into trees. The input is the files of
//! its configuration database, and the output is one tree file per host. This module does no I/O
//! and reads neither the clock nor the environment.
//!
//! ```text
//! bytes ─ text ─ xml ─ include ─┬─ read ────┬─ Deployment ─ placement ─ write ─ tree files
//!      (encoding)               └─ project ─┘  (model)    (hosts, ports)
//! ```
//!
//! Problems are reported with file, line and column, like the diagnostics of tree files. If there
//! is any error, no tree is produced.

mod existing;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod include;
pub(crate) mod model;
mod placement;
mod project;
mod read;
pub mod scripts;
mod summary;
mod text;
mod write;
mod xml;

use std::collections::BTreeMap;

use woodward_model::util::diagnostic::{Diagnostic, Report};
use woodward_model::util::sort::CollectMap;

pub use existing::{Hand, changes, hand};

use model::Deployment;

/// An input file and its contents.
#[derive(Clone, Debug)]
pub struct File {
    /// The path below `MACI`, with `/` as the separator.
    pub path: String,
    /// The file name to show in messages.
    pub shown: String,
    /// The contents of the file.
    pub bytes: Vec<u8>,
}

/// The files that an import reads.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// The XML files below `MACI`.
    pub records: Vec<File>,
    /// A project file of the ACS Command Center.
    pub project: Option<File>,
    /// A services definition file for the ACS services daemon.
    pub definition: Option<File>,
}

/// The options of an import.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The ACS instance number. The default comes from the project, then from the services
    /// definition, and is otherwise 0.
    pub instance: Option<u8>,
    /// The host of the manager and the ACS services. The default comes from the project, then from
    /// the services definition, and then from the manager's record if that lists exactly one
    /// services daemon.
    pub manager_host: Option<String>,
    /// Pairs of a container name and its host. A pair without a name applies to every container
    /// that has no other host.
    pub hosts: Vec<(Option<String>, String)>,
    /// Whether the other hosts follow the manager through etcd. Otherwise they probe its CORBA
    /// object.
    pub etcd: bool,
    /// The short name of the local host.
    pub here: String,
    /// The text of the existing tree files, by host. Their containers keep their ports.
    pub there: BTreeMap<String, String>,
}

/// The result of a successful import.
#[derive(Clone, Debug)]
pub struct Import {
    /// The text of the tree files, by host.
    pub trees: BTreeMap<String, String>,
    /// The warnings.
    pub said: Vec<Diagnostic>,
    /// A report of several lines for the user: what was read, and where each container was placed.
    pub summary: String,
}

/// Converts a deployment into tree files. On failure, returns all errors and warnings.
pub fn import(input: &Input, options: &Options) -> Result<Import, Vec<Diagnostic>> {
    let mut report = Report::default();
    let deployment = read_deployment(&mut report, input);
    // Placing a deployment that has errors would only report their consequences.
    if report.errors() > 0 {
        return Err(report.finish().1);
    }
    let placement = placement::place_containers(&mut report, &deployment, options);
    if report.errors() > 0 {
        return Err(report.finish().1);
    }

    // A tree that was imported before keeps its ID, under which its history and saved stops are
    // stored.
    let earlier = options.there.get(&placement.manager).and_then(|text| existing::tree_id(text));
    let id = earlier.unwrap_or_else(|| match placement.instance {
        0 => "acs".to_owned(),
        instance => format!("acs{instance}"),
    });
    let trees = placement
        .hosts
        .keys()
        .map(|host| (host.clone(), write::tree_file(&placement, &id, host)))
        .collect_map();
    let summary = summary::render(&deployment, &placement);
    Ok(Import { trees, said: report.finish().1, summary })
}

fn read_deployment(report: &mut Report, input: &Input) -> Deployment {
    let mut deployment = Deployment::default();
    read::read_database(report, input, &mut deployment);
    deployment.project =
        input.project.as_ref().and_then(|file| project::read_project(report, file));
    deployment.definition =
        input.definition.as_ref().and_then(|file| project::read_definition(report, file));
    for name in deployment.definition.iter().flat_map(|definition| definition.channels.clone()) {
        read::add_channel(&mut deployment.channels, &name);
    }
    deployment
}

#[cfg(test)]
mod tests;
