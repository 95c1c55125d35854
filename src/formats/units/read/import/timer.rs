//! Converts the timers of a service to its `schedule` key, and reports the other units that would
//! start it.

use std::time::Duration;

use woodward_model::plan::schedule::Calendar;
use woodward_model::tree::syntax::write::{list, string, table};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::show;
use woodward_model::util::values::quantities;

use super::super::graph::UnitGraph;
use super::super::text::Assignment;
use super::super::values::{self, INFINITY};
use super::ledger::{KeyLedger, no_equivalent};
use super::{Left, relations};

/// The tree keys that a scheduled job cannot have.
const NOT_FOR_JOBS: &[&str] = &[
    "kind",
    "restart",
    "backoff",
    "limit",
    "ready",
    "health",
    "restart_prevent_exit_status",
    "restart_force_exit_status",
];

/// The `[Timer]` keys for due times.
const TRIGGER_KEYS: &[&str] = &[
    "OnCalendar",
    "OnUnitActiveSec",
    "OnUnitInactiveSec",
    "OnActiveSec",
    "OnBootSec",
    "OnStartupSec",
];

/// The note for a service that has lost its only triggers, and must not run at an unintended time.
pub(crate) const STARTS_MANUALLY: &str = "this service starts only with `woodward start`, because its timer or path trigger could not be converted";

/// The result of converting the timers of one service.
#[derive(Default)]
pub(crate) struct Timers {
    /// The value of `schedule`, if the timers have any due times that a tree can express.
    schedule: Option<String>,
    /// Whether a due time or another trigger is lost.
    has_lost_trigger: bool,
    pub left: Vec<Left>,
    pub notes: Vec<String>,
    pub comments: Vec<String>,
}

/// Returns the service that a timer or path unit starts.
pub(crate) fn started_by(graph: &UnitGraph, trigger: usize) -> Option<usize> {
    let loaded = &graph.units[trigger].loaded;
    let section = match &*loaded.name.kind {
        "timer" => "Timer",
        "path" => "Path",
        _ => return None,
    };
    let stem = loaded.name.full.trim_end_matches(&loaded.name.kind);
    if loaded.masked {
        return None;
    }
    graph.find(&loaded.text(section, "Unit", &format!("{stem}service")))
}

/// Returns whether the service at `at` becomes a scheduled job.
pub(crate) fn is_job(graph: &UnitGraph, at: usize) -> bool {
    Timers::of(graph, at, &[]).schedule.is_some()
}

/// Returns whether the service at `at` has timers or path units, none of which can be converted.
pub(crate) fn has_only_lost_triggers(graph: &UnitGraph, at: usize) -> bool {
    let timers = Timers::of(graph, at, &[]);
    timers.schedule.is_none() && timers.has_lost_trigger
}

/// Reports the requested timer and path units whose service is not imported.
pub(crate) fn without_service(graph: &UnitGraph, members: &[usize]) -> Vec<Left> {
    let is_lost = |at: &usize| {
        let unit = &graph.units[*at];
        unit.asked
            && matches!(&*unit.loaded.name.kind, "timer" | "path")
            && !started_by(graph, *at).is_some_and(|service| members.contains(&service))
    };
    let why = "the service that it starts was not found; name that service too";
    let left = |at: usize| Left::of_unit(graph.name(at), "Unit", why);
    (0..graph.units.len()).filter(is_lost).map(left).collect()
}

/// Parses a time span, unless it is too long for a tree file.
fn tree_duration(text: &str) -> Option<Duration> {
    values::span(text)
        .filter(|span| *span != INFINITY && quantities::duration(&show(*span)).is_ok())
}

impl Timers {
    /// Converts all timers that start the service at `at`.
    pub fn of(graph: &UnitGraph, at: usize, members: &[usize]) -> Timers {
        let mut timers = Timers::default();
        let mut calendars = Vec::new();
        let mut intervals = Vec::new();
        let mut delays = Vec::new();
        let mut pairs: Vec<(&str, String)> = Vec::new();
        let mut skips_overlap = false;

        for trigger in
            (0..graph.units.len()).filter(|trigger| started_by(graph, *trigger) == Some(at))
        {
            let name = graph.name(trigger);
            let loaded = &graph.units[trigger].loaded;
            let is_generated = super::generated::path(graph, trigger).is_some();
            let mut ledger = KeyLedger::new(loaded);
            for key in TRIGGER_KEYS {
                // The loop below reads these lines in the order of the file.
                let _ = ledger.take_all("Timer", key);
            }

            // An empty value of any of the keys for due times clears them all.
            let is_trigger =
                |a: &&Assignment| a.section == "Timer" && TRIGGER_KEYS.contains(&&*a.key);
            let triggers: Vec<&Assignment> = loaded.assignments.iter().filter(is_trigger).collect();
            let from =
                triggers.iter().rposition(|a| a.value.is_empty()).map_or(0, |cleared| cleared + 1);
            for &a in &triggers[from..] {
                match &*a.key {
                    "OnCalendar" => match Calendar::parse(&a.value, None) {
                        Ok(calendar) if calendar.next(0).is_some() => {
                            calendars.push(a.value.clone())
                        }
                        Ok(_) => {
                            ledger.leave(a, "it matches no date");
                            timers.has_lost_trigger = true;
                        }
                        Err(why) => {
                            ledger.leave(a, why.to_string());
                            timers.has_lost_trigger = true;
                        }
                    },
                    "OnUnitActiveSec" | "OnUnitInactiveSec" => {
                        intervals.push((name, a, tree_duration(&a.value)));
                    }
                    _ => delays.push((name, a)),
                }
            }

            if ledger.parse("Timer", "Persistent", values::boolean) == Some(true) {
                pairs.push(("late", string("infinity")));
            }
            for key in ["RandomizedDelaySec", "RandomizedOffsetSec"] {
                let span = ledger.parse("Timer", key, tree_duration);
                if let Some(span) = span
                    && !span.is_zero()
                {
                    pairs.push(("spread", string(&show(span))));
                }
                if span.is_some() && !is_generated {
                    ledger.comments.push(format!(
                        "{key}= was converted to `spread`, a delay that is fixed for each host"
                    ));
                }
            }
            if ledger.parse("Timer", "DeferReactivation", values::boolean) == Some(true) {
                skips_overlap = true;
            }

            timers.report_other_keys(graph, trigger, members, ledger);
        }

        // systemd runs such a job after every boot, so a host that is off at each due time must not
        // miss every run.
        if calendars.is_empty() && !delays.is_empty() && super::generated::path(graph, at).is_none()
        {
            pairs.push(("late", string("infinity")));
        }

        let times = timers.choose_times(&calendars, intervals, delays);
        pairs.stable_sort();
        pairs.dedup_by_key(|(key, _)| *key);
        if !skips_overlap {
            pairs.push(("overlap", string("wait")));
        }
        timers.schedule = times.map(|times| table([times].into_iter().chain(pairs)));
        timers
    }

    /// Consumes the keys of a timer or path unit that add nothing to `schedule`, and takes over
    /// what is reported about that unit.
    fn report_other_keys(
        &mut self,
        graph: &UnitGraph,
        trigger: usize,
        members: &[usize],
        mut ledger: KeyLedger<'_>,
    ) {
        let is_generated = super::generated::path(graph, trigger).is_some();
        for key in ["WakeSystem", "OnClockChange", "OnTimezoneChange"] {
            let _ = ledger.parse("Timer", key, |text| values::boolean(text).filter(|is_on| !is_on));
        }
        for key in ["AccuracySec", "FixedRandomDelay", "RemainAfterElapse"] {
            if is_generated {
                ledger.take_derived("Timer", key)
            } else {
                ledger.ignore("Timer", key, "a `schedule` does not need this setting")
            }
        }
        if is_generated {
            for key in ["Description", "SourcePath"] {
                ledger.take_derived("Unit", key);
            }
        } else {
            ledger.ignore_descriptions();
        }

        // `started_by` has read the name of the service.
        let is_path = graph.units[trigger].loaded.name.kind == "path";
        let _ = ledger.take(if is_path { "Path" } else { "Timer" }, "Unit");
        self.has_lost_trigger |= is_path;

        relations::account(graph, trigger, members, &mut ledger);
        ledger.close(|line| match &*line.section {
            "Path" => "trees cannot start a service when a file changes",
            _ => no_equivalent(line),
        });
        self.left.append(&mut ledger.left);
        self.notes.append(&mut ledger.notes);
        self.comments.append(&mut ledger.comments);
    }

    /// Returns the key of `schedule` that has the due times, with its value, and reports the
    /// triggers that it cannot express. Each interval and delay comes with the name of its
    /// timer.
    fn choose_times(
        &mut self,
        calendars: &[String],
        intervals: Vec<(&str, &Assignment, Option<Duration>)>,
        delays: Vec<(&str, &Assignment)>,
    ) -> Option<(&'static str, String)> {
        let mut times = (!calendars.is_empty()).then(|| match calendars {
            [one] => ("at", string(one)),
            several => ("at", list(several)),
        });

        let mut interval = None;
        for (name, a, span) in intervals {
            match span
                .filter(|span| times.is_none() && span.as_secs() > 0 && span.subsec_nanos() == 0)
            {
                Some(span) => {
                    times = Some(("every", string(&show(span))));
                    interval = Some(span);
                    self.notes.push(format!(
                        "{}= was converted to `every`, which runs the job at fixed multiples of the interval",
                        a.key
                    ));
                }
                None => {
                    self.left.push(Left::new(
                        name,
                        a,
                        "a `schedule` takes either calendar times or a single interval in whole seconds",
                    ));
                    self.has_lost_trigger = true;
                }
            }
        }

        for (name, a) in delays {
            match interval {
                Some(interval) => {
                    let why = format!(
                        "the first run is at the next multiple of {0} since 1970, up to {0} after the tree starts; to \
                         run the job at each start too, add a copy of it without `schedule`",
                        show(interval)
                    );
                    self.notes.push(format!("{}={}: {why}", a.key, a.value));
                }
                None => self.left.push(Left::new(
                    name,
                    a,
                    "a `schedule` cannot be relative to the boot or to the start of systemd or the timer",
                )),
            }
        }
        times
    }

    /// Turns the tree keys of a service into those of a job, if it has a schedule.
    pub fn apply_to(&mut self, lines: &mut Vec<(String, String)>, graph: &UnitGraph, at: usize) {
        let Some(schedule) = self.schedule.take() else {
            // For other units, `Activation` decides whether anything else starts the service.
            if self.has_lost_trigger && super::generated::path(graph, at).is_some() {
                lines.push(("autostart".to_owned(), "false".to_owned()));
                self.notes.push(STARTS_MANUALLY.to_owned());
            }
            return;
        };

        let loaded = &graph.units[at].loaded;
        let restart = loaded.last("Service", "Restart").filter(|a| a.value != "no");
        let remains = loaded
            .last("Service", "RemainAfterExit")
            .filter(|a| values::boolean(&a.value) == Some(true));
        for a in restart.into_iter().chain(remains).chain(loaded.last("Service", "WatchdogSec")) {
            self.left.push(Left::new(
                graph.name(at),
                a,
                "does not apply to a scheduled job, which runs once for each scheduled time and then exits",
            ));
        }
        if lines.iter().any(|(key, _)| key == "listen") {
            self.left.push(Left::of_unit(
                graph.name(at),
                "Sockets",
                "a scheduled job cannot have sockets",
            ));
        }

        let is_dropped = |(key, _): &mut (String, String)| {
            let first = key.split('.').next().unwrap_or(key);
            NOT_FOR_JOBS.contains(&first) || first == "listen"
        };
        for (key, value) in lines.extract_if(.., is_dropped) {
            if key.starts_with("ready.") || key.ends_with("_exit_status") {
                self.notes.push(format!("a scheduled job cannot have `{key} = {value}`"));
            }
        }
        lines.extend([("kind".to_owned(), string("oneshot")), ("schedule".to_owned(), schedule)]);
    }
}
