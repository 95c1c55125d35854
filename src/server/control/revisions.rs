//! `GET /v1/revisions` and `POST /v1/rollback`, and the response to every request that changes a
//! configuration.
//!
//! That response is a forecast for each tree, then its events, then its outcome. `runtime::changes`
//! does the work, which goes on when the client disconnects.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::broadcast::{self, error::RecvError, error::TryRecvError};
use tokio::sync::mpsc;
use woodward_host::record::Line;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{EventData, Notice};
use woodward_host::record::format::is_within;
use woodward_host::record::work::{CutWork, WorkAtRisk};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::apply::{Forecast, Operation, Waits, What};
use woodward_runtime::changes::machine::Stage;
use woodward_runtime::changes::{Following, Outcome, Terms, Update, notice};

use super::api::{ChangedCode, RevisionEntry, Step, requests};
use super::backend::Backend;
use super::follow;
use super::server::{Call, Response};

/// How many lines of output a failed one-shot is reported with.
const LAST_LINES: usize = 10;

/// Returns the ID of the tree that `name` names, or of the only tree.
pub(super) fn resolve_tree(daemon: &Backend, name: Option<&str>) -> Result<String, Failure> {
    let plans = daemon.heads();
    let found = match (name, plans.as_slice()) {
        (None, [only]) => Some(only),
        (name, all) => {
            all.iter().find(|plan| name == Some(plan.name()) || name == Some(&*plan.tree.id))
        }
    };
    found.map(|plan| plan.tree.id.to_string()).ok_or_else(|| {
        let error = match name {
            Some(name) => format!("cannot find the tree {name}"),
            None => "cannot tell which tree is meant".to_owned(),
        };
        let names: Vec<&str> = plans.iter().map(|plan| plan.name()).collect();
        Failure::usage(error).hint(format!("name one of these trees: {}", names.join(", ")))
    })
}

pub(super) async fn list(
    Call { server, .. }: Call,
    request: requests::Revisions,
) -> Result<Vec<RevisionEntry>, Failure> {
    let requests::Revisions { tree, number, removed: with_removed } = request;
    let name = Some(tree).filter(|tree| !tree.is_empty());

    let runtime = server.daemon.handle();
    let trees = match name {
        None if number.is_none() && with_removed => runtime.revisions().trees(),
        None if number.is_none() => {
            server.daemon.heads().iter().map(|plan| plan.tree.id.to_string()).collect()
        }
        // The revisions of a tree remain when it is removed.
        Some(name) if runtime.revisions().has_tree(&name) => vec![name],
        name => vec![resolve_tree(&server.daemon, name.as_deref())?],
    };

    let mut all = Vec::new();
    for tree in &trees {
        all.extend(runtime.changes().list_revisions(tree, number).await);
    }
    if let Some(number) = number
        && let [tree] = trees.as_slice()
        && all.is_empty()
    {
        let error = format!(
            "cannot show revision {number} of {tree}: it does not exist, or is no longer kept"
        );
        return Err(Failure::usage(error)
            .hint(format!("list the revisions with woodward revisions {tree}")));
    }

    Ok(all)
}

pub(super) async fn changed_code(
    Call { server, .. }: Call,
    request: requests::ChangedCode,
) -> Result<Vec<ChangedCode>, Failure> {
    let top = super::server::resolve_one_or_all(&server.daemon, &request.path)?;
    let runtime = server.daemon.handle();
    Ok(runtime.changed_code(&top).await)
}

#[cfg(feature = "full")]
pub(super) async fn save_variables(
    Call { server, peer, .. }: Call,
    request: requests::SaveVariables,
) -> Result<Vec<String>, Failure> {
    let who = peer.requester(request.requester);
    let tree = resolve_tree(&server.daemon, request.tree.as_deref())?;
    server.daemon.saver().save_running_variables(&tree, &who).await
}

pub(super) async fn roll_back(
    call: Call,
    request: requests::Rollback,
) -> Result<Response, Failure> {
    let requests::Rollback { tree: name, to, rollout, environment, exact, terms } = request;
    let wait = !terms.no_wait;
    let accepts_other_files = exact == Some(false);
    let terms = Terms { rollout, environment, accepts_other_files, ..change_terms(&call, terms) };

    let server = call.server;
    let tree = resolve_tree(&server.daemon, name.as_deref())?;
    let following = server.daemon.changes().submit(Operation::Rollback { tree, to }, terms.clone());
    respond(server.daemon, following, terms, wait).await
}

/// Returns the terms that all changes have.
pub(super) fn change_terms(call: &Call, terms: requests::ChangeTerms) -> Terms {
    let requests::ChangeTerms { dry_run: dry, no_wait, timeout, expect, now, wait_id, requester } =
        terms;
    let who = call.peer.requester(requester);
    let is_attached = !no_wait && !call.keeps_waiting();
    Terms { who, dry, expect, timeout, now, is_attached, wait_id, ..Terms::default() }
}

/// Streams the updates of a change. A refusal that comes before any other update is the response
/// itself.
pub(super) async fn respond(
    daemon: Backend,
    mut following: Following,
    terms: Terms,
    wait: bool,
) -> Result<Response, Failure> {
    let first = match following.next().await {
        Update::Finished(Err(refusal)) => return Err(refusal),
        first => first,
    };
    let (sender, response) = follow::json_lines_response();
    let relay = Relay {
        daemon,
        sender,
        trees: Vec::new(),
        facts: None,
        output: HashMap::new(),
        announced: None,
        left_out: Vec::new(),
        one_shot: None,
        deferred: None,
        rolls_back: terms.rollback,
        is_paused: false,
        cut: CutWork::default(),
    };
    spawn(relay.run(first, following, terms, wait));
    Ok(response)
}

fn still_invalid(tree: &str) -> Outcome {
    let error = format!("cannot apply {tree}: its configuration is still invalid");
    let hint = "fix or remove its file, and apply again; it does not hold up the other trees";

    Outcome {
        tree: tree.to_owned(),
        revision: None,
        failure: Some(Failure::new(Code::Config, error).hint(hint)),
    }
}

/// Passes the updates of one change to its client.
struct Relay {
    daemon: Backend,
    sender: mpsc::Sender<Bytes>,
    /// The trees that the change has switched, whose events are forwarded.
    trees: Vec<String>,
    facts: Option<broadcast::Receiver<Arc<FactLine>>>,
    /// For each tree, the last lines of the service that has failed.
    output: HashMap<String, Vec<Line>>,
    /// The tree of the latest notice or one-shot, which may come before any tree is switched.
    announced: Option<String>,
    /// The failures of the invalid trees that the change has left out.
    left_out: Vec<Outcome>,
    /// The path and generation of the one-shot that has run first and failed.
    one_shot: Option<(String, u64)>,
    /// The tree in which the change has waited for a busy service.
    deferred: Option<String>,
    rolls_back: bool,
    /// Whether events are held back, so that those of a rollback come after its forecast.
    is_paused: bool,
    cut: CutWork,
}

impl Relay {
    async fn run(mut self, mut update: Update, mut following: Following, terms: Terms, wait: bool) {
        let result = loop {
            match update {
                Update::Event(event) => {
                    let notice: Notice<'_> = event.part();
                    if notice.notice || event.marks().apply_first {
                        self.announced = Some(event.path.clone());
                    }
                    // A failed preview would keep the web console from applying the valid trees.
                    if let Some(tree) = notice.invalid_tree
                        && !terms.dry
                    {
                        self.left_out.push(still_invalid(tree));
                    }
                    if event.marks().apply_first && !event.has_kind(EventKind::StartedByApply) {
                        self.one_shot = Some((event.path.clone(), event.generation));
                    }
                    if event.has_kind(EventKind::Deferred) {
                        self.deferred = Some(ChildPath::new(&event.path).tree().to_owned());
                    }

                    self.cut.note(&event);
                    self.send(&Step::Fact(event)).await;
                    if !wait && let Some(tree) = self.deferred.take() {
                        self.trees.push(tree);
                        break Ok(self.accept(&HashMap::new(), &terms).await);
                    }
                }
                Update::Switched { forecasts, waits, revisions, events, facts } => {
                    self.forward_queued_facts().await;
                    self.is_paused = false;
                    for forecast in forecasts {
                        self.trees.push(forecast.tree.clone());
                        self.send_forecast(forecast, &waits, &terms).await;
                    }
                    for event in events {
                        self.cut.note(&event);
                        self.send(&Step::Fact(event)).await;
                    }

                    if !wait && !terms.dry {
                        break Ok(self.accept(&revisions, &terms).await);
                    }
                    self.facts = self.facts.take().or(facts);
                }
                Update::Output(tree, lines) => {
                    self.output.insert(tree, lines);
                }
                Update::Finished(result) => break result,
            }

            let Some(next) = self.next(&mut following).await else { return };
            update = next;
        };

        self.rolls_back = false;
        self.is_paused = false;
        self.forward_queued_facts().await;

        let mut outcomes = match result {
            Ok(outcomes) => outcomes,
            Err(refusal) => vec![self.explain(refusal).await],
        };
        outcomes.append(&mut self.left_out);

        for Outcome { tree, revision, failure } in outcomes {
            let row = self.daemon.state_of(&tree).map(Box::new);
            let lines = match self.output.remove(&tree) {
                Some(lines) if failure.is_some() => lines,
                _ => Vec::new(),
            };
            let cut = wait.then(|| {
                self.cut.paths().into_iter().filter(|path| is_within(path, &tree)).collect()
            });
            let (problem, revision) = (failure, Some(revision));
            self.send(&Step::Outcome { path: tree, row, problem, lines, cut, revision }).await;
        }
    }

    /// Sends a forecast. That of a dry run also says which work the change would wait for or cut
    /// short.
    async fn send_forecast(&self, mut forecast: Forecast, waits: &[Waits], terms: &Terms) {
        let tree = forecast.tree.clone();
        forecast.waits = waits.iter().filter(|it| is_within(&it.path, &tree)).cloned().collect();
        if !terms.dry {
            return self.send(&Step::Forecast(forecast)).await;
        }

        let stops =
            forecast.paths.iter().filter(|it| matches!(it.what, What::Restart | What::Stop));
        // A rolling restart keeps serving the dependents of its pool.
        let at_once = stops.clone().filter(|it| !it.in_turn).map(|it| it.path.clone()).collect();
        let stops = stops.map(|it| it.path.as_str()).collect();
        let mut work = WorkAtRisk::find(&self.daemon.states_around(&tree), &stops, !terms.now);
        if !terms.now {
            let apply = woodward_runtime::probes::busy::Operation::Apply {
                stops: at_once,
                change: None,
                trees: Vec::new(),
                not_awaited: Vec::new(),
            };
            work.add_awaited(self.daemon.preview_wait(apply, &tree).await.awaited);
        }

        forecast.cut = work.cut_if_any();
        self.send(&Step::Forecast(forecast)).await;
        for line in work.describe() {
            self.send(&Step::Fact(notice(&tree, format!("the change {line}")))).await;
        }
    }

    /// Returns the outcomes for a client that does not wait. Its variables are saved at once.
    #[cfg_attr(
        not(feature = "full"),
        allow(unused, reason = "the small build cannot save variables")
    )]
    async fn accept(&mut self, revisions: &HashMap<String, u64>, terms: &Terms) -> Vec<Outcome> {
        let accepted = |tree: &String| Outcome {
            tree: tree.clone(),
            revision: revisions.get(tree).copied(),
            failure: None,
        };
        let mut outcomes: Vec<Outcome> = self.trees.iter().map(accepted).collect();
        #[cfg(feature = "full")]
        if !terms.save.is_empty() {
            self.daemon.changes().save_after_success(&terms.save, &terms.who, &mut outcomes).await;
        }
        outcomes
    }

    /// Returns the outcome of a change that was refused after its response had begun.
    async fn explain(&mut self, refusal: Failure) -> Outcome {
        let mut tree = self
            .trees
            .first()
            .or(self.deferred.as_ref())
            .or(self.announced.as_ref())
            .cloned()
            .unwrap_or_default();
        if let Some((path, generation)) = self.one_shot.take() {
            ChildPath::new(&path).tree().clone_into(&mut tree);
            self.output
                .insert(tree.clone(), self.daemon.last_lines(&path, generation, LAST_LINES).await);
        }
        Outcome { tree, revision: None, failure: Some(refusal) }
    }

    /// Forwards the events of the trees until the next update. Returns `None` if the client has
    /// disconnected.
    async fn next(&mut self, following: &mut Following) -> Option<Update> {
        loop {
            let fact = async {
                match &mut self.facts {
                    Some(facts) if !self.is_paused => facts.recv().await,
                    _ => std::future::pending().await,
                }
            };
            let fact = tokio::select! {
                biased;
                update = following.next() => return Some(update),
                () = self.sender.closed() => return None,
                fact = fact => fact,
            };
            match fact {
                Ok(fact) => self.forward(&fact).await,
                Err(RecvError::Lagged(count)) => self.send(&Step::skipped(count)).await,
                Err(RecvError::Closed) => self.facts = None,
            }
        }
    }

    async fn forward_queued_facts(&mut self) {
        // Only the events that are queued now are forwarded, so that a busy tree cannot delay the
        // outcome.
        for _ in 0..self.facts.as_ref().map_or(0, broadcast::Receiver::len) {
            if self.is_paused {
                return;
            }
            match self.facts.as_mut().map(broadcast::Receiver::try_recv) {
                Some(Ok(fact)) => self.forward(&fact).await,
                Some(Err(TryRecvError::Lagged(count))) => self.send(&Step::skipped(count)).await,
                _ => return,
            }
        }
    }

    async fn forward(&mut self, fact: &FactLine) {
        // These events are sent to the client of their own change only.
        let is_private = fact.marks().apply_first || fact.part::<Notice<'_>>().notice;
        if !is_private && self.trees.iter().any(|tree| is_within(&fact.path, tree)) {
            self.is_paused = self.rolls_back
                && matches!(fact.event(), EventData::Revision { state: Some(Stage::Failed), .. });
            self.cut.note(fact);
            self.send(&Step::Fact(fact.clone())).await;
        }
    }

    async fn send(&self, line: &(impl serde::Serialize + Sync)) {
        // A client that has disconnected is not an error.
        let _ = self.sender.send(follow::json_line(line)).await;
    }
}
