//! External children that stand for a device node.
//!
//! A generation stands for one appearance of the device. It becomes ready when the device exists,
//! and exits when the device is removed or replaced. The identity of the device is in the state
//! log, so a new daemon notices a replug that it missed.

use woodward_engine::Gen;
use woodward_host::record::events::external::STATE_UNKNOWN;
use woodward_model::util::values::encoding;

use super::Dispatcher;
use crate::dispatcher::inbox::Input;
use crate::probes::health::OwnedTask;
use crate::probes::readiness::NotReady;
use crate::probes::readiness::device::{self, DeviceEvent};
use crate::worker::WorkerEvent;

impl Dispatcher {
    /// Starts watching the device of a generation, if it stands for one.
    pub(super) fn watch_device(&mut self, generation: Gen) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        let external = live.worker.child.plan.external();
        let Some(path) =
            external.and_then(|external| external.device.as_deref()).map(encoding::to_path)
        else {
            return;
        };
        let details = live.details_mut();
        let inbox = self.inbox.clone();
        let report = move |event| {
            inbox.post(Input::WorkerEvent { generation, event: WorkerEvent::Device(event) })
        };
        details.device_watch =
            Some(OwnedTask::spawn(device::watch(path, details.notified.device.clone(), report)));
    }

    pub(super) fn handle_device_event(&mut self, generation: Gen, event: DeviceEvent) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        let worker = live.worker.clone();
        let details = live.details_mut();
        let is_waiting = worker.awaits_provider();

        let how = match event {
            DeviceEvent::Absent(why) if is_waiting => return worker.mark_not_ready(why),
            DeviceEvent::Unwatched(why) if is_waiting => {
                return worker.mark_not_ready(NotReady::new(why));
            }
            DeviceEvent::Unwatched(why) => {
                details.notified.status = Some(format!("{STATE_UNKNOWN}{why}"));
                details.notified.unobserved = Some(why.into());
                return self.notification_changed(generation);
            }
            DeviceEvent::Present(identity) => {
                // The state log gets the identity in this turn, before the engine can start a
                // dependent.
                details.notified.device = Some(identity);
                details.notified.status = None;
                details.notified.unobserved = None;
                if is_waiting {
                    worker.mark_ready();
                }
                return self.notification_changed(generation);
            }
            // An earlier daemon found the device, but could not save its identity.
            DeviceEvent::Absent(_) => "was removed",
            DeviceEvent::Gone(how) => how,
        };

        let path = worker
            .child
            .plan
            .external()
            .and_then(|external| external.device.as_deref())
            .unwrap_or_default();
        details.error = Some(format!("the device {path} {how}").into());
        worker.end_external();
    }
}
