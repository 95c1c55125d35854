//! Supervised mode: one unit that runs `woodward run` for a whole tree, or for a subtree
//! (`--at PATH`).
//!
//! | exit | cause | unit of a tree | unit of a subtree |
//! |---|---|---|---|
//! | 0 | stopped, or finished (`auto_shutdown`, `essential`) | stays down | a normal exit under its restart type |
//! | 1 | gave up | fails; reboots with `exhausted = "reboot"` | a supervisor's exit under its restart type |
//! | 64, 77, 78 | usage, permission or tree file error | fails and stays down | fails and stays down |
//! | 75, 101, signal, watchdog | the keeper failed; services keep running | restarts and takes them over | the same; its parent counts the restart |
//! | other | the essential child's status | fails and stays down | cannot occur: the whole tree is supervised |
//!
//! woodward itself applies each service's settings. The unit only adds restrictions that all its
//! services already have.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use woodward_engine::spec::{Exhausted, Restart};
use woodward_model::plan::resources::LEAVES;
use woodward_model::plan::{Plan, outline};
use woodward_model::util::sort::CollectMap;

use super::read::Loaded;
use super::service::NO_RATE_LIMIT;
use super::{Choice, Deviates, Deviation, Release, boot_order};
use super::{Error, Mode, Options, Rendering, Scope, Section, Unit, escape, hardening, names};

/// The keeper's watchdog interval, and also the margin added to the tree's longest stop.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(30);

/// The size of the file descriptor store, which limits how many exit statuses are preserved while
/// no keeper runs.
const FD_STORE_SIZE: &str = "4096";

/// The key in `[X-Woodward]` that marks a unit with a migration.
const MIGRATION_KEY: &str = "ApplyFirst";

/// Makes the unit of a tree's root start after the network, and stop before it.
pub(super) fn order_after_network(unit: &mut Unit) {
    let rule = "a tree does not say which of its services need the network or its file systems";
    unit.set(Section::Unit, "Wants", "network-online.target", "", rule);
    unit.set(
        Section::Unit,
        "After",
        "network.target network-online.target remote-fs.target",
        "",
        rule,
    );
}

/// Renders a whole tree as one supervised unit.
pub(crate) fn render(plan: &Plan, options: &Options) -> Result<Rendering, Error> {
    Ok(render_whole_tree(plan, options, "requested with --mode supervised"))
}

/// Renders a whole tree as one supervised unit, recording `reason` as the cause.
pub(super) fn render_whole_tree(plan: &Plan, options: &Options, reason: &str) -> Rendering {
    let path = plan.tree.id.to_string();
    let mut unit =
        Unit::new(format!("{}.service", names::stem(&options.prefix, &path)), path.clone());
    add_description(&mut unit, plan, options);
    if options.scope == Scope::System {
        boot_order::add_to_service(&mut unit);
        order_after_network(&mut unit);
    }

    let rule = "a killed keeper is always restarted, and its services keep running in the meantime";
    unit.set(Section::Unit, "StartLimitIntervalSec", "0", "", rule);
    let rule = "a killed or hung keeper is restarted; a tree that has exited stays down";
    unit.set(Section::Service, "Restart", "on-abnormal", "exhausted", rule);
    let rule =
        "these statuses mean that the keeper process failed, not the tree, so it is restarted";
    unit.set(Section::Service, "RestartForceExitStatus", "75 101", "", rule);
    unit.set(
        Section::Service,
        "RestartSec",
        "0",
        "",
        "restart at once, because the services are unsupervised until the keeper is back",
    );

    let slice = format!("{}.slice", names::stem(&options.prefix, &path));
    unit.set(Section::Service, "Slice", slice, "", "each tree has its own slice");
    add_process_lines(&mut unit, plan, None, true, options);

    let mut deviations = Vec::new();
    if plan.tree.root.exhausted == Exhausted::Reboot {
        add_reboot(&mut unit, options, &mut deviations);
    }

    let target = if options.scope == Scope::User { "default.target" } else { "multi-user.target" };
    unit.set(
        Section::Install,
        "WantedBy",
        target,
        "",
        "if the unit is enabled, the tree starts at boot",
    );
    mark(&mut unit, reason, "the mode that was requested or that `auto` chose");
    adapt_to_release(&mut unit, options.release);

    let choices = vec![Choice { path, mode: Mode::Supervised, reason: reason.to_owned() }];
    Rendering { units: vec![unit], deviations, choices }
}

/// Records in a unit that it is supervised, and why. `mode_rule` explains how the mode was chosen.
pub(super) fn mark(unit: &mut Unit, reason: &str, mode_rule: &'static str) {
    unit.set(Section::Woodward, "Mode", Mode::Supervised.name(), "", mode_rule);
    let rule = "the reason why native units are not used";
    unit.set(Section::Woodward, "Reason", escape::text(reason), "", rule);
}

/// Leaves out the keys that an older release would warn about, and the command prefix that it would
/// reject.
fn adapt_to_release(unit: &mut Unit, release: Release) {
    if release >= Release::OLDEST {
        return;
    }

    unit.lines.retain(|line| line.section != Section::Service || release.knows(line.key));
    for line in unit.lines.iter_mut().filter(|line| line.key.starts_with("Exec")) {
        if let Some(literal) = line.value.strip_prefix(':') {
            line.value = literal.replace('$', "$$");
        }
    }
}

/// Adds `Description=` and `SourcePath=`.
fn add_description(unit: &mut Unit, plan: &Plan, options: &Options) {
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
    unit.set(
        Section::Unit,
        "SourcePath",
        source,
        "",
        "the tree file that the unit was generated from",
    );
}

/// Implements `exhausted = "reboot"`. `FailureAction=` is not used, because some releases trigger
/// it before restarting a failed keeper.
fn add_reboot(unit: &mut Unit, options: &Options, deviations: &mut Vec<Deviates>) {
    if options.scope == Scope::User {
        let text = "a user's systemd instance cannot reboot the host, so `exhausted = \"reboot\"` only stops the tree".to_owned();
        deviations.push(Deviates {
            deviation: Deviation::UserManager,
            path: unit.path.clone(),
            text,
        });
        return;
    }
    let script =
        "[ \"$EXIT_CODE $EXIT_STATUS\" != \"exited 1\" ] || exec systemctl --no-block reboot";
    let line = escape::command("", &["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()]);
    let rule =
        "reboots when the tree gives up, but not for an invalid tree file or a killed keeper";
    unit.set(Section::Service, "ExecStopPost", line, "exhausted", rule);
}

/// Maps the exit statuses of `woodward run` to a supervisor's exit reasons, for a subtree's unit
/// that is restarted like a worker.
pub(super) fn add_exit_statuses(unit: &mut Unit, restart: Restart) {
    let (prevent, rule) = match restart {
        Restart::Permanent | Restart::Temporary => (
            "64 77 78",
            "a restart would not fix a usage error, a permission error or an invalid tree file",
        ),
        Restart::Transient => (
            "1 64 77 78",
            "a transient supervisor is not restarted after it gives up (1), and a restart would not fix the other errors",
        ),
    };
    unit.set(Section::Service, "RestartPreventExitStatus", prevent, "restart", rule);
}

/// Adds the lines that run `woodward run`. `plan` is the hosted tree, already cut at `at`.
/// `comes_back` is true if a dead keeper is restarted, so that its services may keep running.
pub(super) fn add_process_lines(
    unit: &mut Unit,
    plan: &Plan,
    at: Option<&str>,
    comes_back: bool,
    options: &Options,
) {
    set(unit, "Type", "notify", "", "woodward notifies systemd when the tree is up");
    set(
        unit,
        "NotifyAccess",
        "exec",
        "",
        "only woodward may notify systemd; the services notify woodward instead",
    );

    let run = woodward_command("run", at, true, options);
    set(unit, "ExecStart", &run, "id", "the main process is the keeper of the tree");
    for (name, value) in &options.environment {
        let value = escape::word(&format!("{name}={value}"));
        set(unit, "Environment", &value, "", "the tree was read with this variable");
    }

    let apply = escape::command("", &[options.program.display().to_string(), "apply".to_owned()]);
    let rule = "applies the tree file again, and fails if the deploy fails";
    set(unit, "ExecReload", &format!("{apply} --keeper $MAINPID"), "", rule);
    let sweep = woodward_command("sweep", at, false, options);
    set(
        unit,
        "ExecStopPost",
        &sweep,
        "",
        "kills leftover processes after a stop, but not after a failure",
    );

    if comes_back {
        let rule = "systemd manages only the keeper; the keeper manages the services, which can outlive it";
        set(unit, "KillMode", "process", "", rule);
    } else {
        let rule = "the keeper is not restarted, so leftover processes would be unsupervised";
        set(unit, "KillMode", "mixed", "restart", rule);
    }

    add_delegation(unit, options);

    set(
        unit,
        "FileDescriptorStoreMax",
        FD_STORE_SIZE,
        "",
        "preserves the exit statuses of services that exit while no keeper runs",
    );
    if options.release < Release(254) {
        let value = format!("FDSTORE={FD_STORE_SIZE}");
        set(
            unit,
            "Environment",
            &value,
            "",
            "tells woodward the value of FileDescriptorStoreMax=, which systemd passes on only since 254",
        );
    }

    add_timeouts(unit, plan);

    hardening::add_lines(unit, plan, options);
    if plan.workers.iter().any(|worker| worker.apply_first) {
        let rule = "`units apply` runs the migration before it stops any unit";
        unit.set(Section::Woodward, MIGRATION_KEY, "yes", "apply_first", rule);
    }
}

/// Leaves the cgroups and the limits of the services to woodward.
fn add_delegation(unit: &mut Unit, options: &Options) {
    set(unit, "Delegate", "yes", "", "each service gets its own cgroup below the unit's");
    if options.release >= Release(254) {
        let rule = "the keeper needs its own cgroup, because a cgroup that delegates limits cannot contain processes";
        set(unit, "DelegateSubgroup", LEAVES[1], "", rule);
    }
    set(
        unit,
        "OOMPolicy",
        "continue",
        "",
        "an OOM kill affects one service, which woodward restarts",
    );
    set(
        unit,
        "TasksMax",
        "infinity",
        "tasks_max",
        "no limit for the whole unit, because woodward limits each service separately",
    );
    set(
        unit,
        "LogRateLimitIntervalSec",
        NO_RATE_LIMIT,
        "log_rate_limit",
        "no limit for the whole unit, because woodward limits each service separately",
    );
}

/// Adds the keeper's watchdog, and the timeouts for the start and the stop of the tree.
fn add_timeouts(unit: &mut Unit, plan: &Plan) {
    let watchdog = KEEPER_TIMEOUT.as_secs().to_string();
    set(
        unit,
        "WatchdogSec",
        &watchdog,
        "",
        "the keeper sends heartbeats as long as the daemon responds",
    );
    let rule = "the keeper blocks all signals, so SIGABRT would have no effect";
    set(unit, "WatchdogSignal", "SIGKILL", "", rule);

    set(unit, "TimeoutStartSec", "infinity", "ready.within", "the tree has its own start timeouts");
    let (stop, rule) = match outline::longest_stop(plan) {
        Some(time) => (
            (time + KEEPER_TIMEOUT).as_secs().to_string(),
            "the longest stop that the tree allows, plus time for a hook; woodward extends it while stopping",
        ),
        None => ("infinity".to_owned(), "a child in the tree has no stop timeout"),
    };
    set(unit, "TimeoutStopSec", &stop, "shutdown", rule);
}

/// Adds a line to the `[Service]` section.
fn set(
    unit: &mut Unit,
    key: &'static str,
    value: &str,
    tree_key: &'static str,
    rule: &'static str,
) {
    unit.set(Section::Service, key, value, tree_key, rule);
}

/// Returns whether a supervised unit has a one-shot with `apply_first`.
pub fn has_migration(unit: &Loaded) -> bool {
    unit.last("X-Woodward", MIGRATION_KEY).is_some()
}

/// The `woodward run` command of a supervised unit. Its specifiers are not expanded.
pub struct RunCommand {
    /// The program and its arguments, without the variables.
    pub words: Vec<String>,
    pub variables: BTreeMap<String, String>,
}

impl RunCommand {
    /// Reads the command of a unit, or returns `None` if it is not a supervised unit.
    pub fn of(unit: &Loaded) -> Option<RunCommand> {
        if unit.last("X-Woodward", "Mode")?.value != Mode::Supervised.name() {
            return None;
        }
        let (_, command) = unit.commands("Service", "ExecStart").into_iter().next()?;
        let dollar = if command.expands() { "$$" } else { "$" };
        let mut words: Vec<String> =
            command.argv.iter().map(|word| word.text.replace(dollar, "$")).collect();
        let variables =
            words.split_off(words.iter().position(|word| word == "--var").unwrap_or(words.len()));
        let pairs = variables.iter().filter_map(|word| word.split_once('='));
        Some(RunCommand {
            words,
            variables: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map(),
        })
    }

    /// Returns whether the running daemon can take the place of `new`. A revision can set a
    /// variable, but cannot remove one.
    pub(super) fn can_become(&self, new: &RunCommand) -> bool {
        self.words == new.words
            && self.variables.keys().all(|name| new.variables.contains_key(name))
    }
}

/// Formats the command line `woodward COMMAND TREE`, with the flags that identify the tree.
fn woodward_command(verb: &str, at: Option<&str>, vars: bool, options: &Options) -> String {
    let text = |path: &Path| path.display().to_string();
    let mut words = vec![text(&options.program), verb.to_owned(), text(&options.source)];
    if let Some(at) = at {
        words.extend(["--at".to_owned(), at.to_owned()]);
    }
    // A whole tree's id may depend on variables, whereas a subtree is identified by `--at`.
    if vars || at.is_none() {
        for (name, value) in &options.vars {
            words.extend(["--var".to_owned(), format!("{name}={value}")]);
        }
    }
    escape::command("", &words)
}
