//! The part of `units apply` that systemd cannot do. The file of a supervised unit does not
//! describe its services, so their changes are applied by the unit's daemon, as a revision.

use std::path::Path;

use woodward_formats::units::read::Loaded;
use woodward_formats::units::supervised::RunCommand;
use woodward_host::record::format::printable;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_runtime::apply::What;
use woodward_server::control::api::{Command, Forecast, Step, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::daemon::trees::{absolute, through_links};

use crate::cli::running::apply::pending_changes;
use crate::systemd::installed::daemon_of;
use crate::systemd::systemctl::Manager;

/// A running supervised unit whose daemon applies the tree file.
pub(super) struct Supervised {
    pub unit: String,
    /// Whether it applies the tree file before the other units change.
    pub is_first: bool,
    /// What its daemon would change.
    pub summary: Option<String>,
    client: Client,
    endpoint: Endpoint,
    /// The apply with the tree file and the variables.
    request: requests::Apply,
    has_new_variables: bool,
}

impl Supervised {
    /// Finds the daemon of an active unit, if both its `old` and its `new` file are those of a
    /// supervised unit. `given` names the variables on the command line.
    pub(super) fn find(
        manager: &Manager,
        old: &Loaded,
        new: &Loaded,
        given: &[String],
        is_first: bool,
    ) -> Result<Option<Supervised>, Failure> {
        let unit = new.name.full.as_str();
        let Some((old, new)) = RunCommand::of(old).zip(RunCommand::of(new)) else {
            return Ok(None);
        };
        let keeper = manager.systemctl(&["show", "--value", "--property=MainPID"], [unit])?;
        // A unit that is waiting for its restart will read the new file then.
        if keeper == "0" {
            return Ok(None);
        }
        let instance = unit
            .strip_suffix(".service")
            .and_then(|stem| stem.split_once('@'))
            .map_or("", |(_, instance)| instance);
        let expand = |word: &str| {
            word.split("%%").map(|part| part.replace("%i", instance)).collect::<Vec<_>>().join("%")
        };
        let source = expand(new.words.get(2).map_or("", String::as_str));
        let file = absolute(&through_links(Path::new(&source)));
        let mut request = requests::Apply { file: Some(file), ..requests::Apply::default() };

        // Sending an unchanged variable would replace the value that an operator has set with
        // `woodward apply`.
        let is_sent = |(name, value): &(&String, &String)| {
            given.contains(name) || old.variables.get(*name) != Some(*value)
        };
        for (name, value) in new.variables.iter().filter(is_sent) {
            request.variables.push((name.clone(), expand(value)));
        }

        let (client, endpoint) = daemon_of(unit, &keeper)?;
        let mut supervised = Supervised {
            unit: unit.to_owned(),
            is_first,
            summary: None,
            client,
            endpoint,
            request,
            has_new_variables: old.variables != new.variables,
        };
        supervised.summary = supervised.predict()?;
        Ok(Some(supervised))
    }

    /// Starts a child that has failed. The result is left to the verdict.
    pub(super) fn start(&self, path: &str) {
        // The daemon's name for the tree lacks the instance of a template.
        let tree = self
            .endpoint
            .daemon
            .trees
            .first()
            .map(|tree| ChildPath::new(tree).tree())
            .unwrap_or_default();
        let below = path.split_once('/').map_or("", |(_, below)| below);

        let _ = self.client.steps(
            &self.endpoint,
            requests::ChildCommand::new(Command::Start).for_path(&format!("{tree}/{below}")),
        );
    }

    /// Returns a summary of what the daemon would do, or `None` if nothing changes.
    fn predict(&self) -> Result<Option<String>, Failure> {
        let changes = |forecast: &Forecast| {
            forecast.paths.iter().any(|path| path.what != What::Stay || !path.changed.is_empty())
        };
        Ok(self.request(true)?.into_iter().find_map(|step| match step {
            Step::Forecast(forecast) if changes(&forecast) => {
                let pending = pending_changes(&self.client, &self.endpoint, &forecast);
                Some([vec![forecast.count()], pending].concat().join("; "))
            }
            _ => None,
        }))
    }

    /// Applies the tree file and waits for the result, as `woodward apply` does.
    pub(super) fn apply(&self) -> Result<(), Failure> {
        match self.request(false)?.pop() {
            Some(Step::Outcome { problem: None, .. }) => Ok(()),
            Some(Step::Outcome { problem: Some(problem), lines, .. }) => {
                for line in &lines {
                    print_stderr(printable(&line.text));
                }
                Err(problem)
            }
            _ => {
                let error = format!(
                    "cannot get the result from {}: lost the connection to its daemon",
                    self.unit
                );
                Err(Failure::new(Code::TryAgain, error).hint("run the same command again"))
            }
        }
    }

    fn request(&self, dry_run: bool) -> Result<Vec<Step>, Failure> {
        // After a failure the daemon must not keep values that the installed unit does not have.
        let rollback = self.has_new_variables && !dry_run;
        let mut request = requests::Apply { rollback, ..self.request.clone() };
        request.terms.dry_run = dry_run;
        self.client.steps(&self.endpoint, request)
    }
}
