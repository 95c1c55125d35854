//! The dependent side of the service directory: external children that follow a provider on another
//! host.
//!
//! A generation of such a child stands for one life of the provider. It becomes ready with that
//! life, and exits when the life is known to be over. The engine decides what follows from the
//! exit. Silence is not an exit: if etcd or the provider's offer is missing, the generation stays
//! up, unless the child has a `lost_timeout`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use woodward_engine::Input as EngineInput;
use woodward_engine::adopt::{Found, FoundState, SavedPath, SavedState};
use woodward_engine::spec::Strategy;
use woodward_engine::view::State;
use woodward_engine::{Fact, Gen, Incident, PathId, Time, Verb};
use woodward_host::os::clock;
use woodward_host::record::events::external::{self, Change, Link, STATE_UNKNOWN};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed;
use woodward_host::record::format::{is_within, parent, span};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::CollectMap;

use super::Dispatcher;
use super::providing::Providing;
use crate::hosts::directory::{Claim, Offer, OfferState, Topic, Update, Wanted};
use crate::hosts::stop_order::Dependent;
use crate::plans::running_plan::RunningPlan;
use crate::probes::readiness::NotReady;
use crate::recovery::state_log::ProviderLife;
use crate::worker::WorkerState;

/// The longest text from another host that is shown, in characters. Causes grow with each host that
/// they cross.
const MAX_TEXT: usize = 600;
const WITHOUT_ETCD: &str =
    "this daemon does not use etcd; fix the `etcd` setting and run woodward upgrade";

/// This host's view of the service directory.
pub(super) struct Directory {
    /// The name of this node, or `None` if the daemon does not use etcd.
    pub(super) node: Option<String>,
    /// Whether the daemon has reported that it will not use etcd.
    is_unavailable: bool,
    wanted: watch::Sender<Wanted>,
    /// The plans from which `followers` and `providers` were derived.
    plans: Option<Arc<Vec<Arc<RunningPlan>>>>,
    /// The external children that have a provider, by path.
    followers: BTreeMap<Arc<str>, Follower>,
    /// What is known about each provider, by path.
    providers: BTreeMap<String, Offers>,
    /// For each provider, the nodes whose offer was listed and has been neither written nor
    /// renewed since.
    unconfirmed: BTreeMap<String, BTreeSet<String>>,
    pub(super) providing: Providing,
    /// When something has to be done even without an input.
    due: Option<Time>,
}

impl Directory {
    pub(super) fn new(wanted: watch::Sender<Wanted>) -> Directory {
        Directory {
            node: None,
            is_unavailable: false,
            wanted,
            plans: None,
            followers: BTreeMap::new(),
            providers: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            providing: Providing::default(),
            due: None,
        }
    }

    /// Returns why an offer that says "ready" cannot be believed yet.
    fn doubt(&self, provider: &str, node: &str, offer: &Offer) -> Option<String> {
        let is_unconfirmed =
            self.unconfirmed.get(provider).is_some_and(|nodes| nodes.contains(node));
        (is_unconfirmed && offer.state == OfferState::Ready)
            .then(|| format!("{node} has not shown yet that it is alive"))
    }

    /// Returns what is known about the life `used` of a provider, and identifies that life if it
    /// was unknown. Returns `None` if it is too early to tell.
    fn assess_provider(
        &self,
        follower: &Follower,
        used: &mut ProviderLife,
    ) -> Option<Assessment<'_>> {
        let offers = match self.providers.get(&follower.provider) {
            Some(Offers::Known(offers)) => offers,
            Some(Offers::Lost(why)) => return Some(Assessment::Unknown(why.clone())),
            _ if self.is_unavailable => return Some(Assessment::Unknown(WITHOUT_ETCD.to_owned())),
            Some(Offers::Pending) | None => return None,
        };
        // Dependents that an operator has started without etcd take the first life that they learn
        // of.
        let current = match newest(offers) {
            Some((node, offer)) if !used.is_identified() => {
                ProviderLife { node: node.clone(), life: offer.life.clone(), epoch: offer.epoch }
            }
            _ => used.clone(),
        };
        let assessment = assess(offers, &current);
        let doubt = match &assessment {
            Assessment::Alive(offer) => self.doubt(&follower.provider, &current.node, offer),
            Assessment::Over(_, node, offer) => self.doubt(&follower.provider, node, offer),
            Assessment::Unknown(_) => None,
        };
        match doubt {
            // A new daemon keeps what its predecessor knew.
            Some(_) if follower.lost_since.is_none() => None,
            Some(why) => Some(Assessment::Unknown(why)),
            None => {
                *used = current;
                Some(assessment)
            }
        }
    }

    /// Returns each external child whose dependents are stopping because its provider has ended,
    /// with the path of that provider.
    pub(super) fn ended_providers(&self) -> impl Iterator<Item = (&str, &str)> {
        let ended = self.followers.iter().filter(|(_, follower)| {
            follower.claim.stopping
                && follower.link.as_ref().is_some_and(|(_, link)| link.change.is_some())
        });
        ended.map(|(path, follower)| (&**path, follower.provider.as_str()))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn wake_at(&mut self, at: Time) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

/// The offers for one path.
#[derive(Default)]
enum Offers {
    /// etcd has not answered yet.
    #[default]
    Pending,
    /// etcd cannot be watched, for this reason.
    Lost(String),
    /// The offers by node.
    Known(BTreeMap<String, Offer>),
}

/// An external child that has a provider.
#[derive(Default)]
struct Follower {
    provider: String,
    lost_timeout: Option<Duration>,
    claim: Claim,
    /// The generations of the siblings for which the claim outlasts the external child.
    dependents: Vec<(PathId, Gen)>,
    order: Dependent,
    /// Whether its tree has a service with `busy`.
    has_busy_services: bool,
    /// Whether the latest offer reported that an operator has shut down the provider's woodward.
    is_provider_shut_down: bool,
    /// Since when the provider's state has been unknown while the child is up.
    lost_since: Option<Time>,
    /// Whether an operator has asked for a start while etcd did not answer.
    is_vouched_for: bool,
    /// The generation for which the engine knows that the provider is being stopped or stays down.
    reported_stop: Gen,
    /// What made a generation ready or made it exit, for its events.
    link: Option<(Gen, Link)>,
}

/// What the offers mean for a generation that stands for one life of its provider.
enum Assessment<'a> {
    Alive(&'a Offer),
    Over(Change, &'a str, &'a Offer),
    Unknown(String),
}

/// Returns the offer that counts, with its node. A stop on one node does not excuse a failure on
/// another.
fn newest(offers: &BTreeMap<String, Offer>) -> Option<(&String, &Offer)> {
    offers
        .iter()
        .max_by_key(|(_, offer)| (offer.epoch, offer.state == OfferState::Ready, !offer.planned))
}

/// Returns a ready offer with its node, or the reason why there is none.
fn find_ready(offers: &Offers) -> Result<(&str, &Offer), String> {
    let offers = match offers {
        Offers::Pending => return Err("etcd has not answered yet".to_owned()),
        Offers::Lost(why) => return Err(why.clone()),
        Offers::Known(offers) => offers,
    };
    match newest(offers) {
        Some((node, offer)) if offer.state == OfferState::Ready => Ok((node, offer)),
        Some((node, offer)) if offer.state == OfferState::Stopping => {
            Err(format!("stopping on {node}"))
        }
        Some((node, offer)) if offer.planned => Err(format!("stopped on {node}")),
        Some((node, _)) => Err(format!("not ready on {node}")),
        None => Err("no host provides it".to_owned()),
    }
}

fn assess<'a>(offers: &'a BTreeMap<String, Offer>, used: &ProviderLife) -> Assessment<'a> {
    let others = || offers.iter().filter(|(node, _)| **node != used.node);
    let own = offers.get_key_value(&used.node);
    let epoch = own.map_or(used.epoch, |(_, offer)| offer.epoch.max(used.epoch));
    // A node that has lost power cannot withdraw its offer, but its successor has a higher epoch.
    let successor =
        others().filter(|(_, offer)| offer.epoch > epoch).max_by_key(|(_, offer)| offer.epoch);
    if let Some((node, offer)) = successor {
        return Assessment::Over(Change::Moved, node, offer);
    }
    match own {
        Some((node, offer)) => match offer.state {
            OfferState::Ready if offer.life == used.life => Assessment::Alive(offer),
            OfferState::Ready => Assessment::Over(Change::Restarted, node, offer),
            OfferState::Stopping => Assessment::Over(Change::Stopped, node, offer),
            OfferState::Down => Assessment::Over(Change::Down, node, offer),
        },
        None => match others()
            .find(|(_, offer)| offer.state == OfferState::Ready && offer.epoch == epoch)
        {
            Some((node, offer)) => Assessment::Over(Change::Moved, node, offer),
            None if !used.is_identified() => Assessment::Unknown("no host provides it".to_owned()),
            None => Assessment::Unknown(format!("{} no longer reports it", used.node)),
        },
    }
}

/// Makes a text from another host safe to show.
pub(super) fn printable(text: &str) -> String {
    text.chars().take(MAX_TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn read_offer(value: &[u8]) -> Option<Offer> {
    let offer: Offer = serde_json::from_slice(value).ok()?;
    Some(Offer { cause: offer.cause.as_deref().map(printable), ..offer })
}

impl Dispatcher {
    pub(super) fn update_directory(&mut self, update: Update) {
        let Directory {
            node, is_unavailable, followers, providers, unconfirmed, providing, ..
        } = &mut self.directory;
        match update {
            Update::Joined(name) => {
                let plans = self.configuration.plans.load();
                providing.unread = plans.iter().map(|plan| plan.id().to_owned()).collect();
                providing.joined_at = clock::now();
                *node = Some(name);
            }
            Update::Unavailable => *is_unavailable = true,
            Update::Listed(Topic::Providers(path), entries) => {
                for follower in followers.values_mut().filter(|follower| follower.provider == path)
                {
                    follower.is_vouched_for = false;
                }

                let read = |(node, value): (String, Vec<u8>)| {
                    Some((printable(&node), read_offer(&value)?))
                };
                if let Some(offers) = providers.get_mut(&path) {
                    unconfirmed
                        .insert(path, entries.iter().map(|(node, _)| printable(node)).collect());
                    *offers = Offers::Known(entries.into_iter().filter_map(read).collect_map());
                }
            }
            Update::Changed(Topic::Providers(path), node, value) => {
                if let Some(nodes) = unconfirmed.get_mut(&path) {
                    nodes.remove(&printable(&node));
                }
                if let Some(Offers::Known(offers)) = providers.get_mut(&path) {
                    match value.and_then(|value| read_offer(&value)) {
                        Some(offer) => offers.insert(printable(&node), offer),
                        None => offers.remove(&printable(&node)),
                    };
                }
            }
            Update::Lost(Topic::Providers(path), why) => {
                if let Some(offers) = providers.get_mut(&path) {
                    *offers = Offers::Lost(why);
                }
            }
            Update::Listed(Topic::Dependents(tree), entries) => {
                providing.replace_claims(&tree, entries);
                // The waiting operations are examined next, and need to know which life is claimed.
                self.refresh_offers();
            }
            Update::Changed(Topic::Dependents(tree), key, value) => {
                providing.set_claim(&tree, &key, value)
            }
            Update::Lost(Topic::Dependents(tree), _) => providing.lose_claims(tree),
            Update::GroupLeaves(group, done) => self.announce_group_stop(group, done),
            Update::GroupsStopped(groups) => providing.stopped_groups = groups,
            Update::ShutdownRequested => providing.is_shutdown_requested = true,
        }
    }

    /// Brings the external children up to date with the directory, and the directory with this
    /// host's services.
    pub(super) fn sync_directory(&mut self) {
        let plans = self.configuration.plans.load_full();
        if !self.directory.plans.as_ref().is_some_and(|known| Arc::ptr_eq(known, &plans)) {
            self.find_followers(plans.clone());
        }
        if self.directory.node.is_none() && self.directory.followers.is_empty() {
            return;
        }
        self.directory.due = None;
        let mut followers = std::mem::take(&mut self.directory.followers);
        for (path, follower) in &mut followers {
            self.update_claim(path, follower);
            self.protect_dependents(path, follower);
        }
        self.directory.followers = followers;
        self.refresh_offers();
        self.resume_deferred_stops();

        let Directory { followers, providers, providing, wanted, .. } = &self.directory;
        let trees = plans.iter().map(|plan| Topic::Dependents(plan.id().to_owned()));
        let claims = if self.should_exit() {
            BTreeMap::new()
        } else {
            followers
                .iter()
                .map(|(path, follower)| {
                    ((follower.provider.clone(), path.to_string()), follower.claim.clone())
                })
                .collect_map()
        };
        let now = Wanted {
            topics: providers.keys().cloned().map(Topic::Providers).chain(trees).collect(),
            offers: providing.offers(),
            protected: providing.protected_trees().map(str::to_owned).collect(),
            claims,
        };
        if *wanted.borrow() != now {
            wanted.send_replace(now);
        }
    }

    fn find_followers(&mut self, plans: Arc<Vec<Arc<RunningPlan>>>) {
        let directory = &mut self.directory;
        let mut followers = std::mem::take(&mut directory.followers);
        let mut providers = std::mem::take(&mut directory.providers);
        let with_busy =
            plans.iter().filter(|plan| plan.workers.iter().any(|worker| worker.busy.is_some()));
        let with_busy: Vec<&str> = with_busy.map(|plan| plan.id()).collect();

        for worker in plans.iter().flat_map(|plan| &plan.workers) {
            let Some(external) = worker.external() else { continue };
            let Some(provider) = external.provider.clone() else { continue };
            let known = followers.remove(&worker.path).filter(|known| known.provider == provider);
            directory
                .providers
                .entry(provider.clone())
                .or_insert_with(|| providers.remove(&provider).unwrap_or_default());
            let follower = Follower {
                provider,
                lost_timeout: external.lost_timeout,
                has_busy_services: with_busy.contains(&ChildPath::new(&worker.path).tree()),
                ..known.unwrap_or_default()
            };
            directory.followers.insert(worker.path.clone(), follower);
        }
        directory.unconfirmed.retain(|path, _| directory.providers.contains_key(path));
        directory.plans = Some(plans);

        let paths: Vec<Arc<str>> = directory.followers.keys().cloned().collect();
        self.leave_waits(|_, path| paths.iter().any(|known| **known == *path));
    }

    /// Takes part in the planned operations on the provider of an external child, and completes its
    /// claim.
    fn protect_dependents(&mut self, path: &str, follower: &mut Follower) {
        let claim = &mut follower.claim;
        claim.can_be_busy = follower.has_busy_services
            || self
                .directory
                .providing
                .protected_trees()
                .any(|tree| tree == ChildPath::new(path).tree());

        match self.directory.providers.get(&follower.provider) {
            Some(Offers::Known(offers)) => {
                let offers = offers.clone();
                self.follow_intents(path, &mut follower.order, claim, &offers);
            }
            // A new daemon keeps the services drained until etcd answers or fails.
            Some(Offers::Pending) if !self.directory.is_unavailable => {}
            _ => self.follow_intents(path, &mut follower.order, claim, &BTreeMap::new()),
        }
        self.answer_intents(path, claim);
    }

    /// Follows the provider, and keeps the claim on its life until the dependents have exited. The
    /// external child itself can be gone before that, as in a shutdown of this host.
    fn update_claim(&mut self, path: &str, follower: &mut Follower) {
        let earlier = follower.claim.uses.clone();
        self.follow(path, follower);

        if earlier.is_none() || follower.claim.uses.is_some() {
            follower.dependents.clear();
            return;
        }

        if follower.dependents.is_empty() {
            follower.dependents = self.dependents_of(path);
        }
        if self.are_dependents_stopping(path, &follower.dependents) {
            follower.claim = Claim { stopping: true, uses: earlier, ..Claim::default() };
        }
    }

    /// Returns the current generations of the siblings that stop with the external child at `path`.
    fn dependents_of(&self, path: &str) -> Vec<(PathId, Gen)> {
        let Some(id) = self.engine.find(path) else { return Vec::new() };
        // A follower that is stopping already would not be restarted, so only a stop lists it.
        let followers = self.engine.impact(id, &Verb::Stop { with_dependents: false }).stops;

        let mut siblings = self.engine.restarted_with(id);
        siblings.extend(followers);
        siblings.retain(|&sibling| sibling != id);

        // A sibling that starts without the external child may be needed by that child's provider.
        // Each of the two hosts would then wait for the other.
        if parent(path).is_some_and(|above| self.directory.providing.has_provider_below(above)) {
            let later = HashSet::<PathId>::from_iter(self.engine.started_after(id));
            siblings.retain(|sibling| later.contains(sibling));
        }

        let rows = siblings.into_iter().filter_map(|sibling| self.engine.row(sibling));
        rows.map(|row| (row.path, row.generation)).collect()
    }

    /// Returns whether one of `dependents` is stopping, or still runs while the supervisor of the
    /// external child at `path` is stopping.
    fn are_dependents_stopping(&self, path: &str, dependents: &[(PathId, Gen)]) -> bool {
        let is_supervisor_stopping = || {
            let supervisor =
                parent(path).and_then(|above| self.engine.row(self.engine.find(above)?));
            supervisor.is_some_and(|row| row.state == State::Stopping)
        };

        dependents.iter().any(|&(id, generation)| match self.engine.row(id) {
            Some(row) if row.generation == generation => match row.state {
                State::Stopping => true,
                State::Starting | State::Up => is_supervisor_stopping(),
                State::Waiting | State::Backoff | State::Stopped | State::Done | State::Parked => {
                    false
                }
            },
            _ => false,
        })
    }

    /// Advances the current generation of an external child, and works out its claim.
    fn follow(&mut self, path: &str, follower: &mut Follower) {
        let row = self.engine.find(path).and_then(|id| self.engine.row(id));
        let live = row.as_ref().and_then(|row| self.live.get(&row.generation)).filter(|live| {
            live.worker
                .child
                .plan
                .external()
                .is_some_and(|it| it.provider.as_ref() == Some(&follower.provider))
        });
        let Some(live) = live else {
            // The engine starts the next generation only when the siblings that restart with it
            // have stopped.
            let restarts = row.is_some_and(|row| {
                matches!(row.state, State::Waiting | State::Stopping | State::Backoff)
            });
            let last_used = follower.claim.uses.take().or_else(|| self.joined_life(path));
            let uses = if restarts { last_used } else { None };
            follower.claim = Claim { stopping: uses.is_some(), uses, ..Claim::default() };
            follower.lost_since = None;
            return;
        };

        let worker = live.worker.clone();
        let generation = live.worker.generation;
        let is_over = |follower: &Follower| {
            follower
                .link
                .as_ref()
                .is_some_and(|(of, link)| *of == generation && link.change.is_some())
        };
        if !is_over(follower) {
            match live.notified().and_then(|notified| notified.provider.clone()) {
                Some(used) => self.watch_provider(&worker, follower, used),
                None => self.await_provider(&worker, follower),
            }
        }

        let strategy = parent(path).and_then(|above| self.table.supervisor_budget(above)?.strategy);
        let used = self.live.get(&generation).and_then(|live| live.notified()?.provider.clone());
        let restarts_siblings = strategy != Some(Strategy::OneForOne) || self.is_followed(path);
        let uses = if restarts_siblings { used.map(|used| (used.node, used.life)) } else { None };
        follower.claim =
            Claim { stopping: uses.is_some() && is_over(follower), uses, ..Claim::default() };
    }

    /// Returns whether a sibling names the external child at `path` in `restart_with`.
    fn is_followed(&self, path: &str) -> bool {
        self.engine.find(path).is_some_and(|id| self.engine.has_followers(id))
    }

    /// Tells the engine, once for each generation, that the provider is being stopped or stays
    /// down.
    fn report_lasting_stop(&mut self, worker: &WorkerState, follower: &mut Follower) {
        if follower.reported_stop != worker.generation && self.is_followed(&worker.child.path) {
            follower.reported_stop = worker.generation;
            self.feed_engine(EngineInput::StopFollowers(worker.generation));
            // This turn has carried out its effects already.
            self.directory.wake_at(clock::now());
        }
    }

    /// Lets the external children that an operator's start or restart of `path` needs go ahead
    /// without etcd.
    pub(super) fn vouch_for_providers(&mut self, path: &str, verb: &Verb) {
        if !matches!(verb, Verb::Start | Verb::Restart { .. })
            || self.directory.followers.is_empty()
        {
            return;
        }

        let row = self.engine.find(path).and_then(|id| self.engine.row(id));
        let is_waiting = row.is_none_or(|row| row.state == State::Waiting);
        for (child, follower) in &mut self.directory.followers {
            // A child that is up needs this if it restarts together with a sibling.
            let is_beside = parent(child).is_some_and(|above| is_within(path, above));
            let is_needed = is_within(child, path)
                || is_beside && (is_waiting || follower.lost_since.is_some());
            let is_known =
                matches!(self.directory.providers.get(&follower.provider), Some(Offers::Known(_)));

            follower.is_vouched_for |= is_needed && !is_known;
        }
    }

    fn await_provider(&mut self, worker: &Arc<WorkerState>, follower: &mut Follower) {
        follower.lost_since = None;
        self.follow_planned_stop(worker, follower);
        if let Some(Offers::Known(offers)) = self.directory.providers.get(&follower.provider)
            && newest(offers).is_some_and(|(_, offer)| offer.planned || offer.stays_down)
        {
            self.report_lasting_stop(worker, follower);
        }

        let found = match self.directory.providers.get(&follower.provider) {
            Some(Offers::Lost(why)) if follower.is_vouched_for => {
                follower.is_vouched_for = false;
                let why = why.clone();
                return self.use_provider(worker, follower, ProviderLife::default(), Some(why));
            }
            Some(Offers::Lost(why)) => Err(format!(
                "{why}; if {} is running, go ahead with woodward start {}",
                follower.provider, worker.child.path
            )),
            Some(offers) if !self.directory.is_unavailable => {
                find_ready(offers).and_then(|(node, offer)| {
                    match self.directory.doubt(&follower.provider, node, offer) {
                        Some(why) => Err(why),
                        None => Ok((node, offer)),
                    }
                })
            }
            _ => Err(WITHOUT_ETCD.to_owned()),
        };
        match found.map_err(NotReady::new) {
            Ok((node, offer)) => {
                follower.reported_stop = Gen(0);
                follower.link = Some((worker.generation, link(follower, node, offer, None)));
                let used = ProviderLife {
                    node: node.to_owned(),
                    life: offer.life.clone(),
                    epoch: offer.epoch,
                };
                self.use_provider(worker, follower, used, None);
            }
            Err(why) if worker.readiness_failure().as_ref() == Some(&why) => {}
            Err(why) => worker.mark_not_ready(why),
        }
    }

    /// Notes whether an offer currently reports that an operator has stopped the provider of a
    /// waiting child.
    fn follow_planned_stop(&mut self, worker: &WorkerState, follower: &mut Follower) {
        let stop = match self.directory.providers.get(&follower.provider) {
            _ if self.directory.is_unavailable => None,
            Some(Offers::Known(offers)) if offers.is_empty() && follower.is_provider_shut_down => {
                return;
            }
            Some(Offers::Known(offers)) => newest(offers).filter(|(_, offer)| offer.planned),
            // A new daemon keeps what its predecessor knew until etcd answers or fails.
            Some(Offers::Pending) => return,
            Some(Offers::Lost(_)) | None => None,
        };
        let is_stopped = stop.is_some();
        follower.is_provider_shut_down = stop.is_some_and(|(_, offer)| offer.is_last);

        let Some(live) = self.live.get_mut(&worker.generation) else { return };
        let notified = &mut live.details_mut().notified;
        if notified.provider_stopped == is_stopped {
            return;
        }
        notified.provider_stopped = is_stopped;

        let path = &worker.child.path;
        if let Some((node, _)) = stop {
            let text = format!("an operator has stopped {} on {node}", follower.provider);
            let event = FactLine::plain(
                clock::wall(),
                0,
                path,
                worker.generation.0,
                EventKind::ProviderStopped,
                text,
            );
            self.record.fact(event.with_part(typed::External {
                provider: Some(&follower.provider),
                provider_node: Some(node.as_str()),
                ..Default::default()
            }));
        }

        // The outage counts from the end of the stop, or else the provider's start would raise an
        // alert.
        self.annotations.reset_outage(path, (!is_stopped).then(clock::now));
        self.notification_changed(worker.generation);
    }

    fn watch_provider(
        &mut self,
        worker: &Arc<WorkerState>,
        follower: &mut Follower,
        mut used: ProviderLife,
    ) {
        let was_identified = used.is_identified();
        let Some(assessment) = self.directory.assess_provider(follower, &mut used) else { return };

        let path = &worker.child.path;
        let generation = worker.generation;
        let now = clock::now();
        let note = |kind, text| {
            FactLine::plain(clock::wall(), 0, path, generation.0, kind, text).with_part(
                typed::External { provider: Some(&follower.provider), ..Default::default() },
            )
        };

        // An unknown state ends the generation only after its `lost_timeout`.
        let is_lasting = match assessment {
            Assessment::Over(change, _, offer) => change == Change::Stopped && !offer.is_unhealthy,
            Assessment::Alive(_) | Assessment::Unknown(_) => true,
        };

        let link = match assessment {
            Assessment::Alive(offer) => {
                if follower.lost_since.is_some() {
                    let mut text =
                        format!("{} is visible again on {}", follower.provider, used.node);
                    if was_identified {
                        text += ", and did not restart in the meantime";
                    }
                    self.record.fact(note(EventKind::ProviderBack, text));
                }
                follower.lost_since = None;
                let used = ProviderLife { epoch: offer.epoch, ..used };
                return self.use_provider(worker, follower, used, None);
            }
            Assessment::Over(change, node, offer) => {
                link(follower, node, offer, Some((change, used.node)))
            }
            Assessment::Unknown(why) => {
                if follower.lost_since.is_none() {
                    let text = format!("the state of {} is unknown: {why}", follower.provider);
                    self.record.fact(note(EventKind::ProviderLost, text));
                }

                let since = *follower.lost_since.get_or_insert(now);
                let Some(timeout) = follower.lost_timeout.filter(|timeout| since + *timeout <= now)
                else {
                    if let Some(timeout) = &follower.lost_timeout {
                        self.directory.wake_at(since + *timeout);
                    }
                    return self.use_provider(worker, follower, used, Some(why));
                };
                let offer = Offer {
                    cause: Some(format!("for {}: {why}", span(timeout))),
                    ..Offer::default()
                };
                link(follower, &used.node, &offer, Some((Change::Lost, used.node.clone())))
            }
        };

        if let Some(live) = self.live.get_mut(&generation) {
            live.details_mut().error = Some(link.summary().into());
        }
        follower.link = Some((generation, link));
        follower.is_vouched_for = false;
        if is_lasting {
            self.report_lasting_stop(worker, follower);
        }
        worker.end_external();
    }

    /// Stores the life that a generation stands for, and makes the generation ready. `lost` is why
    /// its state is unknown.
    ///
    /// The state log gets the life in this turn, and the engine learns of the readiness only in the
    /// next one. A later daemon therefore always knows which life the running dependents were
    /// started for.
    fn use_provider(
        &mut self,
        worker: &Arc<WorkerState>,
        follower: &Follower,
        used: ProviderLife,
        lost: Option<String>,
    ) {
        let Some(live) = self.live.get_mut(&worker.generation) else { return };
        let is_ready = lost.is_none() || !used.is_identified();
        let status = Some(match &lost {
            Some(why) => format!("{STATE_UNKNOWN}{why}"),
            None => format!("external: {} on {}", follower.provider, used.node),
        });
        let notified = &mut live.details_mut().notified;
        let used = Some(used);
        if notified.provider != used
            || notified.status != status
            || notified.unobserved.as_deref() != lost.as_deref()
        {
            notified.unobserved = lost.as_deref().map(Box::from);
            notified.provider = used;
            notified.status = status;
            self.notification_changed(worker.generation);
        }
        if is_ready && worker.awaits_provider() {
            worker.mark_ready();
        }
    }

    /// Rewords the event of an external child, which has no process, and links it to the provider's
    /// incident.
    pub(super) fn describe_external(&self, fact: &Fact, line: &mut FactLine) {
        let link =
            self.directory.followers.get(&*line.path).and_then(|follower| follower.link.as_ref());
        let link = link.filter(|(of, _)| *of == fact.generation).map(|(_, link)| link);
        external::reword(line, fact.what, link);
        if let Some(live) = self.live.get(&fact.generation)
            && let Some(device) =
                live.worker.child.plan.external().and_then(|external| external.device.as_ref())
        {
            let change = live.details.as_ref().and_then(|details| details.error.as_ref());
            external::reword_for_device(
                line,
                fact.what,
                device,
                change.map(|error| error.text.as_str()),
            );
        }
    }

    /// Restores the generation of an external child, which has no process that could be found.
    pub(super) fn adopt_external(&mut self, saved: &SavedPath) -> Option<Found> {
        let SavedState::Up { ready } = saved.child.as_ref()?.state else { return None };
        let key = self.table.find(&saved.path)?;
        let is_external = self.table.worker(key)?.plan.external().is_some();
        if !is_external || self.is_inactive_group(ChildPath::new(&saved.path).tree()) {
            return None;
        }
        let child = self.make_child(&saved.path, key)?;
        let worker =
            WorkerState::adopted_external(self.context.clone(), child, saved.generation, ready);
        self.register_worker(worker, key, Incident::default());
        self.resume_worker(saved.generation);
        let state = if ready { FoundState::Ready } else { FoundState::Started };
        Some(Found {
            path: saved.path.clone(),
            generation: saved.generation,
            key: None,
            fate: state,
        })
    }
}

fn link(follower: &Follower, node: &str, offer: &Offer, change: Option<(Change, String)>) -> Link {
    let provider = follower.provider.clone();
    let node = node.to_owned();
    let planned = offer.planned && matches!(change, Some((Change::Stopped | Change::Down, _)));

    Link { provider, node, incident: offer.incident, cause: offer.cause.clone(), change, planned }
}
