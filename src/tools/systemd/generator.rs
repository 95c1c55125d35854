//! woodward as a systemd generator (`systemd.generator(7)`). systemd calls it as `woodward-generator` at boot
//! and at each `daemon-reload`, with the directories for units of normal, early and late priority.
//!
//! * Each tree in the `trees` setting is rendered into the normal directory, as by `units generate`, and
//!   starts at boot.
//! * Units of the same name in /etc take precedence.
//! * The generator contacts no service, because systemd is waiting for it.
//! * A tree that cannot be read is reported, and the others are still generated.
//! * A tree that already runs under `woodward.service` is skipped.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::search_path::shadowed_units;
use super::systemctl;
use super::this_program;
use crate::daemon::trees::installed_tree_files;
use crate::settings;
use crate::tree::{self};
use crate::units::manifest::{self, File};
use crate::units::{self, Mode, Options, Rendering, Scope, Section};
use crate::util::diagnostic::Severity;
use crate::util::report::{Code, print_stderr};

/// The program name under which woodward acts as a generator.
pub const NAME: &str = "woodward-generator";

/// Generate units for all installed trees (run by systemd)
#[derive(clap::Args)]
pub struct Args {
    /// Directory for units of normal priority
    #[arg(value_name = "NORMAL")]
    pub normal: PathBuf,
    /// Directory for units that override /etc (unused)
    #[arg(value_name = "EARLY")]
    pub early: Option<PathBuf>,
    /// Directory for units of lowest priority (unused)
    #[arg(value_name = "LATE")]
    pub late: Option<PathBuf>,
}

/// Runs the generator. Exits 1 if the units of some tree could not be generated; systemd logs that and
/// continues.
pub fn run(args: &Args) -> ExitCode {
    let settings = settings::load(&[]).map(|loaded| loaded.settings).unwrap_or_else(|_| {
        log_message("cannot read the settings; run woodward settings for details");
        settings::Settings::default()
    });
    if is_enabled("woodward.service") {
        log_message("woodward.service runs the trees, so no units are generated for them");
        return Code::Done.into();
    }
    let release = systemctl::host_release();
    let mut code = Code::Done;
    let mut taken = BTreeSet::new();
    for file in installed_tree_files(&settings.trees).unwrap_or_default() {
        let of_its_own =
            format!("woodward@{}.service", file.file_stem().unwrap_or_default().to_string_lossy());
        if is_enabled(&of_its_own) {
            continue;
        }
        let options = Options {
            mode: Mode::Auto,
            release,
            scope: Scope::System,
            prefix: String::new(),
            source: file.clone(),
            program: this_program(),
            accepted: Vec::new(),
            environment: Vec::new(),
            vars: Vec::new(),
        };
        let made = catch_unwind(AssertUnwindSafe(|| generate_tree(&file, &options, &args.normal, &taken)));
        match made.unwrap_or_else(|_| Err("internal error in woodward".to_owned())) {
            Ok(names) => taken.extend(names),
            Err(why) => {
                log_message(&format!("cannot generate units for {}: {why}", file.display()));
                code = Code::Failed;
            }
        }
    }
    code.into()
}

/// Writes either all units of one tree or none, and returns their names.
fn generate_tree(
    tree: &Path,
    options: &Options,
    dir: &Path,
    taken: &BTreeSet<String>,
) -> Result<Vec<String>, String> {
    let here = tree::Options::of_this_process();
    let reading = tree::Options { host: here.host, ..tree::Options::default() };
    let (plan, _) = tree::load(tree, &reading).map_err(|wrong| {
        let errors = wrong.iter().filter(|wrong| wrong.severity == Severity::Error);
        errors
            .map(|error| error.to_string().lines().next().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
            .join("; ")
    })?;
    let rendering = units::generate(&plan, options).map_err(|error| error.to_string())?;
    let files = manifest::files(&plan, options, &rendering);
    let names = files.iter().map(|file| file.name.as_str());
    let taken_by_others = shadowed_units(options.scope, Path::new("/"), dir, &plan.tree.id, names);
    if let Some(path) = taken_by_others.first() {
        return Err(format!(
            "a unit with the same name already exists at {}; give the tree another id",
            path.display()
        ));
    }
    if let Some(twice) = files.iter().find(|file| taken.contains(&file.name)) {
        return Err(format!("another tree already has the unit {}", twice.name));
    }
    files.iter().try_for_each(|file| write(dir, file)).and_then(|()| enable_units(dir, &rendering)).map_err(
        |error| {
            files.iter().for_each(|file| drop(fs::remove_file(dir.join(&file.name))));
            error.to_string()
        },
    )?;
    Ok(files.into_iter().map(|file| file.name).collect())
}

fn write(dir: &Path, file: &File) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let mut out =
        options.write(true).create(true).truncate(true).mode(file.mode).open(dir.join(&file.name))?;
    out.write_all(file.text.as_bytes())
}

/// Creates the `.wants` links that `systemctl enable` would create.
fn enable_units(dir: &Path, rendering: &Rendering) -> io::Result<()> {
    for unit in &rendering.units {
        for target in unit.values(Section::Install, "WantedBy") {
            let wants = dir.join(format!("{target}.wants"));
            fs::create_dir_all(&wants)?;
            match symlink(Path::new("..").join(&unit.name), wants.join(&unit.name)) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

fn is_enabled(unit: &str) -> bool {
    Path::new("/etc/systemd/system/multi-user.target.wants").join(unit).is_symlink()
}

/// Logs to standard error and to the kernel log, which is available before any other log.
fn log_message(text: &str) {
    print_stderr(text);
    if let Ok(mut log) = fs::OpenOptions::new().write(true).open("/dev/kmsg") {
        // There is nowhere left to report a failure to log.
        drop(writeln!(log, "<3>{NAME}[{}]: {text}", std::process::id()));
    }
}
