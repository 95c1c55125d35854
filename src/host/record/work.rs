//! Finds the work that a command would interrupt, and collects the work that it has interrupted.
//! *Work* is the busy period of a service, the run of a scheduled job, or a stop whose time has run
//! out.

use std::collections::BTreeSet;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use woodward_model::plan::ChildPath;
use woodward_model::util::sync::Locked;

use super::events::fact::FactLine;
use super::events::kinds::EventKind;
use super::events::typed::EventData;
use super::state::ChildState;
use super::view::State;

/// The work that is under way in the children that a command would stop, and in their dependents.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkAtRisk {
    /// The paths that the command would wait for.
    pub awaited: Vec<String>,
    /// The paths whose work it would interrupt.
    pub cut: Vec<String>,
}

impl WorkAtRisk {
    /// Examines the rows at and below `stops`. `waits` is whether the command waits for busy
    /// services.
    pub fn find(rows: &[ChildState], stops: &BTreeSet<&str>, waits: bool) -> WorkAtRisk {
        let is_stopped = |row: &&ChildState| {
            ChildPath::new(&row.path).with_ancestors().any(|it| stops.contains(it))
        };
        let mut work = WorkAtRisk::default();

        for row in rows.iter().filter(is_stopped) {
            if row.is_busy && waits {
                work.awaited.push(row.path.clone());
            } else if row.is_busy || row.schedule().is_some() && row.state == State::Up {
                work.cut.push(row.path.clone());
            }
        }
        work
    }

    /// Adds the services that the daemon would wait for. The rows do not show which of them rely on
    /// a child that is stopped.
    pub fn add_awaited(&mut self, paths: Vec<String>) {
        let known: BTreeSet<&String> = self.awaited.iter().collect();
        let missing: Vec<String> = paths.into_iter().filter(|path| !known.contains(path)).collect();
        self.awaited.extend(missing);
    }

    pub fn is_empty(&self) -> bool {
        self.awaited.is_empty() && self.cut.is_empty()
    }

    pub fn cut_if_any(&self) -> Option<Vec<String>> {
        (!self.cut.is_empty()).then(|| self.cut.clone())
    }

    /// Returns the lines of a preview.
    pub fn describe(&self) -> Vec<String> {
        let lists = [
            ("would wait for the work of", &self.awaited),
            ("would cut short the work of", &self.cut),
        ];
        let lists = lists.into_iter().filter(|(_, paths)| !paths.is_empty());

        lists.map(|(what, paths)| format!("{what}: {}", paths.join(", "))).collect()
    }
}

/// The paths whose work has been interrupted, according to the events of one command.
#[derive(Default)]
pub struct CutWork(Mutex<BTreeSet<String>>);

impl CutWork {
    pub fn note(&self, event: &FactLine) {
        if is_about_cut_work(event) {
            self.0.locked().insert(event.path.clone());
        }
    }

    pub fn paths(&self) -> Vec<String> {
        self.0.locked().iter().cloned().collect()
    }
}

/// Returns whether an event says that work was interrupted.
pub fn is_about_cut_work(event: &FactLine) -> bool {
    match event.event_kind() {
        EventKind::WorkCut | EventKind::BusyExpired => true,
        EventKind::Killed => event.marks().cut_off,
        EventKind::JobFailed => matches!(event.event(), EventData::JobFailed { cut: true, .. }),
        _ => false,
    }
}
