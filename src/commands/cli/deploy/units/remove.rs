//! `woodward units remove`: stops a tree and removes all its units.

use std::path::{Path, PathBuf};

use woodward_formats::units::{Scope, manifest, private_environment};
use woodward_model::tree;
use woodward_model::tree::syntax::head;
use woodward_model::util::report::{self, Code, Failure};

use super::change::Progress;
use crate::operations::wait::{Timeout, WaitMonitor};
use crate::systemd::installed::forget_units;
use crate::systemd::systemctl::slices_of;
use crate::systemd::systemctl::{Manager, unit_patterns};
use crate::systemd::unit_dir::{LOST_MANIFEST_HINT, UnitDir, check_ownership};
use crate::systemd::{claim, enablement};

/// Stop a tree and remove its units
///
/// If a unit was edited manually, nothing is stopped or removed unless you pass
/// --force. Drop-ins are kept.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree file, or the id of a tree
    #[arg(value_name = "TREE")]
    tree: PathBuf,
    /// Remove units of systemctl --user
    #[arg(long)]
    user_scope: bool,
    /// Remove the units below this root directory
    #[arg(long, value_name = "ROOT")]
    root: Option<PathBuf>,
    /// Also remove manually edited units
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Runs `woodward units remove`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let _wait = WaitMonitor::for_systemd("remove the units", &args.timeout);
    let scope = if args.user_scope { Scope::User } else { Scope::System };
    let manager = Manager::new(scope, args.root.as_deref());
    let dir = manager.unit_directory()?;
    let id = head::tree_id(&args.tree, &tree::Options::of_this_process())
        .unwrap_or_else(|| args.tree.to_string_lossy().into_owned());

    let mut place = UnitDir::open_read_only(&dir)?;
    if place.manifest().trees.contains_key(&id) {
        // Lock and reread the manifest, which another command may change while this one waits.
        place = UnitDir::open(&dir)?;
    }
    let Some(owned) = place.manifest().trees.get(&id).cloned() else {
        return Err(unknown_tree_error(&place, &id, &dir));
    };

    let steps = place.steps(&id, &[])?;
    check_ownership(&dir, &steps, args.force)?;
    place.check_writable()?;

    let mut names: Vec<&str> = owned.files.keys().map(String::as_str).collect();
    names.retain(|name| !private_environment::is_file(name));
    if manager.is_running() {
        let (there, gone): (Vec<&str>, Vec<&str>) =
            names.iter().copied().partition(|name| steps.iter().any(|step| step.name == *name));
        if !there.is_empty() {
            manager.systemctl(&["stop"], unit_patterns(&there).iter().map(String::as_str))?;
        }
        // A unit whose file is missing may still be running. If it is not, the stop fails, which is
        // harmless.
        for name in &unit_patterns(&gone) {
            let _ = manager.systemctl(&["stop"], [name.as_str()]);
        }
    }
    manager.disable(names.iter().copied().filter(|name| place.is_entry(name)))?;
    enablement::update(&manager, &place.texts(&id), &Default::default(), &dir);

    let texts: Vec<_> = names.iter().map(|name| place.read_text(name)).collect();
    let slices = slices_of(texts.iter().map(|text| &**text));
    let mut after = place.manifest().clone();
    after.trees.remove(&id);
    place.apply_steps(&id, after, &[], &steps, || Ok(()))?;
    // This removes only empty drop-in directories, so no operator's file is lost.
    for name in &names {
        let _ = std::fs::remove_dir(dir.join(format!("{name}.d")));
    }
    manager.daemon_reload()?;

    if manager.is_running() {
        Progress::load(scope, &id).discard();
        forget_units(scope, &names);
        claim::forget(scope, &id);
        for slice in &slices {
            if manager
                .systemctl(&["show", "--value", "--property=RequiredBy"], [slice.as_str()])?
                .is_empty()
            {
                manager.systemctl(&["stop"], [slice.as_str()])?;
            }
        }
    }

    let mut out = format!("{}: {} removed\n", dir.display(), steps.len());
    for name in names.iter().filter(|name| dir.join(format!("{name}.d")).is_dir()) {
        out += &format!("{}/{name}.d was kept: woodward does not remove drop-ins\n", dir.display());
    }
    report::print(&out);
    Ok(Code::Done)
}

fn unknown_tree_error(place: &UnitDir, id: &str, dir: &Path) -> Failure {
    let failure =
        Failure::usage(format!("cannot remove {id}: it has no units in {}", dir.display()));
    if let Some(unit) = place.find_unit_of_tree(id) {
        let hint = format!(
            "{unit} belongs to the tree, but {} does not list it; {LOST_MANIFEST_HINT}",
            manifest::FILE
        );
        return failure.hint(hint);
    }
    let trees: Vec<&str> = place.manifest().trees.keys().map(String::as_str).collect();
    if trees.is_empty() {
        failure
    } else {
        failure.hint(format!("installed trees: {}", trees.join(", ")))
    }
}
