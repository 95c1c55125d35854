//! `supervisord`: sets up this process as the `[supervisord]` section specifies, and then does what
//! `woodward run --init` does.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{self, Gid, Pid, Uid};
use woodward_host::os::own_process::detach::detach;
use woodward_model::import::direct::asked_here;
use woodward_model::import::supervisord::direct::{OPTION_VARIABLES, TREE_VARIABLE};
use woodward_model::import::supervisord::own::OwnSettings;
use woodward_model::plan::accounts;
use woodward_model::safe_path;
use woodward_model::util::atomic_file::ORDINARY;
use woodward_model::util::report::print_stderr;
use woodward_model::util::values::fnv1a;
use woodward_server::control::client::Client;
use woodward_server::control::{rpc, target};
use woodward_server::daemon::drop_in::sections;
use woodward_server::daemon::trees::{Trees, absolute};

use super::auto_logs::AutoLogs;
use super::configuration::Configuration;
use super::{Known, VERSION, find_file, parse_options, print_line};
use crate::cli::running::run;

const HELP: &str = "\
Usage: supervisord [OPTIONS]

This is woodward. It runs the programs of a supervisord configuration file.

  -c, --configuration FILE  The file [default: search as supervisord does]
  -n, --nodaemon            Stay in the foreground
  -u, --user USER           Run as this user
  -l, --logfile FILE        Write the activity log to this file
  -y, --logfile_maxbytes N  Rotate that file at this size
  -z, --logfile_backups N   Keep this many rotated files
  -s, --silent              Do not print the activity log in the foreground
  -e, --loglevel LEVEL      critical, error, warn, info, debug, trace or blather
  -j, --pidfile FILE        Write the process ID to this file
  -d, --directory DIR       Change to this directory when in the background
  -m, --umask MASK          Use this umask when in the background
  -q, --childlogdir DIR     Put the log files that are set to AUTO here
  -k, --nocleanup           Keep the AUTO log files of earlier starts
  -t, --strip_ansi          Remove escape sequences from the output of programs
  -i, --identifier NAME     The server name that event listeners receive
  -a, --minfds N            Raise the limit on open files to at least N
      --minprocs N          Raise the limit on processes to at least N
  -v, --version             Print the version of supervisor that is emulated";

/// No argument can contain this character.
const NO_LETTER: char = '\0';

const OPTIONS: [Known; 19] = [
    ('y', "logfile_maxbytes", true),
    ('z', "logfile_backups", true),
    ('t', "strip_ansi", false),
    ('a', "minfds", true),
    (NO_LETTER, "minprocs", true),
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
    start(file, &own)
}

fn start(file: PathBuf, own: &Configuration) -> Result<u8, String> {
    // Relative paths refer to the directory in which the command was started.
    let in_foreground = own.is_on("nodaemon")?;
    let log_file = own.path("logfile")?.unwrap_or_else(|| absolute(Path::new("supervisord.log")));
    let pid_file = own.path("pidfile")?.unwrap_or_else(|| absolute(Path::new("supervisord.pid")));
    let childlogdir = own.path("childlogdir")?;
    let directory = std::env::current_dir().unwrap_or_default();
    let socket = sections::socket(&own.file, &directory)?;
    let set = own.settings()?;

    if let Some(socket) = &socket {
        clear_socket(&socket.file)?;
    }
    raise_limits(own)?;
    if let Some(user) = own.get("user")? {
        become_user(&user)?;
    }
    if let Some(port) = sections::port(&own.file)? {
        // This only tests the port. The daemon binds it again.
        rpc::bind(&port)?;
    }
    let open_log = || {
        let log = open_to_append(&log_file);
        log.map_err(|error| format!("cannot open {}: {error}", log_file.display()))
    };
    if in_foreground && !log_file.exists() {
        // Scripts expect the file even if `loglevel` leaves it empty. The daemon reports if it
        // cannot write it.
        let _ = open_log();
    }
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

    let id = tree_id(&file);
    let auto_logs = AutoLogs::new(childlogdir, &id);
    let mut args = run::Args::for_trees(trees(file, id, own, auto_logs.as_ref()), set);
    let (config, places) = run::prepare(&mut args).map_err(|failure| failure.to_string())?;

    let saved = own.drop_in(&log_file, directory, &places.socket)?.save(&places.run);
    saved.map_err(|error| format!("cannot write to {}: {error}", places.run.display()))?;

    // Programs that have outlived their supervisord are taken over, and keep their log files.
    if !own.is_on("nocleanup")?
        && woodward_keeper::noted(&places.run).is_empty()
        && let Some(auto_logs) = &auto_logs
    {
        auto_logs.remove_old();
    }

    if let Some(log) = log
        && let Some(pid) =
            detach(&log).map_err(|error| format!("cannot run in the background: {error}"))?
    {
        return wait_for_start(Pid::from_raw(pid), &places.socket, &log_file);
    }

    let pid = format!("{}\n", std::process::id());
    if let Err(error) = write_pid_file(&pid_file, &pid) {
        print_stderr(format_args!("warning: cannot write {}: {error}", pid_file.display()));
    }
    let code = woodward_keeper::run(config);
    // Leftovers are replaced at the next start.
    let _ = remove_pid_file(&pid_file, &pid);
    Ok(code)
}

/// Opens or creates a file. Writes to it block, as those to standard output usually do.
fn open_to_append(path: &Path) -> io::Result<File> {
    let file = safe_path::resolve(path)?.open_or_create(ORDINARY)?;
    fcntl(&file, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
    Ok(file)
}

fn write_pid_file(path: &Path, pid: &str) -> io::Result<()> {
    let mut file = open_to_append(path)?;
    if file.metadata()?.is_file() {
        file.set_len(0)?;
    }
    file.write_all(pid.as_bytes())
}

/// Removes the PID file, unless it is a device or belongs to the next supervisord by now.
fn remove_pid_file(path: &Path, pid: &str) -> io::Result<()> {
    let text = io::read_to_string(safe_path::open_regular(path)?.take(pid.len() as u64 + 1))?;
    if text == pid { safe_path::locate(path)?.remove() } else { Ok(()) }
}

/// Returns the ID of the tree. It names the socket and the state, which differ between the
/// configurations of one host.
fn tree_id(file: &Path) -> String {
    match file.to_str() {
        Some("/etc/supervisord.conf" | "/etc/supervisor/supervisord.conf") => {
            "supervisord".to_owned()
        }
        _ => format!(
            "supervisord-{:08x}",
            fnv1a(file.as_os_str().as_encoded_bytes().iter().copied()) >> 32
        ),
    }
}

fn trees(file: PathBuf, id: String, own: &Configuration, auto_logs: Option<&AutoLogs>) -> Trees {
    let given = |name: &str| Some((name.to_owned(), own.options.get(name)?.clone()));
    let mut vars = vec![(TREE_VARIABLE.to_owned(), id)];
    vars.extend(auto_logs.into_iter().flat_map(AutoLogs::variables));
    vars.extend(OPTION_VARIABLES.into_iter().filter_map(given));

    // Only an init receives SIGQUIT and SIGUSR2, and starts from scratch after it was killed.
    Trees { files: vec![file], vars, at: None, init: true }
}

/// Applies `--minfds` and `--minprocs` to this process, from which the programs inherit them. The
/// keys of the file become limits of the tree.
fn raise_limits(own: &Configuration) -> Result<(), String> {
    for (option, resource) in
        [("minfds", Resource::RLIMIT_NOFILE), ("minprocs", Resource::RLIMIT_NPROC)]
    {
        if own.options.contains_key(option) {
            let least = own.number(option)?.unwrap_or(0).into();
            getrlimit(resource)
                .and_then(|(soft, hard)| setrlimit(resource, soft.max(least), hard.max(least)))
                .map_err(|error| {
                    format!("cannot raise the limit for --{option} to {least}: {error}")
                })?;
        }
    }
    Ok(())
}

fn become_user(name: &str) -> Result<(), String> {
    let cannot = |why: &dyn std::fmt::Display| format!("cannot run as {name}: {why}");
    let user = accounts::user_by_name_or_id(name);
    let user = user.map_err(|error| cannot(&error))?.ok_or_else(|| cannot(&"no such user"))?;
    if user.uid == unistd::geteuid().as_raw() {
        return Ok(());
    }
    let groups = accounts::groups_of(&user.name, user.gid).map_err(|error| cannot(&error))?;
    unistd::setgroups(&groups.into_iter().map(Gid::from_raw).collect::<Vec<_>>())
        .and_then(|()| unistd::setgid(Gid::from_raw(user.gid)))
        .and_then(|()| unistd::setuid(Uid::from_raw(user.uid)))
        // The change hides this process's entries in /proc from the new user, and the daemon reads
        // them.
        .and_then(|()| nix::sys::prctl::set_dumpable(true))
        .map_err(|error| cannot(&error))
}

/// Checks the path of the socket, and removes a link or an empty file from it. Images often create
/// such a file.
fn clear_socket(socket: &Path) -> Result<(), String> {
    if safe_path::resolve(socket)
        .and_then(|entry| UnixStream::connect(entry.socket_address(socket)?))
        .is_ok()
    {
        return Err(format!(
            "cannot start: another program is already listening on {}",
            socket.display()
        ));
    }

    let is_unused = |old: &Metadata| old.is_symlink() || old.is_file() && old.len() == 0;
    if let Ok(entry) = safe_path::locate(socket)
        && entry.metadata().is_ok_and(is_unused)
    {
        entry.remove().map_err(|error| format!("cannot replace {}: {error}", socket.display()))?;
    }
    woodward_server::control::bind::check_available(socket).map_err(|error| error.to_string())
}

/// Waits until the background process answers, so that `supervisorctl` can be the next command of a
/// script.
fn wait_for_start(pid: Pid, socket: &Path, log: &Path) -> Result<u8, String> {
    woodward_keeper::first::unblock();
    let host = target::host();
    while Client::find(Some(socket), &host).is_err() {
        if waitpid(pid, Some(WaitPidFlag::WNOHANG)) != Ok(WaitStatus::StillAlive) {
            return Err(format!(
                "cannot start: the background process has exited; see {}",
                log.display()
            ));
        }
        Client::pause(POLL_INTERVAL);
    }
    Ok(0)
}
