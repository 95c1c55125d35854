//! Reads the causes that releases before 0.4 stored as sentences, for the decoders of the history,
//! the state log and the progress of jobs. The wording here is that of those releases, and never
//! changes.

use woodward_model::plan::ChildPath;
use woodward_model::util::values::quantities;

use super::{Cause, LastRun};
use crate::record::Who;
use crate::record::format::{is_within, leaf, parent};

/// Reads the result of a job's last run.
pub fn last_run(text: &str) -> Option<LastRun> {
    Some(match text.strip_prefix("last run ")? {
        "succeeded" => LastRun::Succeeded,
        rest => rest
            .strip_prefix("failed: ")
            .map_or(LastRun::Stopped, |why| LastRun::Failed { cause: failure(why) }),
    })
}

/// Reads the reason of the child at `path`.
pub fn cause(path: &str, text: &str) -> Cause {
    if let Some(why) = text.strip_prefix("gave up: ") {
        return gave_up(path, why);
    }
    if let Some(why) = text.strip_prefix("restarted after it gave up: ") {
        return Cause::RestartedAfter { last: Box::new(gave_up(path, why)) };
    }
    if text == "a child of it could not be started" {
        return gave_up(path, "a child could not be started");
    }

    request(text).or_else(|| consequence(path, text)).unwrap_or_else(|| counted_failure(text))
}

/// Reads why the supervisor at `path` gave up.
pub(crate) fn gave_up(path: &str, text: &str) -> Cause {
    let essential = text.strip_prefix("essential service ");

    match essential.unwrap_or(text).split_once(": ").filter(|(culprit, _)| is_within(culprit, path))
    {
        Some((culprit, last)) => Cause::GaveUp {
            path: Some(culprit.to_owned()),
            essential: essential.is_some(),
            last: Box::new(counted_failure(last)),
        },
        None => Cause::GaveUp { path: None, essential: false, last: Box::new(failure(text)) },
    }
}

fn request(text: &str) -> Option<Cause> {
    let (verb, by) = text.split_once(" by ")?;
    let saved = by.strip_suffix(" (saved)");

    Some(match verb {
        "stopped" if by.starts_with("apply: ") => Cause::Removed,
        "started" | "restarted" if by == "apply" || by.starts_with("apply: ") => {
            Cause::Applied { detail: text.to_owned() }
        }
        "stopped" => {
            Cause::Stopped { operator: operator(saved.unwrap_or(by)), saved: saved.is_some() }
        }
        "started" => Cause::Started { operator: operator(by) },
        "restarted" => Cause::Restarted { operator: operator(by) },
        _ => return None,
    })
}

fn operator(text: &str) -> Option<Who> {
    match text.strip_suffix('"').and_then(|text| text.split_once(": \"")) {
        Some((by, comment)) => Some(Who { by: by.to_owned(), text: Some(comment.to_owned()) }),
        None => (text != "an operator").then(|| Who { by: text.to_owned(), text: None }),
    }
}

/// Reads a reason that names a sibling or a supervisor by its ID.
fn consequence(path: &str, text: &str) -> Option<Cause> {
    let other = |before: &str, after: &str| {
        let id = text.strip_prefix(before)?.strip_suffix(after)?;
        let above = ChildPath::new(path).ancestors().find(|above| leaf(above) == id);
        Some(above.map_or_else(|| format!("{}/{id}", parent(path).unwrap_or(path)), str::to_owned))
    };

    other("stopped with its sibling ", " and not restarted")
        .map(|path| Cause::DroppedWith { path })
        .or_else(|| other("stopped with ", "").map(|path| Cause::StoppedWith { path }))
        .or_else(|| other("started with ", "").map(|path| Cause::StartedWith { path }))
        .or_else(|| other("restarted with ", "").map(|path| Cause::RestartedWith { path }))
        .or_else(|| other("exited when ", " went down").map(|path| Cause::DependencyDown { path }))
}

fn counted_failure(text: &str) -> Cause {
    exceeded_limit(text).unwrap_or_else(|| failure(text))
}

fn exceeded_limit(text: &str) -> Option<Cause> {
    let (last, limit) = text.rsplit_once(", ")?;
    let last = Box::new(failure(last));
    if limit == "and the restart limit is 0" {
        return Some(Cause::LimitExceeded { intensity: 0, period: 0, last });
    }

    let (count, period) = limit.split_once(" times in ")?;
    let intensity = count.parse::<u32>().ok()?.checked_sub(1)?;
    let period = quantities::duration(period).ok()?.as_secs().try_into().ok()?;

    Some(Cause::LimitExceeded { intensity, period, last })
}

fn failure(text: &str) -> Cause {
    let exit_code = |text: &str| text.strip_prefix("exit ")?.parse().ok();
    let detail = text.to_owned();

    if let Some(code) = exit_code(text) {
        return Cause::Exited { code };
    }
    if let Some(Ok(signal)) = text.strip_prefix("killed by ").map(quantities::signal) {
        return Cause::Killed { signal };
    }
    if let Some((exit, _)) = text.split_once(" before it was ready") {
        return Cause::ExitedBeforeReady {
            code: exit_code(exit),
            signal: quantities::signal(exit).ok(),
            detail,
        };
    }

    match text.split_once(": ").map_or((text, None), |(start, rest)| (start, Some(rest))) {
        ("not ready in time", rest) => Cause::NotReady { detail: rest.map(str::to_owned) },
        ("health" | "its health check failed", rest) => {
            Cause::Unhealthy { detail: rest.map(str::to_owned) }
        }
        ("went into the background and was killed", None) => Cause::Daemonized,
        ("killed, but has not exited", None) => Cause::Unkillable,
        ("it exceeded `runtime_max`", None) => Cause::RuntimeExceeded,
        (_, Some(rest)) if rest.starts_with("out of memory") => Cause::OutOfMemory { detail },
        (_, Some("not found")) | ("could not be started", None) => Cause::StartFailed { detail },
        _ => Cause::Ended { detail },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_of_earlier_releases_has_its_cause_and_keeps_its_text() {
        for (text, kind) in [
            ("exit 3", "exited"),
            ("killed by SIGSEGV", "killed"),
            ("killed by the kernel: out of memory, memory_max 1G", "out_of_memory"),
            ("exit 1 before it was ready", "exited_before_ready"),
            ("redis: not found", "start_failed"),
            ("not ready in time: connection refused", "not_ready"),
            ("health: refused, 3 times in a row", "unhealthy"),
            ("went into the background and was killed", "daemonized"),
            ("killed, but has not exited", "unkillable"),
            ("exit 1, 4 times in 10m", "limit_exceeded"),
            ("exit 1, and the restart limit is 0", "limit_exceeded"),
            ("gave up: t/g/a: exit 1, 2 times in 5s", "gave_up"),
            ("gave up: essential service t/g/a: exit 1", "gave_up"),
            ("gave up: a child could not be started", "gave_up"),
            ("restarted after it gave up: t/g/a: exit 1", "restarted_after"),
            ("exited when db went down", "dependency_down"),
            ("restarted with db", "restarted_with"),
            ("stopped with t", "stopped_with"),
            ("stopped with its sibling db and not restarted", "dropped_with"),
            ("stopped by ana: \"exit 1, 4 times in 10m\" (saved)", "stopped"),
            ("started by an operator", "started"),
            ("restarted by ana", "restarted"),
            ("restarted by apply: command changed", "applied"),
            ("anything else", "ended"),
        ] {
            let found = cause("t/g", text);
            let json = serde_json::json!(found);

            assert_eq!(json["kind"], kind, "{text}");
            assert_eq!(found.to_string(), text);
            assert_eq!(serde_json::from_value::<Cause>(json).unwrap(), found);
        }
    }
}
