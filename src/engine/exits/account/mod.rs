//! The restart budget of a supervisor whose tree was converted to systemd units.
//!
//! systemd restarts a crashed child and its restart group, but asks for permission before each
//! start. [`Account::notice`] records the restarts since the last call, and [`Account::answer`]
//! decides whether a start may proceed. The first member of a restart group asks before any member
//! starts, so a restart that exceeds the limit never happens.
//!
//! An [`Account`] lasts as long as its supervisor runs, and is stored as text between calls.

mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use super::blame::{GRACE, INDEPENDENCE, LATE_NOTICE};
use super::restart::{self, RestartWindow};
use crate::interface::spec::{Backoff, Exhausted, Limit, Restart};
use crate::interface::time::Time;

/// Pairs of a second and the number of restarts in that second, oldest first.
type RestartCounts = Vec<(u64, u32)>;

/// The restart budget of one supervisor, with the restart history of its children.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Account {
    /// The restart limit was exceeded, so no child may start any more.
    pub over: bool,
    /// The supervisor has already been asked to stop.
    pub closing: bool,
    /// Restarts that count against the supervisor.
    restarts: RestartCounts,
    /// The number of crashes so far. Crashes are numbered in sequence.
    crashes: u64,
    members: BTreeMap<String, ChildRecord>,
}

/// The restart history of a child that has been started.
#[derive(Clone, Debug, Default, PartialEq)]
struct ChildRecord {
    terms: Terms,
    /// The value of systemd's restart counter that was recorded last.
    counted: u32,
    /// When the child was last allowed to start.
    started_at: Time,
    /// The number of restarts since the backoff was last reset.
    tries: u32,
    /// Restarts that count against the child's own limit.
    restarts: RestartCounts,
    /// The number of the child's last crash.
    last_crash: u64,
    /// When the last crash happened.
    crashed_at: Time,
    /// When the backoff after the last crash ends.
    backoff_until: Time,
    /// The supervisor's crash count when the child last asked to start.
    crashes_seen: u64,
    /// The child has been ready at least once.
    was_ready: bool,
    parked: bool,
    /// See [`Account::share_limit`]. It is not stored.
    shares_limit: bool,
}

/// The restart policy of a child.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Terms {
    /// The supervisor's restart limit, as a number of restarts and a period in seconds. `None`
    /// means that restarts are not counted.
    pub intensity: Option<(u32, u32)>,
    /// The delay between restarts.
    pub backoff: Option<Backoff>,
    /// The child's own restart limit, which replaces the supervisor's.
    pub limit: Option<Limit>,
    /// The child is a supervisor with `initial_start = "retry"`.
    pub retries: bool,
}

/// The state of a child's unit, as systemd reports it.
#[derive(Clone, Debug, PartialEq)]
pub struct Look {
    /// The restart type.
    pub restart: Restart,
    /// The number of automatic restarts since the unit was last started explicitly (`NRestarts`).
    pub restarts: u32,
    /// The units with which this unit stops and restarts (`PartOf=`).
    pub with: Vec<String>,
    /// The units after which this unit starts (`After=`).
    pub after: Vec<String>,
    /// The unit is running or starting.
    pub lives: bool,
    /// The unit is down because it exited successfully, not because it was stopped.
    pub ended: bool,
    /// When the unit last became ready.
    pub ready: Time,
    /// When the unit last stopped being ready.
    pub left: Time,
    /// When the unit last became inactive.
    pub down: Time,
}

/// The state of a unit to which the failures of a child can be charged.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Dependency {
    /// When the unit went down, if it is down and expected back.
    pub missing_since: Option<Time>,
    /// When its running process became ready.
    pub ready: Time,
}

impl Dependency {
    /// How long a dependency that a child does not name itself may delay its restart.
    pub const LONGEST_DELAY: Duration = INDEPENDENCE;

    /// Returns the state of a unit with these times.
    pub fn new(missing_since: Option<Time>, ready: Time) -> Dependency {
        Dependency { missing_since, ready }
    }
}

/// Why systemd starts a child again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The child has crashed.
    Crash,
    /// Another member of its restart group has crashed.
    Group,
    /// An operator, a client or a helper has asked for the start.
    Request,
}

impl Look {
    /// Returns the time until which the exit of a dependency can still turn out to be the cause of
    /// the last crash.
    pub fn blame_deadline(&self) -> Time {
        self.down + GRACE
    }

    /// Returns whether the last run has lasted so long without a missing dependency that it may not
    /// need it.
    pub fn is_independent_of(&self, dependency: Dependency, started_at: Time) -> bool {
        let has_lasted = |since: Time| self.left.since(since.max(self.ready)) >= INDEPENDENCE;

        self.ready >= started_at && dependency.missing_since.is_some_and(has_lasted)
    }
}

/// The decision about a requested start.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The child may start at this time.
    Start(Time),
    /// The child does not start, and this is not a failure.
    Skip,
    /// The child has exceeded its own restart limit and stays down.
    Park,
    /// This restart exceeds the limit, so the supervisor gives up.
    GiveUp,
}

impl Account {
    /// Returns the names of all children that have been started.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.members.keys().map(String::as_str)
    }

    /// Records the first start of a child and decides whether it may proceed.
    pub fn admit(&mut self, name: &str, terms: Terms, now: Time) -> Answer {
        let crashes_seen = self.crashes;
        self.members.insert(
            name.to_owned(),
            ChildRecord { terms, started_at: now, crashes_seen, ..ChildRecord::default() },
        );
        if self.over { Answer::Skip } else { Answer::Start(now) }
    }

    /// Updates the restart policy of a child.
    pub fn agree(&mut self, name: &str, terms: Terms) {
        self.members.entry(name.to_owned()).or_default().terms = terms;
    }

    /// Makes the next [`Account::notice`] count a child's restart among those of its supervisor,
    /// although the child has a limit in its terms. That limit stands for the supervisor's
    /// while the child is on trial.
    pub fn share_limit(&mut self, name: &str) {
        self.members.entry(name.to_owned()).or_default().shares_limit = true;
    }

    /// Records the restarts since the last call. `asked` is the child that is asking to start.
    ///
    /// Returns the transient children that had exited normally and must now restart with a crashed
    /// sibling.
    pub fn notice(
        &mut self,
        asked: &str,
        looks: &BTreeMap<String, Look>,
        now: Time,
    ) -> Vec<String> {
        self.notice_excusing(asked, looks, &[], now)
    }

    /// Like [`Account::notice`], but the restarts of the children in `excused` count toward no
    /// limit or backoff.
    pub fn notice_excusing(
        &mut self,
        asked: &str,
        looks: &BTreeMap<String, Look>,
        excused: &[String],
        now: Time,
    ) -> Vec<String> {
        let mut crashed = Vec::new();
        for (name, member) in &mut self.members {
            let Some(look) = looks.get(name) else { continue };
            let has_crashed = member.has_new_crash(look, name == asked);
            member.counted = look.restarts;
            if !has_crashed {
                continue;
            }

            self.crashes += 1;
            crashed.push(name.clone());
            if excused.contains(name) {
                member.crashed_at = look.left.max(member.started_at);
                member.backoff_until = now;
            } else {
                self.over |= member.record_crash(name, look, &mut self.restarts, now);
            }
            member.last_crash = self.crashes;
        }

        if self.over {
            return Vec::new();
        }
        let goes_along = |name: &&String| {
            let (Some(look), Some(member)) = (looks.get(*name), self.members.get(*name)) else {
                return false;
            };
            look.ended
                && !member.parked
                && look.restart == Restart::Transient
                && look.with.iter().any(|with| crashed.contains(with))
        };
        self.members.keys().filter(goes_along).cloned().collect()
    }

    /// Returns the children whose restarts the next [`Account::notice`] would record.
    pub fn unnoticed(&self, asked: &str, looks: &BTreeMap<String, Look>) -> Vec<String> {
        let has_crashed = |(name, member): &(&String, &ChildRecord)| {
            looks.get(*name).is_some_and(|look| member.has_new_crash(look, *name == asked))
        };
        self.members.iter().filter(has_crashed).map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether [`Account::notice_excusing`] would park a child or make the supervisor give
    /// up.
    pub fn would_exceed(
        &self,
        asked: &str,
        looks: &BTreeMap<String, Look>,
        excused: &[String],
        now: Time,
    ) -> bool {
        let parked =
            |account: &Account| account.members.values().filter(|member| member.parked).count();
        let mut next = self.clone();
        next.notice_excusing(asked, looks, excused, now);

        next.over != self.over || parked(&next) > parked(self)
    }

    /// Returns whether the crash of a child is charged to a dependency that is down, or has
    /// restarted under it.
    pub fn is_blameless(
        &self,
        name: &str,
        dependencies: &[Dependency],
        is_at_limit: bool,
        now: Time,
    ) -> bool {
        let Some(member) = self.members.get(name) else { return false };

        dependencies.iter().any(|dependency| {
            let is_recent = is_at_limit || now.since(dependency.ready) < LATE_NOTICE;
            dependency.missing_since.is_some() || dependency.ready > member.started_at && is_recent
        })
    }

    /// Returns why a child asks to start. Call this before [`Account::answer`].
    pub fn origin(&self, name: &str, looks: &BTreeMap<String, Look>) -> Origin {
        let (Some(member), Some(look)) = (self.members.get(name), looks.get(name)) else {
            return Origin::Request;
        };

        if member.last_crash > member.crashes_seen || member.has_new_crash(look, true) {
            Origin::Crash
        } else if !self.crashed_siblings(member, look).is_empty() {
            Origin::Group
        } else {
            Origin::Request
        }
    }

    /// Returns the members of a child's restart group that have crashed since it last asked to
    /// start. A crash does not concern a child that was already parked.
    fn crashed_siblings(&self, member: &ChildRecord, look: &Look) -> Vec<&ChildRecord> {
        let concerns = |other: &&ChildRecord| {
            other.last_crash > member.crashes_seen
                && (!member.parked || look.down >= other.crashed_at)
        };

        look.with.iter().filter_map(|with| self.members.get(with)).filter(concerns).collect()
    }

    /// Records that a child which had to wait for its dependencies starts now.
    pub fn note_start(&mut self, name: &str, now: Time) {
        if let Some(member) = self.members.get_mut(name) {
            member.started_at = now;
        }
    }

    /// Decides whether a child may start. For a manual start, also returns the siblings that were
    /// stopped with the child and must start with it.
    pub fn answer(
        &mut self,
        name: &str,
        looks: &BTreeMap<String, Look>,
        now: Time,
    ) -> (Answer, Vec<String>) {
        let (Some(member), Some(look)) = (self.members.get(name), looks.get(name)) else {
            return (Answer::Start(now), Vec::new());
        };

        let own = member.last_crash > member.crashes_seen;
        let others = self.crashed_siblings(member, look);
        // A child that was already down was not stopped by this crash.
        let along = others.iter().any(|other| look.down >= other.crashed_at);
        let waits = others
            .iter()
            .copied()
            .chain(own.then_some(member))
            .map(|member| member.backoff_until)
            .max();
        let by_operator = !own && others.is_empty();
        let parked = member.parked;
        let over = self.over;

        let stopped = |(other, look): (&String, &Look)| {
            let member = self.members.get(other)?;
            let goes =
                !look.lives && !look.ended && !member.parked && look.restart != Restart::Temporary;
            (goes && look.with.iter().any(|with| with == name)).then(|| other.clone())
        };
        let with: Vec<String> = if by_operator && !over {
            looks.iter().filter_map(stopped).filter(|other| other != name).collect()
        } else {
            Vec::new()
        };

        let answered = self.crashes;
        let Some(member) = self.members.get_mut(name) else { return (Answer::Skip, Vec::new()) };
        member.crashes_seen = answered;
        if by_operator {
            // A manual start unparks the child and resets its backoff, which also releases siblings
            // that wait for that backoff.
            member.parked = false;
            member.tries = 0;
            member.backoff_until = now;
            if parked {
                member.restarts.clear();
            }
        }

        let answer = if parked && own {
            Answer::Park
        } else if parked && !by_operator {
            Answer::Skip
        } else if over && own {
            Answer::GiveUp
        } else if over || (along && look.restart == Restart::Temporary) {
            Answer::Skip
        } else {
            Answer::Start(waits.unwrap_or(now).max(now))
        };
        if let Answer::Start(at) = answer {
            member.started_at = at;
        }
        (answer, with)
    }

    /// Records that a child has become ready.
    pub fn is_up(&mut self, name: &str) {
        self.members.entry(name.to_owned()).or_default().was_ready = true;
    }

    /// Returns whether a child has been ready at least once.
    pub fn was_up(&self, name: &str) -> bool {
        self.members.get(name).is_some_and(|member| member.was_ready)
    }

    /// Returns whether all of these children have been ready at least once. A supervisor that
    /// retries its initial start only needs to have been started.
    pub fn were_all_up<'n>(&self, mut names: impl Iterator<Item = &'n str>) -> bool {
        names.all(|name| {
            self.members.get(name).is_some_and(|member| member.was_ready || member.terms.retries)
        })
    }

    /// Returns when a child was last allowed to start, or `None` if it has not been started.
    pub fn started_at(&self, name: &str) -> Option<Time> {
        self.members.get(name).map(|member| member.started_at)
    }

    /// Returns whether the backoff of one of these children still lasts. A manual start ends it
    /// early.
    pub fn is_in_backoff(&self, names: &[String], now: Time) -> bool {
        names
            .iter()
            .filter_map(|name| self.members.get(name))
            .any(|member| member.backoff_until > now)
    }

    /// Returns how often a child has been restarted since its backoff was last reset.
    pub fn tries(&self, name: &str) -> u32 {
        self.members.get(name).map_or(0, |member| member.tries)
    }
}

impl ChildRecord {
    /// Returns whether the child has crashed since its restarts were last recorded.
    ///
    /// A child asks before each start, so it crashes at most once in between. systemd's counter can
    /// advance further, because a `daemon-reload` counts a pending restart again.
    fn has_new_crash(&self, look: &Look, is_asking: bool) -> bool {
        // The counter may have been reset in between. If it is not zero when the child asks to
        // start, this start is an automatic restart.
        self.last_crash <= self.crashes_seen
            && look.restarts > 0
            && (is_asking || look.restarts != self.counted)
    }

    /// Counts a restart and updates the backoff. Returns whether the supervisor must give up.
    fn record_crash(
        &mut self,
        name: &str,
        look: &Look,
        supervisor_restarts: &mut RestartCounts,
        now: Time,
    ) -> bool {
        let ran = look.left > self.started_at;
        self.crashed_at = if ran { look.left } else { self.started_at };
        self.backoff_until = now;

        if let Some(backoff) = &self.terms.backoff {
            if ran
                && look.ready >= self.started_at
                && look.left.since(look.ready) >= backoff.reset_after
            {
                self.tries = 0;
            }
            let from = if ran { look.left } else { now };
            self.backoff_until =
                from + restart::backoff_delay(backoff, self.tries, restart::jitter_salt(0, name));
        }
        self.tries = self.tries.saturating_add(1);

        match &self.terms.limit {
            Some(limit) if self.shares_limit => {
                if count_exceeds_limit(supervisor_restarts, (limit.intensity, limit.period), now) {
                    self.parked = true;
                    // Otherwise the next crash of any sibling would end the supervisor because of
                    // this release.
                    supervisor_restarts.clear();
                }
                false
            }
            Some(limit) => {
                let many =
                    count_exceeds_limit(&mut self.restarts, (limit.intensity, limit.period), now);
                self.parked |= many && limit.exhausted == Exhausted::Park;
                many && limit.exhausted != Exhausted::Park
            }
            None => self
                .terms
                .intensity
                .is_some_and(|most| count_exceeds_limit(supervisor_restarts, most, now)),
        }
    }
}

impl Terms {
    /// Returns the delay before a restart that is not tracked by an [`Account`]. No restart limit
    /// applies in that case, so the delay is at least one second.
    pub fn pause(&self, name: &str, restarts: u32) -> Duration {
        let n = restarts.saturating_sub(1);
        let delay = self
            .backoff
            .as_ref()
            .map(|backoff| restart::backoff_delay(backoff, n, restart::jitter_salt(0, name)));
        delay.unwrap_or_default().max(Duration::from_secs(1))
    }
}

/// Adds a restart to `runs`. Returns whether there are now more than `intensity` within `period`.
fn count_exceeds_limit(
    runs: &mut RestartCounts,
    (intensity, period): (u32, u32),
    now: Time,
) -> bool {
    let mut window = RestartWindow::from_runs(runs.iter().copied());
    let many = window.add(now, period);
    *runs = window.runs().collect();
    many > intensity
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit_state(
        restart: Restart,
        restarts: u32,
        with: &[&str],
        (ready, left, down): (u64, u64, u64),
    ) -> Look {
        Look {
            restart,
            restarts,
            with: with.iter().map(|name| (*name).to_owned()).collect(),
            after: Vec::new(),
            lives: left < ready || restarts > 0,
            ended: false,
            ready: Time(ready),
            left: Time(left),
            down: Time(down),
        }
    }

    /// Returns an account in which these children were started at time 1000.
    fn account(names: &[&str], terms: &str) -> Account {
        let mut account = Account::default();
        for name in names {
            let started = account.admit(name, terms.parse().unwrap(), Time(1000));
            assert_eq!(started, Answer::Start(Time(1000)));
        }
        account
    }

    fn unit_states(all: &[(&str, Look)]) -> BTreeMap<String, Look> {
        all.iter().map(|(name, look)| ((*name).to_owned(), look.clone())).collect()
    }

    #[test]
    fn a_restart_beyond_the_limit_is_refused() {
        let mut account = account(&["a"], "intensity=1/10s");
        for (n, answer) in [(1, Answer::Start(Time(3000))), (2, Answer::GiveUp)] {
            let looks = unit_states(&[(
                "a",
                unit_state(Restart::Permanent, n, &[], (1000, 1999 + u64::from(n) * 500, 2000)),
            )]);
            account.notice("a", &looks, Time(3000));
            assert_eq!(account.answer("a", &looks, Time(3000)).0, answer);
        }
    }

    #[test]
    fn a_child_on_trial_uses_its_supervisors_budget_and_is_parked_when_that_is_spent() {
        let answers = |order: &[&str]| {
            let mut account = account(&["new", "old", "other"], "intensity=1/10s");
            account.agree("new", "intensity=1/10s limit=1/10s,park".parse().unwrap());
            account.share_limit("new");

            let crash = |name: &&str| {
                let looks = unit_states(&[(
                    name,
                    unit_state(Restart::Permanent, 1, &[], (1000, 2500, 2500)),
                )]);
                account.notice(name, &looks, Time(3000));
                account.answer(name, &looks, Time(3000)).0
            };
            order.iter().map(crash).collect::<Vec<_>>()
        };

        let start = || Answer::Start(Time(3000));
        assert_eq!(answers(&["new", "old"]), [start(), Answer::GiveUp]);
        assert_eq!(answers(&["old", "new", "other"]), [start(), Answer::Park, start()]);
    }

    #[test]
    fn a_crash_that_a_dependency_explains_is_restarted_at_once_and_not_counted() {
        let mut account = account(&["a"], "intensity=0/10s backoff=0,500ms,2,9000ms,0,60000ms");
        let looks =
            unit_states(&[("a", unit_state(Restart::Permanent, 1, &[], (1000, 1999, 2000)))]);
        let up = |ready| [Dependency { missing_since: None, ready: Time(ready) }];
        let down = [Dependency { missing_since: Some(Time(1500)), ready: Time(900) }];

        assert!(!account.is_blameless("a", &up(900), true, Time(2001)));
        assert!(account.is_blameless("a", &down, false, Time(2001)));
        assert!(account.is_blameless("a", &up(1500), false, Time(2001)));
        assert!(!account.is_blameless("a", &up(1500), false, Time(700_000)));
        assert!(account.is_blameless("a", &up(1500), true, Time(700_000)));

        let excused = account.unnoticed("a", &looks);
        assert!(account.would_exceed("a", &looks, &[], Time(2001)));
        assert!(!account.would_exceed("a", &looks, &excused, Time(2001)));

        account.notice_excusing("a", &looks, &excused, Time(2001));
        assert_eq!(account.origin("a", &looks), Origin::Crash);
        assert_eq!(account.answer("a", &looks, Time(2001)).0, Answer::Start(Time(2001)));
    }

    #[test]
    fn a_restart_that_a_daemon_reload_counts_again_is_one_crash() {
        let mut account = account(&["a", "b"], "intensity=1/10s");
        let counted =
            |n| unit_states(&[("a", unit_state(Restart::Permanent, n, &[], (1000, 1999, 2000)))]);

        account.notice("b", &counted(2), Time(2001));
        account.notice("a", &counted(3), Time(2002));
        assert_eq!(account.answer("a", &counted(3), Time(2002)).0, Answer::Start(Time(2002)));
    }

    #[test]
    fn only_the_crashed_member_of_a_group_gives_up() {
        let mut account = account(&["a", "b"], "intensity=0/10s");
        let dragged = unit_state(Restart::Permanent, 0, &["b"], (1000, 2000, 2001));
        let crashed = unit_state(Restart::Permanent, 1, &["a"], (1000, 1999, 2002));
        let looks = unit_states(&[("a", dragged), ("b", crashed)]);
        account.notice("a", &looks, Time(2003));
        assert_eq!(account.answer("a", &looks, Time(2003)).0, Answer::Skip);
        account.notice("b", &looks, Time(2004));
        assert_eq!(account.answer("b", &looks, Time(2004)).0, Answer::GiveUp);
    }

    #[test]
    fn a_manual_start_ends_the_backoff_of_the_whole_group() {
        let mut account =
            account(&["a", "b"], "intensity=9/10s backoff=0,500ms,2,9000ms,0,60000ms");
        let dragged = unit_state(Restart::Permanent, 0, &["a"], (1000, 2000, 2001));
        let crashed = unit_state(Restart::Permanent, 1, &[], (1000, 1999, 2002));
        let both = unit_states(&[("a", crashed.clone()), ("b", dragged.clone())]);
        account.notice("a", &both, Time(2003));
        assert_eq!(account.answer("a", &both, Time(2003)).0, Answer::Start(Time(2499)));
        let both = unit_states(&[("a", Look { restarts: 0, ..crashed }), ("b", dragged)]);
        account.notice("a", &both, Time(2010));
        assert_eq!(account.answer("a", &both, Time(2010)).0, Answer::Start(Time(2010)));
        account.notice("b", &both, Time(2011));
        assert_eq!(account.answer("b", &both, Time(2011)).0, Answer::Start(Time(2011)));
    }

    #[test]
    fn a_group_waits_for_the_backoff_of_the_crashed_child() {
        let mut account =
            account(&["a", "b"], "intensity=9/10s backoff=0,500ms,2,9000ms,0,60000ms");
        let dragged = unit_state(Restart::Permanent, 0, &["b"], (1000, 2000, 2001));
        let looks = unit_states(&[
            ("a", dragged),
            ("b", unit_state(Restart::Permanent, 1, &["a"], (1000, 1999, 2002))),
        ]);
        account.notice("a", &looks, Time(2003));
        assert_eq!(account.answer("a", &looks, Time(2003)).0, Answer::Start(Time(2499)));
    }

    #[test]
    fn a_temporary_child_skips_a_group_restart_but_starts_manually() {
        let mut account = account(&["a", "b"], "intensity=9/10s");
        let crashed = unit_state(Restart::Permanent, 1, &[], (1000, 1999, 2000));
        let looks = unit_states(&[
            ("a", crashed),
            ("b", unit_state(Restart::Temporary, 0, &["a"], (1000, 2000, 2001))),
        ]);
        account.notice("a", &looks, Time(2002));
        account.answer("a", &looks, Time(2002));
        assert_eq!(account.answer("b", &looks, Time(2003)).0, Answer::Skip);
        assert_eq!(account.answer("b", &looks, Time(2004)).0, Answer::Start(Time(2004)));
    }

    #[test]
    fn a_manual_start_also_starts_the_siblings_that_were_stopped() {
        let mut account = account(&["a", "b"], "intensity=9/10s");
        let down = |with: &[&str]| Look {
            lives: false,
            ..unit_state(Restart::Permanent, 0, with, (1000, 2000, 2001))
        };
        let looks = unit_states(&[("a", down(&[])), ("b", down(&["a"]))]);
        assert!(account.notice("a", &looks, Time(3000)).is_empty());
        assert_eq!(
            account.answer("a", &looks, Time(3000)),
            (Answer::Start(Time(3000)), vec!["b".to_owned()])
        );
    }

    #[test]
    fn a_parked_child_stays_down_until_started_manually() {
        let mut account = account(&["a"], "limit=0/10s,park");
        let crashed =
            unit_states(&[("a", unit_state(Restart::Permanent, 1, &[], (1000, 1999, 2000)))]);
        account.notice("a", &crashed, Time(2001));
        assert_eq!(account.answer("a", &crashed, Time(2001)).0, Answer::Park);
        let by_operator =
            unit_states(&[("a", unit_state(Restart::Permanent, 0, &[], (1000, 1999, 2000)))]);
        account.notice("a", &by_operator, Time(5000));
        assert_eq!(account.answer("a", &by_operator, Time(5000)).0, Answer::Start(Time(5000)));
    }

    #[test]
    fn a_manual_start_unparks_a_child_whose_sibling_has_crashed_since() {
        let mut account = account(&["a", "b"], "limit=0/10s,park");
        account.agree("a", "intensity=9/10s".parse().unwrap());
        let b = |restarts| unit_state(Restart::Permanent, restarts, &["a"], (1000, 1999, 2000));
        account.notice("b", &unit_states(&[("b", b(1))]), Time(2001));
        assert_eq!(account.answer("b", &unit_states(&[("b", b(1))]), Time(2001)).0, Answer::Park);

        let looks = unit_states(&[
            ("a", unit_state(Restart::Permanent, 1, &[], (1000, 2999, 3000))),
            ("b", b(0)),
        ]);
        account.notice("a", &looks, Time(3001));
        assert_eq!(account.origin("b", &looks), Origin::Request);
        assert_eq!(account.answer("b", &looks, Time(5000)).0, Answer::Start(Time(5000)));
    }

    #[test]
    fn an_account_survives_a_round_trip_through_text() {
        let terms = "intensity=3/10s backoff=1,100ms,2,30000ms,10,60000ms limit=3/60s,park,300000ms retries";
        assert_eq!(terms.parse::<Terms>().unwrap().to_string(), terms);
        let mut account = account(&["t-a\\x2db.service"], terms);
        let looks = unit_states(&[(
            "t-a\\x2db.service",
            unit_state(Restart::Permanent, 2, &[], (1000, 1999, 2000)),
        )]);
        account.notice("t-a\\x2db.service", &looks, Time(2001));
        account.is_up("t-a\\x2db.service");
        assert_eq!(account.to_string().parse::<Account>().unwrap(), account);
    }
}
