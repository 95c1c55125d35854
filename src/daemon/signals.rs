//! Handles the signals that are sent to woodward itself. As an init process (PID 1 or `run --init`), it
//! receives all signals:
//!
//! | Signal | Effect |
//! |---|---|
//! | SIGTERM, SIGINT, SIGPWR, SIGRTMIN+3 | Starts an orderly shutdown. A second signal kills everything. |
//! | SIGQUIT | Forwarded to the essential services that handle it. If none does, it acts like SIGTERM. |
//! | SIGHUP | Forwarded to the essential services that handle it. Every tree file is applied again. |
//! | SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT, a terminal's SIGWINCH | Ignored, because services have their own sessions and no controlling terminal. |
//! | any other | Forwarded to the main process of each running essential service. If there is none, it is dropped, which is recorded once. |
//!
//! If a forwarded signal kills an essential service or makes it exit successfully, the service is not
//! restarted and everything else is stopped in order. Container images of nginx (SIGQUIT), httpd (SIGWINCH)
//! and haproxy (SIGUSR1) are stopped that way.
//!
//! When woodward is not an init process, it handles only SIGTERM, SIGINT, SIGPWR and SIGHUP, and forwards
//! none of them.

use std::sync::atomic::{AtomicBool, Ordering};

use woodward_engine::spec;

use crate::os::clock;
use crate::record::fact::FactLine;
use crate::runtime::Handle;

/// SIGRTMIN+3 as container runtimes number it, regardless of this libc's SIGRTMIN. It is the stop signal of
/// images that run systemd.
const HALT: i32 = 37;

/// Returns whether the signal requests a shutdown.
pub(super) fn is_shutdown(signal: i32) -> bool {
    matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGPWR | HALT)
}

/// Forwards a signal to the essential services. Returns `true` if it is a SIGQUIT that no service handles,
/// which requests a shutdown.
pub(super) async fn forward(handle: &Handle, signal: i32) -> bool {
    static REPORTED: AtomicBool = AtomicBool::new(false);
    if matches!(signal, libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU | libc::SIGCONT) {
        return false;
    }
    let mut reached = false;
    for path in handle.plans().iter().flat_map(|plan| essential_paths(&plan.tree)) {
        // Go through the dispatcher, because the view may not yet show a service that has just started.
        reached |= handle.pass_on(&path, signal).await;
    }
    if !reached && !matches!(signal, libc::SIGHUP | libc::SIGQUIT) && !REPORTED.swap(true, Ordering::Relaxed)
    {
        let text = format!("signal {signal} was not forwarded: no essential service is running");
        handle.record().fact(FactLine::note(clock::wall(), 0, "", 0, "signal", text));
        handle.record().keep();
    }
    !reached && signal == libc::SIGQUIT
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
