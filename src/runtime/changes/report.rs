//! Puts the outcomes of changes into words.

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::{EventData, Marks, Notice};
use woodward_model::util::report::{Code, Failure};

use super::Changes;
use super::machine::{Cause, Change, ChangeFault, Machine, Part, Revision, Role, Stage};
use super::store::digest_of;

/// The outcome of a change for one tree.
pub struct Outcome {
    pub tree: String,
    /// The revision that the change has created or joined.
    pub revision: Option<u64>,
    pub failure: Option<Failure>,
}

/// Returns the exit code of a command whose change has this fault.
pub(super) fn code_of(fault: &ChangeFault) -> Code {
    match fault {
        ChangeFault::Refused { code, .. } => {
            let known = [Code::Usage, Code::TryAgain, Code::Config];
            known.into_iter().find(|known| known.number() == *code).unwrap_or(Code::Failed)
        }
        ChangeFault::NotUp { .. } | ChangeFault::TreeDown(_) => Code::Failed,
        ChangeFault::TimedOut(_) | ChangeFault::Superseded | ChangeFault::Interrupted(_) => {
            Code::TryAgain
        }
    }
}

/// Describes a fault in words that stay true.
pub(super) fn describe(fault: &ChangeFault) -> &str {
    match fault {
        ChangeFault::Refused { error: text, .. }
        | ChangeFault::NotUp { history: text, .. }
        | ChangeFault::TreeDown(text)
        | ChangeFault::TimedOut(text)
        | ChangeFault::Interrupted(text) => text,
        ChangeFault::Superseded => "a later change superseded it",
    }
}

/// Returns the error for a change that did not take effect.
pub(super) fn refusal(fault: &ChangeFault) -> Failure {
    match fault {
        ChangeFault::Refused { error, .. } => Failure::new(code_of(fault), error),
        _ => Failure::new(
            code_of(fault),
            format!("cannot apply: {}, and nothing was changed", describe(fault)),
        ),
    }
}

/// Returns the error for a change that took effect and did not succeed.
fn failure(tree: &str, fault: &ChangeFault) -> Failure {
    let not_up = |why: &str| Failure::new(Code::Failed, format!("applied, but not up: {why}"));
    match fault {
        ChangeFault::NotUp { why, path, .. } => {
            not_up(why).hint(format!("find the cause with woodward why {path}"))
        }
        ChangeFault::TreeDown(why) => {
            not_up(why).hint(format!("start it with woodward start {tree}"))
        }
        _ => Failure::new(
            code_of(fault),
            format!("cannot finish applying {tree}: {}", describe(fault)),
        )
        .hint(format!("check the result with woodward revisions {tree}")),
    }
}

fn event(tree: &str, revision: &Revision, text: String) -> FactLine {
    let digest = digest_of(&revision.configuration.identity);
    let event = EventData::Revision {
        revision: Some(revision.number),
        state: Some(revision.stage),
        digest: Some(digest),
        notice: Notice::default(),
    };

    FactLine::new(clock::wall(), 0, tree, 0, event, text)
}

/// Returns the event that tells a client the number of its revision.
pub(super) fn followed(machine: &Machine, part: &Part) -> Option<FactLine> {
    let revision = machine.revision(&part.tree, part.revision()?)?;
    let text = match part.role {
        Role::Joins(number) => {
            format!("revision {number} of {} is the same, and is already under way", part.tree)
        }
        _ => format!("revision {} of {}", revision.number, part.tree),
    };
    Some(event(&part.tree, revision, text).with_part(Marks { followed: true, ..Marks::default() }))
}

/// Returns an event for each requested revision that has got its outcome in one step of the
/// machine.
pub(super) fn events(before: &Machine, after: &Machine) -> Vec<FactLine> {
    let mut events = Vec::new();
    for (tree, ledger) in &after.ledgers {
        for revision in ledger.revisions.iter().filter(|revision| !revision.is_under_way()) {
            let is_requested = !matches!(revision.configuration.cause, Cause::Run | Cause::Found);
            if is_requested
                && before.revision(tree, revision.number).is_some_and(Revision::is_under_way)
            {
                let outcome = match (&revision.fault, revision.stage) {
                    (None, _) => "is live".to_owned(),
                    (_, Stage::Superseded) => "was superseded".to_owned(),
                    (Some(fault), Stage::Refused) => format!("was refused: {}", describe(fault)),
                    (Some(fault), _) => format!("has failed: {}", describe(fault)),
                };
                events.push(event(
                    tree,
                    revision,
                    format!("revision {} {outcome}", revision.number),
                ));
            }
        }
    }
    events
}

impl Changes {
    /// Returns the outcome of one part of a change that has taken effect.
    pub(super) fn outcome(&self, change: &Change, part: &Part, machine: &Machine) -> Outcome {
        let tree = &part.tree;
        let revision = part.revision().and_then(|number| machine.revision(tree, number));
        let is_going_back = revision
            .is_some_and(|it| matches!(it.configuration.cause, Cause::Undo | Cause::Rollback));
        let can_go_back = machine.ledgers.get(tree).is_some_and(|ledger| ledger.has_way_back());

        let explain = |fault: ChangeFault| {
            let mut failure = failure(tree, &fault);
            match &part.reverted {
                Some(Ok(())) => {
                    if let ChangeFault::NotUp { history, path, .. } = &fault {
                        failure.message = format!("cannot apply: {history}");
                        failure.hint = Some(self.hint_after_rollback(path));
                    }
                    failure.message.push_str("; rolled back to the previous configuration");
                }
                Some(Err(ChangeFault::Superseded)) => {
                    failure.message.push_str("; a later change has replaced it")
                }
                Some(Err(also)) => failure
                    .message
                    .push_str(&format!("\nthe rollback failed too: {}", describe(also))),
                None if change.order.rollback => failure.message.push_str("; no rollback was done"),
                None if fault.is_revertible()
                    && revision.is_some()
                    && !is_going_back
                    && can_go_back =>
                {
                    let undo = format!(
                        "restore any code that was replaced and run woodward rollback {tree}, or fix the cause and apply again"
                    );
                    failure.hint = Some(undo);
                }
                None => {}
            }
            failure
        };

        let failure = part.verdict.clone().and_then(Result::err).map(explain);
        Outcome { tree: tree.clone(), revision: part.revision(), failure }
    }

    /// Returns a hint for examining the failure of `path`. After a rollback, `why` would only
    /// describe the restored configuration.
    fn hint_after_rollback(&self, path: &str) -> String {
        match self.runtime.states().row(path) {
            Some(_) => {
                format!("fix the cause and apply again; for more output, run woodward logs {path}")
            }
            None => format!(
                "the rollback removed {path}; to examine it, apply again without --rollback and run woodward why {path}"
            ),
        }
    }
}
