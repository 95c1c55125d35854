//! What becomes of a signal that woodward itself gets. As an init (PID 1, `run --init`) it gets all of them:
//!
//! | signal | what |
//! |---|---|
//! | SIGTERM, SIGINT, SIGPWR, SIGRTMIN+3 | ordered stop; once more: kill |
//! | SIGQUIT | to the essential services that handle it; if none does: as SIGTERM |
//! | SIGHUP | to the essential services that handle it, and every tree is read anew |
//! | SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT, a terminal's SIGWINCH | nothing: services are in sessions of their own, no terminal is theirs |
//! | every other one | goes to the main process of each essential service that runs; without one: nothing, told once |
//!
//! An essential service that ends because of such a signal (well, or by it) is not restarted: everything else is stopped
//! then, in order. That is how images of nginx (SIGQUIT), httpd (SIGWINCH) and haproxy (SIGUSR1) are stopped.
//!
//! No init gets but SIGTERM, SIGINT, SIGPWR and SIGHUP, and passes none of them on.

use std::sync::atomic::{AtomicBool, Ordering};

use woodward_engine::spec;

use crate::os::clock;
use crate::record::fact::FactLine;
use crate::runtime::Handle;

/// SIGRTMIN+3 as engines count, whatever this libc keeps for itself: the stop signal of images with systemd.
const HALT: i32 = 37;

/// Is it a request to stop everything?
pub(super) fn stops(signal: i32) -> bool {
    matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGPWR | HALT)
}

/// Any other signal. True: nobody handles it, and it is a request to stop everything then.
pub(super) async fn pass_on(handle: &Handle, signal: i32) -> bool {
    static TOLD: AtomicBool = AtomicBool::new(false);
    if matches!(signal, libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU | libc::SIGCONT) {
        return false;
    }
    let mut reached = false;
    for path in handle.plans().iter().flat_map(|plan| essential(&plan.tree)) {
        // The kernel knows of a service that has just been started; the view may not yet.
        reached |= handle.pass_on(&path, signal).await;
    }
    if !reached && !matches!(signal, libc::SIGHUP | libc::SIGQUIT) && !TOLD.swap(true, Ordering::Relaxed) {
        let text = format!("signal {signal} was not forwarded: no essential service is running");
        handle.record().fact(FactLine::note(clock::wall(), 0, "", 0, "signal", text));
        handle.record().keep();
    }
    !reached && signal == libc::SIGQUIT
}

/// Paths of the essential workers of a tree.
fn essential(tree: &spec::Tree) -> Vec<String> {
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
