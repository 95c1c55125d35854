//! The daemon: the keeper's child process, which does everything except own the service processes.
//! `woodward run` starts it through the hidden command `woodward daemon`.
//!
//! The daemon runs on a single-threaded runtime. It connects to the keeper, reads the trees, opens
//! the history and the control socket, and starts the dispatcher. It then waits for signals and for
//! all trees to terminate.
//!
//! A failure before the trees are running makes `woodward run` exit with the failure's code. A
//! later failure must not affect running services, so only the daemon exits and the keeper starts a
//! new one.

#[cfg(feature = "full")]
pub mod alerts;
pub mod capacity;
#[cfg(feature = "full")]
mod decision_store;
#[cfg(feature = "full")]
mod directory;
pub mod drop_in;
#[cfg(feature = "full")]
mod etcd_trial;
pub mod existing;
pub mod left_out;
pub mod lost_state;
#[cfg_attr(not(feature = "full"), path = "without_cluster.rs")]
mod member;
mod moved_services;
mod secrets;
mod signals;
mod startup;
mod status;
pub mod surroundings;
mod terminal;
pub mod trees;
pub mod trial;

use std::cell::{Cell, OnceCell};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Gid;
use sd_notify::NotifyState;
use tokio::net::UnixListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;
use woodward_engine::Exit;
use woodward_engine::effect::TreeEnd;
use woodward_host::os::channels::notify::{NotifyServer, UnauthorizedSender};
use woodward_host::os::{self, Os};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::{Places, Record};
use woodward_host::settings::{self, Chaos, Flag, Loaded, Refused, Setting, Settings};
use woodward_model::plan::Plan;
use woodward_model::plan::supervisord::Level;
use woodward_model::util::diagnostic::Diagnostic;
use woodward_model::util::report::{Code, Failure, MESSAGE_FORMAT, background, print_stderr};
use woodward_model::util::task::spawn;
use woodward_runtime::embedding::task::Tasks;
use woodward_runtime::faults::Faults;
#[cfg(feature = "full")]
use woodward_runtime::systemd::own_unit::OwnUnit;
#[cfg(feature = "full")]
use woodward_runtime::systemd::stop_order::StopOrder;
#[cfg(feature = "full")]
use woodward_runtime::systemd::user_timeout;
use woodward_runtime::{self as runtime, Ends, KernelConfig};

use crate::control::{BindError, ServerConfig, Upgrade, bind, serve};
use member::{Joined, Member};
use signals::handle_signals;
use startup::{
    InitialTrees, choose_settings, effective_settings, groups_from_external_token,
    load_initial_trees, socket_group,
};
use status::{notify_service_manager, trim_memory_after_changes};
use trees::Trees;

/// How long a failing daemon may take to flush its events. It is short because the next daemon is
/// waiting.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// The daemon itself, started by its keeper.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(crate) trees: Trees,
    #[arg(long)]
    pub(crate) socket: PathBuf,
    #[arg(long)]
    pub(crate) run: PathBuf,
    #[arg(long)]
    pub(crate) history: Option<PathBuf>,
    #[arg(long, value_parser = trees::variable)]
    pub(crate) set: Vec<Flag>,
    /// Report the state to the service manager that started woodward (sd_notify)
    #[arg(long)]
    pub(crate) notified: bool,
}

/// Runs the daemon and returns its exit code.
pub fn run(args: Args) -> ExitCode {
    // The keeper forwards the signals that are meant for woodward. The daemon blocks its own
    // copies, which systemd sends to every process of a unit without `KillMode=`. Blocking
    // SIGXFSZ turns the file size limit (`ulimit -f`) into a write error, like a full disk,
    // instead of killing one daemon after another.
    let others: SigSet =
        [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGXFSZ].into_iter().collect();
    let _ = others.thread_block();
    os::own_process::runtime::name_after_program();
    drop_in::choose_settings_files(&args);

    // Other users must reach some of the daemon's directories and cgroups. Services get their umask
    // and their limits from the keeper, so these changes do not affect them.
    woodward_model::import::supervisord::own::note_inherited(os::own_process::umask::set_own());

    // If the limit cannot be raised, the daemon works with the current one.
    let _ = woodward_keeper::raise_descriptors();
    os::own_process::runtime::reserve_descriptors();

    let _flush = background::enable();
    let runtime = match os::own_process::runtime::long_lived() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    let code = runtime.block_on(daemon(args));
    // Do not wait for threads that are blocked on a name server or a disk.
    runtime.shutdown_background();
    code
}

async fn daemon(mut args: Args) -> ExitCode {
    args.socket = crate::control::places::current_socket(&args.socket, &args.run);

    let connected = match os::channel() {
        Ok(channel) => {
            // The run directory may have been removed while the previous daemon ran. Without it no
            // daemon could start, and the services would be unsupervised. `Os::connect`
            // reports any error.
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
            background::flush();
            os.exit(code);
            // Exit without running destructors. The operator is waiting, and Linux reclaims the
            // memory of thousands of services faster than they can be dropped.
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
    Replaced(OwnedFd),
}

/// Starts the trees and supervises them until they terminate. Returns the exit code.
async fn supervise(
    args: Args,
    os: &Os,
    trees_running: &Cell<bool>,
    opened_record: &OnceCell<Record>,
) -> Result<u8, Failure> {
    let running = trees_running.get();
    let signals = os.signals();
    let read = settings::load(&args.set);
    if read.as_ref().is_ok_and(|loaded| loaded.settings.format == settings::Format::Json) {
        let _ = MESSAGE_FORMAT.set(woodward_host::record::destinations::console::json_message);
    }

    if let Err(error) = secrets::resume(os) {
        print_stderr(format_args!(
            "warning: cannot keep rotated secrets masked across daemons: {error}"
        ));
    }

    let mut takeover_warnings = Vec::new();
    let valid_settings = read.as_ref().ok().map(|loaded| &loaded.settings);
    let InitialTrees { plans, warnings, applied, is_successor, saved } =
        load_initial_trees(&args, valid_settings, &os.found(), &mut takeover_warnings).await?;
    os.rename_relative_sockets(&plans);
    if !running {
        print_start_warnings(&plans, &warnings);
    }

    let checked = check_settings(&args, read, is_successor)?;
    let settings = checked.settings;
    let group = checked.group;
    if !running {
        trees::check_strict_groups(&plans, &settings)?;
    }

    #[cfg(feature = "full")]
    let directory = directory::prepare(&plans, &settings, !running && !is_successor)?;
    let member =
        member::prepare(&plans, &settings, args.trees.at.as_deref(), os, &args.run).await?;
    let evict_within = settings.evict_within();

    let record = open_record(&args, &settings, os, opened_record, checked.refused)?;
    startup::record_takeover_warnings(&record, takeover_warnings);
    let supervisord_listeners = drop_in::Listeners::bind(&args, is_successor)?;
    let listener = listen(&args, group)?;
    if record.drop_in().is_some() {
        os.spare_leftovers_at_exit();
    }
    if !is_successor {
        record.log_activity(Level::Info, &format!("supervisord started with pid {}", os.keeper()));
    }

    let notify = listen_for_notify(&args, &settings, os, &record)?;

    let faults = Faults::new(
        settings.chaos == Chaos::On,
        os.clone(),
        record.clone(),
        Some(args.run.clone()),
    );
    let dispatcher_config = KernelConfig {
        faults,
        os: os.clone(),
        notify: Some(notify.clone()),
        record,
        run: Some(args.run.clone()),
        evict_within,
        applied,
        groups: member
            .as_ref()
            .map_or_else(|| groups_from_external_token(&plans, &args.run), Member::groups),
        tasks: Tasks::default(),
    };

    #[cfg(feature = "full")]
    let (channels, alert_tester) = alerts::prepare(
        &settings,
        os,
        &dispatcher_config.record,
        member.as_ref(),
        checked.invalid_alerts,
    )?;
    let (upgrades, upgrade_requests) = unbounded_channel();
    tracing::info!(target: "woodward::daemon", found = os.found().len(), socket = %args.socket.display(), "the daemon has opened its event history and its control socket");

    trees_running.set(true);
    let has_no_tree = plans.is_empty();
    // systemd does not restart woodward after a configuration error.
    let no_tree_code = if dispatcher_config.applied.invalid.iter().any(|tree| tree.lacks_mount) {
        Code::TryAgain
    } else {
        Code::Config
    };
    #[cfg(feature = "full")]
    let node = directory.as_ref().map(|directory| directory.node.as_str());
    #[cfg(not(feature = "full"))]
    let node = None;
    #[cfg(feature = "full")]
    let stop_order = StopOrder::prepare(os, &args.socket, args.history.clone());
    let (handle, ended) = runtime::start_with_saved(dispatcher_config, plans, saved, node).await;
    #[cfg(feature = "full")]
    if let Some(stop_order) = stop_order {
        spawn(stop_order.follow(handle.clone()));
    } else if args.notified {
        spawn(user_timeout::follow(handle.clone()));
    }
    if !is_successor {
        handle.report_invalid_trees().await;
    }
    if has_no_tree {
        // This daemon runs only to record the errors and to send the alerts.
        handle.shut_down(runtime::Who::default());
    }

    #[cfg(feature = "full")]
    let alerts = channels.watch(&settings, &handle, &args.run);
    let mut joined = member.map(|member| member.join(handle.clone(), handle.record().clone()));
    let cluster = joined.as_ref().map(|joined| joined.handle.clone());
    #[cfg(feature = "full")]
    let directory = directory::connect(directory, &handle, cluster.clone());
    #[cfg(feature = "full")]
    let own_unit = OwnUnit::new(os.clone());

    let known = Arc::new((args.set.clone(), checked.said.clone()));
    let server_config = ServerConfig {
        group,
        run: Some(args.run.clone()),
        settings: effective_settings(&args, checked.said),
        upgrades: Some(upgrades),
        supervisorctl: None,
        #[cfg(feature = "full")]
        cluster: cluster.clone(),
        #[cfg(feature = "full")]
        own_unit: Some(own_unit.clone()),
        #[cfg(feature = "full")]
        alert_tester,
    };
    let close_supervisord_servers = supervisord_listeners.serve(&args, &handle, &server_config);
    let server = spawn(serve(handle.clone(), listener, server_config));

    let leave = cluster.map(|cluster| Box::pin(Joined::leave(cluster)));
    let signal_handler =
        handle_signals(handle.clone(), signals, os.clone(), args.trees.init, leave, known);
    spawn(report_takeover(handle.clone(), os.clone()));
    spawn(trim_memory_after_changes(handle.clone()));
    let notifier = args.notified.then(|| spawn(notify_service_manager(handle.clone(), os.clone())));

    let end =
        wait_for_exit(ended, wait_for_upgrade(upgrade_requests, os), signal_handler, &mut joined)
            .await?;
    #[cfg(feature = "full")]
    os.release_readiness();
    if let DaemonExit::Code(_) = end {
        os.notify(&[NotifyState::Stopping]);
        notify.close();
    }

    if let Some(notifier) = notifier {
        notifier.abort();
    }
    close_supervisord_servers.await;
    server.abort();
    // Dropping the server removes its socket.
    let _ = server.await;

    #[cfg(feature = "full")]
    if let DaemonExit::Code(_) = end {
        alerts.finish().await;
    }
    #[cfg(feature = "full")]
    if let Some(directory) = directory
        && let DaemonExit::Code(_) = end
    {
        directory.finish().await;
    }
    if let DaemonExit::Code(_) = end {
        let recorded = handle.record().started_containers().all();
        let survivors = handle.surviving_containers(recorded).await;
        handle.record().report_containers_at_exit(&survivors).await;
        handle.durable().close().await;
        handle.record().report_unwritten_history();
        handle.record().let_followers_catch_up().await;
        runtime::recovery::applied::erase_secrets(&args.run);
    }

    let code = finish(end, &handle, os).await;
    #[cfg(feature = "full")]
    own_unit.stop().await;
    Ok(if has_no_tree { no_tree_code.number() } else { code })
}

/// Binds the socket to which services send their sd_notify messages.
fn listen_for_notify(
    args: &Args,
    settings: &Settings,
    os: &Os,
    record: &Record,
) -> Result<NotifyServer, Failure> {
    let file = args.run.join("notify");
    let is_confined = !settings.runtime_directory.as_os_str().is_empty();
    NotifyServer::open(os, &file, is_confined, report_unauthorized(record.clone()))
        .map_err(|e| cannot("listen for sd_notify", e))
}

/// Prints the warnings about the tree files, and about the host on which the trees start.
fn print_start_warnings(plans: &[Plan], diagnostics: &[Diagnostic]) {
    for diagnostic in diagnostics {
        print_stderr(diagnostic);
    }

    if let Some(warning) = capacity::warning(plans) {
        print_stderr(warning);
    }
    for check in [surroundings::unenforced_limits, trees::outside_pacemaker] {
        if let Some(warning) = check(plans) {
            print_stderr(warning);
        }
    }
}

/// Reports to the keeper when the dispatcher's first turn, which takes over the services, is done.
async fn report_takeover(handle: runtime::Handle, os: Os) {
    handle.wait_for_new_view(0).await;
    os.report_takeover();
}

fn cannot(what: &str, error: std::io::Error) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot {what}: {error}"))
}

/// The settings that a daemon runs with.
struct CheckedSettings {
    settings: Settings,
    /// Each setting as it was read, with its origin.
    said: Vec<Setting>,
    /// The Unix group that may use the control socket.
    group: Option<Gid>,
    /// Why settings are not in effect.
    refused: Vec<String>,
    #[cfg(feature = "full")]
    invalid_alerts: Vec<String>,
}

/// Checks the settings, and leaves out those that are invalid but not worth stopping for.
fn check_settings(
    args: &Args,
    read: Result<Loaded, Refused>,
    is_successor: bool,
) -> Result<CheckedSettings, Failure> {
    let (loaded, settings_error) = choose_settings(args, read, is_successor)?;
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
    let (settings, invalid_alerts) = {
        let mut settings = settings;
        let disabled = alerts::disable_invalid(&mut settings);
        refused.extend(disabled.iter().cloned());
        (settings, loaded.ignored().cloned().chain(disabled).collect())
    };

    Ok(CheckedSettings {
        settings,
        said: loaded.said,
        group,
        refused,
        #[cfg(feature = "full")]
        invalid_alerts,
    })
}

/// Opens the store of events and output, and records the settings that were `refused`.
fn open_record(
    args: &Args,
    settings: &Settings,
    os: &Os,
    opened_record: &OnceCell<Record>,
    refused: Vec<String>,
) -> Result<Record, Failure> {
    let places = Places {
        settings: settings.clone(),
        ..Places::new(args.run.clone(), args.history.clone())
    };
    let record = Record::open_as(places, Some(os.clone()), drop_in::options(args), args.trees.init);
    let record = record.map_err(|e| cannot("keep records", e))?;
    let _ = opened_record.set(record.clone());
    // A subscriber is already set only if this runs twice in one process, as in a test.
    let _ = tracing::dispatcher::set_global_default(record.diagnostics());
    for why in refused {
        record.note("", 0, EventKind::SettingsRefused, why);
    }
    record.flush_events();
    Ok(record)
}

/// Binds the control socket.
fn listen(args: &Args, group: Option<Gid>) -> Result<UnixListener, Failure> {
    let listener = bind(&args.socket, group).map_err(|e| {
        let code = if matches!(e, BindError::Running { .. }) {
            Code::TryAgain
        } else {
            Code::NotPermitted
        };
        Failure::new(code, e.to_string())
    })?;
    if group.is_some() {
        startup::warn_if_unreachable(&args.socket);
    }
    UnixListener::from_std(listener).map_err(|e| cannot("listen", e))
}

/// Waits until the daemon has a reason to exit.
async fn wait_for_exit(
    ended: oneshot::Receiver<Ends>,
    upgrade: impl Future<Output = OwnedFd>,
    signal_handler: impl Future<Output = ()>,
    joined: &mut Option<Joined>,
) -> Result<DaemonExit, Failure> {
    let end = tokio::select! {
        // If the trees have terminated, their result takes precedence over any other branch that is
        // ready.
        biased;
        ends = ended => {
            let ends = ends.map_err(|_| Failure::new(Code::TryAgain, "cannot continue: the daemon's main task (the dispatcher) failed"))?;
            DaemonExit::Code(exit_code(&ends))
        }
        file = upgrade => DaemonExit::Replaced(file),
        _ = signal_handler => return Err(Failure::new(Code::TryAgain, "cannot continue: the keeper (the parent process of all services) has exited")),
        () = cluster_failed(joined) => {
            return Err(Failure::new(Code::TryAgain, "cannot continue: this node's cluster task failed"));
        }
    };
    Ok(end)
}

/// Returns the exit code, or hands over to the successor and exits.
async fn finish(end: DaemonExit, handle: &runtime::Handle, os: &Os) -> u8 {
    match end {
        DaemonExit::Code(code) => {
            handle.record().close_for_good().await;
            handle.record().report_unwritten_output().await;
            code
        }
        DaemonExit::Replaced(successor) => {
            handle.durable().flush().await;
            handle.record().close().await;
            background::flush();
            handle.record().save_line_times();
            handle.record().note_upgrade();
            os.replace(successor);
            // Exit at once, as if killed. Services keep writing, and output that has been read but
            // not yet stored must stay unread for the next daemon.
            std::process::exit(0)
        }
    }
}

/// Handles upgrade requests until a binary passes its trial run, and returns that binary. Each
/// client gets a reply.
async fn wait_for_upgrade(mut requests: UnboundedReceiver<Upgrade>, os: &Os) -> OwnedFd {
    loop {
        let Some(Upgrade { file, answer }) = requests.recv().await else {
            std::future::pending().await
        };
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

/// Returns a callback that records ignored sd_notify messages. It records only the 1st, 2nd, 4th,
/// 8th and so on, so that a flood cannot fill the history.
fn report_unauthorized(record: Record) -> impl FnMut(UnauthorizedSender) + Send {
    let mut count = 0u64;
    move |UnauthorizedSender { pid, uid }| {
        count += 1;
        if count.is_power_of_two() {
            let text = format!(
                "ignored a message from an unauthorized process: pid {pid}, user {uid} ({count} so far)"
            );
            record.note("", 0, EventKind::Stranger, text);
            record.flush_events();
        }
    }
}

/// Returns woodward's exit code: that of the first essential child, otherwise 1 if a tree gave up,
/// otherwise 0.
fn exit_code(ends: &Ends) -> u8 {
    let essential = ends.iter().find_map(|(_, how)| match how {
        TreeEnd::Essential(exit) => Some(*exit),
        _ => None,
    });
    match essential {
        Some(Exit::Code(code)) => u8::try_from(code).unwrap_or(1),
        Some(Exit::Signal(number)) => u8::try_from(128 + number).unwrap_or(1),
        Some(Exit::Reason(reason)) if reason.is_normal() => 0,
        Some(Exit::Reason(_) | Exit::Unknown) => 1,
        None => {
            let has_failed = ends.iter().any(|(_, how)| {
                matches!(how, TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot)
            });
            if has_failed { 1 } else { 0 }
        }
    }
}

/// Resolves if this node's cluster task fails. Services keep running, and the next daemon rejoins
/// the cluster.
async fn cluster_failed(joined: &mut Option<Joined>) {
    match joined {
        Some(joined) => joined.failed().await,
        None => std::future::pending().await,
    }
}
