//! Generates random trees of up to four levels.

use woodward_engine::spec::{
    Backoff, Child, Children, Exhausted, InitialStart, Kind, Limit, Order, Restart, Shutdown,
    Strategy, Supervisor, Tree, Worker,
};

/// A seeded linear congruential generator.
pub(crate) struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }
}

pub(crate) fn tree(random: &mut Random) -> Tree {
    Tree { id: "t".into(), root: supervisor(random, 1), shutdown: None, seed: 1 }
}

/// Makes every supervisor give up at the first failure, and pass it on.
pub(crate) fn make_fragile(supervisor: &mut Supervisor) {
    supervisor.intensity = 0;
    supervisor.exhausted = Exhausted::Escalate;

    let Children::List(children) = &mut supervisor.children else { return };
    for child in children {
        match &mut child.kind {
            Kind::Supervisor(inner) => {
                child.restart = Restart::Permanent;
                make_fragile(inner);
            }
            Kind::Worker(worker) => worker.limit = None,
        }
    }
}

fn supervisor(random: &mut Random, level: usize) -> Supervisor {
    let order = random.pick(&[Order::Listed, Order::Dependencies]);
    let mut children: Vec<Child> = Vec::new();
    for id in &["a", "b", "c", "d"][..2 + random.below(3)] {
        let mut child = child(random, id, level);
        if order == Order::Dependencies {
            child.after =
                children.iter().filter(|_| random.chance(40)).map(|it| it.id.clone()).collect();
            child.set_restart_with(
                child.after.iter().filter(|_| random.chance(25)).cloned().collect(),
            );
        }
        children.push(child);
    }

    Supervisor {
        strategy: random.pick(&[Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne]),
        intensity: random.pick(&[0, 1, 1, 2, 3]),
        period: 3600,
        order,
        initial_start: InitialStart::Retry,
        exhausted: if random.chance(25) { Exhausted::Park } else { Exhausted::Escalate },
        contains_failures: true,
        children: Children::List(children),
        ..Supervisor::default()
    }
}

fn child(random: &mut Random, id: &str, level: usize) -> Child {
    let mut restart = if random.chance(75) {
        Restart::Permanent
    } else {
        random.pick(&[Restart::Transient, Restart::Temporary])
    };

    let kind = if level < 4 && random.chance(35) {
        Kind::Supervisor(supervisor(random, level + 1))
    } else if random.chance(10) {
        restart = random.pick(&[Restart::Transient, Restart::Temporary]);
        Kind::Worker(Worker { oneshot: true, ..Worker::default() })
    } else {
        let exhausted = random.pick(&[Exhausted::Park, Exhausted::Escalate]);
        let limit =
            Limit { intensity: 1, period: 3600, exhausted, retry_after: None, min_uptime: None };
        Kind::Worker(Worker {
            manual: random.chance(10),
            limit: random.chance(15).then_some(limit),
            ..Worker::default()
        })
    };

    let backoff = random.chance(50).then(Backoff::default);
    Child {
        id: id.into(),
        restart,
        significant: false,
        shutdown: Shutdown::Infinity,
        after: Vec::new(),
        backoff,
        kind,
    }
}
