//! `supervisord.conf` as a tree: programs in the order of their priorities, groups and numbered processes as supervisors.
//!
//! | there | here |
//! |---|---|
//! | `startretries` failed starts, each shorter than `startsecs`: FATAL | so many restarts within that time: parked |
//! | nobody waits for the program before | the same: each is ready when it is executed |
//! | a program that ends by itself leaves its processes behind | they are killed |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use super::ini::{self, Entry, Section};
use super::size::Totals;
use super::{Asked, Ids, Imported, Remark, expansion, short, variable};
use crate::input::limits::{CHILDREN, Exceeded};
use crate::units::read::import::text::{Node, string, table};

/// Sections that are about supervisord's own ways in, and what woodward has instead.
const OWN: &[(&str, &str)] = &[
    ("unix_http_server", "woodward has its own control socket"),
    ("supervisorctl", "`woodward status`, `start`, `stop` and `logs` find the daemon automatically"),
    ("rpcinterface:supervisor", "woodward serves its API on its control socket"),
    ("include", "the included files were read"),
];

/// Keys of `[supervisord]` that are about itself.
const ITSELF: &[&str] = &[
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

/// Everything that is known while programs are read.
struct Reader<'a> {
    asked: &'a Asked,
    /// Names of the files, and their directories for `%(here)s`.
    files: Vec<(String, PathBuf)>,
    sections: Vec<Section>,
    /// Of `[supervisord]`.
    environment: BTreeMap<String, String>,
    out: Imported,
    wrong: Vec<String>,
    totals: Totals,
}

/// Makes a tree of the file and of what it includes; else everything that is wrong.
pub fn import(asked: &Asked) -> Result<Imported, Vec<String>> {
    let mut reader = Reader {
        asked,
        files: Vec::new(),
        sections: Vec::new(),
        environment: BTreeMap::new(),
        out: Imported::default(),
        wrong: Vec::new(),
        totals: Totals::default(),
    };
    reader.read(&asked.file);
    reader.include();
    if let Err(exceeded) = reader.check_size() {
        reader.refuse(&asked.file.display().to_string(), exceeded);
        reader.wrong.dedup();
        return Err(reader.wrong);
    }
    reader.defaults();
    let root = reader.root();
    match reader.wrong.is_empty() {
        true => Ok(Imported { text: super::tree(&root), ..reader.out }),
        false => Err(reader.wrong),
    }
}

impl Reader<'_> {
    fn read(&mut self, path: &Path) {
        match self.totals.read(path) {
            Ok(text) => {
                let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
                let name = path.display().to_string();
                ini::read(&name, self.files.len(), &text, &mut self.sections, &mut self.wrong);
                self.files.push((name, absolute.parent().map(Path::to_owned).unwrap_or_default()));
            }
            Err(why) => self.wrong.push(why),
        }
    }

    fn include(&mut self) {
        let Some(files) = self.section("include").and_then(|section| section.keys.get("files").cloned())
        else {
            return;
        };
        let asked = self.asked;
        let patterns = expansion::percent(&files.value, &mut |name| match name {
            "here" => Some(asked.directory().display().to_string()),
            "host_node_name" => Some(asked.host.clone()),
            name => asked.environment.get(name.strip_prefix("ENV_")?).cloned(),
        });
        let patterns = patterns.unwrap_or_else(|why| {
            self.refuse(&files.place, why);
            String::new()
        });
        for pattern in patterns.split_whitespace() {
            let found = matching(&asked.directory().join(pattern));
            if found.is_empty() {
                self.note(&files.place, pattern, "no file matches it");
            }
            found.iter().for_each(|file| self.read(file));
        }
    }

    /// Checks the number of processes, and the size of the copies of `[DEFAULT]`, before either is made.
    fn check_size(&mut self) -> Result<(), Exceeded> {
        let defaults = self.section("DEFAULT").map(|section| section.keys.clone()).unwrap_or_default();
        let size = |(key, entry): (&String, &Entry)| size_of::<Entry>() + key.len() + entry.value.len();
        let copied = defaults.iter().map(size).sum();
        let mut processes = 0;
        for section in self.sections.iter().filter(|section| section.name.starts_with("program:")) {
            let count = section.keys.get("numprocs").or(defaults.get("numprocs"));
            CHILDREN.add(&mut processes, count.and_then(|count| count.value.parse().ok()).unwrap_or(1))?;
            self.totals.add_text(copied)?;
        }
        Ok(())
    }

    /// What `[DEFAULT]` says holds in every section that does not say it itself.
    fn defaults(&mut self) {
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
        self.out.notes.push(Remark { place: place.to_owned(), what: short(what), why: why.to_owned() });
    }

    fn leave(&mut self, node: &mut Node, place: &str, what: &str, why: &str) {
        let what = short(what);
        node.comments.push(super::comment(place, &what, why));
        self.out.left.push(Remark { place: place.to_owned(), what, why: why.to_owned() });
    }

    fn refuse(&mut self, place: &str, why: impl std::fmt::Display) {
        self.wrong.push(format!("{place}: {why}"));
    }

    // ---- values

    /// A value with its `%(...)s` filled in. What only the environment knows stays a variable of the tree.
    fn text(&mut self, entry: &Entry, names: &Names) -> String {
        self.filled(entry, names, false)
    }

    /// `split`: it will be split into words, so that a value with blanks is several.
    fn filled(&mut self, entry: &Entry, names: &Names, split: bool) -> String {
        let here = self.files.get(entry.file).map(|(_, here)| here.clone()).unwrap_or_default();
        let mut missing = Vec::new();
        let text = expansion::percent(&entry.value, &mut |name| {
            if let Some(name) = name.strip_prefix("ENV_") {
                let own = names.environment.get(name).or_else(|| self.environment.get(name));
                return Some(match (own, self.asked.environment.get(name)) {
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
                "here" => self.asked.path(&here),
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
                &entry.place,
                &format!("%(ENV_{name})s"),
                "not set here: it is empty unless `woodward run` has it",
            );
        }
        text.unwrap_or_else(|why| {
            self.refuse(&entry.place, why);
            String::new()
        })
    }

    /// What `read` makes of a key; the default if there is none.
    fn value<T>(&mut self, section: &Section, key: &str, default: T, read: impl Fn(&str) -> Option<T>) -> T {
        let Some(entry) = section.keys.get(key) else { return default };
        let text = self.text(entry, &Names::default());
        // A number may come from the environment.
        let text = match text.strip_prefix(super::OPEN).and_then(|rest| rest.strip_suffix(super::CLOSE)) {
            Some(name) => {
                let name = name.trim_start_matches("env.").trim_end_matches(":-");
                self.asked.environment.get(name).cloned().unwrap_or_default()
            }
            None => text,
        };
        read(text.trim()).unwrap_or_else(|| {
            self.refuse(&entry.place, format!("{key}={}: invalid value", short(&entry.value)));
            default
        })
    }

    fn number(&mut self, section: &Section, key: &str, default: i64) -> i64 {
        self.value(section, key, default, |text| text.parse().ok())
    }

    fn flag(&mut self, section: &Section, key: &str, default: bool) -> bool {
        self.value(section, key, default, truth)
    }

    fn pairs(&mut self, entry: &Entry, names: &Names) -> BTreeMap<String, String> {
        let text = self.text(entry, names);
        expansion::pairs(&text).unwrap_or_else(|why| {
            self.refuse(&entry.place, format!("environment: {why}"));
            BTreeMap::new()
        })
    }

    // ---- the tree

    fn root(&mut self) -> Node {
        let asked = self.asked;
        let stem = asked.file.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let id = asked.id.clone().unwrap_or(stem);
        let mut root = Node { id: crate::units::read::import::text::id(&id), ..Node::default() };
        root.comments = vec![
            "Generated from a supervisord.conf by `woodward import supervisord`. Lines that begin with \"left:\" were not imported."
                .to_owned(),
        ];
        self.itself(&mut root);
        let mut children = self.children(&mut root);
        if children.is_empty() && self.wrong.is_empty() {
            self.refuse(&asked.file.display().to_string(), "the file has no [program:...] section");
        }
        children.sort_by_key(|(priority, _)| *priority);
        let mut ids = Ids::default();
        for (_, mut child) in children {
            child.id = ids.take(&child.id);
            root.children.push(child);
        }
        root
    }

    /// `[supervisord]`, and what is about its own ways in.
    fn itself(&mut self, root: &mut Node) {
        for (name, why) in OWN {
            if let Some(place) = self.section(name).map(|section| section.place.clone()) {
                self.note(&place, &format!("[{name}]"), why);
            }
        }
        let section = self.section("supervisord").cloned().unwrap_or_default();
        if let Some(entry) = section.keys.get("environment") {
            self.environment = self.pairs(entry, &Names::default());
            root.set(
                "environment",
                table(self.environment.iter().map(|(name, value)| (name, string(value)))),
            );
        }
        root.set("defaults.shutdown", string("10s"));
        root.set("defaults.backoff", "{ immediate = 1, first = \"1s\", factor = 1, max = \"1s\" }");
        root.set("defaults.limit", limit(3, 1));
        let mut limits = Vec::new();
        for (key, entry) in &section.keys {
            match &**key {
                "environment" => {}
                "user" => match self.text(entry, &Names::default()) {
                    user if user == "root" || user == "0" => {}
                    user => root.set("defaults.user", string(&user)),
                },
                "umask" => root.set("defaults.umask", string(&self.text(entry, &Names::default()))),
                "directory" => {
                    let directory = self.text(entry, &Names::default());
                    root.set("defaults.working_directory", string(&self.beside(entry, &directory)));
                }
                "minfds" => {
                    let least = self.number(&section, key, 1024);
                    limits.extend(at_least(Resource::RLIMIT_NOFILE, least).map(|limit| ("nofile", limit)));
                }
                "minprocs" => {
                    let least = self.number(&section, key, 200);
                    limits.extend(at_least(Resource::RLIMIT_NPROC, least).map(|limit| ("nproc", limit)));
                }
                key if ITSELF.contains(&key) => {}
                _ => self.leave(
                    root,
                    &entry.place,
                    &format!("{key}={}", entry.value),
                    "supervisord has no such key",
                ),
            }
        }
        if !limits.is_empty() {
            root.set("defaults.limits", table(limits.into_iter().map(|(key, value)| (key, string(&value)))));
        }
    }

    /// Programs and groups with their priorities.
    fn children(&mut self, root: &mut Node) -> Vec<(i64, Node)> {
        let (mut children, mut grouped) = (Vec::new(), Vec::new());
        for section in self.sections.clone() {
            let Some(name) = section.name.strip_prefix("group:").map(str::trim) else { continue };
            let programs = section.keys.get("programs").cloned().unwrap_or_default();
            let mut group = Node { id: name.to_owned(), ..Node::default() };
            let mut members = Vec::new();
            for program in self.text(&programs, &Names::default()).split(',').map(str::trim) {
                let found = self.section(&format!("program:{program}")).cloned();
                match found {
                    Some(found) => members.extend(self.program(&found, name)),
                    None if self.section(&format!("fcgi-program:{program}")).is_some() => {}
                    None => self.refuse(
                        &programs.place,
                        format!("[{}] names {program}: no such program", section.name),
                    ),
                }
                grouped.push(program.to_owned());
            }
            members.sort_by_key(|(priority, _)| *priority);
            group.children = members.into_iter().map(|(_, node)| node).collect();
            self.strange(&section, &["programs", "priority"], &mut group);
            children.push((self.number(&section, "priority", 999), group));
        }
        for section in self.sections.clone() {
            let (kind, name) = section.name.split_once(':').unwrap_or((&section.name, ""));
            let name = name.trim();
            let whole = format!("[{}]", section.name);
            match kind {
                "program" if grouped.iter().any(|grouped| grouped == name) => {}
                "program" => {
                    let mut processes = self.program(&section, name);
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
                    let why = "event listeners use supervisord's protocol; use `woodward events --follow --json` instead";
                    self.leave(root, &section.place, &whole, why);
                }
                "fcgi-program" => {
                    let why = "supervisord passes the socket as standard input; `listen` passes sockets as descriptors 3 and up";
                    self.leave(root, &section.place, &whole, why);
                }
                "inet_http_server" => {
                    self.leave(root, &section.place, &whole, "woodward is controlled through a local socket");
                }
                "group" | "supervisord" | "DEFAULT" => {}
                _ if OWN.iter().any(|(own, _)| *own == section.name) => {}
                _ => self.leave(root, &section.place, &whole, "it configures supervisord itself"),
            }
        }
        children
    }

    /// Keys that are not known to be of such a section.
    fn strange(&mut self, section: &Section, known: &[&str], node: &mut Node) {
        for (key, entry) in section.keys.iter().filter(|(key, _)| !known.contains(&&***key)) {
            self.leave(
                node,
                &entry.place,
                &format!("{key}={}", entry.value),
                "supervisord has no such key here",
            );
        }
    }

    /// A path of a file as supervisord has it: from where it stands.
    fn beside(&self, entry: &Entry, path: &str) -> String {
        if path.starts_with(['/', super::OPEN]) {
            return path.to_owned();
        }
        let here = self.files.get(entry.file).map(|(_, here)| here.clone()).unwrap_or_default();
        self.asked.path(&here.join(path))
    }
}

/// What the names in `%(...)s` mean, besides those of everybody.
#[derive(Clone, Debug, Default)]
struct Names {
    program: Option<String>,
    group: Option<String>,
    number: Option<i64>,
    count: Option<i64>,
    environment: BTreeMap<String, String>,
}

/// So many failed starts in a row, each at most so many seconds long.
fn limit(retries: i64, seconds: i64) -> String {
    if seconds == 0 {
        // Whatever ends was up before: supervisord never gives it up.
        return "{ intensity = 1000000, period = \"1m\" }".to_owned();
    }
    let starts = retries.saturating_add(1);
    let period = starts.saturating_mul(seconds.saturating_add(1)).saturating_add(retries).max(1);
    format!("{{ intensity = {}, period = \"{period}s\" }}", retries.clamp(0, 1_000_000))
}

/// supervisord raises a limit that is lower, and never lowers one: the hard limit stays as it is here.
fn at_least(resource: Resource, least: i64) -> Option<String> {
    let least = u64::try_from(least).ok()?;
    let (soft, hard) = getrlimit(resource).ok()?;
    // A shell may have more open files than what an init starts.
    let soft = if resource == Resource::RLIMIT_NOFILE { soft.min(1024) } else { soft };
    let hard = if hard == RLIM_INFINITY { "infinity".to_owned() } else { hard.max(least).to_string() };
    (soft < least).then(|| format!("{least}:{hard}"))
}

/// Files that a pattern of a shell means, in order.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let found = glob::glob(&pattern.to_string_lossy());
    found.into_iter().flatten().flatten().filter(|file| file.is_file()).collect()
}

fn truth(text: &str) -> Option<bool> {
    match &*text.to_lowercase() {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}

mod program;
