//! Puts the engine's forecast for a crash loop into words.

use std::collections::HashSet;

use woodward_engine::effect::TreeEnd;
use woodward_engine::forecast::{Change, Escalation};
use woodward_model::plan::ChildPath;

use super::{Why, list_names};
use crate::record::format::{leaf, parent, span};

impl Why {
    /// Makes the `next` line say what further crashes lead to.
    pub fn mention_escalation(&mut self, escalation: &Escalation) {
        let Escalation { service, crashes, within, is_on_trial, .. } = escalation;
        let name = leaf(service);

        let trial = if *is_on_trial { "while it is on trial after its start: " } else { "" };
        let count = if *crashes == 1 { "1 crash".to_owned() } else { format!("{crashes} crashes") };
        let pace = match within {
            Some(time) => format!(" in the next {}", span(*time)),
            None if *crashes > 1 => " in quick succession".to_owned(),
            None => String::new(),
        };
        self.next = Some(format!(
            "{trial}after {count} of {name}{pace}, {}",
            consequences(escalation).join("; ")
        ));
    }
}

fn consequences(escalation: &Escalation) -> Vec<String> {
    let forecast = &escalation.forecast;
    let gave_up: Vec<&str> = forecast.gave_up.iter().map(|(path, _)| leaf(path)).collect();
    let mut clauses = Vec::new();
    if let Some((first, above)) = gave_up.split_first() {
        clauses.push(
            above.iter().fold(format!("{first} gives up"), |text, name| text + ", then " + name),
        );
    }

    if let Some((how, _)) = forecast.tree_end {
        let end = if how == TreeEnd::Failover { "fails over to another node" } else { "stops" };
        clauses.push(format!("the tree {end}"));
        return clauses;
    }

    let parked: Vec<&str> = forecast.parked.iter().map(|path| leaf(path)).collect();
    let stopped = forecast
        .services(Change::Stops)
        .filter(|path| !forecast.parked.iter().any(|it| it == path));
    let groups = [
        (parked, "is parked", "are parked"),
        (topmost(escalation, Change::Restarts), "restarts", "restart"),
        (stopped.map(leaf).collect(), "stays down", "stay down"),
        (topmost(escalation, Change::StaysUp), "stays up", "stay up"),
    ];
    for (names, singular, plural) in groups.into_iter().filter(|(names, ..)| !names.is_empty()) {
        clauses.push(format!(
            "{} {}",
            list_names(&names),
            if names.len() == 1 { singular } else { plural }
        ));
    }
    clauses
}

/// Names the children with this change. A supervisor stands for its subtree, so it
/// stays up only if everything in it does.
fn topmost(escalation: &Escalation, change: Change) -> Vec<&str> {
    let children = &escalation.forecast.children;
    let mut paths: HashSet<&str> =
        children.iter().filter(|it| it.change == change).map(|it| &*it.path).collect();
    if change == Change::StaysUp {
        let changed = children.iter().filter(|it| it.change != change).map(|it| &it.path);
        for above in
            changed.chain([&escalation.service]).flat_map(|path| ChildPath::new(path).ancestors())
        {
            paths.remove(above);
        }
    }

    let is_top = |path: &&str| {
        paths.contains(path) && parent(path).is_none_or(|above| !paths.contains(above))
    };
    children.iter().map(|it| &*it.path).filter(is_top).map(leaf).collect()
}
