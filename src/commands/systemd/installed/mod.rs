//! A tree that is installed as systemd units. Its state is read from systemd into the records that
//! a daemon would publish, so that `status` and the shared verdict work on both.
//!
//! The tree's structure comes from the markers in its unit files, because units from a package or
//! from the generator have no manifest, and the tree file may have changed since.

pub(crate) mod exits;
mod jobs;
mod nodes;
mod quotes;
mod records;
pub(crate) mod server;
mod stopped;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use woodward_formats::units::forecast::Model;
use woodward_formats::units::{Scope, escape, manifest};
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::format::is_within;
use woodward_host::record::state::ChildState;
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::systemd::properties::UnitProperties;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target;
use woodward_server::daemon::existing::keeper_of;

use super::ready::health;
use super::search_path::unit_directories;
use super::systemctl::{Manager, unit_patterns};
pub(crate) use nodes::{Node, Role};

/// The texts of unit files, by name.
pub(crate) type UnitTexts = BTreeMap<String, String>;

/// The units of one tree.
pub(crate) struct Installed {
    /// The id of the tree.
    pub tree: String,
    /// The tree file that the units were generated from.
    pub source: PathBuf,
    pub scope: Scope,
    pub model: Model,
    /// The supervisors and services, each supervisor before its children.
    pub nodes: Vec<Node>,
}

impl Installed {
    /// Returns the trees that have units in systemd's search path, or nothing if systemd is not
    /// running.
    pub(crate) fn all(scope: Scope) -> Vec<Installed> {
        let manager = Manager::new(scope, None);
        if !manager.is_running() {
            return Vec::new();
        }

        let directories = unit_directories(scope, |name| std::env::var_os(name).map(PathBuf::from));
        let mut trees: BTreeMap<String, UnitTexts> = BTreeMap::new();
        for entry in directories.iter().flat_map(fs::read_dir).flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_unit =
                [".service", ".socket", ".timer", ".target"].iter().any(|end| name.ends_with(end));
            if !is_unit || !entry.file_type().is_ok_and(|kind| kind.is_file()) {
                continue;
            }

            let text = String::from_utf8(input::read(&entry.path()).unwrap_or_default())
                .unwrap_or_default();
            if let Some(tree) = manifest::tree_of(&text) {
                trees.entry(tree.to_owned()).or_default().entry(name).or_insert(text);
            }
        }

        let installed = trees.values().map(|texts| {
            Installed::new(scope, texts, &instances(&manager, texts.keys()).unwrap_or_default())
        });
        installed.filter(|tree| !tree.nodes.is_empty()).collect()
    }

    /// Describes the tree that has these files. `instances` are the loaded instances of its
    /// templates.
    pub(crate) fn new(scope: Scope, texts: &UnitTexts, instances: &BTreeSet<String>) -> Installed {
        let model =
            Model::of(texts.iter().map(|(name, text)| (name.as_str(), text.as_str())), instances);
        let nodes = nodes::of(&model);

        let tree =
            texts.values().find_map(|text| manifest::tree_of(text)).unwrap_or_default().to_owned();
        let root = nodes.first().and_then(|root| model.unit(&root.unit));
        let source = root.map(|root| root.text("Unit", "SourcePath", "")).unwrap_or_default();
        Installed { tree, source: source.into(), scope, model, nodes }
    }

    pub(crate) fn manager(&self) -> Manager {
        Manager::new(self.scope, None)
    }

    /// Returns the unit that starts and stops the whole tree.
    pub(crate) fn root_unit(&self) -> &str {
        self.nodes.first().map_or("", |root| &root.unit)
    }

    /// Returns the unit of the child at `path`, or the supervised unit that contains it.
    pub(crate) fn unit_of(&self, path: &str) -> Option<&str> {
        Some(&self.node_of(path)?.unit)
    }

    /// Returns whether a daemon runs the child at `path`.
    pub(crate) fn is_supervised(&self, path: &str) -> bool {
        self.node_of(path).is_some_and(|node| node.role == Role::Supervised)
    }

    fn node_of(&self, path: &str) -> Option<&Node> {
        let contains = |node: &&Node| {
            node.path == path || node.role == Role::Supervised && is_within(path, &node.path)
        };
        self.nodes.iter().find(contains)
    }

    /// Returns the service units at and below `path`, or the supervised unit that contains it.
    pub(crate) fn units_below(&self, path: &str) -> Vec<&str> {
        let own = self.unit_of(path);
        let below =
            self.nodes.iter().filter(|node| is_within(&node.path, path) || own == Some(&node.unit));
        below.map(|node| node.unit.as_str()).collect()
    }

    /// Returns whether the tree is up, starting or stopping.
    pub(crate) fn is_running(&self) -> bool {
        self.roots().iter().any(|root| !is_down(root))
    }

    /// Like [`Installed::is_running`], but a start that systemd has queued counts too.
    pub(crate) fn is_running_or_queued(&self) -> bool {
        self.roots().iter().any(|root| !is_down(root) || root.has_job())
    }

    fn roots(&self) -> Vec<UnitProperties> {
        let roots = self.nodes.iter().filter(|node| node.is_root()).map(|node| node.unit.as_str());
        self.manager().properties("ActiveState,Job", roots).unwrap_or_default()
    }

    /// Adds the conditions and the runbooks to the records of this tree.
    pub(crate) fn report(&self, records: Vec<ChildState>) -> Report {
        let mut report = Report::of(records, clock::wall());
        for node in &self.nodes {
            if let Some(link) = self.runbook(node) {
                report.externals.entry(node.path.clone()).or_default().runbook = Some(link);
            }
        }
        report
    }

    /// Returns the problems in a report of this tree, each with a command that works on units.
    pub(crate) fn problems(&self, report: &Report) -> ProblemList {
        let mut list = ProblemList::derive(report, clock::wall());
        for problem in list.problems.iter_mut().filter(|problem| !self.is_supervised(&problem.root))
        {
            let units: Vec<String> =
                self.units_below(&problem.root).into_iter().map(escape::shell).collect();
            problem.next_step =
                format!("journalctl{} -u {}", self.manager().scope_flag(), units.join(" -u "));
            problem.runbook = self.node_of(&problem.root).and_then(|node| self.runbook(node));

            let running =
                report.rows.iter().find(|row| row.path == problem.path && row.health.is_some());
            let since = running.and_then(|row| health::failing_since(row.status_text.as_deref()?));
            problem.since = since.unwrap_or(problem.since);
        }
        list
    }
}

fn is_down(unit: &UnitProperties) -> bool {
    unit.active_state().is_down()
}

/// Returns the loaded instances of the templates among `names`.
pub(crate) fn instances<'n>(
    manager: &Manager,
    names: impl Iterator<Item = &'n String>,
) -> Result<BTreeSet<String>, Failure> {
    let templates: Vec<&str> =
        names.map(String::as_str).filter(|name| name.contains("@.")).collect();
    if templates.is_empty() || !manager.is_running() {
        return Ok(BTreeSet::new());
    }

    let list = ["list-units", "--all", "--plain", "--full", "--no-legend", "--no-pager"];
    let listed = manager.systemctl(&list, unit_patterns(&templates).iter().map(String::as_str))?;
    Ok(listed
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect())
}

/// Clears the failures and the records of units whose files have been removed.
pub(crate) fn forget_units(scope: Scope, names: &[&str]) {
    let manager = Manager::new(scope, None);
    for (name, pattern) in names.iter().zip(unit_patterns(names)) {
        // A retry unit fails in the place of its service. The command fails for a unit that is not
        // loaded.
        let _ = manager.systemctl(&["reset-failed"], [&*format!("*.retry@{name}"), &*pattern]);
        super::admission::runs::forget(&runtime_directory(scope), name);
    }
}

/// Returns the directory that contains the state directories of the anchors.
pub(crate) fn runtime_directory(scope: Scope) -> PathBuf {
    let runtime = match std::env::var_os("XDG_RUNTIME_DIR") {
        Some(of_user) if scope == Scope::User => PathBuf::from(of_user),
        _ => PathBuf::from("/run"),
    };
    runtime.join("woodward-units")
}

/// Connects to the daemon of a supervised unit whose main process has the PID `keeper`.
pub(crate) fn daemon_of(unit: &str, keeper: &str) -> Result<(Client, Endpoint), Failure> {
    let silent = || {
        Failure::new(Code::TryAgain, format!("cannot query {unit}: its daemon does not answer"))
            .hint(format!("check it with systemctl status {unit}"))
    };

    let client = Client::find(None, &target::host()).map_err(|_| silent())?;
    let is_its =
        |endpoint: &&Endpoint| keeper_of(endpoint.daemon.pid.cast_signed()).to_string() == keeper;
    let endpoint = client.endpoints().iter().find(is_its).ok_or_else(silent)?.clone();
    Ok((client, endpoint))
}
