//! The part of `units apply` that systemd cannot do. The file of a supervised unit does not describe its services, so their
//! changes are applied by the unit's daemon, as a revision.

use std::collections::BTreeSet;
use std::path::Path;

use hyper::Method;

use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::Step;
use crate::control::target::{self, invalid_response};
use crate::daemon::existing::keeper_of;
use crate::daemon::trees::{absolute, through_links};
use crate::record::format::printable;
use crate::runtime::apply::{Forecast, What};
use crate::tools::systemd::systemctl::Manager;
use crate::units::Mode;
use crate::units::manifest::File;
use crate::util::report::{Code, Failure, print_stderr};

/// A supervised unit that keeps running through a `units apply`.
pub(super) struct Supervised {
    pub unit: String,
    client: Client,
    endpoint: Endpoint,
    /// The query that names the tree file.
    query: String,
}

impl Supervised {
    /// Finds the daemon of each of the `running` units that is supervised according to `files`.
    pub(super) fn find(
        manager: &Manager,
        files: &[File],
        running: &BTreeSet<String>,
        source: &Path,
    ) -> Result<Vec<Supervised>, Failure> {
        let mode = format!("Mode={}", Mode::Supervised.name());
        let is_supervised = |unit: &&String| {
            let template = unit.split_once('@').map(|(stem, _)| format!("{stem}@.service"));
            let file = files.iter().find(|file| file.name == **unit);
            file.or_else(|| files.iter().find(|file| Some(&file.name) == template.as_ref()))
                .is_some_and(|file| file.text.lines().any(|line| line == mode))
        };
        let query = format!("file={}", encode(&absolute(&through_links(source)).to_string_lossy()));
        let mut found = Vec::new();
        for unit in running.iter().filter(|unit| unit.ends_with(".service")).filter(is_supervised) {
            let keeper = manager.systemctl(&["show", "--value", "--property=MainPID"], [unit.as_str()])?;
            // A unit that is waiting for its restart will read the new file then.
            if keeper == "0" {
                continue;
            }
            let silent = || {
                let error = format!("cannot apply the tree to {unit}: its daemon does not answer");
                Failure::new(Code::TryAgain, error).hint(format!("check it with systemctl status {unit}"))
            };
            let client = Client::find(None, &target::host()).map_err(|_| silent())?;
            let is_its =
                |endpoint: &&Endpoint| keeper_of(endpoint.daemon.pid.cast_signed()).to_string() == keeper;
            let endpoint = client.endpoints().iter().find(is_its).ok_or_else(silent)?.clone();
            found.push(Supervised { unit: unit.clone(), client, endpoint, query: query.clone() });
        }
        Ok(found)
    }

    /// Returns a summary of what the daemon would do, or `None` if nothing changes.
    pub(super) fn predict(&self) -> Result<Option<String>, Failure> {
        let changes = |forecast: &Forecast| {
            forecast.paths.iter().any(|path| path.what != What::Stay || !path.changed.is_empty())
        };
        Ok(self.request(true)?.into_iter().find_map(|step| match step {
            Step::Forecast(forecast) if changes(&forecast) => Some(forecast.count()),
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
        let uri = format!("/v1/apply?dry_run={dry_run}&{}", self.query);
        let mut steps = Vec::new();
        self.client.stream(&Method::POST, vec![(&self.endpoint, uri)], |json| {
            steps.push(serde_json::from_str(json).map_err(|error| invalid_response(&error))?);
            Ok(())
        })?;
        Ok(steps)
    }
}
