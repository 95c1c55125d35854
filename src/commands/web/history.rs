//! Answers queries about trees whose daemon has exited, from the same histories that the command
//! line reads.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use woodward_host::os::clock;
use woodward_host::record::Line;
use woodward_host::record::analysis::availability::{self, Asked};
use woodward_host::record::analysis::incidents::{
    self, DEFAULT_COUNT, DEFAULT_RANGE, Incidents, MAX_COUNT, Query,
};
use woodward_host::record::analysis::why::{Known, explain};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::format::is_within;
use woodward_host::record::output::stores::Store;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::shell_quote;
use woodward_runtime::recovery::applied::Source;
use woodward_server::control::offline::{self, LastKnown};
use woodward_server::control::places::Host;
use woodward_server::control::stored_output;

/// The endpoints that a history can answer.
pub(super) const ENDPOINTS: &[&str] =
    &["why", "incidents", "events", "availability", "stretches", "strips"];

/// The location of the histories.
#[derive(Debug)]
pub(crate) struct Histories {
    pub host: Host,
    /// The value of `--state`.
    pub state: Option<PathBuf>,
    /// The value of `--socket`.
    pub socket: Option<PathBuf>,
}

/// Trees that are not running, chosen for one request. Its methods read files, so they may block.
pub(super) struct Stored {
    pub histories: Arc<Histories>,
    /// The IDs of the trees that are running.
    pub running: Vec<String>,
    /// The full paths that the request is about. There is at least one.
    pub paths: Vec<String>,
}

/// The part of a run's applied configuration that says how its trees were started.
#[derive(Deserialize)]
struct Started {
    sources: Vec<Source>,
    at: Option<String>,
}

impl Histories {
    /// Returns the last run of each tree that is not `running`.
    pub(super) fn last_runs(&self, running: &[String]) -> Vec<LastKnown> {
        offline::not_running(&self.host, self.state.as_deref(), false, running)
    }

    /// Returns the command that starts `tree` as it was started last. A reboot may have removed
    /// that information.
    fn start_command(&self, tree: &str) -> Option<String> {
        let kept = self.host.kept(self.state.as_deref());
        let history = kept.get(tree).and_then(|kept| kept.history.as_deref());
        if history.is_some_and(woodward_host::os::pacemaker::has_started_last_run) {
            return Some(format!("woodward cluster start {tree}"));
        }

        let runs = kept.into_values().filter_map(|kept| kept.run);
        let read = |run: PathBuf| std::fs::read(run.join("applied.json")).ok();
        let started =
            runs.filter_map(read).filter_map(|text| serde_json::from_slice::<Started>(&text).ok());
        let mut sources = started.filter(|run| run.at.is_none()).flat_map(|run| run.sources);
        let source = sources.find(|source| source.id == tree)?;
        let text =
            |path: &Path| std::path::absolute(path).unwrap_or_default().display().to_string();
        let mut words =
            vec!["woodward".to_owned(), "run".to_owned(), "-d".to_owned(), text(&source.file)];
        for (flag, path) in [("--socket", &self.socket), ("--state", &self.state)] {
            if let Some(path) = path {
                words.extend([flag.to_owned(), text(path)]);
            }
        }
        // The values of variables may be secrets.
        for (name, _) in &source.vars {
            words.extend(["--var".to_owned(), format!("{name}=VALUE")]);
        }
        Some(shell_quote(&words))
    }
}

impl Stored {
    /// Returns all recorded runs of the chosen trees.
    fn trees(&self) -> Vec<LastKnown> {
        let Histories { host, state, .. } = &*self.histories;
        let mut trees = offline::not_running_in_full(host, state.as_deref(), &self.running);
        trees.retain(|last| last.rows.iter().any(|row| self.paths.contains(&row.path)));
        trees
    }

    /// Returns the sources for a search of the output, and the events that explain them.
    pub(super) fn output(&self) -> (Vec<Store>, Vec<Line>, Vec<Vec<FactLine>>) {
        let Histories { host, state, .. } = &*self.histories;
        let trees = self.trees();
        let (stores, lines) = stored_output::find(host, state.as_deref(), &trees, &self.paths);
        (stores, lines, trees.into_iter().map(|last| last.all_events).collect())
    }

    /// Returns what a daemon would answer at one of the [`ENDPOINTS`].
    pub(super) fn answer(
        &self,
        address: &str,
        params: &[(String, String)],
    ) -> Result<Value, Failure> {
        let since = number::<u64>(params, "since")?;
        let now = clock::wall();
        if address == "incidents" {
            let until = number::<u64>(params, "until")?;
            let since = since.unwrap_or(until.unwrap_or(now).saturating_sub(DEFAULT_RANGE));
            let count = number::<usize>(params, "n")?.unwrap_or(DEFAULT_COUNT).min(MAX_COUNT);
            return Ok(json!(self.incidents(&Query {
                paths: self.paths.clone(),
                since,
                until,
                count
            })?));
        }

        let trees = self.trees();
        let mut answers = Vec::new();
        for path in &self.paths {
            let last = trees.iter().find(|last| last.rows.iter().any(|row| row.path == *path));
            let unknown =
                || Failure::usage(format!("cannot find {path}: no such path in the history"));
            let last = last.ok_or_else(unknown)?;

            let asked = Asked { path, since, now };
            answers.push(match address {
                "why" => self.why(last, path, number(params, "zone")?.unwrap_or(0)),
                "availability" => {
                    json!(availability::availability_in(&last.timelines(now), &asked))
                }
                "stretches" => json!(availability::stretches_in(&last.timelines(now), &asked)),
                "strips" => {
                    json!(availability::strips::strips(&last.timelines(now), &asked))
                }
                _ => {
                    let is_wanted = |fact: &&FactLine| {
                        is_within(&fact.path, path) && fact.at >= since.unwrap_or(0)
                    };
                    let events: Vec<&FactLine> = last.all_events.iter().filter(is_wanted).collect();
                    let count = number::<usize>(params, "n")?.unwrap_or(usize::MAX);
                    json!(events[events.len().saturating_sub(count)..])
                }
            });
        }

        Ok(answers.into_iter().reduce(merge).unwrap_or_default())
    }

    fn why(&self, last: &LastKnown, path: &str, zone: i32) -> Value {
        let known = Known {
            path,
            facts: last.last_run_events(),
            rows: &[],
            lines: &[],
            now: clock::wall(),
            zone,
        };
        let tree = ChildPath::new(path).tree();
        let mut why = json!(explain(&known));
        why["last_seen"] = json!(last.last_seen);
        why["start_command"] = json!(self.histories.start_command(tree));
        why
    }

    fn incidents(&self, query: &Query) -> Result<Incidents, Failure> {
        let mut found = Incidents { since: query.since, ..Incidents::default() };
        for (name, kept) in
            offline::histories(&self.histories.host, self.histories.state.as_deref())
        {
            if self.running.iter().any(|tree| is_within(tree, &name)) {
                continue;
            }
            match incidents::of_history(kept.history.as_deref(), kept.run.as_deref(), query) {
                Ok(more) => found = found.merge(more),
                Err(error) if self.paths.iter().any(|path| is_within(path, &name)) => {
                    let message = format!("cannot read the history of {name}: {error}");
                    return Err(Failure::new(Code::Failed, message));
                }
                Err(_) => {}
            }
        }
        Ok(found.limited(query.count))
    }
}

/// Combines two answers of one endpoint that are about different trees.
pub(super) fn merge(mut one: Value, other: Value) -> Value {
    if let (Ok(first), Ok(second)) = (Incidents::deserialize(&one), Incidents::deserialize(&other))
    {
        return json!(first.merge(second));
    }
    let list = if one.is_array() { "" } else { "/rows" };
    if let (Some(Value::Array(items)), Some(Value::Array(more))) =
        (one.pointer_mut(list), other.pointer(list))
    {
        items.extend(more.iter().cloned());
    }
    one
}

fn number<T: std::str::FromStr>(
    params: &[(String, String)],
    name: &str,
) -> Result<Option<T>, Failure> {
    let text =
        params.iter().find(|(key, text)| key == name && !text.is_empty()).map(|(_, text)| text);
    let invalid =
        || Failure::usage(format!("cannot handle the request: `{name}=` is not a valid number"));
    text.map(|text| text.parse().map_err(|_| invalid())).transpose()
}
