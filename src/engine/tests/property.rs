//! Property tests: the engine's invariants hold in random worlds, whatever happens and in whatever order.
//!
//! * The engine does not panic.
//! * Every request is answered exactly once.
//! * Each path has at most one live generation.
//! * No child starts while its supervisor is not open or is stopping.
//! * In listed order, children start one at a time and stop in reverse order.
//! * In dependency order, no child starts before its dependencies.
//! * Restarts stay within the limit.
//! * Every stop finishes and leaves nothing running.
//!
//! A failure prints its seed and the path of a file for `woodward replay`. `WOODWARD_WORLDS` sets the number
//! of worlds, and `WOODWARD_SEED` the first seed.

#[path = "common/random.rs"]
mod random;

#[path = "common/forest.rs"]
mod forest;

#[path = "common/mutate.rs"]
mod mutate;

#[path = "common/world.rs"]
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use world::{Mix, World};

fn check(name: &str, mix: Mix) {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let (first, worlds) = (number("WOODWARD_SEED").unwrap_or(1), number("WOODWARD_WORLDS").unwrap_or(2000));
    for seed in first..first + worlds {
        let mut world = World::new(seed, mix);
        let steps = 10 + world.random.below(150);
        let lived = catch_unwind(AssertUnwindSafe(|| world.live(steps)));
        if lived.is_err() {
            let file = std::env::temp_dir().join(format!("woodward-{name}-{seed}.replay"));
            let written = std::fs::write(&file, world.replay.to_string());
            panic!("world {seed} of {name} broke; woodward replay {} ({written:?})", file.display());
        }
    }
}

const PLAIN: Mix = Mix { dependencies: 0, plain: true, nonsense: 0, deaths: 0, applies: 0 };

#[test]
fn invariants_hold_for_what_otp_has() {
    check("otp", PLAIN);
}

#[test]
fn invariants_hold_for_what_goes_beyond_otp() {
    check("listed", Mix { plain: false, ..PLAIN });
}

#[test]
fn invariants_hold_by_dependencies() {
    check("dependencies", Mix { plain: false, dependencies: 100, ..PLAIN });
}

#[test]
fn invariants_hold_for_mixed_trees_and_nonsense() {
    check("nonsense", Mix { plain: false, dependencies: 50, nonsense: 20, ..PLAIN });
}

#[test]
fn invariants_hold_when_the_daemon_dies_and_a_new_one_adopts() {
    check("adoption", Mix { plain: false, dependencies: 30, deaths: 3, ..PLAIN });
}

#[test]
fn invariants_hold_when_other_plans_are_applied() {
    check("apply", Mix { plain: false, dependencies: 30, applies: 8, ..PLAIN });
}

#[test]
fn invariants_hold_when_other_plans_are_applied_and_the_daemon_dies() {
    check("apply_and_adoption", Mix { plain: false, dependencies: 30, applies: 5, deaths: 2, ..PLAIN });
}
