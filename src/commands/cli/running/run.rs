//! `woodward run`: becomes the keeper and starts the daemon.
//!
//! This process is the parent of all others and knows nothing about trees. It only needs the ID of
//! the first tree, which determines the paths of the socket and the state directories.
//!
//! The daemon is this same program, run with the hidden command `daemon`. It loads all trees before
//! it binds a socket or starts anything. If a tree is invalid, it prints all errors, and both
//! processes exit with 78. At boot, it starts the valid trees instead, and reports the others as
//! problems.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use woodward_host::os::{self, procfs};
use woodward_host::record::destinations::console::json_message;
use woodward_host::settings::{self, Flag, Format, Settings};
use woodward_model::tree::Options;
use woodward_model::tree::syntax::head;
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure, end, print_stderr, print_stderr_raw};
use woodward_runtime::recovery::applied::Applied;
use woodward_server::control::BindError;
use woodward_server::control::bind::check_available;
use woodward_server::control::client::Client;
use woodward_server::control::places::{Host, Places, link_socket};
use woodward_server::daemon::existing::{
    announce_other_trees, forget_killed_container, is_in_unit, keeper_of, own_unit,
    reject_copied_state,
};
#[cfg(feature = "full")]
use woodward_server::daemon::trees::cannot_read_settings;
use woodward_server::daemon::trees::{
    Trees, absolute, cannot_run_with_settings, options, plans, through_links,
};
use woodward_server::daemon::trees::{installed_tree_files, is_id, literal_tree_id, variable};
use woodward_server::daemon::{left_out, lost_state};

use super::command;
#[cfg(feature = "full")]
use crate::systemd::claim::Claims;

/// Start trees and supervise their services
#[derive(clap::Args)]
#[cfg_attr(
    feature = "full",
    command(after_help = "Run `woodward settings` to list the keys for --set and their values.")
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(in crate::cli) trees: Trees,
    /// Listen on this socket [default: $WOODWARD_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub(in crate::cli) socket: Option<PathBuf>,
    /// Keep run state and history in this directory
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    /// Change a setting, such as format=json
    #[arg(long, value_name = "KEY=VALUE", value_parser = variable)]
    pub(in crate::cli) set: Vec<Flag>,
    /// Run in the background; return when everything is up or has failed
    #[cfg(feature = "full")]
    #[arg(short, long)]
    pub(in crate::cli) detach: bool,
    /// With -d: stop waiting after this time and exit with 75
    #[cfg(feature = "full")]
    #[arg(long, value_name = "TIME", requires = "detach", value_parser = woodward_model::util::values::quantities::duration)]
    pub(in crate::cli) timeout: Option<Duration>,
    #[command(flatten)]
    pub(in crate::cli) command: command::Args,
}

impl Args {
    /// Returns the arguments for running `trees` in the foreground.
    pub(in crate::cli) fn for_trees(trees: Trees, set: Vec<Flag>) -> Args {
        Args {
            trees,
            socket: None,
            state: None,
            set,
            #[cfg(feature = "full")]
            detach: false,
            #[cfg(feature = "full")]
            timeout: None,
            command: command::Args::default(),
        }
    }
}

/// Runs the command.
pub(crate) fn run(mut args: Args) -> ExitCode {
    if let Some(option) = args.command.option_without_command() {
        return Failure::usage(format!(
            "cannot read the command line: {option} is only valid together with -- COMMAND"
        ))
        .hint(format!("add a command after --, such as an image's CMD, or remove {option}"))
        .report();
    }
    if args.command.has_command() {
        return run_command(args);
    }
    #[cfg(feature = "full")]
    let detached = args.detach;
    #[cfg(feature = "full")]
    let timeout = crate::operations::wait::Timeout { timeout: args.timeout };
    let prepared = prepare(&mut args);
    #[cfg(feature = "full")]
    let prepared = prepared
        .map_err(|failure| crate::cli::docs::hints::for_run_of_command(&args.trees.files, failure));
    let (config, places) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => return end(Err(failure)),
    };
    #[cfg(feature = "full")]
    if detached {
        let check = || {
            use woodward_server::daemon::surroundings::{unenforced_limits, unordered_shutdown};

            let (plans, mut warnings) = crate::cli::develop::check::plans_and_warnings(&args.trees);
            warnings
                .extend(unenforced_limits(&plans).into_iter().chain(unordered_shutdown(&plans)));
            (plans, warnings)
        };
        match crate::operations::detach::fork_and_wait(&places, &timeout, check) {
            Ok(None) => {}
            Ok(Some(code)) => return code,
            Err(failure) => return end(Err(failure)),
        }
    }
    drop(places);
    ExitCode::from(woodward_keeper::run(config))
}

/// Runs `-- COMMAND`, beside the trees if any are given.
fn run_command(mut args: Args) -> ExitCode {
    if args.trees.files.is_empty() {
        let Args { trees: Trees { vars, at, init, .. }, socket, state, set, .. } = &args;
        if vars.is_empty()
            && at.is_none()
            && !init
            && socket.is_none()
            && state.is_none()
            && set.is_empty()
        {
            return command::run(args.command);
        }
        let message = "cannot read the command line: one of the given options needs a tree file";
        return Failure::usage(message).hint("woodward run FILE -- COMMAND").report();
    }

    #[cfg(feature = "full")]
    if args.detach {
        return Failure::usage(
            "cannot read the command line: -d cannot be combined with -- COMMAND",
        )
        .report();
    }

    // The keeper is not PID 1, but its trees are those of an init.
    args.trees.init = true;
    match prepare(&mut args) {
        Ok((config, places)) => {
            command::run_beside(args.command, &args.trees, config, &places.socket)
        }
        Err(failure) => end(Err(failure)),
    }
}

/// Checks that the trees can be run, and returns the keeper's configuration.
pub(in crate::cli) fn prepare(
    args: &mut Args,
) -> Result<(woodward_keeper::Config, Places), Failure> {
    args.socket = args.socket.take().or_else(socket_from_environment);
    let settings = settings::load(&args.set).map_err(cannot_run_with_settings)?;
    for doubt in &settings.doubtful {
        print_stderr(format_args!("warning: {doubt}"));
    }
    let settings = settings.settings;

    let is_deliberate = args.socket.is_some();
    let Identity { id, ids, refused } =
        identify(&mut args.trees, &settings, args.state.as_deref(), is_deliberate)?;
    for (file, Failure { message, .. }) in &refused {
        print_stderr(format_args!("warning: leaving out {}: {message}", file.display()));
    }
    #[cfg(feature = "full")]
    claim(&args.trees, &id, is_deliberate).map_err(without_restart)?;

    // Check an explicit socket before creating anything, so that a refused run leaves nothing
    // behind.
    if let Some(socket) = &args.socket {
        ensure_socket_is_free(socket)?;
    }

    let init = args.trees.init || std::process::id() == 1;
    let host = Host::here(&settings);
    let mut places =
        host.places(&id, args.socket.as_deref(), args.state.as_deref()).map_err(|e| {
            let failure = Failure::new(Code::NotPermitted, format!("cannot run {id}: {e}"));
            if !init {
                return failure;
            }
            let is_named = args.state.is_some() || !settings.runtime_directory.as_os_str().is_empty();
            failure.hint(if is_named {
                "choose a writable directory, such as one below /tmp in a container with --tmpfs /tmp"
            } else if nix::unistd::geteuid().is_root() {
                "give the container a writable directory with --tmpfs /run"
            } else {
                "give the container a writable directory with --tmpfs /tmp"
            })
        })?;
    if places.history.is_none() && !settings.state_directory.as_os_str().is_empty() {
        // The operator expects this directory to be used, so the daemon must report that it cannot
        // write there.
        places.history = Some(settings.state_directory.join(&id));
    }

    let is_in_usual_place =
        host.runtime.first().is_some_and(|first| places.socket.starts_with(first));
    if init && !is_in_usual_place && args.socket.is_none() {
        let text = format!("woodward: the socket is {}\n", places.socket.display());
        print_stderr_raw(if settings.format == Format::Json { json_message(&text) } else { text });
    }

    ensure_socket_is_free(&places.socket).map_err(|failure| match check_available(&places.socket) {
        // This socket is named after the tree, so the tree is running and another socket would not
        // help.
        Err(BindError::Running { pid, .. }) if args.socket.is_none() => {
            let usual =
                "the tree is already running; see woodward status, or change it with woodward apply FILE";
            refused_by(
                pid,
                failure.hint(other_copy_hint(&id, args, &host).unwrap_or_else(|| usual.to_owned())),
            )
        }
        _ => failure,
    })?;
    if args.socket.is_none() {
        ensure_trees_are_not_running(
            ids.as_deref().unwrap_or(std::slice::from_ref(&id)),
            args,
            &host,
        )?;
    }

    reject_copied_state(&places.run, &format!("run {id}"))?;
    let is_in_any_session = host.has_sessions() && args.state.is_none();
    lost_state::recover(&places, is_in_any_session, &format!("run {id}"))?;
    forget_killed_container(&places, init);
    if let Some(ids) = &ids {
        announce_other_trees(&places.run, ids);
    }

    if woodward_keeper::served(&places.run).is_none() {
        if let Some(history) = &places.history {
            os::pacemaker::mark_run(history);
        }
        left_out::save(&places.run, &Vec::from_iter(refused.into_iter().map(|(file, _)| file)));
        link_socket(
            &places.run,
            (is_in_any_session && args.socket.is_none()).then_some(places.socket.as_path()),
        );
    }

    let notify = std::env::var("NOTIFY_SOCKET").ok().filter(|address| !address.is_empty());
    let daemon = daemon_command(args, &places, notify.is_some())?;
    let state = places.run.clone();
    Ok((woodward_keeper::Config { daemon, state, notify, init, members: os::members }, places))
}

/// Returns the socket in `WOODWARD_SOCKET`, where the other commands will look for the daemon. A
/// service inherits the variable from the woodward that runs it, so a socket that is already in use
/// is not an error.
fn socket_from_environment() -> Option<PathBuf> {
    let socket =
        PathBuf::from(std::env::var_os("WOODWARD_SOCKET").filter(|value| !value.is_empty())?);
    if ensure_socket_is_free(&socket).is_err_and(|failure| failure.code == Code::TryAgain) {
        let socket = socket.display();
        print_stderr(format_args!(
            "warning: ignoring WOODWARD_SOCKET: another woodward is listening on {socket}"
        ));
        return None;
    }
    Some(socket)
}

/// Claims the trees, so that their systemd units do not run them too. `name` is that of the first
/// tree.
#[cfg(feature = "full")]
fn claim(trees: &Trees, name: &str, is_deliberate: bool) -> Result<(), Failure> {
    let claims = Claims::read();
    if claims.is_empty() {
        return Ok(());
    }

    let first = trees.at.clone().unwrap_or_else(|| name.to_owned());
    let mut ids =
        trees.files.iter().map(|file| id_in(file, trees).unwrap_or_else(|| first.clone()));
    ids.try_for_each(|id| claims.take(&id, is_deliberate))
}

#[cfg(feature = "full")]
fn id_in(file: &Path, trees: &Trees) -> Option<String> {
    literal_tree_id(file)
        .or_else(|| head::tree_id(file, &Options { vars: trees.vars.clone(), ..options(trees) }))
}

/// Takes the files whose trees already run out of those of the `trees` directory, so that the
/// others start. If that would leave none, the command is refused as a whole.
#[cfg(feature = "full")]
fn leave_out_claimed(trees: &mut Trees, settings: &Settings) -> Vec<(PathBuf, Failure)> {
    let claims = Claims::read();
    let host = Host::here(settings);
    let refusal = |file: &PathBuf| {
        Some((file.clone(), claims.take_installed(&id_in(file, trees)?, &host).err()?))
    };

    let refused: Vec<(PathBuf, Failure)> = trees.files.iter().filter_map(refusal).collect();
    if refused.len() == trees.files.len() {
        return Vec::new();
    }
    trees.files.retain(|file| refused.iter().all(|(other, _)| other != file));
    refused
}

/// The small build knows nothing about units.
#[cfg(not(feature = "full"))]
fn leave_out_claimed(_: &mut Trees, _: &Settings) -> Vec<(PathBuf, Failure)> {
    Vec::new()
}

/// Gives a refusal the exit code after which systemd does not restart woodward's units. They would
/// be refused again at once, and the boot would wait for them for ever.
fn without_restart(refusal: Failure) -> Failure {
    let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some() && own_unit().is_some();
    if is_supervised { Failure { code: Code::Config, ..refusal } } else { refusal }
}

/// Like [`without_restart`], unless the daemon `pid` belongs to this unit and is about to exit.
fn refused_by(pid: i32, refusal: Failure) -> Failure {
    if own_unit().is_some_and(|unit| is_in_unit(pid, &unit)) {
        refusal
    } else {
        without_restart(refusal)
    }
}

/// The trees that a command line stands for.
struct Identity {
    /// The result of [`first_id`], or of [`name_in_use`].
    id: String,
    /// The result of [`tree_ids`].
    ids: Option<Vec<String>>,
    /// The installed files that are left out, with the reasons.
    refused: Vec<(PathBuf, Failure)>,
}

/// Identifies the trees, and usually reads each file only once. If no files were given, fills in
/// those installed on this host. A copy that `is_deliberate` also gets those that already run.
fn identify(
    trees: &mut Trees,
    settings: &Settings,
    state: Option<&Path>,
    is_deliberate: bool,
) -> Result<Identity, Failure> {
    let is_directory = trees.files.is_empty() && trees.at.is_none();
    if trees.files.is_empty() {
        trees.files = installed_tree_files(&settings.trees)?;
    }
    let refused = if is_directory && !is_deliberate {
        leave_out_claimed(trees, settings)
    } else {
        Vec::new()
    };

    let ids = tree_ids(trees);
    let id = match ids.iter().flatten().next() {
        Some(first) if trees.at.is_none() => first.clone(),
        _ => first_id(trees, settings)?,
    };

    let id = if is_directory { name_in_use(id, settings, state) } else { id };
    Ok(Identity { id, ids, refused })
}

/// Returns the name under which services of the `trees` directory are still running, and otherwise
/// `first`. Another tree may have become the first since they started, and a new run state would
/// start them twice.
fn name_in_use(first: String, settings: &Settings, state: Option<&Path>) -> String {
    let runs = Host::here(settings).runs_with_services(state);
    if runs.contains_key(&first) {
        return first;
    }

    let directory = Some(absolute(&settings.trees));
    let directory_of = |run: &Path| Applied::kept(run)?.start_command()?.directory.clone();
    runs.into_iter().find(|(_, run)| directory_of(run) == directory).map_or(first, |(name, _)| name)
}

/// Returns the name used for the socket and the state directories: the ID of the first tree.
///
/// For a subtree, the name is its path in the form `acs+logging`, which cannot be the ID of a tree.
fn first_id(trees: &Trees, settings: &Settings) -> Result<String, Failure> {
    if let Some(at) = &trees.at {
        if trees.files.len() != 1 {
            return Err(Failure::usage("cannot run a subtree: --at needs exactly one tree file")
                .hint("woodward run FILE --at PATH"));
        }
        if !at.split('/').all(is_id) {
            return Err(Failure::usage(format!("cannot run {at:?} alone: it is not a valid path"))
                .hint("list the subtrees with woodward plan FILE"));
        }
        return Ok(at.replace('/', "+"));
    }

    let first =
        trees.files.first().ok_or_else(|| Failure::usage("cannot run: no tree file given"))?;
    let options = || Options { vars: trees.vars.clone(), ..options(trees) };
    if let Some(id) = literal_tree_id(first).or_else(|| head::tree_id(first, &options())) {
        return Ok(id);
    }

    // At boot, the daemon must run even so, to start the other trees and to send an alert.
    let is_installed = absolute(first).parent() == Some(&absolute(&settings.trees));
    if !is_installed && std::env::var_os("NOTIFY_SOCKET").is_none() {
        plans(trees)?;
    }
    Ok(head::name_of(first))
}

/// Returns the IDs of the trees, or `None` if one of them is not a literal.
pub(in crate::cli) fn tree_ids(trees: &Trees) -> Option<Vec<String>> {
    match &trees.at {
        Some(at) => Some(vec![at.clone()]),
        None => trees.files.iter().map(|file| literal_tree_id(file)).collect(),
    }
}

/// Returns the name under which `woodward run` stores the state of these trees.
#[cfg(feature = "full")]
pub(in crate::cli) fn state_name(
    trees: &mut Trees,
    state: Option<&Path>,
) -> Result<String, Failure> {
    let settings = settings::load(&[]).map_err(cannot_read_settings)?.settings;
    identify(trees, &settings, state, false).map(|identity| identity.id)
}

/// Returns a hint if the tree `id` runs from none of the given files. An apply would then replace
/// another copy of the project, such as production with staging.
fn other_copy_hint(id: &str, args: &Args, host: &Host) -> Option<String> {
    let runs = host.runs_with_services(args.state.as_deref());
    let file_in = |run: &PathBuf| {
        Some(Applied::kept(run)?.sources().iter().find(|it| it.id == id)?.file.clone())
    };
    let running = runs.values().find_map(file_in)?;

    let real = |file: &Path| input::resolved(&head::follow_pointer(&absolute(file)));
    if args.trees.files.iter().any(|file| real(file) == real(&running)) {
        return None;
    }
    Some(format!(
        "{id} runs from {}; to run this file beside it, give it another `id`",
        running.display()
    ))
}

/// Fails if a daemon of this user already runs one of the trees. Its socket may be in the directory
/// of another session, or be named after another tree.
fn ensure_trees_are_not_running(ids: &[String], args: &Args, host: &Host) -> Result<(), Failure> {
    for socket in host.own_sockets() {
        // The socket of a killed daemon may accept a request, and would never answer it.
        if check_available(&socket).is_ok() {
            continue;
        }
        let Ok(client) = Client::find(Some(&socket), host) else { continue };
        for daemon in client.endpoints().iter().map(|endpoint| &endpoint.daemon) {
            let pid = daemon.pid.cast_signed();
            if let Some(id) =
                ids.iter().find(|id| daemon.trees.contains(id) && !is_soon_orphan(pid))
            {
                let pid = keeper_of(pid);
                let socket = socket.display();
                let message =
                    format!("cannot run {id}: it is already running (pid {pid}, socket {socket})");
                let hint = other_copy_hint(id, args, host).unwrap_or_else(|| {
                    let stop = if daemon.trees.len() > 1 { "apply --remove" } else { "shutdown" };
                    format!(
                        "change it with woodward apply FILE, or stop it with woodward {stop} {id}"
                    )
                });
                return Err(refused_by(pid, Failure::new(Code::TryAgain, message).hint(hint)));
            }
        }
    }
    Ok(())
}

/// Fails if another daemon is listening on `socket`. The daemon binds the socket later, but a
/// second `woodward run` should fail before it becomes a keeper.
fn ensure_socket_is_free(socket: &Path) -> Result<(), Failure> {
    match check_available(socket) {
        Ok(()) => Ok(()),
        // The keeper of this daemon was killed. The daemon will exit, or the next keeper will
        // terminate it.
        Err(BindError::Running { pid, .. }) if is_soon_orphan(pid) => Ok(()),
        Err(BindError::Running { socket, pid }) => {
            let error = BindError::Running { socket, pid: keeper_of(pid) };
            Err(Failure::new(Code::TryAgain, error.to_string())
                .hint("inspect it with woodward status, or choose another --socket"))
        }
        Err(error) => Err(Failure::new(Code::NotPermitted, error.to_string())),
    }
}

/// Like [`is_orphan`], but first waits briefly for the keeper to exit. On a busy machine, a killed
/// keeper remains the parent for a moment.
fn is_soon_orphan(pid: i32) -> bool {
    const DYING: Duration = Duration::from_millis(300);
    is_orphan(pid) || os::ends_within(keeper_of(pid), DYING) && is_orphan(pid)
}

/// Returns whether `pid` is a `woodward daemon` that has lost its keeper, or has exited since it
/// responded.
fn is_orphan(pid: i32) -> bool {
    match procfs::of(pid).arguments().as_slice() {
        [] => true,
        [_, command, ..] => command == "daemon" && keeper_of(pid) == pid,
        [_] => false,
    }
}

/// Builds the command line of the daemon.
fn daemon_command(args: &Args, places: &Places, notified: bool) -> Result<Vec<CString>, Failure> {
    let failed = |why: String| Failure::new(Code::Failed, format!("cannot run: {why}"));
    let program = std::env::current_exe()
        .map_err(|e| failed(format!("cannot find the woodward executable: {e}")))?;

    let mut line: Vec<OsString> = vec![program.into(), "daemon".into()];
    for (option, path) in [
        ("--socket", Some(&places.socket)),
        ("--run", Some(&places.run)),
        ("--history", places.history.as_ref()),
    ] {
        if let Some(path) = path {
            line.extend([option.into(), absolute(path).into_os_string()]);
        }
    }

    if args.trees.init || std::process::id() == 1 {
        line.push("--init".into());
    }
    if notified {
        line.push("--notified".into());
    }
    for (option, pairs) in [("--var", &args.trees.vars), ("--set", &args.set)] {
        for (name, value) in pairs {
            line.extend([option.into(), format!("{name}={value}").into()]);
        }
    }
    if let Some(at) = &args.trees.at {
        line.extend(["--at".into(), at.into()]);
    }

    line.push("--".into());
    line.extend(args.trees.files.iter().map(|file| through_links(file).into_os_string()));

    let word = |word: OsString| CString::new(word.into_vec()).map_err(|e| failed(e.to_string()));
    line.into_iter().map(word).collect()
}
