//! Checks the `restart_with` of each child against its `after` and its siblings.

use std::collections::{BTreeSet, HashSet};

use woodward_engine::spec::{Child, Restart};

use crate::plan::{ChildPath, WorkerPlan};
use crate::tree::expansion::expand::{PlannedChild, Reader};

/// Fills in `restart_with` in each child's specification, whose `after` must be complete.
/// `left_out` has the siblings that the tree does not include, which both keys may name.
pub(super) fn check(
    reader: &mut Reader,
    children: &mut [PlannedChild],
    left_out: &BTreeSet<String>,
) {
    let is_temporary = |child: &Child| child.restart == Restart::Temporary;
    let temporary = children.iter().filter(|planned| is_temporary(&planned.child));
    let temporary: HashSet<Box<str>> = temporary.map(|planned| planned.child.id.clone()).collect();

    for planned in children {
        let Some(&(_, first)) = planned.named.restart_with.first() else { continue };
        if planned.child.is_job() || is_temporary(&planned.child) {
            let (what, hint) = if planned.child.is_job() {
                ("a scheduled job, which runs only when it is due", "remove `restart_with`")
            } else {
                (
                    "a temporary child, which is never restarted",
                    "set restart = \"transient\", or remove `restart_with`",
                )
            };
            let message = format!("{}: `restart_with` does not apply to {what}", planned.path);
            reader.report().error(first, message).hint(hint);
            continue;
        }

        let written: HashSet<&str> =
            planned.named.after.iter().map(|(name, _)| name.as_str()).collect();
        let mut followed = HashSet::new();
        for (name, span) in
            planned.named.restart_with.iter().filter(|(name, _)| !left_out.contains(name))
        {
            if !written.contains(name.as_str()) {
                let message = format!(
                    "{} cannot restart with \"{name}\", which is not in its `after`",
                    planned.path
                );
                reader.report().error(*span, message).hint(format!("add \"{name}\" to `after`"));
            } else if temporary.contains(name.as_str()) {
                let message =
                    format!("{} cannot restart with \"{name}\", which is temporary", planned.path);
                reader
                    .report()
                    .error(*span, message)
                    .hint(format!("set restart = \"transient\" on \"{name}\""));
            } else {
                followed.insert(name.as_str());
            }
        }

        let ids =
            planned.child.after.iter().filter(|id| followed.contains(&***id)).cloned().collect();
        planned.child.set_restart_with(ids);
    }
}

/// Adds each `mount` child in a child's `after` to its `restart_with`, so that the child stops
/// before the disk does. `workers` ends with the services below the supervisor `parent`.
pub(super) fn follow_disks(workers: &[WorkerPlan], parent: &str, children: &mut [PlannedChild]) {
    let below =
        || workers.iter().rev().take_while(|worker| ChildPath::new(&worker.path).is_within(parent));
    let mounts: HashSet<&str> =
        below().filter(|it| it.mount.is_some()).map(|it| &*it.path).collect();
    if mounts.is_empty() {
        return;
    }

    let external: HashSet<&str> =
        below().filter(|it| it.external.is_some()).map(|it| &*it.path).collect();
    let can_restart = |it: &PlannedChild| {
        it.child.restart != Restart::Temporary
            && !it.child.is_job()
            && !external.contains(it.path.as_str())
    };
    let disks = children.iter().filter(|it| can_restart(it) && mounts.contains(it.path.as_str()));
    let disks: HashSet<Box<str>> = disks.map(|it| it.child.id.clone()).collect();

    for PlannedChild { child, .. } in children.iter_mut().filter(|it| can_restart(it)) {
        let followed = child
            .after
            .iter()
            .filter(|&id| disks.contains(id) || child.restart_with().contains(id));
        let ids = followed.cloned().collect();
        child.set_restart_with(ids);
    }
}
