//! The output of `woodward chaos`: a line for each fault and each recovery as they happen, then a
//! summary.

use std::time::Duration;

use serde::Serialize;
use woodward_host::os::clock;
use woodward_host::record::analysis::availability::Availability;
use woodward_host::record::format::{about, span};
use woodward_model::util::report::{self, Failure};
use woodward_runtime::faults::{Done, Kind};
use woodward_server::control::target::invalid_response;

use super::schedule::{ChaosPlan, PlannedFault};
use crate::ui::availability::pages;
use crate::ui::style::{Style, WIDTH, wrap};

/// Prints progress and collects the results.
pub(crate) struct ChaosPrinter {
    json: bool,
    style: Style,
    tally: Tally,
}

/// The results of a run, in the form that `--json` prints.
#[derive(Default, Serialize)]
struct Tally {
    seed: u64,
    tree: String,
    planned: Vec<PlannedFault>,
    /// The number of faults omitted because they would have exceeded a restart limit.
    left_out: u64,
    faults: Vec<FaultOutcome>,
    skipped: Vec<Skipped>,
    broken: Vec<String>,
    availability: Option<Availability>,
}

#[derive(Serialize)]
struct FaultOutcome {
    n: u64,
    /// The injection time, in milliseconds from the start of the run.
    at: u64,
    #[serde(flatten)]
    done: Done,
    path: String,
    kind: Kind,
    /// The milliseconds until the fault had expired and its whole branch was up again.
    over_after: Option<u64>,
    /// The number of services that were restarted.
    restarted: usize,
}

#[derive(Serialize)]
struct Skipped {
    n: u64,
    why: String,
}

impl ChaosPrinter {
    pub(crate) fn new(json: bool) -> ChaosPrinter {
        ChaosPrinter { json, style: Style::for_stdout(), tally: Tally::default() }
    }

    pub(crate) fn seed(&self) -> u64 {
        self.tally.seed
    }

    pub(crate) fn print_header(
        &mut self,
        plan: &ChaosPlan,
        planned: &[PlannedFault],
        left_out: u64,
    ) {
        self.tally.seed = plan.seed;
        self.tally.tree.clone_from(&plan.tree);
        self.tally.planned = planned.to_vec();
        self.tally.left_out = left_out;
        let limits = match left_out {
            0 => String::new(),
            n => format!("; {n} more left out to stay within a restart limit"),
        };
        let seed = plan.seed;
        let faults = planned.len();
        let time = span(plan.duration);
        self.line(&format!(
            "chaos on {}: seed {seed}, {faults} faults in {time}{limits}",
            plan.tree
        ));
    }

    /// Prints the schedule, for `--dry-run`.
    pub(crate) fn print_schedule(&self, planned: &[PlannedFault]) {
        if self.json {
            // The tally has only numbers and strings, so serialization cannot fail.
            return report::print(
                &(serde_json::to_string_pretty(&self.tally).unwrap_or_default() + "\n"),
            );
        }
        for PlannedFault { n, at, path, kind, time, .. } in planned {
            let time = if *time > 0 {
                format!(" for {}", span(Duration::from_millis(*time)))
            } else {
                String::new()
            };
            self.print_progress(*at, *n, path, &format!("{}{time}", kind.name()));
        }
    }

    pub(crate) fn fault_injected(&mut self, at: u64, planned: &PlannedFault, done: &Done) {
        self.print_progress(at, planned.n, &planned.path, &done.text);
        self.tally.faults.push(FaultOutcome {
            n: planned.n,
            at,
            done: done.clone(),
            path: planned.path.clone(),
            kind: planned.kind,
            over_after: None,
            restarted: 0,
        });
    }

    pub(crate) fn fault_skipped(&mut self, at: u64, planned: &PlannedFault, why: &str) {
        self.print_progress(
            at,
            planned.n,
            &planned.path,
            &format!("{} skipped: {why}", planned.kind.name()),
        );
        self.tally.skipped.push(Skipped { n: planned.n, why: why.to_owned() });
    }

    pub(crate) fn fault_recovered(
        &mut self,
        at: u64,
        planned: &PlannedFault,
        age: u64,
        restarted: usize,
    ) {
        if let Some(outcome) = self.tally.faults.iter_mut().find(|outcome| outcome.n == planned.n) {
            outcome.over_after = Some(age);
            outcome.restarted = restarted;
        }
        let after = about(Duration::from_millis(age));
        let text = match (planned.kind, restarted) {
            (Kind::Daemon, _) => format!("daemon restarted within {after}"),
            (_, 0) => format!("recovered after {after}, nothing was restarted"),
            (_, 1) => format!("up again after {after}"),
            (_, n) => format!("{n} up again after {after}"),
        };
        self.print_progress(at, planned.n, &planned.path, &text);
    }

    pub(crate) fn print_summary(
        &mut self,
        broken: &[String],
        found: Option<Availability>,
    ) -> Result<(), Failure> {
        self.tally.broken = broken.to_vec();
        if self.json {
            self.tally.availability = found;
            let text = serde_json::to_string_pretty(&self.tally)
                .map_err(|error| invalid_response(&error))?;
            report::print(&(text + "\n"));
            return Ok(());
        }

        // The table can be longer than the screen, so the verdict follows it.
        if let Some(found) = found {
            let zone = clock::zone(found.since);
            report::print(&format!("\n{}", pages(&found, zone, self.style).join("\n")));
        }

        let Tally { faults, skipped, .. } = &self.tally;
        let slowest = faults.iter().filter_map(|outcome| outcome.over_after).max().unwrap_or(0);
        let restarted: usize = faults.iter().map(|outcome| outcome.restarted).sum();
        self.line(&format!(
            "\n{} faults, {} skipped; {restarted} restarts explained by `woodward why`; the slowest recovery took {}",
            faults.len(),
            skipped.len(),
            about(Duration::from_millis(slowest)),
        ));

        if broken.is_empty() {
            self.line(
                "all checks passed: no orphaned or duplicate processes, every recovery complete",
            );
        }
        for what in broken {
            let mut lines = wrap(&self.style.for_locale(what), WIDTH - 8).into_iter();
            self.line(&format!("broken: {}", lines.next().unwrap_or_default()));
            for line in lines {
                self.line(&format!("        {line}"));
            }
        }
        Ok(())
    }

    /// Prints a progress line, such as `  0:02.4   3  t/a  SIGKILL to its main process, pid 123`.
    fn print_progress(&self, at: u64, n: u64, path: &str, text: &str) {
        let head = format!("{:>3}:{:02}.{} {n:>4}  ", at / 60_000, at / 1000 % 60, at % 1000 / 100);
        let mut lines =
            wrap(&self.style.for_locale(&format!("{path}  {text}")), WIDTH - head.len())
                .into_iter();
        self.line(&format!("{head}{}", lines.next().unwrap_or_default()));
        for line in lines {
            self.line(&format!("{:width$}{line}", "", width = head.len()));
        }
    }

    fn line(&self, text: &str) {
        if !self.json {
            report::print(&format!("{text}\n"));
        }
    }
}
