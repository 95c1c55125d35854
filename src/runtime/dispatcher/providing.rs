//! The provider side of the service directory: offers for the paths that other hosts have claimed.
//!
//! [`Provider`] decides the order of stops across hosts. This file feeds it, publishes its intents,
//! and keeps a [gate](super::gates) closed for the stop signals that it holds back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::view::State;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed;
use woodward_host::record::format::{is_within, span};
use woodward_host::record::state::Cause;
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::list_first;

use super::Dispatcher;
use super::external::printable;
use super::gates::{Ending, Gate};
use crate::hosts::directory::{Claim, Offer, OfferState, split_claim_key};
use crate::hosts::stop_order::{Outcome, Provider};

/// The step by which the provider's own stop timeout is postponed while it waits.
const EXTENSION: Duration = Duration::from_millis(500);
/// The most hosts that the text of an event names. Its fields name all of them.
const MAX_NAMES: usize = 10;

/// The services that other hosts depend on.
#[derive(Default)]
pub(super) struct Providing {
    /// The claimed paths.
    pub(super) paths: BTreeMap<String, Provided>,
    /// The trees whose claims a new daemon has not read yet, and when it began to read them.
    pub(super) unread: BTreeSet<String>,
    pub(super) joined_at: Time,
    /// The failover groups that are stopped on all nodes, or are about to be.
    pub(super) stopped_groups: BTreeSet<String>,
    pub(super) is_shutdown_requested: bool,
    /// The failover groups that wait for their dependents. Dropping the sender lets a group stop.
    leaving: Vec<(String, oneshot::Sender<()>)>,
    /// The ID of this boot, which is read when it is first needed.
    boot: Option<String>,
}

#[derive(Default)]
pub(super) struct Provided {
    pub(super) order: Provider,
    /// The offer, unless the path has never existed on this host.
    offer: Option<Offer>,
    /// The generation that the offer is about.
    generation: Gen,
    /// The incident of its latest stop.
    incident: u64,
}

impl Providing {
    pub(super) fn replace_claims(&mut self, tree: &str, entries: Vec<(String, Vec<u8>)>) {
        let known = self.paths.keys().filter(|path| ChildPath::new(path).tree() == tree);
        let mut claims: BTreeMap<_, _> =
            known.map(|path| (path.clone(), BTreeMap::new())).collect_map();
        for (key, value) in entries {
            if let Some((path, dependent)) = split_claim_key(tree, &key) {
                claims.entry(path).or_default().insert(dependent, read_claim(&value));
            }
        }

        self.unread.remove(tree);
        for (path, claims) in claims {
            self.paths.entry(path).or_default().order.replace_claims(clock::now(), claims);
        }
    }

    pub(super) fn set_claim(&mut self, tree: &str, key: &str, value: Option<Vec<u8>>) {
        let Some((path, dependent)) = split_claim_key(tree, key) else { return };
        let claim = value.as_deref().map(read_claim);

        self.paths.entry(path).or_default().order.set_claim(clock::now(), dependent, claim);
    }

    pub(super) fn lose_claims(&mut self, tree: String) {
        self.unread.remove(&tree);
        for (_, provided) in
            self.paths.iter_mut().filter(|(path, _)| ChildPath::new(path).tree() == tree)
        {
            provided.order.lose_claims();
        }
    }

    /// Returns the trees that may have busy dependents on other hosts. A tree can appear several
    /// times.
    pub(super) fn protected_trees(&self) -> impl Iterator<Item = &str> {
        let protected = self.paths.iter().filter(|(_, provided)| provided.order.can_be_delayed());
        protected
            .map(|(path, _)| ChildPath::new(path).tree())
            .chain(self.unread.iter().map(String::as_str))
    }

    /// Returns whether another host has claimed a path below the supervisor at `above`.
    pub(super) fn has_provider_below(&self, above: &str) -> bool {
        self.paths.keys().any(|path| path != above && is_within(path, above))
    }

    /// Returns whether `path` is a failover group that waits for its dependents to stop.
    pub(super) fn is_leaving(&self, path: &str) -> bool {
        self.leaving.iter().any(|(group, _)| group == path)
    }

    pub(super) fn offers(&self) -> BTreeMap<String, Offer> {
        self.paths
            .iter()
            .filter_map(|(path, it)| Some((path.clone(), it.offer.clone()?)))
            .collect_map()
    }

    /// Returns whether a provider for which `concerns` is true is waiting for its dependents.
    fn waits(&self, concerns: impl Fn(&str) -> bool) -> bool {
        self.paths.iter().any(|(path, provided)| provided.order.is_stopping() && concerns(path))
    }
}

fn read_claim(value: &[u8]) -> Claim {
    serde_json::from_slice(value).unwrap_or_default()
}

/// Returns hosts as a field of an event.
fn names(hosts: &BTreeSet<String>) -> Option<Vec<&str>> {
    Some(hosts.iter().map(String::as_str).collect())
}

fn list_hosts(hosts: &BTreeSet<String>) -> String {
    let names: Vec<_> = hosts.iter().map(|host| printable(host)).collect();
    list_first(&names, MAX_NAMES)
}

impl Dispatcher {
    /// Updates the offers from the engine's state, and ends the waits that are over.
    pub(super) fn refresh_offers(&mut self) {
        let mut paths = std::mem::take(&mut self.directory.providing.paths);
        for (path, provided) in &mut paths {
            self.refresh_offer(path, provided);
            self.step_order(path, provided);

            if let Some(offer) = &mut provided.offer {
                offer.planned = offer.state != OfferState::Ready && self.is_stop_planned(path);
                offer.is_last = self.directory.providing.is_shutdown_requested;
                offer.intents = provided.order.intents();
                offer.ping = provided.order.ping();
            }
        }
        paths.retain(|_, provided| provided.order.is_claimed());
        self.directory.providing.paths = paths;
    }

    fn refresh_offer(&mut self, path: &str, provided: &mut Provided) {
        let id = self.engine.find(path);
        let row = id.and_then(|id| self.engine.row(id));
        let epoch = self.groups.epoch(path);
        let down = Offer { epoch, ..Offer::default() };
        let Some(row) = row else {
            // A path that has never existed on this host has no offer.
            if provided.offer.is_some() {
                provided.offer = Some(down);
            }
            return;
        };

        // The earlier offer is taken in any case, but continues only within one generation.
        let is_same_generation = provided.generation == row.generation;
        let before = provided
            .offer
            .take()
            .filter(|offer| offer.state != OfferState::Down && is_same_generation);
        provided.generation = row.generation;
        provided.offer = Some(match (row.state, before) {
            (State::Up | State::Done, Some(before)) => Offer { epoch, ..before },
            (State::Up | State::Done, None) if self.has_its_addresses(path) => {
                // All three parts survive the daemon, so its successor reports the same life.
                let boot = self
                    .directory
                    .providing
                    .boot
                    .get_or_insert_with(|| clock::boot().unwrap_or_default());
                let life = format!("{boot}-{}-{}", row.generation.0, row.since.0);
                Offer { state: OfferState::Ready, life, ..down }
            }
            (State::Stopping, Some(before)) => {
                let child = id.and_then(|id| self.engine.saved(id)?.child);
                if before.state == OfferState::Ready {
                    self.begin_wait(
                        path,
                        provided,
                        child.as_ref().map_or(0, |child| child.incident.0),
                    );
                }
                Offer {
                    state: OfferState::Stopping,
                    is_unhealthy: child.is_some_and(|child| child.sick),
                    ..before
                }
            }
            // A failover group that is down here may be about to start on another node.
            _ if self.is_inactive_group(ChildPath::new(path).tree()) => down,
            _ => Offer { stays_down: self.engine.is_down_for_good(row.path), ..down },
        });
    }

    /// Returns whether an operator has stopped `path`, a supervisor above it, its failover group or
    /// woodward.
    fn is_stop_planned(&self, path: &str) -> bool {
        let providing = &self.directory.providing;
        if providing.is_shutdown_requested
            || providing.stopped_groups.contains(ChildPath::new(path).tree())
        {
            return true;
        }

        let is_stopped = ChildPath::new(path).with_ancestors().any(|path| {
            let Some(row) = self.engine.find(path).and_then(|id| self.engine.row(id)) else {
                return false;
            };
            let is_down = matches!(row.state, State::Stopping | State::Stopped | State::Parked);

            // The engine also marks a child with `autostart = false` as stopped before its first
            // start.
            let is_requested = || {
                self.saved.has_stop(path)
                    || matches!(self.annotations.cause(path), Some(Cause::Stopped { .. }))
            };
            is_down && row.stopped_by_hand && (!row.manual || is_requested())
        });

        is_stopped && !self.is_inactive_group(ChildPath::new(path).tree())
    }

    /// Returns `false` if `path` is in a failover group whose virtual IP addresses are still
    /// missing. They are added when the whole group is ready, and dependents could not connect
    /// before that.
    fn has_its_addresses(&self, path: &str) -> bool {
        let plans = self.configuration.plans.load();
        let group = plans
            .iter()
            .find(|plan| plan.id() == ChildPath::new(path).tree())
            .and_then(|plan| plan.failover());
        let top = || self.engine.row(self.engine.find(ChildPath::new(path).tree())?);
        group.is_none_or(|group| group.addresses.is_empty())
            || top().is_some_and(|top| top.state == State::Up)
    }

    fn begin_wait(&mut self, path: &str, provided: &mut Provided, incident: u64) {
        // A supervisor's deadline cannot be postponed, so half of it is left for the provider
        // itself.
        let now = clock::now();
        let above = ChildPath::new(path).with_ancestors();
        let rows = above.filter_map(|path| self.engine.row(self.engine.find(path)?));
        let deadlines = rows
            .filter(|row| row.key.is_none() && row.state == State::Stopping)
            .filter_map(|row| row.next);
        let limit = deadlines.map(|end| end.since(now) / 2).min();
        let Some((hosts, time)) = provided.order.begin_stop(now, limit) else { return };

        let text = format!(
            "waiting up to {} for its dependents to stop (hosts: {})",
            span(time),
            list_hosts(&hosts)
        );
        let event = typed::EventData::DependentsStopping { hosts: names(&hosts) };
        self.record.fact(FactLine::new(
            clock::wall(),
            incident,
            path,
            provided.generation.0,
            event,
            text,
        ));
        provided.incident = incident;
    }

    /// Runs the state machine of one path, and records what it decides.
    fn step_order(&mut self, path: &str, provided: &mut Provided) {
        let now = clock::now();
        let in_state = |state| provided.offer.as_ref().filter(|offer| offer.state == state);
        let is_gone = in_state(OfferState::Stopping).is_none();
        let life = in_state(OfferState::Ready).map(|offer| offer.life.clone());
        let intents =
            if provided.order.can_be_delayed() { self.intents_for(path) } else { Vec::new() };

        provided.order.set_ready(self.directory.node.clone().zip(life));
        provided.order.set_operations(now, intents);

        let silent = provided.order.skip_silent_hosts(now);
        if !silent.is_empty() {
            let text =
                format!("does not wait for busy services on {}: no answer", list_hosts(&silent));
            let event = typed::EventData::DependentsSkipped { silent: names(&silent), late: None };
            let event = FactLine::new(clock::wall(), 0, path, provided.generation.0, event, text);
            self.report_silent_hosts(&provided.order.intents(), event);
        }

        if let Some(outcome) = provided.order.step_stop(now, is_gone) {
            self.record_outcome(path, provided, outcome);
        }
        if let Some(deadline) = provided.order.deadline() {
            self.directory.wake_at(deadline);
        }
    }

    fn record_outcome(&self, path: &str, provided: &Provided, Outcome { silent, late }: Outcome) {
        let missing = [("no answer from", &silent), ("still stopping on", &late)];
        let missing = missing.iter().filter(|(_, hosts)| !hosts.is_empty());
        let missing: Vec<String> =
            missing.map(|(what, hosts)| format!("{what} {}", list_hosts(hosts))).collect();
        let silent = names(&silent);
        let late = names(&late);
        let (event, text) = if missing.is_empty() {
            (
                typed::EventData::DependentsStopped { silent, late },
                "its dependents on other hosts have stopped".to_owned(),
            )
        } else {
            (
                typed::EventData::DependentsSkipped { silent, late },
                format!("stops before some of its dependents: {}", missing.join("; ")),
            )
        };
        self.record.fact(FactLine::new(
            clock::wall(),
            provided.incident,
            path,
            provided.generation.0,
            event,
            text,
        ));
    }

    /// Notifies the dependents of a failover group while the group still has its virtual IP
    /// addresses.
    pub(super) fn announce_group_stop(&mut self, group: String, done: oneshot::Sender<()>) {
        let mut paths = std::mem::take(&mut self.directory.providing.paths);
        for (path, provided) in paths.iter_mut().filter(|(path, _)| is_within(path, &group)) {
            let Some(offer) = provided.offer.take_if(|offer| offer.state == OfferState::Ready)
            else {
                continue;
            };
            self.begin_wait(path, provided, 0);
            let cause = Some(format!("with its failover group {group}"));
            provided.offer = Some(Offer { state: OfferState::Stopping, cause, ..offer });
        }
        self.directory.providing.paths = paths;
        self.directory.providing.leaving.push((group, done));
    }

    /// Returns until when the orderly stop of a generation waits for now, if it is a provider with
    /// running dependents or belongs to one.
    pub(super) fn await_dependents(&mut self, generation: Gen, ending: Ending) -> Option<Time> {
        if self.directory.providing.paths.is_empty() || matches!(ending, Ending::Kill) {
            return None;
        }

        self.refresh_offers();
        self.waits_for_dependents(generation).then(|| clock::now() + EXTENSION)
    }

    fn waits_for_dependents(&self, generation: Gen) -> bool {
        let Some(live) = self.live.get(&generation) else { return false };
        self.directory.providing.waits(|provider| is_within(&live.worker.child.path, provider))
    }

    /// Lets the generations and groups stop whose dependents are no longer waited for.
    pub(super) fn resume_deferred_stops(&mut self) {
        let now = clock::now();
        for (generation, mut until) in self.held_stops.at(Gate::Dependents) {
            if !self.waits_for_dependents(generation) {
                self.open_gate(Gate::Dependents, generation);
                self.collect_effects();
                continue;
            }

            if until <= now {
                until = now + EXTENSION;
                self.postpone_stop(Gate::Dependents, generation, until);
                self.collect_effects();
            }
            self.directory.wake_at(until);
        }

        let providing = &mut self.directory.providing;
        let mut leaving = std::mem::take(&mut providing.leaving);
        leaving.retain(|(group, _)| providing.waits(|provider| is_within(provider, group)));
        providing.leaving = leaving;
    }
}
