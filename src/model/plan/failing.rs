//! Predicts what happens to a tree when some of its services keep crashing, by running the real
//! engine with a virtual clock.
//!
//! The failing services exit as soon as they start, every time. All other services start and stop
//! instantly.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::forecast;
use woodward_engine::spec::{self, Children, Kind, Restart, Strategy};

use crate::util::sort::CollectMap;

/// The result of a prediction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The supervisors that gave up, by path, each with the time at which it first did.
    pub gave_up: BTreeMap<String, Duration>,
    /// The time at which the whole tree exited, if it did.
    pub tree_ended: Option<Duration>,
}

/// Predicts the outcome if the services at the `failing` paths keep crashing. Returns `None` if
/// that takes too many steps.
pub fn outcome(tree: &spec::Tree, failing: &[String]) -> Option<Outcome> {
    let forecast = forecast::of_failing_services(tree, failing)?;

    Some(Outcome {
        // The last entry for a key stays in the map.
        gave_up: forecast.gave_up.into_iter().rev().collect_map(),
        tree_ended: forecast.tree_end.map(|(_, after)| after),
    })
}

/// Returns the path of each `one_for_one` supervisor, with the services that share its restart
/// budget.
pub fn accounts(tree: &spec::Tree) -> Vec<(String, Vec<String>)> {
    fn walk(supervisor: &spec::Supervisor, path: &str, into: &mut Vec<(String, Vec<String>)>) {
        let Children::List(children) = &supervisor.children else { return };
        let shares = |child: &&spec::Child| {
            let own = matches!(&child.kind, Kind::Worker(worker) if worker.limit.is_none() && !worker.oneshot && !worker.manual);
            own && child.restart != Restart::Temporary
        };
        let paths = children.iter().filter(shares).map(|child| format!("{path}/{}", child.id));
        let paths: Vec<String> = paths.collect();
        if supervisor.strategy == Strategy::OneForOne && !paths.is_empty() {
            into.push((path.to_owned(), paths));
        }
        for child in children {
            if let Kind::Supervisor(inner) = &child.kind {
                walk(inner, &format!("{path}/{}", child.id), into);
            }
        }
    }
    let mut accounts = Vec::new();
    walk(&tree.root, &tree.id, &mut accounts);
    accounts
}
