//! The witness's rule for excuses, on the pure machines with a virtual clock: a wanted service that
//! does no work is a problem within its bound, unless an excuse names it, and no excuse outlasts
//! its end. Its converse is that no recovery is announced for a service that does no work.
//!
//! A seed combines stops, restarts, holds and silences with hangs. The health watches, the rules
//! for problems and the monitor see only check results and records. The judge knows what each
//! service really does.

use std::borrow::Cow;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::cgroups::pressure::{Pressure, Source};
use woodward_host::record::analysis::condition::{Condition, Conditions};
use woodward_host::record::analysis::problems::{Severity, Silence};
use woodward_host::record::state::{Cause, ChildState, Hold, Local, Moment, Proof, Wanted};
use woodward_host::record::view::{self, HealthRecord, Kind};
use woodward_model::plan::{Check, Health, Probe};
use woodward_runtime::probes::health::outage::DependencyOutage;
use woodward_runtime::probes::health::watch::{StepContext, Watch, WatchAction};

use super::Random;
use crate::alert::monitor::finding::{Finding, Survey};
use crate::alert::monitor::ledger::AlertLedger;
use crate::alert::monitor::state::MonitorState;
use crate::alert::monitor::tracker::Phase;

const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const NIGHT: u64 = 8 * 60 * MINUTE;
const CHECK_EVERY: u64 = 5 * SECOND;
/// The first check of a run comes long after a problem could otherwise be resolved.
const START_AFTER: u64 = 30 * SECOND;
const BUSY_BOUND: u64 = 2 * MINUTE;
/// The times after which a service without work and excuse must have been announced, and be
/// critical.
const ANNOUNCED_WITHIN: u64 = BUSY_BOUND + 3 * MINUTE;
const CRITICAL_WITHIN: u64 = BUSY_BOUND + 6 * MINUTE;

const LAMP: &str = "t/lamp";

/// How woodward can find out that a service hangs. No service is restarted for that.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sign {
    FailedCheck,
    CheckCannotRun,
    StaysBusy,
}

/// A service that is declared to depend on the lamp.
struct Service {
    path: &'static str,
    sign: Sign,
    needs_lamp: bool,
    watch: Watch,
    record: HealthRecord,
    started: u64,

    hangs_since: Option<u64>,
    is_held: bool,
    silenced_until: u64,
    /// Whether its silence was set for an open problem.
    is_acknowledged: bool,
    /// The last time at which it had work or an excuse.
    last_fine: u64,
    /// Whether it has hung since it last worked.
    has_hung: bool,
    /// Whether it has worked, or has been held, since its problem was last active.
    may_have_recovered: bool,
}

fn watch(now: u64) -> Watch {
    let health = Health {
        check: Check::Probe(Probe::Tcp("h:1".to_owned())),
        every: Duration::from_millis(CHECK_EVERY),
        timeout: Duration::from_secs(1),
        misses: 3,
        start_after: Duration::from_millis(START_AFTER),
    };
    Watch::new(&health, 0, Time(now))
}

impl Service {
    fn new(path: &'static str, sign: Sign, needs_lamp: bool) -> Service {
        Service {
            path,
            sign,
            needs_lamp,
            watch: watch(0),
            started: 0,
            may_have_recovered: false,
            record: HealthRecord::default(),
            hangs_since: None,
            is_held: false,
            silenced_until: 0,
            is_acknowledged: false,
            last_fine: 0,
            has_hung: false,
        }
    }

    /// Restarts the service, which repairs nothing. Its time without work starts over.
    fn restart(&mut self, now: u64) {
        (self.watch, self.record) = (watch(now), HealthRecord::default());
        (self.started, self.last_fine) = (now, now);
    }

    /// Runs the check if it is due, and records its result as the dispatcher does.
    fn check(&mut self, now: u64, lamp_stopped: Option<u64>) {
        if self.sign == Sign::StaysBusy || self.watch.next_due() > Time(now) {
            return;
        }
        let context = StepContext {
            now: Time(now),
            dependency_down: lamp_stopped.map(|at| DependencyOutage {
                since: Time(at),
                blocks_start: false,
                is_unhealthy: false,
            }),
            dependency_failing: false,
            late: false,
            pressure: &|| Pressure::Stall { source: Source::Group, cpu: 0.0, io: 0.0, memory: 0.0 },
        };

        let mut actions = self.watch.handle_due(&context);
        let Some(WatchAction::StartCheck(n)) = actions.pop() else { panic!("a check is due") };
        let works = self.hangs_since.is_none() && !(self.needs_lamp && lamp_stopped.is_some());
        if self.sign == Sign::CheckCannotRun && !works {
            self.watch.check_not_run(n, Time(now));
            self.record.count_not_run("no processes");
        } else {
            actions.extend(self.watch.handle_result(
                n,
                works.then_some(()).ok_or_else(Default::default),
                &context,
            ));
        }

        for action in actions {
            match action {
                WatchAction::Passed => self.record.count_check(true),
                WatchAction::Missed(_) => self.record.count_check(false),
                WatchAction::Excused(_) => {
                    self.record.count_excused();
                    self.record.excuse_misses();
                }
                WatchAction::Uncounted(_) => self.record.count_excused(),
                WatchAction::Suspended => {
                    self.record.change(|it| it.waits_for = Some(LAMP.to_owned()))
                }
                WatchAction::Resumed => self.record.change(|it| it.waits_for = None),
                _ => {}
            }
        }
        if self.is_held && self.record.failing() > 0 {
            self.watch.forget_episode();
        }
        self.record.set_unhealthy_since(self.watch.unhealthy_since());
    }

    fn row(&self) -> ChildState {
        let mut child = running(self.path, Kind::Service);
        child.local_mut().entered = Time(self.started);
        child.health = Some(self.record.clone());
        child.local_mut().proof =
            Some(Proof { needs_check: self.sign != Sign::StaysBusy, ..Proof::default() });
        child.held = self.is_held.then(|| Hold { by: "ana".to_owned(), text: None, until: None });
        child.local_mut().overdue_from = self
            .hangs_since
            .filter(|_| self.sign == Sign::StaysBusy)
            .map(|at| Time(at + BUSY_BOUND));
        child
    }
}

fn running(path: &str, kind: Kind) -> ChildState {
    let child = ChildState::new(path, kind, view::State::Up);
    ChildState { generation: 1, local: Some(Local::since(Time(0))), ..child }
}

struct World {
    seed: u64,
    now: u64,
    random: Random,
    services: [Service; 5],
    lamp_stopped: Option<u64>,
    state: MonitorState,
    ledger: AlertLedger,
    /// The paths whose last news was that they have a problem.
    announced: Vec<String>,
    /// How often the judge has required an announcement.
    demands: u64,
}

impl World {
    /// Lets an operator or a fault change one thing.
    fn act(&mut self) {
        let now = self.now;
        let service = &mut self.services[self.random.within(0..5) as usize];

        match self.random.within(0..9) {
            8 if service.sign != Sign::StaysBusy && self.lamp_stopped.is_none() => {
                service.restart(now)
            }
            0..=2 => service.hangs_since = service.hangs_since.xor(Some(now)),
            3 => service.is_held = !service.is_held,
            4 => service.is_held = false,
            5 => {
                service.silenced_until = now + self.random.duration();
                let path = service.path.to_owned();
                let silence = Silence {
                    path,
                    since: now,
                    until: service.silenced_until,
                    ..Silence::default()
                };
                self.state.silences.add(now, silence, &self.state.tracker);

                let problem = self.state.tracker.problems.get(service.path);
                service.is_acknowledged = problem.is_some_and(|problem| problem.is_open());
            }
            _ => self.lamp_stopped = self.lamp_stopped.xor(Some(now)),
        }
    }

    fn survey(&self) -> Survey {
        let mut lamp = running(LAMP, Kind::Service);
        if self.lamp_stopped.is_some() {
            lamp.state = view::State::Stopped;
            lamp.wanted = Wanted::Down;
            lamp.set_cause(Some(Cause::Stopped { operator: None, saved: true }));
        }

        let rows = [running("t", Kind::Supervisor), lamp]
            .into_iter()
            .chain(self.services.iter().map(Service::row));
        let now = Moment { monotonic: Time(self.now), wall: self.now };
        let (conditions, faults) = Conditions::with_faults(rows.map(Cow::Owned), now);

        let mut survey =
            Survey { faults: faults.into_iter().map(Finding::from).collect(), ..Survey::default() };
        for service in &self.services {
            let path = service.path;
            survey.unproven.extend((!service.row().works(now)).then(|| path.to_owned()));
            let verdict = conditions.at(path);
            survey
                .conditions
                .insert(path.to_owned(), verdict.map_or(Condition::Healthy, |it| it.condition));
            if let Some(root) =
                verdict.filter(|it| it.is_held(path)).and_then(|it| it.root.as_deref())
            {
                survey.planned_roots.insert(path.to_owned(), root.clone());
            }
        }
        survey
    }

    fn run_woodward(&mut self) {
        let now = self.now;
        self.services.iter_mut().for_each(|service| service.check(now, self.lamp_stopped));

        self.state.silences.expire(now, now);
        let survey = self.survey();
        self.state.observe(now, &survey, false);
        self.state.silences.follow(&self.state.tracker);

        let Some(items) = self.ledger.begin(now, &self.state.tracker, &self.state.silences, false)
        else {
            return;
        };
        for item in items.iter().filter(|item| item.is_news()) {
            // The judge has not seen this moment yet.
            let is_broken =
                |it: &Service| it.hangs_since.is_some() && !it.is_held && !it.may_have_recovered;
            let is_false =
                |it: &Service| it.path == item.key && item.after.is_none() && is_broken(it);
            assert!(
                !self.services.iter().any(is_false),
                "seed {} at {now}: {} does no work",
                self.seed,
                item.key
            );

            self.announced.retain(|path| *path != item.key);
            self.announced.extend(item.after.as_ref().map(|_| item.key.clone()));
        }
        self.ledger.accept(now, items);
    }

    fn judge(&mut self) {
        let World { seed, now, lamp_stopped, .. } = *self;

        for service in &mut self.services {
            let path = service.path;
            let problem = self.state.tracker.problems.get(path).filter(|problem| problem.is_open());
            let is_active = problem.is_some_and(|problem| problem.phase == Phase::Active);

            if service.is_acknowledged && problem.is_none() {
                service.silenced_until = 0;
            }
            let is_silenced = now < service.silenced_until;
            let has_silence = self.state.silences.all().iter().any(|silence| silence.path == path);
            assert_eq!(has_silence, is_silenced, "seed {seed} at {now}: the silence of {path}");

            // A hang that began before the stop had an effect cannot be told from that effect.
            let hang = service.hangs_since;
            let first_check = service.started + START_AFTER;
            let is_ambiguous = |stop: u64| {
                service.needs_lamp
                    || hang.is_some_and(|at| at <= stop.max(first_check) + CHECK_EVERY)
            };
            let is_stop_excuse =
                service.sign == Sign::FailedCheck && lamp_stopped.is_some_and(is_ambiguous);
            if hang.is_none() || service.is_held || is_stop_excuse {
                service.last_fine = now;
            }

            service.may_have_recovered =
                hang.is_none() || service.is_held || service.may_have_recovered && !is_active;

            let lacks_lamp = service.needs_lamp && lamp_stopped.is_some();
            service.has_hung = hang.is_some() || service.has_hung && lacks_lamp;
            let may_be_problem = service.has_hung && !service.is_held;
            assert!(!is_active || may_be_problem, "seed {seed} at {now}: false alarm about {path}");

            let lasted = now - service.last_fine;
            if lasted >= ANNOUNCED_WITHIN {
                assert!(is_active, "seed {seed} at {now}: {path} does no work, and is no problem");
            }
            if lasted >= CRITICAL_WITHIN {
                let severity = problem.map(|problem| problem.label.severity);
                assert_eq!(severity, Some(Severity::Critical), "seed {seed} at {now}: {path}");
            }
            if lasted >= ANNOUNCED_WITHIN && now >= service.silenced_until + ANNOUNCED_WITHIN {
                assert!(
                    self.announced.iter().any(|it| it == path),
                    "seed {seed} at {now}: {path} is not announced"
                );
                self.demands += 1;
            }
        }
    }
}

#[test]
fn a_service_that_does_no_work_is_announced_unless_an_excuse_names_it() {
    for seed in 0..12 {
        let mut world = World {
            seed,
            now: 0,
            random: Random(seed),
            services: [
                Service::new("t/server", Sign::FailedCheck, false),
                Service::new("t/archive", Sign::FailedCheck, false),
                Service::new("t/calibrator", Sign::FailedCheck, true),
                Service::new("t/guider", Sign::CheckCannotRun, false),
                Service::new("t/camera", Sign::StaysBusy, false),
            ],
            lamp_stopped: None,
            state: MonitorState::default(),
            ledger: AlertLedger::default(),
            announced: Vec::new(),
            demands: 0,
        };

        let mut next_action = MINUTE;
        while world.now < NIGHT {
            world.now += CHECK_EVERY;
            if world.now >= next_action {
                world.act();
                next_action = world.now + world.random.duration() / 4;
            }
            world.run_woodward();
            world.judge();
        }
        assert!(world.demands > 0, "seed {seed} has no outage");
    }
}
