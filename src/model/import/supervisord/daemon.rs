//! Converts the `[supervisord]` section into the defaults of the tree.

use std::collections::BTreeMap;

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use super::Importer;
use super::program::Retries;
use super::values::{Names, parse_umask};
use crate::import::ini::Section;
use crate::plan::supervisord::Port;
use crate::tree::syntax::write::{Node, string, table};

const DEFAULT_UMASK: u32 = 0o022;

/// The soft limit on open files of a process that init has started.
const DEFAULT_OPEN_FILES: u64 = 1024;

/// The keys that affect only supervisord itself.
const OWN_KEYS: &str =
    "logfile logfile_maxbytes logfile_backups loglevel pidfile silent identifier";

/// The properties of the supervisord process that matter for its programs.
#[derive(Default)]
pub(super) struct Inherited {
    pub environment: BTreeMap<String, String>,
    /// The working directory, if the file determines it.
    pub directory: Option<String>,
    /// The user, unless that is root.
    pub user: Option<String>,
    umask: Option<u32>,
    pub identifier: String,
    pub strips_ansi: bool,
    /// The value of `SUPERVISOR_SERVER_URL` for a program without `serverurl`.
    pub server_url: Option<String>,
}

impl Inherited {
    /// Returns the mode with which supervisord creates log files.
    pub fn log_mode(&self) -> u32 {
        0o666 & !self.umask.unwrap_or(DEFAULT_UMASK)
    }
}

impl<'a> Importer<'a> {
    pub(super) fn convert_daemon_settings(&mut self, root: &mut Node) {
        // supervisord gives each program a pipe as its input, and by default signals only the main
        // process.
        root.set("defaults.stdin", string("open"));
        root.set("defaults.stop", "{ kill = \"process\" }");
        root.set("defaults.shutdown", string("10s"));
        root.set("defaults.limit", Retries::DEFAULT.limit());
        root.set("defaults.backoff", Retries::DEFAULT.backoff());
        root.set("defaults.log_overflow", string("wait"));

        self.daemon.identifier = "supervisor".to_owned();
        if let Some(section) = self.source.section("supervisord") {
            self.convert_process_attributes(section, root);
            self.convert_limits(section, root);
            self.convert_own_settings(section);
        }
        self.inherit_from_command();

        let mut environment = BTreeMap::from([("SUPERVISOR_ENABLED", "1")]);
        if self.direct.is_none() {
            for (name, value) in &self.daemon.environment {
                environment.insert(name.as_str(), value.as_str());
            }
        }
        let environment = table(environment.into_iter().map(|(name, value)| (name, string(value))));
        root.lines.insert(0, ("environment".to_owned(), environment));
    }

    /// Takes over what the `supervisord` command has determined from its options.
    fn inherit_from_command(&mut self) {
        let Some(direct) = self.direct.as_ref().filter(|direct| direct.is_drop_in) else { return };
        self.daemon.umask = super::own::umask().or(self.daemon.umask);
        self.daemon.strips_ansi |= direct.strips_ansi;
        if let Some(identifier) = &direct.identifier {
            self.daemon.identifier.clone_from(identifier);
        }

        let file =
            self.source.section("unix_http_server").and_then(|section| self.take(section, "file"));
        if let Some(entry) = file {
            let file = self.expand_for_run(entry, &Names::default());
            let file = super::own::expand_home(&file).display().to_string();
            self.daemon.server_url = Some(format!("unix://{}", self.resolve_path(entry, &file)));
        } else if let Some(section) = self.source.section("inet_http_server") {
            let url = |text: &str| Some(Port::parse(text).ok().map(|port| port.url()));
            self.daemon.server_url = self.parse(section, "port", &Names::default(), None, url);
        }
    }

    fn convert_process_attributes(&mut self, section: &'a Section, root: &mut Node) {
        let names = &Names::default();
        let is_drop_in = self.is_drop_in();
        if is_drop_in {
            self.excuse(
                section,
                "user nodaemon directory umask",
                "the `supervisord` command has applied these",
            );
        } else if let Some(entry) = self.take(section, "user") {
            let user = self.expand_for_run(entry, names);
            if user != "root" && user != "0" {
                root.set("defaults.user", string(&user));
                self.keep_environment(entry, root, "defaults.pass_environment");
                self.daemon.user = Some(user);
            }
        }

        if self.flag(section, "nodaemon", names, false) {
            self.excuse(
                section,
                "directory umask",
                "no effect, because supervisord applies these only when it becomes a daemon",
            );
        } else if is_drop_in {
            self.daemon.umask =
                Some(self.parse(section, "umask", names, DEFAULT_UMASK, parse_umask));
        } else {
            let umask = self.parse(section, "umask", names, DEFAULT_UMASK, parse_umask);
            root.set("defaults.umask", string(&format!("{umask:03o}")));
            self.daemon.umask = Some(umask);
            if let Some(entry) = self.take(section, "directory") {
                let directory = self.expand_for_run(entry, names);
                let directory = self.resolve_path_with_home(entry, &directory);
                root.set("defaults.working_directory", string(&directory));
                self.daemon.directory = Some(directory);
            }
        }

        if let Some(entry) = self.take(section, "environment") {
            // supervisord expands this value twice.
            let text = self.expand_for_run(entry, names).replace("%%", "%");
            self.daemon.environment = self.parse_environment(entry, &text);
        }
    }

    fn convert_limits(&mut self, section: &'a Section, root: &mut Node) {
        let mut limits = Vec::new();
        for (key, name, resource) in [
            ("minfds", "nofile", Resource::RLIMIT_NOFILE),
            ("minprocs", "nproc", Resource::RLIMIT_NPROC),
        ] {
            match raised_limit(resource, self.number(section, key, &Names::default(), 0)) {
                Some(limit) => {
                    if self.direct.is_none() {
                        let why = format!(
                            "became the fixed limit {limit}; remove `{name}` from `defaults.limits` if woodward \
                             will be started with a higher one"
                        );
                        self.note_key(section, key, &why);
                    }
                    limits.push((name, string(&limit)));
                }
                None => self.note_key(
                    section,
                    key,
                    "not needed, because this host's limit is high enough",
                ),
            }
        }
        if !limits.is_empty() {
            root.set("defaults.limits", table(limits));
        }
    }

    fn convert_own_settings(&mut self, section: &'a Section) {
        self.excuse(section, OWN_KEYS, "not needed, because this concerns only supervisord itself");
        self.excuse(
            section,
            "childlogdir nocleanup",
            "output without a log file goes to woodward's own log; read it with `woodward logs`",
        );

        let names = &Names::default();
        self.daemon.strips_ansi = self.flag(section, "strip_ansi", names, false);
        if self.direct.is_some() {
            let default = self.daemon.identifier.clone();
            self.daemon.identifier =
                self.parse(section, "identifier", names, default, |text| Some(text.to_owned()));
        } else if self.daemon.strips_ansi {
            self.skip_key(
                section,
                "strip_ansi",
                "woodward does not remove escape sequences from log files",
            );
        }
    }
}

/// Returns a `soft:hard` limit that raises a resource limit to `least`, or `None` if it is already
/// high enough. supervisord never lowers a limit, so the current limits are kept unless they are
/// too low.
fn raised_limit(resource: Resource, least: i64) -> Option<String> {
    let least = u64::try_from(least).ok()?;
    let current = getrlimit(resource).ok()?;
    let ((soft, hard), guaranteed) = match (resource, super::own::open_files()) {
        (Resource::RLIMIT_NOFILE, Some(inherited)) => (inherited, inherited.0),
        // The tree may be started from this shell or by init.
        (Resource::RLIMIT_NOFILE, None) => (current, current.0.min(DEFAULT_OPEN_FILES)),
        _ => (current, current.0),
    };

    let hard =
        if hard == RLIM_INFINITY { "infinity".to_owned() } else { hard.max(least).to_string() };
    (guaranteed < least).then(|| format!("{}:{hard}", soft.max(least)))
}
