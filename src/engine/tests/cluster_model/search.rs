//! A breadth-first search over all states, which finds a shortest path to a violated invariant.

use crate::state::{Action, Budget, Coverage, State, World};
use std::collections::HashMap;
use std::fmt::Write;

/// The result of a search.
pub struct SearchResult {
    /// The number of distinct states.
    pub states: usize,
    /// The number of steps from the initial state to the deepest one.
    pub depth: usize,
    /// Whether the search stopped at the limit on states.
    pub cut_short: bool,
    /// The situations that occurred on some path.
    pub coverage: Coverage,
    /// The violated invariant and the path to it, if any.
    pub violation: Option<String>,
}

/// Explores the reachable states, up to about `most` of them.
pub fn search(world: &World, budget: &Budget, most: usize) -> SearchResult {
    let first = State::new(world, budget);
    let mut known: HashMap<u128, u32> = HashMap::new();
    let mut origins: Vec<(u32, Action)> = vec![(0, Action::AdvanceClock)];
    known.insert(first.key(), 0);
    let mut coverage = Coverage::default();
    let mut layer = vec![(0u32, first)];
    let mut depth = 0;

    while !layer.is_empty() && known.len() < most {
        let mut next = Vec::new();
        for (index, state) in layer {
            for act in state.enabled_actions() {
                let after = state.after(world, &act, &mut coverage);
                if let Some(wrong) = &after.violation {
                    let mut way = vec![act.clone()];
                    let mut at = index;
                    while at != 0 {
                        let (before, act) = origins[at as usize].clone();
                        way.push(act);
                        at = before;
                    }
                    way.reverse();
                    let violation = Some(format_counterexample(world, budget, &way, wrong));
                    return SearchResult {
                        states: known.len(),
                        depth: depth + 1,
                        cut_short: false,
                        coverage,
                        violation,
                    };
                }

                let number = origins.len() as u32;
                known.entry(after.key()).or_insert_with(|| {
                    origins.push((index, act));
                    next.push((number, after));
                    number
                });
            }
        }

        depth += 1;
        layer = next;
    }

    SearchResult {
        states: known.len(),
        depth,
        cut_short: !layer.is_empty(),
        coverage,
        violation: None,
    }
}

/// Formats a counterexample, with one line for each step.
fn format_counterexample(world: &World, budget: &Budget, way: &[Action], wrong: &str) -> String {
    let mut state = State::new(world, budget);
    let mut text = String::new();
    for act in way {
        let line = state.describe_action(world, act);
        state = state.after(world, act, &mut Coverage::default());
        writeln!(text, "  {:100}  {}", state.describe(world), line)
            .expect("a string takes everything");
    }
    format!("{wrong}, in {} steps:\n{text}", way.len())
}
