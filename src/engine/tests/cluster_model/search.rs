//! A breadth-first search over all states, which finds a shortest path to a violated invariant.

use crate::state::{Act, Budget, Seen, State, World};
use std::collections::HashMap;
use std::fmt::Write;

/// The result of a search.
pub struct Found {
    /// The number of distinct states.
    pub states: usize,
    /// The number of steps from the initial state to the deepest one.
    pub depth: usize,
    /// Whether the search stopped at the limit on states.
    pub cut_short: bool,
    /// The situations that occurred on some path.
    pub seen: Seen,
    /// The violated invariant and the path to it, if any.
    pub wrong: Option<String>,
}

/// Explores the reachable states, up to about `most` of them.
pub fn search(world: &World, budget: &Budget, most: usize) -> Found {
    let first = State::new(world, budget);
    let mut known: HashMap<u128, u32> = HashMap::new();
    let mut origins: Vec<(u32, Act)> = vec![(0, Act::Clock)];
    known.insert(first.key(), 0);
    let mut seen = Seen::default();
    let mut layer = vec![(0u32, first)];
    let mut depth = 0;
    while !layer.is_empty() && known.len() < most {
        let mut next = Vec::new();
        for (index, state) in layer {
            for act in state.acts() {
                let after = state.after(world, &act, &mut seen);
                if let Some(wrong) = &after.wrong {
                    let mut way = vec![act.clone()];
                    let mut at = index;
                    while at != 0 {
                        let (before, act) = origins[at as usize].clone();
                        way.push(act);
                        at = before;
                    }
                    way.reverse();
                    let wrong = Some(tell(world, budget, &way, wrong));
                    return Found { states: known.len(), depth: depth + 1, cut_short: false, seen, wrong };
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
    Found { states: known.len(), depth, cut_short: !layer.is_empty(), seen, wrong: None }
}

/// Formats a counterexample, with one line for each step.
fn tell(world: &World, budget: &Budget, way: &[Act], wrong: &str) -> String {
    let mut state = State::new(world, budget);
    let mut text = String::new();
    for act in way {
        let line = state.say(world, act);
        state = state.after(world, act, &mut Seen::default());
        writeln!(text, "  {:100}  {}", state.show(world), line).expect("a string takes everything");
    }
    format!("{wrong}, in {} steps:\n{text}", way.len())
}
