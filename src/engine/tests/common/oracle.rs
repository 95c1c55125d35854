//! Runs an OTP scenario against the engine and records its trace.
//!
//! All supervision decisions come from the engine. The simulated world provides what is not the
//! supervisor's job in OTP either: the outcomes of start attempts, the running processes, and how a
//! worker reacts to a stop request.

use serde_json::{Value, json};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;
use woodward_engine::effect::{ChildInfo, ChildState, ErrorKind};
use woodward_engine::spec::{
    AutoShutdown, Child, Children, Kind, Order, Restart, Shutdown, Strategy, Supervisor, Tree,
    Worker,
};
use woodward_engine::{
    Effect, Engine, Event, Exit, FailedStart, Gen, Key, PathId, Reason, Reply, ReqId, Time, Verb,
    What,
};

/// Runs a scenario and returns its trace. With a seed, outcomes are delivered late and in random
/// order.
pub fn run(scenario: &Value, seed: Option<u64>) -> Value {
    let mut world = World::new(seed);
    let root = &scenario["root"];
    world.specs.insert("root".into(), root.clone());
    let tree = Tree { id: "root".into(), root: world.supervisor(root), shutdown: None, seed: 0 };

    let added = world.send_request("root", Verb::AddTree(Box::new(tree)));
    world.run_until_idle();
    let result = match world.replies.get(&added) {
        Some(Reply::Error(ErrorKind::StartFailed)) => json!({"error": world.init_error()}),
        other => reply_json(other),
    };
    let init = world.take_step(result);

    let no_steps = Vec::new();
    let steps: Vec<Value> = scenario["steps"]
        .as_array()
        .unwrap_or(&no_steps)
        .iter()
        .map(|step| {
            let result = world.run_step(step);
            world.take_step(result)
        })
        .collect();

    let finals = world.snapshot();
    let stopped = world.send_request("root", Verb::StopTree);
    world.run_until_idle();
    let result = reply_json(world.replies.get(&stopped));
    let stop = world.take_step(result);

    let mut leaked: Vec<&String> = world.live.keys().collect();
    leaked.sort();
    let mut trace =
        json!({"id": scenario["id"], "init": init, "steps": steps, "final": finals, "stop": stop});
    if !leaked.is_empty() {
        trace["leaked"] = json!(leaked);
    }
    trace
}

struct World {
    engine: Engine,
    now: Time,
    /// The worker definitions, indexed by the engine's keys.
    workers: Vec<Value>,
    /// The specification of each path, as the current incarnation of its supervisor has it.
    specs: HashMap<String, Value>,
    /// The specifications of `start_child` requests that have not been answered yet.
    requested_specs: HashMap<String, Value>,
    attempts: HashMap<String, u64>,
    attempt_numbers: HashMap<Gen, u64>,
    /// The running workers and supervisors, by path.
    live: HashMap<String, Gen>,
    running_workers: HashMap<Gen, (String, usize)>,
    ever_started: HashSet<String>,
    /// The generations of all workers that were ever started.
    worker_generations: HashSet<Gen>,
    hanging: HashSet<Gen>,
    /// Outcomes that have not been delivered yet.
    events: VecDeque<Event>,
    random: Option<u64>,
    replies: HashMap<ReqId, Reply>,
    requests: u64,
    trace: Vec<Value>,
    reports: Vec<Value>,
    effects: Vec<Effect>,
}

impl World {
    fn new(seed: Option<u64>) -> World {
        World {
            engine: Engine::new(),
            now: Time(1_000_000),
            workers: Vec::new(),
            specs: HashMap::new(),
            requested_specs: HashMap::new(),
            attempts: HashMap::new(),
            attempt_numbers: HashMap::new(),
            live: HashMap::new(),
            running_workers: HashMap::new(),
            ever_started: HashSet::new(),
            worker_generations: HashSet::new(),
            hanging: HashSet::new(),
            events: VecDeque::new(),
            random: seed.map(|s| s.wrapping_mul(2).wrapping_add(1)),
            replies: HashMap::new(),
            requests: 0,
            trace: Vec::new(),
            reports: Vec::new(),
            effects: Vec::new(),
        }
    }

    // ------------------------------------------------------------------ specifications

    fn supervisor(&mut self, s: &Value) -> Supervisor {
        let children = match s.get("template") {
            Some(template) => Children::Template(Box::new(self.child(template))),
            None => Children::List(
                s["children"].as_array().into_iter().flatten().map(|c| self.child(c)).collect(),
            ),
        };
        Supervisor {
            strategy: match s["strategy"].as_str() {
                Some("one_for_all") => Strategy::OneForAll,
                Some("rest_for_one") => Strategy::RestForOne,
                Some("simple_one_for_one") => Strategy::SimpleOneForOne,
                _ => Strategy::OneForOne,
            },
            intensity: s["intensity"].as_u64().unwrap_or(1) as u32,
            period: s["period"].as_u64().unwrap_or(5) as u32,
            auto_shutdown: match s["auto_shutdown"].as_str() {
                Some("any_significant") => AutoShutdown::AnySignificant,
                Some("all_significant") => AutoShutdown::AllSignificant,
                _ => AutoShutdown::Never,
            },
            order: if s["order"] == "dependencies" { Order::Dependencies } else { Order::Listed },
            children,
            ..Supervisor::default()
        }
    }

    fn child(&mut self, c: &Value) -> Child {
        let is_supervisor = c["type"] == "supervisor";

        Child {
            id: c["id"].as_str().unwrap_or_default().into(),
            restart: match c["restart"].as_str() {
                Some("transient") => Restart::Transient,
                Some("temporary") => Restart::Temporary,
                _ => Restart::Permanent,
            },
            significant: c["significant"].as_bool().unwrap_or(false),
            shutdown: match &c["shutdown"] {
                Value::Number(ms) => {
                    Shutdown::Time(Duration::from_millis(ms.as_u64().unwrap_or(0)))
                }
                Value::String(s) if s == "brutal_kill" => Shutdown::BrutalKill,
                Value::String(_) => Shutdown::Infinity,
                _ if is_supervisor => Shutdown::Infinity,
                _ => Shutdown::Time(Duration::from_millis(5000)),
            },
            after: c["after"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|a| Some(a.as_str()?.into()))
                .collect(),
            backoff: None,
            kind: if is_supervisor {
                Kind::Supervisor(self.supervisor(c))
            } else {
                Kind::Worker(Worker { key: self.key(c.clone()), ..Worker::default() })
            },
        }
    }

    fn key(&mut self, worker: Value) -> Key {
        self.workers.push(worker);
        Key(self.workers.len() as u32 - 1)
    }

    // ------------------------------------------------------------------ steps

    fn run_step(&mut self, step: &Value) -> Value {
        let text = |key: &str| step[key].as_str().unwrap_or_default();

        match text("a") {
            "exit" => {
                let done = self.exit(text("p"), text("r"));
                self.run_until_idle();
                done
            }
            "stop_sup" => {
                let id = self.send_request(text("p"), Verb::StopSelf(reason(text("r"))));
                self.run_until_idle();
                self.result(id)
            }
            "kill_sup" => {
                match self
                    .live
                    .get(text("p"))
                    .copied()
                    .filter(|g| !self.running_workers.contains_key(g))
                {
                    Some(generation) => {
                        self.feed_engine(Event::Ended {
                            generation,
                            exit: Exit::Reason(Reason::Killed),
                        });
                        self.run_until_idle();
                        json!("ok")
                    }
                    None => json!({"error": "noproc"}),
                }
            }
            "sleep" => {
                self.sleep(step["ms"].as_u64().unwrap_or(0));
                json!("ok")
            }
            "batch" => self.batch(text("sup"), step["ops"].as_array().map_or(&[], Vec::as_slice)),
            _ => {
                let request = self.request(text("sup"), step);
                self.run_until_idle();
                self.otp_reply(request)
            }
        }
    }

    /// Makes a worker exit by itself, or kills it from outside.
    fn exit(&mut self, path: &str, why: &str) -> Value {
        match self.live.get(path).copied().filter(|g| self.running_workers.contains_key(g)) {
            Some(generation) => {
                self.end_worker(generation, reason(why));
                self.deliver();
                json!("ok")
            }
            None => json!({"error": "noproc"}),
        }
    }

    fn batch(&mut self, sup: &str, ops: &[Value]) -> Value {
        let suspended = self.send_request(sup, Verb::Suspend);
        if self.replies.get(&suspended) != Some(&Reply::Ok) {
            return json!({"error": "noproc"});
        }
        let pending: Vec<Result<Value, Request>> = ops
            .iter()
            .map(|op| match op["a"].as_str() {
                Some("exit") => Ok(self.exit(
                    op["p"].as_str().unwrap_or_default(),
                    op["r"].as_str().unwrap_or_default(),
                )),
                _ => Err(self.request(sup, op)),
            })
            .collect();
        self.send_request(sup, Verb::Resume);
        self.run_until_idle();
        let results =
            pending.into_iter().map(|p| p.unwrap_or_else(|request| self.otp_reply(request)));
        Value::Array(results.collect())
    }

    fn request(&mut self, sup: &str, step: &Value) -> Request {
        let child: Box<str> = step["id"].as_str().unwrap_or_default().into();
        let once_ran = self.ever_started.contains(&format!("{sup}/{child}")) && child.contains('#');
        let pool = self.specs.get(sup).is_some_and(|s| s["strategy"] == "simple_one_for_one");

        let mut asked_for = None;
        let verb = match step["a"].as_str().unwrap_or_default() {
            "start_child" if pool => Verb::StartInstance {
                key: step.get("child").map(|overrides| {
                    let mut worker = self.specs[sup]["template"].clone();
                    for (key, value) in overrides.as_object().into_iter().flatten() {
                        worker[key] = value.clone();
                    }
                    self.key(worker)
                }),
            },
            "start_child" => {
                let path = format!("{sup}/{}", step["child"]["id"].as_str().unwrap_or_default());
                self.requested_specs.insert(path.clone(), step["child"].clone());
                asked_for = Some(path);
                Verb::StartChild(Box::new(self.child(&step["child"])))
            }
            "terminate_child" => Verb::TerminateChild(child),
            "restart_child" => Verb::RestartChild(child),
            "delete_child" => Verb::DeleteChild(child),
            "get_childspec" => Verb::GetChildspec(child),
            "count_children" => Verb::CountChildren,
            _ => Verb::WhichChildren,
        };

        let is_spec = matches!(verb, Verb::GetChildspec(_));
        Request { id: self.send_request(sup, verb), sup: sup.into(), once_ran, is_spec, asked_for }
    }

    /// Returns the reply as OTP would give it. OTP identifies an instance by its PID, which remains
    /// a valid argument after the instance has exited.
    fn otp_reply(&mut self, request: Request) -> Value {
        if let Some(path) = request.asked_for {
            self.requested_specs.remove(&path);
        }
        match self.replies.get(&request.id) {
            Some(Reply::Error(ErrorKind::NotFound)) if request.once_ran && request.is_spec => {
                let template =
                    self.specs[&request.sup]["template"]["id"].as_str().unwrap_or_default().into();
                let id = self.send_request(&request.sup, Verb::GetChildspec(template));
                self.result(id)
            }
            Some(Reply::Error(ErrorKind::NotFound)) if request.once_ran => json!("ok"),
            _ => self.result(request.id),
        }
    }

    fn result(&self, id: ReqId) -> Value {
        reply_json(self.replies.get(&id))
    }

    fn take_step(&mut self, result: Value) -> Value {
        let mut step = json!({"result": result});
        if !self.trace.is_empty() {
            step["events"] = Value::Array(std::mem::take(&mut self.trace));
        }
        if !self.reports.is_empty() {
            step["reports"] = Value::Array(std::mem::take(&mut self.reports));
        }
        step
    }

    fn init_error(&self) -> &'static str {
        let row = self.engine.find("root").and_then(|id| self.engine.row(id));
        match row.and_then(|row| row.reason) {
            Some(Reason::FailedStart) => "failed_start",
            Some(Reason::BadSpec) => "bad_spec",
            _ => "init_failed",
        }
    }

    fn snapshot(&mut self) -> Value {
        let mut running: Vec<String> = self
            .live
            .iter()
            .filter(|(_, g)| !self.running_workers.contains_key(g))
            .map(|(p, _)| p.clone())
            .collect();
        running.sort();
        let lists = running.into_iter().map(|path| {
            let id = self.send_request(&path, Verb::WhichChildren);
            json!([path, self.result(id)])
        });
        Value::Array(lists.collect())
    }

    // ------------------------------------------------------------------ the simulated world

    fn send_request(&mut self, path: &str, verb: Verb) -> ReqId {
        self.requests += 1;
        let id = ReqId(self.requests);
        self.feed_engine(Event::Request { id, path: path.into(), verb });
        id
    }

    fn feed_engine(&mut self, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.engine.handle(self.now, event, &mut effects);
        for effect in effects.drain(..) {
            self.carry_out(effect);
        }
        self.effects = effects;
    }

    /// Delivers outcomes until none is left.
    fn deliver(&mut self) {
        while let Some(event) = self.next_event() {
            self.feed_engine(event);
        }
    }

    fn next_event(&mut self) -> Option<Event> {
        let Some(random) = &mut self.random else { return self.events.pop_front() };
        *random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let i = (*random >> 33) as usize % self.events.len().max(1);
        self.events.swap_remove_back(i)
    }

    /// Runs until nothing more happens by itself. Time advances only while a worker ignores a stop
    /// request.
    fn run_until_idle(&mut self) {
        self.deliver();
        while !self.hanging.is_empty() {
            let Some(at) = self.engine.next_deadline() else { break };
            self.now = at;
            self.feed_engine(Event::Tick);
            self.deliver();
        }
    }

    fn sleep(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while let Some(at) = self.engine.next_deadline().filter(|&at| at <= end) {
            self.now = at;
            self.feed_engine(Event::Tick);
            self.run_until_idle();
        }
        self.now = self.now.max(end);
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Start { generation, path, key, .. } => {
                let path = self.engine.path(path);
                let outcomes = self.workers[key.0 as usize]["start"].clone();
                let outcome = self.attempt(&path, generation, &outcomes);
                self.worker_generations.insert(generation);
                if outcome == "ok" {
                    self.running_workers.insert(generation, (path, key.0 as usize));
                }
                self.queue_outcome(generation, &outcome);
            }
            Effect::Open { generation, path } => {
                let path = self.engine.path(path);
                if let Some(spec) = self.requested_specs.get(&path) {
                    self.specs.insert(path.clone(), spec.clone());
                }
                let spec = self.specs.get(&path).cloned().unwrap_or_default();
                let outcome = self.attempt(&path, generation, &spec["start"]);
                if outcome == "ok" {
                    for child in spec["children"].as_array().into_iter().flatten() {
                        let id = child["id"].as_str().unwrap_or_default();
                        self.specs.insert(format!("{path}/{id}"), child.clone());
                    }
                }
                self.queue_outcome(generation, &outcome);
            }
            Effect::Close { .. } | Effect::TreeEnded { .. } => {}
            Effect::Ask { generation, .. } => {
                let Some((_, worker)) = self.running_workers.get(&generation) else { return };
                let worker = &self.workers[*worker];
                match worker["on_stop"].as_str() {
                    Some("hang") if worker["trap"] == true => drop(self.hanging.insert(generation)),
                    Some(how) if worker["trap"] == true => {
                        let how = reason(how);
                        self.end_worker(generation, how);
                    }
                    _ => self.end_worker(generation, Reason::Shutdown),
                }
            }
            Effect::Kill { generation } => self.end_worker(generation, Reason::Killed),
            Effect::Reply { id, reply } => {
                assert!(self.replies.insert(id, reply).is_none(), "request {id:?} answered twice");
            }
            Effect::Fact(fact) => self.record(fact.path, fact.generation, fact.what),
        }
    }

    /// Counts a start attempt and returns the outcome that the scenario specifies for it.
    fn attempt(&mut self, path: &str, generation: Gen, outcomes: &Value) -> String {
        let n = self.attempts.entry(path.into()).or_default();
        *n += 1;
        self.attempt_numbers.insert(generation, *n);
        outcomes[*n as usize - 1].as_str().unwrap_or("ok").into()
    }

    fn queue_outcome(&mut self, generation: Gen, outcome: &str) {
        self.events.push_back(match outcome {
            "ok" => Event::Started { generation },
            "ignore" => Event::Declined { generation },
            _ => Event::Failed { generation, why: FailedStart::Error },
        });
    }

    fn end_worker(&mut self, generation: Gen, reason: Reason) {
        self.hanging.remove(&generation);
        if let Some((path, _)) = self.running_workers.remove(&generation) {
            if self.live.get(&path) == Some(&generation) {
                self.live.remove(&path);
            }
            self.events.push_back(Event::Ended { generation, exit: Exit::Reason(reason) });
        }
    }

    /// Converts a [`What`] into a trace line or an OTP report.
    fn record(&mut self, id: PathId, generation: Gen, what: What) {
        let path = self.engine.path(id);
        let n = self.attempt_numbers.get(&generation).copied().unwrap_or(0);
        let is_worker = self.worker_generations.contains(&generation);
        let (above, name) = path.rsplit_once('/').unwrap_or(("", &path));
        let name = name.split('#').next().unwrap_or_default();

        match what {
            What::Started if is_worker => {
                self.live.insert(path.clone(), generation);
                self.ever_started.insert(path.clone());
                self.trace.push(json!(["start", path, n]));
            }
            What::Started => {
                self.live.insert(path.clone(), generation);
                self.trace.push(json!(["sup_start", path, n]));
            }
            What::Ready if !is_worker => self.trace.push(json!(["sup_up", path, n])),
            What::Declined => self.trace.push(json!(["start_ignore", path, n])),
            What::StartFailed { why: FailedStart::Error } => {
                self.trace.push(json!(["start_error", path, n]))
            }
            What::Ended { reason, .. } if is_worker => {
                self.trace.push(json!(["stop", path, n, reason.to_string()]));
            }
            What::Ended { reason, .. } => {
                if self.live.get(&path) == Some(&generation) {
                    self.live.remove(&path);
                }
                self.trace.push(json!(["sup_down", path, n, reason.to_string()]));
            }
            What::ReportChildTerminated { reason } => {
                self.reports.push(json!(["child_terminated", above, name, reason.to_string()]));
            }
            What::ReportStartError => self.reports.push(json!(["start_error", above, name])),
            What::LimitExceeded { .. } => self.reports.push(json!(["max_intensity", above, name])),
            What::ReportShutdownError { reason, count: None } => {
                self.reports.push(json!(["shutdown_error", above, name, reason.to_string()]));
            }
            What::ReportShutdownError { reason, count: Some(count) } => {
                let template = &self.specs[&path]["template"]["id"];
                self.reports.push(json!([
                    "shutdown_error",
                    path,
                    template,
                    reason.to_string(),
                    count
                ]));
            }
            _ => {}
        }
    }
}

/// A request that was sent to the engine, with the context needed to interpret its reply.
struct Request {
    id: ReqId,
    sup: String,
    once_ran: bool,
    is_spec: bool,
    asked_for: Option<String>,
}

fn reason(text: &str) -> Reason {
    match text {
        "normal" => Reason::Normal,
        "shutdown" => Reason::Shutdown,
        "shutdown_term" => Reason::ShutdownTerm,
        "kill" => Reason::Killed,
        _ => Reason::Crash,
    }
}

fn reply_json(reply: Option<&Reply>) -> Value {
    match reply {
        None => json!({"error": "unanswered"}),
        Some(Reply::Ok) => json!("ok"),
        Some(Reply::Ignored) => json!("ignored"),
        Some(Reply::Error(kind)) => json!({"error": match kind {
            ErrorKind::NotFound => "not_found",
            ErrorKind::AlreadyStarted => "already_started",
            ErrorKind::AlreadyPresent => "already_present",
            ErrorKind::Running => "running",
            ErrorKind::Restarting => "restarting",
            ErrorKind::StartFailed => "start_failed",
            ErrorKind::BadSpec => "bad_spec",
            ErrorKind::SimpleOneForOne => "simple_one_for_one",
            ErrorKind::Noproc => "noproc",
            ErrorKind::Temporary | ErrorKind::Overtaken | ErrorKind::TreeExists | ErrorKind::Held => "beyond_otp",
        }}),
        Some(Reply::Spec { restart, significant, shutdown, supervisor }) => json!({
            "restart": match restart {
                Restart::Permanent => "permanent",
                Restart::Transient => "transient",
                Restart::Temporary => "temporary",
            },
            "significant": significant,
            "shutdown": match shutdown {
                Shutdown::BrutalKill => json!("brutal_kill"),
                Shutdown::Infinity => json!("infinity"),
                Shutdown::Time(time) => json!(time.as_millis() as u64),
            },
            "type": kind(*supervisor),
        }),
        Some(Reply::Children(children)) => Value::Array(children.iter().map(child_json).collect()),
        Some(Reply::Counts(counts)) => json!(counts),
    }
}

fn child_json(child: &ChildInfo) -> Value {
    let state = match child.state {
        ChildState::Running => "running",
        ChildState::Undefined => "undefined",
        ChildState::Restarting => "restarting",
    };
    json!([child.id.as_deref().unwrap_or("?"), state, kind(child.supervisor)])
}

fn kind(supervisor: bool) -> &'static str {
    if supervisor { "supervisor" } else { "worker" }
}
