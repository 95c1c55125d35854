//! `woodward import acs-cdb`: the file handling and output. The conversion is in
//! [`woodward_formats::acs`]. Existing files are treated as follows:
//!
//! | Existing file | Result |
//! |---|---|
//! | None | The tree is written. |
//! | An unmodified tree from an earlier import | It is overwritten, and the differences are shown. |
//! | A tree that was edited or written manually | The differences are shown. It is overwritten only with `--force`. |
//! | An imported tree for a host that no longer runs anything | It is kept and reported, unless it is a link to a tree that is in use. |
//! | A script in `acs-scripts` that differs | It is overwritten, and the differences are shown. |

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use woodward_formats::acs::{self, Hand, scripts};
use woodward_model::tree;
use woodward_model::util::atomic_file::{self, Access, Staged};
use woodward_model::util::input::{self, limits};
use woodward_model::util::report::{self, Code, Failure};

use crate::cli::develop::check::summary;
use crate::ui::diff::unified;
use crate::ui::style::Style;

/// Convert an ACS configuration database to tree files
///
/// Writes one tree for each host, DIR/HOST/acs.toml. The tree of the manager's
/// host has the ACS services and that host's containers; the other trees have
/// containers that wait for the manager. Put local changes in layers next to the
/// tree, acs.d/*.toml. A tree that was edited manually is not overwritten.
#[derive(clap::Args)]
pub(super) struct AcsCdb {
    /// The directory that contains CDB (ACS_CDB), or CDB itself
    cdb: PathBuf,
    /// Command Center project that specifies hosts and users
    #[arg(long, value_name = "FILE")]
    project: Option<PathBuf>,
    /// Service definitions in the ACS services daemon's format
    #[arg(long, value_name = "FILE")]
    services: Option<PathBuf>,
    /// ACS instance [default: from the project, or 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=9))]
    instance: Option<u8>,
    /// Host of the manager and services [default: from the project]
    #[arg(long, value_name = "HOST")]
    manager_host: Option<String>,
    /// Host of one container, or of all containers that have no host
    #[arg(long = "host", value_name = "[CONTAINER=]HOST", value_parser = parse_host)]
    hosts: Vec<(Option<String>, String)>,
    /// Follow the manager through etcd instead of probing it
    #[arg(long)]
    etcd: bool,
    /// Directory to write the trees to
    #[arg(short, long = "output", value_name = "DIR", required_unless_present = "dry_run")]
    output: Option<PathBuf>,
    /// Print the trees or their differences without writing them
    #[arg(long)]
    dry_run: bool,
    /// Write nothing, and exit with 1 if a tree would change
    #[arg(long, requires = "output", conflicts_with = "dry_run")]
    check: bool,
    /// Also overwrite trees that were edited manually
    #[arg(long)]
    force: bool,
}

/// The name of the tree file in each host's directory.
const TREE_FILE: &str = "acs.toml";

/// Parses the `[CONTAINER=]HOST` argument of `--host`.
fn parse_host(text: &str) -> Result<(Option<String>, String), String> {
    let (container, host) = match text.rsplit_once('=') {
        Some((container, host)) => (Some(container.to_owned()), host),
        None => (None, text),
    };
    if host.is_empty() {
        Err("the host is empty".to_owned())
    } else {
        Ok((container, host.to_owned()))
    }
}

pub(super) fn run(args: &AcsCdb) -> Result<Code, Failure> {
    let input = read_input(args)?;
    let existing = match &args.output {
        Some(dir) => read_existing_trees(dir)?,
        None => BTreeMap::new(),
    };

    let options = acs::Options {
        instance: args.instance,
        manager_host: args.manager_host.clone(),
        hosts: args.hosts.clone(),
        etcd: args.etcd,
        here: tree::Options::of_this_process().host,
        there: existing.clone(),
    };
    let import = acs::import(&input, &options).map_err(|diagnostics| {
        report::print(
            &diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect::<String>(),
        );
        Failure::new(
            Code::Config,
            format!(
                "cannot import {}: {}; nothing was written",
                args.cdb.display(),
                summary(&diagnostics)
            ),
        )
    })?;

    let text: String = import.said.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    let text = text + &import.summary;
    let Some(dir) = &args.output else {
        report::print_stderr(text.trim_end());
        report::print(&import.trees.into_values().collect::<Vec<_>>().join("\n"));
        return Ok(Code::Done);
    };

    let changes = Changes::compare(dir, &import.trees, &existing);
    let text = text + &changes.text();
    if args.check || args.dry_run {
        report::print(&text);
        let differs = args.check && !changes.is_empty();
        return Ok(if differs { Code::Failed } else { Code::Done });
    }

    if let Some(file) = changes.edited_manually.first()
        && !args.force
    {
        report::print(&text);
        let message =
            format!("cannot write {}: it was edited manually; nothing was written", file.display());
        let layers = file.with_extension("d");
        let hint = format!(
            "move your manual edits to {}/site.toml, or overwrite them with --force",
            layers.display()
        );
        return Err(Failure::new(Code::Failed, message).hint(hint));
    }

    let trees = import.trees.iter().filter(|(host, text)| existing.get(*host) != Some(*text));
    // Write the files before printing, because a closed output pipe terminates the program.
    let written =
        write_scripts(&changes.scripts).and_then(|()| write_trees(dir, &trees.collect::<Vec<_>>()));
    report::print(&text);
    written?;

    check_with_layers(dir, import.trees.keys())
}

/// Checks each written tree together with its local layers, which may refer to children that no
/// longer exist.
fn check_with_layers<'a>(
    dir: &Path,
    hosts: impl Iterator<Item = &'a String>,
) -> Result<Code, Failure> {
    for host in hosts {
        let file = dir.join(host).join(TREE_FILE);
        if file.with_extension("d").is_dir()
            && let Err(diagnostics) = tree::load(&file, &tree::Options::of_this_process())
        {
            report::print(
                &diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect::<String>(),
            );
            let message = format!(
                "cannot load {} with its layers: {}",
                file.display(),
                summary(&diagnostics)
            );
            return Err(Failure::new(Code::Config, message).hint(
                "the tree file was written; update the override files in acs.d/ to match it",
            ));
        }
    }
    Ok(Code::Done)
}

/// How an import would change the existing tree files.
#[derive(Default)]
struct Changes {
    lines: Vec<String>,
    diffs: String,
    edited_manually: Vec<PathBuf>,
    /// The scripts that are missing or differ, each with its new text.
    scripts: Vec<(PathBuf, &'static str)>,
}

impl Changes {
    fn compare(
        dir: &Path,
        trees: &BTreeMap<String, String>,
        existing: &BTreeMap<String, String>,
    ) -> Changes {
        let mut changes = Changes::default();
        for (host, new) in trees {
            changes.compare_scripts(&dir.join(host).join(scripts::DIRECTORY));

            let file = dir.join(host).join(TREE_FILE);
            let name = file.display();
            let Some(old) = existing.get(host) else {
                changes.lines.push(format!("{name}: new"));
                continue;
            };
            if old == new {
                continue;
            }

            let whose = match acs::hand(old) {
                Hand::Import => "differs",
                Hand::Changed => "was edited manually, and differs",
                Hand::Foreign => "was not written by an import, and differs",
            };
            changes.lines.push(format!("{name}: {whose}"));
            changes
                .lines
                .extend(acs::changes(old, new).into_iter().map(|line| format!("  {line}")));
            changes.diffs +=
                &unified(&name.to_string(), &name.to_string(), old, new, Style::for_stdout());
            if acs::hand(old) != Hand::Import {
                changes.edited_manually.push(file);
            }
        }

        // The nodes of a failover group have links to the tree of their virtual host.
        let resolved = |host: &String| input::resolved(&dir.join(host).join(TREE_FILE));
        let in_use: Vec<PathBuf> = trees.keys().map(resolved).collect();
        for (host, old) in existing.iter().filter(|(host, _)| !trees.contains_key(*host)) {
            if acs::hand(old) != Hand::Foreign && !in_use.contains(&resolved(host)) {
                let file = dir.join(host).join(TREE_FILE);
                changes
                    .lines
                    .push(format!("{}: nothing runs on {host} now; remove it", file.display()));
            }
        }

        changes
    }

    fn compare_scripts(&mut self, dir: &Path) {
        let before = self.scripts.len();
        for &(name, new) in scripts::FILES {
            let file = dir.join(name);
            if let Ok(old) = input::read(&file) {
                if old == new.as_bytes() {
                    continue;
                }
                let name = file.display().to_string();
                self.diffs += &unified(
                    &name,
                    &name,
                    &String::from_utf8_lossy(&old),
                    new,
                    Style::for_stdout(),
                );
            }
            self.scripts.push((file, new));
        }

        if self.scripts.len() > before {
            self.lines.push(format!(
                "{}: {}",
                dir.display(),
                if dir.exists() { "differs" } else { "new" }
            ));
        }
    }

    fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    fn text(&self) -> String {
        if self.is_empty() {
            return "no tree changes\n".to_owned();
        }
        let lines: String = self.lines.iter().map(|line| format!("{line}\n")).collect();
        lines + &self.diffs
    }
}

/// Reads the trees that are already in the directory, keyed by host.
fn read_existing_trees(dir: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let mut existing = BTreeMap::new();
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(existing),
        Err(error) => return Err(io_failure("read", dir, &error)),
    };
    for entry in entries {
        let host = entry.map_err(|error| io_failure("read", dir, &error))?.file_name();
        let file = dir.join(&host).join(TREE_FILE);
        match input::read(&file) {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes).into_owned();
                existing.insert(host.to_string_lossy().into_owned(), text);
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) => {}
            Err(error) => return Err(io_failure("read", &file, &error)),
        }
    }
    Ok(existing)
}

/// Writes all trees to temporary files, then renames them into place. So a reader never sees a
/// partial tree, and a full disk changes nothing.
fn write_trees(dir: &Path, trees: &[(&String, &String)]) -> Result<(), Failure> {
    let mut ready = Vec::new();
    for (host, text) in trees {
        let file = dir.join(host).join(TREE_FILE);
        // Replace the target of a symbolic link, not the link. The owner and mode are copied below,
        // so that the tree stays readable whatever the umask.
        let file = fs::canonicalize(&file).unwrap_or(file);
        // The name includes the host, because the links of several hosts may point into one
        // directory.
        let fresh = file.with_file_name(format!(".{host}.{TREE_FILE}.new"));
        let access = Access::Masked(atomic_file::ORDINARY).unless_existing(&file);
        let staged = atomic_file::create_directory(&dir.join(host), 0o777)
            .and_then(|()| Staged::write(&fresh, &file, text.as_bytes(), &access));
        ready.push((staged.map_err(|error| io_failure("write", &file, &error))?, file));
    }
    for (staged, file) in ready {
        staged.commit().map_err(|error| io_failure("write", &file, &error))?;
    }
    Ok(())
}

/// Replaces each script by a rename, because a tree may be running it. The ACS user must be able to
/// read the scripts whatever the umask.
fn write_scripts(scripts: &[(PathBuf, &str)]) -> Result<(), Failure> {
    let write = |file: &Path, text: &str| -> io::Result<()> {
        if let Some(dir) = file.parent().filter(|dir| !dir.exists()) {
            atomic_file::create_directory(dir, 0o777)?;
            fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        }
        let access = Access::Exact(if text.starts_with("#!") { 0o755 } else { 0o644 });
        Staged::write(&file.with_extension("new"), file, text.as_bytes(), &access)?.commit()
    };
    for (file, text) in scripts {
        write(file, text).map_err(|error| io_failure("write", file, &error))?;
    }
    Ok(())
}

fn io_failure(what: &str, path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::PermissionDenied => Code::NotPermitted,
        io::ErrorKind::FileTooLarge => Code::Config,
        _ => Code::Failed,
    };
    Failure::new(code, format!("cannot {what} {}: {error}", path.display()))
}

fn read_input(args: &AcsCdb) -> Result<acs::Input, Failure> {
    let maci = find_maci_directory(&args.cdb)?;
    let mut database = Database::default();
    database.collect(&maci, "")?;
    let file = |path: &PathBuf| -> Result<acs::File, Failure> {
        let bytes = input::read(path).map_err(|error| io_failure("read", path, &error))?;
        Ok(acs::File { path: String::new(), shown: path.display().to_string(), bytes })
    };
    Ok(acs::Input {
        records: database.records,
        project: args.project.as_ref().map(file).transpose()?,
        definition: args.services.as_ref().map(file).transpose()?,
    })
}

/// Returns the `MACI` directory, which contains the records.
fn find_maci_directory(cdb: &Path) -> Result<PathBuf, Failure> {
    let itself = (cdb.file_name().is_some_and(|name| name == "MACI")).then(|| cdb.to_path_buf());
    let candidates = [cdb.join("CDB/MACI"), cdb.join("MACI")].into_iter().chain(itself);
    candidates.into_iter().find(|dir| dir.is_dir()).ok_or_else(|| {
        let message = format!("cannot read {}: neither CDB/MACI nor MACI is in it", cdb.display());
        Failure::usage(message).hint("give the directory that ACS_CDB points to")
    })
}

/// The records of a configuration database, while they are read.
#[derive(Default)]
struct Database {
    records: Vec<acs::File>,
    /// The directory that is being read and those above it, with symbolic links resolved.
    directories: Vec<PathBuf>,
    entries: usize,
    bytes: usize,
}

impl Database {
    /// Reads all XML files below a directory, except hidden ones.
    fn collect(&mut self, dir: &Path, path: &str) -> Result<(), Failure> {
        let too_much = |exceeded: limits::Exceeded| io_failure("read", dir, &exceeded.into());
        let resolved = input::resolved(dir);
        if self.directories.contains(&resolved) {
            return Err(Failure::new(
                Code::Config,
                format!("cannot read {}: symbolic links form a loop", dir.display()),
            ));
        }

        self.directories.push(resolved);
        limits::NESTING.check(self.directories.len()).map_err(too_much)?;
        let entries = input::list(dir).map_err(|error| io_failure("read", dir, &error))?;
        limits::CDB_ENTRIES.add(&mut self.entries, entries.len()).map_err(too_much)?;

        for file in entries {
            let name = file.file_name().and_then(|name| name.to_str());
            let Some(name) = name.filter(|name| !name.starts_with('.')) else { continue };
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") };
            if file.is_dir() {
                self.collect(&file, &path)?;
            } else if name.ends_with(".xml") {
                let bytes =
                    input::read(&file).map_err(|error| io_failure("read", &file, &error))?;
                limits::TOTAL_FILE_SIZE.add(&mut self.bytes, bytes.len()).map_err(too_much)?;
                self.records.push(acs::File { path, shown: file.display().to_string(), bytes });
            }
        }

        self.directories.pop();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_trees_keep_their_modes_and_symlinks() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let hosts = ["gas01", "gas02"].map(str::to_owned);
        let real = |host: &str| dir.path().join(format!("{host}.toml"));
        for host in &hosts {
            fs::create_dir(dir.path().join(host)).expect("a directory can be made");
            fs::write(real(host), "old").expect("written");
            fs::set_permissions(real(host), fs::Permissions::from_mode(0o664)).expect("its own");
            std::os::unix::fs::symlink(real(host), dir.path().join(host).join(TREE_FILE))
                .expect("a link");
        }
        let trees = hosts.each_ref().map(|host| (host, host));
        write_trees(dir.path(), &trees).unwrap_or_else(|failure| panic!("{failure}"));
        for host in &hosts {
            let mode = fs::metadata(real(host)).expect("there").permissions().mode();
            assert!(dir.path().join(host).join(TREE_FILE).is_symlink());
            assert_eq!(
                (fs::read_to_string(real(host)).expect("readable"), mode & 0o777),
                (host.clone(), 0o664)
            );
        }
    }

    #[test]
    fn the_host_option_may_name_a_container() {
        assert_eq!(parse_host("gas01"), Ok((None, "gas01".to_owned())));
        assert_eq!(
            parse_host("CAMERA/Sim=gas02"),
            Ok((Some("CAMERA/Sim".to_owned()), "gas02".to_owned()))
        );
        assert!(parse_host("X=").is_err());
    }
}
