//! Stops a tree with the Rust library's `finish`, and then waits for the functions of the C
//! program.
//!
//! A function that calls `exit` gets here through a static destructor or an `atexit` handler. It
//! cannot return before the wait does, so the caller itself is never waited for.

use std::collections::HashSet;
use std::ffi::{c_char, c_int};
use std::fmt::Display;
use std::io::Write;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use woodward::embed::details::{FailedStop, Kind};
use woodward::embed::{Control, State};

use super::call::{self, Function};
use super::{Host, to_return_code, usable_host, write_error};

/// How long `finish` waits for a function once the tree has stopped, and how long `free` waits
/// silently.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);

/// `WOODWARD_STILL_RUNNING` in C.
const STILL_RUNNING: c_int = -2;

/// Stops the tree and stores its result. Returns the failed stops, unless an earlier call has done
/// so.
async fn stop_tree(host: &Host) -> Vec<FailedStop> {
    let mut tree = host.tree.lock().await;
    let mut failed_stops = Vec::new();
    if let Some(running) = tree.running.take() {
        running.shut_down();
        if let Err(error) = running.finish().await {
            tree.result = Err(error.to_string());
            failed_stops = error.failed_stops;
        }
    }

    host.listeners.finish();
    failed_stops
}

/// Returns the result of the tree, and the functions that have not returned.
async fn finish(host: Arc<Host>, caller: Option<Function>) -> (Result<(), String>, Vec<Function>) {
    stop_tree(&host).await;
    let hung = host.calls.wait(caller.as_ref(), RETURN_TIMEOUT).await;
    host.calls.close();

    (host.tree.lock().await.result.clone(), hung)
}

async fn free(host: Arc<Host>, caller: Option<Function>) {
    // Other threads keep their view of the tree until it has stopped, or `main` could exit before a
    // cleanup.
    let control = host.control().await;
    let mut reported = HashSet::new();
    let mut warn_once = |functions: Vec<Function>| {
        for function in functions {
            if reported.insert(function.clone()) {
                warn(format_args!("waiting for {function} to return before the host is freed"));
            }
        }
    };

    let mut stop = pin!(stop_tree(&host));
    let failed_stops = loop {
        match timeout(RETURN_TIMEOUT, &mut stop).await {
            Ok(failed_stops) => break failed_stops,
            Err(_) => warn_once(control.as_ref().map(stopping_tasks).unwrap_or_default()),
        }
    };
    // `woodward_host_free` has no result that could carry them.
    for failure in &failed_stops {
        warn(failure);
    }

    // The program may free the data of its functions as soon as the host is freed.
    loop {
        let hung = host.calls.wait(caller.as_ref(), RETURN_TIMEOUT).await;
        if hung.is_empty() {
            break;
        }
        warn_once(hung);
    }
    host.calls.close();
    host.drop_control();
}

fn stopping_tasks(control: &Control) -> Vec<Function> {
    let view = control.status();
    let stopping = view.rows().filter(|row| row.kind == Kind::Task && row.state == State::Stopping);
    stopping.map(|row| Function::Task(row.path.clone())).collect()
}

pub fn warn(text: impl Display) {
    let _ = std::io::stderr().write_all(format!("woodward: warning: {text}\n").as_bytes());
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_finish(of: *mut Host, error: *mut c_char, size: usize) -> c_int {
    let finished = usable_host(of).and_then(|host| {
        let caller = call::current(&host.calls);
        host.run(|host| finish(host, caller))
    });
    let (result, hung) = finished.unwrap_or_else(|why| (Err(why), Vec::new()));
    if hung.is_empty() {
        return to_return_code(result, error, size);
    }

    let mut parts = Vec::from_iter(result.err());
    parts.extend(hung.iter().map(|function| format!("{function} is still running")));
    write_error(&parts.join("; "), error, size);
    STILL_RUNNING
}

#[unsafe(no_mangle)]
extern "C" fn woodward_host_free(of: *mut Host) {
    // A forked child gets here when it calls `exit` and the host is a global object.
    let Ok(host) = usable_host(of) else { return };
    let caller = call::current(&host.calls);
    // A host that was never started has nothing to wait for.
    let _ = host.run(|host| free(host, caller));

    // SAFETY: the header requires a pointer from `woodward_host_read` or `woodward_host_parse` that
    // is freed only once.
    drop(unsafe { Arc::from_raw(of) });
}
