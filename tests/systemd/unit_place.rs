//! Tests of writing unit files: generated files are kept up to date, and the operator's files are
//! left alone.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::bed::program;

const TREE: &str = r#"
id = "t"

[[child]]
id      = "web"
command = ["/bin/sleep", "1000"]

[[child]]
id      = "mail"
command = ["/bin/sleep", "2000"]
"#;

/// A tree file and a directory for its units.
struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new(tree: &str) -> Fixture {
        let fixture =
            Fixture { dir: tempfile::tempdir().expect("a temporary directory can be made") };
        fixture.tree(tree);
        fixture
    }

    fn tree(&self, text: &str) -> PathBuf {
        let path = self.dir.path().join("t.toml");
        fs::write(&path, text).expect("a tree can be written");
        path
    }

    fn units(&self) -> PathBuf {
        self.dir.path().join("units")
    }

    fn unit(&self, name: &str) -> PathBuf {
        self.units().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.unit(name)).expect("a unit can be read")
    }

    /// Runs `woodward units COMMAND t.toml …`, and checks its exit code and output. Returns
    /// standard output followed by standard error.
    fn check(&self, verb: &str, args: &[&str], code: i32, texts: &[&str]) -> String {
        let mut command = Command::new(program());
        command.current_dir(self.dir.path()).args(["units", verb, "t.toml"]).args(args);
        for (flag, value) in [("--systemd", "252"), ("--mode", "native")] {
            if !args.contains(&flag) {
                command.args([flag, value]);
            }
        }
        let out = command.env("NOT_FOR_UNITS", "secret").output().expect("the program starts");
        let text = [out.stdout, out.stderr]
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .concat();
        assert_eq!(out.status.code(), Some(code), "woodward units {verb} {args:?}\n{text}");
        for wanted in texts {
            assert!(
                text.contains(wanted),
                "no {wanted:?} from woodward units {verb} {args:?}:\n{text}"
            );
        }
        text
    }

    fn generate(&self) {
        self.check("generate", &["-o", "units"], 0, &[]);
    }
}

/// Returns the sorted file names in a directory.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory can be listed");
    let mut names: Vec<String> = entries
        .map(|entry| entry.expect("listed").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[test]
fn unchanged_files_are_not_rewritten() {
    let fixture = Fixture::new(TREE);
    fixture.generate();
    let before = fs::metadata(fixture.unit("t-web.service")).expect("it is there");
    fixture.check("generate", &["-o", "units"], 0, &[" 0 new, 0 changed, 0 removed"]);
    let after = fs::metadata(fixture.unit("t-web.service")).expect("it is there");
    assert_eq!((before.ino(), before.mtime_nsec()), (after.ino(), after.mtime_nsec()));
    assert!(names(&fixture.units()).iter().all(|name| !name.ends_with(".new")));
}

#[test]
fn a_removed_child_loses_its_unit_but_keeps_its_drop_ins() {
    let fixture = Fixture::new(TREE);
    fixture.generate();
    let mine = fixture.unit("t-mail.service.d");
    fs::create_dir(&mine).expect("made");
    fs::write(fixture.unit("other.service"), "[Service]\nExecStart=/bin/true\n").expect("written");
    fixture.tree(&TREE.replace("\"mail\"", "\"post\""));
    let output = fixture.check("generate", &["-o", "units"], 0, &["t-mail.service.d was kept"]);
    assert!(!output.contains(" 0 new") && !output.contains(" 0 removed"), "{output}");
    assert!(!fixture.unit("t-mail.service").exists() && fixture.unit("t-post.service").exists());
    assert!(mine.exists() && fixture.unit("other.service").exists());
}

#[test]
fn manually_written_or_edited_files_are_not_overwritten_or_removed() {
    let fixture = Fixture::new(TREE);
    fs::create_dir(fixture.units()).expect("made");
    fs::write(fixture.unit("t-web.service"), "[Service]\nExecStart=/bin/true\n").expect("written");
    let wrong = ["cannot overwrite units/t-web.service: it was not generated", "--force"];
    fixture.check("generate", &["-o", "units"], 1, &wrong);
    assert_eq!(names(&fixture.units()), ["t-web.service"], "nothing is half done");
    fixture.check("generate", &["-o", "units", "--force"], 0, &[" 1 changed"]);

    let edited = fixture.read("t-mail.service").replace("2000", "3000");
    fs::write(fixture.unit("t-mail.service"), &edited).expect("written");
    fixture.check(
        "generate",
        &["-o", "units"],
        1,
        &["cannot overwrite units/t-mail.service: it was edited manually"],
    );
    fixture.tree(&TREE.replace("\"mail\"", "\"post\""));
    fixture.check(
        "generate",
        &["-o", "units"],
        1,
        &["cannot remove units/t-mail.service: it was edited manually"],
    );
    assert_eq!(fixture.read("t-mail.service"), edited);
    fixture.check("generate", &["-o", "units", "--force"], 0, &[]);
    assert!(!fixture.unit("t-mail.service").exists());

    fs::remove_file(fixture.unit("t-web.service")).expect("removed");
    std::os::unix::fs::symlink("/dev/null", fixture.unit("t-web.service"))
        .expect("a link can be made");
    fixture.check(
        "generate",
        &["-o", "units"],
        1,
        &["cannot overwrite units/t-web.service: it is masked"],
    );
}

#[test]
fn two_trees_share_a_directory_without_overwriting_each_other() {
    let fixture = Fixture::new(TREE);
    fixture.generate();
    let first = names(&fixture.units());
    fixture.tree(&TREE.replace("id = \"t\"", "id = \"u\""));
    fixture.generate();
    assert!(first.iter().all(|name| fixture.unit(name).exists()));
    assert!(fixture.unit("u-web.service").exists());
    // If the names collide, the first tree's files are kept.
    let before = fixture.read("t-web.service");
    fixture.tree("id = \"t-web\"\n[[child]]\nid = \"x\"\ncommand = \"/bin/true\"\n");
    let wrong = ["cannot overwrite units/t-web.service: it belongs to the tree t", "--prefix"];
    fixture.check("generate", &["-o", "units", "--force"], 1, &wrong);
    assert_eq!(fixture.read("t-web.service"), before);
}

#[test]
fn check_and_diff_report_differences_and_exit_1() {
    let fixture = Fixture::new(TREE);
    fixture.check("check", &["-o", "units"], 1, &["units/t-web.service: missing"]);
    fixture.generate();
    fixture.check("check", &["-o", "units"], 0, &["up to date"]);
    fixture.check("generate", &["--check", "-o", "units"], 0, &["up to date"]);
    assert_eq!(fixture.check("diff", &["-o", "units"], 0, &[]), "");
    fixture.tree(&TREE.replace("1000", "1001").replace("\"mail\"", "\"post\""));
    let differs = [
        "t-web.service: differs",
        "t-post.service: missing",
        "t-mail.service: it is no longer in the tree",
    ];
    fixture.check("check", &["-o", "units"], 1, &differs);
    fixture.check("generate", &["--check", "-o", "units"], 1, &differs);
    let diff = [
        "-ExecStart=/bin/sleep 1000",
        "+ExecStart=/bin/sleep 1001",
        "--- /dev/null",
        "+++ /dev/null",
    ];
    let diff = fixture.check("diff", &["-o", "units"], 1, &diff);
    assert!(!diff.contains('\x1b'), "{diff}");
    assert!(fixture.unit("t-mail.service").exists(), "asking changes nothing");
    fixture.generate();
    fs::set_permissions(fixture.unit("t-web.service"), fs::Permissions::from_mode(0o600))
        .expect("changed");
    fixture.check("diff", &["-o", "units"], 1, &["permissions become 0644"]);
}

#[test]
fn a_dry_run_prints_every_file_and_writes_none() {
    let fixture = Fixture::new(TREE);
    let output = fixture.check(
        "generate",
        &["-o", "units", "--dry-run"],
        0,
        &["# t-web.service\n", "[Service]"],
    );
    assert!(!fixture.units().exists());
    assert_eq!(
        output,
        fixture.check("generate", &[], 0, &[]),
        "the same bytes, and the same without a directory"
    );
}

#[test]
fn units_do_not_depend_on_the_generating_machine() {
    let tree = r#"
id = "t"
[[child]]
id      = "web"
command = ["${dir}/bin/${host}", "${env.NOT_FOR_UNITS:-default}", "${env.FOR_UNITS:-default}"]
"#;
    let fixture = Fixture::new(tree);
    let fixed = ["--host", "gas01", "--dir", "/usr/share/trees", "--program", "/usr/bin/woodward"];
    let output = fixture.check(
        "generate",
        &[&fixed[..], &["--dry-run", "--env", "FOR_UNITS=let-in"]].concat(),
        0,
        &[],
    );
    assert!(output.contains("/usr/share/trees/bin/gas01 default let-in"), "{output}");
    assert!(
        output.contains("from /usr/share/trees/t.toml") && !output.contains("not found"),
        "{output}"
    );
    let here = fixture.dir.path().display().to_string();
    assert!(!output.contains(&here) && !output.contains("secret"), "{output}");
    let output = fixture.check(
        "generate",
        &[&fixed[..], &["--dry-run", "--env", "NOT_FOR_UNITS"]].concat(),
        0,
        &[],
    );
    assert!(output.contains("gas01 secret default"), "{output}");
}

#[test]
fn included_files_are_read_locally_but_named_by_their_target_path() {
    let fixture =
        Fixture::new("id = \"t\"\n[[child]]\nid = \"sub\"\ninclude = \"${dir}/sub/s.toml\"\n");
    let sub = fixture.dir.path().join("sub");
    fs::create_dir(&sub).expect("made");
    let included = "id = \"s\"\n[[child]]\nid = \"web\"\ncommand = [\"${dir}/bin/web\"]\nenvironment_file = \"${dir}/e\"\n";
    fs::write(sub.join("s.toml"), included).expect("written");
    fs::write(sub.join("e"), "A=1\n").expect("written");
    let output = fixture.check("generate", &["--dir", "/srv/trees", "--host", "gas01"], 0, &[]);
    assert!(
        output.contains("/srv/trees/sub/bin/web")
            && output.contains("EnvironmentFile=/srv/trees/sub/e"),
        "{output}"
    );
    assert!(!output.contains(&fixture.dir.path().display().to_string()), "{output}");
}

#[test]
fn a_unit_that_contains_a_secret_is_readable_only_by_its_owner() {
    let tree = TREE.replace("\"2000\"]", "\"2000\"]\nenvironment_file = \"secrets\"");
    let fixture = Fixture::new(&tree);
    // systemd rejects this name, so the value is copied into the unit.
    fs::write(fixture.dir.path().join("secrets"), "db.password=hunter2\n").expect("written");
    fixture.generate();
    let mode = |name: &str| fs::metadata(fixture.unit(name)).expect("it is there").mode() & 0o777;
    assert!(fixture.read("t-mail.service").contains("hunter2"));
    assert_eq!((mode("t-mail.service"), mode("t-web.service")), (0o600, 0o644));
    assert!(
        !fs::read_to_string(fixture.unit(".woodward-units.json"))
            .expect("it is there")
            .contains("hunter2")
    );
}

#[test]
fn the_deviations_of_most_trees_are_listed_only_on_request() {
    let fixture =
        Fixture::new("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"true\"\nstdin = \"inherit\"");

    let output =
        fixture.check("generate", &[], 0, &["inherit:", "stop-does-not-last:", "--all-deviations"]);
    assert_eq!(output.matches("affects:").count(), 2, "{output}");
    fixture.check(
        "generate",
        &["--all-deviations"],
        0,
        &["inherit:", "no-dev-stdout:", "fewer-alerts:"],
    );
}

#[test]
fn a_broken_tree_writes_nothing_and_exits_78() {
    let fixture = Fixture::new("id = \"t\"\n[[child]]\nid = \"web\"\ncomand = \"x\"\n");
    fixture.check(
        "generate",
        &["-o", "units"],
        78,
        &["t.toml:4:1: error: unknown key `comand`", "cannot read t.toml"],
    );
    assert!(!fixture.units().exists());
    fixture.check("generate", &["--mode", "nativ"], 64, &["native, supervised, auto"]);
    fixture.check("generate", &["--accept", "x"], 64, &["one of "]);
    fixture.check("generate", &["--systemd", "238"], 64, &["239 or later"]);
}
