//! Follows a command from its request to its verdict, and streams its events to the client.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use woodward_engine::Reply;
use woodward_engine::effect::ErrorKind;
use woodward_host::os::clock;
use woodward_host::os::process::started_containers::{StartedContainer, stop_hint};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{End, EventData, Marks};
use woodward_host::record::failed_stops::FailedStops;
use woodward_host::record::format::is_within;
use woodward_host::record::work::is_about_cut_work;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::embedding::dynamic::AddedChild;
use woodward_runtime::verdict::{
    Announcer, EndedEarly, Judge, Phase, TakenPort, Target, Unmet, Verdict, is_below_any,
};

use super::{CommandError, CommandTask, disks, refusal};
use crate::control::api::{Command, Step};
use woodward_engine::Exit;

/// How long a `no_wait` request waits for a refusal, which normally comes at once. After this time
/// the request counts as accepted.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reload waits for the output of the service, which is where it reports a broken
/// configuration.
const RELOAD_TIME: Duration = Duration::from_millis(300);
/// The number of output lines reported with a failed start.
const LAST_LINES: usize = 5;

/// The task that carries a command out.
type Request = JoinHandle<Result<Reply, CommandError>>;

/// How a command has ended.
enum Ending {
    /// It has succeeded or, if the client does not wait, was accepted.
    Done,
    /// The client has disconnected.
    Abandoned,
    /// The processes have stopped, but a disk has not been released or a container may be running.
    Incomplete(Box<Failure>),
    NotCarriedOut(CommandError),
    Refused(ErrorKind),
    Unmet(Box<Unmet>),
    EndedEarly(Box<EndedEarly>),
    /// The service has reported that another process has its port.
    PortTaken(String),
}

/// The events that are forwarded to the client of a command.
#[derive(Default)]
pub(super) struct Concern {
    /// The paths at and below which all events are forwarded.
    pub paths: HashSet<String>,
    /// The other paths that the command stops, of which only the loss of work is forwarded.
    pub stopped: HashSet<String>,
    /// The ID of the command's own wait, whose events may be about other services.
    pub wait_id: Option<String>,
}

impl Concern {
    fn select(&self, fact: &FactLine) -> Option<Step> {
        if self.wait_id.is_some() && fact.marks().wait == self.wait_id.as_deref() {
            return Some(Step::Fact(
                fact.clone().with_part(Marks { own: true, ..Marks::default() }),
            ));
        }

        let is_loss = is_about_cut_work(fact) && is_below_any(&fact.path, &self.stopped);
        (is_loss || is_below_any(&fact.path, &self.paths)).then(|| Step::Fact(fact.clone()))
    }
}

/// One command that is under way.
pub(super) struct Follower<'a> {
    pub task: &'a CommandTask,
    pub verb: Command,
    pub facts: Receiver<Arc<FactLine>>,
    pub concerned: Concern,
    pub starts_instance: bool,
    pub seen: SeenEvents,
}

impl Follower<'_> {
    /// Returns the outcome as soon as the work has begun. With `stores`, a saved stop must have
    /// changed too.
    pub(super) async fn until_accepted(
        mut self,
        mut request: Request,
        stores: bool,
    ) -> Option<Step> {
        let under_way = sleep(REFUSAL_TIMEOUT);
        tokio::pin!(under_way);

        let ending = loop {
            tokio::select! {
                biased;
                step = next_event(&mut self.facts, &self.concerned) => match step {
                    Step::Fact(fact) if fact.leaves_saved_stop() => {
                        self.forward(Step::Fact(fact)).await;
                        break Ending::Done;
                    }
                    // A refused request produces no event, so any event means that it was accepted.
                    Step::Fact(fact) if !stores && !fact.has_kind(EventKind::EventsSkipped) || fact.has_kind(EventKind::Saved) => break Ending::Done,
                    step => self.forward(step).await,
                },
                reply = &mut request => break self.ending_of(reply.unwrap_or(Err(CommandError::Lost))),
                () = &mut under_way, if !stores => break Ending::Done,
            }
        };
        self.outcome(ending).await
    }

    /// Returns the outcome of a command whose reply is its result.
    pub(super) async fn until_reply(mut self, mut request: Request) -> Option<Step> {
        let began = clock::wall();
        let ending = loop {
            tokio::select! {
                biased;
                step = next_event(&mut self.facts, &self.concerned) => self.forward(step).await,
                reply = &mut request => break self.ending_of(reply.unwrap_or(Err(CommandError::Lost))),
            }
        };
        self.forward_queued().await;

        let task = self.task;
        let is_reload = self.verb == Command::Reload;
        if is_reload && matches!(ending, Ending::Done) {
            sleep(RELOAD_TIME).await;
        }
        let mut outcome = self.outcome(ending).await;
        if is_reload && let Some(Step::Outcome { lines, .. }) = &mut outcome {
            *lines = task.daemon.lines_since(&task.path, began, LAST_LINES).await;
        }
        outcome
    }

    /// Returns the outcome once `judge` has reached its verdict on the children at and below `top`.
    pub(super) async fn until_verdict(
        mut self,
        request: Request,
        mut judge: Judge,
        top: &str,
    ) -> Option<Step> {
        let mut ending = self.follow_judge(request, &mut judge, top).await;
        self.forward_queued().await;

        if self.verb == Command::Stop
            && matches!(ending, Ending::Done)
            && let Some(problem) = self.surviving_containers().await.or_else(|| self.kept_disk())
        {
            ending = Ending::Incomplete(Box::new(problem));
        }
        self.outcome(ending).await
    }

    /// Returns the error of a stop that has not released a disk.
    fn kept_disk(&self) -> Option<Failure> {
        let CommandTask { daemon, path, .. } = self.task;
        let plan = daemon.plan_of(path)?;
        disks::not_released(&plan, path, self.seen.failed_unmount.clone())
    }

    /// Returns the error of a stop after which Docker containers may still be running.
    async fn surviving_containers(&self) -> Option<Failure> {
        let CommandTask { daemon, path, .. } = self.task;
        let mut containers = daemon.record().started_containers().all();
        containers.retain(|container| is_within(&container.path, path));
        if containers.is_empty() {
            return None;
        }

        // Another command may have started a service again.
        let rows = daemon.states_around(path);
        containers.retain(|container| {
            !rows.iter().any(|row| row.path == container.path && row.pid.is_some())
        });
        let containers = daemon.surviving_containers(containers).await;
        if containers.is_empty() {
            return None;
        }

        let clauses: Vec<String> = containers.iter().map(StartedContainer::describe).collect();
        let hint = stop_hint(containers.iter().map(|container| container.name.as_str()));
        Some(refusal::cannot(Command::Stop, path, &clauses.join("; ")).hint(hint))
    }

    /// Like [`Follower::until_verdict`], for a new instance, whose record disappears when it ends.
    pub(super) async fn until_instance_is_up(
        mut self,
        request: Request,
        mut judge: Judge,
        instance: &AddedChild,
    ) -> Option<Step> {
        let CommandTask { daemon, path, .. } = self.task;
        let mut ending = self.follow_judge(request, &mut judge, path).await;

        if matches!(ending, Ending::Done | Ending::Unmet(_))
            && let Some(run) = daemon.final_run(instance, path).await
        {
            ending = match judge.goal.judge_end(path, run) {
                Ok(_) => Ending::Done,
                Err(early) => Ending::EndedEarly(early),
            };
        }

        self.forward_queued().await;
        self.outcome(ending).await
    }

    async fn follow_judge(&mut self, mut request: Request, judge: &mut Judge, top: &str) -> Ending {
        let CommandTask { daemon, path, sender, .. } = self.task;
        let mut announcer = Announcer::start();
        let checks_ports = judge.goal.target == Target::Up;
        let ports = if checks_ports { daemon.begin_port_check(path) } else { None };

        'judging: loop {
            let (awaited, mut wake) = match daemon.assess(judge, top).await {
                (Verdict::Met, _) if !checks_ports => break Ending::Done,
                (Verdict::Met, _) => {
                    let doubts = match daemon.finish_port_check(ports, &judge.goal, path).await {
                        Ok(doubts) => doubts,
                        Err((_, why)) => break Ending::PortTaken(why),
                    };
                    for port in doubts {
                        self.task.send(&Step::Fact(port.notice())).await;
                    }
                    break Ending::Done;
                }
                (Verdict::Failed(unmet), _) => break Ending::Unmet(unmet),
                (Verdict::Pending { awaited, .. }, wake) => (awaited, wake),
            };
            if let Some(event) = announcer.event(path, &awaited, &mut wake) {
                self.task.send(&Step::Fact(event)).await;
            }

            let woken = daemon.sleep(wake);
            tokio::pin!(woken);
            let reply = loop {
                tokio::select! {
                    biased;
                    reply = &mut request, if judge.phase == Phase::Requested => break reply,
                    step = next_event(&mut self.facts, &self.concerned) => self.forward(step).await,
                    () = sender.closed() => break 'judging Ending::Abandoned,
                    () = &mut woken => continue 'judging,
                }
            };

            match self.ending_of(reply.unwrap_or(Err(CommandError::Lost))) {
                Ending::Done if judge.goal.target == Target::Up => judge.started(path),
                Ending::Done => judge.phase = Phase::CarriedOut,
                ending => break ending,
            }
        }
    }

    fn ending_of(&self, reply: Result<Reply, CommandError>) -> Ending {
        match reply {
            // The supervisor is itself stopping, and takes the child down with it.
            Ok(Reply::Error(ErrorKind::Noproc)) if self.verb == Command::Stop => Ending::Done,
            Ok(Reply::Error(kind)) => Ending::Refused(kind),
            Ok(_) => Ending::Done,
            Err(error) => Ending::NotCarriedOut(error),
        }
    }

    async fn outcome(self, ending: Ending) -> Option<Step> {
        let Follower { task, verb, seen, .. } = self;
        let about = match &seen.instance {
            Some(instance) if self.starts_instance => instance.as_str(),
            _ => task.path.as_str(),
        };
        let mut failed = seen.failed;
        let failure = seen
            .failure
            .map(|(path, why)| if path == about { why } else { format!("{path}: {why}") });

        let problem: Option<Failure> = match ending {
            Ending::Abandoned => return None,
            Ending::Done if verb == Command::Release => {
                refusal::of_release(about, &task.daemon.states_around(about))
            }
            Ending::Done if verb == Command::Stop => {
                let failure = seen.failed_stops.describe();
                failure.map(|(text, hint)| Failure::new(Code::Failed, text).hint(hint))
            }
            Ending::Done => None,
            Ending::Incomplete(problem) => Some(*problem),
            Ending::NotCarriedOut(error) => Some(error.into_problem(verb, about, &task.path)),
            Ending::Refused(ErrorKind::StartFailed) if seen.has_failed_job && failure.is_none() => {
                Some(refusal::of_failed_run(about, &task.daemon.states_around(about)))
            }
            Ending::Refused(kind) => Some(refusal::of_engine(
                verb,
                about,
                kind,
                failure.as_deref(),
                &task.daemon.states_around(""),
            )),
            Ending::EndedEarly(early) => {
                failed = Some((about.to_owned(), early.run.generation));
                Some(
                    refusal::cannot(verb, about, &early.to_string())
                        .hint(format!("woodward why {about}")),
                )
            }
            Ending::PortTaken(why) => {
                Some(refusal::cannot(verb, about, &why).hint(TakenPort::HINT))
            }
            Ending::Unmet(unmet) => {
                if seen.exited.contains(&unmet.generation()) {
                    failed = Some((unmet.cause.path.clone(), unmet.generation()));
                }
                Some(refusal::cannot(verb, about, &unmet.describe(about)).hint(unmet.hint()))
            }
        };

        let lines = match failed {
            Some((path, generation)) if problem.is_some() => {
                task.daemon.last_lines(&path, generation, LAST_LINES).await
            }
            None if verb == Command::Stop => seen.failed_stops.last_lines(),
            _ => Vec::new(),
        };
        Some(task.outcome(about, problem, lines))
    }

    async fn forward_queued(&mut self) {
        self.task.daemon.caught_up().await;

        // Only the events that are queued now are forwarded, so that a busy tree cannot delay the
        // outcome.
        for _ in 0..self.facts.len() {
            match self.facts.try_recv() {
                Ok(fact) => {
                    if let Some(step) = self.concerned.select(&fact) {
                        self.forward(step).await;
                    }
                }
                Err(TryRecvError::Lagged(count)) => self.forward(Step::skipped(count)).await,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }

    async fn forward(&mut self, step: Step) {
        if let Step::Fact(fact) = &step {
            self.seen.record(fact);
        }
        self.task.send(&step).await;
    }
}

/// Waits for the next event that concerns the command.
async fn next_event(facts: &mut Receiver<Arc<FactLine>>, concerned: &Concern) -> Step {
    loop {
        match facts.recv().await {
            Ok(fact) => {
                if let Some(step) = concerned.select(&fact) {
                    return step;
                }
            }
            Err(RecvError::Lagged(count)) => return Step::skipped(count),
            Err(RecvError::Closed) => return std::future::pending().await,
        }
    }
}

/// The details that the events of a command add to its outcome.
#[derive(Default)]
pub(super) struct SeenEvents {
    /// The path of the first instance of a template that was started.
    instance: Option<String>,
    /// The path and generation of the last service that failed to start.
    failed: Option<(String, u64)>,
    /// The generations of the processes that have exited.
    exited: HashSet<u64>,
    /// The path of the last failed start, and its reason.
    failure: Option<(String, String)>,
    /// Whether the run of a job has failed.
    has_failed_job: bool,
    /// The message of the first unmount that has failed.
    failed_unmount: Option<String>,
    failed_stops: FailedStops,
}

impl SeenEvents {
    fn record(&mut self, fact: &FactLine) {
        self.failed_stops.note(fact);
        if fact.marks().unmount {
            self.failed_unmount.get_or_insert_with(|| fact.text.clone());
        }

        match fact.event() {
            EventData::Starting { .. } if self.instance.is_none() && fact.path.contains('#') => {
                self.instance = Some(fact.path.clone());
            }
            // A service that exits right after it was ready is parked without a `start_failed`
            // event.
            EventData::Parked { .. } if self.exited.contains(&fact.generation) => {
                self.failed = Some((fact.path.clone(), fact.generation));
            }
            EventData::Ended { end: End { exit: Some(Exit::Code(_) | Exit::Signal(_)), .. } } => {
                self.exited.insert(fact.generation);
            }
            EventData::JobFailed { .. } => {
                self.failed =
                    self.exited.iter().max().map(|generation| (fact.path.clone(), *generation));
                self.has_failed_job = true;
            }
            EventData::StartFailed { .. } => {
                self.failed = Some((fact.path.clone(), fact.generation));
                self.failure = Some((fact.path.clone(), fact.outcome().to_owned()));
            }
            _ => {}
        }
    }
}
