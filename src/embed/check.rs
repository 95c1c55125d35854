//! Readiness probes and health checks, including those that are closures of the embedding program.

use std::collections::HashSet;
use std::fmt::{self, Debug, Display};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::spec::{Children, Kind, Supervisor};
use woodward_model::plan::{Check, Health, Plan, Probe, WorkerPlan};
use woodward_runtime::embedding::task::{CHECK_PREFIX, CheckFn};

use super::BuildError;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);
const DEFAULT_MISSES: u32 = 3;

/// A readiness or health check that calls a closure. Create it with [`check()`].
///
/// The timing methods apply only when it is passed to [`Child::health`](super::Child::health).
#[derive(Clone)]
pub struct OwnCheck {
    closure: CheckFn,
    every: Duration,
    timeout: Duration,
    misses: u32,
    start_after: Duration,
}

/// A readiness condition for [`Child::ready`](super::Child::ready). It converts from a [`Probe`] or
/// from the result of [`check()`].
#[derive(Clone, Debug)]
pub struct Condition(pub(super) CheckSpec<Probe>);

/// A health check for [`Child::health`](super::Child::health). It converts from a [`Probe`], a
/// [`Health`] or the result of [`check()`].
#[derive(Clone, Debug)]
pub struct Checks(pub(super) CheckSpec<Health>);

/// The definition of a probe or health check, with its closure if it has one.
#[derive(Clone)]
pub(super) struct CheckSpec<T> {
    pub(super) definition: T,
    pub(super) closure: Option<CheckFn>,
}

/// Creates a readiness or health check from an async closure. The check passes if the closure
/// returns `Ok`.
///
/// The closure runs on the runtime in which [`Builder::start`](super::Builder::start) was called. A
/// panic counts as a failed check. Keep the error message to one short line, because
/// `woodward status` and `woodward why` show it. The error is formatted with `{:#}`, which includes
/// the causes of an `anyhow::Error`. For other error types, use [`error_chain`](super::error_chain)
/// to keep them.
///
/// While other code blocks all threads of that runtime, the check has no answer, which is not a
/// failure.
///
/// As a health check, it runs every 10 s with a timeout of 3 s, and the child is unhealthy after 3
/// consecutive failures. The methods of [`OwnCheck`] change these defaults.
///
/// # Examples
/// ```
/// use std::time::Duration;
/// use woodward::embed::{Service, check};
///
/// async fn ping() -> std::io::Result<()> {
///     tokio::net::TcpStream::connect("127.0.0.1:4000").await.map(drop)
/// }
/// let mount = Service::new("mount", ["mountd"])
///     .ready(check(ping), Duration::from_secs(30))
///     .health(check(ping));
/// ```
pub fn check<F, E>(ask: impl Fn() -> F + Send + Sync + 'static) -> OwnCheck
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    OwnCheck {
        closure: box_check(ask),
        every: DEFAULT_INTERVAL,
        timeout: DEFAULT_TIMEOUT,
        misses: DEFAULT_MISSES,
        start_after: Duration::ZERO,
    }
}

pub(super) fn box_check<F, E>(ask: impl Fn() -> F + Send + Sync + 'static) -> CheckFn
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    Arc::new(move || {
        let answer = ask();
        Box::pin(async move { answer.await.map_err(|error| format!("{error:#}")) })
    })
}

impl OwnCheck {
    /// Sets the interval from the start of one health check to the start of the next. The default
    /// is 10 s.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::check;
    ///
    /// # async fn ping() -> std::io::Result<()> { Ok(()) }
    /// let health = check(ping).every(Duration::from_secs(1));
    /// ```
    pub fn every(mut self, time: Duration) -> OwnCheck {
        self.every = time;
        self
    }

    /// Sets how long one health check may take before it counts as failed. The default is 3 s.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::check;
    ///
    /// # async fn ping() -> std::io::Result<()> { Ok(()) }
    /// let health = check(ping).timeout(Duration::from_millis(500));
    /// ```
    pub fn timeout(mut self, time: Duration) -> OwnCheck {
        self.timeout = time;
        self
    }

    /// Sets how many consecutive failures make the child unhealthy. The default is 3, and the
    /// minimum is 1.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::check;
    ///
    /// # async fn ping() -> std::io::Result<()> { Ok(()) }
    /// let health = check(ping).misses(1);
    /// ```
    pub fn misses(mut self, misses: u32) -> OwnCheck {
        self.misses = misses.max(1);
        self
    }

    /// Sets a delay between the child becoming ready and its first health check. By default, there
    /// is none.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::check;
    ///
    /// # async fn ping() -> std::io::Result<()> { Ok(()) }
    /// let health = check(ping).start_after(Duration::from_secs(60));
    /// ```
    pub fn start_after(mut self, time: Duration) -> OwnCheck {
        self.start_after = time;
        self
    }
}

impl From<Probe> for Condition {
    fn from(definition: Probe) -> Condition {
        Condition(CheckSpec { definition, closure: None })
    }
}

impl From<OwnCheck> for Condition {
    fn from(check: OwnCheck) -> Condition {
        Condition(CheckSpec { definition: closure_probe("ready"), closure: Some(check.closure) })
    }
}

impl From<Health> for Checks {
    fn from(definition: Health) -> Checks {
        Checks(CheckSpec { definition, closure: None })
    }
}

impl From<Probe> for Checks {
    fn from(probe: Probe) -> Checks {
        Checks::from(Health {
            check: Check::Probe(probe),
            every: DEFAULT_INTERVAL,
            timeout: DEFAULT_TIMEOUT,
            misses: DEFAULT_MISSES,
            start_after: Duration::ZERO,
        })
    }
}

impl From<OwnCheck> for Checks {
    fn from(check: OwnCheck) -> Checks {
        let OwnCheck { closure, every, timeout, misses, start_after } = check;
        let health = Health {
            check: Check::Probe(closure_probe("health")),
            every,
            timeout,
            misses,
            start_after,
        };
        Checks(CheckSpec { definition: health, closure: Some(closure) })
    }
}

/// Returns the probe that represents a closure in a plan: a command of the form `@NAME`.
fn closure_probe(name: &str) -> Probe {
    Probe::Exec(vec![format!("{CHECK_PREFIX}{name}")])
}

/// Like [`require_registered`] for a whole tree. A child that starts only on request gets a warning
/// instead, because a program that never starts it works without its check.
pub(super) fn require_registered_at_start(
    plan: &Plan,
    is_registered: impl Fn(&str) -> bool,
) -> Result<(), BuildError> {
    let started: HashSet<usize> = started_with(&plan.tree.root).into_iter().collect();

    for (index, worker) in plan.workers.iter().enumerate() {
        match require_registered(std::slice::from_ref(worker), &is_registered) {
            Ok(()) => {}
            Err(error) if started.contains(&index) => return Err(error),
            Err(BuildError { path, why }) => tracing::warn!("{path}: {why}"),
        }
    }
    Ok(())
}

/// Returns the indices in the plan of the workers that start with a supervisor.
fn started_with(supervisor: &Supervisor) -> Vec<usize> {
    if matches!(supervisor.children, Children::Template(_)) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for child in supervisor.list() {
        match &child.kind {
            Kind::Worker(worker) if !worker.manual => found.push(worker.key.0 as usize),
            Kind::Supervisor(below) if !below.manual => found.extend(started_with(below)),
            _ => {}
        }
    }
    found
}

/// Fails if a child names a check that the program has not registered, and that could therefore
/// never pass.
pub(super) fn require_registered(
    workers: &[WorkerPlan],
    is_registered: impl Fn(&str) -> bool,
) -> Result<(), BuildError> {
    for worker in workers {
        for name in closure_names(worker) {
            let key = format!("{CHECK_PREFIX}{name}");
            // A name with an argument of a template is known only when an instance starts.
            let has_argument = name.contains("${arg.");
            if !has_argument
                && !is_registered(&key)
                && !is_registered(&format!("{}{key}", worker.path))
            {
                let why = format!(
                    "it uses {key}, but the program has not registered a check named {name:?}"
                );
                return Err(BuildError { path: worker.path.clone(), why });
            }
        }
    }
    Ok(())
}

/// Returns the names of the closures that a child calls, without their prefix.
fn closure_names(worker: &WorkerPlan) -> Vec<&str> {
    let mut names = Vec::from_iter(worker.ready.as_ref().and_then(Probe::closure));
    if let Some(Health { check: Check::Probe(probe), .. }) = &worker.health {
        names.extend(probe.closure());
    }
    if let Some(busy) = &worker.busy {
        names.extend(busy.probe.closure());
        for command in busy.drain.iter().chain(&busy.resume) {
            names.extend(command.first().and_then(|program| program.strip_prefix(CHECK_PREFIX)));
        }
    }
    names
}

impl Debug for OwnCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnCheck")
            .field("every", &self.every)
            .field("misses", &self.misses)
            .finish_non_exhaustive()
    }
}

impl<T: Debug> Debug for CheckSpec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.definition.fmt(f)
    }
}

/// Formats an error with its [sources](std::error::Error::source), separated by colons, as woodward does for
/// the error of a task or an actor. A source that the error before it already quotes is left out.
///
/// Use it in a [check](check()), whose error is known only by its `Display` text.
///
/// # Examples
/// ```
/// #[derive(Debug, thiserror::Error)]
/// #[error("cannot slew")]
/// struct Slew(#[source] std::io::Error);
///
/// let error = Slew(std::io::Error::other("the serial line is gone"));
/// assert_eq!(woodward::embed::error_chain(&error), "cannot slew: the serial line is gone");
/// ```
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    woodward_runtime::embedding::task::error_chain(error)
}

#[cfg(test)]
mod tests {
    use crate::embed::Builder;

    #[test]
    fn only_a_child_that_starts_with_the_tree_needs_its_check() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("t.toml");

        for (autostart, refused) in [(true, Some("t/camera")), (false, None)] {
            let child = format!(
                "id = 'camera'\ncommand = 'sleep 9'\nhealth.exec = '@cold'\nautostart = {autostart}"
            );
            std::fs::write(&file, format!("id = 't'\n[[child]]\n{child}")).unwrap();

            let error = Builder::read(&file).unwrap().prepare().err();
            assert_eq!(error.map(|error| error.path).as_deref(), refused);
        }
    }
}
