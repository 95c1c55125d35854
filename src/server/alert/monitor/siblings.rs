//! Finds the problem for the services that woodward has stopped because another service failed. One
//! failure is one problem, which names them and stays open until they are back.

use std::collections::{BTreeMap, HashMap, HashSet};

use woodward_host::record::analysis::condition::{Certainty, RowFault};

use super::finding::{Finding, Survey};
use super::tracker::Tracker;

impl Tracker {
    /// Adds the stopped siblings of a survey to the other `faults`, which are by key. Returns the
    /// open problems that have no fault of their own any more, each with the siblings that keep
    /// it open.
    pub(super) fn assign_siblings<'a>(
        &self,
        survey: &'a Survey,
        faults: &mut BTreeMap<String, Finding>,
    ) -> HashMap<String, &'a RowFault> {
        let mut awaited = HashMap::new();
        if survey.faults.iter().all(|fault| fault.stopped_for.is_none()) {
            return awaited;
        }

        let named: HashSet<String> =
            faults.values().flat_map(|fault| fault.affected.clone()).collect();
        let current = keys_by_failed_service(faults.iter());
        let open = self.problems.iter().filter(|(_, problem)| problem.is_open());
        let open = keys_by_failed_service(open.map(|(key, problem)| (key, &problem.fault)));

        for siblings in &survey.faults {
            let Some(failed) = &siblings.stopped_for else { continue };
            let is_lasting = siblings.certainty == Certainty::Lasting;

            if let Some(finding) = current.get(failed).and_then(|key| faults.get_mut(key)) {
                add_names(&mut finding.fault, siblings);
            } else if let Some(key) = open.get(failed)
                && (*key != siblings.path || !is_lasting)
            {
                awaited.insert(key.clone(), &siblings.fault);
            } else if is_lasting && !named.contains(&siblings.path) {
                faults.entry(siblings.key()).or_insert_with(|| siblings.clone());
            }
        }
        awaited
    }
}

/// Returns the key of the first fault of a row that each service has caused.
fn keys_by_failed_service<'a>(
    faults: impl Iterator<Item = (&'a String, &'a Finding)>,
) -> HashMap<String, String> {
    let mut keys = HashMap::new();

    for (key, fault) in faults.filter(|(key, fault)| **key == fault.path) {
        if fault.certainty != Certainty::Tentative {
            let failed = fault.stopped_for.as_ref().unwrap_or(&fault.culprit);
            keys.entry(failed.clone()).or_insert_with(|| key.clone());
        }
    }
    keys
}

/// Names the siblings in a fault, unless they are all on their way up.
fn add_names(fault: &mut RowFault, siblings: &RowFault) {
    if siblings.certainty == Certainty::Tentative {
        return;
    }

    let known: HashSet<&String> = fault.affected.iter().collect();
    let paths = std::iter::once(&siblings.path).chain(&siblings.affected);
    let missing: Vec<String> = paths.filter(|path| !known.contains(path)).cloned().collect();
    fault.affected.extend(missing);
}
