//! Restarts: systemd does them, and asks before each start.
//!
//! `ExecCondition=` of every child is `woodward units admit`, told where the account of its supervisor lies and what the
//! tree says of its restarts ([`Terms`]). So a crash, with all that restarts because of it, is counted before anything
//! starts; the restart that is one too many is not carried out; and a back-off is a unit that is *activating*, which says
//! in its status how long. The decisions are the engine's (`woodward_engine::account`).
//!
//! The account lies in the runtime directory of the anchor and goes with it: a new incarnation begins with an empty one.
//! A supervisor that gives up ends by a signal: below a supervisor that restarts it, it is restarted and counted; else it
//! has failed. Before it is over its `ExecStopPost=` stops what is left below.

use woodward_engine::account::Terms;
use woodward_engine::spec::{Backoff, Exhausted, InitialStart, Limit, Restart, Strategy, Supervisor};

use super::layout::{At, Layout, Place, What};
use crate::units::{Options, Scope, Section, Unit, escape};

/// By this signal an anchor is told that its supervisor has given up: no other end is like it.
pub const GAVE_UP: &str = "SIGUSR1";

/// Says in the unit of a child who is asked before it starts.
pub fn of_child(layout: &Layout<'_>, at: At, options: &Options, unit: &mut Unit) {
    let Some((parent, supervisor)) = layout.above(at) else { return };
    let above = &layout.places[parent];
    let rule = "the unit does not start while its supervisor is down, and logs the reason";
    unit.set(Section::Unit, "Requisite", above.unit.clone(), "", rule);
    let terms = terms(layout, at, supervisor);
    let command = verb("admit", above, &format!("%n {terms}"), options);
    let rule = "enforces the supervisor's restart limit (intensity within period) and waits for the backoff";
    unit.set(Section::Service, "ExecCondition", command, "intensity", rule);
    if unit.values(Section::Service, "NotifyAccess").next().is_none() {
        let rule = "lets the start condition report how long the start is delayed and why it fails";
        unit.set(Section::Service, "NotifyAccess", "exec", "", rule);
    }
}

/// What an anchor does when its supervisor gives up.
pub fn of_anchor(place: &Place<'_>, supervisor: &Supervisor, options: &Options, unit: &mut Unit) {
    let mut words = Vec::new();
    words.extend((supervisor.strategy == Strategy::SimpleOneForOne).then(|| "pool".to_owned()));
    let reboots = supervisor.exhausted == Exhausted::Reboot && options.scope == Scope::System;
    words.extend(reboots.then(|| "reboot".to_owned()));
    words.extend(supervisor.retry_after.map(|time| format!("retry={}ms", time.as_millis())));
    let command = verb("close", place, &words.join(" "), options);
    let rule = "when the supervisor gives up, its remaining children stop in reverse order";
    unit.set(Section::Service, "ExecStopPost", command, "exhausted", rule);
    unit.set(Section::Service, "TimeoutStopSec", "infinity", "", "each child has its own timeout");
    if place.parent.is_none() || supervisor.exhausted == Exhausted::Park {
        let rule = "a supervisor that gave up stays down until an operator starts it";
        unit.set(Section::Service, "RestartPreventExitStatus", GAVE_UP, "exhausted", rule);
    }
}

/// `woodward units VERB STATE WORDS`: what it is asked holds for the account of this supervisor.
pub fn verb(verb: &str, supervisor: &Place<'_>, words: &str, options: &Options) -> String {
    let prefix = if options.scope == Scope::System { "+" } else { "" };
    let program = options.program.display().to_string();
    let command = escape::command(prefix, &[&*program, "units", verb]);
    format!("{command} {} {words}", supervisor.state()).trim_end().to_owned()
}

fn terms(layout: &Layout<'_>, at: At, supervisor: &Supervisor) -> Terms {
    let place = &layout.places[at];
    let counts = place.limit().is_none() && !place.is(Restart::Temporary);
    Terms {
        intensity: counts.then_some((supervisor.intensity, supervisor.period)),
        backoff: backoff(place).filter(|_| !layout.is_template(at)).cloned(),
        limit: place.limit().cloned(),
        retries: matches!(place.what, What::Supervisor(below) if below.initial_start == InitialStart::Retry),
    }
}

/// The delays of a child, if it has any.
pub fn backoff<'p>(place: &Place<'p>) -> Option<&'p Backoff> {
    let child = place.child.filter(|child| child.restart != Restart::Temporary)?;
    child.backoff.as_ref().filter(|backoff| !backoff.first.min(backoff.max).is_zero())
}

impl Place<'_> {
    /// Its own account of restarts.
    pub fn limit(&self) -> Option<&Limit> {
        match self.what {
            What::Worker(worker) | What::Template(worker) => worker.limit.as_ref(),
            What::Supervisor(_) => None,
        }
    }
}
