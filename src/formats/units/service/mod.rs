//! Writes the unit lines that describe a service's process: what it executes, as which user, with
//! which environment, and how it is stopped.
//!
//! | file | tree keys |
//! |---|---|
//! | `command.rs` | `command`, `command_on_restart`, `directories`, hooks, `stop`, `shutdown`, `reload` |
//! | `identity.rs` | `user` ... `limits`, `working_directory` |
//! | `environment.rs` | `environment`, `environment_file`, `pass_environment` |
//! | `streams.rs` | `stdin`, `output`, `stderr`, `log_rate_limit`; journal fields |
//! | `reopening.rs` | commands that open `/dev/stdout` or `/dev/stderr` |
//! | `start_script.rs` | the `stop` keys of an imported one-shot |
//! | `limits.rs` | `memory_max` ... `harden` |
//!
//! [`super::native`] writes the supervision lines (`Restart=`, `After=`, ...), and `readiness`
//! writes readiness and health.
//!
//! Settings that the tree does not mention keep systemd's defaults, except for four in which
//! woodward's default differs:
//!
//! * SIGPIPE is not ignored.
//! * The number of tasks is not limited.
//! * Output is not rate-limited.
//! * An OOM kill of one process does not stop the service's other processes.

mod command;
mod environment;
mod identity;
mod limits;
mod reopening;
mod start_script;
mod stop_wait;
mod streams;
#[cfg(test)]
mod tests;

use woodward_engine::spec;
use woodward_model::plan::WorkerPlan;
use woodward_model::plan::container::Engine;

use super::{Deviates, Deviation, Options, Scope, Section, Unit, escape, slices};
pub(super) use command::{directories_command, exec_statement, overlaps_directories};
pub(super) use environment::with_variables_in_probes;
pub(super) use reopening::{with_pipes, without_pipe};
pub(super) use start_script::{KEEPS_DAEMON, keeps_daemon};
pub(super) use stop_wait::{split_stop_wait, waiting_stop_command};
pub(super) use streams::{NO_RATE_LIMIT, files_opened_by_systemd};

pub use environment::COPIES_PREFIX;
pub(crate) use start_script::stop_process_group;

/// The unit of lvm2 whose stop unmounts LVM and LUKS volumes, without waiting for the units that
/// require them.
pub(super) const BLOCK_DEVICES: &str = "blk-availability.service";

/// Writes the lines of one worker's unit.
struct Writer<'w> {
    unit: &'w mut Unit,
    plan: &'w WorkerPlan,
    child: &'w spec::Child,
    options: &'w Options,
    deviations: &'w mut Vec<Deviates>,
}

/// Adds all lines about a worker's process. Call [`super::readiness::lines`] afterwards.
pub fn lines(
    unit: &mut Unit,
    plan: &WorkerPlan,
    child: &spec::Child,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) {
    let mut writer = Writer { unit, plan, child, options, deviations };
    writer.add_description();
    writer.add_mounts();
    writer.add_host_order();
    writer.add_commands();
    writer.add_stop();
    writer.add_identity();
    writer.add_environment();
    writer.add_credentials();
    writer.add_streams();
    writer.add_resources();
    writer.add_sandbox();
}

impl Writer<'_> {
    fn set(
        &mut self,
        key: &'static str,
        value: impl Into<String>,
        tree_key: &'static str,
        rule: &'static str,
    ) {
        self.unit.set(Section::Service, key, value, tree_key, rule);
    }

    fn add_deviation(&mut self, deviation: Deviation, text: impl Into<String>) {
        let path = self.plan.path.clone();
        self.deviations.push(Deviates { deviation, path, text: text.into() });
    }

    /// Returns `true` if the key must be omitted because a user manager cannot apply it, and
    /// records the deviation.
    fn omit_in_user_scope(&mut self, key: &str) -> bool {
        let user = self.options.scope == Scope::User;
        if user {
            self.add_deviation(
                Deviation::UserManager,
                format!("`{key}` has no effect, because a user's systemd instance lacks the privileges to apply it"),
            );
        }
        user
    }

    /// Returns the unit's name without its type suffix.
    fn stem(&self) -> &str {
        let name = self.unit.name.as_str();
        name.strip_suffix(".service").unwrap_or(name).trim_end_matches('@')
    }

    fn add_mounts(&mut self) {
        // systemd would mount a `noauto` file system too, and the hook that is meant to do so would
        // then fail.
        let (on_demand, at_boot): (Vec<_>, Vec<_>) = woodward_model::util::fstab::mount_points()
            .into_iter()
            .partition(|point| point.is_noauto);

        let mut paths: Vec<String> = Vec::new();
        for directory in self.plan.data_directories().map(woodward_model::plan::files::normalize) {
            // systemd adds this dependency for the working directory by itself, unless that may be
            // missing.
            let is_implied = self.plan.written_directory() == Some(&directory)
                && !overlaps_directories(&self.plan.directories, &directory);
            // Every service has a default directory, so it counts only if it has a file system of its
            // own. The dependency would otherwise give every tree a unit for retries.
            let is_always_there = self.plan.has_default_directory
                && self.plan.working_directory.as_ref() == Some(&directory)
                && !at_boot.iter().any(|it| directory.starts_with(&it.path));
            let is_needed = directory.is_absolute()
                && !is_implied
                && !is_always_there
                && !on_demand.iter().any(|point| directory.starts_with(&point.path));
            let path = directory.display().to_string();
            if is_needed && !paths.contains(&path) {
                paths.push(path);
            }
        }

        if self.options.scope == Scope::System && !paths.is_empty() {
            let value = escape::words(paths.iter().map(String::as_str));
            let rule = "Keeps the service from writing below a mount point that is not mounted.";
            self.unit.set(Section::Unit, "RequiresMountsFor", value, "directories", rule);
        }
    }

    /// Makes the service stop before the services of the host that it needs.
    fn add_host_order(&mut self) {
        if self.options.scope == Scope::System {
            let rule =
                "At a shutdown, that unit unmounts LVM and LUKS volumes even if they are required.";
            self.unit.set(Section::Unit, "After", BLOCK_DEVICES, "", rule);
        }
        if self.plan.container.as_ref().is_some_and(|container| container.engine == Engine::Docker)
        {
            let rule = "The container starts after Docker, and stops before it at a shutdown.";
            self.unit.set(Section::Unit, "After", "docker.service", "container", rule);
        }
    }

    fn add_credentials(&mut self) {
        for (name, source) in &self.plan.credentials {
            let value = format!("{name}:{}", escape::specifiers(&source.display().to_string()));
            self.set(
                "LoadCredential",
                value,
                "credentials",
                "The file is copied to $CREDENTIALS_DIRECTORY at each start.",
            );
        }
    }

    fn add_description(&mut self) {
        let plan = self.plan;
        let text = plan
            .description
            .as_ref()
            .map_or_else(|| plan.path.clone(), |d| format!("{}: {d}", plan.path));
        let rule = "Shown by systemctl and in the journal.";
        self.unit.set(Section::Unit, "Description", escape::text(&text), "description", rule);
        let source = &self.options.source;
        if source.is_absolute() {
            let source = source.display().to_string();
            let file = escape::address(&source);
            let rule = "Links to the tree file in systemctl status and systemctl help.";
            self.unit.set(Section::Unit, "Documentation", file, "", rule);
            let rule = "Lets systemctl report that the tree file has changed.";
            self.unit.set(Section::Unit, "SourcePath", escape::specifiers(&source), "", rule);
        }
        if let Some(link) = &plan.runbook {
            let rule = "Alerts, status and the web console link to these instructions.";
            self.unit.set(Section::Woodward, "Runbook", escape::text(link), "runbook", rule);
        }
        let slice = slices::of_worker(&plan.path, self.options);
        self.set(
            "Slice",
            escape::specifiers(&slice),
            "",
            "The cgroup of the service's supervisor.",
        );
    }
}
