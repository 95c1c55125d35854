//! Collects evidence for an incident: the output of `before_kill`, and the location of a core dump.
//!
//! The engine decides that a hung service is stopped or killed. Only the signal waits for the hook.

use std::time::Duration;

use woodward_engine::{Fact, Gen, Incident, Time, What};
use woodward_host::os::clock;
use woodward_host::os::process::core_dump;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::span;
use woodward_model::util::secrets::collection::hide_output;
use woodward_model::util::secrets::hide;
use woodward_model::util::task::spawn;

use super::Dispatcher;
use super::gates::{Ending, Gate, KILL_TIME};
use super::reporting::secrets;

/// The progress of a generation's `before_kill` hook, which runs at most once.
#[derive(Default)]
pub(super) struct Evidence {
    /// The incident in which the generation is stopped.
    incident: Incident,
    has_run: bool,
    /// The PID and signal of a main process that may have dumped core.
    pub(super) crash: Option<(i32, i32)>,
}

impl Dispatcher {
    /// Starts the `before_kill` hook if the service is hung. Returns until when `ending` has to
    /// wait for it.
    pub(super) fn collect_evidence_before(
        &mut self,
        generation: Gen,
        ending: Ending,
    ) -> Option<Time> {
        let live = self.live.get_mut(&generation)?;
        let worker = live.worker.clone();
        let hook = worker.plan().before_kill.as_deref().cloned()?;

        let details = live.details_mut();
        if details.evidence.has_run || worker.pid().is_none() {
            return None;
        }
        let reason = if details.health_failure.is_some() {
            "health"
        } else if self.engine.has_exceeded_runtime_max(generation) {
            "runtime_max"
        } else if matches!(ending, Ending::Kill) && worker.is_asked_to_stop() {
            "stop_timeout"
        } else {
            return None;
        };
        details.evidence.has_run = true;

        let incident = details.evidence.incident.0;
        let path = worker.child.path.clone();
        let secrets = secrets(&self.configuration.plans.load(), &path).to_vec();
        let note = move |output: Option<&str>, text: String| {
            FactLine::new(
                clock::wall(),
                incident,
                &path,
                generation.0,
                EventData::Evidence { output },
                text,
            )
        };
        self.record.fact(note(
            None,
            format!(
                "waiting up to {} for the `before_kill` hook before sending the signal",
                span(hook.within)
            ),
        ));

        let until = clock::now() + hook.within + KILL_TIME;
        let record = self.record.clone();
        worker.start_before_kill(hook, reason, move |result, output| {
            let text = hide(&secrets, &format!("before_kill: {result}"));
            record.fact(note(Some(&hide(&secrets, &hide_output(&output))), text));
        });
        Some(until)
    }

    /// Gives a `before_kill` hook that has just been executed its whole time, `within`.
    pub(super) fn evidence_hook_started(&mut self, generation: Gen, within: Duration) {
        self.postpone_stop(Gate::Evidence, generation, clock::now() + within + KILL_TIME);
    }

    /// Notes the incident of a stop, and searches for the core dump of a crash in the background.
    pub(super) fn note_for_evidence(&mut self, fact: &Fact) {
        let Some(live) = self.live.get_mut(&fact.generation) else { return };
        match fact.what {
            What::Asked { .. } | What::Killed if live.worker.plan().before_kill.is_some() => {
                live.details_mut().evidence.incident = fact.incident;
            }
            What::Ended { .. } | What::StartFailed { .. } => {
                let crash = live.details.as_mut().and_then(|details| details.evidence.crash.take());
                let Some((pid, signal)) = crash else { return };

                let child = live.worker.child.clone();
                let record = self.record.clone();
                let incident = fact.incident.0;
                let generation = fact.generation.0;
                let directory = child.plan.working_directory.clone();
                spawn(async move {
                    let Some(found) = core_dump::locate(pid, signal, directory).await else {
                        return;
                    };
                    let event = EventData::CoreDump {
                        file: found.file.as_ref().map(|file| file.to_string_lossy()),
                    };
                    record.fact(FactLine::new(
                        clock::wall(),
                        incident,
                        &child.path,
                        generation,
                        event,
                        found.text,
                    ));
                });
            }
            _ => {}
        }
    }
}
