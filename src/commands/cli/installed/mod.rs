//! Recognizes trees that are installed as systemd units, and divides the paths of a command between
//! those trees and the daemons.

mod redirect;

use std::path::Path;

use woodward_formats::units::Scope;
use woodward_host::record::format::is_within;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::systemd::properties::ActiveState;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::{self, Target};
use woodward_server::control::{offline, resolve};

use super::control::selection::{is_pattern, matching};
use crate::systemd::installed::Installed;
pub(super) use redirect::refuse_command;

/// The paths of a command, of which at least one is in an installed tree.
pub(super) struct Division {
    pub trees: Vec<Selected>,
    /// The arguments that are left for the daemons.
    pub rest: Vec<String>,
    /// The daemons, or why none can be reached.
    pub client: Result<Client, Failure>,
}

/// An installed tree and the full paths that are selected in it.
pub(super) struct Selected {
    pub units: Installed,
    pub tops: Vec<String>,
}

impl Selected {
    pub(super) fn contains(&self, path: &str) -> bool {
        self.tops.iter().any(|top| is_within(path, top))
    }

    /// Returns whether the tree was stopped or never started, as opposed to running or having
    /// failed.
    pub(super) fn is_stopped(&self) -> bool {
        let roots =
            self.tops.iter().filter_map(|top| self.units.unit_of(ChildPath::new(top).tree()));
        let states = self.units.manager().properties("ActiveState,Job", roots);
        states.is_ok_and(|all| {
            all.iter().all(|unit| unit.active_state() == ActiveState::Inactive && !unit.has_job())
        })
    }

    /// Returns the unit of a path, quoted for a shell.
    fn unit(&self, path: &str) -> String {
        quoted(self.units.unit_of(path).unwrap_or(self.units.root_unit()))
    }

    /// Returns the command line that applies `verb` to the units of `paths`.
    pub(super) fn systemctl<'p>(
        &self,
        verb: &str,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> String {
        let mut units: Vec<String> = paths.into_iter().map(|path| self.unit(path)).collect();
        units.dedup();
        format!("systemctl{} {verb} {}", self.units.manager().scope_flag(), units.join(" "))
    }

    /// Returns the command line that shows the journal of the units at and below `paths`.
    pub(super) fn journalctl<'p>(&self, paths: impl IntoIterator<Item = &'p str>) -> String {
        let units = paths.into_iter().flat_map(|path| self.units.units_below(path));
        let units: Vec<String> = units.map(quoted).collect();
        format!("journalctl{} -u {}", self.units.manager().scope_flag(), units.join(" -u "))
    }

    /// Returns the command line that starts the whole tree.
    pub(super) fn start_command(&self) -> String {
        self.systemctl("start", self.tops.iter().map(|top| ChildPath::new(top).tree()))
    }
}

impl Division {
    /// Returns `None` if the command concerns only daemons. A socket, a state directory or another
    /// host selects a daemon, and so does a path that a daemon knows.
    pub(super) fn of(
        asked: &[String],
        target: &Target,
        state: Option<&Path>,
    ) -> Result<Option<Self>, Failure> {
        if target.has_explicit_socket() || state.is_some() || target::redirection().is_some() {
            return Ok(None);
        }
        let installed = all_trees();
        if installed.is_empty() {
            return Ok(None);
        }

        let mut division =
            Division { trees: Vec::new(), rest: Vec::new(), client: target.client() };
        for units in installed {
            if !division
                .endpoints()
                .iter()
                .any(|endpoint| endpoint.daemon.trees.contains(&units.tree))
            {
                division.trees.push(Selected { units, tops: Vec::new() });
            }
        }

        if asked.is_empty() {
            division.select_everything();
        }
        for argument in asked {
            division.select(argument)?;
        }
        division.trees.retain(|tree| !tree.tops.is_empty());
        Ok(Some(division).filter(|division| !division.trees.is_empty()))
    }

    pub(super) fn endpoints(&self) -> &[Endpoint] {
        self.client.as_ref().map(Client::endpoints).unwrap_or_default()
    }

    /// Returns whether a path, as a daemon or a history has it, belongs to one of the installed
    /// trees.
    pub(super) fn covers(&self, path: &str) -> bool {
        self.trees.iter().any(|tree| is_within(path, &tree.units.tree))
    }

    /// Returns whether there may be a daemon that is not part of an installed tree.
    pub(super) fn has_other_daemons(&self) -> bool {
        let is_other =
            |endpoint: &Endpoint| !endpoint.daemon.trees.iter().any(|tree| self.covers(tree));
        match &self.client {
            Ok(client) => client.silent().is_some() || client.endpoints().iter().any(is_other),
            Err(failure) => failure.code != Code::NoDaemon,
        }
    }

    fn select_everything(&mut self) {
        // The system's units say nothing about the trees that an ordinary user runs.
        let has_own = self.has_other_daemons()
            || self.trees.iter().any(|tree| tree.units.scope == Scope::User);
        if has_own && !nix::unistd::geteuid().is_root() {
            self.trees.retain(|tree| tree.units.scope == Scope::User);
        }

        for tree in &mut self.trees {
            let roots = tree.units.nodes.iter().filter(|node| node.is_root());
            tree.tops = roots.map(|root| root.path.clone()).collect();
        }
    }

    fn select(&mut self, asked: &str) -> Result<(), Failure> {
        let paths =
            self.trees.iter().flat_map(|tree| &tree.units.nodes).map(|node| node.path.as_str());
        let mut found = if is_pattern(asked) {
            matching(asked, paths)?
        } else {
            resolve::candidates(asked, paths)
        };

        if found.is_empty() {
            self.refuse_unknown(asked)?;
        }

        let is_for_daemons = found.is_empty() || self.is_known_to_daemons(asked)?;
        if is_for_daemons && !is_pattern(asked) {
            found.clear();
        }
        if found.len() > 1 && !is_pattern(asked) {
            let message = format!("{asked} is ambiguous; it matches:{}", resolve::listed(&found));
            return Err(Failure::usage(message).hint("use a longer path"));
        }

        for path in found.into_iter().map(str::to_owned).collect::<Vec<_>>() {
            let tree = self.trees.iter_mut().find(|tree| tree.units.unit_of(&path).is_some());
            if let Some(tree) = tree.filter(|tree| !tree.contains(&path)) {
                tree.tops.retain(|top| !is_within(top, &path));
                tree.tops.push(path);
            }
        }

        if is_for_daemons {
            self.rest.push(asked.to_owned());
        }
        Ok(())
    }

    /// Fails for a path that exists nowhere on a host without daemons. The usual hint would suggest
    /// `run`.
    fn refuse_unknown(&self, asked: &str) -> Result<(), Failure> {
        let has_no_daemon =
            self.client.as_ref().is_err_and(|failure| failure.code == Code::NoDaemon);
        if !has_no_daemon {
            return Ok(());
        }

        let stored = offline::last_runs(None, false);
        let stored = stored.iter().flat_map(|last| &last.rows).map(|row| row.path.as_str());
        if !matching(asked, stored)?.is_empty() {
            return Ok(());
        }

        let nodes = self.trees.iter().flat_map(|tree| &tree.units.nodes);
        let hint = match resolve::nearest(asked, nodes.map(|node| node.path.as_str())) {
            Some(path) => format!("did you mean {path}?"),
            None => "list all paths with woodward status".to_owned(),
        };
        let message = format!(
            "cannot find {asked}: no installed unit has this path, and no daemon is running"
        );
        Err(Failure::new(Code::NoDaemon, message).hint(hint))
    }

    fn is_known_to_daemons(&self, asked: &str) -> Result<bool, Failure> {
        let Ok(client) = &self.client else { return Ok(false) };
        // The ID of a tree is a full path, which wins over the ending of another path.
        if self.trees.iter().any(|tree| tree.units.tree == asked) {
            return Ok(false);
        }

        for endpoint in client.endpoints() {
            let rows = client.status(endpoint, "")?.rows;
            let is_own =
                |path: &&str| endpoint.daemon.trees.iter().any(|tree| is_within(path, tree));
            if !matching(asked, rows.iter().map(|row| row.path.as_str()).filter(is_own))?.is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn all_trees() -> Vec<Installed> {
    [Scope::User, Scope::System].into_iter().flat_map(Installed::all).collect()
}

fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from)
}
