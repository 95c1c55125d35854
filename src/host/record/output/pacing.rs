//! Decides how long the logger lets the output of a busy service accumulate in its pipe.
//!
//! A batch costs about twenty system calls and two thread wake-ups, whatever its size. A logger
//! that reads as soon as it can gets only a few lines at a time from a service that writes line by
//! line, and slows that service down by competing for the pipe. So while output keeps arriving, the
//! logger pauses between its turns. The pause follows the rate of output, so that no pipe fills up.
//! Output after a quiet period is read at once.

use std::time::Duration;

/// Output counts as continuous if the logger had to wait less than this for it.
const MAX_GAP: Duration = Duration::from_micros(500);
/// The longest time from one turn to the next while output is continuous.
const MAX_INTERVAL: Duration = Duration::from_millis(1);
/// A shorter pause is skipped, because Linux may extend any pause by this much.
const MIN_PAUSE: Duration = Duration::from_micros(50);
/// The fraction of the busiest pipe that should fill between two turns. The rest is a reserve for
/// bursts and for partly used pages.
pub(in crate::record) const TARGET_FILL: f32 = 0.25;

/// The timing of the logger's turns. All times are readings of the monotonic clock.
#[derive(Debug, Default)]
pub(in crate::record) struct Pacing {
    /// When the last turn with output began.
    began: Duration,
    /// Output that arrives before this time is continuous.
    continuous_until: Duration,
}

impl Pacing {
    /// Returns whether a turn that begins at `now` closely follows one with output.
    pub(in crate::record) fn is_continuous(&self, now: Duration) -> bool {
        now < self.continuous_until
    }

    /// Records a turn and returns the pause that should follow it. `fill` is the most output that
    /// the turn read from one pipe, as a fraction of that pipe's capacity.
    pub(in crate::record) fn pause_after(
        &mut self,
        began: Duration,
        ended: Duration,
        fill: f32,
    ) -> Duration {
        if fill <= 0.0 {
            return Duration::ZERO;
        }
        let mut pause = Duration::ZERO;
        if self.is_continuous(began) {
            let interval =
                began.saturating_sub(self.began).mul_f32(TARGET_FILL / fill).min(MAX_INTERVAL);
            pause = interval.saturating_sub(ended.saturating_sub(began));
        }
        if pause < MIN_PAUSE {
            pause = Duration::ZERO;
        }
        self.began = began;
        self.continuous_until = ended + pause + MAX_GAP;
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURN: Duration = Duration::from_micros(20);

    /// Simulates a service that would fill its pipe in `fills_in`. Returns the fill and the pause
    /// of each of 100 turns.
    fn simulate(
        pacing: &mut Pacing,
        now: &mut Duration,
        fills_in: Duration,
    ) -> Vec<(f32, Duration)> {
        let turn = |_| {
            let fill = (*now - pacing.began).div_duration_f32(fills_in).min(1.0);
            let pause = pacing.pause_after(*now, *now + TURN, fill);
            *now += TURN + pause;
            (fill, pause)
        };
        (0..100).map(turn).collect()
    }

    #[test]
    fn occasional_output_causes_no_pause() {
        let mut pacing = Pacing::default();
        for now in (1..100).map(Duration::from_millis) {
            assert!(!pacing.is_continuous(now));
            assert_eq!(pacing.pause_after(now, now + TURN, 0.001), Duration::ZERO);
        }
    }

    #[test]
    fn a_turn_without_output_ends_the_pauses() {
        let mut pacing = Pacing::default();
        let mut now = Duration::from_secs(1);
        simulate(&mut pacing, &mut now, Duration::from_secs(1));
        assert_eq!(pacing.pause_after(now, now + TURN, 0.0), Duration::ZERO);
        assert!(!pacing.is_continuous(now + MAX_GAP));
    }

    #[test]
    fn the_pause_follows_the_rate_so_that_the_pipe_does_not_fill() {
        let mut pacing = Pacing::default();
        let mut now = Duration::from_secs(1);
        let slow = simulate(&mut pacing, &mut now, Duration::from_secs(1));
        assert!(slow[1..].iter().all(|(_, pause)| *pause == MAX_INTERVAL - TURN), "{slow:?}");
        let fast = simulate(&mut pacing, &mut now, Duration::from_micros(600));
        assert!(fast[2..].iter().all(|(fill, _)| (fill - TARGET_FILL).abs() < 0.01), "{fast:?}");
        let fastest = simulate(&mut pacing, &mut now, Duration::from_micros(100));
        assert!(fastest.iter().all(|(_, pause)| pause.is_zero()), "{fastest:?}");
    }
}
