//! Property tests: the engine's invariants hold in random worlds, whatever happens and in whatever
//! order.
//!
//! * The engine does not panic.
//! * Every request is answered exactly once.
//! * Each path has at most one live generation.
//! * No child starts while its supervisor is not open or is stopping.
//! * In listed order, children stop in reverse order. With OTP's semantics they start one at a
//!   time.
//! * In dependency order, no child starts before its dependencies.
//! * A child with `restart_with` stops before a planned stop of that dependency, does not outlive
//!   its run, and returns.
//! * Restarts stay within the limit.
//! * A failure is charged only to a dependency.
//! * A job runs exactly when it is due and idle, and is never restarted.
//! * Once the processes behave, every apply, stop and restart finishes.
//! * The trace of all inputs reproduces the engine's state.
//! * Every stop finishes and leaves nothing running.
//! * An apply keeps the order of the tree across groups, and restarts only what it has announced.
//! * `optional_after` orders starts and stops, and changes no restart group, count or excuse.
//!
//! A failure prints its seed and the path of a file for `woodward replay`. `WOODWARD_WORLDS` sets
//! the number of worlds, and `WOODWARD_SEED` the first seed.

#[path = "common/random.rs"]
mod random;

#[path = "common/forest.rs"]
mod forest;

#[path = "common/mutate.rs"]
mod mutate;

#[path = "common/world.rs"]
mod world;

#[path = "common/calm_world.rs"]
mod calm_world;

#[path = "property/order.rs"]
mod order;

use std::panic::{AssertUnwindSafe, catch_unwind};
use world::{World, WorldOptions};

fn seeds() -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let first = number("WOODWARD_SEED").unwrap_or(1);
    first..first + number("WOODWARD_WORLDS").unwrap_or(2000)
}

fn check(name: &str, mix: WorldOptions) {
    for seed in seeds() {
        let mut world = World::new(seed, mix);
        let steps = 10 + world.random.below(150);
        let lived = catch_unwind(AssertUnwindSafe(|| world.run(steps)));
        if lived.is_err() {
            let file = std::env::temp_dir().join(format!("woodward-{name}-{seed}.replay"));
            let earlier = world.before_adoption.replace('\n', "\n# ");
            let written = std::fs::write(&file, format!("# {earlier}\n{}", world.replay));
            panic!(
                "world {seed} of {name} broke; woodward replay {} ({written:?})",
                file.display()
            );
        }
    }
}

const OTP_ONLY: WorldOptions = WorldOptions {
    dependencies: 0,
    otp_only: true,
    invalid_events: 0,
    daemon_crashes: 0,
    applies: 0,
    followed: 0,
    optional: 0,
};

#[test]
fn invariants_hold_with_otp_features_only() {
    check("otp", OTP_ONLY);
}

#[test]
fn invariants_hold_with_features_beyond_otp() {
    check("listed", WorldOptions { otp_only: false, ..OTP_ONLY });
}

#[test]
fn invariants_hold_in_dependency_order() {
    check("dependencies", WorldOptions { otp_only: false, dependencies: 100, ..OTP_ONLY });
}

#[test]
fn invariants_hold_for_mixed_trees_with_invalid_events() {
    check(
        "nonsense",
        WorldOptions { otp_only: false, dependencies: 50, invalid_events: 20, ..OTP_ONLY },
    );
}

#[test]
fn invariants_hold_when_the_daemon_dies_and_a_new_one_adopts() {
    check(
        "adoption",
        WorldOptions { otp_only: false, dependencies: 30, daemon_crashes: 3, ..OTP_ONLY },
    );
}

#[test]
fn invariants_hold_when_new_plans_are_applied() {
    check("apply", WorldOptions { otp_only: false, dependencies: 30, applies: 8, ..OTP_ONLY });
}

#[test]
fn invariants_hold_when_plans_are_applied_and_the_daemon_dies() {
    check(
        "apply_and_adoption",
        WorldOptions {
            otp_only: false,
            dependencies: 30,
            applies: 5,
            daemon_crashes: 2,
            ..OTP_ONLY
        },
    );
}

const FOLLOWERS: WorldOptions =
    WorldOptions { otp_only: false, dependencies: 100, followed: 60, ..OTP_ONLY };

#[test]
fn invariants_hold_with_restart_with() {
    check("followers", FOLLOWERS);
}

#[test]
fn invariants_hold_with_restart_with_when_the_daemon_dies() {
    check("followers_and_adoption", WorldOptions { daemon_crashes: 3, ..FOLLOWERS });
}

#[test]
fn invariants_hold_with_restart_with_when_new_plans_are_applied() {
    check("followers_and_apply", WorldOptions { applies: 5, daemon_crashes: 1, ..FOLLOWERS });
}

#[test]
fn invariants_hold_with_optional_after() {
    let mix = WorldOptions {
        dependencies: 70,
        followed: 20,
        optional: 60,
        applies: 4,
        daemon_crashes: 1,
        ..FOLLOWERS
    };
    check("optional", mix);
}
