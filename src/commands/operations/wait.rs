//! How a command waits: polling, `--timeout`, and the messages that say what it is waiting for.
//!
//! The timeout and the messages run on threads of their own, so that they also work while the
//! command is blocked on a daemon or on `systemctl`.

use std::iter;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Roots;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::{is_within, parent, printable, span};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_runtime::verdict::waiting::{is_in_transition, next_change};
use woodward_server::control::api::{Step, requests};
use woodward_server::control::client::{self, Client};

use super::wait_messages::WaitMessages;

/// The time before the first query of the daemon. An ordinary command has finished by then.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The time between two queries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A query that takes longer counts as unanswered.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A command gives up on a daemon that has answered nothing for this long, as other clients do.
const MAX_SILENCE: Duration = Duration::from_secs(10);
const NO_ANSWER: &str = "the daemon to answer";

/// Yields at once and then after every `interval`, until `within` has passed. It is for conditions
/// that no response announces, such as the state of a cluster or the arrival of the next daemon.
pub(crate) fn attempts(interval: Duration, within: Duration) -> impl Iterator<Item = ()> {
    let end = clock::now() + within;
    let later = iter::from_fn(move || (clock::now() < end).then(|| Client::pause(interval)));
    iter::once(()).chain(later)
}

/// The `--timeout` option.
#[derive(Default, clap::Args)]
pub(crate) struct Timeout {
    /// Stop waiting after this time, e.g. 30s, and exit with 75
    #[arg(long, value_name = "TIME", value_parser = woodward_model::util::values::quantities::duration)]
    pub(crate) timeout: Option<Duration>,
}

/// What a command is waiting for.
#[derive(Clone)]
enum Subject {
    Text(String),
    /// A text that applies unless a busy service of the daemon at this socket delays an operation.
    /// The last field is the service that is known to delay this command, or is empty.
    TextOrBusy(String, PathBuf, String),
    /// The last field is what the daemon has reported. Without it, the cause is looked up in its
    /// status.
    Paths(PathBuf, Vec<String>, Option<String>),
}

/// Enforces the timeout of a command and reports what it is waiting for, until this value is
/// dropped.
pub(crate) struct WaitMonitor {
    subject: Arc<Mutex<Option<Subject>>>,
}

impl WaitMonitor {
    /// Starts watching. `action` completes the words "cannot …", as in `restart web`.
    pub(crate) fn start(action: &str, timeout: &Timeout) -> WaitMonitor {
        let hint = "the operation is not cancelled; check its progress with woodward status";
        WaitMonitor::start_with_hint(action, timeout, hint)
    }

    /// Starts watching a command that waits for `systemctl`.
    pub(crate) fn for_systemd(action: &str, timeout: &Timeout) -> WaitMonitor {
        let hint = "run systemctl list-jobs to see the pending jobs, and run the command again when they have finished";
        let wait = WaitMonitor::start_with_hint(action, timeout, hint);
        wait.waiting_for("systemd");
        wait
    }

    /// Like [`WaitMonitor::start`], with another hint for the timeout.
    pub(crate) fn start_with_hint(
        action: &str,
        timeout: &Timeout,
        hint: &'static str,
    ) -> WaitMonitor {
        let subject = Arc::new(Mutex::new(Some(Subject::Text(NO_ANSWER.to_owned()))));
        let watcher = Watcher { action: action.to_owned(), hint, subject: subject.clone() };
        if let Some(timeout) = timeout.timeout {
            watcher.clone().repeat_after(timeout, move |watcher| watcher.time_out(timeout));
        }
        let mut messages = WaitMessages::default();
        watcher.repeat_after(QUIET_TIME, move |watcher| watcher.report(&mut messages));
        WaitMonitor { subject }
    }

    /// The command now waits for the children at and below `paths`, or for all children if `paths`
    /// is empty.
    pub(crate) fn waiting_for_paths(&self, socket: &Path, paths: Vec<String>) {
        *self.subject.locked() = Some(Subject::Paths(socket.to_owned(), paths, None));
    }

    /// Takes note of a line of the response, in which the daemon may report what it is waiting for.
    pub(crate) fn note(&self, step: &Step) {
        if let Step::Fact(fact) = step
            && let EventData::Awaiting { awaited } = fact.event()
            && let Some(Subject::Paths(_, _, reported)) = &mut *self.subject.locked()
        {
            *reported = awaited.map(str::to_owned);
        }
    }

    /// The command now waits for `text`, which completes the words "waiting for …".
    pub(crate) fn waiting_for(&self, text: impl Into<String>) {
        let mut subject = self.subject.locked();
        *subject = Some(match subject.take() {
            Some(Subject::TextOrBusy(_, socket, known)) => {
                Subject::TextOrBusy(text.into(), socket, known)
            }
            _ => Subject::Text(text.into()),
        });
    }

    /// Makes a busy service of this daemon that delays an operation take precedence over
    /// [`WaitMonitor::waiting_for`]. Other services may delay other operations, so the service
    /// `known` is named first.
    pub(crate) fn look_for_busy_services(&self, socket: &Path, known: &str) {
        let mut subject = self.subject.locked();
        if let Some(Subject::Text(text) | Subject::TextOrBusy(text, ..)) = &*subject {
            *subject = Some(Subject::TextOrBusy(text.clone(), socket.to_owned(), known.to_owned()));
        }
    }
}

impl Drop for WaitMonitor {
    fn drop(&mut self) {
        *self.subject.locked() = None;
        report::show_progress("");
    }
}

#[derive(Clone)]
struct Watcher {
    action: String,
    hint: &'static str,
    /// `None` when the command has finished waiting.
    subject: Arc<Mutex<Option<Subject>>>,
}

impl Watcher {
    /// Calls `action` after `delay` and then at every poll interval, until the command has finished
    /// waiting.
    fn repeat_after(self, delay: Duration, mut action: impl FnMut(&Watcher) + Send + 'static) {
        let spawned = thread::Builder::new().spawn(move || {
            Client::pause(delay);
            while self.subject.locked().is_some() {
                action(&self);
                Client::pause(POLL_INTERVAL);
            }
        });
        // An operator must be able to stop services on a host that has run out of threads.
        if let Err(error) = spawned {
            report::print_stderr(format_args!(
                "warning: cannot start the thread for --timeout and progress messages: {error}"
            ));
        }
    }

    /// Reports what the command is waiting for, and gives up on a daemon that stays silent.
    fn report(&self, messages: &mut WaitMessages) {
        let Some(subject) = self.subject.locked().clone() else { return };
        let awaited = subject.describe();

        // The lock keeps the message from coming after the end of the wait.
        if let Some(_subject) = &*self.subject.locked() {
            messages.report(&awaited.text(), !matches!(awaited, Awaited::Unexplained(_)));
        }

        if let Subject::Paths(socket, ..) = &subject
            && matches!(awaited, Awaited::SilentDaemon)
            && let Some(problem) = stays_silent(socket)
        {
            self.exit(&problem);
        }
    }

    fn time_out(&self, timeout: Duration) {
        let Some(subject) = self.subject.locked().clone() else { return };
        let awaited = subject.describe();
        let why = format!("timed out after {} waiting for {}", span(timeout), awaited.text());
        let failure = Failure::new(Code::TryAgain, format!("cannot {}: {why}", self.action));
        let busy = "to interrupt the busy service, repeat the command with --now, or a shutdown without --when-idle";
        super::own_wait::cancel(|result| {
            self.exit(&match result {
                Some(Ok(())) => failure.hint(format!("the operation was cancelled; {busy}")),
                None if matches!(awaited, Awaited::Busy(_)) => failure.hint(busy),
                Some(Err(_)) | None => failure.hint(self.hint),
            });
        });
    }

    /// Exits the process, unless the command has finished in the meantime.
    fn exit(&self, failure: &Failure) {
        let subject = self.subject.locked();
        if subject.is_some() {
            failure.report();
            std::process::exit(failure.code.number().into());
        }
    }
}

/// What a command is waiting for at one moment.
enum Awaited {
    /// The description of a busy service that delays the operation.
    Busy(String),
    Other(String),
    /// The description of an operation for which no child is known to be responsible.
    Unexplained(String),
    SilentDaemon,
}

impl Awaited {
    fn text(&self) -> String {
        match self {
            Awaited::Busy(text) | Awaited::Other(text) | Awaited::Unexplained(text) => {
                printable(text).into_owned()
            }
            Awaited::SilentDaemon => NO_ANSWER.to_owned(),
        }
    }
}

impl Subject {
    fn describe(&self) -> Awaited {
        match self {
            Subject::Text(text) => Awaited::Other(text.clone()),
            Subject::TextOrBusy(text, socket, known) => {
                let rows = status(socket).unwrap_or_default();
                let known_first = rows.iter().filter(|row| row.path == *known).chain(&rows);
                describe_delay(known_first)
                    .or_else(|| describe_remote_delay(socket))
                    .unwrap_or_else(|| Awaited::Other(text.clone()))
            }
            Subject::Paths(socket, paths, reported) => {
                let Some(rows) = status(socket) else { return Awaited::SilentDaemon };

                match (describe_cause(&rows, paths), reported) {
                    (Awaited::Busy(_), Some(reported)) => Awaited::Busy(reported.clone()),
                    (_, Some(reported)) => Awaited::Other(reported.clone()),
                    (found @ Awaited::Unexplained(_), None) => {
                        describe_remote_delay(socket).unwrap_or(found)
                    }
                    (found, None) => found,
                }
            }
        }
    }
}

fn status(socket: &Path) -> Option<Vec<ChildState>> {
    Some(
        block_on(client::call_within(QUERY_TIMEOUT, socket, requests::Status::default()))?
            .ok()?
            .rows,
    )
}

/// Describes the first of these services that delays an operation because it is busy.
fn describe_delay<'a>(mut rows: impl Iterator<Item = &'a ChildState>) -> Option<Awaited> {
    rows.find_map(|row| Some(Awaited::Busy(format!("{}, which is {}", row.path, row.delay()?))))
}

/// Describes the first service on another host that delays an operation of this daemon.
fn describe_remote_delay(socket: &Path) -> Option<Awaited> {
    let waits =
        block_on(client::call_within(QUERY_TIMEOUT, socket, requests::Waits::default()))?.ok()?;
    let service =
        waits.iter().flat_map(|wait| &wait.services).find(|service| service.host.is_some())?;

    Some(Awaited::Busy(format!("{}, which is {}", service.name(), service.reason.text())))
}

/// Describes what the children at and below `paths` are waiting for.
fn describe_cause(rows: &[ChildState], paths: &[String]) -> Awaited {
    let roots = Roots::new(rows);
    let is_meant =
        |row: &&ChildState| paths.is_empty() || paths.iter().any(|path| is_within(&row.path, path));
    let busy = rows
        .iter()
        .filter(is_meant)
        .filter(|row| is_in_transition(row) || row.state == State::Waiting);
    // A request also waits while the supervisor is busy with a sibling.
    let siblings = paths.iter().filter_map(|path| roots.active_child(parent(path)?));
    let cause =
        busy.chain(siblings).map(|row| roots.root_of(row)).find(|root| is_in_transition(root));
    let cause = cause.map(|root| Awaited::Other(next_change(root)));
    let is_in_tree = |row: &&ChildState| {
        paths.iter().any(|path| ChildPath::new(path).tree() == ChildPath::new(&row.path).tree())
    };
    // Other services of the tree may be delaying other operations.
    let meant_first = rows.iter().filter(is_meant).chain(rows).filter(is_in_tree);
    cause.or_else(|| describe_delay(meant_first)).unwrap_or_else(|| match paths.first() {
        Some(path) => Awaited::Unexplained(format!("the operation on {path} to finish")),
        None => Awaited::Unexplained("the operation to finish".to_owned()),
    })
}

/// Returns the error to report if the daemon accepts a query and does not answer it.
fn stays_silent(socket: &Path) -> Option<Failure> {
    block_on(async {
        let query = tokio::time::timeout(
            MAX_SILENCE,
            client::call_within(Duration::MAX, socket, requests::About),
        );
        query.await.err()?;
        Some(client::silent(socket, MAX_SILENCE).await)
    })?
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Option<T> {
    Some(tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?.block_on(future))
}
