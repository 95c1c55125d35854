//! Tests of `woodward import acs-cdb`: the trees for databases of every layout, the errors for
//! malformed files, and imports over existing trees. `WOODWARD_UPDATE=1` regenerates the expected
//! files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use woodward::internal::acs::{self, File, Input};

const CASES: &str = "tests/config/acs-cdb";

/// Compares `actual` with an expected file, or rewrites that file if `WOODWARD_UPDATE` is set.
fn compare(expected: &Path, actual: &str, wrong: &mut Vec<String>) {
    if std::env::var_os("WOODWARD_UPDATE").is_some() {
        fs::create_dir_all(expected.parent().expect("a directory")).expect("a directory");
        fs::write(expected, actual).expect("what is expected can be written");
    } else if fs::read_to_string(expected).unwrap_or_default() != actual {
        wrong.push(format!("{}:\n--- actual\n{actual}", expected.display()));
    }
}

/// Runs `woodward import acs-cdb` in `dir`. Returns its exit code and its output, with the output
/// directory replaced by `OUT`.
fn import(dir: &Path, out: &Path, args: &[&str]) -> (i32, String) {
    let run = Command::new(env!("CARGO_BIN_EXE_woodward"))
        .args(["import", "acs-cdb", "."])
        .args(args)
        .arg("-o")
        .arg(out)
        .current_dir(dir)
        .output();
    let Output { status, stdout, stderr } = run.expect("woodward runs");
    let text = String::from_utf8_lossy(&stdout).into_owned() + &String::from_utf8_lossy(&stderr);
    (status.code().expect("an exit code"), text.replace(&*out.to_string_lossy(), "OUT"))
}

/// Returns the hosts for which a tree was written.
fn hosts(out: &Path) -> Vec<String> {
    let mut hosts: Vec<String> = fs::read_dir(out)
        .expect("trees")
        .map(|entry| entry.expect("a host").file_name().to_string_lossy().into_owned())
        .collect();
    hosts.sort();
    hosts
}

fn assert_check_passes(tree: &Path) {
    let check = Command::new(env!("CARGO_BIN_EXE_woodward")).arg("check").arg(tree).output();
    let check = check.expect("woodward runs");
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stdout));
}

#[test]
fn each_sample_database_produces_its_expected_trees() {
    let mut wrong = Vec::new();
    for case in ["sample", "encodings", "hierarchy", "unusual"] {
        let dir = Path::new(CASES).join(case);
        let out = tempfile::tempdir().expect("a directory");
        let args = fs::read_to_string(dir.join("args")).expect("arguments");
        let (code, output) = import(&dir, out.path(), &args.lines().collect::<Vec<_>>());
        assert_eq!(code, 0, "{case}: {output}");
        assert!(!output.contains("geheim"), "a password: {output}");
        compare(&dir.join("expected/said"), &output, &mut wrong);
        let hosts = hosts(out.path());
        let expected = fs::read_dir(dir.join("expected")).map_or(0, Iterator::count);
        if expected != hosts.len() + 1 {
            wrong
                .push(format!("{case} has trees for {hosts:?}, and {expected} files are expected"));
        }
        for host in hosts {
            let tree = out.path().join(&host).join("acs.toml");
            assert_check_passes(&tree);
            let text = fs::read_to_string(&tree).expect("a tree");
            assert!(!text.contains("geheim"), "a password: {text}");
            compare(&dir.join("expected").join(&host).join("acs.toml"), &text, &mut wrong);
        }
    }
    assert!(wrong.is_empty(), "WOODWARD_UPDATE=1 regenerates it:\n{}", wrong.join("\n"));
}

/// Returns an input that contains one file from `damaged/`. The part of its name before the first
/// `-` determines its role.
fn input_with_damaged_file(path: &Path) -> Input {
    let name = path.file_name().expect("a name").to_string_lossy().into_owned();
    let kind = name.split('-').next().unwrap_or_default();
    let file =
        |path: &str, bytes: Vec<u8>| File { path: path.to_owned(), shown: path.to_owned(), bytes };
    let manager = file("Managers/Manager/Manager.xml", b"<Manager/>".to_vec());
    let bytes = fs::read(path).expect("a damaged file");
    let at = match kind {
        "manager" => "Managers/Manager/Manager.xml",
        "components" => "Components/Components.xml",
        "channels" => "Channels/Channels.xml",
        _ => "Containers/X/X.xml",
    };
    let own = File { path: at.to_owned(), shown: name.clone(), bytes };
    match kind {
        "manager" => Input { records: vec![own], ..Input::default() },
        "project" => Input { records: vec![manager], project: Some(own), ..Input::default() },
        "services" => Input { records: vec![manager], definition: Some(own), ..Input::default() },
        _ => Input { records: vec![manager, own], ..Input::default() },
    }
}

#[test]
fn every_damaged_file_is_refused_with_its_line_and_column() {
    let mut files: Vec<PathBuf> = fs::read_dir(Path::new(CASES).join("damaged"))
        .expect("damaged files")
        .map(|entry| entry.expect("a file").path())
        .filter(|path| path.extension().is_some_and(|end| end == "xml"))
        .collect();
    files.sort();
    assert!(files.len() > 20, "only {} damaged files", files.len());
    let mut wrong = Vec::new();
    for file in files {
        let options = acs::Options { here: "gas01".to_owned(), ..acs::Options::default() };
        match acs::import(&input_with_damaged_file(&file), &options) {
            Err(output) => {
                let text: String = output.iter().map(|output| format!("{output}\n")).collect();
                compare(&file.with_extension("expected"), &text, &mut wrong);
            }
            Ok(_) => wrong.push(format!("{} was taken", file.display())),
        }
    }
    assert!(wrong.is_empty(), "WOODWARD_UPDATE=1 regenerates it:\n{}", wrong.join("\n"));
}

/// An ACS database in a temporary directory.
struct Site {
    dir: tempfile::TempDir,
    out: PathBuf,
}

impl Site {
    fn new(containers: &[&str]) -> Site {
        let dir = tempfile::tempdir().expect("a directory");
        let site = Site { out: dir.path().join("trees"), dir };
        site.write("Managers/Manager/Manager.xml", "<Manager/>");
        for name in containers.iter() {
            site.container(name, "ImplLang=\"cpp\"");
        }
        site
    }

    fn write(&self, path: &str, text: &str) {
        let file = self.dir.path().join("CDB/MACI").join(path);
        fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
        fs::write(file, text).expect("a record");
    }

    fn container(&self, name: &str, attributes: &str) {
        self.write(&format!("Containers/{name}/{name}.xml"), &format!("<Container {attributes}/>"));
    }

    fn tree(&self, host: &str) -> PathBuf {
        self.out.join(host).join("acs.toml")
    }

    fn text(&self, host: &str) -> String {
        fs::read_to_string(self.tree(host)).expect("a tree")
    }

    /// Runs an import, and asserts that it exits with `code` and prints all of `texts`.
    fn import(&self, args: &[&str], code: i32, texts: &[&str]) -> String {
        let mut all = vec!["--manager-host", "gas01", "--host", "gas01"];
        all.extend(args);
        let (ended, output) = import(self.dir.path(), &self.out, &all);
        assert_eq!(ended, code, "{output}");
        for wanted in texts {
            assert!(output.contains(wanted), "no {wanted:?} in:\n{output}");
        }
        output
    }
}

fn registered_ports(tree: &str) -> Vec<&str> {
    let hooks = tree.lines().filter(|line| line.contains("\"register\""));
    hooks.filter_map(|line| line.split('"').find(|word| word.starts_with("${ports"))).collect()
}

#[test]
fn an_import_provides_all_scripts_and_updates_them() {
    let site = Site::new(&["a"]);
    site.import(&[], 0, &["OUT/gas01/acs-scripts: new"]);
    let scripts = site.out.join("gas01/acs-scripts");

    fs::write(scripts.join("acs-notify"), "older\n").expect("a script");
    site.import(&["--check"], 1, &["OUT/gas01/acs-scripts: differs", "-older"]);
    site.import(&[], 0, &[]);

    for shipped in fs::read_dir("supervisors/acs-scripts").expect("scripts").flatten() {
        assert_eq!(
            fs::read(scripts.join(shipped.file_name())).ok(),
            fs::read(shipped.path()).ok(),
            "{shipped:?}"
        );
    }
}

#[test]
fn links_to_a_tree_that_is_in_use_are_not_reported_as_leftovers() {
    let site = Site::new(&["a"]);
    site.import(&[], 0, &[]);

    std::os::unix::fs::symlink("gas01", site.out.join("standby")).expect("a link");
    site.import(&["--check"], 0, &["no tree changes"]);

    fs::create_dir(site.out.join("retired")).expect("a directory");
    fs::copy(site.tree("gas01"), site.tree("retired")).expect("a copy");
    site.import(&["--check"], 1, &["nothing runs on retired now"]);
}

#[test]
fn each_instance_gets_its_own_id_but_an_existing_tree_keeps_its_id() {
    let site = Site::new(&["a"]);
    site.import(&["--instance", "3"], 0, &[]);
    assert!(site.text("gas01").contains("= \"acs3\"\n"));

    site.import(&["--instance", "4"], 0, &[]);
    assert!(site.text("gas01").contains("= \"acs3\"\n"));
}

fn with_includes(root: &str, body: &str) -> String {
    format!("<{root} xmlns:xi='http://www.w3.org/2001/XInclude'>{body}</{root}>")
}

#[test]
fn includes_are_followed_in_every_record_and_repeated_components_count_once() {
    let site = Site::new(&[]);
    let component =
        |name: &str| format!("<_ Name='{name}' Container='a' ImplLang='py' Autostart='true'/>");
    let includes = "<xi:include href='parts/Two.xml' xpointer='element(/1/2)'/><xi:include href='Whole.xml'/>\
                    <xi:include href='Gone.xml'/>";
    site.write(
        "Components/Components.xml",
        &with_includes("Components", &(component("A").repeat(2) + includes)),
    );
    site.write(
        "Components/parts/Two.xml",
        &with_includes("Components", &(component("NO") + &component("B"))),
    );
    site.write("Components/Whole.xml", &with_includes("Components", &component("C")));
    site.write(
        "Containers/a/a.xml",
        &with_includes("Container", "<xi:include href='../Dome.xml'/>"),
    );
    site.write("Containers/Dome.xml", "<DeployInfo Host='dome'/>");

    let output = site.import(
        &[],
        0,
        &["warning: the component A is defined twice", "is ignored: \"Gone.xml\""],
    );
    assert!(!output.contains("Dome.xml"), "an included file is not a stray copy: {output}");
    assert!(site.text("dome").contains("Python, 3 components, A and B and C started at startup"));
}

#[test]
fn includes_that_loop_or_multiply_are_refused() {
    let site = Site::new(&["a"]);
    let include =
        |n: u32| with_includes("Components", &format!("<xi:include href='{n}.xml'/>").repeat(2));
    site.write("Components/Components.xml", &include(0));
    site.write("Components/0.xml", &include(0));
    site.import(&[], 78, &["cannot include 0.xml: the includes form a loop"]);

    (0..40).for_each(|n| site.write(&format!("Components/{n}.xml"), &include(n + 1)));
    site.import(&[], 78, &["XML nodes"]);
}

#[test]
fn an_import_shows_its_changes_and_containers_keep_their_ports() {
    let site = Site::new(&["b", "d"]);
    site.import(&["--check"], 1, &["OUT/gas01/acs.toml: new"]);
    assert!(!site.out.exists(), "--check writes nothing");
    site.import(&[], 0, &["OUT/gas01/acs.toml: new"]);
    site.import(&["--check"], 0, &["no tree changes"]);
    site.import(&[], 0, &["no tree changes"]);

    site.container("a", "ImplLang=\"py\"");
    site.container("b", "ImplLang=\"cpp\" PingInterval=\"9\"");
    fs::remove_dir_all(site.dir.path().join("CDB/MACI/Containers/d")).expect("a container goes");
    site.container("e", "ImplLang=\"java\"");
    let before = site.text("gas01");
    let changes = [
        "OUT/gas01/acs.toml: differs",
        "  + containers/a\n",
        "  + containers/e\n",
        "  ~ containers-ifr/b: health\n",
        "  - containers-ifr/d\n",
        "--- OUT/gas01/acs.toml\n+++ OUT/gas01/acs.toml\n@@",
        "\n+  health       = { every = \"9s\" }\n",
    ];
    site.import(&["--check"], 1, &changes);
    site.import(&["--dry-run"], 0, &changes);
    assert_eq!(site.text("gas01"), before, "neither writes anything");
    site.import(&[], 0, &changes);
    let ports = |name: &str| {
        let text = site.text("gas01");
        let stanza =
            text.split("[[child.child]]").find(|text| text.contains(&format!("= \"{name}\"")));
        registered_ports(stanza.expect("a container"))[0].to_owned()
    };
    // `b` keeps its port, `a` takes the one that `d` freed, and `e` takes the next.
    assert_eq!([ports("b"), ports("a"), ports("e")], ["${ports}", "${ports + 2}", "${ports + 4}"]);
    assert_check_passes(&site.tree("gas01"));
}

#[test]
fn a_manually_edited_tree_is_not_overwritten_unless_forced() {
    let site = Site::new(&["a"]);
    site.import(&[], 0, &[]);
    let changed = site.text("gas01").replace("intensity = 5", "intensity = 6");
    fs::write(site.tree("gas01"), &changed).expect("a manual change");
    let output = [
        "edited manually, and differs",
        "-",
        "hint: move your manual edits to OUT/gas01/acs.d/site.toml, or overwrite them with --force",
    ];
    site.import(&[], 1, &output);
    assert_eq!(site.text("gas01"), changed);
    site.import(&["--force"], 0, &["edited manually"]);
    site.import(&["--check"], 0, &["no tree changes"]);

    fs::write(site.tree("gas01"), "id = \"mine\"\n").expect("an existing tree");
    site.import(&[], 1, &["was not written by an import"]);
    assert_eq!(site.text("gas01"), "id = \"mine\"\n");
}

#[test]
fn layers_are_kept_and_checked_against_the_new_tree() {
    let site = Site::new(&["a", "b"]);
    site.import(&[], 0, &[]);
    let layers = site.tree("gas01").with_extension("d");
    fs::create_dir(&layers).expect("layers");
    let layer =
        "[[child]]\nid = \"containers-ifr\"\n[[child.child]]\nid = \"b\"\nshutdown = \"7s\"\n";
    fs::write(layers.join("site.toml"), layer).expect("a layer");
    site.import(&[], 0, &["no tree changes"]);
    fs::remove_dir_all(site.dir.path().join("CDB/MACI/Containers/b")).expect("a container goes");
    site.import(&[], 78, &["cannot load OUT/gas01/acs.toml with its layers", "site.toml:3:1"]);
    assert_eq!(fs::read_to_string(layers.join("site.toml")).expect("the layer"), layer);
}

#[test]
fn the_tree_of_an_unused_host_is_reported_but_kept() {
    let site = Site::new(&["a"]);
    site.import(&["--host", "a=gas02"], 0, &["OUT/gas02/acs.toml: new"]);
    let output = ["OUT/gas02/acs.toml: nothing runs on gas02 now; remove it", "+ containers-ifr/a"];
    site.import(&[], 0, &output);
    site.import(&["--check"], 1, &["nothing runs on gas02 now"]);
    assert_eq!(hosts(&site.out), ["gas01", "gas02"]);
}

#[test]
fn containers_on_other_hosts_wait_for_the_manager_with_or_without_etcd() {
    let site = Site::new(&["a", "manager"]);
    let hosts = ["--host", "a=dv01", "--host", "manager=dv02"];
    site.import(&hosts, 0, &[]);
    assert!(site.text("dv01").contains("{ corbaloc = \"corbaloc::gas01:${base}/Manager\" }"));
    assert!(
        site.text("dv01")
            .contains("after        = [\"manager\", \"notify\", \"interface-repository\"]")
    );
    assert!(
        site.text("dv02").contains("restart_with = [\"acs-manager\", \"notify\"]"),
        "a container has the usual ID"
    );
    for host in ["dv01", "dv02"] {
        assert_check_passes(&site.tree(host));
    }

    let output = site.import(
        &[&hosts[..], &["--etcd"]].concat(),
        0,
        &["  ~ containers/manager: health, ready\n"],
    );
    assert!(!output.contains("gas01/acs.toml"), "{output}");
    assert!(site.text("dv01").contains("{ service = \"${tree}/manager\" }"));
    for host in ["dv01", "dv02"] {
        assert_check_passes(&site.tree(host));
    }
}

#[test]
fn a_damaged_record_writes_nothing() {
    let site = Site::new(&["a"]);
    site.write("Containers/b/b.xml", "<Container ImplLang=\"cpp\">\n  <Autoload>\n</Container>\n");
    let output = [
        "./CDB/MACI/Containers/b/b.xml:3:1: error: found </Container>, but the open element is <Autoload>",
        "nothing was written",
    ];
    site.import(&[], 78, &output);
    assert!(!site.out.exists());
    let (code, output) =
        import(site.out.parent().expect("a directory"), &site.out, &["--instance", "10"]);
    assert_eq!(code, 64, "{output}");
}

#[test]
fn hundreds_of_containers_get_unique_ports_and_a_valid_tree() {
    let site = Site::new(&[]);
    let langs = ["cpp", "java", "py"];
    for n in 0..480 {
        site.container(&format!("c{n:03}"), &format!("ImplLang=\"{}\"", langs[n % 3]));
    }
    site.import(&[], 0, &["found 480 containers"]);
    let text = site.text("gas01");
    let mut ports = registered_ports(&text);
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 480);
    assert_check_passes(&site.tree("gas01"));
}

#[test]
fn a_database_without_containers_says_where_their_records_belong() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    fs::create_dir(dir.path().join("MACI")).expect("a directory can be made");

    let (code, output) = import(dir.path(), &dir.path().join("out"), &[]);
    assert!(code == 0 && output.contains("MACI/Containers/NAME/NAME.xml"), "{output}");
}
