//! Sends the inputs other than events, and checks that a trace reproduces the world.

use super::World;
use std::time::Duration;
use woodward_engine::job::JobStatus;
use woodward_engine::trace::Trace;
use woodward_engine::trial::Trial;
use woodward_engine::{Engine, Gen, Input, ReqId, Verb};

impl World {
    pub(super) fn send_other_input(&mut self) {
        // The last generation may be gone.
        let generations: Vec<Gen> =
            self.processes.keys().copied().chain([Gen(self.last_gen)]).collect();
        let generation = self.random.pick(&generations);
        let path = self.random.pick(&self.names);
        let jobs: Vec<String> = self.jobs.iter().chain([&path]).cloned().collect();
        let job = self.random.pick(&jobs);
        let time = Duration::from_millis(self.random.next() % 1500);
        let flag = self.random.chance(70);

        let kind = self.random.below(19);
        if kind == 12 {
            // The check passes again at once, because the world expects a quiet tree to be up.
            self.feed_engine(Input::Checking(generation));
            self.feed_engine(Input::Checked { generation, has_passed: false });
            self.feed_engine(Input::Checked { generation, has_passed: true });
        }

        if kind == 13 {
            // The files are confirmed at once, because the world expects every apply to finish.
            self.feed_engine(Input::HoldRoll { generation, is_holding: true });
            self.feed_engine(Input::ReleaseRoll(generation));
        }

        let input = match kind {
            0..6 => return self.run_job(&job),
            6 | 7 => Input::CancelJobRun(job.into()),
            8 if !flag => Input::CancelRoll(self.guarded.first().copied().unwrap_or(generation)),
            8 => Input::ContinueRoll(self.guarded.pop_first().unwrap_or(generation)),
            9 => return self.forget_and_add_tree(),
            10 => {
                self.guarded.insert(generation);
                Input::GuardRoll { generation, is_guarded: flag }
            }
            11 => Input::EnterQueue { generation, since: self.now },
            12 => Input::LeaveQueue(generation),
            13 if flag => Input::RenewStopDeadlines { generation, from: self.now + time },
            13 => Input::ExcuseQueue(time),
            14 => Input::RefundLaunchTime { generation, waited: time },
            15 => Input::MoveStopDeadline { generation, to: self.now + time, killed: !flag },
            16 => Input::ExpectTrials(vec![(
                path,
                self.random.pick(&[Trial::Next, Trial::AlreadyRun]),
            )]),
            17 => Input::UseTrials { tree: "t".into(), enabled: flag },
            _ => return self.save_stop(flag.then_some(path)),
        };
        self.feed_engine(input);
    }

    pub(super) fn remove_child(&mut self, supervisor: &str, child: Box<str>) {
        self.requests += 1;
        let id = ReqId(self.requests);
        self.unanswered.insert(id);
        self.feed_engine(Input::RemoveChild { id, supervisor: supervisor.into(), child });
    }

    /// Checks that a job runs if, and only if, it is idle.
    fn run_job(&mut self, path: &str) {
        let status = self.engine.find(path).map(|id| self.engine.job_status(id));
        let before = self.live.get(path).copied();

        self.feed_engine(Input::RunJob(path.into()));

        let has_started = self.live.get(path).copied() != before;
        assert_eq!(has_started, status == Some(JobStatus::Idle), "{path} was {status:?}");
    }

    fn save_stop(&mut self, path: Option<String>) {
        self.feed_engine(Input::SetSavedStops(path.into_iter().collect()));
        for path in self.engine.unenforced_saved_stops() {
            self.send_request(&path, Verb::Stop { with_dependents: false });
        }
    }

    fn forget_and_add_tree(&mut self) {
        self.feed_engine(Input::ForgetTree("t".into()));
        if !self.engine.has_tree("t") {
            assert!(self.processes.is_empty(), "the tree is forgotten over {:?}", self.processes);
            self.saved_incrementally.clear();
            self.send_request("t", Verb::AddTree(Box::new(self.tree.clone())));
        }
    }

    /// Checks that nothing remains of a tree that has been stopped and forgotten.
    pub(super) fn check_forgetting(&mut self) {
        self.feed_engine(Input::ForgetTree("t".into()));
        assert_eq!(self.engine.rows(), []);
        assert_eq!(self.engine.save().paths, []);
    }

    /// Checks that the trace survives being written and read, and brings a new engine to the same
    /// state.
    pub(super) fn check_trace(&self) {
        let trace: Trace = self.replay.to_string().parse().expect("a written trace can be read");
        assert_eq!(trace, self.replay);

        let mut engine = Engine::new();
        for (at, input) in trace.inputs {
            engine.step(at, input, &mut Vec::new());
        }
        assert_eq!(engine.save(), self.engine.save());
    }
}
