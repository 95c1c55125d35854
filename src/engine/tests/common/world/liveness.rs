//! Checks that no operation gets stuck once the processes behave.

use super::{StartStage, World};
use std::time::Duration;
use woodward_engine::spec::{Order, Strategy};
use woodward_engine::view::State;
use woodward_engine::{Event, Exit, Gen, Input, Verb};

impl World {
    pub(super) fn check_that_everything_settles(&mut self) {
        for path in std::mem::take(&mut self.suspended) {
            self.send_request(&path, Verb::Resume);
        }
        for generation in std::mem::take(&mut self.guarded) {
            self.feed_engine(Input::ContinueRoll(generation));
        }

        // A tree whose children shut their supervisors down can keep restarting for ever.
        if !(0..300).any(|_| !self.take_good_step()) {
            return;
        }

        assert!(!self.engine.is_applying(), "the apply does not finish");
        self.check_followers("t", &self.tree.root);
        for row in self.engine.rows() {
            let path = self.engine.path(row.path);
            assert!(
                !matches!(row.state, State::Stopping | State::Backoff),
                "{path} stays {:?}",
                row.state
            );

            let above = path.rsplit_once('/').and_then(|(above, _)| self.orders.get(above));
            let is_independent = above == Some(&(Order::Listed, Strategy::OneForOne));
            let is_forgotten = row.state == State::Waiting && row.waits_for.is_none();
            assert!(
                !(is_independent && is_forgotten && !self.has_unready_child()),
                "{path} is never started"
            );
        }
    }

    fn has_unready_child(&self) -> bool {
        self.engine.rows().iter().any(|row| row.state == State::Starting)
    }

    /// Lets a process succeed in its next step, or lets time pass. Returns `false` if nothing is
    /// left to do.
    fn take_good_step(&mut self) -> bool {
        let generations: Vec<Gen> = self.processes.keys().copied().collect();
        if let Some(event) =
            generations.into_iter().find_map(|generation| self.good_outcome(generation))
        {
            self.feed_engine(event);
            return true;
        }

        let Some(deadline) = self.engine.next_deadline() else { return false };
        self.now = deadline.max(self.now + Duration::from_millis(1));
        self.feed_engine(Event::Tick);
        true
    }

    fn good_outcome(&mut self, generation: Gen) -> Option<Event> {
        let process = &self.processes[&generation];
        match process.run {
            _ if process.stopping => Some(self.end(generation, Exit::Code(0))),
            StartStage::Requested => {
                self.set_run(generation, StartStage::Started);
                Some(Event::Started { generation })
            }
            _ if process.is_supervisor => None,
            StartStage::Started => {
                self.set_run(generation, StartStage::Ready);
                Some(Event::Ready { generation })
            }
            StartStage::Ready => {
                // Only a one-shot is still starting at this point, with no timer that would make it
                // ready.
                let row = self.engine.row(self.engine.path_of(generation)?)?;
                let is_oneshot = row.state == State::Starting && row.next.is_none();
                is_oneshot.then(|| self.end(generation, Exit::Code(0)))
            }
        }
    }
}
