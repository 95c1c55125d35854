//! Injects faults into a running tree on a seeded schedule, and checks that the tree recovers.
//!
//! ```text
//! planned ─ its branch is up ─► injected ─ all is up again, and explained ─► recovered
//!    └────── otherwise ───────► skipped        └─ timeout ──► violation
//! ```
//!
//! The daemon injects the faults ([`woodward_runtime::faults`]), and they expire on their own if this
//! program is killed. A fault's *branch* is the subtree that it may cause to restart. The fault is
//! tracked as an [`ActiveFault`] until its branch is up again, and a branch has at most one active
//! fault.

mod invariants;
mod printer;
mod schedule;

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_host::os::{Members, clock};
use woodward_host::record::analysis::why::Why;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{self, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_runtime::faults::{Done, Kind};
use woodward_server::control::api::{CrashImpact, Impact, requests};
use woodward_server::control::client::{Client, Endpoint};

use invariants::InvariantChecker;
use printer::ChaosPrinter;
use schedule::{ChaosPlan, PlannedFault, schedule};

/// The time between two polls of the daemon.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of events fetched per poll. There are rarely more new ones.
const EVENTS_PER_POLL: usize = 100;
/// How long to wait for the daemon to come back before giving up, in milliseconds.
const MAX_DAEMON_ABSENCE: u64 = 30_000;

/// The faults to inject, and how to report them. The fields correspond to the options of
/// `woodward chaos`.
pub(crate) struct Options {
    pub tree: String,
    pub seed: u64,
    pub time: Duration,
    pub on: Vec<String>,
    /// The mean time between two faults.
    pub interval: Duration,
    pub faults: Vec<Kind>,
    pub daemon: bool,
    /// The time allowed for each recovery.
    pub timeout: Duration,
    pub dry_run: bool,
    pub json: bool,
}

/// Injects the faults and verifies that the tree recovers from each.
pub(crate) fn chaos(client: &Client, args: &Options) -> Result<Code, Failure> {
    let (endpoint, tree) = client.locate(&args.tree)?;
    let mut on = Vec::new();
    for path in &args.on {
        let (_, path) = client.locate(path)?;
        if !is_within(&path, &tree) {
            return Err(Failure::usage(format!(
                "cannot inject faults into {path}: it is not in {tree}"
            )));
        }
        on.push(path);
    }

    let rows = client.call(endpoint, requests::Status::rows(&tree))?;
    let targets = eligible_targets(&rows, &on);

    let mut kinds = args.faults.clone();
    if kinds.is_empty() {
        kinds.extend(Kind::ALL.into_iter().filter(|kind| *kind != Kind::Daemon));
    }
    if args.daemon {
        kinds.push(Kind::Daemon);
    }
    let plan = ChaosPlan {
        seed: args.seed,
        duration: args.time,
        mean_interval: args.interval,
        kinds,
        tree: tree.clone(),
    };
    let (planned, left_out) = schedule(&plan, &targets);

    let mut printer = ChaosPrinter::new(args.json);
    printer.print_header(&plan, &planned, left_out);
    if args.dry_run {
        printer.print_schedule(&planned);
        return Ok(Code::Done);
    }

    if planned.is_empty() {
        let why =
            "a restart of any running service would exceed a restart limit, or --for is too short";
        return Err(Failure::new(Code::Failed, format!("cannot inject faults into {tree}: {why}")));
    }

    // Fail before the first fault if the daemon does not allow chaos testing.
    client.call(endpoint, requests::Processes)?;
    let last =
        client.call(endpoint, requests::Events { n: Some(1), ..requests::Events::of(&tree) })?;

    let recovery_timeout = u64::try_from(args.timeout.as_millis()).unwrap_or(u64::MAX);
    let mut run = ChaosRun {
        client,
        endpoint,
        checker: InvariantChecker::new(&tree, &rows, last.first().map_or(0, |fact| fact.seq)),
        started_at: clock::now().0,
        expected_up: rows
            .iter()
            .filter(|row| row.is_as_planned())
            .map(|row| row.path.clone())
            .collect(),
        rows,
        active_faults: Vec::new(),
        affected: BTreeMap::new(),
        unreachable_since: None,
        recovery_timeout,
        printer,
        tree,
    };
    run.run_schedule(&planned, args.time)
}

/// Returns the services that are up and eligible for faults, each with the restart budget that its
/// restarts count against.
fn eligible_targets(rows: &[ChildState], on: &[String]) -> Vec<schedule::Target> {
    let wanted = |row: &&ChildState| {
        row.kind == view::Kind::Service
            && row.state == State::Up
            && row.pid.is_some()
            && row.held.is_none()
            && (on.is_empty() || on.iter().any(|above| is_within(&row.path, above)))
    };
    let target = |row: &ChildState| {
        let above = || rows.iter().find(|other| Some(other.path.as_str()) == parent(&row.path));
        let owner = if row.limit.is_some() { row } else { above()? };
        let limit = owner.limit?;
        let path = row.path.clone();
        let budget_owner = owner.path.clone();
        Some(schedule::Target {
            path,
            budget_owner,
            intensity: limit.intensity,
            period: limit.period,
        })
    };
    let mut targets: Vec<_> = rows.iter().filter(wanted).filter_map(target).collect();
    targets.stable_sort_by(|one, other| one.path.cmp(&other.path));
    targets
}

/// The state of one chaos test.
struct ChaosRun<'a> {
    client: &'a Client,
    endpoint: &'a Endpoint,
    tree: String,
    printer: ChaosPrinter,
    checker: InvariantChecker,
    /// The start of the run, in milliseconds on the monotonic clock.
    started_at: u64,
    rows: Vec<ChildState>,
    /// The paths that were up at the start, and must be up again after each fault.
    expected_up: Vec<String>,
    active_faults: Vec<ActiveFault>,
    /// Maps the number and branch of each fault in a service to the time it recovered, or `None`
    /// until then.
    affected: BTreeMap<(u64, String), Option<u64>>,
    /// The time since when the daemon has been unreachable.
    unreachable_since: Option<u64>,
    recovery_timeout: u64,
}

/// A fault that was injected and has not recovered yet.
struct ActiveFault {
    planned: PlannedFault,
    done: Done,
    branch: String,
    /// The time of the injection, in milliseconds on the monotonic clock.
    at: u64,
    /// The generation of every service of the tree before the fault.
    generations_before: BTreeMap<String, u64>,
}

impl ChaosRun<'_> {
    fn run_schedule(&mut self, planned: &[PlannedFault], time: Duration) -> Result<Code, Failure> {
        let end = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut next = planned.iter().peekable();
        loop {
            let answered = self.poll()?;
            let passed = clock::now().0 - self.started_at;
            while let Some(due) = next.next_if(|planned| answered && planned.at <= passed) {
                self.inject(due)?;
            }

            let is_over = next.peek().is_none()
                && self.active_faults.is_empty()
                && passed >= end
                && self.unreachable_since.is_none();
            let is_daemon_gone = |since| clock::now().0 - since > MAX_DAEMON_ABSENCE;
            if is_over || self.unreachable_since.is_some_and(is_daemon_gone) {
                break;
            }
            Client::pause(POLL_INTERVAL);
        }
        self.final_check()?;

        // Derive the start time from the current wall clock, as the daemon does, because the clock
        // may have been set during the run.
        let begin = clock::wall().saturating_sub(clock::now().0 - self.started_at);
        let request = requests::Availability { path: self.tree.clone(), since: Some(begin) };
        let found = self.client.call_or_warn(self.endpoint, request, "the availability");
        self.printer.print_summary(&self.checker.violations, found)?;
        Ok(if self.checker.violations.is_empty() { Code::Done } else { Code::Failed })
    }

    /// Fetches the current state, checks the invariants and resolves faults that are over. Returns
    /// whether the daemon responded.
    fn poll(&mut self) -> Result<bool, Failure> {
        match self.fetch_state() {
            Ok((rows, processes)) => {
                self.unreachable_since = None;
                self.rows = rows;
                self.checker.check_state(&self.rows, processes.as_deref(), clock::now().0);
                self.resolve_faults()?;
                Ok(true)
            }
            // The daemon is restarting.
            Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => {
                let since = *self.unreachable_since.get_or_insert(clock::now().0);
                if clock::now().0 - since > MAX_DAEMON_ABSENCE {
                    self.checker.record_violation(format!(
                        "the daemon did not restart: {}",
                        problem.message
                    ));
                }
                Ok(false)
            }
            Err(problem) => Err(problem),
        }
    }

    fn fetch_state(&mut self) -> Result<(Vec<ChildState>, Option<Vec<Members>>), Failure> {
        let processes = self.client.call(self.endpoint, requests::Processes)?;
        let rows = self.client.call(self.endpoint, requests::Status::rows(&self.tree))?;
        let mut facts = self.client.call(
            self.endpoint,
            requests::Events { n: Some(EVENTS_PER_POLL), ..requests::Events::of(&self.tree) },
        )?;
        if facts.len() == EVENTS_PER_POLL && self.checker.is_new(&facts[0]) {
            facts = self.client.call(self.endpoint, requests::Events::of(&self.tree))?;
        }
        for fact in &facts {
            self.checker.check_event(fact);
        }
        Ok((rows, processes))
    }

    fn row(&self, path: &str) -> Option<&ChildState> {
        self.rows.iter().find(|row| row.path == path)
    }

    /// Asks the daemon what a crash of the fault's service would do. If the daemon cannot play the
    /// crash to its end, the effect of a restart stands in for it.
    fn forecast(&self, planned: &PlannedFault) -> Result<Option<CrashImpact>, Failure> {
        if planned.kind == Kind::Daemon {
            return Ok(None);
        }

        let request = requests::Impact::of(&planned.path);
        let impact = self.client.call_if_supported(self.endpoint, request)?;
        Ok(impact.map(|Impact { crash, restart, .. }| {
            crash.unwrap_or(CrashImpact { restarts: restart.restarts, stops: restart.stops })
        }))
    }

    /// Accepts what the tree's own rules do after a crash of `path`, such as leaving a temporary
    /// sibling down.
    fn expect(&mut self, path: &str, forecast: &CrashImpact) {
        for service in &forecast.stops {
            self.expected_up.retain(|other| {
                !is_within(service, other) || other != service && is_within(path, other)
            });
        }
        for service in &forecast.restarts {
            self.checker.allow_start(service);
        }
    }

    fn inject(&mut self, planned: &PlannedFault) -> Result<(), Failure> {
        // Without its forecast, a fault could stop a service for good, or the restarts that it
        // causes would count as violations.
        let (forecast, lost) = match self.forecast(planned) {
            Ok(forecast) => (forecast, None),
            Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => {
                (None, Some(problem.message))
            }
            Err(problem) => return Err(problem),
        };
        let branch = branch(&planned.path, forecast.as_ref()).to_owned();
        if let Some(why) = self.skip_reason(planned, &branch, forecast.as_ref()).or(lost) {
            self.printer.fault_skipped(clock::now().0 - self.started_at, planned, &why);
            return Ok(());
        }

        let PlannedFault { n, path, kind, time, pick, .. } = planned;
        let request = requests::InjectFault {
            path: path.clone(),
            fault: Some(*kind),
            time: Some(*time),
            pick: Some(*pick),
            seed: Some(self.printer.seed()),
            n: Some(*n),
        };

        let at = clock::now().0;
        match self.client.call(self.endpoint, request) {
            Ok(done) => {
                self.printer.fault_injected(at - self.started_at, planned, &done);
                let services = self.rows.iter().filter(|row| row.kind == view::Kind::Service);
                let generations_before =
                    services.map(|row| (row.path.clone(), row.generation)).collect_map();
                if let Some(forecast) = &forecast {
                    self.expect(&planned.path, forecast);
                }
                if planned.kind != Kind::Daemon {
                    self.affected.insert((*n, branch.clone()), None);
                }
                self.active_faults.push(ActiveFault {
                    planned: planned.clone(),
                    done,
                    branch,
                    at,
                    generations_before,
                });
                Ok(())
            }
            // The service or the daemon has gone down since the last poll.
            Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => {
                self.printer.fault_skipped(at - self.started_at, planned, &problem.message);
                Ok(())
            }
            Err(problem) => Err(problem),
        }
    }

    /// Returns why the fault cannot be injected now, or `None` if it can.
    fn skip_reason(
        &self,
        planned: &PlannedFault,
        branch: &str,
        forecast: Option<&CrashImpact>,
    ) -> Option<String> {
        if planned.kind == Kind::Daemon {
            let dying = self.active_faults.iter().any(|active| active.planned.kind == Kind::Daemon);
            return dying.then(|| "the daemon has only just restarted".to_owned());
        }
        let touches = |other: &str| is_within(other, branch) || is_within(branch, other);
        if let Some(active) = self.active_faults.iter().find(|active| touches(&active.branch)) {
            return Some(if active.planned.kind != Kind::Daemon {
                format!("still recovering from fault {}", active.planned.n)
            } else {
                "the daemon has only just restarted".to_owned()
            });
        }
        if let Some(path) = self.not_up_in(branch).first() {
            return Some(format!("{path} is not up"));
        }
        let Some(own) = self.row(&planned.path).filter(|row| row.state == State::Up) else {
            return Some(format!("{} is not up", planned.path));
        };

        let above = parent(&planned.path).and_then(|above| self.row(above)?.limit);
        let limit = own.limit.or(above)?;
        let left = limit.intensity.saturating_sub(limit.used) as usize;
        let cost = schedule::restart_cost(planned.kind);
        if cost > left {
            return Some("a restart would exceed its restart limit".to_owned());
        }

        let is_final = cost > 0 && forecast.is_some_and(|it| it.stops.contains(&planned.path));
        if is_final {
            return Some("it would not be restarted".to_owned());
        }
        None
    }

    /// Removes the active faults that have recovered or timed out. A timeout is a violation.
    fn resolve_faults(&mut self) -> Result<(), Failure> {
        let mut open = Vec::new();
        for active in std::mem::take(&mut self.active_faults) {
            let age = clock::now().0 - active.at;
            if self.has_recovered(&active, age) {
                self.verify_recovery(&active, age)?;
            } else if age > self.recovery_timeout + active.planned.time {
                let missing: Vec<&str> = self.not_up_in(&active.branch);
                let what = match missing.as_slice() {
                    [] => format!("{} was not restarted", active.planned.path),
                    some => format!("{} did not come up again", some.join(", ")),
                };
                let what = format!(
                    "fault {}, {} to {}: {what}",
                    active.planned.n,
                    active.planned.kind.name(),
                    active.planned.path
                );
                self.checker.record_violation(what);
            } else {
                open.push(active);
            }
        }
        self.active_faults = open;
        Ok(())
    }

    fn not_up_in(&self, branch: &str) -> Vec<&str> {
        let wanted = self.expected_up.iter().filter(|path| is_within(path, branch));
        wanted
            .filter(|path| !self.row(path).is_some_and(ChildState::is_as_planned))
            .map(String::as_str)
            .collect()
    }

    fn has_recovered(&self, active: &ActiveFault, age: u64) -> bool {
        let restarted = || {
            self.row(&active.planned.path)
                .is_some_and(|row| row.generation > active.done.generation)
        };
        let had_its_time = match active.planned.kind {
            Kind::Kill | Kind::KillAll | Kind::SlowStart | Kind::ExecFailure => restarted(),
            // A service need not exit when one of its processes is killed.
            Kind::KillOne => restarted() || age > 1000,
            Kind::Hang | Kind::Flood => age > active.planned.time + 500,
            // The daemon dies within 50 ms of its response, so by now the daemon that responds is a
            // new one.
            Kind::Daemon => age > 400,
        };
        had_its_time && self.not_up_in(&active.branch).is_empty()
    }

    /// Checks that `why` explains every restart in the fault's branch, and reports the recovery.
    fn verify_recovery(&mut self, active: &ActiveFault, age: u64) -> Result<(), Failure> {
        let changed: Vec<(String, u64)> = self
            .rows
            .iter()
            .filter(|row| is_within(&row.path, &active.branch))
            .filter(|row| {
                active
                    .generations_before
                    .get(&row.path)
                    .is_some_and(|before| row.generation > *before)
            })
            .map(|row| (row.path.clone(), active.generations_before[&row.path]))
            .collect();
        let n = active.planned.n;
        let kind = active.planned.kind;

        if kind == Kind::Daemon {
            let affected = |path: &str| {
                let meanwhile = |until: &Option<u64>| until.is_none_or(|until| until >= active.at);
                self.affected
                    .iter()
                    .any(|((_, branch), until)| meanwhile(until) && is_within(path, branch))
            };
            let lost: Vec<String> = changed
                .iter()
                .filter(|(path, _)| !affected(path))
                .map(|(path, _)| path.clone())
                .collect();
            for path in lost {
                if self.why(&path)?.is_some_and(|why| !began_with_an_exit(&why)) {
                    self.checker.record_violation(format!(
                        "{path} did not survive the daemon restart (fault {n})"
                    ));
                }
            }
        } else {
            // The branch may have been restarting up to this moment.
            if let Some(affected) = self.affected.get_mut(&(n, active.branch.clone())) {
                *affected = Some(clock::now().0);
            }
            for (path, before) in &changed {
                let Some(why) = self.why(path)? else { continue };
                if !explains(&why, path, *before) {
                    let what = format!("fault {n}, {} to {}", kind.name(), active.planned.path);
                    self.checker.record_violation(format!(
                        "{what}: `woodward why {path}` does not explain the restart; it reports: {}",
                        why.answer
                    ));
                }
            }
        }

        self.printer.fault_recovered(
            clock::now().0 - self.started_at,
            &active.planned,
            age,
            changed.len(),
        );
        Ok(())
    }

    /// Asks the daemon why `path` last changed. Returns `None` if the daemon has just died; the
    /// final check then queries the next one.
    fn why(&self, path: &str) -> Result<Option<Why>, Failure> {
        match self.client.call(self.endpoint, requests::Why::of(path)) {
            Ok(why) => Ok(Some(why)),
            Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => Ok(None),
            Err(problem) => Err(problem),
        }
    }

    /// Polls a few more times after the last fault, to check that no processes are left over and
    /// everything is up.
    fn final_check(&mut self) -> Result<(), Failure> {
        for _ in 0..8 {
            Client::pause(POLL_INTERVAL);
            self.poll()?;
        }
        let missing = self.not_up_in(&self.tree).join(", ");
        if !missing.is_empty() {
            self.checker
                .record_violation(format!("still not up at the end of the test: {missing}"));
        }
        Ok(())
    }
}

/// Returns the root's child that contains `path`, if a crash affects nothing outside it, and
/// otherwise the root.
fn branch<'p>(path: &'p str, forecast: Option<&CrashImpact>) -> &'p str {
    let root = ChildPath::new(path).tree();
    let top =
        ChildPath::new(path).with_ancestors().find(|it| parent(it) == Some(root)).unwrap_or(root);

    match forecast {
        Some(it) if it.restarts.iter().chain(&it.stops).all(|other| is_within(other, top)) => top,
        _ => root,
    }
}

/// Returns whether a service in the incident exited on its own with an exit code. The death of a
/// daemon never causes that.
fn began_with_an_exit(why: &Why) -> bool {
    let mut exits = why.facts.iter().filter_map(|step| step.fact.exit());
    exits.any(|end| !end.asked && matches!(end.exit, Some(woodward_engine::Exit::Code(_))))
}

/// Returns whether `why` accounts for the end of generation `before` of `path`, either by its own
/// exit or by that of another child.
fn explains(why: &Why, path: &str, before: u64) -> bool {
    use EventKind::{Asked, Ended, Killed, Sick, StartFailed};

    why.facts.iter().map(|step| &step.fact).any(|fact| {
        matches!(fact.event_kind(), Ended | StartFailed | Sick | Asked | Killed)
            && (fact.path != path || fact.generation >= before)
    })
}

#[cfg(test)]
mod tests {
    use woodward_host::record::analysis::why::Step;
    use woodward_host::record::events::fact::FactLine;

    use super::*;

    #[test]
    fn a_voluntary_exit_is_not_blamed_on_the_daemon() {
        let ended = |fields: serde_json::Value| {
            let mut fact = FactLine::note(1, 1, "t/a", 2, "ended", "ended".to_owned());
            fact.fields = fields.as_object().expect("an object").clone();
            let step = Step { after: 0, who: "t/a".to_owned(), text: String::new(), fact };
            Why { facts: vec![step], ..Why::default() }
        };
        assert!(began_with_an_exit(&ended(serde_json::json!({ "asked": false, "exit_code": 1 }))));
        assert!(!began_with_an_exit(&ended(
            serde_json::json!({ "asked": false, "exit": "SIGKILL" })
        )));
        assert!(!began_with_an_exit(&ended(serde_json::json!({ "asked": true, "exit_code": 0 }))));
    }

    #[test]
    fn targets_are_running_services_with_their_restart_budgets() {
        let limit = |intensity| Some(view::Limit::new(0, intensity, 60, None));
        let row = |path: &str, intensity: Option<u32>, state| ChildState {
            state,
            pid: Some(7),
            limit: intensity.and_then(limit),
            ..ChildState::blank(path)
        };
        let mut rows = vec![
            ChildState { kind: view::Kind::Supervisor, ..row("t", Some(5), State::Up) },
            row("t/b", None, State::Up),
            row("t/a", Some(2), State::Up),
            row("t/down", None, State::Parked),
        ];
        rows.push(ChildState { kind: view::Kind::Oneshot, ..row("t/o", None, State::Done) });
        let found: Vec<_> = eligible_targets(&rows, &[])
            .into_iter()
            .map(|t| (t.path, t.budget_owner, t.intensity))
            .collect();
        let expected = [("t/a", "t/a", 2), ("t/b", "t", 5)];
        assert_eq!(
            found,
            expected.map(|(path, account, n)| (path.to_owned(), account.to_owned(), n))
        );
        assert_eq!(eligible_targets(&rows, &["t/b".to_owned()]).len(), 1);
    }
}
