//! The incidents that are applied to a tree on both sides.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use woodward_engine::spec::Restart;

use super::shape::{Shape, is_within};
use super::trace::Alive;
use crate::support::random::Random;

/// One action on a tree, after which both sides must settle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incident {
    /// The whole tree starts.
    Begin,
    /// These processes exit at the same time.
    End(ExitKind, Vec<String>),
    /// A manual stop of a worker, a subtree or the tree.
    Stop(String),
    /// A manual start of something that was stopped manually or has given up.
    Start(String),
}

/// How a process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitKind {
    Killed,
    /// Exit status 3.
    Failed,
    /// Exit status 0.
    Calm,
}

impl ExitKind {
    /// Returns the signal that makes the test service exit in this way.
    pub fn signal(self) -> &'static str {
        match self {
            ExitKind::Killed => "KILL",
            ExitKind::Failed => "USR2",
            ExitKind::Calm => "USR1",
        }
    }
}

/// The part of a tree's incident history that determines the next incident.
#[derive(Clone, Debug, Default)]
pub struct IncidentHistory {
    /// The paths that were stopped manually and not started again.
    stopped: BTreeSet<String>,
    /// The worker that exited last.
    last_victim: Option<String>,
    /// Whether the restart counts may differ between the sides. Only a restart of the whole tree
    /// resets them.
    needs_reset: bool,
    /// Whether the last manual start followed a manual stop of the same path.
    start_followed_stop: bool,
}

impl IncidentHistory {
    /// Returns whether a child or one of its ancestors was stopped manually and not started since.
    pub fn is_stopped(&self, path: &str) -> bool {
        self.stopped.iter().any(|top| is_within(path, top))
    }

    /// Returns whether an incident may have started a supervisor that was running. Its children
    /// then start side by side.
    pub fn starts_running_supervisor(&self, incident: &Incident) -> bool {
        matches!(incident, Incident::Start(_)) && !self.start_followed_stop
    }

    /// Records that the sides are in different states, so that the tree must be restarted.
    pub fn require_reset(&mut self) {
        self.needs_reset = true;
    }

    /// Chooses a random incident that is possible with the processes in `alive`.
    pub fn next(&mut self, shape: &Shape, alive: &Alive, random: &mut Random) -> Incident {
        let root = shape.id.clone();
        let living: Vec<String> =
            shape.workers().map(|w| w.path.clone()).filter(|p| alive.contains_key(p)).collect();
        if living.is_empty() || self.stopped.contains(&root) {
            return self.start(root);
        }
        // Start the earliest first: woodward makes a child wait for its dependencies, but systemd
        // does not.
        if let Some(top) = shape
            .nodes
            .iter()
            .map(|node| node.path.clone())
            .find(|path| self.stopped.contains(path))
            && (self.needs_reset || random.chance(50))
        {
            return self.start(top);
        }
        if self.needs_reset {
            return self.stop(root);
        }
        match random.below(100) {
            n if n < 12 => {
                let tops: Vec<String> = shape.nodes.iter().map(|node| node.path.clone()).collect();
                let worth = |top: &String| living.iter().any(|path| is_within(path, top));
                let tops: Vec<String> = tops.into_iter().filter(worth).collect();
                self.stop(random.pick(&tops))
            }
            n if n < 24 && self.last_victim.is_none() && living.len() > 1 => {
                self.kill_several(shape, &living, random)
            }
            n => {
                let again = self
                    .last_victim
                    .clone()
                    .filter(|last| living.contains(last) && random.chance(60));
                let victim = again.unwrap_or_else(|| random.pick(&living));
                self.last_victim = Some(victim.clone());
                let how = match n % 10 {
                    0..=4 => ExitKind::Killed,
                    5..=6 => ExitKind::Failed,
                    _ => ExitKind::Calm,
                };
                Incident::End(how, vec![victim])
            }
        }
    }

    /// Kills several workers at once, but so few that no supervisor gives up in any order of the
    /// exits.
    ///
    /// A significant temporary worker is spared. As in OTP, its exit shuts its supervisor down only
    /// if no restart group is stopping it yet, so the outcome would depend on which exit is
    /// noticed first.
    fn kill_several(&mut self, shape: &Shape, living: &[String], random: &mut Random) -> Incident {
        let mut victims: Vec<String> = Vec::new();
        for path in
            living.iter().filter(|path| !shape.node(path).has_own_limit && random.chance(60))
        {
            let parent = path.rsplit_once('/').expect("a worker is below a supervisor").0;
            let siblings = victims
                .iter()
                .filter(|victim| victim.rsplit_once('/').is_some_and(|(p, _)| p == parent));
            let is_spared =
                shape.node(path).is_significant && shape.node(path).restart == Restart::Temporary;
            if !is_spared && (siblings.count() as u32) < shape.node(parent).intensity {
                victims.push(path.clone());
            }
        }
        if victims.is_empty() {
            return self.stop(shape.id.clone());
        }
        self.needs_reset = true;
        Incident::End(ExitKind::Killed, victims)
    }

    fn stop(&mut self, path: String) -> Incident {
        self.stopped.insert(path.clone());
        Incident::Stop(path)
    }

    fn start(&mut self, path: String) -> Incident {
        self.start_followed_stop = self.stopped.remove(&path);
        if !path.contains('/') {
            (self.last_victim, self.needs_reset) = (None, false);
        }
        Incident::Start(path)
    }
}

impl Incident {
    /// Returns whether the incident is a single event, so that its effects have a defined order.
    pub fn is_single_event(&self) -> bool {
        !matches!(self, Incident::End(_, victims) if victims.len() > 1)
    }

    /// Returns the workers that the incident makes exit.
    pub fn victims(&self) -> &[String] {
        match self {
            Incident::End(_, victims) => victims,
            _ => &[],
        }
    }
}

impl Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Incident::Begin => f.write_str("begin"),
            Incident::End(how, victims) => write!(f, "{how:?} {}", victims.join(" ")),
            Incident::Stop(path) => write!(f, "stop {path}"),
            Incident::Start(path) => write!(f, "start {path}"),
        }
    }
}
