//! One unit whose main process is `woodward run`: of a whole tree, or of a subtree (`--at PATH`).
//!
//! | the run ends with | because | the unit of a tree | the unit of a subtree |
//! |---|---|---|---|
//! | 0 | it was stopped, or ended as planned (`auto_shutdown`, `essential`) | stays down | as its restart type says of a normal exit |
//! | 1 | it gave up | has failed and stays down; `exhausted = "reboot"`: reboots | as its restart type says of the end of a supervisor |
//! | 64, 77, 78 | wrong use, not permitted, a wrong tree file | has failed and stays down | the same |
//! | 75, 101, a signal, no sign of life | the keeper failed; services live on | is started again and goes on with them | the same, and its parent counts it |
//! | another | its essential child ended with that | has failed and stays down | never: such a subtree is not made alone |
//!
//! What a tree asks for is done by woodward for each service. The unit only restricts what no service below needs.

use std::path::Path;
use std::time::Duration;

use woodward_engine::spec::{Exhausted, Restart};

use super::service::NO_RATE_LIMIT;
use super::{Choice, Deviates, Deviation, Release};
use super::{Error, Mode, Options, Rendering, Scope, Section, Unit, escape, hardening, names};
use crate::plan::resources::LEAVES;
use crate::plan::{Plan, outline};

/// A keeper is silent for so long, and is replaced; and so long after its last deadline it is ended.
const TIMEOUT: Duration = Duration::from_secs(30);

/// As many statuses of services that end while no keeper watches are kept.
const STORE: &str = "4096";

/// The units of a tree: one.
pub fn render(plan: &Plan, options: &Options) -> Result<Rendering, Error> {
    Ok(whole(plan, options, "requested with --mode supervised"))
}

/// The one unit of a tree, with the reason for it.
pub(super) fn whole(plan: &Plan, options: &Options, reason: &str) -> Rendering {
    let path = plan.tree.id.to_string();
    let mut unit = Unit::new(format!("{}.service", names::stem(&options.prefix, &path)), path.clone());
    about(&mut unit, plan, options);
    if options.scope == Scope::System {
        let rule = "the services may need the network";
        unit.set(Section::Unit, "After", "network.target", "", rule);
    }
    let rule = "a killed keeper is always restarted, and its services keep running in the meantime";
    unit.set(Section::Unit, "StartLimitIntervalSec", "0", "", rule);
    let rule = "a killed or hung keeper is restarted; a tree that has exited stays down";
    unit.set(Section::Service, "Restart", "on-abnormal", "exhausted", rule);
    let rule = "this status means that the keeper failed, not the tree, so the keeper is restarted";
    unit.set(Section::Service, "RestartForceExitStatus", "75 101", "", rule);
    unit.set(
        Section::Service,
        "RestartSec",
        "0",
        "",
        "the services are unsupervised until the keeper is back",
    );
    let slice = format!("{}.slice", names::stem(&options.prefix, &path));
    unit.set(Section::Service, "Slice", slice, "", "each tree has its own slice");
    process(&mut unit, plan, None, true, options);
    let mut deviations = Vec::new();
    if plan.tree.root.exhausted == Exhausted::Reboot {
        reboots(&mut unit, options, &mut deviations);
    }
    let target = if options.scope == Scope::User { "default.target" } else { "multi-user.target" };
    unit.set(Section::Install, "WantedBy", target, "", "starts at boot");
    unit.set(
        Section::Woodward,
        "Mode",
        Mode::Supervised.name(),
        "",
        "the mode that was requested or that `auto` chose",
    );
    unit.set(
        Section::Woodward,
        "Reason",
        escape::text(reason),
        "",
        "the reason why plain units are not used",
    );
    let choices = vec![Choice { path, mode: Mode::Supervised, reason: reason.to_owned() }];
    Rendering { units: vec![unit], deviations, choices }
}

/// What people are told.
fn about(unit: &mut Unit, plan: &Plan, options: &Options) {
    let description =
        plan.supervisors.iter().find(|s| s.path == unit.path).and_then(|s| s.description.clone());
    let text = description.unwrap_or_else(|| format!("Supervision tree {}", unit.path));
    unit.set(
        Section::Unit,
        "Description",
        escape::text(&text),
        "description",
        "shown by systemctl status and in the journal",
    );
    let source = escape::specifiers(&options.source.display().to_string());
    unit.set(Section::Unit, "SourcePath", source, "", "systemctl status names the tree");
}

/// `exhausted = "reboot"`. Not by `FailureAction=`, which on some releases is taken before a keeper is started again.
fn reboots(unit: &mut Unit, options: &Options, deviations: &mut Vec<Deviates>) {
    if options.scope == Scope::User {
        let text = "`exhausted = \"reboot\"`: the tree stops, and the host keeps running".to_owned();
        deviations.push(Deviates { deviation: Deviation::UserManager, path: unit.path.clone(), text });
        return;
    }
    let script = "[ \"$EXIT_CODE $EXIT_STATUS\" != \"exited 1\" ] || exec systemctl --no-block reboot";
    let line = escape::command("", &["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()]);
    let rule = "reboots when the tree gives up, but not for an invalid tree file or a killed keeper";
    unit.set(Section::Service, "ExecStopPost", line, "exhausted", rule);
}

/// The unit of a subtree is restarted by its restart type, as a worker's: its ends are read so that they mean what the
/// end of the supervisor means.
pub(super) fn ends(unit: &mut Unit, restart: Restart) {
    let (prevent, rule) = match restart {
        Restart::Permanent | Restart::Temporary => {
            ("64 77 78", "a restart would not fix a usage error, a permission error or an invalid tree file")
        }
        Restart::Transient => (
            "1 64 77 78",
            "a supervisor that gives up exits with `shutdown`, which is a normal exit; a restart would not fix the other statuses",
        ),
    };
    unit.set(Section::Service, "RestartPreventExitStatus", prevent, "restart", rule);
}

/// The lines about the process. `plan`: what it hosts, already cut at `at`. `comes_back`: a keeper that dies is started
/// again, and its services wait for the next one.
pub(super) fn process(unit: &mut Unit, plan: &Plan, at: Option<&str>, comes_back: bool, options: &Options) {
    let set = |unit: &mut Unit, key, value: &str, tree_key, rule| {
        unit.set(Section::Service, key, value, tree_key, rule);
    };
    set(unit, "Type", "notify", "", "woodward notifies systemd when the tree is up");
    set(unit, "NotifyAccess", "exec", "", "services have their own notification socket");
    let run = line("run", at, true, options);
    set(unit, "ExecStart", &run, "id", "the main process is the keeper of the tree");
    for (name, value) in &options.environment {
        let value = escape::word(&format!("{name}={value}"));
        set(unit, "Environment", &value, "", "the tree was read with this variable");
    }
    set(unit, "ExecReload", "/bin/kill -HUP $MAINPID", "", "applies the tree file again");
    let sweep = line("sweep", at, false, options);
    set(unit, "ExecStopPost", &sweep, "", "kills leftover processes after a stop, but not after a failure");
    if comes_back {
        let rule = "systemd manages only the keeper; the keeper manages the services, which can outlive it";
        set(unit, "KillMode", "process", "", rule);
    } else {
        let rule = "the keeper is not restarted, so leftover processes would be unsupervised";
        set(unit, "KillMode", "mixed", "restart", rule);
    }
    set(unit, "Delegate", "yes", "", "each service gets its own cgroup below the unit's");
    if options.release >= Release(254) {
        let rule = "the keeper needs its own cgroup, because a cgroup that delegates limits cannot contain processes";
        set(unit, "DelegateSubgroup", LEAVES[1], "", rule);
    }
    set(unit, "OOMPolicy", "continue", "", "an OOM kill affects one service, which woodward restarts");
    set(unit, "TasksMax", "infinity", "tasks_max", "each service has its own limit");
    set(unit, "LogRateLimitIntervalSec", NO_RATE_LIMIT, "log_rate_limit", "each service has its own limit");
    set(
        unit,
        "FileDescriptorStoreMax",
        STORE,
        "",
        "preserves the exit statuses of services that exit while no keeper runs",
    );
    if options.release < Release(254) {
        let value = format!("FDSTORE={STORE}");
        set(unit, "Environment", &value, "", "only systemd 254 and later report this size themselves");
    }
    let patience = TIMEOUT.as_secs().to_string();
    set(unit, "WatchdogSec", &patience, "", "the keeper sends heartbeats as long as the daemon responds");
    let rule = "the keeper blocks all signals, so SIGABRT would have no effect";
    set(unit, "WatchdogSignal", "SIGKILL", "", rule);
    set(unit, "TimeoutStartSec", "infinity", "ready.within", "the tree has its own start timeouts");
    let (stop, rule) = match outline::longest_stop(plan) {
        Some(time) => (
            (time + TIMEOUT).as_secs().to_string(),
            "the longest stop that the tree allows, plus time for a hook; woodward extends it while stopping",
        ),
        None => ("infinity".to_owned(), "a child in the tree has no stop timeout"),
    };
    set(unit, "TimeoutStopSec", &stop, "shutdown", rule);
    hardening::lines(unit, plan, options);
}

/// `woodward VERB TREE`, with what says which tree it is.
fn line(verb: &str, at: Option<&str>, vars: bool, options: &Options) -> String {
    let text = |path: &Path| path.display().to_string();
    let mut words = vec![text(&options.program), verb.to_owned(), text(&options.source)];
    if let Some(at) = at {
        words.extend(["--at".to_owned(), at.to_owned()]);
    }
    // The name of the whole tree may be made of variables; that of a subtree is said.
    if vars || at.is_none() {
        for (name, value) in &options.vars {
            words.extend(["--var".to_owned(), format!("{name}={value}")]);
        }
    }
    escape::command("", &words)
}
