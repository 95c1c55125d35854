//! Reports the daemon's status to the service manager with sd_notify, and trims memory once the
//! trees have settled.

use std::time::Duration;

use sd_notify::NotifyState;
use woodward_host::os::Os;
use woodward_runtime::Handle;

/// The minimum interval between two status updates to the service manager. Memory trimming polls at
/// the same interval.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// While services start or stop, the daemon sends `EXTEND_TIMEOUT_USEC` at this interval, each time
/// for three intervals.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// Reports the status to the service manager with sd_notify, and extends its timeout while services
/// are starting or stopping.
pub(super) async fn notify_service_manager(handle: Handle, os: Os) {
    let mut last = String::new();
    loop {
        let mut facts = handle.record().follow_facts();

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
            // A lagged receiver also means that something changed. Only a closed channel ends the
            // loop.
            if matches!(fact.await, Err(tokio::sync::broadcast::error::RecvError::Closed)) {
                return;
            }
        } else {
            // Either an event or the timeout calls for a new notification.
            let _ = tokio::time::timeout(EXTEND_INTERVAL, fact).await;
        }

        // A subscription would keep a thousand unread events in memory during the pause.
        drop(facts);
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns unused memory to the OS when all services are up, or after a minute at the latest, and
/// again after each apply.
pub(super) async fn trim_memory_after_changes(handle: Handle) {
    for _ in 0..60 {
        tokio::time::sleep(STATUS_INTERVAL).await;
        if status_line(&handle).1 {
            break;
        }
    }
    loop {
        woodward_keeper::trim_memory();
        handle.changes().wait_for_next_apply().await;
        // The reply to the apply is still being read.
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns a one-line summary of all trees, and whether nothing is starting or stopping.
fn status_line(handle: &Handle) -> (String, bool) {
    let (up, all, settled) = handle.service_counts();
    (format!("{up} of {all} up"), settled)
}
