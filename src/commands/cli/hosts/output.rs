//! `logs`, `events`, `why` and `incidents` with `-H`: prints the output of several hosts together.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;
use woodward_host::record::Line;
use woodward_host::record::analysis::incidents::{DEFAULT_COUNT, Incidents};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::format::{printable, span};
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::spawn;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::protocol::Request;

use super::invocation::Invocation;
use super::site::{self, Running, Site, Surveyed, concurrently, exit_code, with_host};
use crate::cli::inspect::{events, logs};
use crate::ui::incidents;
use crate::ui::style::Style;

/// With `--follow`, the lines that arrive within this time are sorted together.
const BATCH_TIME: Duration = Duration::from_millis(100);
const MAX_BATCH: usize = 10_000;

/// The output of a command on a host, and why the command failed.
pub(super) type Response = (String, Option<ApiError>);

/// Starts `invocation` on each host that has some of its paths. A host that is unreachable has a
/// problem instead.
async fn start(
    site: &Site,
    hosts: &[Surveyed],
    invocation: &Invocation,
) -> Vec<(String, Result<Running, ApiError>)> {
    let mut all = Vec::new();
    for host in hosts {
        let running = match host.for_query(&invocation.arguments, site.reads_history()) {
            None => continue,
            Some(Err(problem)) => Err(problem),
            Some(Ok((link, paths))) => Ok(Running::start(
                &host.name,
                &link,
                &Request::Run(site.command(invocation.words(&paths))),
            )
            .await),
        };
        all.push((host.name.clone(), running));
    }
    all
}

/// Runs `invocation` on the hosts, and returns each host's output and problem.
async fn collect(
    site: &Site,
    hosts: &[Surveyed],
    invocation: &Invocation,
) -> Vec<(String, Response)> {
    let finish = |(host, running): (String, Result<Running, ApiError>)| async move {
        match running {
            Ok(running) => (host, running.finish().await),
            Err(problem) => (host, (String::new(), Some(problem))),
        }
    };
    concurrently(start(site, hosts, invocation).await.into_iter().map(finish)).await
}

/// Runs the command, and prints the output of each host under its name.
pub(super) async fn pages(site: &Site, hosts: &[Surveyed]) -> Code {
    print_pages(site, &collect(site, hosts, &site.invocation).await)
}

pub(super) fn print_pages(site: &Site, all: &[(String, Response)]) -> Code {
    for (number, (host, (text, problem))) in all.iter().enumerate() {
        let is_only_host = site.is_single && all.len() == 1 && site.hosts[0] == *host;
        if !(text.is_empty() || is_only_host || site.invocation.has("svg")) {
            report::print(&format!("{}==> {host} <==\n", if number == 0 { "" } else { "\n" }));
        }
        report::print(
            &text.lines().map(|line| format!("{}\n", printable(line))).collect::<String>(),
        );
        if let Some(problem) = problem {
            site::report(site, host, problem);
        }
    }
    exit_code(all.iter().filter_map(|(_, (_, problem))| problem.as_ref()))
}

/// Runs `why`.
pub(super) async fn explain(site: &Site) -> Result<Code, Failure> {
    let hosts = site.survey(&site.query(&site.invocation.arguments)).await?;
    let answering =
        hosts.iter().filter(|host| host.for_query(&site.invocation.arguments, false).is_some());
    if site.invocation.has("svg") && answering.count() > 1 {
        return Err(Failure::usage("cannot draw the incidents of several hosts in one picture")
            .hint("name one host with -H"));
    }
    if !site.json {
        return Ok(pages(site, &hosts).await);
    }
    let all = collect(site, &hosts, &site.invocation).await;
    let object = |(host, (text, problem)): &(String, Response)| {
        let explanations = match serde_json::from_str(text) {
            Ok(Value::Array(several)) => several,
            one => one.into_iter().collect(),
        };
        json!({"host": host, "why": explanations, "problem": problem})
    };
    report::print(&format!("{:#}\n", all.iter().map(object).collect::<Value>()));
    Ok(exit_code(all.iter().filter_map(|(_, (_, problem))| problem.as_ref())))
}

/// Runs `incidents`, and prints the incidents of all hosts in the order in which they began.
pub(super) async fn incidents(site: &Site) -> Result<Code, Failure> {
    let hosts = site.survey(&site.query(&site.invocation.arguments)).await?;
    let all = collect(site, &hosts, &site.invocation.clone().with("json", None)).await;

    let mut objects = Vec::new();
    let mut lists = Vec::new();
    for (host, (text, problem)) in &all {
        let mut found = serde_json::from_str::<Incidents>(text).ok();
        if site.json {
            let list = found.unwrap_or_default();
            objects.push(json!({"host": host, "incidents": list.incidents, "left_out": list.left_out, "problem": problem}));
            continue;
        }

        for incident in found.iter_mut().flat_map(|found| &mut found.incidents) {
            // The host is named once, in the first line of each incident.
            let renamed = if incident.path.is_empty() {
                host.clone()
            } else {
                format!("{host}:{}", incident.path)
            };
            for step in incident.escalations.iter_mut().filter(|step| step.path == incident.path) {
                step.path.clone_from(&renamed);
            }
            incident.path = renamed;
        }
        lists.extend(found);

        if let Some(problem) = problem {
            site::report(site, host, problem);
        }
    }

    let count = site.invocation.values("count").next().and_then(|count| count.parse().ok());
    if site.json {
        report::print(&format!("{:#}\n", Value::from(objects)));
    } else if let Some(merged) = lists.into_iter().reduce(Incidents::merge) {
        report::print(&incidents::page(
            &merged.limited(count.unwrap_or(DEFAULT_COUNT)),
            Style::for_stdout(),
        ));
    }
    Ok(exit_code(all.iter().filter_map(|(_, (_, problem))| problem.as_ref())))
}

/// Runs `logs` or `events`, and prints the lines of all hosts in the order of their timestamps.
pub(super) async fn merge(site: &Site) -> Result<Code, Failure> {
    let hosts = site.survey(&site.query(&site.invocation.arguments)).await?;
    let is_logs = site.invocation.command == "logs";
    let mut invocation = site.invocation.clone().with("json", None);
    if !is_logs && !site.json {
        invocation = invocation.with("no-reports", None);
    }

    let mut sources = Vec::new();
    let mut problems = Vec::new();
    for (host, running) in start(site, &hosts, &invocation).await {
        match running {
            Ok(running) => sources.push((host, running)),
            Err(problem) => {
                site::report(site, &host, &problem);
                problems.push(problem);
            }
        }
    }

    let mut printer = match (site.json, is_logs) {
        (true, _) => Printer::Json,
        (false, true) => Printer::Logs(logs::printer::Printer::new(false, &[])),
        (false, false) => Printer::Events(events::Printer::for_stdout()),
    };
    let ahead: Vec<i64> = sources.iter().map(|(name, _)| check_clock(&hosts, name)).collect();
    if invocation.has("follow") {
        problems.extend(follow(site, sources, &ahead, &mut printer).await);
        return Ok(exit_code(problems.iter()));
    }

    let has_range = invocation.has("since") || invocation.has("until");
    let limit = invocation.values("lines").next().and_then(|count| count.parse().ok());
    let limit = limit.or((is_logs && !has_range).then_some(logs::DEFAULT_LINES));

    // Each host's lines are in order, so only the next line of each has to be in memory.
    let mut next = BinaryHeap::new();
    let mut last = VecDeque::new();
    for (number, (_, running)) in sources.iter_mut().enumerate() {
        if let Some(line) = running.line().await {
            next.push(Reverse((timestamp(&line, ahead[number]), number, line)));
        }
    }

    while let Some(Reverse((_, number, line))) = next.pop() {
        match limit {
            None => printer.print(&sources[number].0, &line),
            Some(limit) => {
                last.push_back((number, line));
                last.drain(..last.len().saturating_sub(limit));
            }
        }
        let (_, running) = &mut sources[number];
        if let Some(line) = running.line().await {
            next.push(Reverse((timestamp(&line, ahead[number]), number, line)));
        }
    }

    for (number, line) in &last {
        printer.print(&sources[*number].0, line);
    }
    printer.flush();

    for (host, running) in sources {
        if let (_, Some(problem)) = running.finish().await {
            site::report(site, &host, &problem);
            problems.push(problem);
        }
    }
    Ok(exit_code(problems.iter()))
}

/// Prints lines as they arrive, until every host has ended. Returns the problems of the hosts.
async fn follow(
    site: &Site,
    sources: Vec<(String, Running)>,
    ahead: &[i64],
    printer: &mut Printer,
) -> Vec<ApiError> {
    let (sender, mut receiver) = mpsc::channel::<(usize, Result<String, ApiError>)>(MAX_BATCH);
    let mut names = Vec::new();
    for (number, (host, mut running)) in sources.into_iter().enumerate() {
        names.push(host);
        let sender = sender.clone();
        spawn(async move {
            while let Some(line) = running.line().await {
                let _ = sender.send((number, Ok(line))).await;
            }
            if let (_, Some(problem)) = running.finish().await {
                let _ = sender.send((number, Err(problem))).await;
            }
        });
    }
    drop(sender);

    let mut batch = Vec::new();
    let mut problems = Vec::new();
    while !report::is_output_closed() && receiver.recv_many(&mut batch, MAX_BATCH).await > 0 {
        if batch.len() < MAX_BATCH {
            tokio::time::sleep(BATCH_TIME).await;
            batch.extend(std::iter::from_fn(|| receiver.try_recv().ok()));
        }

        // A host's own lines keep their order, even if its clock was set back.
        let mut latest = vec![0; names.len()];
        let mut key = |(number, item): &(usize, Result<String, ApiError>)| {
            latest[*number] = item
                .as_deref()
                .map_or(u64::MAX, |line| timestamp(line, ahead[*number]))
                .max(latest[*number]);
            latest[*number]
        };
        let mut timed: Vec<_> = batch.drain(..).map(|item| (key(&item), item)).collect();
        timed.stable_sort_by_key(|(at, _)| *at);

        for (_, (number, item)) in timed {
            match item {
                Ok(line) => printer.print(&names[number], &line),
                Err(problem) => {
                    printer.flush();
                    site::report(site, &names[number], &problem);
                    problems.push(problem);
                }
            }
        }
        printer.flush();
    }

    problems
}

/// Returns by how many milliseconds a host's clock is ahead, and warns if it is wrong.
fn check_clock(hosts: &[Surveyed], name: &str) -> i64 {
    let survey = hosts.iter().find(|host| host.name == name).and_then(Surveyed::survey);
    let ahead = survey.map_or(0, |survey| survey.clock_ahead);
    if ahead != 0 {
        let time = span(Duration::from_secs((ahead.unsigned_abs() + 500) / 1000));
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        print_stderr(format_args!(
            "warning: the clock of {name} is {time} {side} this machine's; the order of the lines is corrected, but their timestamps are not"
        ));
    }
    ahead
}

/// Returns the time of a line by this machine's clock.
fn timestamp(line: &str, ahead: i64) -> u64 {
    #[derive(serde::Deserialize)]
    struct Timed {
        at: u64,
    }
    serde_json::from_str::<Timed>(line)
        .map_or(0, |timed| timed.at.saturating_add_signed(ahead.saturating_neg()))
}

enum Printer {
    Json,
    Logs(logs::printer::Printer),
    Events(events::Printer),
}

impl Printer {
    fn print(&mut self, host: &str, json: &str) {
        let printed = match self {
            Printer::Json => return report::print(&format!("{}\n", with_host(host, json))),
            Printer::Logs(printer) => serde_json::from_str::<Line>(json)
                .map(|line| printer.line(&Line { path: format!("{host}:{}", line.path), ..line })),
            Printer::Events(printer) => serde_json::from_str::<FactLine>(json).map(|mut fact| {
                fact.path = format!("{host}:{}", fact.path);
                report::print(&printer.format_event(&fact));
            }),
        };
        if printed.is_err() {
            self.flush();
            let note = match with_host(host, json)["dropped"].as_u64() {
                Some(count) => {
                    format!("({count} lines were dropped here: this reader was too slow)")
                }
                None => json.to_owned(),
            };
            report::print(&site::prefixed(host, &note));
        }
    }

    fn flush(&mut self) {
        if let Printer::Logs(printer) = self {
            printer.flush();
        }
    }
}
