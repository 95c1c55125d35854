//! `woodward import supervisord`, `procfile`, `compose` and `crontab`: convert another supervisor's
//! file to a tree file. The conversion is in [`woodward_model::import`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use woodward_formats::{compose, crontab};
use woodward_model::import::{self, Asked, Imported, procfile};
use woodward_model::tree::{self, Files};
use woodward_model::util::atomic_file::{self, Access, PRIVATE, Staged};
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::{self, Code, Failure};

use super::super::check::summary;
use super::Obstacles;

/// The options shared by these commands.
#[derive(clap::Args)]
pub(crate) struct Common {
    /// Write the tree to this file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Id of the tree [default: derived from the input file]
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Overwrite an existing tree file with different content
    #[arg(long, requires = "output")]
    force: bool,
}

/// Convert a supervisord.conf to a tree file
///
/// Included files are converted too. Settings that have no equivalent are
/// reported and noted in comments in the tree. The exit status is 0 only if
/// everything was imported.
#[derive(clap::Args)]
pub(crate) struct Supervisord {
    /// The supervisord configuration file
    #[arg(value_name = "CONF")]
    file: PathBuf,
    #[command(flatten)]
    common: Common,
}

/// Convert a Procfile to a tree file
///
/// The .env file is read too, and ports are assigned as foreman assigns them.
/// Skipped lines are reported. The exit status is 0 only if everything was
/// imported.
#[derive(clap::Args)]
pub(crate) struct Procfile {
    /// The Procfile to convert
    #[arg(value_name = "PROCFILE", default_value = "Procfile")]
    file: PathBuf,
    /// Number of processes of each type, such as all=1,web=2
    #[arg(short = 'm', long, value_name = "TYPE=N,...", default_value = "")]
    formation: String,
    /// First port [default: PORT, else 5000]
    #[arg(short, long, value_name = "PORT", value_parser = clap::value_parser!(u32).range(1..=60_000))]
    port: Option<u32>,
    /// Environment file [default: .env next to the Procfile]
    #[arg(short, long, value_name = "FILE")]
    env: Vec<PathBuf>,
    #[command(flatten)]
    common: Common,
}

/// Convert a Compose file to a tree file
///
/// A service with an image runs as a container in the foreground. Settings that
/// have no equivalent are reported and noted in comments in the tree. The exit
/// status is 0 only if everything was imported.
#[derive(clap::Args)]
pub(crate) struct Compose {
    /// The Compose file, such as compose.yaml
    #[arg(value_name = "COMPOSE")]
    file: PathBuf,
    /// Container runtime [default: the one that is installed]
    #[arg(long, value_name = "PROGRAM", value_parser = ["docker", "podman"])]
    engine: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// Convert a crontab to a tree of scheduled jobs
///
/// /etc/crontab and the files in /etc/cron.d are read in the system format, in
/// which each line names a user. The exit status is 0 only if everything was
/// imported.
#[derive(clap::Args)]
pub(crate) struct Crontab {
    /// The crontab, such as a file with the output of crontab -l
    #[arg(value_name = "CRONTAB")]
    file: PathBuf,
    /// Read the system format, with a user before each command
    #[arg(long, conflicts_with = "run_as")]
    system: bool,
    /// User that runs the jobs of a user's crontab
    #[arg(long, value_name = "USER")]
    run_as: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// Runs `import crontab`.
pub(crate) fn crontab(args: &Crontab) -> Result<Code, Failure> {
    let owner = match &args.run_as {
        Some(user) => crontab::Owner::User(user.clone()),
        None if args.system => crontab::Owner::System,
        None => crontab::Owner::Unknown,
    };
    let asked = import_request(&args.file, &args.common);
    write_and_report(&args.file, &args.common, crontab::import(&asked, owner))
}

/// Runs `import supervisord`.
pub(crate) fn supervisord(args: &Supervisord) -> Result<Code, Failure> {
    let asked = import_request(&args.file, &args.common);
    write_and_report(&args.file, &args.common, import::supervisord::import(&asked))
}

/// Runs `import procfile`.
pub(crate) fn procfile(args: &Procfile) -> Result<Code, Failure> {
    let foreman = procfile::Foreman {
        formation: args.formation.clone(),
        port: args.port,
        env: args.env.clone(),
    };
    let asked = import_request(&args.file, &args.common);
    write_and_report(&args.file, &args.common, procfile::import(&asked, &foreman))
}

/// Runs `import compose`.
pub(crate) fn compose(args: &Compose) -> Result<Code, Failure> {
    let asked = import_request(&args.file, &args.common);
    let path = asked.environment.get("PATH").cloned().unwrap_or_default();
    let is_here =
        |program: &&&str| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    let here = ["docker", "podman"].iter().find(is_here).copied().unwrap_or("docker");
    let engine = args.engine.as_deref().unwrap_or(here);
    let read_image = crate::container::image_health_checks(engine);

    let imported = compose::import_with_images(&asked, engine, &read_image);
    write_and_report(&args.file, &args.common, imported.map(merge_notes))
}

/// Merges the notes that have the same explanation, because services often share their settings.
fn merge_notes(mut imported: Imported) -> Imported {
    let mut positions = BTreeMap::new();
    for note in std::mem::take(&mut imported.notes) {
        let at = *positions.entry(note.why.clone()).or_insert(imported.notes.len());
        match imported.notes.get_mut(at) {
            Some(first) => first.what += &format!(", {}", note.what),
            None => imported.notes.push(note),
        }
    }
    imported
}

fn import_request(file: &Path, common: &Common) -> Asked {
    let tree::Options { environment, host, .. } = tree::Options::of_this_process();
    let tree = common.output.as_ref().and_then(|output| std::path::absolute(output).ok());
    Asked {
        file: file.to_owned(),
        id: common.id.clone(),
        tree: tree.and_then(|tree| tree.parent().map(Path::to_owned)),
        environment: environment.into_iter().collect::<BTreeMap<_, _>>(),
        host,
    }
}

fn write_and_report(
    file: &Path,
    common: &Common,
    imported: Result<Imported, Vec<String>>,
) -> Result<Code, Failure> {
    let imported = imported.map_err(|wrong| {
        let message = format!("cannot import {}:\n  {}", file.display(), wrong.join("\n  "));
        Failure::new(Code::Config, message)
    })?;
    let obstacles = check(file, common.output.as_deref(), &imported)?;
    match &common.output {
        Some(output) => write(output, &imported.text, common.force)?,
        None => report::print(&imported.text),
    }
    for note in &imported.notes {
        report::print_stderr(format_args!("note: {note}"));
    }
    for left in &imported.left {
        report::print_stderr(format_args!("left: {left}"));
    }
    let summary = match imported.left.len() {
        0 => "everything was imported".to_owned(),
        1 => "1 item was not imported".to_owned(),
        n => format!("{n} items were not imported"),
    };
    Ok(obstacles.finish_report(&summary, imported.left.is_empty()))
}

/// Checks the converted tree, so that an invalid one is never written.
fn check(file: &Path, output: Option<&Path>, imported: &Imported) -> Result<Obstacles, Failure> {
    let place = output.unwrap_or(Path::new("tree.toml"));
    let disk = Files::default();
    for file in &imported.reads {
        // A missing file is reported when the tree is loaded.
        let _ = disk.read(file);
    }
    let mut seen = Files::of(place, &imported.text).seen();
    seen.go_on(disk.seen());
    let mut options =
        tree::Options { files: Files::as_seen(seen), ..tree::Options::of_this_process() };
    // The report names these variables. The stand-in is valid as a switch, a number, a user and a
    // path.
    options.environment.extend(imported.unset.iter().map(|name| (name.clone(), "1".to_owned())));
    let mut diagnostics = match tree::load(place, &options) {
        Ok((plan, diagnostics)) if imported.unset.is_empty() => {
            let obstacles = Obstacles::find(&plan, &diagnostics);
            return Ok(obstacles.without_created_directories(&plan, &imported.mounted_files));
        }
        // This host would seem to lack the paths that contain a stand-in.
        Ok((plan, _)) => return Ok(Obstacles::find(&plan, &[])),
        Err(diagnostics) => diagnostics,
    };

    diagnostics.retain(|diagnostic| diagnostic.severity == Severity::Error);
    let lines: String = diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    report::print(&lines);
    let message = format!(
        "cannot import {}: the resulting tree has {}; nothing was written",
        file.display(),
        summary(&diagnostics)
    );
    Err(Failure::new(Code::Config, message))
}

/// Writes the tree. Without `force`, refuses to overwrite different content, which may be manual
/// edits since an earlier import.
fn write(output: &Path, text: &str, force: bool) -> Result<(), Failure> {
    let cannot = |why: &dyn std::fmt::Display| format!("cannot write {}: {why}", output.display());
    // A pipe or a device has no content to lose, and reading from it could block.
    let is_regular = fs::metadata(output).is_ok_and(|there| there.is_file());
    if is_regular && fs::read(output).is_ok_and(|old| old != text.as_bytes()) && !force {
        return Err(Failure::new(
            Code::Failed,
            cannot(&"it already exists with different content"),
        )
        .hint("choose another --output, or use --force"));
    }
    write_tree(output, text)
        .map_err(|error| Failure::new(Code::Failed, cannot(&tree::describe_io_error(&error))))
}

/// Writes an imported tree so that other users cannot read it, because any of its values may be a
/// password. An existing file keeps the access of its group, unless every user could read it.
pub(crate) fn write_tree(output: &Path, text: &str) -> io::Result<()> {
    let is_public = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o004 != 0;
    if fs::metadata(output).is_ok_and(is_public) {
        fs::set_permissions(output, fs::Permissions::from_mode(PRIVATE))?;
        report::print_stderr(format_args!(
            "{}: note: only the owner can read this file now, because it may contain secrets",
            output.display()
        ));
    }
    write_atomically(output, text, PRIVATE)
}

/// Writes a file atomically, so that a full disk does not destroy the existing tree. An existing
/// file keeps its owner and mode, and symbolic links to it stay valid.
fn write_atomically(output: &Path, text: &str, mode: u32) -> io::Result<()> {
    let open =
        |path: &Path| File::options().write(true).create(true).truncate(true).mode(mode).open(path);
    let file = fs::canonicalize(output).unwrap_or_else(|_| output.to_owned());
    let new = atomic_file::hidden_temporary(&file);
    let access = Access::Masked(mode).unless_existing(&file);
    let is_regular = fs::metadata(&file).ok().is_none_or(|there| there.is_file());
    if is_regular {
        match Staged::write(&new, &file, text.as_bytes(), &access) {
            Ok(staged) => return staged.commit(),
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
            Err(_) => {}
        }
    }
    // Write in place to a pipe, a device, or a file in a directory that this user cannot write to.
    open(&file)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_pipe_or_device_is_written_without_being_read_first() {
        assert!(write(Path::new("/dev/null"), "a tree", false).is_ok());
        let directory = tempfile::tempdir().expect("a directory can be made");
        let pipe = directory.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe can be made");
        // Opening both ends keeps `open` from blocking. An attempt to read the pipe would block
        // forever.
        let mut ours =
            File::options().read(true).write(true).open(&pipe).expect("it can be opened");
        write(&pipe, "a tree", false).unwrap_or_else(|_| panic!("it goes into the pipe"));
        let mut text = [0; 6];
        ours.read_exact(&mut text).expect("it is in the pipe");
        assert_eq!(&text, b"a tree");
    }

    #[test]
    fn a_tree_is_replaced_atomically() {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let file = directory.path().join("site.toml");
        let link = directory.path().join("link.toml");
        fs::write(&file, "old").expect("written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("its own");
        std::os::unix::fs::symlink(&file, &link).expect("a link can be made");
        write_atomically(&link, "new", 0o644).expect("written");
        assert!(link.is_symlink());
        let mode = fs::metadata(&file).expect("there").permissions().mode();
        assert_eq!(
            (fs::read_to_string(&file).expect("readable").as_str(), mode & 0o777),
            ("new", 0o600)
        );
        // Simulate a full disk by making the temporary file impossible to create.
        fs::create_dir(directory.path().join(".site.toml.new")).expect("a directory can be made");
        assert!(write_atomically(&file, "newer", 0o644).is_err());
        assert_eq!(fs::read_to_string(&file).expect("readable"), "new");
    }
}
