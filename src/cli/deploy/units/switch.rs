//! `woodward units switch` (hidden): applies the new units after a package upgrade.
//!
//! As in [`super::apply`], removed units stop, changed units restart along with their dependents, and stopped
//! units stay stopped.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::apply::{
    UnitStates, format_forecast, print_plan, query_unit_states, start_and_restart, stop_and_mark,
};
use crate::tools::systemd::systemctl::Manager;
use crate::units::Scope;
use crate::units::forecast::{Model, forecast_with_pending};
use crate::util::report::{Code, Failure};

/// Apply the units of an upgraded package to the running services
#[derive(clap::Args)]
pub struct Args {
    /// Directory with the previous units
    #[arg(value_name = "DIRECTORY")]
    before: PathBuf,
    /// Names of the current units
    #[arg(value_name = "UNIT")]
    units: Vec<String>,
}

/// Runs `woodward units switch`.
pub fn run(args: &Args) -> Result<Code, Failure> {
    let read = |dir: &str, name: &String| {
        let file = PathBuf::from(dir).join(name);
        let text = fs::read_to_string(&file);
        text.map(|text| (name.clone(), text))
            .map_err(|error| Failure::new(Code::Failed, format!("cannot read {}: {error}", file.display())))
    };
    let there = fs::read_dir(&args.before).into_iter().flatten().flatten();
    let there: Vec<String> = there.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    let before = args.before.to_string_lossy();
    let old: Vec<(String, String)> =
        there.iter().map(|name| read(&before, name)).collect::<Result<_, _>>()?;
    let new: Vec<(String, String)> =
        args.units.iter().map(|name| read("/usr/lib/systemd/system", name)).collect::<Result<_, _>>()?;
    let names: BTreeSet<&str> = old.iter().chain(&new).map(|(name, _)| name.as_str()).collect();
    let manager = Manager::new(Scope::System, None);
    let UnitStates { active, marked, instances } = query_unit_states(&manager, &names)?;
    let model = |files: &[(String, String)]| {
        Model::of(files.iter().map(|(name, text)| (name.as_str(), text.as_str())), &instances)
    };
    let forecast = forecast_with_pending(&model(&old), &model(&new), &active, &marked, &BTreeSet::new());
    print_plan(&format_forecast("units", &forecast, &[], false)?);
    stop_and_mark(&manager, &forecast)?;
    manager.daemon_reload()?;
    start_and_restart(&manager, &forecast)?;
    Ok(Code::Done)
}
