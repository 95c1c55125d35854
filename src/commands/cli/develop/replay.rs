//! `woodward replay`: steps through a recorded engine trace and shows what each input event does.
//! It can also step through the history of a real run.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_json::json;
use woodward_engine::trace::{self, Trace};
use woodward_engine::view::State;
use woodward_engine::{Effect, Engine, Event, Gen, Input, Output, PathId, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact::{Extras, FactContext, FactLine};
use woodward_host::record::format;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::sort::CollectMap;

use crate::ui::story::{self, HistoryReplay};
use crate::ui::style::Style;

/// Step through the history of a tree, or an engine trace
///
/// For a history, each step shows an event and the states that it changed. For
/// a trace, each step shows an input to the engine, its effects and the states
/// that it changed. A failing property test of the engine prints such a trace.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The id of a tree, its history directory, or a trace file
    #[arg(value_name = "ID|DIR|FILE")]
    file: PathBuf,
    /// Show only this child or subtree of a history
    #[arg(value_name = "PATH")]
    path: Option<String>,
    /// Wait for Enter before each step
    #[arg(long)]
    step: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Print one JSON object per step
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(replay(&args))
}

fn replay(args: &Args) -> Result<Code, Failure> {
    let style = Style::for_stdout();
    if let Some(mut facts) = story::read_history(&args.file, args.state.as_deref())? {
        facts
            .retain(|fact| format::is_within(&fact.path, args.path.as_deref().unwrap_or_default()));

        let mut story = HistoryReplay::new(clock::zone);
        for fact in &facts {
            if args.json {
                report::print(&format!("{}\n", json!(fact)));
            } else {
                report::print(&style.for_locale(&story.step(fact, facts.len())));
            }
            if args.step && !wait_for_enter() {
                break;
            }
        }

        if !args.json {
            report::print(&style.for_locale(&story.summary()));
        }
        return Ok(Code::Done);
    }

    let replay = read_trace(&args.file)?;
    let mut debugger = Debugger::default();
    let all = replay.inputs.len();
    for (at, input) in replay.inputs {
        let (text, json) = debugger.step(at, input, all);
        report::print(&if args.json { format!("{json}\n") } else { style.for_locale(&text) });
        if args.step && !wait_for_enter() {
            break;
        }
    }

    if !args.json {
        report::print(&style.for_locale(&debugger.summary()));
    }
    Ok(Code::Done)
}

/// Waits for Enter. Returns `false` at the end of standard input.
fn wait_for_enter() -> bool {
    std::io::stdin().lock().read_line(&mut String::new()).is_ok_and(|read| read > 0)
}

fn read_trace(file: &Path) -> Result<Trace, Failure> {
    let cannot = |why: String| {
        Failure::new(Code::Config, format!("cannot replay {}: {why}", file.display()))
    };
    let text =
        woodward_model::util::input::read_recording(file).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => cannot("no such file".to_owned()),
            _ => cannot(error.to_string()),
        })?;
    let at = |error: trace::ReplayError| cannot(format!("line {}: {}", error.line, error.problem));
    text.parse()
        .map_err(at)
        .map_err(|failure: Failure| failure.hint("for a tree file, use woodward simulate"))
}

/// Feeds the input events of a trace to an engine, and remembers the children's states to show what
/// each step changes.
#[derive(Default)]
struct Debugger {
    engine: Engine,
    steps: usize,
    states: BTreeMap<String, (State, Gen)>,
}

impl Debugger {
    /// Processes one input event. Returns the event, its effects and the state changes, as text and
    /// as JSON.
    fn step(&mut self, at: Time, input: Input, all: usize) -> (String, serde_json::Value) {
        self.steps += 1;
        let subject = generation(&input).map(|generation| match self.engine.path_of(generation) {
            Some(path) => format!("  ({})", self.engine.path(path)),
            None => "  (not current: dropped)".to_owned(),
        });
        let description = input.to_string();

        let mut effects = Vec::new();
        self.engine.step(at, input, &mut effects);

        let mut text = format!(
            "{}/{all}  at {} ms  {description}{}\n",
            self.steps,
            at.0,
            subject.unwrap_or_default()
        );
        let effects: Vec<String> =
            effects.iter().map(|output| self.describe_output(at, output)).collect();
        for effect in &effects {
            let _ = writeln!(text, "    {effect}");
        }

        let mut changes = Vec::new();
        let states = self.current_states();
        let paths: std::collections::BTreeSet<&String> =
            self.states.keys().chain(states.keys()).collect();
        for path in paths {
            let (before, after) = (self.states.get(path), states.get(path));
            if before != after {
                let _ = writeln!(
                    text,
                    "    {path}: {} -> {}",
                    describe_state(before),
                    describe_state(after)
                );
                changes.push(
                    json!({"path": path, "from": state_json(before), "to": state_json(after)}),
                );
            }
        }

        self.states = states;
        (
            text,
            json!({"step": self.steps, "at": at.0, "input": description, "effects": effects, "changes": changes}),
        )
    }

    fn summary(&self) -> String {
        let mut text = format!(
            "replay ended after {} events, {} of them dropped as stale\n",
            self.steps,
            self.engine.stale_events()
        );
        for (path, found) in &self.states {
            let _ = writeln!(text, "    {path}: {}", describe_state(Some(found)));
        }
        text
    }

    fn current_states(&self) -> BTreeMap<String, (State, Gen)> {
        let row = |row: woodward_engine::view::Row| {
            (self.engine.path(row.path), (row.state, row.generation))
        };
        self.engine.rows().into_iter().map(row).collect_map()
    }

    fn describe_output(&self, at: Time, output: &Output) -> String {
        match output {
            Output::Effect(effect) => self.describe_effect(at, effect),
            Output::Blame(blame) => {
                let path = self.engine.path(blame.path);
                let line = FactLine::of_blame(
                    at.0,
                    blame.incident,
                    &path,
                    &self.engine.path(blame.dependency),
                );
                format!("event {path}: {}", line.text)
            }
            Output::Added { path, .. } => format!("add {path}"),
            Output::Removed { path, .. } => format!("remove {path}"),
            other => format!("{other:?}"),
        }
    }

    fn describe_effect(&self, at: Time, effect: &Effect) -> String {
        let path = |id: PathId| self.engine.path(id);
        match effect {
            Effect::Start { generation, path: id, key, first } => {
                let first = if *first { ", for the first time" } else { "" };
                format!("start {} as {}, key {}{first}", path(*id), generation.0, key.0)
            }
            Effect::Open { generation, path: id } => {
                format!("open {} as {}", path(*id), generation.0)
            }
            Effect::Close { generation, path: id } => {
                format!("close {}, {}", path(*id), generation.0)
            }
            Effect::Ask { generation, within } => match within {
                Some(time) => {
                    format!("ask {} to stop within {}", generation.0, format::span(*time))
                }
                None => format!("ask {} to stop", generation.0),
            },
            Effect::Kill { generation } => format!("kill {}", generation.0),
            Effect::Reply { id, reply } => format!("reply to {}: {reply:?}", id.0),
            Effect::TreeEnded { path: id, how } => format!("tree {} ended: {how:?}", path(*id)),
            Effect::Fact(fact) => {
                let scene = FactContext { at: at.0, now: at, path: &path };
                let line = FactLine::of(fact, &scene, &Extras::default());
                format!("event {}: {}", line.path, line.text)
            }
        }
    }
}

fn state_json(found: Option<&(State, Gen)>) -> Option<serde_json::Value> {
    let (state, generation) = found?;
    Some(json!({"state": format!("{state:?}").to_lowercase(), "generation": generation.0}))
}

fn describe_state(found: Option<&(State, Gen)>) -> String {
    let Some((state, generation)) = found else { return "absent".to_owned() };
    let word = format!("{state:?}").to_lowercase();
    if generation.0 == 0 { word } else { format!("{word} as {}", generation.0) }
}

/// Returns the generation that an input event refers to.
fn generation(input: &Input) -> Option<Gen> {
    let Input::Event(event) = input else { return None };
    match event {
        Event::Started { generation }
        | Event::Ready { generation }
        | Event::Declined { generation }
        | Event::Failed { generation, .. }
        | Event::Ended { generation, .. }
        | Event::Sick { generation }
        | Event::Extended { generation, .. } => Some(*generation),
        Event::Request { .. } | Event::Tick => None,
    }
}
