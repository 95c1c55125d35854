//! A host on a virtual clock, for tests of what reads its rows and events. The engine, the
//! annotations and the rows are real. The processes, their checks and the schedule are simulated.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{
    Effect, Engine, Event, Exit, Fact, FailedStart, Gen, Input, Output, ReqId, Time, Verb, What,
};
use woodward_host::record::events::fact::{Extras, FactContext, FactLine};
use woodward_host::record::events::typed::{self, Marks};
use woodward_host::record::state::{Cause, ChildState, JobState, LastRun};
use woodward_host::record::view::{HealthRecord, State};

use crate::plans::running_plan::RunningPlan;
use crate::plans::table::WorkerTable;
use crate::status::annotations::{Annotations, Circumstances};
use crate::status::outage::{Run, Work};
use crate::status::rows::RuntimeDetails;

/// While it is broken, it cannot be started.
pub const BROKER: &str = "t/broker";
/// It needs the broker only to start. While it is broken, it dies of SIGSEGV.
pub const RECORDER: &str = "t/recorder";
/// While it is broken, it exits 20 seconds after each start.
pub const DRIVER: &str = "t/driver";
/// While it is broken, it writes its file only at its start. The file may be two intervals old.
pub const WRITER: &str = "t/writer";
/// While it is broken, it answers only the first probe of each run.
pub const SERVER: &str = "t/server";
/// A job with a slow `before_start` hook. While it is broken, its runs fail.
pub const UPLOAD: &str = "t/upload";

const TREE: &str = r#"id = "t"
order = "dependencies"
child = [
    { id = "broker", command = "true", LIMIT },
    { id = "recorder", command = "true", after = ["broker"], LIMIT },
    { id = "driver", command = "true", LIMIT },
    { id = "writer", command = "true", LIMIT },
    { id = "server", command = "true", LIMIT },
    { id = "upload", command = "true", kind = "oneshot", schedule = { every = "1h" } },
]
"#;

struct Process {
    generation: Gen,
    run: Option<Run>,
    health: Option<HealthRecord>,
    next_check: u64,
    last_write: u64,
    is_stopping: bool,
}

#[derive(Default)]
pub struct VirtualHost {
    pub now: u64,
    pub broken: BTreeSet<&'static str>,
    pub events: Vec<FactLine>,
    /// The interval of the checks, of the job and of the retries, in milliseconds.
    interval: u64,
    engine: Engine,
    table: WorkerTable,
    annotations: Annotations,
    processes: BTreeMap<String, Process>,
    next_run: u64,
    last_run: Option<LastRun>,
}

impl VirtualHost {
    pub fn new(interval: u64) -> VirtualHost {
        let retry = (interval / 1000).max(60);
        let limit = format!(
            "limit = {{ intensity = 3, period = '5m', exhausted = 'park', retry_after = '{retry}s' }}"
        );
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        file.as_file()
            .write_all(TREE.replace("LIMIT", &limit).as_bytes())
            .expect("it can be written");
        let plan =
            woodward_model::tree::load(file.path(), &Default::default()).expect("it is a tree").0;

        let mut host = VirtualHost { interval, ..VirtualHost::default() };
        host.table.add(Arc::new(RunningPlan::new(plan)));
        host.boot();
        host
    }

    /// Starts the tree, of which only the history and the result of the job are left.
    pub fn boot(&mut self) {
        (self.engine, self.annotations) = Default::default();
        self.record(FactLine::note(self.now, 0, "", 0, "daemon_started", String::new()));
        self.request(Verb::AddTree(Box::new(self.table.trees().remove(0))));
    }

    pub fn shut_down(&mut self) {
        self.request(Verb::StopTree);
    }

    /// Returns whether a service really does its work.
    pub fn works(&self, path: &str) -> bool {
        if path == UPLOAD {
            return self.last_run == Some(LastRun::Succeeded);
        }
        !self.broken.contains(path)
            && self.processes.get(path).is_some_and(|process| process.run.is_some())
    }

    /// Does everything that is due by now.
    pub fn advance(&mut self) {
        for path in self.processes.keys().cloned().collect::<Vec<_>>() {
            self.run_process(&path);
        }
        self.feed(Event::Tick);

        if self.now >= self.next_run {
            self.next_run = self.now + self.interval;
            let due = typed::EventData::JobDue { due: None };
            self.record(FactLine::new(self.now, 0, UPLOAD, 0, due, String::new()));
            self.feed(Input::RunJob(UPLOAD.into()));
        }
    }

    fn run_process(&mut self, path: &str) {
        let Process { generation, run, is_stopping, .. } = self.processes[path];
        let is_broken = self.broken.contains(path);

        let exit = match (path, run) {
            _ if is_stopping => Exit::Code(0),
            (UPLOAD, _) => {
                let failure = LastRun::Failed { cause: Cause::Exited { code: 1 } };
                self.last_run = Some(if is_broken { failure } else { LastRun::Succeeded });
                self.feed(Event::Ready { generation });
                Exit::Code(is_broken.into())
            }
            (BROKER, None) if is_broken => {
                return self.feed(Event::Failed { generation, why: FailedStart::Error });
            }
            (_, None) => return self.feed(Event::Ready { generation }),
            (BROKER, _) if is_broken => Exit::Code(1),
            (RECORDER, _) if is_broken => Exit::Signal(libc::SIGSEGV),
            (DRIVER, Some(run)) if is_broken && self.now >= run.ready.0 + 20_000 => Exit::Code(1),
            _ => return self.check(path, is_broken),
        };
        self.feed(Event::Ended { generation, exit });
    }

    fn check(&mut self, path: &str, is_broken: bool) {
        let VirtualHost { now, interval, .. } = *self;
        let process = self.processes.get_mut(path).expect("it runs");
        let (Some(run), Some(health)) = (&mut process.run, &process.health) else { return };
        if !is_broken {
            process.last_write = now;
        }
        if now < process.next_check {
            return;
        }
        process.next_check = now + interval;

        let generation = process.generation;
        let file_age = (path == WRITER).then_some(now - process.last_write);
        let has_passed =
            file_age.map_or(!is_broken || run.work == Work::Unchecked, |age| age < 2 * interval);
        health.count_check(has_passed);
        if !has_passed {
            return self.feed(Event::Sick { generation });
        }

        let uptime = run.pass_check(Time(now), file_age.map(Duration::from_millis));
        health.set_worked_for(uptime);
        if self.annotations.pass_check(path, uptime) {
            let restored = typed::EventData::HealthRestored { check: true };
            self.record(FactLine::new(now, 0, path, generation.0, restored, String::new()));
        }
    }

    fn request(&mut self, verb: Verb) {
        self.feed(Event::Request { id: ReqId(self.now), path: "t".into(), verb });
    }

    fn feed(&mut self, input: impl Into<Input>) {
        let now = self.now;
        let mut outputs = Vec::new();
        self.engine.step(Time(now), input.into(), &mut outputs);

        for output in outputs {
            match output {
                Output::Effect(Effect::Open { generation, .. }) => {
                    self.feed(Event::Started { generation })
                }
                Output::Effect(Effect::Start { generation, path, .. }) => {
                    let process = Process {
                        generation,
                        run: None,
                        health: None,
                        next_check: now,
                        last_write: now,
                        is_stopping: false,
                    };
                    self.processes.insert(self.engine.path(path), process);
                }
                Output::Effect(Effect::Ask { generation, .. } | Effect::Kill { generation }) => {
                    self.processes
                        .values_mut()
                        .for_each(|it| it.is_stopping |= it.generation == generation);
                }
                Output::Effect(Effect::Fact(fact)) => self.record_fact(&fact),
                Output::Blame(blame) => {
                    let marks = self.annotations.blame(&blame, &self.engine, Time(now));
                    let [path, dependency] =
                        [blame.path, blame.dependency].map(|id| self.engine.path(id));
                    let line = FactLine::of_blame(now, blame.incident, &path, &dependency);
                    self.record(line.with_part(marks));
                }
                _ => {}
            }
        }
    }

    fn record_fact(&mut self, fact: &Fact) {
        let (engine, now) = (&self.engine, Time(self.now));
        let path = engine.path(fact.path);
        if let (What::Ready, Some(process)) = (fact.what, self.processes.get_mut(&path)) {
            process.health = [WRITER, SERVER].contains(&path.as_str()).then(HealthRecord::default);
            process.last_write = now.0;
            let work = if process.health.is_some() { Work::Unchecked } else { Work::Unknown };
            process.run = Some(Run { ready: now, work });
        }

        let entry = engine.row(fact.path).and_then(|row| self.table.worker(row.key?));
        let extras = Extras { worker: entry.map(|entry| &**entry.plan), ..Extras::default() };
        let run = self.processes.get(&path).and_then(|process| process.run);
        let known = Circumstances { extras: &extras, engine, now, budget: None, detail: None, run };
        self.annotations.update(&path, fact, &known);

        let line = FactLine::of(
            fact,
            &FactContext { at: now.0, now, path: &|id| engine.path(id) },
            &extras,
        );
        let down_ms = self
            .annotations
            .time_without_work(&path, fact.what, now)
            .map(|time| time.as_millis() as u64);
        self.record(line.with_part(Marks { down_ms, ..Marks::default() }));
        if matches!(fact.what, What::Ended { .. } | What::StartFailed { .. } | What::Done) {
            self.processes.remove(&path);
        }
    }

    fn record(&mut self, line: FactLine) {
        self.events.push(FactLine { seq: self.events.len() as u64 + 1, ..line });
    }

    pub fn rows(&self) -> Vec<ChildState> {
        let mut rows = Vec::new();

        for row in self.engine.rows() {
            let process =
                self.processes.get(&self.engine.path(row.path)).filter(|it| !it.is_stopping);
            let health = process.and_then(|process| process.health.clone());
            let details = RuntimeDetails {
                is_checked: health.is_some(),
                health,
                ..RuntimeDetails::default()
            };

            let mut built =
                self.annotations
                    .build_row(&self.engine, &row, &self.table, details, |_, text| text.to_owned());
            built.change(|child| {
                if child.path == UPLOAD && matches!(child.state, State::Done | State::Up) {
                    child.set_job(JobState {
                        last_run: self.last_run.clone(),
                        ..JobState::default()
                    });
                }
                rows.push(child.clone());
            });
        }
        rows
    }
}
