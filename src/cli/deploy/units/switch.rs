//! `woodward units switch` (hidden): applies the new units after a package upgrade.
//!
//! It performs the same [`Change`] as [`super::apply`], but the package manager has already replaced the files.

use std::fs;
use std::path::PathBuf;

use super::apply::print_plan;
use super::change::Change;
use crate::tools::systemd::systemctl::Manager;
use crate::ui::wait::{Timeout, WaitMonitor};
use crate::units::Scope;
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
    #[command(flatten)]
    timeout: Timeout,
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
    let [old, new] =
        [&old, &new].map(|files| files.iter().map(|(name, text)| (&**name, &**text)).collect::<Vec<_>>());
    let manager = Manager::new(Scope::System, None);
    let wait = WaitMonitor::for_systemd("upgrade the units", &args.timeout);
    let change = Change::predict(&manager, &old, &new, None)?;
    print_plan(&change.format("units", false)?);
    change.begin(&wait)?;
    change.finish(&wait)?;
    Ok(Code::Done)
}
