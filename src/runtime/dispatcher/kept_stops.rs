//! Passes the stops of operators from a run that has given up to the next run.

use tokio::sync::oneshot;
use woodward_engine::effect::TreeEnd;
use woodward_engine::{Exit, Reason, Verb};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::ChildPath;

use super::Dispatcher;
use super::inbox::Input;
use super::trees::ShutdownState;
use crate::recovery::state_log::KeptStops;

fn is_failure(how: TreeEnd) -> bool {
    match how {
        TreeEnd::Stopped | TreeEnd::Shutdown => false,
        TreeEnd::Essential(exit) => !matches!(exit, Exit::Code(0) | Exit::Reason(Reason::Normal)),
        TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot => true,
    }
}

impl Dispatcher {
    /// Stores the stops that are in effect at the end of a run, if a tree has given up and no
    /// operator has asked for the shutdown.
    pub(super) fn keep_stops_for_next_run(&self) {
        let has_given_up = self.trees.shutdown == ShutdownState::NotRequested
            && self.trees.ends.iter().any(|(_, how)| is_failure(*how));
        let stops = if has_given_up { self.stops_of_operators() } else { KeptStops::new() };

        if let Err(error) = self.persistence.state_log.keep_stops(stops) {
            let text = format!("cannot keep stopped services down in the next run: {error}");
            self.record.note("", 0, EventKind::NotKept, text);
        }
    }

    fn stops_of_operators(&self) -> KeptStops {
        let mut paths: Vec<String> = Vec::new();
        for saved in self.engine.save().paths.into_iter().filter(|saved| saved.stopped) {
            let row = self.engine.find(&saved.path).and_then(|id| self.engine.row(id));
            // The next run has no instances, and starts no manual child anyway.
            if !saved.path.contains('#') && row.is_none_or(|row| !row.manual) {
                paths.push(saved.path);
            }
        }
        let stopped_trees = self.trees.ends.iter().filter(|(_, how)| *how == TreeEnd::Stopped);
        paths.extend(stopped_trees.map(|(tree, _)| tree.clone()));

        let plans = self.configuration.plans.load();
        let mut stops = KeptStops::new();
        for path in paths {
            // Pacemaker may run the tree elsewhere for weeks before it returns to this node.
            let can_move = plans.iter().any(|plan| {
                plan.id() == ChildPath::new(&path).tree() && plan.is_placed_by_pacemaker()
            });
            if !can_move && !self.saved.has_stop(&path) {
                let operator = self.annotations.get(&path).and_then(|it| it.operator.clone());
                stops.insert(path, operator);
            }
        }
        stops
    }

    /// Repeats the stops of the previous run, whose paths the engine has not started. This records
    /// them in the name of their operators.
    pub(super) fn repeat_stops(&self, stops: KeptStops) {
        for (path, operator) in stops {
            if self.engine.find(&path).is_some() {
                self.inbox.post(Input::Request {
                    path: path.into(),
                    verb: Verb::Stop { with_dependents: false },
                    who: operator.unwrap_or_default(),
                    answer: oneshot::channel().0,
                });
            }
        }
    }
}
