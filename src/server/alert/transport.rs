//! The mechanisms that deliver an alert. Each makes one attempt and returns the receiver's answer.

use std::fmt;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use woodward_host::os::{ChildrenBefore, ExitStatus, Os};
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::command;

use super::Settings;
use super::deliveries::Deliveries;
use super::notification::{Notification, one_line};
#[cfg(feature = "smtp")]
use super::smtp;
use super::webhook::Webhook;

/// A delivery attempt fails if it takes longer than this.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The mechanism that delivers a notification.
#[derive(Clone)]
pub(super) enum Transport {
    Sendmail(Option<Os>, Arc<Settings>, Deliveries),
    #[cfg(feature = "smtp")]
    Smtp(smtp::Server, Arc<Settings>),
    Webhook(Arc<Webhook>),
    /// The URL of the dead man's switch, which is called without a message.
    DeadMan(Arc<Webhook>),
    /// The program and the arguments of `alert_command`.
    Command(Option<Os>, Vec<String>),
}

/// The answer of a receiver after which no retry is needed.
pub(super) enum Receipt {
    Accepted(String),
    /// Some recipients were rejected permanently.
    #[cfg(feature = "smtp")]
    Partial(String),
}

/// Why a message was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    /// The server cannot be reached, so other messages would fail too.
    #[error("{0}")]
    Unreachable(String),
    /// The server rejected this message, permanently or temporarily.
    #[error("{0}")]
    Refused(String),
    /// The server wants no messages for this time.
    #[error("{0}")]
    Busy(String, Duration),
}

impl fmt::Debug for Transport {
    /// Leaves out the addresses, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Transport {
    /// Reads the files that a delivery needs, so it may block.
    pub(super) fn check_files(&self) -> Result<(), String> {
        let exists = |command: &[String], remedy: &str| match command.first() {
            Some(program) if program.starts_with('/') && !Path::new(program).exists() => {
                Err(format!("{program} does not exist{remedy}"))
            }
            _ => Ok(()),
        };
        match self {
            Transport::Sendmail(_, settings, _) => {
                exists(&settings.sendmail, "; install a mail program or set smtp")
            }
            #[cfg(feature = "smtp")]
            Transport::Smtp(server, _) => server.transport().map(drop),
            Transport::Webhook(webhook) | Transport::DeadMan(webhook) => {
                webhook.read_files().map(drop)
            }
            Transport::Command(_, command) => exists(command, ""),
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Transport::Sendmail(..) => "sendmail",
            #[cfg(feature = "smtp")]
            Transport::Smtp(..) => "smtp",
            Transport::Webhook(..) => "webhook",
            Transport::DeadMan(..) => "dead_man_url",
            Transport::Command(..) => "alert_command",
        }
    }

    pub(super) fn needs_reminders(&self) -> bool {
        matches!(self, Transport::Webhook(webhook) if webhook.needs_reminders())
    }

    /// Returns whether a message is only text for people, without fields that programs read.
    pub(super) fn is_text(&self) -> bool {
        match self {
            Transport::Webhook(webhook) => webhook.is_text(),
            Transport::Command(..) => false,
            _ => true,
        }
    }

    /// Makes one delivery attempt. `reached` collects the recipients that a retry can skip.
    #[cfg_attr(
        not(feature = "smtp"),
        allow(
            unused_variables,
            clippy::ptr_arg,
            reason = "only SMTP delivers to each recipient separately"
        )
    )]
    pub(super) async fn send(
        &self,
        notification: &Notification,
        reached: &mut Vec<String>,
    ) -> Result<Receipt, DeliveryError> {
        match self {
            Transport::Sendmail(os, settings, deliveries) => {
                let mut command = settings.sendmail.clone();
                command.extend(["-t".to_owned(), "-i".to_owned()]);
                let email = notification.to_email(&settings.to, settings.from.as_deref());
                receipt(run_sendmail(os.as_ref(), &command, email, deliveries).await)
            }
            #[cfg(feature = "smtp")]
            Transport::Smtp(server, settings) => {
                in_time(smtp::send(server, settings, notification, reached))
                    .await
                    .map_err(|error| server.check_scheme(error))
            }
            Transport::Webhook(webhook) => in_time(webhook.post(notification)).await,
            Transport::DeadMan(webhook) => in_time(webhook.ping()).await,
            Transport::Command(os, command) => {
                receipt(run_alert_command(os.as_ref(), command, notification).await)
            }
        }
    }
}

async fn in_time(
    attempt: impl Future<Output = Result<Receipt, DeliveryError>>,
) -> Result<Receipt, DeliveryError> {
    let late =
        |_| DeliveryError::Unreachable(format!("timed out after {}s", DELIVERY_TIMEOUT.as_secs()));
    timeout(DELIVERY_TIMEOUT, attempt).await.map_err(late)?
}

/// Returns a name for the keeper. Several channels and test alerts can run programs at the same
/// time.
fn unique_name() -> String {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    format!("+alert-{}", RUNS.fetch_add(1, Ordering::Relaxed))
}

/// Passes an email to sendmail, and adds the processes that it leaves behind to `deliveries`.
///
/// Delivery in the foreground (`-odi`) is no alternative. With a slow relay, sendmail would time
/// out after it has queued the message, and each retry would queue another copy.
async fn run_sendmail(
    os: Option<&Os>,
    arguments: &[String],
    email: String,
    deliveries: &Deliveries,
) -> Result<command::Completed, String> {
    let (ended, leftovers) = match os {
        Some(os) => {
            command::run_sparing(os, &unique_name(), arguments, email.as_bytes(), DELIVERY_TIMEOUT)
                .await?
        }
        None => {
            let before = ChildrenBefore::of_this_process();
            let ended = run_without_keeper(arguments, email, Vec::new()).await;
            (ended.map_err(|error| error.to_string())?, Some(before.leftovers()))
        }
    };

    if let Some(leftovers) = leftovers {
        deliveries.add(leftovers);
    }
    Ok(ended)
}

async fn run_alert_command(
    os: Option<&Os>,
    arguments: &[String],
    notification: &Notification,
) -> Result<command::Completed, String> {
    let input = format!("{}\n", notification.to_json());
    let variables = variables(notification);

    match os {
        Some(os) => {
            command::run_with(
                os,
                &unique_name(),
                arguments,
                input.as_bytes(),
                variables,
                DELIVERY_TIMEOUT,
            )
            .await
        }
        None => {
            run_without_keeper(arguments, input, variables).await.map_err(|error| error.to_string())
        }
    }
}

/// Converts the result of a program to the result of its delivery attempt.
fn receipt(ended: Result<command::Completed, String>) -> Result<Receipt, DeliveryError> {
    let ended = ended.map_err(DeliveryError::Unreachable)?;
    match ended.status {
        ExitStatus::Code(0) => Ok(Receipt::Accepted(ended.describe())),
        _ => Err(DeliveryError::Refused(ended.describe())),
    }
}

/// Runs a program as a child of this process, which also gets its output.
#[allow(clippy::disallowed_methods, reason = "the helper of a systemd unit has no keeper")]
async fn run_without_keeper(
    arguments: &[String],
    input: String,
    variables: Vec<(&'static str, String)>,
) -> io::Result<command::Completed> {
    let mut program = Command::new("/usr/bin/timeout");
    program.args(["--signal=KILL", &DELIVERY_TIMEOUT.as_secs().to_string()]).args(arguments);
    let mut child = program.envs(variables).stdin(Stdio::piped()).spawn()?;

    let exit = spawn_blocking(move || {
        if let Some(mut pipe) = child.stdin.take() {
            // The program need not read the message, and its exit status is the result.
            let _ = pipe.write_all(input.as_bytes());
        }
        child.wait()
    });
    let exit = exit.await??;

    let status = exit.code().map(ExitStatus::Code).or(exit.signal().map(ExitStatus::Signal));
    Ok(command::Completed { status: status.unwrap_or(ExitStatus::Unknown), output: String::new() })
}

/// Returns the environment variables of `alert_command`. Their names do not start with `WOODWARD_`,
/// because a script may call woodward, which would take them for settings.
fn variables(notification: &Notification) -> Vec<(&'static str, String)> {
    let field = |name: &str| notification.fields[name].as_str().map(one_line);
    vec![
        ("ALERT_KIND", notification.kind.clone()),
        ("ALERT_SEVERITY", notification.severity.name().to_owned()),
        ("ALERT_SUBJECT", notification.subject.clone()),
        ("ALERT_NODE", field("node").unwrap_or_default()),
        ("ALERT_PATH", field("path").unwrap_or_default()),
    ]
}
