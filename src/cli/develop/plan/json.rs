//! The output of `woodward plan --json`.

use std::time::Duration;

use serde_json::{Value, json};
use woodward_engine::spec::{Kind, Restart, Strategy, Supervisor};

use crate::plan::external::External;
use crate::plan::{Plan, outline};
use crate::record::format::rfc3339;
use crate::tree::Reading;
use crate::ui::plan::{longest_stop, next_runs, ready_when};
use crate::util::secrets::{hide_key, hide_value};

/// Returns the tree with one entry for each child. A supervisor precedes its children.
pub fn tree(plan: &Plan) -> Value {
    let mut children = Vec::new();
    add_children(plan, &plan.tree.root, &plan.tree.id, &mut children);
    let left_out = plan.left_out.iter().map(|left| json!({"path": left.path, "reason": left.reason}));
    json!({
        "tree": plan.tree.id.to_string(),
        "supervisor": supervisor_json(&plan.tree.root),
        "children": children,
        "left_out": left_out.collect::<Vec<_>>(),
        "longest_stop_ms": longest_stop(plan).map(milliseconds),
    })
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn supervisor_json(supervisor: &Supervisor) -> Value {
    json!({
        "strategy": supervisor.strategy.name(),
        "intensity": supervisor.intensity,
        "period_ms": milliseconds(Duration::from_secs(supervisor.period.into())),
        "exhausted": format!("{:?}", supervisor.exhausted).to_lowercase(),
    })
}

fn add_children(plan: &Plan, supervisor: &Supervisor, path: &str, out: &mut Vec<Value>) {
    let children = outline::children(supervisor);
    let waves = outline::waves(supervisor);
    let groups = outline::groups(supervisor);
    let path_of = |at: usize| format!("{path}/{}", children[at].id);
    let is_temporary = |at: usize| children[at].restart == Restart::Temporary || children[at].is_job();

    for (at, child) in children.iter().enumerate() {
        // The crash of a temporary child affects no sibling. A temporary sibling is stopped and not started
        // again.
        let group = groups[at].iter().copied().filter(|_| !is_temporary(at));
        let (stops, restarts): (Vec<usize>, Vec<usize>) = group.partition(|other| is_temporary(*other));
        let mut entry = json!({
            "path": path_of(at),
            "wave": (supervisor.strategy != Strategy::SimpleOneForOne).then(|| waves[at]),
            "crash_restarts": restarts.into_iter().map(path_of).collect::<Vec<_>>(),
            "crash_stops": stops.into_iter().map(path_of).collect::<Vec<_>>(),
        });

        match &child.kind {
            Kind::Worker(worker) => {
                let planned = plan.workers.get(worker.key.0 as usize);
                entry["kind"] = json!(match planned {
                    Some(planned) if planned.task => "task",
                    _ if worker.oneshot => "oneshot",
                    _ => "service",
                });
                if let Some(external) = planned.and_then(External::of) {
                    entry["external"] = json!(true);
                    external.provider.into_iter().for_each(|path| entry["provider"] = json!(path));
                    external.device.into_iter().for_each(|path| entry["device"] = json!(path));
                }

                entry["ready_when"] = json!(ready_when(planned, child, &plan.secrets));
                entry["console"] = json!(planned.is_some_and(|planned| planned.console.is_some()));
                if let Some(schedule) = planned.and_then(|planned| planned.schedule.as_ref()) {
                    let runs =
                        next_runs(schedule).map(|due| rfc3339(due.unsigned_abs().saturating_mul(1000)));
                    entry["schedule"] = json!(schedule.to_string());
                    entry["next_runs"] = json!(runs.collect::<Vec<_>>());
                }

                out.push(entry);
            }
            Kind::Supervisor(inner) => {
                entry["kind"] = json!("supervisor");
                entry["supervisor"] = supervisor_json(inner);
                out.push(entry);
                add_children(plan, inner, &path_of(at), out);
            }
        }
    }
}

/// Returns every key of one child. A key that has its default value has no file and no line.
pub fn keys(reading: &Reading, path: &str) -> Value {
    let keys = reading.said.iter().filter(|written| written.path == path).map(|written| {
        json!({
            "key": written.key,
            "value": hide_key(&written.key, &written.value),
            "file": written.place.as_ref().map(|place| &place.file),
            "line": written.place.as_ref().map(|place| place.line),
        })
    });
    json!({"path": path, "keys": keys.collect::<Vec<_>>()})
}

/// Returns every variable with its value and origin.
pub fn variables(reading: &Reading) -> Value {
    let variables = reading.variables.iter().map(|known| {
        json!({"name": known.name, "value": hide_value(&known.name, &known.value), "origin": known.origin})
    });
    json!({"variables": variables.collect::<Vec<_>>()})
}
