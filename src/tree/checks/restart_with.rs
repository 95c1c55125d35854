//! Checks the `restart_with` of each child against its `after` and its siblings.

use std::collections::{BTreeSet, HashSet};

use woodward_engine::spec::{Child, Restart};

use crate::tree::expansion::expand::{PlannedChild, Reader};

/// Fills in `restart_with` in each child's specification, whose `after` must be complete. `left_out` has the
/// siblings that the tree does not include, which both keys may name.
pub(super) fn check(reader: &mut Reader, made: &mut [PlannedChild], left_out: &BTreeSet<String>) {
    let is_temporary = |child: &Child| child.restart == Restart::Temporary;
    let temporary = made.iter().filter(|made| is_temporary(&made.child));
    let temporary: HashSet<Box<str>> = temporary.map(|made| made.child.id.clone()).collect();

    for made in made {
        let Some(&(_, first)) = made.named.restart_with.first() else { continue };
        if made.child.is_job() || is_temporary(&made.child) {
            let (what, hint) = if made.child.is_job() {
                ("a scheduled job, which runs only when it is due", "remove `restart_with`")
            } else {
                (
                    "a temporary child, which is never restarted",
                    "set restart = \"transient\", or remove `restart_with`",
                )
            };
            let message = format!("{}: `restart_with` does not apply to {what}", made.path);
            reader.report().error(first, message).hint(hint);
            continue;
        }

        let written: HashSet<&str> = made.named.after.iter().map(|(name, _)| name.as_str()).collect();
        let mut followed = HashSet::new();
        for (name, span) in made.named.restart_with.iter().filter(|(name, _)| !left_out.contains(name)) {
            if !written.contains(name.as_str()) {
                let message =
                    format!("{} cannot restart with \"{name}\", which is not in its `after`", made.path);
                reader.report().error(*span, message).hint(format!("add \"{name}\" to `after`"));
            } else if temporary.contains(name.as_str()) {
                let message = format!("{} cannot restart with \"{name}\", which is temporary", made.path);
                reader
                    .report()
                    .error(*span, message)
                    .hint(format!("set restart = \"transient\" on \"{name}\""));
            } else {
                followed.insert(name.as_str());
            }
        }

        let ids = made.child.after.iter().filter(|id| followed.contains(&***id)).cloned().collect();
        made.child.set_restart_with(ids);
    }
}
