//! Explains to the user of `run -d` why a start fails or takes long: which service, why, and its
//! last lines.
//!
//! Two common causes are recognized: a probed port that belongs to another process, and a service
//! that buffers the line that `ready.log` waits for. Both are only reported.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::history_tail;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::meaning::{self, Meaning};
use woodward_host::record::events::typed::{EventData, StartFailure};
use woodward_host::record::format::{parent, printable};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_host::record::{LAST_LINES, Line};
use woodward_model::plan::ChildPath;
use woodward_model::plan::{Plan, Probe, WorkerPlan};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_runtime::verdict::{BIND_TIME, PortCheck, Probed, TakenPort};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, IntoRoute};
use woodward_server::control::places::Places;
use woodward_server::control::target::Target;

/// A start that takes longer than this is examined, and then again at this interval.
const SLOW: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of services that are explained. Later failures usually follow from the first ones.
const MAX_EXPLAINED: usize = 3;

const BUFFER_HINT: &str = "a program that writes to a pipe often buffers its output; for Python, set \
     environment = { PYTHONUNBUFFERED = \"1\" }, and start other programs with stdbuf -oL";
const RETRY_NOTE: &str = "note: this command waits through all retries, which can take minutes; Ctrl-C or \
     --timeout ends the wait, and leaves woodward running";
const PORT_HINT: &str = TakenPort::HINT;

/// What is known about one start, and what has been reported.
pub(super) struct Diagnosis {
    places: Places,
    plans: Vec<Plan>,
    /// When the start began, in milliseconds since 1970.
    began: u64,
    ports: PortCheck,
    last_examined: Time,
    /// The services whose failure has been explained, in that order.
    explained: Vec<String>,
    /// The services that a likely cause has been named for.
    advised: HashSet<String>,
}

impl Diagnosis {
    /// Notes the state of the host. It starts no thread, so it can be called before the fork.
    pub(super) fn before_start(places: &Places) -> Diagnosis {
        // Services that are about to be adopted hold their ports already.
        let is_fresh = woodward_keeper::noted(&places.run).is_empty();
        Diagnosis {
            places: places.clone(),
            plans: Vec::new(),
            began: clock::wall(),
            ports: if is_fresh { PortCheck::before_start() } else { PortCheck::default() },
            last_examined: clock::now(),
            explained: Vec::new(),
            advised: HashSet::new(),
        }
    }

    /// Sets the plans of the trees that are starting.
    pub(super) fn expect(&mut self, plans: Vec<Plan>) {
        self.plans = plans;
    }

    /// Reports what holds up a slow start. A start can take minutes to fail, or be retried for
    /// ever.
    pub(super) fn while_waiting(&mut self, target: &Target) {
        if clock::now() < self.last_examined + SLOW {
            return;
        }

        let had_failures = !self.explained.is_empty();
        self.explain_failures();
        if !had_failures && !self.explained.is_empty() {
            print_stderr(RETRY_NOTE);
        }

        let rows = rows(target);
        let slow_before = clock::wall().saturating_sub(SLOW.as_secs() * 1000 / 2);
        let is_slow = |row: &&ChildState| {
            row.state == State::Starting
                && row.pid.is_some()
                && row.since.is_some_and(|at| at.0 < slow_before)
        };

        let mut advice = Vec::new();
        for row in rows
            .iter()
            .filter(is_slow)
            .filter(|row| !self.advised.contains(&row.path))
            .take(MAX_EXPLAINED)
        {
            let path = &row.path;
            if let Some(port) = self.taken_port(path, &rows) {
                advice.push((path, format!("{port}\nhint: {PORT_HINT}")));
            } else if self.awaited_line(path).is_some()
                && output(target, row).is_some_and(|lines| lines.is_empty())
            {
                advice.push((path, format!("{path} has printed nothing yet, and `ready.log` waits for a line\nhint: {BUFFER_HINT}")));
            }
        }

        for (path, text) in advice {
            if self.advised.len() < MAX_EXPLAINED && self.advised.insert(path.clone()) {
                print_stderr(format_args!("warning: {text}"));
            }
        }
        self.last_examined = clock::now();
    }

    /// Prints the cause and the last lines of each service that has failed and has not recovered.
    pub(super) fn explain_failures(&mut self) {
        let events = self.events();
        for failure in failures(&events) {
            let path = &failure.path;
            if self.explained.len() == MAX_EXPLAINED || self.explained.contains(path) {
                continue;
            }
            self.explained.push(path.clone());

            let of_run = events
                .iter()
                .filter(|fact| fact.path == *path && fact.generation == failure.generation);
            let stop = of_run
                .clone()
                .find(|fact| fact.has_kind(EventKind::Asked) || fact.has_kind(EventKind::Killed));
            let lines = of_run
                .map(FactLine::last_lines)
                .find(|lines| !lines.is_empty())
                .unwrap_or_default();
            let mut text = format!("{path} failed: {}", printable(failure.outcome()));
            if !lines.is_empty() {
                text.push_str("\nits last lines:");
            }
            text.extend(lines.iter().map(|line| format!("\n  {}", printable(&line.text))));

            let is_late = matches!(
                failure.event(),
                EventData::StartFailed { why: Some(StartFailure::TooLate), .. }
            ) || failure.meaning() == Meaning::Failure(meaning::Failure::TimedOut);
            let advice = match self.taken_port(path, &[]) {
                Some(port) => Some(format!("{port}\nhint: {PORT_HINT}")),
                None if is_late => self
                    .awaited_line(path)
                    .and_then(|awaited| {
                        sign_of_buffering(awaited, &lines, stop.map(|fact| fact.at))
                    })
                    .map(|sign| format!("{sign}\nhint: {BUFFER_HINT}")),
                None => None,
            };
            if let Some(advice) = advice
                && self.advised.insert(path.clone())
            {
                text += &format!("\n{advice}");
            }
            print_stderr(text);
        }
    }

    /// Explains the failures of a woodward that has exited. Returns the final error, or `None` if
    /// no service has failed.
    pub(super) fn explain_exit(&mut self, log: &Path) -> Option<Failure> {
        self.explain_failures();
        let events = self.events();
        let path = &failures(&events).first()?.path;
        let tree = ChildPath::new(path).tree();
        let end =
            events.iter().rfind(|fact| fact.has_kind(EventKind::TreeEnded) && fact.path == tree)?;
        // With `--state DIR`, the history is in DIR/ID/history and the run state in DIR/ID/run.
        let own = self.places.history.as_deref().and_then(Path::parent).filter(|dir| {
            self.places.run.parent() == Some(dir) && self.places.run.ends_with("run")
        });
        let state = own.and_then(|dir| {
            Some(format!(" --state {}", shlex::try_quote(dir.parent()?.to_str()?).ok()?))
        });
        let message =
            format!("cannot start {tree}: {}; woodward has exited", printable(end.outcome()));
        let hint = format!(
            "run woodward why {path}{}, or read {}",
            state.unwrap_or_default(),
            log.display()
        );
        Some(Failure::new(Code::Failed, message).hint(hint))
    }

    /// Checks that the probes of the services that are up have reached those services. Returns
    /// false, after a warning, if that is in doubt. Fails if a service also reports that its
    /// address is in use.
    pub(super) fn check_ports(&mut self, target: &Target) -> Result<bool, Failure> {
        let end = clock::now() + BIND_TIME;
        loop {
            let rows = rows(target);
            let mut doubts = Vec::new();
            let up: Vec<&ChildState> =
                rows.iter().filter(|row| row.state == State::Up && row.pid.is_some()).collect();
            for port in self.ports.taken_ports(&self.probed(up.iter().copied()), |_| true) {
                let row = up.iter().find(|row| row.path == port.service.path);
                let lines = row.and_then(|row| output(target, row)).unwrap_or_default();
                if let Some(why) = port.failure(lines.iter()) {
                    return Err(Failure::new(Code::Failed, format!("not everything is up: {why}"))
                        .hint(PORT_HINT));
                }
                if !port.may_be_forwarded {
                    doubts.push(port);
                }
            }

            if doubts.is_empty() || clock::now() >= end {
                for doubt in &doubts {
                    print_stderr(format_args!(
                        "warning: {doubt}, so the service may not be ready\nhint: unless that is intended, {PORT_HINT}"
                    ));
                }
                return Ok(doubts.is_empty());
            }
            Client::pause(POLL_INTERVAL);
        }
    }

    /// Returns those of the services that should listen at the address of their probe.
    fn probed<'r>(&self, rows: impl Iterator<Item = &'r ChildState>) -> Vec<Probed> {
        let workers = self.plans.iter().flat_map(|plan| &plan.workers);
        let own = workers.filter(|worker| worker.external.is_none());
        let addresses: HashMap<&str, _> =
            own.filter_map(|it| Some((&*it.path, Probed::address_of(it)?))).collect();

        let probed = |row: &ChildState| {
            let address = *addresses.get(ChildPath::new(&row.path).planned())?;
            Some(Probed {
                path: row.path.clone(),
                address,
                pid: row.pid,
                generation: row.generation,
            })
        };
        rows.filter_map(probed).collect()
    }

    /// Returns the port that the service's probe reaches if it certainly belongs to another
    /// process. The service need not be among the `rows`.
    fn taken_port(&self, path: &str, rows: &[ChildState]) -> Option<TakenPort> {
        let exited = rows.iter().all(|row| row.path != path).then(|| ChildState::blank(path));
        let services = self.probed(rows.iter().chain(&exited));
        self.ports
            .taken_ports(&services, |it| it.path == path)
            .pop()
            .filter(|port| !port.may_be_forwarded)
    }

    fn worker(&self, path: &str) -> Option<&WorkerPlan> {
        let template = ChildPath::new(path).planned();
        self.plans.iter().flat_map(|plan| &plan.workers).find(|worker| worker.path == template)
    }

    /// Returns the text of a service's `ready.log`, if the service may hold that line back in a
    /// buffer.
    fn awaited_line(&self, path: &str) -> Option<&str> {
        let worker = self.worker(path)?;
        let Some(Probe::Log(text)) = &worker.ready else { return None };

        let mut words = worker.command.iter().flat_map(|argument| argument.split_whitespace());
        let is_unbuffered = worker.console.is_some()
            || worker
                .environment
                .iter()
                .any(|(name, value)| name == "PYTHONUNBUFFERED" && !value.is_empty())
            || words
                .clone()
                .any(|word| word.ends_with("stdbuf") || word.starts_with("PYTHONUNBUFFERED="))
            || words.any(|word| word.contains("python")) && words.next() == Some("-u");
        (!is_unbuffered).then_some(text)
    }

    /// Returns the events since the start began. They are read from files, because the daemon may
    /// have exited.
    pub(super) fn events(&self) -> Vec<FactLine> {
        let Places { history, run, .. } = &self.places;
        let mut is_older = |fact: &FactLine| fact.at < self.began;
        let mut events = history_tail::read_back_to(history.as_deref(), Some(run), &mut is_older)
            .unwrap_or_default();
        events.retain(|fact| fact.at >= self.began);
        events
    }
}

/// Returns what suggests buffering in the last `lines` of a service that has not printed `awaited`
/// in time. Its stop, which began at `stopped`, can flush the buffer.
fn sign_of_buffering(awaited: &str, lines: &[Line], stopped: Option<u64>) -> Option<&'static str> {
    let is_whole_output = lines.len() < LAST_LINES;

    if lines.is_empty() {
        Some("it printed nothing, and `ready.log` waits for a line")
    } else if lines.iter().any(|line| line.text.contains(awaited)) {
        Some("the line that `ready.log` waits for arrived only when the service was stopped")
    } else if is_whole_output && stopped.is_some_and(|at| lines.iter().all(|line| line.at >= at)) {
        Some("it printed nothing until it was stopped, and `ready.log` waits for a line")
    } else {
        None
    }
}

/// Returns the last failure of each service that has not become ready since, in the order of their
/// first failures.
fn failures(events: &[FactLine]) -> Vec<&FactLine> {
    let supervisors: HashSet<&str> = events.iter().filter_map(|fact| parent(&fact.path)).collect();
    let mut last: HashMap<&str, (usize, Option<&FactLine>)> = HashMap::new();
    let mut normal_exits: HashMap<&str, &FactLine> = HashMap::new();

    for (at, mut fact) in
        events.iter().enumerate().filter(|(_, fact)| !supervisors.contains(fact.path.as_str()))
    {
        let known = last.get(fact.path.as_str()).and_then(|(_, failure)| *failure);
        let is_explained = known.is_some_and(|known| known.generation == fact.generation);
        let has_failed = match fact.event_kind() {
            EventKind::StartFailed => true,
            // The event of a failed start says more than that of the exit that follows it.
            EventKind::Ended if is_explained => false,
            // A normal exit is a failure only if the supervisor treats it as one.
            EventKind::Ended if fact.meaning() == Meaning::NormalExit => {
                normal_exits.insert(&fact.path, fact);
                false
            }
            EventKind::Restart | EventKind::LimitExceeded | EventKind::Parked => {
                match normal_exits.remove(fact.path.as_str()) {
                    Some(exit) if !is_explained => {
                        fact = exit;
                        true
                    }
                    _ => false,
                }
            }
            EventKind::Ended => fact.is_failure(),
            _ => false,
        };

        if has_failed {
            last.entry(&fact.path).or_insert((at, None)).1 = Some(fact);
        } else if matches!(fact.event_kind(), EventKind::Ready | EventKind::Done)
            && let Some((_, failure)) = last.get_mut(fact.path.as_str())
        {
            *failure = None;
        }
    }

    let mut found: Vec<_> = last.into_values().collect();
    found.stable_sort_by_key(|(first, _)| *first);
    found.into_iter().filter_map(|(_, failure)| failure).collect()
}

/// Sends a request to the daemon that is starting. There is no answer while it is not listening.
fn query<T: serde::de::DeserializeOwned>(
    target: &Target,
    request: impl IntoRoute<Output = T>,
) -> Option<T> {
    let client = target.client().ok()?;
    client.call(client.endpoints().first()?, request).ok()
}

fn rows(target: &Target) -> Vec<ChildState> {
    query(target, requests::Status::rows("")).unwrap_or_default()
}

/// Returns the recent output of a service's current run.
fn output(target: &Target, row: &ChildState) -> Option<Vec<Line>> {
    let mut lines = query(target, requests::Logs { n: Some(50), ..requests::Logs::of(&row.path) })?;
    lines.retain(|line| line.generation == row.generation);
    Some(lines)
}
