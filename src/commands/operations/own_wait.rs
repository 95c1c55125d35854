//! Keeps a command attached to its own operation while that waits for a busy service.
//!
//! The wait does not depend on the connection. So the command reconnects when its daemon is
//! replaced, and cancels the wait explicitly on Ctrl-C, SIGTERM and `--timeout`. The daemon reports
//! a wait only when a service has turned out to be busy, so the command chooses the ID itself.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once};
use std::time::Duration;

use nix::sys::signal::{Signal, raise};
use serde::{Deserialize, Serialize};
use woodward_host::os::own_process::signal_pipe::SignalPipe;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::waits;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sync::Locked;
use woodward_server::control::api::requests::Operation;
use woodward_server::control::api::{Step, requests};
use woodward_server::control::client::{self, Client, Endpoint};
use woodward_server::control::target::invalid_response;

use super::wait::{attempts, block_on};

/// How long a command waits for the next daemon.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// How long an interrupt waits for the next daemon, to cancel a wait that survives the previous
/// one.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
/// How many requests in a row may end without a line before the command gives up.
const MAX_EMPTY_RESPONSES: u32 = 3;

/// The socket of the daemon, and what an interrupt cancels there.
static OWN_WAIT: Mutex<Option<(PathBuf, Cancellable)>> = Mutex::new(None);
/// What an interrupt prints if there is no such wait.
static INTERRUPT_TEXT: Mutex<Option<String>> = Mutex::new(None);

/// A wait that this process causes.
pub(crate) enum Cancellable {
    /// The request may wait under one of these IDs.
    Expected(Vec<String>),
    /// The daemon has reported a wait with this ID.
    Reported(String),
}

/// The line on standard error by which a command under `-H` names its wait to the bridge.
#[derive(Serialize, Deserialize)]
pub(crate) struct OwnWait {
    pub socket: PathBuf,
    pub id: String,
}

/// Sends the request for an operation, and passes each line of the response to `on_step`, as text
/// and parsed.
pub(crate) fn stream(
    client: &Client,
    endpoint: &Endpoint,
    mut operation: Operation,
    mut on_step: impl FnMut(&str, Step),
) -> Result<(), Failure> {
    let mut own: Option<String> = None;
    let mut empty_responses = 0;
    let mut first_refusal = None;

    let result = loop {
        empty_responses += 1;
        let result = send(client, endpoint, operation, |text| {
            let step: Step =
                serde_json::from_str(text).map_err(|error| invalid_response(&error))?;
            empty_responses = 0;
            first_refusal = None;

            match &step {
                Step::Fact(fact) if fact.has_kind(EventKind::Deferred) && fact.marks().own => {
                    own = fact.marks().wait.map(str::to_owned);
                    if let Some(id) = own.clone() {
                        cancel_on_interrupt(&endpoint.socket, Cancellable::Reported(id));
                    }
                }
                // A change that has taken effect is followed through its revisions.
                Step::Forecast(_) | Step::Outcome { .. } => {
                    own = None;
                    forget();
                }
                Step::Plan { .. } if own.is_none() => forget(),
                _ => {}
            }
            on_step(text, step);
            Ok(())
        });

        let Some(id) = &own else { break result };
        if empty_responses == 0 {
            print_stderr(
                "lost the connection to the daemon; reconnecting to the waiting operation",
            );
        } else {
            first_refusal = first_refusal.or_else(|| result.clone().err());
        }
        if empty_responses >= MAX_EMPTY_RESPONSES || !is_known_to_next_daemon(client, endpoint, id)
        {
            break match first_refusal {
                Some(refusal) => Err(refusal),
                None => result,
            };
        }
        operation = Operation::Resumed(requests::FollowWait::of(id));
    };

    forget();
    result
}

/// Like [`Client::follow`], but an interrupt cancels the request from now on if it waits for a busy
/// service.
fn send(
    client: &Client,
    endpoint: &Endpoint,
    operation: Operation,
    line: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    client.follow(endpoint, cancellable(endpoint, operation), line)
}

/// Makes an interrupt cancel a request from now on if it waits for a busy service.
pub(super) fn cancellable(endpoint: &Endpoint, mut operation: Operation) -> Operation {
    if let Some(wait_id) = operation.wait_id() {
        let id = waits::new_id();
        cancel_on_interrupt(&endpoint.socket, Cancellable::Expected(vec![id.clone()]));
        *wait_id = Some(id);
    }
    operation
}

fn is_known_to_next_daemon(client: &Client, endpoint: &Endpoint, id: &str) -> bool {
    for () in attempts(RECONNECT_INTERVAL, RECONNECT_TIMEOUT).skip(1) {
        match client.call(endpoint, requests::Waits { id: Some(id.to_owned()) }) {
            Ok(_) => return true,
            Err(problem) if problem.code == Code::Usage => break,
            Err(_) => {}
        }
    }
    false
}

/// Makes Ctrl-C, SIGTERM and `--timeout` cancel this wait before they terminate the process.
pub(crate) fn cancel_on_interrupt(socket: &Path, wait: Cancellable) {
    if std::env::var_os(client::REQUESTER_VARIABLE).is_some() {
        for id in wait.ids() {
            let own = OwnWait { socket: socket.to_owned(), id: id.clone() };
            if let Ok(line) = serde_json::to_string(&own) {
                print_stderr(line);
            }
        }
    }

    *OWN_WAIT.locked() = Some((socket.to_owned(), wait));
    catch_interrupts();
}

/// Makes Ctrl-C and SIGTERM print `text` if they find no wait to cancel, so that an operation that
/// goes on does not look cancelled.
pub(crate) fn report_at_interrupt(text: String) {
    // Under `-H`, the bridge reports an interrupt.
    if std::env::var_os(client::REQUESTER_VARIABLE).is_none() {
        *INTERRUPT_TEXT.locked() = Some(text);
        catch_interrupts();
    }
}

fn catch_interrupts() {
    static CATCHING: Once = Once::new();

    CATCHING.call_once(|| {
        let caught = SignalPipe::new(&[Signal::SIGINT, Signal::SIGTERM]).and_then(|signals| {
            std::thread::Builder::new().spawn(move || cancel_at_signal(signals))
        });
        if let Err(error) = caught {
            print_stderr(format_args!("warning: Ctrl-C will not cancel this operation: {error}"));
        }
    });
}

/// Undoes [`cancel_on_interrupt`]. It blocks while an interrupt is being handled, which decides the
/// exit status.
pub(crate) fn forget() {
    *OWN_WAIT.locked() = None;
}

fn cancel_at_signal(signals: SignalPipe) {
    let Ok(number) = signals.receive() else { return };
    // A second Ctrl-C terminates the process even if the daemon hangs.
    drop(signals);

    cancel(|result| {
        match result {
            Some(Ok(())) => print_stderr("the operation was cancelled"),
            Some(Err(failure)) => print_stderr(failure.render()),
            None => {
                if let Some(text) = &*INTERRUPT_TEXT.locked() {
                    print_stderr(text);
                }
            }
        }
        // If the signal is ignored, the command goes on to report the outcome.
        let _ = Signal::try_from(i32::from(number)).and_then(raise);
    });
}

/// Cancels the wait of this process, and passes the result to `then`, or `None` if there is no such
/// wait.
pub(super) fn cancel(then: impl FnOnce(Option<Result<(), Failure>>)) {
    let own = OWN_WAIT.locked();
    then(own.as_ref().and_then(|(socket, wait)| wait.cancel(socket)));
}

impl Cancellable {
    fn ids(&self) -> &[String] {
        match self {
            Cancellable::Expected(ids) => ids,
            Cancellable::Reported(id) => std::slice::from_ref(id),
        }
    }

    /// Returns `None` if the request turns out not to wait.
    fn cancel(&self, socket: &Path) -> Option<Result<(), Failure>> {
        let cancel = |id: &String| block_on(client::call(socket, requests::CancelWait::of(id)));
        let hint = "the operation is not cancelled; see woodward waits";

        match self {
            Cancellable::Expected(ids) => {
                ids.iter().filter_map(cancel).any(|it| it.is_ok()).then_some(Ok(()))
            }
            Cancellable::Reported(id) => {
                let mut result = None;
                for () in attempts(RECONNECT_INTERVAL, CANCEL_TIMEOUT) {
                    result = Some(cancel(id)?.map(drop).map_err(|problem| problem.hint(hint)));
                    if !matches!(
                        result,
                        Some(Err(Failure { code: Code::NoDaemon | Code::TryAgain, .. }))
                    ) {
                        break;
                    }
                }
                result
            }
        }
    }
}
