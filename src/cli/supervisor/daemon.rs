//! `supervisord`: sets up this process as the `[supervisord]` section specifies, and then does what `woodward run --init` does.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{self, Gid, Pid, Uid};

use super::{Known, VERSION, find_file, parse_options, print_line};
use crate::cli::running::run;
use crate::control::client::Client;
use crate::control::target;
use crate::daemon::trees::{Trees, absolute};
use crate::import::direct::asked_here;
use crate::import::supervisord::direct::{LOGS_VARIABLE, TREE_VARIABLE};
use crate::import::supervisord::own::OwnSettings;
use crate::os::detach::detach;
use crate::plan::accounts;
use crate::util::report::print_stderr;
use crate::util::values::fnv1a;

const HELP: &str = "\
Usage: supervisord [OPTIONS]

This is woodward. It runs the programs of a supervisord configuration file.

  -c, --configuration FILE  The file [default: search as supervisord does]
  -n, --nodaemon            Stay in the foreground
  -u, --user USER           Run as this user
  -l, --logfile FILE        Write events to this file when in the background
  -e, --loglevel LEVEL      critical, error, warn, info, debug, trace or blather
  -j, --pidfile FILE        Write the process ID to this file
  -d, --directory DIR       Change to this directory when in the background
  -m, --umask MASK          Use this umask when in the background
  -q, --childlogdir DIR     Put the log files that are set to AUTO here
  -v, --version             Print the version of supervisor that is emulated
  -s, -i NAME, -k           Accepted, and without effect";

const OPTIONS: [Known; 14] = [
    ('c', "configuration", true),
    ('n', "nodaemon", false),
    ('u', "user", true),
    ('l', "logfile", true),
    ('e', "loglevel", true),
    ('j', "pidfile", true),
    ('d', "directory", true),
    ('m', "umask", true),
    ('q', "childlogdir", true),
    ('s', "silent", false),
    ('i', "identifier", true),
    ('k', "nocleanup", false),
    ('v', "version", false),
    ('h', "help", false),
];

/// The time between two checks of whether the background process has started.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The options, and the file whose keys they override.
struct Configuration {
    options: BTreeMap<&'static str, String>,
    file: OwnSettings,
}

impl Configuration {
    fn get(&self, key: &str) -> Result<Option<String>, String> {
        self.options
            .get(key)
            .map_or_else(|| self.file.get("supervisord", key), |value| Ok(Some(value.clone())))
    }

    fn path(&self, key: &str) -> Result<Option<PathBuf>, String> {
        Ok(self.get(key)?.map(|path| absolute(Path::new(&path))))
    }

    /// Returns the settings of woodward that the configuration implies.
    fn settings(&self) -> Result<Vec<(String, String)>, String> {
        let level = match self.get("loglevel")?.map(|level| level.to_lowercase()).as_deref() {
            // Events are always logged. woodward's own `info` is for debugging.
            None | Some("info" | "warn") => None,
            Some("critical" | "error") => Some("error"),
            Some("debug") => Some("info"),
            Some("trace" | "blather") => Some("debug"),
            Some(level) => return Err(format!("{level} is not a log level")),
        };
        let mode =
            self.file.get("unix_http_server", "chmod")?.map_or(Ok(0o700), |text| OwnSettings::mode(&text))?;
        let owner = self.file.get("unix_http_server", "chown")?.unwrap_or_default();
        let group = owner.split_once(':').map(|(_, group)| group).filter(|_| mode & 0o020 != 0);
        if mode & 0o002 != 0 {
            print_stderr(
                "warning: [unix_http_server] chmod: only this user, root and the group in `chown` can use supervisorctl",
            );
        }
        let settings = [("log_level", level), ("socket_group", group)].into_iter();
        Ok(settings.filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))).collect())
    }
}

pub(super) fn run(mut args: VecDeque<String>) -> Result<u8, String> {
    let options = parse_options(&mut args, &OPTIONS)?;
    if let Some(arg) = args.front() {
        return Err(format!("unexpected argument {arg}"));
    }
    if options.contains_key("help") || options.contains_key("version") {
        print_line(if options.contains_key("help") { HELP } else { VERSION });
        return Ok(0);
    }
    let file = find_file(options.get("configuration"))?;
    let own = Configuration { options, file: OwnSettings::read(asked_here(&file)) };
    let in_foreground = own.options.contains_key("nodaemon") || own.file.is_on("nodaemon")?;
    let log_file = own.path("logfile")?.unwrap_or_else(|| absolute(Path::new("supervisord.log")));
    let pid_file = own.path("pidfile")?.unwrap_or_else(|| absolute(Path::new("supervisord.pid")));
    let link = own.file.get("unix_http_server", "file")?.map(|link| absolute(Path::new(&link)));
    let (logs, set) = (own.path("childlogdir")?, own.settings()?);
    if let Some(link) = link.as_ref().filter(|link| UnixStream::connect(link).is_ok()) {
        return Err(format!("cannot start: another program is already listening on {}", link.display()));
    }
    own.get("user")?.map_or(Ok(()), |user| become_user(&user))?;
    let open_log = || {
        let log = File::options().create(true).append(true).open(&log_file);
        log.map_err(|error| format!("cannot open {}: {error}", log_file.display()))
    };
    let log = if in_foreground { None } else { Some(open_log()?) };
    if !in_foreground {
        if let Some(directory) = own.path("directory")? {
            std::env::set_current_dir(&directory)
                .map_err(|error| format!("cannot change to {}: {error}", directory.display()))?;
        }
        umask(Mode::from_bits_truncate(
            own.get("umask")?.map_or(Ok(0o022), |mask| OwnSettings::mode(&mask))?,
        ));
    }
    let mut args = run::Args::for_trees(trees(file, logs)?, set);
    let (config, places) = run::prepare(&mut args).map_err(|failure| failure.to_string())?;
    if let Some(link) = &link {
        link_socket(link, &absolute(&places.socket))
            .map_err(|error| format!("cannot create {}: {error}", link.display()))?;
    }
    match log {
        Some(log) => {
            if let Some(pid) =
                detach(&log).map_err(|error| format!("cannot run in the background: {error}"))?
            {
                return wait_for_start(Pid::from_raw(pid), &places.socket, &log_file);
            }
        }
        // Scripts may expect the file to exist. Nothing is lost if it cannot be written.
        None if !log_file.starts_with("/dev") && !log_file.starts_with("/proc") => {
            let _ = open_log()
                .map(|mut log| writeln!(log, "woodward is in the foreground and logs to standard error"));
        }
        None => {}
    }
    let pid = format!("{}\n", std::process::id());
    if let Err(error) = fs::write(&pid_file, &pid) {
        print_stderr(format_args!("warning: cannot write {}: {error}", pid_file.display()));
    }
    let code = woodward_keeper::run(config);
    // The PID file may be a device, or belong to the next supervisord by now. Leftovers are replaced at the next start.
    if pid_file.is_file() && fs::read_to_string(&pid_file).is_ok_and(|text| text == pid) {
        let _ = fs::remove_file(&pid_file);
    }
    let _ = link.filter(|link| !link.exists()).map(fs::remove_file);
    Ok(code)
}

/// Returns the tree to run. Its ID names the socket and the state, which differ between the configurations of one host.
fn trees(file: PathBuf, logs: Option<PathBuf>) -> Result<Trees, String> {
    let id = match file.to_str() {
        Some("/etc/supervisord.conf" | "/etc/supervisor/supervisord.conf") => "supervisord".to_owned(),
        _ => format!("supervisord-{:08x}", fnv1a(file.as_os_str().as_encoded_bytes().iter().copied()) >> 32),
    };
    let places = target::host().places(&id, None, None).map_err(|error| error.to_string())?;
    let logs = logs.unwrap_or_else(|| places.history.unwrap_or(places.run).join("programs"));
    let vars = vec![(TREE_VARIABLE.to_owned(), id), (LOGS_VARIABLE.to_owned(), logs.display().to_string())];
    // Only an init receives SIGQUIT and SIGUSR2.
    Ok(Trees { files: vec![file], vars, at: None, init: true })
}

fn become_user(name: &str) -> Result<(), String> {
    let cannot = |why: &dyn std::fmt::Display| format!("cannot run as {name}: {why}");
    let user = name.parse().map_or_else(|_| accounts::user(name), accounts::user_numbered);
    let user = user.map_err(|error| cannot(&error))?.ok_or_else(|| cannot(&"no such user"))?;
    if user.uid == unistd::geteuid().as_raw() {
        return Ok(());
    }
    let groups = accounts::groups_of(&user.name, user.gid).map_err(|error| cannot(&error))?;
    unistd::setgroups(&groups.into_iter().map(Gid::from_raw).collect::<Vec<_>>())
        .and_then(|()| unistd::setgid(Gid::from_raw(user.gid)))
        .and_then(|()| unistd::setuid(Uid::from_raw(user.uid)))
        // The change hides this process's entries in /proc from the new user, and the daemon reads them.
        .and_then(|()| nix::sys::prctl::set_dumpable(true))
        .map_err(|error| cannot(&error))
}

/// Makes the control socket available at the path that the file names, in place of an unused socket or link.
fn link_socket(link: &Path, socket: &Path) -> std::io::Result<()> {
    if link == socket {
        return Ok(());
    }
    if fs::symlink_metadata(link).is_ok_and(|old| old.is_symlink() || old.file_type().is_socket()) {
        fs::remove_file(link)?;
    }
    symlink(socket, link)
}

/// Waits until the background process answers, so that `supervisorctl` can be the next command of a script.
fn wait_for_start(pid: Pid, socket: &Path, log: &Path) -> Result<u8, String> {
    woodward_keeper::first::unblock();
    let host = target::host();
    while Client::find(Some(socket), &host).is_err() {
        if waitpid(pid, Some(WaitPidFlag::WNOHANG)) != Ok(WaitStatus::StillAlive) {
            return Err(format!("cannot start: the background process has exited; see {}", log.display()));
        }
        Client::pause(POLL_INTERVAL);
    }
    Ok(0)
}
