//! Health of a service under systemd: woodward's own watch ([`crate::runtime::health::watch`]), and systemd's watchdog as
//! its arm.
//!
//! ```text
//! begins            WATCHDOG_USEC=   as long as a hang takes to be found, and LEEWAY: if this process goes, systemd acts
//! an answer, a miss WATCHDOG=1       this process watches
//! a hang            WATCHDOG=trigger systemd ends the service, and Restart= decides
//! ```
//!
//! What it relies on ($WOODWARD_RELIES_ON) is looked at when it does not answer: while one of these is not up it is not
//! asked, and while one is in doubt itself, which its text of status says, the verdict waits.
//!
//! The unit needs no `WatchdogSec=`, so the service finds no `WATCHDOG_USEC` that it would take for its own. While the unit
//! is being stopped nothing is triggered: a service that shuts down owes nobody an answer.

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

/// So much later than this process systemd finds a hang itself.
const LEEWAY: Duration = Duration::from_secs(10);
/// While systemd has not yet said what it was asked, it is told this often that this process watches.
const MEANWHILE: Duration = Duration::from_secs(2);

/// A text of status that begins like this is in doubt.
const NOT_WELL: &str = "not well: ";

type Answer<'a> = Pin<Box<dyn Future<Output = Result<(), NotReady>> + 'a>>;

/// Watches until the main process has ended.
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
        // What happens next; a step of the watch only when it is known how those are that it relies on.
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
                        // What systemd says may be of the next one.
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
            // Nobody is asked, and so nobody is found to hang.
            asking.tell("WATCHDOG=1");
        }
    }
}

/// A service that speaks for itself: its time begins now, and systemd minds it.
async fn begin(asking: &Asking, start_after: Duration, every: Duration) {
    tokio::select! {
        () = asking.ended() => {}
        () = tokio::time::sleep(start_after) => {
            asking.tell(&format!("WATCHDOG_USEC={}", every.as_micros()));
            asking.understood();
        }
    }
}

/// What happens next to a watch.
enum Next {
    /// An answer to this question.
    Answer(u32, Result<(), NotReady>),
    /// Its time has come; whether that is heard of too late.
    Due(bool),
}

fn moment(late: bool, others: Others) -> Moment<'static> {
    let Others { down, doubt } = others;
    Moment { now: clock::now(), down, doubt, late, pressure: &pressure::around }
}

/// How those are that a service relies on.
#[derive(Clone, Copy, Default)]
struct Others {
    /// One of them is not up.
    down: bool,
    /// One of them misses answers.
    doubt: bool,
}

/// Units that a service relies on. They are looked at only while it does not answer.
struct Relied(Vec<String>);

impl Relied {
    fn find() -> Relied {
        let units = std::env::var(RELIES_ON).unwrap_or_default();
        Relied(units.split_ascii_whitespace().map(str::to_owned).collect())
    }

    /// If systemd cannot be asked, the service is judged alone.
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

/// `last_look`: at the file that it writes, if that is what shows its health.
fn question<'a>(check: &'a Check, last_look: &'a LastLook) -> Answer<'a> {
    Box::pin(async move {
        match check {
            Check::Probe(probe) => ask(probe).await,
            Check::Fresh { path, max_age } => still_fresh(path, *max_age, last_look).await,
            Check::Watchdog(_) => Ok(()),
        }
    })
}

/// systemd says that it is stopping this unit. Asked only when a verdict is due; without an answer it is not.
async fn is_being_stopped(asking: &Asking) -> bool {
    let Some(unit) = sidecar::own_unit() else { return false };
    show(asking, &["ActiveState"], &[unit])
        .await
        .is_some_and(|output| output.contains("ActiveState=deactivating"))
}

/// What systemd says of units; `None`: systemctl has waited for it in vain. No shorter time is set to it: on a busy machine a
/// service that shuts down, or whose elder is down, would be taken for one that hangs.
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
