//! Decides when a silent node is reported as dead.
//!
//! A node without etcd sees no heartbeats at all, and an owner in failsafe mode sends none. Such a
//! silence is reported only if it outlasts the outage or leads to a takeover.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fact, Name};

/// The events that are withheld, by node, each with the last time at which an outage explained the
/// silence.
#[derive(Default)]
pub(super) struct Deaths(BTreeMap<Name, (Fact, Time)>);

impl Deaths {
    /// Returns the events to record for one event of the engine.
    pub(super) fn filter(
        &mut self,
        fact: Fact,
        now: Time,
        is_explained: impl Fn(&Name) -> bool,
    ) -> Vec<Fact> {
        match &fact {
            Fact::NodeDead { node, .. } if is_explained(node) => {
                self.0.insert(node.clone(), (fact.clone(), now));
                Vec::new()
            }
            Fact::NodeBack { node } if self.0.remove(node).is_some() => Vec::new(),
            Fact::Given { from: Some(node), why: Why::Dead { .. }, .. }
            | Fact::Fenced { node, .. } => {
                let death = self.0.remove(node).map(|(death, _)| death);
                death.into_iter().chain([fact]).collect()
            }
            Fact::StoreOlder { .. } => {
                self.0.clear();
                vec![fact]
            }
            _ => vec![fact],
        }
    }

    /// Returns the deaths of the nodes that are still silent `wait` after the outage.
    pub(super) fn take_due(
        &mut self,
        now: Time,
        wait: Duration,
        is_explained: impl Fn(&Name) -> bool,
    ) -> Vec<Fact> {
        let mut due = Vec::new();
        self.0.retain(|node, (death, explained)| {
            if is_explained(node) {
                *explained = now;
            }

            let is_due = *explained + wait <= now;
            if is_due {
                due.push(death.clone());
            }
            !is_due
        });

        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_during_an_outage_is_a_death_only_if_it_lasts() {
        let dead = |node: &str| Fact::NodeDead { node: node.into(), silent: 3000 };
        let wait = Duration::from_secs(3);
        let mut deaths = Deaths::default();

        assert_eq!(deaths.filter(dead("a"), Time(0), |_| false), [dead("a")]);
        assert!(deaths.filter(dead("b"), Time(0), |_| true).is_empty());
        assert!(deaths.filter(dead("c"), Time(0), |_| true).is_empty());
        assert!(deaths.take_due(Time(60_000), wait, |_| true).is_empty());

        assert!(
            deaths.filter(Fact::NodeBack { node: "b".into() }, Time(61_000), |_| false).is_empty()
        );
        assert_eq!(deaths.take_due(Time(63_000), wait, |_| false), [dead("c")]);
    }
}
