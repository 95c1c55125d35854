//! Predicts what happens to a tree when some of its services keep crashing, by running the real engine with a
//! virtual clock.
//!
//! The failing services exit as soon as they start, every time. All other services start and stop instantly.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::time::Duration;

use woodward_engine::spec::{self, Children, Exhausted, Kind, Restart, Strategy};
use woodward_engine::{Effect, Engine, Event, Exit, Gen, ReqId, Time, Verb, What};

use super::outline;
use crate::util::sort::CollectMap;

/// How far ahead the prediction looks, in virtual time.
const HORIZON: Duration = Duration::from_secs(3600);
/// The number of engine steps after which the prediction is abandoned.
const MAX_STEPS: usize = 50_000;
/// The total [`step_cost`] after which it is abandoned.
const MAX_COST: usize = 10_000_000;

/// The result of a prediction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The supervisors that gave up, by path, each with the time at which it first did.
    pub gave_up: BTreeMap<String, Duration>,
    /// The time at which the whole tree exited, if it did.
    pub tree_ended: Option<Duration>,
}

/// Predicts the outcome if the services at the `failing` paths keep crashing. Returns `None` if that takes
/// too many steps.
pub fn outcome(tree: &spec::Tree, failing: &[String]) -> Option<Outcome> {
    let failing: HashSet<&str> = failing.iter().map(String::as_str).collect();
    let workers = outline::workers(&tree.root).into_iter().map(|worker| (worker.key, worker)).collect_map();

    let mut engine = Engine::new();
    let mut now = Time(0);
    let mut outcome = Outcome::default();
    let add = Verb::AddTree(Box::new(tree.clone()));
    let mut events = VecDeque::from([Event::Request { id: ReqId(0), path: tree.id.clone(), verb: add }]);

    for _ in 0..MAX_STEPS.min(MAX_COST / step_cost(&tree.root).max(1)) {
        let event = match (events.pop_front(), engine.next_deadline()) {
            (Some(event), _) => event,
            (None, Some(at)) if at <= Time(0) + HORIZON => {
                now = now.max(at);
                Event::Tick
            }
            (None, _) => return Some(outcome),
        };

        let mut effects = Vec::new();
        engine.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Open { generation, .. } => events.push_back(Event::Started { generation }),
                Effect::Start { generation, path, key, .. } => {
                    let fails = failing.contains(&*engine.path(path));
                    events.extend(events_after_start(generation, workers.get(&key).copied(), fails));
                }
                Effect::Ask { generation, .. } => {
                    events.push_back(Event::Ended { generation, exit: Exit::Code(0) });
                }
                Effect::Kill { generation } => {
                    events.push_back(Event::Ended { generation, exit: Exit::Signal(9) });
                }
                Effect::Fact(fact) => {
                    if let What::LimitExceeded { then, own_limit } = fact.what
                        && !(own_limit && then == Exhausted::Park)
                        && let Some((above, _)) = engine.path(fact.path).rsplit_once('/')
                    {
                        outcome.gave_up.entry(above.to_owned()).or_insert(now.since(Time(0)));
                    }
                }
                Effect::TreeEnded { .. } => {
                    outcome.tree_ended = Some(now.since(Time(0)));
                    return Some(outcome);
                }
                Effect::Close { .. } | Effect::Reply { .. } => {}
            }
        }
    }
    None
}

/// Returns how many children one step may examine because of `restart_with`: for each dependency that is
/// followed and down, the engine looks at the children that it waits for.
fn step_cost(supervisor: &spec::Supervisor) -> usize {
    let children = supervisor.list();
    let followed: HashSet<&str> =
        children.iter().flat_map(spec::Child::restart_with).map(|id| &**id).collect();
    let waiting = children.iter().filter(|child| !child.after.is_empty()).count();

    let below = children.iter().filter_map(|child| match &child.kind {
        Kind::Supervisor(inner) => Some(step_cost(inner)),
        Kind::Worker(_) => None,
    });
    below.fold(followed.len().saturating_mul(waiting), usize::saturating_add)
}

/// Returns the input events that follow the start of a service.
fn events_after_start(generation: Gen, worker: Option<&spec::Worker>, fails: bool) -> Vec<Event> {
    let ends = |exit| Event::Ended { generation, exit };
    let oneshot = worker.is_some_and(|worker| worker.oneshot);
    let mut life = vec![Event::Started { generation }];
    match (fails, oneshot) {
        (true, _) => life.push(ends(Exit::Code(1))),
        (false, true) => life.push(ends(Exit::Code(0))),
        (false, false) => life.push(Event::Ready { generation }),
    }
    life
}

/// Returns the path of each `one_for_one` supervisor, with the services that share its restart budget.
pub fn accounts(tree: &spec::Tree) -> Vec<(String, Vec<String>)> {
    fn walk(supervisor: &spec::Supervisor, path: &str, into: &mut Vec<(String, Vec<String>)>) {
        let Children::List(children) = &supervisor.children else { return };
        let shares = |child: &&spec::Child| {
            let own =
                matches!(&child.kind, Kind::Worker(worker) if worker.limit.is_none() && !worker.oneshot);
            own && child.restart != Restart::Temporary
        };
        let paths = children.iter().filter(shares).map(|child| format!("{path}/{}", child.id));
        let paths: Vec<String> = paths.collect();
        if supervisor.strategy == Strategy::OneForOne && !paths.is_empty() {
            into.push((path.to_owned(), paths));
        }
        for child in children {
            if let Kind::Supervisor(inner) = &child.kind {
                walk(inner, &format!("{path}/{}", child.id), into);
            }
        }
    }
    let mut accounts = Vec::new();
    walk(&tree.root, &tree.id, &mut accounts);
    accounts
}

/// Returns whether a service directly below this supervisor has a restart limit of its own.
#[cfg(feature = "full")]
pub(crate) fn has_own_limits(supervisor: &spec::Supervisor) -> bool {
    let Children::List(children) = &supervisor.children else { return false };
    children.iter().any(|child| matches!(&child.kind, Kind::Worker(worker) if worker.limit.is_some()))
}
