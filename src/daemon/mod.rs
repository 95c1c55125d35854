//! The daemon: the keeper's child process, which does everything except own the service processes.
//! `woodward run` starts it through the hidden command `woodward daemon`.
//!
//! The daemon runs on a single-threaded runtime. It connects to the keeper, reads the trees, opens the
//! history and the control socket, and starts the dispatcher. It then waits for signals and for all trees to
//! terminate.
//!
//! A failure before the trees are running makes `woodward run` exit with the failure's code. A later failure
//! must not affect running services, so only the daemon exits and the keeper starts a new one.

#[cfg(feature = "full")]
pub(crate) mod alerts;
pub(crate) mod capacity;
pub(crate) mod existing;
#[cfg_attr(not(feature = "full"), path = "without_cluster.rs")]
mod member;
mod signals;
pub(crate) mod trees;
pub(crate) mod trial;

use std::cell::{Cell, OnceCell};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Gid;
use sd_notify::NotifyState;
use tokio::net::UnixListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use woodward_engine::Exit;
use woodward_engine::effect::TreeEnd;

use crate::control::{BindError, ServerConfig, Upgrade, bind, serve};
use crate::diagnostic::Diagnostic;
use crate::os::notify::{NotifyServer, UnauthorizedSender};
use crate::os::{self, Os, clock};
use crate::plan::{Plan, accounts};
use crate::record::fact::FactLine;
use crate::record::{Places, Record};
use crate::report::{Code, Failure, print_stderr};
use crate::runtime::applied::{Applied, Source};
use crate::runtime::faults::Faults;
use crate::runtime::groups::{GIVEN_TOKEN, Groups, Token, token};
#[cfg(feature = "full")]
use crate::runtime::own_unit::OwnUnit;
use crate::runtime::task::Tasks;
use crate::runtime::view::State;
use crate::runtime::{self, Ends, Handle, KernelConfig, Who};
use crate::settings::{self, Chaos, Flag, Loaded, Setting, Settings};
use crate::tree::Options;
use member::{Joined, Member};
use trees::{Trees, cannot_run_with_settings};
use trial::Successor;

/// After this much of a shutdown, the daemon prints which services it is waiting for.
const SLOW_SHUTDOWN_NOTICE: Duration = Duration::from_secs(2);
/// The minimum interval between two status updates to the service manager. Memory trimming polls at the same
/// interval.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// While services start or stop, the daemon sends `EXTEND_TIMEOUT_USEC` at this interval, each time for three
/// intervals.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// How long a failing daemon may take to flush its events. It is short because the next daemon is waiting.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// The daemon itself, started by its keeper.
#[cfg_attr(feature = "full", derive(clap::Args))]
pub struct Args {
    #[cfg_attr(feature = "full", command(flatten))]
    pub(crate) trees: Trees,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) socket: PathBuf,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) run: PathBuf,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) history: Option<PathBuf>,
    #[cfg_attr(feature = "full", arg(long, value_parser = trees::variable))]
    pub(crate) set: Vec<Flag>,
    /// Whoever started woodward wants to be told (sd_notify)
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) notified: bool,
}

/// Runs the daemon and returns its exit code.
pub fn run(args: Args) -> ExitCode {
    // The keeper forwards the signals that are meant for woodward. The daemon blocks its own copies, which
    // systemd sends to every process of a unit without `KillMode=`. Blocking SIGXFSZ turns the file size
    // limit (`ulimit -f`) into a write error, like a full disk, instead of killing one daemon after another.
    let others: SigSet =
        [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGXFSZ].into_iter().collect();
    let _ = others.thread_block();
    let runtime = match os::runtime::long_lived() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    let code = runtime.block_on(daemon(args));
    // Do not wait for threads that are blocked on a name server or a disk.
    runtime.shutdown_background();
    code
}

async fn daemon(args: Args) -> ExitCode {
    // If the limit cannot be raised, the daemon works with the current one.
    let _ = woodward_keeper::raise_descriptors();
    let connected = match os::channel() {
        Ok(channel) => {
            // The run directory may have been removed while the previous daemon ran. Without it no daemon
            // could start, and the services would be unsupervised. `Os::connect` reports any error.
            let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&args.run);
            Os::connect(channel, &args.run).await
        }
        Err(e) => Err(e),
    };
    let os = match connected {
        Ok(os) => os,
        Err(e) => {
            let failure = Failure::new(Code::Usage, format!("cannot reach the keeper: {e}"));
            return failure.hint("start the daemon with woodward run").report();
        }
    };
    // Once the trees are running, a failure of this daemon must not stop them.
    let running = Cell::new(!os.found().is_empty());
    let record = OnceCell::new();
    match supervise(args, &os, &running, &record).await {
        Ok(code) => {
            os.exit(code);
            // Exit without running destructors. The operator is waiting, and Linux reclaims the memory of
            // thousands of services faster than they can be dropped.
            std::process::exit(i32::from(code))
        }
        Err(failure) => {
            if let Some(record) = record.get() {
                // The unwritten events may explain the failure.
                let _ = tokio::time::timeout(FLUSH_TIMEOUT, record.flush()).await;
            }
            if !running.get() {
                os.exit(failure.code.number());
            }
            failure.report()
        }
    }
}

/// How a daemon that started successfully exits.
enum DaemonExit {
    /// All trees have terminated, and woodward exits with this code.
    Code(u8),
    /// An upgrade hands over to this binary.
    Replaced(Successor),
}

/// Checks that the trees and settings can be loaded the way the next daemon of this run would load them.
pub(crate) fn check_startup(args: &Args) -> Result<(), Failure> {
    match Applied::kept(&args.run) {
        Some(applied) => load_applied_trees(&applied)?,
        None => trees::plans(&args.trees)?,
    };
    let loaded = settings::load(&args.set).map_err(cannot_run_with_settings)?;
    socket_group(&loaded.settings).map(drop)
}

/// Starts the trees and supervises them until they terminate. Returns the exit code.
async fn supervise(
    args: Args,
    os: &Os,
    trees_running: &Cell<bool>,
    opened_record: &OnceCell<Record>,
) -> Result<u8, Failure> {
    let running = trees_running.get();
    let cannot = |what: &str, e: std::io::Error| Failure::new(Code::TryAgain, format!("cannot {what}: {e}"));
    let signals = os.signals();
    let InitialTrees { plans, warnings, applied, is_successor } = load_initial_trees(&args, running)?;
    if !running {
        warnings.iter().for_each(print_stderr);
        capacity::warning(&plans).inspect(|warning| print_stderr(warning));
        trees::pinned_directory(&plans).inspect(|warning| print_stderr(warning));
    }
    let (loaded, settings_error) = load_settings(&args, is_successor)?;
    let settings = loaded.settings.clone();
    let mut refused = Vec::from_iter(settings_error.into_iter().chain(loaded.ignored().cloned()));
    let group = match socket_group(&settings) {
        Err(failure) if is_successor => {
            refused.push(failure.message);
            None
        }
        group => group?,
    };
    #[cfg(feature = "full")]
    let settings = {
        let mut settings = settings;
        refused.extend(alerts::disable_invalid(&mut settings));
        settings
    };
    if !running {
        trees::check_strict_groups(&plans, &settings)?;
    }
    let member = member::prepare(&plans, &settings, args.trees.at.as_deref(), os, &args.run).await?;
    let evict_within = settings.evict_within();
    let places = Places { settings: settings.clone(), ..Places::new(args.run.clone(), args.history.clone()) };
    let record = Record::open(places, Some(os.clone()));
    let record = record.map_err(|e| cannot("keep records", e))?;
    let _ = opened_record.set(record.clone());
    // A subscriber is already set only if this runs twice in one process, as in a test.
    let _ = tracing::dispatcher::set_global_default(record.diagnostics());
    for why in refused {
        record.fact(FactLine::note(clock::wall(), 0, "", 0, "settings_refused", why));
    }
    record.keep();
    let listener = bind(&args.socket, group).map_err(|e| {
        let code = if matches!(e, BindError::Running { .. }) { Code::TryAgain } else { Code::NotPermitted };
        Failure::new(code, e.to_string())
    })?;
    let listener = UnixListener::from_std(listener).map_err(|e| cannot("listen", e))?;
    let notify = NotifyServer::open(os, &args.run.join("notify"), report_unauthorized(record.clone()));
    let notify = notify.map_err(|e| cannot("listen for sd_notify", e))?;

    let faults = Faults::new(settings.chaos == Chaos::On, os.clone(), record.clone(), Some(args.run.clone()));
    let kernel_config = KernelConfig {
        faults,
        os: os.clone(),
        notify: Some(notify.clone()),
        record,
        run: Some(args.run.clone()),
        evict_within,
        applied,
        groups: member.as_ref().map_or_else(|| groups_from_external_token(&plans, &args.run), Member::groups),
        tasks: Tasks::default(),
    };
    #[cfg(feature = "full")]
    let watch = alerts::watch(&settings, os, &kernel_config.record, member.is_some())?;
    let (upgrades, upgrade_requests) = unbounded_channel();
    tracing::info!(found = os.found().len(), socket = %args.socket.display(), "the daemon has its records and its socket");
    trees_running.set(true);
    let (handle, ended) = runtime::start(kernel_config, plans).await;
    #[cfg(feature = "full")]
    watch.iter().for_each(|watch| watch.observe(&handle));
    let mut joined = member.map(|member| member.join(handle.clone(), handle.record().clone()));
    let cluster = joined.as_ref().map(|joined| joined.handle.clone());
    #[cfg(feature = "full")]
    let own_unit = OwnUnit::new(os.clone());
    let known = Arc::new((args.set.clone(), loaded.said.clone()));
    let server_config = ServerConfig {
        group,
        settings: effective_settings(&args, loaded.said),
        upgrades: Some(upgrades),
        #[cfg(feature = "full")]
        cluster: cluster.clone(),
        #[cfg(feature = "full")]
        own_unit: Some(own_unit.clone()),
    };
    let server = tokio::spawn(serve(handle.clone(), listener, server_config));
    let leave = cluster.map(|cluster| Box::pin(Joined::leave(cluster)));
    let obey = handle_signals(handle.clone(), signals, os.clone(), args.trees.init, leave, known);
    tokio::spawn(trim_memory_after_changes(handle.clone()));
    let tell = args.notified.then(|| tokio::spawn(notify_service_manager(handle.clone(), os.clone())));

    let end = tokio::select! {
        // If the trees have terminated, their result takes precedence over any other branch that is ready.
        biased;
        ends = ended => {
            let ends = ends.map_err(|_| Failure::new(Code::TryAgain, "cannot continue: the daemon's dispatcher failed"))?;
            DaemonExit::Code(exit_code(&ends))
        }
        file = wait_for_upgrade(upgrade_requests, os) => DaemonExit::Replaced(file),
        _ = obey => return Err(Failure::new(Code::TryAgain, "cannot continue: the keeper has exited")),
        () = cluster_failed(&mut joined) => {
            return Err(Failure::new(Code::TryAgain, "cannot continue: this node's cluster task failed"));
        }
    };
    if let DaemonExit::Code(_) = end {
        os.notify(&[NotifyState::Stopping]);
        notify.close();
    }
    server.abort();
    tell.inspect(|tell| tell.abort());
    // Dropping the server removes its socket.
    let _ = server.await;
    #[cfg(feature = "full")]
    if let (Some(watch), DaemonExit::Code(_)) = (watch, &end) {
        watch.finish().await;
    }
    handle.record().close().await;
    match end {
        DaemonExit::Code(code) => {
            #[cfg(feature = "full")]
            own_unit.stop().await;
            Ok(code)
        }
        DaemonExit::Replaced(successor) => {
            handle.record().save_line_times();
            if successor.is_first_release {
                os.move_to_legacy_layout();
            }
            os.replace(successor.file);
            // Exit at once, as if killed. Services keep writing, and output that has been read but not yet
            // stored must stay unread for the next daemon.
            std::process::exit(0)
        }
    }
}

/// Returns the failover state of a daemon that is not in a woodward cluster. An external cluster manager may
/// have passed it a fencing token.
fn groups_from_external_token(plans: &[Plan], run: &Path) -> Groups {
    let Some(epoch) = std::env::var(GIVEN_TOKEN).ok().and_then(|text| text.parse().ok()) else {
        return Groups::default();
    };
    let node = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let tokens = plans.iter().filter_map(|plan| {
        let file = token::place(run, &plan.tree.id);
        token::write(&file, epoch).ok()?;
        Some((Arc::from(&*plan.tree.id), Token { epoch, file }))
    });
    Groups::given(&node, tokens)
}

/// Handles upgrade requests until a binary passes its trial run, and returns that binary. Each client gets a
/// reply.
async fn wait_for_upgrade(mut requests: UnboundedReceiver<Upgrade>, os: &Os) -> Successor {
    loop {
        let Some(Upgrade { file, answer }) = requests.recv().await else { std::future::pending().await };
        let tried = trial::test_binary(&file, os).await;
        // The upgrade proceeds even if the client has disconnected.
        match tried {
            Ok(file) => {
                let _ = answer.send(Ok(()));
                return file;
            }
            Err(problem) => {
                let _ = answer.send(Err(problem));
            }
        }
    }
}

/// The trees that this daemon starts with.
struct InitialTrees {
    plans: Vec<Plan>,
    warnings: Vec<Diagnostic>,
    applied: Applied,
    /// Whether this daemon continues an earlier daemon's run. That can be so with no service running, as on a
    /// standby node or during a backoff.
    is_successor: bool,
}

fn load_applied_trees(applied: &Applied) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let files = applied.sources().iter().map(|source| (source.file.as_path(), source.vars.as_slice()));
    trees::read(files, &applied.options_as_seen())
}

/// Loads the trees. A daemon that follows another under the same keeper uses the saved copy of the applied
/// files; any other daemon reads the files on disk.
///
/// Services that are found running are compared with the files as in an apply. The files are then read with
/// the environment and host name that the run started with, so that a different login or systemd invocation
/// restarts nothing.
fn load_initial_trees(args: &Args, running: bool) -> Result<InitialTrees, Failure> {
    let earlier = Applied::kept(&args.run);
    if let Some(applied) = earlier.as_ref().filter(|earlier| earlier.is_ours()) {
        let (plans, _) = load_applied_trees(applied)?;
        return Ok(InitialTrees {
            plans,
            warnings: Vec::new(),
            applied: applied.clone(),
            is_successor: true,
        });
    }
    let options = match earlier.as_ref().filter(|_| running) {
        Some(earlier) => Options { init: args.trees.init, at: args.trees.at.clone(), ..earlier.options() },
        None => trees::options(&args.trees),
    };
    let files = args.trees.files.iter().map(|file| (file.as_path(), args.trees.vars.as_slice()));
    let (plans, warnings) = match trees::read(files, &options) {
        Ok(read) => read,
        Err(failure) => return fall_back_to_applied(earlier.filter(|_| running), failure),
    };
    let of = |(file, plan): (&PathBuf, &Plan)| Source {
        id: plan.tree.id.to_string(),
        file: trees::absolute(file),
        vars: args.trees.vars.clone(),
    };
    let sources = args.trees.files.iter().zip(&plans).map(of).collect();
    let applied = Applied::new(Some(args.run.clone()), &options, sources);
    let applied = match &earlier {
        Some(earlier) => applied.after(earlier, &plans),
        None => applied,
    };
    if let Err(e) = applied.keep() {
        let message = format!("cannot save the loaded configuration in {}: {e}", args.run.display());
        if !running {
            return Err(Failure::new(Code::TryAgain, message));
        }
        // Running services need supervision even if the disk is full. The next daemon will read the tree
        // files again.
        print_stderr(message);
    }
    Ok(InitialTrees { plans, warnings, applied, is_successor: running })
}

/// Falls back to the last applied configuration if the tree files have become invalid, because running
/// services still need supervision.
fn fall_back_to_applied(earlier: Option<Applied>, failure: Failure) -> Result<InitialTrees, Failure> {
    let Some((applied, (plans, _))) = earlier.and_then(|earlier| {
        let plans = load_applied_trees(&earlier).ok()?;
        Some((earlier.taken_over(), plans))
    }) else {
        return Err(failure);
    };
    print_stderr("the last applied configuration stays in effect; fix the file, then run woodward apply");
    // If saving fails, the next daemon takes this fallback too.
    let _ = applied.keep();
    Ok(InitialTrees { plans, warnings: Vec::new(), applied, is_successor: true })
}

/// Loads the settings. If they have become invalid, a daemon that follows another uses the previous daemon's
/// settings, and also returns a warning.
fn load_settings(args: &Args, follows: bool) -> Result<(Loaded, Option<String>), Failure> {
    let kept = args.run.join("settings.json");
    let why = match settings::load(&args.set) {
        Ok(loaded) => {
            // Save a copy. Without it, an invalid settings file would make every later daemon exit until the
            // file is fixed. The write is atomic, so a full disk leaves the previous copy intact.
            let new = kept.with_extension("new");
            let write = |json| std::fs::write(&new, json).and_then(|()| std::fs::rename(&new, &kept));
            let _ = serde_json::to_vec(&loaded.said).map(write);
            return Ok((loaded, None));
        }
        Err(why) => why,
    };
    let last = || settings::again(&serde_json::from_slice::<Vec<Setting>>(&std::fs::read(&kept).ok()?).ok()?);
    match last().filter(|_| follows) {
        Some(loaded) => Ok((loaded, Some(format!("keeping the previous settings: {}", why.0.join("; "))))),
        None => Err(cannot_run_with_settings(why)),
    }
}

/// Returns the Unix group that may use the control socket in addition to its owner.
fn socket_group(settings: &Settings) -> Result<Option<Gid>, Failure> {
    let name = &settings.socket_group;
    if name.is_empty() {
        return Ok(None);
    }
    match accounts::group(name) {
        Ok(Some(group)) => Ok(Some(Gid::from_raw(group))),
        _ => {
            let message = format!(
                "cannot grant access to group {name} (setting `socket_group`): the group does not exist"
            );
            Err(Failure::new(Code::Config, message))
        }
    }
}

/// Returns the settings in effect, followed by the paths that are derived from them and from flags.
fn effective_settings(args: &Args, mut all: Vec<Setting>) -> Vec<Setting> {
    let text = |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    let places =
        [("socket", Some(&args.socket)), ("run state", Some(&args.run)), ("history", args.history.as_ref())];
    let setting_of = |(key, path): (&str, _)| Setting {
        key: key.to_owned(),
        value: text(path),
        origin: "in use".to_owned(),
    };
    all.extend(places.map(setting_of));
    all
}

/// Returns a callback that records ignored sd_notify messages. It records only the 1st, 2nd, 4th, 8th and so
/// on, so that a flood cannot fill the history.
fn report_unauthorized(record: Record) -> impl FnMut(UnauthorizedSender) + Send {
    let mut count = 0u64;
    move |UnauthorizedSender { pid, uid }| {
        count += 1;
        if count.is_power_of_two() {
            let text = format!(
                "ignored a message from an unauthorized process: pid {pid}, user {uid} ({count} so far)"
            );
            record.fact(FactLine::note(clock::wall(), 0, "", 0, "stranger", text));
            record.keep();
        }
    }
}

/// Returns woodward's exit code: that of the first essential child, otherwise 1 if a tree gave up, otherwise
/// 0.
fn exit_code(ends: &Ends) -> u8 {
    let essential = ends.iter().find_map(|(_, how)| match how {
        TreeEnd::Essential(exit) => Some(*exit),
        _ => None,
    });
    match essential {
        Some(Exit::Code(code)) => u8::try_from(code).unwrap_or(1),
        Some(Exit::Signal(number)) => u8::try_from(128 + number).unwrap_or(1),
        Some(Exit::Reason(reason)) => u8::from(!reason.is_normal()),
        Some(Exit::Unknown) => 1,
        None => u8::from(
            ends.iter().any(|(_, how)| matches!(how, TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot)),
        ),
    }
}

/// Resolves if this node's cluster task fails. Services keep running, and the next daemon rejoins the
/// cluster.
async fn cluster_failed(joined: &mut Option<Joined>) {
    match joined {
        Some(joined) => joined.failed().await,
        None => std::future::pending().await,
    }
}

/// Handles the signals that the keeper forwards. The first stop signal makes the node leave its cluster and
/// starts an orderly shutdown; the second kills everything. Returns when the keeper has exited.
async fn handle_signals(
    handle: Handle,
    mut signals: UnboundedReceiver<i32>,
    os: Os,
    init: bool,
    leave: Option<impl Future<Output = ()> + Unpin>,
    known: Arc<(Vec<Flag>, Vec<Setting>)>,
) {
    loop {
        match signals.recv().await {
            Some(signal) if signals::is_shutdown(signal) => break,
            Some(libc::SIGHUP) => {
                if init {
                    signals::forward(&handle, libc::SIGHUP).await;
                }
                drop(tokio::spawn(apply_on_sighup(handle.clone(), os.clone(), known.clone())));
            }
            Some(signal) if signals::forward(&handle, signal).await => break,
            Some(_) => {}
            None => return,
        }
    }
    os.notify(&[NotifyState::Stopping]);
    let mut kill_requested = false;
    if let Some(mut leave) = leave {
        kill_requested = loop {
            tokio::select! {
                () = &mut leave => break false,
                signal = signals.recv() => match signal {
                    Some(libc::SIGHUP) => {}
                    Some(signal) if signals::is_shutdown(signal) || signals::forward(&handle, signal).await => break true,
                    Some(_) => {}
                    None => return,
                },
            }
        };
    }
    handle.shut_down(Who { by: "a signal".to_owned(), text: None });
    if kill_requested {
        handle.kill_all();
    }
    let notice_timer = tokio::time::sleep(SLOW_SHUTDOWN_NOTICE);
    tokio::pin!(notice_timer);
    let mut told = false;
    loop {
        tokio::select! {
            signal = signals.recv() => match signal {
                Some(libc::SIGHUP) => {}
                Some(signal) if signals::is_shutdown(signal) || signals::forward(&handle, signal).await => handle.kill_all(),
                Some(_) => {}
                None => return,
            },
            () = &mut notice_timer, if !told => {
                let waited_for = stopping_services(&handle);
                told = !waited_for.is_empty();
                if told {
                    print_stderr(format_args!("waiting for {waited_for}; send the signal again to kill"));
                }
                // Try again later, in case no service was stopping or the view did not show it yet.
                notice_timer.as_mut().reset(tokio::time::Instant::now() + SLOW_SHUTDOWN_NOTICE);
            }
        }
    }
}

/// Handles SIGHUP: applies every tree again from the file it was last read from, prints the result and
/// notifies the service manager.
async fn apply_on_sighup(handle: Handle, os: Os, known: Arc<(Vec<Flag>, Vec<Setting>)>) {
    // systemd ignores a `RELOADING=1` whose timestamp is older than its signal.
    let now = NotifyState::monotonic_usec_now();
    os.notify(&[Some(NotifyState::Reloading), now.ok()].into_iter().flatten().collect::<Vec<_>>());
    match handle.apply(None, Vec::new(), false, Who { by: "SIGHUP".to_owned(), text: None }).await {
        Ok(reloads) => {
            for reload in reloads {
                print_stderr(format_args!("applied {}: {}", reload.forecast.tree, reload.forecast.count()));
                if let Some(done) = reload.done {
                    // A tree that terminates in the meantime reports that itself.
                    let _ = done.await;
                }
            }
        }
        Err(refused) => {
            print_stderr(&refused);
            let text = refused.to_string();
            let last = text.lines().last().unwrap_or_default().to_owned();
            handle.record().fact(FactLine::note(clock::wall(), 0, "", 0, "apply_refused", last));
            handle.record().keep();
        }
    }
    let told = tokio::task::spawn_blocking(move || warn_about_changed_settings(&known.0, &known.1));
    // The task only reads the settings files.
    let _ = told.await;
    os.notify(&[NotifyState::Ready]);
}

/// Warns about settings that have changed on disk, because a daemon reads its settings only at startup.
fn warn_about_changed_settings(flags: &[Flag], known: &[Setting]) {
    match settings::load(flags) {
        Ok(Loaded { said, .. }) => {
            let is_other = |now: &&Setting| {
                known.iter().any(|before| before.key == now.key && before.value != now.value)
            };
            let changed: Vec<&str> = said.iter().filter(is_other).map(|now| now.key.as_str()).collect();
            if !changed.is_empty() {
                let changed = changed.join(", ");
                print_stderr(format_args!(
                    "changed settings are not in effect yet: {changed}; run woodward upgrade to apply them"
                ));
            }
        }
        Err(refused) => print_stderr(format_args!("warning: {refused}")),
    }
}

/// Lists the services that are stopping, for example `acs/a, acs/b, acs/c and 7 more`.
fn stopping_services(handle: &Handle) -> String {
    let view = handle.view();
    let mut rows = view.rows().filter(|row| row.state == State::Stopping && row.strategy.is_none());
    let first: Vec<&str> = rows.by_ref().take(3).map(|row| row.path.as_str()).collect();
    match rows.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Reports the status to the service manager with sd_notify, and extends its timeout while services are
/// starting or stopping.
async fn notify_service_manager(handle: Handle, os: Os) {
    let mut facts = handle.record().follow_facts();
    let mut last = String::new();
    loop {
        // The view lags slightly behind the events, and the next event may not come for days.
        handle.wait_until_view_is_current().await;
        let (line, settled) = status_line(&handle);
        if line != last {
            os.notify(&[NotifyState::Status(&line)]);
            last = line;
        }
        if !settled {
            os.notify(&[NotifyState::ExtendTimeoutUsec(3 * EXTEND_INTERVAL.as_micros() as u32)]);
        }
        let fact = facts.recv();
        if settled {
            // A lagged receiver also means that something changed. Only a closed channel ends the loop.
            if matches!(fact.await, Err(tokio::sync::broadcast::error::RecvError::Closed)) {
                return;
            }
        } else {
            // Either an event or the timeout calls for a new notification.
            let _ = tokio::time::timeout(EXTEND_INTERVAL, fact).await;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
        facts = facts.resubscribe();
    }
}

/// Returns unused memory to the OS when all services are up, or after a minute at the latest, and again after
/// each apply.
async fn trim_memory_after_changes(handle: Handle) {
    for _ in 0..60 {
        tokio::time::sleep(STATUS_INTERVAL).await;
        if status_line(&handle).1 {
            break;
        }
    }
    loop {
        woodward_keeper::trim_memory();
        handle.wait_for_next_apply().await;
        // The reply to the apply is still being read.
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns a one-line summary of all trees, and whether nothing is starting or stopping.
fn status_line(handle: &Handle) -> (String, bool) {
    let (up, all, settled) = handle.service_counts();
    (format!("{up} of {all} up"), settled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_daemon_survives_invalid_settings_even_without_running_services() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        std::fs::write(&file, "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n").expect("a file");
        let args = |set: &str| Args {
            trees: Trees { files: vec![file.clone()], vars: Vec::new(), at: None, init: false },
            socket: dir.path().join("socket"),
            run: dir.path().to_path_buf(),
            history: None,
            set: vec![trees::variable(set).expect("a setting")],
            notified: false,
        };
        let start = |set: &str| {
            let begun = load_initial_trees(&args(set), false).unwrap_or_else(|failure| panic!("{failure}"));
            load_settings(&args(set), begun.is_successor)
                .map(|(_, why)| why.is_some())
                .map_err(|failure| failure.code)
        };
        assert_eq!(start("chaos=perhaps"), Err(Code::Config), "there is no earlier daemon");
        std::fs::remove_file(dir.path().join("applied.json")).expect("what it kept");
        assert_eq!(start("chaos=on"), Ok(false));
        assert_eq!(start("chaos=perhaps"), Ok(true));
        let full = Args { run: dir.path().join("nowhere"), ..args("chaos=on") };
        assert!(load_initial_trees(&full, false).is_err());
        assert!(load_initial_trees(&full, true).is_ok(), "services that were found are looked after");
    }
}
