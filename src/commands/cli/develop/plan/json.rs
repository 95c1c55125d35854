//! The output of `woodward plan --json`.

use std::time::Duration;

use serde_json::{Value, json};
use woodward_engine::forecast::crash_effects;
use woodward_engine::spec::{Child, Kind, Strategy, Supervisor};
use woodward_host::record::format::rfc3339;
use woodward_model::plan::{Plan, outline};
use woodward_model::tree::{Reading, WrittenKey};
use woodward_model::util::input::limits::RESTART_ENTRIES;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::secrets::{hide_key, hide_value};

use crate::ui::plan::{longest_stop, next_runs, ready_when};

/// Prints the tree with one entry for each child. A supervisor precedes its children.
///
/// Each entry lists its whole restart group, so the output can be far larger than the plan. It is
/// therefore printed entry by entry.
pub(crate) fn print_tree(plan: &Plan) -> Result<(), Failure> {
    if let Err(exceeded) = RESTART_ENTRIES.check(count_restart_entries(&plan.tree.root)) {
        let message = format!("cannot print the plan of {} as JSON: {exceeded}", plan.tree.id);
        let hint = "leave out --json for a plan that abbreviates large restart groups";
        return Err(Failure::new(Code::Config, message).hint(hint));
    }

    report::print("{\"children\":[");
    print_children(plan, &plan.tree.root, &plan.tree.id, &mut "");

    let left_out =
        plan.left_out.iter().map(|left| json!({"path": left.path, "reason": left.reason}));
    let rest = json!({
        "tree": plan.tree.id.to_string(),
        "supervisor": supervisor_json(&plan.tree.root),
        "left_out": left_out.collect::<Vec<_>>(),
        "longest_stop_ms": longest_stop(plan).map(milliseconds),
    });
    report::print(&format!("],{}\n", continue_with(&rest)));
    Ok(())
}

/// Returns an object without its opening brace, to follow fields that are printed already.
fn continue_with(object: &Value) -> String {
    object.to_string().split_off(1)
}

/// Returns at least how many paths the entries of all children below a supervisor list.
fn count_restart_entries(supervisor: &Supervisor) -> usize {
    let count = |(child, size): (&Child, usize)| {
        let own = if outline::is_temporary(child) { 0 } else { size };
        match &child.kind {
            Kind::Supervisor(inner) => own.saturating_add(count_restart_entries(inner)),
            Kind::Worker(_) => own,
        }
    };
    supervisor
        .list()
        .iter()
        .zip(outline::group_sizes(supervisor))
        .map(count)
        .fold(0, usize::saturating_add)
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

/// Prints the entries of all children below a supervisor. `separator` precedes the next entry.
fn print_children(plan: &Plan, supervisor: &Supervisor, path: &str, separator: &mut &str) {
    let children = outline::children(supervisor);
    let waves = outline::waves(supervisor);
    let effect_of = crash_effects(supervisor);
    let paths: Vec<String> = children.iter().map(|child| format!("{path}/{}", child.id)).collect();
    let quoted: Vec<String> = paths
        .iter()
        .map(|path| report::for_stdout(&format!(",{}", json!(path))).into_owned())
        .collect();
    let list = |members: &[usize]| members.iter().map(|&at| &*quoted[at]).collect::<String>();

    for (at, child) in children.iter().enumerate().take_while(|_| !report::is_output_closed()) {
        let effect = effect_of(at);
        let mut entry = describe(plan, child);
        entry["path"] = json!(paths[at]);
        entry["wave"] =
            json!((supervisor.strategy != Strategy::SimpleOneForOne).then(|| waves[at]));
        report::print_unfiltered(&format!(
            "{}{{\"crash_restarts\":[{}],\"crash_stops\":[{}],{}",
            std::mem::replace(separator, ","),
            list(&effect.restarts).trim_start_matches(','),
            list(&effect.stops).trim_start_matches(','),
            report::for_stdout(&continue_with(&entry)),
        ));

        if let Kind::Supervisor(inner) = &child.kind {
            print_children(plan, inner, &paths[at], separator);
        }
    }
}

/// Returns the fields of a child that do not depend on its siblings.
fn describe(plan: &Plan, child: &Child) -> Value {
    let worker = match &child.kind {
        Kind::Worker(worker) => worker,
        Kind::Supervisor(inner) => {
            return json!({"kind": "supervisor", "supervisor": supervisor_json(inner)});
        }
    };

    let planned = plan.workers.get(worker.key.0 as usize);
    let kind = match planned {
        Some(planned) if planned.task => "task",
        _ if worker.oneshot => "oneshot",
        _ => "service",
    };
    let mut entry = json!({
        "kind": kind,
        "ready_when": ready_when(planned, child, &plan.secrets),
        "console": planned.is_some_and(|planned| planned.console.is_some()),
    });

    if let Some(external) = planned.and_then(|planned| planned.external.as_ref()) {
        entry["external"] = json!(true);
        if let Some(path) = &external.provider {
            entry["provider"] = json!(path);
        }
        if let Some(path) = &external.device {
            entry["device"] = json!(path);
        }
    }
    if let Some(schedule) = planned.and_then(|planned| planned.schedule.as_ref()) {
        let runs = next_runs(schedule).map(|due| rfc3339(due.unsigned_abs().saturating_mul(1000)));
        entry["schedule"] = json!(schedule.to_string());
        entry["next_runs"] = json!(runs.collect::<Vec<_>>());
    }
    entry
}

/// Returns every key of one child. A key that has its default value has no file and no line.
pub(crate) fn keys(path: &str, all: &[WrittenKey]) -> Value {
    let keys = all.iter().map(|written| {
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
pub(crate) fn variables(reading: &Reading) -> Value {
    let variables = reading.variables.iter().map(|known| {
        json!({"name": known.name, "value": hide_value(&known.name, &known.value), "origin": known.origin})
    });
    json!({"variables": variables.collect::<Vec<_>>()})
}
