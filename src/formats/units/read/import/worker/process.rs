//! Imports a service's process settings: user, limits, standard streams, resources, capabilities
//! and sockets.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::plan::credentials;
use woodward_model::plan::sandbox::CAPABILITIES;
use woodward_model::plan::scheduling::{CpuScheduling, IoScheduling};
use woodward_model::tree::syntax::write::{list, string, table};
use woodward_model::util::values::quantities;

use super::super::ledger::INVALID;
use super::super::{Left, socket};
use super::run::DIRECTORIES;
use super::{Assignment, ServiceImporter};
use crate::units::read::text::BLANKS;
use crate::units::read::values;

impl ServiceImporter<'_> {
    pub(super) fn import_identity(&mut self) {
        for (key, tree_key) in [("User", "user"), ("Group", "group")] {
            if let Some(text) = self.take_text(key) {
                self.set(tree_key, string(&text));
            }
        }
        self.import_dynamic_user();
        let groups = self.take_words("SupplementaryGroups");
        if !groups.is_empty() {
            self.set("supplementary_groups", list(&groups));
        }

        if let Some(mask) = self.take_text("UMask") {
            self.set("umask", string(&mask));
        }
        for (key, tree_key) in [("Nice", "nice"), ("OOMScoreAdjust", "oom_score_adjust")] {
            if let Some(number) = self.take_parsed(key, |text| text.parse::<i32>().ok()) {
                self.set(tree_key, number.to_string());
            }
        }
        self.import_cpu_affinity();
        self.import_scheduling();

        if let Some(directory) = self.take("WorkingDirectory") {
            if directory.value.starts_with('-') && !self.generated {
                self.ledger
                    .note_line(directory, "in a tree, the start fails if the directory is missing");
            }
            let root = self.unit().loaded.last("Service", "User").is_none();
            match self.expand_specifiers(directory.value.trim_start_matches('-')) {
                Ok(path) if path.starts_with('/') => self.set("working_directory", string(&path)),
                Ok(path) if path == "~" && root => match self.expand_specifiers("%h") {
                    Ok(home) => self.set("working_directory", string(&home)),
                    Err(why) => self.skip_line(directory, why),
                },
                Ok(path) if path == "~" => {
                    self.skip_line(directory, "specify the path of the user's home directory")
                }
                Ok(_) => self.skip_line(directory, "systemd rejects a path that is not absolute"),
                Err(why) => self.skip_line(directory, why),
            }
        }

        let limits: Vec<(String, String)> =
            RLIMITS.iter().filter_map(|name| self.import_rlimit(name)).collect();
        if !limits.is_empty() {
            self.set("limits", table(limits));
        }

        let hooks = ["ExecStartPre", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"];
        if hooks.iter().all(|key| self.unit().loaded.many("Service", key).is_empty()) {
            self.ignore(
                "PermissionsStartOnly",
                "the service has no other command that this would apply to",
            );
        }

        let mut directories = Vec::new();
        for (key, root, _) in DIRECTORIES {
            let root = self.expand_specifiers(root).unwrap_or_default();
            for line in self
                .unit()
                .loaded
                .many("Service", key)
                .into_iter()
                .filter(|a| a.value.contains(':'))
            {
                self.skip_line(line, "the directory is created, but not the symbolic link to it");
            }
            directories.extend(
                self.take_words(key)
                    .iter()
                    .map(|name| format!("{root}/{}", name.split(':').next().unwrap_or(name))),
            );
        }
        if !directories.is_empty() {
            if directories.iter().any(|path| path.starts_with("/run/")) {
                self.ledger
                    .notes
                    .push("directories in /run are not removed when the service stops".to_owned());
            }
            self.set("directories", list(&directories));
        }
    }

    fn import_cpu_affinity(&mut self) {
        let mut all = BTreeSet::new();
        for line in self.ledger.take_all("Service", "CPUAffinity") {
            match quantities::cpus(&line.value) {
                Ok(cpus) => all.extend(cpus),
                Err(_) => self.skip_line(line, "`cpu_affinity` takes only CPU numbers and ranges"),
            }
        }
        if !all.is_empty() {
            self.set("cpu_affinity", string(&quantities::show_cpus(&Vec::from_iter(all))));
        }
    }

    fn import_scheduling(&mut self) {
        let number =
            |max: u8| move |text: &str| text.parse::<u8>().ok().filter(|number| *number <= max);
        let cpu =
            self.take_parsed("CPUSchedulingPolicy", |name| CpuScheduling::new(name, None, false));
        if let Some(cpu) = cpu {
            self.set("cpu_scheduling_policy", string(cpu.policy_name()));
        }
        if !cpu.is_some_and(CpuScheduling::is_real_time) {
            self.ignore("CPUSchedulingPriority", "only the policies fifo and rr have priorities");
        } else if let Some(priority) = self.take_parsed("CPUSchedulingPriority", number(99)) {
            self.set("cpu_scheduling_priority", priority.max(1).to_string());
        }
        if self.take_parsed("CPUSchedulingResetOnFork", values::boolean) == Some(true) {
            self.set("cpu_scheduling_reset_on_fork", "true");
        }

        let io = self.take_parsed("IOSchedulingClass", |name| match name {
            "1" => IoScheduling::new("realtime", None),
            // systemd treats the class `none` as best-effort.
            "none" | "0" | "2" => IoScheduling::new("best-effort", None),
            "3" => IoScheduling::new("idle", None),
            _ => IoScheduling::new(name, None),
        });
        if let Some(io) = io {
            self.set("io_scheduling_class", string(io.class_name()));
        }
        if io.is_some_and(|io| io.priority.is_none()) {
            self.ignore("IOSchedulingPriority", "the class idle has no priorities");
        } else if let Some(priority) = self.take_parsed("IOSchedulingPriority", number(7)) {
            self.set("io_scheduling_priority", priority.to_string());
        }
    }

    pub(super) fn import_rlimit(&mut self, name: &str) -> Option<(String, String)> {
        let key = format!("Limit{}", name.to_uppercase());
        let value = string(&self.take_parsed(&key, |text| rlimit(name, text))?);
        let line = self.take(&key)?;
        if !self.ledger.accepts(line, &format!("limits.{name}"), &value) {
            return None;
        }
        Some((name.to_owned(), value))
    }

    pub(super) fn import_streams(&mut self) {
        self.ignore(
            "SyslogIdentifier",
            "the identifier in the journal is the service's path in the tree",
        );

        let output = self.take("StandardOutput");
        if let Some(line) = output.filter(|a| a.value == "inherit") {
            self.ledger.comment_line(line, "the tree keeps the output in its log");
        }
        let output = output.filter(|a| a.value != "inherit");
        if let Some(output) = output.filter(|a| destination(a) != "journal") {
            self.import_destination("output", output);
        }
        let same = output.map_or("journal", destination);
        if let Some(errors) =
            self.take("StandardError").filter(|a| a.value != "inherit" && destination(a) != same)
        {
            self.import_destination("stderr", errors);
        }
        if let Some(input) = self.take("StandardInput").filter(|a| a.value != "null") {
            self.skip_line(
                input,
                "in a tree, standard input can only be /dev/null or a pipe that stays open",
            );
        }
    }

    /// Converts `StandardOutput=` or `StandardError=` to the tree key `key`.
    fn import_destination(&mut self, key: &str, assignment: &Assignment) {
        match assignment.value.split_once(':').unwrap_or((destination(assignment), "")) {
            (name @ ("journal" | "null"), "") => self.set(key, string(name)),
            (how @ ("file" | "append" | "truncate"), path) if !path.is_empty() => {
                if how != "append" {
                    self.ledger.note_line(assignment, "a tree always appends to the file");
                }
                let access = self.log_file_access(path);
                match self.expand_specifiers(path) {
                    Ok(path) => {
                        self.set(key, table([("file", string(&path))].into_iter().chain(access)))
                    }
                    Err(why) => self.skip_line(assignment, why),
                }
            }
            _ => self.skip_line(
                assignment,
                "a tree can send output only to the journal, to a file or to /dev/null",
            ),
        }
    }

    /// Returns the `user`, `group` and `mode` of a log file, from the generated unit that creates
    /// the file.
    fn log_file_access(&self, file: &str) -> Vec<(&'static str, String)> {
        let graph = self.graph;
        let required = graph.edges_from(self.at, &["Requires"]).filter_map(|edge| edge.to);
        let commands =
            required.flat_map(|at| graph.units[at].loaded.commands("Service", "ExecStart"));
        let mut access = Vec::new();
        for (_, command) in commands {
            let argv: Vec<&str> = command.argv.iter().map(|word| word.text.as_str()).collect();
            if let [_, "units", "log-file", flags @ .., "--", created] = &argv[..]
                && created.replace("$$", "$") == file
            {
                for (key, prefix) in
                    [("user", "--user="), ("group", "--group="), ("mode", "--mode=")]
                {
                    if let Some(value) = flags.iter().find_map(|flag| flag.strip_prefix(prefix)) {
                        access.push((key, string(value)));
                    }
                }
                if flags.contains(&"--preserve") {
                    access.push(("preserve", "true".to_owned()));
                }
                break;
            }
        }
        access
    }

    pub(super) fn import_credentials(&mut self) {
        // A later line replaces an earlier one with the same name.
        let mut sources = BTreeMap::new();
        for assignment in self.ledger.take_all("Service", "LoadCredential") {
            match self
                .expand_specifiers(&assignment.value)
                .as_ref()
                .map(|text| text.split_once(':'))
            {
                Ok(Some((name, _))) if !credentials::is_valid_name(name) => {
                    self.skip_line(
                        assignment,
                        "the name of a credential may contain only letters, digits and _ . @ -",
                    );
                }
                Ok(Some((name, source))) if source.starts_with('/') => {
                    sources.insert(name.to_owned(), string(source));
                }
                Ok(_) => self.skip_line(
                    assignment,
                    "a tree has no credential store; give the absolute path of the file",
                ),
                Err(why) => self.skip_line(assignment, why),
            }
        }
        if !sources.is_empty() {
            self.set("credentials", table(sources));
        }
    }

    pub(super) fn import_resources(&mut self) {
        for (key, tree_key) in [("MemoryMax", "memory_max"), ("MemoryHigh", "memory_high")] {
            let Some(a) = self.take(key) else { continue };
            match values::size(&a.value) {
                Some(u64::MAX) => self.set(tree_key, "\"infinity\""),
                Some(0) => self.skip_line(a, "systemd ignores a limit of 0"),
                Some(bytes) => self.set(tree_key, string(&bytes.to_string())),
                None if !a.value.ends_with('%') => self.skip_line(a, INVALID),
                None => self.skip_line(a, "a percentage of the host's memory is not supported"),
            }
        }

        for (key, tree_key) in [("CPUWeight", "cpu_weight"), ("IOWeight", "io_weight")] {
            let Some(a) = self.take(key) else { continue };
            match a.value.parse::<u32>() {
                Ok(number) => self.set(tree_key, number.to_string()),
                Err(_) => self.skip_line(a, "not a number"),
            }
        }
        if let Some(quota) = self.take_text("CPUQuota") {
            self.set("cpu_quota", string(&quota));
        }

        if let Some(a) = self.take("TasksMax") {
            match &*a.value {
                "infinity" if self.generated => {}
                "infinity" => self.set("tasks_max", "\"infinity\""),
                text => match text.parse::<u32>() {
                    Ok(number) => self.set("tasks_max", number.to_string()),
                    Err(_) if !text.ends_with('%') => self.skip_line(a, INVALID),
                    Err(_) => {
                        self.skip_line(a, "a percentage of the host's task limit is not supported")
                    }
                },
            }
        }

        for (key, tree_key) in
            [("NoNewPrivileges", "no_new_privileges"), ("PrivateTmp", "private_tmp")]
        {
            if self.take_parsed(key, values::boolean) == Some(true) {
                self.set(tree_key, "true");
            }
        }

        // The hooks that the import adds, such as a `chmod` of a directory, do not use /tmp.
        let hooks = [
            ("ExecStartPre", "before_start"),
            ("ExecStartPost", "after_ready"),
            ("ExecStopPost", "after_stop"),
        ];
        let has_own_hook = hooks.iter().any(|(line, key)| {
            self.has_key(key) && !self.unit().loaded.many("Service", line).is_empty()
        });
        if !self.generated && self.has_key("private_tmp") && has_own_hook {
            let text = "each hook gets an empty /tmp of its own; use another directory to share files with the service";
            self.ledger.note("Service", "PrivateTmp", text);
        }
        self.import_read_only_paths();
        self.import_capabilities();
    }

    /// Imports the capability sets. In a tree, a non-root service is granted every capability that
    /// it lists. In systemd it is granted only the ambient ones, and the bounding set is just
    /// an upper limit.
    fn import_capabilities(&mut self) {
        let bounding = self.capability_set("CapabilityBoundingSet", true);
        let ambient = self.capability_set("AmbientCapabilities", false);
        let loaded = &self.unit().loaded;
        let root = match loaded.last("Service", "User") {
            Some(user) => matches!(&*user.value, "root" | "0"),
            None => loaded
                .last("Service", "DynamicUser")
                .is_none_or(|a| values::boolean(&a.value) != Some(true)),
        };
        let has = if root {
            bounding.clone()
        } else {
            ambient.or_else(|| bounding.clone().filter(Vec::is_empty))
        };
        if let Some(has) = &has {
            self.set("capabilities", list(has));
        }
        if !root && bounding.is_none() && has.is_some() {
            self.ledger.notes.push(
                "programs that the service executes cannot gain more capabilities than it has"
                    .to_owned(),
            );
        }
        if !root && bounding.is_some() && bounding != has {
            for a in loaded.many("Service", "CapabilityBoundingSet") {
                self.skip_line(a, "this line only limits capabilities, whereas `capabilities` in a tree would grant them to the service's `user`");
            }
        }
    }

    /// Combines the lines of a capability key as systemd does, or returns `None` if there are none.
    /// `all` is true if the set starts out full.
    fn capability_set(&mut self, key: &str, all: bool) -> Option<Vec<String>> {
        for line in self.ledger.take_all("Service", key) {
            let is_known =
                |word: &str| CAPABILITIES.iter().any(|name| word.eq_ignore_ascii_case(name));
            if !line.value.trim_start_matches('~').split_whitespace().all(is_known) {
                self.skip_line(line, INVALID);
            }
        }

        // An empty line counts too: it clears the set.
        let mut lines = self.unit().loaded.all("Service", key).peekable();
        lines.peek()?;

        let initial: Vec<bool> = vec![all; CAPABILITIES.len()];
        let mut set = initial.clone();
        for line in lines {
            let (rest, inverted) =
                line.value.strip_prefix('~').map_or((&*line.value, false), |rest| (rest, true));
            let named = |name: &str| rest.split(BLANKS).any(|word| word.eq_ignore_ascii_case(name));
            let fresh = set == initial || rest.trim().is_empty();
            set = CAPABILITIES
                .iter()
                .zip(&set)
                .map(|(name, had)| match (fresh, inverted) {
                    (true, _) => named(name) != inverted,
                    (false, true) => *had && !named(name),
                    (false, false) => *had || named(name),
                })
                .collect();
        }

        let has = CAPABILITIES.iter().zip(&set).filter(|(_, has)| **has);
        Some(has.map(|(name, _)| (*name).to_owned()).collect())
    }

    /// Imports `DynamicUser=` as a fixed user. Trees have no dynamic users, and the service must
    /// not run as root instead.
    fn import_dynamic_user(&mut self) {
        let is_dynamic = self.take_parsed("DynamicUser", values::boolean) == Some(true);
        let Some(dynamic) = self.take("DynamicUser") else { return };
        if !is_dynamic {
            return;
        }
        let name = match self.unit().loaded.last("Service", "User") {
            Some(user) => user.value.clone(),
            None => {
                let name = &self.unit().loaded.name;
                let stem = name.full.strip_suffix(".service").unwrap_or(&name.full);
                let fits = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
                let name: String = stem.chars().filter(|c| fits(*c)).collect();
                self.set("user", string(&name));
                name
            }
        };
        self.skip_line(
            dynamic,
            format!("trees have no dynamic users; create the user with `adduser --system --group {name}`"),
        );
    }

    /// Returns whether a tree can start the service at its first connection. If not, the difference
    /// is reported.
    fn can_be_lazy(&mut self) -> bool {
        if self.has_key("kind") {
            let why = "a one-shot runs when the tree starts, not at each connection";
            self.ledger.left.push(Left::of_unit(self.graph.name(self.at), "Sockets", why));
            false
        } else if self.has_key("ready") || self.has_key("after_ready") {
            let text = "the service starts with the tree; to start it at the first connection, remove `ready` and \
                        `after_ready`, and add `lazy = true` to `listen`";
            self.ledger.notes.push(text.to_owned());
            false
        } else {
            true
        }
    }

    pub(super) fn import_sockets(&mut self) {
        let (listen, sockets) = socket::listen(self.graph, self.at, self.members, &mut self.ledger);
        let graph = self.graph;
        self.take_parsed_words("Sockets", |name| {
            graph.find(name).filter(|socket| sockets.contains(socket))
        });
        if !listen.is_empty() {
            let wanted = self.graph.naming(self.at, &["Wants", "Requires", "BindsTo", "Upholds"]);
            let installed = self.unit().loaded.assignments.iter().any(|a| a.section == "Install");
            if !self.generated && self.has_key("restart") && !self.has_key("kind") {
                let text = "a connection does not start the service again after it has exited, as it does under \
                            systemd; set `restart = \"permanent\"` to keep it available";
                self.ledger.notes.push(text.to_owned());
            }
            let on_demand =
                !installed && wanted.into_iter().all(|edge| sockets.contains(&edge.from));
            let lazy = on_demand && self.can_be_lazy();
            let one = |mut pairs: Vec<(&'static str, String)>| {
                if lazy {
                    pairs.push(("lazy", "true".to_owned()));
                }
                table(pairs)
            };
            let all: Vec<String> = listen.into_iter().map(one).collect();
            self.set("listen", format!("[{}]", all.join(", ")));
        }
    }
}

/// Converts the value of the resource limit `name`, such as `nofile`.
pub(crate) fn rlimit(name: &str, value: &str) -> Option<String> {
    let one = |text: &str| match (name, values::size(text)) {
        (_, Some(u64::MAX)) => Some("infinity".to_owned()),
        _ if text.parse::<u64>().is_ok() => Some(text.to_owned()),
        ("cpu", _) => values::span(text).map(|time| time.as_secs().to_string()),
        ("rttime", _) => values::span(text).map(|time| time.as_micros().to_string()),
        (_, size) => size.map(|number| number.to_string()),
    };
    Some(value.split(':').map(one).collect::<Option<Vec<String>>>()?.join(":"))
}

/// Returns the destination of an output stream. systemd reads the obsolete `syslog` as `journal`.
fn destination(line: &Assignment) -> &str {
    if line.value == "syslog" { "journal" } else { &line.value }
}

/// The resource limits that a tree supports.
const RLIMITS: &[&str] = &[
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];
