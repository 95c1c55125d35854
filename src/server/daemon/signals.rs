//! Handles the signals that are sent to woodward itself. As an init process (PID 1 or
//! `run --init`), it receives all signals:
//!
//! | Signal | Effect |
//! |---|---|
//! | SIGTERM, SIGINT, SIGPWR, SIGRTMIN+3 | Starts an orderly shutdown. A second request kills everything. |
//! | SIGQUIT | Forwarded to the essential services that handle it. If none does, it acts like SIGTERM. |
//! | SIGHUP | Forwarded to the essential services that handle it. Every tree file is applied again, unless the signal comes from a closed terminal. |
//! | SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT, a terminal's SIGWINCH | Ignored, because services have their own sessions and no controlling terminal. |
//! | any other | Forwarded to the main process of each running essential service. If there is none, it is dropped, which is recorded once. |
//!
//! If a forwarded signal kills an essential service or makes it exit successfully, the service is
//! not restarted and everything else is stopped in order. Container images of nginx (SIGQUIT),
//! httpd (SIGWINCH) and haproxy (SIGUSR1) are stopped that way.
//!
//! The keeper counts the requests, and reports the second one as SIGKILL.
//!
//! When woodward is not an init process, it handles only SIGTERM, SIGINT, SIGPWR and SIGHUP, and
//! forwards none of them.
//!
//! When it was started as `supervisord`, SIGHUP restarts all programs from the file, and SIGUSR2
//! reopens the log files. Further stop signals are then ignored.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sd_notify::NotifyState;
use tokio::sync::mpsc::UnboundedReceiver;
use woodward_engine::spec;
use woodward_host::os::Os;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_host::record::view::State;
use woodward_host::settings::{self, Flag, Loaded, Setting};
use woodward_model::plan::supervisord::{Level, with_program_names};
use woodward_model::util::report::print_stderr;
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_model::util::values::list_first;
use woodward_runtime::apply::{Operation, Wanted};
use woodward_runtime::changes::Terms;
use woodward_runtime::{Handle, Who};

use super::terminal::Terminal;

/// SIGRTMIN+3 as container runtimes number it, regardless of this libc's SIGRTMIN. It is the stop
/// signal of images that run systemd.
const HALT: i32 = 37;
/// After this much of a shutdown, the daemon prints which services it is waiting for.
const SLOW_SHUTDOWN_NOTICE: Duration = Duration::from_secs(2);

/// Returns whether the signal requests a shutdown.
fn is_shutdown(signal: i32) -> bool {
    matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGPWR | HALT)
}

/// Forwards a signal to the essential services. Returns `true` if it is a SIGQUIT that no service
/// handles, which requests a shutdown. That signal is sent back to the keeper, which then counts
/// it.
async fn forward(handle: &Handle, os: &Os, signal: i32) -> bool {
    static REPORTED: AtomicBool = AtomicBool::new(false);
    if matches!(signal, libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU | libc::SIGCONT) {
        return false;
    }
    let mut reached = false;
    for path in handle.plans().iter().flat_map(|plan| essential_paths(&plan.tree)) {
        // Go through the dispatcher, because the view may not yet show a service that has just
        // started.
        reached |= handle.pass_on(&path, signal).await;
    }
    if !reached
        && !matches!(signal, libc::SIGHUP | libc::SIGQUIT)
        && !REPORTED.swap(true, Ordering::Relaxed)
    {
        let text = format!(
            "signal {signal} was not forwarded: no `essential` service is running to receive it"
        );
        handle.record().note("", 0, EventKind::Signal, text);
        handle.record().flush_events();
    }

    let is_stop_request = !reached && signal == libc::SIGQUIT;
    if is_stop_request {
        // If the keeper is already gone, this daemon exits anyway.
        let _ = kill(Pid::from_raw(os.keeper()), Signal::SIGQUIT);
    }
    is_stop_request
}

/// Returns the paths of a tree's essential services.
fn essential_paths(tree: &spec::Tree) -> Vec<String> {
    fn collect(above: &str, supervisor: &spec::Supervisor, into: &mut Vec<String>) {
        let spec::Children::List(children) = &supervisor.children else { return };
        for child in children {
            let path = format!("{above}/{}", child.id);
            match &child.kind {
                spec::Kind::Worker(worker) if worker.essential => into.push(path),
                spec::Kind::Worker(_) => {}
                spec::Kind::Supervisor(below) => collect(&path, below, into),
            }
        }
    }
    let mut paths = Vec::new();
    collect(&tree.id, &tree.root, &mut paths);
    paths
}

/// Handles the signals that the keeper forwards. The first stop request makes the node leave its
/// cluster and starts an orderly shutdown; the second kills everything. Returns when the keeper has
/// exited.
pub(super) async fn handle_signals(
    handle: Handle,
    mut signals: UnboundedReceiver<i32>,
    os: Os,
    init: bool,
    leave: Option<impl Future<Output = ()> + Unpin>,
    known: Arc<(Vec<Flag>, Vec<Setting>)>,
) {
    let terminal = Terminal::watch(os.keeper());
    let log_request = |signal: i32, request: &str| {
        let line = format!("received {} indicating {request} request", format::signal(signal));
        handle.record().log_activity(Level::Warn, &line);
    };

    let mut kill_requested = false;
    let first = loop {
        match signals.recv().await {
            // A stop signal follows in the same report.
            Some(libc::SIGKILL) => kill_requested = true,
            Some(signal) if is_shutdown(signal) => break signal,
            Some(libc::SIGUSR2) if handle.program_groups().drop_in_tree().is_some() => {
                handle.record().look_at_files()
            }
            Some(libc::SIGHUP) => {
                if let Some(tree) = handle.program_groups().drop_in_tree() {
                    log_request(libc::SIGHUP, "restart");
                    spawn(reload_on_sighup(handle.clone(), tree));
                    continue;
                }
                if init {
                    forward(&handle, &os, libc::SIGHUP).await;
                }
                spawn(apply_on_sighup(handle.clone(), os.clone(), known.clone(), terminal.clone()));
            }
            Some(signal) if forward(&handle, &os, signal).await => break signal,
            Some(_) => {}
            None => return,
        }
    };
    if handle.own_stop_signals() == 0 {
        log_request(first, "exit");
        handle.update_directory(woodward_runtime::hosts::directory::Update::ShutdownRequested);
    }

    let is_drop_in = handle.program_groups().drop_in_tree().is_some();
    kill_requested &= !is_drop_in;
    // Handles a signal during the shutdown, and returns whether it requests a kill.
    let is_kill_request = async |signal: i32| {
        if signal == libc::SIGKILL {
            return !is_drop_in;
        }
        if signal != libc::SIGHUP && !is_shutdown(signal) {
            forward(&handle, &os, signal).await;
        }
        false
    };

    os.notify(&[NotifyState::Stopping]);
    if let Some(mut leave) = leave {
        while !kill_requested {
            tokio::select! {
                () = &mut leave => break,
                signal = signals.recv() => match signal {
                    Some(signal) => kill_requested = is_kill_request(signal).await,
                    None => return,
                },
            }
        }
    }

    handle.shut_down(Who { by: "a signal".to_owned(), text: None });
    if kill_requested {
        handle.kill_all();
    }

    let notice_timer = tokio::time::sleep(SLOW_SHUTDOWN_NOTICE);
    tokio::pin!(notice_timer);
    let mut notice_printed = false;
    loop {
        tokio::select! {
            signal = signals.recv() => match signal {
                Some(signal) if is_kill_request(signal).await => handle.kill_all(),
                Some(_) => {}
                None => return,
            },
            () = &mut notice_timer, if !notice_printed => {
                notice_printed = announce_wait(&handle, &os, init, is_drop_in);
                // Try again later, in case no service was stopping or the view did not show it yet.
                notice_timer.as_mut().reset(tokio::time::Instant::now() + SLOW_SHUTDOWN_NOTICE);
            }
        }
    }
}

/// Names the services that a slow shutdown is waiting for. Returns whether there are any.
fn announce_wait(handle: &Handle, os: &Os, init: bool, is_drop_in: bool) -> bool {
    let waited_for = stopping_services(handle, is_drop_in);
    if waited_for.is_empty() {
        return false;
    }
    if is_drop_in {
        handle.record().log_activity(Level::Info, &format!("waiting for {waited_for} to die"));
    } else {
        // woodward's own requests do not count. Beside a command, the init may have sent one.
        let was_signalled = handle.own_stop_signals() == 0 && (!init || os.keeper() == 1);
        let how = if was_signalled { "the signal again" } else { "SIGTERM twice, a second apart," };
        print_stderr(format_args!(
            "waiting for {waited_for}; send {how} to kill the services immediately"
        ));
    }
    true
}

/// Lists the services that are stopping, for example `acs/a, acs/b, acs/c and 7 more`.
fn stopping_services(handle: &Handle, only_names: bool) -> String {
    let view = handle.states();
    let rows = view.rows().filter(|row| row.state == State::Stopping && row.strategy.is_none());
    let rows: Vec<_> = rows.collect();
    let paths = rows.iter().map(|row| row.path.as_str());
    let names: Vec<&str> =
        paths.map(|path| if only_names { format::leaf(path) } else { path }).collect();
    list_first(&names, 3)
}

/// Handles SIGHUP as supervisord does, except that the programs keep running if the file is
/// invalid.
async fn reload_on_sighup(handle: Handle, tree: String) {
    let result = match handle
        .program_groups()
        .reload(tree, Who { by: "SIGHUP".to_owned(), text: None })
        .await
    {
        Ok(reload) => reload.await,
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = result {
        let message = &refusal.message;
        handle.record().log_activity(Level::Critical, message);
        if !handle.record().drop_in().is_some_and(|options| options.logs_to_stdout) {
            print_stderr(with_program_names(message));
        }
    }
}

/// Handles SIGHUP: applies every tree again from the file it was last read from, prints the result
/// and notifies the service manager.
async fn apply_on_sighup(
    handle: Handle,
    os: Os,
    known: Arc<(Vec<Flag>, Vec<Setting>)>,
    terminal: Option<Terminal>,
) {
    if let Some(terminal) = terminal
        && terminal.has_hung_up().await
    {
        let text =
            "the terminal was closed; the trees keep running, and their files are not applied"
                .to_owned();
        handle.record().note("", 0, EventKind::Signal, text);
        return handle.record().flush_events();
    }

    // systemd ignores a `RELOADING=1` whose timestamp is older than its signal.
    let now = NotifyState::monotonic_usec_now();
    os.notify(&[Some(NotifyState::Reloading), now.ok()].into_iter().flatten().collect::<Vec<_>>());

    let terms = Terms { who: Who { by: "SIGHUP".to_owned(), text: None }, ..Terms::default() };
    let mut following =
        handle.changes().submit(Operation::Wanted(Wanted::File(None, Vec::new())), terms);
    let result = match following.switched().await {
        Ok(forecasts) => {
            for it in &forecasts {
                print_stderr(format_args!("applied {}: {}", it.tree, it.count()));
            }
            following.finished().await
        }
        Err(refusal) => Err(refusal),
    };

    match result {
        Ok(outcomes) => {
            for it in outcomes.iter().flat_map(|outcome| &outcome.failure) {
                print_stderr(&it.message);
            }
        }
        Err(refusal) => {
            let text = refusal.message;
            print_stderr(&text);
            let last = text.lines().last().unwrap_or_default().to_owned();
            handle.record().note("", 0, EventKind::ApplyRefused, last);
            handle.record().flush_events();
        }
    }

    let warned = spawn_blocking(move || warn_about_changed_settings(&known.0, &known.1));
    // The task only reads the settings files.
    let _ = warned.await;
    os.notify(&[NotifyState::Ready]);
}

/// Warns about settings that have changed on disk, because a daemon reads its settings only at
/// startup.
fn warn_about_changed_settings(flags: &[Flag], known: &[Setting]) {
    match settings::load(flags) {
        Ok(Loaded { said, .. }) => {
            let is_other = |now: &&Setting| {
                known.iter().any(|before| before.key == now.key && before.value != now.value)
            };
            let changed: Vec<&str> =
                said.iter().filter(is_other).map(|now| now.key.as_str()).collect();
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
