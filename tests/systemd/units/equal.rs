//! Decides whether the native units and woodward behaved the same.

use woodward::internal::units::{Deviates, Deviation};
use woodward_engine::spec::Restart;

use super::incident::{Incident, IncidentHistory};
use super::shape::{Shape, is_within};
use super::trace::{EventKind, Fate, Trace, line};

/// A difference between the behaviour of the units and that of woodward.
#[derive(Clone, Debug)]
pub struct Difference {
    /// One worker, or two workers whose events are ordered.
    pub paths: Vec<String>,
    /// Whether the outcome differs, and not only the sequence of events.
    pub in_outcome: bool,
    /// A description of what happened on each side.
    pub text: String,
}

/// Compares the effects of an incident on both sides. They are the same if:
///
/// * every worker has the same outcome: the same process, a new one, or none;
/// * every worker saw the same events in the same order: start, stop signal, exit;
/// * so did every pair of workers that the tree orders ([`Shape::in_order`]).
///
/// If several processes are killed at once, only outcomes are compared, because the order in which
/// the exits are noticed is random. A stop signal is ignored if the worker is killed soon after it
/// and logged it on only one side.
///
/// After an exit, only the order of the starts is compared for two workers that
/// [`Shape::follow_separately`], because systemd stops them in separate transactions.
///
/// After a failed start, the retry races with the siblings that do not wait for it. So besides the
/// outcomes, only the siblings that must wait are compared.
pub fn differences(
    shape: &Shape,
    incident: &Incident,
    native: &Trace,
    woodward: &Trace,
) -> Vec<Difference> {
    let workers: Vec<&str> = shape.workers().map(|worker| worker.path.as_str()).collect();
    let mut found = Vec::new();
    for path in &workers {
        let (one, other) = (native.fate(path), woodward.fate(path));
        if one != other {
            let text = format!("{path}: native {one:?}, woodward {other:?}");
            found.push(Difference { paths: vec![(*path).to_owned()], in_outcome: true, text });
        }
    }
    if let Some(failed) = native.failed().or(woodward.failed()) {
        for path in workers.iter().filter(|path| shape.waits_for(path, failed)) {
            if native.starts_despite(path, failed) && !woodward.starts_despite(path, failed) {
                let text = format!("{path} starts although {failed} has failed");
                found.push(Difference { paths: vec![(*path).to_owned()], in_outcome: false, text });
            }
        }
        if native.has_tried(failed) != woodward.has_tried(failed) && incident.is_single_event() {
            let text = format!("{failed} runs on only one side");
            found.push(Difference { paths: vec![failed.to_owned()], in_outcome: false, text });
        }
        return found;
    }
    if !incident.is_single_event() {
        return found;
    }
    let unsure = |path: &&str| {
        let [one, other] = [native, woodward].map(|trace| trace.count(EventKind::Term, path));
        shape.node(path).short_shutdown && one != other
    };
    let unsure: Vec<&str> = workers.iter().copied().filter(unsure).collect();
    for (n, a) in workers.iter().enumerate() {
        for b in workers[n..].iter().filter(|b| *b == a || shape.in_order(a, b)) {
            let only_starts =
                matches!(incident, Incident::End(..)) && shape.follow_separately(a, b);
            let [one, other] = [native, woodward].map(|trace| {
                let mut events = trace.events_of(&[a, b], &unsure);
                events.retain(|event| !only_starts || event.what == EventKind::Start);
                events
            });
            // Skip a pair if one of the two already has a difference of its own.
            let known = found.iter().any(|d| d.paths.iter().all(|path| path == a || path == b));
            if one != other && !known {
                let paths = if a == b {
                    vec![(*a).to_owned()]
                } else {
                    vec![(*a).to_owned(), (*b).to_owned()]
                };
                let text = format!("native {}, woodward {}", line(&one), line(&other));
                found.push(Difference { paths, in_outcome: false, text });
            }
        }
    }
    found
}

/// Returns whether a deviation that is reported for this tree explains a difference:
///
/// | deviation | after | allows |
/// |---|---|---|
/// | `stop-takes-along` at P | a manual stop of P | P's restart group is down, only as units |
/// | the same | a manual start of P | the finished one-shots of that group run again, only as units |
/// | `stop-does-not-last` at the root | anything | a manually stopped child starts, only as a unit |
/// | `start-reaches-below` at the root | a manual start of a supervisor | its children start, only as units; or a failed service that is not restarted starts, only under woodward |
/// | `parking-restarts-the-group` at P | the exit that parks P | P's restart group restarts |
/// | `parking-is-no-end` at P | the exit that parks P | other services keep running, only as units |
/// | `parking-does-not-last` at P | anything | P or its descendants start, only as units |
/// | the same, or `failed-oneshot-runs-again` | anything | P fails again only as a unit, with all consequences |
/// | `waits-for-parked` at P | anything that does not start P | P's later siblings start, only under woodward |
///
/// The other deviations have no visible effect on these trees.
pub fn allows(
    deviates: &Deviates,
    shape: &Shape,
    story: &IncidentHistory,
    incident: &Incident,
    difference: &Difference,
    native: &Trace,
    woodward: &Trace,
) -> bool {
    let starts = |path: &str| native.has_tried(path) && !woodward.has_tried(path);
    let fails_again =
        native.failed().is_some_and(|failed| is_within(failed, &deviates.path) && starts(failed));
    match deviates.deviation {
        Deviation::StopTakesAlong => {
            let along = shape.restarts_with(&deviates.path);
            let taken = |path: &String| {
                along.iter().any(|top| is_within(path, top))
                    && native.fate(path) == Fate::Gone
                    && woodward.fate(path) == Fate::Kept
            };
            // The stop of a finished one-shot cannot be seen until it starts again.
            let runs_again = |path: &String| {
                along.iter().any(|top| is_within(path, top))
                    && starts(path)
                    && native.fate(path) == Fate::Gone
            };

            match incident {
                Incident::Stop(path) => {
                    *path == deviates.path && difference.paths.iter().any(taken)
                }
                Incident::Start(path) => {
                    *path == deviates.path && difference.paths.iter().any(runs_again)
                }
                Incident::Begin | Incident::End(..) => false,
            }
        }
        Deviation::StopDoesNotLast => {
            difference.paths.iter().any(|path| story.is_stopped(path) && starts(path))
        }
        Deviation::StartReachesBelow => {
            let Incident::Start(top) = incident else { return false };
            let revives = |path: &str| {
                (shape.node(path).restart == Restart::Temporary || woodward.failed() == Some(path))
                    && woodward.has_tried(path)
                    && !native.has_tried(path)
            };
            difference
                .paths
                .iter()
                .any(|path| path != top && is_within(path, top) && (starts(path) || revives(path)))
        }
        Deviation::ParkingRestartsTheGroup => {
            let along = shape.restarts_with(&deviates.path);
            let goes = |path: &String| along.iter().any(|top| is_within(path, top));
            let fails_for_good =
                native.failed() == Some(&*deviates.path) && !native.has_started(&deviates.path);
            // No deviation lets a sibling start that has to wait for the failed one-shot.
            let starts_early = difference.paths.iter().any(|path| {
                shape.waits_for(path, &deviates.path) && native.starts_despite(path, &deviates.path)
            });
            (incident.victims() == [deviates.path.clone()] || fails_for_good && !starts_early)
                && native.fate(&deviates.path) == Fate::Gone
                && woodward.fate(&deviates.path) == Fate::Gone
                && difference.paths.iter().any(goes)
        }
        Deviation::ParkingIsNoEnd => {
            let lives = |path: &String| {
                native.fate(path) == Fate::Kept && woodward.fate(path) != Fate::Kept
            };
            incident.victims() == [deviates.path.clone()]
                && native.fate(&deviates.path) == Fate::Gone
                && !native.has_started(&deviates.path)
                && difference.paths.iter().any(lives)
        }
        Deviation::ParkingDoesNotLast => {
            fails_again
                || difference
                    .paths
                    .iter()
                    .any(|path| is_within(path, &deviates.path) && starts(path))
        }
        Deviation::FailedOneShotRunsAgain => fails_again,
        Deviation::WaitsForParked => {
            let passes = |path: &String| {
                shape.waits_for(path, &deviates.path)
                    && woodward.has_started(path)
                    && !native.has_started(path)
            };
            deviates.path.ends_with("/f")
                && !woodward.has_tried(&deviates.path)
                && difference.paths.iter().any(passes)
        }
        _ => false,
    }
}
