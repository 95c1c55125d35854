//! The provider side of the service directory: offers for the paths that other hosts have claimed.
//!
//! When the engine asks a provider to stop, its offer changes first. The stop signal is deferred until the dependents that
//! restart with the provider have stopped, so that the order across hosts is the same as within one supervisor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::view::State;
use woodward_engine::{Event, Gen, Time};

use super::Dispatcher;
use super::external::printable;
use crate::os::clock;
use crate::record::fact::FactLine;
use crate::record::format::{is_within, parent, span};
use crate::record::state::Cause;
use crate::runtime::directory::{Claim, Offer, OfferState, split_claim_key};
use crate::runtime::groups::root;

/// A host that has not confirmed the stop of a provider within this time is silent, and is not waited for.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that a provider waits for its dependents to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The step by which the provider's own stop timeout is postponed while it waits.
const EXTENSION: Duration = Duration::from_millis(500);
/// The most hosts that the text of an event names. Its fields name all of them.
const MAX_NAMES: usize = 10;

/// The services that other hosts depend on.
#[derive(Default)]
pub(super) struct Providing {
    /// The claimed paths.
    paths: BTreeMap<String, Provided>,
    /// The trees whose claims cannot be watched at present.
    lost: BTreeSet<String>,
    /// The generations whose stop is deferred.
    deferred: Vec<DeferredStop>,
    /// The failover groups that wait for their dependents. Dropping the sender lets a group stop.
    leaving: Vec<(String, oneshot::Sender<()>)>,
    /// The ID of this boot, which is read when it is first needed.
    boot: Option<String>,
}

#[derive(Default)]
struct Provided {
    /// The claims by `NODE/CHILD`.
    claims: BTreeMap<String, Claim>,
    /// The offer, unless the path has never existed on this host.
    offer: Option<Offer>,
    /// The generation that the offer is about.
    generation: Gen,
    wait: Option<Wait>,
}

/// The wait of a stopping provider for its dependents.
struct Wait {
    since: Time,
    until: Time,
    incident: u64,
    /// The provider's node and life, as the claims name them.
    life: (String, String),
}

struct DeferredStop {
    generation: Gen,
    /// The stop timeout, which the service still has in full after the wait.
    within: Option<Duration>,
    extend_at: Time,
}

impl Providing {
    pub(super) fn replace_claims(&mut self, tree: &str, entries: Vec<(String, Vec<u8>)>) {
        self.lost.remove(tree);
        self.paths.iter_mut().filter(|(path, _)| root(path) == tree).for_each(|(_, it)| it.claims.clear());
        entries.into_iter().for_each(|(key, value)| self.set_claim(tree, &key, Some(value)));
    }

    pub(super) fn set_claim(&mut self, tree: &str, key: &str, value: Option<Vec<u8>>) {
        let Some((path, dependent)) = split_claim_key(tree, key) else { return };
        let claims = &mut self.paths.entry(path).or_default().claims;
        match value {
            Some(value) => claims.insert(dependent, serde_json::from_slice(&value).unwrap_or_default()),
            None => claims.remove(&dependent),
        };
    }

    pub(super) fn lose_claims(&mut self, tree: String) {
        self.lost.insert(tree);
    }

    pub(super) fn offers(&self) -> BTreeMap<String, Offer> {
        self.paths.iter().filter_map(|(path, it)| Some((path.clone(), it.offer.clone()?))).collect()
    }

    /// Returns whether a provider for which `concerns` is true is waiting for its dependents.
    fn waits(&self, concerns: impl Fn(&str) -> bool) -> bool {
        self.paths.iter().any(|(path, provided)| provided.wait.is_some() && concerns(path))
    }
}

impl Provided {
    /// Returns the hosts that run dependents of this life, and have or have not confirmed that they are stopping.
    fn hosts(&self, life: &(String, String), stopping: bool) -> BTreeSet<String> {
        let claims = self
            .claims
            .iter()
            .filter(|(_, claim)| claim.uses.as_ref() == Some(life) && claim.stopping == stopping);
        claims.map(|(dependent, _)| printable(root(dependent))).collect()
    }
}

fn list_hosts(hosts: &BTreeSet<String>) -> String {
    let named = hosts.iter().take(MAX_NAMES).cloned().collect::<Vec<_>>().join(", ");
    match hosts.len().saturating_sub(MAX_NAMES) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

impl Dispatcher {
    /// Updates the offers from the engine's state, and ends the waits that are over.
    pub(super) fn refresh_offers(&mut self) {
        let mut paths = std::mem::take(&mut self.directory.providing.paths);
        for (path, provided) in &mut paths {
            self.refresh_offer(path, provided);
            if let Some(offer) = &mut provided.offer {
                offer.planned = offer.state != OfferState::Ready && self.is_stop_planned(path);
            }
            self.check_wait(path, provided);
        }
        paths.retain(|_, provided| !provided.claims.is_empty());
        self.directory.providing.paths = paths;
    }

    fn refresh_offer(&mut self, path: &str, provided: &mut Provided) {
        let id = self.engine.find(path);
        let row = id.and_then(|id| self.engine.row(id));
        let epoch = self.groups.epoch(path);
        let down = Offer { epoch, ..Offer::default() };
        let Some(row) = row else {
            provided.offer = provided.offer.as_ref().map(|_| down);
            return;
        };
        let before = provided.offer.take().filter(|offer| offer.state != OfferState::Down);
        let before = before.filter(|_| provided.generation == row.generation);
        provided.generation = row.generation;
        provided.offer = Some(match (row.state, before) {
            (State::Up | State::Done, Some(before)) => Offer { epoch, ..before },
            (State::Up | State::Done, None) if self.has_its_addresses(path) => {
                // All three parts survive the daemon, so its successor reports the same life.
                let boot =
                    self.directory.providing.boot.get_or_insert_with(|| clock::boot().unwrap_or_default());
                let life = format!("{boot}-{}-{}", row.generation.0, row.since.0);
                Offer { state: OfferState::Ready, life, ..down }
            }
            (State::Stopping, Some(before)) => {
                if before.state == OfferState::Ready {
                    let incident =
                        id.and_then(|id| self.engine.saved(id)?.child).map_or(0, |child| child.incident.0);
                    self.begin_wait(path, provided, &before.life, incident);
                }
                Offer { state: OfferState::Stopping, ..before }
            }
            _ => down,
        });
    }

    /// Returns whether an operator has stopped `path` or a supervisor above it. A node cannot tell that for a
    /// failover group that it does not run.
    fn is_stop_planned(&self, path: &str) -> bool {
        let is_stopped = std::iter::successors(Some(path), |path| parent(path)).any(|path| {
            let Some(row) = self.engine.find(path).and_then(|id| self.engine.row(id)) else { return false };
            let is_down = matches!(row.state, State::Stopping | State::Stopped | State::Parked);

            // The engine also marks a child with `autostart = false` as stopped before its first start.
            let is_requested = || {
                self.saved.has_stop(path)
                    || matches!(self.annotations.cause(path), Some(Cause::Stopped { .. }))
            };
            is_down && row.stopped_by_hand && (!row.manual || is_requested())
        });

        is_stopped && !self.is_inactive_group(root(path))
    }

    /// Returns `false` if `path` is in a failover group whose virtual IP addresses are still missing. They are added when
    /// the whole group is ready, and dependents could not connect before that.
    fn has_its_addresses(&self, path: &str) -> bool {
        let plans = self.configuration.plans.load();
        let group =
            plans.iter().find(|plan| *plan.tree.id == *root(path)).and_then(|plan| plan.failover.as_ref());
        let top = || self.engine.row(self.engine.find(root(path))?);
        group.is_none_or(|group| group.addresses.is_empty())
            || top().is_some_and(|top| top.state == State::Up)
    }

    fn begin_wait(&mut self, path: &str, provided: &mut Provided, life: &str, incident: u64) {
        let life = (self.directory.node.clone().unwrap_or_default(), life.to_owned());
        let hosts = provided.hosts(&life, false);
        if hosts.is_empty() {
            return;
        }
        // A supervisor's deadline cannot be postponed, so half of it is left for the provider itself.
        let now = clock::now();
        let above = std::iter::successors(Some(path), |path| parent(path));
        let rows = above.filter_map(|path| self.engine.row(self.engine.find(path)?));
        let deadlines =
            rows.filter(|row| row.key.is_none() && row.state == State::Stopping).filter_map(|row| row.next);
        let time = deadlines.map(|end| end.since(now) / 2).fold(STOP_TIMEOUT, Duration::min);
        let text = format!(
            "waiting up to {} for its dependents to stop (hosts: {})",
            span(time),
            list_hosts(&hosts)
        );
        let event =
            FactLine::note(clock::wall(), incident, path, provided.generation.0, "dependents_stopping", text);
        self.record.fact(event.with("hosts", Vec::from_iter(hosts)));
        provided.wait = Some(Wait { since: now, until: now + time, incident, life });
    }

    /// Ends a wait if every host has stopped its dependents, is silent, or has run out of time.
    fn check_wait(&mut self, path: &str, provided: &mut Provided) {
        let Some(wait) = &provided.wait else { return };
        let silent = provided.hosts(&wait.life, false);
        let late = provided.hosts(&wait.life, true);
        let is_stopping = provided.offer.as_ref().is_some_and(|offer| offer.state == OfferState::Stopping);
        let end = match (late.is_empty(), silent.is_empty()) {
            _ if !is_stopping || self.directory.providing.lost.contains(root(path)) => wait.since,
            (false, _) => wait.until,
            (true, false) => wait.until.min(wait.since + CONFIRM_TIMEOUT),
            (true, true) => wait.since,
        };
        if clock::now() < end {
            return self.directory.wake_at(end);
        }
        let missing = [("no answer from", &silent), ("still stopping on", &late)];
        let missing = missing.iter().filter(|(_, hosts)| !hosts.is_empty());
        let missing: Vec<String> =
            missing.map(|(what, hosts)| format!("{what} {}", list_hosts(hosts))).collect();
        let (kind, text) = if missing.is_empty() {
            ("dependents_stopped", "its dependents on other hosts have stopped".to_owned())
        } else {
            ("dependents_skipped", format!("stops before some of its dependents: {}", missing.join("; ")))
        };
        let event = FactLine::note(clock::wall(), wait.incident, path, provided.generation.0, kind, text);
        self.record.fact(event.with("silent", Vec::from_iter(silent)).with("late", Vec::from_iter(late)));
        provided.wait = None;
    }

    /// Notifies the dependents of a failover group while the group still has its virtual IP addresses.
    pub(super) fn announce_group_stop(&mut self, group: String, done: oneshot::Sender<()>) {
        let mut paths = std::mem::take(&mut self.directory.providing.paths);
        for (path, provided) in paths.iter_mut().filter(|(path, _)| is_within(path, &group)) {
            let Some(offer) = provided.offer.take_if(|offer| offer.state == OfferState::Ready) else {
                continue;
            };
            self.begin_wait(path, provided, &offer.life, 0);
            let cause = Some(format!("with its failover group {group}"));
            provided.offer = Some(Offer { state: OfferState::Stopping, cause, ..offer });
        }
        self.directory.providing.paths = paths;
        self.directory.providing.leaving.push((group, done));
    }

    /// Defers the stop of a generation that is, or belongs to, a provider with running dependents. Returns whether it did.
    pub(super) fn defer_stop(&mut self, generation: Gen, within: Option<Duration>) -> bool {
        if self.directory.providing.paths.is_empty() {
            return false;
        }
        self.refresh_offers();
        let waits = self.waits_for_dependents(generation);
        if waits {
            self.directory.providing.deferred.push(DeferredStop {
                generation,
                within,
                extend_at: clock::now(),
            });
        }
        waits
    }

    fn waits_for_dependents(&self, generation: Gen) -> bool {
        let Some(live) = self.live.get(&generation) else { return false };
        self.directory.providing.waits(|provider| is_within(&live.worker.child.path, provider))
    }

    /// Lets the generations and groups stop whose dependents are no longer waited for.
    pub(super) fn resume_deferred_stops(&mut self) {
        let now = clock::now();
        for mut stop in std::mem::take(&mut self.directory.providing.deferred) {
            let generation = stop.generation;
            if !self.waits_for_dependents(generation) {
                self.live.get(&generation).inspect(|live| live.worker.request_stop());
                continue;
            }
            if let Some(within) = stop.within {
                if stop.extend_at <= now {
                    stop.extend_at = now + EXTENSION;
                    self.feed_engine(Event::Extended { generation, by: within + EXTENSION });
                }
                self.directory.wake_at(stop.extend_at);
            }
            self.directory.providing.deferred.push(stop);
        }
        let providing = &mut self.directory.providing;
        let mut leaving = std::mem::take(&mut providing.leaving);
        leaving.retain(|(group, _)| providing.waits(|provider| is_within(provider, group)));
        providing.leaving = leaving;
    }
}
