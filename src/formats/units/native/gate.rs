//! Admission: systemd performs the restarts, and asks woodward before each start.
//!
//! The `ExecCondition=` of every child runs `woodward units admit`, with the directory of its
//! supervisor's restart budget and the child's restart settings ([`Terms`]). The engine makes the
//! decisions (`woodward_engine::account`). As a result:
//!
//! * A crash and all the restarts that it causes are counted before anything starts.
//! * The restart that would exceed the limit does not happen.
//! * During a backoff the unit is *activating*, and its status shows the delay.
//!
//! systemd calls a start a success if it cannot execute `ExecCondition=`, for example for lack of
//! the service's user. So the unit of a service ignores the status of that command, and its first
//! `ExecStartPre=` *verifies* the admission. The admission itself cannot be in `ExecStartPre=`,
//! because systemd would run the service's hooks when a stop ends its wait.
//!
//! The restart budget is stored in the anchor's runtime directory, so each run of a supervisor
//! starts with an empty one. When a supervisor gives up, its anchor is killed by a signal and its
//! `ExecStopPost=` stops the remaining children. Its parent then restarts it and counts the
//! restart, or it stays failed.

use woodward_engine::account::Terms;
use woodward_engine::spec::{
    Backoff, Exhausted, InitialStart, Limit, Restart, Status, Strategy, Supervisor, Worker,
};

use super::layout::{Layout, Node, NodeIndex, NodeKind};
use super::waits::{self, Wait};
use super::{followers, restart_options};
use crate::units::{Options, Scope, Section, Unit, escape};

/// The signal that kills an anchor when its supervisor gives up. No other exit uses it.
pub const GAVE_UP: &str = "SIGUSR1";

/// The exit status with which the admission command skips a start, unless `--skip-status` gives
/// another.
const SKIP: u8 = 1;

/// The flag of a child whose restart can take long, and needs no ordering by systemd.
const BACKGROUND: &str = "--restart-in-background";
/// The flag of a service that starts on demand.
const LAZY: &str = "--lazy";
/// The flag of a child that only an operator starts.
const MANUAL: &str = "--manual";
/// The flag of a service whose manual start is on trial only until it is ready, as in OTP.
const UNTIL_READY: &str = "--trial-until-ready";

/// The flag of an admission whose exit status systemd ignores, and that of the command which
/// verifies it.
const VERIFIED: &str = "--verified-later";
pub const VERIFY: &str = "--verify";

/// The arguments of the admission command that follow the unit's name.
pub struct Admission {
    pub terms: Terms,
    pub waits: Vec<Wait>,
    /// The exit status that skips the start. systemd would start the service after any status that
    /// is in its `SuccessExitStatus=`.
    pub skip: u8,
    pub restarts_in_background: bool,
    pub is_verified_later: bool,
    pub is_lazy: bool,
    pub is_manual: bool,
    pub has_trial_until_ready: bool,
}

impl Admission {
    pub fn parse<'w>(words: impl Iterator<Item = &'w str>) -> Result<Admission, String> {
        let mut terms = Vec::new();
        let mut waits = Vec::new();
        let mut skip = SKIP;
        let (flags, words): (Vec<&str>, Vec<&str>) = words.partition(|word| {
            [followers::FLAG, BACKGROUND, LAZY, MANUAL, UNTIL_READY, VERIFIED].contains(word)
        });

        for word in words {
            let status = word.strip_prefix("--skip-status=").or_else(|| word.strip_prefix("skip="));
            match (Wait::parse(word), status.and_then(|status| status.parse().ok())) {
                (Some(wait), _) => waits.push(wait),
                (None, Some(status)) => skip = status,
                (None, None) => terms.push(word),
            }
        }

        Ok(Admission {
            terms: restart_options::parse(&terms)?,
            waits,
            skip,
            restarts_in_background: flags.contains(&BACKGROUND),
            is_verified_later: flags.contains(&VERIFIED),
            is_lazy: flags.contains(&LAZY),
            is_manual: flags.contains(&MANUAL),
            has_trial_until_ready: flags.contains(&UNTIL_READY),
        })
    }
}

/// Adds the admission check to a child's unit.
pub(crate) fn of_child(layout: &Layout<'_>, at: NodeIndex, options: &Options, unit: &mut Unit) {
    let Some((parent, supervisor)) = layout.supervisor_of(at) else { return };
    let above = &layout.nodes[parent];
    let rule = "the unit does not start while its supervisor is down, and logs the reason";
    unit.set(Section::Unit, "Requisite", above.unit.clone(), "", rule);
    let mut words = vec!["%n".to_owned()];
    words.extend(restart_options::format(&terms(layout, at, supervisor)));
    let waits = [waits::of_child(layout, at), waits::suspects(layout, at)].concat();
    words.extend(waits.iter().map(|wait| escape::word(&wait.to_string())));
    if restarts_in_background(layout, at) {
        words.push(BACKGROUND.to_owned());
    }
    if layout.nodes[at].lazy {
        words.push(LAZY.to_owned());
    }
    let is_instance = layout.is_template(at);
    if layout.nodes[at].is_manual() || is_instance {
        words.push(MANUAL.to_owned());
    }
    if !followers::followed(layout, at).is_empty() {
        words.push(followers::FLAG.to_owned());
    }
    if let NodeKind::Worker(worker) | NodeKind::Template(worker) = layout.nodes[at].kind {
        words.extend(skip_option(worker));
        if !supervisor.contains_failures || is_instance {
            words.push(UNTIL_READY.to_owned());
        }
    }

    let mut command = verb("admit", above, &words.join(" "), options);
    // Under `one_for_all`, each failed start restarts the earlier siblings. That can take so long
    // that the start limit is never reached.
    if layout.strategy(at).is_none() && supervisor.strategy != Strategy::OneForAll {
        command = format!("-{command} {VERIFIED}");
        let verify = verb("admit", above, &format!("%n {VERIFY}"), options);
        let rule = "the start fails unless the ExecCondition= command has run and allowed it";
        unit.set_first(Section::Service, "ExecStartPre", verify, "intensity", rule);
    }

    let rule = "enforces the supervisor's restart limit (intensity within period), and waits for the backoff and for siblings that have failed to start";
    unit.set(Section::Service, "ExecCondition", command, "intensity", rule);
    // The admission command uses sd_notify to extend the start timeout and set the status.
    if unit.values(Section::Service, "NotifyAccess").next().is_none() {
        let rule = "lets the ExecCondition= command tell systemd how long the start is delayed";
        unit.set(Section::Service, "NotifyAccess", "exec", "", rule);
    }
}

/// Returns whether a restart of the child must not hold up the units that are ordered after it. An
/// external child can be down for ever, and a service outside any restart group can be slow to
/// become ready.
fn restarts_in_background(layout: &Layout<'_>, at: NodeIndex) -> bool {
    let NodeKind::Worker(worker) = layout.nodes[at].kind else { return false };
    let is_alone = layout.also_restarts(at).is_empty() && layout.restarted_by(at).is_empty();
    let is_restarted = !layout.nodes[at].has_restart_type(Restart::Temporary);

    is_restarted && (worker.is_external() || is_alone && (worker.ready.probe || worker.oneshot))
}

/// Returns the option that selects another status for a skipped start, if the usual one counts as a
/// success.
pub(super) fn skip_option(worker: &Worker) -> Option<String> {
    let skip = (SKIP..u8::MAX)
        .find(|code| !worker.ends.success.contains(&Status::Code((*code).into())))?;

    (skip != SKIP).then(|| format!("--skip-status={skip}"))
}

/// Adds the lines that an anchor needs when its supervisor gives up.
pub(crate) fn of_anchor(
    node: &Node<'_>,
    supervisor: &Supervisor,
    options: &Options,
    unit: &mut Unit,
) {
    let mut words = Vec::new();
    if supervisor.strategy == Strategy::SimpleOneForOne {
        words.push("pool".to_owned());
    }
    let reboots = supervisor.exhausted == Exhausted::Reboot && options.scope == Scope::System;
    if reboots {
        words.push("reboot".to_owned());
    }
    if let Some(time) = supervisor.retry_after {
        words.push(format!("retry={}ms", time.as_millis()));
    }
    let command = verb("close", node, &words.join(" "), options);
    let rule = "when the supervisor gives up, its remaining children stop in reverse order";
    unit.set(Section::Service, "ExecStopPost", command, "exhausted", rule);
    unit.set(
        Section::Service,
        "TimeoutStopSec",
        "infinity",
        "",
        "the supervisor waits for its children, each of which has its own stop timeout",
    );
    if node.parent.is_none() {
        let command = verb("claim", node, &format!("%n {}", escape::word(&node.path)), options);
        let rule = "the tree does not start while woodward or another unit already runs it";
        unit.set(Section::Service, "ExecStartPre", command, "id", rule);
    }
    if node.parent.is_none() || supervisor.exhausted == Exhausted::Park {
        let rule = "a supervisor that gave up stays down until an operator starts it";
        unit.set(Section::Service, "RestartPreventExitStatus", GAVE_UP, "exhausted", rule);
    }
}

/// Formats the command line `woodward units COMMAND STATE WORDS`, where `STATE` is this
/// supervisor's state directory.
pub(crate) fn verb(verb: &str, supervisor: &Node<'_>, words: &str, options: &Options) -> String {
    let prefix = if options.scope == Scope::System { "+" } else { "" };
    let program = options.program.display().to_string();
    let command = escape::command(prefix, &[&*program, "units", verb]);
    format!("{command} {} {words}", supervisor.state_dir()).trim_end().to_owned()
}

fn terms(layout: &Layout<'_>, at: NodeIndex, supervisor: &Supervisor) -> Terms {
    let node = &layout.nodes[at];
    let counts = node.limit().is_none() && !node.has_restart_type(Restart::Temporary);
    let is_external = matches!(node.kind, NodeKind::Worker(worker) if worker.is_external());
    Terms {
        intensity: counts.then_some((supervisor.intensity, supervisor.period)),
        backoff: backoff(node).filter(|_| !layout.is_template(at)).cloned(),
        limit: node.limit().filter(|_| !is_external).cloned(),
        retries: matches!(node.kind, NodeKind::Supervisor(below) if below.initial_start == InitialStart::Retry),
    }
}

/// Returns a child's backoff, or `None` if it has no delay or is never restarted.
pub(crate) fn backoff<'p>(node: &Node<'p>) -> Option<&'p Backoff> {
    let child =
        node.child.filter(|child| child.restart != Restart::Temporary && !node.runs_once())?;
    child.backoff.as_ref().filter(|backoff| !backoff.first.min(backoff.max).is_zero())
}

/// The limit that stands for a one-shot whose failed run is not repeated. `Restart=no` would also
/// keep it from running with its restart group.
const NO_RETRY: Limit = Limit {
    intensity: 0,
    period: 1,
    exhausted: Exhausted::Park,
    retry_after: None,
    min_uptime: None,
};

impl Node<'_> {
    /// Returns whether this is a one-shot whose failed run is not repeated.
    pub fn runs_once(&self) -> bool {
        matches!(self.kind, NodeKind::Worker(it) | NodeKind::Template(it) if it.runs_once())
    }

    /// Returns the worker's own restart limit, if it has one.
    pub fn limit(&self) -> Option<&Limit> {
        match self.kind {
            // Parking a significant child makes its supervisor give up.
            _ if self.runs_once() && self.child.is_some_and(|child| child.significant) => {
                Some(&Limit { exhausted: Exhausted::Escalate, ..NO_RETRY })
            }
            _ if self.runs_once() => Some(&NO_RETRY),
            NodeKind::Worker(worker) | NodeKind::Template(worker) => worker.limit.as_ref(),
            NodeKind::Supervisor(_) => None,
        }
    }
}
