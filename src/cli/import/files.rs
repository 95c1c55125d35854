//! `woodward import supervisord`, `procfile`, `compose`: the file of another supervisor as a tree file. What an import means
//! stands in [`crate::import`].

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use super::super::check::summary;
use crate::diagnostic::Severity;
use crate::import::{self, Asked, Imported, procfile};
use crate::report::{self, Code, Failure};
use crate::tree::{self, Files};

/// What all of them are asked.
#[derive(clap::Args)]
pub struct Common {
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
pub struct Supervisord {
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
pub struct Procfile {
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
pub struct Compose {
    /// The Compose file, such as compose.yaml
    #[arg(value_name = "COMPOSE")]
    file: PathBuf,
    /// Container runtime [default: the one that is installed]
    #[arg(long, value_name = "PROGRAM", value_parser = ["docker", "podman"])]
    engine: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// Does it.
pub fn supervisord(args: &Supervisord) -> Result<Code, Failure> {
    let asked = asked(&args.file, &args.common);
    finish(&args.file, &args.common, import::supervisord::import(&asked))
}

/// Does it.
pub fn procfile(args: &Procfile) -> Result<Code, Failure> {
    let foreman =
        procfile::Foreman { formation: args.formation.clone(), port: args.port, env: args.env.clone() };
    let asked = asked(&args.file, &args.common);
    finish(&args.file, &args.common, procfile::import(&asked, &foreman))
}

/// Does it.
pub fn compose(args: &Compose) -> Result<Code, Failure> {
    let asked = asked(&args.file, &args.common);
    let path = asked.environment.get("PATH").cloned().unwrap_or_default();
    let is_here = |program: &&&str| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    let here = ["docker", "podman"].iter().find(is_here).copied().unwrap_or("docker");
    let engine = args.engine.as_deref().unwrap_or(here);
    finish(&args.file, &args.common, import::compose::import(&asked, engine))
}

fn asked(file: &Path, common: &Common) -> Asked {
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

fn finish(file: &Path, common: &Common, imported: Result<Imported, Vec<String>>) -> Result<Code, Failure> {
    let imported = imported.map_err(|wrong| {
        let message = format!("cannot import {}:\n  {}", file.display(), wrong.join("\n  "));
        Failure::new(Code::Config, message)
    })?;
    check(file, common.output.as_deref(), &imported)?;
    match &common.output {
        Some(output) => write(output, &imported.text, common.force)?,
        None => report::print(&imported.text),
    }
    for note in &imported.notes {
        report::say(format_args!("note: {note}"));
    }
    for left in &imported.left {
        report::say(format_args!("left: {left}"));
    }
    report::say(match imported.left.len() {
        0 => "everything was imported".to_owned(),
        1 => "1 item was not imported".to_owned(),
        n => format!("{n} items were not imported"),
    });
    Ok(if imported.left.is_empty() { Code::Done } else { Code::Failed })
}

/// A tree with an error is not written.
fn check(file: &Path, output: Option<&Path>, imported: &Imported) -> Result<(), Failure> {
    let place = output.unwrap_or(Path::new("tree.toml"));
    let disk = Files::default();
    for file in &imported.reads {
        // One that is not there is for the tree to say.
        let _ = disk.read(file);
    }
    let mut seen = Files::of(place, &imported.text).seen();
    seen.go_on(disk.seen());
    let options = tree::Options { files: Files::as_seen(seen), ..tree::Options::of_this_process() };
    let Err(mut diagnostics) = tree::load(place, &options) else { return Ok(()) };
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

/// What somebody has changed since an earlier import is not lost by another one.
fn write(output: &Path, text: &str, force: bool) -> Result<(), Failure> {
    let cannot = |why: &dyn std::fmt::Display| format!("cannot write {}: {why}", output.display());
    // A pipe or a device says nothing that could be lost; whoever reads from it waits.
    let old =
        fs::metadata(output).is_ok_and(|there| there.is_file()).then(|| fs::read(output).ok()).flatten();
    if old.is_some_and(|old| old != text.as_bytes()) && !force {
        return Err(Failure::new(Code::Failed, cannot(&"it already exists with different content"))
            .hint("choose another --output, or use --force"));
    }
    // Passwords in it are no business of everybody.
    let mode = if text.contains("environment = {") { 0o640 } else { 0o644 };
    put(output, text, mode).map_err(|error| Failure::new(Code::Failed, cannot(&tree::plain(&error))))
}

/// Whole or not at all: a full disk costs nobody the tree that is there. That one's owner, mode and links stay.
pub fn put(output: &Path, text: &str, mode: u32) -> io::Result<()> {
    let open = |path: &Path| File::options().write(true).create(true).truncate(true).mode(mode).open(path);
    let file = fs::canonicalize(output).unwrap_or_else(|_| output.to_owned());
    let there = fs::metadata(&file).ok();
    let new = file.with_file_name(format!(".{}.new", file.file_name().unwrap_or_default().to_string_lossy()));
    let mut out = match there.as_ref().is_none_or(Metadata::is_file).then(|| open(&new)) {
        Some(Ok(out)) => out,
        Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
        // A pipe or a device, or a file in a directory of somebody else.
        _ => return open(&file)?.write_all(text.as_bytes()),
    };
    let written = out.write_all(text.as_bytes()).and_then(|()| {
        there.as_ref().map_or(Ok(()), |there| take_after(&out, there))?;
        out.sync_all()?;
        fs::rename(&new, &file)
    });
    if written.is_err() {
        let _ = fs::remove_file(&new);
    }
    written
}

/// Gives a new file the owner and the mode of the one in whose place it goes.
pub(super) fn take_after(new: &File, there: &Metadata) -> io::Result<()> {
    // Only root may give it away; to whom it belongs already nothing is given.
    let _ = fchown(new, Some(there.uid()), Some(there.gid()));
    new.set_permissions(there.permissions())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_tree_goes_into_a_pipe_or_a_device_without_a_look_at_what_is_in_it() {
        assert!(write(Path::new("/dev/null"), "a tree", false).is_ok());
        let directory = tempfile::tempdir().expect("a directory can be made");
        let pipe = directory.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe can be made");
        // With both ends open here, nobody waits for another one, and a reader would wait for ever.
        let mut ours = File::options().read(true).write(true).open(&pipe).expect("it can be opened");
        write(&pipe, "a tree", false).unwrap_or_else(|_| panic!("it goes into the pipe"));
        let mut text = [0; 6];
        ours.read_exact(&mut text).expect("it is in the pipe");
        assert_eq!(&text, b"a tree");
    }

    #[test]
    fn a_tree_is_written_whole_or_stays_as_it_was() {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let (file, link) = (directory.path().join("site.toml"), directory.path().join("link.toml"));
        fs::write(&file, "old").expect("written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("its own");
        std::os::unix::fs::symlink(&file, &link).expect("a link can be made");
        put(&link, "new", 0o644).expect("written");
        assert!(link.is_symlink());
        let mode = fs::metadata(&file).expect("there").permissions().mode();
        assert_eq!((fs::read_to_string(&file).expect("readable").as_str(), mode & 0o777), ("new", 0o600));
        // In place of a disk that is full: nothing can be written beside it.
        fs::create_dir(directory.path().join(".site.toml.new")).expect("a directory can be made");
        assert!(put(&file, "newer", 0o644).is_err());
        assert_eq!(fs::read_to_string(&file).expect("readable"), "new");
    }
}
