//! Handles the commands that act on a child, such as `start` and `stop`. The request goes to the
//! engine, its events are streamed to the client, and the outcome comes last. If the client
//! disconnects, the work continues. Only a wait for busy services is cancelled, unless the client
//! has asked to keep it.

mod disks;
#[cfg(feature = "full")]
mod group;
mod instance;
mod listener;
mod outcome;
pub(super) mod preview;
mod refusal;
mod reload;

use tokio::sync::mpsc::{Receiver, channel};
use woodward_engine::{Reply, Verb};
use woodward_host::os::clock;
use woodward_host::record::Line;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::parent;
use woodward_host::record::waits::{OpenWait, WaitKind};
use woodward_host::record::work::CutWork;
use woodward_model::plan::Plan;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::probes::busy::{Cancellation, Deferral, Interruption, Operation, Update};
use woodward_runtime::verdict::{Goal, Judge, Phase, Proof, Uptimes};
use woodward_runtime::{Closed, Impact, InstanceError, ServiceAction, ServiceActionError, Who};

use self::listener::Listener;
use self::outcome::{Concern, Follower, SeenEvents};
use super::api::{Command, Step, requests};
use super::backend::Backend;
use super::follow;
use super::server::{Call, Response, resolve_one};

/// A command that a client requests.
#[derive(Debug)]
enum ChildCommand {
    Engine(Command, Verb),
    /// A stop that survives a reboot and a failover.
    SavedStop,
    Instance(Vec<(String, String)>),
    ServiceAction(Command, ServiceAction),
}

impl ChildCommand {
    /// Returns what the daemon has to do for a request.
    fn of(request: &requests::ChildCommand, daemon: &Backend) -> Result<ChildCommand, Failure> {
        let command = request.command;
        let engine = |verb| ChildCommand::Engine(command, verb);
        Ok(match command {
            Command::Start if request.arguments.is_empty() => engine(Verb::Start),
            Command::Start => ChildCommand::Instance(request.arguments.clone()),
            Command::Stop if request.save => ChildCommand::SavedStop,
            Command::Stop => engine(Verb::Stop { with_dependents: false }),
            Command::Restart => engine(Verb::Restart { only: request.only }),
            Command::Hold => {
                engine(Verb::Hold { until: request.lasts.map(|time| daemon.now() + time) })
            }
            Command::Release => engine(Verb::Release),
            Command::Signal => ChildCommand::ServiceAction(
                command,
                ServiceAction::Signal(request.signal_number()?),
            ),
            Command::Reload => ChildCommand::ServiceAction(command, ServiceAction::Reload),
        })
    }

    /// Sends the command to the daemon. `stores` is whether it changes a saved stop.
    async fn carry_out(
        self,
        daemon: Backend,
        path: String,
        who: Who,
        stores: bool,
    ) -> Result<Reply, CommandError> {
        match self {
            ChildCommand::SavedStop => {
                daemon.saver().stop_and_save(&path, who).await.map_err(CommandError::Saving)
            }
            ChildCommand::Engine(_, Verb::Start) if stores => {
                daemon.saver().start_and_unsave(&path, who).await.map_err(CommandError::Saving)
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

    /// Returns why the command is not even sent to the engine. `plan` is that of the tree of
    /// `path`.
    fn refusal(
        &self,
        daemon: &Backend,
        path: &str,
        plan: Option<&Plan>,
        impact: &Impact,
    ) -> Option<Failure> {
        let Some(plan) = plan else {
            return refusal::of_invalid_tree(self.name(), &daemon.states_around(path));
        };

        if self.name() == Command::Stop {
            return disks::in_use(plan, path, &impact.stops, || daemon.states_around(""));
        }

        let starts = matches!(self, ChildCommand::Engine(_, Verb::Start | Verb::Restart { .. }));
        let is_job =
            || plan.workers.iter().any(|worker| worker.schedule.is_some() && *worker.path == *path);
        if starts && is_job() {
            refusal::of_job(self.name(), path, &daemon.states_around(""))
        } else {
            None
        }
    }

    /// Returns the request that the engine gets for an existing child.
    fn engine_verb(&self) -> Option<Verb> {
        match self {
            ChildCommand::Engine(_, verb) => Some(verb.clone()),
            ChildCommand::SavedStop => Some(Verb::Stop { with_dependents: false }),
            ChildCommand::Instance(_) | ChildCommand::ServiceAction(..) => None,
        }
    }

    async fn impact(&self, daemon: &Backend, path: &str) -> Impact {
        match self.engine_verb() {
            Some(verb) => daemon.impact(path, verb).await,
            None => Impact::default(),
        }
    }

    fn name(&self) -> Command {
        match self {
            ChildCommand::Engine(verb, _) | ChildCommand::ServiceAction(verb, _) => *verb,
            ChildCommand::Instance(_) => Command::Start,
            ChildCommand::SavedStop => Command::Stop,
        }
    }
}

pub(super) async fn handle_command(
    call: Call,
    request: requests::ChildCommand,
) -> Result<Response, Failure> {
    let is_attached = !call.keeps_waiting();
    let daemon = call.server.daemon;
    #[cfg(feature = "full")]
    let cluster = call.server.cluster;

    let command = ChildCommand::of(&request, &daemon)?;
    let requests::ChildCommand { path: asked, now, no_wait, wait_id, requester, .. } = request;
    let who = call.peer.requester(requester);
    let wait = !no_wait;

    let path = resolve_one(&daemon, &asked)?;
    let (sender, response) = follow::json_lines_response();
    spawn(async move {
        let cut = (wait && command.name().interrupts()).then(CutWork::default);
        let task = CommandTask { daemon, path, sender: Listener::Client(sender), cut };
        #[cfg(feature = "full")]
        if let Some(cluster) = cluster
            && wait
            && matches!(command, ChildCommand::Engine(_, Verb::Start))
            && task.is_inactive_group()
        {
            return task.start_group(cluster).await;
        }

        task.serve_when_idle(command, who, wait, now, is_attached, wait_id).await;
    });
    Ok(response)
}

/// Starts or stops the child at the full path `path`, and returns the steps that a client would
/// get. The work continues if they are not read to the end.
pub(super) fn start_or_stop(
    daemon: woodward_runtime::Handle,
    starts: bool,
    path: String,
    who: Who,
) -> Receiver<Step> {
    let command = if starts {
        ChildCommand::Engine(Command::Start, Verb::Start)
    } else {
        ChildCommand::Engine(Command::Stop, Verb::Stop { with_dependents: false })
    };

    let (sender, steps) = channel(64);
    let sender = Listener::Daemon(sender);
    let task = CommandTask { daemon: Backend::new(daemon), path, sender, cut: None };
    spawn(task.serve_when_idle(command, who, true, false, false, None));
    steps
}

/// Streams the rest of a waiting `restart` or `stop` to a client that has reconnected.
pub(super) fn follow_wait(daemon: Backend, wait: OpenWait) -> Response {
    let command = match wait.kind {
        WaitKind::Stop => {
            ChildCommand::Engine(Command::Stop, Verb::Stop { with_dependents: false })
        }
        _ => ChildCommand::Engine(Command::Restart, Verb::Restart { only: wait.only }),
    };

    let (sender, response) = follow::json_lines_response();
    let sender = Listener::Client(sender);
    spawn(CommandTask { daemon, path: wait.path, sender, cut: Some(CutWork::default()) }.serve(
        command,
        Execution::Elsewhere(wait.id),
        true,
    ));
    response
}

/// What carries a command out.
enum Execution {
    /// This request, for this user. Busy services stay protected for as long as the deferral
    /// exists.
    Here(Who, Option<Deferral>),
    /// The operation whose wait has this ID.
    Elsewhere(String),
}

impl Execution {
    fn wait_id(&self) -> Option<&str> {
        match self {
            Execution::Here(_, deferral) => deferral.as_ref()?.id(),
            Execution::Elsewhere(id) => Some(id),
        }
    }

    async fn run(
        self,
        command: ChildCommand,
        daemon: Backend,
        path: String,
        stores: bool,
    ) -> Result<Reply, CommandError> {
        match self {
            Execution::Here(who, _deferral) => command.carry_out(daemon, path, who, stores).await,
            Execution::Elsewhere(id) => daemon
                .operation_over(&id)
                .await
                .map(|()| Reply::Ok)
                .map_err(CommandError::Cancelled),
        }
    }
}

/// Why a command was not carried out.
enum CommandError {
    Instance(InstanceError),
    ServiceAction(ServiceActionError),
    Saving(Failure),
    /// Its wait for busy services has ended for this reason.
    Cancelled(Cancellation),
    /// The task that sent the request has panicked.
    Lost,
}

impl CommandError {
    /// Returns the error for the client. `about` is the child that the command is about, and `path`
    /// the requested one.
    fn into_problem(self, verb: Command, about: &str, path: &str) -> Failure {
        match self {
            CommandError::ServiceAction(error @ ServiceActionError::NoReload(_)) => {
                Failure::usage(error.to_string())
                    .hint("add reload = { signal = \"SIGHUP\" } to the service in the tree file")
            }
            CommandError::ServiceAction(error @ ServiceActionError::NoWorker(_)) => {
                Failure::usage(error.to_string())
                    .hint("name a service that has a pid in woodward status")
            }
            CommandError::ServiceAction(
                error @ (ServiceActionError::NotRunning { .. } | ServiceActionError::Failed { .. }),
            ) => {
                Failure::new(Code::Failed, error.to_string()).hint(format!("woodward why {about}"))
            }
            CommandError::Instance(InstanceError::Closed(_))
            | CommandError::ServiceAction(ServiceActionError::Closed(_)) => Failure::new(
                Code::TryAgain,
                format!("cannot {verb} {about}: the daemon is stopping"),
            ),
            CommandError::Instance(error @ InstanceError::Arguments { .. }) => {
                Failure::usage(error.to_string())
                    .hint(format!("woodward start {path} --arg NAME=VALUE"))
            }
            CommandError::Saving(failure) => failure,
            CommandError::Cancelled(why) => {
                let code =
                    if why == Cancellation::Stopping { Code::TryAgain } else { Code::Failed };
                Failure::new(code, format!("cannot {verb} {about}: {why}"))
            }
            CommandError::Lost => refusal::cannot(verb, about, "the daemon lost the request"),
        }
    }
}

impl From<Closed> for CommandError {
    fn from(closed: Closed) -> CommandError {
        CommandError::Instance(InstanceError::Closed(closed))
    }
}

/// Runs one command and streams its progress to the client.
struct CommandTask {
    daemon: Backend,
    path: String,
    sender: Listener,
    /// Set for a command that stops services, unless its client does not wait.
    cut: Option<CutWork>,
}

impl CommandTask {
    /// Serves a command as soon as no service that it interrupts is busy, or at once with `now`. If
    /// the wait `is_attached`, a disconnect cancels it.
    async fn serve_when_idle(
        self,
        command: ChildCommand,
        who: Who,
        wait: bool,
        now: bool,
        is_attached: bool,
        wait_id: Option<String>,
    ) {
        let operation = match &command {
            ChildCommand::Engine(_, verb) => Operation::of(verb),
            ChildCommand::SavedStop => Some(Operation::Stop { save: true }),
            ChildCommand::Instance(_) | ChildCommand::ServiceAction(..) => None,
        };
        let interruption = operation.map(|operation| Interruption {
            operation,
            path: self.path.clone(),
            who: who.clone(),
        });
        let Some(mut deferral) =
            interruption.map(|interruption| self.daemon.defer_with_id(interruption, now, wait_id))
        else {
            return self.serve(command, Execution::Here(who, None), wait).await;
        };

        let mut is_delayed = false;
        let result = loop {
            let update = tokio::select! {
                update = deferral.next() => update,
                () = self.sender.closed(), if is_delayed && is_attached => return,
            };
            let event = match update {
                Update::Over(result) => break result,
                Update::Event(event) => event,
            };
            is_delayed |= event.has_kind(EventKind::Deferred);
            self.send(&Step::Fact(event)).await;

            if is_delayed && !wait {
                self.send(&self.outcome(&self.path, None, Vec::new())).await;
                let CommandTask { daemon, path, sender, .. } = self;
                drop(sender);
                if deferral.over().await.is_ok() {
                    // The client has left, so only the events show the outcome.
                    let _ = command.carry_out(daemon, path, who, false).await;
                }
                return;
            }
        };

        let Err(why) = result else {
            return self.serve(command, Execution::Here(who, Some(deferral)), wait).await;
        };
        let problem =
            CommandError::Cancelled(why).into_problem(command.name(), &self.path, &self.path);
        self.send(&self.outcome(&self.path, Some(problem), Vec::new())).await;
    }

    async fn serve(self, command: ChildCommand, execution: Execution, wait: bool) {
        let verb = command.name();
        let plan = self.daemon.plan_of(&self.path);
        let impact = command.impact(&self.daemon, &self.path).await;
        let goes_along =
            if verb == Command::Stop { impact.stops.clone() } else { impact.starts.clone() };
        let stays_up = impact.stays_up.clone();
        let refused = command.refusal(&self.daemon, &self.path, plan.as_deref(), &impact);
        let announced = if refused.is_some() || impact.refusal.is_some() {
            Vec::new()
        } else {
            goes_along.clone()
        };
        self.send(&Step::Plan {
            path: self.path.clone(),
            goes_along: announced,
            stays_up,
            cut: None,
        })
        .await;

        if wait
            && let ChildCommand::Instance(arguments) = &command
            && let Execution::Here(who, _) = &execution
        {
            let runtime = self.daemon.handle();
            return self.start_instance(&runtime, arguments.clone(), who.clone()).await;
        }

        if refused.is_some() {
            return self.send(&self.outcome(&self.path, refused, Vec::new())).await;
        }

        let top = match parent(&self.path) {
            Some(supervisor) if !goes_along.is_empty() => supervisor,
            _ => &self.path,
        };
        let goal = self.goal(&command, top, &impact, plan.as_deref());
        let follower = Follower {
            task: &self,
            verb,
            // Subscribe before sending the request, so that its first event is not missed.
            facts: self.daemon.follow_facts(),
            concerned: Concern {
                paths: goes_along.into_iter().chain([self.path.clone()]).collect(),
                stopped: impact.stops.iter().cloned().collect(),
                wait_id: execution.wait_id().map(str::to_owned),
            },
            starts_instance: matches!(command, ChildCommand::Instance(_)),
            seen: SeenEvents::default(),
        };

        // Even without waiting for the services, success must mean that the stored decision has
        // changed.
        let stores = matches!(command, ChildCommand::SavedStop)
            || (verb == Command::Start && self.daemon.saver().saved().has_stop(&self.path));
        let request = spawn(execution.run(command, self.daemon.clone(), self.path.clone(), stores));

        let outcome = match goal {
            _ if !wait => follower.until_accepted(request, stores).await,
            Some(goal) => {
                follower.until_verdict(request, Judge::new(goal, Phase::Requested), top).await
            }
            None => follower.until_reply(request).await,
        };
        if let Some(outcome) = outcome {
            self.send(&outcome).await;
        }
    }

    /// Returns what a command has to achieve at and below `top`, or `None` if its reply is its
    /// result.
    ///
    /// The engine replies as OTP does: a supervisor has started even if one of its children is
    /// parked, and the reply to a restart does not cover the siblings that restart with the
    /// child. An operator expects more.
    fn goal(
        &self,
        command: &ChildCommand,
        top: &str,
        impact: &Impact,
        plan: Option<&Plan>,
    ) -> Option<Goal> {
        let before = || self.daemon.states_around(top);
        let goal = match command {
            ChildCommand::Engine(_, Verb::Start | Verb::Restart { .. }) => {
                Goal::start(&self.path, &before()).with(impact)
            }
            ChildCommand::Engine(_, Verb::Stop { .. }) | ChildCommand::SavedStop => {
                return Some(Goal::stop(&self.path, &before()).with(impact));
            }
            _ => return None,
        };

        let uptimes = Uptimes::new(Proof::TrialUnlessOtp, plan.map(|plan| &plan.tree));
        Some(Goal { uptimes, began: clock::now(), ..goal })
    }

    fn outcome(&self, path: &str, problem: Option<Failure>, lines: Vec<Line>) -> Step {
        let row = self.daemon.state_of(path).map(Box::new);
        Step::Outcome { path: path.to_owned(), row, problem, lines, cut: None, revision: None }
    }

    async fn send(&self, step: &Step) {
        let mut line = step.clone();
        match (&mut line, &self.cut) {
            (Step::Fact(fact), Some(work)) => work.note(fact),
            (Step::Outcome { cut, .. }, Some(work)) => *cut = Some(work.paths()),
            _ => {}
        }

        self.sender.send(line).await;
    }
}
