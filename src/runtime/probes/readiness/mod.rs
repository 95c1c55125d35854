//! Readiness probes, which decide when a started service counts as ready.
//!
//! A probe is tried at once and again after 100 ms. The delay then grows by a factor of 1.3, up to
//! 1 s. Each attempt has its own timeout. Probing stops at the first success or when the process
//! exits. The engine enforces the overall timeout (`within`) and the time for which a service must
//! stay ready (`settle`).
//!
//! Three conditions are not polled: the service itself signals `notify` and `fd`, and `log` watches
//! its output.

mod corba_call;
mod corbaloc;
pub mod device;
pub mod file;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod http;
#[cfg(all(feature = "full", feature = "tls"))]
mod https;
mod net;

use std::fmt::{self, Display};
use std::future::Future;
use std::time::Duration;

use corbaloc::corbaloc;
pub(crate) use file::file_exists;
#[cfg(feature = "full")]
pub use file::written_since;
pub use file::{FileStamp, LastObservation, file, still_fresh};
pub(crate) use http::has_status;
use http::http;
pub use net::newline;
pub(crate) use net::published_port;
use net::{tcp, unix};
#[cfg(feature = "full")]
use woodward_host::os::sidecar::CommandError;
use woodward_model::plan::Probe;
use woodward_model::plan::probe_options::ConfiguredProbe;
use woodward_model::util::values::durations::span;

/// The delay after the first attempt.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest delay between two attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The timeout of an attempt that connects to a socket or reads a file.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of one run of a probe command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why an attempt failed. It is displayed as `127.0.0.1:3201: connection refused`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotReady {
    /// The address, file or program that the result is about.
    pub(crate) subject: Option<String>,
    /// What went wrong, such as `connection refused`.
    pub(crate) result: String,
    /// Whether the subject is a program that has run, and that no signal is known to have killed.
    pub(crate) has_exited: bool,
    /// Whether woodward lacked a process, a descriptor or memory to run the probe. Such a failure
    /// says nothing about the service.
    pub is_inconclusive: bool,
}

impl NotReady {
    pub fn new(result: impl Into<String>) -> NotReady {
        NotReady { result: result.into(), ..NotReady::default() }
    }

    pub(crate) fn about(subject: impl Display, result: impl Into<String>) -> NotReady {
        NotReady { subject: Some(subject.to_string()), ..NotReady::new(result) }
    }

    pub(crate) fn inconclusive(result: impl Into<String>) -> NotReady {
        NotReady { is_inconclusive: true, ..NotReady::new(result) }
    }

    fn from_io_error(subject: impl Display, error: &std::io::Error) -> NotReady {
        use std::io::ErrorKind::*;
        let result = match error.kind() {
            ConnectionRefused => "connection refused".to_owned(),
            NotFound => "does not exist".to_owned(),
            UnexpectedEof => "closed without a response".to_owned(),
            _ => error.to_string(),
        };
        let is_inconclusive = is_resource_shortage(error);
        NotReady { is_inconclusive, ..NotReady::about(subject, result) }
    }

    /// Appends the last line of a command's output, if there is one.
    pub fn with_output(mut self, line: Option<impl Display>) -> NotReady {
        if let Some(line) = line {
            self.result += &format!(": {line}");
        }
        self
    }
}

impl Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Some(subject) => write!(f, "{subject}: {}", self.result),
            None => f.write_str(&self.result),
        }
    }
}

#[cfg(feature = "full")]
impl From<CommandError> for NotReady {
    fn from(error: CommandError) -> NotReady {
        match error {
            CommandError::Status(program, status) => NotReady {
                has_exited: status.code().is_some(),
                ..NotReady::about(program, status.to_string())
            },
            CommandError::Io(program, error) => NotReady::about(program, error.to_string()),
            CommandError::Empty | CommandError::Pipe(_) => NotReady::new(error),
        }
    }
}

/// Appends the reason of the last failed attempt to the description of a probe:
/// `tcp 127.0.0.1:80 (connection refused)`.
pub(crate) fn with_last_result(probe: String, why: Option<&NotReady>) -> String {
    match why {
        Some(NotReady { subject: Some(subject), result, .. }) if probe.contains(subject) => {
            format!("{probe} ({result})")
        }
        Some(why) => format!("{probe} ({why})"),
        None => probe,
    }
}

/// Returns whether an error means that woodward itself has run out of descriptors or memory.
pub(crate) fn is_resource_shortage(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS))
}

/// Returns the `host:port` that a probe connects to, if there is exactly one.
pub fn probed_address(probe: &Probe) -> Option<String> {
    match probe {
        Probe::Tcp(address) => Some(address.clone()),
        Probe::Http { url, .. } => woodward_model::tree::service::addresses::of_url(url),
        Probe::Corbaloc(reference) => {
            let (mut addresses, _) = corbaloc::parse(reference)?;
            if addresses.len() == 1 { addresses.pop() } else { None }
        }
        _ => None,
    }
}

/// Runs one attempt of a network probe. Returns `None` for any other kind of probe.
pub async fn try_network_probe(probe: ConfiguredProbe<'_>) -> Option<Result<(), NotReady>> {
    Some(match probe.kind {
        Probe::Tcp(address) => tcp(address).await,
        Probe::Unix(path) => unix(path).await,
        Probe::Http { url, status } => http(url, *status, probe.http).await,
        Probe::Corbaloc(reference) => match probe.operation {
            Some(operation) => corbaloc::call(reference, operation).await,
            None => corbaloc(reference).await,
        },
        Probe::Exec(_) | Probe::Notify | Probe::Fd(_) | Probe::Log(_) | Probe::File { .. } => {
            return None;
        }
    })
}

/// Repeats `attempt` until it succeeds, with the timeout `within` for each. `on_failure` is called
/// whenever the reason for the failure changes.
pub async fn poll_until_ready<F>(
    within: Duration,
    mut attempt: impl FnMut() -> F,
    mut on_failure: impl FnMut(&NotReady),
) where
    F: Future<Output = Result<(), NotReady>>,
{
    let mut pause = FIRST_RETRY_DELAY;
    let mut last = None;
    loop {
        let outcome = match tokio::time::timeout(within, attempt()).await {
            Ok(outcome) => outcome,
            Err(_) => Err(NotReady::new(format!("no answer within {}", span(within)))),
        };
        match outcome {
            Ok(()) => return,
            Err(why) if last.as_ref() == Some(&why) => {}
            Err(why) => {
                on_failure(&why);
                last = Some(why);
            }
        }
        tokio::time::sleep(pause).await;
        pause = pause.mul_f64(1.3).min(MAX_RETRY_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_resource_shortage_makes_an_attempt_inconclusive() {
        let of = |number| {
            NotReady::from_io_error("h:1", &std::io::Error::from_raw_os_error(number))
                .is_inconclusive
        };
        assert!(of(libc::EMFILE) && of(libc::ENOMEM));
        // EAGAIN means that the backlog of a Unix socket is full.
        assert!(!of(libc::ECONNREFUSED) && !of(libc::EAGAIN));
    }

    #[test]
    fn the_last_result_names_its_subject_unless_the_probe_does() {
        let show = |why: NotReady| with_last_result("file /a".to_owned(), Some(&why));
        assert_eq!(show(NotReady::about("/a", "does not exist")), "file /a (does not exist)");
        assert_eq!(show(NotReady::about("/b", "does not exist")), "file /a (/b: does not exist)");
        assert_eq!(show(NotReady::new("no answer within 3s")), "file /a (no answer within 3s)");
    }

    #[tokio::test(start_paused = true)]
    async fn retry_delays_grow_up_to_one_second() {
        let began = tokio::time::Instant::now();
        let at = RefCell::new(Vec::new());
        let attempt = || async {
            at.borrow_mut().push(began.elapsed().as_millis());
            if at.borrow().len() < 14 { Err(NotReady::new("not yet")) } else { Ok(()) }
        };
        poll_until_ready(ATTEMPT_TIMEOUT, attempt, |_| {}).await;
        let at = at.into_inner();
        let pauses: Vec<_> = at.windows(2).map(|w| w[1] - w[0]).collect();
        assert_eq!(at[0], 0);
        assert!((100..=102).contains(&pauses[0]), "{pauses:?}");
        assert!(pauses.windows(2).all(|w| w[0] <= w[1] + 1), "{pauses:?}");
        assert!((1000..=1001).contains(pauses.last().unwrap()), "{pauses:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_hangs_times_out_and_is_retried() {
        let attempts = RefCell::new(0);
        let attempt = || async {
            *attempts.borrow_mut() += 1;
            if *attempts.borrow() == 1 {
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        let reported = RefCell::new(Vec::new());
        poll_until_ready(Duration::from_secs(3), attempt, |why| {
            reported.borrow_mut().push(why.to_string())
        })
        .await;
        assert_eq!(reported.into_inner(), ["no answer within 3s"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_failure_reason_is_reported_once() {
        let reasons = RefCell::new(vec!["b", "b", "a", "a", "a"]);
        let attempt = || async {
            match reasons.borrow_mut().pop() {
                Some(why) => Err(NotReady::new(why)),
                None => Ok(()),
            }
        };
        let reported = RefCell::new(Vec::new());
        poll_until_ready(ATTEMPT_TIMEOUT, attempt, |why| {
            reported.borrow_mut().push(why.to_string())
        })
        .await;
        assert_eq!(reported.into_inner(), ["a", "b"]);
    }
}
