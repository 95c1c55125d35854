//! Limits a fuzz target by CPU time. libFuzzer's own limits use the wall clock, so on a busy
//! machine they end a run early and report hangs that are none.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, raise};
use nix::time::{ClockId, clock_gettime};

/// An input that takes more CPU time than this is a finding.
const INPUT_LIMIT: Duration = Duration::from_secs(10);

static INPUTS: AtomicU64 = AtomicU64::new(0);

/// Runs a target on one input.
pub fn run(target: fn(&[u8]), data: &[u8]) {
    static WATCHDOG: Once = Once::new();
    WATCHDOG.call_once(|| drop(std::thread::spawn(watch)));
    INPUTS.fetch_add(1, Ordering::Relaxed);
    target(data);
}

/// Aborts on a slow input, and ends the run after `FUZZ_CPU_SECONDS`.
fn watch() {
    let budget = std::env::var("FUZZ_CPU_SECONDS").ok();
    let budget =
        budget.map(|seconds| Duration::from_secs(seconds.parse().expect("a number of seconds")));
    let (mut input, mut since) = (0, Duration::ZERO);
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let used =
            Duration::from(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).expect("a CPU clock"));
        let current = INPUTS.load(Ordering::Relaxed);
        if current != input {
            (input, since) = (current, used);
        }
        assert!(
            used - since < INPUT_LIMIT,
            "one input has taken more than {INPUT_LIMIT:?} of CPU time"
        );
        if budget.is_some_and(|budget| used >= budget) {
            // libFuzzer prints its statistics and exits after the current input.
            raise(Signal::SIGUSR1).expect("a process can signal itself");
        }
    }
}
