//! Runs seeded sequences of adding, stopping and removing children through `Control`, and compares
//! each step with Erlang/OTP. `WOODWARD_SEQUENCES` sets the number of seeds.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use woodward::embed::{
    AnyChild, Builder, Context, Outcome, Probe, Restart, Running, Service, State, Strategy,
    Supervisor, Task, TreeEnd,
};

use crate::harness::{multi_thread_tests, random};
use crate::wait::timeout;

multi_thread_tests![dynamic_children_behave_as_in_erlang];

const STEPS: usize = 40;
/// The readiness timeout of a child that never becomes ready.
const BRIEFLY: Duration = Duration::from_millis(10);

async fn dynamic_children_behave_as_in_erlang() {
    let count =
        std::env::var("WOODWARD_SEQUENCES").map_or(12, |count| count.parse().expect("a number"));
    let sequences: Vec<Vec<String>> = (0..count).map(generate).collect();
    let expected = run_in_erlang(&sequences.concat());

    for (seed, (steps, expected)) in sequences.iter().zip(expected.chunks(STEPS)).enumerate() {
        let tree = Tree::start(&steps[0]).await;
        for (at, (step, expected)) in steps.iter().zip(expected).enumerate() {
            let result = if tree.take_step(step).await { "ok" } else { "error" };
            let actual = || format!("{result}{}", tree.children());

            // A call must have had its whole effect when it returns, but the reaction to an exit
            // comes later.
            let began = Instant::now();
            while step.starts_with("exit") && actual() != *expected && began.elapsed() < timeout() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert_eq!(actual(), *expected, "seed {seed}, after {:#?}", &steps[..=at]);
        }
        assert_eq!(tree.running.stop().await, Ok(TreeEnd::Stopped));
    }
}

fn generate(seed: usize) -> Vec<String> {
    let mut below = random(seed);
    let mut pick = |words: &[&'static str]| words[below(words.len())];

    // Unlike `terminate_child`, `stop_child` outlasts restarts, so no sequence has both stops and
    // restarts.
    let own: [&[&str]; 2] = [
        &["stop", "stop", "stop", "again", "again_unplugged", "again_unplugged"],
        &["exit", "exit", "exit", "restart_group"],
    ];
    let common = [
        "add",
        "add",
        "add",
        "add",
        "remove",
        "stop_and_remove",
        "again",
        "instance",
        "remove_instance",
    ];
    let verbs = [own[seed % 2], &common].concat();

    let mut steps =
        vec![format!("tree {}", ["one_for_one", "rest_for_one", "one_for_all"][seed % 3])];
    for tag in 1..STEPS {
        let id = pick(&["a", "b", "c"]);
        steps.push(match pick(&verbs) {
            "add" => {
                let restart = pick(&["permanent", "transient", "temporary"]);
                format!("add {id} {restart} {} {tag:02}", pick(&["ok", "ok", "ok", "fail", "late"]))
            }
            // A start can fail only if the child is down.
            "again_unplugged" if steps.last().is_some_and(|step| step.starts_with("stop ")) => {
                steps[tag - 1].replace("stop", "again_unplugged")
            }
            "exit" => format!("exit {id} {}", pick(&["normal", "crash"])),
            "instance" => format!("instance {} {tag:02}", pick(&["ok", "ok", "fail"])),
            verb @ ("restart_group" | "remove_instance") => verb.to_owned(),
            verb => format!("{verb} {id}"),
        });
    }
    steps
}

fn run_in_erlang(steps: &[String]) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, steps.join("\n")).expect("it can be written");

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/oracle/dynamic.escript");
    let output = std::process::Command::new("escript").arg(script).arg(file.path()).output();
    let output = output.expect("Erlang is installed; run `make needs`");

    let lines: Vec<String> =
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    assert!(output.status.success() && lines.len() == steps.len(), "{output:?}");
    lines
}

/// What the task functions have really done.
#[derive(Default)]
struct Runs {
    starts_by_tag: HashMap<String, u32>,
    /// Whether every start fails.
    is_unplugged: bool,
    /// For each path, the label and generation of the running function, and the way to make it
    /// exit.
    live: HashMap<String, (String, u64, oneshot::Sender<Outcome>)>,
}

type SharedRuns = Arc<Mutex<Runs>>;

async fn work(task: Context, runs: SharedRuns, start: String, tag: String) -> Outcome {
    let tag = task.argument("tag").unwrap_or(&tag);
    let (exit, exited) = oneshot::channel();
    let is_unplugged = runs.lock().expect("no panic").is_unplugged;
    match task.argument("start").unwrap_or(&start) {
        "fail" => return Err("failed".into()),
        _ if is_unplugged => return Err("unplugged".into()),
        "late" => {}
        _ => {
            let mut runs = runs.lock().expect("no panic");
            let starts =
                *runs.starts_by_tag.entry(tag.to_owned()).and_modify(|n| *n += 1).or_insert(1);
            runs.live.insert(
                task.path().to_owned(),
                (format!("{tag}/{starts}"), task.generation(), exit),
            );
            task.ready();
        }
    }

    tokio::select! {
        outcome = exited => return outcome?,
        () = task.stopped() => {}
    }
    runs.lock().expect("no panic").live.remove(task.path());
    Ok(())
}

fn worker(runs: &SharedRuns, id: &str, restart: &str, start: &str, tag: &str) -> AnyChild {
    let within = if start == "late" { BRIEFLY } else { timeout() };
    let restart = match restart {
        "permanent" => Restart::Permanent,
        "transient" => Restart::Transient,
        _ => Restart::Temporary,
    };

    // Half of the children that cannot start are processes.
    if start != "ok" && tag.ends_with(['1', '3', '5', '7', '9']) {
        let command = if start == "late" { vec!["sleep", "1000"] } else { vec!["false"] };
        return Service::new(id, command).ready(Probe::Notify, within).restart(restart).into();
    }

    let runs = runs.clone();
    let start = start.to_owned();
    let tag = tag.to_owned();
    let task = Task::new(id, move |task| work(task, runs.clone(), start.clone(), tag.clone()));
    task.notifies(within).restart(restart).into()
}

struct Tree {
    running: Running,
    runs: SharedRuns,
}

impl Tree {
    async fn start(first_step: &str) -> Tree {
        let strategy = match first_step {
            "tree one_for_one" => Strategy::OneForOne,
            "tree rest_for_one" => Strategy::RestForOne,
            _ => Strategy::OneForAll,
        };
        let period = Duration::from_secs(5);
        let runs = SharedRuns::default();

        let group = Supervisor::new("group")
            .strategy(strategy)
            .intensity(1000, period)
            .child(worker(&runs, "a", "permanent", "ok", "a"))
            .child(worker(&runs, "b", "transient", "ok", "b"));
        let pool = Supervisor::new("pool")
            .strategy(Strategy::SimpleOneForOne)
            .intensity(0, period)
            .child(worker(&runs, "job", "permanent", "ok", ""));

        let root = Supervisor::new("root").intensity(0, period).child(group).child(pool);
        Tree { running: Builder::new(root).start().await.expect("the tree starts"), runs }
    }

    /// Returns whether the step has succeeded.
    async fn take_step(&self, step: &str) -> bool {
        let Tree { running, runs } = self;
        let words: Vec<&str> = step.split(' ').collect();
        let path = &format!("root/group/{}", words.get(1).unwrap_or(&""));

        match words[..] {
            ["tree", _] => running.ready().await,
            ["add", id, restart, start, tag] => {
                running.start_child("group", worker(runs, id, restart, start, tag)).await.is_ok()
            }
            ["stop", _] => running.stop_child(path).await.is_ok(),
            ["again", _] => running.start_child_again(path).await.is_ok(),
            ["again_unplugged", _] => {
                runs.lock().expect("no panic").is_unplugged = true;
                let started = running.start_child_again(path).await;
                runs.lock().expect("no panic").is_unplugged = false;
                started.is_ok()
            }
            ["remove", _] => running.remove_child(path).await.is_ok(),
            // A temporary child is gone after the first call.
            ["stop_and_remove", _] => {
                let stopped = running.stop_child(path).await;
                let _ = running.remove_child(path).await;
                stopped.is_ok()
            }
            ["exit", _, reason] => {
                let outcome = if reason == "normal" { Ok(()) } else { Err("crashed".into()) };
                let live = runs.lock().expect("no panic").live.remove(path);
                live.is_some_and(|(.., exit)| exit.send(outcome).is_ok())
            }
            ["restart_group"] => running.restart("group").await.is_ok(),
            ["instance", start, tag] => {
                running.start_instance("pool", &[("start", start), ("tag", tag)]).await.is_ok()
            }
            ["remove_instance"] => {
                let view = running.status();
                let oldest = view.rows().find(|row| row.path.contains('#'));
                running
                    .remove_child(oldest.map_or("root/pool/job#0", |row| &row.path))
                    .await
                    .is_ok()
            }
            _ => panic!("unknown step {step}"),
        }
    }

    /// Describes the children as `dynamic.escript` does, provided that the status agrees with what
    /// runs.
    fn children(&self) -> String {
        let view = self.running.status();
        let runs = self.runs.lock().expect("no panic");

        let mut text = String::new();
        for row in view.rows() {
            let Some(id) = row.path.split(['/', '#']).nth(2) else { continue };
            text += &match (row.state, runs.live.get(&row.path)) {
                (State::Up, Some((label, generation, _))) if *generation == row.generation => {
                    format!(" {id}={label}")
                }
                (State::Stopped | State::Done | State::Parked, None) => format!(" {id}=down"),
                (state, _) => format!(" {id}={state:?}"),
            };
        }
        for path in runs.live.keys().filter(|path| view.row(path).is_none()) {
            text += &format!(" unsupervised {path}");
        }
        text
    }
}
