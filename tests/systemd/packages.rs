//! Tests of woodward's packages on a real systemd: installation, upgrade while services run, and
//! removal.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::sites::examples::{Array, count_logins_command};
use crate::support::bed::{program, repository};

/// The package of a tree requires at least the version that made it.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const NEWER: &str = concat!(env!("CARGO_PKG_VERSION"), ".1");

/// A test systemd with a directory of packages. Dropping it shuts everything down.
struct Host(String);

impl Host {
    fn up(packages: &Path) -> Host {
        Host::with_mounts("packages", packages, &[])
    }

    /// Boots a host that also has these directories mounted.
    fn with_mounts(name: &str, packages: &Path, directories: &[&Path]) -> Host {
        let host = Host(format!("{name}-{}", std::process::id()));
        let mut args = vec!["up".to_owned(), "-n".to_owned(), host.0.clone()];
        args.extend(["-b".to_owned(), format!("{}:/packages", packages.display())]);
        for directory in directories {
            args.extend(["-b".to_owned(), directory.display().to_string()]);
        }
        let out = host.bed(&args.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(out.status.success(), "{}", text(&out));
        host
    }

    fn bed(&self, args: &[&str]) -> Output {
        let mut command = Command::new(repository("tests/beds/systemd/systemd-bed"));
        command
            .args(args)
            .env("SYSTEMD_BED_QUIET", "1")
            .output()
            .expect("the bed's program can be started")
    }

    /// Runs a script, asserts that it succeeds, and returns its output.
    fn sh(&self, script: &str) -> String {
        let out = self.bed(&["exec", "-n", &self.0, "--", "sh", "-ec", script]);
        assert!(out.status.success(), "{script}: {}", text(&out));
        String::from_utf8_lossy(&out.stdout).trim().to_owned()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.bed(&["down", "-n", &self.0]);
    }
}

fn text(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

fn package(kind: &str, version: &str, directory: &Path) -> PathBuf {
    let mut build = Command::new(repository("units/package/build"));
    build.args([kind.as_ref(), program().as_os_str(), directory.as_os_str()]);
    build_package(build.env("VERSION", version))
}

/// Runs a command that builds a package, and returns the path that it prints.
fn build_package(command: &mut Command) -> PathBuf {
    let out = command
        .env("COMPRESS", "gzip")
        .env("DPKG_DEB_COMPRESSOR_LEVEL", "1")
        .output()
        .expect("it can be started");
    assert!(out.status.success(), "{}", text(&out));
    let path = PathBuf::from(String::from_utf8_lossy(&out.stdout).trim());
    assert!(path.exists(), "{}", text(&out));
    path
}

#[test]
fn a_package_is_installed_upgraded_under_running_services_and_removed() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    for version in [VERSION, NEWER] {
        package("deb", version, directory.path());
    }
    package("rpm", VERSION, directory.path());
    let host = Host::up(directory.path());
    // The test machine's policy may forbid packages to start services.
    host.sh(&format!(
        "rm -f /usr/sbin/policy-rc.d; dpkg -i /packages/woodward_{VERSION}_*.deb 2>&1"
    ));
    host.sh("systemctl start woodward; test \"$(systemctl is-failed woodward)\" != failed");
    let page = host.sh(
        "zcat /usr/share/man/man1/woodward-run.1.gz; bash -n /usr/share/bash-completion/completions/woodward",
    );
    assert!(page.contains(".SH OPTIONS"), "{page}");
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 100000\"\n";
    let run = format!(
        "printf '%s' '{tree}' > /etc/woodward/trees/t.toml; systemctl start woodward; woodward is-up --wait 60s"
    );
    host.sh(&run);
    let service = host.sh("pgrep -x sleep");
    let daemon = host.sh("pgrep -f 'woodward daemon'");
    host.sh(&format!("dpkg -i /packages/woodward_{NEWER}_*.deb 2>&1; woodward is-up --wait 60s"));
    assert_eq!(host.sh("pgrep -x sleep"), service, "it does not notice");
    assert_ne!(host.sh("pgrep -f 'woodward daemon'"), daemon, "the new program runs");

    // The next boot would fail as the trial does, so the installation must not look successful.
    let output = host.sh(
        "cp /etc/woodward/woodward.toml /tmp/settings; echo 'colour = 1' >/etc/woodward/woodward.toml
         if /var/lib/dpkg/info/woodward.postinst configure 2>&1; then exit 1; fi
         cp /tmp/settings /etc/woodward/woodward.toml",
    );
    assert!(output.contains("cannot finish the installation"), "{output}");
    assert_eq!(host.sh("pgrep -x sleep"), service);
    host.sh("rm /etc/woodward/trees/t.toml; systemctl stop woodward");
    check_tree_packages(&host, directory.path());
    // Also cover a tree with its own woodward instance, which systemd restarts after any exit.
    host.sh(&run.replace("start woodward;", "enable --now woodward@t;"));
    host.sh(
        "printf '[Service]\\nExecStart=+/usr/bin/woodward units\\n' >/etc/systemd/system/shop-db.service",
    );
    let output = host.sh("dpkg -r woodward 2>&1");
    assert!(output.contains("cannot start without woodward: shop-db.service\n"), "{output}");
    let left = "pgrep -x sleep || true; ls /usr/bin/woodward 2>/dev/null || true";
    assert_eq!(host.sh(left), "");
    assert_eq!(host.sh("ls /etc/woodward/trees"), "t.toml", "the operator's files are kept");

    // Repeat with rpm, using a database that contains no other package.
    host.sh(&format!("{RPM} -i --nodeps /packages/woodward-{VERSION}-*.rpm; {run}"));
    host.sh(&format!("{RPM} -e woodward"));
    assert_eq!(host.sh(left), "");
}

#[test]
fn lintian_and_rpmlint_find_no_error() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let tree = directory.path().join("site.toml");
    std::fs::write(&tree, "id = \"site\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n")
        .expect("written");
    let of_tree = |kind: &str| {
        let mut command = Command::new(program());
        command.args([
            "units",
            "package",
            kind,
            "--maintainer",
            "site <site@packages.invalid>",
            "-o",
        ]);
        build_package(command.arg(directory.path()).arg(&tree))
    };
    for package in [package("deb", VERSION, directory.path()), of_tree("--deb")] {
        let out = Command::new("lintian")
            .args(["--allow-root", "--fail-on", "error"])
            .arg(package)
            .output();
        let out = out.expect("lintian is installed");
        assert!(out.status.success(), "{}", text(&out));
    }
    for package in [package("rpm", VERSION, directory.path()), of_tree("--rpm")] {
        let out = Command::new("rpmlint").arg(package).output().expect("rpmlint is installed");
        let found = text(&out);
        // Signing is left to the publisher of the package.
        let errors: Vec<_> = found
            .lines()
            .filter(|line| line.contains(": E: ") && !line.ends_with(": E: no-signature"))
            .collect();
        assert!(found.contains("packages: 1") && errors.is_empty(), "{found}");
    }
}

/// The package needs nothing that only a developer's machine has, and its removal leaves only the
/// operator's files.
#[test]
fn the_package_installs_and_uninstalls_on_a_minimal_system() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let rpm = "rpm --root $PWD --dbpath /var/lib/rpm";
    let ways = [
        ("deb", "chroot . dpkg -i /package".to_owned(), "chroot . dpkg -P woodward".to_owned()),
        ("rpm", format!("{rpm} -i package"), format!("{rpm} -e woodward")),
    ];
    for (kind, install, remove) in ways {
        let root = directory.path().join(kind);
        let sh = |script: &str| {
            let out = Command::new("sh")
                .args(["-ec", script])
                .current_dir(&root)
                .output()
                .expect("sh starts");
            assert!(out.status.success(), "{kind}: {script}: {}", text(&out));
            text(&out)
        };
        let out =
            Command::new(repository("tests/package-roots/make")).arg(kind).arg(&root).output();
        let out = out.expect("it can be started");
        assert!(out.status.success(), "{}", text(&out));
        std::fs::copy(package(kind, VERSION, directory.path()), root.join("package"))
            .expect("copied");
        // Ignore directories, which belong to the `filesystem` package that is not installed here.
        let files = "find . -xdev ! -path './var/*' ! -type d | sort";
        let before = sh(files);
        sh(&install);
        assert!(sh("chroot . woodward --version").starts_with("woodward "), "{kind}");
        sh(
            "printf 'id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"true\"\n' >t.toml; chroot . woodward check /t.toml; rm t.toml",
        );
        sh(&remove);
        let after = sh(files);
        let left: Vec<_> =
            after.lines().filter(|file| !before.lines().any(|known| known == *file)).collect();
        assert!(left.is_empty() && after.len() == before.len(), "{kind}: {left:?}");
    }
}

const RPM: &str = "rpm --dbpath /var/lib/rpm-of-the-test";

/// Installs, upgrades and removes a packaged tree, as a deb and as an RPM.
fn check_tree_packages(host: &Host, packages: &Path) {
    let site = tempfile::tempdir().expect("a directory can be made");
    let serve = site.path().join("serve it");
    std::fs::write(&serve, "#!/bin/sh\nexec sleep 3003\n").expect("written");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&serve, mode).expect("it may be executed");
    let tree = site.path().join("site.toml");
    let of = |kind: &str, version: u32| {
        let text = "id = \"site\"\n[[child]]\nid = \"web\"\ncommand = [\"${dir}/serve it\"]\n[[child]]\nid = \"db\"\n";
        std::fs::write(&tree, format!("{text}command = \"sleep 200{version}\"\n"))
            .expect("written");
        let mode = if kind == "--deb" { "native" } else { "supervised" };
        let mut command = Command::new(program());
        command.args([
            "units",
            "package",
            kind,
            "--mode",
            mode,
            "--package-version",
            &version.to_string(),
            "-o",
        ]);
        let file = build_package(command.arg(packages).arg(&tree));
        format!("/packages/{}", file.file_name().expect("a name").to_string_lossy())
    };
    let rpm = [format!("{RPM} -i --nodeps"), format!("{RPM} -U --nodeps"), format!("{RPM} -e")];
    let deb = ["dpkg -i", "dpkg -i", "dpkg -P"].map(str::to_owned);
    for (kind, [install, upgrade, remove]) in [("--deb", deb), ("--rpm", rpm)] {
        let first = of(kind, 1);
        if kind == "--deb" {
            // A package that was removed but not purged must start when it is reinstalled. So must
            // one that was unpacked but not configured, which dpkg treats as an
            // upgrade.
            let removed = format!("{install} '{first}' 2>&1; dpkg -r woodward-tree-site 2>&1");
            host.sh(&format!("{removed}; dpkg --unpack '{first}' 2>&1"));
        }
        host.sh(&format!("{install} '{first}' 2>&1"));
        let pids = "timeout 600 sh -c 'until pgrep -fx \"sleep 3003\" && pgrep -fx \"sleep 200N\"; do sleep 0.1; done'";
        let before = host.sh(&pids.replace('N', "1"));
        assert_eq!(host.sh("systemctl is-enabled site.service"), "enabled");
        // A service may have a directory with the same name as the package.
        let own = "/run/woodward-tree-site";
        host.sh(&format!("mkdir {own}; {upgrade} '{}' 2>&1; rmdir {own}", of(kind, 2)));
        let after = host.sh(&pids.replace('N', "2"));
        assert_eq!(
            after.lines().next(),
            before.lines().next(),
            "{kind}: what has not changed goes on"
        );
        host.sh(&format!("{remove} woodward-tree-site 2>&1"));
        // systemd removes its records of a unit's log fields later by itself, and unloads a unit
        // only shortly after it is no longer needed.
        let left = "left() {
                pgrep -x sleep || true; systemctl list-units --all --plain --no-legend 'site*'
                find /etc /usr/lib/systemd /usr/share /run /var/lib/woodward -ignore_readdir_race \
                -not -path '/run/systemd/units/*' \\( \
                -name 'site*.service' -o -name 'site*.target' -o -name 'woodward-tree-site*' \\)
            }
            for _ in $(seq 600); do [ -n \"$(left)\" ] || break; sleep 0.1; done
            left";
        assert_eq!(host.sh(left), "", "{kind}");
    }
}

/// Installs, runs and removes a control system of real CORBA processes.
#[test]
fn an_array_of_antennas_is_one_package() {
    let place = repository("target/tmp");
    std::fs::create_dir_all(&place).expect("a directory");
    let home = tempfile::Builder::new().prefix("package-").tempdir_in(place).expect("a directory");
    let array = Array::new(home.path());
    let packages = home.path().join("packages");
    std::fs::create_dir(&packages).expect("a directory");
    let mut package = Command::new(program());
    package.args(["units", "package", "--deb", "--mode", "native", "-o"]).arg(&packages);
    for (name, value) in array.vars(Path::new("/var/lib/acs")) {
        package.args(["--var", &format!("{name}={value}")]);
    }
    build_package(package.arg(&array.tree));
    self::package("deb", VERSION, &packages);
    let host = Host::with_mounts("array", &packages, &[&repository("")]);
    host.sh("rm -f /usr/sbin/policy-rc.d; dpkg -i --force-depends /packages/*.deb 2>&1");
    let all = format!(
        "timeout 600 sh -c 'until [ $({}) = {} ]; do sleep 0.2; done'",
        count_logins_command(),
        array.containers
    );
    host.sh(&all);
    host.sh("dpkg -P woodward-tree-acs 2>&1");
    assert_eq!(host.sh("pgrep -lx 'omniNames|omniEvents|miniContainer' || true"), "");
}

#[test]
fn a_package_of_the_acs_tree_has_its_name_and_the_modules_of_its_scripts() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let script = "\"$0\" units package --deb \"$1\" && dpkg --contents ./*.deb";
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(program()).arg(repository("supervisors/acs-real.toml"));

    let listing = text(&command.current_dir(&directory).output().expect("sh starts"));
    assert!(listing.contains("/woodward-tree-acs/acs-scripts/acs_calls.py"), "{listing}");
}

#[test]
fn an_rpm_of_a_tree_requires_only_the_programs_that_packages_provide() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let tree = directory.path().join("site.toml");
    let child = "command = \"/opt/site/server\"\nbefore_start = \"/usr/bin/sleep 1\"";
    std::fs::write(&tree, format!("id = \"site\"\n[[child]]\nid = \"a\"\n{child}\n"))
        .expect("written");
    let script = "\"$0\" units package --rpm site.toml && rpm --query --package --requires ./*.rpm";
    let out =
        Command::new("sh").args(["-c", script]).arg(program()).current_dir(&directory).output();
    let out = out.expect("sh starts");
    let required = String::from_utf8_lossy(&out.stdout);
    assert!(
        required.contains("/usr/bin/sleep") && !required.contains("/opt/site"),
        "{}",
        text(&out)
    );
    assert!(required.contains("systemd >= 252"), "{required}");
    assert!(text(&out).contains("no package provides /opt/site/server"), "{}", text(&out));
}

#[test]
fn an_upgrade_never_deletes_a_modified_file() {
    let host = Host::with_mounts("modified", &repository("units/package"), &[]);
    let output = host.sh(include_str!("modified-files.sh"));
    assert!(output.ends_with("new"), "{output}");
}

#[test]
fn a_package_is_as_private_as_its_files() {
    use std::os::unix::fs::PermissionsExt;

    let bed = crate::support::bed::Bed::new();
    let service = "id = \"a\"\ncommand = \"/bin/sleep 1000\"\nenvironment_file = \"${dir}/a.env\"";
    bed.write("t.toml", &format!("id = \"t\"\n[[child]]\n{service}\n"));
    let file = bed.write("a.env", "KEY=example\n");

    for (mode, expected) in [(0o644, 0o644), (0o640, 0o600)] {
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("it is ours");
        for kind in ["--deb", "--rpm"] {
            let package =
                bed.client_ok(&["units", "package", "t.toml", kind, "--package-version=1"]);
            let package = bed.path().join(package.lines().last().expect("its name is printed"));
            let found = package.metadata().expect("it exists").permissions().mode() & 0o777;
            assert_eq!(found, expected, "{kind} with a file of mode {mode:o}");
        }
    }
}
