//! Prints the prediction of a change.

use std::collections::BTreeSet;

use serde::Serialize;
use woodward_formats::units::forecast::{Because, Model, UnitChange, What};
use woodward_model::plan::files;
use woodward_model::tree::packaged::DIGEST_VARIABLE;
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{Code, Failure};

use super::Change;

/// The predicted effect on one unit.
#[derive(Serialize)]
struct ChangeRow {
    unit: String,
    what: &'static str,
    because: String,
}

impl Change<'_> {
    /// Formats the prediction as a table or as JSON.
    pub(in crate::cli::deploy::units) fn format(&self, json: bool) -> Result<String, Failure> {
        let deploys = self.deploy_rows();
        let [stop, restart, start] =
            [What::Stop, What::Restart, What::Start].map(|what| self.forecast.of(what).len());
        let mut out = format!("{}: {restart} restart, {start} start, {stop} stop", self.new.tree);
        if !deploys.is_empty() {
            out += &format!(", {} deploy", deploys.len());
        }

        let is_covered = |change: &UnitChange| {
            change.what == What::Reread && deploys.iter().any(|row| row.unit == change.unit)
        };
        let mut rows: Vec<ChangeRow> = self
            .forecast
            .fates
            .iter()
            .filter(|change| !is_covered(change))
            .map(|change| self.row(change))
            .collect();
        rows.extend(deploys);
        if json {
            let text = serde_json::to_string_pretty(&rows).map_err(|error| {
                Failure::new(Code::Failed, format!("cannot write the report: {error}"))
            })?;
            return Ok(text + "\n");
        }

        if rows.is_empty() {
            out += if self.request.old == self.request.new {
                "; nothing changes"
            } else {
                "; only files change"
            };
        }
        out += "\n";

        let rows: Vec<_> =
            rows.into_iter().map(|row| [row.what.to_owned(), row.unit, row.because]).collect();
        out.extend(layout::table(2, [Column::Fixed(8), Column::Left, Column::Left], &rows));
        Ok(out)
    }

    /// Returns whether the change affects a tree that is already running.
    pub(in crate::cli::deploy::units) fn affects_running_tree(&self) -> bool {
        self.has_trials() && !(self.launched().is_empty() && self.deploy_rows().is_empty())
    }

    fn deploy_rows(&self) -> Vec<ChangeRow> {
        let mut rows = Vec::new();
        for supervised in &self.supervised {
            let unit = supervised.unit.clone();
            let changes =
                supervised.summary.iter().map(|summary| format!("its services change: {summary}"));
            let retried = self
                .recovery
                .in_daemons
                .iter()
                .filter(|path| self.new.unit_of(path) == Some(&unit));
            let clauses: Vec<String> =
                changes.chain(retried.map(|path| format!("{path} starts again"))).collect();

            if !clauses.is_empty() {
                rows.push(ChangeRow { unit, what: "deploys", because: clauses.join("; ") });
            }
        }
        rows
    }

    /// Returns whether a running service has changed `keys` that systemd uses only when it starts
    /// the service.
    fn awaits_restart(&self, change: &UnitChange, keys: &[String]) -> bool {
        // These helpers only decide about a start, so a running service does not miss them.
        let is_admission =
            |line: &str| [" units admit ", " units claim "].iter().any(|call| line.contains(call));
        let commands = |model: &Model, key: &str| -> Vec<String> {
            let lines =
                model.unit(&change.unit).into_iter().flat_map(|unit| unit.all("Service", key));
            lines.map(|line| line.value.clone()).filter(|line| !is_admission(line)).collect()
        };
        let has_changed =
            |key: &str| commands(&self.old.model, key) != commands(&self.new.model, key);

        change.what == What::Reread
            && self.active.contains(&change.unit)
            && keys.iter().any(|key| {
                matches!(key.as_str(), "ExecStartPre" | "ExecStartPost") && has_changed(key)
            })
    }

    fn row(&self, change: &UnitChange) -> ChangeRow {
        let what = match change.what {
            What::Stop => "stops",
            What::Restart => "restarts",
            What::Start => "starts",
            What::Reread => "goes on",
        };

        let mut because = match &change.because {
            Because::Keys(keys)
                if keys.is_empty() && self.recovery.units.contains(&change.unit) =>
            {
                "it has not come up".to_owned()
            }
            Because::Keys(keys) if keys.is_empty() => {
                "a restart from an earlier apply is still pending".to_owned()
            }
            Because::Keys(keys) if self.awaits_restart(change, keys) => {
                format!(
                    "{}: not in effect until systemctl restart {}",
                    keys.join(", "),
                    change.unit
                )
            }
            Because::Keys(keys) => {
                // Two sections can have a key of the same name.
                let mut seen = BTreeSet::new();
                let names =
                    keys.iter().filter(|key| *key != "Hash").map(|key| self.name_of(change, key));
                let keys: Vec<&str> = names.filter(|name| seen.insert(*name)).collect();
                format!("{} differ{}", keys.join(", "), if keys.len() == 1 { "s" } else { "" })
            }
            Because::Follows { unit, key } if change.what == What::Start => {
                format!("{unit} {} it", key.to_lowercase())
            }
            Because::Follows { unit, key } => format!("{key}={unit}"),
            Because::New => "new in the tree".to_owned(),
            Because::Gone => "no longer in the tree".to_owned(),
            Because::Wanted => "it is not running".to_owned(),
        };

        if self.stages.iter().skip(1).any(|stage| stage.contains(&change.unit)) {
            because += "; in a later step";
        }
        if self.stages.iter().any(|stage| stage.rounds.len() > 1 && stage.rolls(&change.unit)) {
            because += "; one at a time";
        }
        ChangeRow { unit: change.unit.clone(), what, because }
    }

    /// Returns the name under which a changed key is shown.
    fn name_of<'k>(&self, change: &UnitChange, key: &'k str) -> &'k str {
        let differs = |variable: &str| {
            let [old, new] = [&self.old, &self.new].map(|tree| {
                let words = tree.model.unit(&change.unit)?.words("Service", "Environment");
                words.into_iter().map(|(_, word)| word.text).find(|word| word.starts_with(variable))
            });
            old != new
        };

        match key {
            "Environment" if differs(DIGEST_VARIABLE) => "a packaged file",
            "Environment" if differs(files::DIGEST_VARIABLE) => "a named file",
            _ => key,
        }
    }
}
