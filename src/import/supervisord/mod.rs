//! Converts a `supervisord.conf` into a tree. Programs are ordered by priority. Groups, and programs with
//! several processes, become supervisors.
//!
//! | in supervisord | in the tree |
//! |---|---|
//! | FATAL after `startretries` starts that each last less than `startsecs`. | Parked after as many restarts in that time. |
//! | A program does not wait for the one before it. | The same. Each is ready as soon as it is executed. |
//! | A program that exits leaves its other processes running. | Those processes are killed. |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use super::ini::{self, IniValue, Section};
use super::size::Totals;
use super::{Asked, Imported, Remark, UniqueIds, abbreviate, expansion, variable};
use crate::input::limits::{CHILDREN, Exceeded};
use crate::tree::write::{Node, string, table};

/// The sections that configure supervisord itself, each with a note on why the tree does not need it.
const UNNEEDED_SECTIONS: &[(&str, &str)] = &[
    ("unix_http_server", "not needed, because woodward has its own control socket"),
    (
        "supervisorctl",
        "not needed, because `woodward status`, `start`, `stop` and `logs` find the daemon automatically",
    ),
    ("rpcinterface:supervisor", "not needed, because woodward serves its API on its control socket"),
    ("include", "the included files were imported into the same tree"),
];

/// The keys of `[supervisord]` that affect only supervisord itself.
const IGNORED_DAEMON_KEYS: &[&str] = &[
    "logfile",
    "logfile_maxbytes",
    "logfile_backups",
    "loglevel",
    "pidfile",
    "nodaemon",
    "silent",
    "identifier",
    "childlogdir",
    "nocleanup",
    "strip_ansi",
];

/// The state of one supervisord import.
struct Importer<'a> {
    request: &'a Asked,
    /// The name of each file that was read, and its directory for `%(here)s`.
    files: Vec<(String, PathBuf)>,
    sections: Vec<Section>,
    /// The `environment` of the `[supervisord]` section.
    environment: BTreeMap<String, String>,
    out: Imported,
    errors: Vec<String>,
    totals: Totals,
}

/// Converts a `supervisord.conf` and the files that it includes into a tree, or returns all errors.
pub fn import(request: &Asked) -> Result<Imported, Vec<String>> {
    let mut reader = Importer {
        request,
        files: Vec::new(),
        sections: Vec::new(),
        environment: BTreeMap::new(),
        out: Imported::default(),
        errors: Vec::new(),
        totals: Totals::default(),
    };
    reader.read_file(&request.file);
    reader.read_includes();
    if let Err(exceeded) = reader.check_size() {
        reader.error(&request.file.display().to_string(), exceeded);
        reader.errors.dedup();
        return Err(reader.errors);
    }
    reader.apply_defaults();
    let root = reader.build_root();
    match reader.errors.is_empty() {
        true => Ok(Imported { text: super::render_tree(&root), ..reader.out }),
        false => Err(reader.errors),
    }
}

impl Importer<'_> {
    fn read_file(&mut self, path: &Path) {
        match self.totals.read(path) {
            Ok(text) => {
                let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
                let name = path.display().to_string();
                ini::read(&name, self.files.len(), &text, &mut self.sections, &mut self.errors);
                self.files.push((name, absolute.parent().map(Path::to_owned).unwrap_or_default()));
            }
            Err(why) => self.errors.push(why),
        }
    }

    fn read_includes(&mut self) {
        let Some(files) = self.section("include").and_then(|section| section.keys.get("files").cloned())
        else {
            return;
        };
        let asked = self.request;
        let patterns = expansion::expand_percent(&files.value, &mut |name| match name {
            "here" => Some(asked.directory().display().to_string()),
            "host_node_name" => Some(asked.host.clone()),
            name => asked.environment.get(name.strip_prefix("ENV_")?).cloned(),
        });
        let patterns = patterns.unwrap_or_else(|why| {
            self.error(&files.location, why);
            String::new()
        });
        for pattern in patterns.split_whitespace() {
            let found = glob_files(&asked.directory().join(pattern));
            if found.is_empty() {
                self.note(&files.location, pattern, "no file matches this pattern");
            }
            found.iter().for_each(|file| self.read_file(file));
        }
    }

    /// Checks the number of processes, and the size of the copies of `[DEFAULT]`, before either is made.
    fn check_size(&mut self) -> Result<(), Exceeded> {
        let defaults = self.section("DEFAULT").map(|section| section.keys.clone()).unwrap_or_default();
        let size = |(key, entry): (&String, &IniValue)| size_of::<IniValue>() + key.len() + entry.value.len();
        let copied = defaults.iter().map(size).sum();
        let mut processes = 0;
        for section in self.sections.iter().filter(|section| section.name.starts_with("program:")) {
            let count = section.keys.get("numprocs").or(defaults.get("numprocs"));
            CHILDREN.add(&mut processes, count.and_then(|count| count.value.parse().ok()).unwrap_or(1))?;
            self.totals.add_text(copied)?;
        }
        Ok(())
    }

    /// Copies the keys of `[DEFAULT]` into every program section that does not set them itself.
    fn apply_defaults(&mut self) {
        let Some(defaults) = self.section("DEFAULT").map(|section| section.keys.clone()) else { return };
        for section in self.sections.iter_mut().filter(|section| section.name.starts_with("program:")) {
            for (key, entry) in &defaults {
                section.keys.entry(key.clone()).or_insert_with(|| entry.clone());
            }
        }
    }

    fn section(&self, name: &str) -> Option<&Section> {
        self.sections.iter().find(|section| section.name == name)
    }

    fn note(&mut self, place: &str, what: &str, why: &str) {
        self.out.notes.push(Remark { place: place.to_owned(), what: abbreviate(what), why: why.to_owned() });
    }

    /// Records an item that is not imported, both in the result and as a comment on `node`.
    fn skip(&mut self, node: &mut Node, place: &str, what: &str, why: &str) {
        let what = abbreviate(what);
        node.comments.push(super::skipped_comment(place, &what, why));
        self.out.left.push(Remark { place: place.to_owned(), what, why: why.to_owned() });
    }

    fn error(&mut self, place: &str, why: impl std::fmt::Display) {
        self.errors.push(format!("{place}: {why}"));
    }

    /// Returns a value with its `%(...)s` references expanded. A reference that only the environment defines
    /// becomes a variable of the tree.
    fn expand(&mut self, entry: &IniValue, names: &ProcessContext) -> String {
        self.expand_with(entry, names, false)
    }

    /// Like [`Self::expand`]. If `split` is set, the result will be split into arguments, so an environment
    /// value that has spaces or quotes is inserted directly.
    fn expand_with(&mut self, entry: &IniValue, names: &ProcessContext, split: bool) -> String {
        let here = self.files.get(entry.file).map(|(_, here)| here.clone()).unwrap_or_default();
        let mut missing = Vec::new();
        let text = expansion::expand_percent(&entry.value, &mut |name| {
            if let Some(name) = name.strip_prefix("ENV_") {
                let own = names.environment.get(name).or_else(|| self.environment.get(name));
                return Some(match (own, self.request.environment.get(name)) {
                    (Some(value), _) => value.clone(),
                    (None, Some(value)) if split && value.contains([' ', '\t', '"', '\'', '\\']) => {
                        value.clone()
                    }
                    (None, Some(_)) => variable(&format!("env.{name}")),
                    (None, None) => {
                        missing.push(name.to_owned());
                        variable(&format!("env.{name}:-"))
                    }
                });
            }
            Some(match name {
                "here" => self.request.path_in_tree(&here),
                "host_node_name" => variable("host"),
                "program_name" => names.program.clone()?,
                "group_name" => names.group.clone()?,
                "process_num" => names.number?.to_string(),
                "numprocs" => names.count?.to_string(),
                _ => return None,
            })
        });
        for name in missing {
            self.note(
                &entry.location,
                &format!("%(ENV_{name})s"),
                "this variable is not set now; it will be empty unless it is set in the environment of `woodward run`",
            );
        }
        text.unwrap_or_else(|why| {
            self.error(&entry.location, why);
            String::new()
        })
    }

    /// Parses the value of `key` with `read`. Returns `default` if the key is missing, or after reporting an
    /// invalid value.
    fn parse_value<T>(
        &mut self,
        section: &Section,
        key: &str,
        default: T,
        read: impl Fn(&str) -> Option<T>,
    ) -> T {
        let Some(entry) = section.keys.get(key) else { return default };
        let text = self.expand(entry, &ProcessContext::default());
        // The value may come from the environment, and it is needed now rather than when the tree runs.
        let text = match text
            .strip_prefix(super::VARIABLE_OPEN)
            .and_then(|rest| rest.strip_suffix(super::VARIABLE_CLOSE))
        {
            Some(name) => {
                let name = name.trim_start_matches("env.").trim_end_matches(":-");
                self.request.environment.get(name).cloned().unwrap_or_default()
            }
            None => text,
        };
        read(text.trim()).unwrap_or_else(|| {
            self.error(&entry.location, format!("{key}={}: invalid value", abbreviate(&entry.value)));
            default
        })
    }

    fn number(&mut self, section: &Section, key: &str, default: i64) -> i64 {
        self.parse_value(section, key, default, |text| text.parse().ok())
    }

    fn flag(&mut self, section: &Section, key: &str, default: bool) -> bool {
        self.parse_value(section, key, default, parse_bool)
    }

    fn parse_environment(&mut self, entry: &IniValue, names: &ProcessContext) -> BTreeMap<String, String> {
        let text = self.expand(entry, names);
        expansion::parse_assignments(&text).unwrap_or_else(|why| {
            self.error(&entry.location, format!("environment: {why}"));
            BTreeMap::new()
        })
    }

    fn build_root(&mut self) -> Node {
        let asked = self.request;
        let stem = asked.file.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let id = asked.id.clone().unwrap_or(stem);
        let mut root = Node { id: crate::tree::write::id(&id), ..Node::default() };
        root.comments = vec![
            "Generated from a supervisord.conf by `woodward import supervisord`. Lines that begin with \"left:\" were not imported."
                .to_owned(),
        ];
        self.convert_daemon_settings(&mut root);
        let mut children = self.convert_children(&mut root);
        if children.is_empty() && self.errors.is_empty() {
            self.error(&asked.file.display().to_string(), "the file has no [program:...] section");
        }
        children.sort_by_key(|(priority, _)| *priority);
        let mut ids = UniqueIds::default();
        for (_, mut child) in children {
            child.id = ids.allocate(&child.id);
            root.children.push(child);
        }
        root
    }

    /// Converts the `[supervisord]` section, and adds a note for each section that is not needed.
    fn convert_daemon_settings(&mut self, root: &mut Node) {
        for (name, why) in UNNEEDED_SECTIONS {
            if let Some(place) = self.section(name).map(|section| section.location.clone()) {
                self.note(&place, &format!("[{name}]"), why);
            }
        }
        let section = self.section("supervisord").cloned().unwrap_or_default();
        if let Some(entry) = section.keys.get("environment") {
            self.environment = self.parse_environment(entry, &ProcessContext::default());
            root.set(
                "environment",
                table(self.environment.iter().map(|(name, value)| (name, string(value)))),
            );
        }
        root.set("defaults.shutdown", string("10s"));
        root.set("defaults.backoff", "{ immediate = 1, first = \"1s\", factor = 1, max = \"1s\" }");
        root.set("defaults.limit", restart_limit(3, 1));
        let mut limits = Vec::new();
        for (key, entry) in &section.keys {
            match &**key {
                "environment" => {}
                "user" => match self.expand(entry, &ProcessContext::default()) {
                    user if user == "root" || user == "0" => {}
                    user => root.set("defaults.user", string(&user)),
                },
                "umask" => {
                    root.set("defaults.umask", string(&self.expand(entry, &ProcessContext::default())))
                }
                "directory" => {
                    let directory = self.expand(entry, &ProcessContext::default());
                    root.set("defaults.working_directory", string(&self.resolve_path(entry, &directory)));
                }
                "minfds" => {
                    let least = self.number(&section, key, 1024);
                    limits
                        .extend(raised_limit(Resource::RLIMIT_NOFILE, least).map(|limit| ("nofile", limit)));
                }
                "minprocs" => {
                    let least = self.number(&section, key, 200);
                    limits.extend(raised_limit(Resource::RLIMIT_NPROC, least).map(|limit| ("nproc", limit)));
                }
                key if IGNORED_DAEMON_KEYS.contains(&key) => {}
                _ => self.skip(
                    root,
                    &entry.location,
                    &format!("{key}={}", entry.value),
                    "this is not a known key of [supervisord]",
                ),
            }
        }
        if !limits.is_empty() {
            root.set("defaults.limits", table(limits.into_iter().map(|(key, value)| (key, string(&value)))));
        }
    }

    /// Converts the programs and groups, and returns each with its priority.
    fn convert_children(&mut self, root: &mut Node) -> Vec<(i64, Node)> {
        let (mut children, mut grouped) = (Vec::new(), Vec::new());
        for section in self.sections.clone() {
            let Some(name) = section.name.strip_prefix("group:").map(str::trim) else { continue };
            let programs = section.keys.get("programs").cloned().unwrap_or_default();
            let mut group = Node { id: name.to_owned(), ..Node::default() };
            let mut members = Vec::new();
            for program in self.expand(&programs, &ProcessContext::default()).split(',').map(str::trim) {
                let found = self.section(&format!("program:{program}")).cloned();
                match found {
                    Some(found) => members.extend(self.convert_program(&found, name)),
                    None if self.section(&format!("fcgi-program:{program}")).is_some() => {}
                    None => self.error(
                        &programs.location,
                        format!("[{}] lists the program {program}, which is not defined", section.name),
                    ),
                }
                grouped.push(program.to_owned());
            }
            members.sort_by_key(|(priority, _)| *priority);
            group.children = members.into_iter().map(|(_, node)| node).collect();
            self.report_unknown_keys(&section, &["programs", "priority"], &mut group);
            children.push((self.number(&section, "priority", 999), group));
        }
        for section in self.sections.clone() {
            let (kind, name) = section.name.split_once(':').unwrap_or((&section.name, ""));
            let name = name.trim();
            let whole = format!("[{}]", section.name);
            match kind {
                "program" if grouped.iter().any(|grouped| grouped == name) => {}
                "program" => {
                    let mut processes = self.convert_program(&section, name);
                    let priority = self.number(&section, "priority", 999);
                    if processes.len() == 1 {
                        children.extend(processes.pop());
                    } else if !processes.is_empty() {
                        let nodes = processes.into_iter().map(|(_, node)| node).collect();
                        children.push((
                            priority,
                            Node { id: name.to_owned(), children: nodes, ..Node::default() },
                        ));
                    }
                }
                "eventlistener" => {
                    let why = "woodward does not support supervisord's event listener protocol; use `woodward events --follow --json` instead";
                    self.skip(root, &section.location, &whole, why);
                }
                "fcgi-program" => {
                    let why = "FastCGI programs expect their socket on standard input, but woodward's `listen` passes sockets as file descriptors 3 and up";
                    self.skip(root, &section.location, &whole, why);
                }
                "inet_http_server" => {
                    self.skip(root, &section.location, &whole, "woodward is controlled through a local socket; for a web interface, run `woodward web`");
                }
                "group" | "supervisord" | "DEFAULT" => {}
                _ if UNNEEDED_SECTIONS.iter().any(|(own, _)| *own == section.name) => {}
                _ => self.skip(
                    root,
                    &section.location,
                    &whole,
                    "this section does not define a program, and woodward has no equivalent",
                ),
            }
        }
        children
    }

    /// Reports the keys of `section` that are not in `known`.
    fn report_unknown_keys(&mut self, section: &Section, known: &[&str], node: &mut Node) {
        for (key, entry) in section.keys.iter().filter(|(key, _)| !known.contains(&&***key)) {
            self.skip(
                node,
                &entry.location,
                &format!("{key}={}", entry.value),
                "this is not a known key of this section",
            );
        }
    }

    /// Resolves a relative path against the directory of the file that contains `entry`, and formats it for
    /// the tree file.
    fn resolve_path(&self, entry: &IniValue, path: &str) -> String {
        if path.starts_with(['/', super::VARIABLE_OPEN]) {
            return path.to_owned();
        }
        let here = self.files.get(entry.file).map(|(_, here)| here.clone()).unwrap_or_default();
        self.request.path_in_tree(&here.join(path))
    }
}

/// The values of the `%(...)s` names that are specific to one process.
#[derive(Clone, Debug, Default)]
struct ProcessContext {
    program: Option<String>,
    group: Option<String>,
    number: Option<i64>,
    count: Option<i64>,
    environment: BTreeMap<String, String>,
}

/// Returns the restart limit that corresponds to `startretries` and `startsecs`.
fn restart_limit(retries: i64, seconds: i64) -> String {
    if seconds == 0 {
        // With `startsecs = 0`, every start counts as successful, so supervisord never gives up.
        return "{ intensity = 1000000, period = \"1m\" }".to_owned();
    }
    let starts = retries.saturating_add(1);
    let period = starts.saturating_mul(seconds.saturating_add(1)).saturating_add(retries).max(1);
    format!("{{ intensity = {}, period = \"{period}s\" }}", retries.clamp(0, 1_000_000))
}

/// Returns a `soft:hard` limit that raises a resource limit to `least`, or `None` if it is already high
/// enough. supervisord never lowers a limit, so the current hard limit is kept unless it is too low.
fn raised_limit(resource: Resource, least: i64) -> Option<String> {
    let least = u64::try_from(least).ok()?;
    let (soft, hard) = getrlimit(resource).ok()?;
    // The current shell may allow more open files than a process started by init gets.
    let soft = if resource == Resource::RLIMIT_NOFILE { soft.min(1024) } else { soft };
    let hard = if hard == RLIM_INFINITY { "infinity".to_owned() } else { hard.max(least).to_string() };
    (soft < least).then(|| format!("{least}:{hard}"))
}

/// Returns the files that match a shell pattern, in sorted order.
fn glob_files(pattern: &Path) -> Vec<PathBuf> {
    let found = glob::glob(&pattern.to_string_lossy());
    found.into_iter().flatten().flatten().filter(|file| file.is_file()).collect()
}

fn parse_bool(text: &str) -> Option<bool> {
    match &*text.to_lowercase() {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}

mod program;
