//! Converts one `[program:x]` section into a service for each of its processes.

use std::collections::BTreeMap;

use super::direct::{ConvertedProcess, Process};
use super::values::{Names, environment_variables, parse_bool, parse_umask};
use super::{DEFAULT_PRIORITY, Importer, Ranked, listener};
use crate::import::ini::{IniValue, Section};
use crate::import::{NO_AUTOSTART_NOTE, disable_autostart};
use crate::plan::accounts;
use crate::plan::command_line::split_plain;
use crate::plan::supervisord::Program;
use crate::tree::syntax::write::{Node, id, list, string, table};
use crate::util::values::quantities;

/// The values of `startretries` and `startsecs`.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Retries {
    count: i64,
    seconds: i64,
}

impl Retries {
    pub const DEFAULT: Retries = Retries { count: 3, seconds: 1 };

    /// Returns the value of `limit`. supervisord has no period, so a long one is used; a good run
    /// clears the count anyway.
    pub fn limit(self) -> String {
        format!(
            "{{ intensity = {}, period = \"1d\", min_uptime = \"{}s\" }}",
            self.count, self.seconds
        )
    }

    /// Returns the value of `backoff`. supervisord waits one second longer before each retry. These
    /// delays are the same for up to three retries, and add up to at least as much for up to
    /// fifty.
    pub fn backoff(self) -> String {
        let (immediate, max, reset) = match self.seconds {
            // Every run is a good run, and supervisord restarts the program about once a second.
            0 => (1, 1, "1s"),
            _ => (0, self.count.clamp(1, 30), "1d"),
        };
        format!(
            "{{ immediate = {immediate}, first = \"1s\", max = \"{max}s\", jitter = \"0%\", reset_after = \"{reset}\" }}"
        )
    }
}

impl<'a> Importer<'a> {
    /// Converts a program section, and returns its processes.
    pub(super) fn convert_program(&mut self, section: &'a Section, group: &str) -> Vec<Ranked> {
        let name = section.name.split_once(':').map_or("", |(_, name)| name.trim());
        let names = Names {
            program: Some(name.to_owned()),
            group: Some(group.to_owned()),
            ..Names::default()
        };
        let count = self.number(section, "numprocs", &names, 1);
        if count <= 0 {
            self.note_section(section, "this program has no processes, so it is not in the tree");
            return Vec::new();
        }
        if let Err(exceeded) =
            self.totals.add_children(usize::try_from(count).unwrap_or(usize::MAX))
        {
            self.refuse_section(section, &section.location, exceeded);
            return Vec::new();
        }

        let first = self.number(section, "numprocs_start", &names, 0);
        let priority = self.number(section, "priority", &names, DEFAULT_PRIORITY);
        let is_listener = listener::is_listener(section);
        let rank = if is_listener {
            self.number(section, "priority", &names, listener::DEFAULT_PRIORITY)
        } else {
            priority
        };

        let Some(command) = self.take(section, "command") else {
            self.refuse_section(
                section,
                &section.location,
                format!("[{}] has no command", section.name),
            );
            return Vec::new();
        };
        let named = self.take(section, "process_name");
        if count > 1 && !named.is_some_and(|named| named.value.contains("%(process_num)")) {
            let place = named.map_or(&section.location, |named| &named.location);
            let why = "process_name needs %(process_num)s, because numprocs is more than 1";
            self.refuse_section(section, place, why);
            return Vec::new();
        }

        let mut common = Node::default();
        let mut template = Program {
            group: group.to_owned(),
            strips_ansi: self.daemon.strips_ansi,
            listener: is_listener.then(|| self.convert_subscription(section, &names)),
            ..Program::default()
        };
        let autostart = self.convert_restarts(section, &names, &mut common, &mut template);
        let startsecs = template.startsecs;
        self.convert_stop(section, &names, &mut common);
        self.convert_identity(section, &names, &mut common);
        let server_url = self.server_url(section, &names);
        self.excuse(
            section,
            "stdout_events_enabled stderr_events_enabled",
            "no effect, because event listeners are not imported",
        );

        let mut processes = Vec::new();
        for number in first..first.saturating_add(count) {
            let mut names = Names { number: Some(number), count: Some(count), ..names.clone() };
            if let Some(entry) = self.take(section, "environment") {
                let text = self.expand_for_run(entry, &names);
                names.environment = self.parse_environment(entry, &text);
            }

            let process = named
                .and_then(|entry| self.expand_now("process_name", entry, &names))
                .unwrap_or_else(|| name.to_owned());
            let mut node =
                self.new_service(section, command, &process, group, &names, server_url.as_deref());
            let mut program = Program { name: process.clone(), ..template.clone() };
            let mut details = self.details_of(section, &names);
            let logs = self.convert_output(section, &names, &mut node, &mut program, &mut details);
            let listed = Process {
                name: process.clone(),
                path: String::new(),
                priority,
                autostart,
                startsecs,
                logs,
            };
            let converted = ConvertedProcess { process: listed, program, details, section };
            self.processes.entry(group.to_owned()).or_default().push(converted);

            node.lines.extend(common.lines.iter().cloned());
            if let Err(exceeded) = self.totals.add_service(&node) {
                self.error(&section.location, exceeded);
            }
            processes.push(((rank, process), node));
            if !self.errors.is_empty() {
                break;
            }
        }

        processes
    }

    /// Returns the service of one process, with its command, environment and working directory.
    fn new_service(
        &mut self,
        section: &'a Section,
        command: &IniValue,
        process: &str,
        group: &str,
        names: &Names,
        server_url: Option<&str>,
    ) -> Node {
        if id(process) != process {
            let why = format!("this is not a valid id, so the service is named {}", id(process));
            self.note(&section.location, process, &why);
        }
        let mut node = Node { id: process.to_owned(), ..Node::default() };
        self.convert_command(command, names, &mut node);
        node.set("environment", self.environment_of(process, group, names, server_url));
        if let Some(entry) = self.take(section, "directory") {
            let directory = self.expand_for_run(entry, names);
            node.set("working_directory", string(&self.resolve_path(entry, &directory)));
        }
        node
    }

    fn convert_command(&mut self, command: &IniValue, names: &Names, node: &mut Node) {
        let errors = self.errors.len();
        let line = self.expand_for_run(command, names);
        match split_plain(&line) {
            _ if self.errors.len() > errors => {}
            // supervisord splits the line after it has inserted the values, so one variable can
            // supply several arguments or none.
            _ if environment_variables(&line).next().is_some() => {
                node.set("command", table([("split", string(&line))]))
            }
            Some(words) if words.is_empty() => self.error(&command.location, "command is empty"),
            Some(words) => node.set("command", list(words)),
            None => self.error(
                &command.location,
                "command: a quote is never closed, or the line ends with a backslash",
            ),
        }
    }

    /// Returns the value of `SUPERVISOR_SERVER_URL`.
    fn server_url(&mut self, section: &'a Section, names: &Names) -> Option<String> {
        if self.direct.is_none() {
            let why = "SUPERVISOR_SERVER_URL is not set, because woodward does not serve supervisord's API";
            self.excuse(section, "serverurl", why);
            return None;
        }

        let own = self.take(section, "serverurl").map(|entry| self.expand_for_run(entry, names));
        own.filter(|url| !url.eq_ignore_ascii_case("auto"))
            .or_else(|| self.daemon.server_url.clone())
    }

    /// Returns the `environment` of a process, with the variables that supervisord adds unless the
    /// file sets them.
    fn environment_of(
        &self,
        process: &str,
        group: &str,
        names: &Names,
        server_url: Option<&str>,
    ) -> String {
        let mut all = BTreeMap::from([
            ("SUPERVISOR_PROCESS_NAME", process),
            ("SUPERVISOR_GROUP_NAME", group),
        ]);
        if let Some(url) = server_url {
            all.insert("SUPERVISOR_SERVER_URL", url);
        }
        all.retain(|name, _| !self.daemon.environment.contains_key(*name));
        if self.direct.is_some() {
            // Each group keeps the environment with which it was added.
            all.extend(
                self.daemon.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())),
            );
        }
        all.extend(names.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        table(all.into_iter().map(|(name, value)| (name, string(value))))
    }

    /// Returns the present value of `autostart`.
    fn convert_restarts(
        &mut self,
        section: &'a Section,
        names: &Names,
        node: &mut Node,
        program: &mut Program,
    ) -> bool {
        let mut autostart = true;
        if let Some(switch) = self.whole_variable(section, "autostart", names) {
            autostart = self.substitute(&switch).and_then(|text| parse_bool(&text)).unwrap_or(true);
            node.set("autostart", string(&switch));
        } else if !self.flag(section, "autostart", names, true) {
            autostart = false;
            disable_autostart(node);
            self.note(&section.location, &section.name, NO_AUTOSTART_NOTE);
        }

        let codes: Vec<u8> = self.parse(section, "exitcodes", names, vec![0], |text| match text {
            "" => Some(Vec::new()),
            text => text.split(',').map(|code| code.trim().parse().ok()).collect(),
        });
        let always = self.parse(section, "autorestart", names, None, |text| {
            match text.to_lowercase().as_str() {
                "unexpected" => Some(None),
                text => parse_bool(text).map(Some),
            }
        });
        match always {
            Some(true) => {}
            Some(false) => node.set("restart", string("temporary")),
            None => node.set("restart", string("transient")),
        }

        let normal: Vec<String> =
            codes.iter().filter(|code| **code != 0).map(u8::to_string).collect();
        if !normal.is_empty() {
            node.set("success_exit_status", format!("[{}]", normal.join(", ")));
        }
        if always.is_none() && !codes.contains(&0) {
            node.set("restart_force_exit_status", "[0]");
        }

        let retries = Retries {
            count: self
                .number(section, "startretries", names, Retries::DEFAULT.count)
                .clamp(0, 1_000_000),
            seconds: self.number(section, "startsecs", names, Retries::DEFAULT.seconds).max(0),
        };
        if retries != Retries::DEFAULT {
            node.set("limit", retries.limit());
        }
        if retries.backoff() != Retries::DEFAULT.backoff() {
            node.set("backoff", retries.backoff());
        }

        program.startsecs = retries.seconds.unsigned_abs();
        program.exitcodes = codes;
        autostart
    }

    fn convert_stop(&mut self, section: &'a Section, names: &Names, node: &mut Node) {
        let seconds = self.whole_variable(section, "stopwaitsecs", names);
        let seconds = seconds
            .unwrap_or_else(|| self.number(section, "stopwaitsecs", names, 10).max(0).to_string());
        if seconds != "10" {
            node.set("shutdown", string(&format!("{seconds}s")));
        }

        let signal = self.parse(section, "stopsignal", names, "SIGTERM".to_owned(), |text| {
            let number = text.parse::<i32>().ok();
            let name = number.map(quantities::signal_name).unwrap_or_else(|| {
                let name = text.to_uppercase();
                format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name))
            });
            quantities::signal(&name).is_ok().then_some(name)
        });

        let mut stop = Vec::new();
        if signal != "SIGTERM" {
            stop.push(("signal", string(&signal)));
        }
        let signals_all = self.flag(section, "stopasgroup", names, false);
        if self.flag(section, "killasgroup", names, signals_all) {
            stop.push(("kill", string(if signals_all { "group" } else { "mixed" })));
            let why = "with this key, woodward kills a program's remaining processes whenever its main process exits; supervisord leaves them running";
            if self.direct.is_none() {
                self.note_once(
                    &section.location,
                    if signals_all { "stopasgroup" } else { "killasgroup" },
                    why,
                );
            }
        } else if signals_all {
            self.error(
                &section.location,
                "stopasgroup=true cannot be combined with killasgroup=false",
            );
        }

        if !stop.is_empty() {
            node.set("stop", table(stop));
        }
    }

    fn convert_identity(&mut self, section: &'a Section, names: &Names, node: &mut Node) {
        if let Some(entry) = self.take(section, "user") {
            let user = self.expand_for_run(entry, names);
            let is_unknown = |name: &String| {
                name.parse::<u32>().is_err() && matches!(accounts::user(name), Ok(None))
            };
            if self.is_drop_in()
                && let Some(name) = self.substitute(&user).filter(is_unknown)
            {
                self.error(
                    &entry.location,
                    format!("[{}]: user {name} does not exist", section.name),
                );
            }
            node.set("user", string(&user));
            self.keep_environment(entry, node, "pass_environment");
        }
        let umask = self.whole_variable(section, "umask", names).or_else(|| {
            self.parse(section, "umask", names, None, |text| {
                parse_umask(text).map(|mask| Some(format!("{mask:03o}")))
            })
        });
        if let Some(umask) = umask {
            node.set("umask", string(&umask));
        }
    }

    /// Sets `key` so that programs with this `user` inherit the environment, as under supervisord.
    /// A file that runs without an import needs no key for that.
    pub(super) fn keep_environment(&mut self, user: &IniValue, node: &mut Node, key: &str) {
        let why = "with this key, woodward sets HOME, USER, LOGNAME and SHELL for that user, unless `environment` sets them; supervisord passes on its own";
        if self.direct.is_none() {
            node.set(key, "true");
            self.note_once(&user.location, "user", why);
        }
    }
}
