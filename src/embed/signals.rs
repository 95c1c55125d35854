//! Stops a tree at SIGTERM or SIGINT. This has a thread of its own, because a task may block the program's runtime.

use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use super::Control;
use crate::os::stop_signals;

/// How long a program with an abandoned task has to exit by itself after the second signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Installs the signal handlers and starts the thread. If the program has run out of threads or descriptors, a signal still
/// terminates it, and the services with it.
pub(super) async fn follow(control: Control) {
    let (subscribing, subscribed) = oneshot::channel::<()>();
    let _ = std::thread::Builder::new().name("woodward-signal".to_owned()).spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
        runtime.block_on(async {
            let Ok(signals) = stop_signals::subscribe() else { return };
            drop(subscribing);
            relay(control, signals).await;
        });
    });
    // The receiver fails when its sender is dropped, which is all that it waits for.
    let _ = subscribed.await;
}

async fn relay(mut control: Control, mut signals: pipe::Receiver) {
    let mut count = 0;
    loop {
        tokio::select! {
            _ = control.supervised.changed() => break,
            signal = signals.read_u8() => if signal.is_err() {
                // A later caller receives the signals now.
                return;
            },
        }
        count += 1;
        match count {
            1 => control.shut_down(),
            _ => control.handle.kill_all(),
        }
    }
    // tokio cannot shut down a runtime while a task blocks one of its threads, so `main` would never return.
    if !control.handle.record().facts(&control.root).iter().any(|event| event.kind == "blocked") {
        return;
    }
    drop(control);
    for _ in count..2 {
        if signals.read_u8().await.is_err() {
            return;
        }
    }
    tokio::time::sleep(EXIT_TIMEOUT).await;
    std::process::exit(128 + libc::SIGTERM);
}
