//! Imports a service's commands, hooks and environment.

use super::super::UNWRITTEN;
use super::super::command::{self, ImportedCommand, Variables};
use super::super::socket;
use super::Reader;
use crate::tree::write::{list, string, table};
use crate::units::native::UP;
use crate::units::read::graph::Service;
use crate::units::read::quoting;
use crate::units::read::values;
use crate::values::durations::show;
use crate::values::quantities::signal_name;

/// The variables that are always set by someone else too. At start there is no way to tell whether an
/// environment file set them, so they cannot be imported as defaults.
const SHARED: &[&str] = &["PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "TERM"];

/// The directories that systemd creates: the key, the parent directory, and the variable that holds their
/// paths.
pub const DIRECTORIES: &[(&str, &str, &str)] = &[
    ("RuntimeDirectory", "/run", "RUNTIME_DIRECTORY"),
    ("StateDirectory", "/var/lib", "STATE_DIRECTORY"),
    ("CacheDirectory", "/var/cache", "CACHE_DIRECTORY"),
    ("LogsDirectory", "/var/log", "LOGS_DIRECTORY"),
    ("ConfigurationDirectory", "/etc", "CONFIGURATION_DIRECTORY"),
];

impl Reader<'_> {
    /// Imports the environment. In systemd an environment file overrides `Environment=`, but in a tree it is
    /// the reverse. So if there are files, the `Environment=` values are passed to each command as defaults.
    pub(super) fn environment(&mut self) {
        let files = self.environment_files();
        let passed = self.words("PassEnvironment");
        let mut unset = self.words("UnsetEnvironment");
        let mut pairs: Vec<(String, String)> = self.directory_variables();
        pairs.extend(self.pid_file().map(|file| ("PIDFILE".to_owned(), file)));
        for (name, value) in self.assigned() {
            pairs.retain(|(other, _)| *other != name);
            pairs.push((name, value));
        }
        if !self.own {
            pairs.retain(|(name, value)| !unset.iter().any(|u| u == name || *u == format!("{name}={value}")));
        }
        let more = !files.is_empty() || !passed.is_empty();
        unset.retain(|name| !self.own && (more || SHARED.contains(&&**name)));
        let loses = |(name, _): &(String, String)| {
            !files.is_empty() && !self.own && !SHARED.contains(&&**name) && !name.ends_with("_DIRECTORY")
        };
        let (defaults, fixed): (Vec<_>, Vec<_>) = pairs.into_iter().partition(loses);
        let shared =
            fixed.iter().find(|(name, _)| SHARED.contains(&&**name) && !files.is_empty() && !self.own);
        if let Some((name, _)) = shared {
            self.remarks
                .push(format!("{name} from `Environment=` overrides the environment files in the tree; under systemd the files override it"));
        }
        if !files.is_empty() {
            self.set("environment_file", list(&files));
        }
        if !fixed.is_empty() {
            let written = fixed.iter().map(|(name, value)| (name.clone(), string(value)));
            self.set("environment", table(written));
        }
        if !passed.is_empty() {
            self.set("pass_environment", list(&passed));
        }
        let given = self.names_of_sockets().map(|names| ("LISTEN_FDNAMES".to_owned(), names));
        self.variables = Variables {
            known: fixed.into_iter().collect(),
            open: more,
            defaults,
            given: given.into_iter().collect(),
            unset,
        };
    }

    /// Returns the value of `$PIDFILE`, which systemd sets for a service with `PIDFile=`.
    fn pid_file(&self) -> Option<String> {
        let loaded = &self.unit().loaded;
        let assignment = loaded
            .last("Service", "PIDFile")
            .filter(|assignment| !self.own && !assignment.value.is_empty())?;
        let file = self.graph.host.fill(loaded, &assignment.value).ok()?;
        Some(if file.starts_with('/') { file } else { format!("/run/{file}") })
    }

    fn environment_files(&mut self) -> Vec<String> {
        self.used("Service", "EnvironmentFile");
        let mut files = Vec::new();
        for assignment in self.unit().loaded.many("Service", "EnvironmentFile") {
            let (path, may_miss) = match assignment.value.strip_prefix('-') {
                Some(path) => (path, true),
                None => (&*assignment.value, false),
            };
            match self.fill(path) {
                Ok(path) if path.contains(['*', '?', '[']) => {
                    self.leave(assignment, "patterns are not supported; list the files");
                }
                Ok(path) => {
                    if !may_miss {
                        let remark =
                            format!("the tree starts the service even if {path} is missing; under systemd the start fails");
                        self.remarks.push(remark);
                    }
                    files.push(format!("-{path}"));
                }
                Err(why) => self.leave(assignment, why),
            }
        }
        files
    }

    /// Returns the variables that `Environment=` assigns, in order.
    fn assigned(&mut self) -> Vec<(String, String)> {
        self.used("Service", "Environment");
        let mut pairs = Vec::new();
        for (assignment, word) in self.unit().loaded.words("Service", "Environment") {
            let Ok((name, value)) = quoting::variable(&word) else { continue };
            match self.fill(value) {
                Ok(_) if self.own && name.starts_with("WOODWARD_") => {}
                Ok(value) => pairs.push((name.to_owned(), value)),
                Err(why) => self.leave(assignment, why),
            }
        }
        pairs
    }

    /// Returns the variables in which systemd passes the paths of the directories that it creates.
    fn directory_variables(&self) -> Vec<(String, String)> {
        let one = |(key, root, variable): &(&str, &str, &str)| {
            let words = self.unit().loaded.words("Service", key);
            let paths = words.iter().filter_map(|(_, word)| self.fill(&word.text).ok());
            let paths: Vec<String> =
                paths.map(|name| format!("{root}/{}", name.split(':').next().unwrap_or(&name))).collect();
            (!paths.is_empty() && !self.own).then(|| ((*variable).to_owned(), paths.join(":")))
        };
        DIRECTORIES.iter().filter_map(one).collect()
    }

    /// Returns systemd's value of `LISTEN_FDNAMES` if it contains duplicates, which a tree's own socket names
    /// cannot reproduce.
    fn names_of_sockets(&self) -> Option<String> {
        let names = socket::names(self.graph, self.at);
        let several = names.iter().enumerate().any(|(at, name)| names[..at].contains(name));
        (several && !self.own).then(|| names.join(":"))
    }

    /// Converts the command lines of a key. Those that cannot be converted are reported and skipped.
    pub(super) fn lines_of(&mut self, key: &str) -> Vec<ImportedCommand> {
        self.used("Service", key);
        let mut found = Vec::new();
        for (assignment, line) in self.unit().loaded.commands("Service", key) {
            match command::import(&self.graph.host, &self.unit().loaded, &line, &self.variables) {
                Ok(mut command) => {
                    if self.own {
                        command.argv = command::looked_up(&command.argv).to_vec();
                    }
                    if let Some(why) = &command.privileges {
                        self.leave(assignment, why.clone());
                    }
                    found.push(command);
                }
                Err(why) => self.leave(assignment, why),
            }
        }
        found
    }

    pub(super) fn commands(&mut self, service: &Service) {
        let lines = self.lines_of("ExecStart");
        let written = self.unit().loaded.commands("Service", "ExecStart").len();
        // systemd rejects a second command unless the type is `oneshot`.
        let start = if service.kind == "oneshot" {
            ImportedCommand::sequence(&lines)
        } else {
            lines.first().cloned()
        };
        if start.as_ref().is_some_and(|start| start.may_fail) && service.restarts() {
            self.remarks.push("the tree does not ignore a failure of the command, despite the `-` prefix".to_owned());
        }
        match start.filter(|_| lines.len() == written) {
            // Do not substitute a dummy command: the service would appear to run but do nothing.
            None if written > 0 => self.set("command", UNWRITTEN),
            Some(start) => {
                let (argv, ready) = command::without_proxy(&start.argv);
                let argv = if self.own { command::looked_up(argv) } else { argv };
                match command::on_restart(argv).filter(|_| self.own) {
                    Some((first, again)) => {
                        self.set("command", list(first));
                        self.set("command_on_restart", list(again));
                    }
                    None => self.set("command", list(argv)),
                }
                ready.iter().for_each(|(key, value)| self.set(key, value.clone()));
            }
            None => self.set("command", list(["/bin/true"])),
        }
        let mut before = self.lines_of("ExecStartPre");
        if self.own {
            let made: Vec<String> = before.iter().filter_map(command::directories).flatten().collect();
            before.retain(|command| command::directories(command).is_none());
            if !made.is_empty() {
                self.left.retain(|left| left.key != "ExecStartPre");
                self.set("directories", list(&made));
            }
        }
        self.hooks("before_start", before);
        let mut posts = self.lines_of("ExecStartPost");
        for command in &posts {
            let found = command::asked(&command.argv).unwrap_or_default();
            found.iter().for_each(|(key, value)| self.set(key, value.clone()));
        }
        posts.retain(|command| command::asked(&command.argv).is_none());
        if self.own {
            // Drop the line that records readiness for the supervisor's `initial_start`.
            posts.retain(|command| !command.argv.iter().any(|word| word == UP));
            self.left.retain(|left| !(left.key == "ExecStartPost" && left.value.contains("/up-$1")));
        }
        if self.own
            && let Some([_, seconds]) =
                posts.first().map(|command| &command.argv[..]).filter(|a| a[0].ends_with("sleep"))
            && let Some(time) = values::span(seconds)
        {
            self.set("ready.settle", string(&show(time)));
            posts.remove(0);
        }
        self.hooks("after_ready", posts);
        let mut ends = self.lines_of("ExecStopPost");
        if self.own {
            // Drop woodward's own lines: the readiness proxy's cleanup, the "started" marker, and the stop of
            // the supervisor.
            let ours = |word: &str| {
                word.ends_with("--drain") || word.contains("/started-") || word.contains("-abort.service")
            };
            ends.retain(|command| !command.argv.iter().any(|word| ours(word)));
            self.left.retain(|left| !(left.key == "ExecStopPost" && ours(&left.value)));
        }
        self.hooks("after_stop", ends);
        if let Some(stop) = ImportedCommand::sequence(&self.lines_of("ExecStop")) {
            self.set("stop.command", list(&stop.argv));
        }
        self.reload(service);
    }

    fn reload(&mut self, service: &Service) {
        let lines = self.lines_of("ExecReload");
        let asked = self.text("ReloadSignal").and_then(|text| values::signal(&text));
        match (ImportedCommand::sequence(&lines), &lines[..]) {
            (Some(_), [one]) if command::kill(&one.line).is_some() => {
                let signal = command::kill(&one.line).unwrap_or_default();
                self.set("reload.signal", string(&signal));
            }
            (Some(reload), _) => self.set("reload.command", list(&reload.argv)),
            (None, _) if service.kind == "notify-reload" => {
                self.set("reload.signal", string(&signal_name(asked.unwrap_or(1))));
            }
            (None, _) => {}
        }
    }

    pub(super) fn hooks(&mut self, key: &str, hooks: Vec<ImportedCommand>) {
        let lists: Vec<String> = hooks.iter().map(|command| list(&command.tolerant().argv)).collect();
        match &lists[..] {
            [] => {}
            [one] => self.set(key, one.clone()),
            all => self.set(key, format!("[{}]", all.join(", "))),
        }
    }
}
