//! woodward as a systemd generator (`systemd.generator(7)`). systemd calls it as
//! `woodward-generator` at boot and at each `daemon-reload`, with the directories for units of
//! normal, early and late priority.
//!
//! * Each tree in the `trees` setting is rendered into the normal directory, as by
//!   `units generate`, and starts at boot.
//! * Units of the same name in /etc take precedence.
//! * The generator contacts no service, because systemd is waiting for it.
//! * A tree that cannot be read is reported, and the others are still generated. It keeps the units
//!   of its last valid version since the boot, because systemd does not restart a service whose
//!   unit is gone.
//! * A tree that already runs under `woodward.service` is skipped.
//! * A reload never takes its units away from a running tree ([`retired`]).
//! * A tree keeps its mode, even across boots ([`kept_modes`]).
//! * A tree that cannot be read at boot gets a second chance when the file systems are mounted
//!   ([`late`]).

pub(crate) mod kept_modes;
pub(crate) mod late;
mod retired;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use woodward_formats::units::forecast::Model;
use woodward_formats::units::manifest;
use woodward_formats::units::private_environment;
use woodward_formats::units::{self, Mode, Options, Scope};
use woodward_host::settings;
use woodward_model::tree;
use woodward_model::util::atomic_file::{self, PRIVATE};
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::{Code, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_server::daemon::trees::installed_tree_files;

use super::search_path::shadowed_units;
use super::systemctl;
use super::this_program;

/// The program name under which woodward acts as a generator.
pub(crate) const NAME: &str = "woodward-generator";

/// The file with the last units of each tree. It is beside the output directory, which systemd
/// empties.
const SAVED_FILE: &str = "woodward-generator.json";

/// Generate units for all installed trees (run by systemd)
#[derive(clap::Args)]
pub(crate) struct Args {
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

/// Runs the generator. Exits 1 if the units of some tree could not be generated; systemd logs that
/// and continues.
pub(crate) fn run(args: &Args) -> ExitCode {
    let settings = settings::load(&[]).map(|loaded| loaded.settings).ok();
    if settings.is_none() {
        log_message("cannot read the settings; run woodward settings for details");
    }
    let is_left_to_woodward = is_enabled("woodward.service");
    if is_left_to_woodward {
        log_message("woodward.service runs the trees, so no units are generated for them");
    }

    let saved_file = args.normal.with_file_name(SAVED_FILE);
    let mut saved = read_saved(&saved_file);
    let mut trees = match settings {
        _ if is_left_to_woodward => Vec::new(),
        None if !saved.is_empty() => saved.keys().cloned().collect(),
        settings => installed_tree_files(&settings.unwrap_or_default().trees).unwrap_or_default(),
    };
    trees.retain(|file| {
        let instance = file.file_stem().unwrap_or_default().to_string_lossy();
        !is_enabled(&format!("woodward@{instance}.service"))
    });
    // A new file, such as a copy, must not take the unit names of a tree that may be running.
    trees.stable_sort_by_key(|file| !saved.contains_key(file));

    let mut output = Output {
        directory: &args.normal,
        taken: BTreeSet::new(),
        trees: Saved::new(),
        code: Code::Done,
    };
    for (file, units) in
        saved.iter().filter(|(file, units)| !trees.contains(file) && retired::is_running(units))
    {
        output.add(file, retired::until_stopped(units));
    }

    let release = if trees.is_empty() { units::Release::OLDEST } else { systemctl::host_release() };
    for file in trees {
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
        let last = saved
            .remove(&file)
            .filter(|units| units.iter().all(|unit| !output.taken.contains(&unit.name)));
        let last = last.unwrap_or_default();

        let made = catch_unwind(AssertUnwindSafe(|| {
            generate_tree(&file, &options, &args.normal, &output.taken, &last)
        }));
        let made = made.unwrap_or_else(|_| Err("internal error in woodward".to_owned()));
        let units =
            made.and_then(|units| retired::carry_over(&last, units)).unwrap_or_else(|why| {
                let outcome =
                    if last.is_empty() { "" } else { "; its previous units stay in effect" };
                log_message(&format!(
                    "cannot generate units for {}: {why}{outcome}",
                    file.display()
                ));
                output.code = Code::Failed;
                last
            });

        if let Some(unit) = late::unit(&file, units.is_empty()) {
            output.write(&file, &[unit]);
        }
        output.write(&file, &kept_modes::recorder(&file, &units, &args.normal));
        output.add(&file, units);
    }

    let Output { trees: generated, code, .. } = output;
    let bytes = serde_json::to_vec(&generated).map_err(io::Error::from);
    if let Err(error) =
        bytes.and_then(|bytes| atomic_file::replace_unsynced(&saved_file, bytes, PRIVATE))
    {
        log_message(&format!("cannot write {}: {error}", saved_file.display()));
    }

    code.into()
}

/// The units of each tree file.
type Saved = BTreeMap<PathBuf, Vec<GeneratedUnit>>;

fn read_saved(file: &Path) -> Saved {
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// What the generator has written so far.
struct Output<'d> {
    directory: &'d Path,
    /// The names of the units.
    taken: BTreeSet<String>,
    trees: Saved,
    code: Code,
}

impl Output<'_> {
    fn add(&mut self, file: &Path, units: Vec<GeneratedUnit>) {
        if units.is_empty() {
            return;
        }
        self.write(file, &units);

        let texts = units.iter().map(|unit| (unit.name.as_str(), unit.text.as_str()));
        super::environment::add_missing_copies(&Model::of(texts, &BTreeSet::new()), Scope::System);

        self.taken.extend(units.iter().map(|unit| unit.name.clone()));
        self.trees.insert(file.to_owned(), units);
    }

    fn write(&mut self, file: &Path, units: &[GeneratedUnit]) {
        if let Err(error) = units.iter().try_for_each(|unit| unit.write(self.directory)) {
            for unit in units {
                let _ = fs::remove_file(self.directory.join(&unit.name));
            }
            log_message(&format!("cannot write the units of {}: {error}", file.display()));
            self.code = Code::Failed;
        }
    }
}

/// Renders the units of one tree, unless one of their names is in use.
fn generate_tree(
    tree: &Path,
    options: &Options,
    dir: &Path,
    taken: &BTreeSet<String>,
    last: &[GeneratedUnit],
) -> Result<Vec<GeneratedUnit>, String> {
    let tree::Options { host, trees, .. } = settings::boot::tree_options();
    let reading = tree::Options { host, trees, is_for_units: true, ..tree::Options::default() };
    let (reading, keys) = tree::read_for_apply(tree, &reading);
    let plan = reading.plan.ok_or_else(|| {
        let errors = reading.diagnostics.iter().filter(|wrong| wrong.severity == Severity::Error);
        errors
            .map(|error| error.to_string().lines().next().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
            .join("; ")
    })?;

    let modes = kept_modes::find(tree, last);
    let unproved = units::proof::missing(&plan, &keys, &[]);
    let rendering = modes.render(&plan, options, unproved).map_err(|error| error.to_string())?;
    modes
        .check_kept(&rendering)
        .map_err(|why| format!("{why}; to change the mode, use units install --mode"))?;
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

    let (environments, files): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|file| private_environment::is_file(&file.name));
    let environment_of = |unit: &str| {
        let name = private_environment::file_name(unit);
        environments.iter().find(|file| file.name == name).map(|file| file.text.clone())
    };
    let units = files.into_iter().map(|file| GeneratedUnit {
        environment: environment_of(&file.name),
        name: file.name,
        text: file.text,
        mode: file.mode,
        ..GeneratedUnit::default()
    });

    let mut units: Vec<GeneratedUnit> = units.collect();
    if let Some(root) = units.first_mut() {
        root.wanted_by = root.value("WantedBy").map(str::to_owned).into_iter().collect();
        root.drop_in = late::mount_dependency(tree).map(|line| format!("[Unit]\n{line}"));
    }
    Ok(units)
}

/// A unit file, with the targets that start it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct GeneratedUnit {
    name: String,
    text: String,
    mode: u32,
    /// The text of the unit's private environment file.
    environment: Option<String>,
    wanted_by: Vec<String>,
    /// The lines that only the generator adds.
    drop_in: Option<String>,
    transition: Option<retired::Transition>,
}

impl GeneratedUnit {
    /// Writes the file, and the `.wants` links that `systemctl enable` would create.
    fn write(&self, dir: &Path) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(self.mode);
        options.open(dir.join(&self.name))?.write_all(self.text.as_bytes())?;

        if let Some(text) = &self.environment {
            let file = dir.join(private_environment::file_name(&self.name));
            options.mode(PRIVATE).open(file)?.write_all(text.as_bytes())?;
        }

        if let Some(text) = &self.drop_in {
            let directory = dir.join(format!("{}.d", self.name));
            fs::create_dir_all(&directory)?;
            fs::write(directory.join("woodward-generator.conf"), text)?;
        }

        for target in &self.wanted_by {
            let wants = dir.join(format!("{target}.wants"));
            fs::create_dir_all(&wants)?;
            match symlink(Path::new("..").join(&self.name), wants.join(&self.name)) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }

        Ok(())
    }
}

fn is_enabled(unit: &str) -> bool {
    Path::new("/etc/systemd/system/multi-user.target.wants").join(unit).is_symlink()
}

/// Logs to standard error and to the kernel log, which is available before any other log.
fn log_message(text: &str) {
    print_stderr(text);
    if let Ok(mut log) = fs::OpenOptions::new().write(true).open("/dev/kmsg") {
        // There is nowhere left to report a failure to log.
        let _ = writeln!(log, "<3>{NAME}[{}]: {text}", std::process::id());
    }
}
