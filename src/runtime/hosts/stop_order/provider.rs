//! Decides when an operation on a provider may begin, and when the provider may get its stop
//! signal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::record::waits::{AwaitedService, WaitReason};
use woodward_model::plan::ChildPath;

use crate::hosts::directory::{Claim, Intent, Phase};

/// A host that has not confirmed an intent or a stop within this time is silent, and is not waited
/// for.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// A host that has reported busy services is silent after this time, which is enough to replace its
/// daemon.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest time that a provider waits for its dependents to stop, once none of them is busy.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Claims do not expire, so the hosts have to answer a ping this often while there is an intent.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// The state of one claimed path.
#[derive(Clone, Debug, Default)]
pub(crate) struct Provider {
    /// The claims by `NODE/CHILD`.
    claimants: BTreeMap<String, Claimant>,
    /// Whether the claims cannot be watched at present.
    is_lost: bool,
    /// The provider's node and its latest life, as the claims name them.
    life: (String, String),
    is_ready: bool,
    /// The intents, each with the time at which it was first published.
    intents: Vec<(Intent, Time)>,
    ping: Time,
    stop: Option<Stop>,
}

#[derive(Clone, Debug)]
struct Claimant {
    claim: Claim,
    heard_at: Time,
    /// A silent host is not waited for again until it changes its claim.
    is_silent: bool,
    /// The operations for which it has reported a busy service, each with whether it has been idle
    /// since.
    has_paused: BTreeMap<String, bool>,
}

/// The wait of a stopping provider for its dependents.
#[derive(Clone, Debug)]
struct Stop {
    since: Time,
    /// The start of the stop, or the latest report of a busy dependent.
    busy_at: Time,
    /// A deadline that even a busy dependent cannot postpone.
    limit: Option<Time>,
}

/// The hosts whose dependents had not stopped when the provider's wait ended.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    pub silent: BTreeSet<String>,
    pub late: BTreeSet<String>,
}

impl Claimant {
    fn uses(&self, life: &(String, String)) -> bool {
        self.claim.uses.as_ref() == Some(life)
    }

    fn is_asked(&self, life: &(String, String)) -> bool {
        self.uses(life) && self.claim.can_be_busy && !self.is_silent
    }

    /// Returns when this host counts as silent, if an operation is waiting for it.
    fn silent_at(&self, intents: &[(Intent, Time)], is_lost: bool) -> Option<Time> {
        let deadline =
            |(intent, published): &(Intent, Time)| match self.claim.answers.get(&intent.id) {
                _ if intent.phase == Phase::Hurried => None,
                Some(awaited) => (!awaited.is_empty()).then(|| self.heard_at + SILENCE_TIMEOUT),
                None if intent.phase == Phase::Proceeding => None,
                None if is_lost => Some(*published),
                None => Some(self.heard_at.max(*published) + CONFIRM_TIMEOUT),
            };
        intents.iter().filter_map(deadline).max()
    }
}

impl Provider {
    pub fn set_claim(&mut self, now: Time, dependent: String, claim: Option<Claim>) {
        let Some(claim) = claim else {
            self.claimants.remove(&dependent);
            return;
        };
        if self.claimants.get(&dependent).is_some_and(|known| known.claim == claim) {
            return;
        }

        let mut has_paused =
            self.claimants.remove(&dependent).map(|it| it.has_paused).unwrap_or_default();
        has_paused.retain(|id, _| claim.answers.contains_key(id));
        for (id, services) in &claim.answers {
            if services.iter().any(|service| service.reason == WaitReason::Busy) {
                has_paused.entry(id.clone()).or_insert(false);
            } else if let Some(paused) = has_paused.get_mut(id) {
                *paused |= services.is_empty();
            }
        }
        self.claimants
            .insert(dependent, Claimant { claim, heard_at: now, is_silent: false, has_paused });
    }

    /// Replaces all claims. An unchanged claim is not a sign of life.
    pub fn replace_claims(&mut self, now: Time, claims: BTreeMap<String, Claim>) {
        self.is_lost = false;
        self.claimants.retain(|dependent, _| claims.contains_key(dependent));
        for (dependent, claim) in claims {
            self.set_claim(now, dependent, Some(claim));
        }
    }

    pub fn lose_claims(&mut self) {
        self.is_lost = true;
    }

    pub fn is_claimed(&self) -> bool {
        !self.claimants.is_empty()
    }

    pub fn can_be_delayed(&self) -> bool {
        self.claimants.values().any(|claimant| claimant.claim.can_be_busy)
    }

    /// Sets the node and the life of a provider that is ready, or `None` if it is not.
    pub fn set_ready(&mut self, life: Option<(String, String)>) {
        self.is_ready = life.is_some();
        if let Some(life) = life {
            self.life = life;
        }
    }

    /// Sets the operations that would stop the provider. Their `life` is filled in here.
    pub fn set_operations(&mut self, now: Time, operations: Vec<Intent>) {
        let earlier = std::mem::take(&mut self.intents);

        for operation in operations {
            let known = earlier.iter().find(|(intent, _)| intent.id == operation.id);
            let (life, published) = match (operation.phase, known) {
                // Something unplanned has stopped the provider, so its dependents must follow at
                // once.
                (Phase::Waiting, _) if !self.is_ready => continue,
                (Phase::Waiting, _) => {
                    (&self.life.1, known.map_or(now, |(_, published)| *published))
                }
                // A restart does not concern the life that it has started.
                (_, Some((intent, published))) => (&intent.life, *published),
                (Phase::Hurried, None) => (&self.life.1, now),
                (Phase::Proceeding, None) => continue,
            };
            self.intents.push((Intent { life: life.clone(), ..operation }, published));
        }

        if self.intents.is_empty() {
            self.ping = Time(0);
        } else if now >= self.ping + PING_INTERVAL {
            self.ping = now;
        }
    }

    pub fn intents(&self) -> Vec<Intent> {
        self.intents.iter().map(|(intent, _)| intent.clone()).collect()
    }

    pub fn ping(&self) -> u64 {
        self.ping.0
    }

    /// Returns each `NODE/CHILD` that delays an operation, with its busy services. They are `None`
    /// while the host has not answered.
    pub fn awaited(&self, id: &str) -> Vec<(&str, Option<&[AwaitedService]>)> {
        let asked = self.claimants.iter().filter(|(_, claimant)| claimant.is_asked(&self.life));

        // Hosts that pause, but never at the same time, stop in turn, each in a pause of its own.
        let has_paused = |claimant: &Claimant| claimant.has_paused.get(id) == Some(&true);
        let take_turns =
            self.is_ready && asked.clone().filter(|(_, it)| has_paused(it)).count() > 1;

        asked
            .filter(|(_, claimant)| !(take_turns && has_paused(claimant)))
            .map(|(dependent, it)| {
                (dependent.as_str(), it.claim.answers.get(id).map(Vec::as_slice))
            })
            .filter(|(_, answer)| match answer {
                Some(services) => !services.is_empty() && (self.is_ready || self.is_stopping()),
                None => self.is_ready,
            })
            .collect()
    }

    /// Returns the services whose `max` has expired for an operation.
    pub fn expired(&self, id: &str) -> impl Iterator<Item = &String> {
        let all = self.claimants.values().flat_map(|claimant| &claimant.claim.expired);
        all.filter(move |(of, _)| of == id).map(|(_, name)| name)
    }

    /// Gives up on the hosts that have not answered in time, and returns them.
    pub fn skip_silent_hosts(&mut self, now: Time) -> BTreeSet<String> {
        let mut hosts = BTreeSet::new();

        for (dependent, claimant) in
            self.claimants.iter_mut().filter(|(_, it)| it.is_asked(&self.life))
        {
            if claimant.silent_at(&self.intents, self.is_lost).is_some_and(|at| at <= now) {
                claimant.is_silent = true;
                hosts.insert(ChildPath::new(dependent).tree().to_owned());
            }
        }
        hosts
    }

    /// Begins to wait for the dependents to stop, for at most `limit`. Returns their hosts, if
    /// there are any, and the time that idle dependents have.
    pub fn begin_stop(
        &mut self,
        now: Time,
        limit: Option<Duration>,
    ) -> Option<(BTreeSet<String>, Duration)> {
        self.is_ready = false;
        let hosts = self.hosts(|_| true);
        if hosts.is_empty() {
            return None;
        }

        self.stop = Some(Stop { since: now, busy_at: now, limit: limit.map(|limit| now + limit) });
        Some((hosts, limit.map_or(STOP_TIMEOUT, |limit| limit.min(STOP_TIMEOUT))))
    }

    /// Returns whether the provider's stop signal has to wait.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Ends the wait if the provider `is_gone`, or if every host has stopped its dependents, is
    /// silent or has run out of time.
    pub fn step_stop(&mut self, now: Time, is_gone: bool) -> Option<Outcome> {
        let stop = self.stop.as_mut()?;

        for (intent, _) in
            self.intents.iter().filter(|(intent, _)| intent.phase == Phase::Proceeding)
        {
            let busy = self.claimants.values().filter(|it| {
                it.is_asked(&self.life)
                    && it.claim.answers.get(&intent.id).is_some_and(|it| !it.is_empty())
            });
            stop.busy_at = busy.map(|claimant| claimant.heard_at).fold(stop.busy_at, Time::max);
        }
        if !is_gone && !self.is_lost && now < self.stop_deadline()? {
            return None;
        }

        self.stop = None;
        Some(Outcome {
            silent: self.hosts(|claim| !claim.stopping),
            late: self.hosts(|claim| claim.stopping),
        })
    }

    /// Returns when the machine has to run again, even without an input.
    pub fn deadline(&self) -> Option<Time> {
        let asked = self.claimants.values().filter(|claimant| claimant.is_asked(&self.life));
        let silences = asked.filter_map(|claimant| claimant.silent_at(&self.intents, self.is_lost));
        let ping = (!self.intents.is_empty()).then(|| self.ping + PING_INTERVAL);

        silences.chain(ping).chain(self.stop_deadline()).min()
    }

    fn stop_deadline(&self) -> Option<Time> {
        let stop = self.stop.as_ref()?;
        let awaited = self.claimants.values().filter(|it| it.uses(&self.life) && !it.is_silent);
        let end = awaited
            .map(|it| {
                if it.claim.stopping {
                    stop.busy_at + STOP_TIMEOUT
                } else {
                    stop.since + CONFIRM_TIMEOUT
                }
            })
            .fold(stop.since, Time::max);

        Some(stop.limit.map_or(end, |limit| limit.min(end)))
    }

    /// Returns the hosts that run dependents of the latest life, and whose claim `matches`.
    fn hosts(&self, matches: impl Fn(&Claim) -> bool) -> BTreeSet<String> {
        let found =
            self.claimants.iter().filter(|(_, it)| it.uses(&self.life) && matches(&it.claim));
        found.map(|(dependent, _)| ChildPath::new(dependent).tree().to_owned()).collect()
    }
}
