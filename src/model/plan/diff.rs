//! Compares two plans of a child, and lists the tree file keys that differ and when each change
//! takes effect.
//!
//! The row of each key in `tree/keys` specifies when its change takes effect. Every key of a
//! supervisor takes effect at once.
//!
//! `apply` and `apply --dry-run` use the same comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_engine::spec;

use super::container::differ_in_limits;
use super::resources::{Home, LIMITS, Resources};
use super::{Check, Health, Identity, Plan, Sandbox, WorkerPlan};
use crate::tree::keys::{self, Apply};
use crate::util::sort::CollectMap;

/// A key whose value differs between two plans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The key in the tree file. A key inside a table is written with dots.
    pub key: String,
    /// When the change takes effect.
    pub effect: Effect,
}

/// When a change takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// Immediately, without a restart.
    Now,
    /// The next time the child starts.
    NextStart,
    /// Only after the child is restarted.
    Restart,
}

/// Returns the differences between two plans of a service.
pub fn worker(old: &WorkerPlan, new: &WorkerPlan) -> Vec<Change> {
    if old == new {
        return Vec::new();
    }

    // Every field is listed, so that the compiler reports a new one. The methods of `ChangeList`
    // compare the fields that depend on each other.
    let WorkerPlan {
        path: _,
        description,
        runbook,
        oneshot: _,
        apply_first: _,
        schedule: _,
        task: _,
        external: _,
        unit: _,
        container: _,
        command: _,
        command_on_restart: _,
        files,
        identity,
        working_directory,
        directories,
        stdin,
        console,
        environment: _,
        before_start,
        after_ready,
        after_stop,
        before_kill,
        busy,
        output: _,
        separate_errors: _,
        log_file: _,
        raw_output: _,
        error_output: _,
        credentials,
        log_rate_limit,
        log_waits: _,
        log_drops: _,
        supervisord,
        ready: _,
        listen,
        lazy,
        calm_ends,
        stop,
        stop_wait,
        health: _,
        probe_options: _,
        reload,
        resources: _,
        sandbox,
        secret_names: _,
        environment_files: _,
        environment_refusal,
        step_environment: _,
        passes: _,
        failsafe: _,
        mount: _,
        tree_has_mounts: _,
        has_default_directory: _,
        tree_directory: _,
        is_engine_ambiguous: _,
        bound,
    } = old;

    let mut keys = ChangeList::default();
    keys.program(&old.without_stop_signal_option(), &new.without_stop_signal_option());
    keys.compare_service_key(*files != new.files, "files");
    keys.identity(identity, &new.identity);
    keys.compare_service_key(*working_directory != new.working_directory, "working_directory");
    keys.compare_service_key(*directories != new.directories, "directories");
    keys.compare_service_key(*stdin != new.stdin, "stdin");
    keys.compare_service_key(console.is_some() != new.console.is_some(), "console");
    keys.compare_service_key(old.stop_input() != new.stop_input(), "stop.input");
    for name in differing_names(old, new) {
        keys.push(true, &format!("environment.{name}"), effect_of("environment"));
    }
    keys.compare_service_key(*environment_refusal != new.environment_refusal, "environment_file");

    keys.compare_service_key(*before_start != new.before_start, "before_start");
    keys.compare_service_key(*after_ready != new.after_ready, "after_ready");
    keys.compare_service_key(*after_stop != new.after_stop, "after_stop");
    keys.compare_service_key(*before_kill != new.before_kill, "before_kill");

    // A service gets `NOTIFY_SOCKET` when it starts.
    let notifies = |plan: &WorkerPlan| plan.busy.as_ref().is_some_and(|busy| busy.is_notified());
    if *busy != new.busy {
        let row = if notifies(old) == notifies(new) { "busy" } else { "busy.notify" };
        keys.push(true, "busy", effect_of(row));
    }

    keys.output(old, new);
    keys.compare_service_key(*credentials != new.credentials, "credentials");
    keys.compare_service_key(*log_rate_limit != new.log_rate_limit, "log_rate_limit");
    keys.compare_service_key(old.log_overflow() != new.log_overflow(), "log_overflow");
    keys.push(*supervisord != new.supervisord, "supervisord.conf", Effect::Restart);

    keys.compare_service_key(old.ready_probe() != new.ready_probe(), "ready");
    keys.push(*bound != new.bound, "failover.isolate", Effect::Restart);
    keys.compare_service_key(*listen != new.listen, "listen");
    keys.push(*lazy != new.lazy, "lazy", Effect::Restart);
    keys.push(*calm_ends != new.calm_ends && *lazy, "success_exit_status", Effect::Restart);

    keys.compare_service_key(stop.command != new.stop.command, "stop.command");
    keys.compare_service_key(*stop_wait != new.stop_wait, "stop.wait");
    keys.compare_service_key(stop.signal != new.stop.signal, "stop.signal");
    keys.compare_service_key(stop.kill != new.stop.kill, "stop.kill");

    keys.health(old, new);
    keys.compare_service_key(*reload != new.reload, "reload");
    keys.limits(old, new);
    keys.sandbox(sandbox, &new.sandbox);
    keys.compare_service_key(*description != new.description, "description");
    keys.compare_service_key(*runbook != new.runbook, "runbook");
    keys.0
}

/// Returns when a change of a service's key takes effect, according to its row.
fn effect_of(key: &str) -> Effect {
    let apply = keys::find_of_service(key).map(|found| found.meaning.apply);
    debug_assert!(apply.is_some(), "`{key}` has no row");
    match apply {
        Some(Apply::Now) => Effect::Now,
        Some(Apply::NextStart) => Effect::NextStart,
        Some(Apply::Restart | Apply::Limit | Apply::Children) | None => Effect::Restart,
    }
}

/// Returns when a change of resource limits takes effect. The limits of a cgroup can change at any
/// time, but the `setrlimit` substitutes for a missing controller are set when a process starts.
fn limit_change_effect(old: &Resources, new: &Resources) -> Effect {
    let held = |resources: &Resources| {
        resources.given().all(|limit| *limit.controller.home() != Home::Nowhere)
    };
    if held(old) && held(new) { Effect::Now } else { Effect::Restart }
}

/// Returns whether a process that was started with `old` can keep running under `new`, because no
/// change needs a restart.
pub fn is_same(old: &WorkerPlan, new: &WorkerPlan) -> bool {
    worker(old, new).iter().all(|change| change.effect != Effect::Restart)
}

/// Returns the names of the environment variables that differ. It never returns their values.
fn differing_names(old: &WorkerPlan, new: &WorkerPlan) -> Vec<String> {
    fn by_name(pairs: &[(String, String)]) -> BTreeMap<&str, &str> {
        pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect_map()
    }

    if Arc::ptr_eq(&old.environment, &new.environment) || old.environment == new.environment {
        return Vec::new();
    }
    let updated = old.environment_with_files_of(new);
    let (old, new) =
        (by_name(updated.as_ref().unwrap_or(&old.environment)), by_name(&new.environment));
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    names.into_iter().filter(|name| old.get(name) != new.get(name)).map(str::to_owned).collect()
}

/// Returns the differences in the keys that control how a child is supervised, apart from its
/// position among its siblings.
pub fn child(old: &spec::Child, new: &spec::Child) -> Vec<Change> {
    let spec::Child { id: _, restart, significant, shutdown, after, backoff, kind } = old;
    let mut keys = ChangeList::default();
    keys.compare_service_key(*restart != new.restart, "restart");
    keys.compare_service_key(*significant != new.significant, "significant");
    let is_shutdown_same =
        *shutdown == new.shutdown && old.counted_shutdown() == new.counted_shutdown();
    keys.compare_service_key(!is_shutdown_same, "shutdown");
    keys.compare_service_key(*after != new.after, "after");
    keys.compare_service_key(old.optional_after() != new.optional_after(), "optional_after");
    keys.compare_service_key(old.restart_with() != new.restart_with(), "restart_with");
    keys.compare_service_key(*backoff != new.backoff, "backoff");
    match (kind, &new.kind) {
        (spec::Kind::Worker(old), spec::Kind::Worker(new)) => keys.worker(old, new),
        (spec::Kind::Supervisor(old), spec::Kind::Supervisor(new)) => keys.supervisor(old, new),
        (spec::Kind::Worker(_), _) | (spec::Kind::Supervisor(_), _) => {
            keys.compare_service_key(true, "kind");
        }
    }
    keys.0
}

/// Returns the changed keys of the supervisor at `path` that the engine does not know.
pub fn non_engine_keys(old: &Plan, new: &Plan, path: &str) -> Vec<Change> {
    let description = |plan: &Plan| {
        plan.supervisors
            .iter()
            .find(|supervisor| supervisor.path == path)
            .map(|found| found.description.clone())
    };
    let mut keys = ChangeList::default();
    keys.compare_supervisor_key(
        description(old).zip(description(new)).is_some_and(|(old, new)| old != new),
        "description",
    );
    keys.compare_supervisor_key(
        *new.tree.id == *path && old.before_apply != new.before_apply,
        "before_apply",
    );
    keys.0
}

/// Returns the differences between the keys of two supervisors.
pub fn supervisor(old: &spec::Supervisor, new: &spec::Supervisor) -> Vec<Change> {
    let mut keys = ChangeList::default();
    keys.supervisor(old, new);
    keys.0
}

#[derive(Default)]
struct ChangeList(Vec<Change>);

impl ChangeList {
    fn push(&mut self, differs: bool, key: &str, effect: Effect) {
        if differs {
            self.0.push(Change { key: key.to_owned(), effect });
        }
    }

    /// Records a key of a supervisor.
    fn compare_supervisor_key(&mut self, differs: bool, key: &str) {
        self.push(differs, key, Effect::Now);
    }

    /// Records a key that has a row among the keys of a service.
    fn compare_service_key(&mut self, differs: bool, key: &str) {
        if differs {
            self.push(true, key, effect_of(key));
        }
    }

    /// Compares the destinations of standard output and standard error.
    fn output(&mut self, old: &WorkerPlan, new: &WorkerPlan) {
        let is_other_output = old.output != new.output
            || old.log_file != new.log_file
            || old.raw_output != new.raw_output;
        self.compare_service_key(is_other_output, "output");
        let is_other_stderr =
            old.separate_errors != new.separate_errors || old.error_output != new.error_output;
        self.compare_service_key(is_other_stderr, "stderr");
    }

    /// Compares the keys that define what runs.
    fn program(&mut self, old: &WorkerPlan, new: &WorkerPlan) {
        let is_other_kind = old.oneshot != new.oneshot
            || old.task != new.task
            || old.external.is_some() != new.external.is_some();
        self.compare_service_key(is_other_kind, "kind");
        if let (Some(old), Some(new)) = (&old.external, &new.external) {
            self.compare_service_key(old.provider != new.provider, "ready.service");
            self.compare_service_key(old.device != new.device, "ready.device");
            self.compare_service_key(old.lost_timeout != new.lost_timeout, "lost_timeout");
        }
        if old.schedule.is_some() == new.schedule.is_some() {
            self.compare_service_key(old.schedule != new.schedule, "schedule");
        } else {
            self.push(true, "schedule", Effect::Restart);
        }
        self.compare_service_key(old.unit != new.unit, "unit");
        self.compare_service_key(old.mount != new.mount, "mount");
        let has_command = old.unit.is_none()
            && old.mount.is_none()
            && old.external.is_none()
            && new.external.is_none();
        let key = if old.container.is_some() || new.container.is_some() {
            "container"
        } else {
            "command"
        };
        let differ = |old: &[String], new: &[String]| old != new && !differ_in_limits(old, new);
        let is_other_program = differ(&old.command, &new.command) || old.container != new.container;
        self.compare_service_key(is_other_program && has_command, key);
        let old_on_restart = old.command_on_restart.as_deref().unwrap_or_default();
        let new_on_restart = new.command_on_restart.as_deref().unwrap_or_default();
        self.compare_service_key(differ(old_on_restart, new_on_restart), "command_on_restart");
    }

    fn identity(&mut self, old: &Identity, new: &Identity) {
        let Identity {
            user,
            group,
            supplementary_groups,
            umask,
            nice,
            oom_score_adjust,
            limits,
            cpu_affinity,
            scheduling,
            skips_login: _,
            ignored_signals: _,
        } = old;
        self.compare_service_key(*user != new.user, "user");
        self.compare_service_key(*group != new.group, "group");
        self.compare_service_key(
            *supplementary_groups != new.supplementary_groups,
            "supplementary_groups",
        );
        self.compare_service_key(*umask != new.umask, "umask");
        self.compare_service_key(*nice != new.nice, "nice");
        self.compare_service_key(*oom_score_adjust != new.oom_score_adjust, "oom_score_adjust");
        self.compare_service_key(*limits != new.limits, "limits");
        self.compare_service_key(*cpu_affinity != new.cpu_affinity, "cpu_affinity");

        let values_by_key = |super::scheduling::Scheduling { cpu, io }| {
            [
                ("cpu_scheduling_policy", cpu.map(|cpu| cpu.policy)),
                (
                    "cpu_scheduling_priority",
                    cpu.map(|cpu| cpu.priority).filter(|priority| *priority > 0),
                ),
                ("cpu_scheduling_reset_on_fork", cpu.filter(|cpu| cpu.reset_on_fork).map(|_| 1)),
                ("io_scheduling_class", io.map(|io| io.class)),
                ("io_scheduling_priority", io.and_then(|io| io.priority)),
            ]
        };
        let old_values = values_by_key(*scheduling);
        let new_values = values_by_key(new.scheduling);
        for ((key, old), (_, new)) in old_values.into_iter().zip(new_values) {
            self.compare_service_key(old != new, key);
        }
    }

    fn health(&mut self, old: &WorkerPlan, new: &WorkerPlan) {
        self.compare_service_key(old.probing().memory != new.probing().memory, "health.memory");
        self.compare_service_key(
            old.probing().reports_only != new.probing().reports_only,
            "health.action",
        );
        if old.health != new.health || !old.probing().has_same_health(new.probing()) {
            // A service learns about its watchdog from its environment, when it starts.
            let is_watchdog = |health: &Health| matches!(health.check, Check::Watchdog(_));
            let has_watchdog = old.health.iter().chain(&new.health).any(is_watchdog);
            let row = if has_watchdog { "health.watchdog" } else { "health" };
            self.push(true, "health", effect_of(row));
        }
    }

    fn limits(&mut self, old: &WorkerPlan, new: &WorkerPlan) {
        for limit in &LIMITS {
            if old.resources.text(limit.key) == new.resources.text(limit.key) {
                continue;
            }
            let mut containers = old.container.iter().chain(&new.container);
            let effect = if containers.any(|container| container.engine.enforces(limit.controller))
            {
                Effect::Restart
            } else {
                limit_change_effect(&old.resources, &new.resources)
            };
            self.push(true, limit.key, effect);
        }
    }

    fn sandbox(&mut self, old: &Sandbox, new: &Sandbox) {
        let Sandbox { no_new_privileges, capabilities, private_tmp, read_only_paths, strict } = old;
        self.compare_service_key(*strict != new.strict, "harden");
        // `harden` sets the following keys too, so they are not listed when it is turned on or off.
        let is_harden_same = strict.is_some() == new.strict.is_some();
        self.compare_service_key(
            is_harden_same && *no_new_privileges != new.no_new_privileges,
            "no_new_privileges",
        );
        self.compare_service_key(
            is_harden_same && *capabilities != new.capabilities,
            "capabilities",
        );
        self.compare_service_key(is_harden_same && *private_tmp != new.private_tmp, "private_tmp");
        self.compare_service_key(*read_only_paths != new.read_only_paths, "read_only_paths");
    }

    fn worker(&mut self, old: &spec::Worker, new: &spec::Worker) {
        let spec::Worker {
            ready,
            limit,
            ends,
            essential,
            runtime_max,
            shutdown_if_sick,
            manual,
            key: _,
            shutdown_origin: _,
            init,
            failed_run,
            oneshot: _,
            job: _,
            retries_aside: _,
            has_cleanup: _,
            pool: _,
            restart_with: _,
            optional_after: _,
        } = old;
        if *init != new.init && old.oneshot && new.oneshot {
            self.push(true, "kind", Effect::Now);
        }
        self.compare_service_key(*manual != new.manual, "autostart");
        self.compare_service_key(*limit != new.limit, "limit");
        if *failed_run != new.failed_run && *init == new.init && old.oneshot && new.oneshot {
            self.push(true, "restart", Effect::Now);
        }
        self.compare_service_key(ends.success != new.ends.success, "success_exit_status");
        self.compare_service_key(ends.prevent != new.ends.prevent, "restart_prevent_exit_status");
        self.compare_service_key(ends.force != new.ends.force, "restart_force_exit_status");
        self.compare_service_key(*essential != new.essential, "essential");
        self.compare_service_key(*shutdown_if_sick != new.shutdown_if_sick, "health.shutdown");
        self.compare_service_key(ready.within != new.ready.within, "ready.within");
        self.compare_service_key(ready.settle != new.ready.settle, "ready.settle");
        self.compare_service_key(*runtime_max != new.runtime_max, "runtime_max");
    }

    fn supervisor(&mut self, old: &spec::Supervisor, new: &spec::Supervisor) {
        let spec::Supervisor {
            strategy,
            intensity,
            period,
            auto_shutdown,
            order,
            initial_start,
            exhausted,
            retry_after,
            manual,
            contains_failures,
            stops_in_turn: _,
            restart_with: _,
            optional_after: _,
            children: _,
        } = old;
        self.compare_supervisor_key(*manual != new.manual, "autostart");
        self.compare_supervisor_key(*contains_failures != new.contains_failures, "semantics");
        self.compare_supervisor_key(*strategy != new.strategy, "strategy");
        self.compare_supervisor_key(*intensity != new.intensity, "intensity");
        self.compare_supervisor_key(*period != new.period, "period");
        self.compare_supervisor_key(*auto_shutdown != new.auto_shutdown, "auto_shutdown");
        self.compare_supervisor_key(*order != new.order, "order");
        self.compare_supervisor_key(*initial_start != new.initial_start, "initial_start");
        self.compare_supervisor_key(*exhausted != new.exhausted, "exhausted");
        self.compare_supervisor_key(*retry_after != new.retry_after, "retry_after");
    }
}
