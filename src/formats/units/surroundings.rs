//! Finds what differs for a service's process because systemd starts it, in any kind of units.
//!
//! These deviations are only reported. Installed trees have them, so they must neither change the
//! choice of `auto` nor fail the `--strict` that an installation has kept.

use std::collections::HashSet;

use woodward_model::plan::Plan;
use woodward_model::util::atomic_file::PRIVATE;

use super::occurrences::Occurrence;
use super::{Deviation, Options, Rendering, Scope, Section, Weight, manifest};

/// The deviations whose text already says which services they affect.
pub const SELF_CONTAINED: [&str; 2] =
    [Deviation::WorkingDirectory.name(), Deviation::NotInherited.name()];

/// Returns the deviations that `rendering` does not list itself.
pub fn find(plan: &Plan, options: &Options, rendering: &Rendering) -> Vec<Occurrence<'static>> {
    let mut found = Vec::new();
    let mut add = |deviation, weight, path: &str, text| {
        found.push(Occurrence { deviation, weight, path: path.to_owned(), text })
    };

    let text = match options.scope {
        Scope::System => "services without a `working_directory` run in /",
        Scope::User => "services without a `working_directory` run in ~",
    };
    let with_own_unit: HashSet<&str> = rendering
        .units
        .iter()
        .filter(|unit| unit.values(Section::Service, "WorkingDirectory").next().is_some())
        .map(|unit| unit.path.as_str())
        .collect();
    for worker in &plan.workers {
        let has_other_user =
            worker.identity.user.is_some() && with_own_unit.contains(&*worker.path);
        let runs_here =
            worker.external.is_none() && worker.container.is_none() && worker.unit.is_none();
        match &worker.working_directory {
            None if runs_here => {
                add(Deviation::WorkingDirectory, Weight::Notable, &worker.path, text)
            }
            Some(directory) if runs_here && directory.is_relative() => {
                let text = "a relative `working_directory` begins in /, or in ~ for a user";
                add(Deviation::WorkingDirectory, Weight::Notable, &worker.path, text);
            }
            Some(_) if worker.has_default_directory && has_other_user => {
                let text = "a service whose `user` cannot enter the directory of the tree file runs in / instead";
                add(Deviation::WorkingDirectory, Weight::Notable, &worker.path, text);
            }
            _ => {}
        }
    }

    let text = "the umask, limits and variables that the tree does not set, such as PATH and HOME, are systemd's and not your shell's";
    add(Deviation::NotInherited, Weight::Common, &plan.tree.id, text);
    if rendering.units.iter().any(|unit| unit.values(Section::Woodward, "Mode").next().is_none()) {
        let text = "WOODWARD_GENERATION is not set for a service that has its own unit";
        add(Deviation::NoGeneration, Weight::Common, &plan.tree.id, text);
    }

    let known =
        rendering.deviations.iter().filter(|found| found.deviation == Deviation::SecretInUnit);
    let mut with_secrets: HashSet<&str> = known.map(|found| found.path.as_str()).collect();
    for (unit, file) in rendering.units.iter().zip(manifest::files(plan, options, rendering)) {
        if file.mode == PRIVATE && with_secrets.insert(&unit.path) {
            let text = "the unit has a value that may be a secret, and every user can read it with systemctl show; pass it in an `environment_file` or in `credentials`";
            add(Deviation::SecretInUnit, Weight::Notable, &unit.path, text);
        }
        if unit.values(Section::Service, "RestrictAddressFamilies").next().is_some() {
            let text = "`harden` also forbids sockets other than Unix, IP and netlink (such as packet and CAN sockets), namespaces, real-time scheduling and setuid files, and hides other users' processes";
            add(Deviation::HardenExtras, Weight::Notable, &unit.path, text);
        }
    }
    found
}
