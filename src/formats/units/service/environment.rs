//! Writes a service's environment.
//!
//! Values from an `environment_file` are treated as secrets, and any user can read a unit, both on
//! disk and over D-Bus. So the values stay in their file, which is read at each start.
//!
//! `EnvironmentFile=` does not name that file. systemd would parse it differently and let it
//! override `Environment=`, and a missing file would fail the start before the restart is counted.
//! Instead, `woodward units environment` writes a private copy in systemd's syntax, without the
//! tree's own variables.
//!
//! Values from `--env` and `${env.NAME}` leave the unit later, in `units/private_environment.rs`.

use std::borrow::Cow;
use std::collections::HashSet;

use woodward_model::plan::{Check, ChildPath, Passes, Probe, WorkerPlan};

use super::Writer;
use super::command::{SHELL, exec_statement};
use crate::units::{Deviation, Scope, Section, escape, names};

/// The directory of a tree's copies is named like the state directory of its root, with this
/// prefix.
pub const COPIES_PREFIX: &str = "environment.";

impl Writer<'_> {
    pub(super) fn add_environment(&mut self) {
        let plan = self.plan;
        let own = escape::word(&format!("WOODWARD_PATH={}", plan.path));
        self.set("Environment", own, "", "Gives the service its path in the tree.");

        let secret_names: HashSet<&String> = plan.secret_names.iter().collect();
        let mut own_names = Vec::new();
        let mut copied_secrets = Vec::new();
        for pair @ (name, value) in plan.environment.iter() {
            // A line without a value takes it from `--env`, which is unknown when the service
            // starts.
            let is_from_file =
                secret_names.contains(name) && !self.options.environment.contains(pair);
            let is_accepted = escape::is_variable(name, value);
            if is_from_file && !is_accepted {
                copied_secrets.push(name.as_str());
            } else if !is_from_file && is_accepted {
                let line = escape::word(&format!("{name}={value}"));
                self.set(
                    "Environment",
                    line,
                    "environment",
                    "Sets this environment variable for the service.",
                );
                own_names.push(name.as_str());
            }
        }

        if !plan.environment_files.is_empty() {
            self.add_environment_files(&own_names);
        }
        if !copied_secrets.is_empty() {
            let names = copied_secrets.join(", ");
            self.add_deviation(
                Deviation::SecretInUnit,
                format!("the values of {names} are copied into the unit, where every user can read them, because systemd rejects their names or values"),
            );
        }

        match &plan.passes {
            Passes::All | Passes::Basic => {}
            Passes::None => {
                let rule = "Nothing is inherited from the service manager's environment.";
                let of_manager = ["PATH", "LANG"];
                let given = |name: &&&str| plan.environment.iter().any(|(given, _)| given == *name);
                let names: Vec<&str> =
                    of_manager.iter().filter(|name| !given(name)).copied().collect();
                // An environment file may set them at run time.
                if !names.is_empty() && plan.environment_files.is_empty() {
                    self.set("UnsetEnvironment", names.join(" "), "pass_environment", rule);
                }

                let text =
                    "systemd still sets its own variables: INVOCATION_ID, JOURNAL_STREAM, ...";
                self.add_deviation(
                    Deviation::OwnVariables,
                    format!("despite `pass_environment = false`, {text}"),
                );
            }
            Passes::Names(names) => {
                let fitting =
                    names.iter().map(String::as_str).filter(|name| escape::is_variable(name, ""));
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

        if let Some(path) =
            plan.environment.iter().find(|(name, _)| name == "PATH").map(|(_, path)| path)
        {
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

    /// Adds the lines that read the files, except for the variables in `own_names`.
    fn add_environment_files(&mut self, own_names: &[&str]) {
        let prefix = if self.options.scope == Scope::User { "" } else { "+" };
        let mut arguments = self.environment_copy();

        for file in &self.plan.environment_files {
            let optional = if file.may_miss { "-" } else { "" };
            arguments.push(' ');
            arguments += &escape::word(&format!("--file={optional}{}", file.path.display()));

            let path = format!("{optional}{}", self.absolute(&file.path));
            let rule = "`units apply` restarts the service if this file has changed.";
            self.unit.set(Section::Woodward, "EnvironmentFile", path, "environment_file", rule);
        }
        if !own_names.is_empty() {
            arguments += &format!(" --except {}", own_names.join(" "));
        }

        let literal = if arguments.contains('$') { ":" } else { "" };
        let line =
            format!("{prefix}{literal}{} units environment {arguments}", self.program_word());
        let rule =
            "Reads the files as woodward does, except for the variables that the tree sets itself.";
        self.unit.set_first(Section::Service, "ExecStartPre", line, "environment_file", rule);

        let rule = "The values are not in the unit, because every user can read a unit.";
        self.set(
            "EnvironmentFile",
            format!("-{}", self.environment_copy()),
            "environment_file",
            rule,
        );
    }

    /// Makes a command line do nothing unless the environment files have been read. systemd also
    /// runs `ExecStopPost=` after a skipped start, and a cleanup with empty variables could do
    /// damage.
    pub(super) fn only_with_environment(&self, line: String) -> String {
        if self.plan.environment_files.is_empty() {
            return line;
        }

        let command = line.trim_start_matches(['-', ':']);
        let prefix = &line[..line.len() - command.len()];
        format!(
            "{prefix}{} units if-exists {} -- {command}",
            self.program_word(),
            self.environment_copy()
        )
    }

    fn program_word(&self) -> String {
        escape::word(&self.options.program.to_string_lossy())
    }

    /// Returns the path of the private copy, with specifiers.
    fn environment_copy(&self) -> String {
        let tree = ChildPath::new(&self.plan.path).tree();
        let root = names::stem(&self.options.prefix, tree).replace('\\', "+");

        format!("%t/woodward-units/{COPIES_PREFIX}{root}/%n")
    }

    /// Returns whether `PATH` is known only at run time, so that programs must be looked up with
    /// `env`.
    pub(super) fn needs_env_lookup(&self) -> bool {
        let plan = self.plan;
        let known = plan.environment.iter().any(|(name, _)| name == "PATH");
        let secret = plan.secret_names.iter().any(|name| name == "PATH");

        secret || !known && plan.environment_files.iter().any(|file| !file.there)
    }
}

/// Returns the variables that must be set with `env`, because systemd rejects them.
pub(super) fn variables_needing_env(plan: &WorkerPlan) -> Vec<(&str, &str)> {
    let rejected =
        plan.environment.iter().filter(|(name, value)| !escape::is_variable(name, value));

    rejected.map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Returns the plan with its probe commands wrapped, if they need variables that must be set with
/// `env`.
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

fn mentions_generation(plan: &WorkerPlan) -> bool {
    let hooks = plan.before_start.iter().chain(&plan.after_ready).chain(&plan.after_stop);
    let commands =
        hooks.chain([&plan.command]).chain(&plan.command_on_restart).chain(&plan.stop.command);
    commands.flatten().any(|word| word.contains("WOODWARD_GENERATION"))
}
