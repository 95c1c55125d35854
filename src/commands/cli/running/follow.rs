//! Sends a change to a daemon, and prints its forecast, its progress and its outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{Marks, Notice};
use woodward_host::record::format::printable;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::plan::diff::Effect;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::secrets::HIDDEN;
use woodward_model::util::values::list_first;
use woodward_runtime::apply::{PathForecast, Waits, What};
use woodward_runtime::plans::values::ChangedValue;
use woodward_runtime::verdict::waiting::describe;
use woodward_server::control::api::requests::Operation;
use woodward_server::control::api::{Forecast, Step, requests};
use woodward_server::control::client::{Client, Endpoint, REQUESTER_VARIABLE};

use crate::cli::deploy::cluster::locate_remote;
use crate::cli::inspect::revisions::changed_code_notes;
use crate::operations::own_wait;
use crate::operations::wait::WaitMonitor;
use crate::ui::progress::{Activity, ProgressPrinter, is_about_busy};
use crate::ui::style::{Style, WIDTH};

/// A line names at most this many changed keys, or services that are not up.
const MAX_NAMED: usize = 3;
/// How long a client waits for the next daemon.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it then asks for the outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The line on standard error by which a command under `-H` tells the bridge that the daemon has
/// read the files.
pub(in crate::cli) const FILES_READ: &str = r#"{"files_read":true}"#;

/// Options for printing the progress of an apply.
pub(in crate::cli) struct Output {
    pub json: bool,
    pub wait: bool,
    pub several_trees: bool,
}

/// Sends the request to these daemons, and prints each forecast, the events and the outcome.
pub(in crate::cli) fn send_and_follow(
    client: &Client,
    endpoints: Vec<&Endpoint>,
    operation: &Operation,
    output: &Output,
    wait: &WaitMonitor,
) -> Result<Code, Failure> {
    if !operation.is_dry_run() {
        own_wait::report_at_interrupt(
            "interrupted, but the change is not cancelled: the daemon goes on with it\n\
             hint: see its outcome with woodward revisions, and go back with woodward rollback"
                .to_owned(),
        );
    }

    let mut worst = Code::Done;
    for endpoint in endpoints {
        let mut follower = Follower::new(endpoint, operation, output, wait);
        wait.waiting_for("the daemon to check and prepare the change");
        let mut tells_bridge = !output.json && std::env::var_os(REQUESTER_VARIABLE).is_some();
        let streamed = own_wait::stream(client, endpoint, operation.clone(), |json, step| {
            if tells_bridge {
                tells_bridge = false;
                report::print_stderr(FILES_READ);
            }
            let text = follower.step(step);
            report::print(&if output.json { format!("{json}\n") } else { text });
        });
        follower.print_summaries(client);
        // A failure in one daemon must not keep the request from reaching the others.
        if let Err(failure) = follower.finish(client, streamed) {
            failure.report();
            if worst == Code::Done {
                worst = failure.code;
            }
        }
    }
    Ok(worst)
}

/// Follows the response of one daemon.
struct Follower<'a> {
    endpoint: &'a Endpoint,
    operation: &'a Operation,
    output: &'a Output,
    wait: &'a WaitMonitor,
    style: Style,
    printer: ProgressPrinter,
    /// The one-shots with `apply_first` that have run or are running.
    ran_first: BTreeSet<String>,
    /// The path of the last of them and the text of its start, until its result is known.
    running_first: Option<(String, String)>,
    forecasts: Vec<Forecast>,
    /// The trees that run, each with the error if its change has failed.
    running: Vec<(String, Option<String>)>,
    /// The trees that do not run here, each with its summary.
    inactive: Vec<(String, String)>,
    revisions: BTreeMap<String, u64>,
    is_rolling_back: bool,
    has_outcome: bool,
    /// Whether the daemon has left out an invalid tree, which no revision shows.
    has_invalid_tree: bool,
    /// Whether the probe of a service has reached another process.
    has_taken_port: bool,
}

impl<'a> Follower<'a> {
    fn new(
        endpoint: &'a Endpoint,
        operation: &'a Operation,
        output: &'a Output,
        wait: &'a WaitMonitor,
    ) -> Follower<'a> {
        let style = Style::for_stdout();
        let path = endpoint.daemon.trees.first().map(String::as_str).unwrap_or_default();
        let mut printer = ProgressPrinter::new(Activity::Apply, path, output.wait, style);
        printer.leaves_out_up = true;

        Follower {
            endpoint,
            operation,
            output,
            wait,
            style,
            printer,
            ran_first: BTreeSet::new(),
            running_first: None,
            forecasts: Vec::new(),
            running: Vec::new(),
            inactive: Vec::new(),
            revisions: BTreeMap::new(),
            is_rolling_back: false,
            has_outcome: false,
            has_invalid_tree: false,
            has_taken_port: false,
        }
    }

    /// Takes note of a step, and returns its text.
    fn step(&mut self, step: Step) -> String {
        self.wait.note(&step);
        self.has_outcome |= matches!(step, Step::Outcome { .. });
        self.has_invalid_tree |=
            matches!(&step, Step::Fact(fact) if fact.part::<Notice<'_>>().invalid_tree.is_some());
        if let Step::Fact(fact) = &step
            && let Marks { followed: true, revision: Some(number), .. } = fact.marks()
        {
            self.revisions.insert(ChildPath::new(&fact.path).tree().to_owned(), number);
        }
        match step {
            Step::Forecast(forecast) => self.forecast(forecast),
            Step::Fact(fact)
                if fact.marks().apply_first && fact.has_kind(EventKind::StartedByApply) =>
            {
                self.wait.waiting_for(format!("{} to finish", fact.path));
                let earlier = self.end_first_run();
                self.ran_first.insert(fact.path.clone());
                self.running_first = Some((fact.path, fact.text));
                earlier
            }
            Step::Fact(fact) if fact.marks().apply_first => {
                self.running_first = None;
                self.style.for_locale(&format!("{}  {}\n", fact.path, fact.text))
            }
            Step::Fact(fact) if is_about_busy(&fact) => {
                self.wait.look_for_busy_services(&self.endpoint.socket, &fact.path);
                self.style.for_locale(&format!("{}  {}\n", fact.path, printable(&fact.text)))
            }
            Step::Fact(fact) if fact.part::<Notice<'_>>().port_taken => {
                self.has_taken_port = true;
                self.progress(Step::Fact(fact))
            }
            Step::Fact(fact) if fact.part::<Notice<'_>>().notice => {
                self.style.for_locale(&format!("note: {}\n", printable(&fact.text)))
            }
            Step::Fact(fact) if fact.marks().followed => {
                let is_in_summary = self.output.wait && fact.text == self.subject(&fact.path);
                if is_in_summary { String::new() } else { format!("{}\n", printable(&fact.text)) }
            }
            Step::Outcome { .. } => self.unfinished_first_run() + &self.progress(step),
            step => self.progress(step),
        }
    }

    /// Returns the name of a tree in its summary, such as `revision 2 of shop`.
    fn subject(&self, tree: &str) -> String {
        self.revisions
            .get(tree)
            .map_or_else(|| tree.to_owned(), |number| format!("revision {number} of {tree}"))
    }

    /// Returns the line of the one-shot that was running first. The change goes on only if that has
    /// succeeded.
    fn end_first_run(&mut self) -> String {
        self.running_first.take().map(|(path, _)| format!("{path}  done\n")).unwrap_or_default()
    }

    /// Returns the line of a one-shot that has run first, for a change that has got no further.
    fn unfinished_first_run(&mut self) -> String {
        self.running_first
            .take()
            .map(|(path, text)| format!("{path}  {text}\n"))
            .unwrap_or_default()
    }

    fn forecast(&mut self, forecast: Forecast) -> String {
        let mut text = self.end_first_run();
        if self.forecasts.iter().any(|earlier| earlier.tree == forecast.tree)
            && !self.is_rolling_back
        {
            self.is_rolling_back = true;
            text.push_str("the apply failed; rolling back\n");
        }

        if self.output.wait && !self.operation.is_dry_run() {
            let values = forecast.paths.iter().flat_map(|path| &path.values);
            let files: BTreeSet<String> = values.filter_map(describe_file).collect();
            text.extend(files);
            text.extend(forecast.paths.iter().filter_map(|path| self.expect(path)));
        } else {
            if self.output.several_trees {
                text.push_str(&format!("{}:\n", forecast.tree));
            }
            text.push_str(&format_forecast(&forecast));
        }

        self.forecasts.push(forecast);
        let trees = self.forecasts.iter().map(|one| one.tree.clone()).collect();
        self.wait.waiting_for_paths(&self.endpoint.socket, trees);
        self.style.for_locale(&text)
    }

    /// Prepares the line of a path. Returns it if the path changes without a stop or a start.
    fn expect(&mut self, path: &PathForecast) -> Option<String> {
        let reason = match (path.what, changed_keys(path)) {
            (What::Stay, keys) => return Some(format!("{}  {} changed\n", path.path, keys?)),
            (What::Stop, _) => Some("removed".to_owned()),
            (_, Some(keys)) => Some(format!("{keys} changed")),
            (_, None) => path.with.as_ref().map(|with| format!("with {with}")),
        };

        if !path.supervisor && !self.ran_first.contains(&path.path) {
            self.printer.expect(&path.path, path.what, reason);
            self.printer.set_in_turn(&path.path, path.in_turn);
        }
        None
    }

    fn progress(&mut self, step: Step) -> String {
        let output = self.output;

        // Without a heading, the lines would appear to come from the service or the release that
        // was named last.
        let heading = match &step {
            Step::Outcome { lines, .. } if !lines.is_empty() => {
                let release = if self.is_rolling_back { " in the failed release" } else { "" };
                format!("{}last output of {}{release}:\n", self.printer.flush(), lines[0].path)
            }
            _ => String::new(),
        };
        let text = heading + &self.printer.step(&step, clock::wall());

        match step {
            Step::Outcome { path, row: Some(row), problem, .. }
                if output.wait && row.state == State::Up =>
            {
                // A running root does not mean that its services are up, so the summary is made
                // later.
                self.running.push((path, problem.map(|problem| problem.message)));
                text
            }
            Step::Outcome { path, problem: None, .. } if output.wait && !output.json => {
                // The tree may be a failover group that runs elsewhere, which is looked up later.
                let last = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
                self.inactive.push((path, text[last..].to_owned()));
                text[..last].to_owned()
            }
            // A standby node has no row for the tree.
            Step::Outcome { path, row: None, problem: None, .. }
                if !matches!(
                    self.operation,
                    Operation::Apply(requests::Apply { remove: Some(_), .. })
                ) =>
            {
                text.replace(
                    &format!("{path} is gone"),
                    &format!("{path} does not run on this host now"),
                )
            }
            _ => text,
        }
    }

    fn print_summaries(&mut self, client: &Client) {
        let endpoint = self.endpoint;
        if !self.output.json {
            self.print_running_summaries(client);
        }
        for (tree, summary) in self.inactive.drain(..) {
            let elsewhere = locate_remote(client, endpoint, &tree);
            let standby = |(_, line)| format!("applied on this standby node only; {line}\n");
            report::print(&elsewhere.map_or(summary, standby));
        }
    }

    /// Prints the remaining lines of progress, the notes of a dry run, and the summary of each
    /// running tree.
    fn print_running_summaries(&mut self, client: &Client) {
        let endpoint = self.endpoint;
        report::print(&(self.unfinished_first_run() + &self.printer.flush()));

        if self.operation.is_dry_run() {
            for forecast in &self.forecasts {
                let stays = |path: &String| {
                    forecast.paths.iter().all(|it| it.path != *path || it.what == What::Stay)
                };
                report::print(&changed_code_notes(client, endpoint, &forecast.tree, &stays));
            }
        }

        let digest = self.forecasts.last().and_then(|last| last.digest.as_ref());
        if let Some(digest) = digest
            && matches!(self.operation, Operation::Apply(_))
        {
            report::print(&format!("to apply exactly this, add --expect {digest}\n"));
        }

        for (tree, error) in &self.running {
            let succeeded = error.is_none();
            let forecast =
                self.forecasts.iter().rfind(|forecast| succeeded && forecast.tree == *tree);
            let is_certain = (succeeded || self.is_rolling_back) && !self.has_taken_port;
            let subject = if succeeded { self.subject(tree) } else { tree.clone() };
            let error = error.as_deref();
            let summary =
                final_summary(client, endpoint, tree, &subject, forecast, is_certain, error);
            report::print(&self.style.for_locale(&summary));
        }
    }

    /// Returns the result of the request. If the response was cut off, it asks the next daemon.
    fn finish(self, client: &Client, streamed: Result<(), Failure>) -> Result<(), Failure> {
        let Follower {
            endpoint,
            operation,
            output,
            printer,
            forecasts,
            revisions,
            has_outcome,
            ..
        } = self;
        let ended = streamed.and_then(|()| {
            if has_outcome {
                printer.finish()
            } else if operation.is_dry_run() {
                Ok(())
            } else {
                let error = "cannot get the result of apply: lost the connection to the daemon";
                Err(Failure::new(Code::TryAgain, error)
                    .hint("repeat the command, which is safe, or check woodward revisions"))
            }
        });
        // Only the daemon that was lost could report whether the variables were saved, or what
        // became of other trees.
        let is_known = !self.has_invalid_tree
            && !revisions.is_empty()
            && forecasts.iter().all(|forecast| revisions.contains_key(&forecast.tree));
        let saves = matches!(
            operation,
            Operation::Apply(requests::Apply { save: true, .. })
                | Operation::Set(requests::Set { save: true, .. })
        );
        let can_follow = is_known && !has_outcome && output.wait && !saves;
        if can_follow && let Some(result) = follow_again(client, endpoint, &revisions, output) {
            return result;
        }
        ended
    }
}

/// Waits for the stored outcome of a revision, after the connection that was to report it has been
/// lost. Returns `None` if no daemon can determine it.
fn stored_outcome(
    client: &Client,
    endpoint: &Endpoint,
    tree: &str,
    number: u64,
) -> Option<Result<(), Failure>> {
    let mut answered = clock::now();
    loop {
        match client.call(endpoint, requests::Revisions::of(tree)) {
            Ok(all) => {
                answered = clock::now();
                let find = |number: u64| all.iter().find(|revision| revision.number == number);
                let revision = find(number)?;
                if !revision.pending {
                    let (Some(error), Some(code)) = (&revision.error, revision.code) else {
                        return Some(Ok(()));
                    };

                    let rollback = match revision.rolled_back_by.and_then(find).map(|it| &it.error)
                    {
                        Some(None) => "; rolled back to the previous configuration".to_owned(),
                        Some(Some(also)) => format!("\nthe rollback failed too: {also}"),
                        None => String::new(),
                    };
                    let problem = Failure::new(
                        Code::of_failure(code),
                        format!("cannot apply revision {number} of {tree}: {error}{rollback}"),
                    );
                    return Some(Err(
                        problem.hint(format!("see what runs now with woodward revisions {tree}"))
                    ));
                }
            }
            Err(problem) if problem.code == Code::Usage => return None,
            Err(_) if clock::now().since(answered) > RECONNECT_TIMEOUT => return None,
            Err(_) => {}
        }

        Client::pause(POLL_INTERVAL);
    }
}

/// Follows the revisions of a request through the next daemon. Returns `None` unless the outcome of
/// each is known.
fn follow_again(
    client: &Client,
    endpoint: &Endpoint,
    revisions: &BTreeMap<String, u64>,
    output: &Output,
) -> Option<Result<(), Failure>> {
    let mut result = Ok(());
    for (tree, &number) in revisions {
        report::print_stderr(format_args!(
            "lost the connection to the daemon; waiting for the outcome of revision {number} of {tree}"
        ));
        let outcome = stored_outcome(client, endpoint, tree, number)?;

        if output.json {
            let problem = outcome.clone().err();
            let line = serde_json::json!(Step::Outcome {
                path: tree.clone(),
                row: None,
                problem,
                lines: Vec::new(),
                cut: None,
                revision: Some(number.into()),
            });
            report::print(&format!("{line}\n"));
        } else if outcome.is_ok() {
            report::print(&final_summary(client, endpoint, tree, tree, None, true, None));
        }

        result = result.and(outcome);
    }
    Some(result)
}

/// Returns the last lines for a running tree: which changes are not in effect yet, and which
/// services are not up. Unless it `is_certain`, a tree whose services all look ready is only said
/// to be running. The result is empty if the `error` that follows names the same services.
fn final_summary(
    client: &Client,
    endpoint: &Endpoint,
    tree: &str,
    subject: &str,
    forecast: Option<&Forecast>,
    is_certain: bool,
    error: Option<&str>,
) -> String {
    let request = requests::Status::rows(tree);
    // A tree whose change has failed may have exited, which the error then explains.
    let rows = match error {
        Some(_) => client.call(endpoint, request).ok(),
        None => client.call_or_warn(endpoint, request, &format!("the status of {tree}")),
    };
    let Some(rows) = rows else { return String::new() };
    let pending = forecast
        .into_iter()
        .flat_map(|it| pending_changes(client, endpoint, it))
        .map(|line| line + "\n");
    let down: Vec<&ChildState> =
        rows.iter().filter(|row| row.kind != Kind::Supervisor && !row.is_as_planned()).collect();
    let named: Vec<String> = down.iter().take(MAX_NAMED).map(|row| describe(row)).collect();
    let is_unchanged = forecast.is_some_and(|forecast| !forecast.paths.iter().any(is_affected));
    let summary = match down.len() {
        0 if is_certain && is_unchanged => format!("{subject} is up; no service has changed\n"),
        0 if is_certain => format!("{subject} is up\n"),
        0 => format!("{subject} is running\n"),
        1..=MAX_NAMED if error.is_some_and(|error| error.contains(&named.join("; "))) => {
            return String::new();
        }
        1..=MAX_NAMED => format!("{subject} is running, but {}\n", named.join("; ")),
        all => {
            format!(
                "{subject} is running, but {}; {} more are not up\n",
                named.join("; "),
                all - MAX_NAMED
            )
        }
    };
    pending.chain([summary]).collect()
}

/// Returns a line for each service that needs a restart for its changes to take effect.
pub(in crate::cli) fn pending_changes(
    client: &Client,
    endpoint: &Endpoint,
    forecast: &Forecast,
) -> Vec<String> {
    let pending: Vec<_> =
        forecast.paths.iter().filter_map(|it| Some((&it.path, pending_change(it)?))).collect();
    if pending.is_empty() {
        return Vec::new();
    }

    // The next run of a job uses the change by itself, and a restart would kill the present run.
    let status = requests::Status { compact: true, ..requests::Status::of(&forecast.tree) };
    let Some(report) = client.call_or_warn(endpoint, status, "the pending changes") else {
        return Vec::new();
    };
    let rows = report.rows;
    let jobs: BTreeSet<&String> =
        rows.iter().filter(|row| row.schedule().is_some()).map(|row| &row.path).collect();
    pending.into_iter().filter(|(path, _)| !jobs.contains(path)).map(|(_, line)| line).collect()
}

/// Returns a line that names the changed keys that take effect only after a restart, if there are
/// any.
fn pending_change(path: &PathForecast) -> Option<String> {
    let pending = path.changed.iter().filter(|changed| changed.change.effect != Effect::Now);
    let keys: Vec<&str> = pending.map(|changed| changed.change.key.as_str()).collect();
    (path.what == What::Stay && path.generation != 0 && !keys.is_empty()).then(|| {
        format!("not in effect until the next start of {}: {}", path.path, keys.join(", "))
    })
}

fn is_affected(path: &PathForecast) -> bool {
    path.what != What::Stay || !path.changed.is_empty() || !path.values.is_empty()
}

/// Lists the keys of a path that have changed, such as `command, nice`.
fn changed_keys(path: &PathForecast) -> Option<String> {
    let mut keys: Vec<&str> =
        path.changed.iter().map(|changed| changed.change.key.as_str()).collect();
    if keys.is_empty() {
        keys.extend(path.values.iter().map(|value| value.key.as_str()));
    }

    (!keys.is_empty()).then(|| list_first(&keys, MAX_NAMED))
}

/// Formats a forecast in groups: stay, restart, start and stop. Each group shows its number of
/// services, and lists the paths that are affected. An empty group is left out.
fn format_forecast(forecast: &Forecast) -> String {
    let waits: BTreeMap<&str, &Waits> = forecast.waits.iter().map(|it| (&*it.path, it)).collect();
    let mut out = String::new();
    for what in What::ALL {
        let mut lines = String::new();
        for path in forecast.paths.iter().filter(|path| path.what == what) {
            let why = reason(path);
            if (what == What::Stay || path.supervisor) && why.is_empty() && path.values.is_empty() {
                continue;
            }

            lines.push_str(format!("  {}  {why}", path.path).trim_end());
            lines.push('\n');
            lines.extend(
                path.values
                    .iter()
                    .filter(|value| is_informative(path, value))
                    .map(format_changed_value),
            );
            for clause in waits.get(&*path.path).map(|it| it.describe()).unwrap_or_default() {
                lines.push_str(&format!("    {}\n", printable(&clause)));
            }
        }

        match forecast.number(what) {
            0 if lines.is_empty() => {}
            0 => out += &format!("{what}\n{lines}"),
            count => out += &format!("{what} {count}\n{lines}"),
        }
    }
    out
}

/// Returns false for a key that the path's own line names, and whose values look alike because they
/// are masked.
fn is_informative(path: &PathForecast, value: &ChangedValue) -> bool {
    let is_masked = [&value.from, &value.to].iter().all(|text| text.as_deref() == Some(HIDDEN));
    !is_masked || path.changed.iter().all(|changed| changed.change.key != value.key)
}

/// Returns the line of a value that stands for a named file.
fn describe_file(value: &ChangedValue) -> Option<String> {
    let change = match (&value.from, &value.to) {
        (None, _) => "new",
        (_, None) => "removed",
        _ => "changed",
    };
    Some(format!("{change} file: {}\n", printable(value.file()?)))
}

/// Formats a changed value, such as `memory_max  "1G" -> "2G"`. Long values are printed on separate
/// lines.
fn format_changed_value(value: &ChangedValue) -> String {
    if let Some(line) = describe_file(value) {
        return format!("    {line}");
    }
    let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "(not set)".to_owned());
    let (from, to) = (text(&value.from), text(&value.to));
    if value.key.len() + from.chars().count() + to.chars().count() < WIDTH - 10 {
        format!("    {}  {from} -> {to}\n", value.key)
    } else {
        format!("    {}\n      - {from}\n      + {to}\n", value.key)
    }
}

/// Returns why the apply affects a path, such as `command (acs.toml:12)` or
/// `restarts with acs/naming`.
fn reason(path: &PathForecast) -> String {
    let mut reasons: Vec<String> =
        path.with.iter().map(|with| format!("restarts with {with}")).collect();
    for changed in &path.changed {
        let place = changed.place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
        let then = match (path.what, changed.change.effect) {
            (What::Restart, _) | (_, Effect::Now) => "",
            (_, Effect::NextStart) => " at the next start",
            (_, Effect::Restart) => " at the next start: not restarted now",
        };
        reasons.push(format!("{}{place}{then}", changed.change.key));
    }
    if path.in_turn {
        reasons.push("restarted one at a time, while the others keep running".to_owned());
    }
    reasons.join(", ")
}

#[cfg(test)]
mod tests {
    use woodward_model::plan::diff::Change;
    use woodward_runtime::apply::Changed;

    use super::*;

    fn path(path: &str, what: What, with: Option<&str>, keys: &[(&str, Effect)]) -> PathForecast {
        let changed = keys.iter().map(|(key, effect)| Changed {
            change: Change { key: (*key).to_owned(), effect: *effect },
            place: Some("acs.toml:12".to_owned()),
        });
        PathForecast {
            path: path.to_owned(),
            supervisor: path == "acs",
            what,
            with: with.map(str::to_owned),
            changed: changed.collect(),
            values: Vec::new(),
            generation: 1,
            in_turn: false,
        }
    }

    #[test]
    fn old_and_new_values_are_shown() {
        let value = |key: &str, from: Option<&str>, to: &str| ChangedValue {
            key: key.to_owned(),
            from: from.map(str::to_owned),
            to: Some(to.to_owned()),
        };
        assert_eq!(format_changed_value(&value("nice", None, "5")), "    nice  (not set) -> 5\n");
        let long = "x".repeat(60);
        assert_eq!(
            format_changed_value(&value("command", Some("[\"a\"]"), &long)),
            format!("    command\n      - [\"a\"]\n      + {long}\n")
        );
    }

    #[test]
    fn an_empty_group_is_left_out() {
        let paths = vec![
            path("acs", What::Stay, None, &[("intensity", Effect::Now)]),
            path("acs/naming", What::Restart, None, &[("command", Effect::Restart)]),
            path("acs/cdb", What::Restart, Some("acs/naming"), &[]),
            path("acs/log", What::Stay, None, &[]),
            path("acs/held", What::Stay, None, &[("command", Effect::Restart)]),
            path("acs/new", What::Start, None, &[]),
        ];
        let shown = format_forecast(&Forecast::new("acs".to_owned(), paths));
        let expected = "stay 2
  acs  intensity (acs.toml:12)
  acs/held  command (acs.toml:12) at the next start: not restarted now
restart 2
  acs/naming  command (acs.toml:12)
  acs/cdb  restarts with acs/naming
start 1
  acs/new
";
        assert_eq!(shown, expected);
    }
}
