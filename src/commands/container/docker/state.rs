//! Reads what the Docker Engine knows about a container.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::timeout;
use woodward_model::plan::container::CONTENTS_LABEL;
use woodward_model::util::values::timestamps;

use super::ENGINE_TIMEOUT;
use crate::container::cleanup::query_if_exists;
use crate::container::keep::{Image, KEEP_LABEL};
use crate::container::{Container, OWNER_LABEL, RUNTIME_TIMEOUT, START_LABEL, label};

/// The error of a query that has timed out.
pub(super) const NO_ANSWER: &str = "it does not answer";

/// A container as the engine describes it. A label that is not set is empty.
pub(super) struct ContainerState {
    pub id: String,
    pub is_running: bool,
    pub is_paused: bool,
    /// The first process, in the engine's PID namespace.
    pub pid: i32,
    pub exit_code: i32,
    /// The time of the latest start. It identifies one run of a container that is started several
    /// times.
    pub started_at: String,
    /// The stop signal from the image or from `--stop-signal`, as it was written there.
    pub stop_signal: String,
    pub image: Image,
    pub start_id: String,
    /// The checksum of `keep`.
    pub checksum: String,
    pub owner: String,
}

impl ContainerState {
    /// Returns the Go template that prints the fields in their order.
    fn format() -> String {
        let fields = ".ID .State.Running .State.Paused .State.Pid .State.ExitCode .State.StartedAt .Config.StopSignal .Image";
        let labels = [CONTENTS_LABEL, START_LABEL, KEEP_LABEL, OWNER_LABEL].map(label);
        let all = fields.split(' ').chain(labels.iter().map(String::as_str));
        all.map(|field| format!("{{{{{field}}}}}")).collect::<Vec<_>>().join("|")
    }

    fn parse(line: &str) -> Option<ContainerState> {
        // The owner comes last, because it may contain the separator.
        let mut fields = line.splitn(12, '|');
        Some(ContainerState {
            id: fields.next()?.to_owned(),
            is_running: fields.next()?.parse().ok()?,
            is_paused: fields.next()?.parse().ok()?,
            pid: fields.next()?.parse().ok()?,
            exit_code: fields.next()?.parse().ok()?,
            started_at: fields.next()?.to_owned(),
            stop_signal: fields.next()?.to_owned(),
            image: Image { id: fields.next()?.to_owned(), contents: fields.next()?.to_owned() },
            start_id: fields.next()?.to_owned(),
            checksum: fields.next()?.to_owned(),
            owner: fields.next()?.to_owned(),
        })
    }

    /// Returns whether the container has ever run. Until then, its start time is Go's zero time.
    pub(super) fn has_started(&self) -> bool {
        !self.started_at.starts_with("0001-")
    }

    pub(super) fn is_same_run(&self, other: &ContainerState) -> bool {
        self.id == other.id && self.started_at == other.started_at
    }
}

/// An event of a container.
pub(super) struct ContainerEvent {
    /// How long ago it happened.
    pub age: Duration,
    /// The signal, if the event is that the engine has sent one.
    pub signal: Option<i32>,
    pub is_removal: bool,
}

impl Container {
    /// Returns the container that has this name, if there is one.
    pub(super) async fn state(&self) -> Result<Option<ContainerState>, String> {
        let format = format!("--format={}", ContainerState::format());
        let Some(output) =
            query_if_exists(&self.runtime_command(&["container", "inspect", &format])).await?
        else {
            return Ok(None);
        };

        let line = output.trim_end_matches('\n');
        ContainerState::parse(line)
            .map(Some)
            .ok_or_else(|| format!("cannot understand the answer {line:?}"))
    }

    /// Like [`Container::state`], but fails if the engine hangs.
    pub(super) async fn state_in_time(&self) -> Result<Option<ContainerState>, String> {
        in_time(self.state()).await
    }

    /// Returns the events of a run that the engine remembers, which are its latest few hundred
    /// since it started, and those that follow within `ahead`. Returns `None` if it does not
    /// answer.
    pub(super) async fn events(
        &self,
        run: &ContainerState,
        ahead: Duration,
    ) -> Option<Vec<ContainerEvent>> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let query = [
            "events",
            &format!("--since={}", run.started_at),
            &format!("--until={}", timestamps::format(now + ahead, 9)),
            &format!("--filter=container={}", run.id),
            "--format={{.TimeNano}} {{.Action}} {{index .Actor.Attributes \"signal\"}}",
        ];
        let output = timeout(RUNTIME_TIMEOUT + ahead, self.query(&query)).await.ok()?.ok()?;

        let parse = |line: &str| {
            let (time, what) = line.split_once(' ')?;
            let signal = what.strip_prefix("kill ").and_then(|number| number.parse().ok());
            let age = now.saturating_sub(Duration::from_nanos(time.parse().ok()?));
            Some(ContainerEvent {
                age,
                signal,
                is_removal: what.split(' ').next() == Some("destroy"),
            })
        };
        Some(output.lines().filter_map(parse).collect())
    }
}

/// Fails a request that the engine does not answer within [`ENGINE_TIMEOUT`].
pub(super) async fn in_time<T>(
    request: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout(ENGINE_TIMEOUT, request).await.unwrap_or_else(|_| Err(NO_ANSWER.to_owned()))
}
