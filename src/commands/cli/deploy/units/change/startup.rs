//! Builds the goals of a change, and reports the verdicts on them. systemctl cannot give one: a
//! service that crashes at once, or whose start is skipped, fails no job.

use std::process::Command;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::format::printable;
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_runtime::verdict::waiting::describe;
use woodward_runtime::verdict::{
    GRACE, Goal, Judge, Phase, Proof, Retries, Unmet, Uptimes, Verdict,
};

use super::{Change, Names};
use crate::operations::wait::WaitMonitor;
use crate::systemd::installed::{Node, Role};

/// The time that the admission command gets to park a service that has failed its trial.
const PARKING_TIME: Duration = Duration::from_millis(500);

impl Change<'_> {
    /// Waits until the dependencies of the running services that have to restart are up.
    pub(super) fn await_dependencies(&self, wait: &WaitMonitor) -> Result<(), Failure> {
        let launched = self.launched();
        let is_at_stake = |node: &&Node| {
            launched.contains(&node.unit) && self.state_before(&node.path) == Some(State::Up)
        };
        let at_stake: Vec<&Node> = self.new.nodes.iter().filter(is_at_stake).collect();

        let mut goal = Goal { retries: Retries::WithinLimits, grace: GRACE, ..Goal::default() };
        let mut dependent = None;
        for other in self.new.nodes.iter().filter(|node| !launched.contains(&node.unit)) {
            let Some(child) = self.before.get(&other.path) else { continue };
            if matches!(child.state, State::Up | State::Done) || child.is_temporary() {
                continue;
            }

            // An external child that is down has a start job, which delays every unit ordered after
            // it.
            let is_blocking = other.role == Role::External && child.state == State::Starting;
            let is_after = |node: &Node| {
                let after = self
                    .new
                    .model
                    .unit(&node.unit)
                    .map(|unit| unit.units("After"))
                    .unwrap_or_default();
                after.iter().any(|(earlier, ..)| *earlier == other.unit)
            };
            if let Some(node) = at_stake
                .iter()
                .find(|node| node.needs.contains(&other.unit) || is_blocking && is_after(node))
            {
                goal.affected.children.insert(other.path.clone(), None);
                dependent.get_or_insert(&node.path);
            }
        }
        let Some(dependent) = dependent else { return Ok(()) };

        let end = self.request.dependency_timeout.map(|timeout| clock::now() + timeout);
        match self.old.wait_until(&mut Judge::new(goal, Phase::CarriedOut), wait, end)? {
            Verdict::Met => Ok(()),
            Verdict::Pending { awaited, .. } => {
                let error = format!("cannot restart {dependent}: timed out waiting for {awaited}");
                Err(Failure::new(Code::TryAgain, error)
                    .hint("no service was stopped; try again when the dependency is up"))
            }
            Verdict::Failed(unmet) => {
                let error =
                    format!("cannot restart {dependent}: its dependency {}", unmet.describe(""));
                let scope = self.manager.scope_flag();
                let unit = self.old.unit_of(&unmet.cause.path).unwrap_or_default();
                let hint = format!(
                    "no service was stopped; run systemctl{scope} start {unit}, then try again"
                );
                Err(Failure::new(Code::Failed, error).hint(hint))
            }
        }
    }

    /// Waits for the verdict on the children of the `launched` units, and on those at the `awaited`
    /// paths.
    pub(super) fn confirm(
        &self,
        launched: &Names,
        awaited: &Names,
        proof: Proof,
        wait: &WaitMonitor,
    ) -> Result<(), Failure> {
        let mut goal = Goal {
            uptimes: Uptimes::new(proof, self.request.tree),
            last_generation: Some(0),
            grace: if self.has_trials() { PARKING_TIME } else { GRACE },
            ..Goal::default()
        };
        goal.affected.children.extend(awaited.iter().map(|path| (path.clone(), None)));

        for node in &self.new.nodes {
            let is_launched = launched.contains(&node.unit);
            if !is_launched
                && node.started_through.as_ref().is_none_or(|unit| !launched.contains(unit))
            {
                continue;
            }

            let is_replaced =
                is_launched && node.role == Role::Service && self.active.contains(&node.unit);
            let replaced =
                self.before.get(&node.path).filter(|child| is_replaced && child.state == State::Up);
            goal.affected
                .children
                .insert(node.path.clone(), replaced.map(|child| child.generation));
            if node.role == Role::Supervised {
                goal.affected.subtrees.insert(node.path.clone());
            }
        }
        if goal.affected.children.is_empty() {
            return Ok(());
        }

        let verdict = self.new.wait(&mut Judge::new(goal, Phase::CarriedOut), wait)?;
        wait.waiting_for("systemd");
        verdict.map_err(|unmet| self.failure(&unmet))
    }

    fn failure(&self, unmet: &Unmet) -> Failure {
        if let Some(unit) = self.new.unit_of(&unmet.cause.path)
            && unmet.cause.state != State::Stopped
        {
            self.print_journal(unit);
        }

        // The admission command may be about to park the service, so the message must not promise a
        // retry.
        let is_undecided = unmet.cause.state == State::Backoff;
        let reason = if is_undecided { unmet.history() } else { unmet.describe(&unmet.child.path) };

        let unit = self.new.unit_of(&unmet.child.path).unwrap_or(self.new.root_unit());
        let hint = self.new.hint(unmet);
        Failure::new(Code::Failed, format!("cannot start {unit}: {reason}")).hint(format!(
            "the new units are installed; {hint}, then try again or go back to the previous release"
        ))
    }

    /// Prints the end of a unit's journal, which is the only record of how a restarted process
    /// exited.
    #[allow(
        clippy::disallowed_methods,
        reason = "a foreground command runs this tool and waits for it"
    )]
    fn print_journal(&self, unit: &str) {
        // journald may not have read the last lines yet.
        let _ = Command::new("journalctl").arg("--sync").output();

        let mut command = Command::new("journalctl");
        command.args(self.manager.scope_flag().split_whitespace());
        // With `--since`, journalctl 252 would print the first lines instead of the last.
        command.args(["--quiet", "--no-pager", "--output=cat", "--lines=15", "--unit", unit]);

        let output = command.output().map(|output| output.stdout).unwrap_or_default();
        for line in String::from_utf8_lossy(&output).lines() {
            print_stderr(format_args!("  {}", printable(line)));
        }
    }

    /// Names the children that a successful change has left down.
    pub(super) fn warn_about_the_rest(&self) {
        let records = self.new.known_records().unwrap_or_default();
        let is_down = |state| matches!(state, State::Parked | State::Backoff | State::Waiting);

        for child in
            records.iter().filter(|child| is_down(child.state) || child.is_stopped_by_operator())
        {
            if child.path == self.new.tree && self.launched().is_empty() {
                let scope = self.manager.scope_flag();
                let unit = self.new.root_unit();
                print_stderr(format_args!(
                    "{} is not running; to start it, run systemctl{scope} start {unit}",
                    child.path
                ));
            } else if child.path != self.new.tree {
                print_stderr(format_args!("warning: {}", describe(child)));
            }
        }
    }
}
