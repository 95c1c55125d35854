//! Adds children to a running tree, and waits for their results.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, watch};
use woodward_engine::spec::Restart;
use woodward_host::record::format::{leaf, span};
use woodward_host::record::state::Cause;
use woodward_model::util::task::boxed;
use woodward_runtime::InstanceError;
use woodward_runtime::embedding::dynamic::{AddedChild, FinalRun, NewChild, RunResult};
use woodward_runtime::embedding::task::Tasks;
use woodward_runtime::verdict::{GRACE_BEFORE_REPLY, Goal, Judge, Phase, Retries};

use super::check::require_registered;
use super::control::requester;
use super::events::supervision_ended;
use super::job::JobValue;
use super::last_output::with_output;
use super::stops::{Role, StopFailure, failure_of_exit};
use super::work::note_error;
use super::{AnyChild, BuildError, Control, Event, Refused, RefusedKind, Reply, child};

/// A child that [`Control::spawn_child`] or [`Control::spawn_instance`] has started.
///
/// The handle refers to that child even after its ID has been used again. It is cheap to clone, and
/// dropping it does not affect the child.
#[derive(Clone, Debug)]
pub struct ChildHandle {
    path: String,
    child: AddedChild,
    supervised: watch::Receiver<()>,
    tasks: Tasks,
}

/// The error of [`ChildHandle::wait`], for a child that has not completed its work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// The child's last run crashed, could not be started, or failed its health check.
    #[error("{path} failed: {why}")]
    #[non_exhaustive]
    Failed {
        /// The full path of the child.
        path: String,
        /// The error of a task, or how the process of a service exited and its last output.
        why: String,
        /// The exit code, if a process exited with one.
        code: Option<i32>,
        #[doc(hidden)]
        value: JobValue,
    },
    /// The child was stopped by a request, with a sibling that crashed, or with its supervisor.
    #[error("{path} was stopped before it completed{}", .why.as_ref().map(|why| format!(": {why}")).unwrap_or_default())]
    #[non_exhaustive]
    Stopped {
        /// The full path of the child.
        path: String,
        /// What is known beyond that, such as an error or a panic during the stop, or a kill after
        /// the timeout.
        why: Option<String>,
        #[doc(hidden)]
        value: JobValue,
    },
    /// The child is no longer supervised, so its result is unknown.
    #[error("cannot determine the result of {path}: it is no longer supervised")]
    #[non_exhaustive]
    Lost {
        /// The full path of the child.
        path: String,
        #[doc(hidden)]
        value: JobValue,
    },
}

/// Returns what went wrong while a run was being stopped, if anything did.
fn describe_failed_stop(run: &FinalRun) -> Option<String> {
    let text = match (failure_of_exit(run.exit.as_ref()?)?, run.stop_timeout) {
        (StopFailure::Killed, Some(time)) => {
            format!("it was killed (its shutdown timeout is {})", span(time))
        }
        (StopFailure::Killed, None) => "it was killed".to_owned(),
        (failure, _) => failure.to_string(),
    };
    Some(with_output(text, &run.last_lines()))
}

impl ChildHandle {
    /// Returns the full path of the child.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// let guider = running.spawn_child("site", Service::new("guider", ["sleep", "1000"])).await?;
    /// running.remove_child(guider.path()).await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Waits until the child is down and will not be restarted. Returns `Ok` if it exited normally
    /// without being asked to. A temporary child or an instance has been removed by then,
    /// unless it is parked.
    ///
    /// The wait continues across restarts, so a permanent child has a result only when it is
    /// stopped or exceeds a restart limit. This method is cancel safe, and every call returns
    /// the same result.
    ///
    /// # Errors
    /// Fails if the child's last run failed or was stopped, or if the tree is no longer supervised.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, ChildError, Restart, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// let reduce = Service::new("reduce", ["sh", "-c", "exit 4"]).restart(Restart::Temporary);
    /// let reduce = running.spawn_child("site", reduce).await?;
    /// assert!(matches!(reduce.wait().await, Err(ChildError::Failed { code: Some(4), .. })));
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn wait(&self) -> Result<(), ChildError> {
        self.ended().await;
        let run = if self.child.has_ended() { self.child.end().await } else { None };
        self.tasks.disposed(Some(&self.path)).await;

        let path = self.path.clone();
        let value = JobValue::default();
        let Some(run) = run else { return Err(ChildError::Lost { path, value }) };

        match &run.result {
            RunResult::Completed => Ok(()),
            RunResult::Failed(cause) => {
                let why = with_output(cause, &run.last_lines());
                Err(ChildError::Failed { path, why, code: exit_code(cause), value })
            }
            RunResult::Stopped => {
                Err(ChildError::Stopped { path, why: describe_failed_stop(&run), value })
                    .inspect_err(note_error)
            }
        }
    }

    /// Waits until the child has a result or is no longer supervised.
    async fn ended(&self) {
        tokio::select! {
            _ = self.child.end() => {}
            () = supervision_ended(&self.supervised) => {}
        }
    }
}

fn exit_code(cause: &Cause) -> Option<i32> {
    match cause.innermost() {
        Cause::Exited { code } => Some(*code),
        Cause::ExitedBeforeReady { code, .. } => *code,
        _ => None,
    }
}

impl Control {
    /// Prefer [`Control::spawn_child`], which does the same and also returns a handle.
    ///
    /// # Errors
    /// Fails in the same cases as [`Control::spawn_child`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    /// # use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let running = Builder::new(Supervisor::new("site").child(Service::new("mount", ["sleep", "1000"])))
    /// #     .start().await?;
    /// # assert!(running.ready().await);
    /// running.start_child("site", Service::new("camera", ["sleep", "1000"])).await?;
    /// assert!(running.status().row("site/camera").is_some());
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start_child(
        &self,
        supervisor: &str,
        child: impl Into<AnyChild>,
    ) -> Result<(), Refused> {
        self.spawn_child(supervisor, child).await.map(drop)
    }

    /// Adds a service, task or supervisor as the last child of the supervisor at the given path,
    /// and starts it. When the child is ready, it returns a handle with which to wait for the
    /// child's result.
    ///
    /// This is the recommended way to add a child. For a function that runs once, use
    /// [`Control::run_job`].
    ///
    /// The child is not part of the tree's definition. If the supervisor itself is restarted, it
    /// comes back with the children of its definition. The ID of a removed child can be used
    /// again.
    ///
    /// A child that replaces one of the definition takes that child's place when the supervisor
    /// stops, and in a `one_for_all` restart. As in OTP, it is the last child in the status and
    /// in a `rest_for_one` restart.
    ///
    /// This is OTP's `start_child`, and follows its rules:
    ///
    /// * The default restart type is permanent, so make work that runs once
    ///   [temporary](super::Restart::Temporary). A completed transient child stays in the tree
    ///   until you remove it.
    /// * A child that reuses an ID inherits nothing from the old one.
    /// * When a `one_for_one` supervisor stops, its temporary and transient added children stop
    ///   together, like the instances of a template. A child that another one names in `after`
    ///   stops later. Permanent children stop one at a time in reverse order, unless the supervisor
    ///   has [dependency order](super::Child::order).
    ///
    /// Unlike in OTP, a stopped or parked child stays down when its siblings or its supervisor
    /// restart, and starting a running child succeeds.
    ///
    /// With a [socket](super::Builder::socket), `woodward why`, `events` and `logs` still know the
    /// last 100 removed children, so memory stays flat however many have run. For older failures,
    /// keep a [history](super::Builder::history) and read it with `woodward incidents`. A job's
    /// exit has the field `removed`, and its failure causes no downtime.
    ///
    /// # Errors
    /// Fails if the supervisor is not running or already has a child with this ID, if the child is
    /// invalid, if a sibling in its [`after`](super::Child::after) stays down, or if its start
    /// fails or times out. The child is not added in that case, and nothing counts toward a
    /// restart limit. A supervisor that starts although one of its children is parked or held
    /// is an error too, but it stays in the tree.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Restart, Supervisor, Task};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// for target in ["M31", "M42"] {
    ///     let observation = Task::new("observation", move |_| async move {
    ///         println!("exposing {target}");
    ///         Ok(())
    ///     });
    ///     running.spawn_child("site", observation.restart(Restart::Temporary)).await?.wait().await?;
    /// }
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn spawn_child(
        &self,
        supervisor: &str,
        child: impl Into<AnyChild>,
    ) -> Result<ChildHandle, Refused> {
        self.spawn_as(supervisor, child.into(), Role::Temporary).await
    }

    /// Adds a child, which gets `role` if it is temporary.
    pub(super) async fn spawn_as(
        &self,
        supervisor: &str,
        child: AnyChild,
        role: Role,
    ) -> Result<ChildHandle, Refused> {
        self.note_call().await;
        let supervisor = &self.resolve("add a child to", supervisor).await?;
        let invalid =
            |BuildError { path, why }| Refused::new(RefusedKind::Invalid, "start", &path, why);
        let mut branch = child::to_branch(&child, supervisor).map_err(invalid)?;
        // The branch must be the only owner of the child's functions, which are dropped on their
        // own thread.
        drop(child);
        let tasks = &self.stops.tasks;
        branch.isolate_functions(tasks);

        let own_checks: HashSet<&str> =
            branch.checks.iter().map(|(name, _)| name.as_str()).collect();
        require_registered(&branch.workers, |name| {
            own_checks.contains(name) || tasks.has_check(name)
        })
        .map_err(invalid)?;

        let (id, after) =
            branch.child.as_ref().map(|it| (it.id.clone(), it.after.clone())).unwrap_or_default();
        let is_temporary = branch.child.as_ref().is_some_and(|it| it.restart == Restart::Temporary);
        let role = if is_temporary { role } else { Role::Device };
        let path = format!("{supervisor}/{id}");
        // The functions of an earlier child with this ID may still own its device.
        tasks.disposed(Some(&path)).await;

        let added = match self.await_dependencies(supervisor, &after).await {
            Ok(()) => self.add("start", supervisor, NewChild::Branch(Box::new(branch)), role).await,
            Err((kind, why)) => {
                drop(branch);
                Err(Refused::new(kind, "start", &path, why))
            }
        };
        if added.is_err() {
            tasks.disposed(Some(&path)).await;
        }
        added.map_err(|refused| Refused { path, ..refused }).inspect_err(note_error)
    }

    /// Waits until the siblings named in a new child's `after` are ready. Only a supervisor in
    /// dependency order does that itself.
    async fn await_dependencies(
        &self,
        supervisor: &str,
        after: &[Box<str>],
    ) -> Result<(), (RefusedKind, String)> {
        if after.is_empty() || self.status().row(supervisor).is_none_or(|row| row.order.is_some()) {
            return Ok(());
        }

        for id in after {
            let path = format!("{supervisor}/{id}");
            if self.status().row(&path).is_none() {
                let why = format!("it must start after {id:?}, which does not exist");
                return Err((RefusedKind::Invalid, why));
            }

            let mut goal = Goal { retries: Retries::Until(u64::MAX), ..Goal::start(&path, &[]) };
            goal.affected.subtrees.clear();
            goal.affected.children.insert(path.clone(), None);
            let judge = Judge::new(goal, Phase::CarriedOut);
            if let Some(Err(unmet)) = self.verdict(judge, &path, Duration::ZERO).await {
                let why = format!("its dependency {}", self.describe_unmet(&unmet, ""));
                return Err((RefusedKind::Blocked, why));
            }
        }
        Ok(())
    }

    /// Prefer [`Control::spawn_instance`], which does the same and returns a handle instead of only
    /// the path.
    ///
    /// # Errors
    /// Fails in the same cases as [`Control::spawn_instance`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Service, Strategy, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let template = Service::new("camera", ["sleep", "${arg.seconds}"]);
    /// let tree = Supervisor::new("cameras").strategy(Strategy::SimpleOneForOne).child(template);
    /// let running = Builder::new(tree).start().await?;
    /// let path = running.start_instance("cameras", &[("seconds", "1000")]).await?;
    /// assert!(path.starts_with("cameras/camera#"));
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start_instance(
        &self,
        supervisor: &str,
        arguments: &[(&str, &str)],
    ) -> Result<String, Refused> {
        Ok(self.spawn_instance(supervisor, arguments).await?.path)
    }

    /// Starts an instance of the template of a `simple_one_for_one` supervisor, and returns a
    /// handle with which to wait for its result. For any other supervisor, use
    /// [`Control::spawn_child`].
    ///
    /// Each of the `arguments` is a name and a value. In a service's command, the value replaces
    /// `${arg.NAME}`. A task reads it with [`Context::argument`](super::Context::argument).
    ///
    /// # Errors
    /// Fails if the supervisor is not running or has no template, if an argument is missing or
    /// unknown, or if the start fails.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Restart, Service, Strategy, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let template = Service::new("reduce", ["echo", "${arg.frame}"]).restart(Restart::Temporary);
    /// let tree = Supervisor::new("jobs").strategy(Strategy::SimpleOneForOne).child(template);
    /// let running = Builder::new(tree).start().await?;
    /// running.spawn_instance("jobs", &[("frame", "17")]).await?.wait().await?;
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn spawn_instance(
        &self,
        supervisor: &str,
        arguments: &[(&str, &str)],
    ) -> Result<ChildHandle, Refused> {
        self.note_call().await;
        let verb = "start an instance of";
        let supervisor = &self.resolve(verb, supervisor).await?;
        let arguments: Vec<(String, String)> = arguments
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();

        let added = self.add(verb, supervisor, NewChild::Instance(arguments), Role::Device).await;
        added
            .map_err(|refused| Refused { path: supervisor.clone(), ..refused })
            .inspect_err(note_error)
    }

    async fn add(
        &self,
        verb: &'static str,
        supervisor: &str,
        child: NewChild,
        role: Role,
    ) -> Result<ChildHandle, Refused> {
        let control = self.clone();
        let above = supervisor.to_owned();
        let call = boxed(async move { control.add_and_confirm(verb, &above, child, role).await });
        self.carry_out(verb, supervisor, call).await
    }

    async fn add_and_confirm(
        &self,
        verb: &'static str,
        supervisor: &str,
        child: NewChild,
        role: Role,
    ) -> Result<ChildHandle, Refused> {
        let events = self.handle.record().follow_facts();
        let id = match &child {
            NewChild::Branch(branch) if role != Role::Device => {
                branch.child.as_ref().map(|it| it.id.clone())
            }
            _ => None,
        };
        let add = || self.handle.add_child(supervisor, child, requester());
        let (child, reply) = match id {
            Some(id) => self.stops.add_with_role(format!("{supervisor}/{id}"), role, add),
            None => add(),
        };

        let accepted = child.path().await;
        let handle = ChildHandle {
            path: accepted.as_deref().unwrap_or(supervisor).to_owned(),
            child,
            supervised: self.supervised.clone(),
            tasks: self.stops.tasks.clone(),
        };
        let confirmed = self.confirm_addition(verb, supervisor, &handle, reply, events).await;

        // A supervisor that is stopping replies at once, but the job may yet return a value.
        if confirmed.is_err() && accepted.is_some() && role == Role::Job {
            handle.ended().await;
        }
        confirmed.map(|()| handle)
    }

    /// Waits until the new child is ready. If the request was not accepted, the handle has the
    /// supervisor's path.
    async fn confirm_addition(
        &self,
        verb: &'static str,
        supervisor: &str,
        ChildHandle { path, child, .. }: &ChildHandle,
        reply: impl Future<Output = Result<Reply, InstanceError>>,
        mut events: broadcast::Receiver<Arc<Event>>,
    ) -> Result<(), Refused> {
        let refused = |kind, why: String| Refused::new(kind, verb, path, why);

        // The engine does not reply while the child waits for a dependency that stays down.
        let goal = || Goal::start(path, &[]);
        let judge =
            Judge::new(Goal { retries: Retries::Until(u64::MAX), ..goal() }, Phase::Requested);
        let reply = tokio::select! {
            biased;
            reply = reply => match reply {
                Ok(reply) => Ok(reply),
                Err(InstanceError::Closed(closed)) => Err(closed),
                Err(InstanceError::Arguments { why, .. }) => return Err(refused(RefusedKind::Invalid, why)),
            },
            Some(Err(unmet)) = self.verdict(judge, path, GRACE_BEFORE_REPLY), if path != supervisor => {
                let why = self.describe_unmet(&unmet, path);
                // If this fails, the child is already gone.
                let _ = self.terminate_and_delete(supervisor, leaf(path)).await;
                return Err(refused(RefusedKind::Blocked, why));
            }
        };
        self.reply_to_result(verb, path, reply, &mut events)?;

        // Once the child has ended, the records at its path may belong to another child.
        let verdict = tokio::select! {
            biased;
            Some(_) = child.end() => Ok(()),
            verdict = self.confirm_start(verb, path, goal()) => verdict,
        };
        match self.handle.final_run(child, path).await {
            Some(run) => {
                let lines = run.last_lines();
                goal()
                    .judge_end(path, run)
                    .map_err(|early| refused(RefusedKind::StartFailed, with_output(early, &lines)))
            }
            None => verdict,
        }
    }
}
