//! Carries out a change on several hosts: runs its stages, and prints a result for each host.

use std::collections::BTreeMap;

use nix::sys::signal::{Signal, raise};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::task::JoinSet;
use woodward_host::os::own_process::signal_pipe::SignalPipe;
use woodward_host::record::format::printable;
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::Code;
use woodward_model::util::task::boxed;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::link::Link;
use woodward_server::control::hosts::protocol::Request;

use super::site::{Running, Site, Surveyed, exit_code, hint_for, prefixed, with_host};
use crate::ui::style::{Colour, Style, width};

/// One request to one host.
pub(super) struct Step {
    /// The text in the plan, such as `stop acs`.
    pub description: String,
    pub request: Request,
}

/// A change to several hosts.
pub(super) struct Change<'a> {
    site: &'a Site,
    hosts: &'a [Surveyed],
    /// The steps of each host, by stage. A stage begins when the previous one has finished on all
    /// hosts.
    stages: BTreeMap<usize, BTreeMap<usize, Vec<Step>>>,
    progress: Vec<Progress>,
}

#[derive(Clone, Default)]
struct Progress {
    planned: usize,
    done: usize,
    is_running: bool,
    problem: Option<ApiError>,
    /// Why the host has nothing to do.
    note: Option<String>,
    /// Whether its change was rolled back after a failure on another host.
    is_undone: bool,
}

impl<'a> Change<'a> {
    /// Creates a change without steps. Hosts that did not answer the survey already have their
    /// result.
    pub(super) fn new(site: &'a Site, hosts: &'a [Surveyed]) -> Change<'a> {
        let progress = |host: &Surveyed| Progress {
            problem: host.answer.as_ref().err().cloned(),
            ..Progress::default()
        };
        Change {
            site,
            hosts,
            stages: BTreeMap::new(),
            progress: hosts.iter().map(progress).collect(),
        }
    }

    pub(super) fn add(&mut self, stage: usize, host: usize, step: Step) {
        self.progress[host].planned += 1;
        self.stages.entry(stage).or_default().entry(host).or_default().push(step);
    }

    /// Joins the stage `first` and all later ones into one. The steps of each host keep their
    /// order.
    pub(super) fn merge_stages_from(&mut self, first: usize) {
        for (host, steps) in self.stages.split_off(&first).into_values().flatten() {
            self.stages.entry(first).or_default().entry(host).or_default().extend(steps);
        }
    }

    /// Records why a host is skipped, unless it gets a step after all.
    pub(super) fn skip(&mut self, host: usize, why: impl Into<String>) {
        self.progress[host].note = Some(why.into());
    }

    pub(super) fn fail(&mut self, host: usize, problem: ApiError) {
        self.progress[host].problem.get_or_insert(problem);
    }

    pub(super) fn has_problem(&self) -> bool {
        self.progress.iter().any(|progress| progress.problem.is_some())
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &ApiError> {
        self.progress.iter().filter_map(|progress| progress.problem.as_ref())
    }

    /// Changes `parallel` hosts at a time, and prints the results.
    pub(super) async fn run(mut self, parallel: usize) -> Code {
        let outcome = self.execute(parallel, self.site.keep_going).await;
        self.conclude(outcome)
    }

    /// Carries out the plan. Returns why any steps were skipped, or the signal that has
    /// interrupted it.
    pub(super) async fn execute(
        &mut self,
        parallel: usize,
        keep_going: bool,
    ) -> Result<String, Signal> {
        let signals = SignalPipe::new(&[Signal::SIGINT, Signal::SIGTERM]).ok();
        self.print_plan(parallel);
        let outcome = tokio::select! {
            // Ctrl-C also ends ssh, which must not be reported as a lost connection.
            biased;
            Some(signal) = next_signal(signals.as_ref()) => Err(signal),
            why_skipped = self.run_stages(parallel, keep_going) => Ok(why_skipped),
        };
        self.mark_interrupted();
        outcome
    }

    /// Prints the results of [`Change::execute`], and returns the exit code.
    pub(super) fn conclude(self, outcome: Result<String, Signal>) -> Code {
        match outcome {
            Ok(why_skipped) => self.finish(&why_skipped),
            Err(signal) => {
                self.finish("the command was interrupted");
                let _ = std::io::Write::flush(&mut std::io::stdout());
                // A shell ends its script only if the command dies of the signal.
                let _ = raise(signal);
                Code::TryAgain
            }
        }
    }

    /// Takes over the results of the rollback that has followed this change, on the same hosts.
    pub(super) fn absorb_rollback(&mut self, rollback: Change<'_>) {
        for (own, back) in self.progress.iter_mut().zip(rollback.progress) {
            match (back.problem, &mut own.problem) {
                (None, _) => own.is_undone = back.planned > 0 && back.done == back.planned,
                (Some(also), Some(problem)) if also.error == problem.error => {}
                (Some(also), Some(problem)) => {
                    problem.error += &format!("\nnot rolled back: {}", also.error)
                }
                (Some(problem), None) => {
                    own.problem = Some(ApiError {
                        error: format!("not rolled back: {}", problem.error),
                        ..problem
                    });
                }
            }
        }
    }

    /// Records that the result is unknown on the hosts whose steps were running.
    fn mark_interrupted(&mut self) {
        let is_deploy = matches!(self.site.invocation.command.as_str(), "apply" | "rollback");
        let command = if is_deploy { "revisions" } else { "status" };
        for (host, progress) in
            self.hosts.iter().zip(&mut self.progress).filter(|(_, one)| one.is_running)
        {
            let hint = format!("woodward {command} -H {}", host.name);
            let error = "the command was interrupted, and the operation may continue on the host, \
                         unless it was still waiting for a busy service";
            progress.problem = Some(ApiError::with_code(Code::TryAgain, error).hint(hint));
        }
    }

    /// Runs the stages, and returns why any remaining steps were skipped.
    async fn run_stages(&mut self, parallel: usize, keep_going: bool) -> String {
        let mut first_failure: Option<usize> = None;
        let mut failed = vec![false; self.hosts.len()];

        for stage in std::mem::take(&mut self.stages).into_values() {
            let mut waiting = stage.into_iter();
            let mut running = JoinSet::new();
            loop {
                while running.len() < parallel
                    && (first_failure.is_none() || keep_going)
                    && let Some((number, steps)) = waiting.next()
                {
                    if let Ok((link, _)) = &self.hosts[number].answer
                        && !failed[number]
                    {
                        let name = self.hosts[number].name.clone();
                        let selection = self.site.selection.clone();
                        let work = perform(name, link.clone(), steps, self.site.json, selection);
                        running.spawn(boxed(async move { (number, work.await) }));
                        self.progress[number].is_running = true;
                    }
                }

                let Some(result) = running.join_next().await else { break };
                let (number, (done, problem)) =
                    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                self.progress[number].done += done;
                self.progress[number].is_running = false;
                if problem.is_some() {
                    self.progress[number].problem = problem;
                    failed[number] = true;
                    first_failure.get_or_insert(number);
                }
            }
        }

        let why =
            first_failure.map(|number| format!("after the failure on {}", self.hosts[number].name));
        why.unwrap_or_default()
    }

    /// Prints the plan, as JSON or for a dry run.
    fn print_plan(&self, parallel: usize) {
        let steps = || {
            let stages = self.stages.values().enumerate();
            stages.flat_map(|(stage, hosts)| {
                hosts.iter().map(move |(host, steps)| (stage + 1, *host, steps))
            })
        };
        let describe =
            |steps: &[Step]| steps.iter().map(|step| step.description.clone()).collect::<Vec<_>>();

        if self.site.json {
            let object = |(stage, host, steps): (usize, usize, &Vec<Step>)| json!({"stage": stage, "host": self.hosts[host].name, "commands": describe(steps)});
            return print(&format!(
                "{}\n",
                json!({"what": "hosts", "plan": steps().map(object).collect::<Value>()})
            ));
        }
        if self.stages.is_empty() || !self.site.invocation.has("dry-run") {
            return;
        }

        let pace = match parallel {
            _ if self.stages.values().all(|hosts| hosts.len() == 1) => String::new(),
            1 => ", one host at a time".to_owned(),
            usize::MAX => String::new(),
            count => format!(", {count} hosts at a time"),
        };
        let mut rows = Vec::new();
        for (stage, host, steps) in steps() {
            let stage = if self.stages.len() > 1 { format!("{stage}. ") } else { String::new() };
            let name = layout::pad(&self.hosts[host].name, self.name_width());
            rows.push([stage + &name, printable(&describe(steps).join("; ")).into_owned()]);
        }
        print(&format!("plan{pace}:\n{}\n", layout::table(2, [Column::Left; 2], &rows).concat()));
    }

    fn name_width(&self) -> usize {
        self.hosts.iter().map(|host| width(&host.name)).max().unwrap_or(0)
    }

    /// Prints the result of each host, and returns the exit code. `why_skipped` is for hosts whose
    /// steps did not run. Unless something has gone wrong, hosts with the same result share a
    /// line.
    pub(super) fn finish(self, why_skipped: &str) -> Code {
        let is_success = !self.has_problem();
        let mut text = if self.site.json || is_success { String::new() } else { "\n".to_owned() };
        let mut results: Vec<(String, &str, Colour, String)> = Vec::new();
        let mut hints = Vec::new();

        for (host, Progress { planned, done, problem, note, is_undone, .. }) in
            self.hosts.iter().zip(&self.progress)
        {
            let (result, colour, reason) = match problem {
                Some(problem)
                    if host.answer.is_err() || problem.code == Code::TryAgain.number() =>
                {
                    ("unknown", Colour::Yellow, problem.error.clone())
                }
                Some(problem) => ("failed", Colour::BoldRed, problem.error.clone()),
                None if *is_undone => {
                    ("undone", Colour::Yellow, format!("rolled back {why_skipped}"))
                }
                None if *planned == 0 => {
                    ("skipped", Colour::Dim, note.clone().unwrap_or_else(|| why_skipped.to_owned()))
                }
                None if *done == 0 => ("skipped", Colour::Dim, why_skipped.to_owned()),
                None if done < planned => (
                    "skipped",
                    Colour::Dim,
                    format!("{why_skipped}; {done} of {planned} steps are done"),
                ),
                None if self.site.invocation.has("dry-run") => {
                    ("done", Colour::Green, "dry run; nothing was changed".to_owned())
                }
                None => ("done", Colour::Green, String::new()),
            };

            if self.site.json {
                let line = json!({"what": "host", "host": host.name, "result": result, "reason": reason, "problem": problem});
                text += &format!("{line}\n");
                continue;
            }

            match results
                .iter_mut()
                .find(|(_, other, _, why)| is_success && *other == result && *why == reason)
            {
                Some((names, ..)) => *names += &format!(", {}", host.name),
                None => results.push((host.name.clone(), result, colour, reason)),
            }
            hints.extend(problem.as_ref().and_then(|problem| hint_for(&host.name, problem)));
        }

        let style = Style::for_stdout();
        let name_width = if is_success { 0 } else { self.name_width() };
        let columns = [Column::Fixed(name_width), Column::Fixed(7), Column::Left];
        for (names, result, colour, reason) in results {
            let mut lines = reason.lines().map(printable);
            let first = lines.next().unwrap_or_default().into_owned();
            text.extend(layout::table(0, columns, &[[names, style.paint(colour, result), first]]));
            text.extend(lines.map(|line| format!("    {line}\n")));
        }

        if let Some(hint) = hints.first() {
            text += &format!("hint: {hint}\n");
        }
        print(&text);
        exit_code(self.progress.iter().filter_map(|progress| progress.problem.as_ref()))
    }
}

/// Waits for a signal. Returns `None` if signals cannot be received.
async fn next_signal(signals: Option<&SignalPipe>) -> Option<Signal> {
    let mut reader =
        pipe::Receiver::from_owned_fd(signals?.fd().try_clone_to_owned().ok()?).ok()?;
    Signal::try_from(i32::from(reader.read_u8().await.ok()?)).ok()
}

/// Prints to standard output. Errors are ignored, because a full disk must not end a change
/// halfway.
pub(super) fn print(text: &str) {
    let text = woodward_model::util::report::for_stdout(text);
    let _ = std::io::Write::write_all(&mut std::io::stdout().lock(), text.as_bytes());
}

/// Prints the output of a host.
pub(super) fn print_output(host: &str, text: &str, json: bool) {
    if json {
        for line in text.lines() {
            print(&format!("{}\n", with_host(host, line)));
        }
    } else {
        print(&prefixed(host, text))
    }
}

/// Runs the steps of one host until one fails. Returns how many succeeded, and the problem.
async fn perform(
    host: String,
    link: Link,
    steps: Vec<Step>,
    json: bool,
    selection: String,
) -> (usize, Option<ApiError>) {
    for (done, step) in steps.iter().enumerate() {
        let mut running = Running::start(&host, &link, &step.request).await;
        while let Some(line) = running.line().await {
            print_output(&host, &line, json);
        }
        if let (_, Some(mut problem)) = running.finish().await {
            // The daemon does not know of the other hosts, nor that its files were replaced.
            if matches!(step.request, Request::Apply(..))
                && let Some(hint) = problem.hint.as_mut()
                && ["apply --undo", "woodward rollback"]
                    .iter()
                    .any(|command| hint.contains(command))
            {
                *hint = format!(
                    "fix the cause and apply again, or go back with woodward rollback -H {selection}"
                );
            }
            return (done, Some(problem));
        }
    }
    (steps.len(), None)
}
