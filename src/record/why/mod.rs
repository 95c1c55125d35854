//! Why a child is as it is: the chain of facts behind its last change, and what comes next.
//!
//! The chain is the last *incident* that touched the path: everything that followed from one crash, one request, one
//! deadline. It is told in four parts:
//!
//! 1. the answer in one sentence with full paths; for what did not happen too ("is not started: waits for acs/cdb");
//! 2. cause to effect, in milliseconds from the cause: facts about the path, about the one that caused it, and about the
//!    supervisors between; of other children only the names;
//! 3. `now` and `next`, from the view: without a daemon they are missing;
//! 4. the last lines of the one that ended.
//!
//! All of it is a pure function of [`Known`].

mod answer;
mod outlook;
mod text;

use std::collections::HashSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Line;
use super::fact::FactLine;
use super::format::{is_within, leaf, parent};
use super::kinds::FactKind;
use crate::record::view::Row;

/// Lines of output shown of the one that ended.
const LAST_LINES: usize = super::last_lines::COUNT;
/// Steps shown of a long chain: so many from its beginning, so many from its end.
const FIRST_STEPS: usize = 6;
const LAST_STEPS: usize = 18;

/// Everything `why` is composed from.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// Whom it is asked about: full path.
    pub path: &'a str,
    /// Facts, oldest first; those about others are needed too.
    pub facts: &'a [FactLine],
    /// The published view; empty without a daemon.
    pub rows: &'a [&'a Row],
    /// Last lines of children, in order of time; only those that matter are shown.
    pub lines: &'a [Arc<Line>],
    /// Milliseconds since 1970, UTC.
    pub now: u64,
    /// Seconds east of Greenwich, for times of day.
    pub zone: i32,
}

/// The answer. `text()` is what a person reads, the fields are `why --json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Why {
    /// Whom it was asked about.
    pub path: String,
    /// One sentence with full paths.
    pub answer: String,
    /// Cause to effect.
    pub facts: Vec<Step>,
    /// How many facts in the middle of a long chain were left out.
    pub left_out: usize,
    /// How it is now.
    pub now: Option<String>,
    /// What comes next.
    pub next: Option<String>,
    /// The last lines of the one that ended, before its end.
    pub lines: Vec<Line>,
    /// Milliseconds since 1970, UTC: when this was composed.
    pub at: u64,
    /// Seconds east of Greenwich, for times of day.
    pub zone: i32,
}

/// One fact of the chain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Milliseconds from the cause.
    pub after: u64,
    /// Whose line it is: of a decision the supervisor's.
    pub who: String,
    /// What a person reads: as the fact's own, with names where the fact has numbers.
    pub text: String,
    /// The fact.
    pub fact: FactLine,
}

/// Explains the last change of a path.
pub fn explain(known: &Known<'_>) -> Why {
    explain_with(known, |_| known.lines.to_vec())
}

/// As [`explain`], with the lines of the one that ended, which are asked for by its path: all lines of a large site are
/// gigabytes.
pub(super) fn explain_with(known: &Known<'_>, lines: impl FnOnce(&str) -> Vec<Arc<Line>>) -> Why {
    let chain = Chain::of(known);
    let mut facts = chain.steps();
    let left_out = facts.len().saturating_sub(FIRST_STEPS + LAST_STEPS);
    if left_out > 0 {
        facts.drain(FIRST_STEPS..FIRST_STEPS + left_out);
    }
    Why {
        path: known.path.to_owned(),
        answer: answer::answer(known, &chain),
        facts,
        left_out,
        now: outlook::now(known),
        next: outlook::next(known, &chain),
        lines: chain.last_lines(lines),
        at: known.now,
        zone: known.zone,
    }
}

impl<'a> Known<'a> {
    fn row(&self, path: &str) -> Option<&'a Row> {
        self.rows.iter().find(|row| row.path == path).copied()
    }
}

/// The incident that touched the path last.
struct Chain<'a> {
    path: &'a str,
    /// Its facts, the cause first; empty: nothing ever happened to the path.
    all: Vec<&'a FactLine>,
    /// The harm on purpose that the cause came from.
    chaos: Option<&'a FactLine>,
}

impl<'a> Chain<'a> {
    fn of(known: &Known<'a>) -> Chain<'a> {
        let path = known.path;
        // Incidents are numbered anew by a daemon that follows none of the same boot.
        let anew = |fact: &FactLine| fact.is(FactKind::DaemonStarted) && !fact.flag("follows");
        let runs = || known.facts.split(anew).rev();
        let touched = |fact: &&FactLine| is_within(&fact.path, path) && fact.incident != 0;
        // That a daemon died and another one took over is not what happened to the path, unless nothing else did.
        let happened = |run: &'a [FactLine]| {
            let taken_over = takeovers(run);
            let found = run.iter().rfind(|fact| touched(fact) && !taken_over.contains(&fact.incident));
            Some((run, found?.incident))
        };
        let any = |run: &'a [FactLine]| Some((run, run.iter().rfind(touched)?.incident));
        let last = runs().find_map(happened).or_else(|| runs().find_map(any));
        let Some((run, incident)) = last else { return Chain { path, all: Vec::new(), chaos: None } };
        let all = match failure_that_ended(run, path) {
            // The last events of a tree can carry the incident of its first start, which explains nothing.
            Some(failure) => {
                let is_its_end = |fact: &FactLine| fact.path == path && fact.seq > failure.seq;
                run.iter().filter(|fact| fact.incident == failure.incident || is_its_end(fact)).collect()
            }
            None => run.iter().filter(|fact| fact.incident == incident).collect(),
        };
        let chain = Chain { path, all, chaos: None };
        let chaos = chain.cause().and_then(|cause| injected(run, cause));
        Chain { chaos, ..chain }
    }

    /// Where it began.
    fn cause(&self) -> Option<&'a FactLine> {
        self.all.iter().find(|fact| !fact.is_report()).copied()
    }

    /// Facts about the path itself, oldest first.
    fn own(&self) -> impl DoubleEndedIterator<Item = &'a FactLine> {
        self.all.iter().filter(|fact| fact.path == self.path && !fact.is_report()).copied()
    }

    fn steps(&self) -> Vec<Step> {
        let Some(cause) = self.cause() else { return Vec::new() };
        let step = |(at, fact): (usize, &&FactLine)| Step {
            after: fact.at.saturating_sub(cause.at),
            who: match fact.kind() {
                FactKind::Restart => parent(&fact.path).unwrap_or(&fact.path).to_owned(),
                _ => fact.path.clone(),
            },
            text: match fact.kind() {
                FactKind::Restart => super::fact::restart_clause(fact, &self.along(at)),
                // It was, in a way; the step before says so.
                FactKind::Ended if self.chaos.is_some() => fact.text.replace(", not sent by woodward", ""),
                _ => fact.text.clone(),
            },
            fact: (**fact).clone(),
        };
        let told = self.all.iter().enumerate().filter(|(at, fact)| self.tells(*at, fact));
        let injected = self.chaos.map(|fact| Step {
            after: 0,
            who: fact.path.clone(),
            text: fact.text.clone(),
            fact: fact.clone(),
        });
        injected.into_iter().chain(told.map(step)).collect()
    }

    /// Whether a fact says something about this path that no other says better.
    fn tells(&self, at: usize, fact: &FactLine) -> bool {
        let later = &self.all[at + 1..];
        let followed_by = |kinds: &[FactKind]| {
            later.iter().any(|next| next.path == fact.path && kinds.contains(&next.kind()))
        };
        let told_elsewhere = match fact.kind() {
            FactKind::Starting => {
                followed_by(&[FactKind::Started, FactKind::StartFailed, FactKind::Declined, FactKind::Done])
            }
            FactKind::Backoff => followed_by(&[FactKind::Started]),
            // The decision names those who go along.
            FactKind::DraggedAlong => self.all[..at].iter().any(|before| before.is(FactKind::Restart)),
            _ => fact.is_report(),
        };
        let about = is_within(&fact.path, self.path)
            || is_within(self.path, &fact.path)
            || self.cause().is_some_and(|cause| cause.path == fact.path);
        about && !told_elsewhere
    }

    /// Those below the path that were restarted, in order.
    fn started_again(&self) -> Vec<&'a str> {
        if !self.all.iter().any(|fact| fact.is(FactKind::Restart)) {
            return Vec::new();
        }
        let started = self.all.iter().filter(|fact| fact.is(FactKind::Started) && fact.path != self.path);
        let mut names: Vec<&str> = Vec::new();
        for fact in started.filter(|fact| is_within(&fact.path, self.path)) {
            let name = leaf(&fact.path);
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Who goes along with the restart at `at`: `logger goes too`.
    fn along(&self, at: usize) -> String {
        let restart = self.all[at];
        let later = self.all[at + 1..].iter().take_while(|fact| !fact.is(FactKind::Restart));
        let goes = |fact: &&&FactLine| {
            fact.is(FactKind::DraggedAlong) && fact.word("with") == Some(restart.path.as_str())
        };
        let mut names: Vec<&str> = later.filter(goes).map(|fact| leaf(&fact.path)).collect();
        // First the one that is asked about.
        names.sort_unstable_by_key(|name| (*name != leaf(self.path), *name));
        names.dedup();
        match names.as_slice() {
            [] => match restart.number("others").unwrap_or(0) {
                0 => String::new(),
                1 => "also restarts 1 sibling".to_owned(),
                n => format!("also restarts {n} siblings"),
            },
            [one] => format!("also restarts {one}"),
            names => format!("also restarts {}", some(names)),
        }
    }

    /// What the one that ended wrote last.
    fn last_lines(&self, lines: impl FnOnce(&str) -> Vec<Arc<Line>>) -> Vec<Line> {
        let ends = |fact: &&&FactLine| matches!(fact.kind(), FactKind::Ended | FactKind::StartFailed);
        // Of the cause; of a start that failed again and again, of the last attempt.
        let Some(cause) = self.cause() else { return Vec::new() };
        let ended = match ends(&&cause) {
            true => Some(cause),
            false => self.all.iter().filter(ends).rfind(|fact| fact.path == self.path).copied(),
        };
        let Some(ended) = ended else { return Vec::new() };
        let lines = lines(&ended.path);
        let its = lines.iter().filter(|line| line.path == ended.path && line.generation == ended.generation);
        let mut last: Vec<Line> = its.rev().take(LAST_LINES).map(|line| (**line).clone()).collect();
        last.reverse();
        // The in-memory log has whole lines, but it may have lost them, or their times, since the crash.
        let stored = ended.last_lines();
        let is_intact = last.len() >= stored.len() && last.iter().all(|line| line.at > 0);
        if is_intact || stored.is_empty() { last } else { stored }
    }
}

/// If the tree `path` gave up and has not been started since, returns the failure below it that made it give up.
fn failure_that_ended<'a>(run: &'a [FactLine], path: &str) -> Option<&'a FactLine> {
    let last_run = || run.iter().rev().take_while(|fact| !(fact.path == path && fact.is(FactKind::Starting)));
    let end = last_run().find(|fact| fact.path == path && fact.is(FactKind::TreeEnded))?;
    super::condition::cause_of_end(end).filter(|_| end.word("how") != Some("essential"))?;
    let below = |kind: FactKind| {
        last_run().find(|fact| fact.path != path && is_within(&fact.path, path) && fact.kind() == kind)
    };
    let failures = [below(FactKind::LimitExceeded), below(FactKind::StartFailed)];
    failures.into_iter().flatten().max_by_key(|fact| fact.seq)
}

/// The incidents that are nothing but a new daemon that takes over what runs.
fn takeovers(facts: &[FactLine]) -> HashSet<u64> {
    let adopted = facts.iter().filter(|fact| fact.is(FactKind::Adopted)).map(|fact| fact.incident);
    let mut found: HashSet<u64> = adopted.collect();
    let calm = |kind: &str| ["adopted", "starting", "started", "ready"].contains(&kind);
    for fact in facts.iter().filter(|fact| !calm(&fact.kind)) {
        found.remove(&fact.incident);
    }
    found
}

/// `a`, `a and b`, `a, b and 3 more`.
fn some(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [one, two] => format!("{one} and {two}"),
        [one, two, more @ ..] => format!("{one}, {two} and {} more", more.len()),
    }
}

/// What `woodward chaos` did to the process of which `cause` tells the end, if it was that.
fn injected<'a>(run: &'a [FactLine], cause: &FactLine) -> Option<&'a FactLine> {
    let killed = cause.is(FactKind::Ended) && cause.word("exit") == Some("SIGKILL") && !cause.flag("asked");
    let done = |fact: &&FactLine| {
        fact.is(FactKind::Chaos)
            && fact.path == cause.path
            && fact.generation == cause.generation
            && fact.text.contains("SIGKILL")
            && fact.at <= cause.at
    };
    run.iter().rfind(done).filter(|_| killed)
}

#[cfg(test)]
mod tests;
