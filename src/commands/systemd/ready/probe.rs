//! Waits for a readiness probe to succeed, until the main process exits or the timeout expires.

use std::os::fd::RawFd;
use std::time::Duration;

use tokio::sync::Notify;
use woodward_host::os::clock;
use woodward_host::os::sidecar::{self, Manager, Process};
use woodward_host::record::format::span;
use woodward_model::plan::Probe;
use woodward_model::plan::probe_options::{ConfiguredProbe, ProbeOptions};
use woodward_model::util::secrets::hide;
use woodward_runtime::probes::output::ProbeOutput;
use woodward_runtime::probes::readiness::{
    self, ATTEMPT_TIMEOUT, COMMAND_TIMEOUT, FileStamp, NotReady, poll_until_ready,
};

/// The tolerance when a process's start time is compared with a file's timestamp. The kernel counts
/// the former in hundredths of a second and the latter in ticks.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_millis(20);

/// The minimum time spent probing, even if the timeout has already expired because the machine is
/// busy. systemd's own timeout is longer.
const MIN_PROBE_TIME: Duration = Duration::from_millis(500);

/// A readiness probe and the service that it applies to.
pub(super) struct Prober {
    /// The probe. With `None`, the service only has to run for `settle`.
    pub(super) probe: Option<Probe>,
    /// The options of the probe and of the health check.
    pub(super) options: ProbeOptions,
    /// The state of the probed file before the start, or `None` if it was not recorded.
    pub(super) file_before_start: Option<FileStamp>,
    pub(super) within: Option<Duration>,
    pub(super) settle: Duration,
    /// The main process of the unit, or `None` if the command was run outside a unit.
    pub(super) main: Option<Process>,
    pub(super) manager: Option<Manager>,
    /// The secrets to mask in messages.
    pub(super) secrets: Vec<String>,
}

/// Returns the main process of the unit that runs this command, or `None` outside a unit. Fails if
/// the process has exited.
pub(super) fn main_process() -> Result<Option<Process>, String> {
    let number = std::env::var("MAINPID").ok().and_then(|text| text.parse::<i32>().ok());
    let own = std::process::id().to_string();
    match number {
        Some(pid) => Process::open(pid).map(Some).map_err(|_| exited_message(Some(pid))),
        // systemd sets `MAINPID` as long as the unit has a main process.
        None if std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == own) => {
            Err(exited_message(None))
        }
        None => Ok(None),
    }
}

fn exited_message(pid: Option<i32>) -> String {
    let pid = pid.map(|pid| format!(", pid {pid},")).unwrap_or_default();
    format!("not ready: the main process{pid} has exited")
}

impl Prober {
    pub(super) fn main_pid(&self) -> Option<i32> {
        self.main.as_ref().map(Process::pid)
    }

    /// Returns the file descriptors that must stay open in the sidecar.
    pub(super) fn descriptors(&self) -> Vec<RawFd> {
        let main = self.main.as_ref().map(Process::descriptor);
        main.into_iter().chain(self.manager.as_ref().map(Manager::descriptor)).collect()
    }

    /// Sends a notification to systemd, if there is a notify socket. A message that cannot be sent
    /// is dropped.
    pub(super) fn notify(&self, text: &str) {
        if let Some(manager) = &self.manager {
            let _ = manager.tell(text);
        }
    }

    /// Waits until systemd has processed the earlier notifications. A missing reply is ignored.
    pub(super) fn wait_for_delivery(&self) {
        if let Some(manager) = &self.manager {
            let _ = manager.understood();
        }
    }

    /// Completes when the main process exits. Never completes if there is none.
    pub(super) async fn main_exited(&self) {
        match &self.main {
            Some(main) => main.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until the probe has succeeded and `settle` has passed, or returns why the service is
    /// not ready. `signalled` is notified when the service signals readiness through its output
    /// or its descriptor.
    pub(super) async fn until_ready(&self, signalled: Option<&Notify>) -> Result<(), String> {
        let age = self.main.as_ref().and_then(Process::age).unwrap_or_default();
        let left =
            self.within.map(|within| within.saturating_sub(age).max(MIN_PROBE_TIME.min(within)));

        let mut last = None;
        let over = async {
            match left {
                Some(left) => tokio::time::sleep(left).await,
                None => std::future::pending().await,
            }
        };
        let holds = async {
            self.probe_until_success(signalled, |why| {
                let why = hide(&self.secrets, &why.to_string());
                self.notify(&format!("STATUS=not ready yet: {why}"));
                last = Some(why);
            })
            .await;
            tokio::time::sleep(self.settle).await;
        };

        let outcome = tokio::select! {
            biased;
            () = self.main_exited() => Err::<(), String>(exited_message(self.main.as_ref().map(Process::pid))),
            () = holds => Ok(()),
            () = over => Err(format!("not ready within {}", span(self.within.unwrap_or_default()))),
        };
        match (outcome, last) {
            (Ok(()), Some(_)) => self.notify("STATUS="),
            (Ok(()), None) => {}
            (Err(why), Some(last)) => return Err(format!("{why}; last result: {last}")),
            (Err(why), None) => return Err(why),
        }
        Ok(())
    }

    async fn probe_until_success(
        &self,
        signalled: Option<&Notify>,
        on_failure: impl FnMut(&NotReady),
    ) {
        match (&self.probe, signalled) {
            (None | Some(Probe::Notify), _) => {}
            (Some(Probe::Log(_) | Probe::Fd(_)), Some(signalled)) => signalled.notified().await,
            (Some(Probe::Log(_) | Probe::Fd(_)), None) => std::future::pending().await,
            (Some(Probe::File { path, contains }), _) => {
                let born = self.main.as_ref().and_then(Process::age).map(|age| {
                    Duration::from_millis(clock::wall())
                        .saturating_sub(age)
                        .saturating_sub(TIMESTAMP_TOLERANCE)
                });

                let attempt = || async move {
                    match self.file_before_start {
                        Some(before) => readiness::file(path, before, contains.as_deref()).await,
                        None => {
                            readiness::file(path, FileStamp::MISSING, contains.as_deref()).await?;
                            readiness::written_since(path, born.unwrap_or_default()).await
                        }
                    }
                };
                poll_until_ready(ATTEMPT_TIMEOUT, attempt, on_failure).await;
            }
            (Some(probe @ Probe::Exec(_)), _) => {
                poll_until_ready(
                    COMMAND_TIMEOUT,
                    || probe_once(self.options.for_ready(probe), self.main_pid()),
                    on_failure,
                )
                .await
            }
            (Some(probe), _) => {
                poll_until_ready(
                    ATTEMPT_TIMEOUT,
                    || probe_once(self.options.for_ready(probe), self.main_pid()),
                    on_failure,
                )
                .await
            }
        }
    }
}

/// Runs a probe once. A command gets `main_pid` as `MAINPID`.
pub(super) async fn probe_once(
    probe: ConfiguredProbe<'_>,
    main_pid: Option<i32>,
) -> Result<(), NotReady> {
    match probe.kind {
        Probe::Exec(command) => run_command(command, main_pid).await,
        _ => match readiness::try_network_probe(probe).await {
            Some(answer) => answer,
            None => Err(NotReady::new("the probe cannot be run".to_owned())),
        },
    }
}

/// Runs a probe command. If there is a status text to show it in, the last line of the output
/// becomes part of the reason for a failure.
async fn run_command(command: &[String], main_pid: Option<i32>) -> Result<(), NotReady> {
    let capture = std::env::var_os("NOTIFY_SOCKET").and_then(|_| ProbeOutput::new(None).ok());
    let Some((mut output, writer)) = capture else {
        return sidecar::run_probe(command, main_pid, None).await.map_err(NotReady::from);
    };

    output.logs_to_stderr = true;
    let Err(why) = output.read_until(sidecar::run_probe(command, main_pid, Some(&*writer))).await
    else {
        output.discard();
        return Ok(());
    };
    let line = output.last_line().map(|line| super::secrets::hide_in_output(&line));
    Err(NotReady::from(why).with_output(line))
}

/// Searches for a text in output that arrives in arbitrary chunks.
pub(super) struct TextScanner {
    finder: memchr::memmem::Finder<'static>,
    /// The end of the previous chunks, long enough to find a match that spans chunks.
    tail: Vec<u8>,
    found: bool,
}

impl TextScanner {
    pub(super) fn containing(text: &str) -> TextScanner {
        let finder = memchr::memmem::Finder::new(text.as_bytes()).into_owned();
        TextScanner { finder, tail: Vec::new(), found: false }
    }

    /// Scans the next chunk. Returns `true` only the first time that the text is found.
    pub(super) fn scan(&mut self, piece: &[u8]) -> bool {
        if self.found {
            return false;
        }
        let carried = self.finder.needle().len().saturating_sub(1);
        let seam = piece.len().min(carried);
        self.tail.extend_from_slice(&piece[..seam]);
        self.found = self.finder.find(&self.tail).is_some() || self.finder.find(piece).is_some();
        self.tail.truncate(self.tail.len() - seam);
        let end = &piece[piece.len() - seam..];
        self.tail.extend_from_slice(end);
        let surplus = self.tail.len().saturating_sub(carried);
        self.tail.drain(..surplus);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, pieces: &[&str], expected: &[bool]) {
        let mut lines = TextScanner::containing(text);
        let found: Vec<bool> = pieces.iter().map(|piece| lines.scan(piece.as_bytes())).collect();
        assert_eq!(found, expected, "{text:?} in {pieces:?}");
    }

    #[test]
    fn the_text_is_found_across_chunk_boundaries() {
        check("is ready", &["it is ready\n"], &[true]);
        check("is ready", &["it is rea", "dy\n", "is ready"], &[false, true, false]);
        check("abc", &["a", "b", "c"], &[false, false, true]);
        check("abc", &["a", "b", "x", "c", "xxabcx"], &[false, false, false, false, true]);
        check("abc", &["ab\n", "c"], &[false, false]);
        check("aab", &["aa", "ab"], &[false, true]);
        check("x", &["", "y", "x"], &[false, false, true]);
    }
}
