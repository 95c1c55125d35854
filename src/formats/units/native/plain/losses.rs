//! Lists what plain units lose of a tree: what the table of keys says about the keys that are set,
//! and what follows from the tree's shape.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use woodward_engine::spec::{Exhausted, InitialStart, Restart, Worker};
use woodward_model::plan::{Plan, WorkerPlan};
use woodward_model::tree::ExportedKey;
use woodward_model::tree::keys::Plain;

use super::{checks, is_restarted, is_service, leaders, process, start_limit, steps};
use crate::units::native::layout::{Layout, NodeIndex, NodeKind};
use crate::units::native::{followers, gate, optional};
use crate::units::{Deviation, Options, Rendering, Section, Unit, Weight, service};

/// Something that the tree asks for, and that its plain units do not do.
#[derive(Debug, PartialEq)]
pub struct Loss {
    pub path: String,
    pub name: &'static str,
    pub text: String,
    pub fails_strict: bool,
    /// Whether only `--all-deviations` lists it.
    pub is_common: bool,
}

const IGNORED_KEY: &str = "ignored-key";

const fn as_in_native_units(deviation: Deviation) -> (&'static str, &'static str) {
    (deviation.name(), deviation.effect())
}

/// The names and texts of the losses that `--strict` refuses. A new row would fail the scripts that
/// pass today.
const STRICT: &[(&str, &str)] = &[
    (IGNORED_KEY, "the key that the report names has no effect"),
    ("no-escalation", "no failure escalates, and each unit counts only its own restarts"),
    (
        "no-limit",
        "a crash loop never fails the unit; only a service with its own `limit` without `retry_after` has a start limit, unless it restarts with another, is lazy or waits for a one-shot",
    ),
    ("no-waiting", "a service starts, and its crashes count, while a service in `after` is down"),
    (
        "log-file",
        "create the log file and its directory yourself, with the right owner and mode, and rotate it with copytruncate",
    ),
    (
        "file-wins",
        "systemd parses an environment file by its own rules, and lets it override `environment`",
    ),
    (
        "no-dev-stdout",
        "the service names /dev/stdout or /dev/stderr, which it cannot open under systemd",
    ),
    as_in_native_units(Deviation::LogRotation),
    as_in_native_units(Deviation::NoApplyFirst),
    as_in_native_units(Deviation::NoBeforeKill),
    as_in_native_units(Deviation::NoConsole),
    as_in_native_units(Deviation::TimerRules),
];

/// The losses that `--strict` allows, because they come with systemd or depend on the host and the
/// programs.
const NOTABLE: &[(&str, &str)] = &[
    (
        "start-limit",
        "a unit stays failed at its start limit, which also counts manual starts; use systemctl reset-failed",
    ),
    (
        "group-stops",
        "stopping a service also stops its restart group, until that service starts again",
    ),
    (
        "not-retried",
        "an init step, a one-shot without `restart` or a `temporary` service stays failed if an earlier one-shot fails at first; start the target again",
    ),
    (
        "not-run-again",
        "a one-shot that you start manually does not run again when its restart group restarts",
    ),
    as_in_native_units(Deviation::OptionalUnordered),
    (
        "socket-starts",
        "a connection starts a service that you have stopped, so stop its sockets too",
    ),
    (
        "follows-links",
        "systemd opens environment files, credentials and log files as root and follows links, so keep them in directories that only root can change",
    ),
    (
        "no-deadline",
        "a supervisor's `shutdown` is not enforced, so its children may take longer to stop",
    ),
    (
        "no-supervisor",
        "a supervisor has no unit, so its `initial_start`, `auto_shutdown`, `restart` and `backoff` have no effect",
    ),
    ("no-parking", "no supervisor is parked, and nothing pauses for `retry_after`"),
    (
        "backoff-rules",
        "every restart is delayed, without jitter; the delay grows only from systemd 254 on, and a stable run does not reset it",
    ),
    (
        "log-blocks",
        "whatever `log_overflow` says, a service waits while its output cannot be written",
    ),
    (
        "no-apply",
        "`files` and `before_apply` have no effect, so restart the services yourself after a deploy",
    ),
    (
        "leftovers-killed",
        "only the main process gets the stop signal, and the others are killed when it exits; behind a launcher such as npm, set `stop.kill = \"group\"`",
    ),
    (
        "signals-all",
        "all processes of a one-shot get the stop signal at once; to signal only the main process, set `stop.kill = \"mixed\"`",
    ),
];

/// The losses that are harmless, or that every tree has.
const COMMON: &[(&str, &str)] = &[
    (
        "systemd-defaults",
        "SIGPIPE is ignored, an OOM kill of any process stops its service, and the timeouts, task limit and log rate that the tree does not set are systemd's",
    ),
    ("fewer-alerts", "plain units send no alerts"),
    ("run-ends-early", "nothing waits for the rest of the process group of a job or one-shot"),
    (
        "failed-after-stop",
        "a service that exits with an error when it is stopped, such as 143, is marked as failed",
    ),
    (
        "slower-restart",
        "after a crash, a remaining process that ignores SIGTERM delays the restart by the stop timeout",
    ),
    (
        "hook-rules",
        "`after_stop` also runs after a failed check of a dependency, and `stop.command` also after a normal exit, but never while a one-shot runs",
    ),
];

/// Returns the names of the losses.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    STRICT.iter().chain(NOTABLE).chain(COMMON).map(|(name, _)| *name)
}

/// Returns one loss of each name, without a path.
pub fn all() -> impl Iterator<Item = Loss> {
    names().map(|name| Loss::named("", name))
}

impl Loss {
    fn named(path: &str, name: &'static str) -> Loss {
        let find =
            |list: &[(&str, &'static str)]| list.iter().find(|row| row.0 == name).map(|row| row.1);
        let allowed = find(NOTABLE).or(find(COMMON));
        let text = allowed.or(find(STRICT)).unwrap_or(name);

        Loss {
            path: path.to_owned(),
            name,
            text: text.to_owned(),
            fails_strict: allowed.is_none(),
            is_common: find(COMMON).is_some(),
        }
    }

    /// Returns how much attention the loss gets in a report.
    pub fn weight(&self) -> Weight {
        if self.is_common {
            Weight::Common
        } else if Deviation::named(self.name).is_some_and(|it| it.weight() == Weight::Major) {
            Weight::Major
        } else {
            Weight::Notable
        }
    }

    fn ignored(path: &str, what: &str) -> Loss {
        Loss { text: format!("{what} has no effect"), ..Loss::named(path, IGNORED_KEY) }
    }
}

/// Returns the losses in tree order. `keys` has the keys of each node.
pub(super) fn find(
    plan: &Plan,
    layout: &Layout<'_>,
    keys: &[Vec<ExportedKey>],
    rendering: &Rendering,
    options: &Options,
) -> Vec<Loss> {
    let rendered: HashSet<(&str, &str)> =
        rendering.deviations.iter().map(|found| (&*found.path, found.deviation.name())).collect();
    let mut found = Vec::from(
        ["systemd-defaults", "fewer-alerts", "failed-after-stop"]
            .map(|name| Loss::named(&plan.tree.id, name)),
    );
    let units: HashMap<&str, &Unit> =
        rendering.units.iter().map(|unit| (&*unit.name, unit)).collect();

    for (at, node) in layout.nodes.iter().enumerate() {
        let path = &*node.path;
        let mut own = Vec::new();
        for key in &keys[at] {
            let loss = match key.plain {
                Plain::Ignored => Loss::ignored(path, &format!("`{}`", key.name)),
                Plain::Differs(name) if !rendered.contains(&(path, name)) => {
                    Loss::named(path, name)
                }
                _ => continue,
            };
            // A default that is written out must not fail an export that succeeds without it.
            if !(key.is_default && loss.fails_strict) {
                own.push(loss);
            }
        }

        own.extend(of_values(layout, at));
        if let NodeKind::Worker(spec) | NodeKind::Template(spec) = node.kind
            && let Some(worker) = plan.workers.get(spec.key.0 as usize)
        {
            let rules = of_supervision(plan, layout, at, spec, &keys[at])
                .into_iter()
                .chain(of_process(worker, options));
            own.extend(
                rules.filter(|(_, applies)| *applies).map(|(name, _)| Loss::named(path, name)),
            );
            if !spec.is_external()
                && let Some(unit) = units.get(&*node.unit)
                && let Some(name) = of_stop(unit)
            {
                own.push(Loss::named(path, name));
            }

            let remains =
                |unit: &&Unit| unit.values(Section::Service, "RemainAfterExit").next().is_some();
            if spec.oneshot
                && !units.get(&*node.unit).is_some_and(remains)
                && !leaders(layout, at).is_empty()
            {
                own.push(Loss::named(path, "not-run-again"));
            }
        }

        let sets_backoff =
            keys[at].iter().any(|key| key.name.starts_with("backoff") && !key.is_default);
        let first = found.len();
        for mut loss in own {
            // Every service has a backoff by default.
            loss.is_common |= loss.name == "backoff-rules" && !sets_backoff;
            if !found[first..].contains(&loss) {
                found.push(loss);
            }
        }
    }
    found
}

/// Returns the loss in which processes of a unit get the stop signal.
fn of_stop(unit: &Unit) -> Option<&'static str> {
    match unit.values(Section::Service, "KillMode").next() {
        Some("mixed") => Some("leftovers-killed"),
        Some(_) => None,
        None if unit.lines.iter().any(process::stops_main_process) => Some("slower-restart"),
        None => Some("signals-all"),
    }
}

/// Returns what has no effect at a node, although other values of the same keys are rendered.
fn of_values(layout: &Layout<'_>, at: NodeIndex) -> Vec<Loss> {
    let node = &layout.nodes[at];
    let mut found = Vec::new();
    if followers::followed(layout, at).into_iter().any(|other| !is_service(layout, other)) {
        found.push(Loss::ignored(&node.path, "a supervisor in `restart_with`"));
    }

    if optional::loses_order(layout, at) {
        found.push(Loss::named(&node.path, Deviation::OptionalUnordered.name()));
    }

    let is_permanent = at == 0 || node.has_restart_type(Restart::Permanent);
    match node.kind {
        NodeKind::Supervisor(own) if own.initial_start == InitialStart::Fail || !is_permanent => {
            found.push(Loss::named(&node.path, "no-supervisor"));
        }
        NodeKind::Worker(worker) if worker.init => {
            found
                .push(Loss::ignored(&node.path, "the rule that a failed init step stops the tree"));
        }
        NodeKind::Worker(worker) if worker.runs_once() && !worker.ends.force.is_empty() => {
            found.push(Loss::ignored(&node.path, "`restart_force_exit_status` of a one-shot"));
        }
        _ => {}
    }
    found
}

/// Returns the losses in the starts and restarts of a service, each with whether it applies.
fn of_supervision(
    plan: &Plan,
    layout: &Layout<'_>,
    at: NodeIndex,
    spec: &Worker,
    keys: &[ExportedKey],
) -> Vec<(&'static str, bool)> {
    let node = &layout.nodes[at];
    let is_counted = is_restarted(node, keys) && !spec.is_external();
    let is_limited = start_limit(layout, at, keys).is_some();
    let is_alone = layout.nodes.len() == 2 && plan.tree.root.exhausted != Exhausted::Reboot;
    let parks = node.limit().is_some_and(|limit| limit.exhausted == Exhausted::Park);
    let has_after = steps(layout, at)
        .any(|step| layout.nodes[step].child.is_some_and(|it| !it.after.is_empty()));
    let has_restart_group = !node.is_job()
        && steps(layout, at)
            .flat_map(|step| layout.restarted_by(step))
            .any(|other| is_service(layout, other));

    vec![
        ("no-escalation", is_counted && !is_alone && !parks),
        ("no-limit", is_counted && !is_limited),
        ("no-parking", is_counted && node.limit().is_some_and(|it| it.retry_after.is_some())),
        ("start-limit", is_limited),
        ("group-stops", has_restart_group),
        ("no-waiting", has_after && !node.is_job()),
        (
            "not-retried",
            !is_restarted(node, keys) && !node.is_job() && !checks::required(layout, at).is_empty(),
        ),
        ("backoff-rules", is_counted && gate::backoff(node).is_some()),
    ]
}

/// Returns the losses in what a service runs, each with whether it applies.
fn of_process(worker: &WorkerPlan, options: &Options) -> Vec<(&'static str, bool)> {
    let has_log_file = !service::files_opened_by_systemd(worker).is_empty();
    let mut files = worker.environment_files.iter();

    vec![
        ("log-file", has_log_file),
        ("follows-links", has_log_file),
        ("file-wins", files.any(|file| file.there && !file.plain || !file.overridden.is_empty())),
        ("no-dev-stdout", matches!(service::with_pipes(worker, options), Cow::Owned(_))),
        ("socket-starts", !worker.listen.is_empty() && !worker.lazy),
        ("run-ends-early", worker.awaits_process_group()),
        ("hook-rules", !worker.after_stop.is_empty() || worker.stop.command.is_some()),
    ]
}
