//! Compares two plans of a child, and lists the tree file keys that differ and when each change takes effect.
//!
//! * **After a restart:** `command`, `kind`, `user`, `group`, `supplementary_groups`, `umask`, `nice`,
//!   `oom_score_adjust`, `limits`, `working_directory`, `stdin`, `console`, `listen`, `lazy`, `output`, `stderr`,
//!   `log_rate_limit`, `stop.kill`, the variables that result from `environment`, `environment_file` and
//!   `pass_environment`, and the sandbox keys.
//! * **At the next start:** `command_on_restart`, `directories`, `before_start`, `after_ready`, `runtime_max`
//!   and `ready`. A service that is not ready yet is started again.
//! * **Immediately:** `health` (but a watchdog needs a restart), `stop.command`, `stop.input`, `stop.signal`, `before_kill`, `after_stop`,
//!   `reload`, `description`, and the cgroup limits where the host allows it. The same applies to everything
//!   that the supervisor uses: `restart`, `significant`, `shutdown`, `backoff`, `limit`, `after`, the exit
//!   statuses, every key of a supervisor, and the order of children.
//!
//! `apply` and `apply --dry-run` use the same comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_engine::spec;

use super::container::differ_in_limits;
use super::external::External;
use super::resources::{Home, LIMITS, Resources};
use super::{Check, Health, Identity, Plan, Sandbox, WorkerPlan};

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
    // Every field is listed, so that the compiler reports a new one that is not compared.
    let WorkerPlan {
        path: _,
        description,
        oneshot,
        apply_first: _,
        schedule,
        task,
        unit,
        container,
        command,
        command_on_restart,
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
        output,
        separate_errors,
        log_file,
        raw_output,
        error_output,
        credentials,
        log_rate_limit,
        ready,
        listen,
        lazy,
        calm_ends,
        stop,
        health,
        probe_options: _,
        reload,
        resources,
        sandbox,
        secret_names: _,
        environment_files: _,
        passes: _,
        bound,
    } = old;
    let mut changes = Vec::new();
    let mut record = |differs: bool, key: &str, effect: Effect| {
        if differs {
            changes.push(Change { key: key.to_owned(), effect });
        }
    };
    use Effect::{NextStart, Now, Restart};
    let externals = (External::of(old), External::of(new));
    record(
        (*oneshot, *task, externals.0.is_some()) != (new.oneshot, new.task, externals.1.is_some()),
        "kind",
        Restart,
    );
    if let (Some(old), Some(new)) = &externals {
        record(old.provider != new.provider, "ready.service", Restart);
        record(old.lost_timeout != new.lost_timeout, "lost_timeout", Now);
    }
    let has_command = unit.is_none() && externals == (None, None);
    record(
        *schedule != new.schedule,
        "schedule",
        if schedule.is_some() == new.schedule.is_some() { Now } else { Restart },
    );
    record(*unit != new.unit, "unit", Restart);
    let stands = if container.is_some() || new.container.is_some() { "container" } else { "command" };
    let other = |old: &[String], new: &[String]| old != new && !differ_in_limits(old, new);
    record((other(command, &new.command) || *container != new.container) && has_command, stands, Restart);
    let on_restart = |command: &Option<Vec<String>>| command.clone().unwrap_or_default();
    let differs = other(&on_restart(command_on_restart), &on_restart(&new.command_on_restart));
    record(differs, "command_on_restart", NextStart);
    let Identity { user, group, supplementary_groups, umask, nice, oom_score_adjust, limits } = identity;
    record(*user != new.identity.user, "user", Restart);
    record(*group != new.identity.group, "group", Restart);
    let groups = *supplementary_groups != new.identity.supplementary_groups;
    record(groups, "supplementary_groups", Restart);
    record(*umask != new.identity.umask, "umask", Restart);
    record(*nice != new.identity.nice, "nice", Restart);
    record(*oom_score_adjust != new.identity.oom_score_adjust, "oom_score_adjust", Restart);
    record(*limits != new.identity.limits, "limits", Restart);
    record(*working_directory != new.working_directory, "working_directory", Restart);
    record(*directories != new.directories, "directories", NextStart);
    record(*stdin != new.stdin, "stdin", Restart);
    record(console.is_some() != new.console.is_some(), "console", Restart);
    record(old.stop_input() != new.stop_input(), "stop.input", Now);
    for name in differing_names(old, new) {
        record(true, &format!("environment.{name}"), Restart);
    }
    record(*before_start != new.before_start, "before_start", NextStart);
    record(*after_ready != new.after_ready, "after_ready", NextStart);
    record(*after_stop != new.after_stop, "after_stop", Now);
    record(*before_kill != new.before_kill, "before_kill", Now);
    record(
        *output != new.output || *log_file != new.log_file || *raw_output != new.raw_output,
        "output",
        Restart,
    );
    record(*separate_errors != new.separate_errors || *error_output != new.error_output, "stderr", Restart);
    record(*credentials != new.credentials, "credentials", Restart);
    record(*log_rate_limit != new.log_rate_limit, "log_rate_limit", Restart);
    record(*ready != new.ready || old.probing().ready != new.probing().ready, "ready", NextStart);
    record(*bound != new.bound, "failover.isolate", Restart);
    record(*listen != new.listen, "listen", Restart);
    record(*lazy != new.lazy, "lazy", Restart);
    record(*calm_ends != new.calm_ends && *lazy, "success_exit_status", Restart);
    record(stop.command != new.stop.command, "stop.command", Now);
    record(stop.signal != new.stop.signal, "stop.signal", Now);
    record(stop.kill != new.stop.kill, "stop.kill", Restart);
    // A service learns about its watchdog from its environment, when it starts.
    let watchdog = |health: &Option<Health>| {
        health.as_ref().is_some_and(|health| matches!(health.check, Check::Watchdog(_)))
    };
    let told = watchdog(health) || watchdog(&new.health);
    let differs = *health != new.health || !old.probing().has_same_health(new.probing());
    record(differs, "health", if told { Restart } else { Now });
    record(*reload != new.reload, "reload", Now);
    for limit in LIMITS.iter() {
        let differs = resources.text(limit.key) != new.resources.text(limit.key);
        let by_engine = [container, &new.container]
            .into_iter()
            .flatten()
            .any(|container| container.engine.enforces(limit.controller));
        record(
            differs,
            limit.key,
            if by_engine { Restart } else { limit_change_effect(resources, &new.resources) },
        );
    }
    let Sandbox { no_new_privileges, capabilities, private_tmp, read_only_paths, strict } = sandbox;
    record(*strict != new.sandbox.strict, "harden", Restart);
    // `harden` sets the following keys too, so they are not listed when it is turned on or off.
    let alone = strict.is_some() == new.sandbox.strict.is_some();
    record(alone && *no_new_privileges != new.sandbox.no_new_privileges, "no_new_privileges", Restart);
    record(alone && *capabilities != new.sandbox.capabilities, "capabilities", Restart);
    record(alone && *private_tmp != new.sandbox.private_tmp, "private_tmp", Restart);
    record(*read_only_paths != new.sandbox.read_only_paths, "read_only_paths", Restart);
    record(*description != new.description, "description", Now);
    changes
}

/// Returns when a change of resource limits takes effect. The limits of a cgroup can change at any time, but
/// the `setrlimit` substitutes for a missing controller are set when a process starts.
fn limit_change_effect(old: &Resources, new: &Resources) -> Effect {
    let held =
        |resources: &Resources| resources.given().all(|limit| *limit.controller.home() != Home::Nowhere);
    if held(old) && held(new) { Effect::Now } else { Effect::Restart }
}

/// Returns whether a process that was started with `old` can keep running under `new`, because no change
/// needs a restart.
pub fn is_same(old: &WorkerPlan, new: &WorkerPlan) -> bool {
    worker(old, new).iter().all(|change| change.effect != Effect::Restart)
}

/// Returns the names of the environment variables that differ. It never returns their values.
fn differing_names<'p>(old: &'p WorkerPlan, new: &'p WorkerPlan) -> Vec<&'p str> {
    if Arc::ptr_eq(&old.environment, &new.environment) || old.environment == new.environment {
        return Vec::new();
    }
    let of = |plan: &'p WorkerPlan| -> BTreeMap<&str, &str> {
        plan.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
    };
    let (old, new) = (of(old), of(new));
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    names.into_iter().filter(|name| old.get(name) != new.get(name)).collect()
}

/// Returns the differences in the keys that control how a child is supervised, apart from its position among
/// its siblings.
pub fn child(old: &spec::Child, new: &spec::Child) -> Vec<Change> {
    let spec::Child { id: _, restart, significant, shutdown, after, backoff, kind } = old;
    let mut keys = ChangeList::default();
    keys.record(*restart != new.restart, "restart");
    keys.record(*significant != new.significant, "significant");
    keys.record(*shutdown != new.shutdown, "shutdown");
    keys.record(*after != new.after, "after");
    keys.record(*backoff != new.backoff, "backoff");
    match (kind, &new.kind) {
        (spec::Kind::Worker(old), spec::Kind::Worker(new)) => keys.worker(old, new),
        (spec::Kind::Supervisor(old), spec::Kind::Supervisor(new)) => keys.supervisor(old, new),
        (spec::Kind::Worker(_), _) | (spec::Kind::Supervisor(_), _) => {
            keys.0.push(Change { key: "kind".to_owned(), effect: Effect::Restart });
        }
    }
    keys.0
}

/// Returns the changed keys of the supervisor at `path` that the engine does not know.
pub(crate) fn non_engine_keys(old: &Plan, new: &Plan, path: &str) -> Vec<Change> {
    let description = |plan: &Plan| {
        plan.supervisors
            .iter()
            .find(|supervisor| supervisor.path == path)
            .map(|found| found.description.clone())
    };
    let mut keys = ChangeList::default();
    keys.record(description(old).zip(description(new)).is_some_and(|(old, new)| old != new), "description");
    keys.record(*new.tree.id == *path && old.before_apply != new.before_apply, "before_apply");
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
    fn record(&mut self, differs: bool, key: &str) {
        if differs {
            self.0.push(Change { key: key.to_owned(), effect: Effect::Now });
        }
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
            oneshot: _,
            job: _,
            pool: _,
        } = old;
        self.record(*manual != new.manual, "autostart");
        self.record(*limit != new.limit, "limit");
        self.record(ends.success != new.ends.success, "success_exit_status");
        self.record(ends.prevent != new.ends.prevent, "restart_prevent_exit_status");
        self.record(ends.force != new.ends.force, "restart_force_exit_status");
        self.record(*essential != new.essential, "essential");
        self.record(*shutdown_if_sick != new.shutdown_if_sick, "health.shutdown");
        let mut next = |differs: bool, key: &str| {
            if differs {
                self.0.push(Change { key: key.to_owned(), effect: Effect::NextStart });
            }
        };
        next(ready.within != new.ready.within, "ready.within");
        next(ready.settle != new.ready.settle, "ready.settle");
        next(*runtime_max != new.runtime_max, "runtime_max");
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
            children: _,
        } = old;
        self.record(*manual != new.manual, "autostart");
        self.record(*strategy != new.strategy, "strategy");
        self.record(*intensity != new.intensity, "intensity");
        self.record(*period != new.period, "period");
        self.record(*auto_shutdown != new.auto_shutdown, "auto_shutdown");
        self.record(*order != new.order, "order");
        self.record(*initial_start != new.initial_start, "initial_start");
        self.record(*exhausted != new.exhausted, "exhausted");
        self.record(*retry_after != new.retry_after, "retry_after");
    }
}
