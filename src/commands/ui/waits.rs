//! Renders the operations that wait for busy services.

use woodward_host::os::clock;
use woodward_host::record::format::{self, printable};
use woodward_host::record::waits::OpenWait;
use woodward_model::util::values::timestamps::Timestamp;

/// The most services that are named for one operation.
const MAX_NAMED: usize = 10;

/// Returns the lines that say what an operation waits for, and how to end the wait. `suffix` is
/// appended to each command, as in ` -H dv01`.
pub(crate) fn describe(wait: &OpenWait, suffix: &str) -> String {
    let mut lines = vec![format!("waiting since {}: {}", local_time(wait.since), wait.operation)];

    for service in wait.services.iter().take(MAX_NAMED) {
        let until = local_time(service.until);
        lines.push(format!(
            "  {} is {} (waits until {until} at the latest)",
            service.name(),
            service.reason.text()
        ));
    }
    if wait.services.len() > MAX_NAMED {
        lines.push(format!("  and {} more", wait.services.len() - MAX_NAMED));
    }

    if wait.can_cancel {
        lines.push(format!("  to cancel it:    woodward waits --cancel {}{suffix}", wait.id));
    }
    lines.push(format!("  to go ahead now: woodward waits --now {}{suffix}", wait.id));

    lines.iter().map(|line| printable(line).into_owned() + "\n").collect()
}

/// Returns the local time of a timestamp, with the day unless that is today.
fn local_time(Timestamp(at): Timestamp) -> String {
    let zone = clock::zone(at);
    let day = format::day(at, zone);
    let time = format::clock(at, zone);

    if day == format::day(clock::wall(), zone) { time } else { format!("{day} {time}") }
}
