//! Drives the differential test: runs many trees at once on both sides, and applies their incidents
//! in lockstep.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::thread::sleep;
use std::time::Duration;

use woodward::internal::units::Deviates;

use super::bed::Bed;
use super::equal::{allows, differences};
use super::incident::{Incident, IncidentHistory};
use super::random_tree::RUN;
use super::shape::Shape;
use super::sides::{ManualCommand, Native, Side, Snapshot, Woodward};
use super::trace::{Reader, line};
use crate::support::random::Random;
use crate::support::wait;

/// The time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The number of consecutive identical idle polls after which a tree counts as settled.
const SETTLED_POLLS: u32 = 6;

/// A tree to compare.
pub struct Case {
    /// The tree's id.
    pub id: String,
    /// The tree file's text, with [`RUN`] as a placeholder.
    pub text: String,
    /// The number of incidents to apply.
    pub incidents: usize,
    pub random: Random,
}

/// The result of one case.
#[derive(Debug, Default)]
pub struct Verdict {
    pub id: String,
    /// The number of incidents after which both sides were the same.
    pub same: usize,
    /// The number of allowed differences, by the name of the deviation.
    pub deviations: BTreeMap<&'static str, usize>,
    /// The number of incidents in which a start failed on both sides.
    pub failed_starts: usize,
    /// The number of log files that both sides wrote.
    pub log_files: usize,
    /// A report of the differences that no deviation allows, or empty if there are none.
    pub wrong: String,
}

/// The two sides, the native units first.
type Sides = [Box<dyn Side>; 2];

struct TreeUnderTest {
    case: Case,
    /// The tree file's text for each side.
    texts: [String; 2],
    /// The names and texts of the units.
    units: Vec<(String, String)>,
    shape: Shape,
    deviates: Vec<Deviates>,
    story: IncidentHistory,
    native: Reader,
    woodward: Reader,
    /// A log of the incidents and their effects, for the failure report.
    transcript: String,
    verdict: Verdict,
    /// Whether a deviation has left the sides in different states. Stopping the whole tree resets
    /// this.
    diverged: bool,
    /// Whether the comparison has failed.
    failed: bool,
}

/// What woodward is compared with.
#[derive(Clone, Copy, Debug)]
pub enum Against {
    /// The units of the same tree. The function receives each unit's name and text, and may modify
    /// the text.
    Units(fn(&str, String) -> String),
    /// A second instance of woodward.
    Itself,
}

/// Runs the cases through their incidents, and returns a verdict for each.
pub fn run(bed: &mut Bed, cases: Vec<Case>, against: Against) -> Vec<Verdict> {
    // Some services run as other users.
    std::fs::set_permissions(bed.path(), PermissionsExt::from_mode(0o755))
        .expect("a mode can be set");
    let mut subjects: Vec<TreeUnderTest> =
        cases.into_iter().map(|case| TreeUnderTest::new(bed, case)).collect();
    let ids: Vec<String> = subjects.iter().map(|s| s.case.id.clone()).collect();
    let workers: Vec<String> =
        subjects.iter().flat_map(|s| s.shape.workers().map(|worker| worker.path.clone())).collect();
    let files = |side: usize| -> Vec<(String, String)> {
        subjects.iter().map(|s| (s.case.id.clone(), s.texts[side].clone())).collect()
    };
    let woodward = Woodward::up(bed, "w", &files(1));
    let native: Box<dyn Side> = match against {
        Against::Itself => Box::new(Woodward::up(bed, "n", &files(0))),
        Against::Units(change) => {
            let units = subjects.iter().flat_map(|s| s.units.iter().cloned());
            let units: Vec<(String, String)> =
                units.map(|(name, text)| (name.clone(), change(&name, text))).collect();
            Box::new(Native::up(bed, &units, &ids, &workers))
        }
    };
    let sides: Sides = [native, Box::new(woodward)];
    let steps = subjects.iter().map(|s| s.case.incidents).max().unwrap_or_default();
    let begin = subjects.iter().map(|_| Some(Incident::Begin)).collect();
    step(bed, &sides, &mut subjects, begin);
    for at in 0..steps {
        let next = |s: &mut TreeUnderTest| (!s.failed && at < s.case.incidents).then(|| s.next());
        let incidents = subjects.iter_mut().map(next).collect();
        step(bed, &sides, &mut subjects, incidents);
    }
    let last =
        subjects.iter().map(|s| (!s.failed).then(|| Incident::Stop(s.case.id.clone()))).collect();
    step(bed, &sides, &mut subjects, last);
    for side in sides.iter() {
        side.down(bed);
    }
    subjects.iter_mut().for_each(TreeUnderTest::compare_log_files);
    subjects.into_iter().map(|s| s.verdict).collect()
}

/// Applies one incident to each tree that has one, waits until both sides settle, and compares
/// them.
fn step(
    bed: &mut Bed,
    sides: &Sides,
    subjects: &mut [TreeUnderTest],
    incidents: Vec<Option<Incident>>,
) {
    let mut kill = String::new();
    for (subject, incident) in subjects.iter().zip(&incidents) {
        // The trees are already starting when the first incident is applied.
        if incident != &Some(Incident::Begin) {
            subject.native.reset_flaky();
            subject.woodward.reset_flaky();
        }
        if let Some(Incident::End(how, victims)) = incident {
            for path in victims {
                for alive in [subject.native.alive(), subject.woodward.alive()] {
                    let pid = alive.get(path).expect("a victim lives on both sides");
                    write!(kill, "kill -{} {pid};", how.signal())
                        .expect("a string takes everything");
                }
            }
        }
    }
    if !kill.is_empty() {
        // The first crash may already have made a supervisor stop the other victims.
        bed.sh_unchecked(&kill);
        for (subject, incident) in
            subjects.iter().zip(&incidents).filter_map(|(s, i)| Some((s, i.as_ref()?)))
        {
            super::wait("the victims to end", || subject.have_ended(incident.victims()));
        }
    }
    for wish in [ManualCommand::Stop, ManualCommand::Start] {
        let paths = |incident: &Option<Incident>| match (incident, wish) {
            (Some(Incident::Stop(path)), ManualCommand::Stop)
            | (Some(Incident::Start(path)), ManualCommand::Start) => Some(path.clone()),
            _ => None,
        };
        let paths: Vec<String> = incidents.iter().filter_map(paths).collect();
        for side in sides.iter() {
            side.send(bed, wish, &paths);
        }
    }
    let restless = wait_until_settled(bed, sides, subjects, &incidents);
    let looks = sides.each_ref().map(|side| side.snapshot(bed));
    for ((subject, incident), restless) in subjects.iter_mut().zip(incidents).zip(restless) {
        if let Some(incident) = incident {
            subject.compare(&incident, restless, &looks);
        }
    }
}

/// Waits until every tree with an incident has settled. Returns the current activity of each one
/// that has not.
fn wait_until_settled(
    bed: &mut Bed,
    sides: &Sides,
    subjects: &[TreeUnderTest],
    incidents: &[Option<Incident>],
) -> Vec<Option<String>> {
    let deadline = wait::Deadline::long();
    let mut before: Vec<(String, u32)> = subjects.iter().map(|_| (String::new(), 0)).collect();
    loop {
        let looks = sides.each_ref().map(|side| side.snapshot(bed));
        let mut restless: Vec<Option<String>> = Vec::new();
        for ((subject, before), incident) in subjects.iter().zip(&mut before).zip(incidents) {
            let now = subject.state(&looks);
            let seen = match &now {
                Ok(state) if *state == before.0 => before.1 + 1,
                _ => 0,
            };
            restless.push(match &now {
                _ if incident.is_none() => None,
                Err(why) => Some(why.clone()),
                Ok(state) => (seen < SETTLED_POLLS).then(|| state.clone()),
            });
            *before = (now.unwrap_or_default(), seen);
        }
        if restless.iter().all(Option::is_none) || deadline.has_passed() {
            return restless;
        }
        sleep(POLL_INTERVAL);
    }
}

impl TreeUnderTest {
    fn new(bed: &Bed, case: Case) -> TreeUnderTest {
        let dirs = ["n", "w"].map(|side| bed.path().join(side).join(&case.id));
        let readers = dirs.each_ref().map(|dir| {
            std::fs::remove_dir_all(dir).ok();
            Reader::new(dir)
        });
        let texts =
            ["n", "w"].map(|side| case.text.replace(RUN, &format!("/proof/{side}/{}", case.id)));
        let plan = super::plan(&case.id, &texts[0]);
        let rendering = super::render(&plan);
        let units =
            rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
        let [native, woodward] = readers;
        let verdict = Verdict { id: case.id.clone(), ..Verdict::default() };
        TreeUnderTest {
            case,
            texts,
            units,
            shape: Shape::of(&plan),
            deviates: rendering.deviations,
            story: IncidentHistory::default(),
            native,
            woodward,
            transcript: String::new(),
            verdict,
            diverged: false,
            failed: false,
        }
    }

    fn next(&mut self) -> Incident {
        self.story.next(&self.shape, self.woodward.alive(), &mut self.case.random)
    }

    fn have_ended(&self, victims: &[String]) -> bool {
        [&self.native, &self.woodward].into_iter().all(|reader| {
            let Some(same) = reader.unchanged() else { return true };
            victims.iter().all(|victim| !same.contains(victim))
        })
    }

    /// Returns a snapshot of the tree if both sides are idle and agree with the live processes.
    /// Otherwise returns what is still going on.
    fn state(&self, looks: &[Snapshot; 2]) -> Result<String, String> {
        let mut state = String::new();
        for (look, (reader, name)) in
            looks.iter().zip([(&self.native, "native"), (&self.woodward, "woodward")])
        {
            let living = reader.living();
            if look.busy.contains(&self.case.id) {
                return Err(format!("{name}: something is going on"));
            }
            for worker in self.shape.workers() {
                let (word, runs) = look.workers.get(&worker.path).cloned().unwrap_or_default();
                if runs != living.contains(&worker.path) {
                    return Err(format!("{name}: {} is {word}, lives: {}", worker.path, !runs));
                }
                write!(state, "{name} {} {word};", worker.path).expect("a string takes everything");
            }
            write!(state, "{name} {};", reader.length()).expect("a string takes everything");
        }
        Ok(state)
    }

    fn compare_log_files(&mut self) {
        let woodward = self.woodward.log_files();
        for (name, native) in self.native.log_files() {
            let Some(woodward) = woodward.get(&name) else { continue };
            self.verdict.log_files += 1;
            if native != *woodward {
                self.verdict.wrong +=
                    &format!("\nlog file {name:?}: native {native}, woodward {woodward}");
            }
        }
    }

    fn compare(&mut self, incident: &Incident, restless: Option<String>, looks: &[Snapshot; 2]) {
        let (native, woodward) = (self.native.take(), self.woodward.take());
        self.verdict.failed_starts +=
            usize::from(native.failed().is_some() && woodward.failed().is_some());
        writeln!(
            self.transcript,
            "{incident}\n  native   {}\n  woodward {}",
            line(&native.events),
            line(&woodward.events)
        )
        .expect("a string takes everything");
        let mut found = differences(&self.shape, incident, &native, &woodward);
        if self.story.starts_running_supervisor(incident) {
            // A difference of two workers is one of their order.
            found.retain(|difference| difference.paths.len() == 1);
        }
        // A start of the root unit begins a new run of the tree, but `woodward start` continues the
        // daemon's run.
        if matches!(incident, Incident::Start(path) if *path == self.case.id)
            && woodward.failed().is_some()
        {
            self.diverged = true;
            self.story.require_reset();
        }
        // Both sides park a service whose manual start fails. The units restart its group once
        // more, and they do not keep it parked when a supervisor restarts, so the next
        // incidents reset the tree.
        let parked = woodward.failed().filter(|_| matches!(incident, Incident::Start(_)));
        if parked.is_some_and(|path| !self.shape.restarts_with(path).is_empty()) {
            *self.verdict.deviations.entry("parking-restarts-the-group").or_default() += 1;
            self.diverged = true;
        }
        let ends_comparison = parked.is_some();
        // woodward retries a transient supervisor whose start has failed, and its unit stays down.
        if !found.is_empty()
            && woodward.failed().is_some_and(|path| self.shape.is_below_transient(path))
        {
            *self.verdict.deviations.entry("transient-stays-down").or_default() += 1;
            self.diverged = true;
            self.story.require_reset();
        }
        let at_root = matches!(incident, Incident::Stop(path) if *path == self.case.id);
        if self.diverged {
            // The sides have diverged, so only check that stopping the whole tree makes them the
            // same again.
            found.retain(|difference| at_root && difference.in_outcome);
        }
        let mut wrong: Vec<String> =
            restless.map(|why| format!("no rest: {why}")).into_iter().collect();
        for difference in &found {
            let allows = |d: &&Deviates| {
                allows(d, &self.shape, &self.story, incident, difference, &native, &woodward)
            };
            match self.deviates.iter().find(allows) {
                Some(deviates) => {
                    *self.verdict.deviations.entry(deviates.deviation.name()).or_default() += 1
                }
                None => wrong.push(difference.text.clone()),
            }
        }
        for job in self.shape.workers().filter(|worker| worker.is_job) {
            let [as_timer, in_tree] =
                looks.each_ref().map(|look| look.scheduled.contains(&job.path));
            if at_root && as_timer || in_tree && !as_timer && found.is_empty() && !self.diverged {
                wrong.push(format!(
                    "{} is scheduled: native {as_timer}, woodward {in_tree}",
                    job.path
                ));
            }
        }
        if !wrong.is_empty() {
            self.failed = true;
            self.verdict.wrong =
                format!("{}{}\n{}", self.describe(), self.transcript, wrong.join("\n"));
        } else if found.is_empty() && !ends_comparison {
            self.verdict.same += usize::from(!self.diverged);
            self.diverged &= !at_root;
        } else {
            self.diverged = true;
            self.story.require_reset();
        }
    }

    /// Returns the tree file and its deviations, for the failure report.
    fn describe(&self) -> String {
        let mut text = self.case.text.clone();
        for Deviates { deviation, path, text: means } in &self.deviates {
            writeln!(text, "# {deviation} at {path}: {means}").expect("a string takes everything");
        }
        text
    }
}
