//! Joins the lists of problems of all daemons, for the page and the metrics.
//!
//! No list is kept for a tree without a daemon, so the daemon's rules are applied to its last
//! status.

use serde::Serialize;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::analysis::problems::{OpenProblem, ProblemList, Silence};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::StableSort;
use woodward_server::control::client::Endpoint;

use super::is_unsupported;

/// The open problems of several trees, worst first, and their silences.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct AllProblems {
    pub problems: Vec<InTree<OpenProblem>>,
    pub silences: Vec<InTree<Silence>>,
}

/// An entry with its tree. An entry without a path has the first tree of its daemon.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct InTree<T> {
    pub tree: String,
    #[serde(flatten)]
    pub entry: T,
}

impl AllProblems {
    /// Reads a daemon's response to `/v1/problems`. `report` is its status, which serves if the
    /// daemon keeps no list.
    pub(super) fn of_daemon(
        endpoint: &Endpoint,
        response: Result<ProblemList, Failure>,
        report: &Report,
    ) -> Result<AllProblems, Failure> {
        let first_tree = endpoint.daemon.trees.first().map_or("", String::as_str);
        match response {
            Ok(list) => Ok(AllProblems::of_list(list, first_tree)),
            Err(problem) if is_unsupported(&problem) => Ok(AllProblems::of_status(report)),
            Err(problem) => Err(problem),
        }
    }

    /// Returns the problems that follow from a status alone.
    pub(super) fn of_status(report: &Report) -> AllProblems {
        AllProblems::of_list(
            ProblemList { problems: report.problems(clock::wall()), silences: Vec::new() },
            "",
        )
    }

    fn of_list(list: ProblemList, first_tree: &str) -> AllProblems {
        let tree = |path: &str| {
            let id = ChildPath::new(path).tree();
            if id.is_empty() { first_tree.to_owned() } else { id.to_owned() }
        };
        AllProblems {
            problems: list
                .problems
                .into_iter()
                .map(|entry| InTree { tree: tree(&entry.path), entry })
                .collect(),
            silences: list
                .silences
                .into_iter()
                .map(|entry| InTree { tree: tree(&entry.path), entry })
                .collect(),
        }
    }
}

impl FromIterator<AllProblems> for AllProblems {
    fn from_iter<I: IntoIterator<Item = AllProblems>>(lists: I) -> AllProblems {
        let mut all = AllProblems::default();
        for list in lists {
            all.problems.extend(list.problems);
            all.silences.extend(list.silences);
        }

        all.problems.stable_sort_by_key(|problem| problem.entry.rank());
        all
    }
}
