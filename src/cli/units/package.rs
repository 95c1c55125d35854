//! `woodward units package`: builds a distribution package from a tree. Installing it starts the services,
//! upgrading it restarts those that changed, and removing it leaves nothing behind.
//!
//! ```text
//! /usr/lib/systemd/system/     the units
//! /usr/share/NAME/             the tree file, its layers and includes, and the files it uses from its directory
//! ```
//!
//! Other programs that the services execute become package dependencies. The script `units/package/pack`
//! builds the package, as it does woodward's own. The maintainer scripts are in `units/package/tree`.
#![allow(
    clippy::disallowed_methods,
    reason = "a verb in the foreground waits for the tools of the distribution"
)]

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use super::asked::{Asked, Rendered};
use super::generate::refused;
use super::remove::slices_of;
use super::summary::Report;
use super::systemctl::loaded;
use crate::plan::container::OWN;
use crate::plan::{WorkerPlan, programs};
use crate::report::{self, Code, Failure, say};
use crate::units::manifest;

const PACK: &str = include_str!("../../../units/package/pack");
const SCRIPTS: [(&str, &str); 4] = [
    ("preinst", include_str!("../../../units/package/tree/preinst")),
    ("postinst", include_str!("../../../units/package/tree/postinst")),
    ("prerm", include_str!("../../../units/package/tree/prerm")),
    ("postrm", include_str!("../../../units/package/tree/postrm")),
];
/// The path at which woodward's own packages install the binary.
const PROGRAM: &str = "/usr/bin/woodward";
const UNITS: &str = "usr/lib/systemd/system";

/// Build a .deb or .rpm package of a tree and its units
///
/// Installing the package starts the services, and removing it stops them. An
/// upgrade restarts the changed services and those that restart with them. The
/// package includes the files that the tree refers to with ${dir}, and depends on
/// the packages that provide its other programs.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("kind").required(true)))]
pub struct Args {
    #[command(flatten)]
    asked: Asked,
    /// Build a Debian package (requires dpkg)
    #[arg(long, group = "kind")]
    deb: bool,
    /// Build an RPM package (requires rpmbuild)
    #[arg(long, group = "kind")]
    rpm: bool,
    /// Directory for the package
    #[arg(short, long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
    /// Package name [default: woodward-tree-ID]
    #[arg(long, value_name = "NAME", value_parser = name)]
    name: Option<String>,
    /// Package version [default: time of the last change]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    package_version: Option<String>,
    /// Package maintainer
    #[arg(long, value_name = "NAME <ADDRESS>", default_value = "root <root@localhost>")]
    maintainer: String,
    /// Additional package dependencies
    #[arg(long, value_name = "PACKAGE", value_delimiter = ',')]
    needs: Vec<String>,
}

/// Runs `woodward units package`.
pub fn run(mut args: Args) -> Result<Code, Failure> {
    if args.asked.user_scope {
        return Err(Failure::usage(
            "cannot package units for systemctl --user: a package starts system services",
        ));
    }
    let source = args.asked.tree.clone();
    let here = source.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned();
    let name = match args.name.take() {
        Some(name) => name,
        None => default_name(&super::super::run::id_of(&source).unwrap_or_default())?,
    };
    let there = PathBuf::from("/usr/share").join(&name);
    if args.asked.dir.replace(there.clone()).is_some() {
        let message = format!("cannot use --dir: the package installs its files in {}", there.display());
        return Err(Failure::usage(message).hint("use --name NAME to change the directory"));
    }
    args.asked.program.get_or_insert_with(|| PROGRAM.into());
    let rendered = args.asked.render()?;
    let report = Report::of(&rendered);
    report.tell(&rendered, false)?;
    if let Some(refused) = refused(&rendered, args.asked.strict) {
        return Err(refused);
    }
    let units = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
    let mut files = read_from(&here, source.file_name().map(PathBuf::from).unwrap_or_default());
    files.extend(units.iter().flat_map(|unit| named(&unit.text, &there, &here)));
    inside(&files, &source)?;

    let work = Work::new()?;
    let (root, about) = (work.0.join("root"), work.0.join("about"));
    let cannot =
        |error: std::io::Error| Failure::new(Code::Failed, format!("cannot assemble the package: {error}"));
    let own = Path::new("usr/share").join(&name);
    [Path::new(UNITS), &own].into_iter().try_for_each(|path| directories(&root, path)).map_err(cannot)?;
    fs::create_dir_all(&about).map_err(cannot)?;
    for unit in &units {
        let file = root.join(UNITS).join(&unit.name);
        fs::write(&file, &unit.text).map_err(cannot)?;
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(unit.mode))
            .map_err(cannot)?;
    }
    copy(&here, &files, &root.join(own))?;

    let version = args.package_version.clone().unwrap_or_else(|| changed(&here, &files));
    let own = rendered.options.program == Path::new(PROGRAM);
    let own = own.then_some(env!("CARGO_PKG_VERSION"));
    let list = |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let needs =
        |of_ours: Option<String>| list(of_ours.into_iter().chain(args.needs.iter().cloned()).collect());
    let tree = &rendered.plan.tree.id;
    let mut said = vec![
        ("name", name.clone()),
        ("version", version),
        ("maintainer", args.maintainer.clone()),
        ("license", "see the packaged files".to_owned()),
        ("summary", format!("services of the tree {tree}, supervised by woodward")),
        (
            "description",
            "Generated by woodward units package.\nContains the tree, its files and its systemd units."
                .to_owned(),
        ),
        ("depends", needs(own.map(|version| format!("woodward (>= {version})")))),
        ("requires", needs(own.map(|version| format!("woodward >= {version}")))),
        ("programs", list(executed(&rendered, &there))),
    ];
    if !has_machine_code(&root) {
        said.push(("arch", "all".to_owned()));
    }
    let scripts = SCRIPTS.map(|(file, text)| (file, filled(text, &name, &rendered, &units)));
    for (file, text) in said.into_iter().chain(scripts) {
        fs::write(about.join(file), text).map_err(cannot)?;
    }
    let (code, files) = pack(if args.deb { "deb" } else { "rpm" }, &root, &about, &args.output)?;
    // Clean up before printing, because a closed standard output terminates the program.
    drop(work);
    report::print(&files);
    Ok(code)
}

/// Creates the directories of `below` with mode 0755, regardless of the caller's umask.
fn directories(root: &Path, below: &Path) -> std::io::Result<()> {
    fs::create_dir_all(root.join(below))?;
    below.ancestors().try_for_each(|path| {
        fs::set_permissions(root.join(path), std::os::unix::fs::PermissionsExt::from_mode(0o755))
    })
}

/// Runs the packaging script. Returns the exit code and the names of the package files.
fn pack(kind: &str, root: &Path, about: &Path, output: &Path) -> Result<(Code, String), Failure> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", PACK, "pack", kind]).args([root, about, output]).stdout(Stdio::piped());
    let out = command.spawn().and_then(std::process::Child::wait_with_output);
    let out = out.map_err(|error| Failure::new(Code::Failed, format!("cannot start /bin/sh: {error}")))?;
    // The script has already printed any error.
    let code = if out.status.success() { Code::Done } else { Code::Failed };
    Ok((code, String::from_utf8_lossy(&out.stdout).into_owned()))
}

/// Derives the default package name from the tree's id.
fn default_name(tree: &str) -> Result<String, Failure> {
    let plain: String =
        tree.to_lowercase().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let id = plain.trim_matches('-');
    if id.is_empty() {
        return Err(
            Failure::usage(format!("cannot name a package after the tree \"{tree}\"")).hint("use --name NAME")
        );
    }
    Ok(format!("woodward-tree-{id}"))
}

/// Collects the tree file, its layers, and the files that they refer to by relative path: included trees,
/// lists and environment files.
fn read_from(here: &Path, tree: PathBuf) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut open = vec![tree];
    while let Some(file) = open.pop() {
        if file.extension().is_some_and(|end| end == "toml") {
            let text = fs::read_to_string(here.join(&file)).unwrap_or_default();
            let dir = file.parent().unwrap_or(Path::new(""));
            let named = text.split(['"', '\'']).filter(|word| !word.is_empty() && !word.starts_with('/'));
            open.extend(named.map(|word| plain(&dir.join(word))).filter(|path| is_new(here, path, &found)));
            let layers = file.with_extension("d");
            let there = fs::read_dir(here.join(&layers)).into_iter().flatten().flatten();
            open.extend(
                there.map(|entry| layers.join(entry.file_name())).filter(|path| is_new(here, path, &found)),
            );
        }
        found.insert(file);
    }
    found
}

fn is_new(here: &Path, path: &Path, found: &BTreeSet<PathBuf>) -> bool {
    here.join(path).is_file() && !found.contains(path)
}

/// Removes `.` and `x/..` from a path without accessing the file system.
fn plain(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if out.file_name().is_some() => drop(out.pop()),
            part => out.push(part),
        }
    }
    out
}

/// Returns the paths in a unit's text that are below the install directory `there` and exist below the source
/// directory `here`. The results are relative.
fn named(text: &str, there: &Path, here: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}/", there.display());
    let mut found = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with(['#', '['])) {
        for (at, _) in line.match_indices(&prefix) {
            let rest = line[at + prefix.len()..].replace("%%", "%");
            let ends = rest.match_indices([' ', '"', '\'', ':', ';', ',', '=']).map(|(end, _)| end);
            // Take the longest path that exists, because file names may contain spaces.
            let mut ends: Vec<usize> = ends.chain([rest.len()]).collect();
            ends.reverse();
            let path = ends
                .iter()
                .map(|&end| &rest[..end])
                .find(|path| !path.is_empty() && here.join(path).exists());
            found.extend(path.map(|path| path.trim_end_matches('/').into()));
        }
    }
    found
}

/// Fails if a file is outside the tree's directory, because it would be installed in a directory that the
/// package does not own.
fn inside(files: &BTreeSet<PathBuf>, tree: &Path) -> Result<(), Failure> {
    let below = |path: &&PathBuf| {
        path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    };
    let outside: Vec<String> =
        files.iter().filter(|path| !below(path)).map(|path| path.display().to_string()).collect();
    if outside.is_empty() {
        return Ok(());
    }
    let message = format!(
        "cannot package {}: it refers to files outside its directory: {}",
        tree.display(),
        outside.join(", ")
    );
    Err(Failure::new(Code::Config, message)
        .hint("move the files into that directory, or use their installed paths and name their package with --needs"))
}

/// Copies files and directories recursively, following symbolic links.
fn copy(from: &Path, files: &BTreeSet<PathBuf>, to: &Path) -> Result<(), Failure> {
    let cannot =
        |why: String| Failure::new(Code::Failed, format!("cannot copy the files of the tree: {why}"));
    let mut command = Command::new("cp");
    command
        .current_dir(from)
        .args(["-rL", "--preserve=mode,timestamps", "--parents", "-t"])
        .arg(to)
        .arg("--")
        .args(files);
    let out = command.output().map_err(|error| cannot(error.to_string()))?;
    if out.status.success() {
        Ok(())
    } else {
        Err(cannot(String::from_utf8_lossy(&out.stderr).trim().to_owned()))
    }
}

/// Returns a version that increases with every change: the latest modification time of a file or a layer
/// directory. The latter also covers the removal of a layer.
fn changed(here: &Path, files: &BTreeSet<PathBuf>) -> String {
    let trees = files.iter().filter(|file| file.extension().is_some_and(|end| end == "toml"));
    let layers = trees.map(|file| here.join(file.with_extension("d")));
    let written =
        files.iter().map(|file| here.join(file)).chain(layers).filter_map(|path| newest(&path)).max();
    let time = humantime::format_rfc3339_seconds(written.unwrap_or(SystemTime::UNIX_EPOCH)).to_string();
    let digits: String = time.chars().filter(char::is_ascii_digit).collect();
    format!("{}.{}", &digits[..8], &digits[8..])
}

/// Returns the latest modification time of a file, or of a directory and its contents.
fn newest(path: &Path) -> Option<SystemTime> {
    let own = path.metadata().ok()?.modified().ok();
    // Do not follow symbolic links, which may form a cycle.
    let below = fs::read_dir(path).into_iter().flatten().flatten().filter(|_| !path.is_symlink());
    below.filter_map(|entry| newest(&entry.path())).chain(own).max()
}

/// Returns the programs that the services execute and that are not part of the package.
fn executed(rendered: &Rendered, there: &Path) -> Vec<String> {
    let mut found = BTreeSet::new();
    for worker in &rendered.plan.workers {
        let path = worker.environment.iter().find(|(name, _)| name == "PATH");
        let path = path.map_or(programs::DEFAULT_PATH, |(_, value)| value);
        for program in programs_of(worker) {
            match programs::search(program, path, Path::new("/"), None) {
                // This is woodward itself, on which every package already depends.
                _ if program == OWN => {}
                _ if Path::new(program).starts_with(there) => {}
                _ if program.contains('/') => drop(found.insert(program.to_owned())),
                Ok(file) => drop(found.insert(file.display().to_string())),
                Err(_) => say(format_args!(
                    "warning: {}: {program} is not on this host, so its package is unknown",
                    worker.path
                )),
            }
        }
    }
    found.into_iter().collect()
}

/// Returns the program of each of a service's commands and hooks, and its container runtime.
fn programs_of(worker: &WorkerPlan) -> impl Iterator<Item = &str> {
    let commands = [Some(&worker.command), worker.command_on_restart.as_ref(), worker.stop.command.as_ref()];
    let hooks = worker.before_start.iter().chain(&worker.after_ready).chain(&worker.after_stop);
    let engine = worker.container.iter().map(|container| container.engine.name());
    let words = commands.into_iter().flatten().chain(hooks).filter_map(|command| command.first());
    words.map(String::as_str).chain(engine)
}

/// Returns whether the directory contains an ELF file, which makes the package architecture-specific.
fn has_machine_code(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
        let Ok(kind) = entry.file_type() else { return false };
        let begins = || {
            let mut first = [0; 4];
            fs::File::open(entry.path()).and_then(|mut file| file.read_exact(&mut first)).is_ok()
                && first == *b"\x7fELF"
        };
        if kind.is_dir() { has_machine_code(&entry.path()) } else { kind.is_file() && begins() }
    })
}

/// Fills in the `@NAME@`-style placeholders of a maintainer script.
fn filled(text: &str, name: &str, rendered: &Rendered, units: &[manifest::File]) -> String {
    let entries: Vec<&str> = units
        .iter()
        .filter(|unit| unit.text.contains("\n[Install]\n"))
        .map(|unit| unit.name.as_str())
        .collect();
    let all: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
    let started: Vec<&str> = entries.iter().copied().filter(|unit| !unit.contains("@.")).collect();
    let slices = slices_of(units.iter().map(|unit| unit.text.as_str()));
    text.replace("@NAME@", name)
        .replace("@PROGRAM@", &crate::units::escape::shell(&rendered.options.program.display().to_string()))
        .replace("@UNITS@", &all.join(" "))
        .replace("@ENTRIES@", &started.join(" "))
        .replace("@RUNNING@", &loaded(&entries).join(" "))
        .replace("@SLICES@", &slices.join(" "))
}

/// Validates a package name against the rules of both deb and RPM.
fn name(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "+-.".contains(c);
    let fits =
        text.len() > 1 && text.chars().all(fits) && text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if fits {
        Ok(text.to_owned())
    } else {
        Err("use at least two characters: lowercase letters, digits, `+`, `-` and `.`".to_owned())
    }
}

/// Validates a package version against the rules of both deb and RPM.
fn version(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "+.~".contains(c);
    let fits = text.chars().all(fits) && text.starts_with(|c: char| c.is_ascii_digit());
    if fits {
        Ok(text.to_owned())
    } else {
        Err("start with a digit, and use only letters, digits, `.`, `+` and `~`".to_owned())
    }
}

/// A temporary directory that is removed on drop. It is private, because its files may contain secrets before
/// their permissions are set.
struct Work(PathBuf);

impl Work {
    fn new() -> Result<Work, Failure> {
        let dir = std::env::temp_dir().join(format!("woodward-package-{}", std::process::id()));
        let made = std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(&dir);
        made.map(|()| Work(dir.clone()))
            .map_err(|error| Failure::new(Code::Failed, format!("cannot create {}: {error}", dir.display())))
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        // A failure is harmless: anything left over is in the temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_unit_names_below_the_directory_of_the_tree_is_found() {
        let here = tempfile::tempdir().unwrap();
        for file in ["run", "my file", "conf/a", "50%"] {
            fs::create_dir_all(here.path().join(file).parent().unwrap()).unwrap();
            fs::write(here.path().join(file), "").unwrap();
        }
        let there = Path::new("/usr/share/t");
        let check = |line: &str, expected: &[&str]| {
            let expected: Vec<PathBuf> = expected.iter().map(PathBuf::from).collect();
            assert_eq!(named(line, there, here.path()), expected, "{line}");
        };
        check("ExecStart=/usr/share/t/run --conf=/usr/share/t/conf/ -v", &["run", "conf"]);
        check("ExecStart=/usr/share/t/run \"/usr/share/t/my file\"", &["run", "my file"]);
        check("Environment=P=/usr/share/t/conf:/usr/share/t/50%%", &["conf", "50%"]);
        check("ExecStart=/usr/share/t/made-at-run-time /usr/share/tt/run", &[]);
    }

    #[test]
    fn the_files_of_a_tree_are_its_layers_and_what_these_name() {
        let here = tempfile::tempdir().unwrap();
        fs::create_dir(here.path().join("site.d")).unwrap();
        for (file, text) in [
            ("site.toml", "include = \"other.toml\"\ncommand = [\"/bin/sh\", \"not there\"]"),
            ("other.toml", "each.x = 'list.toml'\ninclude = \"site.toml\""),
            ("list.toml", ""),
            ("site.d/local.toml", "environment_file = \"../site.env\""),
            ("site.env", ""),
            ("unnamed", ""),
        ] {
            fs::write(here.path().join(file), text).unwrap();
        }
        let found = read_from(here.path(), "site.toml".into());
        let found: Vec<_> = found.iter().map(|path| path.display().to_string()).collect();
        assert_eq!(found, ["list.toml", "other.toml", "site.d/local.toml", "site.env", "site.toml"]);
        assert_eq!(plain(Path::new("../a/./b/..")), Path::new("../a"));
    }

    #[test]
    fn every_change_makes_a_newer_version() {
        let here = tempfile::tempdir().unwrap();
        fs::create_dir_all(here.path().join("bin/deep")).unwrap();
        fs::create_dir(here.path().join("site.d")).unwrap();
        for file in ["site.toml", "bin/deep/run"] {
            fs::write(here.path().join(file), "").unwrap();
        }
        let touch = |path: &str, second: u64| {
            let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000 + second);
            fs::File::open(here.path().join(path)).unwrap().set_modified(time).unwrap();
        };
        ["site.toml", "bin/deep/run", "bin/deep", "bin", "site.d"].iter().for_each(|path| touch(path, 0));
        let files = BTreeSet::from(["site.toml".into(), "bin".into()]);
        let version = || changed(here.path(), &files);
        assert_eq!(version(), "20010909.014640");
        touch("bin/deep/run", 1);
        assert_eq!(version(), "20010909.014641", "a file in a directory that the tree names");
        touch("site.d", 2);
        assert_eq!(version(), "20010909.014642", "a layer that was taken away");
    }

    #[test]
    fn who_has_a_strict_umask_makes_packages_too() {
        let dir = tempfile::tempdir().unwrap();
        let [root, about, out] = ["root", "about", "out"].map(|name| dir.path().join(name));
        let mode = |path: &Path| std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777;
        let closed = root.join("usr");
        fs::create_dir_all(&closed).unwrap();
        fs::set_permissions(&closed, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        directories(&root, Path::new("usr/share/t")).unwrap();
        assert_eq!(mode(&closed), 0o755);
        fs::create_dir(&about).unwrap();
        let said = [("name", "t"), ("version", "1"), ("arch", "all"), ("maintainer", "a <a@b>")];
        for (file, text) in said.into_iter().chain([("summary", "a tree"), ("description", "Its units.")]) {
            fs::write(about.join(file), text).unwrap();
        }
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("umask 077\n{PACK}"), "pack", "deb"]).args([&root, &about, &out]);
        let made = command.env("COMPRESS", "none").output().unwrap();
        assert!(made.status.success(), "{made:?}");
        assert_eq!(mode(&root.join("usr/share/doc/t/copyright")), 0o644);
    }

    #[test]
    fn a_package_that_could_not_be_written_whole_is_not_there() {
        let dir = tempfile::tempdir().unwrap();
        let [root, about, out, bin] = ["root", "about", "out", "bin"].map(|name| dir.path().join(name));
        [&root, &about, &out, &bin].iter().for_each(|path| fs::create_dir(path).unwrap());
        for (file, text) in [("name", "t"), ("version", "1"), ("arch", "all")] {
            fs::write(about.join(file), text).unwrap();
        }
        // The fake dpkg-deb behaves like the real one on a full disk.
        let half = "#!/bin/sh\nfor file; do :; done\necho half >\"$file\"\nexit 2\n";
        fs::write(bin.join("dpkg-deb"), half).unwrap();
        let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(bin.join("dpkg-deb"), executable).unwrap();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("PATH={}:$PATH\n{PACK}", bin.display()), "pack", "deb"]);
        let made = command.args([&root, &about, &out]).output().unwrap();
        assert_eq!(made.status.code(), Some(2), "{made:?}");
        assert_eq!(fs::read_dir(&out).unwrap().count(), 0);
    }

    #[test]
    fn names_and_versions_are_those_that_both_kinds_take() {
        assert_eq!(default_name("ACS_2").unwrap(), "woodward-tree-acs-2");
        assert!(default_name("_").is_err() && name("a b").is_err() && name("acs-site").is_ok());
        assert!(version("1.0-2").is_err() && version("1.0+site").is_ok());
    }
}
