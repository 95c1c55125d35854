//! One ssh connection to the bridge on a host.
#![allow(
    clippy::disallowed_methods,
    reason = "a client starts ssh, and there is no keeper in this process"
)]

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, DuplexStream};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, pipe};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use woodward_host::os::{clock, procfs};
use woodward_host::record::format::{printable, span};
use woodward_host::settings::Settings;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::Process;
use super::mux::Mux;
use super::protocol::{self, GREETING, HEARTBEAT_INTERVAL, Query, Request, Survey};
use crate::control::api::ApiError;

/// How much a login script may print before the greeting.
const MAX_PREAMBLE: u64 = 1 << 20;
/// How much of the end of ssh's standard error is kept.
const MAX_ERRORS: usize = 4096;
/// The time that ssh gets to exit after it has closed the connection.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The options that keep the user's configuration for interactive logins out of the connection. scp
/// sets them too.
const SSH_OPTIONS: [&str; 3] =
    ["-oClearAllForwardings=yes", "-oRemoteCommand=none", "-oPermitLocalCommand=no"];
/// How the lines begin with which ssh reports a closed connection without giving a cause.
const CLOSED: [&str; 5] = [
    "kex_exchange_identification:",
    "banner exchange:",
    "Connection closed by",
    "Connection reset by",
    "stdio forwarding failed",
];
/// How the warnings of ssh begin, which never cause a failure. OpenSSH 10 prints lines with
/// asterisks about a server without post-quantum key exchange.
const WARNINGS: [&str; 2] = ["Warning: Permanently added", "** "];
/// How many dropped connections are retried at a time. By default, sshd drops some while ten logins
/// are under way.
const RETRY_SLOTS: usize = 5;
/// The delays before the retries of a dropped connection, in milliseconds.
const RETRY_DELAYS: [u64; 5] = [100, 300, 600, 1200, 2400];
/// A host's clock counts as wrong if it is off by more milliseconds than this.
const CLOCK_TOLERANCE: u64 = 2000;

/// Returns the time to wait after another failed connection. Many failed logins in a row would get
/// the operator banned.
pub fn longer_delay(delay: Duration) -> Duration {
    (delay * 2).min(Duration::from_secs(30))
}

/// How hosts are reached.
#[derive(Clone)]
pub struct Transport {
    ssh: Vec<String>,
    program: Vec<String>,
    /// The time after which a silent host counts as unknown.
    timeout: Duration,
    retries: Arc<Semaphore>,
}

impl Transport {
    pub fn new(settings: &Settings, timeout: Option<Duration>) -> Result<Transport, Failure> {
        let words = |key: &str, text: &str| {
            shlex::split(text).filter(|words| !words.is_empty()).ok_or_else(|| {
                Failure::new(
                    Code::Config,
                    format!("cannot use the setting {key}: it is empty or has an unclosed quote"),
                )
                .hint("woodward settings shows where it is set")
            })
        };
        Ok(Transport {
            ssh: words("ssh_command", &settings.ssh_command)?,
            program: words("remote_program", &settings.remote_program)?,
            timeout: timeout.unwrap_or(settings.host_timeout.0),
            retries: Arc::new(Semaphore::new(RETRY_SLOTS)),
        })
    }

    /// Connects to `host` unless there is a `link` already, and asks what runs there.
    pub async fn survey(
        &self,
        host: &str,
        link: Option<Link>,
        query: &Query,
    ) -> Result<(Link, Survey), ApiError> {
        let mut answer = self.survey_once(host, link, query).await;
        let mut slot = None;
        for delay in RETRY_DELAYS {
            if !answer.as_ref().is_err_and(|failed| failed.was_dropped) {
                break;
            }
            if slot.is_none() {
                slot = self.retries.acquire().await.ok();
            }
            tokio::time::sleep(Duration::from_millis(delay)).await;
            answer = self.survey_once(host, None, query).await;
        }
        answer.map_err(|failed| failed.problem)
    }

    async fn survey_once(
        &self,
        host: &str,
        link: Option<Link>,
        query: &Query,
    ) -> Result<(Link, Survey), FailedAttempt> {
        let ask = async {
            let link = match link.filter(|link| link.lost.get().is_none()) {
                Some(link) => link,
                None => self.connect(host).await?,
            };

            let asked = clock::wall();
            let survey =
                protocol::read(&mut link.request(&Request::Survey(query.clone())).await).await;
            let mut survey: Survey = survey.map_err(|error| link.problem(&error))?;

            // The host reads its clock last, but the response may have been slow.
            let answered = clock::wall();
            let plausible = asked.saturating_sub(CLOCK_TOLERANCE)..=answered + CLOCK_TOLERANCE;
            if let Some(now) = survey.now.filter(|now| !plausible.contains(now)) {
                survey.clock_ahead = now.wrapping_sub(answered) as i64;
            }
            Ok((link, survey))
        };

        timeout(self.timeout, ask).await.unwrap_or_else(|_| {
            let why = format!("no answer within {}", span(self.timeout));
            Err(ApiError::of_connection(Code::TryAgain, &format!("cannot reach {host}"), &why)
                .hint(format!(
                    "check the host with ssh {host} woodward status, or raise --host-timeout"
                ))
                .into())
        })
    }

    async fn connect(&self, host: &str) -> Result<Link, FailedAttempt> {
        let (mut ssh, stream) = self.spawn(host).map_err(|error| {
            let why = format!("cannot run {}: {error}", self.ssh[0]);
            ApiError::of_connection(Code::NoDaemon, &format!("cannot reach {host}"), &why)
                .hint("install an ssh client, or change the setting ssh_command")
        })?;

        let (reader, writer) = stream.into_split();
        let mut reader = BufReader::new(reader);
        if !find_greeting(&mut reader).await {
            let (code, message) = ssh.finish().await;
            return Err(self.explain(host, code, &message));
        }

        let link = Link { host: host.into(), mux: Mux::new(writer), lost: Arc::default() };
        let watched = link.clone();
        let silence = self.timeout.max(4 * HEARTBEAT_INTERVAL);

        // When this program exits, ssh sees the end of its input and exits too. Killing it would
        // also cut the other sessions of a shared connection.
        let child = ssh.process.0.take();
        spawn(async move {
            let error = watched.mux.receive(reader, silence, drop).await;
            ssh.process.0 = child;
            let why = match error.kind() {
                ErrorKind::TimedOut => format!("silent for {}", span(silence)),
                ErrorKind::InvalidData => "it sent invalid data".to_owned(),
                _ => ssh.finish().await.1,
            };
            let _ = watched.lost.set(why);
            watched.mux.close();
        });
        Ok(link)
    }

    /// Starts ssh. The host name is an argument of its own, and the remote command is the same for
    /// every request.
    fn spawn(&self, host: &str) -> io::Result<(Ssh, UnixStream)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let (errors, error_writer) = io::pipe()?;

        let mut command = std::process::Command::new(&self.ssh[0]);
        if self.ssh[0].rsplit('/').next() == Some("ssh") {
            command.args(SSH_OPTIONS);
        }
        if self.ssh.iter().any(|word| word.ends_with("BatchMode=yes")) {
            // Options do not reach the ssh that ProxyJump starts, but the environment does.
            command.env("SSH_ASKPASS", "false").env("SSH_ASKPASS_REQUIRE", "force");
        }

        let child = command
            .args(&self.ssh[1..])
            .arg(host)
            .args(&self.program)
            .arg("bridge")
            .stdin(Stdio::from(OwnedFd::from(theirs.try_clone()?)))
            .stdout(Stdio::from(OwnedFd::from(theirs)))
            .stderr(error_writer)
            .spawn()?;
        let process = Process(Some(child));

        let mut errors = pipe::Receiver::from_owned_fd(errors.into())?;
        let stderr = Arc::new(Mutex::new(Vec::new()));
        let kept = stderr.clone();
        let reading = spawn(async move {
            let mut buffer = [0; 1024];
            while let Ok(length @ 1..) = errors.read(&mut buffer).await {
                let mut kept = kept.locked();
                kept.extend_from_slice(&buffer[..length]);
                let excess = kept.len().saturating_sub(MAX_ERRORS);
                kept.drain(..excess);
            }
        });

        ours.set_nonblocking(true)?;
        Ok((Ssh { process, stderr, reading }, UnixStream::from_std(ours)?))
    }

    /// Explains why the bridge did not start, from the exit code and the last error message of ssh.
    fn explain(&self, host: &str, code: Option<i32>, message: &str) -> FailedAttempt {
        let mut was_dropped = false;
        let (why, hint) = match code {
            Some(126 | 127) => (
                format!("woodward is not installed there, or is not in the PATH ({message})"),
                "install woodward on that host, or set remote_program to its path".to_owned(),
            ),
            // Releases without the bridge, and the small build, report an unknown command.
            Some(code) if code == i32::from(Code::Usage.number()) => (
                "its woodward is too old for -H, or is the small build".to_owned(),
                format!("install this release on that host, then run woodward upgrade -H {host}"),
            ),
            _ => {
                let words = [&self.ssh[..], &[host.to_owned()], &self.program[..]].concat();
                let command = shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default();
                was_dropped = CLOSED.iter().any(|start| message.starts_with(start));
                let why = if was_dropped {
                    format!("the server closed the connection before the login ({message})")
                } else {
                    message.to_owned()
                };
                (why, format!("check that this works without a prompt: {command} --version"))
            }
        };
        let problem =
            ApiError::of_connection(Code::NoDaemon, &format!("cannot reach {host}"), &why);
        FailedAttempt { problem: problem.hint(hint), was_dropped }
    }
}

/// An attempt to get the survey of a host that has failed.
struct FailedAttempt {
    problem: ApiError,
    /// Whether the server has closed the connection before the login, which is worth a retry.
    was_dropped: bool,
}

impl From<ApiError> for FailedAttempt {
    fn from(problem: ApiError) -> FailedAttempt {
        FailedAttempt { problem, was_dropped: false }
    }
}

/// Skips whatever login scripts print. Returns whether the greeting came.
async fn find_greeting(reader: &mut BufReader<OwnedReadHalf>) -> bool {
    let mut reader = reader.take(MAX_PREAMBLE);
    let mut line = Vec::new();
    while let Ok(1..) = reader.read_until(b'\n', &mut line).await {
        if line.ends_with(GREETING.as_bytes()) {
            return true;
        }
        line.clear();
    }
    false
}

struct Ssh {
    process: Process,
    stderr: Arc<Mutex<Vec<u8>>>,
    reading: JoinHandle<()>,
}

impl Ssh {
    /// Returns the exit code and the last error message that names a cause.
    async fn finish(&mut self) -> (Option<i32>, String) {
        let status = self.process.exit_status(EXIT_TIMEOUT).await;
        // A proxy command may keep the pipe open.
        let _ = timeout(EXIT_TIMEOUT, &mut self.reading).await;
        let stderr = String::from_utf8_lossy(&self.stderr.locked()).into_owned();
        let lines = || {
            let is_error = |line: &&str| {
                !line.is_empty() && !WARNINGS.iter().any(|start| line.starts_with(start))
            };
            stderr.lines().map(str::trim).filter(is_error)
        };
        // Behind a jump host, the cause is followed by the complaints of the outer ssh.
        let cause = lines().rfind(|line| !CLOSED.iter().any(|start| line.starts_with(start)));
        let message = match (cause.or_else(|| lines().next()), status) {
            (Some(line), _) => printable(line).into_owned(),
            (None, Some(status)) => format!("the connection was closed ({status})"),
            (None, None) => "the connection was closed".to_owned(),
        };
        (status.and_then(|status| status.code()), message)
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        // The ssh of a jump host would otherwise keep waiting for its server.
        if let Some(child) = &mut self.process.0
            && matches!(child.try_wait(), Ok(None))
        {
            kill_descendants(child.id());
        }
    }
}

fn kill_descendants(pid: u32) {
    for child in procfs::of(pid.cast_signed()).children() {
        kill_descendants(child.cast_unsigned());
        let _ = kill(Pid::from_raw(child), Signal::SIGKILL);
    }
}

/// A connection to a host. Clones share it.
#[derive(Clone)]
pub struct Link {
    host: Arc<str>,
    mux: Arc<Mux>,
    /// Why the connection was lost.
    lost: Arc<OnceLock<String>>,
}

impl Link {
    /// Opens a channel and sends its request. If the connection is lost, reading the response
    /// fails.
    pub async fn request(&self, request: &Request) -> BufReader<DuplexStream> {
        let mut channel = self.mux.open();
        let _ = protocol::write(&mut channel, request).await;
        BufReader::new(channel)
    }

    /// Returns the problem to report when reading from a channel has failed.
    pub fn problem(&self, error: &io::Error) -> ApiError {
        let host = &self.host;
        match self.lost.get() {
            Some(why) => ApiError::of_connection(
                Code::TryAgain,
                &format!("lost the connection to {host}"),
                why,
            )
            .hint(format!("woodward status -H {host}")),
            None => ApiError::of_connection(
                Code::TryAgain,
                &format!("cannot read the response of {host}"),
                &error.to_string(),
            )
            .hint("install the same release of woodward on both hosts"),
        }
    }
}
