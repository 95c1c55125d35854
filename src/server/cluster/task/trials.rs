//! Has the services of a group judged after an operator has started or moved it, and passes the
//! verdict to the engine, which returns a group that has failed.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;
use woodward_engine::cluster::register::{Phase, Why};
use woodward_engine::cluster::{Epoch, Event, Fact, Name};
use woodward_model::util::task::boxed;
use woodward_runtime::verdict::{self, Goal, Judge, Proof, Retries};

use super::Task;
use crate::cluster::conditions::trouble_in;
use crate::cluster::starts::{Start, Starts};

/// A tree that terminates has this long to report it, so that its own reason counts and not the
/// judge's.
const GRACE: Duration = Duration::from_millis(500);

pub(super) struct Trials {
    pub(super) starts: Starts,
    pub(super) verdicts: UnboundedReceiver<(Name, Start)>,
    sender: UnboundedSender<(Name, Start)>,
    judges: HashMap<Name, AbortHandle>,
    /// The groups that were not healthy when they last ran on another node.
    troubled: HashSet<Name>,
}

impl Trials {
    pub(super) fn new() -> Trials {
        let (sender, verdicts) = unbounded_channel();
        Trials {
            starts: Starts::default(),
            verdicts,
            sender,
            judges: HashMap::new(),
            troubled: HashSet::new(),
        }
    }

    fn forget(&mut self, group: &Name) {
        if let Some(judge) = self.judges.remove(group) {
            judge.abort();
        }
        self.starts.remove(group);
    }
}

impl Task {
    pub(in crate::cluster) fn starts(&self) -> Starts {
        self.trials.starts.clone()
    }

    pub(super) fn follow_start(&mut self, fact: &Fact) {
        match fact {
            // A group that is assigned again without having left keeps the stops of its operators.
            Fact::Given { group, from, to, why, .. } if from != to || *why == Why::First => {
                self.dispatcher.expect_arrival(group)
            }
            Fact::Starting { group, epoch } => self.cluster.begin_trial(group, *epoch),
            Fact::Active { group, epoch, .. } => self.judge_start(group, *epoch),
            Fact::Stopping { group, .. } | Fact::Down { group, .. } => self.trials.forget(group),
            Fact::TermOver { groups, .. } => {
                for group in groups {
                    self.trials.forget(group);
                }
            }
            _ => {}
        }
    }

    fn judge_start(&mut self, group: &Name, epoch: Epoch) {
        let view = self.view.load();
        let why = view.register.owner(group).map(|(_, owner)| &owner.why);
        if !matches!(why, Some(Why::Moved(_) | Why::Drained(_) | Why::Left | Why::First)) {
            return;
        }

        let pending = Start { epoch: epoch.0, is_pending: true, failure: None };
        self.trials.starts.set(group, pending.clone());

        let dispatcher = self.dispatcher.clone();
        let sender = self.trials.sender.clone();
        let tree = group.clone();
        let judge = self.jobs.spawn(boxed(async move {
            let goal = Goal::all_up(
                &tree,
                dispatcher.uptimes(Proof::Uptime, &tree),
                Retries::WithinLimits,
            );
            let goal = Goal { excuses_decisions: true, grace: GRACE, ..goal };
            let mut judge = Judge::new(goal, verdict::Phase::CarriedOut);
            let failure = dispatcher
                .await_verdict(&mut judge, &tree)
                .await
                .err()
                .map(|unmet| unmet.history());

            // Sending fails only if the task has exited.
            let _ = sender.send((tree, Start { is_pending: false, failure, ..pending }));
        }));
        self.trials.judges.insert(group.clone(), judge);
    }

    pub(super) fn handle_verdict(&mut self, (group, start): (Name, Start)) {
        if self.trials.starts.get(&group).is_none_or(|pending| pending.epoch != start.epoch) {
            return;
        }

        // A group that was no better on its previous node would otherwise make that node impossible
        // to drain.
        let result = match &start.failure {
            Some(why) if !self.trials.troubled.contains(&group) => Err(why.clone()),
            _ => Ok(()),
        };
        self.cluster.end_trial(&group, Epoch(start.epoch), result);
        self.trials.starts.set(&group, start);
        self.handle_event(Event::Tick);
    }

    /// Remembers which groups of other nodes are not healthy. Their notes are dropped when they
    /// stop.
    pub(super) fn note_troubled_groups(&mut self) {
        let view = self.view.load();

        for group in view.groups.iter().map(|group| &group.name) {
            let Some((epoch, owner)) = view.register.owner(group) else { continue };
            let is_active = view
                .register
                .state(group)
                .is_some_and(|it| it.epoch == epoch && it.phase == Phase::Active);
            if !is_active || owner.node.as_ref() == Some(&view.me) {
                continue;
            }

            if self.store.note(group).and_then(trouble_in).is_some() {
                self.trials.troubled.insert(group.clone());
            } else {
                self.trials.troubled.remove(group);
            }
        }
    }
}
