//! Writes a service's environment.
//!
//! Values from an `environment_file` are treated as secrets, and any user can read a unit, both on disk and
//! over D-Bus. So the values stay in their file, which systemd reads at each start (`EnvironmentFile=`).
//!
//! In systemd, files override `Environment=`, so variables that the tree overrides are set with `env` in
//! front of the command. If a file does not exist yet, it may set any variable, so all of the tree's variables are set that way.
//! If systemd would parse a file differently (escapes, `env -0`), its values are copied
//! into the unit after all, which is a deviation.

use std::borrow::Cow;

use super::Writer;
use super::command::{SHELL, exec_statement};
use crate::plan::{Check, EnvironmentFile, Passes, Probe, WorkerPlan};
use crate::units::{Deviation, Unit, escape};

/// Returns whether the unit contains values from an `environment_file`. Only root should be able to read such
/// a unit.
pub fn holds_secrets(unit: &Unit) -> bool {
    unit.lines.iter().any(|line| line.key == "Environment" && line.why.key == "environment_file")
}

impl Writer<'_> {
    pub(super) fn add_environment(&mut self) {
        let plan = self.plan;
        let own = escape::word(&format!("WOODWARD_PATH={}", plan.path));
        self.set("Environment", own, "", "Gives the service its path in the tree.");
        let files = systemd_reads_files(plan);
        for (name, value) in plan.environment.iter().filter(|(name, value)| escape::is_variable(name, value))
        {
            let secret = plan.secret_names.contains(name);
            if secret && files {
                continue;
            }
            let key = if secret { "environment_file" } else { "environment" };
            let line = escape::word(&format!("{name}={value}"));
            self.set("Environment", line, key, "Sets this environment variable for the service.");
        }
        if files {
            for file in &plan.environment_files {
                let path = self.absolute(&file.path);
                let may_miss = if file.may_miss { "-" } else { "" };
                let rule = "The values stay in the file, because every user can read a unit.";
                self.set("EnvironmentFile", format!("{may_miss}{path}"), "environment_file", rule);
            }
        } else if !plan.secret_names.is_empty() {
            let names = plan.secret_names.join(", ");
            self.add_deviation(
                Deviation::SecretInUnit,
                format!("the values of {names} are copied into the unit, where every user can read them, because systemd would parse `environment_file` differently"),
            );
        }
        match &plan.passes {
            Passes::All => {}
            Passes::None => {
                let rule = "Nothing is inherited from the service manager's environment.";
                let of_manager = ["PATH", "LANG"];
                let given = |name: &&&str| plan.environment.iter().any(|(given, _)| given == *name);
                let names: Vec<&str> = of_manager.iter().filter(|name| !given(name)).copied().collect();
                // An environment file may set them at run time.
                if !names.is_empty() && plan.environment_files.is_empty() {
                    self.set("UnsetEnvironment", names.join(" "), "pass_environment", rule);
                }
                let text = "systemd still sets its own variables: INVOCATION_ID, JOURNAL_STREAM, ...";
                self.add_deviation(
                    Deviation::OwnVariables,
                    format!("despite `pass_environment = false`, {text}"),
                );
            }
            Passes::Names(names) => {
                let fitting = names.iter().map(String::as_str).filter(|name| escape::is_variable(name, ""));
                let fitting = escape::words(fitting);
                if !fitting.is_empty() {
                    let rule = "These variables are inherited from the service manager.";
                    self.set("PassEnvironment", fitting, "pass_environment", rule);
                }
                let text = "systemd also passes PATH, LANG and its own variables";
                self.add_deviation(
                    Deviation::OwnVariables,
                    format!("besides the variables in `pass_environment`, {text}"),
                );
            }
        }
        if let Some(path) = plan.environment.iter().find(|(name, _)| name == "PATH").map(|(_, path)| path) {
            let directories = escape::colons(path);
            if !directories.is_empty() && !self.needs_env_lookup() {
                let rule = "Programs without a slash are searched for in the service's PATH.";
                self.set("ExecSearchPath", directories, "environment", rule);
            }
        }
        if mentions_generation(plan) {
            let text = "WOODWARD_GENERATION is not set; use INVOCATION_ID to distinguish starts";
            self.add_deviation(Deviation::NoGeneration, text);
        }
    }

    /// Returns whether `PATH` is known only at run time, so that programs must be looked up with `env`.
    pub(super) fn needs_env_lookup(&self) -> bool {
        let plan = self.plan;
        let known = plan.environment.iter().any(|(name, _)| name == "PATH");
        let secret = plan.secret_names.iter().any(|name| name == "PATH");
        systemd_reads_files(plan)
            && (secret || (!known && plan.environment_files.iter().any(|file| !file.there)))
    }
}

/// Returns the variables that must be set with `env`, because systemd rejects them or would let a file
/// override them.
pub(super) fn variables_needing_env(plan: &WorkerPlan) -> Vec<(&str, &str)> {
    let may_be_overridden = |name: &String| {
        let is_in = |file: &EnvironmentFile| !file.there || file.overridden.contains(name);
        systemd_reads_files(plan)
            && !plan.secret_names.contains(name)
            && plan.environment_files.iter().any(is_in)
    };
    let needing = plan
        .environment
        .iter()
        .filter(|(name, value)| !escape::is_variable(name, value) || may_be_overridden(name));
    needing.map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Returns the plan with its probe commands wrapped, if they need variables that must be set with `env`.
pub(in crate::units) fn with_variables_in_probes(plan: &WorkerPlan) -> Cow<'_, WorkerPlan> {
    if variables_needing_env(plan).is_empty() {
        return Cow::Borrowed(plan);
    }
    let mut wrapped = plan.clone();
    let checked = wrapped.health.as_mut().and_then(|health| match &mut health.check {
        Check::Probe(probe) => Some(probe),
        Check::Fresh { .. } | Check::Watchdog(_) => None,
    });
    for probe in wrapped.ready.iter_mut().chain(checked) {
        if let Probe::Exec(command) = probe {
            *command = vec![SHELL.to_owned(), "-c".to_owned(), exec_statement(plan, command)];
        }
    }
    Cow::Owned(wrapped)
}

/// Returns whether the service has environment files and systemd can read all of them correctly.
fn systemd_reads_files(plan: &WorkerPlan) -> bool {
    !plan.environment_files.is_empty() && plan.environment_files.iter().all(|file| file.plain)
}

fn mentions_generation(plan: &WorkerPlan) -> bool {
    let hooks = plan.before_start.iter().chain(&plan.after_ready).chain(&plan.after_stop);
    let commands = hooks.chain([&plan.command]).chain(&plan.command_on_restart).chain(&plan.stop.command);
    commands.flatten().any(|word| word.contains("WOODWARD_GENERATION"))
}
