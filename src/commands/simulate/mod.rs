//! The simulator, which runs the engine on a tree file with a virtual clock, without starting any
//! process.

mod fault;
mod world;

use std::collections::HashSet;
use std::fmt::Write;
use std::time::Duration;

use serde_json::json;
use woodward_engine::Time;
use woodward_engine::effect::TreeEnd;
use woodward_engine::view::State;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_model::plan::Plan;
use woodward_model::util::report::Failure;
use woodward_server::control::api::Step;
use woodward_server::control::resolve;

use crate::ui::style::{WIDTH, blanks, paragraph, width, wrap};
use fault::FaultKind;
pub(crate) use fault::SimulatedFault;
use world::World;

/// Replaces the fault's path with the full path of the service that it names.
pub(crate) fn resolve_fault_path(
    plan: &Plan,
    fault: SimulatedFault,
) -> Result<SimulatedFault, Failure> {
    let paths = || plan.workers.iter().map(|worker| worker.path.as_str());
    match resolve::candidates(&fault.path, paths())[..] {
        [path] => Ok(SimulatedFault { path: path.to_owned(), ..fault }),
        [] => {
            let failure = Failure::usage(format!(
                "cannot simulate {}: the tree has no such service",
                fault.path
            ));
            match resolve::nearest(&fault.path, paths()) {
                Some(near) => Err(failure.hint(format!("did you mean {near}?"))),
                None => Err(failure),
            }
        }
        ref found => Err(Failure::usage(format!(
            "cannot simulate {}: the name matches several services: {}",
            fault.path,
            found.join(", ")
        ))
        .hint("use a longer path")),
    }
}

/// Runs the simulation and returns its output.
pub(crate) fn run_simulation(plan: &Plan, faults: Vec<SimulatedFault>, json: bool) -> String {
    let mut transcript = Transcript::new(plan, json);
    let mut world = World::new(plan);
    let stops =
        faults.is_empty() || faults.iter().any(|fault| fault.reason == FaultKind::HangsInStop);
    let mut has_settled = true;

    let (before, later): (Vec<SimulatedFault>, Vec<SimulatedFault>) = faults
        .into_iter()
        .partition(|fault| fault.reason.affects_start() && fault.at == Some(Duration::ZERO));
    for fault in before {
        world.inject(&fault);
    }
    world.start();
    if later.first().is_some_and(|fault| fault.at.is_none()) {
        has_settled &= world.run_until_settled(None);
        world.facts.clear();
        transcript.write_up_count(&world);
    }

    for fault in later {
        let at = match fault.at {
            Some(at) => Time(0) + at,
            None => {
                has_settled &= world.run_until_settled(None);
                world.now + PAUSE
            }
        };
        world.run_until_settled(Some(at));
        transcript.write_events(&mut world);
        if world.ended.is_some() || !has_settled {
            break;
        }

        world.now = world.now.max(at);
        if !world.inject(&fault) {
            transcript.write_line(world.now, &fault.path, "is not running; the fault is skipped");
        }
        transcript.write_events(&mut world);
    }

    has_settled &= world.run_until_settled(None);
    transcript.write_events(&mut world);
    if stops && has_settled && world.ended.is_none() {
        transcript.write_up_count(&world);
        world.now = world.now + PAUSE;
        world.stop();
        has_settled &= world.run_until_settled(None);
        transcript.write_events(&mut world);
    }

    transcript.write_outcome(&world, has_settled, stops);
    transcript.text
}

/// The virtual time between the tree settling and the next fault or stop.
const PAUSE: Duration = Duration::from_secs(10);

struct Transcript<'p> {
    plan: &'p Plan,
    json: bool,
    text: String,
    lines: usize,
    /// The IDs that several children have.
    shared_ids: HashSet<&'p str>,
    name_width: usize,
}

/// The maximum number of lines printed, which matters for a tree that never settles.
const MAX_LINES: usize = 400;

impl<'p> Transcript<'p> {
    fn new(plan: &'p Plan, json: bool) -> Transcript<'p> {
        let supervisors = plan.supervisors.iter().map(|supervisor| supervisor.path.as_str());
        let paths = plan.workers.iter().map(|worker| worker.path.as_str()).chain(supervisors);
        let mut ids = HashSet::new();
        let shared_ids = paths.clone().map(format::leaf).filter(|id| !ids.insert(*id)).collect();
        let longest = paths.map(|path| width(short_name(path, &shared_ids))).max().unwrap_or(0);
        let name_width = longest.clamp(8, 28);
        Transcript { plan, json, text: String::new(), lines: 0, shared_ids, name_width }
    }

    fn write_events(&mut self, world: &mut World<'_>) {
        for fact in std::mem::take(&mut world.facts).iter().filter(|fact| is_shown(fact)) {
            if self.json {
                let _ = writeln!(self.text, "{}", json!(Step::Fact(fact.clone())));
            } else {
                self.write_line(Time(fact.at), &fact.path, &fact.text);
            }
        }
    }

    /// Writes one line with the time, the child's name and the text.
    fn write_line(&mut self, at: Time, path: &str, what: &str) {
        if self.json {
            let _ = writeln!(
                self.text,
                "{}",
                json!({"what": "note", "at": at.0, "path": path, "text": what})
            );
            return;
        }
        self.lines += 1;
        if self.lines == MAX_LINES {
            self.text += "            (further events omitted)\n";
        }
        if self.lines >= MAX_LINES {
            return;
        }
        let name = short_name(path, &self.shared_ids);
        let front = format!(
            "{:>10}  {name}{}  ",
            format_virtual_time(at),
            blanks(self.name_width.saturating_sub(width(name)))
        );
        let room = WIDTH.saturating_sub(width(&front)).max(20);
        self.text += &paragraph(&front, width(&front), what, room);
    }

    /// Writes how many services are up.
    fn write_up_count(&mut self, world: &World<'_>) {
        let (up, others) = world.service_states();
        self.write_line(
            world.now,
            &self.plan.tree.id,
            &format!("{up} of {} up", up + others.len()),
        );
    }

    fn write_outcome(&mut self, world: &World<'_>, has_settled: bool, stopped: bool) {
        let (up, others) = world.service_states();
        let all = up + others.len();
        if self.json {
            let ended = world.ended.as_ref().map(|ended| match ended {
                TreeEnd::Stopped => "stopped",
                TreeEnd::Shutdown => "shutdown",
                TreeEnd::GaveUp => "gave_up",
                TreeEnd::Failover => "failover",
                TreeEnd::Reboot => "reboot",
                TreeEnd::Essential(_) => "essential",
            });
            let state = |state: &State| format!("{state:?}").to_lowercase();
            let not_up: Vec<_> =
                others.iter().map(|(path, is)| json!({"path": path, "state": state(is)})).collect();
            let outcome = json!({
                "what": "outcome",
                "ended": ended,
                "settled": has_settled,
                "up": up,
                "not_up": not_up,
            });
            let _ = writeln!(self.text, "{outcome}");
            return;
        }

        let text = match world.ended {
            Some(TreeEnd::Stopped) if stopped => return,
            Some(TreeEnd::Stopped) => "the tree has stopped".to_owned(),
            Some(TreeEnd::Shutdown) => "the tree has shut itself down".to_owned(),
            Some(TreeEnd::GaveUp) => "the tree gave up; nothing is left running".to_owned(),
            Some(TreeEnd::Failover) => "the tree gave up; it would fail over to another node".to_owned(),
            Some(TreeEnd::Reboot) => "the tree gave up; woodward run would exit with 1, and generated systemd units would reboot the host".to_owned(),
            Some(TreeEnd::Essential(_)) => "the essential service exited; nothing is left running".to_owned(),
            None if !has_settled => {
                format!("{up} of {all} up; the tree keeps restarting and never settles")
            }
            None => format!("{up} of {all} up"),
        };

        let mut text = format!("now  {text}");
        if world.ended.is_none() {
            for (path, state) in &others {
                let _ = write!(text, "; {path} {}", describe_state(*state));
            }
        }
        for (n, line) in wrap(&text, WIDTH - 5).iter().enumerate() {
            let line =
                if n == 0 { line.replacen("now ", "now  ", 1) } else { format!("     {line}") };
            let _ = writeln!(self.text, "{line}");
        }
    }
}

/// Returns the child's ID if it is unique, and otherwise its path below the root.
fn short_name<'a>(path: &'a str, shared_ids: &HashSet<&str>) -> &'a str {
    let id = format::leaf(path);
    if shared_ids.contains(id) { path.split_once('/').map_or(path, |(_, below)| below) } else { id }
}

/// Returns whether an event is shown. `starting` events and OTP reports only repeat other events.
fn is_shown(fact: &FactLine) -> bool {
    !fact.has_kind(EventKind::Starting) && !fact.is_report()
}

fn describe_state(state: State) -> &'static str {
    match state {
        State::Waiting => "is waiting",
        State::Starting => "is starting",
        State::Up => "is up",
        State::Backoff => "is backing off",
        State::Stopping => "is stopping",
        State::Stopped => "is stopped",
        State::Done => "is done",
        State::Parked => "is parked",
    }
}

/// Formats a virtual time, such as `1:02:03.456`.
fn format_virtual_time(at: Time) -> String {
    let (seconds, ms) = (at.0 / 1000, at.0 % 1000);
    match seconds {
        0..60 => format!("{seconds}.{ms:03}"),
        60..3600 => format!("{}:{:02}.{ms:03}", seconds / 60, seconds % 60),
        _ => format!("{}:{:02}:{:02}.{ms:03}", seconds / 3600, seconds / 60 % 60, seconds % 60),
    }
}
