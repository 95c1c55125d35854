//! Writes a service's command, its hooks and its stop procedure.
//!
//! Most commands become a plain `ExecStart=`. Some need a shell wrapper, which uses `exec` so that
//! the command is still the main process:
//!
//! | needed for | script |
//! |---|---|
//! | `stdin = "open"` | `exec <>PIPE`: opened read-write, so it never reaches EOF |
//! | `command_on_restart` | `[ -e MARKER ] && exec RESTART_COMMAND` |
//! | a log file in the service's `directories` | `exec >>FILE 2>&1`: systemd would open it before the directory exists |
//! | a variable that `Environment=` rejects (`a.b=1`) | `exec env -- a.b=1 COMMAND` |
//! | a program that systemd rejects (`./run`, quotes in its name) | `exec COMMAND` |
//!
//! The marker file for `command_on_restart` is created when the process exits, in the root anchor's
//! runtime directory. It survives manual stops and restarts of every kind, and is removed when the
//! tree stops.

use std::path::Path;
use std::time::Duration;

use woodward_engine::spec::{Kind, Shutdown};
use woodward_model::plan::ChildPath;
use woodward_model::plan::container::TIDYING;
use woodward_model::plan::{KillMode, Probe, Reload, Stdin, WorkerPlan, background};
use woodward_model::util::values::quantities::{SIGRTMIN, signal_name};

use super::Writer;
use super::environment::variables_needing_env;
use super::streams::redirection;
use super::{KEEPS_DAEMON, keeps_daemon, without_pipe};
use crate::units::{Deviation, Options, Scope, Section, escape, names, readiness};

/// The `PATH` for woodward's own scripts, which must work regardless of the service's `PATH`.
pub(super) const SCRIPT_PATH: &str = "PATH=/usr/sbin:/usr/bin:/sbin:/bin";
/// The shell, at the path that every system has.
pub(super) const SHELL: &str = "/bin/sh";

impl Writer<'_> {
    pub(super) fn add_commands(&mut self) {
        let plan = self.plan;
        self.add_directories();
        if plan.stdin == Stdin::Open {
            self.add_stdin_pipe();
        }
        for hook in &plan.before_start {
            let line = self.hook_command_line("", hook);
            self.set(
                "ExecStartPre",
                line,
                "before_start",
                "Runs before the start. If it fails, the start fails.",
            );
        }

        if let Some((rest, key)) = self.wrapper_script() {
            let script = [SHELL.to_owned(), "-c".to_owned(), rest];
            let line = self.main_command_line(&script);
            self.set(
                "ExecStart",
                line,
                key,
                "A shell wrapper that replaces itself with the command.",
            );
        } else {
            let line = self.main_command_line(
                &self.without_shell(&self.with_stop_timeout(&plan.command)).unwrap_or_default(),
            );
            self.set("ExecStart", line, "command", "The program and its arguments, unchanged.");
        }

        let is_piped = |command: &Vec<String>| without_pipe(command).len() < command.len();
        let mut commands = std::iter::once(&plan.command).chain(&plan.command_on_restart);
        if commands.any(is_piped) && !self.probes_log() {
            let line = escape::command(
                "-",
                &[&*self.options.program.to_string_lossy(), "ready", "--drain"],
            );
            let rule = "Forwards the last output before systemd kills the remaining processes.";
            self.set("ExecStopPost", line, "output", rule);
        }

        if plan.apply_first {
            let text =
                "`apply_first` has no effect; the one-shot runs at its position in the start order";
            self.add_deviation(Deviation::NoApplyFirst, text);
        }

        for hook in &plan.after_ready {
            let line = self.hook_command_line("", hook);
            self.set(
                "ExecStartPost",
                line,
                "after_ready",
                "Runs once the service is ready. If it fails, the start fails.",
            );
        }
        for hook in &plan.after_stop {
            let line = self.hook_command_line("-", hook);
            let line = self.only_with_environment(line);
            self.set(
                "ExecStopPost",
                line,
                "after_stop",
                "Runs after the service exits. A failure is only reported.",
            );
        }

        if plan.command_on_restart.is_some() {
            self.add_started_marker();
        }

        if let Some(reload) = &plan.reload {
            self.add_reload(reload);
        }
    }

    /// Adds the command that creates the file by which the next start chooses `command_on_restart`.
    fn add_started_marker(&mut self) {
        let line = match self.options.scope {
            Scope::System => {
                let marker = format!("/run{}", self.started_marker_name());
                escape::command(
                    "-+",
                    &[&*self.options.program.to_string_lossy(), "units", "started", &marker],
                )
            }
            Scope::User => {
                let script = format!(
                    "case $SERVICE_RESULT:$EXIT_CODE in exec-condition:*|success:) ;; *) : > {};; esac",
                    self.started_marker()
                );
                escape::command("-", &[SHELL, "-c", &script])
            }
        };
        let rule = "Records that the service has started in this run of the tree, so the next start is a restart.";
        self.set("ExecStopPost", line, "command_on_restart", rule);
    }

    fn add_reload(&mut self, reload: &Reload) {
        match reload {
            Reload::Signal(number) => {
                let name = systemd_signal_name(*number);
                let line =
                    format!("/bin/kill -s {} $MAINPID", name.strip_prefix("SIG").unwrap_or(&name));
                self.set(
                    "ExecReload",
                    line,
                    "reload.signal",
                    "Sends this signal to the main process.",
                );
            }
            Reload::Command(command) => {
                let line = self.hook_command_line("", command);
                self.set("ExecReload", line, "reload.command", "The service's reload command.");
            }
        }
    }

    /// Adds the lines that control how the service is stopped.
    pub(super) fn add_stop(&mut self) {
        if let Some(hook) = &self.plan.before_kill {
            let within = hook.within.as_secs_f64();
            let text = format!(
                "`before_kill` does not run; a hung service is killed without waiting up to {within}s for it"
            );
            self.add_deviation(Deviation::NoBeforeKill, text);
        }

        let stop = &self.plan.stop;
        let shutdown = self.child.shutdown;
        let brutal = shutdown == Shutdown::BrutalKill;
        let keeps_daemon = keeps_daemon(self.plan);
        let runs_command = stop.command.is_some() && !brutal && !keeps_daemon;
        if runs_command && let Some(command) = super::waiting_stop_command(self.plan) {
            let limit = self.wrapper_stop_timeout().map(|time| {
                ["timeout".to_owned(), "--signal=KILL".to_owned(), time.as_secs_f64().to_string()]
            });
            let command: Vec<String> = limit.into_iter().flatten().chain(command).collect();
            let line = self.hook_command_line("-", &command);
            self.set(
                "ExecStop",
                line,
                "stop.command",
                "Processes that remain when the command returns receive the stop signal.",
            );
            let text = "the `shutdown` timeout applies once to `stop.command` and again to the stop signal after it";
            self.add_deviation(Deviation::TimePerCommand, text);
        }

        let (kill, rule) = match stop.kill {
            KillMode::Mixed => (
                "mixed",
                "The main process receives the stop signal, and all remaining processes receive SIGKILL.",
            ),
            KillMode::Group => {
                ("control-group", "All processes receive the stop signal, then SIGKILL.")
            }
            KillMode::Process if keeps_daemon => {
                ("control-group", "The daemon of an imported one-shot runs until the unit stops.")
            }
            KillMode::Process => {
                ("process", "Only the main process receives the stop signal and SIGKILL.")
            }
        };
        self.set("KillMode", kill, "stop.kill", rule);
        if keeps_daemon {
            let rule = "`units import` restores the `stop` keys of an imported one-shot.";
            self.unit.set(Section::Woodward, KEEPS_DAEMON, "yes", "stop.command", rule);
        }
        if stop.kill == KillMode::Group {
            let text = "with `stop.kill = \"group\"`, processes left after a crash get the stop signal and timeout instead of being killed at once";
            self.add_deviation(Deviation::LeftoversAsked, text);
        }
        if self.plan.oneshot && background::instead(without_pipe(&self.plan.command)).is_some() {
            let text = if keeps_daemon {
                "`command`: it leaves background processes, which run unsupervised until the unit stops"
            } else {
                "`command`: it leaves background processes, which woodward kills and systemd does not"
            };
            self.add_deviation(Deviation::BackgroundLives, text);
        }

        if brutal {
            self.set(
                "KillSignal",
                "SIGKILL",
                "shutdown",
                "With brutal_kill, the service is killed at once.",
            );
        } else if stop.signal != nix::libc::SIGTERM {
            self.set(
                "KillSignal",
                systemd_signal_name(stop.signal),
                "stop.signal",
                "The stop signal.",
            );
        }

        let rule = "The service is killed if it is still running this long after the stop signal.";
        let (time, rule) = match shutdown {
            Shutdown::Infinity => ("infinity".to_owned(), rule),
            Shutdown::Time(time) if !self.is_wrapper() || time >= TIDYING => {
                (escape::time(time), rule)
            }
            Shutdown::BrutalKill if !self.is_wrapper() => ("5s".to_owned(), rule),
            _ => (
                escape::time(TIDYING),
                "Longer than `shutdown`, to leave time for cleaning up the container or unit after it stops.",
            ),
        };
        self.set("TimeoutStopSec", time, "shutdown", rule);
        if runs_command {
            let rule = "A stop command that times out is not followed by a second stop timeout.";
            self.set("TimeoutStopFailureMode", "kill", "shutdown", rule);
        }
    }

    /// Returns whether the service is a container or another unit. Its main process is then a
    /// woodward wrapper, and a woodward command cleans up after it.
    fn is_wrapper(&self) -> bool {
        self.plan.container.is_some() || self.plan.unit.is_some()
    }

    /// Returns the stop timeout that a wrapper must enforce itself. systemd has one timeout for
    /// both the stop and the cleanup, and the cleanup needs [`TIDYING`].
    fn wrapper_stop_timeout(&self) -> Option<Duration> {
        let Shutdown::Time(time) = self.child.shutdown else { return None };
        let when_unhealthy = match &self.child.kind {
            Kind::Worker(worker) => worker.shutdown_if_sick,
            Kind::Supervisor(_) => None,
        };
        // The wrapper cannot tell why it is being stopped, so use the longer of the two timeouts.
        let time = match when_unhealthy {
            Some(Shutdown::Time(when_unhealthy)) => time.max(when_unhealthy),
            Some(Shutdown::Infinity) => return None,
            Some(Shutdown::BrutalKill) | None => time,
        };
        let is_named = self.plan.stop.signal < SIGRTMIN;
        (self.is_wrapper() && time < TIDYING && is_named).then_some(time)
    }

    /// Adds the stop signal and timeout to a wrapper's command, if it must enforce the timeout
    /// itself.
    fn with_stop_timeout(&self, command: &[String]) -> Vec<String> {
        let mut command = command.to_vec();
        if let Some(time) = self.wrapper_stop_timeout() {
            let mut options = Vec::new();
            let signal = self.plan.stop.signal;
            if signal != nix::libc::SIGTERM {
                options.push(format!("--stop-signal={}", systemd_signal_name(signal)));
            }
            options.push(format!("--shutdown={}", escape::time(time)));
            // The options follow `woodward` and its subcommand.
            let at = command.len() - without_pipe(&command).len() + 2;
            command.splice(at..at, options);
        }
        command
    }

    /// Formats the main command, wrapped in `woodward ready` if the readiness probe needs that.
    fn main_command_line(&self, command: &[String]) -> String {
        let command = readiness::wrap(self.plan, self.child, self.options, command);
        match redirection(self.plan) {
            // The probe must see the output before it goes to the file.
            Some((statement, _)) if self.probes_log() => {
                let script = format!("{statement}; exec {}", escape::shell_words(&command));
                self.escape_command(&[SHELL.to_owned(), "-c".to_owned(), script])
            }
            _ => self.escape_command(&command),
        }
    }

    fn probes_log(&self) -> bool {
        matches!(self.plan.ready, Some(Probe::Log(_)))
    }

    /// Formats a hook's command line. It goes through a shell if systemd cannot express its program
    /// or its environment.
    fn hook_command_line(&mut self, prefix: &str, command: &[String]) -> String {
        let env_variables = variables_needing_env(self.plan);
        match self.without_shell(command) {
            Some(command) if env_variables.is_empty() => {
                prefix.to_owned() + &self.escape_command(&command)
            }
            _ => {
                let script = exec_statement(self.plan, command);
                prefix.to_owned()
                    + &self.escape_command(&[SHELL.to_owned(), "-c".to_owned(), script])
            }
        }
    }

    fn escape_command(&self, command: &[String]) -> String {
        escape::command("", command)
    }

    /// Returns the command if systemd accepts its program, with `/usr/bin/env` in front if `PATH`
    /// is known only at run time.
    fn without_shell(&self, command: &[String]) -> Option<Vec<String>> {
        let program = command.first()?;
        if !escape::is_program(program) {
            return None;
        }
        let mut words = command.to_vec();
        if !program.contains('/') && self.needs_env_lookup() {
            words.insert(0, "/usr/bin/env".to_owned());
        }
        Some(words)
    }

    /// Returns the shell script for the main process, if it needs one, and the tree key that makes
    /// it necessary.
    fn wrapper_script(&self) -> Option<(String, &'static str)> {
        let plan = self.plan;
        let mut steps = Vec::new();
        let mut key = "command";

        if plan.stdin == Stdin::Open {
            steps.push(format!("exec <>{}; unset RUNTIME_DIRECTORY", self.pipe_file()));
            key = "stdin";
        }
        if let Some((statement, reason)) = redirection(plan)
            && !self.probes_log()
        {
            steps.push(statement);
            key = reason;
        }
        if let Some(again) = &plan.command_on_restart {
            steps.push(format!(
                "[ -e {} ] && {}",
                self.started_marker(),
                exec_statement(self.plan, &self.with_stop_timeout(again))
            ));
            key = "command_on_restart";
        }
        if variables_needing_env(plan)
            .iter()
            .any(|(name, _)| plan.secret_names.iter().any(|it| it == name))
        {
            key = "environment_file";
        }

        if steps.is_empty()
            && variables_needing_env(self.plan).is_empty()
            && self.without_shell(&plan.command).is_some()
        {
            return None;
        }
        steps.push(exec_statement(self.plan, &self.with_stop_timeout(&plan.command)));
        Some((steps.join("; "), key))
    }

    /// Adds the command that creates `directories` before each start.
    fn add_directories(&mut self) {
        let plan = self.plan;
        if plan.directories.is_empty() {
            return;
        }
        let line = directories_command(plan, self.options);
        self.set(
            "ExecStartPre",
            line,
            "directories",
            "Creates missing directories before each start, owned by the service's user.",
        );
    }

    /// Adds the lines that create the pipe for `stdin = "open"`.
    fn add_stdin_pipe(&mut self) {
        let directory = escape::directory(&self.pipe_directory());
        self.set(
            "RuntimeDirectory",
            directory,
            "stdin",
            "Contains the pipe that is the service's standard input.",
        );
        let file = self.pipe_file();
        let script = format!("{SCRIPT_PATH}; [ -p {file} ] || mkfifo -m 600 {file}");
        let line = self.escape_command(&[SHELL.to_owned(), "-c".to_owned(), script]);
        self.set("ExecStartPre", line, "stdin", "A pipe that stays open and receives no data.");
    }

    /// systemd 257 cannot execute any command of a unit that has a backslash in its
    /// `RuntimeDirectory=`.
    fn pipe_directory(&self) -> String {
        format!("woodward-units/{}.stdin", self.stem().replace('\\', "+"))
    }

    /// Returns the path of the standard input pipe, quoted for a script.
    fn pipe_file(&self) -> String {
        self.runtime_path(&format!("/{}/pipe", self.pipe_directory()))
    }

    /// Returns the path of the file that marks the service as already started in this run of the
    /// tree, quoted for a script.
    fn started_marker(&self) -> String {
        self.runtime_path(&self.started_marker_name())
    }

    /// Returns the path of that file below the runtime directory.
    fn started_marker_name(&self) -> String {
        let tree = ChildPath::new(&self.plan.path).tree();
        let root = names::stem(&self.options.prefix, tree).replace('\\', "+");
        format!("/woodward-units/{root}/started-{}", self.stem())
    }

    /// Returns a path below the runtime directory (/run or `$XDG_RUNTIME_DIR`), quoted for a
    /// script.
    fn runtime_path(&self, file: &str) -> String {
        match self.options.scope {
            Scope::System => escape::shell(&format!("/run{file}")),
            Scope::User => format!("\"$XDG_RUNTIME_DIR\"{}", escape::shell(file)),
        }
    }
}

/// Returns the command line that creates `directories`. The `+` prefix runs it with full
/// privileges, outside the sandbox.
pub(in crate::units) fn directories_command(plan: &WorkerPlan, options: &Options) -> String {
    let is_system = options.scope == Scope::System;
    let mut words =
        vec![options.program.display().to_string(), "units".to_owned(), "directories".to_owned()];
    if is_system && let Some(user) = &plan.identity.user {
        words.push(format!("--user={user}"));
    }
    if is_system && let Some(group) = &plan.identity.group {
        words.push(format!("--group={group}"));
    }
    if let Some(mode) = plan.directory_mode()
        && mode != 0o755
    {
        words.push(format!("--mode={mode:04o}"));
    }
    words.push("--".to_owned());
    words.extend(plan.directories.iter().map(|directory| directory.display().to_string()));

    escape::command(if is_system { "+" } else { "" }, &words)
}

/// Returns the `exec` statement with which a shell replaces itself by the command.
pub(in crate::units) fn exec_statement(plan: &WorkerPlan, command: &[String]) -> String {
    let env_variables = variables_needing_env(plan);
    let program = command.first().map_or("", String::as_str);
    // Not every shell's `exec` accepts `--`.
    if env_variables.is_empty() && !program.starts_with('-') {
        return format!("exec {}", escape::shell_words(command));
    }
    let variable = |(name, value): &(&str, &str)| escape::shell(&format!("{name}={value}")) + " ";
    let variables: String = env_variables.iter().map(variable).collect();
    // `env` would mistake a program with `=` in its name for a variable, so start it through
    // `nice`.
    let launcher = if program.contains('=') { "/usr/bin/nice -n 0 -- " } else { "" };
    format!("exec /usr/bin/env -- {variables}{launcher}{}", escape::shell_words(command))
}

/// Returns whether `path` is inside, or above, one of the directories that are created before each
/// start.
pub(in crate::units) fn overlaps_directories(
    directories: &[std::path::PathBuf],
    path: &Path,
) -> bool {
    directories.iter().any(|made| path.starts_with(made) || made.starts_with(path))
}

/// Returns a signal's name in systemd's syntax.
fn systemd_signal_name(number: i32) -> String {
    if number >= SIGRTMIN { format!("SIGRTMIN+{}", number - SIGRTMIN) } else { signal_name(number) }
}
