//! Checks the `optional_after` of a child against its `after` and its siblings.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use woodward_engine::spec::Order;

use super::rules::UnknownSibling;
use crate::tree::expansion::expand::{PlannedChild, Reader};

/// The children of one supervisor.
pub(super) struct Siblings<'a> {
    pub parent: &'a str,
    pub order: Order,
    pub ids: &'a Rc<BTreeSet<String>>,
    /// The children that the tree does not include. They may be named too.
    pub left_out: &'a BTreeSet<String>,
    pub jobs: &'a BTreeSet<Box<str>>,
}

/// Fills in `optional_after` in the specification of a child, whose `after` must be complete.
pub(super) fn check(reader: &mut Reader, planned: &mut PlannedChild, siblings: &Siblings<'_>) {
    let Some(&(_, first)) = planned.named.optional_after.first() else { return };
    if siblings.order == Order::Listed {
        reader
            .report()
            .error(first, format!("`optional_after` has no effect under order = \"listed\" in {}", siblings.parent))
            .hint("set order = \"dependencies\" on the supervisor, or remove `optional_after` to start in the listed order");
        return;
    }

    let path = &planned.path;
    let written: HashSet<&str> =
        planned.named.after.iter().map(|(name, _)| name.as_str()).collect();
    // An init step is in `after` without being written there.
    let mut listed: HashSet<&str> = planned.child.after.iter().map(|id| &**id).collect();
    let mut ids = Vec::new();
    for (name, span) in &planned.named.optional_after {
        if **name == *planned.child.id {
            reader.report().error(*span, format!("{path} lists itself in `optional_after`"));
        } else if written.contains(name.as_str()) {
            reader
                .report()
                .error(
                    *span,
                    format!("{path} lists \"{name}\" in both `after` and `optional_after`"),
                )
                .hint(format!(
                    "keep it in `after` if {path} needs it, and otherwise in `optional_after`"
                ));
        } else if siblings.jobs.contains(name.as_str()) {
            reader
                .report()
                .error(
                    *span,
                    format!("{path} cannot wait for \"{name}\", which is a scheduled job"),
                )
                .hint("remove the job from `optional_after`");
        } else if siblings.ids.contains(name) {
            if listed.insert(name.as_str()) {
                ids.push(name.as_str().into());
            }
        } else if !siblings.left_out.contains(name) {
            reader.unknown_siblings.push(UnknownSibling {
                path: path.clone(),
                key: "optional_after",
                name: name.clone(),
                span: *span,
                siblings: Rc::clone(siblings.ids),
            });
        }
    }
    planned.child.set_optional_after(ids);
}
