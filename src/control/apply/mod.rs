//! `POST /v1/apply` and `POST /v1/set`. The response is a forecast for each tree, then its events, then its outcome.
//!
//! The work goes on when the client disconnects, and so does a rollback.

mod outcome;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{self, ConnectInfo};
use axum::response::Response;
use hyper::body::Bytes;
use tokio::sync::broadcast::{
    Receiver,
    error::{RecvError, TryRecvError},
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn;
use tokio::time::{Instant, sleep_until};
use woodward_engine::Reply;
use woodward_engine::effect::ErrorKind;

use super::api::DaemonApi;
use super::api::last_lines;
use super::follow;
use super::message::{Problem, Step};
use super::params::Params;
use super::server::{Peer, ServerState, resolve_one};
use crate::record::Line;
use crate::record::fact::FactLine;
use crate::record::format::{is_within, span};
use crate::record::kinds::FactKind;
use crate::runtime::apply::{Forecast, Refused, Reload, Wanted};
use crate::runtime::set::Set;
use crate::runtime::{Who, apply_first};
use crate::util::report::Code;
use crate::util::values::quantities::duration;
use outcome::{ApplyExpectations, Progress};

/// How often the state of the services is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many lines of output a failed start is reported with.
const LAST_LINES: usize = 10;

/// The operation that the client requests.
enum Request {
    Change(Wanted),
    Remove(String),
    /// A tree file, and variables that are saved if the apply succeeds.
    Save(Option<PathBuf>, Vec<(String, String)>),
    /// A tree file, and the variables that return to their values in it.
    Unset(Option<PathBuf>, Vec<String>),
}

/// `POST /v1/apply?file=&var.NAME=&save=&unset.NAME=&undo=&remove=&rollback=&timeout=&dry_run=&expect=&no_wait=`.
pub(super) async fn apply<H: DaemonApi>(
    extract::State(server): extract::State<ServerState<H>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let file = params.parsed("file", "an absolute path", |text| {
        Some(PathBuf::from(text)).filter(|file| file.is_absolute())
    })?;
    let vars = params.take_prefixed("var");
    let rollback = params.flag("rollback")?;
    let save = params.flag("save")?;
    let unset: Vec<String> = params.take_prefixed("unset").into_iter().map(|(name, _)| name).collect();
    let request = match (params.flag("undo")?, params.take("remove")) {
        (false, None) if save && !vars.is_empty() && unset.is_empty() => {
            if let Some(runtime) = server.daemon.runtime() {
                runtime.check_saving_variables(file.as_deref()).await.map_err(problem_for_saving)?;
            }
            Request::Save(file, vars)
        }
        (false, None) if !unset.is_empty() && vars.is_empty() && !save && !rollback => {
            Request::Unset(file, unset)
        }
        _ if save || !unset.is_empty() => {
            let error = "cannot apply: `save` needs a variable to save, and `unset` cannot be combined with other changes";
            return Err(Problem::with_code(Code::Usage, error));
        }
        (false, None) => Request::Change(Wanted::File(file, vars)),
        (true, None) if !rollback => Request::Change(Wanted::Before),
        (false, Some(tree)) if !rollback && file.is_none() => {
            check_removal(&server.daemon, &tree)?;
            Request::Remove(tree)
        }
        _ => {
            return Err(Problem::with_code(
                Code::Usage,
                "cannot apply: `undo` and `remove` cannot be combined with each other or with `rollback`, nor `remove` with `file`",
            ));
        }
    };
    respond(server.daemon, request, rollback, peer, params).await
}

/// `POST /v1/set?path=&set.KEY=VALUE&save=`: changes the limits of a running service.
pub(super) async fn set<H: DaemonApi>(
    extract::State(server): extract::State<ServerState<H>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut params: Params,
) -> Result<Response, Problem> {
    let asked = params.required("path")?;
    let path = resolve_one(&server.daemon, &asked)?;
    let set = Set { path, values: params.take_prefixed("set"), save: params.flag("save")? };
    respond(server.daemon, Request::Change(Wanted::Set(set)), false, peer, params).await
}

fn check_removal<H: DaemonApi>(daemon: &H, tree: &str) -> Result<(), Problem> {
    let plans = daemon.heads();
    let refuse = |why: &str, hint: String| {
        Err(Problem::with_code(Code::Usage, format!("cannot remove {tree}: {why}")).hint(hint))
    };
    match plans.iter().find(|plan| *plan.tree.id == *tree) {
        None => {
            let ids: Vec<&str> = plans.iter().map(|plan| &*plan.tree.id).collect();
            refuse("this daemon has no such tree", format!("name one of its trees: {}", ids.join(", ")))
        }
        Some(_) if plans.len() == 1 => {
            refuse("it is the daemon's only tree", format!("stop the daemon with woodward shutdown {tree}"))
        }
        Some(plan) if plan.failover.is_some() || plan.pacemaker.is_some() => {
            refuse("it has [failover]", "restart woodward without this tree's file".to_owned())
        }
        Some(_) => Ok(()),
    }
}

async fn respond<H: DaemonApi>(
    daemon: H,
    request: Request,
    rollback: bool,
    peer: Peer,
    mut params: Params,
) -> Result<Response, Problem> {
    let (dry, wait) = (params.flag("dry_run")?, !params.flag("no_wait")?);
    let timeout = params.parsed("timeout", "a duration such as 30s", |text| duration(text).ok())?;
    let expect = params.take_list("expect", "a digest of 16 hexadecimal digits from a dry run", is_digest)?;
    let who = peer.requester(&mut params);
    params.finish()?;
    if rollback && !wait {
        return Err(Problem::with_code(
            Code::Usage,
            "cannot apply: `rollback` cannot be combined with `no_wait`, because a rollback depends on the result",
        ));
    }
    let (sender, response) = follow::json_lines_response();
    let (accept, accepted) = oneshot::channel();
    let facts = daemon.follow_facts();
    let includes_unfinished = !matches!(request, Request::Change(Wanted::Set(_)) | Request::Remove(_));
    let (accept, began) = (Some(accept), Instant::now());
    let run = ApplyTask {
        daemon,
        who,
        facts,
        sender,
        accept,
        dry,
        expect,
        wait,
        includes_unfinished,
        timeout,
        began,
    };
    spawn(run.serve(request, rollback));
    accepted.await.unwrap_or_else(|_| Err(problem_for_refusal(&Refused::Closed)))?;
    Ok(response)
}

/// One apply, from reading the files to its outcome.
struct ApplyTask<H> {
    daemon: H,
    who: Who,
    facts: Receiver<Arc<FactLine>>,
    sender: mpsc::Sender<Bytes>,
    /// Sends the result that determines the HTTP status. It is `None` once the first line has been sent.
    accept: Option<oneshot::Sender<Result<(), Problem>>>,
    dry: bool,
    /// The digests of which the apply must have one, if there are any.
    expect: Vec<String>,
    wait: bool,
    /// Whether to also wait for services that an earlier apply started and that have not come up.
    includes_unfinished: bool,
    timeout: Option<Duration>,
    /// The start of the timeout.
    began: Instant,
}

/// Why the apply of one tree did not succeed.
struct Failure {
    problem: Problem,
    lines: Vec<Line>,
    /// Whether the apply itself left services down, so that an undo would help.
    needs_undo: bool,
    /// The service that failed, and a description of the failure that is still true after a rollback.
    culprit: Option<(String, String)>,
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure { problem, lines: Vec::new(), needs_undo: false, culprit: None }
    }
}

impl<H: DaemonApi> ApplyTask<H> {
    async fn serve(mut self, request: Request, rollback: bool) {
        let is_undo = matches!(request, Request::Change(Wanted::Before));
        let to_save = match &request {
            Request::Save(_, vars) => Some(vars.clone()),
            _ => None,
        };
        let last_generation = self.last_generation();
        let Some(reloads) = self.submit(request).await else { return };
        let mut outcomes = self.wait_for_all(reloads, last_generation).await;
        let failed =
            |(_, failure): &&(String, Option<Failure>)| failure.as_ref().is_some_and(|f| f.needs_undo);
        let failed: Vec<String> = outcomes.iter().filter(failed).map(|(tree, _)| tree.clone()).collect();
        let rolled_back = match rollback && !failed.is_empty() {
            true => Some(self.roll_back(failed).await),
            false => None,
        };
        for failure in outcomes.iter_mut().filter_map(|(_, failure)| failure.as_mut()) {
            let problem = &mut failure.problem;
            match &rolled_back {
                _ if !failure.needs_undo && rollback && problem.code == Code::TryAgain.number() => {
                    problem.error.push_str("; no rollback was done");
                    problem.hint =
                        Some("check woodward status, and go back with woodward apply --undo".to_owned());
                }
                _ if !failure.needs_undo => {}
                Some(Ok(())) => {
                    if let Some((path, history)) = &failure.culprit {
                        problem.error = format!("cannot apply: {history}");
                        problem.hint = Some(self.hint_after_rollback(path));
                    }
                    problem.error.push_str("; rolled back to the previous configuration");
                }
                Some(Err(also)) => {
                    problem.error.push_str(&format!("\nthe rollback failed too: {}", also.error))
                }
                None if is_undo => {}
                None => {
                    let undo = "go back with woodward apply --undo, or fix the cause and apply again";
                    problem.hint = Some(undo.to_owned());
                }
            }
        }
        if let Some(vars) = to_save {
            self.save(&vars, &mut outcomes).await;
        }
        for (tree, failure) in outcomes {
            self.send_outcome(tree, failure).await;
        }
    }

    /// Saves the variables if the apply has succeeded for every tree, so that a bad value does not outlast a reboot.
    async fn save(&mut self, vars: &[(String, String)], outcomes: &mut [(String, Option<Failure>)]) {
        let has_failed = outcomes.iter().any(|(_, failure)| failure.is_some());
        for (tree, failure) in outcomes {
            if let Some(failure) = failure {
                failure.problem.error.push_str("; the variables were not saved");
            } else if !has_failed {
                let saved = match self.daemon.runtime() {
                    Some(runtime) => {
                        runtime.save_variables(tree, vars, &self.who).await.map_err(problem_for_saving)
                    }
                    None => Err(problem_for_refusal(&Refused::Closed)),
                };
                *failure = saved.err().map(|problem| {
                    Failure::from(Problem { error: format!("applied, but {}", problem.error), ..problem })
                });
            }
        }
    }

    /// Returns a hint for examining the failure of `path`. After a rollback, `why` would only describe the
    /// restored configuration.
    fn hint_after_rollback(&self, path: &str) -> String {
        match self.daemon.view().row(path) {
            Some(_) => format!("find the cause with woodward events {path} and woodward logs {path}"),
            None => format!(
                "the rollback removed {path}; to examine it, apply again without --rollback and run woodward why {path}"
            ),
        }
    }

    /// Hands the request to the daemon, and reports on the one-shots that run first. Returns `None` if it was refused.
    async fn submit(&mut self, request: Request) -> Option<Vec<Reload>> {
        let (daemon, dry, who) = (self.daemon.clone(), self.dry, self.who.clone());
        let expect = self.expect.clone();
        let mut submitted = Box::pin(async move {
            let runtime = || daemon.runtime().ok_or(Refused::Closed);
            match request {
                Request::Change(wanted) if !expect.is_empty() => {
                    runtime()?.change_as_previewed(wanted, dry, &expect, who).await
                }
                Request::Save(file, vars) if !expect.is_empty() => {
                    runtime()?.change_as_previewed(Wanted::File(file, vars), dry, &expect, who).await
                }
                Request::Remove(tree) if !expect.is_empty() => {
                    runtime()?.remove_tree(tree, dry, &expect, who).await
                }
                // `DaemonApi` is released, and its implementers expect files in `apply`, not in `change`.
                Request::Change(Wanted::File(file, vars)) | Request::Save(file, vars) => {
                    daemon.apply(file, vars, dry, who).await
                }
                Request::Unset(file, names) => {
                    runtime()?.unset_variables(file.as_deref(), &names, dry, &expect, who).await
                }
                Request::Change(wanted) => daemon.change(wanted, dry, who).await,
                Request::Remove(tree) => daemon.remove_tree(tree, dry, who).await,
            }
        });
        // Use a second receiver, because the events that follow the forecast must not be consumed here.
        let mut facts = self.facts.resubscribe();
        let mut first: Option<Arc<FactLine>> = None;
        let problem = loop {
            let deadline = self.deadline().filter(|_| first.is_some());
            tokio::select! {
                biased;
                fact = facts.recv(), if !dry => match fact {
                    Ok(fact) if fact.flag(apply_first::KEY) => {
                        self.send(&Step::Fact((*fact).clone())).await;
                        first = Some(fact);
                    }
                    Ok(fact) if fact.is(FactKind::Applied) => first = None,
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => break problem_for_refusal(&Refused::Closed),
                },
                result = &mut submitted => match result {
                    Ok(reloads) => return Some(reloads),
                    Err(refused) => break problem_for_refusal(&refused),
                },
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    let path = first.as_ref().map_or("", |fact| &fact.path);
                    let why = self.timed_out(&format!("{path} to finish"));
                    break Problem::with_code(Code::TryAgain, format!("cannot apply: {why}; it was killed, and nothing was changed"));
                }
            }
        };
        drop(submitted);
        if let Some(accept) = self.accept.take() {
            let _ = accept.send(Err(problem));
            return None;
        }
        let (tree, lines) = match first {
            Some(fact) => {
                let tree = fact.path.split('/').next().unwrap_or_default().to_owned();
                (tree, last_lines(&self.daemon, &fact.path, fact.generation, LAST_LINES).await)
            }
            None => Default::default(),
        };
        self.send_outcome(tree, Some(Failure { lines, ..problem.into() })).await;
        None
    }

    /// Sends the forecasts and waits for every tree. Generations after `last_generation` were started by this apply.
    async fn wait_for_all(
        &mut self,
        reloads: Vec<Reload>,
        last_generation: u64,
    ) -> Vec<(String, Option<Failure>)> {
        self.begin_response();
        for reload in &reloads {
            self.send(&Step::Forecast(reload.forecast.clone())).await;
        }
        if self.dry {
            return Vec::new();
        }
        let trees: Vec<String> = reloads.iter().map(|reload| reload.forecast.tree.clone()).collect();
        let mut outcomes = Vec::new();
        for Reload { forecast, done } in reloads {
            let failure = match done.filter(|_| self.wait) {
                Some(done) => self.wait_for(&forecast, done, last_generation, &trees).await.err(),
                None => None,
            };
            outcomes.push((forecast.tree, failure));
        }
        outcomes
    }

    /// Waits until the forecast is fulfilled or can no longer be fulfilled. Meanwhile, forwards the events of
    /// `trees`.
    async fn wait_for(
        &mut self,
        forecast: &Forecast,
        mut done: oneshot::Receiver<Reply>,
        last_generation: u64,
        trees: &[String],
    ) -> Result<(), Failure> {
        let tree = &forecast.tree;
        let plan = self.daemon.heads().into_iter().find(|plan| *plan.tree.id == **tree);
        let mut expected = ApplyExpectations::new(forecast, plan.as_deref(), last_generation);
        if self.includes_unfinished {
            expected.add(self.daemon.unfinished(tree.clone()).await);
        }
        let interrupted =
            |why: &str| Problem::with_code(Code::TryAgain, format!("cannot finish applying {tree}: {why}"));
        let mut is_carried_out = false;
        loop {
            tokio::select! {
                biased;
                reply = &mut done, if !is_carried_out => match reply {
                    Ok(Reply::Error(ErrorKind::Overtaken | ErrorKind::Noproc)) => {
                        let why = "a later apply superseded this apply, or the tree was stopped";
                        return Err(interrupted(why).hint("check the result with woodward status").into());
                    }
                    Ok(_) => is_carried_out = true,
                    Err(_) => return Err(interrupted("the daemon is stopping").into()),
                },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            let progress = expected.progress(&self.daemon.view(), is_carried_out);
            self.forward_events(trees).await;
            match progress {
                Progress::Done => {
                    // The children of a supervisor that an earlier apply added are known only once it has started.
                    if !self.includes_unfinished || !expected.add(self.daemon.unfinished(tree.clone()).await)
                    {
                        return Ok(());
                    }
                }
                Progress::Waiting(what) if self.deadline().is_some_and(|at| at <= Instant::now()) => {
                    let problem =
                        interrupted(&self.timed_out(&what)).hint("check the result with woodward status");
                    return Err(Failure { needs_undo: true, ..problem.into() });
                }
                Progress::Waiting(_) => {}
                Progress::Failed { why, history, path, generation } => {
                    let problem = Problem::with_code(Code::Failed, format!("applied, but not up: {why}"));
                    let problem = problem.hint(format!("find the cause with woodward why {path}"));
                    let lines = last_lines(&self.daemon, &path, generation, LAST_LINES).await;
                    return Err(Failure { problem, lines, needs_undo: true, culprit: Some((path, history)) });
                }
                Progress::TreeDown(why) => {
                    let problem = Problem::with_code(Code::Failed, format!("applied, but not up: {why}"));
                    return Err(problem.hint(format!("start it with woodward start {tree}")).into());
                }
            }
        }
    }

    /// Undoes the apply that failed in `trees`, and waits for the result with a fresh timeout.
    async fn roll_back(&mut self, trees: Vec<String>) -> Result<(), Problem> {
        self.began = Instant::now();
        let last_generation = self.last_generation();
        let who = Who { text: Some("rollback of a failed apply".to_owned()), ..self.who.clone() };
        let reloads =
            self.daemon.roll_back(trees, who).await.map_err(|refused| problem_for_refusal(&refused))?;
        let outcomes = self.wait_for_all(reloads, last_generation).await;
        outcomes.into_iter().find_map(|(_, failure)| failure).map_or(Ok(()), |failure| Err(failure.problem))
    }

    async fn forward_events(&mut self, trees: &[String]) {
        // Forward only the events queued now, so that a busy tree cannot delay checking the outcome.
        for _ in 0..self.facts.len() {
            match self.facts.try_recv() {
                Ok(fact)
                    if trees.iter().any(|tree| is_within(&fact.path, tree))
                        && !fact.flag(apply_first::KEY) =>
                {
                    self.send(&Step::Fact((*fact).clone())).await;
                }
                Err(TryRecvError::Lagged(count)) => self.send(&Step::skipped(count)).await,
                _ => {}
            }
        }
    }

    fn last_generation(&self) -> u64 {
        let mut last = 0;
        if !self.dry {
            self.daemon.each_row(&mut |row| last = last.max(row.generation));
        }
        last
    }

    fn deadline(&self) -> Option<Instant> {
        self.began.checked_add(self.timeout?)
    }

    fn timed_out(&self, what: &str) -> String {
        format!("timed out after {} waiting for {what}", span(self.timeout.unwrap_or_default()))
    }

    async fn send_outcome(&mut self, path: String, failure: Option<Failure>) {
        let row = self.daemon.view().row(&path).cloned().map(Box::new);
        let (problem, lines) =
            failure.map_or((None, Vec::new()), |failure| (Some(failure.problem), failure.lines));
        self.send(&Step::Outcome { path, row, problem, lines }).await;
    }

    fn begin_response(&mut self) {
        if let Some(accept) = self.accept.take() {
            // A client that has disconnected is not an error.
            let _ = accept.send(Ok(()));
        }
    }

    async fn send(&mut self, step: &Step) {
        self.begin_response();
        let _ = self.sender.send(follow::json_line(step)).await;
    }
}

fn is_digest(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn problem_for_saving(failure: crate::util::report::Failure) -> Problem {
    Problem { hint: failure.hint, ..Problem::with_code(failure.code, failure.message) }
}

fn problem_for_refusal(refused: &Refused) -> Problem {
    let error = refused.to_string();
    match refused {
        Refused::Closed => Problem::with_code(Code::TryAgain, error),
        Refused::Broken(_) => Problem::with_code(Code::Config, error),
        Refused::NotRunning { file, running, .. } => Problem::with_code(Code::Usage, error).hint(format!(
            "start it with woodward run {file}, or change `id` in the file back if you renamed the tree; this daemon runs {}",
            running.join(", ")
        )),
        Refused::Instance { path, .. } => {
            Problem::with_code(Code::Config, format!("{error}; nothing was changed"))
                .hint(format!("fix the template, or run woodward stop {path}"))
        }
        Refused::Hook { .. } => Problem::with_code(Code::Failed, error)
            .hint("fix the cause and apply again; there is nothing to undo"),
        Refused::Outdated { .. } => Problem::with_code(Code::Failed, error)
            .hint("repeat the dry run, check what it shows, and apply with its digest"),
        Refused::NothingBefore => Problem::with_code(Code::Usage, error)
            .hint("to change the configuration, edit the tree file and run woodward apply"),
        Refused::NotSet { path, .. } => {
            Problem::with_code(Code::Usage, error).hint(format!("woodward status {path}"))
        }
        Refused::NotKept(_) => Problem::with_code(Code::Failed, format!("{error}; nothing was changed")),
    }
}
