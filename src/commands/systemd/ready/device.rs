//! The main process of a unit that stands for a device. It is ready while the device exists, and
//! exits when the device is gone.
//!
//! systemd's device units would not do. They exist only for devices that udev tags, a job that
//! waits for one times out, and `BindsTo=` does not start a unit again when its device is back.

use std::path::Path;

use woodward_host::os::sidecar::Manager;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::probes::readiness::device::{self, DeviceEvent};

/// Follows the device, and returns the reason why it is gone.
pub(super) async fn follow(path: &Path) -> Failure {
    let manager = Manager::find();
    let gone = std::cell::Cell::new("is gone");
    let report = |event| {
        let text = match event {
            DeviceEvent::Absent(why) => format!("STATUS=not ready yet: {why}"),
            DeviceEvent::Unwatched(why) => format!("STATUS=not ready yet: {why}"),
            DeviceEvent::Present(_) => "READY=1\nSTATUS=".to_owned(),
            DeviceEvent::Gone(how) => return gone.set(how),
        };
        // Outside a unit there is no manager to notify.
        if let Some(manager) = &manager {
            let _ = manager.tell(&text);
        }
    };
    device::watch(path.to_owned(), None, report).await;
    Failure::new(Code::Failed, format!("the device {} {}", path.display(), gone.get()))
}
