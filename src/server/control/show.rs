//! Collects the details of one child, which `woodward status PATH` prints in addition to its row.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use http::StatusCode;
use woodward_engine::Verb;
use woodward_engine::spec::{self, Child, Children, Kind, Shutdown};
use woodward_host::record::analysis::condition::{Conditions, Status};
use woodward_host::record::events::fact::{self, FactLine};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::{is_within, span};
use woodward_host::record::state::Moment;
use woodward_host::record::{EXCERPT_WINDOW, masked_excerpt};
use woodward_model::plan::probe_options::ProbeOptions;
use woodward_model::plan::resources::LIMITS;
use woodward_model::plan::{Check, Health, Plan, WorkerPlan};
use woodward_model::util::report::Failure;
use woodward_model::util::secrets::{hide, hide_arguments};
use woodward_model::util::values::shell_quote;

use super::api::{Run, Shown, requests};
use super::server::{Call, Response, json, resolve_one, run_blocking};

/// The number of runs shown.
const MAX_RUNS: usize = 5;

/// The number of output lines shown.
const MAX_LINES: usize = 10;

pub(super) async fn show(
    Call { server, .. }: Call,
    request: requests::Show,
) -> Result<Response, Failure> {
    let path = resolve_one(&server.daemon, &request.path)?;
    server.daemon.read_out(std::slice::from_ref(&path)).await;
    let children = server.daemon.states_around(&path);

    let own = children.iter().find(|child| child.path == path);
    let running = own.and_then(|row| Some((row.generation, row.pid?)));
    let daemon = server.daemon.clone();
    let of = path.clone();
    // Reading the memory usage can block, because the kernel may walk the whole address space or
    // wait for a change to it.
    let memory = run_blocking(move || {
        running.and_then(|(generation, pid)| daemon.memory(&of, generation, pid))
    })
    .await;

    let plan = server.daemon.plan_excerpt(&path);
    let planned = plan.as_deref().and_then(|plan| ChildPlan::find(plan, &path));
    let record = &server.daemon;
    let lines = record.lines(std::slice::from_ref(&path), EXCERPT_WINDOW);
    let mut shown = Shown {
        path: path.clone(),
        rows: Vec::new(),
        description: planned
            .as_ref()
            .and_then(|planned| planned.description.map(|text| hide(planned.secrets, text))),
        command: planned.as_ref().map(ChildPlan::command).unwrap_or_default(),
        memory,
        settings: planned
            .as_ref()
            .map(|planned| planned.settings(&record.set_values(&path)))
            .unwrap_or_default(),
        runs: last_runs(&record.steady_facts(&path), &path),
        lines: masked_excerpt(&lines, MAX_LINES, plan.as_deref()),
        goes_along: Vec::new(),
        stays_up: Vec::new(),
        optional_after: None,
    };

    if let Some(planned) = &planned {
        planned.add_stop_hooks(&mut shown.settings);
    }

    if let Some(row) = own.filter(|row| row.is_outdated) {
        describe_outdated(&mut shown, server.daemon.outdated_command(row.generation));
    }
    let (runtime, tree) = (server.daemon.handle(), path.clone());
    let variables = if path.contains('/') {
        Vec::new()
    } else {
        run_blocking(move || runtime.running_variables(&tree)).await
    };
    shown.settings.extend(variables.into_iter().map(|text| ("variable".to_owned(), text)));

    let child = planned.as_ref().and_then(|planned| planned.child);
    let optional_after = child.map(|child| child.optional_after().to_vec()).unwrap_or_default();
    let has_console =
        planned.and_then(|planned| planned.worker).is_some_and(|worker| worker.console.is_some());
    if has_console {
        shown.settings.push(("console".to_owned(), server.daemon.describe_console(&path).await));
    }

    if request.brief {
        return Ok(json(StatusCode::OK, &shown));
    }

    shown.optional_after = Some(optional_after.into_iter().map(String::from).collect());
    shown.goes_along = server.daemon.returning_siblings(&path, false).await;
    shown.stays_up =
        server.daemon.impact(&path, Verb::Stop { with_dependents: false }).await.stays_up;

    let conditions = Conditions::compute(children.iter().map(Cow::Borrowed), Moment::now());
    let rows: Vec<Status<'_>> = children
        .iter()
        .filter(|row| is_within(&row.path, &path))
        .map(|row| Status { row, verdict: conditions.get(row) })
        .collect();
    let mut response = serde_json::json!(shown);
    response["rows"] = serde_json::json!(rows);
    Ok(json(StatusCode::OK, &response))
}

/// Replaces the planned command by the one that an outdated process is `running`, and adds what its
/// restart will change.
fn describe_outdated(shown: &mut Shown, running: Option<Vec<String>>) {
    let planned = std::mem::replace(&mut shown.command, running.unwrap_or_default());
    let text = format!(
        "the process is older than the settings below; to use them: woodward restart {}",
        shown.path
    );
    let mut lines = vec![("pending".to_owned(), text)];
    if planned != shown.command {
        lines.push(("new command".to_owned(), shell_quote(&planned)));
    }
    shown.settings.splice(..0, lines);
}

/// The parts of the plan that describe one path.
struct ChildPlan<'a> {
    child: Option<&'a Child>,
    supervisor: Option<&'a spec::Supervisor>,
    worker: Option<&'a WorkerPlan>,
    description: Option<&'a str>,
    /// The secrets that the tree file puts into commands and addresses, which must be masked.
    secrets: &'a [String],
}

impl<'a> ChildPlan<'a> {
    /// Looks up `path` in the plan. For an instance, returns the plan of its template.
    fn find(plan: &'a Plan, path: &str) -> Option<ChildPlan<'a>> {
        let ids = path.split('/').skip(1);
        let described = |path: &str| {
            plan.supervisors.iter().find(|s| s.path == path).and_then(|s| s.description.as_deref())
        };
        let mut planned = ChildPlan {
            child: None,
            supervisor: Some(&plan.tree.root),
            worker: None,
            description: described(path),
            secrets: &plan.secrets,
        };

        for id in ids {
            let child = match &planned.supervisor?.children {
                Children::List(children) => children.iter().find(|child| *child.id == *id)?,
                Children::Template(template) => template,
            };
            planned.child = Some(child);
            planned.supervisor = match &child.kind {
                Kind::Supervisor(supervisor) => Some(supervisor),
                Kind::Worker(worker) => {
                    planned.worker =
                        usize::try_from(worker.key.0).ok().and_then(|key| plan.workers.get(key));
                    planned.description =
                        planned.worker.and_then(|worker| worker.description.as_deref());
                    None
                }
            };
        }

        Some(planned)
    }

    fn command(&self) -> Vec<String> {
        self.worker.map(|worker| hide_arguments(self.secrets, &worker.command)).unwrap_or_default()
    }

    /// Adds the keys for the busy check and for the commands that run around a stop.
    fn add_stop_hooks(&self, settings: &mut Vec<(String, String)>) {
        let Some(worker) = self.worker else { return };

        if let Some(busy) = &worker.busy {
            let probe = hide(self.secrets, &fact::probe(&busy.probe));
            settings.push(("busy".to_owned(), format!("{probe}, at most {}", span(busy.max))));
            for (key, command) in [("drain", &busy.drain), ("resume", &busy.resume)] {
                if let Some(command) = command {
                    settings
                        .push((key.to_owned(), hide_arguments(self.secrets, command).join(" ")));
                }
            }
        }

        if let Some(hook) = &worker.before_kill {
            let command = hide_arguments(self.secrets, &hook.command).join(" ");
            let within = span(hook.within);
            settings.push(("before_kill".to_owned(), format!("{command}, within {within}")));
        }
    }

    /// Returns the child's keys with a short description of each value. `set` lists the limits
    /// overridden by `woodward set`, each with its value in the tree file.
    fn settings(&self, set: &[(String, Option<String>)]) -> Vec<(String, String)> {
        let mut all = Vec::new();
        let mut add =
            |key: &str, text: String| all.push((key.to_owned(), hide(self.secrets, &text)));
        if let Some(link) = self.worker.and_then(|worker| worker.runbook.as_ref()) {
            add("runbook", link.clone());
        }

        if let Some(supervisor) = self.supervisor {
            let period = span(std::time::Duration::from_secs(supervisor.period.into()));
            add(
                "limit",
                format!(
                    "{} in {period}, then {}",
                    supervisor.intensity,
                    exhausted_name(supervisor.exhausted)
                ),
            );
        }

        if let Some(child) = self.child {
            // An external child has no process, so it has no restart type, restart limit or stop
            // timeout to show.
            let external = self.worker.and_then(|worker| worker.external.as_deref());
            match external {
                Some(external) => {
                    if let Some(text) = external.condition() {
                        add("ready", text);
                    }
                }
                None => add("restart", restart_type_name(&child.restart)),
            }

            if let Kind::Worker(worker) = &child.kind {
                if let Some(limit) = &worker.limit
                    && external.is_none()
                {
                    let period = span(std::time::Duration::from_secs(limit.period.into()));
                    let text = format!(
                        "own restart limit of {} in {period}, then {}",
                        limit.intensity,
                        exhausted_name(limit.exhausted)
                    );
                    let counts = limit
                        .min_uptime
                        .map(|time| format!("; counts only runs shorter than {}", span(time)));
                    add("limit", text + &counts.unwrap_or_default());
                }
                if let Some(plan) = self.worker
                    && let Some(probe) = &plan.ready
                {
                    let options = plan.probing().for_ready(probe).describe_options();
                    let within = worker.ready.within.map(|time| format!(", within {}", span(time)));
                    add(
                        "ready",
                        format!("{}{options}{}", fact::probe(probe), within.unwrap_or_default()),
                    );
                }
            }

            if let Some(worker) = self.worker {
                describe_worker(worker, set, &mut add);
            }

            if !child.after.is_empty() {
                add("after", child.after.join(", "));
            }
            if !child.optional_after().is_empty() {
                add("optional_after", child.optional_after().join(", "));
            }
            if !child.restart_with().is_empty() {
                add("restart_with", child.restart_with().join(", "));
            }
            if external.is_some() {
                return all;
            }
            add(
                "shutdown",
                match child.shutdown {
                    Shutdown::BrutalKill => "brutal_kill".to_owned(),
                    Shutdown::Time(time) => span(time),
                    Shutdown::Infinity => "infinity".to_owned(),
                },
            );
        }

        all
    }
}

/// Reports a service's health check, scheduling, credentials and resource limits. `set` lists the
/// limits overridden by `woodward set`.
fn describe_worker(
    worker: &WorkerPlan,
    set: &[(String, Option<String>)],
    add: &mut dyn FnMut(&str, String),
) {
    if let Some(health) = &worker.health {
        add("checks", describe_health_check(health, worker.probing()));
    }
    if let Some(text) = worker.probing().describe_action() {
        add("unhealthy", text);
    }
    if let Some(text) = worker.identity.describe_scheduling() {
        add("scheduling", text);
    }
    if !worker.credentials.is_empty() {
        let sources = worker
            .credentials
            .iter()
            .map(|(name, source)| format!("{name} from {}", source.display()));
        add("credentials", sources.collect::<Vec<_>>().join(", "));
    }

    let resources = &worker.resources;
    for limit in &LIMITS {
        let overridden = set.iter().find(|(key, _)| key == limit.key);
        let text = match (resources.text(limit.key), overridden) {
            (None, None) => continue,
            (text, None) => text.unwrap_or_default(),
            (text, Some((_, of_files))) => format!(
                "{}, set at runtime; the tree file has {}",
                text.as_deref().unwrap_or("nothing"),
                of_files.as_deref().unwrap_or("nothing")
            ),
        };
        add(limit.key, text);
    }
}

fn exhausted_name(what: spec::Exhausted) -> &'static str {
    match what {
        spec::Exhausted::Escalate => "escalate",
        spec::Exhausted::Park => "park",
        spec::Exhausted::Exit => "exit",
        spec::Exhausted::Failover => "failover",
        spec::Exhausted::Reboot => "reboot",
    }
}

fn restart_type_name(restart: &spec::Restart) -> String {
    match restart {
        spec::Restart::Permanent => "permanent",
        spec::Restart::Transient => "transient",
        spec::Restart::Temporary => "temporary",
    }
    .to_owned()
}

/// Describes a health check, such as `tcp 127.0.0.1:3201 every 10s, 3 misses`.
fn describe_health_check(health: &Health, options: &ProbeOptions) -> String {
    let what = match &health.check {
        Check::Watchdog(time) => return format!("watchdog {}", span(*time)),
        Check::Probe(probe) => fact::probe(probe) + &options.for_health(probe).describe_options(),
        Check::Fresh { path, max_age } => {
            format!("{} written within {}", path.display(), span(*max_age))
        }
    };
    let retry = options
        .retry_every
        .map(|time| format!(" ({} after a miss)", span(time)))
        .unwrap_or_default();
    format!("{what} every {}{retry}, {} misses", span(health.every), health.misses)
}

/// Returns the last runs of `path` itself, reconstructed from its events.
fn last_runs(facts: &[Arc<FactLine>], path: &str) -> Vec<Run> {
    let mut runs: VecDeque<Run> = VecDeque::with_capacity(MAX_RUNS + 1);
    for fact in facts.iter().filter(|fact| fact.path == path && fact.generation > 0) {
        match fact.event_kind() {
            EventKind::Starting => {
                runs.push_back(Run {
                    generation: fact.generation,
                    started: fact.at,
                    ended: None,
                    how: None,
                });
                if runs.len() > MAX_RUNS {
                    runs.pop_front();
                }
            }
            EventKind::Ended | EventKind::StartFailed | EventKind::Done | EventKind::Declined => {
                if let Some(run) =
                    runs.iter_mut().rev().find(|run| run.generation == fact.generation)
                {
                    run.ended = Some(fact.at);
                    run.how = Some(fact.outcome().to_owned());
                }
            }
            _ => {}
        }
    }
    runs.into()
}

#[cfg(test)]
mod tests {
    use woodward_model::plan::Probe;

    use super::*;

    #[test]
    fn no_secret_is_shown_in_a_command_or_a_probe() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let worker = WorkerPlan {
            command: words("redis --requirepass hunter2"),
            ready: Some(Probe::Exec(words("redis-cli -a hunter2 ping"))),
            ..WorkerPlan::default()
        };
        let child = Child {
            id: "cache".into(),
            restart: spec::Restart::Permanent,
            significant: false,
            shutdown: Shutdown::BrutalKill,
            after: Vec::new(),
            backoff: None,
            kind: Kind::Worker(spec::Worker::default()),
        };
        let planned = ChildPlan {
            child: Some(&child),
            supervisor: None,
            worker: Some(&worker),
            description: None,
            secrets: &["hunter2".to_owned()],
        };
        assert_eq!(planned.command(), ["redis", "--requirepass", "(not shown)"]);
        let ready = planned.settings(&[]).into_iter().find(|(key, _)| key == "ready");
        assert_eq!(
            ready.map(|(_, text)| text).as_deref(),
            Some("exec redis-cli -a (not shown) ping")
        );
    }

    #[test]
    fn the_last_five_runs_are_shown() {
        let fact = |generation: u64, kind: &str, text: &str| {
            Arc::new(FactLine::note(generation * 10, 0, "t/a", generation, kind, text.to_owned()))
        };
        let mut facts: Vec<_> = (1..=6)
            .flat_map(|n| [fact(n, "starting", ""), fact(n, "ended", "ended: exit 1")])
            .collect();
        facts.push(fact(7, "starting", ""));
        let runs = last_runs(&facts, "t/a");
        assert_eq!(runs.iter().map(|run| run.generation).collect::<Vec<_>>(), [3, 4, 5, 6, 7]);
        assert_eq!(runs[0].how.as_deref(), Some("exit 1"));
        assert_eq!(runs[4].ended, None);
    }
}
