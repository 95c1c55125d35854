//! Makes a tree run only once on a host, whether `woodward run`, the boot unit, installed units or
//! the generator's units start it.
//!
//! Each side first makes its start visible, and then looks for the other, so two starts never miss
//! each other.
//!
//! | | is visible through | gives way to |
//! |---|---|---|
//! | The unit of a tree | its start job, and then its [claim](woodward_runtime::systemd::claim) | a woodward or another unit that runs the tree |
//! | `woodward run` | the file `TREE.starting`, and then its daemon | a unit that runs the tree or has a start job |
//!
//! If both start at once, as at boot, the unit wins: it waits until `run` has decided.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_formats::units::Scope;
use woodward_host::os::{clock, procfs};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_runtime::systemd::claim;
use woodward_server::control::client::Client;
use woodward_server::control::places::Host;
use woodward_server::control::target;
use woodward_server::daemon::existing::{is_in_unit, keeper_of, own_unit, unit_of_process};

use super::installed::{Installed, runtime_directory};

/// How long a unit waits for a `woodward run` that is starting. It is well below systemd's start
/// timeout.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// The trees that have units on this host.
pub(crate) struct Claims(Vec<Installed>);

/// A woodward that runs a tree, or has left its services running.
struct Runner {
    /// The PID of the keeper, or of a service if there is no keeper.
    pid: i32,
    has_other_trees: bool,
}

impl Claims {
    pub(crate) fn read() -> Claims {
        Claims([Scope::User, Scope::System].into_iter().flat_map(Installed::all).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Claims the tree of `path` for `woodward run`. A copy that `is_deliberate`, because it has a
    /// socket of its own, only gets a warning.
    pub(crate) fn take(&self, path: &str, is_deliberate: bool) -> Result<(), Failure> {
        let tree = ChildPath::new(path).tree();
        let copies = || self.0.iter().filter(|units| units.tree == tree);

        // This may be the command of a supervised unit. That of a subtree runs under the claim of
        // its root.
        let own_pid = std::process::id().cast_signed();
        for units in copies() {
            match units.nodes.iter().find(|node| is_in_unit(own_pid, &node.unit)) {
                Some(node) if node.is_root() => {
                    return take_for_unit(units.scope, tree, &node.unit, true);
                }
                Some(_) => return Ok(()),
                None => {}
            }
        }

        for units in copies() {
            let announcement = announcement(units.scope, tree);
            if !is_deliberate && create_parent(&announcement) {
                // An ordinary user cannot write to the system's directory, and its units do not
                // look for users.
                let _ = fs::write(&announcement, own_pid.to_string());
            }
            if !units.is_running_or_queued() {
                continue;
            }

            // The instances of a template differ in a variable, and this run may have yet another
            // value.
            let unit = units.root_unit();
            if is_deliberate || units.unit_of(tree).is_none() {
                print_stderr(format_args!(
                    "warning: systemd already runs {tree} as {unit}; this is a second copy"
                ));
                continue;
            }

            let _ = fs::remove_file(announcement);
            return Err(claim::refusal(tree, unit, units.scope == Scope::User));
        }
        Ok(())
    }

    /// Like [`Claims::take`], for one of the trees in the `trees` directory. If systemd has started
    /// this woodward, the tree is also refused if one outside its unit runs it.
    pub(crate) fn take_installed(&self, tree: &str, host: &Host) -> Result<(), Failure> {
        self.take(tree, false)?;

        let Some(unit) = own_unit() else { return Ok(()) };
        match find_runner(tree, host, &|pid| is_in_unit(pid, &unit), false) {
            Some(runner) => Err(runner.refusal(tree)),
            None => Ok(()),
        }
    }
}

/// Claims a tree for its `unit`, which is starting. A unit that `is_supervised` takes over the
/// services that have lost their keeper.
pub(crate) fn take_for_unit(
    scope: Scope,
    tree: &str,
    unit: &str,
    is_supervised: bool,
) -> Result<(), Failure> {
    // The instances of a template are meant to run side by side.
    if unit.contains('@') {
        return Ok(());
    }

    wait_for_starting_run(scope, tree)?;
    check_for_units(scope, tree, is_supervised)?;

    let runtime = manager_runtime(scope);
    let path = claim::file(&runtime, tree);
    create_parent(&path);
    let lock = OpenOptions::new().append(true).create(true).open(&path);
    let lock = lock.and_then(|file| file.lock().map(|()| file));
    if let Some(other) = claim::holder(&runtime, tree).filter(|other| other != unit) {
        return Err(claim::refusal(tree, &other, scope == Scope::User));
    }

    // The start of a tree must not depend on space in `/run`.
    if let Err(error) = lock.and_then(|_locked| fs::write(&path, unit)) {
        print_stderr(format_args!("warning: cannot write {}: {error}", path.display()));
    }
    Ok(())
}

/// Fails if a woodward runs `tree` outside of the tree's units.
pub(crate) fn check_for_units(
    scope: Scope,
    tree: &str,
    is_supervised: bool,
) -> Result<(), Failure> {
    let is_own = |pid| {
        let copies = Installed::all(scope).into_iter().filter(|units| units.tree == tree);
        copies.flat_map(|units| units.nodes).any(|node| is_in_unit(pid, &node.unit))
    };

    match find_runner(tree, &target::host(), &is_own, !is_supervised) {
        Some(runner) => Err(runner.refusal(tree)),
        None => Ok(()),
    }
}

/// Removes the files of a tree whose units are gone.
pub(crate) fn forget(scope: Scope, tree: &str) {
    for file in [claim::file(&manager_runtime(scope), tree), announcement(scope, tree)] {
        // A tree that has never run has no such files.
        let _ = fs::remove_file(file);
    }
}

/// Returns a woodward of this user that runs `tree` or a part of it, unless one for which `is_own`
/// holds does too. With `counts_orphans`, services without a keeper count as well.
fn find_runner(
    tree: &str,
    host: &Host,
    is_own: &dyn Fn(i32) -> bool,
    counts_orphans: bool,
) -> Option<Runner> {
    let is_in_tree = |path: &String| ChildPath::new(path).tree() == tree;
    let mut runners = Vec::new();

    for (pid, trees) in daemons(host).into_iter().filter(|(_, trees)| trees.iter().any(is_in_tree))
    {
        runners.push(Runner { pid, has_other_trees: !trees.iter().all(is_in_tree) });
    }

    // A daemon that hangs or is being replaced does not answer, but its keeper knows the services.
    for run in host.runs_with_services(None).values() {
        let services = woodward_keeper::noted(run);
        let Some(service) = services.iter().find(|service| is_in_tree(&service.name)) else {
            continue;
        };

        let counts = counts_orphans || is_own(service.pid);
        let pid = match woodward_keeper::served(run) {
            Some(keeper) => keeper,
            None if counts => service.pid,
            None => continue,
        };
        let has_other_trees = !services.iter().all(|service| is_in_tree(&service.name));
        runners.push(Runner { pid, has_other_trees });
    }

    // A keeper that systemd restarts must get its services back, whatever else runs.
    if runners.iter().any(|runner| is_own(runner.pid)) { None } else { runners.into_iter().next() }
}

/// Returns the keeper's PID and the trees of each daemon of this user that answers.
fn daemons(host: &Host) -> Vec<(i32, Vec<String>)> {
    let clients =
        host.own_sockets().into_iter().filter_map(|socket| Client::find(Some(&socket), host).ok());
    let endpoints = clients.flat_map(|client| client.endpoints().to_vec());

    endpoints
        .map(|endpoint| (keeper_of(endpoint.daemon.pid.cast_signed()), endpoint.daemon.trees))
        .collect()
}

impl Runner {
    fn refusal(&self, tree: &str) -> Failure {
        let unit = unit_of_process(self.pid).map(|unit| format!(", in {unit}")).unwrap_or_default();
        let message =
            format!("cannot start {tree}: woodward already runs it (pid {}{unit})", self.pid);

        let stop = if self.has_other_trees { "apply --remove" } else { "shutdown" };
        Failure::new(Code::TryAgain, message).hint(format!(
            "stop that copy with woodward {stop} {tree}; if it starts at boot, also run woodward disable {tree}"
        ))
    }
}

/// Waits until a `woodward run` that has announced `tree` has given way, or has a daemon that can
/// be queried.
fn wait_for_starting_run(scope: Scope, tree: &str) -> Result<(), Failure> {
    let end = clock::now() + STARTUP_TIMEOUT;
    let is_run = |pid: &i32| procfs::of(*pid).arguments().get(1).is_some_and(|it| it == "run");

    loop {
        let announced =
            fs::read_to_string(announcement(scope, tree)).ok().and_then(|pid| pid.parse().ok());
        let Some(pid) = announced.filter(is_run) else { return Ok(()) };

        let has_decided = |(keeper, trees): &(i32, Vec<String>)| {
            *keeper == pid || trees.iter().any(|it| it == tree)
        };
        if daemons(&target::host()).iter().any(has_decided) {
            return Ok(());
        }
        if clock::now() >= end {
            return Err(Runner { pid, has_other_trees: false }.refusal(tree));
        }
        Client::pause(QUERY_INTERVAL);
    }
}

/// Returns the file with the PID of the last `woodward run` that was about to start `tree`.
fn announcement(scope: Scope, tree: &str) -> PathBuf {
    runtime_directory(scope).join(format!("{tree}.starting"))
}

fn manager_runtime(scope: Scope) -> PathBuf {
    runtime_directory(scope).parent().map(Path::to_owned).unwrap_or_default()
}

/// Creates the directory of `file`, and returns whether it exists.
fn create_parent(file: &Path) -> bool {
    file.parent().is_some_and(|parent| {
        woodward_model::util::atomic_file::create_public_directory(parent).is_ok()
    })
}
