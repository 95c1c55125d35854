//! `woodward units switch` (hidden): applies the units of a package that was installed or upgraded.
//!
//! It performs the same [`Change`] as [`super::apply`], but the package manager has already
//! replaced the files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_formats::units::Scope;
use woodward_formats::units::private_environment;
use woodward_model::tree::Files;
use woodward_model::tree::packaged::Packaged;
use woodward_model::util::report::{Code, Failure};

use super::apply::print_plan;
use super::change::{Change, Extent, Request};
use crate::operations::wait::{Timeout, WaitMonitor};
use crate::systemd::enablement;
use crate::systemd::installed::{Installed, UnitTexts};
use crate::systemd::unit_dir::{UnitDir, file_error};

const UNIT_DIRECTORY: &str = "/usr/lib/systemd/system";
/// The timeout for a package that specifies none. The package manager holds its lock meanwhile.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// A dependency that stays down for this long fails the upgrade, before any service is stopped.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(10);

/// Apply the units of an upgraded package to the running services
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory with the previous units
    #[arg(value_name = "DIRECTORY")]
    before: PathBuf,
    /// Names of the current units
    #[arg(value_name = "UNIT")]
    units: Vec<String>,
    /// Start the tree if it is stopped
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Runs `woodward units switch`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let timeout = Timeout { timeout: args.timeout.timeout.or(Some(DEFAULT_TIMEOUT)) };
    let wait = WaitMonitor::for_systemd("upgrade the units", &timeout);

    let entries = fs::read_dir(&args.before).into_iter().flatten().flatten();
    let previous: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    let new = read_units(Path::new(UNIT_DIRECTORY), &args.units)?;
    let old = if previous.is_empty() { new.clone() } else { read_units(&args.before, &previous)? };
    let packaged = Installed::new(Scope::System, &new, &Default::default());
    check_not_overridden(&packaged)?;
    enablement::update(&packaged.manager(), &old, &new, Path::new(UNIT_DIRECTORY));

    let mut change = Change::predict(Request {
        old,
        new,
        extent: if args.now { Extent::StoppedTree } else { Extent::Running },
        pools: Packaged::read(&packaged.source, &Files::default()).unwrap_or_default().pools,
        dependency_timeout: Some(DEPENDENCY_TIMEOUT),
        ..Request::default()
    })?;
    print_plan(&change.format(false)?);

    // A repetition must compare with what runs by then, and not with the copies that `preinst` has
    // made.
    change.record()?;
    if args.before.extension().is_some_and(|end| end == "before") {
        for copy in previous.iter().map(|name| args.before.join(name)) {
            fs::remove_file(&copy).map_err(|error| file_error("remove", &copy, &error))?;
        }
    }

    change.begin(&wait)?;
    change.finish(&wait)?;
    Ok(Code::Done)
}

/// Fails if `units install` or `units apply` has written units that systemd prefers to the
/// package's units.
fn check_not_overridden(packaged: &Installed) -> Result<(), Failure> {
    let tree = &packaged.tree;
    let root = packaged.root_unit();
    let directory = packaged.manager().unit_directory()?;

    let is_installed = UnitDir::open_read_only(&directory)
        .is_ok_and(|place| place.manifest().trees.contains_key(tree));
    if !is_installed || !directory.join(root).exists() {
        return Ok(());
    }

    let error = format!(
        "cannot deploy the package of {tree}: the units in {} override it",
        directory.display()
    );
    Err(Failure::new(Code::Failed, error).hint(format!(
        "run woodward units remove {tree}, which stops the services; then install the package again, and run systemctl enable --now {root}"
    )))
}

fn read_units(directory: &Path, names: &[String]) -> Result<UnitTexts, Failure> {
    let read = |name: &String| {
        let file = directory.join(name);
        let text = fs::read_to_string(&file).map_err(|error| file_error("read", &file, &error))?;
        Ok((name.clone(), text))
    };
    names.iter().map(read).collect::<Result<_, _>>().map(private_environment::join)
}
