//! Searches every order of events against the rules for changes.
//!
//! The model has one tree. A release is a name: `bad` never comes up, `broken` fails its migration,
//! and `hang` never becomes ready. The world keeps its own record of what has run, and the rules
//! are checked against that record.

use std::collections::{BTreeSet, HashSet};

use super::ledger::KEPT;
use super::*;

const TREE: &str = "t";

#[derive(Clone, PartialEq, Eq, Hash)]
struct Client {
    release: &'static str,
    rollback: bool,
    /// The ID of its change, once it is submitted.
    id: Option<u64>,
    outcome: Option<ChangeResult>,
    /// Whether its release has served since it was submitted.
    has_served: bool,
}

/// A step that the daemon has begun.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Work {
    Check(u64),
    Migrate(u64),
    /// Hands the release to the engine.
    Switch(u64),
    ReportSwitch(u64),
    ReportCommit(u64),
    Watch(Option<u64>, u64),
    /// A verdict that is on its way to the machine.
    ReportVerdict(Option<u64>, u64, bool),
    Timer(u64),
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    machine: Machine,
    clients: Vec<Client>,
    work: BTreeSet<Work>,
    /// The release that the engine runs.
    running: String,
    /// The releases whose migration has finished, in order.
    migrations: Vec<String>,
    aborted: BTreeSet<u64>,
    crashes: u8,
    timeouts: u8,
    /// How many clients may still lose their connection and repeat their command.
    repeats: u8,
    is_disturbed: bool,
}

fn configuration(release: &str, cause: Cause, source: Option<u64>) -> Configuration {
    Configuration { source, ..Configuration::new(release.to_owned(), cause, String::new()) }
}

fn not_up() -> ChangeFault {
    ChangeFault::NotUp { why: String::new(), history: String::new(), path: String::new() }
}

fn started(release: &str, is_cold: bool) -> ChangeInput {
    let cause = if is_cold { Cause::Run } else { Cause::Found };
    let trees = vec![(TREE.to_owned(), configuration(release, cause, None))];
    ChangeInput::Started { trees, origin: Origin::default(), is_cold }
}

fn live_machine() -> Machine {
    let mut machine = Machine::default();
    machine.step(started("v0", true));
    machine.step(ChangeInput::Observed {
        tree: TREE.to_owned(),
        subject: Subject::Revision(1),
        verdict: Ok(()),
    });
    machine
}

impl World {
    fn new(clients: [(&'static str, bool); 2]) -> World {
        let client = |(release, rollback)| Client {
            release,
            rollback,
            id: None,
            outcome: None,
            has_served: false,
        };
        World {
            machine: live_machine(),
            clients: clients.map(client).to_vec(),
            work: BTreeSet::new(),
            running: "v0".to_owned(),
            migrations: Vec::new(),
            aborted: BTreeSet::new(),
            crashes: 1,
            timeouts: 1,
            // A third change multiplies the states, so only a failing release is repeated.
            repeats: u8::from(clients[0].0 == "bad"),
            is_disturbed: false,
        }
    }

    fn ledger(&self) -> &RevisionLedger {
        &self.machine.ledgers[TREE]
    }

    fn is_healthy(&self) -> bool {
        !matches!(self.running.as_str(), "bad" | "hang")
    }

    /// Returns the configuration that a change asks for.
    fn wanted(&self, id: u64) -> Configuration {
        let Some((_, failed)) = &self.machine.change(id).expect("an unfinished change").reverts
        else {
            let client =
                self.clients.iter().find(|client| client.id == Some(id)).expect("its client");
            return configuration(client.release, Cause::Apply, None);
        };
        let fallback =
            self.ledger().get(*failed).and_then(|failed| self.ledger().get(failed.fallback?));
        let fallback = fallback.expect("going back is always possible");
        assert!(fallback.has_served(), "a rollback goes to a revision that worked");
        configuration(&fallback.configuration.identity, Cause::Rollback, Some(fallback.number))
    }

    fn role(&self, id: u64) -> Role {
        self.machine.change(id).expect("an unfinished change").parts[0].role
    }

    fn feed(&mut self, event: ChangeInput) {
        let before = self.ledger().clone();
        let effects = self.machine.step(event);

        for old in before.revisions.iter().filter(|old| !old.is_under_way()) {
            let new = self.ledger().get(old.number).expect("it is kept");
            let is_same = (new.stage, &new.fault) == (old.stage, &old.fault);
            assert!(
                is_same || (old.stage, new.stage) == (Stage::Live, Stage::Replaced),
                "an outcome is final"
            );
        }
        let in_effect =
            |revision: &&Revision| matches!(revision.stage, Stage::Live | Stage::Switching);
        assert!(self.ledger().revisions.iter().filter(in_effect).count() <= 1);

        for effect in effects {
            match effect {
                Effect::Check(id) => self.begin(Work::Check(id)),
                Effect::Prepare(id) => self.begin(Work::Migrate(id)),
                Effect::Commit(id) => self.begin(Work::Switch(id)),
                Effect::Abort(id) => _ = self.aborted.insert(id),
                Effect::Watch(_, number) => _ = self.work.insert(Work::Watch(Some(number), 0)),
                Effect::Arm(id) => _ = self.work.insert(Work::Timer(id)),
                Effect::Finish(change) => self.finish(&change),
            }
        }

        let machine = &self.machine;
        self.work.retain(|work| match work {
            Work::Watch(number, id) => {
                machine.awaits(TREE, number.map_or(Subject::Change(*id), Subject::Revision))
            }
            Work::Timer(id) => machine.change(*id).is_some(),
            _ => true,
        });
    }

    fn begin(&mut self, work: Work) {
        let has_turn = |work: &Work| {
            !matches!(work, Work::Watch(..) | Work::ReportVerdict(..) | Work::Timer(_))
        };
        assert!(!self.work.iter().any(has_turn), "the preparations of two changes never overlap");
        self.work.insert(work);
    }

    fn finish(&mut self, change: &Change) {
        let verdict = change.refusal.clone().map(Err).or_else(|| change.parts[0].verdict.clone());
        let verdict = verdict.expect("a finished change has an outcome");
        let revision = change
            .parts
            .first()
            .and_then(Part::revision)
            .and_then(|number| self.ledger().get(number));
        let was_live = revision.is_none_or(Revision::has_served);
        let has_failed = revision.is_some_and(|it| it.stage == Stage::Failed);
        let Some(client) = self.clients.iter_mut().find(|client| client.id == Some(change.id))
        else {
            return;
        };
        assert!(
            client.outcome.replace(verdict.clone()).is_none(),
            "a change has exactly one outcome"
        );
        if verdict.is_ok() {
            assert!(client.has_served && was_live, "success means that this release went live");
        } else if client.rollback && has_failed && change.refusal.is_none() {
            assert!(
                change.parts[0].reverted.is_some(),
                "--rollback survives the client and the daemon"
            );
        }
    }

    fn perform(&mut self, work: &Work) {
        self.work.remove(work);
        match *work {
            Work::Check(id) => {
                let configuration = self.wanted(id);
                let differs = configuration.identity != self.running;
                let candidate = Candidate::Configure { configuration, differs, retries: false };
                self.feed(ChangeInput::Checked { id, trees: vec![(TREE.to_owned(), candidate)] });
            }
            Work::Migrate(id) => {
                let wanted = self.wanted(id);
                let is_due = wanted.cause == Cause::Apply && wanted.identity != self.running;
                if is_due && !self.aborted.contains(&id) {
                    assert!(
                        matches!(self.role(id), Role::Creates(_)),
                        "preparation belongs to a revision"
                    );
                    self.migrations.push(wanted.identity.clone());
                }

                let fault = ChangeFault::Refused { code: 1, error: String::new() };
                if is_due && (wanted.identity == "broken" || self.aborted.contains(&id)) {
                    self.feed(ChangeInput::Refused { id, fault, invalid: None })
                } else {
                    self.feed(ChangeInput::Prepared { id })
                }
            }
            Work::Switch(id) => {
                let wanted = self.wanted(id);
                if matches!(self.role(id), Role::Creates(_)) && wanted.identity != self.running {
                    match wanted.cause {
                        Cause::Apply => {
                            assert_eq!(
                                self.migrations.last(),
                                Some(&wanted.identity),
                                "not migrated"
                            )
                        }
                        _ => assert_eq!(
                            self.ledger().current().map(|it| it.stage),
                            Some(Stage::Failed)
                        ),
                    }
                    self.running = wanted.identity;
                }
                self.work.insert(Work::ReportSwitch(id));
            }
            Work::ReportSwitch(id) => {
                self.work.insert(Work::ReportCommit(id));
                match self.role(id) {
                    Role::Creates(number) => _ = self.work.insert(Work::Watch(Some(number), 0)),
                    Role::Adjusts => _ = self.work.insert(Work::Watch(None, id)),
                    Role::Joins(_) | Role::Removes => {}
                }
                self.feed(ChangeInput::Switched { id, tree: TREE.to_owned() });
            }
            Work::ReportCommit(id) => self.feed(ChangeInput::Committed { id }),
            // A watcher sees whatever runs now, which need not be its own release.
            Work::Watch(number, id) => {
                let is_healthy = self.is_healthy();
                for client in self
                    .clients
                    .iter_mut()
                    .filter(|client| is_healthy && client.release == self.running)
                {
                    client.has_served |= client.id.is_some();
                }
                self.work.insert(Work::ReportVerdict(number, id, is_healthy));
            }
            Work::ReportVerdict(number, id, is_up) => {
                let subject = number.map_or(Subject::Change(id), Subject::Revision);
                let verdict = if is_up { Ok(()) } else { Err(not_up()) };
                self.feed(ChangeInput::Observed { tree: TREE.to_owned(), subject, verdict });
            }
            Work::Timer(id) => {
                (self.timeouts, self.is_disturbed) = (self.timeouts - 1, true);
                self.feed(ChangeInput::Expired { id, fault: ChangeFault::TimedOut(String::new()) });
            }
        }
    }

    fn submit(&mut self, at: usize) {
        // A release whose verdict is on its way is serving at this moment.
        let is_reported =
            self.work.iter().any(|work| matches!(work, Work::ReportVerdict(_, _, true)));
        let client = &mut self.clients[at];
        (client.id, client.has_served) =
            (Some(self.machine.next_id()), is_reported && client.release == self.running);
        let order = Order { rollback: client.rollback, timeout: Some(1), ..Order::default() };
        self.feed(ChangeInput::Submit(order));
    }

    /// Returns the worlds that the daemon and the clients can reach in one step, and those that a
    /// disturbance leads to.
    fn successors(&self) -> (Vec<World>, Vec<World>) {
        let after = |step: &dyn Fn(&mut World)| {
            let mut next = self.clone();
            step(&mut next);
            next
        };

        let mut steps = Vec::new();
        let mut disturbances = Vec::new();
        for work in &self.work {
            match work {
                Work::Timer(_) if self.timeouts == 0 => {}
                Work::Timer(_) => disturbances.push(after(&|world| world.perform(work))),
                Work::Watch(..) if self.running == "hang" => {}
                _ => steps.push(after(&|world| world.perform(work))),
            }
        }

        for (at, client) in self.clients.iter().enumerate() {
            if client.id.is_none() {
                steps.push(after(&|world| world.submit(at)));
            } else if at == 0 && self.repeats > 0 && client.outcome.is_none() {
                disturbances.push(after(&|world| {
                    world.repeats -= 1;
                    world.clients.push(client.clone());
                    world.submit(world.clients.len() - 1);
                }));
            }
        }

        if self.crashes > 0 {
            disturbances.push(after(&|world| {
                (world.crashes, world.is_disturbed) = (world.crashes - 1, true);
                world.work.clear();
                world.feed(started(&self.running, false));
            }));
        }
        (steps, disturbances)
    }

    /// Checks a world in which nothing more happens by itself.
    fn check_at_rest(&self) {
        let current = self.ledger().current().expect("a revision in effect");
        assert_eq!(current.configuration.identity, self.running, "the ledger names what runs");
        assert!(
            self.ledger()
                .revisions
                .iter()
                .all(|revision| revision.configuration.cause != Cause::Found)
        );
        if self.running != "hang" {
            assert!(
                self.machine.changes.is_empty()
                    && self.clients.iter().all(|client| client.outcome.is_some())
            );
            assert_eq!(current.stage == Stage::Live, self.is_healthy() && current.fault.is_none());
        }
        assert!(
            self.machine.changes.iter().all(|change| change.phase == Phase::Waiting),
            "a fix is never held up"
        );
        if self.clients.iter().all(|client| client.rollback) {
            assert!(self.running != "bad", "a failed release does not stay");
        }
        if !self.is_disturbed && self.clients.iter().all(|client| client.release == "v1") {
            assert_eq!(self.migrations, ["v1"], "a repeated apply migrates once");
            assert!(self.clients.iter().all(|client| client.outcome == Some(Ok(()))));
        }
    }
}

fn search(clients: [(&'static str, bool); 2]) {
    let mut open = vec![World::new(clients)];
    let mut seen = HashSet::new();
    let mut ends = 0;
    while let Some(world) = open.pop() {
        let (steps, disturbances) = world.successors();
        if steps.is_empty() {
            world.check_at_rest();
            ends += 1;
        }
        for next in steps.into_iter().chain(disturbances) {
            let mut hasher = std::hash::DefaultHasher::new();
            std::hash::Hash::hash(&next, &mut hasher);
            if seen.insert(std::hash::Hasher::finish(&hasher)) {
                open.push(next);
            }
        }
    }
    assert!(ends > 10, "{ends} ends in {} states", seen.len());
}

#[test]
fn every_order_of_two_good_releases_keeps_the_rules() {
    search([("v1", false), ("v2", true)]);
}

#[test]
fn every_order_of_a_repeated_release_keeps_the_rules() {
    search([("v1", false), ("v1", true)]);
}

// This search takes much longer than the others.
#[cfg(feature = "all-tests")]
#[test]
fn every_order_of_a_failing_release_and_its_fix_keeps_the_rules() {
    search([("bad", true), ("v2", true)]);
}

#[test]
fn every_order_of_a_hanging_release_and_a_failing_migration_keeps_the_rules() {
    search([("hang", true), ("broken", false)]);
}

/// Deploys a release from start to end.
fn deploy(machine: &mut Machine, configuration: Configuration, verdict: ChangeResult) {
    let id = machine.next_id();
    let tree = || TREE.to_owned();
    machine.step(ChangeInput::Submit(Order::default()));
    let candidate = Candidate::Configure { configuration, differs: true, retries: false };
    machine.step(ChangeInput::Checked { id, trees: vec![(tree(), candidate)] });
    let subject = Subject::Revision(machine.ledgers[TREE].last_number());
    for event in [
        ChangeInput::Prepared { id },
        ChangeInput::Switched { id, tree: tree() },
        ChangeInput::Committed { id },
    ] {
        machine.step(event);
    }
    machine.step(ChangeInput::Observed { tree: tree(), subject, verdict });
}

#[test]
fn the_way_back_outlasts_any_number_of_failures_and_is_taken_once() {
    let mut machine = live_machine();
    let target =
        |machine: &Machine| machine.ledgers[TREE].rollback_target().map(|revision| revision.number);
    assert_eq!(target(&machine), None);
    deploy(&mut machine, configuration("v1", Cause::Apply, None), Ok(()));
    for n in 0..2 * KEPT {
        deploy(&mut machine, configuration(&format!("bad{n}"), Cause::Apply, None), Err(not_up()));
    }
    assert_eq!(target(&machine), Some(2));
    assert!((KEPT..KEPT + 4).contains(&machine.ledgers[TREE].revisions.len()));
    deploy(&mut machine, configuration("v1", Cause::Rollback, Some(2)), Ok(()));
    assert_eq!(target(&machine), Some(2));
}

#[test]
fn a_cold_start_creates_a_revision_only_if_it_differs_from_the_live_one() {
    let mut machine = live_machine();
    machine.step(started("v0", true));
    assert_eq!(machine.ledgers[TREE].last_number(), 1);
    deploy(&mut machine, configuration("v1", Cause::Apply, None), Ok(()));
    machine.step(started("v0", true));
    let ledger = &machine.ledgers[TREE];
    assert_eq!(
        (ledger.in_effect, ledger.rollback_target().map(|revision| revision.number)),
        (Some(3), Some(2))
    );
}

/// Plays steps such as `v1`, `to 2`, `undo v1` and `recovers` after revision 1. A step that ends in
/// `!` fails.
fn ledger_after(steps: &str) -> RevisionLedger {
    let mut machine = live_machine();
    for step in steps.split(", ") {
        let ledger = machine.ledgers[TREE].clone();
        let verdict = if step.ends_with('!') { Err(not_up()) } else { Ok(()) };
        let step = step.trim_end_matches('!');

        let next = match step.split_once(' ') {
            Some(("undo", release)) => configuration(release, Cause::Undo, None),
            Some((_, number)) => {
                let source = ledger.get(number.parse().unwrap()).unwrap();
                configuration(&source.configuration.identity, Cause::Rollback, Some(source.number))
            }
            None if step == "recovers" => {
                machine.step(ChangeInput::Recovered {
                    tree: TREE.to_owned(),
                    number: ledger.last_number(),
                });
                continue;
            }
            None if step == "refused" => {
                machine.step(ChangeInput::ApplyRefused(TREE.to_owned()));
                continue;
            }
            None => configuration(step, Cause::Apply, None),
        };
        deploy(&mut machine, next, verdict);
    }
    machine.ledgers[TREE].clone()
}

#[test]
fn a_rollback_goes_to_the_last_revision_that_served_and_was_not_rolled_back() {
    for (steps, expected) in [
        ("v1, v2", "v1"),
        ("v1, v2, v2!", "v2"),
        ("v1, v2, v2!, v2!, bad!", "v2"),
        ("v1, v2, v2", "v1"),
        ("v1, v2, refused", "v2"),
        ("v1, v2!, refused", "v1"),
        ("v1, refused, v2", "v1"),
        ("v1, v2, refused, to 2, undo v2", "v1"),
        ("v1!, bad!", "v0"),
        ("v1!, recovers, bad!", "v1"),
        ("v1, v2, to 1!", "v2"),
        ("v1, v2, to 1!, bad!", "v2"),
        ("v1, v2, to 1!, recovers", "v0"),
        ("v1, v2!, to 2!", "v1"),
        ("v1, v2, undo v1", "v1"),
        ("v1, v2, to 2, undo v2", "v1"),
        ("v1, v2, to 2, v3, undo v1", "v1"),
        ("v1, v2, to 2, v1", "v0"),
        ("v1, v2, to 2, v2, bad!", "v2"),
    ] {
        let ledger = ledger_after(steps);
        assert_eq!(ledger.rollback_target().unwrap().configuration.identity, expected, "{steps}");

        if steps.ends_with("bad!") {
            let automatic = ledger.get(ledger.current().unwrap().fallback.unwrap()).unwrap();
            assert_eq!(automatic.configuration.identity, expected, "{steps}");
        }
    }
}

#[test]
fn a_refusal_that_an_earlier_release_has_stored_keeps_the_running_revision() {
    let mut ledger = ledger_after("v1");
    let refused = ledger.add(configuration("v2", Cause::Apply, None), Origin::default());
    ledger.get_mut(refused).unwrap().stage = Stage::Refused;
    ledger.is_last_apply_refused = None;

    assert_eq!(ledger.rollback_target(), ledger.current());
}
