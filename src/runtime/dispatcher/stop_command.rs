//! Records a stop command that has failed, and decides whether that fails the stop.
//!
//! The supervision goes on either way. Only `stop`, `shutdown` and the library's `finish` read the
//! mark `fails_stop`, and turn it into their error once the service is down.

use woodward_engine::Gen;
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_model::util::secrets::hide;

use super::Dispatcher;
use super::reporting::secrets;
use super::workers::LiveGeneration;

impl Dispatcher {
    /// Records the failure with the last output. `is_adopted` is whether an earlier daemon has
    /// started the command.
    pub(super) fn record_failed_stop_command(&self, generation: Gen, why: &str, is_adopted: bool) {
        let Some(live) = self.live.get(&generation) else { return };
        let child = &live.worker.child;
        let plans = self.configuration.plans.load();
        let secrets = secrets(&plans, &child.path);

        let excuse = excuse(live, is_adopted);
        let text = match excuse {
            Some(excuse) => format!("{why}; ignored, because the service {excuse}"),
            None => why.to_owned(),
        };
        let marks = Marks { stop_command: true, fails_stop: excuse.is_none(), ..Marks::default() };

        let mut event = FactLine::plain(
            clock::wall(),
            live.incident.0,
            &child.path,
            generation.0,
            EventKind::HookFailed,
            hide(secrets, &text),
        );
        event.add_part(marks);
        if let Some(stream) = &child.stream {
            event.keep_last_lines(stream, |text| hide(secrets, text));
        }
        self.record.fact(event);
    }
}

/// Returns why the service could not be expected to respond to its stop command, if it could not.
fn excuse(live: &LiveGeneration, is_adopted: bool) -> Option<&'static str> {
    // A one-shot has no readiness to wait for, and that of an adopted stop is no longer known.
    let was_ready = live.run.is_some() || live.worker.child.plan.oneshot || is_adopted;
    let was_unhealthy = live.details.as_ref().is_some_and(|details| {
        details.health_failure.is_some() || details.notified.reported_failure.is_some()
    });

    if was_unhealthy {
        Some("was unhealthy")
    } else if !was_ready {
        Some("was not ready")
    } else {
        None
    }
}
