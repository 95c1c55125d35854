//! A small script interpreter for the rule tests.
//!
//! The tree is written as in a replay file, without the events, and its root is `t`. Each line of
//! the script has the form `INPUT => EXPECTED OUTPUT`, with paths relative to `t`. Supervisors open
//! at once and workers with `key=0` start at once. Workers with another key start when the script
//! says so.
//!
//! | input | meaning |
//! |---|---|
//! | `boot` | adds the tree |
//! | `found a=ready b=ended` | instead of `boot`: a new engine adopts these processes |
//! | `a started`, `a ready`, `a declined`, `a failed`, `a sick` | an outcome of the current generation |
//! | `a extended 500` | the child asks for 500 ms more |
//! | `a queued`, `a launched` | the child enters or leaves the embedder's launch queue |
//! | `a waited 50` | its command was executed 50 ms after it left that queue |
//! | `a due` | a run of the job is due |
//! | `a stays down` | the provider of an external child is being stopped, or stays down |
//! | `a retried`, `a confirmed` | a retry holds up the rolling restart; its files are those of the apply |
//! | `a exit 1`, `a signal 9` | the child exits |
//! | `remove a` | terminates and deletes a child of the root as one request |
//! | `add a after=b` | adds a worker to the root |
//! | `joint stops` | lets added children stop together |
//! | `stop by 500` | gives the stop of the tree a deadline at 500 ms |
//! | `apply of NAME` | applies a named plan |
//! | `at 500` | advances the clock to 500 ms and fires all timers on the way |
//! | `a: stop`, `s: terminate_child a`, ... | a request |
//!
//! | output | meaning |
//! |---|---|
//! | `open s`, `close s`, `start a`, `ask a 5000`, `kill a` | effects; `ask` is a stop request with its timeout in ms |
//! | `restart a 1`, `backoff a 500`, `limit a`, `parked a`, `ready s` | history events; `backoff` has its end time |
//! | `a blames b` | the failure of `a` is charged to its dependency `b` |
//! | `reply ok` | the reply to a request |
//! | `ended GaveUp` | the end of the tree |

use std::collections::HashMap;
use std::time::Duration;
use woodward_engine::effect::TreeEnd;
use woodward_engine::event::FailedStart;
use woodward_engine::trace::Replay;
use woodward_engine::{
    ApplyWaits, Effect, Engine, Event, Exit, Found, FoundState, Gen, Input, Key, Output, PathId,
    Prospect, Reply, ReqId, RestartReason, Saved, Time, Verb, What,
};

/// Runs a script and checks that each input produces exactly the expected output.
#[track_caller]
pub fn check(tree: &str, script: &str) {
    run_script(ScriptRunner::new(tree), script);
}

/// Like [`check`], with named plans that the script can apply.
#[track_caller]
pub fn check_apply(tree: &str, plans: &[(&str, &str)], script: &str) -> ScriptRunner {
    let mut stage = ScriptRunner::new(tree);
    for (name, plan) in plans.iter() {
        stage.add_plan(name, plan);
    }
    run_script(stage, script)
}

#[track_caller]
fn run_script(mut stage: ScriptRunner, script: &str) -> ScriptRunner {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (happens, expected) = line.split_once("=>").unwrap_or((line, ""));
        stage.input(happens.trim());
        assert_eq!(
            expected.trim(),
            stage.take_output(),
            "after `{}` at {} ms",
            happens.trim(),
            stage.now.0
        );
    }
    stage
}

/// An engine driven by script lines.
pub struct ScriptRunner {
    pub engine: Engine,
    pub now: Time,
    /// The state saved by a previous engine, used by `found`.
    pub saved: Saved,
    boot: Option<Event>,
    plans: HashMap<String, Event>,
    running: HashMap<String, Gen>,
    requests: u64,
    events: Vec<Input>,
    output: Vec<String>,
    supervisors: Vec<PathId>,
}

impl ScriptRunner {
    pub fn new(tree: &str) -> ScriptRunner {
        let (definitions, keys) = match tree.rsplit_once("tree ") {
            Some((definitions, keys)) => (definitions, keys.trim()),
            None => (tree, ""),
        };
        let replay: Replay =
            format!("{definitions}\nat 0 request 0 t add_tree {keys}\n").parse().expect("a tree");
        let again: Replay = replay.to_string().parse().expect("what is written can be read");
        assert_eq!(replay, again);
        ScriptRunner {
            engine: Engine::new(),
            now: Time(0),
            saved: Saved::default(),
            boot: replay.events.into_iter().next().map(|(_, event)| event),
            plans: HashMap::new(),
            running: HashMap::new(),
            requests: 0,
            events: Vec::new(),
            output: Vec::new(),
            supervisors: Vec::new(),
        }
    }

    /// Registers a plan under a name, for `apply of NAME`.
    pub fn add_plan(&mut self, name: &str, tree: &str) {
        let (definitions, keys) = tree.rsplit_once("keys ").unwrap_or((tree, ""));
        let replay: Replay =
            format!("{definitions}\nat 0 request 0 t apply {keys}\n").parse().expect("a tree");
        let again: Replay = replay.to_string().parse().expect("what is written can be read");
        assert_eq!(replay, again);
        let event = replay.events.into_iter().next().expect("one event").1;
        self.plans.insert(name.to_owned(), event);
    }

    fn apply(&mut self, plan: &str) -> Event {
        self.requests += 1;
        let Event::Request { path, verb, .. } = self.plans[plan].clone() else {
            panic!("a request")
        };
        Event::Request { id: ReqId(self.requests), path, verb }
    }

    /// Returns what applying a plan would do.
    pub fn preview(&self, plan: &str) -> Vec<Prospect> {
        match &self.plans[plan] {
            Event::Request { path, verb: Verb::Apply(apply), .. } => {
                self.engine.foresee(path, apply).expect("a sound plan")
            }
            _ => panic!("a plan to apply"),
        }
    }

    /// Returns what each service would wait for if a plan were applied, as
    /// `PATH: RUNNING|DOWN|STOPS`.
    pub fn preview_waits(&self, plan: &str, already_run: &[String]) -> Vec<String> {
        let Event::Request { path, verb: Verb::Apply(apply), .. } = &self.plans[plan] else {
            panic!("a plan to apply")
        };
        let describe = |waits: &ApplyWaits| {
            let lists = [&waits.while_running, &waits.while_down, &waits.stops]
                .map(|it| it.paths.join(" "));
            format!("{}: {}", waits.path, lists.join("|")).replace("t/", "")
        };
        self.engine.foresee_waits(path, apply, already_run).iter().map(describe).collect()
    }

    /// Returns the output since the last call.
    pub fn take_output(&mut self) -> String {
        std::mem::take(&mut self.output).join(", ")
    }

    /// Executes the input part of one script line.
    pub fn input(&mut self, what: &str) {
        let words: Vec<&str> = what.split_whitespace().collect();
        let generation = |who: &str| {
            let running = self.running.get(&full_path(who)).copied();
            running.unwrap_or_else(|| panic!("{who} does not run at {what}"))
        };

        let event = match words.as_slice() {
            ["boot"] => self.boot.take().expect("one boot"),
            ["found", found @ ..] => return self.adopt(found),
            ["apply", "of", plan] => self.apply(plan),
            ["add", child, keys @ ..] => self.add(child, &keys.join(" ")),
            ["remove", child] => {
                self.requests += 1;
                let id = ReqId(self.requests);
                return self.feed_engine(Input::RemoveChild {
                    id,
                    supervisor: "t".into(),
                    child: (*child).into(),
                });
            }
            ["stop", "by", ms] => {
                let end = Time(ms.parse().expect("milliseconds"));
                return self.feed_engine(Input::LimitStop { tree: "t".into(), end });
            }
            ["joint", "stops"] => return self.feed_engine(Input::UseJointStops(true)),
            ["at", ms] => return self.advance_to(Time(ms.parse().expect("milliseconds"))),
            [who, "due"] => return self.feed_engine(Input::RunJob(full_path(who).into())),
            [who, "stays", "down"] => {
                return self.feed_engine(Input::StopFollowers(generation(who)));
            }
            [who, "guarded"] => {
                return self.feed_engine(Input::GuardRoll {
                    generation: generation(who),
                    is_guarded: true,
                });
            }
            [who, "retried"] => {
                let generation = generation(who);
                assert!(self.engine.is_retry_in_roll(generation), "{who} is not being retried");
                return self.feed_engine(Input::HoldRoll { generation, is_holding: true });
            }
            [who, "confirmed"] => return self.feed_engine(Input::ReleaseRoll(generation(who))),
            [who, "idle"] => return self.feed_engine(Input::ContinueRoll(generation(who))),
            [who, "queued"] => {
                return self.feed_engine(Input::EnterQueue {
                    generation: generation(who),
                    since: self.now,
                });
            }
            [who, "excused"] => return self.feed_engine(Input::ExcuseExit(generation(who))),
            [who, "checking"] => return self.feed_engine(Input::Checking(generation(who))),
            [who, "check", result] => {
                let has_passed = *result == "passes";
                return self
                    .feed_engine(Input::Checked { generation: generation(who), has_passed });
            }
            [who, "launched"] => return self.feed_engine(Input::LeaveQueue(generation(who))),
            [who, "waited", ms] => {
                let waited = Duration::from_millis(ms.parse().expect("milliseconds"));
                return self
                    .feed_engine(Input::RefundLaunchTime { generation: generation(who), waited });
            }
            [who, "started"] => Event::Started { generation: generation(who) },
            [who, "ready"] => Event::Ready { generation: generation(who) },
            [who, "declined"] => Event::Declined { generation: generation(who) },
            [who, "failed"] => {
                Event::Failed { generation: generation(who), why: FailedStart::Error }
            }
            [who, "sick"] => Event::Sick { generation: generation(who) },
            [who, "extended", ms] => {
                let by = Duration::from_millis(ms.parse().expect("milliseconds"));
                Event::Extended { generation: generation(who), by }
            }
            [who, "exit", n] => Event::Ended {
                generation: generation(who),
                exit: Exit::Code(n.parse().expect("a code")),
            },
            [who, "signal", n] => Event::Ended {
                generation: generation(who),
                exit: Exit::Signal(n.parse().expect("a signal")),
            },
            [who, ..] if who.ends_with(':') => self.request(what),
            _ => panic!("cannot play `{what}`"),
        };

        self.feed_engine(event);
    }

    /// Lets a new engine adopt the tree, instead of `boot`. Each word is like `a=ready`,
    /// `a=started` or `a=ended`; `a=ready:1` means that it runs key 1.
    fn adopt(&mut self, found: &[&str]) {
        let Some(Event::Request { verb: Verb::AddTree(tree), .. }) = self.boot.take() else {
            panic!("one boot")
        };
        let read = |(i, word): (usize, &&str)| {
            let (who, fate) = word.split_once('=').expect("WHO=FATE");
            let (fate, key) = match fate.split_once(':') {
                Some((fate, key)) => (fate, Some(Key(key.parse().expect("a key")))),
                None => (fate, None),
            };
            let fate = match fate {
                "ready" => FoundState::Ready,
                "started" => FoundState::Started,
                _ => FoundState::Ended(Exit::Code(1)),
            };
            Found { path: full_path(who), generation: Gen(100 + i as u64), key, fate }
        };
        let found: Vec<Found> = found.iter().enumerate().map(read).collect();
        self.running = found.iter().map(|found| (found.path.clone(), found.generation)).collect();
        let mut effects = Vec::new();
        let unwanted = self.engine.adopt_tree(self.now, *tree, &self.saved, found, &mut effects);
        for lost in unwanted.expect("no such tree lives") {
            self.output.push(format!("unwanted {}", lost.path));
        }
        self.record_effects(effects);
        self.drain_events();
    }

    /// Returns a new engine that has adopted the saved state and the running processes of this one.
    pub fn succeed(self, tree: &str) -> ScriptRunner {
        let mut next = ScriptRunner::new(tree);
        let Some(Event::Request { verb: Verb::AddTree(tree), .. }) = next.boot.take() else {
            panic!("a tree")
        };
        let rows = self.engine.rows();
        let trials =
            rows.iter().map(|row| (self.engine.path(row.path), self.engine.trial(row.path)));
        next.engine.step(self.now, Input::ExpectTrials(trials.collect()), &mut Vec::new());
        let alive = self
            .running
            .iter()
            .filter(|(_, generation)| self.engine.path_of(**generation).is_some());
        let found = alive.map(|(path, &generation)| Found {
            path: path.clone(),
            generation,
            key: None,
            fate: FoundState::Started,
        });
        let mut effects = Vec::new();
        next.engine.adopt_tree(self.now, *tree, &self.engine.save(), found.collect(), &mut effects);
        (next.now, next.running, next.requests) = (self.now, self.running, self.requests);
        next.record_effects(effects);
        next.drain_events();
        next
    }

    fn add(&mut self, child: &str, keys: &str) -> Event {
        self.requests += 1;
        let id = self.requests;
        let text = format!("worker @{id}/{child} {keys}\nat 0 request {id} t start_child {child}");
        let replay: Replay = text.parse().expect("a child");
        replay.events.into_iter().next().expect("one event").1
    }

    fn request(&mut self, what: &str) -> Event {
        let (who, verb) = what.split_once(':').expect("a colon");
        self.requests += 1;
        let line = format!("at 0 request {} {} {verb}", self.requests, full_path(who));
        let replay: Replay = line.parse().expect("a request");
        replay.events.into_iter().next().expect("one event").1
    }

    fn advance_to(&mut self, end: Time) {
        while let Some(at) = self.engine.next_deadline().filter(|&at| at <= end) {
            self.now = self.now.max(at);
            self.feed_engine(Event::Tick);
        }
        self.now = end;
    }

    pub fn feed_engine(&mut self, input: impl Into<Input>) {
        self.events.push(input.into());
        self.drain_events();
    }

    fn drain_events(&mut self) {
        while !self.events.is_empty() {
            let event = self.events.remove(0);
            let mut effects = Vec::new();
            self.engine.step(self.now, event, &mut effects);
            self.record_effects(effects);
        }
    }

    fn record_effects(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            let line = match output {
                Output::Effect(effect) => self.carry_out(effect),
                Output::Blame(blame) => Some(format!(
                    "{} blames {}",
                    self.name(blame.path),
                    self.name(blame.dependency)
                )),
                Output::Added { .. } | Output::Removed { .. } => None,
                other => panic!("cannot play {other:?}"),
            };
            self.output.extend(line);
        }
    }

    fn carry_out(&mut self, effect: Effect) -> Option<String> {
        Some(match effect {
            Effect::Start { generation, path, key, .. } => {
                self.running.insert(self.engine.path(path), generation);
                if key == Key(0) {
                    self.events.push(Event::Started { generation }.into());
                }
                format!("start {}", self.name(path))
            }
            Effect::Open { generation, path } => {
                self.supervisors.push(path);
                self.events.push(Event::Started { generation }.into());
                format!("open {}", self.name(path))
            }
            Effect::Close { path, .. } => format!("close {}", self.name(path)),
            Effect::Ask { generation, within } => {
                let within =
                    within.map_or("infinity".into(), |within| within.as_millis().to_string());
                format!("ask {} {within}", self.name_of(generation))
            }
            Effect::Kill { generation } => format!("kill {}", self.name_of(generation)),
            Effect::Reply { reply, .. } => match reply {
                Reply::Ok => "reply ok".into(),
                Reply::Ignored => "reply ignored".into(),
                Reply::Error(kind) => format!("reply {kind:?}"),
                other => format!("reply {other:?}"),
            },
            Effect::TreeEnded { how, .. } => match how {
                TreeEnd::Essential(exit) => format!("ended by essential {exit:?}"),
                how => format!("ended {how:?}"),
            },
            Effect::Fact(fact) => {
                let name = self.name(fact.path);
                match fact.what {
                    What::Restart { reason: RestartReason::Counted { count, .. }, .. } => {
                        format!("restart {name} {count}")
                    }
                    What::Restart { .. } => format!("restart {name} 0"),
                    What::Backoff { until, .. } => format!("backoff {name} {}", until.0),
                    What::LimitExceeded { .. } => format!("limit {name}"),
                    What::Parked { until: None } => format!("parked {name}"),
                    What::Parked { until: Some(until) } => format!("parked {name} {}", until.0),
                    What::Adopted => format!("adopted {name}"),
                    What::Stuck => format!("stuck {name}"),
                    What::Ready if self.supervisors.contains(&fact.path) => format!("ready {name}"),
                    _ => return None,
                }
            }
        })
    }

    fn name(&self, path: PathId) -> String {
        let path = self.engine.path(path);
        path.strip_prefix("t/").unwrap_or(&path).to_owned()
    }

    fn name_of(&self, generation: Gen) -> String {
        let found = self.running.iter().find(|(_, g)| **g == generation);
        found
            .map_or("nobody".into(), |(path, _)| path.strip_prefix("t/").unwrap_or(path).to_owned())
    }
}

fn full_path(who: &str) -> String {
    if who == "t" { who.into() } else { format!("t/{who}") }
}
