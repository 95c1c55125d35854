//! Describes where supervisord's behaviour takes the place of woodward's own.
//!
//! The importer converts whatever the keys of a tree file can express. Every other difference
//! follows from one of two types:
//!
//! * A [`Program`] belongs to each service of a `supervisord.conf` that runs without an import.
//! * The [`DropIn`] belongs to a daemon that was started under the name `supervisord`.
//!
//! | Subject | woodward | supervisord |
//! |---|---|---|
//! | Environment with `user` | gets that user's login variables, and loses those of the session | is unchanged |
//! | `user` is the current user | gets that user's groups | keeps the groups that it has |
//! | Log files | appear with the first line, in the service's group | appear at the start, in the daemon's group |
//! | The main process exits | its other processes are killed, unless `stop.kill` spares them | they keep running, even after a shutdown |
//! | `stop.kill` reaches further than the main process | all processes of the service | its process group |
//! | Ignored signals | none | SIGPIPE, SIGXFSZ, and those that supervisord has inherited |
//! | A failed start is retried | later children of the supervisors above wait | nothing waits |
//! | Independent siblings at a shutdown | stop together | stop one group after the other |
//! | The locale is `C`, or is not installed | is unchanged | gets `LC_CTYPE=C.UTF-8` from Python |
//! | A second stop signal | kills the services | is ignored |
//! | SIGHUP and SIGUSR2 | apply the files; are forwarded | restart all programs; reopen the logs |
//! | Changes of state | are events on standard error | go to the activity log and to event listeners |
//! | Access to the socket | depends on the client's user | depends on the file's mode and the password |

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{KillMode, WorkerPlan};
use crate::util::atomic_file;

/// Starts the last line of a converted file. That line is a comment with the programs as JSON.
pub(crate) const MARKER: &str = "# programs: ";

/// The events that a listener can subscribe to. A name also selects the events whose names extend
/// it.
pub(crate) const EVENT_TYPES: &str = "EVENT PROCESS_STATE PROCESS_STATE_STARTING PROCESS_STATE_RUNNING \
    PROCESS_STATE_BACKOFF PROCESS_STATE_STOPPING PROCESS_STATE_EXITED PROCESS_STATE_STOPPED PROCESS_STATE_FATAL \
    PROCESS_STATE_UNKNOWN REMOTE_COMMUNICATION PROCESS_LOG PROCESS_LOG_STDOUT PROCESS_LOG_STDERR \
    PROCESS_COMMUNICATION PROCESS_COMMUNICATION_STDOUT PROCESS_COMMUNICATION_STDERR SUPERVISOR_STATE_CHANGE \
    SUPERVISOR_STATE_CHANGE_RUNNING SUPERVISOR_STATE_CHANGE_STOPPING TICK TICK_5 TICK_60 TICK_3600 \
    PROCESS_GROUP PROCESS_GROUP_ADDED PROCESS_GROUP_REMOVED";

/// The properties of a process of a `supervisord.conf` for which a tree file has no keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    pub name: String,
    pub group: String,
    pub startsecs: u64,
    pub exitcodes: Vec<u8>,
    pub stdout: Copies,
    pub stderr: Copies,
    pub strips_ansi: bool,
    /// The pool, if the process is an event listener.
    pub listener: Option<Subscription>,
}

/// Where an output stream goes in addition to its log file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Copies {
    pub to_listeners: bool,
    pub to_syslog: bool,
}

/// The keys that an `[eventlistener:x]` has in addition to those of a program.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subscription {
    pub(crate) events: Vec<String>,
    pub buffer_size: usize,
    pub result_handler: ResultHandler,
    /// The `identifier` of `[supervisord]`.
    pub server: String,
}

/// What happens to a listener's results. supervisord calls a Python function, so the common ones
/// are built in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum ResultHandler {
    /// Any result but `OK` rejects the event.
    #[default]
    Acknowledge,
    /// The result is a log event, which is printed as for the package `supervisor-stdout`.
    Stdout,
    /// The result is a log event, which is printed as for the package `supervisor-stdlog`.
    Stdlog,
}

impl Subscription {
    pub fn includes(&self, event: &str) -> bool {
        self.events.iter().any(|name| {
            let rest = event.strip_prefix(name.as_str());
            name == "EVENT" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
        })
    }
}

/// The IDs of the groups that `supervisorctl` has removed, by the ID of their priority's
/// supervisor.
pub(crate) type RemovedGroups = BTreeMap<String, BTreeSet<String>>;

/// The parts of a converted file's last line that are needed to read its tree.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Conversion {
    /// The programs, by path.
    pub programs: BTreeMap<String, Program>,
    pub removed: RemovedGroups,
}

impl Conversion {
    /// Returns `None` unless the text of a tree is a converted file.
    pub(crate) fn of(text: &str) -> Option<Conversion> {
        serde_json::from_str(text.lines().next_back()?.strip_prefix(MARKER)?).ok()
    }
}

impl Program {
    /// Makes a service behave as this program does under supervisord.
    pub(crate) fn apply_to(self, plan: &mut WorkerPlan) {
        plan.identity.skips_login = true;
        plan.supervisord = Some(Arc::new(self));
    }
}

impl WorkerPlan {
    /// Returns the kill mode of the service's generations. supervisord waits only for the main
    /// process, and leaves the others running.
    #[doc(hidden)]
    pub fn kill_mode(&self) -> KillMode {
        if self.supervisord.is_some() { KillMode::Process } else { self.stop.kill }
    }

    /// Returns whether the stop signal goes to the process group of the main process
    /// (`stopasgroup`).
    #[doc(hidden)]
    pub fn stops_as_group(&self) -> bool {
        self.supervisord.is_some() && self.stop.kill == KillMode::Group
    }

    /// Returns whether SIGKILL goes to the process group of the main process (`killasgroup`).
    #[doc(hidden)]
    pub fn kills_as_group(&self) -> bool {
        self.supervisord.is_some() && self.stop.kill != KillMode::Process
    }

    /// Returns whether the standard input and output of the service carry the event listener
    /// protocol.
    #[doc(hidden)]
    pub fn is_event_listener(&self) -> bool {
        self.supervisord.as_ref().is_some_and(|program| program.listener.is_some())
    }
}

/// The options of a daemon that was started as `supervisord`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DropIn {
    pub log_file: Option<PathBuf>,
    pub log_max_size: Option<u64>,
    pub log_backups: u32,
    /// The mode with which the log file is created.
    pub log_mode: u32,
    pub log_level: Level,
    pub logs_to_stdout: bool,
    pub socket: Option<Socket>,
    pub port: Option<Port>,
    /// The options and the parts of the server sections that have no effect.
    pub warnings: Vec<String>,
    /// The `identifier` of `[supervisord]`, if it is set.
    pub identifier: Option<String>,
    /// The ignored signals that the programs inherit, with bit n-1 for signal n.
    pub ignored_signals: u64,
    /// The directory to which relative paths refer.
    pub directory: PathBuf,
    /// The keys of `[supervisord]` that take effect only at the start. An earlier release has not
    /// stored them.
    pub start_keys: Option<BTreeMap<String, String>>,
}

/// Python ignores these signals, so the programs of supervisord start with them ignored.
pub const IGNORED_SIGNALS: u64 = 1 << (libc::SIGPIPE - 1) | 1 << (libc::SIGXFSZ - 1);

/// The TCP port of `[inet_http_server]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Port {
    /// The name or address to listen on. It is empty for all interfaces.
    pub host: String,
    pub number: u16,
    pub login: Option<Login>,
}

impl Port {
    /// Parses the key `port`, which is `HOST:PORT`, `*:PORT`, `:PORT` or `PORT`.
    pub fn parse(text: &str) -> Result<Port, String> {
        let (host, number) = text.rsplit_once(':').unwrap_or(("", text));
        let number = number.trim().parse().ok().filter(|number| *number > 0);
        let number =
            number.ok_or_else(|| format!("port={text}: expected HOST:PORT or a port number"))?;

        Ok(Port { host: host.trim_start_matches('*').to_lowercase(), number, login: None })
    }

    pub(crate) fn url(&self) -> String {
        format!(
            "http://{}:{}",
            if self.host.is_empty() { "localhost" } else { &self.host },
            self.number
        )
    }
}

/// The `username` and `password` of a server. The default admits no client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Login {
    username: String,
    /// The SHA-1 digest of the password in hexadecimal, which is the form that the file may have
    /// too.
    digest: String,
}

impl Login {
    pub fn new(username: String, password: &str) -> Login {
        let digest =
            password.strip_prefix("{SHA}").map_or_else(|| sha1(password), str::to_lowercase);
        Login { username, digest }
    }

    pub fn admits(&self, username: &str, password: &str) -> bool {
        // The time that this takes reveals only a part of a digest, and does not depend on the
        // name.
        (sha1(password) == self.digest) & (sha1(username) == sha1(&self.username))
    }
}

fn sha1(text: &str) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

/// Replaces the paths in a message, such as `supervisord/priority-999/queue/q0`, with the names
/// that supervisord uses, such as `queue:q0`. Only a daemon that was started as `supervisord` has
/// such paths.
pub fn with_program_names(text: &str) -> Cow<'_, str> {
    if !text.contains("/priority-") {
        return Cow::Borrowed(text);
    }

    let name = |word: &str| {
        let (before, path) = word.split_at(word.find("supervisord")?);
        let (tree, below) = path.split_once("/priority-")?;
        let name = below
            .split_once('/')
            .map_or_else(|| format!("priority={below}"), |(_, name)| name.replace('/', ":"));
        (!before.contains('/') && !tree.contains('/')).then(|| before.to_owned() + &name)
    };
    let words = text.split_inclusive([' ', '\n']);
    Cow::Owned(words.map(|word| name(word).unwrap_or_else(|| word.to_owned())).collect())
}

/// The importance of a line of the activity log.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Level {
    Debug,
    #[default]
    Info,
    Warn,
    Error,
    Critical,
}

/// The socket of `[unix_http_server]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Socket {
    pub file: PathBuf,
    pub mode: u32,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Whether the file sets a password. The mode alone then admits no client.
    pub has_password: bool,
    /// The password. An earlier release has not stored it.
    pub login: Option<Login>,
    /// The ID of the tree that other users may control. The daemon sets it.
    #[serde(skip)]
    pub tree: String,
}

impl Socket {
    pub fn required_login(&self) -> Option<Login> {
        self.has_password.then(|| self.login.clone().unwrap_or_default())
    }
}

impl DropIn {
    const FILE: &str = "supervisord.json";

    /// Stores the options in the run state, where each daemon of this run finds them.
    pub fn save(&self, run: &Path) -> io::Result<()> {
        atomic_file::replace_unsynced(&run.join(DropIn::FILE), serde_json::to_vec(self)?, 0o600)
    }

    /// Returns the stored options. A run that an earlier release has started has none.
    pub fn load(run: &Path) -> Option<DropIn> {
        serde_json::from_slice(&std::fs::read(run.join(DropIn::FILE)).ok()?).ok()
    }
}
