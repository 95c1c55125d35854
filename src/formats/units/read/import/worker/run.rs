//! Imports a service's commands, hooks and environment.

use std::collections::BTreeSet;

use woodward_model::tree::syntax::write::{list, string, table};
use woodward_model::util::values::durations::show;
use woodward_model::util::values::quantities::signal_name;

use super::super::UNWRITTEN;
use super::super::command::{self, ImportedCommand, Variables};
use super::super::{socket, timer};
use super::{Assignment, ServiceImporter};
use crate::units::escape;
use crate::units::native::UP;
use crate::units::read::graph::Service;
use crate::units::read::quoting;
use crate::units::read::values;
use crate::units::service::{split_stop_wait, without_pipe};

/// The variables that are always set by someone else too. At start there is no way to tell whether
/// an environment file set them, so they cannot be imported as defaults.
const PRESET_VARIABLES: &[&str] = &["PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "TERM"];

/// The directories that systemd creates: the key, the specifier of the parent, and the variable
/// that holds their paths.
pub(crate) const DIRECTORIES: &[(&str, &str, &str)] = &[
    ("RuntimeDirectory", "%t", "RUNTIME_DIRECTORY"),
    ("StateDirectory", "%S", "STATE_DIRECTORY"),
    ("CacheDirectory", "%C", "CACHE_DIRECTORY"),
    ("LogsDirectory", "%L", "LOGS_DIRECTORY"),
    ("ConfigurationDirectory", "%E", "CONFIGURATION_DIRECTORY"),
];

impl<'s> ServiceImporter<'s> {
    /// Imports the environment. In systemd an environment file overrides `Environment=`, but in a
    /// tree it is the reverse. So if there are files, the `Environment=` values are passed to
    /// each command as defaults.
    pub(super) fn import_environment(&mut self) {
        let passed = self.take_words("PassEnvironment");
        let mut unset = self.take_words("UnsetEnvironment");

        let mut pairs: Vec<(String, String)> = self.directory_variables();
        if let Some(file) = self.pid_file() {
            pairs.push(("PIDFILE".to_owned(), file));
        }
        pairs.extend(self.assigned_variables());
        // The last assignment to a variable wins.
        let mut assigned = BTreeSet::new();
        pairs.reverse();
        pairs.retain(|(name, _)| assigned.insert(name.clone()));
        pairs.reverse();
        if !self.generated {
            pairs.retain(|(name, value)| {
                !unset.iter().any(|u| u == name || *u == format!("{name}={value}"))
            });
        }

        let mut inherited =
            if self.generated { Vec::new() } else { self.manager.environment(self.graph) };
        let mut set_elsewhere = BTreeSet::new();
        set_elsewhere
            .extend(pairs.iter().chain(&inherited).map(|(name, _)| name).chain(&passed).cloned());
        set_elsewhere.extend(PRESET_VARIABLES.iter().map(|name| (*name).to_owned()));
        let from_files = self.take_environment_files(set_elsewhere);
        let files = &from_files.entries;
        let copied = from_files.differing();
        unset.extend(from_files.surplus());

        let may_have_others = !files.is_empty() || !copied.is_empty() || !passed.is_empty();
        let is_inherited = |name: &String| inherited.iter().any(|(other, _)| other == name);
        // A variable that the unit does not assign may still be set at the start, as
        // `NOTIFY_SOCKET` is.
        let is_set_elsewhere = |name: &String| {
            may_have_others
                || is_inherited(name)
                || PRESET_VARIABLES.contains(&&**name)
                || !assigned.contains(name)
        };
        unset.retain(|name| !self.generated && is_set_elsewhere(name));

        let is_overridable = |(name, _): &(String, String)| {
            !files.is_empty()
                && !self.generated
                && !PRESET_VARIABLES.contains(&&**name)
                && !is_inherited(name)
                && !name.ends_with("_DIRECTORY")
        };
        let (defaults, mut fixed): (Vec<_>, Vec<_>) = pairs.into_iter().partition(is_overridable);
        fixed.retain(|(name, _)| !from_files.under_systemd.contains_key(name));
        if !files.is_empty()
            && !self.generated
            && let Some((name, _)) =
                fixed.iter().find(|(name, _)| PRESET_VARIABLES.contains(&&**name))
        {
            self.ledger.notes
                .push(format!("in the tree, {name} from `Environment=` overrides the environment files; under systemd the files override it"));
        }

        let has_user = fixed.iter().any(|(name, _)| name == "USER")
            || is_inherited(&"USER".to_owned())
            || passed.iter().any(|name| name == "USER")
            || from_files.under_systemd.contains_key("USER");
        if self.gets_user_of_root() && !has_user {
            fixed.push(("USER".to_owned(), "root".to_owned()));
        }

        if !files.is_empty() {
            self.set("environment_file", list(files));
        }
        if !fixed.is_empty() || !copied.is_empty() {
            let written =
                fixed.iter().chain(&copied).map(|(name, value)| (name.clone(), string(value)));
            self.set("environment", table(written));
        }
        if !passed.is_empty() {
            self.set("pass_environment", list(&passed));
        }

        let sets_path = assigned
            .iter()
            .chain(&passed)
            .chain(from_files.under_systemd.keys())
            .any(|name| name == "PATH");
        let has_own_path = !self.generated
            && self.unit().loaded.last("Service", "ExecSearchPath").is_none()
            && (sets_path || self.manager.default_environment(self.graph).0.contains_key("PATH"));
        // A command line can use the manager's variables. Their values are known unless something
        // may change them.
        inherited.retain(|(name, _)| !may_have_others && !PRESET_VARIABLES.contains(&&**name));

        let given = self.duplicate_socket_names().map(|names| ("LISTEN_FDNAMES".to_owned(), names));
        self.variables = Variables {
            known: inherited.into_iter().chain(fixed).collect(),
            has_own_path,
            may_have_others,
            defaults,
            forced: given.into_iter().collect(),
            unset,
        };
    }

    /// Returns whether systemd sets `USER=root`, as it does since 255 for a system service without
    /// a user.
    fn gets_user_of_root(&self) -> bool {
        let loaded = &self.unit().loaded;
        let is_dynamic =
            values::boolean(&loaded.text("Service", "DynamicUser", "no")) == Some(true);
        let has_user = is_dynamic || loaded.last("Service", "User").is_some();

        self.graph.release.0 >= 255 && !self.generated && !self.manager.is_user && !has_user
    }

    /// Returns the value of `$PIDFILE`, which systemd sets for a service with `PIDFile=`.
    fn pid_file(&self) -> Option<String> {
        let loaded = &self.unit().loaded;
        let assignment = loaded
            .last("Service", "PIDFile")
            .filter(|assignment| !self.generated && !assignment.value.is_empty())?;
        let file = self.graph.host.fill(loaded, &assignment.value).ok()?;
        Some(if file.starts_with('/') { file } else { format!("/run/{file}") })
    }

    /// Returns the variables that `Environment=` assigns, in order.
    fn assigned_variables(&mut self) -> Vec<(String, String)> {
        let mut pairs = self.take_parsed_words("Environment", |text| {
            let (name, value) =
                text.split_once('=').filter(|(name, _)| escape::is_variable(name, ""))?;
            Some((name.to_owned(), value.to_owned()))
        });
        for (key, headers) in crate::units::probe_options::take_headers(&mut pairs) {
            self.set(key, headers);
        }
        pairs.retain(|(name, _)| !self.generated || !name.starts_with("WOODWARD_"));
        pairs
    }

    /// Returns the variables in which systemd passes the paths of the directories that it creates.
    fn directory_variables(&self) -> Vec<(String, String)> {
        let one = |(key, root, variable): &(&str, &str, &str)| {
            let root = self.expand_specifiers(root).ok()?;
            let words = self.unit().loaded.words("Service", key);
            let paths =
                words.iter().filter_map(|(_, word)| self.expand_specifiers(&word.text).ok());
            let paths: Vec<String> = paths
                .map(|name| format!("{root}/{}", name.split(':').next().unwrap_or(&name)))
                .collect();
            (!paths.is_empty() && !self.generated)
                .then(|| ((*variable).to_owned(), paths.join(":")))
        };
        DIRECTORIES.iter().filter_map(one).collect()
    }

    /// Returns systemd's value of `LISTEN_FDNAMES` if it contains duplicates, which a tree's own
    /// socket names cannot reproduce.
    fn duplicate_socket_names(&self) -> Option<String> {
        let names = socket::descriptor_names(self.graph, self.at);
        let several = names.iter().enumerate().any(|(at, name)| names[..at].contains(name));
        (several && !self.generated).then(|| names.join(":"))
    }

    /// Converts the command lines of a key. Those that cannot be converted are reported and
    /// skipped.
    pub(super) fn take_commands(&mut self, key: &str) -> Vec<ImportedCommand> {
        let mut found = Vec::new();
        let commands = |assignment: &'s Assignment| {
            quoting::commands(&assignment.value).0.into_iter().map(move |line| (assignment, line))
        };
        for (assignment, line) in
            self.ledger.take_all("Service", key).into_iter().flat_map(commands)
        {
            match command::import(&self.graph.host, &self.unit().loaded, &line, &self.variables) {
                Ok(mut command) => {
                    if self.generated {
                        let argv = command::strip_variables(&command.argv);
                        command.argv = without_pipe(command::strip_env_lookup(&argv)).to_vec();
                    }
                    if let Some(why) = &command.privileges {
                        self.skip_line(assignment, why.clone());
                    }
                    self.report_implicit_lookups(assignment, &command);
                    found.push(command);
                }
                Err(why) => self.skip_line(assignment, why),
            }
        }
        found
    }

    /// Reports a program that a tree would look for elsewhere, and variables that only systemd
    /// sets.
    fn report_implicit_lookups(&mut self, line: &Assignment, command: &ImportedCommand) {
        let is_bare = command.line.first().is_some_and(|program| !program.contains('/'));
        if self.variables.has_own_path && is_bare && command::kill_signal(&command.line).is_none() {
            let text = "the program is not in systemd's search path on this host, and the tree looks for it in the \
                        service's own PATH; write its absolute path";
            self.ledger.note_line(line, text);
        }

        for name in ["INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID"] {
            if !self.generated && line.value.replace("${", "$").contains(&format!("${name}")) {
                self.skip_line(line, format!("a tree does not set ${name}"));
            }
        }
    }

    pub(super) fn import_commands(&mut self, service: &Service) {
        let lines = self.take_commands("ExecStart");
        let written = self.unit().loaded.commands("Service", "ExecStart").len();
        let mut posts = self.take_commands("ExecStartPost");
        let final_steps = self.take_final_steps(service, &mut posts);
        // systemd rejects a second command unless the type is `oneshot`.
        let start = if service.kind == "oneshot" {
            ImportedCommand::sequence(&[lines.clone(), final_steps].concat())
        } else {
            lines.first().cloned()
        };

        if service.kind != "oneshot" && written > 1 {
            for line in self.unit().loaded.many("Service", "ExecStart") {
                self.skip_line(
                    line,
                    "only a one-shot can have several commands; the tree runs the first",
                );
            }
        }
        if start.as_ref().is_some_and(|start| start.may_fail) {
            self.ledger.notes.push(
                "the tree does not ignore a failure of the command, despite the `-` prefix"
                    .to_owned(),
            );
        }

        let are_all_converted = lines.len() == written;
        match start.filter(|_| are_all_converted) {
            // Do not substitute a dummy command: the service would appear to run but do nothing.
            None if written > 0 => self.set("command", UNWRITTEN),
            Some(start) => {
                let (argv, ready) = command::strip_ready_wrapper(&start.argv);
                let plain = command::strip_variables(argv);
                let argv = if self.generated {
                    without_pipe(command::strip_env_lookup(&plain))
                } else {
                    argv
                };
                if self.generated
                    && let Some((first, again)) = command::split_command_on_restart(argv)
                {
                    self.set("command", list(first));
                    self.set("command_on_restart", list(again));
                } else {
                    self.set("command", list(argv));
                }
                self.command = argv.to_vec();
                for (key, value) in &ready {
                    self.set(key, value.clone());
                }
            }
            None if self.unit().loaded.last("Service", "ExecStart").is_some() => {
                self.set("command", UNWRITTEN)
            }
            None => self.set("command", list(["/bin/true"])),
        }

        self.import_before_start(service);
        self.import_after_ready(posts);
        self.import_after_stop(service);
        self.import_stop_command(service);
        self.import_reload(service);
    }

    fn import_before_start(&mut self, service: &Service) {
        let mut before = self.take_path_conditions(service);
        before.extend(self.take_directory_modes());
        before.extend(self.take_commands("ExecStartPre"));
        if self.generated {
            let made: Vec<String> =
                before.iter().filter_map(command::created_directories).flatten().collect();
            before.retain(|command| command::created_directories(command).is_none());
            if !made.is_empty() {
                self.ledger.left.retain(|left| left.key != "ExecStartPre");
                self.set("directories", list(&made));
            }
        }
        self.set_hooks("before_start", before);
    }

    /// Converts the `ExecStartPost=` commands to readiness keys and `after_ready` hooks.
    fn import_after_ready(&mut self, mut posts: Vec<ImportedCommand>) {
        for command in &posts {
            let found = command::ready_keys(&command.argv).unwrap_or_default();
            for (key, value) in &found {
                self.set(key, value.clone());
            }
        }
        posts.retain(|command| command::ready_keys(&command.argv).is_none());
        if self.generated {
            // Drop the line that records readiness for the supervisor's `initial_start`.
            posts.retain(|command| !command.argv.iter().any(|word| word == UP));
            self.ledger
                .left
                .retain(|left| !(left.key == "ExecStartPost" && left.value.contains("/up-$1")));
        }

        if self.generated
            && let Some([_, seconds]) =
                posts.first().map(|command| &command.argv[..]).filter(|a| a[0].ends_with("sleep"))
            && let Some(time) = values::span(seconds)
        {
            self.set("ready.settle", string(&show(time)));
            posts.remove(0);
        }
        self.set_hooks("after_ready", posts);
    }

    fn import_after_stop(&mut self, service: &Service) {
        let mut hooks = self.take_commands("ExecStopPost");
        if self.generated {
            // Drop woodward's own lines: the readiness proxy's cleanup, the "started" marker, and
            // the stop of the supervisor.
            let is_own = |word: &str| {
                word.ends_with("--drain")
                    || word.contains("/started-")
                    || word.contains("-abort.service")
            };
            hooks.retain(|command| !command.argv.iter().any(|word| is_own(word)));
            self.ledger.left.retain(|left| !(left.key == "ExecStopPost" && is_own(&left.value)));
            // Every generated `after_stop` hook has the prefix `-`, because its failure is only
            // reported.
            for command in &mut hooks {
                command.may_fail = false;
            }
        }
        if self.remains_active(service) {
            for line in self.unit().loaded.many("Service", "ExecStopPost") {
                self.skip_line(line, "an `after_stop` hook would run as soon as the one-shot has finished, so the command was left out");
            }
        } else {
            self.set_hooks("after_stop", hooks);
        }
    }

    fn import_stop_command(&mut self, service: &Service) {
        if let Some(stop) = ImportedCommand::sequence(&self.take_commands("ExecStop")) {
            match split_stop_wait(&stop.argv) {
                Some((command, wait)) => {
                    self.set("stop.command", list(command));
                    self.set("stop.wait", string(&show(wait)));
                }
                // A generated unit has the `-` prefix whatever its tree says.
                None if self.generated => self.set("stop.command", list(&stop.argv)),
                None => self.set("stop.command", list(&stop.with_failure_ignored().argv)),
            }
            if service.kind == "oneshot" && !self.generated {
                for line in self.unit().loaded.many("Service", "ExecStop") {
                    self.skip_line(line, "in a tree, a one-shot that has finished is not stopped, so this command does not run");
                }
            }
        }
    }

    /// Removes and returns the `ExecStartPost=` commands of a one-shot, which runs no `after_ready`
    /// hook in a tree.
    fn take_final_steps(
        &mut self,
        service: &Service,
        posts: &mut Vec<ImportedCommand>,
    ) -> Vec<ImportedCommand> {
        if self.generated || posts.is_empty() {
            return Vec::new();
        }

        let loaded = &self.unit().loaded;
        if service.kind == "oneshot" {
            if loaded.last("Service", "SuccessExitStatus").is_some() {
                self.ledger.note(
                    "Service",
                    "ExecStartPost",
                    "in the tree, this runs only after the exit status 0",
                );
            }
            return std::mem::take(posts);
        }
        if timer::is_job(self.graph, self.at) {
            posts.clear();
            for line in loaded.many("Service", "ExecStartPost") {
                self.skip_line(
                    line,
                    "a scheduled job runs no `after_ready` hook; add this to its command",
                );
            }
        }
        Vec::new()
    }

    /// Converts the `*DirectoryMode=` keys to commands. The directories belong to the service's
    /// user, so a hook can change their mode.
    fn take_directory_modes(&mut self) -> Vec<ImportedCommand> {
        let variables = self.directory_variables();
        let mut commands = Vec::new();
        let umask = self.unit().loaded.text("Service", "UMask", "0022");
        let umask = u32::from_str_radix(&umask, 8).unwrap_or(0o022);

        for (key, _, variable) in DIRECTORIES {
            // A tree applies the umask to a new directory on a disk, whereas systemd does not.
            let created = if key.starts_with("Runtime") { 0o755 } else { 0o700 | (0o055 & !umask) };
            let key = format!("{key}Mode");
            let parse =
                |text: &str| u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
            let mode = match self.take_parsed(&key, parse) {
                Some(mode) => mode,
                None if created != 0o755 => 0o755,
                None => continue,
            };

            match variables.iter().find(|(name, _)| name == variable) {
                None => self.ignore(&key, "the unit has no such directory"),
                Some(_) if mode == created => self.ignore(&key, "this is the default"),
                Some((_, paths)) => {
                    let mut argv = vec!["/bin/chmod".to_owned(), format!("{mode:04o}")];
                    argv.extend(paths.split(':').map(str::to_owned));
                    // An existing directory in /etc belongs to root, and systemd leaves its mode
                    // alone too.
                    let may_fail = key == "ConfigurationDirectoryMode";
                    commands.push(ImportedCommand { argv, may_fail, ..ImportedCommand::default() });
                }
            }
        }

        commands
    }

    /// Converts `ConditionPathExists=` to commands that fail the start. systemd skips the start
    /// without a failure, so the line is not converted for a one-shot or for a service that
    /// other services wait for.
    fn take_path_conditions(&mut self, service: &Service) -> Vec<ImportedCommand> {
        let is_awaited = self.members.iter().any(|other| self.graph.is_after(*other, self.at));
        if self.generated || service.kind == "oneshot" || is_awaited {
            return Vec::new();
        }
        let mut tests = Vec::new();
        for line in self.ledger.take_all("Unit", "ConditionPathExists") {
            let text = self.expand_specifiers(&line.value).unwrap_or_default();
            let path = text.strip_prefix('!').unwrap_or(&text);
            if !path.starts_with('/') {
                self.skip_line(line, "only a condition with one absolute path can be converted");
                continue;
            }
            let negation = text.starts_with('!').then_some("!");
            let words = ["/usr/bin/test"].into_iter().chain(negation).chain(["-e", path]);
            tests.push(ImportedCommand {
                argv: words.map(str::to_owned).collect(),
                ..ImportedCommand::default()
            });
            self.ledger.note_line(line, "a `before_start` hook checks this as the service's user, and fails the start that systemd would skip");
        }
        tests
    }

    fn import_reload(&mut self, service: &Service) {
        let reported = self.ledger.left.len();
        let lines = self.take_commands("ExecReload");
        match (ImportedCommand::sequence(&lines), &lines[..]) {
            (Some(_), [one]) if command::kill_signal(&one.line).is_some() => {
                let signal = command::kill_signal(&one.line).unwrap_or_default();
                self.set("reload.signal", string(&signal));
                // woodward sends the signal itself, so a prefix that asks for privileges is
                // honoured.
                if self.unit().loaded.commands("Service", "ExecReload").len() == 1 {
                    self.ledger.left.truncate(reported);
                }
            }
            (Some(reload), _) => self.set("reload.command", list(&reload.argv)),
            (None, _) if service.kind == "notify-reload" => {
                let signal = self.take_parsed("ReloadSignal", values::signal);
                self.set("reload.signal", string(&signal_name(signal.unwrap_or(1))));
            }
            (None, _) => {}
        }
    }

    pub(super) fn set_hooks(&mut self, key: &str, hooks: Vec<ImportedCommand>) {
        let lists: Vec<String> =
            hooks.iter().map(|command| list(&command.with_failure_ignored().argv)).collect();
        match &lists[..] {
            [] => {}
            [one] => self.set(key, one.clone()),
            all => self.set(key, format!("[{}]", all.join(", "))),
        }
    }
}
