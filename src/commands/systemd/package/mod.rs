//! Builds a distribution package from a tree. Installing it starts the services,
//! upgrading it restarts those that changed, and removing it leaves nothing behind.
//!
//! ```text
//! /usr/lib/systemd/system/     the units
//! /usr/share/NAME/             the tree file, its layers and includes,
//!                              and the files it uses from its directory
//! ```
//!
//! Other programs that the services execute become package dependencies. The script
//! `units/package/pack` builds the package, as it does woodward's own. The maintainer scripts are
//! in `units/package/tree`.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command runs the packaging tools and waits for them"
)]

mod contents;
mod digests;
mod references;

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use woodward_formats::units::{Choice, Rendering, manifest};
use woodward_model::plan::container::OWN;
use woodward_model::plan::{WorkerPlan, programs};
use woodward_model::tree::packaged::{self, Packaged};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::values::timestamps;

use super::Rendered;
use super::enablement;
use super::systemctl::slices_of;
use super::systemctl::unit_patterns;
pub(crate) use contents::{Contents, Selection};

const PACK_SCRIPT: &str = include_str!("../../included/units/package/pack");
const MAINTAINER_SCRIPTS: [(&str, &str); 4] = [
    ("preinst", include_str!("../../included/units/package/tree/preinst")),
    ("postinst", include_str!("../../included/units/package/tree/postinst")),
    ("prerm", include_str!("../../included/units/package/tree/prerm")),
    ("postrm", include_str!("../../included/units/package/tree/postrm")),
];
/// The path at which woodward's own packages install the binary.
pub(crate) const PROGRAM: &str = "/usr/bin/woodward";
pub(crate) const UNIT_DIR: &str = "usr/lib/systemd/system";

/// The description of a package to build.
pub(crate) struct Package {
    /// `deb` or `rpm`.
    pub kind: &'static str,
    pub name: String,
    /// `None` derives the version from the time of the build.
    pub version: Option<String>,
    pub maintainer: String,
    pub dependencies: Vec<String>,
    pub contents: Contents,
    pub packaged: Packaged,
    /// How long the package waits for its services.
    pub timeout: Duration,
    /// Where the package installs the tree and its files.
    pub install_directory: PathBuf,
    /// Whether the package may replace units of another mode.
    pub may_change_mode: bool,
}

/// Builds the package in the directory `output`. Returns the exit code and the output of the
/// packaging script.
pub(crate) fn build(
    package: Package,
    rendered: &Rendered,
    output: &Path,
) -> Result<(Code, String), Failure> {
    let Package {
        kind,
        name,
        version,
        maintainer,
        dependencies,
        contents,
        packaged,
        timeout,
        install_directory: there,
        may_change_mode,
    } = package;
    let Contents { here, files, .. } = contents;
    let units = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);

    let work = StagingDir::new()?;
    let root = work.0.join("root");
    let about = work.0.join("about");
    let cannot = |error: std::io::Error| {
        Failure::new(Code::Failed, format!("cannot assemble the package: {error}"))
    };

    let own = Path::new("usr/share").join(&name);
    create_public_dirs(&root, Path::new(UNIT_DIR)).map_err(cannot)?;
    create_public_dirs(&root, &own).map_err(cannot)?;
    fs::create_dir_all(&about).map_err(cannot)?;
    for unit in &units {
        let file = root.join(UNIT_DIR).join(&unit.name);
        fs::write(&file, &unit.text).map_err(cannot)?;
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(unit.mode))
            .map_err(cannot)?;
    }

    // The length of a command line is limited.
    for some in Vec::from_iter(&files).chunks(500) {
        copy(&here, some, &root.join(&own))?;
    }
    let description = root.join(own).join(packaged::FILE);
    fs::write(&description, format!("{:#}\n", serde_json::json!(packaged))).map_err(cannot)?;
    fs::set_permissions(description, std::os::unix::fs::PermissionsExt::from_mode(0o644))
        .map_err(cannot)?;

    let version = version.unwrap_or_else(|| version_at(SystemTime::now()));
    let needs_woodward = rendered.options.program == Path::new(PROGRAM);
    let woodward = needs_woodward.then_some(env!("CARGO_PKG_VERSION"));
    let list =
        |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let is_native = rendered.rendering.units.iter().any(|unit| unit.name.ends_with(".target"));
    let systemd = is_native.then_some(woodward_formats::units::Release::OLDEST);
    let needs = |open: &str, close: &str| {
        let woodward = woodward.map(|version| format!("woodward {open}>= {version}{close}"));
        let systemd = systemd.map(|release| format!("systemd {open}>= {release}{close}"));
        list(woodward.into_iter().chain(systemd).chain(dependencies.iter().cloned()).collect())
    };

    let tree = &rendered.plan.tree.id;
    let mut declared = vec![
        ("name", name.clone()),
        ("version", version),
        ("maintainer", maintainer),
        ("license", "see the packaged files".to_owned()),
        ("summary", format!("services of the tree {tree}, supervised by woodward")),
        (
            "description",
            "Generated by woodward units package.\nContains the tree, its files and its systemd units."
                .to_owned(),
        ),
        ("depends", needs("(", ")")),
        ("requires", needs("", "")),
        ("programs", list(external_programs(rendered, &there))),
    ];
    if !has_machine_code(&root) {
        declared.push(("arch", "all".to_owned()));
    }

    let modes = if may_change_mode { String::new() } else { modes_by_unit(&rendered.rendering) };
    let scripts = MAINTAINER_SCRIPTS.map(|(file, text)| {
        (file, fill_placeholders(text, &name, rendered, &units, timeout).replace("@MODES@", &modes))
    });
    for (file, text) in declared.into_iter().chain(scripts) {
        fs::write(about.join(file), text).map_err(cannot)?;
    }
    pack(kind, &root, &about, output)
}

/// Creates the directories of `below` with mode 0755, regardless of the caller's umask.
fn create_public_dirs(root: &Path, below: &Path) -> std::io::Result<()> {
    fs::create_dir_all(root.join(below))?;
    for path in below.ancestors() {
        fs::set_permissions(root.join(path), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    }
    Ok(())
}

/// Runs the packaging script. Returns the exit code and the names of the package files.
fn pack(kind: &str, root: &Path, about: &Path, output: &Path) -> Result<(Code, String), Failure> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", PACK_SCRIPT, "pack", kind])
        .args([root, about, output])
        .stdout(Stdio::piped());
    let out = command.spawn().and_then(std::process::Child::wait_with_output);
    let out =
        out.map_err(|error| Failure::new(Code::Failed, format!("cannot start /bin/sh: {error}")))?;
    // The script has already printed any error.
    let code = if out.status.success() { Code::Done } else { Code::Failed };
    Ok((code, String::from_utf8_lossy(&out.stdout).into_owned()))
}

/// Derives the default package name from the tree's id.
pub(crate) fn default_name(tree: &str) -> Result<String, Failure> {
    let plain: String = tree
        .to_lowercase()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let id = plain.trim_matches('-');
    if id.is_empty() {
        return Err(Failure::usage(format!("cannot name a package after the tree \"{tree}\""))
            .hint("use --name NAME"));
    }
    Ok(format!("woodward-tree-{id}"))
}

/// Copies files and directories recursively, following symbolic links.
fn copy(from: &Path, files: &[&PathBuf], to: &Path) -> Result<(), Failure> {
    let cannot = |why: String| {
        Failure::new(Code::Failed, format!("cannot copy the files of the tree: {why}"))
    };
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

/// Returns the version of a package that is built at `time`. Only the clock makes every change
/// newer, because options, the environment and woodward itself also determine the contents.
fn version_at(time: SystemTime) -> String {
    let time =
        timestamps::format(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(), 3);
    let digits: String = time.chars().filter(char::is_ascii_digit).collect();

    format!("{}.{}.{}", &digits[..8], &digits[8..14], &digits[14..])
}

/// Returns the programs that the services execute and that are not part of the package.
fn external_programs(rendered: &Rendered, there: &Path) -> Vec<String> {
    let mut found = BTreeSet::new();
    for worker in &rendered.plan.workers {
        let path = worker.environment.iter().find(|(name, _)| name == "PATH");
        let path = path.map_or(programs::DEFAULT_PATH, |(_, value)| value);
        for program in programs_of(worker) {
            match programs::search(program, path, Path::new("/"), None) {
                // This is woodward itself, on which every package already depends.
                _ if program == OWN => {}
                _ if Path::new(program).starts_with(there) => {}
                _ if program.contains('/') && Path::new(program).is_relative() => {}
                _ if program.contains('/') => {
                    found.insert(program.to_owned());
                }
                Ok(file) => {
                    found.insert(file.display().to_string());
                }
                Err(_) => print_stderr(format_args!(
                    "warning: {}: {program} is not installed on this host, so the package that provides it is unknown",
                    worker.path
                )),
            }
        }
    }
    found.into_iter().collect()
}

/// Returns the program of each of a service's commands and hooks, and its container runtime.
fn programs_of(worker: &WorkerPlan) -> impl Iterator<Item = &str> {
    let commands =
        [Some(&worker.command), worker.command_on_restart.as_ref(), worker.stop.command.as_ref()];
    let hooks = worker.before_start.iter().chain(&worker.after_ready).chain(&worker.after_stop);
    let engine = worker.container.iter().map(|container| container.engine.name());
    let words = commands.into_iter().flatten().chain(hooks).filter_map(|command| command.first());
    words.map(String::as_str).chain(engine)
}

/// Returns whether the directory contains an ELF file, which makes the package
/// architecture-specific.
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

/// Lists the unit of each supervisor with its mode, as `MODE:UNIT`.
fn modes_by_unit(rendering: &Rendering) -> String {
    let word = |choice: &Choice| {
        let unit = rendering.units.iter().find(|unit| unit.path == choice.path)?;
        Some(format!("{}:{}", choice.mode.name(), unit.name))
    };

    rendering.choices.iter().filter_map(word).collect::<Vec<_>>().join(" ")
}

/// Fills in the `@NAME@`-style placeholders of a maintainer script.
fn fill_placeholders(
    text: &str,
    name: &str,
    rendered: &Rendered,
    units: &[manifest::File],
    timeout: Duration,
) -> String {
    let entries: Vec<&str> = units
        .iter()
        .filter(|unit| enablement::is_entry(&unit.text))
        .map(|unit| unit.name.as_str())
        .collect();
    let all: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
    let started: Vec<&str> = entries.iter().copied().filter(|unit| !unit.contains("@.")).collect();
    let link = |unit: &manifest::File| {
        Some(format!("{}.wants/{}", enablement::anchor_of(&unit.text)?, unit.name))
    };
    let links: Vec<String> = units.iter().filter_map(link).collect();
    let slices = slices_of(units.iter().map(|unit| unit.text.as_str()));
    text.replace("@NAME@", name)
        .replace(
            "@PROGRAM@",
            &woodward_formats::units::escape::shell(
                &rendered.options.program.display().to_string(),
            ),
        )
        .replace("@TREE@", &rendered.plan.tree.id)
        .replace("@TIMEOUT@", &format!("{}s", timeout.as_secs().max(1)))
        .replace("@UNITS@", &all.join(" "))
        .replace("@ENTRIES@", &started.join(" "))
        .replace("@RUNNING@", &unit_patterns(&entries).join(" "))
        .replace("@LINKS@", &links.join(" "))
        .replace("@SLICES@", &slices.join(" "))
}

/// Validates a package name against the rules of both deb and RPM.
pub(crate) fn parse_package_name(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "+-.".contains(c);
    let fits = text.len() > 1
        && text.chars().all(fits)
        && text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if fits {
        Ok(text.to_owned())
    } else {
        Err("use at least two characters: lowercase letters, digits, `+`, `-` and `.`".to_owned())
    }
}

/// Validates a package version against the rules of both deb and RPM.
pub(crate) fn parse_package_version(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "+.~".contains(c);
    let fits = text.chars().all(fits) && text.starts_with(|c: char| c.is_ascii_digit());
    if fits {
        Ok(text.to_owned())
    } else {
        Err("start with a digit, and use only letters, digits, `.`, `+` and `~`".to_owned())
    }
}

/// A temporary directory that is removed on drop. It is private, because its files may contain
/// secrets before their permissions are set.
struct StagingDir(PathBuf);

impl StagingDir {
    fn new() -> Result<StagingDir, Failure> {
        let dir = std::env::temp_dir().join(format!("woodward-package-{}", std::process::id()));
        let made =
            std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(&dir);
        made.map(|()| StagingDir(dir.clone())).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot create {}: {error}", dir.display()))
        })
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // A failure is harmless: anything left over is in the temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_the_time_of_the_build() {
        let version =
            |milliseconds| version_at(SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds));

        assert_eq!(version(1_000_000_000_000), "20010909.014640.000");
        assert_eq!(version(1_000_000_000_042), "20010909.014640.042");
    }

    #[test]
    fn packaging_works_with_a_strict_umask() {
        let dir = tempfile::tempdir().unwrap();
        let [root, about, out] = ["root", "about", "out"].map(|name| dir.path().join(name));
        let mode =
            |path: &Path| std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777;
        let closed = root.join("usr");
        fs::create_dir_all(&closed).unwrap();
        fs::set_permissions(&closed, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        create_public_dirs(&root, Path::new("usr/share/t")).unwrap();
        assert_eq!(mode(&closed), 0o755);
        fs::create_dir(&about).unwrap();
        let declared =
            [("name", "t"), ("version", "1"), ("arch", "all"), ("maintainer", "a <a@b>")];
        for (file, text) in
            declared.into_iter().chain([("summary", "a tree"), ("description", "Its units.")])
        {
            fs::write(about.join(file), text).unwrap();
        }
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &format!("umask 077\n{PACK_SCRIPT}"), "pack", "deb"])
            .args([&root, &about, &out]);
        let made = command.env("COMPRESS", "none").output().unwrap();
        assert!(made.status.success(), "{made:?}");
        assert_eq!(mode(&root.join("usr/share/doc/t/copyright")), 0o644);
    }

    #[test]
    fn a_partly_written_package_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let [root, about, out, bin] =
            ["root", "about", "out", "bin"].map(|name| dir.path().join(name));
        for path in [&root, &about, &out, &bin] {
            fs::create_dir(path).unwrap();
        }
        for (file, text) in [("name", "t"), ("version", "1"), ("arch", "all")] {
            fs::write(about.join(file), text).unwrap();
        }
        // The fake dpkg-deb behaves like the real one on a full disk.
        let half = "#!/bin/sh\nfor file; do :; done\necho half >\"$file\"\nexit 2\n";
        fs::write(bin.join("dpkg-deb"), half).unwrap();
        let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(bin.join("dpkg-deb"), executable).unwrap();
        let mut command = Command::new("/bin/sh");
        command.args([
            "-c",
            &format!("PATH={}:$PATH\n{PACK_SCRIPT}", bin.display()),
            "pack",
            "deb",
        ]);
        let made = command.args([&root, &about, &out]).output().unwrap();
        assert_eq!(made.status.code(), Some(2), "{made:?}");
        assert_eq!(fs::read_dir(&out).unwrap().count(), 0);
    }

    #[test]
    fn names_and_versions_must_be_valid_for_deb_and_rpm() {
        assert_eq!(default_name("ACS_2").unwrap(), "woodward-tree-acs-2");
        assert!(
            default_name("_").is_err()
                && parse_package_name("a b").is_err()
                && parse_package_name("acs-site").is_ok()
        );
        assert!(
            parse_package_version("1.0-2").is_err() && parse_package_version("1.0+site").is_ok()
        );
    }
}
