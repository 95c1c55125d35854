//! The part of `units apply` that systemd cannot do. The file of a supervised unit does not describe its services, so their
//! changes are applied by the unit's daemon, as a revision.

use std::path::Path;

use hyper::Method;

use crate::cli::running::apply::pending_changes;
use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::Step;
use crate::control::target::{self, invalid_response};
use crate::daemon::existing::keeper_of;
use crate::daemon::trees::{absolute, through_links};
use crate::record::format::printable;
use crate::runtime::apply::{Forecast, What};
use crate::tools::systemd::systemctl::Manager;
use crate::units::read::Loaded;
use crate::units::supervised::RunCommand;
use crate::util::report::{Code, Failure, print_stderr};

/// A running supervised unit whose daemon applies the tree file.
pub(super) struct Supervised {
    pub unit: String,
    client: Client,
    endpoint: Endpoint,
    /// The query that names the tree file and the variables.
    query: String,
    has_new_variables: bool,
}

impl Supervised {
    /// Finds the daemon of an active unit, if both its `old` and its `new` file are those of a supervised unit.
    pub(super) fn find(
        manager: &Manager,
        unit: &str,
        old: &Loaded,
        new: &Loaded,
    ) -> Result<Option<Supervised>, Failure> {
        let Some((old, new)) = RunCommand::of(old).zip(RunCommand::of(new)) else { return Ok(None) };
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
        let mut query =
            format!("file={}", encode(&absolute(&through_links(Path::new(&source))).to_string_lossy()));
        // All variables are sent, because the old file may have been installed without being deployed.
        for (name, value) in &new.variables {
            query += &format!("&var.{}={}", encode(name), encode(&expand(value)));
        }
        let silent = || {
            let error = format!("cannot apply the tree to {unit}: its daemon does not answer");
            Failure::new(Code::TryAgain, error).hint(format!("check it with systemctl status {unit}"))
        };
        let client = Client::find(None, &target::host()).map_err(|_| silent())?;
        let is_its =
            |endpoint: &&Endpoint| keeper_of(endpoint.daemon.pid.cast_signed()).to_string() == keeper;
        let endpoint = client.endpoints().iter().find(is_its).ok_or_else(silent)?.clone();
        Ok(Some(Supervised {
            unit: unit.to_owned(),
            client,
            endpoint,
            query,
            has_new_variables: old.variables != new.variables,
        }))
    }

    /// Returns a summary of what the daemon would do, or `None` if nothing changes.
    pub(super) fn predict(&self) -> Result<Option<String>, Failure> {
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
                lines.iter().for_each(|line| print_stderr(printable(&line.text)));
                Err(problem.into())
            }
            _ => {
                let error =
                    format!("cannot get the result from {}: lost the connection to its daemon", self.unit);
                Err(Failure::new(Code::TryAgain, error).hint("run the same command again"))
            }
        }
    }

    fn request(&self, dry_run: bool) -> Result<Vec<Step>, Failure> {
        // After a failure the daemon must not keep values that the installed unit does not have.
        let rollback = self.has_new_variables && !dry_run;
        let uri = format!("/v1/apply?dry_run={dry_run}&rollback={rollback}&{}", self.query);
        let mut steps = Vec::new();
        self.client.stream(&Method::POST, vec![(&self.endpoint, uri)], |json| {
            steps.push(serde_json::from_str(json).map_err(|error| invalid_response(&error))?);
            Ok(())
        })?;
        Ok(steps)
    }
}
