//! Runs health checks for a service under systemd. woodward's own logic ([`crate::runtime::health::watch`])
//! decides, and systemd's watchdog stops the service.
//!
//! ```text
//! at the start       WATCHDOG_USEC=    the time to detect a hang, plus LEEWAY; if this process dies, systemd acts
//! after each check   WATCHDOG=1        this process is still checking
//! when unhealthy     WATCHDOG=trigger  systemd kills the service, and Restart= decides what follows
//! ```
//!
//! * When the service does not respond, its dependencies (`$WOODWARD_RELIES_ON`) are queried. Checks are
//!   paused while one of them is not up. The verdict is postponed while the status text of one shows that it
//!   is failing its own checks.
//! * The unit needs no `WatchdogSec=`, so the service gets no `WATCHDOG_USEC` that it could mistake for its
//!   own.
//! * The watchdog is not triggered while the unit is stopping, because a service that is shutting down need
//!   not respond.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use super::ask::{Asking, ask};
use crate::os::{clock, pressure, sidecar};
use crate::plan::{Check, Health};
use crate::report::say;
use crate::runtime::health::watch::{Moment, Todo, Watch};
use crate::runtime::health::{LATE_AFTER, told};
use crate::runtime::readiness::{LastLook, NotReady, still_fresh};
use crate::secrets::hide;
use crate::units::readiness::RELIES_ON;

/// How much later than this process systemd's own watchdog timeout detects a hang.
const LEEWAY: Duration = Duration::from_secs(10);
/// The interval of watchdog pings while waiting for `systemctl`.
const MEANWHILE: Duration = Duration::from_secs(2);

/// The prefix of the status text of a service that is failing its health checks.
const NOT_WELL: &str = "not well: ";

type Answer<'a> = Pin<Box<dyn Future<Output = Result<(), NotReady>> + 'a>>;

/// Runs health checks until the main process exits.
pub(super) async fn watch(asking: &Asking, health: &Health) {
    if let Check::Watchdog(every) = health.check {
        return begin(asking, health.start_after, every).await;
    }
    let found = health.start_after + health.every * health.misses + health.timeout + LEEWAY;
    asking.tell(&format!("WATCHDOG_USEC={}", found.as_micros()));
    let mut watch = Watch::new(health, std::process::id(), clock::now());
    let last_look = LastLook::default();
    let mut open: Option<(u32, Answer<'_>)> = None;
    let (mut why, mut suspended) = (String::new(), false);
    let relied = Relied::find();
    loop {
        let due = Duration::from_millis(watch.next().0.saturating_sub(clock::now().0));
        let answered = async {
            match &mut open {
                Some((n, answer)) => (*n, answer.await),
                None => std::future::pending().await,
            }
        };
        // Wait for the next input. It is passed to the state machine only after the state of the dependencies
        // is known.
        let next = tokio::select! {
            biased;
            () = asking.ended() => return,
            (n, answer) = answered => {
                open = None;
                Next::Answer(n, answer)
            }
            () = tokio::time::sleep(due) => Next::Due(clock::now().since(watch.next()) > LATE_AFTER),
        };
        if let Next::Answer(n, Err(NotReady { is_unasked: true, .. })) = next {
            watch.unasked(n, clock::now());
            asking.tell("WATCHDOG=1");
            continue;
        }
        let bad =
            matches!(&next, Next::Answer(_, Err(_))) || watch.is_doubtful() || suspended || open.is_some();
        let others = match bad {
            true => tokio::select! {
                biased;
                () = asking.ended() => return,
                others = relied.look(asking) => others,
            },
            false => Others::default(),
        };
        let todo = match next {
            Next::Answer(n, answer) => {
                watch.answered(n, answer.map_err(|why| why.why), &moment(false, others))
            }
            Next::Due(late) => watch.due(&moment(late, others)),
        };
        for todo in todo {
            match todo {
                Todo::Ask(n) => open = Some((n, question(&health.check, &last_look))),
                Todo::Abandon => open = None,
                Todo::Good => {
                    if !why.is_empty() {
                        why.clear();
                        asking.tell("STATUS=");
                    }
                    asking.tell("WATCHDOG=1");
                }
                Todo::Missed(reason) => {
                    why = hide(&asking.secrets, &told(health, &reason));
                    asking.tell(&format!("WATCHDOG=1\nSTATUS={NOT_WELL}{why}"));
                }
                Todo::Starved(figures) => {
                    say(format_args!("{NOT_WELL}{why}; starved, one grace period: {figures}"))
                }
                Todo::Sick => {
                    let is_being_stopped = tokio::select! {
                        biased;
                        // After an exit, systemd's answer could describe the next run of the unit.
                        () = asking.ended() => return,
                        stopping = is_being_stopped(asking) => stopping,
                    };
                    if !is_being_stopped {
                        say(format_args!("<3>unhealthy: {why}, {} times in a row", health.misses));
                        asking.tell("WATCHDOG=trigger");
                    }
                }
                Todo::Suspended => {
                    suspended = true;
                    why.clear();
                    asking.tell("STATUS=health checks are paused while a dependency is not up");
                }
                Todo::Resumed => {
                    suspended = false;
                    asking.tell("STATUS=");
                }
            }
        }
        if suspended {
            // No checks run while suspended, so keep the watchdog from expiring.
            asking.tell("WATCHDOG=1");
        }
    }
}

/// Arms systemd's watchdog after `start_after`, for a service that sends its own watchdog pings.
async fn begin(asking: &Asking, start_after: Duration, every: Duration) {
    tokio::select! {
        () = asking.ended() => {}
        () = tokio::time::sleep(start_after) => {
            asking.tell(&format!("WATCHDOG_USEC={}", every.as_micros()));
            asking.understood();
        }
    }
}

/// The next input for the health check's state machine.
enum Next {
    /// The result of the check with this number.
    Answer(u32, Result<(), NotReady>),
    /// The timer has expired. The flag is whether it fired too late.
    Due(bool),
}

fn moment(late: bool, others: Others) -> Moment<'static> {
    let Others { down, doubt } = others;
    Moment { now: clock::now(), down, doubt, late, pressure: &pressure::around }
}

/// The state of a service's dependencies.
#[derive(Clone, Copy, Default)]
struct Others {
    /// Whether any dependency is not up.
    down: bool,
    /// Whether any dependency is failing its health checks.
    doubt: bool,
}

/// The units that a service depends on. They are queried only while the service does not respond.
struct Relied(Vec<String>);

impl Relied {
    fn find() -> Relied {
        let units = std::env::var(RELIES_ON).unwrap_or_default();
        Relied(units.split_ascii_whitespace().map(str::to_owned).collect())
    }

    /// Queries the units. If systemd cannot be queried, they are assumed to be healthy.
    async fn look(&self, asking: &Asking) -> Others {
        if self.0.is_empty() {
            return Others::default();
        }
        let output = show(asking, &["ActiveState", "StatusText"], &self.0).await.unwrap_or_default();
        let states = output.lines().filter_map(|line| line.strip_prefix("ActiveState="));
        let mut texts = output.lines().filter_map(|line| line.strip_prefix("StatusText="));
        Others {
            down: states.into_iter().any(|state| state != "active"),
            doubt: texts.any(|text| text.starts_with(NOT_WELL)),
        }
    }
}

/// Starts one health check. `last_look` keeps the previous observation of the file for a `--health-file`
/// check.
fn question<'a>(check: &'a Check, last_look: &'a LastLook) -> Answer<'a> {
    Box::pin(async move {
        match check {
            Check::Probe(probe) => ask(probe).await,
            Check::Fresh { path, max_age } => still_fresh(path, *max_age, last_look).await,
            Check::Watchdog(_) => Ok(()),
        }
    })
}

/// Returns whether systemd is stopping this unit, or `false` if it does not answer. Only called when the
/// service is unhealthy.
async fn is_being_stopped(asking: &Asking) -> bool {
    let Some(unit) = sidecar::own_unit() else { return false };
    show(asking, &["ActiveState"], &[unit])
        .await
        .is_some_and(|output| output.contains("ActiveState=deactivating"))
}

/// Returns the output of `systemctl show`, or `None` if the command fails.
///
/// There is no timeout beyond that of `systemctl`. With a shorter one, a busy machine could make a service
/// look hung when it is shutting down or a dependency is down.
async fn show(asking: &Asking, properties: &[&str], units: &[String]) -> Option<String> {
    let scope = if std::env::var_os("MANAGERPID").is_some() { "--user" } else { "--system" };
    let properties = format!("--property={}", properties.join(","));
    let mut command = ["systemctl", scope, "show", &properties, "--"].map(str::to_owned).to_vec();
    command.extend(units.iter().cloned());
    let answer = sidecar::output(&command);
    tokio::pin!(answer);
    loop {
        match tokio::time::timeout(MEANWHILE, &mut answer).await {
            Ok(answer) => return answer.ok(),
            Err(_) => asking.tell("WATCHDOG=1"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_clock_that_is_set_forward_makes_no_service_hang() {
        let beat = tempfile::NamedTempFile::new().unwrap();
        let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3600));
        let check = Check::Fresh { path: beat.path().to_owned(), max_age: minute };
        let last_look = LastLook::default();
        assert_eq!(question(&check, &last_look).await, Ok(()));
        let written = beat.as_file().metadata().unwrap().modified().unwrap();
        beat.as_file().set_modified(written - hour).unwrap();
        last_look.set_forward(hour);
        assert_eq!(question(&check, &last_look).await, Ok(()));
    }
}
