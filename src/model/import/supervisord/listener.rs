//! Converts the keys that only an `[eventlistener:x]` has.

use super::Importer;
use super::values::Names;
use crate::import::ini::Section;
use crate::plan::supervisord::{EVENT_TYPES, ResultHandler, Subscription};

/// The priority of a pool that sets none. It starts first and stops last.
pub(super) const DEFAULT_PRIORITY: i64 = -1;

pub(super) fn is_listener(section: &Section) -> bool {
    section.name.starts_with("eventlistener:")
}

impl<'a> Importer<'a> {
    pub(super) fn convert_subscription(
        &mut self,
        section: &'a Section,
        names: &Names,
    ) -> Subscription {
        let events: Vec<String> = self.parse(section, "events", names, Vec::new(), |text| {
            let events = text.split(',').map(str::trim).filter(|event| !event.is_empty());
            Some(events.map(str::to_uppercase).collect())
        });
        if events.is_empty() {
            self.error(&section.location, format!("[{}] has no events", section.name));
        }
        for event in &events {
            if !EVENT_TYPES.split(' ').any(|known| known == event) {
                self.error(
                    &section.location,
                    format!("[{}]: {event} is not a type of event", section.name),
                );
            } else if event.starts_with("PROCESS_COMMUNICATION") {
                self.note_once(
                    &section.location,
                    event,
                    "woodward has no capture mode, so it never sends this event",
                );
            }
        }

        if self.flag(section, "redirect_stderr", names, false) {
            let why = "redirect_stderr would mix error messages into the listener protocol";
            self.error(&section.location, format!("[{}]: {why}", section.name));
        }

        Subscription {
            events,
            buffer_size: self.parse(section, "buffer_size", names, 10, |text| {
                text.parse().ok().filter(|size| *size > 0)
            }),
            result_handler: self.convert_result_handler(section, names),
            server: self.daemon.identifier.clone(),
        }
    }

    fn convert_result_handler(&mut self, section: &'a Section, names: &Names) -> ResultHandler {
        match self
            .parse(section, "result_handler", names, String::new(), |text| Some(text.to_owned()))
            .as_str()
        {
            "" | "supervisor.dispatchers:default_handler" => ResultHandler::Acknowledge,
            "supervisor_stdout:event_handler" => ResultHandler::Stdout,
            "supervisor_stdlog:log_handler" => ResultHandler::Stdlog,
            _ => {
                let why = "woodward cannot call Python functions; only the handlers of supervisor_stdout and supervisor_stdlog are built in";
                self.skip_key(section, "result_handler", why);
                ResultHandler::Acknowledge
            }
        }
    }
}
