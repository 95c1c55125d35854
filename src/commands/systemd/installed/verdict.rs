//! Feeds the shared judge with the records of an installed tree.

use std::borrow::Cow;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{Cause, ChildState, Moment};
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::verdict::{Awaited, Goal, Judge, Unmet, Verdict};
use woodward_server::control::client::Client;

use super::nodes::arguments;
use super::{Installed, Node, Role};
use crate::operations::wait::WaitMonitor;

/// The pause between two queries, because systemctl cannot announce changes.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the daemon of a supervised unit may be silent, for example while it is being replaced.
const MAX_SILENCE: Duration = Duration::from_secs(10);

impl Installed {
    /// Waits for the judge's final verdict.
    pub(crate) fn wait(
        &self,
        judge: &mut Judge,
        monitor: &WaitMonitor,
    ) -> Result<Result<(), Box<Unmet>>, Failure> {
        match self.wait_until(judge, monitor, None)? {
            Verdict::Failed(unmet) => Ok(Err(unmet)),
            Verdict::Met | Verdict::Pending { .. } => Ok(Ok(())),
        }
    }

    /// Like [`Installed::wait`], but returns a pending verdict once the time `end` has passed.
    pub(crate) fn wait_until(
        &self,
        judge: &mut Judge,
        monitor: &WaitMonitor,
        end: Option<Time>,
    ) -> Result<Verdict, Failure> {
        let mut answered = clock::now();
        loop {
            let now = Moment::now();
            match self.records() {
                Ok(mut records) => {
                    answered = clock::now();
                    self.excuse(&mut records, &mut judge.goal);

                    match judge.assess(records.into_iter().map(Cow::Owned), now) {
                        verdict if end.is_some_and(|end| now.monotonic >= end) => {
                            return Ok(verdict);
                        }
                        Verdict::Pending { awaited: Awaited::Request, .. } => {}
                        Verdict::Pending { awaited, .. } => {
                            monitor.waiting_for(awaited.to_string())
                        }
                        verdict => return Ok(verdict),
                    }
                }
                Err(failure)
                    if failure.code == Code::TryAgain && now.monotonic < answered + MAX_SILENCE => {
                }
                Err(failure) => return Err(failure),
            }
            Client::pause(QUERY_INTERVAL);
        }
    }

    /// Excuses the children that a start rightly leaves down: those with a saved stop, and
    /// supervisors that have finished their work. systemd shows the latter like supervisors
    /// that were stopped.
    fn excuse(&self, records: &mut [ChildState], goal: &mut Goal) {
        if goal.last_generation.is_none() {
            return;
        }

        let is_saved =
            |child: &&ChildState| matches!(child.cause(), Some(Cause::Stopped { saved: true, .. }));
        goal.affected
            .exempt
            .extend(records.iter().filter(is_saved).map(|child| child.path.clone()));

        let is_started =
            |node: &&Node| node.is_supervisor() && goal.affected.children.contains_key(&node.path);
        for node in self.nodes.iter().filter(is_started) {
            let is_below = |child: &ChildState| is_within(&child.path, &node.path);
            let is_over =
                records.iter().all(|child| !is_below(child) || child.state == State::Stopped);
            let was_skipped = records.iter().any(|child| {
                child.path == node.path && matches!(child.cause(), Some(Cause::StoppedWith { .. }))
            });

            if is_over && !was_skipped && self.can_finish(node) {
                for child in records.iter_mut().filter(|child| is_below(child)) {
                    child.state = State::Done;
                }
            }
        }
    }

    /// Returns whether the exit of a child can stop this supervisor.
    pub(crate) fn can_finish(&self, node: &Node) -> bool {
        let mut below =
            self.units_below(&node.path).into_iter().filter_map(|name| self.model.unit(name));
        node.role == Role::Supervised
            || below.any(|unit| arguments(unit, "ExecStopPost").iter().any(|word| word == "ended"))
    }

    /// Returns the command that helps with a failure.
    pub(crate) fn hint(&self, unmet: &Unmet) -> String {
        let path = &unmet.cause.path;
        if self.is_supervised(path) && self.nodes.iter().all(|node| node.path != *path) {
            return unmet.hint();
        }

        let scope = self.manager().scope_flag();
        let unit_of = |path: &str| self.unit_of(path).unwrap_or(self.root_unit());
        let start = |path: &str| format!("run systemctl{scope} start {}", unit_of(path));
        match unmet.cause.cause() {
            Some(Cause::StoppedWith { path }) => start(path),
            _ if unmet.cause.state == State::Stopped => start(path),
            _ => format!("find the cause with journalctl{scope} -u {}", unit_of(path)),
        }
    }
}
