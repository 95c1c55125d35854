//! `GET /v1/actions`: decides which commands apply to each child, and which command undoes each of
//! them.
//!
//! The web console and `top` offer what this module returns, and have no rules of their own.

use std::collections::{HashMap, HashSet};

use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::{ChildState, Wanted};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::CollectMap;

use super::api::{Command, Offer, requests};
use super::server::{Call, resolve_one_or_all};

/// The properties of a service that its row does not show.
#[derive(Clone, Copy)]
struct ServiceTraits {
    can_reload: bool,
    is_job: bool,
}

pub(super) async fn list(
    Call { server, .. }: Call,
    request: requests::Actions,
) -> Result<Vec<Offer>, Failure> {
    let top = resolve_one_or_all(&server.daemon, &request.path)?;
    let heads = server.daemon.heads();
    let plans: Vec<_> =
        heads.iter().filter_map(|head| server.daemon.plan_of(head.name())).collect();
    let mut planned = HashMap::new();
    for worker in plans.iter().flat_map(|plan| &plan.workers) {
        let own = ServiceTraits {
            can_reload: worker.reload.is_some(),
            is_job: worker.schedule.is_some(),
        };
        planned.insert(worker.path.as_str(), own);
    }
    let children = server.daemon.states_around("");
    let rows: Vec<&ChildState> = children.iter().collect();
    Ok(offers(&rows, &planned, &top))
}

/// Asks the daemon at `socket` for the offers at and below the full path `top`, which may be empty.
/// For a daemon without this endpoint, the same rules are applied to its status.
#[cfg(any(feature = "web", feature = "top"))]
pub async fn fetch(socket: &std::path::Path, top: &str) -> Result<Vec<Offer>, Failure> {
    use super::client::{call, is_unsupported};

    match call(socket, requests::Actions::of(top)).await {
        Err(problem) if is_unsupported(&problem) => {
            let report = call(socket, requests::Status::default()).await?;
            let found = offers(&report.rows.iter().collect::<Vec<_>>(), &HashMap::new(), top);
            if found.is_empty() && !top.is_empty() { Err(problem) } else { Ok(found) }
        }
        answer => answer,
    }
}

fn is_running(row: &ChildState) -> bool {
    matches!(row.state, State::Up | State::Starting)
}

/// Returns the paths of the supervisors above the rows that `is_wanted` accepts.
fn supervisors_above(
    rows: &[&ChildState],
    is_wanted: &dyn Fn(&ChildState) -> bool,
) -> HashSet<String> {
    let wanted = rows.iter().filter(|row| is_wanted(row));
    let paths: HashSet<&str> =
        wanted.flat_map(|row| ChildPath::new(&row.path).ancestors()).collect();
    paths.into_iter().map(str::to_owned).collect()
}

/// Returns the offers at and below `top`. `rows` must have whole trees.
fn offers(rows: &[&ChildState], planned: &HashMap<&str, ServiceTraits>, top: &str) -> Vec<Offer> {
    let by_path: HashMap<&str, &ChildState> =
        rows.iter().map(|row| (row.path.as_str(), *row)).collect();
    let plan_of = |row: &ChildState| {
        // An instance has the plan of its template.
        let known = planned.get(ChildPath::new(&row.path).planned());
        let assumed =
            ServiceTraits { can_reload: row.pid.is_some(), is_job: row.schedule().is_some() };
        known.copied().unwrap_or(assumed)
    };

    let can_reload = |row: &ChildState| {
        row.kind != Kind::Supervisor && row.state == State::Up && plan_of(row).can_reload
    };
    let has_running_dependencies = |row: &ChildState| {
        let sibling = |id: &String| by_path.get(format!("{}/{id}", parent(&row.path)?).as_str());
        row.after.iter().filter_map(sibling).all(|needed| needed.is_as_planned() && !needed.manual)
    };

    // A start would run a job or a one-shot again, and a stopped instance is removed from its pool.
    let comes_back = |row: &ChildState| {
        row.state == State::Up
            && row.kind != Kind::Oneshot
            && !plan_of(row).is_job
            && !row.path.contains('#')
            && has_running_dependencies(row)
    };

    let above_down = supervisors_above(rows, &|row| {
        matches!(row.state, State::Stopped | State::Parked) && !row.manual
    });
    let above_reloadable = supervisors_above(rows, &can_reload);
    let above_altered = supervisors_above(rows, &|row| {
        let is_unaffected = row.manual || plan_of(row).is_job && row.state == State::Done;
        row.held.is_some() || !(is_unaffected || comes_back(row))
    });

    let offer = |row: &ChildState| {
        let path = &row.path;
        let is_job = plan_of(row).is_job;
        let is_supervisor = row.kind == Kind::Supervisor;
        let mut supervisors = ChildPath::new(path).ancestors().filter_map(|path| by_path.get(path));
        let is_supervised = supervisors.clone().all(|above| is_running(above));

        // A held supervisor starts no children.
        let is_frozen =
            is_supervisor && (row.held.is_some() || supervisors.any(|above| above.held.is_some()));
        let is_idle_job = is_job && row.state == State::Done;
        let is_down = matches!(row.state, State::Stopped | State::Parked | State::Done);
        let is_stopped =
            row.state == State::Stopped && !(row.has_given_up() && parent(path).is_some());
        let must_keep_running = is_frozen && is_running(row);
        let can_restart = !is_stopped && !is_idle_job && !must_keep_running;

        // A stop tells woodward that a service which has failed is no longer wanted.
        let is_left_down =
            row.state == State::Stopped && row.wanted != Wanted::Down && !row.has_exited_normally();
        let has_failed =
            row.state == State::Parked || is_supervised && is_left_down && parent(path).is_some();

        let rules = [
            (Command::Start, is_supervised && (!is_running(row) || above_down.contains(path))),
            (Command::Restart, is_supervised && can_restart),
            (Command::Stop, !is_down || is_idle_job || has_failed || row.next.is_some()),
            (Command::Reload, can_reload(row) || above_reloadable.contains(path)),
            (Command::Signal, !is_supervisor && row.pid.is_some()),
            (Command::Hold, row.held.is_none()),
            (Command::Release, row.held.is_some()),
        ];

        // A daemon exits with its last tree, so a stopped root cannot be started from here.
        let undoes_stop = comes_back(row)
            && parent(path).is_some()
            && !is_frozen
            && !above_altered.contains(path);
        let inverses = [
            (Command::Stop, Command::Start, undoes_stop),
            (Command::Hold, Command::Release, row.held.is_none()),
        ];
        let exact = inverses.into_iter().filter(|(_, _, is_exact)| *is_exact);

        Offer {
            path: path.clone(),
            actions: rules
                .iter()
                .filter(|(_, applies)| *applies)
                .map(|(command, _)| *command)
                .collect(),
            undo: exact.map(|(action, inverse, _)| (action.to_string(), inverse)).collect_map(),
            job: is_job,
        }
    };

    rows.iter().copied().filter(|row| is_within(&row.path, top)).map(offer).collect()
}
