//! Handles the commands that act on a child, such as `start` and `stop`. The request goes to the engine, its
//! events are streamed to the client, and the outcome comes last. If the client disconnects, the work
//! continues, unless it is still waiting for a busy service.

mod guarantee;
mod reload;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::sync::mpsc::Sender;
use tokio::task::{JoinError, JoinHandle, spawn};
use woodward_engine::effect::ErrorKind;
use woodward_engine::{Reply, Verb};

use self::guarantee::{Progress, StartGuarantee, is_below_any, nearest_held};
use super::api::DaemonApi;
use super::backend::Backend;
use super::follow;
use super::message::{Problem, Step};
use super::params::Params;
use super::server::{self, ConnectInfo, Path, Peer, Response, ServerState, resolve_one};
use super::siblings;
use super::waiting::RowIndex;
use crate::record::Line;
use crate::record::fact::FactLine;
use crate::record::format::{is_within, parent};
use crate::record::kinds::FactKind;
use crate::runtime::busy::{Interruption, Operation, STOPPING, Update};
use crate::runtime::view::{Row, State};
use crate::runtime::{Closed, InstanceError, ServiceAction, ServiceActionError, Who};
use crate::util::report::{Code, Failure};
use crate::util::values::quantities::{duration, signal};

/// How often the view is checked while a request waits for its outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a start is checked for a dependency that will not come up.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(250);
/// How long a `no_wait` request waits for a refusal, which normally comes at once. After this time the
/// request counts as accepted.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of output lines reported with a failed start.
const LAST_LINES: usize = 5;

/// A command that a client requests.
#[derive(Debug)]
enum ChildCommand {
    Engine(&'static str, Verb),
    /// A stop that survives a reboot and a failover.
    SavedStop,
    Instance(Vec<(String, String)>),
    ServiceAction(&'static str, ServiceAction),
}

impl ChildCommand {
    /// Parses the command name from the URL and its query parameters.
    fn parse<H: DaemonApi>(
        verb: &str,
        params: &mut Params,
        daemon: &Backend<H>,
    ) -> Result<ChildCommand, Problem> {
        Ok(match verb {
            "start" => match params.take_prefixed("arg") {
                args if args.is_empty() => ChildCommand::Engine("start", Verb::Start),
                args => ChildCommand::Instance(args),
            },
            "stop" if params.flag("save")? => ChildCommand::SavedStop,
            "stop" => ChildCommand::Engine("stop", Verb::Stop { with_dependents: false }),
            "restart" => ChildCommand::Engine("restart", Verb::Restart { only: params.flag("only")? }),
            "hold" => {
                let time = params.parsed("for", "a time such as 2h", |text| duration(text).ok())?;
                ChildCommand::Engine("hold", Verb::Hold { until: time.map(|time| daemon.now() + time) })
            }
            "release" => ChildCommand::Engine("release", Verb::Release),
            "signal" => {
                let signal = params.parsed("signal", "a signal such as SIGUSR1", |text| signal(text).ok())?;
                let signal = signal.ok_or_else(|| {
                    Problem::with_code(
                        Code::Usage,
                        "cannot signal: `signal=` is missing in the query".to_owned(),
                    )
                })?;
                ChildCommand::ServiceAction("signal", ServiceAction::Signal(signal))
            }
            "reload" => ChildCommand::ServiceAction("reload", ServiceAction::Reload),
            other => {
                return Err(Problem::with_code(Code::Usage, format!("unknown command \"{other}\""))
                    .hint("start, stop, restart, hold, release, signal, reload"));
            }
        })
    }

    /// Sends the command to the daemon. `stores` is whether it changes a saved stop.
    async fn carry_out(
        self,
        daemon: Backend<impl DaemonApi>,
        path: String,
        who: Who,
        stores: bool,
    ) -> Result<Reply, CommandError> {
        let runtime = || daemon.handle().map_err(|problem| CommandError::Saving(problem.into()));
        match self {
            ChildCommand::SavedStop => {
                runtime()?.stop_and_save(&path, who).await.map_err(CommandError::Saving)
            }
            ChildCommand::Engine(_, Verb::Start) if stores => {
                runtime()?.start_and_unsave(&path, who).await.map_err(CommandError::Saving)
            }
            ChildCommand::Engine(_, verb) => {
                daemon.request(&path, verb, who).await.map_err(CommandError::from)
            }
            ChildCommand::Instance(args) => {
                daemon.start_instance(&path, &args, who).await.map_err(CommandError::Instance)
            }
            ChildCommand::ServiceAction(_, ServiceAction::Reload) => {
                let reloaded = reload::reload(&daemon, &path, &who).await;
                reloaded.map(|()| Reply::Ok).map_err(CommandError::ServiceAction)
            }
            ChildCommand::ServiceAction(_, action) => match daemon.act(&path, action, who).await {
                Ok(()) => Ok(Reply::Ok),
                Err(error) => Err(CommandError::ServiceAction(error)),
            },
        }
    }

    fn name(&self) -> &'static str {
        match self {
            ChildCommand::Engine(verb, _) | ChildCommand::ServiceAction(verb, _) => verb,
            ChildCommand::Instance(_) => "start",
            ChildCommand::SavedStop => "stop",
        }
    }
}

/// `POST /v1/COMMAND?path=&text=&by=&no_wait=&now=&only=&for=&arg.NAME=`.
pub(super) async fn handle_command<H: DaemonApi>(
    server::State(server): server::State<ServerState<H>>,
    Path(verb): Path<String>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let daemon = server.daemon;
    let command = ChildCommand::parse(&verb, &mut params, &daemon)?;
    let asked = params.required("path")?;
    let now = matches!(command.name(), "stop" | "restart") && params.flag("now")?;
    let who = peer.requester(&mut params);
    let wait = !params.flag("no_wait")?;
    params.finish()?;
    let path = resolve_one(&daemon, &asked)?;
    let (sender, response) = follow::json_lines_response();
    spawn(async move {
        let asker = CommandTask { daemon, path, sender };
        asker.serve_when_idle(command, who, wait, now).await;
    });
    Ok(response)
}

/// Why a command was not carried out.
enum CommandError {
    Instance(InstanceError),
    ServiceAction(ServiceActionError),
    Saving(Failure),
}

impl CommandError {
    /// Returns the error for the client. `about` is the child that the command is about, and `path` the requested one.
    fn into_problem(self, verb: &str, about: &str, path: &str) -> Problem {
        match self {
            CommandError::ServiceAction(error @ ServiceActionError::NoReload(_)) => {
                Problem::with_code(Code::Usage, error.to_string())
                    .hint("add reload = { signal = \"SIGHUP\" } to the service in the tree file")
            }
            CommandError::ServiceAction(error @ ServiceActionError::NoWorker(_)) => {
                Problem::with_code(Code::Usage, error.to_string())
                    .hint("name a service that has a pid in woodward status")
            }
            CommandError::ServiceAction(
                error @ (ServiceActionError::NotRunning { .. } | ServiceActionError::Failed { .. }),
            ) => Problem::with_code(Code::Failed, error.to_string()).hint(format!("woodward why {about}")),
            CommandError::Instance(InstanceError::Closed(_))
            | CommandError::ServiceAction(ServiceActionError::Closed(_)) => {
                Problem::with_code(Code::TryAgain, format!("cannot {verb} {about}: the daemon is stopping"))
            }
            CommandError::Instance(error @ InstanceError::Arguments { .. }) => {
                Problem::with_code(Code::Usage, error.to_string())
                    .hint(format!("woodward start {path} --arg NAME=VALUE"))
            }
            CommandError::Saving(failure) => super::revisions::problem(failure),
        }
    }
}

impl From<Closed> for CommandError {
    fn from(closed: Closed) -> CommandError {
        CommandError::Instance(InstanceError::Closed(closed))
    }
}

/// The events of one command.
struct Events {
    facts: broadcast::Receiver<Arc<FactLine>>,
    /// The paths whose events are forwarded.
    concerned: HashSet<String>,
    told: OutcomeSoFar,
}

/// Runs one command and streams its progress to the client.
struct CommandTask<H> {
    daemon: Backend<H>,
    path: String,
    sender: Sender<Bytes>,
}

impl<H: DaemonApi> CommandTask<H> {
    /// Serves a command as soon as no service that it interrupts is busy, or at once with `now`.
    async fn serve_when_idle(self, command: ChildCommand, who: Who, wait: bool, now: bool) {
        let operation = match &command {
            ChildCommand::Engine(_, verb) => Operation::of(verb),
            ChildCommand::SavedStop => Some(Operation::Stop { save: true }),
            ChildCommand::Instance(_) | ChildCommand::ServiceAction(..) => None,
        };
        let interruption =
            operation.map(|operation| Interruption { operation, path: self.path.clone(), who: who.clone() });
        let Some(mut deferral) = interruption.and_then(|interruption| self.daemon.defer(interruption, now))
        else {
            return self.serve(command, who, wait).await;
        };

        let mut is_delayed = false;
        let result = loop {
            let update = tokio::select! {
                update = deferral.next() => update,
                () = self.sender.closed(), if is_delayed => return,
            };
            match update {
                Update::Over(result) => break result,
                Update::Event(event) => self.send(&Step::Fact(event)).await,
            }
            is_delayed = true;
            if !wait {
                self.send(&self.outcome(&self.path, None, Vec::new())).await;
                let CommandTask { daemon, path, sender } = self;
                drop(sender);
                if deferral.over().await.is_ok() {
                    // The client has left, so only the events show the outcome.
                    let _ = command.carry_out(daemon, path, who, false).await;
                }
                return;
            }
        };
        let Err(why) = result else { return self.serve(command, who, wait).await };
        let code = if why == STOPPING { Code::TryAgain } else { Code::Failed };
        let problem = Problem::with_code(code, format!("cannot {} {}: {why}", command.name(), self.path));
        self.send(&self.outcome(&self.path, Some(problem), Vec::new())).await;
    }

    async fn serve(self, command: ChildCommand, who: Who, wait: bool) {
        let verb = command.name();
        let plan = self.daemon.plan_of(&self.path);
        let goes_along = match &command {
            ChildCommand::Engine(_, Verb::Restart { only: false }) => {
                siblings::restarted_together(plan.as_deref(), &self.path)
            }
            _ => Vec::new(),
        };
        let stays_up = match &command {
            ChildCommand::Engine(_, Verb::Stop { .. }) | ChildCommand::SavedStop => {
                siblings::unaffected_dependents(plan.as_deref(), &self.path)
            }
            _ => Vec::new(),
        };
        let concerned: HashSet<String> =
            [self.path.clone()].into_iter().chain(goes_along.iter().cloned()).collect();
        let starts = matches!(command, ChildCommand::Engine(_, Verb::Start | Verb::Restart { .. }));
        let promise = starts
            .then(|| StartGuarantee::new(verb, &self.path, &goes_along, &self.daemon.view(), plan.clone()));
        self.send(&Step::Plan { path: self.path.clone(), goes_along, stays_up }).await;
        let is_job = || {
            let mut workers = plan.iter().flat_map(|plan| &plan.workers);
            workers.any(|worker| worker.schedule.is_some() && *worker.path == *self.path)
        };
        let refusal = promise
            .as_ref()
            .filter(|_| is_job())
            .and_then(|promise| promise.job_refusal(&self.daemon.view()));
        if refusal.is_some() {
            return self.send(&self.outcome(&self.path, refusal, Vec::new())).await;
        }

        // Subscribe before sending the request, so that its first event is not missed.
        let facts = self.daemon.follow_facts();
        // Even without waiting for the services, success must mean that the stored decision has changed.
        let stores = matches!(command, ChildCommand::SavedStop)
            || (verb == "start" && self.daemon.has_saved_stop(&self.path));
        let request = spawn(command.carry_out(self.daemon.clone(), self.path.clone(), who, stores));
        let told = OutcomeSoFar { promise, ..OutcomeSoFar::default() };
        let mut events = Events { facts, concerned, told };
        let reply = match self.wait_for_reply(request, &mut events, wait, stores).await {
            Ok(reply) => reply,
            Err(problem) => return self.send(&self.outcome(&self.path, problem, Vec::new())).await,
        };
        let answer = reply.as_ref().ok().and_then(|reply| reply.as_ref().ok());
        let succeeded = matches!(answer, Some(Reply::Ok | Reply::Ignored));
        // The supervisor is itself stopping, and takes the child down with it.
        let stops_with_supervisor = verb == "stop" && answer == Some(&Reply::Error(ErrorKind::Noproc));
        let broken = self.wait_for_guarantee(&mut events, wait, succeeded, stops_with_supervisor).await;
        let told = events.told;
        let about = told.instance.as_deref().unwrap_or(&self.path);
        let problem = match reply {
            Ok(Ok(_)) if stops_with_supervisor => None,
            Ok(Ok(_)) if succeeded && verb == "release" => self.still_held(),
            Ok(Ok(_)) if succeeded => broken,
            Ok(Ok(reply)) => self.refusal(verb, about, &reply, &told),
            Ok(Err(error)) => Some(error.into_problem(verb, about, &self.path)),
            Err(_) => Some(Problem::with_code(
                Code::Failed,
                format!("cannot {verb} {about}: the daemon lost the request"),
            )),
        };
        let lines = match (&problem, &told.failed) {
            (Some(_), Some((path, generation))) => {
                self.daemon.last_lines(path, *generation, LAST_LINES).await
            }
            _ => Vec::new(),
        };
        self.send(&self.outcome(about, problem, lines)).await;
    }

    /// Forwards events until the request has its reply. If the command is over earlier, returns its problem instead, which is
    /// `None` for a request that was accepted and that the client does not wait for.
    async fn wait_for_reply(
        &self,
        request: JoinHandle<Result<Reply, CommandError>>,
        Events { facts, concerned, told }: &mut Events,
        wait: bool,
        stores: bool,
    ) -> Result<Result<Result<Reply, CommandError>, JoinError>, Option<Problem>> {
        let mut checks =
            tokio::time::interval_at(tokio::time::Instant::now() + BLOCKED_INTERVAL, BLOCKED_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut blocked = None;
        let under_way = tokio::time::sleep(REFUSAL_TIMEOUT);
        tokio::pin!(request, under_way);
        loop {
            tokio::select! {
                biased;
                fact = facts.recv() => match fact {
                    // A refused request produces no event, so any event means that it was accepted.
                    Ok(fact) if !wait && is_about(&fact, concerned) && (!stores || fact.is(FactKind::Saved)) => return Err(None),
                    Ok(fact) => self.forward_event(&fact, concerned, told).await,
                    Err(broadcast::error::RecvError::Lagged(count)) => self.send(&Step::skipped(count)).await,
                    Err(broadcast::error::RecvError::Closed) => return Ok(request.await),
                },
                reply = &mut request => return Ok(reply),
                () = &mut under_way, if !wait && !stores => return Err(None),
                _ = checks.tick(), if told.promise.is_some() && wait => {
                    if self.sender.is_closed() {
                        return Err(None);
                    }
                    // Require two matching checks, because one could fall between two steps of another
                    // request.
                    let before = blocked.take();
                    blocked = told.promise.as_ref().and_then(|promise| promise.blocked(&self.daemon.view()));
                    if blocked.is_some() && blocked == before {
                        return Err(blocked);
                    }
                }
            }
        }
    }

    /// Forwards events until the command has achieved what it guarantees. Returns the problem if it cannot.
    async fn wait_for_guarantee(
        &self,
        Events { facts, concerned, told }: &mut Events,
        wait: bool,
        succeeded: bool,
        stops_with_supervisor: bool,
    ) -> Option<Problem> {
        let generation = self.running_generation();
        let mut broken = None;
        loop {
            let now = tokio::time::Instant::now();
            self.daemon.caught_up().await;
            let view = self.daemon.view();
            loop {
                match facts.try_recv() {
                    Ok(fact) => self.forward_event(&fact, concerned, told).await,
                    Err(TryRecvError::Lagged(count)) => self.send(&Step::skipped(count)).await,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            if !wait || self.sender.is_closed() {
                break;
            }
            let progress = match &told.promise {
                Some(promise) if succeeded => promise.progress(&view, now),
                _ if stops_with_supervisor
                    && generation.is_some()
                    && self.running_generation() == generation =>
                {
                    Progress::Pending
                }
                _ => Progress::Met,
            };
            // A failure counts when two checks in a row have seen it.
            match (progress, broken.take()) {
                (Progress::Met, _) => break,
                (Progress::Pending, _) => {}
                (Progress::Failed(problem), before) => {
                    broken = Some(problem);
                    if before.is_some() {
                        break;
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        broken
    }

    /// Returns the generation of the requested child while it is running.
    fn running_generation(&self) -> Option<u64> {
        let view = self.daemon.view();
        let row = view.row(&self.path)?;
        matches!(row.state, State::Starting | State::Up | State::Stopping).then_some(row.generation)
    }

    /// Returns an error if a hold further up keeps restarts suspended after a release.
    fn still_held(&self) -> Option<Problem> {
        let view = self.daemon.view();
        let held = &nearest_held(parent(&self.path)?, &RowIndex::new(view.rows()))?.path;
        let problem =
            Problem::with_code(Code::Failed, format!("cannot release {}: {held} is still held", self.path));
        Some(problem.hint(format!("woodward release {held}")))
    }

    /// Explains an error from the engine.
    fn refusal(&self, verb: &str, path: &str, reply: &Reply, told: &OutcomeSoFar) -> Option<Problem> {
        let Reply::Error(kind) = reply else { return None };
        let view = self.daemon.view();
        let rows = RowIndex::new(view.rows());
        let (why, hint) = match kind {
            ErrorKind::StartFailed => {
                let why = told.failure.as_deref().or_else(|| rows.get(path)?.reason.as_deref());
                (why.unwrap_or(kind.clause()).to_owned(), Some(format!("woodward why {path}")))
            }
            // A deploy script's restart must not undo an operator's stop.
            ErrorKind::Held
                if verb == "restart"
                    && rows
                        .get(path)
                        .is_some_and(|row| !matches!(row.state, State::Up | State::Starting)) =>
            {
                ("it is stopped".to_owned(), Some(format!("woodward start {path}")))
            }
            ErrorKind::Held => {
                if let Some(problem) = told.promise.as_ref().and_then(|promise| promise.refusal(&view)) {
                    return Some(problem);
                }
                let is_held_below = |row: &&Row| {
                    row.held.is_some()
                        && matches!(row.state, State::Up | State::Starting)
                        && is_within(&row.path, path)
                };
                let held = nearest_held(path, &rows).or_else(|| view.rows().find(is_held_below));
                let held = held.map_or(path, |row| &row.path);
                let name = if held == path { "it" } else { held };
                (format!("{name} is held"), Some(format!("woodward release {held}")))
            }
            ErrorKind::Noproc if !path.contains('/') => ("the tree is not running".to_owned(), None),
            _ => (kind.clause().to_owned(), hint(*kind, path, &rows)),
        };
        Some(Problem { hint, ..Problem::with_code(Code::Failed, format!("cannot {verb} {path}: {why}")) })
    }

    fn outcome(&self, path: &str, problem: Option<Problem>, lines: Vec<Line>) -> Step {
        let row = self.daemon.view().row(path).cloned().map(Box::new);
        Step::Outcome { path: path.to_owned(), row, problem, lines }
    }

    async fn forward_event(&self, fact: &FactLine, concerned: &HashSet<String>, told: &mut OutcomeSoFar) {
        if is_about(fact, concerned) {
            told.record(fact);
            self.send(&Step::Fact(fact.clone())).await;
        }
    }

    async fn send(&self, step: &Step) {
        // A client that has disconnected is not an error.
        let _ = self.sender.send(follow::json_line(step)).await;
    }
}

/// Returns whether the event is about one of the `concerned` paths or a path below them. The set keeps this
/// fast with ten thousand siblings.
fn is_about(fact: &FactLine, concerned: &HashSet<String>) -> bool {
    is_below_any(&fact.path, concerned)
}

/// What the events so far imply for the outcome.
#[derive(Default)]
struct OutcomeSoFar {
    /// What a start or restart still has to achieve.
    promise: Option<StartGuarantee>,
    /// The path of the new instance of a template.
    instance: Option<String>,
    /// The path and generation of the last service that failed to start.
    failed: Option<(String, u64)>,
    /// The generations of the processes that have exited.
    exited: HashSet<u64>,
    /// The reason for the last failed start.
    failure: Option<String>,
}

impl OutcomeSoFar {
    fn record(&mut self, fact: &FactLine) {
        if let Some(promise) = &mut self.promise {
            promise.record(fact);
        }
        match fact.kind() {
            FactKind::Starting
                if self.promise.is_none() && self.instance.is_none() && fact.path.contains('#') =>
            {
                self.instance = Some(fact.path.clone());
            }
            // A service that exits right after it was ready is parked without a `start_failed` event.
            FactKind::Parked if self.exited.remove(&fact.generation) => {
                self.failed = Some((fact.path.clone(), fact.generation));
            }
            FactKind::Ended if fact.number("exit_code").or(fact.number("exit_signal")).is_some() => {
                self.exited.insert(fact.generation);
            }
            FactKind::StartFailed => {
                self.failed = Some((fact.path.clone(), fact.generation));
                self.failure = Some(fact.outcome().to_owned());
            }
            _ => {}
        }
    }
}

/// Returns the command that helps after an error from the engine.
fn hint(kind: ErrorKind, path: &str, rows: &RowIndex<'_>) -> Option<String> {
    match kind {
        ErrorKind::Overtaken => Some(format!("woodward why {path}")),
        ErrorKind::Noproc => {
            // Only the topmost supervisor that is down can be started.
            let is_down = |path: &&str| {
                rows.get(path).is_some_and(|row| !matches!(row.state, State::Up | State::Starting))
            };
            let down = std::iter::successors(parent(path), |path| parent(path)).take_while(is_down);
            let above = down.last().or(parent(path))?;
            Some(format!(
                "run woodward start {above}, or find out why that supervisor is down with woodward why {above}"
            ))
        }
        ErrorKind::Restarting => Some(format!("woodward status {path}")),
        ErrorKind::SimpleOneForOne => Some(format!("woodward start {path} --arg NAME=VALUE")),
        _ => None,
    }
}
