//! Gives a native unit the variables from its environment files, through a private copy in
//! systemd's syntax. `units/service/environment.rs` writes the calls, and explains why systemd does
//! not read the files itself.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_formats::units::forecast::Model;
use woodward_formats::units::native::reserved_variables::{PREFIX, RENAME_FLAG, is_reserved};
use woodward_formats::units::read::Loaded;
use woodward_formats::units::service::COPIES_PREFIX;
use woodward_formats::units::{Scope, escape};
use woodward_host::os::sidecar;
use woodward_model::safe_path;
use woodward_model::tree::service::environment_file;
use woodward_model::util::atomic_file::{self, PRIVATE};
use woodward_model::util::report::print_stderr;

use super::installed::runtime_directory;

/// The exit status of a failure. systemd would ignore a usual one if it is in `SuccessExitStatus=`.
const FAILED: u8 = 254;
/// The longest variable and the largest environment that Linux passes on by default, in bytes. With
/// more, not even this helper could be executed again.
const MAX_VARIABLE: usize = 128 << 10;
const MAX_TOTAL: usize = 1920 << 10;

/// Copy environment files to a file for EnvironmentFile=
#[derive(clap::Args)]
pub(crate) struct Args {
    /// File to write
    #[arg(value_name = "COPY")]
    copy: PathBuf,
    /// File to read; with a leading `-`, it may be missing
    #[arg(long, value_name = "PATH", allow_hyphen_values = true)]
    file: Vec<String>,
    /// Variables to leave out
    #[arg(long, value_name = "NAME", num_args = 1..)]
    except: Vec<String>,
    /// Rename the variables that would affect root's commands
    #[arg(long)]
    rename_reserved: bool,
}

/// Execute a command only if a file exists
#[derive(clap::Args)]
pub(crate) struct IfExistsArgs {
    /// File that must exist
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Program and arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs `woodward units environment`.
pub(crate) fn run(args: &Args) -> ExitCode {
    let Err(message) = copy_files(args) else { return ExitCode::SUCCESS };
    print_stderr(message);

    ExitCode::from(FAILED)
}

/// Runs `woodward units if-exists`.
pub(crate) fn run_if_exists(args: &IfExistsArgs) -> ExitCode {
    let program = args.command.first().map(|word| word.display().to_string()).unwrap_or_default();
    if !args.file.exists() {
        print_stderr(format_args!(
            "{program} is not run, because {} does not exist",
            args.file.display()
        ));
        return ExitCode::SUCCESS;
    }

    let error = sidecar::execute(&args.command, &[]);
    print_stderr(format_args!("cannot execute {program}: {error}"));
    ExitCode::from(sidecar::CANNOT_EXECUTE)
}

/// Writes the copies that the new units of a running tree lack. systemd stops a service with its
/// new unit, so the stop command and hooks of a service that was started without a copy would miss
/// their variables. The copy of an earlier release is replaced if it would give a reserved variable
/// to root's commands.
pub(crate) fn add_missing_copies(units: &Model, scope: Scope) {
    let directory = runtime_directory(scope);
    let services =
        units.names().filter(|name| !name.contains("@.")).filter_map(|name| units.unit(name));

    for args in services
        .filter_map(|unit| arguments_of(unit, &directory))
        .filter(|args| !has_usable_copy(args))
    {
        // The next start of the service reports the same error.
        let _ = copy_files(&args);
    }
}

/// Returns whether a unit was last started with the values that its environment files have now, or
/// `None` if it has no copy.
pub(crate) fn is_copy_current(unit: &Loaded, scope: Scope) -> Option<bool> {
    let args = arguments_of(unit, &runtime_directory(scope))?;
    let old = fs::read_to_string(&args.copy).ok()?;

    Some(text_of_copy(&args) == Ok(old))
}

fn has_usable_copy(args: &Args) -> bool {
    let is_exposed = |line: &str| {
        line.split_once('=').is_some_and(|(name, _)| is_reserved(name) && !name.starts_with(PREFIX))
    };

    fs::read_to_string(&args.copy)
        .is_ok_and(|text| !args.rename_reserved || !text.lines().any(is_exposed))
}

/// Returns the arguments of a unit's `woodward units environment`, if its tree runs.
fn arguments_of(unit: &Loaded, directory: &Path) -> Option<Args> {
    let mut commands =
        unit.commands("Service", "ExecStartPre").into_iter().map(|(_, command)| command);
    let command = commands
        .find(|command| command.argv.get(2).is_some_and(|word| word.text == "environment"))?;
    let words: Vec<String> =
        command.argv.iter().map(|word| unit.name.expand(&word.text).0).collect();

    let copy = words.get(3)?.strip_prefix("%t/woodward-units/")?;
    let (root, _) = copy.strip_prefix(COPIES_PREFIX)?.split_once('/')?;

    if !directory.join(root).exists() {
        return None;
    }
    Some(Args {
        copy: directory.join(copy),
        file: words
            .iter()
            .filter_map(|word| word.strip_prefix("--file="))
            .map(str::to_owned)
            .collect(),
        except: words.iter().skip_while(|word| *word != "--except").skip(1).cloned().collect(),
        rename_reserved: words.iter().any(|word| word == RENAME_FLAG),
    })
}

fn copy_files(args: &Args) -> Result<(), String> {
    let text = text_of_copy(args)?;

    write(&args.copy, &text)
        .map_err(|error| format!("cannot write {}: {error}", args.copy.display()))
}

fn text_of_copy(args: &Args) -> Result<String, String> {
    let mut variables = BTreeMap::new();
    for file in &args.file {
        variables.extend(read(file)?);
    }
    variables.retain(|name, _| !args.except.contains(name));

    let mut text = String::new();
    for (name, value) in &variables {
        if PREFIX.len() + name.len() + value.len() + 1 >= MAX_VARIABLE
            || text.len() + value.len() > MAX_TOTAL
        {
            return Err(format!(
                "cannot set {name}: its value or the whole environment is too long for Linux"
            ));
        }
        if escape::is_variable(name, value) {
            let prefix = if args.rename_reserved && is_reserved(name) { PREFIX } else { "" };
            text += &escape::assignment(&format!("{prefix}{name}"), value);
        } else {
            print_stderr(format_args!(
                "systemd rejects {name}, so only `woodward units apply` can change it"
            ));
        }
    }

    Ok(text)
}

fn read(file: &str) -> Result<BTreeMap<String, String>, String> {
    let path = file.strip_prefix('-').unwrap_or(file);
    let values = match safe_path::read(Path::new(path)) {
        Ok(bytes) => environment_file::read_values(&bytes),
        Err(error) if error.kind() == ErrorKind::NotFound && file.starts_with('-') => {
            Ok(BTreeMap::new())
        }
        Err(error) => Err(error.to_string()),
    };

    values.map_err(|why| format!("cannot read the environment file {path}: {why}"))
}

fn write(copy: &Path, text: &str) -> io::Result<()> {
    // A restart with unchanged files must work while /run is full.
    if fs::read_to_string(copy).is_ok_and(|old| old == text) {
        return Ok(());
    }

    if let Some(directory) = copy.parent().filter(|directory| !directory.exists()) {
        fs::create_dir_all(directory)?;
        // The service's user must be able to see that the copy exists, whatever the unit's umask
        // is.
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    atomic_file::replace_unsynced(copy, text, PRIVATE)
}
